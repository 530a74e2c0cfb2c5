//! A backup is the file of a snapshot outside of a data directory. Every damage of it is found.

use quorate_raft::level::Level;
use quorate_raft::types::EntryId;
use quorate_sim::disk::SimDisk;
use quorate_sim::rng::Rng;
use quorate_wal::{
    BackupContents, BootstrapPlan, LogError, SnapshotFile, SnapshotOptions, bootstrap_from_backup,
    owner_of,
};

use crate::bootstrap::{NEW, plan_after, start};
use crate::support::fixtures::{CHUNK_BYTES, snapshot_options, state, take};

const LAST: EntryId = EntryId::new(3, 30);
const LEN: usize = 3_000;
const NAME: &str = "monday.backup";

/// The bytes of a backup.
fn backup() -> Vec<u8> {
    let disk = SimDisk::new(Rng::new(1));
    take(&disk, LAST, LEN).unwrap();
    let name = disk.names().into_iter().find(|name| name.ends_with(".taken")).unwrap();
    disk.contents(&name).unwrap()
}

pub(super) fn open(bytes: &[u8]) -> Result<SnapshotFile<SimDisk>, LogError> {
    let disk = SimDisk::new(Rng::new(2));
    disk.overwrite(NAME, bytes);
    SnapshotFile::open_backup(&disk, NAME, Level::FIRST)
}

pub(super) fn restore(
    backup: &SnapshotFile<SimDisk>,
    disk: &SimDisk,
    plan: &BootstrapPlan,
) -> Result<(), LogError> {
    let meta = backup.meta().clone();
    let state = &mut backup.reader();
    let contents = BackupContents { meta, state, files: backup, log: &mut std::iter::empty() };
    bootstrap_from_backup(contents, disk, plan)
}

/// Checks `bytes` as a backup, expects damage, and returns its offset and description.
fn damage(bytes: &[u8]) -> (usize, String) {
    match open(bytes).and_then(|file| file.check()) {
        Err(LogError::Corrupt { file, offset, reason: what }) if file == NAME => {
            (usize::try_from(offset).unwrap(), what)
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn each_flipped_byte_is_found_and_named_with_the_offset_of_its_part() {
    let whole = backup();
    let file = open(&whole).unwrap();
    file.check().unwrap();
    assert_eq!((file.meta().last, file.chunks()), (LAST, 6));
    let header = whole.len() - LEN - 5 * 8;
    for at in 0..whole.len() {
        let mut bytes = whole.clone();
        bytes[at] ^= 1 << (at % 8);
        let part = if at < header { 0 } else { at - (at - header) % (CHUNK_BYTES + 8) };
        assert_eq!(damage(&bytes).0, part, "byte {at}");
    }
}

#[test]
fn truncated_oversized_or_foreign_backup_is_refused() {
    let whole = backup();
    for len in 0..whole.len() {
        let (offset, what) = damage(&whole[..len]);
        assert!(
            offset == 0 || offset == len && what.contains("the complete backup has"),
            "{len}: {what}"
        );
    }
    assert_eq!(damage(&[&whole[..], &[0]].concat()).0, whole.len());
    assert_eq!(damage(&[]).1, "the file is empty");
    assert!(damage(b"id,event\n").1.starts_with("this is not a backup"));
    let disk = SimDisk::new(Rng::new(2));
    disk.overwrite(NAME, &whole);
    let refused =
        SnapshotFile::open_backup(&disk, NAME, Level { machine: 0, ..Level::FIRST }).map(drop);
    assert!(matches!(refused, Err(LogError::LevelTooNew(_))), "{refused:?}");
}

#[test]
fn a_new_log_begins_with_the_state_of_the_backup() {
    let plan = plan_after(LAST);
    let disk = SimDisk::new(Rng::new(3));
    restore(&open(&backup()).unwrap(), &disk, &plan).unwrap();
    disk.crash_losing_all();
    let stored = start(&disk).unwrap();
    assert_eq!((stored.last, stored.hard_state), (plan.entry.id, plan.hard_state));
    let options = SnapshotOptions { cluster: NEW, ..snapshot_options(1) };
    let mut content = Vec::new();
    let file = SnapshotFile::newest(&disk, &options).unwrap().unwrap();
    std::io::Read::read_to_end(&mut file.reader(), &mut content).unwrap();
    assert_eq!(content, state(LAST, LEN));

    let mut damaged = backup();
    *damaged.last_mut().unwrap() ^= 1;
    let disk = SimDisk::new(Rng::new(4));
    let refused = restore(&open(&damaged).unwrap(), &disk, &plan);
    assert!(matches!(refused, Err(LogError::Corrupt { .. })), "{refused:?}");
    assert_eq!(
        owner_of(&disk).unwrap(),
        None,
        "a failed restore leaves a directory without an identity"
    );
}
