//! Streams in `quorate stream`, `task run`, `export` and `import`.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;

use quorate_e2e::process::Daemon;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::documentation::shell;
use crate::support::dev::Dev;
use crate::support::run::{Run, eventually, write};

const CHAT: &str = r#"
format = 1
machine = "chat"
version = 1
initial = "Open"
context.n = { type = "int", default = 0 }
streams.tokens.items.type = "int"
streams.notes = { items.type = "json", retention.maxItems = 3 }
tasks.reply = { output.n = { type = "int", default = 0 }, retry = { attempts = 9, delay = "1ms" } }
states.Open.invoke = { task = "reply", onDone = { target = "Closed", assign.n = "event.output.n" } }
states.Open.on.close = "Closed"
states.Closed.type = "final"
"#;

/// Marks the reply that lists instances.
const LIST: &str = r#""instances":["#;
/// Marks a page of a stream.
const RECORDS: &str = r#""records":["#;

const EXPORT: &str = "quorate export chat --leave-out all --format jsonl --timeout 1m";

/// Starts a proxy for `node`, and returns its address. `inspect` sees each reply before the client. If
/// it returns another node, the proxy drops the reply and its connection, and leads to that node.
fn start_proxy(
    node: &str,
    inspect: impl Fn(&str) -> Option<String> + Clone + Send + 'static,
) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = listener.local_addr().expect("an address").to_string();
    let node = Arc::new(Mutex::new(node.to_owned()));
    let forward = move |mut client: TcpStream| -> io::Result<()> {
        let target = || node.lock().expect("no thread has panicked");
        let connected = target().clone();
        let mut server = TcpStream::connect(connected.trim_start_matches("http://"))?;
        let (mut from, mut to) = (client.try_clone()?, server.try_clone()?);
        thread::spawn(move || io::copy(&mut from, &mut to));
        let mut buffer = [0; 8192];
        while let len @ 1.. = server.read(&mut buffer)? {
            if let Some(next) = inspect(&String::from_utf8_lossy(&buffer[..len])) {
                *target() = next;
            }
            if *target() != connected {
                break;
            }
            client.write_all(&buffer[..len])?;
        }
        client.shutdown(Shutdown::Both)
    };
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let forward = forward.clone();
            thread::spawn(move || forward(client));
        }
    });
    address
}

/// One node with the instance `chat/1`.
struct Fixture {
    dev: Dev,
    dir: TempDir,
}

impl Fixture {
    fn start() -> Fixture {
        Fixture::start_with(&[])
    }

    fn start_with(flags: &[&str]) -> Fixture {
        let dir = tempfile::tempdir().expect("a directory");
        let fixture = Fixture { dev: Dev::start_with(1, &dir.path().join("data"), flags), dir };
        write(fixture.dir.path(), "chat.toml", CHAT);
        fixture.sh("quorate apply chat.toml && quorate create chat/1").check(0, &[]);
        fixture
    }

    fn sh(&self, script: &str) -> Run {
        shell(script, self.dir.path(), &self.dev.endpoints)
    }

    fn spawn(&self, arguments: &[&str]) -> Daemon {
        let mut command = self.dev.command(arguments);
        Daemon::spawn(command.env("PATH", "/usr/bin:/bin")).expect("the binary runs")
    }

    /// Runs the script for one attempt.
    fn work(&self, script: &str) -> Run {
        write(self.dir.path(), "work.sh", script);
        self.sh("quorate task run chat/reply --max-tasks 1 -- sh work.sh")
    }

    /// Exports through a proxy that runs `script` before it passes on a reply that contains `mark`.
    fn export_around(&self, mark: &'static str, script: &str) -> Run {
        let script = script.to_owned();
        let (dir, node) = (self.dir.path().to_owned(), self.dev.endpoints.clone());
        let proxy = start_proxy(&self.dev.endpoints, move |reply| {
            if reply.contains(mark) {
                shell(&script, &dir, &node).check(0, &[]);
            }
            None
        });
        shell(EXPORT, self.dir.path(), &proxy)
    }

    /// Runs `script` at an address that `other` takes over at the first reply that contains `mark`, as
    /// a restored cluster would. The address comes back once `other` has refused a request, so that the
    /// test need not wait for a timeout.
    fn sh_with_takeover(&self, script: &str, mark: &'static str, other: &Fixture) -> Run {
        let moves = Arc::new(Mutex::new(vec![
            ("not a member of the cluster", self.dev.endpoints.clone()),
            (mark, other.dev.endpoints.clone()),
        ]));
        let pending = Arc::clone(&moves);
        let proxy = start_proxy(&self.dev.endpoints, move |reply| {
            let mut pending = pending.lock().expect("no thread has panicked");
            pending.pop_if(|(mark, _)| reply.contains(*mark)).map(|(_, node)| node)
        });
        let run = shell(script, self.dir.path(), &proxy);
        assert_eq!(*moves.lock().expect("no thread has panicked"), [], "{}", run.stderr);
        run
    }

    /// Like `export_around`, but only for the first such reply.
    fn export_around_once(&self, mark: &'static str, script: &str) -> Run {
        write(self.dir.path(), "pending", "");
        self.export_around(mark, &format!("if rm pending; then {script}; fi"))
    }

    fn read(&self, arguments: &str) -> Value {
        self.sh(&format!("quorate stream read {arguments} -o json")).json()
    }

    /// The items, and the ends of attempts.
    fn contents(&self, arguments: &str) -> Value {
        let page = self.read(arguments);
        let records = page["records"].as_array().expect("a page has records").iter();
        records.map(|record| record.get("ended").unwrap_or(&record["item"]).clone()).collect()
    }
}

#[test]
#[ignore = "needs server processes"]
fn a_stream_is_appended_to_read_and_followed_to_its_end() {
    let chat = Fixture::start();
    for _ in 0..2 {
        chat.sh("quorate stream append chat/1 tokens -71 --key k").check(0, &["out:appended"]);
    }
    chat.sh("quorate stream append chat/1 tokens 1 true").check(3, &["err:payload_invalid"]);
    chat.sh("quorate stream append chat/1 tokens 1 hi").check(2, &["err:item 1 is not valid JSON"]);
    assert_eq!(chat.contents("chat/1 tokens"), json!([-71]));

    chat.sh("seq 5 | quorate stream append chat/1 notes").check(0, &[]);
    chat.sh("quorate get chat/1").check(0, &["out:notes: 5 items, retained from offset 2"]);
    chat.sh("quorate stream read chat/1 notes").check(0, &["err:before offset 2 have expired"]);
    chat.sh("! quorate stream read chat/1 notes --from 1").check(0, &["err:expired"]);
    let cursor = &chat.read("chat/1 notes --limit 1")["cursor"];
    assert_eq!(chat.contents(&format!("chat/1 notes --after {cursor}")), json!([4, 5]));

    let follower = chat.spawn(&["stream", "read", "chat/1", "tokens", "--follow"]);
    follower.wait_for_line("-71").unwrap();
    chat.sh("quorate stream append chat/1 tokens -72 && quorate propose chat/1 close")
        .check(0, &[]);
    assert!(follower.wait().unwrap().success());
    let output = follower.output().unwrap();
    assert!(output.contains("-72") && output.contains("has ended in Closed"), "{output}");

    chat.sh("quorate create chat/2 && quorate stream append chat/2 tokens -71").check(0, &[]);
    let follower = chat.spawn(&["stream", "read", "chat/2", "tokens", "--follow"]);
    follower.wait_for_line("-71").unwrap();
    chat.sh("quorate delete chat/2 --force --reason test").check(0, &[]);
    assert_eq!(follower.wait().unwrap().code(), Some(5), "a deletion is no clean end");
}

#[test]
#[ignore = "needs server processes"]
fn a_program_appends_more_than_fits_into_a_pipe_an_append_or_a_page() {
    let chat = Fixture::start();
    chat.work(r#"seq -f '::append tokens %g' 3999; echo '{"n":9}'; printf '::append tokens 4000'"#)
        .check(0, &["err:attempt 1 succeeded"]);
    let expected: Value = (1..=4000).map(Value::from).chain([json!("completed")]).collect();
    assert_eq!(chat.contents("chat/1 tokens"), expected);
    chat.sh("quorate get chat/1").check(0, &[r#"out:{"n":9}"#]);
}

#[test]
#[ignore = "needs server processes"]
fn a_program_that_loses_items_succeeds_and_its_records_are_incomplete() {
    let chat = Fixture::start();
    let faults = [
        ("echo ::append typo 2", "err:cannot append [2] to `typo`"),
        ("echo ::append tokens five", "err:expected a line"),
        ("printf building; echo ::append tokens 5", "err:lacks a line feed"),
        ("sleep 600 &", "err:could still append"),
    ];
    for (id, (fault, warning)) in (1..).zip(faults) {
        chat.work(&format!("echo ::append tokens 1\n{fault}\necho ::append tokens 3"))
            .check(0, &[warning, "err:attempt 1 succeeded"]);
        assert_eq!(chat.contents(&format!("chat/{id} tokens")), json!([1, 3, "incomplete"]));
        chat.sh(&format!("quorate create chat/{}", id + 1)).check(0, &[]);
    }
}

#[test]
#[ignore = "needs server processes"]
fn a_program_cannot_append_to_its_instance_without_its_lease() {
    let chat = Fixture::start();
    chat.work("quorate stream append chat/1 tokens 8").check(0, &["err:would name no attempt"]);
    assert_eq!(chat.contents("chat/1 tokens"), json!([]));
}

#[test]
#[ignore = "needs server processes"]
fn an_export_has_the_streams_and_an_import_needs_all_their_records() {
    let chat = Fixture::start();
    chat.work("seq -f '::append tokens %g' 1001; printf '::append notes %s\n' 1 2 3 null")
        .check(0, &[]);
    chat.sh("quorate create chat/2").check(0, &[]);
    // The program ends with its worker, when it can no longer print.
    let script = "echo ::append tokens -71; while sleep 1; do echo; done";
    let _worker = chat.spawn(&["task", "run", "chat/reply", "--", "sh", "-c", script]);
    eventually(|| chat.sh("quorate stream read chat/2 tokens"), |run| run.stdout.contains("-71"));

    chat.sh("quorate export chat --leave-out all").check(3, &["err:--leave-out streams"]);
    chat.sh("quorate export chat --leave-out all,streams").check(0, &["out:1,Closed"]);
    chat.sh("quorate export chat --leave-out all --format jsonl > all.jsonl").check(0, &[]);
    chat.sh("sed 's/chat/copy/' chat.toml > copy.toml && quorate apply copy.toml").check(0, &[]);
    let import = "quorate import --machine copy --tasks start";
    for (edit, message) in [
        ("$d", "err:lacks its records from offset 0"),
        ("4d", "err:lacks its records from offset 1000"),
        ("3d", "err:expected the offset 0, found 1000"),
        ("s/:-71/:true/", "err:the item at offset 0 is invalid"),
        ("1d", "err:must follow the row of their instance"),
    ] {
        chat.sh(&format!("sed '{edit}' all.jsonl > cut.jsonl; {import} cut.jsonl"))
            .check(1, &[message]);
    }
    for flag in ["--dry-run", "", ""] {
        let report = chat.sh(&format!("{import} all.jsonl -o json {flag}")).json();
        assert_eq!(report["committed"], 6, "{report}");
    }
    for stream in ["tokens", "notes"] {
        let original = chat.read(&format!("chat/1 {stream}"));
        let copy = chat.read(&format!("copy/1 {stream}"));
        for key in ["records", "first_offset", "length"] {
            assert_eq!(copy[key], original[key], "{key} of {stream}");
        }
    }
    assert_eq!(chat.contents("copy/2 tokens"), json!([-71, "cancelled"]));
}

#[test]
#[ignore = "needs a long run"]
fn an_export_notices_what_happens_to_a_stream_after_its_instance_was_listed() {
    // On this clock, the replacement has the same creation time.
    let chat = Fixture::start_with(&["--test-clock=2025-01-01T00:00:00Z"]);
    chat.sh("quorate stream append chat/1 notes 1 2 3").check(0, &[]);
    // All the listed records expire, so the row and both streams must be of a later moment.
    let copied = chat.export_around_once(
        LIST,
        "quorate stream append chat/1 notes 4 5 6 7 && quorate stream append chat/1 tokens 8 \
         && quorate propose chat/1 close",
    );
    write(chat.dir.path(), "copy.jsonl", &copied.stdout);
    copied.check(0, &[r#"out:"state":"Closed""#]);
    write(chat.dir.path(), "copy.toml", CHAT.replace("chat", "copy"));
    chat.sh("quorate apply copy.toml && quorate import copy.jsonl --machine copy --tasks start")
        .check(0, &[]);
    assert_eq!(chat.contents("copy/1 notes"), json!([5, 6, 7]));
    assert_eq!(chat.contents("copy/1 tokens"), json!([8]));

    // The streams of the replacement have the same offsets.
    let replace = "quorate delete chat/1 && quorate create chat/1 \
                   && seq 11 17 | quorate stream append chat/1 notes \
                   && quorate stream append chat/1 tokens 18";
    chat.export_around_once(LIST, replace)
        .check(0, &[r#"out:"state":"Open""#, r#"out:"item":17"#, "err:tasks: 1"]);

    // Every row is stale when it arrives. The export keeps up, unless records come and go unseen.
    let copied = chat.export_around(LIST, "quorate stream append chat/1 notes 0");
    assert_eq!(copied.stdout.matches(r#""item":"#).count(), 4);
    copied.check(0, &[r#"out:"first_offset":5,"#, r#"out:"item":16"#]);
    let refused = chat.export_around(LIST, "quorate stream append chat/1 notes 1 2 3 4");
    assert_eq!(refused.stdout, "");
    refused.check(3, &["err:chat/1 expire faster", "err:use a backup"]);

    // Another id with the same prefix must not be mistaken for a deleted instance.
    chat.sh("quorate create chat/10").check(0, &[]);
    let rest =
        chat.export_around_once(LIST, "quorate propose chat/1 close && quorate delete chat/1");
    assert_eq!(rest.json()["id"], "10");
}

#[test]
fn an_export_tells_a_replacement_from_a_transition_without_a_history() {
    let chat = Fixture::start_with(&["--test-clock=2025-01-01T00:00:00Z"]);
    let counting = CHAT.replace("version = 1", "version = 2\nhistory = 1")
        + "states.Open.on.count.assign.n = 'ctx.n + 1'";
    write(chat.dir.path(), "chat.toml", counting);
    chat.sh("quorate apply chat.toml && quorate stream append chat/1 notes 1").check(0, &[]);
    let replace = "quorate propose chat/1 close && quorate delete chat/1 && quorate create chat/1 \
                   && quorate stream append chat/1 notes 2 && quorate propose chat/1 count";
    chat.export_around_once(LIST, replace).check(0, &[r#"out:"n":1"#, r#"out:"item":2"#]);
    // This replacement comes between two reads of the stream.
    let replace = replace.replace("notes 2", "notes 3");
    chat.export_around_once(RECORDS, &replace).check(0, &[r#"out:"item":3"#]);
    // An instance that never stops changing is exported too.
    chat.export_around(LIST, "quorate propose chat/1 count").check(0, &[r#"out:"item":3"#]);
}

#[test]
#[ignore = "needs server processes"]
fn an_export_copies_a_stream_again_if_retention_overtakes_it() {
    let chat = Fixture::start();
    let longer = CHAT.replace("version = 1", "version = 2").replace("Items = 3", "Items = 1100");
    write(chat.dir.path(), "chat.toml", &longer);
    chat.sh("quorate apply chat.toml && quorate create chat/2").check(0, &[]);
    let fill = "seq 1100 | xargs -n 100 quorate stream append chat/2 notes";
    chat.sh(fill).check(0, &[]);
    let copied = chat.export_around_once(RECORDS, fill);
    assert_eq!(copied.stdout.matches(r#""item":"#).count(), 1100);
    copied.check(0, &[r#"out:"first_offset":1100"#, "err:tasks: 2"]);
}

#[test]
#[ignore = "needs server processes"]
fn exports_and_imports_do_not_carry_on_in_another_cluster() {
    let (chat, other) = (Fixture::start(), Fixture::start());
    chat.sh("quorate stream append chat/1 notes 1").check(0, &[]);
    other.sh("quorate stream append chat/1 notes 2").check(0, &[]);
    chat.sh_with_takeover(EXPORT, RECORDS, &other).check(0, &[r#"out:"item":1"#]);

    write(chat.dir.path(), "rows.csv", "id,state\n2,Closed\n");
    let import = "quorate import rows.csv --machine chat --tasks start";
    let session_opened = r#"{"id":""#;
    chat.sh_with_takeover(import, session_opened, &other).check(0, &[]);
    chat.sh("quorate get chat/2").check(0, &["out:Closed"]);
    other.sh("! quorate get chat/2").check(0, &[]);
}

#[test]
#[ignore = "needs server processes"]
fn the_records_of_a_rejected_instance_are_rejected_with_it() {
    let chat = Fixture::start();
    let rows = |item: u64| {
        let extent = json!({ "first_offset": 0, "next_offset": 1, "length": 1 });
        let instance = json!({ "id": "2", "state": "Closed", "streams": { "tokens": extent } });
        let record = json!({ "offset": 0, "time_ms": 1, "item": item });
        format!("{instance}\n{}\n", json!({ "id": "2", "stream": "tokens", "records": [record] }))
    };
    write(chat.dir.path(), "twice.jsonl", rows(7) + &rows(8));
    for (flags, rejected) in [("--dry-run", 2), ("", 2), ("--attempt 2 ", 4)] {
        let import =
            format!("quorate import --machine chat --tasks start twice.jsonl -o json {flags}");
        assert_eq!(chat.sh(&import).json()["rejected"], rejected, "{flags}");
    }
    assert_eq!(chat.contents("chat/2 tokens"), json!([7]));
    let mut rejected =
        csv::Reader::from_path(chat.dir.path().join("twice.jsonl.rejected.csv")).unwrap();
    let lines: String = rejected.records().map(|row| row.unwrap()[3].to_owned() + "\n").collect();
    assert_eq!(lines, rows(7) + &rows(8));
}
