use quorate_api::relations::EventCauseKind;
use quorate_machine::Limits;
use quorate_replica::state_machine::StateMachine;
use serde_json::json;

use super::Machines;
use crate::support::propose;

const SENDER: &str = r#"
    sendRoles = ["clerk"]
    context.n = { type = "int", default = 0 }
    context.code = { type = "string", optional = true }
    [states.A.on]
    tell = { assign.n = "ctx.n + 1", send = { machine = "receiver", id = "'r'", event = "hear", data.n = "ctx.n" } }
    open.send = { machine = "receiver", id = "'r'", event = "hear", data.n = "0", create = true }
    "send.rejected".assign.code = "event.error.code"
"#;

const RECEIVER: &str = r#"
    context.heard = { type = "list", items = "int", default = [] }
    events.hear.payload.n.type = "int"
    states.A.on.hear = { assign.heard = "ctx.heard + [event.n]", roles = ["clerk"] }
    states.A.on.close = "Closed"
    states.Closed.type = "final"
"#;

pub(super) fn pair(limits: Limits) -> Machines {
    let mut machines = Machines::with_limits(&[("sender", SENDER), ("receiver", RECEIVER)], limits);
    machines.create("sender/s", json!({}));
    machines
}

#[test]
fn messages_arrive_once_and_in_order_in_later_entries() {
    let mut machines = pair(Limits { background_budget: 1, ..Limits::default() });
    machines.create("receiver/r", json!({}));
    for _ in 0..3 {
        machines.driver.apply(&propose("sender/s tell"));
    }
    assert_eq!(machines.field("receiver/r", "heard"), json!([]));
    assert_eq!(machines.wait(0), 3);
    assert_eq!(machines.field("receiver/r", "heard"), json!([1, 2, 3]));

    let last = machines.history("receiver/r").pop().unwrap();
    let cause = last.cause.unwrap();
    assert_eq!((cause.kind, &*cause.id, cause.revision), (EventCauseKind::Message, "s", 4));
    assert_eq!(last.actor.as_deref(), Some("sender/s"));
}

#[test]
fn a_message_can_create_its_receiver() {
    let mut machines = pair(Limits::default());
    machines.propose("sender/s open");
    machines.propose("sender/s open");
    assert_eq!(machines.field("receiver/r", "heard"), json!([0, 0]));
}

#[test]
fn the_sender_hears_of_a_rejection() {
    let mut machines = pair(Limits::default());
    machines.propose("sender/s tell");
    assert_eq!(machines.field("sender/s", "code"), "instance_not_found");
    machines.create("receiver/r", json!({}));
    machines.propose("receiver/r close");
    machines.propose("sender/s tell");
    assert_eq!(machines.field("sender/s", "code"), "final");
}

#[test]
fn a_rejection_that_the_sender_does_not_handle_is_an_incident() {
    let chart = "states.A.on.go = { target = 'B', send = { machine = 'none', id = 'id', event = 'x' } }\nstates.B.type = 'final'";
    let mut machines = Machines::new(&[("sender", chart)]);
    machines.create("sender/s", json!({}));
    machines.propose("sender/s go");
    assert_eq!(machines.incidents("sender"), "s message x: machine_not_found");
    assert_eq!(machines.get("sender/s").incidents[0].target.as_deref(), Some("none/s"));
}

#[test]
fn a_new_version_revokes_the_roles_of_pending_messages() {
    let mut machines = pair(Limits::default());
    machines.create("receiver/r", json!({}));
    machines.driver.apply(&propose("sender/s tell"));
    machines.define("sender", 2, &SENDER.replace(r#"sendRoles = ["clerk"]"#, ""));
    machines.wait(0);
    assert_eq!(machines.field("sender/s", "code"), "forbidden");
}

/// Regression test: anyone could list the role in a version that reached nothing, and so was not
/// checked for it.
///
/// Threat: a `definer` escalates its privileges through a definition.
#[test]
fn a_version_that_sends_nothing_grants_no_role_to_older_ones() {
    let mut machines = pair(Limits::default());
    machines.create("receiver/r", json!({}));
    machines.define("sender", 2, "sendRoles = ['clerk']\nstates.A.on.other = 'A'");
    machines.propose("sender/s tell");
    assert_eq!(machines.field("sender/s", "code"), "forbidden");
}

/// Regression test: the receiver was taken for a loop, and all but one of the messages were rejected.
#[test]
fn beyond_the_quota_messages_still_arrive() {
    let mut machines = pair(Limits::default());
    for target in ["receiver/r", "sender/t", "sender/u"] {
        machines.create(target, json!({}));
    }
    machines.driver.set_quota(1);
    for id in ["s", "t", "u"] {
        machines.propose(&format!("sender/{id} tell"));
    }
    // The receiver keeps returning to its state, so it takes one step a minute.
    assert_eq!(machines.waiting("sender"), "u message hear: quota");
    machines.wait(60_000);
    assert_eq!(machines.field("receiver/r", "heard"), json!([1, 1, 1]));
}

#[test]
fn a_rejected_transaction_sends_nothing() {
    let mut machines = pair(Limits::default());
    let steps = vec![propose("sender/s open"), propose("sender/s nonsense")];
    assert!(machines.apply(&quorate_machine::Command::Transact(steps)).starts_with("step 1"));
    assert!(machines.find("receiver/r").is_none());
}

/// Threat: a client delays another machine's messages with a loop of its own.
#[test]
#[ignore = "needs a long run"]
fn a_loop_of_messages_delays_no_other_machine() {
    let twice = "{ machine = 'echo', id = 'id', event = 'go' }";
    let mut machines = pair(Limits { background_budget: 5_000, ..Limits::default() });
    machines.define("echo", 1, &format!("states.A.on.go.send = [{twice}, {twice}]"));
    machines.create("echo/e", json!({}));
    machines.driver.apply(&propose("echo/e go"));
    for _ in 0..500 {
        let before = machines.get("echo/e").revision;
        machines.driver.wake();
        assert!(machines.get("echo/e").revision - before < 200);
    }
    assert!(machines.driver.registry.queued_jobs()[0].1 > 1_000);
    machines.driver.apply(&propose("sender/s open"));
    machines.driver.wake();
    assert_eq!(machines.field("receiver/r", "heard"), json!([0]));

    // Deleting the instance ends the loop.
    machines.delete("echo/e");
    assert_eq!(machines.driver.registry.wake_at_ms(), None);
}

#[test]
fn a_message_does_not_wait_for_tasks_that_share_their_name_with_children() {
    let parent = r#"
        states.A.invoke = { task = "work", name = "child", forEach = "2", input.n = "item", maxConcurrency = 1 }
        states.A.on.tell.send = { machine = "child", id = "id", event = "finish", create = true }
        states.A.on.next = "B"
        states.B.invoke = { machine = "child", id = "id" }
    "#;
    let mut machines = Machines::new(&[("child", super::CHILD), ("parent", parent)]);
    machines.create("parent/p", json!({}));
    machines.propose("parent/p tell");
    assert_eq!(machines.count("child"), 1);
}

#[test]
fn the_history_of_the_sender_has_the_message() {
    let sender =
        r#"states.A.on.go.send = { machine = "sink", id = "'s'", event = "put", data.n = "7" }"#;
    let sink = "events.put.payload.n.type = 'int'\nstates.A.on.put = 'A'";
    let mut machines = Machines::start(&[("sink", sink), ("m", sender)]);
    machines.propose("m/p go");
    assert_eq!(
        json!(machines.history("m/p")[1].sent),
        json!([{ "machine": "sink", "id": "s", "event": "put", "data": { "n": 7 } }])
    );
}

#[test]
fn the_incident_of_a_sender_lacks_the_message_of_the_receivers_guard() {
    let sender = "states.A.on.go.send = { machine = 'sink', id = 'id', event = 'put' }";
    let sink = r#"
        context.name = { type = "string", default = "secret" }
        states.A.on.put = { target = "A", guard = "ctx.name == ''", error = { code = "no", message = "ctx.name" } }
    "#;
    let mut machines = Machines::new(&[("sink", sink), ("m", sender)]);
    machines.create("sink/p", json!({}));
    machines.create("m/p", json!({}));
    machines.propose("m/p go");
    assert_eq!(machines.get("m/p").incidents[0].error.message, "no");
}
