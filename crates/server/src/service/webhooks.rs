//! Managing webhooks. [`crate::feed`] delivers their events.

use axum::http::Uri;
use quorate_api::access::Role;
use quorate_api::problem::{HintCode, ProblemCode};
use quorate_api::webhooks::{SetWebhook, WebhookChanged, WebhookList};
use quorate_machine::{Command, Reply, TableOutcome, WebhookChange};

use super::{Read, RequestContext, Service};
use crate::error::{ApiError, Result};
use crate::feed::webhook_statuses;

impl Service {
    pub(crate) async fn list_webhooks(
        &self,
        context: &RequestContext,
    ) -> Result<Read<WebhookList>> {
        self.authorize(context, Role::Operator)?;
        let feed_id = self.feed.id().await;
        self.read(context, move |registry, _| {
            Ok(WebhookList { webhooks: webhook_statuses(registry, feed_id) })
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
        // This also starts the feed if necessary, and only a started feed has an id.
        let place = self.feed.resolve(from).await?;
        // A webhook whose machine was deleted can still be paused and resumed.
        let check = self.node.read_stale({
            let (name, filter) = (name.clone(), filter.clone());
            move |registry| match registry.webhooks().get(&name) {
                Some(webhook) if webhook.filter == filter => Ok(()),
                _ => registry.check_filter(&filter, |_| true),
            }
        });
        check.await?.value?;
        let (cluster, place) = (self.feed.id().await, from.map(|_| place));
        self.change_webhook(
            context,
            name,
            WebhookChange::Set { url, filter, is_paused: paused, cluster, place },
        )
        .await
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
