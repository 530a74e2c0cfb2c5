//! The `limit`s of states. An instance counts towards those of its leaf and of all its ancestors.

use quorate_definition::expr::Data;
use quorate_definition::meter::{JSON_BYTES_PER_UNIT, Meter};
use quorate_definition::{Definition, StateId};

use super::eval::EvalContext;
use crate::cost::LOOKUP_COST;
use crate::error::Reason;

/// Tells the interpreter which other instances occupy a limit, or wait for it.
pub(crate) trait Occupancy: std::fmt::Debug {
    /// Returns the number of instances, in all versions, that count towards `limit`.
    fn occupants(&self, definition: &Definition, limit: &Limit) -> u64;

    /// Returns the lowest ticket in the queue of `limit`, other than `own`.
    fn first_ticket(&self, definition: &Definition, limit: &Limit, own: Option<u64>)
    -> Option<u64>;
}

/// The parts of an instance that determine the limits towards which it counts.
#[derive(Copy, Clone, Debug)]
pub(super) struct Occupant<'a> {
    pub(super) leaf: StateId,
    pub(super) context: &'a [Data],
}

/// The limit of one state, as it applies to one instance.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Limit {
    pub(crate) state: StateId,
    pub(crate) max: u64,
    /// The value of the `per` field, if the limit has one.
    pub(crate) per_value: Option<Data>,
}

/// The limits for which the `always` transitions of an instance wait.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct AwaitedLimits {
    /// Has no duplicates.
    pub(crate) limits: Vec<Limit>,
    /// Whether an instance that was waiting already keeps its position in the queues.
    pub(crate) keeps_ticket: bool,
}

impl AwaitedLimits {
    pub(super) fn add(&mut self, limit: Limit, keeps_ticket: bool) {
        if self.limits.is_empty() {
            self.keeps_ticket = keeps_ticket;
        }
        if !self.limits.contains(&limit) {
            self.limits.push(limit);
        }
    }
}

impl Limit {
    /// Returns the rejection of a step for which this limit is full.
    pub(super) fn reached(&self, definition: &Definition) -> Reason {
        let group = self.per_value.as_ref().filter(|value| **value != Data::Null).map(abbreviated);
        let state = definition.state_name(self.state).to_owned();
        Reason::StateLimit { state, max: self.max, group }
    }
}

/// Returns the limits towards which an instance counts, innermost first.
fn limits(definition: &Definition, occupant: Occupant<'_>) -> impl Iterator<Item = Limit> {
    definition.limits(occupant.leaf).map(move |(state, max, per)| {
        let per_value = per.map(|field| occupant.context[field].clone());
        Limit { state, max, per_value }
    })
}

/// Whether `occupant` counts towards `limit`. `None` is an instance that does not exist yet.
fn occupies(definition: &Definition, occupant: Option<Occupant<'_>>, limit: &Limit) -> bool {
    occupant.is_some_and(|occupant| limits(definition, occupant).any(|own| own == *limit))
}

/// Returns the limits whose count a move increases. `from` is `None` for a new instance.
pub(super) fn entered_limits(
    definition: &Definition,
    from: Option<Occupant<'_>>,
    to: Occupant<'_>,
    meter: &Meter,
) -> impl Iterator<Item = Limit> {
    meter.charge(from.map_or(0, |_| limit_cost(definition, to.leaf, to.context)));
    limits(definition, to).filter(move |limit| !occupies(definition, from, limit))
}

/// Formats the `per` value for a rejection. The value is truncated, because replies are stored and
/// it can be as large as a context.
fn abbreviated(value: &Data) -> String {
    const MAX_CHARS: usize = 256;
    let text = value.to_string();
    match text.char_indices().nth(MAX_CHARS) {
        Some((end, _)) => format!("{}...", &text[..end]),
        None => text,
    }
}

/// Returns the cost of comparing or looking up the `limit.per` values of an instance.
pub(crate) fn limit_cost(definition: &Definition, leaf: StateId, context: &[Data]) -> usize {
    let per_fields = definition.limits(leaf).filter_map(|(_, _, per)| per);
    per_fields.map(|field| LOOKUP_COST + context[field].bytes() / JSON_BYTES_PER_UNIT).sum()
}

/// Whether `limit` has no slot for the instance of `eval`: all slots are occupied, or another
/// instance is ahead of `ticket` in its queue. An instance without a ticket comes last.
///
/// `stored` is the instance as the counts have it, so that it does not compete with itself.
pub(super) fn is_full(
    definition: &Definition,
    eval: &EvalContext<'_>,
    stored: Option<Occupant<'_>>,
    ticket: Option<u64>,
    limit: &Limit,
) -> bool {
    let Some(occupancy) = eval.occupancy else { return false };
    let own = occupies(definition, stored, limit).into();
    occupancy.occupants(definition, limit).saturating_sub(own) >= limit.max
        || occupancy
            .first_ticket(definition, limit, eval.ticket)
            .is_some_and(|first| ticket.is_none_or(|ticket| first < ticket))
}

/// Checks that the limits have a slot for a move of the instance of `eval`. `from` is `None` for a
/// new instance.
pub(super) fn admit(
    definition: &Definition,
    eval: &EvalContext<'_>,
    from: Option<Occupant<'_>>,
    to: Occupant<'_>,
) -> Result<(), Reason> {
    entered_limits(definition, from, to, eval.meter)
        .find(|limit| is_full(definition, eval, from, eval.ticket, limit))
        .map_or(Ok(()), |full| Err(full.reached(definition)))
}
