//! Dead messages: messages in flight that can never have an effect again. Removing them does not change which states are reachable.
//!
//! The model checker treats a dead message as lost, so it merges states that differ only by dead messages. The rules below use two definitions:
//!
//! - The *lowest term* of a node is the term on its disk if a crash is still possible, and otherwise its current term. The lowest term never
//!   decreases, so a dead message stays dead.
//! - The *final term* is the highest term that the model checker allows.
//!
//! The rules:
//!
//! 1. *A response* (to a vote request, an append or a heartbeat) affects only a candidate or leader of its term, or a node in a lower term. So a
//!    response is dead if its term is below the receiver's lowest term. If the two terms are equal, the response is dead unless the receiver is
//!    candidate or leader in that term. The reason is that a new candidacy uses a higher term. A leader ignores vote responses, so a vote response of
//!    the leader's lowest term is dead too.
//!
//! 2. *A request* is dead if both of these conditions hold:
//!    - The receiver only refuses the request and changes nothing. This holds if the request's term is below the receiver's lowest term. It also
//!      holds for a vote request if the receiver has voted for another node in that term.
//!    - The refusal is dead by rule 1. This holds if the sender is a follower whose lowest term is the final term. For a vote request, it also holds
//!      if the sender is now a leader whose lowest term is the final term.
//!
//! 3. *`TimeoutNow`* starts an election only in its own term. A node in a lower term learns the term from the message, and a node in a higher term
//!    ignores the message. So the message is dead if its term is below the receiver's lowest term. It is also dead if the receiver's lowest term is
//!    the final term, because the receiver may start no further election.
//!
//! 4. *The leader of a term* is recorded, to check that each term has only one leader. The model checker forgets this leader when no node can win the
//!    term any more: no node is a candidate in the term, and no node can be in a lower term again.
//!
//! A test checks these rules against the Raft core, in all states of small clusters: a dead message must change nothing, and the response to it must
//! be dead. The rules can be disabled for a run of the model checker.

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
    /// Pre-vote, repair and donation messages. The model checker assumes that these messages can always have an effect.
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
