//! The places at which a definition names other machines.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::expr::field::Field;
use crate::foundation::meter::Meter;
use crate::model::chart::{State, TIMER_FIELDS};
use crate::model::definition::Definition;
use crate::model::invocation::{Child, Invocation};
use crate::model::message::SendAction;

/// One place in a definition that names another machine.
pub(crate) enum Reference<'a> {
    Invoke(&'a Invocation, &'a Child),
    /// A message, and the fields of `event` that it reads. They are empty if they are not known.
    Send(&'a SendAction, &'a [Field]),
}

impl Reference<'_> {
    pub(crate) fn machine(&self) -> &str {
        match self {
            Reference::Invoke(_, child) => &child.machine,
            Reference::Send(action, _) => &action.machine,
        }
    }
}

impl Definition {
    /// Returns the machines that this one invokes or sends messages to. That may include itself.
    pub fn reached_machines(&self) -> BTreeSet<&str> {
        self.reached_machines.iter().map(AsRef::as_ref).collect()
    }

    /// Whether `machine` is among the [reached machines](Self::reached_machines).
    pub fn reaches(&self, machine: &str) -> bool {
        self.reached_machines.binary_search_by(|it| (**it).cmp(machine)).is_ok()
    }

    /// Finds the value of `reached_machines`.
    pub(crate) fn find_reached_machines(&self) -> Vec<Arc<str>> {
        let references = self.references(&Meter::default());
        let names: BTreeSet<&str> = references.iter().map(|(_, it)| it.machine()).collect();
        names.into_iter().map(Into::into).collect()
    }

    pub(crate) fn references(&self, meter: &Meter) -> Vec<(&State, Reference<'_>)> {
        // An event with a payload of its own need not have the constraints of its wildcard.
        meter.charge(self.payloads.len() * (1 + self.wildcards.len()));
        let events = self.payloads.keys().map(|key| self.event_name(*key));
        let overridden: BTreeSet<u16> = events
            .filter(|event| self.knows_event(event))
            .flat_map(|event| self.keys_for(event).skip(1))
            .collect();
        let mut all = Vec::new();
        for state in self.tree.states.iter().chain([self.root()]) {
            let mut lists = vec![(&state.always[..], &[][..]), (&state.on_done[..], &[][..])];
            for invocation in self.invocations_of(state).map(|id| self.invocation(id)) {
                all.extend(
                    invocation.work.child().map(|it| (state, Reference::Invoke(invocation, it))),
                );
                lists.push((&invocation.on_done, &invocation.done_fields));
                lists.push((&invocation.on_error, &invocation.error_fields));
            }
            for (key, handler) in &state.handlers {
                let event = self.wildcard_fields(*key).or_else(|| self.payload(*key));
                let event = event.filter(|_| !overridden.contains(key));
                lists.push((handler.transitions(), event.unwrap_or_default()));
            }
            for timer in &state.timers {
                lists.push((&self.timer(*timer).transitions, &*TIMER_FIELDS));
            }
            for (actions, event) in [(&state.entry, &state.entry_event[..]), (&state.exit, &[])] {
                all.extend(actions.send.iter().map(|it| (state, Reference::Send(it, event))));
            }
            for (transitions, event) in lists {
                meter.charge(1 + transitions.len());
                let actions =
                    transitions.iter().flat_map(|transition| transition.actions.send.iter());
                all.extend(actions.map(|action| (state, Reference::Send(action, event))));
            }
        }
        meter.charge(all.len());
        all
    }
}
