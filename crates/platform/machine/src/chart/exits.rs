//! The states that a macrostep has exited.

use quorate_definition::{Definition, StateId};
use smallvec::SmallVec;

/// The states that some transitions have exited, including those that were then entered again.
///
/// They are stored as the [domains](Definition::domain) of the transitions: all active states below
/// a domain are exited. `None` is the root.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Exits(SmallVec<[Option<StateId>; 2]>);

impl Exits {
    /// Adds the states below `domain`.
    pub(super) fn add(&mut self, definition: &Definition, domain: Option<StateId>) {
        if !domain.is_some_and(|state| definition.is_leaf(state)) && !self.0.contains(&domain) {
            self.0.push(domain);
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether `state` has stayed active throughout. It must be active before or after the
    /// transitions. The root, `None`, always stays active.
    pub(crate) fn keeps(&self, definition: &Definition, state: impl Into<Option<StateId>>) -> bool {
        let state = state.into();
        state.is_none_or(|state| self.0.iter().all(|domain| !is_below(definition, state, *domain)))
    }
}

/// Whether `state` is a descendant of `domain`.
pub(super) fn is_below(definition: &Definition, state: StateId, domain: Option<StateId>) -> bool {
    domain.is_none_or(|domain| domain != state && definition.is_within(state, domain))
}
