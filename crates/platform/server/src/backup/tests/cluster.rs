//! A simulated cluster, whose state is the list of all its entries. Its leaders run the real upload.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use quorate::internal::{Entry, Membership, SnapshotMeta, read_verified};
use quorate::on_disk::FileInfo;
use quorate::status::Level;
use quorate::{ClusterId, EntryId, Index, NodeId};
use quorate_api::feed::{LogPosition, Position};
use quorate_api::storage::BackupStatus;
use quorate_machine::Purge;
use quorate_raft::entry::Payload;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use tokio_util::task::AbortOnDropHandle;
use xxhash_rust::xxh3::xxh3_128;

use super::bucket::Bucket;
use crate::backup::archive::names::PartName;
use crate::backup::file::FileWriter;
use crate::backup::upload::{Checkpoint, Present, Source, lead, publish_error};
use crate::backup::{Archive, ArchiveError, RestorePoint, Restored, Result};
use crate::config::BackupSettings;

const ENTRIES_PER_FILE: usize = 32;
const ENTRIES_PER_SEGMENT: usize = 6;

#[derive(Clone)]
pub(super) struct History {
    pub(super) id: ClusterId,
    pub(super) entries: Vec<Entry>,
    pub(super) purges: Vec<Purge>,
    /// The epoch of each term.
    epochs: Vec<u64>,
    /// The log no longer has the entries up to this index.
    pub(super) removed: u64,
    /// The index after which the upload wants the log to be kept.
    pub(super) retained: u64,
    pub(super) compacted_index: u64,
    knows_location: bool,
    started: Instant,
    /// How far the clocks have been moved.
    pub(super) offset_ms: i64,
    now_ms: u64,
}

impl History {
    /// Log time follows the clocks, but never goes back.
    pub(super) fn now_ms(&mut self) -> u64 {
        let elapsed_ms = u64::try_from(self.started.elapsed().as_millis()).unwrap();
        self.now_ms =
            self.now_ms.max((1_000_000 + elapsed_ms).saturating_add_signed(self.offset_ms));
        self.now_ms
    }

    pub(super) fn index(&self) -> u64 {
        self.entries.len() as u64
    }

    fn term(&self) -> u64 {
        self.epochs.len() as u64
    }

    pub(super) fn append(&mut self, bytes: usize) {
        let mut command = vec![0; bytes];
        fastrand::fill(&mut command);
        let id = EntryId::new(self.term(), self.index() + 1);
        let timestamp_ms = self.now_ms();
        self.entries.push(Entry {
            id,
            timestamp_ms,
            uptime_ms: 0,
            payload: Payload::Command(command.into()),
        });
    }

    pub(super) fn purge(&mut self) {
        self.append(8);
        let number = self.purges.len() as u64;
        let index = self.index();
        self.purges.push(Purge {
            number,
            machine: "m".into(),
            id: index.to_string(),
            index,
            time_ms: 0,
        });
    }

    /// The hash of the state at `index`, unless that is in the future.
    pub(super) fn hash_at(&self, index: u64) -> Option<u128> {
        Some(xxh3_128(&encode(self.entries.get(..usize::try_from(index).unwrap())?)))
    }

    fn position(&self, index: u64) -> Option<Position> {
        let entry = self.entries.get(usize::try_from(index - 1).unwrap())?;
        let epoch = self.epochs[usize::try_from(entry.id.term.0 - 1).unwrap()];
        Some(Position { epoch, log: LogPosition { index, sub: 0 } })
    }
}

fn encode(entries: &[Entry]) -> Bytes {
    let mut bytes = BytesMut::new();
    entries.iter().for_each(|entry| entry.encode(&mut bytes));
    bytes.freeze()
}

/// Runs the real restore. In place of a cluster, the result has the hash of its state.
pub(super) async fn restore(archive: &Archive, point: RestorePoint) -> Result<Restored<u128>> {
    let restored = archive.restore_with(point, |contents, last, _| {
        let mut state = Vec::new();
        for file in 0..contents.files.list().len() {
            let append = |_, piece: &[u8]| std::io::Write::write_all(&mut state, piece);
            read_verified(contents.files, file, append).map_err(ArchiveError::node)?;
        }
        let log = contents.log.collect::<Result<Vec<_>, _>>().map_err(ArchiveError::node)?.concat();
        assert_eq!(log.last(), last);
        state.extend_from_slice(&encode(&log));
        Ok(xxh3_128(&state))
    });
    restored.await
}

pub(super) struct Cluster {
    pub(super) history: Rc<RefCell<History>>,
    pub(super) bucket: Bucket,
    pub(super) settings: BackupSettings,
    status: watch::Sender<Option<BackupStatus>>,
    leader: Option<AbortOnDropHandle<()>>,
}

impl Cluster {
    pub(super) fn start(bucket: &Bucket, settings: BackupSettings) -> Cluster {
        let history = History {
            id: ClusterId(fastrand::u128(..).to_le_bytes()),
            entries: Vec::new(),
            purges: Vec::new(),
            epochs: Vec::new(),
            removed: 0,
            retained: 0,
            compacted_index: 0,
            knows_location: false,
            started: Instant::now(),
            offset_ms: 0,
            now_ms: 0,
        };
        Cluster::start_from(history, bucket, settings)
    }

    /// Starts a copy of the disks, with the same settings.
    pub(super) fn start_clone(&self) -> Cluster {
        Cluster::start_from(self.history.borrow().clone(), &self.bucket, self.settings.clone())
    }

    fn start_from(history: History, bucket: &Bucket, settings: BackupSettings) -> Cluster {
        let history = Rc::new(history.into());
        let status = watch::Sender::default();
        let mut cluster =
            Cluster { history, bucket: bucket.clone(), settings, status, leader: None };
        cluster.elect();
        cluster
    }

    /// Changes the leader. The old one takes a while to notice.
    pub(super) fn elect(&mut self) {
        let mut history = self.history.borrow_mut();
        history.epochs.push(fastrand::u64(..));
        history.append(8);
        let leader = Leader { history: Rc::clone(&self.history), term: history.term() };
        self.status = watch::Sender::new(Some(self.status()));
        let status = self.status.clone();
        let archive = self.bucket.archive();
        let settings = self.settings.clone();
        let task = tokio::task::spawn_local(async move {
            loop {
                let Err(error) = lead(&leader, archive.clone(), &settings, &status).await;
                publish_error(&status, &error);
                sleep(settings.interval).await;
            }
        });
        let deposed = self.leader.replace(AbortOnDropHandle::new(task));
        tokio::task::spawn_local(async move {
            sleep(Duration::from_millis(fastrand::u64(..3_000))).await;
            drop(deposed);
        });
    }

    pub(super) fn stop(&mut self) {
        self.leader = None;
    }

    pub(super) fn status(&self) -> BackupStatus {
        assert!(
            !self.leader.as_ref().is_some_and(AbortOnDropHandle::is_finished),
            "the leader has panicked"
        );
        self.status.borrow().clone().unwrap_or_default()
    }

    /// Returns a backup file of the present state.
    pub(super) async fn file(&self) -> Vec<u8> {
        let leader =
            Leader { history: Rc::clone(&self.history), term: self.history.borrow().term() };
        let checkpoint = leader.checkpoint().await.unwrap();
        let mut writer = FileWriter::new(self.history.borrow().id, &checkpoint).unwrap();
        let mut file = Vec::new();
        while let Some(piece) = writer.next(&checkpoint).await.unwrap() {
            file.extend_from_slice(&piece);
        }
        assert_eq!(file.len() as u64, writer.size());
        file
    }

    /// Appends an entry each second.
    pub(super) async fn write_for(&self, seconds: u64) {
        for _ in 0..seconds {
            self.history.borrow_mut().append(8);
            sleep(Duration::from_secs(1)).await;
        }
    }

    /// Waits until the leader has made a full check, and calls the backup healthy and up to date.
    /// Otherwise returns the error that it reports.
    pub(super) async fn full_check(&self) -> Result<(), String> {
        let since_ms = Some(self.history.borrow_mut().now_ms());
        for _ in 0..100 {
            sleep(self.settings.interval).await;
            let status = self.status();
            if status.error.is_none()
                && status.restorable_until_ms.min(status.read_back_at_ms) > since_ms
            {
                return Ok(());
            }
        }
        let status = self.status();
        Err(status
            .error
            .clone()
            .unwrap_or_else(|| panic!("neither healthy nor reported: {status:?}")))
    }
}

struct Leader {
    history: Rc<RefCell<History>>,
    term: u64,
}

impl Leader {
    async fn confirm(&self) -> Result<()> {
        sleep(Duration::from_millis(fastrand::u64(1..10))).await;
        let is_leader = self.history.borrow().term() == self.term;
        if is_leader { Ok(()) } else { Err(ArchiveError::node("deposed")) }
    }
}

impl Source for Leader {
    type Checkpoint = Files;

    async fn present(&self) -> Result<Present> {
        self.confirm().await?;
        let mut history = self.history.borrow_mut();
        Ok(Present {
            cluster: history.id,
            index: history.index(),
            complete_ms: history.now_ms() - 1,
            position: history.position(history.index()),
            purges: history.purges.len() as u64,
            compacted_index: history.compacted_index,
            knows_location: history.knows_location,
        })
    }

    fn min_log_bytes(&self) -> u64 {
        u64::MAX
    }

    async fn has_position(&self, position: Position) -> Result<bool> {
        Ok(self.history.borrow().position(position.log.index) == Some(position))
    }

    async fn remember_location(&self) -> Result<()> {
        self.confirm().await?;
        let mut history = self.history.borrow_mut();
        history.knows_location = true;
        history.append(8);
        Ok(())
    }

    async fn entries(&self, from: u64) -> Result<Vec<Entry>> {
        let history = self.history.borrow();
        let rest = history.entries.iter().skip(usize::try_from(from - 1).unwrap());
        Ok(rest
            .take(if from > history.removed { ENTRIES_PER_SEGMENT } else { 0 })
            .cloned()
            .collect())
    }

    async fn retain_log(&self, after: u64) {
        let mut history = self.history.borrow_mut();
        if history.term() == self.term {
            history.retained = after;
        }
    }

    async fn purges(&self, first: u64) -> Result<Vec<Purge>> {
        let history = self.history.borrow();
        Ok(history.purges.iter().filter(|it| it.number >= first).take(3).cloned().collect())
    }

    async fn checkpoint(&self) -> Result<Files> {
        self.confirm().await?;
        let history = self.history.borrow();
        let last = history.entries.last().unwrap();
        let meta = SnapshotMeta {
            last: last.id,
            term: last.id.term,
            timestamp_ms: last.timestamp_ms,
            uptime_ms: 0,
            epoch: 0,
            membership_index: Index(1),
            membership: Arc::new(Membership::from_voters([NodeId::new(1)])),
            level: Level::supported_with(quorate_machine::MAX_FEATURE_LEVEL),
        };
        let contents: Vec<_> = history.entries.chunks(ENTRIES_PER_FILE).map(encode).collect();
        let info = |bytes: &Bytes| FileInfo {
            name: "table".into(),
            bytes: bytes.len() as u64,
            checksum: xxh3_128(bytes),
        };
        Ok(Files { meta, list: contents.iter().map(info).collect(), contents })
    }
}

struct Files {
    meta: SnapshotMeta,
    list: Vec<FileInfo>,
    contents: Vec<Bytes>,
}

impl Checkpoint for Files {
    fn meta(&self) -> &SnapshotMeta {
        &self.meta
    }

    fn state(&self) -> &[u8] {
        &[]
    }

    fn files(&self) -> &[FileInfo] {
        &self.list
    }

    async fn verify(&self, _: usize) -> Result<()> {
        Ok(())
    }

    async fn read(&self, file: usize, part: PartName) -> Result<Vec<u8>> {
        let [offset, bytes] = [part.offset, part.bytes].map(|it| usize::try_from(it).unwrap());
        Ok(self.contents[file][offset..][..bytes].to_vec())
    }
}
