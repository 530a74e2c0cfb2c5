//! Machines in a real registry in memory, with a simulated clock. The `simulate` operation and
//! the commands `check --run`, `test` and `import --dry-run` use it instead of a cluster.

mod play;
mod run;
mod step;
mod worker;

use std::collections::BTreeMap;

use crate::instance::Import;
use quorate_api::batch::Mutation;
use quorate_api::instance::Instance;
use quorate_api::outcome::{Outcome, Rejection, RejectionCode};
use quorate_api::stream::{Append, StreamRecord};
use quorate_definition::Definition;
use quorate_raft::types::{EntryId, Index, Term};
use quorate_replica::state_machine::{Context, StateMachine};
use serde_json::Value;

pub use self::play::{Observer, Played};
pub use self::run::{SimulationError, simulate};
pub use self::step::{Action, DEFAULT_ID, Step, parse_delay_ms, parse_time_ms};
pub use self::worker::{Failure, TaskAction, Worked, describe_tasks};
use crate::chart::Trigger;
use crate::error::CheckError;
use crate::instance::ProposeCommand;
use crate::limits::Limits;
use crate::state::{Command, Registry, Reply};
use crate::stream::StreamStart;
use crate::time_zone::TimeZones;

/// The time at which a simulation starts by default: 2026-01-01T00:00:00Z.
pub const START_MS: u64 = 1_767_225_600_000;

/// The identity and the roles of a simulated caller. The default has no name and every role.
#[derive(Clone, Default, Debug)]
pub struct Caller {
    /// The value of `actor` in expressions.
    pub actor: Option<String>,
    /// The roles for the machine. `None`: every role.
    pub roles: Option<Vec<String>>,
}

/// A registry, and a clock that only the caller advances.
#[derive(Debug)]
pub struct Simulation {
    /// The registry that holds the simulated machines and their instances.
    pub registry: Registry,
    /// The name of the machine that the methods act on.
    pub machine: String,
    /// The index of the last simulated log entry.
    pub index: u64,
    /// The simulated time, in milliseconds since the Unix epoch.
    pub now_ms: u64,
}

impl Simulation {
    /// Creates a registry that has `definition`, with the clock at `now_ms`.
    pub fn new(definition: &Definition, now_ms: u64) -> Simulation {
        let machine = definition.name().to_owned();
        // Retry blocked work immediately, because the simulated clock does not advance by itself.
        let registry = Registry::with_limits(Limits { retry_pause_ms: 0, ..Limits::default() });
        let mut simulation = Simulation { registry, machine, index: 0, now_ms };
        simulation.define(definition);
        simulation
    }

    /// Adds another machine to the simulation, such as a machine that is invoked as a child.
    pub fn define(&mut self, definition: &Definition) {
        if definition.uses_time_zones() {
            self.apply(Command::UpdateTimeZones(TimeZones::bundled()), None);
        }
        self.apply(Command::force_define(definition), None);
    }

    /// Applies a command as the next log entry.
    pub fn apply(&mut self, command: Command, actor: Option<String>) -> Reply {
        let context = self.next_entry().with_actor(actor);
        self.registry.apply(&context, command)
    }

    /// Applies a creation, a proposal or an append to the simulated machine.
    pub fn mutate(&mut self, mutation: Mutation, Caller { actor, roles }: Caller) -> Outcome {
        let command = match self.command(mutation, roles) {
            Ok(command) => command,
            // Build the rejection here, because the registry's reply would omit the error message.
            Err(error) => {
                let rejection = Rejection::new(RejectionCode::PayloadInvalid, error.to_string());
                return Outcome::Rejected(rejection);
            }
        };
        #[expect(clippy::wildcard_enum_match_arm, reason = "these commands have no other replies")]
        match self.apply(command, actor) {
            Reply::Created(created) => Outcome::Created(created.into()),
            Reply::Committed(committed) => Outcome::Committed(committed.into()),
            Reply::Ignored(ignored) => Outcome::Ignored(ignored.into()),
            Reply::Deferred(deferred) => Outcome::Deferred(deferred.into()),
            Reply::Appended(appended) => Outcome::Appended(appended),
            Reply::Rejected(rejected) => Outcome::Rejected(self.registry.describe(rejected)),
            other => unreachable!("{other:?} in reply to a mutation"),
        }
    }

    /// Advances the clock to the next timer and fires it. If no timer is due by `until_ms`,
    /// advances the clock to `until_ms`. Returns whether a timer was due.
    pub fn advance(&mut self, until_ms: u64) -> bool {
        let due_ms = self.registry.wake_at_ms().filter(|at_ms| *at_ms <= until_ms);
        self.now_ms = self.now_ms.max(due_ms.unwrap_or(until_ms));
        if due_ms.is_some() {
            let context = self.next_entry();
            self.registry.wake(&context);
        }
        due_ms.is_some()
    }

    /// Returns an instance of the simulated machine, if it exists.
    pub fn instance(&self, id: &str) -> Option<Instance> {
        self.registry.instance(&self.machine, id).ok()
    }

    /// Returns the retained records of each stream of an instance, by stream name. `from` maps a
    /// stream name to the first offset to read. The map is empty if the instance does not exist.
    pub fn streams(
        &self,
        id: &str,
        from: impl Fn(&str) -> u64,
    ) -> BTreeMap<String, Vec<StreamRecord>> {
        let mut streams = BTreeMap::new();
        for (name, extent) in self.instance(id).map(|it| it.streams).unwrap_or_default() {
            let mut records = Vec::new();
            let mut start = StreamStart::Offset(from(&name).max(extent.first_offset));
            while let Ok(page) =
                self.registry.read_stream(&self.machine, id, &name, start, usize::MAX)
            {
                records.extend(page.records);
                if !page.more {
                    break;
                }
                start = StreamStart::After(page.cursor);
            }
            streams.insert(name, records);
        }
        streams
    }

    fn command(
        &self,
        mut mutation: Mutation,
        roles: Option<Vec<String>>,
    ) -> Result<Command, CheckError> {
        let import = Import::take_from(&mut mutation)?;
        let Mutation { id, event, to, context, data, .. } = mutation;
        let [context, data] = [context, data].map(|it| it.map(|it| Value::Object(it).to_string()));
        let machine = self.machine.clone();
        let command = if let Some(stream) = mutation.stream {
            let items = mutation.items.unwrap_or_default();
            let body = Append { items, lease: mutation.lease, records: mutation.records };
            let mut command = Command::append(machine, id, stream, body)?;
            if let Command::Append(append) = &mut command {
                append.roles = roles;
            }
            command
        } else if let Some(trigger) = event.map(Trigger::Event).or(to.map(Trigger::State)) {
            let expect = Default::default();
            let proposal =
                ProposeCommand { machine, id, trigger, data, expect, roles, create: None };
            Command::Propose(proposal)
        } else {
            Command::creation(machine, id, context, import)
        };
        command.check()?;
        Ok(command)
    }

    fn next_entry(&mut self) -> Context {
        self.index += 1;
        Context::new(EntryId { term: Term(1), index: Index(self.index) }, self.now_ms)
            .with_level(self.registry.max_feature_level())
    }
}
