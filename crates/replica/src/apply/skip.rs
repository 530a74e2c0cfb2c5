//! Skipping an entry whose command makes `apply` panic, which would otherwise stop every node after
//! each restart (ADR 10).

use std::fmt;
use std::str::FromStr;

use bytes::Bytes;
use quorate_raft::types::{EntryId, Index, Term};

use crate::hash::mix_bytes;

/// An entry to skip, written `term:index:checksum` as in the panic message. The checksum of the
/// command keeps a typo from selecting a different entry.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub struct SkippedEntry {
    id: EntryId,
    checksum: u64,
}

impl SkippedEntry {
    pub(crate) fn new(id: EntryId, command: &Bytes) -> SkippedEntry {
        SkippedEntry { id, checksum: mix_bytes(CHECKSUM_SEED, command) }
    }

    pub(crate) fn is(&self, id: EntryId, command: &Bytes) -> bool {
        self.id == id && *self == SkippedEntry::new(id, command)
    }
}

impl fmt::Display for SkippedEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{:016x}", self.id, self.checksum)
    }
}

/// The text is not of the form `term:index:checksum`.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error(
    "invalid entry to skip {0:?}: expected term:index:checksum, as shown by the node that panicked"
)]
pub struct ParseSkippedEntryError(String);

impl FromStr for SkippedEntry {
    type Err = ParseSkippedEntryError;

    fn from_str(text: &str) -> Result<SkippedEntry, ParseSkippedEntryError> {
        let mut parts = text.split(':');
        let mut next = |radix| parts.next().and_then(|part| u64::from_str_radix(part, radix).ok());
        match (next(10), next(10), next(16), parts.next()) {
            (Some(term), Some(index), Some(checksum), None) => {
                Ok(SkippedEntry { id: EntryId { term: Term(term), index: Index(index) }, checksum })
            }
            _ => Err(ParseSkippedEntryError(text.to_owned())),
        }
    }
}

const CHECKSUM_SEED: u64 = 0x7175_6f72_6174_6502;
