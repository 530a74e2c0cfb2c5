//! `backoff(attempt, base, cap)`: capped exponential backoff with *equal jitter*, as described by
//! Marc Brooker in "Exponential Backoff And Jitter" (AWS Architecture Blog, 2015). Unlike full
//! jitter, it never retries immediately.

use crate::foundation::hash::Hash;

/// The cost of one call, which computes a hash.
pub(super) const BACKOFF_COST: usize = 16;

/// Returns a delay in `ceiling / 2..=ceiling` milliseconds, where `ceiling` is
/// `min(cap_ms, base_ms * 2^(attempt - 1))`.
///
/// The time of the log entry and the instance's id take the place of a random number. Attempts
/// below 1 count as 1, and negative durations as 0.
pub(super) fn backoff(attempt: i64, base_ms: i64, cap_ms: i64, now_ms: u64, id: &str) -> i64 {
    let doublings = attempt.saturating_sub(1).clamp(0, i64::from(i64::BITS));
    let uncapped = i128::from(base_ms.max(0)) << doublings;
    let ceiling = i64::try_from(uncapped).unwrap_or(i64::MAX).min(cap_ms.max(0));
    let hash = Hash::of(&[&now_ms.to_be_bytes(), &attempt.to_be_bytes(), id.as_bytes()]);
    ceiling - i64::from_be_bytes(hash.first()).rem_euclid(ceiling / 2 + 1)
}

#[cfg(test)]
mod tests {
    use super::backoff;

    #[test]
    fn delays_double_up_to_the_cap_and_spread_over_the_upper_half() {
        for (attempt, ceiling) in [(-3, 1_000), (1, 1_000), (2, 2_000), (6, 32_000), (7, 60_000)] {
            let mut tenths = [0; 10];
            for id in 0..1_000 {
                let delay = backoff(attempt, 1_000, 60_000, 5, &id.to_string());
                assert!((ceiling / 2..=ceiling).contains(&delay), "{delay} for {attempt}");
                tenths[usize::try_from((ceiling - delay) * 20 / ceiling).unwrap().min(9)] += 1;
            }
            assert!(tenths.iter().all(|count| (60..140).contains(count)), "{tenths:?}");
        }
    }

    #[test]
    fn no_input_overflows() {
        let extremes = [i64::MIN, -1, 0, 1, 2, 63, 64, 65, 66, i64::MAX];
        for (attempt, base, cap) in extremes
            .iter()
            .flat_map(|a| extremes.iter().flat_map(move |b| extremes.map(|c| (*a, *b, c))))
        {
            let delay = backoff(attempt, base, cap, u64::MAX, "7");
            let least = base.min(cap).max(0) / 2;
            assert!((least..=cap.max(0)).contains(&delay), "{attempt} {base} {cap}: {delay}");
        }
        assert!(backoff(i64::MAX, 1, i64::MAX, 0, "7") >= i64::MAX / 2);
    }

    /// Nodes of different releases must compute the same deadline.
    #[test]
    fn the_jitter_is_stable() {
        assert_eq!([0, 1].map(|now_ms| backoff(3, 1_000, 60_000, now_ms, "7")), [2_017, 2_620]);
    }
}
