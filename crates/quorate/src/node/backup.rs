//! Online backups. A backup is a snapshot file (`docs/log-format.md`) that covers a linearizable
//! read.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::{fmt, io};

use bytes::Bytes;
use quorate_raft::types::{EntryId, Index};
use quorate_replica::error::ReadError;
use quorate_replica::input::Input;
use quorate_replica::state_machine::StateMachine;
use quorate_wal::{LogError, RealDisk, SnapshotFile, SnapshotOptions};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

use super::Node;
use crate::error::BackupError;
use crate::runtime::event::Event;

/// Opening the latest snapshot fails if the node replaces it at that very moment.
const MAX_OPEN_ATTEMPTS: usize = 3;

/// An iterator over the chunks of a backup file, each verified against its checksum. Returned by
/// [`Node::backup`].
///
/// The iterator reads from disk and blocks, so use `spawn_blocking` for a large state. Until it is
/// dropped, the node keeps the file and rejects other backups.
pub struct Backup {
    file: SnapshotFile<RealDisk>,
    next_chunk: u64,
    inbox: mpsc::Sender<Event>,
    _permit: OwnedSemaphorePermit,
}

/// Gives a node's handles access to its snapshot files.
pub(crate) struct BackupSource {
    disk: RealDisk,
    /// `cluster` is a placeholder, because it may be unknown when the node starts.
    options: SnapshotOptions,
    /// One backup at a time, because each pins a snapshot on disk.
    permits: Arc<Semaphore>,
}

impl BackupSource {
    pub(crate) fn new(disk: RealDisk, options: SnapshotOptions) -> BackupSource {
        BackupSource { disk, options, permits: Arc::new(Semaphore::new(1)) }
    }
}

/// # Backups
impl<S: StateMachine> Node<S> {
    /// Takes a backup while the cluster keeps serving requests.
    ///
    /// The backup includes every write that was acknowledged, on any node, before this call. If the
    /// latest snapshot is too old for that, the node takes a new one first. An
    /// [`OnDisk`](crate::OnDisk) state machine has none at hand, so this call waits until its whole
    /// state has been written to the data directory.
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
        let through = self.read_with_position(|_, position| position.applied.index).await?;
        self.ensure_snapshot(through).await?;

        let cluster =
            self.cluster_id().expect("a node that has served a read belongs to a cluster");
        let options = SnapshotOptions { cluster, ..source.options };
        let (disk, inbox) = (source.disk.clone(), self.inner.inbox.clone());
        let opened =
            tokio::task::spawn_blocking(move || open_latest(&disk, &options, through)).await;
        match opened.unwrap_or_else(|panic| Err(panic.into())) {
            Ok(file) => Ok(Backup { file, next_chunk: 0, inbox, _permit: permit }),
            Err(error) => {
                replace_snapshot(&inbox);
                Err(BackupError::Unreadable(error))
            }
        }
    }

    /// Waits until the node has a snapshot that covers the entry `through`.
    async fn ensure_snapshot(&self, through: Index) -> Result<(), BackupError> {
        let mut published = self.inner.published.clone();
        let failures = published.borrow().replica.snapshots_failed;
        let request = Event::Input(Input::SnapshotWanted { through });
        self.inner.inbox.send(request).await.map_err(|_| ReadError::Stopped)?;
        let finished = published.wait_for(|now| {
            now.snapshot_through >= through.0 || now.replica.snapshots_failed > failures
        });
        let covered = finished.await.map_err(|_| ReadError::Stopped)?.snapshot_through;
        if covered >= through.0 {
            Ok(())
        } else if self.inner.counters.snapshot_met_damage.load(Ordering::Acquire) {
            Err(BackupError::StorageDamaged)
        } else {
            Err(BackupError::SnapshotFailed)
        }
    }
}

impl Backup {
    /// Returns the last log entry that the backup covers.
    pub fn last_entry(&self) -> EntryId {
        self.file.meta().last
    }

    /// Returns the size of the backup file in bytes.
    pub fn size(&self) -> u64 {
        self.file.name().bytes
    }
}

impl Iterator for Backup {
    type Item = io::Result<Bytes>;

    fn next(&mut self) -> Option<io::Result<Bytes>> {
        let chunk = self.file.chunk(self.next_chunk);
        self.next_chunk += 1;
        chunk
            .map_err(|error| {
                self.next_chunk = self.file.chunks();
                replace_snapshot(&self.inbox);
                io::Error::other(error)
            })
            .transpose()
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
