//! Crashes, damage and full disks in the store of the state. The nodes have tiny caches and take
//! many checkpoints per second, so that most reads and writes reach the store.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use quorate_e2e::fault::disk::TestDisk;
use quorate_e2e::{Cluster, ClusterOptions, Server, TIMEOUT, http};

use crate::disks::support::{
    DOCUMENTS, body_of, create_documents, define_documents, feed, files_below, files_with,
    find_stored, offline, run, send, status, text, wait_for_backup, wait_until,
};
use crate::workload::load::Load;
use crate::workload::random::{Random, env_number};

const SETTINGS: &str = r#"
[storage]
scrub_rate = "1"
reserved_space = "0"
[limits]
memory = "128KiB"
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

/// Whether a file in `directory` lacks the last bytes of a table file.
fn has_unfinished_file(directory: &Path) -> bool {
    files(directory).into_iter().filter_map(|path| File::open(path).ok()).any(|file| {
        let mut magic = [0; 8];
        let trailer = file.metadata().unwrap().len().saturating_sub(8);
        file.read_exact_at(&mut magic, trailer).is_err() || magic != *b"QRTABLE1"
    })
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
    Transfer,
    Upload,
}

impl Moment {
    /// Tells from the files whether a node is in the middle of this work.
    fn is_running(self, cluster: &Cluster, node: usize, archive: &Path) -> bool {
        let data = cluster.data_dir(node);
        let has_name = |directory: &Path, part: &str| {
            files_below(directory).iter().any(|path| path.to_string_lossy().contains(part))
        };
        match self {
            Moment::Checkpoint | Moment::Compaction => {
                has_unfinished_file(&data.join("state/tables"))
            }
            Moment::Transfer => has_name(&data.join("snapshot"), "incoming"),
            // The name of an object that is being written.
            Moment::Upload => has_name(archive, "#"),
        }
    }
}

fn count_in_log(cluster: &Cluster, node: usize, text: &str) -> usize {
    cluster.log_text(node).unwrap().matches(text).count()
}

/// Kills `victim` at `moment` or up to `delay` later, and restarts it. Returns whether the kill is
/// known to have interrupted that work.
fn kill_at(
    cluster: &mut Cluster,
    victim: usize,
    moment: Moment,
    delay: Duration,
    archive: &Path,
) -> bool {
    let victim = if moment == Moment::Upload { cluster.leader().unwrap() } else { victim };
    let compacted = |cluster: &Cluster| {
        let status = status(cluster)?;
        let member = status.members.iter().find(|it| it.id.get() == victim as u64 + 1)?;
        Some((status.storage?.compaction_index, member.storage.as_ref()?.compacted_index))
    };
    match moment {
        Moment::Transfer => {
            cluster.kill(victim).unwrap();
            // A node that has lost its store needs a snapshot immediately.
            fs::remove_dir_all(cluster.data_dir(victim).join("state")).unwrap();
            cluster.start_node(victim).unwrap();
        }
        Moment::Compaction => {
            let before = compacted(cluster).unwrap_or_default().0;
            wait_until("it is requested", || {
                send(cluster.api(victim), "POST", "/v1/storage/compact", "").0 == 200
            });
            wait_until("the files are rewritten", || {
                compacted(cluster).is_some_and(|it| it.0 > before)
            });
        }
        Moment::Checkpoint | Moment::Upload => {}
    }
    // The work can be over between two looks. The kill then counts as a miss.
    let deadline = Instant::now() + Duration::from_secs(10);
    spin_until("it runs", || {
        moment.is_running(cluster, victim, archive) || Instant::now() > deadline
    });
    std::thread::sleep(delay);
    cluster.kill(victim).unwrap();
    let was_running = moment.is_running(cluster, victim, archive);
    for path in files_below(archive).iter().filter(|path| path.to_string_lossy().contains('#')) {
        // Otherwise the next round would take it for a running upload.
        if moment == Moment::Upload {
            let _ = fs::remove_file(path);
        }
    }
    cluster.start_node(victim).unwrap();
    cluster.wait_ready(victim).unwrap();
    was_running
}

/// Set `E2E_KILL_ROUNDS` for a longer run.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a long run under load"]
async fn acknowledged_writes_survive_kills_in_checkpoints_compactions_transfers_and_uploads() {
    const MOMENTS: [Moment; 4] =
        [Moment::Checkpoint, Moment::Compaction, Moment::Transfer, Moment::Upload];
    let rounds = env_number("E2E_KILL_ROUNDS").unwrap_or(4);
    let archive = tempfile::tempdir().unwrap();
    let url = archive.path().to_str().unwrap();
    let env = [
        ("QUORATE_LIMITS__MEMORY", "40KiB"),
        ("QUORATE_BACKUP__URL", url),
        ("QUORATE_BACKUP__INTERVAL", "100ms"),
        ("QUORATE_BACKUP__BASE_INTERVAL", "1s"),
        ("QUORATE_BACKUP__RETENTION", "10s"),
    ];
    let env = env.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
    let options = ClusterOptions { settings: SETTINGS, env, ..ClusterOptions::default() };
    let mut cluster = Cluster::start_with(options).unwrap();
    let load = Load::start(&cluster).await;
    let mut random = Random::new(1);
    let mut hits = BTreeMap::<Moment, u32>::new();
    for round in 0.. {
        // After the planned rounds, it continues until each kind of work has been interrupted.
        let missing = MOMENTS.into_iter().find(|moment| !hits.contains_key(moment));
        let planned = (round < rounds).then(|| MOMENTS[random.below(MOMENTS.len())]);
        let Some(moment) = missing.filter(|_| round < 4).or(planned).or(missing) else {
            println!("{round} kills; known to have interrupted: {hits:?}");
            break;
        };
        assert!(round < rounds + 50, "no kill has interrupted a {moment:?}");
        // The later steps of the work are not visible from here, so some kills aim past the first.
        let is_late = missing.is_none() && random.below(2) == 0;
        let delay = Duration::from_micros(if is_late { random.below(20_000) as u64 } else { 0 });
        let victim = random.below(3);
        println!("round {round}: node {}, {moment:?}, {delay:?} later", victim + 1);
        if kill_at(&mut cluster, victim, moment, delay, archive.path()) {
            *hits.entry(moment).or_default() += 1;
        }
        load.progress().await;
    }
    load.verify(&cluster).await;
    run(&cluster.endpoints(), &["storage", "verify"]);
    wait_for_backup(&cluster);
    let events = feed(&cluster.endpoints()).await;
    for node in 0..3 {
        cluster.kill(node).unwrap();
        let log = cluster.log_text(node).unwrap();
        assert!(!log.contains(AWAITS_REPLACEMENT), "{log}");
    }
    let verified = offline(&[], &["backup", "verify", url]);
    assert!(verified.status.success(), "{}", text(&verified));
    assert!(feed(&Server::restore(&[], url, &[]).unwrap().api).await == events);
}

fn get(cluster: &Cluster, node: usize, path: &str) -> (u16, String) {
    send(cluster.api(node), "GET", path, "")
}

/// Creates documents until no node can rebuild its state from its own log.
fn fill(cluster: &Cluster) {
    define_documents(cluster.api(0));
    let has_compacted = |node| cluster.metric(node, "quorate_log_base_index").unwrap() > 30;
    for first in (0..).step_by(10) {
        create_documents(cluster.api(0), first..first + 10);
        if (0..cluster.size()).all(has_compacted) {
            break;
        }
    }
    // After this, no compaction replaces a file while a test damages it.
    run(&cluster.endpoints(), &["storage", "compact"]);
}

/// Flips one bit in the record of a document, or in the event of its creation. Returns the name of
/// the file.
fn flip_bit(cluster: &Cluster, node: usize, id: usize, is_event: bool) -> String {
    let text = body_of(id);
    for path in files_with(&cluster.data_dir(node).join("state/tables"), &text) {
        let bytes = fs::read(&path).unwrap();
        // The large contexts of events have files of their own, without ids.
        if find_stored(&bytes, &["document-"]).is_none() == is_event {
            let at = find_stored(&bytes, &[&text[..16], &text[16..32]]).unwrap();
            let file = File::options().write(true).open(&path).unwrap();
            file.write_all_at(&[bytes[at] ^ 1], at as u64).unwrap();
            return format!("tables/{}", path.file_name().unwrap().display());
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

/// Every record still has two good copies.
#[test]
fn a_cluster_with_a_flipped_bit_on_each_node_repairs_itself() {
    let mut cluster = start(3);
    fill(&cluster);
    let ids = [1, 9, 17];
    let history = |node: usize| format!("{DOCUMENTS}/document-{}/history", ids[node]);
    (0..3).for_each(|node| cluster.stop(node).unwrap());
    let names: Vec<String> = (0..3).map(|node| flip_bit(&cluster, node, ids[node], true)).collect();
    let verify_directory = |cluster: &Cluster| {
        offline(&[], &["storage", "verify", cluster.data_dir(0).to_str().unwrap()])
    };
    let output = verify_directory(&cluster);
    assert!(!output.status.success() && text(&output).contains(&names[0]), "{}", text(&output));
    (0..3).for_each(|node| cluster.start_node(node).unwrap());
    (0..3).for_each(|node| cluster.wait_ready(node).unwrap());

    let response = expect(&cluster, 0, &history(0), 503);
    assert!(response.contains("not_ready") && response.contains("storage"), "{response}");
    // The other nodes may already have met their own damage, while reading for the first one.
    for (node, name) in names.iter().enumerate() {
        expect(&cluster, node, &history(node), 200);
        cluster.wait_log(node, &format!("{name} is damaged")).unwrap();
        cluster.wait_log(node, "repaired the store").unwrap();
    }

    run(&cluster.endpoints(), &["storage", "verify"]);
    for node in 0..3 {
        wait_until("all is well", || cluster.metric(node, "quorate_store_damaged").unwrap() == 0);
        assert_eq!(count_in_log(&cluster, node, "fetching a snapshot"), 0);
    }
    cluster.stop(0).unwrap();
    assert!(verify_directory(&cluster).status.success());
}

#[test]
fn verification_and_the_scrub_each_find_a_bit_that_nobody_reads() {
    for is_scrubbing in [false, true] {
        let mut cluster = start(1);
        fill(&cluster);
        cluster.stop(0).unwrap();
        let name = flip_bit(&cluster, 0, 9, true);
        cluster.start_node(0).unwrap();
        cluster.wait_ready(0).unwrap();
        assert_eq!(count_in_log(&cluster, 0, "is damaged"), 0);
        if is_scrubbing {
            let settings = SETTINGS.replace(r#"scrub_rate = "1""#, r#"scrub_rate = "64MiB""#);
            cluster.reconfigure(0, settings.leak()).unwrap();
        } else {
            let output = cluster.cli(&["storage", "verify"]).unwrap();
            assert!(!output.status.success() && text(&output).contains(&name), "{}", text(&output));
        }
        cluster.wait_log(0, &format!("{name} is damaged")).unwrap();
    }
}

#[test]
fn damage_in_apply_stops_one_node_and_a_peer_replaces_its_store() {
    let mut cluster = start(3);
    fill(&cluster);
    let victim = (cluster.leader().unwrap() + 1) % 3;
    flip_bit(&cluster, victim, 1, false);
    let output = cluster.cli(&["propose", "doc/document-1", "touch"]).unwrap();
    assert!(output.status.success(), "{output:?}");
    let (status, log) = cluster.wait_exit(victim).unwrap();
    assert!(!status.success() && log.contains("is damaged"), "{status}: {log}");

    // The second time, the store does not even open.
    for round in 1..=2 {
        cluster.start_node(victim).unwrap();
        cluster.wait_ready(victim).unwrap();
        assert_eq!(count_in_log(&cluster, victim, AWAITS_REPLACEMENT), round);
        let history = expect(&cluster, victim, &format!("{DOCUMENTS}/document-1/history"), 200);
        assert!(history.contains(r#""touch""#), "{history}");
        let directory = cluster.data_dir(victim);
        wait_until("the marker is removed", || !directory.join("STATE_DAMAGED").exists());
        wait_until("all is well", || cluster.metric(victim, "quorate_store_damaged").unwrap() == 0);
        cluster.kill(victim).unwrap();
        fs::remove_file(directory.join("state/manifest")).unwrap();
    }
}

#[test]
fn a_single_node_loses_nothing_to_a_stray_file_or_a_missing_one() {
    let mut cluster = start(1);
    fill(&cluster);
    cluster.kill(0).unwrap();
    let state = cluster.data_dir(0).join("state");
    let aside = cluster.data_dir(0).join("aside");
    fs::rename(state.join("tables"), &aside).unwrap();
    cluster.start_node(0).unwrap();
    wait_until("it listens", || http::is_ok(cluster.api(0), "/livez"));
    assert!(!http::is_ok(cluster.api(0), "/readyz"));
    let (status, response) = get(&cluster, 0, &format!("{DOCUMENTS}/document-1?consistency=stale"));
    assert!(status == 503 && response.contains("has lost its state"), "{response}");
    cluster.kill(0).unwrap();
    fs::rename(aside, state.join("tables")).unwrap();

    for directory in ["", "wal", "snapshot", "state", "state/tables"] {
        fs::write(cluster.data_dir(0).join(directory).join("0.bak"), "").unwrap();
    }
    cluster.start_node(0).unwrap();
    cluster.wait_ready(0).unwrap();
    expect(&cluster, 0, &format!("{DOCUMENTS}/document-1/history"), 200);
}

/// Only the store is on the small disk, so the log is never the first to run out of space.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root to mount a tmpfs"]
async fn a_node_pauses_while_a_checkpoint_has_no_space() {
    let disk = TestDisk::in_memory(8 << 20).unwrap();
    let mut cluster = start(1);
    cluster.stop(0).unwrap();
    let moved = disk.path().join("state");
    let state = cluster.data_dir(0).join("state");
    let copied = std::process::Command::new("mv").args([&state, &moved]).status().unwrap();
    assert!(copied.success(), "the store is moved");
    std::os::unix::fs::symlink(&moved, &state).unwrap();
    cluster.start_node(0).unwrap();
    cluster.wait_ready(0).unwrap();
    let load = Load::start(&cluster).await;

    let failed = || cluster.metric(0, "quorate_checkpoints_failed_total").unwrap();
    // The store gives up its reserve, and compactions free space too.
    wait_until("checkpoints keep failing", || {
        disk.fill().unwrap();
        failed() >= 3 && cluster.metric(0, "quorate_disk_full").unwrap() == 1
    });
    assert!(!moved.join("reserve").exists());
    disk.free().unwrap();
    cluster.wait_ready(0).unwrap();
    load.progress().await;
    wait_until("the reserve is back", || moved.join("reserve").exists());

    cluster.kill(0).unwrap();
    cluster.start_node(0).unwrap();
    cluster.wait_ready(0).unwrap();
    load.verify(&cluster).await;
}
