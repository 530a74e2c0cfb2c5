//! `quorate check --run`: simulates one instance without a cluster.

use quorate::{Context, EntryId, Index, StateMachine, Term};
use quorate_api::status_codes::Exit;
use quorate_machine::{Command, Definition, ProposeCommand, Registry, Reply, Trigger};
use serde::Serialize;
use serde_json::{Map, Value};

use crate::error::CliError;
use crate::options::json_object;
use crate::output::{Output, OutputFormat};

/// The id of the temporary instance that `check --run` creates.
const ID: &str = "simulated";

/// A row of the output of `check --run`: a step and the instance after it. `state` is `None` if the
/// instance does not exist.
#[derive(Serialize)]
struct StepResult {
    step: String,
    outcome: String,
    state: Option<String>,
    revision: Option<u64>,
    context: Option<Map<String, Value>>,
}

/// A local state machine with one instance and a simulated clock.
struct Simulation<'a> {
    registry: Registry,
    machine: &'a str,
    index: u64,
    now_ms: u64,
    /// The user that sends the next simulated event, such as `ann` in the step `ann: ship`.
    actor: Option<String>,
}

/// Simulates one instance of `definition` without a cluster. `steps` is the value of `--run`: a
/// list of events and waiting times. Prints the state of the instance after each step.
///
/// A rejected event changes nothing, and the simulation continues. The function then returns an
/// error at the end.
pub(super) fn run(
    output: &mut Output,
    definition: &Definition,
    context: Option<String>,
    steps: &str,
) -> Result<Exit, CliError> {
    let mut simulation = Simulation {
        registry: Registry::new(),
        machine: definition.name(),
        index: 0,
        now_ms: 0,
        actor: None,
    };
    let (canonical_json, hash) = (definition.canonical_json().to_owned(), definition.hash());
    simulation.apply(Command::Define { canonical_json, hash });
    let create =
        Command::Create { machine: simulation.machine.to_owned(), id: ID.to_owned(), context };
    let mut rows = Vec::new();
    let mut rejected = simulation.play("(new)", create, &mut rows);
    for step in split(steps) {
        if let Some(later) = step.strip_prefix('+') {
            let later = humantime::parse_duration(later).map_err(|error| {
                CliError::usage(format!("--run: {step:?} is not a valid duration: {error}"))
                    .hint("for example: +30m")
            })?;
            simulation.wait(step, u64::try_from(later.as_millis()).unwrap_or(u64::MAX), &mut rows);
            continue;
        }
        let (actor, proposal) = match step.split_once(": ") {
            Some((actor, proposal)) if !actor.contains('{') => {
                (Some(actor.to_owned()), proposal.trim())
            }
            _ => (None, step),
        };
        simulation.actor = actor;
        let (event, data) = proposal
            .split_once(' ')
            .map_or((proposal, None), |(event, data)| (event, Some(data.trim())));
        if let Some(data) = data {
            json_object(&format!("--run: {event}"), data)?;
        }
        let proposal = ProposeCommand {
            machine: simulation.machine.to_owned(),
            id: ID.to_owned(),
            trigger: Trigger::Event(event.to_owned()),
            data: data.map(str::to_owned),
            expect: Default::default(),
            roles: None,
            create: None,
        };
        let name = step.strip_suffix(data.unwrap_or_default()).unwrap_or(step).trim();
        let reason = simulation.play(name, Command::Propose(proposal), &mut rows);
        rejected = rejected.or(reason);
    }
    match output.format {
        OutputFormat::Json => output.value(&rows)?,
        OutputFormat::Jsonl => rows.iter().try_for_each(|row| output.value(row))?,
        OutputFormat::Table => {
            let rows = rows.into_iter().map(StepResult::row).collect();
            output.table(&["STEP", "OUTCOME", "STATE", "REVISION", "CONTEXT"], rows)?;
        }
    }
    match rejected {
        Some(reason) => Err(CliError::new(Exit::Rejected, reason)),
        None => Ok(Exit::Ok),
    }
}

impl Simulation<'_> {
    fn next_entry(&mut self) -> Context {
        self.index += 1;
        Context::new(EntryId { term: Term(1), index: Index(self.index) }, self.now_ms)
            .with_actor(self.actor.clone())
            .with_level(self.registry.max_feature_level())
    }

    fn apply(&mut self, command: Command) -> Reply {
        let context = self.next_entry();
        self.registry.apply(&context, command)
    }

    /// Applies a command. Returns the reason if it is rejected.
    fn play(&mut self, step: &str, command: Command, rows: &mut Vec<StepResult>) -> Option<String> {
        let reply = self.apply(command);
        if let Reply::Rejected(rejected) = &reply {
            let code = rejected.reason.code().as_str();
            rows.push(self.row(step, format!("rejected: {code}")));
            return Some(format!("{code}: {}", rejected.reason));
        }
        let outcome = if matches!(reply, Reply::Ignored(_)) { "ignored" } else { "done" };
        rows.push(self.row(step, outcome.to_owned()));
        None
    }

    /// Advances the simulated clock by `later_ms`. Adds a row for each timeout that expires
    /// meanwhile.
    fn wait(&mut self, step: &str, later_ms: u64, rows: &mut Vec<StepResult>) {
        let until_ms = self.now_ms.saturating_add(later_ms);
        while let Some(at_ms) = self.registry.wake_at_ms().filter(|at_ms| *at_ms <= until_ms) {
            self.now_ms = at_ms;
            let context = self.next_entry();
            self.registry.wake(&context);
            rows.push(self.row(step, "timed out".to_owned()));
            if rows.len() > MAX_ROWS {
                break;
            }
        }
        self.now_ms = until_ms;
    }

    fn row(&self, step: &str, outcome: String) -> StepResult {
        let (step, instance) = (step.to_owned(), self.registry.instance(self.machine, ID).ok());
        let Some(instance) = instance else {
            return StepResult { step, outcome, state: None, revision: None, context: None };
        };
        let (revision, context) = (Some(instance.revision), Some(instance.context));
        StepResult { step, outcome, state: Some(instance.state), revision, context }
    }
}

impl StepResult {
    fn row(self) -> Vec<String> {
        let StepResult { step, outcome, state, revision, context } = self;
        let revision = revision.map(|revision| revision.to_string()).unwrap_or_default();
        let context = context.map(|context| Value::Object(context).to_string()).unwrap_or_default();
        vec![step, outcome, state.unwrap_or_else(|| "(no instance)".to_owned()), revision, context]
    }
}

/// Splits the value of `--run` into steps at each comma that is outside of braces.
fn split(steps: &str) -> Vec<&str> {
    let (mut depth, mut begin, mut all) = (0_i32, 0, Vec::new());
    for (at, c) in steps.char_indices() {
        match c {
            '{' => depth += 1,
            '}' => depth -= 1,
            ',' if depth == 0 => {
                all.push(steps[begin..at].trim());
                begin = at + 1;
            }
            _ => {}
        }
    }
    all.push(steps[begin..].trim());
    all.retain(|step| !step.is_empty());
    all
}

/// Bounds the output when the timeouts of two states lead to each other.
const MAX_ROWS: usize = 1_000;
