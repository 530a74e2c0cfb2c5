//! Waiting until an instance reaches a state.
//!
//! A wait reads the instance and the end of the feed from one view, and follows the feed from
//! there. So it also sees a state that the instance leaves, or is deleted in, a moment later.

use std::sync::Arc;
use std::time::Duration;

use quorate_api::access::Role;
use quorate_api::feed::{EventFilter, Position, Start};
use quorate_api::history::{HistoryKind, HistoryRecord};
use quorate_api::instance::Instance;
use quorate_api::wait::{Arrival, WaitOutcome};
use quorate_machine::{FeedEvent, QueryError, View, is_within_path};
use tokio::time::{Instant, timeout_at};

use crate::error::{ApiError, Result};
use crate::service::feed::watch::parse_start;
use crate::service::request::context::{MAX_TIMEOUT, parse_duration};
use crate::service::{RequestContext, Service};
use crate::{feed, query};

const DEFAULT_WAIT: Duration = Duration::from_secs(30);
const MAX_STATES: usize = 64;
/// The maximum number of past events in one read.
const PAGE_LEN: usize = 256;

pub(crate) struct WaitOptions {
    /// The states to wait for. Empty: any final state.
    pub(crate) states: Vec<String>,
    /// How long to wait, such as `30s`.
    pub(crate) wait: Option<String>,
    /// A [`Start`] in the past, from which changes count too.
    pub(crate) from: Option<String>,
}

/// What a request waits for.
struct Goal {
    machine: String,
    id: String,
    states: Vec<String>,
}

/// The result of looking at the past and the present.
enum Progress {
    Done(WaitOutcome),
    /// Nothing up to this position ends the wait.
    Pending(Position),
}

impl Service {
    pub(crate) async fn wait(
        &self,
        context: &RequestContext,
        machine: String,
        id: String,
        WaitOptions { states, wait, from }: WaitOptions,
    ) -> Result<WaitOutcome> {
        self.authorize_machine(context, Role::Reader, &machine)?;
        let wait = wait.map(|text| parse_duration("wait", &text)).transpose()?;
        let from = from.as_deref().map(parse_start).transpose()?;
        if states.len() > MAX_STATES {
            let detail = format!("cannot wait for more than {MAX_STATES} states");
            return Err(ApiError::invalid_argument(detail, "use a watch instead"));
        }
        let deadline = Instant::now() + wait.unwrap_or(DEFAULT_WAIT).min(MAX_TIMEOUT);
        let goal = Arc::new(Goal { machine, id, states });
        let interrupt = self.register_interrupt(context)?;
        let wait = async {
            match self.catch_up(context, &goal, from).await? {
                Progress::Done(outcome) => Ok(outcome),
                Progress::Pending(position) => {
                    self.follow(context, &goal, position, deadline).await
                }
            }
        };
        interrupt.guard(Box::pin(wait)).await?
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
                (Progress::Pending(position), true) => from = Some(Start::After(position)),
                (progress, _) => return Ok(progress),
            }
        }
    }

    async fn follow(
        &self,
        context: &RequestContext,
        goal: &Goal,
        position: Position,
        deadline: Instant,
    ) -> Result<WaitOutcome> {
        let open = self.feed.open(context.client.clone(), goal.filter(), Some(position.into()));
        let Ok(reader) = timeout_at(deadline, open).await else {
            return Ok(WaitOutcome::TimedOut { position });
        };
        let mut reader = reader?;
        // The deadline must not interrupt anything after `next`, which has moved the position.
        while Instant::now() < deadline
            && let Ok(event) = timeout_at(deadline, reader.next()).await
        {
            if let Some(outcome) = goal.after_event(&query::local_view(&self.node).await?, &event?)
            {
                return Ok(outcome);
            }
        }
        reader.skip_filtered();
        Ok(WaitOutcome::TimedOut { position: reader.position() })
    }
}

impl Goal {
    fn filter(&self) -> EventFilter {
        EventFilter { machine: Some(self.machine.clone()), id: Some(self.id.clone()), state: None }
    }

    /// Examines one page of the events since `from`, and the instance if that is the last page.
    /// Also returns whether more pages follow.
    fn examine(&self, view: &View, from: Option<Start>) -> Result<(Progress, bool), QueryError> {
        let filter = self.filter();
        for state in &self.states {
            let filter = EventFilter { state: Some(state.clone()), ..filter.clone() };
            view.check_filter(&filter, |_| true)?;
        }
        if from.is_some() {
            let after = feed::resolve(view, &filter, from)?;
            let page = view.feed_after(after.log, &filter, PAGE_LEN)?;
            if let Some(outcome) = page.events.iter().find_map(|it| self.after_event(view, it)) {
                return Ok((Progress::Done(outcome), false));
            }
            if view.feed_end().is_some_and(|end| page.through.log < end.log) {
                return Ok((Progress::Pending(page.through), true));
            }
        }
        let Instance { state, is_final, revision, context, .. } =
            view.instance(&self.machine, &self.id)?;
        let progress = match self.outcome(Arrival { state, is_final, revision, context }) {
            Some(outcome) => Progress::Done(outcome),
            None => Progress::Pending(feed::resolve(view, &filter, None)?),
        };
        Ok((progress, false))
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
            HistoryKind::Defined | HistoryKind::Rejected { .. } | HistoryKind::Other => {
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
