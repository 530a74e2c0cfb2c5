//! The rules for retries, and their delays.

use std::time::Duration;

use quorate_api::problem::WasApplied;
use quorate_client::{Jitter, RetryPolicy, may_retry};

#[test]
fn what_may_have_happened_is_repeated_only_when_a_second_time_is_no_second_effect() {
    let table = [
        (WasApplied::No, false, true),
        (WasApplied::No, true, true),
        (WasApplied::Unknown, false, false),
        (WasApplied::Unknown, true, true),
        (WasApplied::Yes, false, false),
        (WasApplied::Yes, true, false),
    ];
    for (applied, idempotent, expected) in table {
        assert_eq!(may_retry(applied, idempotent), expected, "{applied:?}, repeatable: {idempotent}");
    }
}

#[test]
fn the_bound_of_the_delay_doubles_up_to_the_limit_and_never_wraps() {
    let policy = RetryPolicy {
        base_delay: Duration::from_millis(50),
        max_delay: Duration::from_millis(400),
        ..RetryPolicy::default()
    };
    let bounds = [1, 2, 3, 4, 5, u32::MAX].map(|rounds| policy.delay_bound(rounds).as_millis());
    assert_eq!(bounds, [50, 100, 200, 400, 400, 400]);
}

#[test]
fn jitter_stays_within_its_bound_and_fills_it() {
    let mut jitter = Jitter::seeded(7);
    let bound = Duration::from_millis(100);
    let drawn = (0..1000).map(|_| jitter.up_to(bound)).collect::<Vec<_>>();
    assert!(drawn.iter().all(|delay| *delay <= bound));
    assert!(drawn.iter().any(|delay| *delay < bound / 10), "no short delay in 1000");
    assert!(drawn.iter().any(|delay| *delay > bound / 10 * 9), "no long delay in 1000");
    assert_eq!(jitter.up_to(Duration::ZERO), Duration::ZERO);
}
