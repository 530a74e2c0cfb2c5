//! The commands `watch` and `webhooks`.

use quorate_api::feed::{Event, EventFilter, Position};
use quorate_api::meaning::Exit;
use quorate_api::webhooks::{SetWebhook, WebhookState, WebhookStatus};
use quorate_client::ClientError;

use crate::args::WebhookCommand;
use crate::commands::instances::change;
use crate::commands::server::Signals;
use crate::context::Context;
use crate::failure::Failure;
use crate::output::{moment, number};
use crate::stderr::{note, warn};
use crate::target;

/// `watch [MACHINE[/ID]]`: prints each change until the user stops it, or no node has served the feed for `--timeout`.
pub(crate) async fn watch(
    context: &mut Context,
    target: Option<&str>,
    state: Option<String>,
    from: Option<Position>,
) -> Result<Exit, Failure> {
    let filter = filter(target, state)?;
    warn_of_unknown_names(context, &filter).await;
    let mut watch = context.client.watch(filter, from);
    let mut is_first = true;
    let mut signals = Signals::new()?;
    let ended = loop {
        let event = tokio::select! {
            event = watch.next() => match event {
                Ok(event) => event,
                Err(error) => break Err(error),
            },
            () = signals.stop() => break Ok(Exit::Ok),
        };
        if !context.output.is_table() {
            context.output.value(&event)?;
        } else {
            if std::mem::take(&mut is_first) {
                context
                    .output
                    .line(&format!("{:24}  {:30}  {:9}  CHANGE", "TIME", "INSTANCE", "REVISION"))?;
            }
            context.output.line(&line(&event))?;
        }
    };
    let is_cut_off = matches!(ended, Err(ClientError::NotAccepted { .. }));
    if let Some(position) = watch.position().filter(|_| ended.is_ok() || is_cut_off) {
        if is_cut_off {
            warn("the watch cannot reconnect to any node");
        }
        note(&format!("continue with --from {position}"));
    }
    Ok(ended?)
}

fn line(event: &Event) -> String {
    let instance = match &event.id {
        Some(id) => format!("{}/{id}", event.machine),
        None => event.machine.clone(),
    };
    let record = &event.record;
    let [outcome, name, from, to] = change(&record.what);
    let way = match (from.is_empty(), to.is_empty()) {
        (true, true) => outcome,
        (true, false) => format!("{outcome} {to}"),
        (false, true) => format!("{outcome} {from}"),
        (false, false) if name.is_empty() => format!("{from} ─▶ {to}  ({outcome})"),
        (false, false) => format!("{from} ─{name}─▶ {to}"),
    };
    format!("{:24}  {instance:30}  {:<9}  {way}", moment(record.time_ms), record.revision)
}

/// Warns if the filter names an unknown machine or state, because it would match nothing. This is not an error: the name may be defined later.
async fn warn_of_unknown_names(context: &Context, filter: &EventFilter) {
    let Some(machine) = &filter.machine else { return };
    match (context.client.count(machine).await, &filter.state) {
        (Err(ClientError::Refused { problem, .. }), _) => warn(&problem.detail),
        (Ok(count), Some(state)) if !count.states.contains_key(state) => {
            let states = count.states.into_keys().collect::<Vec<_>>().join(", ");
            warn(&format!("{machine} has no state {state}; its states are: {states}"));
        }
        _ => {}
    }
}

fn filter(target: Option<&str>, state: Option<String>) -> Result<EventFilter, Failure> {
    let Some(target) = target else { return Ok(EventFilter { state, ..EventFilter::default() }) };
    let (machine, id) = target::split(target)?;
    Ok(EventFilter { machine: Some(machine), id, state })
}

/// Runs `quorate webhooks`: lists, sets, pauses, resumes or deletes webhooks.
pub(crate) async fn webhooks(context: &mut Context, command: WebhookCommand) -> Result<Exit, Failure> {
    let (name, set) = match command {
        WebhookCommand::List => {
            let list = context.client.webhooks().await?;
            if !context.output.is_table() {
                context.output.value(&list)?;
                return Ok(Exit::Ok);
            }
            let head = ["NAME", "STATE", "LAG", "POSITION", "URL", "ERROR"];
            context.output.table(&head, list.webhooks.iter().map(row).collect())?;
            return Ok(Exit::Ok);
        }
        WebhookCommand::Delete { name } => {
            let deleted = context.client.delete_webhook(&name).await.map_err(Failure::of_write)?;
            return done(context, &format!("{name} is deleted"), &deleted);
        }
        WebhookCommand::Set { name, url, of, state, from } => {
            // Without `--of` and `--state`, an existing webhook keeps its filter.
            let filter = match (of.is_none() && state.is_none(), present(context, &name).await) {
                (true, Ok(before)) => before.filter,
                (true, Err(failure)) if failure.exit != Exit::NotFound => return Err(failure),
                _ => filter(of.as_deref(), state)?,
            };
            warn_of_unknown_names(context, &filter).await;
            (name, SetWebhook { url, filter, paused: false, from })
        }
        WebhookCommand::Pause { name } => {
            (name.clone(), SetWebhook { paused: true, ..present(context, &name).await? })
        }
        WebhookCommand::Resume { name, from } => {
            (name.clone(), SetWebhook { from, ..present(context, &name).await? })
        }
    };
    let changed = context.client.set_webhook(&name, &set).await.map_err(Failure::of_write)?;
    let what =
        if set.paused { "is paused" } else { "gets all changes from now on, and those that it has missed" };
    done(context, &format!("{name} {what}"), &changed)
}

fn done<T: serde::Serialize>(context: &mut Context, text: &str, value: &T) -> Result<Exit, Failure> {
    match context.output.is_table() {
        true => context.output.line(text).map_err(Failure::after_the_answer)?,
        false => context.output.value(value).map_err(Failure::after_the_answer)?,
    }
    Ok(Exit::Ok)
}

/// The present settings of a webhook.
async fn present(context: &Context, name: &str) -> Result<SetWebhook, Failure> {
    let list = context.client.webhooks().await?;
    let found = list.webhooks.into_iter().find(|webhook| webhook.name == name);
    let webhook = found.ok_or_else(|| {
        Failure::new(Exit::NotFound, format!("there is no webhook {name}"))
            .hint("`quorate webhooks list` lists all")
    })?;
    Ok(SetWebhook { url: webhook.url, filter: webhook.filter, paused: false, from: None })
}

fn row(webhook: &WebhookStatus) -> Vec<String> {
    let state = match webhook.state {
        WebhookState::Active => "active",
        WebhookState::Paused => "paused",
        WebhookState::Restored => "paused by a restore",
        WebhookState::Compacted => "stopped: needs --from",
    };
    let error = webhook.error.clone().unwrap_or_default();
    vec![
        webhook.name.clone(),
        state.to_owned(),
        number(webhook.lag),
        webhook.position.to_string(),
        webhook.url.clone(),
        error,
    ]
}
