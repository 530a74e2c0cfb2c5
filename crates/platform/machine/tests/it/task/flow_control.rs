//! Priorities, keys, limits, rates and order.

use quorate_machine::{Limits, Topic};
use serde_json::json;

use super::{Changes, Jobs, failure, instances, permanent, queue};

#[test]
fn priorities_come_first_and_keys_take_turns_with_any_number_of_slots() {
    for slots in [1, 2, 4, 100] {
        let mut jobs = Jobs::new(&queue(""));
        jobs.add("a- a1 a2 a3 a4 b1 b2 c1 c+ c++ a+");
        assert_eq!(jobs.drain(slots), "c++ c+ a+ a1 b1 c1 a2 b2 a3 a4 a-");
    }
}

#[test]
fn the_order_is_the_same_however_many_tasks_the_record_of_a_key_lists() {
    for max_tasks_in_key_record in 1..=7 {
        let limits = Limits { max_tasks_in_key_record, ..Limits::default() };
        let mut jobs = Jobs::with_limits(&queue(""), limits);
        jobs.add("a1 a2 a3 a4 a- b1 b2");
        let lease = jobs.start();
        jobs.complete(lease);
        jobs.add("a5 a+1 a+2");
        jobs.propose("a3 cancel");
        assert_eq!(jobs.drain(3), "a+1 a+2 b1 a2 b2 a4 a5 a-");
        assert_eq!(jobs.stored_keys(), 0);
    }
}

/// A start costs 44 units, and a seek would add 40 to each.
#[test]
fn a_poll_over_many_keys_needs_no_seek_for_each() {
    let limits = Limits { task_budget: 26 * 60, ..Limits::default() };
    let mut jobs = Jobs::with_limits(&queue(""), limits);
    ('a'..='z').for_each(|key| jobs.add(&format!("{key}1 {key}2")));
    assert_eq!(jobs.poll(26).len(), 26);
}

#[test]
fn a_backlog_does_not_delay_a_key_that_comes_later() {
    let mut jobs = Jobs::new(&queue(""));
    (0..60).for_each(|number| jobs.add(&format!("a{number}")));
    jobs.poll(4);
    jobs.add("b");
    assert_eq!(instances(&jobs.poll(3)), "a4 b a5");
}

#[test]
fn urgent_tasks_neither_cost_nor_win_a_key_its_turn_in_another_priority() {
    let mut jobs = Jobs::new(&queue(""));
    jobs.add("a1 a2 b1 b2 c1 c2");
    for (round, expected) in ["a1", "b1", "c1", "a2", "b2", "c2"].into_iter().enumerate() {
        jobs.add(&format!("a+{round}"));
        assert_eq!(instances(&jobs.poll(2)), format!("a+{round} {expected}"));
    }
}

#[test]
fn a_released_task_goes_to_the_back() {
    let mut jobs = Jobs::new(&queue(""));
    jobs.add("a1 a2");
    let lease = jobs.start();
    jobs.report(lease, json!({ "action": "release" }));
    assert_eq!(jobs.drain(1), "a2 a1");
}

#[test]
fn the_names_of_a_poll_take_turns_even_with_one_slot() {
    let other =
        "states.A.on.move = 'B'\nstates.B.invoke.task = 'other'\ntasks.other.key = 'ctx.key'";
    for key in [None, Some("a")] {
        let mut jobs = Jobs::new(&format!("{other}\n{}", queue("")));
        jobs.add("a1 a2 a3 a4");
        jobs.propose("a1 move");
        jobs.propose("a2 move");
        let poll = json!({ "tasks": ["work", "other"], "key": key });
        let names = [(); 4].map(|()| jobs.poll_with(poll.clone()).remove(0).task);
        assert!(names.windows(2).all(|pair| pair[0] != pair[1]), "{names:?}");
    }
}

#[test]
fn concurrency_holds_over_all_polls_and_for_each_key() {
    let mut jobs = Jobs::new(&queue("concurrency = { max = 3, perKey = 2 }"));
    jobs.add("a1 a2 a3 b1 b2 b3");
    let of_b = jobs.poll_with(json!({ "tasks": ["work"], "max": 9, "key": "b" }));
    assert_eq!(instances(&of_b), "b1 b2");
    assert_eq!(instances(&jobs.poll(9)), "a1");
    jobs.complete(of_b[0].lease);
    assert_eq!(instances(&jobs.poll(9)), "b3");
    // An override of one number leaves the other in force.
    jobs.update(json!({ "overrides": { "concurrency": { "max": 9 } } }));
    assert_eq!(instances(&jobs.poll(9)), "a2");
}

#[test]
fn a_rate_is_a_sliding_window_that_counts_retries() {
    let mut jobs = Jobs::new(&queue("rate = { max = 3, per = '1s' }\nretry.delay = '0ms'"));
    jobs.add("a");
    let lease = jobs.start();
    jobs.report(lease, failure("flaky"));
    jobs.wait(600);
    jobs.add("b c d e f");
    assert_eq!(jobs.drain(9), "a b");
    assert_eq!(jobs.wait(399), 0);
    assert_eq!(jobs.drain(9), "");
    let changes = Changes::of(&mut jobs);
    jobs.wait(1);
    assert!(changes.take().contains(&Topic::tasks("m")));
    assert_eq!(jobs.drain(9), "c");
    jobs.wait(600);
    assert_eq!(jobs.drain(9), "d e");
}

#[test]
fn the_rate_of_a_key_outlasts_its_tasks_and_is_then_forgotten() {
    let mut jobs = Jobs::new(&queue("rate = { perKey = 1, per = '1s' }"));
    jobs.add("a1");
    jobs.drain(1);
    jobs.add("a2 b1");
    assert_eq!(jobs.drain(9), "b1");
    jobs.wait(1_000);
    assert_eq!(jobs.drain(9), "a2");
    jobs.wait(1_000);
    assert_eq!(jobs.stored_keys(), 0);
}

#[test]
fn order_holds_across_priorities_retries_and_failures() {
    let mut jobs = Jobs::new(&queue("ordered = true"));
    jobs.add("a1 a+ a3 b1 b2");
    let lease = jobs.start();
    jobs.report(lease, failure("flaky"));
    assert_eq!(jobs.drain(9), "b1 b2");
    jobs.wait(1_000);
    let lease = jobs.start();
    jobs.report(lease, permanent("broken"));
    assert_eq!(jobs.drain(9), "");
    jobs.repair(json!({ "action": "retry", "filter": {} }));
    assert_eq!(jobs.drain(9), "a1 a+ a3");
}

#[test]
fn new_settings_apply_to_open_tasks_in_bounded_steps() {
    let limits = Limits { max_tasks_per_step: 1, ..Limits::default() };
    let mut jobs = Jobs::with_limits(&queue(""), limits);
    jobs.add("a1 b1 c1 a2 b2 c2");
    jobs.poll(3);
    jobs.add("d1 d+");
    // A stricter rule applies immediately, before any wake entry has gone through the keys.
    jobs.define(&queue("ordered = true\nlease = '5s'"));
    let tasks = jobs.poll(9);
    assert_eq!(instances(&tasks), "d1");
    assert_eq!(tasks[0].lease_ms, 5_000);
    jobs.define(&queue(""));
    assert_eq!(jobs.wait(0), 4);
    assert_eq!(instances(&jobs.poll(9)), "d+ a2 b2 c2");
}

/// A poll that looked at the blocked keys would spend this budget on them.
#[test]
fn a_poll_does_not_visit_keys_that_are_held_up() {
    for settings in
        ["ordered = true", "concurrency.perKey = 1", "rate = { perKey = 1, per = '1h' }"]
    {
        let limits = Limits { task_budget: 1, ..Limits::default() };
        let mut jobs = Jobs::with_limits(&queue(settings), limits);
        for key in 'a'..='z' {
            jobs.add(&format!("{key}1 {key}2"));
            assert_eq!(instances(&jobs.poll(1)), format!("{key}1"));
        }
    }
}

#[test]
fn a_worker_for_one_key_leaves_the_place_that_it_frees_to_the_polls_that_wait() {
    let mut jobs = Jobs::new(&queue("concurrency.max = 1"));
    jobs.add("a1 a2 a3 b1");
    let lease = jobs.start();
    let reports = json!([{ "lease": lease, "action": "complete" }]);
    assert_eq!(jobs.poll_with(json!({ "tasks": ["work"], "key": "a", "reports": reports })), []);
    let of_b = jobs.poll_with(json!({ "tasks": ["work"], "key": "b" }));
    assert_eq!(instances(&of_b), "b1");

    // A worker for all keys serves them in turn, so it may continue immediately.
    let reports = json!([{ "lease": of_b[0].lease, "action": "complete" }]);
    assert_eq!(instances(&jobs.poll_with(json!({ "tasks": ["work"], "reports": reports }))), "a2");
}

#[test]
fn a_worker_for_one_key_reports_and_polls_at_once_but_leaves_the_last_place() {
    for (limit, expected) in [
        ("concurrency.max = 4", "a2 a3"),
        ("rate = { max = 4, per = '1h' }", "a2 a3"),
        ("concurrency.perKey = 4", "a2 a3 a4 a5"),
    ] {
        let mut jobs = Jobs::new(&queue(limit));
        jobs.add("a1 a2 a3 a4 a5 a6");
        let reports = json!([{ "lease": jobs.start(), "action": "complete" }]);
        let poll = json!({ "tasks": ["work"], "key": "a", "max": 9, "reports": reports });
        assert_eq!(instances(&jobs.poll_with(poll)), expected, "{limit}");
    }
}
