//! One job, from its take to its result: the handler, the heartbeats and the end of the lease.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use quorate_api::batch::Mutation;
use quorate_api::outcome::{Committed, RejectionCode};
use quorate_api::proposal::Expect;
use quorate_api::take::Taken;
use quorate_api::token::Lease;
use serde_json::{Map, Value};
use tokio::task::JoinError;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::builder::{Settings, Verdict};
use super::{LAST_CALL_TIMEOUT, Run, WorkerError, back_off, has_expired, is_temporary};
use crate::operations::draft::random_key;
use crate::{Accepted, ClientError, ErrorKind};

/// The longest message in the data of the error event, in characters.
const MAX_MESSAGE_CHARS: usize = 1_000;
/// How long the cluster has to confirm a lease that has run out on the local clock.
const CHECK_TIMEOUT: Duration = Duration::from_secs(2);

/// A worker's hold on a job.
pub(super) struct Claim {
    run: Arc<Run>,
    id: String,
    lease: Lease,
    /// The transition of the take.
    start: Committed,
    /// Whether heartbeats renew the lease. If not, only the cluster knows when it ends: the handler
    /// may have moved the job out of the state with the earliest timeout.
    has_heartbeat: bool,
    /// How long the lease lasts after a take or a heartbeat. `None`: it has no timeout.
    period: Option<Duration>,
    /// When the job arrived, or the last committed heartbeat was sent.
    renewed: Instant,
    /// When the last heartbeat was sent, which may have been committed without a response.
    last_sent: Instant,
}

impl Claim {
    pub(super) fn new(run: &Arc<Run>, taken: &Taken) -> Claim {
        let (now, period) = (Instant::now(), taken.lease_ms.map(Duration::from_millis));
        let (run, id, lease) = (Arc::clone(run), taken.id.clone(), taken.lease);
        let start = taken.committed.clone();
        Claim { run, id, lease, start, has_heartbeat: false, period, renewed: now, last_sent: now }
    }

    /// Runs the handler, and proposes its result. If the lease `may_be_old`, the first heartbeat
    /// is sent at once.
    pub(super) async fn work(mut self, taken: Taken, may_be_old: bool) {
        let (run, cancellation) = (Arc::clone(&self.run), CancellationToken::new());
        let cancel_on_drop = cancellation.clone().drop_guard();
        // In a task of its own, a handler that panics or blocks does not stop the heartbeats.
        let handler = Arc::clone(&run.handler);
        let mut task =
            AbortOnDropHandle::new(tokio::spawn(async move { handler(taken, cancellation).await }));
        let (is_lost, ended) = tokio::select! {
            biased;
            () = self.renew_until_lost(may_be_old) => (true, None),
            ended = &mut task => (false, Some(ended)),
            () = run.abort.cancelled() => (false, None),
        };
        // The check may have failed for another reason, so the cluster decides on such a result.
        let (is_lost, ended) = match is_lost && !self.has_heartbeat && task.is_finished() {
            true => (false, Some((&mut task).await)),
            false => (is_lost, ended),
        };
        task.abort();
        drop(cancel_on_drop);
        if is_lost {
            self.report_lost();
        }
        match ended {
            Some(ended) => self.finish(ended.unwrap_or_else(panicked)).await,
            // The job keeps its slot, and is not released, before the handler has really ended.
            None if is_lost => drop(task.await),
            None => {
                drop(task.await);
                self.release().await;
            }
        }
    }

    pub(super) async fn release(self) {
        if let Some(event) = &self.run.settings.release
            && let Some(error) = self.deliver(event, None).await
        {
            self.report(event, error);
        }
    }

    async fn finish(&self, verdict: Verdict) {
        let settings = &self.run.settings;
        let message = match verdict {
            Verdict::Failed(message) => message,
            Verdict::Done(data) => match self.deliver(&settings.done, data).await {
                None => return,
                Some(error) if is_bad_data(&error) => error.to_string(),
                Some(error) => return self.report(&settings.done, error),
            },
        };
        let text: String = message.chars().take(MAX_MESSAGE_CHARS).collect();
        settings.report(WorkerError::Handler { id: self.id.clone(), message });
        let Some(event) = &settings.error else { return };
        let data = Map::from_iter([("error".to_owned(), text.into())]);
        let mut error = self.deliver(event, Some(data)).await;
        if error.as_ref().is_some_and(is_bad_data) {
            error = self.deliver(event, None).await;
        }
        if let Some(error) = error {
            self.report(event, error);
        }
    }

    /// Sends heartbeats, and returns when the lease has ended.
    async fn renew_until_lost(&mut self, may_be_old: bool) {
        let Some(period) = self.period else { return pending().await };
        let run = Arc::clone(&self.run);
        let end = self.renewed + period;
        let Ok(Some(event)) = timeout_at(end, self.heartbeat_event(&run)).await else {
            return self.check_until_lost(end, period).await;
        };
        self.has_heartbeat = true;
        let mut due = if may_be_old { self.renewed } else { self.renewed + period / 3 };
        loop {
            let end = self.renewed + period;
            let heartbeat = async {
                sleep_until(due).await;
                self.last_sent = Instant::now();
                self.propose(event, None).await
            };
            let result = tokio::select! {
                biased;
                () = sleep_until(end) => return,
                result = heartbeat => result,
            };
            due = self.last_sent + period / 3;
            match result {
                Ok(Accepted::Committed(_)) => self.renewed = self.last_sent,
                Ok(Accepted::Created(_) | Accepted::Ignored(_)) => {}
                Err(error) if is_lost(&error) => return,
                Err(error) => self.report(event, error),
            }
        }
    }

    async fn heartbeat_event<'a>(&self, run: &'a Run) -> Option<&'a str> {
        let mut failures = 0;
        loop {
            match run.heartbeats.event(&run.settings, self.start.version).await {
                Ok(event) => return event,
                Err(error) => run.settings.report(WorkerError::Take(error)),
            }
            back_off(&mut failures).await;
        }
    }

    /// Checks the lease at `first` and then once per period. Returns when it is not confirmed.
    async fn check_until_lost(&self, first: Instant, period: Duration) {
        sleep_until(first).await;
        while timeout(CHECK_TIMEOUT, self.outlasts_first_timeout()).await == Ok(true) {
            sleep(period).await;
        }
    }

    async fn outlasts_first_timeout(&self) -> bool {
        let Settings { draft, take, .. } = &self.run.settings;
        let Ok(instance) = draft.client.get(&draft.machine, &self.id).await else {
            return false;
        };
        // Without a transition the timeout is due, and no lease outlasts its top-level state.
        if instance.revision == self.start.revision
            || instance.state.split('.').next() != self.start.to.split('.').next()
        {
            return false;
        }
        // A read does not show the lease, and the job may have been taken again. This proposal is
        // always rejected for its old revision, but the lease is checked first.
        let probe = draft.client.propose(&draft.machine, &self.id, take.event.as_str());
        let result = probe.lease(self.lease).revision(self.start.revision).await;
        result
            .is_err_and(|error| error.rejection().is_some() && error.kind() == ErrorKind::Conflict)
    }

    /// Proposes a result for as long as the lease may last. Returns the error that has ended the
    /// attempts, except that it reports a lost lease itself.
    async fn deliver(&self, event: &str, data: Option<Map<String, Value>>) -> Option<ClientError> {
        let lease_ends = async {
            let Some(period) = self.period else { return pending().await };
            match self.has_heartbeat {
                true => sleep_until(self.last_sent + period).await,
                false => self.check_until_lost(Instant::now() + period, period).await,
            }
        };
        let worker_ends = async {
            self.run.abort.cancelled().await;
            sleep(LAST_CALL_TIMEOUT).await;
        };
        tokio::select! {
            biased;
            () = lease_ends => {}
            () = worker_ends => {}
            result = self.propose(event, data) => match result {
                Err(error) if is_lost(&error) => {}
                result => return result.err(),
            },
        }
        self.report_lost();
        None
    }

    /// Proposes an event with the lease, and retries temporary errors without end.
    async fn propose(
        &self,
        event: &str,
        data: Option<Map<String, Value>>,
    ) -> Result<Accepted, ClientError> {
        let mut line = Mutation {
            machine: self.run.settings.draft.machine.clone(),
            id: self.id.clone(),
            event: Some(event.to_owned()),
            data,
            expect: Some(Expect { lease: Some(self.lease), ..Expect::default() }),
            key: Some(random_key()),
            ..Mutation::default()
        };
        let (mut first_sent, mut failures) = (None, 0);
        loop {
            let now = Instant::now();
            let error = match self.run.pipeline.resubmit(line.clone(), first_sent).await {
                Err(error) if is_temporary(&error) => error,
                result => return result,
            };
            first_sent.get_or_insert(now);
            // A new key is safe: if a result was applied, it has ended the lease.
            if has_expired(&error) {
                (line.key, first_sent) = (Some(random_key()), None);
            }
            self.report(event, error);
            back_off(&mut failures).await;
        }
    }

    fn report(&self, event: &str, error: ClientError) {
        let (id, event) = (self.id.clone(), event.to_owned());
        self.run.settings.report(WorkerError::Proposal { id, event, error });
    }

    fn report_lost(&self) {
        self.run.settings.report(WorkerError::LeaseLost { id: self.id.clone() });
    }
}

fn is_lost(error: &ClientError) -> bool {
    matches!(error.kind(), ErrorKind::LeaseLost | ErrorKind::NotFound)
}

fn is_bad_data(error: &ClientError) -> bool {
    error.kind() == ErrorKind::InvalidArgument
        || error.rejection().is_some_and(|rejection| {
            matches!(
                rejection.code,
                RejectionCode::PayloadInvalid
                    | RejectionCode::GuardFailed
                    | RejectionCode::InvariantViolated
                    | RejectionCode::CostExceeded
            )
        })
}

fn panicked(error: JoinError) -> Verdict {
    let Ok(panic) = error.try_into_panic() else {
        return Verdict::Failed("the handler was cancelled".to_owned());
    };
    let text = panic.downcast_ref::<String>().map(String::as_str);
    let text = text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("no message");
    Verdict::Failed(format!("the handler panicked: {text}"))
}
