//! Leadership transfer (thesis 3.10), used before a shutdown or when another node would be a better
//! leader.
//!
//! The leader chooses a healthy voter as its successor. The successor must not be replaying its
//! log, and it and a quorum must be able to vote now. (With leases, a node cannot vote for a while
//! after it starts.) If no successor is ready, the leader waits for up to two election timeouts and
//! continues to serve clients.
//!
//! Once a successor is ready, the leader stops accepting proposals, brings the successor up to
//! date, and tells it to start an election immediately. Voters normally refuse candidates while
//! they hear from a leader, but they make an exception for this election. If the successor has not
//! taken over after one election timeout, the leader aborts the transfer and accepts proposals
//! again.

use crate::event::RaftEvent;
use crate::membership::change::AdminRefusal;
use crate::quorum;
use crate::raft::Raft;
use crate::ready::AdminOutcome;
use crate::replication::progress::Progress;
use crate::role::{Leader, RoleState};
use crate::storage::disk_full::DISK_FULL;
use crate::types::NodeId;
use crate::types::message::{CampaignReason, Message};

/// A leadership transfer in progress.
#[derive(Copy, Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) struct Transfer {
    /// The ticket of the operator's request for this leadership transfer. `None` if the leader
    /// started the transfer on its own.
    pub(crate) ticket: Option<u64>,
    /// The successor.
    pub(crate) to: NodeId,
    /// Whether the successor is fixed, because the operator named it or it was chosen for its
    /// health or priority. Otherwise the leader may switch to another one.
    pub(crate) is_pinned: bool,
    /// Whether the successor is ready to take over. While it is, the leader refuses proposals.
    pub(crate) has_started: bool,
    /// How many ticks the leader has waited for a successor that can take over.
    pub(crate) waited_ticks: u64,
    /// How many ticks the leader has refused proposals because of this transfer.
    pub(crate) elapsed_ticks: u64,
}

impl Transfer {
    pub(crate) fn new(ticket: Option<u64>, to: NodeId, is_pinned: bool) -> Transfer {
        Transfer { ticket, to, is_pinned, has_started: false, waited_ticks: 0, elapsed_ticks: 0 }
    }
}

impl Raft {
    /// Handles an operator's request to transfer leadership to `to`, or to whichever voter can take
    /// over fastest.
    pub(crate) fn on_transfer(&mut self, ticket: u64, to: Option<NodeId>) {
        let end = match self.choose_successor(to) {
            Ok(target) if target == self.config.node => AdminOutcome::Done { node: to },
            Ok(target) => {
                return self.prepare_transfer(Transfer::new(Some(ticket), target, to.is_some()));
            }
            Err(refusal) => AdminOutcome::Refused(refusal),
        };
        self.out.admin_outcomes.push((ticket, end));
    }

    /// Registers a leadership transfer. The transfer begins as soon as a successor can take over.
    pub(crate) fn prepare_transfer(&mut self, transfer: Transfer) {
        let leader = self.role.expect_leader_mut();
        assert!(leader.transfer.is_none(), "one transfer at a time");
        leader.transfer = Some(transfer);
        self.advance_transfer();
    }

    /// Checks the requested successor `to`, which may be this node, or chooses one. The choice
    /// prefers voters that can take over now, then those that respond and are neither in cooldown nor
    /// at priority 0, then those that have caught up in applying, the longest log and the most recent
    /// response.
    pub(crate) fn choose_successor(&self, to: Option<NodeId>) -> Result<NodeId, AdminRefusal> {
        let RoleState::Leader(leader) = &self.role else {
            return Err(AdminRefusal::NotLeader { leader: self.leader() });
        };
        if let Some(pending) = leader.transfer {
            return Err(AdminRefusal::TransferInProgress { to: pending.to });
        }
        let may_lead = |node| node == self.config.node || self.membership().voters.contains(&node);
        match to {
            Some(node) if may_lead(node) => Ok(node),
            // The new leader must be a voter that stays in the cluster. A learner may not campaign.
            // A voter that is being removed would have to transfer leadership again immediately.
            Some(node) => Err(AdminRefusal::NotVoter(node)),
            None => self.fastest_successor(leader).ok_or(AdminRefusal::NoSuccessor),
        }
    }

    /// The voter that can take over fastest, among those that have responded within an election
    /// timeout and can accept entries.
    fn fastest_successor(&self, leader: &Leader) -> Option<NodeId> {
        let membership = self.membership();
        let timeout = self.config.election_timeout_ticks;
        let is_fit = |(node, progress): &(&NodeId, &Progress)| {
            let full = progress.health.is_some_and(|health| health.full);
            membership.voters.contains(node) && progress.silent_ticks < timeout && !full
        };
        let rank = |(node, progress): &(&NodeId, &Progress)| {
            let silent = std::cmp::Reverse(progress.silent_ticks);
            let id = std::cmp::Reverse(**node);
            let applied = progress.applied().min(self.health.recent.commit);
            let is_willing = progress.health.is_none_or(|it| it.priority > 0 && !it.in_cooldown)
                && progress.silent_ticks <= self.config.heartbeat_ticks.saturating_mul(2);
            (self.can_take_over(leader, **node), is_willing, applied, progress.matched, silent, id)
        };
        leader.peers.iter().filter(is_fit).max_by_key(rank).map(|(node, _)| *node)
    }

    /// Whether `peer` has yet to apply entries that this node had applied a moment ago. As leader,
    /// it would make clients wait for them.
    fn lags_in_applying(&self, peer: &Progress) -> bool {
        peer.applied() < self.health.recent.applied
    }

    /// Whether `node` could win an election and serve clients now, judging by the voters' heartbeat
    /// responses. A voter that has not responded yet is assumed to be able to vote; if `node`
    /// cannot, it says so in response to `TimeoutNow`.
    pub(crate) fn can_take_over(&self, leader: &Leader, node: NodeId) -> bool {
        let timeout = self.config.election_timeout_ticks;
        let may_vote = |voter: NodeId| {
            if voter == self.config.node {
                return !self.withholds_votes_after_start();
            }
            let may_vote = |peer: &Progress| peer.health.is_none_or(|health| health.may_vote);
            let peer = leader.peers.get(&voter);
            peer.is_some_and(|peer| {
                may_vote(peer) && (voter == node || peer.silent_ticks < timeout)
            })
        };
        let Some(peer) = leader.peers.get(&node) else { return false };
        let full = peer.health.is_some_and(|health| health.full);
        let lags = self.lags_in_applying(peer);
        !full && !lags && may_vote(node) && quorum::has_quorum(&self.membership(), may_vote)
    }

    /// Advances the leadership transfer, if there is one. The transfer begins once a successor can
    /// take over, and stops again if the successor says that it cannot.
    ///
    /// The leader sends `TimeoutNow` only once the successor holds all entries. With a shorter log
    /// the successor could lose the election and leave the cluster without a leader. `TimeoutNow`
    /// may be lost, so it is repeated with each heartbeat; duplicates have no effect.
    pub(crate) fn advance_transfer(&mut self) {
        let RoleState::Leader(leader) = &self.role else { return };
        let Some(mut transfer) = leader.transfer else { return };
        if !transfer.is_pinned && !self.can_take_over(leader, transfer.to) {
            transfer.to = self.fastest_successor(leader).unwrap_or(transfer.to);
        }
        let to = transfer.to;
        let had_started = transfer.has_started;
        transfer.has_started = self.can_take_over(leader, to);
        if transfer.has_started && !had_started {
            if self.lease_until_us().is_some() {
                self.out.events.push(RaftEvent::LeaseReleased);
            }
            if leader.health.step_down_reason.is_none() {
                self.out.events.push(RaftEvent::TransferStarted { to });
            }
        }
        let leader = self.role.expect_leader_mut();
        leader.transfer = Some(transfer);
        let holds_all =
            leader.peers.get(&to).is_some_and(|peer| peer.matched == self.log.last.index);
        if transfer.has_started && holds_all {
            let round = leader.round;
            leader.revoke_lease();
            self.send(to, Message::TimeoutNow { round });
            if !self.may_campaign() {
                // This leader is no longer a voter, so it will receive no vote request that tells
                // it the new term. It must step down by itself.
                self.become_follower(None, "this node was removed or demoted");
            }
        }
    }

    /// The target of the leadership transfer that has started, if any. The leader refuses proposals
    /// meanwhile.
    pub fn successor(&self) -> Option<NodeId> {
        let RoleState::Leader(leader) = &self.role else { return None };
        leader.transfer.filter(|transfer| transfer.has_started).map(|transfer| transfer.to)
    }

    /// Advances the timers of a leadership transfer. Aborts the transfer if no successor becomes
    /// ready within two election timeouts, or if a ready successor has not taken over within one
    /// election timeout.
    pub(crate) fn on_transfer_tick(&mut self, elapsed: u64) {
        let timeout = self.config.election_timeout_ticks;
        // Normally the leader serves clients while it waits for a successor that can take over. A
        // leader with a full disk cannot accept proposals, so it does not wait.
        let max_wait_ticks =
            if self.is_paused() { 0 } else { timeout.saturating_mul(MAX_SUCCESSOR_TIMEOUTS) };
        let RoleState::Leader(leader) = &mut self.role else { return };
        let Some(transfer) = &mut leader.transfer else { return };
        let ticks = if transfer.has_started {
            &mut transfer.elapsed_ticks
        } else {
            &mut transfer.waited_ticks
        };
        *ticks = ticks.saturating_add(elapsed);
        let waited_too_long = !transfer.has_started && transfer.waited_ticks >= max_wait_ticks;
        let is_over = transfer.elapsed_ticks >= timeout || waited_too_long;
        if is_over {
            let Transfer { ticket, to, .. } = *transfer;
            leader.transfer = None;
            leader.health.step_down_reason = None;
            let is_replaying = |peer: &Progress| {
                peer.silent_ticks < timeout && peer.health.is_some() && self.lags_in_applying(peer)
            };
            let end = if self.role.expect_leader().peers.get(&to).is_some_and(is_replaying) {
                AdminOutcome::Refused(AdminRefusal::Replaying(to))
            } else {
                AdminOutcome::Refused(AdminRefusal::TransferTimedOut { to })
            };
            self.out.admin_outcomes.extend(ticket.map(|ticket| (ticket, end)));
            if self.is_paused() {
                self.become_follower(None, DISK_FULL);
            } else if self.may_campaign() {
                self.out.events.push(RaftEvent::TransferAborted { to });
            } else {
                self.become_follower(None, "this node was removed or demoted");
            }
        }
    }

    /// Handles `TimeoutNow`: this node campaigns immediately, if the sender is its current leader.
    /// If this node may not vote now, it tells the leader, so that the leader can choose another
    /// successor.
    ///
    /// The message cancels this node's lease promises (not to vote or campaign) only up to
    /// heartbeat `round`. If a later promise is still valid, the node does not campaign.
    pub(crate) fn on_timeout_now(&mut self, from: NodeId, round: u64) {
        if matches!(self.role, RoleState::Leader(_)) || self.leader() != Some(from) {
            return;
        }
        if self.health_report().may_vote {
            self.on_campaign(CampaignReason::Transfer { round });
            // The attempt counts as failed until this node has won the election.
            self.health.has_failed |= matches!(self.role, RoleState::Candidate(_));
        } else {
            self.emit_vote_withheld(self.config.node);
            self.send_heartbeat_response(from, 0, 0);
        }
    }
}

/// How many election timeouts a leader waits for a successor to become ready. One is not enough:
/// with leases, a restarted node cannot vote for a full timeout.
const MAX_SUCCESSOR_TIMEOUTS: u64 = 2;
