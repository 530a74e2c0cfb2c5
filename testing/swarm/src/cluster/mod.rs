//! The generator as a workload of the simulator.
//!
//! The nodes only record what they apply. A further registry, which no fault touches, applies each
//! entry once with all checks, and is the state that the generator reads. Every node must give the
//! same replies and have the same feed as that one, however often it has crashed, replayed its log or installed a snapshot.
//!
//! In a steady run, the clients also use the built-in machine `lifecycle`, whose history is checked
//! for linearizability. Other runs pause the cluster and fill its quota, which would reject those writes.

mod lifecycle;
mod node;
mod statistics;
mod text;

use std::any::Any;
use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_machine::Registry;
use quorate_replica::state_machine::StateMachine;
use quorate_sim::check::Violation;
use quorate_sim::check::linearizable::history::History;
use quorate_sim::disk::SimStore;
use quorate_sim::rng::Rng;
use quorate_sim::runner::profile::{self, Profile};

use quorate_sim::workload::extension::{Extension, ExtensionMachine, Formats};
use quorate_sim::workload::ledger::Append;
use quorate_sim::workload::request::ClientId;
use quorate_sim::world::World;
use quorate_sim::world::trace::TraceMode;
use strum::VariantArray;

use self::lifecycle::Lifecycle;
use self::node::{Applied, Node, Outcome, Position, Reading, redact, suspend_if_named};
use crate::abstentions::{self, Excuse, Tally};
use crate::checked::{self, Checked, decode, encode};
use crate::commands::{Clients, Kind, Subject};
use crate::ledger::{Counter, Ledger};
use crate::setup::{Scope, Setup};

/// What many runs in `scope` together must have done at least once.
pub fn expected_counters(scope: Scope) -> Vec<&'static str> {
    let of_ledger = Counter::VARIANTS.iter().filter(|_| scope != Scope::Steady).map(Into::into);
    COUNTERS.into_iter().chain(of_ledger).collect()
}

/// What every run does.
pub const COUNTERS: [&str; 3] = [COMMANDS, TIMER_ENTRIES, TRANSITIONS];

const COMMANDS: &str = "swarm: commands";
const TIMER_ENTRIES: &str = "swarm: wake entries";
const TRANSITIONS: &str = "swarm: transitions";

/// How much longer than usual a cluster may take to heal if it keeps its whole feed, or its machines
/// breed. With tiny chunks or a tiny queue of requests, the snapshot takes minutes to arrive.
const HEALING_FACTOR: u64 = 10;

/// No further edits are aimed at a machine with this many versions, because each restart compiles them all.
const MAX_VERSIONS: u64 = 8;

const ENTRIES_PER_AUDIT: usize = 100;

/// Builds a simulation whose clients send the commands of the generator.
pub fn world(seed: u64, mut setup: Setup, mut profile: Profile, trace: TraceMode) -> World {
    if setup.has_ledger || !setup.is_steady() {
        profile.max_healing_us *= HEALING_FACTOR;
    }
    // The nodes are the twins here.
    setup.twin = None;
    let mut reference = Checked::for_setup(&setup, None);
    reference.tally.offer(abstentions::Subject::Ledger, setup.has_ledger.into());
    let swarm = Swarm {
        reference,
        lifecycle: setup.is_steady().then(Lifecycle::default),
        setup,
        clients: Clients::default(),
        results: BTreeMap::new(),
        readings: BTreeMap::new(),
        starting_jobs: BTreeSet::new(),
        final_check: OnceCell::new(),
    };
    World::with_profile(seed, profile, trace).with_extension(swarm)
}

#[derive(Debug)]
struct Swarm {
    setup: Setup,
    clients: Clients,
    lifecycle: Option<Lifecycle>,
    reference: Checked,
    results: BTreeMap<Position, Outcome>,
    readings: BTreeMap<Position, Reading>,
    /// The clients that have sent a command which starts a job, and have had no reply yet.
    starting_jobs: BTreeSet<ClientId>,
    /// It runs only once, because the simulator checks that all nodes have the same state.
    final_check: OnceCell<Result<(Option<Ledger>, Tally), Violation>>,
}

impl Swarm {
    /// Applies to the reference what a node has applied as the first.
    fn follow(&mut self, applied: &Applied) -> Result<(), Violation> {
        let entry = applied.entry.clone();
        if !self.setup.is_steady() {
            suspend_if_named(&mut self.reference.registry, &entry);
        }
        // The ledger follows one job at a time, and the nodes have not cancelled the earlier one.
        if applied.command.as_ref().is_some_and(checked::starts_job)
            && let Some(ledger) = self.reference.ledger.take_if(|it| it.cancellation().is_some())
        {
            self.reference.tally.add(&ledger.tally.0);
            self.reference.tally.abstain(Excuse::JobsOverlap, 1);
        }
        let mut reply = None;
        match &applied.command {
            Some(command) => reply = Some(self.reference.apply(entry, command)?),
            None => self.reference.wake(entry)?,
        }
        self.results.insert(applied.position, Outcome::of(&self.reference.registry, reply));
        let reading = Reading::at(&self.reference.registry, applied.position);
        self.readings
            .extend(reading.expect("no fault touches it").map(|it| (applied.position, it)));
        if self.results.len().is_multiple_of(ENTRIES_PER_AUDIT) {
            self.reference.audit()
        } else {
            Ok(())
        }
    }

    fn check_reading(&self, applied: &Applied) -> Result<(), Violation> {
        let failed =
            |error| Violation::safety("an intact store answers queries", format!("{error}"));
        let Some(found) = applied.reading.as_ref().map_err(failed)? else { return Ok(()) };
        let expected = &self.readings[&applied.position];
        ensure!(
            found.feed == expected.feed,
            "all nodes have the same feed",
            "it differs: {:?}, not {:?}",
            found.feed,
            expected.feed
        );
        ensure!(
            found.instances == expected.instances,
            "all nodes list the same instances",
            "they differ: {:?}, not {:?}",
            found.instances,
            expected.instances
        );
        Ok(())
    }

    /// Returns the ledger and the tally as they are once the copy has come to rest.
    fn check_copy_of(&self, node: &Node) -> Result<(Option<Ledger>, Tally), Violation> {
        let mut copy = Checked::new(&self.setup.limits);
        let snapshot = checked::snapshot(&node.registry);
        copy.registry.restore(&mut &snapshot[..]).expect("it was just written");
        copy.last = self.reference.last.clone();
        copy.ledger.clone_from(&self.reference.ledger);
        copy.tally.clone_from(&self.reference.tally);
        copy.settle(copy.last.timestamp_ms)?;
        copy.recover()?;
        copy.audit()?;
        let tally = copy.tally();
        let ledger = copy.ledger.take();
        // A built-in machine cannot be dropped.
        if self.lifecycle.is_none() {
            copy.delete_everything()?;
        }
        Ok((ledger, tally))
    }
}

impl Extension for Swarm {
    fn new_machine(&self) -> Box<dyn ExtensionMachine> {
        Box::new(Node::new(Registry::with_limits(self.setup.limits.clone()), &self.setup))
    }

    fn new_machine_on_disk(
        &self,
        store: SimStore,
        cache_bytes: u64,
    ) -> Option<Box<dyn ExtensionMachine>> {
        Some(Box::new(Node::new(
            Registry::with_store(store, cache_bytes, self.setup.limits.clone()),
            &self.setup,
        )))
    }

    fn formats(&self) -> Formats {
        Formats { command: text::of_command, reply: text::of_reply }
    }

    fn add_client(&mut self, client: ClientId, rng: &mut Rng) {
        if let Some(lifecycle) = &mut self.lifecycle {
            lifecycle.add_client(client, rng);
        }
    }

    fn command(
        &mut self,
        client: ClientId,
        append: &Append,
        limits: &profile::Limits,
        rng: &mut Rng,
    ) -> Option<Bytes> {
        if let Some(command) =
            self.lifecycle.as_ref().and_then(|it| it.command(client, append, rng))
        {
            return Some(encode(&command));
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
        let mut command = self.clients.command(&self.setup, view, now_ms, &intent, &subject);
        // The ledger follows one job at a time.
        if let Some(ledger) =
            self.reference.ledger.as_ref().filter(|_| checked::starts_job(&command))
        {
            if let Some(cancellation) = ledger.cancellation() {
                command = cancellation;
            } else if !self.starting_jobs.is_empty() {
                return None;
            }
        }
        // A node would never accept a larger one.
        Some(encode(&command)).filter(|it| it.len() < limits.max_pending_bytes / 2)
    }

    fn on_call(&mut self, client: ClientId, command: &Bytes, history: &mut History) {
        let command = decode(command);
        self.starting_jobs.extend(checked::starts_job(&command).then_some(client));
        if let Some(lifecycle) =
            self.lifecycle.as_mut().filter(|_| lifecycle::is_target_of(&command))
        {
            lifecycle.on_call(client, &command, history);
        }
    }

    fn on_reply(
        &mut self,
        client: ClientId,
        append: &Append,
        reply: &Bytes,
        history: &mut History,
    ) -> Result<(), Violation> {
        let command = decode(append.command.as_ref().expect("a reply has a command"));
        self.starting_jobs.remove(&client);
        if let Some(lifecycle) =
            self.lifecycle.as_mut().filter(|_| lifecycle::is_target_of(&command))
        {
            return lifecycle.on_reply(client, append, &decode(reply), history);
        }
        self.clients.on_reply(command, decode(reply));
        Ok(())
    }

    fn redacted(&self, reply: &Bytes) -> Option<Bytes> {
        redact(&self.reference.registry, reply)
    }

    fn on_applied(&mut self, machine: &dyn ExtensionMachine) -> Result<(), Violation> {
        let node = downcast(machine);
        for applied in node.applied.take() {
            if !self.results.contains_key(&applied.position) {
                self.follow(&applied)?;
            }
            let expected = &self.results[&applied.position];
            if applied.outcome != *expected {
                let rule = "a node behaves like a registry without faults";
                return Err(Violation::safety(rule, format!("{applied:?}, not {expected:?}")));
            }
            self.check_reading(&applied)?;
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
        let (ledger, tally) = match self.final_check.get() {
            Some(Ok((ledger, tally))) => (ledger, tally.clone()),
            Some(Err(_)) | None => (&self.reference.ledger, self.reference.tally()),
        };
        let checked = ledger.iter().flat_map(|it| &it.counters);
        counters.extend(checked.map(|(counter, count)| (<&str>::from(counter), *count)));
        counters.extend(tally.0);
        counters
    }

    fn check_final(
        &self,
        client: ClientId,
        len: u64,
        machine: &dyn ExtensionMachine,
    ) -> Result<(), Violation> {
        if let Some(lifecycle) = &self.lifecycle {
            statistics::check(&downcast(machine).registry)?;
            lifecycle.check_final(client, len, &downcast(machine).registry)?;
        }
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
