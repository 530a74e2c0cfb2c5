//! Changes outside of normal transitions: migrations, forced states and the deletion of machines.

use quorate_api::history::HistoryKind;
use quorate_machine::{Command, Filter, MAX_ID_BYTES, MigrateCommand, QueryError, Registry};
use quorate_replica::state_machine::StateMachine;

use crate::apply::contexts::{MINUTE_MS, ORDER, create, delete, driver, inspect};
use crate::store::snapshot::snapshot_bytes;
use crate::support::{Driver, summary};

/// Version 3 of the machine `order`, which renames a state and replaces the field `amount` with
/// `cents`.
const NEXT: &str = r#"
format = 1
machine = "order"
version = 3
initial = "Open"
context.customer = { type = "string" }
context.cents = { type = "int" }
[states.Open]
on.pay = "Paid"
timeout = "1h"
onTimeout = "Expired"
[states.Paid]
[states.Packing]
[states.Stuck]
[states.Shipped]
type = "final"
[states.Expired]
type = "final"
[states.Cancelled]
type = "final"
[migrate]
from = 1
states.New = "Open"
context.amount = { type = "int" }
assign.cents = "ctx.amount * 100"
"#;

fn migrate(driver: &mut Driver) -> String {
    summary(&driver.apply(&Command::Migrate(MigrateCommand::new("order"))))
}

#[test]
fn instances_of_older_versions_move_to_the_newest_one() {
    let mut driver = driver();
    for id in ["1", "2", "3"] {
        create(&mut driver, id, r#"{"customer":"c1","amount":30}"#);
    }
    driver.line("propose order/2 cancel");
    driver.clock_offset_ms += 5 * MINUTE_MS;
    let since_ms = driver.registry.instance("order", "1").unwrap().since_ms;
    let without = NEXT
        .replace("assign.cents = \"ctx.amount * 100\"", "")
        .replace("version = 3", "version = 2");
    assert_eq!(driver.define(&without), "order 2: new");
    assert_eq!(
        migrate(&mut driver),
        "0 in version 2, 3 not; 1: cannot migrate: ctx.cents is required and must be an integer"
    );
    // Version 3 has `migrate.from = 1`, so instances of version 1 skip version 2.
    assert_eq!(driver.define(NEXT), "order 3: new");
    let plan = driver.plan_migration("order");
    let targets: Vec<_> = plan.iter().map(|it| (it.instances, it.outcome.as_deref())).collect();
    assert_eq!(targets, [(2, Ok("Open")), (1, Ok("Cancelled"))]);
    assert_eq!(migrate(&mut driver), "3 in version 3, 0 not");
    let moved = driver.registry.instance("order", "1").unwrap();
    assert_eq!((&*moved.state, moved.revision, moved.version), ("Open", 2, 3));
    assert_eq!(
        serde_json::Value::Object(moved.context).to_string(),
        r#"{"cents":3000,"customer":"c1"}"#
    );
    assert_eq!(moved.deadline_ms, Some(since_ms + 60 * MINUTE_MS), "its timer is not restarted");
    let history = driver.registry.history("order", "1", None, 10).unwrap();
    assert_eq!(history.records.last().unwrap().kind, HistoryKind::Migrated { to: "Open".into() });
    assert_eq!(migrate(&mut driver), "0 in version 3, 0 not");
    let bytes = snapshot_bytes(&driver.registry);
    driver.registry.restore(&mut &bytes[..]).unwrap();
    assert_eq!(snapshot_bytes(&driver.registry), bytes);
}

#[test]
fn an_operator_sets_a_state_by_force() {
    let mut driver = driver();
    create(&mut driver, "1", r#"{"customer":"c1"}"#);
    driver.line("propose order/1 cancel");
    assert_eq!(driver.line("propose order/1 !Packing data={}"), "Cancelled -(force)-> Packing r3");
    assert_eq!(inspect(&driver, "1").2, Some(30));
    assert!(driver.line("propose order/1 !Pakcing").contains("did you mean \"Packing\"?"));
    let history = driver.registry.history("order", "1", None, 10).unwrap();
    assert_eq!(
        history.records[2].kind,
        HistoryKind::Forced { from: "Cancelled".into(), to: "Packing".into() }
    );
}

#[test]
fn a_machine_is_deleted_when_its_last_instance_is_gone() {
    let mut driver = driver();
    create(&mut driver, "1", r#"{"customer":"c1"}"#);
    let mut drop = |machine: &str| {
        summary(&driver.apply(&Command::Drop { machine: machine.to_owned(), force: true }))
    };
    assert_eq!(drop("order"), "conflict: cannot delete the machine: it still has 1 instance");
    assert!(drop("lifecycle").starts_with("payload_invalid"));
    delete(&mut driver, "1", true);
    let mut drop = |machine: &str| {
        summary(&driver.apply(&Command::Drop { machine: machine.to_owned(), force: true }))
    };
    assert_eq!(
        (drop("order"), drop("order").as_str()),
        ("dropped".to_owned(), "machine_not_found: machine \"order\" not found")
    );
    assert_eq!(
        driver.registry.storage_usage().used_bytes,
        Registry::new().storage_usage().used_bytes
    );
    assert_eq!(driver.define(ORDER), "order 1: new");
}

/// A machine whose state A has the given keys.
fn timed(driver: &mut Driver, version: u64, state: &str) {
    let text = format!(
        "format = 1\nmachine = \"t\"\nversion = {version}\ninitial = \"N\"\n\
         context.minutes = {{ type = \"int\", default = 30 }}\nstates.N.on.go = \"A\"\n[states.A]\n{state}"
    );
    assert_eq!(driver.define(&text), format!("t {version}: new"));
}

/// Regression test: an instance that was migrated from `retain = "5s"` to ten years was deleted
/// after five seconds.
#[test]
fn the_new_version_decides_how_long_a_running_timer_lasts() {
    let retain = |time: &str| format!("type = \"final\"\nretain = \"{time}\"");
    let timeout = |time: &str| format!("timeout = \"{time}\"\nonTimeout = \"N\"");
    let forever = || "type = \"final\"".to_owned();
    let no_timeout = || "on.back = \"N\"".to_owned();
    // The instance enters A at minute 0. Migrations follow at the minutes 10 and 20. The number is
    // the minute of the deadline after the last one.
    for (versions, expected) in [
        (vec![retain("15m"), retain("3650d")], Some(3_650 * 24 * 60)),
        (vec![retain("3650d"), retain("15m")], Some(15)),
        (vec![retain("15m"), forever()], None),
        (vec![forever(), retain("15m")], Some(15)),
        (vec![timeout("15m"), timeout("1h")], Some(60)),
        (vec![timeout("1h"), timeout("15m")], Some(15)),
        (vec![timeout("1h"), timeout("ctx.minutes * 60000")], Some(30)),
        (vec![timeout("15m"), no_timeout()], None),
        (vec![no_timeout(), timeout("ctx.minutes * 60000")], Some(40)),
        // A timer that a migration has started keeps counting from that migration.
        (vec![no_timeout(), timeout("15m"), timeout("1h")], Some(70)),
        (vec![timeout("15m"), retain("15m"), retain("1h")], Some(70)),
    ] {
        let mut driver = driver();
        timed(&mut driver, 1, &versions[0]);
        driver.line("create t/1");
        driver.line("propose t/1 go");
        let entered_ms = driver.now_ms();
        for (version, state) in (2..).zip(&versions[1..]) {
            timed(&mut driver, version, state);
            // The definition and the migration take one second each.
            driver.clock_offset_ms += 10 * MINUTE_MS - 2_000;
            let reply = summary(&driver.apply(&Command::Migrate(MigrateCommand::new("t"))));
            assert_eq!(reply, format!("1 in version {version}, 0 not"));
            let bytes = snapshot_bytes(&driver.registry);
            driver.registry.restore(&mut &bytes[..]).unwrap();
        }
        let expected_ms = expected.map(|minute| entered_ms + minute * MINUTE_MS);
        assert_eq!(
            driver.registry.instance("t", "1").unwrap().deadline_ms,
            expected_ms,
            "{versions:?}"
        );
        assert_eq!(driver.registry.wake_at_ms(), expected_ms, "{versions:?}");
    }
}

/// Regression test: only the server checked this, against a state that could be out of date.
#[test]
fn a_definition_that_renames_an_unknown_state_is_refused_in_apply() {
    let mut driver = driver();
    let wrong = NEXT.replace("states.New = ", "states.Nwe = ");
    assert_eq!(driver.define(&wrong), "order 3: version 1 has no state Nwe");
    assert_eq!(driver.define(NEXT), "order 3: new");
}

/// Instances that cannot migrate stay in their version, so only the cursor gets a migration past
/// them.
#[test]
fn the_next_batch_continues_after_the_instances_that_failed() {
    let mut driver = driver();
    timed(&mut driver, 1, "on.back = \"N\"");
    // The cursor contains an id, so use the longest ones.
    let id = |number: u32| format!("{number:0>MAX_ID_BYTES$}");
    for number in 0..1_001 {
        assert!(driver.line(&format!("create t/{}", id(number))).starts_with("created"));
    }
    driver.line(&format!("propose t/{} go", id(1_000)));
    let without_n = "format = 1\nmachine = \"t\"\nversion = 2\ninitial = \"A\"\n[states.A]";
    assert_eq!(driver.define(without_n), "t 2: new");
    let first = driver.migrate(MigrateCommand::new("t"));
    assert!(first.is_running() && first.counts.changed == 0, "{first:?}");
    let counts = driver.finish_job(first.id).counts;
    assert_eq!((counts.changed, counts.failed), (1, 1_000));
}

#[test]
fn a_state_of_an_old_version_can_be_listed_while_that_version_has_instances() {
    let mut driver = driver();
    create(&mut driver, "1", r#"{"customer":"c1"}"#);
    driver.define(NEXT);
    let filter = Filter { state: Some("New".to_owned()), ..Filter::default() };
    assert_eq!(driver.registry.list("order", &filter, 10, None).unwrap().instances.len(), 1);
    migrate(&mut driver);
    let error = driver.registry.list("order", &filter, 10, None).unwrap_err();
    assert!(matches!(error, QueryError::UnknownState { .. }), "{error}");
}
