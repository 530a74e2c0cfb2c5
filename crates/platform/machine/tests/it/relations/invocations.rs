//! The rules that all invocations share. Each test runs for every shape that its rule applies to.

use quorate_api::task::CompleteTask;
use quorate_machine::Command;
use quorate_machine::task::TaskCommand;
use serde_json::json;

use super::shapes::{Form, Invoker, STOPPABLE, Shape};
use super::{Machines, creation};
use crate::support::{propose, summary};

const ON_DECLINED: &str = r#"onError = { guard = "event.error.code == 'declined' && ctx.flag == 0", target = "Undoing" }"#;
const UNDOING: &str = "states.Undoing.invoke = { task = 'undo', onDone = 'Done' }";

fn shapes_with_children() -> impl Iterator<Item = Shape> {
    Shape::all().filter(|shape| shape.has_children)
}

#[test]
fn no_item_starts_after_the_state_is_exited() {
    for shape in Shape::all() {
        for entries in 0..4 {
            let mut invoker = Invoker::define(shape, &shape.chart("'Done'", &[], STOPPABLE));
            invoker.machines.driver.apply(&creation("m/p"));
            (0..entries).for_each(|_| invoker.machines.driver.wake());
            let children = usize::try_from(invoker.machines.count("work")).unwrap();
            // No wake entry comes between the exit and the poll.
            invoker.machines.driver.apply(&propose("m/p stop"));
            let begun = invoker.begin();
            invoker.machines.wait(0);
            assert_eq!(begun.len(), children);
            assert!(invoker.begin().is_empty());

            invoker.complete(&begun);
            assert_eq!(invoker.state(), "Stopped");
        }
    }
}

#[test]
fn no_report_takes_a_transition_or_commits_a_transaction_after_the_state_is_exited() {
    for shape in Shape::all() {
        let rest = format!("{UNDOING}\nstates.A.on.leave = 'Left'\nstates.Left = {{}}");
        let mut invoker = Invoker::start(shape, &shape.chart("'Done'", &[ON_DECLINED], &rest));
        invoker.machines.driver.apply(&propose("m/p leave"));
        for task in invoker.tasks.values() {
            let output = Some(json!({ "result": 1 }));
            let operation = CompleteTask { lease: task.lease, output, append_failed: false }.into();
            let complete = Command::Task(TaskCommand { machine: "m".into(), operation });
            let steps = vec![propose("m/p flag"), complete];
            let reply = summary(&invoker.machines.driver.apply(&Command::Transact(steps)));
            assert!(reply.starts_with("step 1: lease_lost"), "{reply}");
        }
        invoker.complete(&shape.items()[1..]);
        invoker.fail(0, "declined");
        assert_eq!(invoker.state(), "Left");
        assert_eq!(invoker.machines.get("m/p").revision, 2);
        assert_eq!(invoker.machines.incidents("m"), "");
    }
}

#[test]
fn abandoned_children_are_all_created_although_the_state_is_exited() {
    for shape in shapes_with_children() {
        let chart = shape.chart("'Done'", &["abandon = true"], "states.A.on.leave = 'Done'");
        let mut invoker = Invoker::define(shape, &chart);
        invoker.machines.propose("m/p leave create={}");
        assert_eq!(invoker.begin(), shape.items());
        assert!(invoker.cancelling().is_empty());
    }
}

#[test]
fn without_fail_fast_a_failure_is_an_outcome() {
    let on_done = r#"{ target = "Done", guard = "event.completed == 2 && event.failed == 1", assign.seen = "event.outcomes.map(it, has(it.error) ? it.error.code : 'ok')" }"#;
    for shape in Shape::of(&[Form::ForEach]) {
        let chart = shape.chart(on_done, &["failFast = false", ON_DECLINED], UNDOING);
        let mut invoker = Invoker::start(shape, &chart);
        invoker.fail(1, "declined");
        assert!(invoker.cancelling().is_empty());
        assert_eq!(invoker.machines.incidents("m"), "");
        invoker.complete(&[2, 0]);
        assert_eq!(invoker.seen(), json!(["ok", "declined", "ok"]));
    }
}

#[test]
fn a_matching_on_error_is_taken_immediately_and_cancels_the_other_items() {
    for shape in Shape::all() {
        let mut invoker = Invoker::start(shape, &shape.chart("'Done'", &[ON_DECLINED], UNDOING));
        invoker.fail(0, "declined");
        assert_eq!(invoker.state(), "Undoing");
        assert_eq!(invoker.cancelling(), shape.items()[1..]);
        invoker.complete(&shape.items()[1..]);
        assert_eq!(invoker.machines.get("m/p").revision, 2);
        assert_eq!(invoker.machines.driver.registry.blocked_counts(), []);
    }
}

#[test]
fn an_on_error_that_fails_is_an_incident_that_only_an_operator_retries() {
    for shape in Shape::of(&[Form::ForEach]) {
        let on_error = "onError = { target = 'Done', assign.flag = '7 / ctx.flag' }";
        let mut invoker = Invoker::start(shape, &shape.chart("'Done'", &[on_error], ""));
        invoker.fail(0, "declined");
        assert_eq!(invoker.cancelling(), [1, 2]);
        invoker.machines.propose("m/p flag");
        invoker.complete(&[1]);
        assert_eq!(invoker.machines.incidents("m"), "p transition work: transition_failed");
        assert_eq!(invoker.machines.retry("m"), "1 repaired");
        assert_eq!(invoker.state(), "Done");
        invoker.complete(&[2]);
    }
}

#[test]
fn an_on_error_that_stays_in_the_state_cancels_no_other_invocation() {
    for shape in Shape::of(&[Form::List]) {
        let chart = shape.chart("'Done'", &["onError.assign.seen = '[event.error.code]'"], "");
        let mut invoker = Invoker::start(shape, &chart);
        invoker.fail(0, "declined");
        assert_eq!(invoker.seen(), json!(["declined"]));
        assert!(invoker.cancelling().is_empty());
        invoker.complete(&[1, 2]);
        assert_eq!(invoker.state(), "Done");
    }
}

#[test]
fn a_failure_that_no_on_error_matches_is_an_incident_of_its_item() {
    for shape in Shape::all() {
        for resolves in [false, true] {
            let mut invoker =
                Invoker::start(shape, &shape.chart("'Done'", &[ON_DECLINED], UNDOING));
            invoker.fail(0, "offline");
            assert!(invoker.cancelling().is_empty());
            invoker.complete(&shape.items()[1..]);
            invoker.machines.wait(86_400_000);
            assert_eq!(invoker.machines.discard("m"), "0 repaired, conflict");
            assert_eq!(
                invoker.machines.incidents("m"),
                format!("p {} work: offline", shape.kind())
            );
            assert_eq!(invoker.state(), "A");

            if resolves {
                let wrong = json!({ "result": "seven" });
                assert_eq!(invoker.machines.resolve("m", &wrong), "0 repaired, output_invalid");
                assert_eq!(invoker.machines.resolve("m", &json!({ "result": 7 })), "1 repaired");
            } else if shape.has_children {
                assert_eq!(invoker.machines.retry("m"), "0 repaired, offline");
                invoker.machines.propose(&format!("{} !A", invoker.children[&0]));
                invoker.complete(&[0]);
            } else {
                assert_eq!(invoker.machines.retry("m"), "1 repaired");
                assert_eq!(invoker.begin(), [0]);
                invoker.complete(&[0]);
            }
            assert_eq!(invoker.state(), "Done");
            assert_eq!(invoker.machines.incidents("m"), "");
            assert!(invoker.begin().is_empty());
        }
    }
}

#[test]
fn an_incident_keeps_its_slot_under_max_concurrency() {
    for shape in Shape::of(&[Form::ForEach]) {
        let chart = shape.chart("'Done'", &["maxConcurrency = 1"], STOPPABLE);
        let mut invoker = Invoker::start(shape, &chart);
        invoker.fail(0, "offline");
        assert!(invoker.begin().is_empty());

        if let Some(child) = invoker.children.remove(&0) {
            invoker.machines.delete(&child);
        }
        let rerun = json!({ "action": "retry", "rerun": true, "filter": {} });
        assert_eq!(invoker.machines.repair("m", rerun), "1 repaired");
        for index in 0..3 {
            assert_eq!(invoker.begin(), [index]);
            invoker.complete(&[index]);
        }
        assert_eq!(invoker.state(), "Done");
    }
}

#[test]
fn an_output_that_does_not_fit_is_an_incident_that_keeps_the_output() {
    for shape in Shape::all() {
        for is_exited in [false, true] {
            let chart = shape.chart("'Done'", &["onError = 'Stopped'"], STOPPABLE);
            let mut invoker = Invoker::start(shape, &chart);
            invoker.complete(&shape.items()[1..]);
            invoker.complete_with(0, &json!("seven"));
            invoker.machines.wait(86_400_000);
            assert_eq!(invoker.machines.retry("m"), "0 repaired, output_invalid");
            let expected = format!("p {} work: output_invalid", shape.kind());
            assert_eq!(invoker.machines.incidents("m"), expected);
            assert!(invoker.begin().is_empty());

            if is_exited {
                invoker.machines.propose("m/p stop");
                assert_eq!(invoker.state(), "Stopped");
            } else {
                invoker.children.values().for_each(|child| _ = invoker.machines.delete(child));
                invoker
                    .machines
                    .upgrade("m", &chart.replace("result.type = 'int'", "result.type = 'json'"));
                assert_eq!(invoker.machines.retry("m"), "1 repaired");
                assert_eq!(invoker.state(), "Done");
            }
            assert_eq!(invoker.machines.incidents("m"), "");
        }
    }
}

#[test]
fn only_a_rerun_repeats_work_that_may_have_been_done() {
    for shape in Shape::all() {
        let mut invoker = Invoker::start(shape, &shape.chart("'Done'", &[], ""));
        if let Some(child) = invoker.children.remove(&0) {
            invoker.machines.delete(&child);
        } else {
            invoker.complete_with(0, &json!("seven"));
        }
        assert!(invoker.machines.retry("m").starts_with("0 repaired"));
        assert!(invoker.begin().is_empty());
        let rerun = json!({ "action": "retry", "rerun": true, "filter": {} });
        assert_eq!(invoker.machines.repair("m", rerun), "1 repaired");
        assert_eq!(invoker.begin(), [0]);
        invoker.complete(&shape.items());
        assert_eq!(invoker.state(), "Done");
    }
}

#[test]
fn a_bad_input_is_an_incident_that_only_an_explicit_input_repairs() {
    for shape in Shape::all() {
        let chart = shape
            .chart("'Done'", &["onError = 'Undoing'"], UNDOING)
            .replace("input.n = '0'", "input.n = '0 / ctx.flag'")
            .replace("input.n = 'index'", "input.n = 'index > 0 ? index : 0 / ctx.flag'");
        let mut invoker = Invoker::start(shape, &chart);
        assert_eq!(
            invoker.machines.incidents("m"),
            format!("p {} work: input_invalid", shape.kind())
        );
        invoker.machines.propose("m/p flag");
        assert!(invoker.machines.retry("m").starts_with("0 repaired"));
        let id = invoker.machines.get("m/p").incidents[0].id;
        let retry = json!({ "action": "retry", "ids": [id], "input": { "n": 0 } });
        assert_eq!(invoker.machines.repair("m", retry), "1 repaired");
        assert_eq!(invoker.begin(), [0]);
        invoker.complete(&shape.items());
        assert_eq!(invoker.state(), "Done");
    }
}

#[test]
fn a_for_each_that_cannot_be_evaluated_is_an_incident() {
    for shape in Shape::of(&[Form::ForEach]) {
        let chart = shape.chart("'Done'", &[], "").replace("'ctx.items'", "'3 / ctx.flag'");
        let mut invoker = Invoker::start(shape, &chart);
        assert_eq!(
            invoker.machines.incidents("m"),
            format!("p {} work: input_invalid", shape.kind())
        );
        assert_eq!(invoker.machines.discard("m"), "0 repaired, conflict");
        invoker.machines.propose("m/p flag");
        assert_eq!(invoker.machines.retry("m"), "0 repaired, input_invalid");
    }
}

#[test]
fn an_on_done_that_fails_is_an_incident_and_its_retry_repeats_no_item() {
    for shape in Shape::all() {
        let chart = shape.chart("{ target = 'Done', assign.flag = '7 / ctx.flag' }", &[], "");
        let mut invoker = Invoker::start(shape, &chart);
        invoker.complete(&shape.items()[1..]);
        invoker.complete(&[0]);
        assert_eq!(invoker.machines.incidents("m"), "p transition work: transition_failed");
        assert_eq!(invoker.machines.retry("m"), "0 repaired, transition_failed");
        assert_eq!(invoker.machines.discard("m"), "0 repaired, conflict");
        invoker.machines.propose("m/p flag");
        assert_eq!(invoker.machines.retry("m"), "1 repaired");
        assert_eq!(invoker.machines.field("m/p", "flag"), 7);
        assert!(invoker.begin().is_empty());
    }
}

#[test]
fn on_done_takes_its_fallback_at_a_limit() {
    let narrow = "states.A.on.skip = 'Narrow'\nstates.Narrow.limit.max = 1";
    for shape in Shape::all() {
        let mut invoker = Invoker::start(shape, &shape.chart("['Narrow', 'Done']", &[], narrow));
        invoker.machines.propose("m/other skip create={}");
        invoker.complete(&shape.items());
        assert_eq!(invoker.state(), "Done");
    }
}

#[test]
fn a_list_of_outcomes_has_the_index_and_the_item_of_each_in_order() {
    let on_done = "{ target = 'Done', assign.seen = 'event.outcomes.map(it, string(it.index) + it.item + string(it.output.result))' }";
    for shape in Shape::of(&[Form::ForEach]) {
        let mut invoker = Invoker::start(shape, &shape.chart(on_done, &[], ""));
        invoker.complete(&[2, 0, 1]);
        assert_eq!(invoker.seen(), json!(["0a10", "1b11", "2c12"]));
    }
}

#[test]
fn a_list_of_outcomes_is_complete_or_an_incident_and_has_only_what_is_read() {
    for shape in Shape::of(&[Form::ForEach]) {
        let chart = |member: &str| {
            let on_done = format!(
                "{{ target = 'Done', assign.flag = 'size(event.outcomes.filter(it, size(it.{member}) > 0))' }}"
            );
            shape
                .chart(&on_done, &[], "")
                .replace("'ctx.items'", "6")
                .replace("result.type = 'int'", "result.type = 'string'")
        };
        let mut invoker = Invoker::start(shape, &chart("output.result"));
        (0..6).for_each(|n| invoker.complete_with(n, &json!("x".repeat(60_000))));
        assert_eq!(invoker.machines.incidents("m"), "p transition work: transition_failed");

        let mut invoker = Invoker::start(shape, &chart("id"));
        (0..6).for_each(|n| invoker.complete_with(n, &json!("x".repeat(60_000))));
        assert_eq!(invoker.machines.field("m/p", "flag"), 6);
    }
}

#[test]
fn no_output_is_made_up_from_defaults() {
    for shape in Shape::of(&[Form::Single]) {
        let chart = shape
            .chart("{}", &["undo = 'refund'"], STOPPABLE)
            .replace("result.type = 'int'", "result = { type = 'int', default = 0 }");
        let mut invoker = Invoker::start(shape, &chart);
        invoker.machines.propose("m/p stop");
        invoker.complete_with(0, &json!("seven"));
        let input = json!(invoker.machines.poll("m/refund")[0].input);
        assert_eq!(
            json!([input["output"], input["error"]["code"]]),
            json!([null, "output_invalid"])
        );
    }
}

#[test]
#[ignore = "needs a long run"]
fn long_error_messages_do_not_block_an_invocation_that_only_counts_them() {
    let chart = r#"
        context.failed = { type = "int", default = 0 }
        states.A.invoke = { task = "send", forEach = 200, input.n = "item", failFast = false, onDone = { target = "Done", assign.failed = "event.failed" } }
        states.Done.type = "final"
    "#;
    let mut machines = Machines::start(&[("m", chart)]);
    let error = json!({ "code": "refused", "message": "x".repeat(2_000) });
    for task in machines.poll("m/send") {
        machines.report("m", &task, json!({ "action": "fail", "permanent": true, "error": error }));
    }
    assert_eq!(machines.field("m/p", "failed"), 200);
}

#[test]
fn a_child_is_created_before_the_messages_of_its_parent_arrive() {
    for shape in shapes_with_children() {
        let last = shape.items().pop().unwrap();
        let send = |event| format!("{{ machine = 'work', id = '{last}', event = '{event}' }}");
        let rest = format!(
            "states.A.on.tell.send = {}\n\
             states.A.on.restart = {{ target = 'A', reenter = true, send = {} }}",
            send("declined"),
            send("cancel")
        );
        let mut chart = shape.chart("'Done'", &[], &rest);
        for n in ["'0'", "'1'", "'2'", "'index'"] {
            chart = chart.replace(&format!("input.n = {n}"), &format!("input.n = {n}, id = {n}"));
        }
        let mut invoker = Invoker::define(shape, &chart);
        // The first message comes from the transition that invokes the children.
        invoker.machines.driver.apply(&propose("m/p restart create={}"));
        invoker.machines.propose("m/p tell");
        invoker.machines.retry_waiting();
        assert_eq!(invoker.machines.events(&format!("work/{last}")), "cancel declined");
    }
}

#[test]
fn above_the_quota_an_invocation_runs_one_item_at_a_time() {
    for shape in Shape::of(&[Form::Single, Form::ForEach]) {
        let mut invoker = Invoker::define(shape, &shape.chart("'Done'", &[], ""));
        invoker.machines.driver.apply(&creation("m/p"));
        invoker.machines.driver.set_quota(1);
        invoker.machines.wait(0);
        if shape.form == Form::ForEach {
            assert_eq!(invoker.machines.waiting("m"), format!("p {} work: quota", shape.kind()));
        }
        for n in shape.items() {
            assert_eq!(invoker.begin(), [n]);
            invoker.complete(&[n]);
        }
        assert_eq!(invoker.state(), "Done");
    }
}

/// Moves the invocations of `A` to the top level.
fn top_level_chart(shape: Shape) -> String {
    let rest = "states.A.on.go = 'B'\nstates.B.on = { back = 'A', end = 'Done' }";
    let chart = shape.chart("'Done'", &[], rest);
    chart.replace("states.A.invoke", "invoke").replace("states.A.onDone = 'Done'", "")
}

#[test]
fn a_top_level_invocation_runs_once_whatever_the_state() {
    for shape in Shape::all() {
        let mut invoker = Invoker::start(shape, &top_level_chart(shape));
        for event in ["go", "back", "go"] {
            invoker.machines.propose(&format!("m/p {event}"));
        }
        invoker.machines.upgrade("m", &top_level_chart(shape));
        assert!(invoker.begin().is_empty());
        assert!(invoker.cancelling().is_empty());
        invoker.complete(&shape.items());
        assert_eq!(invoker.state(), if shape.form == Form::List { "B" } else { "Done" });
        assert!(invoker.begin().is_empty());
    }
}

#[test]
fn a_final_state_cancels_a_top_level_invocation() {
    for shape in Shape::all() {
        let mut invoker = Invoker::start(shape, &top_level_chart(shape));
        invoker.machines.propose("m/p go");
        invoker.machines.propose("m/p end");
        assert_eq!(invoker.cancelling(), shape.items());
    }
}

#[test]
fn the_items_of_one_invocation_can_be_listed_alone() {
    for shape in Shape::of(&[Form::List]) {
        let machines = &Invoker::start(shape, &shape.chart("'Done'", &[], "")).machines;
        let second = machines.children("m/p").remove(1);
        let page = machines.driver.registry.children("m", "p", Some(second.invocation), 9, None);
        assert_eq!(page.unwrap().items, [second]);
    }
}
