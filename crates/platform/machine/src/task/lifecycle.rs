//! Creates, cancels, retries and removes tasks.

use std::sync::Arc;

use quorate_definition::Definition;
use quorate_definition::expr::Scope;
use quorate_definition::invocation::{Invocation, OutcomeKind};
use quorate_definition::task::InputError;
use quorate_replica::request::TraceParent;
use serde::{Deserialize, Serialize};

use super::TaskWriter;
use super::keys::Part;
use super::record::{Phase, Task};
use super::streams::Appends;
use crate::error::Failure;
use crate::events::Address;
use crate::job::{Declaration, ItemKey};
use crate::storage::broken_invariant;
use crate::storage::record::to_slice;

pub(crate) struct NewTask<'a> {
    /// The epoch (random id of the Raft term) of the log entry that creates the task.
    pub(crate) epoch: u64,
    pub(crate) instance: &'a Address,
    pub(crate) name: &'a str,
    /// The path of the invoking state.
    pub(crate) state: Arc<str>,
    pub(crate) delay_ms: u64,
    pub(crate) item: ItemKey,
    pub(crate) declaration: Declaration,
    pub(crate) trace: Option<TraceParent>,
}

/// A declared invocation, with the scope in which its expressions are evaluated.
#[derive(Copy, Clone)]
pub(crate) struct Template<'a> {
    pub(crate) definition: &'a Definition,
    pub(crate) declared: &'a Invocation,
    pub(crate) scope: Scope<'a>,
}

impl Template<'_> {
    pub(crate) fn eval_input(&self) -> Result<String, InputError> {
        self.declared.eval_input(self.definition.context(), &self.scope)
    }
}

/// The key and the priority of a task. The task that compensates for it in a saga inherits both.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Placement {
    key: Arc<str>,
    priority: i64,
}

impl Task {
    pub(crate) fn placement(&self) -> Placement {
        Placement { key: Arc::clone(&self.key), priority: self.priority }
    }

    /// Returns the outcome that the task would have if it ended now. If workers have only released
    /// the task, the outcome is unknown, because a handler may have begun the work.
    pub(crate) fn outcome(&self) -> OutcomeKind {
        if self.effect == OutcomeKind::Refused && self.starts > 1 {
            return OutcomeKind::Failed;
        }
        let was_released = self.effect == OutcomeKind::NotStarted && self.starts > 0;
        if was_released { OutcomeKind::Unknown } else { self.effect }
    }
}

/// The evaluated key, priority and input of a task.
pub(crate) struct Arguments {
    key: Arc<str>,
    priority: i64,
    input: Result<String, Failure>,
}

impl Arguments {
    pub(crate) fn new(Placement { key, priority }: Placement, input: String) -> Arguments {
        Arguments { key, priority, input: Ok(input) }
    }

    /// Evaluates the task's key, priority and input. The key is evaluated first, so that in an
    /// `ordered` queue, a task whose input fails still blocks the later tasks of its key.
    pub(crate) fn evaluate(template: Template<'_>) -> Arguments {
        let task = template.declared.work.task().expect("the items are tasks");
        let key = match task.eval_key(&template.scope) {
            Ok(key) => key.into(),
            Err(error) => return Arguments::failed(Arc::default(), error),
        };
        let priority = task.eval_priority(&template.scope);
        match priority.and_then(|priority| Ok((priority, template.eval_input()?))) {
            Ok((priority, input)) => Arguments { key, priority, input: Ok(input) },
            Err(error) => Arguments::failed(key, error),
        }
    }

    fn failed(key: Arc<str>, error: InputError) -> Arguments {
        Arguments { key, priority: 0, input: Err(error.into()) }
    }

    /// Returns an error if the task's key, priority or input failed to evaluate.
    pub(crate) fn check(&self) -> Result<(), Failure> {
        self.input.as_ref().map(drop).map_err(Failure::clone)
    }
}

impl TaskWriter<'_> {
    /// Creates a task, and returns its number. If `arguments` failed to evaluate, the task is
    /// created in the failed status.
    pub(crate) fn create(&mut self, new: NewTask<'_>, arguments: Arguments) -> u64 {
        let queue = self.tasks.find(&new.instance.machine, new.name);
        let mut task = Task {
            number: self.tasks.next_number(),
            epoch: new.epoch,
            queue: queue.unwrap_or_else(|_| broken_invariant("a task has no queue")),
            instance: Arc::clone(&new.instance.id),

            state: new.state,
            key: arguments.key,
            priority: arguments.priority,
            created_ms: self.tasks.now_ms(),
            attempt: 0,
            starts: 0,
            phase: self.tasks.ready_in(new.delay_ms),
            is_suspect: false,
            effect: OutcomeKind::NotStarted,
            part_bytes: [0; Part::ALL.len()],
            item: new.item,
            declaration: new.declaration,
            appends: Appends::default(),
            trace: new.trace,
        };
        let number = task.number;
        match arguments.input {
            Ok(input) => self.write_task_with_parts(None, task, [(Part::Input, input.as_bytes())]),
            Err(failure) => {
                task.phase = Phase::Failed { sequence: self.tasks.next_sequence() };
                self.write_task_with_parts(None, task, [(Part::Error, &*to_slice(&failure))]);
            }
        }
        number
    }

    /// Replaces the input of a failed task.
    pub(crate) fn replace_input(&mut self, old: &Task, input: &str) {
        let parts = [(Part::Input, input.as_bytes()), (Part::Output, &[])];
        self.write_task_with_parts(Some(old), old.clone(), parts);
    }

    /// Asks the worker of a task to stop. Returns false if no worker holds the task.
    pub(crate) fn cancel_attempt(&mut self, task: &Task) -> bool {
        let Some(terms) = task.terms() else { return false };
        // The handler is still running, so the task keeps its slot in all concurrency limits.
        let cancelling = Task { phase: Phase::Cancelling(terms.clone()), ..task.clone() };
        self.write_task(Some(task), Some(&cancelling));
        true
    }

    /// Makes a failed task ready again, and resets its attempt count.
    pub(crate) fn retry(&mut self, old: &Task) {
        let phase = self.tasks.ready_in(0);
        let new = Task { phase, attempt: 0, is_suspect: false, ..old.clone() };
        self.write_task_with_parts(Some(old), new, [(Part::Output, &[][..])]);
    }

    pub(crate) fn count_completed(&mut self, task: &Task) {
        self.tasks.queue_mut(task.queue).statistics.completed += 1;
    }

    pub(crate) fn remove(&mut self, task: &Task) {
        self.write_task(Some(task), None);
    }
}
