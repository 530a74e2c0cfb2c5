//! Draws compensation.
//!
//! Hardly any random chart with `undo` would pass the proof of `check`, so its transitions are
//! redirected through a `compensate` state. A few are left as they are: the proof must reject those
//! that lose an effect, or else the ledger notices the loss.

use serde_json::{Value, json};

use super::journal::for_each_table;
use super::{Author, is_invocation, name_of};
use crate::pick;
use crate::setup::Scale;

/// The top-level state that undoes everything.
pub(crate) const UNDO: &str = "Undo";
/// The last name of a state that may undo only some invocations.
const UNDO_SOME: &str = "UndoSome";

/// How the instances of a machine with compensation can end.
#[derive(Copy, Clone, PartialEq, Eq)]
pub(super) enum Saga {
    /// Some states commit, so an unfinished compensation may only lead to [`UNDO`].
    Committing,
    /// No state commits, so any transition may interrupt a compensation.
    Undoing,
}

pub(super) fn compensates(path: &str) -> bool {
    path == UNDO || path.ends_with(UNDO_SOME)
}

/// The name of the task that undoes the work of an invocation.
pub(crate) fn undo_task_of(invocation: &Value) -> Value {
    let work = invocation["task"].as_str().or(invocation["machine"].as_str());
    json!(format!("undo_{}", work.expect("it invokes a task or a machine")))
}

/// The names of the invocations with `undo`.
pub(crate) fn undoable_names(source: &mut Value) -> Vec<String> {
    let mut names = Vec::new();
    for_each_table(source, &mut |table| {
        if is_invocation(table) && table["undo"].is_string() {
            names.push(name_of(table).to_owned());
        }
    });
    names.sort();
    names.dedup();
    names
}

impl Author<'_> {
    /// Adds the `compensate` states to the outline.
    pub(super) fn outline_saga(&mut self) {
        let saga = pick(self.rng, &[Saga::Committing, Saga::Undoing]);
        self.saga = Some(saga);
        self.paths.push(UNDO.to_owned());
        if self.rng.chance(500) {
            let is_nested = saga == Saga::Undoing && self.paths.iter().any(|it| it == "B.A");
            self.paths.push(format!("{}{UNDO_SOME}", if is_nested { "B." } else { "" }));
        }
    }

    /// Whether to leave out something that the proof may need. A large chart has so many such
    /// places that it would never pass.
    fn is_careless(&mut self, per_mille: u64) -> bool {
        self.scale == Scale::Small && self.rng.chance(per_mille)
    }

    /// Lets an invocation in the state `path` have an `undo`, if it may.
    pub(super) fn add_undo(&mut self, invoke: &mut Value, path: &str) {
        let is_above = |it: &String| compensates(it) && it.starts_with(&format!("{path}."));
        if self.saga.is_none()
            || path.is_empty()
            || invoke["abandon"] == true
            || self.paths.iter().any(is_above)
            || self.rng.chance(150)
        {
            return;
        }
        invoke["undo"] = undo_task_of(invoke);
        // The inputs of all children that one task undoes must have the same fields.
        if invoke["machine"].is_string() && invoke["input"].is_null() {
            invoke["input"] = self.shared_values();
        }
        invoke["accumulate"] = json!((!self.is_careless(150)).then_some(true));
    }

    /// Draws the `onDone` of a `compensate` state. Each of its transitions needs a target.
    pub(super) fn after_compensation(&mut self, path: &str) -> Value {
        let draw = |author: &mut Self| {
            let targets =
                if path == UNDO { &["#A", "#B", "#Done", "#Failed"][..] } else { &["#A", "#B"] };
            let mut transition = author.transition(None);
            transition["target"] = author.one_of(targets);
            transition
        };
        let first = draw(self);
        if first["guard"].is_null() || self.rng.chance(300) {
            first
        } else {
            json!([first, draw(self)])
        }
    }

    /// Redirects the transitions of the state `path` and of those below it, and draws their
    /// `commit`.
    pub(super) fn close_saga(&mut self, state: &mut Value, path: &str, may_commit: bool) {
        let is_committing = self.saga == Some(Saga::Committing);
        let may_commit = may_commit && !state["invoke"].to_string().contains(r#""undo":""#);
        if is_committing && may_commit && !path.is_empty() && !compensates(path) {
            let commits = if path == "Done" { !self.is_careless(50) } else { self.rng.chance(200) };
            state["commit"] = json!(commits.then_some(true));
        }
        let ends: &[&str] = if is_committing { &["#Failed"] } else { &["#Failed", "#Done"] };
        let interrupts = is_committing && (path.is_empty() || compensates(path));
        for (key, member) in state.as_object_mut().into_iter().flatten() {
            if key == "states" {
                for (name, child) in member.as_object_mut().into_iter().flatten() {
                    let separator = if path.is_empty() { "" } else { "." };
                    self.close_saga(child, &format!("{path}{separator}{name}"), may_commit);
                }
            } else if key != "onDone" || !compensates(path) {
                self.redirect(member, &|target| interrupts || ends.contains(&target));
            }
        }
    }

    /// Replaces nearly all targets in `value` that `selects` accepts by [`UNDO`].
    fn redirect(&mut self, value: &mut Value, selects: &dyn Fn(&str) -> bool) {
        match value {
            Value::String(text) if text.starts_with('#') && selects(text) => {
                if !self.is_careless(30) {
                    *text = format!("#{UNDO}");
                }
            }
            Value::Array(items) => items.iter_mut().for_each(|it| self.redirect(it, selects)),
            Value::Object(members) => {
                members.values_mut().for_each(|it| self.redirect(it, selects))
            }
            Value::String(_) | Value::Null | Value::Bool(_) | Value::Number(_) => {}
        }
    }

    /// Lets the state [`UNDO_SOME`] select some invocations. Call this once all states are drawn.
    pub(super) fn select_invocations(&mut self, root: &mut Value) {
        let mut names = undoable_names(root);
        names.retain(|_| self.rng.chance(600));
        let Some(path) = self.paths.iter().find(|it| it.ends_with(UNDO_SOME)) else { return };
        let state = path.split('.').fold(root, |state, name| &mut state["states"][name]);
        state["compensate"] = if names.is_empty() { json!(true) } else { json!(names) };
    }
}
