//! Operators, migrations, restores and the quota.

use quorate_api::task::TaskStatus;
use quorate_machine::task::Operation;
use quorate_machine::{Limits, QueryError, Reply};
use serde_json::json;

use super::{Jobs, failure, instances, permanent, queue, read, success};
use crate::support::summary;

#[test]
fn a_paused_queue_starts_nothing_but_lets_attempts_finish() {
    let mut jobs = Jobs::new(&queue(""));
    jobs.add("a b");
    let lease = jobs.start();
    jobs.update(json!({ "paused": true }));
    jobs.define(&queue("lease = '9s'"));
    assert_eq!(jobs.poll(1), []);
    assert_eq!(jobs.complete(lease), "completed");
    jobs.update(json!({ "paused": false }));
    assert_eq!(jobs.drain(1), "b");
}

#[test]
fn invalid_overrides_are_refused() {
    let mut jobs = Jobs::new(&queue(""));
    for (overrides, expected) in [
        (json!({ "concurrency": { "max": 0 } }), "concurrency.max: must be 1 to 1000000, found 0"),
        (json!({ "rate": { "per_ms": 5 } }), "rate: must have `max` or `per_key`"),
    ] {
        let update =
            jobs.command(Operation::update("work", read(json!({ "overrides": overrides }))));
        assert_eq!(update.check().unwrap_err().to_string(), expected);
        assert!(summary(&jobs.driver.apply(&update)).starts_with("payload_invalid"));
    }
}

#[test]
fn a_bulk_retry_ends_although_the_tasks_keep_failing() {
    let limits = Limits { max_tasks_per_step: 2, ..Limits::default() };
    let mut jobs = Jobs::with_limits(&queue(""), limits);
    jobs.add("a b c d e");
    let lease = jobs.start();
    jobs.report(lease, permanent("other"));
    let fail_all = |jobs: &mut Jobs| {
        for task in jobs.poll(9) {
            assert_eq!(task.attempt, 1);
            jobs.report(task.lease, permanent("down"));
        }
    };
    fail_all(&mut jobs);
    let id = jobs.repair(json!({ "action": "retry", "filter": { "code": "down" } })).id;
    for expected in [(3, true), (4, false)] {
        fail_all(&mut jobs);
        jobs.driver.wake();
        let job = jobs.driver.registry.bulk_job(id).unwrap();
        assert_eq!((job.counts.changed, job.is_running()), expected);
    }
}

#[test]
fn a_list_starts_with_what_needs_attention() {
    let mut jobs = Jobs::new(&queue(""));
    jobs.add("a b c d e f");
    let tasks = jobs.poll(4);
    jobs.report(tasks[0].lease, failure("flaky"));
    jobs.propose("c cancel");
    jobs.report(tasks[3].lease, permanent("broken"));
    let list = |status, limit, cursor: Option<&str>| {
        jobs.driver.registry.list_tasks("m", None, status, limit, cursor)
    };
    let mut cursor = None;
    for expected in ["d", "c", "b", "a", "e", "f"] {
        let page = list(None, 1, cursor.as_deref()).unwrap();
        assert_eq!(page.tasks[0].instance, expected);
        cursor = page.cursor;
    }
    assert_eq!(cursor, None);
    assert_eq!(list(Some(TaskStatus::Ready), 9, None).unwrap().tasks.len(), 2);
    assert_eq!(list(None, 1, Some("7")), Err(QueryError::InvalidCursor));
    let counts = json!({ "scheduled": 1, "ready": 2, "running": 1, "failed": 1, "cancelling": 1 });
    assert_eq!(json!(jobs.queue().states), json!({ "A": counts }));
    assert_eq!(jobs.queue().oldest_ready_ms, Some(jobs.driver.now_ms()));
}

#[test]
fn forcing_a_state_starts_its_task_and_says_so() {
    let mut jobs = Jobs::new(&queue(""));
    jobs.add("a");
    jobs.start();
    let Reply::Committed(forced) = jobs.driver.reply("propose m/a !A") else { panic!() };
    assert_eq!(forced.started_tasks, ["work"]);
    assert_eq!(jobs.status("a"), "A ready cancelling");
}

#[test]
fn a_migration_keeps_a_task_that_the_new_state_invokes_too() {
    let mut jobs = Jobs::new("states.A.invoke.task = 'work'");
    jobs.add("ended kept moved+");
    let tasks = jobs.poll(3);
    jobs.complete(tasks[0].lease);
    jobs.define(
        r#"
        migrate = { from = 1, states.A = "B" }
        states.A.on.go = "B"
        states.B.invoke = { task = "work", onDone = "Done" }
        states.B.always = { guard = "ctx.n > 0", target = "C" }
        states.C.invoke.task = "other"
        "#,
    );
    let items = jobs.migrate().groups.pop().unwrap().items;
    assert_eq!([items.cancelled, items.started], [1, 1]);
    // Its task has ended too early for the new `onDone`, so only a restart lets it proceed.
    assert_eq!(jobs.status("ended"), "B ready");
    assert_eq!(jobs.status("moved+"), "C ready cancelling");
    assert_eq!(jobs.queue().states["A"].running, 1);
    assert_eq!(jobs.complete(tasks[1].lease), "completed");
    assert_eq!(jobs.status("kept"), "Done");
}

#[test]
fn old_instances_keep_a_task_that_a_new_version_changes_or_drops() {
    let mut jobs = Jobs::new(&queue(""));
    jobs.add("a b");
    jobs.define(&queue("output.id = { type = 'string' }"));
    jobs.define("states.A.on.go = 'Done'");
    let lease = jobs.start();
    assert_eq!(jobs.complete(lease), "completed");
    jobs.delete("a");
    jobs.migrate();
    assert_eq!(jobs.status("b"), "A");
    assert_eq!(jobs.driver.registry.task_queues("m"), Ok(vec![]));
    assert_eq!(jobs.poll(1), []);
}

#[test]
fn a_pause_of_a_machine_covers_the_tasks_of_later_versions() {
    let mut jobs = Jobs::new("states.A.invoke = { task = 'old', onDone = 'Done' }");
    jobs.send(Operation::Pause(true));
    jobs.define(&queue(""));
    jobs.add("a");
    assert_eq!(jobs.drain(1), "");
    jobs.update(json!({ "paused": false }));
    assert_eq!(jobs.drain(1), "a");
    assert!(jobs.queue().machine_paused);

    jobs.send(Operation::Pause(false));
    jobs.define("states.A.invoke = { task = 'new', onDone = 'Done' }");
    jobs.add("b");
    assert_eq!(instances(&jobs.poll_with(json!({ "tasks": ["new"] }))), "b");
}

#[test]
fn a_paused_cluster_starts_no_task_and_ends_no_lease() {
    let mut jobs = Jobs::new(&queue(""));
    jobs.add("a b");
    let lease = jobs.start();
    jobs.driver.apply(&quorate_machine::Command::PauseCluster);
    jobs.wait(60_000);
    // An operator can hold back a queue whose tasks must not be repeated.
    jobs.update(json!({ "paused": true }));
    assert_eq!([jobs.status("a"), jobs.status("b")], ["A running", "A ready"]);

    jobs.driver.apply(&quorate_machine::Command::ResumeCluster);
    assert_eq!(jobs.complete(lease), "completed");
    assert_eq!(jobs.poll(9), []);
    jobs.update(json!({ "paused": false }));
    assert_eq!(instances(&jobs.poll(9)), "b");
}

#[test]
fn leases_and_rates_keep_their_lengths_when_time_is_set_back() {
    let mut jobs = Jobs::new(&queue("rate = { max = 1, per = '1m' }"));
    jobs.add("a");
    jobs.start();
    jobs.driver.clock_offset_ms = 5_000;
    jobs.update(json!({ "paused": false }));
    assert_eq!(jobs.get("a").tasks[0].lease_expires_ms, Some(35_000));
    jobs.wait(30_000);
    jobs.wait(29_999);
    assert_eq!(jobs.status("a"), "A ready lease_expired");
    assert_eq!(jobs.drain(1), "");
    jobs.wait(1);
    assert_eq!(jobs.drain(1), "a");
}

#[test]
fn a_backlog_that_has_filled_the_quota_can_be_worked_off() {
    let mut jobs = Jobs::new(
        r#"
        states.A.invoke = { task = "work", onDone = "B" }
        states.B.invoke = { task = "work", onDone = "Done" }
        "#,
    );
    jobs.driver.set_quota(100_000);
    let context = json!({ "note": "x".repeat(1_000) });
    let is_created = |id: &u64| jobs.create(&id.to_string(), &context).starts_with("created");
    let backlog = (0..).take_while(is_created).last().unwrap() + 1;
    jobs.drain(10);
    assert!(jobs.driver.registry.storage_usage().used_bytes > 120_000);
    assert_eq!(jobs.driver.registry.count("m").unwrap().states["Done"], backlog);
}

#[test]
fn a_loop_of_tasks_slows_down_beyond_the_quota() {
    let mut jobs = Jobs::new(
        r#"
        states.A.invoke = { task = "work", onDone = "B", onError = "B" }
        states.B.invoke = { task = "work", onDone = "A", onError = "A" }
        "#,
    );
    jobs.driver.set_quota(20_000);
    jobs.add("a");
    while let [task] = &jobs.poll(1)[..] {
        jobs.complete(task.lease);
        assert!(jobs.driver.registry.storage_usage().used_bytes < 25_000);
    }
    for report in [success(json!({})), permanent("broken")] {
        jobs.wait(59_999);
        assert!(jobs.status("a").ends_with("scheduled"));
        jobs.wait(1);
        let lease = jobs.start();
        jobs.report(lease, report);
    }
    assert!(jobs.status("a").ends_with("scheduled"));
}

#[test]
fn a_loop_through_a_timer_and_a_compensation_slows_down_beyond_the_quota() {
    let mut jobs =
        Jobs::new("states.A.after.1ms = 'B'\nstates.B = { compensate = true, onDone = 'A' }");
    jobs.add("a");
    jobs.driver.set_quota(100);
    for _ in 0..100 {
        jobs.wait(1);
    }
    let revision = jobs.get("a").revision;
    assert!(revision < 10, "{revision}");
    jobs.wait(60_000);
    assert_eq!(jobs.get("a").revision, revision + 1);
}

#[test]
fn earlier_revisions_do_not_make_an_instance_a_loop() {
    let mut jobs = Jobs::new(
        r#"
        states.A.on.touch.assign.n = "ctx.n + 1"
        states.A.invoke = { task = "work", onDone = "B" }
        states.B.invoke = { task = "work", onDone = "Done" }
        "#,
    );
    jobs.add("a");
    for _ in 0..10 {
        jobs.propose("a touch");
    }
    jobs.driver.set_quota(100);
    assert_eq!(jobs.drain(1), "a a");
}

#[test]
fn the_stored_format_is_pinned() {
    let chart = queue("rate = { perKey = 5, per = '1s' }");
    let mut jobs = Jobs::new(&format!(
        "states.A.on.hold = 'B'\nstates.B.on.go = 'C'\nstates.C = {{ compensate = true, onDone = 'Done' }}\n{chart}"
    ));
    jobs.add("a b c d e f g-");
    let tasks = jobs.poll(5);
    jobs.report(tasks[0].lease, failure("flaky"));
    jobs.report(tasks[1].lease, permanent("broken"));
    jobs.complete(tasks[2].lease);
    jobs.renew(tasks[3].lease, Some(json!(1)));
    jobs.propose("e hold");
    jobs.propose("f hold");
    assert_eq!(
        quorate_machine::Hash::of(&[&jobs.snapshot()]).to_string(),
        "ee546675186cbf1a968b07f52e4be87c2cc775f5471649c77b0c30ad6286a9ea",
        "the format has changed; see docs/internals/changing-formats.md"
    );
}
