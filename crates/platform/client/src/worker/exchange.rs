//! A request that reports outcomes, asks for tasks, or both. It is repeated until it is answered.

use std::time::Duration;

use quorate_api::outcome::RejectionCode;
use quorate_api::problem::{ProblemCode, WasApplied};
use quorate_api::task::{MAX_POLL_TASKS, Polled, ReadyMachines, WaitForTasks};
use tokio::time::{Instant, timeout};

use super::attempt::Outcome;
use super::{LAST_CALL_TIMEOUT, MachineRun, Worker, WorkerError, back_off};
use crate::ClientError;
use crate::operations::draft::random_key;

/// The wait of a long poll. It is short, because a paused node looks like one that has no task.
pub(super) const POLL_WAIT: Duration = Duration::from_secs(1);

pub(super) struct Exchange {
    /// The position of the machine among those of the worker.
    pub(super) machine: usize,
    pub(super) outcomes: Vec<Outcome>,
    /// The slots that are reserved for the tasks of the response.
    pub(super) slots: usize,
    /// All repetitions have the same idempotency key, so that they receive the same tasks.
    key: String,
    pub(super) first_sent: Instant,
    /// The start of the first repetition that may have been applied, from which the key's age counts.
    unknown_since: Option<Instant>,
}

pub(super) struct Answered {
    pub(super) exchange: Exchange,
    /// An error is one that repeating the request would not fix.
    pub(super) response: Result<Polled, ClientError>,
}

impl Exchange {
    pub(super) fn new(machine: usize, outcomes: Vec<Outcome>, slots: usize) -> Exchange {
        Exchange {
            machine,
            outcomes,
            slots,
            key: random_key(),
            first_sent: Instant::now(),
            unknown_since: None,
        }
    }

    pub(super) async fn report(mut self, run: &MachineRun) -> Answered {
        let response = self.send_until_answered(run, Duration::ZERO).await;
        Answered { exchange: self, response }
    }

    /// Waits for tasks, until `wait` has passed or the worker stops.
    pub(super) async fn poll(mut self, run: &MachineRun, wait: Duration) -> Answered {
        let poll = self.send_until_answered(run, wait);
        if let Some(response) = run.stopping.run_until_cancelled(poll).await {
            return Answered { exchange: self, response };
        }
        // The poll that was cut off may have leased tasks. Repeating it returns them, so that they
        // can be released. If that fails too, their leases expire.
        let repeated = timeout(LAST_CALL_TIMEOUT, self.send(run, Duration::ZERO)).await;
        let polled = repeated.ok().and_then(Result::ok).unwrap_or_default();
        Answered { exchange: self, response: Ok(polled) }
    }

    async fn send_until_answered(
        &mut self,
        run: &MachineRun,
        wait: Duration,
    ) -> Result<Polled, ClientError> {
        let mut failures = 0;
        loop {
            let error = match self.send(run, wait).await {
                Err(error) if is_temporary(&error) && !run.worker.client.has_stopped() => error,
                response => return response,
            };
            if error.problem().is_some_and(|it| it.code == ProblemCode::RequestIdExpired) {
                // A new key is safe, because each lease accepts only one report.
                self.key = random_key();
                self.first_sent = Instant::now();
                self.unknown_since = None;
            }
            run.worker.warn(WorkerError::Request(error));
            back_off(&mut failures).await;
        }
    }

    async fn send(&mut self, run: &MachineRun, wait: Duration) -> Result<Polled, ClientError> {
        let earlier = self.unknown_since;
        // It is set first, because a call that is cancelled may be applied too.
        self.unknown_since.get_or_insert_with(Instant::now);
        let age = earlier.map_or(Duration::ZERO, |since| since.elapsed());
        let response = self.call(run, wait, age).await;
        if response.as_ref().is_err_and(|error| error.applied() == WasApplied::No) {
            self.unknown_since = earlier;
        }
        response
    }

    async fn call(
        &self,
        run: &MachineRun,
        wait: Duration,
        age: Duration,
    ) -> Result<Polled, ClientError> {
        let MachineRun { machine, handlers, .. } = run;
        let Worker { client, key: task_key, .. } = &*run.worker;
        let reports = self.outcomes.iter().map(|outcome| outcome.report.clone()).collect();
        if self.slots == 0 {
            let results = client.report_tasks(machine, reports).key(&self.key).age(age).await?;
            // A response is non-exhaustive, so another crate cannot write it as a literal.
            let mut polled = Polled::default();
            polled.results.extend(results);
            return Ok(polled);
        }
        let max = u32::try_from(self.slots).unwrap_or(MAX_POLL_TASKS);
        let mut poll = client.poll_tasks(machine, &run.id, handlers.keys()).max(max);
        if let Some(task_key) = task_key {
            poll = poll.task_key(task_key);
        }
        poll.reports(reports).wait(wait).key(&self.key).age(age).await
    }
}

/// Waits until one of the machines in `request` has a task, or [`POLL_WAIT`] has passed.
pub(super) async fn wait_for_tasks(
    worker: &Worker,
    request: &WaitForTasks,
) -> Result<ReadyMachines, ClientError> {
    let mut failures = 0;
    loop {
        match worker.client.wait_for_tasks(request, POLL_WAIT).await {
            Err(error) if is_temporary(&error) && !worker.client.has_stopped() => {
                worker.warn(WorkerError::Request(error));
            }
            response => return response,
        }
        back_off(&mut failures).await;
    }
}

pub(super) fn is_unknown_machine(error: &ClientError) -> bool {
    error.rejection().is_some_and(|it| it.code == RejectionCode::MachineNotFound)
}

/// Whether the machine has none of the tasks of a poll.
pub(super) fn is_unknown_task(error: &ClientError) -> bool {
    error.rejection().is_some_and(|it| it.code == RejectionCode::TaskNotFound)
}

/// Whether the same request may succeed later.
pub(super) fn is_temporary(error: &ClientError) -> bool {
    match error {
        ClientError::NotAccepted { .. }
        | ClientError::Unknown { .. }
        | ClientError::InvalidResponse { .. } => true,
        ClientError::Refused { status, problem, .. } => {
            problem.code == ProblemCode::RequestIdExpired
                || (problem.code != ProblemCode::NotSupported
                    && matches!(status, 408 | 429 | 500..))
        }
        ClientError::InvalidArgument(_)
        | ClientError::Rejected { .. }
        | ClientError::Batch { .. }
        | ClientError::TypeMismatch { .. }
        | ClientError::WaitFailed { .. } => false,
    }
}
