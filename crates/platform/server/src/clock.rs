//! The wall clock.

use std::time::SystemTime;

/// Returns this node's wall clock, in milliseconds since the Unix epoch.
pub(crate) fn now_ms() -> u64 {
    u64::try_from(SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis())
        .unwrap_or(u64::MAX)
}
