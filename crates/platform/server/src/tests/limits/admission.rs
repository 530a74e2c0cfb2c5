//! What a client receives, and what it can make a node hold, depends on its credentials.

use tokio::task::JoinSet;

use crate::tests::support::h2::JSON;
use crate::tests::support::{Cluster, HOUR, INSTANCES, bounded};

/// Threat: an unauthenticated client makes a node buffer large request bodies.
#[tokio::test]
async fn a_request_without_credentials_is_refused_before_its_body_arrives() {
    let secure = Cluster::secure(|config| config.timeouts.body = HOUR).await;
    for token in [None, Some("wrong")] {
        let client = secure.connect(token).await;
        for path in [INSTANCES, "/v1/proposals"] {
            client.open("POST", path, JSON, "{").ends_with("unauthenticated", path).await;
        }
    }
}

/// Threat: an unauthenticated client makes a node buffer large request bodies.
#[tokio::test]
async fn probes_need_no_credentials_and_accept_only_small_requests() {
    let secure = Cluster::secure(|config| config.timeouts.body = HOUR).await;
    let client = secure.connect(None).await;
    assert_eq!(client.get("/livez?exclude=loop").status().await, 200);
    let mut large = client.open("GET", "/livez", "text/plain", vec![0; 8 << 10]);
    large.ends_with("too_large", "a large body").await;
}

/// Regression test: 2,500 connections with 250 streams each made a node hold gigabytes, without any
/// credentials.
///
/// Threat: an unauthenticated client fills a node's memory with the headers of HTTP/2 streams.
#[tokio::test]
async fn anonymous_clients_with_too_many_streams_are_disconnected() {
    let secure = Cluster::secure(|config| config.timeouts.body = HOUR).await;
    let mut anonymous_clients = Vec::new();
    let mut requests = JoinSet::new();
    for _ in 0..8 {
        let anonymous = secure.connect(None).await;
        for _ in 0..200 {
            let mut unfinished = anonymous.open("GET", "/livez", JSON, "{");
            requests.spawn(async move { unfinished.status().await });
        }
        anonymous_clients.push(anonymous);
    }
    // `status` panics if the connection is closed before the response.
    assert!(bounded(requests.join_next()).await.unwrap().is_err());
    assert_eq!(secure.connect(None).await.get("/livez?exclude=loop").status().await, 200);
}

#[tokio::test]
async fn a_watch_shows_only_the_machines_that_the_caller_may_read() {
    let secure = Cluster::secure(|_| ()).await;
    let root = secure.connect(Some("root")).await;
    let token = quorate_machine::Hash::of(&[b"cy"]).to_string();
    let principal =
        serde_json::json!({ "roles": ["reader:door"], "token_sha256": token }).to_string();
    assert_eq!(root.open("PUT", "/v1/principals/cy", JSON, principal).finish().status().await, 200);
    let mut watch = secure.connect(Some("cy")).await.get("/v1/watch");
    assert_eq!(watch.status().await, 200);
    assert_eq!(root.post(INSTANCES, "{}").status().await, 201);
    let door = r#"{"format":1,"machine":"door","version":1,"initial":"A","states":{"A":{"on":{"x":"A"}}}}"#;
    assert_eq!(root.open("PUT", "/v1/machines/door", JSON, door).finish().status().await, 201);
    let events = watch.read_until("door").await;
    assert!(events.contains("door") && !events.contains("lifecycle"), "{events}");
}
