//! Leases and etags across restores, after which log indexes and terms repeat.

use std::process::Command;

use serde_json::json;

use crate::support::dev::{COMMAND_TIMEOUT, Dev};
use crate::support::run::{Run, quorate, write};
use crate::support::server::Server;

type Cli<'a> = &'a dyn Fn(&[&str]) -> Run;

const JOB: &str = r#"
format = 1
machine = "job"
version = 1
initial = "New"
tasks.work = { lease = "1h", timeout = "1h" }

[states]
New.on.start = "Pending"
Pending = { invoke = { task = "work", onDone = "Done" }, on.touch = "ignore" }
Done.type = "final"
"#;

struct Tokens {
    lease: String,
    etag: String,
}

/// Starts the task of an instance. The program kills its worker, so the lease stays open.
fn start(run: Cli<'_>, instance: &str) -> Tokens {
    run(&["propose", instance, "start"]).check(0, &[]);
    run(&["task", "run", "job/work", "--", "/bin/sh", "-c", "kill -9 $PPID"]);
    let instance = run(&["get", instance, "-o", "json"]).json();
    Tokens {
        lease: instance["tasks"][0]["lease"].as_str().expect("a lease").to_owned(),
        etag: instance["etag"].as_str().expect("an etag").to_owned(),
    }
}

#[test]
#[ignore = "needs server processes"]
fn tokens_that_a_restore_has_undone_are_rejected_and_older_ones_still_hold() {
    let dir = tempfile::tempdir().expect("a directory");
    let at = |name: &str| dir.path().join(name).to_string_lossy().into_owned();
    let dev = Dev::start(1, &dir.path().join("data"));
    dev.run(&["apply", &write(dir.path(), "job.toml", JOB)]).check(0, &[]);
    for id in ["job/kept", "job/undone"] {
        dev.run(&["create", id]).check(0, &[]);
    }
    let kept = start(&|arguments| dev.run(arguments), "job/kept");
    dev.run(&["backup", "create", "--file", &at("backup")]).check(0, &[]);
    dev.end("INT");
    let copied = Command::new("cp").args(["-a", &at("data"), &at("copy")]).status();
    assert!(copied.expect("cp runs").success(), "the directory was not copied");

    let dev = Dev::start(1, &dir.path().join("data"));
    let undone = start(&|arguments| dev.run(arguments), "job/undone");
    dev.end("INT");

    let complete = |run: Cli<'_>, lease: &str| {
        let steps = json!({"steps": [{"machine": "job", "complete": {"lease": lease}}]});
        run(&["transact", &write(dir.path(), "steps.json", steps.to_string())])
    };
    let check = |run: Cli<'_>| {
        let redone = start(run, "job/undone");
        let touch = |instance, etag| run(&["propose", instance, "touch", "--expect-etag", etag]);
        touch("job/undone", &undone.etag).check(4, &["err:conflict"]);
        touch("job/undone", &redone.etag).check(0, &[]);
        touch("job/undone", &redone.lease).check(2, &["err:invalid etag"]);
        touch("job/kept", &kept.etag).check(0, &[]);
        complete(run, &undone.lease).check(4, &["err:lease_lost"]);
        complete(run, &redone.lease).check(0, &["out:Done"]);
    };
    std::fs::remove_dir_all(at("data")).expect("the cluster has stopped");
    std::fs::rename(at("copy"), at("data")).expect("the copy exists");
    let dev = Dev::start(1, &dir.path().join("data"));
    check(&|arguments| dev.run(arguments));
    complete(&|arguments| dev.run(arguments), &kept.lease).check(0, &["out:Done"]);

    quorate(&["backup", "restore", &at("backup"), "--data-dir", &at("new")])
        .check(0, &["err:quorate cluster resume"]);
    let server = Server::start(&["--config", &at("new/recovered.toml")]);
    let run: Cli<'_> =
        &|arguments| server.run(&[&["--timeout", COMMAND_TIMEOUT], arguments].concat());
    // These hold both during the replay and after it.
    assert!(!server.get("/metrics").contains("quorate_cluster_paused 0"));
    assert_ne!(run(&["doctor"]).code, 0);
    run(&["create", "job/new"]).check(3, &["err:the cluster is paused"]);
    run(&["doctor"]).check(1, &["out:quorate cluster resume"]);
    let commands: [&[&str]; 3] =
        [&["machine", "resume", "job"], &["task", "resume", "job"], &["task", "queues"]];
    for command in commands {
        run(command).check(0, &["err:quorate cluster resume"]);
    }
    run(&["cluster", "resume"]).check(0, &["out:resumed"]);
    assert!(!run(&["task", "queues"]).check(0, &[]).stderr.contains("cluster resume"));
    check(run);
    complete(run, &kept.lease).check(0, &["out:Done"]);
}
