//! Donations: if a candidate's log lacks entries, a voter sends these entries instead of refusing the vote. Omni-Paxos (EuroSys 2023) does the same
//! in its promise messages.
//!
//! This helps when links have failed so that only one node reaches a majority. Only that node can collect enough votes. But if its log is out of
//! date, the voters refuse it (thesis 3.6.1). Without donations, the cluster would then have no leader.
//!
//! Donations are safe for these reasons:
//! - The candidate only appends entries *after* its last entry, and only if the voter's log holds that same entry. By log matching (thesis 3.5), both
//!   logs are equal up to that entry.
//! - A leader created the donated entries, and they keep their indices. The effect is the same as a very late append request from that leader.
//! - The candidate truncates nothing. Replacing its entries would need a proof that no leader counts them towards a commit.
//! - The candidate does not acknowledge the donated entries, so no leader counts these copies. A new leader still commits entries of older terms only
//!   by committing an entry of its own term (thesis 3.6.2).
//! - The candidate discards the votes that it has collected, and stands again in a later term.
//!
//! None of these reasons depends on which nodes are voters, so they also hold in a joint membership.

use crate::event::RaftEvent;
use crate::raft::Raft;
use crate::role::RoleState;
use crate::types::entry::Entry;
use crate::types::message::{CampaignReason, Message};
use crate::types::{EntryId, NodeId, Term};

impl Raft {
    /// Sends a candidate the entries after `last`, the end of its log, instead of refusing the vote. Entries that are not in memory are read from
    /// disk first. Returns false if nothing can be sent, for example if this log lacks `last`, or a disk read for another peer is under way.
    pub(crate) fn send_vote_catch_up(&mut self, to: NodeId, last: EntryId) -> bool {
        let holds = self.log.id_at(last.index) == Some(last);
        let (from, through) = (last.index.next(), self.log.last.index);
        // A damaged node may donate too, if the donated entries are intact. In a cluster of two, it may hold the only copy of the last entry.
        if !self.config.vote_catch_up
            || !holds
            || self.log.damage.has_damage_between(last.index, through.next())
        {
            return false;
        }
        match self.log.entries(from, through, self.config.max_append_bytes) {
            Some(entries) if entries.is_empty() => false,
            Some(entries) => {
                self.send(to, Message::VoteCatchUp { prev: last, entries });
                true
            }
            None => self.read_for(to, Some(last), from, through),
        }
    }

    /// Handles entries that a voter sent in place of a vote. This candidate appends them and requests votes again. If the entries do not
    /// continue its log, the message counts as a refused vote in the voter's term.
    pub(crate) fn on_vote_catch_up(&mut self, from: NodeId, term: Term, prev: EntryId, entries: Vec<Entry>) {
        let last = self.log.last;
        let received_last = entries.last().map_or(prev, |entry| entry.id);
        let is_known = received_last.index <= last.index
            && self.log.term_at(received_last.index).is_none_or(|term| term == received_last.term)
            && self.config.vote_catch_up;
        if self.leader().is_some() || is_known {
            // The donation is no longer needed: a leader is known, or the log already contains the entries.
            return;
        }
        let fits = received_last.index > last.index
            && (prev == last || entries.iter().any(|entry| entry.id == last));
        if !fits || !self.config.vote_catch_up || self.is_append_blocked() || !self.log.damage.is_empty() {
            if term == self.hard_state.term {
                self.on_vote(from, false);
            }
            return;
        }
        // Skip the donated entries up to `last`: this node already holds them or has compacted them.
        for entry in entries.into_iter().filter(|entry| entry.id.index > last.index) {
            self.log.append(entry);
        }
        assert!(self.log.last > last, "a donation makes the log newer");
        self.out.events.push(RaftEvent::CaughtUpFromVoter { from, through: self.log.last });
        self.restart_pre_vote();
    }

    /// Starts over with pre-votes after donated entries have extended the log. A candidate must not keep the votes that it has: a voter may have
    /// lost its disk since, and `storage/rollback.rs` relies on such a vote being useless with a log that is newer than the one it was given for.
    fn restart_pre_vote(&mut self) {
        if matches!(self.role, RoleState::Follower(_)) {
            // This node lost the election before the donated entries arrived, so it requests no more votes.
        } else if !self.may_campaign() {
            // The new entries contain a membership in which this node is not a voter.
            self.become_follower(None, "it is no voter any more");
        } else if self.withholds_vote(self.hard_state.term.next(), CampaignReason::ElectionTimeout) {
            // A leadership transfer released this node from its lease promise for one term only.
            self.become_follower(None, "its lease promise holds for the next term");
        } else {
            self.pre_campaign();
        }
    }
}
