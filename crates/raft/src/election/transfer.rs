//! Leadership transfer (thesis 3.10), before a leader is stopped or because another node is a better leader.
//!
//! The leader chooses a healthy voter as its successor. The successor and a quorum must be able to vote now. (With leases, a node cannot vote for a
//! while after it starts.) If no successor is ready, the leader waits for up to two election timeouts and continues to serve clients.
//!
//! Once a successor is ready, the leader stops taking proposals, brings the successor up to date, and tells it to start an election at once. Voters
//! normally refuse candidates while they hear from a leader, but they make an exception for this election. If the successor has not taken over after
//! one election timeout, the leader aborts the transfer and takes proposals again.

use crate::event::Fact;
use crate::membership::change::ClusterRefusal;
use crate::quorum;
use crate::raft::Raft;
use crate::ready::ClusterEnd;
use crate::replication::progress::Progress;
use crate::role::RoleState;
use crate::storage::disk_full::DISK_FULL;
use crate::types::NodeId;
use crate::types::message::{Ground, Message};

/// A leadership transfer that is under way (`election/transfer.rs`).
#[derive(Copy, Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) struct Transfer {
    /// The ticket of the operator's request for this leadership transfer. `None` if the leader started the transfer on its own.
    pub(crate) ticket: Option<u64>,
    /// The node that is to become the leader. If this successor cannot take over and `is_named` is false, the leader may choose a different successor.
    pub(crate) to: NodeId,
    /// Whether the leader is forbidden to switch to a different successor. True if the operator named the successor, or if the leader started this
    /// transfer because the successor would be a better leader.
    pub(crate) is_named: bool,
    /// The successor can take over now: the leader takes no proposals until the transfer ends.
    pub(crate) has_begun: bool,
    /// For how many ticks the leader has waited for a successor that can take over.
    pub(crate) waited_ticks: u64,
    /// For how many ticks the leader has refused proposals because of this transfer.
    pub(crate) elapsed_ticks: u64,
}

impl Transfer {
    /// A leadership transfer to the node `to` that has not begun yet.
    pub(crate) fn new(ticket: Option<u64>, to: NodeId, is_named: bool) -> Transfer {
        Transfer { ticket, to, is_named, has_begun: false, waited_ticks: 0, elapsed_ticks: 0 }
    }
}

impl Raft {
    /// An operator wants another leader: the node `to`, or the node that can take over most quickly.
    pub(crate) fn on_transfer(&mut self, ticket: u64, to: Option<NodeId>) {
        let end = match self.transfer_target(to) {
            Ok(target) if target == self.config.node => ClusterEnd::Done { node: to },
            Ok(target) => return self.prepare_transfer(Transfer::new(Some(ticket), target, to.is_some())),
            Err(refusal) => ClusterEnd::Refused(refusal),
        };
        self.out.ended.push((ticket, end));
    }

    /// Registers a leadership transfer. The transfer begins as soon as a successor can take over.
    pub(crate) fn prepare_transfer(&mut self, transfer: Transfer) {
        let leader = self.role.lead_mut();
        assert!(leader.transfer.is_none(), "one transfer at a time");
        leader.transfer = Some(transfer);
        self.urge_successor();
    }

    /// Checks the requested successor `to`, which may be this node, or chooses one. The choice prefers voters that can take over now, then
    /// the longest log, then the most recent response.
    pub(crate) fn transfer_target(&self, to: Option<NodeId>) -> Result<NodeId, ClusterRefusal> {
        let RoleState::Leader(leader) = &self.role else {
            return Err(ClusterRefusal::NotLeader { leader: self.leader() });
        };
        if let Some(under_way) = leader.transfer {
            return Err(ClusterRefusal::TransferUnderWay { to: under_way.to });
        }
        let may_lead = |node| node == self.config.node || self.membership().voters.contains(&node);
        match to {
            Some(node) if may_lead(node) => Ok(node),
            // The new leader must be a voter that stays in the cluster. A learner may not campaign. A voter that is being removed would have to
            // transfer the leadership again at once.
            Some(node) => Err(ClusterRefusal::NotVoter(node)),
            None => self.likely_successor().ok_or(ClusterRefusal::NobodyElse),
        }
    }

    /// The voter that can take over the leadership most quickly. A voter qualifies only if it has answered within the last election timeout and can
    /// acknowledge new entries. `None` if no other voter qualifies.
    fn likely_successor(&self) -> Option<NodeId> {
        let leader = self.role.lead();
        let (membership, timeout) = (self.membership(), self.config.election_timeout_ticks);
        let is_fit = |(node, progress): &(&NodeId, &Progress)| {
            let full = progress.standing.is_some_and(|standing| standing.full);
            membership.voters.contains(node) && progress.silent_ticks < timeout && !full
        };
        let rank = |(node, progress): &(&NodeId, &Progress)| {
            let (silent, id) = (std::cmp::Reverse(progress.silent_ticks), std::cmp::Reverse(**node));
            (self.can_take_over(**node), progress.matched, silent, id)
        };
        leader.peers.iter().filter(is_fit).max_by_key(rank).map(|(node, _)| *node)
    }

    /// Whether `node` can win an election now, according to the voters' heartbeat responses. A voter that has not answered a heartbeat yet
    /// is assumed to be able to vote. If `node` cannot vote, it reports that when it is asked to take over.
    pub(crate) fn can_take_over(&self, node: NodeId) -> bool {
        let leader = self.role.lead();
        let timeout = self.config.election_timeout_ticks;
        let may_vote = |voter: NodeId| {
            if voter == self.config.node {
                return !self.holds_votes_after_start();
            }
            let may_vote = |peer: &Progress| peer.standing.is_none_or(|standing| standing.may_vote);
            let peer = leader.peers.get(&voter);
            peer.is_some_and(|peer| may_vote(peer) && (voter == node || peer.silent_ticks < timeout))
        };
        let full = leader.peers.get(&node).and_then(|peer| peer.standing).is_some_and(|peer| peer.full);
        !full && may_vote(node) && quorum::has_quorum(&self.membership(), may_vote)
    }

    /// Advances the leadership transfer, if there is one. The transfer begins once a successor can take over, and stops again if the
    /// successor says that it cannot.
    ///
    /// The leader sends `TimeoutNow` only once the successor holds all entries. With a shorter log the successor could lose the election and leave
    /// the cluster without a leader. `TimeoutNow` may be lost, so it is repeated with each heartbeat; duplicates have no effect.
    pub(crate) fn urge_successor(&mut self) {
        let RoleState::Leader(leader) = &self.role else { return };
        let Some(mut transfer) = leader.transfer else { return };
        if !transfer.is_named && !self.can_take_over(transfer.to) {
            transfer.to = self.likely_successor().unwrap_or(transfer.to);
        }
        let (to, had_begun) = (transfer.to, transfer.has_begun);
        transfer.has_begun = self.can_take_over(to);
        if transfer.has_begun && !had_begun {
            if self.lease_until_us().is_some() {
                self.out.facts.push(Fact::LeaseGivenUp);
            }
            if leader.watch.giving_way.is_none() {
                self.out.facts.push(Fact::HandsOver { to });
            }
        }
        let leader = self.role.lead_mut();
        leader.transfer = Some(transfer);
        let holds_all = leader.peers.get(&to).is_some_and(|peer| peer.matched == self.log.last.index);
        if transfer.has_begun && holds_all {
            let round = leader.round;
            self.void_promises();
            self.send(to, Message::TimeoutNow { round });
            if !self.may_campaign() {
                // This leader was removed from the cluster, so it will get no vote request that tells it the new term. It must step down by itself.
                self.become_follower(None, "it was removed and has handed over");
            }
        }
    }

    /// The target of the leadership transfer that has begun, if any. During the transfer the leader takes no proposals.
    pub fn successor(&self) -> Option<NodeId> {
        let RoleState::Leader(leader) = &self.role else { return None };
        leader.transfer.filter(|transfer| transfer.has_begun).map(|transfer| transfer.to)
    }

    /// Advances the timers of a leadership transfer. Aborts the transfer if no successor becomes ready within two election timeouts, or if a ready
    /// successor has not taken over within one election timeout.
    pub(crate) fn on_transfer_tick(&mut self, elapsed: u64) {
        let timeout = self.config.election_timeout_ticks;
        // Normally the leader serves clients while it waits for a successor that can take over. A leader with a full disk cannot accept proposals, so
        // it does not wait.
        let patience = if self.is_paused() { 0 } else { timeout.saturating_mul(MAX_SUCCESSOR_TIMEOUTS) };
        let RoleState::Leader(leader) = &mut self.role else { return };
        let Some(transfer) = &mut leader.transfer else { return };
        let ticks = if transfer.has_begun { &mut transfer.elapsed_ticks } else { &mut transfer.waited_ticks };
        *ticks = ticks.saturating_add(elapsed);
        let waits_in_vain = !transfer.has_begun && transfer.waited_ticks >= patience;
        let is_over = transfer.elapsed_ticks >= timeout || waits_in_vain;
        if is_over {
            let Transfer { ticket, to, .. } = *transfer;
            leader.transfer = None;
            leader.watch.giving_way = None;
            let end = ClusterEnd::Refused(ClusterRefusal::NotTakenOver { to });
            self.out.ended.extend(ticket.map(|ticket| (ticket, end)));
            if self.is_paused() {
                self.become_follower(None, DISK_FULL);
            } else if self.may_campaign() {
                self.out.facts.push(Fact::LeadsOn { to });
            } else {
                self.become_follower(None, "it was removed");
            }
        }
    }

    /// Handles `TimeoutNow`: this node campaigns at once, if the sender is its current leader. If this node may not vote now, it tells the leader, so
    /// that the leader can choose another successor.
    ///
    /// The message cancels this node's lease promises (not to vote or campaign) only up to heartbeat `round`. If a later promise is still valid, the
    /// node does not campaign.
    pub(crate) fn on_timeout_now(&mut self, from: NodeId, round: u64) {
        if matches!(self.role, RoleState::Leader(_)) || self.leader() != Some(from) {
            return;
        }
        if self.standing().may_vote {
            self.on_campaign(Ground::Leader { round });
        } else {
            self.note_withheld(self.config.node);
            self.answer_heartbeat(from, 0, 0);
        }
    }
}

/// For how many election timeouts a leader waits for a successor to become ready. One is not enough: with leases, a restarted successor may not vote
/// for one election timeout, and only then reports that it is ready.
const MAX_SUCCESSOR_TIMEOUTS: u64 = 2;
