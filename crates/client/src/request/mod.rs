//! Builders for requests about instances. A builder does nothing until it is awaited.
//!
//! The methods of [`Client`] create them, so their names are rarely needed.

/// Adds the setters that all writes have to a builder with the field `draft`.
macro_rules! write_options {
    () => {
        /// Sets the idempotency key, of 1 to 64 printable ASCII characters. A later request with
        /// the same key gets the same response, even if that was a rejection. The default is
        /// a random key.
        pub fn key(mut self, key: impl Into<String>) -> Self {
            self.draft.options.request_id = Some(crate::RequestId::Key(key.into()));
            self
        }

        /// Sets the user on whose behalf the write is made, for the history.
        pub fn actor(mut self, actor: impl Into<String>) -> Self {
            self.draft.options.actor = Some(actor.into());
            self
        }

        /// Replaces all options, including the key and the actor.
        pub fn options(mut self, options: crate::WriteOptions) -> Self {
            self.draft.options = options;
            self
        }
    };
}

pub(crate) mod batch;
pub(crate) mod items;
pub(crate) mod read;
pub(crate) mod take;
pub(crate) mod write;

use std::marker::PhantomData;
use std::pin::Pin;

use quorate_api::problem::WasApplied;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

pub use self::batch::Transact;
pub use self::read::{List, Subscribe, Wait};
pub use self::take::Take;
pub use self::write::{Create, Delete, Propose};
use crate::{Client, ClientError, WriteOptions};

/// The future of a request. Dropping it cancels the request, which may be applied nevertheless.
pub type ResponseFuture<T> = Pin<Box<dyn Future<Output = Result<T, ClientError>> + Send>>;

/// Names a machine's types without owning a value, so that a builder is `Send` for every `M`.
pub(crate) type Types<M> = PhantomData<fn() -> M>;

/// What all builders have. Setters cannot fail, so it keeps the first error until the request runs.
#[derive(Clone, Debug)]
pub(crate) struct Draft {
    pub(crate) client: Client,
    pub(crate) machine: String,
    options: WriteOptions,
    error: Option<ClientError>,
}

/// The JSON form of [`Machine::Event`](crate::Machine::Event).
#[derive(Default, Deserialize)]
struct EventFields {
    event: String,
    data: Option<Map<String, Value>>,
}

impl Draft {
    pub(crate) fn new(client: &Client, machine: &str) -> Draft {
        let (client, machine) = (client.clone(), machine.to_owned());
        Draft { client, machine, options: WriteOptions::default(), error: None }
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

    pub(crate) fn fail(&mut self, detail: String) {
        self.error.get_or_insert(ClientError::InvalidArgument(detail));
    }

    pub(crate) fn check(&self) -> Result<(), ClientError> {
        self.error.clone().map_or(Ok(()), Err)
    }
}

/// Converts between two types that have the same JSON form.
pub(crate) fn convert<T: DeserializeOwned>(value: impl Serialize) -> serde_json::Result<T> {
    serde_json::to_value(value).and_then(serde_json::from_value)
}

/// The error for a valid response that the types of a machine cannot hold.
fn mismatch(error: &serde_json::Error, applied: WasApplied) -> ClientError {
    ClientError::TypeMismatch { detail: error.to_string(), applied }
}
