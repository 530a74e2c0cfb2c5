//! Contexts, payloads, guards, assignments, roles and timeouts.

use quorate_api::history::HistoryKind;
use quorate_api::instance::ListPage;
use quorate_machine::{BulkCommand, Command, Filter, Limits};
use quorate_replica::state_machine::StateMachine;

use crate::store::snapshot::{contents, snapshot_bytes};
use crate::support::{Driver, summary};

/// A longer form of the example machine `order` in docs/reference/machines.md.
pub(crate) const ORDER: &str = include_str!("order.toml");
pub(crate) const MINUTE_MS: u64 = 60_000;

pub(crate) fn driver() -> Driver {
    let mut driver = Driver::new(Limits::default());
    assert_eq!(driver.define(ORDER), "order 1: new");
    driver
}

pub(crate) fn create(driver: &mut Driver, id: &str, context: &str) -> String {
    let machine = "order".to_owned();
    let id = id.to_owned();
    let context = Some(context.to_owned());
    summary(&driver.apply(&Command::Create { machine, id, context }))
}

/// Returns the state and the context of an `order` instance, and the minutes between its last
/// transition and the expiry of its timeout.
pub(crate) fn inspect(driver: &Driver, id: &str) -> (String, String, Option<u64>) {
    let instance = driver.registry.instance("order", id).unwrap();
    let context = serde_json::Value::Object(instance.context).to_string();
    let left = instance.deadline_ms.map(|at_ms| (at_ms - instance.changed_ms) / MINUTE_MS);
    (instance.state, context, left)
}

#[test]
fn an_order_is_paid_packed_and_shipped() {
    let mut driver = driver();
    assert_eq!(
        create(&mut driver, "1", r#"{"customer":"c1","amount":30}"#),
        "created order/1 New r1"
    );
    assert_eq!(
        inspect(&driver, "1"),
        ("New".into(), r#"{"amount":30,"attempts":0,"customer":"c1"}"#.into(), Some(15))
    );
    for (line, expected) in [
        (
            r#"propose order/1 pay"#,
            r#"payload_invalid: data field "amount" is required and must be an integer [New r1]"#,
        ),
        (
            r#"propose order/1 pay data={"amount":30,"colour":1}"#,
            r#"payload_invalid: data field "colour" is not declared [New r1]"#,
        ),
        (
            r#"propose order/1 pay data={"amount":29}"#,
            r#"guard_failed: guard failed for event "pay": event.amount >= ctx.amount [New r1]"#,
        ),
        (r#"propose order/1 >Paid data={"amount":31}"#, "New -pay-> Paid r2"),
        ("propose order/1 pack", "Paid -pack-> Packing r3"),
        ("propose order/1 ship", "Packing -ship-> Shipped r4"),
        (
            "propose order/1 cancel",
            "final: state \"Shipped\" is final and accepts no events [Shipped r4]",
        ),
    ] {
        assert_eq!(driver.line(line), expected);
    }
    assert_eq!(
        inspect(&driver, "1"),
        ("Shipped".into(), r#"{"amount":31,"attempts":0,"customer":"c1"}"#.into(), None)
    );
}

#[test]
fn invalid_field_values_are_rejected() {
    let mut driver = driver();
    for (context, field, why) in [
        ("{}", "customer", "is required and must be a string"),
        (r#"{"customer":7}"#, "customer", "must be a string"),
        (r#"{"customer":null}"#, "customer", "must be a string"),
        (r#"{"customer":"c","amount":-1}"#, "amount", "must be at least 0"),
        (r#"{"customer":"c","amount":1.5}"#, "amount", "must be an integer"),
        (
            &format!(r#"{{"customer":"{}"}}"#, "é".repeat(65)),
            "customer",
            "must have at most 64 characters",
        ),
        (r#"{"customer":"c","colour":"red"}"#, "colour", "is not declared"),
    ] {
        let expected = format!("payload_invalid: context field {field:?} {why}");
        assert_eq!(create(&mut driver, "1", context), expected);
    }
    assert!(
        create(&mut driver, "1", &format!(r#"{{"customer":"{}"}}"#, "é".repeat(64)))
            .starts_with("created")
    );
}

#[test]
fn an_expired_order_cannot_be_paid_even_if_its_timer_has_not_fired() {
    let mut driver = driver();
    create(&mut driver, "1", r#"{"customer":"c1"}"#);
    create(&mut driver, "2", r#"{"customer":"c1"}"#);
    driver.clock_offset_ms += 15 * MINUTE_MS;
    let refused = "no_transition";
    assert!(
        driver.line(r#"propose order/1 pay data={"amount":5}"#).starts_with("final"),
        "{refused}"
    );
    assert_eq!(inspect(&driver, "1").0, "Expired");
    assert_eq!((inspect(&driver, "2").0, driver.fire_timeouts()), ("New".into(), 1));
    assert_eq!((inspect(&driver, "2").0, driver.fire_timeouts()), ("Expired".into(), 0));
    let history = driver.registry.history("order", "2", None, 10).unwrap();
    let last = &history.records.last().unwrap().kind;
    assert_eq!(
        *last,
        HistoryKind::TimedOut { timer: "timeout".into(), from: "New".into(), to: "Expired".into() }
    );
}

#[test]
fn reentering_restarts_the_timeout_and_its_expiry_returns_the_order() {
    let mut driver = driver();
    create(&mut driver, "1", r#"{"customer":"c1"}"#);
    driver.line(r#"propose order/1 pay data={"amount":5}"#);
    for attempt in 1..=4 {
        assert_eq!(driver.line("propose order/1 pack").split(' ').nth(2), Some("Packing"));
        driver.clock_offset_ms += 20 * MINUTE_MS;
        assert_eq!(
            (driver.fire_timeouts(), driver.line("propose order/1 progress").split(' ').nth(2)),
            (0, Some("Packing"))
        );
        driver.clock_offset_ms += 20 * MINUTE_MS;
        assert_eq!(driver.fire_timeouts(), 0, "the heartbeat counts");
        driver.clock_offset_ms += 10 * MINUTE_MS;
        assert_eq!(driver.fire_timeouts(), 1);
        assert_eq!(inspect(&driver, "1").0, if attempt < 4 { "Paid" } else { "Stuck" });
    }
}

#[test]
fn a_transition_for_a_role_is_refused_to_callers_without_it() {
    let mut driver = driver();
    create(&mut driver, "1", r#"{"customer":"c1"}"#);
    let mut cancel = |roles: Option<&[&str]>| {
        let Command::Propose(mut proposal) = crate::support::propose("order/1 cancel") else {
            unreachable!()
        };
        proposal.roles = roles.map(|roles| roles.iter().map(|role| (*role).to_owned()).collect());
        summary(&driver.apply(&Command::Propose(proposal)))
    };
    let refused = "forbidden: event \"cancel\" requires the role support [New r1]";
    assert_eq!(cancel(Some(&[])), refused);
    assert_eq!(cancel(Some(&["proposer", "reader"])), refused);
    assert_eq!(cancel(None), "New -cancel-> Cancelled r2");
}

pub(crate) fn delete(driver: &mut Driver, id: &str, force: bool) -> String {
    summary(&driver.delete("order", id, force))
}

#[test]
fn a_misspelled_bulk_operation_gets_a_hint() {
    let mut driver = driver();
    for (state, event, condition, expected) in [
        ("Piad", "pack", None, "no_transition: unknown state \"Piad\"; did you mean \"Paid\"?"),
        ("Paid", "pakc", None, "unknown_event: unknown event \"pakc\"; did you mean \"pack\"?"),
        (
            "Paid",
            "pack",
            Some("ctx.amuont > 1"),
            "payload_invalid: invalid `where` expression: unknown context field \"amuont\" at position 5; did you mean \"amount\"?",
        ),
        (
            "Paid",
            "pack",
            Some("1"),
            "payload_invalid: invalid `where` expression: expected a boolean, found an integer at position 1",
        ),
    ] {
        let reply = driver.apply(&Command::Bulk(BulkCommand {
            machine: "order".into(),
            state: Some(state.into()),
            condition: condition.map(str::to_owned),
            ..super::bulk::propose(event)
        }));
        assert_eq!(driver.describe(&reply), expected);
    }
}

#[test]
fn a_list_by_age_begins_with_the_oldest_and_has_pages() {
    let mut driver = driver();
    for (id, amount) in [("c", 1), ("b", 2), ("a", 3), ("d", 4)] {
        create(&mut driver, id, &format!(r#"{{"customer":"c1","amount":{amount}}}"#));
    }
    let begin_ms = driver.now_ms() - 3_000;
    driver.line("propose order/c cancel");
    let list = |filter: &Filter, limit, after: Option<&str>| {
        let ListPage { instances: rows, cursor: next, .. } =
            driver.registry.list("order", filter, limit, after).unwrap();
        (rows.into_iter().map(|row| row.id).collect::<Vec<_>>().join(" "), next)
    };
    let old = |before_ms| Filter {
        min_age_ms: Some(0),
        now_ms: begin_ms + before_ms,
        ..Filter::default()
    };
    assert_eq!(list(&old(60_000), 9, None), ("b a d c".to_owned(), None));
    assert_eq!(list(&old(2_000), 9, None), ("b a".to_owned(), None));
    let (page, next) = list(&old(60_000), 3, None);
    assert_eq!((page.as_str(), list(&old(60_000), 3, next.as_deref()).0.as_str()), ("b a d", "c"));
    let rich = Filter { condition: Some("ctx.amount >= 3".to_owned()), ..Filter::default() };
    assert_eq!(list(&rich, 9, None), ("a d".to_owned(), None));
    let both = Filter { state: Some("New".to_owned()), condition: rich.condition, ..old(2_000) };
    assert_eq!(list(&both, 9, None), ("a".to_owned(), None));
}

#[test]
fn instances_are_deleted_when_final_forced_or_expired() {
    let mut driver = driver();
    create(&mut driver, "1", r#"{"customer":"c1"}"#);
    assert_eq!(
        delete(&mut driver, "1", false),
        "conflict: cannot delete the instance: state \"New\" is not final [New r1]"
    );
    assert_eq!(delete(&mut driver, "1", true), "deleted 1 New r1");
    assert_eq!(
        delete(&mut driver, "1", true),
        "instance_not_found: instance \"1\" not found in machine \"order\""
    );
    create(&mut driver, "1", r#"{"customer":"c1"}"#);
    driver.line("propose order/1 cancel");
    assert_eq!(delete(&mut driver, "1", false), "deleted 1 Cancelled r2");
    let kept = ORDER
        .replace("[states.Cancelled]", "[states.Cancelled]\nretain = \"90d\"")
        .replace("version = 1", "version = 2");
    assert_eq!(driver.define(&kept), "order 2: new");
    create(&mut driver, "2", r#"{"customer":"c1"}"#);
    driver.line("propose order/2 cancel");
    driver.clock_offset_ms += 90 * 24 * 60 * MINUTE_MS - 5_000;
    assert_eq!((driver.fire_timeouts(), driver.registry.count("order").unwrap().total), (0, 1));
    driver.clock_offset_ms += 5_000;
    assert_eq!((driver.fire_timeouts(), driver.registry.count("order").unwrap().total), (1, 0));
    assert_eq!(driver.registry.wake_at_ms(), None);
}

/// A machine with instance limits: at most two orders in the state `Waiting`, and one order for
/// each customer in `Packing`.
const LIMITS: &str = r#"
format = 1
machine = "shop"
version = 1
initial = "Waiting"
context.customer = { type = "string" }
[states.Waiting]
limit = { max = 2 }
on.pack = "Packing"
[states.Packing]
limit = { max = 1, per = "ctx.customer" }
on.move = { target = "Packing", assign.customer = "'c2'" }
on.ship = "Shipped"
timeout = "10m"
onTimeout = [{ target = "Waiting", guard = "true" }, "Lost"]
[states.Shipped]
type = "final"
[states.Lost]
type = "final"
"#;

fn shop() -> Driver {
    let mut driver = Driver::new(Limits::default());
    assert_eq!(driver.define(LIMITS), "shop 1: new");
    driver
}

fn enter(driver: &mut Driver, id: &str, customer: &str) -> String {
    let context = Some(format!(r#"{{"customer":"{customer}"}}"#));
    summary(&driver.apply(&Command::Create {
        machine: "shop".to_owned(),
        id: id.to_owned(),
        context,
    }))
}

#[test]
fn a_state_holds_no_more_instances_than_its_limit() {
    let mut driver = shop();
    let full = "limit_reached: state \"Packing\" has reached its limit of 1 instance for \"c1\" [Waiting r1]";
    enter(&mut driver, "1", "c1");
    enter(&mut driver, "2", "c1");
    assert_eq!(
        enter(&mut driver, "3", "c1"),
        "limit_reached: state \"Waiting\" has reached its limit of 2 instances"
    );
    assert_eq!(driver.line("propose shop/1 pack"), "Waiting -pack-> Packing r2");
    assert_eq!(driver.line("propose shop/2 pack"), full);
    // Restoring a snapshot must rebuild the number of instances in each state, so that a full state
    // still refuses more instances.
    let bytes = snapshot_bytes(&driver.registry);
    driver.registry.restore(&mut &bytes[..]).unwrap();
    assert_eq!(driver.line("propose shop/2 pack"), full);
    assert_eq!(
        driver.line("propose shop/1 move"),
        "Packing -move-> Packing r3",
        "it counts for another customer now"
    );
    assert_eq!(driver.line("propose shop/2 pack"), "Waiting -pack-> Packing r2");
    assert!(driver.line("propose shop/2 move").starts_with("limit_reached"));
    enter(&mut driver, "3", "c3");
    driver.clock_offset_ms += 10 * MINUTE_MS;
    driver.fire_timeouts();
    let states = driver.registry.count("shop").unwrap().states;
    assert_eq!(
        (states["Waiting"], states["Lost"]),
        (2, 1),
        "a timeout goes where there is capacity"
    );
}

#[test]
fn an_instance_in_a_full_state_can_stay_there() {
    let mut driver = shop();
    enter(&mut driver, "1", "c2");
    driver.line("propose shop/1 pack");
    assert_eq!(driver.line("propose shop/1 move"), "Packing -move-> Packing r3");
}

#[test]
fn transactions_are_atomic() {
    let mut driver = shop();
    let create = |id: &str| Command::Create {
        machine: "shop".to_owned(),
        id: id.to_owned(),
        context: Some(r#"{"customer":"c1"}"#.to_owned()),
    };
    let go = |line: &str| crate::support::propose(&format!("shop/{line}"));
    fn transact(driver: &mut Driver, steps: Vec<Command>) -> String {
        summary(&driver.apply(&Command::Transact(steps)))
    }
    let before = contents(&driver.registry);
    assert_eq!(
        transact(&mut driver, vec![create("1"), go("1 pack"), create("2"), go("2 pack")]),
        "step 3: limit_reached: state \"Packing\" has reached its limit of 1 instance for \"c1\" [Waiting r1]"
    );
    assert!(transact(&mut driver, vec![]).starts_with("payload_invalid"));
    assert!(contents(&driver.registry) == before && driver.registry.wake_at_ms().is_none());
    assert_eq!(
        transact(
            &mut driver,
            vec![create("1"), go("1 pack"), go("1 ship"), create("2"), go("2 pack")]
        ),
        "created shop/1 Waiting r1; Waiting -pack-> Packing r2; Packing -ship-> Shipped r3; created shop/2 Waiting r1; \
         Waiting -pack-> Packing r2"
    );
    let before = contents(&driver.registry);
    let next_ms = driver.registry.wake_at_ms();
    assert!(
        transact(&mut driver, vec![go("2 ship"), create("3"), go("1 ship")])
            .starts_with("step 2: final")
    );
    assert!(contents(&driver.registry) == before && driver.registry.wake_at_ms() == next_ms);
}
