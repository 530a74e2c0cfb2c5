//! What outages and timeouts do to leases.

use quorate_api::task::{CompleteTask, Lease};
use quorate_machine::{Command, Limits};
use quorate_replica::state_machine::{OnDisk, StateMachine};
use serde_json::json;

use super::{Jobs, failure, permanent, queue};

const HOUR_MS: u64 = 3_600_000;

#[test]
fn a_report_can_be_the_first_entry_after_an_outage_that_outlasts_the_timeout() {
    let mut jobs = Jobs::new(&queue("retry.attempts = 1"));
    jobs.add("a");
    let lease = jobs.start();
    jobs.driver.clock_offset_ms += HOUR_MS;
    jobs.driver.epoch += 1;
    assert_eq!(jobs.complete(lease), "completed");
}

#[test]
fn a_new_leader_grants_each_lease_its_own_length() {
    let mut jobs = Jobs::new(&queue("lease = '9s'"));
    jobs.add("a b");
    jobs.start();
    jobs.define(&queue("lease = '3s'"));
    jobs.wait(8_000);
    jobs.start();
    jobs.driver.epoch += 1;
    jobs.wait(60_000);
    assert_eq!(jobs.get("a").tasks[0].lease_expires_ms, Some(jobs.driver.now_ms() + 9_000));
    for (id, left_ms) in [("b", 3_000), ("a", 6_000)] {
        jobs.wait(left_ms - 1);
        assert_eq!(jobs.status(id), "A running");
        jobs.wait(1);
        assert_eq!(jobs.status(id), "A scheduled lease_expired");
    }
}

#[test]
fn an_election_writes_nothing_for_a_lease() {
    let mut jobs = Jobs::new(&queue(""));
    jobs.add("a");
    jobs.start();
    // The driver takes a checkpoint after every third entry.
    jobs.update(json!({}));
    let unsaved_bytes = jobs.driver.registry.unsaved_bytes();
    jobs.driver.epoch += 1;
    assert_eq!(jobs.wait(HOUR_MS), 1);
    assert_eq!(jobs.driver.registry.unsaved_bytes(), unsaved_bytes);
}

#[test]
fn a_freeze_extends_leases_but_punctual_timer_entries_end_them() {
    for frozen_ms in [29_999, 30_000, 300_000] {
        let limits = Limits { max_timer_lag_ms: Some(1_000), ..Limits::default() };
        let mut jobs = Jobs::with_limits(&queue(""), limits);
        jobs.add("a");
        jobs.start();
        jobs.wait(frozen_ms);
        for _ in 0..30 {
            assert_eq!(jobs.status("a"), "A running");
            jobs.wait(1_000);
        }
        assert_eq!(jobs.status("a"), "A scheduled lease_expired");
    }
}

#[test]
fn no_lease_ends_while_its_machine_is_suspended() {
    let mut jobs = Jobs::new(&queue(""));
    jobs.add("a");
    let lease = jobs.start();
    jobs.driver.registry.suspend("m");
    jobs.wait(HOUR_MS);
    assert_eq!(jobs.renew(lease, None), "cancelled 30000");
    jobs.wait(HOUR_MS);
    jobs.driver.apply(&Command::Resume { machine: "m".into() });
    jobs.wait(29_999);
    assert_eq!(jobs.complete(lease), "completed");
}

#[test]
fn an_attempt_that_has_timed_out_keeps_its_place_until_it_reports() {
    for limit in ["ordered = true", "concurrency.max = 1"] {
        for (report, status) in [
            (json!({ "action": "complete" }), "Done"),
            (json!({ "action": "release" }), "A scheduled timeout"),
            (failure("interrupted"), "A scheduled timeout"),
            (permanent("declined"), "A failed declined"),
            (failure("output_invalid"), "Done"),
        ] {
            let mut jobs = Jobs::new(&queue(&format!("timeout = '1s'\n{limit}")));
            jobs.add("a1 a2");
            let lease = jobs.start();
            jobs.wait(29_999);
            assert_eq!(jobs.poll(9), []);
            jobs.report(lease, report);
            assert_eq!(jobs.status("a1"), status);
        }
    }
}

#[test]
fn only_the_lease_that_a_transaction_has_used_counts_as_completed() {
    let mut jobs = Jobs::new(&queue(""));
    jobs.add("a");
    let complete = |jobs: &Jobs, lease| {
        jobs.command(CompleteTask { lease, output: Some(json!({})), append_failed: false })
    };
    let old = jobs.start();
    // The second step is rejected, which undoes the first.
    jobs.driver.apply(&Command::Transact(vec![complete(&jobs, old), complete(&jobs, old)]));
    assert_eq!(jobs.report(old, json!({ "action": "release" })), "released");
    assert_eq!(jobs.renew(old, None), "lost 0");

    let lease = jobs.start();
    jobs.driver.apply(&Command::Transact(vec![complete(&jobs, lease)]));
    jobs.wait(HOUR_MS);
    assert_eq!(jobs.renew(lease, None), "completed 0");
    assert_eq!(jobs.report(lease, failure("late")), "already_completed");
    // After a restore, another lease can differ only in its epoch.
    for other in [old, Lease { epoch: lease.epoch + 1, ..lease }] {
        assert_eq!(jobs.renew(other, None), "lost 0");
        assert_eq!(jobs.complete(other), "lease_lost");
    }
}
