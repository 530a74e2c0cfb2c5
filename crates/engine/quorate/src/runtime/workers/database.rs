//! The checkpoints and snapshots of a state machine with a database of its own (ADR 9).
//!
//! The applier's thread commits. A snapshot is captured directly after a commit, and only if one
//! has been requested. The export thread then writes it to a file without a name.

use std::io;
use std::sync::Arc;
use std::time::Instant;

use quorate_persist::{Failure, SnapshotDir, StateDir, checkpoint};
use quorate_raft::snapshot::SnapshotMeta;
use quorate_raft::types::Term;
use quorate_replica::input::Input;
use quorate_replica::request::Maintenance;
use quorate_replica::state_machine::{Snapshot, StateMachine};
use quorate_wal::disk::Disk;
use quorate_wal::{LogError, RealDisk, SnapshotFile, SnapshotWriter};
use tokio::sync::{OwnedSemaphorePermit, mpsc, oneshot};
use tokio_util::sync::CancellationToken;

use super::applier::ApplierWorker;
use super::enqueue;
use super::snapshot::finish_checkpoint;
use crate::error::{BackupError, NodeError};
use crate::runtime::event::{Event, Inbox};
use crate::runtime::maintenance::Shared;
use crate::status::Verification;

/// The replica and the backups each wait for one snapshot at a time.
pub(super) const MAX_EXPORT_QUEUE_LEN: usize = 2;
/// How much of a snapshot is written between two looks at the free space.
const BYTES_PER_CHECK: usize = 1 << 20;

pub(crate) type ExportedBackup =
    Result<(SnapshotFile<RealDisk>, OwnedSemaphorePermit), BackupError>;

/// Who waits for a snapshot of the database.
pub(crate) enum Recipient {
    Peers,
    /// The permit travels with the request, so that backups that were cancelled cannot pile up.
    Backup(OwnedSemaphorePermit, oneshot::Sender<ExportedBackup>),
}

impl Recipient {
    fn fail(self, inbox: &Inbox, error: BackupError) {
        match self {
            Recipient::Peers => inbox.report(Input::SnapshotFailed),
            Recipient::Backup(permit, reply) => {
                // The caller may try again immediately.
                drop(permit);
                let _ = reply.send(Err(error));
            }
        }
    }
}

pub(super) struct ExportJob {
    meta: SnapshotMeta,
    write: Snapshot,
    recipient: Recipient,
}

impl<S: StateMachine> ApplierWorker<S> {
    pub(super) fn request_export(&mut self, recipient: Recipient) {
        if !self.applier.is_valid() {
            return recipient.fail(&self.inbox, BackupError::SnapshotFailed);
        }
        self.recipients.push(recipient);
        self.applier.want_commit();
    }

    pub(super) fn fail_exports(&mut self) {
        for recipient in self.recipients.drain(..) {
            recipient.fail(&self.inbox, BackupError::SnapshotFailed);
        }
    }

    /// Makes the next start check the database, and keeps a recovery from choosing it.
    pub(super) fn remember_damage(&self) {
        tracing::error!(
            "the database is damaged: restart this node to have it checked and replaced"
        );
        if let Err(error) = self.state_dir.set_damaged(true) {
            tracing::error!(%error, "cannot mark the state as damaged, so the next start will use it again");
        }
    }

    /// Takes a checkpoint, and captures the snapshots that have waited for it.
    pub(super) fn commit(&mut self, term: Term) -> Result<(), NodeError> {
        let start = Instant::now();
        let pending = self.applier.prepare_commit(term);
        let must_verify = pending.maintenance == Some(Maintenance::Verify);
        let last = pending.meta.last;
        let durable = checkpoint::write_commit(&self.dir, pending);
        let saved = match durable.and_then(|durable| durable.commit(&mut self.applier)) {
            Ok(saved) => saved,
            Err(failure) => {
                if must_verify && let Failure::Transient(transient) = &failure {
                    let error = Some(transient.cause.to_string());
                    self.maintenance.status().verification =
                        Some(Verification { index: last.index, error, ..Verification::default() });
                }
                self.inbox.complete(Err(failure))?;
                self.fail_exports();
                return Ok(());
            }
        };
        self.counters.checkpoint.observe(start.elapsed());
        tracing::debug!(%last, duration = ?start.elapsed(), "committed the database");
        finish_checkpoint(saved, None, &self.state_dir, &self.maintenance, &self.inbox);

        if must_verify {
            self.applier.capture_verification();
        }
        for recipient in std::mem::take(&mut self.recipients) {
            let (meta, write) = self.applier.snapshot(term);
            enqueue("exports", &self.exports, ExportJob { meta, write, recipient })?;
        }
        self.counters.snapshot_pause.observe(start.elapsed());
        Ok(())
    }
}

/// Writes the snapshots of a database.
pub(crate) struct ExportWorker {
    pub(super) dir: SnapshotDir<RealDisk>,
    pub(super) jobs: mpsc::Receiver<ExportJob>,
    pub(super) inbox: Inbox,
    pub(super) shared: Arc<Shared>,
    pub(super) stop: CancellationToken,
}

impl ExportWorker {
    /// Runs until the applier has exited.
    pub(crate) fn run(mut self) -> Result<(), NodeError> {
        SnapshotWriter::clean_up(&self.dir.disk).map_err(NodeError::storage)?;
        while let Some(ExportJob { meta, write, recipient }) = self.jobs.blocking_recv() {
            let last = meta.last;
            let exported = self.dir.export_database(meta, |out| {
                write(&mut Guarded { out, worker: &self, recipient: &recipient, allowance: 0 })
            });
            match (exported, recipient) {
                (Ok(file), Recipient::Peers) => {
                    tracing::info!(%last, bytes = file.name().bytes, "wrote a snapshot for a peer");
                    self.inbox.blocking_send(Event::Exported(Box::new(file)));
                }
                (Ok(file), Recipient::Backup(permit, reply)) => {
                    drop(reply.send(Ok((file, permit))))
                }
                (Err(error), recipient) => {
                    tracing::warn!(%last, %error, "cannot write a snapshot of the database");
                    let is_damage = matches!(&error, LogError::Io { source, .. } if source.kind() == io::ErrorKind::InvalidData);
                    let error = if is_damage {
                        BackupError::StorageDamaged
                    } else {
                        BackupError::SnapshotFailed
                    };
                    recipient.fail(&self.inbox, error);
                }
            }
            self.inbox.blocking_send(Event::DamageChanged);
        }
        Ok(())
    }
}

/// Aborts a snapshot that is no longer needed, or that would fill the disk. A full disk can stop a
/// node with a database, and one peer may ask all nodes for a snapshot.
struct Guarded<'a> {
    out: &'a mut dyn io::Write,
    worker: &'a ExportWorker,
    recipient: &'a Recipient,
    /// How many bytes may be written before the next check.
    allowance: usize,
}

impl Guarded<'_> {
    fn check(&self) -> io::Result<()> {
        let is_abandoned =
            matches!(self.recipient, Recipient::Backup(_, reply) if reply.is_closed());
        if is_abandoned || self.worker.stop.is_cancelled() {
            return Err(io::Error::other("the snapshot is no longer needed"));
        }
        let reserved = self.worker.shared.status().reserved_bytes;
        if self.worker.dir.disk.available_bytes()? < reserved.saturating_add(BYTES_PER_CHECK as u64)
        {
            return Err(io::Error::other(format!(
                "the snapshot would leave less than {reserved} bytes free: \
                 add disk space, or lower `Config::reserved_bytes`"
            )));
        }
        Ok(())
    }
}

impl io::Write for Guarded<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.allowance == 0 {
            self.check()?;
            self.allowance = BYTES_PER_CHECK;
        }
        let written = self.out.write(&bytes[..bytes.len().min(self.allowance)])?;
        self.allowance -= written;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}
