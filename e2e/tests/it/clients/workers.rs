//! Workers: results, leases, heartbeats and shutdown. The clients of a test share one node.

use std::time::Instant;

use quorate_e2e::fault::process::{pause, signal};
use quorate_e2e::{Cluster, TIMEOUT, http, wait_until};
use serde_json::{Value, json};

use super::harness::driver::each;
use super::harness::queue::{LONG_LEASE, Queue, SHORT_LEASE};

for_all_clients!(
    errors_fail_the_job_or_end_the_worker,
    a_lost_lease_cancels_the_handler,
    a_lease_ends_while_the_node_is_unreachable,
    heartbeats_keep_a_long_job,
    a_result_outlasts_an_outage,
    a_stopping_worker_finishes_or_releases_its_jobs,
);

fn errors_fail_the_job_or_end_the_worker(clients: &[&'static str]) {
    let cluster = Cluster::start(1).unwrap();
    each(clients, |client| {
        let queue = Queue::new(client, &cluster.endpoints(), SHORT_LEASE);
        queue.create(0);
        for argument in ["machine", "state", "start", "done", "error", "release"] {
            let ended = queue.client.finish(queue.work("return", &json!({ argument: "typo" })));
            assert!(ended.is_err(), "a misspelt `{argument}` is accepted");
        }
        assert_eq!(queue.events("0"), [""; 0]);

        // The payload of `give_up` has no field `error`.
        for (event, message) in [("fail", json!("boom")), ("give_up", Value::Null)] {
            queue.stop_at(queue.work("raise", &json!({ "error": event })), 1, "Failed");
            let history = &queue.histories()["0"];
            let last = history.last().unwrap();
            assert_eq!((&last["event"], &last["data"]["error"]), (&json!(event), &message));
            queue.interfere("0", "unpark");
        }

        let worker = queue.work("return", &json!({}));
        wait_until("the job is done", || queue.count("Done") == 1).unwrap();
        let machine = format!("/v1/machines/{}", queue.machine);
        for path in [format!("{machine}/instances/0?force=true&reason=test"), machine] {
            let response = http::request(cluster.api(0), "DELETE", &path, &[], "").unwrap();
            assert_eq!(http::status(&response), Some(200), "{response}");
        }
        assert_eq!(queue.client.finish(worker).unwrap_err()["code"], "machine_not_found");
    });
}

fn a_lost_lease_cancels_the_handler(clients: &[&'static str]) {
    let cluster = Cluster::start(1).unwrap();
    each(clients, |client| {
        let queue = Queue::new(client, &cluster.endpoints(), SHORT_LEASE);
        queue.create(0);
        let worker = queue.work("hold", &json!({}));
        queue.client.wait_event("started", "0");
        queue.interfere("0", "park");
        wait_cancelled(&queue);
        queue.stop(worker);
        assert_no_result(&queue, "0");
        queue.interfere("0", "unpark");
        queue.drain(1);
    });
}

/// No response tells the worker that its lease has ended, so it must use its own clock.
fn a_lease_ends_while_the_node_is_unreachable(clients: &[&'static str]) {
    let cluster = Cluster::start(1).unwrap();
    let queues = each(clients, |client| Queue::new(client, &cluster.endpoints(), SHORT_LEASE));
    let workers = each(&queues, |queue| {
        queue.create(0);
        let worker = queue.work("hold", &json!({ "grace_ms": 0 }));
        queue.client.wait_event("started", "0");
        worker
    });
    pause(cluster.pid(0).unwrap()).unwrap();
    each(&queues, wait_cancelled);
    signal(cluster.pid(0).unwrap(), "CONT").unwrap();
    for (queue, worker) in queues.iter().zip(workers) {
        queue.stop(worker);
    }
    each(&queues, |queue| {
        assert_no_result(queue, "0");
        queue.drain(1);
    });
}

/// The heartbeats also go on during the grace period.
fn heartbeats_keep_a_long_job(clients: &[&'static str]) {
    let cluster = Cluster::start(1).unwrap();
    each(clients, |client| {
        let queue = Queue::new(client, &cluster.endpoints(), SHORT_LEASE);
        queue.create(0);
        // The time from the last take to the last heartbeat after it, in percent of the lease.
        let kept_percent = || {
            let history = queue.histories().remove("0").unwrap();
            let last = |event: &str| {
                history.iter().rfind(|record| record["event"] == event && record["to"] == "Running")
            };
            let (Some(start), Some(heartbeat)) = (last("start"), last("heartbeat")) else {
                return 0;
            };
            let lease_ms = start["context"]["lease_ms"].as_u64().unwrap();
            time_ms(heartbeat).saturating_sub(time_ms(start)) * 100 / lease_ms
        };
        let begin = Instant::now();
        // A slow host can lose the lease in spite of the heartbeats.
        while queue.count("Done") == 0 {
            assert!(begin.elapsed() < TIMEOUT, "every lease is lost: {:?}", queue.events("0"));
            let started = queue.client.events("started").len();
            let worker = queue.work("hold", &json!({}));
            let has_ended = || queue.client.has_finished(worker);
            let is_held = || queue.client.events("started").len() > started && kept_percent() > 0;
            wait_until("a heartbeat is committed", || has_ended() || is_held()).unwrap();
            queue.client.call("stop", json!({})).unwrap();
            let is_old = || kept_percent() > 125;
            wait_until("the job has outlived its lease", || has_ended() || is_old()).unwrap();
            queue.client.call("resume", json!({ "id": "0" })).unwrap();
            queue.client.finish(worker).unwrap();
        }
        queue.check(1);
    });
}

fn a_result_outlasts_an_outage(clients: &[&'static str]) {
    let mut cluster = Cluster::start(1).unwrap();
    let endpoints = cluster.endpoints();
    let queues = each(clients, |client| Queue::new(client, &endpoints, LONG_LEASE));
    let workers = each(&queues, |queue| {
        queue.create(0);
        // The calls of this client give up long before the node is back.
        let settings = json!({ "endpoints": endpoints, "timeout_ms": 5_000 });
        queue.client.call("connect", settings).unwrap();
        let worker = queue.work("hold", &json!({}));
        queue.client.wait_event("started", "0");
        worker
    });
    cluster.kill(0).unwrap();
    each(&queues, |queue| {
        queue.client.call("resume", json!({ "id": "0" })).unwrap();
        queue.client.wait_event("finished", "0");
        let read = queue.client.call("get", json!({ "machine": queue.machine, "id": "0" }));
        assert_eq!(read.unwrap_err()["applied"], "no");
    });
    cluster.start_node(0).unwrap();
    for (queue, worker) in queues.iter().zip(workers) {
        queue.stop_at(worker, 1, "Done");
        assert_eq!(queue.events("0"), ["start", "finish"]);
        queue.check(1);
    }
}

fn a_stopping_worker_finishes_or_releases_its_jobs(clients: &[&'static str]) {
    let cluster = Cluster::start(1).unwrap();
    each(clients, |client| {
        let queue = Queue::new(client, &cluster.endpoints(), LONG_LEASE);
        (0..3).for_each(|id| queue.create(id));
        let worker = queue.work("hold", &json!({ "concurrency": 2 }));
        queue.client.wait_event("started", "0");
        queue.client.wait_event("started", "1");
        queue.client.call("stop", json!({})).unwrap();
        queue.client.call("resume", json!({ "id": "0" })).unwrap();
        wait_until("the first job is done", || queue.count("Done") == 1).unwrap();
        assert!(!queue.client.has_finished(worker), "`run` returns before its handlers");
        queue.client.call("resume", json!({ "id": "1" })).unwrap();
        queue.client.finish(worker).unwrap();
        assert_eq!(queue.events("1"), ["start", "finish"]);
        assert_eq!(queue.events("2"), [""; 0], "neither a full nor a stopping worker takes a job");

        let worker = queue.work("hold", &json!({ "grace_ms": 100 }));
        queue.client.wait_event("started", "2");
        queue.stop(worker);
        queue.client.wait_event("cancelled", "2");
        assert_eq!(queue.events("2"), ["start", "release"]);
        queue.drain(3);
    });
}

fn time_ms(record: &Value) -> u64 {
    record["time_ms"].as_u64().unwrap()
}

/// Waits until every handler that has started is cancelled.
fn wait_cancelled(queue: &Queue) {
    let count = |event| queue.client.events(event).len();
    wait_until("the handler is cancelled", || count("cancelled") == count("started")).unwrap();
}

/// Asserts that the worker has not even tried to report on a cancelled handler.
#[track_caller]
fn assert_no_result(queue: &Queue, id: &str) {
    let events = queue.events(id);
    let is_result = |event: &String| event.starts_with("finish") || event.starts_with("fail");
    assert!(!events.iter().any(is_result), "{events:?}");
}
