//! Finds the values of an index part that a filter allows, as intervals of encoded values.

use quorate_definition::expr::{Comparison, Data, IndexPart, Predicate};
use quorate_definition::meter::Meter;

use super::keys::{END, MISSING, ROUNDED_NUMBER_BYTES, encode};

/// The keys with `from <= key < to`, after the parts before them.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Interval {
    pub(super) from: Vec<u8>,
    pub(super) to: Vec<u8>,
    /// Whether `from` is a whole value, and the only one in the interval.
    pub(super) is_point: bool,
}

impl Interval {
    /// Returns the keys that start with `prefix`.
    pub(super) fn under(prefix: &[u8]) -> Interval {
        Interval { from: prefix.to_vec(), to: [prefix, &[END]].concat(), is_point: false }
    }

    pub(super) fn point(part: &IndexPart, value: &Data) -> Interval {
        let mut key = Vec::new();
        encode(part, value, &mut key);
        Interval { is_point: true, ..Interval::under(&key) }
    }
}

/// Returns disjoint intervals in ascending order, outside which no value of `part` satisfies
/// `predicate`. Returns `None` if the predicate does not restrict the part.
pub(super) fn allowed(
    predicate: &Predicate,
    part: &IndexPart,
    meter: &Meter,
) -> Option<Vec<Interval>> {
    meter.charge(1);
    match predicate {
        Predicate::All(all) => {
            all.iter().filter_map(|it| allowed(it, part, meter)).reduce(|a, b| intersection(&a, &b))
        }
        Predicate::Any(any) => {
            let each = any.iter().map(|it| allowed(it, part, meter));
            each.collect::<Option<Vec<_>>>().map(|each| union(each.concat()))
        }
        Predicate::Compare(compared, comparison, value) if compared == part => {
            Some(satisfying(part, *comparison, value))
        }
        Predicate::Compare(..) | Predicate::StateIn(_) | Predicate::Other => None,
    }
}

fn satisfying(part: &IndexPart, comparison: Comparison, value: &Data) -> Vec<Interval> {
    let mut key = Vec::new();
    let is_exact = encode(part, value, &mut key);
    if !is_exact && matches!(value, Data::Int(_) | Data::Double(_)) {
        key.truncate(ROUNDED_NUMBER_BYTES);
    }
    // If the key is inexact, `equal` also has lesser and greater values, so `<` and `>` must include it.
    let equal = Interval::under(&key);
    let (lowest, highest) = match part {
        IndexPart::Field(_) | IndexPart::State => (vec![key[0]], vec![key[0] + 1]),
        IndexPart::Created | IndexPart::Entered => (Vec::new(), vec![MISSING]),
    };
    let (from, to) = match (comparison, value) {
        // A comparison rounds an integer if the field is a double, as it may be in some version.
        (Comparison::Equal, Data::Int(number)) => {
            let rounded = Data::Double((*number).into());
            return union(vec![Interval::point(part, value), Interval::point(part, &rounded)]);
        }
        (Comparison::Equal, Data::Double(_)) if !is_exact => return vec![equal],
        (Comparison::Equal, _) => return vec![Interval::point(part, value)],
        (_, Data::Null) => return Vec::new(),
        (Comparison::StartsWith, _) => return vec![Interval::under(&key[..key.len() - 1])],
        (Comparison::Less, _) if is_exact => (lowest, equal.from),
        (Comparison::Less | Comparison::LessOrEqual, _) => (lowest, equal.to),
        (Comparison::Greater, _) if is_exact => (equal.to, highest),
        (Comparison::Greater | Comparison::GreaterOrEqual, _) => (equal.from, highest),
    };
    vec![Interval { from, to, is_point: false }]
}

fn union(mut intervals: Vec<Interval>) -> Vec<Interval> {
    intervals.sort_unstable();
    intervals.dedup_by(|later, earlier| {
        let overlaps = later.from < earlier.to;
        if overlaps {
            earlier.is_point &= later.is_point;
            earlier.to = earlier.to.clone().max(later.to.clone());
        }
        overlaps
    });
    intervals
}

fn intersection(mut ones: &[Interval], mut others: &[Interval]) -> Vec<Interval> {
    let mut both = Vec::new();
    while let (Some(one), Some(other)) = (ones.first(), others.first()) {
        let from = (&one.from).max(&other.from).clone();
        let to = (&one.to).min(&other.to).clone();
        if from < to {
            both.push(Interval { from, to, is_point: one.is_point || other.is_point });
        }
        if one.to < other.to { ones = &ones[1..] } else { others = &others[1..] }
    }
    both
}
