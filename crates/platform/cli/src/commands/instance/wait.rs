//! `quorate wait`, and `--wait` after a write: waits until an instance reaches a state.

use std::time::Duration;

use quorate_api::feed::{Position, Start};
use quorate_api::status_codes::Exit;
use quorate_api::wait::{Arrival, WaitOutcome};
use quorate_client::request::Wait;
use quorate_client::{Accepted, Client};
use serde::Serialize;
use serde_json::{Map, Value};

use crate::commands::incident::describe::describe_incident;
use crate::context::Context;
use crate::error::CliError;
use crate::options::duration;
use crate::output::stderr::note;
use crate::target::Target;

#[derive(clap::Args, Debug)]
pub(crate) struct WaitArgs {
    /// The instance
    #[arg(value_name = "MACHINE/ID")]
    target: String,
    #[command(flatten)]
    goal: Goal,
    /// Also count the changes since this position in the feed, or since this UTC time
    #[arg(long, value_name = "START")]
    from: Option<Start>,
}

/// The flags with which a write also waits for its instance.
#[derive(clap::Args, Debug)]
#[command(group = clap::ArgGroup::new("goal")
    .args(["states", "max_wait", "ignore_incidents"]).multiple(true).requires("wait"))]
pub(super) struct AndWaitArgs {
    /// Then wait until the instance reaches a state, and exit like `quorate wait`
    #[arg(long)]
    pub(super) wait: bool,
    #[command(flatten)]
    goal: Goal,
}

/// What ends a wait.
#[derive(clap::Args, Debug)]
struct Goal {
    /// The states to wait for, separated by commas [default: any final state without an error]
    #[arg(long = "state", value_name = "STATE,...", value_delimiter = ',')]
    states: Vec<String>,
    /// Time out after this long, e.g. 5m [default: no limit]
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    max_wait: Option<Duration>,
    /// Keep waiting if the instance or one of its descendants has an incident
    #[arg(long)]
    ignore_incidents: bool,
}

/// The output of a write with `--wait`.
#[derive(Serialize)]
struct Waited<'a, W> {
    /// `None` if the wait has failed.
    #[serde(flatten)]
    outcome: Option<&'a WaitOutcome>,
    write: W,
}

impl Goal {
    fn request(&self, client: &Client, target: &Target) -> Wait<String, Map<String, Value>> {
        let mut request = client.wait(&target.machine, &target.id);
        for state in &self.states {
            request = request.state(state);
        }
        if self.ignore_incidents {
            request = request.ignore_incidents();
        }
        request.max_wait(self.max_wait.unwrap_or(Duration::MAX))
    }

    /// Names the command that continues this wait.
    fn resume_hint(&self, target: &str, position: Position) -> String {
        let mut command = format!("quorate wait {target} --from {position}");
        if !self.states.is_empty() {
            command += &format!(" --state {}", self.states.join(","));
        }
        if self.ignore_incidents {
            command += " --ignore-incidents";
        }
        format!("to continue without missing a change, run `{command}`")
    }
}

pub(crate) async fn run(context: &mut Context, args: WaitArgs) -> Result<Exit, CliError> {
    let target = Target::parse(&args.target)?;
    let mut request = args.goal.request(&context.client, &target);
    if let Some(from) = args.from {
        request = request.from(from);
    }
    let outcome = request.await.map_err(|error| CliError::from_read(error, &target.machine))?;
    if !context.output.is_table() {
        context.output.value(&outcome)?;
    } else if let WaitOutcome::Reached(arrival) | WaitOutcome::Ended(arrival) = &outcome {
        print_arrival(context, &args.target, arrival)?;
    }
    conclude(&args.target, &outcome, |position| args.goal.resume_hint(&args.target, position))
}

/// Waits for the result of a write. The caller has printed its table; in the other formats, `write` is
/// printed here, as a part of the one result.
pub(super) async fn after_write(
    context: &mut Context,
    args: &AndWaitArgs,
    target: &Target,
    write: impl Serialize,
    accepted: &Accepted,
) -> Result<Exit, CliError> {
    let name = format!("{}/{}", target.machine, target.id);
    let result = args.goal.request(&context.client, target).after(accepted).await;
    let shown = if !context.output.is_table() {
        context.output.value(&Waited { outcome: result.as_ref().ok(), write })
    } else if let Ok(WaitOutcome::Reached(arrival) | WaitOutcome::Ended(arrival)) = &result {
        context.output.line("").and_then(|()| print_arrival(context, &name, arrival))
    } else {
        Ok(())
    };
    shown.map_err(CliError::after_applied)?;
    let outcome = result.map_err(|error| {
        CliError::from_read(error, &target.machine).context("the wait has failed").after_applied()
    })?;
    conclude(&name, &outcome, |position| {
        // `quorate wait` could mistake the result of an earlier event for that of this one.
        if matches!(accepted, Accepted::Deferred(_)) {
            "to continue, repeat the command with the same --key".to_owned()
        } else {
            args.goal.resume_hint(&name, position)
        }
    })
}

fn print_arrival(context: &mut Context, target: &str, arrival: &Arrival) -> Result<(), CliError> {
    let values = Value::Object(arrival.context.clone()).to_string();
    let mut header = vec!["INSTANCE", "STATE", "REVISION", "CONTEXT"];
    let mut row =
        vec![target.to_owned(), arrival.state.clone(), arrival.revision.to_string(), values];
    if let Some(output) = &arrival.output {
        header.push("OUTPUT");
        row.push(Value::Object(output.clone()).to_string());
    }
    context.output.table(&header, vec![row])
}

/// Every outcome but `Reached` is an error, with an exit code of its own.
fn conclude(
    target: &str,
    outcome: &WaitOutcome,
    resume_hint: impl FnOnce(Position) -> String,
) -> Result<Exit, CliError> {
    let failure = |message| CliError::new(outcome.status_codes().exit, message);
    Err(match outcome {
        WaitOutcome::Reached(_) => return Ok(Exit::Ok),
        WaitOutcome::Ended(Arrival { state, error: Some(error), .. }) => failure(format!(
            "{target} has failed in state {state}: {}: {}",
            error.code, error.message
        )),
        WaitOutcome::Ended(arrival) => {
            failure(format!("{target} has ended in the final state {}", arrival.state))
        }
        WaitOutcome::Deleted { state } => failure(format!("{target} was deleted in state {state}")),
        WaitOutcome::Incident { state, incidents } => {
            for incident in incidents {
                note(&format!("incident {}", describe_incident(incident)));
            }
            failure(format!("{target} has an incident in state {state}"))
                .hint("see `quorate incident --help`, or add --ignore-incidents to keep waiting")
        }
        WaitOutcome::TimedOut { position } => {
            failure(format!("timed out waiting for {target}")).hint(resume_hint(*position))
        }
    })
}
