//! Taking jobs from a queue, as a series of long polls.

use std::marker::PhantomData;
use std::time::{Duration, Instant};

use quorate_api::outcome::Committed;
use quorate_api::problem::WasApplied;
use quorate_api::take::{self, TakeOutcome, Taken};
use quorate_api::token::Lease;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};
use tokio_util::sync::CancellationToken;

use super::draft::{Draft, EventFields, ResponseFuture, Types};
use crate::client::decode;
use crate::http::Operation;
use crate::{Client, ClientError, Machine};

/// The first and the longest poll of `take`. Each poll is twice as long as the one before: a busy
/// worker notices a paused node quickly, and an idle one costs the cluster next to nothing.
const FIRST_POLL: Duration = Duration::from_millis(800);
const MAX_POLL: Duration = Duration::from_secs(20);

/// An instance that was taken from a queue, with the context type `C`.
#[derive(Clone, Debug, Serialize)]
pub struct Job<C = Map<String, Value>> {
    /// The instance id.
    pub id: String,
    /// The context after the take.
    pub context: C,
    /// The claim on the job. Pass it to [`Propose::lease`](crate::request::Propose::lease) with
    /// every proposal about the job.
    pub lease: Lease,
    /// The milliseconds from the take until a `timeout` ends the lease, if one is running.
    #[serde(skip_serializing_if = "Option::is_none")]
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
            .map_err(|error| ClientError::mismatch(&error, WasApplied::Yes))?;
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
    ///
    /// # Errors
    ///
    /// Rejected if the machine, the state or the event does not exist, or the filter is invalid.
    /// Refused with `invalid_argument` if [`max`](Take::max) is out of range.
    /// [`ClientError::TypeMismatch`] if the context of a job, which was taken, does not fit `M`.
    /// See also the [common errors](Client#errors).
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

/// A request for jobs; [`Client::take`] has its errors.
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
    let started = Instant::now();
    let mut poller = Poller::new(&draft, &body)?;
    let mut unknown = false;
    loop {
        let left = wait.saturating_sub(started.elapsed());
        match poller.poll(&draft.client, left, &mut unknown).await? {
            TakeOutcome::Taken { instances } => {
                let job = |taken| Job::new(taken, CancellationToken::new());
                return instances.into_iter().map(job).collect();
            }
            TakeOutcome::None { .. } if left.is_zero() => return Ok(Vec::new()),
            TakeOutcome::None { .. } => {}
            TakeOutcome::Rejected(rejection) => return Err(rejection.into()),
        }
    }
}

/// The polls of one `take`, which share a request id.
pub(crate) struct Poller {
    base: Operation,
    after: Option<u64>,
    longest: Duration,
    /// When the current poll was first sent, if it has had no outcome yet.
    sent: Option<Instant>,
    /// Whether an attempt may have taken instances without a response.
    pub(crate) is_in_doubt: bool,
}

impl Poller {
    pub(crate) fn new(draft: &Draft, take: &take::Take) -> Result<Poller, ClientError> {
        let operation = Operation::post(&["v1", "machines", &draft.machine, "take"]);
        let base = draft.prepare(operation.json(take)?)?;
        Ok(Poller { base, after: None, longest: FIRST_POLL, sent: None, is_in_doubt: false })
    }

    /// Whether the last poll has failed or was cancelled. The next one then repeats it.
    pub(crate) fn is_open(&self) -> bool {
        self.sent.is_some()
    }

    /// Waits for at most `wait`. `unknown` carries the commit status from poll to poll.
    pub(crate) async fn poll(
        &mut self,
        client: &Client,
        wait: Duration,
        unknown: &mut bool,
    ) -> Result<TakeOutcome, ClientError> {
        let wait = wait.min(std::mem::replace(&mut self.longest, FIRST_POLL));
        let text = (!wait.is_zero()).then(|| format!("{}ms", wait.as_millis().max(1)));
        let since = self.sent.map_or(Duration::ZERO, |sent| sent.elapsed());
        let poll = self.base.clone().query("wait", text).query("after", self.after);
        let poll = Operation { wait, age: poll.age.map(|age| age + since), ..poll };
        self.sent.get_or_insert_with(Instant::now);
        let mut attempts = client.begin_call();
        attempts.unknown = *unknown;
        attempts.extend_deadline(wait);
        let response = client.send_with_retry(&poll, &mut attempts).await;
        let outcome = response.and_then(|response| decode(&poll, &response));
        *unknown = attempts.unknown;
        self.is_in_doubt |=
            *unknown || outcome.as_ref().is_err_and(|error| error.applied() != WasApplied::No);
        if let Ok(TakeOutcome::None { after }) = outcome {
            (self.after, self.sent, self.longest) =
                (Some(after), None, (wait * 2).clamp(FIRST_POLL, MAX_POLL));
            self.base.age = self.base.age.and(Some(Duration::ZERO));
        }
        outcome
    }
}
