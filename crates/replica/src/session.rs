//! The tables of answered requests (thesis 6.3). They are part of the replicated state: only committed entries change them, so they are equal on
//! all nodes.
//!
//! There are two tables. A *session* numbers its requests and tells which replies it has received; the table keeps the replies that it has not
//! acknowledged. A *key* is for clients without a session. Both tables are bounded, so answers are evicted. A request whose answer may have been
//! evicted is refused as forgotten and never applied: it may be a copy of a request that was applied before.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use quorate_core::planted::{self, Bug};

use crate::error::ProposeError;
use crate::request::RequestId;
use crate::shared_map::{SharedMap, SharedQueue};

/// The size limits of the tables of sessions and request keys. They must be equal on all nodes, because they decide which answers are evicted.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SessionLimits {
    /// The most open sessions. Above this limit, the least recently used session is closed.
    pub sessions_len_max: usize,
    /// How many ids of closed sessions are remembered, to prevent their reopening. Above this limit, the oldest id is dropped.
    ///
    /// Choose this limit so large that an id is dropped only after all requests of its session have arrived. A larger
    /// [`SessionLimits::sessions_len_max`] also helps, because sessions are then closed later.
    pub forgotten_len_max: usize,
    /// The most unacknowledged replies of one session. Above this limit, the reply with the lowest sequence is evicted.
    pub session_replies_len_max: usize,
    /// The most bytes of replies of one session, overhead included. Above this limit, the replies with the lowest sequences are evicted.
    pub session_bytes_max: usize,
    /// The maximum total size of the stored replies of all sessions, in bytes. Above this limit, replies of the largest session are evicted. So if a
    /// client never acknowledges its replies, its own replies are evicted first.
    pub sessions_bytes_max: usize,
    /// The most request keys that are kept. Above this limit, the oldest key is evicted.
    pub keys_len_max: usize,
    /// The maximum total size of the stored request keys and their replies, in bytes, including overhead. Above this limit, the oldest keys are evicted.
    pub keys_bytes_max: usize,
}

impl Default for SessionLimits {
    fn default() -> SessionLimits {
        SessionLimits {
            sessions_len_max: 10_000,
            forgotten_len_max: 100_000,
            session_replies_len_max: 262_144,
            session_bytes_max: 64 << 20,
            sessions_bytes_max: 256 << 20,
            keys_len_max: 524_288,
            keys_bytes_max: 128 << 20,
        }
    }
}

/// The stored answer to a request. It is either the reply of the state machine, or a marker for a malformed command.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Kept {
    /// The encoded reply.
    Reply(Arc<[u8]>),
    /// The command could not be decoded, or an operator had its entry skipped. The error text is not stored: it may differ between releases, and all
    /// nodes must store the same answer.
    Malformed,
}

/// The stored answers by which repeated requests are recognized: one table for client sessions, and one for request keys.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Sessions {
    pub(crate) limits: SessionLimits,
    pub(crate) sessions: BTreeMap<u128, Session>,
    /// The ids of the open sessions, least recently used first. Invariant: the key of each session is its `Session::used`, which is unique.
    by_use: BTreeMap<u64, u128>,
    /// A counter that orders the sessions by their last use. It equals `Session::used` of the most recently used session.
    pub(crate) uses: u64,
    /// The ids of closed sessions, the oldest first. None of them is opened again: its requests may have been applied.
    pub(crate) forgotten: SharedQueue<u128>,
    /// The ids of closed sessions as a set, for fast lookup. Invariant: holds each id of `forgotten` once, and no open session.
    forgotten_ids: SharedMap<u128, ()>,
    /// The total size of the stored replies of all sessions, in bytes.
    bytes: usize,
    pub(crate) keys: SharedMap<Bytes, Answer>,
    /// The request keys, oldest first, each with the cluster uptime at which it was logged. Invariant: holds each key of `keys` once.
    pub(crate) keys_by_age: SharedQueue<(u64, Bytes)>,
    /// A threshold on the cluster's uptime clock. Every request key that was logged at or after this threshold is still stored.
    pub(crate) keys_since_ms: u64,
    /// The bytes of all keys and their replies.
    keys_bytes: usize,
}

/// One open session.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Session {
    /// The value of `Sessions::uses` when the session was last used.
    pub(crate) used: u64,
    /// The replies up to and including this sequence are no longer stored: the client has acknowledged them, or they were evicted.
    pub(crate) floor: u64,
    /// The replies by sequence. Invariant: all are above `floor`.
    pub(crate) answers: SharedMap<u64, Answer>,
    /// The total size of this session's stored replies, in bytes.
    bytes: usize,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Answer {
    /// The hash of the command, to detect a request id that is reused for a different command. 0 if a node generated the id.
    pub(crate) command_hash: u64,
    pub(crate) kept: Kept,
}

impl Sessions {
    /// Creates empty tables of sessions and request keys.
    pub fn new(limits: SessionLimits) -> Sessions {
        assert!(limits.sessions_len_max > 0, "the session in use is always kept");
        assert!(limits.session_replies_len_max > 0, "a session keeps at least one reply");
        assert!(limits.keys_len_max > 0, "the key just recorded is always kept");
        Sessions { limits, ..Sessions::default() }
    }

    /// Opens a session. If it is open already, this counts as a use of it. Returns false if a session with this id was closed before: if it
    /// were opened again, copies of its old requests would be applied again.
    #[must_use = "a client whose session was closed must be told"]
    pub fn open(&mut self, id: u128) -> bool {
        if self.forgotten_ids.contains_key(&id) {
            return false;
        }
        self.uses += 1;
        let session = Session { used: self.uses, floor: 0, answers: SharedMap::default(), bytes: 0 };
        let session = self.sessions.entry(id).or_insert(session);
        self.by_use.remove(&session.used);
        session.used = self.uses;
        self.by_use.insert(session.used, id);
        if self.sessions.len() > self.limits.sessions_len_max {
            let (used, oldest) = self.by_use.pop_first().expect("there is a session to close");
            let closed =
                self.sessions.remove(&oldest).expect("each session in the order of use is in the table");
            assert!(closed.used == used, "the order of use is that of the sessions");
            self.bytes -= closed.bytes;
            self.remember_closed(oldest);
        }
        assert!(
            self.by_use.len() == self.sessions.len(),
            "each open session has its place in the order of use"
        );
        assert!(self.sessions.len() <= self.limits.sessions_len_max, "the number of sessions is bounded");
        true
    }

    /// Looks up a request when its entry is applied, and drops the replies that the client acknowledges. Returns the answer if a copy of the request
    /// was applied. `Ok(None)`: no copy was applied, so apply it, then [`record`](Sessions::record) the answer.
    ///
    /// `uptime_ms` is that of the entry (`Entry::uptime_ms`). `age_ms` tells for how long the client had been sending a request with a key. Both are
    /// durations, so the clocks of client and cluster need not agree.
    ///
    /// # Errors
    /// `Forgotten`, `KeyReused` or `SessionUnknown`. Such a request must not be applied.
    pub fn look_up(
        &mut self,
        request: &RequestId,
        command_hash: u64,
        uptime_ms: u64,
        age_ms: u64,
    ) -> Result<Option<Kept>, ProposeError> {
        match request {
            RequestId::Session { session: id, sequence, acknowledged } => {
                let session = self.sessions.get_mut(id).ok_or(ProposeError::SessionUnknown)?;
                if session.used != self.uses {
                    self.by_use
                        .remove(&session.used)
                        .expect("each open session has its place in the order of use");
                    self.uses += 1;
                    session.used = self.uses;
                    self.by_use.insert(session.used, *id);
                }
                // A client cannot have received the reply to the request that it is still sending. So cap `acknowledged` below `sequence`.
                let floor = (*acknowledged).min(sequence.saturating_sub(1));
                while session.answers.first_key_value().is_some_and(|(lowest, _)| *lowest <= floor) {
                    self.bytes -= session.evict_lowest();
                }
                session.floor = session.floor.max(floor);
                assert!(session.bytes <= self.bytes, "a session's bytes are part of all sessions' bytes");
                match session.answers.get(sequence) {
                    Some(answer) => answer.seen(command_hash),
                    None if *sequence <= session.floor => Err(ProposeError::Forgotten),
                    None => Ok(None),
                }
            }
            RequestId::Key(key) => match self.keys.get(key) {
                Some(answer) => answer.seen(command_hash),
                None if self.may_have_evicted(uptime_ms, age_ms) => Err(ProposeError::Forgotten),
                None => Ok(None),
            },
        }
    }

    /// Whether a request with an unknown key may be a retry whose key was already evicted.
    ///
    /// First computes the earliest possible time of the client's first attempt: `uptime_ms` - `age_ms` - [`KEY_DELAY_MS`]. Returns true if any
    /// evicted key was logged at or after that time.
    ///
    /// The computed time is never too late, because the cluster uptime never runs faster than real time.
    fn may_have_evicted(&self, uptime_ms: u64, age_ms: u64) -> bool {
        if planted::is(Bug::ForgottenKeyApplied) {
            return false;
        }
        let first_ms = uptime_ms.saturating_sub(age_ms).saturating_sub(KEY_DELAY_MS);
        first_ms < self.keys_since_ms
    }

    /// Stores the answer to a request that was applied for the first time.
    ///
    /// # Panics
    /// If the tables hold an answer to this request already: then it was applied twice.
    pub fn record(&mut self, request: &RequestId, command_hash: u64, uptime_ms: u64, kept: Kept) {
        let answer = Answer { command_hash, kept };
        match request {
            RequestId::Session { session: id, sequence, .. } => {
                let session = self.sessions.get_mut(id).expect("the session was found before");
                assert!(*sequence > session.floor, "a request at or below the floor is never applied");
                let len = answer.len();
                session.bytes += len;
                self.bytes += len;
                let before = session.answers.insert(*sequence, answer);
                assert!(before.is_none(), "a request of a session is applied once");
                while session.answers.len() > self.limits.session_replies_len_max
                    || (session.bytes > self.limits.session_bytes_max && session.answers.len() > 1)
                {
                    self.bytes -= session.evict_lowest();
                }
                assert!(
                    session.answers.len() <= self.limits.session_replies_len_max,
                    "the number of a session's replies is bounded"
                );
                while self.bytes > self.limits.sessions_bytes_max && self.shrink_largest(*id) {}
            }
            RequestId::Key(key) => {
                // The key is a slice of a whole received frame and would keep that frame in memory, so the table gets a copy.
                let fresh = self.add_key(uptime_ms, Bytes::copy_from_slice(key), answer);
                assert!(fresh, "a request with a key is applied once, in the order of the log");
                while self.keys.len() > self.limits.keys_len_max
                    || (self.keys_bytes > self.limits.keys_bytes_max && self.keys.len() > 1)
                {
                    self.evict_key();
                }
            }
        }
    }

    fn evict_key(&mut self) {
        let (uptime_ms, key) = self.keys_by_age.pop_front().expect("there is a key to evict");
        let answer = self.keys.remove(&key).expect("each key in the order of age is in the table");
        self.keys_bytes -= answer.len() + 2 * key.len();
        self.keys_since_ms = self.keys_since_ms.max(uptime_ms.saturating_add(1));
        assert!(self.keys.len() == self.keys_by_age.len(), "each key stands once in the order of age");
    }

    /// Evicts replies of the largest session, lowest sequence first, until a sixteenth of its bytes is freed. In the session `current`, the reply
    /// with the highest sequence is never evicted. Returns false if there is nothing to evict.
    fn shrink_largest(&mut self, current: u128) -> bool {
        let spared = |id: u128, session: &Session| {
            let last = session.answers.last_key_value().filter(|_| id == current);
            last.map_or(0, |(_, answer)| answer.len())
        };
        let size = |(id, session): &(&u128, &mut Session)| (session.bytes - spared(**id, session), **id);
        let Some((id, session)) = self.sessions.iter_mut().max_by_key(size) else { return false };
        let (before, spared) = (session.bytes, spared(*id, session));
        let wanted = before - before / SHRINK_SHARE;
        while session.bytes > spared && (session.bytes == before || session.bytes > wanted) {
            self.bytes -= session.evict_lowest();
        }
        session.bytes < before
    }

    /// Remembers the id of a closed session. Returns false if it is remembered already.
    pub(crate) fn remember_closed(&mut self, id: u128) -> bool {
        let fresh = self.forgotten_ids.insert(id, ()).is_none();
        if fresh {
            self.forgotten.push_back(id);
        }
        while self.forgotten.len() > self.limits.forgotten_len_max {
            let oldest = self.forgotten.pop_front().expect("the queue is longer than its limit");
            self.forgotten_ids.remove(&oldest);
        }
        assert!(self.forgotten.len() == self.forgotten_ids.len(), "each forgotten id is remembered once");
        fresh
    }

    /// The number of open sessions, and the number of kept keys.
    pub fn len(&self) -> (usize, usize) {
        (self.sessions.len(), self.keys.len())
    }

    /// Restores a session from a snapshot. Returns false if the session is inconsistent or a duplicate.
    pub(crate) fn restore_session(
        &mut self,
        id: u128,
        used: u64,
        floor: u64,
        answers: SharedMap<u64, Answer>,
    ) -> bool {
        let bytes = answers.iter().map(|(_, answer)| answer.len()).sum();
        let above = answers.first_key_value().is_none_or(|(lowest, _)| *lowest > floor);
        self.bytes += bytes;
        let fresh = used <= self.uses && self.by_use.insert(used, id).is_none();
        fresh && above && self.sessions.insert(id, Session { used, floor, answers, bytes }).is_none()
    }

    /// Adds a key with its answer; keys must be added oldest first. Returns false if the key exists already, or is older than the last key.
    pub(crate) fn add_key(&mut self, uptime_ms: u64, key: Bytes, answer: Answer) -> bool {
        self.keys_bytes += answer.len() + 2 * key.len();
        let in_order = uptime_ms >= self.keys_by_age.back().map_or(0, |(before_ms, _)| *before_ms);
        self.keys_by_age.push_back((uptime_ms, key.clone()));
        self.keys.insert(key, answer).is_none() && in_order
    }
}

impl Session {
    /// Evicts the reply with the lowest sequence. Returns its length in bytes.
    fn evict_lowest(&mut self) -> usize {
        let (sequence, answer) = self.answers.pop_first().expect("there is a reply to evict");
        self.bytes -= answer.len();
        self.floor = self.floor.max(sequence);
        answer.len()
    }
}

impl Answer {
    /// The stored answer for a repeated request, or `KeyReused` if the request has the same id but a different command.
    fn seen(&self, command_hash: u64) -> Result<Option<Kept>, ProposeError> {
        if self.command_hash == command_hash {
            Ok(Some(self.kept.clone()))
        } else {
            Err(ProposeError::KeyReused)
        }
    }

    /// The memory that the answer takes, in bytes. It includes the overhead; otherwise a million empty replies would count as 0 bytes.
    fn len(&self) -> usize {
        let reply = if let Kept::Reply(reply) = &self.kept { reply.len() } else { 0 };
        ANSWER_OVERHEAD_BYTES + reply
    }
}

/// The estimated memory that a stored answer needs in addition to its reply bytes: for the table entry, the command hash and the buffer.
const ANSWER_OVERHEAD_BYTES: usize = 96;
/// The assumed maximum delay between a client sending a request and the leader appending it, in milliseconds. It allows for slow networks, paused
/// nodes and the search for a leader. A client that does not set `age_ms` can safely retry a request with a key for this long.
pub const KEY_DELAY_MS: u64 = 30_000;
/// When all sessions together exceed their byte limit, the largest session loses `1 / SHRINK_SHARE` of its bytes at a time.
const SHRINK_SHARE: usize = 16;
