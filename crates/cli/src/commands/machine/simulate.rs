//! `quorate check --run`: simulates one instance without a cluster.

use quorate_api::batch::Mutation;
use quorate_api::outcome::Outcome;
use quorate_api::status_codes::Exit;
use quorate_machine::Definition;
use quorate_machine::simulation::{Caller, START_MS, Simulation};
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

/// Simulates one instance of `definition` without a cluster. `steps` is the value of `--run`: a
/// list of events and waiting times. Prints the state of the instance after each step.
///
/// A rejected event changes nothing, and the simulation continues. The function then returns an
/// error at the end.
pub(super) fn run(
    output: &mut Output,
    definition: &Definition,
    context: Option<Map<String, Value>>,
    steps: &str,
) -> Result<Exit, CliError> {
    let mut simulation = Simulation::new(definition, START_MS);
    let create = Mutation { id: ID.to_owned(), context, ..Mutation::default() };
    let mut rows = Vec::new();
    let outcome = simulation.mutate(create, Caller::default());
    let mut rejected = report(&simulation, "(new)", outcome, &mut rows);
    for step in split(steps) {
        if let Some(later) = step.strip_prefix('+') {
            let later = humantime::parse_duration(later).map_err(|error| {
                CliError::usage(format!("--run: {step:?} is not a valid duration: {error}"))
                    .hint("for example: +30m")
            })?;
            wait(
                &mut simulation,
                step,
                u64::try_from(later.as_millis()).unwrap_or(u64::MAX),
                &mut rows,
            );
            continue;
        }
        let (actor, proposal) = match step.split_once(": ") {
            Some((actor, proposal)) if !actor.contains('{') => {
                (Some(actor.to_owned()), proposal.trim())
            }
            _ => (None, step),
        };
        let (event, data) = proposal.split_at(proposal.find('{').unwrap_or(proposal.len()));
        let name = step.strip_suffix(data).unwrap_or(step).trim();
        let data = (!data.is_empty()).then(|| json_object(&format!("--run: {name}"), data));
        let (id, event, data) = (ID.to_owned(), Some(event.trim().to_owned()), data.transpose()?);
        let proposal = Mutation { id, event, data, ..Mutation::default() };
        let outcome = simulation.mutate(proposal, Caller { actor, roles: None });
        rejected = rejected.or(report(&simulation, name, outcome, &mut rows));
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

/// Adds the row for an outcome. Returns the reason if it is a rejection.
fn report(
    simulation: &Simulation,
    step: &str,
    outcome: Outcome,
    rows: &mut Vec<StepResult>,
) -> Option<String> {
    let (outcome, reason) = match outcome {
        Outcome::Created(_) | Outcome::Committed(_) => ("done".to_owned(), None),
        Outcome::Ignored(_) => ("ignored".to_owned(), None),
        Outcome::Rejected(rejection) => {
            let code = rejection.code.as_str();
            (format!("rejected: {code}"), Some(format!("{code}: {}", rejection.detail)))
        }
    };
    rows.push(StepResult::of(simulation, step, outcome));
    reason
}

/// Advances the simulated clock by `later_ms`. Adds a row for each timer that fires meanwhile.
fn wait(simulation: &mut Simulation, step: &str, later_ms: u64, rows: &mut Vec<StepResult>) {
    let until_ms = simulation.now_ms.saturating_add(later_ms);
    while rows.len() <= MAX_ROWS && simulation.advance(until_ms) {
        rows.push(StepResult::of(simulation, step, "timed out".to_owned()));
    }
    simulation.now_ms = until_ms;
}

impl StepResult {
    fn of(simulation: &Simulation, step: &str, outcome: String) -> StepResult {
        let step = step.to_owned();
        let Some(instance) = simulation.instance(ID) else {
            return StepResult { step, outcome, state: None, revision: None, context: None };
        };
        let (revision, context) = (Some(instance.revision), Some(instance.context));
        StepResult { step, outcome, state: Some(instance.state), revision, context }
    }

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
