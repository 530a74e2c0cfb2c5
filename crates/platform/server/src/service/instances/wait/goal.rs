//! What one caller waits for, and whether an event or the present state ends that wait.

use std::sync::Arc;

use quorate_api::feed::{EventFilter, LogPosition, Position, Start};
use quorate_api::history::{HistoryKind, HistoryRecord};
use quorate_api::instance::Instance;
use quorate_api::token::Etag;
use quorate_api::wait::{Arrival, InstanceWait, WaitOutcome};
use quorate_machine::{Definition, FeedEvent, QueryError, View, is_within_path};
use tokio::time::Instant;

use crate::error::{ApiError, Result};
use crate::feed::{self, InstanceKey};

const MAX_STATES: usize = 64;
/// The maximum number of events that are read from a history.
const PAGE_LEN: usize = 256;

pub(super) struct Goal {
    machine: String,
    id: String,
    /// Empty: any final state.
    states: Vec<String>,
    ignore_incidents: bool,
}

/// From when changes count.
#[derive(Copy, Clone)]
pub(super) enum Since {
    Now,
    Start(Start),
    /// This change counts too. The etag in the outcome of a write makes a wait begin with that write.
    Change(Etag),
}

/// The result of looking at the past and the present.
pub(super) enum Finding {
    Ended(WaitOutcome),
    /// Nothing up to here ends the wait, but there are more events to look at.
    Behind(Position),
    /// Nothing in the view ends the wait.
    Pending(Pending),
}

/// What a wait has to know of its instance to follow the events.
pub(super) struct Pending {
    /// Where it has caught up to.
    pub(super) position: Position,
    pub(super) definition: Arc<Definition>,
    /// Whether an incident of another instance can end it.
    pub(super) follows_descendants: bool,
}

impl Goal {
    pub(super) fn parse(wait: InstanceWait) -> Result<(Goal, Since)> {
        let InstanceWait { machine, id, states, from, ignore_incidents, trace: _ } = wait;
        if states.len() > MAX_STATES {
            let detail = format!("cannot wait for more than {MAX_STATES} states");
            return Err(ApiError::invalid_argument(detail, "use a watch instead"));
        }
        let since = match from {
            None => Since::Now,
            Some(text) => match text.parse() {
                Ok(etag) => Since::Change(etag),
                Err(_) => Since::Start(crate::service::feed::parse_start(&text)?),
            },
        };
        Ok((Goal { machine, id, states, ignore_incidents }, since))
    }

    pub(super) fn instance(&self) -> InstanceKey {
        (self.machine.as_str().into(), self.id.as_str().into())
    }

    fn filter(&self) -> EventFilter {
        EventFilter {
            machine: Some(self.machine.clone()),
            id: Some(self.id.clone()),
            ..EventFilter::default()
        }
    }

    /// Examines the past events, and then the instance. A search of the feed is interrupted at
    /// `search_until`, and without that time it is put off altogether.
    pub(super) fn examine(
        &self,
        view: &View,
        since: Since,
        search_until: Option<Instant>,
    ) -> Result<Finding, QueryError> {
        let finding = self.examine_changes(view, since, search_until);
        // A state that was reached counts even if a migration has renamed it since.
        if matches!(since, Since::Now)
            || !matches!(finding, Ok(Finding::Ended(WaitOutcome::Reached(_)) | Finding::Behind(_)))
        {
            for state in &self.states {
                let filter = EventFilter { state: Some(state.clone()), ..self.filter() };
                view.check_filter(&filter, |_| true)?;
            }
        }
        finding
    }

    fn examine_changes(
        &self,
        view: &View,
        since: Since,
        search_until: Option<Instant>,
    ) -> Result<Finding, QueryError> {
        let position = match since {
            Since::Now => return self.examine_instance(view),
            // The feed need not reach back this far, because the history may.
            Since::Change(Etag(position)) | Since::Start(Start::After(position)) => {
                view.check_position(position)?;
                position
            }
            Since::Start(start) => feed::resolve(view, &self.filter(), Some(start))?,
        };
        let is_inclusive = matches!(since, Since::Change(_));
        let after = if is_inclusive { position.log.previous() } else { position.log };
        // The feed has the events of all instances, so the history is much quicker to search.
        let finding = match view.revisions_after(&self.machine, &self.id, after, PAGE_LEN)? {
            Some(events) => self.find_end(view, &events),
            None if search_until.is_none() && !is_inclusive => Some(Finding::Behind(position)),
            // The change with an etag is the very next event, so there is always time for it.
            None => self.search_feed(view, after, search_until)?,
        };
        finding.map_or_else(|| self.examine_instance(view), Ok)
    }

    /// Returns `None` if no event after `after` ends the wait.
    fn search_feed(
        &self,
        view: &View,
        mut after: LogPosition,
        until: Option<Instant>,
    ) -> Result<Option<Finding>, QueryError> {
        let filter = self.filter();
        loop {
            // A longer page would be searched far beyond the event that ends the wait.
            let page = view.feed_after(after, &filter, 1)?;
            after = page.through.log;
            let end = self.find_end(view, &page.events);
            if end.is_some() || view.feed_end().is_none_or(|end| after >= end.log) {
                return Ok(end);
            }
            if until.is_none_or(|until| Instant::now() >= until) {
                return Ok(Some(Finding::Behind(page.through)));
            }
        }
    }

    fn find_end(&self, view: &View, events: &[FeedEvent]) -> Option<Finding> {
        events.iter().map(FeedEvent::record).find_map(|record| {
            // If the whole machine is gone, the deletion of the instance follows.
            let definition = view.definition(&self.machine, Some(record.version)).ok();
            self.after_change(definition.as_deref(), record).map(Finding::Ended)
        })
    }

    fn examine_instance(&self, view: &View) -> Result<Finding, QueryError> {
        let Instance {
            state, is_final, revision, version, context, invocations, incidents, ..
        } = view.instance(&self.machine, &self.id)?;
        let arrival = Arrival { state: state.clone(), is_final, revision, context };
        if let Some(outcome) = self.outcome(arrival) {
            return Ok(Finding::Ended(outcome));
        }
        if !self.ignore_incidents && !incidents.is_empty() {
            return Ok(Finding::Ended(WaitOutcome::Incident { state, incidents }));
        }
        let definition = view.definition(&self.machine, Some(version))?;
        // Children can be left over from an earlier version.
        let can_have_children = invocations.iter().any(|it| it.machine.is_some())
            || !definition.reached_machines().is_empty();
        Ok(Finding::Pending(Pending {
            definition,
            position: view.feed_end().ok_or(QueryError::UnknownPosition)?,
            follows_descendants: can_have_children && !self.ignore_incidents,
        }))
    }

    /// Whether the instance may have an incident after this event, or another definition.
    pub(super) fn needs_recheck(&self, kind: &HistoryKind) -> bool {
        matches!(kind, HistoryKind::Migrated { .. })
            || matches!(kind, HistoryKind::Incident { .. }) && !self.ignore_incidents
    }

    /// `definition` is that of the instance after the change.
    pub(super) fn after_change(
        &self,
        definition: Option<&Definition>,
        record: HistoryRecord<String>,
    ) -> Option<WaitOutcome> {
        let HistoryRecord { kind, revision, context, .. } = record;
        let state = match kind {
            HistoryKind::Created { to }
            | HistoryKind::Committed { to, .. }
            | HistoryKind::TimedOut { to, .. }
            | HistoryKind::Forced { to, .. }
            | HistoryKind::Migrated { to } => to,
            HistoryKind::Deleted { from, .. } => return Some(WaitOutcome::Deleted { state: from }),
            HistoryKind::Defined
            | HistoryKind::Incident { .. }
            | HistoryKind::Rejected { .. }
            | HistoryKind::Other => {
                return None;
            }
        };
        let is_final = definition.is_some_and(|definition| {
            definition.state(&state).is_some_and(|state| definition.is_final(state))
        });
        self.outcome(Arrival { state, is_final, revision, context: context.unwrap_or_default() })
    }

    fn outcome(&self, arrival: Arrival) -> Option<WaitOutcome> {
        let is_named = self.states.iter().any(|state| is_within_path(&arrival.state, state));
        if is_named || self.states.is_empty() && arrival.is_final {
            Some(WaitOutcome::Reached(arrival))
        } else {
            arrival.is_final.then_some(WaitOutcome::Ended(arrival))
        }
    }
}
