//! Webhook management.

use quorate_api::webhooks::{
    MessageId, ParkedChanged, ParkedPage, RotateSecret, SelectParked, SetWebhook, WebhookChanged,
    WebhookList,
};

use crate::client::Client;
use crate::error::ClientError;
use crate::http::Operation;
use crate::operations::draft::Draft;
use crate::operations::list::List;

/// Webhooks.
impl Client {
    /// Lists all webhooks with their feed positions and last errors.
    ///
    /// # Errors
    ///
    /// The [common errors](Client#errors); it needs the role `operator`.
    pub async fn webhooks(&self) -> Result<WebhookList, ClientError> {
        self.call(&Operation::get(&["v1", "webhooks"])).await
    }

    /// Creates a webhook or replaces its settings. If it is new, the result has its secret, which
    /// cannot be read later.
    ///
    /// # Errors
    ///
    /// Refused with `invalid_argument` if the URL or the filter is invalid, `machine_not_found`,
    /// `compacted` if the feed no longer has the events at which it would start, or
    /// `limit_reached`. See also the [common errors](Client#errors); it needs the role `operator`.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # async fn example(client: quorate_client::Client) -> Result<(), quorate_client::ClientError> {
    /// use quorate_client::api::webhooks::SetWebhook;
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
        self.call(&Operation::put(&["v1", "webhooks", name]).json(webhook)?.random_key()?).await
    }

    /// Replaces the signing secret of a webhook. The result has the new one.
    ///
    /// # Errors
    ///
    /// Refused with `refused` if there is no such webhook, or `limit_reached` if too many of its
    /// secrets still overlap. See also the [common errors](Client#errors); it needs the role
    /// `operator`.
    pub async fn rotate_webhook_secret(
        &self,
        name: &str,
        rotation: &RotateSecret,
    ) -> Result<WebhookChanged, ClientError> {
        let operation = Operation::post(&["v1", "webhooks", name, "rotate"]);
        self.call(&operation.json(rotation)?.random_key()?).await
    }

    /// Lists the parked events of a webhook, oldest first.
    ///
    /// # Errors
    ///
    /// Reading the list is refused with `refused` if there is no such webhook. See also
    /// [`List::page`]; it needs the role `operator`.
    pub fn parked_events(&self, name: &str) -> List<ParkedPage> {
        List::new(Draft::new(self, ""), Operation::get(&["v1", "webhooks", name, "parked"]))
    }

    /// Schedules one more attempt for a parked event, or for all of them if `id` is `None`. An
    /// event that fails again stays parked.
    ///
    /// # Errors
    ///
    /// Refused with `refused` if there is no such webhook or parked event. See also the
    /// [common errors](Client#errors); it needs the role `operator`.
    pub async fn redeliver_parked(
        &self,
        name: &str,
        id: Option<MessageId>,
    ) -> Result<ParkedChanged, ClientError> {
        self.call(&change_parked(name, "redeliver", id)?).await
    }

    /// Discards a parked event, or all of them if `id` is `None`.
    ///
    /// # Errors
    ///
    /// Refused with `refused` if there is no such webhook or parked event. See also the
    /// [common errors](Client#errors); it needs the role `operator`.
    pub async fn discard_parked(
        &self,
        name: &str,
        id: Option<MessageId>,
    ) -> Result<ParkedChanged, ClientError> {
        self.call(&change_parked(name, "discard", id)?).await
    }

    /// Deletes a webhook. Not retried after an unknown outcome.
    ///
    /// # Errors
    ///
    /// Refused with `refused` if there is no such webhook. See also the
    /// [common errors](Client#errors); it needs the role `operator`.
    pub async fn delete_webhook(&self, name: &str) -> Result<WebhookChanged, ClientError> {
        self.call(&Operation::delete(&["v1", "webhooks", name])).await
    }
}

fn change_parked(name: &str, verb: &str, id: Option<MessageId>) -> Result<Operation, ClientError> {
    let operation = Operation::post(&["v1", "webhooks", name, "parked", verb]);
    operation.json(&SelectParked { id, all: id.is_none() })?.random_key()
}
