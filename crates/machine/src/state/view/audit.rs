//! Checks of the whole state, for tests.

use super::View;
use crate::fan_out::audit_fan_outs;
use crate::invocation::audit_owners;
use crate::storage::audit::Audit;
use crate::storage::key::{Key, kind};

impl View {
    /// Recomputes the counters and indexes from the records, and returns a line for each
    /// difference. Any difference is a bug in this crate.
    ///
    /// This reads the whole state into memory, so it is meant for tests.
    ///
    /// ```
    /// assert!(quorate_machine::Registry::new().audit().is_empty());
    /// ```
    ///
    /// # Panics
    ///
    /// If the store fails, or a record cannot be decoded.
    pub fn audit(&self) -> Vec<String> {
        let mut audit = Audit::default();
        let storage = &self.db.storage;
        for kind in [kind::METADATA, kind::STATISTICS, kind::TIME_ZONES] {
            audit.records(storage, &Key::new(kind));
        }
        let records = audit.records(storage, &Key::new(kind::INSTANCE));
        let instances = self.db.audit_instances(&records, &mut audit);
        let messages = self.db.outbox.audit(storage, &mut audit);
        let tasks = self.read_tasks(|tasks| tasks.audit(&mut audit));
        audit_owners(&instances, &tasks, &mut audit);
        let task_items: Vec<_> = tasks.iter().filter_map(|task| Some(task.item?.key)).collect();
        audit_fan_outs(&self.db, &instances, &messages, &task_items, &mut audit);
        self.db.catalog.audit(&mut audit);
        self.db.events.audit(storage, &mut audit);
        self.access.audit(storage, &mut audit);
        self.webhooks.audit(&mut audit);
        audit.compare("used bytes", self.storage_usage().used_bytes, audit.quota_bytes);
        audit.finish(storage)
    }

    /// Returns the keys in the table, apart from those that are never deleted. None should be left
    /// once everything has been deleted and compacted. Like [`audit`](Self::audit), it is meant for
    /// tests.
    ///
    /// # Panics
    ///
    /// If the store fails.
    pub fn data_keys(&self) -> Vec<Vec<u8>> {
        let keys = self.db.storage.all_keys().map(|key| key.to_vec());
        keys.filter(|key| !matches!(key[0], kind::METADATA | kind::TIME_ZONES)).collect()
    }
}
