//! The change feed: a stream of server-sent events that resumes on another node after a failure.

use std::collections::HashSet;
use std::fmt::Display;
use std::marker::PhantomData;
use std::time::{Duration, Instant};

use bytes::BytesMut;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use quorate_api::feed::{Event, EventFilter, Position, RecentEvents, Start};
use quorate_api::problem::{Problem, ProblemCode, WasApplied};
use serde::Serialize;

use crate::client::Client;
use crate::error::{AttemptError, AttemptErrorKind, ClientError};
use crate::http::Operation;
use crate::machine::Machine;
use crate::operations::draft::{Draft, ResponseFuture, Types};
use crate::retry::policy::Jitter;

/// A healthy node sends its position every few seconds, so a stream that is silent this long is
/// dead.
const IDLE_TIMEOUT: Duration = Duration::from_secs(12);

/// A subscription to the change feed. Yields each change once, in order.
///
/// # Examples
///
/// ```
#[doc = connect!()]
/// let mut watch = client.watch("lifecycle").state("Running").await?;
/// client.propose("lifecycle", "7", "start").or_create(()).await?;
/// let change = watch.next().await?;
/// assert_eq!(change.id.as_deref(), Some("7"));
///
/// // A program that stores the position can resume there after a restart.
/// let resumed = client.watch("lifecycle").state("Running").from(change.position).await?;
/// # Ok(()) }
/// ```
#[derive(Debug)]
pub struct Watch {
    client: Client,
    /// The request, without its start.
    operation: Operation,
    /// Where the next connection starts. It becomes a position with the first message.
    from: Option<Start>,
    stream: Option<Incoming>,
    /// The endpoint of the current or last stream. A reconnect tries it last.
    endpoint: Option<String>,
    /// Bytes of the current stream that have not been parsed yet.
    buffer: BytesMut,
    failed_rounds: u32,
    connecting_since: Option<Instant>,
    /// A change that has arrived while connecting.
    first: Option<Event>,
    /// The ids in a live list. Other departures are dropped, because they may name another tenant's instance.
    listed: Option<HashSet<String>>,
}

/// The feed.
impl Client {
    /// Watches the changes of a machine. The watch is connected when the request returns, so it has
    /// every later change. See [`Watch`] for an example.
    ///
    /// # Errors
    ///
    /// Refused with `machine_not_found`, `invalid_argument` if the state or the filter is invalid, or `compacted`
    /// if the changes since [`from`](Subscribe::from) are no longer retained. See also the
    /// [common errors](Client#errors).
    pub fn watch<M: Machine>(&self, machine: M) -> Subscribe<M> {
        let operation = Operation::get(&["v1", "watch"]).query("machine", Some(machine.name()));
        Subscribe {
            draft: Draft::new(self, ""),
            operation,
            from: None,
            listed: None,
            types: PhantomData,
        }
    }

    /// Watches the changes of all machines that the caller may read.
    ///
    /// # Errors
    ///
    /// Those of [`watch`](Self::watch).
    pub fn watch_all(&self) -> Subscribe<String> {
        Subscribe { operation: Operation::get(&["v1", "watch"]), ..self.watch(String::new()) }
    }

    /// Returns the newest `limit` events (1 to 1,000) that match `filter`, oldest first. Only the
    /// end of the feed is searched. A watch from `position` continues without a gap or a repeat.
    ///
    /// # Errors
    ///
    /// Refused with `machine_not_found`, or `invalid_argument` if the state is unknown or `limit`
    /// is out of range. See also the [common errors](Client#errors).
    pub async fn events(
        &self,
        filter: &EventFilter,
        limit: u32,
    ) -> Result<RecentEvents, ClientError> {
        let operation = Operation::get(&["v1", "events"])
            .query("machine", filter.machine.as_ref())
            .query("id", filter.id.as_ref())
            .query("state", filter.state.as_ref())
            .query("incidents", filter.incidents.then_some(true));
        self.call(&operation.query("limit", Some(limit))).await
    }
}

/// A request for a [`Watch`]; [`Client::watch`] has its errors.
#[derive(Debug)]
#[must_use = "a request does nothing until it is awaited"]
pub struct Subscribe<M> {
    draft: Draft,
    pub(super) operation: Operation,
    from: Option<Start>,
    pub(super) listed: Option<HashSet<String>>,
    types: Types<M>,
}

impl<M: Machine> Subscribe<M> {
    fn set(self, name: &'static str, value: impl Display) -> Self {
        Subscribe { operation: self.operation.query(name, Some(value)), ..self }
    }

    /// Selects the changes of one instance.
    pub fn id(self, id: impl Into<String>) -> Self {
        self.set("id", id.into())
    }

    /// Selects the changes of the instances whose id starts with `prefix`.
    pub fn prefix(self, prefix: impl Into<String>) -> Self {
        self.set("prefix", prefix.into())
    }

    /// Selects the changes that lead into this state or one of its descendants.
    pub fn state(mut self, state: impl Into<M::State>) -> Self {
        let state: String = self.draft.encode("state", state.into());
        self.set("state", state)
    }

    /// Selects the changes after which the instance matches an expression, e.g. `ctx.tenant == $tenant`.
    /// It can read only `ctx`, `id` and the state.
    pub fn filter(self, condition: impl Into<String>) -> Self {
        self.set("where", condition.into())
    }

    /// Sets `$name` in the [`filter`](Self::filter) to a string, a number, a boolean or a list of these.
    pub fn param(mut self, name: impl Into<String>, value: impl Serialize) -> Self {
        let params = self.draft.bind(name, value);
        self.set("where_params", params)
    }

    /// Adds the changes with which an instance [stops matching](Event::departed).
    pub fn departures(self) -> Self {
        self.set("departures", true)
    }

    /// Selects only the events about incidents. It can be combined only with [`id`](Self::id).
    pub fn incidents(self) -> Self {
        self.set("incidents", true)
    }

    /// Leaves out the contexts, which can be much larger than the changes.
    pub fn without_context(self) -> Self {
        self.set("context", false)
    }

    /// Starts after a [`Position`], or at another [`Start`]. Default: now.
    pub fn from(mut self, from: impl Into<Start>) -> Self {
        self.from = Some(from.into());
        self
    }
}

impl<M> IntoFuture for Subscribe<M> {
    type Output = Result<Watch, ClientError>;
    type IntoFuture = ResponseFuture<Watch>;

    fn into_future(self) -> Self::IntoFuture {
        let checked = self.draft.check();
        let watch = Watch {
            client: self.draft.client,
            operation: self.operation.without_timeout(),
            from: self.from,
            stream: None,
            endpoint: None,
            buffer: BytesMut::new(),
            failed_rounds: 0,
            connecting_since: None,
            first: None,
            listed: self.listed,
        };
        Box::pin(async move {
            checked?;
            watch.connected().await
        })
    }
}

impl Watch {
    /// Connects, and waits until the watch knows where it would resume.
    async fn connected(mut self) -> Result<Watch, ClientError> {
        let started = Instant::now();
        while self.stream.is_none() || self.from.is_none() {
            // An endpoint may keep accepting the request without ever sending a position.
            if let (None, Some(endpoint)) = (&self.stream, &self.endpoint)
                && started.elapsed() >= self.client.reconnect_timeout()
            {
                let kind = AttemptErrorKind::ConnectionLost("the feed has no position".to_owned());
                let failures = vec![AttemptError { endpoint: endpoint.clone(), kind }];
                return Err(ClientError::NotAccepted { attempts: 1, failures });
            }
            self.first = self.step().await?;
        }
        Ok(self)
    }

    /// How far the feed has been read. A watch that starts [`from`](Subscribe::from) here misses
    /// no change.
    pub fn position(&self) -> Option<Position> {
        let Some(Start::After(position)) = self.from else { return None };
        self.first.is_none().then_some(position)
    }

    /// Waits for the next change, reconnecting to another node if necessary. Cancel safe.
    ///
    /// # Errors
    ///
    /// - [`ClientError::Refused`] with the code `compacted`: the changes after the position are no
    ///   longer retained, or a restore has undone it. List the instances and watch from there.
    /// - [`ClientError::Refused`] with another code: for example, the filter names an unknown
    ///   machine or state, or the token was revoked.
    /// - [`ClientError::NotAccepted`]: no node served the feed within the call timeout (30 seconds
    ///   if there is none). Call `next` again to keep trying; no change is lost.
    /// - [`ClientError::InvalidResponse`]: the next change cannot be parsed. It is not skipped.
    pub async fn next(&mut self) -> Result<Event, ClientError> {
        if let Some(event) = self.first.take() {
            return Ok(event);
        }
        loop {
            if let Some(event) = self.step().await? {
                return Ok(event);
            }
        }
    }

    /// Connects, handles a message, or reads from the connection.
    async fn step(&mut self) -> Result<Option<Event>, ClientError> {
        let Some(stream) = &mut self.stream else { return self.connect().await.map(|()| None) };
        if let Some(end) = self.buffer.windows(2).position(|pair| pair == b"\n\n") {
            let message = self.buffer.split_to(end + 2);
            let result = self.handle(&String::from_utf8_lossy(&message));
            return result.inspect_err(|_| self.stream = None);
        }
        match tokio::time::timeout(IDLE_TIMEOUT, stream.frame()).await {
            Ok(Some(Ok(frame))) => {
                self.buffer.extend_from_slice(&frame.into_data().unwrap_or_default())
            }
            Ok(_) | Err(_) => self.stream = None,
        }
        Ok(None)
    }

    /// Handles one server-sent event. Returns the change if it is one.
    fn handle(&mut self, message: &str) -> Result<Option<Event>, ClientError> {
        let field = |name: &str| {
            message.lines().find_map(|line| line.strip_prefix(name)).map(str::trim_start)
        };
        let endpoint = || self.endpoint.clone().unwrap_or_default();
        match (field("event:").unwrap_or("message"), field("data:")) {
            ("message", Some(data)) => {
                let event: Event =
                    serde_json::from_str(data).map_err(|error| ClientError::InvalidResponse {
                        endpoint: endpoint(),
                        detail: format!("invalid event: {error}"),
                        applied: WasApplied::No,
                    })?;
                self.from = Some(event.position.into());
                let is_wanted = match (&mut self.listed, &event.id) {
                    (Some(listed), Some(id)) if event.departed => listed.remove(id),
                    (Some(listed), Some(id)) => {
                        listed.insert(id.clone());
                        true
                    }
                    _ => true,
                };
                return Ok(is_wanted.then_some(event));
            }
            ("position", _) | ("message", None) => {
                self.from =
                    field("id:").and_then(|id| id.parse().ok()).map(Start::After).or(self.from);
            }
            ("end", data) => match data.map(serde_json::from_str::<Problem>) {
                Some(Ok(problem)) if problem.code == ProblemCode::Compacted => {
                    let status = problem.status_codes().status;
                    return Err(ClientError::Refused {
                        endpoint: endpoint(),
                        status,
                        problem: Box::new(problem),
                    });
                }
                Some(_) | None => self.stream = None,
            },
            // A newer server may send other kinds of events.
            _ => {}
        }
        Ok(None)
    }

    /// Tries each endpoint once. Returns `Ok` without a stream if the caller should try again.
    async fn connect(&mut self) -> Result<(), ClientError> {
        self.buffer.clear();
        let operation = self.operation.clone().query("from", self.from);
        let since = *self.connecting_since.get_or_insert_with(Instant::now);
        let mut endpoints = self.client.endpoints().to_vec();
        if let Some(previous) = &self.endpoint {
            endpoints.sort_by_key(|endpoint| endpoint.authority() == previous);
            // A node ends all its streams at the same time, so spread the reconnects.
            tokio::time::sleep(self.backoff(1)).await;
        }
        let mut failures = Vec::new();
        for endpoint in &endpoints {
            let opened = self.client.transport().open(endpoint, &operation, IDLE_TIMEOUT).await;
            let endpoint = endpoint.authority().to_owned();
            match opened {
                Ok(stream) => {
                    self.stream = Some(stream);
                    self.endpoint = Some(endpoint);
                    self.failed_rounds = 0;
                    self.connecting_since = None;
                    return Ok(());
                }
                Err(AttemptErrorKind::Problem(status @ 400..=428, problem)) => {
                    return Err(ClientError::Refused { endpoint, status, problem });
                }
                Err(kind) => AttemptError { endpoint, kind }.add_to(&mut failures),
            }
        }
        self.failed_rounds += 1;
        // The first connection has as many attempts as any call. Later ones outlast an outage.
        let max_attempts = self.client.retry_policy().max_attempts;
        if (self.endpoint.is_none() && self.failed_rounds >= max_attempts)
            || since.elapsed() >= self.client.reconnect_timeout()
            || self.client.has_stopped()
        {
            let per_round = u32::try_from(endpoints.len()).unwrap_or(u32::MAX);
            let attempts = per_round.saturating_mul(std::mem::take(&mut self.failed_rounds));
            self.connecting_since = None;
            return Err(ClientError::NotAccepted { attempts, failures });
        }
        tokio::time::sleep(self.backoff(self.failed_rounds)).await;
        Ok(())
    }

    fn backoff(&self, failed_rounds: u32) -> Duration {
        Jitter::from_entropy().up_to(self.client.retry_policy().delay_bound(failed_rounds))
    }
}
