//! Proposals that first create their instance if it does not exist.

use std::borrow::Cow;

use quorate_api::outcome::{Committed, Ignored};
use quorate_definition::meter::Meter;
use quorate_replica::state_machine::Context;

use crate::apply::propose::{Origin, Source};
use crate::command::ProposeCommand;
use crate::command::reply::{Rejected, Reply};
use crate::registry::Registry;

impl Registry {
    /// Applies a proposal outside a transaction. A rejected one leaves no new instance behind.
    pub(crate) fn propose_alone(
        &mut self,
        context: &Context,
        proposal: &ProposeCommand,
        source: Source<'_>,
        meter: &Meter,
    ) -> Reply {
        if !self.must_create(context, proposal, meter) {
            return self.propose(context, proposal, source, meter);
        }
        self.atomically(
            |registry| registry.create_and_propose(context, proposal, source, meter),
            |reply| !matches!(reply, Reply::Rejected(_)),
        )
    }

    /// Whether the proposal asks for its instance to be created, and there is none.
    pub(crate) fn must_create(
        &mut self,
        context: &Context,
        ProposeCommand { machine, id, create, .. }: &ProposeCommand,
        meter: &Meter,
    ) -> bool {
        create.is_some() && self.load_current(context, machine, id, meter).is_none()
    }

    /// The caller must roll back if the reply is a rejection.
    #[expect(clippy::wildcard_enum_match_arm, reason = "a proposal has no other replies")]
    pub(crate) fn create_and_propose(
        &mut self,
        context: &Context,
        proposal: &ProposeCommand,
        source: Source<'_>,
        meter: &Meter,
    ) -> Reply {
        let ProposeCommand { machine, id, create, .. } = proposal;
        let origin = Origin { state: None, time_ms: source.original_time_ms() };
        let creation =
            self.create(context, machine.clone(), id.clone(), create.as_deref(), origin, meter);
        if matches!(creation, Reply::Rejected(_)) {
            return creation;
        }
        // Revision 0 stands for a missing instance, as version 0 does in etcd.
        let mut proposal = Cow::Borrowed(proposal);
        if proposal.expect.revision == Some(0) {
            proposal.to_mut().expect.revision = None;
        }
        match self.propose(context, &proposal, source, meter) {
            Reply::Committed(it) => Reply::Committed(Committed { created: true, ..it }),
            Reply::Ignored(it) => Reply::Ignored(Ignored { created: true, ..it }),
            Reply::Rejected(it) => Reply::Rejected(Rejected { instance: None, ..it }),
            other => other,
        }
    }
}
