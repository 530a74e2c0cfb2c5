//! The simulated clients. Each has one operation open at a time, and retries it with the same
//! request id, on any node, until it completes. The cluster must keep every write that it has
//! acknowledged.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_raft::types::{Index, NodeId, Term};
use quorate_replica::error::{ProposeError, WasApplied};
use quorate_replica::request::{CommandEnvelope, CommandKind, PrincipalId, RequestId};
use quorate_replica::session::KEY_DELAY_MS;
use quorate_replica::state_machine::{Codec, StateMachine};

use crate::check::Violation;
use crate::rng::Rng;
use crate::runner::profile::SECOND_US;
use crate::workload::combined::Combined;
use crate::workload::extension::{Extension, Formats};
use crate::workload::group;
use crate::workload::ledger::{Append, Appended, Ledger, SHARED};
use crate::workload::request::{
    CLIENT_DELAY_US, ClientId, Request, RequestKind, RequestName, Response, ResponseKind,
};
use crate::workload::user_machine::ACKNOWLEDGED;
use crate::world::env::Env;
use crate::world::event::Event;

/// A simulated client that sends writes and reads, and checks the responses.
#[derive(Debug)]
pub struct Client {
    id: ClientId,
    rng: Rng,
    activity: Activity,
    formats: Formats,
    /// Whether the client uses a session, or a key for each command.
    uses_session: bool,
    /// Decides which requests are sent in a group. `None` if the client sends no groups.
    groups: Option<Rng>,
    groups_sent: u64,
    operation: u64,
    /// How many times the client has sent its current operation.
    attempts: u32,
    /// When the open operation was first sent, in microseconds.
    began_us: u64,
    /// Two counts for the client's current operation: the requests sent, and the requests rejected
    /// as "not accepted".
    copies: (u64, u64),
    /// The sequence of the next request in the session; 0 while the session is not open.
    sequence: u64,
    /// How many sessions the client has given up.
    sessions_left: u64,
    /// A write that has to be sent again as a new request.
    resend: Option<Resend>,
    /// Values for the shared list that the cluster did not accept. They must never appear in that
    /// list.
    not_accepted: Vec<u64>,
    /// The sequence number of the client's most recently scheduled wake-up. The client ignores
    /// wake-ups with lower numbers.
    alarm: u64,
    /// The first response of each operation: every later one must be the same.
    replies: BTreeMap<u64, Bytes>,
    acknowledged: Vec<u64>,
    /// Each client appends values to its own list in the test state machine. This is the last value
    /// that this client has sent for its list.
    value_last: u64,
    /// How many values the client has sent to the shared list.
    shared_len: u64,
    /// The term of the client's last acknowledged write. It binds some writes to that term.
    term: Option<Term>,
    /// The highest feature level that an acknowledged write of this client has required.
    level: u16,
    /// Generates the client's commands for the user's state machine, if the run has one.
    user_commands: Option<Rng>,
    /// The number of the client's last operation. The client stops when that operation completes.
    operation_final: Option<u64>,
}

/// An append to the client's own list that got no reply and may need a retry under a new request
/// id. The cluster cannot deduplicate such a retry, so the client first makes sure that the
/// original request was not applied and never will be.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Resend {
    body: Bytes,
    /// Whether the client must read its list before it retries the append, to find out if the
    /// original request was applied.
    reads_first: bool,
}

#[derive(Clone, PartialEq, Eq, Debug)]
enum Activity {
    Idle,
    Proposing(CommandEnvelope),
    /// The client waits for a read of a list's length. The result must be at least `list_len`, the
    /// number of appends known to be acknowledged.
    Reading {
        floor: Index,
        list: u32,
        list_len: usize,
    },
}

impl Client {
    /// Creates a simulated client that has not sent any request yet.
    pub fn new(seed: u64, id: ClientId) -> Client {
        let mut rng = Rng::stream(seed, &format!("client {}", id.0));
        let uses_session = rng.chance(700);
        let mut groups = Rng::stream(seed, &format!("groups of client {}", id.0));
        Client {
            id,
            rng,
            activity: Activity::Idle,
            uses_session,
            groups: groups.chance(300).then_some(groups),
            groups_sent: 0,
            formats: Formats::default(),
            operation: 0,
            attempts: 0,
            began_us: 0,
            copies: (0, 0),
            sequence: 0,
            sessions_left: 0,
            resend: None,
            not_accepted: Vec::new(),
            alarm: 0,
            replies: BTreeMap::new(),
            acknowledged: Vec::new(),
            value_last: 0,
            shared_len: 0,
            term: None,
            level: 1,
            user_commands: None,
            operation_final: None,
        }
    }

    /// From now on, each write of this client also carries a command for the user's state machine.
    pub(crate) fn add_user_commands(&mut self, seed: u64) {
        let rng = Rng::stream(seed, &format!("wishes of client {}", self.id.0));
        self.user_commands = Some(rng);
    }

    /// Introduces this client to the extension of the run.
    pub(crate) fn add_extension(&mut self, extension: &mut dyn Extension) {
        extension.add_client(self.id, &mut self.rng);
        self.formats = extension.formats();
    }

    /// Schedules the client's first operation.
    pub fn start(&mut self, env: &mut Env) {
        self.operation_final = Some(env.profile.max_operations);
        self.idle(env);
    }

    /// Makes the client stop after one more operation, or earlier if it reaches its limit of
    /// operations.
    pub fn finish(&mut self) {
        let last = self.operation + 1;
        self.operation_final = Some(self.operation_final.map_or(last, |limit| limit.min(last)));
    }

    /// How many operations the client has begun.
    pub fn operations_len(&self) -> u64 {
        self.operation
    }

    /// A description of the client's open operation, if it has one.
    pub fn waits_for(&self) -> Option<String> {
        let waits = self.activity != Activity::Idle;
        waits.then(|| {
            let times = self.attempts;
            format!(
                "{} waits for operation {}, sent {times} times: {}",
                self.label(),
                self.operation,
                self.activity.describe(self.formats)
            )
        })
    }

    /// Whether the client has finished its last operation.
    pub fn is_done(&self) -> bool {
        self.activity == Activity::Idle
            && self.operation_final.is_some_and(|last| self.operation >= last)
    }

    /// Called when the client's timer fires. The client begins its next operation, or retries its
    /// unfinished operation.
    pub fn on_wake(&mut self, env: &mut Env, alarm: u64) {
        if alarm != self.alarm || self.is_done() {
            return;
        }
        if self.activity == Activity::Idle {
            self.begin(env);
        } else if self.gives_up() {
            env.count("client abandoned a request");
            env.recorder.on_given_up(self.id);
            self.begin(env);
        } else {
            env.count("client retried a request");
        }
        self.attempt(env);
    }

    /// Decides at random whether the client abandons its pending append to the shared list. The
    /// append may still take effect later. Appends to the client's own list are never abandoned,
    /// because that list must hold consecutive values.
    fn gives_up(&mut self) -> bool {
        let is_shared = match &self.activity {
            Activity::Idle | Activity::Reading { .. } => false,
            Activity::Proposing(envelope) => {
                sent(envelope).is_some_and(|append| append.client == SHARED)
            }
        };
        is_shared && self.rng.chance(100)
    }

    fn begin(&mut self, env: &mut Env) {
        self.operation += 1;
        self.attempts = 0;
        self.began_us = env.now_us;
        self.copies = (0, 0);
        let reads_first = self.resend.as_ref().is_some_and(|resend| resend.reads_first);
        if reads_first || (self.operation > 1 && self.rng.chance(300)) {
            let floor = env.checks.linearizable.floor();
            let list = if reads_first || self.rng.chance(500) {
                self.id.0
            } else {
                u32::try_from(self.rng.below(u64::from(env.profile.clients) + 1))
                    .expect("few clients")
            };
            let list_len = if list == self.id.0 { self.acknowledged.len() } else { 0 };
            self.activity = Activity::Reading { floor, list, list_len };
            env.recorder.on_read(self.id, list);
            return;
        }
        let command = self.next_command(env);
        self.activity = Activity::Proposing(command);
    }

    fn next_command(&mut self, env: &mut Env) -> CommandEnvelope {
        let session = u128::from(self.sessions_left) << 64 | u128::from(self.id.0 + 1);
        if self.uses_session && self.sequence == 0 {
            self.sequence = 1;
            let request_id = Some(RequestId::Session { session, sequence: 0, acknowledged: 0 });
            return CommandEnvelope {
                kind: CommandKind::OpenSession,
                request_id,
                ..CommandEnvelope::default()
            };
        }
        let body = match self.resend.take() {
            Some(resend) => resend.body,
            None => {
                let builtin = self.next_append(env);
                let user = env
                    .user_check
                    .as_ref()
                    .zip(self.user_commands.as_mut())
                    .and_then(|(check, rng)| check.next_command(env, rng, self.level));
                let mut body = Vec::new();
                Combined { builtin, user }.encode(&mut body);
                body.into()
            }
        };
        let append = appends(&body);
        env.recorder.on_append(self.id, &append);
        if let (Some(extension), Some(command)) = (&mut env.extension, &append.command) {
            extension.on_call(self.id, command, &mut env.recorder.history);
        }
        let request_id = if self.uses_session {
            let sequence = self.sequence;
            self.sequence += 1;
            // In half of the requests, acknowledge all earlier replies of the session. The cluster
            // may then drop its stored copies of them.
            let acknowledged = if self.rng.chance(500) { sequence - 1 } else { 0 };
            RequestId::Session { session, sequence, acknowledged }
        } else {
            RequestId::Key(Bytes::from(format!(
                "client {} operation {}",
                self.id.0, self.operation
            )))
        };
        CommandEnvelope {
            request_id: Some(request_id),
            term: self.term.filter(|_| self.operation.is_multiple_of(BOUND_WRITE_EVERY)),
            required_level: Ledger::required_level(&append),
            body,
            ..CommandEnvelope::default()
        }
    }

    /// Builds the next write: a value for the client's own list, or for the list that all clients
    /// share.
    fn next_append(&mut self, env: &mut Env) -> Append {
        let mut append = if self.rng.chance(200) {
            self.shared_len += 1;
            Append {
                client: SHARED,
                value: u64::from(self.id.0) << 32 | self.shared_len,
                command: None,
            }
        } else {
            self.value_last += 1;
            Append { client: self.id.0, value: self.value_last, command: None }
        };
        if let Some(extension) = &mut env.extension {
            append.command =
                extension.command(self.id, &append, &env.profile.limits, &mut self.rng);
        }
        append
    }

    /// Sends the client's current operation to a random node. In 5% of the calls, also sends a
    /// duplicate request.
    fn attempt(&mut self, env: &mut Env) {
        let kind = match &self.activity {
            Activity::Idle => return,
            Activity::Proposing(command) => {
                let age_ms = (env.now_us - self.began_us) / 1_000;
                // Some clients share a principal, and some have their own.
                let principal = PrincipalId(u64::from(self.id.0 % 3));
                RequestKind::Propose(CommandEnvelope { age_ms, principal, ..command.clone() })
            }
            Activity::Reading { list, .. } => RequestKind::Read { list: *list },
        };
        let name = RequestName { client: self.id, operation: self.operation };
        let copies = if self.rng.chance(50) { 2 } else { 1 };
        self.copies.0 += copies;
        let asked = env.client_targets();
        for _ in 0..copies {
            let node: NodeId = *self.rng.pick(&asked).expect("a cluster has members");
            env.log_client(self.id, || {
                format!(
                    "-> {node} operation {} {}",
                    name.operation,
                    self.activity.describe(self.formats)
                )
            });
            let request = Box::new(Request { name, kind: self.maybe_in_group(env, kind.clone()) });
            env.after(CLIENT_DELAY_US, Event::Request { node, request });
        }
        // Exponential backoff: without it, retries would overload a slow cluster.
        let timeout_us =
            env.profile.limits.client_timeout_us << self.attempts.min(MAX_TIMEOUT_DOUBLINGS);
        self.attempts += 1;
        self.set_alarm(env, timeout_us.min(MAX_TIMEOUT_US));
    }

    /// Puts a write into a group at random, so that its retries arrive in both forms.
    fn maybe_in_group(&mut self, env: &Env, kind: RequestKind) -> RequestKind {
        let RequestKind::Propose(write @ CommandEnvelope { kind: CommandKind::User, .. }) = &kind
        else {
            return kind;
        };
        let fits = env.profile.limits.max_pending_bytes >= group::MIN_PENDING_BYTES;
        if !fits || !self.groups.as_mut().is_some_and(|rng| rng.chance(500)) {
            return kind;
        }
        self.groups_sent += 1;
        RequestKind::Propose(group::wrap(write, u64::from(self.id.0) << 32 | self.groups_sent))
    }

    /// Handles a response, which may belong to an earlier operation.
    ///
    /// # Errors
    /// When the response breaks a safety rule.
    pub fn on_response(&mut self, env: &mut Env, response: Response) -> Result<(), Violation> {
        if let ResponseKind::Grouped(outcome) = response.kind {
            let outcome = group::unwrap(outcome)?;
            if outcome.is_ok() {
                env.count("client's write was applied in a group");
            } else if outcome == Err(ProposeError::EntryFull) {
                env.count("client's write was left out of a full entry");
            }
            let kind = ResponseKind::Proposed(outcome);
            return self.on_response(env, Response { kind, ..response });
        }
        env.log_client(self.id, || {
            format!(
                "<- operation {} {}",
                response.request.operation,
                response.kind.describe(self.formats)
            )
        });
        let operation = response.request.operation;
        let is_open = operation == self.operation && self.activity != Activity::Idle;
        match response.kind {
            ResponseKind::Proposed(Ok(_)) if is_open && self.loses_response(env) => {
                env.count("client retried after its key could expire");
                self.set_alarm(env, LOST_RESPONSE_US);
                Ok(())
            }
            ResponseKind::Proposed(Ok(reply)) => self.on_reply(env, operation, reply, is_open),
            ResponseKind::Proposed(Err(error)) if is_open => self.on_error(env, &error),
            ResponseKind::Refused if is_open => {
                self.on_not_accepted(env);
                Ok(())
            }
            ResponseKind::Read { saw, list_len } if is_open => self.on_read(env, saw, list_len),
            ResponseKind::Proposed(Err(_))
            | ResponseKind::Grouped(_)
            | ResponseKind::Refused
            | ResponseKind::Read { .. } => Ok(()),
        }
    }

    /// Decides at random whether a client without a session drops a reply, as if it had crashed. It
    /// then retries later than `KEY_DELAY_MS`, the time for which a retry with the same request key
    /// is always safe.
    fn loses_response(&mut self, env: &Env) -> bool {
        let has_time = env.now_us + LOST_RESPONSE_US + 5 * SECOND_US < env.profile.faulty_us;
        has_time && !self.uses_session && self.rng.chance(5)
    }

    fn on_reply(
        &mut self,
        env: &mut Env,
        operation: u64,
        reply: Bytes,
        is_open: bool,
    ) -> Result<(), Violation> {
        let differs = |first: &&Bytes| {
            **first != reply
                && redacted(env, first) != redacted(env, &reply)
                && !is_of_another_release(env, first, &reply)
        };
        if let Some(first) = self.replies.get(&operation).filter(differs) {
            let first = describe(first, self.formats);
            let later = describe(&reply, self.formats);
            let what =
                format!("operation {operation} of {}: first {first}; later {later}", self.label());
            return Err(Violation::safety("a retried request gets the same reply", what));
        }
        if !is_open {
            return Ok(());
        }
        if let Activity::Proposing(CommandEnvelope {
            kind: CommandKind::User, body, term, ..
        }) = &self.activity
        {
            let asked = Combined::<Append>::decode(body);
            let decoded =
                asked.and_then(|asked| Ok((asked.builtin, Combined::<Appended>::decode(&reply)?)));
            let Ok((append, Combined { builtin: appended, user })) = decoded else {
                return self.broken("every reply decodes", operation);
            };
            if let (Some(user_check), Some(reply)) = (&env.user_check, user) {
                user_check.on_acknowledged(&self.label(), appended.entry.index, &reply)?;
                env.count(ACKNOWLEDGED);
            }
            if term.is_some_and(|term| term < appended.entry.term) {
                return self.broken("a write is not applied after its term", operation);
            }
            self.term = Some(appended.entry.term);
            self.level = self.level.max(Ledger::required_level(&append));
            let is_own = append.client != SHARED;
            if is_own && appended.position + 1 != append.value
                || append.command.is_some() != appended.reply.is_some()
            {
                return self.broken("the writes of a client are applied in order", operation);
            }
            if is_own {
                self.acknowledged.push(append.value);
            }
            env.recorder.on_appended(self.id, &appended);
            if let (Some(extension), Some(reply)) = (&mut env.extension, &appended.reply) {
                extension.on_reply(self.id, &append, reply, &mut env.recorder.history)?;
            }
            env.checks.linearizable.on_acknowledged(appended.entry.index);
        }
        self.replies.insert(operation, reply);
        self.idle(env);
        Ok(())
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "any other error is a violation")]
    fn on_error(&mut self, env: &mut Env, error: &ProposeError) -> Result<(), Violation> {
        match error {
            ProposeError::NoLeader { .. }
            | ProposeError::Overloaded
            | ProposeError::DiskFull
            | ProposeError::Removed
            | ProposeError::EntryFull
            | ProposeError::Stopped { sent: false } => {
                assert!(error.applied() == WasApplied::No, "the documented status of {error:?}");
                self.on_not_accepted(env);
                Ok(())
            }
            ProposeError::TimedOut | ProposeError::Stopped { sent: true } => {
                self.pause(env);
                Ok(())
            }
            ProposeError::RequestIdExpired | ProposeError::SessionUnknown => {
                self.on_forgotten(env);
                Ok(())
            }
            ProposeError::TermChanged { .. } => {
                env.count("client's write came after its term");
                self.give_up_unapplied(env);
                Ok(())
            }
            ProposeError::LevelTooLow { required, .. } if *required > self.level => {
                env.count("client's write came before its feature level");
                self.copies.1 += 1;
                if self.copies.0 == self.copies.1 {
                    self.give_up_unapplied(env);
                } else {
                    self.end_without_reply(env);
                    self.idle(env);
                }
                Ok(())
            }
            _ => self.broken("a valid request is never rejected permanently", self.operation),
        }
    }

    /// Handles the response "not accepted". The client usually retries the same request. If every
    /// attempt got this response, the write can never be applied; to test that guarantee, the
    /// client then sometimes abandons the request id.
    fn on_not_accepted(&mut self, env: &mut Env) {
        self.copies.1 += 1;
        let is_write =
            matches!(&self.activity, Activity::Proposing(write) if write.kind == CommandKind::User);
        if !is_write || self.copies.0 != self.copies.1 || !self.rng.chance(100) {
            return self.pause(env);
        }
        env.count("client sent a refused write as a new request");
        self.give_up_unapplied(env);
    }

    /// Abandons the id of a write that, according to the cluster, was not and will not be applied. If
    /// that is false, the final check finds the write, or finds it twice.
    fn give_up_unapplied(&mut self, env: &mut Env) {
        let Activity::Proposing(CommandEnvelope { body, .. }) = &self.activity else {
            unreachable!("only writes are refused")
        };
        let append = appends(body);
        let body = body.clone();
        if append.client == SHARED {
            self.not_accepted.push(append.value);
        } else {
            self.resend = Some(Resend { body, reads_first: false });
        }
        self.end_without_reply(env);
        self.idle(env);
    }

    /// Called when the cluster reports that it has forgotten the outcome of a write. If the write
    /// appends to a list that only this client writes, the client then reads that list to learn the
    /// outcome. A client without a session waits before this read, because a delayed copy of the
    /// write may still be applied.
    fn on_forgotten(&mut self, env: &mut Env) {
        let Activity::Proposing(envelope) = &self.activity else {
            unreachable!("only writes are forgotten")
        };
        let is_key = matches!(envelope.request_id, Some(RequestId::Key(_)));
        let builtin = sent(envelope);
        let builtin = builtin.filter(|append| append.client != SHARED);
        if builtin.is_some() {
            self.resend = Some(Resend { body: envelope.body.clone(), reads_first: true });
        }
        if !is_key {
            self.sequence = 0;
            self.sessions_left += 1;
        }
        env.count("client's request id expired");
        self.end_without_reply(env);
        self.set_alarm(env, if is_key { KEY_DELAY_MS * 1_000 } else { BURST_PAUSE_US });
    }

    fn end_without_reply(&mut self, env: &mut Env) {
        env.recorder.on_given_up(self.id);
        self.activity = Activity::Idle;
    }

    fn on_read(&mut self, env: &mut Env, saw: Index, list_len: usize) -> Result<(), Violation> {
        let Activity::Reading { floor, list_len: known, .. } = self.activity else {
            return self.broken("a read gets a read response", self.operation);
        };
        env.checks.linearizable.on_read(self.id, floor, saw)?;
        if list_len < known {
            return self.broken("a client reads its own writes", self.operation);
        }
        env.recorder.on_read_completed(self.id, list_len);
        if let Some(resend) = self.resend.as_mut().filter(|resend| resend.reads_first) {
            let value = appends(&resend.body).value;
            resend.reads_first = false;
            if list_len as u64 >= value {
                env.count("client found an expired write applied");
                self.acknowledged.push(value);
                self.resend = None;
            }
        }
        self.idle(env);
        Ok(())
    }

    /// Checks at the end of a run that the client's list holds every acknowledged value exactly
    /// once, and no value that was never sent.
    ///
    /// # Errors
    /// When a value is lost, duplicated, or applied although it was not sent or not accepted.
    pub fn check_final(&self, node: NodeId, state: &Ledger) -> Result<(), Violation> {
        let mut counts: BTreeMap<u64, u64> = BTreeMap::new();
        for value in state.list(self.id.0) {
            *counts.entry(*value).or_default() += 1;
        }
        let wrong = |rule, value| {
            Err(Violation::safety(rule, format!("value {value} of {} on {node}", self.label())))
        };
        if let Some((value, _)) = counts.iter().find(|(_, count)| **count > 1) {
            return wrong("no write is applied twice", *value);
        }
        if let Some(value) =
            state.list(SHARED).iter().find(|value| self.not_accepted.contains(value))
        {
            return wrong("a write that was not accepted is never applied", *value);
        }
        if let Some(value) = self.acknowledged.iter().find(|value| !counts.contains_key(value)) {
            return wrong("no acknowledged write is lost", *value);
        }
        match counts.last_key_value() {
            Some((value, _)) if *value > self.value_last => {
                wrong("only proposed values are applied", *value)
            }
            Some(_) | None => Ok(()),
        }
    }

    fn broken(&self, rule: &'static str, operation: u64) -> Result<(), Violation> {
        let what = format!(
            "operation {operation} of {}: {}",
            self.label(),
            self.activity.describe(self.formats)
        );
        Err(Violation::safety(rule, what))
    }

    fn idle(&mut self, env: &mut Env) {
        self.activity = Activity::Idle;
        let limits = &env.profile.limits;
        let in_burst = !(self.operation + 1).is_multiple_of(limits.client_burst_len);
        let mean_us = if in_burst { BURST_PAUSE_US } else { limits.client_pause_us };
        let pause_us = self.rng.exponential(mean_us);
        self.set_alarm(env, pause_us);
    }

    fn pause(&mut self, env: &mut Env) {
        let pause_us = self.rng.between(1_000, 50_000);
        self.set_alarm(env, pause_us);
    }

    fn set_alarm(&mut self, env: &mut Env, delay_us: u64) {
        self.alarm += 1;
        env.after(delay_us, Event::Wake { client: self.id, alarm: self.alarm });
    }

    fn label(&self) -> String {
        self.id.to_string()
    }
}

impl Activity {
    fn describe(&self, formats: Formats) -> String {
        match self {
            Activity::Idle => "idle".into(),
            Activity::Proposing(envelope) => {
                let id = format!("{:?}", envelope.request_id);
                match sent(envelope) {
                    Some(append) => format!("{} as {id}", append.describe(formats)),
                    None => format!("open session {id}"),
                }
            }
            Activity::Reading { list: SHARED, floor, .. } => {
                format!("read the shared list, at {floor} or later")
            }
            Activity::Reading { list, floor, .. } => {
                format!("read the list of c{list}, at {floor} or later")
            }
        }
    }
}

impl ResponseKind {
    fn describe(&self, formats: Formats) -> String {
        match self {
            ResponseKind::Refused => "refused".into(),
            ResponseKind::Proposed(Err(error)) | ResponseKind::Grouped(Err(error)) => {
                format!("refused: {error}")
            }
            ResponseKind::Grouped(Ok(_)) => "the results of a group".into(),
            ResponseKind::Proposed(Ok(reply)) => describe(reply, formats),
            ResponseKind::Read { saw, list_len } => format!("{list_len} values, as of {saw}"),
        }
    }
}

/// Returns `reply` without the data that the extension may have erased from it.
fn redacted(env: &Env, reply: &Bytes) -> Bytes {
    let redact = || {
        let mut decoded = Combined::<Appended>::decode(reply).ok()?;
        let own = decoded.builtin.reply.as_mut()?;
        *own = env.extension.as_ref()?.redacted(own)?;
        let mut encoded = Vec::new();
        decoded.encode(&mut encoded);
        Some(encoded.into())
    };
    redact().unwrap_or_else(|| reply.clone())
}

/// Formats the reply to a command as text.
fn describe(reply: &Bytes, formats: Formats) -> String {
    Combined::<Appended>::decode(reply)
        .map_or_else(|_| "done".into(), |combined| combined.builtin.describe(formats))
}

/// The `Append` inside a command; `None` if the command opens a session.
fn sent(command: &CommandEnvelope) -> Option<Append> {
    (command.kind == CommandKind::User).then(|| appends(&command.body))
}

fn appends(body: &Bytes) -> Append {
    Combined::decode(body).expect("clients send what they encoded").builtin
}

/// A client binds one in this many operations to a term.
const BOUND_WRITE_EVERY: u64 = 5;

const MAX_TIMEOUT_DOUBLINGS: u32 = 10;

const MAX_TIMEOUT_US: u64 = 2_000_000;

/// After how long a client that lost a response repeats its request, in microseconds.
const LOST_RESPONSE_US: u64 = (KEY_DELAY_MS + 1_000) * 1_000;
/// The mean pause within a burst of operations, in microseconds.
const BURST_PAUSE_US: u64 = 200;

/// Whether `later` differs from `first` only in that the other release of an upgrade has computed it.
fn is_of_another_release(env: &Env, first: &Bytes, later: &Bytes) -> bool {
    let decoded = [first, later].map(Combined::<Appended>::decode);
    let (Some(check), [Ok(first), Ok(later)]) = (&env.user_check, decoded) else { return false };
    let is_computed = |reply| check.on_acknowledged("a retry", later.builtin.entry.index, &reply);
    first.builtin == later.builtin && later.user.is_some_and(|reply| is_computed(reply).is_ok())
}
