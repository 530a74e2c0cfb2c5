//! The election timer, voting, and the transitions between roles (thesis 3.4).
//!
//! ```text
//!            timeout                   pre-vote won             election won
//! Follower ───────────▶ PreCandidate ──────────────▶ Candidate ──────────────▶ Leader
//!     ▲                       │                          │                        │
//!     └───────────────────────┴──────────────────────────┴────────────────────────┘
//!       newer term, another leader, election lost, or no contact with a quorum
//! ```
//!
//! Two extensions keep partial network failures from stalling the cluster, and they only work
//! together (Howard and Abraham, "Raft does not Guarantee Liveness in the face of Network Faults",
//! 2020):
//!
//! - *Pre-vote* (thesis 9.6): a node increments its term only if it could win, so an isolated node
//!   cannot depose a working leader when it returns.
//! - *Check-quorum* (thesis 6.2): a leader that cannot reach a quorum steps down, so the nodes that
//!   still hear from it are free to elect another.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::config::MAX_PRIORITY;
use crate::election::transfer::Transfer;
use crate::event::RaftEvent;
use crate::log::steady_time::TimeConfirmation;
use crate::quorum::{self, VoteResult};
use crate::raft::Raft;
use crate::ready::{AdminOutcome, Refusal};
use crate::role::{Candidate, Leader, RoleState};
use crate::types::entry::{HardState, Membership, Payload};
use crate::types::message::{CampaignReason, Message};
use crate::types::{EntryId, NodeId, Term};

impl Raft {
    /// Advances all timers by `elapsed` ticks, and handles those that expire.
    pub(crate) fn on_tick(&mut self, elapsed: u64, wall_ms: u64) {
        self.wall_ms = wall_ms;
        self.advance_steady_time();
        self.on_health_tick(elapsed);
        self.on_repair_tick(elapsed);
        self.startup_grace.take_if(|startup_grace| {
            startup_grace.left_ticks = startup_grace.left_ticks.saturating_sub(elapsed);
            startup_grace.left_ticks == 0
        });
        self.on_pause_tick(elapsed);
        if matches!(self.role, RoleState::Leader(_)) {
            return self.on_leader_tick(elapsed);
        }
        self.election_elapsed_ticks = self.election_elapsed_ticks.saturating_add(elapsed);
        // A lease promise is measured by the monotonic clock and can outlast the election timer.
        // The election then waits for it.
        if self.election_elapsed_ticks >= self.election_due_ticks
            && !self.withholds_vote(self.hard_state.term.next(), CampaignReason::ElectionTimeout)
        {
            self.on_election_timeout();
        }
        self.on_failover_tick(elapsed);
    }

    /// Starts a pre-vote, if this node is able to lead.
    fn on_election_timeout(&mut self) {
        self.restart_election_timer();
        if self.own_vote_pending() {
            // Another election would wait for the same slow disk, and only inflate the term.
            return;
        }
        if self.may_campaign() && !self.is_paused() && !self.skips_election() {
            self.pre_campaign();
        } else {
            self.become_follower(None, "the election timeout elapsed");
        }
    }

    /// Whether this node is a candidate whose vote for itself is not durable yet.
    fn own_vote_pending(&self) -> bool {
        matches!(&self.role, RoleState::Candidate(role) if !role.votes.contains_key(&self.config.node))
    }

    /// Whether this node may campaign. It must be a voter in its latest membership, and its log
    /// must be intact, because a leader has to be able to send every entry.
    ///
    /// Until the latest membership is known to be committed, voters of the previous one may
    /// campaign too (thesis 4.2.2). A removed leader may have the only copy of the entry that
    /// removes it, and then be the only node that can win.
    pub(crate) fn may_campaign(&self) -> bool {
        let is_intact = self.log.damage.is_empty();
        if !is_intact || !self.is_eligible() {
            return false;
        }
        let newest = self.newest_membership();
        let is_voter = |membership: &Membership| membership.is_voter(self.config.node);
        newest.is_some_and(|(index, membership)| {
            let before = self.log.memberships.iter().rev().find(|(other, _)| *other < index);
            is_voter(membership)
                || index > self.commit && before.is_some_and(|(_, before)| is_voter(before))
        })
    }

    /// The latest membership in the log, committed or not (thesis 4.1). Empty on a joining node
    /// that has not received one yet.
    pub fn membership(&self) -> Arc<Membership> {
        self.newest_membership().map(|(_, membership)| Arc::clone(membership)).unwrap_or_default()
    }

    /// All voters except this node.
    pub(crate) fn other_voters(&self) -> Vec<NodeId> {
        let Membership { voters, voters_outgoing, .. } = &*self.membership();
        voters.union(voters_outgoing).copied().filter(|node| *node != self.config.node).collect()
    }

    /// Restarts the election timer. The timeout is randomized to break split votes (thesis 3.4),
    /// and a low priority adds up to half a timeout.
    pub(crate) fn restart_election_timer(&mut self) {
        let timeout = self.config.election_timeout_ticks;
        let priority_gap = u64::from(MAX_PRIORITY.saturating_sub(self.config.priority));
        let delay = timeout * priority_gap / (2 * u64::from(MAX_PRIORITY));
        self.suspicion = None;
        self.election_elapsed_ticks = 0;
        self.election_due_ticks = timeout + self.rng.below(timeout) + delay;
        assert!(self.election_due_ticks < 2 * timeout + delay, "the jitter is below one timeout");
    }

    /// Whether this node is the leader or has heard from one within the election timeout. Such a
    /// node refuses votes and ignores the candidate's term (thesis 4.2.3, 9.6).
    pub(crate) fn has_live_leader(&self) -> bool {
        // At a follower with a known leader, the election timer measures the time since the
        // leader's last message: nothing else restarts it.
        let is_heard = self.election_elapsed_ticks < self.config.election_timeout_ticks;
        matches!(self.role, RoleState::Leader(_)) || self.leader().is_some() && is_heard
    }

    /// Becomes a follower in the current term. A leader logs `reason` and fails its pending reads
    /// and admin requests.
    pub(crate) fn become_follower(&mut self, leader: Option<NodeId>, reason: &'static str) {
        if let RoleState::Leader(role) = &mut self.role {
            assert!(leader.is_none(), "a term has one leader");
            let reads = role.reads.drain();
            self.out
                .refused
                .extend(reads.into_iter().map(|ticket| (ticket, Refusal::NotLeader { leader })));
            if let Some((ticket, _)) = role.pending_change {
                self.out.admin_outcomes.push((ticket, AdminOutcome::LeadershipLost));
            }
            if let Some(TimeConfirmation { ticket, .. }) = role.time_confirmation {
                self.out.admin_outcomes.push((ticket, AdminOutcome::LeadershipLost));
            }
            if let Some(Transfer { ticket: Some(ticket), .. }) = role.transfer {
                self.out
                    .admin_outcomes
                    .push((ticket, AdminOutcome::Transferred { from: self.hard_state.term }));
            }
            let reason = role.health.step_down_reason.unwrap_or(reason);
            self.out.events.push(RaftEvent::SteppedDown { term: self.hard_state.term, reason });
            self.restart_election_timer();
        }
        if let Some(leader) = leader {
            assert!(self.leader().is_none(), "a term has one leader");
            self.out.events.push(RaftEvent::BecameFollower { term: self.hard_state.term, leader });
        }
        self.role = RoleState::Follower(leader);
    }

    /// Starts a pre-vote: asks whether this node would win the next term, without entering it
    /// (thesis 9.6).
    pub(crate) fn pre_campaign(&mut self) {
        assert!(!matches!(self.role, RoleState::Leader(_)), "a leader does not campaign");
        let term = self.hard_state.term.next();
        self.out.events.push(RaftEvent::PreVoteStarted(term));
        let last = self.log.last;
        let two_voters = self.only_other_voter().is_some();
        for voter in self.other_voters() {
            self.send_with_term(term, voter, Message::PreVoteRequest { last, two_voters });
        }
        self.role = RoleState::PreCandidate(Candidate::default());
        self.on_vote(self.config.node, true);
    }

    /// Starts an election: increments the term and votes for itself (thesis 3.4). The vote requests
    /// are sent once both are durable.
    fn campaign(&mut self, reason: CampaignReason) {
        assert!(!matches!(self.role, RoleState::Leader(_)), "a leader does not campaign");
        assert!(self.may_campaign(), "only a voter campaigns");
        let term = self.hard_state.term.next();
        assert!(!self.withholds_vote(term, reason), "a node keeps its promise not to campaign");
        self.set_hard_state(HardState { term, vote: Some(self.config.node), ..self.hard_state });
        self.restart_election_timer();
        self.role = RoleState::Candidate(Candidate::default());
        self.out.events.push(RaftEvent::ElectionStarted(term));
        let last = self.log.last;
        let two_voters = self.only_other_voter().is_some();
        for voter in self.other_voters() {
            self.send_after_sync(voter, Message::VoteRequest { last, reason, two_voters });
        }
    }

    /// Starts an election without a pre-vote, on behalf of an operator or the old leader. Voters
    /// consider it even if they have a live leader. Does nothing if this node cannot campaign right
    /// now.
    pub(crate) fn on_campaign(&mut self, reason: CampaignReason) {
        let leads = matches!(self.role, RoleState::Leader(_));
        if leads || self.own_vote_pending() || !self.may_campaign() || self.is_paused() {
            return;
        }
        if self.withholds_vote(self.hard_state.term.next(), reason) {
            self.emit_vote_withheld(self.config.node);
        } else {
            self.campaign(reason);
        }
    }

    /// Responds to a pre-vote request without changing term or vote (thesis 9.6). A refusal carries
    /// this node's term; otherwise a pre-candidate with a lower term would be refused forever.
    pub(crate) fn on_pre_vote_request(
        &mut self,
        from: NodeId,
        term: Term,
        last: EntryId,
        two_voters: bool,
    ) {
        let has_live_leader = self.has_live_leader();
        if has_live_leader {
            self.remember_early_request(from, term, Message::PreVoteRequest { last, two_voters });
        }
        if term == self.hard_state.term.next() && self.outranks(from, last) {
            // The rival may have refused this node's request before it suspected the leader too.
            let last = self.log.last;
            let two_voters = self.only_other_voter().is_some();
            return self.send_with_term(term, from, Message::PreVoteRequest { last, two_voters });
        }
        let would_consider = term > self.hard_state.term && !has_live_leader;
        let is_outdated = would_consider && self.last_for_voting() > last;
        if is_outdated && self.send_vote_catch_up(from, last) {
            return;
        }
        let may_win = would_consider && !is_outdated && self.may_vote(two_voters);
        let granted = may_win && !self.withholds_vote(term, CampaignReason::ElectionTimeout);
        if may_win && !granted {
            self.emit_vote_withheld(from);
        }
        if granted {
            self.yield_to_pre_candidate();
        }
        let term = if granted { term } else { self.hard_state.term };
        self.send_with_term(term, from, Message::PreVoteResponse { granted });
    }

    /// A late response still supplies a clock reading, even if this node has already won.
    pub(crate) fn on_vote_response(&mut self, from: NodeId, granted: bool, wall_ms: u64) {
        self.record_peer_clock(from, 0, wall_ms);
        if let RoleState::Candidate(role) = &mut self.role {
            if wall_ms > 0 {
                role.clocks.insert(from, wall_ms);
            }
            self.on_vote(from, granted);
        }
    }

    /// Counts a vote or pre-vote, which may be this node's own. Changes the role once the election
    /// is won or lost.
    pub(crate) fn on_vote(&mut self, from: NodeId, granted: bool) {
        let is_candidate = matches!(self.role, RoleState::Candidate(_));
        let membership = self.membership();
        let (RoleState::PreCandidate(role) | RoleState::Candidate(role)) = &mut self.role else {
            return;
        };
        // A granted vote overrides an earlier refusal from the same voter, because the candidate's
        // log may have caught up since the refusal.
        *role.votes.entry(from).or_insert(granted) |= granted;
        match quorum::vote_result(&membership, |node| role.votes.get(&node).copied()) {
            VoteResult::Won if is_candidate => {
                let clocks = std::mem::take(&mut role.clocks);
                self.become_leader(clocks);
            }
            VoteResult::Won => self.campaign(CampaignReason::ElectionTimeout),
            // Voters that have refused an early pre-vote grant it once they suspect the leader too.
            VoteResult::Lost if self.suspicion.is_some() => {}
            VoteResult::Lost => self.become_follower(None, "the election was lost"),
            VoteResult::Pending => {}
        }
    }

    /// Grants at most one vote per term, which gives Election Safety (thesis 3.4), and only to a
    /// candidate whose log is at least as up-to-date as this one, which gives Leader Completeness
    /// (thesis 3.6.1). [`EntryId`]'s ordering is that comparison: by term, then by index.
    pub(crate) fn on_vote_request(
        &mut self,
        from: NodeId,
        last: EntryId,
        reason: CampaignReason,
        two_voters: bool,
    ) {
        if self.withholds_vote(self.hard_state.term, reason) {
            self.emit_vote_withheld(from);
            return self.send_vote_response(from, false);
        }
        let can_vote = match self.hard_state.vote {
            _ if !self.may_vote(two_voters) => false,
            None => self.leader().is_none(),
            Some(voted_for) => voted_for == from,
        };
        let is_outdated = self.last_for_voting() > last;
        if can_vote && is_outdated && self.send_vote_catch_up(from, last) {
            return;
        }
        if !can_vote || is_outdated {
            return self.send_vote_response(from, false);
        }
        if self.hard_state.vote.is_none() {
            self.set_hard_state(HardState { vote: Some(from), ..self.hard_state });
            self.restart_election_timer();
        }
        self.send_vote_response(from, true);
        assert!(self.hard_state.vote == Some(from), "a vote is recorded before it is sent");
    }

    /// A granted vote is sent only once it is durable (thesis 3.8).
    pub(crate) fn send_vote_response(&mut self, to: NodeId, granted: bool) {
        let steady_ms = self.steady_ms().unwrap_or(0);
        let response = Message::VoteResponse { granted, wall_ms: self.wall_ms, steady_ms };
        if granted { self.send_after_sync(to, response) } else { self.send(to, response) }
    }

    /// A no-op with the epoch of this leader's term.
    pub(crate) fn noop(&self) -> Payload {
        Payload::Noop { epoch: self.config.epoch_seed.wrapping_add(self.hard_state.term.0) }
    }

    /// Becomes leader and appends a no-op. Committing it also commits the entries of earlier terms
    /// (thesis 3.6.2) and enables reads (thesis 6.4). `clocks` are the wall clocks that the voters
    /// reported.
    fn become_leader(&mut self, clocks: BTreeMap<NodeId, u64>) {
        assert!(self.hard_state.vote == Some(self.config.node), "a leader has voted for itself");
        assert!(self.log.damage.is_empty(), "a leader's log is intact");
        self.health.has_failed = false;
        self.role = RoleState::Leader(Box::new(Leader {
            term_start_index: self.log.last.index.next(),
            // The time between two leaders does not count: the uptime may lag behind real time, but
            // must never run ahead of it.
            uptime_start_ms: self.log.last_uptime_ms,
            elected_us: self.lease_promises.clock_us,
            ..Leader::default()
        }));
        self.sync_peers();
        clocks.into_iter().for_each(|(voter, wall_ms)| self.record_peer_clock(voter, 0, wall_ms));
        self.health.skipped_elections = 0;
        self.out.events.push(RaftEvent::BecameLeader(self.hard_state.term));
        let noop = self.append_as_leader(self.noop(), self.wall_ms);
        assert!(noop.term == self.hard_state.term, "a leader's first entry has its term");
    }
}
