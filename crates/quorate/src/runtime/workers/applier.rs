//! The thread that owns the state machine: it applies committed entries and runs reads.

use std::any::Any;
use std::io;
use std::sync::Arc;
use std::time::Instant;

use quorate_raft::types::{EntryId, Term};
use quorate_replica::apply::Applier;
use quorate_replica::effect::{ApplyBatch, ProposalResponse};
use quorate_replica::input::Ticket;
use quorate_replica::state_machine::StateMachine;
use quorate_wal::{LogError, RealDisk, SnapshotFile, SnapshotOptions};
use tokio::sync::{mpsc, oneshot};

use super::enqueue;
use super::snapshot::SnapshotJob;
use crate::error::{NodeError, classify_restore_error};
use crate::runtime::clock::Clock;
use crate::runtime::event::{AppliedPosition, Event, ReadRequest, report};
use crate::telemetry::metrics::Counters;

/// The replica queues only a few batches at a time, so most of this capacity is for reads.
pub(crate) const MAX_APPLIER_QUEUE_LEN: usize = 65_536;

/// The local callers that wait for a batch, in the order of their entries.
type Callers = Vec<(Ticket, oneshot::Sender<ProposalResponse>)>;

pub(crate) enum ApplierJob {
    /// Apply committed entries, and respond to the callers.
    Apply { batch: ApplyBatch, callers: Callers },
    /// Run a read. `time_ms` is the leader's time for a linearizable read, and 0 for a stale one.
    Read { read: ReadRequest, time_ms: u64 },
    /// Capture the state for the snapshot thread.
    TakeSnapshot { term: Term },
    /// Replace the state with the snapshot that ends at `last`.
    Restore { last: EntryId },
}

pub(crate) struct ApplierWorker<S: StateMachine> {
    pub(super) applier: Applier<S>,
    pub(super) jobs: mpsc::Receiver<ApplierJob>,
    pub(super) inbox: mpsc::Sender<Event>,
    pub(super) clock: Clock,
    pub(super) disk: RealDisk,
    pub(super) options: SnapshotOptions,
    pub(super) snapshots: mpsc::Sender<SnapshotJob>,
    pub(super) counters: Arc<Counters>,
}

impl<S: StateMachine> ApplierWorker<S> {
    /// Runs until the event loop has exited and the queue is empty.
    pub(crate) fn run(mut self) -> Result<(), NodeError> {
        while let Some(job) = self.jobs.blocking_recv() {
            match job {
                ApplierJob::Apply { batch, callers } => self.apply(batch, callers)?,
                ApplierJob::Read { read, time_ms } => serve_read(&self.applier, read, time_ms),
                ApplierJob::TakeSnapshot { term } => self.take_snapshot(term)?,
                ApplierJob::Restore { last } => self.restore(last)?,
            }
        }
        Ok(())
    }

    fn apply(&mut self, batch: ApplyBatch, callers: Callers) -> Result<(), NodeError> {
        let applied = self.applier.apply(batch);
        if let Some(error) = applied.too_new {
            return Err(NodeError::binary_too_old(error));
        }
        let now_us = self.clock.monotonic_us();
        assert_eq!(applied.responses.len(), callers.len(), "each local caller gets one response");
        for (response, (ticket, caller)) in applied.responses.into_iter().zip(callers) {
            assert_eq!(response.ticket, ticket, "responses are in the order of the entries");
            let _ = caller.send(response.finish(now_us));
        }
        self.counters.set_state_checksum(self.applier.applied(), self.applier.state_hash());
        report(&self.inbox, applied.report);
        Ok(())
    }

    fn take_snapshot(&mut self, term: Term) -> Result<(), NodeError> {
        let start = Instant::now();
        let (meta, write) = self.applier.snapshot(term);
        let pause = start.elapsed();
        self.counters.snapshot_pause.observe(pause);
        let pause_us = u64::try_from(pause.as_micros()).unwrap_or(u64::MAX);
        tracing::info!(last = %meta.last, pause_us, "taking a snapshot");
        enqueue("snapshots", &self.snapshots, SnapshotJob { meta, write })
    }

    /// Replaces the state with a snapshot that was fetched from a peer.
    fn restore(&mut self, last: EntryId) -> Result<(), NodeError> {
        let file =
            SnapshotFile::open(&self.disk, &self.options, last).map_err(NodeError::storage)?;
        let file = file.expect("an installed snapshot exists until a newer one is taken");
        let meta = file.meta().clone();
        self.applier.restore(&meta, &mut file.into_reader()).map_err(|error| {
            if error.kind() == io::ErrorKind::Unsupported {
                return NodeError::binary_too_old(error);
            }
            let error = classify_restore_error(last, &error);
            if matches!(error, LogError::StateUnreadable { .. }) {
                return NodeError::Restore(Arc::new(error));
            }
            NodeError::storage(error)
        })?;
        tracing::info!(%last, "restored a snapshot from a peer");
        self.counters.set_state_checksum(self.applier.applied(), self.applier.state_hash());
        report(&self.inbox, self.applier.restored());
        Ok(())
    }
}

pub(crate) fn serve_read<S: StateMachine>(applier: &Applier<S>, read: ReadRequest, time_ms: u64) {
    let position =
        AppliedPosition { applied: applier.applied(), timestamp_ms: applier.read_time_ms(time_ms) };
    read.run(applier.state() as &dyn Any, position);
}
