//! The interface for operators: transfer of the leadership and changes of the members. Every node accepts these
//! calls.

use quorate_raft::level::Level;
use quorate_raft::membership::{AdminRefusal, Change};
use quorate_raft::status::Role;
use quorate_raft::types::NodeId;
use quorate_replica::admin::{AdminRequest, AdminResult, ClusterError};
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::oneshot;

use crate::node::Node;
use crate::runtime::event::{ClusterMail, Mail};

impl<S> Node<S> {
    /// Transfers the leadership to the node `to`, or to the voter that is most likely to take over quickly. Returns
    /// the new leader. This may be a third node if others started an election at the same time. Proposals wait
    /// meanwhile.
    ///
    /// # Errors
    /// If the transfer is not possible, or if the other node does not take over within an election timeout. The old
    /// leader then continues.
    pub async fn transfer_leadership(&self, to: Option<u64>) -> Result<u64, ClusterError> {
        let to = match to.map(NodeId::checked) {
            // Refuse a transfer to an invalid node id, such as 0.
            Some(None) => return Err(ClusterError::Refused(AdminRefusal::NoSuccessor)),
            Some(Some(node)) => Some(node),
            None => None,
        };
        self.ask_for_node(AdminRequest::Transfer { to }).await
    }

    /// Adds a node that the members reach at `address`, with the id `id` or the next free one. It receives the log.
    /// If `voter` is set, it becomes a voter as soon as it has caught up, and then replaces the voter `replaces`, if
    /// one is given. Returns the id of the node when the change is committed. Start the node with
    /// [`NodeBuilder::joins`](crate::NodeBuilder::joins) and an empty directory.
    ///
    /// # Errors
    /// The reason why the node cannot be added. After [`WasApplied::Unknown`](crate::WasApplied) check the members before you
    /// retry.
    pub async fn add_member(
        &self,
        address: impl Into<String>,
        id: Option<u64>,
        voter: bool,
        replaces: Option<u64>,
    ) -> Result<u64, ClusterError> {
        let node = id.map(known_id).transpose()?;
        let replaces = replaces.map(known_id).transpose()?;
        let add = Change::Add { node, address: address.into(), voter, replaces };
        self.ask_for_node(AdminRequest::Change(add)).await
    }

    /// Adds a node as [`Node::add_member`] does, with a version check. `understood` is the highest feature level that the new node's binary supports.
    /// If the cluster's level is higher, the leader refuses the node, because the node would be unable to apply the log.
    ///
    /// # Errors
    /// As [`Node::add_member`].
    pub async fn join_member(
        &self,
        address: impl Into<String>,
        id: Option<u64>,
        voter: bool,
        replaces: Option<u64>,
        understood: Level,
    ) -> Result<u64, ClusterError> {
        let node = id.map(known_id).transpose()?;
        let replaces = replaces.map(known_id).transpose()?;
        let change = Change::Add { node, address: address.into(), voter, replaces };
        self.ask_for_node(AdminRequest::Join { change, max_level: understood }).await
    }

    /// Sends an operator's request to the cluster, and returns the node id in the answer: the new leader or the added member.
    async fn ask_for_node(&self, request: AdminRequest) -> Result<u64, ClusterError> {
        // The caller expects a node id in the answer. If the id is missing (the leader may run another release), report a timeout: the outcome is unknown.
        self.ask_cluster(request).await?.map(NodeId::get).ok_or(ClusterError::TimedOut)
    }

    /// Makes a learner a voter as soon as it has caught up. Returns when a quorum has stored this decision.
    ///
    /// # Errors
    /// As [`Node::add_member`].
    pub async fn promote_member(&self, id: u64) -> Result<(), ClusterError> {
        let node = known_id(id)?;
        self.ask_cluster(AdminRequest::Change(Change::Promote { node })).await.map(|_| ())
    }

    /// Removes a node permanently; its id is never used again. Returns when the removal is committed: then the node
    /// can be stopped and its data deleted. A leader that is removed hands over first.
    ///
    /// # Errors
    /// As [`Node::add_member`].
    pub async fn remove_member(&self, id: u64) -> Result<(), ClusterError> {
        let node = known_id(id)?;
        self.ask_cluster(AdminRequest::Change(Change::Remove { node })).await.map(|_| ())
    }

    /// Suggests `address` (`host:port`) as the current peer address of the member `id`, for example
    /// from service discovery. Use it when this node and that member have both moved, so that
    /// neither can tell the other its [advertised](crate::NodeBuilder::advertise) address.
    ///
    /// Needs no leader. The hint is ignored if the member is connected, is listed in
    /// [`NodeBuilder::peers`](crate::NodeBuilder::peers), or has announced its address since this
    /// node started.
    pub async fn suggest_address(&self, id: u64, address: impl Into<String>) {
        if let Some(node) = NodeId::checked(id) {
            // A stopped node needs no addresses.
            let _ = self.inner.inbox.send(Mail::AddressHint(node, address.into())).await;
        }
    }

    async fn ask_cluster(&self, request: AdminRequest) -> AdminResult {
        let (reply, answer) = oneshot::channel();
        match self.inner.inbox.try_send(Mail::Cluster(ClusterMail { request, reply })) {
            Ok(()) => {}
            Err(TrySendError::Full(_)) => return Err(ClusterError::Overloaded),
            Err(TrySendError::Closed(_)) => return Err(ClusterError::Stopped { sent: false }),
        }
        // The answer channel closes without an answer only when this node stops.
        answer.await.unwrap_or(Err(ClusterError::Stopped { sent: true }))
    }

    /// If this node leads, hands over the leadership, so that writes do not pause when this node stops. If the other
    /// nodes have just started and may not vote yet ([`Reads::Lease`](crate::Reads::Lease)), this node serves until
    /// one of them can take over. Returns after at most three election timeouts.
    pub async fn hand_over(&self) {
        let status = self.status();
        if status.role != Role::Leader {
            return;
        }
        let patience = self.inner.config.election_timeout * HAND_OVER_TIMEOUTS;
        let handed = tokio::time::timeout(patience, self.transfer_leadership(None));
        match handed.await {
            Ok(Ok(leader)) => tracing::info!(node = status.node, leader, "handed its leadership over"),
            Ok(Err(error)) => tracing::info!(node = status.node, %error, "stopping while still the leader"),
            Err(_) => {
                tracing::info!(
                    node = status.node,
                    "stopping while still the leader: no other node took over in time"
                )
            }
        }
    }
}

/// How long `hand_over` waits, in election timeouts: two until another node is able to take over, and one for the transfer.
const HAND_OVER_TIMEOUTS: u32 = 3;

/// Checks an id. A node with an invalid id cannot be a member.
fn known_id(id: u64) -> Result<NodeId, ClusterError> {
    NodeId::checked(id).ok_or(ClusterError::Refused(AdminRefusal::InvalidId))
}
