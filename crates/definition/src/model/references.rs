//! The places at which a definition names other machines.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::model::chart::State;
use crate::model::definition::Definition;
use crate::model::invocation::{Child, Invocation};
use crate::model::message::SendAction;

/// One place in a definition that names another machine.
pub(crate) enum Reference<'a> {
    Invoke(&'a Invocation, &'a Child),
    Send(&'a SendAction),
}

impl Reference<'_> {
    pub(crate) fn machine(&self) -> &str {
        match self {
            Reference::Invoke(_, child) => &child.machine,
            Reference::Send(action) => &action.machine,
        }
    }
}

impl Definition {
    /// Returns the machines that this one invokes or sends messages to. That may include itself.
    pub fn reached_machines(&self) -> BTreeSet<&str> {
        self.reached_machines.iter().map(AsRef::as_ref).collect()
    }

    /// Finds the value of `reached_machines`.
    pub(crate) fn find_reached_machines(&self) -> Vec<Arc<str>> {
        let references = self.references();
        let names: BTreeSet<&str> = references.iter().map(|(_, it)| it.machine()).collect();
        names.into_iter().map(Into::into).collect()
    }

    pub(crate) fn references(&self) -> Vec<(&State, Reference<'_>)> {
        let mut all = Vec::new();
        for state in self.tree.states.iter().chain([self.root()]) {
            for invocation in state.invocations.iter().map(|id| self.invocation(*id)) {
                all.extend(
                    invocation.work.child().map(|it| (state, Reference::Invoke(invocation, it))),
                );
            }
            let actions = self.transitions_of(state).flat_map(|transition| transition.send.iter());
            all.extend(actions.map(|action| (state, Reference::Send(action))));
        }
        all
    }
}
