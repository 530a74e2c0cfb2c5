//! The part of the event loop that reports how this node differs from its peers (ADR 11).

use std::time::{Duration, Instant};

use quorate_raft::types::NodeId;
use quorate_replica::apply::{Divergence, DivergenceKind, VersionedHash};
use quorate_replica::wire::PeerMessage;
use quorate_wal::DivergenceMark;

use super::event_loop::{EventLoop, UNREQUESTED};
use crate::error::NodeError;
use crate::status::NodeStatus;

/// During an upgrade, a busy cluster may find a thousand mismatches in a second.
const LOG_INTERVAL: Duration = Duration::from_secs(10);
/// How often a node asks the peers whose verification it has not seen yet.
const REQUEST_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Comparison {
    /// The last mismatch that was logged.
    logged: Option<(DivergenceKind, Instant)>,
    /// The index of the verification for which the peers were last asked.
    requested: Option<(u64, Instant)>,
}

impl EventLoop {
    pub(super) fn on_divergence(&mut self, divergence: Divergence) -> Result<(), NodeError> {
        let Divergence { index, from: peers, kind } = divergence;
        self.counters.divergences.inc();
        if !is_due(&mut self.comparison.logged, kind, LOG_INTERVAL) {
            return Ok(());
        }
        let node = self.replica.raft().node().get();
        match kind {
            DivergenceKind::Replies => tracing::warn!(
                node,
                index = index.0,
                ?peers,
                "replies differ between nodes: either they run different releases, or their states have diverged; verify the storage once all run the same release"
            ),
            DivergenceKind::Digests => {
                tracing::error!(node, index = index.0, ?peers, "states have diverged");
            }
            DivergenceKind::Outvoted(VersionedHash { version, hash }) => {
                // Otherwise a process supervisor would restart the node, and it would serve the
                // wrong state again.
                let mark = DivergenceMark { index, version, hash };
                if let Err(error) = self.identities.mark_diverged(mark) {
                    tracing::error!(%error, "cannot mark the data directory as diverged: do not start a node from it again");
                }
                return Err(NodeError::Diverged { index, peers });
            }
        }
        Ok(())
    }

    /// Asks for the status of each peer whose verification has not been compared with this node's.
    pub(super) fn request_verifications(&mut self) {
        let Some(own) = self.maintenance.status().verification.clone() else { return };
        if own.hash.is_none()
            || !is_due(&mut self.comparison.requested, own.index.0, REQUEST_INTERVAL)
        {
            return;
        }
        for peer in self.peers.ids() {
            if !own.has_compared(peer) && self.peers.status(peer).is_some_and(|link| link.connected)
            {
                self.send(peer, &PeerMessage::StatusRequest { ticket: UNREQUESTED });
            }
        }
    }

    pub(super) fn compare_verification(&self, peer: NodeId, status: &NodeStatus) {
        let mut storage = self.maintenance.status();
        let (Some(own), Some(theirs)) = (&mut storage.verification, &status.storage.verification)
        else {
            return;
        };
        if own.index != theirs.index
            || own.hash.and(theirs.hash).is_none()
            || own.has_compared(peer)
        {
            return;
        }
        let agrees = own.hash == theirs.hash;
        let peers = if agrees { &mut own.agrees_with } else { &mut own.differs_from };
        peers.push(peer);
        peers.sort();
        drop(storage);
        if !agrees {
            self.counters.divergences.inc();
            tracing::error!(
                node = self.replica.raft().node().get(),
                peer = peer.get(),
                index = theirs.index.0,
                "the verification has found different states: the nodes have diverged, unless they run releases with different snapshots"
            );
        }
    }
}

/// Whether `subject` is new, or was last handled an `interval` ago. If so, it is recorded in `last`.
fn is_due<T: PartialEq>(last: &mut Option<(T, Instant)>, subject: T, interval: Duration) -> bool {
    let is_due =
        last.as_ref().is_none_or(|(last, at)| *last != subject || at.elapsed() >= interval);
    if is_due {
        *last = Some((subject, Instant::now()));
    }
    is_due
}
