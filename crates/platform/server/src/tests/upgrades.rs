//! What a server does with data that another release has stored.

use std::path::Path;

use quorate::status::Level;
use quorate_api::cluster::BeginUpgrade;
use quorate_machine::{Command, DefineCommand, Format, MAX_FEATURE_LEVEL, parse};
use quorate_raft::baseline::Baseline;
use quorate_wal::{DataDir, NodeRecord, RealDisk};
use serde_json::json;

use crate::tests::support::{Cluster, put_toml};
use crate::{Server, ServerConfig, StartError};

/// A node can run it, but `check` refuses its time zone.
const REFUSED: &str = r#"format = 1
machine = "clock"
version = 1
initial = "On"
states.On.after.tick = { cron = "0 9 * * *", zone = "Moon/Base", target = "Off" }
states.Off.type = "final"
"#;

#[tokio::test]
async fn a_stored_definition_is_never_judged_again() {
    let mut cluster = Cluster::one().await;
    let apply = || put_toml("/v1/machines/clock", REFUSED);
    assert_eq!(cluster.check(apply()).await.1["code"], "invalid_definition");
    let stored = parse(REFUSED, Format::Toml).runnable.unwrap();
    cluster.node().propose(Command::Define(DefineCommand::new([&*stored], false))).await.unwrap();
    cluster.restart().await;

    let (status, applied) = cluster.check(apply()).await;
    assert_eq!((status, applied["warnings"].as_array().map(Vec::len)), (200, Some(1)), "{applied}");
    let (_, list) = cluster.get("/v1/cluster/findings").await;
    let outdated =
        list["findings"].as_array().unwrap().iter().find(|it| it["code"] == "version_outdated");
    assert!(outdated.unwrap()["message"].as_str().unwrap().contains("Moon/Base"), "{list}");

    let second = REFUSED.replace("version = 1", "version = 2");
    assert_eq!(
        cluster.check(put_toml("/v1/machines/clock", &second)).await.1["code"],
        "invalid_definition"
    );
    cluster.define("clock", &second.replace("Moon/Base", "UTC")).await;
    assert!(cluster.get("/v1/cluster").await.1["outdated_versions"].is_null());
    let rollback = json!({ "definitions": [REFUSED], "rollback": true });
    let (_, deployed) = cluster.post("/v1/deployments", &rollback.to_string()).await;
    assert_eq!(deployed["machines"][0]["version"], 3, "{deployed}");
}

/// Leaves one instance that is only in the log, in a directory that claims to have this level.
async fn killed_at_level(directory: &Path, machine: u16) {
    let server = Server::open(directory).await.unwrap();
    server.client().create("lifecycle", json!({})).await.unwrap();
    server.node().shutdown_now().await.unwrap();
    server.shutdown().await;
    let dir = DataDir::open(RealDisk::open(directory).unwrap()).unwrap();
    let record = NodeRecord::read(dir.disk()).unwrap().unwrap();
    record.upgrade(&dir, Baseline::new(Level::supported_with(machine))).unwrap();
}

#[tokio::test]
async fn an_embedded_server_replays_the_log_of_an_earlier_level_only_if_it_is_allowed() {
    let directory = tempfile::tempdir().unwrap();
    killed_at_level(directory.path(), MAX_FEATURE_LEVEL - 1).await;
    let error = Server::open(directory.path()).await.unwrap_err();
    assert!(
        matches!(&error, StartError::Upgrade(text) if text.contains("entries 1 to")),
        "{error}"
    );

    let server = Server::start(ServerConfig::embedded(directory.path())).await.unwrap();
    let request = BeginUpgrade { replay: true, ..BeginUpgrade::default() };
    assert!(server.client().begin_upgrade(&request).await.unwrap().was_waiting);
    assert_eq!(server.client().count("lifecycle").await.unwrap().total, 1);
    server.shutdown().await;
}

#[tokio::test]
async fn the_data_of_a_later_level_is_refused() {
    let directory = tempfile::tempdir().unwrap();
    killed_at_level(directory.path(), MAX_FEATURE_LEVEL + 1).await;
    let error = Server::open(directory.path()).await.unwrap_err().to_string();
    assert!(error.contains(&format!("level {}", MAX_FEATURE_LEVEL + 1)), "{error}");
}
