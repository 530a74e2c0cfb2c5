//! Each node has a small file system of its own, which the cluster's own data fills.

use std::fs;
use std::process::Command;

use quorate_e2e::fault::disk::TestDisk;
use quorate_e2e::{Cluster, ClusterOptions, Server};

use super::support::{
    create_documents, create_large_document, define_documents, files_below, offline, run, text,
    wait_for_doctor, wait_until,
};

const DISK_BYTES: u64 = 48 << 20;
const SETTINGS: &str = r#"
[limits]
memory = "5MiB"
max_command_bytes = "64KiB"
segment_bytes = "512KiB"
min_snapshot_log_bytes = "512KiB"
"#;

/// The cluster comes first, so that it is dropped before its disks.
struct SmallCluster {
    cluster: Cluster,
    disks: Vec<TestDisk>,
}

impl SmallCluster {
    fn start(size: usize) -> SmallCluster {
        let disks: Vec<_> = (0..size).map(|_| TestDisk::in_memory(DISK_BYTES).unwrap()).collect();
        let data_dirs = disks.iter().map(|disk| disk.path().to_owned()).enumerate().collect();
        let options =
            ClusterOptions { size, settings: SETTINGS, data_dirs, ..ClusterOptions::default() };
        let cluster = Cluster::start_with(options).unwrap();
        define_documents(cluster.api(0));
        SmallCluster { cluster, disks }
    }

    fn used_percent(&self, node: usize) -> u64 {
        let available = self.cluster.metric(node, "quorate_disk_available_bytes").unwrap();
        100 - available * 100 / DISK_BYTES
    }

    /// The size of a node's store, which leaves out the log and whatever is there only briefly.
    fn store_bytes(&self, node: usize) -> u64 {
        let files = files_below(&self.disks[node].path().join("state/tables"));
        files.iter().filter_map(|path| path.metadata().ok()).map(|file| file.len()).sum()
    }

    /// Creates documents until `is_done`, and returns their number.
    fn fill_until(&self, is_done: impl Fn() -> bool) -> usize {
        let mut count = 0;
        while !is_done() {
            // A compaction can take the disks above their watermark for a moment.
            wait_until("a document is accepted", || {
                create_large_document(self.cluster.api(0), count).0 == 201
            });
            count += 1;
        }
        count
    }

    fn wipe(&mut self, node: usize) {
        self.cluster.kill(node).unwrap();
        for entry in fs::read_dir(self.disks[node].path()).unwrap() {
            let path = entry.unwrap().path();
            fs::remove_dir_all(&path).or_else(|_| fs::remove_file(&path)).unwrap();
        }
    }

    fn resize(&self, node: usize, bytes: u64) {
        let mut mount = Command::new("mount");
        mount.args(["-o", &format!("remount,size={bytes}")]).arg(self.disks[node].path());
        assert!(mount.status().unwrap().success());
    }
}

#[test]
#[ignore = "needs root to mount a tmpfs"]
fn with_all_disks_four_fifths_full_a_backup_succeeds_and_a_wiped_node_rejoins() {
    let mut small = SmallCluster::start(3);
    let count = small.fill_until(|| {
        (0..3).all(|node| {
            small.store_bytes(node) > DISK_BYTES * 7 / 10 && small.used_percent(node) >= 80
        })
    });
    let streamed = small.cluster.cli(&["backup", "create", "--file", "-"]).unwrap();
    assert!(streamed.status.success(), "{}", String::from_utf8_lossy(&streamed.stderr));
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, streamed.stdout).unwrap();
    let file = file.path().to_str().unwrap();
    let restored = Server::restore(&[], file, &[]).unwrap();
    assert!(
        run(&restored.api, &["-o", "jsonl", "list", "doc", "--count"])
            .contains(&format!("\"total\":{count}"))
    );

    let mount_point = TestDisk::in_memory(2 * DISK_BYTES).unwrap();
    let into = mount_point.path().to_str().unwrap();
    let output = offline(&[], &["backup", "restore", file, "--data-dir", into]);
    assert!(output.status.success(), "{}", text(&output));

    // On a disk that is too small, the node says so instead of filling it.
    small.wipe(2);
    small.resize(2, DISK_BYTES / 2);
    small.cluster.start_node(2).unwrap();
    wait_for_doctor(&small.cluster, "node 3 cannot catch up: the snapshot needs");
    assert!(small.cluster.metric(2, "quorate_disk_available_bytes").unwrap() > DISK_BYTES / 3);

    small.resize(2, DISK_BYTES);
    small.cluster.wait_ready(2).unwrap();
    run(&small.cluster.endpoints(), &["storage", "verify"]);
    for node in 0..2 {
        assert!(!small.cluster.log_text(node).unwrap().contains("disk is full"));
    }
}

#[test]
#[ignore = "needs root to mount a tmpfs"]
fn at_the_watermark_an_operator_deletes_and_the_cluster_recovers() {
    let small = SmallCluster::start(1);
    let cluster = &small.cluster;
    let endpoints = &small.cluster.endpoints();
    let mut id = 0;
    let mut has_warned = false;
    // A refusal while a compaction needs disk space is transient. Wait for a persistent one.
    let mut refusals = 0;
    while refusals < 30 {
        let (status, response) = create_large_document(cluster.api(0), id);
        if status == 201 {
            id += 1;
            refusals = 0;
        } else {
            assert!(
                response.contains("quota_exceeded") && response.contains("disks"),
                "{response}"
            );
            refusals += 1;
            std::thread::sleep(std::time::Duration::from_millis(100));
        }
        if !has_warned && id % 5 == 0 && small.used_percent(0) > 81 {
            has_warned = text(&cluster.cli(&["doctor"]).unwrap()).contains("% full, with");
        }
    }
    assert!(has_warned, "the doctor warns before work is refused");
    wait_for_doctor(cluster, "the disks are almost full, so the cluster rejects");
    assert_eq!(cluster.metric(0, "quorate_watermark_reached").unwrap(), 1);

    // Existing instances still accept events, and backups still work.
    run(endpoints, &["propose", "doc/document-0", "touch"]);
    assert!(cluster.cli(&["backup", "create", "--file", "-"]).unwrap().status.success());

    // No compaction is requested: at the watermark, the leader does that.
    let most = ["--where", "!id.endsWith('0')", "--force", "--reason", "no room"];
    run(endpoints, &[&["bulk", "delete", "doc"][..], &most].concat());
    wait_until("work is accepted", || create_large_document(cluster.api(0), id).0 == 201);
    run(endpoints, &["storage", "set", "--feed-max-size", "1MiB"]);
    run(endpoints, &["storage", "compact"]);
    wait_until("the space is free", || small.used_percent(0) < 30);
    wait_until("the watermark is lifted", || {
        cluster.metric(0, "quorate_watermark_reached").unwrap() == 0
    });
    create_documents(cluster.api(0), id + 1..id + 10);
    run(endpoints, &["get", "doc/document-10"]);
    run(endpoints, &["storage", "verify"]);
}
