//! The audit log (log target `audit`): denied requests, and requests that need the `definer` or
//! `operator` role.
//!
//! Anyone can send any number of requests, so the log is rate-limited. Denied and allowed requests
//! have separate limits, so that a flood of denials cannot hide a change.

use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

const WINDOW: Duration = Duration::from_secs(1);
const MAX_LINES_PER_WINDOW: u32 = 20;
/// Text that the client chose is truncated to this many characters.
const MAX_FIELD_CHARS: usize = 300;

#[derive(Debug, Default)]
pub(crate) struct AuditLog {
    denied: RateLimit,
    allowed: RateLimit,
}

pub(crate) struct AuditEntry<'a> {
    /// `None` if authentication failed.
    pub(crate) principal: Option<&'a str>,
    pub(crate) method: &'a str,
    pub(crate) path: &'a str,
    /// The machine, principal or node concerned.
    pub(crate) resource: Option<&'a str>,
    pub(crate) allowed: bool,
}

impl AuditLog {
    pub(crate) fn record(&self, entry: &AuditEntry<'_>) {
        let &AuditEntry { principal, method, path, resource, allowed } = entry;
        let limit = if allowed { &self.allowed } else { &self.denied };
        let Some(omitted) = limit.admit(Instant::now()) else { return };
        if omitted > 0 {
            tracing::warn!(target: "audit", omitted, allowed, "audit lines were dropped by the rate limit");
        }
        let truncate = |text: &str| format!("{text:.MAX_FIELD_CHARS$}");
        let principal = principal.unwrap_or("unknown");
        let path = truncate(path);
        let resource = resource.map(truncate);
        tracing::info!(target: "audit", principal, method, path, allowed, resource, "access");
    }
}

#[derive(Debug, Default)]
struct RateLimit(Mutex<Window>);

#[derive(Debug, Default)]
struct Window {
    start: Option<Instant>,
    written: u32,
    omitted: u64,
}

impl RateLimit {
    /// If another line may be written, returns how many were omitted since the last one.
    fn admit(&self, now: Instant) -> Option<u64> {
        let mut window = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if window.start.is_none_or(|start| now.duration_since(start) >= WINDOW) {
            window.start = Some(now);
            window.written = 0;
        }
        if window.written == MAX_LINES_PER_WINDOW {
            window.omitted += 1;
            return None;
        }
        window.written += 1;
        Some(std::mem::take(&mut window.omitted))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::{MAX_LINES_PER_WINDOW, RateLimit, WINDOW};

    #[test]
    fn a_flood_is_cut_off_and_the_next_window_reports_the_omitted_lines() {
        let limit = RateLimit::default();
        let now = Instant::now();
        let written = (0..MAX_LINES_PER_WINDOW + 5).filter(|_| limit.admit(now) == Some(0)).count();
        assert_eq!(written, MAX_LINES_PER_WINDOW as usize);
        assert_eq!((limit.admit(now + WINDOW), limit.admit(now + WINDOW)), (Some(5), Some(0)));
    }
}
