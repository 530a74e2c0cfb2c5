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
        Some(condition) => context.client.count(machine).filter(condition).await,
        None => context.client.count(machine).await,
    };
    let count = count.map_err(|error| CliError::from_read(error, machine))?;
    if !context.output.is_table() {
        context.output.value(&count)?;
        return Ok(Exit::Ok);
    }
    let parents = count.parents.iter().map(|(state, sum)| (state, " (all)", sum));
    let mut counts: Vec<_> =
        parents.chain(count.states.iter().map(|it| (it.0, "", it.1))).collect();
    counts.sort_by(|(one, ..), (other, ..)| one.split('.').cmp(other.split('.')));
    let row = |(state, suffix, sum): (_, _, &u64)| vec![format!("{state}{suffix}"), number(*sum)];
    let mut rows: Vec<_> = counts.into_iter().map(row).collect();
    rows.push(vec!["(all)".to_owned(), number(count.total)]);
    context.output.table(&["STATE", "INSTANCES"], rows)?;
    Ok(Exit::Ok)
}
