//! A write, and then a wait that begins with it.

use std::time::Duration;

use quorate_api::outcome::Created;
use quorate_api::wait::{Arrival, WaitOutcome};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::single::{Create, Propose};
use crate::operations::draft::ResponseFuture;
use crate::operations::reads::wait::Wait;
use crate::{Accepted, ClientError, Machine, Proposed};

/// The result of a [`WriteAndWait`].
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
#[must_use = "the instance may not have reached the state"]
pub struct Waited<W, S, C> {
    /// What the write alone would have returned, which includes a generated id.
    pub write: W,
    /// How the wait has ended.
    pub outcome: WaitOutcome<S, Arrival<S, C>>,
}

/// The write `R`, followed by a [wait](crate::Client::wait) for its instance, which has the state
/// type `S` and the context type `C`.
///
/// The wait [belongs to the write](Wait::after), so it misses no state that the instance passes
/// through. If you repeat the call with the same `key`, it attaches to the same write.
///
/// # Errors
///
/// Those of the write, including its rejection. After that, [`ClientError::WaitFailed`] has the
/// outcome of the write and the error of the wait.
///
/// # Examples
///
/// ```
#[doc = connect!()]
/// use quorate_client::WaitOutcome;
///
/// let start = client.propose("lifecycle", "7", "start").or_create(()).key("start-7");
/// let waited = start.and_wait().state("Running").await?;
/// assert!(matches!(waited.outcome, WaitOutcome::Reached(_)));
/// # Ok(()) }
/// ```
#[derive(Debug)]
#[must_use = "a request does nothing until it is awaited"]
pub struct WriteAndWait<R, S, C> {
    write: R,
    wait: Wait<S, C>,
}

impl<M: Machine> Create<M> {
    /// Also waits until the new instance reaches a state, by default any final state.
    pub fn and_wait(self) -> WriteAndWait<Self, M::State, M::Context> {
        // The id comes with the outcome.
        WriteAndWait { wait: Wait::new(&self.draft.client, &self.draft.machine, ""), write: self }
    }
}

impl<M: Machine> Propose<M> {
    /// Also waits until the instance reaches a state, by default any final state.
    pub fn and_wait(self) -> WriteAndWait<Self, M::State, M::Context> {
        let wait = Wait::new(&self.draft.client, &self.draft.machine, &self.id);
        WriteAndWait { write: self, wait }
    }
}

impl<R, S: Serialize, C> WriteAndWait<R, S, C> {
    /// Adds a state that ends the wait, with its descendants.
    pub fn state(self, state: impl Into<S>) -> Self {
        WriteAndWait { wait: self.wait.state(state), ..self }
    }

    /// Sets how long to wait after the write. Default: without limit.
    pub fn max_wait(self, max_wait: Duration) -> Self {
        WriteAndWait { wait: self.wait.max_wait(max_wait), ..self }
    }

    /// Keeps waiting while there are incidents, which an operator may yet repair.
    pub fn ignore_incidents(self) -> Self {
        WriteAndWait { wait: self.wait.ignore_incidents(), ..self }
    }
}

impl<M: Machine> IntoFuture for WriteAndWait<Create<M>, M::State, M::Context> {
    type Output = Result<Waited<Created, M::State, M::Context>, ClientError>;
    type IntoFuture = ResponseFuture<Waited<Created, M::State, M::Context>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(run(self.write.into_future(), self.wait, |it| Accepted::Created(it.clone())))
    }
}

impl<M: Machine> IntoFuture for WriteAndWait<Propose<M>, M::State, M::Context> {
    type Output = Result<Waited<Proposed<M::State>, M::State, M::Context>, ClientError>;
    type IntoFuture = ResponseFuture<Waited<Proposed<M::State>, M::State, M::Context>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(run(self.write.into_future(), self.wait, |it| it.outcome.clone()))
    }
}

async fn run<W, S, C>(
    write: ResponseFuture<W>,
    mut wait: Wait<S, C>,
    outcome_of: fn(&W) -> Accepted,
) -> Result<Waited<W, S, C>, ClientError>
where
    S: Serialize + DeserializeOwned + Send + 'static,
    C: DeserializeOwned + Send + 'static,
{
    wait.draft.check()?;
    let write = write.await?;
    let accepted = outcome_of(&write);
    if let Accepted::Created(created) = &accepted {
        wait.id.clone_from(&created.id);
    }
    match wait.after(&accepted).await {
        Ok(outcome) => Ok(Waited { write, outcome }),
        Err(error) => {
            Err(ClientError::WaitFailed { write: Box::new(accepted), error: Box::new(error) })
        }
    }
}
