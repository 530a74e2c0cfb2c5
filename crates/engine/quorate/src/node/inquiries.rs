//! Answers the inquiries of nodes that look for their cluster, want to join it, or have lost sight
//! of a member.

use std::marker::PhantomData;
use std::sync::{Arc, Weak};
use std::time::Duration;

use quorate_raft::membership::{AdminRefusal, Change};
use quorate_raft::types::NodeId;
use quorate_raft::upgrade::Standing;
use quorate_replica::admin::{AdminRequest, ClusterError};
use quorate_transport::{Inquiry, InquiryReply, JoinRequest, Question};
use tokio::sync::{mpsc, oneshot};

use super::{Inner, Node};
use crate::net::address_book::is_dialable;

/// How long a member has to show that it is running, when another node claims its address.
const LIVENESS_TIMEOUT: Duration = Duration::from_secs(1);

/// Answers inquiries until the node stops. It holds no `Node` while it is idle, because that would
/// keep the node running after the application has dropped it.
///
/// With TLS, the certificate shows that the sender belongs to this cluster. Without it, the sender
/// must know the cluster token.
pub(crate) async fn answer_inquiries(
    node: Weak<Inner>,
    has_tls: bool,
    mut inquiries: mpsc::Receiver<(Inquiry, oneshot::Sender<InquiryReply>)>,
) {
    while let Some((inquiry, mut reply)) = inquiries.recv().await {
        let Some(inner) = node.upgrade() else { return };
        let node = Node::<()> { inner, reads_inline: false, machine: PhantomData };
        // The listener limits the open handshakes, and each task ends with its handshake.
        tokio::spawn(async move {
            tokio::select! {
                answer = node.answer(inquiry, has_tls) => drop(reply.send(answer)),
                () = reply.closed() => {}
            }
        });
    }
}

impl Node<()> {
    async fn answer(&self, Inquiry { token, question }: Inquiry, has_tls: bool) -> InquiryReply {
        let waiting = self.inner.upgrade.borrow().as_ref().map(|it| it.upgrade.standing());
        let Some(cluster) = self.inner.bootstrap.with(|state| state.record().cloned()) else {
            return unavailable("it is not in a cluster yet");
        };
        if !has_tls && !cluster.id.has_token(token) {
            return InquiryReply::Refused(
                "its cluster has a different cluster token: it must match on all nodes".to_owned(),
            );
        }
        if self.inspect(|status| status.removed) {
            return unavailable("it was removed from its cluster");
        }
        let last = self.inner.published.borrow().last;
        let standing = waiting.unwrap_or(Standing::Running { baseline: cluster.baseline, last });
        match question {
            Question::Cluster => InquiryReply::Member { node: self.id(), cluster, standing },
            Question::AddressOf(node) => match self.current_address(node) {
                Some(address) => InquiryReply::Address(address),
                None => unavailable("it is not connected to that member"),
            },
            Question::Join(request) => match self.admit(request).await {
                Ok(node) => InquiryReply::Member { node, cluster, standing },
                Err(reply) => reply,
            },
        }
    }

    fn current_address(&self, node: NodeId) -> Option<String> {
        self.inspect(|status| {
            if node == status.node {
                return Some(status.peer_address.clone());
            }
            let peer = status.peers.iter().find(|peer| peer.node == node && peer.connected);
            peer.map(|peer| peer.address.clone())
        })
    }

    /// Returns the id of the member at the requested address. Adds a voter if there is none.
    async fn admit(&self, request: JoinRequest) -> Result<NodeId, InquiryReply> {
        let JoinRequest { id, address, max_level } = request;
        if !is_dialable(&address) {
            return Err(InquiryReply::Refused(AdminRefusal::InvalidAddress.to_string()));
        }
        if let Some(member) = self.returning_member(id, &address).await? {
            return Ok(member);
        }
        let added = async {
            self.check_growth()?;
            let change =
                Change::Add { node: id, address: address.clone(), voter: true, replaces: None };
            self.admin_request_for_id(AdminRequest::Join { change, max_level }).await
        };
        added.await.map_err(|error| {
            let is_final = error == ClusterError::ImplicitInit
                || matches!(&error, ClusterError::Refused(why) if !self.is_transient(why, &address));
            if is_final { InquiryReply::Refused(error.to_string()) } else { unavailable(error) }
        })
    }

    /// Whether the node at `address` should ask again. It may have been added in the meantime, even by
    /// an earlier request of its own.
    fn is_transient(&self, refusal: &AdminRefusal, address: &str) -> bool {
        if let AdminRefusal::AddressUsed { by } = refusal {
            let owner = self.members().into_iter().find(|member| member.node == *by);
            return owner.is_none_or(|owner| owner.address.as_deref() == Some(address));
        }
        matches!(refusal, AdminRefusal::ChangeInProgress | AdminRefusal::AlreadyLearner(_))
    }

    /// Returns the member at `address`: one that was added beforehand, or has lost its disk. This
    /// needs no leader, because the cluster may need that member to elect one.
    async fn returning_member(
        &self,
        id: Option<NodeId>,
        address: &str,
    ) -> Result<Option<NodeId>, InquiryReply> {
        let now = Arc::clone(&self.inner.published.borrow());
        let found = now.members.iter().find(|member| member.address.as_deref() == Some(address));
        let Some(member) = found else { return Ok(None) };
        let owner = format!("the address {address} belongs to node {}", member.node.get());
        let statuses = self.cluster_status(LIVENESS_TIMEOUT).await;
        if statuses.iter().any(|other| other.node == member.node && other.status.is_ok()) {
            let reason = format!("{owner}, which is running: choose another address");
            return Err(InquiryReply::Refused(reason));
        }
        if id.is_some_and(|id| id != member.node) {
            let reason = format!("{owner}: use that id, or remove that member first");
            return Err(InquiryReply::Refused(reason));
        }
        // If the entry that added a learner is lost, the cluster gives its id to another node.
        if !member.voter && !now.is_membership_committed {
            return Err(unavailable(AdminRefusal::ChangeInProgress));
        }
        Ok(Some(member.node))
    }
}

fn unavailable(reason: impl std::fmt::Display) -> InquiryReply {
    InquiryReply::Unavailable(reason.to_string())
}
