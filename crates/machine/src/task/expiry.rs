//! The background work of a queue: leases end, delays pass, starts leave the window of the rate,
//! and keys are checked against changed limits.
//!
//! Timer entries do it in bounded steps. A poll does a step for its own queues first, so that a
//! busy worker does not depend on how punctual they are.

use quorate_api::task::TaskStatus;
use quorate_store::Slice;

use super::keys::QueueId;
use super::record::{Phase, TIMED_STATUSES, Task};
use super::rotation::KeyWriter;
use super::{TaskReader, TaskWriter, keys};
use crate::cost::SEEK_COST;
use crate::error::Failure;
use crate::storage::key::{Key, last_number, second_last_number, text_of};

/// An index of a queue whose entries expire in their order.
struct Expiring {
    prefix: Key,
    len: u64,
    /// How long after the time in its key an entry expires.
    after_ms: u64,
    /// No entry expires before this.
    earliest_ms: u64,
}

impl Expiring {
    fn expiry_ms(&self, entry: &[u8]) -> u64 {
        second_last_number(entry).saturating_add(self.after_ms).max(self.earliest_ms)
    }
}

impl TaskReader<'_> {
    /// Returns the numbers of the tasks whose time in `status` is over, as many as one step handles.
    pub(crate) fn expired_tasks(&self, id: QueueId, status: TaskStatus) -> Vec<u64> {
        self.expired(id, &self.with_status(id, status))
            .iter()
            .map(|(key, _)| last_number(key))
            .collect()
    }

    fn with_status(&self, id: QueueId, status: TaskStatus) -> Expiring {
        let len = self.tasks.queue(id).counts.get(status);
        let earliest_ms =
            if status == TaskStatus::Scheduled { 0 } else { self.tasks.grace_end_ms(id) };
        Expiring { prefix: keys::status(id, status), len, after_ms: 0, earliest_ms }
    }

    fn recent_starts(&self, id: QueueId) -> Expiring {
        let queue = self.tasks.queue(id);
        let after_ms = queue.limits().rate.map_or(0, |rate| rate.per_ms);
        Expiring { prefix: keys::starts(id), len: queue.recent_starts, after_ms, earliest_ms: 0 }
    }

    /// Reads as many expired entries as one step handles. In a deleted machine, all have expired.
    fn expired(&self, id: QueueId, index: &Expiring) -> Vec<(Slice, Slice)> {
        if index.len == 0 {
            return Vec::new();
        }
        let tasks = self.tasks;
        let until_ms = if tasks.queue(id).is_dropped { u64::MAX } else { tasks.now_ms() };
        let entries = self.storage.scan(&index.prefix).take(self.storage.limits.max_tasks_per_step);
        let expired: Vec<_> =
            entries.take_while(|(it, _)| index.expiry_ms(it) <= until_ms).collect();
        self.meter.charge(SEEK_COST + expired.len());
        expired
    }
}

impl TaskWriter<'_> {
    /// Does one step of the work that concerns no instance.
    pub(crate) fn update_keys(&mut self, id: QueueId) {
        self.recheck_keys(id);
        self.expire_starts(id);
    }

    /// Makes a task ready if its delay has passed. If it is its lease that has ended, returns the
    /// failure with which the caller must end the attempt.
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
        let first_expiry = |index: Expiring| {
            self.meter.charge(SEEK_COST);
            self.storage.scan(&index.prefix).next().map(|(entry, _)| index.expiry_ms(&entry))
        };
        let indexes = TIMED_STATUSES.map(|status| self.read().with_status(id, status));
        let indexes = indexes.into_iter().chain([self.read().recent_starts(id)]);
        let next_ms = indexes.filter(|index| index.len > 0).filter_map(first_expiry).min();
        // A queue with a backlog goes behind the others that are due, so that they take turns.
        self.tasks.set_due(id, next_ms.map(|next_ms| next_ms.max(now_ms)));
    }
}
