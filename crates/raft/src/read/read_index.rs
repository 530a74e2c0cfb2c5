//! Linearizable reads without a log entry (thesis 6.4).
//!
//! A read takes the present commit index and waits until a quorum has answered a heartbeat round that began after the read arrived. Only
//! then is it certain that no newer leader had committed anything before the read began. All reads of a turn share a round. A leader that
//! has not committed an entry of its own term does not know the newest commit index yet, so its reads wait.

use std::collections::VecDeque;

use crate::raft::Raft;
use crate::ready::Refusal;
use crate::replication::progress::Progress;
use crate::role::RoleState;
use crate::types::Index;

/// Reads that wait at the leader.
#[derive(Clone, Default, PartialEq, Eq, Hash, Debug)]
pub(crate) struct ReadQueue {
    /// Reads that wait for a round to begin, oldest first.
    pub(crate) queued: Vec<u64>,
    /// Reads that wait for the answers to a round. Invariant: rounds rise strictly, indices never fall.
    pub(crate) rounds: VecDeque<ReadRound>,
    /// The number of waiting reads.
    pub(crate) len: usize,
}

/// The reads of one heartbeat round.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) struct ReadRound {
    /// The number of the heartbeat round that the reads wait for.
    pub(crate) round: u64,
    /// The commit index when the round began.
    pub(crate) index: Index,
    /// The tickets of the reads.
    pub(crate) tickets: Vec<u64>,
}

impl ReadQueue {
    /// Queues a new read, which waits for the next heartbeat round.
    pub(crate) fn enqueue(&mut self, ticket: u64) {
        self.queued.push(ticket);
        self.len += 1;
    }

    /// Removes the reads that are not yet assigned to a heartbeat round, and returns their tickets.
    pub(crate) fn take_queued(&mut self) -> Vec<u64> {
        assert!(self.queued.len() <= self.len, "no read is served twice");
        self.len -= self.queued.len();
        std::mem::take(&mut self.queued)
    }

    /// Assigns all queued reads to the new heartbeat round `round`, with the commit index `index` as their read index.
    pub(crate) fn begin_round(&mut self, round: u64, index: Index) {
        assert!(self.rounds.back().is_none_or(|newest| newest.round < round), "rounds only rise");
        assert!(self.rounds.back().is_none_or(|newest| newest.index <= index), "commit indices never fall");
        self.rounds.push_back(ReadRound { round, index, tickets: std::mem::take(&mut self.queued) });
    }

    /// Removes the reads that wait for heartbeat rounds up to `confirmed`, and returns the ticket and the read index of each.
    pub(crate) fn confirm(&mut self, confirmed: u64) -> Vec<(u64, Index)> {
        let count = self.rounds.partition_point(|read| read.round <= confirmed);
        let rounds = self.rounds.drain(..count);
        let of_round =
            |ReadRound { index, tickets, .. }| tickets.into_iter().map(move |ticket| (ticket, index));
        let served: Vec<(u64, Index)> = rounds.flat_map(of_round).collect();
        assert!(served.len() <= self.len, "no read is served twice");
        self.len -= served.len();
        served
    }

    /// Takes all waiting reads, which must be refused because this node no longer leads.
    pub(crate) fn drain(&mut self) -> Vec<u64> {
        let mut tickets: Vec<u64> = self.confirm(u64::MAX).into_iter().map(|(ticket, _)| ticket).collect();
        tickets.append(&mut self.take_queued());
        assert!(self.len == 0, "every read is answered once");
        tickets
    }
}

impl Raft {
    /// Queues a linearizable read. At the end of the turn the leader answers it by its lease, or starts a heartbeat round to confirm it.
    pub(crate) fn on_read_index(&mut self, ticket: u64) {
        let leader_known = self.leader();
        let RoleState::Leader(leader) = &mut self.role else {
            self.out.refused.push((ticket, Refusal::NotLeader { leader: leader_known }));
            return;
        };
        if leader.reads.len >= self.config.max_reads_len {
            self.out.refused.push((ticket, Refusal::Overloaded));
        } else {
            leader.reads.enqueue(ticket);
        }
    }

    /// Answers the reads of this turn if there is a lease, and otherwise begins a heartbeat round for them. In both cases the reads wait until the
    /// no-op of this term is committed: only then does the leader know the newest commit index (thesis 6.4).
    pub(crate) fn begin_read_round(&mut self) {
        let RoleState::Leader(leader) = &mut self.role else { return };
        let knows_commit = self.commit >= leader.term_start_index;
        if leader.reads.queued.is_empty() || !knows_commit {
            return;
        }
        assert!(self.log.term_at(self.commit) == Some(self.hard_state.term), "reads open with an own entry");
        let has_lease = self.lease_until_us().is_some();
        let leader = self.role.expect_leader_mut();
        if has_lease {
            let queued = leader.reads.take_queued();
            self.out.lease_reads.extend(queued.into_iter().map(|ticket| (ticket, self.commit)));
            self.set_read_timestamp();
            return;
        }
        leader.reads.begin_round(leader.round + 1, self.commit);
        self.broadcast_heartbeat();
        self.serve_reads();
    }

    /// Answers the reads whose round a quorum has confirmed. The leader counts as one of the quorum.
    pub(crate) fn serve_reads(&mut self) {
        let membership = self.membership();
        let confirmed = |peer: &Progress| if peer.rollback.is_none() { peer.confirmed_round } else { 0 };
        let round = self.quorum_reached(self.role.expect_leader(), &membership, u64::MAX, confirmed);
        self.out.reads.extend(self.role.expect_leader_mut().reads.confirm(round));
        self.set_read_timestamp();
    }

    /// Sets the timestamp for the reads answered in this turn: the timestamp that a new entry would get now.
    fn set_read_timestamp(&mut self) {
        self.out.read_ms = self.entry_timestamp(self.role.expect_leader(), self.wall_ms);
    }
}
