//! A voter that holds less than it acknowledged, because its data folder is an older copy: it was restored from a snapshot of a file system
//! or a virtual machine. Such a node has forgotten entries that a leader has counted, and votes that a candidate has counted. If it voted,
//! a candidate that lacks committed entries could win. (Thesis 3.6.1 and 3.8 rely on the memory of every voter.)
//!
//! The loss is found in two ways:
//! - *By the leader.* A heartbeat names the last entry that the follower has acknowledged in this term. A follower that does not hold that
//!   entry has lost it.
//! - *By any other node.* Each start of a node has a number and a random value, which peers write down. A peer refuses the connection of a
//!   node that shows an older start than the known one ([`Input::OlderCopy`](crate::ready::Input::OlderCopy)). To give the peers
//!   time for this, a node that has just started neither votes nor stands for election until all other voters have accepted it, or an
//!   election timeout has passed.
//!
//! A node that knows of its loss is *behind*. It persists this flag with its term and vote. From then on it neither votes nor stands for
//! election, and the leader does not count it, but it receives entries as usual. It is no longer behind when it durably holds all entries
//! that the leader held when the leader first heard of this loss. They include every entry that was committed with the help of a lost
//! acknowledgement. This is also true if the leader counts a lost acknowledgement shortly before it hears of the loss.
//!
//! Two losses cannot be noticed: a vote for a candidate that no reachable node has heard of, and acknowledgements that only unreachable
//! nodes have seen. See docs/backups.md.

use std::collections::BTreeSet;

use crate::entry::HardState;
use crate::message::Loss;
use crate::planted::{self, Bug};
use crate::raft::Raft;
use crate::ready::Fact;
use crate::role::RoleState;
use crate::seal::seal;
use crate::state::Greeting;
use crate::types::{EntryId, NodeId, Term};

impl Raft {
    /// Begins the period in which a newly started node does not vote. Peers can use this time to report that the node's data folder is an older copy.
    ///
    /// If the node already knows that it has lost data (`behind`), it also picks a new random id for its reports of that loss to the leader.
    pub(crate) fn begin_greeting(&mut self) {
        if self.hard_state.behind {
            return self.draw_loss();
        }
        let left_ticks = self.config.greeting_ticks;
        if left_ticks > 0 && !self.other_voters().is_empty() && !planted::is(Bug::VotesBeforeGreeting) {
            self.greeting = Some(Greeting { left_ticks, accepted_by: BTreeSet::new() });
        }
    }

    /// Records that the peer `by` has accepted this node's connection. A peer refuses the connection if it detects that this node's data folder is an
    /// older copy. For this reason, a newly started node waits before it votes. The wait ends early once all other voters have accepted the
    /// connection.
    pub(crate) fn on_accepted(&mut self, by: NodeId) {
        let voters = self.other_voters();
        if let Some(greeting) = &mut self.greeting
            && !self.hard_state.behind
            && voters.contains(&by)
        {
            greeting.accepted_by.insert(by);
            if voters.iter().all(|voter| greeting.accepted_by.contains(voter)) {
                self.greeting = None;
            }
        }
    }

    /// Marks this node as behind: a peer remembers a later start of this node, so this node's data folder is an older copy.
    pub(crate) fn on_older_copy(&mut self) {
        if !self.hard_state.behind {
            self.note_loss();
        }
    }

    /// Handles a refused connection: the peer remembers a different data folder for this node's id, or does not know this node as a member.
    ///
    /// If this node's log holds only the bootstrap entry, the node assumes that its data was deleted. The node then marks itself as behind and does
    /// not vote. Without this rule, several empty nodes could elect a leader and start a second, empty cluster.
    pub(crate) fn on_disowned(&mut self) {
        if self.log.last == EntryId::new(0, 1) {
            self.on_older_copy();
        }
    }

    /// Whether this node may vote for `candidate`: not during the wait after a start, and not while it is behind. Exception: a node that is
    /// behind may vote for the only other voter. Each commit needed both voters, so the other voter holds all committed entries.
    pub(crate) fn may_vote_for(&self, candidate: NodeId) -> bool {
        self.may_stand() || self.greeting.is_none() && self.other_voters() == [candidate]
    }

    /// Whether this node may stand for election: the wait after its start is over, and it is not known to have lost acknowledged entries.
    pub(crate) fn may_stand(&self) -> bool {
        self.greeting.is_none() && (!self.hard_state.behind || planted::is(Bug::OlderCopyVotes))
    }

    /// Whether this node is known to hold less than it acknowledged.
    pub fn is_behind(&self) -> bool {
        self.hard_state.behind
    }

    /// Whether this node is behind (it has lost acknowledged entries), and has persisted that flag.
    pub fn is_behind_durably(&self) -> bool {
        let is_written = self.log.writes.0.front().is_none_or(|write| write.number > self.hard_state_write);
        self.hard_state.behind && !self.hard_state_is_new && is_written
    }

    /// Checks a heartbeat for signs that this node has lost entries, or has recovered them.
    ///
    /// `held` is the last entry that this node has acknowledged to the leader in this term. If the log lacks this entry, the function returns false.
    /// The node then marks itself as behind, but only if `seal` is valid. A valid seal proves that the node has answered a heartbeat of this term.
    ///
    /// `loss` is the leader's answer to a data loss that this node has reported. It names the entry up to which the node must catch up. Once that
    /// entry is persisted, the node clears its `behind` flag.
    pub(crate) fn check_held(&mut self, held: EntryId, seal: u64, loss: Option<Loss>) -> bool {
        if !self.agrees_at(held) && !planted::is(Bug::LossNotNoticed) {
            if seal == self.seal(self.hard_state.term) {
                self.note_loss();
            }
            return false;
        }
        let is_answer =
            |loss: &Loss| self.hard_state.behind && self.greeting.is_none() && loss.number == self.loss;
        let Some(loss) = loss.filter(is_answer) else { return true };
        let has_caught_up = loss.through.index <= self.log.persisted() && self.agrees_at(loss.through);
        if has_caught_up || planted::is(Bug::TrustedBeforeCaughtUp) {
            self.loss = 0;
            // The node may have voted in this term and lost that vote with its data. To prevent a second vote, record a vote for the current leader.
            let vote = self.hard_state.vote.or(self.leader());
            self.hard_state = HardState { vote, behind: false, ..self.hard_state };
            self.hard_state_is_new = true;
            self.out.facts.push(Fact::CaughtUp { through: loss.through });
        }
        true
    }

    /// The keyed hash of `term` that this node sends to the leader. The node can verify it even after it has lost entries.
    pub(crate) fn seal(&self, term: Term) -> u64 {
        seal(self.config.seal_key, [term.0, 0])
    }

    /// Returns the reason to refuse a heartbeat if it is forged. A heartbeat counts as forged if both conditions hold:
    /// - It claims that this node has acknowledged the entry `held`, but the log lacks that entry.
    /// - It carries a keyed hash (`seal` is not 0), but this node did not create that hash for `term`.
    pub(crate) fn refute_held(&self, term: Term, held: EntryId, seal: u64) -> Option<&'static str> {
        let is_forged = !self.agrees_at(held) && seal != 0 && seal != self.seal(term);
        is_forged.then_some("the sender names an acknowledgement that this node never gave")
    }

    /// Whether this log holds the entry, or has compacted that part of the log.
    fn agrees_at(&self, id: EntryId) -> bool {
        id.index <= self.log.base.index || self.log.term_at(id.index) == Some(id.term)
    }

    /// Marks this node as behind: it has lost acknowledged data. Unsent messages that wait for a write are dropped, because one may be a vote.
    fn note_loss(&mut self) {
        self.draw_loss();
        if self.hard_state.behind {
            return;
        }
        self.hard_state.behind = true;
        self.hard_state_is_new = true;
        self.promises.clear();
        // Forget a vote that was not handed to the disk yet: its message was just dropped, so no peer has seen the vote.
        let (term, vote) = self.vote_handed;
        self.hard_state.vote = vote.filter(|_| term == self.hard_state.term);
        self.out.facts.push(Fact::Behind { last: self.log.last });
        if !matches!(self.role, RoleState::Follower(_)) {
            self.become_follower(None, "its data folder is an older copy");
        }
    }

    /// Picks a new random id for reporting this node's data loss to the leader. The leader repeats the id in its answers, so the node can ignore
    /// answers to earlier reports. Also blocks this node from voting for one election timeout.
    fn draw_loss(&mut self) {
        self.loss = 1 + self.rng.below(LOSS_NUMBER_MAX);
        let left_ticks = self.config.election_timeout_ticks;
        self.greeting = Some(Greeting { left_ticks, accepted_by: BTreeSet::new() });
    }

    /// Handles the data loss report in a peer's response to heartbeat `round`. If the peer has lost acknowledged entries, `number` is a random id of
    /// that loss. Otherwise `number` is 0.
    pub(crate) fn on_loss_told(&mut self, from: NodeId, round: u64, number: u64) {
        let last = self.log.last;
        let Some(progress) = self.role.peer_mut(from) else { return };
        if progress.on_loss_told(round, number, last) && number == 0 {
            // The peer has caught up, so its acknowledgements count for the commit index again.
            self.advance_commit();
        }
    }
}

/// The upper limit for the random id that a node puts into its report of a data loss. It is below `NUMBER_MAX`, the largest number that the codec accepts.
const LOSS_NUMBER_MAX: u64 = 1 << 61;
