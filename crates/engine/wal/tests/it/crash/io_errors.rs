//! Tests of the log on a disk that fails or fills up, and of reads while the log is written.

use std::thread;

use quorate_raft::entry::Entry;
use quorate_raft::types::{ClusterId, EntryId, Index, NodeId, WriteNumber};
use quorate_sim::disk::{Fault, SimDisk};
use quorate_sim::rng::Rng;
use quorate_wal::{DataDir, Identity, Log, LogError, Owner, RealDisk, WriteRequest};

use crate::support::fixtures::{
    CLUSTER, START, command, commands, members, open, persist, receive, vote,
};

fn sim() -> SimDisk {
    SimDisk::new(Rng::new(1))
}

/// After a failed sync, the kernel may mark unwritten pages as clean, and a retry would falsely
/// succeed. So the log must never retry.
///
/// Known bug (rostam #94): a failed fsync is retried, and the success of the retry is trusted.
/// Known bug (PostgreSQL 2018, ATC 2020): after a failed fsync the page cache marks the unwritten
/// pages as clean.
#[test]
fn a_failed_sync_or_write_poisons_the_log_for_good() {
    for fault in [Fault::SyncError, Fault::WriteError] {
        let disk = sim();
        let (mut log, _) = open(&disk, 4096).unwrap();
        persist(&mut log, 1, None, &commands(1, 2..=3)).unwrap();
        disk.inject(fault, 0);
        assert!(matches!(
            persist(&mut log, 2, None, &commands(1, 4..=5)),
            Err(LogError::Io { .. })
        ));
        disk.heal();
        assert!(matches!(log.sync(), Err(LogError::Poisoned)));
        assert!(matches!(persist(&mut log, 3, Some(vote(1, 1)), &[]), Err(LogError::Poisoned)));
        assert_eq!(disk.count(fault), 1);
    }
}

/// The switch to a new segment needs several fsyncs. If any of them fails, the log refuses all
/// further calls.
///
/// Known bug (raft-log aa6b279, raft-engine #219): a sync goes to the previous file.
/// Known bug (etcd #10219): a segment is closed before it is synced.
#[test]
fn a_failed_sync_within_a_rotation_poisons_the_log() {
    let mut poisoned = 0;
    for skipped in 0..5 {
        let disk = sim();
        let (mut log, _) = open(&disk, 4096).unwrap();
        persist(&mut log, 1, None, &[command(1, 2, 1500)]).unwrap();
        log.write(&[WriteRequest {
            number: WriteNumber(2),
            hard_state: Some(vote(1, 1)),
            install: None,
            repaired: &[],
            entries: &[],
        }])
        .unwrap();
        disk.inject(Fault::SyncError, skipped);
        let result = persist(&mut log, 3, None, &[command(1, 3, 1500)]);
        assert_eq!(result.is_err(), disk.count(Fault::SyncError) == 1, "{skipped}");
        if result.is_err() {
            assert!(matches!(log.sync(), Err(LogError::Poisoned)), "{skipped}");
            poisoned += 1;
        }
    }
    assert_eq!(
        poisoned, 5,
        "each failed sync poisons the log: old segment, new segment, directory, seal, batch"
    );
}

#[test]
fn full_disk_is_not_fatal_and_votes_still_fit() {
    let disk = sim();
    let (mut log, _) = open(&disk, 8192).unwrap();
    disk.set_rate(Fault::Full, 1000);
    let mut last = 1;
    let mut number = 0;
    let full = loop {
        number += 1;
        match persist(&mut log, number, None, &commands(1, last + 1..=last + 5)) {
            Ok(()) => last += 5,
            Err(error) => break error,
        }
        assert!(number < 100, "the first segment fills up");
    };
    assert!(matches!(&full, LogError::Full { bytes: 8192, .. }), "{full}");
    assert_eq!(log.last(), EntryId::new(1, last));
    assert!(
        !disk.names().iter().any(|name| name.ends_with(".tmp")),
        "the failed write leaves no temporary file"
    );
    // Reuse the write number of the failed write. A vote still fits on the full disk, because each
    // segment reserves space for hard state.
    persist(&mut log, number, Some(vote(2, 2)), &[]).unwrap();
    disk.heal();
    persist(&mut log, number + 1, None, &commands(2, last + 1..=last + 5)).unwrap();
    drop(log);
    disk.crash_losing_all();
    let (_, stored) = open(&disk, 8192).unwrap();
    assert_eq!((stored.hard_state, stored.last), (vote(2, 2), EntryId::new(2, last + 5)));
}

/// `sync` returns the number of the last durable write. A log index would be ambiguous, because a
/// truncated index is written again.
#[test]
fn several_writes_become_one_batch_and_the_last_number_is_attested() {
    let disk = sim();
    let (mut log, _) = open(&disk, 64 << 10).unwrap();
    let (first, second, third) = (commands(1, 2..=9), commands(2, 5..=7), commands(3, 6..=6));
    let content = |number, entries| WriteRequest {
        number: WriteNumber(number),
        hard_state: None,
        install: None,
        repaired: &[],
        entries,
    };
    // The first write removes `CLOSED`.
    log.write(&[content(1, &first)]).unwrap();
    log.sync().unwrap();
    let before = disk.operations();
    log.write(&[content(4, &first), content(5, &second), content(9, &[]), content(10, &third)])
        .unwrap();
    assert_eq!(log.sync().unwrap().number(), WriteNumber(10));
    assert_eq!(disk.operations() - before, 2, "one write and one sync");
    log.write(&[content(11, &[])]).unwrap();
    assert_eq!(log.sync().unwrap().number(), WriteNumber(11));
    assert_eq!(disk.operations() - before, 2, "a write without content costs nothing");
    drop(log);
    disk.crash_losing_all();
    let (_, stored) = open(&disk, 64 << 10).unwrap();
    let mut entries = vec![Entry::bootstrap(members())];
    entries.extend(commands(1, 2..=4));
    entries.extend([command(2, 5, 100), command(3, 6, 100)]);
    assert_eq!(stored.tail, entries);
    assert_eq!(
        stored.term_starts,
        [EntryId::new(0, 1), EntryId::new(1, 2), EntryId::new(2, 5), EntryId::new(3, 6)]
    );
}

#[test]
fn many_terms_and_oversized_batches_round_trip() {
    let disk = sim();
    let (mut log, _) = open(&disk, 4096).unwrap();
    let entries: Vec<Entry> = (2..=100).map(|index| command(index, index, 200)).collect();
    persist(&mut log, 1, None, &entries).unwrap();
    persist(&mut log, 2, None, &[command(100, 101, 100_000)]).unwrap();
    drop(log);
    disk.crash_losing_all();
    let (log, stored) = open(&disk, 4096).unwrap();
    assert_eq!(stored.tail[1..100], entries);
    assert_eq!(stored.term_starts.len(), 100);
    let read = log.plan(Index(101), Index(101), 1).unwrap().read(&disk).unwrap();
    assert_eq!(read, [command(100, 101, 100_000)]);
}

/// Recovery returns only as many of the newest entries as fit into `max_window_bytes`, but always
/// the last entry.
#[test]
fn recovery_keeps_the_newest_entries_that_fit_and_at_least_one() {
    let disk = sim();
    let (mut log, _) = open(&disk, 64 << 10).unwrap();
    persist(&mut log, 1, None, &commands(1, 2..=50)).unwrap();
    drop(log);
    for (max_window_bytes, first) in [(0, 50), (1, 50), (164 * 3, 48), (1 << 20, 1)] {
        let mut options = crate::support::fixtures::options(64 << 10);
        options.max_window_bytes = max_window_bytes;
        let (log, stored) = Log::open(DataDir::open(disk.clone()).unwrap(), options).unwrap();
        assert_eq!(stored.tail.first().unwrap().id.index, Index(first), "{max_window_bytes}");
        assert_eq!((stored.last, log.last()), (EntryId::new(1, 50), EntryId::new(1, 50)));
        assert_eq!(stored.memberships.len(), 1);
    }
}

/// A reader thread gets the entries of its `ReadPlan` even while the writer truncates and replaces
/// these entries. Each read names its file offset, so the two threads share no file cursor.
///
/// Known bug (raft-log 707a9a2): two readers share one position in a file.
#[test]
fn read_plan_works_while_the_log_is_written() {
    let dir = tempfile::tempdir().unwrap();
    let disk = RealDisk::open(dir.path()).unwrap();
    let (mut log, _) = open(&disk, 256 << 10).unwrap();
    let entries = commands(1, 2..=3000);
    persist(&mut log, 1, None, &entries).unwrap();
    let plan = log.plan(Index(2), Index(3000), usize::MAX).unwrap();
    let reader = {
        let disk = disk.clone();
        thread::Builder::new()
            .spawn(move || (0..20).map(|_| plan.read(&disk).unwrap()).collect::<Vec<_>>())
            .unwrap()
    };
    for number in 2..200 {
        persist(&mut log, number, None, &commands(number, 1000..=1020)).unwrap();
    }
    for read in reader.join().unwrap() {
        assert_eq!(read, entries);
    }
    let after = log.plan(Index(990), Index(2000), usize::MAX).unwrap().read(&disk).unwrap();
    assert_eq!(after, [&entries[988..998], &commands(199, 1000..=1020)].concat());
}

/// A byte that changed on the disk after the log was opened is never sent to a peer.
#[test]
fn reads_verify_checksums() {
    let disk = sim();
    let (mut log, _) = open(&disk, 4096).unwrap();
    persist(&mut log, 1, None, &commands(1, 2..=4)).unwrap();
    let plan = log.plan(Index(2), Index(4), usize::MAX).unwrap();
    assert_eq!(plan.read(&disk).unwrap(), commands(1, 2..=4));
    let name = "wal/0000000000000001.seg";
    let mut bytes = disk.contents(name).unwrap();
    bytes[1536 + 72 + 200] ^= 4;
    disk.overwrite(name, &bytes);
    assert!(matches!(plan.read(&disk), Err(LogError::Corrupt { file, .. }) if file == name));
}

/// If a peer loses its data directory and creates a new one, the peer has a new incarnation. This
/// node refuses that peer with the error `OtherIncarnation`.
///
/// Known bug (TigerBeetle #2996): a node with a new disk disowns entries that it acknowledged
/// before.
#[test]
fn wrong_node_cluster_or_incarnation_is_refused() {
    let disk = sim();
    let dir = DataDir::open(disk.clone()).unwrap();
    assert!(matches!(DataDir::open(disk.clone()), Err(LogError::InUse)));
    let wanted = Owner { cluster: CLUSTER, node: NodeId::new(1) };
    let (mut identity, created) = Identity::open_or_create(&dir, wanted, 5).unwrap();
    assert!(created && identity.incarnation() == 5);
    identity.remember(NodeId::new(2), 20, START).unwrap();
    identity.remember(NodeId::new(2), 20, START).unwrap();
    let refused = identity.remember(NodeId::new(2), 21, START);
    assert!(matches!(refused, Err(LogError::IncarnationMismatch { known: 20, presented: 21, .. })));
    drop(dir);
    disk.crash_losing_all();
    let dir = DataDir::open(disk).unwrap();
    let (identity, created) = Identity::open_or_create(&dir, wanted, 6).unwrap();
    assert!(!created && identity.incarnation() == 5);
    assert_eq!(
        (identity.known_incarnation(NodeId::new(2)), identity.known_incarnation(NodeId::new(3))),
        (Some(20), None)
    );
    let other = Identity::open_or_create(&dir, Owner { node: NodeId::new(3), ..wanted }, 7);
    assert!(matches!(other, Err(LogError::NodeMismatch { .. })));
    let other = Identity::open_or_create(&dir, Owner { cluster: ClusterId([1; 16]), ..wanted }, 7);
    assert!(matches!(other, Err(LogError::ClusterMismatch { file, .. }) if file == "NODE"));
}

#[test]
#[ignore = "needs a long run"]
fn peers_are_remembered_up_to_a_bound() {
    let disk = sim();
    let dir = DataDir::open(disk).unwrap();
    let wanted = Owner { cluster: CLUSTER, node: NodeId::new(1) };
    let (mut identity, _) = Identity::open_or_create(&dir, wanted, 5).unwrap();
    let max = quorate_wal::identity::MAX_PEERS_LEN as u64;
    for node in 1..=max {
        identity.remember(NodeId::new(node), u128::from(node), START).unwrap();
    }
    assert!(matches!(
        identity.remember(NodeId::new(max + 1), 1, START),
        Err(LogError::TooManyPeers { .. })
    ));
    let (identity, _) = Identity::open_or_create(&dir, wanted, 6).unwrap();
    assert_eq!(identity.known_incarnation(NodeId::new(max)), Some(u128::from(max)));
}

/// A temporary read error while the log is opened is reported as an I/O error, never as damage. The
/// test includes the read of a segment that an interrupted snapshot install left behind.
#[test]
fn read_error_at_startup_is_not_reported_as_damage() {
    let disk = sim();
    let (mut log, _) = open(&disk, 4096).unwrap();
    persist(&mut log, 1, Some(vote(1, 1)), &commands(1, 2..=40)).unwrap();
    let meta = receive(&disk, EntryId::new(2, 90), 3000).unwrap();
    let install = WriteRequest {
        number: WriteNumber(2),
        hard_state: Some(vote(2, 2)),
        install: Some(&meta),
        repaired: &[],
        entries: &[],
    };
    // Make the snapshot installation fail halfway: it has already given a new log segment its final
    // name, but `LOG` does not refer to that segment yet.
    disk.inject(Fault::SyncError, 3);
    assert!(matches!(log.write(&[install]), Err(LogError::Io { .. })));
    drop(log);
    disk.heal();
    let mut failures = 0;
    loop {
        let started = disk.fork(Rng::new(1));
        started.inject(Fault::ReadError, failures);
        let opened = open(&started, 4096);
        if started.count(Fault::ReadError) == 0 {
            assert_eq!(opened.unwrap().1.last, meta.last);
            break;
        }
        assert!(matches!(opened, Err(LogError::Io { .. })), "read {failures}: {:?}", opened.err());
        failures += 1;
    }
    assert!(failures > 10, "the start reads the log, the snapshot and the small files: {failures}");
}
