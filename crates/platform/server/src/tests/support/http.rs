//! Requests over a socket, whose responses are read to their end.

use std::net::SocketAddr;

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::header::{CONTENT_TYPE, HeaderMap};
use hyper::{Request, Version};
use hyper_util::rt::{TokioExecutor, TokioIo};
use quorate_api::problem::{MEDIA_TYPE, Problem};
use serde_json::{Value, json};
use tokio::net::TcpStream;

use super::{Cluster, retry, until};

/// An HTTP request that a test sends.
#[derive(Clone, Debug)]
pub(crate) struct TestRequest {
    pub(crate) method: &'static str,
    pub(crate) path: String,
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

impl Cluster {
    pub(crate) async fn check(&self, ask: TestRequest) -> (u16, Value) {
        self.check_on(0, ask).await
    }

    /// Sends a request to one server and checks that the response is well-formed; see [`json_of`].
    pub(crate) async fn check_on(&self, server: usize, ask: TestRequest) -> (u16, Value) {
        let response = send(self.servers[server].api_address().unwrap(), ask.clone()).await;
        json_of(&ask, &response)
    }

    pub(crate) async fn get(&self, path: &str) -> (u16, Value) {
        self.check(get(path)).await
    }

    pub(crate) async fn post(&self, path: &str, body: &str) -> (u16, Value) {
        self.check(post(path, body)).await
    }

    /// Checks that a request receives an error or a rejection, and returns that.
    pub(crate) async fn fails(&self, ask: TestRequest, status: u16, code: &str) -> Value {
        let (actual, body) = self.check(ask.clone()).await;
        assert_eq!((actual, body["code"].as_str()), (status, Some(code)), "{ask:?}: {body}");
        body
    }

    /// Repeats a GET request until its status and body are the wanted ones.
    pub(crate) async fn get_until(
        &self,
        path: &str,
        wanted: impl Fn(u16, &Value) -> bool,
    ) -> Value {
        let attempt = async || match self.get(path).await {
            (status, body) if wanted(status, &body) => Ok(body),
            (status, body) => Err(format!("{path} says {status} {body}")),
        };
        retry(attempt).await
    }

    pub(crate) async fn text(&self, path: &str) -> String {
        String::from_utf8(send(self.address(), get(path)).await.body.to_vec()).unwrap()
    }

    /// Scrapes until the page has `text`. On a busy host, a scrape may have old values.
    pub(crate) async fn metrics_with(&self, text: &str) -> String {
        let attempt = async || {
            let page = self.text("/metrics").await;
            if page.contains(text) { Ok(page) } else { Err(format!("no {text} in {page}")) }
        };
        retry(attempt).await
    }

    /// Adds a version of a machine, in TOML.
    pub(crate) async fn define(&self, machine: &str, source: &str) {
        let (status, body) = self.check(put_toml(&format!("/v1/machines/{machine}"), source)).await;
        assert_eq!(status, 201, "{body}");
    }

    pub(crate) async fn create(&self, machine: &str, id: &str) {
        let path = format!("/v1/machines/{machine}/instances");
        let (status, body) = self.post(&path, &json!({ "id": id }).to_string()).await;
        assert_eq!(status, 201, "{body}");
    }

    /// Sends a batch to one server, and returns the responses without the end line.
    pub(crate) async fn run_batch(&self, server: usize, batch: TestRequest) -> Vec<Value> {
        let response = send(self.servers[server].api_address().unwrap(), batch).await;
        assert_eq!(response.status, 200, "{response:?}");
        let text = std::str::from_utf8(&response.body).unwrap();
        let mut lines: Vec<Value> = text.lines().map(|line| line.parse().unwrap()).collect();
        assert_eq!(lines.pop(), Some(json!({ "complete": true, "responses": lines.len() })));
        lines
    }

    /// Makes a node the leader. On a busy host, that may take several attempts.
    pub(crate) async fn hand_over(&self, to: u64) {
        let body = json!({ "to": to }).to_string();
        let leads = async || {
            let (status, response) = self.post("/v1/cluster/transfer", &body).await;
            status == 200 && response["leader"] == to
        };
        until(leads).await;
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

pub(crate) fn put(path: &str, body: &str) -> TestRequest {
    post(path, body).method("PUT")
}

pub(crate) fn delete(path: &str) -> TestRequest {
    get(path).method("DELETE")
}

pub(crate) fn batch(lines: &[Value]) -> TestRequest {
    batch_of(&lines.iter().map(|line| format!("{line}\n")).collect::<String>())
}

pub(crate) fn batch_of(text: &str) -> TestRequest {
    get("/v1/proposals").method("POST").header("content-type", "application/x-ndjson").body(text)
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
