//! The signed proposals that were applied and have not expired, to detect replays. The cache of
//! replies cannot do that, because it forgets old requests.

use quorate_definition::Hash;
use quorate_definition::meter::Meter;
use quorate_store::Slice;

use super::{View, key};
use crate::apply::cost::LOOKUP_COST;

/// The logical size of a remembered signature.
const SIGNATURE_BYTES: u64 = 48;
const MAX_EXPIRED_PER_COMMAND: usize = 256;

impl View {
    pub(crate) fn knows_signature(&self, text: &str, until_ms: u64) -> bool {
        self.get(&key::signature(until_ms, Hash::of(&[text.as_bytes()]))).is_some()
    }

    /// Remembers a signed text that is not known yet.
    pub(crate) fn remember_signature(&mut self, text: &str, until_ms: u64) {
        let key = key::signature(until_ms, Hash::of(&[text.as_bytes()]));
        self.table.insert(key, Slice::new(&[]));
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
        for (key, _) in expired {
            meter.charge(LOOKUP_COST);
            self.table.delete(key);
            self.head.totals.data_bytes -= SIGNATURE_BYTES;
        }
    }
}
