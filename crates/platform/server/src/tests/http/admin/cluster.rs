//! Several nodes: each of them accepts proposals and reads, and shows the status of the cluster.

use serde_json::{Value, json};

use crate::tests::support::{Cluster, INSTANCES, delete, get, post, retry, settings, until};

#[tokio::test]
async fn any_node_accepts_proposals_and_reads_acknowledged_writes() {
    let cluster = Cluster::new(3).start().await;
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

    // Every node generates the same id for a retry.
    let ask = post(INSTANCES, "{}").header("Idempotency-Key", "k");
    let first = cluster.check(ask.clone()).await;
    assert_eq!(first.0, 201, "{}", first.1);
    assert_eq!(cluster.check_on(1, ask).await, first);
}

#[tokio::test]
async fn a_follower_explains_that_it_asked_the_leader() {
    let cluster = Cluster::new(2).start().await;
    let mut id = 0;
    // On a busy host, the leader may change at any time.
    retry(async || {
        id += 1;
        cluster.hand_over(2).await;
        let path = format!("{INSTANCES}/{id}/proposals?explain=true");
        let (_, outcome) = cluster.post(&path, r#"{"event":"start","create":true}"#).await;
        let step = &outcome["explain"][1];
        if step["step"] == "forwarded" && step["leader"] == 2 { Ok(()) } else { Err(outcome) }
    })
    .await;
}

#[tokio::test]
async fn the_status_names_every_node_and_each_that_is_down() {
    let mut cluster = Cluster::new(3).start().await;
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
    let listed = &cluster.configs[0].cluster.members;
    for ((member, server), listed) in members.iter().zip(&cluster.servers).zip(listed) {
        assert_eq!(member["api"], server.api_address().unwrap().to_string());
        assert_eq!(member["peer"], listed.peer);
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
    let mut cluster = Cluster::new(2).start().await;
    cluster.post(INSTANCES, r#"{"id":"a"}"#).await;
    cluster.stop_node(2).await;
    let ask = post(&format!("{INSTANCES}/a/proposals?timeout=300ms"), r#"{"event":"start"}"#);
    let (status, problem) = cluster.check(ask).await;
    assert!(
        (status == 504 && problem["applied"] == "unknown")
            || (status == 503 && problem["applied"] == "no"),
        "{status} {problem}"
    );
    let problem =
        cluster.fails(get(&format!("{INSTANCES}/a?timeout=300ms")), 503, "no_leader").await;
    assert_eq!(problem["applied"], "no");
    // Wait until the node knows no leader. Then it forwards no proposal, so a timeout must be
    // reported as "not accepted", not as "unknown".
    cluster.get_until("/v1/cluster?timeout=50ms", |_, status| status["leader"].is_null()).await;
    let ask = post(&format!("{INSTANCES}/a/proposals?timeout=100ms"), r#"{"event":"start"}"#);
    // Without a leader, proposals, membership changes and leadership transfers must all be reported
    // as "not accepted". The errors must not name a former leader.
    for ask in [
        ask,
        delete("/v1/cluster/members/2?timeout=100ms"),
        post("/v1/cluster/members?timeout=100ms", r#"{"peer":"127.0.0.1:9"}"#),
        post("/v1/cluster/transfer?timeout=100ms", ""),
    ] {
        let problem = cluster.fails(ask, 503, "no_leader").await;
        assert_eq!(
            (&problem["applied"], &problem["leader"]),
            (&json!("no"), &Value::Null),
            "{problem}"
        );
    }
}

#[tokio::test]
async fn the_leadership_moves_to_the_chosen_node_or_to_any_other() {
    let cluster = Cluster::new(2).start().await;
    cluster.hand_over(2).await;
    let moved = async || {
        let (status, response) = cluster.post("/v1/cluster/transfer", "").await;
        status == 200 && response["leader"] == 1
    };
    until(moved).await;
    for (body, status, code) in [
        (r#"{"to":9}"#, 409, "refused"),
        (r#"{"to":0}"#, 400, "invalid_argument"),
        (r#"{"node":1}"#, 400, "invalid_argument"),
    ] {
        let problem = cluster.fails(post("/v1/cluster/transfer", body), status, code).await;
        assert_eq!(problem["applied"], "no");
    }
}

/// A node is added as a learner, promoted, demoted and removed. Invalid requests are refused.
#[tokio::test]
async fn members_are_added_and_removed() {
    let mut cluster = Cluster::new(3).start().await;
    cluster.post(INSTANCES, r#"{"id":"a"}"#).await;
    let socket = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = socket.local_addr().unwrap().to_string();
    let body = json!({ "peer": address, "voter": false }).to_string();
    let (status, added) = cluster.post("/v1/cluster/members", &body).await;
    assert_eq!((status, &added["id"]), (200, &json!(4)), "{added}");
    let mut config = settings(&cluster.path("joined"));
    config.cluster.join = vec![cluster.servers[0].peer_address().to_string()];
    let listeners = crate::Listeners { peer: Some(socket), api: None };
    cluster.servers.push(
        crate::Server::start_on(config, listeners, crate::Integrations::default()).await.unwrap(),
    );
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
    assert_eq!(cluster.post("/v1/cluster/members/4/demote", "").await, (200, json!({ "id": 4 })));
    node.wait(|status| !status.voter).await.unwrap();
    for (ask, status, code) in [
        (post("/v1/cluster/members", &body), 409, "refused"),
        (post("/v1/cluster/members", r#"{"peer":"node-4"}"#), 400, "invalid_argument"),
        (post("/v1/cluster/members", r#"{"peer":"127.0.0.1:0"}"#), 400, "invalid_argument"),
        (post("/v1/cluster/members", r#"{"peer":"x:1","id":2}"#), 409, "refused"),
        (post("/v1/cluster/members", r#"{"address":"x:1"}"#), 400, "invalid_argument"),
        (post("/v1/cluster/members/9/promote", ""), 409, "refused"),
        (delete("/v1/cluster/members/9"), 409, "refused"),
        (delete("/v1/cluster/members/x"), 400, "invalid_argument"),
    ] {
        let problem = cluster.fails(ask, status, code).await;
        assert_eq!(problem["applied"], "no");
    }
    let (status, response) = cluster.check(delete("/v1/cluster/members/4")).await;
    assert_eq!((status, response), (200, json!({ "id": 4 })));
    cluster.servers.remove(3).shutdown().await;
    let count = |response: &Value| response["members"].as_array().unwrap().len();
    cluster
        .get_until("/v1/cluster", |_, response| {
            count(response) == 3 && response["failed"] == json!([])
        })
        .await;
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
