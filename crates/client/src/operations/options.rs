//! Parameter types of the operations.

use std::borrow::Cow;
use std::time::Duration;

use quorate_api::header::{
    BAGGAGE, IDEMPOTENCY_KEY, QUORATE_ACTOR, QUORATE_REQUEST, SessionRequest, TRACEPARENT,
    check_key,
};

use crate::client::Client;
use crate::error::ClientError;
use crate::http::Operation;

/// Identifies a write, so that the cluster applies it once and replays the first response to
/// retries.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum RequestId {
    /// An idempotency key of 1 to 64 printable ASCII characters (`Idempotency-Key`). The cluster
    /// keeps the response until newer ones evict it.
    Key(String),
    /// A sequence number in a session opened with [`Client::open_session`] (`Quorate-Request`).
    Session(SessionRequest),
}

impl RequestId {
    /// Generates a random idempotency key.
    pub fn random() -> RequestId {
        RequestId::Key(random_key())
    }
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

/// Options for a write.
///
/// # Examples
///
/// ```
/// use quorate_client::{RequestId, WriteOptions};
///
/// let options = WriteOptions::default().with_request_id(RequestId::Key("order-17".into())).with_actor("ann");
/// assert_eq!(options.actor.as_deref(), Some("ann"));
/// ```
#[derive(Clone, Default, Debug)]
#[non_exhaustive]
pub struct WriteOptions {
    /// Lets the cluster deduplicate retries. Defaults to a random key; see
    /// [`ClientConfig::generate_keys`](crate::ClientConfig::generate_keys).
    pub request_id: Option<RequestId>,
    /// The time since the write was first sent; zero unless you are repeating an earlier call.
    ///
    /// The cluster evicts old idempotency keys, and uses the age to refuse a retry that it can no
    /// longer deduplicate. Without it, a key only protects against duplicates for 30 seconds.
    pub age: Duration,
    /// The user on whose behalf the write is made, recorded in the history.
    pub actor: Option<String>,
    /// Whether the response to a proposal lists its steps through the cluster, with timings.
    pub explain: bool,
    /// A W3C `traceparent`, to make the cluster's spans part of the caller's trace.
    pub traceparent: Option<String>,
    /// W3C baggage for the trace: `key=value,...`.
    pub baggage: Option<String>,
}

impl WriteOptions {
    /// Sets [`request_id`](Self::request_id).
    #[must_use]
    pub fn with_request_id(mut self, request_id: RequestId) -> WriteOptions {
        self.request_id = Some(request_id);
        self
    }

    /// Sets [`age`](Self::age).
    #[must_use]
    pub fn with_age(mut self, age: Duration) -> WriteOptions {
        self.age = age;
        self
    }

    /// Sets [`actor`](Self::actor).
    #[must_use]
    pub fn with_actor(mut self, actor: impl Into<String>) -> WriteOptions {
        self.actor = Some(actor.into());
        self
    }
}

impl Operation {
    /// Adds the headers for `options`. A request id makes the operation idempotent.
    pub(crate) fn options(mut self, options: &WriteOptions) -> Result<Operation, ClientError> {
        match &options.request_id {
            Some(RequestId::Key(key)) => {
                check_key(key).map_err(|reason| {
                    ClientError::InvalidArgument(format!("invalid key {key:?}: {reason}"))
                })?;
                self.age = Some(options.age);
                self = self.idempotent().header(IDEMPOTENCY_KEY, Some(key))?;
            }
            Some(RequestId::Session(request)) => {
                self = self.idempotent().header(QUORATE_REQUEST, Some(&request.to_string()))?
            }
            None => {}
        }
        self.header(QUORATE_ACTOR, options.actor.as_deref())?
            .header(TRACEPARENT, options.traceparent.as_deref())?
            .header(BAGGAGE, options.baggage.as_deref())
    }
}

impl Client {
    /// Adds a random idempotency key if `options` has no request id and key generation is on.
    pub(crate) fn with_key<'a>(&self, options: &'a WriteOptions) -> Cow<'a, WriteOptions> {
        match options.request_id.is_none() && self.generates_keys() {
            true => Cow::Owned(options.clone().with_request_id(RequestId::random())),
            false => Cow::Borrowed(options),
        }
    }
}

/// Selects a page of [`Raw::machines`](crate::Raw::machines).
#[derive(Clone, Default, Debug)]
#[non_exhaustive]
pub struct PageQuery {
    /// The maximum number of items. Defaults to the server's page size.
    pub limit: Option<u32>,
    /// The `cursor` of the previous page.
    pub cursor: Option<String>,
}

impl PageQuery {
    /// Sets [`limit`](Self::limit).
    #[must_use]
    pub fn with_limit(mut self, limit: u32) -> PageQuery {
        self.limit = Some(limit);
        self
    }
}

/// Filters and selects a page of [`Raw::list`](crate::Raw::list).
#[derive(Clone, Default, Debug)]
#[non_exhaustive]
pub struct ListQuery {
    /// Only instances whose id starts with this text.
    pub prefix: Option<String>,
    /// Only instances in this state or its descendants.
    pub state: Option<String>,
    /// Only instances that have been in their state at least this long, oldest first.
    pub older_than: Option<Duration>,
    /// Only instances that match this expression, e.g. `ctx.amount > 100`.
    pub condition: Option<String>,
    /// Whether each row includes the context of its instance.
    pub context: bool,
    /// The maximum number of instances. Defaults to the server's page size.
    pub limit: Option<u32>,
    /// The `cursor` of the previous page.
    pub cursor: Option<String>,
}

impl ListQuery {
    /// Sets [`state`](Self::state).
    #[must_use]
    pub fn with_state(mut self, state: impl Into<String>) -> ListQuery {
        self.state = Some(state.into());
        self
    }

    /// Sets [`condition`](Self::condition).
    #[must_use]
    pub fn with_condition(mut self, condition: impl Into<String>) -> ListQuery {
        self.condition = Some(condition.into());
        self
    }

    /// Sets [`context`](Self::context).
    #[must_use]
    pub fn with_context(mut self, context: bool) -> ListQuery {
        self.context = context;
        self
    }

    /// Sets [`limit`](Self::limit).
    #[must_use]
    pub fn with_limit(mut self, limit: u32) -> ListQuery {
        self.limit = Some(limit);
        self
    }
}

/// Selects a page of [`Raw::history`](crate::Raw::history).
#[derive(Clone, Default, Debug)]
#[non_exhaustive]
pub struct HistoryQuery {
    /// The first revision, e.g. `next` of the previous page. Defaults to the oldest one retained.
    pub from: Option<u64>,
    /// The number of records after which the page ends. A page never splits a revision, so it may
    /// be longer.
    pub limit: Option<u32>,
}

impl HistoryQuery {
    /// Sets [`from`](Self::from).
    #[must_use]
    pub fn with_from(mut self, from: u64) -> HistoryQuery {
        self.from = Some(from);
        self
    }

    /// Sets [`limit`](Self::limit).
    #[must_use]
    pub fn with_limit(mut self, limit: u32) -> HistoryQuery {
        self.limit = Some(limit);
        self
    }
}

/// The syntax of a machine definition.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum DefinitionFormat {
    /// `application/toml`
    Toml,
    /// `application/json`
    Json,
}

/// The output format of [`Client::diagram`].
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum DiagramFormat {
    /// Unicode text for a terminal.
    Text,
    /// An SVG image.
    Svg,
    /// Mermaid source.
    Mermaid,
    /// DOT source for Graphviz.
    Dot,
}
