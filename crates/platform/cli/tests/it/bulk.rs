//! `quorate bulk`, `quorate wait`, `--wait` and `quorate propose --create`.

use serde_json::json;

use crate::support::dev::Dev;
use crate::support::run::{Run, write};

const JOB: &str = r#"
format = 1
machine = "job"
version = 1
initial = "Open"
context.n = { type = "int", default = 0 }
states.Open.on.touch = { target = "Open", assign.n = "ctx.n + 1" }
states.Open.on.close = { target = "Closed", guard = "ctx.n > 0" }
states.Closed.type = "final"
"#;

fn start() -> (tempfile::TempDir, Dev) {
    let dir = tempfile::tempdir().expect("a directory");
    let dev = Dev::start(1, &dir.path().join("data"));
    dev.run(&["apply", &write(dir.path(), "job.toml", JOB)]).check(0, &[]);
    (dir, dev)
}

fn run(dev: &Dev, line: &str) -> Run {
    dev.run(&line.split(' ').collect::<Vec<_>>())
}

/// Regression test: such a filter matched nothing, or with `!=` everything.
#[test]
#[ignore = "needs server processes"]
fn a_filter_must_compare_state_with_a_leaf_of_a_version_in_use() {
    let (dir, dev) = start();
    let run = |line: &str| run(&dev, line);
    run("create job/old").check(0, &[]);
    let misspelled = r#"err:`state` is never "Opne": there is no such state; did you mean "Open"?"#;
    for (command, code) in [("list job", 2), ("list job --count", 2), ("bulk propose job touch", 3)]
    {
        run(&format!("{command} --where state!='Opne'")).check(code, &[misspelled]);
    }

    let nested = r#"{"format": 1, "machine": "job", "version": 2, "initial": "Up", "states":
        {"Up": {"initial": "Idle", "states": {"Idle": {"on": {"touch": "Idle"}}}}}}"#;
    dev.run(&["apply", &write(dir.path(), "job.json", nested), "--force"]).check(0, &[]);
    run("create job/new").check(0, &[]);
    run("list job --where state=='Up'").check(2, &["err:stateIn('Up')"]);
    run("list job --where state=='Open'||state=='Up.Idle'").check(0, &["out:old", "out:new"]);
    // Only the old version has this field.
    run("list job --where ctx.n==0&&state=='Opne'").check(2, &["err:is never"]);
}

#[test]
#[ignore = "needs server processes"]
fn each_outcome_has_its_exit_code() {
    let (_dir, dev) = start();
    let run = |line: &str| run(&dev, line);
    run("propose job/1 close --create").check(3, &["err:guard_failed"]);
    run("wait job/1").check(5, &["err:not found"]);
    run(r#"propose job/1 touch --create --context {"n":4}"#).check(0, &["out:created, committed"]);
    run("create job/2").check(0, &[]);
    let timed_out = run("wait job/1 --max-wait 1s -o json");
    let position = timed_out.check(10, &["err:--from"]).json()["position"].clone();

    run("bulk propose job close").check(2, &["err:--all"]);
    run("bulk propose job clsoe --all").check(3, &[r#"err:did you mean "close""#]);
    run("bulk delete jobs --all").check(5, &[]);
    run("bulk propose job close --all --dry-run").check(3, &["err:2: guard_failed", "err:dry run"]);
    run("wait job/1 --state Open,Closed").check(0, &["out:Open"]);
    let summary = run("bulk propose job close --where ctx.n>0 -o json").check(0, &[]).json();
    assert_eq!((&summary["scanned"], &summary["changed"]), (&json!(2), &json!(1)));
    run("wait job/1").check(0, &["out:Closed", r#"out:{"n":5}"#]);
    run("wait job/1 --state Open").check(4, &["out:Closed", "err:has ended"]);

    run("bulk delete job --all").check(3, &["err:not final"]);
    run("bulk delete job --state Open --force --reason test").check(0, &[]);
    let from = position.as_str().expect("a position");
    run(&format!("wait job/2 --from {from}")).check(5, &["err:was deleted in state Open"]);
}

#[test]
#[ignore = "needs server processes"]
fn a_write_that_waits_exits_like_a_wait_and_attaches_to_its_key() {
    let (_dir, dev) = start();
    let run = |line: &str| run(&dev, line);
    run("create job --state Open").check(2, &["err:--wait"]);
    let timed_out = run("create job --key k --wait --max-wait 10ms -o json");
    let write =
        timed_out.check(10, &["err:quorate wait job/", "err:--from"]).json()["write"].take();
    let id = write["id"].as_str().expect("a generated id");
    let propose = |rest: &str| run(&format!("propose job/{id} {rest}"));

    assert_eq!(propose("close --wait -o json").check(3, &[]).json()["outcome"], "rejected");
    propose("touch --wait --state Open").check(0, &["out:committed", r#"out:{"n":1}"#]);
    let failed = propose("touch --wait --state Typo -o json");
    assert_eq!(failed.check(8, &["err:was applied", "err:Typo"]).json()["write"]["revision"], 3);
    propose("close --wait --state Open").check(4, &["out:Closed", "err:has ended"]);

    // The instance has left this state since.
    let again = run("create job --key k --wait --state Open -o json").check(0, &[]).json();
    assert_eq!((&again["write"], &again["revision"]), (&write, &json!(1)));
}

#[test]
#[ignore = "needs server processes"]
fn a_detached_job_is_listed_and_can_be_awaited() {
    let (_dir, dev) = start();
    let run = |line: &str| run(&dev, line);
    run("create job/1").check(0, &[]);
    run("bulk propose job close --all --detach --actor ann").check(0, &["out:started job 1;"]);
    run("bulk list job").check(0, &["out:propose close", "out:ann"]);
    run("bulk wait 1").check(3, &["err:1: guard_failed"]);
    run("bulk cancel 1").check(0, &["err:job 1 is completed"]);
    run("bulk wait 2").check(5, &["err:quorate bulk list"]);
}

#[test]
#[ignore = "needs server processes"]
fn counts_and_hints_name_nested_states() {
    let (dir, dev) = start();
    let nested = JOB.replace("version = 1", "version = 2")
        + "states.Open.initial = 'New'\nstates.Open.states.New.on.'is seen' = 'Seen'\n"
        + "states.Open.states.Seen = {}";
    dev.run(&["apply", &write(dir.path(), "job.toml", &nested)]).check(0, &[]);
    dev.run(&["propose", "job/1", "is seen", "--create"]).check(0, &["out:Open.Seen"]);
    run(&dev, "list job --count").check(0, &["out:Open (all)  1\nOpen.New    0\nOpen.Seen   1\n"]);
    run(&dev, "propose job/1 xyz").check(3, &["err:close, is seen, touch"]);
    run(&dev, "propose job/1 --to Xyz").check(3, &["err:Closed, Open, Open.New, Open.Seen"]);
}

#[test]
#[ignore = "needs server processes"]
fn a_wait_prints_the_output_and_exits_with_4_if_the_instance_has_failed() {
    const PAYMENT: &str = r#"
        format = 1
        machine = "payment"
        version = 1
        initial = "Open"
        states.Open.on = { pay = "Paid", decline = "Declined" }
        states.Paid = { type = "final", output.receipt = "'r-' + id" }
        states.Declined = { type = "final", error = "card_declined" }
    "#;
    let (dir, dev) = start();
    dev.run(&["apply", &write(dir.path(), "payment.toml", PAYMENT)]).check(0, &[]);
    run(&dev, "propose payment/1 pay --create --wait").check(0, &[r#"out:{"receipt":"r-1"}"#]);
    run(&dev, "propose payment/2 decline --create --wait").check(4, &["err:card_declined"]);
}
