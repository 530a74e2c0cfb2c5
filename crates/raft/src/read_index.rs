//! Linearizable reads without a log entry (thesis 6.4).
//!
//! A read takes the present commit index and waits until a quorum has answered a heartbeat round that began after the read arrived. Only
//! then is it certain that no newer leader had committed anything before the read began. All reads of a turn share a round. A leader that
//! has not committed an entry of its own term does not know the newest commit index yet, so its reads wait.

use std::collections::VecDeque;

use crate::types::Index;

/// Reads that wait at the leader.
#[derive(Clone, Default, PartialEq, Eq, Hash, Debug)]
pub(crate) struct Reads {
    /// Reads that wait for a round to begin, oldest first.
    pub(crate) held: Vec<u64>,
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

impl Reads {
    /// Queues a new read, which waits for the next heartbeat round.
    pub(crate) fn hold(&mut self, ticket: u64) {
        self.held.push(ticket);
        self.len += 1;
    }

    /// Removes the reads that are not yet assigned to a heartbeat round, and returns their tickets.
    pub(crate) fn take_held(&mut self) -> Vec<u64> {
        assert!(self.held.len() <= self.len, "no read is served twice");
        self.len -= self.held.len();
        std::mem::take(&mut self.held)
    }

    /// Assigns all queued reads to the new heartbeat round `round`, with the commit index `index` as their read index.
    pub(crate) fn begin_round(&mut self, round: u64, index: Index) {
        assert!(self.rounds.back().is_none_or(|newest| newest.round < round), "rounds only rise");
        assert!(self.rounds.back().is_none_or(|newest| newest.index <= index), "commit indices never fall");
        self.rounds.push_back(ReadRound { round, index, tickets: std::mem::take(&mut self.held) });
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
        tickets.append(&mut self.take_held());
        assert!(self.len == 0, "every read is answered once");
        tickets
    }
}
