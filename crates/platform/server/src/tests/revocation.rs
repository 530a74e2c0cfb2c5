//! A revoked principal loses its access promptly, whatever it has in progress.

use std::io;
use std::time::{Duration, Instant};

use axum::body::Body;
use axum::extract::Request;
use axum::http::{Method, Uri};
use futures_util::FutureExt;
use quorate_api::access::Grant;
use quorate_api::problem::ProblemCode;
use quorate_machine::{AccessChange, Hash, Principal};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use crate::auth::Caller;
use crate::service::RequestContext;
use crate::tests::support::{Cluster, bounded, text_of, until};

const TOKEN: [(&str, &str); 1] = [("authorization", "Bearer p0")];

#[tokio::test]
async fn a_change_of_the_principals_is_in_effect_as_soon_as_it_is_applied() {
    let cluster = Cluster::with_principals(&["operator"]).await;
    for _ in 0..20 {
        assert_eq!(cluster.send("GET", "/v1/access", &TOKEN, "").await.0, 200);
        cluster.revoke("p0").await;
        assert_eq!(cluster.send("GET", "/v1/access", &TOKEN, "").await.0, 401);
        cluster.add_principal("p0", "operator").await;
    }
}

#[tokio::test]
async fn a_recently_confirmed_table_is_read_without_waiting_for_the_node() {
    let cluster = Cluster::with_principals(&["operator"]).await;
    // On an overloaded host, a confirmation can expire before the next line runs.
    for _ in 0..60 {
        cluster.service().auth.principals().await.unwrap();
        if let Some(table) = cluster.service().auth.principals().now_or_never() {
            return assert_eq!(table.unwrap().len(), 1);
        }
    }
    panic!("every lookup waited");
}

/// Regression test: one idle watch caused five linearizable reads per second.
#[tokio::test]
#[ignore = "needs a long run"]
async fn a_waiting_request_is_confirmed_once_per_second() {
    let cluster = Cluster::one().await;
    let context = RequestContext::new(cluster.connection(), None, Method::GET, Uri::default());
    let reads = async || -> u64 {
        let metrics = cluster.service().metrics(&context).await.unwrap();
        let line = metrics.lines().find(|line| line.starts_with("quorate_reads_served_total"));
        line.unwrap().rsplit(' ').next().unwrap().parse().unwrap()
    };
    let before = reads().await;
    let started = Instant::now();
    let _request = cluster.service().register_interrupt(&context).unwrap();
    until(async || reads().await >= before + 8).await;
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
    let cluster = Cluster::with_principals(&["operator", "operator"]).await;
    let (sender, body) = mpsc::channel::<io::Result<&str>>(1);
    let request = Request::builder().method(method).uri(path).header("authorization", "Bearer p0");
    let request = request
        .header("content-type", media_type)
        .body(Body::from_stream(ReceiverStream::new(body)));
    let client = async {
        // The channel holds one chunk, so the second send completes only once the server reads.
        sender.send(Ok("")).await.unwrap();
        sender.send(Ok("")).await.unwrap();
        cluster.revoke("p0").await;
        // The server checks the caller again only if the body takes more than 100 ms.
        tokio::time::sleep(Duration::from_millis(200)).await;
        for chunk in chunks {
            let _ = sender.send(Ok(chunk)).await;
        }
        drop(sender);
    };
    let response = async { text_of(cluster.call(request.unwrap()).await).await };
    tokio::join!(response, client).0
}

/// Regression test: an operator could send the head of a request for a new token, be revoked, and
/// then regain access by sending the body.
#[tokio::test]
async fn a_body_that_arrives_after_the_revocation_is_refused() {
    let line = concat!(r#"{"machine":"lifecycle","id":"a"}"#, "\n");
    let (principal, batch) = tokio::join!(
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
    );
    assert!(principal.contains("p0 was revoked"), "{principal}");
    assert!(batch.contains("p0 was revoked") && !batch.contains("created"), "{batch}");
}

/// Regression test: a client with a certificate kept its roles in an open stream.
#[tokio::test]
async fn a_recheck_fails_once_the_caller_has_lost_its_roles() {
    let cluster = Cluster::with_principals(&["operator"]).await;
    let is_valid = async |caller: &Caller| cluster.service().auth.recheck(caller).await.is_ok();
    let grants = |role: &str| vec![role.parse::<Grant>().unwrap()];
    for (name, token) in [("by-token", Some(Hash([7; 32]))), ("by-certificate", None)] {
        let add = |role| AccessChange::Add {
            name: name.to_owned(),
            principal: Principal { token, grants: grants(role), key: None, expires_ms: None },
        };
        let caller = Caller::new(name, grants("proposer"), token);
        cluster.change_access(add("proposer")).await;
        assert!(is_valid(&caller).await, "{name} has its role");
        cluster.revoke(name).await;
        assert!(!is_valid(&caller).await, "{name} is revoked");
        cluster.change_access(add("reader")).await;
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
#[ignore = "needs a long run"]
async fn a_node_without_a_leader_soon_accepts_no_token() {
    let mut cluster = Cluster::new(2).start().await;
    let other = cluster.servers.pop().unwrap();
    cluster.add_principal("p0", "operator").await;
    let read_until = async |status| {
        let path = "/v1/machines?consistency=stale";
        until(async || cluster.send("GET", path, &TOKEN, "").await.0 == status).await;
    };
    read_until(200).await;
    let watch = cluster
        .call(Request::get("/v1/watch").header(TOKEN[0].0, TOKEN[0].1).body(Body::empty()).unwrap())
        .await;
    assert_eq!(watch.status(), 200);

    // Keep using the token, because constant use must not extend its life.
    tokio::join!(other.shutdown(), read_until(503));

    // The error must be `no_leader`, so that the client retries and keeps its token.
    let caller = Caller::new("p0", vec![Grant::operator()], Some(Hash::of(&[b"p0"])));
    assert_eq!(
        cluster.service().auth.recheck(&caller).await.unwrap_err().code(),
        ProblemCode::NoLeader
    );
    let events = bounded(text_of(watch)).await;
    assert!(events.contains(r#""code":"no_leader""#), "{events}");
}
