//! Replaces the declared indexes of a machine when a new version changes them.
//!
//! Wake entries build the new set of indexes (a *generation*) in id order. Until it is complete,
//! commands update both generations and queries use the old one. Wake entries then remove the old.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use quorate_definition::meter::Meter;
use serde::{Deserialize, Serialize};

use super::keys::Generation;
use super::set::IndexSet;
use super::{Indexed, Reindexing};
use crate::cost::LOOKUP_COST;
use crate::instance::Database;
use crate::quota::Quota;
use crate::storage::Storage;
use crate::storage::audit::Audit;

/// The budget for the first batch of an index build, which runs in the entry that adds the version.
const BUILD_BUDGET: usize = 50_000;
/// How many index entries can be removed in the time that it takes to index one instance.
const REMOVALS_PER_INSTANCE: usize = 4;

/// The declared indexes of a machine.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(in crate::instance) struct Indexes {
    /// The fully built indexes, which queries use. `pending` holds the indexes being built.
    pub(super) active: Option<IndexSet>,
    pending: Option<IndexSet>,
    /// The progress of the index build: the id of the last instance that was added to `pending`.
    built: Option<Arc<str>>,
}

impl Indexes {
    pub(in crate::instance) fn is_building(&self) -> bool {
        self.pending.is_some()
    }

    /// Updates an instance's entries in the active indexes, and in those being built.
    pub(super) fn update(
        &mut self,
        storage: &mut Storage,
        quota: &mut Quota,
        change: &Reindexing<'_>,
        meter: &Meter,
    ) {
        if let Some(active) = &mut self.active {
            active.update(storage, quota, change, meter);
        }
        if let Some(pending) = &mut self.pending
            && Some(change.id) <= self.built.as_deref()
        {
            pending.update(storage, quota, change, meter);
        }
    }

    /// Returns a copy of the index metadata with zero sizes, from which an audit recounts them.
    pub(in crate::instance) fn emptied(&self) -> Indexes {
        let mut empty = self.clone();
        empty.active.iter_mut().chain(&mut empty.pending).for_each(|set| set.bytes = 0);
        empty
    }

    /// The bytes that the active and the pending indexes count against the storage quota.
    pub(in crate::instance) fn bytes(&self) -> u64 {
        self.active.iter().chain(&self.pending).map(|set| set.bytes).sum()
    }
}

/// The index builds and removals that are left to wake entries.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(in crate::instance) struct IndexWork {
    next_generation: u64,
    /// The machines that may have an index build in progress.
    builds: BTreeSet<Arc<str>>,
    obsolete: VecDeque<Generation>,
}

impl IndexWork {
    pub(super) fn audit(&self, storage: &Storage, audit: &mut Audit) {
        for generation in &self.obsolete {
            audit.records(storage, &generation.prefix());
        }
    }
}

impl Database {
    pub(in crate::instance) fn has_obsolete_indexes(&self) -> bool {
        !self.instances.index_work.obsolete.is_empty()
    }

    pub(crate) fn index_builds(&self) -> impl Iterator<Item = &Arc<str>> {
        self.instances.index_work.builds.iter()
    }

    /// Starts an index build if the newest version of a machine declares different `indexes`, and
    /// indexes the first batch of instances.
    pub(in crate::instance) fn plan_indexes(&mut self, name: &str) {
        let declared: Arc<[_]> = self.catalog.known(name).latest().indexes().into();
        let is_declared =
            |set: &Option<IndexSet>| set.as_ref().is_some_and(|set| set.indexes == declared);
        let indexes = self.indexes_mut(name);
        if is_declared(&indexes.pending) {
            return;
        }
        let is_active = is_declared(&indexes.active);
        let pending = indexes.pending.take();
        let unwanted = indexes.active.take_if(|_| declared.is_empty());
        self.retire(pending.as_ref());
        self.retire(unwanted.as_ref());
        if declared.is_empty() || is_active {
            return;
        }

        let generation = Generation(self.index_work_mut().next_generation);
        self.index_work_mut().next_generation += 1;
        let indexes = self.indexes_mut(name);
        indexes.pending = Some(IndexSet { generation, indexes: declared, bytes: 0 });
        indexes.built = None;
        if !self.suspensions.contains(name) {
            self.build_step(name, &Meter::new(BUILD_BUDGET));
        }

        if self.is_building_indexes(name) {
            self.index_work_mut().builds.insert(name.into());
        }
    }

    /// Indexes the next batch of instances, if the machine `name` has an index build in progress.
    pub(crate) fn build_indexes(&mut self, name: &str, meter: &Meter) {
        if self.is_building_indexes(name) {
            self.build_step(name, meter);
        }
        if !self.is_building_indexes(name) {
            self.index_work_mut().builds.remove(name);
        }
    }

    /// Deletes one batch of the entries of indexes that were replaced or dropped.
    pub(in crate::instance) fn remove_obsolete_indexes(&mut self) {
        let Some(generation) = self.instances.index_work.obsolete.front() else { return };
        let max = self.limits().max_instances_per_build_step.saturating_mul(REMOVALS_PER_INSTANCE);
        let entries = self.storage.scan(&generation.prefix());
        let keys: Vec<_> = entries.take(max).map(|(key, _)| key).collect();
        if keys.len() < max {
            self.index_work_mut().obsolete.pop_front();
        }
        keys.into_iter().for_each(|key| self.storage.delete(key));
    }

    pub(crate) fn is_building_indexes(&self, name: &str) -> bool {
        self.catalog.get(name).is_some_and(|machine| self.population(machine).is_building_indexes())
    }

    fn build_step(&mut self, name: &str, meter: &Meter) {
        let machine = self.catalog.known(name);
        let population = self.population(machine);
        let max = self.limits().max_instances_per_build_step;
        let missing = self.ids_after(machine.id(), population.counts.indexes.built.as_deref());
        let missing: Vec<_> = missing.take(max.saturating_add(1)).collect();

        for (number, id) in missing.into_iter().enumerate() {
            if number == max || meter.is_exhausted() {
                return;
            }
            meter.charge(LOOKUP_COST);
            let instance = self.load_indexed(machine, &id, meter);
            let new = Some(Indexed::current(&instance));
            let change = Reindexing { machine: machine.id(), id: &id, old: None, new };
            let indexes = &mut self.instances.counts_mut(machine.id()).indexes;
            let pending = indexes.pending.as_mut().expect("a build is in progress");
            pending.update(&mut self.storage, &mut self.quota, &change, meter);
            indexes.built = Some(id.into());
        }
        let indexes = self.indexes_mut(name);
        let replaced = std::mem::replace(&mut indexes.active, indexes.pending.take());
        self.retire(replaced.as_ref());
    }

    /// Queues obsolete indexes for removal by wake entries, and frees their quota immediately.
    fn retire(&mut self, set: Option<&IndexSet>) {
        if let Some(&IndexSet { generation, bytes: bytes @ 1.., .. }) = set {
            self.quota.resize(bytes, 0);
            self.index_work_mut().obsolete.push_back(generation);
        }
    }

    fn indexes_mut(&mut self, machine: &str) -> &mut Indexes {
        &mut self.instances.counts_mut(self.catalog.known(machine).id()).indexes
    }

    fn index_work_mut(&mut self) -> &mut IndexWork {
        Arc::make_mut(&mut self.instances.index_work)
    }
}
