//! Bulk jobs.

use quorate_api::bulk::{BulkCounts, BulkStatus};
use quorate_machine::{BulkAction, BulkCommand, BulkJob, Command, Limits, Reply, Trigger};
use quorate_replica::state_machine::StateMachine;

use crate::store::snapshot::snapshot_bytes;
use crate::support::{Driver, summary};

const JOB: &str = r#"
format = 1
machine = "job"
version = 1
initial = "Queued"
context.n = { type = "int", default = 0 }
[states.Queued]
on.touch = "Queued"
on.die = "Dead"
on.finish = { target = "Done", guard = "ctx.n % 2 == 0" }
on.redrive = "ignore"
[states.Dead]
on.redrive = { target = "Queued", roles = ["support"] }
[states.Done]
type = "final"
"#;

pub(crate) fn delete(force: bool) -> BulkCommand {
    BulkCommand::new("job", BulkAction::Delete { force, skip_undo: false })
}

pub(crate) fn propose(event: &str) -> BulkCommand {
    let trigger = Trigger::Event(event.into());
    BulkCommand {
        action: BulkAction::Propose { trigger, data: None, roles: None },
        ..delete(false)
    }
}

fn in_state(state: &str, bulk: BulkCommand) -> BulkCommand {
    BulkCommand { state: Some(state.into()), ..bulk }
}

fn create(driver: &mut Driver, n: u64) {
    let context = Some(format!(r#"{{"n":{n}}}"#));
    let reply =
        driver.apply(&Command::Create { machine: "job".into(), id: n.to_string(), context });
    assert!(matches!(reply, Reply::Created(_)), "{reply:?}");
}

/// The jobs `0..count`, each with its id as `n`. A step changes two instances.
fn jobs(count: u64) -> Driver {
    let mut driver = Driver::new(Limits { max_instances_per_bulk_step: 2, ..Limits::default() });
    assert_eq!(driver.define(JOB), "job 1: new");
    (0..count).for_each(|n| create(&mut driver, n));
    driver
}

fn start(driver: &mut Driver, bulk: BulkCommand) -> BulkJob {
    driver.start_job(&Command::Bulk(bulk))
}

/// Runs a job to its end. Returns the numbers of scanned, changed, ignored and failed instances.
fn run(driver: &mut Driver, bulk: BulkCommand) -> [u64; 4] {
    let id = start(driver, bulk).id;
    let BulkCounts { scanned, changed, ignored, failed, .. } = driver.finish_job(id).counts;
    [scanned, changed, ignored, failed]
}

fn revisions(driver: &Driver, count: u64) -> Vec<u64> {
    (0..count).map(|n| driver.registry.instance("job", &n.to_string()).unwrap().revision).collect()
}

#[test]
fn a_job_counts_its_failures_and_continues_as_its_dry_run_predicts() {
    let driver = &mut jobs(30);
    let bulk = BulkCommand { condition: Some("ctx.n < 26".into()), ..propose("finish") };
    let plan = driver.dry_run(&Command::Bulk(bulk.clone()));
    assert_eq!(run(driver, bulk), [30, 13, 0, 13]);
    let done = driver.registry.bulk_job(1).unwrap();
    assert_eq!((plan.counts, &plan.failures), (done.counts, &done.failures));
    let examples: Vec<_> = done.failures.iter().map(|(id, it)| (&**id, it.code())).collect();
    assert_eq!(examples.len(), 10);
    assert_eq!(examples[..2], [("1", "guard_failed"), ("11", "guard_failed")]);

    assert_eq!(run(driver, in_state("Queued", propose("redrive"))), [30, 0, 17, 0]);
    assert_eq!(run(driver, delete(false)), [30, 13, 0, 17]);
    assert_eq!(run(driver, delete(true)), [17, 17, 0, 0]);
}

#[test]
fn a_job_visits_each_instance_of_its_start_once_whatever_happens_meanwhile() {
    let driver = &mut jobs(9);
    let id = start(driver, propose("touch")).id;
    create(driver, 90);
    for line in ["propose job/0 touch", "propose job/7 touch"] {
        driver.line(line);
    }
    driver.delete("job", "8", true);
    create(driver, 8);
    assert_eq!(driver.finish_job(id).counts.changed, 8);
    assert_eq!(revisions(driver, 9), [3, 2, 2, 2, 2, 2, 2, 3, 1]);
    assert_eq!(driver.registry.instance("job", "90").unwrap().revision, 1);
}

#[test]
fn a_restore_rewinds_a_job_with_its_effects() {
    let driver = &mut jobs(9);
    driver.actor = Some("ann".into());
    let id = start(driver, propose("touch")).id;
    driver.actor = None;
    driver.wake();
    let middle = snapshot_bytes(&driver.registry);
    driver.finish_job(id);
    driver.registry.restore(&mut &middle[..]).unwrap();
    driver.apply(&Command::PauseCluster);
    driver.wake();
    assert_eq!(driver.registry.bulk_job(id).unwrap().counts.changed, 4);
    driver.apply(&Command::ResumeCluster);
    assert_eq!(driver.finish_job(id).counts.changed, 9);
    assert_eq!(revisions(driver, 9), [2; 9]);
    let history = driver.registry.history("job", "8", None, 9).unwrap();
    assert_eq!(history.records[1].actor.as_deref(), Some("ann"));
}

#[test]
fn jobs_are_bounded_share_the_scheduler_and_can_be_cancelled() {
    let driver = &mut jobs(9);
    let ids: Vec<_> = (0..8).map(|_| start(driver, propose("touch")).id).collect();
    let refused = summary(&driver.apply(&Command::Bulk(propose("touch"))));
    assert!(refused.contains("too many bulk jobs"), "{refused}");
    driver.wake();
    assert!(driver.registry.bulk_jobs().iter().all(|job| job.counts.changed == 4));

    for id in ids {
        let job = driver.start_job(&Command::CancelJob { machine: "job".into(), id });
        assert_eq!(job.status, BulkStatus::Cancelled);
    }
    assert_eq!(driver.registry.wake_at_ms(), None);
    assert_eq!(revisions(driver, 5), [9, 9, 9, 9, 1]);
    (0..300).for_each(|_| drop(start(driver, in_state("Dead", propose("touch")))));
    assert_eq!(driver.registry.bulk_jobs().len(), 256);
}

#[test]
fn jobs_of_one_kind_do_not_block_those_of_another() {
    let driver = &mut jobs(9);
    (0..8).for_each(|_| drop(start(driver, propose("touch"))));
    assert_eq!(run(driver, delete(true))[1], 9);
}

#[test]
fn a_prefix_or_an_equality_on_an_indexed_field_scans_only_its_instances() {
    let driver = &mut Driver::new(Limits::default());
    driver.define(&JOB.replace("[states.Queued]", "indexes = ['ctx.n']\n[states.Queued]"));
    for id in 0..40 {
        driver.line(&format!(r#"propose job/{id} touch create={{"n":{}}}"#, id % 10));
    }
    let by_index = BulkCommand { condition: Some("ctx.n == 7".into()), ..propose("touch") };
    assert_eq!(run(driver, by_index), [4, 4, 0, 0]);
    assert_eq!(run(driver, BulkCommand { prefix: "2".into(), ..propose("touch") }), [11, 11, 0, 0]);
}

/// The clock advances by one second with each entry.
#[test]
fn the_age_counts_at_the_start() {
    let driver = &mut jobs(20);
    let id = start(driver, BulkCommand { min_age_ms: 15_000, ..delete(true) }).id;
    driver.clock_offset_ms += 60_000;
    assert_eq!(driver.finish_job(id).counts.changed, 6);
}

#[test]
fn transitions_check_the_roles_of_the_caller() {
    let driver = &mut jobs(1);
    run(driver, propose("die"));
    for (role, changed) in [("proposer", 0), ("support", 1)] {
        let trigger = Trigger::Event("redrive".into());
        let roles = Some(vec![role.to_owned()]);
        let action = BulkAction::Propose { trigger, data: None, roles };
        assert_eq!(run(driver, BulkCommand::new("job", action))[1], changed);
    }
}

#[test]
fn large_data_makes_steps_smaller() {
    let driver = &mut Driver::new(Limits::default());
    driver.define(JOB);
    (0..100).for_each(|n| create(driver, n));
    let data = Some(format!(r#"{{"x":"{}"}}"#, "x".repeat(60_000)));
    let action = BulkAction::Propose { trigger: Trigger::Event("touch".into()), data, roles: None };
    let job = start(driver, BulkCommand::new("job", action));
    assert!((1..60).contains(&job.counts.changed) && job.is_running(), "{job:?}");
}

#[test]
fn bad_input_starts_no_job() {
    let driver = &mut jobs(3);
    for (bulk, expected) in [
        (propose("dye"), r#"unknown_event: unknown event "dye""#),
        (in_state("Daed", delete(true)), r#"no_transition: unknown state "Daed""#),
        (BulkCommand { condition: Some("ctx.m".into()), ..delete(true) }, "payload_invalid"),
        (BulkCommand { machine: "jobs".into(), ..delete(true) }, "machine_not_found"),
    ] {
        let reply = driver.apply(&Command::Bulk(bulk));
        assert!(driver.describe(&reply).starts_with(expected), "{reply:?}");
    }
    assert!(driver.registry.bulk_jobs().is_empty());
}

#[test]
fn deferred_events_are_counted_apart() {
    let driver = &mut Driver::new(Limits::default());
    driver.define(&JOB.replace("ignore", "defer"));
    create(driver, 0);
    let deferred = BulkCounts { scanned: 1, deferred: 1, ..BulkCounts::default() };
    assert_eq!(start(driver, propose("redrive")).counts, deferred);
}
