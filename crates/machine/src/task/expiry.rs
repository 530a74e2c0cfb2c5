//! The background work of a queue: leases end, delays pass, starts leave the window of the rate,
//! and keys are checked against changed limits.
//!
//! Timer entries do it in bounded steps. A poll does a step for its own queues first, so that a
//! busy worker does not depend on how punctual they are.

use quorate_api::task::TaskStatus;
use quorate_definition::meter::Meter;
use quorate_replica::state_machine::Context;
use quorate_store::Slice;

use super::keys::QueueId;
use super::record::{Phase, TIMED_STATUSES, Task};
use super::report::Ending;
use super::rotation::KeyWriter;
use super::transition::anonymous;
use super::{TaskReader, TaskStep, TaskWriter, keys};
use crate::cost::SEEK_COST;
use crate::error::Failure;
use crate::storage::key::{Key, last_number, second_last_number, text_of};

/// An index of a queue whose entries expire in their order.
struct Expiring {
    prefix: Key,
    len: u64,
    /// How long after the time in its key an entry expires.
    after_ms: u64,
}

impl Expiring {
    fn expiry_ms(&self, entry: &[u8]) -> u64 {
        second_last_number(entry).saturating_add(self.after_ms)
    }
}

impl TaskWriter<'_> {
    /// Does the background work of a timer entry.
    pub(crate) fn wake_tasks(&mut self, entry: &Context) {
        let is_active =
            |id: &QueueId| !self.db.suspensions.contains(&self.tasks.queue(*id).machine);
        let due =
            self.tasks.due_queues().filter(is_active).take(self.db.limits().max_tasks_per_step);
        let due: Vec<QueueId> = due.collect();
        self.catch_up(entry, due, &Meter::new(self.db.limits().task_budget));
    }

    /// Does one step for each of these queues that is due, until the budget is spent.
    pub(super) fn catch_up(
        &mut self,
        entry: &Context,
        queues: impl IntoIterator<Item = QueueId>,
        meter: &Meter,
    ) {
        for id in queues {
            if meter.is_exhausted() || !self.tasks.is_due(id) {
                continue;
            }
            let outer = self.db.suspensions.begin_work(&self.tasks.queue(id).machine);
            // Each kind of work handles at least one entry, so none can starve the others.
            self.recheck_keys(id, meter);
            self.expire_starts(id, meter);
            let context = anonymous(entry);
            for status in TIMED_STATUSES {
                for (entry, _) in
                    self.read().expired(id, &self.read().with_status(id, status), meter)
                {
                    self.expire_task(&context, last_number(&entry), meter);
                    if meter.is_exhausted() {
                        break;
                    }
                }
            }
            self.plan_next_step(id, meter);
            self.db.suspensions.end_work(outer);
        }
    }

    fn expire_task(&mut self, entry: &Context, number: u64, meter: &Meter) {
        (self.on_step)(TaskStep::Expire(number));
        // The expiry of another task of the instance may have cancelled this one.
        let Some(task) = self.read().read_task(number, meter) else { return };
        // If its instance must catch up first, the task stays due.
        let Ok(Some(task)) = self.after_timers(entry, task, meter) else { return };
        if let Some(grant) = task.grant() {
            let is_timeout = grant.expires_ms == grant.timeout_at_ms;
            let failure = if is_timeout { Failure::Timeout } else { Failure::LeaseExpired };
            let ending = Ending::Failed { failure: &failure, permanent: false, delay_ms: None };
            self.end_attempt(entry, &task, ending, meter);
        } else if let Phase::Scheduled { ready_ms } = task.phase {
            let phase = Phase::Ready { ready_ms, sequence: self.tasks.next_sequence() };
            self.write_task(Some(&task), Some(&Task { phase, ..task.clone() }), meter);
        }
    }
}

impl TaskReader<'_> {
    fn with_status(&self, id: QueueId, status: TaskStatus) -> Expiring {
        let len = self.tasks.queue(id).counts.get(status);
        Expiring { prefix: keys::status(id, status), len, after_ms: 0 }
    }

    fn recent_starts(&self, id: QueueId) -> Expiring {
        let queue = self.tasks.queue(id);
        let after_ms = queue.limits().rate.map_or(0, |rate| rate.per_ms);
        Expiring { prefix: keys::starts(id), len: queue.recent_starts, after_ms }
    }

    /// Reads as many expired entries as one step handles. In a deleted machine, all have expired.
    fn expired(&self, id: QueueId, index: &Expiring, meter: &Meter) -> Vec<(Slice, Slice)> {
        if index.len == 0 {
            return Vec::new();
        }
        let tasks = self.tasks;
        let until_ms = if tasks.queue(id).is_dropped { u64::MAX } else { tasks.now_ms() };
        let entries = self.db.storage.scan(&index.prefix).take(self.db.limits().max_tasks_per_step);
        let expired: Vec<_> =
            entries.take_while(|(it, _)| index.expiry_ms(it) <= until_ms).collect();
        meter.charge(SEEK_COST + expired.len());
        expired
    }
}

impl TaskWriter<'_> {
    fn expire_starts(&mut self, id: QueueId, meter: &Meter) {
        for (entry, key) in self.read().expired(id, &self.read().recent_starts(id), meter) {
            let mut key = KeyWriter::new(self.reborrow(), id, text_of(&key), meter);
            key.forget_start(entry);
            key.finish();
        }
    }

    fn recheck_keys(&mut self, id: QueueId, meter: &Meter) {
        let Some(from) = &self.tasks.queue(id).recheck_from else { return };
        meter.charge(SEEK_COST);
        let prefix = keys::key_states(id);
        let mut rest = self.db.storage.scan_from(&prefix, from).map(|(entry, _)| entry);
        let entries: Vec<Slice> = rest.by_ref().take(self.db.limits().max_tasks_per_step).collect();
        let next = rest.next().map(|entry| entry.to_vec());
        drop(rest);
        self.tasks.queue_mut(id).recheck_from = next;
        for entry in entries {
            KeyWriter::new(self.reborrow(), id, text_of(&entry[prefix.len()..]), meter).finish();
        }
    }

    fn plan_next_step(&mut self, id: QueueId, meter: &Meter) {
        let now_ms = self.tasks.now_ms();
        let queue = self.tasks.queue(id);
        if queue.is_obsolete() {
            return self.tasks.remove_queue(id);
        }
        if (queue.is_dropped && !queue.is_at_rest()) || queue.recheck_from.is_some() {
            return self.tasks.set_due(id, Some(now_ms));
        }
        let first_expiry = |index: Expiring| {
            meter.charge(SEEK_COST);
            self.db.storage.scan(&index.prefix).next().map(|(entry, _)| index.expiry_ms(&entry))
        };
        let indexes = TIMED_STATUSES.map(|status| self.read().with_status(id, status));
        let indexes = indexes.into_iter().chain([self.read().recent_starts(id)]);
        let next_ms = indexes.filter(|index| index.len > 0).filter_map(first_expiry).min();
        // A queue with a backlog goes behind the others that are due, so that they take turns.
        self.tasks.set_due(id, next_ms.map(|next_ms| next_ms.max(now_ms)));
    }
}
