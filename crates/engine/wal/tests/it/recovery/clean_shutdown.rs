//! Tests of `CLOSED`, which records where the log ended at a clean shutdown. With this file, a
//! restarting node detects that the disk lost data while the node was stopped. If the file itself
//! is lost, the log still opens, without this check.

use quorate_raft::types::{EntryId, NodeId};
use quorate_sim::disk::SimDisk;
use quorate_sim::rng::Rng;
use quorate_wal::inspect::{Detail, FindingState, inspect};
use quorate_wal::{DataDir, Identity, Log, LogError, Owner};

use crate::support::fixtures::{
    CLUSTER, START, commands, covers, open, open_damaged, persist, receive, take, vote,
};

const FILES: [&str; 2] = ["CLOSED", "wal/CLOSED"];
const LAST_SEGMENT: &str = "wal/0000000000000003.seg";
const SEGMENT_BYTES: u64 = 8 << 10;

fn identity(disk: &SimDisk) -> Result<Identity<SimDisk>, LogError> {
    let dir = DataDir::open(disk.clone())?;
    Ok(Identity::open_or_create(&dir, Owner { cluster: CLUSTER, node: NodeId::new(1) }, 7)?.0)
}

/// Writes a log of three segments with two clean shutdowns. Returns the disk after the first
/// shutdown and after the second.
fn stopped_twice() -> (SimDisk, SimDisk) {
    let disk = SimDisk::new(Rng::new(1));
    let mut known = identity(&disk).unwrap();
    let (mut log, _) = open(&disk, SEGMENT_BYTES).unwrap();
    known.remember(NodeId::new(2), 22, START).unwrap();
    for number in 1..=12 {
        persist(&mut log, number, Some(vote(number, 1)), &commands(1, number + 1..=number + 1))
            .unwrap();
    }
    log.close().unwrap();
    let before = disk.fork(Rng::new(2));
    known.remember(NodeId::new(3), 33, START).unwrap();
    let (mut log, _) = open(&disk, SEGMENT_BYTES).unwrap();
    persist(&mut log, 1, Some(vote(99, 2)), &commands(1, 14..=14)).unwrap();
    log.close().unwrap();
    disk.crash_losing_all();
    let last = |disk: &SimDisk| disk.names().into_iter().rfind(|name| name.ends_with(".seg"));
    assert_eq!(
        (last(&before), last(&disk)),
        (Some(LAST_SEGMENT.to_owned()), Some(LAST_SEGMENT.to_owned()))
    );
    (before, disk)
}

/// Replaces a file with its older copy.
fn put_back(disk: &SimDisk, before: &SimDisk, name: &str) {
    disk.overwrite(name, &before.contents(name).unwrap());
}

/// Asserts that the log cannot be opened, whether the option `allow_damage` is on or off. Both
/// error messages and one finding of `inspect` must contain the text `words`.
fn check_refused(disk: &SimDisk, words: &str) {
    for opened in [
        open(&disk.fork(Rng::new(1)), SEGMENT_BYTES).map(|_| ()),
        open_damaged(&disk.fork(Rng::new(1)), SEGMENT_BYTES).map(|_| ()),
    ] {
        let error = opened.unwrap_err();
        assert!(
            matches!(&error, LogError::Corrupt { reason, .. } if reason.contains(words)),
            "{error}"
        );
    }
    let mut damages = Vec::new();
    let look = inspect(disk, Detail::Batches, &mut |finding| {
        if finding.state == FindingState::Damaged {
            damages.push(finding.what.clone());
        }
    });
    look.unwrap();
    assert!(damages.iter().any(|what| what.contains(words)), "{damages:?}");
}

#[test]
fn older_last_segment_is_detected_after_a_clean_shutdown() {
    let (before, disk) = stopped_twice();
    put_back(&disk, &before, LAST_SEGMENT);
    check_refused(&disk, "according to CLOSED it was durable");
    // An older copy of the whole data directory is consistent, so the log opens. Only the peers can
    // detect such a copy.
    let (_, stored) = open(&before, SEGMENT_BYTES).unwrap();
    assert_eq!((stored.last, stored.hard_state), (EntryId::new(1, 13), vote(12, 1)));
}

#[test]
fn older_closed_file_is_refused() {
    let (before, disk) = stopped_twice();
    let alone = disk.fork(Rng::new(3));
    put_back(&alone, &before, FILES[0]);
    check_refused(&alone, "about the end of the log");
    for name in FILES {
        put_back(&disk, &before, name);
    }
    check_refused(&disk, "but at shutdown it extended");
}

#[test]
fn a_log_opens_after_a_partly_recorded_shutdown() {
    let (_, disk) = stopped_twice();
    for gone in FILES {
        for damaged in [false, true] {
            let disk = disk.fork(Rng::new(1));
            if damaged {
                disk.overwrite(gone, b"QRTEEND\n");
            } else {
                disk.delete(gone);
            }
            let (log, stored) = open(&disk, SEGMENT_BYTES).unwrap();
            assert_eq!((stored.last, stored.hard_state), (EntryId::new(1, 14), vote(99, 2)));
            assert!(
                log.warnings()[0].starts_with(&format!("{gone} at byte 0")),
                "{:?}",
                log.warnings()
            );
        }
    }
    disk.delete(FILES[0]);
    disk.delete(FILES[1]);
    let (log, stored) = open(&disk, SEGMENT_BYTES).unwrap();
    assert_eq!((stored.last, log.warnings().len()), (EntryId::new(1, 14), 0));
}

#[test]
fn older_or_missing_peers_file_is_detected() {
    let (before, disk) = stopped_twice();
    put_back(&disk, &before, "PEERS");
    assert!(identity(&disk).is_ok(), "the identity check alone accepts the older PEERS file");
    check_refused(&disk, "lacks peers that were known");
    disk.delete("PEERS");
    assert!(matches!(identity(&disk), Err(LogError::Corrupt { file, .. }) if file == "PEERS"));
    // The log still opens if a peer was added to PEERS after the log was closed.
    let (_, disk) = stopped_twice();
    identity(&disk).unwrap().remember(NodeId::new(4), 44, START).unwrap();
    assert!(open(&disk, SEGMENT_BYTES).is_ok());
}

/// A node raises its start number at a restart if any peer has seen the old number. This test
/// connects to the same peer after each restart. Peers use the number to detect that a node runs on
/// an older copy of its data directory.
#[test]
fn each_start_that_a_peer_has_seen_gives_the_next_start_a_higher_number() {
    let disk = SimDisk::new(Rng::new(1));
    for number in 1..=4 {
        let mut identity = identity(&disk).unwrap();
        assert_eq!(identity.start().number, number);
        identity.remember(NodeId::new(2), 22, START).unwrap();
    }
}

#[test]
fn closed_is_removed_by_the_first_change() {
    let (_, disk) = stopped_twice();
    drop(open(&disk, SEGMENT_BYTES).unwrap());
    disk.crash_keeping_all();
    assert!(
        FILES.iter().all(|name| disk.contents(name).is_some()),
        "opening the log removes no file"
    );
    let change: [fn(&mut Log<SimDisk>, &SimDisk); 3] = [
        |log, _| persist(log, 1, None, &commands(100, 15..=15)).unwrap(),
        |log, disk| {
            take(disk, EntryId::new(1, 14), 100).unwrap();
            log.compact(EntryId::new(1, 14).index, &[]).unwrap();
        },
        |log, disk| {
            let meta = receive(disk, EntryId::new(99, 40), 100).unwrap();
            let install = quorate_wal::WriteRequest {
                number: quorate_raft::types::WriteNumber(1),
                hard_state: None,
                install: Some(&meta),
                repaired: &[],
                entries: &[],
            };
            log.write(&[install]).unwrap();
        },
    ];
    for change in change {
        let (_, disk) = stopped_twice();
        let (mut log, _) = open(&disk, SEGMENT_BYTES).unwrap();
        change(&mut log, &disk);
        drop(log);
        disk.crash_losing_all();
        assert!(FILES.iter().all(|name| disk.contents(name).is_none()));
        open(&disk, SEGMENT_BYTES).unwrap();
    }
    // `CLOSED` does not mention snapshots: a node may take one after the log was closed.
    let (_, disk) = stopped_twice();
    take(&disk, EntryId::new(1, 14), 100).unwrap();
    assert_eq!(open(&disk, SEGMENT_BYTES).unwrap().1.snapshot, Some(covers(EntryId::new(1, 14))));
}
