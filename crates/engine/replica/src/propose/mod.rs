//! Proposals: admission, forwarding to the leader, and retries under the same request id. Every
//! caller gets exactly one response.
//!
//! `pending` holds the proposals in flight. `level` holds back those that need a higher feature
//! level, and `quiesce` holds back all of them before an upgrade.

mod level;
pub(crate) mod pending;
pub(crate) mod quiesce;

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_raft::ready::{self, Refusal};
use quorate_raft::types::{EntryId, Index, NodeId};

use crate::effect::{Effect, ProposalResponse, ProposeResult, Waiter};
use crate::error::{CommandError, ProposeError, ReplyError};
use crate::input::Ticket;
use crate::pending::{Origin, PendingRequest};
use crate::propose::pending::{PendingProposal, ProposalCommand, Stage};
use crate::replica::Replica;
use crate::request::{CommandEnvelope, CommandKind};
use crate::trace::leader::CommittedTrace;
use crate::trace::{LeaderTrace, StepKind, Trace};
use crate::wire::{ForwardResponse, PeerMessage};

impl Replica {
    pub(crate) fn on_propose(
        &mut self,
        ticket: Ticket,
        command: CommandEnvelope,
        explain: bool,
        timeout_ticks: Option<u64>,
    ) {
        if let Err(error) = self.check_admission(&command) {
            self.count_rejection(&error);
            let response = ProposalResponse::failed(error);
            return self.effects.push(Effect::Respond { ticket, response });
        }
        self.metrics.proposals_admitted += 1;
        let timeout = timeout_ticks.unwrap_or(u64::MAX).min(self.config.proposal_timeout_ticks);
        let bytes = command.body.len();
        let required_level = command.required_level;
        let command = if command.request_id.is_some() {
            let bytes =
                command.encode_in(&mut self.proposals.block).expect("its limits were checked");
            ProposalCommand::Encoded { bytes, own: None }
        } else {
            ProposalCommand::AwaitingId(command)
        };
        self.admit(Origin::Local(ticket), command, bytes, required_level, explain, timeout);
    }

    fn check_admission(&self, command: &CommandEnvelope) -> Result<(), ProposeError> {
        let bytes = command.body.len();
        let max_bytes = self.config.max_command_bytes;
        if bytes > max_bytes {
            return Err(ProposeError::TooLarge { bytes, max_bytes });
        }
        command.check_caller().map_err(CommandError::Decode)?;
        if self.raft.is_paused() {
            // With a full disk the node can neither lead nor store the leader's entries.
            return Err(ProposeError::DiskFull);
        }
        if self.is_removed() {
            return Err(ProposeError::Removed);
        }
        // The leader just rejected a proposal as overloaded, and would reject this one too.
        let is_leader_overloaded = !self.is_leader() && self.tick < self.leader_overloaded_until;
        let full = self.proposals.len() >= self.config.max_pending_len
            || self.proposals.bytes + bytes > self.config.max_pending_bytes
            || self.is_applier_behind()
            || is_leader_overloaded;
        if full { Err(ProposeError::Overloaded) } else { Ok(()) }
    }

    /// Only the leader limits apply lag: a follower can still forward proposals while it catches
    /// up.
    fn is_applier_behind(&self) -> bool {
        self.is_leader()
            && self.apply.through.0 - self.apply.applied.0 > self.config.max_apply_lag_len
    }

    /// Queues a proposal to be sent in this turn, and returns its request number.
    fn admit(
        &mut self,
        origin: Origin,
        command: ProposalCommand,
        bytes: usize,
        required_level: u16,
        explain: bool,
        timeout: u64,
    ) -> u64 {
        let number = self.next_number();
        let now_us = self.now.monotonic_us;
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
            required_level,
            stage: Stage::New,
            sent_to: BTreeSet::new(),
            sent: false,
            resent: false,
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
        self.proposals.requests.insert(number, origin, proposal, self.tick, deadline);
        number
    }

    pub(crate) fn on_forward(&mut self, peer: NodeId, proposals: Vec<(Ticket, Bytes, bool)>) {
        for (ticket, command, explain) in proposals {
            self.metrics.forwards_received += 1;
            if self.proposals.forwarded.contains(&(peer, ticket)) {
                // A retransmission. The pending copy will produce the response.
                continue;
            }
            if !self.leads_since_last_turn() {
                self.respond(peer, ticket, ForwardResponse::NotLeader);
            } else if self.proposals.forwarded.len() >= self.config.max_forwarded_len
                || self.is_applier_behind()
            {
                self.respond(peer, ticket, ForwardResponse::Overloaded);
            } else if let Err(error) = (self.check_forwarded)(&command) {
                // The peer may run another release, so it gets a response and stays connected.
                let response =
                    ProposalResponse::failed(CommandError::LeaderCannotDecode(error).into());
                self.respond(peer, ticket, ForwardResponse::Proposal(response));
            } else {
                let bytes = command.len();
                let command = ProposalCommand::Encoded { bytes: command, own: None };
                // The forwarding peer enforces the timeout.
                self.admit(Origin::Peer(peer, ticket), command, bytes, 0, explain, u64::MAX);
            }
        }
    }

    /// Forwards the due proposals to the leader in batches, or submits them to Raft on the leader.
    /// Without a leader they wait.
    pub(crate) fn send_proposals(&mut self) {
        let Some(leader) = self.raft.leader() else {
            return self.reject_unsent();
        };
        if !self.raise_first_level() {
            return;
        }
        let now_us = self.now.monotonic_us;
        let timestamp_ms = self.now.wall_ms;
        let mut batch = Vec::new();
        let mut bytes = 0;
        while let Some(number) = self.proposals.requests.next_to_send(self.tick) {
            if self.wait_for_level(number) {
                continue;
            }
            let Some((proposal, command)) = self.proposals.encoded(number) else {
                self.open_session();
                continue;
            };
            self.metrics.proposals_retried += u64::from(proposal.stage != Stage::New);
            proposal.resent = proposal.sent;
            if leader == self.raft.node() {
                proposal.stage = Stage::Submitted;
                if self.may_submit(number, &command) {
                    self.raft.step(ready::Input::Propose { ticket: number, command, timestamp_ms });
                } else {
                    self.retry(number, false);
                }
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
            self.proposals.requests.send_at(number, self.tick + self.config.forward_retry_ticks);
            if bytes >= self.config.max_forward_bytes {
                self.send(leader, PeerMessage::Forward { proposals: std::mem::take(&mut batch) });
                bytes = 0;
            }
        }
        if !batch.is_empty() {
            self.send(leader, PeerMessage::Forward { proposals: batch });
        }
    }

    /// With no leader known, fails unsent proposals early if the disk is full or this node was
    /// removed. On a removed node, sent proposals fail too, with an unknown outcome.
    fn reject_unsent(&mut self) {
        let removed = self.is_removed();
        if !removed && !self.raft.is_paused() {
            return;
        }
        let is_rejected = |caller: &PendingRequest<PendingProposal>| {
            matches!(caller.origin, Origin::Local(_)) && (removed || !caller.request.sent)
        };
        for number in self.proposals.requests.all(is_rejected) {
            let was_sent = self.proposals.get_mut(number).is_some_and(|proposal| proposal.sent);
            let error = match (was_sent, removed) {
                (true, _) => ProposeError::TimedOut,
                (false, true) => ProposeError::Removed,
                (false, false) => ProposeError::DiskFull,
            };
            self.complete(number, ProposalResponse::failed(error));
        }
    }

    /// Opens the node's own session, unless that is already in progress.
    fn open_session(&mut self) {
        if let Some(command) = self.proposals.session.open() {
            let bytes = command.encode().expect("an envelope without a body is within all limits");
            let command =
                ProposalCommand::Encoded { bytes, own: Some((self.proposals.session.id, 0)) };
            self.admit(Origin::Node, command, 0, 0, false, self.config.proposal_timeout_ticks);
        }
    }

    /// Proposes a command of the leader's own, with no waiter. Returns its request number.
    pub(crate) fn propose_internal(&mut self, kind: CommandKind, body: Bytes) -> u64 {
        let envelope = CommandEnvelope { kind, body, ..CommandEnvelope::default() };
        let command =
            envelope.encode().expect("an envelope without other fields is within all limits");
        let ticket = self.next_number();
        let timestamp_ms = self.now.wall_ms;
        self.raft.step(ready::Input::Propose { ticket, command, timestamp_ms });
        ticket
    }

    /// Resends forwarded and rejected proposals to the current leader.
    pub(crate) fn send_to_new_leader(&mut self) {
        let is_elsewhere = |caller: &PendingRequest<PendingProposal>| {
            matches!(caller.request.stage, Stage::Forwarded(_) | Stage::Rejected)
        };
        for number in self.proposals.requests.all(is_elsewhere) {
            self.proposals.requests.send_at(number, self.tick);
        }
    }

    /// On losing leadership, tells peers to retry their uncommitted proposals elsewhere. Local
    /// proposals keep waiting: the log will show whether they commit.
    pub(crate) fn redirect_forwarded(&mut self) {
        let is_lost = |caller: &PendingRequest<PendingProposal>| {
            caller.origin.is_peer() && !matches!(caller.request.stage, Stage::Dispatched(_))
        };
        for number in self.proposals.requests.all(is_lost) {
            self.retry(number, false);
        }
    }

    /// Raft appended a proposal to this leader's log.
    pub(crate) fn on_accepted(&mut self, number: u64, entry: EntryId) {
        let Some(proposal) = self.proposals.get_mut(number) else {
            return self.timer.on_accepted(number, entry.index);
        };
        assert!(proposal.stage == Stage::Submitted, "only a submitted proposal is accepted");
        proposal.stage = Stage::Appended(entry);
        proposal.sent = true;
        if let Some(trace) = &mut proposal.trace {
            trace.add(self.now.monotonic_us, StepKind::Appended { entry });
        }
        self.retry_truncated(entry.index.prev());
        self.waiters.push_back((entry.index, number));
    }

    /// Raft refused a proposal, so it is not in the log.
    pub(crate) fn on_refused(&mut self, number: u64, refusal: Refusal) {
        let Some(caller) = self.proposals.requests.get_mut(number) else {
            let retry_tick = self.tick.saturating_add(self.config.retry_delay_ticks);
            return self.timer.on_refused(number, retry_tick);
        };
        let origin = caller.origin;
        let proposal = &caller.request;
        assert!(proposal.stage == Stage::Submitted, "only a submitted proposal is refused");
        let error = match refusal {
            // Temporary: soon another node leads, or this one accepts proposals again.
            Refusal::NotLeader { .. } | Refusal::TransferInProgress => {
                return self.retry(number, false);
            }
            Refusal::TooLarge => ProposeError::TooLarge {
                bytes: proposal.bytes,
                max_bytes: self.config.max_command_bytes,
            },
            // Retry if an earlier attempt may still be applied, or if the proposal is not a local
            // caller's. Fail the rest, whose retries would only fill the queue.
            Refusal::Overloaded | Refusal::DiskFull
                if proposal.sent || !matches!(origin, Origin::Local(_)) =>
            {
                return self.retry(number, refusal == Refusal::Overloaded);
            }
            Refusal::Overloaded => ProposeError::Overloaded,
            Refusal::DiskFull => ProposeError::DiskFull,
        };
        self.complete(number, ProposalResponse::failed(error));
    }

    /// Handles the response to a forwarded proposal, read or admin request.
    pub(crate) fn on_forward_response(
        &mut self,
        from: NodeId,
        number: u64,
        response: ForwardResponse,
    ) {
        let is_read = self.reads.was_sent_to(number, from);
        let proposal =
            self.proposals.get_mut(number).filter(|proposal| proposal.sent_to.contains(&from));
        let was_resent = proposal.as_ref().is_some_and(|proposal| proposal.resent);
        let may_be_repeated = proposal.as_ref().is_some_and(|proposal| proposal.may_be_repeated());
        // A late rejection is ignored if the proposal has since been sent elsewhere.
        let (was_asked, is_at_sender) = proposal
            .map_or((false, false), |proposal| (true, proposal.stage == Stage::Forwarded(from)));
        match response {
            // A leader of another release may have accepted another copy, so the outcome is unknown.
            ForwardResponse::Proposal(ProposalResponse {
                outcome: Err(ProposeError::InvalidCommand(CommandError::LeaderCannotDecode(_))),
                ..
            }) if was_resent => {
                self.complete(number, ProposalResponse::failed(ProposeError::TimedOut))
            }
            // A transient reply is not cached, so another copy may still be applied.
            ForwardResponse::Proposal(ProposalResponse { outcome: Ok(reply), .. })
                if may_be_repeated && (self.is_transient)(&reply) =>
            {
                self.complete(number, ProposalResponse::failed(ProposeError::TimedOut))
            }
            // Otherwise all copies have the same outcome, so accept it from any node that was
            // sent one.
            ForwardResponse::Proposal(response) if was_asked => self.complete(number, response),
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

    /// The proposal's entry was overwritten, so resend it under the same request id.
    pub(crate) fn on_replaced(&mut self, number: u64) {
        let Some(caller) = self.proposals.requests.get_mut(number) else { return };
        if !matches!(caller.request.stage, Stage::Appended(_)) {
            return;
        }
        if caller.origin.is_peer() {
            return self.retry(number, false);
        }
        caller.request.stage = Stage::Rejected;
        self.proposals.requests.send_at(number, self.tick);
    }

    /// The log was truncated after `last`. Retries the proposals whose entries were removed.
    pub(crate) fn retry_truncated(&mut self, last: Index) {
        while let Some(&(_, number)) = self.waiters.back().filter(|(index, _)| *index > last) {
            self.waiters.pop_back();
            self.on_replaced(number);
        }
    }

    /// Retries a rejected proposal after a delay, with exponential backoff while the leader is
    /// overloaded. A forwarded proposal is returned to its peer, which retries instead.
    fn retry(&mut self, number: u64, overloaded: bool) {
        let delay = self.next_retry_tick() - self.tick;
        let Some(caller) = self.proposals.requests.get_mut(number) else { return };
        if let Origin::Peer(peer, ticket) = caller.origin {
            drop(self.proposals.remove(number));
            let response =
                if overloaded { ForwardResponse::Overloaded } else { ForwardResponse::NotLeader };
            return self.respond(peer, ticket, response);
        }
        let proposal = &mut caller.request;
        proposal.stage = Stage::Rejected;
        proposal.overloads =
            if overloaded { (proposal.overloads + 1).min(MAX_OVERLOADS_COUNTED) } else { 0 };
        let doublings = u32::from(proposal.overloads.saturating_sub(1));
        self.proposals.requests.send_at(number, self.tick + (delay << doublings));
    }

    /// Returns the waiter for a proposal whose index has committed. If `committed` is a different
    /// entry, retries the proposal instead.
    pub(crate) fn take_waiter(&mut self, number: u64, committed: EntryId) -> Option<Waiter> {
        let caller = self.proposals.requests.get_mut(number)?;
        let Stage::Appended(entry) = caller.request.stage else {
            // It was resent in the meantime.
            return None;
        };
        if entry != committed {
            self.on_replaced(number);
            return None;
        }
        let index = entry.index;
        if let (Some(trace), ProposalCommand::Encoded { bytes, .. }) =
            (&caller.request.trace, &caller.request.command)
            && self.committed_traces.len() < self.config.max_traces_len
        {
            let until_tick = self.tick + self.config.forward_retry_ticks;
            let traced = LeaderTrace::of(trace, bytes);
            self.committed_traces.extend(traced.map(|traced| CommittedTrace {
                entry,
                until_tick,
                traced,
            }));
        }
        let Origin::Local(ticket) = caller.origin else {
            caller.request.stage = Stage::Dispatched(entry);
            caller.deadline = u64::MAX;
            let ticket = Ticket(number);
            return Some(Waiter { index, ticket, forwarded: true, resent: false, trace: None });
        };
        let resent = caller.request.may_be_repeated();
        let PendingProposal { admitted_us, trace, .. } = self.proposals.remove(number)?.request;
        self.metrics.proposals_applied_here += 1;
        self.metrics.commit_latency_us.observe(self.now.monotonic_us.saturating_sub(admitted_us));
        Some(Waiter { index, ticket, forwarded: false, resent, trace })
    }

    pub(crate) fn expire_proposals(&mut self) {
        for number in self.proposals.requests.expired(self.tick) {
            let proposal = self.proposals.get_mut(number).expect("an expired proposal is waiting");
            let error = if proposal.sent {
                ProposeError::TimedOut
            } else if proposal.overloads > 0 {
                ProposeError::Overloaded
            } else {
                ProposeError::NoLeader { leader: self.last_leader() }
            };
            self.complete(number, ProposalResponse::failed(error));
        }
    }

    /// The applier has handed the outcome of a proposal back to the replica.
    pub(crate) fn on_outcome(&mut self, number: u64, outcome: ProposeResult) {
        let Some(proposal) = self.proposals.get_mut(number) else { return };
        let index = if let Stage::Dispatched(entry) = proposal.stage {
            entry.index
        } else {
            self.apply.applied
        };
        self.complete(number, ProposalResponse { outcome, index, trace: None });
    }

    /// Completes a proposal. The trace in `response` is the leader's part.
    fn complete(&mut self, number: u64, response: ProposalResponse) {
        let ProposalResponse { mut outcome, index, trace: steps } = response;
        let Some(PendingRequest { origin, request: proposal, .. }) = self.proposals.remove(number)
        else {
            return;
        };
        let session = self.proposals.session.id;
        let is_own = matches!(proposal.command, ProposalCommand::Encoded { own: Some((own, _)), .. } if own == session);
        let ticket = match origin {
            Origin::Local(ticket) => ticket,
            Origin::Node if self.proposals.level_guard.query == Some(number) => {
                return self.on_level_reply(number, outcome);
            }
            Origin::Node => {
                if is_own {
                    self.proposals.session.on_opened(&outcome);
                }
                // Resume the proposals that were waiting for the session. If opening it failed,
                // they trigger a new attempt.
                for number in std::mem::take(&mut self.proposals.awaiting_id) {
                    self.proposals.requests.send_at(number, self.tick);
                }
                return;
            }
            Origin::Peer(peer, ticket) => {
                let trace = proposal.trace.map(|trace| trace.finish(self.now.monotonic_us));
                let bytes = outcome.as_ref().map_or(0, Bytes::len);
                let max_bytes = self.config.max_reply_bytes;
                if bytes > max_bytes {
                    // The transport would drop it, and the peer would retry until it timed out.
                    outcome =
                        Err(ProposeError::InvalidReply(ReplyError::TooLarge { bytes, max_bytes }));
                }
                return self.respond(
                    peer,
                    ticket,
                    ForwardResponse::Proposal(ProposalResponse { outcome, index, trace }),
                );
            }
        };
        if is_own && outcome == Err(ProposeError::SessionUnknown) {
            // The session expired, possibly after an earlier copy was applied. Unsent proposals get
            // their ids from a new session.
            self.proposals.session.replace();
        }
        let trace = proposal
            .trace
            .map(|trace| trace.steps.into_iter().chain(steps.into_iter().flatten()).collect());
        match &outcome {
            Err(error) => self.count_rejection(error),
            Ok(_) => {
                self.metrics.proposals_applied_by_leader += 1;
                let us = self.now.monotonic_us.saturating_sub(proposal.admitted_us);
                self.metrics.commit_latency_us.observe(us);
            }
        }
        self.effects
            .push(Effect::Respond { ticket, response: ProposalResponse { outcome, index, trace } });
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
            | ProposeError::InvalidCommand(_)
            | ProposeError::InvalidReply(_)
            | ProposeError::EntryFull
            | ProposeError::LevelTooLow { .. }
            | ProposeError::TermChanged { .. }
            | ProposeError::Stopped { .. } => &mut self.metrics.rejected_other,
        };
        *counter += 1;
    }
}

/// Caps the backoff at 32 times the initial delay.
const MAX_OVERLOADS_COUNTED: u8 = 6;
