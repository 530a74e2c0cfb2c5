//! Replaces the declared indexes of a machine when a new version changes them.
//!
//! The new generation is built in timer entries, in the order in which the instances entered their
//! states. Until it is complete, commands update both generations and queries use the old one,
//! which is then removed in timer entries too.

use std::collections::VecDeque;
use std::sync::Arc;

use quorate_definition::is_within_path;
use quorate_definition::meter::Meter;
use serde::{Deserialize, Serialize};

use super::keys::Generation;
use super::layout::{Indexed, Layout, Sequence};
use super::writer::Writer;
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
    pub(crate) active: Option<IndexSet>,
    pending: Option<IndexSet>,
    /// The pending set lacks the instances that entered their state after `built` and before `end`.
    built: Option<EventId>,
    end: EventId,
    /// Whether the pending set has another sequence than the active one.
    changes_sequence: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct IndexSet {
    pub(crate) generation: Generation,
    pub(crate) layout: Arc<Layout>,
    /// The logical size of the entries. It is part of the size of the machine.
    bytes: u64,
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

    /// The sequence that decides when an instance goes to the end of the line.
    pub(crate) fn newest_sequence(&self) -> Option<&Sequence> {
        self.pending.iter().chain(&self.active).find_map(|set| set.layout.sequence.as_ref())
    }

    /// Whether `take` must wait, because a build has yet to find out which instances in `state` are
    /// first in their sequence.
    pub(crate) fn holds(&self, state: &str) -> bool {
        let has_state = |set: &IndexSet| {
            let mut listed = set.layout.sequence.iter().flat_map(|sequence| &sequence.states);
            listed.any(|listed| is_within_path(listed, state))
        };
        self.changes_sequence
            && self.is_building()
            && self.pending.iter().chain(&self.active).any(has_state)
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
        let layout = Layout::of(machine);
        let has_layout =
            |set: &Option<IndexSet>| set.as_ref().is_some_and(|it| *it.layout == layout);
        if has_layout(&machine.indexes.pending) {
            return;
        }
        let is_active = has_layout(&machine.indexes.active);
        let old = machine.indexes.active.as_ref().and_then(|set| set.layout.sequence.as_ref());
        let changes_sequence = match (old, &layout.sequence) {
            (Some(old), Some(new)) if old.per == new.per => {
                old.states.symmetric_difference(&new.states).any(|state| machine.has_state(state))
            }
            (old, new) => old.is_some() || new.is_some(),
        };
        self.retire(name, Which::Pending);
        if layout == Layout::default() {
            self.retire(name, Which::Active);
        } else if !is_active {
            let work = Arc::make_mut(&mut self.head.index_work);
            let generation = Generation(work.next_generation);
            work.next_generation += 1;
            let end = self.head.log.next_id();
            let indexes = &mut self.head.machine_mut(name).indexes;
            indexes.pending = Some(IndexSet { generation, layout: Arc::new(layout), bytes: 0 });
            (indexes.built, indexes.end, indexes.changes_sequence) = (None, end, changes_sequence);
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
            self.write_indexes(name, Which::Pending, &meter, |writer| {
                writer.update(&id, None, Some(&instance));
            });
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

    /// Runs `write` on one set of a machine, if it exists.
    pub(super) fn write_indexes(
        &mut self,
        machine: &str,
        which: Which,
        meter: &Meter,
        write: impl FnOnce(&mut Writer<'_>),
    ) {
        let set = self.head.machine_mut(machine).indexes.set_mut(which).clone();
        let Some(IndexSet { generation, layout, bytes: before }) = set else { return };
        let mut writer =
            Writer { view: self, machine, generation, layout: &layout, bytes: before, meter };
        write(&mut writer);
        let bytes = writer.bytes;
        if bytes != before {
            self.head.resize(machine, before, bytes);
            let set = IndexSet { generation, layout, bytes };
            *self.head.machine_mut(machine).indexes.set_mut(which) = Some(set);
        }
    }
}
