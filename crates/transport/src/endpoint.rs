//! The identity that a node shows on a connection, and its checks of the node on the other side. All links and the
//! listener of one node share it.

use std::fmt;
use std::sync::Arc;

use quorate_core::types::{ClusterId, GroupId, NodeId, StartId};
use quorate_tls::{Holder, Shown as Certificate, Tls};

use crate::config::TransportConfig;
use crate::error::{LinkError, Refusal, RefusalCode};

/// The identity of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Identity {
    /// The cluster of the node. A connection from another cluster is refused.
    pub cluster: ClusterId,
    /// The Raft group of the node within the cluster.
    pub group: GroupId,
    /// The node's id.
    pub node: NodeId,
    /// The random incarnation of the node's data folder, as the other side of the connection knows it. A node that
    /// has lost its disk has forgotten its votes. It comes back with another incarnation and is refused.
    pub incarnation: u128,
}

/// The incarnation and the start that a node sends in each handshake. They identify its data folder.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Shown {
    /// The incarnation of the folder.
    pub incarnation: u128,
    /// The current start of the node. It reveals a node that runs on an older copy of its folder.
    pub start: StartId,
}

/// Which of the two nodes opened a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Opener {
    /// This node opened the connection, to an address from the settings, the log or another peer.
    ThisNode,
    /// The peer opened the connection, so no known address confirms the node id that it claims.
    Peer,
}

/// Why a node is refused after its handshake message. The text goes to the log of this node and is never sent.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PeerFault {
    /// This node does not know the other one as a member.
    #[error("the node is not a member")]
    UnknownNode,
    /// The node is known with another incarnation: its disk was replaced, or another process runs on a copy.
    #[error("its incarnation was {known:032x} before")]
    OtherIncarnation {
        /// The incarnation that this node has recorded for the peer.
        known: u128,
    },
    /// A newer start of the node is known: it runs on an older copy of its data folder, or another process runs on a
    /// copy.
    #[error("start {} of it is known", known.number)]
    OlderStart {
        /// The newest start that this node knows.
        known: StartId,
    },
    /// The check failed, because the file of known peers cannot be read or written.
    #[error("{0}")]
    Unanswered(String),
}

impl PeerFault {
    /// The refusal that the node `local` sends to `peer`. It holds nothing that would help another process to pretend
    /// to be `peer`.
    fn refusal(&self, local: NodeId, peer: NodeId) -> Refusal {
        match self {
            PeerFault::OlderStart { known } => Refusal {
                code: RefusalCode::OlderStart,
                text: format!(
                    "{local} knows a newer start of {peer}: {peer} runs on an older copy of its data directory, or beside another \
                     process on a copy"
                ),
                known_start: Some(*known),
            },
            PeerFault::UnknownNode => Refusal {
                code: RefusalCode::UnknownNode,
                known_start: None,
                text: format!(
                    "{local} does not know {peer} as a member: list the same members on all nodes, or correct the id of {peer}"
                ),
            },
            PeerFault::OtherIncarnation { .. } => Refusal {
                code: RefusalCode::OtherIncarnation,
                known_start: None,
                text: format!(
                    "{local} knows {peer} with another data directory: its disk was replaced, or two processes run as {peer}. A node that has lost its disk has forgotten its votes: bring the old data \
                     directory back, or let the machine join under a new id"
                ),
            },
            PeerFault::Unanswered(_) => Refusal {
                code: RefusalCode::Unanswered,
                known_start: None,
                text: format!("{local} cannot tell now whether {peer} is a known member: its log says why"),
            },
        }
    }
}

/// The identity of this node and its checks of other nodes.
#[derive(Clone)]
pub struct Endpoint {
    /// The identity of this node. Peers never see its incarnation, only the value from `incarnation_for`.
    pub identity: Identity,
    /// The incarnation that this node shows to a peer. Each peer sees a different one, so that no peer can pretend to
    /// be this node.
    pub incarnation_for: Arc<dyn Fn(NodeId) -> u128 + Send + Sync>,
    /// The limits and timeouts of the connections.
    pub config: TransportConfig,
    /// The certificates of this node. Without them connections are not encrypted.
    pub tls: Option<Tls>,
    /// Returns the current start of this node. The node takes a higher start number if a peer knows a newer start.
    pub start: Arc<dyn Fn() -> StartId + Send + Sync>,
    /// Decides whether this node accepts a peer with the given incarnation and start. Called in each incoming and
    /// outgoing handshake, after cluster, group and node ids were checked. It runs on a thread that may block, because
    /// it reads and writes the file of known peers.
    pub check_peer: Arc<dyn Fn(NodeId, Shown, Opener) -> Result<(), PeerFault> + Send + Sync>,
    /// Whether an accepted node is a member. All other nodes share a small part of the limits for connections and
    /// bytes.
    pub is_member: Arc<dyn Fn(NodeId) -> bool + Send + Sync>,
}

impl fmt::Debug for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Endpoint")
            .field("identity", &self.identity)
            .field("config", &self.config)
            .finish_non_exhaustive()
    }
}

impl Endpoint {
    /// The identity that this node shows to a peer.
    pub(crate) fn identity_for(&self, peer: NodeId) -> Identity {
        Identity { incarnation: (self.incarnation_for)(peer), ..self.identity }
    }
}

/// Checks that the certificate of the other side is for the node `peer`.
pub(crate) fn check_certificate(certificate: Option<&Certificate>, peer: NodeId) -> Result<(), Refusal> {
    match certificate {
        Some(Certificate { holder, .. }) if *holder != Holder::Node(peer.get()) => Err(Refusal {
            code: RefusalCode::WrongCertificate,
            text: format!(
                "the certificate is for {holder}, not for node {0}: give node {0} the folder that `quorate cert node {0}` makes",
                peer.get()
            ),
            known_start: None,
        }),
        Some(_) | None => Ok(()),
    }
}

/// Waits until the certificate of the other side is no longer valid. Never ends without TLS.
pub(crate) async fn certificate_ends(tls: Option<Tls>, certificate: Option<Certificate>) -> LinkError {
    match (tls, certificate) {
        (Some(tls), Some(certificate)) => LinkError::Certificate(tls.until_refused(&certificate).await),
        (None, _) | (_, None) => std::future::pending().await,
    }
}

/// Calls [`Endpoint::check_peer`] on a thread that may block. A refusal comes with the details for this node's log.
pub(crate) async fn check_peer(
    endpoint: &Endpoint,
    peer: NodeId,
    shown: Shown,
    opener: Opener,
) -> Result<(), (Refusal, String)> {
    let check = endpoint.check_peer.clone();
    let verdict = tokio::task::spawn_blocking(move || check(peer, shown, opener))
        .await
        .unwrap_or_else(|error| Err(PeerFault::Unanswered(error.to_string())));
    verdict.map_err(|fault| (fault.refusal(endpoint.identity.node, peer), fault.to_string()))
}
