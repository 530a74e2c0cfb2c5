//! Draws definitions, as the JSON that a user would write.
//!
//! All machines share their names for events, tasks and fields, so any of them can invoke any
//! other, or send it a message. In the JSON here, `null` stands for a key that is left out.
//!
//! The test `every_key_of_the_schema_is_generated` fails until a new key is drawn here.

mod data;
pub(crate) mod journal;
pub(crate) mod saga;
mod states;
pub(crate) mod streams;
mod work;

use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_machine::{Command, Definition, Diagnostic, Format, parse};
use quorate_sim::rng::Rng;
use serde_json::{Value, json};

pub(crate) use self::data::{NUMBERS, items_of, value_of};
use self::saga::Saga;
use crate::pick;
use crate::setup::{Feature, Scale};

pub(crate) const MACHINES: [&str; 3] = ["top", "middle", "bottom"];
pub(crate) const EVENTS: [&str; 5] = ["go", "next", "set", "cancel", "log.line"];
pub(crate) const TASKS: [&str; 2] = ["work", "check"];
/// Each task and each machine has an undo task of its own, because their types differ.
pub(crate) const UNDO_TASKS: [&str; 5] =
    ["undo_work", "undo_check", "undo_top", "undo_middle", "undo_bottom"];
pub(crate) const ROLE: &str = "support";

const VERSIONS: u64 = 3;

/// Parts of the errors that a drawn definition may have. It is then drawn again, which is simpler
/// than avoiding them.
const EXPECTED_ERRORS: [&str; 8] = [
    "neither kept nor undone",
    "before it is kept or undone",
    "while it is partly undone",
    "is still active in this state",
    "unknown invocation",
    "disagree",
    "never end",
    "cannot target a state with a `limit`",
];

fn is_expected(error: &Diagnostic) -> bool {
    EXPECTED_ERRORS.iter().any(|part| error.message.contains(part))
}

/// A valid version of a machine.
#[derive(Clone, Debug)]
pub struct Version {
    /// The definition as it was drawn.
    pub source: Value,
    pub(crate) define: Command,
}

impl Version {
    pub(crate) fn compile(source: Value, has_journal: bool) -> Result<Version, Vec<Diagnostic>> {
        let definition = compile(&source, has_journal)?;
        Ok(Version { source, define: Command::force_define(&definition) })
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

/// Draws all versions of a machine.
pub(crate) fn draw(
    machine: &'static str,
    features: &BTreeSet<Feature>,
    focus: &[Feature],
    scale: Scale,
    has_journal: bool,
    rng: &mut Rng,
) -> Vec<Version> {
    let mut author = Author {
        machine,
        features,
        focus,
        scale,
        has_journal,
        rng,
        paths: Vec::new(),
        saga: None,
        invoked: Vec::new(),
    };
    let mut versions: Vec<Version> = Vec::new();
    for number in 1..=VERSIONS {
        // A version that keeps some states has running work to carry through a migration.
        let previous = versions.last().filter(|_| author.rng.chance(700));
        if previous.is_none() {
            author.outline();
        }
        let version = loop {
            let source = author.definition(number, previous);
            let errors = match Version::compile(source.clone(), has_journal) {
                Ok(version) => break version,
                Err(errors) => errors,
            };
            for error in errors {
                assert!(
                    is_expected(&error),
                    "a generated definition is invalid: {error:?} in {source}"
                );
            }
        };
        versions.push(version);
    }
    versions
}

/// Draws the definitions of one machine.
struct Author<'a> {
    machine: &'static str,
    features: &'a BTreeSet<Feature>,
    /// The features that are drawn twice as often.
    focus: &'a [Feature],
    scale: Scale,
    has_journal: bool,
    rng: &'a mut Rng,
    /// The paths of all states.
    paths: Vec<String>,
    /// Set if the paths include `compensate` states.
    saga: Option<Saga>,
    /// The names of some invocations that have been drawn for this version.
    invoked: Vec<Value>,
}

impl Author<'_> {
    fn definition(&mut self, version: u64, previous: Option<&Version>) -> Value {
        self.invoked.clear();
        let invoke = self.maybe(150, |it| it.invoke(""));
        let mut root = self.active_state("");
        root["invoke"] = invoke;
        if self.saga.is_some() {
            self.close_saga(&mut root, "", true);
        }
        if let Some(previous) = previous {
            for (name, state) in previous.source["states"].as_object().into_iter().flatten() {
                if self.rng.chance(600) {
                    root["states"][name] = state.clone();
                }
            }
        }
        self.select_invocations(&mut root);
        // An `entry` can read `event` only if all ways into its state have one, so this state is not
        // among the `paths`.
        root["states"]["Set"] = self.with(
            Feature::Assignments,
            if self.saga == Some(Saga::Committing) { 0 } else { 200 },
            |_| json!({ "entry": { "n": "event.n" }, "on": { "go": "A", "next": "B" } }),
        );
        if !root["states"]["Set"].is_null() {
            root["on"]["set"]["target"] = json!("#Set");
        }
        root["$schema"] = self.with(Feature::Annotations, 500, |_| json!("quorate.schema.json"));
        root["format"] = json!(1);
        root["machine"] = json!(self.machine);
        root["version"] = json!(version);
        root["context"] = self.context();
        root["events"] = json!({ "set": { "payload": data::shared_fields() } });
        if version > 1 {
            // A message with this field arrives without it at an instance of the first version.
            root["events"]["set"]["payload"]["extra"] = json!({ "type": "int", "optional": true });
        }
        root["streams"] = self.with(Feature::Streams, 1_000, Self::streams);
        root["history"] = self.with(Feature::HistoryLimit, 700, |it| it.one_of(&[1, 2, 5]));
        root["indexes"] = self.with(Feature::Indexes, 800, |it| {
            it.one_of(&[vec!["ctx.n"], vec!["ctx.peer", "ctx.text"], vec!["ctx.due"]])
        });
        root["sendRoles"] = self.with(Feature::Roles, 500, |_| json!([ROLE]));
        // Only tasks that are invoked may be declared.
        let text = root.to_string();
        for name in TASKS.into_iter().filter(|name| uses_task(&text, name)) {
            root["tasks"][name] = self.task();
        }
        for name in UNDO_TASKS.into_iter().filter(|name| uses_task(&text, name)) {
            root["tasks"][name] = self.task_settings();
        }
        if version > 1 {
            root["migrate"] = self.maybe(600, |it| it.migration(version));
        }
        remove_nulls(&mut root);
        root
    }

    fn migration(&mut self, version: u64) -> Value {
        let mut migration = json!({
            "from": self.rng.between(1, version - 1),
            "states": self.maybe(500, |it| {
                let old = pick(it.rng, &["A", "B", "Done"]);
                json!({ old: pick(it.rng, &it.paths) })
            }),
        });
        if !self.invoked.is_empty() && self.rng.chance(300) {
            let old = pick(self.rng, &["work", "check", "bottom"]);
            migration["invocations"][old] = pick(self.rng, &self.invoked);
        }
        if self.rng.chance(300) {
            migration["context"] = json!({ "legacy": { "type": "int", "optional": true } });
            migration["assign"] = json!({ "n": "has(ctx.legacy) ? ctx.legacy : 1" });
        }
        migration
    }

    fn has(&self, feature: Feature) -> bool {
        self.features.contains(&feature)
    }

    /// Draws a value with a chance of `per_mille`, and leaves it out otherwise.
    fn maybe(&mut self, per_mille: u64, draw: impl FnOnce(&mut Self) -> Value) -> Value {
        if self.rng.chance(per_mille) { draw(self) } else { Value::Null }
    }

    /// Like [`maybe`](Self::maybe), if the run has the feature.
    fn with(
        &mut self,
        feature: Feature,
        per_mille: u64,
        draw: impl FnOnce(&mut Self) -> Value,
    ) -> Value {
        let per_mille = if self.focus.contains(&feature) { 2 * per_mille } else { per_mille };
        if self.has(feature) { self.maybe(per_mille, draw) } else { Value::Null }
    }

    fn one_of<T: Clone + Into<Value>>(&mut self, choices: &[T]) -> Value {
        pick(self.rng, choices).into()
    }

    /// Draws one of the lists for which the language allows 16 items.
    fn list(&mut self, mut draw: impl FnMut(&mut Self) -> Value) -> Value {
        let len = if self.scale == Scale::Large { 16 } else { self.rng.between(1, 2) };
        (0..len).map(|_| draw(self)).collect()
    }

    fn description(&mut self) -> Value {
        self.with(Feature::Annotations, 100, |_| json!("Some text."))
    }

    fn meta(&mut self) -> Value {
        self.with(Feature::Annotations, 100, |_| json!({ "owner": ["ann", 1.5] }))
    }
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

pub(crate) fn remove_nulls(value: &mut Value) {
    if let Value::Object(members) = value {
        members.retain(|_, member| !member.is_null());
        members.values_mut().for_each(remove_nulls);
    } else if let Value::Array(items) = value {
        items.iter_mut().for_each(remove_nulls);
    }
}
