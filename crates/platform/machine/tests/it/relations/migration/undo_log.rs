//! What a migration does to the undo log.

use super::*;

/// Has `m/p` in `B`, with one completed `charge` in its undo log.
fn charged() -> Machines {
    let mut machines = start(
        r#"
        states.A.invoke = { task = "charge", undo = "refund", input.n = "1", onDone = "B" }
        states.B.on.cancel = "Undoing"
        states.Undoing = { compensate = true, onDone = "Done" }
        "#,
    );
    machines.work_off("m/charge");
    machines
}

#[test]
fn an_entry_follows_a_rename_and_keeps_the_undo_task_of_its_version() {
    let mut machines = charged();
    machines.migrate_to(
        r#"
        states.A.invoke = { task = "pay", undo = "reclaim", onDone = "B" }
        states.B.on.cancel = "Undoing"
        states.Undoing = { compensate = ["pay"], onDone = "Done" }
        migrate = { from = 1, invocations.charge = "pay" }
        "#,
    );
    assert_eq!(machines.get("m/p").undo_log[0].name, "pay");
    machines.propose("m/p cancel");
    assert_eq!(machines.work_off("m/refund")[0].input["input"], json!({ "n": 1 }));
    assert_eq!(machines.state("m/p"), "Done");
}

#[test]
fn a_version_that_would_never_undo_an_entry_is_refused() {
    let mut machines = charged();
    machines.revise("states.A.on.go = 'B'\nstates.B.on.cancel = 'Done'");
    machines.overrides(&Hazard::UndoUnproven { invocation: "charge".into() });
    assert_eq!(machines.get("m/p").undo_log.len(), 1);
}

#[test]
fn an_instance_is_refused_if_it_is_past_a_step_that_has_gained_undo() {
    let mut machines = start("states.A.invoke = { task = 'charge', onDone = 'B' }\nstates.B = {}");
    machines.work_off("m/charge");
    machines.revise(
        "states.A.invoke = { task = 'charge', undo = 'refund', onDone = 'B' }\nstates.B = {}",
    );
    machines.overrides(&Hazard::Unlogged { invocation: "charge".into() });
}

#[test]
fn an_active_run_cannot_gain_undo() {
    let mut machines = start(&invoke("task = 'charge'"));
    machines.revise(&invoke("task = 'charge', undo = 'refund'"));
    assert_eq!(machines.overrides(&mismatch("charge", Mismatch::Shape)), "1 cancelled, 1 started");
}

#[test]
fn an_instance_migrates_in_the_middle_of_a_compensation() {
    let mut machines = charged();
    machines.propose("m/p cancel");
    let refunds = machines.poll("m/refund");
    machines.migrate_to(
        "states.A.on.go = 'Undoing'\nstates.Undoing = { compensate = true, onDone = 'Done' }",
    );
    assert_eq!(machines.state("m/p"), "Undoing");
    machines.finish(&refunds);
    assert_eq!(machines.state("m/p"), "Done");
}

/// A `compensate` state has no invocation, but its `onDone` is still to come.
#[test]
fn an_instance_that_migrates_from_a_compensation_to_a_final_child_takes_on_done() {
    let mut machines = start(
        r#"
        states.A = { invoke.task = "charge", on.cancel = "Undoing" }
        states.Undoing = { compensate = true, onDone = "Done" }
        "#,
    );
    machines.poll("m/charge");
    machines.propose("m/p cancel");
    assert_eq!(machines.state("m/p"), "Undoing");
    machines.migrate_to(
        r#"
        states.A = { initial = "Open", states.Open.on.go = "Closed", states.Closed.type = "final", onDone = "Done" }
        migrate = { from = 1, states.Undoing = "A.Closed" }
        "#,
    );
    assert_eq!(machines.state("m/p"), "Done");
}

#[test]
fn a_restart_does_not_repeat_a_failed_step_with_undo() {
    let chart = invoke("task = 'charge', undo = 'refund'");
    let mut machines = start(&chart);
    let charge = machines.poll("m/charge").remove(0);
    machines.fail("m", &charge, "offline");
    machines.revise(&chart);
    assert_eq!(machines.hazard(restarting()), Hazard::Started { invocation: "charge".into() });
}
