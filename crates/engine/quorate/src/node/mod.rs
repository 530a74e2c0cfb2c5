//! [`Node`], the handle through which an application uses a running node.
//!
//! This file has the status and lifecycle methods. The others are in [`propose`], [`read`],
//! [`wait`], [`init`], [`admin`] and [`backup`].

mod admin;
mod backup;
mod group;
mod init;
mod inquiries;
mod propose;
mod read;
mod storage;
mod upgrade;
mod wait;

use std::fmt;
use std::marker::PhantomData;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_raft::types::{ClusterId, NodeId};
use quorate_replica::state_machine::StateMachine;
use quorate_transport::SharedBootstrap;
use tokio::sync::{Semaphore, broadcast, mpsc, watch};
use tokio_util::sync::CancellationToken;

pub use self::admin::NewMember;
pub use self::backup::Backup;
pub(crate) use self::backup::BackupSource;
pub use self::group::{GroupCommand, PendingGroup};
pub(crate) use self::inquiries::answer_inquiries;
pub(crate) use self::propose::encode_decodable;
pub use self::propose::{Pending, Proposal, Proposed};
pub(crate) use self::read::MAX_CONCURRENT_READS;
pub use self::read::Stale;
use crate::builder::{InitPolicy, NodeBuilder};
use crate::config::Config;
use crate::error::{MetadataTooLarge, NodeError, StatusError};
use crate::runtime::event::{Event, Inbox};
use crate::runtime::executor::Executor;
use crate::runtime::proposals::ProposalQueue;
use crate::runtime::upgrade::PendingUpgrade;
use crate::status::{MAX_METADATA_BYTES, Member, MemberStatus, NodeStatus, Published};
use crate::telemetry::metrics::{Counters, Metrics};
use crate::telemetry::traces::{ProposalTrace, TraceReceiver};

/// How long `cluster_status` waits before it asks again. Doubles with each attempt, so that distant
/// members get enough time.
const STATUS_RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// How long `stop` waits for its snapshot. One that is being written by then is still completed.
const SAVE_TIMEOUT: Duration = Duration::from_secs(10);

/// A handle to a running node that replicates the state machine `S`.
///
/// Every node accepts every call, and forwards it to the leader if necessary. Clones are cheap and
/// refer to the same node, which runs until it is [stopped](Self::stop), it [fails](Self::stopped),
/// or its last handle is dropped. It has its own threads, so the calls work on any executor, and
/// need no Tokio runtime.
///
/// # Examples
///
/// ```
/// # use quorate::testing::{Counter, TestCluster};
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let cluster = TestCluster::start(3, Counter::default).await?;
/// let nodes = cluster.nodes();
///
/// // Write through one node and read from another.
/// nodes[0].propose(5).await?;
/// assert_eq!(nodes[2].read(Counter::value).await?, 5);
/// # Ok(())
/// # }
/// ```
pub struct Node<S> {
    pub(crate) inner: Arc<Inner>,
    reads_inline: bool,
    machine: PhantomData<fn(S)>,
}

/// The state that all handles to a node share.
pub(crate) struct Inner {
    pub(crate) executor: Executor,
    pub(crate) inbox: Inbox,
    pub(crate) proposal_queue: Arc<ProposalQueue>,
    pub(crate) read_permits: Arc<Semaphore>,
    pub(crate) wait_permits: Semaphore,
    /// Those of `read_at_least`, which long waits for a condition must not use up.
    pub(crate) index_wait_permits: Semaphore,
    /// Cancelled by the first linearizable read that succeeds.
    pub(crate) recovered: CancellationToken,
    pub(crate) config: Config,
    pub(crate) published: watch::Receiver<Arc<Published>>,
    pub(crate) metadata: watch::Sender<Bytes>,
    /// Set once all threads have exited.
    pub(crate) exit: watch::Receiver<Option<Result<(), NodeError>>>,
    pub(crate) stop: CancellationToken,
    pub(crate) counters: Arc<Counters>,
    pub(crate) bootstrap: Arc<SharedBootstrap>,
    /// Set while the node waits for an upgrade.
    pub(crate) upgrade: watch::Sender<Option<PendingUpgrade>>,
    pub(crate) init_policy: InitPolicy,
    /// The random id of the data directory.
    pub(crate) incarnation: u128,
    pub(crate) backups: BackupSource,
    pub(crate) traces: broadcast::Sender<ProposalTrace>,
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

impl<S: StateMachine> Node<S> {
    /// Returns a builder for a node that keeps its log and snapshots in `data_dir`. The directory
    /// is created if it does not exist.
    ///
    /// See [`NodeBuilder`] for an example.
    pub fn builder(data_dir: impl Into<PathBuf>) -> NodeBuilder<S> {
        NodeBuilder::new(data_dir.into())
    }
}

/// # Status and metrics
impl<S> Node<S> {
    pub(crate) fn new(inner: Inner) -> Node<S> {
        Node { inner: Arc::new(inner), reads_inline: false, machine: PhantomData }
    }

    /// Returns the id of this node.
    pub fn id(&self) -> NodeId {
        self.inspect(|status| status.node)
    }

    /// Returns the id of the cluster.
    ///
    /// This is `None` until the cluster has formed, and always `Some` after [`ready`](Self::ready).
    pub fn cluster_id(&self) -> Option<ClusterId> {
        self.inner.bootstrap.cluster()
    }

    /// Returns the status of this node.
    ///
    /// The node publishes a change of its role, its leader, its membership or `disk_full` before it
    /// responds to the calls that complete or fail because of it. Otherwise it publishes every 20
    /// to 100 ms, so the indices may lag slightly behind a call that has just returned.
    ///
    /// # Examples
    ///
    /// ```
    /// # use quorate::testing::{Counter, TestCluster};
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let cluster = TestCluster::start(1, Counter::default).await?;
    /// # let node = cluster.node(cluster.leader().await);
    /// let status = node.status();
    /// assert_eq!(status.leader, Some(node.id()));
    /// assert!(status.applied_index <= status.commit_index);
    /// # Ok(())
    /// # }
    /// ```
    pub fn status(&self) -> NodeStatus {
        self.inspect(NodeStatus::clone)
    }

    /// Calls `f` with the status, without cloning it. The node cannot publish a new status
    /// meanwhile, so `f` must be quick.
    pub fn inspect<T>(&self, f: impl FnOnce(&NodeStatus) -> T) -> T {
        f(&self.inner.published.borrow().status)
    }

    /// Waits until the status satisfies `condition`, and returns that status.
    ///
    /// # Errors
    ///
    /// Fails if the node stops first.
    ///
    /// # Examples
    ///
    /// ```
    /// # use quorate::testing::{Counter, TestCluster};
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let cluster = TestCluster::start(3, Counter::default).await?;
    /// # let node = cluster.node(cluster.leader().await);
    /// let status = node.wait(|status| status.peers.iter().all(|peer| peer.connected)).await?;
    /// assert_eq!(status.peers.len(), 2);
    /// # Ok(())
    /// # }
    /// ```
    pub async fn wait(
        &self,
        mut condition: impl FnMut(&NodeStatus) -> bool,
    ) -> Result<NodeStatus, NodeError> {
        let mut published = self.inner.published.clone();
        // Clone right away, so that the channel's lock is not held across the `await` below.
        let status = published
            .wait_for(|published| condition(&published.status))
            .await
            .map(|found| found.status.clone());
        match status {
            Ok(status) => Ok(status),
            Err(_) => self.stopped().await.and(Err(NodeError::Stopped)),
        }
    }

    /// Waits until this node has recovered and knows a leader. A node has recovered once it has
    /// caught up with its cluster for the first time since its start. A new cluster needs all its
    /// initial members for that. There is no timeout: a node with a full disk waits for space, and
    /// logs that.
    ///
    /// Proposals and linearizable reads do not need this: they wait too, up to their timeouts.
    ///
    /// # Errors
    ///
    /// Fails if the node stops first, and with [`NodeError::Removed`] if it is no longer a member.
    pub async fn ready(&self) -> Result<(), NodeError> {
        self.until_recovered().await?;
        let status = self.wait(|status| status.leader.is_some() || status.removed).await?;
        if status.removed { Err(NodeError::Removed) } else { Ok(()) }
    }

    /// Returns the voters and learners according to this node's log, in order of id.
    ///
    /// It contacts no other node, so call [`read`](Self::read) first if the list must have every
    /// change that has completed. It is empty until a new node has found its cluster.
    pub fn members(&self) -> Vec<Member> {
        self.inner.published.borrow().members.clone()
    }

    /// Asks every member for its status, and returns the results in order of node id.
    ///
    /// Works without a leader. Returns after `timeout` at the latest, with an error for each member
    /// that has not responded.
    ///
    /// # Examples
    ///
    /// ```
    /// # use std::time::Duration;
    /// # use quorate::testing::{Counter, TestCluster};
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let cluster = TestCluster::start(3, Counter::default).await?;
    /// # let node = cluster.node(cluster.leader().await);
    /// for member in node.cluster_status(Duration::from_secs(1)).await {
    ///     match member.status {
    ///         Ok(status) => println!("{}: {} in term {}", member.node, status.role, status.term.0),
    ///         Err(error) => println!("{}: {error}", member.node),
    ///     }
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn cluster_status(&self, timeout: Duration) -> Vec<MemberStatus> {
        let own = self.status();
        let mut members: Vec<MemberStatus> = own
            .peers
            .iter()
            .map(|peer| {
                let status = Err(StatusError::TimedOut(timeout));
                MemberStatus { node: peer.node, address: peer.address.clone(), status }
            })
            .collect();
        let address = own.peer_address.clone();
        members.push(MemberStatus { node: own.node, address, status: Ok(own.clone()) });
        members.sort_by_key(|member| member.node);
        let mut record = |node: NodeId, status| {
            if let Some(member) = members.iter_mut().find(|member| member.node == node) {
                member.status = status;
            }
        };
        let poll_members = async {
            let mut interval = STATUS_RETRY_INTERVAL;
            loop {
                let (sender, mut responses) = mpsc::channel(own.peers.len() + 1);
                if self.inner.inbox.queue.send(Event::ClusterStatus(sender)).await.is_err() {
                    own.peers.iter().for_each(|peer| record(peer.node, Err(StatusError::Stopped)));
                    return;
                }
                // The channel closes once every member has responded.
                let collect = async {
                    while let Some((node, status)) = responses.recv().await {
                        record(node, status);
                    }
                };
                if self.inner.executor.timeout(interval, collect).await.is_some() {
                    return;
                }
                // A broken connection may have lost a message.
                interval *= 2;
            }
        };
        self.inner.executor.timeout(timeout, poll_members).await;
        members
    }

    /// Attaches data to this node's status, where every member can read it with
    /// [`cluster_status`](Self::cluster_status). It is neither replicated nor stored, so it suits
    /// node-local information, such as its connected clients.
    ///
    /// # Errors
    ///
    /// Fails, and keeps the previous value, if `metadata` is longer than [`MAX_METADATA_BYTES`].
    #[doc(hidden)]
    pub fn set_metadata(&self, metadata: Bytes) -> Result<(), MetadataTooLarge> {
        if metadata.len() > MAX_METADATA_BYTES {
            return Err(MetadataTooLarge { bytes: metadata.len() });
        }
        self.inner.metadata.send_replace(metadata);
        Ok(())
    }

    /// Returns the current values of the node's main counters and histograms.
    ///
    /// To export all metrics to Prometheus, use `metrics_text`.
    pub fn metrics(&self) -> Metrics {
        self.inner.counters.snapshot(&self.inner.published.borrow().replica)
    }

    /// Returns all metrics of the node as a page in the [OpenMetrics](https://openmetrics.io) text
    /// format, which Prometheus scrapes. Their names start with `quorate_`.
    ///
    /// Serve it with the content type `application/openmetrics-text; version=1.0.0; charset=utf-8`.
    /// The page ends with `# EOF`, so nothing can be appended. To combine it with your own metrics,
    /// use [`register_metrics`](Self::register_metrics).
    ///
    /// # Examples
    ///
    /// ```
    /// # use quorate::testing::{Counter, TestCluster};
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let cluster = TestCluster::start(1, Counter::default).await?;
    /// # let node = cluster.node(cluster.leader().await);
    /// let page = node.metrics_text();
    /// assert!(page.contains("\nquorate_voters 1\n") && page.ends_with("# EOF\n"));
    /// # Ok(())
    /// # }
    /// ```
    #[cfg(feature = "prometheus")]
    pub fn metrics_text(&self) -> String {
        let mut registry = crate::status::MetricsRegistry::default();
        self.register_metrics(&mut registry);
        let mut page = String::new();
        prometheus_client::encoding::text::encode(&mut page, &registry)
            .expect("writing to a string cannot fail");
        page
    }

    /// Adds the metrics of [`metrics_text`](Self::metrics_text) to a `prometheus-client` registry,
    /// which reads their current values whenever it is encoded.
    #[cfg(feature = "prometheus")]
    pub fn register_metrics(&self, registry: &mut crate::status::MetricsRegistry) {
        let exporter = crate::telemetry::prometheus::Exporter {
            counters: Arc::clone(&self.inner.counters),
            published: self.inner.published.clone(),
        };
        registry.register_collector(Box::new(exporter));
    }

    /// Subscribes to the traces of the proposals that this node handles as leader.
    ///
    /// A proposal is traced if it has both [`Proposal::trace`] and [`Proposal::explain`] set.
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
    /// let traceparent = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
    /// let mut traces = node.traces();
    /// node.propose_with(Proposal::new(1).with_trace(traceparent).explained()).await?;
    /// assert_eq!(traces.recv().await?.traceparent, traceparent);
    /// # Ok(())
    /// # }
    /// ```
    pub fn traces(&self) -> TraceReceiver {
        self.inner.traces.subscribe()
    }
}

/// # Shutdown
impl<S> Node<S> {
    /// Stops the node gracefully: it [resigns](Self::resign) if it is the leader,
    /// [saves its state](Self::snapshot) so that the next start needs no replay, and then
    /// [shuts down](Self::shutdown_now). It also shuts down if the state cannot be saved.
    ///
    /// # Errors
    ///
    /// Returns the cause if the node had already failed, or fails while stopping. It is stopped
    /// either way.
    ///
    /// # Examples
    ///
    /// ```
    /// # use quorate::testing::{Counter, TestCluster};
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let cluster = TestCluster::start(1, Counter::default).await?;
    /// # let node = cluster.node(cluster.leader().await);
    /// node.stop().await?;
    /// assert!(node.propose(1).await.is_err());
    /// # Ok(())
    /// # }
    /// ```
    pub async fn stop(&self) -> Result<(), NodeError>
    where
        S: StateMachine,
    {
        self.resign().await;
        // After a failure, the log still has all entries.
        self.inner.executor.timeout(SAVE_TIMEOUT, self.snapshot()).await;
        self.shutdown_now().await
    }

    /// Stops the node without transferring leadership or saving its state first. Use this when the
    /// whole cluster is shutting down, or the state may be wrong.
    ///
    /// The node finishes the disk writes in progress and fails all waiting calls. When this
    /// returns, the data directory is unlocked.
    ///
    /// # Errors
    ///
    /// Same as [`stop`](Self::stop).
    pub async fn shutdown_now(&self) -> Result<(), NodeError> {
        self.inner.stop.cancel();
        self.stopped().await
    }

    /// Waits until the node has stopped, without stopping it.
    ///
    /// # Errors
    ///
    /// Returns the cause if the node failed, and `Ok(())` if the application stopped it.
    ///
    /// # Examples
    ///
    /// ```
    /// # use quorate::testing::{Counter, TestCluster};
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let cluster = TestCluster::start(1, Counter::default).await?;
    /// # let node = cluster.node(cluster.leader().await);
    /// # let shutdown_signal = async {};
    /// tokio::select! {
    ///     result = node.stopped() => result?,
    ///     () = shutdown_signal => node.stop().await?,
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn stopped(&self) -> Result<(), NodeError> {
        let mut exit = self.inner.exit.clone();
        let result = exit.wait_for(Option::is_some).await.ok().and_then(|result| result.clone());
        result.unwrap_or(Err(NodeError::Exited { component: "event loop" }))
    }
}

impl<S> Clone for Node<S> {
    fn clone(&self) -> Node<S> {
        Node { inner: Arc::clone(&self.inner), ..*self }
    }
}

impl<S> fmt::Debug for Node<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (id, role, term) = self.inspect(|status| (status.node, status.role, status.term));
        f.debug_struct("Node")
            .field("id", &id)
            .field("role", &role)
            .field("term", &term)
            .finish_non_exhaustive()
    }
}
