//! The life of one task: its input, its leases, its retries and its outcomes.

use quorate_api::task::{self as api, Lease, ReportStatus};
use quorate_machine::task::{MAX_OUTPUT_BYTES, MAX_STACK_BYTES, TaskCommand, TaskReply};
use quorate_machine::{Command, Limits};
use quorate_replica::request::RequestId;
use quorate_replica::state_machine::OnDisk;
use serde_json::json;

use super::{Jobs, failure, instances, permanent, queue, read, success};
use crate::support::{propose, summary};

const CHARGE: &str = r#"
    tasks.work.output.id = { type = "string" }
    tasks.work.retry = { attempts = 3, delay = "1s", maxDelay = "1500ms" }
    states.Declined.type = "final"
    states.A.on.bump.assign.n = "ctx.n + 1"
    states.A.invoke.task = "work"
    states.A.invoke.input.share = "100 / (ctx.n + 1)"
    states.A.invoke.onDone = { target = "Done", guard = "ctx.n != 2", assign.note = "event.output.id" }
    states.A.invoke.onError = { target = "Declined", guard = "event.error.code != 'odd'", assign.note = "event.error.code" }
"#;

#[test]
fn the_input_is_fixed_on_entry_and_the_output_reaches_the_context() {
    let mut jobs = Jobs::new(CHARGE);
    jobs.add("a");
    jobs.propose("a bump");
    let task = jobs.poll(5).remove(0);
    assert_eq!(json!(task.input), json!({ "share": 100 }));
    assert_eq!(jobs.driver.registry.task("m", task.id).unwrap().input, Some(task.input));
    jobs.driver.request_id = Some(RequestId::Key("k1".into()));
    assert_eq!(jobs.report(task.lease, success(json!({ "id": "ch", "fee": 1 }))), "completed");
    assert_eq!(jobs.get("a").context["note"], "ch");

    let record = json!(jobs.history("a").pop());
    assert_eq!(record["event"], "(done work)");
    assert_eq!(record["data"], r#"{"output":{"id":"ch"}}"#);
    assert_eq!(record["request_id"], "k1");
    assert_eq!(record["tasks"][0]["id"], json!(task.id));
    assert_eq!(jobs.complete(task.lease), "lease_lost");
    assert_eq!(jobs.stored_keys(), 0);
}

#[test]
fn expressions_see_when_the_instance_was_created() {
    let mut jobs = Jobs::new(
        r#"
        context.born = { type = "timestamp", optional = true }
        states.A.on.go = "B"
        states.B.invoke = { task = "work", input.born = "created", onDone = { target = "Done", assign.born = "created" } }
        "#,
    );
    jobs.add("a");
    jobs.wait(5_000);
    jobs.propose("a go");
    let task = jobs.poll(1).remove(0);
    jobs.complete(task.lease);
    assert_eq!(task.input["born"], "1970-01-01T00:16:40Z");
    assert_eq!(jobs.get("a").context["born"], task.input["born"]);
}

#[test]
fn only_states_in_which_the_instance_rests_have_tasks() {
    let mut jobs = Jobs::new(
        r#"
        states.A.initial = "Skipped"
        states.A.invoke.task = "watch"
        states.A.states.Skipped = { invoke.task = "work", always = { guard = "ctx.n == 0", target = "One" } }
        states.A.states.One.invoke = { task = "work", onDone = "Two" }
        states.A.states.Two.invoke = { task = "work", onDone = "Three" }
        states.A.states.Three = {}
        "#,
    );
    jobs.add("a");
    assert_eq!(jobs.status("a"), "A.One ready ready");
    let watch = jobs.poll_with(json!({ "tasks": ["watch"] })).remove(0);
    let lease = jobs.start();
    jobs.complete(lease);
    assert_eq!(jobs.status("a"), "A.Two running ready");
    // Without `onDone` the task just ends, and moving within its state does not start it again.
    assert_eq!(jobs.complete(watch.lease), "completed");
    assert_eq!(jobs.status("a"), "A.Two ready");
    jobs.drain(1);
    assert_eq!(jobs.status("a"), "A.Three");
}

#[test]
fn a_task_without_on_done_is_recorded_and_leaves_its_state_alone() {
    let mut jobs = Jobs::new(
        r#"
        states.A = { invoke.task = "work", after.1h = "Done" }
        tasks.work.output.id = { type = "int" }
        "#,
    );
    jobs.add("a");
    let before = jobs.get("a");
    let lease = jobs.start();
    jobs.wait(1_000);
    assert_eq!(jobs.report(lease, success(json!({ "id": 7 }))), "completed");
    let record = jobs.history("a").pop().unwrap();
    assert_eq!(record.data.as_deref(), Some(r#"{"output":{"id":7}}"#));
    assert_eq!(record.tasks[0].attempts[0].worker, "w");
    assert_eq!(jobs.status("a"), "A");
    assert_eq!(jobs.get("a").since_ms, before.since_ms);
    assert_eq!(jobs.get("a").timers, before.timers);
}

#[test]
fn failures_back_off_until_on_error_is_taken() {
    let mut jobs = Jobs::new(CHARGE);
    jobs.add("a");
    let id = jobs.get("a").tasks[0].id;
    for longest_ms in [1_000, 1_500] {
        let lease = jobs.start();
        assert_eq!(jobs.report(lease, failure("flaky")), "retrying");
        let delay_ms = jobs.get("a").tasks[0].ready_ms.unwrap() - jobs.driver.now_ms();
        assert!((longest_ms / 2..=longest_ms).contains(&delay_ms), "{delay_ms}");
        jobs.wait(delay_ms - 1);
        assert_eq!(jobs.poll(1), []);
        jobs.wait(1);
        assert_eq!(jobs.status("a"), "A ready flaky");
    }
    let last = jobs.poll(1).remove(0);
    assert_eq!(last.id, id);
    assert_eq!(last.attempt, 3);
    assert_eq!(jobs.report(last.lease, failure("flaky")), "handled");
    assert_eq!(jobs.status("a"), "Declined");
    let attempts = jobs.history("a").remove(1).tasks.remove(0).attempts;
    let stacks: Vec<_> = attempts.into_iter().map(|it| it.error.unwrap().stack.is_some()).collect();
    assert_eq!(stacks, [false, false, true]);
}

#[test]
fn a_handler_can_release_name_a_delay_or_give_up() {
    let mut jobs = Jobs::new(CHARGE);
    jobs.add("a");
    for _ in 0..8 {
        let task = jobs.poll(1).remove(0);
        assert_eq!(task.attempt, 1);
        let release = json!({ "action": "release", "delay_ms": 10 });
        assert_eq!(jobs.report(task.lease, release), "released");
        assert_eq!(jobs.status("a"), "A scheduled");
        // The poll does not need a wake entry to notice that the delay is over.
        jobs.driver.clock_offset_ms += 10;
    }
    assert_eq!(jobs.get("a").tasks[0].attempts.len(), 5);
    let lease = jobs.start();
    let mut later = failure("busy");
    later["delay_ms"] = 60_000.into();
    jobs.report(lease, later);
    assert_eq!(jobs.get("a").tasks[0].ready_ms, Some(jobs.driver.now_ms() + 60_000));
    jobs.wait(60_000);
    let lease = jobs.start();
    assert_eq!(jobs.report(lease, permanent("odd")), "failed");
    assert_eq!(jobs.status("a"), "A failed odd");
}

#[test]
fn a_lease_ends_on_time_even_if_no_timer_entry_has_noticed() {
    let mut jobs = Jobs::new(&queue("lease = '3s'\nretry.delay = '0ms'"));
    jobs.add("a");
    let old = jobs.start();
    jobs.wait(2_999);
    assert_eq!(jobs.renew(old, Some(json!({ "page": 7 }))), "held 3000");
    jobs.driver.clock_offset_ms += 3_000;
    let shown = jobs.driver.registry.leased_tasks("m", &[old], jobs.driver.now_ms()).unwrap();
    assert_eq!(shown[0].expires_in_ms, 0);
    assert_eq!(jobs.renew(old, None), "lost 0");
    assert_eq!(jobs.complete(old), "lease_lost");

    let new = jobs.poll(1).remove(0);
    assert_eq!(new.progress, Some(json!({ "page": 7 })));
    assert_eq!(jobs.status("a"), "A running lease_expired");
    assert_eq!(jobs.complete(old), "lease_lost");
    assert_eq!(jobs.complete(Lease { epoch: 8, ..new.lease }), "lease_lost");
    let operation =
        api::CompleteTask { lease: new.lease, output: None, append_failed: false }.into();
    let elsewhere = TaskCommand { machine: "lifecycle".into(), operation };
    assert!(summary(&jobs.driver.apply(&Command::Task(elsewhere))).starts_with("lease_lost"));
    assert_eq!(jobs.complete(new.lease), "completed");
}

#[test]
fn a_hung_handler_loses_its_task_however_often_it_renews() {
    let chart = queue("lease = '3s'\ntimeout = '2s'\nretry.delay = '0ms'");
    let mut jobs = Jobs::new(&format!("states.A.after.6s = 'Cancelled'\n{chart}"));
    jobs.add("a");
    let lease = jobs.start();
    for expected in ["held 3000", "cancelled 3000", "cancelled 2000", "cancelled 1000", "lost 0"] {
        jobs.wait(1_000);
        assert_eq!(jobs.renew(lease, None), expected);
    }
    assert_eq!(jobs.status("a"), "A ready timeout");
    assert!(!jobs.get("a").tasks[0].suspect);
    jobs.start();
    jobs.wait(1_000);
    assert_eq!(jobs.get("a").state, "Cancelled");
}

#[test]
fn attempts_and_renewals_leave_the_instance_alone_and_copy_no_payload() {
    let mut jobs = Jobs::new(&queue("retry.delay = '0ms'"));
    jobs.create("a", &json!({ "note": "x".repeat(50_000) }));
    // The driver takes a checkpoint after every third entry.
    jobs.update(json!({}));
    let before = jobs.get("a");
    let storage = jobs.driver.registry.storage_usage();
    for _ in 0..4 {
        let lease = jobs.start();
        for step in 0..50 {
            jobs.wait(1_000);
            jobs.renew(lease, Some(step.into()));
            assert!(jobs.driver.registry.unsaved_bytes() < 10_000);
        }
        jobs.report(lease, failure("flaky"));
    }
    assert_eq!(jobs.get("a").etag, before.etag);
    assert_eq!(jobs.get("a").since_ms, before.since_ms);
    assert_eq!(jobs.driver.registry.storage_usage().feed_bytes, storage.feed_bytes);
    assert!(jobs.driver.registry.storage_usage().used_bytes < storage.used_bytes + 1_000);
    assert_eq!(jobs.queue().wait.total_ms, 0);
    assert_eq!(jobs.queue().run.total_ms, 200_000);
}

#[test]
fn undeclared_output_is_ignored_whatever_it_is() {
    let mut jobs = Jobs::new(&queue(""));
    jobs.add("a b c d");
    let lease = jobs.start();
    assert_eq!(jobs.report(lease, permanent("output_invalid")), "completed");
    for output in [json!({ "messageId": 1 }), json!("m-1"), json!("x".repeat(MAX_OUTPUT_BYTES))] {
        let lease = jobs.start();
        assert_eq!(jobs.report(lease, success(output)), "completed");
    }
}

#[test]
fn defaults_replace_a_missing_output_but_never_an_unreadable_one() {
    let mut jobs = Jobs::new(&queue("output.infected = { type = 'bool', default = false }"));
    jobs.add("a b c d");
    for report in [success(json!(true)), success(json!([])), failure("output_invalid")] {
        let lease = jobs.start();
        assert!(jobs.report(lease, report).starts_with("failed"));
    }
    let lease = jobs.start();
    assert_eq!(jobs.report(lease, success(json!(null))), "completed");
    assert_eq!(jobs.repair(json!({ "action": "retry", "filter": {} })).failures.len(), 3);
    assert_eq!(jobs.poll(9), []);
}

#[test]
fn a_success_that_cannot_be_applied_waits_and_never_runs_again() {
    let mut jobs = Jobs::new(CHARGE);
    jobs.add("a b c d e f++ g");
    let id = |bytes| success(json!({ "id": "x".repeat(bytes) }));
    for (report, start, end) in [
        (success(json!({ "id": 7 })), "failed output_invalid", "string"),
        (success(json!("ch")), "failed output_invalid", "not a JSON object"),
        (id(300_000), "failed output_invalid", "pass a reference"),
        (id(MAX_OUTPUT_BYTES), "failed output_invalid", "pass a reference"),
        (failure("output_invalid"), "failed", ""),
        (id(2), "completed", ""),
        (id(200_000), "completed", ""),
    ] {
        let lease = jobs.start();
        let result = jobs.report(lease, report);
        assert!(result.starts_with(start) && result.contains(end), "{result}");
    }
    jobs.wait(86_400_000);
    assert_eq!(jobs.poll(10), []);
    assert_eq!(jobs.queue().counts.failed, 5);
    assert!(jobs.get("f++").incidents[0].error.message.contains("ctx.n != 2"));
    assert_eq!(jobs.get("a").tasks[0].output, Some(json!({ "id": 7 })));

    jobs.propose("f++ bump");
    let step = jobs.repair(json!({ "action": "retry", "filter": {} }));
    assert_eq!(step.failures.len(), 5);
    assert_eq!(jobs.get("f++").context["note"], "xx");
    let given = json!({ "action": "resolve", "filter": {}, "output": { "id": "manual" } });
    assert_eq!(jobs.repair(given).counts.changed, 5);
    assert_eq!(jobs.get("a").context["note"], "manual");
    // The history must not pass the operator's output off as that of the worker.
    let ended = json!(jobs.history("a").into_iter().flat_map(|it| it.tasks).next());
    assert_eq!(ended["outcome"], "resolved");
    assert_eq!(ended["attempts"][0]["error"]["code"], "output_invalid");
    assert_eq!(jobs.stored_keys(), 0);
}

#[test]
fn a_new_input_repeats_a_handler_that_has_succeeded_only_with_rerun() {
    let mut jobs = Jobs::new(&queue("output.n.type = 'int'"));
    jobs.add("a");
    let lease = jobs.start();
    jobs.report(lease, success(json!({})));
    let id = jobs.get("a").incidents[0].id;
    for (rerun, started) in [(false, ""), (true, "a")] {
        jobs.repair(json!({ "action": "retry", "ids": [id], "input": { "key": "a", "n": 0 }, "rerun": rerun }));
        assert_eq!(instances(&jobs.poll(9)), started);
    }
}

#[test]
fn a_task_that_cannot_be_created_is_failed_and_holds_up_only_its_key() {
    let mut jobs =
        Jobs::new(&format!("{CHARGE}\ntasks.work.key = 'ctx.key'\ntasks.work.ordered = true"));
    jobs.add("a- a2 b");
    assert_eq!(jobs.status("a-"), "A failed input_invalid");
    assert_eq!(instances(&jobs.poll(9)), "b");
    let incident = jobs.get("a-").incidents.remove(0);
    assert!(incident.error.message.contains("100 / (ctx.n + 1)"), "{incident:?}");
    let retry = json!({ "action": "retry", "ids": [incident.id], "input": { "share": 1 } });
    assert_eq!(jobs.repair(retry.clone()).counts.changed, 1);
    assert_eq!(instances(&jobs.poll(9)), "a-");
    assert_eq!(
        jobs.repair(retry).failures[0].1.message(),
        "the incident does not exist, or is over"
    );
}

#[test]
fn a_long_stack_trace_keeps_both_ends() {
    let mut jobs = Jobs::new(&queue(""));
    jobs.add("a");
    let lease = jobs.start();
    let stack = format!("top{}cause", "€".repeat(100_000));
    let error = json!({ "code": "", "message": "a\0b", "stack": stack });
    assert_eq!(jobs.report(lease, json!({ "action": "fail", "error": error })), "retrying");
    let error = jobs.get("a").tasks.remove(0).error.unwrap();
    assert_eq!([error.code, error.message], ["error", "a\u{fffd}b"]);
    let stack = error.stack.unwrap();
    assert!(stack.starts_with("top") && stack.ends_with("cause") && stack.len() <= MAX_STACK_BYTES);
}

#[test]
fn one_entry_reports_first_and_then_polls_unless_no_name_is_known() {
    let mut jobs = Jobs::new(&queue("concurrency.max = 1"));
    jobs.add("a b");
    let reports = json!([{ "lease": jobs.start(), "action": "complete" }]);
    let typo: api::Poll = read(json!({ "worker": "w", "tasks": ["wrok"], "reports": reports }));
    let reply = jobs.driver.apply(&jobs.command(typo));
    let expected = r#"task_not_found: unknown task "wrok"; did you mean "work"?"#;
    assert_eq!(jobs.driver.describe(&reply), expected);
    assert_eq!(jobs.status("a"), "A running");
    assert_eq!(
        instances(&jobs.poll_with(json!({ "tasks": ["later", "work"], "reports": reports }))),
        "b"
    );
}

#[test]
fn an_entry_stops_at_its_budget_but_always_makes_progress() {
    let mut jobs = Jobs::with_limits(&queue(""), Limits { task_budget: 1, ..Limits::default() });
    jobs.add("a b");
    let leases = [jobs.poll(2)[0].lease, jobs.poll(2)[0].lease];
    let reports = leases
        .map(|lease| api::Report::Complete { lease, output: None, append_failed: false })
        .into();
    let TaskReply::Polled { results, .. } = jobs.send(api::ReportTasks { reports }) else {
        panic!()
    };
    assert_eq!(results, [ReportStatus::Completed.into(), ReportStatus::Unprocessed.into()]);
    assert_eq!(jobs.complete(leases[1]), "completed");
}

#[test]
fn a_poll_ends_once_its_inputs_have_four_mebibytes() {
    let mut jobs = Jobs::new(&queue(""));
    for id in 0..72 {
        jobs.create(&id.to_string(), &json!({ "note": "x".repeat(60_000) }));
    }
    assert_eq!(jobs.poll(1_000).len(), 70);
}

#[test]
fn a_transaction_completes_a_task_entirely_or_not_at_all() {
    let mut jobs = Jobs::new(CHARGE);
    jobs.add("a");
    let lease = jobs.start();
    let good = jobs.command(api::CompleteTask {
        lease,
        output: Some(json!({ "id": "ch" })),
        append_failed: false,
    });
    let bad = jobs.command(api::CompleteTask { lease, output: None, append_failed: false });
    let before = jobs.queue();
    for steps in [[good.clone(), propose("m/b bump")], [propose("m/b bump create={}"), bad]] {
        let reply = summary(&jobs.driver.apply(&Command::Transact(steps.into())));
        assert!(reply.starts_with("step 1"), "{reply}");
        assert_eq!(jobs.queue(), before);
        assert_eq!(jobs.status("a"), "A running");
    }
    let reply = jobs.driver.apply(&Command::Transact(vec![good, propose("m/b bump create={}")]));
    assert_eq!(summary(&reply), "A -(done work)-> Done r2; A -bump-> A r2");
    assert_eq!(instances(&jobs.poll(9)), "b");
    assert!(Command::Transact(vec![jobs.command(api::Renew::default())]).check().is_err());
}
