//! Tasks that have lost their lease, and operators who end the wait for a retry.

use quorate_api::task::{TaskId, TaskStatus};
use quorate_machine::task::{Operation, TaskReply};
use quorate_machine::{BulkJob, Command, Limits};
use serde_json::json;

use super::{Jobs, failure, instances, permanent, queue};

/// Returns a queue whose worker has died with these tasks.
fn after_crash(ids: &str) -> Jobs {
    let mut jobs = Jobs::new(&queue("retry.delay = '0ms'"));
    jobs.add(ids);
    jobs.poll(9);
    jobs.wait(30_000);
    jobs
}

fn retry_all(jobs: &mut Jobs) -> BulkJob {
    jobs.driver.start_job(&Command::RetryTasks { machine: "m".into(), task: None })
}

#[test]
fn each_worker_gets_one_suspect_and_the_other_tasks_pass_the_rest() {
    let mut jobs = after_crash("a1 a2 a3");
    jobs.add("a4 a5+");
    let tasks = jobs.poll(9);
    assert_eq!(instances(&tasks), "a5+ a1 a4");
    assert_eq!(tasks[1].attempt, 2);
    assert_eq!(jobs.poll(9), []);
    let other = json!({ "worker": "other", "tasks": ["work"], "max": 9 });
    assert_eq!(instances(&jobs.poll_with(other)), "a2");
    // The worker has survived this attempt.
    jobs.report(tasks[1].lease, failure("flaky"));
    assert_eq!(instances(&jobs.poll(9)), "a3 a1");
}

#[test]
fn a_suspect_is_cleared_once_its_worker_has_renewed_it_for_one_lease_period() {
    let mut jobs = after_crash("long short");
    let lease = jobs.poll(9)[0].lease;
    for expected in ["", "short"] {
        jobs.wait(20_000);
        jobs.renew(lease, None);
        assert_eq!(instances(&jobs.poll(9)), expected);
    }
}

#[test]
fn an_operator_can_let_suspects_run_together() {
    let mut jobs = after_crash("a b c");
    assert!(jobs.queue().has_suspects);
    assert_eq!(retry_all(&mut jobs).counts.changed, 3);
    assert_eq!(instances(&jobs.poll(9)), "a b c");
}

#[test]
fn a_retry_of_all_tasks_takes_steps_and_visits_each_task_once() {
    let limits = Limits { max_tasks_per_step: 1, ..Limits::default() };
    let mut jobs = Jobs::with_limits(&queue("retry.delay = '1h'"), limits);
    jobs.add("a b c");
    let tasks = jobs.poll(9);
    for (task, report) in tasks.iter().zip([failure("x"), failure("x"), permanent("x")]) {
        jobs.report(task.lease, report);
    }
    let job = retry_all(&mut jobs).id;
    for expected in ["a", "b"] {
        let again = jobs.poll(9);
        assert_eq!(instances(&again), expected);
        assert_eq!(again[0].attempt, 2);
        jobs.report(again[0].lease, failure("x"));
        jobs.driver.wake();
    }
    assert_eq!(jobs.driver.finish_job(job).counts.changed, 2);

    let ids = vec![TaskId { epoch: 0, ..tasks[0].id }, tasks[1].id, tasks[2].id];
    let TaskReply::Retried(step) = jobs.send(Operation::Retry { task: None, ids }) else {
        panic!()
    };
    assert_eq!(step.skipped, [(0, None), (2, Some(TaskStatus::Failed))]);
    assert_eq!(jobs.drain(9), "b");
}
