//! The simulator workload for declared machines. Every append of a client also carries a command
//! for one of these:
//!
//! - the built-in machine `lifecycle`, whose history is checked for linearizability, and whose
//!   statistics are checked;
//! - two machines whose definitions are drawn from the seed. They are redefined and migrated during
//!   the run, and are compared with a reference model.

mod lifecycle;
mod machine;
mod random;
mod statistics;

use std::any::Any;
use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_machine::{Command, Registry, Reply, Trigger};
use quorate_raft::types::EntryId;
use quorate_replica::state_machine::{Codec, Context, StateMachine};
use quorate_sim::check::Violation;
use quorate_sim::check::linearizable::history::{History, Kind, Object, Output};
use quorate_sim::disk::SimStore;
use quorate_sim::rng::Rng;
use quorate_sim::runner::profile::{Limits, Profile};
use quorate_sim::workload::extension::{Extension, ExtensionMachine, Formats};
use quorate_sim::workload::ledger::{Append, SHARED};
use quorate_sim::workload::recorder::extension_process;
use quorate_sim::workload::request::ClientId;
use quorate_sim::world::World;
use quorate_sim::world::trace::TraceMode;

use self::lifecycle::LIFECYCLE;
use self::machine::{ObservedRegistry, Settings};
pub use self::random::COUNTERS;
use self::random::Generated;

/// An upper bound on the size of a command that defines a machine.
const DEFINITION_BYTES: usize = 64 << 10;
const ONE_TRANSITION_PER_WRITE: &str = "a declared machine makes one transition per write";

/// Builds a simulation whose clients also use declared machines.
pub fn world(seed: u64, profile: Profile, trace: TraceMode) -> World {
    World::with_profile(seed, profile, trace).with_extension(DeclaredMachines::new(seed))
}

/// Applies random commands to one registry, and returns the coverage counters.
///
/// # Errors
/// The first difference between the registry and the reference model.
pub fn run_without_cluster(seed: u64) -> Result<BTreeMap<&'static str, u64>, Violation> {
    let rng = &mut Rng::new(seed);
    let mut client = random::Client::new(Rng::stream(seed, "commands"));
    let mut machines = DeclaredMachines::new(seed);
    let mut machine = machines.new_machine();
    machine.tune(rng);
    let mut now_ms = 1_000;
    for index in 1..500 {
        let max_pause_ms = if rng.chance(30) { 2_000 } else { 60 };
        now_ms += rng.below(max_pause_ms);
        let context = Context::new(EntryId::new(1, index), now_ms).with_epoch(index / 128);
        if machine.wake_at_ms().is_some_and(|at_ms| at_ms <= now_ms) && rng.chance(400) {
            machine.wake(&context);
        } else {
            let command = machines.generated.next_command(&mut client);
            let mut encoded = Vec::new();
            command.encode(&mut encoded);
            client.on_reply(&decode(&machine.apply(&context, &encoded.into())));
        }
        machines.on_applied(&*machine)?;
    }
    Ok(machines.counters())
}

#[derive(Debug)]
struct DeclaredMachines {
    seed: u64,
    settings: Settings,
    clients: BTreeMap<ClientId, ClientState>,
    generated: Generated,
    /// The object number of each instance in the history.
    instances: BTreeMap<String, u64>,
}

#[derive(Debug)]
struct ClientState {
    /// Whether appends to the client's own list drive its own `lifecycle` instance. Otherwise they
    /// carry commands for generated machines.
    has_lifecycle: bool,
    /// The last revision that the client has seen of the shared `lifecycle` instance.
    shared_revision: u64,
    generated: random::Client,
}

impl DeclaredMachines {
    fn new(seed: u64) -> DeclaredMachines {
        let settings = Settings::draw(&mut Rng::stream(seed, "registry"));
        DeclaredMachines {
            seed,
            generated: Generated::new(seed, settings.limits.clone()),
            settings,
            clients: BTreeMap::new(),
            instances: BTreeMap::new(),
        }
    }

    fn observe(&self, mut registry: Registry) -> Box<dyn ExtensionMachine> {
        let observer = self.generated.observer(&mut registry);
        Box::new(ObservedRegistry::new(registry, observer, &self.settings))
    }
}

impl Extension for DeclaredMachines {
    fn new_machine(&self) -> Box<dyn ExtensionMachine> {
        self.observe(Registry::with_limits(self.settings.limits.clone()))
    }

    fn new_machine_on_disk(
        &self,
        store: SimStore,
        cache_bytes: u64,
    ) -> Option<Box<dyn ExtensionMachine>> {
        Some(self.observe(Registry::with_store(store, cache_bytes, self.settings.limits.clone())))
    }

    fn formats(&self) -> Formats {
        Formats { command: format_command, reply: format_reply }
    }

    fn add_client(&mut self, client: ClientId, rng: &mut Rng) {
        let state = ClientState {
            has_lifecycle: rng.chance(400),
            shared_revision: 0,
            generated: random::Client::new(Rng::stream(
                self.seed,
                &format!("commands of {client}"),
            )),
        };
        self.clients.insert(client, state);
    }

    fn command(
        &mut self,
        client: ClientId,
        append: &Append,
        limits: &Limits,
        rng: &mut Rng,
    ) -> Option<Bytes> {
        let state = self.clients.get_mut(&client).expect("every client was added");
        let can_define = limits.max_pending_bytes > DEFINITION_BYTES;
        let command = if append.client == SHARED {
            if can_define && rng.chance(300) {
                self.generated.next_command(&mut state.generated)
            } else {
                lifecycle::shared_command(state.shared_revision, rng)
            }
        } else if state.has_lifecycle {
            lifecycle::own_command(client.to_string(), append.value)
        } else {
            can_define.then(|| self.generated.next_command(&mut state.generated))?
        };
        let mut encoded = Vec::new();
        command.encode(&mut encoded);
        Some(encoded.into())
    }

    fn on_call(&mut self, client: ClientId, command: &Bytes, history: &mut History) {
        let command = decode::<Command>(command);
        if let Some((id, call)) =
            lifecycle::call(&command).filter(|_| lifecycle::is_target_of(&command))
        {
            let next = self.instances.len() as u64;
            let number = *self.instances.entry(id.clone()).or_insert(next);
            history.call(extension_process(client), Object { kind: Kind::Instance, number }, call);
        }
    }

    fn on_reply(
        &mut self,
        client: ClientId,
        append: &Append,
        reply: &Bytes,
        history: &mut History,
    ) -> Result<(), Violation> {
        let state = self.clients.get_mut(&client).expect("every client was added");
        let command = decode::<Command>(append.command.as_ref().expect("a reply has a command"));
        let reply = decode::<Reply>(reply);
        let output = lifecycle::output(&reply);
        if !lifecycle::is_target_of(&command) {
            // The reference model has checked the reply when it was applied.
            state.generated.on_reply(&reply);
        } else if append.client == SHARED {
            if let Output::Moved(instance) | Output::Rejected(Some(instance)) = &output {
                state.shared_revision = instance.revision;
            }
        } else if !matches!(&output, Output::Moved(instance) if instance.revision == append.value) {
            let what = format!("write {} of {client} got {reply:?}", append.value);
            return Err(Violation::safety(ONE_TRANSITION_PER_WRITE, what));
        }
        if history.is_open(extension_process(client)) {
            history.complete(extension_process(client), output);
        }
        Ok(())
    }

    fn redacted(&self, reply: &Bytes) -> Option<Bytes> {
        if !self.generated.has_purged() {
            return None;
        }
        // What a purge removes from a reply depends only on their order.
        let mut registry = Registry::with_limits(self.settings.limits.clone());
        let last = Context::new(EntryId::new(1, u32::MAX.into()), 1);
        let machine = LIFECYCLE.to_owned();
        let id = "any".to_owned();
        let purge = Command::Purge { machine, id, force: false, skip_undo: false, etag: None };
        registry.apply(&last, purge);
        self.observe(registry).redact(reply)
    }

    fn on_applied(&mut self, machine: &dyn ExtensionMachine) -> Result<(), Violation> {
        self.generated.check(&mut downcast(machine).observer.borrow_mut())
    }

    fn counters(&self) -> BTreeMap<&'static str, u64> {
        self.generated.counters()
    }

    fn check_final(
        &self,
        client: ClientId,
        len: u64,
        machine: &dyn ExtensionMachine,
    ) -> Result<(), Violation> {
        statistics::check(&downcast(machine).registry)?;
        let instance = downcast(machine).registry.instance(LIFECYCLE, &client.to_string());
        let revision = instance.map_or(0, |instance| instance.revision);
        if !self.clients[&client].has_lifecycle || revision == len {
            return Ok(());
        }
        Err(Violation::safety(
            ONE_TRANSITION_PER_WRITE,
            format!("{client} has {len} values and revision {revision}"),
        ))
    }
}

fn downcast(machine: &dyn ExtensionMachine) -> &ObservedRegistry {
    (machine as &dyn Any).downcast_ref().expect("`new_machine` created it")
}

/// # Panics
/// If the codec is broken, which fails the run.
fn decode<T: Codec>(bytes: &Bytes) -> T {
    T::decode(bytes).expect("every encoded command and reply decodes")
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

fn format_reply(bytes: &Bytes) -> String {
    random::reply_text(&decode(bytes))
}
