//! What one caller waits for, and whether an event or the present state ends that wait.

use quorate_api::feed::{EventFilter, LogPosition, Position, Start};
use quorate_api::history::{HistoryKind, HistoryRecord};
use quorate_api::instance::Instance;
use quorate_api::problem::ProblemCode;
use quorate_api::token::Etag;
use quorate_api::wait::{Arrival, InstanceWait, Processed, WaitOutcome};
use quorate_machine::{
    Definition, FeedEvent, FinalOutcome, QueryError, StateId, Topic, View, is_within_path,
};
use tokio::time::Instant;

use crate::error::{ApiError, Result};
use crate::feed;

const MAX_STATES: usize = 64;
/// The maximum number of events that are read from a history.
const PAGE_LEN: usize = 256;

pub(super) struct Goal {
    machine: String,
    id: String,
    /// Empty: any final state without an error.
    states: Vec<String>,
    /// The log index from which a new incident ends the wait. `None` if none does.
    incidents_from: Option<u64>,
    /// The sequence number of a deferred event, whose transition ends the wait instead of `states`.
    deferred: Option<u64>,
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
    /// What the caller waits for cannot happen.
    Impossible(ApiError),
    /// Nothing up to here ends the wait, but there are more events to look at.
    Behind(Position),
    /// Nothing in the view ends the wait.
    Pending(Pending),
}

/// What a wait has to know of its instance to follow the events.
pub(super) struct Pending {
    /// Where it has caught up to.
    pub(super) position: Position,
    /// Whether an incident of another instance can end it.
    pub(super) follows_descendants: bool,
}

impl Goal {
    pub(super) fn parse(wait: InstanceWait) -> Result<(Goal, Since)> {
        let InstanceWait { machine, id, states, from, deferred, .. } = wait;
        let heeds_incidents = !wait.ignore_incidents && deferred.is_none();
        let incidents_from = heeds_incidents.then_some(wait.incidents_from.unwrap_or(0));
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
        Ok((Goal { machine, id, states, incidents_from, deferred }, since))
    }

    /// The topic of the events that can end the wait.
    pub(super) fn topic(&self) -> Topic {
        if self.states.is_empty() && self.deferred.is_none() {
            Topic::outcome(&self.machine, &self.id)
        } else {
            Topic::instance(&self.machine, &self.id)
        }
    }

    fn filter(&self) -> EventFilter {
        EventFilter {
            machine: Some(self.machine.clone()),
            id: Some(self.id.clone()),
            ..EventFilter::default()
        }
    }

    /// Whether the caller has named this state or one of its ancestors.
    fn names(&self, state: &str) -> bool {
        self.states.iter().any(|named| is_within_path(state, named))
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
            Some(events) => self.find_end(view, &events)?,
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
            let end = self.find_end(view, &page.events)?;
            if end.is_some() || view.feed_end().is_none_or(|end| after >= end.log) {
                return Ok(end);
            }
            if until.is_none_or(|until| Instant::now() >= until) {
                return Ok(Some(Finding::Behind(page.through)));
            }
        }
    }

    fn find_end(&self, view: &View, events: &[FeedEvent]) -> Result<Option<Finding>, QueryError> {
        for event in events {
            let header = event.record_without_context();
            // If the whole machine is gone, the deletion of the instance follows.
            let definition = match view.definition(&self.machine, Some(header.version)) {
                Err(error @ QueryError::Storage { .. }) => return Err(error),
                definition => definition.ok(),
            };
            let definition = definition.as_deref();
            if self.after_change(definition, event.position, header, None).is_none() {
                continue;
            }
            let record = event.record();
            let result = match definition.zip(final_state(definition, &record.kind)) {
                Some((definition, end)) => {
                    view.final_outcome(definition, end, &self.id, &record)?
                }
                None => None,
            };
            if let Some(outcome) = self.after_change(definition, event.position, record, result) {
                return Ok(Some(Finding::Ended(outcome)));
            }
        }
        Ok(None)
    }

    fn examine_instance(&self, view: &View) -> Result<Finding, QueryError> {
        let Goal { machine, id, .. } = self;
        let Instance { state, is_final, etag, version, invocations, incidents, .. } =
            view.instance_with_incidents_from(machine, id, self.incidents_from.unwrap_or(0))?;
        if is_final || self.names(&state) {
            // The last change has led to this state, and a history always keeps it.
            let last_change = view.revisions_after(machine, id, etag.0.log.previous(), 1)?;
            if let Some(finding) = self.find_end(view, &last_change.unwrap_or_default())? {
                return Ok(finding);
            }
        }
        if let Some(error) = self.why_impossible(view, version)? {
            return Ok(Finding::Impossible(error));
        }
        if self.incidents_from.is_some() && !incidents.is_empty() {
            return Ok(Finding::Ended(WaitOutcome::Incident { state, incidents }));
        }
        let definition = view.definition(machine, Some(version))?;
        // Children can be left over from an earlier version.
        let can_have_children = invocations.iter().any(|it| it.machine.is_some())
            || !definition.reached_machines().is_empty();
        Ok(Finding::Pending(Pending {
            position: view.feed_end().ok_or(QueryError::UnknownPosition)?,
            follows_descendants: can_have_children && self.incidents_from.is_some(),
        }))
    }

    /// Returns an error if no future change of the instance, which has this version, can reach one of
    /// the states or process the deferred event.
    fn why_impossible(&self, view: &View, version: u64) -> Result<Option<ApiError>, QueryError> {
        let Goal { machine, id, .. } = self;
        for state in &self.states {
            if !view.may_rest(machine, version, state)? {
                let detail = format!(
                    "{machine}/{id} cannot stay in state {state:?}: from version {version} on, \
                     that state is missing, or always left immediately"
                );
                let hint = "wait for the state that follows or replaces it";
                return Ok(Some(ApiError::invalid_argument(detail, hint)));
            }
        }
        match self.deferred {
            Some(sequence) if !view.is_deferred(machine, id, sequence)? => Ok(Some(ApiError::new(
                ProblemCode::Refused,
                "the deferred event has caused no transition: a later state has ignored or rejected it",
                "a rejection is in the history of the instance, and is an incident",
            ))),
            Some(_) | None => Ok(None),
        }
    }

    /// `definition` is that of the instance after the change, and `result` that of its final state.
    fn after_change(
        &self,
        definition: Option<&Definition>,
        position: Position,
        record: HistoryRecord<String>,
        result: Option<FinalOutcome>,
    ) -> Option<WaitOutcome> {
        let HistoryRecord { kind, revision, context, deferred_sequence, .. } = record;
        if let HistoryKind::Deleted { from, .. } = kind {
            return Some(WaitOutcome::Deleted { state: from });
        }
        let state = target(&kind)?.to_owned();
        let is_final = final_state(definition, &kind).is_some();
        let (output, error) = match result.transpose() {
            Ok(output) => (output, None),
            Err(error) => (None, Some(Box::new(error))),
        };
        let is_reached = match self.deferred {
            Some(sequence) => deferred_sequence == Some(sequence),
            None if self.states.is_empty() => is_final && error.is_none(),
            None => self.names(&state),
        };
        let processed = (is_reached && self.deferred.is_some())
            .then_some(Processed { etag: Etag(position), index: position.log.index });
        let context = context.unwrap_or_default();
        let arrival = Arrival { state, is_final, revision, context, output, error, processed };
        if is_reached {
            Some(WaitOutcome::Reached(arrival))
        } else {
            is_final.then_some(WaitOutcome::Ended(arrival))
        }
    }
}

/// The state to which a change has led.
fn target(kind: &HistoryKind) -> Option<&str> {
    match kind {
        HistoryKind::Created { to }
        | HistoryKind::Committed { to, .. }
        | HistoryKind::TimedOut { to, .. }
        | HistoryKind::Forced { to, .. }
        | HistoryKind::Migrated { to } => Some(to),
        HistoryKind::Deleted { .. }
        | HistoryKind::Defined
        | HistoryKind::Incident { .. }
        | HistoryKind::Rejected { .. }
        | HistoryKind::Other => None,
    }
}

/// The state to which a change has led, if the instance has ended there.
fn final_state(definition: Option<&Definition>, kind: &HistoryKind) -> Option<StateId> {
    let definition = definition?;
    definition.state(target(kind)?).filter(|state| definition.is_final(*state))
}
