//! The states in which a macrostep can end.

use crate::model::chart::{StateId, Transition};
use crate::model::definition::Definition;
use crate::model::reachability::{Move, Occasion};

impl Definition {
    /// Returns whether a macrostep can end in `state` or in one of its descendants.
    ///
    /// It is false only if an `always` or an `onDone` leaves the state whatever the context is, and
    /// however many instances occupy the limits. Forcing and importing take neither of these
    /// transitions, so they can still place an instance there.
    pub fn may_rest(&self, state: StateId) -> bool {
        self.leaves(state).any(|leaf| !self.is_left_when_done(leaf) && !self.is_always_left(leaf))
    }

    /// Returns the `onDone` transitions that entering `leaf` raises, if it is a final child.
    pub(crate) fn raised_on_done(&self, leaf: StateId) -> &[Transition] {
        let parent = self.parent(leaf).filter(|_| self.node(leaf).is_final);
        parent.map_or(&[], |parent| &self.node(parent).on_done)
    }

    /// Returns the leaf or the parallel state to which `transition` leads from `leaf`.
    pub(crate) fn next_leaf(&self, leaf: StateId, transition: &Transition) -> StateId {
        transition.target.map_or(leaf, |target| self.initial_leaf(target))
    }

    /// Returns whether neither a guard nor a limit can disable the `always` transition in `leaf`.
    pub(crate) fn is_always_enabled(&self, leaf: StateId, transition: &Transition) -> bool {
        let step = Move { occasion: Occasion::Always, transition };
        let needs_slot = |(state, _, per): (StateId, u64, Option<usize>)| {
            !self.is_within(leaf, state)
                || per.is_some_and(|per| step.assigned_fields(self, leaf).contains(&per))
        };
        transition.guard.is_none() && !self.limits(self.next_leaf(leaf, transition)).any(needs_slot)
    }

    /// Guards and limits do not matter here: a macrostep fails if no `onDone` transition is enabled.
    fn is_left_when_done(&self, leaf: StateId) -> bool {
        let on_done = self.raised_on_done(leaf);
        !on_done.is_empty() && on_done.iter().all(|it| self.next_leaf(leaf, it) != leaf)
    }

    fn is_always_left(&self, leaf: StateId) -> bool {
        for transition in self.enclosing(leaf).flat_map(|state| &state.always) {
            // A transition that changes nothing ends the macrostep.
            if self.next_leaf(leaf, transition) == leaf && !transition.actions.changes_data() {
                return false;
            }
            if self.is_always_enabled(leaf, transition) {
                return true;
            }
        }
        false
    }
}
