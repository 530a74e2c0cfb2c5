//! The outgoing links to the other nodes.
//!
//! The event loop shares them with the log thread, which sends the messages that had to wait for an
//! fsync. Only the event loop adds and removes links.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};
use std::time::{Duration, Instant};

use quorate_raft::entry::Membership;
use quorate_raft::types::NodeId;
use quorate_replica::wire;
use quorate_replica::wire::PeerMessage;
use quorate_transport::{ConnectionClass, Frame, Link, LinkStatus, SendError};
use tokio_util::sync::CancellationToken;

/// How long the link to a removed node stays open, so that the node can learn of its removal.
const REMOVAL_GRACE_PERIOD: Duration = Duration::from_secs(10);

/// Starts a link that keeps reconnecting until its token is cancelled. The flag says whether the
/// peer is a member.
pub(super) type Connect =
    dyn Fn(NodeId, bool, ConnectionClass, String, CancellationToken) -> Link + Send + Sync;

pub(crate) struct Peers {
    links: RwLock<BTreeMap<NodeId, PeerLinks>>,
    connect: Box<Connect>,
    /// Stops all links.
    stop: CancellationToken,
    members: Arc<KnownMembers>,
}

struct PeerLinks {
    messages: Link,
    /// Carries entries and snapshot chunks, so that they do not delay heartbeats.
    bulk: Link,
    address: String,
    /// Whether the peer was a member when the links were created.
    is_member: bool,
    stop: CancellationToken,
    /// When the links stopped being needed, for example because the peer was removed.
    unused_since: Option<Instant>,
}

/// The membership according to this node's log, shared with the tasks that perform handshakes.
#[derive(Default)]
pub(super) struct KnownMembers(Mutex<Membership>);

impl KnownMembers {
    fn lock(&self) -> MutexGuard<'_, Membership> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn set(&self, membership: &Membership) {
        self.lock().clone_from(membership);
    }

    pub(super) fn contains(&self, node: NodeId) -> bool {
        self.lock().members().contains(&node)
    }

    /// Like `contains`, except that a joining node, which knows no members yet, accepts everyone.
    pub(super) fn may_be_member(&self, node: NodeId) -> bool {
        let membership = self.lock();
        membership.members().contains(&node) || membership.voters.is_empty()
    }

    /// Admits members, and unused ids: those may be new members that this node has not heard of
    /// yet.
    pub(super) fn may_connect(&self, node: NodeId) -> bool {
        let membership = self.lock();
        membership.members().contains(&node) || membership.is_unused(node)
    }
}

/// Why a message was not queued.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub(crate) enum SendFailure {
    /// The peer is not connected. The link notifies the event loop when it connects.
    Disconnected,
    /// The queue is full or the message is too large. The Raft core must probe the peer to find out
    /// what to resend.
    Dropped,
}

impl Peers {
    pub(super) fn new(
        connect: Box<Connect>,
        stop: CancellationToken,
        members: Arc<KnownMembers>,
    ) -> Peers {
        Peers { links: RwLock::new(BTreeMap::new()), connect, stop, members }
    }

    fn read(&self) -> RwLockReadGuard<'_, BTreeMap<NodeId, PeerLinks>> {
        self.links.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn write(&self) -> RwLockWriteGuard<'_, BTreeMap<NodeId, PeerLinks>> {
        self.links.write().unwrap_or_else(PoisonError::into_inner)
    }

    /// Opens links to the nodes in `peers`, and starts the grace period of all other links.
    ///
    /// A link is reopened when its peer first appears as a member in the log. The earlier address
    /// came from another peer and may have been false, and an identity is only recorded in a
    /// handshake with a member.
    pub(crate) fn update(&self, membership: &Membership, peers: &BTreeMap<NodeId, String>) {
        self.members.set(membership);
        let mut links = self.write();
        for (node, address) in peers {
            let is_member = self.members.contains(*node);
            match links.get_mut(node) {
                Some(peer) if peer.address == *address && (peer.is_member || !is_member) => {
                    peer.unused_since = None;
                }
                Some(_) | None => {
                    if let Some(old) = links.insert(*node, self.open(*node, address, is_member)) {
                        old.stop.cancel();
                    }
                }
            }
        }
        for (_, peer) in links.iter_mut().filter(|(node, _)| !peers.contains_key(node)) {
            peer.unused_since.get_or_insert_with(Instant::now);
        }
    }

    fn open(&self, node: NodeId, address: &str, is_member: bool) -> PeerLinks {
        let stop = self.stop.child_token();
        let connect =
            |class| (self.connect)(node, is_member, class, address.to_owned(), stop.clone());
        let messages = connect(ConnectionClass::Messages);
        let bulk = connect(ConnectionClass::Bulk);
        PeerLinks {
            messages,
            bulk,
            address: address.to_owned(),
            is_member,
            stop,
            unused_since: None,
        }
    }

    /// Repeats the handshake with every peer, without disturbing the heartbeats.
    pub(crate) fn reconnect_bulk(&self) {
        for (node, peer) in self.write().iter_mut() {
            // Dropping the old link ends its task.
            peer.bulk = (self.connect)(
                *node,
                peer.is_member,
                ConnectionClass::Bulk,
                peer.address.clone(),
                peer.stop.clone(),
            );
        }
    }

    /// Closes the links whose grace period is over, and returns the ids of their peers.
    pub(crate) fn close_expired(&self) -> Vec<NodeId> {
        let is_expired = |peer: &PeerLinks| {
            peer.unused_since.is_some_and(|since| since.elapsed() > REMOVAL_GRACE_PERIOD)
        };
        let expired: Vec<NodeId> = self
            .read()
            .iter()
            .filter(|(_, peer)| is_expired(peer))
            .map(|(node, _)| *node)
            .collect();
        for node in &expired {
            if let Some(peer) = self.write().remove(node) {
                peer.stop.cancel();
            }
        }
        expired
    }

    /// Cuts short the reconnect backoff for a peer that has just shown that it is running.
    pub(crate) fn reconnect_now(&self, node: NodeId) {
        if let Some(peer) = self.read().get(&node) {
            peer.messages.reconnect_now();
            peer.bulk.reconnect_now();
        }
    }

    /// Encodes a message and queues it, without blocking.
    pub(crate) fn send(&self, to: NodeId, message: &PeerMessage) -> Result<(), SendFailure> {
        let links = self.read();
        let Some(peer) = links.get(&to) else {
            tracing::debug!(%to, "dropped a message to a node with no known address");
            return Err(SendFailure::Disconnected);
        };
        let link = if message.is_bulk() { &peer.bulk } else { &peer.messages };
        let (kind, body) = wire::encode(message);
        match link.try_send(Frame { kind, body }) {
            Ok(()) => Ok(()),
            Err(SendError::Down) => Err(SendFailure::Disconnected),
            Err(error @ (SendError::Full | SendError::TooLarge)) => {
                tracing::warn!(%to, %error, "dropped a message");
                Err(SendFailure::Dropped)
            }
        }
    }

    /// Returns the peers that have a link, except those in their grace period.
    pub(crate) fn ids(&self) -> Vec<NodeId> {
        self.read()
            .iter()
            .filter(|(_, peer)| peer.unused_since.is_none())
            .map(|(node, _)| *node)
            .collect()
    }

    /// Returns the combined status of the two links to a peer.
    pub(crate) fn status(&self, node: NodeId) -> Option<LinkStatus> {
        let [messages, bulk] =
            self.read().get(&node).map(|it| [it.messages.status(), it.bulk.status()])?;
        Some(LinkStatus {
            connected: messages.connected && bulk.connected,
            last_error: messages.last_error.or(bulk.last_error),
            bytes_sent: messages.bytes_sent + bulk.bytes_sent,
            frames_dropped: messages.frames_dropped + bulk.frames_dropped,
            unacknowledged: messages.unacknowledged.max(bulk.unacknowledged),
            ..messages
        })
    }
}
