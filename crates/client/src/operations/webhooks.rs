//! Webhook management.

use quorate_api::webhooks::{SetWebhook, WebhookChanged, WebhookList};

use crate::client::Client;
use crate::error::ClientError;
use crate::http::Operation;

/// Webhooks.
impl Client {
    /// Lists all webhooks with their feed positions and last errors.
    pub async fn webhooks(&self) -> Result<WebhookList, ClientError> {
        self.call(&Operation::get(&["v1", "webhooks"])).await
    }

    /// Creates a webhook or replaces its settings.
    pub async fn set_webhook(
        &self,
        name: &str,
        webhook: &SetWebhook,
    ) -> Result<WebhookChanged, ClientError> {
        self.call(&Operation::put(&["v1", "webhooks", name]).json(webhook)?).await
    }

    /// Deletes a webhook. Not retried after an unknown outcome.
    pub async fn delete_webhook(&self, name: &str) -> Result<WebhookChanged, ClientError> {
        self.call(&Operation::delete(&["v1", "webhooks", name])).await
    }
}
