//! Admin requests: changes of the leader, the members, the time and the feature level.
//!
//! Any node accepts a request and forwards it to the leader; the caller gets exactly one response.
//! Unlike proposals, admin requests are not deduplicated, so one that may have reached the leader
//! is never sent again.
//!
//! - `request`: the request and error types.
//! - `feature_level`: raises the cluster's feature level once every member supports it.

mod feature_level;
mod request;

pub(crate) use request::{AdminCall, AdminStage};
pub use request::{AdminRequest, AdminResult, ClusterError};

use quorate_raft::level::Level;
use quorate_raft::membership::AdminRefusal;
use quorate_raft::ready::{self, AdminOutcome};
use quorate_raft::types::NodeId;

use crate::effect::Effect;
use crate::input::Ticket;
use crate::pending::{Origin, PendingRequest};
use crate::replica::Replica;
use crate::wire::{ForwardResponse, PeerMessage};

impl Replica {
    /// Accepts a request from a local caller or, on the leader, from a peer.
    pub(crate) fn on_admin_request(&mut self, origin: Origin, request: AdminRequest) {
        if let Origin::Peer(from, _) = origin {
            if !self.leads_since_last_turn() {
                let leader = self.raft.leader();
                return self.respond_admin(origin, Err(ClusterError::NoLeader { leader }));
            }
            // The peer may not know yet that it was removed.
            if !self.raft.membership().members().contains(&from) {
                return self.respond_admin(origin, Err(ClusterError::Removed));
            }
        }
        if self.admin_requests.len() >= MAX_REQUESTS_LEN {
            return self.respond_admin(origin, Err(ClusterError::Overloaded));
        }
        let number = self.next_number();
        let deadline = self.tick + self.config.proposal_timeout_ticks;
        let call = AdminCall { request, stage: AdminStage::Queued };
        self.admin_requests.insert(number, origin, call, self.tick, deadline);
    }

    /// Forwards the due requests to the leader, or submits them to Raft on the leader.
    pub(crate) fn send_admin_requests(&mut self) {
        let Some(leader) = self.raft.leader() else {
            if self.is_removed() {
                for number in self.admin_requests.all(|caller| caller.request.is_unsent()) {
                    self.complete_admin_request(number, Err(ClusterError::Removed));
                }
            }
            return;
        };
        while let Some(number) = self.admin_requests.next_to_send(self.tick) {
            if leader == self.raft.node() {
                self.start_admin_request(number);
                continue;
            }
            let caller =
                self.admin_requests.get_mut(number).expect("only pending requests are sent");
            caller.request.stage = AdminStage::Sent(leader);
            let ticket = Ticket(number);
            let request = caller.request.request.clone();
            self.send(leader, PeerMessage::AdminRequest { ticket, request });
        }
    }

    fn start_admin_request(&mut self, number: u64) {
        let level = self.level;
        let call = &mut self
            .admin_requests
            .get_mut(number)
            .expect("only pending requests are sent")
            .request;
        call.stage = AdminStage::Started;
        let input = match &call.request {
            AdminRequest::Transfer { to } => ready::Input::Transfer { ticket: number, to: *to },
            AdminRequest::ConfirmTime { time_ms } => {
                ready::Input::ConfirmTime { ticket: number, time_ms: *time_ms }
            }
            &AdminRequest::RaiseLevel { level } => return self.start_level_request(number, level),
            // Nothing was applied since the start, so the feature level is not known yet.
            AdminRequest::Join { .. } if level == Level::default() => {
                return self.requeue_admin_request(number, AdminStage::Queued);
            }
            AdminRequest::Join { max_level, .. } if !max_level.includes(level) => {
                let refusal = AdminRefusal::LevelTooLow { level, max_level: *max_level };
                return self.complete_admin_request(number, Err(ClusterError::Refused(refusal)));
            }
            AdminRequest::Change(change) | AdminRequest::Join { change, .. } => {
                ready::Input::Change { ticket: number, change: change.clone() }
            }
        };
        self.raft.step(input);
    }

    /// Retries a request that had no effect after a delay. If it came from a peer and this node is
    /// no longer the leader, responds `NoLeader` so that the peer retries instead.
    pub(crate) fn requeue_admin_request(&mut self, number: u64, stage: AdminStage) {
        let not_before = self.next_retry_tick();
        let leader = self.raft.leader();
        let Some(caller) = self.admin_requests.get_mut(number) else { return };
        if caller.origin.is_peer() && leader != Some(self.raft.node()) {
            return self.complete_admin_request(number, Err(ClusterError::NoLeader { leader }));
        }
        caller.request.stage = stage;
        self.admin_requests.send_at(number, not_before);
    }

    /// On losing leadership, sends queued requests back to the peers they came from.
    pub(crate) fn redirect_admin_requests(&mut self) {
        let is_unstarted = |caller: &PendingRequest<AdminCall>| {
            caller.origin.is_peer() && caller.request.is_unsent()
        };
        for number in self.admin_requests.all(is_unstarted) {
            self.requeue_admin_request(number, AdminStage::Queued);
        }
    }

    /// Handles the leader's response. Responses from other nodes are ignored.
    pub(crate) fn on_admin_response(&mut self, from: NodeId, number: u64, result: AdminResult) {
        if self
            .admin_requests
            .get_mut(number)
            .is_none_or(|caller| caller.request.stage != AdminStage::Sent(from))
        {
            return;
        }
        match result {
            Err(ClusterError::NoLeader { .. }) => {
                self.requeue_admin_request(number, AdminStage::Queued)
            }
            result => self.complete_admin_request(number, result),
        }
    }

    /// Handles the outcome reported by the local Raft core.
    pub(crate) fn on_admin_finished(&mut self, number: u64, end: AdminOutcome) {
        let result = match end {
            AdminOutcome::Done { node } => Ok(node),
            AdminOutcome::Transferred { from } => {
                if let Some(caller) = self.admin_requests.get_mut(number) {
                    caller.request.stage = AdminStage::SteppedDown(from);
                }
                return self.complete_transfers();
            }
            // The next leader may or may not have the entry.
            AdminOutcome::LeadershipLost => Err(ClusterError::TimedOut),
            AdminOutcome::Refused(
                AdminRefusal::NotLeader { .. } | AdminRefusal::LeaderNotReady,
            ) => {
                return self.requeue_admin_request(number, AdminStage::Queued);
            }
            AdminOutcome::Refused(AdminRefusal::ChangeInProgress) => {
                return self.requeue_admin_request(number, AdminStage::Blocked);
            }
            AdminOutcome::Refused(refusal) => Err(ClusterError::Refused(refusal)),
        };
        self.complete_admin_request(number, result);
    }

    /// Completes leadership transfers once the new leader is known.
    pub(crate) fn complete_transfers(&mut self) {
        let term = self.raft.term();
        let leader = self.raft.leader();
        let is_complete = |caller: &PendingRequest<AdminCall>| matches!(caller.request.stage, AdminStage::SteppedDown(from) if from < term);
        let Some(leader) = leader else { return };
        for number in self.admin_requests.all(is_complete) {
            let caller = self.admin_requests.get_mut(number).expect("the request is pending");
            let is_other = matches!(caller.request.request, AdminRequest::Transfer { to: Some(to) } if to != leader);
            let refusal = ClusterError::Refused(AdminRefusal::OtherLeader(leader));
            let result = if is_other { Err(refusal) } else { Ok(Some(leader)) };
            self.complete_admin_request(number, result);
        }
    }

    pub(crate) fn expire_admin_requests(&mut self) {
        for number in self.admin_requests.expired(self.tick) {
            let caller =
                self.admin_requests.get_mut(number).expect("an expired request is waiting");
            let error = match caller.request.stage {
                AdminStage::Blocked => ClusterError::Refused(AdminRefusal::ChangeInProgress),
                AdminStage::Queued => ClusterError::NoLeader { leader: self.last_leader() },
                AdminStage::Started | AdminStage::Sent(_) | AdminStage::SteppedDown(_) => {
                    ClusterError::TimedOut
                }
            };
            self.complete_admin_request(number, Err(error));
        }
    }

    fn complete_admin_request(&mut self, number: u64, result: AdminResult) {
        if let Some(caller) = self.admin_requests.remove(number) {
            self.respond_admin(caller.origin, result);
        }
    }

    fn respond_admin(&mut self, origin: Origin, result: AdminResult) {
        match origin {
            Origin::Local(ticket) => self.effects.push(Effect::RespondAdmin { ticket, result }),
            Origin::Peer(peer, ticket) => {
                self.respond(peer, ticket, ForwardResponse::Admin(result))
            }
            Origin::Node => unreachable!("only operators send such requests"),
        }
    }
}

/// The most pending admin requests per node. Operators send few.
pub(crate) const MAX_REQUESTS_LEN: usize = 64;
