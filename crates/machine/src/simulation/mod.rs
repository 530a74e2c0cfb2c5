//! Machines in a real registry in memory, with a simulated clock. The `simulate` operation and
//! the commands `check --run`, `test` and `import --dry-run` use it instead of a cluster.

mod run;
mod worker;

use quorate_api::batch::Mutation;
use quorate_api::instance::Instance;
use quorate_api::outcome::{Outcome, Rejection, RejectionCode};
use quorate_definition::Definition;
use quorate_raft::types::{EntryId, Index, Term};
use quorate_replica::state_machine::{Context, StateMachine};
use serde_json::Value;

pub use self::run::{SimulationError, simulate};
pub use self::worker::{Failure, TaskAction, Worked, describe_tasks};
use crate::chart::Trigger;
use crate::instance::ProposeCommand;
use crate::limits::Limits;
use crate::state::{Command, Registry, Reply};
use crate::time_zone::TimeZones;

/// The time at which a simulation starts by default: 2026-01-01T00:00:00Z.
pub const START_MS: u64 = 1_767_225_600_000;

/// Who proposes. By default, an unnamed caller with every role.
#[derive(Default, Debug)]
pub struct Caller {
    /// The value of `actor` in expressions.
    pub actor: Option<String>,
    /// The roles for the machine. `None`: every role.
    pub roles: Option<Vec<String>>,
}

/// A registry, and a clock that only the caller advances.
#[derive(Debug)]
pub struct Simulation {
    /// The state.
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
        // Waiting work must go on as soon as it can, although the clock stands still.
        let registry = Registry::with_limits(Limits { retry_pause_ms: 0, ..Limits::default() });
        let mut simulation = Simulation { registry, machine, index: 0, now_ms };
        simulation.define(definition);
        simulation
    }

    /// Adds another machine, such as that of a child.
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

    /// Applies a creation or a proposal to the simulated machine, whichever `mutation` names.
    pub fn mutate(&mut self, mutation: Mutation, Caller { actor, roles }: Caller) -> Outcome {
        let Mutation { id, event, to, context, data, state, imported, original_time_ms, .. } =
            mutation;
        let [context, data] = [context, data].map(|it| it.map(|it| Value::Object(it).to_string()));
        let machine = self.machine.clone();
        let command = match event.map(Trigger::Event).or(to.map(Trigger::State)) {
            None => Command::creation(machine, id, context, state, original_time_ms),
            Some(trigger) => {
                let expect = Default::default();
                let create = None;
                let proposal = ProposeCommand { machine, id, trigger, data, expect, roles, create };
                Command::proposal(proposal, original_time_ms)
            }
        };
        let command = command.imported_if(imported);
        if let Err(error) = command.check() {
            // The registry would reject it too, but without the details.
            let rejection = Rejection::new(RejectionCode::PayloadInvalid, error.to_string());
            return Outcome::Rejected(rejection);
        }
        #[expect(clippy::wildcard_enum_match_arm, reason = "these commands have no other replies")]
        match self.apply(command, actor) {
            Reply::Created(created) => Outcome::Created(created.into()),
            Reply::Committed(committed) => Outcome::Committed(committed.into()),
            Reply::Ignored(ignored) => Outcome::Ignored(ignored.into()),
            Reply::Deferred(deferred) => Outcome::Deferred(deferred.into()),
            Reply::Rejected(rejected) => Outcome::Rejected(self.registry.describe(rejected)),
            other => unreachable!("{other:?} in reply to a creation or a proposal"),
        }
    }

    /// Advances the clock to the next timer and fires it, or to `until_ms` if none is due by then.
    /// Returns whether it has stopped at a timer.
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

    fn next_entry(&mut self) -> Context {
        self.index += 1;
        Context::new(EntryId { term: Term(1), index: Index(self.index) }, self.now_ms)
            .with_level(self.registry.max_feature_level())
    }
}
