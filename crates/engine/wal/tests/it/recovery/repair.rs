//! Limited damage: the log lists the entries whose bytes are lost, serves all others, and takes new
//! copies of the lost ones. It never guesses (Protocol-Aware Recovery).

use std::collections::BTreeMap;

use quorate_raft::entry::{Entry, Payload};
use quorate_raft::types::{EntryId, Index, NodeId, WriteNumber};
use quorate_sim::disk::SimDisk;
use quorate_sim::rng::Rng;
use quorate_wal::inspect::{Detail, inspect};
use quorate_wal::{DataDir, Identity, Log, LogError, Owner, WriteRequest};

use crate::support::fixtures::{
    CLUSTER, START, command, commands, covers, crash, members, open, open_damaged, persist,
    receive, state, take, vote,
};
use crate::support::oracle::{INCARNATION, Outcome, Truth};

/// A log of three segments with a truncation, votes, a membership and a payload of zeros; closed
/// cleanly if `closed`.
fn intact_log(closed: bool) -> (SimDisk, Truth) {
    let disk = SimDisk::new(Rng::new(1));
    let wanted = Owner { cluster: CLUSTER, node: NodeId::new(1) };
    let dir = DataDir::open(disk.clone()).unwrap();
    let (mut identity, _) = Identity::open_or_create(&dir, wanted, INCARNATION).unwrap();
    drop(dir);
    let (mut log, _) = open(&disk, SEGMENT_BYTES).unwrap();
    identity.remember(NodeId::new(2), 22, START).unwrap();
    let mut entries = vec![Entry::bootstrap(members())];
    let mut put = |log: &mut Log<SimDisk>, number, hard_state, added: Vec<Entry>| {
        persist(log, number, hard_state, &added).unwrap();
        if let Some(first) = added.first() {
            entries.truncate(usize::try_from(first.id.index.0 - 1).unwrap());
        }
        entries.extend(added);
    };
    put(&mut log, 1, Some(vote(1, 1)), commands(1, 2..=6));
    put(&mut log, 2, None, vec![command(1, 7, 900)]);
    put(&mut log, 3, Some(vote(2, 3)), commands(2, 5..=8));
    let mut zeros = command(2, 9, 0);
    zeros.payload = Payload::Command(vec![0; 1200].into());
    let mut changed = command(2, 10, 0);
    changed.payload = Payload::Membership(std::sync::Arc::new(members()));
    put(&mut log, 4, None, vec![zeros, changed]);
    put(&mut log, 5, Some(vote(3, 2)), vec![]);
    put(&mut log, 6, None, commands(3, 11..=11));
    put(&mut log, 7, Some(vote(4, 1)), commands(3, 12..=16));
    if closed {
        log.close().unwrap();
    }
    disk.crash_losing_all();
    let peers = BTreeMap::from([(2, 22)]);
    (disk, Truth { hard_state: vote(4, 1), entries, peers, state_len: |_| 0 })
}

fn segment(number: u64) -> String {
    format!("wal/{number:016x}.seg")
}

/// The records of the log, found by the inspection: file, offset and description.
fn places(disk: &SimDisk) -> Vec<(String, usize, String)> {
    let mut places = Vec::new();
    let listed = inspect(disk, Detail::Records, &mut |finding| {
        places.push((
            finding.file.clone(),
            usize::try_from(finding.offset).unwrap(),
            finding.what.clone(),
        ));
    });
    listed.unwrap();
    places
}

/// The file and the offset of the last record whose description begins with `words`.
fn place(disk: &SimDisk, words: &str) -> (String, usize) {
    let mut found = places(disk).into_iter().filter(|(_, _, what)| what.starts_with(words));
    let (file, at, _) = found.next_back().unwrap_or_else(|| panic!("no {words}"));
    (file, at)
}

/// Flips one bit at each given file and offset.
fn flip(disk: &SimDisk, places: &[(String, usize)]) {
    for (file, at) in places {
        let mut bytes = disk.contents(file).unwrap();
        bytes[*at] ^= 4;
        disk.overwrite(file, &bytes);
    }
}

/// Opens the damaged log and asserts that exactly the entries `lost` are lost, and that all others
/// are intact.
fn check(disk: &SimDisk, truth: &Truth, lost: &[(u64, u64)]) {
    let (_, stored) = open_damaged(&disk.fork(Rng::new(1)), SEGMENT_BYTES).unwrap();
    let lost: Vec<EntryId> = lost.iter().map(|(term, index)| EntryId::new(*term, *index)).collect();
    assert_eq!(stored.damaged, lost);
    let outcome = truth.check(&disk.fork(Rng::new(1)), SEGMENT_BYTES).unwrap();
    assert_eq!(outcome, if lost.is_empty() { Outcome::Warned } else { Outcome::NeedsRepair });
}

#[test]
fn an_entry_whose_record_is_damaged_is_listed_and_all_others_are_served() {
    for closed in [false, true] {
        for (words, lost) in [
            ("membership 0:1", vec![(0, 1)]),
            ("command 1:3", vec![(1, 3)]),
            ("command 2:5", vec![(2, 5)]),
            ("command 2:9", vec![(2, 9)]),
            ("membership 2:10", vec![(2, 10)]),
            ("command 3:11", vec![(3, 11)]),
            ("command 3:16", vec![(3, 16)]),
            // Damage to the next three records loses nothing: entry 1:7 was truncated later, and
            // the batch footer has a copy of term and vote.
            ("command 1:7", vec![]),
            ("hard state t4", vec![]),
            ("hard state t3", vec![]),
        ] {
            for within in [0, 5, 9, 45] {
                let (disk, truth) = intact_log(closed);
                let (file, at) = place(&disk, words);
                flip(&disk, &[(file, at + within)]);
                check(&disk, &truth, &lost);
            }
        }
    }
}

#[test]
fn a_batch_with_its_start_or_its_footer_damaged_loses_nothing() {
    let (disk, truth) = intact_log(false);
    let batches: Vec<(String, usize, usize)> = places(&disk)
        .into_iter()
        .filter_map(|(file, at, what)| {
            let len = what.strip_prefix("batch ")?.split(' ').nth(1)?.parse::<usize>().ok()?;
            Some((file, at, len))
        })
        .collect();
    assert!(batches.len() > 6, "{batches:?}");
    for (file, at, len) in &batches {
        for within in [3, 20, 50, len - SECTOR + 3, len - SECTOR + 60, len - 1] {
            let disk = disk.fork(Rng::new(1));
            flip(&disk, &[(file.clone(), at + within)]);
            check(&disk, &truth, &[]);
        }
        // The start record and the footer of the batch are both damaged. So its content is unknown,
        // and the log refuses to open.
        let disk = disk.fork(Rng::new(1));
        flip(&disk, &[(file.clone(), at + 20), (file.clone(), at + len - SECTOR + 20)]);
        assert_eq!(truth.check(&disk, SEGMENT_BYTES), Ok(Outcome::Refused), "{file} {at}");
        // The footer and a record are damaged: the id of the lost entry is unknown.
        flip(&disk, &[(file.clone(), at + 20), (file.clone(), at + 80)]);
        assert_eq!(truth.check(&disk, SEGMENT_BYTES), Ok(Outcome::Refused), "{file} {at}");
    }
}

#[test]
fn sectors_of_a_durable_batch_that_were_zeroed_are_damage_and_no_torn_tail() {
    let (disk, truth) = intact_log(true);
    let (file, start) = place(&disk, "batch 8");
    for sector in 0..3 {
        let disk = disk.fork(Rng::new(1));
        let mut bytes = disk.contents(&file).unwrap();
        bytes[start + sector * SECTOR..][..SECTOR].fill(0);
        disk.overwrite(&file, &bytes);
        let outcome = truth.check(&disk, SEGMENT_BYTES);
        // Sectors 0 and 1 hold the entries of the damaged batch: zeroing either sector loses
        // entries. Sector 2 is the batch's footer: zeroing it loses no entries, but the log still
        // reports the damage.
        let wanted = [Outcome::NeedsRepair, Outcome::NeedsRepair, Outcome::Warned][sector];
        assert_eq!(outcome, Ok(wanted), "sector {sector}");
    }
    let mut bytes = disk.contents(&file).unwrap();
    bytes[start..].fill(0);
    disk.overwrite(&file, &bytes);
    assert_eq!(truth.check(&disk, SEGMENT_BYTES), Ok(Outcome::Refused));
}

#[test]
fn data_after_a_cleanly_closed_log_is_ignored() {
    let (disk, _) = intact_log(false);
    let bytes = disk.contents(&segment(3)).unwrap();
    let end = (bytes.iter().rposition(|byte| *byte != 0).unwrap() + 1).next_multiple_of(SECTOR);
    // Without a clean shutdown, a stray byte directly after the last batch could be the rest of a
    // damaged batch, so the log refuses to open. A stray byte further away is removed like a torn
    // tail.
    for (at, closed, wanted) in [
        (end + 7, true, Outcome::Warned),
        (end + 7, false, Outcome::Refused),
        (bytes.len() - 7, true, Outcome::Intact),
        (bytes.len() - 7, false, Outcome::Intact),
    ] {
        let (disk, truth) = intact_log(closed);
        let mut bytes = disk.contents(&segment(3)).unwrap();
        bytes[at] = 9;
        disk.overwrite(&segment(3), &bytes);
        assert_eq!(truth.check(&disk, SEGMENT_BYTES), Ok(wanted), "{at} {closed}");
    }
}

/// The disk writes the last batch to a wrong offset, perhaps over older batches. The loss must not
/// go unnoticed.
#[test]
fn misdirected_write_is_never_lost_silently() {
    let mut ended = BTreeMap::new();
    let mut misdirected = 0;
    for seed in 0..300 {
        let disk = SimDisk::new(Rng::new(seed));
        let wanted = Owner { cluster: CLUSTER, node: NodeId::new(1) };
        let dir = DataDir::open(disk.clone()).unwrap();
        Identity::open_or_create(&dir, wanted, INCARNATION).unwrap();
        drop(dir);
        let (mut log, _) = open(&disk, 32 << 10).unwrap();
        let one = vec![command(1, 2, 9000), command(1, 3, 200)];
        let other = commands(1, 4..=9);
        persist(&mut log, 1, Some(vote(1, 1)), &one).unwrap();
        disk.inject(quorate_sim::disk::Fault::Misdirect, 0);
        persist(&mut log, 2, Some(vote(2, 1)), &other).unwrap();
        drop(log);
        disk.crash_losing_all();
        let entries = [vec![Entry::bootstrap(members())], one, other].concat();
        let truth =
            Truth { hard_state: vote(2, 1), entries, peers: BTreeMap::new(), state_len: |_| 0 };
        let outcome =
            truth.check(&disk, 32 << 10).unwrap_or_else(|what| panic!("seed {seed}: {what}"));
        *ended.entry(outcome).or_insert(0) += 1;
        let refused = open_damaged(&disk, 32 << 10).err().map(|error| error.to_string());
        misdirected += u64::from(refused.is_some_and(|words| words.contains("misdirected write")));
    }
    assert!(ended[&Outcome::Refused] > 250 && misdirected > 100, "{ended:?} {misdirected}");
}

#[test]
fn last_write_misdirected_to_another_segment_is_detected() {
    let (disk, truth) = intact_log(false);
    let (last_file, start) = place(&disk, "batch 8");
    let (file, at) = place(&disk, "command 2:9");
    let mut from = disk.contents(&last_file).unwrap();
    let mut to = disk.contents(&file).unwrap();
    let into = at.next_multiple_of(SECTOR);
    let written = from[start..start + SECTOR].to_vec();
    to[into..into + SECTOR].copy_from_slice(&written);
    disk.overwrite(&file, &to);
    check(&disk, &truth, &[(2, 9)]);
    from[start..].fill(0);
    disk.overwrite(&last_file, &from);
    assert_ne!(file, last_file);
    let error = open_damaged(&disk, SEGMENT_BYTES).map(|_| ()).unwrap_err();
    assert!(
        matches!(&error, LogError::Corrupt { file: named, reason: what, .. }
        if *named == file && what.contains("misdirected write")),
        "{error}"
    );
}

#[test]
fn a_repaired_entry_is_served_and_stays_repaired_and_its_record_may_be_damaged_again() {
    let (disk, truth) = intact_log(false);
    flip(&disk, &[place(&disk, "command 2:6"), place(&disk, "command 3:12")]);
    let (mut log, stored) = open_damaged(&disk, SEGMENT_BYTES).unwrap();
    assert_eq!(stored.damaged, [EntryId::new(2, 6), EntryId::new(3, 12)]);
    assert!(log.plan(Index(6), Index(6), 100).is_none(), "a damaged entry is not served");
    let entry = truth.entries[5].clone();
    let content = WriteRequest {
        number: WriteNumber(1),
        hard_state: None,
        install: None,
        repaired: std::slice::from_ref(&entry),
        entries: &[],
    };
    log.write(&[content]).unwrap();
    log.sync().unwrap();
    assert_eq!(log.damaged(), [EntryId::new(3, 12)]);
    assert_eq!(
        log.plan(Index(6), Index(9), 10_000).unwrap().read(&disk).unwrap(),
        truth.entries[5..9]
    );
    drop(log);
    disk.crash_losing_all();
    check(&disk, &truth, &[(3, 12)]);
    flip(&disk, &[place(&disk, "repaired command 2:6")]);
    check(&disk, &truth, &[(2, 6), (3, 12)]);
}

/// A damaged batch that was once durable must never be removed as a torn tail (an unfinished last
/// write), even after several restarts.
///
/// Only a later batch or `CLOSED` proves that the damaged batch was durable. Both proofs can
/// disappear: a restart removes the later batch if that batch is torn, and the first write after a
/// restart removes CLOSED.
///
/// Regression test: the second start removed acknowledged entries.
#[test]
fn a_damaged_batch_stays_damaged_when_the_proof_that_it_was_durable_is_gone() {
    for closed in [false, true] {
        let (disk, truth) = intact_log(closed);
        let mut lost = vec!["batch 8"];
        if !closed {
            let (mut log, _) = open(&disk, SEGMENT_BYTES).unwrap();
            persist(&mut log, 1, Some(truth.hard_state), &[]).unwrap();
            drop(log);
            lost.push("batch 9");
        }
        for words in lost {
            let (file, start) = place(&disk, words);
            let mut bytes = disk.contents(&file).unwrap();
            bytes[start..][..SECTOR].fill(0);
            disk.overwrite(&file, &bytes);
        }
        let damaged: Vec<EntryId> = (12..=14).map(|index| EntryId::new(3, index)).collect();
        for start in 1..=3 {
            let (mut log, stored) = open_damaged(&disk, SEGMENT_BYTES).unwrap();
            assert_eq!(
                (stored.damaged, stored.last),
                (damaged.clone(), EntryId::new(3, 16)),
                "start {start}"
            );
            let vote = WriteRequest {
                number: WriteNumber(1),
                hard_state: Some(vote(9, 2)),
                install: None,
                repaired: &[],
                entries: &[],
            };
            log.write(&[vote]).unwrap();
            drop(log);
            disk.crash_losing_all();
        }
    }
}

#[test]
fn truncation_removes_damaged_entries() {
    let (disk, truth) = intact_log(false);
    flip(&disk, &[place(&disk, "command 2:6"), place(&disk, "command 3:12")]);
    let (mut log, _) = open_damaged(&disk, SEGMENT_BYTES).unwrap();
    let newer = commands(5, 12..=13);
    persist(&mut log, 1, Some(vote(5, 3)), &newer).unwrap();
    assert_eq!(log.damaged(), [EntryId::new(2, 6)]);
    drop(log);
    let mut truth = Truth { hard_state: vote(5, 3), ..truth };
    truth.entries.truncate(11);
    truth.entries.extend(newer);
    check(&disk, &truth, &[(2, 6)]);
}

#[test]
#[should_panic(expected = "a repaired entry is in the log")]
fn repair_with_another_term_panics() {
    let (disk, _) = intact_log(false);
    flip(&disk, &[place(&disk, "command 2:6")]);
    let (mut log, _) = open_damaged(&disk, SEGMENT_BYTES).unwrap();
    let content = WriteRequest {
        number: WriteNumber(1),
        hard_state: None,
        install: None,
        repaired: &[command(3, 6, 100)],
        entries: &[],
    };
    let _ = log.write(&[content]);
}

/// A log that begins after a snapshot; its last entry has index 40.
fn after_a_snapshot() -> (SimDisk, EntryId) {
    let disk = SimDisk::new(Rng::new(1));
    let (mut log, _) = open(&disk, 4096).unwrap();
    for number in 1..=39 {
        let vote = Some(vote(1, 1)).filter(|_| number == 1);
        persist(&mut log, number, vote, &commands(1, number + 1..=number + 1)).unwrap();
    }
    take(&disk, EntryId::new(1, 30), 900).unwrap();
    let base = log.compact(Index(28), &[]).unwrap();
    assert!(base.index > Index(10) && base.index < Index(30), "{base}");
    (disk, base)
}

const SNAPSHOT: &str = "snapshot/000000000000001e-0000000000000001.taken";

#[test]
fn lost_snapshot_is_reported_and_replaced_without_truncation() {
    let len = after_a_snapshot().0.contents(SNAPSHOT).unwrap().len();
    for at in [9, 100, 511, 520, len - 1, len] {
        let (disk, base) = after_a_snapshot();
        if at == len {
            disk.delete(SNAPSHOT);
        } else {
            flip(&disk, &[(SNAPSHOT.to_owned(), at)]);
        }
        assert!(
            matches!(open(&disk, 4096), Err(LogError::Corrupt { .. })),
            "a log with a lost snapshot does not open unless repair from peers is allowed"
        );
        let known = if at == len { base } else { EntryId::new(1, 30) };
        let (log, stored) = open_damaged(&disk, 4096).unwrap();
        assert_eq!(
            (stored.snapshot_lost, stored.base, stored.last),
            (Some(known), base, EntryId::new(1, 40))
        );
        assert!(stored.snapshot.is_none() && !log.warnings().is_empty());
        drop(log);
        // The next start reports the lost snapshot again. Then a peer offers a snapshot that is
        // older than the lost one.
        let (mut log, stored) = open_damaged(&disk, 4096).unwrap();
        assert_eq!(stored.snapshot_lost, Some(known));
        let last = EntryId::new(1, base.index.0 + 2);
        let meta = receive(&disk, last, 700).unwrap();
        let content = WriteRequest {
            number: WriteNumber(1),
            hard_state: Some(vote(7, 2)),
            install: Some(&meta),
            repaired: &[],
            entries: &[],
        };
        log.write(&[content]).unwrap();
        log.sync().unwrap();
        assert_eq!(
            (log.base(), log.last()),
            (last, EntryId::new(1, 40)),
            "installing the snapshot keeps the acknowledged entries after it"
        );
        drop(log);
        disk.crash_losing_all();
        let (_, stored) = open(&disk, 4096).unwrap();
        assert_eq!((stored.snapshot, stored.hard_state), (Some(covers(last)), vote(7, 2)));
        assert_eq!((stored.snapshot_lost, stored.last), (None, EntryId::new(1, 40)));
        assert_eq!(crate::support::fixtures::newest(&disk), Some((last, state(last, 700))));
    }
}

#[test]
fn older_snapshot_replaces_a_damaged_one() {
    let (disk, base) = after_a_snapshot();
    take(&disk, EntryId::new(1, 35), 400).unwrap();
    flip(&disk, &[("snapshot/0000000000000023-0000000000000001.taken".to_owned(), 530)]);
    let (log, stored) = open_damaged(&disk, 4096).unwrap();
    assert_eq!((stored.snapshot, stored.snapshot_lost), (Some(covers(EntryId::new(1, 30))), None));
    assert_eq!(stored.base, base);
    assert!(log.warnings()[0].contains("chunk"), "{:?}", log.warnings());
    // A log that was never compacted needs no snapshot.
    let (disk, truth) = intact_log(false);
    take(&disk, EntryId::new(2, 8), 400).unwrap();
    flip(&disk, &[("snapshot/0000000000000008-0000000000000002.taken".to_owned(), 530)]);
    check(&disk, &truth, &[]);
}

#[test]
fn damage_covered_by_a_snapshot_needs_no_repair() {
    let (disk, truth) = intact_log(false);
    take(&disk, EntryId::new(2, 8), 400).unwrap();
    flip(
        &disk,
        &[place(&disk, "command 2:6"), place(&disk, "command 1:3"), place(&disk, "command 3:12")],
    );
    let (log, stored) = open_damaged(&disk, SEGMENT_BYTES).unwrap();
    assert_eq!(stored.damaged, [EntryId::new(3, 12)]);
    assert_eq!(stored.base, EntryId::new(2, 6), "the log begins after the covered damage");
    assert_eq!(
        log.plan(Index(7), Index(11), 9000).unwrap().read(&disk).unwrap(),
        truth.entries[6..11]
    );
    drop(log);
    // The install of a snapshot that covers the last damaged entry completes the repair.
    let (mut log, _) = open_damaged(&disk, SEGMENT_BYTES).unwrap();
    let meta = receive(&disk, EntryId::new(3, 13), 300).unwrap();
    let content = WriteRequest {
        number: WriteNumber(1),
        hard_state: None,
        install: Some(&meta),
        repaired: &[],
        entries: &[],
    };
    log.write(&[content]).unwrap();
    assert_eq!(
        (log.damaged(), log.base(), log.last()),
        (vec![], EntryId::new(3, 13), EntryId::new(3, 16))
    );
    let (log, stored) = open_damaged(
        &{
            drop(log);
            disk.clone()
        },
        SEGMENT_BYTES,
    )
    .unwrap();
    assert_eq!((stored.damaged, stored.base), (vec![], EntryId::new(3, 12)));
    assert_eq!(stored.tail, truth.entries[12..]);
    drop(log);
}

/// The log crashes after each change and each sync, while repairs are written and while it is
/// closed.
#[test]
#[ignore = "needs a long run"]
fn a_crash_at_every_change_and_sync_of_a_repair_keeps_what_was_repaired() {
    let total = repairing(None).0.operations();
    let mut points = 0;
    for stop_after in 0..=total {
        let (stopped, synced) = repairing(Some(stop_after));
        for way in 0..5 {
            let disk = stopped.fork(Rng::new(stop_after * 100 + way));
            crash(&disk, way);
            let (log, stored) = open_damaged(&disk, SEGMENT_BYTES).unwrap();
            let (_, truth) = intact_log(false);
            assert!(stored.damaged.iter().all(|id| DAMAGED.contains(&(id.term.0, id.index.0))));
            assert!(
                DAMAGED[..synced].iter().all(|(term, index)| {
                    !stored.damaged.contains(&EntryId::new(*term, *index))
                })
            );
            let mut truth = Truth { hard_state: stored.hard_state, ..truth };
            truth.entries.extend(commands(4, 17..=stored.last.index.0));
            assert!(stored.last.index.0 >= 16 && (synced < 4 || stored.last.index == Index(18)));
            drop(log);
            truth.check(&disk, SEGMENT_BYTES).unwrap();
            points += 1;
        }
    }
    assert!(points > 100, "{points}");
}

/// The term and index of each entry that is damaged and then repaired in the function
/// [`repairing`].
const DAMAGED: [(u64, u64); 4] = [(1, 3), (2, 9), (3, 11), (3, 14)];

/// Repairs a damaged log and closes it. The disk fails after `stop_after` operations, if given.
/// Returns the disk and the number of repaired entries that were synced.
fn repairing(stop_after: Option<u64>) -> (SimDisk, usize) {
    let (disk, truth) = intact_log(true);
    let places: Vec<_> = DAMAGED
        .iter()
        .map(|(term, index)| place(&disk, &format!("command {term}:{index},")))
        .collect();
    flip(&disk, &places);
    let disk = disk.fork(Rng::new(5));
    if let Some(stop_after) = stop_after {
        disk.crash_after(stop_after);
    }
    let mut synced = 0;
    let mut run = || -> Result<(), LogError> {
        let (mut log, _) = open_damaged(&disk, SEGMENT_BYTES)?;
        let of =
            |place: usize| truth.entries[usize::try_from(DAMAGED[place].1 - 1).unwrap()].clone();
        let more = commands(4, 17..=18);
        for (number, repaired, entries) in [
            (1, vec![of(0)], &[][..]),
            (2, vec![of(1), of(2)], &more[..1]),
            (3, vec![of(3)], &more[1..]),
        ] {
            let number = WriteNumber(number);
            log.write(&[WriteRequest {
                number,
                hard_state: None,
                install: None,
                repaired: &repaired,
                entries,
            }])?;
            log.sync()?;
            synced += repaired.len();
        }
        log.close()
    };
    let _ = run();
    (disk, synced)
}

const SEGMENT_BYTES: u64 = 6144;
const SECTOR: usize = 512;
