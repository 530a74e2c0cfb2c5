//! The state that all handlers share: the node, the settings and the metrics. Also the helpers to propose and to read.

use std::pin::pin;
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, SystemTime};

use axum_core::response::{IntoResponse, Response};
use hyper::http::{HeaderName, HeaderValue};
use quorate::{EntryId, Node, Pending, Proposal, ProposeError, Proposed, ReadError, Stale};
use quorate_api::cluster::SettingValue;
use quorate_api::header::{QUORATE_APPLIED, QUORATE_APPLIED_MS, QUORATE_CONTACT_MS};
use quorate_api::outcome::Rejection;
use quorate_api::problem::ProblemCode;
use quorate_machine::{Command, QueryError, Registry, Rejected, Reply};
use serde::Serialize;
use tokio_util::sync::CancellationToken;

use crate::call::{Call, Consistency, WriteHeaders};
use crate::config::{LimitSettings, MemberSettings, ServerConfig, TimeoutSettings, WebhookSettings};
use crate::hub::Hub;
use crate::interrupt::{self, Interrupt, Interrupts};
use crate::problem::{Failure, json};
use crate::proto::Others;
use crate::quota::{FairLock, Permit, Quota, Turn};
use crate::rules::{Hosts, Rules};
use crate::task::boxed;
use crate::telemetry::Telemetry;
use crate::translate;
use crate::waiting::Lines;

/// The state that all handlers share. A clone is cheap.
#[derive(Clone)]
pub(crate) struct App(Arc<AppState>);

impl std::ops::Deref for App {
    type Target = AppState;

    fn deref(&self) -> &AppState {
        &self.0
    }
}

/// A handle that does not keep the [`App`] alive.
pub(crate) struct WeakApp(Weak<AppState>);

impl WeakApp {
    pub(crate) fn upgrade(&self) -> Option<App> {
        self.0.upgrade().map(App)
    }
}

/// A proposal that was sent to the node. It counts against its client's share until it is dropped.
pub(crate) struct Submitted {
    pending: Pending<Reply>,
    _permit: Option<Permit>,
}

impl Submitted {
    /// See [`Pending`].
    pub(crate) async fn answer(&mut self) -> Result<Proposed<Reply>, ProposeError> {
        (&mut self.pending).await
    }
}

/// The shared data behind an [`App`] handle.
pub(crate) struct AppState {
    pub(crate) node: Node<Registry>,
    pub(crate) members: Vec<MemberSettings>,
    /// All settings, without secrets.
    pub(crate) settings: Vec<SettingValue>,
    pub(crate) limits: LimitSettings,
    pub(crate) timeouts: TimeoutSettings,
    pub(crate) telemetry: Arc<Telemetry>,
    pub(crate) hosts: Hosts,
    pub(crate) access: Rules,
    /// The memory for requests and unread responses, in bytes.
    pub(crate) budget: Arc<Quota>,
    /// The requests whose handler is running.
    pub(crate) requests: Arc<Quota>,
    /// The requests that wait or stream.
    pub(crate) waiting_requests: Arc<Quota>,
    /// The node's capacity for pending proposals, in bytes.
    proposals: Arc<Quota>,
    pub(crate) interrupts: Interrupts,
    /// Makes expensive requests, such as long lists, run one at a time, so that they do not starve small requests.
    pub(crate) large: FairLock,
    /// The queues of `take` requests that wait for an instance.
    pub(crate) lines: Lines,
    /// Distributes new events to the readers of the feed.
    pub(crate) hub: Arc<Hub>,
    /// Caches the result of [`App::feed_word`]: the hash that identifies this cluster's change feed in feed positions.
    pub(crate) feed_word: OnceLock<u32>,
    pub(crate) webhooks: WebhookSettings,
    /// The gRPC health and reflection services, started at the first gRPC request.
    pub(crate) grpc: OnceLock<Others>,
    /// Cancelled when the server begins to shut down.
    pub(crate) stopping: CancellationToken,
}

impl App {
    pub(crate) fn new(node: Node<Registry>, config: &ServerConfig) -> App {
        let app = App(Arc::new(AppState {
            telemetry: Arc::new(Telemetry::new(&node)),
            node,
            members: config.cluster.members.clone(),
            settings: config.dump().into_iter().map(SettingValue::from).collect(),
            limits: config.limits.clone(),
            timeouts: config.timeouts.clone(),
            hosts: Hosts::of(config),
            access: Rules::new(config.access.operators.clone()),
            budget: Quota::new(config.limits.max_http_bytes),
            requests: Quota::new(config.limits.max_requests),
            waiting_requests: Quota::new(config.limits.max_waiting_requests),
            proposals: Quota::new(config.limits.max_pending_bytes),
            interrupts: Interrupts::default(),
            large: FairLock::default(),
            lines: Lines::default(),
            hub: Arc::default(),
            feed_word: OnceLock::new(),
            webhooks: config.webhooks.clone(),
            grpc: OnceLock::new(),
            stopping: CancellationToken::new(),
        }));
        let (monitor, stopping) = (interrupt::monitor(WeakApp(Arc::downgrade(&app.0))), app.stopping.clone());
        tokio::spawn(boxed(async move {
            stopping.run_until_cancelled(monitor).await;
        }));
        app
    }

    /// Waits for the turn to do expensive work. Move a clone of it into that work, which goes on if the client cancels its request.
    pub(crate) async fn turn(&self, call: &Call) -> Result<Turn, Failure> {
        let mut turn = pin!(self.large.lock(call.client()));
        tokio::select! {
            biased;
            turn = &mut turn => return Ok(turn),
            () = std::future::ready(()) => {}
        }
        Interrupt::register(self, call)?.guard(turn).await
    }

    /// Sends a command to the node.
    pub(crate) fn begin(
        &self,
        headers: WriteHeaders,
        command: Command,
        explain: bool,
        timeout: Option<Duration>,
    ) -> Result<Submitted, ProposeError> {
        let WriteHeaders { request_id, age, principal, actor, trace, client, bytes } = headers;
        // The minimum charge makes this one quota cover the node's limit on the number of proposals too.
        let capacity = self.proposals.capacity();
        let charge = bytes.clamp(capacity / MAX_NODE_PENDING_LEN, capacity);
        let permit =
            client.map(|client| self.proposals.acquire(client, charge).ok_or(ProposeError::Overloaded));
        let permit = permit.transpose()?;
        let (trace, baggage) = trace.map_or((None, None), |trace| (Some(trace.traceparent), trace.baggage));
        let records = explain || trace.is_some();
        let mut proposal = Proposal::new(command).with_age(age).with_principal(principal);
        (proposal.request_id, proposal.actor, proposal.timeout) = (request_id, actor, timeout);
        (proposal.trace, proposal.baggage, proposal.explain) = (trace, baggage, records);
        Ok(Submitted { pending: self.node.submit(proposal)?, _permit: permit })
    }

    /// Proposes a command and waits for the answer, at most for `timeout`.
    pub(crate) async fn propose(
        &self,
        headers: WriteHeaders,
        command: Command,
        explain: bool,
        timeout: Option<Duration>,
    ) -> Result<Proposed<Reply>, ProposeError> {
        // Yield, so that other pending requests are parsed first. Then their proposals reach the node together and share one disk write.
        tokio::task::yield_now().await;
        let mut pending = self.begin(headers, command, explain, timeout)?;
        // A fallback timeout for a node that hangs. Normally the node times out first, and its error says whether the proposal may still be applied.
        let patience = timeout.map(|timeout| timeout + NODE_SLACK);
        let proposed = within(patience, pending.answer()).await.unwrap_or(Err(ProposeError::TimedOut));
        proposed.map(|proposed| Proposed { steps: proposed.steps.filter(|_| explain), ..proposed })
    }

    /// Validates and proposes a command. The outer error is a failed request, the inner error is a rejection of the command.
    pub(crate) async fn decide(
        &self,
        call: &Call,
        headers: WriteHeaders,
        machine: &str,
        command: Command,
        explain: bool,
    ) -> Result<Result<Proposed<Reply>, Rejection>, Failure> {
        if let Err(rejection) = translate::check(&command)? {
            return Ok(Err(rejection));
        }
        match self.propose(headers, command, explain, call.timeout()?).await {
            Ok(Proposed { reply: Reply::Rejected(rejected), .. }) => {
                Ok(Err(Box::pin(self.complete(machine, rejected)).await))
            }
            Ok(proposed) => Ok(Ok(proposed)),
            Err(error) => Ok(Err(translate::refused(&error, &self.telemetry)?)),
        }
    }

    /// Performs a linearizable read and returns this node's applied index. The index covers all writes that were acknowledged before the call.
    pub(crate) async fn read_index(&self) -> Result<u64, Failure> {
        let index = async {
            self.node.read(|_| ()).await?;
            Ok(self.node.read_stale(|_| ()).await?.applied.index.0)
        };
        index.await.map_err(|error: ReadError| Failure::read(&error))
    }

    /// Converts a rejection for the client. Reads the registry only if the reply itself lacks a hint or the allowed events.
    pub(crate) async fn complete(&self, _machine: &str, rejected: Rejected) -> Rejection {
        if !rejected.needs_lookup() {
            return rejected.into();
        }
        let plain = Rejection::from(rejected.clone());
        let read = self.node.read_stale(move |registry: &Registry| registry.describe(rejected));
        within(Some(ALLOWED_PATIENCE), read).await.and_then(Result::ok).map_or(plain, |stale| stale.value)
    }

    /// Runs the closure `read` on the replicated state (`Registry`: all machine definitions and instances). Uses the read consistency that the client
    /// requested.
    pub(crate) async fn read<T: Send + 'static>(
        &self,
        call: &Call,
        read: impl FnOnce(&Registry) -> Result<T, QueryError> + Send + 'static,
    ) -> Result<ReadResult<T>, Failure> {
        self.read_with_time(call, |registry, _| read(registry)).await
    }

    /// Like `read`, but the closure also gets the current time in milliseconds since 1970.
    pub(crate) async fn read_with_time<T: Send + 'static>(
        &self,
        call: &Call,
        read: impl FnOnce(&Registry, u64) -> Result<T, QueryError> + Send + 'static,
    ) -> Result<ReadResult<T>, Failure> {
        let (consistency, timeout) = (call.consistency()?, call.timeout()?);
        let answer = within(timeout, async {
            Ok(Some(match consistency {
                Consistency::Linearizable => (self.node.read_with_time(read).await?, None),
                Consistency::Stale => {
                    let Stale { value, applied, timestamp_ms, last_contact: contact } =
                        self.node.read_stale(move |registry| read(registry, now_ms())).await?;
                    if applied == EntryId::ZERO {
                        // The node has applied no entry since its start (e.g. it has not heard from a leader), so it has no state to read.
                        return Ok(None);
                    }
                    (value, Some(Stale { value: (), applied, timestamp_ms, last_contact: contact }))
                }
            }))
        });
        let answer = answer.await.unwrap_or(Err(ReadError::TimedOut));
        let answer = answer.map_err(|error| Failure::read(&error))?;
        let (found, stale) = answer.ok_or_else(|| {
            Failure::new(
                ProblemCode::NotReady,
                "this node has not loaded its data since its start, because it knows no leader",
                "start the other nodes, or ask one that has run longer",
            )
        })?;
        let value = found.map_err(|error| Failure::query(&error))?;
        Ok(ReadResult { value, stale })
    }
}

/// The clock of this node, for reads that do not ask the leader.
pub(crate) fn now_ms() -> u64 {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

/// The number of pending proposals that a node accepts (`max_pending_len` in `docs/limits.md`).
const MAX_NODE_PENDING_LEN: usize = 65_536;

/// How long a handler waits beyond a proposal's timeout, so that the node can report the timeout itself.
const NODE_SLACK: Duration = Duration::from_millis(500);

/// A rejection lists the events that the instance's state allows. This is the timeout for looking up those events.
const ALLOWED_PATIENCE: Duration = Duration::from_secs(1);

/// The result of a read, and for a stale read its age.
pub(crate) struct ReadResult<T> {
    value: T,
    stale: Option<Stale<()>>,
}

impl<T> ReadResult<T> {
    /// Builds the JSON response for the result of a read. For a stale read, headers say how old the node's state is.
    pub(crate) fn answer<B: Serialize>(
        self,
        body: impl FnOnce(T) -> Result<B, Failure>,
    ) -> Result<Response, Failure> {
        Ok(aged(json(200, &body(self.value)?), self.stale))
    }

    /// The HTTP answer: the result as text, and the age of a stale read in the headers.
    pub(crate) fn text(self, text: impl FnOnce(T) -> String) -> Response {
        aged(text(self.value).into_response(), self.stale)
    }
}

/// For a stale read, adds response headers that say how old the node's state is.
fn aged(mut response: Response, stale: Option<Stale<()>>) -> Response {
    if let Some(Stale { value: (), applied, timestamp_ms, last_contact: contact }) = stale {
        let mut tell = |name, value: String| {
            let value = HeaderValue::try_from(value).expect("digits and a colon are a header's value");
            response.headers_mut().insert(HeaderName::from_static(name), value);
        };
        tell(QUORATE_APPLIED, applied.to_string());
        tell(QUORATE_APPLIED_MS, timestamp_ms.to_string());
        if let Some(contact) = contact {
            tell(QUORATE_CONTACT_MS, contact.as_millis().to_string());
        }
    }
    response
}

/// Waits for `work`. `None` if it takes longer than `timeout`.
pub(crate) async fn within<T>(timeout: Option<Duration>, work: impl Future<Output = T>) -> Option<T> {
    match timeout {
        None => Some(work.await),
        Some(timeout) => tokio::time::timeout(timeout, work).await.ok(),
    }
}

#[cfg(test)]
mod tests {
    use quorate::ProposeError;
    use quorate_machine::Command;

    use super::{Duration, WriteHeaders};
    use crate::quota::ClientId;
    use crate::routes::tests::Guarded;

    #[tokio::test]
    async fn one_principal_gets_half_of_the_pending_proposals() {
        let guarded = Guarded::start(&[]).await;
        let begin = |name: &str| {
            let (client, age) = (Some(ClientId::Principal(name.into())), Duration::ZERO);
            let headers = WriteHeaders { age, client, bytes: 1 << 20, ..WriteHeaders::default() };
            let command = Command::Create { machine: "lifecycle".into(), id: name.into(), context: None };
            guarded.app.begin(headers, command, false, None)
        };
        let _pending: Vec<_> = (0..32).map(|_| begin("ann").unwrap()).collect();
        assert!(matches!(begin("ann"), Err(ProposeError::Overloaded)));
        begin("bob").unwrap().answer().await.unwrap();
    }
}
