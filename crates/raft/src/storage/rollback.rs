//! Members that have lost data: the data directory is empty, or an older copy from a snapshot of a file system or a virtual machine. Such a node has
//! forgotten entries that a leader has counted, its term, and votes that a candidate has counted. Raft relies on all three (thesis 3.6.1, 3.8).
//!
//! The loss is found in three ways:
//! - *By the node.* Every empty node that did not take part in the bootstrap assumes a loss ([`crate::bootstrap`]).
//! - *By the leader.* A heartbeat names the last entry that the follower has acknowledged in this term. A follower that does not hold that
//!   entry has lost it.
//! - *By any other node.* Each start of a node has a number and a random value, which peers write down. A peer refuses the connection of a
//!   node that shows an older start than the known one ([`Input::RollbackDetected`](crate::ready::Input::RollbackDetected)). To give the peers
//!   time for this, a node that has just started neither votes nor stands for election until all other voters have accepted it, or an
//!   election timeout has passed.
//!
//! A node that knows of its loss is *behind*, and persists this flag with its term and vote. It does not vote, stand for election or count in
//! quorums. It reports the loss to the leader, and rejoins once it holds an entry that the leader appended *after* the report and committed
//! *without* it (ADR 37). Catching up with just any leader would not do, because a forgotten vote may have deposed that leader. The new entry
//! settles both kinds of forgotten promises:
//! - Its commit proves that the leader was still current, so the log up to it holds every entry that a lost acknowledgement helped to commit.
//! - A candidate that holds a forgotten vote asked for it before the entry existed. The quorum that stores the entry refuses that candidate.
//!
//! With exactly two voters no quorum exists without the node. But every commit and every election needed the other voter, which therefore has
//! forgotten nothing. So the node may vote for it, and rejoins as soon as it holds the new entry.
//!
//! An older copy goes unnoticed if only unreachable nodes could tell. See docs/backups.md.

use std::collections::BTreeSet;

use crate::event::RaftEvent;
use crate::raft::Raft;
use crate::role::RoleState;
use crate::types::entry::{HardState, Payload};
use crate::types::mac::mac;
use crate::types::message::Rollback;
use crate::types::{EntryId, NodeId, Term};

/// A period in which this node does not vote (`storage/rollback.rs`). After a start, it gives the peers time to report that this node's data directory is an older
/// copy. After a data loss is noticed, it lasts a whole election timeout: the node may be following an outdated leader, and needs time to hear from a
/// newer one.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) struct StartupGrace {
    /// The remaining length of the period in which this node does not vote, in ticks.
    pub(crate) left_ticks: u64,
    /// The peers that have accepted this node's connection.
    pub(crate) accepted_by: BTreeSet<NodeId>,
}

impl Raft {
    /// Begins the period in which a newly started node does not vote. Peers can use this time to report that the node's data directory is an older copy.
    ///
    /// If the node already knows that it has lost data (`rolled_back`), it also picks a new random id for its reports of that loss to the leader.
    pub(crate) fn begin_startup_grace(&mut self) {
        if self.hard_state.rolled_back {
            self.new_rollback_id();
        }
        let left_ticks = self.config.startup_grace_ticks;
        if left_ticks > 0 && !self.other_voters().is_empty() {
            self.startup_grace = Some(StartupGrace { left_ticks, accepted_by: BTreeSet::new() });
        }
    }

    /// Records that the peer `by` has accepted this node's connection. A peer refuses the connection if it detects that this node's data directory is an
    /// older copy. For this reason, a newly started node waits before it votes. The wait ends early once all other voters have accepted the
    /// connection.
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

    /// Marks this node as behind: a peer remembers a later start of this node, so this node's data directory is an older copy.
    pub(crate) fn on_rollback_detected(&mut self) {
        if !self.hard_state.rolled_back {
            self.mark_rolled_back();
        }
    }

    /// Whether this node may vote: not during the wait after a start, and not while it is behind, unless the candidate is the only other voter. Only
    /// the candidate can tell, because this node's membership may be missing or outdated.
    pub(crate) fn may_vote(&self, two_voters: bool) -> bool {
        self.is_eligible() || self.startup_grace.is_none() && two_voters
    }

    /// The other voter, if this node is one of exactly two and no change of voters is under way.
    pub(crate) fn only_other_voter(&self) -> Option<NodeId> {
        let (node, membership) = (self.config.node, self.membership());
        let is_pair = !membership.is_joint() && membership.voters.len() == 2 && membership.is_voter(node);
        membership.voters.iter().copied().find(|voter| is_pair && *voter != node)
    }

    /// Whether this node may accept and acknowledge entries. While it is behind, the leader must first confirm that it does not count them.
    pub(crate) fn may_acknowledge(&self) -> bool {
        !self.hard_state.rolled_back || self.rollback_acked_in == Some(self.hard_state.term)
    }

    /// Whether this node may stand for election: the wait after its start is over, and it is not known to have lost acknowledged entries.
    pub(crate) fn is_eligible(&self) -> bool {
        self.startup_grace.is_none() && !self.hard_state.rolled_back
    }

    /// Whether this node is known to hold less than it acknowledged.
    pub fn is_rolled_back(&self) -> bool {
        self.hard_state.rolled_back
    }

    /// Whether this node is behind (it has lost acknowledged entries), and has persisted that flag.
    pub fn is_durably_rolled_back(&self) -> bool {
        let is_written = self.log.writes.0.front().is_none_or(|write| write.number > self.hard_state_write);
        self.hard_state.rolled_back && !self.hard_state_dirty && is_written
    }

    /// Checks a heartbeat for signs that this node has lost entries, or has recovered them.
    ///
    /// `last_acked` is the last entry that this node has acknowledged to the leader in this term. If the log lacks this entry, the function returns false.
    /// The node then marks itself as behind, but only if `mac` is valid. A valid seal proves that the node has answered a heartbeat of this term.
    ///
    /// `rollback` is the leader's answer to a data loss that this node has reported. It names the entry up to which the node must catch up. Once that
    /// entry is persisted and committed, the node clears its `rolled_back` flag.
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
        let Some(rollback) =
            rollback.filter(|rollback| self.hard_state.rolled_back && rollback.id == self.rollback_id)
        else {
            return true;
        };
        self.rollback_acked_in = Some(self.hard_state.term);
        let is_held = rollback.rejoin_at.index <= self.log.persisted() && self.agrees_at(rollback.rejoin_at);
        let is_settled = rollback.rejoin_at.index <= self.commit || self.only_other_voter() == self.leader();
        if is_held && is_settled {
            self.rollback_id = 0;
            // The node may have voted in this term and lost that vote with its data. To prevent a second vote, record a vote for the current leader.
            let vote = self.hard_state.vote.or(self.leader());
            self.hard_state = HardState { vote, rolled_back: false, ..self.hard_state };
            self.hard_state_dirty = true;
            self.out.events.push(RaftEvent::Rejoined { through: rollback.rejoin_at });
        }
        true
    }

    /// The keyed hash of `term` that this node sends to the leader. The node can verify it even after it has lost entries.
    pub(crate) fn mac(&self, term: Term) -> u64 {
        mac(self.config.mac_key, [term.0, 0])
    }

    /// Whether this log holds the entry, or has compacted that part of the log.
    pub(crate) fn agrees_at(&self, id: EntryId) -> bool {
        id.index <= self.log.base.index || self.log.term_at(id.index) == Some(id.term)
    }

    /// Marks this node as behind: it has lost acknowledged data. Unsent messages that wait for a write are dropped, because one may be a vote.
    fn mark_rolled_back(&mut self) {
        self.new_rollback_id();
        if self.hard_state.rolled_back {
            return;
        }
        self.hard_state.rolled_back = true;
        self.hard_state_dirty = true;
        self.messages_after_sync.clear();
        // Forget a vote that was not handed to the disk yet: its message was just dropped, so no peer has seen the vote.
        let (term, vote) = self.submitted_vote;
        self.hard_state.vote = vote.filter(|_| term == self.hard_state.term);
        self.out.events.push(RaftEvent::RollbackDetected { last: self.log.last });
        if !matches!(self.role, RoleState::Follower(_)) {
            self.become_follower(None, "its data directory is an older copy");
        }
    }

    /// Picks a new random id for reporting this node's data loss to the leader. The leader repeats the id in its answers, so the node can ignore
    /// answers to earlier reports.
    fn new_rollback_id(&mut self) {
        self.rollback_id = 1 + self.rng.below(MAX_ROLLBACK_ID);
        self.rollback_acked_in = None;
    }

    /// Handles the data loss report in a peer's response to heartbeat `round`. If the peer has lost acknowledged entries, `number` is a random id of
    /// that loss. Otherwise `number` is 0.
    pub(crate) fn on_rollback_report(&mut self, from: NodeId, round: u64, id: u64) {
        let RoleState::Leader(leader) = &mut self.role else { return };
        let Some(progress) = leader.peers.get_mut(&from) else { return };
        if progress.on_rollback_report(round, id, leader.round, self.log.last) && id == 0 {
            // The peer has caught up, so its acknowledgements count for the commit index again.
            self.advance_commit();
        }
    }

    /// Appends a no-op if a peer needs a new entry to rejoin and no proposal has supplied one. The leader calls this once for each tick, which
    /// bounds the entries that a faulty peer can cause.
    pub(crate) fn append_for_rejoin(&mut self) {
        let Some(leader) = self.role.as_leader() else { return };
        let last = self.log.last.index;
        let is_needed = leader
            .peers
            .values()
            .filter_map(|peer| peer.rollback)
            .any(|rollback| rollback.rejoin_at.index > last);
        if is_needed && leader.transfer.is_none() && !self.is_append_blocked() {
            self.append_as_leader(Payload::Noop, self.wall_ms);
        }
    }
}

/// The upper limit for the random id that a node puts into its report of a data loss. It is below `MAX_NUMBER`, the largest number that the codec accepts.
const MAX_ROLLBACK_ID: u64 = 1 << 61;
