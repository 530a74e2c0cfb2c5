//! A simulated node whose state is on disk. Taking a checkpoint, writing its file and committing its
//! changes are separate events, and the power may fail after each.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use quorate_raft::snapshot::SnapshotId;
use quorate_raft::types::{EntryId, Index, Term};
use quorate_replica::apply::{ApplyResult, PendingCheckpoint};
use quorate_replica::effect::ApplyBatch;
use quorate_replica::input::Input;
use quorate_replica::request::Maintenance;
use quorate_replica::state_machine::Checkpoint;
use quorate_wal::{LogError, SnapshotWriter};

use crate::check::Violation;
use crate::disk::StoreDamage;
use crate::node::process::{Process, Stopped};
use crate::world::env::Env;
use crate::world::event::{Event, Work};

/// The fault [`StalledCheckpoint`](crate::faults::class::Class::StalledCheckpoint).
#[derive(Copy, Clone)]
pub(super) struct Stall {
    /// How many snapshots the node had installed when the fault began.
    installs: u64,
    /// Until when the node receives no messages, in microseconds.
    deaf_until_us: u64,
}

/// What is left of a [`PendingCheckpoint`] once its file is durable.
pub(super) struct WrittenCheckpoint {
    name: SnapshotId,
    save: Checkpoint,
    maintenance: Option<Maintenance>,
    compaction: Index,
}

impl Process {
    /// Starts a checkpoint unless one is running, and stalls it. Returns false if there is nothing
    /// to save.
    pub(crate) fn stall_checkpoint(&mut self, env: &mut Env, deaf_until_us: u64) -> bool {
        // Only a store saves its checkpoints in the background.
        let has_changes = self.applier.storage().is_some()
            && self.applier.is_valid()
            && self.applier.applied().index > self.raft().snapshot().index;
        if has_changes {
            let installs = self.replica.metrics().snapshots_installed;
            self.snapshots.stall = Some(Stall { installs, deaf_until_us });
            self.enqueue(env, Input::CheckpointWanted);
        }
        has_changes
    }

    pub(crate) fn has_stall(&self) -> bool {
        self.snapshots.stall.is_some()
    }

    /// Whether the fault keeps messages from the node, so that it falls behind.
    pub(crate) fn is_deaf(&self, env: &Env) -> bool {
        self.snapshots
            .stall
            .is_some_and(|stall| env.is_faulty() && env.now_us < stall.deaf_until_us)
    }

    /// How much longer a stalled checkpoint waits, in microseconds. `None`: it proceeds now.
    fn stalled_us(&mut self, env: &mut Env) -> Option<u64> {
        let stall = self.snapshots.stall.take()?;
        if !env.is_faulty() || env.now_us >= stall.deaf_until_us + MAX_INSTALL_WAIT_US {
            return None;
        }
        if self.replica.metrics().snapshots_installed == stall.installs {
            self.snapshots.stall = Some(stall);
            return Some(STALL_POLL_US);
        }
        // Wait until the install is durable, when nothing else would keep the restore back.
        env.count("checkpoint: still running at an install");
        Some(STALL_POLL_US + 10 * env.sync_mean_us(self.pid.node))
    }

    /// Checks that no checkpoint is running. It would save old changes over the restored state.
    pub(super) fn check_no_checkpoint(&self, last: EntryId) -> Result<(), Violation> {
        if self.snapshots.checkpoint.is_none() && self.snapshots.unsaved.is_none() {
            return Ok(());
        }
        let what = format!("{} restores the snapshot up to {last}", self.pid.node);
        Err(Violation::safety("a restore waits for the running checkpoint", what))
    }

    /// Applies as much of a batch as the applier takes. Also returns whether reads from the store
    /// were failing meanwhile; `None` if that stopped the state machine.
    pub(super) fn apply_on_disk(
        &mut self,
        env: &mut Env,
        batch: ApplyBatch,
    ) -> Result<Option<(ApplyResult, bool)>, Violation> {
        if self.meets_damage(env, StoreDamage::Hot) {
            env.count("store: damage stopped apply");
            self.disk.set_store_marked(true);
            return Ok(None);
        }
        // The checks of a user's state machine read all of it after each command.
        let fails = env.extension.is_some() && self.disk.store_read_fails();
        let stores = self.disk.stores().expect("the state is on disk");
        let mut entries = batch.entries.clone();
        stores.fail_guest_reads(fails);
        let applied = catch_unwind(AssertUnwindSafe(|| self.applier.apply(batch)));
        stores.fail_guest_reads(false);
        let applied = match applied {
            Ok(applied) => applied,
            Err(_) if fails => {
                env.count("state: read failed");
                return Ok(None);
            }
            Err(panic) => resume_unwind(panic),
        };
        entries.retain(|entry| entry.id.index <= self.applier.applied().index);
        env.checks.on_apply(self.pid.node, &entries)?;
        Ok(Some((applied, fails)))
    }

    pub(super) fn take_checkpoint(&mut self, env: &mut Env, term: Term) -> Result<(), Violation> {
        let checkpoint = self.applier.checkpoint(term);
        env.checks.on_snapshot(self.pid.node, &checkpoint.meta)?;
        env.log(self.pid.node, || format!("takes a checkpoint up to {}", checkpoint.meta.last));
        self.snapshots.checkpoint = Some(checkpoint);
        let delay = env.delays.between(10, 5_000) + env.sync_mean_us(self.pid.node);
        env.after(delay, Event::Work(self.pid, Work::CheckpointWrite));
        Ok(())
    }

    pub(crate) fn checkpoint_write(&mut self, env: &mut Env) -> Stopped {
        let PendingCheckpoint { meta, write, save, maintenance, compaction } =
            self.snapshots.checkpoint.take().expect("a checkpoint was taken");
        let options = self.snapshot_options(env);
        let written = SnapshotWriter::begin_checkpoint(self.disk.clone(), options, meta)
            .and_then(|writer| writer.fill(write));
        if written.is_ok() && is_unlucky(env) {
            env.count("power lost before a snapshot was durable");
            return Stopped::Power;
        }
        match written.and_then(SnapshotWriter::finish) {
            Ok(name) => {
                self.snapshots.unsaved =
                    Some(WrittenCheckpoint { name, save, maintenance, compaction });
                let delay = env.delays.between(10, 20_000);
                env.after(delay, Event::Work(self.pid, Work::CheckpointSave));
                Stopped::No
            }
            Err(LogError::Full { .. }) => self.checkpoint_full(env),
            Err(error) => self.stops(env, &error),
        }
    }

    pub(crate) fn checkpoint_save(&mut self, env: &mut Env) -> Result<Stopped, Violation> {
        if let Some(delay_us) = self.stalled_us(env) {
            env.after(delay_us, Event::Work(self.pid, Work::CheckpointSave));
            return Ok(Stopped::No);
        }
        let WrittenCheckpoint { name, save, maintenance, compaction } =
            self.snapshots.unsaved.take().expect("a checkpoint was written");
        if is_unlucky(env) {
            if self.disk.has_real_stores() {
                env.count("real store: power lost in a commit");
                self.disk.interrupt_stores(&mut env.delays, || drop(save()));
            } else {
                env.count("checkpoint: power lost before the store committed");
            }
            return Ok(Stopped::Power);
        }
        Ok(match self.write_store(env, |_| save()) {
            Ok(()) if is_unlucky(env) => {
                env.count("checkpoint: power lost after the store committed");
                Stopped::Power
            }
            Ok(()) => {
                env.count("checkpoint taken");
                self.disk.set_store_marked(false);
                env.log(self.pid.node, || format!("saves the checkpoint up to {}", name.last));
                if let Some(maintenance) = maintenance {
                    self.maintain(env, maintenance, name.last.index)?;
                }
                self.enqueue(env, Input::CheckpointTaken { name });
                self.request_compaction(env, compaction);
                self.merge(env)?
            }
            Err(error) if error.kind() == io::ErrorKind::StorageFull => self.checkpoint_full(env),
            Err(error) => self.stops(env, &store_error(error)),
        })
    }

    /// Takes a few steps of the real stores' compactions. A merge thus often spans other commits,
    /// pins and installs, as it does on a thread of its own.
    fn merge(&self, env: &mut Env) -> Result<Stopped, Violation> {
        if !self.disk.has_real_stores() {
            return Ok(Stopped::No);
        }
        let step = || self.storage().compact_step();
        if is_unlucky(env) {
            env.count("real store: power lost in a merge");
            self.disk.interrupt_stores(&mut env.delays, || while let Ok(true) = step() {});
            return Ok(Stopped::Power);
        }
        for _ in 0..env.delays.exponential(MEAN_MERGE_STEPS) {
            match step() {
                Ok(true) => env.count("real store: step of a merge"),
                Ok(false) => break,
                Err(error) => {
                    return Err(Violation::safety("an intact store compacts", error.to_string()));
                }
            }
        }
        Ok(Stopped::No)
    }

    pub(super) fn checkpoint_full(&mut self, env: &mut Env) -> Stopped {
        env.count("checkpoint: no space");
        env.log(self.pid.node, || "has no space for a checkpoint".into());
        self.enqueue(env, Input::CheckpointFull);
        Stopped::No
    }

    /// Runs `write`, during which the state machine's store, if it has one, may be full or fail.
    pub(super) fn write_store<T>(
        &mut self,
        env: &mut Env,
        write: impl FnOnce(&mut Process) -> T,
    ) -> T {
        let Some(stores) = self.disk.stores() else { return write(self) };
        // The store may also be the only one to run out of space.
        let error = self.disk.store_write_error();
        let error = error.or_else(|| is_unlucky(env).then_some(io::ErrorKind::StorageFull));
        stores.with_fault(error, || write(self))
    }
}

/// How many steps of compactions follow a checkpoint on average, if that many are due.
const MEAN_MERGE_STEPS: u64 = 16;
/// How often a stalled checkpoint looks for an install, in microseconds.
const STALL_POLL_US: u64 = 50_000;
/// How long it waits for one once the node receives messages again, in microseconds.
const MAX_INSTALL_WAIT_US: u64 = 6_000_000;

/// Whether to inject a fault between two steps.
pub(super) fn is_unlucky(env: &mut Env) -> bool {
    env.is_faulty() && env.delays.chance(env.profile.faults.crash_before_sync_per_mille)
}

pub(super) fn store_error(source: io::Error) -> LogError {
    LogError::Io { action: "cannot read or write", file: "state".to_owned(), source }
}
