//! The snapshots of a simulated node. The production code writes, checks and installs them.
//!
//! Each step is a separate simulator event: taking a snapshot, writing it, making it durable,
//! reading a chunk for a peer, and storing a received chunk.

use std::io;

use bytes::Bytes;
use quorate_raft::types::{EntryId, Index, NodeId, Term};
use quorate_replica::input::{Chunk, Input};
use quorate_replica::state_machine::{FileInfo, Files};
use quorate_wal::{
    IncomingSnapshot, LogError, SnapshotFile, SnapshotOptions, SnapshotReader, SnapshotWriter,
    incoming, read_verified,
};

use crate::check::Violation;
use crate::disk::SimDisk;
use crate::node::levels;
use crate::node::process::checkpoints::{is_unlucky, store_error};
use crate::node::process::{Process, StartError, Stopped};
use crate::node::storage;
use crate::world::env::Env;
use crate::world::event::{Event, Work};

/// The jobs that the runtime's chunk thread carries out in order.
pub(super) enum ChunkJob {
    Store {
        chunk: u64,
        bytes: Bytes,
    },
    /// Delete the chunks stored so far.
    Discard,
    Export,
    Remove {
        last: EntryId,
    },
}

impl Process {
    /// The node's snapshot settings: the chunk size, and the highest feature level that its binary
    /// can read.
    pub(super) fn snapshot_options(&self, env: &Env) -> SnapshotOptions {
        storage::snapshot_options(
            self.cluster().id,
            &env.profile.limits,
            levels::max_level(self.pid, &env.profile, self.stage),
        )
    }

    /// Brings the applier to the state with which the log continues. `resumes`: the store holds
    /// that state.
    pub(crate) fn load_state(&mut self, env: &mut Env, resumes: bool) -> Result<(), StartError> {
        let last = self.raft().snapshot();
        let on_disk = self.raft().takes_checkpoints();
        if self.raft().status().snapshot_lost || last == EntryId::ZERO && !on_disk {
            return Ok(());
        }
        let options = self.snapshot_options(env);
        let mut found = None;
        if resumes {
            found = SnapshotFile::open_checkpoint(&self.disk, &options, last)
                .map_err(StartError::Disk)?;
        }
        let resumes = found.is_some();
        if !resumes {
            found = SnapshotFile::open(&self.disk, &options, last).map_err(StartError::Disk)?;
        }
        let name = found.as_ref().map(SnapshotFile::name);
        if !self.load(env, found.as_ref(), resumes, STARTED)? {
            return Ok(());
        }
        match name {
            Some(name) if resumes => {
                env.count("start from a checkpoint");
                self.enqueue(env, Input::CheckpointTaken { name });
            }
            Some(name) => {
                env.count("start from a snapshot");
                if !on_disk {
                    self.enqueue(env, Input::SnapshotTaken { name });
                }
            }
            None => {}
        }
        Ok(())
    }

    /// Resumes from a checkpoint, restores a snapshot, or clears the state if there is no file.
    /// Returns false if the replica must try again because the store is full.
    fn load(
        &mut self,
        env: &mut Env,
        file: Option<&SnapshotFile<SimDisk>>,
        resumes: bool,
        when: &'static str,
    ) -> Result<bool, StartError> {
        let last = file.map_or(EntryId::ZERO, |file| file.meta().last);
        let attachments = file.map(|file| Attachments::read(file)).transpose();
        let attachments = attachments.map_err(|error| StartError::Disk(unreadable(error)))?;
        let attachments = attachments.unwrap_or_default();
        let mut source =
            file.map(|file| (file.meta(), Source { reader: file.reader(), failed: false }));
        let loaded = match &mut source {
            Some((meta, source)) if resumes => self.applier.resume(meta, source),
            Some((meta, source)) => self.write_store(env, |node| {
                node.replace_database()?;
                node.applier.install(meta, source, &attachments)
            }),
            None => self.write_store(env, |node| {
                node.replace_database()?;
                node.applier.clear()
            }),
        };
        let on_disk = self.raft().takes_checkpoints();
        match loaded {
            Ok(()) if last == EntryId::ZERO => Ok(true),
            Ok(()) => {
                let checked = env.checks.on_restore(self.pid.node, last);
                let checked = checked.and_then(|()| self.compare_restored(env, when));
                checked.map(|()| true).map_err(StartError::Violation)
            }
            Err(error) if source.is_some_and(|(_, source)| source.failed) => {
                Err(StartError::Disk(unreadable(error)))
            }
            Err(error) if on_disk && error.kind() == io::ErrorKind::StorageFull => {
                env.count("state: no space to restore");
                self.enqueue(env, Input::RestoreFull);
                Ok(false)
            }
            Err(error) if on_disk && error.kind() == io::ErrorKind::Other => {
                Err(StartError::Disk(store_error(error)))
            }
            Err(error) => {
                let node = self.pid.node;
                let what = format!("{node} cannot restore the snapshot up to {last}: {error}");
                Err(StartError::Violation(Violation::safety("a snapshot can be restored", what)))
            }
        }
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

    /// The applier takes a snapshot of its state and continues immediately. A separate event writes
    /// the snapshot.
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
        let written = SnapshotWriter::begin(self.disk.clone(), options, meta)
            .and_then(|writer| writer.fill(write));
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
        if is_unlucky(env) {
            env.count("power lost before a snapshot was durable");
            return Stopped::Power;
        }
        if self.applier.has_database() {
            return self.finish_export(env, writer);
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

    pub(super) fn snapshot_failed(&mut self, env: &mut Env, error: &LogError) -> Stopped {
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
        self.check_no_checkpoint(last)?;
        self.fail_export(env);
        let options = self.snapshot_options(env);
        let found = match SnapshotFile::open(&self.disk, &options, last) {
            Ok(found) => found,
            Err(error) => return Ok(self.stops(env, &error)),
        };
        assert!(
            found.is_some() || last == EntryId::ZERO,
            "a snapshot that was installed is there until a newer one is taken"
        );
        match self.load(env, found.as_ref(), false, INSTALLED) {
            Ok(true) => {}
            Ok(false) => return Ok(Stopped::No),
            Err(StartError::Violation(violation)) => return Err(violation),
            Err(StartError::Disk(error)) => return Ok(self.stops(env, &error)),
            Err(StartError::Level) => return Ok(Stopped::Level),
        }
        let on_disk = self.raft().takes_checkpoints();
        env.count(if on_disk { "state: snapshot installed" } else { "snapshot installed" });
        env.log(self.pid.node, || format!("restores the snapshot up to {last}"));
        if on_disk && is_unlucky(env) {
            return Ok(Stopped::Power);
        }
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
        if self.raft().takes_checkpoints() {
            let found = self.read_export(env, last, chunk);
            self.enqueue(env, Input::ChunkRead { to, last, found });
            return Stopped::No;
        }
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

    pub(super) fn queue_chunk_job(&mut self, env: &mut Env, job: ChunkJob) {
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
        self.snapshots.is_job_due = false;
        let done = match self.snapshots.jobs.pop_front() {
            Some(ChunkJob::Store { chunk, bytes }) => self.store(env, chunk, &bytes).map(Some),
            Some(ChunkJob::Discard) => {
                self.snapshots.incoming = None;
                incoming::remove(&self.disk).map(|()| None)
            }
            Some(ChunkJob::Export) => Ok(Some(self.export(env))),
            Some(ChunkJob::Remove { last }) => {
                env.count("state: unused snapshot released");
                self.snapshots.exports.remove(&last);
                Ok(None)
            }
            None => Ok(None),
        };
        self.wake_chunk_thread(env);
        match done {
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
            if begun.missing_bytes()?.is_some() && self.raft().takes_checkpoints() {
                env.count("fetch of a snapshot resumed among its files");
            }
            self.snapshots.incoming = Some(begun);
        } else {
            let Some(arriving) = &mut self.snapshots.incoming else {
                return Ok(Input::ChunkInvalid);
            };
            let before = arriving.next();
            if !arriving.take(chunk, bytes)? {
                return Ok(Input::ChunkInvalid);
            }
            if arriving.next() > before + 1 {
                env.count("fetch of a snapshot skipped a stored file");
            }
        }
        let arriving =
            self.snapshots.incoming.take().expect("a chunk belongs to a snapshot that has begun");
        let name = arriving.name();
        let next = arriving.next();
        let chunks = arriving.chunks();
        let whole = if next == chunks {
            Some(arriving.finish()?)
        } else {
            self.snapshots.incoming = Some(arriving);
            None
        };
        Ok(Input::ChunkStored { name, next, chunks, meta: whole })
    }

    /// The disk failed: the node stops.
    pub(super) fn stops(&self, env: &mut Env, error: &LogError) -> Stopped {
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
struct Source<'a> {
    reader: SnapshotReader<'a, SimDisk>,
    failed: bool,
}

impl io::Read for Source<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.reader.read(buffer).inspect_err(|_| self.failed = true)
    }
}

/// The attachments of a snapshot, read in advance. No fault of the disk can then come between the
/// installs of a node's two stores, which must act as one.
#[derive(Default)]
struct Attachments {
    files: Vec<FileInfo>,
    contents: Vec<Vec<u8>>,
}

impl Attachments {
    fn read(source: &dyn Files) -> io::Result<Attachments> {
        let files = source.list().to_vec();
        let mut contents = vec![Vec::new(); files.len()];
        for (file, content) in contents.iter_mut().enumerate() {
            read_verified(source, file, |_, piece| io::Write::write_all(content, piece))?;
        }
        Ok(Attachments { files, contents })
    }
}

impl Files for Attachments {
    fn list(&self) -> &[FileInfo] {
        &self.files
    }

    fn read(&self, file: usize, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        let mut content = io::Cursor::new(&self.contents[file]);
        content.set_position(offset);
        io::Read::read_exact(&mut content, buffer)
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
