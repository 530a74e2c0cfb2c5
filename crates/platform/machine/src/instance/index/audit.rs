//! Recounts the instances, by indexing all of them again in an empty table.

use quorate_definition::meter::Meter;
use quorate_store::{Slice, Table};

use super::{DeadlineCache, Indexed, Reindexing, age, occupancy, queue};
use crate::instance::deferred::audit_deferred;
use crate::instance::record::{id_of, instance_key};
use crate::instance::{Database, Instance};
use crate::storage::Storage;
use crate::storage::audit::Audit;

impl Database {
    /// Audits the indexes and counters against the instance `records`. Returns the instances.
    pub(crate) fn audit_instances<'a>(
        &self,
        records: &'a [(Slice, Slice)],
        audit: &mut Audit,
    ) -> Vec<Instance<'a>> {
        let meter = &Meter::default();
        let mut rebuilt = Storage::new(Table::in_memory(), self.limits().clone());
        let mut deadlines = DeadlineCache::default();
        let mut quota = self.quota;
        let mut instances = Vec::new();
        for machine in self.catalog.machines() {
            let stored = self.population(machine).counts;
            let mut counts = stored.emptied();
            let prefix = instance_key(machine.id(), "");
            for (key, record) in records.iter().filter(|(key, _)| key.starts_with(&*prefix)) {
                let instance = self.decode(machine, id_of(key), record, meter);
                let new = Some(Indexed::current(&instance));
                let change = Reindexing { machine: machine.id(), id: instance.id, old: None, new };
                deadlines.update(&mut rebuilt, &change);
                occupancy::update(&mut rebuilt, &change);
                queue::insert(&mut rebuilt, &instance);
                counts.queued += u64::from(instance.ticket().is_some());
                age::update(&mut rebuilt, &mut counts, &change);
                counts.indexes.update(&mut rebuilt, &mut quota, &change, meter);

                audit.quota_bytes += instance.size();
                instance.record.history.audit(&self.storage, audit);
                let deferred =
                    audit_deferred(&self.storage, instance.record.history.created(), audit);
                audit.compare(
                    "deferred events",
                    instance.record.relations().deferred.len,
                    deferred,
                );
                instances.push(instance);
            }
            stored.audit(&counts, audit);
        }
        audit.compare("instances", self.instances.total, records.len() as u64);
        audit.compare("instances of existing machines", records.len(), instances.len());
        for key in rebuilt.all_keys() {
            audit.compare("an index entry", self.storage.get(&key), rebuilt.get(&key));
            audit.expect_key(key);
        }
        self.instances.index_work.audit(&self.storage, audit);
        instances
    }
}
