//! The generator as a workload of the simulator.
//!
//! The nodes only record what they apply. A further registry, which no fault touches, applies each
//! entry once with all checks, and is the state that the generator reads. Every node must give the
//! same replies as that one, however often it has crashed, replayed its log or installed a snapshot.

use std::any::Any;
use std::cell::{OnceCell, RefCell};
use std::collections::BTreeMap;
use std::io;

use bytes::Bytes;
use quorate_machine::{Command, MAX_FEATURE_LEVEL, Registry, Reply};
use quorate_replica::state_machine::{Context, OnDisk, Snapshot, StateMachine};
use quorate_sim::check::Violation;
use quorate_sim::check::linearizable::history::History;
use quorate_sim::disk::SimStore;
use quorate_sim::rng::Rng;
use quorate_sim::runner::profile::{self, Profile};
use quorate_sim::runner::tuning::draw_table;
use quorate_sim::workload::extension::{Extension, ExtensionMachine, Formats};
use quorate_sim::workload::ledger::Append;
use quorate_sim::workload::request::ClientId;
use quorate_sim::world::World;
use quorate_sim::world::trace::TraceMode;
use strum::VariantArray;

use crate::checked::{self, Checked, decode, encode};
use crate::commands::{Clients, Kind, Subject};
use crate::definitions::MACHINES;
use crate::ledger::{Counter, Ledger};
use crate::pick;
use crate::setup::{Scale, Setup};

/// What many runs together must have done at least once.
pub fn expected_counters() -> Vec<&'static str> {
    COUNTERS.into_iter().chain(Counter::VARIANTS.iter().map(Into::into)).collect()
}

/// What every run does.
pub const COUNTERS: [&str; 3] = [COMMANDS, TIMER_ENTRIES, TRANSITIONS];

const COMMANDS: &str = "swarm: commands";
const TIMER_ENTRIES: &str = "swarm: timer entries";
const TRANSITIONS: &str = "swarm: transitions";

/// An upper bound on the size of a command that defines a machine.
const DEFINITION_BYTES: usize = 32 << 10;

/// Timer entries are put off to the next multiple of this. Generated machines can loop for ever, and
/// would otherwise fill the log as fast as the cluster commits.
const WAKE_PERIOD_MS: u64 = 200;

/// A node asks for no timer entries while its state is larger than this. Generated machines can breed, and
/// would otherwise fill the memory of the host.
const MAX_STATE_BYTES: u64 = 1 << 20;

/// How much longer than usual a cluster may take to heal. With tiny chunks or a tiny queue of requests, the
/// snapshot of such a state takes minutes to arrive.
const HEALING_FACTOR: u64 = 10;

/// No further edits are aimed at a machine with this many versions, because each restart compiles them all.
const MAX_VERSIONS: u64 = 8;

const ENTRIES_PER_AUDIT: usize = 100;

/// Builds a simulation whose clients send the commands of the generator.
pub fn world(seed: u64, mut profile: Profile, trace: TraceMode) -> World {
    profile.max_healing_us *= HEALING_FACTOR;
    // The nodes are the twins here.
    let setup = Setup { twin: None, ..Setup::draw(seed, Scale::Small) };
    let swarm = Swarm {
        reference: Checked::for_setup(&setup, None),
        setup,
        clients: Clients::default(),
        results: BTreeMap::new(),
        final_check: OnceCell::new(),
    };
    World::with_profile(seed, profile, trace).with_extension(swarm)
}

/// The index of an entry, and the number of a command within it.
type Position = (u64, usize);

/// What a registry shows after a command or a timer entry.
#[derive(PartialEq, Debug)]
struct Outcome {
    reply: Option<Reply>,
    used_bytes: u64,
    transitions: u64,
}

impl Outcome {
    fn of(registry: &Registry, reply: Option<Reply>) -> Outcome {
        Outcome {
            reply,
            used_bytes: registry.storage_usage().used_bytes,
            transitions: registry.activity().transitions,
        }
    }
}

#[derive(Debug)]
struct Applied {
    position: Position,
    entry: Context,
    /// `None` for a timer entry.
    command: Option<Command>,
    outcome: Outcome,
}

#[derive(Debug)]
struct Swarm {
    setup: Setup,
    clients: Clients,
    reference: Checked,
    results: BTreeMap<Position, Outcome>,
    /// It runs only once, because the simulator checks that all nodes have the same state.
    final_check: OnceCell<Result<Option<Ledger>, Violation>>,
}

impl Swarm {
    /// Applies to the reference what a node has applied as the first.
    fn follow(&mut self, applied: &Applied) -> Result<(), Violation> {
        let entry = applied.entry.clone();
        suspend_if_named(&mut self.reference.registry, &entry);
        // The ledger follows one job at a time, and the nodes have not cancelled the earlier one.
        if applied.command.as_ref().is_some_and(checked::starts_job) {
            self.reference.ledger.take_if(|ledger| ledger.cancellation().is_some());
        }
        let mut reply = None;
        match &applied.command {
            Some(command) => reply = Some(self.reference.apply(entry, command)?),
            None => self.reference.wake(entry)?,
        }
        self.results.insert(applied.position, Outcome::of(&self.reference.registry, reply));
        if self.results.len().is_multiple_of(ENTRIES_PER_AUDIT) {
            self.reference.audit()
        } else {
            Ok(())
        }
    }

    /// Returns the ledger as it is once the copy has come to rest.
    fn check_copy_of(&self, node: &Node) -> Result<Option<Ledger>, Violation> {
        let mut copy = Checked::new(&self.setup.limits);
        let snapshot = checked::snapshot(&node.registry);
        copy.registry.restore(&mut &snapshot[..]).expect("it was just written");
        copy.last = self.reference.last.clone();
        copy.ledger.clone_from(&self.reference.ledger);
        copy.settle(copy.last.timestamp_ms)?;
        copy.recover()?;
        copy.audit()?;
        let ledger = copy.ledger.take();
        copy.delete_everything()?;
        Ok(ledger)
    }
}

impl Extension for Swarm {
    fn new_machine(&self) -> Box<dyn ExtensionMachine> {
        Box::new(Node::new(Registry::with_limits(self.setup.limits.clone())))
    }

    fn new_machine_on_disk(
        &self,
        store: SimStore,
        cache_bytes: u64,
    ) -> Option<Box<dyn ExtensionMachine>> {
        Some(Box::new(Node::new(Registry::with_store(
            store,
            cache_bytes,
            self.setup.limits.clone(),
        ))))
    }

    fn formats(&self) -> Formats {
        Formats {
            command: |bytes| format!("{:?}", decode::<Command>(bytes)),
            reply: |bytes| format!("{:?}", decode::<Reply>(bytes)),
        }
    }

    fn add_client(&mut self, _: ClientId, _: &mut Rng) {}

    fn command(
        &mut self,
        _: ClientId,
        _: &Append,
        limits: &profile::Limits,
        rng: &mut Rng,
    ) -> Option<Bytes> {
        let definitions = if self.setup.team.is_some() { MACHINES.len() } else { 1 };
        if limits.max_pending_bytes <= definitions * DEFINITION_BYTES {
            return None;
        }
        let view = &self.reference.registry;
        let mut intent = self.clients.next_intent(&self.setup, view, rng);
        if intent.kind == Kind::Define
            && view.definition(intent.machine, Some(MAX_VERSIONS)).is_ok()
        {
            intent.kind = Kind::ProposeEvent;
        }
        let subject = Subject::read(view, intent.machine, &intent.id);
        let now_ms = self.reference.last.timestamp_ms;
        Some(encode(&self.clients.command(&self.setup, view, now_ms, &intent, &subject)))
    }

    fn on_call(&mut self, _: ClientId, _: &Bytes, _: &mut History) {}

    fn on_reply(
        &mut self,
        _: ClientId,
        append: &Append,
        reply: &Bytes,
        _: &mut History,
    ) -> Result<(), Violation> {
        let command = append.command.as_ref().expect("a reply has a command");
        self.clients.on_reply(decode(command), decode(reply));
        Ok(())
    }

    fn redacted(&self, reply: &Bytes) -> Option<Bytes> {
        redact(&self.reference.registry, reply)
    }

    fn on_applied(&mut self, machine: &dyn ExtensionMachine) -> Result<(), Violation> {
        for applied in downcast(machine).applied.take() {
            if !self.results.contains_key(&applied.position) {
                self.follow(&applied)?;
            }
            let expected = &self.results[&applied.position];
            if applied.outcome != *expected {
                let rule = "a node behaves like a registry without faults";
                return Err(Violation::safety(rule, format!("{applied:?}, not {expected:?}")));
            }
        }
        Ok(())
    }

    fn counters(&self) -> BTreeMap<&'static str, u64> {
        let commands = self.results.values().filter(|it| it.reply.is_some()).count();
        let mut counters = BTreeMap::from([
            (COMMANDS, commands as u64),
            (TIMER_ENTRIES, (self.results.len() - commands) as u64),
            (TRANSITIONS, self.reference.registry.activity().transitions),
        ]);
        let checked = self
            .reference
            .ledger
            .iter()
            .chain(self.final_check.get().into_iter().flatten().flatten());
        counters.extend(
            checked
                .flat_map(|it| &it.counters)
                .map(|(counter, count)| (<&str>::from(counter), *count)),
        );
        counters
    }

    fn check_final(
        &self,
        _: ClientId,
        _: u64,
        machine: &dyn ExtensionMachine,
    ) -> Result<(), Violation> {
        self.final_check
            .get_or_init(|| self.check_copy_of(downcast(machine)))
            .as_ref()
            .map(|_| ())
            .map_err(Clone::clone)
    }
}

fn downcast(machine: &dyn ExtensionMachine) -> &Node {
    (machine as &dyn Any).downcast_ref().expect("`new_machine` created it")
}

fn redact(registry: &Registry, reply: &Bytes) -> Option<Bytes> {
    let mut reply = decode(reply);
    registry.redact(&mut reply).then(|| encode(&reply))
}

#[derive(Debug)]
struct Node {
    registry: Registry,
    position: Position,
    /// What it has applied since the workload last asked.
    applied: RefCell<Vec<Applied>>,
}

impl Node {
    fn new(registry: Registry) -> Node {
        Node { registry, position: (0, 0), applied: RefCell::default() }
    }

    fn record(&mut self, entry: Context, command: Option<Command>, reply: Option<Reply>) {
        let (last_index, last_number) = self.position;
        let index = entry.entry.index.0;
        self.position = (index, if index == last_index { last_number + 1 } else { 0 });
        let outcome = Outcome::of(&self.registry, reply);
        self.applied.get_mut().push(Applied { position: self.position, entry, command, outcome });
    }
}

/// The simulated upgrades are those of the ledger, and do not affect declared machines.
fn at_newest_level(entry: &Context) -> Context {
    entry.clone().with_level(MAX_FEATURE_LEVEL)
}

/// Acts as if an operator had told all nodes to suspend a machine at one entry in a few hundred.
fn suspend_if_named(registry: &mut Registry, entry: &Context) {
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
        let entry = at_newest_level(entry);
        suspend_if_named(&mut self.registry, &entry);
        let command: Command = decode(command);
        let reply = checked::apply(&mut self.registry, &entry, command.clone());
        let encoded = encode(&reply);
        self.record(entry, Some(command), Some(reply));
        encoded
    }

    fn is_entry_full(&self) -> bool {
        self.registry.is_entry_full()
    }

    fn compaction_index(&self) -> u64 {
        self.registry.compaction_index()
    }

    fn redact(&self, reply: &Bytes) -> Option<Bytes> {
        redact(&self.registry, reply)
    }

    fn wake_at_ms(&self) -> Option<u64> {
        let has_room = self.registry.storage_usage().used_bytes <= MAX_STATE_BYTES;
        let at_ms = self.registry.wake_at_ms().filter(|_| has_room)?;
        Some((at_ms + 1).next_multiple_of(WAKE_PERIOD_MS))
    }

    fn wake(&mut self, entry: &Context) -> Vec<u64> {
        let entry = at_newest_level(entry);
        suspend_if_named(&mut self.registry, &entry);
        self.registry.wake(&entry);
        self.record(entry, None, None);
        self.registry.wake_at_ms().into_iter().collect()
    }

    fn snapshot(&self, level: u16) -> Snapshot {
        self.registry.snapshot(level)
    }

    fn restore(&mut self, source: &mut dyn io::Read) -> io::Result<()> {
        self.registry.restore(source)
    }

    fn on_disk(&mut self) -> Option<&mut dyn OnDisk> {
        self.registry.on_disk()
    }
}
