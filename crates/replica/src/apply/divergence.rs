//! Detects state machines that compute different results from the same entries. Possible causes: a bug in `apply` (a clock, a random number, the
//! order of a hash map), a flipped bit in memory, a different binary.
//!
//! The applier keeps a running hash of all outcomes. At each index that is a multiple of [`STATE_MARK_EVERY`], the nodes exchange this hash as a
//! *state mark* and compare it with their own. If a quorum agrees on another hash, the node stops at once, before more callers see its state. If
//! no quorum agrees, it is unknown which node is right: all continue, and the difference is reported.

use std::collections::BTreeMap;

use quorate_raft::entry::Membership;
use quorate_raft::quorum;
use quorate_raft::types::{Index, NodeId};

/// The state hash of a node at an index.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub struct StateMark {
    /// The log index at which the state hash was taken. Nodes compare their hashes only at multiples of [`STATE_MARK_EVERY`].
    pub index: Index,
    /// The hash of all outcomes up to this index.
    pub hash: u64,
}

/// The nodes compare their state hashes each time after this many entries. The number must be the same on all nodes.
pub const STATE_MARK_EVERY: u64 = 64;

/// A node ignores a peer's state hash if its log index is too far from the index of the node's own newest hash. This is the maximum distance, in
/// units of `STATE_MARK_EVERY` entries.
const MAX_AHEAD_LEN: u64 = 512;
/// The maximum number of log indices for which state hashes are kept. It allows for `MAX_AHEAD_LEN` hashes older than this node's newest hash, and
/// the same number of newer hashes.
const MAX_STATE_MARKS_LEN: usize = 1_024;

/// The state of this node differs from that of other nodes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Difference {
    /// The log index at which the state hashes of the nodes differ. The states diverged at this index or earlier.
    pub index: Index,
    /// The nodes whose hash differs from that of this node, in order.
    pub from: Vec<NodeId>,
    /// Whether a quorum agrees on a state hash that differs from this node's hash. If so, this node must stop.
    pub outvoted: bool,
}

/// Collects the state hashes of this node and of its peers, and compares them to detect diverged state machines.
#[derive(Debug, Default)]
pub(crate) struct Divergence {
    /// The state hashes, by log index and node.
    marks: BTreeMap<Index, BTreeMap<NodeId, u64>>,
    /// The log index of this node's newest state hash.
    own_last: Index,
    /// This node's state hashes that were not sent to the peers yet.
    untold: Vec<StateMark>,
    /// The last tick in which this node sent state hashes.
    sent_tick: Option<u64>,
    /// The highest log index at which a state hash mismatch was reported. Further mismatches up to this index are not reported, unless a quorum
    /// agrees on one hash and this node's hash differs.
    told_through: Index,
}

impl Divergence {
    /// Takes this node's new state hashes, to send them. Returns hashes at most once in each tick, so that they cause few messages under load.
    /// Later hashes wait for a turn in a later tick, which is at most one heartbeat away while there is a leader.
    pub(crate) fn take_due(&mut self, tick: u64) -> Option<Vec<StateMark>> {
        let is_due = !self.untold.is_empty() && self.sent_tick.replace(tick) != Some(tick);
        is_due.then(|| std::mem::take(&mut self.untold))
    }

    /// The hashes of this node that contradict `marks` of the peer `from`. Hashes that the peer has sent before are skipped, so that two nodes do
    /// not contradict each other for ever.
    pub(crate) fn objections(&self, node: NodeId, from: NodeId, marks: &[StateMark]) -> Vec<StateMark> {
        let objection = |mark: &StateMark| {
            let hashes = self.marks.get(&mark.index)?;
            let hash = *hashes.get(&node)?;
            (hash != mark.hash && hashes.get(&from) != Some(&mark.hash))
                .then_some(StateMark { hash, ..*mark })
        };
        marks.iter().filter_map(objection).collect()
    }

    /// Stores the state hashes `marks` that the node `from` computed. At the log index of each one, compares this node's hash with the hashes of the peers.
    ///
    /// `node` is the id of this node, and may equal `from`. A restarted peer may send a hash for the same index again; the new hash replaces the old one.
    pub(crate) fn on_marks(
        &mut self,
        membership: &Membership,
        node: NodeId,
        from: NodeId,
        marks: Vec<StateMark>,
    ) -> Option<Difference> {
        if from == node {
            assert!(marks.is_sorted_by_key(|mark| mark.index), "entries are applied in order");
            self.own_last = marks.last().map_or(self.own_last, |mark| mark.index);
            self.untold.extend(&marks);
            let excess = self.untold.len().saturating_sub(MAX_STATE_MARKS_LEN);
            self.untold.drain(..excess);
        } else if !membership.members().contains(&from) {
            return None;
        }
        // Ignore a state hash if its log index is far from the index of this node's newest hash. `self.marks` has a size limit, so such hashes could
        // evict hashes that were not compared yet.
        let reach = MAX_AHEAD_LEN * STATE_MARK_EVERY;
        let near = self.own_last.0.saturating_sub(reach)..=self.own_last.0.saturating_add(reach);
        let mut found: Option<Difference> = None;
        for StateMark { index, hash } in marks.into_iter().filter(|mark| near.contains(&mark.index.0)) {
            let hashes = self.marks.entry(index).or_default();
            hashes.insert(from, hash);
            let Some(own) = hashes.get(&node) else { continue };
            let others = hashes.iter().filter(|(_, hash)| *hash != own);
            let differing: Vec<NodeId> = others.clone().map(|(peer, _)| *peer).collect();
            let has_quorum = |hash| quorum::has_quorum(membership, |voter| hashes.get(&voter) == Some(hash));
            let outvoted = others.map(|(_, hash)| hash).any(has_quorum);
            // Only one hash mismatch is returned. Prefer the first mismatch in which a quorum agrees on a hash other than this node's. Otherwise
            // return the first mismatch that was not reported before.
            let is_news = outvoted || (!differing.is_empty() && index > self.told_through);
            if is_news && found.as_ref().is_none_or(|found| outvoted && !found.outvoted) {
                found = Some(Difference { index, from: differing, outvoted });
            }
            if is_news {
                self.told_through = self.told_through.max(index);
            }
        }
        while self.marks.len() > MAX_STATE_MARKS_LEN {
            self.marks.pop_first();
        }
        found
    }
}

/// Whether the state hashes that a peer has sent are well-formed. There must not be too many, and their log indices must be ascending multiples of
/// `STATE_MARK_EVERY`.
pub(crate) fn is_sound(marks: &[StateMark]) -> bool {
    let has_mark = |mark: &StateMark| mark.index.0.is_multiple_of(STATE_MARK_EVERY);
    marks.len() <= MAX_STATE_MARKS_LEN
        && marks.iter().all(has_mark)
        && marks.windows(2).all(|pair| pair[0].index < pair[1].index)
}
