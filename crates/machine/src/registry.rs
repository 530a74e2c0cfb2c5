//! The registry, and its implementation of `StateMachine`.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use quorate_definition::Definition;
use quorate_definition::meter::Meter;
use quorate_replica::state_machine::{Context, Snapshot, StateMachine};

use crate::command::Command;
use crate::command::reply::Reply;
use crate::limits::Limits;
use crate::store::feed::Feed;
use crate::store::indexes::Indexes;
use crate::store::machine::Machine;
use crate::store::principals::Principals;
use crate::store::webhooks::Webhooks;
use crate::wire::snapshot;

/// The highest feature level that this release of the registry supports.
///
/// A release that adds a command or changes the effect of one must raise it, and must keep the old
/// behavior while the cluster's level is lower.
pub const MAX_FEATURE_LEVEL: u16 = 1;

/// The replicated state: all machines and their instances, the change feed, principals and
/// webhooks.
///
/// The built-in machine `lifecycle` always exists. Commands arrive through [`StateMachine::apply`];
/// the inherent methods are queries.
///
/// ```
/// let registry = quorate_machine::Registry::new();
/// assert_eq!(registry.count("lifecycle")?.states["Init"], 0);
/// # Ok::<(), quorate_machine::QueryError>(())
/// ```
#[derive(Clone, Debug)]
pub struct Registry {
    pub(crate) limits: Limits,
    pub(crate) machines: BTreeMap<Arc<str>, Machine>,
    /// The number of instances. Invariant: the sum over all machines.
    pub(crate) instances: u64,
    pub(crate) principals: Principals,
    /// The secondary indexes of the instances. Invariant: every instance is indexed.
    pub(crate) indexes: Indexes,
    /// The size of all definitions, in bytes.
    pub(crate) definitions_bytes: u64,
    pub(crate) feed: Feed,
    pub(crate) webhooks: Webhooks,
    /// The definitions of deleted machines. Freeing thousands of large ones at once would take
    /// seconds, so each command frees one.
    pub(crate) dropped: Vec<Arc<Definition>>,
    observers: Observers,
}

/// Sees each command being applied, for example to time it. It must not block.
pub trait ApplyObserver: Send + Sync {
    /// Called before a command is applied.
    fn before(&mut self);
    /// Called after the command has been applied.
    fn after(&mut self, context: &Context);
}

/// Observers belong to one node and are not replicated, so a clone does not inherit them.
#[derive(Default)]
struct Observers {
    principals: Option<Box<ObserverFn>>,
    apply: Option<Box<dyn ApplyObserver>>,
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

impl Registry {
    /// Creates a registry with the default [`Limits`].
    pub fn new() -> Registry {
        Registry::with_limits(Limits::default())
    }

    /// Creates a registry with the given limits, which must be the same on every node.
    pub fn with_limits(limits: Limits) -> Registry {
        let mut registry = Registry {
            limits,
            machines: BTreeMap::new(),
            instances: 0,
            principals: Principals::default(),
            indexes: Indexes::default(),
            definitions_bytes: 0,
            feed: Feed::default(),
            webhooks: Webhooks::default(),
            dropped: Vec::new(),
            observers: Observers::default(),
        };
        registry.add_definition(Arc::new(Definition::lifecycle()));
        registry
    }

    /// Returns the number of instances of all machines.
    pub fn instances(&self) -> u64 {
        self.instances
    }

    /// Returns the estimated memory use of all instances and definitions, in bytes.
    pub fn bytes(&self) -> u64 {
        self.indexes.bytes + self.definitions_bytes
    }

    /// Returns a cheap copy of the principals.
    pub fn principals(&self) -> Principals {
        self.principals.clone()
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

    pub(crate) fn notify_principals(&self) {
        if let Some(observer) = &self.observers.principals {
            observer(&self.principals);
        }
    }

    /// Returns a cheap copy of the webhooks.
    pub fn webhooks(&self) -> Webhooks {
        self.webhooks.clone()
    }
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
        self.feed.begin(context);
        let reply = self.dispatch(context, command, &Meter::default());
        self.feed.evict_to_fit(self.limits.max_feed_bytes);
        if let Some(observer) = &mut self.observers.apply {
            observer.after(context);
        }
        reply
    }

    fn wake_at_ms(&self) -> Option<u64> {
        self.indexes.next_deadline().map(|(at_ms, ..)| *at_ms)
    }

    fn wake(&mut self, context: &Context) {
        self.feed.begin(context);
        self.fire_due_timeouts(context);
        self.feed.evict_to_fit(self.limits.max_feed_bytes);
    }

    /// Takes a cheap copy-on-write snapshot. It copies only pointers to chunks of instances: a few
    /// thousand pointers for a million instances. A chunk or an instance is copied only if it
    /// changes before the snapshot is written.
    fn snapshot(&self, _level: u16) -> Snapshot {
        let copy = Registry {
            limits: self.limits.clone(),
            machines: self.machines.clone(),
            instances: self.instances,
            principals: self.principals.clone(),
            // The indexes are not stored: `restore` rebuilds them.
            indexes: Indexes::default(),
            definitions_bytes: 0,
            feed: self.feed.clone(),
            webhooks: self.webhooks.clone(),
            dropped: Vec::new(),
            observers: Observers::default(),
        };
        Box::new(move |out| snapshot::write(&copy, out))
    }

    fn restore(&mut self, source: &mut dyn io::Read) -> io::Result<()> {
        let restored = snapshot::read(source, self.limits.clone())?;
        *self = Registry { observers: std::mem::take(&mut self.observers), ..restored };
        self.notify_principals();
        Ok(())
    }
}
