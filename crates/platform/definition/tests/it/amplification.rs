//! A short definition or value cannot ask for much more memory or work than its size suggests.

use quorate_definition::expr::Data;
use quorate_definition::meter::Meter;
use quorate_definition::{Checked, Definition, Format, parse};
use serde_json::{Value, json};

use crate::invocations::completed;

/// A table with the keys `{prefix}0`, `{prefix}1` and so on.
fn table(prefix: &str, len: usize, value: impl Fn(usize) -> Value) -> Value {
    (0..len).map(|n| (format!("{prefix}{n}"), value(n))).collect()
}

fn object(prefix: &str, len: usize, member: &Value) -> Value {
    json!({ "type": "object", "fields": table(prefix, len, |_| member.clone()) })
}

fn check(mut source: Value) -> Checked {
    source["format"] = json!(1);
    source["machine"] = json!("m");
    source["version"] = json!(1);
    source["initial"] = json!("s0");
    parse(&source.to_string(), Format::Json)
}

#[track_caller]
fn assert_takes_under(max_mib: u64, run: impl FnOnce()) {
    let bytes = allocation_counter::measure(run).bytes_max;
    assert!(bytes < max_mib << 20, "{bytes} bytes");
}

#[test]
fn invocations_and_states_share_the_declarations_that_they_read() {
    let values: Vec<_> = (0..256).map(|n| format!("v{n}")).collect();
    let fields = json!({ "p": object("f", 64, &json!({ "type": "enum", "values": values })) });
    let invoke = json!([{ "task": "w", "name": "one" }, { "task": "w", "forEach": 2, "input": { "n": "1" } }]);
    let mut states = table("s", 100, |n| {
        let next = format!("s{}", n % 99 + 1);
        json!({ "invoke": invoke, "entry": { "b": "has(event.p)" }, "on": { "e": next } })
    });
    states["s0"] = json!({ "on": { "e": "s1" } });
    let source = json!({
        "context": { "b": { "type": "bool" }, "n": { "type": "int" } },
        "events": { "e": { "payload": fields } },
        "tasks": { "w": { "input": { "n": { "type": "int" } }, "output": fields } },
        "states": states,
    });
    assert_takes_under(16, || assert_eq!(check(source.clone()).errors, []));
}

/// An object of 253 declarations.
fn wide(prefix: &str) -> Value {
    object("g", 4, &object(prefix, 62, &json!({ "type": "int" })))
}

#[track_caller]
fn assert_too_much_work(checked: &Checked) {
    assert_eq!(checked.errors[0].message, "checking the types takes too much work");
}

#[test]
fn the_expressions_of_a_definition_share_a_budget_for_their_types() {
    let guard = format!("size([{}]) > 0", ["ctx.a, ctx.b"; 300].join(","));
    let with = |second: &str| {
        let on = json!({ "e": { "guard": guard }, "f": { "guard": second } });
        let context = json!({ "a": wide("a"), "b": wide("b") });
        check(json!({ "context": context, "states": { "s0": { "on": on } } }))
    };
    assert_too_much_work(&with(&guard));
    let definition = with("now > 7").definition.unwrap();
    let canonical = definition.canonical_json();
    assert!(Definition::from_canonical_json(canonical).is_ok());
    assert!(Definition::from_canonical_json(&canonical.replace("now > 7", &guard)).is_err());

    let meter = Meter::default();
    let filter = |text| definition.parse_filter(text, &meter);
    assert!(filter("ctx.a.g0.a0 in [1, 2]").is_ok());
    assert_eq!(meter.spent(), 0);
    assert!(filter(&guard).is_err());
    assert!(meter.spent() > 30_000);
}

#[test]
#[ignore = "needs a long run"]
fn invocations_and_entries_pay_for_the_types_that_they_compare() {
    let fields = table("f", 16, |_| wide("a"));
    let invocation = |n: u8| json!({ "task": "w", "name": n.to_string(), "onDone": "End" });
    let invoke: Vec<_> = (0..16).map(invocation).collect();
    let mut states = table("s", 40, |_| json!({ "invoke": invoke }));
    states["End"] = json!({});
    assert_too_much_work(&check(json!({ "context": fields, "states": states })));
    let tasks = json!({ "w": { "input": fields } });
    assert_too_much_work(&check(json!({ "context": fields, "tasks": tasks, "states": states })));

    let mut states = table("s", 520, |_| json!({ "invoke": invoke }));
    states["End"] = json!({ "entry": { "b": "has(event.output)" } });
    let context = json!({ "b": { "type": "bool" } });
    let tasks = json!({ "w": { "output": { "p": wide("a") } } });
    assert_too_much_work(&check(json!({ "context": context, "tasks": tasks, "states": states })));
}

#[test]
fn the_json_text_in_one_field_has_a_limited_size() {
    let context = json!({ "l": { "type": "list", "items": "json" } });
    let machine = check(json!({ "context": context, "states": { "s0": {} } })).definition.unwrap();
    let list = Data::List(vec![Data::String("\u{1}".repeat(10_000).into()); 20].into());
    assert_eq!(machine.context()[0].accept(list, &Meter::default()).unwrap_err().field, "l[4]");
}

#[test]
fn outputs_are_not_collected_beyond_the_size_limit() {
    let on_done = json!({ "assign": { "all": "event.outputs" } });
    let invoke = json!({ "task": "w", "forEach": 64, "input": { "n": "1" }, "onDone": on_done });
    let checked = check(json!({
        "context": { "all": { "type": "json" } },
        "tasks": { "w": { "output": { "text": { "type": "string" } } } },
        "states": { "s0": { "invoke": invoke } },
    }));
    let definition = checked.definition.unwrap();
    let meter = Meter::default();
    let output = json!({ "text": "x".repeat(200_000) }).to_string();
    let mut items = std::iter::repeat_n(completed(&output), 64);
    assert_takes_under(4, || {
        assert!(definition.invocations()[0].done_event(64, 0, &mut items, &meter).is_err());
    });
}
