//! The example machines that have children, with no code but their handlers, while leaders are killed.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate_api::relations::{FanOutItemStatus, FanOutStatus};
use quorate_client::{Client, Task, TaskError, WaitOutcome};
use quorate_e2e::{Cluster, TIMEOUT};
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use super::job_queue::connect;
use crate::workload::random::env_number;

const VIDEO: &str = include_str!("../../../../examples/machines/video.toml");
const CHECKOUT: &str = include_str!("../../../../examples/machines/checkout.toml");
const SHIPMENT: &str = include_str!("../../../../examples/machines/shipment.toml");

/// The name and the input of each task that has started, in order.
type Calls = Arc<Mutex<Vec<(&'static str, Value)>>>;

/// Runs handlers that only record their calls, and fail for the article `fragile`.
fn start_worker(client: &Client, machine: &'static str, tasks: &[&'static str], calls: &Calls) {
    let mut worker = client.worker(machine).concurrency(50);
    for &name in tasks {
        let calls = Arc::clone(calls);
        worker = worker.task(name, move |task: Task| {
            calls.lock().unwrap().push((name, json!(task.input)));
            async move {
                if task.input.get("sku").is_some_and(|sku| sku == "fragile") {
                    return Err(TaskError::permanent("broken", "it broke"));
                }
                Ok(json!({ "id": "charge-1" }))
            }
        });
    }
    tokio::spawn(async move { worker.run().await });
}

async fn final_state(client: &Client, machine: &str, id: &str) -> String {
    let outcome = client.wait(machine, id).max_wait(2 * TIMEOUT).await.unwrap();
    let WaitOutcome::Reached(arrival) = outcome else { panic!("{machine}/{id}: {outcome:?}") };
    arrival.state
}

async fn wait_for_chunks(client: &Client, id: &str, chunks: u64) {
    let has_enough = async || {
        let video = client.get("video", id).await;
        video
            .is_ok_and(|it| it.fan_outs.first().is_some_and(|it| u64::from(it.completed) >= chunks))
    };
    let wait = async {
        while !has_enough().await {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(2 * TIMEOUT, wait).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_saga_ships_each_article_or_undoes_everything() {
    let cluster = Cluster::start(1).unwrap();
    let client = connect(&cluster.endpoints());
    let calls = Calls::default();
    client.apply("shipment", SHIPMENT).await.unwrap();
    client.apply("checkout", CHECKOUT).await.unwrap();
    start_worker(&client, "checkout", &["reserve", "charge", "refund", "release"], &calls);
    start_worker(&client, "shipment", &["dispatch", "recall"], &calls);
    let count = |name| calls.lock().unwrap().iter().filter(|(it, _)| *it == name).count();

    for (id, skus, state) in [("1", ["a", "b"], "Done"), ("2", ["a", "fragile"], "Failed")] {
        let context = json!({ "card": "4242", "cents": 900, "skus": skus });
        client.create("checkout", context).id(id).await.unwrap();
        assert_eq!(final_state(&client, "checkout", id).await, state);
    }
    assert_eq!([count("charge"), count("refund"), count("release")], [2, 1, 1]);
    let children = client.children("checkout", "2").all().await.unwrap();
    assert_eq!(children[1].error.as_ref().unwrap().code, "undeliverable");
}

/// Set `E2E_CHUNKS` for another size.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a long run under load"]
async fn a_pipeline_finishes_or_is_cancelled_while_leaders_are_killed() {
    let chunks = env_number("E2E_CHUNKS").unwrap_or(10_000);
    let mut cluster = Cluster::start(3).unwrap();
    let client = connect(&cluster.endpoints());
    let calls = Calls::default();
    client.apply("video", VIDEO).await.unwrap();
    start_worker(&client, "video", &["encode", "join", "clean"], &calls);

    for (id, state, last_task) in [("whole", "Ready", "join"), ("half", "Cancelled", "clean")] {
        client.create("video", json!({ "chunks": chunks })).id(id).await.unwrap();
        for sixths in 1..=2 {
            wait_for_chunks(&client, id, chunks * sixths / 6).await;
            let leader = cluster.leader().unwrap();
            cluster.kill(leader).unwrap();
            cluster.start_node(leader).unwrap();
        }
        if id == "half" {
            wait_for_chunks(&client, id, chunks / 2).await;
            client.propose("video", id, "cancel").await.unwrap();
        }
        assert_eq!(final_state(&client, "video", id).await, state);

        let calls = std::mem::take(&mut *calls.lock().unwrap());
        assert_eq!(calls.last().unwrap().0, last_task, "a chunk started after the end");
        let started: BTreeSet<_> =
            calls.iter().filter_map(|(_, it)| it["chunk"].as_u64()).collect();
        let items = client.children("video", id).page_size(1_000).all().await.unwrap();
        let completed = items.iter().filter(|item| item.status == FanOutItemStatus::Completed);
        assert!(completed.clone().all(|item| started.contains(&item.index.into())));
        let fan_out = client.get("video", id).await.unwrap().fan_outs.remove(0);
        assert_eq!((fan_out.status, fan_out.running), (FanOutStatus::Ended, 0));
        assert_eq!(completed.count(), fan_out.completed as usize);
        assert_eq!(u64::from(fan_out.completed) == chunks, id == "whole", "{fan_out:?}");
    }
}
