//! Taking jobs from a queue.

use std::marker::PhantomData;
use std::time::Duration;

use quorate_api::outcome::Committed;
use quorate_api::problem::WasApplied;
use quorate_api::take::{self, TakeOutcome, Taken};
use quorate_api::token::Lease;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};
use tokio_util::sync::CancellationToken;

use super::{Draft, EventFields, ResponseFuture, Types, mismatch};
use crate::{Client, ClientError, Machine};

/// An instance that was taken from a queue, with the context type `C`.
#[derive(Clone, Debug, Serialize)]
pub struct Job<C = Map<String, Value>> {
    /// The instance id.
    pub id: String,
    /// The context after the take.
    pub context: C,
    /// The claim on the job. Pass it to [`Propose::lease`](super::Propose::lease) with every
    /// proposal about the job.
    pub lease: Lease,
    /// The milliseconds from the take until a `timeout` ends the lease, if one is running.
    pub lease_ms: Option<u64>,
    /// The transition that the take has caused.
    #[serde(flatten)]
    pub transition: Committed,
    #[serde(skip)]
    cancellation: CancellationToken,
}

impl<C: DeserializeOwned> Job<C> {
    pub(crate) fn new(taken: Taken, cancellation: CancellationToken) -> Result<Self, ClientError> {
        let Taken { id, lease, lease_ms, committed: transition, context, .. } = taken;
        let context = serde_json::from_value(Value::Object(context))
            .map_err(|error| mismatch(&error, WasApplied::Yes))?;
        Ok(Job { id, context, lease, lease_ms, transition, cancellation })
    }
}

impl<C> Job<C> {
    /// Whether the [`Worker`](crate::Worker) is done with the handler of this job. Always false for
    /// a job from [`Client::take`].
    ///
    /// A worker cancels a handler by dropping its future. Check this in work that the drop does not
    /// stop, such as a blocking task.
    pub fn is_cancelled(&self) -> bool {
        self.cancellation.is_cancelled()
    }

    /// Waits until the job [is cancelled](Self::is_cancelled).
    pub fn cancelled(&self) -> impl Future<Output = ()> + Send + use<C> {
        self.cancellation.clone().cancelled_owned()
    }
}

/// Job queues.
impl Client {
    /// Proposes an event to the first instances in a state that can take it, and returns them with
    /// a lease on each. The result is empty if there are none.
    ///
    /// A [`worker`](Self::worker) does this in a loop, and looks after the leases. If you cancel
    /// the request, it may have taken jobs, which return to the queue when their leases end.
    pub fn take<M: Machine>(
        &self,
        machine: M,
        state: impl Into<M::State>,
        event: impl Into<M::Event>,
    ) -> Take<M> {
        let mut draft = Draft::new(self, machine.name());
        let state = draft.encode("state", state.into());
        let EventFields { event, data } = draft.encode("event", event.into());
        let body = take::Take { state, event, data, ..take::Take::default() };
        Take { draft, body, wait: Duration::ZERO, types: PhantomData }
    }
}

/// A request for jobs; see [`Client::take`].
#[derive(Debug)]
#[must_use = "a request does nothing until it is awaited"]
pub struct Take<M> {
    draft: Draft,
    body: take::Take,
    wait: Duration,
    types: Types<M>,
}

impl<M> Take<M> {
    /// Sets the most jobs to take, from 1 (the default) to 100.
    pub fn max(mut self, max: u32) -> Self {
        self.body.max = Some(max);
        self
    }

    /// Selects the jobs that match an expression, e.g. `ctx.region == 'eu'`.
    pub fn filter(mut self, condition: impl Into<String>) -> Self {
        self.body.condition = Some(condition.into());
        self
    }

    /// Sets how long to wait for a job, in addition to the call timeout. Default: not at all.
    pub fn wait(mut self, wait: Duration) -> Self {
        self.wait = wait;
        self
    }

    write_options!();
}

impl<M: Machine> IntoFuture for Take<M> {
    type Output = Result<Vec<Job<M::Context>>, ClientError>;
    type IntoFuture = ResponseFuture<Vec<Job<M::Context>>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(take_jobs(self.draft, self.body, self.wait))
    }
}

async fn take_jobs<C: DeserializeOwned>(
    draft: Draft,
    body: take::Take,
    wait: Duration,
) -> Result<Vec<Job<C>>, ClientError> {
    draft.check()?;
    match draft.client.raw().take(&draft.machine, &body, wait, &draft.options).await? {
        TakeOutcome::Taken { instances } => {
            instances.into_iter().map(|taken| Job::new(taken, CancellationToken::new())).collect()
        }
        TakeOutcome::None { .. } => Ok(Vec::new()),
        TakeOutcome::Rejected(rejection) => Err(rejection.into()),
    }
}
