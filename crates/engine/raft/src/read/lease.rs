//! Lease reads (thesis 6.4.1, ADR 5). While a leader knows that no other node can have been
//! elected, it serves reads without a heartbeat round.
//!
//! In its response to a heartbeat, a follower promises not to vote or campaign for a fixed time,
//! measured by its own clock. The leader measures that time from the moment at which it *sent* the
//! heartbeat. The follower received the heartbeat later, so the promise really ends later. While
//! the promises of a quorum last, no candidate can win, so the leader knows the newest commit
//! index.
//!
//! Unlike the rest of Raft, this relies on bounded clock drift. It also needs three more rules:
//! - Clocks run at different speeds. The leader assumes that the follower's clock runs as fast as
//!   allowed, and shortens the lease accordingly.
//! - A node forgets its promises when it restarts. So after a start, it does not vote for the full
//!   length of a promise.
//! - A leader that asks a peer to take over releases the voters from their promises. After that,
//!   only promises for later heartbeat rounds count.
//!
//! The leader checks its lease against the time in [`crate::ready::Input::Clock`]. This time is
//! taken after a read request arrives and before the response leaves. So the read is linearizable
//! even if the process is suspended after the check.

use std::collections::VecDeque;

use crate::event::RaftEvent;
use crate::raft::Raft;
use crate::role::{Leader, RoleState};
use crate::types::message::CampaignReason;
use crate::types::{NodeId, Term};

/// The follower's side: promises that forbid it to vote.
#[derive(Copy, Clone, PartialEq, Eq, Hash, Debug, Default)]
pub(crate) struct LeasePromises {
    /// The monotonic clock at the start of the turn. Invariant: never decreases.
    pub(crate) clock_us: Option<u64>,
    /// Until this time the node gives no votes, because it has just started.
    pub(crate) no_vote_until_us: u64,
    /// This node's latest promise to a leader not to vote for another node. It is not kept across a
    /// restart.
    pub(crate) leader: Promise,
}

/// A promise of this node to a leader not to vote for another node for a time.
#[derive(Copy, Clone, PartialEq, Eq, Hash, Debug, Default)]
pub(crate) struct Promise {
    /// The term of the leader that received the promise.
    pub(crate) term: Term,
    /// The newest heartbeat round of the leader that this node has responded to with a promise.
    pub(crate) round: u64,
    /// The end of the promise by this node's clock, in microseconds.
    pub(crate) until_us: u64,
}

/// The leader's side: the send times of heartbeat rounds, from which the lease is measured. Each
/// peer's promise is in its `Progress`.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub(crate) struct Lease {
    /// Pairs of a heartbeat round and its send time, by the leader's clock in microseconds. A round
    /// that is not recorded uses the send time of the last recorded round before it. Invariant:
    /// rounds and times rise.
    pub(crate) rounds: VecDeque<(u64, u64)>,
}

impl Lease {
    /// Records the send time of heartbeat `round`. To bound memory, a round that closely follows
    /// the last recorded round is skipped.
    pub(crate) fn on_round(&mut self, round: u64, now_us: u64, promise_us: u64) {
        while self
            .rounds
            .front()
            .is_some_and(|(_, sent_us)| sent_us.saturating_add(promise_us) < now_us)
        {
            self.rounds.pop_front();
        }
        let apart_us = promise_us / MAX_RECORDED_ROUNDS;
        if self.rounds.back().is_none_or(|(_, sent_us)| sent_us.saturating_add(apart_us) < now_us) {
            self.rounds.push_back((round, now_us));
        }
        assert!(
            self.rounds.len() as u64 <= MAX_RECORDED_ROUNDS + 1,
            "the number of recorded rounds is bounded"
        );
    }

    /// A lower bound for the send time of heartbeat `round`, in microseconds, if one is known.
    pub(crate) fn sent_us(&self, round: u64) -> Option<u64> {
        self.rounds
            .iter()
            .rev()
            .find(|(recorded, _)| *recorded <= round)
            .map(|(_, sent_us)| *sent_us)
    }
}

/// The limit on how many heartbeat send times the leader records during the length of one lease
/// promise.
const MAX_RECORDED_ROUNDS: u64 = 32;

impl Leader {
    /// Discards all promises, because the `TimeoutNow` that is about to be sent releases the voters
    /// from them. This holds even if the transfer fails, since the message may still arrive late.
    /// Later heartbeat rounds earn a new lease.
    pub(crate) fn revoke_lease(&mut self) {
        // Without their send times, late responses to earlier rounds cannot renew the lease.
        self.lease.rounds.clear();
        self.peers.values_mut().for_each(|peer| peer.promised_until_us = 0);
    }
}

impl Raft {
    /// Records the monotonic clock at the beginning of a turn.
    pub(crate) fn on_clock(&mut self, monotonic_us: u64) {
        assert!(
            self.lease_promises.clock_us <= Some(monotonic_us),
            "the monotonic clock never decreases"
        );
        if self.lease_promises.clock_us.is_none() {
            // The node has just started and has forgotten its lease promises. An old promise may
            // still be valid, so the node waits for the duration of one promise before it votes.
            self.lease_promises.no_vote_until_us = monotonic_us.saturating_add(self.promise_us());
        }
        self.lease_promises.clock_us = Some(monotonic_us);
    }

    /// The length of this node's promises in microseconds; 0 without leases.
    pub(crate) fn promise_us(&self) -> u64 {
        self.config.lease.map_or(0, |lease| lease.promise_us)
    }

    /// Promises the leader, in response to heartbeat `round`, not to vote for another node. Returns
    /// the length of the promise in microseconds.
    pub(crate) fn grant_lease_promise(&mut self, round: u64) -> u64 {
        let (Some(now_us), promise_us) = (self.lease_promises.clock_us, self.promise_us()) else {
            return 0;
        };
        let before = self.lease_promises.leader;
        assert!(before.term <= self.hard_state.term, "no lease promise is for a future term");
        let (term, round) = (self.hard_state.term, round).max((before.term, before.round));
        self.lease_promises.leader =
            Promise { term, round, until_us: now_us.saturating_add(promise_us) };
        promise_us
    }

    /// Whether this node must not vote because it has just started. Before the restart, it may have
    /// promised a leader not to vote for a while.
    pub(crate) fn withholds_votes_after_start(&self) -> bool {
        if self.config.lease.is_none() {
            return false;
        }
        self.lease_promises
            .clock_us
            .is_none_or(|now_us| now_us < self.lease_promises.no_vote_until_us)
    }

    /// Whether a lease promise forbids this node to vote or campaign in `term`.
    pub(crate) fn withholds_vote(&self, term: Term, reason: CampaignReason) -> bool {
        if self.config.lease.is_none() {
            return false;
        }
        let Some(now_us) = self.lease_promises.clock_us else { return true };
        if self.withholds_votes_after_start() {
            return true;
        }
        let promise = self.lease_promises.leader;
        let is_released = match reason {
            CampaignReason::ElectionTimeout | CampaignReason::Operator => false,
            // The previous leader asked for this election. This cancels the lease promises that
            // this node gave to that leader in heartbeat rounds up to `round`. It also cancels all
            // promises to leaders of earlier terms.
            CampaignReason::Transfer { round } => {
                (promise.term, promise.round) <= (Term(term.0.saturating_sub(1)), round)
            }
        };
        now_us < promise.until_us && !is_released
    }

    /// Reports that this node did not vote for `from` because of a lease promise.
    pub(crate) fn emit_vote_withheld(&mut self, from: NodeId) {
        let after_start = self
            .lease_promises
            .clock_us
            .is_none_or(|now_us| now_us < self.lease_promises.no_vote_until_us);
        self.out.events.push(RaftEvent::VoteWithheld { from, after_start });
    }

    /// Extends the leader's read lease. In its response to heartbeat `round`, a peer has promised
    /// not to vote for `promise_us` microseconds.
    pub(crate) fn on_lease_promise(&mut self, from: NodeId, round: u64, promise_us: u64) {
        let Some(lease) = self.config.lease else { return };
        let leader = self.role.expect_leader_mut();
        let (Some(sent_us), Some(progress)) =
            (leader.lease.sent_us(round), leader.peers.get_mut(&from))
        else {
            return;
        };
        let us = lease.lease_us(promise_us);
        progress.promised_until_us = progress.promised_until_us.max(sent_us.saturating_add(us));
    }

    /// The end of the lease by this node's clock, in microseconds; `None` without a valid lease.
    /// The lease lasts while a quorum has promised not to vote. The leader always counts in that
    /// quorum, because it cannot vote for another node without stepping down.
    pub(crate) fn lease_until_us(&self) -> Option<u64> {
        let RoleState::Leader(leader) = &self.role else { return None };
        let now_us = self.lease_promises.clock_us.filter(|_| self.config.lease.is_some())?;
        // During a transfer another node may be elected at any moment.
        if leader.transfer.is_some_and(|transfer| transfer.has_started) {
            return None;
        }
        let until_us = self
            .quorum_reached(leader, &self.membership(), u64::MAX, |peer| peer.promised_until_us);
        Some(until_us).filter(|until_us| *until_us > now_us)
    }

    /// The remaining time of the lease in microseconds, as of this turn; `None` without a lease.
    pub fn lease_left_us(&self) -> Option<u64> {
        let now_us = self.lease_promises.clock_us?;
        self.lease_until_us().map(|until_us| until_us.saturating_sub(now_us))
    }
}
