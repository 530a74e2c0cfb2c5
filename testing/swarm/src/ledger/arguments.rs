//! Checks the input, the key and the priority that a worker gets, above all after a migration.

use quorate_api::task::{Task, TaskStatus};
use quorate_definition::invocation::Invocation;
use quorate_machine::View;

use super::feed::Record;
use super::runs::Run;
use super::{Case, Check, Ledger};
use crate::definitions::value_of;

const IMMUTABLE: &str = "an item has the arguments of the revision that has opened its run";

/// The field `n` of each input that an operator supplies. No expression yields it.
pub(crate) const GIVEN_INPUT: i64 = -4_711;

/// The arguments that are integers, which the ledger can compute.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Argument {
    /// The field `n` of the input.
    Input,
    Key,
    Priority,
}

impl Argument {
    fn expression(self, declared: &Invocation) -> Option<&str> {
        let task = declared.work.task();
        let expression = match (self, &declared.input) {
            (Argument::Input, None) => return task.map(|_| "ctx.n"),
            (Argument::Input, Some(input)) => &input.iter().find(|(name, _)| name == "n")?.1,
            (Argument::Key, _) => task?.key.as_ref()?,
            (Argument::Priority, _) => task?.priority.as_ref()?,
        };
        Some(expression.text())
    }

    fn read(self, task: &Task) -> Option<i64> {
        match self {
            Argument::Input => task.input.as_ref()?.get("n")?.as_i64(),
            Argument::Key => task.key.as_ref()?.parse().ok(),
            Argument::Priority => Some(task.priority),
        }
    }
}

/// The expression of each argument of a run, with its value if that is known.
#[derive(Debug, Clone)]
pub(super) struct Arguments(Vec<(Argument, String, Option<i64>)>);

impl Arguments {
    /// Evaluates the arguments in the revision that opens a run.
    pub(super) fn new(declared: &Invocation, record: &Record) -> Arguments {
        let evaluate = |argument: Argument| {
            let text = argument.expression(declared)?;
            let value = record.context.as_ref().and_then(|context| value_of(text, context));
            Some((argument, text.to_owned(), value))
        };
        Arguments(
            [Argument::Input, Argument::Key, Argument::Priority]
                .into_iter()
                .filter_map(evaluate)
                .collect(),
        )
    }
}

impl Run {
    /// The value of an argument of the item `index`, if the ledger can compute it.
    fn argument(&self, argument: Argument, index: u32) -> Option<i64> {
        let (_, expression, value) = self.arguments.0.iter().find(|it| it.0 == argument)?;
        if expression == "item" { Some(self.values.as_ref()?[index as usize]) } else { *value }
    }

    pub(super) fn input_number(&self, index: u32) -> Option<i64> {
        self.argument(Argument::Input, index)
    }
}

impl Ledger {
    /// Checks a task that a worker has just leased.
    pub(super) fn check_arguments(&mut self, view: &View, number: u64) -> Check {
        let known = self.tasks.get_mut(&number).expect("the task belongs to a run");
        let run = &self.runs[known.run];
        let task = view.task(run.parent.0, known.id).expect("a leased task is open");
        if task.status == TaskStatus::Cancelling {
            return Ok(());
        }
        ensure!(task.version == run.origin.0.version(), IMMUTABLE, "{task:?} is in {run:?}");
        if run.has_new_input && Argument::Input.read(&task) == Some(GIVEN_INPUT) {
            self.count_case(Case::InputChangedByRetry);
            return Ok(());
        }
        let first = &known.attempted.get_or_insert_with(|| task.clone()).input;
        ensure!(task.input == *first, IMMUTABLE, "{task:?} had the input {first:?}");
        for (argument, _, _) in &run.arguments.0 {
            let value = run.argument(*argument, known.index);
            // A task whose key or input has failed has no priority.
            let Some((value, found)) =
                value.zip(argument.read(&task)).filter(|_| !run.has_new_input)
            else {
                continue;
            };
            ensure!(found == value, IMMUTABLE, "{argument:?} is wrong: {task:?} in {run:?}");
        }
        if run.is_migrated {
            self.count_case(Case::ArgumentsKept);
        }
        Ok(())
    }
}
