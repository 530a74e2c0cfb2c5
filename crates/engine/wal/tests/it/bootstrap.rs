//! Tests the recovery from a lost quorum, which copies the log from an old data directory into the
//! directory of a new cluster. A crash at any point leaves the old directory unchanged. A node can
//! start on the new directory only if the copy is complete.

use std::sync::Arc;

use quorate_raft::entry::{Entry, Membership, Payload};
use quorate_raft::snapshot::SnapshotMeta;
use quorate_raft::stored::Stored;
use quorate_raft::types::{ClusterId, EntryId, NodeId, Term};
use quorate_sim::disk::{Fault, SimDisk};
use quorate_sim::rng::Rng;
use quorate_wal::disk::Disk;
use quorate_wal::{
    BootstrapPlan, DataDir, Identity, Log, LogError, LogOptions, Overlay, Owner, SnapshotFile,
    SnapshotOptions, Tombstone, bootstrap_from_log, owner_of,
};

use crate::support::fixtures::{
    CHUNK_BYTES, CLUSTER, commands, open, persist, snapshot_options, state, take, vote,
};

pub(crate) const NEW: ClusterId = ClusterId(*b"the cluster then");
const OLD: Owner = Owner { cluster: CLUSTER, node: NodeId::new(2) };
const FOUNDER: Owner = Owner { cluster: NEW, node: NodeId::new(2) };

/// Creates the data directory of node 2, with 60 entries in three terms and a torn tail. If
/// `snapshot` is true, a snapshot covers the first 30 entries and the log is compacted.
fn survivor(snapshot: bool) -> SimDisk {
    let disk = SimDisk::new(Rng::new(7));
    let dir = DataDir::open(disk.clone()).unwrap();
    Identity::open_or_create(&dir, OLD, 77).unwrap();
    drop(dir);
    let (mut log, _) = open(&disk, 4096).unwrap();
    persist(&mut log, 1, Some(vote(1, 1)), &commands(1, 2..=20)).unwrap();
    persist(&mut log, 2, Some(vote(2, 3)), &commands(2, 21..=40)).unwrap();
    if snapshot {
        take(&disk, EntryId::new(2, 30), 3000).unwrap();
        let base = log.compact(EntryId::new(2, 30).index, &[]).unwrap();
        assert!(base.index.0 > 0, "a prefix of the log is compacted");
    }
    persist(&mut log, 3, Some(vote(5, 3)), &commands(5, 41..=60)).unwrap();
    disk.crash_after(1);
    let _ = persist(&mut log, 4, None, &commands(5, 61..=70));
    drop(log);
    disk.crash_losing_all();
    disk
}

fn open_read_only(disk: &SimDisk) -> Result<(Log<Overlay<SimDisk>>, Stored), LogError> {
    Log::open(DataDir::open(Overlay::new(disk.clone()))?, LogOptions::new(CLUSTER, None))
}

fn plan(stored: &Stored) -> BootstrapPlan {
    plan_after(stored.last)
}

/// The parameters for creating a new one-node cluster from an old log or a backup. `last` is the
/// last old entry; the new membership entry follows it.
pub(crate) fn plan_after(last: EntryId) -> BootstrapPlan {
    let id = EntryId { term: Term(9), index: last.index.next() };
    let members = Membership { max_used_id: 3, ..Membership::from_voters([FOUNDER.node]) };
    BootstrapPlan {
        first_entries: Vec::new(),
        owner: FOUNDER,
        incarnation: 99,
        hard_state: vote(9, 2),
        entry: Entry {
            id,
            timestamp_ms: 9000,
            uptime_ms: 0,
            payload: Payload::Membership(Arc::new(members)),
        },
        segment_bytes: 4096,
        chunk_bytes: CHUNK_BYTES,
    }
}

/// Opens the data directory that the recovery created for the new cluster. A starting node opens
/// its directory in the same way.
pub(crate) fn start(disk: &SimDisk) -> Result<Stored, LogError> {
    let dir = DataDir::open(disk.clone())?;
    let (identity, _) = Identity::open_or_create(&dir, FOUNDER, 1)?;
    assert_eq!(
        identity.incarnation(),
        99,
        "the directory has the incarnation assigned by the bootstrap"
    );
    let options = LogOptions { segment_bytes: 4096, ..LogOptions::new(NEW, None) };
    Ok(Log::open(dir, options)?.1)
}

/// All entries that a log holds.
fn entries<D: Disk>(log: &Log<D>) -> Vec<Entry> {
    let mut entries = Vec::new();
    while let Some(plan) = {
        let from = entries.last().map_or(log.base().index, |entry: &Entry| entry.id.index).next();
        log.plan(from, log.last().index, 1000)
    } {
        entries.extend(plan.read(log.disk()).unwrap());
    }
    entries
}

/// Regression test: no node could join a cluster that `quorate recover` had made from a long log or
/// a snapshot.
#[test]
fn new_log_has_the_old_entries_and_then_the_new_membership() {
    for snapshot in [false, true] {
        let old = survivor(snapshot);
        let before: Vec<_> =
            old.names().iter().map(|name| (name.clone(), old.contents(name))).collect();
        let (source, mut stored) = open_read_only(&old).unwrap();
        assert!(stored.last.index.0 >= 60, "all acknowledged entries are in the log");
        // Simulate a hostile member that raised the term of the old cluster to a huge value. The
        // new cluster must not inherit that term.
        stored.snapshot = stored.snapshot.map(|meta| SnapshotMeta { term: Term(1 << 61), ..meta });
        let new = SimDisk::new(Rng::new(8));
        bootstrap_from_log(&source, &stored, &new, &plan(&stored)).unwrap();
        let held = entries(&source);
        drop(source);
        let after: Vec<_> =
            old.names().iter().map(|name| (name.clone(), old.contents(name))).collect();
        assert_eq!(before, after, "the old directory is as it was");

        new.crash_losing_all();
        let found = start(&new).unwrap();
        assert_eq!(found.hard_state, vote(9, 2));
        assert_eq!(found.last, EntryId { term: Term(9), index: stored.last.index.next() });
        let (_, members) = found.memberships.last().unwrap();
        assert_eq!(
            (members.voters.len(), members.highest_id()),
            (1, 3),
            "the new membership has one voter and keeps the highest id used"
        );
        let options = LogOptions { segment_bytes: 4096, ..LogOptions::new(NEW, None) };
        let (log, _) = Log::open(DataDir::open(new.clone()).unwrap(), options).unwrap();
        let copied = entries(&log);
        let held = &held[held.len() + 1 - copied.len()..];
        for (copied, held) in copied.iter().zip(held) {
            assert_eq!(copied.id, held.id);
            // The new cluster copies the old cluster's log, but every membership entry in the copy
            // must list the new cluster's members. Otherwise a joining node would see an invalid
            // membership change and refuse the log.
            match &copied.payload {
                Payload::Membership(named) => assert_eq!(named, members),
                Payload::Noop { .. } | Payload::Command(_) => assert_eq!(copied, held),
            }
        }
        if snapshot {
            let options = SnapshotOptions { cluster: NEW, ..snapshot_options(1) };
            let file = SnapshotFile::newest(&new, &options).unwrap().unwrap();
            assert_eq!((file.meta().term, &file.meta().membership), (Term(9), members));
            let last = file.meta().last;
            let mut content = Vec::new();
            std::io::Read::read_to_end(&mut file.reader(), &mut content).unwrap();
            assert_eq!((last, content), (EntryId::new(2, 30), state(EntryId::new(2, 30), 3000)));
            assert_eq!(log.base(), last, "the log begins after the snapshot");
        }
    }
}

#[test]
fn crash_leaves_a_complete_or_unusable_directory() {
    for snapshot in [false, true] {
        let old = survivor(snapshot);
        let (source, stored) = open_read_only(&old).unwrap();
        let plan = plan(&stored);
        let disk = SimDisk::new(Rng::new(1));
        bootstrap_from_log(&source, &stored, &disk, &plan).unwrap();
        let total = disk.operations();
        let mut whole = 0;
        assert!(total > 30, "the bootstrap performs over 30 disk operations: {total}");
        for stop_after in 0..=total {
            for way in 0..4 {
                let disk = SimDisk::new(Rng::new(stop_after * 4 + way));
                disk.crash_after(stop_after);
                let written = bootstrap_from_log(&source, &stored, &disk, &plan);
                assert_eq!(written.is_ok(), stop_after >= total, "{stop_after}: {written:?}");
                match way {
                    0 => disk.crash_losing_all(),
                    1 => disk.crash_keeping_all(),
                    _ => disk.crash(),
                }
                match owner_of(&disk) {
                    Ok(Some(owner)) => {
                        assert_eq!(owner, FOUNDER);
                        let found = start(&disk).unwrap();
                        assert_eq!(
                            found.last, plan.entry.id,
                            "a directory that has an identity has the complete log"
                        );
                        whole += 1;
                    }
                    Ok(None) => assert!(written.is_err(), "what was said to be done is there"),
                    Err(error) => panic!("{error}"),
                }
            }
        }
        assert!(whole >= 4, "{whole}");
    }
}

#[test]
fn a_disk_that_fails_or_is_full_makes_no_cluster() {
    let old = survivor(true);
    let (source, stored) = open_read_only(&old).unwrap();
    for fault in [Fault::WriteError, Fault::SyncError, Fault::ShortWrite, Fault::Full] {
        for skipped in 0..3 {
            let disk = SimDisk::new(Rng::new(skipped));
            disk.inject(fault, skipped);
            let written = bootstrap_from_log(&source, &stored, &disk, &plan(&stored));
            let has_failed = written.is_err();
            assert!(has_failed || fault == Fault::Full, "{fault:?} {skipped}");
            disk.heal();
            assert_eq!(owner_of(&disk).unwrap().is_none(), has_failed, "{fault:?} {skipped}");
        }
    }
}

#[test]
fn damage_in_the_source_is_detected() {
    let old = survivor(true);
    let (source, stored) = open_read_only(&old).unwrap();
    let name = old.names().into_iter().find(|name| name.ends_with(".taken")).unwrap();
    let mut bytes = old.contents(&name).unwrap();
    let last = bytes.len() - 5;
    bytes[last] ^= 1;
    old.write_at(&old.open(&name).unwrap(), &bytes, 0).unwrap();
    let new = SimDisk::new(Rng::new(8));
    let refused = bootstrap_from_log(&source, &stored, &new, &plan(&stored));
    assert!(matches!(refused, Err(LogError::Corrupt { .. })), "{refused:?}");
    assert_eq!(owner_of(&new).unwrap(), None);
}

#[test]
fn tombstone_prevents_startup() {
    let disk = survivor(false);
    let mark = Tombstone { cluster: NEW, founder: FOUNDER.node, token: "recovered-1".to_owned() };
    assert_eq!(Tombstone::read(&disk).unwrap(), None);
    mark.write(&disk).unwrap();
    disk.crash_losing_all();
    assert_eq!(Tombstone::read(&disk).unwrap(), Some(mark));
    let dir = DataDir::open(disk.clone()).unwrap();
    let refused = Identity::open_or_create(&dir, OLD, 1).unwrap_err();
    assert!(matches!(refused, LogError::Tombstoned { by: NEW }), "{refused}");
    assert!(refused.to_string().contains("--join"), "{refused}");
    drop(dir);
    assert!(open_read_only(&disk).is_ok(), "a tombstoned directory can still be opened read-only");
}

/// An `Overlay` is an in-memory copy-on-write layer over a disk. It must behave like a normal disk,
/// and must never change the disk below it.
#[test]
fn overlay_behaves_like_a_disk_and_changes_nothing() {
    for seed in 0..200 {
        let mut rng = Rng::new(seed);
        let below = SimDisk::new(Rng::new(seed));
        below.create_dir("wal").unwrap();
        for (name, len) in [("a", 100), ("wal/b", 9000), ("wal/c", 4096)] {
            let bytes: Vec<u8> = (0..len).map(|_| u8::try_from(rng.below(256)).unwrap()).collect();
            below.overwrite(name, &bytes);
        }
        let before: Vec<_> =
            below.names().iter().map(|name| (name.clone(), below.contents(name))).collect();
        let real = below.fork(Rng::new(seed));
        let overlay = Overlay::new(below.clone());
        for _ in 0..40 {
            let mut same = rng.clone();
            let shown = change(&real, &mut rng);
            assert_eq!(change(&overlay, &mut same), shown, "seed {seed}");
            rng = same;
        }
        let after: Vec<_> =
            below.names().iter().map(|name| (name.clone(), below.contents(name))).collect();
        assert_eq!(before, after, "seed {seed}");
    }
}

/// Performs one random file operation on `disk`, and returns its result as text.
fn change<D: Disk>(disk: &D, rng: &mut Rng) -> String {
    let names = ["a", "wal/b", "wal/c", "wal/d"];
    let name = names[usize::try_from(rng.below(4)).unwrap()];
    let other = names[usize::try_from(rng.between(1, 3)).unwrap()];
    let (at, len) = (rng.below(12_000), rng.below(6000));
    let kind = |error: std::io::Error| format!("{:?}", error.kind());
    let done = match rng.below(8) {
        0 => disk.remove(name).map(|()| String::new()),
        1 if name != other && name != "a" => disk.rename(name, other).map(|()| String::new()),
        2 => disk.create(name).map(|_| String::new()),
        3 => disk.list("wal").map(|names| names.join(" ")),
        4 => disk.open(name).and_then(|file| disk.set_len(&file, at)).map(|()| String::new()),
        5 => disk.open(name).and_then(|file| disk.allocate(&file, at)).map(|()| String::new()),
        6 => {
            let bytes = vec![u8::try_from(at % 250).unwrap() + 1; usize::try_from(len).unwrap()];
            disk.open(name)
                .and_then(|file| disk.write_at(&file, &bytes, at))
                .map(|()| String::new())
        }
        _ => disk.open(name).and_then(|file| {
            let mut bytes = vec![0; usize::try_from(len).unwrap()];
            let read = disk.read_at(&file, &mut bytes, at)?;
            Ok(format!("{} {read} {:?}", disk.len(&file)?, &bytes[..read]))
        }),
    };
    done.unwrap_or_else(kind)
}
