//! Each incident that a definition can cause has a repair: a migration and a retry for a handler, and
//! a restart or an explicit input for the arguments of a run.

use quorate_api::incident::IncidentFilter;
use serde_json::json;

use super::{CHILD, Machines, OUTPUT, inputs, invoke, restarting, start};

/// An expression that fails, because `x` is 0.
const WRONG: &str = "3 / ctx.x";

/// Runs `chart` with `wrong` in place of `HOLE`, until `provoke` has caused an incident of `kind`. Then
/// repairs that with a version that has `right` there.
fn repair(
    chart: &str,
    [wrong, right]: [&str; 2],
    kind: &str,
    provoke: fn(&mut Machines),
) -> Machines {
    let mut machines = start(&chart.replace("HOLE", wrong));
    provoke(&mut machines);
    let incidents = machines.incidents("m");
    assert!(incidents.starts_with(&format!("p {kind} ")), "{chart}: {incidents}");
    machines.migrate_to(&chart.replace("HOLE", right));
    machines.retry("m");
    assert_eq!(machines.incidents("m"), "", "{chart}");
    machines
}

fn complete_tasks(machines: &mut Machines) {
    machines.work_off("m/t");
}

fn fail_task(machines: &mut Machines) {
    let tasks = machines.poll("m/t");
    machines.fail("m", &tasks[0], "bad");
}

/// Runs `chart` with [`WRONG`] in place of `HOLE`, and restarts it with `3` there.
fn restart(chart: &str) -> Machines {
    let mut machines = start(&chart.replace("HOLE", WRONG));
    assert_ne!(machines.incidents("m"), "", "{chart}");
    machines.revise(&chart.replace("HOLE", "3"));
    machines.accepts(restarting());
    assert_eq!(machines.incidents("m"), "", "{chart}");
    machines
}

/// Returns the id and the input of the first incident.
fn first_incident(machines: &Machines) -> (u64, serde_json::Value) {
    let list = machines.driver.registry.incidents("m", &IncidentFilter::default(), 1, None);
    let incident = list.unwrap().incidents.remove(0);
    (incident.id, json!(incident.input))
}

#[test]
fn the_arguments_of_a_task() {
    let task = invoke("task = 't', input.n = '3'");
    for (chart, items) in [
        (invoke("task = 't', input.n = 'HOLE'"), 1),
        (invoke("task = 't', input.n = 'HOLE', forEach = '2'"), 2),
        (invoke("task = 't', input.n = '3', forEach = 'HOLE'"), 3),
        (invoke("task = 't', input.n = 'item', forEach = '[HOLE]'"), 1),
        (format!("{task}tasks.t.key = 'string(HOLE)'"), 1),
        (format!("{task}tasks.t.priority = 'HOLE'"), 1),
    ] {
        let tasks = restart(&chart).work_off("m/t");
        assert_eq!(inputs(&tasks), json!(vec![json!({ "n": 3 }); items]));
    }
}

#[test]
fn only_an_explicit_input_changes_the_input_of_a_task() {
    let chart = |n| invoke(&format!("task = 't', input.n = '{n}'"));
    let mut machines = start(&chart(1));
    fail_task(&mut machines);
    machines.migrate_to(&chart(2));
    machines.retry("m");
    fail_task(&mut machines);
    let (id, input) = first_incident(&machines);
    assert_eq!(input, json!({ "n": 1 }));

    let retry = |input| json!({ "action": "retry", "ids": [id], "input": input });
    assert_eq!(machines.repair("m", retry(json!({ "n": "five" }))), "0 repaired, input_invalid");
    assert_eq!(machines.repair("m", retry(json!({ "n": 5 }))), "1 repaired");
    assert_eq!(inputs(&machines.poll("m/t")), json!([{ "n": 5 }]));
}

#[test]
fn an_input_that_cannot_be_computed_can_be_given() {
    for work in ["task = 't'", "machine = 'child'"] {
        let mut machines = start(&invoke(&format!("{work}, input.n = '{WRONG}'")));
        assert!(machines.retry("m").starts_with("0 repaired"));
        let (id, input) = first_incident(&machines);
        assert_eq!(input, json!(null));
        let retry = json!({ "action": "retry", "ids": [id], "input": { "n": 5 } });
        assert_eq!(machines.repair("m", retry), "1 repaired");
        if work.starts_with("task") {
            assert_eq!(inputs(&machines.poll("m/t")), json!([{ "n": 5 }]));
        } else {
            assert_eq!(machines.field("child/p.1", "n"), 5);
        }
    }
}

#[test]
fn a_resolution_has_the_output_type_of_the_current_version() {
    let chart = |max| {
        invoke("task = 't', input.n = '3', onDone.assign.y = 'event.output.square'")
            + &format!("tasks.t.output.square = {{ type = 'int', max = {max} }}")
    };
    let mut machines = start(&chart(1));
    complete_tasks(&mut machines);
    machines.migrate_to(&chart(9));
    assert_eq!(machines.resolve("m", &json!({ "square": 10 })), "0 repaired, output_invalid");
    assert_eq!(machines.resolve("m", &json!({ "square": 9 })), "1 repaired");
    assert_eq!(machines.field("m/p", "y"), 9);
}

#[test]
fn the_handlers_of_an_invocation() {
    for keys in ["task = 't'", "task = 't', forEach = '1', input.n = 'item'"] {
        let on_done = invoke(&format!("{keys}, onDone.assign.y = 'HOLE'"));
        let of_state =
            format!("states.A = {{ invoke = [{{ {keys} }}], onDone.assign.y = 'HOLE' }}");
        for chart in [on_done, of_state] {
            assert_eq!(
                repair(&chart, [WRONG, "3"], "transition", complete_tasks).field("m/p", "y"),
                3
            );
        }
    }
    let on_error = invoke("task = 't', onError.assign.y = 'HOLE'");
    assert_eq!(repair(&on_error, [WRONG, "3"], "transition", fail_task).field("m/p", "y"), 3);
    let guarded =
        invoke("task = 't', onError = { guard = \"size('HOLE') > 0\", assign.y = 'HOLE' }");
    assert_eq!(repair(&guarded, [WRONG, "3"], "transition", fail_task).field("m/p", "y"), 3);
}

#[test]
fn an_on_done_that_needs_another_field_of_the_output() {
    let chart = invoke("task = 't', input.n = '3', onDone.assign.y = 'HOLE'") + OUTPUT;
    let machines = repair(&chart, [WRONG, "event.output.square"], "transition", complete_tasks);
    assert_eq!(machines.field("m/p", "y"), 9);
}

#[test]
fn a_timer() {
    let chart = "states.A.after.1s = { target = 'Done', assign.y = 'HOLE' }";
    let machines = repair(chart, [WRONG, "3"], "timer", |it| {
        it.wait(1_000);
    });
    assert_eq!(machines.state("m/p"), "Done");
}

#[test]
fn a_deferred_event() {
    let chart = "states.A.on = { pay = 'defer', go = 'B' }\nstates.B.on.pay.assign.y = 'HOLE'";
    let machines = repair(chart, [WRONG, "3"], "deferred_event", |it| {
        it.propose("m/p pay");
        it.propose("m/p go");
    });
    assert_eq!(machines.field("m/p", "y"), 3);
}

#[test]
fn the_arguments_of_a_child() {
    for keys in [
        "id = 'string(3)', input.n = 'HOLE'",
        "id = 'string(HOLE)', input.n = '3'",
        "id = 'string(item)', input.n = 'item', forEach = '[HOLE]'",
    ] {
        let chart = invoke(&format!("machine = 'child', {keys}"));
        assert_eq!(restart(&chart).field("child/3", "n"), 3);
    }
}

#[test]
fn the_output_that_a_child_gives() {
    let mut machines =
        start(&invoke("machine = 'child', output.cube.type = 'int', onDone = 'Done'"));
    machines.propose("child/p.1 finish");
    assert_eq!(machines.incidents("m"), "p child child: output_invalid");
    machines.define("child", 2, &CHILD.replace("square", "cube"));
    machines.migrate("child");
    assert_eq!(machines.retry("m"), "1 repaired");
    assert_eq!(machines.state("m/p"), "Done");
}

#[test]
fn a_message_that_its_receiver_has_rejected() {
    let chart = "states.A.on.go.send = { machine = 'm', id = 'id', event = 'pay' }
        states.A.on.pay.assign.y = 'HOLE'";
    let machines = repair(chart, [WRONG, "3"], "message", |it| drop(it.propose("m/p go")));
    assert_eq!(machines.field("m/p", "y"), 3);
}

#[test]
fn a_task_whose_invocation_is_renamed() {
    let mut machines = start(&invoke("task = 't'"));
    fail_task(&mut machines);
    machines.migrate_to(
        &(invoke("task = 't', name = 'b'") + "migrate = { from = 1, invocations.t = 'b' }"),
    );
    assert_eq!(machines.retry("m"), "1 repaired");
    fail_task(&mut machines);
    assert_eq!(machines.incidents("m"), "p task b: bad");
}

#[test]
fn the_guard_of_the_on_done_of_a_state() {
    let chart = |guard| {
        format!(
            "states.A = {{ invoke = [{{ task = 't' }}], onDone = {{ target = 'Done', guard = '{guard}' }} }}"
        )
    };
    let mut machines = start(&chart("ctx.x > 0"));
    complete_tasks(&mut machines);
    assert_eq!(machines.state("m/p"), "A");
    machines.migrate_to(&chart("ctx.x >= 0"));
    assert_eq!(machines.retry("m"), "1 repaired");
    assert_eq!(machines.state("m/p"), "Done");
}

#[test]
fn a_message_with_a_wrong_receiver_is_replaced_by_its_sender() {
    let chart = "states.A.on.go.send = { machine = 'm', id = 'string(ctx.n)', event = 'pay' }
        states.A.on.pay.assign.y = 'ctx.y + 1'
        HOLE";
    let handler = "[states.A.on.'send.rejected']
        guard = 'event.id != id'
        send = { machine = 'm', id = 'id', event = 'pay' }";
    let machines = repair(chart, ["", handler], "message", |it| drop(it.propose("m/p go")));
    assert_eq!(machines.field("m/p", "y"), 1);
}
