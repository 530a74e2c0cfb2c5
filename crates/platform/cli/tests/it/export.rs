//! Typed imports of real exports, and exports that can be imported again.

use std::path::Path;

use serde_json::{Value, json};

use crate::documentation::shell;
use crate::support::dev::Dev;
use crate::support::run::{Run, write};

/// Written by `\copy … csv header` of psql 18.6, with the time zone Asia/Kolkata.
const PSQL: &str = include_str!("../../../../../testing/e2e/data/psql-accounts.csv");

const ACCOUNT: &str = r#"
format = 1
machine = "NAME"
version = 1
initial = "Active"

[context]
email = { type = "string" }
note = { type = "string", optional = true }
vip = { type = "bool", default = false }
seats = { type = "int", default = 1 }
balance = { type = "double", default = 0.0 }
trial_end = { type = "timestamp", optional = true }
grace = { type = "duration", optional = true }
tags = { type = "list", items = "string", default = [] }
address = { type = "object", optional = true, fields = { city = { type = "string" } } }
extra = { type = "json", optional = true }
version = { type = "int", default = 0 }

[events.buy]
payload = { seats = { type = "int" } }

[states.Active]
initial = "Paid"
entry = { version = "ctx.version + 1" }
on.buy = { assign = { seats = "ctx.seats + event.seats" } }
on.close = "Closed"
states.Paid.on.fail = "PastDue"
states.PastDue.after.30d = "Closed"

[states.Closed]
type = "final"
"#;

fn define(dev: &Dev, dir: &Path, name: &str) {
    let file = write(dir, &format!("{name}.toml"), ACCOUNT.replace("NAME", name));
    dev.run(&["apply", &file]).check(0, &[]);
}

/// The lines of an export as JSON, with only these members.
fn export(dev: &Dev, arguments: &[&str], members: &[&str]) -> Value {
    let run = dev.run(&[&["export", "--format", "jsonl"], arguments].concat());
    let rows = run.check(0, &[]).stdout.lines().map(|line| {
        let row: Value = serde_json::from_str(line).expect("JSON");
        members.iter().map(|name| row[name].clone()).collect::<Value>()
    });
    rows.collect()
}

#[test]
#[ignore = "needs server processes"]
fn a_table_from_psql_is_imported_and_survives_an_export() {
    let dir = tempfile::tempdir().expect("a directory");
    let dev = Dev::start(1, &dir.path().join("data"));
    define(&dev, dir.path(), "account");
    let file = write(dir.path(), "accounts.csv", PSQL);
    let import = |map: &str| {
        let options = [
            "--rename",
            "account_id=id,updated_at=created_at",
            "--time-zone",
            "+02:00",
            "--map",
            map,
        ];
        dev.run(&[&["import", &file, "--machine", "account", "-o", "json"], &options[..]].concat())
    };
    let first = import("active=Active,closed=Closed");
    assert_eq!(first.check(0, &["err:no state `past_due`"]).json()["committed"], 2);
    // With a corrected option, the same file adds the missing row.
    let map = "active=Active,closed=Closed,past_due=Active.PastDue";
    for created in [1, 0] {
        let report = import(map).check(0, &[]).json();
        assert_eq!([&report["created"], &report["committed"]], [created, 1], "{report}");
        assert_eq!(report["rejected_by_code"], json!({"already_exists": 2}));
    }

    let members = ["id", "state", "context", "created_at"];
    let rows = export(&dev, &["account", "--leave-out=timers"], &members);
    let ann = json!({"email": "ann@example.com", "note": "", "vip": true, "seats": 3,
        "balance": 10.5, "trial_end": "2024-01-02T03:04:05.123456Z", "grace": "93600s",
        "tags": ["a", "b c"], "address": {"city": "Zürich, \"Altstadt\""}, "extra": "text",
        "version": 0});
    assert_eq!(rows[0], json!(["1", "Active.Paid", ann, "2024-01-02T01:04:05.000Z"]));
    let bob = &rows[1][2];
    assert_eq!(
        [&bob["note"], &bob["seats"], &bob["extra"]],
        [&Value::Null, &json!(1), &json!({"n": [1, null]})]
    );
    assert_eq!([&rows[2][1], &rows[2][2]["note"]], ["Closed", "two\nlines"]);
    let past_due = dev.run(&["get", "account/2", "-o", "json"]).json();
    let [since, deadline] = ["since_ms", "deadline_ms"].map(|name| past_due[name].as_u64());
    assert_eq!(deadline, since.map(|since| since + 30 * 86_400_000), "{past_due}");

    for format in ["csv", "jsonl"] {
        let text = dev
            .run(&["export", "account", "--leave-out=timers", "--format", format])
            .check(0, &[])
            .stdout
            .clone();
        let file = write(dir.path(), &format!("copy.{format}"), text);
        define(&dev, dir.path(), format);
        let run = dev.run(&["import", &file, "--machine", format]);
        assert!(!run.check(0, &[]).stderr.contains("warning"), "{run:#?}");
        assert_eq!(export(&dev, &[format, "--leave-out=timers"], &members), rows, "{format}");
    }
    assert_eq!(export(&dev, &["account", "--state", "Closed"], &["id"]), json!([["3"]]));
    assert_eq!(export(&dev, &["account", "--where", "ctx.vip"], &["id"]), json!([["1"]]));
    dev.run(&["export", "acount"]).check(5, &["err:did you mean"]);
}

#[test]
#[ignore = "needs server processes"]
fn a_log_fills_the_context_and_is_exported_as_a_history() {
    let dir = tempfile::tempdir().expect("a directory");
    let dev = Dev::start(1, &dir.path().join("data"));
    define(&dev, dir.path(), "account");
    let import = |name: &str, text: &str| {
        let file = write(dir.path(), name, text);
        dev.run(&[
            "propose", "account", "--create", "--file", &file, "--ignore", "time", "--null", "NULL",
        ])
    };
    let head = "id,event,time,email,note,seats\n";
    import("bad.csv", &format!("{head}a,buy,1,x,,1\na,buy,2,x,,many\n"))
        .check(1, &["err:line 3: column `seats`"]);
    import("typo.csv", "id,event,time,ctx.emial\na,fail,1,x\n")
        .check(1, &["err:did you mean `email`?"]);
    let rows = "a,buy,60,x,,2\na,buy,30,NULL,NULL,3\na,reopen,900,NULL,NULL,NULL\na,close,120,y,NULL,NULL\n";
    import("log.csv", &format!("{head}{rows}")).check(0, &[]);
    let context = &dev.run(&["get", "account/a", "-o", "json"]).json()["context"];
    // `seats` is in a payload, so the first row has not put it into the context as well.
    assert_eq!(
        [&context["email"], &context["note"], &context["seats"]],
        [&json!("x"), &json!(""), &json!(6)]
    );

    let members = ["revision", "event", "data"];
    let expected = json!([
        [1, "(create)", null],
        [2, "buy", {"seats": 2}],
        [3, "buy", {"seats": 3}],
        [4, "close", {"email": "y"}],
    ]);
    assert_eq!(export(&dev, &["account", "--history"], &members), expected);
    let all = export(&dev, &["account", "--history", "--rejections"], &["code"]);
    assert_eq!(all, json!([[null], [null], [null], ["unknown_event"], [null]]));
    for (flag, rows) in [("--since", 4), ("--until", 0)] {
        let found = export(&dev, &["account", "--history", flag, "2020-01-01"], &["revision"]);
        assert_eq!(found.as_array().expect("rows").len(), rows);
    }
}

#[test]
#[ignore = "needs server processes"]
fn an_export_has_every_row_once_across_pages() {
    let dir = tempfile::tempdir().expect("a directory");
    let dev = Dev::start(1, &dir.path().join("data"));
    let events = ["start", "stop", "reset"].iter().cycle().take(1_100);
    let steps: String = events
        .map(|event| format!(r#"{{"machine":"lifecycle","id":"0500","event":"{event}"}},"#))
        .collect();
    let table: String = (0..1_100).map(|id| format!("{id:04},Init\n")).collect();
    let file = write(dir.path(), "table.csv", format!("id,status\n{table}"));
    dev.run(&["import", &file, "--machine", "lifecycle"]).check(0, &[]);
    // Transactions make a long history with few disk writes.
    for chunk in steps.split_inclusive("},").collect::<Vec<_>>().chunks(128) {
        let text = format!(r#"{{"steps":[{}]}}"#, chunk.concat().trim_end_matches(','));
        dev.run(&["transact", &write(dir.path(), "steps.json", text)]).check(0, &[]);
    }
    let ids = || (0..1_100).map(|id| format!("{id:04}"));
    assert_eq!(
        export(&dev, &["lifecycle"], &["id"]),
        ids().map(|id| json!([id])).collect::<Value>()
    );
    let history =
        |id: String| (1..=if id == "0500" { 1_101 } else { 1 }).map(move |at| json!([id, at]));
    let expected: Value = ids().flat_map(history).collect();
    assert_eq!(export(&dev, &["lifecycle", "--history"], &["id", "revision"]), expected);
}

/// Applies a version of a machine with one state, and with these other lines.
fn apply(dev: &Dev, dir: &Path, machine: &str, version: u64, lines: &str) -> Run {
    let head = format!("format = 1\nmachine = '{machine}'\nversion = {version}\ninitial = 'Q'");
    let file = write(dir, "machine.toml", format!("{head}\nstates.Q.on.go = 'Q'\n{lines}"));
    let run = dev.run(&["apply", &file]);
    run.check(0, &[]);
    run
}

#[test]
#[ignore = "needs server processes"]
fn times_survive_an_export_and_an_import() {
    let dir = tempfile::tempdir().expect("a directory");
    let dev = Dev::start(1, &dir.path().join("data"));
    let dir = dir.path();
    let old = "2020-01-01T00:00:00.000Z";
    let new = "2024-01-01T00:00:00.000Z";
    // jiff 1.1 has no `Timestamp` for this day: its range ends on 9999-12-30.
    let day = "9999-12-31T00:00:00Z";
    let end = "9999-12-31T23:59:59Z";
    let csv =
        format!("id,state,created_at,entered_at,t\na,Q,,{new},{day}\nb,Q,{old},{new},{end}\n");
    let line = |id, created, t| json!({"id": id, "state": "Q", "created_at": created, "entered_at": new, "context": {"t": t}});
    let jsonl = format!("{}\n{}\n", line("a", "", day), line("b", old, end));
    let expected = json!([[new, new, {"t": day}], [old, new, {"t": end}]]);
    for (format, text) in [("csv", csv), ("jsonl", jsonl)] {
        let import = |machine: &str, text: &str| {
            let file = write(dir, &format!("rows.{format}"), text);
            dev.run(&["import", &file, "--machine", machine])
        };
        let copy = format!("{format}-copy");
        for machine in [format, &copy] {
            apply(&dev, dir, machine, 1, "context.t.type = 'timestamp'");
        }
        import(format, &text).check(0, &[]);
        import(&copy, &dev.run(&["export", format, "--format", format]).stdout).check(0, &[]);
        assert_eq!(export(&dev, &[&copy], &["created_at", "entered_at", "context"]), expected);

        let history = dev.run(&["export", format, "--history", "--format", format]);
        import(&copy, &history.stdout).check(1, &["err:history export", "err:without --history"]);
    }
}

#[test]
#[ignore = "needs server processes"]
fn an_export_warns_about_rows_that_an_import_would_refuse_or_change() {
    let dir = tempfile::tempdir().expect("a directory");
    let dev = Dev::start(1, &dir.path().join("data"));
    let dir = dir.path();
    let double = "context.s = { type = 'list', items = 'string' }\n\
                  states.Q.on.double.assign.s = 'ctx.s + ctx.s'";
    apply(&dev, dir, "big", 1, double);
    let context = json!({"s": vec!["x".repeat(4_000); 10]}).to_string();
    dev.run(&["create", "big/a", "--context", &context]).check(0, &[]);
    let warns = |arguments: &[&str]| dev.run(arguments).check(0, &[]).stderr.contains("warning");
    assert!(!warns(&["export", "big"]));
    dev.run(&["propose", "big/a", "double"]).check(0, &[]);
    for format in ["csv", "jsonl"] {
        dev.run(&["export", "big", "--format", format]).check(0, &["err:\"a\" has 80067 bytes"]);
    }

    apply(&dev, dir, "m", 1, "context.j.type = 'string'");
    dev.run(&["create", "m/a", "--context", r#"{"j":"123"}"#]).check(0, &[]);
    apply(&dev, dir, "m", 2, "context.j.type = 'json'");
    dev.run(&["export", "m"]).check(0, &["err:`ctx.j` has another type", "err:quorate migrate m"]);
    assert!(!warns(&["export", "m", "--format", "jsonl"]));
    assert!(!warns(&["migrate", "m"]) && !warns(&["export", "m"]));
}

/// Each event leads to another kind of open work.
const BUSY: &str = r#"
machine = "busy"
initial = "Idle"

[states.Idle.on]
work = "Working"
spawn = "Spawning"
hold = "Holding"
sleep = "Sleeping"
late = "defer"
knock = { target = "Knocking", send = { machine = "room", id = "'second'", event = "enter" } }
stray.send = { machine = "room", id = "'missing'", event = "enter" }

[states]
Working.invoke = { task = "work", forEach = "5", input.n = "item", maxConcurrency = 2 }
Working.on.late = "Idle"
Spawning = { invoke = { machine = "room", id = "id" }, on.stop = "Idle" }
Holding.invoke = { task = "hold", undo = "release", forEach = "2", input.n = "item", onDone = "Held" }
Held.on.undo = "Undoing"
Undoing = { compensate = true, onDone = "Idle" }

# The messages wait for the second child, which starts only when the first has ended.
[states.Knocking]
invoke = { machine = "room", forEach = "['first', 'second']", id = "item", maxConcurrency = 1 }
on.knock.send = { machine = "room", id = "'second'", event = "enter" }

[states.Sleeping]
initial = "Light"
after = { 1ms = "Sleeping.Deep", 1h = "Idle" }
states = { Light = {}, Deep = {} }
"#;

const ROOM: &str = r#"
machine = "room"
initial = "Out"
states.Out.on = { enter = "In", cancel = "ignore" }
states.In.on.cancel = "Gone"
states.Gone.type = "final"
"#;

#[test]
#[ignore = "needs server processes"]
fn open_work_is_neither_left_out_nor_repeated_without_a_flag() {
    let dir = tempfile::tempdir().expect("a directory");
    let dev = Dev::start(1, &dir.path().join("data"));
    let sh = |script: &str| shell(script, dir.path(), &dev.endpoints);
    for (name, text) in [("busy.toml", BUSY), ("room.toml", ROOM)] {
        write(dir.path(), name, format!("format = 1\nversion = 1\n{text}"));
    }
    sh("set -e
        quorate apply busy.toml room.toml
        for id in busy/idle busy/stop; do quorate create $id; done
        quorate propose busy/stop spawn
        for event in work spawn hold sleep late knock; do
            quorate create busy/$event
            quorate propose busy/$event $event
        done
        quorate propose busy/knock knock
        quorate task run busy/hold --max-tasks 2 -- true
        quorate propose busy/stop stop
        quorate wait busy/sleep --state Sleeping.Deep
        quorate create busy/stray
        quorate propose busy/stray stray")
    .check(0, &[]);
    // The jobs of a machine run in order, so all the others have run before this incident.
    sh("quorate wait busy/stray --state Held").check(11, &[]);

    for (machine, id, expected) in [
        ("busy", "work", "tasks: 2, unstarted_items: 3"),
        ("busy", "spawn", "children: 1"),
        ("room", "spawn", "waiting_parents: 1"),
        ("busy", "stop", "cancelled_items: 1"),
        ("busy", "hold", "undo_entries: 2"),
        ("busy", "sleep", "fired_timers: 1, timers: 1"),
        ("busy", "late", "deferred_events: 1"),
        ("busy", "knock", "children: 1, messages: 2, unstarted_items: 1, waiting_work: 1"),
        ("busy", "stray", "incidents: 1"),
    ] {
        let run = dev.run(&["export", machine, "--where", &format!("id == '{id}'")]);
        assert_eq!(run.check(3, &[&format!("err:({expected}), as in {machine}/{id}")]).stdout, "");
    }
    assert_eq!(export(&dev, &["busy", "--where", "id == 'idle'"], &["id"]), json!([["idle"]]));
    sh("quorate export busy --until 2000-01-01").check(0, &[]);
    sh("quorate export busy --state Working --leave-out tasks").check(3, &[]);
    sh("quorate export busy --state Working --leave-out tasks,unstarted_items")
        .check(0, &["out:work,Working", "err:tasks: 2"]);
    sh("quorate export busy --history").check(0, &["out:(create)", "err:children: 2"]);

    sh("quorate delete busy/stray --force --reason test").check(0, &[]);
    assert_eq!(sh("quorate export busy --format jsonl").check(3, &["err:incidents: 1"]).stdout, "");

    sh("quorate export busy --state Spawning --leave-out all | sed s/^spawn/copy/ > table.csv");
    write(dir.path(), "idle.csv", "id,state\nquiet,Idle\n");
    let import = |rest: &str| sh(&format!("quorate import --machine busy --tasks start {rest}"));
    import("table.csv").check(2, &["err:new children (room)", "err:--start-children"]);
    sh("quorate get busy/copy").check(5, &[]);
    import("idle.csv").check(0, &[]);
    import("table.csv --start-children").check(0, &[]);
    sh("quorate get busy/copy").check(0, &["out:Spawning"]);
}
