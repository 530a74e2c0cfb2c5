//! Identity checks between nodes, based on the files NODE and PEERS. A node presents its own identity to its peers, and checks that each peer is the
//! same node as before. Only handshakes need this data, so its locks do not slow down other traffic.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use quorate_raft::types::{NodeId, StartId};
use quorate_transport::{Direction, PeerError, StorageIdentity};
use quorate_wal::{Identity, LogError, PeerIdentity, RealDisk};

use crate::error::StartError;
use crate::net::peers::KnownMembers;

/// The identity of this node and the identities of its peers, as stored in the files NODE and PEERS.
pub(crate) struct KnownPeers {
    /// `None` until the node belongs to a cluster.
    identity: Mutex<Option<Identity<RealDisk>>>,
    /// Whether this node neither votes nor counts, because it has lost data.
    behind: AtomicBool,
    /// The id of this node's current start. It has a lock of its own, because `identity` stays locked while a file is written.
    start: Mutex<StartId>,
    welcome: Arc<KnownMembers>,
}

impl KnownPeers {
    pub(crate) fn new(welcome: Arc<KnownMembers>) -> KnownPeers {
        let start = Mutex::new(StartId { number: 0, value: 0 });
        KnownPeers { identity: Mutex::new(None), behind: AtomicBool::new(false), start, welcome }
    }

    /// Takes over the identity of a node that belongs to a cluster. Must precede the first handshake of that cluster.
    pub(crate) fn attach(&self, identity: Identity<RealDisk>, behind: bool) {
        self.set_behind(behind);
        *self.start.lock().unwrap_or_else(PoisonError::into_inner) = identity.start();
        *self.identity.lock().unwrap_or_else(PoisonError::into_inner) = Some(identity);
    }

    fn with_identity<T>(&self, work: impl FnOnce(&mut Identity<RealDisk>) -> T) -> T {
        let mut identity = self.identity.lock().unwrap_or_else(PoisonError::into_inner);
        work(identity.as_mut().expect("a node without a cluster talks to no peer"))
    }

    /// Whether handshakes say that this node is behind.
    pub(crate) fn is_behind(&self) -> bool {
        self.behind.load(Ordering::Relaxed)
    }

    /// Sets what handshakes say from now on, and returns the previous value.
    pub(crate) fn set_behind(&self, behind: bool) -> bool {
        self.behind.swap(behind, Ordering::Relaxed)
    }

    /// Keeps the node from starting on this data directory again.
    pub(crate) fn mark_diverged(&self) -> Result<(), LogError> {
        self.with_identity(|identity| identity.mark_diverged())
    }

    /// Returns the id of this node's current start. Each restart gets a new id.
    pub(crate) fn start(&self) -> StartId {
        *self.start.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Checks whether this node accepts a connection with `peer`. For a member, stores the incarnation (the random id of its
    /// data directory) and the id of its latest start in the file PEERS.
    pub(crate) fn check(
        &self,
        peer: NodeId,
        shown: StorageIdentity,
        opener: Direction,
    ) -> Result<(), PeerError> {
        if !self.welcome.admits(peer) {
            return Err(PeerError::UnknownNode);
        }
        let dialed = opener == Direction::Outbound;
        let admitted = self.with_identity(|identity| {
            if !(dialed && self.welcome.names(peer)) && identity.known_incarnation(peer).is_none() {
                // Accept the peer, but do not store its identity: an impostor could claim the id of a future member. An identity is first stored
                // when this node itself connects to a member, at the address from the log or the settings.
                return Ok(());
            }
            let StorageIdentity { incarnation, start, rolled_back: behind } = shown;
            identity.admit(peer, PeerIdentity { incarnation, start, rolled_back: behind }, dialed)
        });
        match admitted {
            Ok(()) => Ok(()),
            Err(LogError::IncarnationMismatch { known, .. }) => Err(PeerError::OtherIncarnation { known }),
            Err(LogError::RetiredIncarnation { .. }) => Err(PeerError::RetiredIncarnation),
            Err(LogError::StaleStart { known, .. }) => Err(PeerError::StaleStart { known }),
            Err(error) => Err(PeerError::CheckFailed(error.to_string())),
        }
    }

    /// Raises this node's start number (its count of starts) above `known`, the number that a peer remembers, and stores the new number on disk.
    pub(crate) fn raise_start_above(&self, known: u64) -> Result<(), StartError> {
        #[expect(clippy::cast_possible_truncation, reason = "any 64 of the random bits make a value")]
        let value = random_u128()? as u64;
        let raised = self
            .with_identity(|identity| identity.raise_start_above(known, value).map(|()| identity.start()));
        *self.start.lock().unwrap_or_else(PoisonError::into_inner) =
            raised.map_err(|error| StartError::System {
                what: "to write the file PEERS",
                source: std::io::Error::other(error.to_string()),
            })?;
        Ok(())
    }
}

/// Returns 128 random bits from the operating system, for unique ids such as a session id.
pub(crate) fn random_u128() -> Result<u128, StartError> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).map_err(|error| StartError::System {
        what: "random bytes",
        source: std::io::Error::other(error.to_string()),
    })?;
    Ok(u128::from_le_bytes(bytes))
}
