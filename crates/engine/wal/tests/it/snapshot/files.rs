//! Snapshot files: a snapshot is read in chunks and as a stream; chunks from a peer are checked,
//! resumed and never mixed; and a snapshot that does not match the log is reported (R5, R6, D18 of
//! docs/internals/log-format.md).

use std::io::Read;

use quorate_raft::stored::Stored;
use quorate_raft::types::{EntryId, Index, WriteNumber};
use quorate_sim::disk::{Fault, SimDisk};
use quorate_sim::rng::Rng;
use quorate_wal::{IncomingSnapshot, Log, LogError, SnapshotFile, WriteRequest, incoming};

use crate::support::fixtures::{
    CHUNK_BYTES, chunks_of, command, commands, covers, newest, open, persist, receive,
    snapshot_options, state, take, vote,
};

fn sim() -> SimDisk {
    SimDisk::new(Rng::new(1))
}

/// Creates an intact, durable log of several segments, with a snapshot that ends at term 1,
/// index 9.
fn sound() -> (SimDisk, Log<SimDisk>) {
    let disk = sim();
    let (mut log, _) = open(&disk, SEGMENT_BYTES).unwrap();
    persist(&mut log, 1, Some(vote(1, 1)), &commands(1, 2..=4)).unwrap();
    for index in 5..=14 {
        persist(&mut log, index, None, &[command(1, index, 900)]).unwrap();
    }
    take(&disk, LAST, 2000).unwrap();
    (disk, log)
}

fn reopened(disk: &SimDisk) -> Result<Stored, LogError> {
    disk.crash();
    open(disk, SEGMENT_BYTES).map(|(_, stored)| stored)
}

fn check_damage(result: Result<Stored, LogError>, words: &str) {
    match result {
        Err(error @ LogError::Corrupt { .. }) => {
            assert!(error.to_string().contains(words), "{error}")
        }
        Err(error) => panic!("{error}"),
        Ok(stored) => panic!("opened with last {}", stored.last),
    }
}

#[test]
fn a_state_of_any_length_is_read_as_it_was_written_and_no_chunk_exceeds_its_length() {
    for len in
        [0, 1, CHUNK_BYTES - 1, CHUNK_BYTES, CHUNK_BYTES + 1, 5 * CHUNK_BYTES, 5 * CHUNK_BYTES + 3]
    {
        let disk = sim();
        drop(open(&disk, SEGMENT_BYTES).unwrap());
        let name = take(&disk, LAST, len).unwrap();
        assert_eq!(newest(&disk), Some((LAST, state(LAST, len))));
        let file = SnapshotFile::open(&disk, &snapshot_options(1), LAST).unwrap().unwrap();
        assert_eq!((file.name(), file.chunks()), (name, 1 + len.div_ceil(CHUNK_BYTES) as u64));
        assert!(file.meta() == &covers(LAST) && file.chunk(file.chunks()).unwrap().is_none());
        let mut bytes = 0;
        for number in 0..file.chunks() {
            let chunk = file.chunk(number).unwrap().unwrap();
            assert!(number == 0 || chunk.len() <= CHUNK_BYTES + 8);
            bytes += chunk.len() as u64;
        }
        assert_eq!(bytes, name.bytes);
        assert!(
            SnapshotFile::open(&disk, &snapshot_options(1), EntryId::new(2, 9)).unwrap().is_none()
        );
    }
}

/// A flipped bit is detected when the snapshot is opened or while its state is read. Damaged bytes
/// never reach the state machine.
#[test]
fn a_flipped_bit_in_a_snapshot_is_found() {
    let (disk, log) = sound();
    drop(log);
    let name = "snapshot/0000000000000009-0000000000000001.taken";
    let bytes = disk.contents(name).unwrap();
    for at in 0..bytes.len() {
        let disk = disk.fork(Rng::new(1));
        let mut changed = bytes.clone();
        changed[at] ^= 1 << (at % 8);
        disk.overwrite(name, &changed);
        let read = SnapshotFile::newest(&disk, &snapshot_options(1)).map(|found| {
            let mut content = Vec::new();
            found.unwrap().reader().read_to_end(&mut content).map(|_| content)
        });
        assert!(!matches!(read, Ok(Ok(_))), "byte {at}");
    }
    disk.overwrite(name, &bytes[..bytes.len() - 1]);
    check_damage(reopened(&disk), "contradicts its header or file name");
}

/// A node receives a snapshot in chunks. It ignores a chunk that is out of order, repeated, damaged
/// or part of another snapshot. After a restart, the node needs only the missing chunks.
///
/// Known bug (omnipaxos #58): a peer asks for entries that are already compacted.
#[test]
fn a_snapshot_arrives_in_chunks_that_are_checked_and_resumed_and_never_mixed() {
    let disk = sim();
    drop(open(&disk, SEGMENT_BYTES).unwrap());
    let (last, other) = (EntryId::new(2, 40), EntryId::new(2, 44));
    let chunks = chunks_of(last, 5000);
    let others = chunks_of(other, 5000);
    let options = snapshot_options(1);
    let mut arriving = IncomingSnapshot::begin(&disk, options, &chunks[0]).unwrap();
    assert!(arriving.take(1, &chunks[1]).unwrap());
    assert!(!arriving.take(1, &chunks[1]).unwrap(), "a duplicate chunk is ignored");
    assert!(!arriving.take(3, &chunks[3]).unwrap(), "an out-of-order chunk is ignored");
    assert!(!arriving.take(2, &others[2]).unwrap(), "a chunk of another snapshot is ignored");
    assert!(!arriving.take(2, &chunks[3]).unwrap(), "a chunk with the wrong number is ignored");
    let mut damaged = chunks[2].to_vec();
    damaged[20] ^= 1;
    assert!(!arriving.take(2, &damaged.into()).unwrap(), "a damaged chunk is ignored");
    assert!(arriving.take(2, &chunks[2]).unwrap() && arriving.next() == 3);
    drop(arriving);

    let mut resumed = IncomingSnapshot::begin(&disk, options, &chunks[0]).unwrap();
    assert_eq!(
        (resumed.next(), resumed.name().last),
        (3, last),
        "a resumed transfer keeps the received chunks"
    );
    for number in 3..resumed.chunks() {
        assert!(resumed.take(number, &chunks[usize::try_from(number).unwrap()]).unwrap());
    }
    assert_eq!(resumed.finish().unwrap(), covers(last));

    let fresh = IncomingSnapshot::begin(&disk, options, &others[0]).unwrap();
    assert_eq!(fresh.next(), 1, "another snapshot starts with its first chunk");
    drop(fresh);
    let again = IncomingSnapshot::begin(&disk, options, &chunks[0]).unwrap();
    assert_eq!(again.next(), 1, "the first snapshot starts over after another one has replaced it");
    drop(again);
    incoming::remove(&disk).unwrap();
    incoming::remove(&disk).unwrap();
    let mut header = chunks[0].to_vec();
    header[50] ^= 1;
    assert!(matches!(
        IncomingSnapshot::begin(&disk, options, &header.into()),
        Err(LogError::Corrupt { .. })
    ));
}

/// Regression test: the length limit for a snapshot header was checked when a snapshot file was
/// opened, but not when the header arrived from a peer. So a node could install a snapshot with too
/// long a header, and then fail to open it.
#[test]
fn unreadable_header_is_refused_on_arrival() {
    let disk = sim();
    drop(open(&disk, SEGMENT_BYTES).unwrap());
    let mut header = chunks_of(EntryId::new(2, 40), 5000)[0].to_vec();
    let len: u32 = 128 << 10;
    header.resize(len as usize - 4, 0);
    header[32..36].copy_from_slice(&len.to_le_bytes());
    let checksum = crc32c::crc32c(&header);
    header.extend(checksum.to_le_bytes());
    let begun = IncomingSnapshot::begin(&disk, snapshot_options(1), &header.into());
    assert!(matches!(begun.map(|_| ()), Err(LogError::Corrupt { .. })));
}

#[test]
fn compaction_keeps_needed_entries_and_reports_the_rest() {
    let (disk, mut log) = sound();
    let old = log.plan(Index(2), Index(3), usize::MAX).unwrap();
    let base = log.compact(LAST.index, &[]).unwrap();
    assert!(base.index > Index(4) && base.index <= LAST.index && log.base() == base, "{base}");
    assert!(matches!(old.read(&disk), Err(LogError::Compacted { .. })));
    assert!(log.plan(base.index, LAST.index, usize::MAX).is_none());
    let read = log.plan(base.index.next(), Index(14), usize::MAX).unwrap().read(&disk).unwrap();
    assert!(read[0].id.index == base.index.next() && read.last().unwrap().id.index == Index(14));
    assert_eq!(
        log.compact(LAST.index, &[]).unwrap(),
        base,
        "compacting again to the same index changes nothing"
    );

    let newer = EntryId::new(1, 14);
    take(&disk, newer, 10).unwrap();
    let kept = log.compact(newer.index, &[LAST]).unwrap();
    assert!(
        kept > base && SnapshotFile::open(&disk, &snapshot_options(1), LAST).unwrap().is_some()
    );
    log.compact(newer.index, &[]).unwrap();
    assert!(SnapshotFile::open(&disk, &snapshot_options(1), LAST).unwrap().is_none());
    drop(log);
    let stored = reopened(&disk).unwrap();
    assert_eq!(
        (stored.base, stored.snapshot, stored.last),
        (kept, Some(covers(newer)), EntryId::new(1, 14))
    );
    assert_eq!(
        stored.memberships,
        [(Index(1), covers(newer).membership)],
        "the bootstrap entry is compacted"
    );
}

/// The log can be reopened after a truncation and a compaction. Because of the truncation, a later
/// segment repeats indices of an earlier segment. Compaction must choose the new base so that all
/// entries in the remaining segments have higher indices.
#[test]
fn compaction_keeps_segments_needed_after_a_truncation() {
    let disk = sim();
    let (mut log, _) = open(&disk, SEGMENT_BYTES).unwrap();
    persist(
        &mut log,
        1,
        Some(vote(9, 1)),
        &(2..=6).map(|index| command(1, index, 700)).collect::<Vec<_>>(),
    )
    .unwrap();
    persist(&mut log, 2, None, &[command(1, 7, 1500)]).unwrap();
    persist(&mut log, 3, None, &[command(2, 5, 1500)]).unwrap();
    persist(&mut log, 4, None, &(5..=7).map(|index| command(1, index, 700)).collect::<Vec<_>>())
        .unwrap();
    persist(&mut log, 5, None, &[command(1, 8, 1500)]).unwrap();
    persist(&mut log, 6, None, &[command(1, 9, 1500)]).unwrap();
    let last = EntryId::new(1, 7);
    take(&disk, last, 10).unwrap();
    let base = log.compact(last.index, &[]).unwrap();
    drop(log);
    let stored = reopened(&disk).unwrap();
    assert_eq!((stored.base, stored.last), (base, EntryId::new(1, 9)));
}

#[test]
fn install_resets_the_log_to_follow_the_snapshot() {
    let (disk, mut log) = sound();
    let last = EntryId::new(3, 30);
    let meta = receive(&disk, last, 3000).unwrap();
    let entries = commands(3, 31..=33);
    let install = WriteRequest {
        number: WriteNumber(99),
        hard_state: Some(vote(3, 2)),
        install: Some(&meta),
        repaired: &[],
        entries: &entries,
    };
    let before = WriteRequest {
        number: WriteNumber(98),
        hard_state: None,
        install: None,
        repaired: &[],
        entries: &commands(1, 15..=15),
    };
    log.write(&[before, install]).unwrap();
    log.sync().unwrap();
    assert_eq!((log.base(), log.last()), (last, EntryId::new(3, 33)));
    persist(&mut log, 100, None, &commands(3, 34..=60)).unwrap();
    drop(log);
    let stored = reopened(&disk).unwrap();
    assert_eq!(
        (stored.base, stored.last, stored.hard_state),
        (last, EntryId::new(3, 60), vote(3, 2))
    );
    assert_eq!((stored.snapshot, newest(&disk)), (Some(meta), Some((last, state(last, 3000)))));
    assert_eq!(stored.tail, commands(3, 31..=60));
}

#[test]
fn gap_between_snapshot_and_log_is_reported() {
    let without = |change: &dyn Fn(&SimDisk)| {
        let (disk, mut log) = sound();
        log.compact(LAST.index, &[]).unwrap();
        drop(log);
        change(&disk);
        reopened(&disk)
    };
    let name = "snapshot/0000000000000009-0000000000000001.taken";
    check_damage(
        without(&|disk| disk.delete(name)),
        "the snapshot of the earlier entries is missing",
    );
    check_damage(without(&|disk| disk.delete("LOG")), "there is a snapshot");
    let older = |disk: &SimDisk| {
        disk.delete(name);
        take(disk, EntryId::new(1, 3), 10).unwrap();
    };
    check_damage(without(&older), "the snapshot ends with 1:3, but the log begins after");
    let ahead = |disk: &SimDisk| assert!(take(disk, EntryId::new(1, 15), 10).is_ok());
    check_damage(without(&ahead), "does not contain 1:15");
    let other = |disk: &SimDisk| assert!(take(disk, EntryId::new(2, 12), 10).is_ok());
    check_damage(without(&other), "does not contain 2:12");
}

/// If writing a snapshot fails, the older snapshot stays intact. Writing the next snapshot removes
/// the leftover temporary files.
#[test]
fn a_snapshot_that_was_not_finished_leaves_everything_as_it_was() {
    let (disk, mut log) = sound();
    disk.inject(Fault::SyncError, 0);
    assert!(take(&disk, EntryId::new(1, 12), 5000).is_err());
    disk.heal();
    assert_eq!(newest(&disk).map(|(last, _)| last), Some(LAST));
    persist(&mut log, 50, None, &commands(1, 15..=16)).unwrap();
    take(&disk, EntryId::new(1, 12), 5000).unwrap();
    assert!(disk.names().iter().all(|name| !name.ends_with(".tmp")), "{:?}", disk.names());
}

const LAST: EntryId = EntryId::new(1, 9);
const SEGMENT_BYTES: u64 = 4096;

#[test]
fn a_foreign_file_is_not_taken_for_an_unfinished_snapshot() {
    let (disk, _log) = sound();
    disk.overwrite("snapshot/photos.taken.tmp", b"mine");
    take(&disk, EntryId::new(1, 12), 100).unwrap();
    assert_eq!(disk.contents("snapshot/photos.taken.tmp").unwrap(), b"mine");
}
