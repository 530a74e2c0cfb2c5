//! The first steps of a new user with a cluster of three nodes.

use std::net::TcpListener;

use quorate_e2e::process::Daemon;
use serde_json::json;

use crate::support::dev::Dev;
use crate::support::run::{binary, eventually, quorate, write};

#[test]
#[ignore = "needs server processes"]
fn the_tour() {
    let dir = tempfile::tempdir().expect("a directory");
    let dev = Dev::start(3, dir.path());
    let run = |arguments: &[&str]| dev.run(arguments);

    run(&["create", "lifecycle/job-1"]).check(0, &["out:lifecycle/job-1", "out:Init"]);
    run(&["create", "lifecycle/job-1"])
        .check(4, &["out:exists", "err:quorate get lifecycle/job-1"]);
    run(&["propose", "lifecycle/job-1", "start"])
        .check(0, &["out:committed", "out:Init", "out:Running"]);
    run(&["propose", "lifecycle/job-1", "reset"])
        .check(3, &["out:no_transition", "out:stop", "err:Running"]);
    run(&["propose", "lifecycle/job-1", "strat"])
        .check(3, &["out:unknown_event", "err:did you mean"]);
    run(&["propose", "lifecycle/job-1", "--to", "Stoped"]).check(3, &["err:did you mean"]);
    run(&["propose", "lifecycle/job-1", "stop", "--expect-revision", "9"])
        .check(4, &["out:conflict", "err:quorate get lifecycle/job-1"]);
    run(&[
        "propose",
        "lifecycle/job-1",
        "--to",
        "Stopped",
        "--expect-state",
        "Running",
        "--data",
        r#"{"by":"ann"}"#,
    ])
    .check(0, &["out:committed", "out:Stopped"]);

    let get = run(&["get", "lifecycle/job-1", "-o", "json"]);
    let instance = get.check(0, &[]).json();
    assert_eq!(
        [&instance["state"], &instance["revision"], &instance["allowed"]],
        [&json!("Stopped"), &json!(3), &json!(["reset"])],
        "{get:#?}"
    );
    run(&["get", "lifecycle/job-1"]).check(0, &["out:Stopped", "out:reset"]);
    run(&["list", "lifecycle"]).check(0, &["out:job-1", "out:Stopped"]);
    run(&["list", "lifecycle", "--state", "Stoped"]).check(2, &["err:Stopped"]);
    run(&["list", "lifecycle", "--count"]).check(0, &["out:Init", "out:Stopped", "out:(all)"]);
    run(&["cluster", "status", "--watch", "--every", "1ms", "--updates", "1"])
        .check(0, &["out:entries/s", "out:FSYNC P99", "out:lifecycle"]);
    run(&["statistics", "lifecycle"]).check(0, &["out:(create)", "out:Stopped", "out:MEDIAN"]);
    let count = run(&["list", "lifecycle", "--count", "-o", "json"]);
    assert_eq!(
        count.json()["states"],
        json!({"Init": 0, "Running": 0, "Stopped": 1}),
        "{count:#?}"
    );
    let history = run(&["history", "lifecycle/job-1", "-o", "jsonl"]);
    let records = history.stdout.lines().map(serde_json::from_str::<serde_json::Value>);
    let outcomes = records
        .map(|record| record.expect("a line is JSON")["outcome"].clone())
        .collect::<Vec<_>>();
    assert_eq!(
        outcomes.iter().filter(|outcome| *outcome == "committed").count(),
        2,
        "{history:#?}"
    );
    run(&["history", "lifecycle/job-1"])
        .check(0, &["out:created", "out:rejected: no_transition", r#"out:{"by":"ann"}"#]);

    // On a busy host a transfer can time out.
    let transfer = |arguments: &[&str]| {
        eventually(|| run(&[&["cluster", "transfer"], arguments].concat()), |run| run.code == 0)
    };
    transfer(&["2"]).check(0, &["out:n2", "out:leader"]);
    run(&["cluster", "transfer", "9"])
        .check(3, &["err:not a voter", "err:`quorate cluster status`"]);
    let moved = transfer(&["3", "-o", "json"]);
    assert_eq!(moved.check(0, &[]).json(), json!({ "leader": 3 }), "{moved:#?}");

    // Node 1 is a follower now, unless a busy host has caused an election.
    let follower = dev.endpoints.split(',').next().expect("it has nodes");
    let explain = || {
        transfer(&["3"]);
        for event in ["reset", "start"] {
            run(&["propose", "lifecycle/job-1", event]).check(0, &[]);
        }
        run(&["propose", "lifecycle/job-1", "stop", "--explain", "--endpoint", follower])
    };
    let steps = [
        "out:received from the client",
        "out:appended as entry",
        "out:persisted on",
        "out:committed by a quorum",
        "out:applied",
    ];
    eventually(explain, |run| run.stdout.contains("forwarded to the leader")).check(0, &steps);

    run(&["get", "lifecycle/job-2"]).check(5, &["err:job-2"]);
    run(&["propose", "lifecycle/job-2", "start"]).check(5, &["err:quorate create lifecycle/job-2"]);
    run(&["get", "lifecicle/job-1"]).check(5, &["err:did you mean"]);
    run(&["create", "lifecicle/job-1"]).check(5, &["err:did you mean"]);
    run(&["list", "lifecicle", "--count"]).check(5, &["err:did you mean"]);
    run(&["machine", "list"]).check(0, &["out:lifecycle"]);
    run(&["machine", "show", "lifecycle"]).check(0, &["out:start", "out:Running", "out:version 1"]);
    run(&["machine", "show", "lifecycle", "--version", "7"]).check(5, &[]);

    dev.settle();
    let status = run(&["cluster", "status", "-o", "json"]);
    let members = status.check(0, &[]).json()["members"].as_array().map(Vec::len);
    assert_eq!(members, Some(3), "{status:#?}");
    run(&["cluster", "status"]).check(0, &["out:leader", "out:follower", "out:n3"]);
}

#[test]
#[ignore = "needs server processes"]
fn instance_commands() {
    let dir = tempfile::tempdir().expect("a directory");
    let dev = Dev::start(1, &dir.path().join("data"));
    let steps =
        r#"{"steps": [{"machine": "lifecycle", "id": "a"}, {"machine": "lifecycle", "id": "b"}]}"#;
    let steps = write(dir.path(), "steps.json", steps);
    let commands = [
        "transact STEPS",
        "propose lifecycle/a start",
        "delete lifecycle/b --force --reason test",
        "migrate lifecycle --dry-run",
        "machine show lifecycle",
        "diagram lifecycle",
        "watch lifecicle",
        "watch lifecycle --state Runing",
    ];
    let transcript = commands.map(|command| {
        let run = dev.run(
            &command
                .split(' ')
                .map(|word| if word == "STEPS" { &steps } else { word })
                .collect::<Vec<_>>(),
        );
        format!("$ quorate {command}\n{}{}exit {}\n", run.stdout, run.stderr, run.code)
    });
    let filters = vec![
        (r"whsec_\S{44}", "[secret]"),
        (r"(?m)\d+:\d+$", "[entry]"),
        (r"(?m)^waiting: .*\n", ""),
    ];
    insta::with_settings!({ filters => filters }, { insta::assert_snapshot!(transcript.join("\n")) });
}

#[test]
#[ignore = "needs server processes"]
fn a_repeated_key_replays_the_first_response() {
    let dir = tempfile::tempdir().expect("a directory");
    let dev = Dev::start(1, dir.path());
    dev.run(&["create", "lifecycle/k"]).check(0, &[]);
    let propose = ["propose", "lifecycle/k", "start", "--key", "once", "-o", "json"];
    let first = dev.run(&propose);
    let second = dev.run(&propose);
    assert_eq!(first.check(0, &[]).json(), second.check(0, &[]).json());
    dev.run(&["propose", "lifecycle/k", "stop", "--key", "once"]).check(4, &["err:key"]);
    // Regression test: the hint for a reused key suggested `quorate get` for an instance that did
    // not exist.
    dev.run(&["create", "lifecycle/other", "--key", "once"]).check(4, &["err:choose a new key"]);
    assert_eq!(dev.run(&["get", "lifecycle/k", "-o", "json"]).json()["revision"], 2);
}

/// Regression test: the hint for an unknown event listed the events of the newest definition, not
/// those of the instance's version.
#[test]
#[ignore = "needs server processes"]
fn the_unknown_event_hint_uses_the_version_of_the_instance() {
    let dir = tempfile::tempdir().expect("a directory");
    let dev = Dev::start(1, &dir.path().join("data"));
    let apply = |version: u64, event: &str| {
        let text = format!(
            "format = 1\nmachine = \"door\"\nversion = {version}\ninitial = \"Shut\"\n\n[states.Shut]\non.{event} = \"Shut\"\n"
        );
        let file = write(dir.path(), "door.toml", text);
        dev.run(&["apply", &file]).check(0, &[]);
    };
    apply(1, "knock");
    dev.run(&["create", "door/a"]).check(0, &[]);
    apply(2, "ring");
    dev.run(&["propose", "door/a", "climb"]).check(3, &["err:known events: knock\n"]);
}

#[test]
#[ignore = "needs server processes"]
fn ids_may_hold_anything_but_control_characters() {
    let dir = tempfile::tempdir().expect("a directory");
    let dev = Dev::start(1, dir.path());
    for id in ["a/b/c", "50% off?", "grün #7", "..."] {
        let target = format!("lifecycle/{id}");
        dev.run(&["create", &target]).check(0, &[]);
        dev.run(&["propose", &target, "start"]).check(0, &["out:Running"]);
        let get = dev.run(&["get", &target, "-o", "json"]);
        assert_eq!(get.json()["id"], id);
    }
    dev.run(&["list", "lifecycle", "--limit", "2"]).check(0, &["err:raise --limit"]);
}

/// Regression test: escape sequences in texts from users reached the terminal of an operator.
///
/// Threat: a client injects escape sequences into an operator's terminal.
#[test]
#[ignore = "needs server processes"]
fn control_characters_are_escaped() {
    let dir = tempfile::tempdir().expect("a directory");
    let dev = Dev::start(1, &dir.path().join("data"));
    let evil = "\u{1b}]0;owned\u{7} \u{9b}2J \u{202e}fdp.exe\n";
    let definition = json!({"format": 1, "machine": "evil", "version": 1, "initial": "A", "description": evil,
        "states": {"A": {"on": {"go": "A"}}}});
    let file = write(dir.path(), "evil.json", definition.to_string());
    dev.run(&["apply", &file]).check(0, &[]);
    let target = "evil/a\u{202e}b";
    let data = json!({ "text": evil }).to_string();
    let runs: [&[&str]; 11] = [
        &["machine", "list"],
        &["machine", "list", "-o", "json"],
        &["machine", "show", "evil", "-o", "jsonl"],
        &["create", target],
        &["create", target],
        &["propose", target, "go", "--data", &data],
        &["propose", target, evil],
        &["get", target],
        &["list", "evil"],
        &["history", target],
        &["history", target, "-o", "json"],
    ];
    for arguments in runs {
        let run = dev.run(arguments);
        let hidden = |c: char| c != '\n' && (c.is_control() || c == '\u{202e}');
        assert!(
            !run.stdout.contains(hidden) && !run.stderr.contains(hidden),
            "{arguments:?} {run:?}"
        );
    }
    let machines = dev.run(&["machine", "list", "-o", "json"]).json();
    assert_eq!(machines["machines"][0]["description"], evil, "JSON stays the same document");
    dev.run(&["machine", "list", "--limit", "1"])
        .check(0, &["out:\\u{1b}]0;owned", "err:raise --limit"]);
}

#[test]
#[ignore = "needs server processes"]
fn dev_explains_startup_failures() {
    let dir = tempfile::tempdir().expect("a directory");
    let _dev = Dev::start(1, dir.path());
    let path = dir.path().to_string_lossy().into_owned();
    quorate(&["dev", "--nodes", "3", "--api-port", "0", "--data-dir", &path])
        .check(1, &["err:--nodes 1"]);
    let taken = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let port = taken.local_addr().expect("a bound socket has an address").port().to_string();
    let other = tempfile::tempdir().expect("a directory");
    let other = other.path().to_string_lossy().into_owned();
    quorate(&["dev", "--nodes", "1", "--api-port", &port, "--data-dir", &other])
        .check(1, &[&format!("err:127.0.0.1:{port}"), "err:--api-port"]);
    let file = dir.path().join("file");
    std::fs::write(&file, "no directory").expect("the test's directory can be written");
    let file = file.to_string_lossy().into_owned();
    quorate(&["dev", "--nodes", "1", "--api-port", "0", "--data-dir", &file])
        .check(1, &["err:file"]);
}

#[test]
fn dev_prints_the_nodes_and_commands_to_try() {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().to_string_lossy().into_owned();
    let dev = Daemon::spawn(&mut binary(&["dev", "--api-port", "0", "--data-dir", &path])).unwrap();
    dev.wait_for_line("propose lifecycle/job-1").unwrap();
    assert!(dev.stop("INT").unwrap().success());
    let screen = dev.output().unwrap();
    for word in [
        "started 3 nodes in",
        "leader",
        "follower",
        "n3",
        &path,
        "QUORATE_ENDPOINTS=http://",
        // Regression test: Ctrl-C had no visible effect for two seconds.
        "stopping",
    ] {
        assert!(screen.contains(word), "`{word}` is missing\n{screen}");
    }
    quorate(&["dev", "--nodes", "1", "--api-port", "0", "--data-dir", &path])
        .check(1, &["err:--nodes 3"]);
}
