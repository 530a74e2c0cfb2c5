//! Recovery of a node whose data directory was wiped, or replaced by an older copy such as a VM
//! snapshot (ADR 4).
//!
//! Such a node has forgotten its term, its votes and entries that it acknowledged. Raft's safety
//! depends on all three (thesis 3.6.1, 3.8), so the node must not simply carry on.
//!
//! # Detection
//!
//! - *By the node.* An empty node that did not take part in the [bootstrap](crate::bootstrap)
//!   assumes that it has lost data.
//! - *By the leader.* Each heartbeat names the last entry that the follower acknowledged in this
//!   term. A follower without that entry has lost it.
//! - *By any peer.* Peers persist the [`StartId`](crate::types::StartId) of each node, and refuse a
//!   connection that presents an older one. To give them time, a restarted node neither votes nor
//!   campaigns until all other voters have accepted it or a grace period has passed.
//!
//! A rollback goes unnoticed if only unreachable nodes could detect it; see
//! `docs/reference/cluster.md`.
//!
//! # Rejoining
//!
//! The node persists a `rolled_back` flag, and neither votes, campaigns nor counts toward quorums.
//! It reports the rollback to the leader, and rejoins once it has an entry that was appended
//! *after* the report and committed *without* it. Merely catching up would not do, because a
//! forgotten vote may have deposed that leader. The new entry settles both kinds of forgotten
//! promise:
//!
//! - Its commit proves that the leader was still current, so the log up to it contains every entry
//!   that a forgotten acknowledgement helped to commit.
//! - A candidate with a forgotten vote asked for it before the entry existed, so the quorum that
//!   stores the entry refuses that candidate.
//!
//! With exactly two voters, there is no quorum without the node. But every commit and election
//! needed the other voter, which has therefore forgotten nothing. The node may vote for it, and
//! rejoins as soon as it has the new entry.

use std::collections::BTreeSet;

use crate::event::RaftEvent;
use crate::raft::Raft;
use crate::role::RoleState;
use crate::types::entry::HardState;
use crate::types::mac::mac;
use crate::types::message::Rollback;
use crate::types::{EntryId, NodeId, Term};

/// The period after startup in which this node does not vote, so that its peers have time to detect
/// a rollback.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) struct StartupGrace {
    pub(crate) left_ticks: u64,
    /// The peers that have accepted this node's connection.
    pub(crate) accepted_by: BTreeSet<NodeId>,
}

impl Raft {
    /// Starts the grace period. A node that was already rolled back before the restart also picks a
    /// new rollback id.
    pub(crate) fn begin_startup_grace(&mut self) {
        if self.hard_state.rolled_back {
            self.new_rollback_id();
        }
        let left_ticks = self.config.startup_grace_ticks;
        if left_ticks > 0 && !self.other_voters().is_empty() {
            self.startup_grace = Some(StartupGrace { left_ticks, accepted_by: BTreeSet::new() });
        }
    }

    /// Records that `by` saw no sign of a rollback. The grace period ends once all other voters
    /// agree.
    pub(crate) fn on_accepted(&mut self, by: NodeId) {
        let voters = self.other_voters();
        if let Some(startup_grace) = &mut self.startup_grace
            && voters.contains(&by)
        {
            startup_grace.accepted_by.insert(by);
            if voters.iter().all(|voter| startup_grace.accepted_by.contains(voter)) {
                self.startup_grace = None;
            }
        }
    }

    /// Handles a peer's finding that this node's data directory is an older copy.
    pub(crate) fn on_rollback_detected(&mut self) {
        if !self.hard_state.rolled_back {
            self.mark_rolled_back();
        }
    }

    /// Whether this node may vote: not during the grace period, and not while it is rolled back,
    /// unless the candidate is the only other voter. Only the candidate can tell, because this
    /// node's membership may be missing or stale.
    pub(crate) fn may_vote(&self, two_voters: bool) -> bool {
        self.is_eligible() || self.startup_grace.is_none() && two_voters
    }

    /// The other voter, if this node is one of exactly two and no change of voters is in progress.
    pub(crate) fn only_other_voter(&self) -> Option<NodeId> {
        let node = self.config.node;
        let membership = self.membership();
        let is_pair =
            !membership.is_joint() && membership.voters.len() == 2 && membership.is_voter(node);
        membership.voters.iter().copied().find(|voter| is_pair && *voter != node)
    }

    /// Whether this node may accept and acknowledge entries. After a rollback, the leader must
    /// first confirm that it will not count them.
    pub(crate) fn may_acknowledge(&self) -> bool {
        !self.hard_state.rolled_back || self.rollback_acked_in == Some(self.hard_state.term)
    }

    /// Whether this node is past its grace period and not rolled back.
    pub(crate) fn is_eligible(&self) -> bool {
        self.startup_grace.is_none() && !self.hard_state.rolled_back
    }

    /// Whether this node knows that it has lost data; see [`HardState::rolled_back`].
    pub fn is_rolled_back(&self) -> bool {
        self.hard_state.rolled_back
    }

    /// Whether this node is rolled back and has persisted that fact.
    pub fn is_durably_rolled_back(&self) -> bool {
        let is_written =
            self.log.writes.0.front().is_none_or(|write| write.number > self.hard_state_write);
        self.hard_state.rolled_back && !self.hard_state_dirty && is_written
    }

    /// Checks a heartbeat for evidence of a rollback, or of its end. Returns whether the log
    /// contains `last_acked`.
    ///
    /// If it does not, and a valid `mac` proves that this node did respond to this leader, the node
    /// has been rolled back. `rollback` echoes this node's report and names the entry to rejoin at.
    /// Once that is durable and committed, the flag is cleared.
    pub(crate) fn check_last_acked(
        &mut self,
        last_acked: EntryId,
        mac: u64,
        rollback: Option<Rollback>,
    ) -> bool {
        if !self.agrees_at(last_acked) {
            if mac == self.mac(self.hard_state.term) {
                self.mark_rolled_back();
            }
            return false;
        }
        let Some(rollback) = rollback
            .filter(|rollback| self.hard_state.rolled_back && rollback.id == self.rollback_id)
        else {
            return true;
        };
        self.rollback_acked_in = Some(self.hard_state.term);
        let is_held =
            rollback.rejoin_at.index <= self.log.persisted() && self.agrees_at(rollback.rejoin_at);
        let is_settled =
            rollback.rejoin_at.index <= self.commit || self.only_other_voter() == self.leader();
        if is_held && is_settled {
            self.rollback_id = 0;
            // The node may have voted in this term and lost that vote with its data. To prevent a
            // second vote, record a vote for the current leader.
            let vote = self.hard_state.vote.or(self.leader());
            self.hard_state = HardState { vote, rolled_back: false, ..self.hard_state };
            self.hard_state_dirty = true;
            self.out.events.push(RaftEvent::Rejoined { through: rollback.rejoin_at });
        }
        true
    }

    /// The MAC of `term` that this node sends to the leader. The node can verify it even after it
    /// has lost entries.
    pub(crate) fn mac(&self, term: Term) -> u64 {
        mac(self.config.mac_key, [term.0, 0])
    }

    /// Whether this log holds the entry, or has compacted that part of the log.
    pub(crate) fn agrees_at(&self, id: EntryId) -> bool {
        id.index <= self.log.base.index || self.log.term_at(id.index) == Some(id.term)
    }

    /// Marks this node as rolled back. Messages that wait for a write are dropped, because one may
    /// be a vote.
    fn mark_rolled_back(&mut self) {
        self.new_rollback_id();
        if self.hard_state.rolled_back {
            return;
        }
        self.hard_state.rolled_back = true;
        self.hard_state_dirty = true;
        self.messages_after_sync.clear();
        // A vote that never reached the disk was never sent, so it can be withdrawn.
        let (term, vote) = self.submitted_vote;
        self.hard_state.vote = vote.filter(|_| term == self.hard_state.term);
        self.out.events.push(RaftEvent::RollbackDetected { last: self.log.last });
        if !matches!(self.role, RoleState::Follower(_)) {
            self.become_follower(None, "the data directory was rolled back");
        }
    }

    /// The leader echoes the id, which lets this node ignore responses to earlier reports.
    fn new_rollback_id(&mut self) {
        self.rollback_id = 1 + self.rng.below(MAX_ROLLBACK_ID);
        self.rollback_acked_in = None;
    }

    /// Handles the rollback id in a peer's response to heartbeat `round`; 0 means that it is not
    /// rolled back.
    pub(crate) fn on_rollback_report(&mut self, from: NodeId, round: u64, id: u64) {
        let RoleState::Leader(leader) = &mut self.role else { return };
        let Some(progress) = leader.peers.get_mut(&from) else { return };
        if progress.on_rollback_report(round, id, leader.round, self.log.last) && id == 0 {
            // The peer has caught up, so its acknowledgements count for the commit index again.
            self.advance_commit();
        }
    }

    /// Appends a no-op if a peer needs a new entry to rejoin and no proposal has supplied one. The
    /// leader calls this once for each tick, which bounds the entries that a faulty peer can cause.
    pub(crate) fn append_for_rejoin(&mut self) {
        let Some(leader) = self.role.as_leader() else { return };
        let last = self.log.last.index;
        let is_needed = leader
            .peers
            .values()
            .filter_map(|peer| peer.rollback)
            .any(|rollback| rollback.rejoin_at.index > last);
        if is_needed && leader.transfer.is_none() && !self.is_append_blocked() {
            self.append_as_leader(self.noop(), self.wall_ms);
        }
    }
}

/// Below `MAX_NUMBER`, the largest number that the codec accepts.
const MAX_ROLLBACK_ID: u64 = 1 << 61;
