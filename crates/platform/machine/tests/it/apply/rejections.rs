//! What a rejection carries itself, and what `View::describe` adds.

use quorate_api::outcome::Rejection;
use quorate_machine::{Command, Limits, Registry, Rejected, Reply};
use quorate_replica::state_machine::Codec;

use super::contexts::{create, driver};
use crate::support::{Driver, summary};

fn rejected(driver: &mut Driver, line: &str) -> Rejected {
    match driver.reply(line) {
        Reply::Rejected(rejected) => rejected,
        other => panic!("{other:?}"),
    }
}

#[test]
fn ordinary_rejections_list_the_allowed_events_without_a_lookup() {
    let mut driver = driver();
    create(&mut driver, "1", r#"{"customer":"c1"}"#);
    for line in [
        "propose order/1 ship",
        "propose order/1 pay",
        "propose order/1 cancel rev=9",
        "create order/1",
    ] {
        let rejected = rejected(&mut driver, line);
        assert!(!rejected.needs_lookup(), "{line}");
        assert_eq!(Rejection::from(rejected).allowed.unwrap(), ["cancel", "pay"], "{line}");
    }
}

#[test]
fn a_long_list_of_allowed_events_is_looked_up_instead_of_stored() {
    let mut driver = Driver::new(Limits::default());
    let events: String = (0..100).map(|event| format!("on.e{event:060} = \"A\"\n")).collect();
    driver.define(&format!(
        "format = 1\nmachine = \"m\"\nversion = 1\ninitial = \"A\"\n[states.A]\n{events}"
    ));
    driver.line("create m/1");
    let rejected = rejected(&mut driver, "create m/1");
    assert!(rejected.needs_lookup() && rejected.instance.as_ref().unwrap().allowed.is_none());
    assert_eq!(driver.registry.describe(rejected).allowed.unwrap().len(), 100);
}

#[test]
fn suggestions_are_added_by_describe_and_never_stored() {
    let mut driver = driver();
    create(&mut driver, "1", r#"{"customer":"c1"}"#);
    for (line, similar) in [
        ("propose ordre/1 pay", "order"),
        ("propose order/1 shpi", "ship"),
        ("propose order/1 >Stcuk", "Stuck"),
        (r#"propose order/1 pay data={"amuont":1}"#, "amount"),
    ] {
        let rejected = rejected(&mut driver, line);
        let mut bytes = Vec::new();
        Reply::Rejected(rejected.clone()).encode(&mut bytes);
        assert!(!String::from_utf8_lossy(&bytes).contains(similar), "{line}");
        assert!(rejected.needs_lookup());
        let detail = driver.registry.describe(rejected.clone()).detail;
        assert_eq!(detail, format!("{}; did you mean {similar:?}?", rejected.reason));
        // A node that has not applied the definition yet has no hint, but still responds.
        assert_eq!(Registry::new().describe(rejected.clone()), rejected.into());
    }
}

const ACCOUNT: &str = r#"
    format = 1
    machine = "account"
    version = 1
    initial = "Open"
    context.balance = { type = "int", default = 5, internal = true }
    events.withdraw.payload.amount.type = "int"

    [[states.Open.on.withdraw]]
    guard = "event.amount == 0"
    target = "Open"
    [[states.Open.on.withdraw]]
    guard = "event.amount <= ctx.balance"
    error = { code = "insufficient_funds", message = "'You have ' + string(ctx.balance)" }
    assign.balance = "ctx.balance - event.amount"
"#;

#[test]
fn the_error_of_a_guard_is_reported_instead_of_an_earlier_guard_without_one() {
    let mut driver = Driver::new(Limits::default());
    driver.define(ACCOUNT);
    driver.line("create account/1");
    let rejected = rejected(&mut driver, r#"propose account/1 withdraw data={"amount":6}"#);
    let Rejection { code, error_code, detail, .. } = rejected.into();
    assert_eq!(code.as_str(), "guard_failed");
    assert_eq!((error_code.as_deref(), &*detail), (Some("insufficient_funds"), "You have 5"));
    let history = driver.registry.history("account", "1", None, 10).unwrap();
    assert_eq!(history.records[1].error_code, error_code);
}

#[test]
fn an_internal_field_is_refused_wherever_an_instance_is_created() {
    let mut driver = Driver::new(Limits::default());
    driver.define(ACCOUNT);
    let context = Some(r#"{"balance":100}"#.to_owned());
    let created =
        driver.apply(&Command::Create { machine: "account".into(), id: "1".into(), context });
    let proposed =
        driver.line(r#"propose account/1 withdraw data={"amount":1} create={"balance":100}"#);
    for reply in [summary(&created), proposed] {
        assert!(reply.contains(r#"field "balance" is internal"#), "{reply}");
    }
}
