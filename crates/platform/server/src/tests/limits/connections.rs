//! Connections: HTTP/1.1 and HTTP/2 on one port, idle connections, the limits, and server shutdown.

use std::time::Duration;

use bytes::Bytes;
use http_body_util::Full;
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::tests::support::{Cluster, INSTANCES, bounded, get, send, until};

/// Sends `bytes`, and waits until the server closes the connection.
async fn closed_after(cluster: &Cluster, bytes: &str) {
    let mut stream = TcpStream::connect(cluster.address()).await.unwrap();
    stream.write_all(bytes.as_bytes()).await.unwrap();
    let mut rest = Vec::new();
    let _ = bounded(stream.read_to_end(&mut rest)).await;
}

#[tokio::test]
async fn a_connection_without_a_complete_request_is_closed() {
    let cluster =
        Cluster::one_with(|config| config.timeouts.header = Duration::from_millis(50)).await;
    for bytes in
        ["", "P", "PRI * HT", "GET / HTTP/1.1\r\nho", "GET / HTTP/1.1\r\nhost: localhost\r\n\r\n"]
    {
        closed_after(&cluster, bytes).await;
    }
}

/// Regression test: if a client did not read its responses, the server kept them in memory forever.
#[tokio::test]
#[ignore = "needs a long run"]
async fn a_client_that_does_not_read_its_responses_is_disconnected() {
    let cluster =
        Cluster::one_with(|config| config.timeouts.response = Duration::from_secs(3)).await;
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.set_recv_buffer_size(4_096).unwrap();
    let mut stream = socket.connect(cluster.address()).await.unwrap();
    // Send so many requests that the unread responses overflow the socket buffers. The write may
    // fail if the server closes the connection first.
    let ask = "GET / HTTP/1.1\r\nhost: localhost\r\n\r\n".repeat(20_000);
    let _ = bounded(stream.write_all(ask.as_bytes())).await;
    // Only the connection of the scrape remains.
    cluster.metrics_with("quorate_http_connections 1\n").await;
}

/// Regression test: an HTTP/2 connection that responds to pings but sends no requests stayed open
/// forever.
#[tokio::test]
#[ignore = "needs a long run"]
async fn an_idle_http2_connection_is_closed() {
    let cluster = Cluster::one_with(|config| config.timeouts.header = Duration::from_secs(3)).await;
    let stream = TokioIo::new(TcpStream::connect(cluster.address()).await.unwrap());
    let (mut sender, connection) =
        hyper::client::conn::http2::handshake::<_, _, Full<Bytes>>(TokioExecutor::new(), stream)
            .await
            .unwrap();
    let ended = tokio::spawn(connection);
    let request = hyper::Request::get(format!("http://{}/", cluster.address()))
        .body(Full::default())
        .unwrap();
    assert_eq!(sender.send_request(request).await.unwrap().status(), 200);
    let _ = bounded(ended).await;
}

/// The server limits the number of concurrent requests on an HTTP/2 connection; further requests
/// wait. The server also refuses a request whose headers are too large.
#[tokio::test]
async fn http2_streams_and_headers_are_bounded() {
    let cluster = Cluster::one_with(|config| config.limits.max_streams = 4).await;
    let stream = TokioIo::new(TcpStream::connect(cluster.address()).await.unwrap());
    let (sender, connection) =
        hyper::client::conn::http2::handshake::<_, _, Full<Bytes>>(TokioExecutor::new(), stream)
            .await
            .unwrap();
    tokio::spawn(connection);
    let request = |value: &str| {
        let request =
            hyper::Request::get(format!("http://{}/", cluster.address())).header("x", value);
        request.body(Full::default()).unwrap()
    };
    // Complete one request first, so that the client has received the server's HTTP/2 limit for
    // concurrent streams.
    assert_eq!(sender.clone().send_request(request("first")).await.unwrap().status(), 200);
    let mut responses = tokio::task::JoinSet::new();
    for _ in 0..100 {
        responses.spawn(sender.clone().send_request(request("small")));
    }
    for response in responses.join_all().await {
        assert_eq!(response.unwrap().status(), 200);
    }
    let huge = sender.clone().send_request(request(&"y".repeat(100 << 10))).await;
    assert!(huge.is_err() || huge.is_ok_and(|response| response.status() == 431));
    assert_eq!(cluster.get("/").await.0, 200);
}

#[tokio::test]
async fn an_excess_connection_gets_an_error_response() {
    let cluster = Cluster::one_with(|config| config.limits.max_connections = 1).await;
    let mut first = TcpStream::connect(cluster.address()).await.unwrap();
    // An idle connection would be evicted, so keep this one busy.
    first.write_all(b"GET /v1/watch HTTP/1.1\r\nhost: localhost\r\n\r\n").await.unwrap();
    let mut begin = [0; 15];
    first.read_exact(&mut begin).await.unwrap();
    assert_eq!(&begin, b"HTTP/1.1 200 OK");
    let response = send(cluster.address(), get("/")).await;
    let text = String::from_utf8_lossy(&response.body).into_owned();
    assert_eq!(response.status, 503, "{text}");
    let problem: quorate_api::problem::Problem = serde_json::from_str(&text).unwrap();
    assert_eq!(problem.code, quorate_api::problem::ProblemCode::Overloaded);
    drop(first);
    // The server allows only one connection at a time. Retry until the server has noticed that the
    // connection `first` is closed.
    until(async || send(cluster.address(), get("/")).await.status == 200).await;
}

#[tokio::test]
async fn a_stopping_server_completes_accepted_requests_and_refuses_new_ones() {
    let cluster = Cluster::one().await;
    let address = cluster.address();
    cluster.post(INSTANCES, r#"{"id":"a"}"#).await;
    let mut idle = TcpStream::connect(address).await.unwrap();
    let mut stream = TcpStream::connect(address).await.unwrap();
    let head = "POST /v1/machines/lifecycle/instances/a/proposals HTTP/1.1\r\nhost: localhost\r\n\
                content-type: application/json\r\ncontent-length: 17\r\nexpect: 100-continue\r\n\r\n";
    stream.write_all(head.as_bytes()).await.unwrap();
    let mut go_on = [0; 25];
    stream.read_exact(&mut go_on).await.unwrap();
    assert_eq!(&go_on, b"HTTP/1.1 100 Continue\r\n\r\n");
    let stopping = tokio::spawn(cluster.stop());
    // Wait until the server closes the idle connection. This shows that the server's shutdown has
    // begun.
    let mut nothing = Vec::new();
    let _ = idle.read_to_end(&mut nothing).await;
    stream.write_all(br#"{"event":"start"}"#).await.unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).await.unwrap();
    assert!(response.starts_with("HTTP/1.1 200"), "{response}");
    assert!(response.contains(r#""outcome":"committed""#), "{response}");
    stopping.await.unwrap();
    assert!(TcpStream::connect(address).await.is_err(), "nobody listens any more");
}

#[tokio::test]
async fn metrics_use_the_openmetrics_text_format() {
    let cluster = Cluster::one().await;
    cluster.post(INSTANCES, r#"{"id":"a"}"#).await;
    let proposals = format!("{INSTANCES}/a/proposals");
    cluster.post(&proposals, r#"{"event":"start"}"#).await;
    cluster.post(&proposals, r#"{"event":"start"}"#).await;
    cluster.get("/no/such/route").await;
    let response = send(cluster.address(), get("/metrics")).await;
    assert_eq!(response.status, 200);
    assert_eq!(
        response.headers["content-type"],
        "application/openmetrics-text; version=1.0.0; charset=utf-8"
    );
    let page = String::from_utf8(response.body.to_vec()).unwrap();
    assert!(page.ends_with("# EOF\n"));
    for line in [
        r#"quorate_outcomes_total{outcome="committed"} 1"#,
        r#"quorate_outcomes_total{outcome="created"} 1"#,
        r#"quorate_outcomes_total{outcome="no_transition"} 1"#,
        r#"quorate_http_requests_total{method="GET",route="unmatched",status="404"} 1"#,
        r#"quorate_http_request_duration_seconds_count{method="POST",route="/v1/machines/{machine}/instances"} 1"#,
        "quorate_http_connections",
        "quorate_term",
        "quorate_commit_index",
        "quorate_applied_index",
        "quorate_role",
    ] {
        assert!(page.contains(line), "{line} in\n{page}");
    }
    let mut families: Vec<_> = page.lines().filter(|line| line.starts_with("# TYPE ")).collect();
    let count = families.len();
    families.sort_unstable();
    families.dedup();
    assert_eq!(families.len(), count, "no family is response twice");
    let histograms = families.iter().filter(|family| family.ends_with(" histogram"));
    for name in histograms.map(|family| family.split(' ').nth(2).unwrap()) {
        let ends = page.lines().any(|line| line.starts_with(name) && line.contains(r#"le="+Inf""#));
        assert!(ends, "every histogram ends in infinity: {name}");
    }
    assert_eq!(cluster.get("/metrics?x=1").await.0, 400);
}
