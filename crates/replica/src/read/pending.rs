//! Linearizable reads on any node (thesis 6.4): ask the leader for the read index, wait until all entries up to it were handed to the applier,
//! then read. All reads of a turn share one read request.

use std::collections::BTreeMap;

use quorate_raft::types::{Index, NodeId};

use crate::input::Ticket;
use crate::pending::Origin;

/// The unanswered reads: those of local callers, and the read requests of peers to this leader.
///
/// Invariant: a read is confirmed only by a read request that was sent after the read arrived. The numbers of read requests are never used twice,
/// not even after a restart, so a late answer never confirms a newer read.
#[derive(Debug, Default)]
pub(crate) struct Reads {
    /// The reads for which this node must still ask the leader for a read index.
    waiting: Vec<Read>,
    /// No read request is sent before this tick, because the last one was refused. 0 after a change of the leader.
    pub(crate) not_before: u64,
    /// The unanswered read requests, by number. Invariant: a request with a higher number never has an earlier `resend_at`.
    requests: BTreeMap<u64, ReadRequest>,
    /// Local reads with a read index. They wait for the applier.
    confirmed: BTreeMap<Index, Vec<Read>>,
    /// The number of unanswered reads: `[from local callers, from peers]`.
    lens: [usize; 2],
    /// No read reaches its timeout before this tick.
    expiry: u64,
}

#[derive(Copy, Clone, Debug)]
pub(crate) struct Read {
    pub(crate) origin: Origin,
    /// The tick at which the read times out. `u64::MAX` for a read of a peer, which has its own timeout.
    pub(crate) deadline: u64,
    /// The time of the read, on the clock that gives entries their timestamps, in milliseconds since 1970; 0 until the leader confirms the read.
    pub(crate) time_ms: u64,
}

/// One read request, for all reads of a turn.
#[derive(Debug)]
struct ReadRequest {
    /// The leader that was asked for the read index. It may be this node.
    leader: NodeId,
    /// The tick at which the read request is repeated if the leader has not answered.
    resend_at: u64,
    reads: Vec<Read>,
}

impl Reads {
    /// The number of unanswered reads: of peers if `of_peers` is set, otherwise of local callers.
    pub(crate) fn len(&self, of_peers: bool) -> usize {
        self.lens[usize::from(of_peers)]
    }

    /// Queues a read.
    ///
    /// After a refused read index request, this node pauses before it sends the next request. A read from a peer ends that pause, because the peer
    /// makes its own pause after a refusal.
    pub(crate) fn push(&mut self, read: Read) {
        let is_first = self.lens == [0, 0];
        self.expiry = if is_first { read.deadline } else { self.expiry.min(read.deadline) };
        self.lens[usize::from(read.origin.is_peer())] += 1;
        if read.origin.is_peer() {
            self.not_before = 0;
        }
        self.waiting.push(read);
    }

    /// Whether a read request must be sent.
    pub(crate) fn wants_request(&self, tick: u64) -> bool {
        !self.waiting.is_empty() && tick >= self.not_before
    }

    /// Starts one read request for all waiting reads. The parameter `leader` is the id of the leader to ask.
    pub(crate) fn start_request(&mut self, number: u64, leader: NodeId, resend_at: u64) {
        let last = self.requests.last_key_value();
        assert!(
            last.is_none_or(|(last, newest)| *last < number && newest.resend_at <= resend_at),
            "read requests are repeated in the order of their numbers"
        );
        let reads = std::mem::take(&mut self.waiting);
        assert!(!reads.is_empty(), "a read request is sent for at least one read");
        self.requests.insert(number, ReadRequest { leader, resend_at, reads });
    }

    /// Ends request `number`, which asked the leader for a read index on behalf of a group of reads.
    ///
    /// - On success, `confirmed` holds the read index and the leader's time. The group's local reads now wait for the applier.
    /// - On failure, `confirmed` is `None`. The group's local reads wait for a new request.
    ///
    /// Returns the peers that need an answer, and the size of the group (0 if the request had already ended).
    pub(crate) fn end(
        &mut self,
        number: u64,
        confirmed: Option<(Index, u64)>,
    ) -> (Vec<(NodeId, Ticket)>, usize) {
        let reads = self.requests.remove(&number).map_or(Vec::new(), |request| request.reads);
        let len = reads.len();
        let (local, time_ms) = match confirmed {
            Some((index, time_ms)) => (self.confirmed.entry(index).or_default(), time_ms),
            None => (&mut self.waiting, 0),
        };
        let mut peers = Vec::new();
        for read in reads {
            match read.origin {
                Origin::Peer(peer, ticket) => peers.push((peer, ticket)),
                Origin::Local(_) | Origin::Node => local.push(Read { time_ms, ..read }),
            }
        }
        self.lens[1] -= peers.len();
        (peers, len)
    }

    /// Returns the ids of the unanswered read requests whose retry is due at or before `tick`.
    pub(crate) fn stale(&self, tick: u64) -> Vec<u64> {
        let due = |(_, request): &(&u64, &ReadRequest)| request.resend_at <= tick;
        self.requests.iter().take_while(due).map(|(number, _)| *number).collect()
    }

    /// Whether read request `number` is open and was sent to `node`.
    pub(crate) fn was_sent_to(&self, number: u64, node: NodeId) -> bool {
        self.requests.get(&number).is_some_and(|request| request.leader == node)
    }

    /// Removes and returns the local reads with the lowest read index, if that index is at most `dispatched`, the last index given to the applier.
    pub(crate) fn next_served(&mut self, dispatched: Index) -> Option<(Index, Vec<Read>)> {
        let first = self.confirmed.first_entry().filter(|first| *first.key() <= dispatched)?;
        self.lens[0] -= first.get().len();
        Some(first.remove_entry())
    }

    /// Removes and returns the reads that this node cannot serve without new log entries. These reads have a read index above `last`, the last persisted index.
    ///
    /// If `leaderless` is set, also removes and returns the reads for which this node must still ask a leader for the read index.
    pub(crate) fn take_starved(&mut self, last: Index, leaderless: bool) -> Vec<Read> {
        let mut refused: Vec<Read> = self.confirmed.split_off(&last.next()).into_values().flatten().collect();
        if leaderless {
            refused.append(&mut self.waiting);
        }
        self.forget(&refused);
        refused
    }

    /// Returns the reads that have reached their timeout, to be refused.
    pub(crate) fn expire(&mut self, tick: u64) -> Vec<Read> {
        if self.lens == [0, 0] || tick < self.expiry {
            return Vec::new();
        }
        let mut expired = Vec::new();
        let mut expiry = u64::MAX;
        let mut keep = |read: &Read| {
            if read.deadline <= tick {
                expired.push(*read);
                return false;
            }
            expiry = expiry.min(read.deadline);
            true
        };
        self.waiting.retain(&mut keep);
        self.requests.values_mut().for_each(|request| request.reads.retain(&mut keep));
        self.confirmed.values_mut().for_each(|reads| reads.retain(&mut keep));
        self.confirmed.retain(|_, reads| !reads.is_empty());
        self.requests.retain(|_, request| !request.reads.is_empty());
        self.expiry = expiry;
        self.forget(&expired);
        expired
    }

    fn forget(&mut self, refused: &[Read]) {
        for read in refused {
            self.lens[usize::from(read.origin.is_peer())] -= 1;
        }
        assert!(self.lens != [0, 0] || self.waiting.is_empty(), "the number of reads is correct");
    }

    /// The next tick after `tick` at which a timeout or a retry is due.
    pub(crate) fn next_tick(&self, tick: u64) -> Option<u64> {
        let expiry = (self.lens != [0, 0]).then_some(self.expiry);
        let pause = (!self.waiting.is_empty() && self.not_before > tick).then_some(self.not_before);
        let resend = self.requests.values().next().map(|oldest| oldest.resend_at);
        [expiry, pause, resend].into_iter().flatten().min()
    }
}
