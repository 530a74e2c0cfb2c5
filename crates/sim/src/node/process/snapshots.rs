//! The snapshots of a simulated node. The production code writes, checks and installs them.
//!
//! Each step is a separate simulator event: taking a snapshot, writing it, making it durable,
//! reading a chunk for a peer, and storing a received chunk.

use std::io;

use bytes::Bytes;
use quorate_raft::snapshot::SnapshotMeta;
use quorate_raft::types::{EntryId, Index, NodeId, Term};
use quorate_replica::input::{Chunk, Input};
use quorate_wal::{
    IncomingSnapshot, LogError, SnapshotFile, SnapshotOptions, SnapshotReader, SnapshotWriter,
    incoming,
};

use crate::check::Violation;
use crate::disk::SimDisk;
use crate::node::levels;
use crate::node::process::{Process, StartError, Stopped};
use crate::node::storage;
use crate::world::env::Env;
use crate::world::event::{Event, Work};

impl Process {
    /// The node's snapshot settings: the chunk size, and the highest feature level that its binary
    /// can read.
    fn snapshot_options(&self, env: &Env) -> SnapshotOptions {
        storage::snapshot_options(
            self.cluster().id,
            &env.profile.limits,
            levels::max_level(self.pid, &env.profile),
        )
    }

    /// Restores the applier from the newest snapshot, if there is one.
    pub(crate) fn start_from_snapshot(&mut self, env: &mut Env) -> Result<(), StartError> {
        let options = self.snapshot_options(env);
        let Some(found) = SnapshotFile::newest(&self.disk, &options).map_err(StartError::Disk)?
        else {
            return Ok(());
        };
        let (name, meta) = (found.name(), found.meta().clone());
        let mut source = Source { reader: found.into_reader(), failed: false };
        if let Err(error) = self.applier.restore(&meta, &mut source) {
            return Err(match source.refusal(self.pid.node, &meta, &error) {
                Some(violation) => StartError::Violation(violation),
                None => StartError::Disk(unreadable(error)),
            });
        }
        let line = env
            .checks
            .on_restore(self.pid.node, meta.last)
            .and_then(|()| self.compare_restored(env, STARTED));
        line.map_err(StartError::Violation)?;
        env.count("start from a snapshot");
        self.enqueue(env, Input::SnapshotTaken { name });
        Ok(())
    }

    /// Compares the state with that of the other nodes after the same entries.
    fn compare_restored(&mut self, env: &mut Env, when: &'static str) -> Result<(), Violation> {
        env.checks.replay.on_state(self.pid.node, when, &self.applier)?;
        let state = self.applier.state().ledger();
        self.fingerprints_seen = state.fingerprints_len();
        if state.last() == EntryId::ZERO {
            return Ok(());
        }
        env.checks.on_state(self.pid.node, state.last().index, state.fingerprint())
    }

    /// The applier takes a snapshot of its state and continues at once. A separate event writes the
    /// snapshot.
    pub(crate) fn take_snapshot(&mut self, env: &mut Env, term: Term) -> Result<(), Violation> {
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

    /// Writes the snapshot that was taken to a new file. A later event makes it durable.
    pub(crate) fn snapshot_write(&mut self, env: &mut Env) -> Stopped {
        let (meta, write) = self.snapshots.taken.take().expect("a snapshot was taken");
        let options = self.snapshot_options(env);
        let written =
            SnapshotWriter::begin(self.disk.clone(), options, meta).and_then(|mut writer| {
                match write(&mut writer) {
                    Ok(()) => Ok(writer),
                    Err(error) => {
                        let error = writer.failure(error);
                        writer.discard()?;
                        Err(error)
                    }
                }
            });
        match written {
            Ok(writer) => {
                self.snapshots.written = Some(writer);
                let delay = 50 + env.sync_mean_us(self.pid.node);
                env.after(delay, Event::Work(self.pid, Work::SnapshotFinish));
                Stopped::No
            }
            Err(error) => self.snapshot_failed(env, &error),
        }
    }

    /// The snapshot becomes durable.
    pub(crate) fn snapshot_finish(&mut self, env: &mut Env) -> Stopped {
        let writer = self.snapshots.written.take().expect("a snapshot was written");
        if env.is_faulty() && env.delays.chance(env.profile.faults.crash_before_sync_per_mille) {
            env.count("power lost before a snapshot was durable");
            return Stopped::Power;
        }
        match writer.finish() {
            Ok(name) => {
                env.count("snapshot taken");
                self.enqueue(env, Input::SnapshotTaken { name });
                Stopped::No
            }
            Err(error) => self.snapshot_failed(env, &error),
        }
    }

    fn snapshot_failed(&mut self, env: &mut Env, error: &LogError) -> Stopped {
        env.log(self.pid.node, || format!("writes no snapshot: {error}"));
        if matches!(error, LogError::Full { .. }) {
            env.count("no space for a snapshot");
            self.enqueue(env, Input::SnapshotFailed);
            return Stopped::No;
        }
        Stopped::Disk
    }

    /// Compacts the log up to `through`.
    pub(crate) fn compact(&mut self, env: &mut Env, through: Index, keep: &[EntryId]) -> Stopped {
        let before = self.log.base();
        match self.log.compact(through, keep) {
            Ok(base) => {
                if base != before {
                    env.count("log compacted");
                    env.log(self.pid.node, || format!("compacts its log up to {base}"));
                }
                self.enqueue(env, Input::Compacted { base });
                Stopped::No
            }
            Err(LogError::Full { .. }) => {
                env.count("no space to compact the log");
                self.enqueue(env, Input::Compacted { base: before });
                Stopped::No
            }
            Err(error) => self.stops(env, &error),
        }
    }

    /// Replaces the applier's state by the state in a received snapshot.
    pub(crate) fn restore(&mut self, env: &mut Env, last: EntryId) -> Result<Stopped, Violation> {
        let options = self.snapshot_options(env);
        let found = match SnapshotFile::open(&self.disk, &options, last) {
            Ok(found) => {
                found.expect("a snapshot that was installed is there until a newer one is taken")
            }
            Err(error) => return Ok(self.stops(env, &error)),
        };
        let meta = found.meta().clone();
        let mut source = Source { reader: found.into_reader(), failed: false };
        if let Err(error) = self.applier.restore(&meta, &mut source) {
            return match source.refusal(self.pid.node, &meta, &error) {
                Some(violation) => Err(violation),
                None => Ok(self.stops(env, &unreadable(error))),
            };
        }
        env.count("snapshot installed");
        env.log(self.pid.node, || format!("restores the snapshot up to {last}"));
        env.checks.on_restore(self.pid.node, last)?;
        self.compare_restored(env, INSTALLED)?;
        self.enqueue(env, self.applier.restored());
        Ok(Stopped::No)
    }

    /// Reads one chunk of a snapshot for a peer.
    pub(crate) fn read_chunk(
        &mut self,
        env: &mut Env,
        to: NodeId,
        last: EntryId,
        chunk: u64,
    ) -> Stopped {
        let options = self.snapshot_options(env);
        let read = SnapshotFile::open(&self.disk, &options, last).and_then(|file| {
            let Some(file) = file else { return Ok(Chunk::Gone) };
            let name = file.name();
            Ok(file.chunk(chunk)?.map_or(Chunk::Gone, |bytes| Chunk::Found { name, chunk, bytes }))
        });
        let found = match read {
            Ok(found) => found,
            Err(LogError::Corrupt { .. }) => {
                env.count("damaged snapshot chunk withheld");
                Chunk::Damaged
            }
            Err(error) => return self.stops(env, &error),
        };
        self.enqueue(env, Input::ChunkRead { to, last, found });
        Stopped::No
    }

    /// Queues a received snapshot chunk for storing. `None` discards the chunks stored so far.
    pub(crate) fn store_chunk(&mut self, env: &mut Env, chunk: Option<(u64, Bytes)>) {
        self.snapshots.to_store.push_back(chunk);
        self.wake_store(env);
    }

    fn wake_store(&mut self, env: &mut Env) {
        if !self.snapshots.storing && !self.snapshots.to_store.is_empty() {
            self.snapshots.storing = true;
            let delay = env.delays.between(5, 200);
            env.after(delay, Event::Work(self.pid, Work::StoreChunk));
        }
    }

    /// Stores the next queued chunk of an incoming snapshot.
    pub(crate) fn store_next(&mut self, env: &mut Env) -> Stopped {
        self.snapshots.storing = false;
        let stored = match self.snapshots.to_store.pop_front() {
            Some(Some((chunk, bytes))) => self.store(env, chunk, &bytes).map(Some),
            Some(None) => {
                self.snapshots.incoming = None;
                incoming::remove(&self.disk).map(|()| None)
            }
            None => Ok(None),
        };
        self.wake_store(env);
        match stored {
            Ok(input) => {
                if let Some(input) = input {
                    self.enqueue(env, input);
                }
                Stopped::No
            }
            Err(LogError::Corrupt { .. }) => {
                env.count("fetched snapshot failed validation");
                self.enqueue(env, Input::ChunkInvalid);
                Stopped::No
            }
            Err(LogError::Full { .. }) => {
                env.count("no space for a chunk of a snapshot");
                self.snapshots.incoming = None;
                self.enqueue(env, Input::ChunkDiskFull);
                Stopped::No
            }
            Err(LogError::LevelTooNew(too_new)) => {
                env.log_node(self.pid.node, || format!("does not fetch the snapshot: {too_new}"));
                env.count("feature level: an older binary did not fetch a snapshot");
                Stopped::Level
            }
            Err(error) => self.stops(env, &error),
        }
    }

    fn store(&mut self, env: &mut Env, chunk: u64, bytes: &Bytes) -> Result<Input, LogError> {
        if chunk == 0 {
            let options = self.snapshot_options(env);
            let begun = IncomingSnapshot::begin(&self.disk, options, bytes)?;
            if begun.next() > 1 {
                env.count("fetch of a snapshot resumed");
            }
            self.snapshots.incoming = Some(begun);
        } else {
            let Some(arriving) = &mut self.snapshots.incoming else {
                return Ok(Input::ChunkInvalid);
            };
            if !arriving.take(chunk, bytes)? {
                return Ok(Input::ChunkInvalid);
            }
        }
        let arriving =
            self.snapshots.incoming.take().expect("a chunk belongs to a snapshot that has begun");
        let (name, next, chunks) = (arriving.name(), arriving.next(), arriving.chunks());
        let whole = if next == chunks {
            Some(arriving.finish()?)
        } else {
            self.snapshots.incoming = Some(arriving);
            None
        };
        Ok(Input::ChunkStored { name, next, chunks, meta: whole })
    }

    /// The disk failed: the node stops.
    fn stops(&self, env: &mut Env, error: &LogError) -> Stopped {
        env.log(self.pid.node, || format!("stops: {error}"));
        Stopped::Disk
    }
}

/// Labels for failure messages: the occasion on which a node's whole state was compared.
const STARTED: &str = "started from a snapshot";
const INSTALLED: &str = "installed a snapshot";

/// When a snapshot's last index is a multiple of this number, the simulator compares the node's
/// whole state with other nodes' states at that index.
const COMPARED_EVERY: u64 = 16;

/// A snapshot reader that records whether a read from the disk failed.
struct Source {
    reader: SnapshotReader<SimDisk>,
    failed: bool,
}

impl Source {
    /// The violation to report after a failed restore; `None` if a disk error caused the failure.
    fn refusal(&self, node: NodeId, meta: &SnapshotMeta, error: &io::Error) -> Option<Violation> {
        let what = format!("{node} cannot restore the snapshot up to {}: {error}", meta.last);
        (!self.failed).then(|| Violation::safety("a snapshot can be restored", what))
    }
}

impl io::Read for Source {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.reader.read(buffer).inspect_err(|_| self.failed = true)
    }
}

/// Converts an I/O error of a snapshot stream into a `LogError`.
fn unreadable(source: io::Error) -> LogError {
    if source.kind() == io::ErrorKind::InvalidData || source.kind() == io::ErrorKind::UnexpectedEof
    {
        return LogError::Corrupt {
            file: "snapshot".to_owned(),
            offset: 0,
            reason: source.to_string(),
        };
    }
    LogError::Io { action: "cannot read or write", file: "snapshot".to_owned(), source }
}
