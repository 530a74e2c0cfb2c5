//! Leaving a state that has a task, and waiting for that task in a `compensate` state.

use quorate_machine::{Command, Limits, Topic};
use serde_json::{Value, json};

use super::{Changes, Jobs, failure, instances, permanent, queue, success};
use crate::support::summary;

const SAGA: &str = r#"
    tasks.work.output.id = { type = "string", optional = true }
    states.A.invoke = { task = "work", undo = "refund" }
    states.A.on = { cancel = "Cancelling", hold = "Held" }
    states.Held.on.cancel = "Cancelling"
    states.Cancelling = { compensate = true, onDone = "Done" }
"#;

/// Leases the undo task, and returns the outcome in its input. It is `null` if there is no such task.
fn outcome_to_undo(jobs: &mut Jobs) -> Value {
    jobs.wait(0);
    let refunds = jobs.poll_with(json!({ "tasks": ["refund"], "max": 1 }));
    refunds.first().map_or(Value::Null, |refund| refund.input["outcome"].clone())
}

#[test]
fn the_refund_waits_for_the_charge_that_is_in_flight() {
    let mut jobs = Jobs::new(SAGA);
    jobs.add("a");
    let task = jobs.poll(1).remove(0);
    let changes = Changes::of(&mut jobs);
    jobs.propose("a cancel");
    assert!(changes.take().contains(&Topic::cancellations("m")));
    assert_eq!(jobs.driver.registry.cancelled_leases("m", "w"), Ok(vec![task.lease]));
    assert_eq!(jobs.driver.registry.cancelled_leases("m", "other"), Ok(vec![]));
    jobs.wait(20_000);
    assert_eq!(jobs.renew(task.lease, None), "cancelled 30000");
    jobs.wait(20_000);
    assert_eq!(jobs.status("a"), "Cancelling cancelling");

    assert_eq!(jobs.report(task.lease, success(json!({ "id": "ch" }))), "cancelled");
    assert_eq!(outcome_to_undo(&mut jobs), "completed");
    let late = json!(jobs.history("a").last());
    assert_eq!(late["event"], "(done work)");
    assert_eq!(late["code"], "conflict");
    assert_eq!(late["tasks"][0]["attempts"][0]["outcome"], "completed");
}

#[test]
fn the_outcome_says_what_is_known_about_all_attempts() {
    for (steps, expected) in [
        ("start cancel release", "unknown"),
        ("start refuse cancel", "failed"),
        ("start fail cancel", "unknown"),
        ("start cancel fail", "unknown"),
        ("start cancel refuse", "unknown"),
        ("start fail wait start refuse cancel", "unknown"),
        ("start release start refuse cancel", "unknown"),
        ("start cancel wait", "unknown"),
        ("start wait wait start fail cancel", "unknown"),
        ("start interrupt start fail cancel", "unknown"),
        ("start incompatibility cancel", "completed"),
        ("start hold fail wait cancel", "unknown"),
    ] {
        let mut jobs = Jobs::new(SAGA);
        jobs.add("a");
        let mut lease = None;
        for step in steps.split(' ') {
            match step {
                "start" => lease = Some(jobs.start()),
                "wait" => _ = jobs.wait(30_000),
                "fail" => _ = jobs.report(lease.unwrap(), failure("flaky")),
                "refuse" => _ = jobs.report(lease.unwrap(), permanent("declined")),
                "interrupt" => {
                    let mut report = failure("outcome_unknown");
                    report["delay_ms"] = 0.into();
                    jobs.report(lease.unwrap(), report);
                }
                "release" => _ = jobs.report(lease.unwrap(), json!({ "action": "release" })),
                "incompatibility" => _ = jobs.report(lease.unwrap(), success(json!({ "id": 1 }))),
                event => _ = jobs.propose(&format!("a {event}")),
            }
        }
        assert_eq!(outcome_to_undo(&mut jobs), expected, "{steps}");
    }
}

#[test]
fn a_cancelled_task_keeps_its_place_until_its_worker_confirms() {
    for settings in ["ordered = true", "concurrency.max = 1", "concurrency.perKey = 1"] {
        let mut jobs = Jobs::new(&queue(settings));
        jobs.add("a1 a2 a3");
        let lease = jobs.start();
        jobs.propose("a1 cancel");
        assert_eq!(jobs.poll(9), [], "{settings}");
        assert_eq!(jobs.complete(lease), "cancelled");
        assert_eq!(jobs.status("a1"), "Cancelled");
        assert_eq!(instances(&jobs.poll(9)), "a2");
        jobs.delete("a2");
        jobs.wait(29_999);
        assert_eq!(jobs.poll(9), [], "{settings}");
        jobs.wait(1);
        assert_eq!(instances(&jobs.poll(9)), "a3");
    }
}

#[test]
fn an_overdue_timer_comes_before_an_outcome_and_before_a_start() {
    let mut jobs = Jobs::new(&format!("states.A.after.5s = 'Cancelled'\n{}", queue("")));
    jobs.add("a1 a2");
    let lease = jobs.start();
    jobs.driver.clock_offset_ms += 5_000;
    jobs.add("a3");
    assert_eq!(instances(&jobs.poll(9)), "a3");
    assert_eq!(jobs.complete(lease), "cancelled");
    assert_eq!([jobs.status("a1"), jobs.status("a2")], ["Cancelled"; 2]);
}

#[test]
fn the_end_of_a_compensation_is_an_incident_if_no_guard_holds() {
    let mut jobs = Jobs::new(
        r#"
        states.A = { invoke.task = "work", on.cancel = "Cancelling" }
        states.Cancelling = { compensate = true, onDone = { target = "A", guard = "ctx.n < 0" } }
        "#,
    );
    jobs.add("a");
    jobs.propose("a cancel");
    assert_eq!(jobs.get("a").incidents[0].name, "(compensated)");
}

#[test]
fn a_loop_through_a_compensate_state_is_slowed_down() {
    let mut jobs =
        Jobs::new("states.A = { compensate = true, onDone = 'B' }\nstates.B.after.0ms = 'A'");
    jobs.add("a");
    assert_eq!(jobs.wait(999), 0);
    assert!((100..=101).contains(&jobs.get("a").revision));
    assert_eq!(jobs.wait(1), 1);
    assert!((199..=201).contains(&jobs.get("a").revision));
}

#[test]
fn a_new_instance_has_nothing_to_do_with_the_tasks_of_a_deleted_one() {
    let mut jobs = Jobs::new(SAGA);
    jobs.add("a");
    let old = jobs.poll(1).remove(0);
    jobs.delete("a");
    jobs.add("a");
    assert_ne!(jobs.poll(1)[0].id, old.id);
    jobs.propose("a cancel");
    assert_eq!(jobs.complete(old.lease), "cancelled");
    assert_eq!(jobs.status("a"), "Cancelling cancelling");
    assert_eq!(jobs.history("a").len(), 2);
}

#[test]
fn a_deleted_machine_leaves_nothing_behind() {
    let chart = queue("rate = { max = 2, per = '1h' }");
    let mut jobs = Jobs::with_limits(&chart, Limits { max_tasks_per_step: 1, ..Limits::default() });
    jobs.add("a b");
    let lease = jobs.poll(2)[0].lease;
    jobs.delete("a");
    jobs.delete("b");
    assert_eq!(
        summary(&jobs.driver.apply(&Command::Drop { machine: "m".into(), force: true })),
        "dropped"
    );
    jobs.define(&chart);
    assert_eq!(jobs.complete(lease), "lease_lost");
    jobs.wait(0);
    assert_eq!(jobs.stored_keys(), 0);
    jobs.add("a b");
    assert_eq!(jobs.drain(2), "a b");
}

/// Found by the simulator, whose model expected the first entry to end both leases.
#[test]
fn an_overdue_lease_that_is_cancelled_during_the_expiries_ends_in_the_next_entry() {
    let chart = r#"
        states.A.invoke.task = "work"
        states.A.on.again = { target = "A", reenter = true }
        states.A.after.1s = "Done"
    "#;
    let limits = Limits { max_instances_per_timer_step: 1, ..Limits::default() };
    let mut jobs = Jobs::with_limits(chart, limits);
    jobs.add("a");
    jobs.start();
    // This instance gets the earlier timer, and so uses up the step.
    jobs.add("b");
    jobs.propose("a again");
    jobs.poll(2);
    assert_eq!(jobs.status("a"), "A running cancelling");
    assert_eq!(jobs.wait(30_000), 2);
    assert_eq!(jobs.status("a"), "Done");
}
