//! The registry, and its implementation of `StateMachine`.

use std::cell::RefCell;
use std::io;
use std::ops::Deref;
use std::path::Path;
use std::sync::Arc;

use quorate_definition::Definition;
use quorate_definition::meter::Meter;
use quorate_raft::types::EntryId;
use quorate_replica::state_machine::{Checkpoint, Context, OnDisk, Snapshot, StateMachine};
use quorate_store::{Store, Table};

use crate::command::Command;
use crate::command::reply::Reply;
use crate::limits::{Limits, Tuning};
use crate::store::index::NextDeadlines;
use crate::store::principals::Principals;
use crate::store::{Head, View, checkpoint, key};
use crate::task::TaskStep;

/// The highest feature level that this release of the registry supports.
///
/// It stays 1 until the first release. After that, a release that adds a command or changes the
/// effect of one must raise it, and must keep the old behavior while the cluster's level is lower.
pub const MAX_FEATURE_LEVEL: u16 = 1;

/// The replicated state: all machines and their instances, the change feed, principals and
/// webhooks.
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
    pub(crate) view: View,
    pub(crate) next_deadlines: RefCell<NextDeadlines>,
    pub(crate) max_cached_deadlines: usize,
    /// Reused for encoding.
    pub(crate) buffer: Vec<u8>,
    /// The definitions of deleted machines. Freeing thousands of large ones at once would take
    /// seconds, so each command frees one.
    pub(crate) dropped: Vec<Arc<Definition>>,
    /// The machines and ids of the instances for which the current command has made `invoke.stopped`
    /// due. It is empty between commands.
    pub(crate) newly_stopped: Vec<(Arc<str>, String)>,
    entry_work: EntryWork,
    observers: Observers,
}

/// The work that the commands of one log entry have done so far. It is not saved, because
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

/// Sees each command being applied, for example to time it. It must not block.
pub trait ApplyObserver: Send + Sync {
    /// Called before a command is applied.
    fn before(&mut self);
    /// Called after the command has been applied.
    fn after(&mut self, context: &Context);
}

/// Sees the state after each change, for example to wake the requests that wait for tasks. It runs
/// on the thread that applies commands, so it must be quick.
pub trait StateObserver: Send + Sync {
    /// Called after a command has been applied, before its reply is sent.
    fn applied(&self, view: &View, context: &Context, reply: &Reply);
    /// Called after timers have fired, and after the state was replaced.
    fn changed(&self);
    /// Called for each step that an entry takes on tasks of its own choice.
    fn task_step(&self, _step: TaskStep<'_>) {}
}

/// Observers belong to one node and are not replicated, so a clone does not inherit them.
#[derive(Default)]
struct Observers {
    principals: Option<Box<ObserverFn>>,
    apply: Option<Box<dyn ApplyObserver>>,
    state: Option<Arc<dyn StateObserver>>,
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
    /// Instances that changed recently stay in memory, up to `cache_bytes`. That may differ between
    /// nodes, but the limits must not.
    pub fn with_store(store: impl Store, cache_bytes: u64, limits: Limits) -> Registry {
        Registry::with_table(Table::new(store, cache_bytes), limits)
    }

    fn with_table(table: Table, limits: Limits) -> Registry {
        let table = table.with_hashed_prefix(key::INSTANCE);
        Registry {
            view: View { table, head: Head::new(), limits },
            next_deadlines: RefCell::default(),
            max_cached_deadlines: Tuning::default().max_cached_deadlines,
            buffer: Vec::new(),
            dropped: Vec::new(),
            newly_stopped: Vec::new(),
            entry_work: EntryWork { entry: EntryId::ZERO, units: 0 },
            observers: Observers::default(),
        }
    }

    /// Sets the sizes of the caches.
    pub fn set_tuning(&mut self, tuning: Tuning) {
        self.view.table.set_tuning(tuning.table);
        self.max_cached_deadlines = tuning.max_cached_deadlines;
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

    /// Registers an observer of the state. It replaces any earlier one, and clones of the registry
    /// do not inherit it.
    pub fn observe_state(&mut self, observer: Arc<dyn StateObserver>) {
        self.observers.state = Some(observer);
    }

    pub(crate) fn notify_task_step(&self, step: TaskStep<'_>) {
        if let Some(observer) = &self.observers.state {
            observer.task_step(step);
        }
    }

    fn notify_changed(&self) {
        if let Some(observer) = &self.observers.state {
            observer.changed();
        }
    }

    pub(crate) fn notify_principals(&self) {
        if let Some(observer) = &self.observers.principals {
            observer(&self.head.principals);
        }
    }

    /// Continues from what the table holds, after its contents were replaced.
    fn reload(&mut self) -> io::Result<()> {
        self.view.head = checkpoint::load_head(&self.table)?;
        self.next_deadlines.take();
        self.notify_principals();
        self.notify_changed();
        Ok(())
    }

    pub(crate) fn begin(&mut self, context: &Context) {
        let head = &mut self.view.head;
        if context.timestamp_ms < head.now_ms {
            head.reset_time(context.entry.index.0, context.timestamp_ms);
        }
        head.now_ms = context.timestamp_ms;
        head.tasks.advance(context.timestamp_ms);
        head.epochs.observe(context);
        head.feed.begin(context);
    }

    /// Counts from the reply, because a rollback would also undo the count of its own rejection.
    fn dispatch_and_count(&mut self, context: &Context, command: Command, meter: &Meter) -> Reply {
        let reply = self.dispatch(context, command, meter);
        let head = &mut self.view.head;
        let first = if let Reply::Transacted(all) = &reply { all.replies.first() } else { None };
        if let Reply::Rejected(rejected) = first.unwrap_or(&reply) {
            head.count_rejection(&rejected.machine, rejected.reason.code());
        }
        reply
    }

    fn finish(&mut self, meter: &Meter) {
        self.view.evict(meter);
        self.view.expire_signatures(meter);
    }
}

/// Whether a command charges all its work to its meter. The others have separate budgets or are
/// bounded by their size, so each of them counts as a whole entry.
fn is_fully_metered(command: &Command) -> bool {
    matches!(
        command,
        Command::Create { .. }
            | Command::Propose(_)
            | Command::Signed(_)
            | Command::Import(_)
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

    fn apply(&mut self, context: &Context, command: Command) -> Reply {
        // First, so that the observer does not attribute this work to the command.
        self.dropped.pop();
        if let Some(observer) = &mut self.observers.apply {
            observer.before();
        }
        self.begin(context);
        // Each command has a meter of its own, so its reply does not depend on its place in a group.
        let meter = Meter::default();
        let is_fully_metered = is_fully_metered(&command);
        let reply = self.dispatch_and_count(context, command, &meter);
        self.deliver_newly_stopped(context, &meter);
        if let Some(observer) = &self.observers.state {
            observer.applied(&self.view, context, &reply);
        }
        if let Some(observer) = &mut self.observers.apply {
            observer.after(context);
        }
        self.finish(&meter);
        let units = if is_fully_metered { meter.spent() } else { usize::MAX };
        self.entry_work.add(context.entry, units);
        reply
    }

    fn is_entry_full(&self) -> bool {
        self.entry_work.units >= self.limits.max_units_per_group
    }

    fn wake_at_ms(&self) -> Option<u64> {
        let deadline = self.next_deadline().map(|(at_ms, _)| at_ms);
        let has_backlog = self.has_retention_backlog() || self.has_index_backlog();
        let backlog = has_backlog.then_some(self.head.now_ms);
        [deadline, backlog, self.head.tasks.wake_at_ms()].into_iter().flatten().min()
    }

    fn wake(&mut self, context: &Context) {
        self.begin(context);
        self.fire_due_timeouts(context);
        self.wake_tasks(context);
        self.deliver_newly_stopped(context, &Meter::default());
        self.finish(&Meter::default());
        self.view.sweep();
        self.view.maintain_indexes();
        self.notify_changed();
    }

    fn snapshot(&self, _level: u16) -> Snapshot {
        self.view().snapshot()
    }

    fn restore(&mut self, source: &mut dyn io::Read) -> io::Result<()> {
        checkpoint::restore(&mut self.view.table, source)?;
        self.reload()
    }

    fn on_disk(&mut self) -> Option<&mut dyn OnDisk> {
        if self.table.is_on_disk() { Some(self) } else { None }
    }
}

impl OnDisk for Registry {
    fn open(&mut self, directory: &Path) -> io::Result<EntryId> {
        let last = self.view.table.open(directory)?;
        self.reload().map(|()| last)
    }

    fn clear(&mut self) -> io::Result<()> {
        self.view.table.clear()?;
        self.reload()
    }

    fn checkpoint(&mut self, last: EntryId) -> Checkpoint {
        self.view.save_head();
        self.view.table.checkpoint(last)
    }

    fn unsaved_bytes(&self) -> u64 {
        self.table.unsaved_bytes()
    }

    fn is_damaged(&self) -> bool {
        self.table.is_damaged()
    }
}
