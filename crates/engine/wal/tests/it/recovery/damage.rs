//! Tests that damage is never hidden: after its bytes were changed, a log either refuses to open or
//! has exactly its old content. The tests produce each case of damage in
//! docs/internals/log-format.md.
//!
//! Known bug (etcd #6191, #10518, #11220, #11488, #16596): after a power loss a member does not
//! start, and operators delete data by hand.
//! Known bug (TigerBeetle #2506, #2677, #2711): recovery accepts a misdirected write as correct.
//! Known bug (TigerBeetle #2681): bytes that must be zero are not checked, and repair spreads the
//! wrong bytes.

use quorate_raft::entry::Entry;
use quorate_raft::stored::Stored;
use quorate_raft::types::{ClusterId, EntryId, WriteNumber};
use quorate_sim::disk::{Fault, SimDisk};
use quorate_sim::rng::Rng;
use quorate_wal::inspect::{Detail, FindingState, inspect};
use quorate_wal::{DataDir, Identity, Log, LogError, LogOptions, Owner, WriteRequest};

use crate::support::fixtures::{
    CLUSTER, START, command, commands, members, open, options, persist, vote,
};

/// Builds an intact, durable log of three segments. Its writes include a truncation, several votes,
/// and an entry whose payload is all zeros.
fn intact_log() -> (SimDisk, Stored) {
    let disk = SimDisk::new(Rng::new(1));
    let dir = DataDir::open(disk.clone()).unwrap();
    let wanted = Owner { cluster: CLUSTER, node: quorate_raft::types::NodeId::new(1) };
    let (mut identity, created) = Identity::open_or_create(&dir, wanted, 77).unwrap();
    assert!(created);
    drop(dir);
    let (mut log, _) = open(&disk, SEGMENT_BYTES).unwrap();
    identity.remember(quorate_raft::types::NodeId::new(2), 22, START).unwrap();
    persist(&mut log, 1, Some(vote(1, 1)), &commands(1, 2..=6)).unwrap();
    persist(&mut log, 2, None, &[command(1, 7, 900)]).unwrap();
    persist(&mut log, 3, Some(vote(2, 3)), &commands(2, 5..=8)).unwrap();
    let mut zeros = command(2, 9, 0);
    zeros.payload = quorate_raft::entry::Payload::Command(vec![0; 1200].into());
    persist(&mut log, 4, None, &[zeros, command(2, 10, 10)]).unwrap();
    persist(&mut log, 5, Some(vote(3, 2)), &[]).unwrap();
    persist(&mut log, 6, None, &commands(3, 11..=11)).unwrap();
    persist(&mut log, 7, None, &commands(3, 12..=16)).unwrap();
    drop(log);
    disk.crash_losing_all();
    let (log, stored) = open(&disk, SEGMENT_BYTES).unwrap();
    assert_eq!(stored.last, EntryId::new(3, 16));
    drop(log);
    assert!(disk.names().last() == Some(&segment(3)), "the log has three segments");
    (disk, stored)
}

fn segment(number: u64) -> String {
    format!("wal/{number:016x}.seg")
}

/// Builds an intact log, applies `change` to its file `name`, and opens the log.
fn changed(name: &str, change: impl FnOnce(&mut Vec<u8>)) -> Result<Stored, LogError> {
    let (disk, _) = intact_log();
    let mut bytes = disk.contents(name).unwrap();
    change(&mut bytes);
    disk.overwrite(name, &bytes);
    open(&disk, SEGMENT_BYTES).map(|(_, stored)| stored)
}

/// Asserts that opening failed because of damage in `file` at `offset`, with a description that
/// contains `words`.
fn check_damage(result: Result<Stored, LogError>, file: &str, offset: u64, words: &str) {
    match result {
        Err(LogError::Corrupt { file: found, offset: at, reason: what }) => {
            assert!(found == file && at == offset && what.contains(words), "{found}:{at}: {what}");
        }
        Err(error) => panic!("{error}"),
        Ok(stored) => panic!("opened with last {}", stored.last),
    }
}

/// The offsets of the last batch of the log and of its footer.
fn last_batch(disk: &SimDisk) -> (usize, usize) {
    let bytes = disk.contents(&segment(3)).unwrap();
    let used =
        bytes.chunks(SECTOR).rposition(|sector| sector.iter().any(|byte| *byte != 0)).unwrap();
    let mut starts = Vec::new();
    inspect(disk, Detail::Batches, &mut |finding| {
        if finding.file == segment(3) && finding.what.starts_with("batch ") {
            starts.push(usize::try_from(finding.offset).unwrap());
        }
    })
    .unwrap();
    (*starts.last().unwrap(), used * SECTOR)
}

/// Threat (etcd audit, finding 7): a large length field in a log file crashes a node.
#[test]
#[ignore = "needs a long run"]
fn a_flipped_bit_anywhere_is_found_or_changes_nothing() {
    let (disk, stored) = intact_log();
    let mut found = 0;
    for name in disk.names() {
        let intact_bytes = disk.contents(&name).unwrap();
        for at in 0..intact_bytes.len() {
            let disk = disk.fork(Rng::new(1));
            let mut bytes = intact_bytes.clone();
            bytes[at] ^= 1 << (at * 7 % 8);
            disk.overwrite(&name, &bytes);
            if let Some(opened) = open_all(&disk) {
                assert_eq!(opened, stored, "{name} byte {at}");
            } else {
                found += 1;
            }
        }
    }
    assert!(found > 10_000, "{found} flips were found");
}

/// Opens the node's identity files (`NODE` and `PEERS`) and its log. Returns `None` if any of them
/// is reported as corrupt.
fn open_all(disk: &SimDisk) -> Option<Stored> {
    let dir = DataDir::open(disk.clone()).unwrap();
    let wanted = Owner { cluster: CLUSTER, node: quorate_raft::types::NodeId::new(1) };
    match Identity::open_or_create(&dir, wanted, 1) {
        Ok((identity, created)) => {
            assert!(!created && identity.incarnation() == 77);
            assert_eq!(identity.known_incarnation(quorate_raft::types::NodeId::new(2)), Some(22));
        }
        Err(LogError::Corrupt { .. }) => return None,
        Err(error) => panic!("{error}"),
    }
    match Log::open(dir, options(SEGMENT_BYTES)) {
        Ok((_, stored)) => Some(stored),
        Err(LogError::Corrupt { .. }) => None,
        Err(error) => panic!("{error}"),
    }
}

/// A crash before the sync can leave the last batch incomplete. Recovery removes that batch and
/// keeps all earlier batches. See cases T1, T2 and T3 in `docs/internals/log-format.md`.
#[test]
fn torn_tail_is_truncated() {
    let (disk, stored) = intact_log();
    let (start, footer) = last_batch(&disk);
    let zero =
        |from: usize, len: usize| changed(&segment(3), |bytes| bytes[from..from + len].fill(0));
    for result in [
        zero(start, SECTOR),
        zero(footer, SECTOR),
        zero(start + SECTOR.min(footer - start - SECTOR), SECTOR),
    ] {
        let cut = result.unwrap();
        assert_eq!((cut.last, cut.hard_state), (EntryId::new(3, 11), stored.hard_state));
    }
}

/// A sector of the last batch has wrong bytes but is not empty. A crash cannot cause that, so the
/// log reports damage. See cases D1, D2 and R1 in `docs/internals/log-format.md`.
#[test]
fn damaged_last_batch_is_not_mistaken_for_a_torn_tail() {
    let (start, footer) = last_batch(&intact_log().0);
    let flip = |at: usize| changed(&segment(3), |bytes| bytes[at] ^= 0x10);
    check_damage(flip(start + 50), &segment(3), start as u64, "checksum");
    check_damage(flip(footer + 50), &segment(3), footer as u64, "footer");
    check_damage(flip(start + 700), &segment(3), start as u64 + 688, "checksum");
    check_damage(flip(footer - 1), &segment(3), start as u64 + 840, "not zero");
}

/// Case D11: a batch reads as zeros, although a later batch records that it was synced. The log
/// reports damage, not a torn tail.
#[test]
fn missing_sectors_that_were_durable_are_damage() {
    let (disk, _) = intact_log();
    let (start, _) = last_batch(&disk);
    assert!(start > SECTOR, "the last segment has a batch before the last one");
    let hole = changed(&segment(3), |bytes| bytes[SECTOR..start].fill(0));
    check_damage(hole, &segment(3), SECTOR as u64, "it was durable");
}

/// Case D12: the disk wrote the last batch to a wrong offset of the segment.
#[test]
fn a_misplaced_batch_is_damage() {
    let (disk, _) = intact_log();
    let (start, footer) = last_batch(&disk);
    let moved = changed(&segment(3), |bytes| {
        let batch = bytes[start..footer + SECTOR].to_vec();
        bytes[start..footer + SECTOR].fill(0);
        let to = bytes.len() - batch.len();
        bytes[to..].copy_from_slice(&batch);
    });
    let to = SEGMENT_BYTES - (footer + SECTOR - start) as u64;
    check_damage(moved, &segment(3), to, "misdirected write");
}

/// The log reports damage if whole files were replaced, truncated or deleted. See cases D4 to D10,
/// D13 and D14 in `docs/internals/log-format.md`.
#[test]
fn missing_swapped_empty_or_older_segment_is_damage() {
    let reopened = |disk: &SimDisk| open(disk, SEGMENT_BYTES).map(|(_, stored)| stored);
    for (gone, words) in [(1, "missing"), (2, "missing")] {
        let (disk, _) = intact_log();
        disk.delete(&segment(gone));
        check_damage(reopened(&disk), &segment(gone), 0, words);
    }
    let (disk, _) = intact_log();
    disk.delete(&segment(3));
    assert!(
        matches!(reopened(&disk), Err(LogError::Corrupt { reason, .. }) if reason.contains("continues in"))
    );

    let (disk, _) = intact_log();
    for number in 1..=3 {
        disk.delete(&segment(number));
    }
    check_damage(reopened(&disk), &segment(1), 0, "log was lost");

    let (disk, _) = intact_log();
    let (two, three) = (disk.contents(&segment(2)).unwrap(), disk.contents(&segment(3)).unwrap());
    disk.overwrite(&segment(2), &three);
    disk.overwrite(&segment(3), &two);
    check_damage(reopened(&disk), &segment(2), 0, "contains segment 3");

    for number in 1..=3 {
        check_damage(
            changed(&segment(number), |bytes| bytes.fill(0)),
            &segment(number),
            0,
            "bad magic number",
        );
        let short = changed(&segment(number), |bytes| bytes.truncate(SECTOR));
        check_damage(short, &segment(number), SECTOR as u64, "bytes instead of");
    }
    let unsealed = changed(&segment(1), |bytes| {
        let seal =
            bytes.chunks(SECTOR).rposition(|sector| sector.iter().any(|byte| *byte != 0)).unwrap();
        bytes[seal * SECTOR..].fill(0);
    });
    assert!(
        matches!(unsealed, Err(LogError::Corrupt { reason, .. }) if reason.contains("not sealed"))
    );
    let after_seal = changed(&segment(1), |bytes| *bytes.last_mut().unwrap() = 1);
    assert!(
        matches!(after_seal, Err(LogError::Corrupt { reason, .. }) if reason.contains("after the segment's seal"))
    );

    let (disk, _) = intact_log();
    disk.delete("LOG");
    disk.delete("PEERS");
    check_damage(reopened(&disk), "LOG", 0, "the log is not new");
}

/// A node that has connected to peers and then lost its log must not start with a new, empty log.
/// The node still has its identity, so its peers would accept it, and it could vote twice in the
/// same term.
///
/// Known bug (openraft's FAQ): a wiped voter comes back under its id and a commit is lost.
#[test]
fn lost_log_is_not_recreated_once_peers_are_known() {
    let (disk, _) = intact_log();
    for name in ["LOG".to_owned(), segment(3), segment(2), segment(1)] {
        disk.delete(&name);
        check_damage(
            open(&disk, SEGMENT_BYTES).map(|(_, stored)| stored),
            "LOG",
            0,
            "connected to peers",
        );
    }
}

/// A data directory that lost its identity must not get a new one, because its peers know the old
/// one.
#[test]
fn log_without_a_node_file_is_refused() {
    let (disk, _) = intact_log();
    for name in ["NODE".to_owned(), "LOG".to_owned(), "PEERS".to_owned(), segment(3), segment(2)] {
        disk.delete(&name);
        let dir = DataDir::open(disk.clone()).unwrap();
        let wanted = Owner { cluster: CLUSTER, node: quorate_raft::types::NodeId::new(1) };
        let found = Identity::open_or_create(&dir, wanted, 78).unwrap_err();
        let LogError::Corrupt { file, reason: what, .. } = &found else { panic!("{found}") };
        assert!(file == "NODE" && what.contains("is missing, but there is a log"), "{found}");
    }
    let dir = DataDir::open(disk.clone()).unwrap();
    disk.delete(&segment(1));
    let wanted = Owner { cluster: CLUSTER, node: quorate_raft::types::NodeId::new(1) };
    assert!(
        Identity::open_or_create(&dir, wanted, 78).unwrap().1,
        "an empty data directory is a new store"
    );
}

#[test]
fn a_segment_of_another_history_is_damage_and_one_of_another_cluster_is_named() {
    let other_history = || {
        let disk = SimDisk::new(Rng::new(2));
        let (mut log, _) = open(&disk, SEGMENT_BYTES).unwrap();
        for number in 1..=12 {
            persist(&mut log, number, None, &[command(1, number + 1, 700)]).unwrap();
        }
        disk
    };
    let (disk, _) = intact_log();
    disk.overwrite(&segment(2), &other_history().contents(&segment(2)).unwrap());
    check_damage(
        open(&disk, SEGMENT_BYTES).map(|(_, stored)| stored),
        &segment(2),
        0,
        "does not continue",
    );

    let (disk, _) = intact_log();
    let cluster = ClusterId([9; 16]);
    let other =
        LogOptions { segment_bytes: SEGMENT_BYTES, ..LogOptions::new(cluster, Some(members())) };
    let opened = Log::open(DataDir::open(disk.clone()).unwrap(), other.clone());
    assert!(
        matches!(opened, Err(LogError::ClusterMismatch { found, expected: wanted, .. }) if found == CLUSTER && wanted == cluster)
    );
    let foreign = SimDisk::new(Rng::new(3));
    drop(Log::open(DataDir::open(foreign.clone()).unwrap(), other).unwrap());
    disk.overwrite(&segment(1), &foreign.contents(&segment(1)).unwrap());
    let opened = open(&disk, SEGMENT_BYTES);
    assert!(matches!(opened, Err(LogError::ClusterMismatch { file, .. }) if file == segment(1)));
}

/// A disk that reports a sync without doing it is outside of the crash model. The log still notices
/// it if anything was written afterwards.
#[test]
fn lost_sync_is_detected_if_later_batches_exist() {
    let mut noticed = 0;
    for seed in 0..40 {
        let disk = SimDisk::new(Rng::new(seed));
        let (mut log, _) = open(&disk, 64 << 10).unwrap();
        persist(&mut log, 1, None, &commands(1, 2..=4)).unwrap();
        disk.inject(Fault::SyncLie, 0);
        persist(&mut log, 2, None, &commands(1, 5..=9)).unwrap();
        log.write(&[WriteRequest {
            number: WriteNumber(3),
            hard_state: None,
            install: None,
            repaired: &[],
            entries: &commands(1, 10..=19),
        }])
        .unwrap();
        disk.crash();
        match open(&disk, 64 << 10) {
            Ok((_, stored)) => {
                let entries: Vec<Entry> = std::iter::once(Entry::bootstrap(members()))
                    .chain(commands(1, 2..=19))
                    .collect();
                assert!(
                    entries.starts_with(&stored.tail),
                    "the recovered log is a prefix of the written entries"
                );
            }
            Err(error) => {
                assert!(matches!(error, LogError::Corrupt { .. }));
                noticed += 1;
            }
        }
    }
    assert!(noticed > 5, "{noticed}");
}

/// A refused start changes nothing on the disk: the next startup is refused with the same message.
#[test]
fn a_refused_log_is_left_as_it_was_and_inspect_finds_the_same() {
    let (disk, _) = intact_log();
    let (start, _) = last_batch(&disk);
    let mut bytes = disk.contents(&segment(3)).unwrap();
    bytes[start + 60] ^= 1;
    disk.overwrite(&segment(3), &bytes);
    let first = open(&disk, SEGMENT_BYTES).map(|_| ()).unwrap_err().to_string();
    assert_eq!(disk.contents(&segment(3)).unwrap(), bytes);
    assert_eq!(open(&disk, SEGMENT_BYTES).map(|_| ()).unwrap_err().to_string(), first);

    let mut damages = Vec::new();
    let totals = inspect(&disk, Detail::Records, &mut |finding| {
        if finding.state != FindingState::Good {
            damages.push((finding.file.clone(), finding.offset));
        }
    })
    .unwrap();
    assert_eq!(damages, [(segment(3), start as u64)]);
    assert_eq!(
        (totals.segments, totals.damages, totals.repairables, totals.lost_entries),
        (3, 0, 1, 0)
    );
}

const SEGMENT_BYTES: u64 = 6144;
const SECTOR: usize = 512;
