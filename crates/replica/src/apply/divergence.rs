//! Detects nodes that compute different results from the same entries, because of non-determinism
//! in `apply`, bad memory, or a mismatched binary.
//!
//! The applier keeps a running hash of all outcomes, and nodes exchange it every
//! [`CHECKSUM_INTERVAL`] entries. A node whose checksum differs from a quorum's stops before more
//! callers see its state. Without a quorum nobody knows who is right, so all continue and report
//! the mismatch.

use std::collections::BTreeMap;

use quorate_raft::entry::Membership;
use quorate_raft::quorum;
use quorate_raft::types::{Index, NodeId};

/// A node's state hash at a log index.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub struct StateChecksum {
    /// A multiple of [`CHECKSUM_INTERVAL`].
    pub index: Index,
    /// The hash of all outcomes up to this index.
    pub hash: u64,
}

/// The number of entries between two checksums. It must be the same on all nodes.
pub const CHECKSUM_INTERVAL: u64 = 64;

/// How far, in checksum intervals, a peer's checksum may be from this node's newest.
const MAX_AHEAD_LEN: u64 = 512;
/// `MAX_AHEAD_LEN` on either side of this node's newest checksum.
const MAX_CHECKSUMS_LEN: usize = 1_024;

/// This node's state differs from that of other nodes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Divergence {
    /// The index of the mismatch. The states diverged at or before it.
    pub index: Index,
    /// The nodes with a different checksum, in id order.
    pub from: Vec<NodeId>,
    /// Whether a quorum agrees on a different checksum. If so, this node must stop.
    pub outvoted: bool,
}

#[derive(Debug, Default)]
pub(crate) struct DivergenceDetector {
    /// Checksums by index and node.
    checksums: BTreeMap<Index, BTreeMap<NodeId, u64>>,
    /// The index of this node's newest checksum.
    own_last: Index,
    unsent: Vec<StateChecksum>,
    sent_tick: Option<u64>,
    /// Mismatches up to this index are not reported again, unless this node is outvoted.
    reported_through: Index,
}

impl DivergenceDetector {
    /// Takes the unsent checksums, at most once per tick to limit traffic under load. The rest wait
    /// for a later turn, at most a heartbeat away.
    pub(crate) fn take_due(&mut self, tick: u64) -> Option<Vec<StateChecksum>> {
        let is_due = !self.unsent.is_empty() && self.sent_tick.replace(tick) != Some(tick);
        is_due.then(|| std::mem::take(&mut self.unsent))
    }

    /// Returns this node's checksums that contradict those of `from`. Ones it has sent before are
    /// skipped, or two nodes would contradict each other forever.
    pub(crate) fn mismatches(
        &self,
        node: NodeId,
        from: NodeId,
        checksums: &[StateChecksum],
    ) -> Vec<StateChecksum> {
        let mismatch = |checksum: &StateChecksum| {
            let hashes = self.checksums.get(&checksum.index)?;
            let hash = *hashes.get(&node)?;
            (hash != checksum.hash && hashes.get(&from) != Some(&checksum.hash))
                .then_some(StateChecksum { hash, ..*checksum })
        };
        checksums.iter().filter_map(mismatch).collect()
    }

    /// Records the checksums of `from`, which may be this node, and compares them. A restarted peer
    /// may resend an index; the newer value wins.
    pub(crate) fn on_checksums(
        &mut self,
        membership: &Membership,
        node: NodeId,
        from: NodeId,
        checksums: Vec<StateChecksum>,
    ) -> Option<Divergence> {
        if from == node {
            assert!(
                checksums.is_sorted_by_key(|checksum| checksum.index),
                "entries are applied in order"
            );
            self.own_last = checksums.last().map_or(self.own_last, |checksum| checksum.index);
            self.unsent.extend(&checksums);
            let excess = self.unsent.len().saturating_sub(MAX_CHECKSUMS_LEN);
            self.unsent.drain(..excess);
        } else if !membership.members().contains(&from) {
            return None;
        }
        // The table is bounded, so far-off checksums could evict ones that were not compared yet.
        let reach = MAX_AHEAD_LEN * CHECKSUM_INTERVAL;
        let near = self.own_last.0.saturating_sub(reach)..=self.own_last.0.saturating_add(reach);
        let mut found: Option<Divergence> = None;
        for StateChecksum { index, hash } in
            checksums.into_iter().filter(|checksum| near.contains(&checksum.index.0))
        {
            let hashes = self.checksums.entry(index).or_default();
            hashes.insert(from, hash);
            let Some(own) = hashes.get(&node) else { continue };
            let others = hashes.iter().filter(|(_, hash)| *hash != own);
            let differing: Vec<NodeId> = others.clone().map(|(peer, _)| *peer).collect();
            let has_quorum =
                |hash| quorum::has_quorum(membership, |voter| hashes.get(&voter) == Some(hash));
            let outvoted = others.map(|(_, hash)| hash).any(has_quorum);
            // Report one mismatch: the first that outvotes this node, or else the first new one.
            let is_new = outvoted || (!differing.is_empty() && index > self.reported_through);
            if is_new && found.as_ref().is_none_or(|found| outvoted && !found.outvoted) {
                found = Some(Divergence { index, from: differing, outvoted });
            }
            if is_new {
                self.reported_through = self.reported_through.max(index);
            }
        }
        while self.checksums.len() > MAX_CHECKSUMS_LEN {
            self.checksums.pop_first();
        }
        found
    }
}

/// Whether a peer's checksums are few enough, and at ascending multiples of `CHECKSUM_INTERVAL`.
pub(crate) fn is_well_formed(checksums: &[StateChecksum]) -> bool {
    let is_aligned = |checksum: &StateChecksum| checksum.index.0.is_multiple_of(CHECKSUM_INTERVAL);
    checksums.len() <= MAX_CHECKSUMS_LEN
        && checksums.iter().all(is_aligned)
        && checksums.windows(2).all(|pair| pair[0].index < pair[1].index)
}
