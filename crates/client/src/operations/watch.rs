//! The change feed: a stream of server-sent events that resumes on another node after a failure.

use std::time::{Duration, Instant};

use bytes::BytesMut;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use quorate_api::feed::{Event, EventFilter, Position, RecentEvents, Start};
use quorate_api::problem::{Problem, ProblemCode, WasApplied};

use crate::client::Client;
use crate::error::{AttemptError, AttemptErrorKind, ClientError};
use crate::http::Operation;
use crate::operations::Raw;
use crate::retry::policy::Jitter;

/// A healthy node sends its position every few seconds, so a stream that is silent this long is
/// dead.
const IDLE_TIMEOUT: Duration = Duration::from_secs(12);

/// A subscription to the change feed. Yields each change once, in order.
///
/// # Examples
///
/// ```no_run
/// # async fn example(client: quorate_client::Client) -> Result<(), quorate_client::ClientError> {
/// let mut watch = client.watch("order").state("Paid").await?;
/// loop {
///     let event = watch.next().await?;
///     println!("{} {:?}", event.position, event.id);
/// }
/// # }
/// ```
#[derive(Debug)]
pub struct Watch {
    client: Client,
    filter: EventFilter,
    /// Where the next connection starts. It becomes a position with the first message.
    from: Option<Start>,
    stream: Option<Incoming>,
    /// The endpoint of the current or last stream. A reconnect tries it last.
    endpoint: Option<String>,
    /// Bytes of the current stream that have not been parsed yet.
    buffer: BytesMut,
    failed_rounds: u32,
    connecting_since: Option<Instant>,
    /// Whether the caller relies on getting every change from now on.
    has_begun: bool,
    /// A change that has arrived while connecting.
    first: Option<Event>,
}

/// The feed.
impl Client {
    /// Returns the newest `limit` events (1 to 1,000) that match `filter`, oldest first. Only the
    /// end of the feed is searched. A watch from `position` continues without a gap or a repeat.
    pub async fn events(
        &self,
        filter: &EventFilter,
        limit: u32,
    ) -> Result<RecentEvents, ClientError> {
        let operation = Operation::get(&["v1", "events"])
            .query("machine", filter.machine.as_ref())
            .query("id", filter.id.as_ref())
            .query("state", filter.state.as_ref());
        self.call(&operation.query("limit", Some(limit))).await
    }
}

/// The change feed.
impl Raw<'_> {
    /// Watches changes from the moment of the first [`Watch::next`].
    pub fn watch(self, filter: EventFilter) -> Watch {
        Watch::new(self.0, filter, None)
    }

    /// Watches the changes after a [`Position`], or from another [`Start`]. The first
    /// [`Watch::next`] connects.
    pub fn watch_from(self, filter: EventFilter, from: impl Into<Start>) -> Watch {
        Watch::new(self.0, filter, Some(from.into()))
    }
}

impl Watch {
    pub(crate) fn new(client: &Client, filter: EventFilter, from: Option<Start>) -> Watch {
        Watch {
            client: client.clone(),
            filter,
            from,
            stream: None,
            endpoint: None,
            buffer: BytesMut::new(),
            failed_rounds: 0,
            connecting_since: None,
            has_begun: true,
            first: None,
        }
    }

    /// Connects, and waits until the watch knows where it would resume.
    pub(crate) async fn connected(mut self) -> Result<Watch, ClientError> {
        self.has_begun = false;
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
        self.has_begun = true;
        Ok(self)
    }

    /// How far the feed has been read. A watch that starts
    /// [`from`](crate::request::Subscribe::from) here misses no change.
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
                return Ok(Some(event));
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
        let operation = Operation::get(&["v1", "watch"])
            .query("machine", self.filter.machine.as_ref())
            .query("id", self.filter.id.as_ref())
            .query("state", self.filter.state.as_ref())
            .query("from", self.from)
            .without_timeout();
        let since = *self.connecting_since.get_or_insert_with(Instant::now);
        let mut endpoints = self.client.endpoints().to_vec();
        if let Some(previous) = &self.endpoint {
            endpoints.sort_by_key(|endpoint| endpoint.authority() == previous);
            // A node ends all its streams at once, so spread the reconnects.
            tokio::time::sleep(self.backoff(1)).await;
        }
        let mut failures = Vec::new();
        for endpoint in &endpoints {
            let opened = self.client.transport().open(endpoint, &operation, IDLE_TIMEOUT).await;
            let endpoint = endpoint.authority().to_owned();
            match opened {
                Ok(stream) => {
                    (self.stream, self.endpoint) = (Some(stream), Some(endpoint));
                    (self.failed_rounds, self.connecting_since) = (0, None);
                    return Ok(());
                }
                Err(AttemptErrorKind::Problem(status @ 400..=428, problem)) => {
                    return Err(ClientError::Refused { endpoint, status, problem });
                }
                Err(kind) => AttemptError { endpoint, kind }.add_to(&mut failures),
            }
        }
        self.failed_rounds += 1;
        // Without a position, a later connection would silently miss the changes in between.
        if (self.has_begun && self.from.is_none())
            || since.elapsed() >= self.client.reconnect_timeout()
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
