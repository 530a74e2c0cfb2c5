//! The work of one log entry is bounded, whatever the command, the definition and the state.
//!
//! The tests count work instead of timing it: the bytes that `apply` allocates (a measure that does
//! not depend on the meter under test), and the number of instances that one entry handles.

use std::sync::Arc;

use quorate_machine::{
    BulkAction, BulkCommand, BulkJob, Command, Filter, Limits, MigrateCommand, Reply, Trigger,
};
use serde_json::json;

use crate::apply::contexts::MINUTE_MS;
use crate::support::{Driver, propose, summary};

const MIB: u64 = 1 << 20;

fn define(driver: &mut Driver, version: u64, body: &str) {
    let text = format!("format = 1\nmachine = \"m\"\nversion = {version}\ninitial = \"A\"\n{body}");
    assert_eq!(driver.define(&text), format!("m {version}: new"));
}

fn machine(body: &str) -> Driver {
    let mut driver = Driver::new(Limits::default());
    define(&mut driver, 1, body);
    driver
}

fn create(driver: &mut Driver, ids: std::ops::Range<u64>) {
    ids.for_each(|id| assert!(driver.line(&format!("create m/{id}")).starts_with("created")));
}

/// Applies a command. Returns its reply as text, and the number of bytes that were allocated
/// meanwhile.
fn measure(driver: &mut Driver, command: &Command) -> (String, u64) {
    let mut reply = String::new();
    let counted = allocation_counter::measure(|| reply = summary(&driver.apply(command)));
    (reply, counted.bytes_total)
}

/// Proposes `go` to the instances that satisfy `condition`.
fn bulk(condition: Option<&str>, data: Option<String>) -> Command {
    Command::Bulk(BulkCommand {
        machine: "m".into(),
        condition: condition.map(str::to_owned),
        action: BulkAction::Propose { trigger: Trigger::Event("go".into()), data, roles: None },
        ..super::bulk::propose("go")
    })
}

fn migrate(driver: &mut Driver) -> BulkJob {
    driver.migrate(MigrateCommand::new("m"))
}

/// A machine in which `events` events lead from A to A. Each declares a payload, and only the last
/// one accepts the proposal.
fn many_events(events: usize) -> Driver {
    let event = |n| {
        let guard = if n + 1 == events { "size(event.l) > 0" } else { "size(event.l) == 0" };
        format!(
            "events.e{n:04}.payload.l = {{ type = \"list\", items = \"int\" }}\n\
             states.A.on.e{n:04} = {{ target = \"A\", guard = \"{guard}\" }}\n"
        )
    };
    let mut driver = machine(&(0..events).map(event).collect::<String>());
    create(&mut driver, 0..1);
    driver
}

fn numbers() -> String {
    json!({ "l": vec![7; 4_000] }).to_string()
}

/// A list that is expensive to measure, because each string has its own length.
fn strings() -> String {
    format!("{{ type = \"list\", items = \"string\", default = {} }}", json!(vec![""; 4_000]))
}

#[test]
fn data_is_parsed_once_however_many_events_are_tried() {
    let command = propose(&format!("m/0 >A data={}", numbers()));
    let (_, for_one) = measure(&mut many_events(1), &command);
    let (reply, for_many) = measure(&mut many_events(500), &command);
    assert_eq!(reply, "A -e0499-> A r2");
    assert!(for_many < 2 * for_one, "{for_many} bytes for 500 events, {for_one} for one");
}

#[test]
fn data_is_parsed_once_however_many_instances_are_tried() {
    let mut driver = machine(
        "events.go.payload.l = { type = \"list\", items = \"int\" }\n\
         states.A.on.go = { target = \"A\", guard = \"size(event.l) == 0\" }",
    );
    let command = bulk(None, Some(numbers()));
    create(&mut driver, 0..1);
    let (_, for_one) = measure(&mut driver, &command);
    create(&mut driver, 1..1_000);
    let (reply, for_many) = measure(&mut driver, &command);
    assert!(reply.contains("failed: 1000"), "{reply}");
    assert!(for_many < 10 * for_one, "{for_many} bytes for 1,000 instances, {for_one} for one");
}

/// Regression test: this transaction of 1 MB blocked every node for seconds, and again at each
/// restart.
///
/// Threat: a client stalls the nodes with one expensive command.
#[test]
fn a_transaction_that_tries_too_many_events_is_rejected_and_rolled_back() {
    let mut driver = many_events(100);
    let steps = vec![propose(&format!("m/0 >A data={}", numbers())); 128];
    let (reply, bytes) = measure(&mut driver, &Command::Transact(steps));
    assert!(bytes < 128 * MIB, "{bytes} bytes");
    assert!(reply.contains(": cost_exceeded"), "{reply}");
    assert_eq!(driver.registry.instance("m", "0").unwrap().revision, 1);
}

#[test]
fn the_largest_ordinary_transaction_fits_the_budget() {
    let mut driver = many_events(1);
    // A full history makes the copy for the rollback as expensive as it gets.
    (0..1_000).for_each(|_| drop(driver.line(r#"propose m/0 e0000 data={"l":[1]}"#)));
    let steps = vec![propose(&format!("m/0 e0000 data={}", numbers())); 128];
    let reply = summary(&driver.apply(&Command::Transact(steps)));
    assert!(reply.ends_with("A -e0000-> A r1129"), "{reply}");
}

#[test]
fn transitions_without_guards_are_metered() {
    let event = |n| format!("states.A.on.e{n} = {{ target = \"B\", assign.n = \"1\" }}\n");
    let mut driver = machine(&format!(
        "context.n = {{ type = \"int\", default = 0 }}\ncontext.l = {}\nstates.B.limit.max = 1\n{}",
        strings(),
        (0..1_000).map(event).collect::<String>()
    ));
    create(&mut driver, 0..2);
    assert_eq!(driver.line("propose m/0 e0"), "A -e0-> B r2");
    let reply = driver.line("propose m/1 >B");
    assert!(reply.starts_with("cost_exceeded"), "{reply}");
}

#[test]
#[ignore = "needs a long run"]
fn large_instances_make_batches_of_timeouts_and_migrations_smaller() {
    let body = format!(
        "context.l = {}\nstates.A = {{ timeout = \"1d\", onTimeout = \"B\" }}\n[states.B]",
        strings()
    );
    let mut driver = machine(&body);
    create(&mut driver, 0..500);
    driver.clock_offset_ms += 24 * 60 * MINUTE_MS;
    assert!(driver.fire_timeouts() > 1, "one entry handled all timeouts");
    assert_eq!(driver.registry.count("m").unwrap().states["B"], 500);

    define(&mut driver, 2, &body);
    let batch = migrate(&mut driver);
    assert!((1..500).contains(&batch.counts.changed), "{batch:?}");
    assert_eq!(driver.finish_job(batch.id).counts.changed, 500);
}

#[test]
#[ignore = "needs a long run"]
fn a_migration_pays_for_each_version_that_it_passes() {
    let field = |n| format!("context.f{n} = {{ type = \"int\", default = 0 }}\n");
    let body = format!("{}[states.A]\n", (0..64).map(field).collect::<String>());
    let mut driver = machine(&body);
    create(&mut driver, 0..20);
    (2..=100).for_each(|version| define(&mut driver, version, &body));
    let batch = migrate(&mut driver);
    assert!((1..20).contains(&batch.counts.changed) && batch.is_running(), "{batch:?}");
    driver.apply(&Command::CancelJob { machine: "m".into(), id: batch.id });

    // A chain that is too long for one entry fails, and a version with `migrate.from` is the
    // shortcut.
    (101..=1_000).for_each(|version| define(&mut driver, version, &body));
    let (_, reason) = migrate(&mut driver).refusal().unwrap().clone();
    assert_eq!(reason.code().as_str(), "cost_exceeded");
    define(&mut driver, 1_001, &format!("{body}[migrate]\nfrom = 1"));
    assert_eq!(migrate(&mut driver).counts.changed, 20 - batch.counts.changed);
}

#[test]
fn a_take_pays_for_parsing_its_condition_for_each_version() {
    let body = "states.A.on.go = \"A\"";
    let mut driver = machine(body);
    for version in 2..=30 {
        create(&mut driver, version..version + 1);
        define(&mut driver, version, body);
    }
    assert!(measure(&mut driver, &bulk(Some("false"), None)).0.contains("scanned: 29,"));
    let condition = format!("false && 0 in [{}]", ["1"; 2_000].join(","));
    let Reply::Job(step) = driver.apply(&bulk(Some(&condition), None)) else { panic!() };
    assert!(step.counts.scanned < 29, "{step:?}");
}

#[test]
fn checking_a_limit_costs_the_same_with_many_versions() {
    let body = "states.A.on.go = \"B\"\nstates.B.limit.max = 1";
    let mut driver = machine(body);
    (2..=200).for_each(|version| define(&mut driver, version, body));
    create(&mut driver, 0..1_000);
    let (reply, _) = measure(&mut driver, &bulk(None, None));
    assert!(reply.contains("changed: 1,") && reply.contains("failed: 999"), "{reply}");
}

/// The states `A`, `s1`, `s2` and so on.
fn states(count: u64) -> String {
    "[states.A]\n".to_owned() + &(1..count).map(|n| format!("[states.s{n}]\n")).collect::<String>()
}

/// A machine with one instance in each of its states.
fn spread(count: u64) -> Driver {
    let mut driver = machine(&states(count));
    create(&mut driver, 0..count);
    (1..count).for_each(|n| drop(driver.line(&format!("propose m/{n} !s{n}"))));
    driver
}

#[test]
fn a_list_by_age_merges_many_states() {
    let driver = spread(500);
    let filter = Filter { order_by: Some("entered".into()), ..Filter::default() };
    let list = |after| driver.registry.list("m", &filter, 300, after).unwrap();
    let first = list(None);
    let all = [first.instances.clone(), list(first.cursor.as_deref()).instances].concat();
    assert!(all.into_iter().map(|instance| instance.id).eq((0..500).map(|id| id.to_string())));
}

#[test]
fn the_reply_to_a_migration_of_many_states_stays_small() {
    let mut driver = spread(150);
    define(&mut driver, 2, &states(150));
    let groups = driver.plan_migration("m");
    assert_eq!(groups.len(), 150);
    assert!(groups.iter().all(|group| group.outcome.as_ref() == Ok(&group.state)));
    assert_eq!(migrate(&mut driver).groups.len(), 32);
}

#[test]
fn the_states_in_use_are_limited_until_a_migration() {
    let mut driver = Driver::new(Limits::default());
    for version in 1..=16 {
        define(&mut driver, version, &states(1_024));
        create(&mut driver, version..version + 1);
    }
    let next = "format = 1\nmachine = 'm'\nversion = 17\ninitial = 'A'\n[states.A]";
    assert_eq!(driver.define(next), "m 17: too many states in use");
    assert_eq!(migrate(&mut driver).counts.changed, 15);
    assert_eq!(driver.define(next), "m 17: new");
}

#[test]
fn each_command_frees_one_definition_of_a_deleted_machine() {
    let mut driver = Driver::new(Limits::default());
    let versions = [1, 2, 3].map(|version| {
        define(&mut driver, version, "[states.A]");
        Arc::downgrade(&driver.registry.definition("m", None).unwrap())
    });
    for left in [3, 2, 1, 0] {
        driver.apply(&Command::Drop { machine: "m".to_owned(), force: true });
        assert_eq!(versions.iter().filter(|version| version.strong_count() > 0).count(), left);
    }
}
