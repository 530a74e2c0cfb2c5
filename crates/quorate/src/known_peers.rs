//! The files NODE and PEERS of a running node: the identity that it shows to its peers, and the check that a peer is
//! the same node as before. They are used only in handshakes, so the locks cost nothing.

use std::sync::{Arc, Mutex, PoisonError};

use quorate_core::types::{NodeId, StartId};
use quorate_log::{Identity, LogError, RealDisk};
use quorate_transport::{Opener, PeerFault, Shown};

use crate::error::StartError;
use crate::peers::KnownMembers;

/// The files NODE and PEERS of a running node.
pub(crate) struct KnownPeers {
    identity: Mutex<Identity<RealDisk>>,
    /// The id of this node's current start. It has a lock of its own, because `identity` stays locked while a file is written.
    start: Mutex<StartId>,
    welcome: Arc<KnownMembers>,
}

impl KnownPeers {
    pub(crate) fn new(identity: Identity<RealDisk>, welcome: Arc<KnownMembers>) -> KnownPeers {
        KnownPeers { start: Mutex::new(identity.start()), identity: Mutex::new(identity), welcome }
    }

    /// The current start of this node.
    pub(crate) fn start(&self) -> StartId {
        *self.start.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Checks whether this node accepts a connection with `peer`. Stores a member's incarnation and newest start in the file PEERS.
    pub(crate) fn check(&self, peer: NodeId, shown: Shown, opener: Opener) -> Result<(), PeerFault> {
        if !self.welcome.admits(peer) {
            return Err(PeerFault::UnknownNode);
        }
        let mut identity = self.identity.lock().unwrap_or_else(PoisonError::into_inner);
        let is_trusted = opener == Opener::ThisNode && self.welcome.names(peer);
        if !is_trusted && identity.known_incarnation(peer).is_none() {
            // Accept the peer without storing it. Entries in PEERS are permanent, and any process can claim the id of a future member. So only
            // members that this node has connected to, at the address in the log or the settings, are stored.
            return Ok(());
        }
        match identity.remember(peer, shown.incarnation, shown.start) {
            Ok(()) => Ok(()),
            Err(LogError::OtherIncarnation { known, .. }) => Err(PeerFault::OtherIncarnation { known }),
            Err(LogError::OlderStart { known, .. }) => Err(PeerFault::OlderStart { known }),
            Err(error) => Err(PeerFault::Unanswered(error.to_string())),
        }
    }

    /// Gives this node a new start number above `known`, and stores it on disk.
    pub(crate) fn start_above(&self, known: u64) -> Result<(), StartError> {
        #[expect(clippy::cast_possible_truncation, reason = "any 64 of the random bits make a value")]
        let value = random_u128()? as u64;
        let mut identity = self.identity.lock().unwrap_or_else(PoisonError::into_inner);
        if let Err(error) = identity.start_above(known, value) {
            return Err(StartError::System {
                what: "to write the file PEERS",
                source: std::io::Error::other(error.to_string()),
            });
        }
        *self.start.lock().unwrap_or_else(PoisonError::into_inner) = identity.start();
        Ok(())
    }
}

/// 128 random bits from the operating system, for an incarnation, a start or a session.
pub(crate) fn random_u128() -> Result<u128, StartError> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).map_err(|error| StartError::System {
        what: "random bytes",
        source: std::io::Error::other(error.to_string()),
    })?;
    Ok(u128::from_le_bytes(bytes))
}
