//! The streams of instances, over HTTP and server-sent events.

use axum::body::{Body, BodyDataStream};
use axum::extract::Request;
use axum::http::{Method, Uri};
use futures_util::StreamExt;
use serde_json::{Value, json};

use crate::service::{RequestContext, StreamPath, StreamStartParams};
use crate::tests::support::{Cluster, batch, bounded, delete, get, post};

const CHAT: &str = r#"
format = 1
machine = "chat"
version = 1
initial = "Open"
context.topic = { type = "string", default = "billing" }
streams.lines = { items.type = "string", retention.maxItems = 300 }
streams.notes = { items.type = "string", roles = ["support"] }
tasks.reply = { lease = "1h", timeout = "2h" }
states.Open = { invoke = { task = "reply", onDone = "Closed" }, on.close = "Closed" }
states.Closed.type = "final"
"#;
const INSTANCE: &str = "/v1/machines/chat/instances/1";
const LINES: &str = "/v1/machines/chat/instances/1/streams/lines";

async fn start() -> Cluster {
    let cluster = Cluster::with_principals(&["operator", "worker", "proposer"]).await;
    cluster.define("chat", CHAT).await;
    cluster.create("chat", "1").await;
    cluster
}

async fn append(cluster: &Cluster, items: &[&str]) {
    let (status, body) = cluster.post(LINES, &json!({ "items": items }).to_string()).await;
    assert_eq!(status, 200, "{body}");
}

async fn lease(cluster: &Cluster) -> String {
    let poll = r#"{"worker":"w","tasks":["reply"]}"#;
    let (_, polled) = cluster.post("/v1/machines/chat/tasks/poll", poll).await;
    polled["tasks"][0]["lease"].as_str().unwrap().to_owned()
}

async fn close(cluster: &Cluster) {
    assert_eq!(cluster.post(&format!("{INSTANCE}/proposals"), r#"{"event":"close"}"#).await.0, 200);
}

fn items(page: &Value) -> Vec<&str> {
    page["records"].as_array().unwrap().iter().filter_map(|it| it["item"].as_str()).collect()
}

/// Reads server-sent events as a browser does.
struct EventSource {
    body: BodyDataStream,
    buffer: String,
    last_id: String,
}

impl EventSource {
    /// The error is a status at which a browser gives up.
    async fn open(cluster: &Cluster, path: &str, last_id: &str) -> Result<EventSource, u16> {
        let request = Request::get(path).header("authorization", "Bearer p0");
        let request = request.header("last-event-id", last_id).body(Body::empty()).unwrap();
        let response = cluster.call(request).await;
        if response.status() != 200 {
            return Err(response.status().as_u16());
        }
        let body = response.into_body().into_data_stream();
        Ok(EventSource { body, buffer: String::new(), last_id: last_id.to_owned() })
    }

    /// Returns the data of the next event but for heartbeats, which must have this name.
    async fn expect(&mut self, name: &str) -> Value {
        loop {
            let Some(end) = self.buffer.find("\n\n") else {
                let chunk = bounded(self.body.next()).await.unwrap().unwrap();
                self.buffer += str::from_utf8(&chunk).unwrap();
                continue;
            };
            let event: String = self.buffer.drain(..end + 2).collect();
            let field = |name: &str| event.lines().find_map(|line| line.strip_prefix(name));
            self.last_id = field("id: ").unwrap_or(&self.last_id).to_owned();
            if !matches!(field("event: "), Some("cursor" | "position")) {
                assert_eq!(field("event: ").unwrap_or("message"), name, "{event}");
                return field("data: ").unwrap().parse().unwrap();
            }
        }
    }
}

#[tokio::test]
async fn an_append_is_stored_once_whether_it_is_a_request_a_line_or_a_step() {
    let cluster = start().await;
    let single = post(LINES, r#"{"items":["a"]}"#).header("idempotency-key", "k");
    let (_, first) = cluster.check(single).await;
    let line =
        |item: &str| json!({ "machine": "chat", "id": "1", "stream": "lines", "items": [item] });
    let with = |field: &str, value: Value| {
        let mut line = line("a");
        line[field] = value;
        line
    };
    let lines = [
        with("key", json!("k")),
        line("b"),
        with("event", json!("close")),
        with("stream", Value::Null),
    ];
    let responses = cluster.run_batch(0, batch(&lines)).await;
    assert_eq!(responses[0]["index"], first["index"]);
    assert_eq!(responses[1]["offset"], 1);
    assert!(responses[2..].iter().all(|it| it["code"] == "invalid_argument"), "{responses:?}");

    for (item, event, status) in [("lost", "unknown", 409), ("c", "close", 200)] {
        let steps =
            json!({ "steps": [line(item), { "machine": "chat", "id": "1", "event": event }] });
        assert_eq!(cluster.post("/v1/transactions", &steps.to_string()).await.0, status);
    }
    assert_eq!(items(&cluster.get(LINES).await.1), ["a", "b", "c"]);
}

#[tokio::test]
async fn bad_input_gets_a_clear_error() {
    let cluster = start().await;
    append(&cluster, &["a"; 307]).await;
    let expired = cluster.fails(get(LINES), 410, "compacted").await;
    assert!(expired["hint"].as_str().unwrap().contains("from 7"), "{expired}");
    let (_, page) = cluster.get(&format!("{LINES}?from=oldest&limit=2")).await;
    assert_eq!(items(&page).len(), 2);
    let cursor = page["cursor"].as_str().unwrap();
    let both = format!("from=7&after={cursor}");
    for query in ["from=308", "from=-1", "after=7", "limit=0", "wait=soon", &both] {
        cluster.fails(get(&format!("{LINES}?{query}")), 400, "invalid_argument").await;
    }
    cluster.fails(get(&format!("{INSTANCE}/streams/notes?after={cursor}")), 410, "compacted").await;
    cluster.fails(post(LINES, "{}"), 400, "invalid_argument").await;
    cluster.fails(post(LINES, r#"{"items":[1]}"#), 409, "payload_invalid").await;
    let large = json!({ "items": ["x".repeat(quorate_api::stream::MAX_ITEM_BYTES)] });
    cluster.fails(post(LINES, &large.to_string()), 413, "too_large").await;
}

#[tokio::test]
async fn a_worker_appends_only_with_a_lease_and_the_roles_of_the_stream() {
    let cluster = start().await;
    cluster.add_principal("ann", "worker,support").await;
    let lease = lease(&cluster).await;
    let record = json!({ "offset": 0, "time_ms": 1, "item": "a" });
    for (token, mut line, expected) in [
        ("p1", json!({ "stream": "lines", "items": ["a"], "lease": lease }), "appended"),
        ("p1", json!({ "stream": "lines", "items": ["a"] }), "forbidden"),
        ("p1", json!({ "event": "close", "lease": lease }), "forbidden"),
        ("p1", json!({ "stream": "notes", "items": ["a"], "lease": lease }), "forbidden"),
        ("ann", json!({ "stream": "notes", "items": ["a"], "lease": lease }), "appended"),
        ("p2", json!({ "stream": "lines", "records": [record] }), "forbidden"),
    ] {
        line["machine"] = json!("chat");
        line["id"] = json!("1");
        let token = format!("Bearer {token}");
        let headers = [("authorization", &*token), ("content-type", "application/x-ndjson")];
        let (_, body) = cluster.send("POST", "/v1/proposals", &headers, &line.to_string()).await;
        assert!(body.contains(&format!("\"{expected}\"")), "{token} {line}: {body}");
    }
}

#[tokio::test]
async fn a_waiting_read_returns_with_a_record_or_the_end() {
    let cluster = start().await;
    assert!(items(&cluster.get(&format!("{LINES}?wait=1ms")).await.1).is_empty());
    let wait = async |from: u64| {
        let path = StreamPath { machine: "chat".into(), id: "1".into(), stream: "lines".into() };
        let start = StreamStartParams { from: Some(from.to_string()), after: None };
        // A direct call has begun its first read before the write is sent.
        let context = RequestContext::new(cluster.connection(), None, Method::GET, Uri::default());
        bounded(cluster.service().read_stream(context, path, start, None, Some("1h")))
            .await
            .unwrap()
    };
    let (page, ()) = tokio::join!(wait(0), append(&cluster, &["a"]));
    assert_eq!((page.records.len(), page.end), (1, None));
    let (page, ()) = tokio::join!(wait(1), close(&cluster));
    assert_eq!(page.end.unwrap().state, "Closed");
}

#[tokio::test]
async fn a_browser_that_reconnects_gets_each_record_and_the_end_once() {
    let cluster = start().await;
    let path = format!("{LINES}/events?from=0");
    let mut source = EventSource::open(&cluster, &path, "").await.unwrap();
    append(&cluster, &["two\n\nlines"; 150]).await;
    for offset in 0..150 {
        assert_eq!(source.expect("message").await["offset"], offset);
        if offset == 3 {
            source = EventSource::open(&cluster, &path, &source.last_id).await.unwrap();
        }
    }
    close(&cluster).await;
    let reconnected = EventSource::open(&cluster, &path, &source.last_id).await.unwrap();
    for mut source in [source, reconnected] {
        assert_eq!(source.expect("end").await, json!({ "state": "Closed" }));
        assert!(source.body.next().await.is_none());
        assert_eq!(EventSource::open(&cluster, &path, &source.last_id).await.err(), Some(204));
    }
}

#[tokio::test]
async fn a_reader_that_cannot_go_on_gets_a_problem_and_never_an_end() {
    let cluster = start().await;
    let path = format!("{LINES}/events?from=oldest");
    let mut slow = EventSource::open(&cluster, &path, "").await.unwrap();
    append(&cluster, &["a"; 301]).await;
    assert_eq!(slow.expect("problem").await["code"], "compacted");

    let path = format!("{INSTANCE}/streams/notes/events");
    let mut source = EventSource::open(&cluster, &path, "").await.unwrap();
    assert_eq!(cluster.check(delete(&format!("{INSTANCE}?force&reason=test"))).await.0, 200);
    assert_eq!(source.expect("problem").await["code"], "instance_not_found");
    cluster.create("chat", "1").await;
    assert_eq!(EventSource::open(&cluster, &path, &source.last_id).await.err(), Some(410));

    let open = EventSource::open(&cluster, &path, "").await.unwrap();
    cluster.service().supervisor.stopping.cancel();
    for mut source in [open, EventSource::open(&cluster, &path, "").await.unwrap()] {
        assert_eq!(source.expect("problem").await["code"], "stopping");
    }
}

#[tokio::test]
async fn a_watch_can_leave_out_contexts() {
    let cluster = start().await;
    for (query, context) in [("", json!({ "topic": "billing" })), ("&context=false", Value::Null)] {
        let path = format!("/v1/watch?machine=chat&id=1&from=oldest{query}");
        let mut source = EventSource::open(&cluster, &path, "").await.unwrap();
        assert_eq!(source.expect("message").await["context"], context);
    }
}
