//! Detects principals that add idempotency keys faster than the table can keep them.
//!
//! Once the table has evicted a key that is younger than [`KEY_DELAY_MS`], it cannot tell a new request
//! from a retry, and fails both with an unknown outcome (ADR 6). Waiting a little is much better.
//!
//! This is a leaky bucket. Each key adds to the *debt* of its principal, in proportion to its share
//! of the table's capacity, and elapsed time pays off all debts equally (generalized processor
//! sharing; Parekh and Gallager, 1993). Every node applies every key, so it does not matter which
//! node receives a request. The debts are advisory, and not part of the replicated state.
//!
//! The table also protects the older keys of quiet principals (ADR 6), which leaves a busy one
//! less than the bucket assumes. So a principal also waits while its keys are evicted almost too
//! early.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::request::PrincipalId;
use crate::session::KEY_DELAY_MS;
use crate::session::keys::Keys;

/// The largest debt that causes no delay.
const BURST: Duration = Duration::from_secs(2);
/// The debt for a whole table. It includes a margin for a burst, and for the requests in flight,
/// because the size of a reply is known only afterwards.
const TABLE_DEBT: Duration = Duration::from_millis(KEY_DELAY_MS + 6_000);
/// A principal waits until the last key that it has lost would be this old.
const MIN_EVICTED_AGE_MS: u64 = KEY_DELAY_MS + 4_000;

#[derive(Clone, Debug, Default)]
pub(crate) struct KeyRate {
    debts: Vec<(PrincipalId, Duration)>,
}

impl KeyRate {
    /// Charges for a key that takes this fraction of the table.
    pub(crate) fn charge(&mut self, principal: PrincipalId, fraction: f64) {
        let cost = TABLE_DEBT.mul_f64(fraction.min(1.0));
        match self.debts.iter_mut().find(|(debtor, _)| *debtor == principal) {
            Some((_, debt)) => *debt += cost,
            None => self.debts.push((principal, cost)),
        }
    }

    /// Divides `elapsed` among the debts. What a small one does not need goes to the larger ones.
    pub(crate) fn pay(&mut self, mut elapsed: Duration) {
        self.debts.sort_by_key(|(_, debt)| *debt);
        let mut debtors = u32::try_from(self.debts.len()).unwrap_or(u32::MAX);
        self.debts.retain_mut(|(_, debt)| {
            let payment = (elapsed / debtors).min(*debt);
            *debt -= payment;
            elapsed -= payment;
            debtors -= 1;
            !debt.is_zero()
        });
    }

    /// Returns the principals that should wait, and for how long.
    pub(crate) fn delays(&self, keys: &Keys, uptime_ms: u64) -> BTreeMap<PrincipalId, Duration> {
        let of_debts = self.debts.iter().map(|&(principal, debt)| {
            let time_to_pay: Duration = self.debts.iter().map(|(_, other)| debt.min(*other)).sum();
            (principal, time_to_pay.saturating_sub(BURST))
        });
        let evicted = keys.shares.iter().filter(|(_, share)| share.since_ms > 0);
        let of_evictions = evicted.map(|(principal, share)| {
            let age_ms = uptime_ms.saturating_sub(share.since_ms);
            (*principal, Duration::from_millis(MIN_EVICTED_AGE_MS.saturating_sub(age_ms)))
        });
        let mut delays = BTreeMap::new();
        for (principal, delay) in of_debts.chain(of_evictions).filter(|(_, it)| !it.is_zero()) {
            let longest = delays.entry(principal).or_default();
            *longest = delay.max(*longest);
        }
        delays
    }
}
