//! Computes which runs a revision keeps, closes and opens. This changes nothing, so a migration can
//! still be refused afterwards.

use std::sync::Arc;

use quorate_definition::invocation::{Invocation, InvocationId};
use quorate_definition::{Definition, StateId};

use super::{RevisionKind, Successors};
use crate::instance::{ActiveRun, Instance};

/// What a revision does to the runs of an instance.
#[derive(Debug, Default)]
pub(crate) struct RunChanges {
    /// The runs that stay active, with their invocation ids in the instance's new version.
    pub(super) kept: Vec<ActiveRun>,
    pub(super) closed: Vec<ActiveRun>,
    pub(super) opened: Vec<InvocationId>,
}

impl RunChanges {
    /// Computes the changes for an instance with the `active` runs, which has come to rest in
    /// `leaf` of `definition`.
    pub(super) fn of(
        active: &[ActiveRun],
        definition: &Definition,
        leaf: StateId,
        revision: RevisionKind<'_>,
    ) -> RunChanges {
        let mut changes = RunChanges {
            kept: Vec::new(),
            closed: active.to_vec(),
            opened: definition.active_invocations(leaf),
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

    /// Computes the changes if an instance migrates to `leaf` of the version `new`.
    pub(crate) fn in_migration(
        instance: &Instance<'_>,
        new: &Definition,
        leaf: StateId,
        exited: Option<StateId>,
        successors: &Successors<'_>,
    ) -> RunChanges {
        RunChanges::of(
            &instance.record.runs.active,
            new,
            leaf,
            RevisionKind::Migration { exited, commits: false, successors },
        )
    }

    /// Whether the migration removes the last invocation that `leaf` was waiting for, or gives an
    /// `onDone` to a leaf whose invocations have all finished.
    pub(crate) fn is_done(&self, definition: &Definition, leaf: StateId) -> bool {
        let is_of_leaf = |id: InvocationId| definition.invocation(id).state == Some(leaf);
        let mut kept = self.kept.iter().filter(|run| is_of_leaf(run.id)).peekable();
        kept.peek().is_some()
            && kept.all(|run| run.is_finished)
            && !self.opened.iter().copied().any(is_of_leaf)
    }
}

/// The path of the invoking state, or an empty one at the top level.
pub(super) fn path_of(definition: &Definition, invocation: &Invocation) -> Arc<str> {
    invocation.state.map(|state| definition.shared_state(state)).unwrap_or_default()
}
