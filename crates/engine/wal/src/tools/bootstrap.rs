//! Creates the log of a new cluster from a backup, or from the log of a cluster that has
//! permanently lost its quorum.
//!
//! Every checksum depends on the cluster id, so the snapshot and entries are verified and rewritten
//! into an empty directory. The source is not modified. `NODE` is written last, so no node can
//! start from an incomplete copy.
//!
//! The new log ends with an entry that holds the new membership. All earlier memberships are
//! replaced by it too; otherwise a joining node would reject the log, because the step from the old
//! members to the new ones is not a legal change.

use std::io;
use std::sync::Arc;

use quorate_raft::bootstrap::{self, ClusterRecord};
use quorate_raft::entry::{Entry, HardState, Membership, Payload};
use quorate_raft::level::Level;
use quorate_raft::snapshot::SnapshotMeta;
use quorate_raft::stored::Stored;
use quorate_raft::types::on_disk::Files;
use quorate_raft::types::{EntryId, GroupId, WriteNumber};

use crate::disk::Disk;
use crate::error::LogError;
use crate::log::{Log, WriteRequest};
use crate::meta::data_dir::DataDir;
use crate::meta::identity::{self, Owner};
use crate::recovery::open::LogOptions;
use crate::snapshot::file::{Origin, SnapshotFile, SnapshotOptions, file_name};
use crate::snapshot::incoming::INCOMING_FILE;
use crate::snapshot::writer::SnapshotWriter;
use crate::snapshot::{self, incoming};

/// Describes the cluster that [`bootstrap_from_log`] or [`bootstrap_from_backup`] creates.
#[derive(Clone, Debug)]
pub struct BootstrapPlan {
    /// The id of the new cluster, and its first node.
    pub owner: Owner,
    /// The random incarnation of the new directory.
    pub incarnation: u128,
    /// The initial hard state of the new cluster's first node: the term of `entry`, and a vote for
    /// itself.
    pub hard_state: HardState,
    /// The membership entry that lists the members of the new cluster. It is appended after all
    /// copied entries.
    pub entry: Entry,
    /// Entries in the term of `entry` that directly follow it.
    pub first_entries: Vec<Entry>,
    /// The length of a segment, in bytes.
    pub segment_bytes: u64,
    /// The length of a chunk of the snapshot, in bytes.
    pub chunk_bytes: usize,
}

/// Creates the log of a new cluster in the empty directory `target`. Copies the whole log `source`,
/// appends the membership entry `plan.entry`, and makes the result durable. `stored` must be the
/// value that `Log::open` returned together with `source`.
///
/// Checkpoints are copied too. The caller must copy the state machine's storage.
///
/// # Errors
/// [`LogError::Full`] if the disk has no space. [`LogError::Corrupt`] if damage in `source` is
/// found while copying. After any error the target directory is unusable.
///
/// # Panics
/// - If `target` is not empty.
/// - If `source` has lost data.
/// - If `plan.entry` is not a membership entry.
/// - If `plan.entry` does not directly follow the last entry of `source`, or does not have a higher
///   term.
pub fn bootstrap_from_log<S: Disk + Clone, T: Disk + Clone>(
    source: &Log<S>,
    stored: &Stored,
    target: &T,
    plan: &BootstrapPlan,
) -> Result<(), LogError> {
    assert!(
        stored.damaged.is_empty() && stored.snapshot_lost.is_none(),
        "the source log must be intact"
    );
    let mut new = NewLog::create(target, plan)?;
    let options = SnapshotOptions { cluster: source.options.cluster, ..plan.snapshot_options() };
    let files = snapshot::list(source.disk())?;
    let has_checkpoints = files.iter().any(|(_, origin)| *origin == Origin::Checkpoint);
    if has_checkpoints {
        // Only the state machine knows which checkpoint is complete, so keep all that it may need.
        if source.base() != EntryId::ZERO {
            new.log.restart_after(source.base(), plan.hard_state)?;
        }
        let selected = stored.snapshot.as_ref().map(|meta| meta.last);
        for (last, origin) in files {
            let is_selected = Some(last) == selected;
            if last.index < source.base().index || origin == Origin::Taken && !is_selected {
                continue;
            }
            let file = SnapshotFile::open_as(source.disk(), &options, last, origin);
            let owner = file_name(last, origin);
            let copied = file
                .and_then(|file| new.copy(file.meta(), &mut file.reader(), &file, origin, &owner));
            match copied {
                Err(LogError::Corrupt { .. }) if !is_selected => {}
                copied => drop(copied?),
            }
        }
    } else if let Some(meta) = &stored.snapshot {
        let file = SnapshotFile::open(source.disk(), &options, meta.last)?;
        let file =
            file.expect("the log was opened with this snapshot, and the directory is locked");
        new.install(meta, &mut file.reader(), &file)?;
    }
    while new.log.last() < source.last() {
        let from = new.log.last().index.next();
        let read_plan = source.plan(from, source.last().index, MAX_COPY_BYTES);
        let read_plan = read_plan.expect("the source contains every entry after its snapshot");
        new.append(read_plan.read(source.disk())?)?;
    }
    assert!(new.log.last() == source.last(), "all entries were copied");
    new.finish()
}

/// What a new cluster is restored from: a snapshot, and any entries that followed it.
pub struct BackupContents<'a> {
    /// What the snapshot covers.
    pub meta: SnapshotMeta,
    /// The state in the snapshot.
    pub state: &'a mut dyn io::Read,
    /// The attachments of the snapshot.
    pub files: &'a dyn Files,
    /// The committed entries after the snapshot, in batches of a few MiB.
    pub log: &'a mut dyn Iterator<Item = io::Result<Vec<Entry>>>,
}

impl std::fmt::Debug for BackupContents<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("BackupContents").field("meta", &self.meta).finish_non_exhaustive()
    }
}

/// Creates a log from the state in `backup`, in an empty directory, and appends the entry with the
/// new members, durably. The whole backup is checked.
///
/// The entry's timestamp may be lower than that of the backup. The copy then gets the lower one, so
/// that timestamps never decrease in the new log.
///
/// # Errors
/// As [`bootstrap_from_log`].
///
/// # Panics
/// If the target is not empty, or if the entry is not a membership in a later term directly after
/// the last entry of the backup.
pub fn bootstrap_from_backup<T: Disk + Clone>(
    backup: BackupContents<'_>,
    target: &T,
    plan: &BootstrapPlan,
) -> Result<(), LogError> {
    let BackupContents { mut meta, state, files, log } = backup;
    let mut new = NewLog::create(target, plan)?;
    meta.timestamp_ms = meta.timestamp_ms.min(plan.entry.timestamp_ms);
    new.install(&meta, state, files)?;
    for entries in log {
        new.append(entries.map_err(copy_error)?)?;
    }
    new.finish()
}

fn copy_error(error: io::Error) -> LogError {
    error.downcast().unwrap_or_else(|error| LogError::io_or_full("cannot copy", "the data", error))
}

impl BootstrapPlan {
    fn snapshot_options(&self) -> SnapshotOptions {
        let cluster = self.owner.cluster;
        let chunk_bytes = self.chunk_bytes;
        SnapshotOptions { cluster, group: GroupId(0), chunk_bytes, max_level: Level::MAX }
    }
}

/// The log of the new cluster while it is written.
struct NewLog<'a, T: Disk> {
    target: &'a T,
    plan: &'a BootstrapPlan,
    log: Log<T>,
    /// The sequence number of the last write to `self.log`.
    number: WriteNumber,
}

impl<'a, T: Disk + Clone> NewLog<'a, T> {
    fn create(target: &'a T, plan: &'a BootstrapPlan) -> Result<NewLog<'a, T>, LogError> {
        let options = LogOptions {
            segment_bytes: plan.segment_bytes,
            ..LogOptions::new(plan.owner.cluster, None)
        };
        let (log, found) = Log::open(DataDir::open(target.clone())?, options)?;
        assert!(
            found.last == EntryId::ZERO && found.snapshot.is_none(),
            "the target directory must be empty"
        );
        Ok(NewLog { target, plan, log, number: WriteNumber(0) })
    }

    /// The members of the new cluster.
    fn members(&self) -> &'a Arc<Membership> {
        match &self.plan.entry.payload {
            Payload::Membership(members) => members,
            Payload::Noop { .. } | Payload::Command(_) => {
                panic!("the plan's entry must be a membership")
            }
        }
    }

    fn write(&mut self, content: WriteRequest<'_>) -> Result<(), LogError> {
        self.number = WriteNumber(self.number.0 + 1);
        self.log.write(&[WriteRequest { number: self.number, ..content }])
    }

    /// Appends entries of the old cluster.
    fn append(&mut self, mut entries: Vec<Entry>) -> Result<(), LogError> {
        for entry in &mut entries {
            if let Payload::Membership(members) = &mut entry.payload {
                *members = Arc::clone(self.members());
            }
        }
        self.write(WriteRequest { entries: &entries, ..EMPTY })
    }

    /// Copies a snapshot and installs it like one from a peer.
    fn install(
        &mut self,
        meta: &SnapshotMeta,
        state: &mut dyn io::Read,
        files: &dyn Files,
    ) -> Result<(), LogError> {
        let meta = &self.copy(meta, state, files, Origin::Taken, INCOMING_FILE)?;
        incoming::stage_as_incoming(self.target, meta)?;
        let hard_state = Some(self.plan.hard_state);
        self.write(WriteRequest { hard_state, install: Some(meta), ..EMPTY })
    }

    /// Copies a snapshot or a checkpoint, and returns the metadata of the copy. The attachments are
    /// named after the file `owner`.
    fn copy(
        &self,
        meta: &SnapshotMeta,
        state: &mut dyn io::Read,
        files: &dyn Files,
        origin: Origin,
        owner: &str,
    ) -> Result<SnapshotMeta, LogError> {
        // The term in the copied snapshot must not exceed the term in which the new cluster begins.
        let term = meta.term.min(self.plan.hard_state.term);
        let meta = SnapshotMeta { term, membership: Arc::clone(self.members()), ..meta.clone() };
        let target = self.target.clone();
        let options = self.plan.snapshot_options();
        let mut writer = SnapshotWriter::begin_as(target, options, meta.clone(), origin)?;
        writer.attach(files, owner).map_err(copy_error)?;
        io::copy(state, &mut writer).map_err(copy_error)?;
        writer.finish()?;
        Ok(meta)
    }

    /// Appends the entry with the new members. Writes `NODE` last, so that no node starts on an
    /// incomplete directory.
    fn finish(mut self) -> Result<(), LogError> {
        let BootstrapPlan { owner, incarnation, hard_state, entry, first_entries, .. } = self.plan;
        let last = self.log.last();
        assert!(entry.id.index == last.index.next(), "the plan's entry must follow the last entry");
        assert!(entry.id.term > last.term, "the plan's entry must have a new term");
        assert!(entry.id.term == hard_state.term, "the term of the node is that of its last entry");
        let entries = std::slice::from_ref(entry);
        self.write(WriteRequest { hard_state: Some(*hard_state), entries, ..EMPTY })?;
        for entries in first_entries.chunks(MAX_BATCH_ENTRIES) {
            self.write(WriteRequest { entries, ..EMPTY })?;
        }
        self.log.sync()?;
        let founders = [(owner.node, bootstrap::fingerprint(*incarnation))].into();
        let record = ClusterRecord { founders, ..ClusterRecord::joined(owner.cluster) };
        identity::write_identity(self.target, owner.node, &record, *incarnation)
    }
}

/// A write without content.
const EMPTY: WriteRequest<'static> = WriteRequest {
    number: WriteNumber(0),
    hard_state: None,
    install: None,
    repaired: &[],
    entries: &[],
};
/// The size of the buffer while the log is copied, in bytes.
const MAX_COPY_BYTES: usize = 4 << 20;
/// The most of the plan's own entries in one write.
const MAX_BATCH_ENTRIES: usize = 1_024;
