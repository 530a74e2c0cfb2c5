//! Chooses the index for a query, and reads its entries in order.
//!
//! An index is *fixed* up to the first part for which the filter allows more than a list of values.
//! Each combination of those values is one range of keys. The rest of a key is the *position* of its
//! instance, and merging the ranges by position sorts the instances by the next part.
//!
//! The ranges may have instances that do not match, so a query tests each one against its filter.

use itertools::{Either, Itertools};
use quorate_definition::expr::{Comparison, Data, IndexPart, Predicate};
use quorate_definition::meter::Meter;
use quorate_store::Slice;

use super::interval::{Interval, allowed};
use super::keys::{BEFORE_ID, END, MISSING, encode, id_in};
use super::{Indexed, age};
use crate::cost::SEEK_COST;
use crate::instance::Database;
use crate::instance::population::{Leaf, Population};
use crate::instance::record::{Instance, id_of, instance_key};
use crate::storage::key::{Key, text_of};

/// The cost of reading an instance through an index, rather than sequentially by id.
const RANDOM_READ_COST: usize = 8;
/// The most ranges of a declared index that a scan in `apply` merges.
const MAX_RANGES_IN_APPLY: usize = 64;

static AGE_PARTS: [IndexPart; 2] = [IndexPart::State, IndexPart::Entered];

/// The order that a query needs.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(in crate::instance) enum Order {
    Any,
    Id,
    Part(IndexPart),
}

#[derive(Copy, Clone)]
enum Source<'a> {
    /// The records themselves.
    Records,
    Age,
    Declared(&'a [IndexPart]),
}

/// What a query knows about the instances that it wants.
pub(in crate::instance) struct Planner<'a> {
    pub(in crate::instance) population: Population<'a>,
    pub(in crate::instance) prefix: &'a str,
    /// The state that selects the region whose leaf and time count.
    pub(in crate::instance) state: Option<&'a str>,
    pub(in crate::instance) predicate: Predicate,
    /// The occupied leaves that the filter allows. No instance is in two of them.
    pub(in crate::instance) leaves: Vec<Leaf>,
    /// Whether the filter restricts the state.
    pub(in crate::instance) selects_states: bool,
    /// A part is not fixed if that would take more ranges.
    pub(in crate::instance) max_ranges: usize,
}

/// One way to find the instances of a query.
pub(in crate::instance) struct Plan<'a> {
    population: Population<'a>,
    state: Option<&'a str>,
    source: Source<'a>,
    /// The number of fixed parts.
    fixed: usize,
    /// The start of the keys for each combination of fixed values, with the state if that is fixed.
    prefixes: Vec<(Key, Option<&'a str>)>,
    /// The positions to read under each prefix.
    intervals: Vec<Interval>,
    pub(in crate::instance) selectivity: Selectivity,
}

/// How much of the filter a plan uses. It ignores the sizes of the ranges, so that the choice is stable.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(in crate::instance) struct Selectivity {
    /// Equalities on fields and times, and the prefix of the id.
    equalities: usize,
    /// Ranges, and the restriction of the state.
    ranges: usize,
}

/// An entry of an index.
pub(in crate::instance) struct Entry<'a> {
    pub(in crate::instance) position: Slice,
    id: Slice,
    /// The encoded instance, if the index has it.
    record: Option<Slice>,
    /// The state, if it is a fixed part.
    pub(in crate::instance) state: Option<&'a str>,
}

impl<'a> Planner<'a> {
    /// Returns the plans that yield `order`. The most selective is first, and of equals a built-in one.
    pub(in crate::instance) fn plans(&self, order: &Order, meter: &Meter) -> Vec<Plan<'a>> {
        let Planner { population, .. } = *self;
        let records = (instance_key(population.machine.id(), ""), None);
        let by_leaf = |leaf: &Leaf| (age::prefix(population, *leaf), Some(population.path(*leaf)));
        let built_in = [
            (Source::Records, vec![records]),
            (Source::Age, self.leaves.iter().map(by_leaf).collect()),
        ];
        let declared = population.counts.indexes.active.iter().flat_map(|set| set.iter());
        let declared = declared.map(|(key, parts)| (Source::Declared(parts), vec![(key, None)]));
        let plans = built_in.into_iter().chain(declared);
        let plans = plans.map(|(source, prefixes)| self.plan(source, prefixes, order, meter));
        let in_order = plans.filter(|plan| match order {
            Order::Any => true,
            Order::Id => plan.sorted_by().is_empty(),
            Order::Part(part) => plan.sorted_by().first() == Some(part),
        });
        in_order.sorted_by_key(|plan| std::cmp::Reverse(plan.selectivity)).collect()
    }

    /// Whether the filter allows only a list of values for `part`.
    pub(in crate::instance) fn has_equality(&self, part: &IndexPart) -> bool {
        allowed(&self.predicate, part, &Meter::default()).is_some_and(|it| are_points(&it))
    }

    fn plan(
        &self,
        source: Source<'a>,
        prefixes: Vec<(Key, Option<&'a str>)>,
        order: &Order,
        meter: &Meter,
    ) -> Plan<'a> {
        let is_age = matches!(source, Source::Age);
        let fixed = usize::from(is_age);
        let ranges = usize::from(is_age && self.selects_states);
        let mut plan = Plan {
            population: self.population,
            state: self.state,
            source,
            fixed,
            prefixes,
            intervals: vec![Interval::under(&[])],
            selectivity: Selectivity { equalities: 0, ranges },
        };
        for part in &plan.parts()[fixed..] {
            let mut states = Vec::new();
            let intervals = if *part == IndexPart::State {
                states.extend(
                    self.leaves.iter().map(|it| self.population.path(*it)).sorted().dedup(),
                );
                plan.selectivity.ranges += usize::from(self.selects_states);
                states.iter().map(|it| Interval::point(part, &Data::String((*it).into()))).collect()
            } else {
                let Some(intervals) = allowed(&self.predicate, part, meter) else { return plan };
                let Selectivity { equalities, ranges } = &mut plan.selectivity;
                *if are_points(&intervals) { equalities } else { ranges } += 1;
                intervals
            };
            if plan.prefixes.len() * intervals.len() > self.max_ranges {
                return plan;
            }
            // The keys of the age index end with an event instead of the id, so its time is never fixed.
            let is_sorted_by = is_age || matches!(order, Order::Part(it) if it == part);
            if is_sorted_by || !are_points(&intervals) {
                return Plan { intervals, ..plan };
            }
            let combinations = plan.prefixes.iter().cartesian_product(intervals.iter().enumerate());
            let extended = combinations.map(|((key, state), (number, value))| {
                (key.clone().bytes(&value.from), states.get(number).copied().or(*state))
            });
            plan.prefixes = extended.collect();
            plan.fixed += 1;
        }
        if let Source::Declared(_) = source {
            plan.prefixes.iter_mut().for_each(|(key, _)| *key = key.clone().bytes(&[BEFORE_ID]));
        }
        plan.selectivity.equalities += usize::from(!self.prefix.is_empty());
        Plan { intervals: vec![Interval::under(self.prefix.as_bytes())], ..plan }
    }
}

fn are_points(intervals: &[Interval]) -> bool {
    intervals.iter().all(|interval| interval.is_point)
}

impl<'a> Plan<'a> {
    /// The parts of the index, after which it is sorted by id.
    pub(in crate::instance) fn parts(&self) -> &'a [IndexPart] {
        match self.source {
            Source::Records => &[],
            Source::Age => &AGE_PARTS,
            Source::Declared(parts) => parts,
        }
    }

    /// The parts that make up a position, before the id.
    fn sorted_by(&self) -> &'a [IndexPart] {
        &self.parts()[self.fixed..]
    }

    /// Returns the parts that precede the id in a position, or `None` for the age index, which has no id.
    /// Plans that agree in this can continue each other's scans.
    pub(in crate::instance) fn position_format(&self) -> Option<&'a [IndexPart]> {
        (!matches!(self.source, Source::Age)).then(|| self.sorted_by())
    }

    /// Whether each entry is one instance that satisfies `predicate`, and has that instance's state.
    pub(in crate::instance) fn is_covering(&self, predicate: &Predicate) -> bool {
        let is_fixed = |part| self.parts()[..self.fixed].contains(part);
        match predicate {
            Predicate::All(all) => all.iter().all(|it| self.is_covering(it)),
            // A version without the field has no value for it, but does not match either.
            Predicate::Compare(part @ IndexPart::Field(_), comparison, value) => {
                *comparison == Comparison::Equal
                    && *value != Data::Null
                    && encode(part, value, &mut Vec::new())
                    && is_fixed(part)
                    && is_fixed(&IndexPart::State)
            }
            Predicate::Compare(..)
            | Predicate::Any(_)
            | Predicate::StateIn(_)
            | Predicate::Other => false,
        }
    }

    /// Returns the entry of an instance that matches the query.
    pub(in crate::instance) fn entry_of(&self, instance: &Instance<'_>) -> Entry<'a> {
        let leaf = instance.leaf(self.state);
        let mut position = Vec::new();
        match self.position_format() {
            None => position.extend(leaf.1.to_bytes()),
            Some([]) => position.extend(instance.id.as_bytes()),
            Some(parts) => {
                Indexed::current(instance).encode(parts, leaf, instance.id, &mut position)
            }
        }
        Entry { position: position.into(), id: instance.id.into(), record: None, state: None }
    }

    /// Iterates over the entries after the position `after`.
    pub(in crate::instance) fn entries(
        &self,
        db: &Database,
        is_descending: bool,
        after: Option<&[u8]>,
    ) -> impl Iterator<Item = Entry<'a>> {
        let sections = sections(is_descending, after).into_iter();
        let entries = sections.flat_map(move |section| {
            let ranges = self.prefixes.iter().cartesian_product(&self.intervals);
            let ranges = ranges.map(|((prefix, state), interval)| {
                let from = [prefix, (&*interval.from).max(&section.start)].concat();
                let to = [prefix, (&*interval.to).min(&section.end)].concat();
                let entries = if is_descending {
                    Either::Left(db.storage.range_rev(&from, &to))
                } else {
                    Either::Right(db.storage.range(&from, &to))
                };
                entries.map(|(key, value)| self.entry(&key, prefix.len(), value, *state))
            });
            ranges.kmerge_by(move |one: &Entry<'_>, other: &Entry<'_>| {
                (one.position < other.position) != is_descending
            })
        });
        entries.dedup_by(|one, other| one.position == other.position)
    }

    fn entry(&self, key: &Slice, start: usize, value: Slice, state: Option<&'a str>) -> Entry<'a> {
        let (id, record) = match self.source {
            Source::Records => (id_of(key).into(), Some(value)),
            Source::Age => (value, None),
            Source::Declared(_) => (id_in(key).into(), None),
        };
        Entry { position: key.slice(start..), id, record, state }
    }

    /// Passes the instances of `entries` to `visit`, until it returns false or the budget is spent.
    /// Returns the last position if more entries follow.
    pub(in crate::instance) fn walk(
        &self,
        db: &Database,
        mut entries: impl Iterator<Item = Entry<'a>>,
        meter: &Meter,
        mut visit: impl FnMut(&Instance<'_>) -> bool,
    ) -> Option<Slice> {
        let machine = self.population.machine;
        let last = entries.find(|Entry { position, id, record, .. }| {
            let instance = match record {
                Some(record) => db.decode(machine, text_of(id), record, meter),
                None => {
                    meter.charge(RANDOM_READ_COST);
                    db.load_indexed(machine, text_of(id), meter)
                }
            };
            // An instance has an entry for each of its regions, and the query wants only one of them.
            let is_wanted = instance.record.regions.is_empty()
                || self.entry_of(&instance).position == *position;
            (is_wanted && !visit(&instance)) || meter.is_exhausted()
        })?;
        entries.next().map(|_| last.position)
    }
}

/// Returns the ranges of positions that follow `after`, in the order in which they are read. Missing
/// values come last in both directions.
pub(in crate::instance) fn sections(
    is_descending: bool,
    after: Option<&[u8]>,
) -> Vec<std::ops::Range<Vec<u8>>> {
    let missing = vec![MISSING]..vec![END];
    match after {
        None if !is_descending => vec![Vec::new()..missing.end],
        Some(after) if !is_descending => vec![[after, &[0]].concat()..missing.end],
        Some(after) if *after >= *missing.start => vec![missing.start..after.to_vec()],
        _ => vec![Vec::new()..after.unwrap_or(&missing.start).to_vec(), missing],
    }
}

impl Database {
    /// Passes instances to `visit` in id order, until it returns false or the budget is spent. Returns
    /// whether more follow. `visit` must filter, because it may also see instances that do not match.
    pub(crate) fn scan_by_id(
        &self,
        population: Population<'_>,
        (prefix, state): (&str, Option<&str>),
        predicate: Predicate,
        after: Option<&str>,
        meter: &Meter,
        visit: impl FnMut(&Instance<'_>) -> bool,
    ) -> bool {
        let has_indexes = population.counts.indexes.active.is_some();
        let leaves = if has_indexes { population.occupied(state) } else { Vec::new() };
        meter.charge(leaves.len());
        let planner = Planner {
            population,
            prefix,
            state,
            predicate,
            leaves,
            selects_states: state.is_some(),
            max_ranges: MAX_RANGES_IN_APPLY,
        };
        let plan = &planner.plans(&Order::Id, meter)[0];
        meter.charge(SEEK_COST * plan.prefixes.len());
        plan.walk(self, plan.entries(self, false, after.map(str::as_bytes)), meter, visit).is_some()
    }
}
