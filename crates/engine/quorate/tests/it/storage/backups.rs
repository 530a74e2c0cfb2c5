//! Tests that back up running nodes and restore the backups as new clusters. `e2e` tests the same
//! with real processes under load.

use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use quorate::error::BackupError;
use quorate::recovery::{RestoreOptions, restore};
use quorate::status::Level;
use quorate::{Backup, Node, StateMachine, Term};
use quorate_raft::entry::{Entry, Membership, Payload};
use quorate_raft::types::{ClusterId, EntryId, GroupId, NodeId};
use quorate_replica::apply::Applier;
use quorate_replica::effect::ApplyBatch;
use quorate_replica::session::SessionLimits;
use quorate_wal::disk::Disk;
use quorate_wal::{RealDisk, SnapshotOptions, SnapshotWriter};

use crate::support::{
    Words, bounded, n, new_cluster, propose, start, start_all, start_recovered, stop,
    use_small_snapshots, words,
};

fn save(backup: Backup, path: &Path) -> io::Result<()> {
    let mut file = File::create(path)?;
    let bytes = backup.size();
    for part in backup {
        file.write_all(&part?)?;
    }
    assert_eq!(file.metadata()?.len(), bytes);
    Ok(())
}

/// Starts the only node of a cluster that was made from this backup.
async fn restored(backup: &Path) -> (Node<Words>, tempfile::TempDir) {
    let dir = tempfile::tempdir().expect("a directory");
    let mut options = RestoreOptions::default();
    options.max_feature_level = 2;
    let new = restore(backup, dir.path().join("new"), &options).expect("the backup is intact");
    (start_recovered(&new, Words::default()).await, dir)
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_from_any_node_includes_all_acknowledged_writes() {
    let mut cluster = new_cluster(3);
    use_small_snapshots(&mut cluster);
    let nodes = start_all(&mut cluster).await;
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("backup");
    let mut written = 0;
    for node in &nodes {
        propose(&nodes[0], written, 70).await;
        written += 70;
        let backup = bounded(node.backup()).await.expect("a quorum is running");
        assert!(matches!(bounded(node.backup()).await, Err(BackupError::InProgress)));
        // Write enough to make the node take a newer snapshot. The open backup must still be able
        // to read its older snapshot.
        propose(&nodes[0], written, 200).await;
        save(backup, &path).expect("the snapshot is intact");
        let (new, _dir) = restored(&path).await;
        let words = words(&new).await;
        let held =
            |number: &usize| words.iter().any(|word| word.starts_with(&format!("word {number} ")));
        assert_eq!((0..written).filter(held).count(), written);
        assert_eq!(bounded(new.propose("after".into())).await, Ok(words.len() as u64 + 1));
        stop(&new).await;
        written += 200;
    }
    // Without new writes, a second backup uses the same snapshot.
    let last_entry =
        async || bounded(nodes[0].backup()).await.expect("a quorum is running").last_entry();
    let first = last_entry().await;
    let second = last_entry().await;
    assert!(
        second == first || second.term > first.term,
        "only an election adds entries: {first}, {second}"
    );
}

/// Damages the newest file in this directory.
fn flip_last_byte(directory: &Path) {
    let names = std::fs::read_dir(directory)
        .expect("a directory")
        .map(|entry| entry.expect("an entry").path());
    let newest = names.filter(|name| name.extension().is_some_and(|kind| kind == "taken")).max();
    let newest = newest.expect("a snapshot");
    let mut bytes = std::fs::read(&newest).expect("a file");
    *bytes.last_mut().expect("it is not empty") ^= 1;
    std::fs::write(newest, bytes).expect("a file");
}

#[tokio::test(flavor = "multi_thread")]
async fn damaged_snapshot_fails_the_backup_and_is_replaced() {
    let mut cluster = new_cluster(1);
    let node = start(&mut cluster, n(1)).await;
    bounded(node.propose("one".into())).await.expect("the node leads");
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("backup");
    let backup = async || save(bounded(node.backup()).await.expect("the header is intact"), &path);
    let error = loop {
        backup().await.expect("the snapshot is intact");
        flip_last_byte(&cluster.data_dir(n(1)).join("snapshot"));
        // This backup usually fails on the damaged snapshot. But if the log has grown since the
        // previous backup, the node takes a new snapshot and the backup succeeds. The loop then
        // tries again.
        if let Err(error) = backup().await {
            break error;
        }
    };
    assert!(error.to_string().contains("damaged at byte"), "{error}");
    while backup().await.is_err() {}
    let (new, _dir) = restored(&path).await;
    assert_eq!(words(&new).await, ["one"]);
    stop(&new).await;
    stop(&node).await;
}

/// Writes a backup with the time `timestamp_ms`, of an alarm that is due at `due_ms`.
fn backup_of_alarm(dir: &Path, timestamp_ms: u64, due_ms: u64) -> PathBuf {
    let machine = Words { list: vec![format!("alarm {due_ms}")], ..Words::default() };
    let mut applier = Applier::new(machine, Level::FIRST, SessionLimits::default());
    let members = Membership::from_voters([3, 4].map(NodeId::new));
    let entry = Entry {
        id: EntryId::new(1, 1),
        timestamp_ms,
        uptime_ms: 0,
        payload: Payload::Membership(Arc::new(members)),
    };
    applier.apply(ApplyBatch { entries: vec![entry], waiters: Vec::new() });
    let (meta, write) = applier.snapshot(Term(1));
    let disk = RealDisk::open(dir).expect("a directory");
    disk.create_dir("snapshot").expect("a directory");
    let cluster = ClusterId([7; 16]);
    let group = GroupId::default();
    let options = SnapshotOptions { cluster, group, chunk_bytes: 1000, max_level: Level::FIRST };
    let mut writer =
        SnapshotWriter::begin(disk.clone(), options, meta).expect("the disk has space");
    write(&mut writer).expect("the disk has space");
    writer.finish().expect("the disk has space");
    let name = disk.list("snapshot").expect("a directory").remove(0);
    dir.join("snapshot").join(name)
}

/// The backup's timestamp is one second after the Unix epoch, and its timer is due an hour later,
/// so the timer is overdue at the restore.
#[tokio::test(flavor = "multi_thread")]
async fn overdue_timer_fires_after_a_restore() {
    const DUE_MS: u64 = 3_600_000;
    let dir = tempfile::tempdir().expect("a directory");
    let backup = backup_of_alarm(dir.path(), 1000, DUE_MS);
    let (node, _dir) = restored(&backup).await;
    bounded(async { while words(&node).await.len() == 1 {} }).await;
    assert_eq!(words(&node).await[1..], ["rang"]);
    stop(&node).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_resets_a_time_in_the_future_only_on_request() {
    const DAY_MS: u64 = 86_400_000;
    let dir = tempfile::tempdir().expect("a directory");
    let now = SystemTime::now().duration_since(UNIX_EPOCH).expect("it is after 1970");
    let now_ms = now.as_secs() * 1_000;
    let backup = backup_of_alarm(dir.path(), now_ms + 30 * DAY_MS, now_ms + 31 * DAY_MS);
    for reset_time in [false, true] {
        let mut options = RestoreOptions::default();
        options.reset_time = reset_time;
        let into = dir.path().join(reset_time.to_string());
        let new = restore(&backup, into, &options).expect("the backup is intact");
        assert!(new.time_ahead > Duration::from_millis(29 * DAY_MS), "{new:?}");

        let node = start_recovered(&new, Words::default()).await;
        bounded(node.open_session(1)).await.expect("the node is the leader");
        let read = node.read_with_time(|words, time_ms| (words.wake_at_ms(), time_ms));
        let (due_ms, time_ms) = bounded(read).await.expect("the node is the leader");
        assert_eq!(due_ms, Some(now_ms + 31 * DAY_MS), "a deadline keeps its date");
        assert_eq!((time_ms - now_ms) / DAY_MS, if reset_time { 0 } else { 30 });
        assert_eq!(node.status().log_time_offset_ms == 0, reset_time);
        stop(&node).await;
    }
}
