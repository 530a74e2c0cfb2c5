//! Counts the memory that clients use: the received part of requests, and answers that were not read yet.
//!
//! Each connection has a few KiB of its own, so that a small request always has memory. Further memory comes from the client's share of a
//! [`Quota`]. A connection must also leave as much free as it holds itself, so that it cannot starve the other connections of its client.
//!
//! The server closes a connection if it is idle, or if its client does not read an answer in time.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use quorate_tls::PeerCertificate;

use crate::quota::{ClientId, Permit, Quota};

/// One connection of a client.
#[derive(Debug)]
pub(crate) struct Connection {
    budget: Arc<Quota>,
    /// Whether the client must authenticate, and the certificate that it presented, if any.
    pub(crate) access: Access,
    state: Mutex<State>,
}

/// Whether the client of a connection must authenticate.
#[derive(Clone, Debug)]
pub(crate) enum Access {
    /// The server has no certificates: all clients may do everything.
    Open,
    /// A client needs a valid certificate or a token, except on public routes such as the health checks `/livez` and `/readyz`.
    ByCertificate(Option<PeerCertificate>),
}

/// The state of a connection.
#[derive(Debug)]
struct State {
    /// The client that last authenticated on this connection.
    client: ClientId,
    /// The reserved part of the connection's own memory. Invariant: at most `OWN_BYTES`.
    own: usize,
    /// The bytes that this connection holds of the shared budget.
    shared: usize,
    /// The number for the next exchange (a request with its answer).
    next: u64,
    /// Maps each unfinished request (by its number) to the response data that the client has yet to read. `None`: nothing to read yet.
    open: BTreeMap<u64, Option<Unread>>,
    /// The time at which the last request on the connection ended.
    idle_since: Instant,
    /// The requests in progress that arrived before the client had authenticated.
    unauthenticated: usize,
    /// The memory of these requests, except for the first.
    unauthenticated_bytes: Option<Permit>,
}

/// A request that arrived before its connection had authenticated. It counts until it is dropped.
#[derive(Debug)]
pub(crate) struct Unauthenticated(Arc<Connection>);

impl Drop for Unauthenticated {
    fn drop(&mut self) {
        let mut state = self.0.state();
        state.unauthenticated -= 1;
        if state.unauthenticated == 0 {
            state.unauthenticated_bytes = None;
        }
    }
}

/// The connection has more concurrent requests than a client without credentials may have.
#[derive(Debug)]
pub(crate) struct Flood;

/// Response data that waits for the client.
#[derive(Copy, Clone, Debug)]
struct Unread {
    since: Instant,
    timeout: Duration,
    is_stream: bool,
}

/// A reservation in the memory budget of a connection. It is released on drop.
#[derive(Debug)]
pub(crate) struct Held {
    connection: Arc<Connection>,
    own: usize,
    shared: Option<Permit>,
}

/// Tracks one open HTTP request and its reserved memory. A request is open from the arrival of its headers until its answer is written.
#[derive(Debug)]
pub(crate) struct Exchange {
    held: Held,
    number: u64,
}

/// Whether a connection is in use, idle, or stalled.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub(crate) enum Condition {
    /// The connection has an open request, or had one recently.
    Used,
    /// The connection has had no request for a long time.
    Idle,
    /// The client does not read its answer.
    Unread,
}

impl Connection {
    /// The state of a new connection.
    pub(crate) fn new(budget: Arc<Quota>, access: Access) -> Connection {
        let state = State {
            client: ClientId::Anonymous,
            own: 0,
            shared: 0,
            next: 0,
            open: BTreeMap::new(),
            idle_since: Instant::now(),
            unauthenticated: 0,
            unauthenticated_bytes: None,
        };
        Connection { budget, access, state: Mutex::new(state) }
    }

    /// Records who uses this connection. The connection and its further memory count against that client's share.
    pub(crate) fn identify(&self, client: ClientId) {
        let mut state = self.state();
        (state.client, state.unauthenticated_bytes) = (client, None);
    }

    /// Charges a new request of `bytes` to `quota` if the client has not authenticated yet. One request at a time is free.
    ///
    /// Call this before the request gets a task. An HTTP/2 client can open hundreds of streams with a few bytes each, and header compression
    /// expands them. They would pile up faster than their tasks could refuse them.
    pub(crate) fn on_arrival(
        self: &Arc<Self>,
        quota: &Arc<Quota>,
        bytes: impl FnOnce() -> usize,
    ) -> Result<Option<Unauthenticated>, Flood> {
        let mut state = self.state();
        if state.client != ClientId::Anonymous {
            return Ok(None);
        }
        if state.unauthenticated > 0
            && !state
                .unauthenticated_bytes
                .get_or_insert_with(|| quota.permit(ClientId::Anonymous))
                .grow(bytes(), 0)
        {
            return Err(Flood);
        }
        state.unauthenticated += 1;
        Ok(Some(Unauthenticated(Arc::clone(self))))
    }

    pub(crate) fn client(&self) -> ClientId {
        self.state().client.clone()
    }

    pub(crate) fn open_requests(&self) -> usize {
        self.state().open.len()
    }

    /// When the last request ended. `None` while a request is open.
    pub(crate) fn idle_since(&self) -> Option<Instant> {
        let state = self.state();
        state.open.is_empty().then_some(state.idle_since)
    }

    /// Whether the connection has been idle, or its client has not read a stream, for `grace`.
    pub(crate) fn is_stalled(&self, grace: Duration) -> bool {
        self.idle_since().is_some_and(|since| since.elapsed() >= grace)
            || self
                .state()
                .open
                .values()
                .flatten()
                .any(|data| data.is_stream && data.since.elapsed() >= grace)
    }

    /// Creates a memory reservation for this connection's requests and answers. The reservation starts at 0 bytes.
    pub(crate) fn hold(self: &Arc<Self>) -> Held {
        Held { connection: Arc::clone(self), own: 0, shared: None }
    }

    /// Registers a new request as open until its answer is written.
    pub(crate) fn begin(self: &Arc<Self>) -> Exchange {
        let mut state = self.state();
        let number = state.next;
        state.next += 1;
        state.open.insert(number, None);
        drop(state);
        Exchange { held: self.hold(), number }
    }

    /// Returns whether the connection is in use, idle or stalled. Idle: no request has been open for `max_idle`. Stalled: the client has not read an
    /// answer in time.
    pub(crate) fn condition(&self, max_idle: Duration) -> Condition {
        let (state, now) = (self.state(), Instant::now());
        if state.open.values().flatten().any(|data| now.duration_since(data.since) >= data.timeout) {
            Condition::Unread
        } else if state.open.is_empty() && now.duration_since(state.idle_since) >= max_idle {
            Condition::Idle
        } else {
            Condition::Used
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        // A poisoned lock is safe to use: every update is a single step, so a panic cannot leave the data inconsistent.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Held {
    /// Reserves `bytes` more bytes. Returns false if the memory budget does not allow it.
    #[must_use]
    pub(crate) fn grow(&mut self, bytes: usize) -> bool {
        let mut state = self.connection.state();
        let own = bytes.min(OWN_BYTES - state.own);
        if own < bytes {
            let permit =
                self.shared.get_or_insert_with(|| self.connection.budget.permit(state.client.clone()));
            if !permit.grow(bytes - own, state.shared) {
                return false;
            }
        }
        state.own += own;
        state.shared += bytes - own;
        self.own += own;
        true
    }

    /// The size of the reservation.
    pub(crate) fn bytes(&self) -> usize {
        self.own + self.shared.as_ref().map_or(0, Permit::amount)
    }

    /// Grows the reservation to at least `bytes` in total. Returns false if the memory budget does not allow it.
    #[must_use]
    pub(crate) fn grow_to(&mut self, bytes: usize) -> bool {
        self.grow(bytes.saturating_sub(self.bytes()))
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        let mut state = self.connection.state();
        state.own -= self.own;
        state.shared -= self.bytes() - self.own;
    }
}

impl Exchange {
    /// Reserves `bytes` more bytes. Returns false if the memory budget does not allow it.
    #[must_use]
    pub(crate) fn grow(&mut self, bytes: usize) -> bool {
        self.held.grow(bytes)
    }

    pub(crate) fn connection(&self) -> &Arc<Connection> {
        &self.held.connection
    }

    /// Sets or removes the time limit for the client to read the next chunk of a streamed answer.
    pub(crate) fn expect_reading(&self, timeout: Option<Duration>) {
        self.set_unread(timeout.map(|timeout| Unread { since: Instant::now(), timeout, is_stream: true }));
    }

    /// Wraps the response body, so that the request counts as open until the body is written. `patience`: the client's time limit for each MiB.
    pub(crate) fn answer(self, bytes: Bytes, patience: Duration) -> Bytes {
        let mebibytes = u32::try_from(bytes.len() >> 20).unwrap_or(u32::MAX).saturating_add(1);
        let timeout = patience.saturating_mul(mebibytes);
        self.set_unread(Some(Unread { since: Instant::now(), timeout, is_stream: false }));
        Bytes::from_owner(Answer { bytes, _exchange: self })
    }

    /// Like [`Exchange::answer`], for one chunk of a stream.
    pub(crate) fn chunk(self, bytes: Bytes, timeout: Duration) -> Bytes {
        self.expect_reading(Some(timeout));
        Bytes::from_owner(Answer { bytes, _exchange: self })
    }

    fn set_unread(&self, data: Option<Unread>) {
        self.held.connection.state().open.insert(self.number, data);
    }
}

impl Drop for Exchange {
    fn drop(&mut self) {
        let mut state = self.held.connection.state();
        state.open.remove(&self.number);
        if state.open.is_empty() {
            state.idle_since = Instant::now();
        }
    }
}

/// The bytes of an answer. The HTTP library drops them after it has written them.
struct Answer {
    bytes: Bytes,
    _exchange: Exchange,
}

impl AsRef<[u8]> for Answer {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// The memory that each connection always has: enough for a request with a small body.
const OWN_BYTES: usize = 16 << 10;

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use bytes::Bytes;

    use super::{Access, ClientId, Condition, Connection, OWN_BYTES, Quota};

    /// Regression test: a few connections used up the shared memory budget, so writes on all other connections failed (Q12).
    #[test]
    fn whatever_others_hold_a_small_request_finds_room() {
        let budget = Quota::new(1 << 20);
        let new = || Arc::new(Connection::new(Arc::clone(&budget), Access::Open)).hold();
        let mut greedy = Vec::new();
        for _ in 0..100 {
            let mut held = new();
            while held.grow(1_024) {}
            greedy.push(held);
        }
        let third = (1 << 20) / 3;
        assert!((third..third + 2 * OWN_BYTES).contains(&greedy[0].bytes()), "one gets a third: {greedy:?}");
        let mut small = new();
        assert!(small.grow(OWN_BYTES) && !small.grow(1 << 20));
        drop((greedy, small));
        assert!(new().grow(1 << 20), "everything was given back");
    }

    #[test]
    fn all_that_a_connection_holds_is_given_back_in_any_order() {
        let budget = Quota::new(1 << 20);
        let connection = Arc::new(Connection::new(Arc::clone(&budget), Access::Open));
        for reversed in [false, true] {
            let mut held = [OWN_BYTES + 4_000, 3_000, 20].map(|bytes| {
                let mut held = connection.hold();
                assert!(held.grow(bytes));
                held
            });
            if reversed {
                held.reverse();
            }
            let is_free = |bytes| budget.acquire(ClientId::Principal("other".into()), bytes).is_some();
            assert!(is_free((1 << 20) - 7_020) && !is_free((1 << 20) - 7_019));
            held.into_iter().for_each(drop);
            assert!(is_free(1 << 20));
        }
    }

    #[test]
    fn a_connection_is_used_until_its_answers_are_written_out() {
        let connection = Arc::new(Connection::new(Quota::new(1 << 20), Access::Open));
        assert_eq!(connection.condition(Duration::ZERO), Condition::Idle);
        let exchange = connection.begin();
        assert_eq!(connection.condition(Duration::ZERO), Condition::Used);
        let answer = exchange.answer(Bytes::from_static(b"answer"), Duration::from_secs(3_600));
        assert_eq!(connection.condition(Duration::ZERO), Condition::Used);
        drop(answer);
        assert_eq!(connection.condition(Duration::ZERO), Condition::Idle);
        let unread = connection.begin().answer(Bytes::new(), Duration::ZERO);
        assert_eq!(connection.condition(Duration::ZERO), Condition::Unread);
        drop(unread);
        assert_eq!(connection.condition(Duration::ZERO), Condition::Idle);
    }
}
