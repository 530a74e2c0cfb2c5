//! Named invocations, and the events that list items.

use std::iter;
use std::sync::Arc;

use quorate_definition::expr::Data;
use quorate_definition::invocation::{ItemOutcome, MAX_COLLECTED_ITEMS, OutcomeKind};
use quorate_definition::meter::Meter;
use quorate_definition::task::{OutputError, TaskEvent};
use quorate_definition::{Checked, Definition, Format, diagram, link, parse};
use serde_json::{Value, json};

const START: &str = r#"
format = 1
machine = "m"
version = 1
initial = "A"
context.any = { type = "json", optional = true }
context.people = { type = "list", items = "string" }
tasks.charge.output = { id.type = "string", fee = { type = "int", default = 0 } }
states.A.invoke.task = "charge"
states.A.invoke.forEach = "ctx.people"
states.A.invoke.input.person = "item"
states.A.on.next = "B"
states.B.on.next = "C"
states.C.on.next = "End"
states.End.type = "final"
"#;

/// Adds `lines`, which `; ` separates, to a machine whose state `A` charges several people.
fn checked(lines: &str) -> Checked {
    parse(&format!("{START}{}", lines.replace("; ", "\n")), Format::Toml)
}

fn valid(lines: &str) -> Arc<Definition> {
    let checked = checked(lines);
    assert_eq!(checked.errors, [], "{lines}");
    let definition = checked.definition.unwrap();
    assert_eq!(Definition::from_canonical_json(definition.canonical_json()).unwrap(), *definition);
    definition
}

/// The first item of an invocation, which has completed with `output`.
pub(crate) fn completed(output: &str) -> ItemOutcome {
    ItemOutcome {
        id: "1".to_owned(),
        index: 0,
        item: Data::Int(0),
        outcome: OutcomeKind::Completed,
        output: Some(output.to_owned()),
        error: None,
    }
}

fn charged(output: &str) -> ItemOutcome {
    ItemOutcome { item: Data::String("ann".into()), ..completed(output) }
}

const CURRENT: &str = r#"{"fee":3,"id":"ch"}"#;
/// The output of a version that had no `fee`.
const OLDER: &str = r#"{"id":"ch"}"#;
const MISSING_FEE: &str = r#"field "output.fee" is required and must be an integer"#;

/// The data of an event, or the error as a string.
fn shown(event: Result<TaskEvent<'_>, OutputError>) -> Value {
    match event {
        Ok(event) => serde_json::from_str(&event.to_json()).unwrap(),
        Err(error) => json!(error.to_string()),
    }
}

/// The event for an `onDone` of `charge` that evaluates `expression`.
fn done(expression: &str, items: impl IntoIterator<Item = ItemOutcome>) -> Value {
    let definition = valid(&format!("states.A.invoke.onDone.assign.any = \"{expression}\""));
    shown(definition.invocations()[0].done_event(1, 0, &mut items.into_iter(), &Meter::default()))
}

#[test]
fn a_task_and_a_list_of_one_are_the_same() {
    let with = |invoke| valid(&format!("states.B.onDone = 'End'; states.B.invoke = {invoke}"));
    let plain = with("{ task = 't' }");
    assert_eq!(plain, with("[{ task = 't', name = 't' }]"));
    let named = with("{ task = 't', name = 'first' }");
    assert_eq!(named.invocations()[1].done_name(), "(done first)");

    let mut untouched = iter::from_fn(|| panic!("no output is declared"));
    let event = plain.invocations()[1].done_event(1, 0, &mut untouched, &Meter::default());
    assert_eq!(shown(event), json!({ "output": {} }));
}

#[test]
fn an_invocation_at_the_top_level_runs_until_the_instance_ends() {
    let definition = valid(
        "tasks.watch.output.n.type = 'int'; states.D.entry.any = 'event.output.n'; \
        invoke = [{ task = 'watch', onDone = 'D' }, { machine = 'm', input.people = '[]' }]",
    );
    let active = |leaf| {
        let ids = definition.active_invocations(&definition.parse_configuration(leaf).unwrap());
        ids.iter().map(|id| &*definition.invocation(*id).name).collect::<Vec<_>>()
    };
    assert_eq!(active("A"), ["watch", "m", "charge"]);
    assert!(active("End").is_empty());
    assert!(diagram::mermaid(&definition, &diagram::Counts::new()).contains("invoke watch"));
    let error = &link::check(&definition, &definition)[0];
    assert!(error.path == "invoke" && error.message.contains("cancel"), "{error:?}");
}

#[test]
fn names_are_unique_within_a_state() {
    let errors = checked("invoke = [{ task = 't' }, { machine = 't' }]").errors;
    assert!(errors.len() == 1 && errors[0].message.contains("two invocations are called"));
}

#[test]
fn an_event_has_only_what_is_read() {
    let output = json!({ "fee": 3, "id": "ch" });
    let whole =
        json!({ "id": "1", "index": 0, "item": "ann", "outcome": "completed", "output": output });
    assert_eq!(done("event.failed", [charged(CURRENT)]), json!({ "completed": 1, "failed": 0 }));
    for (expression, list, entry) in [
        ("event.outcomes", "outcomes", whole.clone()),
        ("(event.outcomes + [])[0].id", "outcomes", whole.clone()),
        ("event.outcomes.filter(it, it.index == 0)", "outcomes", whole),
        ("size(event.outcomes)", "outcomes", json!({})),
        (
            "event.outcomes.filter(a, has(a.output)).map(b, b.item)",
            "outcomes",
            json!({ "item": "ann", "output": {} }),
        ),
        ("event.outcomes.all(a, [1].all(b, a.index < b))", "outcomes", json!({ "index": 0 })),
        ("event.outputs[0].fee", "outputs", json!({ "fee": 3 })),
        ("size(event.outputs[0])", "outputs", output.clone()),
        ("id in event.outputs[0]", "outputs", output),
    ] {
        let expected = json!({ "completed": 1, "failed": 0, list: [entry] });
        assert_eq!(done(expression, [charged(CURRENT)]), expected, "{expression}");
    }
    let failed = ItemOutcome { error: Some(("no".into(), "why".into())), ..charged(CURRENT) };
    let event = done("event.outcomes[0].error.code", [failed]);
    assert_eq!(event["outcomes"], json!([{ "error": { "code": "no" } }]));
}

#[test]
fn every_expression_that_sees_the_event_counts_as_a_reader() {
    for on_done in [
        "{ guard = 'COUNT > 0' }",
        "{ send = { machine = 'm', event = 'e', id = 'COUNT' } }",
        "{ send = { machine = 'm', event = 'e', id = 'id', data.n = 'COUNT' } }",
        "{ send = { machine = 'm', event = 'e', id = 'id', create.n = 'COUNT' } }",
        "'P'; states.P = { initial = 'X', states.X.entry.any = 'COUNT' }",
    ] {
        let collects = |count| {
            let lines = format!("states.A.invoke.onDone = {}", on_done.replace("COUNT", count));
            valid(&lines).invocations()[0].collects_results()
        };
        assert!(collects("size(event.outputs)") && !collects("event.completed"), "{on_done}");
    }
}

#[test]
fn a_list_is_complete_or_an_error() {
    let max = MAX_COLLECTED_ITEMS as usize;
    let many = |expression, count| done(expression, iter::repeat_n(charged(CURRENT), count));
    assert_eq!(many("event.outputs", max)["outputs"].as_array().unwrap().len(), max);
    assert_eq!(many("event.outputs", max + 1), r#"field "outputs" must have at most 4096 items"#);
    assert!(many("event.outcomes", max).as_str().unwrap().contains("256 KiB"));
    assert_eq!(done("event.outputs", [charged(OLDER)]), MISSING_FEE);
}
