//! The audit log (log target `audit`). It records denied requests, and requests that need the `definer` or `operator` role. This module records each
//! request at most once. Some handlers, such as that of a forced deletion, write a line of their own.
//!
//! A client without rights can send any number of requests, so the number of lines is limited. Denied and allowed requests have separate limits, so
//! that a flood of denials does not hide a change.

use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

/// Writes the audit log.
#[derive(Debug, Default)]
pub(crate) struct Audit {
    denied: Limit,
    allowed: Limit,
}

/// A rate limiter that counts the audit lines of the current second.
#[derive(Debug, Default)]
struct Limit(Mutex<Window>);

#[derive(Debug, Default)]
struct Window {
    began: Option<Instant>,
    written: u32,
    omitted: u64,
}

impl Audit {
    /// Writes one line to the audit log about an allowed or denied request, unless the log's rate limit is reached. `principal` is the caller's name,
    /// or `None` if the caller is unknown.
    pub(crate) fn note(&self, principal: Option<&str>, method: &str, path: &str, allowed: bool) {
        let limit = if allowed { &self.allowed } else { &self.denied };
        let Some(omitted) = limit.admit(Instant::now()) else { return };
        let principal = principal.unwrap_or("unknown");
        let path = path.get(..MAX_PATH_BYTES).unwrap_or(path);
        if omitted > 0 {
            tracing::warn!(target: "audit", omitted, allowed, "too many lines in a second: some were omitted");
        }
        tracing::info!(target: "audit", principal, method, path, allowed, "access");
    }
}

impl Limit {
    /// Whether another line may be written. If so, returns how many lines were omitted since the last one.
    fn admit(&self, now: Instant) -> Option<u64> {
        // A poisoned lock is safe to use: every update is a single step, so a panic cannot leave the data inconsistent.
        let mut window = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if window.began.is_none_or(|began| now.duration_since(began) >= SECOND) {
            (window.began, window.written) = (Some(now), 0);
        }
        if window.written == MAX_LINES {
            window.omitted += 1;
            return None;
        }
        window.written += 1;
        Some(std::mem::take(&mut window.omitted))
    }
}

const SECOND: Duration = Duration::from_secs(1);
/// The maximum number of audit lines per second. Denied and allowed requests are counted separately.
const MAX_LINES: u32 = 20;
/// Request paths in the audit log are cut to this number of bytes. A path is ASCII.
const MAX_PATH_BYTES: usize = 300;

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::{Limit, MAX_LINES, SECOND};

    #[test]
    fn a_flood_is_cut_off_and_the_next_second_says_how_much_is_missing() {
        let (limit, now) = (Limit::default(), Instant::now());
        let written = (0..MAX_LINES + 5).filter(|_| limit.admit(now) == Some(0)).count();
        assert_eq!(written, MAX_LINES as usize);
        assert_eq!((limit.admit(now + SECOND), limit.admit(now + SECOND)), (Some(5), Some(0)));
    }
}
