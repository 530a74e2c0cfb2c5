//! The rules of `docs/reference/incidents.md`. Those that are particular to items are tested in
//! `invocations`.

use quorate_api::incident::IncidentFilter;
use quorate_machine::{Command, EventFilter, Hash, Limits, QueryError};
use quorate_replica::state_machine::StateMachine;
use serde_json::{Value, json};

use super::{Machines, creation};
use crate::store::snapshot::snapshot_bytes;
use crate::support::propose;

/// Each event of `A` leads to another kind of incident, whose cause the event `fix` removes. Only
/// an explicit input repairs an item, because its run is immutable.
const FAULTY: &str = r#"
    context.n = { type = "int", default = 0 }
    on.fix.assign.n = "1"
    on.end = "Ended"
    on.finish = { target = "Done", guard = "ctx.n > 0" }
    states.Done.type = "final"
    states.Ended = { type = "final", retain = "1h" }
    states.Task.invoke = { task = "work", input.n = "1 / ctx.n", onDone = "Done" }
    states.Child.invoke = { machine = "brief", input.n = "1 / ctx.n", onDone = "Done" }
    states.Timer.after.renew = { delay = "1s", target = "Done", assign.n = "1 / ctx.n" }
    states.Transition = { compensate = true, onDone = { target = "Done", assign.n = "1 / ctx.n" } }
    states.Deferring = { on.finish = "defer", after.1s = "A" }
    [states.A.on]
    task = "Task"
    child = "Child"
    timer = "Timer"
    transition = "Transition"
    message.send = { machine = "m", id = "id", event = "finish" }
    deferred_event = "Deferring"
"#;

const BRIEF: &str = "context.n.type = 'int'\nstates.A.always = 'B'\nstates.B.type = 'final'";

/// The kind, the name and the code of each incident of [`FAULTY`].
const KINDS: [(&str, &str, &str); 6] = [
    ("task", "work", "input_invalid"),
    ("child", "brief", "input_invalid"),
    ("timer", "renew", "transition_failed"),
    ("transition", "(compensated)", "transition_failed"),
    ("message", "finish", "guard_failed"),
    ("deferred_event", "finish", "guard_failed"),
];

fn faulty(limits: Limits) -> Machines {
    Machines::with_limits(&[("brief", BRIEF), ("m", FAULTY)], limits)
}

fn raise(machines: &mut Machines, id: &str, kind: &str) {
    machines.propose(&format!("m/{id} {kind} create={{}}"));
    if kind == "deferred_event" {
        machines.propose(&format!("m/{id} finish"));
    }
    machines.wait(1_000);
}

/// Has the instance `m/p` with one incident.
fn with_incident(kind: &str) -> Machines {
    let mut machines = faulty(Limits::default());
    raise(&mut machines, "p", kind);
    assert_eq!(machines.get("m/p").incidents.len(), 1, "{kind}");
    machines
}

/// Retries the only incident of `m/p`.
fn retry(machines: &mut Machines, kind: &str) -> String {
    let id = machines.get("m/p").incidents[0].id;
    let input = matches!(kind, "task" | "child").then(|| json!({ "n": 1 }));
    machines.repair("m", json!({ "action": "retry", "ids": [id], "input": input }))
}

/// The records about incidents in the feed of `m`.
fn feed(machines: &Machines) -> Vec<Value> {
    let filter = EventFilter { machine: Some("m".into()), ..EventFilter::default() };
    let events = machines.driver.registry.feed_tail(&filter, 100, |_| true).unwrap();
    actions(events.iter().map(|event| json!(event.record())))
}

fn actions(records: impl Iterator<Item = Value>) -> Vec<Value> {
    let incidents = records.filter(|record| record.get("incident").is_some());
    incidents.map(|it| json!([it["action"], it["work"], it["code"], it["actor"]])).collect()
}

#[test]
fn an_incident_stays_until_a_retry_does_its_work() {
    for (kind, name, code) in KINDS {
        let mut machines = with_incident(kind);
        machines.propose("m/p fix");
        assert_eq!(machines.driver.registry.wake_at_ms(), None, "{kind}");
        machines.restart();
        assert_eq!(machines.incidents("m"), format!("p {kind} {name}: {code}"));

        assert_eq!(retry(&mut machines, kind), "1 repaired", "{kind}");
        for task in machines.poll("m/work") {
            machines.report("m", &task, json!({ "action": "complete" }));
        }
        assert_eq!(machines.state("m/p"), "Done", "{kind}");
        assert_eq!(machines.driver.registry.blocked_counts(), [], "{kind}");
    }
}

#[test]
fn a_retry_that_fails_again_keeps_its_incident() {
    for (kind, _, code) in KINDS.into_iter().filter(|(kind, ..)| *kind != "task") {
        let mut machines = with_incident(kind);
        let mut expected = machines.get("m/p").incidents;
        machines.wait(5_000);
        assert_eq!(machines.retry("m"), format!("0 repaired, {code}"), "{kind}");
        expected[0].failures = 2;
        expected[0].failed_ms = machines.driver.now_ms();
        assert_eq!(machines.get("m/p").incidents, expected);
        assert_eq!(feed(&machines).len(), 1, "{kind}");
    }
}

#[test]
fn a_retried_task_that_fails_later_continues_its_incident() {
    let mut machines = Machines::start(&[("m", "states.A.invoke.task = 'work'")]);
    let [first, second] = ["offline", "declined"].map(|code| {
        machines.retry("m");
        assert_eq!(machines.incidents("m"), "");
        let task = machines.poll("m/work").remove(0);
        machines.fail("m", &task, code);
        machines.wait(1_000);
        machines.get("m/p").incidents.remove(0)
    });
    assert_eq!((second.id, second.created_ms), (first.id, first.created_ms));
    assert_eq!((second.failures, &*second.error.code), (2, "declined"));
}

#[test]
fn a_dry_run_gives_the_same_reply_and_changes_nothing() {
    for (kind, ..) in KINDS {
        for action in ["retry", "resolve", "discard"] {
            let mut machines = with_incident(kind);
            machines.propose("m/p fix");
            let state = |it: &Machines| {
                (it.get("m/p").incidents, it.history("m/p"), it.used_bytes(), feed(it))
            };
            let before = state(&machines);
            let preview =
                machines.repair("m", json!({ "action": action, "filter": {}, "dry_run": true }));
            assert_eq!(state(&machines), before, "{action} {kind}");
            assert_eq!(machines.repair("m", json!({ "action": action, "filter": {} })), preview);
        }
    }
}

#[test]
fn only_an_item_can_be_resolved() {
    for (kind, ..) in KINDS {
        let mut machines = with_incident(kind);
        let is_item = matches!(kind, "task" | "child");
        let expected = if is_item { "1 repaired" } else { "0 repaired, conflict" };
        let request = json!({ "action": "resolve", "filter": { "kind": kind } });
        assert_eq!(machines.repair("m", request), expected, "{kind}");
        assert_eq!(machines.state("m/p") == "Done", is_item, "{kind}");
    }
}

#[test]
fn discarded_work_is_never_done() {
    assert_eq!(with_incident("transition").discard("m"), "0 repaired, conflict");
    for kind in ["timer", "message", "deferred_event"] {
        let mut machines = with_incident(kind);
        machines.propose("m/p fix");
        assert_eq!(machines.discard("m"), "1 repaired", "{kind}");
        assert_eq!(feed(&machines)[1][0], "discarded");
        machines.upgrade("m", FAULTY);
        machines.wait(86_400_000);
        assert_ne!(machines.state("m/p"), "Done", "{kind}");
        assert_eq!(machines.incidents("m"), "");
    }
}

#[test]
fn without_fail_fast_a_discarded_item_counts_as_failed() {
    let chart = r#"
        states.A.invoke = { machine = "brief", forEach = 2, input.n = "1 / item", failFast = false, onDone = { guard = "event.failed == 1", target = "Done" } }
        states.Done.type = "final"
    "#;
    let mut machines = Machines::start(&[("brief", BRIEF), ("m", chart)]);
    assert_eq!(machines.discard("m"), "1 repaired");
    assert_eq!(machines.state("m/p"), "Done");
}

#[test]
fn the_feed_and_the_history_record_who_did_what() {
    for (kind, _, code) in KINDS {
        let mut machines = faulty(Limits::default());
        machines.driver.actor = Some("ann".into());
        raise(&mut machines, "p", kind);
        machines.propose("m/p fix");
        machines.driver.actor = Some("bob".into());
        retry(&mut machines, kind);
        let expected = [json!(["raised", kind, code, null]), json!(["retried", kind, code, "bob"])];
        assert_eq!(feed(&machines), expected);
        assert_eq!(actions(machines.history("m/p").iter().map(|it| json!(it))), expected);
    }
}

#[test]
fn an_incident_goes_when_its_work_is_cancelled() {
    for kind in ["task", "child", "timer", "transition"] {
        for is_deleted in [false, true] {
            let mut machines = with_incident(kind);
            if is_deleted {
                machines.delete("m/p");
            } else {
                machines.propose("m/p !A");
            }
            assert_eq!(machines.incidents("m"), "");
        }
    }
}

#[test]
fn the_incident_of_a_message_outlives_its_sender() {
    let mut machines = with_incident("message");
    machines.propose("m/p end");
    machines.wait(3_600_000);
    assert_eq!(machines.retry("m"), "0 repaired, instance_not_found");

    // The new instance receives the message, but has not sent it.
    machines.create("m/p", json!({ "n": 1 }));
    assert_eq!(machines.get("m/p").incidents, []);
    assert_eq!(machines.retry("m"), "1 repaired");
    assert_eq!(machines.state("m/p"), "Done");
}

#[test]
fn a_deferred_event_never_reaches_a_later_instance_with_the_same_id() {
    let mut machines = with_incident("deferred_event");
    machines.delete("m/p");
    machines.create("m/p", json!({ "n": 1 }));
    machines.retry("m");
    assert_eq!(machines.state("m/p"), "A");
}

#[test]
fn a_purge_erases_the_incidents_of_its_instance() {
    for (kind, name, code) in KINDS {
        let mut machines = with_incident(kind);
        let before = machines.used_bytes();
        raise(&mut machines, "q", kind);
        machines.driver.purge("m", "q");
        assert_eq!(machines.incidents("m"), format!("p {kind} {name}: {code}"));
        assert_eq!(feed(&machines).len(), 1, "{kind}");
        machines.wait(0);
        assert_eq!(machines.used_bytes(), before, "{kind}");
    }
}

#[test]
fn the_incidents_of_a_deleted_machine_go_with_it() {
    let mut machines = faulty(Limits { max_items_per_step: 1, ..Limits::default() });
    let empty = machines.used_bytes();
    KINDS.iter().for_each(|(kind, ..)| raise(&mut machines, kind, kind));
    KINDS.iter().for_each(|(kind, ..)| _ = machines.delete(&format!("m/{kind}")));
    assert!(machines.used_bytes() > empty, "incidents count towards the quota");
    assert_eq!(machines.apply(&Command::Drop { machine: "m".into(), force: true }), "dropped");
    assert_eq!(machines.driver.registry.blocked_counts(), []);
    machines.define("m", 1, FAULTY);
    assert_eq!(machines.used_bytes(), empty);
}

#[test]
fn a_list_has_the_most_frequent_cause_first_and_comes_in_pages() {
    let mut machines = faulty(Limits::default());
    for (id, kind) in [("a", "task"), ("b", "timer"), ("c", "timer")] {
        raise(&mut machines, id, kind);
    }
    let page =
        |cursor| machines.driver.registry.incidents("m", &IncidentFilter::default(), 2, cursor);
    let first = page(None).unwrap();
    let causes: Vec<_> = first.causes.iter().map(|it| (&*it.name, it.count)).collect();
    assert_eq!(causes, [("renew", 2), ("work", 1)]);
    assert_eq!((first.total, first.incidents.len()), (3, 2));
    let second = page(first.cursor.as_deref()).unwrap();
    assert_eq!((&*second.incidents[0].instance, second.cursor), ("c", None));
    assert_eq!(page(Some("x")), Err(QueryError::InvalidCursor));
}

#[test]
fn a_filter_selects_the_same_incidents_for_a_list_and_for_a_repair_in_steps() {
    for (filter, expected) in [
        (json!({}), &["task", "child", "timer", "transition", "message", "deferred_event"][..]),
        (json!({ "instance": "timer" }), &["timer"]),
        (json!({ "kind": "message" }), &["message"]),
        (json!({ "state": "Child" }), &["child"]),
        (json!({ "name": "finish" }), &["message", "deferred_event"]),
        (json!({ "code": "input_invalid" }), &["task", "child"]),
        (json!({ "code": "input_invalid", "kind": "timer" }), &[]),
    ] {
        let mut machines = faulty(Limits { max_tasks_per_step: 2, ..Limits::default() });
        for (kind, ..) in KINDS {
            raise(&mut machines, kind, kind);
            machines.propose(&format!("m/{kind} fix"));
        }
        let parsed = serde_json::from_value(filter.clone()).unwrap();
        let list = |it: &Machines| it.driver.registry.incidents("m", &parsed, 9, None).unwrap();
        assert_eq!(
            Vec::from_iter(list(&machines).incidents.into_iter().map(|it| it.instance)),
            expected
        );

        for action in ["retry", "resolve"] {
            let job = machines.driver.repair("m", json!({ "action": action, "filter": filter }));
            machines.driver.finish_job(job.id);
        }
        assert_eq!(list(&machines).incidents, []);
        assert_eq!(list(&machines).total, (KINDS.len() - expected.len()) as u64);
    }
}

#[test]
fn an_id_selects_an_incident_once_and_only_in_its_machine() {
    let mut machines = with_incident("timer");
    raise(&mut machines, "q", "timer");
    let id = machines.get("m/q").incidents[0].id;
    let request = json!({ "action": "discard", "ids": [u64::MAX, id, id] });
    assert_eq!(machines.repair("brief", request.clone()), "0 repaired, conflict, conflict");
    assert_eq!(machines.repair("m", request), "1 repaired, conflict");
    assert_eq!(machines.incidents("m"), "p timer renew: transition_failed");
}

#[test]
fn all_ancestors_show_an_incident_until_they_stop_waiting() {
    let invoking = |machine| {
        format!("states.A.invoke = {{ machine = '{machine}', id = 'id', onError = {{}} }}")
    };
    for (kind, ..) in KINDS {
        let mut machines = faulty(Limits::default());
        machines.define("parent", 1, &invoking("m"));
        machines.define("root", 1, &invoking("parent"));
        machines.apply(&creation("root/p"));
        machines.apply(&creation("root/other"));
        raise(&mut machines, "p", kind);
        let incident = machines.get("m/p").incidents.remove(0);
        assert_eq!(machines.get("root/p").incidents, std::slice::from_ref(&incident));
        assert_eq!(machines.get("root/other").incidents, []);

        machines.abandon("parent/p");
        assert_eq!(machines.get("root/p").incidents, []);
        assert_eq!(machines.get("parent/p").incidents, [incident]);
    }
}

#[test]
fn a_timer_keeps_its_incident_in_each_version_that_has_the_timer() {
    for (key, name, fired) in [("delay", "tick", 1), ("every", "tick", 1), ("every", "other", 0)] {
        let mut machines =
            timed(&format!("after.tick = {{ {key} = '1s', assign.fired = '1 / ctx.n' }}"));
        machines.wait(1_000);
        let corrected = format!(
            "after.1h = 'Late'\nafter.{name} = {{ {key} = '9s', assign.fired = 'ctx.fired + 1' }}"
        );
        machines.upgrade("m", &timed_chart(&corrected));
        assert_eq!(machines.retry("m"), format!("{fired} repaired"), "{key} {name}");
        assert_eq!(machines.field("m/p", "fired"), fired);
    }
}

/// Has the instance `m/p`, whose state `A` has these keys.
fn timed(keys: &str) -> Machines {
    Machines::start(&[("m", &timed_chart(keys))])
}

fn timed_chart(keys: &str) -> String {
    format!(
        r#"
        context.n = {{ type = "int", default = 0 }}
        context.fired = {{ type = "int", default = 0 }}
        on.fix.assign.n = "1"
        states.Late.type = "final"
        [states.A]
        {keys}
        "#
    )
}

#[test]
fn neither_a_task_nor_a_later_timer_overtakes_a_timeout_that_is_an_incident() {
    let chart = "context.n = { type = 'int', default = 0 }
        states.A.invoke = { task = 'pay', onDone = 'Paid' }
        states.A.after.2s = 'Paid'
        states.A.timeout = '1s'
        states.A.onTimeout = { target = 'Expired', assign.n = '1 / ctx.n' }
        states.Paid.type = 'final'
        states.Expired.type = 'final'";
    let mut machines = Machines::start(&[("m", chart)]);
    let task = machines.poll("m/pay").remove(0);
    machines.wait(2_000);
    machines.report("m", &task, json!({ "action": "complete" }));
    assert_eq!(machines.state("m/p"), "A");
    assert_eq!(machines.incidents("m").matches("transition_failed").count(), 3);
}

#[test]
fn an_instance_whose_timeout_is_an_incident_rejects_events_until_it_is_repaired() {
    let chart = |value: &str| {
        format!(
            "context.n = {{ type = 'int', default = 0 }}
            states.A.on.pay = 'Paid'
            states.A.timeout = '1s'
            states.A.onTimeout = {{ target = 'Expired', assign.n = '{value}' }}
            states.Paid.type = 'final'
            states.Expired.type = 'final'"
        )
    };
    let mut machines = Machines::start(&[("m", &chart("1 / ctx.n"))]);
    machines.wait(1_000);
    assert_eq!(machines.incidents("m"), "p timer timeout: transition_failed");
    let reply = machines.propose("m/p pay");
    assert!(reply.starts_with("conflict: the state has timed out"), "{reply}");
    assert_eq!(machines.discard("m"), "0 repaired, conflict");

    machines.upgrade("m", &chart("1"));
    assert_eq!(machines.retry("m"), "1 repaired");
    assert_eq!(machines.state("m/p"), "Expired");
}

#[test]
fn a_repeating_timer_that_fails_keeps_running_with_one_incident() {
    let mut machines =
        timed("after.tick = { every = '1s', assign.fired = 'ctx.fired + 1 / ctx.n' }");
    (0..3).for_each(|_| _ = machines.wait(1_000));
    machines.propose("m/p fix");
    machines.wait(1_000);
    assert_eq!(machines.field("m/p", "fired"), 1);
    assert_eq!(machines.incidents("m"), "p timer tick: transition_failed");
    assert_eq!(machines.get("m/p").incidents[0].failures, 3);

    // The retry does not shift the schedule.
    machines.wait(400);
    assert_eq!(machines.retry("m"), "1 repaired");
    machines.wait(599);
    assert_eq!(machines.field("m/p", "fired"), 2);
    machines.wait(1);
    assert_eq!(machines.field("m/p", "fired"), 3);
}

#[test]
fn a_failed_occurrence_is_retried_although_the_period_has_grown() {
    let mut machines = timed(
        "after.tick = { every = '1000 + ctx.n * 4000', assign.fired = 'ctx.fired + 1 / ctx.n' }",
    );
    machines.wait(1_000);
    machines.propose("m/p fix");
    assert_eq!(machines.retry("m"), "1 repaired");
    assert_eq!(machines.field("m/p", "fired"), 1);
    machines.wait(4_999);
    assert_eq!(machines.field("m/p", "fired"), 1);
    machines.wait(1);
    assert_eq!(machines.field("m/p", "fired"), 2);
}

#[test]
fn the_incident_of_a_purged_instance_cannot_be_retried() {
    for (kind, ..) in KINDS {
        let mut machines = with_incident(kind);
        machines.driver.purge("m", "p");
        assert_eq!(machines.retry("m"), "0 repaired", "{kind}");
    }
}

#[test]
fn the_guard_of_a_timer_is_an_incident_if_it_fails_but_not_if_it_is_false() {
    for (guard, expected) in [("ctx.n > 0", ""), ("1 / ctx.n > 0", "p timer 1s: transition_failed")]
    {
        let mut machines = timed(&format!("after.1s = {{ guard = '{guard}', target = 'Late' }}"));
        machines.wait(1_000);
        assert_eq!(machines.incidents("m"), expected);
    }
}

#[test]
fn a_rejected_message_is_no_incident_if_its_sender_handles_it() {
    for (handler, expected) in [
        ("'ignore'", ""),
        ("'Late'", ""),
        ("{ guard = 'ctx.n > 0', target = 'Late' }", "p message x: machine_not_found"),
        ("{ assign.n = '1 / ctx.n' }", "p message x: transition_failed"),
    ] {
        let mut machines = timed(&format!(
            "on.go.send = {{ machine = 'none', id = 'id', event = 'x' }}\non.'send.rejected' = {handler}"
        ));
        machines.propose("m/p go");
        assert_eq!(machines.incidents("m"), expected);
    }
}

#[test]
fn an_overdue_timeout_comes_before_a_repair() {
    let mut machines = timed(
        "timeout = '1s'\nonTimeout = 'Late'\n\
         invoke = { task = 'work', input.n = '1 / ctx.n', onDone.assign.fired = '1' }",
    );
    machines.driver.clock_offset_ms += 1_000;
    assert_eq!(machines.resolve("m", &json!({})), "0 repaired, conflict");
    assert_eq!(machines.field("m/p", "fired"), 0);
}

#[test]
fn the_stored_format_of_runs_jobs_and_blocked_work_is_pinned() {
    let mut machines = Machines::family("maxConcurrency = 1");
    machines.define("m", 1, FAULTY);
    KINDS.iter().for_each(|(kind, ..)| raise(&mut machines, kind, kind));
    machines.propose("m/deferring deferred_event create={}");
    machines.propose("m/deferring finish");
    machines.define("sender", 1, FAULTY);
    machines.driver.registry.suspend("m");
    // One message waits, and blocks the other.
    machines.propose("sender/s message create={}");
    machines.propose("sender/s message");
    machines.driver.apply(&propose("child/p.1.0 finish"));
    assert_eq!(
        Hash::of(&[&snapshot_bytes(&machines.driver.registry)]).to_string(),
        "b8f72c89be404e65ac5dc628687fe4ee8bdcd80238984fcba3aef3b39c463b3f",
        "the format has changed; see docs/internals/changing-formats.md"
    );
}

#[test]
fn a_filter_replaces_a_real_output_only_if_it_asks_for_transitions() {
    let mut machines = timed("invoke = { task = 'work', onDone.assign.n = '1 / ctx.n' }");
    let task = machines.poll("m/work").remove(0);
    machines.report("m", &task, json!({ "action": "complete" }));
    machines.propose("m/p fix");
    assert_eq!(machines.resolve("m", &json!({})), "0 repaired");
    let request = json!({ "action": "resolve", "filter": { "kind": "transition" } });
    assert_eq!(machines.repair("m", request), "1 repaired");
}

#[test]
fn an_id_does_not_select_an_incident_that_the_same_repair_raises() {
    let mut machines = timed(
        "invoke = { task = 'work', input.n = '1 / ctx.n', onDone = { target = 'A', reenter = true } }",
    );
    let request = json!({ "action": "resolve", "ids": [1, 2] });
    assert_eq!(machines.repair("m", request), "1 repaired, conflict");
    assert_eq!(machines.get("m/p").incidents[0].id, 2);
}
