//! The parts of a simulated node that outlive a crash: its disk, its clocks, and whether it is running. The state that is lost in a crash is in `running.rs`.

pub mod bootstrap;
pub(crate) mod clock;
mod config;
pub(crate) mod connections;
mod duplicate;
mod levels;
pub(crate) mod process;
pub mod storage;

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_raft::status::{Role, Status};
use quorate_raft::types::{ClusterId, Index, NodeId};
use quorate_replica::admin::AdminRequest;
use quorate_replica::apply::Applier;
use quorate_replica::input::{Input, Now};
use quorate_replica::wire;
use quorate_wal::{LogError, owner_of};

use self::bootstrap::Bootstrapping;
pub use self::clock::TICK_US;
use crate::check::Violation;
use crate::disk::SimDisk;
use crate::node::clock::Clock;
use crate::node::process::{NotStarted, Running, Stopped};
use crate::rng::{HASH_START, Rng, hash_word};
use crate::workload::combined::Host;
use crate::workload::ledger::Ledger;
use crate::workload::request::{CLIENT_DELAY_US, Request, Response, ResponseKind};
use crate::world::env::Scene;
use crate::world::event::{Event, Life, Work};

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
pub struct Member {
    node: NodeId,
    disk: SimDisk,
    starts: u64,
    running: Option<Running>,
    /// The process, while it belongs to no cluster. Invariant: `None` if `running` is set.
    bootstrapping: Option<Bootstrapping>,
    /// Whether the node has run Raft on its current disk.
    has_run: bool,
    clock: Clock,
    /// The monotonic clock of a node with leases: it runs at a rate of its own, and never stands still.
    steady: Option<Clock>,
    /// Whether the node's data directory is intact, and which damage it has.
    store: Store,
    /// The time on the node's wall clock at the start of the run, in milliseconds since 1970.
    wall_offset_ms: u64,
    /// The node's process is paused until this time.
    paused_until_us: u64,
    /// The node's disk hangs until this time.
    stalled_until_us: u64,
    /// Whether the node's current disk may have faked a sync or returned wrong bytes.
    disk_lied: bool,
    /// Whether the node is shut down permanently.
    retired: bool,
    /// The node's highest start number that is both accepted by a peer and stored on the node's disk.
    start_shown: u64,
    /// The peers that have accepted the node's handshake since the node's disk was replaced by an older copy. `None` if the disk was never replaced,
    /// or if the node has completed its repair since then.
    accepted_by: Option<BTreeSet<NodeId>>,
    /// An earlier copy of the node's disk, which a fault may restore later.
    copy: Option<DiskCopy>,
    /// The older process of this node, if two run. The older process uses the original disk, and the newer process uses a copy.
    older: Option<Box<Member>>,
    /// How often the log was compacted.
    compactions: u64,
    /// Whether the node has ever recovered lost data from its peers.
    was_repaired: bool,
}

/// The condition of a node's data directory.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum Store {
    /// The data is intact. The node may have crashed and the disk may have returned errors, but the disk had no silent fault.
    Sound,
    /// The disk has lost data that other nodes still have. The node starts, fetches the data, and becomes `Sound` again.
    Repairing,
    /// Data on the disk was damaged. The node may refuse to start, which is safe.
    Damaged,
    /// The disk has reported a sync that it did not do, or returned the wrong bytes. No log can survive this fault; it can only detect it.
    Lied,
    /// All data was deleted. The node becomes `Sound` again when it has rejoined.
    Wiped,
}

/// An earlier state of a node's disk.
#[derive(Debug)]
struct DiskCopy {
    disk: SimDisk,
    /// The node's highest start number (its count of starts) that a peer had seen when this disk was copied.
    start_shown: u64,
}

impl Member {
    /// A node that has never been started.
    pub fn new(node: NodeId, disk: SimDisk, clock_per_mille: u64) -> Member {
        Member {
            node,
            disk,
            starts: 0,
            running: None,
            bootstrapping: None,
            has_run: false,
            clock: Clock::new(clock_per_mille),
            steady: None,
            store: Store::Sound,
            wall_offset_ms: WALL_START_MS,
            paused_until_us: 0,
            stalled_until_us: 0,
            disk_lied: false,
            retired: false,
            start_shown: 0,
            accepted_by: None,
            copy: None,
            older: None,
            compactions: 0,
            was_repaired: false,
        }
    }

    /// Gives the node a separate monotonic clock for leases, with the rate `per_mille`. `None`: no separate clock.
    #[must_use]
    pub fn with_steady_clock(mut self, per_mille: Option<u64>) -> Member {
        self.steady = per_mille.map(Clock::new);
        self
    }

    /// The monotonic clock runs at another rate from now on.
    pub fn set_steady_clock(&mut self, now_us: u64, per_mille: u64) {
        if let Some(steady) = &mut self.steady {
            steady.set(now_us, now_us, per_mille);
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
    pub fn store(&self) -> Store {
        self.store
    }

    /// Records damage to the data directory. The state `Lied` is never overwritten.
    pub fn note_damage(&mut self, damage: Store) {
        self.disk_lied |= damage == Store::Lied;
        if self.store != Store::Lied {
            self.store = damage;
        }
    }

    /// All that the node ever stored is deleted while it is down; its next start finds an empty directory.
    pub fn wipe(&mut self, scene: &mut Scene, rng: Rng) {
        self.crash(scene, true);
        self.disk = SimDisk::new(rng);
        self.store = Store::Wiped;
        self.start_shown = 0;
        self.copy = None;
        self.has_run = false;
        scene.checks.on_wipe(self.node);
        scene.mark(self.node, || "loses all that it ever stored".into());
    }

    /// The id of the node's running process, and its cluster; `None` if the node is down.
    pub fn shown(&self) -> Option<(Life, ClusterId)> {
        self.running.as_ref().map(|running| (running.life(), running.cluster().id))
    }

    /// Whether all peers in `nodes` have accepted this node's handshake since an older copy replaced its disk. True if the disk was not replaced.
    fn is_known_to(&self, nodes: &[NodeId]) -> bool {
        let accepted = |accepted_by: &BTreeSet<NodeId>| {
            nodes.iter().all(|node| *node == self.node || accepted_by.contains(node))
        };
        self.accepted_by.as_ref().is_none_or(accepted)
    }

    /// A copy of the disk is kept, as a loss of power at this moment would leave it.
    pub fn copy_disk(&mut self, rng: Rng) {
        let copy = self.disk.fork(rng);
        copy.heal();
        copy.crash();
        self.copy = Some(DiskCopy { disk: copy, start_shown: self.start_shown });
    }

    /// Stops the node, replaces its disk by the copy that `copy_disk` saved, and schedules a restart.
    pub fn put_back(&mut self, scene: &mut Scene) {
        let Some(copy) = self.copy.take().filter(|_| !self.retired) else { return };
        self.crash(scene, true);
        self.start_shown = copy.start_shown;
        self.accepted_by = Some(BTreeSet::new());
        self.disk = copy.disk;
        self.store = Store::Repairing;
        scene.checks.on_older_copy(self.node);
        scene.count("older copy of a disk put back");
        scene.mark(self.node, || "is put back to an older copy of its disk".into());
        scene.after(STOPPED_PAUSE_US, Event::Restart(self.node));
    }

    /// Whether the process identified by `life` still runs.
    pub(crate) fn lives(&self, life: Life) -> bool {
        self.running.as_ref().is_some_and(|running| running.life() == life)
    }

    /// Performs the handshake with `other`. Returns false if the handshake must be retried.
    pub(crate) fn connects_to(&mut self, scene: &mut Scene, other: &mut Member) -> bool {
        let (Some(running), Some(called)) = (&mut self.running, &mut other.running) else { return false };
        if !running.connects_to(scene, called) {
            return false;
        }
        if let Some(accepted_by) = &mut self.accepted_by {
            accepted_by.insert(other.node);
        }
        // Record the start numbers from the handshake. Skip a node with a full or failing disk, which may have failed to store its number.
        for (disk, shown, start) in [
            (&self.disk, &mut self.start_shown, running.start_id().number),
            (&other.disk, &mut other.start_shown, called.start_id().number),
        ] {
            if !disk.is_troubled() {
                *shown = start.max(*shown);
            }
        }
        true
    }

    /// Whether the node has run Raft on its current disk.
    pub(crate) fn has_run(&self) -> bool {
        self.has_run
    }

    /// Pauses the node's tick clock. At the time `since_us`, the clock resumes at `per_mille` thousandths of its normal speed.
    pub fn set_clock(&mut self, scene: &mut Scene, since_us: u64, per_mille: u64) {
        self.clock.set(scene.now_us, since_us, per_mille);
        if let Some(running) = &mut self.running {
            running.on_clock(scene, self.clock);
        }
    }

    /// The rate of the node's clock, in thousandths of true time.
    pub fn clock_per_mille(&self) -> u64 {
        self.clock.per_mille
    }

    /// Shuts the node down permanently.
    pub fn retire(&mut self, scene: &mut Scene) {
        self.end_older(scene);
        self.crash(scene, true);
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

    /// Whether the node runs and stands for election.
    pub fn stands(&self) -> bool {
        self.running.as_ref().is_some_and(|running| running.raft().role() == Role::Candidate)
    }

    /// The voters in the node's membership, if the node runs and believes that it leads with a lease.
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
        self.running.as_ref().map(Running::state)
    }

    /// The node's applier, if the node runs.
    pub(crate) fn applier(&self) -> Option<&Applier<Host>> {
        self.running.as_ref().map(|running| &running.applier)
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
            until_us if until_us > now_us + HOUR_US => Some(format!("{what} for good")),
            until_us => Some(format!("{what} until {}.{:06}", until_us / 1_000_000, until_us % 1_000_000)),
        };
        let store = match self.store {
            Store::Sound => None,
            Store::Repairing => Some("its disk has lost what others have"),
            Store::Damaged => Some("its disk was damaged"),
            Store::Lied => Some("its disk lied about what it holds"),
            Store::Wiped => Some("all that it ever stored was deleted"),
        };
        let rate = self.clock.per_mille;
        let conditions = [
            store.map(str::to_owned),
            until("its process stands still", self.paused_until_us),
            until("its disk stands still", self.stalled_until_us),
            until("its clock stands still", self.clock.since_us),
            (rate != 1000).then(|| format!("its clock runs at {rate} of 1000")),
            self.steady.map(|steady| format!("its monotonic clock runs at {} of 1000", steady.per_mille)),
            (self.wall_offset_ms != WALL_START_MS).then(|| {
                let by_ms = self.wall_offset_ms.abs_diff(WALL_START_MS);
                let way = if self.wall_offset_ms > WALL_START_MS { "ahead" } else { "behind" };
                format!("its wall clock is {} h {way}", by_ms / 3_600_000)
            }),
            self.disk.is_troubled().then(|| "its disk fails or is about to".into()),
            self.retired.then(|| "it is never started again".into()),
            self.older.as_ref().map(|older| format!("it has an older process: {}", older.status_line())),
        ];
        conditions.into_iter().flatten().collect()
    }

    /// Opens the log and starts the node. After a temporary disk error the start is retried later. If damage prevents the start, the
    /// node stays down, which is safe.
    ///
    /// # Errors
    /// When the log has lost durable data, or does not open although the disk is intact.
    pub fn start(&mut self, scene: &mut Scene) -> Result<(), Violation> {
        if self.running.is_some() || self.bootstrapping.is_some() || self.retired {
            return Ok(());
        }
        self.starts += 1;
        self.run(scene, Life { node: self.node, number: self.starts })
    }

    /// Begins the bootstrap, or opens the log if the node belongs to a cluster. `Ok(None)` if the node does not run Raft yet.
    fn open(&mut self, scene: &mut Scene, life: Life) -> Result<Option<Running>, NotStarted> {
        // Give each start of the node a pseudo-random value. As in production, it distinguishes two starts with the same start number.
        let value = hash_word(hash_word(HASH_START, life.node.get()), life.number);
        let fresh = u128::from(life.node.get()) << 64 | u128::from(value);
        if self.begin_bootstrap(scene, life, fresh).map_err(NotStarted::Disk)? {
            return Ok(None);
        }
        if scene.voters.contains(&self.node) {
            let owner = owner_of(&self.disk).map_err(NotStarted::Disk)?.expect("the node is bootstrapped");
            scene.enter_cluster(self.node, owner.cluster).map_err(NotStarted::Broken)?;
        }
        let cluster = scene.cluster.expect("nodes join only a cluster that runs");
        if scene.is_replaced {
            return Ok(None);
        }
        Running::start(life, self.disk.clone(), cluster, fresh, self.clock, scene).map(Some)
    }

    fn run(&mut self, scene: &mut Scene, life: Life) -> Result<(), Violation> {
        let (node, troubled) = (self.node, self.disk.is_troubled());
        match self.open(scene, life) {
            Ok(None) => {}
            Ok(Some(running)) if self.store == Store::Sound && running.is_damaged() => {
                return Err(Violation::safety(
                    "a sound disk loses nothing",
                    running.raft().status().to_string(),
                ));
            }
            Ok(Some(running)) => {
                self.running = Some(running);
                self.has_run = true;
            }
            Err(NotStarted::Level) => scene.after(STOPPED_PAUSE_US, Event::Restart(node)),
            Err(NotStarted::Broken(violation)) if !self.disk_lied => return Err(violation),
            Err(NotStarted::Broken(violation)) => {
                scene.mark(node, || format!("stays down, its disk lied: {violation}"));
                scene.count("lie of a disk that only its peers could notice");
                self.retired = true;
            }
            Err(NotStarted::Disk(
                LogError::Io { .. } | LogError::Full { .. } | LogError::NotWritable { .. },
            )) if troubled => {
                scene.count("start refused by a failing disk");
                scene.after(STOPPED_PAUSE_US, Event::Restart(node));
            }
            Err(NotStarted::Disk(error)) if matches!(self.store, Store::Damaged | Store::Lied) => {
                scene.mark(node, || format!("stays down: {error}"));
                scene.count("start refused on a damaged disk");
                self.retired = true;
            }
            Err(NotStarted::Disk(error)) => {
                return Err(Violation::safety(
                    "a sound disk opens after any crash",
                    format!("{node}: {error}; it holds {}", self.disk.names().join(", ")),
                ));
            }
        }
        Ok(())
    }

    /// Kills the node's process. If `power` is true, the node also loses power, so unsynced data may be lost or torn. Otherwise
    /// all written data stays.
    pub fn crash(&mut self, scene: &mut Scene, power: bool) {
        if self.running.take().is_none() && self.bootstrapping.take().is_none() {
            return;
        }
        if power {
            self.disk.crash();
        } else {
            // The host closes the connections of a dead process, so its peers reconnect. A host without power says nothing.
            for from in scene.nodes.clone().into_iter().filter(|from| *from != self.node) {
                for within_us in RECONNECTS_WITHIN_US {
                    let delay_us = scene.delays.between(100, within_us);
                    scene.after(delay_us, Event::Reconnect { from, to: self.node });
                }
            }
        }
        self.paused_until_us = 0;
        self.stalled_until_us = 0;
        scene.mark(self.node, || if power { "loses its power".into() } else { "is killed".into() });
    }

    /// The process does nothing for a while, as under SIGSTOP. Its clocks keep running.
    pub fn pause(&mut self, until_us: u64) {
        self.paused_until_us = until_us;
    }

    /// Makes the node's disk hang until `until_us`.
    pub fn stall_disk(&mut self, until_us: u64) {
        self.stalled_until_us = until_us;
    }

    /// Sets the node's wall clock: from now on it shows `offset_ms` plus the time since the start of the run.
    pub fn set_wall(&mut self, offset_ms: u64) {
        self.wall_offset_ms = offset_ms;
    }

    /// Ends the node's pause and disk stall, and cancels all pending disk faults.
    pub fn heal(&mut self) {
        self.disk.heal();
        self.paused_until_us = 0;
        self.stalled_until_us = 0;
        if let Some(older) = &mut self.older {
            older.heal();
        }
    }

    /// Handles a scheduled wake-up. If the node has reached its next deadline, it receives the elapsed ticks.
    pub fn on_tick(&mut self, scene: &mut Scene, life: Life) {
        if let Some(running) = self.process(life).and_then(|process| process.running.as_mut()) {
            running.on_alarm(scene);
        }
    }

    /// Makes the node stand for election without waiting for its timeout.
    pub fn campaign(&mut self, scene: &mut Scene) {
        if let Some(running) = &mut self.running {
            running.take(scene, Input::Campaign);
        }
    }

    /// Tells the node that `peer` refuses connections, whether or not that is true.
    pub(crate) fn on_connection_refused(&mut self, scene: &mut Scene, peer: NodeId) {
        if let Some(running) = &mut self.running {
            running.take(scene, Input::ConnectionRefused { peer });
        }
    }

    /// Delivers an operator's request for a leadership transfer or a membership change. Returns false if the node is down.
    pub fn on_cluster(&mut self, scene: &mut Scene, request: AdminRequest) -> bool {
        match &mut self.running {
            Some(running) => running.on_cluster(scene, request),
            None => return false,
        }
        true
    }

    /// Checks the cluster of the sender, decodes the frame, and gives the message to the node.
    ///
    /// # Errors
    /// When the frame cannot be decoded.
    pub fn on_message(&mut self, scene: &mut Scene, frame: Frame) -> Result<(), Violation> {
        if let Some(older) = self.older_for(scene, frame.from) {
            return older.on_message(scene, frame);
        }
        let Frame { from, kind, body, cluster } = frame;
        // Messages from and to earlier incarnations of a node are delivered, although the real transport drops most of them.
        let Some(running) = self.running.as_mut().filter(|running| running.cluster().id == cluster) else {
            return Ok(());
        };
        let message = match wire::decode(kind, body) {
            Ok(message) => message,
            Err(_) if scene.hostile == Some(from) => return Ok(()),
            Err(error) => {
                let what = format!("kind {kind} from {from}: {error}");
                return Err(Violation::safety("what was encoded decodes", what));
            }
        };
        running.take(scene, Input::Received { from, message });
        Ok(())
    }

    /// A client's request arrives.
    pub fn on_request(&mut self, scene: &mut Scene, request: Request) {
        if let Some(older) = self.older.as_mut().filter(|_| request.name.operation.is_multiple_of(2)) {
            older.on_request(scene, request);
        } else if let Some(running) = &mut self.running {
            running.on_request(scene, request);
        } else {
            let response = Response { request: request.name, kind: ResponseKind::Refused };
            scene.after(CLIENT_DELAY_US, Event::Response(response));
        }
    }

    /// Runs one chunk of the node's work. The work is postponed while the process is paused; disk work also while the disk hangs.
    ///
    /// # Errors
    /// When a check fails.
    pub fn on_work(&mut self, scene: &mut Scene, life: Life, work: Work) -> Result<(), Violation> {
        let Some(work) = self.on_work_of_older(scene, life, work)? else { return Ok(()) };
        let (paused, stalled) = (self.paused_until_us, self.stalled_until_us);
        let clocks = (self.clock, self.steady, self.wall_offset_ms);
        let Some(running) = self.living(life) else { return Ok(()) };
        let wait = match work {
            Work::Turn | Work::Apply => paused,
            Work::LogWrite
            | Work::LogSync
            | Work::FetchPlan(_)
            | Work::FetchRead { .. }
            | Work::SnapshotWrite
            | Work::SnapshotFinish
            | Work::Compact { .. }
            | Work::ReadChunk { .. }
            | Work::StoreChunk => paused.max(stalled),
        };
        if wait > scene.now_us {
            scene.at(wait, Event::Work(life, work));
            return Ok(());
        }
        let compacts = matches!(work, Work::Compact { .. });
        let stopped = match work {
            Work::Turn => running.turn(scene, now(scene.now_us, clocks))?,
            Work::LogWrite => running.log_write(scene),
            Work::LogSync => running.log_sync(scene)?,
            Work::FetchPlan(wanted) => running.plan(scene, wanted),
            Work::FetchRead { purpose, plan } => running.read_back(scene, purpose, &plan),
            Work::Apply => running.apply_next(scene)?,
            Work::SnapshotWrite => running.snapshot_write(scene),
            Work::SnapshotFinish => running.snapshot_finish(scene),
            Work::Compact { through, keep } => running.compact(scene, through, &keep),
            Work::ReadChunk { to, last, chunk } => running.read_chunk(scene, to, last, chunk),
            Work::StoreChunk => running.store_next(scene),
        };
        if compacts && stopped == Stopped::No {
            self.look_at_compacted(scene)?;
        }
        self.look_at_repair(scene);
        match stopped {
            Stopped::No => {}
            Stopped::Disk => {
                scene.count("node stopped by its disk");
                self.crash(scene, false);
                scene.after(STOPPED_PAUSE_US, Event::Restart(self.node));
            }
            Stopped::Level => {
                self.crash(scene, false);
                scene.after(STOPPED_PAUSE_US, Event::Restart(self.node));
            }
            Stopped::Superseded => self.on_superseded(scene),
            Stopped::Unaware => {
                scene.count("older copy that nobody within reach could notice");
                self.store = Store::Damaged;
                self.retire(scene);
            }
            Stopped::Power => {
                self.crash(scene, true);
                scene.after(STOPPED_PAUSE_US, Event::Restart(self.node));
            }
        }
        Ok(())
    }

    /// Tracks the repair of a node that has lost data, and marks its store as `Sound` when the repair is complete.
    fn look_at_repair(&mut self, scene: &mut Scene) {
        let Some(running) = &self.running else { return };
        let is_behind = running.raft().status().rolled_back;
        if self.store == Store::Wiped && !is_behind {
            scene.count("wiped node rejoined");
            self.store = Store::Sound;
        }
        // A node that joins starts as behind, without any fault.
        if self.store == Store::Sound && is_behind && scene.voters.contains(&self.node) {
            // The node had recovered, but a late warning from a peer makes it assume data loss again, so it stops voting. Mark it
            // as `Repairing`, so that no fault damages another node meanwhile.
            self.store = Store::Repairing;
        }
        if self.store == Store::Repairing
            && !is_behind
            && !running.is_damaged()
            // A repair is complete only when the recovered data, such as a snapshot from a peer, is synced to disk.
            && !scene.checks.is_damaged(self.node)
            && !scene.checks.is_older_copy(self.node)
            && self.older.is_none()
            // A restored copy of a disk may have an outdated start number, even if it holds all entries. A peer that sees this number
            // makes the node stop voting. So wait until all peers have accepted the node.
            && self.is_known_to(&scene.nodes)
        {
            scene.count("damage: all that was lost is back");
            self.accepted_by = None;
            self.store = Store::Sound;
            self.was_repaired = true;
        }
    }

    /// Checks after a compaction that a restart would find the whole remaining log. The next real restart may come too late to reveal a loss.
    fn look_at_compacted(&mut self, scene: &mut Scene) -> Result<(), Violation> {
        let Some(running) = &self.running else { return Ok(()) };
        self.compactions += 1;
        let is_due = self.was_repaired || self.compactions.is_multiple_of(LOOKED_AT_EVERY);
        if !is_due || self.disk_lied || matches!(self.store, Store::Damaged | Store::Lied) {
            return Ok(());
        }
        let fork = self.disk.fork(Rng::new(1));
        fork.heal();
        let limits = &scene.profile.limits;
        let voters = if scene.voters.contains(&self.node) { scene.voters.as_slice() } else { &[] };
        let found = storage::open(&fork, voters, limits.max_window_bytes, limits.segment_bytes);
        let (base, last) = (running.log.base(), running.log.last());
        // Ask the log, not the Raft core, how many entries are damaged. The core counts an entry as repaired even while a full disk delays its write.
        let damaged = running.log.damaged().len();
        let what = match found {
            // The reopened log may begin before `base`, because only whole segments are deleted. It must not begin after `base`.
            Ok((_, stored, _)) if stored.base.index > base.index || stored.last != last => {
                format!("entries {} to {}, not {base} to {last}", stored.base, stored.last)
            }
            Ok((_, stored, _)) if stored.damaged.len() > damaged => {
                format!("{:?} damaged, and the log knows of {damaged}", stored.damaged)
            }
            Ok(_) => return Ok(()),
            Err(error) => error.to_string(),
        };
        let what = format!("{} has cut its log, and a start would find {what}", self.node);
        Err(Violation::safety("a log that was cut holds all behind the cut", what))
    }

    fn living(&mut self, life: Life) -> Option<&mut Running> {
        self.running.as_mut().filter(|running| running.life() == life)
    }
}

/// The monotonic time and the wall time that a node reads at the beginning of a turn.
fn now(now_us: u64, (clock, steady, wall_offset_ms): (Clock, Option<Clock>, u64)) -> Now {
    let shown_us = clock.shows(now_us);
    let monotonic_us = steady.map_or(shown_us, |steady| steady.shows(now_us));
    Now { monotonic_us, wall_ms: wall_offset_ms + shown_us / 1000 }
}

/// What the wall clocks show at the start of a run: a morning in 2026.
pub const WALL_START_MS: u64 = 1_790_000_000_000;

/// One hour. A fault that lasts longer is reported as permanent.
const HOUR_US: u64 = 3_600_000_000;

/// The number of compactions between two checks that the log would survive a restart.
const LOOKED_AT_EVERY: u64 = 16;

/// After a process has died, each peer tries to reconnect once within each of these times, in microseconds.
const RECONNECTS_WITHIN_US: [u64; 3] = [4_000, 16_000, 64_000];

/// How long a node that stopped by itself stays down.
const STOPPED_PAUSE_US: u64 = 200_000;
