//! The stored record of a task. Times are on the [task clock](super::Tasks::now_ms).

use std::sync::Arc;

use quorate_api::task::{Lease, TaskId, TaskOutcome, TaskStatus};
use quorate_definition::invocation::OutcomeKind;
use quorate_definition::meter::COPY_BYTES_PER_UNIT;
use quorate_replica::request::TraceParent;
use quorate_store::Slice;
use serde::{Deserialize, Serialize};

use super::keys::{Part, QueueId};
use super::streams::Appends;
use super::{TaskReader, keys};
use crate::cost::LOOKUP_COST;
use crate::error::Failure;
use crate::events::{Attempt, EndedTask, Recorded};
use crate::job::{Declaration, ItemKey};
use crate::storage::broken_invariant;
use crate::storage::key::{last_number, text_of};
use crate::storage::record::{decode, shared_text};

/// The fixed number of bytes that a task counts against the quota, in addition to its data.
const TASK_BYTES: usize = 128;

/// An open task. It is small, and a clone is cheap.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Task {
    pub(crate) number: u64,
    /// The epoch (random id of the Raft term) of the log entry that created the task.
    pub(super) epoch: u64,
    pub(super) queue: QueueId,
    #[serde(deserialize_with = "shared_text")]
    pub(crate) instance: Arc<str>,

    /// The path of the invoking state. Empty at the top level, and for a spawned task.
    #[serde(deserialize_with = "shared_text")]
    pub(crate) state: Arc<str>,
    #[serde(deserialize_with = "shared_text")]
    pub(super) key: Arc<str>,
    pub(super) priority: i64,
    pub(super) created_ms: u64,
    /// The number of attempts that count towards the retry limit, including a running attempt. It
    /// is therefore at least 1 while the task has a lease.
    pub(super) attempt: u32,
    /// The number of leases granted for the task so far.
    pub(super) starts: u32,
    pub(super) phase: Phase,
    /// Whether the task is a *suspect*: its worker went silent, so the task may have crashed it. A
    /// worker holds at most one suspect at a time.
    pub(super) is_suspect: bool,
    /// What is known about the side effects of all attempts. The value never decreases: a failure
    /// of the second attempt does not prove that a silent first one did nothing.
    pub(crate) effect: OutcomeKind,
    /// The size of each separately stored [`Part`] of the task, or 0 if it is absent. Only a failed
    /// task can lack an input or have an output, and a failed task always has an error.
    pub(super) part_bytes: [usize; Part::ALL.len()],
    pub(crate) item: ItemKey,
    /// The invocation in the definition from which the task's input, key and priority came.
    pub(super) declaration: Declaration,
    pub(crate) appends: Appends,
    /// A copy of its run's trace, so that a lease can be described without reading the run.
    pub(super) trace: Option<TraceParent>,
}

/// The status of a task, with the data that is specific to that status.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Phase {
    Scheduled { ready_ms: u64 },
    Ready { ready_ms: u64, sequence: u64 },
    Running(LeaseTerms),
    Failed { sequence: u64 },
    Cancelling(LeaseTerms),
}

/// The terms of a lease. Its expiry and timeout are on the [lease clock](super::clock), which keeps
/// following real time when a test clock is in use.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct LeaseTerms {
    pub(super) worker: Arc<str>,
    pub(super) epoch: u64,
    pub(super) started_ms: u64,
    /// The length of the lease. The worker paces its renewals by this length, so a new version must
    /// not shorten it during the attempt.
    pub(super) lease_ms: u64,
    /// When the lease expires, unless an outage has extended it. See
    /// [`Tasks::lease_end_ms`](super::Tasks::lease_end_ms).
    pub(super) expires_ms: u64,
    pub(super) timeout_at_ms: u64,
    /// Whether a renewal has shown that the worker was still alive after the timeout.
    pub(super) is_renewed_late: bool,
}

impl Phase {
    pub(super) fn status(&self) -> TaskStatus {
        match self {
            Phase::Scheduled { .. } => TaskStatus::Scheduled,
            Phase::Ready { .. } => TaskStatus::Ready,
            Phase::Running(_) => TaskStatus::Running,
            Phase::Failed { .. } => TaskStatus::Failed,
            Phase::Cancelling(_) => TaskStatus::Cancelling,
        }
    }

    /// Returns the sort key among tasks of one status: by expiry time, or longest wait first.
    pub(super) fn rank(&self) -> u64 {
        match self {
            Phase::Scheduled { ready_ms } | Phase::Ready { ready_ms, .. } => *ready_ms,
            Phase::Running(terms) | Phase::Cancelling(terms) => terms.expires_ms,
            Phase::Failed { sequence } => *sequence,
        }
    }
}

/// The task statuses that end at a deadline, which is given by [rank](Phase::rank).
pub(crate) const TIMED_STATUSES: [TaskStatus; 3] =
    [TaskStatus::Cancelling, TaskStatus::Running, TaskStatus::Scheduled];

impl Task {
    pub(super) fn assert_invariants(&self) {
        assert!(self.terms().is_none() || self.attempt > 0);
        if matches!(self.phase, Phase::Failed { .. }) {
            assert!(self.bytes_of(Part::Error) > 0);
        } else {
            assert!(self.has_input() && self.bytes_of(Part::Output) == 0);
        }
    }

    pub(crate) fn id(&self) -> TaskId {
        TaskId { number: self.number, epoch: self.epoch }
    }

    pub(super) fn terms(&self) -> Option<&LeaseTerms> {
        match &self.phase {
            Phase::Running(terms) | Phase::Cancelling(terms) => Some(terms),
            Phase::Scheduled { .. } | Phase::Ready { .. } | Phase::Failed { .. } => None,
        }
    }

    pub(crate) fn lease(&self) -> Option<Lease> {
        Some(Lease { number: self.number, serial: self.starts, epoch: self.terms()?.epoch })
    }

    pub(crate) fn is_cancelling(&self) -> bool {
        matches!(self.phase, Phase::Cancelling(_))
    }

    pub(crate) fn status(&self) -> TaskStatus {
        self.phase.status()
    }

    /// Whether the task has an input. It has none if its expressions failed to evaluate.
    pub(crate) fn has_input(&self) -> bool {
        self.bytes_of(Part::Input) > 0
    }

    pub(super) fn bytes_of(&self, part: Part) -> usize {
        self.part_bytes[part as usize]
    }

    /// The bytes that the task counts against the quota. A cancelling task counts as 0: it is
    /// removed within its timeout plus one lease, and its instance may be deleted before that.
    pub(super) fn size(&self) -> u64 {
        if self.is_cancelling() {
            return 0;
        }
        let texts = self.instance.len() + self.state.len() + self.key.len();
        (TASK_BYTES + texts + self.part_bytes.iter().sum::<usize>()) as u64
    }
}

impl TaskReader<'_> {
    pub(crate) fn read_task(&self, number: u64) -> Option<Task> {
        self.meter.charge(LOOKUP_COST);
        self.storage.get(&keys::task(number)).map(|record| decode(&record))
    }

    /// Reads a task that must exist, because an index or an instance refers to it. Panics if not.
    pub(crate) fn indexed_task(&self, number: u64) -> Task {
        self.read_task(number).unwrap_or_else(|| broken_invariant("a task is missing"))
    }

    /// Reads a task by an untrusted number. Returns `None` unless it belongs to `machine`.
    pub(crate) fn task_of(&self, machine: &str, number: u64) -> Option<Task> {
        let task = self.read_task(number)?;
        let queue = self.tasks.queue(task.queue);
        (*queue.machine == *machine && !queue.is_dropped).then_some(task)
    }

    /// Reads the task of a lease, if the lease is still valid. A lease is valid only in its own
    /// machine, so that a worker cannot act outside the machine that its role allows.
    pub(crate) fn held_task(&self, machine: &str, lease: Lease) -> Option<Task> {
        let task = self.task_of(machine, lease.number)?;
        let terms = task.terms()?;
        let is_valid = task.lease() == Some(lease)
            && self.tasks.lease_now_ms() < self.tasks.lease_end_ms(task.queue, terms);
        is_valid.then_some(task)
    }

    pub(super) fn read_part(&self, task: &Task, part: Part) -> Option<Slice> {
        if task.bytes_of(part) == 0 {
            return None;
        }
        self.meter.charge(LOOKUP_COST + task.bytes_of(part) / COPY_BYTES_PER_UNIT);
        let bytes = self.storage.get(&keys::part(part, task.number));
        Some(bytes.unwrap_or_else(|| broken_invariant("a part of a task is missing")))
    }

    pub(crate) fn recent_attempts(&self, task: &Task) -> Vec<Attempt> {
        self.read_part(task, Part::Attempts).map(|bytes| decode(&bytes)).unwrap_or_default()
    }

    pub(crate) fn last_failure(&self, task: &Task) -> Option<Failure> {
        self.read_part(task, Part::Error).map(|bytes| decode(&bytes))
    }

    /// Builds the summary of an ended task that is stored in its instance's history.
    pub(crate) fn ended_task(
        &self,
        task: &Task,
        outcome: TaskOutcome,
        attempts: Vec<Attempt>,
    ) -> EndedTask {
        let name = Arc::clone(&self.tasks.queue(task.queue).name);
        let input = Recorded::new(task.part_bytes[Part::Input as usize], || self.input_text(task));
        let Task { number, epoch, created_ms, .. } = *task;
        EndedTask { number, epoch, task: name, created_ms, input, outcome, attempts }
    }

    pub(crate) fn input_text(&self, task: &Task) -> Option<String> {
        self.read_part(task, Part::Input).map(|bytes| text_of(&bytes).to_owned())
    }

    /// Returns the JSON output that a worker reported, which is kept if it could not be applied.
    pub(crate) fn kept_output(&self, task: &Task) -> Option<String> {
        self.read_part(task, Part::Output).map(|bytes| text_of(&bytes).to_owned())
    }

    /// Reads the cancelling tasks of all instances that have had this id.
    pub(crate) fn cancelling_tasks_of(&self, machine: &str, id: &str) -> Vec<Task> {
        self.tasks
            .of_machine(machine)
            .filter(|(_, queue)| queue.counts.cancelling > 0)
            .flat_map(|(queue, _)| self.storage.scan(&keys::status(queue, TaskStatus::Cancelling)))
            .map(|(key, _)| self.indexed_task(last_number(&key)))
            .filter(|task| *task.instance == *id)
            .collect()
    }
}
