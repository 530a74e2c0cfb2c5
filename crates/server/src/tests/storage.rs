//! Reads of a store that fails or is slow.

use std::io;

use quorate_machine::{Command, Limits, Registry};
use quorate_store::MemoryStore;

use super::TestServer;
use crate::query;

#[tokio::test]
async fn a_read_that_the_store_fails_gets_503_and_stops_the_node() {
    let instance = "/v1/machines/lifecycle/instances/unknown";
    for path in [instance, &format!("{instance}/history"), "/v1/machines/lifecycle/instances"] {
        let store = MemoryStore::new();
        let server =
            TestServer::with_registry(Registry::with_store(store.clone(), 0, Limits::default()))
                .await;
        server.add_principal("ann", "reader").await;
        let create = Command::Create { machine: "lifecycle".into(), id: "a".into(), context: None };
        server.service.node.propose(create).await.unwrap();
        store.fail_reads(Some(io::ErrorKind::Other));
        let (status, body) = server.send("GET", path, &[("authorization", "Bearer ann")], "").await;
        assert!(status == 503 && body.contains("cannot read its data"), "{path}: {status} {body}");
        assert!(server.service.node.stopped().await.is_err());
    }
}

#[tokio::test]
async fn a_query_that_waits_for_the_disk_delays_no_write() {
    let server = TestServer::start(&[]).await;
    let (node, (unblock, blocked)) = (&server.service.node, std::sync::mpsc::channel());
    let (view, (started, has_started)) =
        (query::local_view(node).await.unwrap(), tokio::sync::oneshot::channel());
    let slow = query::run(node, None, move || {
        started.send(()).unwrap();
        blocked.recv().unwrap();
        Ok(view.instances())
    });
    let write = async {
        has_started.await.unwrap();
        let create = Command::Create { machine: "lifecycle".into(), id: "a".into(), context: None };
        node.propose(create).await.unwrap();
        unblock.send(()).unwrap();
    };
    assert_eq!(tokio::join!(slow, write).0.unwrap(), 0, "the view is that of the query's start");
}
