//! A full disk does not stop the node. An operation that finds no space leaves the old files
//! unchanged, frees the space that it took, and can be repeated. The log still writes term and
//! vote. Each test makes one operation run out of space. Then it simulates a power loss at every
//! following disk access.

use std::io::Write;

use quorate_raft::entry::{Entry, HardState};
use quorate_raft::types::{EntryId, Index, WriteNumber};
use quorate_sim::disk::{Fault, SimDisk};
use quorate_sim::rng::Rng;
use quorate_wal::{
    DataDir, Identity, Log, LogError, Owner, PreallocatedSegment, SnapshotWriter, WriteRequest,
};

use crate::support::fixtures::{
    CLUSTER, START, command, commands, covers, newest, open, persist, receive, snapshot_options,
    state, take, vote,
};

fn sim() -> SimDisk {
    SimDisk::new(Rng::new(1))
}

fn content(number: u64, hard_state: Option<HardState>, entries: &[Entry]) -> WriteRequest<'_> {
    WriteRequest { number: WriteNumber(number), hard_state, install: None, repaired: &[], entries }
}

fn is_full<T>(result: &Result<T, LogError>) -> bool {
    matches!(result, Err(LogError::Full { .. }))
}

fn has_leftovers(disk: &SimDisk) -> bool {
    disk.names().iter().any(|name| name.ends_with(".tmp"))
}

/// If the disk has no space for a whole list of writes, the log still stores as many writes from
/// the front of the list as fit. Here the first write is a vote, and it must become durable.
#[test]
fn leading_writes_that_fit_succeed() {
    let disk = sim();
    let (mut log, _) = open(&disk, 8192).unwrap();
    persist(&mut log, 1, None, &commands(1, 2..=20)).unwrap();
    disk.set_rate(Fault::Full, 1000);
    let many = commands(2, 21..=80);
    let written = log.write(&[
        content(2, Some(vote(2, 2)), &[]),
        content(3, None, &many),
        content(4, Some(vote(3, 3)), &[]),
    ]);
    assert!(is_full(&written), "{written:?}");
    assert_eq!((log.written(), log.last()), (WriteNumber(2), EntryId::new(1, 20)));
    assert_eq!(log.sync().unwrap().number(), WriteNumber(2));
    drop(log);
    disk.crash_losing_all();
    let (_, stored) = open(&disk, 8192).unwrap();
    assert_eq!((stored.hard_state, stored.last), (vote(2, 2), EntryId::new(1, 20)));
}

/// Writes entries until the current segment is half full and the log asks its caller to prepare the
/// next segment file. Returns the size of that file.
fn fill_half(log: &mut Log<SimDisk>, last: &mut u64) -> u64 {
    loop {
        *last += 1;
        persist(log, *last, None, &[command(1, *last + 1, 300)]).unwrap();
        if let Some(len) = log.preallocation_due() {
            return len;
        }
    }
}

/// The prepared file can arrive after the log has started the next segment. The log must not ask
/// for a second file, and must accept the late file.
#[test]
fn a_prepared_segment_may_arrive_late() {
    let disk = sim();
    let (mut log, _) = open(&disk, 8192).unwrap();
    let mut last = 0;
    let len = fill_half(&mut log, &mut last);
    while disk.names().iter().filter(|name| name.ends_with(".seg")).count() < 3 {
        last += 1;
        persist(&mut log, last, None, &[command(1, last + 1, 300)]).unwrap();
        assert_eq!(log.preallocation_due(), None);
    }
    log.set_preallocated(Some(PreallocatedSegment::prepare(&disk, len).unwrap()));
}

/// The log asks its caller to allocate the next segment file in advance. The test checks two cases:
///
/// - The allocation fails because the disk is full. The log keeps working, and repeats its request
///   in the next segment.
/// - The allocation succeeds, and then the disk becomes full. The log can still write to the
///   allocated file.
#[test]
fn segment_is_preallocated_while_there_is_space() {
    let disk = sim();
    let segments = || disk.names().iter().filter(|name| name.ends_with(".seg")).count();
    let (mut log, _) = open(&disk, 8192).unwrap();
    let mut last = 0;
    let len = fill_half(&mut log, &mut last);
    disk.set_rate(Fault::Full, 1000);
    assert!(is_full(&PreallocatedSegment::prepare(&disk, len)));
    assert!(!has_leftovers(&disk));
    log.set_preallocated(None);
    disk.heal();
    let len = fill_half(&mut log, &mut last);
    assert_eq!((len, segments()), (8192, 2));
    log.set_preallocated(Some(PreallocatedSegment::prepare(&disk, len).unwrap()));
    disk.set_rate(Fault::Full, 1000);
    loop {
        last += 1;
        if is_full(&persist(&mut log, last, None, &[command(1, last + 1, 300)])) {
            break;
        }
    }
    assert_eq!(segments(), 3);
    assert!(!has_leftovers(&disk));
    drop(log);
    disk.crash_losing_all();
    let (_, stored) = open(&disk, 8192).unwrap();
    assert_eq!(stored.last, EntryId::new(1, last));
}

/// A segment of 8 KiB or more reserves space for a vote.
#[test]
fn every_segment_reserves_space_for_a_vote() {
    for segment_bytes in [8192, 16 << 10, 64 << 10] {
        for bytes in [10, 300, 700] {
            let disk = sim();
            let (mut log, _) = open(&disk, segment_bytes).unwrap();
            disk.set_rate(Fault::Full, 1000);
            let mut number = 0;
            loop {
                number += 1;
                assert!(number < 1_000, "the segment fills up");
                if is_full(&persist(&mut log, number, None, &[command(1, number + 1, bytes)])) {
                    break;
                }
            }
            persist(&mut log, number, Some(vote(2, 2)), &[]).unwrap();
        }
    }
}

/// Installs a received snapshot while the disk reports "full" once. `skipped` is the number of
/// operations that still get space before this error. If the install fails, writes a vote and
/// repeats the install.
fn install_on_a_full_disk(disk: &SimDisk, skipped: u64) -> Result<bool, LogError> {
    let (mut log, _) = open(disk, 4096)?;
    persist(&mut log, 1, Some(vote(1, 1)), &commands(1, 2..=4))?;
    let meta = receive(disk, EntryId::new(2, 9), 3_000)?;
    let entries = commands(2, 10..=11);
    let install = |number| WriteRequest {
        number: WriteNumber(number),
        hard_state: Some(vote(2, 2)),
        install: Some(&meta),
        repaired: &[],
        entries: &entries,
    };
    disk.inject(Fault::Full, skipped);
    let first = log.write(&[install(2)]);
    let refused = is_full(&first);
    if refused {
        // The disk has space again from here on: the injected fault affects only one operation.
        disk.heal();
        persist(&mut log, 3, Some(vote(3, 3)), &[])?;
        let content = WriteRequest { hard_state: Some(vote(3, 3)), ..install(4) };
        log.write(&[content])?;
    } else {
        disk.heal();
        first?;
    }
    log.sync()?;
    assert_eq!((log.base(), log.last()), (EntryId::new(2, 9), EntryId::new(2, 11)));
    Ok(refused)
}

#[test]
fn install_on_a_full_disk_is_retried_and_crash_safe() {
    let mut refusals = 0;
    for skipped in 0..10 {
        let whole = sim();
        let refused = install_on_a_full_disk(&whole, skipped).unwrap();
        assert!(!has_leftovers(&whole), "refused at {skipped}");
        refusals += u64::from(refused);
        for stop in 0..whole.operations() {
            let disk = sim();
            disk.crash_after(stop);
            let _ = install_on_a_full_disk(&disk, skipped);
            disk.heal();
            disk.crash();
            // The log must open with its state from before or after the snapshot install. If the
            // crash happened while the log was first being created, `open` creates a new log.
            let (_, stored) =
                open(&disk, 4096).unwrap_or_else(|error| panic!("{skipped}, {stop}: {error}"));
            let snapshot = newest(&disk).map(|(last, _)| last);
            assert_eq!(stored.snapshot.map(|meta| meta.last), snapshot, "{skipped}, {stop}");
            if snapshot.is_some() {
                assert_eq!(stored.base, EntryId::new(2, 9), "{skipped}, {stop}");
                assert!(
                    stored.hard_state.term.0 >= 2,
                    "{skipped}, {stop}: {:?}",
                    stored.hard_state
                );
            } else {
                assert!(stored.last <= EntryId::new(1, 4), "{skipped}, {stop}: {}", stored.last);
            }
        }
    }
    assert!(
        refusals >= 3,
        "a full disk fails the segment's creation, its allocation and the LOG file: {refusals}"
    );
}

/// On a full disk, compaction cannot record the new beginning of the log. It then removes older
/// snapshots but no segment. A retry succeeds when there is space.
#[test]
fn compaction_on_a_full_disk_is_retried() {
    let disk = sim();
    let (mut log, _) = open(&disk, 4096).unwrap();
    for number in 1..=12 {
        persist(&mut log, number, None, &commands(1, number * 2..=number * 2 + 1)).unwrap();
    }
    let base = log.base();
    take(&disk, EntryId::new(1, 5), 100).unwrap();
    take(&disk, EntryId::new(1, 20), 100).unwrap();
    disk.set_rate(Fault::Full, 1000);
    assert!(is_full(&log.compact(Index(20), &[])));
    assert_eq!(log.base(), base);
    let snapshots = disk.names().iter().filter(|name| name.starts_with("snapshot/")).count();
    assert_eq!((snapshots, has_leftovers(&disk)), (1, false), "the older snapshot has gone");
    disk.heal();
    assert!(log.compact(Index(20), &[]).unwrap() > base);
    persist(&mut log, 13, None, &commands(1, 26..=27)).unwrap();
    drop(log);
    disk.crash_losing_all();
    assert_eq!(open(&disk, 4096).unwrap().1.last, EntryId::new(1, 27));
}

/// The disk becomes full at each possible step of writing a snapshot. Each time the incomplete file
/// is removed, and the older files are unchanged.
#[test]
fn snapshot_on_a_full_disk_leaves_no_files() {
    let (before, last) = (EntryId::new(1, 5), EntryId::new(1, 9));
    for skipped in 0.. {
        let disk = sim();
        let (log, _) = open(&disk, 4096).unwrap();
        take(&disk, before, 3_000).unwrap();
        disk.inject(Fault::Full, skipped);
        let taken = SnapshotWriter::begin(disk.clone(), snapshot_options(700), covers(last))
            .and_then(|mut writer| match writer.write_all(&state(last, 3_000)) {
                Ok(()) => writer.finish(),
                Err(error) => {
                    let error = writer.failure(error);
                    writer.discard()?;
                    Err(error)
                }
            });
        if disk.count(Fault::Full) == 0 {
            assert!(taken.is_ok() && skipped > 3, "{skipped}");
            break;
        }
        assert!(is_full(&taken), "{skipped}: {taken:?}");
        assert!(!has_leftovers(&disk), "{skipped}");
        assert_eq!(newest(&disk), Some((before, state(before, 3_000))), "{skipped}");
        drop(log);
    }
}

/// `PEERS` grows with each new peer. On a full disk it stays unchanged, and the handshake is
/// refused and repeated later.
#[test]
fn recording_a_peer_on_a_full_disk_is_retried() {
    let disk = sim();
    let dir = DataDir::open(disk.clone()).unwrap();
    let [node, known, met] = [1, 2, 3].map(quorate_raft::types::NodeId::new);
    let wanted = Owner { cluster: CLUSTER, node };
    let (mut identity, _) = Identity::open_or_create(&dir, wanted, 7).unwrap();
    identity.remember(known, 8, START).unwrap();
    disk.set_rate(Fault::Full, 1000);
    assert!(is_full(&identity.remember(met, 9, START)));
    assert_eq!((identity.known_incarnation(met), has_leftovers(&disk)), (None, false));
    disk.heal();
    identity.remember(met, 9, START).unwrap();
    drop((identity, dir));
    disk.crash_losing_all();
    let dir = DataDir::open(disk.clone()).unwrap();
    let (identity, _) = Identity::open_or_create(&dir, wanted, 7).unwrap();
    assert_eq!(
        (identity.known_incarnation(known), identity.known_incarnation(met)),
        (Some(8), Some(9))
    );
}

/// A node also starts on a full disk, because its files exist already.
#[test]
fn a_log_opens_on_a_full_disk() {
    let disk = sim();
    let (mut log, _) = open(&disk, 8192).unwrap();
    persist(&mut log, 1, Some(vote(1, 1)), &commands(1, 2..=9)).unwrap();
    drop(log);
    for crashes in [false, true] {
        if crashes {
            disk.crash();
        }
        disk.set_rate(Fault::Full, 1000);
        let (mut log, stored): (Log<SimDisk>, _) = open(&disk, 8192).unwrap();
        assert_eq!((stored.hard_state, stored.last), (vote(1, 1), EntryId::new(1, 9)));
        persist(&mut log, 1, Some(vote(1, 1)), &[]).unwrap();
    }
}
