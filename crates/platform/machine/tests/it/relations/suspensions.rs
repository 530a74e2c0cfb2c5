//! The rules of `docs/guides/panics.md`.

use quorate_api::definition::HOUSEKEEPING;
use quorate_api::feed::EventFilter;
use quorate_machine::{Command, Limits, Registry};
use quorate_replica::state_machine::StateMachine;
use serde_json::json;

use super::Machines;
use super::messages::pair;
use crate::support::propose;

const TIMED: &str = r#"
    context.n = { type = "int", default = 0 }
    states.A = { after.1s = "Late", on.pay = "Paid" }
    states.Late.type = "final"
    states.Paid.type = "final"
"#;

impl Machines {
    fn suspend(&mut self, machine: &str) {
        self.driver.registry.suspend(machine);
    }

    fn resume(&mut self, machine: &str) -> String {
        let reply = self.apply(&Command::Resume { machine: machine.into() });
        self.retry_waiting();
        reply
    }
}

#[test]
fn timers_wait_and_no_command_overtakes_them() {
    let mut machines = Machines::new(&[("order", TIMED), ("other", TIMED)]);
    for target in ["order/1", "order/2", "other/1"] {
        machines.create(target, json!({}));
    }
    machines.suspend("order");
    machines.wait(5_000);
    assert_eq!(machines.state("other/1"), "Late");
    assert_eq!(machines.driver.registry.wake_at_ms(), None);
    assert_eq!(machines.driver.registry.interrupted_work(), None);

    for command in [propose("order/1 pay"), Command::Transact(vec![propose("order/1 pay")])] {
        let reply = machines.apply(&command);
        assert!(reply.contains("machine_suspended"), "{reply}");
    }
    machines.delete("order/2");
    assert_eq!(machines.count("order"), 1);
    assert_eq!(machines.state("order/1"), "A");

    assert_eq!(machines.resume("order"), "Done");
    assert_eq!(machines.state("order/1"), "Late");
    assert_eq!(machines.resume("order"), "Unknown");
}

#[test]
fn a_paused_cluster_keeps_its_instances_and_its_feed_as_they_were() {
    let chart = format!("{TIMED}states.Paid.retain = '1s'");
    let mut machines = Machines::new(&[("order", &chart)]);
    for target in ["order/open", "order/paid"] {
        machines.create(target, json!({}));
    }
    machines.propose("order/paid pay");
    let feed_start = |it: &Machines| it.driver.registry.feed_start(&EventFilter::default());
    let start = feed_start(&machines);
    machines.apply(&Command::PauseCluster);
    machines.restart();
    machines.wait(365 * 86_400_000);

    machines.define("later", 1, TIMED);
    for proposal in ["order/open pay", "later/1 pay"] {
        let reply = machines.apply(&propose(proposal));
        assert!(reply.contains("quorate cluster resume"), "{reply}");
    }
    assert_eq!(machines.resume("order"), "Unknown");
    assert_eq!([machines.state("order/open"), machines.state("order/paid")], ["A", "Paid"]);
    assert_eq!(feed_start(&machines), start);

    assert_eq!(machines.apply(&Command::ResumeCluster), "Done");
    assert_eq!(machines.state("order/open"), "Late");
    assert_eq!(machines.count("order"), 1);
    assert_ne!(feed_start(&machines), start);
    assert_eq!(machines.apply(&Command::ResumeCluster), "Unknown");
}

#[test]
fn a_snapshot_keeps_suspensions() {
    let mut registry = Registry::new();
    registry.suspend("order");
    let mut snapshot = Vec::new();
    registry.snapshot(1)(&mut snapshot).unwrap();
    let mut restored = Registry::new();
    restored.restore(&mut snapshot.as_slice()).unwrap();
    assert_eq!(restored.suspended_machines(), ["order"]);
}

#[test]
fn held_messages_leave_the_queue_of_their_sender_and_keep_their_order() {
    let mut machines = pair(Limits { background_budget: 1, ..Limits::default() });
    machines.create("receiver/r", json!({}));
    machines.suspend("receiver");
    for _ in 0..3 {
        machines.propose("sender/s tell");
    }
    assert_eq!(machines.driver.registry.queued_jobs(), []);
    assert_eq!(machines.waiting("sender"), "s message hear: suspended");
    assert_eq!(machines.field("receiver/r", "heard"), json!([]));
    let open_work = machines.driver.registry.open_work("receiver", ["r"]).unwrap();
    assert_eq!(open_work.instances["r"]["messages"], 3);

    machines.driver.apply(&propose("sender/s tell"));
    machines.resume("receiver");
    assert_eq!(machines.field("receiver/r", "heard"), json!([1, 2, 3, 4]));
}

#[test]
fn a_suspended_parent_gets_the_outcomes_of_its_children_later() {
    let mut machines = Machines::family("");
    machines.suspend("parent");
    machines.propose("child/p.1.0 finish");
    machines.propose("child/p.1.1 finish");
    assert_eq!(machines.state("parent/p"), "A");
    machines.resume("parent");
    assert_eq!(machines.state("parent/p"), "Done");
}

#[test]
fn suspended_children_are_started_and_cancelled_later() {
    let mut machines = Machines::family("");
    machines.suspend("child");
    machines.propose("parent/p stop");
    machines.create("parent/q", json!({}));
    assert_eq!(machines.count("child"), 2);
    assert_eq!(machines.state("child/p.1.0"), "A");
    machines.resume("child");
    assert_eq!(machines.count("child"), 4);
    assert_eq!(machines.state("child/p.1.0"), "Undoing");
}

#[test]
fn an_index_is_built_after_the_suspension() {
    let mut machines = Machines::new(&[("order", TIMED)]);
    machines.create("order/1", json!({}));
    machines.suspend("order");
    machines.define("order", 2, &format!("indexes = ['ctx.n']\n{TIMED}"));
    machines.wait(0);
    assert!(machines.driver.registry.is_building_indexes("order"));
    machines.resume("order");
    assert!(!machines.driver.registry.is_building_indexes("order"));
}

#[test]
fn machines_run_while_housekeeping_is_suspended() {
    let mut machines = Machines::new(&[("order", TIMED)]);
    machines.suspend(HOUSEKEEPING);
    machines.create("order/1", json!({}));
    machines.apply(&Command::Compact);
    machines.wait(5_000);
    assert_eq!(machines.state("order/1"), "Late");
    assert_eq!(machines.driver.registry.compaction_index().0, 0);
    machines.resume(HOUSEKEEPING);
    assert!(machines.driver.registry.compaction_index().0 > 0);
}

#[test]
fn an_operator_can_suspend_only_a_machine_that_exists() {
    let mut machines = Machines::new(&[("order", TIMED)]);
    machines.create("order/1", json!({}));
    for machine in ["order", "unknown"] {
        machines.apply(&Command::Suspend { machine: machine.into() });
    }
    assert_eq!(machines.driver.registry.suspended_machines(), ["order"]);
    machines.wait(5_000);
    assert_eq!(machines.state("order/1"), "A");
    machines.resume("order");
    assert_eq!(machines.state("order/1"), "Late");
}
