//! Every request that waits or streams ends with the reason: shutdown, revocation, removal of the
//! node, or no leader.

use std::time::{Duration, Instant};

use quorate::group::MAX_GROUP_LEN;
use serde_json::{Value, json};

use crate::tests::support::h2::{H2, Open};
use crate::tests::support::{Cluster, HOUR, INSTANCES, MAIL, bounded, delete, until};

async fn waiting_requests(client: &H2) -> usize {
    let page = client.get("/metrics").read().await;
    let value = page.lines().find_map(|line| line.strip_prefix("quorate_http_waiting_requests "));
    value.expect(&page).parse().unwrap()
}

/// Opens one request of each kind that waits or streams, and returns once all of them do.
async fn open_all(client: &H2) -> Vec<(&'static str, Open)> {
    let tasks = |call, body| client.post(&format!("/v1/machines/mail/tasks/{call}?wait=1h"), body);
    let define = || client.open("PUT", "/v1/machines/mail", "application/toml", MAIL).finish();
    // An election may make the first attempt fail.
    bounded(async { while !matches!(define().status().await, 200 | 201) {} }).await;
    while !matches!(client.post(INSTANCES, r#"{"id":"awaited"}"#).status().await, 201 | 409) {}
    let others = waiting_requests(client).await;
    let mut all = vec![
        ("wait", client.get(&format!("{INSTANCES}/awaited/wait?wait=1h"))),
        ("poll", tasks("poll", r#"{"worker":"w","tasks":["send"]}"#)),
        ("cancellations", tasks("cancellations", r#"{"worker":"w"}"#)),
        ("batch", client.open("POST", "/v1/proposals", "application/x-ndjson", "\n")),
        ("watch", client.get("/v1/watch")),
    ];
    let (_, watch) = all.last_mut().unwrap();
    assert_eq!(watch.status().await, 200);
    until(async || waiting_requests(client).await == others + all.len()).await;
    all
}

async fn all_end_with(code: &str, all: Vec<(&str, Open)>) {
    for (what, mut request) in all {
        request.ends_with(code, what).await;
    }
}

/// Writes about 3 MB of events and history, more than the buffers of a stream hold.
async fn write_much(client: &H2) {
    for id in 0..5 {
        assert_eq!(
            client.post(INSTANCES, &json!({ "id": id.to_string() }).to_string()).status().await,
            201
        );
        for event in ["start", "stop", "reset"].iter().cycle().take(9) {
            // Random, because backups are compressed.
            let mut noise = vec![0; 30_000];
            getrandom::fill(&mut noise).unwrap();
            let body = json!({ "event": event, "data": { "x": hex::encode(noise) } }).to_string();
            assert_eq!(
                client.post(&format!("{INSTANCES}/{id}/proposals"), &body).status().await,
                200
            );
        }
    }
}

#[tokio::test]
async fn a_shutdown_ends_all_requests() {
    let secure = Cluster::secure(|config| config.timeouts.shutdown = HOUR).await;
    let all = open_all(&secure.connect(Some("ann")).await).await;
    bounded(async { tokio::join!(secure.stop(), all_end_with("stopping", all)) }).await;
}

/// A node stops by itself after a fatal error, for example when it has diverged.
#[tokio::test]
async fn a_node_that_stops_ends_all_requests() {
    let secure = Cluster::secure(|_| ()).await;
    let all = open_all(&secure.connect(Some("ann")).await).await;
    secure.node().shutdown_now().await.unwrap();
    all_end_with("stopping", all).await;
}

/// Threat: a client keeps a stream or a waiting request open after its revocation.
#[tokio::test]
async fn a_revocation_ends_all_requests_of_the_principal_and_no_others() {
    let secure = Cluster::secure(|_| ()).await;
    let bob = secure.connect(Some("bob")).await;
    let mut other = bob.get("/v1/watch");
    assert_eq!(other.status().await, 200);
    let all = open_all(&secure.connect(Some("ann")).await).await;
    secure.revoke("ann").await;
    all_end_with("unauthenticated", all).await;
    assert_eq!(bob.post(INSTANCES, r#"{"id":"later"}"#).status().await, 201);
    assert!(other.read_until("later").await.contains("later"));
}

#[tokio::test]
async fn the_removal_of_the_node_ends_all_requests() {
    let cluster = Cluster::new(3).start().await;
    let leader = cluster.leader().await;
    let follower = (leader + 1) % 3;
    let all = open_all(&H2::plain(&cluster.servers[follower]).await).await;
    let remove = delete(&format!("/v1/cluster/members/{}", follower + 1));
    let (status, body) = cluster.check_on(leader, remove).await;
    assert_eq!(status, 200, "{body}");
    all_end_with("removed", all).await;
}

#[tokio::test]
#[ignore = "needs a long run"]
async fn five_seconds_without_a_leader_end_all_requests() {
    let cluster = Cluster::new(2).start().await;
    let client = H2::plain(&cluster.servers[0]).await;
    let mut all = open_all(&client).await;
    cluster.servers[1].node().shutdown_now().await.unwrap();
    cluster.node().wait(|status| status.leader.is_none()).await.unwrap();
    all.push(("transfer", client.post("/v1/cluster/transfer?timeout=1h", "{}")));
    all_end_with("no_leader", all).await;
}

#[tokio::test]
async fn an_election_does_not_end_a_watch() {
    let cluster = Cluster::new(3).start().await;
    let leader = cluster.leader().await;
    let follower = &cluster.servers[(leader + 1) % 3];
    let client = H2::plain(follower).await;
    let opened = Instant::now();
    let mut watch = client.get("/v1/watch");
    assert_eq!(watch.status().await, 200);
    cluster.servers[leader].node().shutdown_now().await.unwrap();
    bounded(async {
        while !matches!(client.post(INSTANCES, r#"{"id":"later"}"#).status().await, 201 | 409) {}
    })
    .await;
    let seen = watch.read_until("later").await;
    // On an overloaded host, an election can take so long that the watch is right to end.
    assert!(seen.contains("later") || opened.elapsed() >= Duration::from_secs(5), "{seen}");
}

/// Threat: a client outlasts its revocation by reading slowly.
#[tokio::test]
#[ignore = "needs a long run"]
async fn a_stalled_reader_gets_nothing_new_after_its_revocation() {
    let secure = Cluster::secure(|config| config.timeouts.response = HOUR).await;
    let (ann, bob) = (secure.connect(Some("ann")).await, secure.connect(Some("bob")).await);
    let mut watch = ann.get("/v1/watch");
    assert_eq!(watch.status().await, 200);
    write_much(&bob).await;
    let mut backup = ann.get("/v1/backup");
    assert_eq!(backup.status().await, 200);
    assert_eq!(bob.get("/v1/backup").status().await, 429);

    secure.revoke("ann").await;
    // The node releases the backup although its reader is still stalled.
    until(async || bob.get("/v1/backup").status().await == 200).await;
    assert_eq!(bob.post(INSTANCES, r#"{"id":"secret"}"#).status().await, 201);
    assert!(!watch.ends_with("unauthenticated", "watch").await.contains("secret"));
}

/// The groups of lines for one instance wait for each other, and advance only as the client reads their
/// responses.
#[tokio::test]
async fn a_stalled_batch_applies_no_queued_line_after_its_revocation() {
    let secure = Cluster::secure(|config| config.timeouts.response = HOUR).await;
    let (ann, bob) = (secure.connect(Some("ann")).await, secure.connect(Some("bob")).await);
    assert_eq!(bob.post(INSTANCES, r#"{"id":"a"}"#).status().await, 201);
    let mut witness = ann.get("/v1/watch?id=none");
    // On a busy host, the watch could time out behind the batch.
    assert_eq!(witness.status().await, 200);
    let line =
        |event| format!("{}\n", json!({ "machine": "lifecycle", "id": "a", "event": event }));
    let lines = ["start", "stop", "reset"].map(line).concat().repeat(1_300);
    let mut batch = ann.open("POST", "/v1/proposals", "application/x-ndjson", lines).finish();
    assert_eq!(batch.status().await, 200);
    secure.revoke("ann").await;
    witness.ends_with("unauthenticated", "watch").await;
    let node = secure.node();
    let revision = async || {
        node.read(|state| state.instance("lifecycle", "a").unwrap().revision).await.unwrap()
    };
    let before = revision().await;
    batch.ends_with("unauthenticated", "batch").await;
    // A group that was submitted before the interrupt may commit after it.
    let applied = revision().await - before;
    assert!(applied <= MAX_GROUP_LEN as u64, "{applied} lines are more than the group in flight");
}

/// Regression test: a node that stopped ended the response as if the batch were complete.
#[tokio::test]
async fn a_batch_interrupted_by_a_shutdown_reports_it() {
    let cluster = Cluster::one().await;
    let client = H2::plain(&cluster.servers[0]).await;
    // The server reads far fewer lines than this ahead of their responses.
    let lines = format!("{}\n", json!({ "machine": "lifecycle", "id": "a" })).repeat(10_000);
    let mut batch = client.open("POST", "/v1/proposals", "application/x-ndjson", lines).finish();
    assert_eq!(batch.status().await, 200);
    let ((), response) = tokio::join!(cluster.stop(), batch.read());

    let mut lines = response.lines().filter(|line| line.starts_with(r#"{""#));
    let end: Value = serde_json::from_str(lines.next_back().unwrap()).unwrap();
    let error = &end["error"];
    let found = json!([end["complete"], end["responses"], error["code"], error["applied"]]);
    assert_eq!(found, json!([false, lines.count(), "stopping", "no"]));
}

#[tokio::test]
#[ignore = "needs a long run"]
async fn stalled_readers_do_not_delay_a_shutdown() {
    let secure = Cluster::secure(|config| {
        config.timeouts.response = HOUR;
        config.timeouts.shutdown = HOUR;
    })
    .await;
    let connect = async || secure.connect(Some("ann")).await;
    let mut watch = connect().await.get("/v1/watch");
    assert_eq!(watch.status().await, 200);
    write_much(&connect().await).await;
    let mut backup = connect().await.get("/v1/backup");
    assert_eq!(backup.status().await, 200);
    bounded(secure.stop()).await;
    assert!(backup.read().await.contains("broken"), "a cut backup must not look complete");
}

/// A client that stops reading would keep the backup file on the node's disk, and would block the
/// next backup.
#[tokio::test]
#[ignore = "needs a long run"]
async fn a_client_that_does_not_read_its_backup_is_cut_off() {
    // The timeout is for each MiB.
    let cluster =
        Cluster::one_with(|config| config.timeouts.response = Duration::from_secs(1)).await;
    let client = H2::plain(&cluster.servers[0]).await;
    write_much(&client).await;
    let mut backup = client.get("/v1/backup");
    assert_eq!(backup.status().await, 200);
    until(async || cluster.node().backup().await.is_ok()).await;
    assert!(backup.read().await.contains("broken"), "the client got the whole backup");
}
