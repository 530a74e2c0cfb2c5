//! The background work of a task queue: expires leases, ends delays, slides the rate limit's
//! window, and rechecks which task keys are eligible after the queue's limits have changed.
//!
//! Wake entries do this work in bounded steps. A poll first runs one step for its own queues, so
//! that a busy worker is not slowed down by late wake entries.

use quorate_api::task::TaskStatus;
use quorate_store::Slice;

use super::keys::QueueId;
use super::record::{Phase, Task};
use super::rotation::KeyWriter;
use super::{TaskReader, TaskWriter, keys};
use crate::cost::SEEK_COST;
use crate::error::Failure;
use crate::storage::key::{Key, last_number, second_last_number, text_of};

/// An index of a queue that is sorted by expiry time.
struct Expiring {
    prefix: Key,
    len: u64,
    /// The time to add to the timestamp in an index entry's key, to get the entry's expiry time.
    after_ms: u64,
    /// A lower bound on the expiry time of all index entries, for the grace period after an outage.
    earliest_ms: u64,
    /// The current time, on the same clock as the times in the index.
    now_ms: u64,
}

impl Expiring {
    fn expiry_ms(&self, entry: &[u8]) -> u64 {
        second_last_number(entry).saturating_add(self.after_ms).max(self.earliest_ms)
    }
}

impl TaskReader<'_> {
    /// Returns the numbers of the tasks in `status` whose delay or lease has expired, up to the
    /// limit for one step.
    pub(crate) fn expired_tasks(&self, id: QueueId, status: TaskStatus) -> Vec<u64> {
        self.expired(id, &self.with_status(id, status))
            .iter()
            .map(|(key, _)| last_number(key))
            .collect()
    }

    fn with_status(&self, id: QueueId, status: TaskStatus) -> Expiring {
        let len = self.tasks.queue(id).counts.get(status);
        let (earliest_ms, now_ms) = if status == TaskStatus::Scheduled {
            (0, self.tasks.now_ms())
        } else {
            (self.tasks.grace_end_ms(id), self.tasks.lease_now_ms())
        };
        Expiring { prefix: keys::status(id, status), len, after_ms: 0, earliest_ms, now_ms }
    }

    fn recent_starts(&self, id: QueueId) -> Expiring {
        let queue = self.tasks.queue(id);
        let after_ms = queue.limits().rate.map_or(0, |rate| rate.per_ms);
        Expiring {
            prefix: keys::starts(id),
            len: queue.recent_starts,
            after_ms,
            earliest_ms: 0,
            now_ms: self.tasks.now_ms(),
        }
    }

    /// Returns when the first entry of `index` expires, but no earlier than now. A queue with a
    /// backlog is thus scheduled behind other due queues, and cannot starve them.
    fn next_expiry_ms(&self, index: &Expiring) -> Option<u64> {
        if index.len == 0 {
            return None;
        }
        self.meter.charge(SEEK_COST);
        let (entry, _) = self.storage.scan(&index.prefix).next()?;
        Some(index.expiry_ms(&entry).max(index.now_ms))
    }

    /// Reads at most `max_tasks_per_step` expired entries of `index`. If the queue's machine was
    /// deleted, all entries count as expired.
    fn expired(&self, id: QueueId, index: &Expiring) -> Vec<(Slice, Slice)> {
        if index.len == 0 {
            return Vec::new();
        }
        let until_ms = if self.tasks.queue(id).is_dropped { u64::MAX } else { index.now_ms };
        let entries = self.storage.scan(&index.prefix).take(self.storage.limits.max_tasks_per_step);
        let expired: Vec<_> =
            entries.take_while(|(it, _)| index.expiry_ms(it) <= until_ms).collect();
        self.meter.charge(SEEK_COST + expired.len());
        expired
    }
}

impl TaskWriter<'_> {
    /// Runs one batch of the queue's background work that touches no instance: rechecks which task
    /// keys are eligible, and drops old starts from the rate limit's window.
    pub(crate) fn update_keys(&mut self, id: QueueId) {
        self.recheck_keys(id);
        self.expire_starts(id);
    }

    /// Handles a task whose delay or lease has expired. A delayed task becomes ready. For a leased
    /// task, returns the failure with which the caller must end the attempt.
    pub(crate) fn expire(&mut self, task: &Task) -> Option<Failure> {
        if let Phase::Scheduled { ready_ms } = task.phase {
            let phase = Phase::Ready { ready_ms, sequence: self.tasks.next_sequence() };
            self.write_task(Some(task), Some(&Task { phase, ..task.clone() }));
        }
        let terms = task.terms()?;
        Some(if terms.timeout_at_ms <= self.tasks.lease_end_ms(task.queue, terms) {
            Failure::Timeout
        } else {
            Failure::LeaseExpired
        })
    }

    fn expire_starts(&mut self, id: QueueId) {
        for (entry, key) in self.read().expired(id, &self.read().recent_starts(id)) {
            let mut key = KeyWriter::new(self.reborrow(), id, text_of(&key));
            key.forget_start(entry);
            key.finish();
        }
    }

    fn recheck_keys(&mut self, id: QueueId) {
        let Some(from) = &self.tasks.queue(id).recheck_from else { return };
        self.meter.charge(SEEK_COST);
        let prefix = keys::key_states(id);
        let mut rest = self.storage.scan_from(&prefix, from).map(|(entry, _)| entry);
        let entries: Vec<Slice> =
            rest.by_ref().take(self.storage.limits.max_tasks_per_step).collect();
        let next = rest.next().map(|entry| entry.to_vec());
        drop(rest);
        self.tasks.queue_mut(id).recheck_from = next;
        for entry in entries {
            KeyWriter::new(self.reborrow(), id, text_of(&entry[prefix.len()..])).finish();
        }
    }

    pub(crate) fn plan_next_step(&mut self, id: QueueId) {
        let now_ms = self.tasks.now_ms();
        let queue = self.tasks.queue(id);
        if queue.is_obsolete() {
            return self.tasks.remove_queue(id);
        }
        if (queue.is_dropped && !queue.is_at_rest()) || queue.recheck_from.is_some() {
            return self.tasks.set_due(id, Some(now_ms));
        }
        let tasks = self.read();
        let delays = [tasks.with_status(id, TaskStatus::Scheduled), tasks.recent_starts(id)];
        let leases =
            [TaskStatus::Cancelling, TaskStatus::Running].map(|it| tasks.with_status(id, it));
        let [delay_end_ms, lease_end_ms] = [delays, leases]
            .map(|indexes| indexes.iter().filter_map(|index| tasks.next_expiry_ms(index)).min());
        if self.tasks.lease_clock.is_none() {
            return self.tasks.set_due(id, delay_end_ms.into_iter().chain(lease_end_ms).min());
        }
        self.tasks.set_due(id, delay_end_ms);
        if let Some(time_ms) = lease_end_ms {
            self.tasks.wake_for_lease(id, time_ms);
        }
    }
}
