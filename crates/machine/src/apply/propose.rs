//! `Create` and `Propose`: create an instance, and move it through a transition.

use std::sync::Arc;

use quorate_api::outcome::{Committed, Created, Ignored};
use quorate_definition::Definition;
use quorate_definition::expr::Data;
use quorate_definition::field::read_values;
use quorate_definition::meter::Meter;
use quorate_replica::state_machine::Context;

use crate::apply::fire::{Decision, EvalContext, Occupancy, admit, deadline, fire};
use crate::apply::payload::{Payload, read_object};
use crate::apply::{instance_not_found, machine_not_found, reject, state_of};
use crate::command::ProposeCommand;
use crate::command::reason::{FieldSource, Reason};
use crate::command::reply::Reply;
use crate::registry::Registry;
use crate::store::instance::{Cause, Instance, RecordMeta, StateChange};
use crate::store::write_cost;

/// The event name that is reported for a forced transition. No declared event can have this name.
const FORCED: &str = "(force)";

impl Registry {
    pub(crate) fn create(
        &mut self,
        context: &Context,
        name: String,
        id: String,
        given: Option<&str>,
        meter: &Meter,
    ) -> Reply {
        self.time_out(context, &name, &id, meter);
        meter.start_instance();
        let (instances, max_instances) = (self.instances, self.limits.max_instances);
        let (bytes, max_bytes) = (self.bytes(), self.limits.max_bytes);
        let Some(machine) = self.machines.get(name.as_str()) else {
            return machine_not_found(context, &name);
        };
        if let Some(instance) = machine.instances.get(id.as_str()) {
            let instance = state_of(machine.definition_of(instance), instance);
            return reject(context, &name, Reason::AlreadyExists { id }, Some(instance));
        }
        if instances >= self.limits.with_reserve(max_instances, machine.total()) {
            return reject(
                context,
                &name,
                Reason::InstanceLimit { instances, max_instances },
                None,
            );
        }
        if bytes >= self.limits.with_reserve(max_bytes, machine.total()) {
            return reject(context, &name, Reason::MemoryLimit { bytes, max_bytes }, None);
        }
        let definition = Arc::clone(machine.latest());
        let (version, state) = (definition.version(), definition.initial());
        let occupancy = Occupancy { machine, indexes: &self.indexes };
        let entered = match initialize(&definition, context, &id, given, occupancy, meter) {
            Ok(entered) => entered,
            Err(reason) => return reject(context, &name, reason, None),
        };
        let instance = Instance::create(version, state, entered, RecordMeta::new(context, None));
        meter.charge(write_cost(&definition, &instance));
        let shared_id = id.as_str().into();
        self.feed.emit_transition(&definition, &shared_id, &instance);
        self.put_instance(&definition, shared_id, Arc::new(instance));
        Reply::Created(Created {
            machine: name,
            id,
            state: definition.state_name(state).to_owned(),
            revision: 1,
            version,
            index: context.entry.index.0,
            term: context.entry.term.0,
        })
    }

    /// Applies a proposal. `meta` turns its data into the metadata of the history record.
    pub(crate) fn propose(
        &mut self,
        context: &Context,
        proposal: ProposeCommand,
        meta: impl FnOnce(Option<String>) -> RecordMeta,
        meter: &Meter,
    ) -> Reply {
        self.time_out(context, &proposal.machine, &proposal.id, meter);
        meter.start_instance();
        let Some(machine) = self.machines.get(proposal.machine.as_str()) else {
            return machine_not_found(context, &proposal.machine);
        };
        let Some(instance) = machine.instances.get(proposal.id.as_str()) else {
            return instance_not_found(context, &proposal.machine, proposal.id);
        };
        let ProposeCommand { id, trigger, data, expect, roles, .. } = proposal;
        let definition = Arc::clone(machine.definition_of(instance));
        let occupancy = Occupancy { machine, indexes: &self.indexes };
        let eval = EvalContext::of(&id, instance, context, roles.as_deref(), occupancy, meter);
        match fire(&definition, &eval, &trigger, &Payload::new(data.as_deref()), &expect) {
            Decision::Transition { event, change: step } => {
                let name = definition.shared_name();
                Reply::Committed(self.transition(
                    context,
                    &name,
                    &id,
                    (event, step),
                    meta(data),
                    meter,
                ))
            }
            Decision::Ignore { event } => Reply::Ignored(Ignored {
                event: definition.event_name(event).to_owned(),
                state: definition.state_name(instance.state).to_owned(),
                revision: instance.revision,
                version: instance.version,
                index: context.entry.index.0,
                term: context.entry.term.0,
            }),
            Decision::Reject { reason } => {
                let (at, code) = (state_of(&definition, instance), reason.code());
                self.record_rejection(&definition.shared_name(), &id, |instance, limits| {
                    instance.record_rejection(trigger, code, meta(data), limits);
                });
                reject(context, definition.name(), reason, Some(at))
            }
        }
    }

    /// Commits a transition. `event` is `None` if an operator forced it.
    pub(crate) fn transition(
        &mut self,
        context: &Context,
        machine: &Arc<str>,
        id: &str,
        (event, step): (Option<u16>, StateChange),
        meta: RecordMeta,
        meter: &Meter,
    ) -> Committed {
        let (cause, to) = (event.map_or(Cause::Force, Cause::Event), step.to);
        let (from, revision, version) = self.change(machine, id, meter, |instance, limits| {
            let from = instance.state;
            instance.transition(cause, step, meta, limits);
            (from, instance.revision, instance.version)
        });
        let definition = &self.machines[machine].versions[&version];
        Committed {
            event: event.map_or(FORCED, |event| definition.event_name(event)).to_owned(),
            from: definition.state_name(from).to_owned(),
            to: definition.state_name(to).to_owned(),
            revision,
            version,
            index: context.entry.index.0,
            term: context.entry.term.0,
        }
    }
}

/// Computes the initial context and deadline of a new instance, and checks the instance limit of
/// the initial state.
fn initialize(
    definition: &Definition,
    context: &Context,
    id: &str,
    given: Option<&str>,
    occupancy: Occupancy<'_>,
    meter: &Meter,
) -> Result<(Vec<Data>, Option<u64>), Reason> {
    let object = read_object(given, meter)?;
    let values = read_values(definition.context(), &object, meter)
        .map_err(|error| Reason::InvalidField { source: FieldSource::Context, error })?;
    let (now_ms, occupancy) = (context.timestamp_ms, Some(occupancy));
    let eval = EvalContext::at(definition.initial(), 0, meter);
    let eval = EvalContext { id, context: &values, now_ms, occupancy, ..eval };
    admit(definition, &eval)?;
    let deadline_ms = deadline(definition, &eval)?;
    Ok((values, deadline_ms))
}
