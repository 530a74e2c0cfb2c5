//! Reads of a store that fails or is slow.

use std::io;

use quorate_machine::{Limits, Registry};
use quorate_store::{MemoryStore, Reader, Slice, Store};

use crate::query;
use crate::tests::support::Cluster;

#[tokio::test]
async fn a_read_that_the_store_fails_gets_503_and_the_node_keeps_running() {
    let instance = "/v1/machines/lifecycle/instances/unknown";
    for path in [instance, &format!("{instance}/history"), "/v1/machines/lifecycle/instances"] {
        let (cluster, store) = with_saved_instances().await;
        store.fail_reads(Some(io::ErrorKind::Other));
        let (status, body) =
            cluster.send("GET", path, &[("authorization", "Bearer ann")], "").await;
        assert!(status == 503 && body.contains("cannot read the data"), "{path}: {status} {body}");
        store.fail_reads(None);
        let (status, body) =
            cluster.send("GET", path, &[("authorization", "Bearer ann")], "").await;
        assert!(status == 200 || status == 404, "{path}: {status} {body}");
    }
}

/// Returns a server whose store holds the instances `a` to `c`, with a block for each event. The
/// principal `ann` is an operator.
async fn with_saved_instances() -> (Cluster, MemoryStore) {
    let store = MemoryStore::new();
    let shared = store.clone();
    let limits = || Limits { event_block_bytes: 1, ..Limits::default() };
    let cluster = Cluster::new(1)
        .configure(|config| config.limits.memory = Some(0))
        .registry(move || Registry::with_store(shared.clone(), 0, limits()))
        .start()
        .await;
    cluster.add_principal("ann", "operator").await;
    for id in ["a", "b", "c"] {
        cluster.create("lifecycle", id).await;
    }
    // A checkpoint runs to its end before the next command is applied.
    cluster.add_principal("bob", "reader").await;
    (cluster, store)
}

/// Returns the first key that starts with `first_byte`: 3 for instances, and 16 for events.
fn first_key(store: &MemoryStore, first_byte: u8) -> Slice {
    store.range(&[first_byte], &[first_byte + 1]).next().unwrap().unwrap().0
}

#[tokio::test]
async fn a_broken_invariant_fails_its_query_and_is_not_reported_as_damage() {
    let (cluster, store) = with_saved_instances().await;
    let garbage = Some(Slice::from([0xff; 3]));
    store.commit(&mut [(first_key(&store, 3), garbage)].into_iter()).unwrap();
    for (id, expected) in [("a", 500), ("b", 200)] {
        let path = format!("/v1/machines/lifecycle/instances/{id}");
        let (status, body) =
            cluster.send("GET", &path, &[("authorization", "Bearer ann")], "").await;
        assert_eq!(status, expected, "{body}");
    }
    assert!(!cluster.node().status().store_damaged);
}

#[tokio::test]
async fn a_scrape_that_meets_damage_still_reports_it() {
    let (cluster, store) = with_saved_instances().await;
    let scrape =
        async || cluster.send("GET", "/metrics", &[("authorization", "Bearer ann")], "").await;
    assert!(scrape().await.1.contains("quorate_state_instances{"));
    // The age of a state's oldest instance comes from these keys.
    store.set_damaged_key(Some(first_key(&store, 4)));
    assert!(!scrape().await.1.contains("quorate_state_instances{"), "old values would mislead");
    cluster.node().wait(|status| status.store_damaged).await.unwrap();
    assert!(scrape().await.1.contains("quorate_store_damaged 1"));
}

#[tokio::test]
async fn a_query_that_waits_for_the_disk_delays_no_write() {
    let cluster = Cluster::one().await;
    let node = cluster.node();
    let (unblock, blocked) = std::sync::mpsc::channel();
    let view = query::local_view(node).await.unwrap();
    let (started, has_started) = tokio::sync::oneshot::channel();
    let slow = query::run(None, move || {
        started.send(()).unwrap();
        blocked.recv().unwrap();
        Ok(view.instances())
    });
    let write = async {
        has_started.await.unwrap();
        cluster.create("lifecycle", "a").await;
        unblock.send(()).unwrap();
    };
    assert_eq!(tokio::join!(slow, write).0.unwrap(), 0, "the view is that of the query's start");
}
