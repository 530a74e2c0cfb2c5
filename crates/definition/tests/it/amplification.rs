//! A short definition or value cannot ask for much more memory or work than its size suggests.

use quorate_definition::{Checked, Format, parse};
use serde_json::{Value, json};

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
fn fan_outs_and_states_share_the_declarations_that_they_read() {
    let values: Vec<_> = (0..256).map(|n| format!("v{n}")).collect();
    let fields = json!({ "p": object("f", 64, &json!({ "type": "enum", "values": values })) });
    let invoke = json!([{ "task": "w" }, { "task": "w", "forEach": 2, "input": { "n": "1" } }]);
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
