//! The simulator workload for declared machines. Every append of a client also carries a command
//! for one of three machines:
//!
//! - `lifecycle`, whose history is checked for linearizability, and whose statistics are checked;
//! - `jobs`, which uses most features of the definition language and is compared with a reference
//!   model. In every third run it is a nested chart, with a model of its own;
//! - `versioned`, which is redefined again and again.

mod charts;
mod jobs;
mod leases;
mod lifecycle;
mod machine;
mod statistics;
mod versions;

use std::any::Any;
use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_machine::{Command, Registry, Reply, Trigger};
use quorate_replica::state_machine::Codec;
use quorate_sim::MemoryStore;
use quorate_sim::check::Violation;
use quorate_sim::check::linearizable::history::{History, Kind, Object, Output};
use quorate_sim::rng::Rng;
use quorate_sim::runner::profile::{Limits, Profile};
use quorate_sim::workload::extension::{Extension, ExtensionMachine, Formats};
use quorate_sim::workload::ledger::{Append, SHARED};
use quorate_sim::workload::recorder::extension_process;
use quorate_sim::workload::request::ClientId;
use quorate_sim::world::World;
use quorate_sim::world::trace::TraceMode;

pub use self::charts::COUNTERS;
use self::charts::Charts;
use self::jobs::{Jobs, is_job};
use self::leases::Held;
use self::lifecycle::LIFECYCLE;
use self::machine::{Observed, ObservedRegistry, limits};
use self::versions::{VERSIONED, Versions};

/// An upper bound on the size of a command that defines a machine.
const DEFINITION_BYTES: usize = 4096;
const ONE_TRANSITION_PER_WRITE: &str = "a declared machine makes one transition per write";

/// Builds a simulation whose clients also use declared machines.
pub fn world(seed: u64, profile: Profile, trace: TraceMode) -> World {
    let is_nested = seed.is_multiple_of(3);
    World::with_profile(seed, profile, trace).with_extension(DeclaredMachines {
        seed,
        is_nested,
        ..DeclaredMachines::default()
    })
}

#[derive(Debug, Default)]
struct DeclaredMachines {
    seed: u64,
    clients: BTreeMap<ClientId, ClientState>,
    /// Whether `charts` is the model of the machine `jobs`.
    is_nested: bool,
    jobs: Jobs,
    charts: Charts,
    versions: Versions,
    /// The object number of each instance in the history.
    instances: BTreeMap<String, u64>,
}

#[derive(Debug)]
struct ClientState {
    /// Whether appends to the client's own list drive its own `lifecycle` instance. Otherwise they
    /// carry job commands.
    has_lifecycle: bool,
    /// The last revision that the client has seen of the shared `lifecycle` instance.
    shared_revision: u64,
    /// The newest acknowledged version of `versioned` when the client built its current command.
    version_floor: u64,
    versions_rng: Rng,
    jobs_rng: Rng,
    leases: Held,
}

impl Extension for DeclaredMachines {
    fn new_machine(&self) -> Box<dyn ExtensionMachine> {
        Box::new(ObservedRegistry::new(Registry::with_limits(limits()), self.is_nested))
    }

    fn new_machine_on_disk(
        &self,
        store: MemoryStore,
        cache_bytes: u64,
    ) -> Option<Box<dyn ExtensionMachine>> {
        let registry = Registry::with_store(store, cache_bytes, limits());
        Some(Box::new(ObservedRegistry::new(registry, self.is_nested)))
    }

    fn formats(&self) -> Formats {
        Formats { command: format_command, reply: format_reply }
    }

    fn add_client(&mut self, client: ClientId, rng: &mut Rng) {
        let state = ClientState {
            has_lifecycle: rng.chance(400),
            shared_revision: 0,
            version_floor: 0,
            leases: Held::default(),
            versions_rng: Rng::stream(self.seed, &format!("versions of client {}", client.0)),
            jobs_rng: Rng::stream(self.seed, &format!("jobs of client {}", client.0)),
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
        let command = if append.client != SHARED {
            if state.has_lifecycle {
                lifecycle::own_command(client.to_string(), append.value)
            } else {
                let rng = &mut state.jobs_rng;
                let mut command = can_define.then(|| {
                    if self.is_nested {
                        self.charts.next_command(rng)
                    } else {
                        jobs::next_command(rng, &self.jobs)
                    }
                })?;
                state.leases.fence(&mut command, rng);
                command
            }
        } else if can_define && state.versions_rng.chance(300) {
            state.version_floor = self.versions.newest();
            if state.version_floor == 0 || state.versions_rng.chance(400) {
                versions::define(state.version_floor + 1)
            } else {
                let id = format!("{client}-number-{}", append.value & u64::from(u32::MAX));
                Command::Create { machine: VERSIONED.into(), id, context: None }
            }
        } else {
            lifecycle::shared_command(state.shared_revision, rng)
        };
        let mut encoded = Vec::new();
        command.encode(&mut encoded);
        Some(encoded.into())
    }

    fn on_call(&mut self, client: ClientId, command: &Bytes, history: &mut History) {
        let command = decode::<Command>(command);
        if let Some((id, call)) = lifecycle::call(&command).filter(|_| !is_job(&command)) {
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
        if is_job(&command) {
            // The reference model has checked the reply when it was applied.
            state.leases.on_reply(&reply);
        } else if is_versioned(&command) {
            self.versions.on_reply(state.version_floor, &reply)?;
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

    fn on_applied(&mut self, machine: &dyn ExtensionMachine) -> Result<(), Violation> {
        downcast(machine).observed.take().iter().try_for_each(|observed| match observed {
            Observed::Flat(observed) => self.jobs.on_applied(observed),
            Observed::Nested(observed) => self.charts.on_applied(observed),
        })
    }

    fn counters(&self) -> BTreeMap<&'static str, u64> {
        self.charts.counters.clone()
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

fn is_versioned(command: &Command) -> bool {
    matches!(command, Command::Define { .. })
        || matches!(command, Command::Create { machine, .. } if machine == VERSIONED)
}

fn format_command(bytes: &Bytes) -> String {
    let command = decode::<Command>(bytes);
    if let Command::Create { id, .. } = &command {
        format!("create {id}")
    } else if let Command::Propose(proposal) = &command {
        let (Trigger::Event(trigger) | Trigger::State(trigger) | Trigger::Force(trigger)) =
            &proposal.trigger;
        format!("{trigger} {}", proposal.id)
    } else if let Command::Define { .. } = &command {
        "define".into()
    } else {
        format!("{command:?}")
    }
}

fn format_reply(bytes: &Bytes) -> String {
    jobs::reply_text(&decode(bytes))
}
