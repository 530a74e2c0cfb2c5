//! The secondary indexes. All are key ranges of the table.
//!
//! | file | key | value |
//! |---|---|---|
//! | `age` | `AGE` definition, state, event | the id of the instance that entered the state then |
//! | `deadline` | `DEADLINE` machine, time, event | the id of the instance whose timer is due |
//! | `occupancy` | `OCCUPANCY` machine, state, value | the number of instances, for `limit.per` |
//! | `queue` | `WAITER` machine, state, value, ticket | an instance that waits for a limit |
//! | `keys`, `set`, `build` | `INDEX` generation, … | nothing; the declared `indexes` (ADR 16) |
//!
//! A query uses them through `plan`, and `interval` finds the values that its filter allows.

pub(super) mod age;
mod audit;
mod build;
mod deadline;
mod interval;
mod keys;
mod occupancy;
pub(super) mod plan;
pub(super) mod queue;
mod set;

use quorate_definition::expr::Data;
use quorate_definition::meter::Meter;
use quorate_definition::{Definition, StateId};

use self::age::Entered;
pub(super) use self::build::{IndexWork, Indexes};
pub(super) use self::deadline::DeadlineCache;
use super::Database;
use super::record::{IndexPosition, Instance, RegionRecord, Stored};
use crate::catalog::MachineId;

/// The parts of an instance on which its index entries depend.
#[derive(Copy, Clone)]
struct Indexed<'a> {
    definition: &'a Definition,
    position: IndexPosition,
    regions: &'a [RegionRecord],
    context: &'a [Data],
    created_ms: u64,
}

impl<'a> Indexed<'a> {
    /// The indexed parts of `instance`, including its unsaved changes.
    fn current(instance: &'a Instance<'_>) -> Indexed<'a> {
        Indexed {
            definition: &instance.definition,
            position: instance.record.index_position(instance.definition_id),
            regions: &instance.record.regions,
            context: &instance.record.context,
            created_ms: instance.record.created_ms,
        }
    }

    /// The instance as it is currently indexed, or `None` if it is new.
    fn stored(instance: &'a Instance<'_>) -> Option<Indexed<'a>> {
        let stored = instance.stored.as_ref()?;
        Some(Indexed {
            definition: stored.definition.as_ref().unwrap_or(&instance.definition),
            position: stored.position,
            regions: &stored.regions,
            context: stored.context.as_ref().unwrap_or(&instance.record.context),
            created_ms: instance.record.created_ms,
        })
    }

    /// The leaf of each region, and then the leaf or parallel state, each with when it was entered.
    fn leaves(self) -> impl Iterator<Item = (StateId, Entered)> + 'a {
        let regions = self.regions.iter().map(|it| (it.leaf, it.entered()));
        regions.chain([(self.position.state, self.position.entered)])
    }
}

/// A change to the index entries of one instance. `old` is `None` for a creation, and `new` is
/// `None` for a deletion.
#[derive(Copy, Clone)]
struct Reindexing<'a> {
    machine: MachineId,
    id: &'a str,
    old: Option<Indexed<'a>>,
    new: Option<Indexed<'a>>,
}

impl Database {
    /// Brings the index entries of an instance and the counts of its states up to date.
    pub(super) fn update_indexes(&mut self, instance: &mut Instance<'_>, meter: &Meter) {
        let new = Indexed::current(instance);
        let old = Indexed::stored(instance);
        let change =
            Reindexing { machine: instance.machine_id, id: instance.id, old, new: Some(new) };
        self.reindex(&change, meter);
        instance.stored = Some(Stored::of(&instance.record, instance.definition_id));
    }

    pub(super) fn remove_from_indexes(&mut self, instance: &Instance<'_>, meter: &Meter) {
        let old = Indexed::stored(instance);
        self.reindex(
            &Reindexing { machine: instance.machine_id, id: instance.id, old, new: None },
            meter,
        );
    }

    fn reindex(&mut self, change: &Reindexing<'_>, meter: &Meter) {
        let Database { storage, instances, quota, .. } = self;
        instances.deadlines.update(storage, change);
        occupancy::update(storage, change);
        let counts = instances.counts_mut(change.machine);
        age::update(storage, counts, change);
        counts.indexes.update(storage, quota, change, meter);
    }
}
