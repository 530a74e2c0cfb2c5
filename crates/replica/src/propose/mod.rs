//! Proposals: admission, forwarding to the leader, and retries under the same request id. Every
//! caller gets exactly one response.
//!
//! `pending` holds the proposals in flight.

pub(crate) mod pending;

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_raft::ready::{self, Refusal};
use quorate_raft::types::{EntryId, Index, NodeId};

use crate::effect::{Effect, ProposalResponse, ProposeResult, Waiter};
use crate::error::ProposeError;
use crate::input::Ticket;
use crate::pending::{Origin, Pending};
use crate::propose::pending::{Command, PendingProposal, Stage};
use crate::replica::Replica;
use crate::request::{CommandEnvelope, CommandKind};
use crate::trace::leader::CommittedTrace;
use crate::trace::{LeaderTrace, Step, StepKind, Trace};
use crate::wire::{ForwardResponse, PeerMessage};

impl Replica {
    /// A local caller proposes a command.
    pub(crate) fn on_propose(
        &mut self,
        ticket: Ticket,
        command: CommandEnvelope,
        explain: bool,
        timeout_ticks: Option<u64>,
    ) {
        if let Err(error) = self.check_admission(&command) {
            self.count_rejection(&error);
            let response = ProposalResponse { outcome: Err(error), trace: None };
            return self.effects.push(Effect::Respond { ticket, response });
        }
        self.metrics.proposals_admitted += 1;
        let timeout = timeout_ticks.unwrap_or(u64::MAX).min(self.config.proposal_timeout_ticks);
        let bytes = command.body.len();
        let command = if command.request_id.is_some() {
            let bytes = command.encode_in(&mut self.proposals.block).expect("its limits were checked");
            Command::Encoded { bytes, own: None }
        } else {
            Command::AwaitingId(command)
        };
        self.admit(Origin::Local(ticket), command, bytes, explain, timeout);
    }

    /// Whether a command may be accepted.
    fn check_admission(&self, command: &CommandEnvelope) -> Result<(), ProposeError> {
        let bytes = command.body.len();
        let max_bytes = self.config.max_command_bytes;
        if bytes > max_bytes {
            return Err(ProposeError::TooLarge { bytes, max_bytes });
        }
        command.check_caller().map_err(|error| ProposeError::Malformed(error.message))?;
        if self.raft.is_paused() {
            // Refuse the proposal, because this node would be unable to apply it. With a full disk, the node can neither lead nor store the entries
            // of another leader.
            return Err(ProposeError::DiskFull);
        }
        if self.is_removed() {
            return Err(ProposeError::Removed);
        }
        // The leader has just refused proposals of this node because it was overloaded. It would refuse new ones too.
        let is_leader_overloaded = !self.is_leader() && self.tick < self.leader_overloaded_until;
        let full = self.proposals.len() >= self.config.max_pending_len
            || self.proposals.bytes + bytes > self.config.max_pending_bytes
            || self.is_applier_behind()
            || is_leader_overloaded;
        if full { Err(ProposeError::Overloaded) } else { Ok(()) }
    }

    /// Whether this node leads and too many committed entries wait for its applier. A follower has no such limit: while it catches up, it can still
    /// forward proposals to the leader.
    fn is_applier_behind(&self) -> bool {
        self.is_leader() && self.apply.through.0 - self.apply.applied.0 > self.config.max_apply_lag_len
    }

    /// Queues a proposal to be sent in this turn. If `explain` is set, also starts a trace of the proposal's progress, unless `max_traces_len`
    /// proposals are already being traced.
    fn admit(&mut self, origin: Origin, command: Command, bytes: usize, explain: bool, timeout: u64) {
        let (number, now_us) = (self.next_number(), self.now.monotonic_us);
        let mut trace = None;
        if explain && self.traced.len() < self.config.max_traces_len {
            self.traced.push(number);
            let trace = trace.insert(Box::new(Trace::new(self.raft.node(), now_us)));
            if !origin.is_peer() {
                trace.add(now_us, StepKind::Accepted);
            }
        }
        let proposal = PendingProposal {
            command,
            bytes,
            stage: Stage::New,
            sent_to: BTreeSet::new(),
            sent: false,
            overloads: 0,
            admitted_us: now_us,
            trace,
        };
        match origin {
            Origin::Peer(peer, ticket) => {
                let fresh = self.proposals.forwarded.insert((peer, ticket));
                assert!(fresh, "a repeated proposal is not added");
            }
            Origin::Local(_) | Origin::Node => self.proposals.bytes += bytes,
        }
        let deadline = self.tick.saturating_add(timeout);
        self.proposals.callers.insert(number, origin, proposal, self.tick, deadline);
    }

    /// Handles proposals that `peer` has forwarded here because it believes that this node leads.
    pub(crate) fn on_forward(&mut self, peer: NodeId, proposals: Vec<(Ticket, Bytes, bool)>) {
        for (ticket, command, explain) in proposals {
            self.metrics.forwards_received += 1;
            if self.proposals.forwarded.contains(&(peer, ticket)) {
                // Ignore a duplicate of a waiting proposal. The peer gets its answer when the first copy is applied or this node loses the
                // leadership.
                continue;
            }
            if !self.leads_since_last_turn() {
                self.respond(peer, ticket, ForwardResponse::NotLeader);
            } else if self.proposals.forwarded.len() >= self.config.max_forwarded_len
                || self.is_applier_behind()
            {
                self.respond(peer, ticket, ForwardResponse::Overloaded);
            } else {
                let bytes = command.len();
                let command = Command::Encoded { bytes: command, own: None };
                // No timeout here: the forwarding peer has its own timeout for the proposal.
                self.admit(Origin::Peer(peer, ticket), command, bytes, explain, u64::MAX);
            }
        }
    }

    /// Sends all due proposals to the leader, or passes them to the Raft core if this node leads. Several proposals share a message up to its size
    /// limit. Without a leader the proposals wait.
    pub(crate) fn send_proposals(&mut self) {
        let Some(leader) = self.raft.leader() else {
            return self.reject_unsent();
        };
        let (now_us, timestamp_ms) = (self.now.monotonic_us, self.now.wall_ms);
        let mut batch = Vec::new();
        let mut bytes = 0;
        while let Some(number) = self.proposals.callers.next_to_send(self.tick) {
            let Some((proposal, command)) = self.proposals.encoded(number) else {
                self.open_session();
                continue;
            };
            self.metrics.proposals_retried += u64::from(proposal.stage != Stage::New);
            if leader == self.raft.node() {
                proposal.stage = Stage::Submitted;
                self.raft.step(ready::Input::Propose { ticket: number, command, timestamp_ms });
                continue;
            }
            proposal.stage = Stage::Forwarded(leader);
            proposal.sent_to.insert(leader);
            proposal.sent = true;
            if let Some(trace) = &mut proposal.trace {
                trace.add(now_us, StepKind::Forwarded { leader });
            }
            bytes += command.len();
            batch.push((Ticket(number), command, proposal.trace.is_some()));
            self.metrics.forwards_sent += 1;
            self.proposals.callers.send_at(number, self.tick + self.config.forward_retry_ticks);
            if bytes >= self.config.max_forward_bytes {
                self.send(leader, PeerMessage::Forward { proposals: std::mem::take(&mut batch) });
                bytes = 0;
            }
        }
        if !batch.is_empty() {
            self.send(leader, PeerMessage::Forward { proposals: batch });
        }
    }

    /// Called while no leader is known. If this node has a full disk or was removed from the cluster, its unsent proposals are refused at once. If
    /// this node was removed, its sent proposals also fail, with an unknown outcome: no leader will answer them.
    fn reject_unsent(&mut self) {
        let removed = self.is_removed();
        if !removed && !self.raft.is_paused() {
            return;
        }
        let is_rejected = |caller: &Pending<PendingProposal>| {
            matches!(caller.origin, Origin::Local(_)) && (removed || !caller.request.sent)
        };
        for number in self.proposals.callers.all(is_rejected) {
            let was_sent = self.proposals.get_mut(number).is_some_and(|proposal| proposal.sent);
            let error = match (was_sent, removed) {
                (true, _) => ProposeError::TimedOut,
                (false, true) => ProposeError::Removed,
                (false, false) => ProposeError::DiskFull,
            };
            self.complete(number, Err(error), None);
        }
    }

    /// Sends the command that opens the node's own session, unless that is under way.
    fn open_session(&mut self) {
        if let Some(command) = self.proposals.session.open() {
            let bytes = command.encode().expect("an envelope without a body is within all limits");
            let command = Command::Encoded { bytes, own: Some((self.proposals.session.id, 0)) };
            self.admit(Origin::Node, command, 0, false, self.config.proposal_timeout_ticks);
        }
    }

    /// Proposes a command of the leader itself; no caller waits for it. Returns the number of the proposal.
    pub(crate) fn propose_internal(&mut self, kind: CommandKind, body: Bytes) -> u64 {
        let envelope = CommandEnvelope { kind, body, ..CommandEnvelope::default() };
        let command = envelope.encode().expect("an envelope without other fields is within all limits");
        let (ticket, timestamp_ms) = (self.next_number(), self.now.wall_ms);
        self.raft.step(ready::Input::Propose { ticket, command, timestamp_ms });
        ticket
    }

    /// After a leader change, schedules a resend of the proposals that were forwarded to an earlier leader or were refused.
    pub(crate) fn send_to_new_leader(&mut self) {
        let is_elsewhere = |caller: &Pending<PendingProposal>| {
            matches!(caller.request.stage, Stage::Forwarded(_) | Stage::Rejected)
        };
        for number in self.proposals.callers.all(is_elsewhere) {
            self.proposals.callers.send_at(number, self.tick);
        }
    }

    /// This node has lost the leadership. The peers whose proposals are not committed are told at once: they retry at the next leader with the
    /// same request id. Local proposals wait, because this node will see in its log whether their entries are committed.
    pub(crate) fn redirect_forwarded(&mut self) {
        let is_lost = |caller: &Pending<PendingProposal>| {
            caller.origin.is_peer() && !matches!(caller.request.stage, Stage::Dispatched(_))
        };
        for number in self.proposals.callers.all(is_lost) {
            self.retry(number, false);
        }
    }

    /// The protocol has appended a proposal to the log of this leader.
    pub(crate) fn on_accepted(&mut self, number: u64, entry: EntryId) {
        let Some(proposal) = self.proposals.get_mut(number) else {
            return self.timer.on_accepted(number, entry.index);
        };
        assert!(proposal.stage == Stage::Submitted, "only an offered proposal is accepted");
        proposal.stage = Stage::Appended(entry);
        proposal.sent = true;
        if let Some(trace) = &mut proposal.trace {
            trace.add(self.now.monotonic_us, StepKind::Appended { entry });
        }
        self.retry_truncated(entry.index.prev());
        self.waiters.push_back((entry.index, number));
    }

    /// The Raft core of this node has refused a proposal, so the proposal is not in the log.
    pub(crate) fn on_refused(&mut self, number: u64, refusal: Refusal) {
        let Some(caller) = self.proposals.callers.get_mut(number) else {
            let retry_tick = self.tick.saturating_add(self.config.retry_delay_ticks);
            return self.timer.on_refused(number, retry_tick);
        };
        let (origin, proposal) = (caller.origin, &caller.request);
        assert!(proposal.stage == Stage::Submitted, "only an offered proposal is refused");
        let error = match refusal {
            // The refusal is temporary, so retry the proposal: soon another node will lead, or this leader will accept proposals again.
            Refusal::NotLeader { .. } | Refusal::TransferInProgress => return self.retry(number, false),
            Refusal::TooLarge => {
                ProposeError::TooLarge { bytes: proposal.bytes, max_bytes: self.config.max_command_bytes }
            }
            // The leader is overloaded or its disk is full. Retry the proposal if it is not from a local caller, or if an earlier attempt may still
            // be applied. Fail all other proposals at once, because retrying them would fill the queue.
            Refusal::Overloaded | Refusal::DiskFull
                if proposal.sent || !matches!(origin, Origin::Local(_)) =>
            {
                return self.retry(number, refusal == Refusal::Overloaded);
            }
            Refusal::Overloaded => ProposeError::Overloaded,
            Refusal::DiskFull => ProposeError::DiskFull,
        };
        self.complete(number, Err(error), None);
    }

    /// Handles the answer of node `from` to a proposal, read request or cluster request that this node forwarded to it.
    pub(crate) fn on_forward_response(&mut self, from: NodeId, number: u64, response: ForwardResponse) {
        let is_read = self.reads.was_sent_to(number, from);
        let proposal = self.proposals.get_mut(number).filter(|proposal| proposal.sent_to.contains(&from));
        // Ignore a late refusal if the proposal was sent to another node since.
        let (was_asked, is_at_sender) =
            proposal.map_or((false, false), |proposal| (true, proposal.stage == Stage::Forwarded(from)));
        match response {
            // All copies of a proposal have the same outcome. So accept the outcome from any node to which the proposal was ever forwarded, even if
            // the proposal was sent elsewhere since.
            ForwardResponse::Proposal(ProposalResponse { outcome, trace }) if was_asked => {
                self.complete(number, outcome, trace);
            }
            ForwardResponse::ReadIndex { index, time_ms } if is_read => {
                self.on_read_index(number, index, time_ms);
            }
            ForwardResponse::Admin(result) => self.on_admin_response(from, number, result),
            ForwardResponse::NotLeader | ForwardResponse::Overloaded if is_read => {
                let not_before = self.next_retry_tick();
                self.on_read_rejected(number, not_before);
            }
            ForwardResponse::NotLeader if is_at_sender => self.retry(number, false),
            ForwardResponse::Overloaded if is_at_sender => {
                self.retry(number, true);
                self.leader_overloaded_until = self.tick + self.config.retry_delay_ticks;
            }
            ForwardResponse::Proposal(_)
            | ForwardResponse::ReadIndex { .. }
            | ForwardResponse::NotLeader
            | ForwardResponse::Overloaded => {}
        }
    }

    /// Another entry has replaced the entry of this proposal. The proposal is sent to the leader again, under the same request id.
    pub(crate) fn on_replaced(&mut self, number: u64) {
        let Some(caller) = self.proposals.callers.get_mut(number) else { return };
        if !matches!(caller.request.stage, Stage::Appended(_)) {
            return;
        }
        if caller.origin.is_peer() {
            return self.retry(number, false);
        }
        caller.request.stage = Stage::Rejected;
        self.proposals.callers.send_at(number, self.tick);
    }

    /// The log was truncated after `last`. Retries the proposals whose entries were removed.
    pub(crate) fn retry_truncated(&mut self, last: Index) {
        while let Some(&(_, number)) = self.waiters.back().filter(|(index, _)| *index > last) {
            self.waiters.pop_back();
            self.on_replaced(number);
        }
    }

    /// Retries a refused proposal after a pause. While the leader is overloaded, the pause doubles with each attempt: otherwise the retries alone
    /// would keep the leader busy.
    ///
    /// If a peer forwarded the proposal, this function only sends the refusal to that peer, which then retries.
    fn retry(&mut self, number: u64, overloaded: bool) {
        let pause = self.next_retry_tick() - self.tick;
        let Some(caller) = self.proposals.callers.get_mut(number) else { return };
        if let Origin::Peer(peer, ticket) = caller.origin {
            drop(self.proposals.remove(number));
            let response = if overloaded { ForwardResponse::Overloaded } else { ForwardResponse::NotLeader };
            return self.respond(peer, ticket, response);
        }
        let proposal = &mut caller.request;
        proposal.stage = Stage::Rejected;
        proposal.overloads = if overloaded { (proposal.overloads + 1).min(MAX_OVERLOADS_COUNTED) } else { 0 };
        let doublings = u32::from(proposal.overloads.saturating_sub(1));
        self.proposals.callers.send_at(number, self.tick + (pause << doublings));
    }

    /// Returns the caller that waits for proposal `number`, so that the applier can answer that caller.
    ///
    /// `committed` is the entry that was committed at the proposal's index. If it is not the proposal's entry, this method retries the proposal and
    /// returns `None`.
    pub(crate) fn take_waiter(&mut self, number: u64, committed: EntryId) -> Option<Waiter> {
        let caller = self.proposals.callers.get_mut(number)?;
        let Stage::Appended(entry) = caller.request.stage else {
            // The proposal no longer waits for this entry, for example because it was sent to a leader again.
            return None;
        };
        if entry != committed {
            self.on_replaced(number);
            return None;
        }
        let index = entry.index;
        if let (Some(trace), Command::Encoded { bytes, .. }) =
            (&caller.request.trace, &caller.request.command)
            && self.committed_traces.len() < self.config.max_traces_len
        {
            let until_tick = self.tick + self.config.forward_retry_ticks;
            let traced = LeaderTrace::of(trace, bytes);
            self.committed_traces.extend(traced.map(|traced| CommittedTrace { entry, until_tick, traced }));
        }
        let Origin::Local(ticket) = caller.origin else {
            caller.request.stage = Stage::Dispatched(entry);
            caller.deadline = u64::MAX;
            return Some(Waiter { index, ticket: Ticket(number), forwarded: true, trace: None });
        };
        let PendingProposal { admitted_us, trace, .. } = self.proposals.remove(number)?.request;
        self.metrics.proposals_applied_here += 1;
        self.metrics.commit_latency_us.observe(self.now.monotonic_us.saturating_sub(admitted_us));
        Some(Waiter { index, ticket, forwarded: false, trace })
    }

    /// Ends the proposals that have reached their timeout.
    pub(crate) fn expire_proposals(&mut self) {
        for number in self.proposals.callers.expired(self.tick) {
            let proposal = self.proposals.get_mut(number).expect("an expired proposal is waiting");
            let error = if proposal.sent {
                ProposeError::TimedOut
            } else if proposal.overloads > 0 {
                ProposeError::Overloaded
            } else {
                ProposeError::NoLeader { leader: self.last_leader() }
            };
            self.complete(number, Err(error), None);
        }
    }

    /// Ends a proposal and answers its caller. `steps` are the trace steps that the leader recorded.
    pub(crate) fn complete(&mut self, number: u64, mut outcome: ProposeResult, steps: Option<Vec<Step>>) {
        let Some(Pending { origin, request: proposal, .. }) = self.proposals.remove(number) else {
            return;
        };
        let session = self.proposals.session.id;
        let is_own =
            matches!(proposal.command, Command::Encoded { own: Some((own, _)), .. } if own == session);
        let ticket = match origin {
            Origin::Local(ticket) => ticket,
            Origin::Node => {
                if is_own {
                    self.proposals.session.on_opened(&outcome);
                }
                // This node's attempt to open its own session has ended. Retry the proposals that waited for a request id from that session. If the
                // attempt failed, the retry starts a new attempt.
                for number in std::mem::take(&mut self.proposals.awaiting_id) {
                    self.proposals.callers.send_at(number, self.tick);
                }
                return;
            }
            Origin::Peer(peer, ticket) => {
                let trace = proposal.trace.map(|trace| trace.finish(self.now.monotonic_us));
                let (bytes, max_bytes) =
                    (outcome.as_ref().map_or(0, Bytes::len), self.config.max_reply_bytes);
                if bytes > max_bytes {
                    // The reply is too large for a frame and would be dropped. Then the peer would ask for it again until its timeout.
                    let why = format!("it has {bytes} bytes, and the leader can send {max_bytes} at most");
                    outcome = Err(ProposeError::ReplyMalformed(why));
                }
                return self.respond(
                    peer,
                    ticket,
                    ForwardResponse::Proposal(ProposalResponse { outcome, trace }),
                );
            }
        };
        if is_own && outcome == Err(ProposeError::SessionUnknown) {
            // The cluster has closed the session. An earlier copy of this request may have been applied before that, so its outcome is unknown.
            // Proposals that were never sent get their ids from a new session.
            self.proposals.session.replace();
        }
        let trace =
            proposal.trace.map(|trace| trace.steps.into_iter().chain(steps.into_iter().flatten()).collect());
        match &outcome {
            Err(error) => self.count_rejection(error),
            Ok(_) => {
                self.metrics.proposals_applied_by_leader += 1;
                let us = self.now.monotonic_us.saturating_sub(proposal.admitted_us);
                self.metrics.commit_latency_us.observe(us);
            }
        }
        self.effects.push(Effect::Respond { ticket, response: ProposalResponse { outcome, trace } });
    }

    fn count_rejection(&mut self, error: &ProposeError) {
        let counter = match error {
            ProposeError::Overloaded => &mut self.metrics.rejected_overloaded,
            ProposeError::NoLeader { .. } => &mut self.metrics.rejected_no_leader,
            ProposeError::TimedOut => &mut self.metrics.rejected_timed_out,
            ProposeError::DiskFull => &mut self.metrics.rejected_disk_full,
            ProposeError::TooLarge { .. }
            | ProposeError::Removed
            | ProposeError::RequestIdExpired
            | ProposeError::SessionUnknown
            | ProposeError::IdempotencyConflict
            | ProposeError::Malformed(_)
            | ProposeError::ReplyMalformed(_)
            | ProposeError::Stopped { .. } => &mut self.metrics.rejected_other,
        };
        *counter += 1;
    }
}

/// Limits the exponential backoff of a proposal that is refused as overloaded. The retry pause stops doubling after this many refusals in a row. It
/// is then 32 times the first pause.
const MAX_OVERLOADS_COUNTED: u8 = 6;
