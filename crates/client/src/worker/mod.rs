//! The worker of a job queue. `builder` collects its settings, `definition` checks them, this
//! module takes jobs, and `job` sees each one through.

mod builder;
mod definition;
mod job;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use quorate_api::outcome::RejectionCode;
use quorate_api::problem::ProblemCode;
use quorate_api::take::{Take, TakeOutcome, Taken};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

pub use self::builder::WorkerBuilder;
use self::builder::{Handler, Settings};
use self::definition::Heartbeats;
use self::job::Claim;
use crate::operations::draft::{RequestId, random_key};
use crate::operations::take::Poller;
use crate::{ClientError, Jitter, Pipeline, RetryPolicy};

/// The most jobs that one `take` can return.
const MAX_TAKE: u32 = 100;
/// How long a stopping worker waits for the cluster: for its last poll, and after the grace period
/// for its last results.
const LAST_CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// Takes jobs from a queue, and runs a handler for each. [`Client::worker`](crate::Client::worker)
/// builds one.
///
/// - It takes only as many jobs as it has free slots, and renews their leases with heartbeats.
/// - If a lease is lost, it cancels the handler by dropping its future, and proposes nothing more
///   for that job.
/// - It sends results in batches, and retries them for as long as the lease may last.
///
/// A job can start more than once, so make its work idempotent. It finishes only once.
///
/// Cloning is cheap, and [`stop`](Self::stop) on any clone stops all of them.
///
/// # Examples
///
/// ```no_run
/// use quorate_client::{Client, Job};
///
/// async fn send(job: Job) -> std::io::Result<()> {
///     println!("sending mail to {}", job.context["to"]);
///     Ok(())
/// }
///
/// # async fn example(client: Client) -> Result<(), quorate_client::ClientError> {
/// let worker = client.worker("mail", "Queued", "start", "finish").error("fail").concurrency(20);
/// worker.handler(send).run_until(tokio::signal::ctrl_c()).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
#[must_use = "a worker does nothing until it is run"]
pub struct Worker {
    settings: Settings,
    handler: Handler,
    stop: CancellationToken,
}

/// A problem that does not end a worker; see [`WorkerBuilder::on_error`].
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum WorkerError {
    /// Reading the definition or taking jobs has failed. The worker tries again.
    #[error("cannot take jobs: {0}")]
    Take(ClientError),
    /// A handler has returned an error, or panicked.
    #[error("job {id} failed: {message}")]
    #[non_exhaustive]
    Handler {
        /// The id of the job.
        id: String,
        /// The text of the error.
        message: String,
    },
    /// A heartbeat or a result has failed. The worker tries again if that may help.
    #[error("cannot propose {event} to job {id}: {error}")]
    #[non_exhaustive]
    Proposal {
        /// The id of the job.
        id: String,
        /// The name of the event.
        event: String,
        /// Why it failed.
        error: ClientError,
    },
    /// The worker has given up on a job without a confirmed result: the lease has ended, or the
    /// worker is stopping and cannot reach the cluster.
    #[error("lost the lease on job {id}")]
    #[non_exhaustive]
    LeaseLost {
        /// The id of the job.
        id: String,
    },
}

/// What the jobs of one call of [`Worker::run`] share.
struct Run {
    settings: Settings,
    handler: Handler,
    heartbeats: Heartbeats,
    pipeline: Pipeline,
    /// Cancelled when the grace period has ended.
    abort: CancellationToken,
}

impl Worker {
    /// Works on jobs until [`stop`](Self::stop) is called, and the handlers have ended. Dropping
    /// the future cancels all handlers at once; their jobs return when their leases end.
    ///
    /// # Errors
    ///
    /// Fails if the machine lacks the state or one of the events, or after an error that retrying
    /// will not fix, such as a revoked token or a deleted machine. It then first stops as usual. It
    /// keeps running while the cluster is unavailable.
    pub async fn run(&self) -> Result<(), ClientError> {
        let Some(heartbeats) = self.stop.run_until_cancelled(self.prepare()).await else {
            return Ok(());
        };
        let heartbeats = heartbeats?;
        let (settings, handler) = (self.settings.clone(), Arc::clone(&self.handler));
        let pipeline = settings.draft.client.pipeline();
        let run = Arc::new(Run {
            settings,
            handler,
            heartbeats,
            pipeline,
            abort: CancellationToken::new(),
        });
        let stopping = self.stop.child_token();
        let work = async {
            let mut jobs = JoinSet::new();
            let result = run.take_jobs(&mut jobs, &stopping).await;
            stopping.cancel();
            while jobs.join_next().await.is_some() {}
            result
        };
        let end_grace = async {
            stopping.cancelled().await;
            sleep(run.settings.grace).await;
            run.abort.cancel();
            std::future::pending().await
        };
        tokio::select! {
            result = work => result,
            never = end_grace => never,
        }
    }

    /// Like [`run`](Self::run), and calls [`stop`](Self::stop) when `signal` completes.
    ///
    /// # Errors
    ///
    /// Those of [`run`](Self::run).
    pub async fn run_until(&self, signal: impl Future) -> Result<(), ClientError> {
        let stop = async {
            signal.await;
            self.stop();
            std::future::pending().await
        };
        tokio::select! {
            result = self.run() => result,
            never = stop => never,
        }
    }

    /// Makes the worker take no more jobs, for good. Handlers that are still running after the
    /// [grace period](WorkerBuilder::grace) are cancelled, and their jobs
    /// [released](WorkerBuilder::release). Then [`run`](Self::run) returns.
    pub fn stop(&self) {
        self.stop.cancel();
    }

    /// Checks the settings against the latest definition.
    async fn prepare(&self) -> Result<Heartbeats, ClientError> {
        let (draft, mut failures) = (&self.settings.draft, 0);
        draft.check()?;
        loop {
            match draft.client.machine(&draft.machine).await {
                Ok(machine) => {
                    definition::check(&self.settings, &machine.definition)?;
                    return Ok(Heartbeats::new(&machine));
                }
                Err(error) if is_temporary(&error) => {
                    self.settings.report(WorkerError::Take(error))
                }
                Err(error) => return Err(error),
            }
            back_off(&mut failures).await;
        }
    }
}

impl Run {
    /// Starts a task in `jobs` for each job, until the worker stops.
    async fn take_jobs(
        self: &Arc<Run>,
        jobs: &mut JoinSet<()>,
        stopping: &CancellationToken,
    ) -> Result<(), ClientError> {
        let (client, mut failures) = (&self.settings.draft.client, 0);
        // A poller is kept until it has taken jobs, so that it finds them after a lost response.
        let mut kept: Option<Poller> = None;
        while !stopping.is_cancelled() {
            while jobs.try_join_next().is_some() {}
            let free = self.settings.concurrency.saturating_sub(jobs.len());
            if free == 0 {
                stopping.run_until_cancelled(jobs.join_next()).await;
                // The other jobs of the same batch end now too.
                tokio::task::yield_now().await;
                continue;
            }
            let poller = match &mut kept {
                Some(poller) => poller,
                None => kept.insert(self.poller(free)?),
            };
            // An earlier poll in doubt must not make a final error look temporary.
            let mut unknown = false;
            let poll = poller.poll(client, Duration::MAX, &mut unknown);
            let Some(result) = stopping.run_until_cancelled(poll).await else { break };
            let error = match result {
                Ok(TakeOutcome::Taken { instances }) => {
                    self.start(jobs, instances, poller.is_in_doubt);
                    (kept, failures) = (None, 0);
                    continue;
                }
                Ok(TakeOutcome::None { .. }) => {
                    failures = 0;
                    continue;
                }
                Ok(TakeOutcome::Rejected(rejection)) => rejection.into(),
                Err(error) => error,
            };
            let is_full = error.rejection().is_some_and(|rejection| {
                matches!(rejection.code, RejectionCode::QuotaExceeded | RejectionCode::LimitReached)
            });
            if !is_full && !is_temporary(&error) {
                return Err(error);
            }
            if is_full || has_expired(&error) || !poller.is_in_doubt {
                kept = None;
            }
            self.settings.report(WorkerError::Take(error));
            stopping.run_until_cancelled(back_off(&mut failures)).await;
        }
        // The poll that was cut off may have taken jobs. Repeating it without a wait returns them.
        if let Some(mut poller) = kept.filter(Poller::is_open)
            && let Ok(Ok(TakeOutcome::Taken { instances })) =
                timeout(LAST_CALL_TIMEOUT, poller.poll(client, Duration::ZERO, &mut false)).await
        {
            if self.settings.release.is_none() {
                self.start(jobs, instances, true);
                return Ok(());
            }
            for taken in &instances {
                jobs.spawn(Claim::new(self, taken).release());
            }
        }
        Ok(())
    }

    fn poller(&self, free: usize) -> Result<Poller, ClientError> {
        let max = Some(u32::try_from(free).map_or(MAX_TAKE, |free| free.min(MAX_TAKE)));
        let mut draft = self.settings.draft.clone();
        draft.request_id = Some(RequestId::Key(random_key()));
        let take = Take { max, ..self.settings.take.clone() };
        Poller::new(&draft, &take)
    }

    /// `may_be_old`: the jobs may have been taken by an earlier attempt.
    fn start(self: &Arc<Run>, jobs: &mut JoinSet<()>, instances: Vec<Taken>, may_be_old: bool) {
        for taken in instances {
            jobs.spawn(Claim::new(self, &taken).work(taken, may_be_old));
        }
    }
}

/// Whether the same request may succeed later.
fn is_temporary(error: &ClientError) -> bool {
    match error {
        ClientError::NotAccepted { .. }
        | ClientError::Unknown { .. }
        | ClientError::InvalidResponse { .. } => true,
        ClientError::Refused { status, problem, .. } => {
            problem.code != ProblemCode::NotSupported
                && (matches!(status, 408 | 429 | 500..)
                    || matches!(
                        problem.code,
                        ProblemCode::LimitReached | ProblemCode::QuotaExceeded
                    ))
        }
        ClientError::InvalidArgument(_)
        | ClientError::Rejected { .. }
        | ClientError::Batch { .. }
        | ClientError::TypeMismatch { .. } => false,
    }
}

/// Whether the cluster has forgotten the request's key, so that only a new one can succeed.
fn has_expired(error: &ClientError) -> bool {
    error.problem().is_some_and(|problem| problem.code == ProblemCode::RequestIdExpired)
}

async fn back_off(failures: &mut u32) {
    *failures = failures.saturating_add(1);
    sleep(Jitter::from_entropy().up_to(RetryPolicy::new().delay_bound(*failures))).await;
}

impl fmt::Debug for Worker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Worker").field("settings", &self.settings).finish_non_exhaustive()
    }
}
