//! Detects nodes that compute different results from the same entries, because of non-determinism
//! in `apply`, bad memory, or a mismatched binary (ADR 11).
//!
//! Every [`CHECKSUM_INTERVAL`] entries, the nodes exchange a hash of the replies since the last
//! time, and the state machine's digest. Any mismatch is reported. A node stops only if a quorum has
//! another digest, and confirms it when asked: some of those peers may have stopped since, or been
//! rolled back.

use std::collections::BTreeMap;

use quorate_raft::entry::Membership;
use quorate_raft::quorum;
use quorate_raft::types::{Index, NodeId};

/// What a node has computed up to a log index.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub struct StateChecksum {
    /// A multiple of [`CHECKSUM_INTERVAL`].
    pub index: Index,
    /// The hash of the outcomes since the previous checksum. It leaves out the earlier ones, so that
    /// nodes agree again after an upgrade that has changed the replies.
    pub replies: u64,
    /// The state machine's digest, if it has one.
    pub digest: Option<VersionedHash>,
}

/// The value of a [`Digest`](crate::state_machine::Digest).
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub struct VersionedHash {
    /// The application's version, or `u64::MAX` for `Digest::Replies`.
    pub version: u64,
    /// The hash.
    pub hash: u64,
}

impl VersionedHash {
    pub(crate) fn contradicts(self, other: VersionedHash) -> bool {
        self.version == other.version && self.hash != other.hash
    }
}

impl StateChecksum {
    fn contradicts(&self, other: &StateChecksum) -> bool {
        self.digest.zip(other.digest).is_some_and(|(own, other)| own.contradicts(other))
    }

    fn differs(&self, other: &StateChecksum) -> bool {
        self.replies != other.replies || self.contradicts(other)
    }
}

/// The number of entries between two checksums. It must be the same on all nodes.
pub const CHECKSUM_INTERVAL: u64 = 64;

/// How far, in checksum intervals, a peer's checksum may be from this node's newest.
const MAX_AHEAD_LEN: u64 = 512;
/// `MAX_AHEAD_LEN` on either side of this node's newest checksum.
const MAX_CHECKSUMS_LEN: usize = 1_024;

/// This node's results differ from those of other nodes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Divergence {
    /// The index of the mismatch. Its cause is at or before it.
    pub index: Index,
    /// The nodes with a different checksum, in id order.
    pub from: Vec<NodeId>,
    /// What differs.
    pub kind: DivergenceKind,
}

/// How serious a [`Divergence`] is.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum DivergenceKind {
    /// Replies differ. The states may well be the same.
    Replies,
    /// Digests differ, and it is not known which is right.
    Digests,
    /// A quorum has confirmed this digest, and this node has another. It must stop.
    Outvoted(VersionedHash),
}

/// The checksums of one index.
type ByNode = BTreeMap<NodeId, StateChecksum>;

/// A request to the peers to confirm their checksums.
#[derive(Debug)]
struct Round {
    /// When it began. This also identifies its responses.
    tick: u64,
    own: StateChecksum,
    responses: ByNode,
}

#[derive(Debug, Default)]
pub(crate) struct DivergenceDetector {
    checksums: BTreeMap<Index, ByNode>,
    /// The index of this node's newest checksum.
    own_last: Index,
    unsent: Vec<StateChecksum>,
    sent_tick: Option<u64>,
    /// Mismatches up to this index are not reported again.
    reported_through: Index,
    /// The newest index at which a quorum has sent another digest.
    disputed: Option<Index>,
    round: Option<Round>,
}

impl DivergenceDetector {
    /// Takes the unsent checksums, at most once per tick to limit traffic under load. The rest wait
    /// for a later turn, at most a heartbeat away.
    pub(crate) fn take_due(&mut self, tick: u64) -> Option<Vec<StateChecksum>> {
        let is_due = !self.unsent.is_empty() && self.sent_tick.replace(tick) != Some(tick);
        is_due.then(|| std::mem::take(&mut self.unsent))
    }

    pub(crate) fn get(&self, index: Index, node: NodeId) -> Option<StateChecksum> {
        self.checksums.get(&index)?.get(&node).copied()
    }

    /// Returns this node's checksums that differ from those of `from`. Ones it has sent before are
    /// skipped, or two nodes would contradict each other forever.
    pub(crate) fn mismatches(
        &self,
        node: NodeId,
        from: NodeId,
        checksums: &[StateChecksum],
    ) -> Vec<StateChecksum> {
        let is_new = |theirs: &&StateChecksum| self.get(theirs.index, from) != Some(**theirs);
        let own =
            |theirs: &StateChecksum| self.get(theirs.index, node).filter(|own| own.differs(theirs));
        checksums.iter().filter(is_new).filter_map(own).collect()
    }

    /// Records the checksums of `from`, which may be this node, and returns the first new mismatch. A
    /// restarted peer may resend an index; the newer value wins.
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
        let mut found = None;
        for checksum in checksums.into_iter().filter(|checksum| near.contains(&checksum.index.0)) {
            let index = checksum.index;
            let all = self.checksums.entry(index).or_default();
            all.insert(from, checksum);
            let Some(own) = all.get(&node) else { continue };
            if outvoting(membership, own, all).is_some() {
                self.disputed = self.disputed.max(Some(index));
            }
            let (kind, from) = match nodes_with(all, |other| own.contradicts(other)) {
                nodes if nodes.is_empty() => {
                    (DivergenceKind::Replies, nodes_with(all, |other| own.differs(other)))
                }
                nodes => (DivergenceKind::Digests, nodes),
            };
            if !from.is_empty() && index > self.reported_through {
                self.reported_through = index;
                found.get_or_insert(Divergence { index, from, kind });
            }
        }
        while self.checksums.len() > MAX_CHECKSUMS_LEN {
            self.checksums.pop_first();
        }
        found
    }

    /// Whether [`begin_round`](Self::begin_round) should be called. The responses of a round count
    /// for `round_ticks`.
    pub(crate) fn is_round_due(&mut self, tick: u64, round_ticks: u64) -> bool {
        self.round.take_if(|round| tick - round.tick >= round_ticks);
        self.round.is_none() && self.disputed.is_some()
    }

    /// Returns the index whose checksums the peers must confirm, unless the dispute is over.
    pub(crate) fn begin_round(
        &mut self,
        membership: &Membership,
        node: NodeId,
        tick: u64,
    ) -> Option<Index> {
        let index = self.disputed.take()?;
        let own = self.get(index, node)?;
        outvoting(membership, &own, &self.checksums[&index])?;
        self.disputed = Some(index);
        self.round = Some(Round { tick, own, responses: ByNode::new() });
        Some(index)
    }

    /// Counts a response to the round that began at `tick`.
    pub(crate) fn on_response(
        &mut self,
        membership: &Membership,
        from: NodeId,
        tick: u64,
        checksum: StateChecksum,
    ) -> Option<Divergence> {
        let index = checksum.index;
        let round =
            self.round.as_mut().filter(|round| round.tick == tick && round.own.index == index)?;
        if let Some(all) = self.checksums.get_mut(&index) {
            all.insert(from, checksum);
        }
        round.responses.insert(from, checksum);
        let digest = outvoting(membership, &round.own, &round.responses)?;
        let from = nodes_with(&round.responses, |other| other.digest == Some(digest));
        Some(Divergence { index, from, kind: DivergenceKind::Outvoted(digest) })
    }
}

fn nodes_with(all: &ByNode, condition: impl Fn(&StateChecksum) -> bool) -> Vec<NodeId> {
    all.iter().filter(|(_, checksum)| condition(checksum)).map(|(node, _)| *node).collect()
}

/// The digest on which a quorum agrees, if it contradicts `own`.
fn outvoting(membership: &Membership, own: &StateChecksum, all: &ByNode) -> Option<VersionedHash> {
    let digest_of = |voter| all.get(&voter)?.digest;
    all.values()
        .filter(|other| own.contradicts(other))
        .find(|other| quorum::has_quorum(membership, |voter| digest_of(voter) == other.digest))?
        .digest
}

/// Whether a peer's checksums are few enough, and at ascending multiples of `CHECKSUM_INTERVAL`.
pub(crate) fn is_well_formed(checksums: &[StateChecksum]) -> bool {
    let is_aligned = |checksum: &StateChecksum| checksum.index.0.is_multiple_of(CHECKSUM_INTERVAL);
    checksums.len() <= MAX_CHECKSUMS_LEN
        && checksums.iter().all(is_aligned)
        && checksums.windows(2).all(|pair| pair[0].index < pair[1].index)
}
