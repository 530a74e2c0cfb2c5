//! Scripted endpoints, which play the nodes.

use std::fmt;
use std::io::{self, Write};
use std::net::TcpStream;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use quorate_e2e::wait_until;
use serde_json::json;
use tokio::net::TcpSocket;

use crate::clients::harness::server::{Request, Server, bad_gateway, respond, stay_silent};

/// What the endpoints of a case have received.
#[derive(Default)]
pub(super) struct Log {
    pub(super) requests: Vec<Received>,
    /// The number of requests that are being served.
    pub(super) open: usize,
}

pub(super) struct Received {
    pub(super) endpoint: String,
    pub(super) at: Instant,
    /// The events of the batch lines, which are their numbers.
    pub(super) lines: Vec<String>,
    /// Each write that needs an idempotency key, by line number, and its key.
    pub(super) keys: Vec<(String, Option<String>)>,
    pub(super) age_ms: Option<u128>,
    /// By how much the client may have rounded the age up.
    rounding_ms: u128,
    /// Whether the response leaves it open if the writes without an outcome were applied.
    pub(super) is_in_doubt: bool,
    /// The index of the position from which a watch resumes.
    pub(super) from: Option<String>,
    pub(super) bytes: usize,
}

impl Received {
    fn new(endpoint: &str, request: &Request, step: &str) -> Received {
        let mut lines = Vec::new();
        let mut keys = Vec::new();
        let mut line_age_ms = None;
        if request.path() == "/v1/proposals" {
            for line in request.items() {
                let number = line["event"].as_str().unwrap().to_owned();
                keys.push((number.clone(), line["key"].as_str().map(str::to_owned)));
                lines.push(number);
                line_age_ms = line_age_ms.max(line["age_ms"].as_u64().map(u128::from));
            }
        } else if request.method == "POST" && !request.path().ends_with("/cancellations") {
            keys.push((String::new(), request.header("idempotency-key").map(str::to_owned)));
        }
        let index = |from: &str| from.split(['-', '.']).nth(1).map(str::to_owned);
        Received {
            endpoint: endpoint.to_owned(),
            at: Instant::now(),
            lines,
            keys,
            age_ms: line_age_ms.or(request.header("quorate-age-ms").map(|it| it.parse().unwrap())),
            rounding_ms: if line_age_ms.is_some() { 1_002 } else { 2 },
            is_in_doubt: leaves_doubt(step),
            from: request.parameter("from").and_then(index),
            bytes: request.body.len(),
        }
    }

    /// Whether the age of the request, if it has one, starts after `time`.
    pub(super) fn is_younger_than(&self, time: Instant) -> bool {
        self.age_ms <= Some((self.at - time).as_millis() + self.rounding_ms)
    }
}

fn leaves_doubt(step: &str) -> bool {
    let is_cut = step.starts_with("lines") && !step.contains("complete") && !step.contains("end:");
    let doubtful = ["timed_out", "hang_up", "silence", "bad_gateway", "wait", "slow", "trickle"];
    is_cut || step.split([' ', ':']).any(|word| doubtful.contains(&word))
}

impl fmt::Display for Received {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let lines = Some(format!("{:.40}", self.lines.join(","))).filter(|lines| !lines.is_empty());
        let age = self.age_ms.map(|age| age.to_string());
        f.write_str(&self.endpoint)?;
        [("lines", &lines), ("from", &self.from), ("age", &age)]
            .into_iter()
            .filter_map(|(name, value)| Some((name, value.as_ref()?)))
            .try_for_each(|(name, value)| write!(f, " {name}={value}"))
    }
}

pub(super) enum Endpoint {
    Scripted(Server),
    /// The socket does not listen, and keeps other programs from listening there.
    Dead(TcpSocket),
}

impl Endpoint {
    pub(super) fn start(name: &str, script: &[String], log: &Arc<Mutex<Log>>) -> Endpoint {
        if script.is_empty() {
            let socket = TcpSocket::new_v4().unwrap();
            socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
            return Endpoint::Dead(socket);
        }
        let name = name.to_owned();
        let script = script.to_vec();
        let log = Arc::clone(log);
        Endpoint::Scripted(Server::start(move |request, stream| {
            let (step, lines) = {
                let mut log = log.lock().unwrap();
                let earlier = log.requests.iter().filter(|one| one.endpoint == name).count();
                let step = &script[earlier.min(script.len() - 1)];
                let received = Received::new(&name, request, step);
                let lines = received.lines.clone();
                log.requests.push(received);
                log.open += 1;
                (step, lines)
            };
            let result = perform(stream, step, &lines, &log);
            log.lock().unwrap().open -= 1;
            result
        }))
    }

    pub(super) fn address(&self) -> String {
        match self {
            Endpoint::Scripted(server) => server.address.to_string(),
            Endpoint::Dead(socket) => socket.local_addr().unwrap().to_string(),
        }
    }
}

/// Performs a step of a script. `events` are those of the batch lines.
fn perform(
    stream: &mut TcpStream,
    step: &str,
    events: &[String],
    log: &Mutex<Log>,
) -> io::Result<()> {
    match step.split_once([' ', ':']).unwrap_or((step, "")) {
        ("hang_up", _) => Ok(()),
        ("silence", _) => stay_silent(stream),
        ("wait", then) => {
            wait_until("the client hedges", || log.lock().unwrap().requests.len() > 1).unwrap();
            perform(stream, then, events, log)
        }
        ("slow", then) => {
            std::thread::sleep(Duration::from_secs(2));
            perform(stream, then, events, log)
        }
        ("lines", words) => stream_lines(stream, words, events, Duration::ZERO),
        ("ok" | "trickle", _) if !events.is_empty() => {
            let pause = Duration::from_millis(if step == "trickle" { 40 } else { 0 });
            stream_lines(stream, &("ok ".repeat(events.len()) + "complete"), events, pause)
        }
        ("feed", words) => {
            let body: String = words.split(' ').map(feed_event).collect();
            respond(stream, 200, "content-type: text/event-stream\r\n", &body)
        }
        ("bad_gateway", _) => bad_gateway(stream),
        ("html", _) => respond(stream, 200, "content-type: text/html\r\n", "<html>hello</html>\n"),
        (name, retry_after) => {
            let (status, body) = response(name, "e");
            let kind = if body.contains("applied") { "problem+json" } else { "json" };
            let mut headers = format!("content-type: application/{kind}\r\n");
            headers += &format!("quorate-is-leader: {}\r\n", name == "leader");
            if !retry_after.is_empty() {
                headers += &format!("retry-after: {retry_after}\r\n");
            }
            respond(stream, status, &headers, &body)
        }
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
pub(crate) fn stream_lines(
    stream: &mut TcpStream,
    words: &str,
    events: &[String],
    pause: Duration,
) -> io::Result<()> {
    let head = "HTTP/1.1 200 OK\r\nconnection: close\r\nquorate-is-leader: false\r\n\
        content-type: application/x-ndjson\r\ntransfer-encoding: chunked\r\n\r\n";
    stream.write_all(head.as_bytes())?;
    for (index, word) in words.split(' ').enumerate() {
        let text = match word.split_once(':').unwrap_or((word, "")) {
            // A client library may drop received bytes that it has not delivered when the
            // connection breaks, so give it time.
            ("hang_up", _) => {
                std::thread::sleep(Duration::from_millis(500));
                return Ok(());
            }
            ("silence", _) => return stay_silent(stream),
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
pub(crate) fn response(name: &str, event: &str) -> (u16, String) {
    let problem = |status, applied| {
        let body = json!({ "code": name, "detail": "d", "hint": "h", "applied": applied });
        (status, body.to_string())
    };
    let entry = r#""revision":2,"version":1,"index":9,"term":1,"etag":"e-00000000000000ab-9.0""#;
    let transition = format!(r#""event":"{event}","from":"A","to":"B",{entry}"#);
    let rejection = |code| format!(r#"{{"outcome":"rejected","code":"{code}","detail":"d""#);
    match name {
        "ok" | "leader" => (200, format!(r#"{{"outcome":"committed",{transition}}}"#)),
        "newer_ok" => (200, format!(r#"{{"newer":[1],"outcome":"committed",{transition}}}"#)),
        "no_tasks" => (200, r#"{"outcome":"ok","tasks":[],"results":[]}"#.to_owned()),
        "tasks" => {
            let task = json!({
                "id": "t-00000000000000ab-9", "task": "t", "instance": "x", "input": {},
                "version": 1, "attempt": 1, "max_attempts": 5, "lease": "l-00000000000000ab-9.1",
                "lease_ms": 30_000, "expires_in_ms": 30_000, "timeout_ms": 600_000,
            });
            (200, format!(r#"{{"outcome":"ok","tasks":[{task}],"results":[]}}"#))
        }
        "rejected" => (409, format!("{},{entry}}}", rejection("final"))),
        "newer_rejection" => (409, format!("{},{entry}}}", rejection(name))),
        "rejected_early" => (413, format!("{}}}", rejection("too_large"))),
        "invalid_argument" => problem(400, "no"),
        "unauthenticated" => problem(401, "no"),
        "forbidden" => problem(403, "no"),
        "overloaded" | "instance_busy" => problem(429, "no"),
        "internal" => problem(500, "yes"),
        "no_leader" | "disk_full" | "not_ready" | "stopping" | "removed" => problem(503, "no"),
        "timed_out" | "session_unknown" | "request_id_expired" | "newer_error" => {
            problem(504, "unknown")
        }
        other => panic!("there is no response {other}"),
    }
}
