//! Each hazard refuses the instance, until its flag allows it.

use quorate_machine::{Hazard, MigrateCommand, Mismatch, Reason};
use quorate_replica::state_machine::StateMachine;
use serde_json::json;

use super::{OUTPUT, inputs, invoke, mismatch, plain, restarting, start};

fn forced_restart() -> MigrateCommand {
    MigrateCommand { force: true, ..restarting() }
}

#[test]
fn runs_that_do_not_correspond_restart_only_with_the_flag() {
    for (keys, cause, started) in [
        ("name = 'b', forEach = '2', input.n = 'item'", Mismatch::Removed, 2),
        ("name = 'a'", Mismatch::Shape, 1),
        ("name = 'a', forEach = '3', input.n = 'item', failFast = false", Mismatch::Shape, 3),
    ] {
        let mut machines =
            start(&invoke("task = 't', name = 'a', forEach = '3', input.n = 'item'"));
        machines.revise(&invoke(&format!("task = 't', {keys}")));
        let counts = machines.overrides(&mismatch("a", cause));
        assert_eq!(counts, format!("3 cancelled, {started} started"));
    }
}

#[test]
fn a_restart_starts_an_added_invocation_and_keeps_the_others() {
    let mut machines = start("states.A.invoke = [{ task = 't' }, { task = 'u' }]");
    machines.work_off("m/t");
    machines.revise("states.A.invoke = [{ task = 'v' }, { task = 'u' }, { task = 't' }]");
    assert_eq!(machines.overrides(&mismatch("v", Mismatch::Added)), "1 kept, 1 started");
    assert_eq!(["m/t", "m/u", "m/v"].map(|queue| machines.poll(queue).len()), [0, 1, 1]);
}

#[test]
fn a_restart_of_running_or_completed_work_must_be_forced() {
    for (work, is_completed) in
        [("task = 't'", false), ("task = 't'", true), ("machine = 'child'", false)]
    {
        let chart = |name| {
            invoke(&format!(
                "{work}, name = '{name}', forEach = '2', input.n = 'item', maxConcurrency = 1"
            ))
        };
        let mut machines = start(&chart("a"));
        if work.starts_with("task") {
            let tasks = machines.poll("m/t");
            machines.finish(if is_completed { &tasks } else { &[] });
        }
        machines.revise(&chart("b"));
        assert_eq!(machines.hazard(restarting()), Hazard::Started { invocation: "a".into() });
        assert!(machines.accepts(forced_restart()).ends_with("cancelled, 2 started"));
    }
}

#[test]
fn a_new_always_cancels_running_work_only_if_forced() {
    let chart = invoke("task = 't'");
    let mut machines = start(&chart);
    machines.poll("m/t");
    machines
        .revise(&format!("{chart}states.A.always = {{ guard = 'ctx.n > 0', target = 'Done' }}"));
    assert_eq!(machines.overrides(&Hazard::Started { invocation: "t".into() }), "1 cancelled");
}

#[test]
fn a_restart_replaces_a_run_that_has_an_incident() {
    let chart = |n| invoke(&format!("task = 't', input.n = '{n}'"));
    let mut machines = start(&chart("1 / ctx.x"));
    machines.migrate_to(&chart("2"));
    assert_eq!(machines.incidents("m"), "p task t: input_invalid");
    machines.revise(&chart("3"));
    machines.accepts(restarting());
    assert_eq!(machines.incidents("m"), "");
    assert_eq!(inputs(&machines.poll("m/t")), json!([{ "n": 3 }]));
}

#[test]
fn the_new_handlers_must_be_able_to_read_the_old_outputs() {
    let reads = "onDone.assign.x = 'event.output.square'";
    for (old, new) in [
        (invoke("task = 't'"), invoke(&format!("task = 't', {reads}")) + OUTPUT),
        (
            invoke("task = 't'") + "tasks.t.output.square.type = 'string'",
            invoke(&format!("task = 't', {reads}")) + OUTPUT,
        ),
    ] {
        let mut machines = start(&old);
        machines.revise(&new);
        machines.overrides(&mismatch("t", Mismatch::Field("output.square".into())));
    }
}

#[test]
fn on_done_cannot_begin_to_collect_too_many_outputs() {
    let keys = "task = 't', forEach = 'ctx.n * 5000', input.n = 'item', maxConcurrency = 1";
    let mut machines = start(&(invoke(keys) + OUTPUT));
    machines.revise(
        &(invoke(&format!("{keys}, onDone.assign.x = 'event.outputs[0].square'")) + OUTPUT),
    );
    assert_eq!(machines.hazard(plain()), mismatch("t", Mismatch::Field("event.outputs".into())));
}

#[test]
fn an_instance_between_two_reordered_invocations_is_refused() {
    let chart = |first, second| {
        format!(
            "states.A.invoke = {{ task = '{first}', onDone = 'B' }}
            states.B.on.go = 'C'
            states.C.invoke = {{ task = '{second}', onDone = 'Done' }}\n"
        )
    };
    let mut machines = start(&chart("t", "u"));
    machines.work_off("m/t");
    machines.revise(&chart("u", "t"));
    machines.overrides(&Hazard::Reordered { invocation: "t".into() });
}

#[test]
fn deferred_events_must_still_fit() {
    let chart = |kind, handler| {
        format!(
            "events.pay.payload.n.type = '{kind}'\nstates.A.on.go = 'B'\nstates.B.on.pay = 'Done'\n{handler}"
        )
    };
    let defer = "states.A.on.pay = 'defer'";
    let before = |next: String| {
        let mut machines = start(&chart("int", defer));
        machines.propose(r#"m/p pay data={"n":1}"#);
        machines.revise(&next);
        machines
    };
    let mut machines = before(chart("double", defer));
    machines.accepts(plain());
    machines.propose("m/p go");
    assert_eq!(machines.state("m/p"), "Done");

    let mut machines = before(chart("int", ""));
    machines.overrides(&Hazard::DeferredEvent { event: "pay".into() });
    assert_eq!(machines.incidents("m"), "p deferred_event pay: no_transition");

    let mut machines = before(chart("string", defer));
    let hazard = machines.hazard(plain());
    assert!(matches!(&hazard, Hazard::DeferredPayload { error, .. } if error.field == "n"));
    machines.overrides(&hazard);
    machines.propose("m/p go");
    assert!(machines.incidents("m").starts_with("p deferred_event pay: "));
}

#[test]
fn messages_on_their_way_must_still_fit() {
    let chart = |event| format!("states.A.on.{event} = 'B'\nstates.B = {{}}");
    let mut machines = start(&chart("pay"));
    machines.define("bank", 1, "states.A.on.go.send = { machine = 'm', id = 'id', event = 'pay' }");
    machines.create("bank/p", json!({}));
    machines.driver.apply(&crate::support::propose("bank/p go"));
    machines.driver.registry.suspend("bank");
    machines.revise(&chart("paid"));
    let hazard = Hazard::Messages { sender: "bank".into(), version: 1, event: "pay".into() };
    assert_eq!(machines.hazard(plain()), hazard);

    machines.apply(&quorate_machine::Command::Resume { machine: "bank".into() });
    assert_eq!(machines.state("m/p"), "B");
    machines.accepts(plain());
}

#[test]
fn a_deferred_event_must_have_the_new_roles() {
    let chart = |roles| {
        format!(
            "states.A.on = {{ pay = 'defer', go = 'B' }}\nstates.B.on.pay = {{ target = 'Done'{roles} }}"
        )
    };
    let mut machines = start(&chart(""));
    let bank =
        "sendRoles = ['clerk']\nstates.A.on.go.send = { machine = 'm', id = 'id', event = 'pay' }";
    machines.define("bank", 1, bank);
    machines.propose("bank/p go create={}");
    machines.migrate_to(&chart(", roles = ['clerk']"));
    machines.revise(&chart(", roles = ['boss']"));
    machines.overrides(&Hazard::DeferredRoles { event: "pay".into() });
}

#[test]
fn a_finished_run_cannot_gain_a_target() {
    let mut machines = start("states.A.invoke = [{ task = 't' }, { task = 'u' }]");
    machines.work_off("m/t");
    machines.revise("states.A.invoke = [{ task = 't', onDone = 'Done' }, { task = 'u' }]");
    assert_eq!(machines.hazard(plain()), mismatch("t", Mismatch::Finished));
}

#[test]
fn instances_migrate_only_along_declared_edges() {
    let chart = "states.A.on.go = 'Done'\n";
    let mut machines = start(chart);
    machines.define("m", 3, &format!("{}{chart}", super::COMMON));
    let done = machines.checked_step(forced_restart());
    assert_eq!(done.refusal().unwrap().1, Reason::NoRoute { from: 1, to: 3, missing: Some(2) });

    machines.migrate_to(&format!(
        "{chart}migrate = [{{ from = 3 }}, {{ from = 1, assign.n = 'ctx.n * 100' }}]"
    ));
    assert_eq!(machines.field("m/p", "n"), 100);
}

#[test]
fn a_timer_keeps_its_deadline_unless_its_expression_has_changed() {
    let chart = |delay| format!("states.A.after.late = {{ delay = '{delay}', target = 'Done' }}\n");
    let mut machines = start(&chart("ctx.n * 1000"));
    machines.propose("m/p bump");
    assert_eq!(machines.migrate_to(&chart("ctx.n*1000")), "");
    assert_eq!(machines.migrate_to(&chart("ctx.n * 2000")), "1 timers");
    machines.wait(3_999);
    assert_eq!(machines.state("m/p"), "A");
    machines.wait(1);
    assert_eq!(machines.state("m/p"), "Done");
}

#[test]
fn a_timer_that_cannot_be_computed_refuses_the_instance_whatever_the_flags() {
    let mut machines = start("states.A.on.go = 'Done'");
    machines.revise("states.A.after.late = { delay = '1000 / ctx.x', target = 'Done' }");
    let done = machines.checked_step(forced_restart());
    assert_eq!(done.refusal().unwrap().1.code().as_str(), "guard_failed");
}

#[test]
fn a_timer_that_would_be_overdue_must_be_forced() {
    let chart = |delay| format!("states.A = {{ timeout = '{delay}', onTimeout = 'Done' }}");
    let mut machines = start(&chart("1h"));
    machines.wait(60_000);
    machines.revise(&chart("1s"));
    machines.overrides(&Hazard::TimerOverdue { timer: "timeout".into() });
    assert_eq!(machines.state("m/p"), "Done");
}

#[test]
fn a_timer_that_may_repeat_a_spent_one_must_be_forced() {
    let chart = |delay| format!("states.A.after.{delay}.assign.x = 'ctx.x + 1'");
    let mut machines = start(&chart("1s"));
    machines.wait(1_000);
    assert_eq!(machines.migrate_to(&chart("1s")), "");
    machines.revise(&chart("5s"));
    machines.overrides(&Hazard::TimerRepeated { old: "1s".into(), new: "5s".into() });
}
