//! How long the lease from a `take` lasts (ADR 54).

use quorate_api::feed::LogPosition;
use quorate_definition::{Definition, StateId};
use serde::{Deserialize, Serialize};

use super::instance::StateChange;

/// A lease that has not ended, as an instance stores it.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Claim {
    /// The log position of the `take`. Tokens add the epoch to a position, but the head knows it,
    /// so records do not repeat it.
    index: u64,
    sub: u32,
    /// The number of the state within which the lease lasts.
    state: u16,
}

impl Claim {
    /// Starts the lease of a `take` from the state `queue` that moves an instance between two leaves.
    pub(crate) fn new(
        LogPosition { index, sub }: LogPosition,
        definition: &Definition,
        queue: &str,
        (from, to): (StateId, StateId),
    ) -> Claim {
        let entered = definition.ancestors(to).take_while(|it| !definition.is_within(from, *it));
        let state = entered.last().or_else(|| definition.state(queue)).unwrap_or(to);
        Claim { index, sub, state: state.0 }
    }

    pub(crate) fn position(self) -> LogPosition {
        LogPosition { index: self.index, sub: self.sub }
    }

    pub(crate) fn state(self) -> StateId {
        StateId(self.state)
    }

    /// Whether a transition never leaves the state of the lease, not even in passing.
    pub(crate) fn survives(self, definition: &Definition, change: &StateChange) -> bool {
        change.stayed_within.is_some_and(|state| definition.is_within(state, self.state()))
    }

    /// Whether a migration to `leaf` at most renames the state of the lease. If the instance lands in
    /// another state that `old` has too, such as the queue, the worker has lost it.
    pub(crate) fn survives_migration(
        self,
        old: &Definition,
        new: &Definition,
        leaf: StateId,
    ) -> bool {
        let known = new.ancestors(leaf).find_map(|state| old.state(new.state_name(state)));
        known.is_none_or(|it| old.is_within(it, self.state()) || old.is_within(self.state(), it))
    }

    /// The same lease in another version, in which the instance is in `leaf`. It lasts within the
    /// first of the `paths` that contains the leaf, and otherwise within the leaf.
    pub(crate) fn migrate(self, new: &Definition, paths: [&str; 2], leaf: StateId) -> Claim {
        let mut states = paths.into_iter().filter_map(|path| new.state(path));
        Claim { state: states.find(|state| new.is_within(leaf, *state)).unwrap_or(leaf).0, ..self }
    }
}
