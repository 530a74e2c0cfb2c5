//! The registry, and its implementation of `StateMachine`.

use std::borrow::Cow;
use std::io;
use std::ops::Deref;
use std::path::Path;
use std::sync::Arc;

use quorate_api::definition::HOUSEKEEPING;
use quorate_definition::Definition;
use quorate_definition::meter::Meter;
use quorate_raft::types::{EntryId, Index};
use quorate_replica::state_machine::{
    self, Checkpoint, Context, Files, KeyValue, OnDisk, Snapshot, StateMachine,
};
use quorate_store::{Store, Table, Tuning};

use super::checkpoint::restore_table;
use super::command::Command;
use super::reply::Reply;
use super::view::View;
use crate::access::{Access, Principals};
use crate::catalog::DefineOutcome;
use crate::catalog::Machine;
use crate::deployment::{Defined, FileFinding, check_definitions};
use crate::instance::{Apply, Database, publish_notices};
use crate::limits::Limits;
use crate::scheduler::Scheduler;
use crate::storage::Storage;
use crate::topic::Topic;
use crate::transition::compensate_newly_due;
use crate::upgrade::{MIGRATIONS, StoreMigration, Upgrade};

/// The only feature level that this release of the registry implements.
///
/// A release that adds a command, or changes an effect or a reply, raises it once. It keeps the
/// decoders for earlier data, but not the earlier behavior (ADR 12).
pub const MAX_FEATURE_LEVEL: u16 = 2;

/// The replicated state: all machines and their instances, the change feed and principals.
///
/// The built-in machine `lifecycle` always exists. Commands arrive through [`StateMachine::apply`].
/// Queries are methods of [`View`], to which a registry dereferences.
///
/// ```
/// let registry = quorate_machine::Registry::new();
/// assert_eq!(registry.count("lifecycle")?.states["Init"], 0);
/// # Ok::<(), quorate_machine::QueryError>(())
/// ```
#[derive(Clone, Debug)]
pub struct Registry {
    pub(super) view: View,
    /// The store migrations that this binary knows.
    migrations: &'static [StoreMigration],
    /// The definitions of deleted machines that are yet to be freed. Each command frees one,
    /// because freeing thousands of large definitions together would take seconds.
    pub(super) dropped: Vec<Arc<Definition>>,
    entry_work: EntryWork,
    observers: Observers,
}

/// The cost of the commands that the current log entry has applied so far. It is not saved, because
/// checkpoints and snapshots are taken between entries.
#[derive(Copy, Clone, Debug)]
struct EntryWork {
    entry: EntryId,
    units: usize,
}

impl EntryWork {
    fn add(&mut self, entry: EntryId, units: usize) {
        let before = if self.entry == entry { self.units } else { 0 };
        *self = EntryWork { entry, units: before.saturating_add(units) };
    }
}

/// Observes each command as it is applied, for example to time it. It must not block.
pub trait ApplyObserver: Send + Sync {
    /// Called before a command is applied.
    fn before(&mut self);
    /// Called after the command has been applied.
    fn after(&mut self, entry: &Context);
}

/// Observes the state after each change, for example to wake the requests that wait for tasks. It
/// runs on the thread that applies commands, so it must be quick.
pub trait StateObserver: Send + Sync {
    /// Called after a command has been applied, before its reply is sent.
    fn applied(&self, _view: &View, _entry: &Context, _reply: &Reply) {}
    /// Called after a command or a wake entry that may have changed `topics`, which can repeat.
    fn changed(&self, _view: &View, _topics: &[Topic]) {}
    /// Called after the whole state was replaced, as by a snapshot. Any topic may have changed.
    fn replaced(&self, _view: &View) {}
    /// Called during the background work of a machine, before it ends the delay or the lease of a
    /// task. A test can panic here, to check how a cluster recovers from a panic in such work.
    fn task_due(&self) {}
}

/// Observers belong to one node and are not replicated, so a clone does not inherit them.
#[derive(Default)]
struct Observers {
    principals: Option<Box<ObserverFn>>,
    apply: Option<Box<dyn ApplyObserver>>,
    state: Vec<Arc<dyn StateObserver>>,
}

type ObserverFn = dyn Fn(&Principals) + Send + Sync;

impl Clone for Observers {
    fn clone(&self) -> Observers {
        Observers::default()
    }
}

impl std::fmt::Debug for Observers {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Observers").finish_non_exhaustive()
    }
}

impl Default for Registry {
    fn default() -> Registry {
        Registry::new()
    }
}

impl Deref for Registry {
    type Target = View;

    fn deref(&self) -> &View {
        &self.view
    }
}

impl Registry {
    /// Creates a registry that keeps its state in memory, with the default [`Limits`].
    pub fn new() -> Registry {
        Registry::with_limits(Limits::default())
    }

    /// Creates a registry that keeps its state in memory. The limits must be the same on every
    /// node.
    pub fn with_limits(limits: Limits) -> Registry {
        Registry::with_table(Table::in_memory(), limits)
    }

    /// Creates a registry that keeps its state in `store`, which the node opens when it starts.
    ///
    /// Recently changed instances are cached in memory, up to `cache_bytes`. The cache size may
    /// differ between nodes, but `limits` must be the same on all of them.
    pub fn with_store(store: impl Store, cache_bytes: u64, limits: Limits) -> Registry {
        Registry::with_table(Table::new(store, cache_bytes), limits)
    }

    fn with_table(table: Table, limits: Limits) -> Registry {
        Registry {
            view: View {
                db: Database::new(Storage::new(table, limits)),

                scheduler: Scheduler::default(),
                access: Access::default(),
                upgrade: Upgrade::default(),
                backup_location: None,
            },
            migrations: MIGRATIONS,
            dropped: Vec::new(),
            entry_work: EntryWork { entry: EntryId::ZERO, units: 0 },
            observers: Observers::default(),
        }
    }

    /// Sets the sizes of the table's caches. Unlike the [`Limits`], they affect no outcome, and may
    /// differ between nodes.
    pub fn set_tuning(&mut self, tuning: Tuning) {
        self.table_mut().set_tuning(tuning);
    }

    /// Returns the current state, for queries on another thread. This is cheap.
    pub fn view(&self) -> View {
        self.view.clone()
    }

    /// Registers a callback that receives the principals after each successful change to them, and
    /// after each `restore`.
    ///
    /// It runs inside `apply`, before the reply is sent, so it must not block. It replaces any
    /// earlier callback, and clones of the registry do not inherit it.
    pub fn observe_principals(&mut self, observer: impl Fn(&Principals) + Send + Sync + 'static) {
        self.observers.principals = Some(Box::new(observer));
    }

    /// Registers an observer of all commands. It replaces any earlier one, and clones of the
    /// registry do not inherit it.
    pub fn observe_apply(&mut self, observer: impl ApplyObserver + 'static) {
        self.observers.apply = Some(Box::new(observer));
    }

    /// Adds an observer of the state. Clones of the registry do not inherit it.
    pub fn observe_state(&mut self, observer: Arc<dyn StateObserver>) {
        self.observers.state.push(observer);
    }

    fn table_mut(&mut self) -> &mut Table {
        &mut self.view.db.storage.table
    }

    pub(super) fn with_apply<T>(
        &mut self,
        entry: &Context,
        meter: &Meter,
        work: impl FnOnce(&mut Apply<'_>) -> T,
    ) -> T {
        let observers = &self.observers.state;
        let on_task_due = &|| observers.iter().for_each(|it| it.task_due());
        work(&mut Apply::new(&mut self.view.db, entry, meter, on_task_due))
    }

    fn notify_changed(&mut self) {
        let db = &mut self.view.db;
        let mut topics = std::mem::take(&mut db.storage.changed);
        // A busy worker leases each task in the entry that creates it, which need wake no other.
        let changed = db.tasks.changed_machines.iter().filter(|it| db.tasks.has_capacity(it));
        topics.extend(changed.map(|machine| Topic::tasks(machine)));
        db.tasks.changed_machines.clear();
        if !topics.is_empty() {
            self.observers.state.iter().for_each(|observer| observer.changed(&self.view, &topics));
        }
        // The next command reuses the allocation.
        topics.clear();
        self.view.db.storage.changed = topics;
    }

    pub(super) fn notify_principals(&self) {
        if let Some(observer) = &self.observers.principals {
            observer(&self.access.principals);
        }
    }

    /// Reloads the metadata and notifies the observers, after the table's contents were replaced.
    fn reload(&mut self) -> io::Result<()> {
        self.view.load_metadata(self.migrations)?;
        self.notify_principals();
        self.observers.state.iter().for_each(|observer| observer.replaced(&self.view));
        Ok(())
    }

    /// Returns when background work is next due, on the test clock if there is one.
    pub(super) fn next_work_ms(&self) -> Option<u64> {
        let suspensions = &self.db.suspensions;
        let must_upgrade =
            self.upgrade.pending(self.migrations).is_some() && !suspensions.contains(HOUSEKEEPING);
        let all = [
            self.scheduler.wake_at_ms(&self.db),
            self.db.housekeeping_at_ms(),
            must_upgrade.then_some(self.db.now_ms()),
        ];
        all.into_iter().flatten().min()
    }

    /// Whether the cluster was stalled before `entry`, for example on a paused host: both the
    /// previous entry and the scheduled wake time are more than `max_timer_lag_ms` in the past.
    fn was_frozen(&self, entry: &Context) -> bool {
        let Some(max_lag_ms) = self.db.limits().max_timer_lag_ms else { return false };
        let is_long_ago = |time_ms| entry.timestamp_ms.saturating_sub(time_ms) > max_lag_ms;
        is_long_ago(self.db.log_ms()) && self.wake_at_ms().is_some_and(is_long_ago)
    }

    /// Advances all clocks to `log_entry`. Returns the entry, with the test clock's time if any.
    fn begin<'a>(&mut self, log_entry: &'a Context) -> Cow<'a, Context> {
        let was_frozen = self.was_frozen(log_entry);
        let entry = self.with_machine_time(log_entry);
        self.view.db.tasks.advance(&entry, self.view.db.test_clock, was_frozen);
        self.view.db.events.begin(&entry);
        self.view.upgrade.begin(&entry);
        entry
    }

    /// Updates the statistics if `reply` is a rejection. This runs after the command, because the
    /// rollback of a rejected command would undo a count that was made during it.
    fn count_rejection(&mut self, reply: &Reply) {
        let first = if let Reply::Transacted(all) = reply { all.replies.first() } else { None };
        if let Reply::Rejected(rejected) = first.unwrap_or(reply) {
            let machine = self.db.catalog.get(&rejected.machine).map(Machine::id);
            self.view.db.statistics.count_rejection(machine, rejected.reason.code());
        }
    }

    fn finish(&mut self, meter: &Meter) {
        self.do_housekeeping(|view| {
            view.db.clean_up(meter);
            view.access.expire_signatures(&mut view.db, meter);
        });
    }

    /// Runs `work` as housekeeping (background work of no machine), unless that is suspended.
    fn do_housekeeping(&mut self, work: impl FnOnce(&mut View)) {
        if self.db.suspensions.contains(HOUSEKEEPING) {
            return self.view.db.events.postpone_clean_up();
        }
        let outer = self.view.db.suspensions.begin_housekeeping();
        let used_bytes = self.db.used_bytes();
        work(&mut self.view);
        // Cleanup has freed quota, so retry the blocked work that may be waiting for it.
        if self.db.used_bytes() < used_bytes {
            self.view.db.blocked.note_change();
        }
        self.view.db.suspensions.end_work(outer);
    }
}

/// Whether a command charges all its work to its meter. Any other command has a separate budget or
/// is bounded by its size, and is counted as using up the whole budget of its log entry.
fn is_fully_metered(command: &Command) -> bool {
    matches!(
        command,
        Command::Create { .. }
            | Command::Propose(_)
            | Command::Signed(_)
            | Command::Import(_)
            | Command::Append(_)
            | Command::Transact(_)
            | Command::Delete { .. }
    )
}

impl StateMachine for Registry {
    type Command = Command;
    type Reply = Reply;

    fn max_feature_level(&self) -> u16 {
        MAX_FEATURE_LEVEL
    }

    fn has_one_level(&self) -> bool {
        true
    }

    fn digest(&self) -> Option<state_machine::Digest> {
        Some(state_machine::Digest::Replies)
    }

    fn apply(&mut self, log_entry: &Context, command: Command) -> Reply {
        // Free one definition of a deleted machine. This comes before the observer is called, so
        // that the time is not attributed to the command.
        self.dropped.pop();
        if let Some(observer) = &mut self.observers.apply {
            observer.before();
        }
        let entry = &*self.begin(log_entry);
        // Each command has its own meter, so its reply is independent of the rest of its entry.
        let meter = Meter::default();
        let is_fully_metered = is_fully_metered(&command);
        let is_resume = matches!(command, Command::Resume { .. });
        let is_clock = matches!(command, Command::Clock(_));
        let reply = self.dispatch(entry, command, &meter);
        self.count_rejection(&reply);
        self.with_apply(entry, &meter, |apply| {
            compensate_newly_due(apply);
            publish_notices(apply);
        });
        // A clock command is background work itself. It does not let waiting work retry, because
        // due retries would keep the test clock from advancing.
        if is_clock {
            self.view.scheduler.last_command_ms = None;
        } else {
            // A rejected command causes no background work.
            let units = if reply.rejection().is_none() { meter.spent() } else { 0 };
            self.view.scheduler.note_command(log_entry.timestamp_ms, units);
            self.view.db.blocked.note_change();
        }
        for observer in &self.observers.state {
            observer.applied(&self.view, log_entry, &reply);
        }
        // Skip the cleanup after a `Resume` command. If the cleanup panicked here, suspending it
        // would not help, because replaying the entry would resume it again.
        if !is_resume {
            self.finish(&meter);
        }
        self.notify_changed();
        if let Some(observer) = &mut self.observers.apply {
            observer.after(log_entry);
        }
        let units = if is_fully_metered { meter.spent() } else { usize::MAX };
        self.entry_work.add(entry.entry, units);
        reply
    }

    fn is_transient(reply: &Reply) -> bool {
        if let Reply::Defined(Defined { outcome, .. }) = reply {
            return matches!(outcome, DefineOutcome::Full { .. } | DefineOutcome::DiskSpaceLow);
        }
        reply.rejection().is_some_and(|rejected| rejected.reason.code().is_transient())
    }

    fn is_entry_full(&self) -> bool {
        self.entry_work.units >= self.db.limits().max_units_per_group
    }

    fn compaction_index(&self) -> Index {
        Index(self.db.events.purges.compaction_index)
    }

    fn redact(&self, reply: &mut Reply) -> bool {
        let purges = &self.db.events.purges;
        if purges.count == 0 {
            return false;
        }
        let before = reply.clone();
        // Add 1 to also redact the replies to earlier commands in the purge's own log entry.
        reply.redact(purges.last.index + 1);
        *reply != before
    }

    fn wake_at_ms(&self) -> Option<u64> {
        match self.db.test_clock {
            None => self.next_work_ms(),
            Some(clock) => self.wake_with_test_clock_ms(clock),
        }
    }

    fn wake(&mut self, log_entry: &Context) {
        let entry = &*self.begin(log_entry);
        let mut scheduler = self.view.scheduler.clone();
        let budget =
            scheduler.take_budget(log_entry.timestamp_ms, self.db.limits().background_budget);
        let meter = Meter::new(budget);
        self.with_apply(entry, &meter, |apply| scheduler.run(apply));
        self.view.scheduler = scheduler;
        self.finish(&Meter::default());
        let migrations = self.migrations;
        self.do_housekeeping(|view| {
            view.db.maintain(entry);
            view.upgrade.step(&mut view.db.storage, migrations);
        });
        self.notify_changed();
    }

    fn interrupted_work(&self) -> Option<&str> {
        self.db.suspensions.interrupted_work()
    }

    /// Suspends the machine with this name, or [`HOUSEKEEPING`], until a [`Command::Resume`].
    fn suspend(&mut self, work: &str) {
        self.view.db.suspensions.suspend(work);
    }

    fn snapshot(&self, _level: u16) -> Snapshot {
        self.view().into_snapshot()
    }

    fn restore(&mut self, source: &mut dyn io::Read) -> io::Result<()> {
        restore_table(self.table_mut(), source)?;
        self.reload()
    }

    fn on_disk(&mut self) -> Option<&mut dyn OnDisk> {
        if self.db.storage.table.is_on_disk() { Some(self) } else { None }
    }
}

impl OnDisk for Registry {
    fn open(&mut self, directory: &Path) -> io::Result<EntryId> {
        let last = self.table_mut().open(directory)?;
        self.reload().map(|()| last)
    }

    fn clear(&mut self) -> io::Result<()> {
        self.table_mut().clear()?;
        self.reload()
    }

    fn install(&mut self, files: &dyn Files) -> io::Result<EntryId> {
        let last = self.table_mut().install(files)?;
        self.reload().map(|()| last)
    }

    fn put_record(&mut self, key: &[u8], value: Option<&[u8]>) {
        self.table_mut().put_record(key, value);
    }

    fn records(&self) -> io::Result<Vec<KeyValue>> {
        self.db.storage.table.records()
    }

    fn summary(&self) -> Vec<u8> {
        self.view.totals()
    }

    fn checkpoint(&mut self, last: EntryId) -> Checkpoint {
        self.view.save_metadata();
        self.table_mut().checkpoint(last)
    }

    fn unsaved_bytes(&self) -> u64 {
        self.db.storage.table.unsaved_bytes()
    }

    fn storage(&self) -> Arc<dyn state_machine::Storage> {
        self.db.storage.table.storage()
    }
}

/// Checks `definitions` as if they were deployed to an empty cluster, and returns the findings. It
/// omits findings about machines that are not among `definitions`.
pub fn check_deployment(definitions: &[Arc<Definition>]) -> Vec<FileFinding> {
    check_definitions(&Registry::new().view().db, definitions)
}

#[cfg(test)]
mod tests;
