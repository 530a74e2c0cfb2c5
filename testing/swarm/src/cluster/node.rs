//! The state machine of a simulated node: a registry that records what it applies.

use std::cell::RefCell;
use std::io;

use bytes::Bytes;
use quorate_api::instance::InstanceSummary;
use quorate_machine::{
    Command, EventFilter, FeedEvent, Filter, LogPosition, MAX_FEATURE_LEVEL, QueryError, Registry,
    Reply,
};
use quorate_raft::types::{EntryId, Index};
use quorate_replica::state_machine::{Context, Files, OnDisk, Snapshot, StateMachine};
use quorate_sim::rng::Rng;
use quorate_sim::runner::tuning::draw_table;
use quorate_sim::workload::extension::ExtensionMachine;

use crate::checked::{self, decode, encode};
use crate::definitions::MACHINES;
use crate::pick;
use crate::setup::Setup;

/// Wake entries are put off to the next multiple of this, unless the run is steady. Other machines
/// can loop for ever, and would fill the log as fast as the cluster commits.
const WAKE_PERIOD_MS: u64 = 200;

/// A node asks for no wake entries while its state is larger than this. Generated machines can breed, and
/// would otherwise fill the memory of the host.
const MAX_STATE_BYTES: u64 = 1 << 20;

/// All registries read their feed and their instances at each multiple of this index.
const ENTRIES_PER_READING: u64 = 32;

/// The index of an entry, and the number of a command within it.
pub(super) type Position = (u64, usize);

/// What a registry shows after a command or a wake entry.
#[derive(PartialEq, Debug)]
pub(super) struct Outcome {
    pub(super) reply: Option<Reply>,
    used_bytes: u64,
    transitions: u64,
    feed_end: Option<LogPosition>,
}

impl Outcome {
    pub(super) fn of(registry: &Registry, reply: Option<Reply>) -> Outcome {
        Outcome {
            reply,
            used_bytes: registry.storage_usage().used_bytes,
            transitions: registry.activity().transitions,
            feed_end: registry.feed_end().map(|end| end.log),
        }
    }
}

/// What a client reads from a registry. A reader must be able to continue on any node.
#[derive(PartialEq, Debug)]
pub(super) struct Reading {
    pub(super) feed: Vec<FeedEvent>,
    pub(super) instances: Vec<InstanceSummary>,
}

impl Reading {
    /// Reads `registry`, if all registries do so at `position`.
    pub(super) fn at(
        registry: &Registry,
        (index, number): Position,
    ) -> Result<Option<Reading>, QueryError> {
        let is_due = index.is_multiple_of(ENTRIES_PER_READING) && number == 0;
        is_due.then(|| Reading::of(registry)).transpose()
    }

    fn of(registry: &Registry) -> Result<Reading, QueryError> {
        let mut reading = Reading { feed: Vec::new(), instances: Vec::new() };
        let all = &EventFilter::default();
        if let Some((mut position, end)) = registry.feed_start(all).zip(registry.feed_end()) {
            while position.log < end.log {
                let page = registry.feed_after(position.log, all, usize::MAX)?;
                position = page.through;
                reading.feed.extend(page.events);
            }
        }
        // This order comes from an index.
        let by_age = Filter { order_by: Some("entered".into()), ..Filter::default() };
        for machine in MACHINES.into_iter().filter(|it| registry.has_machine(it)) {
            reading.instances.extend(registry.list(machine, &by_age, usize::MAX, None)?.instances);
        }
        Ok(reading)
    }
}

#[derive(Debug)]
pub(super) struct Applied {
    pub(super) position: Position,
    pub(super) entry: Context,
    /// `None` for a wake entry.
    pub(super) command: Option<Command>,
    pub(super) outcome: Outcome,
    pub(super) reading: Result<Option<Reading>, QueryError>,
}

#[derive(Debug)]
pub(super) struct Node {
    pub(super) registry: Registry,
    is_steady: bool,
    position: Position,
    /// Whether it has applied anything since the start or the last restore.
    has_applied: bool,
    /// What it has applied since the workload last asked. If the simulator has made a
    /// read fail, it stops the node without asking.
    pub(super) applied: RefCell<Vec<Applied>>,
}

impl Node {
    pub(super) fn new(registry: Registry, setup: &Setup) -> Node {
        Node {
            registry,
            is_steady: setup.is_steady(),
            position: (0, 0),
            has_applied: false,
            applied: RefCell::default(),
        }
    }

    /// Returns the entry as the registry must see it. The simulated upgrades are those of the
    /// simulator's own state machine, and do not affect declared machines.
    fn begin(&mut self, entry: &Context) -> Context {
        if !self.is_steady {
            suspend_if_named(&mut self.registry, entry);
        }
        entry.clone().with_level(MAX_FEATURE_LEVEL)
    }

    fn record(&mut self, entry: Context, command: Option<Command>, reply: Option<Reply>) {
        let (last_index, last_number) = self.position;
        let index = entry.entry.index.0;
        self.position = (index, if index == last_index { last_number + 1 } else { 0 });
        let outcome = Outcome::of(&self.registry, reply);
        let (position, reading) = (self.position, Reading::at(&self.registry, self.position));
        self.applied.get_mut().push(Applied { position, entry, command, outcome, reading });
        self.has_applied = true;
    }

    /// Fills the caches from the old state, if that is whole. The next reading shows whether any of
    /// them has survived.
    fn replace_state<T>(
        &mut self,
        replace: impl FnOnce(&mut Registry) -> io::Result<T>,
    ) -> io::Result<T> {
        if std::mem::take(&mut self.has_applied) {
            drop(Reading::of(&self.registry));
        }
        replace(&mut self.registry)
    }
}

pub(super) fn redact(registry: &Registry, reply: &Bytes) -> Option<Bytes> {
    let mut reply = decode(reply);
    registry.redact(&mut reply).then(|| encode(&reply))
}

/// Acts as if an operator had told all nodes to suspend a machine at one entry in a few hundred.
pub(super) fn suspend_if_named(registry: &mut Registry, entry: &Context) {
    let rng = &mut Rng::new(entry.entry.index.0 ^ entry.timestamp_ms);
    if rng.chance(3) {
        registry.suspend(pick(rng, &MACHINES));
    }
}

impl ExtensionMachine for Node {
    fn tune(&mut self, rng: &mut Rng) {
        self.registry.set_tuning(draw_table(rng));
    }

    fn apply(&mut self, entry: &Context, command: &Bytes) -> Bytes {
        let entry = self.begin(entry);
        let command: Command = decode(command);
        let reply = checked::apply(&mut self.registry, &entry, command.clone());
        let encoded = encode(&reply);
        self.record(entry, Some(command), Some(reply));
        encoded
    }

    fn is_entry_full(&self) -> bool {
        self.registry.is_entry_full()
    }

    fn compaction_index(&self) -> Index {
        self.registry.compaction_index()
    }

    fn redact(&self, reply: &Bytes) -> Option<Bytes> {
        redact(&self.registry, reply)
    }

    fn wake_at_ms(&self) -> Option<u64> {
        let has_room = self.registry.storage_usage().used_bytes <= MAX_STATE_BYTES;
        let at_ms = self.registry.wake_at_ms().filter(|_| has_room)?;
        Some(if self.is_steady { at_ms } else { (at_ms + 1).next_multiple_of(WAKE_PERIOD_MS) })
    }

    fn wake(&mut self, entry: &Context) -> Vec<u64> {
        let entry = self.begin(entry);
        self.registry.wake(&entry);
        self.record(entry, None, None);
        self.registry.wake_at_ms().into_iter().collect()
    }

    fn snapshot(&self, level: u16) -> Snapshot {
        self.registry.snapshot(level)
    }

    fn restore(&mut self, source: &mut dyn io::Read) -> io::Result<()> {
        self.replace_state(|registry| registry.restore(source))
    }

    fn install(&mut self, files: &dyn Files) -> io::Result<EntryId> {
        self.replace_state(|registry| registry.install(files))
    }

    fn on_disk(&mut self) -> Option<&mut dyn OnDisk> {
        self.registry.on_disk()
    }
}
