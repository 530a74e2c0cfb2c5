//! Upgrades from the previous release, as promised in `docs/reference/compatibility.md`.
//!
//! `testing/e2e/data/release` has what that release left behind after [`start_work`]: the data directory of
//! a node that was killed, a backup file, a continuous backup, and its responses to [`QUERIES`]. To
//! record them again, which is a step of each minor release, set `E2E_RECORD_RELEASE=1`.
//! While no release is published, they are from a recent build, and follow each change of a format.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;
use std::sync::Once;

use quorate_e2e::{Cluster, ClusterOptions, cli, data, wait_until};
use serde_json::Value;

use crate::workload::load::Load;

/// Its timer must not fire however old the recording is.
const ORDER: &str = r#"
format = 1
machine = "order"
version = 1
initial = "New"
indexes = ["ctx.customer"]

[context]
customer = { type = "string" }
skus = { type = "list", items = "string" }

[states.New]
on.pay = "Shipping"
on.rate = "defer"
timeout = "36500d"
onTimeout = "Expired"

[states.Shipping]
on.rate = "defer"
invoke = { machine = "parcel", forEach = "ctx.skus", input = { sku = "item" }, onDone = "Delivered" }

[states]
Delivered.on.rate = "Rated"
Rated.type = "final"
Expired.type = "final"
"#;

const PARCEL: &str = r#"
format = 1
machine = "parcel"
version = 1
initial = "Dispatching"

[context]
sku = { type = "string" }

[states]
Dispatching.invoke = { task = "dispatch", onDone = "Shipped" }
Dispatching.on.cancel = "Cancelled"
Shipped.type = "final"
Cancelled = { type = "final", error = "cancelled" }
"#;

const QUERIES: &[&str] = &[
    "list order --context",
    "list order --where ctx.customer=='ada'",
    "list order --count",
    "history order/saved",
    "history order/unsaved",
    "history order/unpaid",
    "children order/saved",
    "task list parcel",
];

/// Runs a command whose arguments have no spaces, and returns its output.
fn run(cluster: &Cluster, command: &str) -> Value {
    let arguments: Vec<&str> =
        ["--timeout=1m", "-o=json"].into_iter().chain(command.split(' ')).collect();
    let output = cluster.cli(&arguments).unwrap();
    assert!(output.status.success(), "quorate {command}: {output:?}");
    serde_json::from_slice(&output.stdout).unwrap_or_default()
}

fn create_order(cluster: &Cluster, id: &str) {
    let context = r#"{"customer":"ada","skus":["mug","tea"]}"#;
    run(cluster, &format!("create order/{id} --context {context}"));
}

/// Leaves a timer, deferred events, children and tasks pending. The order `saved` is in the files of
/// the store, and the order `unsaved` only in the log.
fn start_work(cluster: &Cluster, dir: &Path) {
    for (name, text) in [("parcel", PARCEL), ("order", ORDER)] {
        let file = dir.join(format!("{name}.toml"));
        std::fs::write(&file, text).unwrap();
        run(cluster, &format!("apply {}", file.display()));
    }
    create_order(cluster, "unpaid");
    for id in ["saved", "unsaved"] {
        create_order(cluster, id);
        run(cluster, &format!("propose order/{id} rate"));
        run(cluster, &format!("propose order/{id} pay --key pay-{id}"));
        if id == "saved" {
            // A backup begins with a checkpoint.
            run(cluster, &format!("backup create --file {}", dir.join("early.backup").display()));
        }
    }
    wait_until("the parcels exist", || {
        run(cluster, "list parcel --count")["states"]["Dispatching"] == 4
    })
    .unwrap();
}

/// Checks that the work of [`start_work`] continues, and that nothing is applied twice.
fn finish_work(cluster: &Cluster) {
    run(cluster, "propose order/unpaid rate");
    run(cluster, "propose order/unpaid pay");
    for id in ["saved", "unsaved"] {
        // Without the remembered key, a second payment would be rejected.
        run(cluster, &format!("propose order/{id} pay --key pay-{id}"));
    }
    run(cluster, "task run parcel/dispatch --max-tasks 6 -- true");
    for id in ["saved", "unsaved", "unpaid"] {
        run(cluster, &format!("wait order/{id} --state Rated --max-wait 1m"));
    }
}

fn responses(cluster: &Cluster) -> Value {
    QUERIES.iter().map(|query| (*query, run(cluster, query))).collect()
}

/// Asserts that `new` has all that `old` has. A newer release may add fields.
fn assert_includes(new: &Value, old: &Value, path: &str) {
    match (new, old) {
        (Value::Object(_), Value::Object(old)) => {
            // The position tells how far the log was when the query ran.
            for (name, old) in old.iter().filter(|(name, _)| *name != "position") {
                assert_includes(&new[name], old, &format!("{path}/{name}"));
            }
        }
        (Value::Array(new), Value::Array(old)) if new.len() == old.len() => {
            for (index, (new, old)) in new.iter().zip(old).enumerate() {
                assert_includes(new, old, &format!("{path}/{index}"));
            }
        }
        _ => assert_eq!(new, old, "{path}"),
    }
}

fn single_node(data_dir: &Path, env: Vec<(String, String)>) -> Cluster {
    let data_dirs = BTreeMap::from([(0, data_dir.to_owned())]);
    Cluster::start_with(ClusterOptions { size: 1, data_dirs, env, ..ClusterOptions::default() })
        .unwrap()
}

fn tar(dir: &Path, mode: &str, files: &[&str]) {
    let mut command = Command::new("tar");
    command.arg(mode).arg(data("release/files.tar.gz")).args(files).current_dir(dir);
    assert!(command.status().unwrap().success());
}

fn record() {
    let dir = tempfile::tempdir().unwrap();
    let archive = dir.path().join("continuous").display().to_string();
    let env = vec![("QUORATE_BACKUP__URL".to_owned(), archive.clone())];
    let mut cluster = single_node(&dir.path().join("node"), env);
    start_work(&cluster, dir.path());
    let responses = serde_json::to_string_pretty(&responses(&cluster)).unwrap();
    let applied = run(&cluster, "cluster status")["members"][0]["applied"].to_string();
    wait_until("the continuous backup is complete", || {
        let restored = tempfile::tempdir().unwrap();
        let restored = restored.path().to_str().unwrap();
        let restore = ["backup", "restore", &archive, "--to", &applied, "--data-dir", restored];
        cli("", &restore).unwrap().status.success()
    })
    .unwrap();
    cluster.kill(0).unwrap();

    // From a copy, so that the node's last entries stay unsaved.
    let copied = Command::new("cp").args(["-R", "node", "copy"]).current_dir(&dir).status();
    assert!(copied.unwrap().success());
    let copy = single_node(&dir.path().join("copy"), Vec::new());
    run(&copy, &format!("backup create --file {}", dir.path().join("file.backup").display()));

    std::fs::create_dir_all(data("release")).unwrap();
    std::fs::write(data("release/responses.json"), responses + "\n").unwrap();
    tar(dir.path(), "-czf", &["node", "file.backup", "continuous"]);
}

/// Unpacks the files of the release into a new directory.
fn released_files() -> tempfile::TempDir {
    static RECORDING: Once = Once::new();
    if std::env::var_os("E2E_RECORD_RELEASE").is_some() {
        RECORDING.call_once(record);
    }
    let dir = tempfile::tempdir().unwrap();
    tar(dir.path(), "-xzf", &[]);
    dir
}

fn assert_continues(data_dir: &Path, env: Vec<(String, String)>) {
    let cluster = single_node(data_dir, env);
    let recorded = std::fs::read(data("release/responses.json")).unwrap();
    assert_includes(&responses(&cluster), &serde_json::from_slice(&recorded).unwrap(), "");
    run(&cluster, "cluster resume");
    finish_work(&cluster);
}

#[test]
fn a_node_continues_with_the_recorded_data_directory() {
    assert_continues(&released_files().path().join("node"), Vec::new());
}

#[test]
fn the_recorded_backups_can_be_restored() {
    for backup in ["file.backup", "continuous"] {
        let dir = released_files();
        let [backup, restored] = [backup, "restored"].map(|name| dir.path().join(name));
        let [backup, data_dir] = [&backup, &restored].map(|path| path.to_str().unwrap());
        let output = cli("", &["backup", "restore", backup, "--data-dir", data_dir]).unwrap();
        assert!(output.status.success(), "{output:?}");
        // A restore creates a new cluster, with a token of its own.
        let settings = std::fs::read_to_string(restored.join("recovered.toml")).unwrap();
        let settings: toml::Table = settings.parse().unwrap();
        let token = settings["cluster"]["token"].as_str().unwrap().to_owned();
        assert_continues(&restored, vec![("QUORATE_CLUSTER__TOKEN".to_owned(), token)]);
    }
}

/// This is an upgrade only if `E2E_PREVIOUS_QUORATE` names another binary to start with, as it does
/// in the GitHub workflow.
#[tokio::test(flavor = "multi_thread")]
async fn a_rolling_restart_fails_no_request_and_keeps_pending_work() {
    let binary = std::env::var_os("E2E_PREVIOUS_QUORATE").map(Into::into);
    let mut cluster =
        Cluster::start_with(ClusterOptions { binary, ..ClusterOptions::default() }).unwrap();
    let dir = tempfile::tempdir().unwrap();
    start_work(&cluster, dir.path());
    let before = responses(&cluster);
    let load = Load::start(&cluster).await;
    for node in 0..cluster.size() {
        cluster.upgrade(node).unwrap();
        // The new binary leads, and the old ones must apply what it writes.
        run(&cluster, &format!("cluster transfer {}", node + 1));
        run(&cluster, &format!("create lifecycle/{node}"));
        for reader in 0..cluster.size() {
            let output = cli(&cluster.endpoint(reader), &["get", &format!("lifecycle/{node}")]);
            assert!(output.as_ref().unwrap().status.success(), "{output:?}");
        }
        assert_includes(&responses(&cluster), &before, "");
        load.progress().await;
    }
    assert_eq!(load.failures(), 0, "requests failed after all retries");
    load.verify(&cluster).await;
    finish_work(&cluster);
}
