//! The messages between nodes.
//!
//! Messages are one-way, so each RPC of the thesis becomes a request and a response:
//!
//! | thesis | here |
//! |---|---|
//! | RequestVote | [`Message::VoteRequest`], preceded by [`Message::PreVoteRequest`] |
//! | AppendEntries | [`Message::AppendRequest`] |
//! | AppendEntries without entries | [`Message::Heartbeat`] |
//! | InstallSnapshot | [`Message::SnapshotOffer`] |
//! | TimeoutNow | [`Message::TimeoutNow`] |
//!
//! The network may drop, delay, duplicate and reorder them.

use crate::types::entry::Entry;
use crate::types::level::Level;
use crate::types::{EntryId, Index, NodeId, Term};

/// A message with its sender, receiver and term.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Envelope {
    /// The node that sends the message.
    pub from: NodeId,
    /// The node that receives the message.
    pub to: NodeId,
    /// The sender's term. For pre-vote requests and granted pre-votes, the term that the candidate
    /// would campaign in.
    pub term: Term,
    /// The Raft message that the envelope carries.
    pub message: Message,
}

impl Envelope {
    /// Merges `next` into this message if both acknowledge entries to the same leader in the same
    /// term: the higher index implies the lower one. Returns true if it did. Then `next` need not
    /// be sent.
    pub fn merge(&mut self, next: &Envelope) -> bool {
        if let Message::AppendResponse { matched } = &mut self.message
            && let Message::AppendResponse { matched: further } = next.message
            && (self.to, self.term) == (next.to, next.term)
        {
            *matched = further.max(*matched);
            return true;
        }
        false
    }
}

/// A node's report on how suitable it is as leader, sent in each heartbeat response.
#[derive(Copy, Clone, PartialEq, Eq, Hash, Debug)]
pub struct PeerHealth {
    /// The [priority](crate::config::Config::priority) of the peer, or 0 if its last attempt to lead
    /// has failed.
    pub priority: u8,
    /// The write latency of the peer's disk, in ticks: the mean of recent writes. If the current
    /// write has already taken longer, this is its duration so far.
    pub disk_ticks: u32,
    /// Whether the peer recently gave up leadership because its disk was too slow or its entries
    /// did not reach the followers, or avoids it because its state machine's storage is damaged.
    pub in_cooldown: bool,
    /// The peer can acknowledge no more entries for now: its disk or its in-memory window is full,
    /// or it has lost data.
    pub full: bool,
    /// Whether the peer may vote now, for itself or for another node. If leases are on, this is
    /// false for a while after each start, because the peer may have forgotten a promise not to
    /// vote.
    pub may_vote: bool,
    /// The last entry that the peer's state machine has applied.
    pub applied: Index,
}

impl Default for PeerHealth {
    /// A healthy node with the default priority.
    fn default() -> PeerHealth {
        PeerHealth {
            priority: crate::config::MAX_PRIORITY,
            disk_ticks: 0,
            in_cooldown: false,
            full: false,
            may_vote: true,
            applied: Index(0),
        }
    }
}

/// The leader's acknowledgement of a peer's report that it was [rolled
/// back](crate::entry::HardState::rolled_back).
#[derive(Copy, Clone, PartialEq, Eq, Hash, Debug)]
pub struct Rollback {
    /// The nonzero random id from the peer's report. Lets the peer ignore acknowledgements of
    /// earlier reports.
    pub id: u64,
    /// The first entry that the leader appends after the report. The peer counts in quorums again
    /// once it holds this entry and knows that it is committed.
    pub rejoin_at: EntryId,
}

/// The content of an [`Envelope`].
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum Message {
    /// Pre-candidate to voters: "would you vote for me in this term?" Changes nothing at the
    /// receiver (thesis 9.6).
    PreVoteRequest {
        /// The last entry of the candidate's log.
        last: EntryId,
        /// Whether sender and receiver are the only two voters. The receiver may then vote even if
        /// it was rolled back.
        two_voters: bool,
    },
    /// Voter to pre-candidate: the response to a `PreVoteRequest`.
    PreVoteResponse {
        /// Whether the voter would vote for the pre-candidate. A refusal carries the voter's own
        /// term.
        granted: bool,
    },
    /// Candidate to voters: "vote for me" (thesis 3.4, 3.6.1).
    VoteRequest {
        /// The last entry of the candidate's log.
        last: EntryId,
        /// Why the candidate started the election. This decides whether voters that hear a leader
        /// consider the request.
        reason: CampaignReason,
        /// Whether sender and receiver are the only two voters. The receiver may then vote even if
        /// it was rolled back.
        two_voters: bool,
    },
    /// Voter to candidate: the response to a `VoteRequest`. A granted vote is sent only after it is
    /// durable.
    VoteResponse {
        /// Whether the vote was given.
        granted: bool,
        /// The voter's wall clock in milliseconds since the Unix epoch; 0 if the voter does not
        /// know it.
        wall_ms: u64,
        /// The voter's [steady time](crate::Raft::steady_ms); 0 if it has none. A candidate that
        /// was restarted during a leap of the wall clocks learns of the leap from it.
        steady_ms: u64,
    },
    /// Voter to pre-candidate or candidate, instead of a refusal: the entries that the candidate is
    /// missing. It appends them and campaigns again.
    VoteCatchUp {
        /// The id of the candidate's last entry. The voter's log also contains this entry.
        prev: EntryId,
        /// Consecutive entries; the first has index `prev.index + 1`.
        entries: Vec<Entry>,
    },
    /// Leader to peer: entries that follow `prev`, or a probe without entries (thesis 3.5).
    AppendRequest {
        /// The entry that directly precedes `entries` in the leader's log.
        prev: EntryId,
        /// Consecutive entries; the first has index `prev.index + 1`.
        entries: Vec<Entry>,
        /// The leader's commit index. The receiver commits up to min(this, last entry that this
        /// request covers).
        commit: Index,
    },
    /// Leader to peer: the peer needs compacted entries (thesis 5.1). It fetches the snapshot
    /// outside of this protocol, and sends an `AppendResponse` once it has installed it.
    SnapshotOffer {
        /// The last entry that the snapshot covers.
        last: EntryId,
        /// The last entry that the leader has compacted. A peer that has committed it needs no
        /// snapshot, and responds immediately.
        base: Index,
    },
    /// Peer to leader: all entries up to `matched` are on the peer's disk and equal to the leader's
    /// log. Sent only once these entries are durable.
    AppendResponse {
        /// The index up to which the peer's log is durable and known to equal the leader's.
        matched: Index,
    },
    /// Peer to leader: the consistency check failed, because `prev` is not in the peer's log
    /// (thesis 3.5).
    AppendRejected {
        /// The index of `prev` in the rejected request, so that the leader can recognize a stale
        /// rejection.
        prev: Index,
        /// The last entry at which the two logs may still agree. To find it, the peer searches its
        /// log backwards from index `prev`. It skips entries with a higher term than the leader's
        /// entry at `prev`.
        hint: EntryId,
    },
    /// Leader to peer, periodically and for reads: asserts leadership (thesis 3.4, 6.4).
    Heartbeat {
        /// The leader's commit index, capped at the last entry that the receiver has acknowledged.
        /// The receiver's later entries may come from a deposed leader, and must not be committed.
        commit: Index,
        /// The number of this heartbeat round within the term. The response repeats it, so that a
        /// late response does not confirm a later read.
        round: u64,
        /// Whether the peer should promise not to vote for a while (thesis 6.4.1). False during a
        /// leadership transfer.
        requests_lease: bool,
        /// The last entry that the peer has acknowledged in this term, or [`EntryId::ZERO`]. If the
        /// peer does not hold this entry, it has lost it.
        last_acked: EntryId,
        /// The MAC from the peer's heartbeat responses in this term, or 0 before the first. It
        /// proves to a rolled back peer that it once responded to this leader.
        mac: u64,
        /// Set while the leader knows the peer to be rolled back.
        rollback: Option<Rollback>,
        /// The leader's [steady time](crate::Raft::steady_ms); 0 if it has none.
        steady_ms: u64,
    },
    /// Peer to leader: the response to a `Heartbeat`. It does not wait for a disk write, unless the
    /// peer is rolled back.
    HeartbeatResponse {
        /// The round being acknowledged, or 0 for none, for example because the heartbeat had a
        /// stale term.
        round: u64,
        /// The peer's report on whether it could take over leadership, including its priority and
        /// its disk speed.
        health: PeerHealth,
        /// The peer's wall clock in milliseconds since the Unix epoch; 0 if the peer does not know
        /// it.
        wall_ms: u64,
        /// The highest feature level that the peer's binary supports. All fields of the `Level` are
        /// 0 if the peer does not report a level.
        features: Level,
        /// For this many microseconds of its own clock, counted from the arrival of the heartbeat,
        /// the peer votes for no other node, not even after a crash (thesis 6.4.1). 0 if the peer
        /// promises nothing.
        promise_us: u64,
        /// A random id if the peer is rolled back, otherwise 0. The peer persists its `rolled_back`
        /// flag before it reports this.
        rollback_id: u64,
        /// A [MAC](crate::mac) of the term, which the leader echoes in its heartbeats.
        mac: u64,
    },
    /// Asks a peer for entries that are damaged on the sender's disk. The sender repeats the
    /// request periodically. The receiver responds regardless of its current term, because an
    /// `EntryId` always names the same entry.
    RepairRequest {
        /// The ids of the lost entries, ascending; at most 256.
        wanted: Vec<EntryId>,
        /// `Some` if the sender has lost its snapshot. The value is the last entry that the sender
        /// has compacted. The sender needs a new snapshot that covers this entry.
        lost_snapshot: Option<EntryId>,
    },
    /// Peer to damaged node: the response to a `RepairRequest`, valid in every term. The receiver
    /// ignores entries that it does not need.
    RepairResponse {
        /// Those of the wanted entries that are intact at the sender, as many as fit into a
        /// message.
        entries: Vec<Entry>,
        /// Offers the sender's snapshot in place of requested entries that the sender cannot send.
        /// The value is the last entry that the snapshot covers, or [`EntryId::ZERO`] if no
        /// snapshot is offered.
        snapshot: EntryId,
    },
    /// Leader to its up-to-date successor: start an election now (thesis 3.10).
    TimeoutNow {
        /// The leader's newest heartbeat round when it sent `TimeoutNow`. Voters are released from
        /// the lease promises of this and earlier rounds. Promises for later rounds stay valid.
        round: u64,
    },
}

impl Message {
    /// Whether this message must wait for a disk write, because it confirms the sender's vote,
    /// entries or `rolled_back` flag.
    pub(crate) fn requires_sync(&self) -> bool {
        match self {
            Message::VoteRequest { .. }
            | Message::VoteResponse { granted: true, .. }
            | Message::AppendResponse { .. } => true,
            Message::HeartbeatResponse { rollback_id, .. } => *rollback_id > 0,
            Message::PreVoteRequest { .. }
            | Message::PreVoteResponse { .. }
            | Message::VoteResponse { granted: false, .. }
            | Message::VoteCatchUp { .. }
            | Message::AppendRequest { .. }
            | Message::SnapshotOffer { .. }
            | Message::AppendRejected { .. }
            | Message::Heartbeat { .. }
            | Message::RepairRequest { .. }
            | Message::RepairResponse { .. }
            | Message::TimeoutNow { .. } => false,
        }
    }
}

/// Why a node started an election.
#[derive(Copy, Clone, PartialEq, Eq, Hash, Debug)]
pub enum CampaignReason {
    /// The candidate has not heard from a leader for an election timeout. If a voter still hears
    /// from a leader, that voter refuses its vote and does not adopt the candidate's term (thesis
    /// 4.2.3).
    ElectionTimeout,
    /// An operator requested the election. Voters consider the request even if a leader is alive,
    /// unless a lease promise forbids it.
    Operator,
    /// The leader of the previous term requested the election, to transfer its leadership (thesis
    /// 3.10).
    Transfer {
        /// The old leader's heartbeat round at the transfer. Voters are released from the lease
        /// promises of this and earlier rounds.
        round: u64,
    },
}

#[cfg(test)]
mod tests {
    use super::{Envelope, Message};
    use crate::types::{Index, NodeId, Term};

    fn acknowledgement(to: u64, term: u64, matched: u64) -> Envelope {
        let message = Message::AppendResponse { matched: Index(matched) };
        Envelope { from: NodeId::new(1), to: NodeId::new(to), term: Term(term), message }
    }

    /// After a merge across terms, a node would acknowledge entries of a new leader to a deposed
    /// leader.
    #[test]
    fn only_acknowledgements_to_one_leader_in_one_term_are_merged() {
        let mut kept = acknowledgement(2, 5, 10);
        assert!(kept.merge(&acknowledgement(2, 5, 20)) && kept.merge(&acknowledgement(2, 5, 15)));
        let mut other =
            Envelope { message: Message::PreVoteResponse { granted: true }, ..kept.clone() };
        assert!(!other.merge(&kept));
        for next in [acknowledgement(3, 5, 30), acknowledgement(2, 6, 30), other] {
            assert!(!kept.merge(&next), "{next:?}");
        }
        assert_eq!(kept, acknowledgement(2, 5, 20));
    }
}
