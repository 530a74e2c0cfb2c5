//! What migration, forcing, deletion, import, a restore and the quota do to relations. See
//! "Operations" in `docs/guides/children.md`.

use quorate_api::task::LeasedTask;
use quorate_machine::task::{Operation, TaskCommand};
use quorate_machine::{Command, Limits};
use quorate_replica::state_machine::StateMachine;
use serde_json::json;

use super::{CHILD, Machines, parent};
use crate::support::propose;

#[test]
fn a_migration_keeps_the_children_of_the_same_invocation() {
    let mut machines = Machines::family("");
    machines.define("parent", 2, &parent("").replace(r#"onDone = "Done""#, r#"onDone = "Failed""#));
    machines.define("child", 2, CHILD);
    assert_eq!(machines.migrate("parent"), "1 in version 2, 0 not");
    assert_eq!(machines.migrate("child"), "2 in version 2, 0 not");
    machines.propose("child/p.1.0 finish");
    machines.propose("child/p.1.1 finish");
    assert_eq!((machines.state("parent/p"), machines.count("child")), ("Failed".into(), 2));
}

#[test]
fn a_retry_takes_the_on_error_of_a_new_version() {
    let chart = |keys| {
        format!("states.A.invoke = {{ machine = 'child', {keys} = 'B' }}\nstates.B.type = 'final'")
    };
    let mut machines = Machines::new(&[("child", CHILD), ("parent", &chart("onDone"))]);
    machines.create("parent/p", json!({}));
    machines.propose("child/p.1 fail");
    machines.define("parent", 2, &chart("onError"));
    machines.migrate("parent");
    assert_eq!(machines.retry("parent"), "1 repaired");
    assert_eq!(machines.state("parent/p"), "B");
}

#[test]
fn forcing_cancels_starts_and_ends_children_like_a_transition() {
    let mut machines = Machines::family("");
    machines.propose("parent/p !Done");
    assert_eq!(machines.state("child/p.1.0"), "Undoing");
    machines.propose("parent/p !A");
    machines.propose("child/p.2.0 !Done");
    machines.propose("child/p.2.1 !Done");
    assert_eq!(machines.state("parent/p"), "Done");
}

#[test]
fn deleting_everything_cancels_the_children_and_frees_all_space() {
    let mut machines = Machines::new(&[("child", CHILD), ("parent", &parent(""))]);
    machines.create("parent/warm-up", json!({ "n": 0 }));
    machines.delete("parent/warm-up");
    let before = machines.used_bytes();

    machines.create("parent/p", json!({}));
    machines.delete("parent/p");
    // The children must still be able to end when even the parent's machine is gone.
    assert_eq!(machines.apply(&Command::Drop { machine: "parent".into(), force: true }), "dropped");
    for child in ["child/p.2.0", "child/p.2.1"] {
        assert_eq!(machines.propose(&format!("{child} undone")), "Undoing -undone-> Cancelled r3");
        machines.delete(child);
    }
    machines.define("parent", 1, &parent(""));
    assert_eq!(machines.used_bytes(), before);
    assert_eq!(machines.driver.registry.wake_at_ms(), None);
}

#[test]
fn a_restored_snapshot_goes_on_with_what_was_on_its_way() {
    let mut machines = Machines::family("");
    machines.propose("child/p.1.0 finish");
    machines.driver.apply(&propose("child/p.1.1 finish"));
    let mut snapshot = Vec::new();
    machines.driver.registry.snapshot(1)(&mut snapshot).unwrap();

    let mut restored = Machines::new(&[]);
    restored.driver.index = machines.driver.index;
    restored.driver.registry.restore(&mut &snapshot[..]).unwrap();
    assert_eq!(restored.state("parent/p"), "A");
    restored.wait(0);
    assert_eq!(restored.events("parent/p"), "(done child)");
}

const MAILING: &str = r#"
states.A.invoke = { task = "send", forEach = 3, input.n = "item", onDone = "Sent" }
states.Sent.type = "final"
"#;

#[test]
fn a_transaction_completes_the_second_attempt_of_an_item() {
    let mut machines = Machines::new(&[("mailing", MAILING)]);
    machines.create("mailing/m", json!({}));
    assert_eq!(machines.poll("mailing/send").len(), 3);
    // The leases expire, and then the delays before the retries.
    machines.wait(3_600_000);
    machines.wait(3_600_000);
    let complete = |task: &LeasedTask| {
        assert_eq!(task.attempt, 2);
        let operation =
            Operation::Complete { lease: task.lease, output: None.into(), append_failed: false };
        Command::Task(TaskCommand { machine: "mailing".into(), operation })
    };
    // They are suspects now, so a worker gets one at a time.
    for _ in 0..3 {
        let steps = machines.poll("mailing/send").iter().map(complete).collect();
        machines.apply(&Command::Transact(steps));
    }
    assert_eq!(machines.state("mailing/m"), "Sent");
}

/// With a small budget, the queue used to go before its tasks. With a large one, it never went.
#[test]
fn the_queue_of_a_deleted_machine_goes_with_its_last_item() {
    for background_budget in [1, 100_000] {
        let limits = Limits { background_budget, ..Limits::default() };
        let mut machines = Machines::with_limits(&[("mailing", MAILING)], limits);
        machines.create("mailing/m", json!({}));
        let machine = "mailing".to_owned();
        machines.driver.delete(&machine, "m", true);
        assert_eq!(machines.apply(&Command::Drop { machine, force: true }), "dropped");
        assert_eq!(machines.driver.registry.audit(), Vec::<String>::new());
        assert_eq!(machines.driver.registry.wake_at_ms(), None);
    }
}

const TALKING_PARENT: &str = r#"
states.A.invoke = { machine = "child", id = "id" }
states.A.on.tell.send = { machine = "child", id = "id", event = "stick" }
"#;

#[test]
fn a_message_finds_the_child_that_a_suspension_has_put_off() {
    for suspended in ["child", "parent"] {
        let mut machines = Machines::new(&[("child", CHILD), ("parent", TALKING_PARENT)]);
        machines.driver.apply(&propose("parent/p tell create={}"));
        machines.driver.registry.suspend(suspended);
        machines.wait(1_000);
        machines.apply(&Command::Resume { machine: suspended.into() });
        machines.retry_waiting();
        assert_eq!(machines.state("child/p"), "Stuck");
    }
}

#[test]
fn a_deleted_parent_does_not_wait_for_a_suspended_machine_in_which_it_has_no_child() {
    let mut machines = Machines::new(&[("child", CHILD), ("parent", TALKING_PARENT)]);
    machines.driver.registry.suspend("child");
    let before = machines.used_bytes();
    machines.create("parent/p", json!({}));
    machines.delete("parent/p");
    assert_eq!(machines.used_bytes(), before);
}

#[test]
fn a_migration_does_not_repeat_the_on_done_of_a_state() {
    for keys in [
        "invoke = [{ task = 'work' }]",
        "initial = 'B'\nstates.B.invoke = { task = 'work', onDone = 'C' }\nstates.C.type = 'final'",
    ] {
        let chart = format!(
            "context.n = {{ type = 'int', default = 0 }}\n[states.A]\nonDone.assign.n = 'ctx.n + 1'\n{keys}"
        );
        let mut machines = Machines::start(&[("m", &chart)]);
        let task = machines.poll("m/work").remove(0);
        machines.report("m", &task, json!({ "action": "complete" }));
        machines.upgrade("m", &chart);
        assert_eq!(machines.field("m/p", "n"), 1, "{keys}");
    }
}
