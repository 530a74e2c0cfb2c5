//! Retries: exponential backoff with full jitter, and the rule that prevents a call from being applied twice.

use std::hash::{BuildHasher, Hasher, RandomState};
use std::time::Duration;

use quorate_api::problem::WasApplied;

/// The number of attempts and the delays between them.
#[derive(Clone, Debug)]
pub struct RetryPolicy {
    /// Attempts at each endpoint, the first one included. At least 1.
    pub max_attempts: u32,
    /// The upper limit for the delay before the first retry. Each delay is random, between zero and its limit (full jitter), so that clients that
    /// fail together do not all retry at the same time.
    pub base_delay: Duration,
    /// The upper limit for the delay before any retry. The exponential backoff stops growing at this value.
    pub max_delay: Duration,
}

impl Default for RetryPolicy {
    fn default() -> RetryPolicy {
        RetryPolicy {
            max_attempts: 6,
            base_delay: Duration::from_millis(50),
            max_delay: Duration::from_secs(2),
        }
    }
}

impl RetryPolicy {
    /// Returns a policy without retries: the client sends a call to each endpoint at most once.
    pub fn never() -> RetryPolicy {
        RetryPolicy { max_attempts: 1, ..RetryPolicy::default() }
    }

    /// The upper bound of the backoff delay after all endpoints have failed `failed_rounds` times (1 or more).
    pub fn delay_bound(&self, failed_rounds: u32) -> Duration {
        let doublings = failed_rounds.saturating_sub(1).min(20);
        self.base_delay.saturating_mul(1 << doublings).min(self.max_delay)
    }
}

/// Whether a call may be sent again after a failure. If the call may have been applied, it must be `idempotent`: it only reads, is idempotent, or has a
/// request id.
pub fn may_retry(applied: WasApplied, idempotent: bool) -> bool {
    match applied {
        WasApplied::No => true,
        WasApplied::Unknown => idempotent,
        WasApplied::Yes => false,
    }
}

/// The random number generator (SplitMix64) for the delays between retries.
#[derive(Debug)]
pub struct Jitter {
    state: u64,
}

impl Jitter {
    /// Creates a random number generator for retry jitter, with a random seed.
    pub fn from_entropy() -> Jitter {
        Jitter { state: entropy() }
    }

    /// A generator with a fixed seed, for tests.
    pub fn seeded(seed: u64) -> Jitter {
        Jitter { state: seed }
    }

    /// A random duration from zero to `bound`, both included.
    pub fn up_to(&mut self, bound: Duration) -> Duration {
        let bound_ns = u64::try_from(bound.as_nanos()).unwrap_or(u64::MAX);
        Duration::from_nanos(self.next_u64() % bound_ns.saturating_add(1).max(1))
    }

    fn next_u64(&mut self) -> u64 {
        self.state = self.state.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut mixed = self.state;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        mixed ^ (mixed >> 31)
    }
}

/// A random number for the ids of requests and sessions.
pub fn random_id() -> u128 {
    (u128::from(entropy()) << 64) | u128::from(entropy())
}

/// Returns 64 random bits, taken from a randomly seeded hasher of the standard library.
fn entropy() -> u64 {
    RandomState::new().build_hasher().finish()
}
