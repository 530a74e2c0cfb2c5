//! Leadership transfer, membership changes, the confirmation of a new time, and the feature level.

use std::time::{SystemTime, UNIX_EPOCH};

use quorate_raft::level::Level;
use quorate_raft::membership::Change;
use quorate_raft::types::NodeId;
use quorate_replica::admin::{AdminRequest, AdminResult, ClusterError};
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::oneshot;

use super::Node;
use crate::builder::InitPolicy;
use crate::runtime::event::Event;
use crate::status::NodeStatus;

/// How long `resign` waits, in election timeouts: two until a freshly started node may take over,
/// and one for the transfer.
const RESIGN_ELECTION_TIMEOUTS: u32 = 3;

/// A node to add to the cluster. Pass it to [`Node::add_member`].
///
/// # Examples
///
/// ```
/// use quorate::{NewMember, NodeId};
///
/// let read_replica = NewMember::learner("db4.example:7481");
/// let replacement = NewMember::voter("db5.example:7481").replacing(NodeId::new(2));
/// # assert!(!read_replica.voter && replacement.voter);
/// ```
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct NewMember {
    /// The address (`host:port`) at which the members can reach the node.
    pub address: String,
    /// Whether the node becomes a voter once it has caught up.
    pub voter: bool,
    /// The id of the node. Each id can be used once, in any order. By default the cluster assigns
    /// the id after the highest one.
    pub id: Option<NodeId>,
    /// A voter to remove in the same step in which this node becomes a voter.
    pub replaces: Option<NodeId>,
}

impl NewMember {
    /// Describes a node that starts as a learner, and becomes a voter once it has caught up.
    pub fn voter(address: impl Into<String>) -> NewMember {
        NewMember { voter: true, ..NewMember::learner(address) }
    }

    /// Describes a node that replicates the log and serves requests, but neither votes nor counts
    /// towards a quorum.
    pub fn learner(address: impl Into<String>) -> NewMember {
        NewMember { address: address.into(), voter: false, id: None, replaces: None }
    }

    /// Sets [`id`](Self::id).
    #[must_use]
    pub fn with_id(self, id: NodeId) -> Self {
        NewMember { id: Some(id), ..self }
    }

    /// Sets [`replaces`](Self::replaces).
    #[must_use]
    pub fn replacing(self, voter: NodeId) -> Self {
        NewMember { replaces: Some(voter), ..self }
    }
}

/// # Leadership and membership
impl<S> Node<S> {
    /// Transfers leadership to the voter that can take over soonest, and returns the new leader.
    /// Proposals wait during the transfer.
    ///
    /// # Errors
    ///
    /// Fails if no other voter has caught up in applying the log, or if the chosen one does not
    /// take over within an election timeout. The old leader then remains leader.
    ///
    /// # Examples
    ///
    /// ```
    /// # use quorate::testing::{Counter, TestCluster};
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let cluster = TestCluster::start(3, Counter::default).await?;
    /// # let node = cluster.node(cluster.leader().await);
    /// match node.transfer_leadership().await {
    ///     Ok(leader) => println!("{leader} is the leader now"),
    ///     Err(error) => println!("the transfer failed: {error}"),
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn transfer_leadership(&self) -> Result<NodeId, ClusterError> {
        self.admin_request_for_id(AdminRequest::Transfer { to: None }).await
    }

    /// Transfers leadership to `target`, and returns its id once it leads.
    ///
    /// # Errors
    ///
    /// Fails if `target` is not a voter, is still replaying its log after two election timeouts,
    /// does not take over within one, or loses to a concurrent candidate.
    pub async fn transfer_leadership_to(&self, target: NodeId) -> Result<NodeId, ClusterError> {
        self.admin_request_for_id(AdminRequest::Transfer { to: Some(target) }).await
    }

    /// Tries to transfer leadership away if this node is the leader, so that stopping it does not
    /// interrupt writes. [`stop`](Self::stop) calls this; call it yourself to drain requests before
    /// you stop the node.
    ///
    /// Returns within three election timeouts, and logs a failure instead of returning it.
    pub async fn resign(&self) {
        if !self.inspect(NodeStatus::is_leader) {
            return;
        }
        let node = self.id().get();
        let timeout = self.inner.config.election_timeout * RESIGN_ELECTION_TIMEOUTS;
        match self.inner.executor.timeout(timeout, self.transfer_leadership()).await {
            Some(Ok(leader)) => {
                tracing::info!(node, leader = leader.get(), "transferred leadership")
            }
            Some(Err(error)) => tracing::info!(node, %error, "stopping while still the leader"),
            None => {
                tracing::info!(
                    node,
                    "stopping while still the leader: no other node took over in time"
                )
            }
        }
    }

    /// Adds a node to the cluster, and returns its id once the change is committed.
    ///
    /// Then start the node at that address, with an empty data directory. A plain voter needs no
    /// such call, because it [joins](crate::NodeBuilder::peers) by itself.
    ///
    /// # Errors
    ///
    /// Fails if the leader rejects the change or cannot be reached. If [`ClusterError::applied`]
    /// says that the outcome is unknown, check the membership before you retry. Adding an existing
    /// member succeeds only if the id, address and role all match.
    ///
    /// Fails with [`ClusterError::ImplicitInit`] if this node is an initial member that was started
    /// without [`NodeBuilder::init`](crate::NodeBuilder::init), which explains why.
    ///
    /// # Examples
    ///
    /// ```
    /// use quorate::{NewMember, Node};
    ///
    /// # use quorate::testing::{Counter, TestCluster};
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let cluster = TestCluster::start(1, Counter::default).await?;
    /// # let node = cluster.node(cluster.leader().await);
    /// # let data_dir = tempfile::tempdir()?;
    /// let listener = std::net::TcpListener::bind("127.0.0.1:0")?;
    /// let id = node.add_member(NewMember::learner(listener.local_addr()?.to_string())).await?;
    ///
    /// let new_node = Node::builder(data_dir.path())
    ///     .peers([node.status().peer_address])
    ///     .listener(listener)
    ///     .start(Counter::default())
    ///     .await?;
    /// assert_eq!(new_node.id(), id);
    /// # new_node.shutdown_now().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn add_member(&self, member: NewMember) -> Result<NodeId, ClusterError> {
        let NewMember { address, voter, id, replaces } = member;
        self.check_growth()?;
        let change = Change::Add { node: id, address, voter, replaces };
        self.admin_request_for_id(AdminRequest::Change(change)).await
    }

    /// Marks a learner for promotion, and returns once that decision is committed. The learner
    /// becomes a voter as soon as it has caught up.
    ///
    /// # Errors
    ///
    /// Same as [`add_member`](Self::add_member).
    pub async fn promote_member(&self, id: NodeId) -> Result<(), ClusterError> {
        self.admin_request(AdminRequest::Change(Change::Promote { node: id })).await.map(drop)
    }

    /// Makes a voter a learner, and returns once that is committed. A leader then transfers its
    /// leadership. For a learner, the call only cancels a pending promotion.
    ///
    /// # Errors
    ///
    /// Same as [`add_member`](Self::add_member). The last voter cannot be demoted.
    ///
    /// # Examples
    ///
    /// ```
    /// # use quorate::testing::{Counter, TestCluster};
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let cluster = TestCluster::start(3, Counter::default).await?;
    /// # let node = cluster.node(cluster.leader().await);
    /// node.demote_member(node.id()).await?;
    /// node.wait(|status| !status.voter && !status.is_leader()).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn demote_member(&self, id: NodeId) -> Result<(), ClusterError> {
        self.admin_request(AdminRequest::Change(Change::Demote { node: id })).await.map(drop)
    }

    /// Removes a node permanently; its id is never reused. A leader transfers leadership before it
    /// is removed.
    ///
    /// Returns once the removal is committed. The node can then be stopped and its data deleted.
    ///
    /// # Errors
    ///
    /// Same as [`add_member`](Self::add_member).
    pub async fn remove_member(&self, id: NodeId) -> Result<(), ClusterError> {
        self.admin_request(AdminRequest::Change(Change::Remove { node: id })).await.map(drop)
    }

    /// Confirms that it is now `time`, so that log time (the timestamps of entries) follows the
    /// wall clocks again after they have jumped ahead by more than
    /// [`Config::max_clock_leap`](crate::Config::max_clock_leap).
    /// [`NodeStatus::log_time_offset_ms`] is negative in that state. In any other state, the call
    /// changes nothing.
    ///
    /// Returns once the new time is committed. All timers up to it then fire, and this cannot be
    /// undone. So take `time` from a source that you trust, not from the clock in question.
    ///
    /// # Errors
    ///
    /// Fails with [`AdminRefusal::TimeMismatch`](crate::error::AdminRefusal::TimeMismatch) if the clocks
    /// of a quorum are more than `max_clock_leap` away from `time`, and if the leader cannot be
    /// reached. A retry is always safe.
    pub async fn confirm_time(&self, time: SystemTime) -> Result<(), ClusterError> {
        let since_epoch = time.duration_since(UNIX_EPOCH).unwrap_or_default();
        let time_ms = u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX);
        self.admin_request(AdminRequest::ConfirmTime { time_ms }).await.map(drop)
    }

    /// Raises the cluster's feature level to at least `level`, and Quorate's internal level to that
    /// of this binary. Returns once both are in force; older releases can then no longer run.
    ///
    /// Call it on any node to finish an upgrade, if
    /// [`Config::auto_raise_feature_level`](crate::Config::auto_raise_feature_level) is false.
    ///
    /// # Errors
    ///
    /// Fails with [`AdminRefusal::LevelUnsupported`](crate::error::AdminRefusal::LevelUnsupported), which names
    /// the members that are too old or unreachable, and if the leader cannot be reached. A retry is
    /// always safe.
    pub async fn raise_feature_level(&self, level: u16) -> Result<(), ClusterError> {
        let level = Level::supported_with(level);
        self.admin_request(AdminRequest::RaiseLevel { level }).await.map(drop)
    }

    /// Refuses to grow if this node would overlook the new member after the loss of its disk.
    pub(super) fn check_growth(&self) -> Result<(), ClusterError> {
        if self.inner.init_policy == InitPolicy::Implicit {
            return Err(ClusterError::ImplicitInit);
        }
        Ok(())
    }

    pub(super) async fn admin_request_for_id(
        &self,
        request: AdminRequest,
    ) -> Result<NodeId, ClusterError> {
        // A response without the id leaves the outcome unknown, like a timeout.
        self.admin_request(request).await?.ok_or(ClusterError::TimedOut)
    }

    async fn admin_request(&self, request: AdminRequest) -> AdminResult {
        let (reply, response) = oneshot::channel();
        self.inner.inbox.try_send(Event::Admin { request, reply }).map_err(
            |error| match error {
                TrySendError::Full(()) => ClusterError::Overloaded,
                TrySendError::Closed(()) => ClusterError::Stopped { sent: false },
            },
        )?;
        response.await.unwrap_or(Err(ClusterError::Stopped { sent: true }))
    }
}
