//! The circuit breaker of one endpoint. After several failures in a row the client sends no calls to the endpoint for a while. Then one call, the
//! probe, tries it again.
//!
//! ```text
//!             max_failures in a row                 open_time over: one probe is let through
//!   Closed ───────────────────────────▶ Open ─────────────────────────────────────────────▶ HalfOpen
//!     ▲                                   ▲                                                    │  │
//!     │                                   └──────────────── the probe failed ──────────────────┘  │
//!     └──────────────────────────────────────── the probe came back ──────────────────────────────┘
//! ```
//! The caller passes the time, from any monotonic clock, so that tests need not wait.

use std::time::Duration;

/// The limits of a circuit breaker.
#[derive(Clone, Debug)]
pub struct BreakerPolicy {
    /// The number of failures in a row that opens the breaker. At least 1.
    pub max_failures: u32,
    /// How long the circuit breaker stays open the first time. This duration doubles each time the breaker opens again, until a call succeeds.
    pub base_open_time: Duration,
    /// The maximum time for which the breaker stays open.
    pub max_open_time: Duration,
}

impl Default for BreakerPolicy {
    fn default() -> BreakerPolicy {
        BreakerPolicy {
            max_failures: 3,
            base_open_time: Duration::from_millis(500),
            max_open_time: Duration::from_secs(5),
        }
    }
}

/// The state of a circuit breaker.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum BreakerState {
    /// The normal state: the circuit breaker allows all calls to the endpoint.
    Closed,
    /// The endpoint has failed repeatedly, and gets no calls for a while.
    Open,
    /// The circuit breaker has allowed one test call (the probe) to see whether the endpoint has recovered. It blocks other calls until the probe
    /// ends or times out.
    HalfOpen,
}

/// The circuit breaker of one endpoint.
#[derive(Debug)]
pub struct Breaker {
    policy: BreakerPolicy,
    state: BreakerState,
    /// Failures since the last success.
    consecutive_failures: u32,
    /// How often the breaker has opened since the last success. Invariant: 0 if and only if the state is `Closed`.
    openings: u32,
    /// In the state `Open`: the time from which a probe call is allowed. In `HalfOpen`: the time after which the probe counts as lost.
    until: Duration,
}

impl Breaker {
    /// Creates a circuit breaker in the state `Closed`, which allows all calls.
    pub fn new(policy: BreakerPolicy) -> Breaker {
        Breaker {
            policy,
            state: BreakerState::Closed,
            consecutive_failures: 0,
            openings: 0,
            until: Duration::ZERO,
        }
    }

    /// The current state of this circuit breaker.
    pub fn state(&self) -> BreakerState {
        self.state
    }

    /// Whether the circuit breaker would allow a call at time `now`. Unlike `enter`, this does not change the breaker's state.
    pub fn admits(&self, now: Duration) -> bool {
        match self.state {
            BreakerState::Closed => true,
            // A cancelled probe call never reports its result, so the state `HalfOpen` has a time limit too.
            BreakerState::Open | BreakerState::HalfOpen => now >= self.until,
        }
    }

    /// Returns whether the circuit breaker allows a call at time `now`. If this returns true, the caller must report the call's result with
    /// `on_success` or `on_failure`.
    pub fn enter(&mut self, now: Duration) -> bool {
        if !self.admits(now) {
            return false;
        }
        if self.state != BreakerState::Closed {
            self.state = BreakerState::HalfOpen;
            self.until = now + self.open_time();
        }
        true
    }

    /// Closes the circuit breaker, because the endpoint has answered. An error response also counts as an answer.
    pub fn on_success(&mut self) {
        self.state = BreakerState::Closed;
        self.consecutive_failures = 0;
        self.openings = 0;
    }

    /// Records that a call could not connect, lost its connection or timed out. This may open the breaker.
    pub fn on_failure(&mut self, now: Duration) {
        self.consecutive_failures = self.consecutive_failures.saturating_add(1);
        let opens = match self.state {
            BreakerState::Closed => self.consecutive_failures >= self.policy.max_failures,
            BreakerState::HalfOpen => true,
            // The breaker is already open, so the failed call was sent before it opened. Do not extend the open time.
            BreakerState::Open => false,
        };
        if opens {
            self.openings = self.openings.saturating_add(1);
            self.state = BreakerState::Open;
            self.until = now + self.open_time();
        }
    }

    /// How long the breaker stays open this time: `base_open_time`, doubled for each reopening, at most `max_open_time`.
    fn open_time(&self) -> Duration {
        let doublings = self.openings.saturating_sub(1).min(16);
        self.policy.base_open_time.saturating_mul(1 << doublings).min(self.policy.max_open_time)
    }
}
