//! `quorate history`: shows the history of an instance.

use std::cell::Cell;

use quorate_api::history::{HistoryKind, HistoryRecord, SentMessage, SpawnedWork};
use quorate_api::relations::{EventCause, EventCauseKind};
use quorate_api::status_codes::Exit;
use quorate_api::text::escape;
use quorate_machine::{LEAF_SEPARATOR, is_within_path};
use serde_json::json;

use crate::commands::auth::key;
use crate::commands::incident::describe::describe_work;
use crate::commands::task::show::describe_ended;
use crate::context::Context;
use crate::error::CliError;
use crate::output::stderr::note;
use crate::output::{entry, pages, pluralize, timestamp};
use crate::target::Target;

#[derive(clap::Args, Debug)]
pub(crate) struct HistoryArgs {
    /// The instance
    #[arg(value_name = "MACHINE/ID")]
    target: String,
    /// First revision to show [default: the oldest]
    #[arg(long, value_name = "REVISION")]
    from: Option<u64>,
    /// Stop after this many records, at the end of a revision
    #[arg(long, value_name = "N")]
    limit: Option<u64>,
    /// Verify each record's signature, and fail if any is invalid
    #[arg(long)]
    verify: bool,
}

pub(crate) async fn run(context: &mut Context, args: HistoryArgs) -> Result<Exit, CliError> {
    let HistoryArgs { target, from, limit, verify } = args;
    let Target { machine, id } = Target::parse(&target)?;
    let last = if verify { "SIGNATURE" } else { "DATA" };
    let head = ["REVISION", "OUTCOME", "EVENT", "FROM", "TO", "TIME", "ENTRY", last];
    let invalid = Cell::new(0);
    let request = async |context: &Context, page_len, from| {
        let page = context
            .client
            .history(&machine, &id)
            .page_size(page_len)
            .page(from)
            .await
            .map_err(|error| CliError::from_read(error, &machine))?;
        if verify {
            key::verify(&page, &invalid);
        }
        Ok(page)
    };
    let row = |record: &HistoryRecord| {
        let mut row = history_row(record);
        row.push(match &record.data {
            _ if verify => key::describe_signature(&machine, &id, record),
            Some(data) => serde_json::Value::Object(data.clone()).to_string(),
            None => String::new(),
        });
        row
    };
    let details = |record: &HistoryRecord| {
        let mut lines = describe_details(record);
        lines.extend(record.cause.as_ref().map(
            |EventCause { kind, machine, id, revision, .. }| {
                let how =
                    if *kind == EventCauseKind::Parent { "its parent" } else { "a message from" };
                format!("caused by {how} {machine}/{id}, revision {revision}")
            },
        ));
        lines
            .extend(record.deferred_ms.map(|at_ms| format!("deferred since {}", timestamp(at_ms))));
        let lines = lines.join("\n");
        (!lines.is_empty()).then(|| format!("revision {}: {lines}", record.revision))
    };
    if let Some(next) =
        pages::show_with_details(context, limit, from, &head, row, details, request).await?
    {
        note(&format!("more records are available; continue with --from {next}"));
    }
    match invalid.get() {
        0 => Ok(Exit::Ok),
        invalid => Err(CliError::new(Exit::Error, format!("invalid signatures: {invalid}")).hint(
            "the history or the log has been tampered with; compare it with other nodes and with backups",
        )),
    }
}

/// Describes what a record has ended, undone, sent and spawned, or its incident.
pub(crate) fn describe_details(record: &HistoryRecord) -> Vec<String> {
    let mut lines = Vec::from_iter(describe_undone(record));
    lines.extend(record.error_code.as_ref().map(|code| format!("a guard reported {code}")));
    lines.extend(describe_ended(&record.tasks));
    for SentMessage { machine, id, event, data, .. } in &record.sent {
        let data = data.as_ref().map(|it| format!(" {}", json!(it))).unwrap_or_default();
        lines.push(escape(&format!("sent {event} to {machine}/{id}{data}")).into_owned());
    }
    for SpawnedWork { name, task, machine, id, .. } in &record.spawned {
        let id = id.as_deref().unwrap_or("(no id)");
        lines.push(match machine {
            Some(machine) => format!("spawned {machine}/{id}"),
            None => format!("spawned task {} {id}", task.as_ref().unwrap_or(name)),
        });
    }
    if let HistoryKind::Incident { action, incident, work, name, code } = &record.kind {
        let work = describe_work(*work, name, None);
        let actor = record.actor.as_ref().map(|actor| format!(" by {actor}")).unwrap_or_default();
        let line = format!("incident {incident} {}{actor}: {work}: {code}", action.as_str());
        lines.push(escape(&line).into_owned());
    }
    lines
}

/// Describes an `(undone)` record, as in `refund has undone 3 items of charge`.
fn describe_undone(record: &HistoryRecord) -> Option<String> {
    let HistoryKind::Committed { event, .. } = &record.kind else { return None };
    let data = record.data.as_ref().filter(|_| event == "(undone)")?;
    let items = pluralize(data.get("items")?.as_u64()?, "item", "items");
    let (task, invocation) = (data.get("task")?.as_str()?, data.get("invocation")?.as_str()?);
    Some(format!("{task} has undone {items} of {invocation}"))
}

/// The table row of a history record. The caller adds the last column (data or signature).
fn history_row(record: &HistoryRecord) -> Vec<String> {
    let [outcome, event, from, to] = change(&record.kind);
    vec![
        record.revision.to_string(),
        outcome,
        event,
        from,
        to,
        timestamp(record.time_ms),
        entry(record.term, record.index),
    ]
}

/// Returns the leaves of `state` that `other` lacks, or all if no region has moved.
fn moved(state: &str, other: &str) -> String {
    let leaves: Vec<_> =
        state.split(LEAF_SEPARATOR).filter(|leaf| !is_within_path(other, leaf)).collect();
    if leaves.is_empty() { state.to_owned() } else { leaves.join(LEAF_SEPARATOR) }
}

/// The outcome, event, old state and new state of a record.
pub(crate) fn change(what: &HistoryKind) -> [String; 4] {
    match what {
        HistoryKind::Created { to } => {
            ["created".to_owned(), String::new(), String::new(), to.clone()]
        }
        HistoryKind::Committed { event, from, to } => {
            ["committed".to_owned(), event.clone(), moved(from, to), moved(to, from)]
        }
        HistoryKind::TimedOut { timer, from, to } => {
            let event = if timer == "timeout" { String::new() } else { format!("after {timer}") };
            ["timed out".to_owned(), event, moved(from, to), moved(to, from)]
        }
        HistoryKind::Forced { from, to } => {
            ["forced".to_owned(), String::new(), moved(from, to), moved(to, from)]
        }
        HistoryKind::Migrated { to } => {
            ["migrated".to_owned(), String::new(), String::new(), to.clone()]
        }
        HistoryKind::Deleted { from, purged } => [
            if *purged { "purged" } else { "deleted" }.to_owned(),
            String::new(),
            from.clone(),
            String::new(),
        ],
        HistoryKind::Incident { action, name, .. } => {
            [format!("incident {}", action.as_str()), name.clone(), String::new(), String::new()]
        }
        HistoryKind::Other => ["other".to_owned(), String::new(), String::new(), String::new()],
        HistoryKind::Defined => ["defined".to_owned(), String::new(), String::new(), String::new()],
        HistoryKind::Rejected { event, to, state, code } => [
            format!("rejected: {}", code.as_str()),
            event.clone().unwrap_or_default(),
            state.clone(),
            to.clone().unwrap_or_default(),
        ],
    }
}
