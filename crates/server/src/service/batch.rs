//! Batches: many independent proposals and creations (*lines*) in one request, with one response
//! for each, in order.
//!
//! Lines go to the node without waiting for each other, so that they share disk writes. Only lines
//! for the same instance wait, in that instance's *lane*; this keeps them in order even across a
//! leader change. If a line gets no outcome, the lines queued behind it are refused, because they
//! would otherwise overtake its retry.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, VecDeque};
use std::hash::{BuildHasher, RandomState};
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::{Stream, StreamExt, stream};
use quorate::ProposeError;
use quorate_api::access::Role;
use quorate_api::batch::{LineResponse, LineResult, Mutation};
use quorate_api::outcome::{Outcome, Rejection};
use quorate_api::problem::{ProblemCode, WasApplied};
use quorate_machine::Command;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use super::write::{Submitted, WriteOptions, validate};
use super::{Interrupt, RequestContext, Service, parse_request_id};
use crate::error::{ApiError, Result};
use crate::net::connection::Reservation;

/// The server stops reading a batch while this many of its lines have no response.
const MAX_OPEN_LINES: usize = 4_096;
/// How many lines are validated before any of them is submitted.
const MAX_GROUP_LEN: usize = 256;
/// How long an interrupted batch waits for its proposals in flight. They usually commit at once,
/// which spares the client an unknown outcome.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

/// One line of a batch, as the transport has decoded it.
pub(crate) struct BatchLine {
    /// Counted from 1.
    pub(crate) number: u64,
    /// An error here affects only this line.
    pub(crate) mutation: Result<Mutation>,
    /// Covers the size of the line until it has a response.
    pub(crate) reservation: Reservation,
}

/// An authorized batch request. Once its interrupt fires, no further line is submitted.
pub(crate) struct Batch {
    service: Service,
    context: RequestContext,
    options: WriteOptions,
    pub(crate) interrupt: Interrupt,
    /// Maps an instance to the key of its lane. Instances whose keys collide share a lane.
    hasher: RandomState,
    lanes: Mutex<HashMap<u64, Lane>>,
}

/// The lines of one instance that have no response yet. Only the first can be in flight.
struct Lane {
    /// `None` if the line is being awaited, or if it was not submitted.
    first: Option<Result<Submitted, ProposeError>>,
    queued: VecDeque<ValidLine>,
}

struct ValidLine {
    command: Command,
    options: WriteOptions,
    arrived: Instant,
}

/// The place of one line in the order of responses.
struct Slot {
    number: u64,
    state: SlotState,
    _reservation: Reservation,
}

enum SlotState {
    /// The line was refused without being proposed.
    Refused(Result<Box<Rejection>>),
    /// The line is in the lane with this key.
    Open(u64),
}

impl Service {
    pub(crate) fn open_batch(&self, context: RequestContext) -> Result<Batch> {
        self.authorize(&context, Role::Proposer)?;
        if context.write.request_id.is_some() {
            return Err(ApiError::invalid_argument(
                "a batch takes request ids in its lines, not in the headers",
                r#"add `key` to each line: {"machine":"job","id":"1","event":"start","key":"k1"}"#,
            ));
        }
        Ok(Batch {
            service: self.clone(),
            options: context.write_options()?,
            interrupt: self.register_interrupt(&context)?,
            context,
            hasher: RandomState::new(),
            lanes: Mutex::default(),
        })
    }
}

impl Batch {
    /// Proposes the lines of `input` and returns their responses.
    ///
    /// The output ends without an error only if `input` did and every line has a response.
    /// Otherwise its last item is the error, and no line without a response was proposed.
    pub(crate) fn run<E: From<ApiError> + Send + 'static>(
        self,
        input: impl Stream<Item = Result<BatchLine, E>> + Send + 'static,
    ) -> impl Stream<Item = Result<LineResponse, E>> + Send {
        let (batch, (sender, slots)) = (Arc::new(self), mpsc::channel(MAX_OPEN_LINES));
        // Reading needs its own task, because a client may send many lines before it reads.
        let reader = AbortOnDropHandle::new(tokio::spawn({
            let batch = Arc::clone(&batch);
            async move { batch.interrupt.guard(batch.read(input, sender)).await? }
        }));
        stream::try_unfold(
            (batch, slots, reader, None),
            |(batch, mut slots, reader, mut cutoff)| async move {
                let Some(slot) = slots.recv().await else {
                    return reader.await.map_err(ApiError::internal)?.map(|()| None);
                };
                let result = match batch.outcome(slot.state, &mut cutoff).await {
                    Ok(outcome) => LineResult::Outcome(outcome),
                    Err(error) => LineResult::Problem(error.into_problem()),
                };
                Ok(Some((
                    LineResponse { line: slot.number, result },
                    (batch, slots, reader, cutoff),
                )))
            },
        )
    }

    async fn read<E>(
        &self,
        input: impl Stream<Item = Result<BatchLine, E>>,
        slots: mpsc::Sender<Slot>,
    ) -> Result<(), E> {
        let mut groups = pin!(input.ready_chunks(MAX_GROUP_LEN));
        while let Some(group) = groups.next().await {
            // Validate the whole group first, so that its proposals reach the node together.
            let arrived = Instant::now();
            let validate = |BatchLine { number, mutation, reservation }| {
                let line = mutation
                    .and_then(|mutation| self.validate(mutation, reservation.bytes(), arrived));
                (number, line, reservation)
            };
            let group: Vec<_> = group.into_iter().map(|line| line.map(validate)).collect();
            for line in group {
                let (number, line, reservation) = line?;
                let Ok(permit) = slots.reserve().await else { return Ok(()) };
                let state = match line {
                    Ok(Ok((lane, line))) => self.enqueue(lane, line),
                    Ok(Err(rejection)) => SlotState::Refused(Ok(Box::new(rejection))),
                    Err(error) => SlotState::Refused(Err(error)),
                };
                permit.send(Slot { number, state, _reservation: reservation });
            }
        }
        Ok(())
    }

    /// Returns the key of the line's lane and its command, or a rejection.
    fn validate(
        &self,
        mut mutation: Mutation,
        bytes: usize,
        arrived: Instant,
    ) -> Result<Result<(u64, ValidLine), Rejection>> {
        let request_id =
            parse_request_id(mutation.key.take().as_deref(), mutation.request.take().as_deref())?;
        let lane = self.hasher.hash_one((&mutation.machine, &mutation.id));
        let command = self.service.mutation_command(&self.context, mutation)?;
        if let Some(rejection) = validate(&command)? {
            return Ok(Err(rejection));
        }
        let mut options = self.options.clone();
        (options.request_id, options.bytes) =
            (request_id.map(|id| self.context.scope_request_id(id)), bytes);
        Ok(Ok((lane, ValidLine { command, options, arrived })))
    }

    fn enqueue(&self, key: u64, line: ValidLine) -> SlotState {
        match self.lanes().entry(key) {
            Entry::Occupied(lane) => lane.into_mut().queued.push_back(line),
            Entry::Vacant(lane) => {
                _ = lane.insert(Lane { first: self.submit(line), queued: VecDeque::new() })
            }
        }
        SlotState::Open(key)
    }

    fn submit(
        &self,
        ValidLine { command, mut options, arrived }: ValidLine,
    ) -> Option<Result<Submitted, ProposeError>> {
        self.interrupt.check().ok()?;
        // The cluster uses the age to detect a retry whose key it may have evicted.
        options.age = options.age.saturating_add(arrived.elapsed());
        Some(self.service.submit(options, command))
    }

    /// Waits for the outcome of a line. `cutoff` is when an interrupted batch stops waiting.
    async fn outcome(&self, state: SlotState, cutoff: &mut Option<Instant>) -> Result<Outcome> {
        let key = match state {
            SlotState::Refused(rejection) => return Ok(Outcome::Rejected(*rejection?)),
            SlotState::Open(key) => key,
        };
        let first = self.lanes().get_mut(&key).and_then(|lane| lane.first.take());
        let result = match first {
            Some(Ok(mut submitted)) => tokio::select! {
                biased;
                result = &mut submitted.pending => Ok(result),
                reason = self.drained(cutoff) => Err(reason.with_applied(WasApplied::Unknown)),
            },
            Some(Err(error)) => Ok(Err(error)),
            None => Err(self.interrupt.check().err().unwrap_or_else(blocked_by_earlier_line)),
        };
        let may_be_retried = matches!(
            result,
            Err(_)
                | Ok(Err(ProposeError::NoLeader { .. }
                    | ProposeError::Overloaded
                    | ProposeError::DiskFull
                    | ProposeError::TimedOut))
        );
        if let Entry::Occupied(mut lane) = self.lanes().entry(key) {
            match lane.get_mut().queued.pop_front() {
                Some(next) if !may_be_retried => lane.get_mut().first = self.submit(next),
                Some(_) => {}
                None => drop(lane.remove()),
            }
        }
        self.service.record_outcome(self.service.interpret(result?).await?)
    }

    /// Completes [`DRAIN_TIMEOUT`] after the interrupt has fired.
    async fn drained(&self, cutoff: &mut Option<Instant>) -> ApiError {
        let reason = self.interrupt.wait().await;
        let now = Instant::now();
        let cutoff = *cutoff.get_or_insert(now + DRAIN_TIMEOUT);
        if now < cutoff {
            tokio::time::sleep_until(cutoff).await;
        }
        reason
    }

    fn lanes(&self) -> MutexGuard<'_, HashMap<u64, Lane>> {
        self.lanes.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn blocked_by_earlier_line() -> ApiError {
    ApiError::new(
        ProblemCode::NotReady,
        "this line was not proposed because an earlier line for the same instance has no outcome",
        "send both lines again, in order",
    )
}
