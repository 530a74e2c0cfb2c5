//! Generates `schema.json` (JSON Schema, draft 7) from the tables in `keys.rs`, which can use all
//! that this module exports.

#![expect(clippy::needless_pass_by_value, reason = "the builders nest without `&`")]

use std::ops::RangeInclusive;

use serde_json::Value;

use crate::check::schema::keys::{ITEM_KEYS, TYPES, TransitionTable, schemas};
use crate::expr::field::MAX_FIELDS;
use crate::foundation::limits::{MAX_ALTERNATIVES, MAX_DESCRIPTION_BYTES, MAX_TABLES, MAX_TAGS};
use crate::foundation::names::MAX_NAME_BYTES;
use crate::model::message::MAX_MESSAGES_PER_TRANSITION;
use crate::model::stream::MAX_APPENDED_ITEMS;
use crate::model::task::MAX_COUNT;

pub(super) use serde_json::json;

pub(super) use crate::check::schema::keys::SCHEDULE_KEYS;
pub(super) use crate::expr::field::MAX_CONTEXT_BYTES;
pub(super) use crate::foundation::limits::MAX_ROLES;
pub(super) use crate::foundation::limits::MAX_VALUES;
pub(super) use crate::foundation::limits::{MAX_INDEX_PARTS, MAX_INDEXES};
pub(super) use crate::model::invocation::{MAX_FAN_OUT_ITEMS, MAX_INVOCATIONS_PER_STATE};

pub(super) const NAME: &str = "^[A-Za-z0-9_-]{1,64}$";
pub(super) const DURATION: &str = "^([0-9]+(ms|s|m|h|d))+$";
pub(super) const EVENT: &str = r"^(\*|[A-Za-z0-9_-](( |[A-Za-z0-9_-])*[A-Za-z0-9_-])?(\.[A-Za-z0-9_-](( |[A-Za-z0-9_-])*[A-Za-z0-9_-])?)*(\.\*)?)$";
const STATE: &str = "^[A-Za-z0-9_-](( |[A-Za-z0-9_-])*[A-Za-z0-9_-])?$";
pub(super) const FIELD: &str = "^[A-Za-z_][A-Za-z0-9_]{0,63}$";

#[test]
fn the_schema_file_is_up_to_date() {
    let expected = format!("{:#}\n", document());
    if std::env::var_os("QUORATE_PAGE_UPDATE").is_some() {
        std::fs::write(concat!(env!("CARGO_MANIFEST_DIR"), "/schema.json"), expected).unwrap();
    } else {
        assert!(
            crate::check::schema::JSON_SCHEMA == expected,
            "schema.json is out of date; rerun this test with QUORATE_PAGE_UPDATE=1"
        );
    }
}

#[test]
fn every_key_has_a_description() {
    let document = document();
    for (name, table) in schemas() {
        for (key, value) in table["properties"].as_object().unwrap() {
            let shared = value["$ref"].as_str().and_then(|it| document.pointer(&it[1..]));
            assert!(shared.unwrap_or(value)["description"].is_string(), "`{key}` of {name}");
        }
    }
}

fn document() -> Value {
    let mut definitions = shared_values();
    for (name, schema) in schemas() {
        definitions[name.trim_end_matches("Table").to_lowercase()] = schema;
    }

    // A named timer can share its table with one transition, which has no event.
    let event_keys = ["error", "from", "roles"];
    for key in TransitionTable::KEYS.known.iter().filter(|key| !event_keys.contains(key)) {
        let value = definitions["transition"]["properties"][key].clone();
        definitions["timer"]["properties"][key] = value;
    }

    let mut item = definitions["field"].clone();
    let keys = item["properties"].as_object_mut().unwrap();
    keys.retain(|key, _| ITEM_KEYS.known.contains(&key.as_str()));
    definitions["item"] = described("The declaration of the items of a list or a map.", item);

    let mut root = definitions.as_object_mut().unwrap().remove("machine").unwrap();
    root["$schema"] = json!("http://json-schema.org/draft-07/schema#");
    root["title"] = json!("Quorate machine definition");
    root["definitions"] = definitions;
    root.sort_all_objects();
    root
}

/// The values that several keys accept, other than tables with fixed keys.
fn shared_values() -> Value {
    let tag = json!({ "type": "string", "minLength": 1, "maxLength": MAX_NAME_BYTES });
    let alternatives = list(either([string(), shared("transition")]), 1..=MAX_ALTERNATIVES);
    let mut timers = map_by(NAME, shared("timer"));
    timers["patternProperties"] = json!({ "^[0-9]": shared("transitions") });
    let mut fields = map_by(FIELD, shared("field"));
    fields["maxProperties"] = json!(MAX_FIELDS);
    let mut actions = map(string());
    for key in ["append", "send", "spawn"] {
        actions["properties"][key] = either([string(), shared(key)]);
    }
    json!({
        "description": described(
            "A human-readable description.",
            json!({ "type": "string", "maxLength": MAX_DESCRIPTION_BYTES }),
        ),
        "tags": described("Labels for your own use.", unique(list(tag, 0..=MAX_TAGS))),
        "meta": described(
            "A table for your own use. Quorate stores it but does not interpret it.",
            json!({ "type": "object" }),
        ),
        "states": described("The states, by name.", map_by(STATE, shared("state"))),
        "on": described(
            "For each event, `prefix.*` or `*`: a target, `ignore`, `defer`, a transition, or a list of transitions, which can end in `ignore`.",
            map_by(EVENT, shared("transitions")),
        ),
        "after": described("Timers, by duration (`15m`, or milliseconds) or by name.", timers),
        "transitions": described(
            "A target, a transition, or a list of which the first enabled one is taken.",
            either([string(), shared("transition"), alternatives]),
        ),
        "assignments": described(
            "A table with an expression for each field to update, or a list of tables that are applied in order.",
            one_or_list(shared("assignment"), 0..=MAX_TABLES),
        ),
        "assignment": described(
            "A CEL expression for each context field. All read the context as it was before.",
            map(string()),
        ),
        "actions": described(
            "Like `assign`, but the last table can also have `append`, `send` and `spawn`.",
            one_or_list(actions, 0..=MAX_TABLES + 1),
        ),
        "append": described(
            "For each stream, a CEL expression for an item, or a list of them. They read the context after `assign`.",
            map(one_or_list(string(), 1..=MAX_APPENDED_ITEMS)),
        ),
        "expressions": described("A CEL expression for each field.", map(string())),
        "spawn": described(
            "Tasks or children that belong to the instance, and keep running when its state changes.",
            one_or_list(shared("invoke"), 1..=MAX_INVOCATIONS_PER_STATE),
        ),
        "send": described(
            "Messages to other instances. They are delivered once, after the transition.",
            one_or_list(shared("message"), 0..=MAX_MESSAGES_PER_TRANSITION),
        ),
        "fields": described("Field declarations, by name.", fields),
        "type": described("The type of a value.", json!({ "enum": TYPES })),
        "count": positive_up_to(MAX_COUNT),
        "duration": matching(DURATION),
    })
}

pub(super) fn table(keys: &[&str], values: Vec<Value>, mut rules: Value) -> Value {
    rules["type"] = json!("object");
    rules["properties"] = keys.iter().copied().zip(values).collect();
    rules["additionalProperties"] = json!(false);
    rules
}

pub(super) fn described(description: &str, mut schema: Value) -> Value {
    if description.is_empty() {
        return schema;
    }
    // Draft 7 ignores the siblings of a reference.
    if schema.get("$ref").is_some() {
        schema = json!({ "allOf": [schema] });
    }
    schema["description"] = json!(description.trim());
    schema
}

/// Refers to one of the [`shared_values`], or to a table, such as "retry" for `RetryTable`.
pub(super) fn shared(name: &str) -> Value {
    json!({ "$ref": format!("#/definitions/{name}") })
}

pub(super) fn string() -> Value {
    json!({ "type": "string" })
}

pub(super) fn matching(pattern: &str) -> Value {
    json!({ "type": "string", "pattern": pattern })
}

pub(super) fn context_path() -> Value {
    matching(r"^ctx\.")
}

pub(super) fn boolean() -> Value {
    json!({ "type": "boolean" })
}

pub(super) fn positive() -> Value {
    json!({ "type": "integer", "minimum": 1 })
}

pub(super) fn positive_up_to(max: impl Into<Value>) -> Value {
    json!({ "type": "integer", "minimum": 1, "maximum": max.into() })
}

pub(super) fn types(names: [&str; 2]) -> Value {
    json!({ "type": names })
}

pub(super) fn either(alternatives: impl Into<Value>) -> Value {
    json!({ "anyOf": alternatives.into() })
}

pub(super) fn list(item: Value, length: RangeInclusive<usize>) -> Value {
    let mut list = json!({ "type": "array", "items": item, "maxItems": length.end() });
    if *length.start() > 0 {
        list["minItems"] = json!(length.start());
    }
    list
}

pub(super) fn non_empty_list(item: Value) -> Value {
    json!({ "type": "array", "items": item, "minItems": 1 })
}

pub(super) fn one_or_list(item: Value, length: RangeInclusive<usize>) -> Value {
    either([item.clone(), list(item, length)])
}

pub(super) fn unique(mut list: Value) -> Value {
    list["uniqueItems"] = json!(true);
    list
}

pub(super) fn map(value: Value) -> Value {
    json!({ "type": "object", "additionalProperties": value })
}

pub(super) fn map_by(key_pattern: &str, value: Value) -> Value {
    let mut map = map(value);
    map["propertyNames"] = json!({ "pattern": key_pattern });
    map
}
