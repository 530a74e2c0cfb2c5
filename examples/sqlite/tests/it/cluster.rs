//! Snapshots, backups and damage, with real nodes in this process.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use quorate::error::BackupError;
use quorate::recovery::{RestoreOptions, Survey, restore};
use quorate::testing::TestCluster;
use quorate::{BoxError, Index, Node, NodeError, NodeId, NodeStatus};
use sqlite::Bank;

use crate::deposit;

const FIRST: NodeId = NodeId::new(1);
const VICTIM: NodeId = NodeId::new(3);
/// The size of SQLite's pages. The schema is on the first, and the node's record on the second.
const PAGE_BYTES: usize = 4096;

/// Starts three nodes whose logs no longer have the deposit of 7 cents to `ada`.
async fn compacted_cluster() -> Result<TestCluster<Bank>, BoxError> {
    let mut cluster = TestCluster::new(3, Bank::default)?;
    let config = cluster.config_mut();
    config.max_command_bytes = 16 << 10;
    config.segment_bytes = 128 << 10;
    config.min_snapshot_log_bytes = 16 << 10;
    let nodes = cluster.start_all().await?;
    nodes[0].propose(deposit("ada", 7)).await?;
    for _ in 0..1_000 {
        nodes[0].propose(deposit(&"x".repeat(10_000), 1)).await?;
        if nodes.iter().all(|node| node.status().base_index > Index(0)) {
            return Ok(cluster);
        }
    }
    Err("the commits have not shortened the logs".into())
}

async fn wait(
    node: &Node<Bank>,
    condition: impl Fn(&NodeStatus) -> bool,
) -> Result<NodeStatus, BoxError> {
    Ok(tokio::time::timeout(Duration::from_secs(60), node.wait(condition)).await??)
}

async fn balance(node: &Node<Bank>) -> Result<i64, BoxError> {
    wait(node, |status| !status.snapshot_lost).await?;
    Ok(node.read(|bank| bank.balance("ada")).await?)
}

fn database(cluster: &TestCluster<Bank>) -> Result<PathBuf, BoxError> {
    let entries = fs::read_dir(cluster.data_dir(VICTIM).join("state"))?;
    let entries = entries.collect::<Result<Vec<_>, _>>()?;
    assert_eq!(entries.len(), 1, "the databases that were replaced are gone");
    Ok(entries[0].path().join("bank.sqlite"))
}

/// Overwrites the victim's database from `offset` on, and restarts that node with no command to replay.
async fn damage(cluster: &mut TestCluster<Bank>, offset: usize) -> Result<Node<Bank>, BoxError> {
    drop(cluster.node(VICTIM).backup().await?);
    cluster.stop_node(VICTIM).await?;
    let path = database(cluster)?;
    let mut bytes = fs::read(&path)?;
    bytes[offset..].fill(0xff);
    fs::write(path, bytes)?;
    Ok(cluster.start_node(VICTIM).await?)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_database_that_does_not_open_is_replaced_from_a_peer() -> Result<(), BoxError> {
    let mut cluster = compacted_cluster().await?;
    let before = database(&cluster)?;
    assert_eq!(balance(&damage(&mut cluster, 0).await?).await?, 7);
    assert_ne!(database(&cluster)?, before);
    assert_eq!(balance(&cluster.restart_node(VICTIM).await?).await?, 7);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn damage_fails_a_snapshot_stops_apply_and_is_repaired_at_the_next_start()
-> Result<(), BoxError> {
    let mut cluster = compacted_cluster().await?;
    let node = damage(&mut cluster, 2 * PAGE_BYTES).await?;
    assert!(matches!(node.backup().await, Err(BackupError::StorageDamaged)));
    wait(&node, |status| status.store_damaged).await?;

    cluster.node(FIRST).propose(deposit("ada", 1)).await?;
    let stopped = tokio::time::timeout(Duration::from_secs(60), node.stopped()).await?;
    assert!(matches!(stopped, Err(NodeError::Storage(_))), "{stopped:?}");
    assert!(cluster.stop_node(VICTIM).await.is_err());

    let node = cluster.start_node(VICTIM).await?;
    assert_eq!(balance(&node).await?, 8);
    wait(&node, |status| !status.store_damaged).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_has_the_commands_that_were_not_committed_yet() -> Result<(), BoxError> {
    let cluster = TestCluster::start(3, Bank::default).await?;
    cluster.node(FIRST).propose(deposit("ada", 7)).await?;
    let backup = cluster.node(VICTIM).backup().await?;
    assert!(matches!(cluster.node(VICTIM).backup().await, Err(BackupError::InProgress)));
    cluster.node(VICTIM).propose(deposit("ada", 1)).await?;

    let dir = tempfile::tempdir()?;
    let file = dir.path().join("backup");
    let data_dir = dir.path().join("new");
    fs::write(&file, backup.collect::<Result<Vec<_>, _>>()?.concat())?;
    let new = restore(file, &data_dir, &RestoreOptions::default())?;
    let builder = Node::builder(data_dir).id(new.node).cluster_token(new.token);
    let node = builder.config(cluster.config().clone()).start(Bank::default()).await?;
    assert_eq!(balance(&node).await?, 7);
    Ok(node.stop().await?)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_verification_finds_a_row_that_was_changed_by_hand() -> Result<(), BoxError> {
    async fn hashes(cluster: &TestCluster<Bank>) -> Result<Vec<u64>, BoxError> {
        let index = cluster.node(FIRST).verify_storage().await?;
        let hash = |status: &NodeStatus| {
            status.storage.verification.as_ref().filter(|it| it.index == index)?.hash
        };
        let mut hashes = Vec::new();
        for node in cluster.nodes() {
            hashes.extend(hash(&wait(&node, |status| hash(status).is_some()).await?));
        }
        Ok(hashes)
    }

    let mut cluster = TestCluster::start(3, Bank::default).await?;
    cluster.node(FIRST).propose(deposit("ada", 7)).await?;
    let before = hashes(&cluster).await?;
    assert_eq!(before, [before[0]; 3]);

    cluster.stop_node(VICTIM).await?;
    rusqlite::Connection::open(database(&cluster)?)?
        .execute("UPDATE accounts SET cents = 9", [])?;
    cluster.start_node(VICTIM).await?;
    let after = hashes(&cluster).await?;
    assert_eq!(after[..2], before[..2]);
    assert_ne!(after[2], before[2]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn damage_that_a_read_or_a_snapshot_has_met_is_repaired_by_a_restart() -> Result<(), BoxError>
{
    let mut cluster = compacted_cluster().await?;
    let node = damage(&mut cluster, 2 * PAGE_BYTES).await?;
    assert!(balance(&node).await.is_err());
    wait(&node, |status| status.store_damaged).await?;
    assert_eq!(balance(&cluster.restart_node(VICTIM).await?).await?, 7);

    let node = damage(&mut cluster, 2 * PAGE_BYTES).await?;
    assert!(node.wait_for(|bank| Some(bank.balance("ada"))).await.is_err());
    wait(&node, |status| status.store_damaged).await?;
    assert_eq!(balance(&cluster.restart_node(VICTIM).await?).await?, 7);

    let node = damage(&mut cluster, 2 * PAGE_BYTES).await?;
    assert!(node.backup().await.is_err());
    wait(&node, |status| status.store_damaged).await?;
    // The commit for this backup must not make the node forget.
    assert!(node.backup().await.is_err());
    assert_eq!(balance(&cluster.restart_node(VICTIM).await?).await?, 7);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_recovery_does_not_choose_a_database_that_waits_for_its_replacement()
-> Result<(), BoxError> {
    let mut cluster = compacted_cluster().await?;
    for id in cluster.ids() {
        cluster.node(id).shutdown_now().await?;
        cluster.stop_node(id).await?;
    }
    fs::remove_dir_all(cluster.data_dir(FIRST).join("state"))?;
    cluster.start_node(FIRST).await?;
    cluster.stop_node(FIRST).await?;

    let verify =
        |directory: &std::path::Path| fs::metadata(directory.join("bank.sqlite")).map(drop);
    let is_usable = |id| Survey::open_verified([cluster.data_dir(id)], 1, verify).best().is_some();
    assert!(!is_usable(FIRST));
    assert!(is_usable(VICTIM));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_does_not_take_the_reserved_space() -> Result<(), BoxError> {
    let mut cluster = TestCluster::new(1, Bank::default)?;
    cluster.config_mut().reserved_bytes = Some(1 << 60);
    let node = cluster.start_all().await?.remove(0);
    wait(&node, |status| status.storage.is_space_low()).await?;
    assert!(matches!(node.backup().await, Err(BackupError::SnapshotFailed)));
    node.propose(deposit("ada", 7)).await?;
    Ok(())
}
