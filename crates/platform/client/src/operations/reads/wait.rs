//! Waiting until an instance reaches a state.

use std::marker::PhantomData;
use std::time::Duration;

use quorate_api::feed::Start;
use quorate_api::problem::WasApplied;
use quorate_api::wait::{Arrival, InstanceWait, WaitOutcome};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::Instant;

use crate::http::trace;
use crate::operations::draft::{Draft, ResponseFuture, Types, convert};
use crate::{Accepted, Client, ClientError, Machine};

/// Waiting.
impl Client {
    /// Waits until an instance reaches a state, by default any final state without `error`, and
    /// returns its context at that time, with the `output` or the `error` of a final state. A state
    /// that it has already left again counts too, even during a failover.
    ///
    /// The wait also ends if the instance or one of its descendants has an incident, unless you call
    /// [`ignore_incidents`](Wait::ignore_incidents).
    ///
    /// Concurrent waits share requests, up to 1,000 each. To wait for the result of a write, use
    /// its [`and_wait`](crate::request::Propose::and_wait).
    ///
    /// # Errors
    ///
    /// - Refused with `machine_not_found`, `instance_not_found`, `invalid_argument` if the instance
    ///   cannot rest in a state, or `compacted` if the changes since [`from`](Wait::from) are no
    ///   longer retained.
    /// - [`ClientError::TypeMismatch`] if the instance does not match the types of `M`.
    /// - [`ClientError::NotAccepted`] if no node has served the wait for the length of the call
    ///   timeout, or for 30 seconds if there is none.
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
        Wait::new(self, machine.name(), id)
    }
}

/// A wait for an instance with the state type `S` and the context type `C`; [`Client::wait`] has
/// its errors.
#[derive(Debug)]
#[must_use = "a request does nothing until it is awaited"]
pub struct Wait<S, C> {
    pub(crate) draft: Draft,
    pub(crate) id: String,
    states: Vec<String>,
    max_wait: Duration,
    from: Option<String>,
    ignore_incidents: bool,
    incidents_from: Option<u64>,
    deferred: Option<u64>,
    types: Types<(S, C)>,
}

impl<S: Serialize, C> Wait<S, C> {
    pub(crate) fn new(client: &Client, machine: &str, id: &str) -> Self {
        Wait {
            draft: Draft::new(client, machine),
            id: id.to_owned(),
            states: Vec::new(),
            max_wait: Duration::MAX,
            from: None,
            ignore_incidents: false,
            incidents_from: None,
            deferred: None,
            types: PhantomData,
        }
    }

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
        Wait { from: Some(from.into().to_string()), ..self }
    }

    /// Makes the wait belong to a write of its instance, and replaces [`from`](Self::from). It starts
    /// when the event is processed, which may be later if it was deferred, and ends only for incidents
    /// that are raised from then on. It is `refused` if a deferred event causes no transition.
    pub fn after(self, write: &Accepted) -> Self {
        let (index, deferred) = match write {
            Accepted::Created(created) => (created.index, None),
            Accepted::Committed(committed) => (committed.index, None),
            Accepted::Ignored(ignored) => (ignored.index, None),
            Accepted::Deferred(deferred) => (deferred.index, Some(deferred.sequence)),
            Accepted::Appended(appended) => (appended.index, None),
        };
        let from = write.etag().map(|etag| etag.to_string());
        Wait { from, incidents_from: Some(index), deferred, ..self }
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
        let Wait {
            draft,
            id,
            states,
            max_wait,
            from,
            ignore_incidents,
            incidents_from,
            deferred,
            ..
        } = self;
        Box::pin(async move {
            draft.check()?;
            let Draft { client, machine, .. } = draft;
            let trace = trace::current();
            let mut wait = InstanceWait {
                machine,
                id,
                states,
                from,
                ignore_incidents,
                incidents_from,
                deferred,
                trace,
            };
            let started = Instant::now();
            let mut outcome = client.wait_shared(wait.clone(), max_wait).await?;
            if let WaitOutcome::Reached(Arrival { processed: Some(change), .. }) = outcome {
                wait.deferred = None;
                wait.from = Some(change.etag.to_string());
                wait.incidents_from = Some(change.index);
                let time_left = max_wait.saturating_sub(started.elapsed());
                outcome = client.wait_shared(wait, time_left).await?;
            }
            convert(outcome).map_err(|error| ClientError::mismatch(&error, WasApplied::No))
        })
    }
}
