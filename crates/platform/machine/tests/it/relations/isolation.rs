//! Work that grows without end can be stopped, and does not keep others waiting.

use quorate_machine::{Command, Limits};
use serde_json::json;

use super::{Machines, creation};
use crate::support::propose;

#[test]
#[ignore = "needs a long run"]
fn a_cancellation_catches_up_with_a_recursion() {
    let page = r#"
        states.A = { invoke = { machine = "page", forEach = "4", onDone = "Done" }, on.cancel = "Done" }
        states.Done.type = "final"
    "#;
    let limits = Limits { background_budget: 20_000, ..Limits::default() };
    let mut machines = Machines::with_limits(&[("page", page)], limits);
    machines.driver.apply(&creation("page/root"));
    while machines.count("page") < 500 {
        machines.driver.wake();
    }

    machines.driver.apply(&propose("page/root cancel"));
    while machines.driver.registry.count("page").unwrap().states["A"] > 0 {
        machines.driver.wake();
        assert!(machines.count("page") < 2_000, "the recursion goes on");
    }
}

#[test]
fn a_relayed_message_does_not_overtake_the_creation_of_its_receiver() {
    let parent = r#"
        [states.A]
        invoke = { machine = "child", id = "id", onDone = "Done" }
        entry = { send = { machine = "relay", id = "id", event = "pass" } }
        [states.Done]
        type = "final"
    "#;
    let relay = r#"states.A.on.pass = { send = { machine = "child", id = "id", event = "go" } }"#;
    let child = "states.A.on.go = 'Done'\nstates.Done.type = 'final'";
    let limits = Limits { background_budget: 20_000, ..Limits::default() };
    let definitions = [("child", child), ("relay", relay), ("parent", parent)];
    let mut machines = Machines::with_limits(&definitions, limits);
    for machine in ["relay", "parent"] {
        for id in 0..300 {
            machines.driver.apply(&creation(&format!("{machine}/{id}")));
        }
    }
    machines.driver.fire_timeouts();
    assert_eq!(machines.driver.registry.count("parent").unwrap().states["Done"], 300);
}

#[test]
#[ignore = "needs a long run"]
fn background_work_takes_smaller_pieces_while_callers_write() {
    let offer = "states.A.after.1m = 'Expired'\nstates.Expired.type = 'final'";
    let limits = Limits { background_budget: 8_000, ..Limits::default() };
    let mut machines = Machines::with_limits(&[("offer", offer)], limits);
    for id in 0..600 {
        machines.create(&format!("offer/{id}"), json!({}));
    }
    let expired =
        |machines: &Machines| machines.driver.registry.count("offer").unwrap().states["Expired"];

    machines.driver.tick_ms = 1;
    machines.driver.clock_offset_ms += 120_000;
    machines.driver.wake();
    let alone = expired(&machines);
    machines.driver.apply(&Command::Compact);
    machines.driver.wake();
    let beside_a_caller = expired(&machines) - alone;
    assert!(beside_a_caller > 0 && 3 * beside_a_caller < alone, "{beside_a_caller} of {alone}");

    // Busy callers cannot starve the timers.
    for id in 600..900 {
        machines.driver.apply(&creation(&format!("offer/{id}")));
    }
    machines.driver.wake();
    assert_eq!(expired(&machines), 2 * alone + beside_a_caller);
}

#[test]
fn unused_versions_leave_memory_and_stay_readable() {
    let chart = "states.A.on.go = 'B'\nstates.B.type = 'final'";
    let limits = Limits { max_definitions: 12, kept_versions: 2, ..Limits::default() };
    let mut machines = Machines::with_limits(&[("app", chart)], limits);
    for version in 2..=50 {
        machines.define("app", version, chart);
    }
    machines.restart();
    let registry = &machines.driver.registry;
    assert_eq!(registry.definition("app", Some(7)).unwrap().version(), 7);

    // An instance keeps its version and the later ones, through which it can migrate.
    machines.create("app/old", json!({}));
    for version in 51..=54 {
        machines.define("app", version, chart);
    }
    machines.migrate("app");
    assert_eq!(machines.get("app/old").version, 54);
    assert_eq!(machines.driver.registry.audit(), Vec::<String>::new());
}
