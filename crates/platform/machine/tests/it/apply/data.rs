//! Structured values, times and doubles: stored, assigned, indexed and migrated.

use quorate_machine::{Command, Filter, Limits, MigrateCommand, Registry};
use quorate_replica::state_machine::StateMachine;
use serde_json::{Value, json};

use crate::store::snapshot::snapshot_bytes;
use crate::support::{Driver, summary};

fn define(driver: &mut Driver, version: u64, body: &str) {
    let head = format!("format = 1\nmachine = 'm'\nversion = {version}\ninitial = 'A'");
    let states = "states.A.on.go = 'B'\nstates.B.on.back = 'A'";
    assert!(driver.define(&format!("{head}\n{states}\n{body}")).ends_with("new"));
}

fn machine(body: &str) -> Driver {
    let mut driver = Driver::new(Limits::default());
    define(&mut driver, 1, body);
    driver
}

fn create(driver: &mut Driver, name: &str, context: &Value) -> String {
    let (machine, id) = name.split_once('/').unwrap();
    let machine = machine.into();
    let id = id.into();
    let context = Some(context.to_string());
    summary(&driver.apply(&Command::Create { machine, id, context }))
}

fn context(driver: &Driver, name: &str) -> Value {
    let (machine, id) = name.split_once('/').unwrap();
    driver.registry.instance(machine, id).unwrap().context.into()
}

fn find(driver: &Driver, condition: &str) -> String {
    let filter = Filter { condition: Some(condition.to_owned()), ..Filter::default() };
    let rows = driver.registry.list("m", &filter, 100, None).unwrap().instances;
    rows.iter().map(|row| row.id.as_str()).collect::<Vec<_>>().join(" ")
}

fn migrate(driver: &mut Driver) -> String {
    let command = MigrateCommand { allow_data_loss: true, ..MigrateCommand::new("m") };
    summary(&driver.apply(&Command::Migrate(command)))
}

#[test]
fn the_documented_cart_keeps_its_values_in_the_store_and_in_its_history() {
    let page = include_str!("../../../../../../docs/reference/expressions.md");
    let mut driver = Driver::new(Limits::default());
    driver.define(page.split("```").nth(1).unwrap().strip_prefix("toml").unwrap());
    let items = json!([{ "sku": "a" }, { "sku": "b" }, { "sku": "c", "qty": 0 }]);
    let refusal = create(&mut driver, "cart/1", &json!({ "items": items }));
    assert_eq!(refusal, "payload_invalid: context field \"items[2].qty\" must be at least 1");
    assert!(page.contains(refusal.strip_prefix("payload_invalid: ").unwrap()));

    let source = json!({ "ad": [u64::MAX, 0.1, null], "": {} });
    let given = json!({ "discount": 1, "labels": { "é": "\n" }, "source": source });
    create(&mut driver, "cart/1", &given);
    for (data, expected) in [
        (r#"{"sku":"a"}"#, "Open -add-> Open r2"),
        (r#"{"sku":"a"}"#, "guard_failed"),
        (r#"{"sku":"b","qty":0}"#, "invariant_violated: invalid assignment: ctx.items[1].qty must"),
        (r#"{"sku":"b","qty":5}"#, "Open -add-> Open r3"),
    ] {
        let reply = driver.line(&format!("propose cart/1 add data={data}"));
        assert!(reply.starts_with(expected), "{reply}");
    }
    let bytes = snapshot_bytes(&driver.registry);
    driver.registry = Registry::new();
    driver.registry.restore(&mut &bytes[..]).unwrap();
    let expected = json!({
        "discount": 1.0, "expires": "1970-01-15T00:00:03Z", "grace": "900s", "tier": "free",
        "items": [{ "qty": 1, "sku": "a" }, { "qty": 5, "sku": "b" }],
        "labels": { "é": "\n" }, "source": source,
    });
    assert_eq!(context(&driver, "cart/1"), expected);
    let mut history = driver.registry.history("cart", "1", None, 10).unwrap();
    assert_eq!(json!(history.records.pop().unwrap().context), expected);
    assert_eq!(driver.registry.wake_at_ms(), Some(3_000 + 14 * 86_400_000 + 900_000));
}

#[test]
fn computed_defaults_and_filters_read_the_creation_time() {
    let mut driver = machine(
        "context.days = { type = 'int', default = 1 }
        context.word = { type = 'string', default = 'now' }
        context.start = { type = 'int', defaultExpr = 'now' }
        context.end = { type = 'timestamp', defaultExpr = \"created + ctx.days * duration('1d')\" }
        states.A.on.late = { target = 'B', guard = \"time - created >= duration('1h')\" }",
    );
    create(&mut driver, "m/1", &json!({ "days": 2 }));
    create(&mut driver, "m/2", &json!({ "start": 5 }));
    let end = "1970-01-03T00:00:02Z";
    assert_eq!(
        context(&driver, "m/1"),
        json!({ "days": 2, "word": "now", "start": 2_000, "end": end })
    );
    assert_eq!(context(&driver, "m/2")["start"], 5);
    let refusal = create(&mut driver, "m/3", &json!({ "days": 1_000_000 }));
    assert!(refusal.contains("timestamp or duration out of range"), "{refusal}");
    assert_eq!(find(&driver, "created == timestamp(3)"), "2");
    assert!(driver.line("propose m/1 late").starts_with("guard_failed"));
    driver.clock_offset_ms += 3_600_000;
    assert_eq!(driver.line("propose m/1 late"), "A -late-> B r2");
}

#[test]
fn assignments_cannot_store_what_could_not_be_read_back() {
    let mut driver = machine(
        "context.args = { type = 'json', default = 0 }
        context.rate = { type = 'double', default = 0 }
        context.votes = { type = 'map', items = 'bool', default = {} }
        events.vote.payload.by = { type = 'string' }
        events.tag.payload.by = { type = 'string' }
        states.A.on.wrap = { target = 'A', assign = { args = '[ctx.args]', rate = '-ctx.rate' } }
        states.A.on.tag = { target = 'A', assign.args = '{event.by: time}' }
        states.A.on.vote = { target = 'A', assign.votes = 'ctx.votes + {event.by: true}' }",
    );
    create(&mut driver, "m/1", &json!({}));
    for _ in 0..32 {
        assert!(driver.line("propose m/1 wrap").contains("->"));
        assert_eq!(context(&driver, "m/1")["rate"].to_string(), "0.0");
    }
    assert!(driver.line("propose m/1 wrap").contains("ctx.args must be nested at most 32 levels"));
    for event in ["vote", "tag"] {
        let reserved = r#"{"by":"$serde_json::private::RawValue"}"#;
        let reply = driver.line(&format!("propose m/1 {event} data={reserved}"));
        assert!(reply.contains("has a reserved key"), "{reply}");
        assert!(driver.line(&format!(r#"propose m/1 {event} data={{"by":"ann"}}"#)).contains("->"));
    }
    let args = json!({ "ann": "1970-01-01T00:00:39Z" });
    assert_eq!(
        context(&driver, "m/1"),
        json!({ "args": args, "rate": 0.0, "votes": { "ann": true } })
    );
}

#[test]
fn indexes_and_limits_work_on_the_new_scalar_types() {
    // Five ascending values, the fourth in another spelling, and as a literal.
    for (kind, values, again, literal) in [
        ("'double'", json!([-1e300, -0.5, 0.0, 2.0, 1e300]), json!(2), "2"),
        ("'double'", json!([-2.0, -1.5, -5e-324, 0.0, 5e-324]), json!(-0.0), "-0.0"),
        ("'duration'", json!(["-1h", "-1ns", "9s", "1m", "10m"]), json!("60s"), "duration('1m')"),
        (
            "'enum', values = ['e', 'd', 'c', 'b', 'a']",
            json!(["a", "b", "c", "d", "e"]),
            json!("d"),
            "'d'",
        ),
        (
            "'timestamp'",
            json!([
                "0001-01-01T00:00:00Z",
                "1969-12-31T23:59:59.5Z",
                "2030-01-01T09:00:00+09:00",
                "2030-01-01T00:00:00.000000001Z",
                "2030-01-01T00:00:00.25Z",
            ]),
            json!("2029-12-31T23:00:00.000000001-01:00"),
            "timestamp('2030-01-01T00:00:00.000000001Z')",
        ),
    ] {
        let limit = "states.B.limit = { max = 1, per = 'ctx.v' }";
        let body = format!("context.v = {{ type = {kind} }}\nindexes = ['ctx.v']\n{limit}");
        let mut driver = machine(&body);
        for index in [3, 0, 4, 2, 1] {
            create(&mut driver, &format!("m/{index}"), &json!({ "v": values[index] }));
        }
        create(&mut driver, "m/again", &json!({ "v": again }));
        assert_eq!(find(&driver, &format!("ctx.v == {literal}")), "3 again", "{body}");
        assert_eq!(find(&driver, &format!("ctx.v > {literal}")), "4", "{body}");
        for id in 0..5 {
            assert_eq!(driver.line(&format!("propose m/{id} go")), "A -go-> B r2", "{body}");
        }
        assert!(driver.line("propose m/again go").starts_with("limit_reached"), "{body}");
    }
}

#[test]
fn one_lookup_finds_a_number_in_versions_of_both_types() {
    let mut driver = machine("context.v = { type = 'int' }\nindexes = ['ctx.v']");
    create(&mut driver, "m/int", &json!({ "v": 2 }));
    define(&mut driver, 2, "context.v = { type = 'double' }\nindexes = ['ctx.v']");
    create(&mut driver, "m/double", &json!({ "v": 2.0 }));
    assert_eq!(find(&driver, "ctx.v == 2"), "double int");
}

#[test]
fn a_migration_converts_values_whose_types_are_compatible() {
    let object = |fields: &str| format!("type = 'object', fields = {{ {fields} }}");
    let old = object("a = { type = 'int' }, b = { type = 'int' }");
    let added = object("a = { type = 'double' }, c = { type = 'bool', default = true }");
    let required = object("a = { type = 'int' }, c = { type = 'bool' }");
    let pair = json!({ "a": 1, "b": 2 });
    for (before, value, after, expected) in [
        ("type = 'int'", json!(3), "type = 'double'", Ok(json!(3.0))),
        ("type = 'string'", json!("a"), "type = 'enum', values = ['a']", Ok(json!("a"))),
        (
            "type = 'string'",
            json!("b"),
            "type = 'enum', values = ['a'], default = 'a'",
            Err("ctx.v must be one of \"a\""),
        ),
        (
            "type = 'list', items = 'string'",
            json!(["1m"]),
            "type = 'list', items = 'duration'",
            Ok(json!(["60s"])),
        ),
        (&old, pair.clone(), &added, Ok(json!({ "a": 1.0, "c": true }))),
        (&old, pair.clone(), &required, Err("ctx.v.* is required and must be a boolean")),
        (&old, pair.clone(), "type = 'map', items = 'int'", Ok(pair.clone())),
        (&old, pair.clone(), "type = 'json'", Ok(pair.clone())),
        ("type = 'map', items = 'int'", pair.clone(), &old, Ok(pair.clone())),
        (
            "type = 'double'",
            json!(3),
            "type = 'int'",
            Err("ctx.v is required and must be an integer"),
        ),
        ("type = 'json'", json!(3), "type = 'double', default = 0", Ok(json!(0.0))),
        (
            "type = 'int'",
            json!(3),
            "type = 'timestamp', defaultExpr = 'created'",
            Ok(json!("1970-01-01T00:00:02Z")),
        ),
    ] {
        let mut driver = machine(&format!("context.v = {{ {before} }}"));
        create(&mut driver, "m/1", &json!({ "v": value }));
        define(&mut driver, 2, &format!("context.v = {{ {after} }}"));
        let reply = migrate(&mut driver);
        match expected {
            Ok(expected) => {
                assert!(reply.starts_with("1 in version 2"), "{after}: {reply}");
                assert_eq!(context(&driver, "m/1")["v"], expected, "{after}");
            }
            Err(expected) => assert!(reply.ends_with(expected), "{after}: {reply}"),
        }
    }
}

#[test]
fn a_migration_can_assign_structured_values() {
    let mut driver = machine(
        "context.due = { type = 'int' }\ncontext.skus = { type = 'list', items = 'string' }",
    );
    create(&mut driver, "m/1", &json!({ "due": 1_500, "skus": ["a", "b"] }));
    let body = r#"
        context.due = { type = 'timestamp' }
        context.items = { type = 'list', items = { type = 'object', fields = { sku = { type = 'string' }, qty = { type = 'int', default = 1 } } } }
        [migrate]
        from = 1
        context = { due = { type = 'int' }, skus = { type = 'list', items = 'string' } }
        assign.due = "timestamp(0) + ctx.due * duration('1ms')"
        assign.items = "ctx.skus.map(sku, {'sku': sku})""#;
    define(&mut driver, 2, body);
    migrate(&mut driver);
    let items = json!([{ "qty": 1, "sku": "a" }, { "qty": 1, "sku": "b" }]);
    assert_eq!(
        context(&driver, "m/1"),
        json!({ "due": "1970-01-01T00:00:01.500Z", "items": items })
    );
}

#[test]
fn after_downtime_a_monthly_timer_fires_once_and_keeps_its_date() {
    const DAY_MS: u64 = 86_400_000;
    let mut driver = machine(
        "context.runs = { type = 'int', default = 0 }
        [states.A.after.due]
        at = 'nextMonthly(created)'
        target = 'A'
        reenter = true
        assign.runs = 'ctx.runs + 1'",
    );
    // The instance is created on 31 January 1970, and the cluster is down from then to 11 April.
    driver.clock_offset_ms = 30 * DAY_MS;
    create(&mut driver, "m/1", &json!({}));
    assert_eq!(driver.registry.wake_at_ms(), Some(58 * DAY_MS + 2_000));
    driver.clock_offset_ms = 100 * DAY_MS;
    driver.fire_timeouts();
    assert_eq!(context(&driver, "m/1")["runs"], 1);
    assert_eq!(driver.registry.wake_at_ms(), Some(119 * DAY_MS + 2_000));
}
