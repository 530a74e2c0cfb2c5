//! The entry point of the protocol: `step` takes an input, and `ready` returns the actions that follow from all inputs of a turn.
//!
//! This file holds the rules for all messages, independent of the role: how terms are compared and adopted (thesis 3.3). The handling of
//! messages of the current term is in `election/vote.rs`, `replication/follower.rs` and `replication/leader.rs`.

use crate::config::Config;
use crate::election::failover::{EarlyRequest, Suspicion};
use crate::election::health::NodeHealth;
use crate::event::RaftEvent;
use crate::log::RaftLog;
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

/// The Raft protocol of one node. It is synchronous and deterministic: the same inputs always give the same outputs.
///
/// The caller works in turns: any number of calls to [`Raft::step`], then one call to [`Raft::ready`]. The entries that are appended in one turn
/// share one disk write. They also share one message to each peer, if the size limits and flow control allow it.
#[derive(Clone, Hash, Debug)]
pub struct Raft {
    pub(crate) config: Config,
    pub(crate) rng: Rng,
    /// Term and vote. Invariant: the term never falls, and a vote that was given never changes within its term.
    pub(crate) hard_state: HardState,
    /// Whether `hard_state` changed since the last write.
    pub(crate) hard_state_dirty: bool,
    pub(crate) log: RaftLog,
    /// The last entry that the newest durable snapshot covers. Invariant: between the base of the log and `commit`.
    pub(crate) snapshot: EntryId,
    /// The received snapshot that the next write installs.
    pub(crate) install: Option<SnapshotMeta>,
    /// A received snapshot and the pending write that installs it. Kept until the write is durable, for a retry if the disk is full.
    pub(crate) installing: Option<(WriteNumber, SnapshotMeta)>,
    /// Set while the disk is full.
    pub(crate) pause: Option<Pause>,
    /// The next write is the first one since the full disk refused a write.
    pub(crate) after_disk_full: bool,
    /// The last write that carried term and vote.
    pub(crate) hard_state_write: WriteNumber,
    /// The term and the vote that were last handed out to the disk.
    pub(crate) submitted_vote: (Term, Option<NodeId>),
    /// The `rolled_back` flag of the last durable hard state: whether this node would be behind after a crash.
    pub(crate) rolled_back_on_disk: bool,
    /// The commit index. Invariant: never falls, at most the last entry.
    pub(crate) commit: Index,
    /// The applied index. Invariant: never falls, at most `commit`.
    pub(crate) applied: Index,
    pub(crate) role: RoleState,
    /// This node's own fitness to lead.
    pub(crate) health: NodeHealth,
    /// Ticks since the election timer was restarted. Counts in every role but leader. A message of the leader restarts the timer, so this
    /// is also the ticks since a follower has heard its leader.
    pub(crate) election_elapsed_ticks: u64,
    /// The election timer fires after this many ticks: between one and two election timeouts, plus a delay for a low priority.
    pub(crate) election_due_ticks: u64,
    /// Set while this node suspects that the leader has died. Invariant: only while it knows no leader and is no candidate, and only until the
    /// term changes or the election timer restarts.
    pub(crate) suspicion: Option<Suspicion>,
    /// The last request for a vote or pre-vote that this node refused because it heard its leader.
    pub(crate) early_request: Option<EarlyRequest>,
    /// The wall clock at the last tick.
    pub(crate) wall_ms: u64,
    /// Promises that this node has given to leaders, and the clock that they are measured by.
    pub(crate) lease_promises: LeasePromises,
    /// The number of the last write that was handed to the disk.
    pub(crate) write_number: WriteNumber,
    /// Whether the state machine waits for entries that are being read back from the log.
    pub(crate) reading_back: bool,
    /// The index of the last membership reported as `RaftEvent::MembershipChanged`. Between turns it is the index of the newest membership.
    pub(crate) reported_membership: Index,
    pub(crate) repair: Repair,
    /// Set while this node must wait before it votes after a start.
    pub(crate) startup_grace: Option<StartupGrace>,
    /// The random number that identifies this node's data loss while the node is behind, else 0.
    pub(crate) rollback_id: u64,
    /// The term whose leader has repeated `rollback` in a heartbeat, and so does not count this node.
    pub(crate) rollback_acked_in: Option<Term>,
    /// Outgoing messages, such as votes and acknowledgements, that must wait until this node's state is durable. All are of the current
    /// term: they are dropped when the term changes.
    pub(crate) messages_after_sync: Vec<Envelope>,
    /// The outputs collected during the turn, until `ready` returns them. Messages that wait for a write are in `messages_after_sync` instead.
    pub(crate) out: Ready,
}

impl Raft {
    /// A follower with the state from its disk. It knows no leader, and waits a random election timeout before it stands for election, like
    /// every follower.
    ///
    /// # Panics
    /// If the configuration is not valid or the stored state is inconsistent.
    pub fn new(config: Config, stored: Stored) -> Raft {
        if let Err(error) = config.validate() {
            panic!("the configuration is valid: {error}");
        }
        // Adopt the term of the snapshot if it is newer: the node may have crashed before it persisted that term. Otherwise the node could
        // acknowledge the snapshot to an outdated leader, whose log has different entries at the same indices.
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
            "a snapshot holds the compacted entries"
        );
        assert!(!snapshot_lost || stored.snapshot.is_none(), "a state that is lost is not there");
        // Compacted entries are committed, even if the snapshot that covered them is lost.
        let commit = snapshot.index.max(stored.base.index);
        assert!(snapshot.index <= stored.last.index, "log and snapshot meet");
        assert!(hard_state.term >= stored.last.term, "the term of a node is at least that of its last entry");
        let mut raft = Raft {
            rng: Rng::new(config.seed),
            hard_state,
            hard_state_dirty,
            log: RaftLog::new(stored, config.max_window_bytes),
            snapshot,
            install: None,
            commit,
            installing: None,
            pause: None,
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
            lease_promises: LeasePromises::default(),
            write_number: WriteNumber(0),
            reading_back: false,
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
        raft.restart_election_timer();
        raft.begin_startup_grace();
        raft.emit_damage();
        raft.check_cheap_invariants();
        raft
    }

    /// Processes one input.
    pub fn step(&mut self, input: Input) {
        let was_damaged = !self.log.damage.is_empty();
        match input {
            Input::Tick { elapsed, wall_ms } => self.on_tick(elapsed, wall_ms),
            // The clock input comes in every turn and cannot break the invariants, so it skips the checks at the end of `step`.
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
            Input::ReadingBack(reading) => self.on_reading_back(reading),
            Input::SnapshotTaken { last } => self.on_snapshot_taken(last),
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
        }
        self.emit_if_repaired(was_damaged);
        self.check_cheap_invariants();
    }

    /// The actions that follow from the inputs of this turn.
    pub fn ready(&mut self) -> Ready {
        self.advance_membership_change();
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
        // Even with nothing new to write, votes and acknowledgements may depend on a pending write. Writes complete in order, so an empty
        // write holds these messages back until the pending write is durable.
        let must_wait = !messages_after_sync.is_empty() && self.log.pending_writes() > 0;
        if writes_log || writes_hard_state || must_wait {
            ready.write = Some(self.begin_write(messages_after_sync));
        } else {
            ready.messages.extend(messages_after_sync);
        }
        // Entries that are not on this node's disk yet are not applied: after a restart the state machine would be ahead of the log.
        ready.apply_through = self.commit.min(self.log.persisted());
        self.check_cheap_invariants();
        ready
    }

    /// Builds the next write from the unwritten hard state, snapshot and entries, with the messages that must wait for it.
    fn begin_write(&mut self, mut messages_after_sync: Vec<Envelope>) -> Write {
        self.write_number = WriteNumber(self.write_number.0.checked_add(1).expect("writes are never 2^64"));
        let number = self.write_number;
        let writes_log = self.may_write_log();
        let mut hard_state = None;
        if self.may_write_hard_state() && std::mem::take(&mut self.hard_state_dirty) {
            hard_state = Some(self.hard_state);
            self.hard_state_write = number;
            self.submitted_vote = (self.hard_state.term, self.hard_state.vote);
        }
        let (mut install, mut repaired, mut entries) = (None, Vec::new(), Vec::new());
        if writes_log {
            install = self.install.take();
            repaired = self.log.damage.begin_write(number);
            self.installing = install.clone().map(|meta| (number, meta)).or(self.installing.take());
            // A retry on a full disk is kept small: its entries are limited like those of one append message.
            let max_bytes = if self.is_paused() { self.config.max_append_bytes } else { usize::MAX };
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

    /// Handles the report that all writes up to `number` are durable. A candidate may now count its own vote, and a leader may count its own copies
    /// of entries for the commit.
    fn on_persisted(&mut self, number: WriteNumber) {
        assert!(number <= self.write_number, "only a write that was handed out becomes durable");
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
        if let RoleState::Leader(leader) = &mut self.role {
            leader.disk_silent_ticks = 0;
            self.update_disk_lag();
            self.advance_commit();
        } else if hard_state_is_durable && matches!(self.role, RoleState::Candidate(_)) {
            self.on_vote(self.config.node, true);
        }
    }

    /// Records that a disk read of entries for the state machine has begun or ended. A completed read shows that the disk works.
    fn on_reading_back(&mut self, reading: bool) {
        assert!(self.reading_back != reading, "one batch is read back for the state machine at a time");
        self.reading_back = reading;
        if let RoleState::Leader(leader) = &mut self.role
            && !reading
        {
            leader.disk_silent_ticks = 0;
        }
    }

    /// The state machine has applied all entries up to `index`, so they may be evicted from memory.
    fn on_applied(&mut self, index: Index) {
        assert!(index <= self.commit, "only committed entries are applied");
        self.applied = self.applied.max(index);
        let peers = self.role.as_leader().map(|leader| &leader.peers);
        let replicated = peers.and_then(|peers| peers.values().map(|peer| peer.matched).min());
        self.log.evict(self.applied, replicated.unwrap_or(self.applied));
    }

    /// Validates a received message, applies the term rules (thesis 3.3), and dispatches the message. A node adopts a newer term, and answers a
    /// request of an older term with its own term.
    ///
    /// A newer term is not adopted from a pre-vote request or a granted pre-vote, because that term has not begun. And a voter that hears a leader
    /// refuses a vote request and keeps its term (thesis 4.2.3, 6.2), unless an operator or the leader asked for the election. So a node that returns
    /// after a network failure does not depose a working leader.
    pub(crate) fn on_envelope(&mut self, envelope: Envelope) {
        let Envelope { from, to, term, message } = envelope;
        if to != self.config.node || from == to {
            return self.drop_invalid(from, "the addresses do not fit this node");
        }
        if let Err(reason) = self.validate_message(from, term, &message) {
            return self.drop_invalid(from, reason);
        }
        self.record_repair_peer(from);
        // These messages skip the term rules: pre-votes name a future term, and repair messages are valid in every term.
        let is_of_any_term = matches!(
            message,
            Message::PreVoteRequest { .. }
                | Message::PreVoteResponse { granted: true }
                | Message::RepairRequest { .. }
                | Message::RepairResponse { .. }
        );
        if !is_of_any_term && term > self.hard_state.term {
            if let Message::VoteRequest { last, reason, two_voters } = message {
                let has_live_leader = reason == CampaignReason::ElectionTimeout && self.has_live_leader();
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
        // A donation is accepted even from a voter in an older term, because a leader created its entries, not the voter.
        let is_older = term < self.hard_state.term && !matches!(message, Message::VoteCatchUp { .. });
        if is_older && !is_of_any_term {
            self.on_older_term(from, &message);
        } else {
            self.on_message(from, term, message);
        }
    }

    /// Dispatches a message that is of the current term or does not depend on the term.
    fn on_message(&mut self, from: NodeId, term: Term, message: Message) {
        match message {
            Message::PreVoteRequest { last, two_voters } => {
                self.on_pre_vote_request(from, term, last, two_voters);
            }
            Message::PreVoteResponse { granted } => {
                // A granted pre-vote counts only if it is for this node's next term. Otherwise it answers an earlier campaign.
                let is_valid = !granted || term == self.hard_state.term.next();
                if is_valid && matches!(self.role, RoleState::PreCandidate(_)) {
                    self.on_vote(from, granted);
                }
            }
            Message::VoteRequest { last, reason, two_voters } => {
                self.on_vote_request(from, last, reason, two_voters);
            }
            Message::VoteResponse { granted, wall_ms } => self.on_vote_response(from, granted, wall_ms),
            Message::AppendRequest { prev, entries, commit } => {
                self.on_append_request(from, prev, entries, commit)
            }
            Message::AppendResponse { matched } => self.on_append_response(from, matched),
            Message::AppendRejected { prev, hint } => self.on_append_rejected(from, prev, hint),
            Message::SnapshotOffer { last } => self.on_snapshot_offer(from, last),
            Message::Heartbeat { commit, round, requests_lease, last_acked, mac, rollback } => {
                self.on_heartbeat(from, commit, round, requests_lease, (last_acked, mac, rollback));
            }
            Message::HeartbeatResponse { round, health, wall_ms, features, promise_us, rollback_id, mac } => {
                if let Some(peer) = self.role.peer_mut(from) {
                    (peer.health, peer.features, peer.mac) = (Some(health), features, mac);
                }
                self.on_rollback_report(from, round, rollback_id);
                // A peer that has lost data may have forgotten its vote for a newer leader, so its promise gives no lease.
                let promise_us = if rollback_id == 0 { promise_us } else { 0 };
                self.on_heartbeat_response(from, round, wall_ms, promise_us);
            }
            Message::VoteCatchUp { prev, entries } => self.on_vote_catch_up(from, term, prev, entries),
            Message::TimeoutNow { round } => self.on_timeout_now(from, round),
            Message::RepairRequest { wanted, lost_snapshot } => {
                self.on_repair_request(from, &wanted, lost_snapshot);
            }
            Message::RepairResponse { entries, snapshot } => {
                self.on_repair_response(from, &entries, snapshot)
            }
        }
    }

    /// Handles a message of an older term. A request is answered, so that the sender learns the newer term. Otherwise a leader with a lower term and
    /// this node would ignore each other for ever (etcd #8243).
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
            // Answer this old heartbeat with round 0, which confirms nothing. Its sender may have been re-elected in the current term, and would
            // mistake the old round number for a new one, because round numbers restart in each term.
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

    /// Adopts a newer term, without a vote in it. The election timer continues: only a message from the leader, a given vote or an own
    /// campaign restarts it (thesis 3.4).
    pub(crate) fn adopt_term(&mut self, term: Term) {
        assert!(term > self.hard_state.term, "terms only rise");
        self.become_follower(None, "a newer term was seen");
        self.suspicion = None;
        self.set_hard_state(HardState { term, vote: None, ..self.hard_state });
    }

    /// Changes term and vote. If the term changes, this drops the unsent votes and acknowledgements of the old term. They could confirm data that
    /// will now never reach the disk.
    pub(crate) fn set_hard_state(&mut self, hard_state: HardState) {
        assert!(hard_state.term >= self.hard_state.term, "terms only rise");
        if hard_state.term == self.hard_state.term {
            assert!(self.hard_state.vote.is_none(), "a vote is given once for each term");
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
        assert!(!message.requires_sync(), "a message that rests on a write leaves after the write");
        self.out.messages.push(Envelope { from: self.config.node, to, term, message });
    }

    /// Sends a message once everything that this node holds now is durable.
    pub(crate) fn send_after_sync(&mut self, to: NodeId, message: Message) {
        if matches!(message, Message::AppendResponse { .. }) && !self.may_acknowledge() {
            return;
        }
        let envelope = Envelope { from: self.config.node, to, term: self.hard_state.term, message };
        let is_merged = self.messages_after_sync.last_mut().is_some_and(|last| last.merge(&envelope));
        if !is_merged && !self.messages_after_sync.contains(&envelope) {
            self.messages_after_sync.push(envelope);
        }
    }

    /// Reports that a message from the peer `from` was dropped because it violates the protocol. The runtime then closes the connection to that peer.
    pub(crate) fn drop_invalid(&mut self, from: NodeId, reason: &'static str) {
        self.out.events.push(RaftEvent::InvalidMessage { from, reason });
    }

    /// Advances the commit index to `index`, if `index` is higher.
    pub(crate) fn commit_to(&mut self, index: Index) {
        if index > self.commit {
            self.log.on_committed(self.commit, index);
            self.commit = index;
        }
        assert!(self.commit >= index, "the commit index never falls");
    }

    /// The ticks until the next timer fires, at least 1.
    pub fn next_deadline_ticks(&self) -> u64 {
        let left = if let RoleState::Leader(leader) = &self.role {
            self.config.heartbeat_ticks.saturating_sub(leader.heartbeat_elapsed_ticks)
        } else {
            self.election_due_ticks.saturating_sub(self.election_elapsed_ticks)
        };
        // A suspecting node checks at each tick whether its lease promise has ended and its turn has come.
        let pre_vote = self.suspicion.map(|_| 1);
        let due = [self.repair_deadline_ticks(), self.next_pause_ticks(), pre_vote];
        due.into_iter().flatten().fold(left, u64::min).max(1)
    }

    /// Entries from `from` up to `through`, at most `max_bytes` bytes, but at least one entry if there is any. `None` if the entry at
    /// `from` is no longer in memory: then the caller reads it from the log.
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
        }
    }

    /// For how many ticks this node has had no contact: a follower with its leader, a leader with a quorum. `None` if no leader is known.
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
