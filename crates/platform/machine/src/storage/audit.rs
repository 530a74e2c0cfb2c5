//! Collects the findings of [`View::audit`](crate::View::audit).

use std::collections::BTreeSet;
use std::fmt::Debug;

use quorate_store::Slice;

use super::Storage;
use super::key::Key;

/// The keys, sizes and problems that the modules find while they recount their state.
///
/// Each module reads its records, and declares the table keys that must exist because of them. An
/// undeclared key is reported as a leak, so a new kind of key fails the audit until it is declared.
#[derive(Default)]
pub(crate) struct Audit {
    expected_keys: BTreeSet<Slice>,
    /// The bytes that the records count against the storage quota.
    pub(crate) quota_bytes: u64,
    problems: Vec<String>,
}

impl Audit {
    pub(crate) fn expect_key(&mut self, key: impl Into<Slice>) {
        self.expected_keys.insert(key.into());
    }

    /// Returns the entries under `prefix`, and marks all their keys as expected.
    pub(crate) fn records(&mut self, storage: &Storage, prefix: &Key) -> Vec<(Slice, Slice)> {
        let records: Vec<_> = storage.scan(prefix).collect();
        self.expected_keys.extend(records.iter().map(|(key, _)| key.clone()));
        records
    }

    #[expect(clippy::needless_pass_by_value, reason = "most values are numbers")]
    pub(crate) fn compare<T: PartialEq + Debug>(&mut self, what: &str, stored: T, recounted: T) {
        if stored != recounted {
            self.problems.push(format!("{what}: stored {stored:?}, recounted {recounted:?}"));
        }
    }

    pub(crate) fn require(&mut self, rule: &str, is_met: bool, evidence: &dyn Debug) {
        if !is_met {
            self.problems.push(format!("{rule}: not true of {evidence:?}"));
        }
    }

    /// Compares the expected keys with the table, and returns all problems.
    pub(crate) fn finish(mut self, storage: &Storage) -> Vec<String> {
        for key in storage.all_keys() {
            if !self.expected_keys.remove(&key) {
                self.problems.push(format!("a key of kind {} has leaked: {:?}", key[0], &key[1..]));
            }
        }
        for key in self.expected_keys {
            self.problems.push(format!("a key of kind {} is missing: {:?}", key[0], &key[1..]));
        }
        self.problems
    }
}

impl Storage {
    pub(crate) fn all_keys(&self) -> impl Iterator<Item = Slice> {
        self.range(&[], &[u8::MAX]).map(|(key, _)| key)
    }
}
