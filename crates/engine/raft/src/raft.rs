//! The entry point: [`Raft::step`] takes an input, and [`Raft::ready`] returns what the caller must
//! do.
//!
//! This file also applies the term rules that are common to all messages (thesis 3.3), and then
//! dispatches to the `election`, `replication` and `storage` modules.

use crate::config::Config;
use crate::election::failover::{EarlyRequest, Suspicion};
use crate::election::health::NodeHealth;
use crate::event::RaftEvent;
use crate::log::RaftLog;
use crate::log::steady_time::SteadyTime;
use crate::read::lease::LeasePromises;
use crate::ready::{Barrier, Input, Ready, Write};
use crate::replication::progress::{Progress, ProgressState};
use crate::rng::Rng;
use crate::role::RoleState;
use crate::status::{PeerState, PeerStatus, Role, Status};
use crate::storage::disk_full::Pause;
use crate::storage::repair::Repair;
use crate::storage::rollback::StartupGrace;
use crate::storage::stored::Stored;
use crate::types::entry::{Entry, HardState};
use crate::types::message::{CampaignReason, Envelope, Message};
use crate::types::snapshot::SnapshotMeta;
use crate::types::{EntryId, Index, NodeId, Term, WriteNumber};

/// One Raft node, as a deterministic state machine without I/O.
///
/// The caller drives it in *turns*: any number of calls to [`step`](Raft::step), then one call to
/// [`ready`](Raft::ready). All entries appended in a turn share one disk write and, size
/// permitting, one message per follower (thesis 10.2.2).
///
/// # Examples
///
/// A single-node cluster that commits one command:
///
/// ```
/// use quorate_raft::entry::{Membership, Payload};
/// use quorate_raft::ready::Durable;
/// use quorate_raft::stored::Stored;
/// use quorate_raft::types::{Index, NodeId};
/// use quorate_raft::{Config, Input, Raft};
///
/// /// Ends a turn. A real caller also sends `ready.messages`.
/// fn finish_turn(raft: &mut Raft) -> Index {
///     let ready = raft.ready();
///     if let Some(write) = ready.write {
///         // Store `write.hard_state` and `write.entries`, and fsync. Only then:
///         let _messages_to_send = write.barrier.release(Durable::attest(write.number));
///         raft.step(Input::Persisted(write.number));
///     }
///     ready.apply_through
/// }
///
/// let id = NodeId::new(1);
/// let mut raft = Raft::new(Config::new(id), Stored::bootstrap(Membership::from_voters([id])));
///
/// raft.step(Input::Campaign);
/// assert_eq!(raft.leader(), None); // Even its own vote counts only once it is durable.
/// finish_turn(&mut raft);
/// assert_eq!(raft.leader(), Some(id));
///
/// raft.step(Input::Propose { ticket: 1, command: "x = 1".into(), timestamp_ms: 0 });
/// finish_turn(&mut raft);
/// let committed = finish_turn(&mut raft);
///
/// // Index 1 is the initial membership, and index 2 is the leader's no-op.
/// let entries = raft.entries(Index(3), committed, usize::MAX).expect("still in memory");
/// assert_eq!(entries[0].payload, Payload::Command("x = 1".into()));
/// raft.step(Input::Applied(committed));
/// ```
#[derive(Clone, Hash, Debug)]
pub struct Raft {
    pub(crate) config: Config,
    pub(crate) rng: Rng,
    /// `currentTerm` and `votedFor` in thesis figure 3.1. Invariant: the term never decreases, and
    /// a vote never changes within its term.
    pub(crate) hard_state: HardState,
    /// Whether `hard_state` changed since the last write.
    pub(crate) hard_state_dirty: bool,
    pub(crate) log: RaftLog,
    /// The last entry that the newest durable snapshot covers. Invariant: between the base of the
    /// log and `commit`.
    pub(crate) snapshot: EntryId,
    /// With `Config::checkpoints`: the last entry of the full snapshot that peers can fetch.
    pub(crate) exported: Option<EntryId>,
    /// The received snapshot that the next write installs.
    pub(crate) install: Option<SnapshotMeta>,
    /// A received snapshot and the pending write that installs it. Kept until the write is durable,
    /// for a retry if the disk is full.
    pub(crate) installing: Option<(WriteNumber, SnapshotMeta)>,
    /// Set while the disk is full.
    pub(crate) pause: Option<Pause>,
    /// Whether the state machine's storage is out of space.
    pub(crate) state_full: bool,
    /// Whether the next write is the first since `Input::DiskFull`.
    pub(crate) after_disk_full: bool,
    /// The last write that carried term and vote.
    pub(crate) hard_state_write: WriteNumber,
    /// The term and vote that were last submitted to the disk.
    pub(crate) submitted_vote: (Term, Option<NodeId>),
    /// The `rolled_back` flag of the last durable hard state.
    pub(crate) rolled_back_on_disk: bool,
    /// `commitIndex` in thesis figure 3.1. Invariant: never decreases, and is at most the last
    /// index.
    pub(crate) commit: Index,
    /// `lastApplied` in thesis figure 3.1. Invariant: never decreases, and is at most `commit`.
    pub(crate) applied: Index,
    pub(crate) role: RoleState,
    pub(crate) health: NodeHealth,
    /// Ticks since the election timer was restarted. On a follower with a known leader, this is the
    /// time since the leader's last message.
    pub(crate) election_elapsed_ticks: u64,
    /// The election timer fires after this many ticks: between one and two election timeouts, plus
    /// a delay for a low priority.
    pub(crate) election_due_ticks: u64,
    /// Set while this node suspects that the leader has died. Cleared when a leader is heard, the
    /// term changes or the election timer restarts.
    pub(crate) suspicion: Option<Suspicion>,
    /// The last vote or pre-vote request that was refused because the leader seemed alive.
    pub(crate) early_request: Option<EarlyRequest>,
    /// The wall clock at the last tick.
    pub(crate) wall_ms: u64,
    /// The reference by which a leap of the wall clocks is recognized. `None` after a start, until
    /// a peer has sent it or this node, as the leader, has seen the clocks of a quorum agree.
    pub(crate) steady_time: Option<SteadyTime>,
    /// Promises that this node has given to leaders, and the clock that they are measured by.
    pub(crate) lease_promises: LeasePromises,
    /// The number of the last write submitted to the disk.
    pub(crate) write_number: WriteNumber,
    /// The index of the last membership reported as `RaftEvent::MembershipChanged`. Between turns
    /// it is the index of the newest membership.
    pub(crate) reported_membership: Index,
    pub(crate) repair: Repair,
    /// Set while this node must wait before it votes after a start.
    pub(crate) startup_grace: Option<StartupGrace>,
    /// A random id for this node's rollback while it is rolled back, otherwise 0.
    pub(crate) rollback_id: u64,
    /// The term whose leader has echoed `rollback_id`, and so no longer counts this node.
    pub(crate) rollback_acked_in: Option<Term>,
    /// Votes and acknowledgements that must wait until this node's state is durable. Dropped when
    /// the term changes.
    pub(crate) messages_after_sync: Vec<Envelope>,
    /// The outputs collected during the turn, until `ready` returns them. Messages that wait for a
    /// write are in `messages_after_sync` instead.
    pub(crate) out: Ready,
}

impl Raft {
    /// Creates a follower from the state on disk.
    ///
    /// # Panics
    /// If `config` fails [`Config::validate`], or `stored` violates its documented invariants.
    pub fn new(config: Config, stored: Stored) -> Raft {
        if let Err(error) = config.validate() {
            panic!("invalid Raft configuration: {error}");
        }
        // Adopt the term of the snapshot if it is newer: the node may have crashed before it
        // persisted that term. Otherwise the node could acknowledge the snapshot to an outdated
        // leader, whose log has different entries at the same indices.
        let mut hard_state = stored.hard_state;
        let snapshot_term = stored.snapshot.as_ref().map_or(Term(0), |snapshot| snapshot.term);
        if snapshot_term > hard_state.term {
            hard_state = HardState { term: snapshot_term, vote: None, ..hard_state };
        }
        let hard_state_dirty = hard_state != stored.hard_state;
        let snapshot = stored.snapshot.as_ref().map_or(EntryId::ZERO, |snapshot| snapshot.last);
        let snapshot_lost = stored.snapshot_lost.is_some();
        assert!(
            snapshot_lost || snapshot.index >= stored.base.index,
            "a snapshot covers the compacted entries"
        );
        assert!(!snapshot_lost || stored.snapshot.is_none(), "a lost snapshot is not present");
        // Compacted entries are committed, even if the snapshot that covered them is lost.
        let commit = snapshot.index.max(stored.base.index);
        assert!(snapshot.index <= stored.last.index, "there is no gap between snapshot and log");
        assert!(
            hard_state.term >= stored.last.term,
            "the term of a node is at least that of its last entry"
        );
        let mut raft = Raft {
            rng: Rng::new(config.seed),
            hard_state,
            hard_state_dirty,
            log: RaftLog::new(stored, config.max_window_bytes),
            snapshot,
            exported: None,
            install: None,
            commit,
            installing: None,
            pause: None,
            state_full: false,
            after_disk_full: false,
            hard_state_write: WriteNumber(0),
            submitted_vote: (hard_state.term, hard_state.vote),
            rolled_back_on_disk: hard_state.rolled_back,
            applied: snapshot.index,
            role: RoleState::Follower(None),
            health: NodeHealth::default(),
            election_elapsed_ticks: 0,
            election_due_ticks: config.election_timeout_ticks,
            suspicion: None,
            early_request: None,
            wall_ms: 0,
            steady_time: None,
            lease_promises: LeasePromises::default(),
            write_number: WriteNumber(0),
            reported_membership: Index(0),
            repair: Repair::default(),
            startup_grace: None,
            rollback_id: 0,
            rollback_acked_in: None,
            messages_after_sync: Vec::new(),
            out: Ready::default(),
            config,
        };
        raft.reported_membership = raft.newest_membership().map_or(Index(0), |(index, _)| index);
        raft.log.on_committed(raft.log.base.index, raft.commit);
        // If the snapshot covers the whole log, no later apply will free capacity for new entries.
        raft.on_applied(raft.applied);
        raft.restart_election_timer();
        if raft.may_campaign() && raft.other_voters().is_empty() {
            // There is no split vote to break. It still waits, because its directory may be an old
            // copy from before the cluster grew; the leader then has time to reach it.
            raft.election_due_ticks = raft.config.election_timeout_ticks;
        }
        raft.begin_startup_grace();
        raft.emit_damage();
        raft.check_cheap_invariants();
        raft
    }

    /// Processes one input. Its effects accumulate until the next call to [`Raft::ready`].
    ///
    /// # Panics
    /// If the caller breaks the contract of an [`Input`], for example by reporting a write that was
    /// never requested. Invalid messages from peers are dropped and reported as events.
    pub fn step(&mut self, input: Input) {
        let was_damaged = !self.log.damage.is_empty();
        match input {
            Input::Tick { elapsed, wall_ms } => self.on_tick(elapsed, wall_ms),
            // The clock input comes in every turn and cannot break the invariants, so it skips the
            // checks at the end of `step`.
            Input::Clock { monotonic_us } => return self.on_clock(monotonic_us),
            Input::Received(envelope) => self.on_envelope(envelope),
            Input::Propose { ticket, command, timestamp_ms } => {
                self.on_propose(ticket, command, timestamp_ms)
            }
            Input::ReadIndex { ticket } => self.on_read_index(ticket),
            Input::Persisted(number) => self.on_persisted(number),
            Input::DiskFull { from } => self.on_disk_full(from),
            Input::Applied(index) => self.on_applied(index),
            Input::Fetched { peer, entries } => self.on_fetched(peer, entries),
            Input::FetchedForRepair { peer, entries } => self.on_fetched_for_repair(peer, entries),
            Input::SnapshotTaken { last } => self.on_snapshot_taken(last),
            Input::SnapshotExported(last) => self.on_snapshot_exported(last),
            Input::StateFull(full) => self.on_state_full(full),
            Input::StateDamaged(is_damaged) => self.health.is_state_damaged = is_damaged,
            Input::SnapshotReceived(meta) => self.on_snapshot_received(meta),
            Input::Compacted { base } => self.on_compacted(base),
            Input::Dropped { peer } => self.on_dropped(peer),
            Input::Accepted { by } => {
                self.on_connected(by);
                self.on_accepted(by);
            }
            Input::ConnectionRefused { peer } => self.on_connection_refused(peer),
            Input::RollbackDetected => self.on_rollback_detected(),
            Input::Campaign => self.on_campaign(CampaignReason::Operator),
            Input::Transfer { ticket, to } => self.on_transfer(ticket, to),
            Input::Change { ticket, change } => self.on_change(ticket, &change),
            Input::ConfirmTime { ticket, time_ms } => self.on_confirm_time(ticket, time_ms),
        }
        self.emit_if_repaired(was_damaged);
        self.check_cheap_invariants();
    }

    /// Ends the turn and returns everything that the caller must now do.
    pub fn ready(&mut self) -> Ready {
        self.advance_membership_change();
        self.complete_time_confirmation();
        self.emit_membership_change();
        self.begin_read_round();
        self.send_appends();
        let mut messages_after_sync = std::mem::take(&mut self.messages_after_sync);
        let writes_log = self.may_write_log() && self.has_unwritten_log();
        let writes_hard_state = self.hard_state_dirty && self.may_write_hard_state();
        if !writes_log {
            self.cap_to_written(&mut messages_after_sync);
        }
        let mut ready = std::mem::take(&mut self.out);
        // Even with nothing new to write, votes and acknowledgements may depend on a pending write.
        // Writes complete in order, so an empty write holds these messages back until the pending
        // write is durable.
        let must_wait = !messages_after_sync.is_empty() && self.log.pending_writes() > 0;
        if writes_log || writes_hard_state || must_wait {
            ready.write = Some(self.begin_write(messages_after_sync));
        } else {
            ready.messages.extend(messages_after_sync);
        }
        // Apply only what is on the local disk, or the state machine could be ahead of the log
        // after a crash.
        ready.apply_through = self.commit.min(self.log.persisted());
        self.check_cheap_invariants();
        ready
    }

    /// Builds the next write from the unwritten hard state, snapshot and entries, with the messages
    /// that must wait for it.
    fn begin_write(&mut self, mut messages_after_sync: Vec<Envelope>) -> Write {
        self.write_number =
            WriteNumber(self.write_number.0.checked_add(1).expect("write numbers do not overflow"));
        let number = self.write_number;
        let writes_log = self.may_write_log();
        let mut hard_state = None;
        if self.may_write_hard_state() && std::mem::take(&mut self.hard_state_dirty) {
            hard_state = Some(self.hard_state);
            self.hard_state_write = number;
            self.submitted_vote = (self.hard_state.term, self.hard_state.vote);
        }
        let mut install = None;
        let mut repaired = Vec::new();
        let mut entries = Vec::new();
        if writes_log {
            install = self.install.take();
            repaired = self.log.damage.begin_write(number);
            self.installing = install.clone().map(|meta| (number, meta)).or(self.installing.take());
            // A retry on a full disk is kept small: its entries are limited like those of one
            // append message.
            let max_bytes =
                if self.pause.is_some() { self.config.max_append_bytes } else { usize::MAX };
            let carries_more = install.is_some() || !repaired.is_empty();
            entries = self.log.begin_write(number, max_bytes, carries_more);
            if carries_more || !entries.is_empty() || hard_state.is_some() {
                self.mark_retry(number);
            }
        } else {
            self.log.begin_write_without_entries(number);
        }
        self.cap_to_written(&mut messages_after_sync);
        Write {
            number,
            after_disk_full: std::mem::take(&mut self.after_disk_full),
            hard_state,
            install,
            repaired,
            entries,
            barrier: Barrier::new(number, messages_after_sync),
        }
    }

    /// Once its writes are durable, a candidate may count its own vote, and a leader its own copy
    /// of the entries (thesis 10.2.1).
    fn on_persisted(&mut self, number: WriteNumber) {
        assert!(number <= self.write_number, "only a submitted write becomes durable");
        if !self.log.on_persisted(number) {
            return;
        }
        self.health.disk.on_persisted();
        self.on_write_succeeded(number);
        self.on_applied(self.applied);
        let hard_state_is_durable = !self.hard_state_dirty && self.hard_state_write <= number;
        if hard_state_is_durable {
            self.rolled_back_on_disk = self.hard_state.rolled_back;
        }
        self.health.stalls.log_ticks = 0;
        if matches!(self.role, RoleState::Leader(_)) {
            self.update_disk_lag();
            self.advance_commit();
        } else if hard_state_is_durable && matches!(self.role, RoleState::Candidate(_)) {
            self.on_vote(self.config.node, true);
        }
    }

    /// The state machine has applied all entries up to `index`, so they may be evicted from memory.
    fn on_applied(&mut self, index: Index) {
        assert!(index <= self.commit, "only committed entries are applied");
        if index > self.applied {
            self.applied = index;
            self.health.stalls.apply_ticks = 0;
        }
        let peers = self.role.as_leader().map(|leader| &leader.peers);
        let replicated = peers.and_then(|peers| peers.values().map(|peer| peer.matched).min());
        self.log.evict(self.applied, replicated.unwrap_or(self.applied));
    }

    /// Validates a message, applies the term rules (thesis 3.3) and dispatches it. A newer term is
    /// adopted. A request with an older term is rejected, which tells its sender the current term.
    ///
    /// There are two exceptions, both of which keep a returning node from deposing a working
    /// leader. Pre-votes name a term that has not begun, so it is not adopted (thesis 9.6). And a
    /// voter with a live leader refuses a vote request without adopting its term (thesis 4.2.3),
    /// unless an operator or that leader asked for the election.
    pub(crate) fn on_envelope(&mut self, envelope: Envelope) {
        let Envelope { from, to, term, message } = envelope;
        if to != self.config.node || from == to {
            return self.drop_invalid(from, "the message has the wrong sender or recipient");
        }
        if let Err(reason) = self.validate_message(from, term, &message) {
            return self.drop_invalid(from, reason);
        }
        self.record_repair_peer(from);
        // These messages skip the term rules: pre-votes name a future term, and repair messages are
        // valid in every term.
        let is_of_any_term = matches!(
            message,
            Message::PreVoteRequest { .. }
                | Message::PreVoteResponse { granted: true }
                | Message::RepairRequest { .. }
                | Message::RepairResponse { .. }
        );
        if !is_of_any_term && term > self.hard_state.term {
            if let Message::VoteRequest { last, reason, two_voters } = message {
                let has_live_leader =
                    reason == CampaignReason::ElectionTimeout && self.has_live_leader();
                let withheld = !has_live_leader && self.withholds_vote(term, reason);
                if withheld {
                    self.emit_vote_withheld(from);
                }
                if has_live_leader {
                    self.remember_early_request(
                        from,
                        term,
                        Message::VoteRequest { last, reason, two_voters },
                    );
                }
                if has_live_leader || withheld {
                    return self.send_vote_response(from, false);
                }
            }
            self.adopt_term(term);
        }
        // The entries of a catch-up were created by a leader, so the voter's own term is
        // irrelevant.
        let is_older =
            term < self.hard_state.term && !matches!(message, Message::VoteCatchUp { .. });
        if is_older && !is_of_any_term {
            self.on_older_term(from, &message);
        } else {
            self.on_message(from, term, message);
        }
    }

    /// Dispatches a message that belongs to the current term or is valid in any term.
    fn on_message(&mut self, from: NodeId, term: Term, message: Message) {
        match message {
            Message::PreVoteRequest { last, two_voters } => {
                self.on_pre_vote_request(from, term, last, two_voters);
            }
            Message::PreVoteResponse { granted } => {
                // A granted pre-vote for any other term belongs to an earlier campaign.
                let is_valid = !granted || term == self.hard_state.term.next();
                if is_valid && matches!(self.role, RoleState::PreCandidate(_)) {
                    self.on_vote(from, granted);
                }
            }
            Message::VoteRequest { last, reason, two_voters } => {
                self.on_vote_request(from, last, reason, two_voters);
            }
            Message::VoteResponse { granted, wall_ms, steady_ms } => {
                self.raise_steady_time(steady_ms);
                self.on_vote_response(from, granted, wall_ms)
            }
            Message::AppendRequest { prev, entries, commit } => {
                self.on_append_request(from, prev, entries, commit)
            }
            Message::AppendResponse { matched } => self.on_append_response(from, matched),
            Message::AppendRejected { prev, hint } => self.on_append_rejected(from, prev, hint),
            Message::SnapshotOffer { last, base } => self.on_snapshot_offer(from, last, base),
            Message::Heartbeat {
                commit,
                round,
                requests_lease,
                last_acked,
                mac,
                rollback,
                steady_ms,
            } => {
                self.raise_steady_time(steady_ms);
                self.on_heartbeat(from, commit, round, requests_lease, (last_acked, mac, rollback));
            }
            Message::HeartbeatResponse {
                round,
                health,
                wall_ms,
                features,
                promise_us,
                rollback_id,
                mac,
            } => {
                if let Some(peer) = self.role.peer_mut(from) {
                    peer.health = Some(health);
                    peer.features = features;
                    peer.mac = mac;
                }
                self.on_rollback_report(from, round, rollback_id);
                // A peer that has lost data may have forgotten its vote for a newer leader, so its
                // promise gives no lease.
                let promise_us = if rollback_id == 0 { promise_us } else { 0 };
                self.on_heartbeat_response(from, round, wall_ms, promise_us);
                self.want_snapshot_for(from);
            }
            Message::VoteCatchUp { prev, entries } => {
                self.on_vote_catch_up(from, term, prev, entries)
            }
            Message::TimeoutNow { round } => self.on_timeout_now(from, round),
            Message::RepairRequest { wanted, lost_snapshot } => {
                self.on_repair_request(from, &wanted, lost_snapshot);
            }
            Message::RepairResponse { entries, snapshot } => {
                self.on_repair_response(from, &entries, snapshot)
            }
        }
    }

    /// Rejects a request from an older term, so that its sender learns the current one. Otherwise a
    /// stale leader and this node could ignore each other forever (etcd #8243). Stale responses are
    /// dropped.
    fn on_older_term(&mut self, from: NodeId, message: &Message) {
        let hint = EntryId::ZERO;
        match message {
            Message::VoteRequest { .. } => self.send_vote_response(from, false),
            Message::AppendRequest { prev, .. } => {
                self.send(from, Message::AppendRejected { prev: prev.index, hint });
            }
            Message::SnapshotOffer { .. } => {
                self.send(from, Message::AppendRejected { prev: Index(0), hint });
            }
            // Round 0 confirms nothing. Rounds restart in each term, so if the sender has been
            // re-elected since, it could mistake the old round for a new one.
            Message::Heartbeat { .. } => self.send_heartbeat_response(from, 0, 0),
            Message::PreVoteRequest { .. }
            | Message::PreVoteResponse { .. }
            | Message::VoteResponse { .. }
            | Message::AppendResponse { .. }
            | Message::AppendRejected { .. }
            | Message::HeartbeatResponse { .. }
            | Message::RepairRequest { .. }
            | Message::RepairResponse { .. }
            | Message::VoteCatchUp { .. }
            | Message::TimeoutNow { .. } => {}
        }
    }

    /// Enters a newer term as a follower. This does not restart a follower's election timer: only
    /// hearing from the leader, granting a vote or campaigning does (thesis figure 3.1).
    pub(crate) fn adopt_term(&mut self, term: Term) {
        assert!(term > self.hard_state.term, "terms only increase");
        self.become_follower(None, "saw a higher term");
        self.suspicion = None;
        self.set_hard_state(HardState { term, vote: None, ..self.hard_state });
    }

    /// Changes term and vote. If the term changes, this drops the unsent votes and acknowledgements
    /// of the old term. They could confirm data that will now never reach the disk.
    pub(crate) fn set_hard_state(&mut self, hard_state: HardState) {
        assert!(hard_state.term >= self.hard_state.term, "terms only increase");
        if hard_state.term == self.hard_state.term {
            assert!(self.hard_state.vote.is_none(), "a node votes at most once per term");
        } else {
            self.messages_after_sync.clear();
        }
        self.hard_state = hard_state;
        self.hard_state_dirty = true;
    }

    /// Sends a message in the current term, without waiting for a disk write.
    pub(crate) fn send(&mut self, to: NodeId, message: Message) {
        self.send_with_term(self.hard_state.term, to, message);
    }

    /// Sends a message with the given `term`, without waiting for a disk write.
    pub(crate) fn send_with_term(&mut self, term: Term, to: NodeId, message: Message) {
        assert!(!message.requires_sync(), "this message must wait for a disk write");
        self.out.messages.push(Envelope { from: self.config.node, to, term, message });
    }

    /// Sends a message once this node's current state is durable (thesis 3.8).
    pub(crate) fn send_after_sync(&mut self, to: NodeId, message: Message) {
        if matches!(message, Message::AppendResponse { .. }) && !self.may_acknowledge() {
            return;
        }
        let envelope = Envelope { from: self.config.node, to, term: self.hard_state.term, message };
        let is_merged =
            self.messages_after_sync.last_mut().is_some_and(|last| last.merge(&envelope));
        if !is_merged && !self.messages_after_sync.contains(&envelope) {
            self.messages_after_sync.push(envelope);
        }
    }

    /// Reports a message that violates the protocol. The runtime closes the sender's connection.
    pub(crate) fn drop_invalid(&mut self, from: NodeId, reason: &'static str) {
        self.out.events.push(RaftEvent::InvalidMessage { from, reason });
    }

    /// Advances the commit index to `index`, if `index` is higher.
    pub(crate) fn commit_to(&mut self, index: Index) {
        if index > self.commit {
            self.log.on_committed(self.commit, index);
            self.commit = index;
        }
        assert!(self.commit >= index, "the commit index never decreases");
    }

    /// The number of ticks until the next timer fires, at least 1. The caller may sleep that long
    /// if no other input arrives.
    pub fn next_deadline_ticks(&self) -> u64 {
        let left = if let RoleState::Leader(leader) = &self.role {
            self.config.heartbeat_ticks.saturating_sub(leader.heartbeat_elapsed_ticks)
        } else {
            self.election_due_ticks.saturating_sub(self.election_elapsed_ticks)
        };
        // A suspecting node checks at each tick whether its lease promise has ended and its turn
        // has come.
        let pre_vote = self.suspicion.map(|_| 1);
        let due = [self.repair_deadline_ticks(), self.next_pause_ticks(), pre_vote];
        due.into_iter().flatten().fold(left, u64::min).max(1)
    }

    /// The entries `from..=through`, limited to `max_bytes` but at least one if the range is not
    /// empty. Returns `None` if `from` is no longer in memory and must be read from disk.
    pub fn entries(&self, from: Index, through: Index, max_bytes: usize) -> Option<Vec<Entry>> {
        self.log.entries(from, through, max_bytes)
    }

    /// The id of this node.
    pub fn node(&self) -> NodeId {
        self.config.node
    }

    /// The leader of the current term, if known.
    pub fn leader(&self) -> Option<NodeId> {
        match &self.role {
            RoleState::Leader(_) => Some(self.config.node),
            RoleState::Follower(leader) => *leader,
            RoleState::PreCandidate(_) | RoleState::Candidate(_) => None,
        }
    }

    /// The role of this node.
    pub fn role(&self) -> Role {
        self.role.name()
    }

    /// The current term.
    pub fn term(&self) -> Term {
        self.hard_state.term
    }

    /// The index of the last entry that this node knows to be committed.
    pub fn commit_index(&self) -> Index {
        self.commit
    }

    /// The last entry of the log.
    pub fn last(&self) -> EntryId {
        self.log.last
    }
    /// The status of this node.
    pub fn status(&self) -> Status {
        Status {
            node: self.config.node,
            role: self.role.name(),
            term: self.hard_state.term,
            vote: self.hard_state.vote,
            leader: self.leader(),
            last: self.log.last,
            commit: self.commit,
            persisted: self.log.persisted(),
            applied: self.applied,
            base: self.log.base,
            snapshot: self.snapshot,
            paused: self.is_paused(),
            window_bytes: self.log.window_bytes,
            health: self.health_report(),
            damaged_entries: self.log.damage.len() as u64,
            snapshot_lost: self.log.damage.snapshot_lost,
            rolled_back: self.is_rolled_back() || self.rolled_back_on_disk,
            peers: self.peer_statuses(),
            lease_left_us: self.lease_left_us(),
            log_time_offset_ms: self.log_time_offset_ms(),
        }
    }

    /// Ticks since a follower last heard from its leader, or a leader from a quorum. `None` if no
    /// leader is known.
    pub fn contact_ticks(&self) -> Option<u64> {
        match &self.role {
            RoleState::Follower(leader) => leader.map(|_| self.election_elapsed_ticks),
            RoleState::PreCandidate(_) | RoleState::Candidate(_) => None,
            RoleState::Leader(leader) => Some(self.quorum_silent_ticks(leader, 0)),
        }
    }

    fn peer_statuses(&self) -> Vec<PeerStatus> {
        let RoleState::Leader(leader) = &self.role else { return Vec::new() };
        let membership = self.membership();
        let status = |(node, progress): (&NodeId, &Progress)| PeerStatus {
            node: *node,
            voter: membership.is_voter(*node),
            matched: progress.matched,
            next: progress.next,
            state: match progress.state {
                ProgressState::Probe { .. } => PeerState::Probe,
                ProgressState::Replicate { .. } => PeerState::Replicate,
                ProgressState::Snapshot { .. } => PeerState::Snapshot,
            },
            inflight: progress.inflight().0,
            recently_active: progress.silent_ticks < self.config.election_timeout_ticks,
            clock_skew_ms: progress.clock.and_then(|reading| reading.skew_ms),
            features: progress.features,
        };
        leader.peers.iter().map(status).collect()
    }
}
