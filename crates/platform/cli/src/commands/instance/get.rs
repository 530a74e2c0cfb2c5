//! `quorate get`: shows an instance.

use quorate_api::instance::Timer;
use quorate_api::relations::InvocationStatus;
use quorate_api::status_codes::Exit;

use super::children::{describe_invocation, describe_logged_run};
use crate::commands::incident::describe::{describe_incident, describe_waiting};
use crate::commands::task::show::print_task;
use crate::context::Context;
use crate::error::CliError;
use crate::output::{number, pluralize, timestamp};
use crate::target::Target;

/// The number of spawned tasks and children above which only their count is shown.
const MAX_SHOWN_SPAWNS: u64 = 10;

#[derive(clap::Args, Debug)]
pub(crate) struct GetArgs {
    /// The instance
    #[arg(value_name = "MACHINE/ID")]
    target: String,
}

pub(crate) async fn run(context: &mut Context, args: GetArgs) -> Result<Exit, CliError> {
    let GetArgs { target } = args;
    let Target { machine, id } = Target::parse(&target)?;
    let mut instance = context
        .client
        .get(&machine, &id)
        .await
        .map_err(|error| CliError::from_read(error, &machine))?;
    if !context.output.is_table() {
        context.output.value(&instance)?;
        return Ok(Exit::Ok);
    }
    let mut rows = vec![
        ("instance", format!("{}/{}", instance.machine, instance.id)),
        ("state", instance.state.clone()),
        ("revision", instance.revision.to_string()),
        ("etag", instance.etag.to_string()),
        ("allowed", instance.allowed.join(", ")),
        ("version", instance.version.to_string()),
        ("created", timestamp(instance.created_ms)),
        ("state since", timestamp(instance.since_ms)),
        ("changed", timestamp(instance.changed_ms)),
    ];
    for region in &instance.regions {
        rows.push(("region", format!("{} since {}", region.state, timestamp(region.since_ms))));
    }
    for Timer { name, state, deadline_ms } in instance.timers {
        let (field, mut value) = match name.as_str() {
            "retain" => ("kept until", timestamp(deadline_ms)),
            "timeout" => ("times out", timestamp(deadline_ms)),
            _ => ("timer", format!("{} {name}", timestamp(deadline_ms))),
        };
        if state.as_ref() != Some(&instance.state) {
            value = format!("{value} ({})", state.as_deref().unwrap_or("top level"));
        }
        rows.push((field, value));
    }
    if let Some(parent) = &instance.parent {
        let waits = if parent.waiting { " (waits for it)" } else { "" };
        rows.push(("parent", format!("{}/{}{waits}", parent.machine, parent.id)));
    }
    rows.extend(instance.incidents.iter().map(|it| ("incident", describe_incident(it))));
    rows.extend(instance.waiting.iter().map(|it| ("waiting", describe_waiting(it))));
    if let Some(count) = instance.spawned_count {
        rows.push(("spawned", format!("{} open", number(count))));
        if count > MAX_SHOWN_SPAWNS {
            instance.invocations.retain(|it| !it.spawned);
            instance.tasks.retain(|task| {
                let mut invocations = instance.invocations.iter();
                invocations.any(|it| it.state == task.state && it.task.as_ref() == Some(&task.task))
            });
        }
    }
    for invocation in &instance.invocations {
        // A single open task has a table of its own below.
        let is_open = invocation.running + invocation.incidents > 0;
        let has_table = invocation.task.is_some() && invocation.total == 1 && is_open;
        if !has_table || invocation.status == InvocationStatus::Undoing {
            let field = if invocation.spawned { "spawned" } else { "invoked" };
            rows.push((field, describe_invocation(invocation)));
        }
    }
    rows.extend(instance.undo_log.iter().map(|run| ("undo log", describe_logged_run(run))));
    for event in &instance.deferred {
        rows.push(("deferred", format!("{} since {}", event.event, timestamp(event.time_ms))));
    }
    let hidden =
        instance.deferred_count.unwrap_or(0).saturating_sub(instance.deferred.len() as u64);
    if hidden > 0 {
        rows.push(("deferred", format!("{} more", number(hidden))));
    }
    for (name, extent) in &instance.streams {
        let mut value = format!("{name}: {}", pluralize(extent.length, "item", "items"));
        if extent.first_offset > 0 {
            value = format!("{value}, retained from offset {}", extent.first_offset);
        }
        rows.push(("stream", value));
    }
    if instance.is_final {
        rows.push(("final", "yes".to_owned()));
    }
    if !instance.context.is_empty() {
        rows.push(("context", serde_json::Value::Object(instance.context).to_string()));
    }
    let rows = rows.into_iter().map(|(name, value)| vec![name.to_owned(), value]).collect();
    context.output.table(&["FIELD", "VALUE"], rows)?;
    for task in &instance.tasks {
        context.output.line("")?;
        print_task(&mut context.output, task)?;
    }
    Ok(Exit::Ok)
}
