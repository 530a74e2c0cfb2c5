//! Restarts and upgrades keep the pending work, and a rolling one fails no request.

use std::path::Path;
use std::process::Command;

use quorate_e2e::dev::Dev;
use quorate_e2e::{Cluster, ClusterOptions, cli, data, http, quorate, wait_until};
use serde_json::Value;

use super::releases::differences;
use crate::workload::load::Load;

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
    for name in ["parcel", "order"] {
        let file = data(&format!("releases/0.2.0/machines/{name}.toml"));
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

/// Stops all nodes, and starts them with the binary under test.
fn restart_all(cluster: &mut Cluster) {
    (0..cluster.size()).for_each(|node| cluster.stop(node).unwrap());
    (0..cluster.size()).for_each(|node| cluster.upgrade(node).unwrap());
    (0..cluster.size()).for_each(|node| cluster.wait_ready(node).unwrap());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rolling_restart_fails_no_request_and_keeps_pending_work() {
    let mut cluster = Cluster::start(3).unwrap();
    start_work(&cluster, tempfile::tempdir().unwrap().path());
    let before = responses(&cluster);
    let load = Load::start(&cluster).await;
    for node in 0..cluster.size() {
        cluster.stop(node).unwrap();
        cluster.start_node(node).unwrap();
        cluster.wait_ready(node).unwrap();
        run(&cluster, &format!("cluster transfer {}", node + 1));
        assert_eq!(differences(&responses(&cluster), &before, ""), Vec::<String>::new());
        load.progress().await;
    }
    assert_eq!(load.failures(), 0, "requests failed after all retries");
    load.verify(&cluster).await;
    finish_work(&cluster);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_quiesced_cluster_has_one_checkpoint_and_holds_writes_back() {
    let mut cluster = Cluster::start(3).unwrap();
    let load = Load::start(&cluster).await;
    for ends_by_restart in [false, true] {
        let index = run(&cluster, "cluster quiesce")["index"].as_u64();
        let write = cluster.cli(&["create", "lifecycle/held", "--timeout=1s"]).unwrap();
        assert!(String::from_utf8_lossy(&write.stderr).contains("cluster resume"), "{write:?}");
        for member in run(&cluster, "cluster status")["members"].as_array().unwrap() {
            assert!(member["snapshot"].as_u64() >= index && member["upgrade"].is_string());
            assert_eq!(member["snapshot"], member["last"]);
        }
        if ends_by_restart {
            restart_all(&mut cluster);
        } else {
            assert_eq!(run(&cluster, "cluster resume")["was_paused"], true);
        }
        load.progress().await;
    }
    load.verify(&cluster).await;
}

/// The last release has a lower feature level.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the binary of the last release in E2E_PREVIOUS_QUORATE"]
async fn a_rolling_upgrade_from_the_last_release_stalls_and_a_full_stop_completes_it() {
    let binary = Some(std::env::var_os("E2E_PREVIOUS_QUORATE").unwrap().into());
    let mut cluster =
        Cluster::start_with(ClusterOptions { binary, ..ClusterOptions::default() }).unwrap();
    start_work(&cluster, tempfile::tempdir().unwrap().path());
    let before = responses(&cluster);
    let load = Load::start(&cluster).await;
    cluster.stop(0).unwrap();
    cluster.upgrade(0).unwrap();
    cluster.wait_log(0, "cannot share a cluster with the one on node 2,3").unwrap();
    assert!(!http::is_ok(cluster.api(0), "/readyz"));
    load.progress().await;
    cluster.stop(0).unwrap();
    cluster.downgrade(0).unwrap();
    cluster.wait_ready(0).unwrap();
    assert_eq!(load.failures(), 0, "requests failed after all retries");
    load.verify(&cluster).await;

    restart_all(&mut cluster);
    assert_eq!(differences(&responses(&cluster), &before, ""), Vec::<String>::new());
    finish_work(&cluster);
}

#[test]
#[ignore = "needs the binary of the last release in E2E_PREVIOUS_QUORATE"]
fn dev_starts_on_a_directory_of_the_last_release_even_after_a_kill() {
    let dir = tempfile::tempdir().unwrap();
    let previous = std::env::var_os("E2E_PREVIOUS_QUORATE").unwrap();
    let dev = Dev::spawn(Command::new(previous).arg("dev"), dir.path()).unwrap();
    assert!(cli(&dev.endpoints, &["create", "lifecycle/a"]).unwrap().status.success());
    drop(dev);
    let dev = Dev::spawn(Command::new(quorate().unwrap()).arg("dev"), dir.path()).unwrap();
    assert!(cli(&dev.endpoints, &["propose", "lifecycle/a", "start"]).unwrap().status.success());
}
