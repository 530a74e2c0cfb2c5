//! The key `indexes`, and the parameters of filters.

use quorate_definition::expr::{Comparison, Data, IndexPart, Predicate, bind};
use quorate_definition::meter::Meter;
use quorate_definition::{Checked, Definition, Format, parse};
use serde_json::{Value, json};

/// Parses a machine with `top` as its first line.
fn machine(top: &str) -> Checked {
    let rest = r#"
format = 1
machine = "job"
version = 1
initial = "Queued"
context.priority = { type = "int" }
context.tags = { type = "list", items = "string" }
context.tenant = { type = "string", optional = true }
context.urgent = { type = "bool" }
states.Queued.on.start = "Running"
states.Running.on.finish = "Done"
states.Done.type = "final"
"#;
    parse(&format!("{top}{rest}"), Format::Toml)
}

#[test]
fn indexes_are_part_of_the_canonical_form() {
    let with = |indexes: &str| machine(&format!("indexes = {indexes}")).definition.unwrap();
    let one = with("['ctx.urgent', ['state', 'ctx.tenant']]");
    assert_eq!(one, with("[['state', 'ctx.tenant'], ['ctx.urgent']]"));
    assert_ne!(one, with("[['ctx.tenant', 'state'], 'ctx.urgent']"));
    assert_eq!(Definition::from_canonical_json(one.canonical_json()).unwrap(), *one);
    assert_eq!(with("[]"), machine("").definition.unwrap());
}

#[test]
fn errors_point_to_the_offending_item() {
    for (line, marked, message) in [
        ("indexes = ['ctx.tenat']".to_owned(), "'ctx.tenat'", "unknown context field \"tenat\""),
        ("indexes = ['ctx.tags']".to_owned(), "'ctx.tags'", "context field \"tags\" is a list"),
        ("indexes = ['id']".to_owned(), "'id'", "cannot index \"id\""),
        ("indexes = 'a'".to_owned(), "'a'", "expected an array, found a string"),
        ("indexes = [[7]]".to_owned(), "7", "expected a string, found an integer"),
        ("indexes = [[]]".to_owned(), "[]", "an index has 1 to 3 parts, found 0"),
        (format!("indexes = [{}]", "'a', ".repeat(9)), "indexes", "too many indexes: 9 (limit 8)"),
        ("indexes = ['state', ['state']]".to_owned(), "['state']", "duplicate index"),
        ("indexes = [[\"state\", 'state']]".to_owned(), "'state'", "duplicate part \"state\""),
    ] {
        let errors = machine(&line).errors;
        let found: Vec<_> = errors
            .iter()
            .map(|error| (error.line, &line[error.span.start..error.span.end], &*error.message))
            .collect();
        assert_eq!(found, [(1, marked, message)], "{line}");
    }
}

/// Binds and parses a filter, and returns its predicate or the error.
fn predicate(text: &str, params: &Value) -> Result<Predicate, String> {
    let definition = machine("").definition.unwrap();
    let meter = &Meter::default();
    let text = bind(text, params.as_object().unwrap()).map_err(|error| error.to_string())?;
    let filter = definition.parse_filter(&text, meter).map_err(|error| error.describe(&text))?;
    Ok(filter.predicate(definition.context(), 0, meter))
}

#[test]
fn a_string_parameter_stays_one_value_whatever_it_contains() {
    let pieces = ["\"", "'", "\\", "\n", "\0", "$t", "//", " || true", "\u{7f}", "é", "r", ")"];
    let pairs = pieces.iter().flat_map(|first| pieces.map(|second| format!("{first}{second}")));
    for value in pairs.chain([String::new()]) {
        let tenant = IndexPart::Field("tenant".to_owned());
        assert_eq!(
            predicate("ctx.tenant==$t// '$other'", &json!({ "t": value })),
            Ok(Predicate::Compare(tenant, Comparison::Equal, Data::String(value.into())))
        );
    }
}

#[test]
fn parameters_must_match_the_filter() {
    for (text, params, message) in [
        ("ctx.tenant == $t", json!({}), "the parameter \"t\" has no value"),
        ("ctx.tenant == '$t'", json!({ "t": "a" }), "the parameter \"t\" is not used"),
        ("ctx.tenant == $t", json!({ "t": null }), "must be a string, a number"),
        ("ctx.tenant in $t", json!({ "t": [["a"]] }), "must be a string, a number"),
        ("ctx.tenant == $t", json!({ "t": 7 }), "to a string and an integer"),
        ("ctx.priority in $p", json!({ "p": ["7"] }), "to an integer and a list of string"),
        ("created > $t", json!({ "t": "2030-01-01T00:00:00Z" }), "with timestamp()"),
        ("created > timestamp($t)", json!({ "t": "today" }), "invalid timestamp"),
        ("ctx.tenant == r$t", json!({ "t": "a" }), "unknown name \"r\""),
        ("ctx.tenant == $t", json!({ "t": "a".repeat(5_000) }), "exceeds 4096 bytes"),
    ] {
        let error = predicate(text, &params).unwrap_err();
        assert!(error.contains(message), "{text}: {error}");
    }
}
