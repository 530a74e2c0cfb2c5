//! The cancel event of a parent, which stays deferred until its child handles it
//! (`docs/guides/children.md`).

use quorate_api::relations::{EventCauseKind, ItemStatus};
use serde_json::json;

use super::Machines;
use crate::support::propose;

const PARENT: &str = r#"
    states.A = { invoke = { machine = "child", id = "id" }, on.stop = "Stopping" }
    states.Stopping = { compensate = true, onDone = "Stopped" }
    states.Stopped.type = "final"
"#;

/// Each test adds the initial state `A`.
const CHILD: &str = r#"
    context.n = { type = "int", default = 0 }
    on.count.assign.n = "ctx.n + 1"
    states.Packing.on = { cancel = "Cancelled", packed = "Shipped" }
    states.Shipped.type = "final"
    states.Cancelled.type = "final"
"#;

/// Has `child/p` with the state `initial`, and `parent/p`, which has cancelled it.
fn cancelled(initial: &str) -> Machines {
    let mut machines =
        Machines::new(&[("child", &format!("{CHILD}{initial}")), ("parent", PARENT)]);
    machines.create("parent/p", json!({}));
    machines.propose("parent/p stop");
    machines
}

#[test]
fn a_pending_cancel_is_a_deferred_event_and_is_not_polled() {
    let mut machines = cancelled("states.A.on.charged = 'Packing'");
    assert_eq!(machines.get("child/p").deferred[0].event, "cancel");
    assert_eq!(machines.children("parent/p")[0].status, ItemStatus::Cancelling);
    assert_eq!(machines.driver.registry.blocked_counts(), []);
    assert_eq!(machines.wait(600_000), 0);
    assert_eq!(machines.events("child/p"), "");
}

#[test]
fn the_next_state_that_handles_the_cancel_takes_it_before_any_caller() {
    for handler in ["", "cancel = 'defer'", "cancel = 'ignore'"] {
        let mut machines = cancelled(&format!("[states.A.on]\ncharged = 'Packing'\n{handler}"));
        machines.restart();
        machines.driver.apply(&propose("child/p charged"));
        machines.propose("child/p packed");
        assert_eq!(machines.state("child/p"), "Cancelled", "{handler}");
        assert_eq!(machines.state("parent/p"), "Stopped", "{handler}");
    }
}

#[test]
fn the_history_names_the_parent_as_the_cause() {
    let mut machines = cancelled("states.A.on.charged = 'Packing'");
    machines.propose("child/p charged");
    let record = machines.history("child/p").pop().unwrap();
    assert_eq!(record.cause.unwrap().kind, EventCauseKind::Parent);
    assert_eq!(record.actor.as_deref(), Some("parent/p"));
}

#[test]
fn the_cancel_is_taken_once_its_guard_is_true() {
    let mut machines =
        cancelled("states.A.on.cancel = { guard = 'ctx.n == 2', target = 'Cancelled' }");
    machines.propose("child/p count");
    assert_eq!(machines.state("child/p"), "A");
    machines.propose("child/p count");
    assert_eq!(machines.events("child/p"), "count count cancel");
}

#[test]
fn the_cancel_is_taken_only_once() {
    let mut machines = cancelled("states.A.on.cancel = 'Packing'");
    machines.propose("child/p count");
    assert_eq!(machines.events("child/p"), "cancel count");
}

#[test]
fn older_deferred_events_come_before_the_cancel() {
    let child = format!("{CHILD}states.A.on = {{ packed = 'defer', charged = 'Packing' }}");
    let mut machines = Machines::new(&[("child", &child), ("parent", PARENT)]);
    machines.create("parent/p", json!({}));
    machines.propose("child/p packed");
    machines.propose("parent/p stop");
    machines.propose("child/p charged");
    assert_eq!(machines.events("child/p"), "charged packed");
}

#[test]
fn the_cancel_is_dropped_when_the_child_ends() {
    let mut machines = cancelled("states.A.on.finish = 'Shipped'");
    machines.propose("child/p finish");
    assert_eq!(machines.events("child/p"), "finish");
    assert_eq!(machines.get("child/p").deferred, []);
    assert_eq!(machines.state("parent/p"), "Stopped");
    assert_eq!(machines.driver.registry.blocked_counts(), []);
}

#[test]
fn the_cancel_is_dropped_when_the_child_is_deleted() {
    let mut machines = cancelled("states.A = {}");
    machines.delete("child/p");
    assert_eq!(machines.state("parent/p"), "Stopped");
    assert_eq!(machines.driver.registry.blocked_counts(), []);
}

#[test]
fn an_abandoned_child_frees_its_parent_and_is_no_longer_cancelled() {
    let mut machines = cancelled("states.A.on.charged = 'Packing'");
    assert_eq!(machines.state("parent/p"), "Stopping");
    assert_eq!(machines.abandon("child/p"), "abandoned");
    assert_eq!(machines.state("parent/p"), "Stopped");
    machines.propose("child/p charged");
    assert_eq!(machines.state("child/p"), "Packing");
    assert!(machines.abandon("parent/p").contains("not a child"));
}

const FAILING: &str = "states.A.on.cancel = { guard = '1 / ctx.n > 0', target = 'Cancelled' }
    states.A.on.finish = 'Shipped'";

#[test]
fn a_cancel_whose_transition_fails_is_an_incident_that_cannot_be_discarded() {
    let mut machines = cancelled(FAILING);
    assert_eq!(machines.incidents("child"), "p deferred_event cancel: transition_failed");
    assert!(machines.discard("child").starts_with("0 repaired"));
    assert_eq!(machines.retry("child"), "0 repaired, transition_failed");
}

#[test]
fn a_failed_cancel_is_offered_again_after_the_next_revision() {
    let mut machines = cancelled(FAILING);
    machines.propose("child/p count");
    assert_eq!(machines.state("child/p"), "Cancelled");
    assert_eq!(machines.incidents("child"), "");
}

#[test]
fn the_incident_of_a_cancel_ends_with_the_child() {
    let mut machines = cancelled(FAILING);
    machines.propose("child/p finish");
    assert_eq!(machines.incidents("child"), "");
}

#[test]
fn a_retry_offers_a_cancel_that_has_met_a_full_state_again() {
    let mut machines = Machines::new(&[
        ("child", "states.A.on.cancel = 'Undoing'\nstates.Undoing.limit.max = 1"),
        ("parent", PARENT),
    ]);
    machines.propose("child/other cancel create={}");
    machines.create("parent/q", json!({}));
    machines.propose("parent/q stop");
    machines.delete("child/other");
    assert_eq!(machines.retry("child"), "1 repaired");
    assert_eq!(machines.state("child/q"), "Undoing");
}
