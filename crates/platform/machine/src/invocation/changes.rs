//! Computes which runs an instance keeps, closes and opens in a revision. The computation has no
//! side effects, so a migration can still be refused afterwards.

use std::sync::Arc;

use quorate_definition::invocation::{Invocation, InvocationId};
use quorate_definition::{Configuration, Definition, StateId};

use super::{RevisionKind, Successors};
use crate::chart::StateChange;
use crate::instance::{ActiveRun, Instance};

/// The runs that an instance keeps, closes and opens in one revision.
#[derive(Debug, Default)]
pub(crate) struct RunChanges {
    /// The runs that stay active, with their invocation ids in the instance's new version.
    pub(super) kept: Vec<ActiveRun>,
    pub(super) closed: Vec<ActiveRun>,
    pub(super) opened: Vec<InvocationId>,
}

impl RunChanges {
    /// Compares an instance's `active` runs with the invocations that `definition` declares for
    /// `to`, the states that the instance is in after the revision.
    pub(super) fn of(
        active: &[ActiveRun],
        definition: &Definition,
        to: &Configuration,
        revision: RevisionKind<'_>,
    ) -> RunChanges {
        let mut changes = RunChanges {
            kept: Vec::new(),
            closed: active.to_vec(),
            opened: definition.active_invocations(to),
        };
        changes.opened.retain(|id| {
            let continues = |run: &ActiveRun| match revision {
                RevisionKind::Migration { successors, .. } => successors.of(run) == Some(*id),
                RevisionKind::Creation | RevisionKind::Transition { .. } => run.id == *id,
            };
            let state = definition.invocation(*id).state;
            let stays = state.is_none_or(|state| revision.stays_in(definition, state));
            let Some(index) = changes.closed.iter().position(continues).filter(|_| stays) else {
                return true;
            };
            changes.kept.push(ActiveRun { id: *id, ..changes.closed.remove(index) });
            false
        });
        changes
    }

    /// Computes which runs are kept, closed and opened if `instance` migrates to `new`, and
    /// then takes the eventless transitions in `change`.
    pub(crate) fn in_migration(
        instance: &Instance<'_>,
        new: &Definition,
        change: &StateChange,
        successors: &Successors<'_>,
    ) -> RunChanges {
        let revision = RevisionKind::Migration { successors, change };
        RunChanges::of(&instance.record.runs.active, new, &change.to, revision)
    }

    /// Whether `leaf` has invocations after a migration and all of them have finished, which
    /// enables the state's `onDone`.
    pub(crate) fn is_done(&self, definition: &Definition, leaf: StateId) -> bool {
        let is_of_leaf = |id: InvocationId| definition.invocation(id).state == Some(leaf);
        let mut kept = self.kept.iter().filter(|run| is_of_leaf(run.id)).peekable();
        kept.peek().is_some()
            && kept.all(|run| run.is_finished)
            && !self.opened.iter().copied().any(is_of_leaf)
    }
}

/// Returns the path of the state that declares `invocation`, or "" for the top level.
pub(super) fn path_of(definition: &Definition, invocation: &Invocation) -> Arc<str> {
    invocation.state.map(|state| definition.shared_state(state)).unwrap_or_default()
}
