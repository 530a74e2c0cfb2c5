//! Lease expiry and renewal (ADR 18).
//!
//! No worker can renew during an outage, so afterwards every lease runs for its full length again.
//! Only the end time of the outage is stored, so the cost is independent of the number of leases.

use quorate_api::task::LeaseStatus;

use super::command::Renewal;
use super::keys::{Part, QueueId};
use super::record::{LeaseTerms, Phase, Task};
use super::reply::RenewalResult;
use super::{TaskWriter, Tasks};

impl Task {
    pub(super) fn terms_mut(&mut self) -> &mut LeaseTerms {
        let (Phase::Running(terms) | Phase::Cancelling(terms)) = &mut self.phase else {
            unreachable!("the task has a lease");
        };
        terms
    }
}

impl Tasks {
    /// The time at which a lease in the queue `id` expires, including any extension after an
    /// outage.
    pub(super) fn lease_end_ms(&self, id: QueueId, terms: &LeaseTerms) -> u64 {
        terms.expires_ms.max(self.outage_end_ms(id).saturating_add(terms.lease_ms))
    }

    /// The end of the grace period after an outage. No lease of the queue expires before it.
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
        // After its timeout, a handler has one more lease period to stop.
        terms.expires_ms = now_ms.min(terms.timeout_at_ms).saturating_add(terms.lease_ms);
        terms.expires_ms = self.tasks.lease_end_ms(old.queue, terms);
        terms.is_renewed_late = has_timed_out;
        let expires_in_ms = terms.expires_ms - now_ms;
        // Clear `is_suspect` once the worker has run the task for a whole lease period.
        let is_cleared = terms.started_ms.saturating_add(terms.lease_ms) <= self.tasks.now_ms();
        new.is_suspect &= !is_cleared;
        let progress = renewal.progress.as_ref().map(|text| (Part::Progress, text.as_bytes()));
        self.write_task_with_parts(Some(&old), new, progress);
        let must_stop = old.is_cancelling() || has_timed_out;
        let status = if must_stop { LeaseStatus::Cancelled } else { LeaseStatus::Held };
        RenewalResult { status, expires_in_ms }
    }

    /// If an outage has extended the task's lease beyond its indexed expiry time, reindexes the
    /// task at the new time and returns true. This is needed only for a lease that is longer than
    /// others in its queue and has not been renewed since the outage.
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
