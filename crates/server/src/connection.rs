//! Counts the memory that clients use: the received part of requests, and answers that were not read yet.
//!
//! Each connection has a few KiB of its own, so that a small request always has memory. Further memory comes from a budget that all connections
//! share. **A connection that holds N bytes of the budget may take more only if at least N bytes remain free afterwards.** So a connection that grows
//! in small steps gets at most about half of the budget.
//!
//! The server closes a connection if it is idle, or if its client does not read an answer in time.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use quorate_tls::Shown;

/// The memory that all connections share.
#[derive(Debug)]
pub(crate) struct Budget {
    bytes_max: usize,
    taken: AtomicUsize,
}

/// One connection of a client.
#[derive(Debug)]
pub(crate) struct Connection {
    budget: Arc<Budget>,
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
    ByCertificate(Option<Shown>),
}

/// The state of a connection.
#[derive(Debug)]
struct State {
    /// The bytes of memory that this connection has reserved. Invariant: the part above `OWN_BYTES` is counted in the `Budget` that all connections share.
    held: usize,
    /// The number for the next exchange (a request with its answer).
    next: u64,
    /// Maps each unfinished request (by its number) to the deadline by which the client must read the answer. `None`: nothing to read yet.
    open: BTreeMap<u64, Option<Instant>>,
    /// The time at which the last request on the connection ended.
    idle_since: Instant,
}

/// A reservation in the memory budget of a connection. It is released on drop.
#[derive(Debug)]
pub(crate) struct Held {
    connection: Arc<Connection>,
    bytes: usize,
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

impl Budget {
    /// Creates a memory budget of `bytes_max` bytes, which all client connections share.
    pub(crate) fn new(bytes_max: usize) -> Budget {
        Budget { bytes_max, taken: AtomicUsize::new(0) }
    }

    /// Reserves `bytes` from the shared memory budget, for a connection that already holds `has` bytes.
    /// Returns false if less than `has` bytes would stay free. This rule leaves memory for other connections.
    fn take(&self, has: usize, bytes: usize) -> bool {
        let taken = self.taken.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |taken| {
            let wanted = has.saturating_add(bytes);
            (bytes == 0 || wanted <= self.bytes_max.saturating_sub(taken)).then(|| taken + bytes)
        });
        taken.is_ok()
    }
}

impl Connection {
    /// The state of a new connection.
    pub(crate) fn new(budget: Arc<Budget>, access: Access) -> Connection {
        let state = State { held: 0, next: 0, open: BTreeMap::new(), idle_since: Instant::now() };
        Connection { budget, access, state: Mutex::new(state) }
    }

    /// Creates a memory reservation for this connection's requests and answers. The reservation starts at 0 bytes.
    pub(crate) fn hold(self: &Arc<Self>) -> Held {
        Held { connection: Arc::clone(self), bytes: 0 }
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

    /// Returns whether the connection is in use, idle or stalled. Idle: no request has been open for `idle_max`. Stalled: the client has not read an
    /// answer in time.
    pub(crate) fn condition(&self, idle_max: Duration) -> Condition {
        let (state, now) = (self.state(), Instant::now());
        if state.open.values().flatten().any(|deadline| *deadline <= now) {
            Condition::Unread
        } else if state.open.is_empty() && now.duration_since(state.idle_since) >= idle_max {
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
        let (has, wanted) = (shared(state.held), shared(state.held + bytes));
        if !self.connection.budget.take(has, wanted - has) {
            return false;
        }
        state.held += bytes;
        self.bytes += bytes;
        true
    }
}

impl Held {
    /// Grows the reservation to at least `bytes` in total. Returns false if the memory budget does not allow it.
    #[must_use]
    pub(crate) fn grow_to(&mut self, bytes: usize) -> bool {
        self.grow(bytes.saturating_sub(self.bytes))
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        let mut state = self.connection.state();
        let had = shared(state.held);
        state.held -= self.bytes;
        self.connection.budget.taken.fetch_sub(had - shared(state.held), Ordering::Relaxed);
    }
}

/// The part of a connection's memory that exceeds `OWN_BYTES`, and so counts against the shared budget.
fn shared(held: usize) -> usize {
    held.saturating_sub(OWN_BYTES)
}

impl Exchange {
    /// Reserves `bytes` more bytes. Returns false if the memory budget does not allow it.
    #[must_use]
    pub(crate) fn grow(&mut self, bytes: usize) -> bool {
        self.held.grow(bytes)
    }

    /// Sets or removes the time limit for the client to read the next chunk of a streamed answer.
    pub(crate) fn expect_reading(&self, patience: Option<Duration>) {
        let deadline = patience.and_then(|patience| Instant::now().checked_add(patience));
        self.held.connection.state().open.insert(self.number, deadline);
    }

    /// Wraps the response body, so that the request counts as open until the body is written. `patience`: the client's time limit for each MiB.
    pub(crate) fn answer(self, bytes: Bytes, patience: Duration) -> Bytes {
        let mebibytes = u32::try_from(bytes.len() >> 20).unwrap_or(u32::MAX).saturating_add(1);
        self.expect_reading(Some(patience.saturating_mul(mebibytes)));
        Bytes::from_owner(Answer { bytes, _exchange: self })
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

    use super::{Access, Budget, Condition, Connection, OWN_BYTES};

    /// Regression test: a few connections used up the shared memory budget, so writes on all other connections failed (Q12).
    #[test]
    fn whatever_others_hold_a_small_request_finds_room() {
        let budget = Arc::new(Budget::new(1 << 20));
        let new = || Arc::new(Connection::new(Arc::clone(&budget), Access::Open)).hold();
        let mut greedy = Vec::new();
        for _ in 0..100 {
            let mut held = new();
            while held.grow(1_024) {}
            greedy.push(held);
        }
        assert!((1 << 19..(1 << 19) + 2 * OWN_BYTES).contains(&greedy[0].bytes), "one gets half: {greedy:?}");
        let mut small = new();
        assert!(small.grow(OWN_BYTES) && !small.grow(1 << 19));
        drop((greedy, small));
        assert!(new().grow(1 << 20), "everything was given back");
    }

    #[test]
    fn all_that_a_connection_holds_is_given_back_in_any_order() {
        let budget = Arc::new(Budget::new(1 << 20));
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
            assert_eq!(budget.taken.load(std::sync::atomic::Ordering::Relaxed), 7_020);
            held.into_iter().for_each(drop);
            assert_eq!(budget.taken.load(std::sync::atomic::Ordering::Relaxed), 0);
        }
    }

    #[test]
    fn a_connection_is_used_until_its_answers_are_written_out() {
        let connection = Arc::new(Connection::new(Arc::new(Budget::new(1 << 20)), Access::Open));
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
