//! Nodes with the real store: snapshots of its files, verification, repair, compaction, and the
//! parts of a continuous backup.

use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

use quorate::recovery::{BackupContents, Damage, RestoreOptions, Survey, restore, restore_parts};
use quorate::status::Verification;
use quorate::testing::TestCluster;
use quorate::{
    Context, Index, Node, NodeStatus, OnDisk, Proposal, RequestId, Snapshot, StateMachine,
    storage_failed,
};
use quorate_store::{LsmStore, Slice, Table};
use sha2::{Digest, Sha256};

use crate::support::{
    applied_index, bounded, elect_quickly, n, shutdown, start_all, start_recovered, unpacked,
    until, wait,
};

/// The command `key=value` sets a key, and `key` deletes it. The reply is the index of the entry.
struct Kv(Table);

impl Kv {
    fn new() -> Kv {
        Kv(Table::new(LsmStore::new(1 << 20), 0))
    }
}

impl StateMachine for Kv {
    type Command = Vec<u8>;
    type Reply = u64;

    fn apply(&mut self, context: &Context, command: Vec<u8>) -> u64 {
        match command.iter().position(|byte| *byte == b'=') {
            Some(at) => self.0.put(command[..at].into(), command[at + 1..].into()),
            None => self.0.delete(command.into()),
        }
        context.entry.index.0
    }

    fn snapshot(&self, _level: u16) -> Snapshot {
        self.0.snapshot()
    }

    fn restore(&mut self, source: &mut dyn io::Read) -> io::Result<()> {
        self.0.restore(source)
    }

    fn on_disk(&mut self) -> Option<&mut dyn OnDisk> {
        Some(&mut self.0)
    }
}

fn new_cluster(size: u64) -> TestCluster<Kv> {
    let mut cluster = TestCluster::new(size, Kv::new).expect("the cluster is set up");
    let config = cluster.config_mut();
    config.max_command_bytes = 1024;
    config.segment_bytes = 128 << 10;
    config.snapshot_chunk_bytes = 10_000;
    if size == 1 {
        elect_quickly(config);
    }
    cluster
}

/// A value that cannot be compressed, so that it can be found in the files.
fn value(number: u32) -> Vec<u8> {
    (0..16).flat_map(|part| Sha256::digest(format!("{number} {part}"))).collect()
}

async fn put(node: &Node<Kv>, numbers: std::ops::Range<u32>) {
    let command = |number| [format!("{number:04}=").into_bytes(), value(number)].concat();
    let submit = |number| node.submit(unpacked(command(number)));
    for pending in numbers.map(submit).collect::<Vec<_>>() {
        bounded(pending.expect("the node accepts it")).await.expect("a quorum is running");
    }
}

async fn put_once(node: &Node<Kv>) -> u64 {
    let proposal = Proposal::new(b"once=1".to_vec()).with_request_id(RequestId::Key("key".into()));
    bounded(node.submit(proposal).expect("it is valid")).await.expect("a quorum is running").reply
}

async fn entries(node: &Node<Kv>) -> Vec<(Slice, Slice)> {
    let read = |kv: &Kv| {
        kv.0.range(&[], &[0xff]).map(|entry| entry.unwrap_or_else(|e| storage_failed(e))).collect()
    };
    bounded(node.read(read)).await.expect("the state is readable")
}

/// Compacts the storage and the log of all `nodes`.
async fn compact(nodes: &[Node<Kv>]) {
    let index = bounded(nodes[0].compact_storage()).await.expect("a quorum is running");
    for node in nodes {
        let status = bounded(node.wait(|status| status.storage.compacted_index >= index)).await;
        assert!(status.expect("the node runs").base_index >= index);
    }
}

/// Checks that all `nodes` are intact and equal, and returns their hash.
async fn verify(nodes: &[Node<Kv>]) -> u64 {
    let index = bounded(nodes[0].verify_storage()).await.expect("a quorum is running");
    let mut hashes = Vec::new();
    for node in nodes {
        let result = |status: &NodeStatus| {
            status.storage.verification.clone().filter(|result| result.index == index)
        };
        let status = bounded(node.wait(|status| result(status).is_some())).await;
        let Verification { hash, error, bytes, .. } =
            result(&status.expect("the node runs")).expect("it has a result");
        assert!(error.is_none() && bytes > 0, "{error:?}");
        hashes.push(hash.expect("all is readable"));
    }
    assert!(hashes.iter().all(|hash| *hash == hashes[0]), "{hashes:?}");
    hashes[0]
}

/// Returns the files below `path` that have a part of a value, and where that is.
fn find(path: &Path, number: u32) -> Vec<(PathBuf, usize)> {
    if let Ok(entries) = fs::read_dir(path) {
        return entries.flatten().flat_map(|entry| find(&entry.path(), number)).collect();
    }
    // The node may have just removed the file.
    let bytes = fs::read(path).unwrap_or_default();
    let value = value(number);
    let at = bytes.windows(32).position(|window| window == &value[..32]);
    at.map(|at| (path.to_owned(), at)).into_iter().collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn wiped_node_rejoins_from_the_files_of_a_peer() {
    let mut cluster = new_cluster(3);
    let mut nodes = start_all(&mut cluster).await;
    let first = put_once(&nodes[0]).await;
    put(&nodes[0], 0..200).await;
    compact(&nodes).await;
    let before = verify(&nodes).await;
    bounded(cluster.stop_node(n(3))).await.expect("the node stops cleanly");
    fs::remove_dir_all(cluster.data_dir(n(3))).expect("it is writable");
    put(&nodes[0], 200..210).await;

    for _ in 0..2 {
        nodes[2] = bounded(cluster.start_node(n(3))).await.expect("the node starts");
        wait(&nodes[2], |status| status.applied_index > Index(210)).await;
        assert_eq!(put_once(&nodes[2]).await, first, "the files have the idempotency keys");
        assert_eq!(entries(&nodes[2]).await.len(), 211);
        assert_ne!(verify(&nodes).await, before);
        bounded(cluster.stop_node(n(3))).await.expect("the node stops cleanly");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a long run"]
async fn a_node_catches_up_although_its_source_dies_during_the_transfer() {
    let mut cluster = new_cluster(3);
    let full_rate = cluster.config().snapshot_send_bytes_per_second;
    // At this rate, the transfer would take minutes.
    cluster.config_mut().snapshot_send_bytes_per_second = 1_000;
    let nodes = start_all(&mut cluster).await;
    put(&nodes[0], 0..400).await;
    compact(&nodes).await;
    let expected = entries(&nodes[0]).await;
    bounded(cluster.stop_node(n(3))).await.expect("the node stops cleanly");
    fs::remove_dir_all(cluster.data_dir(n(3))).expect("it is writable");
    let receiver = bounded(cluster.start_node(n(3))).await.expect("the node starts");
    let snapshots = cluster.data_dir(n(3)).join("snapshot");
    until(|| {
        let mut files = fs::read_dir(&snapshots).into_iter().flatten().flatten();
        files.any(|file| file.file_name().to_string_lossy().contains("incoming"))
    })
    .await;

    // Either peer may be the source.
    cluster.config_mut().snapshot_send_bytes_per_second = full_rate;
    for id in [n(1), n(2)] {
        bounded(cluster.restart_node(id)).await.expect("the node restarts");
    }
    wait(&receiver, |status| status.applied_index > Index(400) && !status.catching_up).await;
    assert_eq!(entries(&receiver).await, expected);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a long run"]
async fn a_flipped_bit_on_each_node_heals_by_itself() {
    let mut cluster = new_cluster(3);
    let nodes = start_all(&mut cluster).await;
    put(&nodes[0], 0..200).await;
    compact(&nodes).await;
    let expected = entries(&nodes[0]).await;
    for (id, number) in cluster.ids().into_iter().zip([30, 100, 170]) {
        bounded(cluster.stop_node(id)).await.expect("the node stops cleanly");
        let state = cluster.data_dir(id).join("state");
        let damage = || {
            let verify = |state: &Path| LsmStore::verify(state).map(drop);
            let survey = Survey::open_verified([cluster.data_dir(id)], 1, verify);
            survey.survivors()[0].data.as_ref().expect("the log is intact").damage()
        };
        assert_eq!(damage(), None);
        let (path, at) = find(&state, number).pop().expect("a checkpoint has the value");
        let mut bytes = fs::read(&path).expect("it is a file");
        bytes[at] ^= 1;
        fs::write(path, bytes).expect("it is writable");
        assert!(matches!(damage(), Some(Damage::Snapshot { .. })));
    }

    let nodes = start_all(&mut cluster).await;
    for node in &nodes {
        until(|| node.metrics().repairs > 0).await;
        wait(node, |status| !status.store_damaged).await;
        assert_eq!(entries(node).await, expected);
    }
    verify(&nodes).await;
}

/// Flips a bit in place, because the node may be writing to another part of the file.
fn flip_bit(path: &Path, at: usize) {
    let byte = fs::read(path).expect("it is a file")[at];
    let file = fs::File::options().write(true).open(path).expect("it is writable");
    file.write_all_at(&[byte ^ 1], at as u64).expect("it is writable");
}

/// Regression test: the scrub read only the store, so a single node lost its data at its next start.
#[tokio::test(flavor = "multi_thread")]
async fn the_scrub_replaces_a_damaged_log_and_checkpoint_file_without_a_peer() {
    let mut cluster = new_cluster(1);
    cluster.config_mut().scrub_bytes_per_second = 256 << 20;
    let node = start_all(&mut cluster).await.remove(0);
    put(&node, 0..50).await;
    let expected = entries(&node).await;
    wait(&node, |status| status.storage.scrubbed_at.is_some()).await;
    assert_eq!(node.metrics().log_scrub_errors, 0);
    let data_dir = cluster.data_dir(n(1));
    let file_of = |directory: &str, extension: &str| {
        let files = fs::read_dir(data_dir.join(directory)).expect("it exists").flatten();
        files
            .map(|file| file.path())
            .filter(|path| path.extension().is_some_and(|it| it == extension))
            .max()
            .expect("there is one")
    };

    let (segment, at) = find(&data_dir.join("wal"), 25).pop().expect("the log has the value");
    flip_bit(&segment, at);
    until(|| !segment.exists()).await;
    // The new segment has no entries, but the node could not start without its header.
    let segment = file_of("wal", "seg");
    flip_bit(&segment, 40);
    until(|| !segment.exists()).await;
    assert!(node.metrics().log_scrub_errors >= 2);

    let checkpoint = file_of("snapshot", "checkpoint");
    let intact = fs::read(&checkpoint).expect("it is a file");
    flip_bit(&checkpoint, intact.len() - 1);
    until(|| fs::read(&checkpoint).ok().is_none_or(|bytes| bytes.last() == intact.last())).await;

    let node = bounded(cluster.restart_node(n(1))).await.expect("the node restarts");
    assert_eq!(entries(&node).await, expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn compaction_removes_deleted_data_from_every_file_of_every_node() {
    let mut cluster = new_cluster(3);
    let nodes = start_all(&mut cluster).await;
    put(&nodes[0], 0..50).await;
    // This saves the value in the store, and pins its file.
    verify(&nodes).await;
    let files_with = |node: &Node<Kv>, number| find(&cluster.data_dir(node.id()), number).len();
    assert!(nodes.iter().all(|node| files_with(node, 7) >= 2), "the log and the store have it");
    bounded(nodes[0].propose(b"0007".to_vec())).await.expect("a quorum is running");
    compact(&nodes).await;
    for node in &nodes {
        assert_eq!(find(&cluster.data_dir(node.id()), 7), []);
        assert_eq!(files_with(node, 8), 1);
        assert_eq!(entries(node).await.len(), 49);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_export_and_the_log_after_it_restore_to_any_entry() {
    let mut cluster = new_cluster(1);
    let node = start_all(&mut cluster).await.remove(0);
    put(&node, 0..20).await;
    node.retain_log(Some(Index(0))).await;
    let export = bounded(node.export()).await.expect("the node runs");
    let base = export.meta().last.index.0;
    put(&node, 20..400).await;
    let end = applied_index(&node).await;
    let mut expected = entries(&node).await;
    bounded(node.propose(b"0001".to_vec())).await.expect("the node runs");
    // These checkpoints would let the log go.
    for _ in 0..2 {
        verify(std::slice::from_ref(&node)).await;
    }

    let mut log = Vec::new();
    while let from = base + 1 + log.len() as u64
        && from <= end
    {
        let page = bounded(node.read_log(Index(from), 10_000)).await.expect("the log is readable");
        log.extend(page.expect("the log is retained"));
    }
    log.retain(|entry| entry.id.index.0 <= end);
    assert_eq!(bounded(node.read_log(Index(end + 100), 1)).await.unwrap(), Some(Vec::new()));

    let dir = tempfile::tempdir().expect("a temporary directory");
    for (entries, reason) in [(&log[1..], "cannot follow"), (&log[..1], "instead of")] {
        let contents = BackupContents {
            meta: export.meta().clone(),
            state: &mut &export.state()[..],
            files: &**export.files(),
            log: &mut std::iter::once(Ok(entries.to_vec())),
        };
        let options = RestoreOptions::default();
        let new = restore_parts::<()>(contents, log.last(), &[], dir.path().join("new"), &options);
        let error = new.expect_err("entries are missing");
        assert!(error.to_string().contains(reason), "{error}");
    }
    let contents = BackupContents {
        meta: export.meta().clone(),
        state: &mut &export.state()[..],
        files: &**export.files(),
        log: &mut log.chunks(100).map(|entries| Ok(entries.to_vec())),
    };
    let commands = ["0000".to_owned()];
    let options = RestoreOptions::default();
    let new = restore_parts(contents, log.last(), &commands, dir.path().join("new"), &options);
    let new = new.expect("a new cluster");
    expected.remove(0);
    for _ in 0..2 {
        let restored = start_recovered(&new, Kv::new()).await;
        assert_eq!(entries(&restored).await, expected);
        shutdown(&restored).await;
    }

    drop(export);
    node.retain_log(None).await;
    compact(std::slice::from_ref(&node)).await;
    assert_eq!(bounded(node.read_log(Index(base + 1), 1)).await.unwrap(), None);
    shutdown(&node).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_is_restored_into_an_empty_mount_point() {
    let mut cluster = new_cluster(1);
    let node = start_all(&mut cluster).await.remove(0);
    put(&node, 0..50).await;
    let dir = tempfile::tempdir().expect("a temporary directory");
    let (file, mount) = (dir.path().join("backup"), dir.path().join("mount"));
    let backup = bounded(node.backup()).await.expect("the node runs");
    fs::write(&file, backup.collect::<Result<Vec<_>, _>>().unwrap().concat()).unwrap();
    fs::create_dir_all(mount.join("lost+found")).expect("it is writable");

    let new = restore(&file, &mount, &RestoreOptions::default()).expect("a new cluster");
    restore(&file, &mount, &RestoreOptions::default()).expect_err("it is no longer empty");
    assert!(new.directory == mount && mount.join("lost+found").exists());
    let restored = start_recovered(&new, Kv::new()).await;
    assert_eq!(entries(&restored).await, entries(&node).await);
    shutdown(&restored).await;
}
