//! The thread that owns the state machine: it applies committed entries and runs reads.

use std::collections::VecDeque;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use quorate_persist::{SnapshotDir, checkpoint, state};
use quorate_raft::types::{EntryId, Index, Term};
use quorate_replica::apply::{Applier, PendingCheckpoint, VersionedHash};
use quorate_replica::effect::{ApplyBatch, ProposalResponse};
use quorate_replica::error::{ProposeError, ReadError};
use quorate_replica::input::{Input, Ticket};
use quorate_replica::state_machine::StateMachine;
use quorate_wal::{DivergenceMark, RealDisk};
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tokio_util::sync::CancellationToken;

use super::database::{ExportJob, Recipient};
use super::enqueue;
use super::snapshot::SnapshotJob;
use crate::error::NodeError;
use crate::runtime::clock::Clock;
use crate::runtime::event::{AppliedPosition, Inbox, ReadRequest};
use crate::runtime::maintenance;
use crate::runtime::proposals::{Callers, ProposalQueue};
use crate::runtime::state_dir::RealStateDir;
use crate::runtime::waiters::{Waiter, Waiters};
use crate::status::Verification;
use crate::telemetry::metrics::Counters;

/// The replica queues only a few batches at a time, so most of this capacity is for reads.
pub(crate) const MAX_APPLIER_QUEUE_LEN: usize = 65_536;
/// After this time within a batch, the applier responds to its callers and reports its progress. So a
/// long batch is not taken for a stall.
const MAX_SLICE: Duration = Duration::from_millis(10);

/// The local callers that wait for a batch, in the order of their entries.
type Waiting = Vec<(Ticket, Callers)>;

pub(crate) enum ApplierJob {
    /// Apply committed entries, and respond to the callers.
    Apply { batch: ApplyBatch, callers: Waiting },
    /// Run a linearizable read. `time_ms` is the leader's time.
    Read { read: ReadRequest, time_ms: u64 },
    /// Run a read of whatever has been applied.
    ReadStale(ReadRequest),
    /// Check a condition now, and after each change of the state until it is met.
    WaitFor(Box<dyn Waiter>, OwnedSemaphorePermit),
    /// Capture the unsaved changes for the checkpoint thread, or commit the database.
    TakeCheckpoint { term: Term },
    /// The checkpoint thread has finished. `saved` is false if the disk was full.
    CheckpointFinished { saved: bool },
    /// Capture the state for the snapshot thread.
    TakeSnapshot { term: Term },
    /// Capture a snapshot of the database at its next commit.
    Export(Recipient),
    /// Replace the state with the snapshot that ends at `last`.
    Restore { last: EntryId },
    /// Begin to apply the log of a node that was outvoted. It must arrive at this digest.
    ExpectDigest { index: Index, digest: VersionedHash },
    /// Tell the replica whether the storage is damaged, as after every other job.
    ReportDamage,
}

pub(crate) struct ApplierWorker<S: StateMachine> {
    pub(super) applier: Applier<S>,
    pub(super) inbox: Inbox,
    pub(super) proposal_queue: Arc<ProposalQueue>,
    pub(super) clock: Clock,
    pub(super) dir: SnapshotDir<RealDisk>,
    pub(super) snapshots: mpsc::Sender<SnapshotJob>,
    pub(super) checkpoints: mpsc::Sender<PendingCheckpoint>,
    pub(super) exports: mpsc::Sender<ExportJob>,
    /// Those who wait for a snapshot of the database.
    pub(super) recipients: Vec<Recipient>,
    pub(super) state_dir: RealStateDir,
    pub(super) stop: CancellationToken,
    pub(super) counters: Arc<Counters>,
    pub(super) maintenance: Arc<maintenance::Shared>,
    /// A batch that waits for a checkpoint, and the jobs that must follow it.
    pub(super) backlog: VecDeque<ApplierJob>,
    pub(super) held_since: Option<Instant>,
    /// Whether the backlog waits for [`ApplierJob::ExpectDigest`].
    pub(super) awaits_digest: bool,
    pub(super) waiters: Waiters,
    /// The last entry of the log at the start.
    pub(super) log_end: EntryId,
}

/// What the event loop needs for inline reads, with the type of the state machine erased.
pub(crate) trait Readable: Send {
    /// Whether a read that needs the entries up to `index` can run now.
    fn has_reached(&self, index: Index) -> bool;

    /// Runs a read. `time_ms` is the leader's time, or 0.
    fn read(&mut self, read: ReadRequest, time_ms: u64);
}

impl<S: StateMachine> Readable for ApplierWorker<S> {
    fn has_reached(&self, index: Index) -> bool {
        !self.awaits_digest && self.applier.is_valid() && self.applier.applied().index >= index
    }

    fn read(&mut self, read: ReadRequest, time_ms: u64) {
        serve_read(&mut self.applier, read, time_ms);
    }
}

impl<S: StateMachine> ApplierWorker<S> {
    /// Runs until the event loop has exited and the queue is empty. The lock is free between jobs. A
    /// panic poisons it, so no inline read sees a half-applied command.
    pub(crate) fn run(
        worker: &Mutex<Self>,
        mut jobs: mpsc::Receiver<ApplierJob>,
    ) -> Result<(), NodeError> {
        let lock = || worker.lock().map_err(|_| NodeError::Exited { component: "event loop" });
        lock()?.report_damage();
        lock()?.resume_compaction();
        while let Some(job) = jobs.blocking_recv() {
            lock()?.handle(job)?;
        }
        Ok(())
    }

    fn handle(&mut self, job: ApplierJob) -> Result<(), NodeError> {
        match job {
            ApplierJob::ReadStale(_)
            | ApplierJob::WaitFor(..)
            | ApplierJob::ReportDamage
            | ApplierJob::ExpectDigest { .. }
            | ApplierJob::Export(_)
            | ApplierJob::TakeCheckpoint { .. }
            | ApplierJob::CheckpointFinished { .. } => self.execute(job)?,
            ApplierJob::Apply { .. }
            | ApplierJob::Read { .. }
            | ApplierJob::TakeSnapshot { .. }
            | ApplierJob::Restore { .. } => self.backlog.push_back(job),
        }
        while let Some(job) = self.next_in_backlog() {
            self.execute(job)?;
        }
        self.report_damage();
        Ok(())
    }

    fn resume_compaction(&self) {
        if let Some(input) = checkpoint::resume_compaction(&self.applier) {
            self.inbox.report(input);
        }
    }

    fn report_damage(&mut self) {
        if let Some(input) = self.applier.poll_damage() {
            let is_damaged = matches!(input, Input::StateDamaged(true));
            if is_damaged && self.applier.has_database() && self.applier.is_valid() {
                self.remember_damage();
            }
            self.maintenance.is_damage_reported.store(is_damaged, Ordering::Relaxed);
            self.inbox.report(input);
        }
    }

    /// Responds to the callers in the backlog, who would otherwise wait until the disk has space
    /// for a checkpoint. Their entries stay in the backlog, and are applied then.
    fn fail_waiting_callers(&mut self) {
        for mut job in std::mem::take(&mut self.backlog) {
            if let ApplierJob::Read { read, .. } = job {
                read.fail(ReadError::DiskFull);
                continue;
            }
            if let ApplierJob::Apply { batch, callers } = &mut job {
                batch.waiters.retain(|waiter| waiter.forwarded);
                for (_, caller) in callers.drain(..) {
                    let response = ProposalResponse::failed(ProposeError::TimedOut);
                    self.proposal_queue.respond(caller, response);
                }
            }
            self.backlog.push_back(job);
        }
    }

    fn next_in_backlog(&mut self) -> Option<ApplierJob> {
        if self.awaits_digest {
            return None;
        }
        if matches!(self.backlog.front()?, ApplierJob::Apply { .. }) && self.applier.is_held() {
            if self.applier.is_full() {
                self.fail_waiting_callers();
            }
            self.held_since.get_or_insert_with(Instant::now);
            return None;
        }
        if let Some(since) = self.held_since.take() {
            self.counters.checkpoint_wait.observe(since.elapsed());
        }
        self.backlog.pop_front()
    }

    fn execute(&mut self, job: ApplierJob) -> Result<(), NodeError> {
        match job {
            ApplierJob::Apply { batch, callers } => self.apply(batch, callers)?,
            ApplierJob::Read { read, time_ms } => {
                serve_read(&mut self.applier, read, time_ms);
                return Ok(());
            }
            ApplierJob::ReadStale(read) => {
                serve_read(&mut self.applier, read, 0);
                return Ok(());
            }
            ApplierJob::WaitFor(waiter, _permit) => self.waiters.add(waiter, &self.applier),
            ApplierJob::ReportDamage => {}
            ApplierJob::ExpectDigest { index, digest } => {
                self.applier.expect_digest(index, digest);
                self.awaits_digest = false;
            }
            ApplierJob::TakeSnapshot { term } => self.take_snapshot(term)?,
            ApplierJob::Export(recipient) => self.request_export(recipient),
            ApplierJob::TakeCheckpoint { term } if self.applier.has_database() => {
                self.commit(term)?
            }
            ApplierJob::TakeCheckpoint { term } => {
                let start = Instant::now();
                let checkpoint = self.applier.checkpoint(term);
                self.counters.snapshot_pause.observe(start.elapsed());
                enqueue("checkpoints", &self.checkpoints, checkpoint)?;
            }
            ApplierJob::CheckpointFinished { saved } => self.applier.on_checkpoint_finished(saved),
            ApplierJob::Restore { last } => self.restore(last)?,
        }
        if let Some(input) = self.applier.poll_checkpoint() {
            self.inbox.report(input);
        }
        self.start_verification()
    }

    fn start_verification(&mut self) -> Result<(), NodeError> {
        let Some((entry, write)) = self.applier.take_verification() else { return Ok(()) };
        // The peers may have answered an old request with another release than this one.
        let is_replayed = entry.term <= self.log_end.term && entry.index <= self.log_end.index;
        if is_replayed {
            let error =
                "the node has restarted since this verification was requested: verify again";
            self.maintenance.status().verification = Some(Verification {
                index: entry.index,
                error: Some(error.to_owned()),
                ..Verification::default()
            });
            return Ok(());
        }
        if self.maintenance.unverified().replace((entry.index, write)).is_some() {
            return Ok(());
        }
        enqueue("snapshots", &self.snapshots, SnapshotJob::Verify)
    }

    /// This must precede the report to the replica, which may lead to a snapshot or a new mark.
    fn unmark_diverged(&mut self) -> Result<(), NodeError> {
        if self.applier.poll_digest_met() {
            DivergenceMark::remove(&self.dir.disk).map_err(NodeError::storage)?;
            *self.maintenance.outvoted_at() = None;
            tracing::info!("this node had diverged, but no longer contradicts the quorum");
        }
        Ok(())
    }

    fn apply(&mut self, batch: ApplyBatch, mut callers: Waiting) -> Result<(), NodeError> {
        let started = Instant::now();
        let applied = self.applier.apply_for(batch, MAX_SLICE, || started.elapsed());
        self.unmark_diverged()?;
        if let Some(error) = applied.too_new {
            return Err(NodeError::binary_too_old(error));
        }
        if let Some(batch) = applied.rest {
            let callers = callers.split_off(applied.responses.len());
            self.backlog.push_front(ApplierJob::Apply { batch, callers });
        }
        if !callers.is_empty() {
            let commands = callers.iter().map(|(_, callers)| callers.len()).sum();
            self.proposal_queue.on_applied(commands, started.elapsed());
        }
        self.counters.set_key_delays(self.applier.key_delays());
        let now_us = self.clock.monotonic_us();
        assert_eq!(applied.responses.len(), callers.len(), "each local caller gets one response");
        for (response, (ticket, caller)) in applied.responses.into_iter().zip(callers) {
            assert_eq!(response.ticket, ticket, "responses are in the order of the entries");
            self.proposal_queue.respond(caller, response.finish(now_us));
        }
        self.counters.set_state_checksum(self.applier.applied(), self.applier.state_hash());
        self.inbox.report(applied.report);
        self.waiters.on_state_changed(&self.applier);
        Ok(())
    }

    fn take_snapshot(&mut self, term: Term) -> Result<(), NodeError> {
        let start = Instant::now();
        let (meta, write) = self.applier.snapshot(term);
        let pause = start.elapsed();
        self.counters.snapshot_pause.observe(pause);
        let pause_us = u64::try_from(pause.as_micros()).unwrap_or(u64::MAX);
        tracing::info!(last = %meta.last, pause_us, "taking a snapshot");
        enqueue("snapshots", &self.snapshots, SnapshotJob::Write { meta, write })
    }

    fn restore(&mut self, last: EntryId) -> Result<(), NodeError> {
        // If the disk is full, there may be no commit for a long time.
        self.fail_exports();
        let is_cancelled = || self.stop.is_cancelled();
        let result =
            state::restore(&mut self.applier, &self.dir, &self.state_dir, last, is_cancelled);
        if result.is_ok() {
            tracing::info!(%last, "restored a snapshot from a peer");
            self.counters.set_state_checksum(self.applier.applied(), self.applier.state_hash());
        } else if is_cancelled() {
            return Err(NodeError::Stopped);
        }
        self.inbox.complete(result)?;
        self.waiters.on_state_changed(&self.applier);
        Ok(())
    }
}

pub(crate) fn serve_read<S: StateMachine>(
    applier: &mut Applier<S>,
    read: ReadRequest,
    time_ms: u64,
) {
    if !applier.is_valid() {
        return read.fail(ReadError::StateLost);
    }
    let position =
        AppliedPosition { applied: applier.applied(), timestamp_ms: applier.read_time_ms(time_ms) };
    read.run(applier, position);
}
