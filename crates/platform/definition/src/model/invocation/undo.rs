//! Compensation: what a `compensate` state undoes, and what an undo task receives (Garcia-Molina and
//! Salem, "Sagas", 1987).

use std::sync::Arc;

use crate::expr::Type;
use crate::expr::field::Field;
use crate::model::definition::Definition;
use crate::model::invocation::outcome::{outcome_kinds, result_members};
use crate::model::invocation::{Invocation, OutcomeKind};
use crate::model::task::Task;

/// The event under which the history records the `onDone` of a `compensate` state.
pub const COMPENSATED_EVENT: &str = "(compensated)";
/// The event under which the history records that a run has been undone.
pub const UNDONE_EVENT: &str = "(undone)";

/// The invocations that a `compensate` state undoes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Compensate {
    /// All that are in the undo log, including those that only an older version declares.
    All,
    /// Those with these names, which are sorted and distinct.
    Only(Vec<Arc<str>>),
}

impl Compensate {
    /// Whether the state undoes the invocations called `name`.
    pub fn selects(&self, name: &str) -> bool {
        match self {
            Compensate::All => true,
            Compensate::Only(names) => names.binary_search_by(|it| (**it).cmp(name)).is_ok(),
        }
    }
}

impl Definition {
    /// Returns the invocations whose `undo` is `task`.
    pub fn undone_by<'a>(&'a self, task: &'a Task) -> impl Iterator<Item = &'a Invocation> {
        let is_undone = |it: &&Invocation| it.undo.as_ref().is_some_and(|it| it.name == task.name);
        self.invocations().iter().filter(is_undone)
    }

    /// Declares the input of the task that undoes an item of `invocation`, sorted by name.
    pub(crate) fn undo_input_fields(&self, invocation: &Invocation) -> Vec<Field> {
        let input = invocation.input_fields(self.context());
        let [error, output] = result_members(&invocation.output);
        vec![
            error,
            Field::new("id", Type::String),
            Field::object("input", input),
            outcome_kinds(OutcomeKind::NotStarted),
            output,
        ]
    }
}
