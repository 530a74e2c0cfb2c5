//! The event loop, which owns the replica. In each turn it passes events to the replica, and
//! executes the effects that result.
//!
//! The loop never blocks on another thread's queue. It therefore always drains its own inbox, and
//! full queues cannot deadlock.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant, UNIX_EPOCH};

use quorate_persist::transfer::ChunkJob;
use quorate_raft::entry::Membership;
use quorate_raft::quorum;
use quorate_raft::ready::RaftEvent;
use quorate_raft::status::Status;
use quorate_raft::types::{Index, NodeId, Term};
use quorate_replica::admin::AdminResult;
use quorate_replica::effect::Effect;
use quorate_replica::error::{ProposeError, ReadError};
use quorate_replica::input::{Input, Ticket};
use quorate_replica::replica::Replica;
use quorate_replica::request::Maintenance;
use quorate_replica::status::ReplicaStatus;
use quorate_replica::wire::PeerMessage;
use quorate_tls::Tls;
use quorate_transport::{ListenerHandle, SharedBootstrap};
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{broadcast, oneshot, watch};
use tokio_util::sync::CancellationToken;

use super::appeal::{self, Appeal};
use super::clock::Clock;
use super::comparison::Comparison;
use super::event::{Event, LogPlan, ProposeRequest, ReadRequest, StatusSender};
use super::logging::{ReplayLog, log_event};
use super::maintenance;
use super::proposals::{Callers, ProposalQueue};
use super::receiver::DrainingReceiver;
use super::tickets::Tickets;
use super::upgrade::PendingUpgrade;
use super::workers::Jobs;
use super::workers::applier::{ApplierJob, Readable};
use super::workers::log::LogJob;
use super::workers::snapshot::PeerJob;
use crate::config::Config;
use crate::error::{ConnectionError, NodeError, StatusError};
use crate::net::address_book::AddressBook;
use crate::net::identity::IdentityStore;
use crate::net::peers::{Peers, SendFailure};
use crate::status::{
    Election, Latency, Member, NodeInfo, NodeStatus, PeerStatus, Published, Stalls, merge_elections,
};
use crate::telemetry::metrics::{Counters, SlidingWindow};
use crate::telemetry::traces::ProposalTrace;

/// A busy node publishes its status at most this often, unless its role or membership changes.
const MIN_PUBLISH_INTERVAL: Duration = Duration::from_millis(20);
/// An idle node publishes its status this often.
const MAX_PUBLISH_INTERVAL: Duration = Duration::from_millis(100);
/// The most status requests that may be waiting for a peer's response.
const MAX_STATUS_REQUESTS: usize = 64;
/// The ticket of a status that no caller has asked for. Those of callers start at 1.
pub(super) const UNREQUESTED: Ticket = Ticket(0);

pub(super) struct EventLoop {
    pub(super) replica: Replica,
    pub(super) info: NodeInfo,
    pub(super) config: Config,
    pub(super) clock: Clock,
    pub(super) inbox: DrainingReceiver<Event>,
    pub(super) proposal_queue: Arc<ProposalQueue>,
    pub(super) queued_proposals: DrainingReceiver<ProposeRequest>,
    /// The proposals of the current turn.
    pub(super) new_proposals: Vec<ProposeRequest>,
    /// The reads that wait until the earlier ones are confirmed, or for the next tick at most. They
    /// then share one round of heartbeats.
    pub(super) new_reads: Vec<ReadRequest>,
    pub(super) peers: Arc<Peers>,
    /// The connections that peers have opened.
    pub(super) inbound: ListenerHandle,
    pub(super) identities: Arc<IdentityStore>,
    pub(super) bootstrap: Arc<SharedBootstrap>,
    pub(super) upgrade: watch::Sender<Option<PendingUpgrade>>,
    pub(super) jobs: Jobs,
    /// Set once the workers run.
    pub(super) applier: Option<Weak<Mutex<dyn Readable>>>,
    pub(super) maintenance: Arc<maintenance::Shared>,
    pub(super) addresses: AddressBook,
    pub(super) tls: Option<Tls>,
    pub(super) publisher: watch::Sender<Arc<Published>>,
    pub(super) counters: Arc<Counters>,
    pub(super) stop: CancellationToken,
    pub(super) proposals: Tickets<Callers>,
    pub(super) reads: Tickets<ReadRequest>,
    pub(super) status_requests: Tickets<StatusSender>,
    pub(super) admin_requests: Tickets<oneshot::Sender<AdminResult>>,
    pub(super) traces: broadcast::Sender<ProposalTrace>,
    /// The number of ticks passed to the replica so far.
    pub(super) ticks: u64,
    pub(super) published_at: Instant,
    pub(super) fsyncs: SlidingWindow,
    pub(super) commits: SlidingWindow,
    /// The number of ticks lost to process pauses since the last contact with a leader or a quorum.
    pub(super) skipped_ticks: u64,
    /// Whether this node has noticed its removal from the cluster.
    pub(super) removed: bool,
    /// Whether a quorum of the members rejects this node's connections.
    pub(super) rejected_by_quorum: bool,
    /// The elections that this node has won or heard of, newest first.
    pub(super) elections: Vec<Election>,
    pub(super) comparison: Comparison,
    pub(super) appeal: Option<Appeal>,
    pub(super) replay_log: ReplayLog,
}

impl EventLoop {
    /// Handles `events` and the timers that are due.
    pub(super) fn turn(
        &mut self,
        events: impl IntoIterator<Item = Event>,
    ) -> Result<(), NodeError> {
        self.replica.begin_turn(self.clock.now());
        for event in events {
            self.handle(event)?;
        }
        let ticks = self.ticks;
        self.tick();
        // A slow disk must not keep the proposals from their timeouts.
        if !self.defers_proposals() || self.ticks > ticks {
            let queued = std::iter::from_fn(|| self.queued_proposals.try_recv().ok());
            self.new_proposals.extend(queued.take(self.config.max_inbox_len));
        }
        let mut proposals = std::mem::take(&mut self.new_proposals);
        let command_bytes = proposals.iter().map(|request| request.command.body.len()).sum();
        self.propose(proposals.drain(..));
        self.new_proposals = proposals;
        if self.reads.len() == 0 || self.ticks > ticks {
            for read in self.new_reads.drain(..) {
                self.replica.step(Input::Read { ticket: self.reads.insert(read) });
            }
        }
        let mut effects = self.replica.drain();
        let state_changed = self.announce_changes(&mut effects)?;
        for effect in effects {
            self.execute(effect)?;
        }
        self.proposal_queue.budget.end_turn(command_bytes, self.replica.pending_bytes());
        let now = Instant::now();
        if state_changed || now.duration_since(self.published_at) >= MIN_PUBLISH_INTERVAL {
            self.maintain_links(now);
            self.request_verifications();
            self.advance_appeal(now)?;
            self.replay_log.update(&self.replica, now);
            self.publish(now);
        }
        if self.reads.len() == 0 && !self.new_reads.is_empty() { self.turn([]) } else { Ok(()) }
    }

    /// Whether `event` should get a turn of its own. A proposal that is not alone should rather wait in
    /// a queue, so that it shares its messages and its write with the next ones.
    pub(super) fn is_idle_for(&self, event: &Event) -> bool {
        let is_concurrent = matches!(event, Event::Propose(_))
            && (self.proposals.len() > 0 || !self.queued_proposals.is_empty());
        self.inbox.is_empty() && !is_concurrent
    }

    /// Removes and executes the Raft events among `effects`, and publishes the status if there are
    /// any. Returns whether there were.
    ///
    /// This precedes the other effects, because they wake callers. One that hears of a new leader or
    /// a full disk must not find a status from before that change.
    fn announce_changes(&mut self, effects: &mut Vec<Effect>) -> Result<bool, NodeError> {
        let mut state_changed = false;
        for event in effects.extract_if(.., |effect| matches!(effect, Effect::RaftEvent(_))) {
            self.execute(event)?;
            state_changed = true;
        }
        if state_changed {
            self.publish(Instant::now());
        }
        Ok(state_changed)
    }

    pub(super) fn next_deadline(&self) -> Instant {
        let ticks = if self.new_reads.is_empty() { self.replica.next_deadline_ticks() } else { 1 };
        self.clock.at_tick(self.ticks + ticks).min(self.published_at + MAX_PUBLISH_INTERVAL)
    }

    /// Passes the elapsed ticks to the replica, up to one heartbeat interval, and skips the rest.
    ///
    /// After a process pause the leader's heartbeat may have arrived but still be unread. The cap,
    /// and calling this after handling the waiting events, both prevent a needless election in that
    /// case.
    fn tick(&mut self) {
        let passed = self.clock.ticks() - self.ticks;
        if passed == 0 {
            return;
        }
        let elapsed = passed.min(self.config.ticks(self.config.heartbeat));
        let skipped = passed - elapsed;
        self.clock.skip_ticks(skipped);
        let had_contact = self.replica.raft().contact_ticks() == Some(0);
        self.skipped_ticks =
            if had_contact { skipped } else { self.skipped_ticks.saturating_add(skipped) };
        self.ticks += elapsed;
        self.replica.step(Input::Tick { elapsed });
    }

    fn handle(&mut self, event: Event) -> Result<(), NodeError> {
        match event {
            Event::Propose(request) => self.new_proposals.push(request),
            Event::Read(read) => self.new_reads.push(read),
            Event::ReadStale(read, last_contact) => {
                let _ = last_contact.send(self.last_contact());
                self.serve_read(read, Index(0), 0, ApplierJob::ReadStale)?;
            }
            Event::WaitFor(waiter, permit) => {
                self.jobs.applier(ApplierJob::WaitFor(waiter, permit))?
            }
            Event::Admin { request, reply } => {
                let ticket = self.admin_requests.insert(reply);
                self.replica.step(Input::Admin { ticket, request });
            }
            Event::ClusterStatus(responses) => self.request_statuses(&responses),
            Event::AddressHint(peer, address) => {
                if !self.peers.status(peer).is_some_and(|link| link.connected) {
                    self.addresses.on_hint(&self.replica.raft().membership(), peer, address);
                }
            }
            Event::Received { from, messages, permit: _permit } => {
                for message in messages {
                    self.handle_message(from, message);
                }
            }
            Event::Connected { peer, start } => {
                self.replica.step(Input::Connected { peer, start });
                let members = self.addresses.member_addresses(&self.replica.raft().membership());
                self.send(peer, &PeerMessage::MemberAddresses { members });
                self.share_elections(peer);
            }
            Event::Input(input) => self.replica.step(input),
            Event::ReadLog(request) => {
                let through = self.replica.status().applied_through;
                if request.from > through {
                    let _ = request.reply.send(LogPlan::NotYet);
                } else {
                    self.jobs.plan_read(request, through);
                }
            }
            Event::ExportWanted(recipient) => self.jobs.applier(ApplierJob::Export(recipient))?,
            Event::Exported(file) => self.jobs.chunks(ChunkJob::Offer(file))?,
            Event::DamageChanged => self.jobs.applier(ApplierJob::ReportDamage)?,
            Event::RepairWanted => self.propose_repair(),
            Event::Ignored => {}
        }
        Ok(())
    }

    /// No caller waits for the result: the checkpoint of the entry starts the repair.
    fn propose_repair(&mut self) {
        // Without a state of its own, the node needs a whole snapshot instead.
        if self.replica.raft().status().snapshot_lost {
            return;
        }
        let ticket = self.proposals.insert(Callers::One(oneshot::channel().0));
        let command = Maintenance::Repair.command();
        self.replica.step(Input::Propose { ticket, command, explain: false, timeout_ticks: None });
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "all other messages are the replica's")]
    fn handle_message(&mut self, from: NodeId, message: PeerMessage) {
        match message {
            PeerMessage::StatusRequest { ticket } => {
                let status = self.status().encode();
                self.send(from, &PeerMessage::StatusResponse { ticket, status });
            }
            PeerMessage::StatusResponse { ticket, status } => {
                let status = NodeStatus::decode(status).map_err(StatusError::Decode);
                if let Ok(status) = &status {
                    merge_elections(&mut self.elections, &status.elections);
                    self.compare_verification(from, status);
                }
                if let Some(caller) = self.status_requests.take(ticket) {
                    let _ = caller.try_send((from, status));
                }
            }
            PeerMessage::ScanRequest { ticket, index, from: first, to } => {
                if self.replica.raft().accepts_messages_from(from) {
                    self.jobs.scan(PeerJob::Scan { peer: from, ticket, index, from: first, to });
                }
            }
            PeerMessage::ScanResponse { ticket, entries } => {
                let _ = self.jobs.scan_responses.try_send((from, ticket, entries));
            }
            PeerMessage::ChecksumResponse { round: appeal::ROUND, checksum } => {
                if let Some(appeal) = &mut self.appeal {
                    appeal.on_response(from, checksum);
                }
            }
            // The snapshot may have the wrong state. But a leader may need this peer to commit, and
            // could then never find out.
            PeerMessage::SnapshotChunkRequest { .. }
                if self.maintenance.outvoted_at().is_some()
                    && self.replica.raft().leader() != Some(self.replica.raft().node()) => {}
            // The first message on every new connection.
            PeerMessage::MemberAddresses { members } => {
                self.peers.reconnect_now(from);
                self.replica.step(Input::PeerConnected { peer: from });
                let membership = self.replica.raft().membership();
                if let Some((_, address)) = members.iter().find(|(node, _)| *node == from) {
                    self.addresses.on_announcement(&membership, from, address);
                }
                if self.addresses.on_member_addresses(&membership, members) {
                    self.update_links(&membership);
                }
            }
            message => self.replica.step(Input::Received { from, message }),
        }
    }

    /// Sends this node's status to `responses`, and asks each peer for its own. The channel has
    /// capacity for one response per member.
    fn request_statuses(&mut self, responses: &StatusSender) {
        let own = self.status();
        let _ = responses.try_send((own.node, Ok(own)));
        for peer in self.peers.ids() {
            if let Some(link) = self.peers.status(peer).filter(|link| !link.connected) {
                let _ = responses.try_send((
                    peer,
                    Err(StatusError::NotConnected { last_error: ConnectionError::of(&link) }),
                ));
                continue;
            }
            let ticket = self.status_requests.insert(responses.clone());
            self.status_requests.keep_newest(MAX_STATUS_REQUESTS);
            self.send(peer, &PeerMessage::StatusRequest { ticket });
        }
    }

    fn record_election(&mut self, term: Term) {
        let leader = self.replica.raft().node();
        let time_ms = self.clock.now().wall_ms;
        merge_elections(&mut self.elections, &[Election { term, leader, time_ms }]);
        for peer in self.peers.ids() {
            self.share_elections(peer);
        }
    }

    /// Sends the status, which lists the elections. A node of an earlier release ignores it.
    fn share_elections(&mut self, to: NodeId) {
        if !self.elections.is_empty() {
            let status = self.status().encode();
            self.send(to, &PeerMessage::StatusResponse { ticket: UNREQUESTED, status });
        }
    }

    pub(super) fn send(&mut self, to: NodeId, message: &PeerMessage) {
        let Err(failure) = self.peers.send(to, message) else { return };
        if failure == SendFailure::Dropped {
            self.replica.step(Input::Dropped { peer: to });
        }
        // The replica only retries an admin request that definitely had no effect, which a timeout
        // cannot prove.
        if let PeerMessage::AdminRequest { ticket, .. } = message {
            self.replica.step(Input::AdminUnsent { ticket: *ticket });
        }
    }

    fn execute(&mut self, effect: Effect) -> Result<(), NodeError> {
        match effect {
            Effect::Send { to, message } => self.send(to, &message),
            Effect::Persist(write) => self.jobs.log(LogJob::Write(write))?,
            Effect::Fetch { purpose, from, through, max_bytes } => {
                self.jobs.log(LogJob::Fetch { purpose, from, through, max_bytes })?;
            }
            Effect::Apply(batch) => {
                let local = batch.waiters.iter().filter(|waiter| !waiter.forwarded);
                let callers =
                    local.map(|waiter| (waiter.ticket, self.take_callers(waiter.ticket))).collect();
                self.jobs.applier(ApplierJob::Apply { batch, callers })?;
            }
            Effect::Read { ticket, index, time_ms } => {
                let read = self.take_read(ticket);
                self.serve_read(read, index, time_ms, |read| ApplierJob::Read { read, time_ms })?;
            }
            Effect::Compact { through, keep } => {
                self.jobs.log(LogJob::Compact { through, keep })?
            }
            Effect::TakeSnapshot { term } => {
                self.jobs.applier(ApplierJob::TakeSnapshot { term })?
            }
            Effect::TakeCheckpoint { term } => {
                self.jobs.applier(ApplierJob::TakeCheckpoint { term })?
            }
            Effect::CheckpointFinished { saved } => {
                self.jobs.applier(ApplierJob::CheckpointFinished { saved })?
            }
            Effect::CloseSegment { through } => self.jobs.log(LogJob::CloseSegment { through })?,
            Effect::ExportSnapshot => self.jobs.export()?,
            Effect::RemoveSnapshot { last } => self.jobs.chunks(ChunkJob::Remove(last))?,
            Effect::Restore { last } => self.jobs.applier(ApplierJob::Restore { last })?,
            Effect::ReadChunk { to, last, chunk } => {
                self.jobs.chunks(ChunkJob::Read(to, last, chunk))?
            }
            Effect::StoreChunk { chunk, bytes } => {
                // If the quorum was the faulty side, its snapshot would replace the only correct state.
                if let Some(index) = *self.maintenance.outvoted_at() {
                    return Err(NodeError::Diverged { index, peers: Vec::new() });
                }
                self.jobs.chunks(ChunkJob::Store(chunk, bytes))?
            }
            Effect::DiscardSnapshot => self.jobs.chunks(ChunkJob::Discard)?,
            Effect::Respond { ticket, response } => {
                let callers = self.take_callers(ticket);
                if let Err(ProposeError::Overloaded) = response.outcome {
                    self.counters.overloaded.inc_by(callers.len() as u64);
                }
                self.proposal_queue.respond(callers, response);
            }
            Effect::RejectRead { ticket, error } => self.take_read(ticket).fail(error),
            Effect::RespondAdmin { ticket, result } => {
                let caller =
                    self.admin_requests.take(ticket).expect("an admin request gets one response");
                let _ = caller.send(result);
            }
            Effect::Diverged(divergence) => self.on_divergence(divergence)?,
            Effect::RaiseStartNumber { known } => {
                // This blocks the loop, but only once: after the data directory was restored from
                // an older copy, and before the node serves requests.
                if let Err(error) = self.identities.raise_start_number(known) {
                    tracing::error!(%error, "cannot persist the new start number of this node, retrying");
                }
            }
            Effect::Superseded { by } => return Err(NodeError::Superseded { by }),
            Effect::Traced(traced) => {
                let received = self.clock.wall_at(traced.trace.started_us);
                // Fails only if there are no subscribers.
                let _ = self.traces.send(ProposalTrace::new(*traced, received));
            }
            Effect::RaftEvent(RaftEvent::InvalidMessage { from, reason }) => {
                self.on_invalid_message(from, reason)
            }
            Effect::RaftEvent(event) => {
                if let RaftEvent::MembershipChanged { members, .. } = &event {
                    self.update_links(members);
                }
                if let RaftEvent::BecameLeader(term) = &event {
                    self.record_election(*term);
                }
                log_event(&self.replica.raft().status(), &event);
            }
        }
        Ok(())
    }

    /// Disconnects a peer that sent a message which no correct node would send.
    fn on_invalid_message(&self, from: NodeId, reason: &'static str) {
        self.counters.invalid_messages.inc();
        if self.inbound.close(from) {
            let node = self.replica.raft().node().get();
            tracing::error!(
                node,
                from = from.get(),
                reason,
                "closed the connection of a peer that sent an invalid message"
            );
        }
    }

    /// Runs an inline read if the applier is idle and has reached `index`. Otherwise queues the read
    /// behind the batches that the applier already has.
    fn serve_read(
        &self,
        read: ReadRequest,
        index: Index,
        time_ms: u64,
        job: impl FnOnce(ReadRequest) -> ApplierJob,
    ) -> Result<(), NodeError> {
        let applier = self.applier.as_ref().filter(|_| read.is_inline).and_then(Weak::upgrade);
        if let Some(applier) = applier
            && let Ok(mut applier) = applier.try_lock()
            && applier.has_reached(index)
        {
            applier.read(read, time_ms);
            return Ok(());
        }
        match self.jobs.applier.try_reserve() {
            Ok(permit) => permit.send(job(read)),
            Err(TrySendError::Full(())) => read.fail(ReadError::Overloaded),
            Err(TrySendError::Closed(())) => {
                return Err(NodeError::Exited { component: "applier" });
            }
        }
        Ok(())
    }

    /// Returns the time since this node last heard from a leader (on a leader, from a quorum),
    /// including process pauses.
    fn last_contact(&self) -> Option<Duration> {
        let ticks = self.replica.raft().contact_ticks()?;
        Some(self.config.duration_of(ticks.saturating_add(self.skipped_ticks)))
    }

    fn take_callers(&mut self, ticket: Ticket) -> Callers {
        self.proposals.take(ticket).expect("a proposal gets one response")
    }

    fn take_read(&mut self, ticket: Ticket) -> ReadRequest {
        self.reads.take(ticket).expect("a read gets one response")
    }

    /// Connects to the peers that `membership` requires.
    pub(super) fn update_links(&self, membership: &Membership) {
        // The members would reject a removed node, and one that waits for an upgrade.
        let is_apart = self.removed || self.upgrade.borrow().is_some();
        let peers = if is_apart { BTreeMap::new() } else { self.addresses.peers(membership) };
        self.peers.update(membership, &peers);
    }

    /// Brings the links up to date with removals, address changes and this node's progress in
    /// catching up.
    fn maintain_links(&mut self, now: Instant) {
        self.detect_rejection();
        let catching_up = self.replica.raft().is_rolled_back();
        if self.identities.set_catching_up(catching_up) && !catching_up {
            // Peers only retire this node's previous incarnation when a handshake says that the new
            // one has caught up.
            self.peers.reconnect_bulk();
        }
        let membership = self.replica.raft().membership();
        if !self.removed && self.replica.raft().was_removed() {
            self.removed = true;
            let node = self.replica.raft().node().get();
            tracing::warn!(node, "this node was removed from the cluster: stop it");
            self.update_links(&membership);
        }
        if self.addresses.take_moves(&membership, now) {
            self.update_links(&membership);
        }
        for peer in self.peers.close_expired() {
            self.inbound.close(peer);
        }
    }

    /// Detects that this node was removed while it was down: the other voters then reject its
    /// connections. It keeps trying to connect, because an uncommitted removal can be undone.
    fn detect_rejection(&mut self) {
        let raft = self.replica.raft();
        let node = raft.node();
        let members = raft.membership();
        let rejects = |peer| self.peers.status(peer).is_some_and(|link| link.unknown_to_peer);
        let rejected = raft.leader().is_none()
            && members.voters.iter().any(|voter| *voter != node && rejects(*voter))
            && quorum::has_quorum(&members, |voter| voter == node || rejects(voter));
        if rejected != self.rejected_by_quorum {
            self.rejected_by_quorum = rejected;
            self.replica.step(Input::RejectedAsNonMember(rejected));
            if rejected {
                let node = node.get();
                tracing::warn!(
                    node,
                    "the other members reject this node because it was removed from the cluster: stop it"
                );
            }
        }
    }

    fn publish(&mut self, now: Instant) {
        self.published_at = now;
        let ReplicaStatus { metrics: replica, snapshot_through, .. } = self.replica.status();
        self.fsyncs.advance(now, || self.counters.fsync.snapshot());
        self.commits.advance(now, || replica.commit_latency_us.clone());
        self.publisher.send_replace(Arc::new(Published {
            status: self.status(),
            members: Member::list(&self.replica.raft().membership(), &self.addresses),
            is_membership_committed: self.replica.raft().is_membership_committed(),
            last: self.replica.raft().last(),
            replica,
            snapshot_through,
        }));
    }

    fn status(&self) -> NodeStatus {
        let replica = self.replica.status();
        let expiry = self.tls.as_ref().map(Tls::expiry).unwrap_or_default();
        let time = |seconds| UNIX_EPOCH.checked_add(Duration::from_secs(seconds));
        let mut storage = self.maintenance.status().clone();
        if replica.raft.base.index.0 < storage.compacted_index.0 {
            // The log still has the data. What an earlier compaction has removed is not known.
            storage.compacted_index = Index(0);
        }
        let status = NodeStatus::new(&self.info, &self.replica);
        let wait = self.upgrade.borrow().as_ref().map(|pending| pending.wait.to_string());
        NodeStatus {
            upgrade: wait.or(status.upgrade.clone()),
            storage,
            bootstrapping: self.bootstrap.cluster().is_none(),
            divergences: self.counters.divergences.get(),
            state_checksum: self.counters.state_checksum(),
            certificate_expiry: expiry.certificate_s.and_then(time),
            ca_expiry: expiry.ca_s.and_then(time),
            fsync_latency: Latency::of(&self.fsyncs.recent(&self.counters.fsync.snapshot())),
            commit_latency: Latency::of(&self.commits.recent(&replica.metrics.commit_latency_us)),
            peers: self
                .peers
                .ids()
                .into_iter()
                .filter_map(|peer| self.peer_status(peer, &replica.raft))
                .collect(),
            elections: self.elections.clone(),
            stalls: self.stalls(),
            ..status
        }
    }

    fn stalls(&self) -> Stalls {
        let raft = self.replica.raft();
        let duration = |ticks| self.config.duration_of(ticks);
        Stalls {
            log: duration(raft.stalls().log_ticks),
            apply: duration(raft.stalls().apply_ticks),
            checkpoint: duration(self.replica.checkpoint_ticks()),
            limit: duration(raft.stall_limit_ticks()),
        }
    }

    fn peer_status(&self, peer: NodeId, raft: &Status) -> Option<PeerStatus> {
        let link = self.peers.status(peer)?;
        let progress = raft.peers.iter().find(|progress| progress.node == peer);
        let matched_index = progress.map(|progress| progress.matched);
        Some(PeerStatus {
            node: peer,
            address: link.address.clone(),
            connected: link.connected,
            last_error: ConnectionError::of(&link),
            matched_index,
            lag_entries: matched_index.map(|matched| raft.last.index.0.saturating_sub(matched.0)),
            send_failures: link.frames_dropped,
            sent_bytes: link.bytes_sent,
            unacknowledged: link.unacknowledged,
            clock_skew_ms: progress.and_then(|progress| progress.clock_skew_ms),
        })
    }
}
