//! Many proposals on one request: `POST /v1/proposals`, and the stream of the gRPC interface. Each line has an answer of its own, in the order of the lines.
//!
//! Lines go to the node as they arrive, so all of them share its writes. A line whose instance has another open line waits for its answer: lines of one
//! instance are decided in their order, also if the leader changes in between. If the cluster could not decide a line, the lines that wait
//! for it are refused: otherwise they would overtake its retry.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, VecDeque};
use std::hash::{BuildHasher, RandomState};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use quorate::{Pending, ProposeError, Proposed};
use quorate_api::batch::{BatchAnswer, BatchLine, LineOutcome};
use quorate_api::outcome::Rejection;
use quorate_api::problem::ProblemCode;
use quorate_machine::{CONTEXT_LEVEL, Command, Proposal, Reply};
use tokio::sync::mpsc;

use crate::app::App;
use crate::call::{Call, WriteHeaders, key_request, session_request};
use crate::caller::Caller;
use crate::connection::Held;
use crate::problem::Failure;
use crate::{access, transactions, translate};

/// Takes the lines of a request.
pub(crate) struct Intake {
    lanes: Arc<Lanes>,
    caller: Option<Arc<Caller>>,
    /// The headers of the request, which hold for all lines.
    headers: WriteHeaders,
    knows_roles: bool,
    /// Gives each instance its lane.
    hasher: RandomState,
    slots: mpsc::Sender<Slot>,
    /// When the caller was last found to have its roles.
    checked: Instant,
}

/// Gives the answers, in the order of the lines.
pub(crate) struct Answers {
    lanes: Arc<Lanes>,
    slots: mpsc::Receiver<Slot>,
    /// The oldest line without an answer: its lane, its proposal and its memory.
    current: Option<(u64, Sent, Held)>,
}

/// A line that waits for its turn to be answered.
enum Slot {
    /// The server has refused the line.
    Answered(Box<BatchAnswer>),
    /// The line is in this lane, and holds this memory.
    Open(u64, Held),
}

/// The lines without an answer, by a hash of their instance. If two instances have the same hash, their lines only wait longer.
struct Lanes {
    app: App,
    timeout: Option<Duration>,
    open: Mutex<HashMap<u64, Lane>>,
}

/// The open lines of one instance. Only the first line was sent to the node.
struct Lane {
    /// `None` while [`Answers`] waits for this line, and if the line before it was not decided.
    first: Option<Sent>,
    later: VecDeque<CheckedLine>,
}

/// A valid line, and the time of its arrival.
type CheckedLine = (Command, WriteHeaders, Instant);
type Sent = Result<Pending<Reply>, ProposeError>;

/// Begins to take the lines of a request.
pub(crate) fn lines(app: &App, call: &Call) -> Result<(Intake, Answers), Failure> {
    let (slots, taken) = mpsc::channel(LINES_OPEN_MAX);
    let lanes = Arc::new(Lanes { app: app.clone(), timeout: call.timeout()?, open: Mutex::default() });
    let headers = call.write_headers()?;
    if headers.request_id.is_some() {
        return Err(Failure::malformed(
            "a request id stands in each line, and not in the headers",
            r#"write {"machine":"job","id":"1","event":"start","key":"k1"}"#,
        ));
    }
    let intake = Intake {
        lanes: Arc::clone(&lanes),
        caller: call.caller.clone(),
        headers,
        knows_roles: app.node.inspect(|status| status.feature_level) >= u64::from(CONTEXT_LEVEL),
        hasher: RandomState::new(),
        slots,
        checked: Instant::now(),
    };
    Ok((intake, Answers { lanes, slots: taken, current: None }))
}

impl Intake {
    /// Takes lines with their memory. Waits while too many lines have no answer yet. False if the client has gone.
    pub(crate) async fn take(
        &mut self,
        lines: impl IntoIterator<Item = (Result<BatchLine, Failure>, Held)>,
    ) -> bool {
        let arrived = Instant::now();
        // All lines are checked before the first is sent, so that they reach the node together and share a write.
        let check = |(line, held): (Result<BatchLine, Failure>, Held)| {
            let lane = |line: &BatchLine| self.hasher.hash_one((&line.machine, &line.id));
            (line.as_ref().map_or(0, lane), line.and_then(|line| self.command(line)), held)
        };
        let checked: Vec<_> = lines.into_iter().map(check).collect();
        for (lane, command, held) in checked {
            let Ok(place) = self.slots.reserve().await else { return false };
            let refused = |answer| Slot::Answered(Box::new(answer));
            // The client decides how long a line waits for its place, so the token is checked after the wait.
            if self.checked.elapsed() > CHECK_INTERVAL {
                self.checked = Instant::now();
                if !access::is_valid(&self.lanes.app, self.caller.as_deref()).await {
                    let what = "the token was revoked, or has other roles now";
                    let failure = Failure::new(ProblemCode::Unauthenticated, what, "connect again");
                    place.send(refused(BatchAnswer::Problem(failure.into_problem())));
                    return false;
                }
            }
            place.send(match command {
                Err(failure) => refused(BatchAnswer::Problem(failure.into_problem())),
                Ok(Err(rejection)) => refused(BatchAnswer::Outcome(LineOutcome::Rejected(rejection))),
                Ok(Ok((command, headers))) => {
                    self.lanes.add(lane, (command, headers, arrived));
                    Slot::Open(lane, held)
                }
            });
        }
        true
    }

    /// The command of a line with its request id. The inner error is a rejection.
    fn command(&self, line: BatchLine) -> Result<Result<(Command, WriteHeaders), Rejection>, Failure> {
        let id = match (&line.key, &line.request) {
            (None, None) => None,
            (Some(key), None) => Some(key_request(key)?),
            (None, Some(text)) => Some(session_request(text)?),
            (Some(_), Some(_)) => {
                return Err(Failure::malformed("both key and request are set", "write one of them"));
            }
        };
        let request_id = match &self.caller {
            Some(caller) => id.map(|id| caller.own_request(id)),
            None => id,
        };
        let mut command = transactions::command(self.caller.as_ref(), line.into_step())?;
        if let Command::Propose(Proposal { roles, .. }) = &mut command
            && !self.knows_roles
        {
            *roles = None;
        }
        let headers = WriteHeaders { request_id, ..self.headers.clone() };
        Ok(translate::check(&command)?.map(|()| (command, headers)))
    }
}

impl Lanes {
    /// Sends a line to the node, unless its lane has an open line.
    fn add(&self, lane: u64, line: CheckedLine) {
        match self.open().entry(lane) {
            Entry::Occupied(lane) => lane.into_mut().later.push_back(line),
            Entry::Vacant(lane) => {
                let first = Some(self.send(line));
                lane.insert(Lane { first, later: VecDeque::new() });
            }
        }
    }

    /// The first line of a lane has its answer. Sends the next line, if the first one was decided.
    fn advance(&self, lane: u64, is_decided: bool) {
        let mut open = self.open();
        let Entry::Occupied(mut lane) = open.entry(lane) else { unreachable!("each open line has a lane") };
        match lane.get_mut().later.pop_front() {
            Some(line) => lane.get_mut().first = is_decided.then(|| self.send(line)),
            None => drop(lane.remove()),
        }
    }

    fn send(&self, (command, mut headers, arrived): CheckedLine) -> Sent {
        // The cluster may have forgotten the key of the line while the line waited here.
        headers.age = headers.age.saturating_add(arrived.elapsed());
        self.app.begin(headers, command, false, self.timeout)
    }

    fn open(&self) -> MutexGuard<'_, HashMap<u64, Lane>> {
        // Every change is one step, so a panic elsewhere cannot leave an inconsistent state.
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Answers {
    /// The next answer; `None` after the last one. If this is cancelled, no answer is lost.
    pub(crate) async fn next(&mut self) -> Option<BatchAnswer> {
        let (lane, sent, _) = match &mut self.current {
            Some(current) => current,
            None => match self.slots.recv().await? {
                Slot::Answered(answer) => return Some(*answer),
                Slot::Open(lane, held) => {
                    let sent = self.lanes.open().get_mut(&lane).and_then(|lane| lane.first.take());
                    let Some(sent) = sent else {
                        self.lanes.advance(lane, false);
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
            Ok(pending) => pending.answer().await,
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

fn answer(app: &App, proposed: Result<Proposed<Reply>, ProposeError>) -> BatchAnswer {
    let outcome = match proposed {
        Ok(Proposed { reply, .. }) => translate::line_outcome(reply),
        Err(error) => translate::refused(&error, &app.telemetry).map(LineOutcome::Rejected),
    };
    match outcome {
        Ok(outcome) => {
            app.telemetry.count_outcome(match &outcome {
                LineOutcome::Created(_) => "created",
                LineOutcome::Committed(_) => "committed",
                LineOutcome::Ignored(_) => "ignored",
                LineOutcome::Rejected(rejection) => rejection.code.as_str(),
            });
            BatchAnswer::Outcome(outcome)
        }
        Err(failure) => BatchAnswer::Problem(failure.into_problem()),
    }
}

/// The interval in which the roles of the caller are looked up again.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The maximum number of lines of one request without an answer.
const LINES_OPEN_MAX: usize = 4_096;
