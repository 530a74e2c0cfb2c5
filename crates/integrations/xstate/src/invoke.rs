//! The parts of `invoke` that need no knowledge of the chart: its names and its input.

use std::collections::BTreeSet;

use quorate_definition::MAX_NAME_BYTES;
use quorate_definition::internal::{Item, Member, Value, canonical};

use crate::table::{Table, as_object, get, get_object, get_str, has_function, text};

/// Returns the name of the actor, or `None` if `src` is inline code or has parameters.
pub(crate) fn actor_name(invoke: &[Member]) -> Option<&str> {
    // XState 4 and the Stately editor also write `{"type": NAME}`.
    let long = Some(get_object(invoke, "src")).filter(|members| members.len() == 1);
    let name = long.map_or(get_str(invoke, "src"), |members| get_str(members, "type"));
    name.filter(|_| !get(invoke, "src").is_some_and(has_function))
}

/// Returns `wanted`, with a number if that is among the names `taken` in the state, and reserves
/// the result. `wanted` must be a valid name.
pub(crate) fn unique_name(wanted: &str, taken: &mut BTreeSet<String>) -> String {
    let mut name = wanted.to_owned();
    let mut number = taken.len();
    while !taken.insert(name.clone()) {
        number += 1;
        let suffix = format!("_{number}");
        name = format!("{}{suffix}", &wanted[..wanted.len().min(MAX_NAME_BYTES - suffix.len())]);
    }
    name
}

/// Converts an `input` of constants to expressions. `None` if it is not a plain object.
pub(crate) fn constant_input(input: &Item) -> Option<Item> {
    let mut table = Table::new(input.span);
    for Member { key, item, .. } in as_object(input).filter(|_| !has_function(input))? {
        table.put(key, text(&literal(&item.value), item.span));
    }
    Some(table.item())
}

/// Writes a JSON value as an expression. JSON is already a valid expression, but single quotes read
/// better in TOML.
fn literal(value: &Value) -> String {
    let is_plain = |c: char| !c.is_control() && c != '\'' && c != '\\';
    if let Value::String(text) = value
        && text.chars().all(is_plain)
    {
        return format!("'{text}'");
    }
    canonical(value)
}
