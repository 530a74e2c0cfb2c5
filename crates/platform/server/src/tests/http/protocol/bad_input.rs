//! Invalid, large and slow bodies. Each receives an error response with a hint, and the server
//! keeps running.

use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::tests::support::{Cluster, INSTANCES, bounded, post, put_toml};

/// Sends these bytes and reads until the server closes the connection.
async fn raw(cluster: &Cluster, request: &str) -> String {
    let mut stream = TcpStream::connect(cluster.address()).await.unwrap();
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut response = Vec::new();
    // A connection reset after the response does no harm.
    let _ = stream.read_to_end(&mut response).await;
    String::from_utf8_lossy(&response).into_owned()
}

#[tokio::test]
async fn malformed_json_is_reported_with_line_and_column() {
    let cluster = Cluster::one().await;
    let problem = cluster
        .fails(post(INSTANCES, "{\n  \"id\": \"a\",\n  \"id: 1}"), 400, "invalid_argument")
        .await;
    assert_eq!(problem["location"]["line"], 3, "{problem}");
    assert!(problem["location"]["column"].as_u64().unwrap() > 0);
    for bad in ["", "null", "[]", "{\"id\":\"a\"}x", "{\"id\":\"a\",\"id\":\"b\"}", "\u{feff}{}"] {
        cluster.fails(post(INSTANCES, bad), 400, "invalid_argument").await;
    }
    let twice = "{\"context\":{\"a\":[{\"b\":1,\"b\":2}]}}";
    let huge = "{\"context\":{\"n\":123456789012345678901}}";
    for (bad, words) in
        [(twice, "context.a[0].b: duplicate key"), (huge, "context.n: the number does not fit")]
    {
        let problem = cluster.fails(post(INSTANCES, bad), 400, "invalid_argument").await;
        assert!(problem["detail"].as_str().unwrap().starts_with(words), "{problem}");
    }
    let deep = format!("{{\"context\":{{\"a\":{}{}}}}}", "[".repeat(5_000), "]".repeat(5_000));
    assert_eq!(cluster.post(INSTANCES, &deep).await.0, 400, "nesting is bounded");
    let (_, count) = cluster.get("/v1/machines/lifecycle/count").await;
    assert_eq!(count["total"], 0, "nothing was created");
}

/// Threat: a client crashes a node with an oversized request.
#[tokio::test]
async fn a_huge_body_is_refused_before_it_is_read() {
    let cluster = Cluster::one_with(|config| config.limits.max_body_bytes = 4096).await;
    let announced = raw(
        &cluster,
        "POST /v1/machines/m/instances HTTP/1.1\r\nhost: localhost\r\ncontent-type: application/json\r\n\
         content-length: 99999999999\r\nconnection: close\r\n\r\n",
    )
    .await;
    assert!(announced.starts_with("HTTP/1.1 413"), "{announced}");
    assert!(announced.contains("\"code\":\"too_large\""), "{announced}");
    let chunk = format!("1000\r\n{}\r\n", "x".repeat(4096));
    let unannounced = raw(
        &cluster,
        &format!(
            "POST /v1/machines/m/instances HTTP/1.1\r\nhost: localhost\r\ncontent-type: application/json\r\n\
             transfer-encoding: chunked\r\nconnection: close\r\n\r\n{chunk}{chunk}"
        ),
    )
    .await;
    assert!(unannounced.starts_with("HTTP/1.1 413"), "{unannounced}");
    let ask = put_toml("/v1/machines/m", &"x".repeat(5000)).h2c();
    cluster.fails(ask, 413, "too_large").await;
    assert_eq!(cluster.post(INSTANCES, "{}").await.0, 201, "the server goes on");
}

/// Many clients read only after they have written everything. They used to get a reset instead of
/// the reason, and repeated the request until their deadline.
#[tokio::test]
async fn a_client_can_finish_sending_a_body_that_is_refused() {
    let cluster = Cluster::one_with(|config| config.limits.max_body_bytes = 4096).await;
    // More than the buffers of the sockets can hold.
    let body = vec![b' '; 16 << 20];
    let head = format!(
        "POST {INSTANCES} HTTP/1.1\r\nhost: localhost\r\ncontent-type: application/json\r\n\
         content-length: {}\r\n\r\n",
        body.len()
    );
    let attempt = async || {
        let mut stream = TcpStream::connect(cluster.address()).await?;
        stream.write_all(head.as_bytes()).await?;
        stream.write_all(&body).await?;
        let mut status = [0; 12];
        stream.read_exact(&mut status).await.map(|_| status)
    };
    // The server waits only for a second, which may not be enough on a busy host.
    for _ in 0..30 {
        if let Ok(status) = attempt().await {
            return assert_eq!(&status, b"HTTP/1.1 413");
        }
    }
    panic!("the server resets the connection");
}

/// Sends only the head of a request that announces a body of `length` bytes, and waits for the
/// server's `100 Continue`.
async fn begin_body(cluster: &Cluster, length: usize) -> TcpStream {
    let mut stream = TcpStream::connect(cluster.address()).await.unwrap();
    let head = format!(
        "POST {INSTANCES} HTTP/1.1\r\nhost: localhost\r\ncontent-type: application/json\r\n\
         content-length: {length}\r\nexpect: 100-continue\r\n\r\n"
    );
    stream.write_all(head.as_bytes()).await.unwrap();
    let mut go_on = [0; 25];
    stream.read_exact(&mut go_on).await.unwrap();
    assert!(go_on.starts_with(b"HTTP/1.1 100"), "the server reads the body");
    stream
}

/// Regression test: 128 requests that announced a body and sent no bytes blocked all writes of a
/// node.
///
/// Threat: a client blocks other clients' writes with slow requests.
#[tokio::test]
async fn announced_bodies_take_no_memory_and_block_no_write() {
    let cluster = Cluster::one().await;
    let mut announced = Vec::new();
    for _ in 0..160 {
        announced.push(begin_body(&cluster, 2 << 20).await);
    }
    assert_eq!(cluster.post(INSTANCES, "{}").await.0, 201);
}

/// Partly received request bodies share one memory budget. Even if many connections fill it, a
/// small write on another connection must succeed.
#[tokio::test]
async fn a_connection_gets_at_most_half_of_the_body_budget() {
    let cluster = Cluster::one_with(|config| {
        config.limits.max_body_bytes = 2 << 20;
        // Requests get a quarter of the memory.
        config.limits.memory = Some(32 << 20);
    })
    .await;
    let mut responses = tokio::task::JoinSet::new();
    for _ in 0..16 {
        let mut holder = begin_body(&cluster, 2 << 20).await;
        // This fails if the server has refused the body already.
        let _ = holder.write_all(&vec![b' '; 1_600 << 10]).await;
        responses.spawn(async move {
            let mut response = [0; 12];
            // The server may reset the connection, because it does not read the rest of a refused
            // body.
            (holder.read_exact(&mut response).await.is_ok(), response)
        });
    }
    // Only a few bodies of 1.6 MiB fit into the budget of 8 MiB, so the server must refuse at least
    // 8 of the 16 requests.
    for _ in 0..8 {
        let refused = bounded(responses.join_next()).await;
        let (responded, response) = refused.unwrap().unwrap();
        assert!(!responded || response.starts_with(b"HTTP/1.1 429"), "{response:?}");
    }
    assert!(!responses.is_empty(), "the server keeps some bodies");
    assert_eq!(cluster.post(INSTANCES, "{}").await.0, 201, "a small write still finds room");
    assert_eq!(cluster.get("/v1/machines").await.0, 200);
}

#[tokio::test]
async fn a_body_that_does_not_arrive_ends_the_request() {
    let cluster =
        Cluster::one_with(|config| config.timeouts.body = Duration::from_millis(50)).await;
    let response = raw(
        &cluster,
        "POST /v1/machines/m/instances HTTP/1.1\r\nhost: localhost\r\ncontent-type: application/json\r\n\
         content-length: 100\r\nconnection: close\r\n\r\n{\"id\"",
    )
    .await;
    assert!(response.starts_with("HTTP/1.1 408"), "{response}");
    assert!(response.contains("\"code\":\"request_timeout\""), "{response}");
}

#[tokio::test]
async fn invalid_http_ends_only_its_connection() {
    let cluster = Cluster::one().await;
    for garbage in
        ["\u{0}\u{1}\u{2}\r\n\r\n", "GET / HTTP/9.9\r\n\r\n", "PRI * HTTP/2.0\r\n\r\nXX\r\n\r\nx"]
    {
        raw(&cluster, garbage).await;
    }
    let long = format!("GET / HTTP/1.1\r\nhost: localhost\r\nx: {}\r\n\r\n", "y".repeat(100 << 10));
    let response = raw(&cluster, &long).await;
    assert!(response.is_empty() || response.starts_with("HTTP/1.1 431"), "{response}");
    assert_eq!(cluster.get("/").await.0, 200);
}
