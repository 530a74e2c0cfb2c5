//! Tasks, as `docs/reference/tasks.md` describes them.
//!
//! What an outcome or a transition does is predicted exactly. Which task starts or expires next is
//! partly up to the registry, so the model follows its steps, and [`flow`] judges them.

mod attempt;
mod flow;

use std::collections::{BTreeMap, BTreeSet};

use quorate_api::stream::AttemptEnd;
use quorate_api::task::{Lease, ReportStatus, TaskId, TaskStatus};
use quorate_machine::task::{LeaseRequest, Operation, Report, RetryStep, TaskCommand, TaskReply};
use quorate_machine::{RejectionCode, Reply};

use self::flow::Queue;
use super::coverage::{REPORT_UNPROCESSED, RETRIED_NOW};
use super::invocation::ItemId;
use super::{Address, Model, Outcome, text};
use crate::definitions::data::Effect;
use crate::model::Key;
use crate::model::observe::{Input, TaskSummary};

const NOTHING_STARVES: &str = "no task is starved";

/// All open tasks and their queues.
#[derive(Clone, Debug, Default)]
pub(super) struct Tasks {
    /// By number, which is the order of creation.
    open: BTreeMap<u64, Task>,
    queues: BTreeMap<QueueName, Queue>,
    paused_machines: BTreeSet<&'static str>,
    /// The leases under which transactions have completed their tasks.
    receipts: BTreeSet<Lease>,
    created: u64,
    /// Counts the tasks that became ready or started, and so orders those events.
    sequence: u64,
}

#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(in crate::model) struct QueueName {
    pub(in crate::model) machine: &'static str,
    pub(in crate::model) task: &'static str,
}

#[derive(Clone, Debug)]
pub(super) struct Task {
    id: TaskId,
    queue: QueueName,
    instance: Address,
    item: ItemId,
    state: String,
    version: u64,
    key: String,
    priority: u64,
    /// `None` if it could not be evaluated.
    input: Option<Input>,
    attempt: u32,
    has_had_lease: bool,
    phase: Phase,
    is_cancelled: bool,
    is_suspect: bool,
    /// The worker of its latest attempt.
    worker: String,
    effect: Effect,
    /// The code of the last error.
    error: Option<String>,
    progress: Option<String>,
    /// The other keys that have started a task while this one could have started.
    passed_by: BTreeSet<String>,
}

#[derive(Copy, Clone, Debug)]
enum Phase {
    Scheduled { ready_ms: u64 },
    Ready { sequence: u64 },
    Leased(LeaseTerms),
    Failed,
}

#[derive(Copy, Clone, Debug)]
struct LeaseTerms {
    lease: Lease,
    started_ms: u64,
    lease_ms: u64,
    expires_ms: u64,
    timeout_at_ms: u64,
    is_renewed_late: bool,
}

/// What the expressions of a task have yielded.
#[derive(Clone, Debug)]
pub(super) struct Arguments {
    pub(super) version: u64,
    pub(super) key: String,
    pub(super) priority: u64,
    /// `None` if it could not be evaluated.
    pub(super) input: Option<Input>,
}

impl Task {
    fn terms(&self) -> Option<LeaseTerms> {
        if let Phase::Leased(terms) = self.phase { Some(terms) } else { None }
    }

    fn status(&self) -> TaskStatus {
        match self.phase {
            Phase::Scheduled { .. } => TaskStatus::Scheduled,
            Phase::Ready { .. } => TaskStatus::Ready,
            Phase::Leased(_) if self.is_cancelled => TaskStatus::Cancelling,
            Phase::Leased(_) => TaskStatus::Running,
            Phase::Failed => TaskStatus::Failed,
        }
    }

    /// When its delay or its lease ends.
    fn due_ms(&self) -> Option<u64> {
        match self.phase {
            Phase::Scheduled { ready_ms } => Some(ready_ms),
            Phase::Leased(terms) => Some(terms.expires_ms),
            Phase::Ready { .. } | Phase::Failed => None,
        }
    }
}

impl Tasks {
    pub(super) fn open_ids(&self) -> impl Iterator<Item = TaskId> {
        self.open.values().map(|task| task.id)
    }

    fn next_sequence(&mut self) -> u64 {
        self.sequence += 1;
        self.sequence
    }

    fn ready(&mut self) -> Phase {
        Phase::Ready { sequence: self.next_sequence() }
    }

    fn store(&mut self, task: Task) {
        self.open.insert(task.id.number, task);
    }

    pub(super) fn is_leased(&self, number: u64) -> bool {
        self.open[&number].terms().is_some()
    }

    /// The most that the ended attempts of a task may have done.
    pub(super) fn effect(&self, number: u64) -> Effect {
        self.open[&number].effect
    }

    pub(super) fn has_had_lease(&self, number: u64) -> bool {
        self.open[&number].has_had_lease
    }

    pub(super) fn remove(&mut self, number: u64) {
        self.open.remove(&number);
    }

    /// A task that is an incident stays in its queue. A retry that cannot start it leaves it the error of
    /// its last attempt.
    pub(super) fn mark_failed(&mut self, number: u64, code: &str) {
        let task = self.open[&number].clone();
        if !matches!(task.phase, Phase::Failed) {
            self.store(Task { phase: Phase::Failed, error: Some(code.to_owned()), ..task });
        }
    }

    pub(super) fn find_queue(&self, machine: &str, task: &str) -> Result<QueueName, RejectionCode> {
        let found = self.queues.keys().find(|name| name.machine == machine && name.task == task);
        found.copied().ok_or(RejectionCode::TaskNotFound)
    }

    fn of_queue(&self, name: QueueName) -> impl Iterator<Item = &Task> {
        self.open.values().filter(move |task| task.queue == name)
    }
}

/// # What clients and checks see
impl Model {
    /// All open tasks, in the order of their creation.
    pub(in crate::model) fn task_summaries(&self) -> Vec<TaskSummary> {
        let summary = |task: &Task| TaskSummary {
            id: task.id,
            instance: task.instance.key,
            task: task.queue.task.to_owned(),
            version: task.version,
            state: task.state.clone(),
            status: task.status(),
            is_suspect: task.is_suspect,
            key: task.key.clone(),
            priority: task.priority,
            attempt: task.attempt,
            lease: task.terms().map(|terms| terms.lease),
            due_ms: task.due_ms(),
            input: task.terms().and(task.input.clone()),
            error: task.error.clone(),
            progress: task.progress.clone(),
        };
        // A purge hides the data of a task immediately, even if background work has yet to remove
        // it.
        let visible = |task: &Task| {
            if !self.is_purged(task.instance) {
                return summary(task);
            }
            TaskSummary {
                key: String::new(),
                input: None,
                error: None,
                progress: None,
                ..summary(task)
            }
        };
        self.tasks.open.values().map(visible).collect()
    }

    pub(in crate::model) fn queues(&self) -> impl Iterator<Item = QueueName> {
        self.tasks.queues.keys().copied()
    }

    /// When the next delay or lease ends.
    pub(in crate::model) fn task_due_ms(&self) -> Option<u64> {
        self.tasks.open.values().filter_map(Task::due_ms).min()
    }
}

/// # Commands
impl Model {
    pub(super) fn task_command(&mut self, command: &TaskCommand, reply: &Reply) -> Outcome {
        let machine = self.newest(&command.machine)?.machine;
        match &command.operation {
            Operation::Poll { reports, request } => {
                self.poll(machine, reports, request.as_ref(), reply)
            }
            Operation::Renew(renewals) => {
                Ok(text::renewed(renewals.iter().map(|renewal| self.renew(machine, renewal))))
            }
            Operation::Update { task, paused, overrides } => {
                let name = self.tasks.find_queue(machine, task)?;
                self.update_queue(name, *paused, *overrides);
                Ok(text::UPDATED.to_owned())
            }
            Operation::Pause(is_paused) => {
                self.pause_machine(machine, *is_paused);
                Ok(text::UPDATED.to_owned())
            }
            Operation::Retry { task, ids } => {
                Ok(format!("{:?}", self.retry_now(machine, task.as_deref(), ids)?))
            }
            Operation::Complete { .. } => {
                unreachable!("clients do not send {command:?} by itself")
            }
        }
    }

    pub(super) fn retry_now(
        &mut self,
        machine: &str,
        task: Option<&str>,
        ids: &[TaskId],
    ) -> Result<RetryStep, RejectionCode> {
        let machine = self.newest(machine)?.machine;
        let only = task.map(|task| self.tasks.find_queue(machine, task)).transpose()?;
        let is_selected =
            |it: &Task| it.queue.machine == machine && only.is_none_or(|only| only == it.queue);
        let mut step = RetryStep::default();
        for (index, id) in ids.iter().enumerate() {
            let task = self.tasks.open.get(&id.number).filter(|it| it.id == *id && is_selected(it));
            let status = task.map(Task::status);
            let waits = |it: &&Task| {
                status == Some(TaskStatus::Scheduled)
                    || (status == Some(TaskStatus::Ready) && it.is_suspect)
            };
            if let Some(task) = task.filter(waits).cloned() {
                self.schedule(Task { is_suspect: false, passed_by: BTreeSet::new(), ..task }, 0);
                step.retried += 1;
            } else {
                step.skipped.push((index, status));
            }
        }
        self.count(RETRIED_NOW, step.retried > 0);
        Ok(step)
    }

    fn poll(
        &mut self,
        machine: &str,
        reports: &[Report],
        request: Option<&LeaseRequest>,
        reply: &Reply,
    ) -> Outcome {
        let names = request.iter().flat_map(|request| &request.tasks);
        let queues: Vec<_> =
            names.filter_map(|task| self.tasks.find_queue(machine, task).ok()).collect();
        if request.is_some() && queues.is_empty() {
            return Err(RejectionCode::TaskNotFound);
        }
        let must_yield = !reports.is_empty() && request.is_some_and(|it| it.key.is_some());
        let allowances = self.allowances(if must_yield { &queues } else { &[] });

        let mut results = Vec::new();
        for (index, report) in reports.iter().enumerate() {
            let is_left_out = matches!(reply, Reply::Task(TaskReply::Polled { results, .. })
                if results.get(index).is_some_and(|it| it.result == ReportStatus::Unprocessed));
            if is_left_out && index > 0 && self.has_small_steps() {
                self.count(REPORT_UNPROCESSED, true);
                results.push(ReportStatus::Unprocessed);
            } else {
                results.push(self.report(machine, report));
            }
        }
        let leases = request.map(|request| self.follow_poll(request, &queues, allowances));
        Ok(text::polled(results, &leases.unwrap_or_default()))
    }
}

/// # What invocations do to their tasks
impl Model {
    pub(super) fn create_task(
        &mut self,
        item: ItemId,
        instance: Address,
        name: &'static str,
        state: &str,
        arguments: Arguments,
    ) -> TaskId {
        let Arguments { version, key, priority, input } = arguments;
        self.tasks.created += 1;
        let id = TaskId { number: self.tasks.created, epoch: self.epoch };
        let task = Task {
            id,
            queue: QueueName { machine: instance.key.machine, task: name },
            instance,
            item,
            state: state.to_owned(),
            version,
            key,
            priority,
            input,
            attempt: 0,
            has_had_lease: false,
            phase: self.tasks.ready(),
            is_cancelled: false,
            is_suspect: false,
            worker: String::new(),
            effect: Effect::NotStarted,
            error: None,
            progress: None,
            passed_by: BTreeSet::new(),
        };
        self.tasks.store(task);
        id
    }

    /// Gives a failed task a fresh set of attempts.
    pub(super) fn retry_task(&mut self, number: u64) {
        let task = self.tasks.open[&number].clone();
        self.end_attempt(task.instance, number, AttemptEnd::Failed);
        self.schedule(Task { attempt: 0, is_suspect: false, ..task }, 0);
    }

    /// A task that a worker holds ends with that attempt, unless its instance is purged.
    pub(super) fn cancel_task(&mut self, number: u64) {
        let task = self.tasks.open[&number].clone();
        self.end_attempt(task.instance, number, AttemptEnd::Cancelled);
        if task.terms().is_some() && !self.is_purged(task.instance) {
            self.tasks.store(Task { is_cancelled: true, ..task });
        } else {
            self.end_item(task.item, task.effect, None);
        }
    }

    /// Ends the cancelled attempts of all instances with this id. Returns whether there were any.
    pub(super) fn purge_tasks(&mut self, key: Key) -> bool {
        let held =
            self.tasks.open.values().filter(|task| task.instance.key == key && task.is_cancelled);
        let numbers: Vec<u64> = held.map(|task| task.id.number).collect();
        for number in &numbers {
            self.cancel_task(*number);
        }
        !numbers.is_empty()
    }

    /// Fires the overdue timers of a task's instance, cancels the task with its run, and
    /// returns the task as it is then.
    pub(super) fn current_task(&mut self, number: u64) -> Option<Task> {
        self.fire_timers(self.tasks.open.get(&number)?.instance.key);
        let item = self.tasks.open.get(&number)?.item;
        if self.is_cancelled(item) {
            self.cancel_item(item);
        }
        self.tasks.open.get(&number).cloned()
    }
}
