//! Linearizable reads (thesis 6.4). A node asks the leader for a read index, waits until the
//! applier has received all entries up to it, and then runs the read. All reads of one turn share a
//! single request.
//!
//! `pending` holds the reads in flight.

pub(crate) mod pending;

use quorate_raft::ready;
use quorate_raft::types::Index;

use crate::effect::Effect;
use crate::error::ReadError;
use crate::input::Ticket;
use crate::pending::Origin;
use crate::read::pending::Read;
use crate::replica::Replica;
use crate::wire::{ForwardResponse, PeerMessage};

impl Replica {
    /// A local caller wants to read, or a peer asks this node as the leader for the read index.
    pub(crate) fn on_read(&mut self, origin: Origin) {
        if self.is_removed() || (origin.is_peer() && !self.leads_since_last_turn()) {
            return self.reject_read(origin, ReadError::Removed);
        }
        if self.reads.len(origin.is_peer()) >= self.config.max_reads_len {
            return self.reject_read(origin, ReadError::Overloaded);
        }
        let deadline = if origin.is_peer() { u64::MAX } else { self.tick + self.config.read_timeout_ticks };
        self.reads.push(Read { origin, deadline, time_ms: 0 });
    }

    /// Refuses a read. A peer gets `NotLeader` instead of `error`, because the peer retries the read itself.
    pub(crate) fn reject_read(&mut self, origin: Origin, error: ReadError) {
        match origin {
            Origin::Peer(peer, ticket) => self.respond(peer, ticket, ForwardResponse::NotLeader),
            Origin::Local(ticket) => {
                self.metrics.reads_rejected += 1;
                self.effects.push(Effect::RejectRead { ticket, error });
            }
            Origin::Node => unreachable!("only callers read"),
        }
    }

    /// Schedules read requests to be sent again in this turn: the overdue requests, or every unanswered request if `all` is set.
    pub(crate) fn resend_read_requests(&mut self, all: bool) {
        for number in self.reads.stale(if all { u64::MAX } else { self.tick }) {
            self.on_read_rejected(number, self.tick);
        }
    }

    /// Sends one read request for all reads of this turn: to the local Raft core if this node leads, otherwise to the leader.
    pub(crate) fn send_read_request(&mut self) {
        let Some(leader) = self.raft.leader().filter(|_| self.reads.wants_request(self.tick)) else { return };
        let number = self.next_number();
        self.reads.start_request(number, leader, self.tick + self.config.forward_retry_ticks);
        if leader == self.raft.node() {
            self.raft.step(ready::Input::ReadIndex { ticket: number });
        } else {
            self.send(leader, PeerMessage::ForwardRead { ticket: Ticket(number) });
        }
    }

    /// Handles the read index for read request `number`: local reads now wait for the applier, and waiting peers get the index. Returns how many
    /// reads, local and of peers, shared the request.
    pub(crate) fn on_read_index(&mut self, number: u64, index: Index, time_ms: u64) -> u64 {
        let (peers, len) = self.reads.end(number, Some((index, time_ms)));
        for (peer, ticket) in peers {
            self.respond(peer, ticket, ForwardResponse::ReadIndex { index, time_ms });
        }
        len as u64
    }

    /// Handles the refusal of the read index request `number`, which several reads may share. Reads of local callers are retried at tick `not_before`
    /// or later. Reads of peers get the answer `NotLeader`.
    pub(crate) fn on_read_rejected(&mut self, number: u64, not_before: u64) {
        let (peers, len) = self.reads.end(number, None);
        if len > peers.len() {
            self.reads.not_before = not_before;
        }
        for (peer, ticket) in peers {
            self.respond(peer, ticket, ForwardResponse::NotLeader);
        }
    }

    /// Serves each read once all entries up to its read index were handed to the applier. Its `Effect::Read` follows the batches with those entries.
    pub(crate) fn serve_reads(&mut self) {
        let dispatched = self.apply.dispatched;
        while let Some((index, reads)) = self.reads.next_served(dispatched) {
            assert!(index <= dispatched, "no read is served before its index is handed to the applier");
            for read in reads {
                let Origin::Local(ticket) = read.origin else { unreachable!("peers read themselves") };
                self.metrics.reads_served += 1;
                self.effects.push(Effect::Read { ticket, index, time_ms: read.time_ms });
            }
        }
    }

    /// Immediately refuses the reads that need new log entries, if this node has a full disk or was removed. Such a node receives no new entries, so
    /// these reads would only time out.
    pub(crate) fn reject_starved_reads(&mut self) {
        if self.reads.len(false) == 0 {
            return;
        }
        let (last, leaderless) = (self.raft.status().persisted, self.raft.leader().is_none());
        let error = if leaderless && self.is_removed() {
            // This node was removed, so the leader will not answer its requests for a read index. Cancel these requests, so that the code below
            // refuses the reads that wait for them.
            self.resend_read_requests(true);
            ReadError::Removed
        } else if self.raft.is_paused() {
            ReadError::DiskFull
        } else {
            return;
        };
        for read in self.reads.take_starved(last, leaderless) {
            self.reject_read(read.origin, error.clone());
        }
    }
}
