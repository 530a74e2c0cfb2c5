//! Scenarios (stories) with damaged disks, each with one correct result. Simulator runs damage disks at random; these scenarios cause
//! each kind of damage on purpose, so they detect a planted bug at once.

use std::io::{Read, Write};
use std::panic::catch_unwind;
use std::sync::Arc;

use bytes::Bytes;
use quorate_raft::entry::{Entry, HardState, Membership, Payload};
use quorate_raft::level::Level;
use quorate_raft::snapshot::SnapshotMeta;
use quorate_raft::types::{ClusterId, EntryId, GroupId, Index, NodeId, Term, WriteNumber};
use quorate_sim::disk::{Fault, SimDisk};
use quorate_sim::rng::Rng;
use quorate_wal::{
    Content, DataDir, Incoming, Log, LogError, LogOptions, SnapshotFile, SnapshotOptions, SnapshotWriter,
};

/// A disk scenario: its name, and a function that returns true if the scenario passes.
type Story = (&'static str, fn() -> bool);

const STORIES: &[Story] = &[
    ("a failed sync is never followed by a good one", a_failed_sync_is_final),
    ("damage at the end of the log is named, not cut", damage_is_named),
    ("a damaged batch is named at every start", damage_is_named_again),
    ("a batch in the wrong place is named, not cut", a_misdirected_batch_is_named),
    ("a log that is gone is missed, not made anew", a_lost_log_is_missed),
    ("the log is cut behind a durable snapshot only", a_snapshot_outlives_what_it_covers),
    ("an install that is interrupted leaves the old log or the new one", an_install_is_all_or_nothing),
];

/// The names of the disk scenarios that fail or panic.
pub(super) fn broken() -> impl Iterator<Item = &'static str> {
    STORIES.iter().filter(|(_, story)| !catch_unwind(story).unwrap_or(false)).map(|(name, _)| *name)
}

fn a_failed_sync_is_final() -> bool {
    let disk = SimDisk::new(Rng::new(1));
    let mut log = open(&disk).expect("an empty disk takes a log");
    // Write once before the fault: the first write removes the log's shutdown marker, which takes an extra sync.
    persist(&mut log, 1, &[entry(2)]).expect("the disk is sound");
    disk.inject(Fault::SyncError, 0);
    let first = persist(&mut log, 2, &[entry(3)]);
    let second = persist(&mut log, 3, &[entry(4)]);
    first.is_err() && matches!(second, Err(LogError::Poisoned))
}

fn damage_is_named() -> bool {
    let disk = filled();
    change(&disk, |bytes, start, _| bytes[start] ^= 1);
    matches!(open(&disk), Err(LogError::Corrupt { .. }))
}

fn damage_is_named_again() -> bool {
    let disk = filled();
    // Zero the first sector of each of the last two batches. The last batch then looks like an incomplete write. But its footer
    // proves that the earlier batch was durable, so the log must report the earlier batch as damaged.
    change(&disk, |bytes, start, _| {
        bytes[start - 2 * SECTOR..start - SECTOR].fill(0);
        bytes[start..start + SECTOR].fill(0);
    });
    let is_named = || open_damaged(&disk).is_ok_and(|log| log.damaged() == [EntryId::new(1, 2)]);
    is_named() && is_named()
}

fn a_misdirected_batch_is_named() -> bool {
    let disk = filled();
    change(&disk, |bytes, start, end| {
        let batch = bytes[start..end].to_vec();
        bytes[start..end].fill(0);
        let to = bytes.len() - batch.len();
        bytes[to..].copy_from_slice(&batch);
    });
    matches!(open(&disk), Err(LogError::Corrupt { .. }))
}

fn a_lost_log_is_missed() -> bool {
    let disk = filled();
    disk.uproot(SEGMENT);
    matches!(open(&disk), Err(LogError::Corrupt { .. }))
}

fn a_snapshot_outlives_what_it_covers() -> bool {
    let disk = SimDisk::new(Rng::new(1));
    let mut log = open(&disk).expect("an empty disk takes a log");
    for index in 2..=40 {
        persist(&mut log, index, &[entry(index)]).expect("the disk is sound");
    }
    take(&disk, 40).expect("the disk is sound");
    log.compact(Index(40), &[]).expect("the disk is sound");
    drop(log);
    disk.crash_losing_all();
    open(&disk).is_ok() && holds_snapshot(&disk)
}

fn an_install_is_all_or_nothing() -> bool {
    let peer = SimDisk::new(Rng::new(2));
    drop(open(&peer).expect("an empty disk takes a log"));
    take(&peer, 40).expect("the disk is sound");
    let sent = SnapshotFile::open(&peer, &SNAPSHOTS, EntryId::new(1, 40)).expect("the disk is sound");
    let sent = sent.expect("it was taken just now");
    let chunk = |number| sent.chunk(number).expect("the disk is sound").expect("all chunks are there");
    (0..20).all(|operations| {
        let disk = filled();
        let mut log = open(&disk).expect("the disk is sound");
        let mut incoming = Incoming::begin(&disk, SNAPSHOTS, &chunk(0)).expect("the disk is sound");
        for number in 1..sent.chunks() {
            incoming.take(number, &chunk(number)).expect("the disk is sound");
        }
        let meta = incoming.finish().expect("the disk is sound");
        disk.crash_after(operations);
        let install = Content {
            number: WriteNumber(9),
            hard_state: None,
            install: Some(&meta),
            repaired: &[],
            entries: &[],
        };
        let _ = log.write(&[Content { hard_state: Some(VOTED), ..install }]);
        drop(log);
        disk.crash_losing_all();
        open(&disk).is_ok()
    })
}

/// Takes a snapshot that ends with the entry of this index.
fn take(disk: &SimDisk, index: u64) -> Result<(), LogError> {
    let members = Membership::of_voters([1, 2, 3].map(NodeId::new));
    let last = EntryId::new(1, index);
    let meta = SnapshotMeta {
        last,
        term: last.term,
        timestamp_ms: index,
        uptime_ms: 0,
        membership_index: Index(1),
        membership: Arc::new(members),
        level: Level::FIRST,
    };
    let mut writer = SnapshotWriter::begin(disk.clone(), SNAPSHOTS, meta)?;
    writer.write_all(b"the state of the machine").expect("the disk is sound");
    writer.finish().map(|_| ())
}

fn holds_snapshot(disk: &SimDisk) -> bool {
    let mut state = Vec::new();
    let newest = SnapshotFile::newest(disk, &SNAPSHOTS).expect("the header is whole");
    newest.is_some_and(|newest| newest.into_reader().read_to_end(&mut state).is_ok())
}

/// Creates a disk with a durable log of three entries. Entries 2 and 3 are each written in a separate batch.
fn filled() -> SimDisk {
    let disk = SimDisk::new(Rng::new(1));
    let mut log = open(&disk).expect("an empty disk takes a log");
    persist(&mut log, 1, &[entry(2)]).expect("the disk is sound");
    persist(&mut log, 2, &[entry(3)]).expect("the disk is sound");
    drop(log);
    disk.crash_losing_all();
    // The scenarios want to damage the last batch of the log, and they look for it only in the first segment.
    assert!(disk.contents(SECOND_SEGMENT).is_none(), "all of it stands in the first segment");
    disk
}

/// Modifies the log's first segment. The closure gets its bytes, and the start and end offsets of the last batch.
fn change(disk: &SimDisk, change: impl FnOnce(&mut [u8], usize, usize)) {
    let mut bytes = disk.contents(SEGMENT).expect("the log has a segment");
    let used = bytes.chunks(SECTOR).rposition(|sector| sector.iter().any(|byte| *byte != 0));
    let end = (used.expect("the segment is not empty") + 1) * SECTOR;
    // A batch of one small entry takes two sectors: the records and the footer.
    change(&mut bytes, end - 2 * SECTOR, end);
    disk.plant(SEGMENT, &bytes);
}

fn open(disk: &SimDisk) -> Result<Log<SimDisk>, LogError> {
    let members = Membership::of_voters([1, 2, 3].map(NodeId::new));
    let options = LogOptions { segment_bytes: 16 << 10, ..LogOptions::new(CLUSTER, Some(members)) };
    Ok(Log::open(DataDir::open(disk.clone())?, options)?.0)
}

/// Opens the log as a node does: damaged entries are tolerated, because peers can repair them.
fn open_damaged(disk: &SimDisk) -> Result<Log<SimDisk>, LogError> {
    let options =
        LogOptions { segment_bytes: 16 << 10, opens_damaged: true, ..LogOptions::new(CLUSTER, None) };
    Ok(Log::open(DataDir::open(disk.clone())?, options)?.0)
}

fn persist(log: &mut Log<SimDisk>, number: u64, entries: &[Entry]) -> Result<(), LogError> {
    log.write(&[Content {
        number: WriteNumber(number),
        hard_state: None,
        install: None,
        repaired: &[],
        entries,
    }])?;
    log.sync().map(|_| ())
}

fn entry(index: u64) -> Entry {
    let payload = Payload::Command(Bytes::from_static(b"a small command"));
    Entry { id: EntryId::new(1, index), timestamp_ms: index, uptime_ms: 0, payload }
}

/// The cluster id in all disk scenarios.
const CLUSTER: ClusterId = ClusterId(*b"broken disk tale");
const SNAPSHOTS: SnapshotOptions =
    SnapshotOptions { cluster: CLUSTER, group: GroupId(0), chunk_bytes: 8, max_level: Level::FIRST };
const VOTED: HardState = HardState { term: Term(1), vote: None, behind: false };
/// The name of a log's first segment.
const SEGMENT: &str = "wal/0000000000000001.seg";
/// The name of a log's second segment.
const SECOND_SEGMENT: &str = "wal/0000000000000002.seg";
/// The sector size in bytes. A disk writes a sector completely or not at all.
const SECTOR: usize = 512;
