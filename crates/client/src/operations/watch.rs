//! Follows the change feed of a cluster. If a connection breaks, the client continues on another node after the last event.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use http_body_util::BodyExt;
use hyper::Method;
use hyper::body::Incoming;
use quorate_api::feed::{Event, EventFilter, Position};
use quorate_api::problem::{Problem, ProblemCode, WasApplied};
use serde::Deserialize;

use crate::client::Client;
use crate::error::{AttemptError, AttemptErrorKind, ClientError};
use crate::http::Operation;
use crate::operations::{call, with_query};
use crate::retry::policy::Jitter;

/// The events of a cluster, each once and in order.
#[derive(Debug)]
pub struct Watch {
    client: Client,
    filter: EventFilter,
    position: Option<Position>,
    open: Option<(String, Incoming)>,
    /// Received bytes of the event stream that are not parsed yet.
    text: Vec<u8>,
    ready: VecDeque<Event>,
    failed_rounds: u32,
    /// The endpoint of the last stream. It is tried last, because it has ended that stream.
    previous: Option<String>,
    /// When the current attempts to connect began.
    connecting_since: Option<Instant>,
}

/// The `data` field of a server-sent event: a change, or the error that ends the stream.
#[derive(Deserialize)]
#[serde(untagged)]
enum Data {
    Event(Box<Event>),
    End(Problem),
}

impl Client {
    /// `GET /v1/watch`: the changes after a position, or from now on.
    pub fn watch(&self, filter: EventFilter, from: Option<Position>) -> Watch {
        let (client, position) = (self.clone(), from);
        Watch {
            client,
            filter,
            position,
            open: None,
            text: Vec::new(),
            ready: VecDeque::new(),
            failed_rounds: 0,
            previous: None,
            connecting_since: None,
        }
    }
}

impl Watch {
    /// The position up to which the change feed was read. A new [`Client::watch`] from this position misses no event.
    pub fn position(&self) -> Option<Position> {
        self.position
    }

    /// The next event. If a node fails or ends the stream, the watch continues on another one. If this is cancelled, no event is lost.
    ///
    /// # Errors
    /// `Refused` with the code `compacted`: the events after the position are no longer kept. Read the present state, and watch from now on.
    /// `Refused` with another code: for example, the token was revoked.
    /// `NotAccepted`: no node has served the feed for the client's call timeout (30 s without one). Call `next` again to keep trying; no event is lost.
    /// `Malformed`: the next event cannot be parsed. It is not skipped.
    pub async fn next(&mut self) -> Result<Event, ClientError> {
        loop {
            if let Some(event) = self.ready.pop_front() {
                self.position = Some(event.position);
                return Ok(event);
            }
            let Some((endpoint, body)) = &mut self.open else {
                self.connect().await?;
                continue;
            };
            // A healthy node sends its feed position periodically, so a timeout means that the client must reconnect.
            match tokio::time::timeout(IDLE_TIMEOUT, body.frame()).await {
                Ok(Some(Ok(frame))) => {
                    let endpoint = endpoint.clone();
                    self.text.extend_from_slice(&frame.into_data().unwrap_or_default());
                    self.read(&endpoint)?;
                }
                Ok(_) | Err(_) => self.open = None,
            }
        }
    }

    /// Parses all complete server-sent events in the receive buffer.
    fn read(&mut self, endpoint: &str) -> Result<(), ClientError> {
        while let Some(end) = self.text.windows(2).position(|two| two == b"\n\n") {
            let part: Vec<u8> = self.text.drain(..end + 2).collect();
            let part = String::from_utf8_lossy(&part);
            let field = |name: &str| part.lines().find_map(|line| line.strip_prefix(name));
            match field("data: ").map(serde_json::from_str::<Data>) {
                None if self.ready.is_empty() => {
                    self.position = field("id: ").and_then(|id| id.parse().ok()).or(self.position);
                }
                None => {}
                Some(Ok(Data::Event(event))) => self.ready.push_back(*event),
                Some(Ok(Data::End(problem))) if problem.code == ProblemCode::Compacted => {
                    let (endpoint, status) = (endpoint.to_owned(), problem.meaning().status);
                    return Err(ClientError::Refused { endpoint, status, problem: Box::new(problem) });
                }
                // A node of a newer release may send an event that this client cannot parse. Report an error; never skip the event.
                Some(Err(error)) if self.ready.is_empty() => {
                    self.open = None;
                    let (endpoint, detail) = (endpoint.to_owned(), format!("invalid event: {error}"));
                    return Err(ClientError::InvalidResponse { endpoint, detail, applied: WasApplied::No });
                }
                // Close the connection. The events already parsed are delivered first. Then the client reconnects and resumes from its last position
                // in the change feed.
                Some(Ok(Data::End(_)) | Err(_)) => {
                    self.open = None;
                    break;
                }
            }
        }
        Ok(())
    }

    /// Opens the change feed on the first endpoint that serves it.
    async fn connect(&mut self) -> Result<(), ClientError> {
        self.text.clear();
        let EventFilter { machine, id, state } = self.filter.clone();
        let from = self.position.map(|position| position.to_string());
        let query = [("machine", machine), ("id", id), ("state", state), ("from", from)];
        let path = with_query("/v1/watch".to_owned(), &query);
        let call = Operation { takes_timeout: false, ..call(Method::GET, path) };
        let mut failures = Vec::new();
        let since = *self.connecting_since.get_or_insert_with(Instant::now);
        let mut endpoints = self.client.endpoints_from("");
        if let Some(previous) = &self.previous {
            endpoints.sort_by_key(|endpoint| endpoint.authority() == previous);
            // A node ends all its streams at once, so spread the reconnects.
            let delay = self.client.retry_policy().delay_bound(1);
            tokio::time::sleep(Jitter::from_entropy().up_to(delay)).await;
        }
        for endpoint in endpoints {
            let kind = match self.client.transport().open(&endpoint, &call, IDLE_TIMEOUT).await {
                Ok(body) => {
                    (self.open, self.failed_rounds) = (Some((endpoint.authority().to_owned(), body)), 0);
                    (self.previous, self.connecting_since) = (Some(endpoint.authority().to_owned()), None);
                    return Ok(());
                }
                Err(AttemptErrorKind::Problem(status @ 400..=428, problem)) => {
                    let endpoint = endpoint.authority().to_owned();
                    return Err(ClientError::Refused { endpoint, status, problem });
                }
                Err(kind) => kind,
            };
            AttemptError { endpoint: endpoint.authority().to_owned(), kind }.add_to(&mut failures);
        }
        self.failed_rounds += 1;
        // Without a position, a later connection would silently miss the events that occur meanwhile, so fail at once.
        if self.position.is_none() || since.elapsed() >= self.client.reconnect_timeout() {
            let per_round = u32::try_from(self.client.endpoints_from("").len()).unwrap_or(u32::MAX);
            let attempts = per_round.saturating_mul(std::mem::take(&mut self.failed_rounds));
            self.connecting_since = None;
            return Err(ClientError::NotAccepted { attempts, failures });
        }
        let delay = self.client.retry_policy().delay_bound(self.failed_rounds);
        tokio::time::sleep(Jitter::from_entropy().up_to(delay)).await;
        Ok(())
    }
}

/// The idle timeout of the change feed: after this time without a byte, the client gives up the connection.
const IDLE_TIMEOUT: Duration = Duration::from_secs(12);
