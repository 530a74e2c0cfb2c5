//! The main loop of a worker, which keeps its slots busy.
//!
//! A slot is free, set aside for a request that may bring a task, or used by an attempt. Outcomes
//! go out in a poll for the slots that they have freed, so a busy worker needs one round trip for
//! each task at most. Slots that stay free go to a long poll.

use std::collections::VecDeque;
use std::sync::Arc;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use quorate_api::task::{self, MAX_POLL_TASKS, MAX_REPORTS, Report, ReportResult, ReportStatus};
use tokio::task::{JoinError, JoinSet};

use super::attempt::{Outcome, attempt};
use super::exchange::{Answered, Exchange};
use super::{Run, TaskError, WorkerError};
use crate::{ClientError, ErrorKind, MAX_BATCH_BYTES};

/// While this many requests with reports are open, further outcomes collect into a batch.
const MAX_OPEN_REPORTS: usize = 4;

type Requests<'a> = FuturesUnordered<BoxFuture<'a, Answered>>;

pub(super) struct Dispatcher<'a> {
    run: &'a Arc<Run>,
    free_slots: usize,
    attempts: JoinSet<Option<Outcome>>,
    outcomes: VecDeque<Outcome>,
    /// The outcomes of requests that were refused as a whole. Each is sent again by itself, so that
    /// whatever was wrong with the request does not affect the others.
    refused: VecDeque<Outcome>,
    reports: Requests<'a>,
    /// Has at most one request.
    long_poll: Requests<'a>,
    /// The error that has stopped the worker.
    error: Option<ClientError>,
}

impl<'a> Dispatcher<'a> {
    pub(super) fn new(run: &'a Arc<Run>) -> Dispatcher<'a> {
        Dispatcher {
            run,
            free_slots: run.worker.concurrency,
            attempts: JoinSet::new(),
            outcomes: VecDeque::new(),
            refused: VecDeque::new(),
            reports: Requests::new(),
            long_poll: Requests::new(),
            error: None,
        }
    }

    /// Returns when the worker is stopping and has nothing left to do.
    pub(super) async fn dispatch(&mut self) {
        loop {
            while let Some(ended) = self.attempts.try_join_next() {
                self.on_attempt_end(ended);
            }
            self.send_requests();
            tokio::select! {
                Some(ended) = self.attempts.join_next() => {
                    self.on_attempt_end(ended);
                    // Short handlers of the same poll end now too, and can share the request.
                    tokio::task::yield_now().await;
                }
                Some(answered) = self.reports.next() => self.on_answer(answered),
                Some(answered) = self.long_poll.next() => self.on_answer(answered),
                else => return,
            }
        }
    }

    pub(super) fn into_result(self) -> Result<(), ClientError> {
        self.error.map_or(Ok(()), Err)
    }

    fn send_requests(&mut self) {
        while self.reports.len() < MAX_OPEN_REPORTS {
            let exchange = match self.refused.pop_front() {
                Some(outcome) => Exchange::new(vec![outcome], 0),
                None if self.outcomes.is_empty() => break,
                None => Exchange::new(self.next_batch(), self.reserve_slots()),
            };
            self.reports.push(Box::pin(exchange.report(self.run)));
        }
        if self.long_poll.is_empty() && self.outcomes.is_empty() {
            let slots = self.reserve_slots();
            if slots > 0 {
                let poll = Exchange::new(Vec::new(), slots).long_poll(self.run);
                self.long_poll.push(Box::pin(poll));
            }
        }
    }

    fn reserve_slots(&mut self) -> usize {
        if self.run.stopping.is_cancelled() {
            return 0;
        }
        let slots = self.free_slots.min(MAX_POLL_TASKS as usize);
        self.free_slots -= slots;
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

    fn on_attempt_end(&mut self, ended: Result<Option<Outcome>, JoinError>) {
        self.free_slots += 1;
        // An attempt catches its handler's panics, so it fails only if the runtime shuts down.
        if let Ok(Some(outcome)) = ended {
            self.outcomes.push_back(outcome);
        }
    }

    fn on_answer(&mut self, answered: Answered) {
        let Answered { exchange, response } = answered;
        self.free_slots += exchange.slots;
        let polled = match response {
            Ok(polled) => polled,
            Err(error) => return self.on_refusal(exchange, error),
        };
        for task in polled.tasks.into_iter().take(exchange.slots) {
            self.free_slots -= 1;
            let held = self.run.leases.insert(&task, exchange.first_sent);
            self.attempts.spawn(attempt(Arc::clone(self.run), task, held));
        }
        let mut results = polled.results.into_iter();
        let mut unprocessed = Vec::new();
        for outcome in exchange.outcomes {
            match results.next().filter(|it| it.result != ReportStatus::Unprocessed) {
                Some(result) => self.on_result(outcome, result),
                None => unprocessed.push(outcome),
            }
        }
        for outcome in unprocessed.into_iter().rev() {
            self.outcomes.push_front(outcome);
        }
    }

    fn on_result(&self, outcome: Outcome, result: ReportResult) {
        let Outcome { held, report, .. } = outcome;
        self.run.leases.remove(held.lease);
        let instance = held.instance.clone();
        if result.result == ReportStatus::LeaseLost {
            // A lease that ends before its time was ended on purpose, as by the handler's
            // transaction.
            if !held.is_fresh() {
                self.run.warn(WorkerError::LeaseLost { lease: held.lease, instance });
            }
            return;
        }
        let error = match report {
            // An error is how a handler usually obeys a cancellation.
            _ if result.result == ReportStatus::Cancelled => None,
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
            self.run.warn(WorkerError::Failed {
                id: held.id,
                instance,
                code: error.code,
                message: error.message,
            });
        }
    }

    fn on_refusal(&mut self, mut exchange: Exchange, error: ClientError) {
        let parts = exchange.outcomes.len() + usize::from(exchange.slots > 0);
        if parts > 1 {
            self.refused.extend(exchange.outcomes);
            return;
        }
        if let Some(Outcome { held, report, .. }) = exchange.outcomes.pop() {
            if error.kind() == ErrorKind::InvalidArgument
                && matches!(report, Report::Complete { .. })
            {
                let report = TaskError::output_invalid(error).into_report(held.lease);
                self.outcomes.push_back(Outcome::new(held, report));
                return;
            }
            self.run.leases.remove(held.lease);
        }
        self.error.get_or_insert(error);
        self.run.stopping.cancel();
    }
}
