//! The `where` expression that filters instances in a list query or a `Bulk` command. It is parsed
//! once for each version of the machine.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_definition::expr::{CompileError, Data, Expression, Scope};
use quorate_definition::meter::{FIELD_COST, Meter};
use quorate_definition::{Definition, quoted};

use super::population::Population;
use super::record::Instance;
use crate::cost::{LOOKUP_COST, VERSION_COST};

/// A filter expression for instances: its text, and a cache of its parsed form for each version of
/// the machine.
pub(crate) struct Condition<'a> {
    text: Option<&'a str>,
    /// The parsed expression, by version of the machine. `None`: the expression is invalid for the
    /// context fields of that version.
    versions: BTreeMap<u64, Option<Expression>>,
    now_ms: u64,
}

/// Why a filter expression is invalid.
pub(crate) enum ConditionError {
    Compile(CompileError),
    /// The filter compares `state` with this text, which is not the path of a leaf outside all regions.
    NotALeaf(String),
}

impl ConditionError {
    /// Formats the error with a hint. `text` is the expression.
    pub(crate) fn describe(&self, text: &str, population: Population<'_>) -> String {
        let name = match self {
            ConditionError::Compile(error) => return error.describe(text),
            ConditionError::NotALeaf(name) => name,
        };
        let problem = if population.has_state(name) {
            format!("it has the paths of all active leaves; write stateIn('{name}')")
        } else if let Some(similar) = population.similar_state(name) {
            format!("there is no such state; did you mean {similar:?}?")
        } else {
            "there is no such state".to_owned()
        };
        format!("`state` is never {}: {problem}", quoted(name))
    }
}

impl<'a> Condition<'a> {
    /// Parses a condition. It must be valid for the newest version of the machine, or for an older
    /// version that still has instances.
    pub(crate) fn new(
        text: Option<&'a str>,
        population: Population<'_>,
        now_ms: u64,
        meter: &Meter,
    ) -> Result<Condition<'a>, ConditionError> {
        let mut versions = BTreeMap::new();
        if let Some(text) = text {
            let latest = population.latest();
            let read_latest = read(text, latest, meter);
            match &read_latest {
                Ok(filter) => check_states(filter, population, meter)?,
                Err(error) => {
                    let older = population.versions_in_use().rev();
                    let filter = older
                        .take_while(|_| !meter.is_exhausted())
                        .find_map(|old| read(text, old, meter).ok())
                        .ok_or_else(|| ConditionError::Compile(error.clone()))?;
                    check_states(&filter, population, meter)?;
                }
            }
            versions.insert(latest.version(), read_latest.ok());
        }
        Ok(Condition { text, versions, now_ms })
    }

    /// Creates a condition without validating `text`. Where it is invalid, it matches no instance.
    pub(crate) fn unchecked(text: Option<&'a str>, now_ms: u64) -> Condition<'a> {
        Condition { text, versions: BTreeMap::new(), now_ms }
    }

    /// The filter expression for a definition version, if it has been parsed and is valid.
    pub(crate) fn parsed(&self, version: u64) -> Option<&Expression> {
        self.versions.get(&version)?.as_ref()
    }

    /// Returns the condition's `field == value` terms for `definition`, for use in an index lookup.
    pub(crate) fn equalities<'b>(
        &mut self,
        definition: &'b Definition,
        meter: &Meter,
    ) -> Vec<(&'b str, Data)> {
        let Some(text) = self.text else { return Vec::new() };
        let parsed = self
            .versions
            .entry(definition.version())
            .or_insert_with(|| read(text, definition, meter).ok());
        parsed.as_ref().map(|it| it.equalities(definition.context())).unwrap_or_default()
    }

    /// Whether the instance satisfies the condition. False if the expression cannot be evaluated
    /// for the instance.
    pub(crate) fn matches(
        &mut self,
        Instance { id, record, definition, configuration, .. }: &Instance<'_>,
        meter: &Meter,
    ) -> bool {
        let Some(text) = self.text else { return true };
        let found = self
            .versions
            .entry(definition.version())
            .or_insert_with(|| read(text, definition, meter).ok());
        let scope = Scope {
            context: &record.context,
            state: configuration.name(),
            id,
            now_ms: self.now_ms,
            created_ms: record.created_ms,
            ..Scope::empty(meter)
        };
        found.as_ref().is_some_and(|condition| condition.eval(&scope) == Ok(Data::Bool(true)))
    }
}

/// Rejects a filter that compares `state` with an unknown leaf, since it would silently match
/// nothing, or everything.
fn check_states(
    filter: &Expression,
    population: Population<'_>,
    meter: &Meter,
) -> Result<(), ConditionError> {
    for name in filter.compared_states() {
        let is_leaf = |it: &Arc<Definition>| {
            it.state(name).is_some_and(|state| it.is_leaf(state) && it.region(state).is_none())
        };
        let mut older = population.versions_in_use().rev().inspect(|_| meter.charge(VERSION_COST));
        if !is_leaf(population.latest()) && !older.any(is_leaf) {
            return Err(ConditionError::NotALeaf(name.to_owned()));
        }
    }
    Ok(())
}

fn read(text: &str, definition: &Definition, meter: &Meter) -> Result<Expression, CompileError> {
    meter.charge(LOOKUP_COST + text.len());
    // On a parse error, charge the meter for the field names that the error copies.
    definition
        .parse_filter(text, meter)
        .inspect_err(|_| meter.charge(FIELD_COST * definition.context().len()))
}
