//! Reads `compensate` and `commit`, and checks where they may stand. `lint` has the proof.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::check::draft::DraftState;
use crate::check::read::chart::outline::Source;
use crate::check::read::reader::Reader;
use crate::foundation::quote::quoted;
use crate::model::invocation::{Compensate, Invocation};
use crate::syntax::members::{boolean, find, string, type_mismatch};
use crate::syntax::tree::{Member, Value};
use crate::syntax::wording::join;

impl Reader<'_, '_> {
    /// Reads the two keys among the `members` of a state, whose `onDone` has been read.
    pub(crate) fn compensation(&mut self, members: &[Member], path: &str, draft: &mut DraftState) {
        draft.commit = find(members, "commit").is_some_and(|it| boolean(it, path, self.report));
        let Some(found) = find(members, "compensate") else { return };
        let path = join(path, "compensate");
        draft.compensate = self.compensated_invocations(found, &path);
        if draft.compensate.is_none() {
            return;
        }
        let is_parent = !self.tree.node(draft.id).children.is_empty();
        let can_stay = draft.on_done.iter().any(|it| it.transition.target.is_none());
        let (message, hint) = if draft.is_final || is_parent {
            (
                "a `compensate` state cannot be final, or have child states",
                "compensate in a state of its own, whose `onDone` leads here",
            )
        } else if find(members, "invoke").is_some() {
            ("a `compensate` state cannot have `invoke`", "invoke it in the target of `onDone`")
        } else if draft.commit {
            ("a state cannot both commit and compensate", "commit in the target of `onDone`")
        } else if can_stay || find(members, "onDone").is_none() {
            (
                "a `compensate` state requires `onDone` with a target",
                "name the state that follows once everything is undone",
            )
        } else {
            return;
        };
        self.report.error(found.key_span, &path, message, Some(hint.to_owned()));
    }

    fn compensated_invocations(&mut self, found: &Member, path: &str) -> Option<Compensate> {
        if found.item.value == Value::Bool(true) {
            return Some(Compensate::All);
        }
        let Value::Array(items) = &found.item.value else {
            type_mismatch(&found.item, path, "true or a list of invocations", self.report);
            return None;
        };
        let names = items.iter().filter_map(|item| string(item, path, self.report));
        let names: BTreeSet<Arc<str>> = names.map(Arc::from).collect();
        Some(Compensate::Only(names.into_iter().collect()))
    }

    /// Checks the names under `compensate`, and that no invocation with `undo` is still active in a
    /// state that commits or compensates.
    pub(crate) fn check_compensation(&mut self, states: &[DraftState], sources: &[Source<'_>]) {
        // An invalid invocation is missing from its state, which would make its name look unknown.
        if self.report.has_faults() {
            return;
        }
        let names: BTreeSet<&str> = states.iter().flat_map(logged).map(|it| &*it.name).collect();
        for ((id, state), source) in self.tree.ids().zip(states).zip(sources) {
            let key = if state.commit { "commit" } else { "compensate" };
            let is_used = state.commit || state.compensate.is_some();
            let Some(found) = find(source.members, key).filter(|_| is_used) else { continue };
            let path = join(&source.key_path, key);
            let mut active =
                self.tree.ancestors(id).flat_map(|it| logged(&states[usize::from(it.0)]));
            if let Some(Invocation { name, .. }) = active.next() {
                let message = format!("{name:?} has `undo`, and is still active in this state");
                let hint = format!("move `{key}` to a state outside the one that invokes it");
                self.report.error(found.key_span, &path, message, Some(hint));
            }
            if let Some(Compensate::Only(selected)) = &state.compensate
                && let Some(unknown) = selected.iter().find(|it| !names.contains(&***it))
            {
                let message = format!("no invocation called {} has `undo`", quoted(unknown));
                let hint = self.report.suggestion(unknown, names.iter().copied());
                self.report.error(found.key_span, &path, message, hint);
            }
        }
    }
}

/// Returns the invocations of a state that have `undo`.
fn logged(state: &DraftState) -> impl Iterator<Item = &Invocation> {
    state.invocations.iter().map(|it| &it.invocation).filter(|it| it.undo.is_some())
}
