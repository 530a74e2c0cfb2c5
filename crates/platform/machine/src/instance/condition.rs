//! The `where` expression that filters instances in a list query or a `Bulk` command. It is parsed
//! once for each version of the machine.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_definition::expr::{CompileError, Data, Expression, Predicate, Scope, Timestamp};
use quorate_definition::meter::{FIELD_COST, Meter};
use quorate_definition::{Definition, quoted};

use super::population::Population;
use super::record::Instance;
use crate::cost::{LOOKUP_COST, VERSION_COST};
use crate::error::QueryError;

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
    fn describe(&self, text: &str, population: Population<'_>) -> String {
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

    /// Like [`new`](Self::new), for a query.
    pub(crate) fn of_query(
        text: Option<&'a str>,
        population: Population<'_>,
        now_ms: u64,
    ) -> Result<Condition<'a>, QueryError> {
        Condition::new(text, population, now_ms, &Meter::default()).map_err(|error| {
            QueryError::Condition { what: error.describe(text.unwrap_or_default(), population) }
        })
    }

    /// Creates a condition without validating `text`. Where it is invalid, it matches no instance.
    pub(crate) fn unchecked(text: Option<&'a str>, now_ms: u64) -> Condition<'a> {
        Condition { text, versions: BTreeMap::new(), now_ms }
    }

    /// Returns the expression for one version. `None` if there is none, or if it is invalid there.
    pub(crate) fn parsed(&mut self, definition: &Definition, meter: &Meter) -> Option<&Expression> {
        let text = self.text?;
        let entry = self.versions.entry(definition.version());
        entry.or_insert_with(|| read(text, definition, meter).ok()).as_ref()
    }

    /// Returns the parts of the condition that an index can look up.
    pub(crate) fn predicate(&mut self, definition: &Definition, meter: &Meter) -> Predicate {
        let now_ms = self.now_ms;
        let parsed = self.parsed(definition, meter);
        parsed.map_or(Predicate::Other, |it| it.predicate(definition.context(), now_ms, meter))
    }

    /// Whether the instance satisfies the condition. `state` selects the region for `entered`.
    pub(crate) fn matches(
        &mut self,
        instance: &Instance<'_>,
        state: Option<&str>,
        meter: &Meter,
    ) -> bool {
        let scope = Scope {
            context: &instance.record.context,
            // This is `entered`; see `Definition::parse_filter`.
            event: &[Data::Timestamp(Timestamp::from_ms(instance.entered_ms(state)))],
            state: instance.state_name(),
            id: instance.id,
            created_ms: instance.record.created_ms,
            ..Scope::empty(meter)
        };
        self.holds(&instance.definition, scope)
    }

    /// Evaluates the condition for an instance of `definition`. False if that fails.
    pub(crate) fn holds(&mut self, definition: &Definition, scope: Scope<'_>) -> bool {
        let scope = Scope { now_ms: self.now_ms, ..scope };
        let is_true = |condition: &Expression| condition.eval(&scope) == Ok(Data::Bool(true));
        self.text.is_none() || self.parsed(definition, scope.meter).is_some_and(is_true)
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
