//! `quorate wait`: waits until an instance reaches a state.

use std::time::Duration;

use quorate_api::feed::Start;
use quorate_api::status_codes::Exit;
use quorate_api::wait::WaitOutcome;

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
    /// The states to wait for, separated by commas [default: any final state]
    #[arg(long = "state", value_name = "STATE,...", value_delimiter = ',')]
    states: Vec<String>,
    /// Give up after this long, e.g. 5m [default: no limit]
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    max_wait: Option<Duration>,
    /// Also count the changes since this position in the feed, or since this UTC time
    #[arg(long, value_name = "START")]
    from: Option<Start>,
    /// Keep waiting if the instance or one of its descendants has an incident
    #[arg(long)]
    ignore_incidents: bool,
}

pub(crate) async fn run(context: &mut Context, args: WaitArgs) -> Result<Exit, CliError> {
    let WaitArgs { target, states, max_wait, from, ignore_incidents } = args;
    let Target { machine, id } = Target::parse(&target)?;
    let mut request =
        context.client.wait(&machine, &id).max_wait(max_wait.unwrap_or(Duration::MAX));
    for state in states {
        request = request.state(state);
    }
    if let Some(from) = from {
        request = request.from(from);
    }
    if ignore_incidents {
        request = request.ignore_incidents();
    }
    let outcome = request.await.map_err(|error| CliError::from_read(error, &machine))?;
    if !context.output.is_table() {
        context.output.value(&outcome)?;
    } else if let WaitOutcome::Reached(arrival) | WaitOutcome::Ended(arrival) = &outcome {
        let values = serde_json::Value::Object(arrival.context.clone()).to_string();
        let row = vec![target.clone(), arrival.state.clone(), arrival.revision.to_string(), values];
        context.output.table(&["INSTANCE", "STATE", "REVISION", "CONTEXT"], vec![row])?;
    }
    let failure = |message| CliError::new(outcome.status_codes().exit, message);
    Err(match &outcome {
        WaitOutcome::Reached(_) => return Ok(Exit::Ok),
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
        WaitOutcome::TimedOut { position } => failure(format!("timed out waiting for {target}"))
            .hint(format!("to go on without missing a change, add --from {position}")),
    })
}
