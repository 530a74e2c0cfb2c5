//! What a node does with pinned checkpoints (ADR 9): it serves them to peers as snapshots, and
//! verifies and repairs its store at maintenance entries.

use quorate_raft::types::{EntryId, Index};
use quorate_replica::input::{Chunk, Input};
use quorate_replica::request::Maintenance;
use quorate_replica::state_machine::Storage;
use quorate_wal::{Export, LogError, Outgoing};

use crate::check::{Violation, abstention};
use crate::node::process::{Process, Stopped};
use crate::world::env::Env;

impl Process {
    pub(super) fn storage(&self) -> &dyn Storage {
        &**self.applier.storage().expect("the state is on disk")
    }

    /// Pins the newest checkpoint for peers, and returns the report for the replica.
    pub(super) fn export(&mut self, env: &mut Env) -> Input {
        if self.storage().is_damaged() {
            env.count("store: damage failed a snapshot");
            return Input::SnapshotFailed;
        }
        let pinned = self.storage().pin().expect("an opened store can be pinned");
        match Export::open(&self.disk, self.snapshot_options(env), pinned) {
            Ok(Some(export)) => {
                let name = export.name();
                env.count("state: snapshot pinned");
                env.log(self.pid.node, || format!("pins the snapshot up to {}", name.last));
                self.snapshots.exports.insert(name.last, Outgoing::Export(export));
                Input::SnapshotTaken { name }
            }
            Ok(None) => Input::SnapshotFailed,
            Err(error) => {
                env.log(self.pid.node, || format!("pins no snapshot: {error}"));
                if let LogError::Corrupt { .. } = error {
                    self.enqueue(env, Input::CheckpointWanted);
                }
                Input::SnapshotFailed
            }
        }
    }

    pub(super) fn read_export(&mut self, env: &mut Env, last: EntryId, chunk: u64) -> Chunk {
        let Some(export) = self.snapshots.exports.get(&last) else { return Chunk::Gone };
        match export.chunk(chunk) {
            Ok(Some(bytes)) => Chunk::Found { name: export.name(), chunk, bytes },
            Ok(None) => Chunk::Gone,
            Err(_) => {
                env.count("store: damage failed a snapshot");
                self.report_damage(env);
                Chunk::Damaged
            }
        }
    }

    /// Uses the checkpoint of the maintenance entry at `index`, which has just been saved. A repair
    /// gets its entries from the checks instead of the network.
    pub(super) fn maintain(
        &mut self,
        env: &mut Env,
        maintenance: Maintenance,
        index: Index,
    ) -> Result<(), Violation> {
        let node = self.pid.node;
        env.log(node, || format!("carries out {maintenance:?} at {index}"));
        let pinned = self.storage().pin().expect("an opened store can be pinned");
        match env.checks.stores.on_pinned(node, index, &*pinned)? {
            Some(true) => env.count("maintenance: stores compared"),
            None if self.disk.store_damage().is_none() => env.count(abstention::STORE_UNREADABLE),
            Some(false) | None => {}
        }
        if maintenance == Maintenance::Verify
            && (0..pinned.list().len()).any(|file| pinned.verify(file).is_err())
        {
            env.count("maintenance: damage found");
        }
        if maintenance != Maintenance::Compact
            && self.storage().is_damaged()
            && pinned
                .repair(&mut |from, to| env.checks.stores.scan_peer(node, index, from, to))
                .is_ok()
        {
            env.count("maintenance: store repaired");
        }
        self.report_damage(env);
        Ok(())
    }

    /// Starts the compaction that the entry `through` has asked for, unless that is done already.
    pub(super) fn request_compaction(&mut self, env: &mut Env, through: Index) {
        if through > Index(0) {
            if let Some(storage) = self.applier.storage() {
                if storage.compacted() < through {
                    env.count("maintenance: store compacted");
                }
                storage.compact(through);
            }
            self.enqueue(env, Input::CompactionWanted { through });
        }
    }

    /// Scrubs the log. The damage that it finds is what a corruption has left behind, whether or not
    /// the peers have repaired those entries yet.
    pub(crate) fn scrub(&mut self, env: &mut Env, has_read_error: bool) -> Stopped {
        for mut scrub in self.log.plan_scrub().into_iter().rev() {
            if !has_read_error && scrub.step(&self.disk, u64::MAX).is_ok() {
                continue;
            }
            match self.log.retire_segment(scrub.segment()) {
                Ok(Some(through)) => {
                    env.count("maintenance: segment retired");
                    self.enqueue(env, Input::LogDamaged { through });
                }
                Ok(None) => {}
                Err(LogError::Full { .. }) => {
                    self.enqueue(env, Input::LogDamaged { through: Index(0) })
                }
                Err(error) => return self.stops(env, &error),
            }
            // The earlier segments go with this one.
            break;
        }
        Stopped::No
    }

    /// Starts a new segment, so that the entries up to `through` can be deleted.
    pub(crate) fn close_segment(&mut self, env: &mut Env, through: Index) -> Stopped {
        match self.log.close_segment(through) {
            Ok(()) => env.count("maintenance: segment closed"),
            // The replica asks again.
            Err(LogError::Full { .. }) => {}
            Err(error) => return self.stops(env, &error),
        }
        Stopped::No
    }
}
