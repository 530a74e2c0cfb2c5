//! The steps of opening a log: check everything, repair what a crash left behind, finish an
//! interrupted snapshot install, or create a new log.

use std::collections::VecDeque;
use std::sync::Arc;

use quorate_raft::baseline::Baseline;
use quorate_raft::entry::{Entry, HardState, Membership};
use quorate_raft::level::Level;
use quorate_raft::snapshot::SnapshotMeta;
use quorate_raft::stored::Stored;
use quorate_raft::types::{ClusterId, EntryId, GroupId, Index};

use crate::disk::Disk;
use crate::error::LogError;
use crate::format::batch::Encoder;
use crate::format::record::{SECTOR, Seed};
use crate::format::segment::{
    FIRST_SEGMENT, MAX_SEGMENT_BYTES, MIN_SEGMENT_BYTES, NO_PREDECESSOR, Position, SEGMENT_DIR,
    SegmentHeader, SegmentSummary, TMP_SUFFIX, create, segment_name, segment_of_name,
};
use crate::log::index::LogIndex;
use crate::log::preallocate::{PREALLOCATED_FILE, PreallocatedSegment};
use crate::log::read::read_chunk;
use crate::meta::closed::ShutdownRecord;
use crate::meta::identity;
use crate::meta::manifest::{MANIFEST_FILE, Manifest};
use crate::recovery::replay::{Recovered, RecoveryOptions, repair, replay_segments};
use crate::recovery::snapshot_selection::SnapshotSelection;
use crate::recovery::tail::DurablePrefix;
use crate::snapshot;
use crate::snapshot::file::{SNAPSHOT_DIR, SnapshotOptions};

/// Options for [`Log::open`](crate::Log::open).
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LogOptions {
    /// The cluster that the log belongs to. Each segment header holds its id.
    pub cluster: ClusterId,
    /// The Raft group; always 0 today.
    pub group: GroupId,
    /// The size of a new segment: a multiple of 512, from 4 KiB to 1 GiB. Compaction frees whole
    /// segments, and recovery holds one in memory. A larger batch gets a larger segment. Default:
    /// 16 MiB.
    pub segment_bytes: u64,
    /// How much of the end of the log to return in [`Stored::tail`]. The last entry is always
    /// returned, unless it is damaged. Default: 64 MiB.
    pub max_window_bytes: usize,
    /// The members of a new cluster, written as the first entry of a new log. `None` for a node
    /// that joins an existing cluster. Ignored if the log exists.
    pub bootstrap: Option<Membership>,
    /// Whether a new log starts with [`HardState::rolled_back`] set, because the node may have had
    /// another log before. Ignored if the log exists.
    pub rolled_back: bool,
    /// Whether to open a log that has lost the bytes of some entries ([`Stored::damaged`]) or its
    /// snapshot ([`Stored::snapshot_lost`]). Default: false, which makes any damage an error.
    pub allow_damage: bool,
    /// The highest feature level that this binary supports. A log whose snapshot has a higher level
    /// is refused before anything on the disk changes.
    pub max_level: Level,
    /// Decides which checkpoint the node can start from. Default: [`StateStorage::Unknown`].
    pub storage: StateStorage,
    /// Hides the entries and the snapshots that would lead to another state than an upgrade has
    /// chosen. The default hides nothing.
    pub baseline: Baseline,
}

/// Where the state machine keeps its state (ADR 9).
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum StateStorage {
    /// In memory, so only a full snapshot can restore it.
    InMemory,
    /// In storage that has opened at this [`SnapshotMeta::checkpoint_id`], or at
    /// [`EntryId::ZERO`] if it is empty.
    OnDisk(EntryId),
    /// The caller has no state machine to ask, and assumes that the newest checkpoint is complete.
    Unknown,
}

impl LogOptions {
    /// The default options for a log of `cluster`.
    pub fn new(cluster: ClusterId, bootstrap: Option<Membership>) -> LogOptions {
        LogOptions {
            cluster,
            group: GroupId(0),
            segment_bytes: 16 << 20,
            max_window_bytes: 64 << 20,
            bootstrap,
            rolled_back: false,
            allow_damage: false,
            max_level: Level::MAX,
            storage: StateStorage::Unknown,
            baseline: Baseline::default(),
        }
    }
}

/// The result of opening a log: the state that the writer needs to continue.
pub(crate) struct OpenedLog<F> {
    pub(crate) file: F,
    pub(crate) segment_len: u64,
    pub(crate) end: Position,
    pub(crate) next_batch: u64,
    /// The number of the first batch in the last segment.
    pub(crate) first_batch: u64,
    pub(crate) index: LogIndex,
    pub(crate) summaries: VecDeque<SegmentSummary>,
    pub(crate) hard_state: HardState,
    pub(crate) warnings: Vec<String>,
}

/// Opens the log or creates it.
pub(crate) fn open<D: Disk + Clone>(
    disk: &D,
    options: &LogOptions,
) -> Result<(OpenedLog<D::File>, Stored), LogError> {
    let in_bounds = (MIN_SEGMENT_BYTES..=MAX_SEGMENT_BYTES as u64).contains(&options.segment_bytes);
    assert!(in_bounds, "segment_bytes must be between 4 KiB and 1 GiB");
    assert!(
        options.segment_bytes.is_multiple_of(SECTOR as u64),
        "segment_bytes must be a multiple of 512"
    );
    let LogOptions { cluster, group, max_window_bytes, allow_damage, max_level, .. } = *options;
    let manifest = Manifest::read(disk, cluster, group)?;
    let (closed, warning) = ShutdownRecord::read(disk)?.unzip();
    if manifest.is_none() {
        check_log_is_new(disk, closed)?;
    }
    let mut segments = list_segments(disk, manifest.as_ref())?;
    if segments.is_empty() {
        create(
            disk,
            &first_header(options),
            Some(PreallocatedSegment::prepare(disk, options.segment_bytes)?),
        )?;
        segments.push(FIRST_SEGMENT);
    }
    let base = manifest.map_or(EntryId::ZERO, |manifest| manifest.base);
    let durable_prefix = DurablePrefix::read(disk, closed)?;
    let recovery = RecoveryOptions {
        cluster,
        group,
        max_window_bytes,
        base,
        closed,
        durable_prefix,
        allow_damage,
    };
    let mut recovered = replay_segments(disk, recovery, &segments)?;
    if manifest.is_none() && (segments.len() > 1 || recovered.replay.batches > 1) {
        let reason = "file is missing, but the log is not new";
        return Err(LogError::corrupt(MANIFEST_FILE, 0, reason));
    }
    if let Some(closed) = closed {
        closed.check(&recovered.shutdown_record(recovery))?;
    }
    let snapshots = SnapshotOptions { cluster, group, chunk_bytes: 1, max_level };
    let index = &mut recovered.replay.index;
    if index.holds(options.baseline.last_command) {
        index.compact(options.baseline.last_command);
    }
    let mut selection = SnapshotSelection::find(disk, &snapshots, index, options)?;
    if closed.is_some() && selection.unfinished {
        let reason = "the log lacks the last entry of the newest snapshot, but the node was shut down cleanly";
        return Err(LogError::corrupt(SEGMENT_DIR, 0, reason));
    }
    // All checks that can refuse the log have passed. Only the code below changes files.
    if let Some(through) = recovered.damaged_through {
        durable_prefix.persist(disk, through)?;
    }
    selection.quarantine(disk)?;
    if let StateStorage::OnDisk(_) = options.storage {
        snapshot::attachment::remove_orphans(disk)?;
    }
    if selection.snapshot.is_some() {
        // Sync the snapshot directory, because its last sync may have failed or been interrupted.
        // The file name of the chosen snapshot must be durable before older snapshots are removed.
        let synced = disk.sync_dir(SNAPSHOT_DIR);
        synced.map_err(|error| LogError::io("cannot sync", SNAPSHOT_DIR, error))?;
    }
    remove_unfinished(disk, &segments)?;
    let mut file = repair(disk, recovery, &recovered)?;
    if manifest.is_none() {
        if recovered.replay.batches == 0 && options.bootstrap.is_some() {
            write_bootstrap(disk, &file, options, &recovered)?;
            recovered = replay_segments(disk, recovery, &segments)?;
        }
        Manifest { cluster, group, first_segment: FIRST_SEGMENT, base }.write(disk)?;
    }
    if let (true, Some(meta)) = (selection.unfinished, &selection.snapshot) {
        (file, recovered) = finish_install(disk, options, recovery, &recovered, meta)?;
    }
    let mut warnings = std::mem::take(&mut recovered.replay.warnings);
    warnings.append(&mut selection.warnings);
    warnings.extend(warning.flatten());
    let stored = stored(&mut recovered, selection);
    let Recovered { replay, header, end, .. } = recovered;
    let opened = OpenedLog {
        file,
        segment_len: header.len,
        end,
        next_batch: replay.next_batch,
        first_batch: header.batch,
        index: replay.index,
        summaries: replay.summaries,
        hard_state: replay.hard_state,
        warnings: warnings.iter().map(ToString::to_string).collect(),
    };
    Ok((opened, stored))
}

/// Called if `LOG` is missing. Fails if other files show that this node had a log before. See case
/// D14 in `docs/internals/log-format.md`.
fn check_log_is_new<D: Disk>(disk: &D, closed: Option<ShutdownRecord>) -> Result<(), LogError> {
    let reason = if closed.is_some() {
        "file is missing, but this node had a log when it was last stopped"
    } else if identity::has_known_peers(disk)? {
        "file is missing, but this node has connected to peers before, so its log was lost"
    } else if !snapshot::list(disk)?.is_empty() {
        "file is missing, but there is a snapshot"
    } else {
        return Ok(());
    };
    Err(LogError::corrupt(MANIFEST_FILE, 0, reason))
}

/// The initial state of an empty log that begins after a received snapshot.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub(crate) struct LogReset {
    pub(crate) base: EntryId,
    pub(crate) segment: u64,
    pub(crate) batch: u64,
    pub(crate) hard_state: HardState,
}

/// Completes an install that a crash interrupted: the log starts again after the received snapshot.
/// If the snapshot has a higher term than the node, the node takes that term and clears its vote.
fn finish_install<D: Disk>(
    disk: &D,
    options: &LogOptions,
    recovery: RecoveryOptions,
    recovered: &Recovered,
    meta: &SnapshotMeta,
) -> Result<(D::File, Recovered), LogError> {
    let base = meta.last;
    let found = recovered.replay.hard_state;
    let hard_state = if found.term >= meta.term {
        found
    } else {
        HardState { term: meta.term, vote: None, ..found }
    };
    let reset = LogReset {
        base,
        segment: recovered.end.segment + 1,
        batch: recovered.replay.next_batch,
        hard_state,
    };
    let (file, _) = reset_log(disk, options, reset)?;
    for summary in &recovered.replay.summaries {
        let name = segment_name(summary.segment);
        disk.remove(&name).map_err(|error| LogError::io("cannot remove", &name, error))?;
    }
    let recovered = replay_segments(
        disk,
        RecoveryOptions { base, closed: None, ..recovery },
        &[reset.segment],
    )?;
    assert!(recovered.replay.index.last() == base, "there is no gap between snapshot and log");
    Ok((file, recovered))
}

/// Starts an empty log after a snapshot: creates a segment without a predecessor, then records it
/// in `LOG` as the first segment. After a crash between the two steps, the next startup removes the
/// segment. Returns the file and the length of the segment.
pub(crate) fn reset_log<D: Disk>(
    disk: &D,
    options: &LogOptions,
    reset: LogReset,
) -> Result<(D::File, u64), LogError> {
    let LogOptions { cluster, group, segment_bytes, .. } = *options;
    let header = SegmentHeader {
        cluster,
        group,
        segment: reset.segment,
        len: segment_bytes,
        previous_end: NO_PREDECESSOR,
        previous: reset.base,
        batch: reset.batch,
        hard_state: reset.hard_state,
    };
    let manifest = Manifest { cluster, group, first_segment: reset.segment, base: reset.base };
    let file = create(disk, &header, None)?;
    manifest.write(disk)?;
    Ok((file, segment_bytes))
}

/// The numbers of the existing segments, in order. Fails if the first one or one in the middle is
/// missing (case D7).
pub(crate) fn list_segments<D: Disk>(
    disk: &D,
    manifest: Option<&Manifest>,
) -> Result<Vec<u64>, LogError> {
    let names =
        disk.list(SEGMENT_DIR).map_err(|error| LogError::io("cannot list", SEGMENT_DIR, error))?;
    let mut segments: Vec<u64> = names.iter().filter_map(|name| segment_of_name(name)).collect();
    segments.sort_unstable();
    let first = manifest.map_or(FIRST_SEGMENT, |manifest| manifest.first_segment);
    // Ignores compacted segments that a crash left behind.
    segments.retain(|segment| *segment >= first);
    if let Some(last) = segments.last()
        && *last > first
        && has_no_predecessor(disk, *last)?
    {
        segments.pop();
    }
    for (expected, found) in (first..).zip(&segments) {
        if expected != *found {
            let reason = format!("segment is missing, but {} exists", segment_name(*found));
            return Err(LogError::corrupt(&segment_name(expected), 0, reason));
        }
    }
    if manifest.is_some() && segments.is_empty() {
        return Err(LogError::corrupt(
            &segment_name(first),
            0,
            "segment is missing; the log was lost",
        ));
    }
    Ok(segments)
}

/// Whether the header of the segment says that it has no predecessor, because a snapshot install
/// created it. Used to find the empty segment that an interrupted install left behind. Returns
/// false for a damaged header, which recovery reports later.
fn has_no_predecessor<D: Disk>(disk: &D, segment: u64) -> Result<bool, LogError> {
    let name = segment_name(segment);
    let bytes = disk.open(&name).and_then(|file| read_chunk(disk, &file, 0, SECTOR));
    let bytes = bytes.map_err(|error| LogError::io("cannot read", &name, error))?;
    let header =
        bytes.first_chunk::<SECTOR>().and_then(|sector| SegmentHeader::decode(&name, sector).ok());
    Ok(header.is_some_and(|header| header.previous_end == NO_PREDECESSOR))
}

/// Removes temporary files that a crash left, and segments that no longer belong to the log. The
/// removal need not be durable, because the log never uses these files.
fn remove_unfinished<D: Disk>(disk: &D, segments: &[u64]) -> Result<(), LogError> {
    let failed = |error| LogError::io("cannot clean up", SEGMENT_DIR, error);
    for name in disk.list(SEGMENT_DIR).map_err(failed)? {
        let unfinished =
            name.strip_suffix(TMP_SUFFIX).is_some_and(|name| segment_of_name(name).is_some());
        let path = format!("{SEGMENT_DIR}/{name}");
        if unfinished
            || path == PREALLOCATED_FILE
            || segment_of_name(&name).is_some_and(|segment| !segments.contains(&segment))
        {
            disk.remove(&path).map_err(failed)?;
        }
    }
    Ok(())
}

fn first_header(options: &LogOptions) -> SegmentHeader {
    SegmentHeader {
        cluster: options.cluster,
        group: options.group,
        segment: FIRST_SEGMENT,
        len: options.segment_bytes,
        previous_end: 0,
        previous: EntryId::ZERO,
        batch: 1,
        hard_state: HardState { rolled_back: options.rolled_back, ..HardState::default() },
    }
}

/// Durably writes the first entry of a new cluster. This entry is the same on all initial members.
fn write_bootstrap<D: Disk>(
    disk: &D,
    file: &D::File,
    options: &LogOptions,
    recovered: &Recovered,
) -> Result<(), LogError> {
    let Some(membership) = &options.bootstrap else { return Ok(()) };
    assert!(
        recovered.end.offset == SECTOR as u64,
        "the first entry directly follows the segment header"
    );
    let mut encoder = Encoder::new(options.group, Seed::new(options.cluster, FIRST_SEGMENT));
    encoder.begin(
        Seed::new(options.cluster, FIRST_SEGMENT),
        recovered.end.offset,
        recovered.end,
        recovered.replay.next_batch,
        recovered.replay.hard_state,
    );
    encoder.entry(&Entry::bootstrap(membership.clone()));
    encoder.finish();
    let name = segment_name(FIRST_SEGMENT);
    let failed = |error| LogError::io("cannot write", &name, error);
    assert!(
        recovered.end.offset + encoder.bytes().len() as u64 <= recovered.header.len,
        "a membership fits a segment"
    );
    disk.write_at(file, encoder.bytes(), recovered.end.offset).map_err(failed)?;
    disk.sync(file).map_err(failed)
}

/// Builds the state from which the Raft core starts. If the snapshot covers damaged entries, the
/// log is compacted through the last of them, so they need no repair.
fn stored(recovered: &mut Recovered, selection: SnapshotSelection) -> Stored {
    let SnapshotSelection { snapshot, lost, .. } = selection;
    let covered = snapshot.as_ref().map_or(Index(0), |meta| meta.last.index);
    let index = &mut recovered.replay.index;
    let unwanted = index.damaged().rfind(|id| id.index <= covered);
    if let Some(unwanted) = unwanted {
        index.compact(unwanted);
    }
    let damaged: Vec<EntryId> = index.damaged().collect();
    let tail = recovered.take_tail();
    let index = &recovered.replay.index;
    if let Some(newest) = tail.last() {
        assert!(newest.id == index.last(), "the newest entry in memory is the last of the log");
    }
    let tail: Vec<Entry> =
        tail.into_iter().filter(|entry| entry.id.index > index.base().index).collect();
    Stored {
        hard_state: recovered.replay.hard_state,
        snapshot_lost: lost,
        base: index.base(),
        term_starts: index.term_starts().to_vec(),
        memberships: memberships(snapshot.as_ref(), &recovered.replay.memberships),
        snapshot,
        damaged,
        tail,
        last: index.last(),
    }
}

/// The membership in the snapshot, followed by those in the log after it.
fn memberships(
    snapshot: Option<&SnapshotMeta>,
    in_log: &[(Index, Arc<Membership>)],
) -> Vec<(Index, Arc<Membership>)> {
    let covered = snapshot.map(|meta| (meta.membership_index, Arc::clone(&meta.membership)));
    let from = covered.as_ref().map_or(Index(0), |(index, _)| *index);
    covered.into_iter().chain(in_log.iter().filter(|(index, _)| *index > from).cloned()).collect()
}
