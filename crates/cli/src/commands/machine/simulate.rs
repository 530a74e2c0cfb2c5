//! `quorate check --run`: simulates one instance without a cluster.

use std::sync::Arc;

use quorate_api::batch::Mutation;
use quorate_api::outcome::{Outcome, Rejection};
use quorate_api::status_codes::Exit;
use quorate_api::task::Task;
use quorate_machine::Definition;
use quorate_machine::simulation::{Caller, START_MS, Simulation, TaskAction, describe_tasks};
use serde::Serialize;
use serde_json::{Map, Value};

use crate::commands::incident::describe::describe_incident;
use crate::error::CliError;
use crate::options::json_object;
use crate::output::{Output, OutputFormat};
use crate::scenario::incidents::open_incidents;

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
    #[serde(skip_serializing_if = "Vec::is_empty")]
    tasks: Vec<Task>,
}

/// Simulates one instance of `definition` without a cluster. `steps` is the value of `--run`: a
/// list of events, outcomes of tasks and waiting times. Prints the instance after each step.
///
/// A rejected event changes nothing, and the simulation continues. The function then returns an
/// error at the end, as it does if an incident is left.
pub(super) fn run(
    output: &mut Output,
    definition: &Definition,
    others: &[Arc<Definition>],
    context: Option<Map<String, Value>>,
    steps: &str,
) -> Result<Exit, CliError> {
    let mut simulation = Simulation::new(definition, START_MS);
    for other in others {
        simulation.define(other);
    }
    let mut run = Run { simulation, rows: Vec::new(), rejected: None };
    let create = Mutation { id: ID.to_owned(), context, ..Mutation::default() };
    run.mutate("(new)", create, Caller::default());
    for step in split(steps) {
        run.step(step)?;
    }
    let Run { simulation, rows, rejected } = run;
    match output.format {
        OutputFormat::Json => output.value(&rows)?,
        OutputFormat::Jsonl => rows.iter().try_for_each(|row| output.value(row))?,
        OutputFormat::Table => {
            let has_tasks = !definition.tasks().is_empty();
            let mut header = vec!["STEP", "OUTCOME", "STATE", "REVISION"];
            header.extend(has_tasks.then_some("TASKS"));
            header.push("CONTEXT");
            output.table(&header, rows.into_iter().map(|row| row.cells(has_tasks)).collect())?;
        }
    }
    let incidents = open_incidents(&simulation);
    match incidents.first().map(|it| format!("incident {}", describe_incident(it))).or(rejected) {
        Some(reason) => Err(CliError::new(Exit::Rejected, reason)),
        None => Ok(Exit::Ok),
    }
}

struct Run {
    simulation: Simulation,
    rows: Vec<StepResult>,
    /// The reason for the first rejection.
    rejected: Option<String>,
}

impl Run {
    fn step(&mut self, step: &str) -> Result<(), CliError> {
        if let Some(later) = step.strip_prefix('+') {
            let later = humantime::parse_duration(later).map_err(|error| {
                CliError::usage(format!("--run: {step:?} is not a valid duration: {error}"))
                    .hint("for example: +30m")
            })?;
            let later_ms = u64::try_from(later.as_millis()).unwrap_or(u64::MAX);
            self.wait(step, self.simulation.now_ms.saturating_add(later_ms));
            return Ok(());
        }
        let (name, data) = step.split_at(step.find('{').unwrap_or(step.len()));
        let name = name.trim();
        let data = (!data.is_empty()).then(|| json_object(&format!("--run: {name}"), data));
        let data = data.transpose()?;
        match name.split_once(':') {
            Some(("start", task)) if data.is_none() => self.work(name, task, TaskAction::Start),
            Some(("start", _)) => {
                return Err(CliError::usage(format!("--run: {name} takes no data")));
            }
            Some(("complete", task)) => self.work(name, task, TaskAction::Complete(data)),
            Some(("fail", task)) => {
                let failure = serde_json::from_value(data.unwrap_or_default().into())
                    .map_err(|error| CliError::usage(format!("--run: {name}: {error}")))?;
                self.work(name, task, TaskAction::Fail(failure));
            }
            _ => {
                let (actor, event) = name.split_once(": ").unzip();
                let event = Some(event.unwrap_or(name).trim().to_owned());
                let proposal = Mutation { id: ID.to_owned(), event, data, ..Mutation::default() };
                self.mutate(
                    name,
                    proposal,
                    Caller { actor: actor.map(str::to_owned), roles: None },
                );
            }
        }
        Ok(())
    }

    fn mutate(&mut self, step: &str, mutation: Mutation, caller: Caller) {
        match self.simulation.mutate(mutation, caller) {
            Outcome::Created(_) | Outcome::Committed(_) => self.add_row(step, "done"),
            Outcome::Ignored(_) => self.add_row(step, "ignored"),
            Outcome::Deferred(_) => self.add_row(step, "deferred"),
            Outcome::Rejected(rejection) => self.reject(step, &rejection),
        }
        self.wait(step, self.simulation.now_ms);
    }

    fn work(&mut self, step: &str, task: &str, action: TaskAction) {
        let task = task.trim();
        self.wait(step, self.simulation.task_ready_ms(ID, task, &action));
        match self.simulation.work(ID, task, action) {
            Ok(worked) => {
                self.add_row(step, worked.report.map_or("started", |it| it.result.as_str()))
            }
            Err(rejection) => self.reject(step, &rejection),
        }
        self.wait(step, self.simulation.now_ms);
    }

    /// Advances the clock to `until_ms`, and adds a row whenever that changes the instance.
    fn wait(&mut self, step: &str, until_ms: u64) {
        let mut before = self.simulation.instance(ID);
        while self.rows.len() <= MAX_ROWS && self.simulation.advance(until_ms) {
            let after = self.simulation.instance(ID);
            let deadline_ms = before.as_ref().and_then(|instance| instance.deadline_ms);
            if deadline_ms.is_some_and(|deadline_ms| deadline_ms <= self.simulation.now_ms) {
                self.add_row(step, "timed out");
            } else if after != before {
                self.add_row(step, "waited");
            }
            before = after;
        }
        self.simulation.now_ms = until_ms;
    }

    fn reject(&mut self, step: &str, rejection: &Rejection) {
        let code = rejection.code.as_str();
        self.add_row(step, &format!("rejected: {code}"));
        self.rejected.get_or_insert_with(|| format!("{code}: {}", rejection.detail));
    }

    fn add_row(&mut self, step: &str, outcome: &str) {
        let instance = self.simulation.instance(ID);
        self.rows.push(StepResult {
            step: step.to_owned(),
            outcome: outcome.to_owned(),
            state: instance.as_ref().map(|it| it.state.clone()),
            revision: instance.as_ref().map(|it| it.revision),
            context: instance.as_ref().map(|it| it.context.clone()),
            tasks: self.simulation.open_tasks(ID),
        });
    }
}

impl StepResult {
    fn cells(self, has_tasks: bool) -> Vec<String> {
        let StepResult { step, outcome, state, revision, context, tasks } = self;
        let state = state.unwrap_or_else(|| "(no instance)".to_owned());
        let revision = revision.map(|revision| revision.to_string()).unwrap_or_default();
        let mut cells = vec![step, outcome, state, revision];
        cells.extend(has_tasks.then(|| describe_tasks(&tasks)));
        cells.push(context.map(|context| Value::Object(context).to_string()).unwrap_or_default());
        cells
    }
}

/// Splits the value of `--run` into steps at each comma that is outside of braces.
fn split(steps: &str) -> Vec<&str> {
    let mut depth = 0_i32;
    let mut begin = 0;
    let mut all = Vec::new();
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
