//! Edge cases of timeouts, transactions and migrations, each of which the other tests once
//! missed.

use quorate_machine::{Command, Format, Limits, MigrateCommand, ProposeCommand, Trigger, parse};

use crate::apply::contexts::MINUTE_MS;
use crate::support::{Driver, propose, summary};

const PLAN: &str = r#"
format = 1
machine = "plan"
version = 1
initial = "A"
context.wait = { type = "int", default = 10 }
context.pause = { type = "int", optional = true }
context.l = { type = "list", items = "int", default = [] }
[states.A]
timeout = "ctx.wait * 60000"
onTimeout = { target = "B", assign.wait = "ctx.wait * 2" }
on.look = { target = "A", guard = "GUARD" }
[states.B]
timeout = "ctx.wait * 60000"
onTimeout = "C"
[states.C]
[states.D]
timeout = "ctx.pause"
onTimeout = "C"
"#;

fn plan(context: &str) -> Driver {
    let mut driver = Driver::new(Limits::default());
    let guard = ["!(-1 in ctx.l)"; 8].join(" && ");
    assert_eq!(driver.define(&PLAN.replace("GUARD", &guard)), "plan 1: new");
    let machine = "plan".to_owned();
    let id = "1".to_owned();
    let context = Some(context.to_owned());
    driver.apply(&Command::Create { machine, id, context });
    driver
}

#[test]
fn a_timeout_after_a_timeout_reads_the_new_context() {
    let mut driver = plan("{}");
    driver.clock_offset_ms += 10 * MINUTE_MS;
    driver.fire_timeouts();
    let now = driver.registry.instance("plan", "1").unwrap();
    assert_eq!((&*now.state, now.deadline_ms), ("B", Some(now.since_ms + 20 * MINUTE_MS)));
}

#[test]
fn forcing_is_rejected_if_the_timeout_cannot_be_computed() {
    let reply = plan("{}").line("propose plan/1 !D");
    assert!(reply.starts_with("guard_failed"), "{reply}");
}

#[test]
fn the_steps_of_a_transaction_share_one_limit_of_cost() {
    let mut driver = plan(&serde_json::json!({ "l": vec![7; 4_000] }).to_string());
    assert_eq!(driver.line("propose plan/1 look"), "A -look-> A r2");
    let response = summary(&driver.apply(&Command::Transact(vec![propose("plan/1 look"); 60])));
    assert!(response.contains(": cost_exceeded"), "{response}");
}

#[test]
fn a_migration_into_a_final_state_starts_its_retention_and_keeps_the_age() {
    let mut driver = plan("{}");
    let before = driver.registry.instance("plan", "1").unwrap();
    let next = "format = 1\nmachine = \"plan\"\nversion = 2\ninitial = \"N\"\n[states.N]\non.end = \"A\"\n[states.A]\ntype = \"final\"\nretain = \"90d\"\n";
    assert_eq!(driver.define(next), "plan 2: new");
    driver.clock_offset_ms += MINUTE_MS;
    let machine = "plan".to_owned();
    assert_eq!(
        summary(&driver.apply(&Command::Migrate(MigrateCommand::new(machine)))),
        "1 in version 2, 0 not"
    );
    let now = driver.registry.instance("plan", "1").unwrap();
    let kept = now.deadline_ms == Some(now.changed_ms + 90 * 24 * 60 * MINUTE_MS);
    assert_eq!((kept, now.since_ms == before.since_ms), (true, true));
}

#[test]
fn target_state_rejection_names_the_failed_guard() {
    let mut driver = Driver::new(Limits::default());
    let toml = "format = 1\nmachine = \"bill\"\nversion = 1\ninitial = \"New\"\ncontext.n = { type = \"int\", default = 0 }\n\
        [states.New]\non.pay = [{ target = \"Paid\", guard = \"ctx.n > 0\" }, \"Open\"]\n[states.Paid]\n[states.Open]\n";
    assert_eq!(driver.define(toml), "bill 1: new");
    driver.line("create bill/1");
    let refused = driver.line("propose bill/1 >Paid");
    assert_eq!(refused, "guard_failed: guard failed for event \"pay\": ctx.n > 0 [New r1]");
}

/// Regression test: `migrate` rules were also applied to versions other than `from`, so amounts
/// were multiplied by 100 twice.
#[test]
fn migration_rules_apply_only_to_their_from_version() {
    let mut driver = Driver::new(Limits::default());
    let version = |version: u64, more: &str| {
        format!(
            "format = 1\nmachine = \"bill\"\nversion = {version}\ninitial = \"New\"\ncontext.n = {{ type = \"int\", default = 3, max = 500 }}\n[states.New]\n{more}"
        )
    };
    let rules = "[migrate]\nfrom = 1\nassign.n = \"ctx.n * 100\"\n";
    driver.define(&version(1, ""));
    driver.line("create bill/1");
    driver.define(&version(2, rules));
    driver.line("create bill/2");
    driver.define(&version(
        3,
        "[[migrate]]\nfrom = 1\nassign.n = 'ctx.n * 100'\n[[migrate]]\nfrom = 2",
    ));
    let mut migrate = || summary(&driver.apply(&Command::Migrate(MigrateCommand::new("bill"))));
    assert_eq!(migrate(), "2 in version 3, 0 not");
    let n = |driver: &Driver, id: &str| {
        driver.registry.instance("bill", id).unwrap().context["n"].clone()
    };
    assert_eq!((n(&driver, "1"), n(&driver, "2")), (300.into(), 3.into()));
    // A dry run of the migration must detect a context value that the new version does not allow.
    driver.define(&version(4, "").replace("max = 500", "max = 299"));
    let (id, reason) = driver.plan_migration("bill").remove(0).outcome.unwrap_err();
    assert_eq!(id, "1");
    assert!(
        reason.to_string().starts_with("cannot migrate: ctx.n must be at most 299"),
        "{reason}"
    );
}

#[test]
fn a_fixed_timeout_outside_its_range_is_refused_with_the_range() {
    for timeout in ["-1s", "0s", "36501d"] {
        let plan = PLAN.replace("GUARD", "true").replace("ctx.pause", timeout);
        let refusal = parse(&plan, Format::Toml).errors[0].render("plan.toml", &plan);
        assert!(refusal.contains("between 1 millisecond and 100 years"), "{timeout}: {refusal}");
    }
}

/// Regression test: `null` passed the type check of a timeout, and the first instance to enter the
/// state made `apply` panic on every node.
#[test]
fn null_is_not_a_timeout() {
    let source = PLAN.replace("GUARD", "true").replace("ctx.wait * 60000", "null");
    let checked = parse(&source, Format::Toml);
    assert_eq!(checked.errors[0].message, "expected an integer, found null");
}

/// Regression test: any value other than `true` silently made the field required.
#[test]
fn optional_must_be_a_boolean() {
    let source = PLAN.replace("GUARD", "true").replace("optional = true", "optional = \"true\"");
    let messages: Vec<_> =
        parse(&source, Format::Toml).errors.into_iter().map(|error| error.message).collect();
    assert_eq!(messages, ["expected true or false, found a string"]);
}

#[test]
fn a_request_names_either_an_event_or_a_target_state() {
    for (request, expected) in [
        (r#"{"event":"go"}"#, Some(Trigger::Event("go".into()))),
        (r#"{"to":"B"}"#, Some(Trigger::State("B".into()))),
        (
            r#"{"to":"B","force":"stuck"}"#,
            Some(Trigger::Force { state: "B".into(), skip_undo: false }),
        ),
        (r#"{"to":"B","force":"stuck","data":{}}"#, None),
        (r#"{"event":"go","force":"stuck"}"#, None),
        (r#"{"event":"go","to":"B"}"#, None),
        ("{}", None),
    ] {
        let parsed = serde_json::from_str(request).unwrap();
        let command = ProposeCommand::from_request("plan".into(), "1".into(), parsed);
        assert_eq!(command.map(|command| command.trigger), expected, "{request}");
    }
}
