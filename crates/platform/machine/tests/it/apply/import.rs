//! Imported instances, and the query that exports histories.

use quorate_api::instance::ListPage;
use quorate_machine::{Command, Filter, Import, Limits};

use crate::support::{Driver, summary};

const ORDER: &str = r#"
format = 1
machine = "order"
version = 1
initial = "New"
context.paid_at = { type = "int", default = 0 }
[states.New]
on.pay = { target = "Paid", assign = { paid_at = "now" } }
[states.Paid]
limit = { max = 2 }
timeout = "1h"
onTimeout = "Done"
[states.Done]
type = "final"
"#;

fn driver() -> Driver {
    let mut driver = Driver::new(Limits::default());
    driver.clock_offset_ms = 9_000_000;
    driver.define(ORDER);
    driver
}

fn instance(id: &str, import: Import) -> Command {
    Command::creation("order".into(), id.into(), None, Some(import))
}

fn entered(state: &str, time_ms: u64) -> Import {
    Import { created_ms: Some(5_000), entered_ms: Some(time_ms), ..Import::in_state(state) }
}

#[test]
fn the_age_and_the_timers_count_from_the_imported_time() {
    let mut driver = driver();
    let reply = driver.apply(&instance("1", entered("Paid", 8_000_000)));
    assert_eq!(summary(&reply), "created order/1 Paid r1");
    let found = driver.registry.instance("order", "1").unwrap();
    assert_eq!((found.created_ms, found.since_ms), (5_000, 8_000_000));
    assert_eq!(found.deadline_ms, Some(8_000_000 + 3_600_000));
}

#[test]
fn an_overdue_timer_refuses_the_instance_unless_that_is_allowed() {
    let mut driver = driver();
    let reply = summary(&driver.apply(&instance("1", entered("Paid", 5_000))));
    assert!(reply.contains(r#"the timer "timeout" is overdue"#), "{reply}");
    driver.apply(&instance("1", Import { allow_overdue: true, ..entered("Paid", 5_000) }));
    driver.fire_timeouts();
    assert_eq!(driver.registry.instance("order", "1").unwrap().state, "Done");
}

#[test]
fn imported_instances_are_listed_by_their_ages() {
    let mut driver = driver();
    driver.line("create order/now");
    for (id, time_ms) in [("b", 7_000), ("a", 6_000), ("c", 7_000), ("future", u64::MAX)] {
        driver.apply(&instance(id, entered("New", time_ms)));
    }
    let list = |filter: Filter| {
        let (mut ids, mut after) = (Vec::new(), None);
        loop {
            let ListPage { instances: rows, cursor: next, .. } =
                driver.registry.list("order", &filter, 1, after.as_deref()).unwrap();
            ids.extend(rows.into_iter().map(|row| row.id));
            after = next;
            if after.is_none() {
                return ids;
            }
        }
    };
    assert_eq!(
        list(Filter { min_age_ms: Some(0), now_ms: 7_000, ..Filter::default() }),
        ["a", "b", "c"]
    );
    let newest = Filter { order_by: Some("entered desc".into()), ..Filter::default() };
    assert_eq!(list(newest), ["future", "now", "c", "b", "a"]);
}

#[test]
fn an_import_into_a_nested_state_starts_its_timers_but_runs_nothing() {
    let mut driver = driver();
    driver.define(
        r#"
        format = 1
        machine = "order"
        version = 2
        initial = "Open"
        entry = { n = "1" }
        context.n = { type = "int", default = 0 }
        context.since = { type = "timestamp", defaultExpr = "created" }
        states.Done.type = "final"
        [states.Open]
        initial = "New"
        entry = { n = "2" }
        after.1d = "Done"
        states.New.always = "Paid"
        states.Paid.after.1h = "New"
        "#,
    );
    for (state, leaf, timers) in [("Open", "Open.New", 1), ("Open.Paid", "Open.Paid", 2)] {
        driver
            .apply(&instance(state, Import { created_ms: Some(5_000), ..Import::in_state(state) }));
        let found = driver.registry.instance("order", state).unwrap();
        assert_eq!((found.state.as_str(), found.timers.len()), (leaf, timers));
        let expected = serde_json::json!({"n": 0, "since": "1970-01-01T00:00:05Z"});
        assert_eq!(serde_json::Value::Object(found.context), expected);
    }
}

#[test]
fn an_import_ignores_limits_and_respects_existing_instances() {
    let mut driver = driver();
    for (id, state, expected) in [
        ("1", "Paid", "created"),
        ("2", "Paid", "created"),
        ("3", "Paid", "created"),
        ("1", "Done", "already_exists"),
        ("4", "Refunded", "no_transition"),
        ("4", "Done", "created"),
    ] {
        let reply = summary(&driver.apply(&instance(id, Import::in_state(state))));
        assert!(reply.starts_with(expected), "{id} in {state}: {reply}");
    }
    assert_eq!(driver.registry.count("order").unwrap().total, 4);
    assert!(instance("5", entered("New", 4_999)).check().is_err());
}

#[test]
fn histories_are_listed_in_pages_of_whole_instances() {
    let mut driver = Driver::new(Limits::default());
    for (id, events) in [("a", 0), ("b", 7), ("c", 1), ("d", 0)] {
        driver.line(&format!("create lifecycle/{id}"));
        for event in ["start", "stop", "reset"].iter().cycle().take(events) {
            driver.line(&format!("propose lifecycle/{id} {event}"));
        }
    }
    let list = |filter: &Filter, after: Option<&str>| {
        let (pages, next) = driver.registry.histories("lifecycle", filter, 4, after).unwrap();
        let pages = pages.iter().map(|it| format!("{} {} {:?}", it.id, it.records.len(), it.next));
        (pages.collect::<Vec<_>>().join(", "), next)
    };
    let all = Filter::default();
    let (first, cursor) = list(&all, None);
    assert_eq!(first, "a 1 None, b 4 Some(5)");
    assert_eq!(list(&all, cursor.as_deref()), ("c 2 None, d 1 None".into(), None));
    let new = Filter { state: Some("Init".into()), ..all };
    assert_eq!(list(&new, None), ("a 1 None, d 1 None".into(), None));
}
