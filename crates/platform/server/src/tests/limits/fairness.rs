//! One client cannot take a shared resource of the server away from the others.

use serde_json::json;
use tokio::net::TcpStream;
use tokio::task::JoinSet;

use crate::tests::support::h2::JSON;
use crate::tests::support::{Cluster, HOUR, INSTANCES, MAIL, bounded};

/// Threat: a client locks others out with silent connections.
#[tokio::test]
async fn silent_connections_lock_nobody_out() {
    let cluster = Cluster::one_with(|config| {
        config.limits.max_connections = 8;
        config.timeouts.header = HOUR;
    })
    .await;
    let mut silent = Vec::new();
    for _ in 0..20 {
        silent.push(TcpStream::connect(cluster.address()).await.unwrap());
    }
    assert_eq!(cluster.post(INSTANCES, "{}").await.0, 201);
}

/// Threat: an unauthenticated attacker locks clients out by holding connections open.
#[tokio::test]
async fn busy_anonymous_clients_displace_only_each_other() {
    let secure = Cluster::secure(|config| {
        config.limits.max_connections = 8;
        config.timeouts.header = HOUR;
        config.timeouts.body = HOUR;
    })
    .await;
    let ann = secure.connect(Some("ann")).await;
    assert_eq!(ann.get("/v1/access").status().await, 200);
    let mut anonymous_clients = Vec::new();
    for _ in 0..20 {
        // The body of the first request never ends. The second one shows that the first has arrived.
        let anonymous = secure.connect(None).await;
        let unfinished = anonymous.open("GET", "/livez", JSON, "{");
        assert_eq!(anonymous.get("/livez?exclude=loop").status().await, 200);
        anonymous_clients.push(unfinished);
    }
    assert_eq!(secure.connect(Some("bob")).await.get("/v1/access").status().await, 200);
    assert_eq!(ann.get("/v1/access").status().await, 200, "her idle connection is still open");
}

/// Threat: one principal uses all connections.
#[tokio::test]
async fn a_principal_with_all_connections_yields_one_to_another() {
    let secure = Cluster::secure(|config| config.limits.max_connections = 8).await;
    let mut watches = Vec::new();
    for _ in 0..8 {
        let mut watch = secure.connect(Some("ann")).await.get("/v1/watch");
        assert_eq!(watch.status().await, 200);
        watches.push(watch);
    }
    assert_eq!(
        secure.connect(Some("bob")).await.post(INSTANCES, r#"{"id":"a"}"#).status().await,
        201
    );
    assert!(
        watches[0].read_until("created").await.contains("created"),
        "her oldest connection stays"
    );
}

/// Threat: one principal uses all memory for requests.
#[tokio::test]
async fn a_principal_with_many_connections_leaves_memory_for_another() {
    let secure = Cluster::secure(|config| {
        config.limits.max_body_bytes = 2 << 20;
        // Requests get a quarter of the memory.
        config.limits.memory = Some(32 << 20);
        config.timeouts.body = HOUR;
    })
    .await;
    let mut uploads = JoinSet::new();
    for _ in 0..24 {
        let mut upload =
            secure.connect(Some("ann")).await.open("POST", INSTANCES, JSON, vec![b' '; 640 << 10]);
        uploads.spawn(async move { upload.status().await });
    }
    // Half of the budget holds at most eight of these uploads; the whole budget would hold
    // fourteen.
    for _ in 0..16 {
        assert_eq!(bounded(uploads.join_next()).await.unwrap().unwrap(), 429);
    }
    let padded = format!("{}{}", json!({ "id": "a" }), " ".repeat(960 << 10));
    assert_eq!(secure.connect(Some("bob")).await.post(INSTANCES, &padded).status().await, 201);
}

#[tokio::test]
async fn watchers_and_waiters_of_one_principal_get_half_of_the_slots() {
    let secure = Cluster::secure(|config| config.limits.max_waiting_requests = 8).await;
    let (ann, bob) = (secure.connect(Some("ann")).await, secure.connect(Some("bob")).await);
    let mut watches = Vec::new();
    for _ in 0..4 {
        let mut watch = ann.get("/v1/watch");
        assert_eq!(watch.status().await, 200);
        watches.push(watch);
    }
    ann.get("/v1/watch").ends_with("overloaded", "watch").await;
    let mut define = bob.open("PUT", "/v1/machines/mail", "application/toml", MAIL).finish();
    assert_eq!(define.status().await, 201);
    let poll = r#"{"worker":"w","tasks":["send"]}"#;
    ann.post("/v1/machines/mail/tasks/poll?wait=1h", poll).ends_with("overloaded", "poll").await;
    assert_eq!(ann.post(INSTANCES, "{}").status().await, 201, "a short request needs no place");
    assert_eq!(bob.get("/v1/watch").status().await, 200);
    drop(watches);
    bounded(async { while ann.get("/v1/watch").status().await != 200 {} }).await;
}

#[tokio::test]
async fn one_principal_gets_half_of_the_requests_in_progress() {
    let secure = Cluster::secure(|config| {
        config.limits.max_requests = 8;
        config.timeouts.body = HOUR;
    })
    .await;
    let ann = secure.connect(Some("ann")).await;
    let mut uploads = JoinSet::new();
    for _ in 0..8 {
        let mut upload = ann.open("POST", INSTANCES, JSON, "{");
        uploads.spawn(async move { upload.status().await });
    }
    for _ in 0..4 {
        assert_eq!(bounded(uploads.join_next()).await.unwrap().unwrap(), 429);
    }
    assert_eq!(secure.connect(Some("bob")).await.post(INSTANCES, "{}").status().await, 201);
}

#[tokio::test]
async fn anonymous_clients_cannot_make_the_liveness_probe_fail() {
    let secure = Cluster::secure(|config| {
        config.limits.max_requests = 8;
        config.timeouts.body = HOUR;
    })
    .await;
    let anonymous = secure.connect(None).await;
    let mut requests = JoinSet::new();
    for _ in 0..8 {
        let mut request = anonymous.open("GET", "/livez", JSON, "{");
        requests.spawn(async move { request.status().await });
    }
    for _ in 0..4 {
        assert_eq!(bounded(requests.join_next()).await.unwrap().unwrap(), 429);
    }
    assert_ne!(secure.connect(None).await.get("/livez").status().await, 429);
}
