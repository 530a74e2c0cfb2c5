//! Replaces the declared indexes of a machine when a new version changes them.
//!
//! The new generation is built in timer entries, in the order in which the instances entered their
//! states. Until it is complete, commands update both generations and queries use the old one,
//! which is then removed in timer entries too.

use std::collections::VecDeque;
use std::sync::Arc;

use quorate_definition::meter::Meter;
use serde::{Deserialize, Serialize};

use super::keys::Generation;
use super::set::{IndexSet, Indexed};
use crate::apply::cost::LOOKUP_COST;
use crate::store::View;
use crate::store::log::EventId;

/// The budget for building in one entry.
const BUILD_BUDGET: usize = 50_000;
/// How many entries are removed in the time that it takes to index one instance.
const REMOVALS_PER_INSTANCE: usize = 4;

/// The declared indexes of a machine.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Indexes {
    /// Covers all instances.
    pub(super) active: Option<IndexSet>,
    pending: Option<IndexSet>,
    /// The pending set lacks the instances that entered their state after `built` and before `end`.
    built: Option<EventId>,
    end: EventId,
}

#[derive(Copy, Clone, PartialEq, Eq)]
pub(super) enum Which {
    Active,
    Pending,
}

impl Indexes {
    pub(crate) fn is_empty(&self) -> bool {
        self.active.is_none() && self.pending.is_none()
    }

    pub(crate) fn is_building(&self) -> bool {
        self.pending.is_some()
    }

    pub(super) fn covers(&self, which: Which, instance: &Indexed) -> bool {
        which == Which::Active
            || Some(instance.entered) <= self.built
            || instance.entered >= self.end
    }

    fn set_mut(&mut self, which: Which) -> &mut Option<IndexSet> {
        match which {
            Which::Active => &mut self.active,
            Which::Pending => &mut self.pending,
        }
    }
}

/// The work on indexes that waits for a timer entry.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct IndexWork {
    next_generation: u64,
    /// The machines that may have a build in progress. They take turns.
    builds: VecDeque<Arc<str>>,
    obsolete: VecDeque<Generation>,
}

impl View {
    pub(crate) fn has_index_backlog(&self) -> bool {
        !self.head.index_work.builds.is_empty() || !self.head.index_work.obsolete.is_empty()
    }

    /// Starts a build if the newest version of a machine needs other indexes, and does its first
    /// step.
    pub(crate) fn plan_indexes(&mut self, name: &str) {
        let machine = &self.head.machines[name];
        let latest = machine.latest();
        let fields: Arc<[String]> =
            latest.indexes().iter().map(|field| latest.context()[*field].name.clone()).collect();
        let has_fields =
            |set: &Option<IndexSet>| set.as_ref().is_some_and(|it| it.fields == fields);
        if has_fields(&machine.indexes.pending) {
            return;
        }
        let is_active = has_fields(&machine.indexes.active);
        self.retire(name, Which::Pending);
        if fields.is_empty() {
            self.retire(name, Which::Active);
        } else if !is_active {
            let work = Arc::make_mut(&mut self.head.index_work);
            let generation = Generation(work.next_generation);
            work.next_generation += 1;
            let end = self.head.log.next_id();
            let indexes = &mut self.head.machine_mut(name).indexes;
            indexes.pending = Some(IndexSet { generation, fields, bytes: 0 });
            indexes.built = None;
            indexes.end = end;
            self.build_step(name);
        }
        let is_building = self.head.machines[name].indexes.is_building();
        if is_building && !self.head.index_work.builds.iter().any(|other| **other == *name) {
            Arc::make_mut(&mut self.head.index_work).builds.push_back(name.into());
        }
    }

    /// Does one step of a build, and one of removing obsolete entries.
    pub(crate) fn maintain_indexes(&mut self) {
        if !self.has_index_backlog() {
            return;
        }
        let is_building = |view: &View, name: &str| {
            view.head.machines.get(name).is_some_and(|machine| machine.indexes.is_building())
        };
        if let Some(name) = Arc::make_mut(&mut self.head.index_work).builds.pop_front()
            && is_building(self, &name)
        {
            self.build_step(&name);
            if is_building(self, &name) {
                Arc::make_mut(&mut self.head.index_work).builds.push_back(name);
            }
        }
        let Some(generation) = self.head.index_work.obsolete.front() else { return };
        let max = self.limits.max_instances_per_build_step.saturating_mul(REMOVALS_PER_INSTANCE);
        let prefix = generation.prefix();
        let entries = self.range(&prefix, &[&prefix[..], &[0xff]].concat());
        let keys: Vec<_> = entries.take(max).map(|(key, _)| key).collect();
        if keys.len() < max {
            Arc::make_mut(&mut self.head.index_work).obsolete.pop_front();
        }
        keys.into_iter().for_each(|key| self.table.delete(key));
    }

    fn build_step(&mut self, name: &str) {
        let (machine, max) = (&self.head.machines[name], self.limits.max_instances_per_build_step);
        let Indexes { built, end, .. } = machine.indexes;
        // Opening the age indexes does not count, or a step might end before its first instance.
        let seeks = Meter::default();
        let missing = self.by_age(machine, &machine.all_occupied(), built, &seeks);
        let missing = missing.take_while(|(entered, _)| *entered < end);
        let missing: Vec<_> = missing.take(max.saturating_add(1)).collect();
        let meter = Meter::new(BUILD_BUDGET);
        for (number, (entered, id)) in missing.into_iter().enumerate() {
            if number == max || meter.is_exhausted() {
                return;
            }
            meter.charge(LOOKUP_COST);
            let instance = Indexed::of(&self.load_indexed(&self.head.machines[name], &id, &meter));
            self.update_indexes(name, Which::Pending, &id, None, Some(&instance), &meter);
            self.head.machine_mut(name).indexes.built = Some(entered);
        }
        self.retire(name, Which::Active);
        let indexes = &mut self.head.machine_mut(name).indexes;
        indexes.active = indexes.pending.take();
    }

    /// Stops using a set. Its entries no longer count towards the quota.
    fn retire(&mut self, name: &str, which: Which) {
        let set = self.head.machine_mut(name).indexes.set_mut(which).take();
        if let Some(IndexSet { generation, bytes: bytes @ 1.., .. }) = set {
            self.head.resize(name, bytes, 0);
            Arc::make_mut(&mut self.head.index_work).obsolete.push_back(generation);
        }
    }

    /// Replaces the entries of an instance in one set of its machine, if that set exists.
    pub(super) fn update_indexes(
        &mut self,
        machine: &str,
        which: Which,
        id: &str,
        old: Option<&Indexed>,
        new: Option<&Indexed>,
        meter: &Meter,
    ) {
        let Some(set) = self.head.machine_mut(machine).indexes.set_mut(which) else { return };
        let before = set.bytes;
        set.update(&mut self.table, id, old, new, meter);
        let after = set.bytes;
        self.head.resize(machine, before, after);
    }
}
