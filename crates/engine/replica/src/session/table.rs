//! The replicated cache of replies (thesis 6.3). Only committed entries change it, so it is the
//! same on every node.
//!
//! A *session* numbers its requests and acknowledges replies, which frees them. A *key* serves
//! clients without a session. Both tables are bounded. A request whose reply may have been evicted
//! fails with `RequestIdExpired` and is never applied, since it could be a retry.
//!
//! The limits in bytes evict replies, but never the ids of their requests. The ids decide what is
//! applied, so they must be the same in two releases whose replies differ in length (ADR 11).
//!
//! A principal that overflows a table evicts its own entries; see `fair_share`.
//!
//! No command is applied while the tables are cloned for a snapshot, so their large parts are
//! persistent or copied on write. They are ordered, which makes the snapshot the same on every node.

use std::collections::BTreeMap;
use std::sync::Arc;

use rpds::{QueueSync, RedBlackTreeSetSync};

use crate::error::ProposeError;
use crate::request::{PrincipalId, RequestId};
use crate::session::fair_share::{Usage, victim};
use crate::session::keys::{Keys, Outcome, Record};

/// Size limits of the session and key tables. They decide what is evicted, so they must be the same
/// on all nodes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SessionLimits {
    /// The most open sessions. Above this limit, a principal above its fair share loses its least
    /// recently used session.
    pub max_sessions_len: usize,
    /// How many ids of closed sessions are remembered, to prevent their reopening. Above this
    /// limit, the principal with the most ids loses its oldest.
    ///
    /// Choose this limit so large that an id is dropped only after all requests of its session have
    /// arrived. A larger [`SessionLimits::max_sessions_len`] also helps, because sessions are then
    /// closed later.
    pub max_closed_sessions_len: usize,
    /// The most unacknowledged replies of one session. Above this limit, the reply with the lowest
    /// sequence is evicted.
    pub max_session_replies_len: usize,
    /// The most bytes of replies of one session, overhead included. Above this limit, the replies
    /// with the lowest sequences are evicted.
    pub max_session_bytes: usize,
    /// The most reply bytes across all sessions. Above this limit, the largest session of the
    /// largest principal is trimmed, so a client that never acknowledges loses its own replies
    /// first. The number of all unacknowledged requests is limited in the same way, to as many as
    /// would fit if their replies were empty.
    pub max_sessions_bytes: usize,
    /// The most request keys that are kept. Above this limit, a principal above its fair share
    /// loses its oldest key.
    pub max_keys_len: usize,
    /// The maximum total size of the stored request keys and their replies, in bytes, including
    /// overhead. It is shared like `max_keys_len`. A key that has lost its reply no longer counts.
    pub max_keys_bytes: usize,
    /// The most principals with request keys. Above this limit, the principal that has been idle
    /// longest loses all its keys.
    pub max_principals_len: usize,
}

impl Default for SessionLimits {
    fn default() -> SessionLimits {
        SessionLimits {
            max_sessions_len: 10_000,
            max_closed_sessions_len: 100_000,
            max_session_replies_len: 262_144,
            max_session_bytes: 64 << 20,
            max_sessions_bytes: 256 << 20,
            max_keys_len: 524_288,
            max_keys_bytes: 192 << 20,
            max_principals_len: 2_048,
        }
    }
}

/// The cached outcome of a request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum CachedReply {
    /// The encoded reply.
    Reply(Arc<[u8]>),
    /// An operator has skipped the command.
    Skipped,
}

/// The session table and the key table, which together detect retries.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Sessions {
    pub(crate) limits: SessionLimits,
    pub(crate) sessions: BTreeMap<u128, Session>,
    /// The ids of each principal's open sessions, by `Session::last_use`. Invariant: no inner map
    /// is empty.
    by_use: BTreeMap<PrincipalId, BTreeMap<u64, u128>>,
    /// A counter that orders the sessions by their last use. It equals `Session::last_use` of the
    /// most recently used session.
    pub(crate) uses: u64,
    /// The ids of each principal's closed sessions, the oldest first. None of them is opened again:
    /// its requests may have been applied.
    pub(crate) closed: BTreeMap<PrincipalId, QueueSync<u128>>,
    /// The ids of closed sessions as a set, for fast lookup. Invariant: holds each id of `closed`
    /// once, and no open session.
    closed_ids: RedBlackTreeSetSync<u128>,
    totals: Totals,
    pub(crate) keys: Keys,
}

/// The size of all sessions.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
struct Totals {
    requests: usize,
    bytes: usize,
}

/// What a session must give up.
#[derive(Copy, Clone)]
enum Excess {
    Requests,
    Bytes,
}

/// One open session.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Session {
    pub(crate) principal: PrincipalId,
    /// The value of `Sessions::uses` when the session was last used.
    pub(crate) last_use: u64,
    /// The cluster uptime at which the session was last used.
    pub(crate) last_use_ms: u64,
    /// The replies up to and including this sequence are no longer stored: the client has
    /// acknowledged them, or they were evicted.
    pub(crate) floor: u64,
    /// The replies by sequence. Invariant: all are above `floor`.
    ///
    /// Copying the map once after each snapshot costs far less than a persistent map.
    pub(crate) replies: Arc<BTreeMap<u64, ReplyRecord>>,
    /// The sequences whose replies have been evicted. Invariant: all are above `floor`.
    pub(crate) bare: RedBlackTreeSetSync<u64>,
    /// The total size of this session's stored replies, in bytes.
    bytes: usize,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct ReplyRecord {
    /// The hash of the command, to detect a request id that is reused for a different command. 0 if
    /// a node generated the id.
    pub(crate) command_hash: u64,
    pub(crate) cached: CachedReply,
}

impl Sessions {
    /// Creates empty tables of sessions and request keys.
    pub fn new(limits: SessionLimits) -> Sessions {
        assert!(limits.max_sessions_len > 0, "the session in use is always kept");
        assert!(limits.max_session_replies_len > 0, "a session keeps at least one reply");
        assert!(limits.max_keys_len > 0, "the table holds at least one key");
        assert!(
            limits.max_principals_len > 0,
            "the table holds the keys of at least one principal"
        );
        Sessions { limits, ..Sessions::default() }
    }

    /// Opens a session. If it is open already, this counts as a use of it. Returns false if a
    /// session with this id was closed before: if it were opened again, copies of its old requests
    /// would be applied again.
    #[must_use = "the client must learn that its session has expired"]
    pub fn open(&mut self, id: u128, principal: PrincipalId, uptime_ms: u64) -> bool {
        if self.closed_ids.contains(&id) {
            return false;
        }
        self.evict_idle_requests(uptime_ms);
        self.uses += 1;
        let session = self
            .sessions
            .entry(id)
            .or_insert_with(|| Session::new(principal, (self.uses, uptime_ms), 0));
        let by_use = self.by_use.entry(session.principal).or_default();
        by_use.remove(&session.last_use);
        session.last_use = self.uses;
        session.last_use_ms = uptime_ms;
        by_use.insert(session.last_use, id);
        if self.sessions.len() > self.limits.max_sessions_len {
            self.close_one(uptime_ms);
        }
        assert!(self.sessions.contains_key(&id), "the session in use is always kept");
        assert!(
            self.sessions.len() <= self.limits.max_sessions_len,
            "the number of sessions is bounded"
        );
        true
    }

    /// Evicts the requests of one idle session. A client never acknowledges its last replies, so they
    /// would otherwise pile up as sessions come and go.
    fn evict_idle_requests(&mut self, uptime_ms: u64) {
        let is_idle = |session: &&mut Session| {
            session.len() > 0 && session.last_use_ms + MAX_IDLE_REPLY_MS < uptime_ms
        };
        if let Some(session) = self.sessions.values_mut().find(is_idle) {
            while session.len() > 0 {
                session.evict(Excess::Requests, &mut self.totals);
            }
        }
    }

    fn close_one(&mut self, uptime_ms: u64) {
        let usages = self.by_use.iter().filter_map(|(principal, by_use)| {
            let (last_use, id) = by_use.first_key_value()?;
            Some(Usage {
                principal: *principal,
                size: by_use.len(),
                oldest: (self.sessions[id].last_use_ms, *last_use),
            })
        });
        let principal = victim(usages, self.by_use.len(), self.limits.max_sessions_len, uptime_ms);
        let principal = principal.expect("there is a session to close");
        let by_use = self.by_use.get_mut(&principal).expect("the victim has sessions");
        let (last_use, id) = by_use.pop_first().expect("no inner map is empty");
        if by_use.is_empty() {
            self.by_use.remove(&principal);
        }
        let closed =
            self.sessions.remove(&id).expect("each session in the order of use is in the table");
        assert!(closed.last_use == last_use, "the order of use is that of the sessions");
        self.totals.requests -= closed.len();
        self.totals.bytes -= closed.bytes;
        self.remember_closed(id, principal);
    }

    /// Looks up a request as its entry is applied, and frees the replies it acknowledges. Returns
    /// the cached reply for a retry. On `Ok(None)`, apply the command and
    /// [`record`](Sessions::record) its reply.
    ///
    /// `uptime_ms` is the entry's, and `age_ms` is the time since a keyed request's first attempt.
    /// Both are durations, so client and cluster clocks need not agree.
    ///
    /// # Errors
    ///
    /// Returns `RequestIdExpired`, `IdempotencyConflict` or `SessionUnknown`. The command must not
    /// be applied.
    pub fn look_up(
        &mut self,
        request: &RequestId,
        principal: PrincipalId,
        command_hash: u64,
        uptime_ms: u64,
        age_ms: u64,
    ) -> Result<Option<CachedReply>, ProposeError> {
        match request {
            RequestId::Session { session: id, sequence, acknowledged } => {
                let session = self.sessions.get_mut(id).ok_or(ProposeError::SessionUnknown)?;
                session.last_use_ms = uptime_ms;
                if session.last_use != self.uses {
                    let by_use = self.by_use.entry(session.principal).or_default();
                    by_use
                        .remove(&session.last_use)
                        .expect("each open session has its place in the order of use");
                    self.uses += 1;
                    session.last_use = self.uses;
                    by_use.insert(session.last_use, *id);
                }
                // A client cannot acknowledge the request that it is still sending.
                let floor = (*acknowledged).min(sequence.saturating_sub(1));
                while session.lowest().is_some_and(|lowest| lowest <= floor) {
                    session.evict(Excess::Requests, &mut self.totals);
                }
                session.floor = session.floor.max(floor);
                assert!(
                    session.bytes <= self.totals.bytes,
                    "a session's bytes are part of all sessions' bytes"
                );
                match session.replies.get(sequence) {
                    Some(record) => record.replay(command_hash),
                    None if *sequence <= session.floor || session.bare.contains(sequence) => {
                        Err(ProposeError::RequestIdExpired)
                    }
                    None => Ok(None),
                }
            }
            RequestId::Key(key) => {
                let may_have_evicted = self.may_have_evicted(principal, uptime_ms, age_ms);
                match self.keys.get(key) {
                    Some(record) if record.command_hash != command_hash => {
                        Err(ProposeError::IdempotencyConflict)
                    }
                    Some(Record { outcome, .. }) => match outcome {
                        Outcome::Reply(reply) => Ok(Some(CachedReply::Reply(reply.into()))),
                        Outcome::Skipped => Ok(Some(CachedReply::Skipped)),
                        Outcome::Evicted => Err(ProposeError::RequestIdExpired),
                    },
                    None if may_have_evicted => Err(ProposeError::RequestIdExpired),
                    None => Ok(None),
                }
            }
        }
    }

    /// Whether `request` is known to be applied. This changes nothing that is replicated; `self` is
    /// mutable because the index of the keys is built on first use.
    pub(crate) fn has_reply(&mut self, request: &RequestId) -> bool {
        match request {
            RequestId::Session { session, sequence, .. } => {
                self.sessions.get(session).is_some_and(|open| {
                    open.replies.contains_key(sequence) || open.bare.contains(sequence)
                })
            }
            RequestId::Key(key) => self.keys.get(key).is_some(),
        }
    }

    /// Whether an unknown key may have been evicted: true if the principal has lost a key logged at
    /// or after the earliest possible first attempt, `uptime_ms - age_ms - KEY_DELAY_MS`.
    ///
    /// The estimate errs on the early side, because cluster uptime never runs faster than real
    /// time.
    fn may_have_evicted(&self, principal: PrincipalId, uptime_ms: u64, age_ms: u64) -> bool {
        let first_ms = uptime_ms.saturating_sub(age_ms).saturating_sub(KEY_DELAY_MS);
        first_ms < self.keys.complete_since_ms(principal)
    }

    /// The part of the key table that a key takes, by the limit that such keys would reach first.
    pub(crate) fn key_fraction(&self, key: &[u8], cached: &CachedReply) -> f64 {
        let record = Record { uptime_ms: 0, command_hash: 0, key, outcome: cached.outcome() };
        let of_bytes = record.charged_bytes() as f64 / self.limits.max_keys_bytes as f64;
        of_bytes.max(1.0 / self.limits.max_keys_len as f64)
    }

    /// Caches the reply to a request that was applied for the first time.
    ///
    /// # Panics
    ///
    /// Panics if a reply is already cached, which means that the request was applied twice.
    pub fn record(
        &mut self,
        request: &RequestId,
        principal: PrincipalId,
        command_hash: u64,
        uptime_ms: u64,
        cached: CachedReply,
    ) {
        match request {
            RequestId::Session { session: id, sequence, .. } => {
                let record = ReplyRecord { command_hash, cached };
                let session = self.sessions.get_mut(id).expect("the session was found before");
                assert!(
                    *sequence > session.floor,
                    "a request at or below the floor is never applied"
                );
                let len = record.len();
                session.bytes += len;
                self.totals.bytes += len;
                self.totals.requests += 1;
                let replaced = Arc::make_mut(&mut session.replies).insert(*sequence, record);
                assert!(replaced.is_none(), "a request of a session is applied once");
                while session.len() > self.limits.max_session_replies_len {
                    session.evict(Excess::Requests, &mut self.totals);
                }
                while session.bytes > self.limits.max_session_bytes && session.replies.len() > 1 {
                    session.evict(Excess::Bytes, &mut self.totals);
                }
                let max_bytes = self.limits.max_sessions_bytes;
                while self.totals.requests > max_bytes / RECORD_OVERHEAD_BYTES
                    && self.shrink_largest(Excess::Requests, *id)
                {}
                while self.totals.bytes > max_bytes && self.shrink_largest(Excess::Bytes, *id) {}
            }
            RequestId::Key(key) => {
                let record = Record { uptime_ms, command_hash, key, outcome: cached.outcome() };
                let fresh = self.keys.get(key).is_none() && self.keys.push(principal, record);
                assert!(fresh, "a request with a key is applied once, in the order of the log");
                self.keys.trim(&self.limits, principal, uptime_ms);
            }
        }
    }

    /// Shrinks the largest session of the largest principal by a sixteenth, lowest sequence first. The
    /// session `current` keeps its highest sequence. Returns false if there is nothing to evict.
    fn shrink_largest(&mut self, excess: Excess, current: u128) -> bool {
        let evictable = |id: u128, session: &Session| match excess {
            Excess::Requests => session.len().saturating_sub(usize::from(id == current)),
            Excess::Bytes => {
                let spared = session.replies.last_key_value().filter(|_| id == current);
                session.bytes - spared.map_or(0, |(_, record)| record.len())
            }
        };
        let mut by_principal: BTreeMap<PrincipalId, usize> = BTreeMap::new();
        for (id, session) in &self.sessions {
            *by_principal.entry(session.principal).or_default() += evictable(*id, session);
        }
        let size = |(id, session): &(&u128, &mut Session)| {
            (by_principal[&session.principal], evictable(**id, session), **id)
        };
        let Some((id, session)) = self.sessions.iter_mut().max_by_key(size) else { return false };
        let before = evictable(*id, session);
        while evictable(*id, session) > before - before.div_ceil(SHRINK_SHARE) {
            session.evict(excess, &mut self.totals);
        }
        before > 0
    }

    /// Remembers the id of a closed session. Returns false if it is remembered already.
    pub(crate) fn remember_closed(&mut self, id: u128, principal: PrincipalId) -> bool {
        let fresh = !self.closed_ids.contains(&id);
        if fresh {
            self.closed_ids.insert_mut(id);
            self.closed.entry(principal).or_default().enqueue_mut(id);
        }
        if self.closed_ids.size() > self.limits.max_closed_sessions_len {
            let largest = self.closed.iter_mut().max_by_key(|(_, ids)| ids.len());
            let (&principal, ids) = largest.expect("the table is above its limit");
            let oldest = *ids.peek().expect("the longest queue is not empty");
            ids.dequeue_mut();
            if ids.is_empty() {
                self.closed.remove(&principal);
            }
            let was_closed = self.closed_ids.remove_mut(&oldest);
            assert!(was_closed, "each closed session is in the set");
        }
        fresh
    }

    /// Replaces the cached replies for which `redact` returns a new one. It receives the command
    /// hash and the reply.
    pub(crate) fn redact(&mut self, redact: impl Fn(u64, &[u8]) -> Option<Vec<u8>>) {
        for session in self.sessions.values_mut() {
            for (sequence, old) in session.replies.clone().iter() {
                let ReplyRecord { command_hash, cached } = old;
                let Some(reply) = cached.reply().and_then(|reply| redact(*command_hash, reply))
                else {
                    continue;
                };
                let new = ReplyRecord { cached: CachedReply::Reply(reply.into()), ..old.clone() };
                session.bytes = session.bytes - old.len() + new.len();
                self.totals.bytes = self.totals.bytes - old.len() + new.len();
                Arc::make_mut(&mut session.replies).insert(*sequence, new);
            }
        }
        self.keys.redact(redact);
    }

    /// The number of open sessions, and the number of kept keys.
    pub fn len(&self) -> (usize, usize) {
        (self.sessions.len(), self.keys.len())
    }

    /// Restores a session from a snapshot. Returns false if the session is inconsistent or a
    /// duplicate.
    pub(crate) fn restore_session(&mut self, id: u128, mut session: Session) -> bool {
        session.bytes = session.replies.values().map(ReplyRecord::len).sum();
        let above = session.lowest().is_none_or(|lowest| lowest > session.floor);
        let distinct = !session.bare.iter().any(|sequence| session.replies.contains_key(sequence));
        self.totals.requests += session.len();
        self.totals.bytes += session.bytes;
        let by_use = self.by_use.entry(session.principal).or_default();
        let fresh = session.last_use <= self.uses && by_use.insert(session.last_use, id).is_none();
        fresh && above && distinct && self.sessions.insert(id, session).is_none()
    }
}

impl Session {
    /// A session without replies.
    pub(crate) fn new(
        principal: PrincipalId,
        (last_use, last_use_ms): (u64, u64),
        floor: u64,
    ) -> Session {
        let replies = Arc::default();
        let bare = RedBlackTreeSetSync::new_sync();
        Session { principal, last_use, last_use_ms, floor, replies, bare, bytes: 0 }
    }

    /// The number of requests above the floor that have been applied.
    pub(crate) fn len(&self) -> usize {
        self.replies.len() + self.bare.size()
    }

    fn lowest(&self) -> Option<u64> {
        let with_reply = self.replies.first_key_value().map(|(sequence, _)| sequence);
        with_reply.into_iter().chain(self.bare.first()).min().copied()
    }

    /// Evicts the lowest request, or only the lowest reply.
    fn evict(&mut self, excess: Excess, totals: &mut Totals) {
        match excess {
            Excess::Requests => {
                self.floor = self.lowest().expect("there is a request to evict");
                if !self.bare.remove_mut(&self.floor) {
                    self.remove_lowest_reply(totals);
                }
                totals.requests -= 1;
            }
            Excess::Bytes => {
                let sequence = self.remove_lowest_reply(totals);
                self.bare.insert_mut(sequence);
            }
        }
    }

    /// Returns the sequence of the reply.
    fn remove_lowest_reply(&mut self, totals: &mut Totals) -> u64 {
        let lowest = Arc::make_mut(&mut self.replies).pop_first();
        let (sequence, record) = lowest.expect("there is a reply to evict");
        self.bytes -= record.len();
        totals.bytes -= record.len();
        sequence
    }
}

impl CachedReply {
    fn outcome(&self) -> Outcome<'_> {
        self.reply().map_or(Outcome::Skipped, Outcome::Reply)
    }

    fn reply(&self) -> Option<&[u8]> {
        match self {
            CachedReply::Reply(reply) => Some(reply),
            CachedReply::Skipped => None,
        }
    }
}

impl ReplyRecord {
    /// Returns the cached reply, unless the retry carries a different command.
    fn replay(&self, command_hash: u64) -> Result<Option<CachedReply>, ProposeError> {
        if self.command_hash == command_hash {
            Ok(Some(self.cached.clone()))
        } else {
            Err(ProposeError::IdempotencyConflict)
        }
    }

    /// The memory charged for this record. Without the overhead, a million empty replies would be
    /// free.
    fn len(&self) -> usize {
        RECORD_OVERHEAD_BYTES + self.cached.reply().map_or(0, <[u8]>::len)
    }
}

/// The estimated cost of a record beyond its reply. In a session, that is its entry of 32
/// bytes in a half-empty tree node, and the reference counts of the reply.
pub(crate) const RECORD_OVERHEAD_BYTES: usize = 96;
/// The assumed maximum delay between a client sending a request and the leader appending it, in
/// milliseconds. It allows for slow networks, paused nodes and the search for a leader. A client
/// that does not set `age_ms` can safely retry a request with a key for this long.
pub const KEY_DELAY_MS: u64 = 30_000;
/// A session keeps its replies for at least this long after its last use, in milliseconds, unless a
/// limit is reached.
const MAX_IDLE_REPLY_MS: u64 = 600_000;
/// When all sessions together exceed their limit, the largest session loses `1 / SHRINK_SHARE`
/// of its size at a time.
const SHRINK_SHARE: usize = 16;
