//! `quorate take`: claims the first instances in a state by proposing an event to them.

use std::time::Duration;

use quorate_api::status_codes::Exit;
use quorate_api::take::{Take, TakeOutcome, Taken};
use quorate_machine::MAX_TAKE;

use crate::commands::instance::write::{WriteArgs, report_rejection, with_key};
use crate::context::Context;
use crate::error::CliError;
use crate::options::{duration, json_object};
use crate::output::stderr::note;

#[derive(clap::Args, Debug)]
pub(crate) struct TakeArgs {
    /// The machine name
    machine: String,
    /// The state to take an instance from
    #[arg(long)]
    state: String,
    /// The event to propose
    event: String,
    /// Only take an instance that matches this condition, e.g. 'ctx.region == "eu"'
    #[arg(long = "where", value_name = "CONDITION")]
    condition: Option<String>,
    /// Event data as a JSON object
    #[arg(long, value_name = "JSON")]
    data: Option<String>,
    /// Take up to this many instances, at most 100 [default: 1]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=i64::from(MAX_TAKE)))]
    max: Option<u32>,
    /// Wait up to this long for an instance, e.g. 30s
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    wait: Option<Duration>,
    #[command(flatten)]
    write: WriteArgs,
}

pub(crate) async fn run(context: &mut Context, args: TakeArgs) -> Result<Exit, CliError> {
    let TakeArgs { machine, state, event, condition, data, max, wait, write } = args;
    let data = data.as_deref().map(|text| json_object("--data", text)).transpose()?;
    let (key, options) = write.options();
    let take = Take { state, event, condition, data, max };
    let outcome = context
        .client
        .raw()
        .take(&machine, &take, wait.unwrap_or_default(), &options)
        .await
        .map_err(|error| with_key(CliError::from_write(error), &key))?;
    if !context.output.is_table() {
        context.output.value(&outcome).map_err(CliError::after_applied)?;
    }
    match &outcome {
        TakeOutcome::Taken { instances } if context.output.is_table() => {
            let row = |taken: &Taken| {
                vec![
                    format!("{machine}/{}", taken.id),
                    taken.committed.to.clone(),
                    taken.lease.to_string(),
                    serde_json::Value::Object(taken.context.clone()).to_string(),
                ]
            };
            let rows = instances.iter().map(row).collect();
            let shown = context.output.table(&["INSTANCE", "STATE", "LEASE", "CONTEXT"], rows);
            shown.map_err(CliError::after_applied)?;
        }
        TakeOutcome::Taken { .. } => {}
        TakeOutcome::None { .. } => {
            note(&format!("no instance in state {} accepts this event", take.state))
        }
        TakeOutcome::Rejected(rejection) => report_rejection(rejection, None),
    }
    Ok(outcome.status_codes().exit)
}
