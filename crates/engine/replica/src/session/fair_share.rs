//! Chooses whose entry to evict from a full table that all principals share (ADR 6).

use std::cmp::Reverse;

use crate::request::PrincipalId;

/// What one principal holds in a table.
#[derive(Copy, Clone, Debug)]
pub(crate) struct Usage {
    pub(crate) principal: PrincipalId,
    /// The size of the principal's entries, in the unit of the limit that is exceeded.
    pub(crate) size: usize,
    /// The principal's oldest entry: the cluster uptime of its last use in milliseconds, and a
    /// number that breaks ties.
    pub(crate) oldest: (u64, u64),
}

/// Chooses the principal that loses its oldest entry. `principals` is the number of principals that
/// share `limit`.
///
/// Entries older than [`PROTECTED_MS`] go first, so that idle principals do not keep capacity from
/// busy ones. Otherwise the largest principal loses an entry (max-min fairness). A principal within
/// its reserve, a quarter of an equal share, never loses one.
pub(crate) fn victim(
    usages: impl Iterator<Item = Usage> + Clone,
    principals: usize,
    limit: usize,
    uptime_ms: u64,
) -> Option<PrincipalId> {
    let reserve = limit / (4 * principals.max(1));
    let is_stale = |usage: &Usage| {
        usage.size > reserve && uptime_ms.saturating_sub(usage.oldest.0) > PROTECTED_MS
    };
    let stale = usages.clone().filter(is_stale).min_by_key(|usage| usage.oldest);
    let victim = stale.or_else(|| usages.max_by_key(|usage| (usage.size, Reverse(usage.oldest))));
    victim.map(|usage| usage.principal)
}

/// For this long, in milliseconds, an entry is evicted only if its principal is the largest. It
/// must be well above `KEY_DELAY_MS`: evicting a younger key makes the cluster reject first
/// attempts of that principal.
const PROTECTED_MS: u64 = 5 * 60 * 1_000;
