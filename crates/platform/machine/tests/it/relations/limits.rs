//! The queues of limited states, and the work that meets a full state
//! (`docs/guides/state-limits.md`).

use quorate_api::incident::WaitReason;
use quorate_machine::{Command, Import};
use serde_json::json;

use super::Machines;
use crate::support::propose;

/// `Queued` is the queue of `Running`, which each test gives a limit.
const JOB: &str = r#"
    context.tenant = { type = "string", default = "" }
    context.n = { type = "int", default = 1 }
    states.A.on = { queue = "Queued", run = "Running" }
    states.Queued.always = "Running"
    states.Queued.on.leave = "A"
    states.Running.on.finish = "Done"
    states.Done.type = "final"
"#;
const ONE_SLOT: &str = "states.Running.limit.max = 1";
const ONE_SLOT_PER_TENANT: &str = "states.Running.limit = { max = 1, per = 'ctx.tenant' }";

/// Defines the machine `m` from the parts of its chart.
fn machine(parts: &[&str]) -> Machines {
    Machines::new(&[("m", &parts.join("\n"))])
}

impl Machines {
    /// Creates the instances of `m` with these space-separated ids, and sends `queue` to each in turn.
    fn queue(&mut self, ids: &str) {
        ids.split(' ').for_each(|id| _ = self.propose(&format!("m/{id} queue create={{}}")));
    }

    fn queue_for(&mut self, tenant: &str, ids: &str) {
        for id in ids.split(' ') {
            self.create(&format!("m/{id}"), json!({ "tenant": tenant }));
            self.propose(&format!("m/{id} queue"));
        }
    }

    /// Returns the space-separated states of these instances of `m`.
    fn states(&self, ids: &str) -> String {
        Vec::from_iter(ids.split(' ').map(|id| self.state(&format!("m/{id}")))).join(" ")
    }
}

#[test]
fn instances_are_served_in_the_order_of_their_arrival() {
    let mut machines = machine(&[JOB, ONE_SLOT]);
    machines.queue("x c a b");
    assert_eq!(machines.states("x c a b"), "Running Queued Queued Queued");
    machines.propose("m/x finish");
    assert_eq!(machines.states("c a b"), "Running Queued Queued");
    machines.propose("m/c finish");
    assert_eq!(machines.states("a b"), "Running Queued");
    assert_eq!(machines.events("m/a"), "queue (always)");
}

#[test]
fn the_order_survives_a_snapshot() {
    let mut machines = machine(&[JOB, ONE_SLOT]);
    machines.queue("x c");
    machines.restart();
    machines.queue("a");
    machines.propose("m/x finish");
    assert_eq!(machines.states("c a"), "Running Queued");
}

#[test]
fn each_key_has_its_own_queue() {
    let mut machines = machine(&[JOB, ONE_SLOT_PER_TENANT]);
    machines.queue_for("big", "b1 b2 b3");
    machines.queue_for("small", "s1 s2");
    machines.propose("m/s1 finish");
    assert_eq!(machines.states("b1 b2 b3 s2"), "Running Queued Queued Running");
}

#[test]
fn a_freed_slot_goes_to_the_head_before_any_caller() {
    let mut machines = machine(&[JOB, ONE_SLOT]);
    machines.queue("x head");
    // No wake entry comes between these commands, so the slot is still free.
    machines.driver.apply(&propose("m/x finish"));
    let reply = machines.driver.line("propose m/caller run create={}");
    assert!(reply.starts_with("limit_reached"), "{reply}");
    machines.queue("late");
    assert_eq!(machines.states("head late"), "Running Queued");
}

#[test]
fn a_queue_is_shown_with_its_instance_and_is_not_polled() {
    let mut machines = machine(&[JOB, ONE_SLOT]);
    machines.queue("x a");
    assert_eq!(machines.get("m/a").waiting[0].reason, WaitReason::Limit);
    assert_eq!(machines.waiting("m"), "");
    assert_eq!(machines.wait(600_000), 0);
}

#[test]
fn the_statistics_count_the_step_out_of_a_queue() {
    let mut machines = machine(&[JOB, ONE_SLOT]);
    machines.queue("x a");
    machines.propose("m/x finish");
    let statistics =
        json!(machines.driver.registry.statistics("m", machines.driver.now_ms()).unwrap());
    assert!(statistics.to_string().contains(r#"{"(always)":1}"#), "{statistics}");
}

#[test]
fn the_timeout_of_a_queue_state_applies() {
    let timeout = "states.Queued.timeout = '1m'\nstates.Queued.onTimeout = 'Done'";
    let mut machines = machine(&[JOB, ONE_SLOT, timeout]);
    machines.queue("x a");
    machines.wait(30_000);
    machines.queue("b");
    machines.wait(30_000);
    machines.propose("m/x finish");
    assert_eq!(machines.states("a b"), "Done Running");
}

#[test]
fn an_overdue_timeout_of_the_head_comes_before_its_slot() {
    let timeout = "states.Queued.timeout = '1m'\nstates.Queued.onTimeout = 'Done'";
    let mut machines = machine(&[JOB, ONE_SLOT, timeout]);
    machines.queue("x a");
    machines.driver.apply(&propose("m/x finish"));
    machines.wait(60_000);
    assert_eq!(machines.events("m/a"), "queue");
    assert_eq!(machines.states("a"), "Done");
}

#[test]
fn a_result_that_came_in_time_does_not_expire_in_the_queue() {
    let mut machines = machine(&[r#"
        states.A = { invoke = { task = "charge", onDone = "Paid" }, timeout = "4s", onTimeout = "Unpaid" }
        states.Paid.always = "Packing"
        states.Packing.limit.max = 1
        states.Unpaid.type = "final"
    "#]);
    machines.create("m/a", json!({}));
    machines.create("m/b", json!({}));
    for task in machines.poll("m/charge") {
        machines.report("m", &task, json!({ "action": "complete" }));
    }
    machines.wait(5_000);
    assert_eq!(machines.states("a b"), "Packing Paid");
}

#[test]
fn an_event_that_stays_in_the_queue_state_keeps_the_position() {
    let mut machines = machine(&[JOB, ONE_SLOT, "states.Queued.on.note.assign.n = '2'"]);
    machines.queue("x a b");
    machines.propose("m/a note");
    machines.propose("m/x finish");
    assert_eq!(machines.states("a b"), "Running Queued");
}

#[test]
fn reentering_the_queue_state_goes_to_the_back() {
    let again = "states.Queued.on.again = { target = 'Queued', reenter = true }";
    let mut machines = machine(&[JOB, ONE_SLOT, again]);
    machines.queue("x a b");
    machines.propose("m/a again");
    machines.propose("m/x finish");
    assert_eq!(machines.states("a b"), "Queued Running");
}

#[test]
fn a_head_that_leaves_passes_its_slot_on() {
    let mut machines = machine(&[JOB, ONE_SLOT]);
    machines.queue("x a b");
    machines.driver.apply(&propose("m/x finish"));
    machines.propose("m/a leave");
    assert_eq!(machines.states("a b"), "A Running");
}

#[test]
fn a_new_key_moves_an_instance_to_another_queue() {
    let move_on = "states.Queued.on.move.assign.tenant = '\"y\"'";
    let mut machines = machine(&[JOB, ONE_SLOT_PER_TENANT, move_on]);
    machines.queue_for("x", "x a");
    machines.queue_for("y", "y");
    machines.propose("m/a move");
    machines.propose("m/x finish");
    assert_eq!(machines.states("a"), "Queued");
    machines.propose("m/y finish");
    assert_eq!(machines.states("a"), "Running");
}

#[test]
fn a_forced_instance_queues() {
    let mut machines = machine(&[JOB, ONE_SLOT]);
    machines.queue("x");
    machines.propose("m/forced !Queued create={}");
    machines.queue("late");
    machines.propose("m/x finish");
    assert_eq!(machines.states("forced late"), "Running Queued");
}

#[test]
fn an_imported_instance_takes_a_free_slot_or_queues() {
    let mut machines = machine(&[JOB, ONE_SLOT]);
    for id in ["b", "a"] {
        let import = Some(Import::in_state("Queued"));
        machines.apply(&Command::creation("m".into(), id.into(), None, import));
    }
    assert_eq!(machines.states("b a"), "Running Queued");
    machines.propose("m/b finish");
    assert_eq!(machines.states("a"), "Running");
}

#[test]
fn an_import_of_a_backlog_keeps_the_instances_that_have_a_slot() {
    let mut machines = machine(&[JOB, ONE_SLOT]);
    for (id, state) in [("a", "Queued"), ("b", "Queued"), ("c", "Running")] {
        let import = Some(Import::in_state(state));
        machines.apply(&Command::creation("m".into(), id.into(), None, import));
    }
    assert_eq!(machines.states("a b c"), "Running Queued Running");
}

#[test]
fn an_instance_queues_if_a_migration_makes_its_state_a_queue() {
    let mut machines = machine(&[&JOB.replace("Queued.always", "Queued.on.run"), ONE_SLOT]);
    machines.propose("m/x run create={}");
    machines.queue("p");
    machines.upgrade("m", &[JOB, ONE_SLOT].join("\n"));
    assert_eq!(machines.states("p"), "Queued");
    machines.propose("m/x finish");
    assert_eq!(machines.states("p"), "Running");
}

#[test]
fn a_migration_keeps_the_order() {
    let mut machines = machine(&[JOB, ONE_SLOT]);
    machines.queue("x p a");
    machines.upgrade("m", &[JOB, ONE_SLOT].join("\n"));
    machines.propose("m/x finish");
    assert_eq!(machines.states("p a"), "Running Queued");
}

#[test]
fn a_higher_limit_serves_the_queue_in_order() {
    let mut machines = machine(&[JOB, ONE_SLOT]);
    machines.queue("x p c a");
    machines.upgrade("m", &[JOB, "states.Running.limit.max = 3"].join("\n"));
    assert_eq!(machines.states("x p c a"), "Running Running Running Queued");
}

#[test]
fn a_deletion_frees_a_slot() {
    let mut machines = machine(&[JOB, ONE_SLOT]);
    machines.queue("x a b");
    machines.delete("m/a");
    machines.delete("m/x");
    assert_eq!(machines.states("b"), "Running");
}

#[test]
fn a_migration_frees_a_slot() {
    let mut machines = machine(&[JOB, ONE_SLOT]);
    machines.queue("x p");
    machines.upgrade("m", &[JOB, ONE_SLOT, "migrate.states.Running = 'Done'"].join("\n"));
    assert_eq!(machines.states("x p"), "Done Running");
}

#[test]
fn an_instance_of_a_version_without_the_limit_frees_a_slot() {
    let mut machines = machine(&[JOB]);
    machines.queue("old");
    machines.define("m", 2, &[JOB, ONE_SLOT].join("\n"));
    machines.queue("new");
    assert_eq!(machines.states("old new"), "Running Queued");
    machines.propose("m/old finish");
    assert_eq!(machines.states("new"), "Running");
}

/// Found by the swarm seeds 3500262, 4000140 and 4100218.
#[test]
fn an_instance_frees_a_slot_in_a_state_that_is_a_region_in_its_version() {
    let with_regions = r#"
        states.A.on.queue = "Running"
        states.Running.type = "parallel"
        states.Running.on.finish = "Done"
        states.Running.states.Work = { initial = "Busy", states.Busy = {} }
        states.Running.states.Link = { initial = "Up", states.Up = {} }
        states.Done.type = "final"
    "#;
    let with_limit = r#"
        states.A.on.queue = "Queued"
        states.Queued.always = "Running"
        states.Running = { initial = "Work", on.finish = "Done", states.Work.limit.max = 1 }
        states.Done.type = "final"
    "#;
    let mut machines = machine(&[with_regions]);
    machines.queue("old");
    machines.define("m", 2, with_limit);
    machines.queue("new");
    assert_eq!(machines.states("new"), "Queued");
    machines.propose("m/old finish");
    assert_eq!(machines.states("new"), "Running.Work");
}

/// `Running` cannot be entered while `ctx.n` is 0, and `mend` sets that field.
fn with_failing_head() -> Machines {
    let mut machines = machine(&[
        JOB,
        ONE_SLOT,
        "states.Running.after.t = { delay = '3600000 / ctx.n', target = 'Done' }
        states.Queued.on.mend.assign.n = '1'",
    ]);
    machines.queue("x");
    machines.propose(r#"m/p queue create={"n":0}"#);
    machines.queue("next");
    machines.propose("m/x finish");
    machines
}

#[test]
fn a_head_whose_transition_fails_leaves_the_queue_with_an_incident() {
    let mut machines = with_failing_head();
    assert_eq!(machines.states("p next"), "Queued Running");
    assert_eq!(machines.incidents("m"), "p transition (always): transition_failed");
    assert_eq!(machines.get("m/p").waiting, []);
    assert!(machines.discard("m").starts_with("0 repaired"));
}

#[test]
fn a_retry_puts_a_failed_head_at_the_back_of_the_queue() {
    let mut machines = with_failing_head();
    machines.queue("late");
    assert_eq!(machines.retry("m"), "1 repaired");
    machines.propose("m/next finish");
    assert_eq!(machines.states("late p"), "Running Queued");
    assert_eq!(machines.incidents("m"), "");
}

#[test]
fn the_next_revision_ends_the_incident_of_a_failed_head() {
    let mut machines = with_failing_head();
    machines.propose("m/p mend");
    assert_eq!(machines.incidents("m"), "");
    machines.propose("m/next finish");
    assert_eq!(machines.states("p"), "Running");
}

#[test]
fn a_head_whose_guard_has_become_false_leaves_the_queue() {
    let mut machines = machine(&[r#"
        context.until = { type = "int", default = 9000000 }
        states.A.on.queue = "Queued"
        states.Queued.always = { guard = "now < ctx.until", target = "Running" }
        states.Running = { limit.max = 1, on.finish = "A" }
    "#]);
    machines.queue("x");
    machines.propose(r#"m/a queue create={"until":1001000}"#);
    machines.queue("b");
    machines.wait(2_000);
    machines.propose("m/x finish");
    assert_eq!(machines.states("a b"), "Queued Running");
    assert_eq!(machines.events("m/a"), "queue");
    assert_eq!(machines.get("m/a").waiting, []);
}

#[test]
fn nested_limits_both_apply() {
    let mut machines = machine(&[
        JOB,
        "states.Running.limit.max = 2
        states.Running.initial = 'Own'
        states.Running.states.Own.limit = { max = 1, per = 'ctx.tenant' }",
    ]);
    machines.queue_for("a", "a1 a2");
    machines.queue_for("b", "b1");
    machines.queue_for("c", "c1");
    assert_eq!(machines.states("a1 a2 b1 c1"), "Running.Own Queued Running.Own Queued");
    // `a2` waits for the slot of its tenant, so it does not block `c1`.
    machines.propose("m/b1 finish");
    assert_eq!(machines.states("a2 c1"), "Queued Running.Own");
    machines.propose("m/a1 finish");
    assert_eq!(machines.states("a2"), "Running.Own");
}

#[test]
fn an_instance_can_wait_for_either_of_two_pools() {
    let mut machines = machine(&[r#"
        states.A.on.queue = "Queued"
        states.Queued.always = ["Fast", "Slow"]
        states.Fast = { limit.max = 1, on.finish = "A" }
        states.Slow = { limit.max = 1, on.finish = "A" }
    "#]);
    machines.queue("f s a b");
    assert_eq!(machines.states("f s a b"), "Fast Slow Queued Queued");
    assert_eq!(machines.get("m/a").waiting.len(), 2);
    machines.propose("m/s finish");
    machines.propose("m/f finish");
    assert_eq!(machines.states("a b"), "Slow Fast");
}

#[test]
fn an_always_with_a_fallback_does_not_wait() {
    let mut machines = machine(&[r#"
        states.A.on.queue = "Choice"
        states.Choice.always = ["Running", "Full"]
        states.Running.limit.max = 1
        states.Full = {}
    "#]);
    machines.queue("x a");
    assert_eq!(machines.states("x a"), "Running Full");
}

#[test]
fn a_timer_takes_its_fallback() {
    let mut machines = machine(&[JOB, ONE_SLOT, "states.A.after.1s = ['Running', 'Done']"]);
    machines.queue("x");
    machines.create("m/a", json!({}));
    machines.wait(1_000);
    assert_eq!(machines.states("a"), "Done");
}

#[test]
fn a_timer_that_moves_to_a_full_key_is_an_incident() {
    let timer = "states.Running.after.1s.assign.tenant = '\"x\"'";
    let mut machines = machine(&[JOB, ONE_SLOT_PER_TENANT, timer]);
    machines.queue_for("x", "x");
    machines.queue_for("a", "a");
    machines.wait(1_000);
    assert_eq!(machines.incidents("m"), "a timer 1s: transition_failed");
    assert!(machines.get("m/a").incidents[0].error.message.contains("has reached its limit"));
}

#[test]
fn a_message_for_a_full_state_is_rejected_without_naming_the_key() {
    let mut machines = machine(&[JOB, ONE_SLOT_PER_TENANT]);
    machines.define(
        "sender",
        1,
        "states.A.entry.send = { machine = 'm', id = 'id', event = 'run' }",
    );
    machines.queue_for("secret", "x");
    machines.create("m/a", json!({ "tenant": "secret" }));
    machines.create("sender/a", json!({}));
    assert_eq!(machines.incidents("sender"), "a message run: limit_reached");
    assert_eq!(
        machines.get("sender/a").incidents[0].error.message,
        r#"state "Running" has reached its limit of 1 instance"#
    );
}

#[test]
fn a_deferred_event_for_a_full_state_is_an_incident() {
    let closed = "on.close = 'Closed'\nstates.Closed.on = { run = 'defer', open = 'A' }";
    let mut machines = machine(&[JOB, ONE_SLOT, closed]);
    machines.queue("x");
    for event in ["close create={}", "run", "open"] {
        machines.propose(&format!("m/a {event}"));
    }
    assert_eq!(machines.incidents("m"), "a deferred_event run: limit_reached");
}

#[test]
fn children_wait_in_their_initial_queue_state() {
    let mut machines = machine(&[r#"
        states.A.always = "Running"
        states.Running = { limit.max = 1, on.finish = "Done" }
        states.Done.type = "final"
    "#]);
    machines.define(
        "parent",
        1,
        "states.A.invoke = { machine = 'm', forEach = 2, abandon = true }",
    );
    machines.create("parent/p", json!({}));
    assert_eq!(machines.states("p.1.0 p.1.1"), "Running A");
    machines.propose("m/p.1.0 finish");
    assert_eq!(machines.states("p.1.1"), "Running");
}

/// Only a forced deployment can have such a child.
#[test]
fn a_child_whose_initial_state_is_full_has_failed() {
    let mut machines = machine(&["states.A.limit.max = 1"]);
    machines.define("parent", 1, "states.A.invoke = { machine = 'm', abandon = true }");
    machines.create("m/x", json!({}));
    machines.create("parent/p", json!({}));
    assert_eq!(machines.incidents("parent"), "p child m: limit_reached");
}
