//! Gives committed commands to the state machine: in the order of the log, each exactly once, and the same way on every node (thesis 6.3).

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;
use std::{fmt, io};

use bytes::Bytes;
use quorate_raft::entry::{Entry, Membership, Payload};
use quorate_raft::level::Level;
use quorate_raft::snapshot::{LevelTooNew, SnapshotMeta};
use quorate_raft::types::{EntryId, Index, Term};

use crate::apply::divergence::{CHECKSUM_INTERVAL, StateChecksum};
use crate::apply::skip::SkippedEntry;
use crate::effect::{ApplyBatch, ProposalResponse, ProposeResult};
use crate::error::ProposeError;
use crate::hash::{mix, mix_bytes};
use crate::input::{Input, Ticket};
use crate::request::{CommandEnvelope, CommandKind, PrincipalId, RequestId};
use crate::session::codec as session_codec;
use crate::session::table::{CachedReply, SessionLimits, Sessions};
use crate::state_machine::{Codec, Context, Snapshot, StateMachine};
use crate::trace::Trace;

/// The state machine and the tables that make commands exactly-once. It runs on its own thread.
///
/// Invariant: its content depends only on the entries applied so far, so it is equal on all nodes.
pub struct Applier<S: StateMachine> {
    machine: S,
    sessions: Sessions,
    applied: EntryId,
    /// The timestamp of the last applied entry. Invariant: never decreases.
    timestamp_ms: u64,
    /// The cluster uptime that is stored in the last applied entry. Invariant: never decreases.
    uptime_ms: u64,
    state_hash: u64,
    /// The newest committed membership and the index of its entry.
    membership: Option<(Index, Arc<Membership>)>,
    /// The cluster's feature level: the version of the rules for applying entries. Invariant: the level never decreases.
    level: Level,
    /// The highest feature level (version of the rules for applying entries) that this binary supports.
    supported: Level,
    /// State marks (state hashes for comparison with the peers) since the last report to the replica.
    checksums: Vec<StateChecksum>,
    /// A reused buffer with the encoded reply to the last command, if that command was applied. The reply is copied out only if a waiting caller or
    /// the session tables need it.
    reply: Vec<u8>,
    /// Entries whose commands are not applied, because `apply` panics.
    skipped: Vec<SkippedEntry>,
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
    /// Answers for local callers.
    pub responses: Vec<LocalResponse>,
    /// The input that the runtime must pass to the replica.
    pub report: Input,
    /// Set if an entry raised the feature level above the highest level that this binary understands. The later entries were not applied, and their
    /// callers were not answered. The node must stop.
    pub too_new: Option<LevelTooNew>,
}

/// An answer for a local caller.
#[derive(Debug)]
pub struct LocalResponse {
    /// The ticket of the caller that gets the answer.
    pub ticket: Ticket,
    /// The reply or the error.
    pub outcome: ProposeResult,
    /// The recorded steps of the proposal so far, if the caller asked for them.
    pub trace: Option<Box<Trace>>,
}

impl LocalResponse {
    /// Returns the answer for the caller. If the proposal is traced, adds the final step `Applied` to the trace. `now_us` is the node's monotonic
    /// clock in microseconds.
    pub fn finish(self, now_us: u64) -> ProposalResponse {
        ProposalResponse { outcome: self.outcome, trace: self.trace.map(|trace| trace.finish(now_us)) }
    }
}

impl<S: StateMachine> Applier<S> {
    /// Creates an applier that has applied no entry. `supported` is the highest feature level of this binary.
    pub fn new(machine: S, supported: Level, limits: SessionLimits) -> Applier<S> {
        Applier {
            machine,
            sessions: Sessions::new(limits),
            applied: EntryId::ZERO,
            timestamp_ms: 0,
            uptime_ms: 0,
            state_hash: 0,
            membership: None,
            level: Level::FIRST,
            supported,
            checksums: Vec::new(),
            reply: Vec::new(),
            skipped: Vec::new(),
        }
    }

    /// Sets the entries whose commands are not applied: their callers are answered as if the command were malformed. All nodes must skip the same
    /// entries. A node that applies such an entry either panics or gets a different state hash; the comparison of the hashes then stops the minority.
    pub fn skip(&mut self, entries: Vec<SkippedEntry>) {
        self.skipped = entries;
    }

    /// Applies a batch, and answers each caller in `batch.waiters` once.
    ///
    /// # Panics
    /// If the batch does not continue at the end of the last one, and if the state machine panics. Both leave a state that no other node has, so
    /// the node must stop.
    pub fn apply(&mut self, batch: ApplyBatch) -> ApplyResult {
        let mut waiting = batch.waiters.into_iter().peekable();
        let mut responses = Vec::with_capacity(waiting.len());
        let mut forwarded = Vec::new();
        let mut unknown_sessions = Vec::new();
        for entry in &batch.entries {
            if self.too_new().is_some() {
                break;
            }
            let applied = self.apply_entry(entry);
            let Some(waiter) = waiting.next_if(|waiter| waiter.index == entry.id.index) else {
                continue;
            };
            let applied = applied.expect("the entry that a caller waits for holds a command");
            let outcome = applied.map(|()| Bytes::copy_from_slice(&self.reply));
            if waiter.forwarded {
                forwarded.push((waiter.ticket, outcome));
                continue;
            }
            if outcome == Err(ProposeError::SessionUnknown) {
                unknown_sessions.extend(session_of(entry));
            }
            responses.push(LocalResponse { ticket: waiter.ticket, outcome, trace: waiter.trace });
        }
        let too_new = self.too_new();
        assert!(
            waiting.next().is_none() || too_new.is_some(),
            "all callers of a batch wait for its entries, in order"
        );
        let (through, checksums) = (self.applied.index, std::mem::take(&mut self.checksums));
        let (level, wake_at_ms) = (self.level, self.machine.wake_at_ms());
        let report = Input::Applied { through, forwarded, unknown_sessions, checksums, level, wake_at_ms };
        ApplyResult { responses, report, too_new }
    }

    /// The feature level after the last entry.
    pub fn level(&self) -> Level {
        self.level
    }

    /// The error if the feature level is above the highest level of this binary.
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

    /// The time for a read of the current state, in milliseconds since 1970. It is `leader_ms`, the time at which the leader confirmed the read,
    /// unless an entry with a later timestamp was applied since then.
    pub fn read_time_ms(&self, leader_ms: u64) -> u64 {
        self.timestamp_ms.max(leader_ms)
    }

    /// A running hash over the index and the outcome of each command. If it differs between two nodes that have applied the same entries, their
    /// states differ.
    pub fn state_hash(&self) -> u64 {
        self.state_hash
    }

    /// The tables of sessions and keys, read only.
    pub fn sessions(&self) -> &Sessions {
        &self.sessions
    }

    /// Applies one entry. Returns a result if the entry holds a command; after `Ok`, the reply is in `self.reply`.
    fn apply_entry(&mut self, entry: &Entry) -> Option<Result<(), ProposeError>> {
        assert!(entry.id.index == self.applied.index.next(), "entries are applied in order, and each once");
        assert!(entry.id.term >= self.applied.term, "terms never fall along the log");
        assert!(entry.timestamp_ms >= self.timestamp_ms, "time never falls along the log");
        assert!(entry.uptime_ms >= self.uptime_ms, "the uptime never falls along the log");
        self.applied = entry.id;
        (self.timestamp_ms, self.uptime_ms) = (entry.timestamp_ms, entry.uptime_ms);
        let applied = match &entry.payload {
            Payload::Noop => None,
            Payload::Membership(membership) => {
                self.membership = Some((entry.id.index, Arc::clone(membership)));
                None
            }
            Payload::Command(bytes) => {
                self.reply.clear();
                self.reply.shrink_to(REPLY_BUFFER_BYTES);
                let applied = self.apply_command(bytes);
                let outcome = applied.as_ref().map(|()| &self.reply[..]);
                self.state_hash = mix_outcome(mix(self.state_hash, entry.id.index.0), outcome);
                Some(applied)
            }
        };
        if entry.id.index.0.is_multiple_of(CHECKSUM_INTERVAL) {
            self.checksums.push(StateChecksum { index: entry.id.index, hash: self.state_hash });
        }
        applied
    }

    /// Applies a command. `self.reply` must be empty on entry, and holds the reply if the result is `Ok`. A repeated request gets the same reply as
    /// the first time, even if the state has changed since.
    fn apply_command(&mut self, bytes: &Bytes) -> Result<(), ProposeError> {
        let envelope =
            CommandEnvelope::decode(bytes).map_err(|error| ProposeError::Malformed(error.message))?;
        let CommandEnvelope { kind, request_id, principal, actor, node_session, age_ms, body, .. } = envelope;
        match kind {
            CommandKind::User => {}
            CommandKind::OpenSession => return self.open_session(request_id.as_ref(), principal),
            CommandKind::RaiseLevel => return self.raise_level(&body),
            CommandKind::Wake => {
                self.wake();
                return Ok(());
            }
        }
        let Some(request) = request_id else {
            let cached = self.apply_once(&body, actor, None);
            return result::<S>(&cached, &body);
        };
        if matches!(request, RequestId::Session { sequence: 0, .. }) {
            return Err(ProposeError::Malformed("sequences of a session start at 1".into()));
        }
        // The command hash detects a caller that reuses a request id for a different command. Request ids that a node generates are never reused, so
        // commands with those ids need no hash.
        let command_hash = if node_session { 0 } else { mix_bytes(COMMAND_HASH_SEED, &body) };
        let cached = match self.sessions.look_up(&request, principal, command_hash, self.uptime_ms, age_ms)? {
            None => {
                let cached = self.apply_once(&body, actor, (!node_session).then(|| request.clone()));
                self.sessions.record(&request, principal, command_hash, self.uptime_ms, cached.clone());
                cached
            }
            Some(cached) => {
                if let CachedReply::Reply(reply) = &cached {
                    self.reply.extend_from_slice(reply);
                }
                cached
            }
        };
        result::<S>(&cached, &body)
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
            Some(_) | None => {
                Err(ProposeError::Malformed("a session is opened with its id and sequence 0".into()))
            }
        }
    }

    /// Raises the feature level to the level that is encoded in `body`, if that level is higher. The new level holds for all later entries.
    fn raise_level(&mut self, body: &Bytes) -> Result<(), ProposeError> {
        let Ok(level) = body[..].try_into() else {
            return Err(ProposeError::Malformed("a feature level has four bytes".into()));
        };
        self.level = self.level.pointwise_max(Level::from_bytes(level));
        Ok(())
    }

    /// Applies a wake entry: calls the state machine's `wake` if its timer is due. The check is needed because an earlier wake entry may have fired
    /// the timer already.
    ///
    /// The next wake time is stored as the entry's reply. Replies are part of the state hash, so the nodes detect it if their timers differ.
    fn wake(&mut self) {
        let is_due = self.machine.wake_at_ms().is_some_and(|at| at <= self.timestamp_ms);
        if is_due {
            let context = self.context(None, None);
            if let Err(panic) = catch_unwind(AssertUnwindSafe(|| self.machine.wake(&context))) {
                let (what, id) = (panic_message(panic.as_ref()), self.applied);
                resume_unwind(Box::new(format!(
                    "{what}\n`wake` panicked at entry {id}. Every node stops there, at every start. Start all nodes with a corrected binary"
                )));
            }
        }
        let next_ms = self.machine.wake_at_ms().unwrap_or(u64::MAX);
        self.reply.extend_from_slice(&next_ms.to_le_bytes());
    }

    /// Decodes a command and applies it, unless its entry is skipped. Leaves the reply in `self.reply`. If the state machine panics, the name of the
    /// entry is added to the message of the panic. No other function calls `apply`.
    fn apply_once(
        &mut self,
        body: &Bytes,
        actor: Option<String>,
        request_id: Option<RequestId>,
    ) -> CachedReply {
        let id = self.applied;
        if self.skipped.iter().any(|skipped| skipped.is(id, body)) {
            return CachedReply::Malformed;
        }
        let applied = catch_unwind(AssertUnwindSafe(|| {
            let Ok(command) = S::Command::decode(body) else { return CachedReply::Malformed };
            let context = self.context(actor, request_id);
            self.machine.apply(&context, command).encode(&mut self.reply);
            CachedReply::Reply(self.reply.as_slice().into())
        }));
        applied.unwrap_or_else(|panic| {
            let name = SkippedEntry::new(id, body);
            resume_unwind(Box::new(format!(
                "{}\n`apply` panicked at entry {id}. Every node stops there, at every start. Start all nodes with a binary that can apply this \
                 command, or skip the entry on all nodes: NodeBuilder::skip_entry(\"{name}\")",
                panic_message(panic.as_ref())
            )))
        })
    }

    /// The `Context` of the current entry, for the state machine.
    fn context(&self, actor: Option<String>, request_id: Option<RequestId>) -> Context {
        let level = self.level.machine;
        Context { entry: self.applied, timestamp_ms: self.timestamp_ms, actor, request_id, level }
    }

    /// Takes a snapshot of the state and the session tables. Without the tables, a restored node would apply repeated requests again. Another thread
    /// can save the snapshot while more entries are applied. `term` is the current term of the node.
    ///
    /// # Panics
    /// If no entry was applied yet, because the membership is then unknown.
    pub fn snapshot(&self, term: Term) -> (SnapshotMeta, Snapshot) {
        assert!(term >= self.applied.term, "applied entries are not of a later term than the node's");
        let (membership_index, membership) =
            self.membership.clone().expect("the first entry names the members");
        let meta = SnapshotMeta {
            last: self.applied,
            term,
            timestamp_ms: self.timestamp_ms,
            uptime_ms: self.uptime_ms,
            membership_index,
            membership,
            level: self.level,
        };
        let (state_hash, machine) = (self.state_hash, self.machine.snapshot(self.level.machine));
        let sessions = self.sessions.clone();
        let write = move |out: &mut dyn io::Write| {
            session_codec::write_number(out, FORMAT_VERSION)?;
            session_codec::write_number(out, state_hash)?;
            session_codec::write(&sessions, out)?;
            machine(out)
        };
        (meta, Box::new(write))
    }

    /// Restores the state machine and the client sessions from a snapshot. `meta` describes the snapshot, and `source` supplies the bytes that
    /// [`snapshot`](Self::snapshot) wrote.
    ///
    /// # Errors
    /// If `source` cannot be read, if the sessions in it exceed their limits, or if bytes remain after the state machine has read its state. After an
    /// error, this applier must not be used.
    ///
    /// The error kind `Unsupported` means that the snapshot is not damaged, but needs a newer binary. If the snapshot's feature level is too new
    /// ([`LevelTooNew`]), the call fails before it reads from `source`.
    pub fn restore(&mut self, meta: &SnapshotMeta, source: &mut dyn io::Read) -> io::Result<()> {
        assert!(meta.last.index > self.applied.index, "a snapshot never replaces a newer state");
        LevelTooNew::check(meta.level, self.supported)
            .map_err(|too_new| io::Error::new(io::ErrorKind::Unsupported, too_new))?;
        let version = session_codec::read_number(source)?;
        if version != FORMAT_VERSION {
            let is_newer = version > FORMAT_VERSION;
            let kind = if is_newer { io::ErrorKind::Unsupported } else { io::ErrorKind::InvalidData };
            let advice = if is_newer { ": start a newer binary" } else { "" };
            let what = format!(
                "the state has format {version}, and this binary reads format {FORMAT_VERSION}{advice}"
            );
            return Err(io::Error::new(kind, what));
        }
        self.level = meta.level;
        self.state_hash = session_codec::read_number(source)?;
        self.sessions = session_codec::read(self.sessions.limits.clone(), source)?;
        self.machine.restore(source)?;
        if source.read(&mut [0])? > 0 {
            let what = "the state machine left a part of its snapshot unread";
            return Err(io::Error::new(io::ErrorKind::InvalidData, what));
        }
        self.applied = meta.last;
        (self.timestamp_ms, self.uptime_ms) = (meta.timestamp_ms, meta.uptime_ms);
        self.membership = Some((meta.membership_index, Arc::clone(&meta.membership)));
        self.checksums.clear();
        Ok(())
    }

    /// Returns the input that tells the replica which index is applied after [`restore`](Self::restore) has loaded a snapshot.
    pub fn restored(&self) -> Input {
        let through = self.applied.index;
        let (forwarded, unknown_sessions, checksums) = (Vec::new(), Vec::new(), Vec::new());
        let wake_at_ms = self.machine.wake_at_ms();
        Input::Applied { through, forwarded, unknown_sessions, checksums, level: self.level, wake_at_ms }
    }
}

/// The message of a panic.
fn panic_message(panic: &(dyn Any + Send)) -> &str {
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

/// Converts the stored answer `cached` into the result for the caller. If the command failed to decode, this function decodes it again to get the error
/// text. The text is not part of the replicated state, because two versions of the program may word it differently.
fn result<S: StateMachine>(cached: &CachedReply, body: &Bytes) -> Result<(), ProposeError> {
    match cached {
        CachedReply::Reply(_) => Ok(()),
        CachedReply::Malformed => Err(ProposeError::Malformed(match S::Command::decode(body) {
            Err(error) => error.message,
            Ok(_) => "it was skipped or refused when it was first applied".into(),
        })),
    }
}

/// Mixes the outcome of a command into the state hash: the bytes of a reply, or the number of an error. The text of an error is left out: during
/// a rolling upgrade two binaries may word it differently, and the comparison of the hashes would stop healthy nodes.
fn mix_outcome(state: u64, outcome: Result<&[u8], &ProposeError>) -> u64 {
    match outcome {
        Ok(reply) => mix_bytes(mix(state, 1), reply),
        Err(error) => mix(mix(state, 2), u64::from(error.number())),
    }
}

/// The capacity to which the reply buffer shrinks after a long reply, in bytes.
const REPLY_BUFFER_BYTES: usize = 64 << 10;
/// Seed for the hash of commands.
const COMMAND_HASH_SEED: u64 = 0x7175_6f72_6174_6501;
/// The format of the snapshots that this binary writes and reads.
const FORMAT_VERSION: u64 = 1;
