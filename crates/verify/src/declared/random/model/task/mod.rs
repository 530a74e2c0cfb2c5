//! Tasks, as `docs/reference/tasks.md` describes them.
//!
//! What an outcome or a transition does is predicted exactly. Which task starts or expires next is
//! partly up to the registry, so the model follows its [`Step`]s, and [`flow`] judges them.

mod attempt;
mod flow;
mod invoke;

use std::collections::{BTreeMap, BTreeSet};

use quorate_api::task::{Lease, ReportStatus, TaskId, TaskStatus};
use quorate_machine::task::{
    LeaseRequest, Operation, Report, Resolution, Selection, TaskCommand, TaskReply,
};
use quorate_machine::{RejectionCode, Reply};

use self::flow::Queue;
pub(super) use self::invoke::Stopping;
use super::coverage::{REPORT_UNPROCESSED, TASK_RESOLVED};
use super::{Model, Outcome, text};
use crate::declared::random::Key;
use crate::declared::random::observe::{Step, TaskSummary};

const NOTHING_STARVES: &str = "no task is starved";

/// All open tasks and their queues.
#[derive(Clone, Debug, Default)]
pub(super) struct Tasks {
    /// By number, which is the order of creation.
    open: BTreeMap<u64, Task>,
    queues: BTreeMap<QueueName, Queue>,
    created: u64,
    /// Counts the tasks that became ready or started, and so orders those events.
    sequence: u64,
}

#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(in crate::declared::random) struct QueueName {
    pub(in crate::declared::random) machine: &'static str,
    pub(in crate::declared::random) task: &'static str,
}

#[derive(Clone, Debug)]
struct Task {
    id: TaskId,
    queue: QueueName,
    instance: Key,
    /// The `created` of the instance, which tells it from a later one with the same id.
    instance_created: u64,
    state: String,
    key: String,
    priority: u64,
    /// `None` if it could not be evaluated.
    input: Option<u64>,
    attempt: u32,
    phase: Phase,
    is_cancelled: bool,
    effect: Effect,
    /// The code of the last error.
    error: Option<String>,
    progress: Option<String>,
    /// What a worker has reported, if that could not be applied.
    output: Option<u64>,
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
    lease_ms: u64,
    expires_ms: u64,
    timeout_at_ms: u64,
}

/// The most that the attempts of a task may have done. The numbers are those of
/// [`Assignment::CountStop`](crate::declared::random::data::Assignment::CountStop).
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Effect {
    NotStarted = 1,
    Failed = 10,
    Unknown = 100,
    Completed = 1_000,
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

    /// Removes the tasks of all instances with this id. Returns whether there were any.
    pub(super) fn purge(&mut self, key: Key) -> bool {
        let before = self.open.len();
        self.open.retain(|_, task| task.instance != key);
        self.open.len() < before
    }

    fn find_queue(&self, machine: &str, task: &str) -> Result<QueueName, RejectionCode> {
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
    pub(in crate::declared::random) fn task_summaries(&self) -> Vec<TaskSummary> {
        let summary = |task: &Task| TaskSummary {
            id: task.id,
            instance: task.instance,
            task: task.queue.task.to_owned(),
            state: task.state.clone(),
            status: task.status(),
            key: task.key.clone(),
            priority: task.priority,
            attempt: task.attempt,
            lease: task.terms().map(|terms| terms.lease),
            due_ms: task.due_ms(),
            input: task.terms().and(task.input),
            error: task.error.clone(),
            progress: task.progress.clone(),
        };
        self.tasks.open.values().map(summary).collect()
    }

    pub(in crate::declared::random) fn queues(&self) -> impl Iterator<Item = QueueName> {
        self.tasks.queues.keys().copied()
    }

    /// When the next delay or lease ends.
    pub(in crate::declared::random) fn task_due_ms(&self) -> Option<u64> {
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
            Operation::Resolve { resolution, selection, cursor } => {
                let has_more =
                    matches!(reply, Reply::Task(TaskReply::Resolved(it)) if it.cursor.is_some());
                self.resolve(machine, resolution, selection, cursor.is_none() && !has_more)
            }
            Operation::Update { task, paused, overrides } => {
                let name = self.tasks.find_queue(machine, task)?;
                self.update_queue(name, *paused, *overrides);
                Ok(text::UPDATED.to_owned())
            }
            Operation::Complete { .. } | Operation::Identify => {
                unreachable!("clients do not send {command:?} by itself")
            }
        }
    }

    fn poll(
        &mut self,
        machine: &str,
        reports: &[Report],
        request: Option<&LeaseRequest>,
        reply: &Reply,
    ) -> Outcome {
        let names = request.iter().flat_map(|request| &request.tasks);
        let queues = names.map(|task| self.tasks.find_queue(machine, task));
        let queues = queues.collect::<Result<Vec<_>, _>>()?;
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

    /// `is_whole` says that the operation has no other step, so it must cover its selection.
    fn resolve(
        &mut self,
        machine: &str,
        resolution: &Resolution,
        selection: &Selection,
        is_whole: bool,
    ) -> Outcome {
        let is_failed = |task: &Task| task.status() == TaskStatus::Failed;
        let mut selected = match selection {
            Selection::Ids(ids) => ids.clone(),
            Selection::Queue { task, .. } => {
                let all = self.tasks.of_queue(self.tasks.find_queue(machine, task)?);
                all.filter(|task| is_failed(task)).map(|task| task.id).collect()
            }
        };
        let mut resolved = 0;
        let mut skipped = 0;
        while let Some(Step::Resolve(id)) = self.steps.front().copied() {
            self.steps.pop_front();
            self.require(selected.contains(&id), "an operator resolves what was selected", id);
            selected.retain(|other| *other != id);
            let task = self.after_timers(id.number);
            if let Selection::Queue { code, .. } = selection
                && !task.as_ref().is_some_and(|task| code.is_none() || task.error == *code)
            {
                continue;
            }
            if task.filter(is_failed).is_some_and(|task| self.resolve_task(task, resolution)) {
                resolved += 1;
            } else {
                skipped += 1;
            }
        }
        let is_covered = !is_whole || selected.is_empty();
        self.require(is_covered, "an operator resolves what was selected", selected);
        self.count(TASK_RESOLVED, resolved > 0);
        Ok(text::resolved(resolved, skipped))
    }

    /// Follows the steps of the entry that its command has not accounted for.
    pub(in crate::declared::random) fn follow_remaining_steps(&mut self) {
        while let Some(step) = self.steps.pop_front() {
            self.follow_background_step(step);
        }
    }

    fn follow_background_step(&mut self, step: Step) {
        match step {
            Step::FireTimers(key) => self.fire_timers(key),
            Step::Expire(number) => self.expire_task(number),
            Step::Start(_) | Step::Resolve(_) => {
                self.require(false, "tasks start only on request", step);
            }
        }
    }

    /// Fires the overdue timers of a task's instance, and returns the task as it is then.
    fn after_timers(&mut self, number: u64) -> Option<Task> {
        self.fire_timers(self.tasks.open.get(&number)?.instance);
        self.tasks.open.get(&number).cloned()
    }
}
