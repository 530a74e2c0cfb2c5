//! The read-only queries of the registry. Each is implemented by the feature that owns its data.

mod audit;
mod blocked;
mod bulk;
mod feed;
mod instances;
mod open_work;
mod relations;
mod streams;
mod tasks;
mod waits;

use std::sync::Arc;

use quorate_api::definition::MachineSummary;
use quorate_api::outcome::Rejection;
use quorate_api::statistics::Statistics;
use quorate_api::storage::StorageUsage;
use quorate_definition::Definition;

pub use self::waits::FinalOutcome;
use crate::access::{Access, Principals};
use crate::error::{QueryError, Rejected, reading};
use crate::instance::{Database, StateUsage};
use crate::scheduler::Scheduler;
use crate::statistics::{Activity, Series};
use crate::upgrade::Upgrade;

/// The state of a [`Registry`](crate::Registry) after one log entry, for queries.
///
/// A view does not change, and can be sent to another thread. Queries that return
/// [`QueryError::Storage`](crate::QueryError::Storage) may read the disk, so run them there rather
/// than on the thread that applies commands. Drop a view soon: it keeps the files and the memory of
/// its state from being freed.
///
/// ```
/// let view = quorate_machine::Registry::new().view();
/// let counts = std::thread::spawn(move || view.count("lifecycle")).join().unwrap()?;
/// assert_eq!(counts.total, 0);
/// # Ok::<(), quorate_machine::QueryError>(())
/// ```
#[derive(Clone, Debug)]
pub struct View {
    pub(crate) db: Database,

    pub(super) scheduler: Scheduler,
    pub(super) access: Access,
    pub(super) upgrade: Upgrade,
    pub(super) backup_location: Option<u64>,
}

impl View {
    /// Returns a view of the same state that never reads the disk. A query that needs the disk
    /// fails with a [`QueryError::Storage`] of the kind
    /// [`WouldBlock`](std::io::ErrorKind::WouldBlock).
    ///
    /// Recently changed instances are cached in memory, so an async task can try this view first,
    /// and move the query to a blocking thread only if that fails.
    ///
    /// ```
    /// let view = quorate_machine::Registry::new().view();
    /// assert_eq!(view.nonblocking().count("lifecycle")?.total, 0);
    /// # Ok::<(), quorate_machine::QueryError>(())
    /// ```
    #[must_use]
    pub fn nonblocking(&self) -> View {
        let mut view = self.clone();
        view.db.storage.table.set_nonblocking();
        view
    }

    /// The hash in the last [`Command::SetBackupLocation`](crate::Command::SetBackupLocation).
    pub fn backup_location(&self) -> Option<u64> {
        self.backup_location
    }

    /// All machines in byte order of their names.
    pub fn machines(&self) -> Vec<MachineSummary> {
        self.machines_page(usize::MAX, None).0
    }

    /// Returns at most `limit` machines after the name `after`, sorted by name. If more machines
    /// follow, also returns the last name as a cursor.
    pub fn machines_page(
        &self,
        limit: usize,
        after: Option<&str>,
    ) -> (Vec<MachineSummary>, Option<String>) {
        let mut rest = self.db.catalog.machines_after(after.unwrap_or_default());
        let page =
            rest.by_ref().take(limit.max(1)).map(|machine| self.db.describe_machine(machine));
        let page: Vec<_> = page.collect();
        let next = rest.next().and_then(|_| page.last()).map(|last| last.machine.clone());
        (page, next)
    }

    /// Returns a definition of the machine, by default the newest version.
    ///
    /// # Errors
    /// If the machine or the version does not exist.
    pub fn definition(
        &self,
        machine: &str,
        version: Option<u64>,
    ) -> Result<Arc<Definition>, QueryError> {
        self.db.catalog.find_definition(&self.db.storage, machine, version)
    }

    /// Returns whether a machine with this name exists.
    pub fn has_machine(&self, machine: &str) -> bool {
        self.db.catalog.get(machine).is_some()
    }

    /// Returns whether the `indexes` of the machine's newest version are still being built.
    /// False if the machine does not exist.
    pub fn is_building_indexes(&self, machine: &str) -> bool {
        self.db.is_building_indexes(machine)
    }

    /// Returns the instances in each state, and the counts and durations of the transitions.
    /// `now_ms` is returned as `time_ms`.
    ///
    /// This reads one instance from each non-final state that has instances.
    ///
    /// ```
    /// let statistics = quorate_machine::Registry::new().statistics("lifecycle", 0)?;
    /// assert_eq!((statistics.states.len(), statistics.edges.len()), (3, 0));
    /// # Ok::<(), quorate_machine::QueryError>(())
    /// ```
    ///
    /// # Errors
    /// If the machine does not exist, or the store fails.
    pub fn statistics(&self, machine: &str, now_ms: u64) -> Result<Statistics, QueryError> {
        reading(|| self.db.machine_statistics(machine, now_ms))
    }

    /// Returns the total numbers of transitions and rejections, from which callers compute rates.
    pub fn activity(&self) -> Activity {
        self.db.statistics.activity()
    }

    /// Returns the counts of transitions, timer failures and rejections, for metrics. At most
    /// [`MAX_SERIES`](crate::MAX_SERIES) series are fully labeled; the excess is aggregated.
    pub fn counters(&self) -> Vec<(Series, u64)> {
        self.db.statistics.series(&self.db.catalog)
    }

    /// Counts the instances per state, starting with the machine that was defined first. States
    /// beyond [`MAX_SERIES_PER_MACHINE`](crate::MAX_SERIES_PER_MACHINE) and
    /// [`MAX_SERIES`](crate::MAX_SERIES) are summed up.
    ///
    /// This reads one instance from each non-final state that has instances.
    ///
    /// # Errors
    /// If the store fails.
    pub fn state_usage(&self) -> Result<Vec<StateUsage>, QueryError> {
        reading(|| Ok(self.db.state_usage()))
    }

    /// Converts a rejection for a client, adding a "did you mean" hint, the error in a `where`
    /// expression, and any missing list of allowed events.
    ///
    /// This is needed only if [`Rejected::needs_lookup`]. The view may be stale: details that it
    /// cannot look up are omitted.
    pub fn describe(&self, rejected: Rejected) -> Rejection {
        self.db.describe(rejected)
    }

    /// Returns whether the cluster is paused after a restore from a backup. While it is paused, no
    /// timers, tasks, messages or retention run, and proposals are rejected.
    pub fn is_paused(&self) -> bool {
        self.db.suspensions.is_cluster_paused
    }

    /// Returns the names of the suspended machines, sorted. They can include deleted machines, and
    /// [`HOUSEKEEPING`](quorate_api::definition::HOUSEKEEPING).
    pub fn suspended_machines(&self) -> Vec<String> {
        self.db.suspensions.machines().map(str::to_owned).collect()
    }

    /// Returns the storage settings, and how much is stored.
    pub fn storage_usage(&self) -> StorageUsage {
        self.db.storage_usage()
    }

    /// Returns the size of the event log's completed storage blocks before compression, in bytes.
    /// This includes events that the feed and the histories no longer need, until they are removed.
    pub fn event_log_bytes(&self) -> u64 {
        self.db.events.stored_bytes()
    }

    /// The release of the time zone database that timers use, such as `2026f`, if there is one.
    pub fn time_zone_version(&self) -> Option<&str> {
        self.db.zones.release()
    }

    /// Returns a cheap copy of the principals.
    pub fn principals(&self) -> Principals {
        self.access.principals.clone()
    }
}
