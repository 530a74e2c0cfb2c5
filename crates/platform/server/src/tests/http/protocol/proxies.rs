//! What proxies, load balancers and generated clients need from the server.

use std::fmt::Write as _;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::tests::support::h2::H2;
use crate::tests::support::{Cluster, batch_of, bounded, delete, get};

const NDJSON: &str = "application/x-ndjson";

fn lines(ids: std::ops::Range<usize>, padding: usize) -> String {
    let line = |id: usize| {
        format!(
            "{}{}\n",
            json!({ "machine": "lifecycle", "id": id.to_string() }),
            " ".repeat(padding)
        )
    };
    ids.map(line).collect()
}

async fn instances(cluster: &Cluster) -> Value {
    cluster.get("/v1/machines/lifecycle/count").await.1["total"].clone()
}

/// Uploads three parts like Caddy 2.11 or Traefik 3.7: once the response has begun, the proxy drops
/// the part in the middle. Returns the response.
async fn upload_through_lossy_proxy(
    cluster: &Cluster,
    parts: [String; 3],
    len: Option<usize>,
) -> String {
    let framing =
        len.map_or("transfer-encoding: chunked".to_owned(), |len| format!("content-length: {len}"));
    let mut stream = TcpStream::connect(cluster.address()).await.unwrap();
    let head = format!(
        "POST /v1/proposals HTTP/1.1\r\nhost: localhost\r\ncontent-type: {NDJSON}\r\nconnection: close\r\n{framing}\r\n\r\n"
    );
    let [first, middle, mut last] = parts
        .map(|part| if len.is_some() { part } else { format!("{:x}\r\n{part}\r\n", part.len()) });
    if len.is_none() {
        write!(last, "0\r\n\r\n").unwrap();
    }
    stream.write_all((head + &first).as_bytes()).await.unwrap();
    if tokio::time::timeout(Duration::from_millis(500), stream.peek(&mut [0])).await.is_err() {
        stream.write_all(middle.as_bytes()).await.unwrap();
    }
    stream.write_all(last.as_bytes()).await.unwrap();
    let mut response = String::new();
    bounded(stream.read_to_string(&mut response)).await.unwrap();
    response
}

/// Regression test: batches lost lines from the middle and still ended cleanly.
#[tokio::test]
async fn the_response_to_a_batch_begins_only_after_its_body_has_ended() {
    let cluster = Cluster::one().await;
    let cases = [(0, true), (50_000, true), (0, false)];
    for (case, (padding, has_length)) in cases.into_iter().enumerate() {
        let parts =
            [0, 10, 20].map(|start| lines(30 * case + start..30 * case + start + 10, padding));
        let len = has_length.then(|| parts.concat().len());
        let response = upload_through_lossy_proxy(&cluster, parts, len).await;
        assert!(
            response.contains(r#"{"complete":true,"responses":30}"#),
            "case {case}: {response}"
        );
        assert_eq!(instances(&cluster).await, 30 * (case + 1));
    }
}

#[tokio::test]
async fn a_batch_that_is_shorter_than_announced_applies_nothing() {
    let cluster = Cluster::one().await;
    let body = lines(0..10, 0);
    let mut stream = TcpStream::connect(cluster.address()).await.unwrap();
    let head = format!(
        "POST /v1/proposals HTTP/1.1\r\nhost: localhost\r\ncontent-type: {NDJSON}\r\ncontent-length: 3000000"
    );
    stream.write_all(format!("{head}\r\n\r\n{body}").as_bytes()).await.unwrap();
    stream.shutdown().await.unwrap();
    let mut response = String::new();
    let _ = bounded(stream.read_to_string(&mut response)).await;
    assert!(response.is_empty() || response.starts_with("HTTP/1.1 400"), "{response}");
    assert_eq!(instances(&cluster).await, 0);
}

#[tokio::test]
async fn a_batch_that_cannot_be_buffered_applies_nothing() {
    let cluster = Cluster::one_with(|config| {
        config.limits.max_body_bytes = 1 << 20;
        config.limits.memory = Some(32 << 20);
    })
    .await;
    let body = lines(0..50, 50_000);
    cluster.fails(batch_of(&body), 413, "too_large").await;
    let client = H2::plain(&cluster.servers[0]).await;
    client
        .open("POST", "/v1/proposals", NDJSON, body)
        .finish()
        .ends_with("too_large", "no length")
        .await;
    assert_eq!(instances(&cluster).await, 0);
}

/// Regression test: nginx 1.22 buffered the feed, so that its clients got nothing.
#[tokio::test]
async fn streams_tell_proxies_not_to_buffer_them() {
    let cluster = Cluster::one().await;
    let client = H2::plain(&cluster.servers[0]).await;
    for mut stream in [
        client.get("/v1/watch"),
        client.get("/v1/backup"),
        client.open("POST", "/v1/proposals", NDJSON, "").finish(),
    ] {
        let head = stream.read_until("200").await;
        assert!(
            head.contains(r#""x-accel-buffering": "no""#)
                && head.contains(r#""cache-control": "no-cache"#),
            "{head}"
        );
    }
}

/// Regression test: httpx-sse 0.4 reported a tick without data as an empty event, and eventsource
/// 4.1 ignored its id and lost a change on reconnect.
#[tokio::test]
#[ignore = "needs a long run"]
async fn a_heartbeat_is_a_named_event_with_a_position_to_resume_from() {
    let cluster = Cluster::one().await;
    let client = H2::plain(&cluster.servers[0]).await;
    let mut watch = client.get("/v1/watch?id=b");
    let first = watch.read_until("}\n\n").await;
    assert!(first.contains("\nretry: 1000\nevent: position\n"), "{first}");
    let position_in = |event: &str| {
        let position = event.split("\nid: ").nth(1).unwrap().lines().next().unwrap().to_owned();
        assert!(
            event.ends_with(&format!(
                "event: position\nid: {position}\ndata: {}\n\n",
                json!({ "position": position })
            )),
            "{event}"
        );
        position
    };
    let start = position_in(&first);

    // The filter excludes this event, but a later heartbeat moves past it.
    cluster.post("/v1/machines/lifecycle/instances", r#"{"id":"a"}"#).await;
    let later = bounded(async {
        loop {
            let position = position_in(&watch.read_until("}\n\n").await);
            if position != start {
                return position;
            }
        }
    });
    let later = later.await;
    cluster.post("/v1/machines/lifecycle/instances", r#"{"id":"b"}"#).await;
    for (from, has_a) in [(start, true), (later, false)] {
        let events = client.get(&format!("/v1/watch?from={from}")).read_until(r#""id":"b""#).await;
        assert_eq!(events.contains(r#""id":"a""#), has_a, "{events}");
    }
}

/// Regression test: Envoy 1.40 sends the name of its cluster as the host, and got 421.
#[tokio::test]
async fn probes_accept_any_host() {
    let cluster = Cluster::one().await;
    for path in ["/livez?exclude=loop", "/readyz?exclude=loop,applied"] {
        assert_eq!(
            cluster.check(get(path).header("host", "quorate_cluster")).await.0,
            200,
            "{path}"
        );
    }
}

/// Regression test: generated clients send no Content-Type without a body, and got 415.
#[tokio::test]
async fn a_write_without_a_body_needs_no_content_type_unless_a_browser_sends_it() {
    let cluster = Cluster::one().await;
    cluster.post("/v1/machines/lifecycle/instances", r#"{"id":"a"}"#).await;
    let delete = delete("/v1/machines/lifecycle/instances/a?force=true&reason=test");
    assert_eq!(cluster.check(delete).await.1["outcome"], "deleted");

    let resume = get("/v1/machines/lifecycle/resume").method("POST");
    assert_eq!(cluster.check(resume.clone()).await.0, 200);
    let from_page = resume.header("origin", "https://evil.example");
    assert_eq!(cluster.check(from_page).await.0, 415);
}
