//! The state from which all nodes apply entries by the rules of one level. See
//! [`upgrade`](crate::upgrade) for how the nodes choose it.

use std::ops::RangeInclusive;

use crate::types::level::Level;
use crate::types::snapshot::SnapshotMeta;
use crate::types::{EntryId, Index, MAX_NUMBER};

/// Where a cluster began to apply entries at its only level. Each member stores it, and connects
/// only to peers with an equal one.
///
/// The default is that of a cluster whose log raises its level, and of release 0.2.0.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Default)]
pub struct Baseline {
    /// The level at which all entries after `checkpoint` are applied.
    pub level: Level,
    /// The last index of the checkpoint from which the nodes have continued, or 0.
    pub checkpoint: Index,
    /// The level of that checkpoint.
    pub checkpoint_level: Level,
    /// No command follows this entry up to `checkpoint`. Each node drops its log through it, so that
    /// none can apply an earlier entry by the new rules.
    pub last_command: EntryId,
    /// The earlier release has applied no command after this index. At least `checkpoint`.
    pub applied_through: Index,
    /// The end of the most up-to-date log before the upgrade.
    pub last: EntryId,
}

impl Baseline {
    /// The length of the binary form.
    pub const BYTES: usize = 56;

    /// The baseline of a cluster that is formed at `level`.
    pub fn new(level: Level) -> Baseline {
        Baseline { level, ..Baseline::default() }
    }

    /// The entries that both releases may apply, each by its own rules. `None` if the upgrade is exact.
    pub fn replayed(&self) -> Option<RangeInclusive<Index>> {
        (self.applied_through > self.checkpoint)
            .then(|| self.checkpoint.next()..=self.applied_through)
    }

    /// Whether a node may start from this snapshot or checkpoint. One of an earlier level qualifies
    /// only if no command separates it from `checkpoint`.
    pub fn accepts(&self, meta: &SnapshotMeta) -> bool {
        let index = meta.last.index;
        meta.level.includes(self.level)
            || meta.level == self.checkpoint_level
                && index >= self.last_command.index
                && (index <= self.checkpoint || self.replayed().is_none())
    }

    /// Encodes both levels, and then the other fields in order as little-endian `u64`s.
    pub fn to_bytes(&self) -> Vec<u8> {
        let Baseline { checkpoint, last_command, applied_through, last, .. } = self;
        let numbers = [
            checkpoint.0,
            last_command.term.0,
            last_command.index.0,
            applied_through.0,
            last.term.0,
            last.index.0,
        ];
        let levels = [self.level, self.checkpoint_level].map(Level::to_bytes);
        [levels.as_flattened(), numbers.map(u64::to_le_bytes).as_flattened()].concat()
    }

    /// Decodes what [`to_bytes`](Self::to_bytes) wrote. `None` if `bytes` is anything else.
    pub fn from_bytes(bytes: &[u8]) -> Option<Baseline> {
        let (level, rest) = bytes.split_first_chunk()?;
        let (checkpoint_level, rest) = rest.split_first_chunk()?;
        let (words, []) = rest.as_chunks() else { return None };
        let numbers = <[_; 6]>::try_from(words).ok()?.map(u64::from_le_bytes);
        let [checkpoint, command_term, command_index, applied_through, term, index] = numbers;
        numbers.iter().all(|number| *number <= MAX_NUMBER).then(|| Baseline {
            level: Level::from_bytes(*level),
            checkpoint: Index(checkpoint),
            checkpoint_level: Level::from_bytes(*checkpoint_level),
            last_command: EntryId::new(command_term, command_index),
            applied_through: Index(applied_through),
            last: EntryId::new(term, index),
        })
    }
}
