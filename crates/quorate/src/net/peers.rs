//! The links to the other nodes. `Peers` encodes each message and queues it on the link to its receiver. The main loop shares `Peers` with the log
//! thread, which sends the messages that had to wait for an fsync. Only the main loop adds and removes links.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::time::{Duration, Instant};

use quorate_raft::entry::Membership;
use quorate_raft::types::NodeId;
use quorate_replica::wire;
use quorate_replica::wire::PeerMessage;
use quorate_transport::{Frame, Lane, Link, LinkStatus, SendError};
use tokio_util::sync::CancellationToken;

/// The outgoing network connections (links) from this node to the other nodes.
pub(crate) struct Peers {
    links: RwLock<BTreeMap<NodeId, Linked>>,
    connect: Box<Connect>,
    /// Stops all links.
    stop: CancellationToken,
    welcome: Arc<KnownMembers>,
}

/// A function that starts a link to a peer, for either snapshots or ordinary messages. The link runs until its `CancellationToken` is cancelled.
pub(crate) type Connect = dyn Fn(NodeId, Lane, String, CancellationToken) -> Link + Send + Sync;

struct Linked {
    messages: Link,
    /// The link for snapshot transfers, so that their large messages do not delay other messages.
    bulk: Link,
    address: String,
    /// Whether the peer was a member, according to the log, when the link was created.
    is_member: bool,
    stop: CancellationToken,
    /// When the link became unnecessary, for example because the peer was removed. `None` while the link is needed.
    unwanted_since: Option<Instant>,
}

/// Which nodes may connect: the members, and nodes whose id is still unused according to this node's log. Such a node may
/// be a new member that this node does not know yet. A removed node may not connect.
#[derive(Default)]
pub(crate) struct KnownMembers(Mutex<Membership>);

impl KnownMembers {
    /// Replaces the known member ids with those of `membership`.
    pub(crate) fn update(&self, membership: &Membership) {
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        known.clone_from(membership);
    }

    /// Whether `node` counts as a member. A joining node knows no members yet, and treats every node as a member.
    pub(crate) fn is_member(&self, node: NodeId) -> bool {
        let known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        known.members().contains(&node) || known.voters.is_empty()
    }

    /// Whether `node` is a member according to the log.
    pub(crate) fn names(&self, node: NodeId) -> bool {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).members().contains(&node)
    }

    /// Whether `node` may connect: it is a member, or its id is still unused according to the log.
    pub(crate) fn admits(&self, node: NodeId) -> bool {
        let known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        known.members().contains(&node) || known.is_unused(node)
    }
}

/// Why a message was not queued.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub(crate) enum Unsent {
    /// The peer is not connected, or there is no link to it. When a link connects later, it notifies the main loop.
    Down,
    /// The link's queue is full, or the message is too large. The Raft core must probe the peer to find out which entries to resend.
    Dropped,
}

impl Peers {
    /// Creates an empty set of links.
    pub(crate) fn new(connect: Box<Connect>, stop: CancellationToken, welcome: Arc<KnownMembers>) -> Peers {
        Peers { links: RwLock::new(BTreeMap::new()), connect, stop, welcome }
    }

    /// Opens links to the nodes in `wanted`, and keeps existing links. The link to a removed node stays for a while, so that
    /// the node can still learn of its removal.
    ///
    /// When a linked node first appears as a member in the log, its link is reopened. The earlier address came from a peer and may have been false.
    /// Also, the node's identity is stored only in a handshake made while it is a member ([`crate::net::identity`]).
    pub(crate) fn want(&self, membership: &Membership, wanted: &BTreeMap<NodeId, String>) {
        self.welcome.update(membership);
        let mut links = self.links.write().unwrap_or_else(PoisonError::into_inner);
        for (node, address) in wanted {
            let is_member = self.welcome.names(*node);
            match links.get_mut(node) {
                Some(linked) if linked.address == *address && (linked.is_member || !is_member) => {
                    linked.unwanted_since = None;
                }
                Some(_) | None => {
                    if let Some(old) = links.insert(*node, self.link(*node, address, is_member)) {
                        old.stop.cancel();
                    }
                }
            }
        }
        for (_, linked) in links.iter_mut().filter(|(node, _)| !wanted.contains_key(node)) {
            linked.unwanted_since.get_or_insert_with(Instant::now);
        }
        assert!(links.len() >= wanted.len(), "whoever is wanted is linked");
    }

    fn link(&self, node: NodeId, address: &str, is_member: bool) -> Linked {
        let stop = self.stop.child_token();
        let connect = |lane| (self.connect)(node, lane, address.to_owned(), stop.clone());
        let (messages, bulk) = (connect(Lane::Messages), connect(Lane::Bulk));
        Linked { messages, bulk, address: address.to_owned(), is_member, stop, unwanted_since: None }
    }

    /// Repeats the handshake with all peers, without disturbing the connections for messages.
    pub(crate) fn reconnect_bulk(&self) {
        let mut links = self.links.write().unwrap_or_else(PoisonError::into_inner);
        for (node, linked) in links.iter_mut() {
            // Dropping the old link ends its task.
            linked.bulk = (self.connect)(*node, Lane::Bulk, linked.address.clone(), linked.stop.clone());
        }
    }

    /// Closes the links that have not been needed for longer than `FAREWELL`, and returns the ids of their peers.
    pub(crate) fn sweep(&self) -> Vec<NodeId> {
        let is_over = |linked: &Linked| linked.unwanted_since.is_some_and(|since| since.elapsed() > FAREWELL);
        let any = {
            let links = self.links.read().unwrap_or_else(PoisonError::into_inner);
            links.values().any(is_over)
        };
        if !any {
            return Vec::new();
        }
        let mut links = self.links.write().unwrap_or_else(PoisonError::into_inner);
        let over: Vec<NodeId> =
            links.iter().filter(|(_, linked)| is_over(linked)).map(|(node, _)| *node).collect();
        for node in &over {
            links.remove(node).expect("it was found just now").stop.cancel();
        }
        over
    }

    /// Ends the reconnect backoff of the links to `peer`, which has just shown that it is running.
    pub(crate) fn reconnect_now(&self, peer: NodeId) {
        let links = self.links.read().unwrap_or_else(PoisonError::into_inner);
        if let Some(linked) = links.get(&peer) {
            linked.messages.reconnect_now();
            linked.bulk.reconnect_now();
        }
    }

    /// Queues a message.
    pub(crate) fn send(&self, to: NodeId, message: &PeerMessage) -> Result<(), Unsent> {
        let links = self.links.read().unwrap_or_else(PoisonError::into_inner);
        let Some(linked) = links.get(&to) else {
            tracing::debug!(%to, "a message to a node without an address was dropped");
            return Err(Unsent::Down);
        };
        let link = if message.is_bulk() { &linked.bulk } else { &linked.messages };
        let (kind, body) = wire::encode(message);
        match link.try_send(Frame { kind, body }) {
            Ok(()) => Ok(()),
            Err(SendError::Down) => Err(Unsent::Down),
            // Do not report a dropped snapshot message: the receiver requests missing snapshot chunks again.
            Err(SendError::Full | SendError::TooLarge) if message.is_bulk() => Ok(()),
            Err(error @ (SendError::Full | SendError::TooLarge)) => {
                tracing::warn!(%to, %error, "a message was dropped");
                Err(Unsent::Dropped)
            }
        }
    }

    /// The peers that have a link, except those whose link is about to be closed.
    pub(crate) fn ids(&self) -> Vec<NodeId> {
        let links = self.links.read().unwrap_or_else(PoisonError::into_inner);
        links.iter().filter(|(_, linked)| linked.unwanted_since.is_none()).map(|(node, _)| *node).collect()
    }

    /// The state of the link to a peer.
    pub(crate) fn status(&self, peer: NodeId) -> Option<LinkStatus> {
        let links = self.links.read().unwrap_or_else(PoisonError::into_inner);
        links.get(&peer).map(|linked| linked.messages.status())
    }
}

/// How long the link to a removed node is kept, so that the leader can still tell the node of its removal.
const FAREWELL: Duration = Duration::from_secs(10);
