//! Webhook management.

use quorate_api::webhooks::{
    MessageId, ParkedChanged, ParkedPage, RotateSecret, SelectParked, SetWebhook, WebhookChanged,
    WebhookList,
};

use crate::client::Client;
use crate::error::ClientError;
use crate::http::Operation;
use crate::operations::Raw;
use crate::operations::options::{RequestId, WriteOptions};

/// Webhooks.
impl Client {
    /// Lists all webhooks with their feed positions and last errors.
    pub async fn webhooks(&self) -> Result<WebhookList, ClientError> {
        self.call(&Operation::get(&["v1", "webhooks"])).await
    }

    /// Creates a webhook or replaces its settings. If it is new, the result has its secret, which
    /// cannot be read later.
    ///
    /// ```no_run
    /// # async fn example(client: quorate_client::Client) -> Result<(), quorate_client::ClientError> {
    /// use quorate_api::webhooks::SetWebhook;
    ///
    /// let webhook = SetWebhook { url: "https://example.com/events".into(), ..Default::default() };
    /// if let Some(secret) = client.set_webhook("mail", &webhook).await?.secret {
    ///     println!("configure the receiver with {}", secret.expose());
    /// }
    /// # Ok(()) }
    /// ```
    pub async fn set_webhook(
        &self,
        name: &str,
        webhook: &SetWebhook,
    ) -> Result<WebhookChanged, ClientError> {
        self.call(&once(Operation::put(&["v1", "webhooks", name]).json(webhook)?)?).await
    }

    /// Replaces the signing secret of a webhook. The result has the new one.
    pub async fn rotate_webhook_secret(
        &self,
        name: &str,
        rotation: &RotateSecret,
    ) -> Result<WebhookChanged, ClientError> {
        let operation = Operation::post(&["v1", "webhooks", name, "rotate"]);
        self.call(&once(operation.json(rotation)?)?).await
    }

    /// Schedules one more attempt for a parked event, or for all of them if `id` is `None`. An
    /// event that fails again stays parked.
    pub async fn redeliver_parked(
        &self,
        name: &str,
        id: Option<MessageId>,
    ) -> Result<ParkedChanged, ClientError> {
        self.call(&change_parked(name, "redeliver", id)?).await
    }

    /// Discards a parked event, or all of them if `id` is `None`.
    pub async fn discard_parked(
        &self,
        name: &str,
        id: Option<MessageId>,
    ) -> Result<ParkedChanged, ClientError> {
        self.call(&change_parked(name, "discard", id)?).await
    }

    /// Deletes a webhook. Not retried after an unknown outcome.
    pub async fn delete_webhook(&self, name: &str) -> Result<WebhookChanged, ClientError> {
        self.call(&Operation::delete(&["v1", "webhooks", name])).await
    }
}

/// Webhooks.
impl Raw<'_> {
    /// Returns up to `limit` parked events of a webhook, oldest first. `cursor` comes from the
    /// previous page.
    pub async fn parked_events(
        self,
        name: &str,
        limit: Option<u32>,
        cursor: Option<&str>,
    ) -> Result<ParkedPage, ClientError> {
        let operation = Operation::get(&["v1", "webhooks", name, "parked"]);
        self.0.call(&operation.query("limit", limit).query("cursor", cursor)).await
    }
}

fn change_parked(name: &str, verb: &str, id: Option<MessageId>) -> Result<Operation, ClientError> {
    let operation = Operation::post(&["v1", "webhooks", name, "parked", verb]);
    once(operation.json(&SelectParked { id, all: id.is_none() })?)
}

/// Adds a request id, so that a retry is not applied again and gets the same response.
fn once(operation: Operation) -> Result<Operation, ClientError> {
    operation.options(&WriteOptions::default().with_request_id(RequestId::random()))
}
