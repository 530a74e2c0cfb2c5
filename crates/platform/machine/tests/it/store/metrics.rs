//! What the registry counts for metrics, and the limits on the number of series.

use quorate_machine::{
    Command, Counted, Limits, MAX_SERIES, MAX_SERIES_PER_MACHINE, OVERFLOW_LABEL, Series,
    StateUsage,
};
use quorate_replica::state_machine::StateMachine;

use super::snapshot::snapshot_bytes;
use crate::support::{Driver, propose};

fn job(version: u64, first_states: &str) -> String {
    format!(
        "format = 1\nmachine = 'job'\nversion = {version}\ninitial = 'Queued'\n{first_states}
        [states.Queued]\non.start = 'Running'
        [states.Running]\ntimeout = '1m'\nonTimeout = 'Queued'\non.finish = 'Done'
        [states.Done]\ntype = 'final'\n"
    )
}

fn with_jobs(ids: &[&str]) -> Driver {
    let mut driver = Driver::new(Limits::default());
    driver.define(&job(1, ""));
    ids.iter().for_each(|id| drop(driver.line(&format!("create job/{id}"))));
    driver
}

fn counters(driver: &Driver) -> Vec<String> {
    let line = |(Series { machine, counted }, value): (Series, u64)| match counted {
        Counted::Transitions { from, event, to } => {
            format!("{machine} {from} {event} {to} {value}")
        }
        Counted::TimerFailures { state, timer } => {
            format!("{machine} {state} {timer} failed {value}")
        }
        Counted::Rejections(code) => format!("{machine} {} {value}", code.as_str()),
    };
    driver.registry.counters().into_iter().map(line).collect()
}

#[test]
fn each_edge_has_one_counter_for_all_versions() {
    let mut driver = with_jobs(&["a", "b"]);
    driver.define(&job(2, "[states.Archived]\non.add = 'Queued'"));
    driver.line("create job/c");
    driver.line("propose job/c start");
    driver.line("propose job/a start");
    driver.line("propose job/b start");
    driver.line("propose job/a !Done");
    driver.clock_offset_ms += 60_000;
    driver.fire_timeouts();
    assert_eq!(
        counters(&driver),
        [
            "job Queued start Running 3",
            "job Running (force) Done 1",
            "job Running (timeout) Queued 2",
        ]
    );
    let snapshot = snapshot_bytes(&driver.registry);
    let before = counters(&driver);
    driver.registry.restore(&mut &*snapshot).unwrap();
    assert_eq!(counters(&driver), before, "counters are replicated");
}

#[test]
fn a_rolled_back_transaction_counts_only_as_a_rejection() {
    let mut driver = with_jobs(&["a", "b"]);
    driver.line("propose job/a start");
    let steps = ["job/b start", "job/b finish", "job/b finish"];
    driver.apply(&Command::Transact(steps.map(propose).to_vec()));
    assert_eq!(counters(&driver), ["job Queued start Running 1", "job final 1"]);
}

#[test]
fn names_that_callers_make_up_do_not_become_labels() {
    let mut driver = with_jobs(&["a"]);
    for name in ["x", "y"] {
        driver.line(&format!("create {name}/a"));
        driver.line(&format!("propose job/a {name}"));
    }
    assert_eq!(counters(&driver), ["job unknown_event 2", "(other) machine_not_found 2"]);
    driver.line("propose job/a >Nowhere");
    assert!(!counters(&driver).concat().contains("Nowhere"));
}

#[test]
fn the_oldest_instance_is_found_in_all_versions() {
    let mut driver = with_jobs(&["a", "b", "c"]);
    let created_c_ms = driver.now_ms();
    driver.define(&job(2, ""));
    for line in ["create job/d", "propose job/a !Done", "propose job/b !Done"] {
        driver.line(line);
    }
    let usage = driver.registry.state_usage().unwrap();
    let of_job = usage.iter().filter(|usage| &*usage.machine == "job");
    assert_eq!(
        of_job.map(|it| (&*it.state, it.instances, it.oldest_since_ms)).collect::<Vec<_>>(),
        [("Done", 2, None), ("Queued", 2, Some(created_c_ms)), ("Running", 0, None)]
    );
    for (id, version) in [("c", 1), ("d", 2)] {
        let queued = &driver.registry.statistics("job", 0).unwrap().states[1];
        assert_eq!(queued.oldest_version, Some(version));
        driver.line(&format!("propose job/{id} !Done"));
    }
}

#[test]
fn an_instance_waits_unless_its_state_is_final_in_its_own_version() {
    let mut driver = with_jobs(&["a", "b"]);
    driver.line("propose job/a !Done");
    driver.define(
        "format = 1\nmachine = 'job'\nversion = 2\ninitial = 'Done'
        states.Done.on.queue = 'Queued'\nstates.Queued.type = 'final'",
    );
    let states = driver.registry.statistics("job", 0).unwrap().states;
    let found: Vec<_> = states.iter().map(|it| (&*it.state, it.oldest_version)).collect();
    assert_eq!(found, [("Done", None), ("Queued", Some(1))]);
}

#[test]
fn series_beyond_the_limits_are_summed_up_and_a_deletion_makes_room() {
    let machines = MAX_SERIES / MAX_SERIES_PER_MACHINE + 2;
    let states = MAX_SERIES_PER_MACHINE + 10;
    let mut driver = Driver::new(Limits::default());
    let ring: String =
        (0..states).map(|at| format!("states.s{at}.on.go = 's{}'\n", (at + 1) % states)).collect();
    for machine in 0..machines {
        driver.define(&format!(
            "format = 1\nmachine = 'm{machine}'\nversion = 1\ninitial = 's0'\n{ring}"
        ));
        driver.line(&format!("create m{machine}/a"));
        // This ends in `s99`, which sorts last.
        (0..states + 99).for_each(|_| drop(driver.line(&format!("propose m{machine}/a go"))));
    }
    let values: Vec<_> = driver.registry.counters().into_iter().map(|(_, value)| value).collect();
    // One sum for each machine that has reached its limit, and one for all other machines.
    assert_eq!(values.len(), MAX_SERIES + MAX_SERIES / MAX_SERIES_PER_MACHINE + 1);
    assert_eq!(values.iter().sum::<u64>(), (machines * (states + 99)) as u64);
    assert!(counters(&driver).contains(&"m0 (other) (other) (other) 10".to_owned()));

    let usage = driver.registry.state_usage().unwrap();
    assert_eq!(usage.len(), MAX_SERIES + 2);
    let occupied = usage.iter().filter(|usage| usage.instances > 0);
    let row = |usage: &StateUsage| {
        assert_eq!(&*usage.state, OVERFLOW_LABEL);
        format!("{} {}", usage.machine, usage.instances)
    };
    assert_eq!(
        occupied.map(row).collect::<Vec<_>>(),
        ["m0 1", "m1 1", "m2 1", "m3 1", "m4 1", "(other) 2"]
    );

    driver.delete("m0", "a", true);
    driver.apply(&Command::Drop { machine: "m0".into(), force: true });
    driver.line("propose m6/a go");
    let after = counters(&driver);
    assert!(after.iter().all(|line| !line.starts_with("m0")));
    // A count keeps its labels, so the free slot goes to a new one.
    assert!(after.iter().all(|line| !line.starts_with("m6")));
    driver.line("propose m6/a !s0");
    assert!(counters(&driver).contains(&"m6 s100 (force) s0 1".to_owned()));
}
