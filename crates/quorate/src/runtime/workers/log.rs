//! The threads of a node that may block: the log thread (writes and fsyncs), the reader thread (reads entries back), the spare thread (prepares the
//! file of the next segment), and the applier thread. Each takes jobs from its own bounded queue and reports to the inbox of the loop.

use std::any::Any;
use std::fs::File;
use std::sync::Arc;
use std::time::Instant;

use quorate_raft::entry::Entry;
use quorate_raft::ready::Write;
use quorate_raft::types::{EntryId, Index, Term};
use quorate_replica::apply::Applier;
use quorate_replica::effect::{ApplyBatch, FetchPurpose, ProposalResponse};
use quorate_replica::input::{Input, Ticket};
use quorate_replica::state_machine::StateMachine;
use quorate_replica::wire::PeerMessage;
use quorate_wal::{
    Log, LogError, PreallocatedSegment, ReadPlan, RealDisk, SnapshotFile, SnapshotOptions, WriteRequest,
};
use tokio::sync::{mpsc, oneshot};

use crate::error::{NodeError, failed, not_restored};
use crate::net::peers::{Peers, Unsent};
use crate::runtime::clock::Clock;
use crate::runtime::event::{AppliedPosition, Mail, ReadMail, report};
use crate::runtime::workers::snapshot::WriteJob;
use crate::telemetry::metrics::Metrics;

/// A job for the log thread.
pub(crate) enum LogJob {
    /// Persist a write, then send the messages that wait for it to be durable.
    Write(Write),
    /// Read entries back, without delaying later writes.
    Fetch { purpose: FetchPurpose, from: Index, through: Index, max_bytes: usize },
    /// Delete the log entries and the older snapshots that a new snapshot has made unnecessary.
    Compact { through: Index, keep: Vec<EntryId> },
}

/// A job for the reader thread.
pub(crate) struct ReadJob {
    purpose: FetchPurpose,
    plan: ReadPlan,
}

/// A job for the applier thread.
pub(crate) enum ApplierJob {
    /// Apply a batch of committed entries, and answer the callers that wait for them.
    Apply { batch: ApplyBatch, callers: Vec<(Ticket, oneshot::Sender<ProposalResponse>)> },
    /// Run a read on the current state.
    Read {
        read: ReadMail,
        /// The leader's time for a linearizable read, in milliseconds since 1970; 0 for a stale read.
        time_ms: u64,
    },
    /// Take a snapshot of the current state. Another thread writes it.
    TakeSnapshot { term: Term },
    /// Replace the state by the snapshot that ends with this entry.
    Restore { last: EntryId },
}

/// How many jobs may wait for the log thread. The limits of the protocol keep the queue much shorter. A full queue
/// means that the disk has not answered for minutes, and the node stops.
pub(crate) const MAX_LOG_QUEUE_LEN: usize = 65_536;
/// How many jobs may wait for the applier thread. The replica queues only a few batches of entries at a time, and reads may
/// fill at most half of the queue.
pub(crate) const MAX_APPLIER_QUEUE_LEN: usize = 65_536;
/// How many reads of the log may wait. The core requests at most one for each peer and one for the applier.
pub(crate) const MAX_READER_QUEUE_LEN: usize = 256;
/// The largest number of writes for one fsync.
const MAX_WRITES_PER_SYNC: usize = 1_024;
/// The log thread stops adding writes to one fsync when their entries reach this many bytes; the last write may exceed the
/// limit. Larger batches are not faster, and a batch above the maximum segment size could not be read back.
const MAX_BYTES_PER_SYNC: usize = 16 << 20;

/// The writes for the next fsync.
#[derive(Default)]
struct Gathered {
    writes: Vec<Write>,
    /// The size of the entries in `writes`, in bytes.
    bytes: usize,
}

impl Gathered {
    fn push(&mut self, write: Write) {
        self.bytes += write.repaired.iter().chain(&write.entries).map(Entry::encoded_len).sum::<usize>();
        self.writes.push(write);
    }

    fn is_full(&self) -> bool {
        self.writes.len() >= MAX_WRITES_PER_SYNC || self.bytes >= MAX_BYTES_PER_SYNC
    }
}

/// The log thread: joins all waiting writes into one write and one fsync, and then sends their messages.
pub(crate) struct LogWorker {
    pub(crate) log: Log<RealDisk>,
    pub(crate) jobs: mpsc::Receiver<LogJob>,
    pub(crate) reader: mpsc::Sender<ReadJob>,
    /// Sends requests to the thread that prepares empty files for the next log segments (`SpareWorker`). Each request is the length of the file.
    pub(crate) spare_jobs: mpsc::Sender<u64>,
    /// Receives empty files for the next log segments from the thread that prepares them (`SpareWorker`). `None` means that the disk had no space for the file.
    pub(crate) spares: mpsc::Receiver<Option<PreallocatedSegment<File>>>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) inbox: mpsc::Sender<Mail>,
    pub(crate) metrics: Arc<Metrics>,
    /// Whether writes are being dropped: an earlier write found the disk full, and the Raft core does not know that yet.
    pub(crate) refuses: bool,
}

impl LogWorker {
    /// The body of the log thread. Runs the queued jobs until the node's main loop has ended and the queue is empty.
    pub(crate) fn run(mut self) -> Result<(), NodeError> {
        let mut gathered = Gathered::default();
        while let Some(job) = self.jobs.blocking_recv() {
            let mut next = Some(job);
            while let Some(job) = next {
                match job {
                    LogJob::Write(write) => {
                        self.refuses &= !write.after_disk_full;
                        // The core sent this write before it learned that the disk is full. It will send the write
                        // again.
                        if !self.refuses {
                            gathered.push(write);
                        }
                    }
                    LogJob::Fetch { purpose, from, through, max_bytes } => {
                        // Persist the gathered writes first, because they may contain the entries to fetch.
                        self.write(std::mem::take(&mut gathered))?;
                        self.plan(purpose, from, through, max_bytes)?;
                    }
                    LogJob::Compact { through, keep } => {
                        self.write(std::mem::take(&mut gathered))?;
                        match self.log.compact(through, &keep) {
                            Err(error @ LogError::Full { .. }) => {
                                tracing::warn!(%error, "the log was not compacted, retrying later");
                            }
                            compacted => drop(compacted.map_err(failed)?),
                        }
                        let base = self.log.base();
                        report(&self.inbox, Mail::Done(Input::Compacted { base }));
                    }
                }
                next = if gathered.is_full() { None } else { self.jobs.try_recv().ok() };
            }
            self.write(std::mem::take(&mut gathered))?;
            self.prepare_next_segment()?;
        }
        // Stop the thread that prepares segment files (`SpareWorker`), and wait for it. It must end before the lock of the data directory is released.
        drop(self.spare_jobs);
        while self.spares.blocking_recv().is_some() {}
        // If closing the log fails, the only consequence is that the next start cannot prove where the log ended.
        if let Err(error) = self.log.close() {
            tracing::warn!(%error, "cannot write the file CLOSED");
        }
        Ok(())
    }

    fn write(&mut self, gathered: Gathered) -> Result<(), NodeError> {
        let writes = gathered.writes;
        if writes.is_empty() {
            return Ok(());
        }
        let contents: Vec<WriteRequest<'_>> = writes.iter().map(WriteRequest::from).collect();
        let before = self.log.written_bytes();
        let full = match self.log.write(&contents) {
            Err(error @ LogError::Full { .. }) => Some(error),
            written => written.map(|()| None).map_err(failed)?,
        };
        let begin = Instant::now();
        let durable = self.log.sync().map_err(failed)?;
        let written = self.log.written_bytes() - before;
        if written > 0 {
            self.metrics.fsync.observe(begin.elapsed());
            Metrics::add(&self.metrics.log_written_bytes, written);
        }
        let mut released = Vec::new();
        let mut refused = None;
        for write in writes {
            if write.number > durable.number() {
                // This write did not become durable. Drop its messages, because they would tell peers that it did.
                refused.get_or_insert(write.number);
                continue;
            }
            released.extend(write.barrier.release(durable));
        }
        // Writes that shared the fsync also share one acknowledgement.
        released.dedup_by(|next, kept| kept.merge(next));
        let mut lost = Vec::new();
        for envelope in released {
            let to = envelope.to;
            if self.peers.send(to, &PeerMessage::Raft(envelope)) == Err(Unsent::Dropped) {
                lost.push(to);
            }
        }
        lost.sort_unstable();
        lost.dedup();
        report(&self.inbox, Mail::Done(Input::Persisted(durable.number())));
        for peer in lost {
            report(&self.inbox, Mail::Done(Input::Dropped { peer }));
        }
        assert!(full.is_some() == refused.is_some(), "a write is refused for want of room only");
        if let (Some(error), Some(from)) = (full, refused) {
            tracing::debug!(%error, "the disk has no space for a write");
            self.refuses = true;
            report(&self.inbox, Mail::Done(Input::DiskFull { from }));
        }
        Ok(())
    }

    /// A background thread (`SpareWorker`) prepares empty files for the next log segments. This method passes a finished file to the log, and
    /// requests another file if the log needs one.
    fn prepare_next_segment(&mut self) -> Result<(), NodeError> {
        if let Ok(spare) = self.spares.try_recv() {
            self.log.set_preallocated(spare);
        }
        match self.log.preallocation_due() {
            Some(len) => self.spare_jobs.try_send(len).map_err(|_| NodeError::Ended { part: "spare" }),
            None => Ok(()),
        }
    }

    fn plan(
        &self,
        purpose: FetchPurpose,
        from: Index,
        through: Index,
        max_bytes: usize,
    ) -> Result<(), NodeError> {
        // A requested entry can be missing only if it was just compacted, and the Raft core has not yet received the report
        // of that compaction. All other entries that the core can request have already been written by this thread.
        let Some(plan) = self.log.plan(from, through, max_bytes) else {
            assert!(from <= self.log.base().index, "an entry that is asked for is in the log");
            report(&self.inbox, Mail::Done(Input::Fetched { purpose, entries: Vec::new() }));
            return Ok(());
        };
        self.reader.try_send(ReadJob { purpose, plan }).map_err(|_| NodeError::Ended { part: "log reader" })
    }
}

/// The reader thread: reads entries back while the log thread continues to write.
pub(crate) struct ReaderWorker {
    pub(crate) disk: RealDisk,
    pub(crate) jobs: mpsc::Receiver<ReadJob>,
    pub(crate) inbox: mpsc::Sender<Mail>,
}

impl ReaderWorker {
    /// Runs until the log thread has ended.
    pub(crate) fn run(mut self) -> Result<(), NodeError> {
        while let Some(ReadJob { purpose, plan }) = self.jobs.blocking_recv() {
            let entries = match plan.read(&self.disk) {
                Err(LogError::Compacted { .. }) => Vec::new(),
                // The log was damaged while the node ran. Stop the node: the next start checks the whole log and finds any other damage too.
                Err(error @ LogError::Corrupt { .. }) => {
                    let advice = "start the node again: it will fetch the lost data from its peers";
                    return Err(NodeError::Disk(format!("{error}; {advice}")));
                }
                read => read.map_err(failed)?,
            };
            report(&self.inbox, Mail::Done(Input::Fetched { purpose, entries }));
        }
        Ok(())
    }
}

/// The thread that prepares the next log segment. It creates a file full of zeros while the log thread still writes to the current segment.
pub(crate) struct SpareWorker {
    pub(crate) disk: RealDisk,
    pub(crate) jobs: mpsc::Receiver<u64>,
    pub(crate) spares: mpsc::Sender<Option<PreallocatedSegment<File>>>,
}

impl SpareWorker {
    /// Runs until the log thread has ended.
    pub(crate) fn run(mut self) -> Result<(), NodeError> {
        while let Some(len) = self.jobs.blocking_recv() {
            let spare = match PreallocatedSegment::prepare(&self.disk, len) {
                Err(LogError::Full { .. }) => None,
                prepared => Some(prepared.map_err(failed)?),
            };
            // Ignore a send error: the log thread may already have stopped after a failure.
            let _ = self.spares.blocking_send(spare);
        }
        Ok(())
    }
}

/// Runs a read on the applied state.
pub(crate) fn serve_read<S: StateMachine>(applier: &Applier<S>, read: ReadMail, time_ms: u64) {
    let position =
        AppliedPosition { applied: applier.applied(), timestamp_ms: applier.read_time_ms(time_ms) };
    read.run(applier.state() as &dyn Any, position);
}

/// The applier thread.
pub(crate) struct ApplierWorker<S: StateMachine> {
    pub(crate) applier: Applier<S>,
    pub(crate) jobs: mpsc::Receiver<ApplierJob>,
    pub(crate) inbox: mpsc::Sender<Mail>,
    pub(crate) clock: Clock,
    pub(crate) disk: RealDisk,
    pub(crate) options: SnapshotOptions,
    pub(crate) writer: mpsc::Sender<WriteJob>,
    pub(crate) metrics: Arc<Metrics>,
}

impl<S: StateMachine> ApplierWorker<S> {
    /// Runs the applier thread until the node's main loop has ended and all queued jobs are done.
    pub(crate) fn run(mut self) -> Result<(), NodeError> {
        while let Some(job) = self.jobs.blocking_recv() {
            match job {
                ApplierJob::Apply { batch, callers } => {
                    let applied = self.applier.apply(batch);
                    if let Some(too_new) = applied.too_new {
                        return Err(NodeError::TooNew(too_new.to_string()));
                    }
                    let now_us = self.clock.monotonic_us();
                    assert_eq!(
                        applied.responses.len(),
                        callers.len(),
                        "each local caller of a batch gets one answer"
                    );
                    for (answer, (ticket, caller)) in applied.responses.into_iter().zip(callers) {
                        assert_eq!(answer.ticket, ticket, "answers come in the order of the entries");
                        // Ignore a send error: the caller may have stopped waiting.
                        let _ = caller.send(answer.finish(now_us));
                    }
                    self.metrics.set_state_checksum(self.applier.applied(), self.applier.state_hash());
                    report(&self.inbox, Mail::Done(applied.report));
                }
                ApplierJob::TakeSnapshot { term } => {
                    let begin = Instant::now();
                    let (meta, write) = self.applier.snapshot(term);
                    // The applier cannot apply commands while it copies the state for a snapshot. Measure this pause.
                    let stood = begin.elapsed();
                    self.metrics.snapshot_pause.observe(stood);
                    let stood_us = u64::try_from(stood.as_micros()).unwrap_or(u64::MAX);
                    tracing::info!(last = %meta.last, stood_us, "takes a snapshot");
                    let sent = self.writer.try_send(WriteJob { meta, write });
                    sent.map_err(|_| NodeError::Ended { part: "snapshots" })?;
                }
                ApplierJob::Restore { last } => self.restore(last)?,
                ApplierJob::Read { read, time_ms } => serve_read(&self.applier, read, time_ms),
            }
        }
        Ok(())
    }

    /// Replaces the state by a snapshot from a peer.
    fn restore(&mut self, last: EntryId) -> Result<(), NodeError> {
        let found = SnapshotFile::open(&self.disk, &self.options, last).map_err(failed)?;
        let found = found.expect("a snapshot that was installed is there until a newer one is taken");
        let meta = found.meta().clone();
        let restored = self.applier.restore(&meta, &mut found.into_reader());
        restored.map_err(|error| {
            if error.kind() == std::io::ErrorKind::Unsupported {
                return NodeError::TooNew(error.to_string());
            }
            let error = not_restored(last, &error);
            if matches!(error, LogError::StateUnreadable { .. }) {
                return NodeError::Restore(error.to_string());
            }
            failed(error)
        })?;
        tracing::info!(last = %last, "restored a peer's snapshot");
        self.metrics.set_state_checksum(self.applier.applied(), self.applier.state_hash());
        report(&self.inbox, Mail::Done(self.applier.restored()));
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

    use super::{Gathered, MAX_BYTES_PER_SYNC};

    #[test]
    fn one_fsync_covers_a_bounded_number_of_bytes() {
        let alone = NodeId::new(1);
        let mut raft = Raft::new(Config::new(alone), Stored::bootstrap(Membership::from_voters([alone])));
        raft.step(Input::Campaign);
        let vote = raft.ready().write.expect("the own vote is written");
        raft.step(Input::Persisted(vote.number));
        let (mut gathered, command_bytes) = (Gathered::default(), 1 << 20);
        while !gathered.is_full() {
            let command = Bytes::from(vec![0; command_bytes]);
            raft.step(Input::Propose { ticket: 1, command, timestamp_ms: 0 });
            gathered.push(raft.ready().write.expect("the command is written"));
            assert!(gathered.bytes < MAX_BYTES_PER_SYNC + 2 * command_bytes, "{} bytes", gathered.bytes);
        }
        assert!(gathered.writes.len() > 8, "several writes share one fsync");
    }
}
