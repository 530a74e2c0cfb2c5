//! The snapshots that a simulated node takes, sends and receives.
//!
//! Each step is a separate event: taking a snapshot, writing it, making it durable, reading a chunk
//! for a peer, and storing a received chunk.

use std::collections::VecDeque;

use quorate_persist::snapshot::Written;
use quorate_persist::transfer::ChunkJob;
use quorate_raft::snapshot::SnapshotMeta;
use quorate_raft::types::Term;
use quorate_replica::input::Input;
use quorate_replica::state_machine::Snapshot;

use super::checkpoints::is_unlucky;
use crate::check::Violation;
use crate::disk::SimDisk;
use crate::node::process::{Process, Stopped};
use crate::world::env::Env;
use crate::world::event::{Event, Work};

/// When a snapshot's last index is a multiple of this number, the simulator compares the node's
/// whole state with other nodes' states at that index.
const COMPARED_EVERY: u64 = 16;

/// The state of the threads that write snapshots and transfer chunks.
#[derive(Default)]
pub(super) struct Snapshots {
    /// A snapshot that was taken and is not written yet.
    taken: Option<(SnapshotMeta, Snapshot)>,
    written: Option<Written<SimDisk>>,
    /// The queue of the chunk thread.
    jobs: VecDeque<ChunkJob<SimDisk>>,
    /// Whether an event is already scheduled for the next job.
    is_job_due: bool,
}

impl Process {
    /// The applier takes a snapshot of its state and continues immediately. A separate event writes
    /// the snapshot.
    pub(super) fn take_snapshot(&mut self, env: &mut Env, term: Term) -> Result<(), Violation> {
        assert!(self.snapshots.taken.is_none(), "one snapshot is taken at a time");
        let (meta, write) = self.applier.snapshot(term);
        env.checks.on_snapshot(self.pid.node, &meta)?;
        // Comparing whole states between nodes is expensive, and some runs take a snapshot after
        // every entry. So compare only at fixed indices.
        if meta.last.index.0.is_multiple_of(COMPARED_EVERY) {
            env.checks.replay.on_state(self.pid.node, "took a snapshot", &self.applier)?;
        }
        env.log(self.pid.node, || format!("takes a snapshot up to {}", meta.last));
        self.snapshots.taken = Some((meta, write));
        let delay = env.delays.between(10, 5_000);
        env.after(delay, Event::Work(self.pid, Work::SnapshotWrite));
        Ok(())
    }

    /// Writes the snapshot that was taken. That of a database is then offered to the peers, and a
    /// later event makes any other durable.
    pub(crate) fn snapshot_write(&mut self, env: &mut Env) -> Stopped {
        let (meta, write) = self.snapshots.taken.take().expect("a snapshot was taken");
        if self.applier.has_database() {
            return match self.dir.export_database(meta, write) {
                Ok(file) => self.transfer(env, ChunkJob::Offer(Box::new(file))),
                Err(_) => self.report(env, Input::SnapshotFailed),
            };
        }
        match self.dir.write(meta, write) {
            Ok(written) => {
                self.snapshots.written = Some(written);
                let delay = 50 + env.sync_mean_us(self.pid.node);
                env.after(delay, Event::Work(self.pid, Work::SnapshotFinish));
                Stopped::No
            }
            Err(failure) => self.fails(env, failure),
        }
    }

    /// The snapshot becomes durable.
    pub(crate) fn snapshot_finish(&mut self, env: &mut Env) -> Stopped {
        let written = self.snapshots.written.take().expect("a snapshot was written");
        if is_unlucky(env) {
            env.count("power lost before a snapshot was durable");
            return Stopped::Power;
        }
        match written.sync() {
            Ok(name) => {
                env.count("snapshot taken");
                self.report(env, Input::SnapshotTaken { name })
            }
            Err(failure) => self.fails(env, failure),
        }
    }

    pub(super) fn queue_chunk_job(&mut self, env: &mut Env, job: ChunkJob<SimDisk>) {
        self.snapshots.jobs.push_back(job);
        self.wake_chunk_thread(env);
    }

    fn wake_chunk_thread(&mut self, env: &mut Env) {
        if !self.snapshots.is_job_due && !self.snapshots.jobs.is_empty() {
            self.snapshots.is_job_due = true;
            let delay = env.delays.between(5, 200);
            env.after(delay, Event::Work(self.pid, Work::ChunkJob));
        }
    }

    /// Carries out the next job of the chunk thread.
    pub(crate) fn run_chunk_job(&mut self, env: &mut Env) -> Stopped {
        let job = self.snapshots.jobs.pop_front().expect("a job was due");
        self.snapshots.is_job_due = false;
        self.wake_chunk_thread(env);
        self.transfer(env, job)
    }

    /// Carries out a step of a snapshot transfer.
    pub(crate) fn transfer(&mut self, env: &mut Env, job: ChunkJob<SimDisk>) -> Stopped {
        let stored = if let ChunkJob::Store(chunk, _) = job { chunk } else { 0 };
        if let ChunkJob::Remove(_) = job {
            env.count("state: unused snapshot released");
        }
        let input = match self.transfers.run(job) {
            Ok(Some(input)) => input,
            Ok(None) => return Stopped::No,
            Err(failure) => {
                self.report_damage(env);
                return self.fails(env, failure);
            }
        };
        if let Input::SnapshotTaken { name } = &input {
            env.count("state: snapshot pinned");
            env.log(self.pid.node, || format!("pins the snapshot up to {}", name.last));
        } else if matches!(input, Input::ChunkStored { next, .. } if next > stored + 1) {
            env.count(match (stored, self.applier.is_on_disk() && self.transfers.has_space) {
                (0, false) => "fetch of a snapshot resumed",
                (0, true) => "fetch of a snapshot resumed among its files",
                _ => "fetch of a snapshot skipped a stored file",
            });
        }
        self.report(env, input)
    }
}
