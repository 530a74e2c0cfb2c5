//! The commands `take`, `transact` and `delete`.

use std::time::Duration;

use quorate_api::meaning::Exit;
use quorate_api::take::{Take, TakeOutcome};

use crate::commands::instance::write::{WriteArgs, report_rejection, with_key};
use crate::context::Context;
use crate::error::CliError;
use crate::options::{duration, json_object};
use crate::output::stderr::note;

#[derive(clap::Args, Debug)]
pub(crate) struct TakeArgs {
    /// The name of the state machine
    machine: String,
    /// The state from which to take an instance
    #[arg(long)]
    state: String,
    /// The event to propose to the instance
    event: String,
    /// Take an instance only if it meets this condition, for example 'ctx.region == "eu"'
    #[arg(long = "where", value_name = "CONDITION")]
    condition: Option<String>,
    /// The data of the event: a JSON object
    #[arg(long, value_name = "JSON")]
    data: Option<String>,
    /// If no instance is available to take, wait up to this long for one (such as 30s)
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    wait: Option<Duration>,
    #[command(flatten)]
    write: WriteArgs,
}

pub(crate) async fn run(context: &mut Context, args: TakeArgs) -> Result<Exit, CliError> {
    let TakeArgs { machine, state, event, condition, data, wait, write } = args;
    let data = data.as_deref().map(|text| json_object("--data", text)).transpose()?;
    let (key, options) = write.options();
    let take = Take { state, event, condition, data };
    let outcome = match context.client.take(&machine, &take, wait.unwrap_or_default(), &options).await {
        Ok(outcome) => outcome,
        Err(error) => {
            return Err(with_key(context.explain(CliError::from_write(error), &machine).await, &key));
        }
    };
    if !context.output.is_table() {
        context.output.value(&outcome).map_err(CliError::after_applied)?;
    }
    match &outcome {
        TakeOutcome::Taken(taken) if context.output.is_table() => {
            let committed = &taken.committed;
            let row = vec![
                format!("{}/{}", taken.machine, taken.id),
                committed.to.clone(),
                committed.revision.to_string(),
                serde_json::Value::Object(taken.context.clone()).to_string(),
            ];
            let shown = context.output.table(&["INSTANCE", "STATE", "REVISION", "CONTEXT"], vec![row]);
            shown.map_err(CliError::after_applied)?;
        }
        TakeOutcome::Taken(_) => {}
        TakeOutcome::None { .. } => note(&format!("no instance in state {} can take this event", take.state)),
        TakeOutcome::Rejected(rejection) => report_rejection(rejection, None),
    }
    Ok(outcome.meaning().exit)
}
