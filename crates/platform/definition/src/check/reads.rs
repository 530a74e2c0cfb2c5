//! Finds what the transitions for `onDone` read of their event.

use std::sync::Arc;

use crate::check::draft::{Draft, DraftInvocation, DraftState, DraftTransition};
use crate::expr::Expression;
use crate::expr::reads::Reads;
use crate::model::chart::{Actions, StateId, Transition};
use crate::model::invocation::Invocation;

pub(crate) struct EventReads<'a> {
    draft: &'a Draft,
    /// What the `entry` of each state reads, indexed by [`StateId`].
    entries: Vec<Reads>,
}

impl<'a> EventReads<'a> {
    pub(crate) fn new(draft: &'a Draft) -> Self {
        let of_entry =
            |state: &DraftState| Reads::of(expressions(draft, &state.entry), &state.entry_event);
        EventReads { draft, entries: draft.states.iter().map(of_entry).collect() }
    }

    /// Returns what is read of the event for `onDone`. Only events with lists leave anything out.
    pub(crate) fn done(&self, draft: &DraftInvocation) -> Reads {
        let mut reads = Reads::default();
        if draft.invocation.for_each.is_some() {
            for DraftTransition { transition, .. } in &draft.on_done {
                let all =
                    transition.guard.iter().chain(expressions(self.draft, &transition.actions));
                reads.add(&Reads::of(all, &draft.invocation.done_fields));
                self.add_entries(transition.source, transition, &mut reads);
            }
        }
        reads
    }

    /// Adds what the `entry` of the states reads that `transition` enters from `source`.
    fn add_entries(&self, source: Option<StateId>, transition: &Transition, reads: &mut Reads) {
        let Some(target) = transition.target else { return };
        let tree = &self.draft.tree;
        let entered = tree.entered(tree.domain(source, target, transition.reenter), target);
        let entries = entered.map(|state| &self.entries[usize::from(state.0)]);
        entries.filter(|entry| !entry.is_empty()).for_each(|entry| reads.add(entry));
    }
}

/// Returns the expressions of `actions` that can read the event.
fn expressions<'a>(
    draft: &'a Draft,
    actions: &'a Actions,
) -> impl Iterator<Item = &'a Arc<Expression>> {
    let spawns = actions.spawn.iter().map(|id| &draft.spawns[usize::from(id.0)].invocation);
    actions.expressions().chain(spawns.flat_map(Invocation::expressions))
}
