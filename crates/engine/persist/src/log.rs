//! The work on the log. Queued writes share one write and one fsync (group commit), and their
//! messages are released only after that fsync.

use std::collections::VecDeque;

use quorate_raft::message::Envelope;
use quorate_raft::ready::Write;
use quorate_raft::types::{EntryId, Index, WriteNumber};
use quorate_replica::effect::FetchPurpose;
use quorate_replica::input::Input;
use quorate_wal::disk::Disk;
use quorate_wal::{Log, LogError, PreallocatedSegment, ReadPlan, WriteRequest};

use crate::Failure;

/// The log, with the writes that are not durable yet.
pub struct LogWriter<D: Disk> {
    /// The log. Write to it only through [`push`](Self::push).
    pub log: Log<D>,
    queued: VecDeque<Write>,
    /// The batch that waits for its fsync.
    written: Vec<Write>,
    /// The first write of that batch for which there was no space.
    refused: Option<WriteNumber>,
    /// Set from a write that found the disk full until the Raft core has heard of it.
    is_full: bool,
}

/// The result of an fsync. Send the messages, and report `Input::Persisted` and then
/// `Input::DiskFull`.
#[derive(Debug)]
pub struct Synced {
    /// All writes up to this one are durable.
    pub through: WriteNumber,
    /// The messages that were waiting for those writes.
    pub messages: Vec<Envelope>,
    /// The first write that was dropped because the disk is full.
    pub refused: Option<WriteNumber>,
}

impl<D: Disk> LogWriter<D> {
    /// Takes over an opened log.
    pub fn new(log: Log<D>) -> LogWriter<D> {
        LogWriter {
            log,
            queued: VecDeque::new(),
            written: Vec::new(),
            refused: None,
            is_full: false,
        }
    }

    /// Queues a write. Drops it and returns false if the core issued it before it heard that the
    /// disk is full, because the core repeats such writes.
    pub fn push(&mut self, write: Write) -> bool {
        self.is_full &= !write.after_disk_full;
        if !self.is_full {
            self.queued.push_back(write);
        }
        !self.is_full
    }

    /// Whether any write waits for [`write`](Self::write).
    pub fn has_queued(&self) -> bool {
        !self.queued.is_empty()
    }

    /// Writes up to `max_writes` queued writes as one batch. [`sync`](Self::sync) must follow.
    ///
    /// A full disk is no error: `sync` reports it.
    pub fn write(&mut self, max_writes: usize) -> Result<(), LogError> {
        assert!(self.written.is_empty(), "one batch is written at a time");
        self.written.extend(self.queued.drain(..self.queued.len().min(max_writes)));
        let batch: Vec<WriteRequest<'_>> = self.written.iter().map(WriteRequest::from).collect();
        let result = self.log.write(&batch);
        let Err(LogError::Full { .. }) = result else { return result };
        // The messages of a refused write would claim that it is durable, so they are dropped too.
        let accepted = self.written.partition_point(|write| write.number <= self.log.written());
        self.refused = Some(self.written[accepted].number);
        self.written.truncate(accepted);
        self.queued.clear();
        self.is_full = true;
        Ok(())
    }

    /// Makes the written batch durable.
    pub fn sync(&mut self) -> Result<Synced, LogError> {
        let durable = self.log.sync()?;
        let messages = self.written.drain(..).flat_map(|write| write.barrier.release(durable));
        let messages = messages.collect();
        Ok(Synced { through: durable.number(), messages, refused: self.refused.take() })
    }

    /// Deletes the segments up to `through`, and the old snapshots that are not in `keep`.
    pub fn compact(&mut self, through: Index, keep: &[EntryId]) -> Result<Input, Failure> {
        let result = self.log.compact(through, keep);
        let input = Input::Compacted { base: self.log.base() };
        match result {
            Ok(_) => Ok(input),
            Err(error) => Err(Failure::if_full("cannot compact the log, will retry", error, input)),
        }
    }

    /// Starts a new segment, so that the entries up to `through` can be deleted. Returns false if the
    /// disk is full, in which case the replica asks again.
    pub fn close_segment(&mut self, through: Index) -> Result<bool, LogError> {
        Ok(unless_full(self.log.close_segment(through))?.is_some())
    }

    /// Asks for the checkpoint that replaces a damaged segment. Returns `None` if a compaction has
    /// removed the segment already.
    pub fn retire_segment(&mut self, segment: u64) -> Result<Option<Input>, LogError> {
        // On a full disk, a checkpoint may still fit and save the entries. The next scrub does the rest.
        let through = unless_full(self.log.retire_segment(segment))?.unwrap_or(Some(Index(0)));
        Ok(through.map(|through| Input::LogDamaged { through }))
    }
}

/// Reads the entries of `plan` back, or none if they have been compacted since it was made.
///
/// Fails if the disk does, or if the entries are damaged.
pub fn fetch<D: Disk>(disk: &D, purpose: FetchPurpose, plan: &ReadPlan) -> Result<Input, LogError> {
    let entries = match plan.read(disk) {
        Err(LogError::Compacted { .. }) => Vec::new(),
        result => result?,
    };
    Ok(Input::Fetched { purpose, entries })
}

/// Prepares the next segment, with a size of `bytes`. Returns `None` if the disk is full.
pub fn preallocate<D: Disk>(
    disk: &D,
    bytes: u64,
) -> Result<Option<PreallocatedSegment<D::File>>, LogError> {
    unless_full(PreallocatedSegment::prepare(disk, bytes))
}

fn unless_full<T>(result: Result<T, LogError>) -> Result<Option<T>, LogError> {
    match result {
        Err(LogError::Full { .. }) => Ok(None),
        result => result.map(Some),
    }
}
