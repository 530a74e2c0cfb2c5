//! The snapshots of a simulated node. The production code writes, checks and installs them.
//!
//! Each step is a separate simulator event: taking a snapshot, writing it, making it durable, reading a chunk for a peer, and storing a received chunk.

use std::io;

use bytes::Bytes;
use quorate_raft::snapshot::SnapshotMeta;
use quorate_raft::types::{EntryId, Index, NodeId, Term};
use quorate_replica::input::{Chunk, Input};
use quorate_wal::{
    IncomingSnapshot, LogError, SnapshotFile, SnapshotOptions, SnapshotReader, SnapshotWriter, incoming,
};

use crate::check::Violation;
use crate::disk::SimDisk;
use crate::node::levels;
use crate::node::process::{NotStarted, Running, Stopped};
use crate::node::storage;
use crate::world::env::Scene;
use crate::world::event::{Event, Work};

impl Running {
    /// The node's snapshot settings: the chunk size, and the highest feature level that its binary can read.
    fn snapshot_options(&self, scene: &Scene) -> SnapshotOptions {
        storage::snapshot_options(
            self.cluster().id,
            &scene.profile.limits,
            levels::max_level(self.life, &scene.profile),
        )
    }

    /// Restores the applier from the newest snapshot, if there is one.
    pub(crate) fn start_from_snapshot(&mut self, scene: &mut Scene) -> Result<(), NotStarted> {
        let options = self.snapshot_options(scene);
        let Some(found) = SnapshotFile::newest(&self.disk, &options).map_err(NotStarted::Disk)? else {
            return Ok(());
        };
        let (name, meta) = (found.name(), found.meta().clone());
        let mut source = Source { reader: found.into_reader(), failed: false };
        if let Err(error) = self.applier.restore(&meta, &mut source) {
            return Err(match source.refusal(self.life.node, &meta, &error) {
                Some(violation) => NotStarted::Broken(violation),
                None => NotStarted::Disk(unreadable(error)),
            });
        }
        let line = scene
            .checks
            .on_restore(self.life.node, meta.last)
            .and_then(|()| self.compare_restored(scene, STARTED));
        line.map_err(NotStarted::Broken)?;
        scene.count("start from a snapshot");
        self.take(scene, Input::SnapshotTaken { name });
        Ok(())
    }

    /// Compares the state with that of the other nodes after the same entries.
    fn compare_restored(&mut self, scene: &mut Scene, when: &'static str) -> Result<(), Violation> {
        scene.checks.replay.on_state(self.life.node, when, &self.applier)?;
        let state = self.applier.state().ledger();
        self.fingerprints_seen = state.fingerprints_len();
        self.observed_seen = state.observed_len();
        if state.last() == EntryId::ZERO {
            return Ok(());
        }
        scene.checks.on_state(self.life.node, state.last().index, state.fingerprint())
    }

    /// The applier takes a snapshot of its state and continues at once. A separate event writes the snapshot.
    pub(crate) fn take_snapshot(&mut self, scene: &mut Scene, term: Term) -> Result<(), Violation> {
        assert!(self.snapshots.taken.is_none(), "one snapshot is taken at a time");
        let (meta, write) = self.applier.snapshot(term);
        scene.checks.on_snapshot(self.life.node, &meta)?;
        // Comparing whole states between nodes is expensive, and some runs take a snapshot after every entry. So compare only at fixed indices.
        if meta.last.index.0.is_multiple_of(COMPARED_EVERY) {
            scene.checks.replay.on_state(self.life.node, "took a snapshot", &self.applier)?;
        }
        scene.line(self.life.node, || format!("takes a snapshot up to {}", meta.last));
        self.snapshots.taken = Some((meta, write));
        let delay = scene.delays.between(10, 5_000);
        scene.after(delay, Event::Work(self.life, Work::SnapshotWrite));
        Ok(())
    }

    /// Writes the snapshot that was taken to a new file. A later event makes it durable.
    pub(crate) fn snapshot_write(&mut self, scene: &mut Scene) -> Stopped {
        let (meta, write) = self.snapshots.taken.take().expect("a snapshot was taken");
        let options = self.snapshot_options(scene);
        let written = SnapshotWriter::begin(self.disk.clone(), options, meta).and_then(|mut writer| {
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
                let delay = 50 + scene.sync_mean_us(self.life.node);
                scene.after(delay, Event::Work(self.life, Work::SnapshotFinish));
                Stopped::No
            }
            Err(error) => self.snapshot_failed(scene, &error),
        }
    }

    /// The snapshot becomes durable.
    pub(crate) fn snapshot_finish(&mut self, scene: &mut Scene) -> Stopped {
        let writer = self.snapshots.written.take().expect("a snapshot was written");
        if scene.is_faulty() && scene.delays.chance(scene.profile.faults.crash_before_sync_per_mille) {
            scene.count("power lost before a snapshot was durable");
            return Stopped::Power;
        }
        match writer.finish() {
            Ok(name) => {
                scene.count("snapshot taken");
                self.take(scene, Input::SnapshotTaken { name });
                Stopped::No
            }
            Err(error) => self.snapshot_failed(scene, &error),
        }
    }

    fn snapshot_failed(&mut self, scene: &mut Scene, error: &LogError) -> Stopped {
        scene.line(self.life.node, || format!("writes no snapshot: {error}"));
        if matches!(error, LogError::Full { .. }) {
            scene.count("no room for a snapshot");
            self.take(scene, Input::SnapshotFailed);
            return Stopped::No;
        }
        Stopped::Disk
    }

    /// Compacts the log up to `through`.
    pub(crate) fn compact(&mut self, scene: &mut Scene, through: Index, keep: &[EntryId]) -> Stopped {
        let before = self.log.base();
        match self.log.compact(through, keep) {
            Ok(base) => {
                if base != before {
                    scene.count("log compacted");
                    scene.line(self.life.node, || format!("compacts its log up to {base}"));
                }
                self.take(scene, Input::Compacted { base });
                Stopped::No
            }
            Err(LogError::Full { .. }) => {
                scene.count("no room to cut the log");
                self.take(scene, Input::Compacted { base: before });
                Stopped::No
            }
            Err(error) => self.stops(scene, &error),
        }
    }

    /// Replaces the applier's state by the state in a received snapshot.
    pub(crate) fn restore(&mut self, scene: &mut Scene, last: EntryId) -> Result<Stopped, Violation> {
        let options = self.snapshot_options(scene);
        let found = match SnapshotFile::open(&self.disk, &options, last) {
            Ok(found) => found.expect("a snapshot that was installed is there until a newer one is taken"),
            Err(error) => return Ok(self.stops(scene, &error)),
        };
        let meta = found.meta().clone();
        let mut source = Source { reader: found.into_reader(), failed: false };
        if let Err(error) = self.applier.restore(&meta, &mut source) {
            return match source.refusal(self.life.node, &meta, &error) {
                Some(violation) => Err(violation),
                None => Ok(self.stops(scene, &unreadable(error))),
            };
        }
        scene.count("snapshot installed");
        scene.line(self.life.node, || format!("goes on from the snapshot up to {last}"));
        scene.checks.on_restore(self.life.node, last)?;
        self.compare_restored(scene, INSTALLED)?;
        self.take(scene, self.applier.restored());
        Ok(Stopped::No)
    }

    /// Reads one chunk of a snapshot for a peer.
    pub(crate) fn read_chunk(&mut self, scene: &mut Scene, to: NodeId, last: EntryId, chunk: u64) -> Stopped {
        let options = self.snapshot_options(scene);
        let read = SnapshotFile::open(&self.disk, &options, last).and_then(|file| {
            let Some(file) = file else { return Ok(Chunk::Gone) };
            let name = file.name();
            Ok(file.chunk(chunk)?.map_or(Chunk::Gone, |bytes| Chunk::Found { name, chunk, bytes }))
        });
        let found = match read {
            Ok(found) => found,
            Err(LogError::Corrupt { .. }) => {
                scene.count("damaged chunk of a snapshot not given to a peer");
                Chunk::Damaged
            }
            Err(error) => return self.stops(scene, &error),
        };
        self.take(scene, Input::ChunkRead { to, last, found });
        Stopped::No
    }

    /// Queues a received snapshot chunk for storing. `None` discards the chunks stored so far.
    pub(crate) fn store_chunk(&mut self, scene: &mut Scene, chunk: Option<(u64, Bytes)>) {
        self.snapshots.to_store.push_back(chunk);
        self.wake_store(scene);
    }

    fn wake_store(&mut self, scene: &mut Scene) {
        if !self.snapshots.storing && !self.snapshots.to_store.is_empty() {
            self.snapshots.storing = true;
            let delay = scene.delays.between(5, 200);
            scene.after(delay, Event::Work(self.life, Work::StoreChunk));
        }
    }

    /// Stores the next queued chunk of an incoming snapshot.
    pub(crate) fn store_next(&mut self, scene: &mut Scene) -> Stopped {
        self.snapshots.storing = false;
        let stored = match self.snapshots.to_store.pop_front() {
            Some(Some((chunk, bytes))) => self.store(scene, chunk, &bytes).map(Some),
            Some(None) => {
                self.snapshots.incoming = None;
                incoming::remove(&self.disk).map(|()| None)
            }
            None => Ok(None),
        };
        self.wake_store(scene);
        match stored {
            Ok(input) => {
                if let Some(input) = input {
                    self.take(scene, input);
                }
                Stopped::No
            }
            Err(LogError::Corrupt { .. }) => {
                scene.count("fetched snapshot was not what it promised");
                self.take(scene, Input::ChunkInvalid);
                Stopped::No
            }
            Err(LogError::Full { .. }) => {
                scene.count("no room for a chunk of a snapshot");
                self.snapshots.incoming = None;
                self.take(scene, Input::ChunkDiskFull);
                Stopped::No
            }
            Err(LogError::LevelTooNew(too_new)) => {
                scene.mark(self.life.node, || format!("does not fetch the snapshot: {too_new}"));
                scene.count("feature level: an older binary did not fetch a snapshot");
                Stopped::Level
            }
            Err(error) => self.stops(scene, &error),
        }
    }

    fn store(&mut self, scene: &mut Scene, chunk: u64, bytes: &Bytes) -> Result<Input, LogError> {
        if chunk == 0 {
            let options = self.snapshot_options(scene);
            let begun = IncomingSnapshot::begin(&self.disk, options, bytes)?;
            if begun.next() > 1 {
                scene.count("fetch of a snapshot resumed");
            }
            self.snapshots.incoming = Some(begun);
        } else {
            let Some(arriving) = &mut self.snapshots.incoming else { return Ok(Input::ChunkInvalid) };
            if !arriving.take(chunk, bytes)? {
                return Ok(Input::ChunkInvalid);
            }
        }
        let arriving = self.snapshots.incoming.take().expect("a chunk belongs to a snapshot that has begun");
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
    fn stops(&self, scene: &mut Scene, error: &LogError) -> Stopped {
        scene.line(self.life.node, || format!("stops: {error}"));
        Stopped::Disk
    }
}

/// Labels for failure messages: the occasion on which a node's whole state was compared.
const STARTED: &str = "started from a snapshot";
const INSTALLED: &str = "installed a snapshot";

/// When a snapshot's last index is a multiple of this number, the simulator compares the node's whole state with other nodes' states at that index.
const COMPARED_EVERY: u64 = 16;

/// A snapshot reader that records whether a read from the disk failed.
struct Source {
    reader: SnapshotReader<SimDisk>,
    failed: bool,
}

impl Source {
    /// The violation to report after a failed restore; `None` if a disk error caused the failure.
    fn refusal(&self, node: NodeId, meta: &SnapshotMeta, error: &io::Error) -> Option<Violation> {
        let what = format!("{node} does not take the one up to {}: {error}", meta.last);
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
    if source.kind() == io::ErrorKind::InvalidData || source.kind() == io::ErrorKind::UnexpectedEof {
        return LogError::Corrupt { file: "snapshot".to_owned(), offset: 0, reason: source.to_string() };
    }
    LogError::Io { action: "cannot read or write", file: "snapshot".to_owned(), source }
}
