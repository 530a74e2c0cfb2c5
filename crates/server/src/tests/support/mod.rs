//! Starts servers and sends requests for the tests. [`Cluster::check`] also checks that each
//! response is well-formed.

pub(crate) mod h2;

use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::time::{Duration, Instant};

use crate::{Listeners, MemberSettings, RunningServer, Server, ServerConfig};
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::header::{CONTENT_TYPE, HeaderMap};
use hyper::{Request, Version};
use hyper_util::rt::{TokioExecutor, TokioIo};
use quorate_api::problem::{MEDIA_TYPE, Problem};
use serde_json::Value;
use tempfile::TempDir;
use tokio::net::TcpStream;

/// The servers of one cluster. Each has free ports and its own directory.
pub(crate) struct Cluster {
    pub(crate) servers: Vec<RunningServer>,
    pub(crate) directory: TempDir,
}

/// An HTTP request that a test sends.
#[derive(Clone, Debug)]
pub(crate) struct TestRequest {
    pub(crate) method: &'static str,
    path: String,
    headers: Vec<(String, String)>,
    pub(crate) body: Bytes,
    version: Version,
}

/// An HTTP response that a test has received.
#[derive(Debug)]
pub(crate) struct TestResponse {
    pub(crate) status: u16,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Bytes,
}

/// The time limit of every wait. It only ends a test that hangs.
pub(crate) const DEADLINE: Duration = Duration::from_secs(180);

/// Pauses between two looks at a condition. A loop without it takes a core from the other tests.
pub(crate) async fn pause() {
    tokio::time::sleep(Duration::from_millis(20)).await;
}

/// A machine with the task `send`, whose leases outlast any test.
pub(crate) const MAIL: &str = r#"
format = 1
machine = "mail"
version = 1
initial = "Sending"
context.to = { type = "string", default = "ann" }
tasks.send = { lease = "1h", timeout = "2h", output.id = { type = "string", optional = true } }
states.Sending.invoke = { task = "send", onDone = "Sent" }
states.Sending.on.cancel = "Cancelled"
states.Sent.type = "final"
states.Cancelled.type = "final"
"#;

/// Settings for tests. Nodes may be slow on a busy machine, so the election timeout is the default
/// one, and requests get more time.
pub(crate) fn settings(directory: &Path) -> ServerConfig {
    let mut config = ServerConfig::default();
    config.node.data_dir = directory.to_owned();
    config.listen.api = "127.0.0.1:0".to_owned();
    config.listen.peer = "127.0.0.1:0".to_owned();
    config.limits.segment_bytes = 4 << 20;
    config.timeouts.proposal = Duration::from_secs(60);
    config.timeouts.read = Duration::from_secs(30);
    config
}

impl Cluster {
    /// Starts a cluster with one node.
    pub(crate) async fn one() -> Cluster {
        Cluster::one_with(|_| ()).await
    }

    /// Starts a cluster with one node, after `change` has adjusted the settings.
    pub(crate) async fn one_with(change: impl FnOnce(&mut ServerConfig)) -> Cluster {
        let directory = tempfile::tempdir().unwrap();
        let mut config = settings(&directory.path().join("1"));
        // In a cluster of one node, a short election timeout speeds up the start and cannot cause
        // leader changes.
        config.timeouts.election = Duration::from_millis(50);
        config.timeouts.heartbeat = Duration::from_millis(10);
        change(&mut config);
        let server = Server::start(config).await.unwrap();
        server.node().init_cluster().await.unwrap();
        server.node().ready().await.unwrap();
        Cluster { servers: vec![server], directory }
    }

    /// A cluster with three nodes. All sockets are bound before the first node starts.
    pub(crate) async fn three() -> Cluster {
        Cluster::three_with(|_| ()).await
    }

    /// Starts a cluster with three nodes, after `change` has adjusted the settings.
    pub(crate) async fn three_with(change: impl Fn(&mut ServerConfig)) -> Cluster {
        let directory = tempfile::tempdir().unwrap();
        let bind = || TcpListener::bind("127.0.0.1:0").unwrap();
        let sockets: Vec<_> = (0..3).map(|_| (bind(), bind())).collect();
        let text = |listener: &TcpListener| listener.local_addr().unwrap().to_string();
        let members: Vec<_> = (1..)
            .zip(&sockets)
            .map(|(id, (api, peer))| MemberSettings { id, peer: text(peer), api: Some(text(api)) })
            .collect();
        let mut servers = Vec::new();
        for (id, (api, peer)) in (1..).zip(sockets) {
            let mut config = settings(&directory.path().join(id.to_string()));
            config.node.id = id;
            config.cluster.members = members.clone();
            change(&mut config);
            let listeners = Listeners { api: Some(api), peer: Some(peer) };
            servers.push(Server::start_on(config, listeners).await.unwrap());
        }
        servers[0].node().init_cluster().await.unwrap();
        for server in &servers {
            server.node().ready().await.unwrap();
        }
        Cluster { servers, directory }
    }

    /// The address of the first server.
    pub(crate) fn address(&self) -> SocketAddr {
        self.servers[0].api_address()
    }

    /// Sends a request to the first server.
    pub(crate) async fn check(&self, ask: TestRequest) -> (u16, Value) {
        self.check_on(0, ask).await
    }

    /// Sends a request to one server and checks that the response is well-formed; see [`json_of`].
    pub(crate) async fn check_on(&self, server: usize, ask: TestRequest) -> (u16, Value) {
        let response = send(self.servers[server].api_address(), ask.clone()).await;
        json_of(&ask, &response)
    }

    /// Sends a GET request.
    pub(crate) async fn get(&self, path: &str) -> (u16, Value) {
        self.check(get(path)).await
    }

    /// Sends a GET request until the response is the expected one, because the nodes need some time
    /// to learn about each other.
    pub(crate) async fn get_until(
        &self,
        path: &str,
        wanted: impl Fn(u16, &Value) -> bool,
    ) -> Value {
        let begin = Instant::now();
        loop {
            let (status, response) = self.get(path).await;
            if wanted(status, &response) {
                return response;
            }
            assert!(begin.elapsed() < DEADLINE, "{path} says {status} {response}");
            pause().await;
        }
    }

    /// Makes a node the leader. On a slow machine the transfer may fail; then it is repeated.
    pub(crate) async fn hand_over(&self, to: u64) {
        let begin = Instant::now();
        let body = serde_json::json!({ "to": to }).to_string();
        loop {
            let (status, response) = self.post("/v1/cluster/transfer", &body).await;
            if (status, &response["leader"]) == (200, &Value::from(to)) {
                return;
            }
            assert!(
                status != 400 && begin.elapsed() < DEADLINE,
                "node {to} does not lead: {status} {response}"
            );
        }
    }

    /// Sends a POST request with a JSON body.
    pub(crate) async fn post(&self, path: &str, body: &str) -> (u16, Value) {
        self.check(post(path, body)).await
    }

    /// Stops all servers.
    pub(crate) async fn stop(self) -> TempDir {
        for server in self.servers {
            server.shutdown().await;
        }
        self.directory
    }
}

/// Parses the body as JSON. Also checks the media type and the status, and that an error has a hint
/// and shows no server internals.
pub(crate) fn json_of(ask: &TestRequest, response: &TestResponse) -> (u16, Value) {
    let media_type = response
        .headers
        .get(CONTENT_TYPE)
        .unwrap_or_else(|| panic!("no media type: {ask:?} {response:?}"));
    let value: Value = serde_json::from_slice(&response.body)
        .unwrap_or_else(|error| panic!("{error}: {ask:?} {response:?}"));
    if media_type == MEDIA_TYPE {
        let problem: Problem = serde_json::from_value(value.clone()).unwrap();
        assert_eq!(problem.status_codes().status, response.status, "the status of {value}");
        assert!(!problem.hint.is_empty(), "what to do next: {value}");
        let text = value.to_string();
        assert!(!text.contains("/tmp") && !text.contains(".rs:"), "nothing of the inside: {text}");
    } else {
        assert_eq!(media_type, "application/json", "{ask:?}");
        let rejected = value.get("outcome") == Some(&Value::from("rejected"));
        assert!(
            response.status < 300 || rejected,
            "an error without a problem: {ask:?} {response:?}"
        );
    }
    (response.status, value)
}

/// A request without a body.
pub(crate) fn get(path: &str) -> TestRequest {
    TestRequest {
        method: "GET",
        path: path.to_owned(),
        headers: Vec::new(),
        body: Bytes::new(),
        version: Version::HTTP_11,
    }
}

/// A request with a JSON body.
pub(crate) fn post(path: &str, body: &str) -> TestRequest {
    get(path).method("POST").header("content-type", "application/json").body(body)
}

/// A PUT request with a TOML definition as its body.
pub(crate) fn put_toml(path: &str, body: &str) -> TestRequest {
    get(path).method("PUT").header("content-type", "application/toml").body(body)
}

impl TestRequest {
    /// Sets the HTTP method of the request.
    pub(crate) fn method(mut self, method: &'static str) -> TestRequest {
        self.method = method;
        self
    }

    /// Adds a header. The same header can be added twice.
    pub(crate) fn header(mut self, name: &str, value: &str) -> TestRequest {
        self.headers.push((name.to_owned(), value.to_owned()));
        self
    }

    /// Sets the body of the HTTP request.
    pub(crate) fn body(mut self, body: impl Into<Vec<u8>>) -> TestRequest {
        self.body = Bytes::from(body.into());
        self
    }

    /// Uses HTTP/2 without an upgrade.
    pub(crate) fn h2c(mut self) -> TestRequest {
        self.version = Version::HTTP_2;
        self
    }
}

/// Sends a request over a new connection.
pub(crate) async fn send(address: SocketAddr, ask: TestRequest) -> TestResponse {
    let target = match ask.version {
        Version::HTTP_2 => format!("http://{address}{}", ask.path),
        _ => ask.path.clone(),
    };
    let mut request = Request::builder().method(ask.method).uri(target);
    if ask.headers.iter().all(|(name, _)| name != "host") {
        request = request.header("host", address.to_string());
    }
    for (name, value) in &ask.headers {
        request = request.header(name.as_str(), value.as_bytes());
    }
    let request = request.version(ask.version).body(Full::new(ask.body)).unwrap();
    let stream = TokioIo::new(TcpStream::connect(address).await.unwrap());
    let response = if ask.version == Version::HTTP_2 {
        let (mut sender, connection) =
            hyper::client::conn::http2::handshake(TokioExecutor::new(), stream).await.unwrap();
        tokio::spawn(connection);
        sender.send_request(request).await.unwrap()
    } else {
        let (mut sender, connection) = hyper::client::conn::http1::handshake(stream).await.unwrap();
        tokio::spawn(connection);
        sender.send_request(request).await.unwrap()
    };
    let (head, body) = response.into_parts();
    TestResponse {
        status: head.status.as_u16(),
        headers: head.headers,
        body: body.collect().await.unwrap().to_bytes(),
    }
}
