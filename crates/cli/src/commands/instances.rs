//! The commands for instances: `create`, `get`, `list`, `count` and `history`.

use std::cell::Cell;

use quorate_api::history::{HistoryKind, HistoryRecord};
use quorate_api::instance::{CreateInstance, InstanceSummary};
use quorate_api::meaning::Exit;
use quorate_api::outcome::{Outcome, Rejection, RejectionCode};
use quorate_client::ListQuery;

use crate::args::Repetition;
use crate::commands::key;
use crate::commands::propose::json_object;
use crate::context::Context;
use crate::failure::Failure;
use crate::output::{entry, moment, number};
use crate::pages;
use crate::stderr::note;
use crate::target::{self, Target};

/// `create MACHINE[/ID]`. If the user gives no key, a random idempotency key makes the retries of the client safe.
pub(crate) async fn create(
    context: &mut Context,
    target: &str,
    given: Option<&str>,
    repetition: &Repetition,
) -> Result<Exit, Failure> {
    let (machine, id) = target::split(target)?;
    let (key, options) = repetition.options();
    let given = given.map(|text| json_object("--context", text)).transpose()?;
    let body = CreateInstance { id, context: given };
    let creation = match context.client.create(&machine, &body, &options).await {
        Ok(creation) => creation,
        Err(error) => {
            let failure = context.explain(Failure::of_write(error), &machine).await;
            if failure.exit != Exit::Unknown {
                return Err(failure);
            }
            let hint = format!("look with `quorate list {machine}`, or {}", Repetition::advice(&key));
            return Err(failure.hint(hint));
        }
    };
    if !context.output.is_table() {
        context.output.value(&creation).map_err(Failure::after_the_answer)?;
    }
    match &creation {
        Outcome::Created(created) if context.output.is_table() => {
            let row = vec![
                format!("{}/{}", created.machine, created.id),
                created.state.clone(),
                created.revision.to_string(),
                entry(created.term, created.index),
            ];
            let shown = context.output.table(&["INSTANCE", "STATE", "REVISION", "ENTRY"], vec![row]);
            shown.map_err(Failure::after_the_answer)?;
        }
        Outcome::Created(_) | Outcome::Committed(_) | Outcome::Ignored(_) => {}
        Outcome::Rejected(rejection) => {
            if context.output.is_table() {
                tell_rejection(context, rejection)?;
            }
            let hint = match creation.meaning().exit {
                Exit::NotFound => context.similar_machine(&machine, &rejection.detail).await,
                Exit::Conflict if rejection.code == RejectionCode::IdempotencyConflict => {
                    Some(NEW_KEY.to_owned())
                }
                Exit::Conflict => Some(format!("`quorate get {target}` shows it")),
                Exit::Ok
                | Exit::Error
                | Exit::Usage
                | Exit::Rejected
                | Exit::Unavailable
                | Exit::Unknown
                | Exit::Applied => None,
            };
            say_rejected(rejection, hint);
        }
    }
    Ok(creation.meaning().exit)
}

/// The hint for an idempotency key that was already used for a different request.
pub(crate) const NEW_KEY: &str = "another request was sent with this key: choose a new key";

/// Writes a rejection as a table to stdout: it is a result and not an error.
pub(crate) fn tell_rejection(context: &mut Context, rejection: &Rejection) -> Result<(), Failure> {
    let row = vec![
        "rejected".to_owned(),
        rejection.code.as_str().to_owned(),
        rejection.state.clone().unwrap_or_default(),
        rejection.allowed.as_ref().map(|allowed| allowed.join(",")).unwrap_or_default(),
        rejection.revision.map(|revision| revision.to_string()).unwrap_or_default(),
        rejection.term.zip(rejection.index).map(|(term, index)| entry(term, index)).unwrap_or_default(),
    ];
    context.output.table(&["OUTCOME", "CODE", "STATE", "ALLOWED", "REVISION", "ENTRY"], vec![row])
}

/// Writes the reason of a rejection to stderr.
pub(crate) fn say_rejected(rejection: &Rejection, hint: Option<String>) {
    let failure = Failure::new(Exit::Rejected, format!("{}: {}", rejection.code.as_str(), rejection.detail));
    Failure { hint, ..failure }.tell();
}

/// Runs `get MACHINE/ID`: prints one instance.
pub(crate) async fn get(context: &mut Context, target: &str) -> Result<Exit, Failure> {
    let Target { machine, id } = Target::parse(target)?;
    let instance = match context.client.instance(&machine, &id).await {
        Ok(instance) => instance,
        Err(error) => return Err(context.explain(error, &machine).await),
    };
    if !context.output.is_table() {
        context.output.value(&instance)?;
        return Ok(Exit::Ok);
    }
    let mut rows = vec![
        ("instance", format!("{}/{}", instance.machine, instance.id)),
        ("state", instance.state),
        ("revision", instance.revision.to_string()),
        ("allowed", instance.allowed.join(", ")),
        ("version", instance.version.to_string()),
        ("created", moment(instance.created_ms)),
        ("state since", moment(instance.since_ms)),
        ("changed", moment(instance.changed_ms)),
    ];
    if let Some(deadline_ms) = instance.deadline_ms {
        let name = if instance.is_final { "kept until" } else { "times out" };
        rows.push((name, moment(deadline_ms)));
    }
    if instance.is_final {
        rows.push(("final", "yes".to_owned()));
    }
    if !instance.context.is_empty() {
        rows.push(("context", serde_json::Value::Object(instance.context).to_string()));
    }
    let rows = rows.into_iter().map(|(name, value)| vec![name.to_owned(), value]).collect();
    context.output.table(&["FIELD", "VALUE"], rows)?;
    Ok(Exit::Ok)
}

/// Runs `list MACHINE`: prints the instances that match `query`, page by page.
pub(crate) async fn list(
    context: &mut Context,
    machine: &str,
    query: ListQuery,
    limit: Option<u64>,
) -> Result<Exit, Failure> {
    let head = ["ID", "STATE", "REVISION", "VERSION", "SINCE"];
    let request = async |context: &Context, page_len, cursor| {
        let page = ListQuery { limit: Some(page_len), cursor, ..query.clone() };
        match context.client.list(machine, &page).await {
            Ok(page) => Ok(page),
            Err(error) => Err(explain_list(context, error, machine, query.state.as_deref()).await),
        }
    };
    if pages::show(context, limit, None, &head, list_row, request).await?.is_some() {
        note("there are more; a larger --limit shows them");
    }
    Ok(Exit::Ok)
}

/// Converts an error of `list` into a failure, with a spelling hint for an unknown machine or state.
/// The hint needs another request to the cluster, so it is not looked up after other errors, such as a timeout.
async fn explain_list(
    context: &Context,
    error: quorate_client::ClientError,
    machine: &str,
    state: Option<&str>,
) -> Failure {
    let failure = context.explain(error, machine).await;
    if failure.exit != Exit::Usage {
        return failure;
    }
    match context.similar_word(machine, None, None, state, &failure.what).await {
        Some(hint) => failure.hint(hint),
        None => failure,
    }
}

fn list_row(row: &InstanceSummary) -> Vec<String> {
    vec![
        row.id.clone(),
        row.state.clone(),
        row.revision.to_string(),
        row.version.to_string(),
        moment(row.since_ms),
    ]
}

/// `count MACHINE`: the number of instances in every state, and the total.
pub(crate) async fn count(context: &mut Context, machine: &str) -> Result<Exit, Failure> {
    let count = match context.client.count(machine).await {
        Ok(count) => count,
        Err(error) => return Err(context.explain(error, machine).await),
    };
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

/// Runs `history MACHINE/ID`: prints the history of an instance. With `verify` it checks the signatures.
pub(crate) async fn history(
    context: &mut Context,
    target: &str,
    from: Option<u64>,
    limit: Option<u64>,
    verify: bool,
) -> Result<Exit, Failure> {
    let Target { machine, id } = Target::parse(target)?;
    let last = if verify { "SIGNATURE" } else { "DATA" };
    let head = ["REVISION", "OUTCOME", "EVENT", "FROM", "TO", "TIME", "ENTRY", last];
    let invalid = Cell::new(0);
    let request = async |context: &Context, page_len, from| match context
        .client
        .history(&machine, &id, from, Some(page_len))
        .await
    {
        Ok(page) => {
            if verify {
                key::verify(&page, &invalid);
            }
            Ok(page)
        }
        Err(error) => Err(context.explain(error, &machine).await),
    };
    let row = |record: &HistoryRecord| {
        let mut row = history_row(record);
        row.push(match &record.data {
            _ if verify => key::proof_of(&machine, &id, record),
            Some(data) => serde_json::Value::Object(data.clone()).to_string(),
            None => String::new(),
        });
        row
    };
    if let Some(next) = pages::show(context, limit, from, &head, row, request).await? {
        note(&format!("there are more; continue with --from {next}"));
    }
    match invalid.get() {
        0 => Ok(Exit::Ok),
        invalid => Err(Failure::new(Exit::Error, format!("{invalid} signatures are invalid")).hint(
            "someone has changed the history or the log: compare it with other nodes and with backups",
        )),
    }
}

/// The table row of a history record. The caller adds the last column (data or signature).
fn history_row(record: &HistoryRecord) -> Vec<String> {
    let [outcome, event, from, to] = change(&record.what);
    vec![
        record.revision.to_string(),
        outcome,
        event,
        from,
        to,
        moment(record.time_ms),
        entry(record.term, record.index),
    ]
}

/// Returns four table cells for a record in an instance's history: outcome (such as "committed"), event, old state and new state.
pub(crate) fn change(what: &HistoryKind) -> [String; 4] {
    match what {
        HistoryKind::Created { to } => ["created".to_owned(), String::new(), String::new(), to.clone()],
        HistoryKind::Committed { event, from, to } => {
            ["committed".to_owned(), event.clone(), from.clone(), to.clone()]
        }
        HistoryKind::TimedOut { from, to } => {
            ["timed out".to_owned(), String::new(), from.clone(), to.clone()]
        }
        HistoryKind::Forced { from, to } => ["forced".to_owned(), String::new(), from.clone(), to.clone()],
        HistoryKind::Migrated { to } => ["migrated".to_owned(), String::new(), String::new(), to.clone()],
        HistoryKind::Deleted { from } => ["deleted".to_owned(), String::new(), from.clone(), String::new()],
        HistoryKind::Defined => ["defined".to_owned(), String::new(), String::new(), String::new()],
        HistoryKind::Rejected { event, to, state, code } => [
            format!("rejected: {}", code.as_str()),
            event.clone().unwrap_or_default(),
            state.clone(),
            to.clone().unwrap_or_default(),
        ],
    }
}
