//! The simulator workload for parents, children, messages and deferred events.
//!
//! When a message is delivered depends on budgets that a model would only copy. So this workload has
//! no model. It checks the promises of `docs/reference/children.md` and
//! `docs/reference/messages.md` against what has happened:
//!
//! | Module | Contents |
//! |---|---|
//! | `definitions` | draws the machines from the seed |
//! | `commands` | draws the commands of clients |
//! | `node` | a node's registry, and the checks while the run lasts |
//! | `settle` | lets a copy of the final state come to rest, which must leave nobody waiting |
//! | `history` | checks the feed of the whole run |

mod commands;
mod definitions;
mod history;
mod node;
mod settle;

use std::any::Any;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use quorate_machine::{Command, Limits, Reason, Registry, Reply};
use quorate_replica::state_machine::Codec;
use quorate_sim::MemoryStore;
use quorate_sim::check::Violation;
use quorate_sim::check::linearizable::history::History;
use quorate_sim::rng::Rng;
use quorate_sim::runner::profile::{self, Profile};
use quorate_sim::runner::tuning::draw_limit;
use quorate_sim::workload::extension::{Extension, ExtensionMachine, Formats};
use quorate_sim::workload::ledger::Append;
use quorate_sim::workload::request::ClientId;
use quorate_sim::world::World;
use quorate_sim::world::trace::TraceMode;

use self::commands::Clients;
use self::definitions::Definitions;
use self::node::Node;

/// What many runs together must have done at least once.
pub const COUNTERS: [&str; 13] = [
    "message delivered",
    "message deferred",
    "message rejected",
    "loop of messages",
    "child created",
    "grandchild created",
    "child cancelled",
    "child deleted",
    "parent done",
    "parent failed",
    "parent stopped",
    "parent migrated",
    REFUSED_AT_WATERMARK,
];
const REFUSED_AT_WATERMARK: &str = "command refused at the watermark";

/// An upper bound on the size of a command that defines a machine.
const DEFINITION_BYTES: usize = 8 << 10;

type Counters = BTreeMap<&'static str, u64>;

/// Builds a simulation whose clients use machines that work together.
pub fn world(seed: u64, profile: Profile, trace: TraceMode) -> World {
    World::with_profile(seed, profile, trace).with_extension(Relations::new(seed))
}

#[derive(Debug)]
struct Relations {
    limits: Limits,
    definitions: Arc<Definitions>,
    clients: Clients,
    /// The result of the final checks. They run once, because all nodes have the same state.
    counters: RefCell<Option<Counters>>,
    /// How many commands were rejected because of the watermark.
    refused: u64,
}

impl Relations {
    fn new(seed: u64) -> Relations {
        let rng = &mut Rng::stream(seed, "relations");
        let ordinary = Limits::default();
        let limits = Limits {
            message_budget: draw_limit(rng, 1_000, ordinary.message_budget),
            max_items_per_step: draw_limit(rng, 3, ordinary.max_items_per_step),
            max_ended_fan_outs: draw_limit(rng, 3, ordinary.max_ended_fan_outs),
            max_deferred_events: draw_limit(rng, 3, ordinary.max_deferred_events),
            max_stopped_tasks: draw_limit(rng, 3, ordinary.max_stopped_tasks),
            max_instances_per_timer_step: draw_limit(rng, 3, ordinary.max_instances_per_timer_step),
            // The final checks count the rejections in the histories of talkers.
            max_rejections_per_instance: 1 << 20,
            max_rejection_bytes_per_instance: 1 << 30,
            ..ordinary
        };
        let definitions = Arc::new(Definitions::draw(rng));
        Relations {
            limits,
            definitions,
            clients: Clients::default(),
            counters: RefCell::default(),
            refused: 0,
        }
    }

    fn node(&self, registry: Registry) -> Box<dyn ExtensionMachine> {
        Box::new(Node::new(registry, Arc::clone(&self.definitions)))
    }

    fn note_reply(&mut self, command: &Command, reply: Reply) {
        let is_refused =
            matches!(&reply, Reply::Rejected(it) if matches!(it.reason, Reason::DiskSpaceLow));
        self.refused += u64::from(is_refused);
        self.clients.on_reply(command, reply);
    }

    fn check_run(&self, node: &Node) -> Result<Counters, Violation> {
        let registry = settle::settle(&node.registry, &self.limits)?;
        let mut counters = history::check(&registry, &self.definitions, &self.clients.abandoned)?;
        counters.extend((self.refused > 0).then_some((REFUSED_AT_WATERMARK, self.refused)));
        Ok(counters)
    }
}

impl Extension for Relations {
    fn new_machine(&self) -> Box<dyn ExtensionMachine> {
        self.node(Registry::with_limits(self.limits.clone()))
    }

    fn new_machine_on_disk(
        &self,
        store: MemoryStore,
        cache_bytes: u64,
    ) -> Option<Box<dyn ExtensionMachine>> {
        Some(self.node(Registry::with_store(store, cache_bytes, self.limits.clone())))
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
        let can_define = limits.max_pending_bytes > DEFINITION_BYTES;
        can_define.then(|| encode(&self.clients.next_command(&self.definitions, rng)))
    }

    fn on_call(&mut self, _: ClientId, _: &Bytes, _: &mut History) {}

    fn on_reply(
        &mut self,
        _: ClientId,
        append: &Append,
        reply: &Bytes,
        _: &mut History,
    ) -> Result<(), Violation> {
        let command = decode(append.command.as_ref().expect("a reply has a command"));
        self.note_reply(&command, decode(reply));
        Ok(())
    }

    fn on_applied(&mut self, machine: &dyn ExtensionMachine) -> Result<(), Violation> {
        let node = downcast(machine);
        self.clients.learn(node.open_children.take());
        node.violation.take().map_or(Ok(()), Err)
    }

    fn counters(&self) -> Counters {
        self.counters.borrow().clone().unwrap_or_default()
    }

    fn check_final(
        &self,
        _: ClientId,
        _: u64,
        machine: &dyn ExtensionMachine,
    ) -> Result<(), Violation> {
        if self.counters.borrow().is_none() {
            self.counters.replace(Some(self.check_run(downcast(machine))?));
        }
        Ok(())
    }
}

fn downcast(machine: &dyn ExtensionMachine) -> &Node {
    (machine as &dyn Any).downcast_ref().expect("`new_machine` created it")
}

fn encode(value: &impl Codec) -> Bytes {
    let mut encoded = Vec::new();
    value.encode(&mut encoded);
    encoded.into()
}

fn decode<T: Codec>(bytes: &Bytes) -> T {
    T::decode(bytes).expect("every encoded command and reply decodes")
}

#[cfg(test)]
mod tests {
    use quorate_raft::types::EntryId;
    use quorate_replica::state_machine::Context;

    use super::*;

    fn run_without_cluster(seed: u64) -> Result<Counters, Violation> {
        let rng = &mut Rng::new(seed);
        let mut relations = Relations::new(seed);
        let mut machine = relations.new_machine();
        let mut now_ms = 1_000;
        for index in 1..800 {
            now_ms += rng.below(30);
            let context = Context::new(EntryId::new(1, index), now_ms);
            if machine.wake_at_ms().is_some_and(|at_ms| at_ms <= now_ms) && rng.chance(600) {
                machine.wake(&context);
            } else {
                let command = relations.clients.next_command(&relations.definitions, rng);
                let reply = machine.apply(&context, &encode(&command));
                relations.note_reply(&command, decode(&reply));
            }
            relations.on_applied(&*machine)?;
        }
        relations.check_run(downcast(&*machine))
    }

    /// Without a cluster, many more definitions fit into a test. `MODEL_SEEDS` sets their number.
    #[test]
    fn one_registry_keeps_the_promises_and_every_counter_is_hit() {
        let seeds = std::env::var("MODEL_SEEDS").map_or(32, |seeds| seeds.parse().unwrap());
        let mut missing = COUNTERS.to_vec();
        for seed in 1..=seeds {
            let counters =
                run_without_cluster(seed).unwrap_or_else(|it| panic!("seed {seed}: {it}"));
            missing.retain(|name| !counters.contains_key(name));
        }
        assert_eq!(missing, [""; 0]);
    }
}
