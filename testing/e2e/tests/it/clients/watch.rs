//! A watch misses no change: not at its start, not after a list, and not when its node goes away.

use std::io::Write;
use std::sync::{Arc, Mutex};

use quorate_e2e::{Cluster, wait_until};
use serde_json::{Value, json};

use super::harness::driver::{Driver, each};
use super::harness::proxy;
use super::harness::queue::{LONG_LEASE, Queue};
use super::harness::server::Server;

for_all_clients!(
    a_watch_is_connected_when_the_call_returns,
    list_and_watch_leaves_no_gap,
    a_watch_leaves_a_removed_node_and_reports_an_outage,
);

fn a_watch_is_connected_when_the_call_returns(clients: &[&'static str]) {
    let cluster = Cluster::start(1).unwrap();
    each(clients, |client| {
        let queue = Queue::new(client, &cluster.endpoints(), LONG_LEASE);
        let refused = queue.client.call("watch", json!({ "machine": "typo" }));
        assert_eq!(refused.unwrap_err()["code"], "machine_not_found");
        queue.create(0);
        queue.client.call("watch", json!({ "machine": queue.machine })).unwrap();
        queue.create(1);
        assert_eq!(next_ids(&queue.client, 1), ["1"]);
        let next = queue.client.begin("next", json!({ "count": 1 }));
        assert_eq!(queue.client.cancel(next), Err(json!({ "cancelled": true })));
    });
}

/// A proxy creates an instance after each page has been read, and before the client gets it.
fn list_and_watch_leaves_no_gap(clients: &[&'static str]) {
    /// More than the largest page.
    const JOBS: usize = 1_001;
    let cluster = Cluster::start(1).unwrap();
    each(clients, |client| {
        let queue = Queue::new(client, &cluster.endpoints(), LONG_LEASE);
        queue.create_all(0..JOBS);
        let Queue { machine, client, observer } = queue;
        let added = Arc::new(Mutex::new(Vec::new()));
        let node = cluster.api(0).to_owned();
        let shared = Arc::clone(&added);
        let name = machine.clone();
        let proxy = Server::start(move |request, stream| {
            if !request.path().ends_with("/instances") {
                return proxy::pass(&node, request, stream);
            }
            let page = proxy::fetch(&node, request)?;
            let mut added = shared.lock().unwrap();
            // This id sorts first, so no later page has it.
            let id = format!("-{}", added.len());
            observer.call("create", json!({ "machine": name, "id": id })).unwrap();
            added.push(id);
            stream.write_all(page.as_bytes())
        });
        client.connect(json!({ "endpoints": proxy.address }));
        let listed = ids(&client.call("list_and_watch", json!({ "machine": machine })).unwrap());
        assert!((0..JOBS).all(|id| listed.contains(&id.to_string())), "{listed:?}");
        let mut added = added.lock().unwrap().clone();
        // If the client has retried the first page, that page has the instance of the first attempt.
        added.retain(|id| !listed.contains(id));
        assert!(added.len() > 1, "the list has only one page");
        assert_eq!(next_ids(&client, added.len()), added);
    });
}

fn a_watch_leaves_a_removed_node_and_reports_an_outage(clients: &[&'static str]) {
    let mut cluster = Cluster::start(3).unwrap();
    let endpoints = cluster.endpoints();
    let filter = json!({ "machine": "lifecycle" });
    // The watch starts at the first endpoint.
    let drivers = each(clients, |client| {
        let driver = Driver::connected(client, &endpoints);
        driver.call("watch", filter.clone()).unwrap();
        driver
    });
    cluster.remove(0).unwrap();
    drivers[0].call("create", json!({ "machine": "lifecycle", "id": "later" })).unwrap();
    each(&drivers, |driver| {
        assert_eq!(next_ids(driver, 1), ["later"]);
        driver.call("connect", json!({ "endpoints": endpoints, "timeout_ms": 1_000 })).unwrap();
        wait_until("the watch starts", || driver.call("watch", filter.clone()).is_ok()).unwrap();
    });
    (0..3).for_each(|node| cluster.kill(node).unwrap());
    each(&drivers, |driver| {
        let error = driver.call("next", json!({ "count": 1 })).unwrap_err();
        assert!(error["code"] == "no_response" && error["applied"] == "no", "{error}");
    });
}

#[track_caller]
fn next_ids(driver: &Driver, count: usize) -> Vec<String> {
    ids(&driver.call("next", json!({ "count": count })).unwrap())
}

fn ids(items: &Value) -> Vec<String> {
    items.as_array().unwrap().iter().map(|item| item["id"].as_str().unwrap().to_owned()).collect()
}
