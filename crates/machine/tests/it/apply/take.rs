//! `take`: batches, scans, offers to waiters, leases and etags.

use std::collections::BTreeSet;

use quorate_machine::{
    Command, Etag, Filter, Lease, Limits, Registry, Reply, TakeCommand, TakenInstance, Waiter,
};
use quorate_replica::state_machine::{Codec, StateMachine};
use serde_json::{Value, json};

use crate::apply::contexts::MINUTE_MS;
use crate::store::snapshot::snapshot_bytes;
use crate::support::{Driver, propose, summary};

const DAY_MS: u64 = 24 * 60 * MINUTE_MS;
const JOB: &str = r#"
format = 1
machine = "job"
version = 1
initial = "Queued"
context.kind = { type = "string", default = "" }
context.l = { type = "list", items = "int", default = [] }
[states.Queued]
on.start = "Running"
on.limited = "Limited"
on.hold = "Held"
[states.Running]
timeout = "1d"
onTimeout = "Queued"
on.touch = "Running"
on.renew = { target = "Running", reenter = true }
on.noise = "ignore"
on.retry = "Queued"
[states.Limited]
limit = { max = 2, per = "ctx.kind" }
on.retry = "Queued"
[states.Held]
timeout = "1d"
onTimeout = "Held"
on.retry = "Queued"
"#;

fn jobs() -> Driver {
    let mut driver = Driver::new(Limits::default());
    assert_eq!(driver.define(JOB), "job 1: new");
    driver
}

fn create(driver: &mut Driver, id: impl std::fmt::Display, context: &Value) -> Etag {
    let (machine, id, context) = ("job".to_owned(), id.to_string(), Some(context.to_string()));
    match driver.apply(&Command::Create { machine, id, context }) {
        Reply::Created(created) => created.etag,
        other => panic!("{other:?}"),
    }
}

/// Creates one job for each letter, which is its kind. Their ids count from 0.
fn with_kinds(kinds: &str) -> Driver {
    let mut driver = jobs();
    for (id, kind) in kinds.chars().enumerate() {
        create(&mut driver, id, &json!({ "kind": kind }));
    }
    driver
}

fn queued(event: &str, max: u32) -> TakeCommand {
    TakeCommand { max, ..TakeCommand::new("job", "Queued", event) }
}

fn of_kind(kind: &str, max: u32) -> TakeCommand {
    TakeCommand { condition: Some(format!("ctx.kind == '{kind}'")), ..queued("start", max) }
}

fn taken(driver: &mut Driver, take: &TakeCommand) -> Vec<TakenInstance> {
    match driver.apply(&Command::Take(take.clone())) {
        Reply::Taken(taken) => taken.instances,
        other => panic!("{other:?}"),
    }
}

/// The ids that a command takes, or its reply.
fn ids(driver: &mut Driver, take: &TakeCommand) -> String {
    match driver.apply(&Command::Take(take.clone())) {
        Reply::Taken(taken) => {
            taken.instances.iter().map(|it| it.id.as_str()).collect::<Vec<_>>().join(" ")
        }
        other => summary(&other),
    }
}

/// The code of a proposal with a lease, or `ok`.
fn fenced(driver: &mut Driver, event: &str, lease: Lease) -> &'static str {
    match driver.reply(&format!("propose job/0 {event} lease={lease}")) {
        Reply::Rejected(rejected) => rejected.reason.code().as_str(),
        _ => "ok",
    }
}

#[test]
fn a_batch_has_the_first_instances_and_a_lease_for_each() {
    let mut driver = with_kinds("ababab");
    assert_eq!(ids(&mut driver, &of_kind("b", 2)), "1 3");
    let batch = taken(&mut driver, &queued("start", 100));
    assert!(batch.iter().map(|it| &it.id).eq(["0", "2", "4", "5"]));
    assert_eq!(batch.iter().map(|it| it.lease.to_string()).collect::<BTreeSet<_>>().len(), 4);
    assert_eq!(fenced(&mut driver, "touch", batch[1].lease), "lease_lost");
    assert_eq!(fenced(&mut driver, "touch", batch[0].lease), "ok");
    assert_eq!(ids(&mut driver, &queued("start", 100)), "nothing");
    for max in [0, 101] {
        assert!(ids(&mut driver, &queued("start", max)).starts_with("payload_invalid"));
    }
}

#[test]
fn a_lease_lasts_until_the_earliest_timeout() {
    let source = r#"
        format = 1
        machine = "job"
        version = 1
        initial = "Queued"
        context.ms = { type = "int" }
        states.Queued.on = { start = "Running", hold = "Held" }
        states.Held.on.retry = "Queued"
        [states.Running]
        initial = "Fetch"
        timeout = "1m"
        onTimeout = "Queued"
        [states.Running.states.Fetch]
        timeout = "ctx.ms"
        onTimeout = "Queued"
        after."5s" = { assign.ms = "1" }
    "#;
    let mut driver = Driver::new(Limits::default());
    assert_eq!(driver.define(source), "job 1: new");
    for (id, ms) in [20_000, 90_000, 1].into_iter().enumerate() {
        create(&mut driver, id, &json!({ "ms": ms }));
    }
    let batch = taken(&mut driver, &queued("start", 2));
    assert!(batch.iter().map(|it| it.lease_ms).eq([Some(20_000), Some(MINUTE_MS)]));
    assert_eq!(taken(&mut driver, &queued("hold", 1))[0].lease_ms, None);
}

#[test]
fn a_batch_respects_limits_and_takes_no_instance_twice() {
    let mut driver = with_kinds("aaaabbbc");
    assert_eq!(ids(&mut driver, &queued("limited", 10)), "0 1 4 5 7");
    assert_eq!(ids(&mut driver, &queued("start", 10)), "2 3 6");
    for event in ["touch", "renew"] {
        let again = TakeCommand { max: 10, ..TakeCommand::new("job", "Running", event) };
        assert_eq!(ids(&mut driver, &again), "2 3 6");
        let candidates = Some(["3", "3", "2"].map(str::to_owned).to_vec());
        let mut copy = Driver { registry: driver.registry.clone(), index: driver.index, ..jobs() };
        assert_eq!(ids(&mut copy, &TakeCommand { candidates, ..again }), "3 2");
    }
}

#[test]
fn the_reply_to_a_batch_is_bounded() {
    let mut driver = jobs();
    for id in 0..100 {
        create(&mut driver, id, &json!({ "kind": "x".repeat(3_000) }));
    }
    let (reply, mut bytes) = (driver.apply(&Command::Take(queued("start", 100))), Vec::new());
    reply.encode(&mut bytes);
    assert!(bytes.len() < 24 << 10, "{} bytes", bytes.len());
    let Reply::Taken(reply) = reply else { panic!("{reply:?}") };
    assert_eq!(reply.instances.len(), 100);

    // The response has all contexts, so large ones end the batch.
    for id in 100..125 {
        create(&mut driver, id, &json!({ "l": vec![10_i64.pow(13); 4_000] }));
    }
    assert_eq!(taken(&mut driver, &queued("start", 100)).len(), 18);
}

#[test]
fn a_scan_finds_what_apply_gives_up_on_and_apply_checks_it_again() {
    let mut driver = with_kinds(&format!("{}bab", "a".repeat(1_100)));
    let take = of_kind("b", 1);
    assert_eq!(ids(&mut driver, &take), "undecided");
    for budget in [1, 1_000, 1_000_000] {
        assert_eq!(driver.scan(&take, None, budget), ["1100", "1102"]);
    }
    assert!(driver.scan(&of_kind("c", 1), None, 1_000).is_empty());
    let candidates = Some(["gone", "0", "1100", "1102"].map(str::to_owned).to_vec());
    let take = TakeCommand { candidates, ..take };
    for expected in ["1100", "1102", "undecided"] {
        assert_eq!(ids(&mut driver, &take), expected);
    }
}

#[test]
fn expensive_instances_do_not_block_those_behind_them() {
    let mut driver = Driver::new(Limits::default());
    let guard = vec![format!("!({})", ["-1 in ctx.l"; 8].join(" || ")); 15].join(" && ");
    let start = format!("on.start = {{ target = \"Running\", guard = \"{guard}\" }}");
    driver.define(&JOB.replace("on.start = \"Running\"", &start));
    for id in 0..15 {
        create(&mut driver, id, &json!({ "l": vec![7; 4_000] }));
    }
    create(&mut driver, "cheap", &json!({}));
    assert!(driver.line("propose job/0 start").starts_with("cost_exceeded"));
    let take = queued("start", 1);
    assert_eq!(ids(&mut driver, &take), "undecided");
    let candidates = Some(driver.scan(&take, None, 1_000));
    assert_eq!(ids(&mut driver, &TakeCommand { candidates, ..take }), "cheap");
}

#[test]
fn a_queue_is_not_empty_while_expired_timeouts_have_yet_to_fire() {
    let mut driver = with_kinds(&"a".repeat(1_100));
    for _ in 0..11 {
        assert_eq!(taken(&mut driver, &queued("hold", 100)).len(), 100);
    }
    create(&mut driver, "last", &json!({}));
    assert_eq!(ids(&mut driver, &queued("start", 1)), "last");
    driver.clock_offset_ms += DAY_MS;
    assert_eq!(ids(&mut driver, &queued("start", 1)), "undecided");
    assert!(driver.registry.has_due_timeouts(driver.now_ms()));
    assert_eq!(ids(&mut driver, &queued("start", 1)), "last");
}

#[test]
fn only_the_hints_of_a_take_may_differ_in_a_retry() {
    let identity = |take| {
        let mut bytes = Vec::new();
        Command::Take(take).encode(&mut bytes);
        Registry::identity(&bytes).to_vec()
    };
    let take = TakeCommand { data: Some(" ".repeat(300)), ..of_kind("a", 1) };
    let hinted = TakeCommand { candidates: Some(vec!["7".into()]), nonce: 9, ..take.clone() };
    assert_eq!(identity(hinted), identity(take.clone()));
    assert_ne!(identity(TakeCommand { max: 2, ..take.clone() }), identity(take));
    for bytes in [&b""[..], b"\x2a", b"\x2a\x7f\x00", b"\x2a\xff\xff", b"\x12\x00\x00"] {
        assert_eq!(Registry::identity(bytes), bytes);
    }
}

#[test]
fn a_lease_survives_heartbeats_migrations_and_snapshots() {
    let mut driver = with_kinds("a");
    let lease = taken(&mut driver, &queued("start", 1))[0].lease;
    for event in ["touch", "renew", "noise"] {
        assert_eq!(fenced(&mut driver, event, lease), "ok");
    }
    assert_eq!(fenced(&mut driver, "start", lease), "no_transition");
    driver.epoch += 1;
    let next = JOB.replace("version = 1", "version = 2").replace("Running", "Busy");
    driver.define(&format!("{next}[migrate]\nfrom = 1\nstates.Running = \"Busy\""));
    let migrate = Command::Migrate { machine: "job".into(), after: None, version: None };
    assert_eq!(summary(&driver.apply(&migrate)), "1 in version 2, 0 not");
    let bytes = snapshot_bytes(&driver.registry);
    driver.registry.restore(&mut &bytes[..]).unwrap();
    assert_eq!(fenced(&mut driver, "retry", lease), "ok");
}

#[test]
fn a_lease_ends_when_a_migration_returns_the_job_to_the_queue() {
    let mut driver = with_kinds("a");
    let lease = taken(&mut driver, &queued("start", 1))[0].lease;
    let next = JOB.replace("version = 1", "version = 2");
    driver.define(&format!("{next}[migrate]\nfrom = 1\nstates.Running = \"Queued\""));
    let migrate = Command::Migrate { machine: "job".into(), after: None, version: None };
    assert_eq!(summary(&driver.apply(&migrate)), "1 in version 2, 0 not");
    assert_eq!(fenced(&mut driver, "start", lease), "lease_lost");
}

#[test]
fn a_lease_ends_when_the_worker_loses_the_instance() {
    fn delete(driver: &mut Driver) {
        driver.apply(&Command::Delete {
            machine: "job".into(),
            id: "0".into(),
            force: true,
            etag: None,
        });
    }
    type Loss = fn(&mut Driver);
    let losses: [(&str, Loss); 8] = [
        ("start", |driver| drop(driver.line("propose job/0 retry"))),
        ("start", |driver| {
            driver.line("propose job/0 retry");
            driver.line("propose job/0 start");
        }),
        ("start", |driver| driver.clock_offset_ms += DAY_MS),
        ("hold", |driver| driver.clock_offset_ms += DAY_MS),
        ("start", |driver| drop(driver.line("propose job/0 !Running"))),
        ("start", |driver| drop(taken(driver, &TakeCommand::new("job", "Running", "touch")))),
        ("start", delete),
        ("start", |driver| {
            delete(driver);
            create(driver, 0, &json!({}));
            taken(driver, &queued("start", 1));
        }),
    ];
    for (number, (event, lose)) in losses.into_iter().enumerate() {
        let mut driver = with_kinds("a");
        let lease = taken(&mut driver, &queued(event, 1))[0].lease;
        lose(&mut driver);
        // The lease is checked before the other preconditions and the event.
        for event in ["retry", "unknown rev=99"] {
            assert_eq!(fenced(&mut driver, event, lease), "lease_lost", "{number}");
        }
        let step = propose(&format!("job/0 retry lease={lease}"));
        let reply = summary(&driver.apply(&Command::Transact(vec![step])));
        assert!(reply.starts_with("step 0: lease_lost"), "{reply}");
    }
}

#[test]
fn every_read_and_write_gives_the_etag_of_the_last_change() {
    let mut driver = jobs();
    let current = |driver: &Driver| {
        let rows = driver.registry.list("job", &Filter::default(), 1, None).unwrap().0;
        assert_eq!(rows[0].etag, driver.registry.instance("job", "0").unwrap().etag);
        rows[0].etag
    };
    let created = create(&mut driver, 0, &json!({}));
    assert_eq!(created, current(&driver));
    driver.epoch += 1;
    let started = taken(&mut driver, &queued("start", 1))[0].committed.etag;
    assert!(driver.line(&format!("propose job/0 touch etag={created}")).starts_with("conflict"));
    assert_eq!(started, current(&driver), "a rejection is not a change");

    let steps = [&format!("touch etag={started}"), "touch", "noise"];
    let steps = steps.map(|step| propose(&format!("job/0 {step}"))).to_vec();
    let Reply::Transacted(reply) = driver.apply(&Command::Transact(steps)) else { panic!() };
    let [Reply::Committed(first), Reply::Committed(second), Reply::Ignored(ignored)] =
        &reply.replies[..]
    else {
        panic!("{reply:?}")
    };
    assert_ne!(first.etag, second.etag);
    assert_eq!([second.etag, ignored.etag], [current(&driver); 2]);

    driver.apply(&Command::Delete {
        machine: "job".into(),
        id: "0".into(),
        force: true,
        etag: None,
    });
    create(&mut driver, 0, &json!({}));
    assert!(driver.line(&format!("propose job/0 start etag={created}")).starts_with("conflict"));
}

/// Offers the front of the queue, and returns the ids for each waiter and the cost.
fn offer(driver: &Driver, takes: Vec<TakeCommand>) -> (Vec<String>, usize) {
    let mut waiters: Vec<_> = takes.into_iter().map(|take| Waiter::new(take, None)).collect();
    let mut waiters: Vec<_> = waiters.iter_mut().collect();
    let (reserved, now_ms) = (BTreeSet::new(), driver.now_ms());
    let offers =
        driver.registry.offer("job", (Vec::new(), true), &reserved, &mut waiters, now_ms).unwrap();
    (offers.ids.iter().map(|ids| ids.join(" ")).collect(), offers.cost)
}

#[test]
fn an_instance_is_offered_to_the_first_waiter_that_can_take_it() {
    let driver = with_kinds("abbb");
    let waiters = vec![of_kind("c", 1), of_kind("b", 2), queued("start", 1), of_kind("b", 1)];
    assert_eq!(offer(&driver, waiters).0, ["", "1 2", "0", "3"]);
    // The limit has room for two jobs of each kind.
    assert_eq!(offer(&driver, vec![queued("limited", 1); 4]).0, ["0", "1", "2", ""]);
}

#[test]
fn an_offer_costs_each_waiter_one_evaluation_of_its_filter() {
    let waiters = || (0..1_000).map(|kind| of_kind(&kind.to_string(), 1)).collect();
    assert!(offer(&jobs(), waiters()).1 < 100, "an empty queue is looked at once");
    let cost = offer(&with_kinds("x"), waiters()).1;
    assert!(cost < 10_000, "{cost} units");
}

#[test]
fn an_event_is_rejected_only_if_no_version_in_the_queue_accepts_it() {
    let mut driver = with_kinds("a");
    let without_hold = JOB.replace("version = 1", "version = 2").replace("on.hold", "on.pause");
    assert_eq!(driver.define(&without_hold), "job 2: new");
    assert!(ids(&mut driver, &queued("touch", 1)).starts_with("no_transition"));
    assert_eq!(ids(&mut driver, &queued("hold", 1)), "0");
    assert!(ids(&mut driver, &queued("hold", 1)).starts_with("unknown_event"));
}

#[test]
fn the_context_of_a_take_is_never_that_of_a_later_change_or_instance() {
    let mut driver = with_kinds("a");
    let committed = taken(&mut driver, &queued("start", 1)).remove(0).committed;
    let kind = |driver: &Driver| {
        let context = driver.registry.context_after("job", "0", &committed).unwrap();
        context.map(|context| context["kind"].clone())
    };
    driver.line("propose job/0 touch");
    assert_eq!(kind(&driver), Some(json!("a")));
    driver.apply(&Command::Delete {
        machine: "job".into(),
        id: "0".into(),
        force: true,
        etag: None,
    });
    assert_eq!(kind(&driver), None);
    create(&mut driver, 0, &json!({ "kind": "b" }));
    assert_eq!(kind(&driver), None);
    assert_eq!(taken(&mut driver, &queued("start", 1))[0].committed.revision, committed.revision);
    assert_eq!(kind(&driver), None);
}

#[test]
fn an_assignment_depends_on_time_only_if_it_can_violate_a_bound() {
    let mut driver = jobs();
    for (version, bound, expected) in [(2, "", false), (3, ", min = 0", true)] {
        let field =
            format!("version = {version}\ncontext.at = {{ type = 'int', default = 0{bound} }}");
        let start = "on.start = { target = 'Running', assign.at = 'now' }";
        driver
            .define(&JOB.replace("version = 1", &field).replace(r#"on.start = "Running""#, start));
        assert_eq!(driver.registry.depends_on_time(&queued("start", 1)), expected);
    }
}
