//! A node's identity in handshakes, and its checks of peers. Shared by all of its links and its
//! listener.

use std::fmt;
use std::sync::Arc;

use quorate_raft::baseline::Baseline;
use quorate_raft::types::{ClusterId, GroupId, NodeId, StartId};
use quorate_tls::{Holder, PeerCertificate, Tls};

use crate::config::TransportConfig;
use crate::error::{HandshakeRejection, LinkError, RejectionCode};
use crate::handshake::bootstrap::SharedBootstrap;
use crate::handshake::inquiry::InquirySender;

/// The identity of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Identity {
    /// Connections from other clusters are rejected.
    pub cluster: ClusterId,
    /// The Raft group of the node within the cluster.
    pub group: GroupId,
    /// The node's id.
    pub node: NodeId,
    /// The random id of the node's data directory, as presented to this peer. It changes when the
    /// disk is replaced.
    pub incarnation: u128,
}

/// What a node reveals about its data directory, so that peers can detect a replacement or a
/// rollback.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StorageIdentity {
    /// The random id of the node's data directory. A new directory has a different incarnation.
    pub incarnation: u128,
    /// The node's current start. A peer that has seen a later one knows that the directory was
    /// rolled back.
    pub start: StartId,
    /// Whether the node neither votes nor counts, because it has lost data.
    pub rolled_back: bool,
}

/// Which of the two nodes opened a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Direction {
    /// This node opened the connection. It got the peer's address from the settings, from the log
    /// or from another peer.
    Outbound,
    /// The peer opened the connection. This node did not dial a known address, so it has less
    /// evidence that the peer's claimed node id is true.
    Inbound,
}

/// Why this node does not accept a peer. The message is logged locally and never sent.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PeerError {
    /// This node does not know the other one as a member.
    #[error("the node is not a member")]
    UnknownNode,
    /// The peer's incarnation (the id of its data directory) differs from the recorded one, and
    /// this node has not found it at the peer's address.
    #[error("its recorded incarnation is {known:032x}")]
    OtherIncarnation {
        /// The incarnation that this node has recorded for the peer.
        known: u128,
    },
    /// The peer runs on a data directory that a later incarnation has replaced.
    #[error("its data directory was replaced by a later one")]
    RetiredIncarnation,
    /// This node has seen a newer start of the peer: its data directory was rolled back, or a
    /// second process runs on a copy.
    #[error("a newer start of the node is known: number {}", known.number)]
    StaleStart {
        /// The id of the peer's most recent start that this node has seen.
        known: StartId,
    },
    /// This node has not opened its log, because it waits for an upgrade.
    #[error("this node waits for an upgrade")]
    Upgrading,
    /// The check failed, because the file of known peers cannot be read or written.
    #[error("{0}")]
    CheckFailed(String),
}

impl PeerError {
    /// The rejection to send to `peer`. It reveals nothing that would help to impersonate `peer`.
    fn rejection(&self, local: NodeId, peer: NodeId) -> HandshakeRejection {
        match self {
            PeerError::StaleStart { known } => HandshakeRejection {
                code: RejectionCode::StaleStart,
                text: format!(
                    "{local} has seen a newer start of {peer}: {peer} runs on an older copy of its data directory, or another \
                     process runs on a copy"
                ),
                known_start: Some(*known),
            },
            PeerError::UnknownNode => HandshakeRejection {
                code: RejectionCode::UnknownNode,
                known_start: None,
                text: format!(
                    "{local} does not know {peer} as a member: list the same members on all nodes, or correct the id of {peer}"
                ),
            },
            PeerError::OtherIncarnation { .. } => HandshakeRejection {
                code: RejectionCode::OtherIncarnation,
                known_start: None,
                text: format!(
                    "{local} knows {peer} with another data directory, and accepts a new one only after connecting to the address of \
                     {peer}. If this persists, check that address, and that only one process runs as {peer}"
                ),
            },
            PeerError::RetiredIncarnation => HandshakeRejection {
                code: RejectionCode::OtherIncarnation,
                known_start: None,
                text: format!(
                    "{peer} has been a member with a newer data directory since it last used this one: start it with that directory, or with \
                     an empty one"
                ),
            },
            PeerError::Upgrading => HandshakeRejection {
                code: RejectionCode::OtherBaseline,
                known_start: None,
                text: format!(
                    "{local} runs a release with a new feature level, and waits to upgrade: stop all nodes and start them with \
                     that release, or start the earlier release on {local} again"
                ),
            },
            PeerError::CheckFailed(_) => HandshakeRejection {
                code: RejectionCode::CheckFailed,
                known_start: None,
                text: format!(
                    "{local} could not check whether {peer} is a known member: see its log"
                ),
            },
        }
    }
}

/// The identity of this node and its checks of other nodes.
#[derive(Clone)]
pub struct Endpoint {
    /// The identity of this node. Handshakes take the cluster from `bootstrap` and the incarnation
    /// from `incarnation_for` instead.
    pub identity: Identity,
    /// The cluster of this node, or the search for it.
    pub bootstrap: Arc<SharedBootstrap>,
    /// Returns the incarnation (the id of the data directory) that this node sends to the given
    /// peer. Each peer gets a different value, so a peer cannot use its value to impersonate this
    /// node to other peers.
    pub incarnation_for: Arc<dyn Fn(NodeId) -> u128 + Send + Sync>,
    /// The limits and timeouts of the connections.
    pub config: TransportConfig,
    /// The certificates of this node. Without them connections are not encrypted.
    pub tls: Option<Tls>,
    /// Returns the `StartId` that this node sends in handshakes. The id can change at run time: the
    /// node raises its start number if a peer has seen a more recent start.
    pub start: Arc<dyn Fn() -> StartId + Send + Sync>,
    /// Returns whether this node neither votes nor counts, because it has lost data.
    pub is_rolled_back: Arc<dyn Fn() -> bool + Send + Sync>,
    /// Decides whether this node accepts a peer, given the incarnation and the `StartId` from the
    /// peer's handshake. Called in each incoming and outgoing handshake, after the cluster, group
    /// and node ids were checked. The function may block on file I/O, so it runs on a blocking
    /// thread.
    pub check_peer:
        Arc<dyn Fn(NodeId, StorageIdentity, Direction) -> Result<(), PeerError> + Send + Sync>,
    /// Returns whether the given node is a cluster member. Non-members together get only a few
    /// connections and a small part of the inbox.
    pub is_member: Arc<dyn Fn(NodeId) -> bool + Send + Sync>,
    /// Receives the inquiries of other nodes.
    pub inquiries: InquirySender,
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
    /// The identity that this node presents to `peer`.
    pub(crate) fn identity_for(&self, peer: NodeId) -> Identity {
        let cluster = self.bootstrap.cluster().unwrap_or(ClusterId::NIL);
        Identity { cluster, incarnation: (self.incarnation_for)(peer), ..self.identity }
    }

    /// The baseline of this node's cluster, or the default if it has none.
    pub(crate) fn baseline(&self) -> Baseline {
        self.bootstrap
            .with(|state| state.record().map(|record| record.baseline))
            .unwrap_or_default()
    }

    /// Checks that `peer` applies entries as this node does.
    pub(crate) fn check_baseline(
        &self,
        peer: NodeId,
        theirs: &Baseline,
    ) -> Result<(), (HandshakeRejection, String)> {
        let (node, own) = (self.identity.node, self.baseline());
        if own == *theirs {
            return Ok(());
        }
        let text = if own.level == theirs.level {
            format!(
                "{node} and {peer} have begun different upgrades: start the one that finds no leader with an empty data directory"
            )
        } else {
            let (newer, older) =
                if own.level.includes(theirs.level) { (node, peer) } else { (peer, node) };
            format!(
                "{newer} has been upgraded to a new feature level: start {older} with the same release"
            )
        };
        let rejection =
            HandshakeRejection { code: RejectionCode::OtherBaseline, text, known_start: None };
        Err((
            rejection,
            format!(
                "this node has continued from index {}, the peer from {}",
                own.checkpoint.0, theirs.checkpoint.0
            ),
        ))
    }
}

/// Checks that the certificate of the other side is for the node `peer`.
pub(crate) fn check_certificate(
    certificate: Option<&PeerCertificate>,
    peer: NodeId,
) -> Result<(), HandshakeRejection> {
    match certificate {
        Some(PeerCertificate { holder, .. }) if *holder != Holder::Node(peer.get()) => {
            Err(HandshakeRejection {
                code: RejectionCode::WrongCertificate,
                text: format!(
                    "the certificate is for {holder}, not for node {0}: give node {0} a certificate that was issued to it",
                    peer.get()
                ),
                known_start: None,
            })
        }
        Some(_) | None => Ok(()),
    }
}

/// Waits until the certificate of the other side is no longer valid. Never ends without TLS.
pub(crate) async fn certificate_invalidated(
    tls: Option<Tls>,
    certificate: Option<PeerCertificate>,
) -> LinkError {
    match (tls, certificate) {
        (Some(tls), Some(certificate)) => {
            LinkError::Certificate(tls.until_invalid(&certificate).await)
        }
        (None, _) | (_, None) => std::future::pending().await,
    }
}

/// Runs [`Endpoint::check_peer`] on a blocking thread. On failure, returns the rejection for the
/// peer and details for the local log.
pub(crate) async fn check_peer(
    endpoint: &Endpoint,
    peer: NodeId,
    storage: StorageIdentity,
    direction: Direction,
) -> Result<(), (HandshakeRejection, String)> {
    let check = endpoint.check_peer.clone();
    let result = tokio::task::spawn_blocking(move || check(peer, storage, direction))
        .await
        .unwrap_or_else(|error| Err(PeerError::CheckFailed(error.to_string())));
    result.map_err(|error| (error.rejection(endpoint.identity.node, peer), error.to_string()))
}
