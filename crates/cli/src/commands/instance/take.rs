//! `quorate take`: claims the first instances in a state by proposing an event to them.

use std::time::Duration;

use quorate_api::outcome::Rejection;
use quorate_api::status_codes::Exit;
use quorate_client::Job;
use quorate_machine::MAX_TAKE;
use serde::Serialize;

use crate::commands::instance::write::{
    WriteArgs, decision, report_rejection, with_args, with_key,
};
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

/// The result, as it is printed in JSON.
#[derive(Serialize)]
#[serde(tag = "outcome", rename_all = "snake_case")]
enum TakeOutcome {
    Taken { instances: Vec<Job> },
    None,
    Rejected(Rejection),
}

pub(crate) async fn run(context: &mut Context, args: TakeArgs) -> Result<Exit, CliError> {
    let TakeArgs { machine, state, event, condition, data, max, wait, write } = args;
    let data = data.as_deref().map(|text| json_object("--data", text)).transpose()?;
    let key = write.choose_key();
    let mut request = context.client.take(&machine, &state, (event, serde_json::Value::from(data)));
    if let Some(condition) = condition {
        request = request.filter(condition);
    }
    if let Some(max) = max {
        request = request.max(max);
    }
    let request = with_args!(request.wait(wait.unwrap_or_default()), write, &key);
    let outcome = match decision(request.await).map_err(|failure| with_key(failure, &key))? {
        Ok(instances) if instances.is_empty() => TakeOutcome::None,
        Ok(instances) => TakeOutcome::Taken { instances },
        Err(rejection) => TakeOutcome::Rejected(rejection),
    };
    if !context.output.is_table() {
        context.output.value(&outcome).map_err(CliError::after_applied)?;
    }
    match &outcome {
        TakeOutcome::Taken { instances } if context.output.is_table() => {
            let row = |taken: &Job| {
                vec![
                    format!("{machine}/{}", taken.id),
                    taken.transition.to.clone(),
                    taken.lease.to_string(),
                    serde_json::Value::Object(taken.context.clone()).to_string(),
                ]
            };
            let rows = instances.iter().map(row).collect();
            let shown = context.output.table(&["INSTANCE", "STATE", "LEASE", "CONTEXT"], rows);
            shown.map_err(CliError::after_applied)?;
        }
        TakeOutcome::Taken { .. } => {}
        TakeOutcome::None => {
            note(&format!("no instance in state {state} accepts this event"));
            return Ok(Exit::Empty);
        }
        TakeOutcome::Rejected(rejection) => {
            report_rejection(rejection, None);
            return Ok(rejection.code.status_codes().exit);
        }
    }
    Ok(Exit::Ok)
}
