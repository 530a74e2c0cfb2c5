//! Like [`convert`](super::convert), for the messages about webhooks.

use std::fmt;

use quorate_api::feed::EventFilter;
use quorate_api::webhooks::{
    MessageId, ParkedChanged, ParkedEvent, ParkedPage, Secret, SelectParked, WebhookChanged,
    WebhookList, WebhookStatus,
};

use super::convert::name_of;
use super::proto as pb;
use crate::error::{ApiError, Result};

pub(super) fn parse_secret(text: Option<String>) -> Result<Option<Secret>> {
    text.map(Secret::try_from).transpose().map_err(|error| {
        ApiError::invalid_argument(error.to_string(), "omit `secret` to get a random one")
    })
}

pub(super) fn parse_selection(id: Option<String>, all: bool) -> Result<SelectParked> {
    let id = id.map(MessageId::try_from).transpose().map_err(|error| {
        ApiError::invalid_argument(error.to_string(), "`ListParked` shows the ids")
    })?;
    Ok(SelectParked { id, all })
}

impl From<WebhookList> for pb::WebhookList {
    fn from(WebhookList { webhooks }: WebhookList) -> Self {
        pb::WebhookList { webhooks: webhooks.into_iter().map(Into::into).collect() }
    }
}

impl From<WebhookStatus> for pb::webhook_list::Row {
    fn from(status: WebhookStatus) -> Self {
        let WebhookStatus {
            name,
            url,
            filter,
            state,
            max_attempts,
            position,
            lag,
            parked,
            attempts,
            failures,
            error,
        } = status;
        let filter = Some(filter).filter(|filter| *filter != EventFilter::default());
        let filter =
            filter.map(|EventFilter { machine, id, state }| pb::Filter { machine, id, state });
        let (state, position) = (name_of(&state), position.to_string());
        Self {
            name,
            url,
            filter,
            state,
            position,
            lag,
            error,
            max_attempts,
            parked,
            attempts,
            failures,
        }
    }
}

impl From<WebhookChanged> for pb::WebhookChanged {
    fn from(WebhookChanged { name, index, secret }: WebhookChanged) -> Self {
        pb::WebhookChanged { name, index, secret: secret.as_ref().map(Secret::expose) }
    }
}

impl From<ParkedPage> for pb::ParkedPage {
    fn from(ParkedPage { parked, cursor }: ParkedPage) -> Self {
        let row = |ParkedEvent { id, attempts, error, failed_ms, redelivering, event }| {
            let (id, event) = (id.to_string(), Some(event.into()));
            pb::parked_page::Row { id, attempts, error, failed_ms, redelivering, event }
        };
        pb::ParkedPage { parked: parked.into_iter().map(row).collect(), cursor }
    }
}

impl From<ParkedChanged> for pb::ParkedChanged {
    fn from(ParkedChanged { name, events, index }: ParkedChanged) -> Self {
        pb::ParkedChanged { name, events, index }
    }
}

/// Implements `Debug` for the messages that may hold a secret. `build.rs` does not derive it.
macro_rules! debug_name_only {
    ($($message:ident),*) => {$(
        impl fmt::Debug for pb::$message {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.debug_struct(stringify!($message)).field("name", &self.name).finish_non_exhaustive()
            }
        }
    )*};
}

debug_name_only!(WebhookRequest, RotateRequest, WebhookChanged);
