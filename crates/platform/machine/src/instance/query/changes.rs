//! Filters the feed as a list filters instances, so that a client can keep a list up to date.

use quorate_api::feed::{EventFilter, LogPosition};
use quorate_definition::expr::{Data, Expression, Scope};
use quorate_definition::meter::Meter;
use quorate_definition::{is_within_path, object};

use super::list::MAX_LIST_SCAN;
use crate::cost::SEEK_COST;
use crate::error::QueryError;
use crate::events::{Delivery, Event, EventKind, FeedPage};
use crate::instance::Database;
use crate::instance::condition::Condition;

/// Selects the changes of one machine by what they leave behind, in addition to an [`EventFilter`].
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct ChangeFilter {
    /// Only instances whose id starts with this text.
    pub prefix: String,
    /// Only changes after which the instance satisfies this expression.
    pub condition: Option<String>,
    /// Whether to add the changes with which an instance stops matching.
    pub with_departures: bool,
}

struct Matcher<'a> {
    db: &'a Database,
    events: &'a EventFilter,
    changes: &'a ChangeFilter,
    condition: Condition<'a>,
    meter: &'a Meter,
}

impl Database {
    /// Implements [`View::check_changes`](crate::View::check_changes).
    pub(crate) fn check_changes(
        &self,
        machine: &str,
        filter: &ChangeFilter,
    ) -> Result<(), QueryError> {
        let population = self.find_population(machine)?;
        let mut condition = Condition::of_query(filter.condition.as_deref(), population, 0)?;
        let mut versions = population.versions_in_use().chain([population.latest()]);
        if versions
            .any(|it| condition.parsed(it, &Meter::default()).is_some_and(Expression::reads_times))
        {
            let what = "a watch cannot read `time`, `now`, `created` or `entered`; keep the time in a \
                        context field instead";
            return Err(QueryError::Condition { what: what.to_owned() });
        }
        Ok(())
    }

    /// Implements [`View::changes_after`](crate::View::changes_after).
    pub(crate) fn changes_after(
        &self,
        after: LogPosition,
        (events, changes): (&EventFilter, &ChangeFilter),
        limit: usize,
        max_bytes: usize,
    ) -> Result<FeedPage, QueryError> {
        let meter = &Meter::new(MAX_LIST_SCAN);
        let condition = Condition::unchecked(changes.condition.as_deref(), 0);
        let mut matcher = Matcher { db: self, events, changes, condition, meter };
        self.feed().page(after, events, limit, max_bytes, |event| matcher.deliver(event))
    }
}

impl Matcher<'_> {
    fn deliver(&mut self, event: &Event<'_>) -> Delivery {
        if self.meter.is_exhausted() {
            return Delivery::NextPage;
        }
        let is_selected = self.events.id.as_ref().is_none_or(|id| id == event.id)
            && event.id.starts_with(&self.changes.prefix);
        if !is_selected || event.id.is_empty() {
            Delivery::Skip
        } else if event.is_revision()
            && event.matches(self.events)
            && self.holds(event) == Some(true)
        {
            Delivery::Whole
        } else if self.changes.with_departures && self.may_have_matched(event) {
            Delivery::Departure
        } else {
            Delivery::Skip
        }
    }

    /// Whether the instance matched before `event`, or that is no longer known.
    fn may_have_matched(&mut self, event: &Event<'_>) -> bool {
        let state = self.events.state.as_deref();
        let is_in_state = |path: &str| state.is_none_or(|state| is_within_path(path, state));
        match event.kind {
            // A purge also hides the earlier departure of its instance.
            EventKind::Purged { .. } => return true,
            EventKind::Committed { from, .. }
            | EventKind::TimedOut { from, .. }
            | EventKind::Forced { from, .. }
            | EventKind::Deleted { from } => {
                if !is_in_state(from) || self.changes.condition.is_none() {
                    return is_in_state(from);
                }
            }
            EventKind::Migrated { .. } => {}
            EventKind::Created { .. }
            | EventKind::Recorded { .. }
            | EventKind::Defined
            | EventKind::Rejected { .. }
            | EventKind::Incident { .. } => return false,
        }
        self.meter.charge(SEEK_COST);
        let has_matched = self.db.feed().with_previous(event, |previous| {
            previous.kind.target().is_some_and(is_in_state) && self.holds(previous) != Some(false)
        });
        has_matched != Some(false)
    }

    /// Whether the instance satisfies the condition after `event`. `None` if its version or its context
    /// is no longer stored.
    fn holds(&mut self, event: &Event<'_>) -> Option<bool> {
        let Matcher { db, meter, .. } = *self;
        if self.changes.condition.is_none() {
            return Some(true);
        }
        meter.start_instance();
        let machine = db.catalog.get(event.machine)?;
        let definition = &machine.version(event.version)?.definition;
        let mut fields = object::parse_object(&event.context_text(&db.storage)?, meter).ok()?;
        let context = definition.context().iter().map(|field| {
            fields.remove(&field.name).map_or(Some(Data::Null), |it| field.accept(it, meter).ok())
        });
        let context = &context.collect::<Option<Vec<_>>>()?;
        let state = event.kind.target()?;
        // `entered` is not set. A condition that reads it was refused, unless it was invalid then.
        let scope =
            Scope { context, event: &[Data::Null], state, id: event.id, ..Scope::empty(meter) };
        Some(self.condition.holds(definition, scope))
    }
}
