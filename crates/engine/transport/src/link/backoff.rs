//! The delay between connection attempts: exponential backoff with full jitter, so that nodes that
//! lost the same peer do not all return at the same time. A lost connection first gets a few quick
//! attempts, to tell a reset from a crash.

use std::time::Duration;

use rand_xoshiro::SplitMix64;
use rand_xoshiro::rand_core::{Rng as _, SeedableRng as _};

/// The exponential backoff between the connection attempts of one link.
#[derive(Debug)]
pub(crate) struct ReconnectBackoff {
    initial_ms: u64,
    max_ms: u64,
    failures: u32,
    rng: SplitMix64,
    /// The delays of the remaining quick attempts, in milliseconds.
    quick_ms: &'static [u64],
    /// Limits the rate of quick reconnects: connected time earns credit, and each series of quick
    /// attempts costs some.
    credit: Duration,
}

impl ReconnectBackoff {
    /// The first delay is up to `initial_ms`; the bound then doubles, up to `max_ms`.
    pub(crate) fn new(initial_ms: u64, max_ms: u64, seed: u128) -> ReconnectBackoff {
        let folded = (seed ^ (seed >> 64)) & u128::from(u64::MAX);
        let rng = SplitMix64::seed_from_u64(u64::try_from(folded).expect("masked to 64 bits"));
        ReconnectBackoff { initial_ms, max_ms, failures: 0, rng, quick_ms: &[], credit: MAX_CREDIT }
    }

    /// Counts a failed connection attempt, and returns the time to wait before the next attempt.
    pub(crate) fn next_wait(&mut self) -> Duration {
        if let Some((wait_ms, rest)) = self.quick_ms.split_first() {
            self.quick_ms = rest;
            return Duration::from_millis(*wait_ms);
        }
        let factor = 1u64.checked_shl(self.failures.min(63)).unwrap_or(u64::MAX);
        let bound_ms = self.initial_ms.saturating_mul(factor).min(self.max_ms);
        self.failures = self.failures.saturating_add(1);
        Duration::from_millis(self.rng.next_u64() % bound_ms.saturating_add(1))
    }

    /// Starts over with quick attempts after a connection that `lasted` this long, unless the peer
    /// keeps closing its connections immediately. Then the backoff continues to grow.
    pub(crate) fn on_connection_lost(&mut self, lasted: Duration) {
        self.credit = self.credit.saturating_add(lasted).min(MAX_CREDIT);
        self.quick_ms = &[];
        if let Some(credit) = self.credit.checked_sub(QUICK_COST) {
            self.credit = credit;
            self.failures = 0;
            self.quick_ms = &QUICK_MS;
        }
    }
}

/// The delays before the first attempts after a lost connection, in milliseconds. One attempt is
/// not enough: a dying process may close its connections before its listener.
const QUICK_MS: [u64; 7] = [0, 1, 2, 4, 8, 16, 32];
/// With `MAX_CREDIT`, allows ten series of quick attempts in a row, and five a second in the long
/// run.
const QUICK_COST: Duration = Duration::from_millis(200);
const MAX_CREDIT: Duration = Duration::from_secs(2);

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{QUICK_MS, ReconnectBackoff};

    #[test]
    fn a_lost_connection_is_retried_immediately_unless_the_peer_keeps_closing_it() {
        let mut backoff = ReconnectBackoff::new(50, 1_000, 42);
        let mut wait_after = |lasted_ms| {
            backoff.on_connection_lost(Duration::from_millis(lasted_ms));
            backoff.next_wait()
        };
        assert!((0..1_000).all(|_| wait_after(200).is_zero()), "frequent resets cause no backoff");
        assert!(wait_after(0).is_zero(), "a peer may die right after the connection was made");
        let waited: Duration = (0..100).map(|_| wait_after(0)).sum();
        assert!(waited > Duration::from_secs(20), "100 useless connections took only {waited:?}");
        assert!(wait_after(1_000).is_zero());
    }

    #[test]
    fn waits_grow_to_the_limit_with_full_jitter() {
        let mut backoff = ReconnectBackoff::new(10, 1_000, 42);
        let mut largest = 0;
        for round in 0..200u32 {
            let bound = (10u64 << round.min(7)).min(1_000);
            let wait = u64::try_from(backoff.next_wait().as_millis()).expect("waits are short");
            assert!(wait <= bound, "wait {wait} of failure {round} is above {bound}");
            largest = largest.max(wait);
        }
        assert!(
            largest > 900,
            "with full jitter some of 190 waits come near the limit, not only {largest}"
        );
        backoff.on_connection_lost(Duration::from_secs(1));
        assert_eq!(QUICK_MS.map(|_| backoff.next_wait()), QUICK_MS.map(Duration::from_millis));
        assert!(
            backoff.next_wait().as_millis() <= 10,
            "after a success the first bound holds again"
        );
    }

    #[test]
    fn seeds_spread_the_waits() {
        let waits = |seed| {
            let mut backoff = ReconnectBackoff::new(1_000, 1_000, seed);
            (0..8).map(|_| backoff.next_wait()).collect::<Vec<_>>()
        };
        assert_eq!(waits(7), waits(7));
        assert_ne!(waits(7), waits(9));
    }
}
