//! The settings and the handler of a worker.

use std::fmt::{self, Display};
use std::marker::PhantomData;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use quorate_api::take::{Take, Taken};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};
use tokio_util::sync::CancellationToken;

use super::{Worker, WorkerError};
use crate::operations::draft::{Draft, Types, convert};
use crate::{Client, Job, MAX_BATCH_BYTES, Machine};

/// The user's handler without its types.
pub(super) type Handler =
    Arc<dyn Fn(Taken, CancellationToken) -> BoxFuture<'static, Verdict> + Send + Sync>;

/// How a handler has ended.
pub(super) enum Verdict {
    Done(Option<Map<String, Value>>),
    Failed(String),
}

#[derive(Clone, Debug)]
pub(super) struct Settings {
    pub(super) draft: Draft,
    pub(super) take: Take,
    pub(super) done: String,
    pub(super) error: Option<String>,
    pub(super) heartbeat: Option<String>,
    pub(super) release: Option<String>,
    pub(super) concurrency: usize,
    pub(super) grace: Duration,
    on_error: Option<Hook>,
}

#[derive(Clone)]
struct Hook(Arc<dyn Fn(WorkerError) + Send + Sync>);

impl fmt::Debug for Hook {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Hook")
    }
}

impl Settings {
    pub(super) fn report(&self, error: WorkerError) {
        match &self.on_error {
            // The panic is printed as usual, but must not end the worker or strand a job.
            Some(Hook(hook)) => drop(catch_unwind(AssertUnwindSafe(|| hook(error)))),
            None => tracing::warn!(machine = self.draft.machine, "{error}"),
        }
    }
}

/// Workers.
impl Client {
    /// Starts to build a [`Worker`] that takes the jobs in `state` with the event `start`, and
    /// proposes `done` when its handler succeeds.
    pub fn worker<M: Machine>(
        &self,
        machine: M,
        state: impl Into<M::State>,
        start: impl Into<M::EventName>,
        done: impl Into<M::EventName>,
    ) -> WorkerBuilder<M> {
        let mut draft = Draft::new(self, machine.name());
        let state = draft.encode("state", state.into());
        let event = draft.encode("event", start.into());
        let settings = Settings {
            take: Take { state, event, ..Take::default() },
            done: draft.encode("event", done.into()),
            error: None,
            heartbeat: None,
            release: None,
            concurrency: 1,
            grace: Duration::from_secs(30),
            on_error: None,
            draft,
        };
        WorkerBuilder { settings, types: PhantomData }
    }
}

/// Builds a [`Worker`]; see [`Client::worker`].
#[derive(Debug)]
#[must_use = "call `handler` to get a worker"]
pub struct WorkerBuilder<M> {
    settings: Settings,
    types: Types<M>,
}

impl<M: Machine> WorkerBuilder<M> {
    /// Sets the event for a handler that fails. Its data is `{"error": MESSAGE}`, of at most 1,000
    /// characters, or nothing if the machine rejects that. Without this event, a failed job stays
    /// where it is until its lease ends.
    pub fn error(mut self, event: impl Into<M::EventName>) -> Self {
        self.settings.error = self.settings.draft.encode("event", event.into());
        self
    }

    /// Sets the event that restarts the `timeout` of a job. It is proposed three times per lease
    /// period. Default: `heartbeat`, if the job's version of the machine has it.
    pub fn heartbeat(mut self, event: impl Into<M::EventName>) -> Self {
        self.settings.heartbeat = self.settings.draft.encode("event", event.into());
        self
    }

    /// Sets the event that returns an unfinished job to the queue when the worker stops. Without
    /// it, the job returns when its lease ends.
    pub fn release(mut self, event: impl Into<M::EventName>) -> Self {
        self.settings.release = self.settings.draft.encode("event", event.into());
        self
    }

    /// Sets the most jobs that the worker holds at once, at least 1. Default: 1.
    pub fn concurrency(mut self, concurrency: usize) -> Self {
        if concurrency == 0 {
            self.settings.draft.fail("the concurrency must be at least 1".to_owned());
        }
        self.settings.concurrency = concurrency;
        self
    }

    /// Selects the jobs that match an expression, e.g. `ctx.region == 'eu'`.
    pub fn filter(mut self, condition: impl Into<String>) -> Self {
        self.settings.take.condition = Some(condition.into());
        self
    }

    /// Sets how long handlers may go on after [`Worker::stop`]. Default: 30 s.
    pub fn grace(mut self, grace: Duration) -> Self {
        self.settings.grace = grace;
        self
    }

    /// Sets a function that is told of each problem. It must not block. Default: a `tracing`
    /// warning.
    pub fn on_error(mut self, hook: impl Fn(WorkerError) + Send + Sync + 'static) -> Self {
        self.settings.on_error = Some(Hook(Arc::new(hook)));
        self
    }

    /// Sets the handler, and returns the worker. Each job runs in a task of its own.
    ///
    /// The handler's value, a struct, a JSON object or `()`, is the data of `done`. An error or a
    /// panic fails the job, and so does a context or a value that does not fit the machine.
    pub fn handler<F, Fut, T, E>(self, handler: F) -> Worker
    where
        F: Fn(Job<M::Context>) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<T, E>> + Send + 'static,
        T: Serialize,
        E: Display,
    {
        Worker { settings: self.settings, handler: erase(handler), stop: CancellationToken::new() }
    }
}

fn erase<C, F, Fut, T, E>(handler: F) -> Handler
where
    C: DeserializeOwned + 'static,
    F: Fn(Job<C>) -> Fut + Send + Sync + 'static,
    Fut: Future<Output = Result<T, E>> + Send + 'static,
    T: Serialize,
    E: Display,
{
    Arc::new(move |taken, cancellation| {
        let started = Job::new(taken, cancellation).map(&handler);
        Box::pin(async move {
            let running = match started {
                Ok(running) => running,
                Err(error) => return Verdict::Failed(error.to_string()),
            };
            match running.await {
                Ok(value) => verdict(value),
                // With `#`, error libraries such as anyhow include the causes.
                Err(error) => Verdict::Failed(format!("{error:#}")),
            }
        })
    })
}

fn verdict(value: impl Serialize) -> Verdict {
    match convert::<Option<Map<String, Value>>>(value) {
        // A request that is too large would fail the other results in its batch too.
        Ok(Some(data)) if serde_json::to_vec(&data).is_ok_and(|it| it.len() > MAX_BATCH_BYTES) => {
            Verdict::Failed(format!("the handler's result exceeds {MAX_BATCH_BYTES} bytes"))
        }
        Ok(data) => Verdict::Done(data),
        Err(error) => Verdict::Failed(format!("the handler's result is not an object: {error}")),
    }
}
