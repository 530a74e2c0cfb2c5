//! What all builders share: the options of a write, and the conversion of a machine's types.

use std::collections::BTreeMap;
use std::marker::PhantomData;
use std::pin::Pin;
use std::time::Duration;

use quorate_api::header::{QUORATE_REQUEST, SessionRequest};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::http::Operation;
use crate::{Client, ClientError};

/// Adds the setters that all writes have to a builder with the field `draft`.
macro_rules! write_options {
    () => {
        /// Sets the idempotency key, of 1 to 64 printable ASCII characters. A later request with
        /// the same key gets the same response, even if that was a rejection. Default: a
        /// [random key](crate::ClientConfig::generate_keys).
        pub fn key(mut self, key: impl Into<String>) -> Self {
            self.draft.request_id = Some(crate::operations::draft::RequestId::Key(key.into()));
            self
        }

        /// Identifies the write by its number in a [session](crate::Client::open_session), instead
        /// of by a key.
        pub fn session(mut self, request: quorate_api::header::SessionRequest) -> Self {
            self.draft.request_id = Some(crate::operations::draft::RequestId::Session(request));
            self
        }

        /// Sets the time since the first call with this key that may have been applied, if you are
        /// repeating one.
        ///
        /// The cluster evicts old keys, and uses the age to refuse a retry that it can no longer
        /// recognize. Without it, a key only protects against duplicates for 30 seconds.
        pub fn age(mut self, age: std::time::Duration) -> Self {
            self.draft.age = age;
            self
        }

        /// Sets the user on whose behalf the write is made, for the history.
        pub fn actor(mut self, actor: impl Into<String>) -> Self {
            self.draft.headers.insert(quorate_api::header::QUORATE_ACTOR, actor.into());
            self
        }

        /// Sets a W3C `traceparent`, which makes the cluster's spans part of that trace.
        pub fn traceparent(mut self, traceparent: impl Into<String>) -> Self {
            self.draft.headers.insert(quorate_api::header::TRACEPARENT, traceparent.into());
            self
        }

        /// Sets the W3C baggage of the trace: `key=value,...`.
        pub fn baggage(mut self, baggage: impl Into<String>) -> Self {
            self.draft.headers.insert(quorate_api::header::BAGGAGE, baggage.into());
            self
        }
    };
}

/// The future of a request. Dropping it cancels the request, which may be applied nevertheless.
pub type ResponseFuture<T> = Pin<Box<dyn Future<Output = Result<T, ClientError>> + Send>>;

/// Names a type without owning a value, so that a builder is `Send` for every `T`.
pub(crate) type Types<T> = PhantomData<fn() -> T>;

/// Identifies a write, so that the cluster applies it once and replays its response to retries.
#[derive(Clone, Debug)]
pub(crate) enum RequestId {
    Key(String),
    Session(SessionRequest),
}

/// The state of a builder. Setters cannot fail, so it keeps the first error until the request runs.
#[derive(Clone, Debug)]
pub(crate) struct Draft {
    pub(crate) client: Client,
    pub(crate) machine: String,
    pub(crate) request_id: Option<RequestId>,
    pub(super) age: Duration,
    pub(super) headers: BTreeMap<&'static str, String>,
    /// The parameters of a filter.
    params: Map<String, Value>,
    error: Option<ClientError>,
}

/// The JSON form of [`Machine::Event`](crate::Machine::Event).
#[derive(Default, Deserialize)]
pub(super) struct EventFields {
    pub(super) event: String,
    pub(super) data: Option<Map<String, Value>>,
}

impl Draft {
    pub(crate) fn new(client: &Client, machine: &str) -> Draft {
        Draft {
            client: client.clone(),
            machine: machine.to_owned(),
            request_id: None,
            age: Duration::ZERO,
            headers: BTreeMap::new(),
            params: Map::new(),
            error: None,
        }
    }

    /// Converts an argument to its type on the wire.
    pub(crate) fn encode<T: DeserializeOwned + Default>(
        &mut self,
        what: &str,
        value: impl Serialize,
    ) -> T {
        convert(value).unwrap_or_else(|error| {
            self.fail(format!("invalid {what}: {error}"));
            T::default()
        })
    }

    /// Adds a parameter of a filter, and returns all of them as the value of `where_params`.
    pub(crate) fn bind(&mut self, name: impl Into<String>, value: impl Serialize) -> Value {
        let value = self.encode("parameter", value);
        self.params.insert(name.into(), value);
        self.params.clone().into()
    }

    pub(crate) fn fail(&mut self, detail: String) {
        self.error.get_or_insert(ClientError::InvalidArgument(detail));
    }

    pub(crate) fn check(&self) -> Result<(), ClientError> {
        self.error.clone().map_or(Ok(()), Err)
    }

    /// Adds the request id and the other options to a write.
    pub(super) fn prepare(&self, operation: Operation) -> Result<Operation, ClientError> {
        let operation = match &self.request_id {
            Some(RequestId::Key(key)) => operation.key(key, self.age)?,
            Some(RequestId::Session(request)) => {
                operation.idempotent().header(QUORATE_REQUEST, &request.to_string())?
            }
            None if self.client.generates_keys() => operation.key(&random_key(), self.age)?,
            None => operation,
        };
        self.add_headers(operation)
    }

    /// Adds the options other than the request id, unless a setter has failed.
    pub(super) fn add_headers(&self, operation: Operation) -> Result<Operation, ClientError> {
        self.check()?;
        self.headers.iter().try_fold(operation, |it, (name, value)| it.header(name, value))
    }

    /// Sends a write with its options, and decodes the response.
    pub(super) async fn send<T: DeserializeOwned>(
        &self,
        operation: Operation,
    ) -> Result<T, ClientError> {
        self.client.call(&self.prepare(operation)?).await
    }
}

/// Converts between two types that have the same JSON form.
pub(crate) fn convert<T: DeserializeOwned>(value: impl Serialize) -> serde_json::Result<T> {
    serde_json::to_value(value).and_then(serde_json::from_value)
}

pub(crate) fn random_key() -> String {
    format!("{:032x}", random_id())
}

/// Returns 128 random bits, e.g. for a session id.
///
/// # Panics
///
/// Panics if the operating system's random number generator fails.
pub fn random_id() -> u128 {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).expect("the operating system provides random numbers");
    u128::from_ne_bytes(bytes)
}
