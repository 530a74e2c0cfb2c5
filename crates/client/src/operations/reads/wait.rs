//! Waiting until an instance reaches a state.

use std::marker::PhantomData;
use std::time::{Duration, Instant};

use quorate_api::feed::Start;
use quorate_api::wait::{Arrival, WaitOutcome};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::http::Operation;
use crate::operations::draft::{Draft, ResponseFuture, Types};
use crate::{Client, ClientError, Machine};

/// The longest request. Short ones stay within the request timeout and notice a dead node quickly.
const MAX_REQUEST_WAIT: Duration = Duration::from_millis(800);
/// The shortest wait that a node accepts.
const MIN_REQUEST_WAIT: Duration = Duration::from_millis(1);

/// Waiting.
impl Client {
    /// Waits until an instance reaches a state, by default any final state, and returns its context
    /// at that time. A state that it only passes through counts too, even during a failover.
    ///
    /// The wait also ends if the instance or one of its descendants has an incident, unless you call
    /// [`ignore_incidents`](Wait::ignore_incidents).
    ///
    /// # Errors
    ///
    /// - Refused with `machine_not_found`, `instance_not_found`, `invalid_argument` if a state is
    ///   unknown, or `compacted` if the changes since [`from`](Wait::from) are no longer retained.
    /// - [`ClientError::TypeMismatch`] if the instance does not fit the types of `M`.
    /// - The [common errors](Client#errors). Running out of time is an outcome, not an error.
    ///
    /// # Examples
    ///
    /// ```
    #[doc = connect!()]
    /// use std::time::Duration;
    ///
    /// use quorate_client::WaitOutcome;
    ///
    /// # client.propose("lifecycle", "7", "start").or_create(()).await?;
    /// let wait = client.wait("lifecycle", "7").state("Running").max_wait(Duration::from_secs(60));
    /// match wait.await? {
    ///     WaitOutcome::Reached(instance) => println!("it runs with {:?}", instance.context),
    ///     other => panic!("it has not started: {other:?}"),
    /// }
    /// # Ok(()) }
    /// ```
    pub fn wait<M: Machine>(&self, machine: M, id: &str) -> Wait<M::State, M::Context> {
        Wait {
            draft: Draft::new(self, machine.name()),
            id: id.to_owned(),
            states: Vec::new(),
            max_wait: Duration::MAX,
            from: None,
            ignore_incidents: false,
            types: PhantomData,
        }
    }
}

/// A wait for an instance with the state type `S` and the context type `C`; [`Client::wait`] has
/// its errors.
#[derive(Debug)]
#[must_use = "a request does nothing until it is awaited"]
pub struct Wait<S, C> {
    draft: Draft,
    id: String,
    states: Vec<String>,
    max_wait: Duration,
    from: Option<Start>,
    ignore_incidents: bool,
    types: Types<(S, C)>,
}

impl<S: Serialize, C> Wait<S, C> {
    /// Adds a state that ends the wait, with its descendants.
    pub fn state(mut self, state: impl Into<S>) -> Self {
        self.states.push(self.draft.encode("state", state.into()));
        self
    }

    /// Sets how long to wait. Default: without limit.
    pub fn max_wait(self, max_wait: Duration) -> Self {
        Wait { max_wait, ..self }
    }

    /// Keeps waiting while there are incidents, which an operator may yet repair.
    pub fn ignore_incidents(self) -> Self {
        Wait { ignore_incidents: true, ..self }
    }

    /// Also counts the changes since a point in the past, such as the position of a count.
    pub fn from(self, from: impl Into<Start>) -> Self {
        Wait { from: Some(from.into()), ..self }
    }
}

impl<S, C> IntoFuture for Wait<S, C>
where
    S: DeserializeOwned + Send + 'static,
    C: DeserializeOwned + Send + 'static,
{
    type Output = Result<WaitOutcome<S, Arrival<S, C>>, ClientError>;
    type IntoFuture = ResponseFuture<WaitOutcome<S, Arrival<S, C>>>;

    fn into_future(self) -> Self::IntoFuture {
        let Wait { draft, id, states, max_wait, mut from, ignore_incidents, .. } = self;
        let base = Operation::get(&["v1", "machines", &draft.machine, "instances", &id, "wait"])
            .query("state", (!states.is_empty()).then(|| states.join(",")))
            .query("ignore_incidents", ignore_incidents.then_some(true));
        Box::pin(async move {
            draft.check()?;
            let started = Instant::now();
            // The first request only fetches a position: until then, a retry could miss a change.
            let mut wait = MIN_REQUEST_WAIT;
            loop {
                let request = base.clone().long_poll(wait).query("from", from);
                let outcome = draft.client.call_typed::<_, WaitOutcome>(&request).await?;
                let WaitOutcome::TimedOut { position } = outcome else { return Ok(outcome) };
                let left = max_wait.saturating_sub(started.elapsed());
                if left.is_zero() {
                    return Ok(outcome);
                }
                from = Some(position.into());
                wait = left.clamp(MIN_REQUEST_WAIT, MAX_REQUEST_WAIT);
            }
        })
    }
}
