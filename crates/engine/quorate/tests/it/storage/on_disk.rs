//! State machines on disk in a running node: checkpoints, snapshots of pinned files, and every way in
//! which the storage can fail.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate::error::BackupError;
use quorate::on_disk::{Checkpoint, FileInfo, Files, KeyValue, PeerScan, Pinned, Storage};
use quorate::recovery::{RestoreOptions, Survey, restore};
use quorate::testing::TestCluster;
use quorate::{
    Context, EntryId, Index, Node, NodeError, NodeId, OnDisk, Proposal, ReadError, RequestId,
    Snapshot, StateMachine, WasApplied, storage_failed,
};
use xxhash_rust::xxh3::xxh3_128;

use crate::support::{
    applied_index, bounded, copy, elect_quickly, failure, n, shutdown, start_recovered, unpacked,
    until, wait,
};

/// What each command adds to the unsaved changes.
const CHANGE_BYTES: u64 = 1_000;
const MAX_UNSAVED_BYTES: u64 = 20 * CHANGE_BYTES;

type CompactionStep = fn() -> io::Result<bool>;

/// Lets a test watch and disturb the machine of one node.
#[derive(Default)]
struct Probe {
    /// The error of every write to the storage.
    write_error: Mutex<Option<ErrorKind>>,
    /// Checkpoints wait for this lock, and so does sending a file for the next.
    checkpoint_gate: tokio::sync::Mutex<()>,
    snapshot_gate: tokio::sync::Mutex<()>,
    /// Whether the storage is damaged, which snapshots and the command `fail` then find.
    is_damaged: AtomicBool,
    /// What the next steps of a compaction do, last first.
    compaction_steps: Mutex<Vec<CompactionStep>>,
    applied: AtomicU64,
    /// How often a snapshot has been installed.
    restores: AtomicU64,
    pins: AtomicU64,
    /// Whether snapshots have a second file, which fits on no disk.
    is_huge: AtomicBool,
    /// The file of the newest checkpoint.
    stored: Mutex<String>,
    max_unsaved_bytes: AtomicU64,
}

impl Probe {
    fn fail_writes(&self, error: Option<ErrorKind>) {
        *self.write_error.lock().expect("no test panics with it") = error;
    }

    fn read(&self) {
        if self.is_damaged.load(SeqCst) {
            storage_failed(io::Error::new(ErrorKind::InvalidData, "bad checksum"));
        }
    }

    fn write(&self) -> io::Result<()> {
        self.write_error.lock().expect("no test panics with it").map_or(Ok(()), |e| Err(e.into()))
    }
}

/// Counts commands in a file, and replies with the epoch.
#[derive(Default)]
struct Count {
    count: u64,
    records: BTreeMap<Vec<u8>, Vec<u8>>,
    saved: Arc<AtomicU64>,
    file: PathBuf,
    probe: Arc<Probe>,
}

impl Count {
    fn with(probe: &Arc<Probe>) -> Count {
        Count { probe: Arc::clone(probe), ..Count::default() }
    }

    /// The file has the term, the index and the count, and then the records in hex.
    fn load(&mut self, text: &str) -> io::Result<EntryId> {
        let (last, count) = parse(text)?;
        let record = |line: &str| {
            let (key, value) = line.split_once(' ')?;
            hex::decode(key).ok().zip(hex::decode(value).ok())
        };
        self.records = text.lines().skip(1).filter_map(record).collect();
        self.count = count;
        self.saved.store(count, SeqCst);
        *self.probe.stored.lock().expect("no test panics with it") = text.to_owned();
        Ok(last)
    }

    fn replace(&mut self, text: &str) -> io::Result<EntryId> {
        self.probe.write()?;
        fs::write(&self.file, text)?;
        self.probe.is_damaged.store(false, SeqCst);
        self.load(text)
    }
}

fn parse(text: &str) -> io::Result<(EntryId, u64)> {
    let numbers: Vec<u64> = text.split([' ', '\n']).take(3).flat_map(str::parse).collect();
    let [term, index, count] = numbers[..] else { return Err(ErrorKind::InvalidData.into()) };
    Ok((EntryId::new(term, index), count))
}

impl StateMachine for Count {
    type Command = String;
    type Reply = u64;

    fn apply(&mut self, context: &Context, command: String) -> u64 {
        if command == "fail" {
            self.probe.read();
        }
        self.count += 1;
        self.probe.applied.fetch_add(1, SeqCst);
        self.probe.max_unsaved_bytes.fetch_max(self.unsaved_bytes(), SeqCst);
        context.epoch
    }

    fn snapshot(&self, _level: u16) -> Snapshot {
        unreachable!("a snapshot is the file of a checkpoint")
    }

    fn restore(&mut self, _source: &mut dyn io::Read) -> io::Result<()> {
        unreachable!("the state has never been in memory")
    }

    fn on_disk(&mut self) -> Option<&mut dyn OnDisk> {
        Some(self)
    }
}

impl OnDisk for Count {
    fn open(&mut self, directory: &Path) -> io::Result<EntryId> {
        fs::create_dir_all(directory)?;
        self.file = directory.join("count");
        self.load(&fs::read_to_string(&self.file).unwrap_or_else(|_| "0 0 0".to_owned()))
    }

    fn clear(&mut self) -> io::Result<()> {
        self.replace("0 0 0").map(drop)
    }

    fn install(&mut self, files: &dyn Files) -> io::Result<EntryId> {
        self.probe.restores.fetch_add(1, SeqCst);
        let mut bytes = vec![0; files.list()[0].bytes.try_into().map_err(io::Error::other)?];
        files.read(0, 0, &mut bytes)?;
        self.replace(&String::from_utf8_lossy(&bytes))
    }

    fn put_record(&mut self, key: &[u8], value: Option<&[u8]>) {
        match value {
            Some(value) => self.records.insert(key.to_vec(), value.to_vec()),
            None => self.records.remove(key),
        };
    }

    fn records(&self) -> io::Result<Vec<KeyValue>> {
        Ok(self.records.clone().into_iter().collect())
    }

    fn checkpoint(&mut self, last: EntryId) -> Checkpoint {
        let count = self.count;
        let file = self.file.clone();
        let saved = Arc::clone(&self.saved);
        let probe = Arc::clone(&self.probe);
        let mut text = format!("{} {} {count}", last.term.0, last.index.0);
        for (key, value) in &self.records {
            text = format!("{text}\n{} {}", hex::encode(key), hex::encode(value));
        }
        Box::new(move || {
            drop(probe.checkpoint_gate.blocking_lock());
            probe.write()?;
            fs::write(file, &text)?;
            *probe.stored.lock().expect("no test panics with it") = text;
            saved.store(count, SeqCst);
            Ok(())
        })
    }

    fn unsaved_bytes(&self) -> u64 {
        (self.count - self.saved.load(SeqCst)) * CHANGE_BYTES
    }

    fn storage(&self) -> Arc<dyn Storage> {
        Arc::new(CountStorage(Arc::clone(&self.probe)))
    }
}

struct CountStorage(Arc<Probe>);

impl Storage for CountStorage {
    fn pin(&self) -> io::Result<Arc<dyn Pinned>> {
        let text = self.0.stored.lock().expect("no test panics with it").clone();
        let bytes = text.len() as u64;
        let checksum = xxh3_128(text.as_bytes());
        let mut list = vec![FileInfo { name: "count".to_owned(), bytes, checksum }];
        if self.0.is_huge.load(SeqCst) {
            list.push(FileInfo { name: "zeros".to_owned(), bytes: 1 << 50, checksum: 0 });
        }
        self.0.pins.fetch_add(1, SeqCst);
        Ok(Arc::new(PinnedCount { text, list, probe: Arc::clone(&self.0) }))
    }

    fn is_damaged(&self) -> bool {
        self.0.is_damaged.load(SeqCst)
    }

    fn scrub(&self) -> Option<u64> {
        None
    }

    fn compact(&self, _request: Index) {}

    fn compact_step(&self) -> io::Result<bool> {
        let step = self.0.compaction_steps.lock().expect("no test panics with it").pop();
        step.map_or(Ok(false), |step| step())
    }

    fn compacted(&self) -> Index {
        Index(0)
    }
}

struct PinnedCount {
    text: String,
    list: Vec<FileInfo>,
    probe: Arc<Probe>,
}

impl Files for PinnedCount {
    fn list(&self) -> &[FileInfo] {
        &self.list
    }

    fn read(&self, file: usize, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        if file > 0 {
            buffer.fill(0);
            return Ok(());
        }
        let offset = usize::try_from(offset).map_err(io::Error::other)?;
        io::Read::read_exact(&mut &self.text.as_bytes()[offset..], buffer)
    }
}

impl Pinned for PinnedCount {
    fn last(&self) -> io::Result<EntryId> {
        parse(&self.text).map(|(last, _)| last)
    }

    fn verify(&self, _file: usize) -> io::Result<()> {
        drop(self.probe.snapshot_gate.blocking_lock());
        if self.probe.is_damaged.load(SeqCst) { Err(ErrorKind::InvalidData.into()) } else { Ok(()) }
    }

    fn scan(&self, _from: &[u8], _to: Option<&[u8]>, _max: usize) -> io::Result<Vec<KeyValue>> {
        Err(ErrorKind::Unsupported.into())
    }

    /// These tests are about damage that stays.
    fn repair(&self, _peers: &mut PeerScan<'_>) -> io::Result<()> {
        Err(ErrorKind::Unsupported.into())
    }
}

fn new_cluster(size: u64) -> TestCluster<Count> {
    let mut cluster = TestCluster::new(size, Count::default).expect("the cluster is set up");
    let config = cluster.config_mut();
    config.max_command_bytes = 1024;
    config.segment_bytes = 128 << 10;
    config.min_snapshot_log_bytes = 32 << 10;
    config.max_unsaved_bytes = MAX_UNSAVED_BYTES;
    if size == 1 {
        elect_quickly(config);
    }
    cluster
}

async fn start(cluster: &TestCluster<Count>, id: NodeId, machine: Count) -> Node<Count> {
    let builder = cluster.builder(id).expect("a free port");
    bounded(builder.start(machine)).await.expect("the node starts")
}

/// Starts all nodes, and returns them with their probes, the leader first.
async fn start_all(cluster: &TestCluster<Count>) -> Vec<(Node<Count>, Arc<Probe>)> {
    let mut nodes = Vec::new();
    for id in cluster.ids() {
        let probe = Arc::default();
        nodes.push((start(cluster, id, Count::with(&probe)).await, probe));
    }
    bounded(nodes[0].0.ready()).await.expect("the node runs");
    let leader = nodes[0].0.status().leader;
    nodes.sort_by_key(|(node, _)| Some(node.id()) != leader);
    nodes
}

async fn propose(node: &Node<Count>, count: u64) {
    let pending: Vec<_> = (0..count).map(|_| node.submit(unpacked("x".repeat(1000)))).collect();
    for pending in pending {
        bounded(pending.expect("the node accepts it")).await.expect("a quorum is running");
    }
}

/// Proposes until all `nodes` have compacted the entry `index`. Returns the number of commands.
async fn propose_until_compacted(nodes: &[&Node<Count>], index: u64) -> u64 {
    let mut proposed = 0;
    while nodes.iter().any(|node| node.status().base_index < Index(index)) {
        propose(nodes[0], 100).await;
        proposed += 100;
        assert!(proposed < 20_000, "the log is never compacted");
    }
    proposed
}

async fn count(node: &Node<Count>) -> u64 {
    bounded(node.read(|machine| machine.count)).await.expect("a quorum is running")
}

fn has_file(data_dir: &Path, extension: &str) -> bool {
    let files = fs::read_dir(data_dir.join("snapshot")).expect("the directory exists");
    files.flatten().any(|file| file.path().extension().is_some_and(|found| found == extension))
}

/// Returns why a node stops whose compaction meets a full disk and damage, and then does `last`.
async fn failure_after_compaction(last: CompactionStep) -> NodeError {
    let cluster = new_cluster(1);
    let steps: Vec<CompactionStep> =
        vec![last, || Err(ErrorKind::InvalidData.into()), || Err(ErrorKind::StorageFull.into())];
    let probe = Arc::new(Probe { compaction_steps: Mutex::new(steps), ..Probe::default() });
    let node = start(&cluster, n(1), Count::with(&probe)).await;
    // Each checkpoint wakes the thread.
    bounded(async { while node.propose("x".to_owned()).await.is_ok() {} }).await;
    failure(&node).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_panic_or_a_failed_disk_in_a_compaction_stops_the_node() {
    let error = failure_after_compaction(|| panic!("a bug in a merge")).await;
    assert!(matches!(error, NodeError::Panicked { component: "compaction", .. }), "{error}");
    let error = failure_after_compaction(|| Err(io::Error::other("a broken disk"))).await;
    assert!(format!("{error:?}").contains("a broken disk"), "{error:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn restart_applies_only_the_entries_after_the_checkpoint() {
    let cluster = new_cluster(1);
    let node = start(&cluster, n(1), Count::default()).await;
    let keyed = || Proposal::new("once".to_owned()).with_request_id(RequestId::Key("key".into()));
    bounded(node.submit(keyed()).expect("it is valid")).await.expect("the node runs");
    let total = 1 + propose_until_compacted(&[&node], 200).await;
    shutdown(&node).await;
    assert!(
        has_file(&cluster.data_dir(n(1)), "checkpoint")
            && !has_file(&cluster.data_dir(n(1)), "taken")
    );

    let probe = Arc::default();
    let node = start(&cluster, n(1), Count::with(&probe)).await;
    bounded(node.submit(keyed()).expect("it is valid")).await.expect("the node runs");
    assert_eq!(count(&node).await, total, "the checkpoint has the idempotency keys too");
    assert!(probe.applied.load(SeqCst) <= 2 * MAX_UNSAVED_BYTES / CHANGE_BYTES);
    assert_eq!(probe.restores.load(SeqCst), 0);
    shutdown(&node).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_wait_while_too_many_changes_are_unsaved() {
    let cluster = new_cluster(1);
    let (node, probe) = start_all(&cluster).await.remove(0);
    let gate = probe.checkpoint_gate.lock().await;
    let release = async {
        wait(&node, |status| status.commit_index >= Index(200)).await;
        until(|| probe.applied.load(SeqCst) >= 40).await;
        let applied = bounded(node.read_stale(|machine| machine.count)).await;
        assert_eq!(applied.expect("stale reads do not wait").value, 40);
        drop(gate);
    };
    tokio::join!(propose(&node, 200), release);
    assert_eq!(count(&node).await, 200);
    assert_eq!(probe.max_unsaved_bytes.load(SeqCst), 2 * MAX_UNSAVED_BYTES);
    assert!(node.metrics().checkpoint_wait.count() > 0);
    shutdown(&node).await;
}

/// Regression test: a full disk disabled the limit for as long as a caller was waiting.
///
/// Threat: a client exhausts the nodes' memory with commands that make large changes.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a long run"]
async fn unsaved_changes_stay_bounded_while_callers_wait_for_a_full_disk() {
    let cluster = new_cluster(1);
    let (node, probe) = start_all(&cluster).await.remove(0);
    let gate = probe.checkpoint_gate.lock().await;
    let submit = |_| node.submit(unpacked("x".to_owned())).expect("the node accepts it");
    propose(&node, 2 * MAX_UNSAVED_BYTES / CHANGE_BYTES).await;
    let applied = applied_index(&node).await;
    let waiting: Vec<_> = (0..5).map(submit).collect();
    wait(&node, |status| status.commit_index >= Index(applied + 5)).await;
    probe.fail_writes(Some(ErrorKind::StorageFull));
    drop(gate);
    for pending in waiting {
        let error = bounded(pending).await.expect_err("the limit on unsaved changes is reached");
        assert_eq!(error.applied(), WasApplied::Unknown);
        assert!(node.status().disk_full);
    }
    probe.fail_writes(None);
    wait(&node, |status| !status.disk_full && status.is_leader()).await;
    assert_eq!(count(&node).await, 45);
    assert_eq!(probe.max_unsaved_bytes.load(SeqCst), 2 * MAX_UNSAVED_BYTES);
    shutdown(&node).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn lagging_node_gets_a_snapshot_that_is_pinned_on_demand_under_load() {
    let cluster = new_cluster(3);
    let mut nodes = start_all(&cluster).await;
    let (late, _) = nodes.pop().expect("three nodes");
    let running = [&nodes[0].0, &nodes[1].0];
    assert_eq!(count(&late).await, 0);
    shutdown(&late).await;
    let mut total = propose_until_compacted(&running, 100).await;
    let is_pinned = || nodes.iter().any(|(_, probe)| probe.pins.load(SeqCst) > 0);
    assert!(!is_pinned());

    let gates = (nodes[0].1.snapshot_gate.lock().await, nodes[1].1.snapshot_gate.lock().await);
    let probe = Arc::default();
    let late = start(&cluster, late.id(), Count::with(&probe)).await;
    until(is_pinned).await;
    // Far more than the log that is normally kept. This also needs checkpoints to continue.
    propose(running[0], 1_000).await;
    total += 1_000;
    drop(gates);
    assert_eq!(count(&late).await, total);
    assert_eq!(probe.restores.load(SeqCst), 1, "the log after the snapshot was kept");
    assert!(running.iter().all(|node| !has_file(&cluster.data_dir(node.id()), "taken")));
    until(|| !has_file(&cluster.data_dir(late.id()), "received")).await;
    for node in running.into_iter().chain([&late]) {
        shutdown(node).await;
    }
}

/// Regression test: the other follower had compacted the entries after the snapshot.
#[tokio::test(flavor = "multi_thread")]
async fn a_change_of_the_leader_during_a_transfer_costs_no_second_snapshot() {
    let cluster = new_cluster(3);
    let mut nodes = start_all(&cluster).await;
    let (late, _) = nodes.pop().expect("three nodes");
    let running = [&nodes[0].0, &nodes[1].0];
    assert_eq!(count(&late).await, 0);
    shutdown(&late).await;
    fs::remove_dir_all(cluster.data_dir(late.id())).expect("it is writable");
    let total = propose_until_compacted(&running, 100).await;

    let gates = (nodes[0].1.snapshot_gate.lock().await, nodes[1].1.snapshot_gate.lock().await);
    let probe = Arc::default();
    let late = start(&cluster, late.id(), Count::with(&probe)).await;
    wait(&late, |status| status.peers.iter().filter(|peer| peer.connected).count() == 2).await;
    until(|| has_file(&cluster.data_dir(late.id()), "part")).await;
    // The log is not compacted within one burst.
    for _ in 0..10 {
        propose(running[0], 50).await;
    }
    assert_eq!(count(running[1]).await, total + 500);
    bounded(running[0].transfer_leadership_to(running[1].id())).await.expect("it is up to date");
    drop(gates);
    assert_eq!(count(&late).await, total + 500);
    assert_eq!(probe.restores.load(SeqCst), 1);
    for node in running.into_iter().chain([&late]) {
        shutdown(node).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a long run"]
async fn a_node_without_disk_space_for_a_snapshot_reports_a_full_disk_and_pins_no_log() {
    let cluster = new_cluster(3);
    let mut nodes = start_all(&cluster).await;
    let (late, _) = nodes.pop().expect("three nodes");
    let running = [&nodes[0].0, &nodes[1].0];
    assert_eq!(count(&late).await, 0);
    shutdown(&late).await;
    let total = propose_until_compacted(&running, 100).await;
    nodes.iter().for_each(|(_, probe)| probe.is_huge.store(true, SeqCst));

    let late = start(&cluster, late.id(), Count::default()).await;
    let is_disk_full = || late.metrics_text().contains("\nquorate_disk_full 1");
    until(is_disk_full).await;
    // The log is not compacted within one burst.
    for _ in 0..10 {
        propose(running[0], 50).await;
    }
    for node in running {
        wait(node, |status| status.base_index > Index(total + 100)).await;
    }

    nodes.iter().for_each(|(_, probe)| probe.is_huge.store(false, SeqCst));
    wait(&late, |status| status.applied_index > Index(total + 500)).await;
    assert!(!is_disk_full());
    for node in running.into_iter().chain([&late]) {
        shutdown(node).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a long run"]
async fn full_storage_pauses_the_node_until_there_is_space() {
    let cluster = new_cluster(3);
    let nodes = start_all(&cluster).await;
    let ((full, probe), (other, _)) = (&nodes[0], &nodes[1]);
    probe.fail_writes(Some(ErrorKind::StorageFull));
    propose(other, 100).await;
    wait(full, |status| status.disk_full && !status.is_leader()).await;
    propose(other, 10).await;
    probe.fail_writes(None);
    wait(full, |status| !status.disk_full).await;
    assert_eq!(count(full).await, 110);
    for (node, _) in &nodes {
        shutdown(node).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a long run"]
async fn node_that_starts_with_full_storage_waits_for_space() {
    let cluster = new_cluster(1);
    let probe = Arc::new(Probe::default());
    probe.fail_writes(Some(ErrorKind::StorageFull));
    let node = start(&cluster, n(1), Count::with(&probe)).await;
    wait(&node, |status| status.disk_full && !status.bootstrapping).await;
    probe.fail_writes(None);
    bounded(node.ready()).await.expect("the node runs");
    propose(&node, 3).await;
    assert_eq!(count(&node).await, 3);
    shutdown(&node).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_checkpoint_stops_the_node_and_loses_nothing() {
    let cluster = new_cluster(1);
    let (node, probe) = start_all(&cluster).await.remove(0);
    let total = propose_until_compacted(&[&node], 100).await;
    probe.fail_writes(Some(ErrorKind::PermissionDenied));
    let mut acknowledged = 0;
    while bounded(node.propose("x".to_owned())).await.is_ok() {
        acknowledged += 1;
    }
    assert!(matches!(failure(&node).await, NodeError::Storage(_)));

    let node = start(&cluster, n(1), Count::default()).await;
    assert!((0..=1).contains(&(count(&node).await - total - acknowledged)));
    shutdown(&node).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn node_without_a_replacement_keeps_its_damaged_storage_and_uses_it_once_it_is_intact() {
    let cluster = new_cluster(1);
    let (node, probe) = start_all(&cluster).await.remove(0);
    let total = propose_until_compacted(&[&node], 100).await;
    probe.is_damaged.store(true, SeqCst);
    bounded(node.propose("fail".to_owned())).await.expect_err("damage is never a result");
    assert!(matches!(failure(&node).await, NodeError::Storage(_)));
    let file = cluster.data_dir(n(1)).join("state/count");
    let saved = fs::read(&file).expect("there is a checkpoint");

    let node = start(&cluster, n(1), Count::with(&probe)).await;
    let waits = node.wait(|status| status.snapshot_lost && status.store_damaged);
    bounded(waits).await.expect("the node runs");
    shutdown(&node).await;
    assert_eq!(fs::read(&file).expect("it is still there"), saved);

    probe.is_damaged.store(false, SeqCst);
    let node = start(&cluster, n(1), Count::with(&probe)).await;
    assert_eq!(count(&node).await, total + 1);
    shutdown(&node).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn read_or_backup_that_meets_damage_fails_alone() {
    let cluster = new_cluster(1);
    let (node, probe) = start_all(&cluster).await.remove(0);
    probe.is_damaged.store(true, SeqCst);
    assert_eq!(bounded(node.read(|machine| machine.probe.read())).await, Err(ReadError::Storage));
    assert!(matches!(bounded(node.backup()).await, Err(BackupError::StorageDamaged)));
    wait(&node, |status| status.store_damaged).await;
    let total = propose_until_compacted(&[&node], 100).await;
    shutdown(&node).await;

    let node = start(&cluster, n(1), Count::with(&probe)).await;
    assert_eq!(count(&node).await, total, "damage that has not stopped the node costs no storage");
    shutdown(&node).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn follower_gets_its_snapshot_from_another_node_if_the_leader_is_damaged() {
    let cluster = new_cluster(3);
    let mut nodes = start_all(&cluster).await;
    let (late, _) = nodes.pop().expect("three nodes");
    assert_eq!(count(&late).await, 0);
    shutdown(&late).await;
    let running = [&nodes[0].0, &nodes[1].0];
    let total = propose_until_compacted(&running, 100).await;
    let (_, probe) = nodes.iter().find(|(node, _)| node.status().is_leader()).unwrap_or(&nodes[0]);
    probe.is_damaged.store(true, SeqCst);

    let late = start(&cluster, late.id(), Count::default()).await;
    wait(&late, |status| status.applied_index >= Index(total)).await;
    for node in running.into_iter().chain([&late]) {
        assert_eq!(count(node).await, total);
    }
    for node in running.into_iter().chain([&late]) {
        shutdown(node).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn single_node_refuses_to_serve_foreign_or_damaged_storage() {
    let cluster = new_cluster(1);
    let node = start(&cluster, n(1), Count::default()).await;
    let total = propose_until_compacted(&[&node], 100).await;
    shutdown(&node).await;
    let file = cluster.data_dir(n(1)).join("state/count");
    let own = fs::read_to_string(&file).expect("there is a checkpoint");
    let index = own.split(' ').nth(1).expect("three numbers");

    // The second has the real term and index of the checkpoint, as another history may.
    for foreign in ["garbage".to_owned(), format!("{} {index} 7", node.status().term)] {
        fs::write(&file, foreign).expect("it is writable");
        let node = start(&cluster, n(1), Count::default()).await;
        assert!(node.status().snapshot_lost);
        let read = bounded(node.read_stale(|machine| machine.count)).await;
        assert_eq!(read.map(|read| read.value), Err(ReadError::StateLost));
        shutdown(&node).await;
    }
    fs::write(&file, own).expect("it is writable");
    let node = start(&cluster, n(1), Count::default()).await;
    assert_eq!(count(&node).await, total, "refusing has destroyed nothing");
    shutdown(&node).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_and_lost_quorum_recovery_keep_the_state() {
    let cluster = new_cluster(3);
    let nodes = start_all(&cluster).await;
    let survivor = &nodes[0].0;
    let total = propose_until_compacted(&[survivor], 100).await;
    let dir = tempfile::tempdir().expect("a temporary directory");
    let backup = bounded(survivor.backup()).await.expect("a quorum is running");
    let chunks = tokio::task::spawn_blocking(|| backup.collect::<Result<Vec<_>, _>>()).await;
    let bytes = chunks.expect("it does not panic").expect("it is intact").concat();
    fs::write(dir.path().join("backup"), bytes).expect("it is writable");
    propose(survivor, 30).await;
    assert_eq!(count(survivor).await, total + 30);
    for (node, _) in &nodes {
        shutdown(node).await;
    }

    let options = RestoreOptions::default();
    let restored = restore(dir.path().join("backup"), dir.path().join("restored"), &options);
    let survey = Survey::open([cluster.data_dir(survivor.id())], 1);
    let old = survivor.cluster_id().expect("the cluster has formed");
    let recovered = survey.recover(dir.path().join("recovered"), old);
    for (new, expected, restores) in [(restored, total, 1), (recovered, total + 30, 0)] {
        let new = new.expect("a new cluster");
        let probe = Arc::default();
        for _ in 0..2 {
            let node = start_recovered(&new, Count::with(&probe)).await;
            assert_eq!(count(&node).await, expected);
            until(|| !has_file(&new.directory, "received")).await;
            shutdown(&node).await;
        }
        assert_eq!(probe.restores.load(SeqCst), restores);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn epoch_differs_after_a_restart_from_a_cold_copy() {
    let cluster = new_cluster(1);
    let (directory, copied) = (cluster.data_dir(n(1)), cluster.data_dir(n(2)));
    let run = async || {
        let node = start(&cluster, n(1), Count::default()).await;
        let epoch = bounded(node.propose("x".to_owned())).await.expect("the node runs");
        shutdown(&node).await;
        epoch
    };
    let first = run().await;
    copy(&directory, &copied);
    let second = run().await;
    fs::remove_dir_all(&directory).expect("it is writable");
    copy(&copied, &directory);
    let third = run().await;
    assert!(first != second && second != third && first != third, "{first} {second} {third}");
}

/// Regression test: an idle cluster never saved its deletions, so their space was not freed.
#[tokio::test(flavor = "multi_thread")]
async fn a_few_changes_are_saved_after_the_checkpoint_interval() {
    let mut cluster = new_cluster(1);
    cluster.config_mut().checkpoint_interval = Duration::from_millis(300);
    let (node, _) = start_all(&cluster).await.remove(0);
    propose(&node, 1).await;
    let saved = bounded(node.read(|machine| Arc::clone(&machine.saved))).await.unwrap();
    until(|| saved.load(SeqCst) == 1).await;
}
