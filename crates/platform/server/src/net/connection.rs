//! The memory and the open requests of one connection.
//!
//! Received request bytes and unread response bytes count against a budget. Each connection has a
//! few KiB of private memory, so a small request always succeeds. Anything more comes from the
//! client's share of a [`Quota`], and a connection must leave as much free as it holds, so that it
//! cannot starve the other connections of its client.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use quorate_tls::PeerCertificate;

use super::quota::{ClientId, Permit, Quota};

#[derive(Debug)]
pub(crate) struct Connection {
    budget: Arc<Quota>,
    pub(crate) access: Access,
    /// The address of the other end, which tells anonymous clients apart.
    pub(crate) source: ClientId,
    state: Mutex<State>,
}

/// Whether the client of a connection must authenticate.
#[derive(Clone, Debug)]
pub(crate) enum Access {
    /// The server has no certificates, so every client may do everything.
    Open,
    /// Requests need this certificate or a token, except on public routes.
    Authenticated(Option<PeerCertificate>),
    /// The server has certificates, and the client is in its process. Requests are those of an
    /// operator, unless they have a token.
    InProcess,
}

#[derive(Debug)]
struct State {
    /// The client that last authenticated on this connection.
    client: ClientId,
    /// The private memory in use. At most `PRIVATE_BYTES`.
    private: usize,
    /// The memory in use from the shared budget.
    shared: usize,
    /// The number of the next exchange.
    next: u64,
    /// The open exchanges by number, with the response data that the client has yet to read.
    open: BTreeMap<u64, Option<Unread>>,
    /// When the last exchange ended.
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
pub(crate) struct TooManyStreams;

/// Response data that waits for the client.
#[derive(Copy, Clone, Debug)]
struct Unread {
    since: Instant,
    timeout: Duration,
    is_stream: bool,
}

/// Memory in the budget of a connection. It is released on drop.
#[derive(Debug)]
pub(crate) struct Reservation {
    connection: Arc<Connection>,
    private: usize,
    shared: Option<Permit>,
}

/// An open request, or one chunk of a streamed response. It lasts until its data is written.
#[derive(Debug)]
pub(crate) struct Exchange {
    reservation: Reservation,
    number: u64,
}

#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub(crate) enum Activity {
    /// A request is open, or was recently.
    Active,
    Idle,
    /// The client has not read a response in time.
    Stalled,
}

impl Connection {
    pub(crate) fn new(budget: Arc<Quota>, access: Access) -> Connection {
        let state = State {
            client: ClientId::Anonymous,
            private: 0,
            shared: 0,
            next: 0,
            open: BTreeMap::new(),
            idle_since: Instant::now(),
            unauthenticated: 0,
            unauthenticated_bytes: None,
        };
        Connection { budget, access, source: ClientId::Anonymous, state: Mutex::new(state) }
    }

    /// Records who uses this connection. The connection and its further memory count against that
    /// client's share.
    pub(crate) fn identify(&self, client: ClientId) {
        let mut state = self.state();
        state.client = client;
        state.unauthenticated_bytes = None;
    }

    /// Charges a new request of `bytes` to `quota` if the client has not authenticated yet. One
    /// request at a time is free.
    ///
    /// Call this before the request gets a task. An HTTP/2 client can open hundreds of streams with
    /// a few bytes each, and header compression expands them. They would pile up faster than their
    /// tasks could refuse them.
    pub(crate) fn on_arrival(
        self: &Arc<Self>,
        quota: &Arc<Quota>,
        bytes: impl FnOnce() -> usize,
    ) -> Result<Option<Unauthenticated>, TooManyStreams> {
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
            return Err(TooManyStreams);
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

    /// Returns an empty reservation, which can grow.
    pub(crate) fn reserve(self: &Arc<Self>) -> Reservation {
        Reservation { connection: Arc::clone(self), private: 0, shared: None }
    }

    pub(crate) fn begin(self: &Arc<Self>) -> Exchange {
        let mut state = self.state();
        let number = state.next;
        state.next += 1;
        state.open.insert(number, None);
        drop(state);
        Exchange { reservation: self.reserve(), number }
    }

    /// The connection is idle if no request has been open for `max_idle`.
    pub(crate) fn activity(&self, max_idle: Duration) -> Activity {
        let state = self.state();
        let now = Instant::now();
        if state.open.values().flatten().any(|data| now.duration_since(data.since) >= data.timeout)
        {
            Activity::Stalled
        } else if state.open.is_empty() && now.duration_since(state.idle_since) >= max_idle {
            Activity::Idle
        } else {
            Activity::Active
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Reservation {
    /// Reserves `bytes` more bytes. Returns false if the memory budget does not allow it.
    #[must_use]
    pub(crate) fn grow(&mut self, bytes: usize) -> bool {
        let mut state = self.connection.state();
        let private = bytes.min(PRIVATE_BYTES - state.private);
        if private < bytes {
            let permit = self
                .shared
                .get_or_insert_with(|| self.connection.budget.permit(state.client.clone()));
            if !permit.grow(bytes - private, state.shared) {
                return false;
            }
        }
        state.private += private;
        state.shared += bytes - private;
        self.private += private;
        true
    }

    /// The size of the reservation.
    pub(crate) fn bytes(&self) -> usize {
        self.private + self.shared.as_ref().map_or(0, Permit::amount)
    }

    /// Grows the reservation to at least `bytes` in total. Returns false if the memory budget does
    /// not allow it.
    #[must_use]
    pub(crate) fn grow_to(&mut self, bytes: usize) -> bool {
        self.grow(bytes.saturating_sub(self.bytes()))
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        let mut state = self.connection.state();
        state.private -= self.private;
        state.shared -= self.bytes() - self.private;
    }
}

impl Exchange {
    /// Reserves `bytes` more bytes. Returns false if the memory budget does not allow it.
    #[must_use]
    pub(crate) fn grow(&mut self, bytes: usize) -> bool {
        self.reservation.grow(bytes)
    }

    /// Reserves `bytes` more bytes for data that must be sent, even if the budget is used up. The
    /// client then receives no further memory until it has read that data.
    pub(crate) fn overdraw(&mut self, bytes: usize) {
        let Reservation { connection, shared, .. } = &mut self.reservation;
        let mut state = connection.state();
        shared
            .get_or_insert_with(|| connection.budget.permit(state.client.clone()))
            .overdraw(bytes);
        state.shared += bytes;
    }

    pub(crate) fn connection(&self) -> &Arc<Connection> {
        &self.reservation.connection
    }

    /// Keeps the exchange open until `bytes` have been written, and sets the deadline for that.
    pub(crate) fn track_response(self, bytes: Bytes, timeout_per_mib: Duration) -> Bytes {
        let mebibytes = u32::try_from(bytes.len() >> 20).unwrap_or(u32::MAX).saturating_add(1);
        let timeout = timeout_per_mib.saturating_mul(mebibytes);
        self.set_unread(Some(Unread { since: Instant::now(), timeout, is_stream: false }));
        Bytes::from_owner(TrackedBytes { bytes, _exchange: self })
    }

    /// Like [`Exchange::track_response`], for one chunk of a stream.
    pub(crate) fn track_chunk(self, bytes: Bytes, timeout: Duration) -> Bytes {
        self.set_unread(Some(Unread { since: Instant::now(), timeout, is_stream: true }));
        Bytes::from_owner(TrackedBytes { bytes, _exchange: self })
    }

    fn set_unread(&self, data: Option<Unread>) {
        self.reservation.connection.state().open.insert(self.number, data);
    }
}

impl Drop for Exchange {
    fn drop(&mut self) {
        let mut state = self.reservation.connection.state();
        state.open.remove(&self.number);
        if state.open.is_empty() {
            state.idle_since = Instant::now();
        }
    }
}

/// Response data, which the HTTP library drops once it has written it.
struct TrackedBytes {
    bytes: Bytes,
    _exchange: Exchange,
}

impl AsRef<[u8]> for TrackedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// The memory that each connection always has: enough for a request with a small body.
const PRIVATE_BYTES: usize = 16 << 10;

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use bytes::Bytes;

    use super::{Access, Activity, ClientId, Connection, PRIVATE_BYTES, Quota};

    /// Regression test: a few connections used up the shared memory budget, so writes on all other
    /// connections failed.
    #[test]
    fn a_small_request_gets_memory_whatever_others_hold() {
        let budget = Quota::new(1 << 20);
        let new = || Arc::new(Connection::new(Arc::clone(&budget), Access::Open)).reserve();
        let mut greedy = Vec::new();
        for _ in 0..100 {
            let mut reservation = new();
            while reservation.grow(1_024) {}
            greedy.push(reservation);
        }
        let third = (1 << 20) / 3;
        assert!(
            (third..third + 2 * PRIVATE_BYTES).contains(&greedy[0].bytes()),
            "one gets a third: {greedy:?}"
        );
        let mut small = new();
        assert!(small.grow(PRIVATE_BYTES) && !small.grow(1 << 20));
        drop((greedy, small));
        assert!(new().grow(1 << 20), "everything was released");
    }

    #[test]
    fn reservations_can_be_released_in_any_order() {
        let budget = Quota::new(1 << 20);
        let connection = Arc::new(Connection::new(Arc::clone(&budget), Access::Open));
        for reversed in [false, true] {
            let mut reservation = [PRIVATE_BYTES + 4_000, 3_000, 20].map(|bytes| {
                let mut reservation = connection.reserve();
                assert!(reservation.grow(bytes));
                reservation
            });
            if reversed {
                reservation.reverse();
            }
            let is_free =
                |bytes| budget.acquire(ClientId::Principal("other".into()), bytes).is_some();
            assert!(is_free((1 << 20) - 7_020) && !is_free((1 << 20) - 7_019));
            reservation.into_iter().for_each(drop);
            assert!(is_free(1 << 20));
        }
    }

    #[test]
    fn a_connection_is_active_until_its_responses_are_written() {
        let connection = Arc::new(Connection::new(Quota::new(1 << 20), Access::Open));
        assert_eq!(connection.activity(Duration::ZERO), Activity::Idle);
        let exchange = connection.begin();
        assert_eq!(connection.activity(Duration::ZERO), Activity::Active);
        let response =
            exchange.track_response(Bytes::from_static(b"response"), Duration::from_secs(3_600));
        assert_eq!(connection.activity(Duration::ZERO), Activity::Active);
        drop(response);
        assert_eq!(connection.activity(Duration::ZERO), Activity::Idle);
        let unread = connection.begin().track_response(Bytes::new(), Duration::ZERO);
        assert_eq!(connection.activity(Duration::ZERO), Activity::Stalled);
        drop(unread);
        assert_eq!(connection.activity(Duration::ZERO), Activity::Idle);
    }

    #[test]
    fn only_the_first_concurrent_request_without_credentials_is_free() {
        let connection = Arc::new(Connection::new(Quota::new(1 << 20), Access::Open));
        let quota = Quota::new(1_000);
        let arrive = || connection.on_arrival(&quota, || 2_000);
        let first = arrive().unwrap();
        assert!(arrive().is_err());
        drop(first);
        assert!(arrive().is_ok());
    }
}
