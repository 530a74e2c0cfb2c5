//! The `limit`s of states. An instance counts towards those of its leaf and of all its ancestors.

use quorate_definition::expr::Data;
use quorate_definition::meter::{JSON_BYTES_PER_UNIT, Meter};
use quorate_definition::{Definition, StateId};

use crate::apply::cost::LOOKUP_COST;
use crate::command::reason::Reason;
use crate::store::View;
use crate::store::machine::Machine;

/// The instance counts needed to check a `limit`.
#[derive(Copy, Clone, Debug)]
pub(crate) struct Occupancy<'a> {
    pub(crate) machine: &'a Machine,
    pub(crate) view: &'a View,
}

/// The leaf and the context of an instance.
pub(crate) type Position<'a> = (StateId, &'a [Data]);

/// The limit of one state, as it applies to one instance.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
struct Limit<'a> {
    /// The path of the state.
    state: &'a str,
    max: u64,
    /// The value of the `per` field.
    group: Option<&'a Data>,
}

/// The limits towards which an instance counts, innermost first.
fn limits<'a>(
    definition: &'a Definition,
    (leaf, context): Position<'a>,
) -> impl Iterator<Item = Limit<'a>> {
    definition.limits(leaf).map(|(state, max, per)| {
        let group = per.map(|field| &context[field]);
        Limit { state: definition.state_name(state), max, group }
    })
}

/// The limits whose count grows by a move. `from` is `None` for a new instance.
fn entered_limits<'a>(
    definition: &'a Definition,
    from: Option<Position<'a>>,
    to: Position<'a>,
) -> impl Iterator<Item = Limit<'a>> {
    limits(definition, to)
        .filter(move |new| from.is_none_or(|from| limits(definition, from).all(|old| old != *new)))
}

/// Formats the `per` value for a rejection. Replies are stored, and a value can fill a context.
fn abbreviated(value: &Data) -> String {
    const MAX_CHARS: usize = 256;
    let text = value.to_string();
    match text.char_indices().nth(MAX_CHARS) {
        Some((end, _)) => format!("{}...", &text[..end]),
        None => text,
    }
}

/// The cost of comparing or looking up the `limit.per` values of an instance.
pub(crate) fn group_cost(definition: &Definition, leaf: StateId, context: &[Data]) -> usize {
    let groups = limits(definition, (leaf, context)).filter_map(|limit| limit.group);
    groups.map(|group| LOOKUP_COST + group.bytes() / JSON_BYTES_PER_UNIT).sum()
}

impl Occupancy<'_> {
    /// The number of instances that count towards a limit, in all versions.
    fn count(self, limit: Limit<'_>) -> u64 {
        match limit.group {
            Some(group) => self.view.group_count(self.machine, limit.state, group),
            None => self.machine.count_in(limit.state),
        }
    }

    /// Checks that a move exceeds no limit. `from` is `None` for a new instance.
    pub(crate) fn admit(
        self,
        definition: &Definition,
        from: Option<Position<'_>>,
        to: Position<'_>,
        meter: &Meter,
    ) -> Result<(), Reason> {
        meter.charge(from.map_or(0, |_| group_cost(definition, to.0, to.1)));
        let full = entered_limits(definition, from, to).find(|it| self.count(*it) >= it.max);
        let Some(Limit { state, max, group }) = full else { return Ok(()) };
        let group = group.filter(|it| **it != Data::Null).map(abbreviated);
        Err(Reason::StateLimit { state: state.to_owned(), max, group })
    }
}
