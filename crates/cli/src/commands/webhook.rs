//! The commands `watch` and `webhooks`.

use quorate_api::feed::Position;
use quorate_api::meaning::Exit;
use quorate_api::webhooks::{SetWebhook, WebhookState, WebhookStatus};

use crate::commands::watch::{filter, warn_unknown_names};
use crate::context::Context;
use crate::error::CliError;
use crate::output::number;

#[derive(clap::Subcommand, Debug)]
pub(crate) enum WebhookCommand {
    /// Show all webhooks with their errors and their positions in the change feed
    List,
    /// Add a webhook, or change the settings of one
    Set {
        /// The name of the webhook
        name: String,
        /// The URL to which the webhook sends each change of an instance or machine, as an HTTP POST request
        url: String,
        /// Only changes of this machine, or this instance
        #[arg(long, value_name = "MACHINE[/ID]")]
        of: Option<String>,
        /// Only changes that lead into this state
        #[arg(long)]
        state: Option<String>,
        /// The changes after this position [default: from now on]
        #[arg(long, value_name = "POSITION")]
        from: Option<Position>,
    },
    /// Pause the delivery of changes to a webhook
    Pause {
        /// The name of the webhook
        name: String,
    },
    /// Resume a webhook after a pause, an error or the restore of a backup
    Resume {
        /// The name of the webhook
        name: String,
        /// Send the changes after this feed position [default: all changes not yet delivered]
        #[arg(long, value_name = "POSITION")]
        from: Option<Position>,
    },
    /// Delete a webhook
    Delete {
        /// The name of the webhook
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
            let deleted = context.client.delete_webhook(&name).await.map_err(CliError::from_write)?;
            return done(context, &format!("{name} is deleted"), &deleted);
        }
        WebhookCommand::Set { name, url, of, state, from } => {
            // Without `--of` and `--state`, an existing webhook keeps its filter.
            let filter = match (of.is_none() && state.is_none(), present(context, &name).await) {
                (true, Ok(before)) => before.filter,
                (true, Err(failure)) if failure.exit != Exit::NotFound => return Err(failure),
                _ => filter(of.as_deref(), state)?,
            };
            warn_unknown_names(context, &filter).await;
            (name, SetWebhook { url, filter, paused: false, from })
        }
        WebhookCommand::Pause { name } => {
            (name.clone(), SetWebhook { paused: true, ..present(context, &name).await? })
        }
        WebhookCommand::Resume { name, from } => {
            (name.clone(), SetWebhook { from, ..present(context, &name).await? })
        }
    };
    let changed = context.client.set_webhook(&name, &set).await.map_err(CliError::from_write)?;
    let what =
        if set.paused { "is paused" } else { "gets all changes from now on, and those that it has missed" };
    done(context, &format!("{name} {what}"), &changed)
}

fn done<T: serde::Serialize>(context: &mut Context, text: &str, value: &T) -> Result<Exit, CliError> {
    match context.output.is_table() {
        true => context.output.line(text).map_err(CliError::after_applied)?,
        false => context.output.value(value).map_err(CliError::after_applied)?,
    }
    Ok(Exit::Ok)
}

/// The present settings of a webhook.
async fn present(context: &Context, name: &str) -> Result<SetWebhook, CliError> {
    let list = context.client.webhooks().await?;
    let found = list.webhooks.into_iter().find(|webhook| webhook.name == name);
    let webhook = found.ok_or_else(|| {
        CliError::new(Exit::NotFound, format!("there is no webhook {name}"))
            .hint("`quorate webhook list` lists all")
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
