//! `Webhook`: an operator's changes to a webhook, and the leader's reports on its deliveries.

use std::sync::Arc;

use quorate_api::feed::{EventFilter, LogPosition, Start};
use quorate_api::webhooks::Secret;
use quorate_replica::state_machine::Context;
use ring::hmac;

use crate::command::table_outcome::TableOutcome;
use crate::command::webhook::{DeliveryFailure, FailureKind, WebhookChange, WebhookSettings};
use crate::store::View;
use crate::store::parked::ParkedEvents;
use crate::store::webhooks::{MAX_WEBHOOKS, Retry, Webhook};

/// The most secrets with which a message is signed.
const MAX_SECRETS: usize = 5;

impl View {
    pub(crate) fn change_webhook(
        &mut self,
        context: &Context,
        name: String,
        change: WebhookChange,
    ) -> TableOutcome {
        let index = context.entry.index.0;
        match change {
            WebhookChange::Set { settings, from, secret } => {
                self.set_webhook(index, name, settings, from, secret)
            }
            WebhookChange::Remove => {
                let Some(mut webhook) = self.head.webhooks.remove(&name) else {
                    return TableOutcome::Unknown;
                };
                for position in webhook.parked.select(None) {
                    self.unpark(&mut webhook, position);
                }
                TableOutcome::Done
            }
            WebhookChange::Seed(seed) => {
                self.head.webhooks.seed = Some(Arc::new(seed));
                TableOutcome::Done
            }
            WebhookChange::Rotate { secret, overlap_ms } => self.update(name, |view, webhook| {
                let Some(secret) = secret.or_else(|| view.derive_secret(index)) else {
                    return TableOutcome::Invalid;
                };
                rotate(webhook, secret, view.head.now_ms, overlap_ms)
            }),
            WebhookChange::Redeliver(event) => self.update(name, |_, webhook| {
                let selected = webhook.parked.select(event);
                selected.iter().for_each(|position| webhook.parked.set_due(*position, true));
                TableOutcome::Selected { len: selected.len() }
            }),
            WebhookChange::Discard(event) => self.update(name, |view, webhook| {
                let selected = webhook.parked.select(event);
                selected.iter().for_each(|position| view.unpark(webhook, *position));
                TableOutcome::Selected { len: selected.len() }
            }),
            WebhookChange::Report { generation, position, has_delivered } => {
                self.update(name, |view, webhook| {
                    if generation < webhook.moved {
                        return TableOutcome::Unknown;
                    }
                    // An old and a new leader may both report. Delivery must never move backwards.
                    let position = webhook.position.max(position.min(view.head.feed.end));
                    webhook.position = position;
                    webhook.retry.take_if(|retry| retry.event <= position);
                    if has_delivered && webhook.retry.is_none() {
                        (webhook.consecutive_failures, webhook.next_attempt_ms) = (0, 0);
                    }
                    TableOutcome::Done
                })
            }
            WebhookChange::Failed { generation, event, failure, delay_ms } => {
                self.update(name, |view, webhook| {
                    if generation != webhook.generation || event <= webhook.position {
                        return TableOutcome::Unknown;
                    }
                    webhook.next_attempt_ms = view.head.now_ms.saturating_add(delay_ms);
                    view.record_failure(webhook, event, failure);
                    TableOutcome::Done
                })
            }
            WebhookChange::Redelivered { generation, event, failure } => {
                self.update(name, |view, webhook| {
                    if generation != webhook.generation || !webhook.parked.is_due(event) {
                        return TableOutcome::Unknown;
                    }
                    view.record_redelivery(webhook, event, failure);
                    TableOutcome::Done
                })
            }
        }
    }

    /// Changes an existing webhook. The change is kept unless it is refused.
    fn update(
        &mut self,
        name: String,
        change: impl FnOnce(&mut View, &mut Webhook) -> TableOutcome,
    ) -> TableOutcome {
        let Some(mut webhook) = self.head.webhooks.get(&name).cloned() else {
            return TableOutcome::Unknown;
        };
        let outcome = change(self, &mut webhook);
        if matches!(outcome, TableOutcome::Done | TableOutcome::Selected { .. }) {
            self.head.webhooks.insert(name, webhook);
        }
        outcome
    }

    fn set_webhook(
        &mut self,
        index: u64,
        name: String,
        settings: WebhookSettings,
        from: Option<Start>,
        secret: Option<Secret>,
    ) -> TableOutcome {
        let before = self.head.webhooks.get(&name);
        if before.is_none() && self.head.webhooks.len() >= MAX_WEBHOOKS {
            return TableOutcome::LimitReached { max_len: MAX_WEBHOOKS };
        }
        let (secret, old_secrets) = match (secret, before) {
            (Some(secret), Some(before)) if secret != before.secret => (secret, Vec::new()),
            (_, Some(before)) => (before.secret.clone(), before.old_secrets.clone()),
            (secret, None) => match secret.or_else(|| self.derive_secret(index)) {
                Some(secret) => (secret, Vec::new()),
                None => return TableOutcome::Invalid,
            },
        };
        let (position, moved) = match (from, before) {
            (Some(from), _) => (self.resolve(from, &settings.filter), index),
            (None, Some(before)) => (before.position, before.moved),
            (None, None) => (self.head.feed.end, index),
        };
        let webhook = Webhook {
            settings,
            secret,
            old_secrets,
            position,
            created: before.map_or(index, |before| before.created),
            generation: index,
            moved,
            is_disabled: false,
            retry: None,
            consecutive_failures: 0,
            next_attempt_ms: 0,
            failures: before.map_or(0, |before| before.failures),
            parked: before.map_or_else(ParkedEvents::default, |before| before.parked.clone()),
        };
        self.head.webhooks.insert(name, webhook);
        TableOutcome::Done
    }

    /// If events at `from` have left the feed, the position is before its start, so that the loss
    /// shows.
    fn resolve(&self, from: Start, filter: &EventFilter) -> LogPosition {
        match from {
            Start::After(position) => position.log.min(self.head.feed.end),
            Start::Oldest => self.start(filter).position,
            Start::TimeMs(time_ms) => self.position_at(time_ms, filter).unwrap_or_default(),
        }
    }

    /// Returns `None` if there is no seed.
    fn derive_secret(&self, index: u64) -> Option<Secret> {
        let key = hmac::Key::new(hmac::HMAC_SHA256, self.head.webhooks.seed.as_ref()?.as_bytes());
        hmac::sign(&key, &index.to_be_bytes()).as_ref().to_vec().try_into().ok()
    }

    fn record_failure(
        &mut self,
        webhook: &mut Webhook,
        event: LogPosition,
        DeliveryFailure { kind, error }: DeliveryFailure,
    ) {
        webhook.failures += 1;
        webhook.consecutive_failures = webhook.consecutive_failures.saturating_add(1);
        webhook.is_disabled |= kind == FailureKind::Gone;
        let counts = kind == FailureKind::Failed;
        let before = webhook.retry.take().filter(|retry| retry.event == event);
        let attempts = before.map_or(0, |retry| retry.attempts).saturating_add(counts.into());
        let is_last = counts && (1..=attempts).contains(&webhook.settings.max_attempts);
        if is_last && self.park(webhook, event, attempts, &error) {
            webhook.position = event;
        } else {
            webhook.retry = Some(Retry { event, attempts, error });
        }
    }

    fn record_redelivery(
        &mut self,
        webhook: &mut Webhook,
        event: LogPosition,
        failure: Option<DeliveryFailure>,
    ) {
        let Some(DeliveryFailure { kind, error }) = failure else {
            return self.unpark(webhook, event);
        };
        webhook.failures += 1;
        webhook.is_disabled |= kind == FailureKind::Gone;
        webhook.parked.set_due(event, kind != FailureKind::Failed);
        self.park_again(webhook, event, &error);
    }
}

fn rotate(webhook: &mut Webhook, secret: Secret, now_ms: u64, overlap_ms: u64) -> TableOutcome {
    let previous = std::mem::replace(&mut webhook.secret, secret);
    webhook.old_secrets.push((previous, u64::MAX));
    webhook.old_secrets.retain_mut(|(old, until_ms)| {
        *until_ms = now_ms.saturating_add(overlap_ms).min(*until_ms);
        *until_ms > now_ms && *old != webhook.secret
    });
    if webhook.old_secrets.len() >= MAX_SECRETS {
        return TableOutcome::LimitReached { max_len: MAX_SECRETS };
    }
    TableOutcome::Done
}
