//! Vote catch-up: a voter sends a candidate the entries it is missing, instead of refusing the vote
//! (ADR 3). This is not in the thesis; Omni-Paxos (EuroSys 2023) does the same in its promise
//! messages.
//!
//! Suppose that links fail until only one node can reach a majority. Only that node can win an
//! election, but if its log is out of date, the election restriction (thesis 3.6.1) makes the
//! voters refuse it. Plain Raft stays leaderless.
//!
//! Catch-up is safe, also in a joint membership, because:
//!
//! - The candidate only appends *after* its last entry, and only if the voter has that same entry.
//!   By Log Matching (thesis 3.5), the two logs are identical up to there.
//! - The entries were created by a leader and keep their ids, so the effect is that of a very late
//!   append request.
//! - The candidate never truncates. That would require proof that no leader has counted the removed
//!   entries.
//! - The candidate does not acknowledge the entries, so no leader counts these copies.
//! - The candidate discards the votes it has collected and campaigns again in a later term.

use crate::event::RaftEvent;
use crate::raft::Raft;
use crate::role::RoleState;
use crate::types::entry::Entry;
use crate::types::message::{CampaignReason, Message};
use crate::types::{EntryId, NodeId, Term};

impl Raft {
    /// Sends a candidate the entries after `last`, reading them from disk if necessary. Returns
    /// false if that is not possible, for example because this log does not contain `last`.
    pub(crate) fn send_vote_catch_up(&mut self, to: NodeId, last: EntryId) -> bool {
        let holds = self.log.id_at(last.index) == Some(last);
        let from = last.index.next();
        let through = self.log.last.index;
        // Damage elsewhere in the log is no obstacle. In a two-node cluster, a damaged node may
        // have the only copy of the last entry.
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

    /// Appends the entries that a voter sent in place of a vote, and campaigns again. Entries that
    /// do not extend this log count as a refused vote.
    pub(crate) fn on_vote_catch_up(
        &mut self,
        from: NodeId,
        term: Term,
        prev: EntryId,
        entries: Vec<Entry>,
    ) {
        let last = self.log.last;
        let received_last = entries.last().map_or(prev, |entry| entry.id);
        let is_known = received_last.index <= last.index
            && self.log.term_at(received_last.index).is_none_or(|term| term == received_last.term)
            && self.config.vote_catch_up;
        if self.leader().is_some() || is_known {
            return;
        }
        let fits = received_last.index > last.index
            && (prev == last || entries.iter().any(|entry| entry.id == last));
        if !fits
            || !self.config.vote_catch_up
            || self.is_append_blocked()
            || !self.log.damage.is_empty()
        {
            if term == self.hard_state.term {
                self.on_vote(from, false);
            }
            return;
        }
        // The log may have grown since the request was sent.
        for entry in entries.into_iter().filter(|entry| entry.id.index > last.index) {
            self.log.append(entry);
        }
        assert!(self.log.last > last, "catching up makes the log newer");
        self.out.events.push(RaftEvent::CaughtUpFromVoter { from, through: self.log.last });
        self.restart_pre_vote();
    }

    /// Starts over with a pre-vote. Votes collected so far must be discarded: a voter may have lost
    /// its disk since, and `storage/rollback.rs` relies on a forgotten vote being useless to a log
    /// newer than the one it was granted for.
    fn restart_pre_vote(&mut self) {
        if matches!(self.role, RoleState::Follower(_)) {
            // The election was lost before the entries arrived.
        } else if !self.may_campaign() {
            // The new entries removed this node from the voters.
            self.become_follower(None, "this node is no longer a voter");
        } else if self.withholds_vote(self.hard_state.term.next(), CampaignReason::ElectionTimeout)
        {
            // A leadership transfer released this node from its lease promise for one term only.
            self.become_follower(None, "a lease promise still applies to the next term");
        } else {
            self.pre_campaign();
        }
    }
}
