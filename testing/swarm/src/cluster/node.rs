//! The state machine of a simulated node: a registry that records what it applies.

use std::cell::RefCell;
use std::io;

use bytes::Bytes;
use quorate_machine::{Command, LogPosition, MAX_FEATURE_LEVEL, QueryError, Registry, Reply};
use quorate_raft::types::{EntryId, Index};
use quorate_replica::state_machine::{Context, Files, OnDisk, Snapshot, StateMachine};
use quorate_sim::rng::Rng;
use quorate_sim::runner::tuning::draw_table;
use quorate_sim::workload::extension::ExtensionMachine;

use crate::checked::{self, decode, encode};
use crate::definitions::MACHINES;
use crate::model::{Audit, Catalog};
use crate::pick;
use crate::setup::Setup;

/// Wake entries are put off to the next multiple of this, unless the run is modelled. Other machines
/// can loop for ever, and would fill the log as fast as the cluster commits.
const WAKE_PERIOD_MS: u64 = 200;

/// A node asks for no wake entries while its state is larger than this. Generated machines can breed, and
/// would otherwise fill the memory of the host.
const MAX_STATE_BYTES: u64 = 1 << 20;

const ENTRIES_PER_AUDIT: u64 = 24;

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

#[derive(Debug)]
pub(super) struct Applied {
    pub(super) position: Position,
    pub(super) entry: Context,
    /// `None` for a wake entry.
    pub(super) command: Option<Command>,
    pub(super) outcome: Outcome,
}

#[derive(Debug)]
pub(super) struct Node {
    pub(super) registry: Registry,
    /// Set if the run is modelled.
    catalog: Option<Catalog>,
    position: Position,
    /// The number of commands and wake entries since the start or the last restore.
    entries: u64,
    /// What it has applied and audited since the workload last asked. If the simulator has made a
    /// read fail, it stops the node without asking.
    pub(super) applied: RefCell<Vec<Applied>>,
    pub(super) audits: RefCell<Vec<Result<Audit, QueryError>>>,
}

impl Node {
    pub(super) fn new(registry: Registry, setup: &Setup) -> Node {
        Node {
            registry,
            catalog: setup.is_modelled().then(|| setup.catalog.clone()),
            position: (0, 0),
            entries: 0,
            applied: RefCell::default(),
            audits: RefCell::default(),
        }
    }

    /// Returns the entry as the registry must see it. The simulated upgrades are those of the
    /// simulator's own state machine, and do not affect declared machines.
    fn begin(&mut self, entry: &Context) -> Context {
        if self.catalog.is_none() {
            suspend_if_named(&mut self.registry, entry);
        }
        entry.clone().with_level(MAX_FEATURE_LEVEL)
    }

    fn record(&mut self, entry: Context, command: Option<Command>, reply: Option<Reply>) {
        let (last_index, last_number) = self.position;
        let index = entry.entry.index.0;
        self.position = (index, if index == last_index { last_number + 1 } else { 0 });
        let outcome = Outcome::of(&self.registry, reply);
        self.applied.get_mut().push(Applied { position: self.position, entry, command, outcome });
        self.entries += 1;
        if self.entries.is_multiple_of(ENTRIES_PER_AUDIT) {
            self.audit();
        }
    }

    fn audit(&mut self) {
        let audit = self.catalog.as_ref().map(|catalog| Audit::read(&self.registry, catalog));
        self.audits.get_mut().extend(audit);
    }

    /// The first audit fills the caches from the old state, if that is whole. The second shows whether
    /// any of them has survived.
    fn replace_state<T>(
        &mut self,
        replace: impl FnOnce(&mut Registry) -> io::Result<T>,
    ) -> io::Result<T> {
        if std::mem::take(&mut self.entries) > 0 {
            self.audit();
        }
        let result = replace(&mut self.registry)?;
        self.audit();
        Ok(result)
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
        Some(if self.catalog.is_some() {
            at_ms
        } else {
            (at_ms + 1).next_multiple_of(WAKE_PERIOD_MS)
        })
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
