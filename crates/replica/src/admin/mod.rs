//! Admin requests: leadership transfers and membership changes.
//!
//! Any node accepts a request and forwards it to the leader; the caller gets exactly one response.
//! Unlike proposals, admin requests are not deduplicated, so one that may have reached the leader
//! is never sent again.
//!
//! - `request`: the request and error types.
//! - `feature_level`: raises the cluster's feature level once every member supports it.

mod feature_level;
mod request;

pub(crate) use request::{CallStage, ClusterCall};
pub use request::{ClusterError, ClusterOutcome, ClusterRequest};

use quorate_raft::level::Level;
use quorate_raft::membership::ClusterRefusal;
use quorate_raft::ready::{self, ClusterEnd};
use quorate_raft::types::NodeId;

use crate::pending::{Asker, Caller};
use crate::effect::Effect;
use crate::input::Ticket;
use crate::wire::{ForwardAnswer, PeerMessage};
use crate::replica::Replica;

impl Replica {
    /// A local caller sends a request, or a peer sends one to this node as the leader.
    pub(crate) fn on_cluster(&mut self, asker: Asker, request: ClusterRequest) {
        if let Asker::Peer(from, _) = asker {
            if !self.leads_since_last_turn() {
                let leader = self.raft.leader();
                return self.answer_cluster(asker, Err(ClusterError::NoLeader { leader }));
            }
            // Refuse the request of a peer that is no longer a member. The peer may not know about its removal yet.
            if !self.raft.membership().members().contains(&from) {
                return self.answer_cluster(asker, Err(ClusterError::Removed));
            }
        }
        if self.operators.len() >= MAX_REQUESTS_LEN {
            return self.answer_cluster(asker, Err(ClusterError::Overloaded));
        }
        let (number, deadline) = (self.next_number(), self.tick + self.config.proposal_timeout_ticks);
        let call = ClusterCall { what: request, stage: CallStage::Queued };
        self.operators.insert(number, asker, call, self.tick, deadline);
    }

    /// Sends queued operator requests (leadership transfers and membership changes) to the leader once they are due. If this node leads, passes them
    /// to its own Raft core.
    pub(crate) fn send_cluster_requests(&mut self) {
        let Some(leader) = self.raft.leader() else {
            if self.is_removed() {
                for number in self.operators.all(|caller| caller.request.is_unsent()) {
                    self.end_cluster(number, Err(ClusterError::Removed));
                }
            }
            return;
        };
        while let Some(number) = self.operators.next_to_send(self.tick) {
            if leader == self.raft.node() {
                self.begin_cluster_request(number);
                continue;
            }
            let caller = self.operators.get_mut(number).expect("only waiting requests are sent");
            caller.request.stage = CallStage::Sent(leader);
            let (ticket, request) = (Ticket(number), caller.request.what.clone());
            self.send(leader, PeerMessage::ClusterRequest { ticket, request });
        }
    }

    /// Passes a cluster request to the Raft core. This node must be the leader.
    fn begin_cluster_request(&mut self, number: u64) {
        let level = self.level;
        let call = &mut self.operators.get_mut(number).expect("only waiting requests are sent").request;
        call.stage = CallStage::Begun;
        let input = match &call.what {
            ClusterRequest::Transfer { to } => ready::Input::Transfer { ticket: number, to: *to },
            // Nothing was applied since the start, so the feature level is not known yet.
            ClusterRequest::Join { .. } if level == Level::default() => {
                return self.queue_cluster_request(number, CallStage::Queued);
            }
            ClusterRequest::Join { max_level, .. } if !max_level.includes(level) => {
                let refusal = ClusterRefusal::LevelTooLow { level, max_level: *max_level };
                return self.end_cluster(number, Err(ClusterError::Refused(refusal)));
            }
            ClusterRequest::Change(change) | ClusterRequest::Join { change, .. } => {
                ready::Input::Change { ticket: number, change: change.clone() }
            }
        };
        self.raft.step(input);
    }

    /// Schedules a retry, after a pause, of a cluster request that was not carried out. If the request came from a peer and this node no longer
    /// leads, answers `NoLeader` instead: the peer then asks the new leader itself.
    pub(crate) fn queue_cluster_request(&mut self, number: u64, stage: CallStage) {
        let (not_before, leader) = (self.pause_until(), self.raft.leader());
        let Some(caller) = self.operators.get_mut(number) else { return };
        if caller.asker.is_peer() && leader != Some(self.raft.node()) {
            return self.end_cluster(number, Err(ClusterError::NoLeader { leader }));
        }
        caller.request.stage = stage;
        self.operators.send_at(number, not_before);
    }

    /// Called when this node loses the leadership. Answers `NoLeader` to the queued cluster requests of peers, so that the peers ask the next leader.
    pub(crate) fn return_cluster_requests(&mut self) {
        let is_unbegun = |caller: &Caller<ClusterCall>| caller.asker.is_peer() && caller.request.is_unsent();
        for number in self.operators.all(is_unbegun) {
            self.queue_cluster_request(number, CallStage::Queued);
        }
    }

    /// The leader has answered. Replies from any other node are ignored.
    pub(crate) fn on_cluster_reply(&mut self, from: NodeId, number: u64, result: ClusterOutcome) {
        if self.operators.get_mut(number).is_none_or(|caller| caller.request.stage != CallStage::Sent(from)) {
            return;
        }
        match result {
            Err(ClusterError::NoLeader { .. }) => self.queue_cluster_request(number, CallStage::Queued),
            result => self.end_cluster(number, result),
        }
    }

    /// Handles the result that the local Raft core reports for a leadership transfer or a membership change.
    pub(crate) fn on_cluster_end(&mut self, number: u64, end: ClusterEnd) {
        let result = match end {
            ClusterEnd::Done { node } => Ok(node),
            ClusterEnd::HandedOver { from } => {
                if let Some(caller) = self.operators.get_mut(number) {
                    caller.request.stage = CallStage::SteppedDown(from);
                }
                return self.tell_successor();
            }
            // The outcome is unknown: the next leader may or may not have the entry with the membership change.
            ClusterEnd::LeadershipLost => Err(ClusterError::TimedOut),
            ClusterEnd::Refused(ClusterRefusal::NotLeader { .. } | ClusterRefusal::NotYet) => {
                return self.queue_cluster_request(number, CallStage::Queued);
            }
            ClusterEnd::Refused(ClusterRefusal::UnderWay) => {
                return self.queue_cluster_request(number, CallStage::WaitsItsTurn);
            }
            ClusterEnd::Refused(refusal) => Err(ClusterError::Refused(refusal)),
        };
        self.end_cluster(number, result);
    }

    /// Answers the callers of a leadership transfer, once the new leader is known.
    pub(crate) fn tell_successor(&mut self) {
        let (term, leader) = (self.raft.term(), self.raft.leader());
        let is_told = |caller: &Caller<ClusterCall>| matches!(caller.request.stage, CallStage::SteppedDown(from) if from < term);
        let Some(leader) = leader else { return };
        for number in self.operators.all(is_told) {
            self.end_cluster(number, Ok(Some(leader)));
        }
    }

    /// Ends the requests that have reached their timeout.
    pub(crate) fn expire_cluster_requests(&mut self) {
        for number in self.operators.expired(self.tick) {
            let caller = self.operators.get_mut(number).expect("an expired request is waiting");
            let error = match caller.request.stage {
                CallStage::WaitsItsTurn => ClusterError::Refused(ClusterRefusal::UnderWay),
                CallStage::Queued => ClusterError::NoLeader { leader: self.last_leader() },
                CallStage::Begun | CallStage::Sent(_) | CallStage::SteppedDown(_) => ClusterError::TimedOut,
            };
            self.end_cluster(number, Err(error));
        }
    }

    fn end_cluster(&mut self, number: u64, result: ClusterOutcome) {
        if let Some(caller) = self.operators.remove(number) {
            self.answer_cluster(caller.asker, result);
        }
    }

    fn answer_cluster(&mut self, asker: Asker, result: ClusterOutcome) {
        match asker {
            Asker::Local(ticket) => self.effects.push(Effect::AnswerCluster { ticket, result }),
            Asker::Peer(peer, ticket) => self.reply(peer, ticket, ForwardAnswer::Cluster(result)),
            Asker::Node => unreachable!("only operators send such requests"),
        }
    }
}

/// The maximum number of unanswered operator requests (leadership transfers and membership changes) on a node. Further requests are refused as
/// `Overloaded`. The limit is low because operators send these requests by hand.
pub(crate) const MAX_REQUESTS_LEN: usize = 64;
