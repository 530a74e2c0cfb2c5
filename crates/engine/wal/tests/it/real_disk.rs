//! The log on the operating system's disk.

use std::os::unix::fs::PermissionsExt;
use std::process::Command;
use std::thread;

use quorate_raft::entry::Entry;
use quorate_raft::stored::Stored;
use quorate_raft::types::{EntryId, Index};
use quorate_wal::{DataDir, LogError, RealDisk};

use crate::support::fixtures::{command, commands, members, open, persist, vote};

#[test]
fn synced_entries_survive_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let disk = RealDisk::open(dir.path().join("node")).unwrap();
    let (mut log, stored) = open(&disk, 64 << 10).unwrap();
    assert_eq!(stored, Stored::bootstrap(members()));
    let mut entries = vec![Entry::bootstrap(members())];
    for number in 1..=200 {
        let added = [command(1, number * 2, 700), command(1, number * 2 + 1, 0)];
        persist(&mut log, number, Some(vote(number, 1 + number % 3)), &added).unwrap();
        entries.extend(added);
    }
    drop(log);
    let (log, stored) = open(&disk, 64 << 10).unwrap();
    assert_eq!(stored, Stored::from_entries(vote(200, 3), entries.clone()));
    let plan = log.plan(Index(100), Index(300), 50_000).unwrap();
    let read = plan.read(&disk).unwrap();
    assert_eq!(read, entries[99..99 + read.len()]);
    assert!(read.len() > 50);
    assert!(log.plan(Index(402), Index(500), 1).is_none());
}

#[test]
fn data_directory_that_is_a_file_is_reported() {
    let file = tempfile::NamedTempFile::new().unwrap();
    assert!(matches!(RealDisk::open(file.path()), Err(LogError::NotADirectory)));
}

/// Threat: another user of the host reads a node's files.
#[test]
fn a_directory_belongs_to_one_process_at_a_time_and_to_its_owner_only() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("a/b");
    let disk = RealDisk::open(&path).unwrap();
    let (mut log, _) = open(&disk, 4096).unwrap();
    persist(&mut log, 1, None, &commands(1, 2..=30)).unwrap();
    assert!(matches!(DataDir::open(disk.clone()), Err(LogError::InUse)));
    let mode =
        |name: &str| std::fs::metadata(path.join(name)).unwrap().permissions().mode() & 0o777;
    assert_eq!((mode(""), mode("wal"), mode("LOG")), (0o700, 0o700, 0o600));
    assert_eq!(mode("wal/0000000000000002.seg"), 0o600);
    assert_eq!(log.last(), EntryId::new(1, 30));
    drop(log);
    assert!(DataDir::open(disk).is_ok());
}

/// A child process has copies of its parent's open files until it executes its program, and a lock
/// lasts until all copies are closed.
#[test]
#[expect(clippy::disallowed_methods, reason = "the child must start while the lock is held")]
fn a_directory_can_be_reopened_while_another_thread_starts_processes() {
    let dir = tempfile::tempdir().unwrap();
    let disk = RealDisk::open(dir.path()).unwrap();
    let starter = thread::spawn(|| {
        for _ in 0..200 {
            Command::new("true").status().unwrap();
        }
    });
    while !starter.is_finished() {
        DataDir::open(disk.clone()).unwrap();
    }
    starter.join().unwrap();
}
