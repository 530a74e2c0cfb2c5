//! A circuit breaker: after several consecutive failures an endpoint receives no calls for a while,
//! and then a single probe.
//!
//! ```text
//!             max_failures in a row                 open_time over: one probe is let through
//!   Closed ───────────────────────────▶ Open ─────────────────────────────────────────────▶ HalfOpen
//!     ▲                                   ▲                                                    │  │
//!     │                                   └──────────────── the probe failed ──────────────────┘  │
//!     └──────────────────────────────────────── the probe succeeded ──────────────────────────────┘
//! ```
//! The caller passes the time, from any monotonic clock, so that tests need not wait.

use std::time::Duration;

/// When a [`Breaker`] opens, and for how long.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct BreakerPolicy {
    /// The number of consecutive failures that opens the breaker. Default: 3.
    pub max_failures: u32,
    /// How long the breaker first stays open; doubles after each failed probe. Default: 500 ms.
    pub base_open_time: Duration,
    /// The upper limit of the open time. Default: 5 s.
    pub max_open_time: Duration,
}

impl Default for BreakerPolicy {
    fn default() -> BreakerPolicy {
        BreakerPolicy::new()
    }
}

impl BreakerPolicy {
    /// The default policy.
    pub const fn new() -> BreakerPolicy {
        BreakerPolicy {
            max_failures: 3,
            base_open_time: Duration::from_millis(500),
            max_open_time: Duration::from_secs(5),
        }
    }

    /// Sets [`max_failures`](Self::max_failures).
    #[must_use]
    pub const fn with_max_failures(self, max_failures: u32) -> BreakerPolicy {
        BreakerPolicy { max_failures, ..self }
    }

    /// Sets [`base_open_time`](Self::base_open_time) and [`max_open_time`](Self::max_open_time).
    #[must_use]
    pub const fn with_open_time(
        self,
        base_open_time: Duration,
        max_open_time: Duration,
    ) -> BreakerPolicy {
        BreakerPolicy { base_open_time, max_open_time, ..self }
    }
}

/// The state of a circuit breaker.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum BreakerState {
    /// Calls are allowed.
    Closed,
    /// Calls are blocked after repeated failures.
    Open,
    /// One probe is in flight; other calls are blocked until it finishes or times out.
    HalfOpen,
}

/// The circuit breaker of one endpoint.
#[derive(Debug)]
pub struct Breaker {
    policy: BreakerPolicy,
    state: BreakerState,
    consecutive_failures: u32,
    /// How often the breaker has opened since the last success. Invariant: 0 if and only if the
    /// state is `Closed`.
    openings: u32,
    /// In the state `Open`: the time from which a probe call is allowed. In `HalfOpen`: the time
    /// after which the probe counts as lost.
    until: Duration,
}

impl Breaker {
    /// Creates a closed breaker.
    pub fn new(policy: BreakerPolicy) -> Breaker {
        Breaker {
            policy,
            state: BreakerState::Closed,
            consecutive_failures: 0,
            openings: 0,
            until: Duration::ZERO,
        }
    }

    /// The current state.
    pub fn state(&self) -> BreakerState {
        self.state
    }

    /// Whether [`enter`](Self::enter) would allow a call at `now`.
    pub fn admits(&self, now: Duration) -> bool {
        match self.state {
            BreakerState::Closed => true,
            // A cancelled probe call never reports its result, so the state `HalfOpen` has a time
            // limit too.
            BreakerState::Open | BreakerState::HalfOpen => now >= self.until,
        }
    }

    /// Starts a call at `now` if the breaker allows it. The caller must then report the result with
    /// [`on_success`](Self::on_success) or [`on_failure`](Self::on_failure).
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

    /// Records a response, even an error response, and closes the breaker.
    pub fn on_success(&mut self) {
        self.state = BreakerState::Closed;
        self.consecutive_failures = 0;
        self.openings = 0;
    }

    /// Records that a call could not connect, lost its connection or timed out. This may open the
    /// breaker.
    pub fn on_failure(&mut self, now: Duration) {
        self.consecutive_failures = self.consecutive_failures.saturating_add(1);
        let opens = match self.state {
            BreakerState::Closed => self.consecutive_failures >= self.policy.max_failures,
            BreakerState::HalfOpen => true,
            // The breaker is already open, so the failed call was sent before it opened. Do not
            // extend the open time.
            BreakerState::Open => false,
        };
        if opens {
            self.openings = self.openings.saturating_add(1);
            self.state = BreakerState::Open;
            self.until = now + self.open_time();
        }
    }

    /// How long the breaker stays open this time: `base_open_time`, doubled for each reopening, at
    /// most `max_open_time`.
    fn open_time(&self) -> Duration {
        let doublings = self.openings.saturating_sub(1).min(16);
        self.policy.base_open_time.saturating_mul(1 << doublings).min(self.policy.max_open_time)
    }
}
