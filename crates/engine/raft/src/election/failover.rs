//! Fast failover: an early election when the leader's process has died (ADR 3; extends thesis 3.4
//! and 9.6).
//!
//! When a process dies, its host closes its connections and refuses new ones. The transport reports
//! this as [`Input::ConnectionRefused`](crate::ready::Input::ConnectionRefused). A follower that is
//! refused by its leader stops regarding that leader as alive: it grants pre-votes, and starts its
//! own without waiting for the election timeout.
//!
//! The refusal is a hint, never proof, and safety does not depend on it:
//! - Only pre-votes start early. While a majority hears the leader they fail, and no term is
//!   raised.
//! - A message from the leader, or a connection that it accepts, ends the suspicion.
//! - Lease promises are kept in full (`read/lease.rs`).
//!
//! All followers get the hint at about the same time, so three rules prevent a split vote. They
//! start in turn, ordered by id. A follower that grants a pre-vote postpones its own. And if two
//! requests cross, the longer log wins, then the lower id. If all else fails, the ordinary election
//! timer still fires.

use crate::config::{Config, MAX_PRIORITY};
use crate::event::RaftEvent;
use crate::raft::Raft;
use crate::role::RoleState;
use crate::types::message::{CampaignReason, Envelope, Message};
use crate::types::{EntryId, NodeId, Term};

/// A follower's suspicion that the leader's process has died.
#[derive(Copy, Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) struct Suspicion {
    /// The leader of the current term, which has refused a connection.
    pub(crate) leader: NodeId,
    /// The ticks until this node starts its next pre-vote.
    pub(crate) pre_vote_in_ticks: u64,
}

/// A vote or pre-vote request that was refused because the leader still seemed alive.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) struct EarlyRequest {
    pub(crate) request: Envelope,
    /// The ticks until the request is forgotten.
    pub(crate) left_ticks: u64,
}

impl Raft {
    /// Handles the hint that the process of `peer` has died. Does nothing unless `peer` is the
    /// leader.
    pub(crate) fn on_connection_refused(&mut self, peer: NodeId) {
        if self.role != RoleState::Follower(Some(peer)) {
            return;
        }
        self.become_follower(None, "the leader refuses connections");
        self.suspicion =
            Some(Suspicion { leader: peer, pre_vote_in_ticks: self.stagger_ticks(peer) });
        self.out.events.push(RaftEvent::LeaderSuspected { leader: peer });
        if let Some(early) = self.early_request.take() {
            self.on_envelope(early.request);
        }
        self.on_failover_tick(0);
    }

    /// Handles a new connection to `peer`, which shows that its process is alive.
    pub(crate) fn on_connected(&mut self, peer: NodeId) {
        if let RoleState::Leader(leader) = &mut self.role {
            // A restarted peer grants pre-votes until it hears from the leader, so tell it at the
            // next tick.
            leader.heartbeat_elapsed_ticks = self.config.heartbeat_ticks;
        } else if self.suspicion.take_if(|suspicion| suspicion.leader == peer).is_some() {
            // The election timer is not restarted: the peer may be a new process that does not
            // lead.
            self.become_follower(Some(peer), "the leader accepts connections again");
        }
    }

    /// Advances the failover timers by `elapsed` ticks, and starts a pre-vote if it is this node's
    /// turn.
    pub(crate) fn on_failover_tick(&mut self, elapsed: u64) {
        self.early_request.take_if(|early| {
            early.left_ticks = early.left_ticks.saturating_sub(elapsed);
            early.left_ticks == 0
        });
        // The followers' lease promises end at about the same time, so the stagger counts from
        // there.
        if self.suspicion.is_none()
            || self.withholds_vote(self.hard_state.term.next(), CampaignReason::ElectionTimeout)
        {
            return;
        }
        let Some(suspicion) = &mut self.suspicion else { return };
        suspicion.pre_vote_in_ticks = suspicion.pre_vote_in_ticks.saturating_sub(elapsed);
        if suspicion.pre_vote_in_ticks > 0 {
            return;
        }
        self.postpone_pre_vote();
        let is_fit =
            self.config.priority > 0 && !self.health.cooldown.is_active() && !self.is_paused();
        if is_fit && self.may_campaign() {
            self.pre_campaign();
        }
    }

    /// Remembers a request that was refused because the leader seemed alive. The sender may simply
    /// have noticed the leader's death first, so the request is replayed if this node notices soon
    /// after.
    pub(crate) fn remember_early_request(&mut self, from: NodeId, term: Term, message: Message) {
        if !matches!(self.role, RoleState::Follower(Some(_))) {
            return;
        }
        // A pre-candidate repeats its request. A candidate does not, and waits an election timeout.
        let left_ticks = if matches!(message, Message::PreVoteRequest { .. }) {
            2 * self.config.heartbeat_ticks
        } else {
            self.config.election_timeout_ticks
        };
        let request = Envelope { from, to: self.config.node, term, message };
        self.early_request = Some(EarlyRequest { request, left_ticks });
    }

    /// Whether this node's own early pre-vote wins over that of `rival`, whose log ends with
    /// `last`.
    pub(crate) fn outranks(&self, rival: NodeId, last: EntryId) -> bool {
        let is_early = self.suspicion.is_some() && matches!(self.role, RoleState::PreCandidate(_));
        is_early && self.log.last == last && self.config.node < rival
    }

    /// Gives a node that was just granted a pre-vote the time to win its election.
    pub(crate) fn yield_to_pre_candidate(&mut self) {
        if self.suspicion.is_some() {
            self.become_follower(None, "yielding to another pre-candidate");
            self.postpone_pre_vote();
        }
    }

    fn postpone_pre_vote(&mut self) {
        let Some(Suspicion { leader, .. }) = self.suspicion else { return };
        let pre_vote_in_ticks = self.config.heartbeat_ticks + self.stagger_ticks(leader);
        self.suspicion = Some(Suspicion { leader, pre_vote_in_ticks });
    }

    /// How long this node waits for the voters that go before it. The first one does not wait at
    /// all. A low priority adds up to one heartbeat interval, and a replay adds two.
    fn stagger_ticks(&self, leader: NodeId) -> u64 {
        let Config { node, heartbeat_ticks, priority, .. } = self.config;
        let ahead =
            self.other_voters().into_iter().filter(|voter| *voter < node && *voter != leader);
        let step_ticks = (heartbeat_ticks / STEPS_PER_HEARTBEAT).max(MIN_STEP_TICKS);
        let priority_gap = u64::from(MAX_PRIORITY - priority);
        let replay_ticks = if self.is_replaying() { 2 * heartbeat_ticks } else { 0 };
        ahead.count() as u64 * step_ticks
            + replay_ticks
            + heartbeat_ticks * priority_gap / u64::from(MAX_PRIORITY)
    }
}

/// The voters start a fifth of a heartbeat interval apart, which is ample time for an election in
/// one data center.
const STEPS_PER_HEARTBEAT: u64 = 5;
/// A wait of one tick can end immediately, if it begins at the end of a tick.
const MIN_STEP_TICKS: u64 = 2;
