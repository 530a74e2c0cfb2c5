//! Works out which runs a revision keeps, closes and opens. This changes nothing, so the dry run of a
//! migration uses it too.

use std::sync::Arc;

use quorate_definition::invocation::{Invocation, InvocationId};
use quorate_definition::{Definition, StateId};

use super::RevisionKind;
use crate::error::Reason;
use crate::instance::{ActiveRun, Instance};

/// What a revision does to the runs of an instance.
#[derive(Debug, Default)]
pub(crate) struct RunChanges {
    /// With their declarations in the instance's new version.
    pub(super) kept: Vec<ActiveRun>,
    pub(super) closed: Vec<ActiveRun>,
    pub(super) opened: Vec<InvocationId>,
}

impl RunChanges {
    /// Works out the changes for an instance with the `active` runs, which has come to rest in `leaf` of
    /// `definition`.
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
        // If several runs could continue an invocation, the one whose state has the same path does.
        for needs_same_path in [true, false] {
            changes.opened.retain(|id| {
                let later = definition.invocation(*id);
                let continues = |run: &ActiveRun| {
                    let RevisionKind::Migration { old, .. } = revision else {
                        return run.id == *id;
                    };
                    let earlier = old.invocation(run.id);
                    earlier.is_continued_by(later)
                        && (!needs_same_path || path_of(old, earlier) == path_of(definition, later))
                };
                let stays = later.state.is_none_or(|state| revision.stays_in(definition, state));
                let Some(index) = changes.closed.iter().position(continues).filter(|_| stays)
                else {
                    return true;
                };
                changes.kept.push(ActiveRun { id: *id, ..changes.closed.remove(index) });
                false
            });
        }
        changes
    }

    /// Works out the changes if an instance migrates to `leaf` of the version `new`.
    pub(crate) fn in_migration(
        instance: &Instance<'_>,
        new: &Definition,
        leaf: StateId,
        exited: Option<StateId>,
    ) -> RunChanges {
        let Instance { record, definition: old, .. } = instance;
        RunChanges::of(
            &record.runs.active,
            new,
            leaf,
            RevisionKind::Migration { old, old_leaf: record.state, exited },
        )
    }

    /// Like [`in_migration`](Self::in_migration), for an instance whose runs are all unfinished.
    pub(crate) fn between(
        old: &Definition,
        old_leaf: StateId,
        new: &Definition,
        leaf: StateId,
    ) -> RunChanges {
        let unfinished = |id| ActiveRun { id, number: 0, is_finished: false };
        let active: Vec<_> = old.active_invocations(old_leaf).into_iter().map(unfinished).collect();
        RunChanges::of(&active, new, leaf, RevisionKind::Migration { old, old_leaf, exited: None })
    }

    pub(crate) fn cancelled(&self) -> u64 {
        self.closed.iter().filter(|run| !run.is_finished).count() as u64
    }

    pub(crate) fn started(&self) -> u64 {
        self.opened.len() as u64
    }

    /// Refuses a migration to `new` if its `onDone` would read fields that finished items have not kept.
    pub(crate) fn check_outputs(
        &self,
        instance: &Instance<'_>,
        new: &Definition,
    ) -> Result<(), Reason> {
        for run in instance.record.runs.active.iter().filter(|run| !run.is_finished) {
            let Some(kept) = self.kept.iter().find(|kept| kept.number == run.number) else {
                continue;
            };
            let earlier = instance.definition.invocation(run.id);
            let later = new.invocation(kept.id);
            let changed = later.output().iter().find(|field| !earlier.output().contains(field));
            if let Some(field) =
                changed.filter(|_| later.for_each.is_some() && later.collects_results())
            {
                return Err(Reason::OutputChanged {
                    work: later.name.to_string(),
                    field: field.name.clone(),
                });
            }
        }
        Ok(())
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
