//! Dead messages: messages in flight that can never have an effect again. Removing them does not change which states are reachable.
//!
//! A dead message is treated as lost, so states that differ only by dead messages are merged. Each rule uses the lowest term that a node can ever be
//! in again: its current term, or the term on its disk if a crash is still possible. That term never decreases, so a dead message stays dead.
//!
//! 1. *A response* (to a vote request, an append or a heartbeat) affects only a candidate or leader of its term, or a node in a lower term.
//!    So it is dead if the receiver's lowest term is higher. It is also dead if that term is equal and the receiver is neither candidate
//!    nor leader in it, because a new candidacy uses a higher term. A vote response affects only a candidate, so it is dead for a leader too.
//! 2. *A request* with a term below the receiver's lowest term changes nothing at the receiver, which only responds with its own term.
//!    The same holds for a vote request if the receiver has voted for another node in that term. If the sender is a follower whose lowest
//!    term is the highest term of the search, the response is dead (rule 1), and so the request is dead too. The sender of a vote request
//!    may also be a leader.
//!
//! 3. *`TimeoutNow`* starts an election only in its own term. A node in a lower term learns the term from it, and a node in a higher term
//!    ignores it. So it is dead if the receiver's lowest term is higher, or is the highest term of the search, where no new election may start.
//!
//! 4. *The leader of a term* is recorded to check that there is only one. The record is dropped when no node can win that term any more:
//!    no node is a candidate in it, and no node can be in a lower term again.
//!
//! A test checks the rules for dead messages against the core, in all states of small clusters: a dead message changes nothing, and
//! the response to it is dead. A search can disable these rules.

use quorate_core::message::{Envelope, Message};
use quorate_core::status::Role;

use crate::explore::facts::Facts;

/// The sender, receiver, term and kind of a message: enough to decide whether it can still have an effect.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub(super) struct Address {
    /// The position of the sender (its id minus one).
    pub from: usize,
    /// The position of the receiver (its id minus one).
    pub to: usize,
    term: u8,
    kind: Kind,
}

/// Whether a node may still win the election of `term`: it is a candidate in that term, or may become one later.
pub(super) fn may_win(facts: &Facts, crashes: bool, term: u8) -> bool {
    facts.lowest(crashes).0 < term || (facts.term == term && facts.role == Role::Candidate)
}

#[derive(Copy, Clone, PartialEq, Eq, Debug)]
enum Kind {
    VoteRequest,
    Request,
    VoteResponse,
    Answer,
    Word,
    /// Pre-votes, repairs and donations. The search never drops them as having no effect.
    Other,
}

impl Address {
    /// Extracts the sender, receiver, term and kind of `envelope`.
    pub(super) fn of(envelope: &Envelope) -> Address {
        let place = |id: u64| usize::try_from(id - 1).expect("ids are small here");
        Address {
            from: place(envelope.from.get()),
            to: place(envelope.to.get()),
            term: u8::try_from(envelope.term.0).expect("terms are bounded"),
            kind: match &envelope.message {
                Message::VoteRequest { .. } => Kind::VoteRequest,
                Message::AppendRequest { .. } | Message::SnapshotOffer { .. } | Message::Heartbeat { .. } => {
                    Kind::Request
                }
                Message::VoteResponse { .. } => Kind::VoteResponse,
                Message::AppendResponse { .. }
                | Message::AppendRejected { .. }
                | Message::HeartbeatResponse { .. } => Kind::Answer,
                Message::PreVoteRequest { .. }
                | Message::PreVoteResponse { .. }
                | Message::RepairRequest { .. }
                | Message::RepairResponse { .. }
                | Message::Donation { .. } => Kind::Other,
                Message::TimeoutNow { .. } => Kind::Word,
            },
        }
    }

    /// Whether the message can never have an effect again. `from` and `to` describe its sender and receiver. `crashes` is true if
    /// a crash may still happen. `terms` is the highest term that the search allows.
    pub(super) fn is_dead(&self, from: &Facts, to: &Facts, crashes: bool, terms: u8) -> bool {
        let (lowest, vote) = to.lowest(crashes);
        match self.kind {
            Kind::VoteResponse | Kind::Answer => {
                let stands = to.term == self.term
                    && match to.role {
                        Role::Candidate => true,
                        Role::Leader => self.kind == Kind::Answer,
                        Role::Follower | Role::PreCandidate => false,
                    };
                lowest > self.term || (lowest == self.term && !stands)
            }
            Kind::VoteRequest | Kind::Request => {
                let deaf = from.lowest(crashes).0 == terms
                    && match from.role {
                        Role::Follower => true,
                        Role::Leader => self.kind == Kind::VoteRequest,
                        Role::PreCandidate | Role::Candidate => false,
                    };
                let asker = u8::try_from(self.from + 1).expect("ids are small here");
                let refused = self.kind == Kind::VoteRequest
                    && lowest == self.term
                    && vote.is_some_and(|vote| vote != asker);
                deaf && (lowest > self.term || refused)
            }
            Kind::Word => lowest > self.term || lowest == terms,
            Kind::Other => false,
        }
    }
}
