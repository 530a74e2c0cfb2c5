//! Lists the instances that match a filter.

use quorate_api::instance::InstanceSummary;
use quorate_definition::expr::{Data, Expression};
use quorate_definition::meter::Meter;
use quorate_definition::{field, is_within_path};

use crate::error::{QueryError, page_bytes};
use crate::instance::Database;
use crate::instance::condition::Condition;
use crate::instance::index::age::Entered;
use crate::instance::population::Population;
use crate::instance::record::{Instance, id_of};

/// The maximum number of instances that one call of [`View::list`](crate::View::list) looks at.
pub const MAX_LIST_SCAN: usize = 100_000;

/// The cost of reading an instance through an index, rather than sequentially by id.
const RANDOM_READ_COST: usize = 8;
/// The budget that one page may spend on sorting the instances with an id prefix by age.
const SORT_BUDGET: usize = 10_000;
/// A page ends when its contexts reach this size, as [`page_bytes`] counts it.
const PAGE_CONTEXT_BYTES: usize = 1 << 20;

/// Selects the instances that a list query returns.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Filter {
    /// Only instances whose id starts with this text.
    pub prefix: String,
    /// Only instances in this state or its descendants.
    pub state: Option<String>,
    /// Only instances that entered their leaf at or before this time, in milliseconds since the
    /// Unix epoch.
    pub before_ms: Option<u64>,
    /// Whether to start with the instance that has entered its leaf last.
    pub newest_first: bool,
    /// Only instances that satisfy this [expression](https://cel.dev), as in `ctx.amount > 100`.
    pub condition: Option<String>,
    /// The value of `now` in `condition`, in milliseconds since the Unix epoch.
    pub now_ms: u64,
    /// Whether each row includes the context of its instance.
    pub with_context: bool,
}

/// A list query's filter in parsed form, with the meter that limits the work for one page.
pub(super) struct Selection<'a> {
    prefix: &'a str,
    state: Option<&'a str>,
    condition: Condition<'a>,
    pub(super) equalities: Vec<(&'a str, Data)>,
    /// Whether the filter's condition is a single `field == value` comparison.
    pub(super) is_equality: bool,
    meter: &'a Meter,
}

impl<'a> Selection<'a> {
    pub(super) fn new(
        population: Population<'a>,
        filter: &'a Filter,
        meter: &'a Meter,
    ) -> Result<Selection<'a>, QueryError> {
        let state = filter.state.as_deref();
        let text = filter.condition.as_deref();
        state.map_or(Ok(()), |state| population.check_state(state))?;
        let condition = Condition::new(text, population, filter.now_ms, &Meter::default())
            .map_err(|error| QueryError::Condition {
                what: error.describe(text.unwrap_or_default(), population),
            })?;
        let latest = population.latest();
        let parsed = condition.parsed(population.latest().version());
        let equalities = parsed.map(|it| it.equalities(latest.context())).unwrap_or_default();
        let is_equality = parsed.is_some_and(Expression::is_equality);
        Ok(Selection { prefix: &filter.prefix, state, condition, equalities, is_equality, meter })
    }

    /// Passes an instance to `accept` if it matches. Returns whether to continue.
    fn offer(
        &mut self,
        instance: &Instance<'_>,
        accept: impl FnOnce(&Instance<'_>) -> bool,
    ) -> bool {
        self.meter.charge(1);
        self.meter.start_instance();
        let is_match = instance.id.starts_with(self.prefix)
            && self.state.is_none_or(|state| is_within_path(instance.state_name(), state))
            && self.condition.matches(instance, self.meter);
        (!is_match || accept(instance)) && !self.meter.is_exhausted()
    }
}

impl Database {
    /// Implements [`View::list`](crate::View::list).
    pub(crate) fn list(
        &self,
        machine: &str,
        filter: &Filter,
        limit: usize,
        after: Option<&str>,
    ) -> Result<(Vec<InstanceSummary>, Option<String>), QueryError> {
        let population = self.find_population(machine)?;
        let meter = &Meter::new(MAX_LIST_SCAN);
        let selection = &mut Selection::new(population, filter, meter)?;
        let mut rows = Vec::new();
        let mut json = Vec::new();
        let mut bytes = 0;
        let accept = |instance: &Instance<'_>| {
            let Instance { id, record, definition, .. } = instance;
            let context = filter.with_context.then(|| {
                json.clear();
                field::write_json(definition.context(), &record.context, &mut json);
                bytes += page_bytes(&json);
                field::to_json(definition.context(), &record.context)
            });
            rows.push(InstanceSummary {
                id: (*id).to_owned(),
                state: instance.state_name().to_owned(),
                revision: record.revision,
                version: record.version,
                created_ms: record.created_ms,
                since_ms: instance.entered(filter.state.as_deref()).time_ms(),
                changed_ms: record.changed_ms,
                etag: self.etag(record),
                streams: context.iter().flat_map(|_| self.describe_streams(instance)).collect(),
                context,
            });
            rows.len() < limit && bytes < PAGE_CONTEXT_BYTES
        };
        let next = match filter.before_ms {
            _ if limit == 0 => after.map(str::to_owned),
            before_ms if filter.newest_first => {
                let before_ms = before_ms.unwrap_or(u64::MAX);
                self.select_newest(population, selection, before_ms, after, accept)
            }
            Some(before_ms) => self.select_by_age(population, selection, before_ms, after, accept),
            None => self.select_by_id(population, selection, after, accept),
        };
        Ok((rows, next))
    }

    /// Passes the matching instances to `accept` in id order, until it returns false or the budget
    /// is spent. Returns the cursor for the next page.
    pub(super) fn select_by_id(
        &self,
        population: Population<'_>,
        selection: &mut Selection<'_>,
        after: Option<&str>,
        mut accept: impl FnMut(&Instance<'_>) -> bool,
    ) -> Option<String> {
        let Selection { prefix, state, meter, .. } = *selection;
        let equalities = selection.equalities.clone();
        let offer = |instance: &Instance<'_>| selection.offer(instance, &mut accept);
        self.scan_by_id(population, (prefix, state), &equalities, after, meter, offer)
    }

    /// Passes instances to `visit` in id order until it returns false, and returns the last id if
    /// more follow. `visit` must filter: it may also see instances that do not match.
    pub(crate) fn scan_by_id(
        &self,
        population: Population<'_>,
        (prefix, state): (&str, Option<&str>),
        equalities: &[(&str, Data)],
        after: Option<&str>,
        meter: &Meter,
        mut visit: impl FnMut(&Instance<'_>) -> bool,
    ) -> Option<String> {
        let start = just_before(prefix);
        let start = after.max(start.as_deref());
        if let Some(found) = self.find_equal(population, equalities, state, start) {
            let mut found =
                found.take_while(|(id, _)| id.as_str() < prefix || id.starts_with(prefix));
            let (last, _) = found.find(|(id, _)| {
                meter.charge(RANDOM_READ_COST);
                !visit(&self.load_indexed(population.machine, id, meter))
            })?;
            return found.next().map(|_| last);
        }
        let mut all = self.records_by_id(population.machine.id(), prefix, after);
        let (last, _) = all.find(|(key, record)| {
            let instance = self.decode(population.machine, id_of(key), record, meter);
            !visit(&instance)
        })?;
        all.next().map(|_| id_of(&last).to_owned())
    }

    /// Passes `accept` the matches that entered their state by `before_ms`, oldest first.
    fn select_by_age(
        &self,
        population: Population<'_>,
        selection: &mut Selection<'_>,
        before_ms: u64,
        after: Option<&str>,
        mut accept: impl FnMut(&Instance<'_>) -> bool,
    ) -> Option<String> {
        let leaves = population.occupied(selection.state);
        let after = after.and_then(|cursor| cursor.parse().ok()).map(Entered);
        // Charge index seeks to a throwaway meter, or a page might end before its first instance.
        let seeks = Meter::default();
        let mut next = None;
        let few = self.few_by_age(population, selection);
        let all = few.is_none().then(|| self.by_age(population, &leaves, after, &seeks));
        let few = few.into_iter().flatten().filter(|(entered, _)| Some(*entered) > after);
        for (entered, id) in few.chain(all.into_iter().flatten()) {
            let instance = self.load_indexed(population.machine, &id, selection.meter);
            if instance.entered(selection.state).time_ms() > before_ms {
                break;
            }
            if next.is_some() {
                return next;
            }
            selection.meter.charge(RANDOM_READ_COST);
            next = (!selection.offer(&instance, &mut accept)).then(|| entered.0.to_string());
        }
        None
    }

    /// Passes `accept` the matches that entered their state by `before_ms`, newest first.
    fn select_newest(
        &self,
        population: Population<'_>,
        selection: &mut Selection<'_>,
        before_ms: u64,
        after: Option<&str>,
        mut accept: impl FnMut(&Instance<'_>) -> bool,
    ) -> Option<String> {
        let leaves = population.occupied(selection.state);
        let end = after.and_then(|cursor| cursor.parse().ok()).map(Entered);
        let few = self.few_by_age(population, selection);
        let all = few.is_none().then(|| self.newest_first(population, &leaves, end));
        let few = few.into_iter().flatten().rev();
        let few = few.filter(|(entered, _)| end.is_none_or(|end| *entered < end));
        let mut found = few.chain(all.into_iter().flatten());
        let (last, _) = found.find(|(_, id)| {
            let instance = self.load_indexed(population.machine, id, selection.meter);
            selection.meter.charge(RANDOM_READ_COST);
            let is_too_new = instance.entered(selection.state).time_ms() > before_ms;
            !selection.offer(&instance, |instance| is_too_new || accept(instance))
        })?;
        found.next().map(|_| last.0.to_string())
    }

    /// Sorts the instances with an id prefix by age. `None` if `prefix` is empty or has too many.
    fn few_by_age(
        &self,
        population: Population<'_>,
        &Selection { prefix, state, .. }: &Selection<'_>,
    ) -> Option<Vec<(Entered, String)>> {
        if prefix.is_empty() {
            return None;
        }
        let meter = Meter::new(SORT_BUDGET);
        let with_age =
            self.records_by_id(population.machine.id(), prefix, None).map(|(key, record)| {
                meter.charge(1);
                let instance = self.decode(population.machine, id_of(&key), &record, &meter);
                (!meter.is_exhausted()).then(|| (instance.entered(state), instance.id.to_owned()))
            });
        let mut found: Vec<_> = with_age.collect::<Option<_>>()?;
        found.sort_unstable();
        Some(found)
    }
}

/// Returns a string that sorts just before `prefix`, to use as an exclusive start for an index
/// scan. `None` for the empty prefix.
fn just_before(prefix: &str) -> Option<String> {
    let mut text = prefix.to_owned();
    let last = text.pop()?;
    text.extend(('\0'..last).next_back().into_iter().flat_map(|lower| [lower, char::MAX]));
    Some(text)
}
