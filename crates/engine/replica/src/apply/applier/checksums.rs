//! The part of the applier that lets nodes compare their results (ADR 11).

use std::panic::resume_unwind;

use quorate_raft::types::{EntryId, Index};

use super::Applier;
use crate::apply::divergence::{Divergence, DivergenceKind, StateChecksum, VersionedHash};
use crate::hash::mix;
use crate::state_machine::{Digest, Snapshot, StateMachine};

/// # Comparing nodes
impl<S: StateMachine> Applier<S> {
    /// A running hash of each command's index and outcome.
    pub fn state_hash(&self) -> u64 {
        mix(self.earlier_replies, self.recent_replies)
    }

    /// The state machine's digest after the last entry.
    fn digest(&self) -> Option<VersionedHash> {
        Some(match self.machine.digest()? {
            Digest::State { version, hash } => VersionedHash { version: version.into(), hash },
            Digest::Replies => VersionedHash { version: u64::MAX, hash: self.state_hash() },
        })
    }

    /// Gives a node that a quorum has outvoted another try, as after a rollback. If it again
    /// contradicts the quorum's `digest` at `index`, [`apply`](Self::apply) unwinds with a
    /// [`Divergence`]. Until that entry it takes no checksums, so it cannot outvote another node.
    pub fn expect_digest(&mut self, index: Index, digest: VersionedHash) {
        self.expected_digest = Some((index, digest));
    }

    /// Returns true once, when the state is past the index of
    /// [`expect_digest`](Self::expect_digest).
    pub fn poll_digest_met(&mut self) -> bool {
        self.expected_digest.take_if(|(index, _)| *index <= self.applied.index).is_some()
    }

    /// Takes the state machine's snapshot at the newest entry that has asked for a verification.
    /// Storage with a [handle](Self::storage) is verified through that instead.
    pub fn take_verification(&mut self) -> Option<(EntryId, Snapshot)> {
        self.verification.take()
    }

    pub(super) fn take_checksum(&mut self) {
        let index = self.applied.index;
        let checksum = StateChecksum { index, replies: self.recent_replies, digest: self.digest() };
        self.earlier_replies = self.state_hash();
        self.recent_replies = 0;
        let contradicts = |expected| checksum.digest.is_some_and(|own| own.contradicts(expected));
        match self.expected_digest {
            Some((at, _)) if index < at => {}
            Some((at, expected)) if index == at && contradicts(expected) => {
                let kind = DivergenceKind::Outvoted(expected);
                resume_unwind(Box::new(Divergence { index, from: Vec::new(), kind }))
            }
            Some(_) | None => self.checksums.push(checksum),
        }
    }
}
