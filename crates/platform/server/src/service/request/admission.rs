//! Admits proposals by the time that they will take, before they enter the log.
//!
//! The log is one queue for all clients, and nothing in it can be overtaken. So each client may
//! have only about [`WINDOW`] of work in it. Its further proposals wait here, in order, and delay
//! no other client. If one waits for too long, it is refused as `overloaded`.
//!
//! The time of a proposal is estimated for the two stages that can fall behind:
//!
//! - *Apply*: its number of commands, times the recent average of its principal's commands. Every node
//!   applies every command, so each measures that by itself.
//! - *Replication*: its size, divided by the highest rate at which this node's proposals have recently
//!   completed. BBR estimates a bottleneck's bandwidth in this way (Cardwell et al., 2016).
//!
//! A full window hides the round trip behind its own queue. As in BBR, the windows are therefore
//! drained now and then, and the next proposal *probes* the round trip.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use foldhash::HashMap;
use quorate::{Context, PrincipalId};
use quorate_machine::ApplyObserver;
use tokio::sync::{Mutex as FifoMutex, Notify};

use crate::net::quota::ClientId;

/// How long a client's proposals may delay those of others. Two round trips are added to it, so that
/// a single client can keep a distant cluster busy.
const WINDOW: Duration = Duration::from_millis(40);
/// A longer round trip is an outage, and no reason to admit more.
const MAX_ROUND_TRIP: Duration = Duration::from_millis(500);
/// The assumed time of a command of a principal that has not been measured.
const UNKNOWN_COMMAND_TIME: Duration = Duration::from_micros(500);
/// A command that seems to take longer was probably suspended with its process.
const MAX_COMMAND_TIME: Duration = Duration::from_millis(100);
/// The average is over about this many commands.
const AVERAGED_COMMANDS: u32 = 32;
/// The measurements of all principals are forgotten once there are more of them.
const MAX_PRINCIPALS: usize = 10_000;
/// A measured rate or round trip counts for this long, unless a better one replaces it.
const LIFETIME: Duration = Duration::from_secs(2);
/// The lowest rate that is assumed, in bytes per second.
const MIN_RATE: f64 = 250_000.0;

/// The size of one or more proposals.
#[derive(Copy, Clone, Default, Debug)]
pub(in crate::service) struct Load {
    pub(in crate::service) commands: u32,
    pub(in crate::service) bytes: usize,
}

#[derive(Default)]
pub(crate) struct Admission {
    /// The average time of each principal's commands.
    command_times: Mutex<HashMap<PrincipalId, Duration>>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The clients that have a proposal which waits or is in flight.
    lanes: HashMap<ClientId, Lane>,
    /// The size of all proposals that have completed.
    completed_bytes: u64,
    /// The time that a proposal takes if it waits for no other.
    round_trip: Option<Duration>,
    /// When the round trip was last probed, or first measured.
    probed_at: Option<Instant>,
    /// Whether each client may have only one proposal in flight, until a probe has completed.
    is_draining: bool,
    /// The rate of replication in bytes per second, and when it was measured.
    rate: Option<(f64, Instant)>,
}

#[derive(Default)]
struct Lane {
    /// The number of its slots.
    slots: usize,
    in_flight: Load,
    queue: Arc<Queue>,
}

#[derive(Default)]
struct Queue {
    /// Held by the first waiting proposal.
    head: FifoMutex<()>,
    /// Signals that a proposal of the lane has ended.
    ended: Notify,
}

/// A proposal's part of its client's window. It is released on drop.
pub(in crate::service) struct Slot {
    admission: Arc<Admission>,
    client: ClientId,
    load: Load,
    /// `None` while the proposal waits.
    start: Option<Start>,
}

#[derive(Copy, Clone)]
struct Start {
    at: Instant,
    completed_bytes: u64,
    /// For a probe, the estimated time of its own work, which is no part of the round trip.
    probe: Option<Duration>,
}

impl Admission {
    /// Returns the observer that measures the commands.
    pub(crate) fn timer(self: &Arc<Self>) -> impl ApplyObserver + use<> {
        Timer { admission: Arc::clone(self), started: Instant::now() }
    }

    /// Waits until the window of `client` is open. Cancel-safe.
    pub(in crate::service) async fn admit(
        self: &Arc<Self>,
        client: ClientId,
        principal: PrincipalId,
        load: Load,
    ) -> Slot {
        let queue = {
            let mut state = lock(&self.state);
            let lane = state.lanes.entry(client.clone()).or_default();
            lane.slots += 1;
            Arc::clone(&lane.queue)
        };
        let mut slot = Slot { admission: Arc::clone(self), client, load, start: None };
        let _head = queue.head.lock().await;
        let mut has_waited = false;
        while !slot.try_start(principal, has_waited) {
            queue.ended.notified().await;
            has_waited = true;
        }
        slot
    }

    fn record(&self, principal: PrincipalId, time: Duration) {
        let mut times = lock(&self.command_times);
        if times.len() > MAX_PRINCIPALS {
            times.clear();
        }
        let average = times.entry(principal).or_insert(UNKNOWN_COMMAND_TIME);
        *average = (*average * (AVERAGED_COMMANDS - 1) + time) / AVERAGED_COMMANDS;
    }
}

impl Slot {
    /// Starts the proposal, unless those that its client has in flight fill the window.
    fn try_start(&mut self, principal: PrincipalId, has_waited: bool) -> bool {
        let command_time = lock(&self.admission.command_times).get(&principal).copied();
        let state = &mut *lock(&self.admission.state);
        let rate = state.rate.map_or(MIN_RATE, |(rate, _)| rate.max(MIN_RATE));
        let time_of = |load: Load| {
            let apply = command_time.unwrap_or(UNKNOWN_COMMAND_TIME) * load.commands;
            apply.max(Duration::from_secs_f64(load.bytes as f64 / rate))
        };
        let now = Instant::now();
        let used =
            &mut state.lanes.get_mut(&self.client).expect("the lane has this slot").in_flight;
        let is_full = time_of(*used) >= WINDOW + 2 * state.round_trip.unwrap_or_default();
        state.is_draining |= is_full && state.probed_at.is_some_and(|at| now > at + LIFETIME);
        if is_full || (state.is_draining && used.commands > 0) {
            return false;
        }
        used.commands += self.load.commands;
        used.bytes += self.load.bytes;
        // A proposal that did not wait for its own client's window to drain may wait behind another's.
        let probe = (state.is_draining && has_waited).then(|| time_of(self.load));
        self.start = Some(Start { at: now, completed_bytes: state.completed_bytes, probe });
        true
    }

    /// Releases the slot of a proposal that has been applied, and learns from its time.
    pub(in crate::service) fn complete(self) {
        self.complete_at(Instant::now());
    }

    fn complete_at(self, now: Instant) {
        let Some(start) = self.start else { return };
        let time = now.duration_since(start.at).max(Duration::from_micros(1));
        let mut state = lock(&self.admission.state);
        state.completed_bytes += self.load.bytes as u64;
        let rate = (state.completed_bytes - start.completed_bytes) as f64 / time.as_secs_f64();
        if state.rate.is_none_or(|(known, at)| rate >= known || now > at + LIFETIME) {
            state.rate = Some((rate, now));
        }
        let known = state.round_trip.unwrap_or(MAX_ROUND_TRIP);
        state.round_trip = Some(time.min(known));
        state.probed_at.get_or_insert(now);
        if let Some(work) = start.probe {
            // The limit on its growth keeps one slow probe from opening the windows wide.
            let limit = (2 * known + WINDOW).min(MAX_ROUND_TRIP);
            state.round_trip = Some(time.saturating_sub(work).min(limit));
            state.probed_at = Some(now);
            state.is_draining = false;
        }
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let state = &mut *lock(&self.admission.state);
        let lane = state.lanes.get_mut(&self.client).expect("the lane has this slot");
        lane.slots -= 1;
        if self.start.is_some() {
            lane.in_flight.commands -= self.load.commands;
            lane.in_flight.bytes -= self.load.bytes;
            lane.queue.ended.notify_one();
        }
        if lane.slots == 0 {
            state.lanes.remove(&self.client);
        }
    }
}

struct Timer {
    admission: Arc<Admission>,
    started: Instant,
}

impl ApplyObserver for Timer {
    fn before(&mut self) {
        self.started = Instant::now();
    }

    fn after(&mut self, context: &Context) {
        self.admission.record(context.principal, self.started.elapsed().min(MAX_COMMAND_TIME));
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt;

    use super::*;

    const SMALL: Load = Load { commands: 1, bytes: 1 };

    async fn admit(admission: &Arc<Admission>, principal: u64, load: Load) -> Slot {
        let client = ClientId::Principal(principal.to_string().into());
        admission.admit(client, PrincipalId(principal), load).await
    }

    /// Admits proposals until the window is full.
    fn fill(admission: &Arc<Admission>, principal: u64, load: Load) -> Vec<Slot> {
        std::iter::from_fn(|| admit(admission, principal, load).now_or_never()).collect()
    }

    /// Threat: a client uses more than its share of apply time.
    #[test]
    fn expensive_commands_wait_in_order_and_do_not_delay_other_clients() {
        let admission = Arc::new(Admission::default());
        for _ in 0..1_000 {
            admission.record(PrincipalId(1), WINDOW.mul_f64(0.3));
            admission.record(PrincipalId(2), WINDOW.mul_f64(0.003));
        }
        let mut expensive = fill(&admission, 1, SMALL);
        assert_eq!((expensive.len(), fill(&admission, 2, SMALL).len()), (4, 334));

        let (mut first, mut second) =
            (pin!(admit(&admission, 1, SMALL)), pin!(admit(&admission, 1, SMALL)));
        assert!((&mut first).now_or_never().is_none());
        expensive.pop();
        assert!((&mut second).now_or_never().is_none());
        assert!(first.now_or_never().is_some());
    }

    #[test]
    fn the_window_follows_the_rate_and_the_round_trip() {
        let admission = Arc::new(Admission::default());
        let large = Load { commands: 1, bytes: 100_000 };
        let slot = fill(&admission, 1, large).pop().unwrap();
        let end = slot.start.unwrap().at + Duration::from_millis(100);
        slot.complete_at(end);

        // At 1 MB per second, 40 ms and two round trips hold 240,000 bytes.
        assert_eq!(fill(&admission, 1, large).len(), 3);
        assert!(lock(&admission.state).lanes.is_empty());
    }

    #[test]
    fn a_busy_client_notices_that_the_round_trip_has_grown() {
        let admission = Arc::new(Admission::default());
        let long_ago = Instant::now() - 2 * LIFETIME;
        lock(&admission.state).round_trip = Some(Duration::ZERO);
        let mut in_flight = fill(&admission, 1, SMALL);
        let window_len = in_flight.len();
        lock(&admission.state).probed_at = Some(long_ago);

        let mut next = pin!(admit(&admission, 1, SMALL));
        assert!((&mut next).now_or_never().is_none());
        in_flight.truncate(1);
        assert!((&mut next).now_or_never().is_none(), "the window drains");
        assert_eq!(fill(&admission, 2, SMALL).len(), 1, "a quiet client goes on");
        in_flight.clear();
        let probe = next.now_or_never().unwrap();
        let end = probe.start.unwrap().at + 3 * WINDOW;
        probe.complete_at(end);
        assert_eq!(fill(&admission, 1, SMALL).len(), 3 * window_len);
    }
}
