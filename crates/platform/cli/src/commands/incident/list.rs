//! `quorate incident list`.

use std::collections::BTreeSet;

use quorate_api::incident::{Incident, IncidentCause, WaitingWork, WorkKind};
use quorate_api::status_codes::Exit;
use quorate_machine::is_within_path;

use super::FilterArgs;
use super::describe::{describe_failure, describe_reason, describe_work};
use crate::context::Context;
use crate::error::CliError;
use crate::output::stderr::note;
use crate::output::{OutputFormat, number, pages, timestamp};
use crate::target;

/// The default length of a table. A longer one would push the causes off the screen.
const TABLE_LEN: u64 = 20;
const CAUSE_HEAD: [&str; 6] = ["MACHINE", "COUNT", "KIND", "STATE", "NAME", "CODE"];

#[derive(clap::Args, Debug)]
pub(crate) struct ListArgs {
    /// The machine, or one of its instances [default: only the counts of all machines]
    #[arg(value_name = "MACHINE[/ID]")]
    target: Option<String>,
    #[command(flatten)]
    filter: FilterArgs,
    /// Show blocked work instead, such as work that waits for the storage quota
    #[arg(long, conflicts_with = "code")]
    waiting: bool,
    /// Maximum number of rows [default: 20 in a table, otherwise all]
    #[arg(long, value_name = "N", requires = "target", value_parser = clap::value_parser!(u64).range(1..))]
    limit: Option<u64>,
}

pub(super) async fn run(context: &mut Context, args: ListArgs) -> Result<Exit, CliError> {
    let Some(target) = &args.target else { return summarize(context, &args).await };
    let (machine, id) = target::split(target)?;
    let limit = args.limit.or(context.output.is_table().then_some(TABLE_LEN));
    let next = if args.waiting {
        list_waiting(context, &machine, id, &args.filter, limit).await?
    } else {
        list_incidents(context, &machine, id, &args.filter, limit).await?
    };
    if next.is_some() {
        note("there may be more; raise --limit to see them");
    }
    Ok(Exit::Ok)
}

async fn summarize(context: &mut Context, args: &ListArgs) -> Result<Exit, CliError> {
    if args.waiting && args.filter.to_filter(None) != Default::default() {
        return Err(CliError::usage("to filter waiting work, name its machine")
            .hint("`quorate incident list --waiting` shows the machines that have any"));
    }
    let mut summary = context.client.incident_summary().await?;
    summary.machines.retain_mut(|machine| {
        let counted: u64 = machine.causes.iter().map(|cause| cause.count).sum();
        if counted < machine.incidents && !args.waiting {
            let name = &machine.machine;
            note(&format!("{name} also has rarer causes; see `quorate incident list {name}`"));
        }
        machine.causes.retain(|cause| args.filter.matches_cause(cause));
        if args.waiting { machine.waiting > 0 } else { !machine.causes.is_empty() }
    });
    let output = &mut context.output;
    let mut machines = summary.machines.iter();
    match output.format {
        OutputFormat::Json => output.value(&summary)?,
        OutputFormat::Jsonl => machines.try_for_each(|machine| output.value(machine))?,
        OutputFormat::Table if args.waiting => {
            let rows = machines.map(|it| vec![it.machine.clone(), number(it.waiting)]);
            output.table(&["MACHINE", "WAITING"], rows.collect())?;
        }
        OutputFormat::Table => {
            let rows =
                machines.flat_map(|it| it.causes.iter().map(|cause| cause_row(&it.machine, cause)));
            output.table(&CAUSE_HEAD, rows.collect())?;
        }
    }
    Ok(Exit::Ok)
}

/// Returns the cursor of the rest, if a table was cut short.
async fn list_incidents(
    context: &mut Context,
    machine: &str,
    id: Option<String>,
    filter: &FilterArgs,
    limit: Option<u64>,
) -> Result<Option<String>, CliError> {
    let request = async |context: &Context, page_len, cursor| {
        let list = context
            .client
            .list_incidents(machine, &filter.to_filter(id.clone()))
            .page_size(page_len);
        list.page(cursor).await.map_err(|error| CliError::from_read(error, machine))
    };
    // Causes are counted only for whole machines.
    if context.output.is_table() && id.is_none() {
        let mut causes = request(context, 1, None).await?.causes;
        causes.retain(|cause| filter.matches_cause(cause));
        if !causes.is_empty() {
            let rows = causes.iter().map(|cause| cause_row(machine, cause));
            context.output.table(&CAUSE_HEAD, rows.collect())?;
            context.output.line("")?;
        }
    }
    let head = ["INCIDENT", "INSTANCE", "WORK", "SINCE", "INPUT", "ERROR"];
    let row = |incident: &Incident| {
        vec![
            incident.id.to_string(),
            incident.instance.clone(),
            describe_work(incident.kind, &incident.name, incident.target.as_deref()),
            timestamp(incident.created_ms),
            incident.input.as_ref().map(ToString::to_string).unwrap_or_default(),
            describe_failure(incident),
        ]
    };
    let next = pages::show(context, limit, None, &head, row, request).await?;
    if let Some(id) = &id {
        note_descendants(context, machine, id).await;
    }
    Ok(next)
}

/// Points to the incidents of an instance's descendants, which a filter for the instance leaves out.
pub(super) async fn note_descendants(context: &Context, machine: &str, id: &str) {
    // An incident can outlive its instance.
    let Ok(instance) = context.client.get(machine, id).await else { return };
    let below = instance.incidents.iter().filter(|it| it.machine != machine || it.instance != id);
    for other in below.map(|it| &it.machine).collect::<BTreeSet<_>>() {
        note(&format!("descendants in {other} have incidents; see `quorate get {machine}/{id}`"));
    }
}

/// Returns the cursor of the rest, if a table was cut short.
async fn list_waiting(
    context: &mut Context,
    machine: &str,
    id: Option<String>,
    filter: &FilterArgs,
    limit: Option<u64>,
) -> Result<Option<String>, CliError> {
    let request = async |context: &Context, page_len, cursor| {
        let list = context.client.list_waiting(machine).page_size(page_len);
        let mut page =
            list.page(cursor).await.map_err(|error| CliError::from_read(error, machine))?;
        page.waiting.retain(|work| {
            id.as_ref().is_none_or(|id| *id == work.instance)
                && filter.matches_work(work.kind, work.state.as_deref(), &work.name)
        });
        Ok(page)
    };
    let row = |work: &WaitingWork| {
        vec![
            work.instance.clone(),
            describe_work(work.kind, &work.name, work.target.as_deref()),
            timestamp(work.since_ms),
            describe_reason(work),
        ]
    };
    pages::show(context, limit, None, &["INSTANCE", "WORK", "SINCE", "REASON"], row, request).await
}

fn cause_row(machine: &str, cause: &IncidentCause) -> Vec<String> {
    vec![
        machine.to_owned(),
        number(cause.count),
        cause.kind.as_str().to_owned(),
        cause.state.clone().unwrap_or_default(),
        cause.name.clone(),
        cause.code.clone(),
    ]
}

/// The server filters only incidents, and not their causes or waiting work.
impl FilterArgs {
    fn matches_cause(&self, cause: &IncidentCause) -> bool {
        self.matches_work(cause.kind, cause.state.as_deref(), &cause.name)
            && self.code.as_ref().is_none_or(|code| *code == cause.code)
    }

    fn matches_work(&self, kind: WorkKind, state: Option<&str>, name: &str) -> bool {
        self.kind.is_none_or(|wanted| wanted == kind)
            && self.state.as_ref().is_none_or(|wanted| is_within_path(state.unwrap_or(""), wanted))
            && self.name.as_ref().is_none_or(|wanted| wanted == name)
    }
}
