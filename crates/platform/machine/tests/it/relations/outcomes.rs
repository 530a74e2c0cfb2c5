//! `forEach` over the outcomes of an earlier invocation.

use quorate_machine::Command;
use quorate_replica::state_machine::StateMachine;
use serde_json::{Value, json};

use super::Machines;
use super::shapes::{Form, Invoker, Shape};

const REFUNDING: &str = r#"
    states.A.on.stop = "Refunding"
    states.Held.on = { stop = "Refunding", again = "A" }
    [states.Refunding.invoke]
    task = "refund"
    forEach = { invocation = "work", outcomes = ["completed", "unknown"] }
    input.item = "item"
    input.result = "has(outcome.output) ? outcome.output.result : -1"
    onDone = "Done"
"#;

const SINGLE_TASK: Shape = Shape { form: Form::Single, has_children: false };

/// Completes all refunds, and returns this field of each input.
fn refund(machines: &mut Machines, field: &str) -> Vec<Value> {
    machines.retry_waiting();
    let mut inputs = Vec::new();
    for task in machines.poll("m/refund") {
        assert_eq!(machines.report("m", &task, json!({ "action": "complete" })), "completed");
        inputs.push(task.input[field].clone());
    }
    inputs
}

#[test]
fn it_starts_only_when_all_items_of_the_earlier_run_have_ended() {
    for shape in Shape::of(&[Form::Single, Form::ForEach]) {
        let mut invoker = Invoker::start(shape, &shape.chart("'Held'", &[], REFUNDING));
        invoker.complete(&shape.items()[1..]);
        invoker.machines.propose("m/p stop");
        assert!(refund(&mut invoker.machines, "result").is_empty());
        assert_eq!(invoker.machines.waiting("m"), "p task refund: invocation");
        invoker.complete(&[0]);
        assert_eq!(refund(&mut invoker.machines, "result"), [10, 11, 12][..shape.items().len()]);
        assert_eq!(invoker.state(), "Done");
    }
}

#[test]
fn it_selects_the_items_with_the_given_outcomes() {
    for shape in Shape::of(&[Form::ForEach]) {
        for (outcome, item) in
            [("completed", "a"), ("failed", "b"), ("unknown", "c"), ("not_started", "d")]
        {
            let chart = shape
                .chart("'Held'", &["maxConcurrency = 3"], REFUNDING)
                .replace(r#""c"]"#, r#""c", "d"]"#)
                .replace(r#"["completed", "unknown"]"#, &format!("['{outcome}']"));
            let mut invoker = Invoker::start(shape, &chart);
            invoker.machines.propose("m/p stop");
            invoker.complete(&[0]);
            invoker.fail(1, "declined");
            if shape.has_children {
                invoker.machines.delete(&invoker.children[&2]);
            } else {
                invoker.machines.wait(30_000);
            }
            assert_eq!(refund(&mut invoker.machines, "item"), [item]);
            assert_eq!(invoker.state(), "Done");
        }
    }
}

#[test]
fn it_reads_the_latest_run_even_after_other_states_and_a_migration() {
    for shape in Shape::all() {
        let chart = shape.chart("'Held'", &[], REFUNDING);
        let mut invoker = Invoker::start(shape, &chart);
        invoker.complete(&shape.items());
        invoker.machines.propose("m/p again");
        for n in invoker.begin() {
            invoker.complete_with(n, &json!(7));
        }
        invoker.machines.upgrade("m", &chart);
        invoker.machines.propose("m/p stop");
        let items = if shape.form == Form::ForEach { 3 } else { 1 };
        assert_eq!(refund(&mut invoker.machines, "result"), vec![7; items]);
    }
}

#[test]
fn once_cancelled_it_does_not_wait_for_a_source_that_still_runs() {
    let rest = format!(
        "states.Refunding.on.leave = 'B'\nstates.B.on.'invoke.stopped' = 'Done'{REFUNDING}"
    );
    let chart = SINGLE_TASK.chart("'Held'", &[], &rest).replace("states.A.invoke", "invoke");
    let mut invoker = Invoker::start(SINGLE_TASK, &chart);
    invoker.machines.propose("m/p stop");
    assert_eq!(invoker.machines.waiting("m"), "p task refund: invocation");
    invoker.machines.propose("m/p leave");
    assert_eq!(invoker.state(), "Done");
}

#[test]
fn an_invocation_that_has_not_run_has_no_outcomes() {
    let rest =
        format!("states.A.always = {{ guard = 'ctx.flag == 0', target = 'Refunding' }}{REFUNDING}");
    let invoker = Invoker::start(SINGLE_TASK, &SINGLE_TASK.chart("'Held'", &[], &rest));
    assert_eq!(invoker.state(), "Done");
}

#[test]
fn outcomes_from_before_a_migration_or_an_import_are_not_taken_for_none() {
    let mut invoker =
        Invoker::start(SINGLE_TASK, &SINGLE_TASK.chart("'Held'", &[], "states.Held = {}"));
    invoker.complete(&[0]);
    let machines = &mut invoker.machines;
    machines.upgrade("m", &SINGLE_TASK.chart("'Held'", &[], REFUNDING));
    machines.apply(&Command::creation(
        "m".into(),
        "q".into(),
        None,
        Some(quorate_machine::Import::in_state("Held")),
    ));
    for id in ["p", "q"] {
        machines.propose(&format!("m/{id} stop"));
        assert_eq!(machines.incidents("m"), format!("{id} task refund: input_invalid"));
        assert_eq!(machines.discard("m"), "1 repaired");
        assert_eq!(machines.state(&format!("m/{id}")), "Done");
    }
}

#[test]
fn a_state_can_repeat_its_own_failures() {
    let again = r#"
        [states.Again.invoke]
        task = "work"
        forEach = { invocation = "work", outcomes = ["failed"] }
        input = { n = "index", item = "item" }
        failFast = false
        onDone = [{ guard = "event.failed > 0", target = "Again", reenter = true }, "Done"]
    "#;
    let shape = Shape { form: Form::ForEach, has_children: false };
    let chart = shape.chart("'Again'", &["failFast = false", "input.item = 'item'"], again);
    let mut invoker = Invoker::start(shape, &chart);
    for (item, items) in [("a", 3), ("b", 2), ("c", 1)] {
        assert_eq!(invoker.tasks[&0].input["item"], item);
        invoker.complete(&[0]);
        (1..items).for_each(|n| invoker.fail(n, "offline"));
        assert_eq!(invoker.begin().len() as u64, items - 1);
    }
    assert_eq!(invoker.state(), "Done");
}

#[test]
fn it_goes_through_more_outcomes_than_an_event_can_list() {
    let chart = Shape { form: Form::ForEach, has_children: false }
        .chart("'Held'", &["maxConcurrency = 1"], REFUNDING)
        .replace("'ctx.items'", "5000")
        .replace(r#"["completed", "unknown"]"#, "['not_started']");
    let mut machines = Machines::new(&[("m", &chart)]);
    let empty = machines.used_bytes();
    machines.propose("m/p stop create={}");
    machines.retry_waiting();
    assert_eq!(machines.get("m/p").invocations[0].running, 5_000);

    machines.delete("m/p");
    assert_eq!(machines.used_bytes(), empty);
    assert_eq!(machines.driver.registry.wake_at_ms(), None);
}

#[test]
fn on_error_follows_at_once_when_the_last_cancelled_run_has_no_items() {
    let chart = r#"
        states.Failed.type = "final"
        states.A.initial = "Charging"
        states.A.invoke = { task = "watch", onError = "Failed" }
        states.A.states.Charging = { invoke.task = "charge", on.stop = "Refunding" }
        states.A.states.Refunding.invoke = { task = "refund", input = {}, forEach = { invocation = "charge", outcomes = ["completed"] } }
    "#;
    let mut machines = Machines::new(&[("m", chart)]);
    machines.create("m/p", json!({}));
    let [watch, charge] = ["m/watch", "m/charge"].map(|queue| machines.poll(queue).remove(0));
    machines.propose("m/p stop");
    machines.fail("m", &watch, "offline");
    machines.retry_waiting();
    assert_eq!(machines.get("m/p").tasks[0].id, charge.id);
    machines.fail("m", &charge, "offline");
    machines.retry_waiting();
    assert_eq!(machines.state("m/p"), "Failed");
}
