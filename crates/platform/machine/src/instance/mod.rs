//! Instances: their records and their indexes.
//!
//! A [`Database`] holds the instances and the state of the lower modules. Queries are methods of
//! the database. Changes are functions that take an [`Apply`].
//!
//! | file | contents | keys |
//! |---|---|---|
//! | `command`, `reply` | what enters and leaves the log | |
//! | `record` | what is stored for one instance | `INSTANCE` machine, id |
//! | `population` | how many instances are in each state | |
//! | `index/` | finds instances by age, by deadline or by their fields | see there |
//! | `quota` | the storage quota, and the watermark of the disks | |
//! | `apply` | the context in which a log entry changes the database | |
//! | `write` | keeps record, history, indexes and counts consistent | |
//! | `relations` | the parent of an instance, and the roles of its messages | |
//! | `blocked_steps` | the blocked automatic transitions of an instance | |
//! | `deferred` | events that wait for a later state | see there |
//! | `streams` | creates, migrates and deletes its streams | |
//! | `define` | adds and deletes machines | |
//! | `condition`, `query/` | `where` expressions, and reads | |

mod apply;
mod blocked_steps;
mod command;
mod condition;
mod deferred;
mod define;
mod index;
mod population;
mod query;
mod quota;
mod record;
mod relations;
mod reply;
mod streams;
mod write;

use std::io;
use std::sync::Arc;

use quorate_api::definition::HOUSEKEEPING;
use quorate_definition::BUILT_IN;
use quorate_definition::meter::Meter;
use quorate_replica::state_machine::Context;
use serde::{Deserialize, Serialize};

pub(crate) use self::apply::Apply;
pub(crate) use self::blocked_steps::{BlockedStep, block_step, publish_notices, unblock_steps};
pub use self::command::{Import, ImportCommand, ProposeCommand};
pub(crate) use self::condition::Condition;
pub(crate) use self::deferred::{
    Offer, audit_deferred, defer_event, next_offer, pop_deferred, recount_deferred_work,
    skip_offer, take_offer,
};
pub(crate) use self::index::queue::{admissible_head, audit_queues, describe_queues, set_queues};
use self::index::{DeadlineCache, IndexWork};
use self::population::Counts;
pub use self::query::{ChangeFilter, Filter, MAX_LIST_SCAN, StateUsage, Tally};
pub(crate) use self::quota::Demand;
use self::record::history_finder;
pub(crate) use self::record::{ActiveRun, Instance, InstanceHeader, Runs, SpawnGroup, UndoStack};
pub(crate) use self::relations::{LinkStatus, ParentLink};
pub(crate) use self::reply::Accepted;
pub use self::reply::{Committed, Created, Deferred, Deleted, Ignored};
pub(crate) use self::streams::{streams_mut, write_appends, write_attempt_end};
pub(crate) use self::write::{
    MigratingInstance, NewInstance, change_state, change_version, count_revision, new_instance,
    record_rejection, remove_instance, save_revision, save_without_revision,
};
use crate::blocked::{BlockedWork, Status};
use crate::catalog::{Catalog, Machine, MachineId};
use crate::events::{EventLog, FeedReader};
use crate::job::Jobs;
use crate::limits::Limits;
use crate::quota::Quota;
use crate::statistics::Statistics;
use crate::storage::key::Feature;
use crate::storage::record::to_slice;
use crate::storage::{SharedMap, Storage, inconsistent};
use crate::stream::Streams;
use crate::suspension::Suspensions;
use crate::task::Tasks;
use crate::test_clock::TestClock;
use crate::time_zone::TimeZones;

/// The instances of all machines, with the features that they depend on. A clone is a cheap,
/// independent view.
#[derive(Clone, Debug)]
pub(crate) struct Database {
    pub(crate) storage: Storage,
    pub(crate) zones: Arc<TimeZones>,
    pub(crate) test_clock: Option<TestClock>,
    pub(crate) catalog: Catalog,
    pub(crate) events: EventLog,
    pub(crate) statistics: Statistics,
    pub(crate) quota: Quota,
    pub(crate) jobs: Jobs,
    pub(crate) blocked: BlockedWork,
    pub(crate) suspensions: Suspensions,
    pub(crate) streams: Streams,
    pub(crate) tasks: Tasks,
    instances: Instances,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Instances {
    total: u64,
    /// The instance counts of each machine in the catalog.
    #[serde(with = "crate::storage::record::map")]
    machines: SharedMap<MachineId, Counts>,
    index_work: Arc<IndexWork>,
    last_run_number: u64,
    last_capture_number: u64,
    last_ticket: u64,
    #[serde(skip)]
    deadlines: DeadlineCache,
}

/// A copy of the metadata of a [`Database`] at the start of a transaction, for rollback.
struct Savepoint {
    events: EventLog,
    statistics: Statistics,
    quota: Quota,
    jobs: Jobs,
    blocked: BlockedWork,
    streams: Streams,
    tasks: Tasks,
    instances: Instances,
}

impl Instances {
    fn new(catalog: &Catalog) -> Instances {
        let mut instances = Instances::default();
        instances.add_version(catalog.known(BUILT_IN));
        instances
    }

    fn add_version(&mut self, machine: &Machine) {
        if !self.machines.contains_key(&machine.id()) {
            self.machines.insert_mut(machine.id(), Counts::default());
        }
        self.counts_mut(machine.id()).add_version(machine);
    }

    fn counts_mut(&mut self, machine: MachineId) -> &mut Counts {
        self.machines.get_mut(&machine).expect("every machine has counts")
    }

    fn load(storage: &Storage, catalog: &Catalog) -> io::Result<Instances> {
        let mut instances: Instances = storage.load_metadata(&Feature::Instances.key())?;
        if instances.machines.is_empty() {
            instances = Instances::new(catalog);
        }
        for machine in catalog.machines() {
            let counts =
                instances.machines.get(&machine.id()).filter(|it| it.is_consistent_with(machine));
            if counts.is_none() {
                return Err(inconsistent("the counts of a machine do not match its definitions"));
            }
            instances.deadlines.add_unknown(machine);
        }
        Ok(instances)
    }
}

impl Database {
    /// Returns the state before the first command, in which only the built-in machine exists.
    pub(crate) fn new(storage: Storage) -> Database {
        let catalog = Catalog::new();
        Database {
            storage,
            zones: Arc::default(),
            test_clock: None,
            instances: Instances::new(&catalog),
            catalog,
            events: EventLog::default(),
            statistics: Statistics::default(),
            quota: Quota::default(),
            jobs: Jobs::default(),
            blocked: BlockedWork::default(),
            suspensions: Suspensions::default(),
            streams: Streams::default(),
            tasks: Tasks::default(),
        }
    }

    /// Reloads all in-memory metadata from the table, discarding unsaved changes.
    pub(crate) fn load_metadata(&mut self) -> io::Result<()> {
        self.zones = TimeZones::load(&self.storage)?;
        self.test_clock = self.storage.load_metadata(&Feature::TestClock.key())?;
        self.catalog = Catalog::load(&self.storage)?;
        self.events = EventLog::load(&self.storage)?;
        self.statistics = Statistics::load(&self.storage, &self.catalog)?;
        self.quota = self.storage.load_metadata(&Feature::Quota.key())?;
        self.jobs = self.storage.load_metadata(&Feature::Jobs.key())?;
        self.suspensions = self.storage.load_metadata(&Feature::Suspensions.key())?;
        self.blocked = self.storage.load_metadata(&Feature::Blocked.key())?;
        self.streams = self.storage.load_metadata(&Feature::Streams.key())?;
        self.tasks = Tasks::load(&self.storage)?;
        self.instances = Instances::load(&self.storage, &self.catalog)?;
        Ok(())
    }

    pub(crate) fn save_metadata(&mut self) {
        self.catalog.save(&mut self.storage);
        self.events.save(&mut self.storage);
        self.statistics.save(&mut self.storage);
        self.tasks.save(&mut self.storage);
        self.storage.put(Feature::Blocked.key(), to_slice(&self.blocked));
        self.storage.put(Feature::TestClock.key(), to_slice(&self.test_clock));
        self.storage.put(Feature::Streams.key(), to_slice(&self.streams));
        self.storage.put(Feature::Quota.key(), to_slice(&self.quota));
        self.storage.put(Feature::Jobs.key(), to_slice(&self.jobs));
        self.storage.put(Feature::Suspensions.key(), to_slice(&self.suspensions));
        self.storage.put(Feature::Instances.key(), to_slice(&self.instances));
    }

    /// Begins a transaction, which must not change the catalog or the time zones. It ends with
    /// [`commit`](Self::commit) or [`roll_back`](Self::roll_back).
    fn savepoint(&mut self) -> Savepoint {
        self.storage.table.savepoint();
        Savepoint {
            events: self.events.clone(),
            statistics: self.statistics.clone(),
            quota: self.quota,
            jobs: self.jobs.clone(),
            blocked: self.blocked.clone(),
            streams: self.streams.clone(),
            tasks: self.tasks.clone(),
            instances: self.instances.clone(),
        }
    }

    fn commit(&mut self) {
        self.storage.table.release();
    }

    fn roll_back(&mut self, savepoint: Savepoint) {
        self.storage.table.rollback();
        self.events = savepoint.events;
        self.statistics = savepoint.statistics;
        self.quota = savepoint.quota;
        self.jobs = savepoint.jobs;
        self.blocked = savepoint.blocked;
        self.streams = savepoint.streams;
        self.tasks = savepoint.tasks;
        self.instances = savepoint.instances;
    }

    pub(crate) fn limits(&self) -> &Limits {
        &self.storage.limits
    }

    /// The timestamp of the last entry, in milliseconds since the Unix epoch.
    pub(crate) fn now_ms(&self) -> u64 {
        self.events.now_ms()
    }

    /// Allocates a unique number for a run of an invocation.
    pub(crate) fn next_run_number(&mut self) -> u64 {
        self.instances.last_run_number += 1;
        self.instances.last_run_number
    }

    /// Allocates a number for a capture (the snapshot of a parent that a run's expressions read).
    /// Captures do not share the counter of runs, because run numbers appear in children's ids.
    pub(crate) fn next_capture_number(&mut self) -> u64 {
        self.instances.last_capture_number += 1;
        self.instances.last_capture_number
    }

    pub(crate) fn instance_count(&self) -> u64 {
        self.instances.total
    }

    pub(crate) fn feed(&self) -> FeedReader<'_> {
        FeedReader { log: &self.events, storage: &self.storage, catalog: &self.catalog }
    }

    pub(crate) fn housekeeping_at_ms(&self) -> Option<u64> {
        if self.suspensions.contains(HOUSEKEEPING) {
            return None;
        }
        let has_backlog = self.events.has_backlog(self.quota.settings(), self.limits())
            || self.has_obsolete_indexes();
        let purges_ms = self.events.purges.wake_at_ms(self.now_ms());
        let streams_ms = self.streams.wake_at_ms(self.now_ms());
        [has_backlog.then_some(self.now_ms()), purges_ms, streams_ms].into_iter().flatten().min()
    }

    /// The real timestamp of the last entry, even if there is a test clock. It is for times that
    /// other processes compare with their own clocks.
    pub(crate) fn log_ms(&self) -> u64 {
        self.test_clock.map_or(self.now_ms(), |clock| clock.log_ms)
    }

    /// Does the retention work that follows each command and each wake entry.
    pub(crate) fn clean_up(&mut self, meter: &Meter) {
        let histories = &history_finder(&self.catalog);
        self.events.clean_up(&mut self.storage, self.quota.settings(), histories, meter);
    }

    /// Does one step of the housekeeping that only wake entries do.
    pub(crate) fn maintain(&mut self, entry: &Context) {
        self.maintain_streams(entry);
        let is_rest_removed = self.streams.are_awaited_removed();
        let histories = history_finder(&self.catalog);
        self.events.maintain(
            &mut self.storage,
            self.quota.settings(),
            &histories,
            entry,
            is_rest_removed,
        );
        drop(histories);
        let Database { events, storage, jobs, blocked, .. } = self;
        events.forget_purges(storage, |machine| {
            jobs.len_of(machine) + blocked.len_of(machine, Status::Waiting) > 0
        });
        self.remove_obsolete_indexes();
    }

    fn maintain_streams(&mut self, entry: &Context) {
        let Database { streams, storage, quota, events, .. } = self;
        // Give expired records and deleted streams separate budgets, so neither starves the other.
        let budget = storage.limits.sweep_budget;
        streams.writer(storage, quota, entry, &Meter::new(budget)).remove_expired();
        streams.writer(storage, quota, entry, &Meter::new(budget)).remove_deleted();
        if !events.purges.is_sweeping() {
            streams.await_deleted();
        }
    }
}
