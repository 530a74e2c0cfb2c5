//! Two processes of one node: one runs on the data directory, and a newer one starts on a copy of it.
//!
//! Each peer has one two-way connection with the node, to the process that the peer accepted last. The other process loses its
//! connection, reconnects, and learns that the peer has seen a newer start of the node (`crates/transport/src/listener.rs`).
//! Network partitions affect both processes. In addition, the newer process may be unable to reach some peers for a while, and
//! the older process may be paused. Clients send requests to both processes.

use std::collections::BTreeSet;

use quorate_raft::types::NodeId;

use super::{DiskCopy, Member, STOPPED_PAUSE_US, Store};
use crate::check::Violation;
use crate::node::connections::Connections;
use crate::node::storage;
use crate::rng::Rng;
use crate::runner::profile::SECOND_US;
use crate::world::env::Scene;
use crate::world::event::{Event, Life, Work};

impl Member {
    /// Starts a second process of the node on the disk copy that `copy_disk` saved. The first process keeps running.
    ///
    /// # Errors
    /// When the copy does not open.
    pub fn start_copy(&mut self, scene: &mut Scene) -> Result<(), Violation> {
        let Some(running) = self.running.as_ref().filter(|_| self.older.is_none()) else { return Ok(()) };
        let Some(DiskCopy { disk, start_shown }) = self.copy.take() else { return Ok(()) };
        // Do not start a second process if it would have the same `StartId` as the running process: peers could not tell the two apart. The ids are
        // equal if the disk was copied before any peer had seen that id (docs/backups.md).
        if storage::next_start(&disk) == Some(running.start_id()) {
            return Ok(());
        }
        let mut rng = Rng::new(scene.delays.next_u64());
        let reaches_all = rng.chance(600);
        let mut unreached: BTreeSet<NodeId> = scene.nodes.iter().copied().collect();
        unreached.retain(|_| !reaches_all && rng.chance(500));
        let links = Connections {
            newer_from: self.starts + 1,
            moved: BTreeSet::new(),
            unreached,
            reached_us: scene.now_us + rng.below(2 * SECOND_US),
        };
        scene.doubles.0.insert(self.node, links);
        let newer = Member {
            starts: self.starts,
            steady: self.steady,
            wall_offset_ms: self.wall_offset_ms,
            store: Store::Repairing,
            has_run: true,
            start_shown,
            accepted_by: Some(BTreeSet::new()),
            ..Member::new(self.node, disk, self.clock.per_mille)
        };
        let mut older = std::mem::replace(self, newer);
        if rng.chance(400) {
            older.pause(scene.now_us + rng.below(2 * SECOND_US));
        }
        self.older = Some(Box::new(older));
        scene.checks.exchange(self.node);
        scene.count("two processes of one node");
        scene.mark(self.node, || "has a second process, on a copy of its disk".into());
        self.start(scene)
    }

    /// Returns the running process with the id `life`, if any. A simulated fault can start a node twice, so this checks both `self` and `self.older`.
    pub(crate) fn process(&mut self, life: Life) -> Option<&mut Member> {
        if self.lives(life) {
            return Some(self);
        }
        self.older.as_deref_mut().filter(|older| older.lives(life))
    }

    /// If two processes run as this node and `peer` is connected to the older process, returns that process.
    pub(super) fn older_for(&mut self, scene: &Scene, peer: NodeId) -> Option<&mut Member> {
        let older = self.older.as_deref_mut()?;
        let life = older.running.as_ref()?.life();
        scene.doubles.is_linked(life, peer).then_some(older)
    }

    /// Returns this node's process that is connected to `peer`. That is `self`, or possibly `self.older` if a fault has started the node twice.
    pub(crate) fn linked_with(&mut self, scene: &Scene, peer: NodeId) -> &mut Member {
        if self.older_for(scene, peer).is_some() {
            return self.older.as_mut().expect("it was there just now");
        }
        self
    }

    /// Called when `peer` accepts a connection from a process of this node; `life` identifies the process. If the node's other process was connected
    /// to `peer`, the other process is disconnected and tries to reconnect.
    pub(crate) fn on_accepted(&self, scene: &mut Scene, life: Life, peer: NodeId) {
        let Some(links) = scene.doubles.0.get_mut(&self.node) else { return };
        let is_newer = life.number >= links.newer_from;
        let has_moved = if is_newer { links.moved.insert(peer) } else { links.moved.remove(&peer) };
        let other = if is_newer { self.older.as_deref() } else { Some(self) };
        if has_moved && let Some(running) = other.and_then(|other| other.running.as_ref()) {
            scene.network.reset(scene.now_us, self.node, peer);
            scene.network.reset(scene.now_us, peer, self.node);
            let delay = scene.delays.between(1_000, 20_000);
            scene.after(delay, Event::Handshake { from: running.life(), to: peer });
        }
    }

    /// If two processes run as this node and `life` identifies the older process, runs `work` on that process. Otherwise returns `work` to the caller.
    pub(super) fn on_work_of_older(
        &mut self,
        scene: &mut Scene,
        life: Life,
        work: Work,
    ) -> Result<Option<Work>, Violation> {
        let Some(older) = self.older.as_mut().filter(|older| older.lives(life)) else {
            return Ok(Some(work));
        };
        scene.checks.exchange(self.node);
        let done = older.on_work(scene, life, work);
        scene.checks.exchange(self.node);
        if !older.is_running() {
            self.end_older(scene);
        }
        done.map(|()| None)
    }

    /// Stops this process, because peers have seen a newer start of the same node. If the node has a second process, that process keeps running.
    pub(super) fn on_superseded(&mut self, scene: &mut Scene) {
        self.crash(scene, false);
        let node = self.node;
        if let Some(older) = self.older.take() {
            scene.count("newer of two processes stopped");
            scene.checks.exchange(node);
            self.end_double(scene);
            let starts = self.starts;
            *self = Member { starts, store: Store::Repairing, ..*older };
        } else if scene.doubles.0.contains_key(&node) {
            scene.count("older of two processes stopped");
        } else {
            // Two processes ran as this node, and peers have refused both. Restart the node, as an operator would.
            scene.count("both of two processes stopped");
            scene.after(STOPPED_PAUSE_US, Event::Restart(node));
        }
    }

    /// If this node has two processes, removes the older process, so that only the newer process remains.
    pub(super) fn end_older(&mut self, scene: &mut Scene) {
        if self.older.take().is_some() {
            self.end_double(scene);
        }
    }

    /// Records that the node has a single process again.
    fn end_double(&self, scene: &mut Scene) {
        scene.doubles.0.remove(&self.node);
        scene.checks.on_other_ended(self.node);
    }
}
