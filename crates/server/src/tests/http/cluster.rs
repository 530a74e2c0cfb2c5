//! Three nodes: each of them accepts proposals and reads, and shows the status of the cluster.

use std::time::Instant;

use serde_json::{Value, json};

use crate::tests::support::{Cluster, DEADLINE, get, post};

const INSTANCES: &str = "/v1/machines/lifecycle/instances";

/// The position of the leader in `cluster.servers`, according to the first server. Waits until
/// there is a leader.
async fn leader(cluster: &Cluster) -> usize {
    let status = cluster.servers[0].node().wait(|status| status.leader.is_some()).await.unwrap();
    usize::try_from(status.leader.unwrap().get()).unwrap() - 1
}

#[tokio::test]
async fn any_node_accepts_proposals_and_reads_acknowledged_writes() {
    let cluster = Cluster::three().await;
    assert_eq!(cluster.post(INSTANCES, r#"{"id":"a"}"#).await.0, 201);
    let steps = ["start", "stop", "reset", "start", "stop", "reset"];
    for (turn, event) in steps.into_iter().enumerate() {
        let body = json!({ "event": event }).to_string();
        let (status, outcome) =
            cluster.check_on(turn % 3, post(&format!("{INSTANCES}/a/proposals"), &body)).await;
        assert_eq!((status, outcome["outcome"].as_str()), (200, Some("committed")), "{outcome}");
        for server in 0..3 {
            let (status, shown) = cluster.check_on(server, get(&format!("{INSTANCES}/a"))).await;
            assert_eq!(
                (status, &shown["state"]),
                (200, &outcome["to"]),
                "a read sees what was acknowledged before it"
            );
            assert_eq!(shown["revision"], outcome["revision"]);
        }
    }
}

#[tokio::test]
async fn a_key_is_known_on_every_node() {
    let cluster = Cluster::three().await;
    let ask = post(INSTANCES, "{}").header("Idempotency-Key", "k");
    let first = cluster.check_on(0, ask.clone()).await;
    assert_eq!(first.0, 201, "{}", first.1);
    for server in 1..3 {
        assert_eq!(cluster.check_on(server, ask.clone()).await, first);
    }
}

#[tokio::test]
async fn a_follower_explains_that_it_asked_the_leader() {
    let cluster = Cluster::three().await;
    cluster.post(INSTANCES, r#"{"id":"a"}"#).await;
    let begin = Instant::now();
    // Retry until the leader stays the same for a whole request.
    let (leader, follower, outcome) = loop {
        let led = leader(&cluster).await;
        let term = cluster.servers[0].node().status().term;
        let follower = (led + 1) % 3;
        let ask = post(&format!("{INSTANCES}/a/proposals?explain=true"), r#"{"to":"Running"}"#);
        let (status, outcome) = cluster.check_on(follower, ask).await;
        if status == 200 && outcome["term"] == term && leader(&cluster).await == led {
            break (led, follower, outcome);
        }
        assert!(begin.elapsed() < DEADLINE, "no leader lasts for a proposal: {outcome}");
        cluster.post(&format!("{INSTANCES}/a/proposals"), r#"{"to":"Stopped"}"#).await;
        cluster.post(&format!("{INSTANCES}/a/proposals"), r#"{"to":"Init"}"#).await;
    };
    let steps = outcome["explain"].as_array().unwrap();
    assert_eq!(
        (&steps[0]["step"], &steps[0]["node"]),
        (&json!("accepted"), &json!(follower + 1)),
        "{outcome}"
    );
    assert_eq!(
        (&steps[1]["step"], &steps[1]["leader"]),
        (&json!("forwarded"), &json!(leader + 1)),
        "{outcome}"
    );
    let acknowledged = steps.iter().filter(|step| step["step"] == "acknowledged").count();
    assert!(acknowledged >= 2, "a quorum of three: {outcome}");
}

#[tokio::test]
async fn the_status_names_every_node_and_each_that_is_down() {
    let mut cluster = Cluster::three().await;
    cluster.post(INSTANCES, r#"{"id":"a"}"#).await;
    let leads = |response: &Value| {
        let members = response["members"].as_array().unwrap().iter();
        members
            .filter(|member| member["role"] == "leader")
            .map(|member| member["id"].clone())
            .collect::<Vec<_>>()
    };
    let measured = |response: &Value| {
        response["members"].as_array().unwrap().iter().all(|member| member["fsync_p99_us"].is_u64())
    };
    let all = |status, response: &Value| {
        status == 200
            && response["failed"] == json!([])
            && leads(response) == [response["leader"].clone()]
            && measured(response)
    };
    let response = cluster.get_until("/v1/cluster", all).await;
    let members = response["members"].as_array().unwrap();
    assert_eq!(members.len(), 3, "{response}");
    for (member, server) in members.iter().zip(&cluster.servers) {
        assert_eq!(member["api"], server.api_address().to_string());
        assert_eq!(member["peer"], server.peer_address().to_string());
        assert_eq!(
            (&member["voter"], &member["version"]),
            (&json!(true), &json!(env!("CARGO_PKG_VERSION")))
        );
        assert!(member["fsync_p99_us"].as_u64().unwrap() > 0);
    }

    cluster.servers.remove(2).shutdown().await;
    let reached = |status, response: &Value| {
        status == 200 && response["members"].as_array().is_some_and(|all| all.len() == 2)
    };
    let response = cluster.get_until("/v1/cluster?timeout=500ms", reached).await;
    assert_eq!(response["failed"].as_array().unwrap().len(), 1, "{response}");
    assert_eq!(response["failed"][0]["id"], 3, "{response}");
    assert!(!response["failed"][0]["reason"].as_str().unwrap().is_empty());
}

#[tokio::test]
async fn without_a_quorum_nothing_is_acknowledged() {
    let mut cluster = Cluster::three().await;
    cluster.post(INSTANCES, r#"{"id":"a"}"#).await;
    for server in cluster.servers.drain(1..) {
        server.shutdown().await;
    }
    let ask = post(&format!("{INSTANCES}/a/proposals?timeout=300ms"), r#"{"event":"start"}"#);
    let (status, problem) = cluster.check(ask).await;
    assert!(
        (status == 504 && problem["applied"] == "unknown")
            || (status == 503 && problem["applied"] == "no"),
        "{status} {problem}"
    );
    let (status, problem) = cluster.get(&format!("{INSTANCES}/a?timeout=300ms")).await;
    assert_eq!(
        (status, problem["code"].as_str()),
        (503, Some("no_leader")),
        "a read is never stale: {problem}"
    );
    assert_eq!(problem["applied"], "no");
    // Wait until the node knows no leader. Then it forwards no proposal, so a timeout must be
    // reported as "not accepted", not as "unknown".
    while !cluster.get("/v1/cluster?timeout=50ms").await.1["leader"].is_null() {}
    let ask = post(&format!("{INSTANCES}/a/proposals?timeout=100ms"), r#"{"event":"start"}"#);
    // Without a leader, proposals, membership changes and leadership transfers must all be reported
    // as "not accepted". The errors must not name a former leader.
    for ask in [
        ask,
        post("/v1/cluster/members/3?timeout=100ms", "").method("DELETE"),
        post("/v1/cluster/members?timeout=100ms", r#"{"peer":"127.0.0.1:9"}"#),
        post("/v1/cluster/transfer?timeout=100ms", ""),
    ] {
        let (status, problem) = cluster.check(ask).await;
        assert_eq!((status, problem["code"].as_str()), (503, Some("no_leader")), "{problem}");
        assert_eq!(
            (&problem["applied"], &problem["leader"]),
            (&json!("no"), &Value::Null),
            "{problem}"
        );
    }
}

/// The leader responds to a request and then shuts down. A retry on another node must get the same
/// response and must not apply the command again.
#[tokio::test]
async fn a_retry_after_failover_gets_the_original_response() {
    let mut cluster = Cluster::three().await;
    cluster.post(INSTANCES, r#"{"id":"a"}"#).await;
    let leader = leader(&cluster).await;
    let ask = post(&format!("{INSTANCES}/a/proposals"), r#"{"event":"start"}"#)
        .header("Idempotency-Key", "k");
    let first = cluster.check_on(leader, ask.clone()).await;
    assert_eq!(first.0, 200, "{}", first.1);
    cluster.servers.remove(leader).shutdown().await;
    for server in 0..2 {
        assert_eq!(cluster.check_on(server, ask.clone()).await, first);
        let (status, shown) = cluster.check_on(server, get(&format!("{INSTANCES}/a"))).await;
        assert_eq!((status, &shown["revision"]), (200, &json!(2)));
    }
    let (status, outcome) =
        cluster.post(&format!("{INSTANCES}/a/proposals"), r#"{"event":"stop"}"#).await;
    assert_eq!((status, outcome["to"].as_str()), (200, Some("Stopped")), "{outcome}");
}

#[tokio::test]
async fn the_leadership_moves_to_the_chosen_node_and_a_stopping_leader_hands_it_over() {
    let mut cluster = Cluster::three().await;
    for to in [2, 1, 3] {
        cluster.hand_over(to).await;
    }
    let begin = Instant::now();
    while leader(&cluster).await == 2 {
        let (status, response) = cluster.post("/v1/cluster/transfer", "").await;
        assert!(status != 400 && begin.elapsed() < DEADLINE, "nobody takes over: {response}");
    }
    for (body, status, code) in [
        (r#"{"to":9}"#, 409, "refused"),
        (r#"{"to":0}"#, 400, "invalid_argument"),
        (r#"{"node":1}"#, 400, "invalid_argument"),
    ] {
        let (actual_status, problem) = cluster.post("/v1/cluster/transfer", body).await;
        assert_eq!((actual_status, problem["code"].as_str()), (status, Some(code)), "{problem}");
        assert_eq!(problem["applied"], "no");
    }
    cluster.hand_over(3).await;
    cluster.servers.remove(2).shutdown().await;
    // After the leader's shutdown another node must lead. A test in the crate `quorate` checks that
    // this needs no election timeout.
    let leads = |response: &Value| response["leader"] == 1 || response["leader"] == 2;
    cluster.get_until("/v1/cluster", |status, response| status == 200 && leads(response)).await;
}

/// A node is added as a learner, promoted and removed. Invalid requests are refused.
#[tokio::test]
async fn members_are_added_and_removed() {
    let mut cluster = Cluster::three().await;
    cluster.post(INSTANCES, r#"{"id":"a"}"#).await;
    let socket = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = socket.local_addr().unwrap().to_string();
    let body = json!({ "peer": address, "voter": false }).to_string();
    let (status, added) = cluster.post("/v1/cluster/members", &body).await;
    assert_eq!((status, &added["id"]), (200, &json!(4)), "{added}");
    let mut config = crate::tests::support::settings(&cluster.directory.path().join("joined"));
    config.cluster.join = Some(cluster.address().to_string());
    config.join_as(4, added["cluster"].as_str().unwrap()).unwrap();
    let listeners = crate::Listeners { peer: Some(socket), api: None };
    cluster.servers.push(crate::Server::start_on(config, listeners).await.unwrap());
    let node = cluster.servers[3].node().clone();
    node.wait(|status| status.leader.is_some() && !status.voter).await.unwrap();
    assert_eq!(
        cluster.check_on(3, get(&format!("{INSTANCES}/a"))).await.0,
        200,
        "a learner serves reads"
    );
    for again in 0..2 {
        let (status, response) =
            cluster.check_on(again, post("/v1/cluster/members/4/promote", "")).await;
        assert_eq!((status, response), (200, json!({ "id": 4 })));
    }
    node.wait(|status| status.voter).await.unwrap();
    for (ask, status, code) in [
        (post("/v1/cluster/members", &body), 409, "refused"),
        (post("/v1/cluster/members", r#"{"peer":"node-4"}"#), 400, "invalid_argument"),
        (post("/v1/cluster/members", r#"{"peer":"127.0.0.1:0"}"#), 400, "invalid_argument"),
        (post("/v1/cluster/members", r#"{"peer":"x:1","id":2}"#), 409, "refused"),
        (post("/v1/cluster/members", r#"{"address":"x:1"}"#), 400, "invalid_argument"),
        (post("/v1/cluster/members/9/promote", ""), 409, "refused"),
        (post("/v1/cluster/members/9", "").method("DELETE"), 409, "refused"),
        (post("/v1/cluster/members/x", "").method("DELETE"), 400, "invalid_argument"),
    ] {
        let (actual_status, problem) = cluster.check(ask).await;
        assert_eq!((actual_status, problem["code"].as_str()), (status, Some(code)), "{problem}");
        assert_eq!(problem["applied"], "no");
    }
    let (status, response) =
        cluster.check(post("/v1/cluster/members/4", "").method("DELETE")).await;
    assert_eq!((status, response), (200, json!({ "id": 4 })));
    cluster.servers.remove(3).shutdown().await;
    let count = |response: &Value| response["members"].as_array().unwrap().len();
    cluster
        .get_until("/v1/cluster", |_, response| {
            count(response) == 3 && response["failed"] == json!([])
        })
        .await;
}

/// The cluster refuses to add a node that does not support the cluster's feature level.
#[tokio::test]
async fn a_node_of_an_older_feature_level_is_refused_before_it_is_added() {
    let cluster = Cluster::one().await;
    cluster.servers[0].node().wait(|status| status.feature_level.is_some()).await.unwrap();
    let ask = post("/v1/cluster/members", r#"{"peer":"127.0.0.1:9","max_feature_level":0}"#);
    let (status, problem) = cluster.check_on(0, ask).await;
    assert_eq!((status, &problem["code"]), (409, &json!("refused")), "{problem}");
    assert!(problem["detail"].as_str().unwrap().contains("feature level 1"), "{problem}");
    assert!(problem["hint"].as_str().unwrap().contains("version"), "{problem}");
}

#[tokio::test]
async fn the_status_tells_a_node_of_another_cluster_from_one_that_is_down() {
    let cluster = Cluster::one().await;
    let other = Cluster::one().await;
    for peer in [other.servers[0].peer_address().to_string(), "127.0.0.1:9".to_owned()] {
        let (status, added) = cluster
            .post("/v1/cluster/members", &json!({ "peer": peer, "voter": false }).to_string())
            .await;
        assert!(status < 300, "{added}");
    }
    let is_reported = |_, status: &Value| status["failed"][0]["rejected"] == true;
    let status = cluster.get_until("/v1/cluster?timeout=1s", is_reported).await;
    let down = &status["failed"][1];
    assert_eq!((&down["id"], &down["rejected"]), (&json!(3), &Value::Null), "{status}");
}
