//! Lists the instances that match a filter, one page at a time.

use itertools::Itertools;
use quorate_api::instance::{InstanceSummary, ListPage};
use quorate_definition::expr::{Comparison, Data, IndexPart, Predicate, Timestamp};
use quorate_definition::meter::Meter;
use quorate_definition::{Hash, MAX_INDEX_PARTS, field, is_within_path, quoted};

use crate::error::{QueryError, page_bytes};
use crate::instance::Database;
use crate::instance::condition::Condition;
use crate::instance::index::plan::{Entry, Order, Plan, Planner, sections};
use crate::instance::population::Population;
use crate::instance::record::Instance;
use crate::storage::record::to_slice;

/// The maximum number of instances that one call of [`View::list`](crate::View::list) looks at.
pub const MAX_LIST_SCAN: usize = 100_000;

/// The most ranges of a declared index that one page merges.
const MAX_RANGES: usize = 4_096;
/// The most instances that a page sorts in memory, and the budget for reading them.
const MAX_SORTED: usize = 1_000;
const SORT_BUDGET: usize = 20_000;
/// No cursor is longer than this, because three parts and an id are not.
const MAX_CURSOR_BYTES: usize = 4_096;
/// A page ends when its contexts reach this size, as [`page_bytes`] counts it.
const PAGE_CONTEXT_BYTES: usize = 1 << 20;

/// Selects the instances that a list query returns, and their order.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Filter {
    /// Only instances whose id starts with this text.
    pub prefix: String,
    /// Only instances in this state or its descendants.
    pub state: Option<String>,
    /// Only instances that entered their leaf at least this many milliseconds before `now_ms`.
    pub min_age_ms: Option<u64>,
    /// Only instances that satisfy this [expression](https://cel.dev), as in `ctx.amount > 100`.
    pub condition: Option<String>,
    /// `id` or a part of an index, optionally followed by ` asc` or ` desc`. Without it, the list is in
    /// the order of the index that serves the filter best.
    pub order_by: Option<String>,
    /// The current time, in milliseconds since the Unix epoch.
    pub now_ms: u64,
    /// Whether each row includes the context of its instance.
    pub with_context: bool,
}

/// A filter in parsed form, with the meter that limits the work for one page.
pub(super) struct Selection<'a> {
    db: &'a Database,
    filter: &'a Filter,
    condition: Condition<'a>,
    pub(super) planner: Planner<'a>,
    meter: Meter,
    /// The number of instances that were read.
    scanned: u64,
}

/// How a page was read, and where the next one starts.
pub(super) struct Scan<'a> {
    index: &'a [IndexPart],
    pub(super) cursor: Option<String>,
}

impl<'a> Selection<'a> {
    pub(super) fn new(
        db: &'a Database,
        population: Population<'a>,
        filter: &'a Filter,
    ) -> Result<Selection<'a>, QueryError> {
        let state = filter.state.as_deref();
        state.map_or(Ok(()), |state| population.check_state(state))?;
        let mut condition =
            Condition::of_query(filter.condition.as_deref(), population, filter.now_ms)?;
        // Planning is bounded by the size of the filter, so it does not count against the page.
        let unchecked = &Meter::default();
        let mut predicate = condition.predicate(population.latest(), unchecked);
        let mut leaves = population.occupied(state);
        // No state has the empty path, so only a filter that tests the state excludes it.
        let tests_state = !allows_state(&predicate, "");
        if tests_state {
            // `stateIn` may mean another path in each version.
            let by_version = leaves.chunk_by(|one, other| one.version == other.version);
            let allowed = by_version.flat_map(|leaves| {
                let definition = population.machine.definition(leaves[0].version);
                let predicate = condition.predicate(definition, unchecked);
                leaves
                    .iter()
                    .filter(move |it| allows_state(&predicate, population.outer_path(**it)))
            });
            leaves = allowed.copied().collect();
        }
        if let Some(time_ms) = filter.entered_by_ms() {
            let time = Data::Timestamp(Timestamp::from_ms(time_ms));
            let is_old = Predicate::Compare(IndexPart::Entered, Comparison::LessOrEqual, time);
            predicate = Predicate::All(vec![predicate, is_old]);
        }
        let planner = Planner {
            population,
            prefix: &filter.prefix,
            state,
            predicate,
            leaves,
            selects_states: state.is_some() || tests_state,
            max_ranges: MAX_RANGES,
        };
        Ok(Selection {
            db,
            filter,
            condition,
            planner,
            meter: Meter::new(MAX_LIST_SCAN),
            scanned: 0,
        })
    }

    /// Passes the matching instances after `cursor` to `accept`, until it returns false or the budget
    /// is spent.
    pub(super) fn select(
        &mut self,
        cursor: Option<&str>,
        accept: impl FnMut(&Instance<'_>) -> bool,
    ) -> Result<Scan<'a>, QueryError> {
        let (order, is_descending) = self.order()?;
        let unchecked = &Meter::default();
        let plans = self.planner.plans(&order, unchecked);
        let decode = |text: &str| hex::decode(text).ok().filter(|_| text.len() <= MAX_CURSOR_BYTES);
        let cursor =
            cursor.map(|text| decode(text).ok_or(QueryError::InvalidCursor)).transpose()?;
        let (plan, after) = match &cursor {
            None => (plans.first().ok_or_else(|| self.missing_index(&order))?, None),
            Some(cursor) => {
                let position = |plan| cursor.strip_prefix(&self.fingerprint(plan)).map(Some);
                let found = plans.iter().find_map(|plan| Some((plan, position(plan)?)));
                found.ok_or(QueryError::InvalidCursor)?
            }
        };

        // Another index may narrow the search so much that it is faster to sort its instances.
        let narrowest = &self.planner.plans(&Order::Any, unchecked)[0];
        let is_narrower = narrowest.selectivity > plan.selectivity;
        let few = is_narrower
            .then(|| self.sort_in_memory(narrowest, plan, is_descending, after))
            .flatten();
        let (index, last) = match few {
            Some(entries) => (narrowest.parts(), self.walk(plan, entries.into_iter(), accept)),
            None => {
                let entries = plan.entries(self.db, is_descending, after);
                (plan.parts(), self.walk(plan, entries, accept))
            }
        };
        let cursor = last.map(|last| hex::encode([&self.fingerprint(plan), &*last].concat()));
        Ok(Scan { index, cursor })
    }

    /// Passes the matching instances among `entries` to `accept`. Returns as [`Plan::walk`] does.
    pub(super) fn walk(
        &mut self,
        plan: &Plan<'a>,
        entries: impl Iterator<Item = Entry<'a>>,
        mut accept: impl FnMut(&Instance<'_>) -> bool,
    ) -> Option<Vec<u8>> {
        let Selection { db, filter, condition, meter, scanned, .. } = self;
        let state = filter.state.as_deref();
        let visit = |instance: &Instance<'_>| {
            *scanned += 1;
            meter.charge(1);
            meter.start_instance();
            let is_match = instance.id.starts_with(&filter.prefix)
                && state.is_none_or(|state| is_within_path(instance.state_name(), state))
                && filter
                    .entered_by_ms()
                    .is_none_or(|time_ms| instance.entered_ms(state) <= time_ms)
                && condition.matches(instance, state, meter);
            !is_match || accept(instance)
        };
        plan.walk(db, entries, meter, visit).map(|position| position.to_vec())
    }

    /// Returns the entries that the instances of `narrow` have in `ordered`, from the position `after`.
    /// Returns `None` if there are too many.
    fn sort_in_memory(
        &mut self,
        narrow: &Plan<'a>,
        ordered: &Plan<'a>,
        is_descending: bool,
        after: Option<&[u8]>,
    ) -> Option<Vec<Entry<'a>>> {
        let candidates = || narrow.entries(self.db, false, None);
        if candidates().nth(MAX_SORTED).is_some() {
            return None;
        }
        let mut entries = Vec::new();
        let rest = narrow.walk(self.db, candidates(), &Meter::new(SORT_BUDGET), |instance| {
            entries.push(ordered.entry_of(instance));
            true
        });
        self.scanned += entries.len() as u64;
        entries.sort_unstable_by(|one, other| one.position.cmp(&other.position));
        if is_descending {
            entries.reverse();
        }
        let mut sorted = Vec::new();
        for section in sections(is_descending, after) {
            sorted.extend(entries.extract_if(.., |it| section.contains(&it.position.to_vec())));
        }
        rest.is_none().then_some(sorted)
    }

    /// Identifies the query and the format of its positions. It is the start of each cursor.
    fn fingerprint(&self, plan: &Plan<'_>) -> [u8; 8] {
        let Filter { prefix, state, min_age_ms, condition, order_by, .. } = self.filter;
        let machine = self.planner.population.machine.name();
        let query = (machine, prefix, state, min_age_ms, condition, order_by);
        Hash::of(&[&to_slice(&(query, plan.position_format()))]).first()
    }

    /// Parses `order_by`. Also returns whether the order is descending.
    fn order(&self) -> Result<(Order, bool), QueryError> {
        let Some(text) = &self.filter.order_by else { return Ok((Order::Any, false)) };
        let (name, direction) = text.split_once(' ').unwrap_or((text, "asc"));
        let context = self.planner.population.latest().context();
        let is_scalar =
            |name| field::position(context, name).is_some_and(|it| context[it].kind.is_scalar());
        let part = IndexPart::parse(name);
        let order = match &part {
            None if name == "id" => Some(Order::Id),
            Some(IndexPart::Field(name)) if !is_scalar(name) => None,
            _ => part.clone().map(Order::Part),
        };
        match (order, direction) {
            (Some(order), "asc" | "desc") => Ok((order, direction == "desc")),
            _ => Err(QueryError::InvalidOrder { order_by: text.clone() }),
        }
    }

    /// Returns the error for an order that no index serves, with the index that would.
    fn missing_index(&self, order: &Order) -> QueryError {
        let Order::Part(last) = order else { unreachable!("the records are sorted by id") };
        let Planner { population, selects_states, .. } = self.planner;
        let fields =
            population.latest().context().iter().map(|it| IndexPart::Field(it.name.clone()));
        let fixed = fields.filter(|field| self.planner.has_equality(field));
        let fixed = fixed.chain(selects_states.then_some(IndexPart::State)).filter(|it| it != last);
        let parts: Vec<_> = fixed.take(MAX_INDEX_PARTS - 1).chain([last.clone()]).collect();
        if population.latest().indexes().contains(&parts) && !population.is_building_indexes() {
            let what =
                format!("it has more than {MAX_RANGES} combinations of indexed values and states");
            return QueryError::Condition { what };
        }
        QueryError::MissingIndex {
            order_by: last.to_string(),
            index: format!(
                "[{}]",
                parts.iter().map(|part| quoted(&part.to_string()).to_string()).join(", ")
            ),
            is_building: population.is_building_indexes(),
        }
    }
}

impl Filter {
    fn entered_by_ms(&self) -> Option<u64> {
        self.min_age_ms.map(|age_ms| self.now_ms.saturating_sub(age_ms))
    }
}

/// Whether an instance in the leaf or parallel state `path` can satisfy `predicate`.
fn allows_state(predicate: &Predicate, path: &str) -> bool {
    match predicate {
        Predicate::All(all) => all.iter().all(|it| allows_state(it, path)),
        Predicate::Any(any) => any.iter().any(|it| allows_state(it, path)),
        Predicate::StateIn(state)
        | Predicate::Compare(IndexPart::State, Comparison::Equal, Data::String(state)) => {
            is_within_path(path, state) || is_within_path(state, path)
        }
        Predicate::Compare(..) | Predicate::Other => true,
    }
}

impl Database {
    /// Implements [`View::list`](crate::View::list).
    pub(crate) fn list(
        &self,
        machine: &str,
        filter: &Filter,
        limit: usize,
        cursor: Option<&str>,
    ) -> Result<ListPage, QueryError> {
        let mut selection = Selection::new(self, self.find_population(machine)?, filter)?;
        let mut rows = Vec::new();
        let mut json = Vec::new();
        let mut bytes = 0;
        let Scan { index, cursor } = selection.select(cursor, |instance| {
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
                since_ms: instance.entered_ms(filter.state.as_deref()),
                changed_ms: record.changed_ms,
                etag: self.etag(record),
                streams: context.iter().flat_map(|_| self.describe_streams(instance)).collect(),
                context,
            });
            rows.len() < limit && bytes < PAGE_CONTEXT_BYTES
        })?;
        let parts = index.iter().map(IndexPart::to_string);
        Ok(ListPage {
            machine: machine.to_owned(),
            instances: rows,
            cursor,
            index: parts.pad_using(1, |_| "id".to_owned()).collect(),
            scanned: selection.scanned,
            position: self.feed().end(),
            open_work: None,
        })
    }
}
