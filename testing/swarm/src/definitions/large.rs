//! Brings the nesting, the lists and the context of a definition close to their limits, to test the
//! bounds on one log entry.

use serde_json::{Value, json};

use super::chart::{Chart, lineage};
use super::{as_list, for_each_table, is_invocation, members};

/// The most items that a list of actions or invocations may have.
const MAX_ITEMS: usize = 16;
const MAX_DEPTH: usize = 15;

/// The `json` fields of the context.
const JSON_FIELDS: [&str; 4] = ["j0", "j1", "j2", "j3"];

pub(super) fn enlarge(source: &mut Value, chart: &Chart) {
    for name in JSON_FIELDS {
        source["context"][name] = json!({ "type": "json", "optional": true });
    }
    source["context"]["wide"] = wide_declaration();
    for task in members(source, "tasks").filter(|it| it.get("output").is_some()) {
        task["output"]["wide"] = wide_declaration();
    }
    let mut invocation = None;
    for_each_table(source, &mut |table| {
        if is_invocation(table) {
            invocation = Some(table.clone());
        }
        // Children and receivers get the large text too.
        if let Some(fields) = table.get_mut("create") {
            fields["text"] = json!("ctx.text");
        }
        if table.get("machine").is_some() && is_invocation(table) {
            table["input"]["text"] = json!("ctx.text");
        }
        table.get_mut("send").into_iter().for_each(fill);
        let has_handlers = |it: &Value| it.get("onDone").or(it.get("onError")).is_some();
        let spawns = table.get_mut("spawn").map(as_list).filter(|it| !it.iter().any(has_handlers));
        spawns.into_iter().for_each(|it| *it = vec![it[0].clone(); MAX_ITEMS]);
        members(table, "append").for_each(fill);
    });

    let leaf = chart.initial_leaf("");
    let names: Vec<_> = leaf.split('.').collect();
    let state = names.iter().fold(source, |state, name| &mut state["states"][name]);
    // These keys would be invalid in a state with children.
    if ["compensate", "onDone", "type"].iter().all(|key| state.get(key).is_none()) {
        (lineage(leaf).count()..MAX_DEPTH).fold(state, |state, depth| {
            state["initial"] = json!("Deep");
            state["states"]["Deep"] = deep_state(depth, invocation.as_ref());
            &mut state["states"]["Deep"]
        });
    }
}

/// Repeats the items of a list until it is full.
fn fill(list: &mut Value) {
    *list = as_list(list).iter().cycle().take(MAX_ITEMS).cloned().collect();
}

/// A state that copies large values, and starts many runs like that of `invocation`.
fn deep_state(depth: usize, invocation: Option<&Value>) -> Value {
    let value = ["ctx.text", "ctx.list", "ctx.wide"][depth % 3];
    let copies: Value = JSON_FIELDS.into_iter().map(|name| (name, value)).collect();
    let mut state = json!({ "entry": vec![copies; MAX_ITEMS] });
    if let Some(Value::Object(mut keys)) = invocation.cloned() {
        keys.retain(|key, _| !["onDone", "onError", "undo", "accumulate", "id"].contains(&&**key));
        let named = |position| {
            keys.insert("name".to_owned(), json!(format!("job{depth}_{position}")));
            Value::Object(keys.clone())
        };
        state["invoke"] = (0..MAX_ITEMS).map(named).collect();
    }
    state
}

/// An optional object that would be expensive to copy.
fn wide_declaration() -> Value {
    let values: Value = (0..32).map(|n| format!("v{n}")).collect();
    let member = json!({ "type": "enum", "values": values, "default": "v0" });
    let members: Value = (0..64).map(|n| (format!("m{n}"), member.clone())).collect();
    json!({ "type": "object", "fields": members, "optional": true })
}
