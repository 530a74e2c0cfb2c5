use quorate_machine::{Command, Limits};
use serde_json::json;

use super::Machines;
use crate::support::propose;

const ORDER: &str = r#"
    context.paid = { type = "list", items = "int", default = [] }
    events.pay.payload.n.type = "int"
    states.A.on = { pay = "defer", confirm = "Open", drop = "Dropped" }
    states.Open.on.pay = { guard = "event.n > 0", assign.paid = "ctx.paid + [event.n]", roles = ["bank"] }
    states.Dropped.type = "final"
"#;

fn order(limits: Limits) -> Machines {
    let mut machines = Machines::with_limits(&[("order", ORDER)], limits);
    machines.create("order/o", json!({}));
    machines
}

#[test]
fn deferred_events_are_offered_in_order_before_later_ones() {
    let mut machines = order(Limits::default());
    machines.driver.actor = Some("ann".into());
    assert_eq!(machines.propose(r#"order/o pay data={"n":1}"#), "A defers pay r1");
    machines.propose(r#"order/o pay data={"n":2}"#);
    assert_eq!(machines.get("order/o").deferred.len(), 2);

    machines.driver.actor = None;
    machines.driver.apply(&propose("order/o confirm"));
    machines.propose(r#"order/o pay data={"n":3}"#);
    assert_eq!(machines.field("order/o", "paid"), json!([1, 2, 3]));
    let first = &machines.history("order/o")[2];
    assert_eq!((first.actor.as_deref(), first.deferred_ms), (Some("ann"), Some(1_000_000)));
    assert!(machines.get("order/o").deferred.is_empty());
}

/// Together they cost more than the budget after which the timers of an instance pause.
#[test]
fn expensive_deferred_events_are_not_overtaken() {
    let chart = ORDER.replace("event.n > 0", "ctx.large.all(it, it >= 0)");
    let chart = format!("context.large = {{ type = 'list', items = 'int' }}\n{chart}");
    let mut machines = Machines::new(&[("order", &chart)]);
    machines.create("order/o", json!({ "large": vec![0; 2_000] }));
    for n in 0..=32 {
        if n == 32 {
            machines.propose("order/o confirm");
        }
        machines.propose(&format!(r#"order/o pay data={{"n":{n}}}"#));
    }
    assert_eq!(machines.field("order/o", "paid"), json!(Vec::from_iter(0..=32)));
}

#[test]
fn roles_data_and_expectations_are_checked_on_arrival() {
    let mut machines = order(Limits::default());
    let Command::Propose(mut proposal) = propose(r#"order/o pay data={"n":1}"#) else { panic!() };
    proposal.roles = Some(vec!["proposer".into()]);
    assert!(machines.apply(&Command::Propose(proposal)).starts_with("forbidden"));
    assert!(machines.propose(r#"order/o pay data={"n":"x"}"#).starts_with("payload_invalid"));
    assert!(machines.propose(r#"order/o pay data={"n":1} rev=7"#).starts_with("conflict"));
    assert!(machines.get("order/o").deferred.is_empty());
}

#[test]
fn an_event_that_is_rejected_later_or_left_over_is_recorded() {
    for (event, expected) in [("confirm", "confirm pay:guard_failed"), ("drop", "drop pay:final")] {
        let mut machines = order(Limits::default());
        machines.propose(r#"order/o pay data={"n":0}"#);
        machines.propose(&format!("order/o {event}"));
        assert_eq!(machines.events("order/o"), expected);
    }
}

#[test]
fn a_full_buffer_rejects() {
    let mut machines = order(Limits { max_deferred_events: 1, ..Limits::default() });
    machines.propose(r#"order/o pay data={"n":1}"#);
    assert!(machines.propose(r#"order/o pay data={"n":2}"#).starts_with("limit_reached"));
}

#[test]
fn a_deferred_message_is_an_incident_if_its_receiver_is_deleted() {
    let mut machines = order(Limits::default());
    let bank =
        "states.A.on.go.send = { machine = 'order', id = 'id', event = 'pay', data.n = '1' }";
    machines.define("bank", 1, &format!("sendRoles = ['bank']\n{bank}"));
    machines.create("bank/o", json!({}));
    machines.propose("bank/o go");
    machines.delete("order/o");
    assert_eq!(machines.incidents("bank"), "o message pay: instance_not_found");
}

/// Regression test: the message kept the roles with which it had arrived.
#[test]
fn a_role_is_revoked_for_deferred_messages_too() {
    let mut machines = order(Limits::default());
    let bank =
        "states.A.on.go.send = { machine = 'order', id = 'id', event = 'pay', data.n = '1' }";
    machines.define("bank", 1, &format!("sendRoles = ['bank']\n{bank}"));
    machines.create("bank/o", json!({}));
    machines.propose("bank/o go");
    machines.define("bank", 2, bank);
    machines.propose("order/o confirm");
    assert_eq!(machines.incidents("bank"), "o message pay: forbidden");
}

#[test]
fn whoever_needs_the_outcome_now_is_rejected_instead() {
    let mut machines = order(Limits::default());
    let pay =
        |target: &str, options: &str| propose(&format!(r#"{target} pay data={{"n":1}}{options}"#));
    for command in [
        Command::Transact(vec![propose("order/new confirm create={}"), pay("order/o", "")]),
        pay("order/o", " rev=1"),
        pay("order/o", " state=A"),
        pay("order/new", " rev=0 create={}"),
    ] {
        let reply = machines.apply(&command);
        assert!(reply.contains("would_defer"), "{command:?}: {reply}");
        assert!(machines.get("order/o").deferred.is_empty());
        assert!(machines.find("order/new").is_none());
    }
}

#[test]
fn nothing_overtakes_deferred_events_that_need_several_entries() {
    let chart = format!("{ORDER}states.Open.invoke = {{ task = 'work', onDone = 'Dropped' }}");
    let bank = "sendRoles = ['bank']\n\
        states.A.on.go.send = { machine = 'order', id = 'id', event = 'pay', data.n = '31' }";
    let limits = Limits { catch_up_budget: 1, ..Limits::default() };
    let mut machines = Machines::with_limits(&[("order", &chart), ("bank", bank)], limits);
    machines.create("order/o", json!({}));
    for n in 1..=30 {
        machines.propose(&format!(r#"order/o pay data={{"n":{n}}}"#));
    }
    machines.driver.apply(&propose("order/o confirm"));

    // A caller is told, while a message and a task wait.
    let reply = machines.driver.line(r#"propose order/o pay data={"n":99}"#);
    assert!(reply.starts_with("instance_busy: the instance must first work off"), "{reply}");
    machines.driver.apply(&propose("bank/o go create={}"));
    assert!(machines.poll("order/work").is_empty());

    machines.retry_waiting();
    assert_eq!(machines.field("order/o", "paid"), json!(Vec::from_iter(1..=31)));
    assert_eq!(machines.poll("order/work").len(), 1);
}

/// Regression test: the old `resume` undid a pause that came a whole period later.
#[test]
fn an_event_stays_deferred_only_while_the_state_defers_it() {
    for (handler, incidents) in
        [("", "s deferred_event resume: no_transition"), ("resume = 'ignore'", "")]
    {
        let chart = format!(
            r#"
            states.Billing.on = {{ paid = "A", resume = "defer" }}
            states.Paused.on.resume = "A"
            [states.A.on]
            bill = "Billing"
            pause = "Paused"
            {handler}
            "#
        );
        let mut machines = Machines::new(&[("m", &chart)]);
        machines.create("m/s", json!({}));
        for event in ["bill", "resume", "paid", "pause"] {
            machines.propose(&format!("m/s {event}"));
        }
        assert_eq!(machines.state("m/s"), "Paused");
        assert_eq!(machines.incidents("m"), incidents);
    }
}

#[test]
#[ignore = "needs a long run"]
fn any_number_of_messages_is_deferred_and_then_delivered_in_order() {
    let receiver = r#"
        context.n = { type = "int", default = 0 }
        events.odd.payload.n.type = "int"
        events.even.payload.n.type = "int"
        states.A.on = { odd = "defer", even = "defer", note = "defer", open = "Open" }
        states.Open.on.odd = { guard = "event.n == ctx.n + 1", assign.n = "event.n" }
        states.Open.on.even = { guard = "event.n == ctx.n + 1", assign.n = "event.n" }
        states.Open.on.note = "ignore"
    "#;
    let sender = r#"
        context.n = { type = "int", default = 0 }
        states.A.on.open.send = { machine = "receiver", id = "id", event = "open" }
        states.A.on.tell.assign.n = "ctx.n + 2"
        states.A.on.tell.send = [
            { machine = "receiver", id = "id", event = "odd", data.n = "ctx.n - 1" },
            { machine = "receiver", id = "id", event = "even", data.n = "ctx.n" },
        ]
    "#;
    let limits = Limits { catch_up_budget: 10_000, ..Limits::default() };
    let mut machines = Machines::with_limits(&[("receiver", receiver), ("sender", sender)], limits);
    machines.create("receiver/1", json!({}));
    for _ in 0..1_000 {
        machines.driver.apply(&propose("sender/1 tell create={}"));
    }
    machines.wait(0);
    assert_eq!(machines.get("receiver/1").deferred_count, Some(2_000));
    assert_eq!(machines.propose("receiver/1 note"), "A defers note r1");

    machines.driver.apply(&propose("sender/1 open"));
    machines.driver.apply(&propose("sender/1 tell"));
    assert!(machines.wait(0) > 5);
    machines.retry_waiting();
    assert_eq!(machines.field("receiver/1", "n"), 2_002);
    assert_eq!(machines.driver.registry.blocked_counts(), []);
}
