//! When a lease ends (ADR 102).
//!
//! During an outage no worker can renew, so afterwards each lease has its whole length again. Only
//! the time of that is stored, so the cost does not depend on the number of leases.

use quorate_api::task::{LeaseStatus, TaskStatus};

use super::command::Renewal;
use super::keys::{Part, QueueId};
use super::record::{LeaseTerms, Phase, Task};
use super::reply::RenewalResult;
use super::{TaskWriter, Tasks, keys};
use crate::storage::key::last_number;

impl Task {
    pub(super) fn terms_mut(&mut self) -> &mut LeaseTerms {
        let (Phase::Running(terms) | Phase::Cancelling(terms)) = &mut self.phase else {
            unreachable!("the task has a lease");
        };
        terms
    }
}

impl Tasks {
    /// The first time at which a lease in the queue `id` no longer holds.
    pub(super) fn lease_end_ms(&self, id: QueueId, terms: &LeaseTerms) -> u64 {
        terms.expires_ms.max(self.outage_end_ms(id).saturating_add(terms.lease_ms))
    }

    /// No lease of the queue ends before this, whatever its index says.
    pub(super) fn grace_end_ms(&self, id: QueueId) -> u64 {
        self.outage_end_ms(id).saturating_add(self.queue(id).shortest_lease_ms)
    }

    /// Whether the task has an attempt that is past its `timeout`.
    pub(crate) fn has_timed_out(&self, task: &Task) -> bool {
        task.terms().is_some_and(|terms| terms.timeout_at_ms <= self.lease_now_ms())
    }
}

impl TaskWriter<'_> {
    pub(crate) fn renew(&mut self, machine: &str, renewal: &Renewal) -> RenewalResult {
        let Some(old) = self.read().held_task(machine, renewal.lease) else {
            let is_completed = self.read().has_receipt(renewal.lease);
            let status = if is_completed { LeaseStatus::Completed } else { LeaseStatus::Lost };
            return RenewalResult { status, expires_in_ms: 0 };
        };
        let now_ms = self.tasks.lease_now_ms();
        let has_timed_out = self.tasks.has_timed_out(&old);
        let mut new = old.clone();
        let terms = new.terms_mut();
        // A handler that has timed out has the length of one lease to stop.
        terms.expires_ms = now_ms.min(terms.timeout_at_ms).saturating_add(terms.lease_ms);
        terms.expires_ms = self.tasks.lease_end_ms(old.queue, terms);
        terms.is_renewed_late = has_timed_out;
        let expires_in_ms = terms.expires_ms - now_ms;
        // A suspect is cleared once its worker has survived it for one lease period.
        let is_cleared = terms.started_ms.saturating_add(terms.lease_ms) <= self.tasks.now_ms();
        new.is_suspect &= !is_cleared;
        if let Some(progress) = &renewal.progress {
            self.write_part(&mut new, Part::Progress, progress.as_bytes());
        }
        self.write_task(Some(&old), Some(&new));
        let must_stop = old.is_cancelling() || has_timed_out;
        let status = if must_stop { LeaseStatus::Cancelled } else { LeaseStatus::Held };
        RenewalResult { status, expires_in_ms }
    }

    /// Ends the leases of a machine's running tasks at once. The tasks then expire as usual.
    pub(crate) fn revoke_leases(&mut self, machine: &str) {
        let queues = self.tasks.of_machine(machine).map(|(id, _)| id);
        let mut numbers = Vec::new();
        for id in queues {
            let prefix = keys::status(id, TaskStatus::Running);
            numbers.extend(self.storage.scan(&prefix).map(|(entry, _)| last_number(&entry)));
        }
        for number in numbers {
            let old = self.read().indexed_task(number);
            let mut new = old.clone();
            let terms = new.terms_mut();
            terms.expires_ms = self.tasks.lease_now_ms();
            // Otherwise the end of an outage would extend the lease.
            terms.lease_ms = 0;
            self.tasks.queue_mut(old.queue).shortest_lease_ms = 0;
            self.write_task(Some(&old), Some(&new));
        }
    }

    /// Takes a task that is due according to its index. If an outage has extended its lease, this
    /// corrects the index and returns true. That happens only to a lease that is longer than others
    /// of its queue, and has not been renewed since the outage.
    pub(crate) fn postpone_expiry(&mut self, old: &Task) -> bool {
        let Some(terms) = old.terms() else { return false };
        let end_ms = self.tasks.lease_end_ms(old.queue, terms);
        if end_ms <= self.tasks.lease_now_ms() || self.tasks.queue(old.queue).is_dropped {
            return false;
        }
        let mut new = old.clone();
        new.terms_mut().expires_ms = end_ms;
        self.write_task(Some(old), Some(&new));
        true
    }
}
