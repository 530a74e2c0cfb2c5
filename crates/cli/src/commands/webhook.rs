//! `quorate webhook`: manages webhooks.

use quorate_api::feed::Start;
use quorate_api::status_codes::Exit;
use quorate_api::webhooks::{SetWebhook, WebhookState, WebhookStatus};

use crate::commands::watch::filter;
use crate::context::Context;
use crate::error::CliError;
use crate::output::number;

#[derive(clap::Subcommand, Debug)]
pub(crate) enum WebhookCommand {
    /// List webhooks with their lag and last error
    List,
    /// Create or update a webhook
    Set {
        /// The webhook's name
        name: String,
        /// The URL to POST changes to
        url: String,
        /// Only send changes to this machine or instance
        #[arg(long, value_name = "MACHINE[/ID]")]
        of: Option<String>,
        /// Only send changes that enter this state
        #[arg(long)]
        state: Option<String>,
        /// Start after a feed position, at `oldest`, or at a UTC time [default: now]
        #[arg(long, value_name = "START")]
        from: Option<Start>,
    },
    /// Pause deliveries
    Pause {
        /// The webhook's name
        name: String,
    },
    /// Resume deliveries after a pause, an error or a restore
    Resume {
        /// The webhook's name
        name: String,
        /// Resume after a feed position, at `oldest`, or at a UTC time [default: after the last
        /// delivered change]
        #[arg(long, value_name = "START")]
        from: Option<Start>,
    },
    /// Delete a webhook
    Delete {
        /// The webhook's name
        name: String,
    },
}

pub(crate) async fn run(context: &mut Context, command: WebhookCommand) -> Result<Exit, CliError> {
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
            let deleted =
                context.client.delete_webhook(&name).await.map_err(CliError::from_write)?;
            return print_result(context, &format!("deleted webhook {name}"), &deleted);
        }
        WebhookCommand::Set { name, url, of, state, from } => {
            // Without `--of` and `--state`, an existing webhook keeps its filter.
            let filter =
                match (of.is_none() && state.is_none(), current_settings(context, &name).await) {
                    (true, Ok(before)) => before.filter,
                    (true, Err(failure)) if failure.exit != Exit::NotFound => return Err(failure),
                    _ => filter(of.as_deref(), state)?,
                };
            (name, SetWebhook { url, filter, paused: false, from })
        }
        WebhookCommand::Pause { name } => {
            (name.clone(), SetWebhook { paused: true, ..current_settings(context, &name).await? })
        }
        WebhookCommand::Resume { name, from } => {
            (name.clone(), SetWebhook { from, ..current_settings(context, &name).await? })
        }
    };
    let changed = context.client.set_webhook(&name, &set).await.map_err(CliError::from_write)?;
    let what = if set.paused { "is paused" } else { "is active" };
    print_result(context, &format!("{name} {what}"), &changed)
}

fn print_result<T: serde::Serialize>(
    context: &mut Context,
    text: &str,
    value: &T,
) -> Result<Exit, CliError> {
    match context.output.is_table() {
        true => context.output.line(text).map_err(CliError::after_applied)?,
        false => context.output.value(value).map_err(CliError::after_applied)?,
    }
    Ok(Exit::Ok)
}

async fn current_settings(context: &Context, name: &str) -> Result<SetWebhook, CliError> {
    let list = context.client.webhooks().await?;
    let found = list.webhooks.into_iter().find(|webhook| webhook.name == name);
    let webhook = found.ok_or_else(|| {
        CliError::new(Exit::NotFound, format!("webhook {name} not found"))
            .hint("run `quorate webhook list` to see all webhooks")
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
