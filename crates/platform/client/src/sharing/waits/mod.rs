//! Waits share `POST /v1/waits`.
//!
//! A wait cannot be added to an open request, so there are three *lanes*, whose requests differ in
//! length. A free lane collects all waits that no longer lane has, even if a shorter one has them;
//! the first answer wins. So a single wait is sent immediately, a new one is soon observed, and
//! those that last end up in few, long requests.

mod request;
mod waiter;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate_api::wait::MAX_WAITS;

use self::request::Request;
use self::waiter::Waiter;
use super::capacity::Capacity;
use super::fitting;
use crate::http::lock;
use crate::retry::attempts::Failures;
use crate::{Client, MAX_BATCH_BYTES};

/// How long the requests of each lane last, unless all their waits end.
const DURATIONS: [Duration; LANES] =
    [Duration::from_secs(5), Duration::from_millis(300), Duration::from_millis(20)];
const LANES: usize = 3;
/// The index in `State::waiters` of those that no lane has.
const UNCOVERED: usize = LANES;

#[derive(Debug)]
pub(super) struct Lanes {
    capacity: Capacity,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// The open waits by the longest lane that has them, and by number.
    waiters: [BTreeMap<u64, Arc<Waiter>>; LANES + 1],
    open_requests: [usize; LANES],
    next_number: u64,
    /// The maximum number of bytes in a request, if one was refused as too large. It holds while
    /// there are waits.
    reduced_bytes: Option<usize>,
    /// The errors since a request last made progress, for the callers that give up.
    failures: Failures,
}

impl Lanes {
    pub(super) fn new(capacity: Capacity) -> Lanes {
        Lanes { capacity, state: Mutex::default() }
    }

    /// Starts the longest free lane, if there are waits for it. That leaves none for shorter ones.
    fn start_requests(&self, client: &Client) {
        let mut state = lock(&self.state);
        let Some(lane) = state.open_requests.iter().position(|open| *open == 0) else { return };
        let mut taken = std::mem::take(&mut state.waiters[UNCOVERED]);
        for shorter in &mut state.waiters[lane + 1..UNCOVERED] {
            // Without a `from`, a second request would begin later than the first, and could leave a gap.
            let (movable, rest): (BTreeMap<_, _>, _) =
                std::mem::take(shorter).into_iter().partition(|(_, waiter)| waiter.has_start());
            taken.extend(movable);
            *shorter = rest;
        }
        state.waiters[lane] = taken;

        let max_bytes = state.reduced_bytes.unwrap_or(MAX_BATCH_BYTES);
        let mut rest = state.waiters[lane].values();
        let mut parts = Vec::new();
        while rest.len() > 0 {
            let len = fitting(rest.clone().map(|waiter| waiter.bytes()), MAX_WAITS, max_bytes);
            parts.push(rest.by_ref().take(len).cloned().collect());
        }
        state.open_requests[lane] = parts.len();
        // A runtime that is shutting down drops a request immediately.
        drop(state);
        for waiters in parts {
            tokio::spawn(Request::new(client.clone(), lane, waiters).run());
        }
    }
}

impl State {
    /// Records that `lane` no longer observes this wait.
    fn uncover(&mut self, lane: usize, waiter: &Waiter) {
        let entry = self.waiters[lane].remove_entry(&waiter.number);
        self.waiters[UNCOVERED].extend(entry);
    }

    fn remove(&mut self, waiter: &Waiter) {
        for waiters in &mut self.waiters {
            waiters.remove(&waiter.number);
        }
        if self.waiters.iter().all(BTreeMap::is_empty) {
            self.reduced_bytes = None;
            self.failures.clear();
        }
    }
}
