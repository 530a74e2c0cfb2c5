//! Polls for several tasks, after random commands. `testing/swarm` checks the other rules of queues.

use quorate_api::task::Lease;
use quorate_machine::task::{Action, LeaseRequest, Operation, Output, Renewal, Report};
use quorate_machine::{Command, Limits};
use serde_json::json;

use super::{Jobs, failure, permanent, success};
use crate::support::propose;

const INSTANCES: u32 = 16;

fn chart(rng: &mut fastrand::Rng) -> String {
    let settings = [
        "",
        "ordered = true",
        "concurrency.perKey = 2",
        "rate = { perKey = 2, max = 5, per = '3s' }",
    ];
    let settings = rng.choice(settings).unwrap();
    let parent = rng.choice(["", "invoke.task = 'work'"]).unwrap();
    format!(
        r##"
        on.bump.assign.n = "(ctx.n + 1) % 4"
        states.Stopping = {{ compensate = true, onDone = "A" }}
        [states.A]
        initial = "One"
        {parent}
        on.cancel = "Stopping"
        states.One.invoke = {{ task = "work", onDone = "Two", onError = "#Stopping" }}
        states.Two = {{ invoke = {{ task = "work", onDone = "One" }}, after.4s = "One" }}
        [tasks.work]
        key = "12 / ctx.n > 0 ? ctx.key : ''"
        priority = "ctx.n / 3"
        output.id = {{ type = "int", optional = true }}
        lease = "5s"
        retry.attempts = 2
        {settings}
        "##
    )
}

/// Compares a poll with its forecast, and with single polls of a copy, which read nothing ahead.
fn checked_poll(jobs: &mut Jobs, max: u32) -> Vec<Lease> {
    jobs.wait(0);
    let request = LeaseRequest { worker: "w".into(), tasks: vec!["work".into()], max, key: None };
    let forecast = jobs.driver.registry.startable_tasks("m", &request).unwrap();
    let copy = jobs.driver.registry.clone();
    let original = std::mem::replace(&mut jobs.driver.registry, copy);
    let singly: Vec<_> = (0..max).flat_map(|_| jobs.poll(1)).collect();
    jobs.driver.registry = original;
    assert_eq!(jobs.poll(max), singly);
    assert_eq!(forecast as usize, singly.len());
    singly.iter().map(|task| task.lease).collect()
}

fn act_as_worker(jobs: &mut Jobs, lease: Lease, rng: &mut fastrand::Rng) {
    let garbage = rng.choice(["", "{", "\0", "{\"id\":1e999}"]).unwrap().to_owned();
    match rng.u32(..8) {
        0 => _ = jobs.report(lease, failure("flaky")),
        1 => _ = jobs.report(lease, permanent("broken")),
        2 => {
            _ = jobs.report(
                lease,
                json!({ "action": "release", "delay_ms": rng.choice([0, 9, u64::MAX]) }),
            )
        }
        3 => _ = jobs.send(Operation::Renew(vec![Renewal { lease, progress: Some(garbage) }])),
        4 => {
            let reports = vec![Report {
                lease,
                action: Action::Complete(Output::Json(garbage)),
                append_failed: false,
            }];
            jobs.send(Operation::Poll { reports, request: None });
        }
        _ => _ = jobs.report(lease, success(json!({ "id": 1 }))),
    }
}

fn run(seed: u64) {
    let rng = &mut fastrand::Rng::with_seed(seed);
    let limits = Limits { max_tasks_per_step: 2, max_tasks_in_key_record: 2, ..Limits::default() };
    let mut jobs = Jobs::with_limits(&chart(rng), limits);
    let mut leases = Vec::new();
    for _ in 0..500 {
        let id = rng.u32(..INSTANCES).to_string();
        match rng.u32(..30) {
            0..5 => {
                let key = rng.choice(["", "a", "a\0", "b"]);
                jobs.create(&id, &json!({ "key": key, "n": rng.u32(..4) }));
            }
            5..8 => leases.extend(checked_poll(&mut jobs, rng.u32(1..8))),
            8 => leases.extend(jobs.poll(3).iter().map(|task| task.lease)),
            9 | 10 => _ = jobs.propose(&format!("{id} bump")),
            11 => _ = jobs.propose(&format!("{id} cancel")),
            12 => jobs.delete(&id),
            13 | 14 => jobs.driver.clock_offset_ms += rng.u64(..3_000),
            15 => jobs.define(&chart(rng)),
            16 => drop(jobs.migrate()),
            17 | 18 => {
                jobs.repair(json!({ "action": rng.choice(["retry", "resolve"]), "filter": {} }));
            }
            19 => {
                let steps =
                    ["cancel", "bump", "unknown"].map(|it| propose(&format!("m/{id} {it}")));
                jobs.driver.apply(&Command::Transact(steps.into()));
            }
            _ if leases.is_empty() => {}
            _ => act_as_worker(&mut jobs, leases.swap_remove(rng.usize(..leases.len())), rng),
        }
    }
    assert!(jobs.queue().completed > 10, "seed {seed}");
}

#[test]
#[ignore = "needs a long run"]
fn a_poll_leases_what_was_forecast_and_what_single_polls_would() {
    (0..5).for_each(run);
}
