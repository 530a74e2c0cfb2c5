//! The clocks of a node. No other module reads the time of the operating system.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use rustix::time::{ClockId, clock_gettime};

/// Counts ticks since the start of the node.
#[derive(Clone, Debug)]
pub(crate) struct Clock {
    start: Instant,
    tick: Duration,
    /// The value of the operating system's monotonic clock when the node started, in microseconds.
    steady_start_us: u64,
    /// Ticks that were skipped after pauses of the process.
    skipped: u64,
}

impl Clock {
    pub(crate) fn start(tick: Duration) -> Clock {
        Clock { start: Instant::now(), tick, steady_start_us: steady_us(), skipped: 0 }
    }

    /// The number of ticks since the node started, minus the ticks that `skip_ticks` removed after pauses of the process.
    pub(crate) fn ticks(&self) -> u64 {
        let passed = self.start.elapsed().as_micros() / self.tick.as_micros();
        u64::try_from(passed).unwrap_or(u64::MAX) - self.skipped
    }

    /// Skips this many ticks, as if the clock had been stopped.
    pub(crate) fn skip_ticks(&mut self, count: u64) {
        self.skipped += count;
    }

    /// Returns the instant at which the tick count reaches `ticks`, capped at one minute from now.
    pub(crate) fn at_tick(&self, ticks: u64) -> Instant {
        let tick_us = u64::try_from(self.tick.as_micros()).unwrap_or(u64::MAX);
        let since_start = Duration::from_micros(tick_us.saturating_mul(ticks.saturating_add(self.skipped)));
        let farthest = Instant::now() + FARTHEST;
        self.start.checked_add(since_start).map_or(farthest, |wanted| wanted.min(farthest))
    }

    /// Returns the microseconds since the node started; the value never decreases. It includes the time in which the process
    /// was suspended or the machine slept, because a leader lease must also expire during that time.
    pub(crate) fn monotonic_us(&self) -> u64 {
        steady_us().saturating_sub(self.steady_start_us)
    }

    /// The wall clock in milliseconds since 1970; 0 for an earlier time.
    pub(crate) fn wall_ms() -> u64 {
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
    }

    /// Converts a time of [`monotonic_us`](Self::monotonic_us) to wall-clock time, based on the current wall clock.
    pub(crate) fn wall_at(&self, monotonic_us: u64) -> SystemTime {
        let age = Duration::from_micros(self.monotonic_us().saturating_sub(monotonic_us));
        SystemTime::now().checked_sub(age).unwrap_or(UNIX_EPOCH)
    }
}

/// Reads a monotonic clock, in microseconds. `Instant` cannot be used: on Linux it stops while the machine sleeps.
fn steady_us() -> u64 {
    let now = clock_gettime(STEADY);
    let seconds = u64::try_from(now.tv_sec).unwrap_or(0);
    let nanos = u64::try_from(now.tv_nsec).unwrap_or(0);
    seconds.saturating_mul(1_000_000).saturating_add(nanos / 1_000)
}

/// The clock that includes sleep: the boot clock on Linux, the monotonic clock elsewhere.
#[cfg(any(target_os = "linux", target_os = "android"))]
const STEADY: ClockId = ClockId::Boottime;
#[cfg(not(any(target_os = "linux", target_os = "android")))]
const STEADY: ClockId = ClockId::Monotonic;

/// The loop wakes at least this often, and then computes its next timer again.
const FARTHEST: Duration = Duration::from_secs(60);
