//! `import` and `propose --file`: repeated and interrupted ones, all file formats, and invalid files.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::support::dev::Dev;
use crate::support::run::{quorate, write};

/// The path of a sample file in `testing/e2e/data`. The sample is a part of a real incident log (CSV with
/// CRLF), with the expected counts.
fn sample(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../testing/e2e/data").join(name)
}

fn sample_text(name: &str) -> String {
    std::fs::read_to_string(sample(name)).expect("the sample is part of the project")
}

fn expected() -> Value {
    serde_json::from_str(&sample_text("incidents-sample-expected.json")).expect("JSON")
}

/// Starts a cluster and applies the machine `incident`, which the sample data uses.
fn with_incident(dir: &Path) -> Dev {
    let dev = Dev::start(1, dir);
    dev.run(&["apply", &sample("incident.toml").to_string_lossy()]).check(0, &["out:incident"]);
    dev
}

/// Proposes the events in `file`, checks that this succeeds, and returns the report.
fn replay(dev: &Dev, file: &str, machine: &str) -> Value {
    let begin = Instant::now();
    let run = dev.run(&["propose", machine, "--create", "--file", file, "-o", "json"]);
    // Regression test: a successful import wrongly printed a "no response" message. Such messages
    // are right once a response has taken a second, as it can on a busy host.
    let reports_stall = run.stderr.contains("waiting") || run.stderr.contains("no response");
    assert!(!reports_stall || begin.elapsed() >= Duration::from_secs(1), "{run:#?}");
    run.check(0, &[]).json()
}

/// Extracts some counts from an import report. These counts must stay the same when the import is
/// repeated.
fn counts(report: &Value) -> Value {
    let names = ["rows", "committed", "ignored", "rejected", "rejected_by_code"];
    names
        .iter()
        .map(|name| ((*name).to_owned(), report[name].clone()))
        .collect::<serde_json::Map<_, _>>()
        .into()
}

/// The number of instances in each state, without empty states.
fn states(dev: &Dev, machine: &str) -> Value {
    let count = dev.run(&["list", machine, "--count", "-o", "json"]).check(0, &[]).json();
    let states = count["states"].as_object().expect("an object").clone();
    states
        .into_iter()
        .filter(|(_, instances)| *instances != json!(0))
        .collect::<serde_json::Map<_, _>>()
        .into()
}

#[test]
#[ignore = "needs server processes"]
fn replaying_the_sample_twice_is_idempotent() {
    let dir = tempfile::tempdir().expect("a directory");
    let dev = with_incident(dir.path());
    let file = write(dir.path(), "sample.csv", sample_text("incidents-sample.csv"));
    let expected = expected();
    let dry =
        dev.run(&["propose", "incident", "--create", "--file", &file, "--dry-run", "-o", "json"]);
    let first = replay(&dev, &file, "incident");
    assert_eq!(counts(&dry.json()), counts(&first), "a dry run predicts the outcomes");
    assert_eq!(
        [&first["rows"], &first["created"], &first["committed"], &first["rejected"]],
        [
            &expected["events"],
            &expected["instances"],
            &expected["committed"],
            &expected["rejected"]
        ],
        "{first:#}"
    );
    assert_eq!(states(&dev, "incident"), expected["final_states"]);
    let rejected =
        std::fs::read_to_string(format!("{file}.rejected.csv")).expect("rejected rows are written");
    assert_eq!(
        rejected.lines().count() as u64,
        1 + expected["rejected"].as_u64().expect("a number"),
        "{rejected}"
    );
    assert!(
        rejected
            .starts_with("row,line,id,to,time,group,impact,product,rejected_code,rejected_detail")
    );
    let rows = rejected
        .lines()
        .skip(1)
        .map(|line| line.split(',').next().and_then(|row| row.parse::<u64>().ok()));
    assert!(rows.clone().all(|row| row.is_some()) && rows.is_sorted(), "{rejected}");

    let second = replay(&dev, &file, "incident");
    assert_eq!(counts(&second), counts(&first));
    // Regression test: a repeated import counted instances as created, although the first import
    // had created them.
    assert_eq!([&first["existed"], &second["created"]], [&json!(0), &json!(0)]);
    assert_eq!(second["existed"], first["created"], "{second:#}");
    assert_eq!(
        [&first["replayed"], &second["replayed"]],
        [&json!(0), &first["rows"]],
        "{second:#}"
    );
    assert_eq!(states(&dev, "incident"), expected["final_states"]);
    assert_eq!(std::fs::read_to_string(format!("{file}.rejected.csv")).ok(), Some(rejected));
    dev.run(&["propose", "incident", "--create", "--file", &file])
        .check(0, &["out:committed", "out:2,661", "out:no_transition", "out:reply replayed"]);
}

#[test]
#[ignore = "needs server processes"]
fn an_interrupted_replay_resumes() {
    let dir = tempfile::tempdir().expect("a directory");
    let data = dir.path().join("data");
    let dev = with_incident(&data);
    let file = write(dir.path(), "sample.csv", sample_text("incidents-sample.csv"));
    let mut import_child = dev
        .command(&["propose", "incident", "--create", "--file", &file, "--timeout", "1ms"])
        .stderr(std::process::Stdio::piped())
        .spawn()
        .expect("the binary runs");
    // Wait until the import has created some instances. Also stop waiting if the import exits: its
    // timeout is only 1 ms, so a leader change can make it fail.
    while import_child.try_wait().expect("it can be asked").is_none() {
        let count = dev.run(&["list", "incident", "--count", "-o", "json"]).check(0, &[]).json();
        if count["total"].as_u64().is_some_and(|total| total >= 20) {
            break;
        }
    }
    dev.end("KILL");
    let code = import_child.wait().expect("the import ends").code();
    // On a fast host the import may have finished before the cluster was killed.
    assert!(matches!(code, Some(0 | 6 | 7)), "{code:?}");
    let dev = Dev::start(1, &data);
    let expected = expected();
    let report = replay(&dev, &file, "incident");
    let ids =
        report["created"].as_u64().zip(report["existed"].as_u64()).map(|(new, old)| new + old);
    assert_eq!(
        [&report["rows"], &json!(ids), &report["committed"], &report["rejected"]],
        [
            &expected["events"],
            &expected["instances"],
            &expected["committed"],
            &expected["rejected"]
        ],
        "{report:#}"
    );
    assert_eq!(states(&dev, "incident"), expected["final_states"]);
}

#[test]
#[ignore = "needs server processes"]
fn all_input_formats_give_the_same_counts() {
    let dir = tempfile::tempdir().expect("a directory");
    let dev = Dev::start(1, &dir.path().join("data"));
    let forms = [
        (
            "lf.csv",
            "id,event,note\nF/1,start,a\nF/1,stop,\nF/2,stop,\"x, \"\"y\"\"\nand z\"\nF/1,reset,b\n",
        ),
        (
            "crlf.csv",
            "id,event,note\r\nF/1,start,a\r\nF/1,stop,\r\nF/2,stop,\"x, \"\"y\"\"\nand z\"\r\nF/1,reset,b\r\n",
        ),
        (
            "bom.csv",
            "\u{feff}id,event,note\nF/1,start,a\nF/1,stop,\nF/2,stop,\"x, \"\"y\"\"\nand z\"\nF/1,reset,b",
        ),
        (
            "blank.csv",
            "id,event,note\n\nF/1,start,a\n\nF/1,stop,\nF/2,stop,\"x, \"\"y\"\"\nand z\"\nF/1,reset,b\n\n",
        ),
        (
            "order.csv",
            "note,event,id\na,start,F/1\n,stop,F/1\n\"x, \"\"y\"\"\nand z\",stop,F/2\nb,reset,F/1\n",
        ),
        (
            "both.csv",
            "id,event,to,note\nF/1,start,,a\nF/1,,Stopped,\nF/2,stop,,\"x, \"\"y\"\"\nand z\"\nF/1,reset,,b\n",
        ),
        (
            "rows.jsonl",
            "{\"id\":\"F/1\",\"event\":\"start\",\"data\":{\"note\":\"a\"}}\n{\"id\":\"F/1\",\"to\":\"Stopped\",\"data\":{\"note\":\"\"}}\r\n\n\
             {\"id\":\"F/2\",\"event\":\"stop\",\"data\":{\"note\":\"x, \\\"y\\\"\\nand z\"}}\n{\"id\":\"F/1\",\"event\":\"reset\",\"data\":{\"note\":\"b\"}}",
        ),
    ];
    for (name, text) in forms {
        let file = write(dir.path(), name, text.replace("F/", &format!("{name}/")));
        let report = replay(&dev, &file, "lifecycle");
        let expected = json!({"rows": 4, "committed": 3, "ignored": 0, "rejected": 1,
            "rejected_by_code": {"no_transition": 1}});
        assert_eq!(counts(&report), expected, "{name}");
        assert_eq!([&report["created"], &report["existed"]], [&json!(2), &json!(0)], "{name}");
        let history = dev.run(&["history", &format!("lifecycle/{name}/2"), "-o", "json"]);
        let records = history.json()["records"].clone();
        let data = records
            .as_array()
            .and_then(|records| records.last())
            .map(|record| record["data"].clone());
        assert_eq!(data, Some(json!({"note": "x, \"y\"\nand z"})), "{name}: {history:#?}");
    }
}

#[test]
fn a_broken_file_is_refused_with_the_line_before_anything_is_proposed() {
    let dir = tempfile::tempdir().expect("a directory");
    let long = format!("id,event\n{}\n", "x".repeat(3_000_000));
    let table: &[(&str, &[u8], &str)] = &[
        ("empty.csv", b"", "is empty"),
        ("no-id.csv", b"name,event\na,start\n", "line 1: missing column `id`; found: name, event"),
        ("no-event.csv", b"id,note\na,start\n", "line 1: missing column `event` or `to`"),
        ("states.csv", b"id,state,status\n", "line 1: `state` and `status` both name the state"),
        (
            "quote.csv",
            b"id,event,note\na,start,\"x\nb,start,y\n",
            "line 2: column 3 has an unclosed quote",
        ),
        (
            "zone.csv",
            b"id,state,entered_at\na,Init,2024-01-02 03:04:05\n",
            "give its zone with --time-zone",
        ),
        ("old.csv", b"id,state,entered_at\na,Init,1969-12-31T00:00:00Z\n", "is before 1970"),
        ("late.csv", b"id,state,entered_at\na,Init,2999-01-01T00:00:00Z\n", "is in the future"),
        (
            "table.csv",
            b"id,state\na,Init\n",
            "line 2: a row with `state` or `records` is not an event",
        ),
        ("twice.csv", b"id,event,id\na,start,b\n", "line 1: duplicate column `id`"),
        (
            "short.csv",
            b"id,event,note\r\na,start,x\r\nb,start\r\n",
            "line 3: the row has 2 columns, but the header has 3",
        ),
        ("blank.csv", b"\r\nid,event\r\n\r\n\r\na,start\r\n\r\nb,\r\n", "line 7: either"),
        ("lines.csv", b"id,event,note\na,start,\"x\ny\r\n\"\nb,,\"x\ny\"", "line 5: either"),
        (
            "long.csv",
            b"id,event\na,start\nb,start,x\n",
            "line 3: the row has 3 columns, but the header has 2",
        ),
        (
            "latin1.csv",
            b"id,event,note\na,start,x\nb,start,gr\xfcn\n",
            "line 3: column `note` is not valid UTF-8",
        ),
        (
            "neither.csv",
            b"id,event,to\na,start,\nb,,\n",
            "line 3: either `event`, `to` or `state` is required",
        ),
        (
            "both.csv",
            b"id,event,to\na,start,Running\n",
            "line 2: `state`, `event` and `to` are mutually exclusive",
        ),
        ("no-name.csv", b"id,event\n,start\n", "line 2: `id`: id must not be empty"),
        ("space.csv", b"id,event\na,\"start*now\"\n", "line 2: `event`: invalid character"),
        ("endless.csv", long.as_bytes(), "line 2: the row exceeds"),
        (
            "key.jsonl",
            b"{\"id\":\"a\",\"event\":\"start\"}\n{\"id\":\"a\",\"evnt\":\"start\"}\n",
            "line 2: unknown field `evnt`",
        ),
        ("cut.jsonl", b"{\"id\":\"a\",\"event\":\"start\"}\n{\"id\":", "line 2: "),
        (
            "bytes.jsonl",
            b"\n{\"id\":\"\xff\",\"event\":\"start\"}\n",
            "line 2: the line is not valid UTF-8",
        ),
    ];
    for (name, text, doctor) in table {
        let file = write(dir.path(), name, text);
        // The endpoint is unreachable on purpose. An error about the file proves that the import
        // checks the file before it connects.
        let run = quorate(&[
            "propose",
            "lifecycle",
            "--create",
            "--file",
            &file,
            "--endpoint",
            "127.0.0.1:1",
        ]);
        run.check(1, &[&format!("err:{doctor}"), &format!("err:{name}")]);
    }
    quorate(&["propose", "m", "--create", "--file", "/does/not/exist.csv"])
        .check(1, &["err:cannot read /does/not/exist.csv"]);
    quorate(&["import", &dir.path().to_string_lossy(), "--machine", "m"])
        .check(2, &["err:not a regular file"]);
    let file = write(dir.path(), "rows.txt", "id,event\n");
    quorate(&["propose", "m", "--create", "--file", &file]).check(2, &["err:.csv or .jsonl"]);
}

/// Regression test: 02:30 on the day when daylight saving time begins was imported as 03:30.
#[test]
#[ignore = "needs server processes"]
fn a_local_time_that_does_not_exist_is_refused_before_anything_is_proposed() {
    let dir = tempfile::tempdir().expect("a directory");
    let dev = Dev::start(1, &dir.path().join("data"));
    let text = "format = 1\nmachine = 'm'\nversion = 1\ninitial = 'Q'\nstates.Q.on.go = 'Q'\n\
        context.due = { type = 'timestamp', optional = true }";
    dev.run(&["apply", &write(dir.path(), "m.toml", text)]).check(0, &[]);
    let valid = "2024-03-31 01:30:00";
    let skipped = "2024-03-31 02:30:00";
    let table = |column| format!("id,state,{column}\na,Q,{valid}\nb,Q,{skipped}\n");
    let line = |id, time| json!({"id": id, "state": "Q", "entered_at": time});
    for (name, rows, place) in [
        ("time.csv", table("entered_at"), "line 3: column `entered_at`"),
        ("field.csv", table("due"), "line 3: column `due`"),
        ("log.jsonl", format!("{}\n{}\n", line("a", valid), line("b", skipped)), "line 2"),
    ] {
        let file = write(dir.path(), name, rows);
        let error = format!("err:{place}: `{skipped}` does not exist in Europe/Berlin");
        dev.run(&["import", &file, "--machine", "m", "--time-zone", "Europe/Berlin"])
            .check(1, &[&error, "err:check that --time-zone"]);
    }
    assert_eq!(dev.run(&["list", "m", "--count", "-o", "json"]).json()["total"], 0);
}

#[test]
#[ignore = "needs server processes"]
fn a_dry_run_counts_and_proposes_nothing() {
    let dir = tempfile::tempdir().expect("a directory");
    let dev = Dev::start(1, &dir.path().join("data"));
    let file = write(dir.path(), "rows.csv", "id,event\na,start\na,stop\nb,strat\n");
    let run =
        dev.run(&["propose", "lifecycle", "--create", "--file", &file, "--dry-run", "-o", "json"]);
    let report =
        run.check(0, &["err:lifecycle has no event `strat`: 1 row will be rejected"]).json();
    assert_eq!([&report["rows"], &report["ids"]], [&json!(3), &json!(2)], "{run:#?}");
    assert_eq!(report["events"], json!({"start": 1, "stop": 1, "strat": 1}));
    assert_eq!(report["rejected_by_code"], json!({"unknown_event": 1}));
    run.check(0, &["err:line 4: unknown_event", "err:did you mean `start`?"]);
    assert!(!Path::new(&format!("{file}.rejected.csv")).exists());
    assert_eq!(dev.run(&["list", "lifecycle", "--count", "-o", "json"]).json()["total"], 0);
    dev.run(&["propose", "lifecicle", "--create", "--file", &file, "--dry-run"])
        .check(5, &["err:did you mean"]);
}

/// Regression test: a repeated import overwrote the file of rejected rows. Rows whose replies the
/// cluster no longer stored were then missing.
#[test]
#[ignore = "needs server processes"]
fn rejections_with_expired_replies_stay_in_the_file() {
    let dir = tempfile::tempdir().expect("a directory");
    let dev = Dev::start(1, &dir.path().join("data"));
    let file = write(dir.path(), "rows.csv", "id,event\na,stop\na,start\nb,stop\n");
    let report = replay(&dev, &file, "lifecycle");
    let rejected =
        || std::fs::read_to_string(format!("{file}.rejected.csv")).expect("it was written");
    let first = rejected();
    assert_eq!(first.lines().count(), 3, "{first}");
    // Make the cluster forget the replies to the first two rows, as it would after 100,000 further
    // rows.
    let address = dev.endpoints.trim_start_matches("http://");
    let session = report["session"].as_str().expect("its session");
    let mut stream = TcpStream::connect(address).expect("the node listens");
    // Each row has two sequence numbers: one for its creation, and one for its proposal.
    let request = format!(
        "POST /v1/machines/lifecycle/instances HTTP/1.1\r\nhost: localhost\r\ncontent-type: application/json\r\n\
         quorate-request: {session}:100:4\r\ncontent-length: 2\r\nconnection: close\r\n\r\n{{}}"
    );
    stream.write_all(request.as_bytes()).expect("it reads");
    let mut response = String::new();
    stream.read_to_string(&mut response).expect("it responds");
    assert!(response.starts_with("HTTP/1.1 201"), "{response}");
    let again = replay(&dev, &file, "lifecycle");
    assert_eq!([&again["reply_expired"], &again["rejected"]], [&json!(2), &json!(1)], "{again:#}");
    assert_eq!(rejected(), first);
}

/// Regression test: an import into the wrong machine warned that each row would be rejected, but
/// proposed the rows anyway.
#[test]
#[ignore = "needs server processes"]
fn importing_into_the_wrong_machine_proposes_nothing() {
    let dir = tempfile::tempdir().expect("a directory");
    let dev = Dev::start(1, &dir.path().join("data"));
    let file = write(dir.path(), "rows.csv", "id,event,to\na,open,\nb,,Closed\n");
    let run = dev.run(&["propose", "lifecycle", "--create", "--file", &file]);
    run.check(2, &["err:lifecycle has no event `open`", "err:nothing was proposed"]);
    assert_eq!(dev.run(&["list", "lifecycle", "--count", "-o", "json"]).json()["total"], 0);
}

#[test]
#[ignore = "needs server processes"]
fn effects_missing_instances_and_overdue_timers_each_need_a_flag() {
    let dir = tempfile::tempdir().expect("a directory");
    let dev = Dev::start(1, &dir.path().join("data"));
    let text = "format = 1\nmachine = 'm'\nversion = 1\ninitial = 'A'\n\
        states.A = { on.go = 'B', timeout = '1d', onTimeout = 'C' }\n\
        states.B.invoke.task = 't'\nstates.C.type = 'final'";
    dev.run(&["apply", &write(dir.path(), "m.toml", text)]).check(0, &[]);
    let log = write(dir.path(), "log.csv", "id,event\na,go\n");
    let propose = |flags: &[&str]| dev.run(&[&["propose", "m", "--file", &log], flags].concat());
    propose(&["--create"]).check(2, &["err:--allow-effects"]);
    propose(&["--allow-effects"]).check(2, &["err:--create or --no-create"]);
    propose(&["--allow-effects", "--no-create", "--attempt", "2"])
        .check(0, &["out:instance_not_found"]);
    propose(&["--create", "--allow-effects"]).check(0, &[]);
    dev.run(&["import", &log, "--machine", "m"]).check(1, &["err:propose --file"]);

    let table = write(dir.path(), "table.csv", "id,state,entered_at\nb,A,2020-01-01T00:00:00Z\n");
    let import = ["import", &table, "--machine", "m", "--tasks", "start", "-o", "json"];
    assert_eq!(dev.run(&import).json()["rejected_by_code"], json!({"conflict": 1}));
    dev.run(&[&import[..], &["--allow-overdue"]].concat()).check(0, &[]);
    dev.run(&["wait", "m/b", "--state", "C"]).check(0, &[]);
}

#[test]
#[ignore = "needs server processes"]
fn the_rejected_file_must_be_writable() {
    let dir = tempfile::tempdir().expect("a directory");
    let dev = Dev::start(1, &dir.path().join("data"));
    let file = write(dir.path(), "rows.csv", "id,event\na,stop\n");
    let bad = dir.path().join("no/such/directory.csv").to_string_lossy().into_owned();
    dev.run(&["propose", "lifecycle", "--create", "--file", &file, "--rejected", &bad])
        .check(1, &["err:cannot write", "err:directory.csv"]);
    assert_eq!(dev.run(&["list", "lifecycle", "--count", "-o", "json"]).json()["total"], 0);
    let good = dir.path().join("rejected.csv").to_string_lossy().into_owned();
    dev.run(&["propose", "lifecycle", "--create", "--file", &file, "--rejected", &good])
        .check(0, &["out:rejected.csv"]);
    let text = std::fs::read_to_string(&good).expect("it was written");
    let mut lines = text.lines();
    assert_eq!(lines.next(), Some("row,line,id,event,rejected_code,rejected_detail"));
    assert!(
        lines.next().is_some_and(|line| line.starts_with("1,2,a,stop,no_transition,")),
        "{text}"
    );
}

/// Regression test: the cluster replayed its replies, and the import reported success.
#[test]
#[ignore = "needs server processes"]
fn importing_deleted_instances_again_needs_a_new_attempt() {
    let dir = tempfile::tempdir().expect("a directory");
    let dev = Dev::start(1, &dir.path().join("data"));
    for (machine, rows) in [("table", "id,state\na,Q\nb,Q\n"), ("log", "id,event\na,go\nb,go\n")] {
        let text = format!(
            "format = 1\nmachine = '{machine}'\nversion = 1\ninitial = 'Q'\nstates.Q.on.go = 'Q'"
        );
        let definition = write(dir.path(), "machine.toml", text);
        let file = write(dir.path(), "rows.csv", rows);
        let command: &[&str] = if machine == "log" {
            &["propose", machine, "--create", "--file", &file]
        } else {
            &["import", &file, "--machine", machine]
        };
        let run = |more: &[&str]| dev.run(&[command, more].concat());
        let delete = |id: &str| {
            let target = format!("{machine}/{id}");
            dev.run(&["delete", &target, "--force", "--reason", "test"]).check(0, &[]);
        };
        dev.run(&["apply", &definition]).check(0, &[]);
        run(&[]).check(0, &[]);
        delete("a");
        run(&[]).check(0, &["err:warning", "err:/a no longer exist", "err:--attempt 2"]);
        delete("b");
        dev.run(&["delete", machine]).check(0, &[]);
        dev.run(&["apply", &definition]).check(0, &[]);
        run(&[]).check(1, &["err:no longer exist", "err:--attempt 2"]);
        for created in [2, 0] {
            let again = run(&["--attempt", "2", "-o", "json"]);
            assert_eq!(again.check(0, &[]).json()["created"], created);
            assert!(!again.stderr.contains("warning"), "{again:#?}");
            let found = dev.run(&["get", &format!("{machine}/a"), "-o", "json"]).json();
            assert_eq!(found["revision"], if machine == "log" { 2 } else { 1 });
        }
    }
}

/// Regression test: both runs reported success, and the second replayed the rejections.
#[test]
#[ignore = "needs server processes"]
fn an_import_stops_at_the_quota_and_resumes_without_applying_a_row_twice() {
    const IDS: u64 = 20;
    const EVENTS: u64 = 5;
    let dir = tempfile::tempdir().expect("a directory");
    let dev = Dev::start(1, &dir.path().join("data"));
    // An event is rejected if it is out of order or repeated.
    let text = "format = 1\nmachine = 'm'\nversion = 1\ninitial = 'A'\n\
        context.n = { type = 'int', default = 0 }\n\
        events.go.payload = { n = { type = 'int' }, text = { type = 'string' } }\n\
        states.A.on.go = { guard = 'event.n == ctx.n', assign.n = 'ctx.n + 1' }";
    dev.run(&["apply", &write(dir.path(), "m.toml", text)]).check(0, &[]);
    let padding = "x".repeat(1_000);
    let row = |row| format!("{},go,{},{padding}\n", row / EVENTS, row % EVENTS);
    let rows: String = (0..IDS * EVENTS).map(row).collect();
    let file = write(dir.path(), "rows.csv", format!("id,event,data.n,text\n{rows}"));
    let run = ["propose", "m", "--create", "--file", &file, "--inflight", "8", "-o", "json"];
    let set_quota = |size: &str| {
        dev.run(&["storage", "set", "--quota", size]).check(0, &[]);
    };

    // The quota rejects first creations, then the same ones again, and then events too.
    for quota in ["1KiB", "1KiB", "20KiB", "60KiB"] {
        set_quota(quota);
        let stopped = dev.run(&run);
        let report = stopped.check(3, &["err:remaining", "err:run the same command again"]).json();
        let remaining = report["remaining"].as_u64().expect("a number");
        assert!(remaining > 0 && report["committed"] == IDS * EVENTS - remaining, "{report:#}");
    }
    set_quota("1GiB");
    for _ in 0..2 {
        let report = dev.run(&run).check(0, &[]).json();
        let counts = [&report["committed"], &report["rejected"], &report["remaining"]];
        assert_eq!(counts, [IDS * EVENTS, 0, 0], "{report:#}");
    }
    let complete =
        dev.run(&["list", "m", "--count", "--where", &format!("ctx.n == {EVENTS}"), "-o", "json"]);
    assert_eq!(complete.json()["total"], IDS);
}

#[test]
#[ignore = "needs server processes"]
fn hints_name_only_events_that_can_be_proposed() {
    let dir = tempfile::tempdir().expect("a directory");
    let dev = Dev::start(1, &dir.path().join("data"));
    let text = "format = 1\nmachine = 'm'\nversion = 1\ninitial = 'Q'\nstates.Q.on.'scan.*' = 'Q'";
    dev.run(&["apply", &write(dir.path(), "m.toml", text)]).check(0, &[]);
    dev.run(&["create", "m/a"]).check(0, &[]);
    let file = write(dir.path(), "rows.csv", "id,event\na,scam.a\n");
    for arguments in
        [&["propose", "m/a", "scam.a"][..], &["propose", "m", "--create", "--file", &file]]
    {
        let run = dev.run(arguments);
        let text = format!("{}{}", run.stdout, run.stderr);
        assert!(run.code != 0 && text.contains("scam.a"), "{run:#?}");
        assert!(!text.contains("did you mean"), "{run:#?}");
    }
    let run = dev.run(&["propose", "m/a", "scan.*"]);
    assert!(run.stderr.contains("`-`, `.` and spaces"), "{run:#?}");
}
