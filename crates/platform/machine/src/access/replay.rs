//! Detects replays of signed proposals, by storing each applied one until its signature expires.
//! The reply cache is not enough for this, because it evicts old requests.
//!
//! A restore from a backup can set log time back, and so make a deleted signature valid again. The
//! latest expiry among the deleted signatures is therefore kept, and signatures that expire no
//! later are rejected. That expiry is kept per signed cluster id, so it does not affect keys that
//! are created after the restore, which have a new cluster id.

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

/// The bytes that one stored signature counts against the storage quota.
const SIGNATURE_BYTES: u64 = 80;
const MAX_EXPIRED_PER_COMMAND: usize = 256;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct UsedSignatures {
    /// The earliest expiry among the stored signatures, or `None` if none is stored.
    next_expiry_ms: Option<u64>,
    /// For each cluster id, the latest expiry among the used signatures that have been deleted.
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

    /// Stores the hash of a signed text that has passed [`check`](Self::check), to detect replays.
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
