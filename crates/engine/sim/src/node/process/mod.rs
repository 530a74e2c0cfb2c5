//! A running node: the production replica, applier and disk steps, over the simulated disk. This
//! module replaces the async runtime: it executes effects and feeds their results back as inputs.
//! Turns, writes, syncs and applies are separate events with their own delays, so a crash can happen
//! between any two.

mod checkpoints;
mod damage;
mod database;
mod handshake;
mod log_worker;
mod maintenance;
mod restore;
mod rollback;
mod snapshots;

use std::collections::{BTreeMap, VecDeque};

use quorate_persist::log::LogWriter;
use quorate_persist::transfer::{ChunkJob, Transfers};
use quorate_persist::{Failure, SnapshotDir, Transient, checkpoint, state};
use quorate_raft::config::Config;
use quorate_raft::level::Level;
use quorate_raft::message::Message;
use quorate_raft::raft::Raft;
use quorate_raft::ready::RaftEvent;
use quorate_raft::status::Role;
use quorate_raft::types::{ClusterId, EntryId, Index, NodeId, Term};
use quorate_replica::admin::AdminRequest;
use quorate_replica::apply::{Applier, Divergence, DivergenceKind};
use quorate_replica::effect::{ApplyBatch, Effect};
use quorate_replica::error::ProposeError;
use quorate_replica::input::{Input, Now, Ticket};
use quorate_replica::replica::Replica;
use quorate_replica::state_machine::StateMachine;
use quorate_replica::wire;
use quorate_replica::wire::PeerMessage;
use quorate_wal::{Identity, LogError, Owner, PreallocatedSegment};

use self::checkpoints::Checkpoints;
use self::rollback::RollbackMonitor;
use self::snapshots::Snapshots;
use crate::check::successor::AppliedEarlier;
use crate::check::{NodeView, Violation};
use crate::disk::{SimDisk, SimFile, StoreDamage};
use crate::node::clock::{Clock, TICK_US, Timer};
use crate::node::config;
use crate::node::full_stop::NEW_LEVEL;
use crate::node::levels;
use crate::node::rollout::Stage;
use crate::node::storage;
use crate::runner::counters::{admin_counter, count_event};
use crate::runner::profile::Limits;
use crate::runner::tuning;
use crate::workload::combined::CombinedMachine;
use crate::workload::ledger::Ledger;
use crate::workload::request::{CLIENT_DELAY_US, Request, RequestKind, Response, ResponseKind};
use crate::world::env::Env;
use crate::world::event::{Event, Fetch, ProcessId, Work};
use crate::world::format;
use crate::world::network::{Arrivals, MessageKind, Packet};

/// The in-memory state of a running node. It is lost in a crash.
pub(crate) struct Process {
    pub(crate) pid: ProcessId,
    /// Set if the run upgrades a user's state machine.
    stage: Option<Stage>,
    /// The limits of the run, as this start of the node varies them.
    limits: Limits,
    replica: Replica,
    pub(crate) writer: LogWriter<SimDisk>,
    pub(crate) disk: SimDisk,
    dir: SnapshotDir<SimDisk>,
    /// The incarnation of this node, and the incarnations that it has recorded for its peers.
    identity: Identity<SimDisk>,
    pub(crate) applier: Applier<CombinedMachine>,
    inbox: VecDeque<Input>,
    turn_is_due: bool,
    timer: Timer,
    log_is_busy: bool,
    /// The preallocated file for the next log segment, until the log takes it. `Some(None)` if the
    /// disk had no space for the file.
    spare: Option<Option<PreallocatedSegment<SimFile>>>,
    to_apply: VecDeque<ToApply>,
    applier_is_busy: bool,
    applied_earlier: AppliedEarlier,
    /// The state machine records a hash of its state after each command. This field counts the
    /// hashes already compared with those of other nodes.
    pub(crate) fingerprints_seen: usize,
    /// How many results of the user's state machine have been compared with those on other nodes.
    records_seen: usize,
    snapshots: Snapshots,
    transfers: Transfers<SimDisk>,
    checkpoints: Checkpoints,
    /// Whether the peers wait for a snapshot of the database.
    is_export_wanted: bool,
    requests: BTreeMap<Ticket, Request>,
    /// The pending operator requests, by ticket.
    cluster_tickets: BTreeMap<Ticket, AdminRequest>,
    ticket_last: u64,
    /// The replica's two read counters at the last update of the run's statistics: reads confirmed
    /// by the lease, and reads confirmed by a heartbeat round.
    reads_counted: (u64, u64),
    /// How many reads confirmed by heartbeat rounds have been checked.
    reads_checked: u64,
    status_line: String,
    /// Whether this process must stop, because a peer has seen a newer process with the same node
    /// id.
    is_superseded: bool,
    /// Tracks whether peers have warned the node that it runs on an older copy of its disk.
    rollback: RollbackMonitor,
    /// The last vote that the node asked the log to write: term and candidate.
    voted: Option<(Term, NodeId)>,
}

/// Whether a simulated node stops after an action, such as a turn or a disk operation, and why.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub(crate) enum Stopped {
    /// The node keeps running.
    No,
    /// The node stops because its disk failed.
    Disk,
    /// The simulator stops the node: it runs on an older copy of its disk, no peer has warned it,
    /// and it is about to give an unsafe vote.
    UndetectedRollback,
    /// The process stops itself, because a peer has seen a newer process with the same node id.
    Superseded,
    /// The node loses power now.
    Power,
    /// The node stops because its binary does not support the cluster's feature level.
    Level,
}

/// Why a node did not start.
pub(crate) enum StartError {
    /// The log did not open.
    Disk(LogError),
    /// The log opened, but the recovered data breaks a rule.
    Violation(Violation),
    /// The node's binary does not support the feature level of the stored data.
    Level,
}

enum ToApply {
    Batch(ApplyBatch),
    Read { ticket: Ticket },
    TakeSnapshot { term: Term },
    TakeCheckpoint { term: Term },
    CheckpointFinished { saved: bool },
    Restore { last: EntryId },
    Export,
}

impl Process {
    /// Opens the log and starts the node from it. `incarnation` is used only if the data directory
    /// is new.
    pub(crate) fn start(
        pid: ProcessId,
        disk: SimDisk,
        cluster: ClusterId,
        incarnation: u128,
        clock: Clock,
        env: &mut Env,
    ) -> Result<Process, StartError> {
        let node = pid.node;
        let limits = tuning::limits_of(pid, &env.profile);
        let stage = Stage::of(env, node);
        if let Some(stage) = stage {
            env.count(stage.name());
            env.log_node(node, || stage.name().into());
        }
        let has_one_level = env.runs_new_release(node);
        let max_level = match env.full_stop {
            Some(_) if has_one_level => NEW_LEVEL,
            Some(_) => Level::FIRST,
            None => levels::max_level(pid, &env.profile, stage),
        };
        let factory = env.user_check.as_ref().map(|check| check.factory(stage));
        let extension = env.extension.as_deref();
        let (cache_bytes, max_unsaved_bytes) = config::storage_config(pid, &env.profile);
        let real = tuning::real_store_rng(pid, &limits);
        let mut machine = limits
            .on_disk
            .then(|| {
                CombinedMachine::new_on_disk(node, factory, extension, &disk, cache_bytes, real)
            })
            .flatten()
            .unwrap_or_else(|| CombinedMachine::new(node, factory, extension));
        if let Some(mut rng) = tuning::rng_of("state", pid, &env.profile) {
            machine.tune(&mut rng);
        }
        machine.has_one_level = has_one_level;
        let mut applier = Applier::new(machine, max_level, limits.tables.clone());
        let damaged_store = disk.store_damage().map(|_| disk.state_storage());
        let state = state::open(&mut applier, &disk, max_unsaved_bytes).map_err(|error| {
            StartError::Violation(Violation::safety("an intact store opens", error.to_string()))
        })?;
        if let Some(error) = applier.fatal_damage().filter(|_| damaged_store.is_none()) {
            let violation = Violation::safety("an intact store is used again", error.to_string());
            return Err(StartError::Violation(violation));
        }
        let owner = Owner { cluster, node };
        let opened = storage::open_directory(&disk, owner, incarnation, &limits, max_level, state);
        let opened = opened.map_err(|error| {
            if matches!(error, LogError::LevelTooNew(_)) {
                StartError::Level
            } else {
                StartError::Disk(error)
            }
        })?;
        let storage::Opened { log, stored, entries, identity } = opened;
        env.checks.on_start(node, &stored, &entries).map_err(StartError::Violation)?;
        if let Some(full_stop) = &mut env.full_stop {
            full_stop.check.on_start(pid, identity.cluster().baseline);
        }
        env.log_node(node, || {
            let state = format::hard_state(stored.hard_state);
            format!("starts process {} with {state}, last {}", pid.number, stored.last)
        });
        let voted = stored.hard_state.vote.map(|vote| (stored.hard_state.term, vote));
        let mut timer = Timer::start(pid, clock, env.now_us);
        timer.set_deadline(env, 1);
        let options =
            storage::snapshot_options(identity.cluster().id, &env.profile.limits, max_level);
        let dir = SnapshotDir { disk: disk.clone(), options };
        let loaded = restore::load(env, node, &mut applier, &dir, state, &stored)?;
        let core = config::core_config(pid, identity.incarnation(), &env.profile, &limits);
        let checkpoints = applier.is_on_disk();
        let raft = Raft::new(Config { checkpoints, features: max_level, ..core }, stored);
        let mut replica_config = config::replica_config(pid, &env.profile, &limits);
        replica_config.auto_raise_level &= !has_one_level;
        let mut running = Process {
            pid,
            stage,
            replica: Replica::new(replica_config, raft)
                .with_command_type::<<CombinedMachine as StateMachine>::Command>(),
            limits,
            writer: LogWriter::new(log),
            snapshots: Snapshots::default(),
            transfers: Transfers::new(dir.clone(), &applier),
            disk,
            dir,
            identity,
            applier,
            inbox: VecDeque::new(),
            turn_is_due: false,
            timer,
            log_is_busy: false,
            spare: None,
            to_apply: VecDeque::new(),
            applier_is_busy: false,
            applied_earlier: AppliedEarlier::default(),
            fingerprints_seen: 0,
            records_seen: 0,
            checkpoints: Checkpoints::default(),
            is_export_wanted: false,
            requests: BTreeMap::new(),
            cluster_tickets: BTreeMap::new(),
            ticket_last: 0,
            reads_counted: (0, 0),
            reads_checked: 0,
            status_line: String::new(),
            is_superseded: false,
            rollback: RollbackMonitor::default(),
            voted,
        };
        running.on_loaded(env, loaded).map_err(StartError::Violation)?;
        running.check_store_is_kept(env, damaged_store).map_err(StartError::Violation)?;
        running.report_damage(env);
        if let Some(input) = checkpoint::resume_compaction(&running.applier) {
            running.enqueue(env, input);
        }
        running.connect(env);
        Ok(running)
    }

    pub(crate) fn pid(&self) -> ProcessId {
        self.pid
    }

    pub(crate) fn raft(&self) -> &Raft {
        self.replica.raft()
    }

    /// Whether the node has damaged entries or a lost snapshot that are not repaired yet.
    pub(crate) fn is_damaged(&self) -> bool {
        let status = self.raft().status();
        status.damaged_entries > 0 || status.snapshot_lost
    }

    pub(crate) fn is_quiesced(&self) -> bool {
        self.replica.is_quiesced()
    }

    pub(crate) fn state(&self) -> &Ledger {
        self.applier.state().ledger()
    }

    /// Puts the elapsed ticks and then `input` into the inbox, and schedules a turn.
    pub(crate) fn enqueue(&mut self, env: &mut Env, input: Input) {
        self.take_ticks(env);
        self.inbox.push_back(input);
        self.wake(env);
    }

    /// Passes the result of a step to the replica.
    fn report(&mut self, env: &mut Env, input: Input) -> Stopped {
        self.enqueue(env, input);
        Stopped::No
    }

    /// Counts a transient failure, and passes it to the replica. Any other stops the node.
    fn fails(&mut self, env: &mut Env, failure: Failure) -> Stopped {
        match failure {
            Failure::Transient(Transient { what, cause, inputs }) => {
                env.count(what);
                env.log(self.pid.node, || format!("{what}: {cause}"));
                inputs.into_iter().for_each(|input| self.enqueue(env, input));
                Stopped::No
            }
            Failure::Fatal(error) => self.stops(env, &error),
            Failure::BinaryTooOld(error) => {
                env.log_node(self.pid.node, || format!("does not fetch the snapshot: {error}"));
                env.count("feature level: an older binary did not fetch a snapshot");
                Stopped::Level
            }
        }
    }

    /// The disk has failed, so the node stops.
    fn stops(&self, env: &mut Env, error: &LogError) -> Stopped {
        env.log_node(self.pid.node, || format!("stops: {error}"));
        Stopped::Disk
    }

    /// Handles a timer alarm: schedules a turn if the node's deadline is reached.
    pub(crate) fn on_alarm(&mut self, env: &mut Env) {
        if self.timer.on_alarm(env) {
            self.take_ticks(env);
            self.wake(env);
        }
    }

    /// The node's clock was changed.
    pub(crate) fn on_clock(&mut self, env: &mut Env, clock: Clock) {
        self.timer.on_clock(env, clock);
    }

    /// Puts the elapsed ticks into the node's inbox. Consecutive ticks are merged into one input
    /// that carries their number.
    fn take_ticks(&mut self, env: &Env) {
        let elapsed = self.timer.take_ticks(env.now_us);
        match self.inbox.back_mut() {
            _ if elapsed == 0 => {}
            Some(Input::Tick { elapsed: waiting }) => *waiting += elapsed,
            Some(_) | None => self.inbox.push_back(Input::Tick { elapsed }),
        }
    }

    fn wake(&mut self, env: &mut Env) {
        if !self.turn_is_due {
            self.turn_is_due = true;
            let delay = env.delays.between(1, env.profile.limits.max_turn_delay_us);
            env.after(delay, Event::Work(self.pid, Work::Turn));
        }
    }

    /// Assigns a ticket to a client's request, and puts the request into the node's inbox.
    pub(crate) fn on_request(&mut self, env: &mut Env, request: Request) {
        self.ticket_last += 1;
        let ticket = Ticket(self.ticket_last);
        let input = match &request.kind {
            RequestKind::Propose(command) => {
                env.checks.budgets.on_proposal(command.body.len());
                Input::Propose {
                    ticket,
                    command: command.clone(),
                    explain: false,
                    timeout_ticks: None,
                }
            }
            RequestKind::Read { .. } => Input::Read { ticket },
        };
        self.requests.insert(ticket, request);
        self.enqueue(env, input);
    }

    /// Assigns a ticket to an operator's request, and puts the request into the node's inbox.
    pub(crate) fn on_cluster(&mut self, env: &mut Env, request: AdminRequest) {
        self.ticket_last += 1;
        let ticket = Ticket(self.ticket_last);
        self.cluster_tickets.insert(ticket, request.clone());
        self.enqueue(env, Input::Admin { ticket, request });
    }

    /// Runs one turn: gives the queued inputs to the replica, runs the checks, and executes the
    /// effects.
    pub(crate) fn turn(&mut self, env: &mut Env, now: Now) -> Result<Stopped, Violation> {
        self.turn_is_due = false;
        self.take_ticks(env);
        let count = self.inbox.len().min(self.limits.max_turn_inputs);
        env.checks.on_wall(self.pid.node, now.wall_ms);
        let knew_time = self.replica.raft().steady_ms().is_some();
        self.replica.begin_turn(now);
        let mut ticks = 0;
        for input in self.inbox.drain(..count) {
            if let Input::Tick { elapsed } = &input {
                ticks += elapsed;
            }
            self.rollback.on_input(env, self.replica.raft(), &input);
            if let Input::Received { from, message: PeerMessage::Raft(envelope) } = &input {
                let is_forged = matches!(
                    envelope.message,
                    Message::HeartbeatResponse { round: FORGED_ROUND, .. }
                );
                let raft = self.replica.raft();
                let leads = raft.role() == Role::Leader && raft.term() == envelope.term;
                if leads && !is_forged {
                    env.checks.on_response(self.pid.node, env.now_us, envelope);
                }
                if let Message::HeartbeatResponse { round, rollback_id: loss, .. } =
                    envelope.message
                    && !is_forged
                {
                    env.checks.on_round_response(
                        self.pid.node,
                        envelope.term,
                        *from,
                        round,
                        loss != 0,
                    );
                }
            }
            self.replica.step(input);
        }
        let effects = self.replica.drain();
        let write = effects.iter().find_map(|effect| {
            if let Effect::Persist(write) = effect { Some(write) } else { None }
        });
        let raft = self.replica.raft();
        let node = self.pid.node;
        env.checks.leaps.on_turn(raft, write, knew_time, env.now_us)?;
        let vote = write.and_then(|write| write.hard_state);
        let vote = vote.and_then(|state| Some((state.term, state.vote?)));
        if let Some((term, candidate)) = vote
            && self.voted.replace((term, candidate)) != vote
            && env.checks.breaks_promise(node, term, candidate)
            && self.rollback.is_undetected(env, raft, (term, candidate))?
        {
            return Ok(Stopped::UndetectedRollback);
        }
        let seen = NodeView {
            node,
            term: raft.term(),
            leads: raft.role() == Role::Leader,
            commit: raft.commit_index(),
            paused: raft.is_paused(),
        };
        env.checks.on_turn(seen, write)?;
        env.checks.on_match_indexes(seen, raft.match_indexes())?;
        self.rollback.check_noticed(env, raft)?;
        env.checks.on_ticks(seen, ticks, env.profile.limits.election_timeout_ticks)?;
        self.applied_earlier.on_turn(raft, ticks);
        let applied = env.checks.applied(node).max(raft.snapshot().index);
        env.checks.successors.on_applied(node, applied);
        self.check_budgets(env)?;
        let reads_by_round = self.replica.metrics().reads_by_round;
        if reads_by_round > self.reads_checked {
            self.reads_checked = reads_by_round;
            env.checks.on_reads_by_round(node)?;
        }
        self.count_reads(env);
        self.trace_turn(env);
        for effect in effects {
            self.execute(env, effect)?;
        }
        if !self.inbox.is_empty() {
            self.turn_is_due = true;
            env.after(1, Event::Work(self.pid, Work::Turn));
        }
        self.timer.set_deadline(env, self.replica.next_deadline_ticks());
        Ok(if self.is_superseded { Stopped::Superseded } else { Stopped::No })
    }

    /// Checks the memory budgets of the node, and counts those that are full.
    fn check_budgets(&self, env: &mut Env) -> Result<(), Violation> {
        for name in env.checks.budgets.on_turn(&self.replica, &self.limits)? {
            env.count(name);
        }
        Ok(())
    }

    /// In runs with leases, counts whether reads were confirmed by the lease or by a heartbeat
    /// round.
    fn count_reads(&mut self, env: &mut Env) {
        let metrics = self.replica.metrics();
        let reads = (metrics.reads_by_lease, metrics.reads_by_round);
        if reads == self.reads_counted || env.profile.limits.leases.drift_percent == 0 {
            return;
        }
        let name = if reads.0 > self.reads_counted.0 {
            "lease: read"
        } else {
            "lease: none, read by a round"
        };
        env.count(name);
        self.reads_counted = reads;
    }

    /// Adds the node's status line to the trace if the status has changed.
    fn trace_turn(&mut self, env: &mut Env) {
        if env.trace.is_on() {
            let line = self.replica.raft().status().to_string();
            if line != self.status_line {
                env.log("", || line.clone());
                let now_us = env.now_us;
                let node = self.pid.node;
                // Remove the first word of the status line: it is the node's name.
                let state = line.split_once(' ').map_or(line.as_str(), |(_, state)| state);
                env.trace.draw(|diagram| diagram.node(now_us, node, state.to_owned()));
                self.status_line = line;
            }
        }
    }

    fn execute(&mut self, env: &mut Env, effect: Effect) -> Result<(), Violation> {
        let node = self.pid.node;
        match effect {
            Effect::Send { to, message } => self.send(env, to, &message)?,
            Effect::Persist(write) => {
                env.log_node(node, || format::write(&write));
                let number = write.number;
                if self.writer.push(write) {
                    self.wake_log(env);
                } else {
                    env.checks.on_disk_full(node, number);
                }
            }
            Effect::Apply(batch) => self.hand_to_applier(env, ToApply::Batch(batch)),
            Effect::Read { ticket, index, time_ms } => {
                env.checks.on_read(node, index, time_ms)?;
                env.log(node, || format!("may serve a read at {index}"));
                self.hand_to_applier(env, ToApply::Read { ticket });
            }
            Effect::Fetch { purpose, from, through, max_bytes } => {
                env.count("entries read back from the log");
                let wanted = Fetch { purpose, from, through, max_bytes };
                env.after(50, Event::Work(self.pid, Work::FetchPlan(wanted)));
            }
            Effect::TakeSnapshot { term } => {
                self.hand_to_applier(env, ToApply::TakeSnapshot { term })
            }
            Effect::Restore { last } => self.hand_to_applier(env, ToApply::Restore { last }),
            Effect::Compact { through, keep } => {
                let delay = env.delays.between(10, 2_000);
                env.after(delay, Event::Work(self.pid, Work::Compact { through, keep }));
            }
            Effect::ReadChunk { to, last, chunk } => {
                let delay = env.delays.between(20, 500);
                env.after(delay, Event::Work(self.pid, Work::ReadChunk { to, last, chunk }));
            }
            Effect::StoreChunk { chunk, bytes } => {
                self.queue_chunk_job(env, ChunkJob::Store(chunk, bytes))
            }
            Effect::DiscardSnapshot => self.queue_chunk_job(env, ChunkJob::Discard),
            Effect::Respond { ticket, response } => {
                self.respond(env, ticket, ResponseKind::Proposed(response.outcome));
            }
            Effect::RejectRead { ticket, .. } => self.respond(env, ticket, ResponseKind::Refused),
            Effect::Diverged(Divergence { index, from, kind }) => {
                self.note_difference(env, index, &from, kind)?;
            }
            Effect::RespondAdmin { ticket, result } => {
                let request = self.cluster_tickets.remove(&ticket);
                let request = request.expect("each ticket gets exactly one response");
                env.log(node, || format!("{ticket:?}: {result:?}"));
                env.count(admin_counter(&request, &result, &self.raft().membership()));
            }
            Effect::RaiseStartNumber { known } => {
                // Reconnect with a start number above the number that the peer knows. If storing it
                // fails, the peer will refuse the node again.
                if self.identity.raise_start_above(known, env.delays.next_u64()).is_ok() {
                    self.connect(env);
                }
            }
            Effect::Superseded { by } => {
                env.log_node(node, || format!("stops: {by} knows a newer process"));
                self.is_superseded = true;
            }
            Effect::TakeCheckpoint { term } => {
                self.hand_to_applier(env, ToApply::TakeCheckpoint { term })
            }
            Effect::CheckpointFinished { saved } => {
                self.hand_to_applier(env, ToApply::CheckpointFinished { saved })
            }
            Effect::ExportSnapshot if self.applier.has_database() => {
                self.hand_to_applier(env, ToApply::Export)
            }
            Effect::ExportSnapshot => self.queue_chunk_job(env, ChunkJob::Export),
            Effect::RemoveSnapshot { last } => self.queue_chunk_job(env, ChunkJob::Remove(last)),
            Effect::CloseSegment { through } => {
                let delay = env.delays.between(10, 2_000);
                env.after(delay, Event::Work(self.pid, Work::CloseSegment { through }));
            }
            Effect::Traced(_) => {}
            Effect::RaftEvent(event) => self.on_event(env, &event)?,
        }
        Ok(())
    }

    /// Handles a node's report that its state hash differs from those of the peers `from`. That is
    /// a violation, unless an attacker forged the hash.
    fn note_difference(
        &self,
        env: &mut Env,
        index: Index,
        from: &[NodeId],
        kind: DivergenceKind,
    ) -> Result<(), Violation> {
        if self.stage.is_some() && kind == DivergenceKind::Replies {
            env.count("upgrade: replies differ");
            return Ok(());
        }
        let outvoted = matches!(kind, DivergenceKind::Outvoted(_));
        // A forged state hash must not convince the node that its own state is wrong.
        if !outvoted && from.iter().all(|peer| env.impersonated == Some(*peer)) {
            env.count("forgery: false state checksum");
            return Ok(());
        }
        let what =
            format!("{} differs at {index} from {from:?}, outvoted: {outvoted}", self.pid.node);
        Err(Violation::safety("state checksums agree on all nodes", what))
    }

    fn on_event(&self, env: &mut Env, event: &RaftEvent) -> Result<(), Violation> {
        let node = self.pid.node;
        if let RaftEvent::InvalidMessage { from, reason } = event
            // A node must never reject a peer's message as invalid, unless a simulated attacker
            // forges messages in the name of either node. The attacker can send invalid messages,
            // and can cause responses to requests that the real node never sent.
            && env.impersonated.is_none_or(|impersonated| impersonated != *from && impersonated != node)
        {
            let what = format!("{node} refuses a message of {from}: {reason}");
            return Err(Violation::safety("no message from a correct node is rejected", what));
        }
        if env.profile.calm
            && matches!(event, RaftEvent::VoteWithheld { from, .. } if *from == node)
        {
            let what = format!("{node} was asked to take over and may not vote yet");
            return Err(Violation::liveness("a transfer target is allowed to vote", what));
        }
        if let RaftEvent::Rejoined { .. } = event {
            self.connect(env);
        }
        count_event(env, event);
        env.log(node, || format!("{event:?}"));
        Ok(())
    }

    /// Executes the applier's next task: applies a batch, serves a read, or takes or restores a
    /// snapshot.
    pub(crate) fn apply_next(&mut self, env: &mut Env) -> Result<Stopped, Violation> {
        self.applier_is_busy = false;
        let mut stopped = Stopped::No;
        match self.next_to_apply().and_then(|at| self.to_apply.remove(at)) {
            Some(ToApply::Batch(batch)) => stopped = self.apply(env, batch)?,
            // A restore has cleared the state and then run out of space.
            Some(ToApply::Read { ticket }) if !self.applier.is_valid() => {
                self.respond(env, ticket, ResponseKind::Refused);
            }
            Some(ToApply::Read { ticket }) if self.meets_damage(env, StoreDamage::Cold) => {
                env.count("store: damage failed a read");
                self.respond(env, ticket, ResponseKind::Refused);
            }
            Some(ToApply::Read { ticket }) => {
                let saw = self.state().last().index;
                let len = match self.requests.get(&ticket).map(|request| &request.kind) {
                    Some(RequestKind::Read { list }) => self.state().list(*list).len(),
                    Some(RequestKind::Propose(_)) | None => 0,
                };
                self.respond(env, ticket, ResponseKind::Read { saw, list_len: len });
            }
            Some(ToApply::TakeSnapshot { term }) => self.take_snapshot(env, term)?,
            Some(ToApply::Export) => self.request_export(env),
            Some(ToApply::TakeCheckpoint { term }) if self.applier.has_database() => {
                stopped = self.commit(env, term)?;
            }
            Some(ToApply::TakeCheckpoint { term }) => self.take_checkpoint(env, term)?,
            Some(ToApply::CheckpointFinished { saved }) => {
                self.applier.on_checkpoint_finished(saved)
            }
            Some(ToApply::Restore { last }) => stopped = self.restore(env, last)?,
            None => {}
        }
        if stopped == Stopped::No {
            if let Some(input) = self.applier.poll_checkpoint() {
                self.enqueue(env, input);
            }
            self.report_damage(env);
            self.wake_applier(env);
        }
        Ok(stopped)
    }

    /// Responds to the callers behind a batch that waits for a checkpoint while the disk is full.
    fn fail_waiting_callers(&mut self, env: &mut Env) {
        if !self.applier.is_full() || !self.is_apply_held() {
            return;
        }
        for mut task in std::mem::take(&mut self.to_apply) {
            if let ToApply::Read { ticket } = task {
                self.respond(env, ticket, ResponseKind::Refused);
                continue;
            }
            if let ToApply::Batch(batch) = &mut task {
                for waiter in batch.waiters.extract_if(.., |waiter| !waiter.forwarded) {
                    let timed_out = ResponseKind::Proposed(Err(ProposeError::TimedOut));
                    self.respond(env, waiter.ticket, timed_out);
                }
            }
            self.to_apply.push_back(task);
        }
    }

    fn is_apply_held(&mut self) -> bool {
        matches!(self.to_apply.front(), Some(ToApply::Batch(_))) && self.applier.is_held()
    }

    /// The position of the applier's next task. Only checkpoints overtake a batch that is held back.
    fn next_to_apply(&mut self) -> Option<usize> {
        let is_held = self.is_apply_held();
        self.to_apply.iter().position(|task| {
            !is_held
                || matches!(
                    task,
                    ToApply::TakeCheckpoint { .. } | ToApply::CheckpointFinished { .. }
                )
        })
    }

    fn apply(&mut self, env: &mut Env, batch: ApplyBatch) -> Result<Stopped, Violation> {
        let node = self.pid.node;
        let level = self.applier.level();
        let (applied, read_failed) = if self.raft().takes_checkpoints() {
            let Some(result) = self.apply_on_disk(env, batch)? else { return Ok(Stopped::Disk) };
            result
        } else {
            env.checks.on_apply(node, &batch.entries)?;
            (self.applier.apply(batch), false)
        };
        if let Some(rest) = applied.rest {
            env.count("checkpoint: apply held back");
            self.to_apply.push_front(ToApply::Batch(rest));
        }
        if levels::count(env, node, self.applier.level() != level, applied.too_new) {
            return Ok(Stopped::Level);
        }
        let through = env.checks.applied(node);
        env.log_node(node, || format!("apply ..{through}"));
        let state = self.applier.state().ledger();
        for (index, fingerprint) in state.fingerprints_from(self.fingerprints_seen) {
            env.checks.on_state(node, *index, *fingerprint)?;
        }
        self.fingerprints_seen = state.fingerprints_len();
        if let Some(full_stop) = &mut env.full_stop {
            full_stop.check.on_applied(self.identity.cluster().baseline, state)?;
        }
        if read_failed {
            // The replies were right, but what the extension has looked up for its checks is not.
            return Ok(Stopped::Disk);
        }
        if let (Some(extension), Some(machine)) = (&mut env.extension, state.extension()) {
            extension.on_applied(machine)?;
        }
        self.compare_user_machine(env)?;
        for response in applied.responses {
            self.respond(env, response.ticket, ResponseKind::Proposed(response.outcome));
        }
        self.enqueue(env, applied.report);
        Ok(Stopped::No)
    }

    /// Compares the replies and states of the user's state machine, if there is one, with those on
    /// other nodes.
    fn compare_user_machine(&mut self, env: &mut Env) -> Result<(), Violation> {
        let (Some(user_check), Some(user)) = (&mut env.user_check, self.applier.state().user())
        else {
            return Ok(());
        };
        for record in user.records_from(self.records_seen) {
            env.trace.line(env.now_us, self.pid.node, || {
                format!("applied {}", user_check.describe(record))
            });
            user_check.on_record(self.pid.node, self.stage, record)?;
        }
        for notice in user_check.take_notices() {
            env.count(notice);
        }
        self.records_seen = user.records_len();
        Ok(())
    }

    fn respond(&mut self, env: &mut Env, ticket: Ticket, kind: ResponseKind) {
        let request = self.requests.remove(&ticket).expect("each ticket gets exactly one response");
        let kind = match (&request.kind, kind) {
            (RequestKind::Propose(sent), ResponseKind::Proposed(outcome))
                if sent.kind.is_group() =>
            {
                ResponseKind::Grouped(outcome)
            }
            (_, kind) => kind,
        };
        env.after(CLIENT_DELAY_US, Event::Response(Response { request: request.name, kind }));
    }

    /// Gives a message to the network: encoded here, decoded where it arrives.
    pub(crate) fn send(
        &self,
        env: &mut Env,
        to: NodeId,
        message: &PeerMessage,
    ) -> Result<(), Violation> {
        let from = self.pid.node;
        if !env.duplicates.is_linked(self.pid, to) {
            return Ok(());
        }
        if let PeerMessage::Raft(envelope) = message {
            assert!(
                envelope.from == from && envelope.to == to,
                "an envelope carries its true addresses"
            );
            env.checks.on_sent(envelope)?;
            env.checks.on_heartbeat(envelope, env.now_us, self.writer.log.base().index)?;
            if let Message::TimeoutNow { .. } = envelope.message {
                env.checks.successors.check(&self.applied_earlier, to)?;
            }
        }
        let (kind, body) = wire::encode(message);
        let is_bulk = message.is_bulk();
        let packet = Packet { from, to, kind: MessageKind::of(message), len: body.len(), is_bulk };
        let sent_us = env.now_us;
        let cluster = self.cluster().id;
        let arrivals = env.network.route(sent_us, packet);
        self.trace_message(env, to, message, arrivals);
        let Arrivals { first: Some(first_us), copy } = arrivals else { return Ok(()) };
        let arrival =
            |body| Event::Deliver { from: self.pid, to, kind, body, sent_us, cluster, is_bulk };
        // Clone the body only for a duplicate: a move is cheaper, and nearly all messages arrive
        // once.
        let repeated = copy.map(|copy_us| (copy_us, body.clone()));
        env.at(first_us, arrival(body));
        if let Some((copy_us, body)) = repeated {
            env.at(copy_us, arrival(body));
        }
        Ok(())
    }

    fn trace_message(&self, env: &mut Env, to: NodeId, message: &PeerMessage, arrivals: Arrivals) {
        if !env.trace.is_on() {
            return;
        }
        let from = self.pid.node;
        let now_us = env.now_us;
        let (kind, what) = format::message(message);
        let arrival = match (arrivals.first, arrivals.copy) {
            (None, _) => "LOST".to_string(),
            (Some(one), None) => format!("+{} us", one - now_us),
            (Some(first), Some(copy)) => {
                format!("+{} us and again +{} us", first - now_us, copy - now_us)
            }
        };
        env.log(from, || format!("-> {to} {kind} {what}  {arrival}"));
        env.trace.draw(|diagram| diagram.message(now_us, (from, to), (kind, what), arrivals));
    }

    fn hand_to_applier(&mut self, env: &mut Env, work: ToApply) {
        self.to_apply.push_back(work);
        self.wake_applier(env);
    }

    fn wake_applier(&mut self, env: &mut Env) {
        self.fail_waiting_callers(env);
        if !self.applier_is_busy && self.next_to_apply().is_some() {
            self.applier_is_busy = true;
            let slow_until_us = env.slow_appliers.get(&self.pid.node).copied().unwrap_or(0);
            let timeout_us = self.limits.election_timeout_ticks * TICK_US;
            let max_delay_us = slow_until_us.saturating_sub(env.now_us).min(4 * timeout_us);
            let delay = env.delays.between(1, max_delay_us.max(100));
            env.after(delay, Event::Work(self.pid, Work::Apply));
        }
    }
}

/// A heartbeat round number that no leader ever reaches. Forged heartbeat responses use it
/// (`faults/forgery.rs`).
pub(crate) const FORGED_ROUND: u64 = 1 << 61;
