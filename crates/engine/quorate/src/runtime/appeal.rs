//! A node that was outvoted asks its peers again when it restarts, because they may have been the
//! faulty ones, and have been rolled back since (ADR 11). It applies nothing until it has the
//! answer.

use std::collections::BTreeMap;
use std::time::Instant;

use quorate_raft::quorum;
use quorate_raft::types::{Index, NodeId};
use quorate_replica::apply::{StateChecksum, VersionedHash};
use quorate_replica::wire::PeerMessage;
use quorate_wal::DivergenceMark;

use super::event_loop::EventLoop;
use super::workers::applier::ApplierJob;
use crate::error::NodeError;

/// The replica names its rounds by their ticks, which never get this far.
pub(super) const ROUND: u64 = u64::MAX;
/// For how many election timeouts the node waits, once there is a leader. After that, it uses the
/// old digest, so that a peer that is down cannot block a rollback.
const ELECTION_TIMEOUTS: u32 = 4;

pub(super) struct Appeal {
    index: Index,
    /// The digest that has outvoted this node.
    marked: VersionedHash,
    responses: BTreeMap<NodeId, VersionedHash>,
    deadline: Option<Instant>,
}

impl Appeal {
    pub(super) fn new(DivergenceMark { index, version, hash }: DivergenceMark) -> Appeal {
        let marked = VersionedHash { version, hash };
        Appeal { index, marked, responses: BTreeMap::new(), deadline: None }
    }

    pub(super) fn on_response(&mut self, from: NodeId, checksum: StateChecksum) {
        if let Some(digest) = checksum.digest
            && checksum.index == self.index
            && digest.version == self.marked.version
        {
            self.responses.insert(from, digest);
        }
    }
}

impl EventLoop {
    /// Asks the peers for their digests, or tells the applier which one it must reach.
    pub(super) fn advance_appeal(&mut self, now: Instant) -> Result<(), NodeError> {
        let Some(appeal) = &mut self.appeal else { return Ok(()) };
        if self.replica.raft().leader().is_some() {
            appeal.deadline.get_or_insert(now + self.config.election_timeout * ELECTION_TIMEOUTS);
        }
        let membership = self.replica.raft().membership();
        let agreed = appeal.responses.values().find(|digest| {
            quorum::has_quorum(&membership, |voter| appeal.responses.get(&voter) == Some(digest))
        });
        let is_over = appeal.deadline.is_some_and(|deadline| deadline <= now);
        let index = appeal.index;
        if let Some(digest) = agreed.copied().or(is_over.then_some(appeal.marked)) {
            if agreed.is_none() {
                tracing::warn!(%index, "no quorum responded: using the earlier quorum's digest");
            }
            self.appeal = None;
            return self.jobs.applier(ApplierJob::ExpectDigest { index, digest });
        }
        for peer in self.peers.ids() {
            if self.peers.status(peer).is_some_and(|link| link.connected) {
                self.send(peer, &PeerMessage::ChecksumRequest { round: ROUND, index });
            }
        }
        Ok(())
    }
}
