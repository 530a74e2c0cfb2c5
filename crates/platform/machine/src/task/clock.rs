//! Keeps leases on real time while machines follow a test clock (ADR 26).
//!
//! Workers renew by their own clocks. So advancing the test clock must not expire a lease, and a
//! stopped test clock must not keep a dead worker's lease alive. Without a test clock, the *lease
//! clock* is the [task clock](Tasks::now_ms).

use serde::{Deserialize, Serialize};

use super::Tasks;
use super::keys::{Lane, QueueId};
use super::queue::with_probe_ms;
use crate::limits::Limits;
use crate::suspension::Suspensions;
use crate::test_clock::PendingWork;

/// The clock for leases while a test clock is in use. It follows log time, so leases still expire.
#[derive(Copy, Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct LeaseClock {
    now_ms: u64,
    /// A lower bound for the next lease expiry, ignoring queues that are already due.
    pub(super) due_ms: Option<u64>,
}

impl Tasks {
    /// Returns the current time of the clock on which leases and attempt timeouts expire.
    pub(super) fn lease_now_ms(&self) -> u64 {
        self.lease_clock.map_or(self.now_ms(), |clock| clock.now_ms)
    }

    /// Returns the time that would apply to leases in a log entry with the timestamp `log_ms`.
    pub(super) fn lease_time_at(&self, log_ms: u64) -> u64 {
        self.lease_clock.map_or(self.time_at(log_ms), |clock| clock.now_ms.max(log_ms))
    }

    /// Converts a lease time to the clock of other task times. They differ only under a test clock.
    pub(super) fn task_time(&self, time_ms: u64) -> u64 {
        let Some(clock) = self.lease_clock else { return time_ms };
        self.now_ms().saturating_add(time_ms.saturating_sub(clock.now_ms))
    }

    /// Advances the real-time clock for leases to `log_ms`. If a lease may have expired, marks
    /// every queue with leases as due, so that a wake entry checks and reschedules the queue.
    pub(super) fn advance_lease_clock(&mut self, log_ms: u64) {
        let clock = self.lease_clock.get_or_insert_default();
        let now_ms = clock.now_ms.max(log_ms);
        clock.now_ms = now_ms;
        if clock.due_ms.take_if(|due_ms| *due_ms <= now_ms).is_none() {
            return;
        }
        let with_leases = self.all_queues().filter(|(_, queue)| queue.has_leases());
        let ids: Vec<QueueId> = with_leases.map(|(id, _)| id).collect();
        for id in ids {
            self.wake_by(id, self.now_ms());
        }
    }

    /// Like [`wake_by`](Self::wake_by), for a lease expiry, which ignores the test clock.
    pub(super) fn wake_for_lease(&mut self, id: QueueId, time_ms: u64) {
        match &mut self.lease_clock {
            Some(clock) => clock.due_ms = Some(clock.due_ms.unwrap_or(time_ms).min(time_ms)),
            None => self.wake_by(id, time_ms),
        }
    }

    /// The log time at which lease expiry needs a wake entry, even if the test clock is stopped.
    pub(crate) fn wake_for_leases_ms(&self, limits: &Limits) -> Option<u64> {
        let clock = self.lease_clock?;
        Some(with_probe_ms(clock.due_ms?, clock.now_ms, limits))
    }

    /// Finds a queue with a task that is running or could start. Tasks that are blocked by a pause
    /// or a rate limit are ignored, because no worker could start them.
    pub(crate) fn pending_work(&self, suspensions: &Suspensions) -> Option<PendingWork> {
        let (_, queue) = self.all_queues().find(|(_, queue)| {
            let keys = queue.eligible_keys[Lane::Regular] + queue.eligible_keys[Lane::Suspects];
            let can_start = queue.capacity() > 0 && keys > 0;
            (can_start || queue.has_leases()) && !suspensions.contains(&queue.machine)
        })?;
        Some(PendingWork::Task {
            machine: queue.machine.to_string(),
            task: queue.name.to_string(),
            is_leased: queue.has_leases(),
        })
    }
}
