//! Crashes, damage and full disks in the store of the state. The nodes have tiny caches and take
//! many checkpoints per second, so that most reads and writes reach the store.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use quorate_api::history::HistoryRecord;
use quorate_client::{ClientError, RetryPolicy};
use quorate_e2e::fault::disk::TestDisk;
use quorate_e2e::{Cluster, ClusterOptions, TIMEOUT, http};

use crate::faults::single_node::{CLIENTS, FEW_WRITES, SOME_WRITES, start_load, verify};
use crate::workload::load::{Load, LoadResult, connect_with, connect_with_retries};
use crate::workload::random::{Random, env_number};

const SETTINGS: &str = r#"
[storage]
cache_size = "16KiB"
max_unsaved_bytes = "16KiB"
[limits]
max_command_bytes = "16KiB"
segment_bytes = "96KiB"
min_snapshot_log_bytes = "2KiB"
"#;
const MOVED_ASIDE: &str = "moving the damaged state aside";

fn start(size: usize) -> Cluster {
    Cluster::start_with(ClusterOptions { size, settings: SETTINGS, ..ClusterOptions::default() })
        .unwrap()
}

fn files(directory: &Path) -> Vec<PathBuf> {
    fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path()).collect()
}

/// Whether a file in `directory` lacks the trailer that lsm-tree writes last.
fn has_unfinished_file(directory: &Path) -> bool {
    files(directory).into_iter().filter_map(|path| File::open(path).ok()).any(|file| {
        let mut magic = [0; 4];
        let trailer = file.metadata().unwrap().len().saturating_sub(38);
        file.read_exact_at(&mut magic, trailer).is_err() || magic != *b"SFA!"
    })
}

/// Polls often, because the conditions here hold for milliseconds.
fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    let start = Instant::now();
    while !condition() {
        assert!(start.elapsed() < TIMEOUT, "timed out until {what}");
        std::thread::sleep(Duration::from_micros(500));
    }
}

#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Moment {
    Checkpoint,
    Compaction,
    Install,
}

impl Moment {
    /// Tells from the files in `state` whether a checkpoint or a compaction is writing. A checkpoint
    /// always opens a blob file, and a compaction starts when there are six new tables.
    fn is_writing(self, state: &Path) -> bool {
        let (tables, blobs) = (state.join("tables"), state.join("blobs"));
        has_unfinished_file(&tables)
            && has_unfinished_file(&blobs) == (self == Moment::Checkpoint)
            && (self == Moment::Checkpoint || files(&tables).len() > 6)
    }
}

fn count_in_log(cluster: &Cluster, node: usize, text: &str) -> usize {
    cluster.log_text(node).unwrap().matches(text).count()
}

/// Kills `victim` at `moment` or up to `delay` later, and restarts it. Returns whether the kill is
/// known to have interrupted that work.
fn kill_at(cluster: &mut Cluster, victim: usize, moment: Moment, delay: Duration) -> bool {
    const RESUMED: &str = "restoring the state from a snapshot";
    let state = cluster.data_dir(victim).join("state");
    if moment == Moment::Install {
        cluster.kill(victim).unwrap();
        let others = [(victim + 1) % 3, (victim + 2) % 3];
        let metric = |node, name| cluster.metric(node, name).unwrap();
        let last = others.map(|node| metric(node, "quorate_last_index")).into_iter().max();
        // The others keep their logs for minutes after an interrupted transfer. A node that has
        // lost its store needs a snapshot too, and the test does not have to wait for that.
        let (killed_at, mut is_behind) = (Instant::now(), false);
        while !is_behind && killed_at.elapsed() < Duration::from_secs(1) {
            std::thread::sleep(Duration::from_millis(50));
            is_behind =
                others.iter().all(|&node| Some(metric(node, "quorate_log_base_index")) > last);
        }
        if !is_behind {
            fs::remove_dir_all(&state).unwrap();
        }
        let old_tables = files(&state.join("tables"));
        cluster.start_node(victim).unwrap();
        // An install clears the store, and then writes it in one commit.
        wait_until("the store is replaced", || {
            let tables = files(&state.join("tables"));
            !tables.is_empty() && !tables.iter().any(|table| old_tables.contains(table))
        });
    } else {
        wait_until("the store is written", || moment.is_writing(&state));
    }
    std::thread::sleep(delay);
    cluster.kill(victim).unwrap();
    let (was_writing, resumed) =
        (moment.is_writing(&state), count_in_log(cluster, victim, RESUMED));
    cluster.start_node(victim).unwrap();
    cluster.wait_ready(victim).unwrap();
    match moment {
        Moment::Checkpoint | Moment::Compaction => was_writing,
        Moment::Install => count_in_log(cluster, victim, RESUMED) > resumed,
    }
}

/// Set `E2E_KILL_ROUNDS` for a longer run.
#[tokio::test(flavor = "multi_thread")]
async fn acknowledged_writes_survive_kills_in_checkpoints_compactions_and_installs() {
    const MOMENTS: [Moment; 3] = [Moment::Checkpoint, Moment::Compaction, Moment::Install];
    let rounds = env_number("E2E_KILL_ROUNDS").unwrap_or(3);
    let env = vec![("QUORATE_STORAGE__MAX_UNSAVED_BYTES".to_owned(), "4KiB".to_owned())];
    let options = ClusterOptions { settings: SETTINGS, env, ..ClusterOptions::default() };
    let mut cluster = Cluster::start_with(options).unwrap();
    let load = Load::start(&cluster, CLIENTS);
    let (mut random, mut hits) = (Random::new(1), BTreeMap::<Moment, u32>::new());
    for round in 0.. {
        // After the planned rounds, it continues until each kind of work has been interrupted.
        let missing = MOMENTS.into_iter().find(|moment| !hits.contains_key(moment));
        let planned = (round < rounds).then(|| MOMENTS[random.below(MOMENTS.len())]);
        let Some(moment) = missing.filter(|_| round < 3).or(planned).or(missing) else {
            println!("{round} kills; known to have interrupted: {hits:?}");
            break;
        };
        assert!(round < rounds + 50, "no kill has interrupted a {moment:?}");
        // The later steps of the work are not visible from here, so some kills aim past the first.
        let is_late = missing.is_none() && random.below(2) == 0;
        let delay = Duration::from_micros(if is_late { random.below(20_000) as u64 } else { 0 });
        let victim = random.below(3);
        println!("round {round}: node {}, {moment:?}, {delay:?} later", victim + 1);
        if kill_at(&mut cluster, victim, moment, delay) {
            *hits.entry(moment).or_default() += 1;
        }
        load.progress(FEW_WRITES).await;
    }
    verify(&cluster, load).await;
    for node in 0..3 {
        assert_eq!(
            count_in_log(&cluster, node, MOVED_ASIDE),
            0,
            "{}",
            cluster.log_text(node).unwrap()
        );
    }
}

/// Flips a byte in each full block of events. These are read only when a client asks for them.
fn flip_blobs(state: &Path) {
    for path in files(&state.join("blobs")) {
        let mut bytes = fs::read(&path).unwrap();
        let starts = (0..bytes.len()).filter(|&at| bytes[at..].starts_with(b"BLOB"));
        for start in starts.collect::<Vec<_>>() {
            let len = bytes[start..].get(30..34).map(|len| len.try_into().unwrap());
            if len.map_or(0, u32::from_le_bytes) > 15_000
                && let Some(byte) = bytes.get_mut(start + 200)
            {
                *byte ^= 0x10;
            }
        }
        fs::write(path, bytes).unwrap();
    }
}

/// Flips one byte near the start of each file in `directory` whose name starts with `prefix`.
fn flip_first_block(directory: &Path, prefix: &str) {
    let is_named = |path: &PathBuf| path.file_name().unwrap().to_str().unwrap().starts_with(prefix);
    for path in files(directory).into_iter().filter(is_named) {
        let mut bytes = fs::read(&path).unwrap();
        bytes.iter_mut().skip(40).take(1).for_each(|byte| *byte ^= 1);
        fs::write(path, bytes).unwrap();
    }
}

fn remove_files(directory: &Path) {
    files(directory).into_iter().for_each(|path| fs::remove_file(path).unwrap());
}

/// Reads the history of an instance from `node`, which reaches the oldest blocks of events.
async fn read_history(cluster: &Cluster, node: usize) -> Result<Vec<HistoryRecord>, ClientError> {
    let client = connect_with(&cluster.endpoint(node), RetryPolicy::never());
    Ok(client.history("lifecycle", "job-0-0").page(None).await?.records)
}

/// Writes until the event log has full blocks, and no node can rebuild its state from its own log.
/// Then the load ends, or a node that is down would fall behind and get a new state anyway.
async fn fill(cluster: &Cluster) -> (LoadResult, Vec<HistoryRecord>) {
    let load = Load::start(cluster, CLIENTS);
    load.progress(2 * SOME_WRITES).await;
    let has_compacted = |node| cluster.metric(node, "quorate_log_base_index").unwrap() > 100;
    wait_until("the logs are compacted", || (0..cluster.size()).all(has_compacted));
    let result = load.stop().await;
    result.verify(cluster).await;
    let client = connect_with_retries(&cluster.endpoints());
    let history =
        client.history("lifecycle", "job-0-0").page(None).await.unwrap();
    (result, history.records)
}

/// Restarts `node` whenever it exits, as a service manager would, until it has moved its state
/// aside. Any history that it serves meanwhile must be `expected`.
///
/// Returns false if the node had fallen behind, and a snapshot replaced the damage before anything
/// read it. That can happen to a leader, because its successor appends an entry.
async fn finds_damage(cluster: &mut Cluster, node: usize, expected: &[HistoryRecord]) -> bool {
    let counts = |cluster: &Cluster| {
        let log = cluster.log_text(node).unwrap();
        [MOVED_ASIDE, "restored a snapshot from a peer"].map(|text| log.matches(text).count())
    };
    let (before, start) = (counts(cluster), Instant::now());
    cluster.start_node(node).unwrap();
    while counts(cluster) == before {
        assert!(start.elapsed() < TIMEOUT, "node {} has found no damage", node + 1);
        if let Ok(history) = read_history(cluster, node).await {
            assert_eq!(history, expected);
        }
        if cluster.has_exited(node).unwrap() {
            let (status, log) = cluster.wait_exit(node).unwrap();
            assert!(!status.success() && log.contains("is damaged"), "{status}: {log}");
            println!("node {} has found the damage while it was running", node + 1);
            cluster.start_node(node).unwrap();
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    counts(cluster)[0] > before[0]
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_store_is_never_served_and_is_replaced_from_a_peer() {
    let faults: [fn(&Path); 5] = [
        flip_blobs,
        |state| flip_first_block(&state.join("tables"), ""),
        |state| flip_first_block(state, "v"),
        |state| remove_files(&state.join("tables")),
        |state| fs::remove_file(state.join("current")).unwrap(),
    ];
    let mut cluster = start(3);
    let (result, history) = fill(&cluster).await;
    for (fault, victim) in faults.into_iter().zip((0..3).cycle()) {
        let directory = cluster.data_dir(victim);
        for attempt in 0.. {
            assert!(attempt < 10, "node {} gets a snapshot at every start", victim + 1);
            cluster.kill(victim).unwrap();
            fault(&directory.join("state"));
            let is_found = finds_damage(&mut cluster, victim, &history).await;
            cluster.wait_ready(victim).unwrap();
            if is_found {
                break;
            }
        }
        wait_until("the damaged state is removed", || !directory.join("state.damaged").exists());
    }
    // Each node now has a state that came from a peer.
    result.verify(&cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_single_node_refuses_to_serve_a_damaged_store() {
    let mut cluster = start(1);
    let (_, history) = fill(&cluster).await;
    cluster.kill(0).unwrap();
    flip_blobs(&cluster.data_dir(0).join("state"));
    assert!(finds_damage(&mut cluster, 0, &history).await);
    for _ in 0..2 {
        wait_until("it listens", || http::is_ok(cluster.api(0), "/livez"));
        assert!(!http::is_ok(cluster.api(0), "/readyz"));
        let path = "/v1/machines/lifecycle/instances/job-0-0?consistency=stale";
        let response = http::get(cluster.api(0), path).unwrap();
        assert_eq!(http::status(&response), Some(503), "{response}");
        assert!(response.contains("has lost its state"), "{response}");
        assert!(!files(&cluster.data_dir(0).join("state.damaged/blobs")).is_empty());
        cluster.kill(0).unwrap();
        cluster.start_node(0).unwrap();
    }
}

/// Only the store is on the small disk, so the log is never the first to run out of space.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root to mount a tmpfs"]
async fn a_node_pauses_while_a_checkpoint_has_no_space() {
    let disk = TestDisk::in_memory(8 << 20).unwrap();
    let mut cluster = start(1);
    cluster.stop(0).unwrap();
    let (state, moved) = (cluster.data_dir(0).join("state"), disk.path().join("state"));
    let copied = std::process::Command::new("mv").args([&state, &moved]).status().unwrap();
    assert!(copied.success(), "the store is moved");
    std::os::unix::fs::symlink(&moved, &state).unwrap();
    cluster.start_node(0).unwrap();
    cluster.wait_ready(0).unwrap();
    let (load, _) = start_load(&cluster).await;
    let pid = cluster.pid(0).unwrap();

    let failed = || cluster.metric(0, "quorate_checkpoints_failed_total").unwrap();
    // The store gives up its reserve, and compactions free space too.
    wait_until("checkpoints keep failing", || {
        disk.fill().unwrap();
        failed() >= 3 && cluster.metric(0, "quorate_disk_full").unwrap() == 1
    });
    assert!(!moved.join("reserve").exists());
    disk.free().unwrap();
    cluster.wait_ready(0).unwrap();
    load.progress(SOME_WRITES).await;
    assert_eq!(cluster.pid(0).unwrap(), pid, "it is the same process");
    assert!(moved.join("reserve").exists());

    cluster.kill(0).unwrap();
    cluster.start_node(0).unwrap();
    cluster.wait_ready(0).unwrap();
    verify(&cluster, load).await;
    drop(cluster);
    drop(disk);
}
