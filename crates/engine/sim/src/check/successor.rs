//! Checks that no leader hands over to a node that is far behind in applying the log.
//!
//! A leader may act on a report from before the successor's restart, so the check credits each node
//! with the highest index that it has ever applied.

use std::collections::BTreeMap;

use quorate_raft::raft::Raft;
use quorate_raft::types::{Index, NodeId};

use super::violation::Violation;

/// The highest index that any process of each node has applied, or had in its snapshot.
#[derive(Debug, Default)]
pub(crate) struct Successors(BTreeMap<NodeId, Index>);

/// What one process had applied at least two election timeouts ago.
#[derive(Debug, Default)]
pub(crate) struct AppliedEarlier {
    earlier: Index,
    /// The index that replaces `earlier` once `ticks` reaches two election timeouts.
    next: Index,
    ticks: u64,
}

impl AppliedEarlier {
    /// Records a turn in which `ticks` have passed. A turn counts as at most half an election
    /// timeout, because a paused process cannot observe its progress.
    pub(crate) fn on_turn(&mut self, raft: &Raft, ticks: u64) {
        let timeout = raft.election_timeout_ticks();
        self.ticks += ticks.min(timeout / 2);
        if self.ticks >= 2 * timeout {
            *self = AppliedEarlier { earlier: self.next, next: raft.status().applied, ticks: 0 };
        }
    }
}

impl Successors {
    /// Records that `node` has the state up to `index`.
    pub(crate) fn on_applied(&mut self, node: NodeId, index: Index) {
        let highest = self.0.entry(node).or_default();
        *highest = index.max(*highest);
    }

    /// Checks the successor `to` when a leader tells it to campaign.
    pub(crate) fn check(&self, leader: &AppliedEarlier, to: NodeId) -> Result<(), Violation> {
        let applied = self.0.get(&to).copied().unwrap_or_default();
        if applied >= leader.earlier {
            return Ok(());
        }
        let what =
            format!("{to} has applied {applied}, and the leader {} long ago", leader.earlier);
        Err(Violation::liveness("a successor has caught up in applying", what))
    }
}
