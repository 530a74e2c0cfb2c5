//! Detects state machines that compute different results from the same entries. Possible causes: a bug in `apply` (a clock, a random number, the
//! order of a hash map), a flipped bit in memory, a different binary.
//!
//! The applier keeps a running hash of all outcomes. At each index that is a multiple of [`CHECKSUM_INTERVAL`], the nodes exchange this hash as a
//! *state mark* and compare it with their own. If a quorum agrees on another hash, the node stops at once, before more callers see its state. If
//! no quorum agrees, it is unknown which node is right: all continue, and the difference is reported.

use std::collections::BTreeMap;

use quorate_raft::entry::Membership;
use quorate_raft::quorum;
use quorate_raft::types::{Index, NodeId};

/// The state hash of a node at an index.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub struct StateChecksum {
    /// The log index at which the state hash was taken. Nodes compare their hashes only at multiples of [`CHECKSUM_INTERVAL`].
    pub index: Index,
    /// The hash of all outcomes up to this index.
    pub hash: u64,
}

/// The nodes compare their state hashes each time after this many entries. The number must be the same on all nodes.
pub const CHECKSUM_INTERVAL: u64 = 64;

/// A node ignores a peer's state hash if its log index is too far from the index of the node's own newest hash. This is the maximum distance, in
/// units of `CHECKSUM_INTERVAL` entries.
const MAX_AHEAD_LEN: u64 = 512;
/// The maximum number of log indices for which state hashes are kept. It allows for `MAX_AHEAD_LEN` hashes older than this node's newest hash, and
/// the same number of newer hashes.
const MAX_CHECKSUMS_LEN: usize = 1_024;

/// The state of this node differs from that of other nodes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Divergence {
    /// The log index at which the state hashes of the nodes differ. The states diverged at this index or earlier.
    pub index: Index,
    /// The nodes whose hash differs from that of this node, in order.
    pub from: Vec<NodeId>,
    /// Whether a quorum agrees on a state hash that differs from this node's hash. If so, this node must stop.
    pub outvoted: bool,
}

/// Collects the state hashes of this node and of its peers, and compares them to detect diverged state machines.
#[derive(Debug, Default)]
pub(crate) struct DivergenceDetector {
    /// The state hashes, by log index and node.
    checksums: BTreeMap<Index, BTreeMap<NodeId, u64>>,
    /// The log index of this node's newest state hash.
    own_last: Index,
    /// This node's state hashes that were not sent to the peers yet.
    unsent: Vec<StateChecksum>,
    /// The last tick in which this node sent state hashes.
    sent_tick: Option<u64>,
    /// The highest log index at which a state hash mismatch was reported. Further mismatches up to this index are not reported, unless a quorum
    /// agrees on one hash and this node's hash differs.
    reported_through: Index,
}

impl DivergenceDetector {
    /// Takes this node's new state hashes, to send them. Returns hashes at most once in each tick, so that they cause few messages under load.
    /// Later hashes wait for a turn in a later tick, which is at most one heartbeat away while there is a leader.
    pub(crate) fn take_due(&mut self, tick: u64) -> Option<Vec<StateChecksum>> {
        let is_due = !self.unsent.is_empty() && self.sent_tick.replace(tick) != Some(tick);
        is_due.then(|| std::mem::take(&mut self.unsent))
    }

    /// The hashes of this node that contradict `checksums` of the peer `from`. Hashes that the peer has sent before are skipped, so that two nodes do
    /// not contradict each other for ever.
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

    /// Stores the state hashes `checksums` that the node `from` computed. At the log index of each one, compares this node's hash with the hashes of the peers.
    ///
    /// `node` is the id of this node, and may equal `from`. A restarted peer may send a hash for the same index again; the new hash replaces the old one.
    pub(crate) fn on_checksums(
        &mut self,
        membership: &Membership,
        node: NodeId,
        from: NodeId,
        checksums: Vec<StateChecksum>,
    ) -> Option<Divergence> {
        if from == node {
            assert!(checksums.is_sorted_by_key(|checksum| checksum.index), "entries are applied in order");
            self.own_last = checksums.last().map_or(self.own_last, |checksum| checksum.index);
            self.unsent.extend(&checksums);
            let excess = self.unsent.len().saturating_sub(MAX_CHECKSUMS_LEN);
            self.unsent.drain(..excess);
        } else if !membership.members().contains(&from) {
            return None;
        }
        // Ignore a state hash if its log index is far from the index of this node's newest hash. `self.checksums` has a size limit, so such hashes could
        // evict hashes that were not compared yet.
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
            let has_quorum = |hash| quorum::has_quorum(membership, |voter| hashes.get(&voter) == Some(hash));
            let outvoted = others.map(|(_, hash)| hash).any(has_quorum);
            // Only one hash mismatch is returned. Prefer the first mismatch in which a quorum agrees on a hash other than this node's. Otherwise
            // return the first mismatch that was not reported before.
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

/// Whether the state hashes that a peer has sent are well-formed. There must not be too many, and their log indices must be ascending multiples of
/// `CHECKSUM_INTERVAL`.
pub(crate) fn is_well_formed(checksums: &[StateChecksum]) -> bool {
    let is_aligned = |checksum: &StateChecksum| checksum.index.0.is_multiple_of(CHECKSUM_INTERVAL);
    checksums.len() <= MAX_CHECKSUMS_LEN
        && checksums.iter().all(is_aligned)
        && checksums.windows(2).all(|pair| pair[0].index < pair[1].index)
}
