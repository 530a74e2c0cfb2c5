//! The main loop of a worker, which keeps its slots busy.
//!
//! A slot is free, reserved for a request that may bring a task, or used by an attempt. Outcomes go
//! out in a poll for the slots that they have freed, so a busy worker needs one round trip for each
//! task at most. Slots that stay free go to a long poll.
//!
//! With several machines, a long poll for one would keep those slots from the others. So each machine
//! without a task is in an open *wait* instead, which only tells when it is ready.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use quorate_api::task::{
    self, MAX_POLL_TASKS, MAX_REPORTS, Polled, ReadyMachines, Report, ReportResult, ReportStatus,
    WaitForTasks,
};
use tokio::task::{JoinError, JoinSet};
use tokio::time::sleep;

use super::attempt::{Outcome, attempt};
use super::exchange::{
    Answered, Exchange, POLL_WAIT, is_unknown_machine, is_unknown_task, wait_for_tasks,
};
use super::leases::HeldLease;
use super::{MachineRun, TaskError, WorkerError};
use crate::{ClientError, ErrorKind, MAX_BATCH_BYTES};

/// While this many requests with reports are open for a machine, further outcomes form a batch.
const MAX_OPEN_REPORTS: usize = 4;

pub(super) struct Dispatcher<'a> {
    machines: Vec<MachineState<'a>>,
    concurrency: usize,
    /// How often a machine has been given slots.
    turns: u64,
    /// Each ends with the position of its machine.
    attempts: JoinSet<(usize, Option<Outcome>)>,
    requests: FuturesUnordered<BoxFuture<'a, Answered>>,
    waits: FuturesUnordered<BoxFuture<'a, Waited>>,
    /// The number of the newest request in `waits`.
    last_wait: u64,
    /// The error that has stopped the worker.
    error: Option<ClientError>,
}

/// A request for ready machines that has ended.
struct Waited {
    number: u64,
    /// The positions of its machines among those of the worker.
    positions: Vec<usize>,
    /// `None` if the worker is stopping.
    response: Option<Result<ReadyMachines, ClientError>>,
}

struct MachineState<'a> {
    run: &'a Arc<MachineRun>,
    /// The slots of its attempts and requests.
    used_slots: usize,
    /// The value of `turns` when it was last given slots.
    last_turn: u64,
    /// Whether a poll for it is worth slots. That is always so for a worker's only machine.
    is_ready: bool,
    /// The number of the newest request that waits for it to be ready, while that is open.
    wait: Option<u64>,
    /// Whether a poll without reports is open.
    is_polling: bool,
    open_reports: usize,
    outcomes: VecDeque<Outcome>,
    /// The outcomes of requests that were refused as a whole. Each is sent again by itself, so that
    /// whatever was wrong with the request does not affect the others.
    refused: VecDeque<Outcome>,
    /// Whether the last poll did not find the machine.
    is_unknown: bool,
    /// The tasks that the last poll did not find.
    unknown_tasks: Vec<String>,
}

impl<'a> Dispatcher<'a> {
    pub(super) fn new(runs: &'a [Arc<MachineRun>], concurrency: usize) -> Dispatcher<'a> {
        Dispatcher {
            machines: runs.iter().map(|run| MachineState::new(run, runs.len() == 1)).collect(),
            concurrency,
            turns: 0,
            attempts: JoinSet::new(),
            requests: FuturesUnordered::new(),
            waits: FuturesUnordered::new(),
            last_wait: 0,
            error: None,
        }
    }

    /// Returns when the worker is stopping and has nothing left to do.
    pub(super) async fn dispatch(&mut self) {
        loop {
            while let Some(ended) = self.attempts.try_join_next() {
                self.on_attempt_end(ended);
            }
            for (position, slots) in self.share_slots().into_iter().enumerate() {
                self.send_requests(position, slots);
            }
            self.start_wait(false);
            tokio::select! {
                Some(ended) = self.attempts.join_next() => {
                    self.on_attempt_end(ended);
                    // Short handlers of the same poll end now too, and can share the request.
                    tokio::task::yield_now().await;
                }
                Some(answered) = self.requests.next() => self.on_answer(answered),
                Some(waited) = self.waits.next() => self.on_waited(waited),
                else => return,
            }
        }
    }

    pub(super) fn into_result(self) -> Result<(), ClientError> {
        self.error.map_or(Ok(()), Err)
    }

    /// Divides the free slots so that the machines which want some get closer to equal shares.
    fn share_slots(&mut self) -> Vec<usize> {
        let mut shares = vec![0; self.machines.len()];
        let mut free =
            self.concurrency - self.machines.iter().map(|it| it.used_slots).sum::<usize>();
        let mut takers: Vec<_> =
            self.machines.iter_mut().zip(&mut shares).filter(|(it, _)| it.wants_slots()).collect();
        takers.sort_by_key(|(it, _)| (it.used_slots, it.last_turn));
        let total = free + takers.iter().map(|(it, _)| it.used_slots).sum::<usize>();
        let equal_share = total.div_ceil(takers.len().max(1));
        for (machine, share) in takers {
            *share = equal_share.saturating_sub(machine.used_slots).min(free);
            free -= *share;
            if *share > 0 {
                self.turns += 1;
                machine.last_turn = self.turns;
            }
        }
        shares
    }

    /// Sends the requests of a machine that are due. Together they ask for up to `share` tasks.
    fn send_requests(&mut self, position: usize, mut share: usize) {
        let is_alone = self.machines.len() == 1;
        let machine = &mut self.machines[position];
        let run = machine.run;
        while machine.open_reports < MAX_OPEN_REPORTS {
            let exchange = match machine.refused.pop_front() {
                Some(outcome) => Exchange::new(position, vec![outcome], 0),
                None if machine.outcomes.is_empty() => break,
                None => Exchange::new(position, machine.next_batch(), machine.reserve(&mut share)),
            };
            machine.open_reports += 1;
            self.requests.push(Box::pin(exchange.report(run)));
        }
        if machine.is_polling || !machine.outcomes.is_empty() || run.stopping.is_cancelled() {
            return;
        }
        let slots = machine.reserve(&mut share);
        if slots == 0 {
            return;
        }
        let wait = if is_alone { POLL_WAIT } else { Duration::ZERO };
        // The cluster rejects such a poll without waiting.
        let must_pause = machine.is_unknown || machine.unknown_tasks.len() == run.handlers.len();
        machine.is_polling = true;
        self.requests.push(Box::pin(async move {
            if must_pause {
                run.stopping.run_until_cancelled(sleep(wait)).await;
            }
            Exchange::new(position, Vec::new(), slots).poll(run, wait).await
        }));
    }

    /// Starts a wait for the machines that are in none. With `merge`, it has the others too.
    fn start_wait(&mut self, merge: bool) {
        let run = self.machines[0].run;
        let is_missing = |machine: &MachineState<'_>| !machine.is_ready && machine.wait.is_none();
        if run.stopping.is_cancelled() || !self.machines.iter().any(is_missing) {
            return;
        }
        let (worker, key) = (run.id.clone(), run.worker.key.clone());
        let mut request = WaitForTasks { worker, key, ..WaitForTasks::default() };
        let mut positions = Vec::new();
        self.last_wait += 1;
        let number = self.last_wait;
        for (position, machine) in self.machines.iter_mut().enumerate() {
            if is_missing(machine) || merge && !machine.is_ready {
                machine.wait = Some(number);
                let tasks = machine.run.handlers.keys().cloned().collect();
                request.machines.insert(machine.run.machine.clone(), tasks);
                positions.push(position);
            }
        }
        self.waits.push(Box::pin(async move {
            let wait = wait_for_tasks(&run.worker, &request);
            Waited { number, positions, response: run.stopping.run_until_cancelled(wait).await }
        }));
    }

    fn on_waited(&mut self, Waited { number, positions, response }: Waited) {
        let mut found = match response {
            Some(Ok(found)) => found,
            Some(Err(error)) => return self.fail(error),
            None => return,
        };
        for position in positions {
            let machine = &mut self.machines[position];
            let name = &machine.run.machine;
            machine.is_ready |= found.ready.contains(name);
            // A later wait or a poll supersedes the unknown names, which date from the start.
            if machine.wait.take_if(|newest| *newest == number).is_none() || machine.is_ready {
                continue;
            }
            if found.unknown_machines.contains(name) {
                machine.set_unknown();
            } else {
                machine.set_unknown_tasks(found.unknown_tasks.remove(name).unwrap_or_default());
            }
        }
        self.start_wait(found.ready.is_empty());
    }

    fn fail(&mut self, error: ClientError) {
        self.error.get_or_insert(error);
        self.machines[0].run.stopping.cancel();
    }

    fn on_attempt_end(&mut self, ended: Result<(usize, Option<Outcome>), JoinError>) {
        // An attempt catches its handler's panics, so it fails only if the runtime shuts down.
        let Ok((position, outcome)) = ended else { return };
        let machine = &mut self.machines[position];
        machine.used_slots -= 1;
        machine.outcomes.extend(outcome);
    }

    fn on_answer(&mut self, answered: Answered) {
        let Answered { exchange, response } = answered;
        let is_alone = self.machines.len() == 1;
        let position = exchange.machine;
        let machine = &mut self.machines[position];
        let is_poll = exchange.outcomes.is_empty();
        machine.used_slots -= exchange.slots;
        if is_poll {
            machine.is_polling = false;
        } else {
            machine.open_reports -= 1;
        }
        if exchange.slots > 0 {
            let has_more = |it: &Polled| it.tasks.len() >= exchange.slots;
            machine.is_ready = is_alone || response.as_ref().is_ok_and(has_more);
        }
        let polled = match response {
            Ok(polled) => polled,
            Err(error) => {
                if let Err(error) = machine.on_refusal(exchange, error) {
                    self.fail(error);
                }
                return;
            }
        };
        if is_poll {
            machine.set_unknown_tasks(polled.unknown_tasks);
        }
        for task in polled.tasks.into_iter().take(exchange.slots) {
            machine.used_slots += 1;
            let held = machine.run.leases.insert(&task, exchange.first_sent);
            let run = Arc::clone(machine.run);
            self.attempts.spawn(async move { (position, attempt(run, task, held).await) });
        }
        let mut results = polled.results.into_iter();
        let mut unprocessed = Vec::new();
        for outcome in exchange.outcomes {
            match results.next().filter(|it| it.result != ReportStatus::Unprocessed) {
                Some(result) => machine.on_result(outcome, result),
                None => unprocessed.push(outcome),
            }
        }
        for outcome in unprocessed.into_iter().rev() {
            machine.outcomes.push_front(outcome);
        }
    }
}

impl<'a> MachineState<'a> {
    fn new(run: &'a Arc<MachineRun>, is_ready: bool) -> MachineState<'a> {
        MachineState {
            run,
            used_slots: 0,
            last_turn: 0,
            is_ready,
            wait: None,
            is_polling: false,
            open_reports: 0,
            outcomes: VecDeque::new(),
            refused: VecDeque::new(),
            is_unknown: false,
            unknown_tasks: Vec::new(),
        }
    }

    /// Whether it can send a request now that may bring tasks. An outcome often leads to one.
    fn wants_slots(&self) -> bool {
        if self.run.stopping.is_cancelled() {
            false
        } else if self.outcomes.is_empty() {
            self.is_ready && !self.is_polling
        } else {
            self.open_reports < MAX_OPEN_REPORTS
        }
    }

    /// Reserves the slots for one request from `share`.
    fn reserve(&mut self, share: &mut usize) -> usize {
        let slots = (*share).min(MAX_POLL_TASKS as usize);
        *share -= slots;
        self.used_slots += slots;
        slots
    }

    /// Removes as many outcomes as fit into a request, and at least one.
    fn next_batch(&mut self) -> Vec<Outcome> {
        let mut bytes = 0;
        let fitting = self.outcomes.iter().take(MAX_REPORTS).take_while(|outcome| {
            bytes += outcome.bytes;
            bytes <= MAX_BATCH_BYTES
        });
        let len = fitting.count().max(1);
        self.outcomes.drain(..len).collect()
    }

    fn set_unknown(&mut self) {
        if !std::mem::replace(&mut self.is_unknown, true) {
            self.run.worker.warn(WorkerError::UnknownMachine { machine: self.run.machine.clone() });
        }
    }

    fn set_unknown_tasks(&mut self, tasks: Vec<String>) {
        for task in tasks.iter().filter(|task| !self.unknown_tasks.contains(task)) {
            let machine = self.run.machine.clone();
            self.run.worker.warn(WorkerError::UnknownTask { machine, task: task.clone() });
        }
        self.is_unknown = false;
        self.unknown_tasks = tasks;
    }

    fn warn_of_loss(&self, held: &HeldLease) {
        self.run.worker.warn(WorkerError::LeaseLost {
            lease: held.lease,
            machine: self.run.machine.clone(),
            instance: held.instance.clone(),
        });
    }

    fn on_result(&self, outcome: Outcome, result: ReportResult) {
        let Outcome { held, report, .. } = outcome;
        self.run.leases.remove(held.lease);
        if result.result == ReportStatus::LeaseLost {
            return self.warn_of_loss(&held);
        }
        let error = match report {
            // An error is how a handler usually obeys a cancellation.
            _ if result.result == ReportStatus::Cancelled => None,
            // The output could not be sent, but the task declares none or is already complete.
            _ if result.result == ReportStatus::Completed => None,
            Report::Fail { error, .. }
                if result.result == ReportStatus::AlreadyCompleted
                    && error.code == task::error_code::OUTPUT_INVALID =>
            {
                None
            }
            Report::Fail { error, .. } => Some(result.error.unwrap_or(error)),
            // The result has no reason if the node could not even parse the output.
            Report::Complete { .. } if result.result == ReportStatus::Failed => {
                Some(result.error.unwrap_or_else(|| task::TaskError {
                    code: task::error_code::OUTPUT_INVALID.to_owned(),
                    message: "the cluster cannot read the output".to_owned(),
                    stack: None,
                }))
            }
            Report::Complete { .. } | Report::Release { .. } => None,
        };
        if let Some(error) = error {
            self.run.worker.warn(WorkerError::Failed {
                id: held.id,
                machine: self.run.machine.clone(),
                instance: held.instance.clone(),
                code: error.code,
                message: error.message,
            });
        }
    }

    /// Returns the error if it ends the worker.
    fn on_refusal(
        &mut self,
        mut exchange: Exchange,
        error: ClientError,
    ) -> Result<(), ClientError> {
        if is_unknown_machine(&error) {
            self.set_unknown();
            for Outcome { held, .. } in exchange.outcomes {
                self.run.leases.remove(held.lease);
                self.warn_of_loss(&held);
            }
            return Ok(());
        }
        let parts = exchange.outcomes.len() + usize::from(exchange.slots > 0);
        if parts > 1 {
            self.refused.extend(exchange.outcomes);
            return Ok(());
        }
        if let Some(Outcome { held, report, .. }) = exchange.outcomes.pop() {
            if error.kind() == ErrorKind::InvalidArgument
                && matches!(report, Report::Complete { .. })
            {
                let report = TaskError::output_invalid(error).into_report(held.lease);
                self.outcomes.push_back(Outcome::new(held, report));
                return Ok(());
            }
            self.run.leases.remove(held.lease);
        } else if is_unknown_task(&error) {
            self.set_unknown_tasks(self.run.handlers.keys().cloned().collect());
            return Ok(());
        }
        Err(error)
    }
}
