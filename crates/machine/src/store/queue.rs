//! The instances of a state in the order in which `take` gives them out.

use quorate_definition::expr::Data;
use quorate_definition::meter::Meter;

use super::View;
use super::index::ByAge;
use super::log::EventId;
use super::machine::{Machine, Slot};

/// A place in a queue. It stays valid when the queue changes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct QueueCursor(EventId);

/// Yields the place and the id of each instance, in take order.
pub(crate) struct Queue<'a> {
    by_age: ByAge<'a>,
    is_from_start: bool,
}

impl View {
    /// Iterates over the instances in `state`, of all versions, that come after `after`.
    ///
    /// It may leave out instances that cannot take `event` or that violate one of the `equalities`
    /// on context fields. Callers must still check each instance.
    pub(crate) fn queue<'a>(
        &'a self,
        machine: &'a Machine,
        state: &str,
        _event: &str,
        _equalities: &[(String, Data)],
        after: Option<QueueCursor>,
        meter: &'a Meter,
    ) -> Queue<'a> {
        let (slots, after) = (machine.occupied(state), after.map(|cursor| cursor.0));
        Queue { by_age: self.by_age(machine, &slots, after, meter), is_from_start: after.is_none() }
    }
}

impl Queue<'_> {
    /// After the iterator has ended: the place from which to continue if it ran out of budget, or
    /// `None` if the queue is exhausted.
    pub(crate) fn stopped_at(&self) -> Option<QueueCursor> {
        None
    }

    /// Returns the oldest instance of each slot that the iterator has reached.
    pub(crate) fn into_oldest(self) -> Vec<(Slot, EventId)> {
        if self.is_from_start { self.by_age.into_first_seen() } else { Vec::new() }
    }
}

impl Iterator for Queue<'_> {
    type Item = (QueueCursor, String);

    fn next(&mut self) -> Option<(QueueCursor, String)> {
        self.by_age.next().map(|(entered, id)| (QueueCursor(entered), id))
    }
}
