//! The in-memory state of tasks: the settings and counts of each queue.
//!
//! A *queue* is all open tasks with one name in one machine. It lives as long as the machine, so a
//! worker that still polls for the task of an old version keeps working.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_api::task::{TaskCounts, TaskDurations, TaskStatus};
use quorate_definition::Definition;
use quorate_definition::task::{self as declared, Retry};
use quorate_replica::state_machine::Context;
use serde::{Deserialize, Serialize};

use super::clock::LeaseClock;
use super::command::{FlowLimits, RateLimit};
use super::keys::{Lane, PerLane, QueueId};
use super::record::{Phase, TIMED_STATUSES, Task};
use crate::error::Reason;
use crate::limits::Limits;
use crate::statistics::Histogram;
use crate::storage::key::Feature;
use crate::storage::record::to_slice;
use crate::storage::{SharedMap, SharedSet, Storage, broken_invariant};
use crate::suspension::Suspensions;
use crate::test_clock::TestClock;

/// The in-memory metadata of all task queues. Cheap to clone.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Tasks {
    #[serde(with = "crate::storage::record::map")]
    queues: SharedMap<QueueId, Queue>,
    #[serde(with = "crate::storage::record::map")]
    by_machine: SharedMap<Arc<str>, QueuesByName>,
    /// The queues that need a wake entry, sorted by the time at which they are due.
    #[serde(skip)]
    due: SharedSet<(u64, QueueId)>,
    last_number: u64,
    last_sequence: u64,
    now_ms: u64,
    /// How far the task clock `now_ms` is ahead of log time, after a restore has set log time back.
    offset_ms: u64,
    pub(super) lease_clock: Option<LeaseClock>,
    /// The epoch of the last log entry. It differs for each leader, so a change means an election.
    epoch: u64,
    /// When the last outage (a leader election or a stall) ended. Leases are extended from then.
    outage_end_ms: u64,
    /// The machines whose new queues start out paused.
    paused_machines: Arc<BTreeSet<String>>,
    /// The machine and id of each instance in which the current command has made a compensation
    /// step ready to run. The list is empty between commands.
    #[serde(skip)]
    pub(crate) due_compensations: Vec<(Arc<str>, String)>,
    /// The machines whose queues the current command has changed. The list is empty between commands.
    #[serde(skip)]
    pub(crate) changed_machines: Vec<Arc<str>>,
}

type QueuesByName = BTreeMap<Arc<str>, QueueId>;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Queue {
    pub(super) machine: Arc<str>,
    pub(super) name: Arc<str>,
    pub(super) settings: Settings,
    pub(super) overrides: FlowLimits,
    pub(super) is_paused: bool,
    /// Whether the machine was deleted, so that the queue only waits to be cleaned up.
    pub(super) is_dropped: bool,
    pub(super) counts: TaskCounts,
    /// `counts` by the path of the invoking state. States without tasks are left out.
    pub(super) states: BTreeMap<Arc<str>, TaskCounts>,
    /// The number of task keys that may start a task now, for regular tasks and for suspects.
    pub(super) eligible_keys: PerLane<usize>,
    /// A lower bound for the length of all current leases.
    pub(super) shortest_lease_ms: u64,
    /// When the last suspension of the queue's machine ended. Leases are extended from then.
    suspended_ms: u64,
    /// The number of attempts that started within the rate limit's current window.
    pub(super) recent_starts: u64,
    /// The sequence number of the last task start by a poll that was not limited to one task key.
    pub(super) last_start: u64,
    /// After a change of limits, the table key at which the recheck of eligible task keys resumes.
    pub(super) recheck_from: Option<Vec<u8>>,
    /// A lower bound for the next expiry in the queue. It is not exact, because finding the next
    /// expiry whenever a lease ends would cost a seek for each task.
    due_ms: Option<u64>,
    /// The sequence number of the last change to the queue.
    pub(super) changed: u64,
    pub(super) statistics: Statistics,
}

/// The settings of a task, from the newest version of the definition that declares it.
#[derive(Copy, Clone, Debug, Serialize, Deserialize)]
pub(super) struct Settings {
    #[serde(with = "RetryDef")]
    pub(super) retry: Retry,
    pub(super) timeout_ms: u64,
    pub(super) lease_ms: u64,
    pub(super) ordered: bool,
    limits: FlowLimits,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "Retry")]
struct RetryDef {
    attempts: u32,
    delay_ms: u64,
    max_delay_ms: u64,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Statistics {
    pub(super) completed: u64,
    pub(super) failed_attempts: u64,
    pub(super) wait_ms: Durations,
    pub(super) run_ms: Durations,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Durations {
    histogram: Histogram,
    count: u64,
    total_ms: u64,
}

impl Durations {
    pub(super) fn record(&mut self, duration_ms: u64) {
        self.histogram.record(duration_ms);
        self.count += 1;
        self.total_ms = self.total_ms.saturating_add(duration_ms);
    }

    pub(super) fn describe(&self) -> TaskDurations {
        TaskDurations {
            count: self.count,
            total_ms: self.total_ms,
            median_ms: self.histogram.percentile(50),
            p90_ms: self.histogram.percentile(90),
        }
    }
}

impl Settings {
    fn of(task: &declared::Task) -> Settings {
        let rate = |declared::Rate { max, per_key, per_ms }| RateLimit { max, per_key, per_ms };
        Settings {
            retry: task.retry,
            timeout_ms: task.timeout_ms,
            lease_ms: task.lease_ms,
            ordered: task.ordered,
            limits: FlowLimits {
                max_running: task.concurrency.and_then(|limit| limit.max),
                max_running_per_key: task.concurrency.and_then(|limit| limit.per_key),
                rate: task.rate.map(rate),
            },
        }
    }
}

impl Queue {
    /// Returns the declared limits with the operator's overrides. A rate is overridden as a whole.
    pub(super) fn limits(&self) -> FlowLimits {
        let declared = self.settings.limits;
        let overrides = self.overrides;
        FlowLimits {
            max_running: overrides.max_running.or(declared.max_running),
            max_running_per_key: overrides.max_running_per_key.or(declared.max_running_per_key),
            rate: overrides.rate.or(declared.rate),
        }
    }

    /// The number of ready tasks that may start now, ignoring per-key limits.
    pub(super) fn capacity(&self) -> u64 {
        if self.is_paused {
            return 0;
        }
        self.counts.ready.min(self.free_slots())
    }

    /// The number of further starts that the queue-wide limits allow, or `u64::MAX` if it has none.
    pub(super) fn free_slots(&self) -> u64 {
        let limits = self.limits();
        let by_leases = remaining(limits.max_running, self.counts.running + self.counts.cancelling);
        let by_rate = remaining(limits.rate.and_then(|rate| rate.max), self.recent_starts);
        by_leases.min(by_rate)
    }

    pub(super) fn has_leases(&self) -> bool {
        self.counts.running + self.counts.cancelling > 0
    }

    /// Adds `change` to the number of tasks with this state and status.
    pub(super) fn count(&mut self, state: &Arc<str>, status: TaskStatus, change: i64) {
        let of_state = self.states.entry(Arc::clone(state)).or_default();
        for counts in [&mut self.counts, &mut *of_state] {
            let count = match status {
                TaskStatus::Scheduled => &mut counts.scheduled,
                TaskStatus::Ready => &mut counts.ready,
                TaskStatus::Running => &mut counts.running,
                TaskStatus::Failed => &mut counts.failed,
                TaskStatus::Cancelling => &mut counts.cancelling,
            };
            let sum = count.checked_add_signed(change);
            *count = sum.unwrap_or_else(|| broken_invariant("a task is not counted"));
        }
        if *of_state == TaskCounts::default() {
            self.states.remove(state);
        }
    }

    /// Whether the queue has no background work: nothing can expire, and a change of its limits
    /// has been applied to all task keys.
    pub(super) fn is_at_rest(&self) -> bool {
        TIMED_STATUSES.iter().all(|status| self.counts.get(*status) == 0)
            && self.recent_starts == 0
            && self.recheck_from.is_none()
    }

    pub(super) fn is_scheduled(&self) -> bool {
        self.due_ms.is_some()
    }

    /// Whether the queue belongs to a deleted machine and is empty, so that it can be removed.
    /// Tasks can outlive their machine, because later entries cancel them.
    pub(super) fn is_obsolete(&self) -> bool {
        self.is_dropped && self.counts == TaskCounts::default() && self.is_at_rest()
    }
}

/// Returns `limit - used`, but at least 0. Returns `u64::MAX` if there is no limit.
pub(super) fn remaining(limit: Option<u32>, used: u64) -> u64 {
    limit.map_or(u64::MAX, |limit| u64::from(limit).saturating_sub(used))
}

/// Returns when to wake for `due_ms`: first shortly before it, as a probe, and then at `due_ms`.
///
/// A stalled cluster is detected only by a late wake entry. Without the probe, a stall that ends
/// just as a lease expires would go unnoticed, and leave the worker no time to renew.
pub(super) fn with_probe_ms(due_ms: u64, now_ms: u64, limits: &Limits) -> u64 {
    let probe_ms = due_ms.saturating_sub(limits.max_timer_lag_ms.unwrap_or(0).saturating_mul(2));
    if now_ms < probe_ms { probe_ms } else { due_ms }
}

impl Tasks {
    pub(crate) fn load(storage: &Storage) -> std::io::Result<Tasks> {
        let mut tasks: Tasks = storage.load_metadata(&Feature::Tasks.key())?;
        tasks.due =
            tasks.queues.iter().filter_map(|(id, queue)| Some((queue.due_ms?, *id))).collect();
        Ok(tasks)
    }

    pub(crate) fn save(&self, storage: &mut Storage) {
        storage.put(Feature::Tasks.key(), to_slice(self));
    }

    /// Returns the time of the task clock, in milliseconds. It equals log time until a restore sets
    /// log time back (ADR 7). The task clock never goes back, so that leases, delays and rate
    /// windows keep their lengths.
    pub(super) fn now_ms(&self) -> u64 {
        self.now_ms
    }

    /// Advances the clocks to an entry's timestamp, and records whether the entry ends an outage.
    pub(crate) fn advance(
        &mut self,
        entry: &Context,
        test_clock: Option<TestClock>,
        was_frozen: bool,
    ) {
        self.now_ms = self.time_at(entry.timestamp_ms);
        self.offset_ms = self.now_ms - entry.timestamp_ms;
        if let Some(clock) = test_clock {
            self.advance_lease_clock(clock.log_ms);
        }
        if was_frozen || self.epoch != entry.epoch {
            self.epoch = entry.epoch;
            self.outage_end_ms = self.lease_now_ms();
        }
    }

    /// Returns when the queue's last outage ended: a leader election, a stall or a suspension.
    pub(super) fn outage_end_ms(&self, id: QueueId) -> u64 {
        self.outage_end_ms.max(self.queue(id).suspended_ms)
    }

    /// Returns the time that would apply to tasks in a log entry with the timestamp `log_ms`.
    pub(super) fn time_at(&self, log_ms: u64) -> u64 {
        self.now_ms.max(log_ms.saturating_add(self.offset_ms))
    }

    pub(super) fn log_time(&self, time_ms: u64) -> u64 {
        time_ms.saturating_sub(self.offset_ms)
    }

    pub(super) fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    /// Returns the next sequence number. These numbers order all changes to tasks, even within one
    /// log entry.
    pub(super) fn next_sequence(&mut self) -> u64 {
        self.last_sequence += 1;
        self.last_sequence
    }

    /// Returns the status for a task that may start after `delay_ms`: scheduled, or ready if 0.
    pub(super) fn ready_in(&mut self, delay_ms: u64) -> Phase {
        if delay_ms > 0 {
            return Phase::Scheduled { ready_ms: self.now_ms.saturating_add(delay_ms) };
        }
        Phase::Ready { ready_ms: self.now_ms, sequence: self.next_sequence() }
    }

    pub(super) fn queue(&self, id: QueueId) -> &Queue {
        self.queues.get(&id).unwrap_or_else(|| broken_invariant("a task queue is missing"))
    }

    pub(super) fn queue_mut(&mut self, id: QueueId) -> &mut Queue {
        let sequence = self.next_sequence();
        let queue = self.queues.get_mut(&id);
        let queue = queue.unwrap_or_else(|| broken_invariant("a task queue is missing"));
        queue.changed = sequence;
        if self.changed_machines.last() != Some(&queue.machine) {
            self.changed_machines.push(Arc::clone(&queue.machine));
        }
        queue
    }

    /// Whether a queue of `machine` has a ready task that may start, ignoring per-key limits.
    pub(crate) fn has_capacity(&self, machine: &str) -> bool {
        self.of_machine(machine).any(|(_, queue)| queue.capacity() > 0)
    }

    /// Iterates over the machines with a ready task that is suspected of having crashed a worker.
    pub(super) fn machines_with_suspects(&self) -> impl Iterator<Item = &Arc<str>> {
        let queues = self.queues.values().filter(|it| it.eligible_keys[Lane::Suspects] > 0);
        queues.map(|queue| &queue.machine)
    }

    pub(crate) fn last_number(&self) -> u64 {
        self.last_number
    }

    pub(crate) fn find(&self, machine: &str, task: &str) -> Result<QueueId, Reason> {
        let id = self.by_machine.get(machine).and_then(|queues| queues.get(task));
        id.copied().ok_or_else(|| Reason::TaskNotFound { task: task.to_owned() })
    }

    /// Whether renaming the task `old` to `new` would bypass a pause or limits that an operator has
    /// set on the old queue. The new queue need not exist yet.
    pub(crate) fn would_bypass(&self, machine: &str, old: &str, new: &str) -> bool {
        let [old, new] =
            [old, new].map(|task| self.find(machine, task).ok().map(|id| self.queue(id)));
        if new.map_or_else(|| self.is_machine_paused(machine), |it| it.is_paused) {
            return false;
        }
        let is_limited = |queue: &Queue| queue.overrides != FlowLimits::default();
        old.is_some_and(|old| old.is_paused || (is_limited(old) && !new.is_some_and(is_limited)))
    }

    pub(crate) fn has_open_tasks(&self, machine: &str, task: &str) -> bool {
        self.find(machine, task).is_ok_and(|id| self.queue(id).counts != TaskCounts::default())
    }

    /// Returns the queues of the task names that a worker polls for. Unknown names are ignored,
    /// because the worker may be newer than the definition. Fails if all the names are unknown.
    pub(crate) fn find_any(
        &self,
        machine: &str,
        tasks: &[String],
    ) -> Result<BTreeSet<QueueId>, Reason> {
        let known: BTreeSet<_> =
            tasks.iter().filter_map(|task| self.find(machine, task).ok()).collect();
        match tasks.first() {
            Some(task) if known.is_empty() => Err(Reason::TaskNotFound { task: task.clone() }),
            Some(_) | None => Ok(known),
        }
    }

    pub(crate) fn machine_of(&self, task: &Task) -> &Arc<str> {
        self.machine_of_queue(task.queue)
    }

    pub(crate) fn machine_of_queue(&self, id: QueueId) -> &Arc<str> {
        &self.queue(id).machine
    }

    /// All queues, including those of deleted machines.
    pub(super) fn all_queues(&self) -> impl Iterator<Item = (QueueId, &Queue)> {
        self.queues.iter().map(|(id, queue)| (*id, queue))
    }

    /// The queues of a machine, sorted by name.
    pub(super) fn of_machine<'a>(
        &'a self,
        machine: &str,
    ) -> impl Iterator<Item = (QueueId, &'a Queue)> + use<'a> {
        let ids = self.by_machine.get(machine).into_iter().flat_map(|queues| queues.values());
        ids.map(|id| (*id, self.queue(*id)))
    }

    pub(crate) fn machines(&self) -> impl Iterator<Item = &str> {
        self.by_machine.keys().map(AsRef::as_ref)
    }

    /// Creates or reconfigures the queues for the tasks that a new version of a machine declares.
    pub(crate) fn define(&mut self, definition: &Definition) {
        for task in definition.tasks() {
            match self.find(definition.name(), &task.name) {
                Ok(id) => self.configure(id, |queue| queue.settings = Settings::of(task)),
                Err(_) => self.add_queue(definition.shared_name(), task),
            }
        }
    }

    fn add_queue(&mut self, machine: Arc<str>, task: &declared::Task) {
        let id = self.next_sequence();
        let queue = Queue {
            machine: Arc::clone(&machine),
            name: Arc::clone(&task.name),
            settings: Settings::of(task),
            overrides: FlowLimits::default(),
            is_paused: self.is_machine_paused(&machine),
            is_dropped: false,
            counts: TaskCounts::default(),
            states: BTreeMap::new(),
            eligible_keys: PerLane::default(),
            shortest_lease_ms: task.lease_ms,
            suspended_ms: 0,
            recent_starts: 0,
            last_start: 0,
            recheck_from: None,
            due_ms: None,
            changed: id,
            statistics: Statistics::default(),
        };
        self.queues.insert_mut(id, queue);
        let name = Arc::clone(&task.name);
        match self.by_machine.get_mut(&machine) {
            Some(by_name) => drop(by_name.insert(name, id)),
            None => self.by_machine.insert_mut(machine, [(name, id)].into()),
        }
    }

    pub(super) fn is_machine_paused(&self, machine: &str) -> bool {
        self.paused_machines.contains(machine)
    }

    /// Pauses or resumes all queues of a machine, including those that later versions add.
    pub(crate) fn pause_machine(&mut self, machine: &str, is_paused: bool) {
        let machines = Arc::make_mut(&mut self.paused_machines);
        if is_paused {
            machines.insert(machine.to_owned());
        } else {
            machines.remove(machine);
        }
        let ids: Vec<QueueId> = self.of_machine(machine).map(|(id, _)| id).collect();
        for id in ids {
            self.update_queue(id, Some(is_paused), None);
        }
    }

    /// Pauses or resumes a queue, or overrides its limits.
    pub(crate) fn update_queue(
        &mut self,
        id: QueueId,
        paused: Option<bool>,
        overrides: Option<FlowLimits>,
    ) {
        self.configure(id, |queue| {
            queue.overrides = overrides.unwrap_or(queue.overrides);
            queue.is_paused = paused.unwrap_or(queue.is_paused);
        });
    }

    /// Applies `change` to a queue's settings or overrides. If the limits or `ordered` change, this
    /// schedules background work that rechecks which task keys may start a task.
    pub(super) fn configure(&mut self, id: QueueId, change: impl FnOnce(&mut Queue)) {
        let queue = self.queue_mut(id);
        let old_limits = queue.limits();
        let was_ordered = queue.settings.ordered;
        change(queue);
        if queue.limits() != old_limits || queue.settings.ordered != was_ordered {
            queue.recheck_from = Some(Vec::new());
            self.wake_by(id, self.now_ms);
        }
    }

    /// Marks the queues of a deleted machine as dropped. Background work later removes their
    /// cancelling tasks and their rate limit entries.
    pub(crate) fn drop_machine(&mut self, machine: &str) {
        Arc::make_mut(&mut self.paused_machines).remove(machine);
        let Some(queues) = self.by_machine.get(machine).cloned() else { return };
        self.by_machine.remove_mut(machine);
        for id in queues.values() {
            self.queue_mut(*id).is_dropped = true;
            self.wake_by(*id, self.now_ms);
        }
    }

    pub(super) fn remove_queue(&mut self, id: QueueId) {
        self.set_due(id, None);
        self.queues.remove_mut(&id);
    }

    /// Returns the earliest log time at which a queue of an unsuspended machine needs a wake entry.
    pub(crate) fn wake_at_ms(&self, suspensions: &Suspensions, limits: &Limits) -> Option<u64> {
        let (due_ms, _) =
            self.due.iter().find(|(_, id)| !suspensions.contains(&self.queue(*id).machine))?;
        Some(self.log_time(with_probe_ms(*due_ms, self.now_ms, limits)))
    }

    /// Records that a machine was suspended until now, which counts as an outage for its leases.
    /// This also wakes the long polls on its queues.
    pub(crate) fn note_suspension(&mut self, machine: &str) {
        let ids: Vec<QueueId> = self.of_machine(machine).map(|(id, _)| id).collect();
        for id in ids {
            self.queue_mut(id).suspended_ms = self.lease_now_ms();
        }
    }

    /// Returns the queues whose background work is due, starting with the most overdue.
    pub(crate) fn due_queues(&self) -> impl Iterator<Item = QueueId> {
        self.due.iter().take_while(|(due_ms, _)| *due_ms <= self.now_ms).map(|(_, id)| *id)
    }

    pub(crate) fn is_due(&self, id: QueueId) -> bool {
        self.queue(id).due_ms.is_some_and(|due_ms| due_ms <= self.now_ms)
    }

    /// Ensures that a wake entry processes the queue no later than `time_ms`.
    pub(super) fn wake_by(&mut self, id: QueueId, time_ms: u64) {
        if self.queue(id).due_ms.is_none_or(|due_ms| time_ms < due_ms) {
            self.set_due(id, Some(time_ms));
        }
    }

    pub(super) fn set_due(&mut self, id: QueueId, due_ms: Option<u64>) {
        let old_ms = self.queue(id).due_ms;
        if old_ms == due_ms {
            return;
        }
        self.queue_mut(id).due_ms = due_ms;
        if let Some(old_ms) = old_ms {
            self.due.remove_mut(&(old_ms, id));
        }
        if let Some(due_ms) = due_ms {
            self.due.insert_mut((due_ms, id));
        }
    }
}
