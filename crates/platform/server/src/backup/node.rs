//! Runs the upload while this node leads. A follower only keeps the entries that the next leader may
//! have to upload. Any node serves backup files.

use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate::error::{LogError, SkippedEntry};
use quorate::internal::{Entry, Export, SnapshotMeta};
use quorate::on_disk::FileInfo;
use quorate::{Backup, ClusterId, Index, Node, NodeStatus, Term};
use quorate_api::feed::Position;
use quorate_api::storage::BackupStatus;
use quorate_machine::{Command, Purge, Registry};
use tokio::sync::{mpsc, watch};
use tokio::time::sleep;
use xxhash_rust::xxh3::xxh3_64;

use super::archive::in_time;
use super::archive::names::PartName;
use super::file::FileWriter;
use super::upload::{self, Checkpoint, Present, Source, publish_error};
use super::{Archive, ArchiveError, Result, blocking};
use crate::config::{BackupSettings, Location};
use crate::integration::ConnectToBucket;
use crate::telemetry::Telemetry;

/// About how much of the log goes into one object.
const SEGMENT_BYTES: usize = 2 << 20;
/// A backup file is sent in chunks of this size, so that a client which stalls is noticed soon.
const CHUNK_BYTES: usize = 256 << 10;
const MAX_PURGES_PER_OBJECT: usize = 10_000;
/// How long a follower waits for the status of the other members.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);
/// How often the leader repeats a request that the store has refused, before it gives up the round.
const RETRIES: usize = 2;

/// The continuous backup of a node that has a `backup.url`.
pub(crate) struct ContinuousBackup {
    pub(crate) node: Node<Registry>,
    pub(crate) url: String,
    pub(crate) settings: BackupSettings,
    pub(crate) skipped: Vec<SkippedEntry>,
    /// The setting `limits.min_snapshot_log_bytes`.
    pub(crate) snapshot_log_bytes: u64,
    pub(crate) cloud_storage: Option<ConnectToBucket>,
    pub(crate) telemetry: Arc<Telemetry>,
    /// The state of the backup, as far as this node knows.
    pub(crate) status: watch::Sender<Option<BackupStatus>>,
    /// Reads the state of the backup from the status of another member.
    pub(crate) published_by: fn(&NodeStatus) -> Option<BackupStatus>,
}

impl ContinuousBackup {
    /// Runs until the node stops.
    pub(crate) async fn run(self) {
        let &ContinuousBackup { ref node, ref url, ref skipped, snapshot_log_bytes, .. } = &self;
        let upload =
            |term| self.keep_uploading(Leader { node, term, url, skipped, snapshot_log_bytes });
        let keep_following = async {
            while node.wait(|status| !status.is_leader()).await.is_ok() {
                self.follow().await;
                sleep(self.settings.interval).await;
            }
        };
        tokio::select! {
            _stopped = node.while_leader(upload) => {}
            () = keep_following => {}
        }
    }

    async fn keep_uploading(&self, source: Leader<'_>) -> Infallible {
        let BackupSettings { interval, check_interval, .. } = self.settings;
        loop {
            let Err(error) = self.lead(&source).await;
            publish_error(&self.status, &error);
            // Looking at a fork again takes a whole listing, and only an operator ends one.
            let is_forked = matches!(error, ArchiveError::Forked { .. });
            sleep(if is_forked { check_interval } else { interval }).await;
        }
    }

    /// Copies the status of the backup from the leader, and keeps the entries that are not uploaded.
    async fn follow(&self) {
        let members = self.node.cluster_status(STATUS_TIMEOUT).await;
        // If this node has been elected meanwhile, its own upload has the newer status.
        if self.node.inspect(NodeStatus::is_leader) {
            return;
        }
        let mut statuses = members.iter().filter_map(|member| member.status.as_ref().ok());
        let Some(leader) = statuses.find(|status| status.is_leader()) else { return };
        self.telemetry.set_log_time_offset(leader.log_time_offset_ms);
        let status = (self.published_by)(leader).unwrap_or_else(|| BackupStatus {
            error: Some(format!("the leader, node {}, has no backup.url", leader.node.get())),
            ..self.status.borrow().clone().unwrap_or_default()
        });
        if let Some(index) = status.archived_index {
            self.node.retain_log(Some(Index(index))).await;
        }
        self.status.send_replace(Some(status));
    }

    async fn lead(&self, source: &Leader<'_>) -> Result<Infallible> {
        let location = Location::parse(source.url)?;
        let is_known = source.present().await?.knows_location;
        let cloud_storage = self.cloud_storage;
        let directory =
            if let Location::Directory(path) = &location { Some(path.clone()) } else { None };
        let connect = blocking(move || {
            if !is_known {
                location.create()?;
            } else if location.is_absent() {
                return Err(ArchiveError::Vanished);
            }
            location.connect(cloud_storage, RETRIES)
        });
        let archive = Archive::new(in_time(0, connect).await??).in_directory(directory);
        Box::pin(upload::lead(source, archive, &self.settings, &self.status)).await
    }
}

/// The node during one term in which it leads.
struct Leader<'a> {
    node: &'a Node<Registry>,
    term: Term,
    url: &'a str,
    skipped: &'a [SkippedEntry],
    snapshot_log_bytes: u64,
}

impl Leader<'_> {
    fn cluster(&self) -> ClusterId {
        self.node.cluster_id().expect("a leader has a cluster")
    }

    /// It covers the cluster's id, because a restored cluster inherits the state, but no archive.
    fn location(&self) -> u64 {
        xxh3_64(&[&self.cluster().0, self.url.trim_end_matches('/').as_bytes()].concat())
    }
}

impl Source for Leader<'_> {
    type Checkpoint = Export;

    async fn present(&self) -> Result<Present> {
        let now_ms =
            self.node.read_with_time(|_, now_ms| now_ms).await.map_err(ArchiveError::node)?;
        // Entries that are not committed yet can have an earlier timestamp than the read.
        let last_index = self.node.inspect(|status| status.last_index);
        let read = self.node.read_at_least(last_index, Registry::view).await;
        let read = read.map_err(ArchiveError::node)?;
        let index = read.applied.index.0;
        let status = self.node.status();
        if status.term != self.term {
            return Err(ArchiveError::node("it no longer leads"));
        }
        Ok(Present {
            cluster: self.cluster(),
            index,
            complete_ms: now_ms.saturating_sub(1),
            position: read.value.feed_end(),
            purges: read.value.purge_count(),
            compacted_index: status.storage.compacted_index.0,
            knows_location: read.value.backup_location() == Some(self.location()),
        })
    }

    /// A node keeps about this much log by itself.
    fn min_log_bytes(&self) -> u64 {
        self.snapshot_log_bytes.saturating_mul(2)
    }

    async fn has_position(&self, position: Position) -> Result<bool> {
        let view = self.node.read(Registry::view).await.map_err(ArchiveError::node)?;
        Ok(view.check_position(position).is_ok())
    }

    async fn remember_location(&self) -> Result<()> {
        let command = Command::SetBackupLocation { hash: self.location() };
        self.node.propose(command).await.map(drop).map_err(ArchiveError::node)
    }

    async fn entries(&self, from: u64) -> Result<Vec<Entry>> {
        let entries =
            match self.node.read_log(Index(from), SEGMENT_BYTES).await.map_err(io::Error::downcast)
            {
                Ok(Some(entries)) => entries,
                Ok(None) => return Ok(Vec::new()),
                // The state has those entries, so a new base gets the backup past them.
                Err(Ok(error @ LogError::Corrupt { .. })) => {
                    tracing::error!(%error, "the log cannot be read for the backup");
                    return Ok(Vec::new());
                }
                Err(Ok(error)) => return Err(ArchiveError::node(error)),
                Err(Err(error)) => return Err(ArchiveError::node(error)),
            };
        if entries.is_empty() {
            return Err(ArchiveError::node("the log has ended early"));
        }
        // A restore would apply a skipped entry like any other, and get another history (ADR 11).
        let is_skipped = |entry: &Entry| self.skipped.iter().any(|it| it.entry() == entry.id);
        Ok(entries.into_iter().take_while(|entry| !is_skipped(entry)).collect())
    }

    async fn retain_log(&self, after: u64) {
        self.node.retain_log(Some(Index(after))).await;
    }

    async fn purges(&self, first: u64) -> Result<Vec<Purge>> {
        let view = self.node.read(Registry::view).await.map_err(ArchiveError::node)?;
        blocking(move || view.purges(first, MAX_PURGES_PER_OBJECT).map_err(ArchiveError::node))
            .await
    }

    async fn checkpoint(&self) -> Result<Export> {
        self.node.export().await.map_err(ArchiveError::node)
    }
}

/// A backup file that is being sent to a client. The node serves no other one until it is dropped.
pub(crate) struct BackupFile {
    backup: Backup,
    writer: FileWriter,
}

impl BackupFile {
    pub(crate) async fn new(cluster: ClusterId, backup: Backup) -> Result<BackupFile> {
        blocking(move || {
            let writer = FileWriter::new(cluster, checkpoint_of(&backup)?)?;
            Ok(BackupFile { backup, writer })
        })
        .await
    }

    /// In bytes.
    pub(crate) fn size(&self) -> u64 {
        self.writer.size()
    }

    /// Sends the file until it ends, a read fails, or the client disconnects.
    pub(crate) async fn send(mut self, sender: &mpsc::Sender<Bytes>) -> Result<()> {
        loop {
            let checkpoint = checkpoint_of(&self.backup)?;
            let Some(piece) = self.writer.next(checkpoint).await? else { return Ok(()) };
            for chunk in piece.chunks(CHUNK_BYTES) {
                self.backup.check_disk().map_err(ArchiveError::node)?;
                if sender.send(piece.slice_ref(chunk)).await.is_err() {
                    return Ok(());
                }
            }
        }
    }
}

fn checkpoint_of(backup: &Backup) -> Result<&Export> {
    backup.export().ok_or_else(|| ArchiveError::node("its state is not on disk"))
}

impl Checkpoint for Export {
    fn meta(&self) -> &SnapshotMeta {
        Export::meta(self)
    }

    fn state(&self) -> &[u8] {
        Export::state(self)
    }

    fn files(&self) -> &[FileInfo] {
        Export::files(self).list()
    }

    async fn verify(&self, file: usize) -> Result<()> {
        let files = Arc::clone(Export::files(self));
        blocking(move || files.verify(file).map_err(ArchiveError::node)).await
    }

    async fn read(&self, file: usize, part: PartName) -> Result<Vec<u8>> {
        let files = Arc::clone(Export::files(self));
        let mut bytes = vec![0; usize::try_from(part.bytes).expect("a part is small")];
        blocking(move || {
            files.read(file, part.offset, &mut bytes).map_err(ArchiveError::node)?;
            Ok(bytes)
        })
        .await
    }
}
