//! Mermaid, Graphviz and a JSON Schema validator read what this crate writes for them, and XState
//! writes a config for it. `bash .ci/install-tools` installs them.

use std::collections::BTreeSet;
use std::io::Write as _;
use std::process::{Command, Stdio};

use quorate_definition::diagram::{Counts, dot, mermaid};
use quorate_definition::{Definition, Format, Handler, JSON_SCHEMA, State, StateId, parse};
use quorate_xstate as xstate;
use serde_json::{Value, json};

use crate::diagram::{HOSTILE, definition};
use crate::examples;

/// Runs a script that reads JSON and prints a JSON array.
fn node(script: &str, input: &Value) -> Vec<Value> {
    let mut node = Command::new("node")
        .args(["--input-type=module", "--eval", script])
        .current_dir(examples::root().join("target/xstate"))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .expect("node and target/xstate exist; run .ci/install-tools");
    node.stdin.take().unwrap().write_all(input.to_string().as_bytes()).unwrap();
    let output = node.wait_with_output().unwrap();
    assert!(output.status.success());
    serde_json::from_slice(&output.stdout).unwrap()
}

#[test]
#[ignore = "needs node, Mermaid and Graphviz"]
fn mermaid_and_graphviz_draw_the_states_and_labels_of_every_example() {
    let mut sources = examples::definitions();
    sources.push(("hostile labels".to_owned(), HOSTILE.to_owned()));
    let definitions: Vec<_> = sources.iter().map(|(_, source)| definition(source)).collect();
    let none = Counts::new();
    let input = definitions
        .iter()
        .map(|it| json!({ "mermaid": mermaid(it, &none), "dot": dot(it, &none) }));
    let results = node(include_str!("diagrams.js"), &input.collect());
    assert_eq!(results.len(), sources.len());
    for (((name, _), definition), result) in sources.iter().zip(&definitions).zip(results) {
        for tool in ["mermaid", "dot"] {
            check_drawing(
                definition,
                &result[tool],
                &format!("{name} in {tool}: {}", result[tool]),
            );
        }
    }
}

#[test]
#[ignore = "needs node and Mermaid"]
fn mermaid_draws_every_diagram_of_the_documentation() {
    let mut diagrams = Vec::new();
    for (name, page) in examples::files(&examples::root().join("docs"), "md") {
        let blocks = page.split("```mermaid\n").skip(1).filter_map(|rest| rest.split("```").next());
        diagrams.extend(blocks.map(|source| json!({ "page": name, "source": source })));
    }
    assert!(!diagrams.is_empty());
    let errors = node(include_str!("documentation.js"), &diagrams.into());
    assert!(errors.is_empty(), "{errors:#?}");
}

/// The drawing has exactly the states of `definition`, and shows each transition.
fn check_drawing(definition: &Definition, drawing: &Value, what: &str) {
    let count = definition.state_count();
    let id = |state: Option<StateId>| format!("s{}", state.map_or(count, |id| id.0.into()));
    // The tools break lines where they like.
    let squeezed = |text: &str| text.split_whitespace().collect::<String>();
    let shown = |value: &Value| squeezed(value.as_str().unwrap_or_default());
    let mut arrows = BTreeSet::new();
    let mut states = drawing["states"].as_object().unwrap().clone();
    for source in definition.states().map(Some).chain([None]) {
        let state = source.map_or(definition.root(), |id| definition.node(id));
        let drawn = states.remove(&id(source)).unwrap_or_default();
        assert!(shown(&drawn["text"]).starts_with(&squeezed(state.name())), "{what}");
        assert_eq!(drawn["parent"], json!(state.parent.map(|it| id(Some(it)))), "{what}");
        for (trigger, transition) in transitions(definition, state) {
            let arrow = format!("{} {}", id(source), id(transition.target));
            let label = drawing["arrows"].get(&arrow).filter(|_| transition.target.is_some());
            let is_plain = source.zip(transition.target).is_some_and(|(from, to)| {
                !definition.is_within(from, to) && !definition.is_within(to, from)
            });
            assert!(label.is_some() || !is_plain, "{arrow} in {what}");
            let guard = transition.guard.as_ref().map(|guard| format!("if{}", guard.text()));
            let expected = squeezed(&(trigger + &guard.unwrap_or_default()));
            let text = shown(label.unwrap_or(&drawn["text"]));
            assert!(text.contains(&expected), "{expected} in {what}");
            arrows.extend(label.map(|_| arrow));
        }
    }
    assert!(states.is_empty(), "phantom states in {what}");
    assert_eq!(arrows.len(), drawing["arrows"].as_object().unwrap().len(), "{what}");
}

/// The transitions of a state, each with the text that precedes its guard, if that is simple.
fn transitions<'a>(
    definition: &'a Definition,
    state: &'a State,
) -> Vec<(String, &'a quorate_definition::Transition)> {
    let mut all = vec![("always", &state.always), ("onDone", &state.on_done)];
    all.extend(state.timers.iter().map(|timer| ("", &definition.timer(*timer).transitions)));
    for invocation in state.invocations.iter().map(|id| definition.invocation(*id)) {
        all.extend([("done", &invocation.on_done), ("error", &invocation.on_error)]);
    }
    for (event, handler) in &state.handlers {
        if let Handler::Transitions(transitions) | Handler::TransitionsOrIgnore(transitions) =
            handler
        {
            all.push((definition.event_name(*event), transitions));
        }
    }
    all.into_iter()
        .flat_map(|(name, all)| all.iter().map(move |it| (name.to_owned(), it)))
        .collect()
}

#[test]
#[ignore = "needs node and Ajv"]
fn the_schema_accepts_every_example_and_refuses_mistakes() {
    let mut valid: Vec<Value> = Vec::new();
    for (_, source) in examples::definitions() {
        valid.push(toml::from_str(&source).unwrap());
        valid.push(serde_json::from_str(definition(&source).canonical_json()).unwrap());
    }
    let base = json!({
        "$schema": "quorate.schema.json",
        "format": 1, "machine": "m", "version": 1, "initial": "A", "states": { "A": {} },
    });
    assert_eq!(parse(&base.to_string(), Format::Json).errors, []);
    let mistakes = [
        ("format", json!(2)),
        ("machine", json!("my machine")),
        ("version", json!("1")),
        ("invoke", json!({})),
        ("states", json!({ "A": { "invoke": { "onDone": "A" } } })),
        ("tasks", json!({ "t": { "rate": { "max": 1 } } })),
        ("tasks", json!({ "t": { "retry": { "attempts": 0 } } })),
        ("context", json!({ "n": { "type": "integer" } })),
        ("context", json!({ "n": { "type": "list", "items": { "type": "int", "default": 1 } } })),
        ("on", json!({ "a*": "A" })),
        ("on", json!({ "e": [] })),
        ("on", json!({ "e": { "target": "A", "cond": "true" } })),
        ("entry", json!({ "n": 1 })),
        ("after", json!({ "soon": "A" })),
        ("after", json!({ "soon": { "at": "now", "delay": "1s", "target": "A" } })),
        ("states", json!({ "A": { "type": "history" } })),
        ("states", json!({ "A": { "timeout": "1s" } })),
        ("states", json!({ "A": { "initial": "B", "states": { "B": { "onEntry": {} } } } })),
    ];
    let invalid = mistakes.map(|(key, value)| {
        let mut document = base.clone();
        document[key] = value;
        assert_ne!(parse(&document.to_string(), Format::Json).errors, [], "{document}");
        document
    });
    valid.push(base);
    let documents = [&valid[..], &invalid].concat();
    let schema: Value = serde_json::from_str(JSON_SCHEMA).unwrap();
    let errors =
        node(include_str!("schema.js"), &json!({ "schema": schema, "documents": documents }));
    assert_eq!(errors.len(), documents.len());
    for (index, (document, errors)) in documents.iter().zip(errors).enumerate() {
        assert_eq!(errors == json!([]), index < valid.len(), "{document}\n{errors}");
    }
}

#[test]
#[ignore = "needs node and XState"]
fn the_documented_export_loses_no_function() {
    let page = include_str!("../../../../../../docs/guides/xstate.md");
    let export = page.split("```js\n").nth(1).unwrap().split("```").next().unwrap();
    let configs = node(&format!("{export}{}", include_str!("export.js")), &Value::Null);
    let converted = xstate::import(configs[0].as_str().unwrap(), "m", None, Format::Toml);
    assert_eq!((converted.errors.len(), converted.warnings), (8, vec![]));
    let text = converted.text.unwrap();
    for expected in [
        r#"on.SHIP = { target = "b", guard = "TODO: guard and(...)" }"#,
        r#""TODO: guard not(...)""#,
        r#""TODO: guard ({ context }) => context.n > 1""#,
        r#"guard = "stateIn('a')""#,
        r#""action assign(...)""#,
        r#""action raise(...)""#,
        r#""action () => track()""#,
        r#"on.SKIP = "ignore""#,
        "TODO.context",
        "invoke.TODO.src",
    ] {
        assert!(text.contains(expected), "{expected} in {text}");
    }
}
