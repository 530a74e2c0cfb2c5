//! One table of retry scenarios for the Rust, Python and TypeScript clients, with default settings.
//! Scripted endpoints play the nodes.

use std::collections::HashMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Condvar, Mutex};
use std::time::Duration;

use quorate_e2e::TIMEOUT;
use serde_json::{Value, json};

use crate::clients::conformance::Driver;

struct Scenario {
    name: &'static str,
    /// The calls, separated by commas. `batch a b` proposes to the instances `a` and `b`;
    /// `batch 1001` to that many different instances; `batch 5 of 100 x` adds 100 times `x` to the
    /// data of each line.
    calls: &'static str,
    /// The script of each endpoint: one step for each request, and the last step repeats. An empty
    /// script is a port without a listener. See [`Node::respond`] for the steps.
    endpoints: &'static [&'static [&'static str]],
    /// The result of each call: `ok`, `rejected` or the commit status of the error. A batch has one
    /// word for each line, in brackets; runs are written `ok*9`.
    results: &'static str,
    /// The numbers of the batch lines in each request, or `""` if they are not checked.
    sent: &'static str,
}

const fn scenario(
    name: &'static str,
    calls: &'static str,
    endpoints: &'static [&'static [&'static str]],
    results: &'static str,
    sent: &'static str,
) -> Scenario {
    Scenario { name, calls, endpoints, results, sent }
}

#[rustfmt::skip]
const SCENARIOS: &[Scenario] = &[
    // The commit status of an error covers all attempts.
    scenario("a refusal", "propose", &[&["unauthenticated"]], "no", ""),
    scenario("refusals only", "propose", &[&[], &["no_leader", "unauthenticated"]], "no", ""),
    scenario("a refusal after a timeout", "propose", &[&["timed_out", "unauthenticated"]], "unknown", ""),
    scenario("a refusal after a lost response", "create", &[&["hang_up", "no_leader", "unauthenticated"]], "unknown", ""),
    scenario("a refused definition after a lost response", "apply", &[&["hang_up", "unauthenticated"]], "unknown", ""),
    scenario("a refusal after a proxy error", "propose", &[&["bad_gateway", "unauthenticated"]], "unknown", ""),
    scenario("a refusal while an attempt is open", "propose", &[&["silence"], &["unauthenticated"]], "unknown", ""),
    scenario("a refusal in a later poll", "take", &[&["hang_up", "none", "unauthenticated"]], "unknown", ""),
    scenario("a rejection outside the log", "propose", &[&["rejected_early"]], "rejected", ""),
    scenario("a rejection outside the log after a timeout", "propose", &[&["timed_out", "rejected_early"]], "unknown", ""),
    scenario("a rejection from the log after a timeout", "propose", &[&["timed_out", "rejected"]], "rejected", ""),
    scenario("applied after a timeout", "propose", &[&["timed_out", "internal"]], "yes", ""),
    scenario("a response that is not JSON", "propose,get", &[&["html"]], "unknown,no", ""),
    scenario("a read is never unknown", "get", &[&["hang_up", "bad_gateway", "unauthenticated"]], "no", ""),
    scenario("giving up after a timeout", "propose", &[&["timed_out", "no_leader"]], "unknown", ""),
    // Failover.
    scenario("a dead endpoint", "propose", &[&[], &["ok"]], "ok", ""),
    scenario("503 from the first of two endpoints", "propose,propose", &[&["no_leader"], &["ok"]], "ok,ok", ""),
    scenario("503 for each line", "batch a b", &[&["lines disk_full disk_full complete"], &["ok"]], "[ok*2]", ""),
    scenario("a proxy error", "propose", &[&["bad_gateway"], &["ok"]], "ok", ""),
    scenario("a slow attempt stays open", "propose", &[&["wait ok", "unauthenticated"], &["silence"]], "ok", ""),
    scenario("a paused endpoint is avoided", "propose,propose,propose", &[&["silence", "unauthenticated"], &["ok"]], "ok,ok,ok", ""),
    scenario("retries go on beside a paused endpoint", "propose", &[&["silence", "unauthenticated"], &["no_leader", "no_leader", "ok"]], "ok", ""),
    scenario("a pause within a batch", "batch a b", &[&["lines ok silence", "unauthenticated"], &["ok"]], "[ok*2]", ""),
    scenario("a slow batch is sent once", "batch 50", &[&["trickle"], &["unauthenticated"]], "[ok*50]", ""),
    // Batches.
    scenario("lines that time out", "batch a b a c", &[&["lines timed_out ok not_ready ok complete", "ok"]], "[ok*4]", "1 2 3 4|1 3"),
    scenario("an invalid line", "batch a b", &[&["lines invalid_argument ok complete"]], "[no ok]", "1 2"),
    // `fetch` of Node 20.20.2 reports no error for this cut, because the chunked response has
    // `Connection: close`.
    scenario("a broken connection", "batch a b c", &[&["lines ok hang_up", "ok"]], "[ok*3]", "1 2 3|2 3"),
    scenario("a cut within a line", "batch a b c", &[&["lines ok half", "ok"]], "[ok*3]", "1 2 3|2 3"),
    scenario("no end line", "batch a b c", &[&["lines ok", "ok"]], "[ok*3]", "1 2 3|2 3"),
    scenario("a node that stops", "batch a b c", &[&["lines ok end:stopping", "ok"]], "[ok*3]", "1 2 3|2 3"),
    scenario("a cut in a long batch", "batch 1001", &[&["lines ok", "ok"]], "[ok*1001]", ""),
    scenario("a refusal in a long batch", "batch 1001", &[&["lines ok end:unauthenticated"]], "[ok no*1000]", ""),
    scenario("a refused batch", "batch a b", &[&["unauthenticated"]], "no", "1 2"),
    scenario("a refused batch after a cut", "batch a b", &[&["lines hang_up", "unauthenticated"]], "unknown", "1 2|1 2"),
    scenario("refused lines after a lost response", "batch a b", &[&["hang_up", "lines forbidden ok complete"]], "[unknown ok]", "1 2|1 2"),
    scenario("a line rejected outside the log after a timeout", "batch a", &[&["lines timed_out complete", "lines rejected_early complete"]], "[unknown]", "1|1"),
    scenario("each line has its own applied", "batch a b c", &[&["lines ok timed_out overloaded complete", "unauthenticated"]], "[ok unknown no]", "1 2 3|2 3"),
    scenario("a retry never follows a later line of its instance", "batch a a b", &[&["lines overloaded ok overloaded complete", "ok"]], "[no ok*2]", "1 2 3|3"),
    scenario("a missing line number", "batch a b c", &[&["lines ok skip ok complete"]], "unknown", "1 2 3"),
    scenario("a complete batch that is too short", "batch a b c", &[&["lines ok ok complete"]], "unknown", "1 2 3"),
    scenario("a batch response that is not JSON", "batch a", &[&["html"]], "unknown", "1"),
    // Splitting.
    scenario("large lines are split in order", "batch 5 of 100000 x", &[&["ok"]], "[ok*5]", "1 2|3 4|5"),
    scenario("the size limit counts bytes", "batch 9 of 30000 €", &[&["ok"]], "[ok*9]", ""),
    scenario("an oversized line is sent by itself", "batch 2 of 300000 x", &[&["ok"]], "[ok*2]", "1|2"),
    scenario("a retry within a later part", "batch 5 of 100000 x", &[&["ok", "lines ok timed_out complete", "ok"]], "[ok*5]", "1 2|3 4|4|5"),
    scenario("a refused later part", "batch 5 of 100000 x", &[&["ok", "unauthenticated"]], "[ok*2 no*3]", "1 2|3 4"),
    scenario("a lost later part", "batch 5 of 100000 x", &[&["ok", "hang_up", "unauthenticated"]], "[ok*2 unknown*2 no]", "1 2|3 4|3 4"),
    scenario("giving up in a later part", "batch 5 of 100000 x", &[&["ok", "hang_up"]], "[ok*2 unknown*2 no]", ""),
    // The change feed. `sent` has the position from which each request resumes.
    scenario("a watch resumes at the last heartbeat and ignores unknown events", "watch", &[&["feed position:4 unknown:5 change:6 position:7 unknown:8", "feed change:9"]], "6 9", "3|7"),
];

#[tokio::test(flavor = "multi_thread")]
async fn the_rust_client_passes_all_scenarios() {
    check("rust").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs python3"]
async fn the_python_client_passes_all_scenarios() {
    check("python").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs node"]
async fn the_typescript_client_passes_all_scenarios() {
    check("typescript").await;
}

async fn check(language: &str) {
    let mut driver = Driver::start(language, "127.0.0.1:1");
    let mut failed = Vec::new();
    for scenario in SCENARIOS {
        let log = Arc::new((Mutex::new(Log::default()), Condvar::new()));
        let nodes: Vec<_> =
            scenario.endpoints.iter().map(|script| Node::start(script, &log)).collect();
        let endpoints: Vec<_> = nodes.iter().map(|(address, _)| address.to_string()).collect();
        // Only the scenario that waits for the client to give up changes a setting.
        let timeout_ms = scenario.name.starts_with("giving up").then_some(3_000);
        driver
            .call("connect", json!({ "endpoints": endpoints.join(","), "timeout_ms": timeout_ms }))
            .await;
        let mut results = Vec::new();
        for call in scenario.calls.split(',') {
            log.0.lock().unwrap().keys.clear();
            results.push(run(&mut driver, call).await);
        }
        let (results, log) = (results.join(","), log.0.lock().unwrap());
        let sent = if scenario.sent.is_empty() { String::new() } else { log.sent.join("|") };
        if (&*results, &*sent, log.key_changed) != (scenario.results, scenario.sent, false)
            || log.oversized
        {
            failed.push(format!(
                "{}: {results}; sent: {sent}; key changed: {}; oversized: {}",
                scenario.name, log.key_changed, log.oversized
            ));
        }
    }
    assert!(failed.is_empty(), "{language}: {failed:#?}");
}

/// Makes one call, and describes its result as in [`Scenario::results`].
async fn run(driver: &mut Driver, call: &str) -> String {
    let word = |result: &Value| match result["outcome"].as_str() {
        Some("committed") => "ok".to_owned(),
        other => {
            other.or(result["applied"].as_str()).map_or_else(|| result.to_string(), str::to_owned)
        }
    };
    if call == "watch" {
        let changes = driver
            .call(call, json!({ "machine": "m", "position": "0000000000000007-3.0", "count": 2 }))
            .await;
        let Some(changes) = changes.as_array() else { return word(&changes) };
        return changes
            .iter()
            .map(|change| change["index"].to_string())
            .collect::<Vec<_>>()
            .join(" ");
    }
    let Some(ids) = call.strip_prefix("batch ") else {
        let fields = match call {
            "apply" => json!({ "machine": "m", "definition": "" }),
            "take" => json!({ "machine": "m", "state": "A", "event": "e", "wait_ms": 60_000 }),
            "propose" => json!({ "machine": "m", "id": "a", "event": "e" }),
            _ => json!({ "machine": "m", "id": "a" }),
        };
        return word(&driver.call(call, fields).await);
    };
    let (ids, padding) = ids.split_once(" of ").unwrap_or((ids, "0 x"));
    let (count, text) = padding.split_once(' ').unwrap();
    let data = json!({ "padding": text.repeat(count.parse().unwrap()) });
    let ids: Vec<String> = match ids.parse::<usize>() {
        Ok(count) => (0..count).map(|id| id.to_string()).collect(),
        Err(_) => ids.split(' ').map(str::to_owned).collect(),
    };
    // The event of a line is its number, and the node echoes it. So a result at the wrong position
    // is visible.
    let lines = ids
        .iter()
        .zip(1..)
        .map(|(id, n): (_, u32)| json!({ "machine": "m", "id": id, "event": n.to_string(), "data": data }));
    let result = driver.call("propose_all", json!({ "lines": lines.collect::<Vec<_>>() })).await;
    let Some(results) = result.as_array() else { return word(&result) };
    let words =
        results.iter().zip(1..).map(|(result, number): (_, u32)| match result["event"].as_str() {
            Some(event) if event != number.to_string() => "misaligned".to_owned(),
            _ => word(result),
        });
    let words: Vec<_> = words.collect();
    let runs = words.chunk_by(|a, b| a == b).map(|run| match run.len() {
        1 => run[0].clone(),
        len => format!("{}*{len}", run[0]),
    });
    format!("[{}]", runs.collect::<Vec<_>>().join(" "))
}

/// What the endpoints of a scenario have received.
#[derive(Default)]
struct Log {
    /// For each request, the events of its batch lines.
    sent: Vec<String>,
    /// The idempotency key of each event of the current call.
    keys: HashMap<String, String>,
    key_changed: bool,
    /// Whether a request with several lines exceeded the size limit of a batch.
    oversized: bool,
}

/// A scripted endpoint. It serves one request on each connection.
#[derive(Clone)]
struct Node {
    log: Arc<(Mutex<Log>, Condvar)>,
}

impl Node {
    /// Returns the address. If the script is empty, also returns the socket that keeps other
    /// programs from listening there.
    fn start(
        script: &'static [&str],
        log: &Arc<(Mutex<Log>, Condvar)>,
    ) -> (SocketAddr, Option<tokio::net::TcpSocket>) {
        let Some(last) = script.last() else {
            let socket = tokio::net::TcpSocket::new_v4().unwrap();
            socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
            return (socket.local_addr().unwrap(), Some(socket));
        };
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let (address, node) = (listener.local_addr().unwrap(), Node { log: Arc::clone(log) });
        std::thread::spawn(move || {
            let mut steps = script.iter();
            for mut stream in listener.incoming().flatten() {
                // A client may open a connection that it does not use.
                let Some(events) = node.read(&stream) else { continue };
                let (node, step) = (node.clone(), steps.next().unwrap_or(last));
                std::thread::spawn(move || node.respond(&mut stream, step, &events));
            }
        });
        (address, None)
    }

    /// Reads and records a request. Returns the events of its batch lines.
    fn read(&self, stream: &TcpStream) -> Option<Vec<String>> {
        let mut reader = BufReader::new(stream);
        let lines = reader.by_ref().lines().map_while(Result::ok);
        let head: Vec<_> =
            lines.take_while(|line| !line.is_empty()).map(|line| line.to_lowercase()).collect();
        let header = |name: &str| head.iter().find_map(|line| line.strip_prefix(name));
        let mut body =
            vec![0; header("content-length: ").map_or(0, |length| length.parse().unwrap())];
        reader.read_exact(&mut body).ok()?;
        let mut keys = Vec::new();
        if head.first()?.contains(" /v1/proposals") {
            for line in serde_json::Deserializer::from_slice(&body).into_iter::<Value>() {
                let line = line.unwrap();
                keys.push((line["event"].as_str().unwrap().to_owned(), line["key"].to_string()));
            }
        }
        let mut events: Vec<_> = keys.iter().map(|(event, _)| event.clone()).collect();
        let oversized = events.len() > 1 && body.len() > quorate_client::MAX_BATCH_BYTES;
        let from =
            head[0].split_once("from=0000000000000007-").and_then(|(_, rest)| rest.split_once('.'));
        events.extend(from.map(|(index, _)| index.to_owned()));
        keys.extend(header("idempotency-key: ").map(|key| (String::new(), key.to_owned())));
        let mut log = self.log.0.lock().unwrap();
        for (event, key) in keys {
            log.key_changed |=
                log.keys.insert(event, key.clone()).is_some_and(|before| before != key);
        }
        log.oversized |= oversized;
        log.sent.push(events.join(" "));
        self.log.1.notify_all();
        Some(events)
    }

    /// Performs a step of the script. A step that is not listed here is the name of a response: see
    /// [`response`].
    fn respond(
        &self,
        stream: &mut TcpStream,
        step: &str,
        events: &[String],
    ) -> std::io::Result<()> {
        let (status, kind, body) = match step.split_once(' ').unwrap_or((step, "")) {
            ("hang_up", _) => return Ok(()),
            ("silence", _) => return stream.read(&mut [0]).map(drop),
            // Waits until any endpoint has received a second request.
            ("wait", then) => {
                let log = self.log.0.lock().unwrap();
                drop(self.log.1.wait_timeout_while(log, TIMEOUT, |log| log.sent.len() < 2));
                return self.respond(stream, then, events);
            }
            ("lines", words) => return stream_lines(stream, words, events, Duration::ZERO),
            ("ok" | "trickle", _) if !events.is_empty() => {
                let pause = Duration::from_millis(if step == "trickle" { 40 } else { 0 });
                return stream_lines(
                    stream,
                    &("ok ".repeat(events.len()) + "complete"),
                    events,
                    pause,
                );
            }
            ("feed", words) => {
                (200, "text/event-stream", words.split(' ').map(feed_event).collect())
            }
            ("bad_gateway", _) => (502, "text/html", "<html>bad gateway</html>\n".to_owned()),
            ("html", _) => (200, "text/html", "<html>hello</html>\n".to_owned()),
            (name, _) => {
                let (status, body) = response(name, "e");
                (
                    status,
                    if body.contains("applied") {
                        "application/problem+json"
                    } else {
                        "application/json"
                    },
                    body,
                )
            }
        };
        let length = body.len();
        stream.write_all(format!("HTTP/1.1 {status} X\r\n{HEADERS}content-type: {kind}\r\ncontent-length: {length}\r\n\r\n{body}").as_bytes())
    }
}

/// The server-sent event for `KIND:INDEX`. An `unknown` event looks like a change, except for its
/// name.
fn feed_event(word: &str) -> String {
    let (kind, index) = word.split_once(':').unwrap();
    let position = format!("0000000000000007-{index}.0");
    let change = format!(
        r#"{{"position":"{position}","machine":"m","id":"a","outcome":"created","to":"A","revision":1,"version":1,"index":{index},"term":1,"time_ms":1}}"#
    );
    match kind {
        "change" => format!("id: {position}\ndata: {change}\n\n"),
        "position" => {
            format!(
                "event: position\nid: {position}\ndata: {}\n\n",
                json!({ "position": position })
            )
        }
        _ => format!("event: future\ndata: {change}\n\nevent: other\ndata: not JSON\n\n"),
    }
}

/// Streams a batch response. Each word is the response to the next line, or one of the faults and
/// end lines below.
fn stream_lines(
    stream: &mut TcpStream,
    words: &str,
    events: &[String],
    pause: Duration,
) -> std::io::Result<()> {
    let head = format!(
        "HTTP/1.1 200 OK\r\n{HEADERS}content-type: application/x-ndjson\r\ntransfer-encoding: chunked\r\n\r\n"
    );
    stream.write_all(head.as_bytes())?;
    for (index, word) in words.split(' ').enumerate() {
        let text = match word.split_once(':').unwrap_or((word, "")) {
            // A client library may drop received bytes that it has not delivered when the
            // connection breaks, so give it time.
            ("hang_up", _) => {
                std::thread::sleep(Duration::from_millis(500));
                return Ok(());
            }
            ("silence", _) => return stream.read(&mut [0]).map(drop),
            ("skip", _) => continue,
            ("half", _) => format!(r#"{{"line":{},"outcome":"comm"#, index + 1),
            ("complete", _) => format!("{}\n", json!({ "complete": true, "responses": index })),
            ("end", code) => {
                format!(
                    "{{\"complete\":false,\"responses\":{index},\"error\":{}}}\n",
                    response(code, "").1
                )
            }
            _ => format!(
                "{{\"line\":{},{}\n",
                index + 1,
                &response(word, events.get(index).map_or("", |event| event)).1[1..]
            ),
        };
        stream.write_all(format!("{:x}\r\n{text}\r\n", text.len()).as_bytes())?;
        std::thread::sleep(pause);
    }
    stream.write_all(b"0\r\n\r\n")
}

/// The status and the body of an outcome or of the error with this code.
fn response(name: &str, event: &str) -> (u16, String) {
    let problem = |status, applied| {
        (
            status,
            json!({ "code": name, "detail": "d", "hint": "h", "applied": applied }).to_string(),
        )
    };
    let entry = r#""revision":2,"version":1,"index":9,"term":1,"etag":"e-00000000000000ab-9.0""#;
    match name {
        "ok" => (
            200,
            format!(r#"{{"outcome":"committed","event":"{event}","from":"A","to":"B",{entry}}}"#),
        ),
        "none" => (200, r#"{"outcome":"none","after":1}"#.to_owned()),
        "rejected" => {
            (409, format!(r#"{{"outcome":"rejected","code":"final","detail":"d",{entry}}}"#))
        }
        "rejected_early" => {
            (413, r#"{"outcome":"rejected","code":"too_large","detail":"d"}"#.to_owned())
        }
        "invalid_argument" => problem(400, "no"),
        "unauthenticated" => problem(401, "no"),
        "forbidden" => problem(403, "no"),
        "overloaded" => problem(429, "no"),
        "internal" => problem(500, "yes"),
        "no_leader" | "disk_full" | "not_ready" | "stopping" => problem(503, "no"),
        "timed_out" => problem(504, "unknown"),
        other => panic!("there is no response {other}"),
    }
}

/// Every scripted endpoint is a follower.
const HEADERS: &str = "connection: close\r\nquorate-is-leader: false\r\n";
