//! Decides when a request starts, and which calls it includes. There is no timer: calls gather only
//! while the open requests keep the server busy anyway.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use tokio::sync::oneshot;

use super::call::{Call, Verdict};
use super::capacity::{Capacity, Permit};
use super::fitting;
use super::format::Format;
use super::request::{self, Member};
use crate::http::lock;
use crate::{Client, MAX_BATCH_BYTES};

const MAX_REQUEST_CALLS: usize = 128;
/// With two, the client works on one while the server works on the other.
const MAX_OPEN_REQUESTS: usize = 2;
/// The limit while there are enough calls to fill a request, so that waiting would gain nothing.
const MAX_OPEN_FULL_REQUESTS: usize = 8;
/// An idle queue splits a burst of this many calls into two requests. Otherwise their callers would
/// stay in step, and the client and the server would take turns at being idle.
const MIN_SPLIT_CALLS: usize = 32;

#[derive(Debug)]
pub(super) struct Queue {
    format: Format,
    pub(super) capacity: Capacity,
    next_number: AtomicU64,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// By the number of the call.
    waiting: BTreeMap<u64, (Member, Permit)>,
    waiting_bytes: usize,
    open_requests: usize,
    /// Whether one of the open requests has yet to take its calls.
    is_starting: bool,
}

/// Removes a call from the queue if its caller stops waiting.
struct Place<'a> {
    queue: &'a Queue,
    number: u64,
}

/// One of the `open_requests`.
struct Slot {
    client: Client,
    format: Format,
    has_finished: bool,
}

impl Queue {
    pub(super) fn new(format: Format, capacity: Capacity) -> Queue {
        Queue { format, capacity, next_number: AtomicU64::new(0), state: Mutex::default() }
    }

    pub(super) fn next_number(&self) -> u64 {
        self.next_number.fetch_add(1, Ordering::Relaxed)
    }

    /// Waits until a request has taken the call, and is done with it.
    pub(super) async fn submit(
        &self,
        client: &Client,
        call: &Arc<Call>,
        permit: Permit,
    ) -> Verdict {
        let (verdict, receiver) = oneshot::channel();
        let _place = Place { queue: self, number: call.number };
        {
            let mut state = lock(&self.state);
            state.waiting.insert(call.number, (Member { call: Arc::clone(call), verdict }, permit));
            state.waiting_bytes += call.bytes();
            self.start_request_if_due(client, state);
        }
        // The request may have run on the runtime of another caller, which has shut down.
        receiver.await.unwrap_or(Verdict::Alone)
    }

    fn start_request_if_due(&self, client: &Client, mut state: MutexGuard<'_, State>) {
        let is_full =
            state.waiting.len() >= MAX_REQUEST_CALLS || state.waiting_bytes >= MAX_BATCH_BYTES;
        let limit = if is_full { MAX_OPEN_FULL_REQUESTS } else { MAX_OPEN_REQUESTS };
        if state.waiting.is_empty() || state.is_starting || state.open_requests >= limit {
            return;
        }
        state.is_starting = true;
        state.open_requests += 1;
        // A runtime that is shutting down drops the slot immediately.
        drop(state);
        let slot = Slot { client: client.clone(), format: self.format, has_finished: false };
        tokio::spawn(slot.run());
    }

    /// Dequeues the calls for the request that is starting.
    fn take(&self, client: &Client) -> Vec<Member> {
        let mut state = lock(&self.state);
        let mut max_len = state.waiting.len();
        if state.open_requests == 1 && max_len >= MIN_SPLIT_CALLS {
            max_len = max_len.div_ceil(2);
        }
        let sizes = state.waiting.values().map(|(member, _)| member.call.bytes());
        let len = fitting(sizes, max_len.min(MAX_REQUEST_CALLS), MAX_BATCH_BYTES);
        let oldest = std::iter::from_fn(|| state.waiting.pop_first()).take(len);
        let members: Vec<_> = oldest.map(|(_, (member, _))| member).collect();
        state.waiting_bytes -= members.iter().map(|member| member.call.bytes()).sum::<usize>();
        state.is_starting = false;
        self.start_request_if_due(client, state);
        members
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        let mut state = lock(&self.queue.state);
        if let Some((member, _)) = state.waiting.remove(&self.number) {
            state.waiting_bytes -= member.call.bytes();
        }
    }
}

impl Slot {
    async fn run(mut self) {
        // Tokio runs a new task first, but the callers that a response has just woken should join.
        tokio::task::yield_now().await;
        let members = self.client.sharing().queue(self.format).take(&self.client);
        request::send(&self.client, self.format, members).await;
        self.has_finished = true;
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let queue = self.client.sharing().queue(self.format);
        let mut state = lock(&queue.state);
        state.open_requests -= 1;
        if self.has_finished {
            queue.start_request_if_due(&self.client, state);
        } else {
            // This runtime is shutting down and cannot start the next request, so release the callers.
            *state = State { open_requests: state.open_requests, ..State::default() };
        }
    }
}
