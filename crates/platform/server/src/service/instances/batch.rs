//! Batches: many independent proposals and creations (*lines*) in one request, with one response
//! for each, in order.
//!
//! Consecutive lines go to the node as a *group*, which is one log entry and so keeps its order.
//! Many groups are in flight concurrently, and a leader change may reorder them. A line therefore
//! waits while another group holds a line of its instance. If that group receives no outcome, the
//! line is refused, because it would otherwise overtake the retry.
//!
//! An entry has one actor, one trace and one age, so a line that differs in them starts a new group.
//!
//! An entry has a budget of work, so only the first lines of an expensive group may be applied. The
//! others wait again, and go into a new group (ADR 8).

use std::collections::VecDeque;
use std::hash::BuildHasher;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use foldhash::fast::RandomState;
use foldhash::{HashMap, HashSet};
use futures_util::future::OptionFuture;
use futures_util::{Stream, stream};
use quorate::group::{GroupCommand, MAX_GROUP_LEN};
use quorate::{ProposeError, Proposed};
use quorate_api::access::Role;
use quorate_api::batch::{LineResponse, LineResult, Mutation};
use quorate_api::outcome::{Outcome, Rejection};
use quorate_api::problem::{ProblemCode, WasApplied};
use quorate_machine::{Registry, Reply};
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;
use tracing::Span;

use crate::error::{ApiError, Result};
use crate::net::connection::Reservation;
use crate::service::request::write::{WriteOptions, is_busy, validate};
use crate::service::{Interrupt, RequestContext, Service, parse_actor, parse_request_id};
use crate::telemetry::{ProposalContext, record_status};

/// The server stops reading a batch while this many of its lines have no response.
const MAX_OPEN_LINES: usize = 4_096;
/// How many lines are validated before any of them is submitted.
const MAX_CHUNK_LEN: usize = 2 * MAX_GROUP_LEN;
/// The maximum size of a group with more than one line.
const MAX_GROUP_BYTES: usize = 128 << 10;
/// How long an interrupted batch waits for its proposals in flight. They usually commit
/// immediately, which spares the client an unknown outcome.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

/// One line of a batch, as the handler has decoded it.
pub(crate) struct BatchLine {
    /// Counted from 1.
    pub(crate) number: u64,
    /// An error here affects only this line.
    pub(crate) mutation: Result<Mutation>,
    /// Covers the size of the line until it has a response. Several lines may share one.
    pub(crate) reservation: Arc<Reservation>,
}

/// An authorized batch request. Once its interrupt fires, no further line is submitted.
pub(crate) struct Batch {
    service: Service,
    context: RequestContext,
    options: WriteOptions,
    /// When the batch was authorized. Its lines age from then on.
    started: Instant,
    pub(crate) interrupt: Interrupt,
    /// Maps an instance to its key. Instances whose keys collide wait for each other.
    hasher: RandomState,
    pipeline: Mutex<Pipeline>,
}

/// The valid lines that have no response yet.
#[derive(Default)]
struct Pipeline {
    /// The lines that are not submitted yet or must be submitted again, in order.
    waiting: Vec<ValidLine>,
    /// The submitted groups, oldest first.
    groups: VecDeque<Group>,
    /// Closed once the newest group has been submitted. The next one waits for that, to keep the order.
    last_submitted: Option<oneshot::Receiver<()>>,
    /// The instances that have a line in a group without a result.
    busy: HashSet<u64>,
    /// The instances that have a line without an outcome. Their later lines are refused.
    failed: HashSet<u64>,
    /// The results by line number. `None` if the line was refused while it was waiting.
    results: HashMap<u64, Option<Result<Proposed<Reply>, Failure>>>,
}

struct ValidLine {
    number: u64,
    instance: u64,
    command: GroupCommand<Registry>,
    overrides: Overrides,
}

/// The options that a line sets for itself, instead of those of the request.
#[derive(PartialEq, Eq)]
struct Overrides {
    age: Option<Duration>,
    actor: Option<String>,
    /// Set only if the trace is sampled.
    trace: Option<ProposalContext>,
}

struct Group {
    lines: Vec<ValidLine>,
    /// Waits for the client's turn, submits the lines, and waits for their replies. It is a task, so
    /// that a client which stops reading does not keep its window full. `None` if the batch was
    /// interrupted before the lines were submitted.
    task: AbortOnDropHandle<Option<Result<Proposed<Replies>, ProposeError>>>,
}

type Replies = Vec<Result<Reply, ProposeError>>;

/// Why a submitted line has no reply.
#[derive(Clone)]
enum Failure {
    Propose(ProposeError),
    /// The batch was interrupted and has stopped waiting.
    Abandoned,
}

/// A line that waits for its turn in the order of responses.
struct OpenLine {
    number: u64,
    /// Set if the line was refused before it entered the pipeline.
    refusal: Option<Result<Box<Rejection>>>,
    span: Span,
    _reservation: Arc<Reservation>,
}

/// Takes the open lines of a batch in order, and waits for their outcomes.
struct Responder {
    batch: Arc<Batch>,
    open_lines: mpsc::Receiver<OpenLine>,
    /// The line that has ended the last run, because it had no result yet.
    next_line: Option<OpenLine>,
    /// When an interrupted batch stops waiting.
    cutoff: Option<Instant>,
}

impl Responder {
    /// Waits for the next response, and adds those after it that are ready. Returns `None` once
    /// reading has ended and all lines have a response.
    async fn next_run(&mut self) -> Option<Vec<LineResponse>> {
        let mut line = match self.next_line.take() {
            Some(line) => line,
            None => self.open_lines.recv().await?,
        };
        let mut responses = Vec::with_capacity(MAX_GROUP_LEN.min(1 + self.open_lines.len()));
        loop {
            let outcome = self.batch.outcome(line.number, line.refusal, &mut self.cutoff).await;
            let codes =
                outcome.as_ref().map_or_else(|error| error.0.status_codes(), Outcome::status_codes);
            record_status(&line.span, codes.status);
            let result = match outcome {
                Ok(outcome) => LineResult::Outcome(outcome),
                Err(error) => LineResult::Problem(error.into_problem()),
            };
            responses.push(LineResponse { line: line.number, result });

            let Ok(next) = self.open_lines.try_recv() else { return Some(responses) };
            if responses.len() == MAX_GROUP_LEN || !self.batch.has_result(&next) {
                self.next_line = Some(next);
                return Some(responses);
            }
            line = next;
        }
    }
}

impl Service {
    pub(crate) fn open_batch(&self, context: RequestContext) -> Result<Batch> {
        // Handlers share requests for their appends. Each line is authorized too.
        self.authorize(&context, Role::Worker)?;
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
            started: Instant::now(),
            hasher: RandomState::default(),
            pipeline: Mutex::default(),
        })
    }
}

impl Batch {
    /// Proposes the lines of `input` and returns their responses, in runs of those that are ready
    /// together.
    ///
    /// The output ends without an error only if every line has a response.
    /// Otherwise its last item is the error, and no line without a response was proposed.
    pub(crate) fn run(
        self,
        input: impl Iterator<Item = BatchLine> + Send + 'static,
    ) -> impl Stream<Item = Result<Vec<LineResponse>>> + Send {
        let batch = Arc::new(self);
        let (sender, open_lines) = mpsc::channel(MAX_OPEN_LINES);
        // A separate task submits the lines, so that it continues while the client is not reading.
        let reader = AbortOnDropHandle::new(tokio::spawn({
            let batch = Arc::clone(&batch);
            async move { batch.interrupt.guard(batch.read(input, sender)).await? }
        }));
        let responder = Responder { batch, open_lines, next_line: None, cutoff: None };
        stream::try_unfold((responder, reader), |(mut responder, reader)| async move {
            match responder.next_run().await {
                Some(responses) => Ok(Some((responses, (responder, reader)))),
                None => reader.await.map_err(ApiError::internal)?.map(|()| None),
            }
        })
    }

    async fn read(
        &self,
        mut input: impl Iterator<Item = BatchLine>,
        open_lines: mpsc::Sender<OpenLine>,
    ) -> Result<()> {
        loop {
            let chunk: Vec<_> = input.by_ref().take(MAX_CHUNK_LEN).collect();
            if chunk.is_empty() {
                return Ok(());
            }
            let Ok(permits) = open_lines.reserve_many(chunk.len()).await else { return Ok(()) };
            let has_key =
                |line: &BatchLine| line.mutation.as_ref().is_ok_and(|it| it.key.is_some());
            if chunk.iter().any(has_key) {
                self.service.pace_keys(&self.options).await?;
            }
            let mut valid = Vec::new();
            let mut open = Vec::new();
            for BatchLine { number, mut mutation, reservation } in chunk {
                let trace = mutation.as_mut().ok().and_then(|line| line.trace.take());
                let traceparent = trace.as_ref().and_then(|trace| trace.traceparent.clone());
                let span = self.context.call_span(trace);
                let trace = ProposalContext::of(&span, traceparent.as_deref());
                let validated = mutation.and_then(|line| self.validate(number, line, trace));
                let refusal = match validated {
                    Ok(Ok(line)) => {
                        valid.push(line);
                        None
                    }
                    Ok(Err(rejection)) => Some(Ok(Box::new(rejection))),
                    Err(error) => Some(Err(error)),
                };
                open.push(OpenLine { number, refusal, span, _reservation: reservation });
            }
            // No await from here on: a submitted line must be queued for its response even if reading is cancelled.
            let mut pipeline = self.pipeline();
            pipeline.waiting.append(&mut valid);
            self.dispatch(&mut pipeline);
            permits.zip(open).for_each(|(permit, open_line)| permit.send(open_line));
        }
    }

    fn validate(
        &self,
        number: u64,
        mut mutation: Mutation,
        trace: Option<ProposalContext>,
    ) -> Result<Result<ValidLine, Rejection>> {
        let request_id =
            parse_request_id(mutation.key.take().as_deref(), mutation.request.take().as_deref())?;
        let request_id = request_id.map(|id| self.context.scope_request_id(id));
        let is_creation =
            mutation.event.is_none() && mutation.to.is_none() && mutation.stream.is_none();
        if is_creation && mutation.id.is_empty() && std::mem::take(&mut mutation.generate_id) {
            mutation.id = super::generate_id(&mutation.machine, request_id.as_ref())?;
        }
        let overrides = Overrides {
            age: mutation.age_ms.take().map(Duration::from_millis),
            actor: match parse_actor(mutation.actor.take().as_deref())? {
                Some(user) => self.context.recorded_actor(Some(user))?,
                None => None,
            },
            trace,
        };
        let instance = self.hasher.hash_one((&mutation.machine, &mutation.id));
        let command = self.service.mutation_command(&self.context, mutation)?;
        if let Some(rejection) = validate(&command)? {
            return Ok(Err(rejection));
        }

        let command = GroupCommand::new(&command, request_id.as_ref())?;
        Ok(Ok(ValidLine { number, instance, command, overrides }))
    }

    /// Submits or refuses every waiting line whose instance has no line in flight.
    fn dispatch(&self, pipeline: &mut Pipeline) {
        let is_interrupted = self.interrupt.check().is_err();
        let max_bytes = MAX_GROUP_BYTES.min(self.service.limits.max_command_bytes);
        let mut group: Vec<ValidLine> = Vec::new();
        let mut bytes = 0;
        for line in std::mem::take(&mut pipeline.waiting) {
            if group.len() == MAX_GROUP_LEN
                || bytes + line.command.bytes() > max_bytes
                || group.first().is_some_and(|first| first.overrides != line.overrides)
            {
                self.submit(pipeline, std::mem::take(&mut group), std::mem::take(&mut bytes));
            }
            if is_interrupted || pipeline.failed.contains(&line.instance) {
                pipeline.results.insert(line.number, None);
            } else if pipeline.busy.contains(&line.instance) {
                pipeline.waiting.push(line);
            } else {
                bytes += line.command.bytes();
                group.push(line);
            }
        }
        self.submit(pipeline, group, bytes);
    }

    fn submit(&self, pipeline: &mut Pipeline, group: Vec<ValidLine>, bytes: usize) {
        let Some(oldest) = group.first() else { return };
        let mut options = self.options.clone();
        let Overrides { age, actor, trace } = &oldest.overrides;
        options.actor = actor.clone().or(options.actor);
        options.trace = trace.clone().or(options.trace);
        options.age = age.unwrap_or(options.age);
        options.bytes = bytes;
        pipeline.busy.extend(group.iter().map(|line| line.instance));
        let commands = group.iter().map(|line| line.command.clone()).collect();
        let (is_submitting, submitted) = oneshot::channel();
        let previous = pipeline.last_submitted.replace(submitted);
        let (service, interrupt, started) =
            (self.service.clone(), self.interrupt.clone(), self.started);
        let submit = async move {
            let _is_submitting = is_submitting;
            OptionFuture::from(previous).await;
            // The cluster uses the age to detect a retry whose key it may have evicted.
            options.age = options.age.saturating_add(started.elapsed());
            service.submit_group(options, commands).await
        };
        let task = tokio::spawn(async move {
            let submitted = interrupt.guard(submit).await.ok()?;
            Some(async { submitted?.result().await }.await)
        });
        pipeline.groups.push_back(Group { lines: group, task: AbortOnDropHandle::new(task) });
    }

    fn has_result(&self, line: &OpenLine) -> bool {
        line.refusal.is_some() || self.pipeline().results.contains_key(&line.number)
    }

    /// Waits for the outcome of a line. `cutoff` is when an interrupted batch stops waiting.
    async fn outcome(
        &self,
        number: u64,
        refusal: Option<Result<Box<Rejection>>>,
        cutoff: &mut Option<Instant>,
    ) -> Result<Outcome> {
        if let Some(refusal) = refusal {
            return Ok(Outcome::Rejected(*refusal?));
        }
        let result = loop {
            let oldest = {
                let mut pipeline = self.pipeline();
                if let Some(result) = pipeline.results.remove(&number) {
                    break result;
                }
                pipeline.groups.pop_front()
            };
            // A line without a result is in a group, or waits for one.
            self.complete(oldest.ok_or_else(ApiError::unexpected_reply)?, cutoff).await;
        };
        let interruption = || self.interrupt.check().err().unwrap_or_else(blocked_by_earlier_line);
        let result = match result.ok_or_else(interruption)? {
            Ok(proposed) => Ok(proposed),
            Err(Failure::Propose(error)) => Err(error),
            Err(Failure::Abandoned) => return Err(interruption().with_applied(WasApplied::Unknown)),
        };
        self.service.record_outcome(self.service.interpret(result).await?)
    }

    /// Waits for the results of a group, and dispatches the lines that have waited for it.
    async fn complete(&self, Group { lines, task }: Group, cutoff: &mut Option<Instant>) {
        let replies = tokio::select! {
            biased;
            result = task => match result {
                Ok(result) => result.map(|result| result.map_err(Failure::Propose)),
                Err(_panic) => Some(Err(Failure::Abandoned)),
            },
            () = self.drained(cutoff) => Some(Err(Failure::Abandoned)),
        };
        let mut pipeline = self.pipeline();
        for line in &lines {
            pipeline.busy.remove(&line.instance);
        }
        match replies {
            None => pipeline.results.extend(lines.iter().map(|line| (line.number, None))),
            Some(Ok(Proposed { reply: replies, index, .. })) => {
                for (line, reply) in lines.into_iter().zip(replies) {
                    if matches!(reply, Err(ProposeError::EntryFull)) {
                        pipeline.waiting.push(line);
                    } else {
                        // The client retries this line, so later lines must not overtake it.
                        if reply.as_ref().is_ok_and(is_busy) {
                            pipeline.failed.insert(line.instance);
                        }
                        let reply = reply.map(|reply| Proposed { reply, index, steps: None });
                        pipeline.results.insert(line.number, Some(reply.map_err(Failure::Propose)));
                    }
                }
                // A line that was left out must stay ahead of the later lines of its instance.
                pipeline.waiting.sort_by_key(|line| line.number);
            }
            Some(Err(failure)) => {
                // A line that is too large is rejected permanently, and is alone in its group.
                if !matches!(failure, Failure::Propose(ProposeError::TooLarge { .. })) {
                    pipeline.failed.extend(lines.iter().map(|line| line.instance));
                }
                let results = lines.iter().map(|line| (line.number, Some(Err(failure.clone()))));
                pipeline.results.extend(results);
            }
        }
        self.dispatch(&mut pipeline);
    }

    /// Completes [`DRAIN_TIMEOUT`] after the interrupt has fired.
    async fn drained(&self, cutoff: &mut Option<Instant>) {
        self.interrupt.wait().await;
        let now = Instant::now();
        let cutoff = *cutoff.get_or_insert(now + DRAIN_TIMEOUT);
        if now < cutoff {
            tokio::time::sleep_until(cutoff).await;
        }
    }

    fn pipeline(&self) -> MutexGuard<'_, Pipeline> {
        self.pipeline.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn blocked_by_earlier_line() -> ApiError {
    ApiError::new(
        ProblemCode::NotReady,
        "this line was not proposed because an earlier line for the same instance has no outcome",
        "send both lines again, in order",
    )
}
