//! Opens a log: examines and repairs the segments, completes an interrupted install of a snapshot, and creates the
//! first segment and the first entry of a new log.

use std::collections::VecDeque;
use std::sync::Arc;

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
    BESIDE, FIRST_SEGMENT, FOLLOWS_NOTHING, MAX_SEGMENT_BYTES, MIN_SEGMENT_BYTES, Position, SEGMENT_DIR,
    SegmentHeader, SegmentMark, create, segment_name, segment_of_name,
};
use crate::log::index::LogIndex;
use crate::log::preallocate::{SPARE_FILE, Spare};
use crate::log::read::read_chunk;
use crate::meta::closed::Closing;
use crate::meta::identity;
use crate::meta::manifest::{MANIFEST_FILE, Manifest};
use crate::recovery::replay::{Examined, Expected, examine, repair};
use crate::recovery::snapshot_selection::Meeting;
use crate::recovery::tail::Proven;
use crate::snapshot;
use crate::snapshot::file::{SNAPSHOT_DIR, SnapshotOptions};

/// The settings of a log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LogOptions {
    /// The cluster that the log belongs to. Each segment header holds its id.
    pub cluster: ClusterId,
    /// The Raft group; always 0 today.
    pub group: GroupId,
    /// The length of a new segment file in bytes: a multiple of 512, at least 4,096. A larger batch gets a segment of
    /// its own size.
    pub segment_bytes: u64,
    /// Recovery returns the newest entries for the Raft core to keep in memory. This is the limit for their size, in bytes. The
    /// last entry is always returned, unless it is damaged.
    pub max_window_bytes: usize,
    /// The members of a new cluster, written as the first entry of a new log. `None` for a node that joins an
    /// existing cluster. Ignored if the log exists.
    pub bootstrap: Option<Membership>,
    /// Whether a new log starts with [`HardState::behind`] set, because the node may have had another log before. Ignored if the log exists.
    pub behind: bool,
    /// Whether to open a log that has lost the bytes of some entries ([`Stored::damaged`]) or its snapshot
    /// ([`Stored::snapshot_lost`]). If not, any damage is an error.
    pub opens_damaged: bool,
    /// The highest feature level that this binary understands. A log whose snapshot has a higher level is refused
    /// before anything on the disk changes.
    pub max_level: Level,
}

impl LogOptions {
    /// The default settings: segments of 16 MiB, and recovery returns up to 64 MiB of the newest entries.
    pub fn new(cluster: ClusterId, bootstrap: Option<Membership>) -> LogOptions {
        LogOptions {
            cluster,
            group: GroupId(0),
            segment_bytes: 16 << 20,
            max_window_bytes: 64 << 20,
            bootstrap,
            behind: false,
            opens_damaged: false,
            max_level: Level::MAX,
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
    pub(crate) marks: VecDeque<SegmentMark>,
    pub(crate) hard_state: HardState,
    pub(crate) notes: Vec<String>,
}

/// Opens the log or creates it.
pub(crate) fn open<D: Disk + Clone>(
    disk: &D,
    options: &LogOptions,
) -> Result<(OpenedLog<D::File>, Stored), LogError> {
    let in_bounds = (MIN_SEGMENT_BYTES..=MAX_SEGMENT_BYTES as u64).contains(&options.segment_bytes);
    assert!(in_bounds, "segment_bytes is between 4,096 and 1 GiB");
    assert!(options.segment_bytes.is_multiple_of(SECTOR as u64), "segment_bytes is a multiple of 512");
    let LogOptions { cluster, group, max_window_bytes, opens_damaged, max_level, .. } = *options;
    let manifest = Manifest::read(disk, cluster, group)?;
    let (closed, flaw) = Closing::read(disk)?.unzip();
    if manifest.is_none() {
        refuse_without_manifest(disk, closed)?;
    }
    let mut segments = list_segments(disk, manifest.as_ref())?;
    if segments.is_empty() {
        create(disk, &first_header(options), Some(Spare::prepare(disk, options.segment_bytes)?))?;
        segments.push(FIRST_SEGMENT);
    }
    let base = manifest.map_or(EntryId::ZERO, |manifest| manifest.base);
    let proven = Proven::read(disk, closed)?;
    let expected =
        Expected { cluster, group, max_window_bytes, base, closed, proven, damage_kept: opens_damaged };
    let mut examined = examine(disk, expected, &segments)?;
    if manifest.is_none() && (segments.len() > 1 || examined.replay.batches > 1) {
        let what = "the file is missing, but the log is not new";
        return Err(LogError::corrupt(MANIFEST_FILE, 0, what));
    }
    if let Some(closed) = closed {
        closed.check(&examined.closing(expected))?;
    }
    let snapshots = SnapshotOptions { cluster, group, chunk_bytes: 1, max_level };
    let mut meeting = Meeting::find(disk, &snapshots, &examined.replay.index, opens_damaged)?;
    if closed.is_some() && meeting.unfinished {
        let what = "the log lacks the last entry of the newest snapshot, but the node was shut down cleanly";
        return Err(LogError::corrupt(SEGMENT_DIR, 0, what));
    }
    // All checks that can refuse the log have passed. Only the code below changes files.
    if let Some(through) = examined.damaged_through {
        proven.keep(disk, through)?;
    }
    meeting.put_aside(disk)?;
    if meeting.snapshot.is_some() {
        // Sync the snapshot directory, because its last sync may have failed or been interrupted. The file name of the chosen
        // snapshot must be durable before older snapshots are removed.
        let synced = disk.sync_dir(SNAPSHOT_DIR);
        synced.map_err(|error| LogError::io("cannot sync", SNAPSHOT_DIR, error))?;
    }
    remove_unfinished(disk, &segments)?;
    let mut file = repair(disk, expected, &examined)?;
    if manifest.is_none() {
        if examined.replay.batches == 0 && options.bootstrap.is_some() {
            write_bootstrap(disk, &file, options, &examined)?;
            examined = examine(disk, expected, &segments)?;
        }
        Manifest { cluster, group, first_segment: FIRST_SEGMENT, base }.write(disk)?;
    }
    if let (true, Some(meta)) = (meeting.unfinished, &meeting.snapshot) {
        (file, examined) = finish_install(disk, options, expected, &examined, meta)?;
    }
    let mut notes = std::mem::take(&mut examined.replay.notes);
    notes.append(&mut meeting.notes);
    notes.extend(flaw.flatten());
    let stored = stored(&mut examined, meeting);
    let Examined { replay, header, end, .. } = examined;
    let opened = OpenedLog {
        file,
        segment_len: header.len,
        end,
        next_batch: replay.next_batch,
        first_batch: header.batch,
        index: replay.index,
        marks: replay.marks,
        hard_state: replay.hard_state,
        notes: notes.iter().map(ToString::to_string).collect(),
    };
    Ok((opened, stored))
}

/// Called if the file `LOG` is missing. Fails if other files show that this node had a log before. See case D14 in `docs/log-format.md`.
fn refuse_without_manifest<D: Disk>(disk: &D, closed: Option<Closing>) -> Result<(), LogError> {
    let what = if closed.is_some() {
        "the file is missing, but this node had a log when it was last stopped"
    } else if identity::has_met_peers(disk)? {
        "the file is missing, but this node has connected to peers, which needs a log: the log was here and is gone"
    } else if !snapshot::list(disk)?.is_empty() {
        "the file is missing, but there is a snapshot, which needs a log"
    } else {
        return Ok(());
    };
    Err(LogError::corrupt(MANIFEST_FILE, 0, what))
}

/// The initial state of an empty log that begins after a received snapshot.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub(crate) struct Anew {
    pub(crate) base: EntryId,
    pub(crate) segment: u64,
    pub(crate) batch: u64,
    pub(crate) hard_state: HardState,
}

/// Completes an install that a crash interrupted: the log starts again after the received snapshot. If the snapshot has
/// a higher term than the node, the node takes that term and clears its vote.
fn finish_install<D: Disk>(
    disk: &D,
    options: &LogOptions,
    expected: Expected,
    examined: &Examined,
    meta: &SnapshotMeta,
) -> Result<(D::File, Examined), LogError> {
    let (base, found) = (meta.last, examined.replay.hard_state);
    let hard_state =
        if found.term >= meta.term { found } else { HardState { term: meta.term, vote: None, ..found } };
    let anew =
        Anew { base, segment: examined.end.segment + 1, batch: examined.replay.next_batch, hard_state };
    let (file, _) = begin_anew(disk, options, anew)?;
    for mark in &examined.replay.marks {
        let name = segment_name(mark.segment);
        disk.remove(&name).map_err(|error| LogError::io("cannot remove", &name, error))?;
    }
    let examined = examine(disk, Expected { base, closed: None, ..expected }, &[anew.segment])?;
    assert!(examined.replay.index.last() == base, "log and snapshot meet");
    Ok((file, examined))
}

/// Starts an empty log after a snapshot: creates a segment without a predecessor, then records it in the file LOG as the first
/// segment. After a crash between the two steps, the next start removes the segment. Returns the file and the length of the
/// segment.
pub(crate) fn begin_anew<D: Disk>(
    disk: &D,
    options: &LogOptions,
    anew: Anew,
) -> Result<(D::File, u64), LogError> {
    let LogOptions { cluster, group, segment_bytes, .. } = *options;
    let header = SegmentHeader {
        cluster,
        group,
        segment: anew.segment,
        len: segment_bytes,
        previous_end: FOLLOWS_NOTHING,
        previous: anew.base,
        batch: anew.batch,
        hard_state: anew.hard_state,
    };
    let manifest = Manifest { cluster, group, first_segment: anew.segment, base: anew.base };
    let file = create(disk, &header, None)?;
    manifest.write(disk)?;
    Ok((file, segment_bytes))
}

/// The numbers of the existing segments, in order. Fails if the first one or one in the middle is missing (case D7).
pub(crate) fn list_segments<D: Disk>(disk: &D, manifest: Option<&Manifest>) -> Result<Vec<u64>, LogError> {
    let names = disk.list(SEGMENT_DIR).map_err(|error| LogError::io("cannot list", SEGMENT_DIR, error))?;
    let mut segments: Vec<u64> = names.iter().filter_map(|name| segment_of_name(name)).collect();
    segments.sort_unstable();
    let first = manifest.map_or(FIRST_SEGMENT, |manifest| manifest.first_segment);
    // Ignores compacted segments that a crash left behind.
    segments.retain(|segment| *segment >= first);
    if let Some(last) = segments.last()
        && *last > first
        && follows_nothing(disk, *last)?
    {
        segments.pop();
    }
    for (expected, found) in (first..).zip(&segments) {
        if expected != *found {
            let what = format!("the segment is missing, but there is {}", segment_name(*found));
            return Err(LogError::corrupt(&segment_name(expected), 0, what));
        }
    }
    if manifest.is_some() && segments.is_empty() {
        return Err(LogError::corrupt(
            &segment_name(first),
            0,
            "the segment is missing: the log was here and is gone",
        ));
    }
    Ok(segments)
}

/// Whether the header of the segment says that it has no predecessor, because a snapshot install created it. Used to find the
/// empty segment that an interrupted install left behind. Returns false for a damaged header, which recovery reports later.
fn follows_nothing<D: Disk>(disk: &D, segment: u64) -> Result<bool, LogError> {
    let name = segment_name(segment);
    let bytes = disk.open(&name).and_then(|file| read_chunk(disk, &file, 0, SECTOR));
    let bytes = bytes.map_err(|error| LogError::io("cannot read", &name, error))?;
    let header = bytes.first_chunk::<SECTOR>().and_then(|sector| SegmentHeader::decode(&name, sector).ok());
    Ok(header.is_some_and(|header| header.previous_end == FOLLOWS_NOTHING))
}

/// Removes temporary files that a crash left, and segments that no longer belong to the log. The removal need not be durable, because the log never
/// uses these files.
fn remove_unfinished<D: Disk>(disk: &D, segments: &[u64]) -> Result<(), LogError> {
    let failed = |error| LogError::io("cannot tidy", SEGMENT_DIR, error);
    for name in disk.list(SEGMENT_DIR).map_err(failed)? {
        let unfinished = name.strip_suffix(BESIDE).is_some_and(|name| segment_of_name(name).is_some());
        let path = format!("{SEGMENT_DIR}/{name}");
        if unfinished
            || path == SPARE_FILE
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
        hard_state: HardState { behind: options.behind, ..HardState::default() },
    }
}

/// Durably writes the first entry of a new cluster. This entry is the same on all initial members.
fn write_bootstrap<D: Disk>(
    disk: &D,
    file: &D::File,
    options: &LogOptions,
    examined: &Examined,
) -> Result<(), LogError> {
    let Some(membership) = &options.bootstrap else { return Ok(()) };
    assert!(examined.end.offset == SECTOR as u64, "the first entry stands at the front of the first segment");
    let mut encoder = Encoder::new(options.group, Seed::new(options.cluster, FIRST_SEGMENT));
    encoder.begin(
        Seed::new(options.cluster, FIRST_SEGMENT),
        examined.end.offset,
        examined.end,
        examined.replay.next_batch,
        examined.replay.hard_state,
    );
    encoder.entry(&Entry::bootstrap(membership.clone()));
    encoder.finish();
    let name = segment_name(FIRST_SEGMENT);
    let failed = |error| LogError::io("cannot write", &name, error);
    assert!(
        examined.end.offset + encoder.bytes().len() as u64 <= examined.header.len,
        "a membership fits a segment"
    );
    disk.write_at(file, encoder.bytes(), examined.end.offset).map_err(failed)?;
    disk.sync(file).map_err(failed)
}

/// Builds the state from which the Raft core starts. If the snapshot covers damaged entries, the log is compacted through the
/// last of them, so they need no repair.
fn stored(examined: &mut Examined, meeting: Meeting) -> Stored {
    let Meeting { snapshot, lost, .. } = meeting;
    let covered = snapshot.as_ref().map_or(Index(0), |meta| meta.last.index);
    let index = &mut examined.replay.index;
    let unwanted = index.damaged().rfind(|id| id.index <= covered);
    if let Some(unwanted) = unwanted {
        index.compact(unwanted);
    }
    let damaged: Vec<EntryId> = index.damaged().collect();
    let tail = examined.take_tail();
    let index = &examined.replay.index;
    if let Some(newest) = tail.last() {
        assert!(newest.id == index.last(), "the newest entry in memory is the last of the log");
    }
    let tail: Vec<Entry> = tail.into_iter().filter(|entry| entry.id.index > index.base().index).collect();
    Stored {
        hard_state: examined.replay.hard_state,
        snapshot_lost: lost,
        base: index.base(),
        term_starts: index.term_starts().to_vec(),
        memberships: memberships(snapshot.as_ref(), &examined.replay.memberships),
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
