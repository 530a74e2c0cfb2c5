//! A simulated node.
//!
//! [`SimNode`] holds what outlives a crash: the disk and the clocks. `process` holds what does not,
//! and takes the place of the async runtime. A node with an empty disk first runs the [`bootstrap`]
//! protocol.

pub mod bootstrap;
pub(crate) mod clock;
mod config;
pub(crate) mod connections;
mod duplicate;
pub mod full_stop;
mod levels;
pub(crate) mod process;
pub(crate) mod rollout;
pub mod storage;

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_persist::transfer::ChunkJob;
use quorate_raft::baseline::Baseline;
use quorate_raft::raft::Raft;
use quorate_raft::status::{Role, Status};
use quorate_raft::types::{ClusterId, Index, NodeId};
use quorate_replica::admin::AdminRequest;
use quorate_replica::apply::Applier;
use quorate_replica::input::{Input, Now};
use quorate_replica::wire;
use quorate_wal::{LogError, Owner, owner_of};

use self::bootstrap::Bootstrapping;
pub use self::clock::TICK_US;
use crate::check::Violation;
use crate::disk::SimDisk;
use crate::node::clock::Clock;
use crate::node::process::{Process, StartError, Stopped};
use crate::rng::{HASH_START, Rng, hash_word};
use crate::workload::combined::CombinedMachine;
use crate::workload::ledger::Ledger;
use crate::workload::request::{CLIENT_DELAY_US, Request, Response, ResponseKind};
use crate::world::env::Env;
use crate::world::event::{Event, ProcessId, Work};

/// A message as it comes off the wire.
#[derive(Debug)]
pub struct Frame {
    /// The node that sent the message.
    pub from: NodeId,
    /// The byte that identifies the message type on the network.
    pub kind: u8,
    /// The encoded message.
    pub body: Bytes,
    /// The sender's cluster.
    pub cluster: ClusterId,
}

/// A node, running or not.
pub struct SimNode {
    node: NodeId,
    disk: SimDisk,
    starts: u64,
    running: Option<Process>,
    /// The process, while it belongs to no cluster. Invariant: `None` if `running` is set.
    bootstrapping: Option<Bootstrapping>,
    /// The process, while it waits for a full-stop upgrade. Invariant: `None` if `running` is set.
    waiting: Option<full_stop::Waiting>,
    baseline: Option<Baseline>,
    /// Whether the node has run Raft on its current disk.
    has_run: bool,
    clock: Clock,
    /// The monotonic clock of a node with leases: it runs at a rate of its own, and never is
    /// frozen.
    monotonic: Option<Clock>,
    /// Whether the node's data directory is intact, and which damage it has.
    disk_state: DiskState,
    /// The time on the node's wall clock at the start of the run, in milliseconds since 1970.
    wall_offset_ms: u64,
    /// The node's process is paused until this time.
    paused_until_us: u64,
    /// The node's disk hangs until this time.
    stalled_until_us: u64,
    /// Until then no read from the disk returns, so the node also applies nothing.
    reads_stalled_until_us: u64,
    /// Whether the node's current disk may have faked a sync or returned wrong bytes.
    disk_was_unreliable: bool,
    /// Whether the node is shut down permanently.
    retired: bool,
    /// The node's highest start number that is both accepted by a peer and stored on the node's
    /// disk.
    start_seen_by_peers: u64,
    /// The peers that have accepted the node's handshake since the node's disk was replaced by an
    /// older copy. `None` if the disk was never replaced, or if the node has completed its repair
    /// since then.
    accepted_by: Option<BTreeSet<NodeId>>,
    /// An earlier copy of the node's disk, which a fault may restore later.
    copy: Option<DiskCopy>,
    /// The older process of this node, if two run. The older process uses the original disk, and
    /// the newer process uses a copy.
    older: Option<Box<SimNode>>,
    /// How often the log was compacted.
    compactions: u64,
    /// Whether the node has ever recovered lost data from its peers.
    was_repaired: bool,
}

/// The condition of a node's data directory.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum DiskState {
    /// The data is intact. The node may have crashed and the disk may have returned errors, but the
    /// disk had no silent fault.
    Healthy,
    /// The disk has lost data that other nodes still have. The node starts, fetches the data, and
    /// becomes `Healthy` again.
    Repairing,
    /// Data on the disk was damaged. The node may refuse to start, which is safe.
    Damaged,
    /// The disk has reported a sync that it did not do, or returned the wrong bytes. No log can
    /// survive this fault; it can only detect it.
    Unreliable,
    /// All data was deleted. The node becomes `Healthy` again when it has rejoined.
    Wiped,
}

/// An earlier state of a node's disk.
#[derive(Debug)]
struct DiskCopy {
    disk: SimDisk,
    /// The node's highest start number (its count of starts) that a peer had seen when this disk
    /// was copied.
    start_seen_by_peers: u64,
}

impl std::fmt::Debug for SimNode {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SimNode")
            .field("node", &self.node)
            .field("starts", &self.starts)
            .field("is_running", &self.running.is_some())
            .finish_non_exhaustive()
    }
}

impl SimNode {
    /// A node that has never been started.
    pub fn new(node: NodeId, disk: SimDisk, clock_per_mille: u64) -> SimNode {
        SimNode {
            node,
            disk,
            starts: 0,
            running: None,
            bootstrapping: None,
            waiting: None,
            baseline: None,
            has_run: false,
            clock: Clock::new(clock_per_mille),
            monotonic: None,
            disk_state: DiskState::Healthy,
            wall_offset_ms: WALL_START_MS,
            paused_until_us: 0,
            stalled_until_us: 0,
            reads_stalled_until_us: 0,
            disk_was_unreliable: false,
            retired: false,
            start_seen_by_peers: 0,
            accepted_by: None,
            copy: None,
            older: None,
            compactions: 0,
            was_repaired: false,
        }
    }

    /// Gives the node a separate monotonic clock for leases, with the rate `per_mille`. `None`: no
    /// separate clock.
    #[must_use]
    pub fn with_monotonic_clock(mut self, per_mille: Option<u64>) -> SimNode {
        self.monotonic = per_mille.map(Clock::new);
        self
    }

    /// Changes the rate of the monotonic clock.
    pub fn set_monotonic_clock(&mut self, now_us: u64, per_mille: u64) {
        if let Some(monotonic) = &mut self.monotonic {
            monotonic.set(now_us, now_us, per_mille);
        }
    }

    /// The id of the node.
    pub fn node(&self) -> NodeId {
        self.node
    }

    /// Whether the node is shut down permanently.
    pub fn is_retired(&self) -> bool {
        self.retired
    }

    /// The node's disk, for injecting faults.
    pub fn disk(&self) -> &SimDisk {
        &self.disk
    }

    /// Whether the node's data directory is intact, and which damage it has.
    pub fn disk_state(&self) -> DiskState {
        self.disk_state
    }

    /// Records damage to the data directory. The state `Unreliable` is never overwritten.
    pub fn record_damage(&mut self, damage: DiskState) {
        self.disk_was_unreliable |= damage == DiskState::Unreliable;
        if self.disk_state != DiskState::Unreliable {
            self.disk_state = damage;
        }
    }

    /// Stops the node and wipes its disk, so that its next start finds an empty directory.
    pub fn wipe(&mut self, env: &mut Env, rng: Rng) {
        self.crash(env, true);
        self.disk = SimDisk::new(rng);
        self.disk_state = DiskState::Wiped;
        self.start_seen_by_peers = 0;
        self.copy = None;
        self.has_run = false;
        self.baseline = None;
        env.checks.on_wipe(self.node);
        env.log_node(self.node, || "has its disk wiped".into());
    }

    /// The id of the node's running process, and its cluster; `None` if the node is down.
    pub fn process_identity(&self) -> Option<(ProcessId, ClusterId)> {
        self.running.as_ref().map(|running| (running.pid(), running.cluster().id))
    }

    /// Whether all peers in `nodes` have accepted this node's handshake since an older copy
    /// replaced its disk. True if the disk was not replaced.
    fn is_known_to(&self, nodes: &[NodeId]) -> bool {
        let accepted = |accepted_by: &BTreeSet<NodeId>| {
            nodes.iter().all(|node| *node == self.node || accepted_by.contains(node))
        };
        self.accepted_by.as_ref().is_none_or(accepted)
    }

    /// Saves a copy of the disk as a power loss would leave it now.
    pub fn copy_disk(&mut self, rng: Rng) {
        let copy = self.disk.fork(rng);
        copy.heal();
        copy.crash();
        self.copy = Some(DiskCopy { disk: copy, start_seen_by_peers: self.start_seen_by_peers });
    }

    /// Stops the node, replaces its disk by the copy that `copy_disk` saved, and schedules a
    /// restart.
    pub fn roll_back_disk(&mut self, env: &mut Env) {
        let Some(copy) = self.copy.take().filter(|_| !self.retired) else { return };
        self.crash(env, true);
        self.start_seen_by_peers = copy.start_seen_by_peers;
        self.accepted_by = Some(BTreeSet::new());
        self.disk = copy.disk;
        self.disk_state = DiskState::Repairing;
        env.checks.on_rollback(self.node);
        env.count("disk rolled back");
        env.log_node(self.node, || "has its disk rolled back".into());
        env.after(STOPPED_PAUSE_US, Event::Restart(self.node));
    }

    /// Whether the process identified by `pid` still runs.
    pub(crate) fn is_alive(&self, pid: ProcessId) -> bool {
        self.running.as_ref().is_some_and(|running| running.pid() == pid)
    }

    /// Performs the handshake with `other`. Returns false if the handshake must be retried.
    pub(crate) fn connects_to(&mut self, env: &mut Env, other: &mut SimNode) -> bool {
        let (Some(running), Some(called)) = (&mut self.running, &mut other.running) else {
            return false;
        };
        if !running.connects_to(env, called) {
            return false;
        }
        if let Some(accepted_by) = &mut self.accepted_by {
            accepted_by.insert(other.node);
        }
        // Record the start numbers from the handshake. Skip a node with a full or failing disk,
        // which may have failed to store its number.
        for (disk, seen_by_peers, start) in [
            (&self.disk, &mut self.start_seen_by_peers, running.start_id().number),
            (&other.disk, &mut other.start_seen_by_peers, called.start_id().number),
        ] {
            if !disk.has_faults() {
                *seen_by_peers = start.max(*seen_by_peers);
            }
        }
        true
    }

    /// Whether the node has run Raft on its current disk.
    pub(crate) fn has_run(&self) -> bool {
        self.has_run
    }

    /// Pauses the node's tick clock. At the time `since_us`, the clock resumes at `per_mille`
    /// thousandths of its normal speed.
    pub fn set_clock(&mut self, env: &mut Env, since_us: u64, per_mille: u64) {
        self.clock.set(env.now_us, since_us, per_mille);
        if let Some(running) = &mut self.running {
            running.on_clock(env, self.clock);
        }
    }

    /// The rate of the node's clock, in thousandths of true time.
    pub fn clock_per_mille(&self) -> u64 {
        self.clock.per_mille
    }

    /// Shuts the node down permanently.
    pub fn retire(&mut self, env: &mut Env) {
        self.end_older(env);
        self.crash(env, true);
        self.retired = true;
    }

    /// Whether the node runs.
    pub fn is_running(&self) -> bool {
        self.running.is_some()
    }

    /// Whether the node runs and believes that it leads.
    pub fn leads(&self) -> bool {
        self.running.as_ref().is_some_and(|running| running.raft().role() == Role::Leader)
    }

    /// Whether the node runs, and would hold back commands as a leader.
    pub(crate) fn is_quiesced(&self) -> bool {
        self.running.as_ref().is_some_and(Process::is_quiesced)
    }

    /// Whether the node runs and campaigns.
    pub fn is_candidate(&self) -> bool {
        self.running.as_ref().is_some_and(|running| running.raft().role() == Role::Candidate)
    }

    /// The voters in the node's membership, if the node runs and believes that it leads with a
    /// lease.
    pub fn lease(&self) -> Option<Vec<NodeId>> {
        let raft = self.running.as_ref()?.raft();
        raft.lease_left_us()?;
        Some(raft.membership().voters.iter().copied().collect())
    }

    /// The last index of the node's log, if the node runs.
    pub fn last_index(&self) -> Option<Index> {
        self.running.as_ref().map(|running| running.raft().last().index)
    }

    /// The node's state machine, if it runs.
    pub fn state(&self) -> Option<&Ledger> {
        self.running.as_ref().map(Process::state)
    }

    /// The node's applier, if the node runs.
    pub(crate) fn applier(&self) -> Option<&Applier<CombinedMachine>> {
        self.running.as_ref().map(|running| &running.applier)
    }

    /// The node's Raft core, if the node runs.
    pub(crate) fn raft(&self) -> Option<&Raft> {
        self.running.as_ref().map(Process::raft)
    }

    /// The Raft status of the node, if the node runs.
    pub fn status(&self) -> Option<Status> {
        self.running.as_ref().map(|running| running.raft().status())
    }

    /// The status of the node as one line of text.
    pub fn status_line(&self) -> String {
        match &self.running {
            Some(running) => running.raft().status().to_string(),
            None => format!("{} is down", self.node),
        }
    }

    /// The problems of the node, each in a few words.
    pub fn conditions(&self, now_us: u64) -> Vec<String> {
        let until = |what: &str, until_us: u64| match until_us {
            until_us if until_us <= now_us => None,
            until_us if until_us > now_us + HOUR_US => Some(format!("{what} permanently")),
            until_us => {
                Some(format!("{what} until {}.{:06}", until_us / 1_000_000, until_us % 1_000_000))
            }
        };
        let disk_state = match self.disk_state {
            DiskState::Healthy => None,
            DiskState::Repairing => Some("its disk needs repair from peers"),
            DiskState::Damaged => Some("its disk was damaged"),
            DiskState::Unreliable => Some("its disk had a silent fault"),
            DiskState::Wiped => Some("its disk was wiped"),
        };
        let rate = self.clock.per_mille;
        let conditions = [
            disk_state.map(str::to_owned),
            until("its process is paused", self.paused_until_us),
            until("its disk is stalled", self.stalled_until_us),
            until("its reads are stalled", self.reads_stalled_until_us),
            until("its clock freeze", self.clock.since_us),
            (rate != 1000).then(|| format!("its clock runs at {rate} of 1000")),
            self.monotonic.map(|monotonic| {
                format!("its monotonic clock runs at {} of 1000", monotonic.per_mille)
            }),
            (self.wall_offset_ms != WALL_START_MS).then(|| {
                let by_ms = self.wall_offset_ms.abs_diff(WALL_START_MS);
                let way = if self.wall_offset_ms > WALL_START_MS { "ahead" } else { "behind" };
                format!("its wall clock is {} h {way}", by_ms / 3_600_000)
            }),
            self.disk.has_faults().then(|| "its disk has pending faults".into()),
            self.retired.then(|| "it is shut down permanently".into()),
            self.older
                .as_ref()
                .map(|older| format!("it has an older process: {}", older.status_line())),
        ];
        conditions.into_iter().flatten().collect()
    }

    /// Opens the log and starts the node. After a temporary disk error the start is retried later.
    /// If damage prevents the start, the node stays down, which is safe.
    ///
    /// # Errors
    /// When the log has lost durable data, or does not open although the disk is intact.
    pub fn start(&mut self, env: &mut Env) -> Result<(), Violation> {
        if self.running.is_some()
            || self.bootstrapping.is_some()
            || self.waiting.is_some()
            || self.retired
        {
            return Ok(());
        }
        self.starts += 1;
        self.run(env, ProcessId { node: self.node, number: self.starts })
    }

    /// Begins the bootstrap, or opens the log if the node belongs to a cluster. `Ok(None)` if the
    /// node does not run Raft yet.
    fn open(&mut self, env: &mut Env, pid: ProcessId) -> Result<Option<Process>, StartError> {
        // Give each start of the node a pseudo-random value. As in production, it distinguishes two
        // starts with the same start number.
        let value = hash_word(hash_word(HASH_START, pid.node.get()), pid.number);
        let fresh = u128::from(pid.node.get()) << 64 | u128::from(value);
        if self.begin_bootstrap(env, pid, fresh).map_err(StartError::Disk)? {
            return Ok(None);
        }
        let cluster = if env.voters.contains(&self.node) {
            let owner = owner_of(&self.disk).map_err(StartError::Disk)?;
            owner.expect("the node is bootstrapped").cluster
        } else if env.checks.has_cluster() {
            env.cluster.expect("a node has started in a cluster")
        } else {
            // All disks are lost, so there is nothing to join. The next cluster ends the run.
            return Ok(None);
        };
        env.enter_cluster(self.node, cluster).map_err(StartError::Violation)?;
        let owner = Owner { cluster, node: self.node };
        if env.is_replaced
            || self.begin_upgrade(env, pid, owner, fresh).map_err(StartError::Disk)?
        {
            return Ok(None);
        }
        Process::start(pid, self.disk.clone(), cluster, fresh, self.clock, env).map(Some)
    }

    fn run(&mut self, env: &mut Env, pid: ProcessId) -> Result<(), Violation> {
        let node = self.node;
        let has_faults = self.disk.has_faults();
        match self.open(env, pid) {
            Ok(None) => {}
            Ok(Some(running)) if self.disk_state == DiskState::Healthy && running.is_damaged() => {
                return Err(Violation::safety(
                    "a healthy disk loses no data",
                    running.raft().status().to_string(),
                ));
            }
            Ok(Some(running)) => {
                self.running = Some(running);
                self.has_run = true;
            }
            Err(StartError::Level) => env.after(STOPPED_PAUSE_US, Event::Restart(node)),
            Err(StartError::Violation(violation)) if !self.disk_was_unreliable => {
                return Err(violation);
            }
            Err(StartError::Violation(violation)) => {
                env.log_node(node, || {
                    format!("stays down, its disk had a silent fault: {violation}")
                });
                env.count("silent disk fault not detectable locally");
                self.retired = true;
            }
            Err(StartError::Disk(
                LogError::Io { .. } | LogError::Full { .. } | LogError::NotWritable { .. },
            )) if has_faults => {
                env.count("start refused by a failing disk");
                env.after(STOPPED_PAUSE_US, Event::Restart(node));
            }
            Err(StartError::Disk(error))
                if matches!(self.disk_state, DiskState::Damaged | DiskState::Unreliable) =>
            {
                env.log_node(node, || format!("stays down: {error}"));
                env.count("start refused on a damaged disk");
                self.retired = true;
            }
            Err(StartError::Disk(error)) => {
                return Err(Violation::safety(
                    "a healthy disk opens after any crash",
                    format!("{node}: {error}; it holds {}", self.disk.names().join(", ")),
                ));
            }
        }
        Ok(())
    }

    /// Kills the node's process. If `power` is true, the node also loses power, so unsynced data
    /// may be lost or torn. Otherwise all written data stays.
    pub fn crash(&mut self, env: &mut Env, power: bool) {
        if self.running.take().is_none()
            && self.bootstrapping.take().is_none()
            && self.waiting.take().is_none()
        {
            return;
        }
        if power {
            self.disk.crash();
        } else {
            // The host closes the connections of a dead process, so its peers reconnect. A host
            // without power closes nothing.
            for from in env.nodes.clone().into_iter().filter(|from| *from != self.node) {
                for within_us in RECONNECTS_WITHIN_US {
                    let delay_us = env.delays.between(100, within_us);
                    env.after(delay_us, Event::Reconnect { from, to: self.node });
                }
            }
        }
        self.paused_until_us = 0;
        self.stalled_until_us = 0;
        self.reads_stalled_until_us = 0;
        env.log_node(self.node, || if power { "loses power".into() } else { "is killed".into() });
    }

    /// Pauses the process, as SIGSTOP does. Its clocks keep running.
    pub fn pause(&mut self, until_us: u64) {
        self.paused_until_us = until_us;
    }

    /// Makes the node's disk hang until `until_us`.
    pub fn stall_disk(&mut self, until_us: u64) {
        self.stalled_until_us = until_us;
    }

    /// Makes the reads of the node's log and store hang until `until_us`. Its writes still work.
    pub fn stall_reads(&mut self, until_us: u64) {
        self.reads_stalled_until_us = until_us;
    }

    /// Whether a checkpoint of the node is stalled, or is about to be.
    pub(crate) fn has_stall(&self) -> bool {
        self.running.as_ref().is_some_and(Process::has_stall)
    }

    /// Stalls a checkpoint until the node has installed a snapshot. Until `deaf_until_us`, the node
    /// receives no messages. Returns false if the node is down, or has no changes to save.
    pub(crate) fn stall_checkpoint(&mut self, env: &mut Env, deaf_until_us: u64) -> bool {
        self.running.as_mut().is_some_and(|running| running.stall_checkpoint(env, deaf_until_us))
    }

    /// Sets the node's wall clock: from now on it shows `offset_ms` plus the time since the start
    /// of the run.
    pub fn set_wall(&mut self, offset_ms: u64) {
        self.wall_offset_ms = offset_ms;
    }

    /// What the node's wall clock shows at the true time `now_us`, in milliseconds since 1970.
    pub(crate) fn wall_ms(&self, now_us: u64) -> u64 {
        now(now_us, (self.clock, self.monotonic, self.wall_offset_ms)).wall_ms
    }

    /// Ends the node's pause and disk stall, and cancels all pending disk faults.
    pub fn heal(&mut self) {
        self.disk.heal();
        self.paused_until_us = 0;
        self.stalled_until_us = 0;
        self.reads_stalled_until_us = 0;
        if let Some(older) = &mut self.older {
            older.heal();
        }
    }

    /// Handles a scheduled wake-up. If the node has reached its next deadline, it receives the
    /// elapsed ticks.
    pub fn on_tick(&mut self, env: &mut Env, pid: ProcessId) {
        if let Some(running) = self.process(pid).and_then(|process| process.running.as_mut()) {
            running.on_alarm(env);
        }
    }

    /// Makes the node campaign without waiting for its timeout.
    pub fn campaign(&mut self, env: &mut Env) {
        if let Some(running) = &mut self.running {
            running.enqueue(env, Input::Campaign);
        }
    }

    /// Tells the node that `peer` refuses connections, whether or not that is true.
    pub(crate) fn on_connection_refused(&mut self, env: &mut Env, peer: NodeId) {
        if let Some(running) = &mut self.running {
            running.enqueue(env, Input::ConnectionRefused { peer });
        }
    }

    /// Delivers an operator's request for a leadership transfer or a membership change. Returns
    /// false if the node is down.
    pub fn on_cluster(&mut self, env: &mut Env, request: AdminRequest) -> bool {
        match &mut self.running {
            Some(running) => running.on_cluster(env, request),
            None => return false,
        }
        true
    }

    /// Checks the cluster of the sender, decodes the frame, and gives the message to the node.
    ///
    /// # Errors
    /// When the frame cannot be decoded.
    pub fn on_message(&mut self, env: &mut Env, frame: Frame) -> Result<(), Violation> {
        if let Some(older) = self.older_for(env, frame.from) {
            return older.on_message(env, frame);
        }
        let Frame { from, kind, body, cluster } = frame;
        // Messages from and to earlier incarnations of a node are delivered, although the real
        // transport drops most of them.
        let Some(running) = self.running.as_mut().filter(|running| running.cluster().id == cluster)
        else {
            return Ok(());
        };
        if running.is_deaf(env) {
            return Ok(());
        }
        let message = match wire::decode(kind, body) {
            Ok(message) => message,
            Err(_) if env.impersonated == Some(from) => return Ok(()),
            Err(error) => {
                let what = format!("kind {kind} from {from}: {error}");
                return Err(Violation::safety("every encoded message decodes", what));
            }
        };
        running.enqueue(env, Input::Received { from, message });
        Ok(())
    }

    /// A client's request arrives.
    pub fn on_request(&mut self, env: &mut Env, request: Request) {
        if let Some(older) =
            self.older.as_mut().filter(|_| request.name.operation.is_multiple_of(2))
        {
            older.on_request(env, request);
        } else if let Some(running) = &mut self.running {
            running.on_request(env, request);
        } else {
            let response = Response { request: request.name, kind: ResponseKind::Refused };
            env.after(CLIENT_DELAY_US, Event::Response(response));
        }
    }

    /// Gives an input from one of the runtime's background threads to the node, if it is running.
    pub(crate) fn on_input(&mut self, env: &mut Env, input: Input) {
        if let Some(running) = &mut self.running {
            running.enqueue(env, input);
        }
    }

    /// Schedules work for the node's process, if it is running.
    pub(crate) fn schedule(&self, env: &mut Env, delay_us: u64, work: Work) {
        if let Some(running) = &self.running {
            env.after(delay_us, Event::Work(running.pid, work));
        }
    }

    /// Runs one chunk of the node's work. The work is postponed while the process is paused; disk
    /// work also while the disk hangs.
    ///
    /// # Errors
    /// When a check fails.
    pub fn on_work(&mut self, env: &mut Env, pid: ProcessId, work: Work) -> Result<(), Violation> {
        let Some(work) = self.on_work_of_older(env, pid, work)? else { return Ok(()) };
        let paused = self.paused_until_us;
        let stalled = self.stalled_until_us;
        let reads_stalled = self.reads_stalled_until_us;
        let clocks = (self.clock, self.monotonic, self.wall_offset_ms);
        let Some(running) = self.running_process(pid) else { return Ok(()) };
        let wait = match work {
            Work::Turn => paused,
            Work::Apply => paused.max(reads_stalled),
            Work::FetchRead { .. } | Work::ReadChunk { .. } | Work::Scrub { .. } => {
                paused.max(stalled).max(reads_stalled)
            }
            Work::LogWrite
            | Work::LogSync
            | Work::FetchPlan(_)
            | Work::SnapshotWrite
            | Work::SnapshotFinish
            | Work::CheckpointWrite
            | Work::CheckpointSave
            | Work::CloseSegment { .. }
            | Work::Compact { .. }
            | Work::ChunkJob => paused.max(stalled),
        };
        if wait > env.now_us {
            env.at(wait, Event::Work(pid, work));
            return Ok(());
        }
        let compacts = matches!(work, Work::Compact { .. });
        let stopped = match work {
            Work::Turn => running.turn(env, now(env.now_us, clocks))?,
            Work::LogWrite => running.log_write(env),
            Work::LogSync => running.log_sync(env)?,
            Work::FetchPlan(wanted) => running.plan(env, wanted),
            Work::FetchRead { purpose, plan } => running.read_back(env, purpose, &plan),
            Work::Apply => running.apply_next(env)?,
            Work::SnapshotWrite => running.snapshot_write(env),
            Work::SnapshotFinish => running.snapshot_finish(env),
            Work::CheckpointWrite => running.checkpoint_write(env),
            Work::CheckpointSave => running.checkpoint_save(env)?,
            Work::CloseSegment { through } => running.close_segment(env, through),
            Work::Scrub { has_read_error } => running.scrub(env, has_read_error),
            Work::Compact { through, keep } => running.compact(env, through, &keep),
            Work::ReadChunk { to, last, chunk } => {
                running.transfer(env, ChunkJob::Read(to, last, chunk))
            }
            Work::ChunkJob => running.run_chunk_job(env),
        };
        if compacts && stopped == Stopped::No {
            self.check_compaction(env)?;
        }
        self.track_repair(env);
        match stopped {
            Stopped::No => {}
            Stopped::Disk => {
                env.count("node stopped by its disk");
                self.crash(env, false);
                env.after(STOPPED_PAUSE_US, Event::Restart(self.node));
            }
            Stopped::Level => {
                self.crash(env, false);
                env.after(STOPPED_PAUSE_US, Event::Restart(self.node));
            }
            Stopped::Superseded => self.on_superseded(env),
            Stopped::UndetectedRollback => {
                env.count("rollback undetectable");
                self.disk_state = DiskState::Damaged;
                self.retire(env);
            }
            Stopped::Power => {
                self.crash(env, true);
                env.after(STOPPED_PAUSE_US, Event::Restart(self.node));
            }
        }
        Ok(())
    }

    /// Tracks the repair of a node that has lost data, and marks its store as `Healthy` when the
    /// repair is complete.
    fn track_repair(&mut self, env: &mut Env) {
        let Some(running) = &self.running else { return };
        let is_behind = running.raft().status().rolled_back;
        if self.disk_state == DiskState::Wiped && !is_behind {
            env.count("wiped node rejoined");
            self.disk_state = DiskState::Healthy;
        }
        // A node that joins starts as rolled back, without any fault.
        if self.disk_state == DiskState::Healthy && is_behind && env.voters.contains(&self.node) {
            // The node had recovered, but a late warning from a peer makes it assume data loss
            // again, so it stops voting. Mark it as `Repairing`, so that no fault damages another
            // node meanwhile.
            self.disk_state = DiskState::Repairing;
        }
        if self.disk_state == DiskState::Repairing
            && !is_behind
            && !running.is_damaged()
            // A repair is complete only when the recovered data, such as a snapshot from a peer, is
            // synced to disk.
            && !env.checks.is_damaged(self.node)
            && !env.checks.is_rolled_back(self.node)
            && self.older.is_none()
            // A damaged store cannot supply a snapshot, so no other node may lose data meanwhile.
            && !(env.is_faulty() && self.disk.store_damage().is_some())
            // A restored copy of a disk may have an outdated start number, even if it holds all
            // entries. A peer that sees this number makes the node stop voting. So wait until all
            // peers have accepted the node.
            && self.is_known_to(&env.nodes)
        {
            env.count("damage: repair is durable");
            self.accepted_by = None;
            self.disk_state = DiskState::Healthy;
            self.was_repaired = true;
        }
    }

    /// Checks after a compaction that a restart would find the whole remaining log. The next real
    /// restart may come too late to reveal a loss.
    fn check_compaction(&mut self, env: &mut Env) -> Result<(), Violation> {
        let Some(running) = &self.running else { return Ok(()) };
        self.compactions += 1;
        let is_due =
            self.was_repaired || self.compactions.is_multiple_of(COMPACTION_CHECK_INTERVAL);
        if !is_due
            || self.disk_was_unreliable
            || matches!(self.disk_state, DiskState::Damaged | DiskState::Unreliable)
        {
            return Ok(());
        }
        let fork = self.disk.fork(Rng::new(1));
        fork.heal();
        let limits = &env.profile.limits;
        let voters = if env.voters.contains(&self.node) { env.voters.as_slice() } else { &[] };
        let found = storage::open(&fork, voters, limits.max_window_bytes, limits.segment_bytes);
        let base = running.writer.log.base();
        let last = running.writer.log.last();
        // Ask the log, not the Raft core, how many entries are damaged. The core counts an entry as
        // repaired even while a full disk delays its write.
        let damaged = running.writer.log.damaged().len();
        let what = match found {
            // The reopened log may begin before `base`, because only whole segments are deleted. It
            // must not begin after `base`.
            Ok((_, stored, _)) if stored.base.index > base.index || stored.last != last => {
                format!("entries {} to {}, not {base} to {last}", stored.base, stored.last)
            }
            Ok((_, stored, _)) if stored.damaged.len() > damaged => {
                format!("{:?} damaged, and the log knows of {damaged}", stored.damaged)
            }
            Ok((_, stored, _)) if stored.snapshot_lost.is_some() && !running.is_damaged() => {
                format!("no state up to {}", stored.base)
            }
            Ok(_) => return Ok(()),
            Err(error) => error.to_string(),
        };
        let what = format!("{} compacted its log, and a restart would find {what}", self.node);
        Err(Violation::safety("compaction keeps all later entries", what))
    }

    fn running_process(&mut self, pid: ProcessId) -> Option<&mut Process> {
        self.running.as_mut().filter(|running| running.pid() == pid)
    }
}

/// The monotonic time and the wall time that a node reads at the beginning of a turn.
fn now(now_us: u64, (clock, monotonic, wall_offset_ms): (Clock, Option<Clock>, u64)) -> Now {
    let reading_us = clock.read(now_us);
    let monotonic_us = monotonic.map_or(reading_us, |monotonic| monotonic.read(now_us));
    Now { monotonic_us, wall_ms: wall_offset_ms + reading_us / 1000 }
}

/// What the wall clocks show at the start of a run: a day in September 2026.
pub const WALL_START_MS: u64 = 1_790_000_000_000;

/// One hour. A fault that lasts longer is reported as permanent.
const HOUR_US: u64 = 3_600_000_000;

/// The number of compactions between two checks that the log would survive a restart.
const COMPACTION_CHECK_INTERVAL: u64 = 16;

/// After a process has died, each peer tries to reconnect once within each of these times, in
/// microseconds.
const RECONNECTS_WITHIN_US: [u64; 3] = [4_000, 16_000, 64_000];

/// How long a node that stopped by itself stays down.
const STOPPED_PAUSE_US: u64 = 200_000;
