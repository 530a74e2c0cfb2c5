//! Skipping the command or the background work that panics in an entry, which would otherwise stop
//! every node after each restart (ADR 11).

use std::fmt;
use std::str::FromStr;

use bytes::Bytes;
use quorate_raft::types::{EntryId, Index, Term};

use crate::hash::{mix, mix_bytes};

/// What to skip in an entry that panics: a command, written `term:index:checksum`, or background
/// work, written `term:index:checksum:work`. The checksum keeps a typo from selecting anything else.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SkippedEntry {
    id: EntryId,
    checksum: u64,
    work: Option<String>,
}

impl SkippedEntry {
    /// Names the encoded `command` at `offset` in the entry `id`.
    pub fn new(id: EntryId, offset: u32, command: &Bytes) -> SkippedEntry {
        let checksum = mix_bytes(CHECKSUM_SEED + u64::from(offset), command);
        SkippedEntry { id, checksum, work: None }
    }

    /// All wake entries have the same body, so this checksum covers the entry's index and time.
    pub(crate) fn suspension(id: EntryId, timestamp_ms: u64, work: &str) -> SkippedEntry {
        let seed = mix(mix(CHECKSUM_SEED, id.index.0), timestamp_ms);
        SkippedEntry { id, checksum: mix_bytes(seed, work.as_bytes()), work: Some(work.to_owned()) }
    }

    /// The entry that panics.
    pub fn entry(&self) -> EntryId {
        self.id
    }

    /// The work that is [suspended](crate::state_machine::StateMachine::suspend) from the entry on,
    /// or `None` if a command is skipped.
    pub fn work(&self) -> Option<&str> {
        self.work.as_deref()
    }

    pub(crate) fn is(&self, id: EntryId, offset: u32, command: &Bytes) -> bool {
        self.id == id && *self == SkippedEntry::new(id, offset, command)
    }

    /// The work to suspend, if this names the given entry.
    pub(crate) fn work_at(&self, id: EntryId, timestamp_ms: u64) -> Option<&str> {
        let work = self.work().filter(|_| self.id == id)?;
        (*self == SkippedEntry::suspension(id, timestamp_ms, work)).then_some(work)
    }
}

impl fmt::Display for SkippedEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{:016x}", self.id, self.checksum)?;
        self.work.iter().try_for_each(|work| write!(f, ":{work}"))
    }
}

/// The payload with which the applier passes on a panic that an operator can get past.
#[derive(Debug)]
pub struct SkippablePanic {
    /// The message of the panic, followed by the entry and what to skip in it.
    pub message: String,
    /// What all nodes must skip.
    pub skip: SkippedEntry,
}

/// The text is not of the form `term:index:checksum` or `term:index:checksum:work`.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error(
    "invalid entry to skip {0:?}: expected term:index:checksum, as shown by the node that panicked"
)]
pub struct ParseSkippedEntryError(String);

impl FromStr for SkippedEntry {
    type Err = ParseSkippedEntryError;

    fn from_str(text: &str) -> Result<SkippedEntry, ParseSkippedEntryError> {
        let mut parts = text.splitn(4, ':');
        let mut next = |radix| parts.next().and_then(|part| u64::from_str_radix(part, radix).ok());
        match (next(10), next(10), next(16), parts.next()) {
            (Some(term), Some(index), Some(checksum), work) => {
                let id = EntryId { term: Term(term), index: Index(index) };
                Ok(SkippedEntry { id, checksum, work: work.map(str::to_owned) })
            }
            _ => Err(ParseSkippedEntryError(text.to_owned())),
        }
    }
}

const CHECKSUM_SEED: u64 = 0x7175_6f72_6174_6502;
