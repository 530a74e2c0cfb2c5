//! Waiting until instances reach a state. A request has one wait or many.
//!
//! A request first subscribes to its instances. Then each wait *catches up*: it looks at the changes
//! that the caller may have missed, and at the instance. From then on it is *live*, and catches up
//! again after each event of its instance that can end it. So it also sees a state that the instance
//! leaves, or is deleted in, a moment later.
//!
//! An incident of a child ends a wait too. Events do not name ancestors, so a wait for an instance
//! that can have children catches up after an incident of any instance.

mod goal;

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use quorate_api::access::Role;
use quorate_api::feed::{Position, Start};
use quorate_api::problem::ProblemCode;
use quorate_api::wait::{InstanceWait, MAX_WAITS, WaitOutcome};
use quorate_machine::{QueryError, Topic, View};
use tokio::time::{Instant, sleep_until};
use tracing::Span;

use self::goal::{Finding, Goal, Pending, Since};
use crate::error::{ApiError, Result};
use crate::net::connection::Reservation;
use crate::service::request::context::{MAX_TIMEOUT, parse_duration};
use crate::service::request::read::{ResponseSize, check_len};
use crate::service::{Consistency, Interrupt, RequestContext, Service, incidents};
use crate::signals::{Changes, Subscription};
use crate::telemetry::record_status;

const DEFAULT_WAIT: Duration = Duration::from_secs(30);
/// The least time between two reads that the incidents of other instances cause for one wait.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long waits may catch up before the live ones, and other requests, get their turn.
const CATCH_UP_SLICE: Duration = Duration::from_millis(10);
/// The estimated memory of a wait, without its names.
const WAIT_BYTES: usize = 768;

/// What a request has to tell its client.
pub(crate) enum WaitProgress {
    /// The wait with this index has left the request.
    Ended(u32, Result<WaitOutcome>),
    /// No change up to here ends one of the other waits.
    Position(Position),
    /// The last item. The position is that of the waits whose time is up, if there are any.
    Complete(Option<Position>),
}

struct Wait {
    index: u32,
    goal: Goal,
    span: Span,
}

struct LiveWait {
    wait: Wait,
    pending: Pending,
}

/// The open waits of one request.
pub(crate) struct WaitSet {
    service: Service,
    context: RequestContext,
    pub(crate) interrupt: Interrupt,
    deadline: Instant,
    /// Whether a wait continues catching up after the deadline. Only a wait that has the request to
    /// itself may, because the client cannot send the others again until the request ends.
    may_overrun: bool,
    /// The waits that have to catch up. They are served round-robin.
    behind: VecDeque<(Wait, Since)>,
    /// No list is empty.
    live: HashMap<Topic, Vec<LiveWait>>,
    instances: Subscription,
    /// The live waits have no event up to here that they have not looked at.
    shown: Option<Position>,
    any_incident: Subscription,
    has_begun: bool,
    recheck_at: Instant,
    has_sent_position: bool,
    unsent: Vec<WaitProgress>,
    _reservation: Reservation,
}

impl Service {
    /// Waits for one instance. `duration` is a text such as `30s`.
    pub(crate) async fn wait(
        &self,
        context: RequestContext,
        wait: InstanceWait,
        duration: Option<&str>,
    ) -> Result<WaitOutcome> {
        self.authorize_machine(&context, Role::Reader, &wait.machine)?;
        let mut waits = Box::new(self.open_waits(context, vec![Ok(wait)], duration)?);
        waits.may_overrun = true;
        loop {
            for progress in waits.next().await? {
                match progress {
                    WaitProgress::Ended(_, result) => return result,
                    WaitProgress::Position(_) => {}
                    WaitProgress::Complete(position) => {
                        let position = position.ok_or_else(ApiError::unexpected_reply)?;
                        return Ok(WaitOutcome::TimedOut { position });
                    }
                }
            }
        }
    }

    /// An error in `waits` is that of an item which the transport could not decode.
    pub(crate) fn open_waits(
        &self,
        context: RequestContext,
        waits: Vec<Result<InstanceWait>>,
        duration: Option<&str>,
    ) -> Result<WaitSet> {
        self.authorize(&context, Role::Reader)?;
        check_len("waits", waits.len(), MAX_WAITS)?;
        let duration = duration.map(|text| parse_duration("wait", text)).transpose()?;
        let states: usize = waits.iter().flatten().map(|wait| wait.states.len()).sum();
        let bytes = waits.len() * WAIT_BYTES + states * size_of::<String>() + context.body_bytes;
        let mut reservation = context.connection.reserve();
        if !reservation.grow(bytes) {
            return Err(ApiError::out_of_memory());
        }

        let mut behind = VecDeque::with_capacity(waits.len());
        let mut unsent = Vec::new();
        for (index, wait) in (0..).zip(waits) {
            let admitted = wait.and_then(|mut wait| {
                self.authorize_machine(&context, Role::Reader, &wait.machine)?;
                let span = context.call_span(wait.trace.take());
                let (goal, since) = Goal::parse(wait)?;
                Ok((Wait { index, goal, span }, since))
            });
            match admitted {
                Ok(wait) => behind.push_back(wait),
                Err(error) => unsent.push(WaitProgress::Ended(index, Err(error))),
            }
        }
        Ok(WaitSet {
            service: self.clone(),
            interrupt: self.register_interrupt(&context)?,
            context,
            deadline: Instant::now() + duration.unwrap_or(DEFAULT_WAIT).min(MAX_TIMEOUT),
            may_overrun: false,
            // Subscribing before the first read leaves no gap in which an event could go unnoticed.
            instances: self.signals.subscribe(behind.iter().map(|(wait, _)| wait.goal.topic())),
            any_incident: self.signals.subscribe([Topic::INCIDENTS]),
            behind,
            live: HashMap::new(),
            shown: None,
            has_begun: false,
            recheck_at: Instant::now(),
            has_sent_position: false,
            unsent,
            _reservation: reservation,
        })
    }
}

impl WaitSet {
    /// Waits until there is something to tell the client. An error ends all open waits.
    pub(crate) async fn next(&mut self) -> Result<Vec<WaitProgress>> {
        let interrupt = self.interrupt.clone();
        while self.unsent.is_empty() {
            interrupt.guard(Box::pin(self.step())).await??;
        }
        Ok(std::mem::take(&mut self.unsent))
    }

    async fn step(&mut self) -> Result<()> {
        if !self.live.is_empty() {
            self.follow().await;
        }
        if !self.behind.is_empty() {
            self.catch_up().await?;
        }
        if !self.behind.is_empty() {
            return Ok(());
        }
        if self.live.is_empty() || Instant::now() >= self.deadline {
            self.unsent.push(WaitProgress::Complete(self.position()));
        } else if !std::mem::replace(&mut self.has_sent_position, true) {
            // Without it, a client that loses the connection could miss a change.
            self.unsent.extend(self.position().map(WaitProgress::Position));
        }
        Ok(())
    }

    /// Gives the waits that are behind one slice of time.
    async fn catch_up(&mut self) -> Result<()> {
        // The first slice always searches, so that even the shortest request makes progress.
        let may_search =
            !std::mem::replace(&mut self.has_begun, true) || self.has_time_to_catch_up();
        let mut behind = std::mem::take(&mut self.behind);
        let examine = move |view: &View| Ok((examine_some(view, &mut behind, may_search), behind));
        let (findings, behind) = self.service.look_up(&self.context, examine).await?.value;
        self.behind = behind;
        // This node now has all that the caller can know of, so later reads need not ask the leader.
        self.context.consistency = Consistency::Stale;

        for (wait, finding) in findings {
            match finding {
                Ok(Finding::Pending(pending)) => {
                    let waits = self.live.entry(wait.goal.topic()).or_default();
                    waits.push(LiveWait { wait, pending });
                }
                Ok(Finding::Behind(position)) if self.has_time_to_catch_up() => {
                    self.behind.push_back((wait, Since::Start(Start::After(position))));
                }
                Ok(Finding::Behind(position)) => {
                    self.end(&wait, Ok(WaitOutcome::TimedOut { position }))
                }
                Ok(Finding::Ended(outcome)) => self.end(&wait, Ok(outcome)),
                Ok(Finding::Impossible(error)) => self.end(&wait, Err(error)),
                Err(QueryError::Gone) => self.end(&wait, Err(changes_are_gone())),
                Err(error) => self.end(&wait, Err(error.into())),
            }
        }
        Ok(())
    }

    fn has_time_to_catch_up(&self) -> bool {
        self.may_overrun || Instant::now() < self.deadline
    }

    /// Waits for news for the live waits, unless others have to catch up.
    async fn follow(&mut self) {
        // After the deadline, no wait may fall behind any more, or the request might never end.
        if Instant::now() >= self.deadline {
            return;
        }
        let other_incident = async {
            sleep_until(self.recheck_at).await;
            self.any_incident.changed().await
        };
        let has_incident = tokio::select! {
            biased;
            _ = other_incident => true,
            changes = self.instances.changed() => return self.note(changes),
            () = std::future::ready(()), if !self.behind.is_empty() => false,
            () = sleep_until(self.deadline) => false,
        };
        let changes = self.instances.take();
        self.note(changes);
        if has_incident {
            self.recheck_at = Instant::now() + RECHECK_INTERVAL;
            self.live.retain(|_, waits| {
                let affected = waits.extract_if(.., |live| live.pending.follows_descendants);
                self.behind.extend(affected.map(|live| live.into_behind(self.shown)));
                !waits.is_empty()
            });
        }
    }

    /// Makes the live waits catch up whose instances have changed.
    fn note(&mut self, Changes { topics, after, through }: Changes) {
        let changed = topics.iter().filter_map(|topic| self.live.remove(topic)).flatten();
        self.behind.extend(changed.map(|live| live.into_behind(after)));
        self.shown = through;
    }

    fn end(&mut self, wait: &Wait, mut result: Result<WaitOutcome>) {
        if let Ok(WaitOutcome::Incident { incidents, .. }) = &mut result {
            incidents::redact(&self.context, incidents);
        }
        record_status(
            &wait.span,
            result.as_ref().map_or_else(|it| it.0.status_codes().status, |_| 200),
        );
        self.unsent.push(WaitProgress::Ended(wait.index, result));
    }

    /// The newest position that all live waits have reached.
    fn position(&self) -> Option<Position> {
        let positions = self.live.values().flatten().map(|live| live.reached(self.shown));
        positions.min_by_key(|position| position.log)
    }
}

impl LiveWait {
    fn reached(&self, shown: Option<Position>) -> Position {
        let caught_up = self.pending.position;
        shown.filter(|shown| shown.log > caught_up.log).unwrap_or(caught_up)
    }

    fn into_behind(self, shown: Option<Position>) -> (Wait, Since) {
        let since = Since::Start(Start::After(self.reached(shown)));
        (self.wait, since)
    }
}

/// Examines the first waits, and at least one, until the slice is over or their outcomes are large.
fn examine_some(
    view: &View,
    behind: &mut VecDeque<(Wait, Since)>,
    may_search: bool,
) -> Vec<(Wait, Result<Finding, QueryError>)> {
    let until = Instant::now() + CATCH_UP_SLICE;
    let mut size = ResponseSize::default();
    let mut findings = Vec::new();
    while let Some((wait, since)) = behind.pop_front() {
        let finding = wait.goal.examine(view, since, may_search.then_some(until));
        if let Ok(Finding::Ended(outcome)) = &finding {
            size.add(outcome);
        }
        findings.push((wait, finding));
        if size.is_full() || Instant::now() >= until {
            break;
        }
    }
    findings
}

fn changes_are_gone() -> ApiError {
    ApiError::new(
        ProblemCode::Compacted,
        "neither the history nor the feed still has all changes since the start of the wait",
        "read the instance; to repeat calls this late, keep instances and their histories for longer",
    )
}
