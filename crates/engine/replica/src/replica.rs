//! The [`Replica`]: the Raft core, and the requests that wait on it.
//!
//! A turn is one `begin_turn`, any number of `step`s, and one `drain`. `step` only records an
//! input; `drain` turns everything that changed into effects. All inputs of a turn therefore share
//! one log write, one message per peer and one batch for the applier.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;

use bytes::Bytes;
use quorate_raft::entry::Entry;
use quorate_raft::level::Level;
use quorate_raft::message::Message;
use quorate_raft::raft::Raft;
use quorate_raft::ready::{self, FetchKind, RaftEvent, Ready, Refusal};
use quorate_raft::status::Role;
use quorate_raft::types::{Index, NodeId, Term};

use crate::admin::{AdminCall, AdminStage};
use crate::apply::decode::check_envelope;
use crate::apply::divergence::{DivergenceDetector, StateChecksum};
use crate::apply::queue::ApplyQueue;
use crate::apply::timer::Timer;
use crate::config::ReplicaConfig;
use crate::effect::{ApplyBatch, Effect, FetchPurpose, ProposeResult};
use crate::error::ReadError;
use crate::hash::mix;
use crate::input::{Input, Now, Ticket};
use crate::pending::{Origin, PendingRequests};
use crate::propose::pending::Proposals;
use crate::propose::quiesce::Quiescence;
use crate::read::pending::Reads;
use crate::snapshot::catch_up::CatchUp;
use crate::snapshot::checkpoint::Checkpoints;
use crate::snapshot::export::Exports;
use crate::snapshot::policy::SnapshotPolicy;
use crate::snapshot::transfer::{ChunkRequest, SnapshotFetcher, SnapshotServer};
use crate::state_machine::{Codec, DecodeError, StateMachine};
use crate::status::{ReplicaMetrics, ReplicaStatus};
use crate::trace::leader::CommittedTrace;
use crate::wire::{ForwardResponse, PeerMessage};

/// One member of the cluster, without I/O.
///
/// Every local request gets exactly one response. All request numbers come from a single increasing
/// counter, so a late response can never be mistaken for another request's.
pub struct Replica {
    pub(crate) config: ReplicaConfig,
    pub(crate) raft: Raft,
    /// Checks the encoded envelope of a forwarded proposal before it enters the log.
    pub(crate) check_forwarded: fn(&Bytes) -> Result<(), DecodeError>,
    /// Returns whether an encoded reply is [transient](StateMachine::is_transient).
    pub(crate) is_transient: fn(&Bytes) -> bool,
    pub(crate) now: Now,
    /// Ticks since the start.
    pub(crate) tick: u64,
    /// The last request number allocated.
    number: u64,
    /// The generator state for retry jitter.
    jitter: u64,
    pub(crate) proposals: Proposals,
    /// New local proposals are rejected until this tick, because the leader reported overload.
    pub(crate) leader_overloaded_until: u64,
    /// Proposals in this node's log, as (index, request number), sorted by index. An overwritten
    /// entry is detected when its index is dispatched, appended again, or truncated.
    pub(crate) waiters: VecDeque<(Index, u64)>,
    pub(crate) reads: Reads,
    pub(crate) apply: ApplyQueue,
    pub(crate) snapshot_policy: SnapshotPolicy,
    pub(crate) checkpoints: Checkpoints,
    pub(crate) exports: Exports,
    /// The snapshot that this node fetches from a peer.
    pub(crate) fetcher: SnapshotFetcher,
    pub(crate) catch_up: CatchUp,
    /// The snapshots that peers fetch from this node.
    pub(crate) snapshot_server: SnapshotServer,
    /// The request numbers of traced proposals.
    pub(crate) traced: Vec<u64>,
    /// Traces of committed proposals that still await acknowledgements.
    pub(crate) committed_traces: Vec<CommittedTrace>,
    /// The term in which this node led at the end of the last turn.
    leading: Option<Term>,
    /// The last known leader and its term.
    leader: Option<(NodeId, Term)>,
    /// Whether a quorum rejects this node's connections as coming from a non-member.
    is_rejected: bool,
    /// Responses to peers, sent together at the end of the turn.
    responses: BTreeMap<NodeId, Vec<(Ticket, ForwardResponse)>>,
    divergence: DivergenceDetector,
    /// The feature level after the last applied entry. 0 if nothing was applied since the start.
    pub(crate) level: Level,
    /// The earliest tick for proposing a feature level again.
    pub(crate) level_not_before: u64,
    /// The last index of the log when this process started.
    pub(crate) replay_end: Index,
    pub(crate) timer: Timer,
    pub(crate) quiescence: Quiescence,
    /// The start number that each peer last accepted from this process.
    pub(crate) accepted_by: BTreeMap<NodeId, u64>,
    /// The highest start number, reported by a peer, for which this node has recorded a rollback.
    marked_for: u64,
    pub(crate) admin_requests: PendingRequests<AdminCall>,
    pub(crate) effects: Vec<Effect>,
    pub(crate) metrics: ReplicaMetrics,
}

impl fmt::Debug for Replica {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Replica").field("status", &self.status()).finish_non_exhaustive()
    }
}

impl Replica {
    /// Creates a replica. The applier must start from the newest snapshot, if there is one.
    ///
    /// # Panics
    ///
    /// Panics if `config` fails [`ReplicaConfig::validate`].
    pub fn new(config: ReplicaConfig, raft: Raft) -> Replica {
        let checked = config.validate();
        assert!(checked.is_ok(), "the replica's settings are valid: {checked:?}");
        #[expect(
            clippy::cast_possible_truncation,
            reason = "the lower half of the session is taken on purpose"
        )]
        let number = config.session as u64 >> 2;
        Replica {
            check_forwarded: check_envelope::<Bytes>,
            is_transient: |_| false,
            now: Now::default(),
            tick: 0,
            number,
            jitter: config.seed,
            proposals: Proposals::new(config.session),
            leader_overloaded_until: 0,
            waiters: VecDeque::new(),
            reads: Reads::default(),
            apply: ApplyQueue::new(raft.snapshot().index),
            snapshot_policy: SnapshotPolicy::starting_from(&raft),
            checkpoints: Checkpoints::default(),
            exports: Exports::default(),
            fetcher: SnapshotFetcher::default(),
            catch_up: CatchUp::default(),
            snapshot_server: SnapshotServer::default(),
            traced: Vec::new(),
            committed_traces: Vec::new(),
            leading: None,
            leader: None,
            is_rejected: false,
            responses: BTreeMap::new(),
            divergence: DivergenceDetector::default(),
            level: Level::default(),
            level_not_before: 0,
            replay_end: raft.last().index,
            timer: Timer::default(),
            quiescence: Quiescence::default(),
            accepted_by: BTreeMap::new(),
            marked_for: 0,
            admin_requests: PendingRequests::default(),
            effects: Vec::new(),
            metrics: ReplicaMetrics::default(),
            raft,
            config,
        }
    }

    /// Sets the type of the state machine's commands, which by default are any bytes. A leader
    /// refuses a forwarded command that does not decode as `C`. Local callers must check their own.
    #[must_use]
    pub fn with_command_type<C: Codec>(mut self) -> Replica {
        self.check_forwarded = check_envelope::<C>;
        self
    }

    /// Sets the state machine that says which replies are [transient](StateMachine::is_transient).
    /// By default none is.
    #[must_use]
    pub fn with_replies_of<S: StateMachine>(mut self) -> Replica {
        self.is_transient = |reply| S::Reply::decode(reply).is_ok_and(|it| S::is_transient(&it));
        self
    }

    /// Replaces the empty Raft state of a node that has waited for its bootstrap or its upgrade.
    /// Pending requests keep waiting for a leader.
    ///
    /// # Panics
    ///
    /// Panics if this replica already has a log.
    pub fn on_bootstrapped(&mut self, raft: Raft) {
        assert!(self.raft.last().index == Index(0), "a node is bootstrapped once");
        if raft.snapshot().index > Index(0) {
            self.apply = ApplyQueue::new(raft.snapshot().index);
            self.snapshot_policy = SnapshotPolicy::starting_from(&raft);
        }
        self.replay_end = raft.last().index;
        let is_full = self.raft.is_paused();
        self.raft = raft;
        self.raft.step(ready::Input::StateFull(is_full));
    }

    /// Starts a turn. The clocks are read once for all inputs of the turn.
    ///
    /// # Panics
    /// If the monotonic clock went back.
    pub fn begin_turn(&mut self, now: Now) {
        assert!(now.monotonic_us >= self.now.monotonic_us, "the monotonic clock never goes back");
        self.now = now;
        self.raft.set_wall_clock(now.wall_ms);
        self.raft.step(ready::Input::Clock { monotonic_us: now.monotonic_us });
    }

    /// Processes one input. The peer messages about statuses, addresses and scans are ignored,
    /// because the runtime handles them.
    pub fn step(&mut self, input: Input) {
        match input {
            Input::Tick { elapsed } => self.on_tick(elapsed),
            Input::Received { from, message } => self.on_message(from, message),
            Input::Propose { ticket, command, explain, timeout_ticks } => {
                self.on_propose(ticket, command, explain, timeout_ticks);
            }
            Input::Read { ticket } => self.on_read(Origin::Local(ticket)),
            Input::Persisted(number) => self.raft.step(ready::Input::Persisted(number)),
            Input::DiskFull { from } => self.raft.step(ready::Input::DiskFull { from }),
            Input::Applied {
                through,
                forwarded,
                unknown_sessions,
                checksums,
                level,
                wake_at_ms,
                wake_time,
            } => {
                assert!(level.includes(self.level), "the feature level never decreases");
                self.level = level;
                self.complete_level_requests();
                self.update_timer(through, wake_at_ms, wake_time);
                self.on_applied(through, forwarded, &unknown_sessions);
                if !checksums.is_empty() {
                    self.on_checksums(self.raft.node(), checksums);
                }
            }
            Input::Fetched { purpose: FetchPurpose::Peer(peer), entries } => {
                self.raft.step(ready::Input::Fetched { peer, entries });
            }
            Input::Fetched { purpose: FetchPurpose::Repair(peer), entries } => {
                self.raft.step(ready::Input::FetchedForRepair { peer, entries });
            }
            Input::Fetched { purpose: FetchPurpose::Apply, entries } => {
                if self.apply.on_fetched(entries.first().map(|entry| entry.id.index)) {
                    self.dispatch_batch(entries);
                }
            }
            Input::SnapshotTaken { name } => self.on_snapshot_taken(name),
            Input::SnapshotFailed => self.on_snapshot_failed(),
            Input::SnapshotWanted { through } => self.on_snapshot_wanted(through),
            Input::CheckpointTaken { name } => self.on_checkpoint_taken(name),
            Input::CheckpointFull => self.on_checkpoint_full(),
            Input::CheckpointWanted => self.on_checkpoint_wanted(),
            Input::CompactionWanted { through } => self.on_compaction_wanted(through),
            Input::LogDamaged { through } => self.on_log_damaged(through),
            Input::SpaceLow(is_low) => self.on_space_low(is_low),
            Input::RetainLog(after) => self.on_retain_log(after),
            Input::RestoreFull => self.on_restore_full(),
            Input::StateDamaged(is_damaged) => {
                self.raft.step(ready::Input::StateDamaged(is_damaged))
            }
            Input::Compacted { base } => self.raft.step(ready::Input::Compacted { base }),
            Input::ChunkRead { to, last, found } => self.on_chunk_read(to, last, found),
            Input::ChunkStored { name, next, chunks, meta } => {
                self.on_chunk_stored(name, next, chunks, meta);
            }
            Input::ChunkInvalid => self.fetcher.fetch = None,
            Input::ChunkDiskFull => self.on_chunk_disk_full(),
            Input::Connected { peer, start } => {
                self.accepted_by.insert(peer, start);
                self.raft.step(ready::Input::Dropped { peer });
                self.raft.step(ready::Input::Accepted { by: peer });
                self.repeat_announcement(peer);
                self.resend_if_leader(peer);
            }
            Input::PeerConnected { peer } => self.resend_if_leader(peer),
            Input::ConnectionRefused { peer } => {
                self.raft.step(ready::Input::ConnectionRefused { peer })
            }
            Input::StaleStart { peer, known } => self.on_stale_start(peer, known),
            Input::Dropped { peer } => self.raft.step(ready::Input::Dropped { peer }),
            Input::Campaign => self.raft.step(ready::Input::Campaign),
            Input::Admin { ticket, request } => {
                self.on_admin_request(Origin::Local(ticket), request)
            }
            Input::AdminUnsent { ticket } => {
                self.requeue_admin_request(ticket.0, AdminStage::Queued)
            }
            Input::RejectedAsNonMember(is_rejected) => self.is_rejected = is_rejected,
        }
    }

    /// Ends a turn and returns the effects to execute, in order.
    pub fn drain(&mut self) -> Vec<Effect> {
        self.check_leader_change();
        self.send_proposals();
        self.send_admin_requests();
        self.send_read_request();
        let ready = self.raft.ready();
        self.handle_ready(ready);
        if !self.is_leader() {
            self.retry_truncated(self.raft.last().index);
        }
        self.update_traces();
        self.restore();
        self.dispatch_committed();
        self.take_snapshot();
        self.serve_reads();
        self.reject_starved_reads();
        self.drive_transfers();
        self.announce_catch_up();
        self.send_responses();
        self.send_checksums();
        std::mem::take(&mut self.effects)
    }

    /// Returns the most ticks that may pass before the next turn, at least 1.
    pub fn next_deadline_ticks(&self) -> u64 {
        let has_leader = self.raft.leader().is_some();
        let due = [
            self.proposals.requests.next_tick(has_leader),
            self.admin_requests.next_tick(has_leader),
            self.reads.next_tick(self.tick),
            self.next_snapshot_tick(),
            self.next_wake_tick(),
        ];
        let own =
            due.into_iter().flatten().min().map_or(u64::MAX, |at| at.saturating_sub(self.tick));
        own.min(self.raft.next_deadline_ticks()).max(1)
    }

    /// The Raft core.
    pub fn raft(&self) -> &Raft {
        &self.raft
    }

    /// The state of this replica, for status pages and metrics.
    pub fn status(&self) -> ReplicaStatus {
        ReplicaStatus {
            raft: self.raft.status(),
            apply_through: self.apply.through,
            dispatched_through: self.apply.dispatched,
            applied_through: self.apply.applied,
            snapshot_through: self.snapshot_through(),
            pending_len: self.proposals.len(),
            pending_bytes: self.proposals.bytes,
            forwarded_len: self.proposals.forwarded.len(),
            reads_len: self.reads.len(false),
            apply_inflight: self.apply.inflight.len(),
            level: self.level,
            timer_late_ms: self.timer_late_ms(),
            metrics: self.metrics.clone(),
        }
    }

    /// How many of the entries that the log had at the start are not applied yet.
    pub fn entries_to_replay(&self) -> u64 {
        self.replay_end.min(self.raft.last().index).0.saturating_sub(self.apply.applied.0)
    }

    /// The ticks since the running checkpoint began, or 0. The snapshot of a state in memory does not
    /// count, because its size is not bounded and no command waits for it.
    pub fn checkpoint_ticks(&self) -> u64 {
        let is_running = self.snapshot_policy.in_progress && self.raft.takes_checkpoints();
        if is_running { self.tick - self.snapshot_policy.started_tick } else { 0 }
    }

    /// The command bytes in pending local proposals.
    pub fn pending_bytes(&self) -> usize {
        self.proposals.bytes
    }

    /// The replica's metrics, counted since the process started.
    pub fn metrics(&self) -> &ReplicaMetrics {
        &self.metrics
    }

    pub(crate) fn next_number(&mut self) -> u64 {
        self.number += 1;
        self.number
    }

    /// Returns the tick for retrying a rejected request, with jitter.
    pub(crate) fn next_retry_tick(&mut self) -> u64 {
        let delay = self.config.retry_delay_ticks;
        self.jitter = mix(self.jitter, delay);
        self.tick + delay + self.jitter % delay.saturating_add(1)
    }

    /// The last known leader, even if it does not lead any more.
    pub(crate) fn last_leader(&self) -> Option<NodeId> {
        self.leader.map(|(leader, _)| leader)
    }

    /// Whether this node was removed, according to its log or to a quorum of peers. A removed
    /// leader counts as a member until it steps down.
    pub fn is_removed(&self) -> bool {
        !self.is_leader() && (self.raft.was_removed() || self.is_rejected)
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.raft.role() == Role::Leader
    }

    /// Whether this node was elected before the current turn. A peer's request that arrives in the
    /// turn of the election cannot be meant for the new term.
    pub(crate) fn leads_since_last_turn(&self) -> bool {
        self.is_leader() && self.leading == Some(self.raft.term())
    }

    /// Queues a response to a peer until the end of the turn.
    pub(crate) fn respond(&mut self, peer: NodeId, ticket: Ticket, response: ForwardResponse) {
        self.responses.entry(peer).or_default().push((ticket, response));
    }

    pub(crate) fn send(&mut self, to: NodeId, message: PeerMessage) {
        self.effects.push(Effect::Send { to, message });
    }

    /// Handles a peer that has seen a newer start (`known`) of this node. Either the data directory
    /// was rolled back, or a second process runs on a copy of it.
    ///
    /// 1. On the first rejection, the node only records the rollback: it may lack entries that it
    ///    acknowledged.
    /// 2. It acts on a later rejection, once that record is durable or the node has caught up
    ///    since. If the peer accepted this process before, another one has replaced it and it
    ///    stops. Otherwise it raises its start number above `known`.
    ///
    /// Catching up clears the record, so without that second condition the node could repeat step 1
    /// forever.
    fn on_stale_start(&mut self, peer: NodeId, known: u64) {
        let accepted = self.accepted_by.get(&peer).copied();
        let has_caught_up = !self.raft.is_rolled_back() && known <= self.marked_for;
        if accepted.is_some_and(|accepted| accepted > known) {
            // Stale: the peer has since accepted a higher start number.
        } else if !self.raft.is_durably_rolled_back() && !has_caught_up {
            self.marked_for = self.marked_for.max(known);
            self.raft.step(ready::Input::RollbackDetected);
        } else if accepted.is_some() {
            self.effects.push(Effect::Superseded { by: peer });
        } else {
            self.effects.push(Effect::RaiseStartNumber { known });
        }
    }

    fn on_tick(&mut self, elapsed: u64) {
        self.tick += elapsed;
        self.raft.step(ready::Input::Tick { elapsed, wall_ms: self.now.wall_ms });
        self.expire_proposals();
        self.expire_admin_requests();
        self.snapshot_server.on_tick(elapsed, &self.config, self.tick);
        self.fetcher.on_tick(&self.config, self.tick);
        self.expire_exports();
        self.erase_log();
        self.raise_level();
        self.wake_machine();
        self.resend_read_requests(false);
        for read in self.reads.expire(self.tick) {
            let error = match self.raft.leader() {
                None => ReadError::NoLeader { leader: self.last_leader() },
                Some(_) => ReadError::TimedOut,
            };
            self.reject_read(read.origin, error);
        }
    }

    fn on_message(&mut self, from: NodeId, message: PeerMessage) {
        if let Some(reason) = self.validate_message(from, &message) {
            self.effects.push(Effect::RaftEvent(RaftEvent::InvalidMessage { from, reason }));
            return;
        }
        if !self.raft.accepts_messages_from(from) {
            return;
        }
        match message {
            PeerMessage::Raft(envelope) => {
                if let Message::AppendRequest { commit, .. } = envelope.message {
                    self.catch_up.leader_commit = commit;
                }
                self.raft.step(ready::Input::Received(envelope));
            }
            PeerMessage::Forward { proposals } => self.on_forward(from, proposals),
            PeerMessage::ForwardResponses { responses } => {
                for (ticket, response) in responses {
                    self.on_forward_response(from, ticket.0, response);
                }
            }
            PeerMessage::ForwardRead { ticket } => self.on_read(Origin::Peer(from, ticket)),
            PeerMessage::StateChecksums { checksums } => self.on_checksums(from, checksums),
            PeerMessage::ChecksumRequest { round, index } => {
                if let Some(checksum) = self.divergence.get(index, self.raft.node()) {
                    self.send(from, PeerMessage::ChecksumResponse { round, checksum });
                }
            }
            PeerMessage::ChecksumResponse { round, checksum } => {
                let membership = self.raft.membership();
                let outvoted = self.divergence.on_response(&membership, from, round, checksum);
                self.effects.extend(outvoted.map(Effect::Diverged));
            }
            PeerMessage::AdminRequest { ticket, request } => {
                self.on_admin_request(Origin::Peer(from, ticket), request);
            }
            PeerMessage::SnapshotChunkRequest { last, chunk } => {
                self.snapshot_server.on_request(
                    ChunkRequest { to: from, last, chunk },
                    &self.config,
                    self.tick,
                );
            }
            PeerMessage::SnapshotChunk { name, chunk, bytes } => {
                for (chunk, bytes) in self.fetcher.on_chunk(from, name, chunk, bytes) {
                    self.metrics.snapshot_bytes_received += bytes.len() as u64;
                    self.effects.push(Effect::StoreChunk { chunk, bytes });
                }
            }
            PeerMessage::SnapshotGone { last } => self.fetcher.on_gone(from, last),
            PeerMessage::SnapshotInUse { last } => {
                self.snapshot_server.on_fetching(from, last, self.tick);
            }
            PeerMessage::SnapshotReleased { last } => self.on_snapshot_released(from, last),
            PeerMessage::StatusRequest { .. }
            | PeerMessage::StatusResponse { .. }
            | PeerMessage::ScanRequest { .. }
            | PeerMessage::ScanResponse { .. }
            | PeerMessage::MemberAddresses { .. } => {}
        }
    }

    /// A connection to or from `peer` was replaced. If `peer` leads, forwarded proposals and reads,
    /// or their responses, may have been lost with the old one, so they are sent again now rather
    /// than after a timeout.
    fn resend_if_leader(&mut self, peer: NodeId) {
        if self.raft.leader() == Some(peer) {
            self.send_to_new_leader();
            self.resend_read_requests(true);
        }
    }

    /// Handles a change of the leadership since the last turn.
    fn check_leader_change(&mut self) {
        let leading = self.is_leader().then(|| self.raft.term());
        if self.leading != leading {
            self.leading = leading;
            self.redirect_forwarded();
            self.redirect_admin_requests();
            self.timer.wake = None;
        }
        // The same node may lead again in a later term. Requests that were sent in the earlier term
        // may be lost, so they are sent again.
        let leader = self.raft.leader().map(|leader| (leader, self.raft.term()));
        if leader.is_some() && self.leader != leader {
            self.leader = leader;
            self.leader_overloaded_until = 0;
            self.send_to_new_leader();
            self.complete_transfers();
            self.resend_read_requests(true);
            self.reads.not_before = 0;
        }
    }

    /// Turns Raft's output into effects. Messages that promise nothing go out before the write, so
    /// that the peers' disks work in parallel with this one (thesis 10.2.1).
    fn handle_ready(&mut self, ready: Ready) {
        if !ready.messages.is_empty() || ready.write.is_some() {
            self.effects.reserve(ready.messages.len() + EFFECTS_SPARE_LEN);
        }
        for envelope in ready.messages {
            self.send(envelope.to, PeerMessage::Raft(envelope));
        }
        if let Some(meta) = ready.write.as_ref().and_then(|write| write.install.as_ref()) {
            self.on_installing(meta.last);
        }
        if ready.refused_snapshot.is_some() {
            self.discard_snapshot();
        }
        for (from, last) in ready.snapshot_offers {
            if !self.apply.is_installing_snapshot() && self.fetcher.on_offer(from, last, self.tick)
            {
                self.metrics.snapshot_fetches += 1;
            }
        }
        if ready.snapshot_wanted && self.raft.takes_checkpoints() {
            self.exports.want(self.apply.applied);
        } else {
            self.snapshot_policy.wanted |= ready.snapshot_wanted;
        }
        self.effects.extend(ready.write.map(Effect::Persist));
        for fetch in ready.fetches {
            self.effects.push(Effect::Fetch {
                purpose: match fetch.purpose {
                    FetchKind::Append => FetchPurpose::Peer(fetch.peer),
                    FetchKind::Repair => FetchPurpose::Repair(fetch.peer),
                },
                from: fetch.from,
                through: fetch.through,
                max_bytes: fetch.max_bytes,
            });
        }
        for (number, entry) in ready.accepted {
            self.on_accepted(number, entry);
        }
        for (number, refusal) in ready.refused {
            if self.reads.was_sent_to(number, self.raft.node()) {
                assert!(refusal != Refusal::TooLarge, "a read request has no size");
                let not_before = self.next_retry_tick();
                self.on_read_rejected(number, not_before);
            } else {
                self.on_refused(number, refusal);
            }
        }
        for (number, index) in ready.reads {
            self.metrics.reads_by_round += self.on_read_index(number, index, ready.read_ms);
        }
        for (number, index) in ready.lease_reads {
            self.metrics.reads_by_lease += self.on_read_index(number, index, ready.read_ms);
        }
        for (number, end) in ready.admin_outcomes {
            self.on_admin_finished(number, end);
        }
        self.apply.on_apply_through(ready.apply_through);
        for event in ready.events {
            if event == RaftEvent::WritesPaused {
                // The disk is full: compact the log up to the last snapshot now, and request a new
                // snapshot to compact more.
                self.snapshot_policy.want_if_changed();
                self.compact_log();
            }
            if let RaftEvent::SteppedDown { reason, .. } = &event {
                *self.metrics.stepped_down.entry(reason).or_default() += 1;
            }
            self.effects.push(Effect::RaftEvent(event));
        }
    }

    /// Dispatches committed entries to the applier, up to its in-flight limit.
    fn dispatch_committed(&mut self) {
        if self.raft.takes_checkpoints() && self.apply.restoring.is_some() {
            // The restore may fail on a full disk.
            return;
        }
        while let Some((from, through)) = self.apply.next(&self.config) {
            let max_bytes = self.config.max_apply_batch_bytes;
            match self.raft.entries(from, through, max_bytes) {
                Some(entries) => self.dispatch_batch(entries),
                None => {
                    self.apply.on_fetching();
                    let purpose = FetchPurpose::Apply;
                    self.effects.push(Effect::Fetch { purpose, from, through, max_bytes });
                }
            }
        }
    }

    /// Dispatches one batch, along with its waiters.
    fn dispatch_batch(&mut self, entries: Vec<Entry>) {
        let (first, last) = match (entries.first(), entries.last()) {
            (Some(first), Some(last)) => (first.id.index, last.id.index),
            _ => panic!("a batch for the applier holds at least one entry"),
        };
        self.apply.on_dispatched(first, last, self.now.monotonic_us);
        self.snapshot_policy.on_dispatched(&entries);
        self.quiescence.on_dispatched(&entries, self.replay_end);
        self.metrics.batches_dispatched += 1;
        self.metrics.entries_dispatched += entries.len() as u64;
        let mut waiters = Vec::with_capacity(self.waiters.len().min(entries.len()));
        while let Some(&(index, number)) = self.waiters.front().filter(|(index, _)| *index <= last)
        {
            self.waiters.pop_front();
            assert!(index >= first, "no batch skips an entry that a proposal waits for");
            let at = usize::try_from(index.0 - first.0).expect("a batch fits into memory");
            waiters.extend(self.take_waiter(number, entries[at].id));
        }
        self.effects.push(Effect::Apply(ApplyBatch { entries, waiters }));
    }

    fn on_applied(
        &mut self,
        through: Index,
        forwarded: Vec<(Ticket, ProposeResult)>,
        unknown_sessions: &[u128],
    ) {
        if self.raft.takes_checkpoints() && self.apply.restoring == Some(through) {
            self.on_restored(through);
        }
        if let Some(dispatched_us) = self.apply.on_applied(through) {
            let us = self.now.monotonic_us.saturating_sub(dispatched_us);
            self.metrics.apply_latency_us.observe(us);
        }
        self.raft.step(ready::Input::Applied(through));
        for (ticket, outcome) in forwarded {
            self.on_outcome(ticket.0, outcome);
        }
        if unknown_sessions.contains(&self.proposals.session.id) {
            self.proposals.session.replace();
        }
    }

    fn on_checksums(&mut self, from: NodeId, checksums: Vec<StateChecksum>) {
        let membership = self.raft.membership();
        let node = self.raft.node();
        // A peer that was down or lagging missed this node's checksums, and would never learn that
        // it has diverged.
        let mismatches = if from == node {
            Vec::new()
        } else {
            self.divergence.mismatches(node, from, &checksums)
        };
        if !mismatches.is_empty() {
            self.send(from, PeerMessage::StateChecksums { checksums: mismatches });
        }
        self.effects.extend(
            self.divergence.on_checksums(&membership, node, from, checksums).map(Effect::Diverged),
        );
    }

    fn send_checksums(&mut self) {
        if let Some(checksums) = self.divergence.take_due(self.tick) {
            self.send_to_members(&PeerMessage::StateChecksums { checksums });
        }
        if self.divergence.is_round_due(self.tick, self.raft.election_timeout_ticks())
            && let Some(index) =
                self.divergence.begin_round(&self.raft.membership(), self.raft.node(), self.tick)
        {
            self.send_to_members(&PeerMessage::ChecksumRequest { round: self.tick, index });
        }
    }

    fn send_to_members(&mut self, message: &PeerMessage) {
        let node = self.raft.node();
        for peer in self.raft.membership().members().into_iter().filter(|peer| *peer != node) {
            self.send(peer, message.clone());
        }
    }

    /// Sends the queued responses, in messages of about `max_forward_bytes`.
    fn send_responses(&mut self) {
        for (peer, mut responses) in std::mem::take(&mut self.responses) {
            while !responses.is_empty() {
                let mut bytes = 0;
                let last = responses.iter().position(|(_, response)| {
                    bytes += response.bytes_len();
                    bytes >= self.config.max_forward_bytes
                });
                let rest = responses.split_off(last.map_or(responses.len(), |last| last + 1));
                self.send(peer, PeerMessage::ForwardResponses { responses });
                responses = rest;
            }
        }
    }
}

/// Effects to reserve per turn, in addition to one per message.
const EFFECTS_SPARE_LEN: usize = 3;
