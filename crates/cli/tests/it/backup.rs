//! Backups of a cluster under load, and new clusters from them.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use quorate_client::{Client, ClientConfig, Endpoint};

use crate::support::dev::{DEADLINE, Dev};
use crate::support::run::{quorate, write};
use crate::support::server::Server;

/// The number of clients that write at the same time.
const WRITERS: usize = 8;
/// The number of writes before each backup.
const WRITES: usize = 150;

/// Creates instances until `stop`, and stores the id of each acknowledged one.
async fn load(
    client: Client,
    writer: usize,
    stop: Arc<AtomicBool>,
    acknowledged: Arc<Mutex<BTreeSet<String>>>,
) {
    for number in 0.. {
        if stop.load(Ordering::Relaxed) {
            return;
        }
        let id = format!("{writer}-{number}");
        client.create("lifecycle", ()).id(&id).await.expect("the cluster serves");
        acknowledged.lock().expect("no writer panics").insert(id);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_under_load_contains_all_acknowledged_writes() {
    let dir = tempfile::tempdir().expect("a directory");
    let at = |name: &str| dir.path().join(name).to_string_lossy().into_owned();
    let dev = Dev::start(3, &dir.path().join("data"));
    let endpoints = Endpoint::parse_list(&dev.endpoints).expect("addresses");
    let client = Client::new(ClientConfig::new(endpoints)).expect("a client");
    let stop = Arc::new(AtomicBool::new(false));
    let acknowledged = Arc::new(Mutex::new(BTreeSet::new()));
    let writers = (0..WRITERS).map(|writer| {
        tokio::spawn(load(client.clone(), writer, Arc::clone(&stop), Arc::clone(&acknowledged)))
    });
    let writers = writers.collect::<Vec<_>>();
    let known = || acknowledged.lock().expect("no writer panics").clone();
    let mut backups = Vec::new();
    for (node, endpoint) in dev.endpoints.split(',').enumerate() {
        let begin = Instant::now();
        let target = known().len() + WRITES;
        while known().len() < target {
            assert!(begin.elapsed() < DEADLINE, "the writers do not go on");
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        let before = known();
        let file = at(&format!("{node}.backup"));
        quorate(&["backup", "create", "--file", &file, "--endpoint", endpoint])
            .check(0, &["out:instances"]);
        backups.push((before, file));
    }
    stop.store(true, Ordering::Relaxed);
    for writer in writers {
        writer.await.expect("each write was acknowledged");
    }
    dev.end("-KILL");

    for (node, (before, file)) in backups.iter().enumerate() {
        let new = at(&format!("new-{node}"));
        quorate(&["backup", "restore", file, "--data-dir", &new])
            .check(0, &["out:n1 as its only member"]);
        let first = Server::start(&["--config", &format!("{new}/recovered.toml")]);
        let rows = first.run(&["list", "lifecycle", "-o", "jsonl"]);
        let id = |row: &str| {
            let row: serde_json::Value = serde_json::from_str(row).expect("a row");
            row["id"].as_str().expect("an id").to_owned()
        };
        let held = rows.check(0, &[]).stdout.lines().map(id).collect::<BTreeSet<_>>();
        println!(
            "node {}: {} acknowledged before the backup, {} in it",
            node + 1,
            before.len(),
            held.len()
        );
        assert!(
            before.len() >= WRITES && before.is_subset(&held),
            "missing: {:?}",
            before.difference(&held)
        );
        first.run(&["create", "lifecycle/after"]).check(0, &["out:Init"]);
        if node == 0 {
            let second = Server::start(&["--join", &first.api, "--data-dir", &at("second")]);
            second.run(&["get", "lifecycle/after"]).check(0, &["out:Init"]);
        }
    }
}

#[test]
fn backups_are_not_overwritten_and_corruption_is_detected() {
    let dir = tempfile::tempdir().expect("a directory");
    let at = |name: &str| dir.path().join(name).to_string_lossy().into_owned();
    let dev = Dev::start(1, &dir.path().join("data"));
    let file = write(dir.path(), "a.backup", "mine");
    let create = ["backup", "create", "--file", &file];
    dev.run(&create).check(1, &["err:a.backup already exists", "err:--overwrite"]);
    assert_eq!(std::fs::read(&file).expect("a file"), b"mine");
    // A partial file that an interrupted backup left behind does not affect the next backup.
    write(dir.path(), "a.backup.quorate-part", "x".repeat(100_000));
    let foreign = write(dir.path(), "a.backup.part", "mine");
    let made = dev.run(&[&create[..], &["--overwrite", "-o", "json"]].concat()).json();
    assert!(!dir.path().join("a.backup.quorate-part").exists(), "the file has its name");
    assert_eq!(std::fs::read(foreign).expect("a file"), b"mine");
    assert_eq!(
        (&made["members"], &made["definitions"]),
        (&serde_json::json!([1]), &serde_json::json!(1))
    );
    assert_eq!(quorate(&["backup", "verify", &file, "-o", "json"]).json(), made);
    quorate(&["backup", "restore", &file, "--data-dir", &at("data")])
        .check(1, &["err:already exists"]);

    let whole = std::fs::read(&file).expect("a file");
    let mut flipped = whole.clone();
    flipped[whole.len() / 2] ^= 1;
    for (bytes, expected) in [
        (&flipped[..], "err:b.backup is damaged at byte"),
        (&whole[..whole.len() - 1], "err:copy it again"),
        (&whole[..0], "err:the file is empty"),
        (b"id,event\n", "err:this is not a backup"),
    ] {
        let file = write(dir.path(), "b.backup", bytes);
        quorate(&["backup", "verify", &file]).check(1, &[expected]);
        quorate(&["backup", "restore", &file, "--data-dir", &at("new")]).check(1, &[expected]);
        assert!(!dir.path().join("new").exists() && !dir.path().join("new.unfinished").exists());
    }
    dev.end("-KILL");
    let refused = quorate(&["backup", "create", "--file", &at("c"), "--endpoint", "127.0.0.1:1"]);
    refused.check(6, &["err:connection refused"]);
    assert!(
        !dir.path().join("c").exists() && !dir.path().join("c.quorate-part").exists(),
        "nothing is left"
    );
}
