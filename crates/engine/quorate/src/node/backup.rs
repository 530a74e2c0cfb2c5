//! Online backups. A backup is a snapshot (`docs/internals/log-format.md`) that covers a
//! linearizable read. For a state machine on disk, that is a checkpoint with the files of its
//! storage.

use std::sync::Arc;
use std::{fmt, io};

use bytes::Bytes;
use quorate_persist::SnapshotDir;
use quorate_raft::types::{EntryId, Index};
use quorate_replica::error::ReadError;
use quorate_replica::input::Input;
use quorate_replica::state_machine::{StateMachine, Storage};
use quorate_wal::{Export, LogError, Outgoing, RealDisk, SnapshotFile, SnapshotOptions};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot, watch};
use tokio::task::JoinError;

use super::Node;
use crate::error::BackupError;
use crate::runtime::event::Event;
use crate::runtime::workers::database::{ExportedBackup, Recipient};
use crate::status::Published;

/// Opening the latest snapshot fails if the node replaces it at that very moment.
const MAX_OPEN_ATTEMPTS: usize = 3;

/// An iterator over the chunks of a backup file, each verified against its checksum. Returned by
/// [`Node::backup`].
///
/// The iterator reads from disk and blocks, so use `spawn_blocking` for a large state. Until it is
/// dropped, the node keeps the files and rejects other backups. It fails if the node's disk becomes
/// full meanwhile, because those files may be what fills it.
pub struct Backup {
    source: Outgoing<RealDisk>,
    /// `None` after an error.
    next_chunk: Option<u64>,
    inbox: mpsc::Sender<Event>,
    published: watch::Receiver<Arc<Published>>,
    was_disk_full: bool,
    _permit: OwnedSemaphorePermit,
}

/// Gives a node's handles access to its snapshot files.
pub(crate) struct BackupSource {
    pub(super) disk: RealDisk,
    has_database: bool,
    /// Set if the state is in a store.
    pub(super) storage: Option<Arc<dyn Storage>>,
    /// `cluster` is a placeholder, because it may be unknown when the node starts.
    options: SnapshotOptions,
    /// One backup at a time, because each pins a snapshot on disk.
    permits: Arc<Semaphore>,
}

impl BackupSource {
    pub(crate) fn new(
        disk: RealDisk,
        options: SnapshotOptions,
        storage: Option<Arc<dyn Storage>>,
        has_database: bool,
    ) -> BackupSource {
        BackupSource { disk, has_database, storage, options, permits: Arc::new(Semaphore::new(1)) }
    }
}

/// # Snapshots and backups
impl<S: StateMachine> Node<S> {
    /// Saves what this node has applied, so that a restart need not replay it: as a snapshot if the
    /// state is in memory, and otherwise as a checkpoint. Returns the index up to which the state is
    /// saved, once that is durable.
    ///
    /// It needs no quorum, and writes nothing if the state is already saved. Call
    /// [`read`](Self::read) first to include the writes that this node has yet to apply.
    ///
    /// # Errors
    ///
    /// Fails with [`BackupError::SnapshotFailed`] if the disk is full or the state machine returns an
    /// error, and with [`BackupError::Read`] if the node is overloaded, has stopped or has no state.
    pub async fn snapshot(&self) -> Result<Index, BackupError> {
        let through = self.peek(|_| ()).await?.applied.index;
        if self.inspect(|status| status.disk_full) {
            return Err(BackupError::SnapshotFailed);
        }
        self.save_through(through).await.map(|()| through)
    }

    /// Takes a backup while the cluster keeps serving requests.
    ///
    /// The backup includes every write that was acknowledged, on any node, before this call. If the
    /// latest snapshot is too old for that, the node takes a new one first. An
    /// [`OnDisk`](crate::OnDisk) state machine takes a checkpoint instead, and its files are sent as
    /// they are, so the node needs no space for a copy. A [`Database`](crate::Database) is written to a
    /// temporary snapshot in the data directory.
    /// [`recovery::restore`](crate::recovery::restore) creates a new cluster from the file.
    ///
    /// # Errors
    ///
    /// See [`BackupError`].
    ///
    /// # Examples
    ///
    /// ```
    /// use std::io::Write;
    ///
    /// # use quorate::testing::{Counter, TestCluster};
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let cluster = TestCluster::start(1, Counter::default).await?;
    /// # let node = cluster.node(cluster.leader().await);
    /// # let dir = tempfile::tempdir()?;
    /// # let path = dir.path().join("monday.backup");
    /// let mut file = std::fs::File::create_new(path)?;
    /// for chunk in node.backup().await? {
    ///     file.write_all(&chunk?)?;
    /// }
    /// file.sync_all()?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn backup(&self) -> Result<Backup, BackupError> {
        let source = &self.inner.backups;
        let permit =
            Arc::clone(&source.permits).try_acquire_owned().map_err(|_| BackupError::InProgress)?;
        let (source, permit) = if source.storage.is_some() {
            (Outgoing::Export(self.export().await?), permit)
        } else if source.has_database {
            let (file, permit) = self.export_database(permit).await?;
            (Outgoing::File(file), permit)
        } else {
            (Outgoing::File(self.open_snapshot().await?), permit)
        };
        Ok(Backup {
            source,
            next_chunk: Some(0),
            inbox: self.inner.inbox.queue.clone(),
            published: self.inner.published.clone(),
            was_disk_full: self.inspect(|status| status.disk_full),
            _permit: permit,
        })
    }

    /// Like [`backup`](Self::backup), but gives access to the individual files of an
    /// [`OnDisk`](crate::OnDisk) state machine. Files never change, so an incremental backup can
    /// skip those whose checksums it already has.
    ///
    /// Drop the result promptly: it keeps its files on disk even after the storage has replaced
    /// them.
    ///
    /// # Errors
    ///
    /// Fails with [`BackupError::NoFiles`] for any other state machine. See [`BackupError`] for the
    /// other causes.
    #[doc(hidden)]
    pub async fn export(&self) -> Result<Export, BackupError> {
        let storage = self.inner.backups.storage.clone().ok_or(BackupError::NoFiles)?;
        if storage.is_damaged() {
            return Err(BackupError::StorageDamaged);
        }
        let (disk, options, _) = self.ensure_snapshot().await?;
        let dir = SnapshotDir { disk, options };
        let open = move || {
            // The next checkpoint may replace the file of the one that was just pinned.
            let mut attempts = (0..MAX_OPEN_ATTEMPTS).map(|_| dir.export_store(&*storage));
            attempts.find_map(Result::transpose)
        };
        match self.inner.executor.spawn_blocking(open).await {
            Ok(Some(Ok(export))) => Ok(export),
            Ok(Some(Err(LogError::StateDamaged { .. }))) => Err(BackupError::StorageDamaged),
            Ok(None) => Err(BackupError::SnapshotFailed),
            Ok(Some(Err(error))) => Err(self.unreadable(io::Error::other(error))),
            Err(error) => Err(self.interrupted(error)),
        }
    }

    async fn export_database(&self, permit: OwnedSemaphorePermit) -> ExportedBackup {
        // Any snapshot that is captured after this read has all writes that were acknowledged before it.
        self.read(|_| ()).await?;
        let (reply, exported) = oneshot::channel();
        let request = Event::ExportWanted(Recipient::Backup(permit, reply));
        self.inner.inbox.queue.send(request).await.map_err(|_| ReadError::Stopped)?;
        exported.await.map_err(|_| ReadError::Stopped)?
    }

    async fn open_snapshot(&self) -> Result<SnapshotFile<RealDisk>, BackupError> {
        let (disk, options, through) = self.ensure_snapshot().await?;
        let opened =
            self.inner.executor.spawn_blocking(move || open_latest(&disk, &options, through));
        opened
            .await
            .map_err(|error| self.interrupted(error))?
            .map_err(|error| self.unreadable(error))
    }

    fn interrupted(&self, error: JoinError) -> BackupError {
        if error.is_cancelled() { ReadError::Stopped.into() } else { self.unreadable(error.into()) }
    }

    fn unreadable(&self, error: io::Error) -> BackupError {
        replace_snapshot(&self.inner.inbox.queue);
        BackupError::Unreadable(error)
    }

    /// Waits until the node has a snapshot or a checkpoint that covers a linearizable read. Returns
    /// what it takes to open that, and the index of the read.
    async fn ensure_snapshot(&self) -> Result<(RealDisk, SnapshotOptions, Index), BackupError> {
        let through = self.read_with_position(|_, position| position.applied.index).await?;
        self.save_through(through).await?;
        let BackupSource { disk, options, .. } = &self.inner.backups;
        let cluster =
            self.cluster_id().expect("a node that has served a read belongs to a cluster");
        Ok((disk.clone(), SnapshotOptions { cluster, ..*options }, through))
    }

    /// Waits until the node has a snapshot or a checkpoint that covers the applied entry `through`.
    async fn save_through(&self, through: Index) -> Result<(), BackupError> {
        let mut published = self.inner.published.clone();
        let failures =
            |now: &Published| now.replica.snapshots_failed + now.replica.checkpoints_failed;
        let failures_before = failures(&published.borrow());
        let request = Event::Input(Input::SnapshotWanted { through });
        self.inner.inbox.queue.send(request).await.map_err(|_| ReadError::Stopped)?;
        let finished = published
            .wait_for(|now| now.snapshot_through >= through || failures(now) > failures_before);
        if finished.await.map_err(|_| ReadError::Stopped)?.snapshot_through < through {
            return Err(BackupError::SnapshotFailed);
        }
        Ok(())
    }
}

impl Backup {
    /// Returns the last log entry that the backup covers.
    pub fn last_entry(&self) -> EntryId {
        self.source.name().last
    }

    /// Returns the size of the backup file in bytes.
    pub fn size(&self) -> u64 {
        self.source.name().bytes
    }

    /// Returns the checkpoint, for a caller that writes it in a format of its own. `None` if the state is
    /// not in a store. Call [`check_disk`](Self::check_disk) between its reads.
    #[doc(hidden)]
    pub fn export(&self) -> Option<&Export> {
        match &self.source {
            Outgoing::File(_) => None,
            Outgoing::Export(export) => Some(export),
        }
    }

    /// Checks that the node still has the disk space to keep the files of this backup.
    ///
    /// # Errors
    ///
    /// [`io::ErrorKind::StorageFull`] if its disk has become full since the backup began.
    #[doc(hidden)]
    pub fn check_disk(&self) -> io::Result<()> {
        if self.published.borrow().status.disk_full && !self.was_disk_full {
            return Err(io::Error::new(io::ErrorKind::StorageFull, "the disk has become full"));
        }
        Ok(())
    }

    fn read(&self, number: u64) -> io::Result<Option<Bytes>> {
        self.check_disk()?;
        let chunk = match &self.source {
            Outgoing::File(file) => {
                file.chunk(number).inspect_err(|_| replace_snapshot(&self.inbox))
            }
            Outgoing::Export(export) => export.chunk(number),
        };
        chunk.map_err(io::Error::other)
    }
}

impl Iterator for Backup {
    type Item = io::Result<Bytes>;

    fn next(&mut self) -> Option<io::Result<Bytes>> {
        let number = self.next_chunk?;
        let chunk = self.read(number);
        self.next_chunk = chunk.is_ok().then_some(number + 1);
        chunk.transpose()
    }
}

impl fmt::Debug for Backup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Backup")
            .field("last_entry", &self.last_entry())
            .field("size", &self.size())
            .finish_non_exhaustive()
    }
}

fn open_latest(
    disk: &RealDisk,
    options: &SnapshotOptions,
    through: Index,
) -> io::Result<SnapshotFile<RealDisk>> {
    for _ in 0..MAX_OPEN_ATTEMPTS {
        match SnapshotFile::newest(disk, options) {
            Ok(Some(file)) if file.meta().last.index >= through => return Ok(file),
            Ok(_) => break,
            // Replaced between listing the directory and opening the file.
            Err(LogError::Io { source, .. }) if source.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(io::Error::other(error)),
        }
    }
    Err(io::Error::new(io::ErrorKind::NotFound, "the file is missing"))
}

/// Requests a new snapshot because the latest one is damaged. If the inbox is full, the next backup
/// finds the same damage and asks again.
fn replace_snapshot(inbox: &mpsc::Sender<Event>) {
    let _ = inbox.try_send(Event::Input(Input::SnapshotWanted { through: Index(u64::MAX) }));
}
