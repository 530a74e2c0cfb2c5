//! The signed proposals that were applied and have not expired, to detect replays. The cache of
//! replies cannot do that, because it forgets old requests.
//!
//! A signature is forgotten once it has expired. A restore can set log time back to before that, so
//! the latest expiry of the forgotten ones is kept, and no signature up to it is accepted again. It
//! is kept for each cluster id in the signed texts: a key that is created after the restore has a
//! new id, and so is not affected.

use std::sync::Arc;

use quorate_definition::Hash;
use quorate_definition::meter::Meter;

use super::{View, decode, key, to_slice};
use crate::apply::cost::LOOKUP_COST;

/// The logical size of a remembered signature.
const SIGNATURE_BYTES: u64 = 80;
const MAX_EXPIRED_PER_COMMAND: usize = 256;

impl View {
    pub(crate) fn knows_signature(&self, text: &str, until_ms: u64) -> bool {
        self.get(&key::signature(until_ms, Hash::of(&[text.as_bytes()]))).is_some()
    }

    /// Whether a text for `cluster` that expires at `until_ms` may have been used and forgotten.
    pub(crate) fn may_have_forgotten_signature(&self, cluster: &str, until_ms: u64) -> bool {
        self.head.signatures_forgotten_ms.get(cluster).is_some_and(|latest| until_ms <= *latest)
    }

    /// Remembers a signed text that is not known yet. `cluster` and `until_ms` are those in it.
    pub(crate) fn remember_signature(&mut self, text: &str, cluster: &str, until_ms: u64) {
        let key = key::signature(until_ms, Hash::of(&[text.as_bytes()]));
        self.table.insert(key, to_slice(&cluster));
        self.head.totals.data_bytes += SIGNATURE_BYTES;
        let expire_ms = &mut self.head.signatures_expire_ms;
        *expire_ms = Some(expire_ms.map_or(until_ms, |other| other.min(until_ms)));
    }

    /// Forgets some of the signatures that would be refused as expired anyway.
    pub(crate) fn expire_signatures(&mut self, meter: &Meter) {
        let now_ms = self.head.now_ms;
        let Some(from_ms) = self.head.signatures_expire_ms.filter(|at_ms| *at_ms < now_ms) else {
            return;
        };
        let mut keys = self.range(&key::signature(from_ms, Hash([0; 32])), key::END).peekable();
        let expired = std::iter::from_fn(|| keys.next_if(|(it, _)| key::first_number(it) < now_ms));
        let expired: Vec<_> = expired.take(MAX_EXPIRED_PER_COMMAND).collect();
        let next_ms = keys.next().map(|(key, _)| key::first_number(&key));
        drop(keys);
        self.head.signatures_expire_ms = next_ms;
        for (key, cluster) in expired {
            let forgotten = Arc::make_mut(&mut self.head.signatures_forgotten_ms);
            let latest_ms = forgotten.entry(decode(&cluster)).or_default();
            *latest_ms = key::first_number(&key).max(*latest_ms);
            meter.charge(LOOKUP_COST);
            self.table.delete(key);
            self.head.totals.data_bytes -= SIGNATURE_BYTES;
        }
    }
}
