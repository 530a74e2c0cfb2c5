//! `quorate list`: lists or counts the instances of a machine.

use std::time::Duration;

use quorate_api::instance::InstanceSummary;
use quorate_api::status_codes::Exit;

use crate::context::Context;
use crate::error::CliError;
use crate::filter::{WhereArgs, filtered};
use crate::options::duration;
use crate::output::stderr::note;
use crate::output::{number, pages, timestamp};

#[derive(clap::Args, Debug)]
pub(crate) struct ListArgs {
    /// The machine name
    machine: String,
    /// Only list instances whose id starts with this text
    #[arg(long, value_name = "TEXT")]
    prefix: Option<String>,
    /// Only list instances in this state
    #[arg(long)]
    state: Option<String>,
    /// Only list instances that have been in their state at least this long
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    older_than: Option<Duration>,
    #[command(flatten)]
    filter: WhereArgs,
    /// Sort by `id`, `entered` or a part of an index, e.g. 'created desc' [default: the order of the
    /// index that is used]
    #[arg(long, value_name = "ORDER")]
    order_by: Option<String>,
    /// Show which index was used, and how many instances were read
    #[arg(long)]
    explain: bool,
    /// Include the context of each instance
    #[arg(long = "context")]
    with_context: bool,
    /// Maximum number of instances to list
    #[arg(long, value_name = "N")]
    limit: Option<u64>,
    /// Show only the number of instances in each state; can be combined with --where
    #[arg(long)]
    #[arg(conflicts_with_all = ["prefix", "state", "older_than", "order_by", "explain", "with_context", "limit"])]
    count: bool,
}

pub(crate) async fn run(context: &mut Context, args: ListArgs) -> Result<Exit, CliError> {
    if args.count {
        return count(context, &args.machine, &args.filter).await;
    }
    let ListArgs {
        machine,
        prefix,
        state,
        older_than,
        filter,
        order_by,
        explain,
        with_context,
        limit,
        ..
    } = args;
    let machine = &machine;
    let mut head = vec!["ID", "STATE", "REVISION", "VERSION", "SINCE"];
    head.extend(with_context.then_some("CONTEXT"));
    let request = async |context: &Context, page_len, cursor| {
        let mut list = filtered!(context.client.list(machine).page_size(page_len), filter);
        if let Some(prefix) = &prefix {
            list = list.prefix(prefix);
        }
        if let Some(order) = &order_by {
            list = list.order_by(order);
        }
        if let Some(state) = &state {
            list = list.state(state);
        }
        if let Some(age) = older_than {
            list = list.older_than(age);
        }
        let page = list.summaries(with_context).page(cursor).await;
        let page = page.map_err(|error| CliError::from_read(error, machine))?;
        if explain {
            let (read, found) = (page.scanned, page.instances.len());
            note(&format!("index ({}): {read} read, {found} matched", page.index.join(", ")));
        }
        Ok(page)
    };
    if pages::show(context, limit, None, &head, list_row, request).await?.is_some() {
        note("more instances are available; raise --limit to see them");
    }
    Ok(Exit::Ok)
}

fn list_row(row: &InstanceSummary) -> Vec<String> {
    let mut cells = vec![
        row.id.clone(),
        row.state.clone(),
        row.revision.to_string(),
        row.version.to_string(),
        timestamp(row.since_ms),
    ];
    cells.extend(row.context.clone().map(|context| serde_json::Value::Object(context).to_string()));
    cells
}

async fn count(context: &mut Context, machine: &str, filter: &WhereArgs) -> Result<Exit, CliError> {
    let count = filtered!(context.client.count(machine), filter).await;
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
