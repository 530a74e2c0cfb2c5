//! Crashes, damage and full disks in the store of the state. The nodes have tiny caches and take
//! many checkpoints per second, so that most reads and writes reach the store.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use quorate_e2e::fault::disk::TestDisk;
use quorate_e2e::{Cluster, ClusterOptions, TIMEOUT, http};

use crate::faults::single_node::{CLIENTS, FEW_WRITES, SOME_WRITES, start_load, verify};
use crate::workload::load::Load;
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
const AWAITS_REPLACEMENT: &str = "the state is damaged; this node keeps it";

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

fn wait_until(what: &str, condition: impl FnMut() -> bool) {
    quorate_e2e::wait_until(what, condition).unwrap();
}

/// Polls often, for conditions that hold only for milliseconds.
fn spin_until(what: &str, mut condition: impl FnMut() -> bool) {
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
        spin_until("the store is replaced", || {
            let tables = files(&state.join("tables"));
            !tables.is_empty() && !tables.iter().any(|table| old_tables.contains(table))
        });
    } else {
        spin_until("the store is written", || moment.is_writing(&state));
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
#[ignore = "needs a long run under load"]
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
            count_in_log(&cluster, node, AWAITS_REPLACEMENT),
            0,
            "{}",
            cluster.log_text(node).unwrap()
        );
    }
}

const DOCUMENT: &str = r#"
format = 1
machine = "doc"
version = 1
initial = "Open"
[context]
body = { type = "json" }
[states.Open]
on.touch = "Open"
"#;
const DOCUMENTS: &str = "/v1/machines/doc/instances";

fn send(cluster: &Cluster, node: usize, method: &str, path: &str, body: &str) -> (u16, String) {
    let media_type = if method == "PUT" { "application/toml" } else { "application/json" };
    let headers = [("Content-Type", media_type)];
    let response = http::request(cluster.api(node), method, path, &headers, body).unwrap();
    (http::status(&response).unwrap_or_default(), response)
}

fn get(cluster: &Cluster, node: usize, path: &str) -> (u16, String) {
    send(cluster, node, "GET", path, "")
}

/// Text that cannot be compressed, so that it can be found in the files of the store.
fn body_of(id: usize) -> String {
    let mut random = Random::new(id as u64 + 1);
    (0..6_000).map(|_| char::from(b'#' + u8::try_from(random.below(56)).unwrap())).collect()
}

/// Creates documents until no node can rebuild its state from its own log.
fn fill(cluster: &Cluster) {
    let (status, response) = send(cluster, 0, "PUT", "/v1/machines/doc", DOCUMENT);
    assert!(status < 300, "{response}");
    let has_compacted = |node| cluster.metric(node, "quorate_log_base_index").unwrap() > 30;
    for id in 0.. {
        let body = serde_json::json!({ "id": id.to_string(), "context": { "body": body_of(id) } });
        let (status, response) = send(cluster, 0, "POST", DOCUMENTS, &body.to_string());
        assert_eq!(status, 201, "{response}");
        if id % 10 == 0 && (0..cluster.size()).all(has_compacted) {
            break;
        }
    }
}

/// Flips one bit in the record of a document, or in the event of its creation. Returns the name of
/// the file.
fn flip_bit(cluster: &Cluster, node: usize, id: usize, is_event: bool) -> String {
    // The first byte of a blob's key tells the large context of an event from an instance.
    const HEADER_BYTES: usize = 38;
    let kind = if is_event { 20 } else { 3 };
    let text = body_of(id);
    for path in files(&cluster.data_dir(node).join("state/blobs")) {
        // A compaction may just have removed it.
        let Ok(bytes) = fs::read(&path) else { continue };
        let mut blob = 0;
        for at in 0..bytes.len() {
            if bytes[at..].starts_with(b"BLOB") {
                blob = at;
            }
            let is_text = text.as_bytes().chunks(16).take(8).any(|it| bytes[at..].starts_with(it));
            if is_text && bytes[blob + HEADER_BYTES] == kind {
                let file = File::options().write(true).open(&path).unwrap();
                file.write_all_at(&[bytes[at] ^ 1], at as u64).unwrap();
                return format!("blobs/{}", path.file_name().unwrap().display());
            }
        }
    }
    panic!("node {} has not saved document {id}", node + 1);
}

/// Waits for a response with the status `expected`, which a change of the leader may delay.
fn expect(cluster: &Cluster, node: usize, path: &str, expected: u16) -> String {
    let mut response = String::new();
    wait_until(&format!("{path} gets {expected}"), || {
        let status;
        (status, response) = get(cluster, node, path);
        status == expected && !response.contains("no_leader")
    });
    response
}

/// One read used to stop node 1, whose request for a snapshot then stopped the two others.
#[test]
fn a_flipped_bit_in_an_old_event_on_each_node_stops_nobody() {
    let mut cluster = start(3);
    fill(&cluster);
    let ids = [1, 9, 17];
    let history = |node: usize| format!("{DOCUMENTS}/{}/history", ids[node]);
    let names: Vec<String> = (0..3).map(|node| flip_bit(&cluster, node, ids[node], true)).collect();

    for (node, name) in names.iter().enumerate() {
        for path in [&history(node), "/v1/backup"] {
            let response = expect(&cluster, node, path, 503);
            assert!(response.contains("not_ready") && response.contains("storage"), "{response}");
        }
        expect(&cluster, (node + 1) % 3, &history(node), 200);
        cluster.wait_log(node, &format!("{name} is damaged")).unwrap();
        wait_until("it is reported", || {
            cluster.metric(node, "quorate_store_damaged").unwrap() == 1
        });
    }
    // The doctor leaves out a node that is slow to respond.
    wait_until("the doctor finds the damage", || {
        let doctor = cluster.cli(&["doctor"]).unwrap();
        String::from_utf8_lossy(&doctor.stdout).contains("the store of node 2 is damaged")
    });
    for id in ids {
        let output = cluster.cli(&["history", &format!("doc/{id}")]).unwrap();
        assert!(output.status.success(), "the client tries another node: {output:?}");
    }

    // A restart costs no node its store, and a node without one harms nobody by asking for it.
    cluster.kill(0).unwrap();
    cluster.start_node(0).unwrap();
    cluster.wait_ready(0).unwrap();
    wait_until("it is remembered", || cluster.metric(0, "quorate_store_damaged").unwrap() == 1);
    cluster.kill(2).unwrap();
    let failed =
        |cluster: &Cluster, node| cluster.metric(node, "quorate_snapshots_failed_total").unwrap();
    let before = [failed(&cluster, 0), failed(&cluster, 1)];
    let marker = cluster.data_dir(2).join("STATE_DAMAGED");
    fs::write(&marker, "").unwrap();
    cluster.start_node(2).unwrap();
    wait_until("both have tried", || (0..2).all(|node| failed(&cluster, node) > before[node]));
    for node in 0..2 {
        cluster.wait_ready(node).unwrap();
        let output = cluster.cli(&["propose", &format!("doc/{node}"), "touch"]).unwrap();
        assert!(output.status.success(), "{output:?}");
    }

    // No replacement has arrived, so node 3 can go back to its store.
    cluster.kill(2).unwrap();
    fs::remove_file(marker).unwrap();
    cluster.start_node(2).unwrap();
    cluster.wait_ready(2).unwrap();
    expect(&cluster, 2, &history(0), 200);
}

#[test]
fn damage_in_apply_stops_one_node_and_a_peer_replaces_its_store() {
    let mut cluster = start(3);
    fill(&cluster);
    let victim = (cluster.leader().unwrap() + 1) % 3;
    flip_bit(&cluster, victim, 1, false);
    let output = cluster.cli(&["propose", "doc/1", "touch"]).unwrap();
    assert!(output.status.success(), "{output:?}");
    let (status, log) = cluster.wait_exit(victim).unwrap();
    assert!(!status.success() && log.contains("is damaged"), "{status}: {log}");

    // The second time, the store does not even open.
    for round in 1..=2 {
        cluster.start_node(victim).unwrap();
        cluster.wait_ready(victim).unwrap();
        assert_eq!(count_in_log(&cluster, victim, AWAITS_REPLACEMENT), round);
        let history = expect(&cluster, victim, &format!("{DOCUMENTS}/1/history"), 200);
        assert!(history.contains(r#""touch""#), "{history}");
        let directory = cluster.data_dir(victim);
        wait_until("the marker is removed", || !directory.join("STATE_DAMAGED").exists());
        wait_until("all is well", || cluster.metric(victim, "quorate_store_damaged").unwrap() == 0);
        cluster.kill(victim).unwrap();
        fs::remove_file(directory.join("state/current")).unwrap();
    }
}

#[test]
fn a_single_node_loses_nothing_to_a_stray_file_or_a_missing_one() {
    let mut cluster = start(1);
    fill(&cluster);
    cluster.kill(0).unwrap();
    let state = cluster.data_dir(0).join("state");
    fs::write(state.join("blobs/0.bak"), "").unwrap();
    cluster.start_node(0).unwrap();
    let (status, log) = cluster.wait_exit(0).unwrap();
    assert!(!status.success() && log.contains("blobs/0.bak does not belong"), "{status}: {log}");
    fs::remove_file(state.join("blobs/0.bak")).unwrap();

    let aside = cluster.data_dir(0).join("aside");
    fs::rename(state.join("tables"), &aside).unwrap();
    cluster.start_node(0).unwrap();
    wait_until("it listens", || http::is_ok(cluster.api(0), "/livez"));
    assert!(!http::is_ok(cluster.api(0), "/readyz"));
    let (status, response) = get(&cluster, 0, &format!("{DOCUMENTS}/1?consistency=stale"));
    assert!(status == 503 && response.contains("has lost its state"), "{response}");
    cluster.kill(0).unwrap();
    fs::rename(aside, state.join("tables")).unwrap();

    for directory in ["", "wal", "snapshot", "state"] {
        fs::write(cluster.data_dir(0).join(directory).join("0.bak"), "").unwrap();
    }
    cluster.start_node(0).unwrap();
    cluster.wait_ready(0).unwrap();
    expect(&cluster, 0, &format!("{DOCUMENTS}/1/history"), 200);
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
    spin_until("checkpoints keep failing", || {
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
