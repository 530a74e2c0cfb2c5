//! Managing webhooks. [`crate::feed`] delivers their events.

use std::sync::Arc;

use axum::http::Uri;
use quorate_api::access::Role;
use quorate_api::feed::Start;
use quorate_api::problem::{HintCode, ProblemCode};
use quorate_api::webhooks::{SetWebhook, WebhookChanged, WebhookList};
use quorate_machine::{Command, QueryError, Reply, TableOutcome, WebhookChange};

use super::{Read, RequestContext, Service};
use crate::error::{ApiError, Result};
use crate::feed::{has_lost_events, resolve, webhook_statuses};
use crate::query;

impl Service {
    pub(crate) async fn list_webhooks(
        &self,
        context: &RequestContext,
    ) -> Result<Read<WebhookList>> {
        self.authorize(context, Role::Operator)?;
        let feed = Arc::clone(&self.feed);
        self.look_up(context, move |view| {
            Ok(WebhookList { webhooks: webhook_statuses(view, feed.cluster())? })
        })
        .await
    }

    /// Adds a webhook or replaces its settings.
    pub(crate) async fn set_webhook(
        &self,
        context: &RequestContext,
        name: String,
        request: SetWebhook,
    ) -> Result<WebhookChanged> {
        self.authorize_operator(context, &name)?;
        let SetWebhook { url, filter, paused, from } = request;
        check_url(&url)?;
        let view = self.feed.current_view().await?;
        let check = {
            let (name, filter) = (name.clone(), filter.clone());
            move || {
                let webhooks = view.webhooks();
                let before = webhooks.get(&name);
                // A webhook whose machine was deleted can still be paused and resumed.
                if before.is_none_or(|before| before.filter != filter) {
                    view.check_filter(&filter, |_| true)?;
                }
                match (from, before) {
                    (Some(from), _) => Ok(Some(resolve(&view, &filter, Some(from))?.log)),
                    (None, Some(before))
                        if !paused && has_lost_events(&view, &filter, before.position) =>
                    {
                        Err(QueryError::Gone)
                    }
                    (None, _) => Ok(None),
                }
            }
        };
        let permit = self.acquire(context, &self.lookups).await?;
        let position = query::run(&self.node, permit, check)
            .await
            .map_err(|error| explain_loss(error, &name, from))?;
        let cluster = self.feed.cluster();
        let change = WebhookChange::Set { url, filter, is_paused: paused, cluster, position };
        self.change_webhook(context, name, change).await
    }

    pub(crate) async fn delete_webhook(
        &self,
        context: &RequestContext,
        name: String,
    ) -> Result<WebhookChanged> {
        self.authorize_operator(context, &name)?;
        self.change_webhook(context, name, WebhookChange::Remove).await
    }

    async fn change_webhook(
        &self,
        context: &RequestContext,
        name: String,
        change: WebhookChange,
    ) -> Result<WebhookChanged> {
        let command = Command::Webhook { name: name.clone(), change };
        let Reply::Table(changed) = self.execute_admin(context, command).await? else {
            return Err(ApiError::unexpected_reply());
        };
        match changed.outcome {
            TableOutcome::Done => Ok(WebhookChanged { name, index: changed.index }),
            TableOutcome::Unknown => {
                let error = ApiError::refused(
                    format!("there is no webhook {name}"),
                    "`GET /v1/webhooks` lists all webhooks",
                );
                Err(error.with_hint_code(HintCode::ListWebhooks))
            }
            TableOutcome::LimitReached { max_len } => Err(ApiError::new(
                ProblemCode::LimitReached,
                format!("the cluster has reached its limit of {max_len} webhooks"),
                "delete unused webhooks",
            )),
            TableOutcome::AlreadyExists
            | TableOutcome::Invalid
            | TableOutcome::Forbidden
            | TableOutcome::NoOperator
            | TableOutcome::Lockout => Err(ApiError::unexpected_reply()),
        }
    }
}

/// Rewords the error for a start that the feed does not have. Its usual hint is meant for a watch.
fn explain_loss(error: ApiError, name: &str, from: Option<Start>) -> ApiError {
    let detail = match from {
        _ if error.code() != ProblemCode::Compacted => return error,
        Some(_) => error.to_string(),
        None => format!("the feed has evicted events that webhook {name} has not received"),
    };
    let hint = r#"resynchronize the receiver, then set `from` to the `position` of a list, or to "oldest""#;
    ApiError::new(ProblemCode::Compacted, detail, hint).with_hint_code(HintCode::WebhookFrom)
}

fn check_url(url: &str) -> Result<()> {
    let invalid = |reason: &str| {
        ApiError::invalid_argument(
            format!("invalid URL: {reason}"),
            "use a URL such as https://example.com/events",
        )
    };
    let uri = url.parse::<Uri>().map_err(|error| invalid(&error.to_string()))?;
    // Every operator can see the URL.
    if uri.authority().is_some_and(|authority| authority.as_str().contains('@')) {
        return Err(invalid("it must not contain a user name or password"));
    }
    if !matches!(uri.scheme_str(), Some("http" | "https")) || uri.host().is_none_or(str::is_empty) {
        return Err(invalid("it must start with http:// or https:// and name a host"));
    }
    Ok(())
}
