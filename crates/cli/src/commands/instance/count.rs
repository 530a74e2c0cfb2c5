//! `quorate count`: counts the instances of a machine by state.

use quorate_api::status_codes::Exit;

use crate::context::Context;
use crate::error::CliError;
use crate::output::number;

#[derive(clap::Args, Debug)]
pub(crate) struct CountArgs {
    /// The machine name
    machine: String,
    /// Only count instances that match this condition, e.g. 'ctx.customer == "c7"'
    #[arg(long = "where", value_name = "CONDITION")]
    condition: Option<String>,
}

pub(crate) async fn run(context: &mut Context, args: CountArgs) -> Result<Exit, CliError> {
    let machine = &args.machine;
    let count = match &args.condition {
        Some(condition) => context.client.count_where(machine, condition).await,
        None => context.client.count(machine).await,
    };
    let count = count.map_err(|error| CliError::from_read(error, machine))?;
    if !context.output.is_table() {
        context.output.value(&count)?;
        return Ok(Exit::Ok);
    }
    let mut rows = count
        .states
        .iter()
        .map(|(state, instances)| vec![state.clone(), number(*instances)])
        .collect::<Vec<_>>();
    rows.push(vec!["(all)".to_owned(), number(count.total)]);
    context.output.table(&["STATE", "INSTANCES"], rows)?;
    Ok(Exit::Ok)
}
