//! The test clock. Here `wait` lets real time pass, and `advance` moves the test clock.

use quorate_api::storage::StorageChange;
use quorate_machine::{ClockCommand, Command, EventFilter, Limits, PendingWork};
use quorate_replica::state_machine::StateMachine;
use serde_json::json;

use super::{Jobs, failure, queue};
use crate::support::{Driver, summary};

const HOUR_MS: u64 = 3_600_000;
const START_MS: u64 = 1_000 * HOUR_MS;
const START: Command = Command::Clock(ClockCommand::Start { time_ms: START_MS });
/// Real times before and after that of the test clock.
const REAL_TIMES_MS: [u64; 2] = [HOUR_MS, 9 * START_MS];

fn start_at(real_ms: u64, chart: &str) -> Jobs {
    let mut driver = Driver::new(Limits::default());
    driver.tick_ms = 0;
    driver.clock_offset_ms = real_ms;
    assert_eq!(summary(&driver.apply(&START)), "Done");
    let mut jobs = Jobs { driver, version: 0 };
    jobs.define(chart);
    jobs
}

/// Moves the clock towards `hours` after its start, and returns the milliseconds since that start.
fn advance(jobs: &mut Jobs, hours: u64, waits_for_tasks: bool) -> u64 {
    let step = ClockCommand::Step { until_ms: START_MS + hours * HOUR_MS, waits_for_tasks };
    for _ in 0..30 {
        jobs.driver.apply(&Command::Clock(step));
    }
    assert_ne!(jobs.driver.registry.pending_work(false), Some(PendingWork::Background));
    jobs.driver.registry.test_time_ms().unwrap() - START_MS
}

#[test]
fn only_an_unused_registry_gets_a_test_clock() {
    let mut with_instance = Driver::new(Limits::default());
    with_instance.line("create lifecycle/1");
    for mut driver in [with_instance, Jobs::new(&queue("")).driver] {
        let step = ClockCommand::Step { until_ms: START_MS, waits_for_tasks: false };
        assert_eq!(summary(&driver.apply(&START)), "Unknown");
        assert_eq!(summary(&driver.apply(&Command::Clock(step))), "Unknown");
        assert_eq!(driver.registry.test_time_ms(), None);
    }
}

#[test]
fn each_timer_fires_at_its_own_time_and_only_when_the_clock_is_advanced() {
    for real_ms in REAL_TIMES_MS {
        let chart = "states.A.after.tick = { every = '2h', assign.n = 'ctx.n + 1' }";
        let mut jobs = start_at(real_ms, chart);
        jobs.add("a");
        assert_eq!(jobs.wait(2 * START_MS), 0);
        assert_eq!(advance(&mut jobs, 7, true), 7 * HOUR_MS);
        let times: Vec<u64> = jobs.history("a").iter().map(|it| it.time_ms - START_MS).collect();
        assert_eq!(times, [0, 2, 4, 6].map(|hours| hours * HOUR_MS));

        // Neither a restart nor a step sets the clock back.
        let snapshot = jobs.snapshot();
        jobs.driver.registry = quorate_machine::Registry::new();
        jobs.driver.registry.restore(&mut &snapshot[..]).unwrap();
        assert_eq!(summary(&jobs.driver.apply(&START)), "Done");
        assert_eq!(advance(&mut jobs, 1, true), 7 * HOUR_MS);
    }
}

#[test]
fn an_advance_takes_no_events_from_a_reader_of_the_feed() {
    let mut jobs =
        start_at(HOUR_MS, "states.A.after.tick = { every = '30d', assign.n = 'ctx.n + 1' }");
    jobs.add("a");
    let position = jobs.driver.registry.feed_end().unwrap().log;
    assert_eq!(advance(&mut jobs, 100 * 24, true), 100 * 24 * HOUR_MS);
    let page = jobs.driver.registry.feed_after(position, &EventFilter::default(), 9).unwrap();
    assert_eq!(page.events.len(), 3);
}

#[test]
fn the_clock_waits_for_workers_but_not_for_delays_rates_or_pauses() {
    for real_ms in REAL_TIMES_MS {
        let mut jobs = start_at(real_ms, &queue("rate = { perKey = 1, per = '1h' }"));
        let pending = |jobs: &Jobs| jobs.driver.registry.pending_work(true).unwrap().to_string();
        jobs.add("a1 a2");
        assert_eq!(advance(&mut jobs, 9, true), 0);
        assert_eq!(pending(&jobs), "a worker to take the task `work` of `m`");
        let lease = jobs.start();
        assert_eq!(advance(&mut jobs, 9, true), 0);
        assert_eq!(pending(&jobs), "a worker to finish the task `work` of `m`");

        let mut report = failure("busy");
        report["delay_ms"] = json!(5 * HOUR_MS);
        jobs.report(lease, report);
        assert_eq!(advance(&mut jobs, 9, true), HOUR_MS);
        assert_eq!(jobs.drain(1), "a2");
        assert_eq!(advance(&mut jobs, 9, true), 5 * HOUR_MS);
        jobs.update(json!({ "paused": true }));
        assert_eq!(advance(&mut jobs, 9, true), 9 * HOUR_MS);
    }
}

#[test]
fn leases_and_timeouts_follow_real_time() {
    for real_ms in REAL_TIMES_MS {
        let chart = queue("lease = '10s'\ntimeout = '15s'\nretry.attempts = 1");
        let mut jobs = start_at(real_ms, &chart);
        jobs.add("alive dead");
        let tasks = jobs.poll(2);
        assert_eq!((tasks[0].expires_in_ms, tasks[0].timeout_ms), (10_000, 15_000));
        assert_eq!(advance(&mut jobs, 24, false), 24 * HOUR_MS);
        jobs.wait(9_999);
        assert_eq!(jobs.renew(tasks[0].lease, None), "held 10000");
        assert_eq!(jobs.status("dead"), "A running");

        jobs.wait(1);
        assert_eq!(jobs.status("dead"), "A failed lease_expired");
        assert_eq!(jobs.status("alive"), "A running");
        jobs.wait(9_999);
        assert_eq!(jobs.status("alive"), "A failed timeout");
        assert_eq!(jobs.driver.registry.wake_at_ms(), None);
    }
}

#[test]
fn a_paused_cluster_does_not_wake_for_its_leases() {
    let mut jobs = start_at(HOUR_MS, &queue("lease = '10s'\nretry.attempts = 1"));
    jobs.add("a");
    jobs.start();
    jobs.driver.apply(&Command::PauseCluster);
    assert_eq!(jobs.driver.registry.wake_at_ms(), None);
    jobs.driver.apply(&Command::ResumeCluster);
    jobs.wait(10_000);
    assert_eq!(jobs.status("a"), "A failed lease_expired");
}

fn exceed_quota(jobs: &mut Jobs) {
    let change = StorageChange { quota_bytes: Some(1), ..Default::default() };
    jobs.driver.apply(&Command::Configure(change));
}

#[test]
fn waiting_work_neither_slows_the_clock_nor_needs_it() {
    let chart = r#"
        states.A.on.go.send = { machine = "m", id = "'b'", event = "end", create = true }
        states.A.on.end = "Done"
    "#;
    let mut jobs = start_at(HOUR_MS, chart);
    jobs.add("a");
    exceed_quota(&mut jobs);
    jobs.driver.line("propose m/a go");
    assert_eq!(advance(&mut jobs, 365 * 24, true), 365 * 24 * HOUR_MS);
    assert_eq!(jobs.driver.registry.instance("m", "a").unwrap().waiting.len(), 1);

    jobs.driver.set_quota(u64::MAX);
    jobs.wait(0);
    assert_eq!(jobs.get("b").state, "Done");
}
