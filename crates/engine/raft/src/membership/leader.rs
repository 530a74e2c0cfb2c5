//! The leader's side of a membership change (thesis chapter 4).
//!
//! A membership is a log entry, and takes effect on each node as soon as it is appended there,
//! committed or not (thesis 4.1). Changing voters takes two entries (thesis 4.3):
//!
//! 1. The leader appends the joint membership, in which both the old and the new voters must agree.
//! 2. Once that is committed, it appends the new membership. A newly elected leader finishes this
//!    step for its predecessor.
//!
//! Only one change runs at a time, and a leader starts one only after committing an entry in its
//! own term. Otherwise it could overlook an earlier leader's uncommitted change (Ongaro, "bug in
//! single-server membership changes", raft-dev, 2015).
//!
//! New nodes join as learners and are promoted once they have caught up (thesis 4.2.1). A leader
//! that removes or demotes itself serves until the new membership is committed, then transfers
//! leadership and steps down (thesis 4.2.2).

use std::sync::Arc;

use crate::election::transfer::Transfer;
use crate::event::RaftEvent;
use crate::membership::change::{AdminRefusal, Change};
use crate::raft::Raft;
use crate::ready::AdminOutcome;
use crate::replication::progress::Progress;
use crate::role::{Leader, RoleState};
use crate::types::entry::{Membership, Payload};
use crate::types::level::Level;
use crate::types::{Index, NodeId};

/// One round of a learner's catch-up (thesis 4.2.1). A learner is promoted after a round shorter
/// than an election timeout, because it is then close enough not to stall commits.
#[derive(Copy, Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) struct CatchUpRound {
    /// The leader's last index when the round began.
    pub(crate) goal: Index,
    /// How many ticks the catch-up round has lasted.
    pub(crate) elapsed_ticks: u64,
}

impl Raft {
    /// The newest membership in the log with its index (thesis 4.1).
    pub(crate) fn newest_membership(&self) -> Option<(Index, &Arc<Membership>)> {
        self.log.memberships.last().map(|(index, membership)| (*index, membership))
    }

    /// Whether the newest membership is committed.
    pub fn is_membership_committed(&self) -> bool {
        self.log.memberships.last().is_none_or(|(index, _)| *index <= self.commit)
    }

    /// Whether this node was removed from the cluster and knows that the removal is committed.
    /// False for a joining node whose log does not yet contain the entry that added it.
    pub fn was_removed(&self) -> bool {
        let node = self.config.node;
        let is_member =
            |newest: &Membership| newest.is_voter(node) || newest.learners.contains(&node);
        let newest = self.newest_membership().filter(|(_, newest)| !is_member(newest));
        newest.is_some_and(|(_, newest)| !newest.is_unused(node)) && self.is_membership_committed()
    }

    /// Emits an event if the membership has changed during this turn.
    pub(crate) fn emit_membership_change(&mut self) {
        let Some((index, members)) = self.newest_membership() else { return };
        if index != self.reported_membership {
            let members = Arc::clone(members);
            self.reported_membership = index;
            self.out.events.push(RaftEvent::MembershipChanged { index, members });
        }
    }

    /// Handles an operator's request to change the membership.
    pub(crate) fn on_change(&mut self, ticket: u64, change: &Change) {
        let next = match self.validate_change(change) {
            Ok(Some(next)) => next,
            Ok(None) => {
                let node = if let Change::Add { node, .. } = change { *node } else { None };
                return self.out.admin_outcomes.push((ticket, AdminOutcome::Done { node }));
            }
            Err(refusal) => {
                return self.out.admin_outcomes.push((ticket, AdminOutcome::Refused(refusal)));
            }
        };
        let added = next.members().difference(&self.membership().members()).next().copied();
        self.append_membership(next);
        let before = self.role.expect_leader_mut().pending_change.replace((ticket, added));
        assert!(before.is_none(), "one change at a time");
    }

    /// Checks that `change` is allowed now, and returns the membership to append; `None` if there
    /// is nothing to change.
    fn validate_change(&self, change: &Change) -> Result<Option<Membership>, AdminRefusal> {
        let RoleState::Leader(leader) = &self.role else {
            return Err(AdminRefusal::NotLeader { leader: self.leader() });
        };
        let committed_own = self.commit >= leader.term_start_index;
        if !committed_own || leader.transfer.is_some() {
            return Err(AdminRefusal::LeaderNotReady);
        }
        if !self.is_membership_committed() || leader.pending_change.is_some() {
            return Err(AdminRefusal::ChangeInProgress);
        }
        // The first membership has no addresses. Add them from the settings, so that a new node
        // cannot take the address of a founding member.
        let members = Membership::clone(&self.membership()).with_addresses(&self.config.addresses);
        let Some(next) = members.with_change(change)? else { return Ok(None) };
        if next.is_joint() {
            self.check_live_quorum(leader, &next)?;
        }
        Ok(Some(next))
    }

    /// Refuses a change that would leave no reachable quorum, since it could be neither completed
    /// nor undone.
    fn check_live_quorum(&self, leader: &Leader, next: &Membership) -> Result<(), AdminRefusal> {
        let is_alive = |peer: &Progress| {
            peer.silent_ticks < self.config.election_timeout_ticks && peer.rollback.is_none()
        };
        if self.quorum_reached(leader, next, true, is_alive) {
            return Ok(());
        }
        let peers = &leader.peers;
        let is_silent =
            |voter: &NodeId| *voter != self.config.node && !peers.get(voter).is_some_and(is_alive);
        Err(AdminRefusal::NoQuorum {
            silent: next.voters.iter().copied().filter(is_silent).collect(),
        })
    }

    fn append_membership(&mut self, next: Membership) {
        let next = next.with_addresses(&self.config.addresses);
        assert!(next.is_valid(), "a change results in a valid membership");
        self.append_as_leader(Payload::Membership(Arc::new(next)), self.wall_ms);
        self.sync_peers();
    }

    /// Adds and removes peers, so that they match the newest membership.
    pub(crate) fn sync_peers(&mut self) {
        let node = self.config.node;
        let last = self.log.last.index;
        let membership = self.membership();
        let members = membership.members();
        let peers = &mut self.role.expect_leader_mut().peers;
        for member in members.iter().filter(|member| **member != node) {
            peers.entry(*member).or_insert_with(|| Progress::new(last));
        }
        for (node, peer) in peers {
            peer.ticks_since_removal =
                if members.contains(node) { None } else { peer.ticks_since_removal.or(Some(0)) };
            let round = peer.catching_up.unwrap_or(CatchUpRound { goal: last, elapsed_ticks: 0 });
            peer.catching_up = membership.promotions.contains_key(node).then_some(round);
        }
        self.update_quorum_time();
    }

    /// Takes the next step of a membership change, if one is due. Runs at the end of each turn.
    pub(crate) fn advance_membership_change(&mut self) {
        let RoleState::Leader(leader) = &self.role else { return };
        if !self.is_membership_committed() || self.commit < leader.term_start_index {
            return;
        }
        let membership = self.membership();
        if membership.is_joint() {
            // During a leadership transfer, do not end the joint membership: the next leader will
            // end it.
            if leader.transfer.is_none() {
                self.append_membership(membership.leave_joint());
            }
            return;
        }
        if let Some((ticket, node)) = self.role.expect_leader_mut().pending_change.take() {
            self.out.admin_outcomes.push((ticket, AdminOutcome::Done { node }));
        }
        if !membership.is_voter(self.config.node) {
            // The committed membership no longer has this leader as a voter (thesis 4.2.2). The
            // leader tries to transfer leadership, and steps down even if the transfer fails.
            match self.choose_successor(None) {
                Ok(to) => self.prepare_transfer(Transfer::new(None, to, false)),
                Err(AdminRefusal::TransferInProgress { .. }) => {}
                Err(_) => self.become_follower(None, "this node was removed or demoted"),
            }
        } else if let Some(learner) = self.next_promotion(self.role.expect_leader(), &membership) {
            self.append_membership(membership.promoted(learner));
        }
    }

    /// The next learner to promote. It must have caught up, and a quorum of the resulting voters
    /// must be alive. `None` during a leadership transfer.
    fn next_promotion(&self, leader: &Leader, membership: &Membership) -> Option<NodeId> {
        let timeout = self.config.election_timeout_ticks;
        if leader.transfer.is_some() {
            return None;
        }
        let has_caught_up = |peer: &Progress| {
            let is_in_time =
                |round: &CatchUpRound| round.elapsed_ticks.max(peer.silent_ticks) < timeout;
            let round = peer.catching_up.filter(is_in_time);
            round.is_some_and(|round| peer.matched_for_quorum() >= round.goal)
        };
        let fits = |learner: &NodeId| {
            self.check_live_quorum(leader, &membership.promoted(*learner)).is_ok()
        };
        leader
            .peers
            .iter()
            .find(|(learner, peer)| has_caught_up(peer) && fits(learner))
            .map(|(learner, _)| *learner)
    }

    /// The feature level to which the cluster can be raised from `level`, because all members
    /// support it. `None` if there is no higher level, this node is not the leader, or a member has
    /// been silent for an election timeout: that member may return with another binary.
    pub fn next_feature_level(&self, level: Level) -> Option<Level> {
        if level.includes(self.config.features) {
            // Fast path, taken in nearly every turn: this binary supports nothing above `level`.
            return None;
        }
        let mut lowest = self.config.features;
        for member in self.membership().members() {
            lowest = lowest.pointwise_min(self.supported_level(member)?);
        }
        Some(level.pointwise_max(lowest)).filter(|higher| *higher != level)
    }

    /// The highest feature level that `member` supports. `None` if this node is not the leader, or
    /// the member has been silent for an election timeout.
    pub fn supported_level(&self, member: NodeId) -> Option<Level> {
        let RoleState::Leader(leader) = &self.role else { return None };
        if member == self.config.node {
            return Some(self.config.features);
        }
        let peer = leader.peers.get(&member)?;
        (peer.silent_ticks < self.config.election_timeout_ticks).then_some(peer.features)
    }

    /// Whether this node is the first leader of a new cluster, and has appended nothing since its
    /// no-op entry, which follows the initial membership.
    pub fn leads_new_cluster(&self) -> bool {
        let RoleState::Leader(leader) = &self.role else { return false };
        leader.term_start_index.0 == 2 && self.log.last.index == leader.term_start_index
    }

    /// Whether this node leads, and a member has not reported its feature level yet, but has been
    /// silent for less than an election timeout.
    pub fn awaits_feature_levels(&self) -> bool {
        let RoleState::Leader(leader) = &self.role else { return false };
        // A member reports its health and its level in the same message.
        let is_awaited = |peer: &Progress| {
            peer.health.is_none() && peer.silent_ticks < self.config.election_timeout_ticks
        };
        self.config.features != Level::FIRST && leader.peers.values().any(is_awaited)
    }

    /// Advances the timers of learners that are catching up, and of removed nodes to which the
    /// leader still sends.
    pub(crate) fn on_membership_tick(&mut self, elapsed: u64) {
        let timeout = self.config.election_timeout_ticks;
        let last = self.log.last.index;
        let is_committed = self.is_membership_committed();
        let RoleState::Leader(leader) = &mut self.role else { return };
        for peer in leader.peers.values_mut() {
            if let Some(round) = &mut peer.catching_up {
                round.elapsed_ticks = round.elapsed_ticks.saturating_add(elapsed);
                if peer.matched >= round.goal && round.elapsed_ticks >= timeout {
                    *round = CatchUpRound { goal: last, elapsed_ticks: 0 };
                }
            }
            if let Some(ticks) = &mut peer.ticks_since_removal
                && is_committed
            {
                *ticks = ticks.saturating_add(elapsed);
            }
        }
        // A removed node may never respond, so stop trying eventually.
        let limit_ticks = timeout.saturating_mul(REMOVED_PEER_TIMEOUTS);
        leader
            .peers
            .retain(|_, peer| peer.ticks_since_removal.is_none_or(|ticks| ticks < limit_ticks));
    }
}

/// The leader sends to a removed node for this many election timeouts, so that the node learns of
/// its removal.
const REMOVED_PEER_TIMEOUTS: u64 = 2;
