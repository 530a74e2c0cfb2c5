//! The three threads that access the log: one appends and syncs, one reads entries back, and one
//! preallocates the next segment.

use std::fs::File;
use std::sync::Arc;
use std::sync::mpsc::SyncSender;
use std::time::Instant;

use quorate_persist::log::{self, LogWriter, Synced};
use quorate_raft::entry::Entry;
use quorate_raft::ready::Write;
use quorate_raft::types::{EntryId, Index};
use quorate_replica::effect::FetchPurpose;
use quorate_replica::input::Input;
use quorate_replica::wire::PeerMessage;
use quorate_wal::{LogError, PreallocatedSegment, ReadPlan, RealDisk, SegmentScrub};
use tokio::sync::mpsc;

use super::enqueue;
use crate::error::NodeError;
use crate::net::peers::{Peers, SendFailure};
use crate::runtime::event::{Inbox, LogPlan, LogRequest};
use crate::telemetry::metrics::Counters;

const MAX_WRITES_PER_SYNC: usize = 1_024;
/// A batch is closed once it reaches this size. Larger batches are no faster, and one that exceeded
/// the maximum segment size could not be read back.
const MAX_BYTES_PER_SYNC: usize = 16 << 20;

pub(crate) enum LogJob {
    /// Persist a write, then send the messages that were waiting for it to be durable.
    Write(Write),
    /// Read entries back, without delaying later writes.
    Fetch { purpose: FetchPurpose, from: Index, through: Index, max_bytes: usize },
    /// Delete the entries and snapshots that a new snapshot has made obsolete.
    Compact { through: Index, keep: Vec<EntryId> },
    /// Start a new segment, so that the entries up to `through` can be deleted.
    CloseSegment { through: Index },
    /// Tell the application where the applied entries up to `through` are.
    Plan { request: LogRequest, through: Index },
    /// Tell the scrub which segments there are.
    PlanScrub(SyncSender<Vec<SegmentScrub>>),
    /// Get rid of a segment that the scrub could not read.
    RetireSegment { segment: u64, error: LogError },
}

pub(super) struct ReadJob {
    purpose: FetchPurpose,
    plan: ReadPlan,
}

/// The size of the writes that share the next fsync.
#[derive(Default)]
pub(super) struct BatchSize {
    writes: usize,
    bytes: usize,
}

impl BatchSize {
    fn add(&mut self, write: &Write) {
        self.bytes +=
            write.repaired.iter().chain(&write.entries).map(Entry::encoded_len).sum::<usize>();
        self.writes += 1;
    }

    fn is_full(&self) -> bool {
        self.writes >= MAX_WRITES_PER_SYNC || self.bytes >= MAX_BYTES_PER_SYNC
    }
}

/// Combines all waiting writes into one write and one fsync (group commit), then sends their
/// messages.
pub(crate) struct LogWorker {
    pub(super) writer: LogWriter<RealDisk>,
    pub(super) batch: BatchSize,
    pub(super) jobs: mpsc::Receiver<LogJob>,
    pub(super) reader: mpsc::Sender<ReadJob>,
    /// Asks the [`Preallocator`] for a segment of the given size.
    pub(super) preallocate: mpsc::Sender<u64>,
    /// Receives that segment, or `None` if the disk is full.
    pub(super) preallocated: mpsc::Receiver<Option<PreallocatedSegment<File>>>,
    pub(super) peers: Arc<Peers>,
    pub(super) inbox: Inbox,
    pub(super) counters: Arc<Counters>,
}

impl LogWorker {
    /// Runs until the event loop has exited and the queue is empty.
    pub(crate) fn run(mut self) -> Result<(), NodeError> {
        while let Some(job) = self.jobs.blocking_recv() {
            let mut next = Some(job);
            while let Some(job) = next {
                self.handle(job)?;
                next = if self.batch.is_full() { None } else { self.jobs.try_recv().ok() };
            }
            self.flush()?;
            self.prepare_next_segment()?;
        }
        // The preallocator must exit before the data directory is unlocked.
        drop(self.preallocate);
        while self.preallocated.blocking_recv().is_some() {}
        // Without the marker, the next start merely cannot prove where the log ended.
        if let Err(error) = self.writer.log.close() {
            tracing::warn!(%error, "cannot write the CLOSED file");
        }
        Ok(())
    }

    fn handle(&mut self, job: LogJob) -> Result<(), NodeError> {
        match job {
            LogJob::Write(write) => {
                self.batch.add(&write);
                self.writer.push(write);
            }
            LogJob::Fetch { purpose, from, through, max_bytes } => {
                // The batch may contain the requested entries.
                self.flush()?;
                match self.writer.log.plan(from, through, max_bytes) {
                    Some(plan) => enqueue("log reader", &self.reader, ReadJob { purpose, plan })?,
                    // The core has not yet heard of the latest compaction.
                    None => {
                        assert!(
                            from <= self.writer.log.base().index,
                            "only compacted entries can be missing"
                        );
                        self.inbox.report(Input::Fetched { purpose, entries: Vec::new() });
                    }
                }
            }
            LogJob::CloseSegment { through } => {
                self.flush()?;
                self.writer.close_segment(through).map_err(NodeError::storage)?;
            }
            LogJob::Plan { request: LogRequest { from, max_bytes, reply }, through } => {
                let plan = self.writer.log.plan(from, through, max_bytes);
                let _ = reply.send(plan.map_or(LogPlan::Gone, LogPlan::Read));
            }
            LogJob::PlanScrub(reply) => {
                let _ = reply.try_send(self.writer.log.plan_scrub());
            }
            LogJob::RetireSegment { segment, error } => {
                self.flush()?;
                if let Some(input) =
                    self.writer.retire_segment(segment).map_err(NodeError::storage)?
                {
                    tracing::error!(%error, "a log segment is damaged or missing, and a checkpoint will replace it: check the disk");
                    self.counters.log_scrub_errors.inc();
                    self.inbox.report(input);
                }
            }
            LogJob::Compact { through, keep } => {
                self.flush()?;
                self.inbox.complete(self.writer.compact(through, &keep))?;
            }
        }
        Ok(())
    }

    /// Writes and syncs the batch, and releases the messages of the writes that became durable.
    fn flush(&mut self) -> Result<(), NodeError> {
        self.batch = BatchSize::default();
        if !self.writer.has_queued() {
            return Ok(());
        }
        let before = self.writer.log.written_bytes();
        self.writer.write(MAX_WRITES_PER_SYNC).map_err(NodeError::storage)?;
        let start = Instant::now();
        let Synced { through, mut messages, refused } =
            self.writer.sync().map_err(NodeError::storage)?;
        let written = self.writer.log.written_bytes() - before;
        if written > 0 {
            self.counters.fsync.observe(start.elapsed());
            self.counters.log_written_bytes.inc_by(written);
        }
        // Writes that shared the fsync also share one acknowledgement.
        messages.dedup_by(|next, kept| kept.merge(next));
        let mut dropped = Vec::new();
        for envelope in messages {
            let to = envelope.to;
            if self.peers.send(to, &PeerMessage::Raft(envelope)) == Err(SendFailure::Dropped) {
                dropped.push(to);
            }
        }
        dropped.sort_unstable();
        dropped.dedup();
        self.inbox.report(Input::Persisted(through));
        for peer in dropped {
            self.inbox.report(Input::Dropped { peer });
        }
        if let Some(from) = refused {
            tracing::debug!("no disk space for a write");
            self.inbox.report(Input::DiskFull { from });
        }
        Ok(())
    }

    /// Hands a preallocated segment to the log, and requests the next one when it is due.
    fn prepare_next_segment(&mut self) -> Result<(), NodeError> {
        if let Ok(segment) = self.preallocated.try_recv() {
            self.writer.log.set_preallocated(segment);
        }
        self.writer
            .log
            .preallocation_due()
            .map_or(Ok(()), |len| enqueue("prealloc", &self.preallocate, len))
    }
}

/// Reads entries back while the log thread keeps writing.
pub(crate) struct ReaderWorker {
    pub(super) disk: RealDisk,
    pub(super) jobs: mpsc::Receiver<ReadJob>,
    pub(super) inbox: Inbox,
}

impl ReaderWorker {
    /// Runs until the log thread has exited.
    pub(crate) fn run(mut self) -> Result<(), NodeError> {
        while let Some(ReadJob { purpose, plan }) = self.jobs.blocking_recv() {
            self.inbox.report(log::fetch(&self.disk, purpose, &plan).map_err(NodeError::storage)?);
        }
        Ok(())
    }
}

/// Fills the next segment with zeros while the log thread is still writing to the current one.
pub(crate) struct Preallocator {
    pub(super) disk: RealDisk,
    pub(super) jobs: mpsc::Receiver<u64>,
    pub(super) segments: mpsc::Sender<Option<PreallocatedSegment<File>>>,
}

impl Preallocator {
    /// Runs until the log thread has exited.
    pub(crate) fn run(mut self) -> Result<(), NodeError> {
        while let Some(len) = self.jobs.blocking_recv() {
            let segment = log::preallocate(&self.disk, len).map_err(NodeError::storage)?;
            // The log thread may have failed in the meantime.
            let _ = self.segments.blocking_send(segment);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use quorate_raft::config::Config;
    use quorate_raft::entry::Membership;
    use quorate_raft::raft::Raft;
    use quorate_raft::ready::Input;
    use quorate_raft::stored::Stored;
    use quorate_raft::types::NodeId;

    use super::{BatchSize, MAX_BYTES_PER_SYNC};

    #[test]
    fn one_fsync_covers_a_bounded_number_of_bytes() {
        let node = NodeId::new(1);
        let mut raft =
            Raft::new(Config::new(node), Stored::bootstrap(Membership::from_voters([node])));
        raft.step(Input::Campaign);
        let vote = raft.ready().write.expect("the vote is written");
        raft.step(Input::Persisted(vote.number));
        let mut batch = BatchSize::default();
        let command_bytes = 1 << 20;
        while !batch.is_full() {
            let command = Bytes::from(vec![0; command_bytes]);
            raft.step(Input::Propose { ticket: 1, command, timestamp_ms: 0 });
            batch.add(&raft.ready().write.expect("the command is written"));
            assert!(batch.bytes < MAX_BYTES_PER_SYNC + 2 * command_bytes, "{} bytes", batch.bytes);
        }
        assert!(batch.writes > 8, "several writes share one fsync");
    }
}
