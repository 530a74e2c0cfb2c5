//! Records requests with their responses, and checks that another version responds the same.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Write};
use std::net::TcpStream;

use quorate_e2e::{Cluster, TIMEOUT, wait_until};
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The number of events to read from a watch, which has no end.
const WATCHED_EVENTS: usize = 20;
/// Text for people, which any release may reword.
const WORDING: [&str; 3] = ["detail", "hint", "warnings"];
/// Objects in which an additional key is a change of the data, rather than a new field of the API.
const EXACT: [&str; 4] = ["context", "data", "definition", "states"];

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Exchange {
    pub(super) request: Request,
    pub(super) status: u16,
    /// The body. A stream is an array of its lines or events.
    pub(super) response: Value,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Request {
    /// The method and the path.
    pub(super) line: String,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) headers: BTreeMap<String, String>,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(super) body: String,
}

impl Request {
    pub(super) fn new(line: impl Into<String>) -> Request {
        Request { line: line.into(), headers: BTreeMap::new(), body: String::new() }
    }

    pub(super) fn header(mut self, name: &str, value: &str) -> Request {
        self.headers.insert(name.to_owned(), value.to_owned());
        self
    }

    pub(super) fn body(self, media_type: &str, body: String) -> Request {
        Request { body, ..self }.header("Content-Type", media_type)
    }
}

/// The API of one node. It does not use the Rust client, which would hide changes of the JSON.
pub(super) struct Api {
    address: String,
}

impl Api {
    pub(super) fn new(cluster: &Cluster, node: usize) -> Api {
        Api { address: cluster.api(node).to_owned() }
    }

    /// Sends a request until the cluster is available. Writes must be idempotent.
    pub(super) fn send(&self, request: Request) -> Exchange {
        let mut last = Err(io::ErrorKind::NotConnected.into());
        let is_final = |(status, body): &(u16, Value)| {
            let has_failed = |line: &Value| line.get("applied").is_some();
            ![429, 503, 504].contains(status)
                && !body.as_array().is_some_and(|lines| lines.iter().any(has_failed))
        };
        let waited = wait_until("the node responds", || {
            last = self.attempt(&request);
            last.as_ref().is_ok_and(is_final)
        });
        assert!(waited.is_ok(), "{request:?}: {last:?}");
        let (status, response) = last.unwrap();
        Exchange { request, status, response }
    }

    fn attempt(&self, request: &Request) -> io::Result<(u16, Value)> {
        let Request { line, headers, body } = request;
        // A response in HTTP/1.0 is not chunked.
        let mut text = format!("{line} HTTP/1.0\r\nHost: localhost\r\n");
        text.extend(headers.iter().map(|(name, value)| format!("{name}: {value}\r\n")));
        text += &format!("Content-Length: {}\r\n\r\n{body}", body.len());
        let mut stream = TcpStream::connect(&self.address)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        stream.write_all(text.as_bytes())?;

        let mut reader = BufReader::new(stream);
        let head = read_head(&mut reader)?;
        let status = quorate_e2e::http::status(&head).ok_or(io::ErrorKind::UnexpectedEof)?;
        let is_watch = head.contains("text/event-stream");
        if !is_watch && !head.contains("ndjson") {
            return Ok((status, serde_json::from_reader(reader)?));
        }
        let mut values = Vec::new();
        for line in reader.lines() {
            let line = line?;
            let json = if is_watch { line.strip_prefix("data:") } else { Some(&*line) };
            values.extend(json.map(serde_json::from_str::<Value>).transpose()?);
            if is_watch && values.len() == WATCHED_EVENTS {
                break;
            }
        }
        // The lines of a batch may be answered in any order.
        values.sort_by_key(|value| value["line"].as_u64().unwrap_or(u64::MAX));
        Ok((status, values.into()))
    }

    /// Checks that the node responds as recorded, apart from wording and new fields.
    pub(super) fn replay(&self, exchanges: &[Exchange]) {
        assert!(!exchanges.is_empty());
        for Exchange { request, status, response } in exchanges {
            let actual = self.send(request.clone());
            assert!(
                actual.status == *status && includes(&actual.response, response),
                "{request:?}\nexpected {status} {response}\n     got {} {}",
                actual.status,
                actual.response
            );
        }
    }
}

/// Reads the first line and the headers of a request or a response.
pub(super) fn read_head(reader: &mut impl BufRead) -> io::Result<String> {
    let mut head = String::new();
    while reader.read_line(&mut head)? > "\r\n".len() {}
    Ok(head)
}

/// Whether `actual` says all that `expected` says.
pub(super) fn includes(actual: &Value, expected: &Value) -> bool {
    match (actual, expected) {
        (Value::Object(actual), Value::Object(expected)) => expected.iter().all(|(key, value)| {
            let key = key.as_str();
            let matches = |actual| match EXACT.contains(&key) && value.get("position").is_none() {
                true => actual == value,
                false => includes(actual, value),
            };
            WORDING.contains(&key) || actual.get(key).is_some_and(matches)
        }),
        (Value::Array(actual), Value::Array(expected)) => {
            actual.len() == expected.len()
                && actual.iter().zip(expected).all(|(actual, value)| includes(actual, value))
        }
        _ => actual == expected,
    }
}

/// Removes fields at any depth, so that they are not compared.
pub(super) fn forget(value: &mut Value, keys: &[&str]) {
    if let Some(object) = value.as_object_mut() {
        object.retain(|key, _| !keys.contains(&key.as_str()));
        object.values_mut().for_each(|value| forget(value, keys));
    }
    value.as_array_mut().into_iter().flatten().for_each(|value| forget(value, keys));
}

#[test]
fn a_response_may_only_gain_fields_and_change_its_wording() {
    use serde_json::json;
    let old = json!({ "rows": [{ "id": "a", "context": { "n": 1 } }], "detail": "no" });
    let has_old = |row: Value| includes(&json!({ "rows": [row], "detail": "No." }), &old);
    assert!(has_old(json!({ "id": "a", "context": { "n": 1 }, "new": true })));
    assert!(!has_old(json!({ "id": "b", "context": { "n": 1 } })));
    assert!(!has_old(json!({ "context": { "n": 1 } })));
    assert!(!has_old(json!({ "id": "a", "context": { "n": 1, "m": 2 } })));
    assert!(!includes(&json!({ "rows": [] }), &old));
}
