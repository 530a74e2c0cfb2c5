//! A rolling restart, which may also replace the binary, keeps the pending work and fails no request.

use std::path::Path;

use quorate_e2e::{Cluster, ClusterOptions, cli, data, wait_until};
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
        assert_eq!(differences(&responses(&cluster), &before, ""), Vec::<String>::new());
        load.progress().await;
    }
    assert_eq!(load.failures(), 0, "requests failed after all retries");
    load.verify(&cluster).await;
    finish_work(&cluster);
}
