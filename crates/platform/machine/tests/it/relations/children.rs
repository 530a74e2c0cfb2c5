use quorate_api::relations::{EventCauseKind, InvocationStatus};
use quorate_api::task::LeasedTask;
use quorate_machine::Limits;
use serde_json::json;

use super::{CHILD, Machines, parent};

#[test]
fn a_single_child_gets_an_input_and_returns_an_output() {
    let chart = r#"
        context.result = { type = "int", default = 0 }
        states.Done.type = "final"
        [states.A.invoke]
        machine = "child"
        input.n = "7"
        output.square.type = "int"
        onDone = { target = "Done", assign.result = "event.output.square" }
    "#;
    let mut machines = Machines::new(&[("child", CHILD), ("parent", chart)]);
    machines.create("parent/p", json!({}));
    let created = machines.history("child/p.1").remove(0);
    let cause = created.cause.unwrap();
    assert_eq!((cause.kind, &*cause.id, cause.revision), (EventCauseKind::Parent, "p", 1));
    assert_eq!(created.actor.as_deref(), Some("parent/p"));
    assert!(machines.get("child/p.1").parent.unwrap().waiting);

    machines.propose("child/p.1 finish");
    assert_eq!(machines.field("parent/p", "result"), 49);
    assert!(!machines.get("child/p.1").parent.unwrap().waiting);
}

#[test]
fn outputs_are_in_the_order_of_the_items() {
    let chart = r#"
        context.numbers = { type = "list", items = "int" }
        context.squares = { type = "list", items = "int", optional = true }
        states.Done.type = "final"
        [states.A.invoke]
        machine = "child"
        forEach = "ctx.numbers"
        input.n = "item"
        output.square.type = "int"
        onDone = { target = "Done", assign.squares = "event.outputs.map(it, it.square)" }
    "#;
    let mut machines = Machines::new(&[("child", CHILD), ("parent", chart)]);
    machines.create("parent/p", json!({ "numbers": [3, 1, 2] }));
    for index in [2, 0, 1] {
        assert_eq!(machines.state("parent/p"), "A");
        machines.propose(&format!("child/p.1.{index} finish"));
    }
    assert_eq!(machines.field("parent/p", "squares"), json!([9, 1, 4]));

    machines.create("parent/empty", json!({ "numbers": [] }));
    assert_eq!(machines.field("parent/empty", "squares"), json!([]));
}

#[test]
fn no_more_than_max_concurrency_run_at_once() {
    let mut machines =
        Machines::new(&[("child", CHILD), ("parent", &parent("maxConcurrency = 2"))]);
    machines.create("parent/p", json!({ "n": 5 }));
    for index in 0..5 {
        assert_eq!(machines.count("child"), (index + 2).min(5));
        machines.propose(&format!("child/p.1.{index} finish"));
    }
    assert_eq!(machines.state("parent/p"), "Done");
}

#[test]
fn the_first_failure_cancels_the_others_and_starts_no_more() {
    let mut machines =
        Machines::new(&[("child", CHILD), ("parent", &parent("maxConcurrency = 2"))]);
    machines.create("parent/p", json!({ "n": 5 }));
    machines.propose("child/p.1.0 fail");
    assert_eq!([machines.state("parent/p"), machines.state("child/p.1.1")], ["Failed", "Undoing"]);
    assert_eq!(machines.get("parent/p").invocations[0].status, InvocationStatus::Stopping);
    machines.propose("child/p.1.1 undone");
    assert_eq!(machines.field("parent/p", "code"), "broken");
    assert_eq!(machines.count("child"), 2);
}

#[test]
fn a_state_is_done_when_all_its_invocations_are() {
    let chart = r#"
        states.A.invoke = [{ machine = "child" }, { task = "work" }]
        states.A.onDone = "Done"
        states.Done.type = "final"
    "#;
    let mut machines = Machines::new(&[("child", CHILD), ("parent", chart)]);
    machines.create("parent/p", json!({}));
    machines.propose("child/p.1 finish");
    assert_eq!(machines.state("parent/p"), "A");
    let task = machines.poll("parent/work").remove(0);
    machines.report("parent", &task, json!({ "action": "complete" }));
    assert_eq!(machines.state("parent/p"), "Done");
}

#[test]
fn ids_do_not_repeat_after_a_reentry_or_a_deletion() {
    let mut machines = Machines::family("");
    machines.propose("child/p.1.0 finish");
    machines.propose("child/p.1.1 finish");
    machines.propose("parent/p again");
    machines.delete("parent/p");
    machines.create("parent/p", json!({}));
    assert_eq!(machines.count("child"), 6);
    assert_eq!(machines.state("parent/p"), "A");
}

#[test]
fn a_child_that_cannot_be_created_has_failed() {
    let mut machines = Machines::new(&[("parent", &parent(""))]);
    machines.create("parent/p", json!({}));
    assert_eq!(machines.field("parent/p", "code"), "machine_not_found");
}

#[test]
fn nesting_is_bounded() {
    let chart = "states.A.invoke = { machine = 'm', abandon = true, onError = 'B' }\nstates.B = { type = 'final', error = 'deep' }";
    let mut machines = Machines::new(&[("m", chart)]);
    machines.create("m/root", json!({}));
    assert_eq!(machines.state("m/root"), "B");
    assert_eq!(machines.count("m"), 17);
}

#[test]
fn a_large_invocation_takes_many_bounded_entries() {
    let child = "states.A.always = 'B'\nstates.B.type = 'final'";
    let chart = parent("abandon = true").replace("input.n = \"item\"", "");
    let limits = Limits { max_items_per_step: 100, ..Limits::default() };
    let mut machines = Machines::with_limits(&[("child", child), ("parent", &chart)], limits);
    let context = Some(json!({ "n": 3_000 }).to_string());
    let create =
        quorate_machine::Command::Create { machine: "parent".into(), id: "p".into(), context };
    machines.driver.apply(&create);
    while machines.state("parent/p") == "A" {
        let before = machines.count("child");
        machines.driver.wake();
        assert!(machines.count("child") - before <= 200);
    }
    assert_eq!((machines.count("child"), machines.get("parent/p").revision), (3_000, 2));
}

#[test]
fn a_parent_does_not_overtake_the_task_that_its_child_has_cancelled() {
    let child = r#"
        context.n.type = "int"
        states.A = { invoke.task = "charge", on.cancel = "Cancelled" }
        states.Cancelled.type = "final"
    "#;
    let mut machines = Machines::new(&[("child", child), ("parent", &parent("id = 'id'"))]);
    machines.create("parent/p", json!({ "n": 1 }));
    let task = machines.poll("child/charge").remove(0);
    machines.propose("parent/p stop");
    machines.retry_waiting();
    assert_eq!(machines.waiting("child"), "p message (outcome): invocation");
    assert_eq!(machines.state("parent/p"), "Stopping");
    machines.report("child", &task, json!({ "action": "complete" }));
    machines.retry_waiting();
    assert_eq!(machines.state("parent/p"), "Stopped");
}

#[test]
fn an_input_that_the_child_refuses_is_an_incident_despite_on_error() {
    let child = CHILD.replace("default = 0", "max = 0");
    let mut machines = Machines::new(&[("child", &child), ("parent", &parent(""))]);
    machines.create("parent/p", json!({}));
    assert_eq!(machines.incidents("parent"), "p child child: input_invalid");
}

/// A parent that undoes its child, and that child with two running charges. It never undoes them itself.
fn family_with_charges() -> (Machines, Vec<LeasedTask>) {
    let child = r#"
        states.A.invoke = { task = "charge", forEach = 2, input = {}, onError = "Failed" }
        states.A.on.cancel = "Failed"
        states.Failed = { type = "final", error = "broken" }
    "#;
    let parent = r#"
        states.A.on.stop = "Undoing"
        states.Undoing = { compensate = true, onDone = "Undone" }
        states.Undone.type = "final"

        [states.A.invoke]
        machine = "child"
        id = "id"
        undo = "refund"
        onError = { guard = "event.error.code == 'broken'", target = "Undoing" }
    "#;
    let mut machines = Machines::new(&[("child", child), ("parent", parent)]);
    machines.create("parent/p", json!({}));
    let charges = machines.poll("child/charge");
    (machines, charges)
}

#[test]
fn a_child_is_undone_only_after_the_tasks_that_it_has_cancelled() {
    let (mut machines, charges) = family_with_charges();
    machines.propose("parent/p stop");
    machines.fail("child", &charges[0], "declined");
    machines.retry_waiting();
    assert_eq!(machines.state("child/p"), "Failed");
    assert_eq!(machines.poll("parent/refund"), []);

    machines.report("child", &charges[1], json!({ "action": "complete" }));
    machines.retry_waiting();
    assert_eq!(machines.poll("parent/refund")[0].input["outcome"], "cancelled");
}

#[test]
fn a_retry_does_not_overtake_the_tasks_that_a_child_has_cancelled() {
    let (mut machines, charges) = family_with_charges();
    machines.abandon("child/p");
    machines.propose("child/p cancel");
    machines.retry("parent");
    assert_eq!(machines.state("parent/p"), "A");
    for charge in &charges {
        machines.report("child", charge, json!({ "action": "complete" }));
    }
    machines.retry_waiting();
    assert_eq!(machines.poll("parent/refund").len(), 1);
}
