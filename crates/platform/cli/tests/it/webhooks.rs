//! `quorate task run --url` and `quorate watch --url`, with a receiver that each test scripts.

#![allow(clippy::unwrap_used, reason = "a fixture stops at what it did not expect")]

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use quorate_e2e::process::Daemon;
use quorate_e2e::{TIMEOUT, wait_until};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::support::dev::Dev;
use crate::support::run::{path, quorate, write};

const JOB: &str = r#"
format = 1
machine = "job"
version = 1
initial = "Pending"

[context]
text = { type = "string", default = "hello" }

[states]
Pending.invoke = { task = "work", onDone = { target = "Done", assign.text = "event.output.text" } }
Done.type = "final"

[tasks.work]
output.text = { type = "string" }
retry = { attempts = 3, delay = "1ms" }
"#;

/// A request that waits for its response. Dropping it closes the connection.
struct Request {
    head: String,
    body: Value,
    stream: TcpStream,
}

impl Request {
    fn read(stream: TcpStream) -> Option<Request> {
        let (mut reader, mut head) = (BufReader::new(&stream), String::new());
        while reader.read_line(&mut head).ok()? > 2 {}
        let len = head.lines().find_map(|line| line.strip_prefix("content-length: "))?;
        let body = serde_json::from_reader(reader.take(len.parse().ok()?)).ok()?;
        Some(Request { head, body, stream })
    }

    fn id(&self) -> &str {
        self.head.lines().find_map(|line| line.strip_prefix("webhook-id: ")).unwrap()
    }

    /// `head` is a status, and may continue with lines of headers.
    fn respond(mut self, head: &str, body: &str) {
        let len = body.len();
        let end = format!("connection: close\r\ncontent-length: {len}\r\n\r\n{body}");
        // The worker hangs up on a body that is too large.
        let _ = write!(self.stream, "HTTP/1.1 {head}\r\n{end}");
    }
}

struct Fixture {
    dev: Dev,
    dir: TempDir,
    url: String,
    requests: mpsc::Receiver<Request>,
}

impl Fixture {
    fn start(definition: &str) -> Fixture {
        let dir = tempfile::tempdir().unwrap();
        let dev = Dev::start(1, &dir.path().join("data"));
        dev.run(&["apply", &write(dir.path(), "job.toml", definition)]).check(0, &[]);
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}/hook", listener.local_addr().unwrap());
        let (sender, requests) = mpsc::channel();
        std::thread::spawn(move || {
            let mut requests = listener.incoming().flatten().filter_map(Request::read);
            requests.try_for_each(|request| sender.send(request)).is_ok()
        });
        Fixture { dev, dir, url, requests }
    }

    fn spawn(&self, arguments: &[&str]) -> Daemon {
        Daemon::spawn(&mut self.dev.command(arguments)).unwrap()
    }

    fn worker(&self) -> Daemon {
        self.spawn(&["task", "run", "job/work", "--url", &self.url])
    }

    fn watch(&self) -> Daemon {
        let file = path(self.dir.path(), "position");
        let watch = self.spawn(&["watch", "job", "--url", &self.url, "--position-file", &file]);
        watch.wait_for_line("forwarding changes").unwrap();
        watch
    }

    fn create(&self, id: &str) {
        self.dev.run(&["create", &format!("job/{id}")]).check(0, &[]);
    }

    fn next(&self) -> Request {
        self.requests.recv_timeout(TIMEOUT).unwrap()
    }

    /// Waits until the instance has `value` at `pointer`, and returns the instance.
    fn wait_for(&self, id: &str, pointer: &str, value: &str) -> Value {
        let get = || self.dev.run(&["get", &format!("job/{id}"), "-o", "json"]).json();
        wait_until(value, || get().pointer(pointer).is_some_and(|it| it == value)).unwrap();
        get()
    }
}

#[test]
#[ignore = "needs server processes"]
fn the_response_is_the_output_of_the_task() {
    let fixture = Fixture::start(JOB);
    let _worker = fixture.worker();
    fixture.create("a");
    let request = fixture.next();
    let task = &request.body["data"];
    assert_eq!((&request.body["type"], &task["id"]), (&json!("task.work"), &json!(request.id())));
    assert_eq!((&task["instance"], &task["input"]), (&json!("a"), &json!({ "text": "hello" })));
    request.respond("200 OK", r#"{"text":"done"}"#);
    fixture.wait_for("a", "/context/text", "done");
}

#[test]
#[ignore = "needs server processes"]
fn only_429_uses_no_attempt() {
    let fixture = Fixture::start(JOB);
    let _worker = fixture.worker();
    fixture.create("a");
    let attempt = |number: u32| {
        let request = fixture.next();
        assert_eq!(request.body["data"]["attempt"], number);
        request
    };
    let (first, before) = (attempt(1), Instant::now());
    first.respond("429 Busy\r\nretry-after: 0", "");
    attempt(1).respond("503 Down", "<html>");
    assert!(before.elapsed() > Duration::from_millis(500), "a release has a minimum delay");
    drop(attempt(2));
    attempt(3).respond("302 Found\r\nlocation: /sign-in", "");
    let failed = fixture.wait_for("a", "/tasks/0/status", "failed");
    assert!(failed.to_string().contains("http_302"), "{failed}");
}

#[test]
#[ignore = "needs server processes"]
fn status_422_fails_a_task_permanently_with_the_code_of_its_body() {
    let fixture = Fixture::start(JOB);
    let _worker = fixture.worker();
    fixture.create("a");
    fixture.next().respond("422 No", r#"{"code":"declined","message":"no funds"}"#);
    let failed = fixture.wait_for("a", "/tasks/0/status", "failed").to_string();
    assert!(failed.contains("declined") && failed.contains("no funds"), "{failed}");
}

#[test]
#[ignore = "needs server processes"]
fn retry_after_delays_the_next_attempt() {
    let fixture = Fixture::start(JOB);
    let _worker = fixture.worker();
    fixture.create("a");
    fixture.next().respond("503 Down\r\nretry-after: 3600", "");
    fixture.wait_for("a", "/tasks/0/status", "scheduled");
    fixture.create("b");
    assert_eq!(fixture.next().body["data"]["instance"], "b");
}

#[test]
#[ignore = "needs server processes"]
fn a_malformed_or_large_output_is_an_incident_and_the_worker_continues() {
    let fixture = Fixture::start(JOB);
    let _worker = fixture.worker();
    for (id, body) in [("a", "<html>".to_owned()), ("b", " ".repeat(2 << 20))] {
        fixture.create(id);
        fixture.next().respond("200 OK", &body);
        let failed = fixture.wait_for(id, "/tasks/0/status", "failed");
        assert!(failed.to_string().contains("output_invalid"), "{failed}");
    }
}

#[test]
#[ignore = "needs server processes"]
fn a_slow_response_fails_its_attempt_at_the_timeout_of_the_task() {
    let fixture = Fixture::start(&format!("{JOB}timeout = '2s'"));
    let worker = fixture.worker();
    fixture.create("a");
    let _unanswered = fixture.next();
    worker.wait_for_line("has not arrived in time").unwrap();
    assert_ne!(fixture.next().body["data"]["attempt"], 1);
}

#[test]
#[ignore = "needs server processes"]
fn a_request_without_a_response_has_an_unknown_outcome() {
    let fixture = Fixture::start(JOB);
    let _worker = fixture.worker();
    fixture.create("a");
    for _attempt in 1..=3 {
        drop(fixture.next());
    }
    let failed = fixture.wait_for("a", "/tasks/0/status", "failed");
    assert_eq!(failed["tasks"][0]["error"]["code"], "outcome_unknown", "{failed}");
}

#[test]
#[ignore = "needs server processes"]
fn an_unreachable_url_uses_no_attempt() {
    let fixture = Fixture::start(JOB);
    fixture.create("a");
    let run = ["task", "run", "job/work", "--max-tasks", "1", "--url", "http://127.0.0.1:1"];
    fixture.dev.run(&run).check(0, &["err:attempt 1 was released (cannot connect"]);
}

#[test]
#[ignore = "needs server processes"]
fn a_refused_event_blocks_the_later_ones() {
    let fixture = Fixture::start(JOB);
    let _watch = fixture.watch();
    fixture.create("a");
    fixture.create("b");
    let first = fixture.next();
    let id = first.id().to_owned();
    assert_eq!(first.body["type"], "instance.created");
    first.respond("400 No", "");
    let retry = fixture.next();
    assert_eq!((retry.id(), &retry.body["data"]["id"]), (&*id, &json!("a")));
    retry.respond("204 OK", "");
    assert_eq!(fixture.next().body["data"]["id"], "b");
}

#[test]
#[ignore = "needs server processes"]
fn a_killed_watch_skips_nothing() {
    let fixture = Fixture::start(JOB);
    // The first one is killed before any event, and the others while a response is outstanding.
    fixture.watch().stop("KILL").unwrap();
    let ids = ["a", "b", "c"];
    ids.iter().for_each(|id| fixture.create(id));
    for pair in ids.windows(2) {
        let watch = fixture.watch();
        let delivered = fixture.next();
        assert_eq!(delivered.body["data"]["id"], pair[0]);
        delivered.respond("204 OK", "");
        let outstanding = fixture.next();
        assert_eq!(outstanding.body["data"]["id"], pair[1]);
        watch.stop("KILL").unwrap();
    }
}

#[test]
#[ignore = "needs server processes"]
fn a_position_file_serves_one_watch_of_one_cluster() {
    let fixture = Fixture::start(JOB);
    let file = path(fixture.dir.path(), "position");
    let second = ["watch", "--url", &fixture.url, "--position-file", &file];
    let watch = fixture.watch();
    fixture.dev.run(&second).check(2, &["err:another process"]);
    watch.stop("TERM").unwrap();
    write(fixture.dir.path(), "position", "");
    fixture.dev.run(&second).check(2, &["err:position"]);
    write(fixture.dir.path(), "position", "0000000000000007-1.0");
    assert!(fixture.dev.run(&second).stderr.contains("resynchronize the receiver"));
}

#[test]
#[ignore = "needs server processes"]
fn the_headers_of_a_file_are_sent() {
    let fixture = Fixture::start(JOB);
    let file = write(fixture.dir.path(), "headers", "Authorization: Bearer s3cret\n");
    let _worker =
        fixture.spawn(&["task", "run", "job/work", "--url", &fixture.url, "--headers-file", &file]);
    fixture.create("a");
    assert!(fixture.next().head.contains("authorization: Bearer s3cret"));
}

#[test]
fn an_invalid_file_is_refused_without_showing_its_content() {
    let dir = tempfile::tempdir().unwrap();
    for (flag, text, error) in [
        ("--secret-file", "s3cret", "err:line 1: a secret must"),
        ("--secret-file", "\n", "err:empty"),
        ("--headers-file", "s3cret", "err:Name: value"),
        ("--headers-file", "Webhook-Id: s3cret", "err:cannot be set"),
    ] {
        let file = write(dir.path(), "file", text);
        let run = quorate(&["task", "run", "job/work", "--url", "http://a", flag, &file]);
        assert!(!run.check(2, &[error]).stderr.contains("s3cret"));
    }
}
