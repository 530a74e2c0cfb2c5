//! Draws definitions, as the JSON that a user would write.
//!
//! | Module | Contents |
//! |---|---|
//! | `chart`, `data`, `zones` | a definition as plain data |
//! | `generate`, `regions` | draws a chart, and edits it from one version to the next |
//! | `extras`, `large` | add to the JSON of a chart what a chart cannot express |
//! | `journal` | makes a definition record what the ledger needs to know |
//!
//! All machines share their names for events, tasks and fields, so any of them can invoke any
//! other, or send it a message. In the JSON here, `null` stands for a key that is left out.

pub(crate) mod chart;
pub(crate) mod data;
pub(crate) mod extras;
pub(crate) mod generate;
pub(crate) mod journal;
mod large;
mod regions;
pub(crate) mod zones;

use std::sync::Arc;

use quorate_machine::{DefineCommand, Definition, Diagnostic, Format, parse};
use quorate_sim::rng::Rng;
use serde_json::Value;

use self::chart::Chart;
use self::generate::Generator;
use crate::setup::{Scope, Setup};

/// In ascending order. Most children belong to the second machine.
pub(crate) const MACHINES: [&str; 2] = ["first", "second"];
/// The ids of instances, in ascending order. There are few, so that commands often meet.
pub(crate) const IDS: [&str; 9] = ["1", "2", "3", "4", "5", "6", "7", "8", "9"];
pub(crate) const ROLE: &str = "support";

/// Parts of the errors that a drawn definition may have. It is then drawn again, which is simpler
/// than avoiding them.
const EXPECTED_ERRORS: [&str; 10] = [
    "may be neither kept nor undone",
    "can run again before it is kept or undone",
    "can be committed while it is partly undone",
    "never end",
    "has no fallback",
    "unreachable transition",
    // The only action that uses a renamed spawn can be replaced.
    "unknown invocation",
    "`ctx.list` in both",
    "`ctx.renewal` in both",
    "`ctx.text` in both",
];

/// A valid version of a machine.
#[derive(Clone, Debug)]
pub struct Version {
    /// The definition as it was drawn.
    pub source: Value,
    /// The forced deployment of this version alone.
    pub(crate) define: DefineCommand,
}

impl Version {
    pub(crate) fn compile(source: Value, has_journal: bool) -> Result<Version, Vec<Diagnostic>> {
        let definition = compile(&source, has_journal)?;
        Ok(Version { source, define: DefineCommand::new([&*definition], true) })
    }
}

/// The journal is not part of the source, so shrinking cannot remove it.
pub(crate) fn compile(
    source: &Value,
    has_journal: bool,
) -> Result<Arc<Definition>, Vec<Diagnostic>> {
    let mut complete = source.clone();
    if has_journal {
        journal::add_to(&mut complete);
    }
    let checked = parse(&complete.to_string(), Format::Json);
    checked.definition.ok_or(checked.errors)
}

/// Draws the first `len` versions of `machine`.
///
/// # Panics
///
/// If the parser refuses a definition for an unexpected reason.
pub(crate) fn draw(
    setup: &Setup,
    machine: &'static str,
    len: usize,
    rng: &mut Rng,
) -> Vec<Version> {
    let extras_rng = &mut Rng::new(rng.next_u64());
    let mut generator = Generator::new(setup, machine, rng);
    let mut versions: Vec<(Chart, Version)> = Vec::new();
    while versions.len() < len {
        let chart = match versions.last() {
            None => generator.first(machine),
            Some((previous, _)) => generator.next(previous),
        };
        let mut source = chart.to_json();
        if setup.scope == Scope::Large {
            large::enlarge(&mut source, &chart);
        }
        extras::add_to(&mut source, &chart, setup, extras_rng);
        // Many draws are invalid, and the journal makes a definition much slower to check.
        let draft = if setup.has_ledger { compile(&source, false).map(drop) } else { Ok(()) };
        let result = draft.and_then(|()| Version::compile(source.clone(), setup.has_ledger));
        // An expected error can cause further ones.
        let errors = result.as_ref().err().map_or(&[][..], Vec::as_slice);
        let is_expected = |part: &&str| errors.iter().any(|error| error.message.contains(part));
        assert!(
            EXPECTED_ERRORS.iter().any(is_expected) || errors.is_empty(),
            "a generated definition has the unexpected errors {errors:?}: {source}"
        );
        versions.extend(result.ok().map(|version| (chart, version)));
    }
    versions.into_iter().map(|(_, version)| version).collect()
}

pub(crate) fn machine_named(name: &str) -> &'static str {
    MACHINES.into_iter().find(|it| *it == name).expect("there are no other machines")
}

/// Whether the JSON `text` of a definition invokes a task, or has it as an `undo`.
pub(crate) fn uses_task(text: &str, name: &str) -> bool {
    ["task", "undo"].iter().any(|key| text.contains(&format!(r#""{key}":"{name}""#)))
}

pub(crate) fn is_message(table: &Value) -> bool {
    table["machine"].is_string() && table["event"].is_string()
}

pub(crate) fn is_invocation(table: &Value) -> bool {
    table["task"].is_string()
        || (table["machine"].is_string() && !is_message(table) && table["format"].is_null())
}

pub(crate) fn name_of(invocation: &Value) -> &str {
    ["name", "task", "machine"].iter().find_map(|key| invocation[key].as_str()).unwrap_or_default()
}

/// Visits all JSON objects within `value`, the inner ones first.
pub(crate) fn for_each_table(value: &mut Value, visit: &mut impl FnMut(&mut Value)) {
    if let Value::Array(items) = value {
        items.iter_mut().for_each(|item| for_each_table(item, visit));
    } else if let Value::Object(members) = value {
        members.values_mut().for_each(|member| for_each_table(member, visit));
        visit(value);
    }
}

/// The values of the table `key`, if there is one.
fn members<'a>(table: &'a mut Value, key: &str) -> impl Iterator<Item = &'a mut Value> + use<'a> {
    table.get_mut(key).and_then(Value::as_object_mut).into_iter().flat_map(|it| it.values_mut())
}

/// Visits the top level and all states, the inner ones first.
fn for_each_state(state: &mut Value, visit: &mut impl FnMut(&mut Value)) {
    members(state, "states").for_each(|child| for_each_state(child, visit));
    visit(state);
}

/// Converts a key that is absent, a table or a list of tables to the last form.
pub(crate) fn as_list(value: &mut Value) -> &mut Vec<Value> {
    if !value.is_array() {
        *value = Value::Array(Vec::from_iter(Some(value.take()).filter(|it| !it.is_null())));
    }
    value.as_array_mut().expect("it was just converted")
}

pub(crate) fn remove_nulls(value: &mut Value) {
    if let Value::Object(members) = value {
        members.retain(|_, member| !member.is_null());
        members.values_mut().for_each(remove_nulls);
    } else if let Value::Array(items) = value {
        items.iter_mut().for_each(remove_nulls);
    }
}
