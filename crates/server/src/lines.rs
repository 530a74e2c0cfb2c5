//! Batch requests: `POST /v1/proposals` and its gRPC stream. A *line* is one proposal or creation. The lines are answered in order.
//!
//! Lines go to the node as they arrive, so that they share disk writes. Each instance has a queue (a *lane*), in which a line waits for the answer to
//! the previous line. So the lines of one instance are applied in order, even if the leader changes. If a line gets no outcome, the lines that wait
//! behind it are refused: otherwise they would overtake its retry.
//!
//! Each response has the number of its line. A batch is complete only if the reader calls [`Intake::finish`]; any other end is reported as a cut.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, VecDeque};
use std::hash::{BuildHasher, RandomState};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use quorate::{ProposeError, Proposed};
use quorate_api::batch::{BatchAnswer, BatchEnd, LineResponse, Mutation};
use quorate_api::outcome::{Outcome, Rejection};
use quorate_api::problem::{Problem, ProblemCode};
use quorate_machine::{Command, Reply};
use tokio::sync::mpsc;

use crate::app::{App, Submitted};
use crate::call::{Call, WriteHeaders, key_request, session_request};
use crate::caller::Caller;
use crate::connection::Held;
use crate::interrupt::Interrupt;
use crate::problem::Failure;
use crate::{transactions, translate};

/// The input side of a batch request: validates each line (one proposal or creation) and sends it to the node.
pub(crate) struct Intake {
    lanes: Arc<Lanes>,
    caller: Option<Arc<Caller>>,
    /// The headers of the batch request, which apply to all its lines.
    headers: WriteHeaders,
    /// Hashes the machine name and the instance id to the key of the instance's queue (`Lane`).
    hasher: RandomState,
    slots: mpsc::Sender<(u64, Slot)>,
}

/// The output side of a batch request: returns the answers in the order of the request lines.
pub(crate) struct Answers {
    lanes: Arc<Lanes>,
    slots: mpsc::Receiver<(u64, Slot)>,
    /// The number of the request line that was taken from `slots` last.
    line: u64,
    /// The number of responses so far.
    responses: u64,
    /// The proposal whose answer the client gets next. The fields are: its key in `Lanes`, the sent proposal, and its memory reservation.
    current: Option<(u64, Sent, Held)>,
    /// After an interrupt: the time at which the server stops waiting for the proposals in flight.
    cutoff: Option<tokio::time::Instant>,
}

/// A placeholder for the answer to one proposal of a batch request. The slots are queued, so that the answers have the same order as the proposals.
/// Each is queued with the number of its request line.
enum Slot {
    /// The answer to a line of a batch request that the server refused without proposing it.
    Answered(Box<BatchAnswer>),
    /// A proposal that has no answer yet. The `u64` is its key in `Lanes`. `Held` is its memory reservation.
    Open(u64, Held),
}

/// The unanswered proposals of one batch request from a client, in one queue for each instance. The map key is a hash of the machine name and the
/// instance id. If two hashes collide, the two instances share a queue.
struct Lanes {
    app: App,
    timeout: Option<Duration>,
    open: Mutex<HashMap<u64, Lane>>,
    /// How the input ended. The first reason counts.
    end: OnceLock<Result<(), Problem>>,
    interrupt: Interrupt,
}

/// A queue of unanswered proposals that belong to the same client request and the same instance. Only the proposal at the front can be in progress.
/// The others wait for its answer.
struct Lane {
    /// The proposal at the front of the queue, already sent to the node. It is `None` in two cases:
    /// - [`Answers`] has taken the proposal and is awaiting its answer.
    /// - The proposal was not sent, because an earlier proposal for the same instance got no outcome, or the batch was interrupted.
    first: Option<Sent>,
    later: VecDeque<CheckedLine>,
}

/// A validated line of a batch request: its command, its headers and the time of its arrival.
type CheckedLine = (Command, WriteHeaders, Instant);
type Sent = Result<Submitted, ProposeError>;

/// Creates the input side and the output side of a batch request. Once `interrupt` fires, no further line is proposed.
pub(crate) fn lines(app: &App, call: &Call, interrupt: Interrupt) -> Result<(Intake, Answers), Failure> {
    let (slots, taken) = mpsc::channel(MAX_LINES_OPEN);
    let lanes = Arc::new(Lanes {
        app: app.clone(),
        timeout: call.timeout()?,
        open: Mutex::default(),
        end: OnceLock::new(),
        interrupt,
    });
    let headers = call.write_headers()?;
    if headers.request_id.is_some() {
        return Err(Failure::invalid_argument(
            "put a request id in each line, not in the headers",
            r#"write {"machine":"job","id":"1","event":"start","key":"k1"}"#,
        ));
    }
    let intake = Intake {
        lanes: Arc::clone(&lanes),
        caller: call.caller.clone(),
        headers,
        hasher: RandomState::new(),
        slots,
    };
    Ok((intake, Answers { lanes, slots: taken, line: 0, responses: 0, current: None, cutoff: None }))
}

impl Intake {
    /// Ends the input: `Ok` if the whole request was read. The lines that were taken still get their responses.
    pub(crate) fn finish(&self, result: Result<(), Failure>) {
        let _ = self.lanes.end.set(result.map_err(Failure::into_problem));
    }

    /// Submits lines of a batch, each with its number. Waits while too many lines are unanswered. Returns false if the client has disconnected.
    pub(crate) async fn take(
        &mut self,
        lines: impl IntoIterator<Item = (u64, (Result<Mutation, Failure>, Held))>,
    ) -> bool {
        let arrived = Instant::now();
        // Validate all batch lines first and then propose them, so that the proposals reach the node together and share one disk write.
        let check = |(number, (line, held)): (u64, (Result<Mutation, Failure>, Held))| {
            let lane = |line: &Mutation| self.hasher.hash_one((&line.machine, &line.id));
            (number, line.as_ref().map_or(0, lane), line.and_then(|line| self.command(line)), held)
        };
        let checked: Vec<_> = lines.into_iter().map(check).collect();
        for (number, lane, command, held) in checked {
            let Ok(place) = self.slots.reserve().await else { return false };
            let refused = |answer| Slot::Answered(Box::new(answer));
            let slot = match command {
                Err(failure) => refused(BatchAnswer::Problem(failure.into_problem())),
                Ok(Err(rejection)) => refused(BatchAnswer::Outcome(Outcome::Rejected(rejection))),
                Ok(Ok((command, headers))) => {
                    let headers = WriteHeaders { bytes: held.bytes(), ..headers };
                    self.lanes.add(lane, (command, headers, arrived));
                    Slot::Open(lane, held)
                }
            };
            place.send((number, slot));
        }
        true
    }

    /// Converts one line of a batch request into a command. Also returns the batch's headers, with the request id of this line. Returns `Ok(Err(_))`
    /// if validation rejects the command.
    fn command(&self, line: Mutation) -> Result<Result<(Command, WriteHeaders), Rejection>, Failure> {
        let id = match (&line.key, &line.request) {
            (None, None) => None,
            (Some(key), None) => Some(key_request(key)?),
            (None, Some(text)) => Some(session_request(text)?),
            (Some(_), Some(_)) => {
                return Err(Failure::invalid_argument("both key and request are set", "write one of them"));
            }
        };
        let request_id = match &self.caller {
            Some(caller) => id.map(|id| caller.own_request(id)),
            None => id,
        };
        let command = transactions::command(self.caller.as_ref(), line)?;
        let headers = WriteHeaders { request_id, ..self.headers.clone() };
        Ok(translate::check(&command)?.map(|()| (command, headers)))
    }
}

impl Lanes {
    /// Sends one proposal of a batch request to the node. If an earlier proposal of the batch for the same instance has no answer yet, queues the new
    /// proposal instead.
    fn add(&self, lane: u64, line: CheckedLine) {
        match self.open().entry(lane) {
            Entry::Occupied(lane) => lane.into_mut().later.push_back(line),
            Entry::Vacant(lane) => {
                let first = self.send(line);
                lane.insert(Lane { first, later: VecDeque::new() });
            }
        }
    }

    /// Removes the finished proposal from the front of an instance's queue. Sends the next proposal to the node only if `is_decided` is true.
    /// `is_decided` is false if the client may have to retry the finished proposal, for example after a timeout.
    fn advance(&self, lane: u64, is_decided: bool) {
        let mut open = self.open();
        let Entry::Occupied(mut lane) = open.entry(lane) else { unreachable!("each open line has a lane") };
        match lane.get_mut().later.pop_front() {
            Some(line) => lane.get_mut().first = is_decided.then(|| self.send(line)).flatten(),
            None => drop(lane.remove()),
        }
    }

    /// Sends a proposal to the node, unless the batch is interrupted.
    fn send(&self, (command, mut headers, arrived): CheckedLine) -> Option<Sent> {
        self.interrupt.check().ok()?;
        // Add the queueing time to the request's age. The cluster uses the age to detect a retry whose idempotency key it may have forgotten.
        headers.age = headers.age.saturating_add(arrived.elapsed());
        Some(self.app.begin(headers, command, false, self.timeout))
    }

    fn open(&self) -> MutexGuard<'_, HashMap<u64, Lane>> {
        // A poisoned lock is safe to use: every update is a single step, so a panic cannot leave the data inconsistent.
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Answers {
    /// The next response; `None` after the last one. Cancel-safe: no response is lost if the future is dropped.
    pub(crate) async fn next(&mut self) -> Option<LineResponse> {
        let answer = self.next_answer().await?;
        self.responses += 1;
        Some(LineResponse { line: self.line, answer })
    }

    /// How the batch ended. Call this after `next` has returned `None`: then no line without a response was proposed.
    pub(crate) fn end(&self) -> BatchEnd {
        let hint = "send the lines without a response to another node";
        let error = match self.lanes.end.get() {
            Some(end) => end.clone().err(),
            None => Some(Problem::new(ProblemCode::Stopping, "this node is stopping", hint)),
        };
        BatchEnd { complete: error.is_none(), responses: self.responses, error }
    }

    async fn next_answer(&mut self) -> Option<BatchAnswer> {
        let (lane, sent, _) = match &mut self.current {
            Some(current) => current,
            None => match self.slots.recv().await.inspect(|(line, _)| self.line = *line)?.1 {
                Slot::Answered(answer) => return Some(*answer),
                Slot::Open(lane, held) => {
                    let sent = self.lanes.open().get_mut(&lane).and_then(|lane| lane.first.take());
                    let Some(sent) = sent else {
                        self.lanes.advance(lane, false);
                        if let Err(reason) = self.lanes.interrupt.check() {
                            return Some(BatchAnswer::Problem(reason.into_problem()));
                        }
                        let what =
                            "this line was not sent, because an earlier line of its instance has no outcome";
                        let failure = Failure::new(
                            ProblemCode::NotReady,
                            what,
                            "send both lines again, in their order",
                        );
                        return Some(BatchAnswer::Problem(failure.into_problem()));
                    };
                    self.current.insert((lane, sent, held))
                }
            },
        };
        let proposed = match sent {
            Ok(pending) => tokio::select! {
                biased;
                proposed = pending.answer() => proposed,
                reason = give_up(&self.lanes.interrupt, &mut self.cutoff) => {
                    self.lanes.advance(*lane, false);
                    self.current = None;
                    return Some(BatchAnswer::Problem(reason.maybe_applied().into_problem()));
                }
            },
            Err(error) => Err(error.clone()),
        };
        let is_open = matches!(
            proposed,
            Err(ProposeError::NoLeader { .. }
                | ProposeError::Overloaded
                | ProposeError::DiskFull
                | ProposeError::TimedOut)
        );
        self.lanes.advance(*lane, !is_open);
        self.current = None;
        Some(answer(&self.lanes.app, proposed))
    }
}

/// Completes [`DRAIN_TIMEOUT`] after the interrupt.
async fn give_up(interrupt: &Interrupt, cutoff: &mut Option<tokio::time::Instant>) -> Failure {
    let reason = interrupt.wait().await;
    let now = tokio::time::Instant::now();
    let cutoff = *cutoff.get_or_insert(now + DRAIN_TIMEOUT);
    if now < cutoff {
        tokio::time::sleep_until(cutoff).await;
    }
    reason
}

fn answer(app: &App, proposed: Result<Proposed<Reply>, ProposeError>) -> BatchAnswer {
    let outcome = match proposed {
        Ok(Proposed { reply, .. }) => translate::line_outcome(reply),
        Err(error) => translate::refused(&error, &app.telemetry).map(Outcome::Rejected),
    };
    match outcome {
        Ok(outcome) => {
            app.telemetry.count_outcome(match &outcome {
                Outcome::Created(_) => "created",
                Outcome::Committed(_) => "committed",
                Outcome::Ignored(_) => "ignored",
                Outcome::Rejected(rejection) => rejection.code.as_str(),
            });
            BatchAnswer::Outcome(outcome)
        }
        Err(failure) => BatchAnswer::Problem(failure.into_problem()),
    }
}

/// How long an interrupted batch waits for its proposals in flight. They usually commit at once, which spares the client an unknown outcome.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);
/// The maximum number of unanswered lines in one batch request.
const MAX_LINES_OPEN: usize = 4_096;
