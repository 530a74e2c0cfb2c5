//! Checks that no work fails on its types, until an operator has overridden a refusal or a warning.

use std::fmt::Debug;

use quorate_api::deployment::Deployment;
use quorate_api::incident::{Incident, WorkKind};
use quorate_machine::{Command, DefineOutcome, Defined, Reason, Reply, View};
use serde_json::Value;

use super::feed::Record;
use super::messages::data_of;
use super::{Address, Case, Check, Counter, Ledger, address};
use crate::definitions::data::Field;
use crate::edits::warns_of_machines;

const FITS: &str = "without a flag or a warning, no work fails on its types";

/// The codes with which a receiver rejects an event or a creation that it does not understand.
pub(super) const MISFIT_CODES: [&str; 3] =
    ["payload_invalid", "unknown_event", "machine_not_found"];

impl Ledger {
    pub(crate) fn note_deployment(&mut self, defined: &Defined, plan: &Deployment) {
        if defined.outcome == DefineOutcome::Incompatible {
            self.count_case(Case::DeploymentRefused);
        }
        if defined.outcome != DefineOutcome::New {
            return;
        }

        self.may_misfit |= defined.breaks > 0 || warns_of_machines(plan);
        let mut versions = plan.machines.iter().flat_map(|it| &it.in_use);
        if !self.may_misfit && versions.any(|it| it.instances > 0) {
            let is_joint = plan.machines.len() > 1;
            self.count_case(if is_joint {
                Case::CleanJointDeployment
            } else {
                Case::CleanDeployment
            });
        }
    }

    pub(super) fn note_misfit(&mut self, kind: WorkKind, evidence: &dyn Debug) -> Check {
        ensure!(self.may_misfit, FITS, "a {} does not fit: {evidence:?}", kind.as_str());
        if kind == WorkKind::Message {
            self.count_case(Case::MessageMisfitExcused);
        } else if kind == WorkKind::Child {
            self.count_case(Case::ChildMisfitExcused);
        }
        Ok(())
    }

    pub(super) fn check_incident_fits(&mut self, incident: &Incident) -> Check {
        // A failing expression has the same code as a value of the wrong type, but names no field.
        let message = &incident.error.message;
        // The expressions of a chart fail on these fields on purpose.
        if [Field::Account, Field::Spent, Field::Tries].iter().any(|it| message.contains(it.name()))
        {
            return Ok(());
        }
        let is_misfit = match incident.kind {
            // A caller's event that has failed for another reason is no longer deferred. It stays an
            // incident, and does not block the migration of its instance.
            WorkKind::DeferredEvent if incident.failures > 1 => false,
            WorkKind::Message | WorkKind::DeferredEvent => {
                MISFIT_CODES.contains(&&*incident.error.code)
            }
            WorkKind::Child => {
                message.contains("field \"") || MISFIT_CODES.contains(&&*incident.error.code)
            }
            // An operator can resolve a spawn whose input has failed, but its handlers cannot read that.
            WorkKind::Transition
                if message.contains("field \"input.") && self.is_resolved(incident) =>
            {
                false
            }
            // Workers may send anything, but stored items and outputs must stay readable.
            WorkKind::Task | WorkKind::Transition => message.contains(": field \""),
            WorkKind::Timer => false,
        };
        if is_misfit { self.note_misfit(incident.kind, incident) } else { Ok(()) }
    }

    fn is_resolved(&self, incident: &Incident) -> bool {
        let parent = address(&incident.machine, &incident.instance);
        self.runs
            .iter()
            .any(|it| it.may_be_resolved && it.parent == parent && it.was_called(&incident.name))
    }

    /// Checks that no creation sets an `internal` field, and counts the errors of guards.
    pub(super) fn check_rejection(
        &mut self,
        view: &View,
        command: &Command,
        reply: &Reply,
    ) -> Check {
        if let Some(Reason::GuardFalse { error: Some(_), .. }) =
            reply.rejection().map(|it| &it.reason)
        {
            self.count(Counter::GuardErrorReported);
        }
        let Command::Create { machine, context: Some(context), .. } = command else {
            return Ok(());
        };
        let (Ok(latest), Ok(given)) = (view.definition(machine, None), context.parse::<Value>())
        else {
            return Ok(());
        };
        if latest.context().iter().any(|it| it.is_internal && given.get(&it.name).is_some()) {
            ensure!(
                reply.rejection().is_some(),
                "no creation sets an `internal` field",
                "one does: {command:?}"
            );
            self.count(Counter::InternalFieldRefused);
        }
        Ok(())
    }

    /// Checks the `send.rejected` that a sender has handled.
    pub(super) fn check_rejection_fits(&mut self, record: &Record) -> Check {
        let data = data_of(record);
        let code = data["error"]["code"].as_str().expect("the event has a code");
        if MISFIT_CODES.contains(&code) {
            self.note_misfit(WorkKind::Message, record)
        } else {
            Ok(())
        }
    }

    pub(super) fn count_left_out_fields(
        &mut self,
        receiver: &Address,
        event: &str,
        record: &Record,
    ) {
        let definition = &self.instances[receiver].definition;
        if let Some(payload) = definition.event(event).and_then(|it| definition.payload(it))
            && let Some(data) = data_of(record).as_object()
            && data.keys().any(|name| payload.iter().all(|field| field.name != *name))
        {
            self.count_case(Case::FieldLeftOut);
        }
    }
}
