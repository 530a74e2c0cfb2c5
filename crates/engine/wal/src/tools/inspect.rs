//! Inspects a stopped node's data directory for `quorate log inspect`, without locking or modifying
//! it.

use std::fmt;

use quorate_raft::entry::HardState;
use quorate_raft::level::Level;
use quorate_raft::types::{ClusterId, EntryId, GroupId};

use crate::disk::Disk;
use crate::error::{LogError, Warning};
use crate::format::batch::{HARD_STATE_LEN, take_hard_state};
use crate::format::record::{Record, RecordKind, SECTOR, Seed, is_zero};
use crate::format::segment::{Position, SEGMENT_DIR, SegmentHeader, segment_name, segment_of_name};
use crate::meta::closed::{CLOSED_FILE, ShutdownRecord};
use crate::meta::identity::{self, NODE_FILE, Owner, PEERS_FILE};
use crate::meta::manifest::{MANIFEST_FILE, Manifest};
use crate::recovery::open::LogOptions;
use crate::recovery::open::list_segments;
use crate::recovery::replay::{RecoveryOptions, read_whole, replay_segments};
use crate::recovery::scan::{Batch, BatchFault, BrokenBatch, Item, Scanned, SegmentBytes};
use crate::recovery::snapshot_selection::SnapshotSelection;
use crate::recovery::tail::{self, DurablePrefix};
use crate::snapshot;
use crate::snapshot::file::{SnapshotFile, SnapshotOptions};

/// A finding about the log; `Display` gives one line. It never shows a payload, only its length and
/// checksum.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Finding {
    /// The file's name within the data directory.
    pub file: String,
    /// The offset in the file, in bytes.
    pub offset: u64,
    /// The text that describes the finding.
    pub what: String,
    /// The severity of the finding.
    pub state: FindingState,
}

/// The severity of a finding: whether the inspected data is intact, and if not, whether the node
/// can still start.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum FindingState {
    /// The inspected part of the log is intact.
    Good,
    /// A torn tail after a crash; the next startup removes it.
    Torn,
    /// The node can start, and will repair the damage from its peers.
    Repairable,
    /// The node cannot start.
    Damaged,
    /// A newer version wrote the file. Nothing is damaged, but this binary cannot read it.
    Newer,
}

/// How much [`inspect`] reports about intact data.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum Detail {
    /// One finding for each file and batch.
    Batches,
    /// Also one finding for each entry and hard state.
    Records,
}

/// The summary of an inspection: counts of files, records and problems.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Totals {
    /// The number of segment files.
    pub segments: u64,
    /// The number of intact snapshots.
    pub snapshots: u64,
    /// The number of batches that could be read, completely or in part.
    pub batches: u64,
    /// The number of entry records, including entries that were truncated later.
    pub entries: u64,
    /// The number of hard state records.
    pub hard_states: u64,
    /// The number of entries whose ids are known and whose bytes are lost.
    pub lost_entries: u64,
    /// The number of reported problems that are repairable: the node can still start
    /// ([`FindingState::Repairable`]).
    pub repairables: u64,
    /// The number of findings that are [`FindingState::Damaged`].
    pub damages: u64,
    /// The number of files in a newer format ([`FindingState::Newer`]).
    pub newer: u64,
    /// The highest feature level of the snapshots; 0 if there are none.
    pub level: Level,
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mark = match self.state {
            FindingState::Good => "",
            FindingState::Torn => "TORN ",
            FindingState::Repairable => "DAMAGED (repairable) ",
            FindingState::Damaged => "DAMAGED ",
            FindingState::Newer => "NEWER ",
        };
        write!(f, "{}:{} {mark}{}", self.file, self.offset, self.what)
    }
}

/// Reads the whole log and passes each finding to `on_finding`, ordered by files and offsets. The
/// last findings describe the log as a whole, as a start would see it.
///
/// # Errors
/// [`LogError::Io`] if the directory cannot be read, and [`LogError::OlderFormat`] if an older
/// version wrote it. Damage is a finding, not an error.
pub fn inspect<D: Disk + Clone>(
    disk: &D,
    detail: Detail,
    on_finding: &mut dyn FnMut(&Finding),
) -> Result<Totals, LogError> {
    let mut inspection = Inspection {
        detail,
        on_finding,
        totals: Totals::default(),
        damages: Vec::new(),
        owner: None,
        closed: None,
        durable_prefix: DurablePrefix::NOTHING,
    };
    inspection.identity(disk)?;
    let manifest = inspection.manifest(disk)?;
    inspection.shutdown_record(disk)?;
    let names = disk.list(SEGMENT_DIR).unwrap_or_default();
    let mut segments: Vec<u64> = names.iter().filter_map(|name| segment_of_name(name)).collect();
    segments.sort_unstable();
    for segment in &segments {
        inspection.segment(disk, *segment, segments.last() == Some(segment))?;
    }
    inspection.snapshots(disk)?;
    let segments =
        inspection.report_error(list_segments(disk, manifest.as_ref()))?.unwrap_or_default();
    if !segments.is_empty() {
        inspection.check_log(disk, manifest, &segments)?;
    }
    Ok(inspection.totals)
}

/// The working state of `inspect` while it checks the files of a data directory for damage.
struct Inspection<'a> {
    detail: Detail,
    on_finding: &'a mut dyn FnMut(&Finding),
    totals: Totals,
    /// The files and offsets of reported damage, so that the check of the whole log does not report
    /// them again.
    damages: Vec<(String, u64)>,
    owner: Option<(ClusterId, GroupId)>,
    closed: Option<ShutdownRecord>,
    durable_prefix: DurablePrefix,
}

impl Inspection<'_> {
    fn report(&mut self, file: &str, offset: u64, state: FindingState, what: String) {
        if matches!(state, FindingState::Damaged | FindingState::Repairable) {
            if self.damages.iter().any(|(known, at)| known == file && *at == offset) {
                return;
            }
            self.damages.push((file.to_owned(), offset));
            let damaged = u64::from(state == FindingState::Damaged);
            self.totals.damages += damaged;
            self.totals.repairables += 1 - damaged;
        }
        (self.on_finding)(&Finding { file: file.to_owned(), offset, what, state });
    }

    /// Returns the value of `result`. If `result` reports a damaged, foreign or too new file, emits
    /// a finding and returns `None`. Other errors are returned and end the inspection.
    fn report_error<T>(&mut self, result: Result<T, LogError>) -> Result<Option<T>, LogError> {
        match result {
            Ok(found) => Ok(Some(found)),
            Err(error @ LogError::Io { .. }) => Err(error),
            Err(LogError::Corrupt { file, offset, reason: what }) => {
                self.report(&file, offset, FindingState::Damaged, what);
                Ok(None)
            }
            Err(LogError::ClusterMismatch { file, found, .. }) => {
                self.report(
                    &file,
                    0,
                    FindingState::Damaged,
                    format!("belongs to another cluster, {found}"),
                );
                Ok(None)
            }
            Err(LogError::NewerFormat { file, found, .. }) => {
                self.totals.newer += 1;
                let what =
                    format!("has the newer format version {found}; inspect it with a newer binary");
                self.report(&file, 0, FindingState::Newer, what);
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }

    /// Reports the node and the cluster to which the data directory belongs, and the number of
    /// known peers.
    fn identity<D: Disk + Clone>(&mut self, disk: &D) -> Result<(), LogError> {
        match self.report_error(identity::owner_of(disk))? {
            Some(Some(Owner { cluster, node })) => {
                let what = format!("node {node} of cluster {cluster}");
                self.report(NODE_FILE, 0, FindingState::Good, what);
            }
            Some(None) => {
                let what = "file is missing, so the node's id and incarnation are unknown";
                self.report(NODE_FILE, 0, FindingState::Damaged, what.to_owned());
            }
            None => {}
        }
        match self.report_error(identity::peers_body(disk))? {
            Some(Some(peers)) => {
                let what = format!("{} known peers", peers.len() / identity::PEER_LEN);
                self.report(PEERS_FILE, 0, FindingState::Good, what);
            }
            Some(None) => {
                let what = "file is missing, so the incarnations of the peers are unknown";
                self.report(PEERS_FILE, 0, FindingState::Damaged, what.to_owned());
            }
            None => {}
        }
        Ok(())
    }

    fn manifest<D: Disk>(&mut self, disk: &D) -> Result<Option<Manifest>, LogError> {
        let found = self.report_error(Manifest::read_any(disk))?;
        if let Some(Some(manifest)) = found {
            let what = format!(
                "log of cluster {}, starting at segment {}",
                manifest.cluster, manifest.first_segment
            );
            self.report(MANIFEST_FILE, 0, FindingState::Good, what);
            self.owner = Some((manifest.cluster, manifest.group));
        } else if found.is_some() {
            self.report(MANIFEST_FILE, 0, FindingState::Damaged, "file is missing".to_owned());
        }
        Ok(found.flatten())
    }

    /// Reports where the log ended at the last clean shutdown, according to `CLOSED`.
    fn shutdown_record<D: Disk>(&mut self, disk: &D) -> Result<(), LogError> {
        let (found, warning) = self.report_error(ShutdownRecord::read(disk))?.flatten().unzip();
        if let Some(Warning { file, offset, reason: what }) = warning.flatten() {
            self.report(&file, offset, FindingState::Repairable, what);
        }
        if let Some(closed) = found {
            let what = format!(
                "clean shutdown after batch {}, which ends at {}:{}, last entry {}",
                closed.next_batch.saturating_sub(1),
                segment_name(closed.end.segment),
                closed.end.offset,
                closed.last
            );
            self.report(CLOSED_FILE, 0, FindingState::Good, what);
        }
        self.closed = found;
        self.durable_prefix =
            self.report_error(DurablePrefix::read(disk, found))?.unwrap_or(DurablePrefix::NOTHING);
        Ok(())
    }

    /// Checks the log and the snapshots together, as a starting node does, and reports the
    /// findings.
    fn check_log<D: Disk + Clone>(
        &mut self,
        disk: &D,
        manifest: Option<Manifest>,
        segments: &[u64],
    ) -> Result<(), LogError> {
        let Some((cluster, group)) = self.owner else { return Ok(()) };
        let base = manifest.map_or(EntryId::ZERO, |manifest| manifest.base);
        let closed = self.closed;
        let durable_prefix = self.durable_prefix;
        let options = RecoveryOptions {
            cluster,
            group,
            max_window_bytes: 0,
            base,
            closed,
            durable_prefix,
            allow_damage: true,
        };
        let Some(recovered) = self.report_error(replay_segments(disk, options, segments))? else {
            return Ok(());
        };
        if let Some(closed) = closed {
            self.report_error(closed.check(&recovered.shutdown_record(options)))?;
        }
        let index = &recovered.replay.index;
        let snapshots = SnapshotOptions { cluster, group, chunk_bytes: 1, max_level: Level::MAX };
        let options = LogOptions { allow_damage: true, ..LogOptions::new(cluster, None) };
        let selection = SnapshotSelection::find(disk, &snapshots, index, &options);
        let selection = self.report_error(selection)?.unwrap_or_default();
        for note in recovered.replay.warnings.iter().chain(&selection.warnings) {
            self.report(&note.file, note.offset, FindingState::Repairable, note.reason.clone());
        }
        let covered = selection.snapshot.map_or(base.index, |meta| meta.last.index);
        let file = segment_name(recovered.end.segment);
        for id in index.damaged().filter(|id| id.index > covered) {
            self.totals.lost_entries += 1;
            let what = format!("entry {id} is lost on this node; a peer may have a copy");
            // Bypass `report`, which would merge these findings because they share a file and
            // offset.
            let state = FindingState::Repairable;
            (self.on_finding)(&Finding { file: SEGMENT_DIR.to_owned(), offset: 0, what, state });
        }
        let hard_state = show_hard_state(recovered.replay.hard_state);
        let what = format!("end of log: last entry {}, {hard_state}", index.last());
        self.report(&file, recovered.end.offset, FindingState::Good, what);
        Ok(())
    }

    /// Reads and checks each snapshot completely. If a snapshot is damaged, the method `check_log`
    /// decides later whether the node can still start.
    fn snapshots<D: Disk + Clone>(&mut self, disk: &D) -> Result<(), LogError> {
        let Some((cluster, group)) = self.owner else { return Ok(()) };
        let options = SnapshotOptions { cluster, group, chunk_bytes: 1, max_level: Level::MAX };
        for (last, origin) in snapshot::list(disk).unwrap_or_default() {
            let name = snapshot::file_name(last, origin);
            let found = SnapshotFile::open_as(disk, &options, last, origin);
            let checked = found.and_then(|found| found.check().map(|()| found));
            let found = match checked {
                Ok(found) => found,
                Err(LogError::Corrupt { offset, reason: what, .. }) => {
                    self.report(&name, offset, FindingState::Repairable, what);
                    continue;
                }
                Err(error) => {
                    self.report_error::<()>(Err(error))?;
                    continue;
                }
            };
            self.totals.snapshots += 1;
            let bytes = found.name().bytes;
            let chunks = found.chunks() - 1;
            let level = found.meta().level;
            self.totals.level = self.totals.level.pointwise_max(level);
            let kind = if origin == snapshot::file::Origin::Checkpoint {
                "checkpoint"
            } else {
                "snapshot"
            };
            let what = format!(
                "{kind} up to entry {last}: {bytes} bytes, {chunks} chunks, feature level {level}"
            );
            self.report(&name, 0, FindingState::Good, what);
        }
        Ok(())
    }

    fn segment<D: Disk>(&mut self, disk: &D, segment: u64, is_last: bool) -> Result<(), LogError> {
        let file = segment_name(segment);
        let Some(bytes) = self.report_error(read_whole(disk, &file))? else { return Ok(()) };
        self.totals.segments += 1;
        let header =
            bytes.first_chunk::<SECTOR>().map(|sector| SegmentHeader::decode(&file, sector));
        let Some(header) = header else {
            self.report(
                &file,
                0,
                FindingState::Damaged,
                "file is shorter than a segment header".to_owned(),
            );
            return Ok(());
        };
        let Some(header) = self.report_error(header)? else { return Ok(()) };
        let hard_state = show_hard_state(header.hard_state);
        let what = format!(
            "segment {} of cluster {}, {} bytes, after entry {}, first batch {}, {hard_state}",
            header.segment, header.cluster, header.len, header.previous, header.batch
        );
        self.report(&file, 0, FindingState::Good, what);
        self.owner = self.owner.or(Some((header.cluster, header.group)));
        let seed = Seed::new(header.cluster, segment);
        self.batches(
            &SegmentBytes { file: &file, segment, group: header.group, seed, bytes: &bytes },
            is_last,
        );
        Ok(())
    }

    fn batches(&mut self, segment: &SegmentBytes<'_>, is_last: bool) {
        let mut at = SECTOR;
        loop {
            match segment.scan(at) {
                Scanned::Batch(batch) => {
                    self.batch(segment, at, &batch);
                    at = batch.end;
                }
                Scanned::Seal(next) => {
                    let what = format!("the log continues in {}", segment_name(next));
                    return self.report(segment.file, at as u64, FindingState::Good, what);
                }
                Scanned::BrokenBatch(broken) => {
                    let nothing = broken.case == BatchFault::NoStart
                        && is_zero(segment.bytes.get(at..).unwrap_or(&[]));
                    if nothing {
                        return;
                    }
                    match self.broken(segment, at, &broken, is_last) {
                        Some(end) => at = end,
                        None => return,
                    }
                }
            }
        }
    }

    /// Handles a broken batch at offset `at` of the segment, and adds any damage to the inspection
    /// report. Returns the offset at which the scan continues, or `None` if the scan of this
    /// segment is finished.
    fn broken(
        &mut self,
        segment: &SegmentBytes<'_>,
        at: usize,
        broken: &BrokenBatch,
        is_last: bool,
    ) -> Option<usize> {
        let here = Position { segment: segment.segment, offset: at as u64 };
        if is_last && self.closed.is_some_and(|closed| closed.end == here) {
            // At the last clean shutdown, the log ended at this offset. Any stray bytes after it
            // are reported later, by the check of the whole log.
            return None;
        }
        if is_last && tail::classify(segment, at, broken, self.durable_prefix).is_ok() {
            let what = format!("{}; the next startup truncates the log here", broken.reason);
            self.report(segment.file, at as u64, FindingState::Torn, what);
            return None;
        }
        if let Some(batch) = segment.salvage(at, broken) {
            for (place, what) in &batch.defects {
                self.report(segment.file, *place as u64, FindingState::Repairable, what.clone());
            }
            self.batch(segment, at, &batch);
            return Some(batch.end);
        }
        self.report(segment.file, broken.at as u64, FindingState::Damaged, broken.reason.clone());
        // Skip the damaged batch: search for the next intact batch, or for the end marker of the
        // segment.
        let later = (at + SECTOR..segment.bytes.len()).step_by(SECTOR);
        later
            .into_iter()
            .find(|at| matches!(segment.scan(*at), Scanned::Batch(_) | Scanned::Seal(_)))
    }

    fn batch(&mut self, segment: &SegmentBytes<'_>, at: usize, batch: &Batch) {
        self.totals.batches += 1;
        let runs: Vec<String> = batch
            .runs
            .iter()
            .map(|run| {
                format!(
                    "{}..={}",
                    run.first,
                    run.first.index.0.saturating_add(run.len).saturating_sub(1)
                )
            })
            .collect();
        let what = format!(
            "batch {}, {} bytes, entries [{}], durable up to {}:{}",
            batch.header.number,
            batch.end - at,
            runs.join(", "),
            segment_name(batch.header.durable.segment),
            batch.header.durable.offset
        );
        self.report(segment.file, at as u64, FindingState::Good, what);
        for item in &batch.items {
            let Item::Record(place, record) = item else { continue };
            let body = segment.bytes.get(record.body.clone()).unwrap_or(&[]);
            if record.header.kind == RecordKind::HardState {
                self.totals.hard_states += 1;
            } else {
                self.totals.entries += 1;
            }
            if self.detail == Detail::Records {
                self.report(
                    segment.file,
                    *place as u64,
                    FindingState::Good,
                    show_record(record, body),
                );
            }
        }
    }
}

/// Describes a record. Never shows its payload, only length and checksum.
fn show_record(record: &Record, mut body: &[u8]) -> String {
    let id = EntryId::new(record.header.term, record.header.index);
    let len = body.len();
    let kind = match record.header.kind {
        RecordKind::HardState if len == HARD_STATE_LEN => {
            let hard_state = take_hard_state(&mut body).map(show_hard_state);
            return format!("hard state {}", hard_state.as_deref().unwrap_or("out of range"));
        }
        RecordKind::HardState => "hard state with the wrong length",
        RecordKind::Noop => "no-op",
        RecordKind::Command => "command",
        RecordKind::Membership => "membership",
        RecordKind::RepairedNoop => "repaired no-op",
        RecordKind::RepairedCommand => "repaired command",
        RecordKind::RepairedMembership => "repaired membership",
        RecordKind::Start | RecordKind::Footer | RecordKind::Seal => "frame",
    };
    let checksum = crc32c::crc32c(body);
    format!(
        "{kind} {id}, {len} bytes, crc32c {checksum:08x}, timestamp {} ms",
        record.header.timestamp_ms
    )
}

fn show_hard_state(HardState { term, vote, rolled_back }: HardState) -> String {
    let vote = vote.map_or_else(|| "none".to_owned(), |node| node.to_string());
    let rolled_back = if rolled_back { ", rolled back" } else { "" };
    format!("{term}, vote {vote}{rolled_back}")
}
