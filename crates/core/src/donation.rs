//! A voter that refuses a candidate because of its older log sends the candidate the missing entries (Omni-Paxos, EuroSys 2023, does the
//! same with promises). This helps if links have failed so that only one node reaches a majority, and the log of that node is older than
//! another one. No other node can win, and that node cannot win either (thesis 3.6.1). Without donations the cluster would stand still
//! although a majority is connected.
//!
//! Why it is safe: the candidate only appends entries *after* its last one, and only if the voter's log holds exactly that last entry. So
//! by log matching (3.5) the logs are equal up to it. The new entries are as a leader created them, at the same indices, as if a very late
//! append of that leader had arrived. Nothing is truncated. Nothing is acknowledged, so no leader counts the copy, and entries of older
//! terms are still committed only by an entry of the new leader's own term (3.6.2). The candidate's log only gets newer by (term, index),
//! so it holds everything that its voters hold. The argument does not depend on which nodes are voters, so it also holds in a joint
//! membership. Replacing entries of the candidate would need a proof that no leader counts them, and is not done.

use crate::entry::Entry;
use crate::message::{Ground, Message};
use crate::planted::{self, Bug};
use crate::raft::Raft;
use crate::ready::Fact;
use crate::role::RoleState;
use crate::types::{EntryId, NodeId, Term};

impl Raft {
    /// Sends a candidate the entries after `last`, the end of its log, instead of refusing the vote. Entries that are not in memory are read from
    /// disk first. Returns false if nothing can be sent, for example if this log lacks `last`, or a disk read for another peer is under way.
    pub(crate) fn donate(&mut self, to: NodeId, last: EntryId) -> bool {
        let holds = self.log.id_at(last.index) == Some(last) || planted::is(Bug::DonationByLength);
        let (from, through) = (last.index.next(), self.log.last.index);
        // A damaged node may donate too, if the donated entries are intact. In a cluster of two, it may hold the only copy of the last entry.
        if !self.config.donation || !holds || self.log.damage.has_hole_between(last.index, through.next()) {
            return false;
        }
        match self.log.entries(from, through, self.config.append_bytes_max) {
            Some(entries) if entries.is_empty() => false,
            Some(entries) => {
                self.send(to, Message::Donation { prev: last, entries });
                true
            }
            None => self.read_for(to, Some(last), from, through),
        }
    }

    /// Handles entries that a voter sent in place of a vote. This candidate appends them and requests votes again. If the entries do not
    /// continue its log, the message counts as a refused vote in the voter's term.
    pub(crate) fn on_donation(&mut self, from: NodeId, term: Term, prev: EntryId, entries: Vec<Entry>) {
        let last = self.log.last;
        let donated = entries.last().map_or(prev, |entry| entry.id);
        let is_known = donated.index <= last.index
            && self.log.term_at(donated.index).is_none_or(|term| term == donated.term)
            && self.config.donation;
        if self.leader().is_some() || is_known {
            // The donation is no longer needed: a leader is known, or the log already contains the entries.
            return;
        }
        let fits =
            donated.index > last.index && (prev == last || entries.iter().any(|entry| entry.id == last));
        if !fits || !self.config.donation || self.takes_nothing() || !self.log.damage.is_none() {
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
        self.out.facts.push(Fact::Adopted { from, through: self.log.last });
        self.ask_again();
    }

    /// Requests votes again after donated entries have extended the log. As always, the vote requests wait until the log is durable.
    fn ask_again(&mut self) {
        let last = self.log.last;
        if matches!(self.role, RoleState::Follower(_)) {
            // This node lost the election before the donated entries arrived, so it requests no more votes.
        } else if !self.may_campaign() {
            // The new entries contain a membership in which this node is not a voter.
            self.become_follower(None, "it is no voter any more");
        } else if let RoleState::Candidate(role) = &mut self.role {
            role.votes.retain(|_, granted| *granted);
            for voter in self.other_voters() {
                self.promise(voter, Message::VoteRequest { last, ground: Ground::Silence });
            }
        } else {
            self.pre_campaign();
        }
    }
}
