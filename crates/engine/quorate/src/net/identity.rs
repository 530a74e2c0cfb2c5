//! Node identities, as stored in the files `NODE` and `PEERS`.
//!
//! In each handshake a node presents its own identity, and checks that the peer still runs on the
//! same data directory as before. Only handshakes take these locks, so they do not slow down other
//! traffic.

use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use quorate_raft::types::{ClusterId, NodeId, StartId};
use quorate_transport::{Direction, PeerError, StorageIdentity};
use quorate_wal::{
    DivergenceMark, Identity, LogError, NodeRecord, PeerIdentity, RealDisk, check_format,
};
use sha2::{Digest as _, Sha256};

use super::peers::KnownMembers;
use crate::error::StartError;

/// The node and the cluster that a data directory belongs to.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub struct NodeIdentity {
    /// The id of the node.
    pub node: NodeId,
    /// The id of its cluster.
    pub cluster: ClusterId,
}

impl NodeIdentity {
    /// Reads the identity from a data directory. Returns `None` if the directory does not exist or
    /// does not belong to a cluster yet.
    ///
    /// # Errors
    ///
    /// Fails if the directory cannot be read or has an unknown format version, or if the identity is
    /// damaged.
    pub fn read(data_dir: impl AsRef<Path>) -> Result<Option<NodeIdentity>, StartError> {
        let data_dir = data_dir.as_ref();
        if !data_dir.is_dir() {
            return Ok(None);
        }
        let record = RealDisk::open(data_dir)
            .and_then(|disk| check_format(&disk).and_then(|()| NodeRecord::read(&disk)))
            .map_err(|source| StartError::Data { directory: data_dir.to_owned(), source })?;
        let Some(NodeRecord { node, cluster: Some(cluster), .. }) = record else { return Ok(None) };
        Ok(Some(NodeIdentity { node, cluster: cluster.id }))
    }
}

/// The identity of a running node, and those that it remembers of its peers.
pub(crate) struct IdentityStore {
    /// `None` until the node belongs to a cluster, and while it waits for an upgrade.
    identity: Mutex<Option<Identity<RealDisk>>>,
    /// Whether handshakes say that this node is new or has lost data.
    catching_up: AtomicBool,
    /// Has a lock of its own, because `identity` stays locked while a file is written.
    start: Mutex<StartId>,
    members: Arc<KnownMembers>,
}

impl IdentityStore {
    pub(crate) fn new() -> IdentityStore {
        IdentityStore {
            identity: Mutex::new(None),
            catching_up: AtomicBool::new(false),
            start: Mutex::new(StartId { number: 0, value: 0 }),
            members: Arc::default(),
        }
    }

    pub(super) fn members(&self) -> &Arc<KnownMembers> {
        &self.members
    }

    /// Sets the identity once the cluster is known. Must precede the first handshake for that
    /// cluster.
    pub(crate) fn attach(&self, identity: Identity<RealDisk>, catching_up: bool) {
        self.set_catching_up(catching_up);
        *self.start.lock().unwrap_or_else(PoisonError::into_inner) = identity.start();
        *self.identity.lock().unwrap_or_else(PoisonError::into_inner) = Some(identity);
    }

    fn with_identity<T>(&self, f: impl FnOnce(&mut Identity<RealDisk>) -> T) -> T {
        let mut identity = self.identity.lock().unwrap_or_else(PoisonError::into_inner);
        f(identity.as_mut().expect("a node without a cluster talks to no peer"))
    }

    pub(super) fn is_catching_up(&self) -> bool {
        self.catching_up.load(Ordering::Relaxed)
    }

    /// Sets the flag for future handshakes, and returns its previous value.
    pub(crate) fn set_catching_up(&self, catching_up: bool) -> bool {
        self.catching_up.swap(catching_up, Ordering::Relaxed)
    }

    /// Keeps the node from serving the same state after a restart.
    pub(crate) fn mark_diverged(&self, mark: DivergenceMark) -> Result<(), LogError> {
        self.with_identity(|identity| identity.mark_diverged(mark))
    }

    /// Returns the id of this run of the node. Every restart gets a new one.
    pub(super) fn start(&self) -> StartId {
        *self.start.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Decides whether to accept a connection with `peer`, and records a member's identity in
    /// `PEERS`. For an outbound link, `was_member` says whether `peer` was a member when the link
    /// got its address.
    pub(super) fn check(
        &self,
        peer: NodeId,
        claimed: StorageIdentity,
        direction: Direction,
        was_member: bool,
    ) -> Result<(), PeerError> {
        if self.identity.lock().unwrap_or_else(PoisonError::into_inner).is_none() {
            return Err(PeerError::Upgrading);
        }
        if !self.members.may_connect(peer) {
            return Err(PeerError::UnknownNode);
        }
        let admitted = self.with_identity(|identity| {
            let is_member = self.members.contains(peer);
            // If the peer became a member during the handshake, the address is still the one that
            // another peer suggested. Reaching it proves no more than an inbound connection does.
            let dialed = direction == Direction::Outbound && (was_member || !is_member);
            // An impostor could claim the id of a future member. So an identity is first recorded
            // when this node dials a member, at an address from the log or the configuration.
            if !(dialed && is_member) && identity.known_incarnation(peer).is_none() {
                return Ok(());
            }
            let StorageIdentity { incarnation, start, rolled_back } = claimed;
            let claim = PeerIdentity { incarnation, start, rolled_back };
            if dialed {
                identity.admit_outbound(peer, claim)
            } else {
                identity.admit_inbound(peer, claim)
            }
        });
        match admitted {
            Ok(()) => Ok(()),
            Err(LogError::IncarnationMismatch { known, .. }) => {
                Err(PeerError::OtherIncarnation { known })
            }
            Err(LogError::RetiredIncarnation { .. }) => Err(PeerError::RetiredIncarnation),
            Err(LogError::StaleStart { known, .. }) => Err(PeerError::StaleStart { known }),
            Err(error) => Err(PeerError::CheckFailed(error.to_string())),
        }
    }

    /// Durably raises this node's start number above `known`, the number that a peer remembers.
    pub(crate) fn raise_start_number(&self, known: u64) -> io::Result<()> {
        let random = getrandom::u64().map_err(random_error)?;
        let start = self.with_identity(|identity| {
            identity.raise_start_above(known, random).map(|()| identity.start())
        });
        *self.start.lock().unwrap_or_else(PoisonError::into_inner) =
            start.map_err(io::Error::other)?;
        Ok(())
    }
}

/// Hashes a cluster token. Cluster ids and bootstrap probes are derived from the hash.
pub(crate) fn token_hash(token: &str) -> u128 {
    truncated_sha256(token.as_bytes())
}

/// Derives the incarnation (the random id of the data directory) to present to `peer`. Each peer
/// sees a different value, so that it cannot use it to impersonate this node to another peer.
pub(super) fn incarnation_for(incarnation: u128, peer: NodeId) -> u128 {
    truncated_sha256(&[&incarnation.to_le_bytes()[..], &peer.get().to_le_bytes()].concat())
}

fn truncated_sha256(bytes: &[u8]) -> u128 {
    u128::from_le_bytes(*Sha256::digest(bytes).first_chunk().expect("SHA-256 has 32 bytes"))
}

/// Returns 128 random bits from the operating system.
pub(crate) fn random_u128() -> io::Result<u128> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).map_err(random_error)?;
    Ok(u128::from_le_bytes(bytes))
}

fn random_error(error: getrandom::Error) -> io::Error {
    io::Error::other(error.to_string())
}

#[cfg(test)]
mod tests {
    use quorate_raft::entry::Membership;
    use quorate_wal::{DataDir, Owner};

    use super::*;

    /// Regression test: the impostor's identity was recorded, and the real node was refused forever.
    #[test]
    fn handshake_at_a_false_address_records_nothing_if_the_peer_joins_meanwhile() {
        let directory = tempfile::tempdir().unwrap();
        let data_dir = DataDir::open(RealDisk::open(directory.path()).unwrap()).unwrap();
        let owner = Owner { cluster: ClusterId([1; 16]), node: NodeId::new(1) };
        let store = IdentityStore::new();
        store.attach(Identity::open_or_create(&data_dir, owner, 1).unwrap().0, false);
        let peer = NodeId::new(2);
        store
            .members
            .set(&Membership { voters: [owner.node, peer].into(), ..Membership::default() });

        let start = StartId { number: 1, value: 1 };
        let real = StorageIdentity { incarnation: 2, start, rolled_back: false };
        let impostor = StorageIdentity { incarnation: 7, start, rolled_back: true };
        let dial =
            |claimed, was_member| store.check(peer, claimed, Direction::Outbound, was_member);
        assert_eq!(dial(impostor, false), Ok(()));
        assert_eq!(dial(real, true), Ok(()));
        assert_eq!(dial(impostor, false), Err(PeerError::OtherIncarnation { known: 2 }));
    }

    /// Peers store both values, and would reject a node whose new version computed different ones.
    #[test]
    fn hashes_are_stable() {
        assert_eq!(token_hash("shop").to_le_bytes()[..4], [0x8d, 0x90, 0x1, 0xd3]);
        assert_eq!(incarnation_for(7, NodeId::new(2)), 0xb94052c2cd8e3ea96becf0400ad153b7);
    }
}
