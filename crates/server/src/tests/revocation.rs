//! A revoked principal loses its access promptly, whatever it has in progress.

use std::io;
use std::net::TcpListener;
use std::time::{Duration, Instant};

use axum::body::Body;
use axum::extract::Request;
use axum::http::{Method, Uri};
use futures_util::FutureExt;
use quorate_api::access::Grant;
use quorate_api::problem::ProblemCode;
use quorate_machine::{AccessChange, Hash, Principal, Registry};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::{TestServer, text_of};
use crate::auth::Caller;
use crate::config::{MemberSettings, ServerConfig};
use crate::server::Listeners;
use crate::service::RequestContext;

const TOKEN: [(&str, &str); 1] = [("authorization", "Bearer p0")];

#[tokio::test]
async fn a_change_of_the_principals_is_in_effect_as_soon_as_it_is_applied() {
    let server = TestServer::start(&["operator"]).await;
    for _ in 0..20 {
        assert_eq!(server.send("GET", "/v1/access", &TOKEN, "").await.0, 200);
        server.change_access(AccessChange::Revoke { name: "p0".to_owned() }).await;
        assert_eq!(server.send("GET", "/v1/access", &TOKEN, "").await.0, 401);
        server.add_principal("p0", "operator").await;
    }
}

#[tokio::test]
async fn a_recently_confirmed_table_is_read_without_waiting_for_the_node() {
    let server = TestServer::start(&["operator"]).await;
    // On an overloaded host, a confirmation can expire before the next line runs.
    for _ in 0..60 {
        server.service.auth.principals().await.unwrap();
        if let Some(table) = server.service.auth.principals().now_or_never() {
            return assert_eq!(table.unwrap().len(), 1);
        }
    }
    panic!("every lookup waited");
}

/// Regression test: one idle watch caused five linearizable reads per second.
#[tokio::test]
async fn a_waiting_request_is_confirmed_once_per_second() {
    let server = TestServer::start(&[]).await;
    let context = RequestContext::new(server.connection(), None, Method::GET, Uri::default());
    let reads = async || -> u64 {
        let metrics = server.service.metrics(&context).await.unwrap();
        let line = metrics.lines().find(|line| line.starts_with("quorate_reads_served_total"));
        line.unwrap().rsplit(' ').next().unwrap().parse().unwrap()
    };
    let before = reads().await;
    let started = Instant::now();
    let _request = server.service.register_interrupt(&context).unwrap();
    while reads().await < before + 8 {
        assert!(started.elapsed() < Duration::from_secs(60), "the confirmations have stopped");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    // The server has other reads too. A slow host only makes this take longer.
    assert!(started.elapsed() >= Duration::from_secs(3), "{:?}", started.elapsed());
}

/// Sends a request as the operator `p0`, who is revoked between its head and its body.
async fn send_while_revoked(
    method: &str,
    path: &str,
    media_type: &str,
    chunks: &[&'static str],
) -> String {
    let server = TestServer::start(&["operator", "operator"]).await;
    let (sender, body) = mpsc::channel::<io::Result<&str>>(1);
    let request = Request::builder().method(method).uri(path).header("authorization", "Bearer p0");
    let request = request
        .header("content-type", media_type)
        .body(Body::from_stream(ReceiverStream::new(body)));
    let client = async {
        // The channel holds one chunk, so the second send completes only once the server reads.
        sender.send(Ok("")).await.unwrap();
        sender.send(Ok("")).await.unwrap();
        server.change_access(AccessChange::Revoke { name: "p0".to_owned() }).await;
        tokio::time::sleep(Duration::from_secs(2)).await;
        for chunk in chunks {
            let _ = sender.send(Ok(chunk)).await;
        }
        drop(sender);
    };
    let response = async {
        let response = server.call(request.unwrap()).await;
        format!("{:?}\n", response.headers().get("grpc-message")) + &text_of(response).await
    };
    tokio::join!(response, client).0
}

/// Regression test: an operator could send the head of a request for a new token, be revoked, and
/// then regain access by sending the body.
#[tokio::test]
async fn a_body_that_arrives_after_the_revocation_is_refused() {
    let line = concat!(r#"{"machine":"lifecycle","id":"a"}"#, "\n");
    let (principal, batch, grpc) = tokio::join!(
        send_while_revoked(
            "PUT",
            "/v1/principals/back",
            "application/json",
            &[r#"{"roles":["operator"]}"#]
        ),
        send_while_revoked(
            "POST",
            "/v1/proposals",
            "application/x-ndjson",
            std::slice::from_ref(&line)
        ),
        send_while_revoked("POST", "/quorate.v1.Quorate/Get", "application/grpc", &["\0\0\0\0\0"]),
    );
    assert!(principal.contains("p0 was revoked"), "{principal}");
    assert!(batch.contains("p0 was revoked") && !batch.contains("created"), "{batch}");
    assert!(grpc.contains("p0%20was%20revoked"), "{grpc}");
}

/// Regression test: a client with a certificate kept its roles in an open stream.
#[tokio::test]
async fn a_recheck_fails_once_the_caller_has_lost_its_roles() {
    let server = TestServer::start(&["operator"]).await;
    let is_valid = async |caller: &Caller| server.service.auth.recheck(caller).await.is_ok();
    let grants = |role: &str| vec![role.parse::<Grant>().unwrap()];
    for (name, token) in [("by-token", Some(Hash([7; 32]))), ("by-certificate", None)] {
        let add = |role| AccessChange::Add {
            name: name.to_owned(),
            principal: Principal { token, grants: grants(role), key: None, expires_ms: None },
        };
        let caller = Caller::new(name, grants("proposer"), token);
        server.change_access(add("proposer")).await;
        assert!(is_valid(&caller).await, "{name} has its role");
        server.change_access(AccessChange::Revoke { name: name.to_owned() }).await;
        assert!(!is_valid(&caller).await, "{name} is revoked");
        server.change_access(add("reader")).await;
        assert!(!is_valid(&caller).await, "{name} has a lower role");
    }
    assert!(
        !is_valid(&Caller::new("p0", grants("operator"), None)).await,
        "a certificate does not get the roles of a token"
    );
    assert!(
        is_valid(&Caller::new("node 2", grants("operator"), None)).await,
        "a node needs no entry in the table"
    );
}

/// Otherwise a partitioned node would accept a revoked token forever.
#[tokio::test]
async fn a_node_without_a_leader_soon_accepts_no_token() {
    let sockets = [1, 2, 3].map(|id| (id, TcpListener::bind("127.0.0.1:0").unwrap()));
    let mut config = ServerConfig::default();
    for (id, socket) in &sockets {
        config.cluster.members.push(MemberSettings {
            id: *id,
            peer: socket.local_addr().unwrap().to_string(),
            api: None,
        });
    }
    let mut others = Vec::new();
    for (id, peer) in sockets {
        config.node.id = id;
        others.push(
            TestServer::launch(
                config.clone(),
                Listeners { api: None, peer: Some(peer) },
                Registry::new(),
            )
            .await,
        );
    }
    let server = others.pop().unwrap();
    server.service.node.init_cluster().await.unwrap();
    server.service.node.ready().await.unwrap();
    server.add_principal("p0", "operator").await;
    let read_until = async |status| {
        let start = Instant::now();
        while server.send("GET", "/v1/machines?consistency=stale", &TOKEN, "").await.0 != status {
            assert!(start.elapsed() < Duration::from_secs(60), "the status is never {status}");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    read_until(200).await;
    let watch = server
        .call(Request::get("/v1/watch").header(TOKEN[0].0, TOKEN[0].1).body(Body::empty()).unwrap())
        .await;
    assert_eq!(watch.status(), 200);

    // Keep using the token, because constant use must not extend its life.
    let stop_others = async {
        for other in others {
            other.running.shutdown().await;
        }
    };
    tokio::join!(stop_others, read_until(503));

    // The error must be `no_leader`, so that the client retries and keeps its token.
    let caller = Caller::new("p0", vec![Grant::operator()], Some(Hash::of(&[b"p0"])));
    assert_eq!(
        server.service.auth.recheck(&caller).await.unwrap_err().code(),
        ProblemCode::NoLeader
    );
    let events = tokio::time::timeout(Duration::from_secs(60), text_of(watch))
        .await
        .expect("the watch ends");
    assert!(events.contains(r#""code":"no_leader""#), "{events}");
}
