//! Backups of a running cluster. A backup is the file of a snapshot (`docs/log-format.md`): there is no second format.
//!
//! A linearizable read finds the last entry that may have been acknowledged. Then the newest snapshot is used if it
//! covers that entry; otherwise the node takes one in the usual way.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use quorate_raft::types::{EntryId, Index};
use quorate_replica::error::ReadError;
use quorate_replica::input::Input;
use quorate_replica::state_machine::StateMachine;
use quorate_wal::{LogError, RealDisk, SnapshotFile, SnapshotOptions};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

use crate::node::Node;
use crate::runtime::event::{Mail, ReadMail, read_answer};

/// A backup of the cluster: an iterator over the parts of its file, in order. Each part was checked.
///
/// The parts are read from the disk, so the iterator blocks. Until this value is dropped, the node keeps the file on its disk and refuses other
/// backups.
pub struct Backup {
    file: SnapshotFile<RealDisk>,
    /// The index of the next part of the backup file that the iterator returns.
    next: u64,
    inbox: mpsc::Sender<Mail>,
    _permit: OwnedSemaphorePermit,
}

/// Why there is no backup. A later attempt may succeed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum BackupError {
    /// Another backup is being read from this node.
    #[error("another backup is being read from this node: try again when it has ended, or ask another node")]
    UnderWay,
    /// The linearizable read failed. A backup begins with this read to learn which writes it must include.
    #[error("{0}")]
    Read(#[from] ReadError),
    /// The node could not write a snapshot.
    #[error(
        "this node could not write a snapshot: its log has the reason; free some space on its disk, or ask another node"
    )]
    NotWritten,
    /// The newest snapshot of the node cannot be read. The node takes a new one.
    #[error("the newest snapshot of this node cannot be read ({0}): it takes a new one; try again")]
    Unreadable(String),
}

/// The snapshots of a node, as a source of backups.
pub(crate) struct BackupSource {
    disk: RealDisk,
    /// The cluster in these options is not known yet when the node starts.
    options: SnapshotOptions,
    /// Allows one backup at a time: an open backup keeps its snapshot file on disk even after the node has replaced the snapshot.
    permits: Arc<Semaphore>,
}

impl BackupSource {
    pub(crate) fn new(disk: RealDisk, options: SnapshotOptions) -> BackupSource {
        BackupSource { disk, options, permits: Arc::new(Semaphore::new(1)) }
    }
}

impl<S: StateMachine> Node<S> {
    /// Takes a backup of the cluster while it serves. It holds every write that was acknowledged on any node before
    /// this call, and some later ones. [`recovery::restore`](crate::recovery::restore) makes a new cluster from it.
    ///
    /// ```no_run
    /// # use std::io::Write;
    /// # async fn example<S: quorate::StateMachine>(node: quorate::Node<S>) -> Result<(), Box<dyn std::error::Error>> {
    /// let mut file = std::fs::File::create_new("monday.backup")?;
    /// for part in node.backup().await? {
    ///     file.write_all(&part?)?; // blocks: use `spawn_blocking` for a large state
    /// }
    /// file.sync_all()?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// See [`BackupError`]. A node reads one backup at a time.
    pub async fn backup(&self) -> Result<Backup, BackupError> {
        let source = &self.inner.backups;
        let permit = Arc::clone(&source.permits).try_acquire_owned().map_err(|_| BackupError::UnderWay)?;
        let (mail, answer) = ReadMail::new(|_: &S, place| place.applied.index, self.permit()?);
        self.send_read(Mail::Read(mail))?;
        let through = read_answer(answer).await?;

        let mut published = self.inner.published.clone();
        let failed = published.borrow().replica.snapshots_failed;
        let wanted = Mail::Done(Input::SnapshotWanted { through });
        self.inner.inbox.send(wanted).await.map_err(|_| ReadError::Stopped)?;
        let is_covered = {
            let known = published.wait_for(|now| {
                now.status.snapshot_index >= through.0 || now.replica.snapshots_failed > failed
            });
            known.await.map_err(|_| ReadError::Stopped)?.status.snapshot_index >= through.0
        };
        if !is_covered {
            return Err(BackupError::NotWritten);
        }

        let cluster = self.cluster_id().expect("a node that has served a read belongs to a cluster");
        let options = SnapshotOptions { cluster, ..source.options };
        let (disk, inbox) = (source.disk.clone(), self.inner.inbox.clone());
        let opened = tokio::task::spawn_blocking(move || newest(&disk, &options)).await;
        match opened.unwrap_or_else(|panic| Err(panic.to_string())) {
            Ok(file) => Ok(Backup { file, next: 0, inbox, _permit: permit }),
            Err(error) => {
                replace_snapshot(&inbox);
                Err(BackupError::Unreadable(error))
            }
        }
    }
}

impl Backup {
    /// The last entry that the backup covers.
    pub fn last_entry(&self) -> EntryId {
        self.file.meta().last
    }

    /// The size of the backup file in bytes.
    pub fn bytes(&self) -> u64 {
        self.file.name().bytes
    }
}

impl Iterator for Backup {
    type Item = io::Result<Bytes>;

    fn next(&mut self) -> Option<io::Result<Bytes>> {
        let part = self.file.chunk(self.next);
        self.next += 1;
        part.map_err(|error| {
            self.next = self.file.chunks();
            replace_snapshot(&self.inbox);
            io::Error::other(error)
        })
        .transpose()
    }
}

/// Opens the newest snapshot.
fn newest(disk: &RealDisk, options: &SnapshotOptions) -> Result<SnapshotFile<RealDisk>, String> {
    let mut reason = "the file is missing".to_owned();
    for _ in 0..OPEN_TRIES {
        match SnapshotFile::newest(disk, options) {
            Ok(Some(file)) => return Ok(file),
            // The snapshot file was replaced by a newer one between listing the directory and opening the file. Try again.
            Err(LogError::Io { source, .. }) if source.kind() == io::ErrorKind::NotFound => {}
            Ok(None) => break,
            Err(error) => {
                reason = error.to_string();
                break;
            }
        }
    }
    Err(reason)
}

/// Asks the main loop for a new snapshot, because the newest one is damaged. If the loop's inbox is full, the request is
/// dropped; the next backup then finds the same damage and asks again.
fn replace_snapshot(inbox: &mpsc::Sender<Mail>) {
    let _ = inbox.try_send(Mail::Done(Input::SnapshotWanted { through: Index(u64::MAX) }));
}

/// How many times a backup tries to open the newest snapshot. An attempt fails if the node replaces the snapshot at that moment, which is rare.
const OPEN_TRIES: usize = 3;
