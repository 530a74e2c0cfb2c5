//! *Receipts* record the leases of tasks that were completed by a transaction (ADR 18).
//!
//! Such a task is deleted while its handler still runs, as it would be by a purge or a restore. The
//! receipt lets the reply to a renewal or a report say that the task was completed, not lost.
//!
//! The receipts are a direct-mapped cache, so they need no timer and no cleanup. If one has been
//! overwritten, its lease counts as lost. That cancels the handler needlessly, but repeats no work.

use quorate_api::task::Lease;

use super::{TaskReader, TaskWriter};
use crate::cost::{INDEX_ENTRY_COST, LOOKUP_COST};
use crate::storage::audit::Audit;
use crate::storage::key::{Key, kind};
use crate::storage::record::{decode, to_slice};

/// The size of the cache of completed leases. An entry must survive until the worker's next renewal
/// (by default, within 10 s), so this suffices for about 25,000 tasks a second.
const SLOTS: u64 = 1 << 18;

fn slot_of(lease: Lease) -> Key {
    Key::new(kind::RECEIPT).short_number(lease.number % SLOTS)
}

impl TaskWriter<'_> {
    pub(crate) fn write_receipt(&mut self, lease: Lease) {
        self.meter.charge(INDEX_ENTRY_COST);
        self.storage.put(slot_of(lease), to_slice(&lease));
    }
}

impl TaskReader<'_> {
    pub(crate) fn has_receipt(&self, lease: Lease) -> bool {
        self.meter.charge(LOOKUP_COST);
        self.storage.get(&slot_of(lease)).is_some_and(|record| decode::<Lease>(&record) == lease)
    }

    pub(super) fn audit_receipts(&self, audit: &mut Audit) {
        for (_, record) in self.storage.scan(&Key::new(kind::RECEIPT)) {
            let lease: Lease = decode(&record);
            audit.expect_key(slot_of(lease));
            let has_ended = self.read_task(lease.number).is_none();
            audit.require("the task of a receipt has ended", has_ended, &lease);
        }
    }
}
