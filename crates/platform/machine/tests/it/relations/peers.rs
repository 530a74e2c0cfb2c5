//! The cases in which other job queues and workflow engines go wrong, or disagree with each other.

use serde_json::json;

use super::{CHILD, Machines, parent};

const DAY_MS: u64 = 86_400_000;

#[test]
fn deleting_an_open_child_is_its_failure() {
    let mut machines = Machines::family("");
    machines.propose("child/p.1.0 finish");
    machines.delete("child/p.1.1");
    assert_eq!(machines.state("parent/p"), "Failed");
    assert_eq!(machines.field("parent/p", "code"), "deleted");
}

#[test]
fn the_outcome_of_a_child_outlives_it() {
    let mut machines = Machines::family("output.square.type = 'int'");
    machines.propose("child/p.1.1 finish");
    machines.wait(DAY_MS);
    assert!(machines.find("child/p.1.1").is_none());
    assert_eq!(machines.state("parent/p"), "A");
    machines.propose("child/p.1.0 finish");
    assert_eq!(machines.state("parent/p"), "Done");
    assert_eq!(json!(machines.children("parent/p")[1].output), json!({ "square": 1 }));
}

#[test]
fn a_waiting_parent_holds_no_place_that_its_child_needs() {
    let chart = r#"
        context.depth = { type = "int" }
        tasks.work.concurrency.max = 1
        states.A.invoke = { task = "work", onDone = [{ guard = "ctx.depth > 0", target = "B" }, "Done"] }
        states.B.invoke = { machine = "m", input.depth = "ctx.depth - 1", abandon = true, onDone = "Done" }
        states.Done.type = "final"
    "#;
    let mut machines = Machines::new(&[("m", chart)]);
    machines.create("m/root", json!({ "depth": 2 }));
    for _ in 0..3 {
        let tasks = machines.poll("m/work");
        assert_eq!(machines.report("m", &tasks[0], json!({ "action": "complete" })), "completed");
        machines.wait(365 * DAY_MS);
    }
    assert_eq!(machines.state("m/root"), "Done");
}

#[test]
fn retain_spares_a_parent_with_open_children() {
    let chart = parent("").replace(r#"on.stop = "Stopping""#, r#"on.stop = "Stopped""#);
    let mut machines = Machines::new(&[("child", CHILD), ("parent", &chart)]);
    machines.create("parent/p", json!({ "n": 1 }));
    machines.propose("parent/p stop");
    machines.wait(DAY_MS);
    assert_eq!(machines.state("parent/p"), "Stopped");
    machines.propose("child/p.1.0 undone");
    machines.wait(DAY_MS);
    assert!(machines.find("parent/p").is_none());
}

#[test]
fn leaving_the_state_cancels_or_abandons_the_children() {
    for (keys, child, parent) in [
        ("", "Undoing", "Stopping"),
        ("cancelEvent = 'fail'", "Failed", "Stopped"),
        ("abandon = true", "A", "Stopped"),
    ] {
        let mut machines = Machines::family(keys);
        machines.propose("parent/p stop");
        assert_eq!([machines.state("child/p.1.1"), machines.state("parent/p")], [child, parent]);
    }
}

#[test]
fn each_cancelled_child_finishes_its_compensation() {
    let mut machines = Machines::family("");
    machines.propose("parent/p stop");
    machines.propose("child/p.1.0 undone");
    machines.wait(DAY_MS);
    assert_eq!(
        [machines.state("child/p.1.1"), machines.state("parent/p")],
        ["Undoing", "Stopping"]
    );
    machines.propose("child/p.1.1 undone");
    assert_eq!(machines.events("parent/p"), "stop (compensated)");
}

#[test]
fn a_child_has_one_parent() {
    let mut machines = Machines::family("id = 'index'");
    machines.create("parent/q", json!({}));
    assert_eq!(machines.field("parent/q", "code"), "already_exists");
    // The failure of the second parent has cancelled nothing of the first.
    assert_eq!(machines.state("child/0"), "A");
    assert_eq!(machines.get("child/0").parent.unwrap().id, "p");
}

#[test]
fn a_second_answer_is_refused() {
    let mut machines = Machines::family("");
    machines.propose("child/p.1.0 finish");
    assert!(machines.propose("child/p.1.0 fail").starts_with("final"));
    // Not even an operator can change what the parent has been told.
    machines.propose("child/p.1.0 !A");
    machines.propose("child/p.1.0 fail");
    machines.propose("child/p.1.1 finish");
    assert_eq!(machines.events("parent/p"), "(done child)");
}
