//! Waiting until an instance reaches a state.
//!
//! A wait reads the instance and the end of the feed from one view, and follows the feed from
//! there. So it also sees a state that the instance leaves, or is deleted in, a moment later.
//!
//! An incident ends a wait only while it exists, so an event about one makes the wait read the
//! instance again. Events do not name ancestors, so an instance that can have children is read again
//! after an incident of any instance.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use quorate_api::access::Role;
use quorate_api::feed::{EventFilter, Position, Start};
use quorate_api::history::{HistoryKind, HistoryRecord};
use quorate_api::instance::Instance;
use quorate_api::wait::{Arrival, WaitOutcome};
use quorate_machine::{FeedEvent, QueryError, View, is_within_path};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout_at};

use crate::error::{ApiError, Result};
use crate::service::feed::watch::parse_start;
use crate::service::request::context::{MAX_TIMEOUT, parse_duration};
use crate::service::{RequestContext, Service, incidents};
use crate::{feed, query};

const DEFAULT_WAIT: Duration = Duration::from_secs(30);
const MAX_STATES: usize = 64;
/// The maximum number of past events in one read.
const PAGE_LEN: usize = 256;
/// The least time between two reads that the incidents of other instances cause for one wait.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) struct WaitOptions {
    /// The states to wait for. Empty: any final state.
    pub(crate) states: Vec<String>,
    /// How long to wait, such as `30s`.
    pub(crate) wait: Option<String>,
    /// A [`Start`] in the past, from which changes count too.
    pub(crate) from: Option<String>,
    /// Whether to keep waiting although the instance or a descendant has an incident.
    pub(crate) ignore_incidents: bool,
}

/// What a request waits for.
struct Goal {
    machine: String,
    id: String,
    states: Vec<String>,
    ignore_incidents: bool,
}

/// The result of looking at the past and the present.
enum Progress {
    Done(WaitOutcome),
    Pending(Pending),
}

/// A wait that goes on.
struct Pending {
    /// Nothing up to here ends the wait.
    position: Position,
    /// Whether an incident of another instance can end it.
    follows_descendants: bool,
}

impl Service {
    pub(crate) async fn wait(
        &self,
        context: &RequestContext,
        machine: String,
        id: String,
        WaitOptions { states, wait, from, ignore_incidents }: WaitOptions,
    ) -> Result<WaitOutcome> {
        self.authorize_machine(context, Role::Reader, &machine)?;
        let wait = wait.map(|text| parse_duration("wait", &text)).transpose()?;
        let from = from.as_deref().map(parse_start).transpose()?;
        if states.len() > MAX_STATES {
            let detail = format!("cannot wait for more than {MAX_STATES} states");
            return Err(ApiError::invalid_argument(detail, "use a watch instead"));
        }
        let deadline = Instant::now() + wait.unwrap_or(DEFAULT_WAIT).min(MAX_TIMEOUT);
        let goal = Arc::new(Goal { machine, id, states, ignore_incidents });
        let interrupt = self.register_interrupt(context)?;
        let wait = async {
            // Subscribing before the read leaves no gap in which an incident could go unnoticed.
            let any_incident = self.feed.subscribe_to_incidents();
            match self.catch_up(context, &goal, from).await? {
                Progress::Done(outcome) => Ok(outcome),
                Progress::Pending(pending) => {
                    self.follow(context, &goal, pending, any_incident, deadline).await
                }
            }
        };
        let mut outcome = interrupt.guard(Box::pin(wait)).await??;
        if let WaitOutcome::Incident { incidents, .. } = &mut outcome {
            incidents::redact(context, incidents);
        }
        Ok(outcome)
    }

    /// Looks at the changes since `from`, and then at the instance.
    async fn catch_up(
        &self,
        context: &RequestContext,
        goal: &Arc<Goal>,
        mut from: Option<Start>,
    ) -> Result<Progress> {
        loop {
            let goal = Arc::clone(goal);
            let read = self.look_up(context, move |view| goal.examine(view, from));
            match read.await?.value {
                ControlFlow::Continue(position) => from = Some(Start::After(position)),
                ControlFlow::Break(progress) => return Ok(progress),
            }
        }
    }

    async fn follow(
        &self,
        context: &RequestContext,
        goal: &Arc<Goal>,
        Pending { position, mut follows_descendants }: Pending,
        mut any_incident: watch::Receiver<()>,
        deadline: Instant,
    ) -> Result<WaitOutcome> {
        let open = self.feed.open(context.client.clone(), goal.filter(), Some(position.into()));
        let Ok(reader) = timeout_at(deadline, open).await else {
            return Ok(WaitOutcome::TimedOut { position });
        };
        let mut reader = reader?;
        let mut recheck_at = Instant::now();
        while Instant::now() < deadline {
            let other_incident = async {
                sleep_until(recheck_at).await;
                any_incident.changed().await
            };
            let event = tokio::select! {
                event = reader.next() => Some(event?),
                Ok(()) = other_incident, if follows_descendants => None,
                () = sleep_until(deadline) => break,
            };
            if let Some(event) = event {
                // The deadline must not interrupt this, because `next` has moved the position.
                if let Some(outcome) =
                    goal.after_event(&query::local_view(&self.node).await?, &event)
                {
                    return Ok(outcome);
                }
                if !goal.needs_recheck(&event) {
                    continue;
                }
            }
            // A state that was reached before the incident counts first, so the read includes the
            // events that the reader has yet to return.
            reader.skip_filtered();
            let recheck = self.catch_up(context, goal, Some(reader.position().into()));
            let Ok(progress) = timeout_at(deadline, recheck).await else { break };
            match progress? {
                Progress::Done(outcome) => return Ok(outcome),
                Progress::Pending(pending) => follows_descendants = pending.follows_descendants,
            }
            recheck_at = Instant::now() + RECHECK_INTERVAL;
        }
        reader.skip_filtered();
        Ok(WaitOutcome::TimedOut { position: reader.position() })
    }
}

impl Goal {
    fn filter(&self) -> EventFilter {
        EventFilter {
            machine: Some(self.machine.clone()),
            id: Some(self.id.clone()),
            ..EventFilter::default()
        }
    }

    /// Examines one page of the events since `from`, and the instance if that is the last page.
    /// Otherwise, returns the position at which to continue.
    fn examine(
        &self,
        view: &View,
        from: Option<Start>,
    ) -> Result<ControlFlow<Progress, Position>, QueryError> {
        let filter = self.filter();
        for state in &self.states {
            let filter = EventFilter { state: Some(state.clone()), ..filter.clone() };
            view.check_filter(&filter, |_| true)?;
        }
        if from.is_some() {
            let after = feed::resolve(view, &filter, from)?;
            let page = view.feed_after(after.log, &filter, PAGE_LEN)?;
            if let Some(outcome) = page.events.iter().find_map(|it| self.after_event(view, it)) {
                return Ok(ControlFlow::Break(Progress::Done(outcome)));
            }
            if view.feed_end().is_some_and(|end| page.through.log < end.log) {
                return Ok(ControlFlow::Continue(page.through));
            }
        }
        self.examine_instance(view).map(ControlFlow::Break)
    }

    fn examine_instance(&self, view: &View) -> Result<Progress, QueryError> {
        let Instance {
            state, is_final, revision, version, context, invocations, incidents, ..
        } = view.instance(&self.machine, &self.id)?;
        let arrival = Arrival { state: state.clone(), is_final, revision, context };
        if let Some(outcome) = self.outcome(arrival) {
            return Ok(Progress::Done(outcome));
        }
        if !self.ignore_incidents && !incidents.is_empty() {
            return Ok(Progress::Done(WaitOutcome::Incident { state, incidents }));
        }
        // Children can be left over from an earlier version.
        let can_have_children = invocations.iter().any(|it| it.machine.is_some())
            || !view.definition(&self.machine, Some(version))?.reached_machines().is_empty();
        Ok(Progress::Pending(Pending {
            position: feed::resolve(view, &self.filter(), None)?,
            follows_descendants: can_have_children && !self.ignore_incidents,
        }))
    }

    /// Whether the instance may have an incident after this event, or a version that has children.
    fn needs_recheck(&self, event: &FeedEvent) -> bool {
        !self.ignore_incidents
            && matches!(
                event.record().kind,
                HistoryKind::Incident { .. } | HistoryKind::Migrated { .. }
            )
    }

    /// `view` must be at least as new as the event.
    fn after_event(&self, view: &View, event: &FeedEvent) -> Option<WaitOutcome> {
        let HistoryRecord { kind, revision, version, context, .. } = event.record();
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
        // If the whole machine is gone, the deletion of the instance follows.
        let is_final = view.definition(&self.machine, Some(version)).is_ok_and(|definition| {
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
