//! Tests of parallel states. `tests/charts/onboarding.json` is a parallel machine.

use quorate_definition::Format;
use serde_json::{Value, json};

use crate::{cel, imported, messages};

/// A parallel machine whose region `door` has `handler` for the event `open`.
fn lift(handler: &Value) -> Value {
    let door = json!({ "shut": { "on": { "open": handler } }, "wide": {} });
    json!({ "id": "m", "type": "parallel", "states": {
        "door": { "initial": "shut", "states": door },
        "motor": { "initial": "off", "states": { "off": {}, "on": {} } },
    }})
}

#[test]
fn the_in_of_xstate_4_joins_its_cond() {
    let state = json!({ "door": "shut", "motor": "off" });
    let config = lift(&json!({ "target": "wide", "in": state, "cond": cel("true || false") }));
    let door = &imported(&config).0["states"]["active"]["states"]["door"];
    assert_eq!(
        door["states"]["shut"]["on"]["open"]["guard"],
        "stateIn('active.door.shut') && stateIn('active.motor.off') && (true || false)"
    );
}

#[test]
fn a_transition_into_another_region_is_refused_with_a_hint() {
    let error = &imported(&lift(&json!("#m.motor.on"))).1.errors[0];
    assert_eq!(error.message, "the transition to \"active.motor.on\" leads into another region");
    assert!(error.hint.as_ref().unwrap().contains("handle the same event"));
}

#[test]
fn regions_with_actions_get_a_warning_unless_they_are_in_alphabetical_order() {
    let config = r#"{"type": "parallel", "states": {"b": {"entry": "f"}, "a": {"entry": "g"}}}"#;
    let warnings = |config| quorate_xstate::import(config, "m", None, Format::Json).warnings;
    assert!(messages(&warnings(config))[0].ends_with("Quorate orders regions by name"));
    assert_eq!(warnings(&config.replace("\"a\"", "\"c\"")), []);
}

#[test]
fn regions_are_exported_in_the_order_of_their_names() {
    let source = r#"{"format": 1, "machine": "m", "version": 1, "initial": "A",
        "states": {"A": {"type": "parallel", "states": {"Y": {}, "X": {}}}}}"#;
    let config = quorate_xstate::export(source, Format::Json).text.unwrap();
    assert!(config.find("\"X\"").unwrap() < config.find("\"Y\"").unwrap(), "{config}");
}
