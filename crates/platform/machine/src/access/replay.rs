//! The signed proposals that were applied and have not expired, to detect replays. The cache of
//! replies cannot do that, because it forgets old requests.
//!
//! A signature is forgotten once it has expired. A restore can set log time back to before that, so
//! the latest forgotten expiry is kept, and signatures that expire no later are rejected. It is
//! kept per cluster id in the signed texts: a key that is created after the restore has a new id,
//! and so is not affected.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_definition::Hash;
use quorate_definition::meter::Meter;
use serde::{Deserialize, Serialize};

use super::signed::Statement;
use crate::cost::LOOKUP_COST;
use crate::error::SignatureError;
use crate::instance::Database;
use crate::storage::Storage;
use crate::storage::audit::Audit;
use crate::storage::key::{Key, kind, last_number, text_of};

/// The logical size of a remembered signature.
const SIGNATURE_BYTES: u64 = 80;
const MAX_EXPIRED_PER_COMMAND: usize = 256;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct UsedSignatures {
    /// No remembered signature expires before this time. `None` if there is none.
    next_expiry_ms: Option<u64>,
    /// The latest expiry of any signature that was used and then forgotten, by cluster id.
    forgotten_ms: Arc<BTreeMap<String, u64>>,
}

fn signature_key(text: &str, until_ms: u64) -> Key {
    Key::new(kind::SIGNATURE).number(until_ms).bytes(&Hash::of(&[text.as_bytes()]).0)
}

fn expiry_ms(key: &[u8]) -> u64 {
    last_number(&key[..key.len().saturating_sub(size_of::<Hash>())])
}

impl UsedSignatures {
    /// Checks that a signed text has not expired, and has certainly not been applied before.
    pub(super) fn check(
        &self,
        db: &Database,
        text: &str,
        statement: &Statement,
    ) -> Result<(), SignatureError> {
        if db.storage.get(&signature_key(text, statement.until_ms)).is_some() {
            return Err(SignatureError::Repeated);
        }
        if db.log_ms() > statement.until_ms {
            return Err(SignatureError::Expired);
        }
        if self.forgotten_ms.get(&statement.cluster) >= Some(&statement.until_ms) {
            return Err(SignatureError::ExpiredBeforeReset);
        }
        Ok(())
    }

    /// Remembers a signed text that has passed [`check`](Self::check).
    pub(super) fn insert(&mut self, db: &mut Database, text: &str, statement: &Statement) {
        let until_ms = statement.until_ms;
        db.storage.insert(signature_key(text, until_ms), statement.cluster.as_str().into());
        db.quota.resize(0, SIGNATURE_BYTES);
        self.next_expiry_ms = Some(self.next_expiry_ms.map_or(until_ms, |ms| ms.min(until_ms)));
    }

    pub(super) fn expire(&mut self, db: &mut Database, meter: &Meter) {
        let now_ms = db.log_ms();
        let Some(from_ms) = self.next_expiry_ms.filter(|at_ms| *at_ms < now_ms) else { return };
        let all = Key::new(kind::SIGNATURE);
        let mut entries = db.storage.scan_from(&all, &all.clone().number(from_ms)).peekable();
        let expired = std::iter::from_fn(|| entries.next_if(|(key, _)| expiry_ms(key) < now_ms));
        let expired: Vec<_> = expired.take(MAX_EXPIRED_PER_COMMAND).collect();
        self.next_expiry_ms = entries.next().map(|(key, _)| expiry_ms(&key));
        drop(entries);
        for (key, cluster) in expired {
            let forgotten = Arc::make_mut(&mut self.forgotten_ms);
            let latest_ms = forgotten.entry(text_of(&cluster).to_owned()).or_default();
            *latest_ms = expiry_ms(&key).max(*latest_ms);
            meter.charge(LOOKUP_COST);
            db.storage.delete(key);
            db.quota.resize(SIGNATURE_BYTES, 0);
        }
    }

    pub(super) fn audit(&self, storage: &Storage, audit: &mut Audit) {
        let signatures = audit.records(storage, &Key::new(kind::SIGNATURE));
        audit.quota_bytes += SIGNATURE_BYTES * signatures.len() as u64;
        let first_ms = signatures.first().map(|(key, _)| expiry_ms(key));
        audit.compare("the next expiry of a signature", self.next_expiry_ms, first_ms);
    }
}
