//! The generator as a workload of the simulator.
//!
//! The nodes only record what they apply. A further registry, which no fault touches, applies each
//! entry once with all checks, and is the state that the generator reads. Every node must give the
//! same replies as that one, however often it has crashed, replayed its log or installed a snapshot.
//!
//! In a modelled run, the clients also use the built-in machine `lifecycle`, whose history is checked
//! for linearizability. Other runs pause the cluster and fill its quota, which would reject those writes.

pub(crate) mod lifecycle;
mod node;
mod statistics;

use std::any::Any;
use std::cell::OnceCell;
use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_machine::{Command, Registry, Trigger};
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
use self::node::{Applied, Node, Outcome, Position, redact, suspend_if_named};
use crate::checked::{self, Checked, decode, encode};
use crate::commands::{Clients, Kind, Subject};
use crate::ledger::{Counter, Ledger};
use crate::model::{coverage, text};
use crate::setup::{Scope, Setup};

/// What many runs in `scope` together must have done at least once.
pub fn expected_counters(scope: Scope) -> Vec<&'static str> {
    if scope == Scope::Modelled {
        [&COUNTERS[..], coverage::COUNTERS].concat()
    } else {
        COUNTERS.into_iter().chain(Counter::VARIANTS.iter().map(Into::into)).collect()
    }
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
    if setup.has_ledger || !setup.is_modelled() {
        profile.max_healing_us *= HEALING_FACTOR;
    }
    // The nodes are the twins here.

    setup.twin = None;
    let swarm = Swarm {
        reference: Checked::for_setup(&setup, None),
        lifecycle: setup.is_modelled().then(Lifecycle::default),
        setup,
        clients: Clients::default(),
        results: BTreeMap::new(),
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
    /// It runs only once, because the simulator checks that all nodes have the same state.
    final_check: OnceCell<Result<Option<Ledger>, Violation>>,
}

impl Swarm {
    /// Applies to the reference what a node has applied as the first.
    fn follow(&mut self, applied: &Applied) -> Result<(), Violation> {
        let entry = applied.entry.clone();
        if !self.setup.is_modelled() {
            suspend_if_named(&mut self.reference.registry, &entry);
        }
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
        // A built-in machine cannot be dropped.
        if self.lifecycle.is_none() {
            copy.delete_everything()?;
        }
        Ok(ledger)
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
        Formats { command: format_command, reply: |bytes| text::of_reply(&decode(bytes)) }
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
        let command = encode(&self.clients.command(&self.setup, view, now_ms, &intent, &subject));
        // A node would never accept a larger one.
        (command.len() < limits.max_pending_bytes / 2).then_some(command)
    }

    fn on_call(&mut self, client: ClientId, command: &Bytes, history: &mut History) {
        let command = decode(command);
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
        }
        let mut audits = node.audits.take().into_iter();
        self.reference
            .model
            .iter()
            .try_for_each(|model| audits.try_for_each(|it| model.check_audit(it)))
    }

    fn counters(&self) -> BTreeMap<&'static str, u64> {
        let commands = self.results.values().filter(|it| it.reply.is_some()).count();
        let mut counters = BTreeMap::from([
            (COMMANDS, commands as u64),
            (TIMER_ENTRIES, (self.results.len() - commands) as u64),
            (TRANSITIONS, self.reference.registry.activity().transitions),
        ]);
        counters.extend(self.reference.model.iter().flat_map(|it| it.counters().clone()));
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

fn format_command(bytes: &Bytes) -> String {
    let command = decode::<Command>(bytes);
    if let Command::Create { id, .. } = &command {
        format!("create {id}")
    } else if let Command::Propose(proposal) = &command {
        let (Trigger::Event(trigger)
        | Trigger::State(trigger)
        | Trigger::Force { state: trigger, .. }) = &proposal.trigger;
        format!("{trigger} {}", proposal.id)
    } else if let Command::Define(_) = &command {
        "define".into()
    } else {
        format!("{command:?}")
    }
}
