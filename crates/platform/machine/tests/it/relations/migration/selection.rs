//! Which instances a job migrates.

use quorate_machine::{Limits, MigrateCommand, Reason};
use serde_json::json;

use super::{Machines, plain, start, start_with};
use crate::support::propose;

const CHART: &str = "states.A.on.go = 'Done'";

#[test]
fn a_condition_and_a_limit_select_instances_and_a_limit_skips_finished_ones() {
    let mut machines = start(CHART);
    machines.propose("m/p go");
    for n in 2..=4 {
        machines.create(&format!("m/{n}"), json!({ "n": n }));
    }
    machines.revise(CHART);
    let versions = |it: &Machines| ["m/p", "m/2", "m/3", "m/4"].map(|id| it.get(id).version);
    let some = MigrateCommand { condition: Some("ctx.n != 2".into()), ..plain() };
    machines.checked_step(MigrateCommand { limit: Some(1), ..some.clone() });
    assert_eq!(versions(&machines), [1, 1, 2, 1]);
    machines.checked_step(MigrateCommand { limit: Some(9), ..some.clone() });
    assert_eq!(versions(&machines), [1, 1, 2, 2]);
    machines.checked_step(some);
    assert_eq!(versions(&machines), [2, 1, 2, 2]);
}

#[test]
fn a_busy_instance_is_tried_again() {
    let chart = "states.A.on = { bump = 'defer', go = 'B' }\nstates.B.on.go = 'Done'";
    let mut machines = start_with(chart, Limits { catch_up_budget: 1, ..Limits::default() });
    machines.revise(chart);
    for _ in 0..10 {
        machines.propose("m/p bump");
    }
    machines.driver.apply(&propose("m/p go"));

    // Nothing lets the instance catch up between these steps, and the dry run still ends.
    let plan = machines.driver.plan_migration("m");
    assert_eq!(plan[0].outcome.as_ref().unwrap_err().1.code().as_str(), "instance_busy");

    let first = machines.driver.migrate(plain());
    assert_eq!(first.groups, []);
    assert_eq!(machines.driver.finish_job(first.id).counts.changed, 1);
    assert_eq!(machines.field("m/p", "n"), 11);
}

#[test]
fn a_newer_version_stops_a_migration() {
    let mut machines =
        start_with(CHART, Limits { max_instances_per_bulk_step: 1, ..Limits::default() });
    machines.create("m/q", json!({}));
    machines.revise(CHART);
    let id = machines.driver.migrate(plain()).id;
    machines.revise(CHART);
    let job = machines.driver.finish_job(id);
    assert_eq!((job.counts.changed, job.error), (1, Some(Reason::NotLatestVersion { latest: 3 })));
}
