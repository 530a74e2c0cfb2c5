//! Messages for webhooks and their changes.

use std::sync::Arc;

use prost::{Message, Oneof};
use quorate_api::feed::{EventFilter, LogPosition, Position};
use quorate_api::webhooks::Secret;
use quorate_replica::state_machine::DecodeError;

use super::{required, variant};
use crate::command::webhook::{DeliveryFailure, FailureKind, WebhookChange, WebhookSettings};
use crate::store::parked::{Entry, ParkedEvents};
use crate::store::webhooks::{Retry, Webhook};

const FAILURE_KINDS: [FailureKind; 3] =
    [FailureKind::Failed, FailureKind::Unavailable, FailureKind::Gone];

#[derive(Clone, PartialEq, Message)]
pub(super) struct WebhookProto {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(message, optional, tag = "2")]
    settings: Option<SettingsProto>,
    #[prost(bytes = "vec", tag = "3")]
    secret: Vec<u8>,
    #[prost(message, repeated, tag = "4")]
    old_secrets: Vec<OldSecretProto>,
    #[prost(message, optional, tag = "5")]
    position: Option<PositionProto>,
    #[prost(uint64, tag = "6")]
    created: u64,
    #[prost(uint64, tag = "7")]
    generation: u64,
    #[prost(uint64, tag = "8")]
    moved: u64,
    #[prost(bool, tag = "9")]
    is_disabled: bool,
    #[prost(message, optional, tag = "10")]
    retry: Option<RetryProto>,
    #[prost(uint32, tag = "11")]
    consecutive_failures: u32,
    #[prost(uint64, tag = "12")]
    next_attempt_ms: u64,
    #[prost(uint64, tag = "13")]
    failures: u64,
    #[prost(message, repeated, tag = "14")]
    parked: Vec<ParkedProto>,
}

#[derive(Clone, PartialEq, Message)]
struct SettingsProto {
    #[prost(string, tag = "1")]
    url: String,
    #[prost(string, optional, tag = "2")]
    machine: Option<String>,
    #[prost(string, optional, tag = "3")]
    id: Option<String>,
    #[prost(string, optional, tag = "4")]
    state: Option<String>,
    #[prost(bool, tag = "5")]
    is_paused: bool,
    #[prost(uint32, tag = "6")]
    max_attempts: u32,
    #[prost(uint32, tag = "7")]
    cluster: u32,
}

#[derive(Clone, PartialEq, Message)]
struct OldSecretProto {
    #[prost(bytes = "vec", tag = "1")]
    secret: Vec<u8>,
    #[prost(uint64, tag = "2")]
    until_ms: u64,
}

#[derive(Clone, PartialEq, Message)]
struct RetryProto {
    #[prost(message, optional, tag = "1")]
    event: Option<PositionProto>,
    #[prost(uint32, tag = "2")]
    attempts: u32,
    #[prost(string, tag = "3")]
    error: String,
}

#[derive(Clone, PartialEq, Message)]
struct ParkedProto {
    #[prost(message, optional, tag = "1")]
    event: Option<PositionProto>,
    #[prost(uint64, tag = "2")]
    epoch: u64,
    #[prost(uint64, tag = "3")]
    bytes: u64,
    #[prost(bool, tag = "4")]
    is_due: bool,
}

#[derive(Clone, PartialEq, Message)]
struct PositionProto {
    #[prost(uint64, tag = "1")]
    index: u64,
    #[prost(uint32, tag = "2")]
    sub: u32,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct WebhookChangeProto {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(oneof = "ChangeKind", tags = "2, 3, 4, 5, 6, 7, 8, 9, 10")]
    change: Option<ChangeKind>,
}

#[derive(Clone, PartialEq, Oneof)]
enum ChangeKind {
    #[prost(message, tag = "2")]
    Set(SetProto),
    #[prost(message, tag = "3")]
    Remove(()),
    #[prost(message, tag = "4")]
    Report(ReportProto),
    #[prost(bytes, tag = "5")]
    Seed(Vec<u8>),
    #[prost(message, tag = "6")]
    Rotate(RotateProto),
    #[prost(message, tag = "7")]
    Redeliver(SelectionProto),
    #[prost(message, tag = "8")]
    Discard(SelectionProto),
    #[prost(message, tag = "9")]
    Failed(AttemptProto),
    #[prost(message, tag = "10")]
    Redelivered(AttemptProto),
}

#[derive(Clone, PartialEq, Message)]
struct SetProto {
    #[prost(message, optional, tag = "1")]
    settings: Option<SettingsProto>,
    #[prost(string, optional, tag = "2")]
    from: Option<String>,
    #[prost(bytes = "vec", optional, tag = "3")]
    secret: Option<Vec<u8>>,
}

#[derive(Clone, PartialEq, Message)]
struct ReportProto {
    #[prost(uint64, tag = "1")]
    generation: u64,
    #[prost(message, optional, tag = "2")]
    position: Option<PositionProto>,
    #[prost(bool, tag = "3")]
    has_delivered: bool,
}

#[derive(Clone, PartialEq, Message)]
struct RotateProto {
    #[prost(bytes = "vec", optional, tag = "1")]
    secret: Option<Vec<u8>>,
    #[prost(uint64, tag = "2")]
    overlap_ms: u64,
}

#[derive(Clone, PartialEq, Message)]
struct SelectionProto {
    #[prost(message, optional, tag = "1")]
    event: Option<PositionProto>,
    #[prost(uint64, tag = "2")]
    epoch: u64,
}

#[derive(Clone, PartialEq, Message)]
struct AttemptProto {
    #[prost(uint64, tag = "1")]
    generation: u64,
    #[prost(message, optional, tag = "2")]
    event: Option<PositionProto>,
    #[prost(message, optional, tag = "3")]
    failure: Option<FailureProto>,
    #[prost(uint64, tag = "4")]
    delay_ms: u64,
}

#[derive(Clone, PartialEq, Message)]
struct FailureProto {
    #[prost(uint32, tag = "1")]
    kind: u32,
    #[prost(string, tag = "2")]
    error: String,
}

pub(super) fn secret(key: Vec<u8>) -> Result<Secret, DecodeError> {
    Secret::try_from(key).map_err(|error| DecodeError::new(error.to_string()))
}

fn position(position: Option<PositionProto>) -> Result<LogPosition, DecodeError> {
    required(position, "position").map(Into::into)
}

impl WebhookProto {
    pub(super) fn new(name: &str, webhook: &Webhook) -> WebhookProto {
        let old_secret = |(secret, until_ms): &(Secret, u64)| OldSecretProto {
            secret: secret.as_bytes().to_vec(),
            until_ms: *until_ms,
        };
        let retry = |Retry { event, attempts, error }| RetryProto {
            event: Some(event.into()),
            attempts,
            error,
        };
        let parked = |(event, &Entry { epoch, bytes, is_due }): (&LogPosition, &Entry)| {
            ParkedProto { event: Some((*event).into()), epoch, bytes, is_due }
        };
        WebhookProto {
            name: name.to_owned(),
            settings: Some(webhook.settings.clone().into()),
            secret: webhook.secret.as_bytes().to_vec(),
            old_secrets: webhook.old_secrets.iter().map(old_secret).collect(),
            position: Some(webhook.position.into()),
            created: webhook.created,
            generation: webhook.generation,
            moved: webhook.moved,
            is_disabled: webhook.is_disabled,
            retry: webhook.retry.clone().map(retry),
            consecutive_failures: webhook.consecutive_failures,
            next_attempt_ms: webhook.next_attempt_ms,
            failures: webhook.failures,
            parked: webhook.parked.0.iter().map(parked).collect(),
        }
    }

    pub(super) fn into_entry(self) -> Result<(String, Webhook), DecodeError> {
        let old_secret = |old: OldSecretProto| secret(old.secret).map(|it| (it, old.until_ms));
        let retry = |RetryProto { event, attempts, error }| {
            position(event).map(|event| Retry { event, attempts, error })
        };
        let parked = |ParkedProto { event, epoch, bytes, is_due }| {
            position(event).map(|event| (event, Entry { epoch, bytes, is_due }))
        };
        let parked = self.parked.into_iter().map(parked).collect::<Result<_, _>>()?;
        let webhook = Webhook {
            settings: required(self.settings, "settings")?.into(),
            secret: secret(self.secret)?,
            old_secrets: self.old_secrets.into_iter().map(old_secret).collect::<Result<_, _>>()?,
            position: position(self.position)?,
            created: self.created,
            generation: self.generation,
            moved: self.moved,
            is_disabled: self.is_disabled,
            retry: self.retry.map(retry).transpose()?,
            consecutive_failures: self.consecutive_failures,
            next_attempt_ms: self.next_attempt_ms,
            failures: self.failures,
            parked: ParkedEvents(Arc::new(parked)),
        };
        Ok((self.name, webhook))
    }
}

impl WebhookChangeProto {
    pub(super) fn new(name: &str, change: &WebhookChange) -> WebhookChangeProto {
        let key = |secret: Secret| secret.as_bytes().to_vec();
        let change = match change.clone() {
            WebhookChange::Set { settings, from, secret } => ChangeKind::Set(SetProto {
                settings: Some(settings.into()),
                from: from.map(|from| from.to_string()),
                secret: secret.map(key),
            }),
            WebhookChange::Remove => ChangeKind::Remove(()),
            WebhookChange::Seed(seed) => ChangeKind::Seed(key(seed)),
            WebhookChange::Rotate { secret, overlap_ms } => {
                ChangeKind::Rotate(RotateProto { secret: secret.map(key), overlap_ms })
            }
            WebhookChange::Redeliver(event) => ChangeKind::Redeliver(event.into()),
            WebhookChange::Discard(event) => ChangeKind::Discard(event.into()),
            WebhookChange::Report { generation, position, has_delivered } => {
                let position = Some(position.into());
                ChangeKind::Report(ReportProto { generation, position, has_delivered })
            }
            WebhookChange::Failed { generation, event, failure, delay_ms } => {
                let (event, failure) = (Some(event.into()), Some(failure.into()));
                ChangeKind::Failed(AttemptProto { generation, event, failure, delay_ms })
            }
            WebhookChange::Redelivered { generation, event, failure } => {
                let (event, failure) = (Some(event.into()), failure.map(Into::into));
                ChangeKind::Redelivered(AttemptProto { generation, event, failure, delay_ms: 0 })
            }
        };
        WebhookChangeProto { name: name.to_owned(), change: Some(change) }
    }

    pub(super) fn into_parts(self) -> Result<(String, WebhookChange), DecodeError> {
        let start = |text: String| text.parse().map_err(|_| DecodeError::new("invalid start"));
        let change = match required(self.change, "webhook change")? {
            ChangeKind::Set(set) => WebhookChange::Set {
                settings: required(set.settings, "settings")?.into(),
                from: set.from.map(start).transpose()?,
                secret: set.secret.map(secret).transpose()?,
            },
            ChangeKind::Remove(()) => WebhookChange::Remove,
            ChangeKind::Seed(seed) => WebhookChange::Seed(secret(seed)?),
            ChangeKind::Rotate(rotate) => WebhookChange::Rotate {
                secret: rotate.secret.map(secret).transpose()?,
                overlap_ms: rotate.overlap_ms,
            },
            ChangeKind::Redeliver(selection) => WebhookChange::Redeliver(selection.into()),
            ChangeKind::Discard(selection) => WebhookChange::Discard(selection.into()),
            ChangeKind::Report(report) => WebhookChange::Report {
                generation: report.generation,
                position: position(report.position)?,
                has_delivered: report.has_delivered,
            },
            ChangeKind::Failed(attempt) => WebhookChange::Failed {
                generation: attempt.generation,
                event: position(attempt.event)?,
                failure: required(attempt.failure, "failure")?.try_into()?,
                delay_ms: attempt.delay_ms,
            },
            ChangeKind::Redelivered(attempt) => WebhookChange::Redelivered {
                generation: attempt.generation,
                event: position(attempt.event)?,
                failure: attempt.failure.map(TryInto::try_into).transpose()?,
            },
        };
        Ok((self.name, change))
    }
}

impl From<WebhookSettings> for SettingsProto {
    fn from(settings: WebhookSettings) -> SettingsProto {
        let WebhookSettings { url, filter, is_paused, max_attempts, cluster } = settings;
        let EventFilter { machine, id, state } = filter;
        SettingsProto { url, machine, id, state, is_paused, max_attempts, cluster }
    }
}

impl From<SettingsProto> for WebhookSettings {
    fn from(settings: SettingsProto) -> WebhookSettings {
        let SettingsProto { url, machine, id, state, is_paused, max_attempts, cluster } = settings;
        let filter = EventFilter { machine, id, state };
        WebhookSettings { url, filter, is_paused, max_attempts, cluster }
    }
}

impl From<DeliveryFailure> for FailureProto {
    fn from(DeliveryFailure { kind, error }: DeliveryFailure) -> FailureProto {
        FailureProto { kind: kind as u32, error }
    }
}

impl TryFrom<FailureProto> for DeliveryFailure {
    type Error = DecodeError;

    fn try_from(FailureProto { kind, error }: FailureProto) -> Result<Self, DecodeError> {
        Ok(DeliveryFailure { kind: variant(&FAILURE_KINDS, kind, "kind of failure")?, error })
    }
}

impl From<Option<Position>> for SelectionProto {
    fn from(event: Option<Position>) -> SelectionProto {
        let epoch = event.map_or(0, |event| event.epoch);
        SelectionProto { event: event.map(|event| event.log.into()), epoch }
    }
}

impl From<SelectionProto> for Option<Position> {
    fn from(SelectionProto { event, epoch }: SelectionProto) -> Option<Position> {
        event.map(|event| Position { epoch, log: event.into() })
    }
}

impl From<LogPosition> for PositionProto {
    fn from(LogPosition { index, sub }: LogPosition) -> PositionProto {
        PositionProto { index, sub }
    }
}

impl From<PositionProto> for LogPosition {
    fn from(PositionProto { index, sub }: PositionProto) -> LogPosition {
        LogPosition { index, sub }
    }
}
