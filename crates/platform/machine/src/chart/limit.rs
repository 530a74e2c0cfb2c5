//! State limits, which cap the number of instances in a state or in any state nested within it.

use quorate_definition::expr::Data;
use quorate_definition::meter::{JSON_BYTES_PER_UNIT, Meter};
use quorate_definition::{Definition, StateId};

use super::eval::EvalContext;
use crate::cost::LOOKUP_COST;
use crate::error::Reason;

/// Tells the interpreter how many instances are in a limited state, and which wait for a slot.
pub(crate) trait Occupancy: std::fmt::Debug {
    /// Returns the number of instances, in all versions, that count towards `limit`.
    fn occupants(&self, definition: &Definition, limit: &Limit) -> u64;

    /// Returns the first position (ticket) in the wait queue of `limit`, ignoring the ticket `own`.
    fn first_ticket(&self, definition: &Definition, limit: &Limit, own: Option<u64>)
    -> Option<u64>;
}

/// An instance's leaf or parallel state, and its context. They determine the state limits that it
/// counts towards, because no region has a limit.
#[derive(Copy, Clone, Debug)]
pub(super) struct Occupant<'a> {
    pub(super) leaf: StateId,
    pub(super) context: &'a [Data],
}

/// The cap on the number of instances in a state, or in one `per` group of that state.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Limit {
    pub(crate) state: StateId,
    pub(crate) max: u64,
    /// The instance's value of the context field in `limit.per`. Each value is limited separately.
    pub(crate) per_value: Option<Data>,
}

/// The state limits in which an instance waits for a slot, to take an `always` transition.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct AwaitedLimits {
    pub(crate) limits: Vec<Limit>,
    /// Whether an instance that was already waiting for a slot keeps its position in the queues.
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
    /// Returns the rejection for a transition that finds no free slot in this limit.
    pub(super) fn reached(&self, definition: &Definition) -> Reason {
        let group = self.per_value.as_ref().filter(|value| **value != Data::Null).map(abbreviated);
        let state = definition.state_name(self.state).to_owned();
        Reason::StateLimit { state, max: self.max, group }
    }
}

/// Returns the state limits towards which an instance counts, innermost state first.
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

/// Returns the state limits that apply to `to` but not to `from` (`None` for a new instance).
pub(super) fn entered_limits(
    definition: &Definition,
    from: Option<Occupant<'_>>,
    to: Occupant<'_>,
    meter: &Meter,
) -> impl Iterator<Item = Limit> {
    meter.charge(from.map_or(0, |_| limit_cost(definition, to.leaf, to.context)));
    limits(definition, to).filter(move |limit| !occupies(definition, from, limit))
}

/// Formats the value of a `limit.per` field for a rejection. The value is truncated, because
/// replies are stored and the value can be as large as a context.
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

/// Whether `limit` has no slot for the instance in `eval`: all slots are occupied, or another
/// instance is ahead of the position `ticket` in the wait queue. No ticket means last in line.
///
/// `stored` is the instance before the macrostep. A slot that it occupies is counted as free.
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

/// Checks that the instance has a free slot in each state limit that it enters by moving from
/// `from` to `to`. `from` is `None` for a new instance.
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
