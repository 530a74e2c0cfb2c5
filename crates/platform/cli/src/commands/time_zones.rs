//! `quorate time-zones`: the rules that cron timers with a `zone` follow.

use quorate_api::status_codes::Exit;
use quorate_api::time_zones::TimeZoneRules;

use crate::context::Context;
use crate::error::CliError;

#[derive(clap::Subcommand, Debug)]
pub(crate) enum TimeZonesCommand {
    /// Show the release of the time zone rules that the cluster uses, and the newest that a node
    /// has
    Show,
    /// Make the whole cluster use the newest rules of the node that responds
    Update,
}

pub(crate) async fn run(
    context: &mut Context,
    command: TimeZonesCommand,
) -> Result<Exit, CliError> {
    match command {
        TimeZonesCommand::Show => {
            let rules = context.client.time_zones().await?;
            print(context, rules)
        }
        TimeZonesCommand::Update => {
            let rules = context.client.update_time_zones().await.map_err(CliError::from_write)?;
            print(context, rules).map_err(CliError::after_applied)
        }
    }
}

fn print(context: &mut Context, rules: TimeZoneRules) -> Result<Exit, CliError> {
    if context.output.is_table() {
        let row = vec![rules.version.unwrap_or_else(|| "none".to_owned()), rules.available];
        context.output.table(&["IN USE", "AVAILABLE"], vec![row])?;
    } else {
        context.output.value(&rules)?;
    }
    Ok(Exit::Ok)
}
