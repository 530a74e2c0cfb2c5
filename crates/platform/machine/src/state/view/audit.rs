//! Checks of the whole state, for tests.

use super::View;
use crate::blocked::Blocked;
use crate::instance::{Instance, audit_deferred, audit_queues, recount_deferred_work};
use crate::invocation::{audit_runs, recount_closed_runs};
use crate::job::Job;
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
        self.audit_work(&instances, &mut audit);
        self.db.catalog.audit(&mut audit);
        self.db.events.audit(storage, &mut audit);
        self.access.audit(storage, &mut audit);
        audit.compare("used bytes", self.storage_usage().used_bytes, audit.quota_bytes);
        audit.finish(storage)
    }

    fn audit_work(&self, instances: &[Instance<'_>], audit: &mut Audit) {
        let storage = &self.db.storage;
        let blocked = self.db.blocked.audit(storage, audit);
        let waiting = blocked.iter().filter(|it| it.block.is_waiting()).map(|it| &it.job);
        let channels: Vec<_> = waiting.clone().filter_map(Job::channel).collect();
        let queued = self.db.jobs.audit(storage, &channels, audit);
        audit_queues(&self.db, instances, &queued, audit);
        let mut open_work = recount_closed_runs(storage);
        for job in &queued {
            open_work.count_job(job, 1);
            if let Job::DropDeferred(receiver) = job {
                audit_deferred(storage, receiver.created, audit);
            }
        }
        audit.compare("open work of versions", &self.db.jobs.open_work, &open_work);
        let deferred_work = recount_deferred_work(storage);
        audit.compare("deferred work of versions", &self.db.jobs.deferred_work, &deferred_work);
        let tasks = self.read_tasks(|tasks| tasks.audit(audit));
        self.db.audit_streams(instances, &tasks, audit);
        let jobs: Vec<&Job> = queued.iter().chain(waiting).collect();
        let mut blocks = audit_runs(storage, instances, &tasks, &jobs, audit);
        blocks.extend(instances.iter().flat_map(Instance::blocked_steps).map(|step| step.block));

        // Whether a blocked job must be referenced by an invocation run, an item or an instance.
        // Nothing refers to blocked jobs of the other kinds.
        let has_owner = |it: &&Blocked| {
            matches!(
                it.job,
                Job::AdvanceRun(_) | Job::CancelChild(_) | Job::RepairItem(_) | Job::RetryStep(..)
            )
        };
        let mut owned: Vec<_> = blocked.iter().filter(has_owner).map(|it| it.block).collect();
        blocks.sort_by_key(|block| block.number);
        owned.sort_by_key(|block| block.number);
        audit.compare("block handles of runs, items and instances", blocks, owned);
    }

    /// Returns the keys in the table, except for the kinds that are never deleted. The list should
    /// be empty once all data is deleted and compacted. Like [`audit`](Self::audit), this is for
    /// tests.
    ///
    /// # Panics
    ///
    /// If the store fails.
    pub fn data_keys(&self) -> Vec<Vec<u8>> {
        let keys = self.db.storage.all_keys().map(|key| key.to_vec());
        keys.filter(|key| !matches!(key[0], kind::METADATA | kind::TIME_ZONES | kind::RECEIPT))
            .collect()
    }
}
