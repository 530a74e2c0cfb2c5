//! `take`: gives a worker the first instances in the queue of a state, and optionally waits for one.
//!
//! A call starts with a proposal, which usually settles it. If apply cannot decide, the call scans
//! the queue and proposes the candidates that it finds. If there are none, it waits; see
//! [`waiters`](super::waiters).
//!
//! So one call may propose several times. Each attempt has its own request id, derived from that of
//! the call, and starts only when the previous one is known to have taken nothing. A retried call
//! replays the same attempts, and finds the instances that it may already have taken.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate::RequestId;
use quorate_api::access::Role;
use quorate_api::problem::{ProblemCode, WasApplied};
use quorate_api::take::{Take, TakeOutcome, Taken};
use quorate_machine::{
    Command, Hash, LogPosition, MAX_TAKE, Registry, Reply, Scan, TakeCommand, TakenInstance, View,
};
use serde_json::Value;
use tokio::time::{Instant, sleep, timeout_at};

use super::context::{MAX_TIMEOUT, parse_duration};
use super::waiters::{Empty, Place, Wake};
use super::{Interrupt, RequestContext, Service};
use crate::error::{ApiError, Result};
use crate::query;

/// The work of the first step of a scan, which is usually the only one, and of each later step.
const FIRST_STEP_COST: usize = 5_000;
const STEP_COST: usize = 100_000;
/// How long a scan pauses while expired timeouts are being fired.
const TIMEOUTS_PAUSE: Duration = Duration::from_millis(20);
/// How long it pauses while a `sequence` is being built.
const BUILD_PAUSE: Duration = Duration::from_millis(100);
/// The largest `after`. It leaves room to count up: a repeated attempt would get its cached reply
/// forever.
const MAX_AFTER: u64 = 1 << 53;

pub(crate) struct TakeOptions {
    /// How long to wait for an instance, such as `30s`.
    pub(crate) wait: Option<String>,
    /// The number of attempts that earlier calls with the same request id have made.
    pub(crate) after: Option<u64>,
}

/// One call of `take`.
struct Call<'a> {
    service: &'a Service,
    context: &'a RequestContext,
    command: Arc<TakeCommand>,
    actor: Option<String>,
    /// Until when the call waits for an instance.
    deadline: Instant,
    /// When the search that is under way must have ended.
    search_deadline: Option<Instant>,
    /// A scan that has nominated candidates. It goes on if other workers get them.
    scan: Option<(Pinned, Scan)>,
    interrupt: Option<Interrupt>,
    place: Option<Place<'a>>,
}

/// The state that a scan searches.
#[derive(Clone)]
struct Pinned {
    view: Arc<View>,
    now_ms: u64,
    /// Whether timeouts have yet to fire that had expired when the search began.
    has_due_timeouts: bool,
}

/// What a call does next.
enum Next {
    /// With these candidates, if any.
    Propose(Option<Vec<String>>),
    Search,
    Wait(Empty),
}

impl Service {
    pub(crate) async fn take(
        &self,
        context: &RequestContext,
        machine: String,
        request: Take,
        TakeOptions { wait, after }: TakeOptions,
    ) -> Result<TakeOutcome> {
        self.authorize_machine(context, Role::Proposer, &machine)?;
        let wait = wait.map(|text| parse_duration("wait", &text)).transpose()?;
        if after.is_some_and(|after| after > MAX_AFTER) {
            let hint = "pass the `after` of the previous response";
            return Err(ApiError::invalid_argument(format!("after exceeds {MAX_AFTER}"), hint));
        }
        let Take { state, event, condition, data, max } = request;
        let max = max.unwrap_or(1);
        if !(1..=MAX_TAKE).contains(&max) {
            let hint = format!("use a number from 1 to {MAX_TAKE}");
            return Err(ApiError::invalid_argument(format!("invalid value {max} for max"), hint));
        }
        let options = context.write_options()?;
        let nonce = match options.request_id {
            Some(_) => getrandom::u64().map_err(ApiError::internal)?,
            None => 0,
        };
        let (data, roles) =
            (data.map(|data| Value::Object(data).to_string()), context.roles_for(&machine));
        let command = TakeCommand::new(machine, state, event);
        let command = TakeCommand { condition, data, roles, max, nonce, ..command };
        let mut call = Call {
            service: self,
            context,
            command: Arc::new(command),
            actor: options.actor.clone(),
            deadline: Instant::now() + wait.unwrap_or_default().min(MAX_TIMEOUT),
            search_deadline: None,
            scan: None,
            interrupt: None,
            place: None,
        };
        // A call that continues a wait, and is not a retry, has no earlier attempt to look up.
        let continues = wait.is_some()
            && after.is_some()
            && context.write.age == Some(Duration::ZERO)
            && Command::Take(TakeCommand::clone(&call.command)).check().is_ok();
        let mut next = if continues { Next::Search } else { Next::Propose(None) };
        let mut attempt = after.unwrap_or(0);
        loop {
            let candidates = match next {
                Next::Propose(candidates) => candidates,
                Next::Search => {
                    next = Box::pin(call.search()).await?;
                    continue;
                }
                Next::Wait(empty) => {
                    next = match Box::pin(call.wait(empty)).await? {
                        Some(Wake::Offer) => Next::Propose(None),
                        Some(Wake::Search) => Next::Search,
                        None => return Ok(TakeOutcome::None { after: attempt }),
                    };
                    continue;
                }
            };
            // A proposal is never interrupted, so that the worker learns what it has taken.
            let mut options = options.clone();
            options.request_id = options.request_id.map(|id| attempt_id(id, attempt));
            let command = TakeCommand { candidates, ..TakeCommand::clone(&call.command) };
            let result = self.execute(options, Command::Take(command)).await?;
            attempt += 1;
            next = match result.map(|proposed| proposed.reply) {
                Ok(Reply::Taken(taken)) => return call.finish(taken.instances).await,
                // The reply was cached for an earlier call, which may have made more attempts.
                Ok(Reply::NoMatch { nonce: other, .. } | Reply::Undecided { nonce: other, .. })
                    if other != nonce =>
                {
                    // Replaying many attempts can take a while, and must not outlive a revocation.
                    if let Some(caller) = &context.caller {
                        self.auth.recheck(caller).await?;
                    }
                    call.scan = None;
                    Next::Propose(None)
                }
                Ok(Reply::NoMatch { .. }) if Instant::now() >= call.deadline => {
                    return Ok(TakeOutcome::None { after: attempt });
                }
                Ok(Reply::NoMatch { .. } | Reply::Undecided { .. }) => Next::Search,
                Ok(_) => return Err(ApiError::unexpected_reply()),
                Err(rejection) => return Ok(TakeOutcome::Rejected(rejection)),
            };
        }
    }
}

impl Call<'_> {
    /// Registers the call as a long-running request, and as a waiter if it may still wait.
    fn register(&mut self) -> Result<Interrupt> {
        let interrupt = match self.interrupt.clone() {
            Some(interrupt) => interrupt,
            None => self.interrupt.insert(self.service.register_interrupt(self.context)?).clone(),
        };
        if self.place.is_none() && Instant::now() < self.deadline {
            self.place = Some(self.service.waiters.join(&self.command, self.actor.clone()));
        }
        Ok(interrupt)
    }

    /// Returns `None` at the deadline.
    async fn wait(&mut self, empty: Empty) -> Result<Option<Wake>> {
        self.search_deadline = None;
        let interrupt = self.register()?;
        let Some(place) = self.place.as_ref().filter(|_| Instant::now() < self.deadline) else {
            return Ok(None);
        };
        Ok(interrupt.guard(timeout_at(self.deadline, place.park(empty))).await?.ok())
    }

    /// Scans the queue until it has candidates, or knows that there are none.
    async fn search(&mut self) -> Result<Next> {
        #[cfg(test)]
        self.service.waiters.searches.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
        let interrupt = self.register()?;
        let timeout = self.context.timeout.unwrap_or(self.service.timeouts.proposal);
        let deadline = *self.search_deadline.get_or_insert(Instant::now() + timeout);
        let deadline = deadline.max(self.deadline);
        interrupt.guard(timeout_at(deadline, self.scan_queue())).await?.unwrap_or_else(|_| {
            Err(ApiError::new(
                ProblemCode::TimedOut,
                "the search for an instance ran out of time; nothing was taken",
                "raise the timeout, or add the field that `where` compares to the machine's `indexes`; \
                 after a change to `sequence`, wait until it is built",
            ))
        })
    }

    async fn scan_queue(&mut self) -> Result<Next> {
        if let Some((pinned, scan)) = self.scan.take().filter(|(_, scan)| !scan.is_complete)
            && let Some(scan) = self.advance(&pinned, scan).await?
            && !scan.candidates.is_empty()
        {
            return Ok(self.nominate(pinned, scan));
        }
        // Only a pass that has nominated nothing proves that there is nothing.
        let mut began_ms = None;
        loop {
            let pinned = self.pin(began_ms).await?;
            began_ms.get_or_insert(pinned.now_ms);
            if pinned.view.is_held(&self.command) {
                drop(pinned);
                sleep(BUILD_PAUSE).await;
                continue;
            }
            let Some(scan) = self.advance(&pinned, Scan::default()).await? else {
                return Ok(Next::Propose(None));
            };
            if !scan.candidates.is_empty() {
                return Ok(self.nominate(pinned, scan));
            }
            if !pinned.has_due_timeouts {
                let Pinned { view, .. } = pinned;
                return Ok(Next::Wait(Empty {
                    position: view.feed_end().map_or(LogPosition::default(), |end| end.log),
                    depends_on_time: view.depends_on_time(&self.command),
                    cost: scan.cost,
                }));
            }
            sleep(TIMEOUTS_PAUSE).await;
        }
    }

    fn nominate(&mut self, pinned: Pinned, mut scan: Scan) -> Next {
        let candidates = std::mem::take(&mut scan.candidates);
        self.scan = Some((pinned, scan));
        Next::Propose(Some(candidates))
    }

    /// Reads the state linearizably. `began_ms` is the time of the search's first read.
    async fn pin(&self, began_ms: Option<u64>) -> Result<Pinned> {
        // Without a permit, many waiters that start together would overload the node's reads.
        let _permit = self.service.polls.acquire(self.context.client.clone()).await;
        let pin = move |registry: &Registry, now_ms| Pinned {
            view: Arc::new(registry.view()),
            now_ms,
            has_due_timeouts: registry.has_due_timeouts(began_ms.unwrap_or(now_ms)),
        };
        Ok(self.service.node.read_with_time(pin).await?)
    }

    /// Scans until the queue ends, or a step adds nothing to the candidates that there are. Returns
    /// `None` if the command would be rejected.
    async fn advance(&self, pinned: &Pinned, mut scan: Scan) -> Result<Option<Scan>> {
        let service = self.service;
        let (mut permits, mut budget) = (&service.polls, FIRST_STEP_COST);
        loop {
            let permit = permits.acquire(self.context.client.clone()).await;
            let (found, Pinned { view, now_ms, .. }) = (scan.candidates.len(), pinned.clone());
            let (command, actor) = (Arc::clone(&self.command), self.actor.clone());
            let step = move || {
                let is_valid =
                    view.scan_queue(&command, actor.as_deref(), now_ms, &mut scan, budget)?;
                Ok(is_valid.then_some(scan))
            };
            let Some(stepped) = query::run(permit, step).await? else {
                return Ok(None);
            };
            scan = stepped;
            let len = scan.candidates.len();
            if scan.is_complete || len >= self.command.max as usize || (len > 0 && len == found) {
                return Ok(Some(scan));
            }
            (permits, budget) = (&service.scans, STEP_COST);
        }
    }

    /// Builds the response. Contexts that were too large for the reply are read from the history,
    /// because the instances may have changed since, above all if this call is a retry.
    async fn finish(self, taken: Vec<TakenInstance>) -> Result<TakeOutcome> {
        let Call { service, context, command, place, .. } = self;
        if let Some(place) = place {
            place.leave(&taken.iter().map(|taken| taken.id.as_str()).collect::<Vec<_>>());
        }
        let complete = async {
            let (mut instances, mut missing) = (Vec::with_capacity(taken.len()), Vec::new());
            for TakenInstance { id, lease, lease_ms, committed, context } in taken {
                missing.extend(context.is_none().then_some(instances.len()));
                let context = context.map(|text| serde_json::from_str(&text)).transpose();
                let context = context.map_err(ApiError::internal)?.unwrap_or_default();
                instances.push(Taken { id, lease, lease_ms, committed, context });
            }
            if missing.is_empty() {
                return Ok(instances);
            }
            let view = service.node.read(Registry::view).await?;
            let permit = service.lookups.acquire(context.client.clone()).await;
            let read = move || {
                for position in missing.into_iter().rev() {
                    let taken = &mut instances[position];
                    match view.context_after(&command.machine, &taken.id, &taken.committed)? {
                        Some(context) => taken.context = context,
                        None => drop(instances.remove(position)),
                    }
                }
                Ok(instances)
            };
            query::run(permit, read).await
        };
        let instances = complete.await.map_err(|error| error.with_applied(WasApplied::Yes))?;
        Ok(TakeOutcome::Taken { instances })
    }
}

/// Derives the request id of an attempt. Reusing the id would return the cached "no instance"
/// reply.
fn attempt_id(call_id: RequestId, attempt: u64) -> RequestId {
    if attempt == 0 {
        return call_id;
    }
    let attempt = attempt.to_le_bytes();
    let hash = match call_id {
        RequestId::Key(key) => Hash::of(&[&attempt, &key]),
        RequestId::Session { session, sequence, .. } => {
            Hash::of(&[&attempt, &session.to_le_bytes(), &sequence.to_le_bytes()])
        }
    };
    RequestId::Key(Bytes::copy_from_slice(&hash.0))
}

#[cfg(test)]
mod tests {
    use quorate::RequestId;

    /// A retry may reach a node that runs a newer version. With different ids, one call could take
    /// two instances.
    #[test]
    fn attempt_ids_are_stable() {
        let second = |call_id| match super::attempt_id(call_id, 1) {
            RequestId::Key(key) => hex::encode(key),
            RequestId::Session { .. } => panic!("a later attempt has a key"),
        };
        assert_eq!(
            second(RequestId::Key("k".into())),
            "95d6b7920c5acf9a9b3032984a47488c4bc3d33cb4e9ce353a7a6a50ffd7ab06"
        );
        let session = RequestId::Session { session: 7, sequence: 3, acknowledged: 2 };
        assert_eq!(
            second(session),
            "7b93acdbe7a5d2c53b708c8bebc32c06e15488d638cfcbb277c88decdba2a198"
        );
    }
}
