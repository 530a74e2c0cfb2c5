//! A simulated node whose state is on disk. Taking a checkpoint, writing its file and committing its
//! changes are separate events, and the power may fail after each.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use quorate_persist::checkpoint::{self, Durable, Saved};
use quorate_raft::types::{EntryId, Term};
use quorate_replica::apply::{ApplyResult, PendingCheckpoint};
use quorate_replica::effect::ApplyBatch;
use quorate_replica::input::Input;

use crate::check::Violation;
use crate::disk::{SimDisk, StoreDamage};
use crate::node::process::{Process, Stopped};
use crate::world::env::Env;
use crate::world::event::{Event, Work};

/// The state of the thread that saves the checkpoints of a store.
#[derive(Default)]
pub(super) struct Checkpoints {
    /// A checkpoint that was taken and is not written yet.
    taken: Option<PendingCheckpoint>,
    durable: Option<Durable>,
    /// The fault that keeps the checkpoint from being saved.
    stall: Option<Stall>,
}

/// The fault [`StalledCheckpoint`](crate::faults::class::Class::StalledCheckpoint).
#[derive(Copy, Clone)]
struct Stall {
    /// How many snapshots the node had installed when the fault began.
    installs: u64,
    /// Until when the node receives no messages, in microseconds.
    deaf_until_us: u64,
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
            self.checkpoints.stall = Some(Stall { installs, deaf_until_us });
            self.enqueue(env, Input::CheckpointWanted);
        }
        has_changes
    }

    pub(crate) fn has_stall(&self) -> bool {
        self.checkpoints.stall.is_some()
    }

    /// Whether the fault keeps messages from the node, so that it falls behind.
    pub(crate) fn is_deaf(&self, env: &Env) -> bool {
        self.checkpoints
            .stall
            .is_some_and(|stall| env.is_faulty() && env.now_us < stall.deaf_until_us)
    }

    /// How much longer a stalled checkpoint waits, in microseconds. `None`: it proceeds now.
    fn stalled_us(&mut self, env: &mut Env) -> Option<u64> {
        let stall = self.checkpoints.stall.take()?;
        if !env.is_faulty() || env.now_us >= stall.deaf_until_us + MAX_INSTALL_WAIT_US {
            return None;
        }
        if self.replica.metrics().snapshots_installed == stall.installs {
            self.checkpoints.stall = Some(stall);
            return Some(STALL_POLL_US);
        }
        // Wait until the install is durable, when nothing else would keep the restore back.
        env.count("checkpoint: still running at an install");
        Some(STALL_POLL_US + 10 * env.sync_mean_us(self.pid.node))
    }

    /// Checks that no checkpoint is running. It would save old changes over the restored state.
    pub(super) fn check_no_checkpoint(&self, last: EntryId) -> Result<(), Violation> {
        if self.checkpoints.taken.is_none() && self.checkpoints.durable.is_none() {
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
        self.checkpoints.taken = Some(checkpoint);
        let delay = env.delays.between(10, 5_000) + env.sync_mean_us(self.pid.node);
        env.after(delay, Event::Work(self.pid, Work::CheckpointWrite));
        Ok(())
    }

    pub(crate) fn checkpoint_write(&mut self, env: &mut Env) -> Stopped {
        let pending = self.checkpoints.taken.take().expect("a checkpoint was taken");
        let written = checkpoint::write(&self.dir, pending);
        if written.is_ok() && is_unlucky(env) {
            env.count("power lost before a snapshot was durable");
            return Stopped::Power;
        }
        match written.and_then(|written| written.sync()) {
            Ok(durable) => {
                self.checkpoints.durable = Some(durable);
                let delay = env.delays.between(10, 20_000);
                env.after(delay, Event::Work(self.pid, Work::CheckpointSave));
                Stopped::No
            }
            Err(failure) => self.fails(env, failure),
        }
    }

    pub(crate) fn checkpoint_save(&mut self, env: &mut Env) -> Result<Stopped, Violation> {
        if let Some(delay_us) = self.stalled_us(env) {
            env.after(delay_us, Event::Work(self.pid, Work::CheckpointSave));
            return Ok(Stopped::No);
        }
        let durable = self.checkpoints.durable.take().expect("a checkpoint was written");
        if is_unlucky(env) {
            if self.disk.has_real_stores() {
                env.count("real store: power lost in a commit");
                self.disk.interrupt_stores(&mut env.delays, || drop(durable.save()));
            } else {
                env.count("checkpoint: power lost before the store committed");
            }
            return Ok(Stopped::Power);
        }
        let saved = match with_store_faults(env, &self.disk, || durable.save()) {
            Ok(saved) => saved,
            Err(failure) => return Ok(self.fails(env, failure)),
        };
        if is_unlucky(env) {
            env.count("checkpoint: power lost after the store committed");
            return Ok(Stopped::Power);
        }
        if let Some(maintenance) = saved.maintenance {
            self.maintain(env, maintenance, saved.name.last.index)?;
        }
        self.finish_checkpoint(env, saved);
        self.merge(env)
    }

    /// Tells the replica of a complete checkpoint.
    pub(super) fn finish_checkpoint(&mut self, env: &mut Env, saved: Saved) {
        env.count("checkpoint taken");
        env.log(self.pid.node, || format!("saves the checkpoint up to {}", saved.name.last));
        let storage = self.applier.storage().cloned();
        if storage.as_ref().is_some_and(|storage| storage.compacted() < saved.compaction) {
            env.count("maintenance: store compacted");
        }
        let disk = self.disk.clone();
        let finished = saved.finish(storage.as_deref(), &disk, |input| self.enqueue(env, input));
        finished.expect("the simulated marker never fails");
    }
}

/// Runs `write`, during which the state machine's store, if it has one, may be full or fail.
pub(super) fn with_store_faults<T>(env: &mut Env, disk: &SimDisk, write: impl FnOnce() -> T) -> T {
    let Some(stores) = disk.stores() else { return write() };
    // The store may also be the only one to run out of space.
    let error = disk.store_write_error();
    let error = error.or_else(|| is_unlucky(env).then_some(io::ErrorKind::StorageFull));
    stores.with_fault(error, write)
}

/// How often a stalled checkpoint looks for an install, in microseconds.
const STALL_POLL_US: u64 = 50_000;
/// How long it waits for one once the node receives messages again, in microseconds.
const MAX_INSTALL_WAIT_US: u64 = 6_000_000;

/// Whether to inject a fault between two steps.
pub(super) fn is_unlucky(env: &mut Env) -> bool {
    env.is_faulty() && env.delays.chance(env.profile.faults.crash_before_sync_per_mille)
}
