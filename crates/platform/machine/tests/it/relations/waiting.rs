//! Work that is blocked by a transient error, and fair scheduling between machines (ADR 19).

use quorate_machine::{Command, Limits};
use quorate_replica::state_machine::StateMachine;
use serde_json::json;

use super::{Machines, creation};
use crate::support::propose;

const ROOM: &str = r#"
    context.notes = { type = "int", default = 0 }
    on.note.assign.notes = "ctx.notes + 1"
    states.A.on = { enter = "Inside", close = "Closed", finish = "Done" }
    states.Closed.on = { enter = "defer", open = "A" }
    states.Inside.on.leave = "A"
    states.Done.type = "final"
"#;

const GUEST: &str = r#"states.A.on.note.send = { machine = "room", id = "'r'", event = "note" }"#;

/// The instance `h` creates `room/h1` only when `room/h0` has ended. Until then, its messages for
/// `room/h1` wait.
const HOST: &str = r#"
    states.A.invoke = { machine = "room", forEach = 2, id = "id + string(index)", maxConcurrency = 1 }
    [states.A.on]
    enter.send = { machine = "room", id = "id + '1'", event = "enter" }
    leave.send = { machine = "room", id = "id + '1'", event = "leave" }
    note.send = { machine = "room", id = "id + '1'", event = "note" }
    finish_first.send = { machine = "room", id = "id + '0'", event = "finish" }
    note_first.send = { machine = "room", id = "id + '0'", event = "note" }
"#;

/// Has `guest/g` and `room/r`.
fn with_guest(limits: Limits) -> Machines {
    let mut machines = Machines::with_limits(&[("room", ROOM), ("guest", GUEST)], limits);
    machines.create("room/r", json!({}));
    machines.create("guest/g", json!({}));
    machines
}

/// Has `host/h` and its first child.
fn with_host(limits: Limits) -> Machines {
    let mut machines = Machines::with_limits(&[("room", ROOM), ("host", HOST)], limits);
    machines.create("host/h", json!({}));
    machines
}

#[test]
fn waiting_work_rests_while_nothing_changes() {
    let mut machines = with_host(Limits::default());
    machines.propose("host/h enter");
    machines.retry_waiting();
    assert_eq!(machines.waiting("host"), "h message enter: invocation");
    assert_eq!(machines.get("host/h").waiting.len(), 1);
    let entries_in_an_hour: u64 = (0..60).map(|_| machines.wait(60_000)).sum();
    assert_eq!(entries_in_an_hour, 5);

    machines.restart();
    machines.propose("room/h0 finish");
    machines.retry_waiting();
    assert_eq!(machines.state("room/h1"), "Inside");
    assert_eq!(machines.driver.registry.blocked_counts(), []);
}

#[test]
fn a_waiting_message_blocks_only_later_ones_between_the_same_instances() {
    for background_budget in [1, 200_000] {
        let mut machines = with_host(Limits { background_budget, ..Limits::default() });
        for event in ["enter", "note", "leave", "enter", "note_first"] {
            machines.propose(&format!("host/h {event}"));
        }
        assert_eq!(machines.get("host/h").waiting[0].held, 3);
        assert_eq!(machines.events("room/h0"), "note");

        // The last message is sent once the receiver exists, and before the first is tried again.
        machines.propose("host/h finish_first");
        machines.propose("host/h leave");
        machines.retry_waiting();
        assert_eq!(machines.events("room/h1"), "enter note leave enter leave");
    }
}

#[test]
fn a_message_that_becomes_an_incident_blocks_nothing() {
    let mut machines = with_host(Limits::default());
    machines.propose("host/h leave");
    machines.propose("host/h note");
    machines.propose("room/h0 finish");
    machines.retry_waiting();
    assert_eq!(machines.incidents("host"), "h message leave: no_transition");
    assert_eq!(machines.events("room/h1"), "leave:no_transition note");

    // A retry that meets a transient error needs no further retry.
    machines.driver.registry.suspend("room");
    assert_eq!(machines.retry("host"), "1 repaired");
    assert_eq!(machines.waiting("host"), "h message leave: suspended");
}

/// Regression test: the orders were paid, and their shipments never existed.
#[test]
fn a_message_waits_for_room_to_create_its_receiver_even_if_its_sender_is_gone() {
    let order = r#"
        states.A.invoke.task = "charge"
        states.A.invoke.onDone = { target = "Paid", send = { machine = "room", id = "id", event = "note", create = true } }
        states.Paid = { type = "final", retain = "1h" }
    "#;
    for is_watermark in [false, true] {
        let set_full = |machines: &mut Machines, is_reached| {
            if is_watermark {
                machines.apply(&Command::Watermark { is_reached });
            } else {
                machines.driver.set_quota(if is_reached { 1 } else { u64::MAX });
            }
        };
        let mut machines = Machines::new(&[("room", ROOM), ("order", order)]);
        (0..20).for_each(|id| _ = machines.apply(&creation(&format!("order/{id}"))));
        set_full(&mut machines, true);
        for task in machines.poll("order/charge") {
            machines.report("order", &task, json!({ "action": "complete" }));
        }
        machines.wait(3_600_000);
        assert_eq!(
            machines.apply(&Command::Drop { machine: "order".into(), force: true }),
            "dropped"
        );
        assert_eq!(machines.waiting("order").matches("message note: quota").count(), 20);
        assert_eq!(machines.count("room"), 0);

        set_full(&mut machines, false);
        machines.retry_waiting();
        assert_eq!(machines.count("room"), 20);
    }
}

#[test]
fn a_message_does_not_wait_for_the_room_that_only_its_delivery_frees() {
    let sender =
        "states.A.on.go.send = { machine = 'room', id = 'id', event = 'note', create = true }";
    let mut machines = Machines::new(&[("room", ROOM), ("m", sender)]);
    (0..10).for_each(|_| _ = machines.driver.apply(&propose("m/p go create={}")));
    machines.driver.set_quota(machines.used_bytes() - 100);
    machines.wait(0);
    assert_eq!(machines.count("room"), 1);
}

#[test]
fn work_that_waits_for_the_quota_goes_on_when_records_expire() {
    let chart = r#"
        streams.log = { items = "string", retention.maxAge = "3550s" }
        states.A.on.go.send = { machine = "room", id = "'r'", event = "note", create = true }
    "#;
    let mut machines = Machines::start(&[("room", ROOM), ("m", chart)]);
    machines.driver.set_quota(machines.used_bytes() + 5_000);
    let body = serde_json::from_value(json!({ "items": ["x".repeat(10_000)] })).unwrap();
    machines.apply(&Command::append("m".into(), "p".into(), "log".into(), body).unwrap());
    machines.propose("m/p go");
    (0..59).for_each(|_| _ = machines.wait(60_000));
    assert_eq!(machines.waiting("m"), "p message note: quota");

    // No command follows, and the rest between two rounds of retries has not ended.
    machines.wait(30_000);
    assert_eq!(machines.waiting("m"), "");
    assert_eq!(machines.field("room/r", "notes"), 1);
}

#[test]
fn above_the_quota_a_repeating_timer_does_not_starve_a_message() {
    let room = format!("{ROOM}after.tick = {{ every = '1s', assign.notes = 'ctx.notes' }}");
    let mut machines = Machines::new(&[("room", &room), ("guest", GUEST)]);
    machines.create("room/r", json!({}));
    machines.create("guest/g", json!({}));
    machines.driver.set_quota(1);
    (0..10).for_each(|_| _ = machines.wait(60_000));
    machines.propose("guest/g note");
    machines.wait(60_000);
    assert_eq!(machines.field("room/r", "notes"), 1);
}

#[test]
#[ignore = "needs a long run"]
fn above_the_quota_a_loop_takes_one_step_a_minute_whatever_drives_it() {
    let send = "send = { machine = 'm', id = 'id', event = 'go' }";
    let again = "{ target = 'B', reenter = true }";
    for (first, rest) in [
        (format!("{{ {send} }}"), String::new()),
        ("'B'".to_owned(), format!("states.B.after.20ms = {{ target = 'A', {send} }}")),
        ("'B'".to_owned(), format!("states.B.invoke = {{ machine = 'brief', onDone = {again} }}")),
        ("'B'".to_owned(), format!("states.B.invoke = {{ machine = 'none', onError = {again} }}")),
        (
            "'B'".to_owned(),
            format!("states.B.invoke = {{ machine = 'brief', forEach = 0, onDone = {again} }}"),
        ),
        (format!("{{ target = 'B', {send} }}"), format!("states.B.on.'send.rejected'.{send}")),
    ] {
        let chart = format!("states.A.on.go = {first}\n{rest}");
        let brief = "states.A.always = 'B'\nstates.B.type = 'final'";
        let mut machines = Machines::start(&[("brief", brief), ("m", &chart)]);
        machines.driver.set_quota(1);
        machines.propose("m/p go");
        (0..600).for_each(|_| _ = machines.wait(1_000));
        let revision = machines.get("m/p").revision;
        assert!((8..=25).contains(&revision), "{revision} revisions in ten minutes of {chart}");
        assert_eq!(machines.incidents("m"), "");
    }
}

#[test]
#[ignore = "needs a long run"]
fn a_backlog_of_waiting_work_does_not_delay_that_of_another_machine() {
    let mut machines = with_host(Limits { max_retries_per_step: 10, ..Limits::default() });
    machines.define("crowd", 1, HOST);
    for id in 0..1_000 {
        machines.driver.apply(&propose(&format!("crowd/{id}- enter create={{}}")));
    }
    machines.propose("host/h enter");
    let expected = json!([
        { "machine": "crowd", "incidents": 0, "waiting": 1_000 },
        { "machine": "host", "incidents": 0, "waiting": 1 },
    ]);
    assert_eq!(json!(machines.driver.registry.blocked_counts()), expected);

    machines.propose("room/h0 finish");
    let entries = machines.wait(Limits::default().retry_pause_ms);
    assert!(entries <= 3, "{entries}");
    assert_eq!(machines.state("room/h1"), "Inside");
}

#[test]
fn every_machine_gets_its_turn_however_small_the_budget() {
    let wide = "states.A.invoke = { task = 'work', forEach = 50000, input.n = 'item' }";
    let mut machines = with_guest(Limits { background_budget: 1, ..Limits::default() });
    for name in ["a", "m", "z"] {
        machines.define(name, 1, wide);
        machines.driver.apply(&creation(&format!("{name}/p")));
    }
    machines.driver.apply(&propose("guest/g note"));
    (0..4).for_each(|_| machines.driver.wake());
    assert_eq!(machines.events("room/r"), "note");
    for name in ["a", "m", "z"] {
        assert_eq!(machines.get(&format!("{name}/p")).invocations[0].running, 2);
    }
}

#[test]
fn a_large_invocation_does_not_delay_the_timers_and_messages_of_its_own_machine() {
    let chart = r#"
        states.A.invoke = { task = "work", forEach = 50000, input.n = "item" }
        states.A.after.1s.send = { machine = "room", id = "'r'", event = "note" }
    "#;
    let mut machines = with_guest(Limits { background_budget: 1, ..Limits::default() });
    machines.define("m", 1, chart);
    machines.driver.apply(&creation("m/p"));
    machines.driver.clock_offset_ms += 1_000;
    (0..3).for_each(|_| machines.driver.wake());
    assert_eq!(machines.events("room/r"), "note");
}

#[test]
fn messages_that_breed_stop_at_twice_the_quota() {
    let chart = r#"
        states.A.on.go.target = "B"
        states.A.on.go.send = [
            { machine = "m", id = "id + 'a'", event = "go", create = true },
            { machine = "m", id = "id + 'b'", event = "go", create = true },
        ]
        states.B = { type = "final", retain = "1ms" }
    "#;
    let mut machines = Machines::new(&[("m", chart)]);
    let quota = machines.used_bytes() + 5_000;
    machines.driver.set_quota(quota);
    machines.propose("m/p go create={}");
    (0..10).for_each(|_| machines.retry_waiting());
    let transitions = machines.driver.registry.activity().transitions;
    machines.retry_waiting();
    assert_eq!(machines.driver.registry.activity().transitions, transitions);
    assert!(machines.used_bytes() >= 2 * quota);
}

#[test]
fn a_released_event_is_due_but_not_overdue() {
    let mut machines = with_guest(Limits::default());
    machines.propose("room/r close");
    machines.propose("room/r enter");
    machines.driver.apply(&propose("room/r open"));
    assert_eq!(machines.driver.registry.wake_at_ms(), Some(machines.driver.now_ms()));
}
