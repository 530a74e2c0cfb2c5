//! A node that starts from an old copy of its data directory has lost writes that it acknowledged.

use std::process::Command;
use std::time::Duration;

use quorate_api::feed::Position;
use quorate_api::problem::ProblemCode;
use quorate_client::Client;
use quorate_e2e::{Cluster, ClusterOptions, http};

use crate::workload::load::{Load, connect_with_retries};

/// The number of clients; each has its own instance.
const CLIENTS: usize = 8;
/// Enough acknowledged writes to show that the cluster makes progress.
const SOME_WRITES: usize = 50;
/// How long the leader stays down: several election timeouts, so that an unsafe election could
/// happen. A correct cluster passes for any value.
const WITHOUT_LEADER: Duration = Duration::from_secs(3);

/// Restoring an older copy of a data directory must not lose an acknowledged write. Only the leader
/// and one follower store the latest writes. That follower then restarts on an older copy of its
/// data directory, and the leader stops. The follower must not vote: its vote could elect the third
/// node, which lacks those writes.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a long run under load"]
async fn a_rolled_back_data_directory_loses_no_acknowledged_write() {
    let directories = tempfile::tempdir().unwrap();
    let directory = |name: String| directories.path().join(name);
    let data_dirs = (0..3).map(|node| (node, directory(node.to_string()))).collect();
    let mut cluster =
        Cluster::start_with(ClusterOptions { data_dirs, ..ClusterOptions::default() }).unwrap();
    let load = Load::start(&cluster, CLIENTS);
    load.progress(SOME_WRITES).await;
    let leader = cluster.leader().unwrap();
    let (restored, third) = ((leader + 1) % 3, (leader + 2) % 3);

    let data = directory(restored.to_string());
    let copy = directory("copy".to_owned());
    cluster.kill(restored).unwrap();
    let copied = Command::new("cp").arg("-a").args([&data, &copy]).status().unwrap();
    assert!(copied.success(), "the directory is copied");
    cluster.start_node(restored).unwrap();
    cluster.wait_ready(restored).unwrap();
    cluster.kill(third).unwrap();
    load.progress(SOME_WRITES).await;

    cluster.kill(restored).unwrap();
    std::fs::remove_dir_all(&data).unwrap();
    std::fs::rename(&copy, &data).unwrap();
    cluster.start_node(restored).unwrap();
    cluster
        .wait_log(restored, "data directory is an older copy and lacks acknowledged data")
        .unwrap();
    cluster.kill(leader).unwrap();
    cluster.start_node(third).unwrap();
    tokio::time::sleep(WITHOUT_LEADER).await;
    cluster.start_node(leader).unwrap();
    for node in 0..cluster.size() {
        cluster.wait_ready(node).unwrap();
    }
    load.progress(SOME_WRITES).await;
    load.stop().await.verify(&cluster).await;
}

/// After all nodes are restored from cold copies, the cluster id, terms and indexes all repeat. A
/// reader that resumed at a position of the undone history would silently miss events.
#[tokio::test(flavor = "multi_thread")]
async fn a_position_that_cold_copies_of_all_nodes_have_undone_is_refused() {
    let directories = tempfile::tempdir().unwrap();
    let data = |node: usize| directories.path().join(node.to_string());
    let copy = |node: usize| directories.path().join(format!("copy-{node}"));
    let data_dirs = (0..3).map(|node| (node, data(node))).collect();
    let mut cluster =
        Cluster::start_with(ClusterOptions { data_dirs, ..ClusterOptions::default() }).unwrap();
    let client = connect_with_retries(&cluster.endpoints());
    let mut restart_all = |while_stopped: &dyn Fn(usize)| {
        (0..3).for_each(|node| cluster.kill(node).unwrap());
        (0..3).for_each(while_stopped);
        (0..3).for_each(|node| cluster.start_node(node).unwrap());
        (0..3).for_each(|node| cluster.wait_ready(node).unwrap());
    };
    let first_event = async |from: Position| {
        let event = async { client.watch_all().from(from).await?.next().await }.await;
        event.map(|event| event.id.unwrap()).map_err(|error| error.problem().unwrap().code)
    };

    let kept = create(&client, "kept").await;
    restart_all(&|node| {
        let copied = Command::new("cp").arg("-a").args([data(node), copy(node)]).status().unwrap();
        assert!(copied.success(), "the directory is copied");
    });
    create(&client, "undone-1").await;
    let undone = create(&client, "undone-2").await;
    restart_all(&|node| {
        std::fs::remove_dir_all(data(node)).unwrap();
        std::fs::rename(copy(node), data(node)).unwrap();
    });

    assert_eq!(first_event(undone).await, Err(ProblemCode::Compacted), "beyond the new end");
    let mut count = 0;
    while create(&client, &format!("new-{count}")).await.log.index <= undone.log.index + 1 {
        count += 1;
    }
    assert_eq!(first_event(undone).await, Err(ProblemCode::Compacted), "within the new history");
    assert_eq!(first_event(kept).await, Ok("new-0".to_owned()));
}

/// A node that is behind does not know the newest positions either, but must not refuse them.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_is_behind_accepts_a_position_that_it_has_not_reached() {
    let mut cluster = Cluster::start(3).unwrap();
    let client = connect_with_retries(&cluster.endpoints());
    create(&client, "seen").await;
    cluster.kill(0).unwrap();
    let position = create(&client, "missed").await;
    create(&client, "next").await;
    // Alone, the node serves requests but cannot catch up.
    (1..3).for_each(|node| cluster.kill(node).unwrap());
    cluster.start_node(0).unwrap();
    quorate_e2e::wait_until("the node listens", || http::is_ok(cluster.api(0), "/livez")).unwrap();
    let response = http::get(cluster.api(0), &format!("/v1/watch?from={position}")).unwrap();
    assert_eq!(http::status(&response), Some(503), "{response}");
    (1..3).for_each(|node| cluster.start_node(node).unwrap());
    cluster.wait_ready(0).unwrap();
    let watch = connect_with_retries(&cluster.endpoint(0)).watch_all().from(position);
    assert_eq!(watch.await.unwrap().next().await.unwrap().id.unwrap(), "next");
}

/// Creates an instance, and returns the position of that event.
async fn create(client: &Client, id: &str) -> Position {
    client.create("lifecycle", ()).id(id).await.unwrap();
    client.count("lifecycle").await.unwrap().position.unwrap()
}
