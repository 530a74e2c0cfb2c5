//! Applies committed commands to the state machine in log order, exactly once each (thesis 6.3).

mod checksums;
pub(super) mod database;
mod on_disk;

use std::any::Any;
use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use bytes::{Bytes, BytesMut};
use quorate_raft::entry::{Entry, Membership, Payload};
use quorate_raft::level::Level;
use quorate_raft::snapshot::{LevelTooNew, SnapshotMeta};
use quorate_raft::types::{EntryId, Index, Term};

pub use self::on_disk::PendingCheckpoint;
use self::on_disk::StorageState;
use crate::apply::decode::{decode_command, stop_at};
use crate::apply::divergence::{CHECKSUM_INTERVAL, StateChecksum, VersionedHash};
use crate::apply::skip::{SkippablePanic, SkippedEntry};
use crate::effect::{ApplyBatch, ProposalResponse, ProposeResult};
use crate::error::{CommandError, ProposeError, ReplyError};
use crate::hash::{mix, mix_bytes};
use crate::input::{Input, Ticket};
use crate::request::{
    CommandEnvelope, CommandKind, Maintenance, PrincipalId, RequestId, TraceParent,
};
use crate::session::table::{CachedReply, SessionLimits, Sessions};
use crate::session::{KeyRate, codec as session_codec};
use crate::state_machine::{
    Codec, Context, DecodeError, Digest, Files, KeyValue, Snapshot, StateMachine, StorageFailure,
};
use crate::trace::Trace;
use crate::wire::fixed::Writer;
use crate::wire::group;

/// The state machine and its session table. The runtime runs it on a thread of its own.
///
/// Its contents depend only on the entries applied so far, so they are the same on every node.
pub struct Applier<S: StateMachine> {
    machine: S,
    sessions: Sessions,
    applied: EntryId,
    /// The position of the current command in its entry.
    offset: u32,
    /// The timestamp of the last applied entry.
    timestamp_ms: u64,
    /// The cluster uptime in the last applied entry.
    uptime_ms: u64,
    key_rate: KeyRate,
    /// The epoch in the last no-op.
    epoch: u64,
    /// The hash of each command's index and outcome since the last checksum.
    recent_replies: u64,
    /// The same for all commands before those.
    earlier_replies: u64,
    /// The digest with which a quorum has outvoted this node before its start.
    expected_digest: Option<(Index, VersionedHash)>,
    verification: Option<(EntryId, Snapshot)>,
    /// The index of the last entry that has asked for a compaction, or 0.
    compaction: Index,
    /// The newest committed membership and the index of its entry.
    membership: Option<(Index, Arc<Membership>)>,
    /// The cluster's feature level. Never decreases.
    level: Level,
    /// The highest feature level this binary supports.
    supported: Level,
    /// Checksums taken since the last report to the replica.
    checksums: Vec<StateChecksum>,
    /// The encoded reply to the last command. The buffer is reused, and copied only for a waiter or
    /// the session table.
    reply: Vec<u8>,
    /// Whether the state machine has reported that the current entry has used up its budget.
    is_entry_full: bool,
    /// Whether `reply` is that of a single command, and [transient](StateMachine::is_transient).
    is_reply_transient: bool,
    /// Whether the current entry is a wake entry.
    is_wake_entry: bool,
    /// Entries that an operator wants skipped.
    skipped: Vec<SkippedEntry>,
    /// Set once a state machine on disk is opened.
    storage: Option<StorageState>,
}

impl<S: StateMachine> fmt::Debug for Applier<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Applier")
            .field("applied", &self.applied)
            .field("level", &self.level)
            .finish_non_exhaustive()
    }
}

/// The result of a batch.
#[derive(Debug)]
pub struct ApplyResult {
    /// Responses for local callers, in log order.
    pub responses: Vec<LocalResponse>,
    /// The input that the runtime must pass to the replica.
    pub report: Input,
    /// Set if an entry raised the feature level above what this binary supports. Later entries were
    /// not applied and their waiters got no response. The node must stop.
    pub too_new: Option<LevelTooNew>,
    /// The end of the batch, if it was held back. Apply it before any other batch, once
    /// [`Applier::is_held`] is false.
    pub rest: Option<ApplyBatch>,
}

/// A response for a local caller.
#[derive(Debug)]
pub struct LocalResponse {
    /// Identifies the caller.
    pub ticket: Ticket,
    /// The reply or the error.
    pub outcome: ProposeResult,
    /// The index of the proposal's entry.
    pub index: Index,
    /// The proposal's trace so far, if it is traced.
    pub trace: Option<Box<Trace>>,
}

impl LocalResponse {
    /// Completes the trace, if any, at monotonic time `now_us`, and returns the response.
    pub fn finish(self, now_us: u64) -> ProposalResponse {
        ProposalResponse {
            outcome: self.outcome,
            index: self.index,
            trace: self.trace.map(|trace| trace.finish(now_us)),
        }
    }
}

impl<S: StateMachine> Applier<S> {
    /// Creates an applier with no entries applied. `supported` is this binary's highest feature
    /// level.
    pub fn new(machine: S, supported: Level, limits: SessionLimits) -> Applier<S> {
        Applier {
            level: if machine.has_one_level() { supported } else { Level::FIRST },
            machine,
            sessions: Sessions::new(limits),
            applied: EntryId::ZERO,
            offset: 0,
            timestamp_ms: 0,
            uptime_ms: 0,
            key_rate: KeyRate::default(),
            epoch: 0,
            recent_replies: 0,
            earlier_replies: 0,
            expected_digest: None,
            verification: None,
            compaction: Index(0),
            membership: None,
            supported,
            checksums: Vec::new(),
            reply: Vec::new(),
            is_entry_full: false,
            is_reply_transient: false,
            is_wake_entry: false,
            skipped: Vec::new(),
            storage: None,
        }
    }

    /// Sets the commands to skip, and the work to suspend. All nodes must skip the same: one that
    /// does not will panic, or diverge.
    pub fn skip(&mut self, entries: Vec<SkippedEntry>) {
        self.skipped = entries;
    }

    /// Applies a batch and produces one response for each of its waiters. Stops early, but after at
    /// least one entry, if a state machine on disk must [wait for a checkpoint](Self::is_held).
    ///
    /// # Panics
    ///
    /// Panics if the batch does not directly follow the previous one, or if the state machine
    /// panics. If a command does not decode, the payload is an
    /// [`UndecodableCommand`](crate::apply::UndecodableCommand). The node must then stop.
    pub fn apply(&mut self, batch: ApplyBatch) -> ApplyResult {
        self.apply_for(batch, Duration::MAX, Duration::default)
    }

    /// Like [`apply`](Self::apply), but also stops early once `elapsed` reaches `limit`, and reports
    /// how long the wake entries took. `elapsed` returns the time since this call.
    ///
    /// # Panics
    ///
    /// As [`apply`](Self::apply).
    pub fn apply_for(
        &mut self,
        batch: ApplyBatch,
        limit: Duration,
        elapsed: impl Fn() -> Duration,
    ) -> ApplyResult {
        let mut waiting = batch.waiters.into_iter().peekable();
        let mut responses = Vec::with_capacity(waiting.len());
        let mut forwarded = Vec::new();
        let mut unknown_sessions = Vec::new();
        let mut entries = batch.entries.into_iter();
        let before = self.applied;
        let mut spent = Duration::ZERO;
        let mut wake_time = Duration::ZERO;
        while self.too_new().is_none()
            && (self.applied == before || !self.is_held() && spent < limit)
        {
            let Some(entry) = &entries.next() else { break };
            let applied = self.apply_entry(entry);
            let started = std::mem::replace(&mut spent, elapsed());
            if std::mem::take(&mut self.is_wake_entry) {
                wake_time += spent - started;
            }
            let Some(waiter) = waiting.next_if(|waiter| waiter.index == entry.id.index) else {
                continue;
            };
            let applied = applied.expect("the entry that a caller waits for holds a command");
            let outcome = if waiter.resent && self.is_reply_transient {
                Err(ProposeError::TimedOut)
            } else {
                applied.map(|()| Bytes::copy_from_slice(&self.reply))
            };
            if waiter.forwarded {
                forwarded.push((waiter.ticket, outcome));
                continue;
            }
            if outcome == Err(ProposeError::SessionUnknown) {
                unknown_sessions.extend(session_of(entry));
            }
            responses.push(LocalResponse {
                ticket: waiter.ticket,
                outcome,
                index: waiter.index,
                trace: waiter.trace,
            });
        }
        let too_new = self.too_new();
        let rest = (entries.len() > 0 && too_new.is_none()).then(|| ApplyBatch {
            entries: entries.collect(),
            waiters: waiting.by_ref().collect(),
        });
        assert!(
            waiting.next().is_none() || too_new.is_some(),
            "all callers of a batch wait for its entries, in order"
        );
        let through = self.applied.index;
        let checksums = std::mem::take(&mut self.checksums);
        let level = self.level;
        let wake_at_ms = self.machine.wake_at_ms();
        let report = Input::Applied {
            through,
            forwarded,
            unknown_sessions,
            checksums,
            level,
            wake_at_ms,
            wake_time,
        };
        ApplyResult { responses, report, too_new, rest }
    }

    /// The feature level after the last entry.
    pub fn level(&self) -> Level {
        self.level
    }

    fn too_new(&self) -> Option<LevelTooNew> {
        LevelTooNew::check(self.level, self.supported).err()
    }

    /// The state machine, for reads.
    pub fn state(&self) -> &S {
        &self.machine
    }

    /// The last entry that was applied.
    pub fn applied(&self) -> EntryId {
        self.applied
    }

    /// Returns the time of a read, in milliseconds since the Unix epoch: the later of `leader_ms`,
    /// when the leader confirmed it, and the last applied entry's timestamp.
    pub fn read_time_ms(&self, leader_ms: u64) -> u64 {
        self.timestamp_ms.max(leader_ms)
    }

    /// The session table.
    pub fn sessions(&self) -> &Sessions {
        &self.sessions
    }

    /// The principals that add idempotency keys faster than the table can keep them, and how long
    /// after the last applied entry each should wait before it proposes another.
    pub fn key_delays(&self) -> impl Iterator<Item = (PrincipalId, Duration)> {
        self.key_rate.delays(&self.sessions.keys, self.uptime_ms).into_iter()
    }

    /// Whether `request` has been applied, and its reply is still cached for retries.
    pub fn has_reply(&mut self, request: &RequestId) -> bool {
        self.sessions.has_reply(request)
    }

    /// Applies one entry. Returns a result if the entry holds a command; after `Ok`, the reply is
    /// in `self.reply`.
    fn apply_entry(&mut self, entry: &Entry) -> Option<Result<(), ProposeError>> {
        assert!(
            entry.id.index == self.applied.index.next(),
            "entries are applied in order, and each once"
        );
        assert!(entry.id.term >= self.applied.term, "terms never decrease");
        assert!(entry.timestamp_ms >= self.timestamp_ms, "timestamps never decrease");
        assert!(entry.uptime_ms >= self.uptime_ms, "the uptimestamps never decrease");
        self.applied = entry.id;
        self.offset = 0;
        self.timestamp_ms = entry.timestamp_ms;
        self.key_rate.pay(Duration::from_millis(entry.uptime_ms - self.uptime_ms));
        self.uptime_ms = entry.uptime_ms;
        let applied = match &entry.payload {
            Payload::Noop { epoch } => {
                self.epoch = *epoch;
                None
            }
            Payload::Membership(membership) => {
                self.membership = Some((entry.id.index, Arc::clone(membership)));
                None
            }
            Payload::Command(bytes) => {
                self.reply.clear();
                self.reply.shrink_to(REPLY_BUFFER_BYTES);
                self.is_entry_full = false;
                self.is_reply_transient = false;
                self.start_suspensions();
                let applied = self.apply_command(bytes);
                let outcome = applied.as_ref().map(|()| &self.reply[..]);
                self.recent_replies =
                    mix_outcome(mix(self.recent_replies, entry.id.index.0), outcome);
                if self.machine.compaction_index() == entry.id.index {
                    self.begin_maintenance(Maintenance::Compact);
                }
                Some(applied)
            }
        };
        if entry.id.index.0.is_multiple_of(CHECKSUM_INTERVAL) {
            self.take_checksum();
        }
        applied
    }

    /// Applies a command and leaves its reply in `self.reply`. A retry gets the cached reply, even
    /// if the state has changed since.
    fn apply_command(&mut self, bytes: &Bytes) -> Result<(), ProposeError> {
        let envelope = self.decode_unless_skipped(bytes, CommandEnvelope::decode);
        self.apply_envelope(envelope.ok_or(CommandError::Skipped)?)
    }

    /// Decodes a part of the current entry, and stops the node if that fails. Returns `None` if an
    /// operator has skipped that part.
    fn decode_unless_skipped<T>(
        &self,
        bytes: &Bytes,
        decode: impl FnOnce(&Bytes) -> Result<T, DecodeError>,
    ) -> Option<T> {
        if self.skipped.iter().any(|skipped| skipped.is(self.applied, self.offset, bytes)) {
            return None;
        }
        let name = || SkippedEntry::new(self.applied, self.offset, bytes);
        Some(decode(bytes).unwrap_or_else(|error| stop_at(&name(), error)))
    }

    fn apply_envelope(&mut self, envelope: CommandEnvelope) -> Result<(), ProposeError> {
        let CommandEnvelope {
            kind,
            request_id,
            principal,
            actor,
            trace,
            node_session,
            age_ms,
            term,
            body,
            ..
        } = envelope;
        match kind {
            CommandKind::User | CommandKind::Group | CommandKind::Pack => {}
            // Repeating it does no harm, so its reply is not cached.
            CommandKind::Maintenance => return self.maintain(&body),
            CommandKind::Quiesce => return self.maintain(&[Maintenance::Repair as u8]),
            CommandKind::OpenSession => return self.open_session(request_id.as_ref(), principal),
            CommandKind::RaiseLevel => return self.raise_level(&body),
            CommandKind::QueryLevel => {
                u64::from(self.level.machine).encode(&mut self.reply);
                return Ok(());
            }
            CommandKind::Wake => {
                self.wake();
                return Ok(());
            }
        }
        let apply = |applier: &mut Self, request_id| {
            if kind.is_group() {
                let shared =
                    CommandEnvelope { principal, actor, trace, age_ms, term, ..Default::default() };
                applier.apply_group(kind, &body, &shared)
            } else if applier.apply_once(&body, principal, actor, trace.as_deref(), request_id) {
                CachedReply::Reply(applier.reply.as_slice().into())
            } else {
                CachedReply::Skipped
            }
        };
        let Some(request) = request_id else {
            self.check_term(term)?;
            let cached = apply(self, None);
            return result(&cached);
        };
        if matches!(request, RequestId::Session { sequence: 0, .. }) {
            return Err(invalid_entry("session sequence numbers start at 1"));
        }
        // The hash detects a request id that is reused for a different command. A node never reuses
        // the ids it generates, so those need no hash.
        let command_hash = if node_session { 0 } else { mix_bytes(COMMAND_HASH_SEED, &body) };
        let command_hash = command_hash & !GROUP_BIT | u64::from(kind.is_group());
        let cached = match self.sessions.look_up(
            &request,
            principal,
            command_hash,
            self.uptime_ms,
            age_ms,
        )? {
            None => {
                // The commands of a group without a caller's id are checked one by one, because
                // their own ids may show that they are retries.
                if !kind.is_group() || !node_session {
                    self.check_term(term)?;
                }
                let cached = apply(self, (!node_session).then(|| request.clone()));
                // A node does cache the reply under an id of its own. The caller cannot retry with
                // that id, so no other copy of the proposal may be applied.
                if self.is_reply_transient && !node_session {
                    return result(&cached);
                }
                // The commands of a group have changed the table. If they have evicted or taken the
                // group's own id, a retry of the group is refused without a record.
                if kind.is_group()
                    && self.sessions.look_up(
                        &request,
                        principal,
                        command_hash,
                        self.uptime_ms,
                        age_ms,
                    ) != Ok(None)
                {
                    return result(&cached);
                }
                if let RequestId::Key(key) = &request {
                    self.key_rate.charge(principal, self.sessions.key_fraction(key, &cached));
                }
                self.sessions.record(
                    &request,
                    principal,
                    command_hash,
                    self.uptime_ms,
                    cached.clone(),
                );
                cached
            }
            Some(cached) => {
                if let CachedReply::Reply(reply) = &cached {
                    let redacted = redact(&self.machine, command_hash, reply);
                    self.reply.extend_from_slice(redacted.as_deref().unwrap_or(reply));
                }
                cached
            }
        };
        result(&cached)
    }

    /// Refuses a command whose term has ended. The refusal is not cached: terms never decrease, so
    /// every later copy of the proposal is refused too.
    fn check_term(&self, term: Option<Term>) -> Result<(), ProposeError> {
        let current = self.applied.term;
        match term {
            Some(expected) if expected < current => {
                Err(ProposeError::TermChanged { expected, current })
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Applies the commands of a group in order, until their entry is full (ADR 8). Each inherits
    /// the fields of `shared`.
    fn apply_group(
        &mut self,
        kind: CommandKind,
        body: &Bytes,
        shared: &CommandEnvelope,
    ) -> CachedReply {
        let Some(commands) = self.decode_unless_skipped(body, group::decode_commands) else {
            return CachedReply::Skipped;
        };
        let max_bytes = if kind == CommandKind::Pack {
            group::MAX_PACK_REPLY_BYTES
        } else {
            group::MAX_KEPT_REPLY_BYTES
        };
        let mut results = Writer(BytesMut::with_capacity(body.len()));
        for (offset, (request_id, body)) in (0..).zip(commands) {
            self.offset = offset;
            // Otherwise another release, with longer replies, would apply fewer commands.
            let is_reply_full = results.0.len() >= group::MAX_GROUP_REPLY_BYTES
                && self.machine.digest() == Some(Digest::Replies);
            if self.is_entry_full || is_reply_full {
                // Nothing is cached under the command's id, so a later entry can apply it.
                group::put_result(&mut results, Err(ProposeError::EntryFull));
                continue;
            }
            // A command without an id has nothing to do with the session table.
            let result = if request_id.is_none() {
                self.check_term(shared.term).and_then(|()| {
                    let (actor, trace) = (shared.actor.clone(), shared.trace.as_deref());
                    let applied = self.apply_once(&body, shared.principal, actor, trace, None);
                    if applied { Ok(()) } else { Err(CommandError::Skipped.into()) }
                })
            } else {
                self.apply_envelope(CommandEnvelope { request_id, body, ..shared.clone() })
            };
            let result = result.and_then(|()| {
                if results.0.len() < max_bytes {
                    return Ok(&self.reply[..]);
                }
                let bytes = results.0.len() + self.reply.len();
                Err(ProposeError::InvalidReply(ReplyError::TooLarge { bytes, max_bytes }))
            });
            group::put_result(&mut results, result);
            self.reply.clear();
            self.is_reply_transient = false;
        }
        self.reply.extend_from_slice(&results.0);
        CachedReply::Reply(self.reply.as_slice().into())
    }

    fn open_session(
        &mut self,
        request_id: Option<&RequestId>,
        principal: PrincipalId,
    ) -> Result<(), ProposeError> {
        match request_id {
            Some(RequestId::Session { session, sequence: 0, .. })
                if self.sessions.open(*session, principal, self.uptime_ms) =>
            {
                Ok(())
            }
            Some(RequestId::Session { sequence: 0, .. }) => Err(ProposeError::RequestIdExpired),
            Some(_) | None => Err(invalid_entry("a session is opened with its id and sequence 0")),
        }
    }

    fn maintain(&mut self, body: &[u8]) -> Result<(), ProposeError> {
        let maintenance = Maintenance::ALL.into_iter().find(|kind| body == [*kind as u8]);
        let maintenance =
            maintenance.ok_or_else(|| invalid_entry("unknown kind of maintenance"))?;
        self.begin_maintenance(maintenance);
        self.applied.index.0.encode(&mut self.reply);
        Ok(())
    }

    fn begin_maintenance(&mut self, maintenance: Maintenance) {
        if maintenance == Maintenance::Compact {
            self.compaction = self.applied.index;
            self.sessions.redact(|command_hash, reply| redact(&self.machine, command_hash, reply));
        }
        if let Some(storage) = &mut self.storage {
            storage.maintenance = Some(maintenance);
        } else if maintenance == Maintenance::Verify {
            self.capture_verification();
        }
    }

    /// Raises the feature level to the one in `body`, if that is higher.
    fn raise_level(&mut self, body: &Bytes) -> Result<(), ProposeError> {
        let Ok(level) = body[..].try_into() else {
            return Err(invalid_entry("a feature level must be four bytes"));
        };
        self.level = self.level.pointwise_max(Level::from_bytes(level));
        Ok(())
    }

    /// Calls `wake` if the timer is still due; an earlier wake entry may have fired it.
    ///
    /// The next wake time serves as the entry's reply, so that the state hash covers timers too.
    fn wake(&mut self) {
        self.is_wake_entry = true;
        let is_due = self.machine.wake_at_ms().is_some_and(|at| at <= self.timestamp_ms);
        if is_due {
            let context = self.context(None, None);
            if let Err(panic) = catch_unwind(AssertUnwindSafe(|| self.machine.wake(&context))) {
                self.pass_on(panic, None);
            }
        }
        let next_ms = self.machine.wake_at_ms().unwrap_or(u64::MAX);
        self.reply.extend_from_slice(&next_ms.to_le_bytes());
    }

    /// Decodes and applies a command, and leaves its reply in `self.reply`. Returns false if it is
    /// skipped. A panic is re-raised with the entry's name added.
    fn apply_once(
        &mut self,
        body: &Bytes,
        principal: PrincipalId,
        actor: Option<String>,
        trace: Option<&str>,
        request_id: Option<RequestId>,
    ) -> bool {
        let Some(command) = self.decode_unless_skipped(body, decode_command) else { return false };
        let applied = catch_unwind(AssertUnwindSafe(|| {
            let trace = trace.and_then(TraceParent::parse_sampled);
            let context = Context { principal, trace, ..self.context(actor, request_id) };
            let reply = self.machine.apply(&context, command);
            reply.encode(&mut self.reply);
            self.is_reply_transient = S::is_transient(&reply);
            self.is_entry_full = self.machine.is_entry_full();
            true
        }));
        applied.unwrap_or_else(|panic| self.pass_on(panic, Some(body)))
    }

    /// Suspends the work that an operator has named for the current entry.
    fn start_suspensions(&mut self) {
        if self.skipped.is_empty() {
            return;
        }
        // The nodes may have been given the names in different orders.
        let named =
            self.skipped.iter().filter_map(|it| it.work_at(self.applied, self.timestamp_ms));
        for work in named.collect::<BTreeSet<_>>() {
            self.machine.suspend(work);
            // This exposes a node that gets past the entry without the suspension.
            self.recent_replies = mix_bytes(self.recent_replies, work.as_bytes());
        }
    }

    /// Raises a panic of the state machine again, with the way past it. `command` is `None` in a
    /// wake entry.
    fn pass_on(&self, panic: Box<dyn Any + Send>, command: Option<&Bytes>) -> ! {
        let panic = unless_storage_failed(panic);
        let id = self.applied;
        let method = if command.is_some() { "apply" } else { "wake" };
        let message = format!(
            "{}\n`{method}` panicked at entry {id}. If a bug is the cause, every node stops there, \
             even after a restart, until it runs a fixed binary",
            panic_message(panic.as_ref())
        );
        let skip = match (self.machine.interrupted_work(), command) {
            // Skipping a command would only leave this work to the next entry.
            (Some(work), _) => SkippedEntry::suspension(id, self.timestamp_ms, work),
            (None, Some(command)) => SkippedEntry::new(id, self.offset, command),
            (None, None) => resume_unwind(Box::new(message)),
        };
        let message = format!("{message} or is told to skip {skip}");
        resume_unwind(Box::new(SkippablePanic { message, skip }))
    }

    fn context(&self, actor: Option<String>, request_id: Option<RequestId>) -> Context {
        let level = self.level.machine;
        let epoch = self.epoch;
        let offset = self.offset;
        Context {
            offset,
            actor,
            request_id,
            level,
            epoch,
            ..Context::new(self.applied, self.timestamp_ms)
        }
    }

    /// Captures the state machine and the session table, for another thread to write while applying
    /// continues. `term` is the node's current term.
    ///
    /// # Panics
    ///
    /// Panics if no entry has been applied, since the membership is then unknown.
    pub fn snapshot(&self, term: Term) -> (SnapshotMeta, Snapshot) {
        let (meta, own) = self.capture(term, true);
        let machine = self.capture_machine();
        (meta, Box::new(move |out| own(out).and_then(|()| machine(out))))
    }

    /// Captures everything but the state machine.
    fn capture(&self, term: Term, with_keys: bool) -> (SnapshotMeta, Snapshot) {
        assert!(
            term >= self.applied.term,
            "applied entries are not of a later term than the node's"
        );
        let (membership_index, membership) =
            self.membership.clone().expect("the first entry is a membership");
        let meta = SnapshotMeta {
            last: self.applied,
            term,
            timestamp_ms: self.timestamp_ms,
            uptime_ms: self.uptime_ms,
            epoch: self.epoch,
            membership_index,
            membership,
            level: self.level,
        };
        let Applier { earlier_replies, recent_replies, .. } = *self;
        let compaction = self.compaction;
        let sessions = self.sessions.clone();
        let write = move |out: &mut dyn io::Write| {
            session_codec::write_number(out, FORMAT_VERSION)?;
            session_codec::write_number(out, earlier_replies)?;
            session_codec::write_number(out, recent_replies)?;
            session_codec::write_number(out, compaction.0)?;
            session_codec::write(&sessions, with_keys, out)
        };
        (meta, Box::new(write))
    }

    /// Restores the state machine and the session table from what [`snapshot`](Self::snapshot)
    /// wrote.
    ///
    /// # Errors
    ///
    /// Fails if `source` cannot be read, exceeds the session limits, or has trailing bytes. The
    /// applier must not be used afterwards, except to try again.
    ///
    /// The kind `Unsupported` means that the snapshot is intact but needs a newer binary. A feature
    /// level that is too new ([`LevelTooNew`]) is detected before anything is read.
    pub fn restore(&mut self, meta: &SnapshotMeta, source: &mut dyn io::Read) -> io::Result<()> {
        self.begin_load(meta, source)?;
        self.load_own(source, None)?;
        self.machine.restore(source)?;
        if source.read(&mut [0])? > 0 {
            let what = "the state machine left a part of its snapshot unread";
            return Err(io::Error::new(io::ErrorKind::InvalidData, what));
        }
        self.finish_load(meta);
        Ok(())
    }

    /// Loads a snapshot of either kind: a checkpoint with the `files` of its storage, or, if there
    /// are none, what [`snapshot`](Self::snapshot) wrote.
    ///
    /// # Errors
    ///
    /// As [`restore`](Self::restore) and [`OnDisk::install`](crate::state_machine::OnDisk::install).
    pub fn install(
        &mut self,
        meta: &SnapshotMeta,
        source: &mut dyn io::Read,
        files: &dyn Files,
    ) -> io::Result<()> {
        if files.list().is_empty() {
            return self.restore(meta, source);
        }
        self.begin_load(meta, source)?;
        let records = self.install_files(meta, files)?;
        self.load_own(source, Some(records))?;
        self.finish_load(meta);
        Ok(())
    }

    /// Checks that this binary can read the state, before anything is replaced.
    fn begin_load(&mut self, meta: &SnapshotMeta, source: &mut dyn io::Read) -> io::Result<()> {
        self.set_valid(false);
        assert!(meta.last.index > self.applied.index, "a snapshot never replaces a newer state");
        LevelTooNew::check(meta.level, self.supported)
            .map_err(|too_new| io::Error::new(io::ErrorKind::Unsupported, too_new))?;
        let version = session_codec::read_number(source)?;
        if version != FORMAT_VERSION {
            let is_newer = version > FORMAT_VERSION;
            let kind =
                if is_newer { io::ErrorKind::Unsupported } else { io::ErrorKind::InvalidData };
            let advice = if is_newer { ": start a newer binary" } else { "" };
            let what = format!(
                "the state has format {version}, and this binary reads format {FORMAT_VERSION}{advice}"
            );
            return Err(io::Error::new(kind, what));
        }
        Ok(())
    }

    /// Reads what [`capture`](Self::capture) wrote. For a checkpoint, `records` has the keys.
    fn load_own(
        &mut self,
        source: &mut dyn io::Read,
        records: Option<Vec<KeyValue>>,
    ) -> io::Result<()> {
        let are_keys_saved = records.is_some();
        self.earlier_replies = session_codec::read_number(source)?;
        self.recent_replies = session_codec::read_number(source)?;
        self.compaction = Index(session_codec::read_number(source)?);
        self.sessions = session_codec::read(self.sessions.limits.clone(), source, records)?;
        if let Some(storage) = self.storage.as_mut().filter(|_| are_keys_saved) {
            storage.saved_keys.update(&self.sessions.keys, |_, _| ());
        }
        Ok(())
    }

    fn finish_load(&mut self, meta: &SnapshotMeta) {
        self.level = if self.machine.has_one_level() { self.supported } else { meta.level };
        self.applied = meta.last;
        self.epoch = meta.epoch;
        self.timestamp_ms = meta.timestamp_ms;
        self.uptime_ms = meta.uptime_ms;
        self.membership = Some((meta.membership_index, Arc::clone(&meta.membership)));
        self.checksums.clear();
        self.set_valid(true);
    }

    /// Returns the report for the replica after a [`restore`](Self::restore) or a
    /// [`clear`](Self::clear).
    pub fn restored(&self) -> Input {
        let through = self.applied.index;
        let forwarded = Vec::new();
        let unknown_sessions = Vec::new();
        let checksums = Vec::new();
        let wake_at_ms = self.machine.wake_at_ms();
        Input::Applied {
            through,
            forwarded,
            unknown_sessions,
            checksums,
            level: self.level,
            wake_at_ms,
            wake_time: Duration::ZERO,
        }
    }
}

/// Returns a cached reply without the data that `machine` has erased since, if that changes it.
fn redact<S: StateMachine>(machine: &S, command_hash: u64, reply: &[u8]) -> Option<Vec<u8>> {
    let redact_one = |reply: &Bytes| {
        let mut reply = S::Reply::decode(reply).ok()?;
        let mut redacted = Vec::new();
        machine.redact(&mut reply).then(|| reply.encode(&mut redacted))?;
        Some(redacted)
    };
    let reply = Bytes::copy_from_slice(reply);
    if command_hash & GROUP_BIT == 0 {
        return redact_one(&reply);
    }
    let mut results = Writer(BytesMut::new());
    for result in group::decode_results(&reply).ok()? {
        let result = result.map(|reply| redact_one(&reply).map_or(reply, Bytes::from));
        group::put_result(&mut results, result.as_deref().map_err(Clone::clone));
    }
    (results.0 != reply).then(|| results.0.into())
}

/// Passes on a failure of this node's storage: it is no fault of the entry.
fn unless_storage_failed(panic: Box<dyn Any + Send>) -> Box<dyn Any + Send> {
    if panic.is::<StorageFailure>() { resume_unwind(panic) } else { panic }
}

pub(super) fn panic_message(panic: &(dyn Any + Send)) -> &str {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("a panic without a message")
}

/// The session that the command in `entry` belongs to.
fn session_of(entry: &Entry) -> Option<u128> {
    let Payload::Command(bytes) = &entry.payload else { return None };
    match CommandEnvelope::decode(bytes).ok()?.request_id? {
        RequestId::Session { session, .. } => Some(session),
        RequestId::Key(_) => None,
    }
}

/// Converts a cached reply to the caller's result.
fn result(cached: &CachedReply) -> Result<(), ProposeError> {
    match cached {
        CachedReply::Reply(_) => Ok(()),
        CachedReply::Skipped => Err(CommandError::Skipped.into()),
    }
}

/// The error for an entry whose request id or level is invalid.
fn invalid_entry(message: &str) -> ProposeError {
    CommandError::Decode(DecodeError::new(message)).into()
}

/// Mixes a reply, or an error's number, into the state hash. Error messages are left out, or
/// rewording one would stop healthy nodes during a rolling upgrade.
fn mix_outcome(state: u64, outcome: Result<&[u8], &ProposeError>) -> u64 {
    match outcome {
        Ok(reply) => mix_bytes(mix(state, 1), reply),
        Err(error) => mix(mix(state, 2), u64::from(error.number())),
    }
}

/// The capacity to which the reply buffer shrinks after a long reply, in bytes.
const REPLY_BUFFER_BYTES: usize = 64 << 10;
/// Set in the hash of a command if it is a group, whose cached reply holds several replies.
const GROUP_BIT: u64 = 1;
const COMMAND_HASH_SEED: u64 = 0x7175_6f72_6174_6501;
/// The format of the snapshots that this binary writes and reads.
const FORMAT_VERSION: u64 = 1;
