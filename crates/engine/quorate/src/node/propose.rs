//! Proposals and client sessions.

use std::marker::PhantomData;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use quorate_raft::types::{Index, Term};
use quorate_replica::apply::decode_command;
use quorate_replica::effect::ProposalResponse;
use quorate_replica::error::{CommandError, ProposeError, ReplyError};
use quorate_replica::request::{CommandEnvelope, CommandKind, PrincipalId, RequestId};
use quorate_replica::state_machine::{Codec, DecodeError, StateMachine};
use quorate_replica::trace::Step;
use tokio::sync::oneshot;

use super::Node;
use crate::runtime::event::ProposeRequest;

/// Large enough for most commands, so that the encoding buffer rarely grows.
const INITIAL_COMMAND_CAPACITY: usize = 320;

/// A command together with its options. Pass it to [`Node::propose_with`] or [`Node::submit`].
///
/// # Examples
///
/// A request id makes it safe to retry a proposal whose outcome is unknown, even through another
/// node:
///
/// ```
/// use quorate::{Proposal, RequestId};
///
/// # use quorate::testing::{Counter, TestCluster};
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let cluster = TestCluster::start(1, Counter::default).await?;
/// # let node = cluster.node(cluster.leader().await);
/// let deposit = Proposal::new(5).with_request_id(RequestId::Key("deposit-17".into()));
/// assert_eq!(node.propose_with(deposit.clone()).await?.reply, 5);
///
/// // The retry gets the original reply and is not applied again.
/// assert_eq!(node.propose_with(deposit).await?.reply, 5);
/// assert_eq!(node.read(Counter::value).await?, 5);
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Proposal<C> {
    /// The command for the state machine.
    pub command: C,
    /// Identifies the request, so that the command is applied once however often the caller
    /// retries. Without an id, only the node's own retries are deduplicated.
    pub request_id: Option<RequestId>,
    /// How long to wait for the reply, capped at
    /// [`Config::proposal_timeout`](crate::Config::proposal_timeout).
    ///
    /// Prefer this to wrapping the call in a timeout of your own: if the proposal never left the
    /// node, the error says that it was definitely not applied.
    pub timeout: Option<Duration>,
    /// For a retry with an idempotency key, the time since the first attempt.
    ///
    /// The cluster evicts old keys. It rejects a request that is old enough for its key to have
    /// been evicted, rather than risk applying it twice. If `age` is left at zero, retries are safe
    /// for 30 seconds.
    pub age: Duration,
    /// The term that the proposal is bound to. See [`in_term`](Self::in_term).
    pub term: Option<Term>,
    /// The authenticated caller. Each principal gets a fair share of the idempotency key table. A
    /// retry must use the same principal.
    pub principal: PrincipalId,
    /// The caller's name, which `apply` receives as [`Context::actor`](crate::Context::actor).
    pub actor: Option<String>,
    /// The W3C `traceparent` of a sampled proposal, which `apply` receives as
    /// [`Context::trace`](crate::Context::trace). See also [`Node::traces`].
    pub trace: Option<String>,
    /// The W3C baggage of a sampled proposal. Limited to 1,024 bytes together with `trace`.
    pub baggage: Option<String>,
    /// Whether to record the steps of the proposal and return them in [`Proposed::steps`].
    pub explain: bool,
}

impl<C> Proposal<C> {
    /// Creates a proposal with no options set.
    pub fn new(command: C) -> Proposal<C> {
        Proposal {
            command,
            request_id: None,
            timeout: None,
            age: Duration::ZERO,
            term: None,
            principal: PrincipalId::default(),
            actor: None,
            trace: None,
            baggage: None,
            explain: false,
        }
    }

    /// Sets [`request_id`](Self::request_id).
    #[must_use]
    pub fn with_request_id(self, request_id: RequestId) -> Self {
        Proposal { request_id: Some(request_id), ..self }
    }

    /// Sets [`timeout`](Self::timeout).
    #[must_use]
    pub fn with_timeout(self, timeout: Duration) -> Self {
        Proposal { timeout: Some(timeout), ..self }
    }

    /// Sets [`age`](Self::age).
    #[must_use]
    pub fn with_age(self, age: Duration) -> Self {
        Proposal { age, ..self }
    }

    /// Binds the proposal to `term`, so that a deposed leader's decision is not applied after its
    /// successor has taken over. If the command enters the log in a later term, it fails with
    /// [`ProposeError::TermChanged`]. A retry of an applied request still receives its reply.
    ///
    /// # Examples
    ///
    /// ```
    /// use quorate::{Proposal, ProposeError};
    ///
    /// # use quorate::testing::{Counter, TestCluster};
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let mut cluster = TestCluster::start(1, Counter::default).await?;
    /// # let node = cluster.node(cluster.leader().await);
    /// let term = node.status().term;
    /// node.propose_with(Proposal::new(1).in_term(term)).await?;
    ///
    /// // A restart leads to an election, which ends the term.
    /// let node = cluster.restart_node(node.id()).await?;
    /// let late = node.propose_with(Proposal::new(1).in_term(term)).await;
    /// assert!(matches!(late, Err(ProposeError::TermChanged { .. })));
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn in_term(self, term: Term) -> Self {
        Proposal { term: Some(term), ..self }
    }

    /// Sets [`actor`](Self::actor).
    #[must_use]
    pub fn with_actor(self, actor: impl Into<String>) -> Self {
        Proposal { actor: Some(actor.into()), ..self }
    }

    /// Sets [`trace`](Self::trace).
    #[must_use]
    pub fn with_trace(self, traceparent: impl Into<String>) -> Self {
        Proposal { trace: Some(traceparent.into()), ..self }
    }

    /// Enables [`explain`](Self::explain).
    #[must_use]
    pub fn explained(self) -> Self {
        Proposal { explain: true, ..self }
    }
}

/// The result of a successful [`Proposal`].
#[derive(Clone, Debug)]
pub struct Proposed<R> {
    /// The value that [`StateMachine::apply`] returned.
    pub reply: R,
    /// The log index of the proposal. Pass it to [`Node::read_at_least`] on any node to see its
    /// effect.
    ///
    /// Concurrent proposals can [share an entry](crate::Config::pack_proposals). A retry has another
    /// entry, so this can be higher than the index that `apply` saw.
    pub index: Index,
    /// The steps that the proposal went through, if [`Proposal::explain`] was set.
    pub steps: Option<Vec<Step>>,
}

/// A future for the result of a proposal. Returned by [`Node::submit`].
///
/// The proposal makes progress without being polled, and dropping the future does not cancel it.
/// Awaiting `&mut Pending` is cancel safe.
#[derive(Debug)]
#[must_use = "the proposal may still fail: await it to find out"]
pub struct Pending<R> {
    response: oneshot::Receiver<ProposalResponse>,
    reply: PhantomData<fn() -> R>,
}

impl<R: Codec> Future for Pending<R> {
    type Output = Result<Proposed<R>, ProposeError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.response).poll(context).map(|response| {
            // The sender is only dropped when the node stops.
            let response = response.map_err(|_| ProposeError::Stopped { sent: true })?;
            let reply = R::decode(&response.outcome?)
                .map_err(|error| ProposeError::InvalidReply(ReplyError::Decode(error)))?;
            Ok(Proposed { reply, index: response.index, steps: response.trace })
        })
    }
}

/// # Proposals
impl<S: StateMachine> Node<S> {
    /// Proposes a command, and returns its reply once it is durable on a quorum and has been
    /// applied.
    ///
    /// The node retries across leader changes, and the command is applied at most once. To make
    /// your own retries safe too, use [`propose_with`](Self::propose_with) and a request id.
    ///
    /// # Errors
    ///
    /// A failed proposal may still have taken effect, for example after a timeout.
    /// [`ProposeError::applied`] tells whether that is possible.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future after its first poll does not withdraw the proposal.
    ///
    /// # Examples
    ///
    /// ```
    /// # use quorate::testing::{Counter, TestCluster};
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let cluster = TestCluster::start(1, Counter::default).await?;
    /// # let node = cluster.node(cluster.leader().await);
    /// assert_eq!(node.propose(2).await?, 2);
    /// assert_eq!(node.propose(3).await?, 5);
    /// # Ok(())
    /// # }
    /// ```
    pub async fn propose(&self, command: S::Command) -> Result<S::Reply, ProposeError> {
        Ok(self.submit(Proposal::new(command))?.await?.reply)
    }

    /// Proposes a command with options, such as a request id or a timeout. [`Proposal`] has an
    /// example.
    ///
    /// # Errors
    ///
    /// Same as [`propose`](Self::propose).
    pub async fn propose_with(
        &self,
        proposal: Proposal<S::Command>,
    ) -> Result<Proposed<S::Reply>, ProposeError> {
        self.submit(proposal)?.await
    }

    /// Queues a proposal without waiting for it, and returns a future for its result.
    ///
    /// Use this to keep many proposals in flight from one task, so that they share disk writes and
    /// round trips. Proposals that are in flight together may be applied in any order; to
    /// keep their order, use [`submit_group`](Self::submit_group).
    ///
    /// # Errors
    ///
    /// Fails if the command is invalid or too large, or the node is overloaded or stopped. The
    /// command is then never applied.
    ///
    /// # Examples
    ///
    /// ```
    /// # use quorate::Proposal;
    /// # use quorate::testing::{Counter, TestCluster};
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let cluster = TestCluster::start(1, Counter::default).await?;
    /// # let node = cluster.node(cluster.leader().await);
    /// let mut in_flight = Vec::new();
    /// for _ in 0..100 {
    ///     in_flight.push(node.submit(Proposal::new(1))?);
    /// }
    /// for pending in in_flight {
    ///     pending.await?;
    /// }
    /// assert_eq!(node.read(Counter::value).await?, 100);
    /// # Ok(())
    /// # }
    /// ```
    pub fn submit(
        &self,
        proposal: Proposal<S::Command>,
    ) -> Result<Pending<S::Reply>, ProposeError> {
        let body = encode_checked::<S>(&proposal.command)?;
        self.submit_encoded(CommandKind::User, body, S::required_level(&proposal.command), proposal)
    }

    /// Queues `body` with the options of `proposal`.
    pub(super) fn submit_encoded<C, R>(
        &self,
        kind: CommandKind,
        body: Bytes,
        required_level: u16,
        proposal: Proposal<C>,
    ) -> Result<Pending<R>, ProposeError> {
        let Proposal {
            command: _,
            request_id,
            timeout,
            age,
            term,
            principal,
            actor,
            trace,
            baggage,
            explain,
        } = proposal;
        let bytes = body.len();
        let max_bytes = self.inner.config.max_command_bytes;
        if bytes > max_bytes {
            return Err(ProposeError::TooLarge { bytes, max_bytes });
        }
        let command = CommandEnvelope {
            kind,
            request_id,
            age_ms: u64::try_from(age.as_millis()).unwrap_or(u64::MAX),
            principal,
            actor,
            trace,
            baggage,
            term,
            required_level,
            body,
            ..CommandEnvelope::default()
        };
        let (reply, response) = oneshot::channel();
        let timeout_ticks = timeout.map(|timeout| self.inner.config.ticks(timeout));
        self.inner.proposal_queue.submit(ProposeRequest {
            command,
            explain,
            timeout_ticks,
            reply,
        })?;
        Ok(Pending { response, reply: PhantomData })
    }

    /// Opens a client session. Opening a session that is already open has no effect.
    ///
    /// Within a session, requests are deduplicated by sequence number, and each reply is kept until
    /// the client acknowledges it. Choose `id` at random.
    ///
    /// # Errors
    ///
    /// Same as [`propose`](Self::propose). [`ProposeError::RequestIdExpired`] means that the
    /// cluster has expired an earlier session with this id, and no longer knows which of its
    /// requests were applied. Use a new id.
    ///
    /// # Examples
    ///
    /// ```
    /// use quorate::{Proposal, RequestId};
    ///
    /// # use quorate::testing::{Counter, TestCluster};
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let cluster = TestCluster::start(1, Counter::default).await?;
    /// # let node = cluster.node(cluster.leader().await);
    /// let session = 0x5eed;
    /// node.open_session(session).await?;
    /// for sequence in [1, 2, 2] {
    ///     let id = RequestId::Session { session, sequence, acknowledged: sequence - 1 };
    ///     node.propose_with(Proposal::new(10).with_request_id(id)).await?;
    /// }
    /// assert_eq!(node.read(Counter::value).await?, 20);
    /// # Ok(())
    /// # }
    /// ```
    pub async fn open_session(&self, id: u128) -> Result<(), ProposeError> {
        self.open_session_for(id, PrincipalId::default()).await
    }

    /// Like [`open_session`](Self::open_session), but charges the session to the fair share of
    /// `principal`.
    ///
    /// # Errors
    ///
    /// Same as [`open_session`](Self::open_session).
    #[doc(hidden)]
    pub async fn open_session_for(
        &self,
        id: u128,
        principal: PrincipalId,
    ) -> Result<(), ProposeError> {
        let command = CommandEnvelope {
            kind: CommandKind::OpenSession,
            request_id: Some(RequestId::Session { session: id, sequence: 0, acknowledged: 0 }),
            principal,
            ..CommandEnvelope::default()
        };
        self.propose_internal::<Bytes>(command).await.map(drop)
    }

    /// Returns how long `principal` should wait before it proposes with a [`RequestId::Key`], or
    /// `None` if it need not wait.
    ///
    /// The cluster must keep each key and its reply for 30 seconds. Its capacity, shared by all
    /// principals, is about 14,000 keys or 5 MiB per second. If a principal keeps writing faster,
    /// through any nodes, even its early retries fail with [`ProposeError::RequestIdExpired`].
    /// Above that rate of keys, so do its new requests. Sessions have no such limit.
    #[doc(hidden)]
    pub fn key_delay(&self, principal: PrincipalId) -> Option<Duration> {
        self.inner.counters.key_delay(principal)
    }

    /// Proposes a command that the applier handles itself.
    pub(super) async fn propose_internal<R: Codec>(
        &self,
        command: CommandEnvelope,
    ) -> Result<R, ProposeError> {
        let (reply, response) = oneshot::channel();
        self.inner.proposal_queue.submit(ProposeRequest {
            command,
            explain: false,
            timeout_ticks: None,
            reply,
        })?;
        Ok(Pending::<R> { response, reply: PhantomData }.await?.reply)
    }
}

/// Validates a command with [`StateMachine::check`] and encodes it.
pub(super) fn encode_checked<S: StateMachine>(command: &S::Command) -> Result<Bytes, ProposeError> {
    S::check(command).map_err(|error| CommandError::Check { message: error.to_string() })?;
    Ok(encode_decodable(command).map_err(CommandError::Decode)?)
}

/// Encodes a command, and checks that it decodes again, because otherwise it would stop every node.
/// JSON, for one, writes a NaN as `null`, which it does not read as a number.
pub(crate) fn encode_decodable<C: Codec>(command: &C) -> Result<Bytes, DecodeError> {
    let mut body = Vec::with_capacity(INITIAL_COMMAND_CAPACITY);
    command.encode(&mut body);
    let body = Bytes::from(body);
    decode_command::<C>(&body)?;
    Ok(body)
}
