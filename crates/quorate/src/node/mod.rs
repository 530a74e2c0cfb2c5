//! The interface for applications: `NodeBuilder` starts a node; `Node` proposes, reads, reports its status and stops.

mod admin;
pub(crate) mod backup;

use std::marker::PhantomData;
use std::net::TcpListener;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use prometheus_client::registry::Registry;
use quorate_raft::types::{ClusterId, EntryId};
use quorate_replica::effect::ProposalResponse;
use quorate_replica::error::{ProposeError, ReadError};
use quorate_replica::request::{CommandEnvelope, CommandKind, PrincipalId, RequestId};
use quorate_replica::state_machine::{Codec, StateMachine};
use quorate_replica::trace::Step;
use quorate_tls::Tls;
use quorate_transport::SharedBootstrap;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, broadcast, mpsc, oneshot, watch};

use crate::config::Config;
use crate::error::{NodeError, StatusError};
use crate::node::backup::BackupSource;
use crate::runtime::event::{AppliedPosition, Mail, ProposalMail, ReadMail, read_answer};
use crate::runtime::inbox_budget::InboxBudget;
use crate::runtime::workers::log::MAX_APPLIER_QUEUE_LEN;
use crate::status::{MemberStatus, NodeStatus, Published};
use crate::telemetry::metrics::{Exporter, Metrics};
use crate::telemetry::traces::ProposalTrace;

/// How many reads may be in progress on one node; further reads fail with `Overloaded`. Reads share the applier's queue with
/// committed entries. The limit is half of that queue, so that slow reads always leave space for the entries.
const MAX_READS_LEN: usize = MAX_APPLIER_QUEUE_LEN / 2;

/// The initial capacity of the buffer for a command, in bytes. Most commands fit, so the buffer rarely grows.
const COMMAND_BYTES_ORDINARY: usize = 320;

/// The settings of a node that is to be started. [`Node::builder`] creates it.
pub struct NodeBuilder<S> {
    pub(crate) directory: PathBuf,
    pub(crate) id: u64,
    pub(crate) cluster: String,
    pub(crate) members: Vec<(u64, String)>,
    pub(crate) joins: Option<ClusterId>,
    pub(crate) listen: Listen,
    pub(crate) api_address: String,
    pub(crate) advertise: Option<String>,
    pub(crate) tls: Option<Tls>,
    pub(crate) config: Config,
    pub(crate) skipped: Vec<String>,
    machine: PhantomData<fn(S)>,
}

/// Where to listen for peers.
pub(crate) enum Listen {
    /// An address to bind.
    At(String),
    /// A socket that is already bound.
    On(TcpListener),
    /// This node's own address in the list of peers.
    OwnPeerAddress,
}

impl<S: StateMachine> NodeBuilder<S> {
    /// The id of this node among the members; the default is 1.
    #[must_use]
    pub fn id(mut self, id: u64) -> Self {
        self.id = id;
        self
    }

    /// A token that all initial members share. A node with an empty data directory only forms or adopts a cluster with this token.
    #[must_use]
    pub fn cluster(mut self, token: impl Into<String>) -> Self {
        self.cluster = token.into();
        self
    }

    /// The address on which to listen for peers, if it differs from the one in the list of peers (port 0: any free
    /// port).
    #[must_use]
    pub fn listen(mut self, address: impl Into<String>) -> Self {
        self.listen = Listen::At(address.into());
        self
    }

    /// A socket that is already bound, on which to listen for peers.
    #[must_use]
    pub fn listen_on(mut self, listener: TcpListener) -> Self {
        self.listen = Listen::On(listener);
        self
    }

    /// All initial members with the addresses at which peers reach them (`host:port`; names are resolved at each
    /// connect). The list is the same on every node. Without it the node is a cluster of one.
    ///
    /// A new cluster forms once *all* of these nodes run. Afterwards a majority is enough, and a node that has lost its data directory rejoins
    /// by itself.
    #[must_use]
    pub fn peers<A: Into<String>>(mut self, members: impl IntoIterator<Item = (u64, A)>) -> Self {
        self.members = members.into_iter().map(|(id, address)| (id, address.into())).collect();
        self
    }

    /// Configures this node to join a running cluster. Call this at every start of the node, not only at the first start.
    ///
    /// The node must already have been added with [`Node::add_member`]. The other members connect to the address that was passed to `add_member`. The
    /// node needs no list of members, because the first member that connects sends all addresses.
    ///
    /// A node that starts with an empty directory votes only after it has caught up, so it may use the id of a member that has lost its disk.
    #[must_use]
    pub fn joins(mut self, cluster: ClusterId) -> Self {
        self.joins = Some(cluster);
        self
    }

    /// The address at which peers reach a node that has joined (`host:port`). The node announces it
    /// to its peers, so set it when the node has moved since [`Node::add_member`]. A node that is
    /// listed in [`NodeBuilder::peers`] announces that address instead.
    #[must_use]
    pub fn advertise(mut self, address: impl Into<String>) -> Self {
        self.advertise = Some(address.into());
        self
    }

    /// The address at which clients reach this node. It is part of the status.
    #[must_use]
    pub fn api_address(mut self, address: impl Into<String>) -> Self {
        self.api_address = address.into();
        self
    }

    /// Encrypts the connections to the other nodes. Each node shows its certificate, and refuses nodes without one. All
    /// nodes of a cluster need this, or none. The node reads the directory again every few seconds.
    #[must_use]
    pub fn tls(mut self, tls: Tls) -> Self {
        self.tls = Some(tls);
        self
    }

    /// Replaces the default settings.
    #[must_use]
    pub fn config(mut self, config: Config) -> Self {
        self.config = config;
        self
    }

    /// Skips the command of one entry on which `apply` panics. Unless it is skipped, such an entry stops every node at every start. `name` has the
    /// form `term:index:checksum` and matches only this entry. Copy it from the error of a node that panicked ([`NodeError::Panicked`]). The skipped
    /// proposal fails with [`ProposeError::Malformed`], even if the caller repeats it with its request id.
    ///
    /// Call `skip_entry` on all nodes, including nodes that join, until each node has a snapshot that covers the entry. A node without the call
    /// panics at the entry as before.
    ///
    /// If some nodes have already applied the command without a panic, skipping it on the others makes the states differ. The nodes detect this by
    /// comparing their replies, and the minority stops ([`NodeError::Diverged`]).
    #[must_use]
    pub fn skip_entry(mut self, name: impl Into<String>) -> Self {
        self.skipped.push(name.into());
        self
    }
}

/// How long `cluster_status` waits before it repeats its request if a member has not answered. The wait doubles with each
/// attempt, so that distant members get enough time.
const STATUS_ASK_AGAIN: Duration = Duration::from_millis(250);

/// A running node. Clones are cheap and refer to the same node. It runs until [`Node::stop`] is called, the last
/// clone is dropped, or it fails ([`Node::stopped`]).
pub struct Node<S> {
    pub(crate) inner: Arc<Inner>,
    /// Limits the number of concurrent reads: each read holds one permit.
    reads: Arc<Semaphore>,
    pub(crate) machine: PhantomData<fn(S)>,
}

impl<S> Clone for Node<S> {
    fn clone(&self) -> Node<S> {
        Node { inner: Arc::clone(&self.inner), reads: Arc::clone(&self.reads), machine: PhantomData }
    }
}

/// The state that the clones of a node share.
pub(crate) struct Inner {
    pub(crate) inbox: mpsc::Sender<Mail>,
    pub(crate) inbox_budget: Arc<InboxBudget>,
    pub(crate) config: Config,
    pub(crate) published: watch::Receiver<Arc<Published>>,
    pub(crate) ended: watch::Receiver<Option<NodeError>>,
    pub(crate) stop: tokio_util::sync::CancellationToken,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) bootstrap: Arc<SharedBootstrap>,
    pub(crate) backups: BackupSource,
    pub(crate) traces: broadcast::Sender<ProposalTrace>,
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

/// A command to propose, with optional metadata such as a request id and a trace context.
#[derive(Clone, Debug)]
pub struct Proposal<C> {
    /// The command for the state machine.
    pub command: C,
    /// Identifies the request, so that the command is applied only once even if the caller retries. Without an id, only the
    /// node's internal retries are deduplicated.
    pub request_id: Option<RequestId>,
    /// For a retry with an idempotency key: the time since the first attempt; otherwise zero. The cluster forgets old keys. If the request is so old
    /// that its key may be forgotten, the cluster refuses it rather than risk applying it twice. If `age` stays zero, retries are safe for 30 s.
    pub age: Duration,
    /// The authenticated caller. Each principal gets a fair share of the table of idempotency keys. A retry must name the same principal.
    pub principal: PrincipalId,
    /// The caller's name, for the state machine.
    pub actor: Option<String>,
    /// The W3C trace context (`traceparent`), if the proposal is sampled for tracing. If `explain` is also set, the leader
    /// publishes the proposal's steps through [`Node::traces`].
    pub trace: Option<String>,
    /// The W3C baggage of a sampled proposal. Together with `trace` it has at most 1,024 bytes.
    pub baggage: Option<String>,
    /// Whether to record the steps of the proposal (forwarded, appended, committed and so on) and return them with the answer.
    pub explain: bool,
}

impl<C> Proposal<C> {
    /// Creates a proposal with only a command. All other fields are `None`, zero or `false`.
    pub fn new(command: C) -> Proposal<C> {
        Proposal {
            command,
            request_id: None,
            age: Duration::ZERO,
            principal: PrincipalId::default(),
            actor: None,
            trace: None,
            baggage: None,
            explain: false,
        }
    }
}

/// The answer to a proposal.
#[derive(Clone, Debug)]
pub struct Proposed<R> {
    /// The reply of the state machine.
    pub reply: R,
    /// The recorded steps of the proposal (appended, committed and so on), if `Proposal::explain` was set.
    pub steps: Option<Vec<Step>>,
}

/// The result of a read from the local state, with its age.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub struct Stale<T> {
    /// The result of the read.
    pub value: T,
    /// The last log entry that this node had applied at the time of the read; `0:0` if it had applied no entry.
    pub applied: EntryId,
    /// The timestamp of the last applied entry, in milliseconds since 1970, from the clock of its leader. An idle cluster appends no entries, so an
    /// old timestamp does not prove old data.
    pub timestamp_ms: u64,
    /// The time since this node last heard from its leader (on a leader: from a quorum); `None` if it knows no leader. This only estimates the age of
    /// the data: entries that were committed before that contact may not have reached this node yet.
    pub contact: Option<Duration>,
}

impl<S: StateMachine> Node<S> {
    pub(crate) fn new(inner: Inner) -> Node<S> {
        let reads = Arc::new(Semaphore::new(MAX_READS_LEN));
        Node { inner: Arc::new(inner), reads, machine: PhantomData }
    }

    /// Creates a builder for a node with its data in `directory`.
    pub fn builder(directory: impl Into<PathBuf>) -> NodeBuilder<S> {
        NodeBuilder {
            directory: directory.into(),
            id: 1,
            cluster: "quorate".to_string(),
            members: Vec::new(),
            joins: None,
            listen: Listen::OwnPeerAddress,
            api_address: String::new(),
            advertise: None,
            tls: None,
            config: Config::default(),
            skipped: Vec::new(),
            machine: PhantomData,
        }
    }

    /// Proposes a command through any node. Returns when the command is durable on a quorum and the leader has
    /// applied it. The node retries after a change of the leader, and the command is applied at most once.
    ///
    /// # Errors
    /// [`ProposeError::applied`] tells whether the command may have been applied.
    pub async fn propose(&self, command: S::Command) -> Result<S::Reply, ProposeError> {
        Ok(self.begin(Proposal::new(command), None)?.answer().await?.reply)
    }

    /// Proposes a command with the options in `Proposal`, such as a request id, the caller's name or a trace context.
    ///
    /// # Errors
    /// As [`Node::propose`].
    pub async fn propose_with(
        &self,
        proposal: Proposal<S::Command>,
    ) -> Result<Proposed<S::Reply>, ProposeError> {
        self.begin(proposal, None)?.answer().await
    }

    /// Proposes a command with a timeout: `patience`, or `Config::proposal_timeout` if that is shorter. Prefer this method to your own timer around
    /// the call: if the node never sent the proposal, the error tells you that the command was certainly not applied.
    ///
    /// # Errors
    /// As [`Node::propose`].
    pub async fn propose_within(
        &self,
        proposal: Proposal<S::Command>,
        patience: Duration,
    ) -> Result<Proposed<S::Reply>, ProposeError> {
        self.begin(proposal, Some(patience))?.answer().await
    }

    /// Sends a proposal, and returns before there is an answer. Proposals that are sent together share the writes to the disks. If `patience` is
    /// `None`, `Config::proposal_timeout` is the time limit.
    ///
    /// # Errors
    /// If the node does not take the proposal. Then it is never applied.
    pub fn begin(
        &self,
        proposal: Proposal<S::Command>,
        patience: Option<Duration>,
    ) -> Result<Pending<S::Reply>, ProposeError> {
        let Proposal { command, request_id, age, principal, actor, trace, baggage, explain } = proposal;
        S::check(&command).map_err(|error| ProposeError::Malformed(error.to_string()))?;
        let mut body = Vec::with_capacity(COMMAND_BYTES_ORDINARY);
        command.encode(&mut body);
        // Free the command now that it is encoded, so that a large command is not held in memory twice.
        drop(command);
        let (bytes, max_bytes) = (body.len(), self.inner.config.max_command_bytes);
        if bytes > max_bytes {
            return Err(ProposeError::TooLarge { bytes, max_bytes });
        }
        let command = CommandEnvelope {
            kind: CommandKind::User,
            request_id,
            age_ms: u64::try_from(age.as_millis()).unwrap_or(u64::MAX),
            principal,
            actor,
            trace,
            baggage,
            body: Bytes::from(body),
            ..CommandEnvelope::default()
        };
        let answer = self.submit_command(command, explain, patience)?;
        Ok(Pending { answer, reply: PhantomData })
    }

    /// Opens the session `id`. While the session is kept, each of its requests is applied only once. Opening it again
    /// has no effect.
    ///
    /// # Errors
    /// As [`Node::propose`]. [`ProposeError::RequestIdExpired`] if the session was open before and was closed by the
    /// cluster: it is unknown which of its requests were applied. Choose another id for new requests.
    pub async fn open_session(&self, id: u128) -> Result<(), ProposeError> {
        self.open_session_for(id, PrincipalId::default()).await
    }

    /// Like [`Node::open_session`], but the session counts against the fair share of `principal`.
    ///
    /// # Errors
    /// As [`Node::open_session`].
    pub async fn open_session_for(&self, id: u128, principal: PrincipalId) -> Result<(), ProposeError> {
        let request_id = Some(RequestId::Session { session: id, sequence: 0, acknowledged: 0 });
        let command = CommandEnvelope {
            kind: CommandKind::OpenSession,
            request_id,
            principal,
            ..CommandEnvelope::default()
        };
        answered(&mut self.submit_command(command, false, None)?).await.map(|_| ())
    }

    fn submit_command(
        &self,
        command: CommandEnvelope,
        explain: bool,
        patience: Option<Duration>,
    ) -> Result<oneshot::Receiver<ProposalResponse>, ProposeError> {
        let (reply, answer) = oneshot::channel();
        let timeout_ticks = patience.map(|patience| self.inner.config.ticks(patience));
        let bytes = command.body.len();
        if !self.inner.inbox_budget.take(bytes) {
            Metrics::add(&self.inner.metrics.overloaded, 1);
            return Err(ProposeError::Overloaded);
        }
        match self.inner.inbox.try_send(Mail::Propose(ProposalMail {
            command,
            explain,
            timeout_ticks,
            reply,
        })) {
            Ok(()) => Ok(answer),
            Err(TrySendError::Full(_)) => {
                self.inner.inbox_budget.give_back(bytes);
                Metrics::add(&self.inner.metrics.overloaded, 1);
                Err(ProposeError::Overloaded)
            }
            Err(TrySendError::Closed(_)) => Err(ProposeError::Stopped { sent: false }),
        }
    }

    /// Reads the state linearizably: the read sees every proposal that was answered on any node before this call.
    /// `read` runs on the applier's thread, so it should be short.
    ///
    /// # Errors
    /// If no leader confirms the read in time. The caller can always retry.
    pub async fn read<T: Send + 'static>(
        &self,
        read: impl FnOnce(&S) -> T + Send + 'static,
    ) -> Result<T, ReadError> {
        self.read_with_time(|state, _| read(state)).await
    }

    /// Like [`Node::read`], but the closure also gets the current time, in milliseconds since 1970. This is the timestamp that the leader would give
    /// to a new entry now.
    ///
    /// The time advances even while no entry is appended. So the closure can check whether a deadline has passed, for example the end of a lease. A
    /// timer of the state machine may be due at this time, but not have fired yet.
    ///
    /// The time is never earlier than the timestamp of an entry that the read sees. After a leader change, it can be earlier than the time of a previous read.
    ///
    /// # Errors
    /// As [`Node::read`].
    pub async fn read_with_time<T: Send + 'static>(
        &self,
        read: impl FnOnce(&S, u64) -> T + Send + 'static,
    ) -> Result<T, ReadError> {
        let (mail, answer) =
            ReadMail::new(move |state: &S, place| read(state, place.timestamp_ms), self.permit()?);
        self.send_read(Mail::Read(mail))?;
        read_answer(answer).await
    }

    /// Reads the local state of this node without asking any other node. This works even without a leader or a network connection, but the data may
    /// be old. The result includes the last applied entry, and the time since the node last heard from its leader.
    ///
    /// # Errors
    /// If too many reads are open or the node has stopped.
    pub async fn read_stale<T: Send + 'static>(
        &self,
        read: impl FnOnce(&S) -> T + Send + 'static,
    ) -> Result<Stale<T>, ReadError> {
        let (mail, answer) = ReadMail::new(move |state: &S, place| (read(state), place), self.permit()?);
        let (sender, contact) = oneshot::channel();
        self.send_read(Mail::ReadStale(mail, sender))?;
        let contact = contact.await.map_err(|_| ReadError::Stopped)?;
        let (value, AppliedPosition { applied, timestamp_ms }) = read_answer(answer).await?;
        Ok(Stale { value, applied, timestamp_ms, contact })
    }

    /// Takes one of the permits that limit concurrent reads. Fails with `Overloaded` if none is left.
    pub(crate) fn permit(&self) -> Result<OwnedSemaphorePermit, ReadError> {
        Arc::clone(&self.reads).try_acquire_owned().map_err(|_| {
            Metrics::add(&self.inner.metrics.overloaded, 1);
            ReadError::Overloaded
        })
    }

    pub(crate) fn send_read(&self, mail: Mail) -> Result<(), ReadError> {
        self.inner.inbox.try_send(mail).map_err(|error| match error {
            TrySendError::Full(_) => {
                Metrics::add(&self.inner.metrics.overloaded, 1);
                ReadError::Overloaded
            }
            TrySendError::Closed(_) => ReadError::Stopped,
        })
    }
}

impl<S> Node<S> {
    /// Returns the most recently published status of this node.
    pub fn status(&self) -> NodeStatus {
        self.inner.published.borrow().status.clone()
    }

    /// Reads a part of the status without a copy of the rest.
    pub fn inspect<T>(&self, read: impl FnOnce(&NodeStatus) -> T) -> T {
        read(&self.inner.published.borrow().status)
    }

    /// Waits until `wanted` accepts the status, and returns that status.
    ///
    /// # Errors
    /// If the node stops before `wanted` accepts a status.
    pub async fn wait(&self, mut wanted: impl FnMut(&NodeStatus) -> bool) -> Result<NodeStatus, NodeError> {
        let mut published = self.inner.published.clone();
        // Clone the status at once, so that the lock of the watch channel is not held across the `await` below.
        let found =
            published.wait_for(|published| wanted(&published.status)).await.map(|found| found.status.clone());
        match found {
            Ok(status) => Ok(status),
            Err(_) => Err(self.stopped().await),
        }
    }

    /// Waits until this node knows a leader.
    ///
    /// # Errors
    /// If the node stops before it knows a leader.
    pub async fn ready(&self) -> Result<(), NodeError> {
        self.wait(|status| status.leader != 0).await.map(|_| ())
    }

    /// Asks all members for their status, and asks again if a member does not answer. Returns all results after
    /// `timeout` at the latest: a status, or the reason why there is none.
    pub async fn cluster_status(&self, timeout: Duration) -> Vec<MemberStatus> {
        let own = self.status();
        let mut statuses: Vec<MemberStatus> = own
            .peers
            .iter()
            .map(|peer| {
                let status = Err(StatusError::TimedOut(timeout));
                MemberStatus { node: peer.node, address: peer.address.clone(), status }
            })
            .collect();
        let address = own.peer_address.clone();
        statuses.push(MemberStatus { node: own.node, address, status: Ok(own.clone()) });
        statuses.sort_by_key(|member| member.node);
        let mut answer = |node: u64, status| {
            if let Some(member) = statuses.iter_mut().find(|member| member.node == node) {
                member.status = status;
            }
        };
        let asking = async {
            let mut round = STATUS_ASK_AGAIN;
            loop {
                let (sender, mut answers) = mpsc::channel(own.peers.len() + 1);
                if self.inner.inbox.send(Mail::AskStatus(sender)).await.is_err() {
                    own.peers.iter().for_each(|peer| answer(peer.node, Err(StatusError::Stopped)));
                    return;
                }
                let collecting = async {
                    while let Some((node, status)) = answers.recv().await {
                        answer(node, status);
                    }
                };
                // The channel closes when all members have answered. On a timeout, ask again: a broken connection may have lost a message.
                if tokio::time::timeout(round, collecting).await.is_ok() {
                    return;
                }
                round *= 2;
            }
        };
        // Members that have not answered keep their initial result, `TimedOut`.
        let _ = tokio::time::timeout(timeout, asking).await;
        statuses
    }

    /// The random id of the cluster, which a node that joins needs. `None` until the cluster is bootstrapped; it is known once [`Node::ready`]
    /// has returned.
    pub fn cluster_id(&self) -> Option<ClusterId> {
        self.inner.bootstrap.cluster()
    }

    /// Registers the metrics of the node. Their names start with `quorate_`.
    pub fn register_metrics(&self, registry: &mut Registry) {
        let exporter =
            Exporter { metrics: Arc::clone(&self.inner.metrics), published: self.inner.published.clone() };
        registry.register_collector(Box::new(exporter));
    }

    /// Subscribes to proposal traces. While this node leads, it publishes the recorded steps of proposals that carry a trace
    /// context. A slow subscriber loses the oldest traces, and `RecvError::Lagged` reports how many.
    pub fn traces(&self) -> broadcast::Receiver<ProposalTrace> {
        self.inner.traces.subscribe()
    }

    /// The metrics of the node, for applications with another metrics library.
    pub fn metrics(&self) -> &Metrics {
        &self.inner.metrics
    }

    /// Stops the node: it hands over its leadership ([`Node::hand_over`]), accepts no new calls, completes its
    /// writes, and answers all waiting callers. Returns when all threads have ended and the data directory is free.
    pub async fn stop(&self) -> NodeError {
        self.hand_over().await;
        self.stop_at_once().await
    }

    /// Stops the node without handing over its leadership. Use this when you shut down the whole cluster.
    pub async fn stop_at_once(&self) -> NodeError {
        self.inner.stop.cancel();
        self.stopped().await
    }

    /// Waits until the node has stopped, and returns the reason.
    pub async fn stopped(&self) -> NodeError {
        let mut ended = self.inner.ended.clone();
        match ended.wait_for(Option::is_some).await {
            Ok(cause) => cause.clone().unwrap_or(NodeError::Stopped),
            Err(_) => NodeError::Stopped,
        }
    }
}

/// A proposal that was sent and waits for its answer. Dropping this value does not cancel the proposal: it may still be applied.
#[derive(Debug)]
pub struct Pending<R> {
    answer: oneshot::Receiver<ProposalResponse>,
    reply: PhantomData<fn() -> R>,
}

impl<R: Codec> Pending<R> {
    /// Waits for the answer to the proposal. A cancelled call can be repeated. Do not call the method again after it has returned.
    ///
    /// # Errors
    /// As [`Node::propose`].
    pub async fn answer(&mut self) -> Result<Proposed<R>, ProposeError> {
        let (reply, steps) = answered(&mut self.answer).await?;
        let reply = R::decode(&reply)
            .map_err(|error| ProposeError::ReplyMalformed(format!("it does not decode: {error}")))?;
        Ok(Proposed { reply, steps })
    }
}

/// Waits for the answer to a proposal. The sender is dropped without an answer only when the node stops. The commit status of the
/// proposal is then unknown.
async fn answered(
    answer: &mut oneshot::Receiver<ProposalResponse>,
) -> Result<(Bytes, Option<Vec<Step>>), ProposeError> {
    let answered = answer.await.map_err(|_| ProposeError::Stopped { sent: true })?;
    answered.outcome.map(|bytes| (bytes, answered.trace))
}
