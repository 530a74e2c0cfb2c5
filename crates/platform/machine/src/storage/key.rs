//! Builds and reads the keys of the table. Numbers are big-endian, so that keys sort by them.

use quorate_store::Slice;
use smallvec::SmallVec;

use super::broken_invariant;

/// The first byte (*kind*) of each table key. The module that owns a kind documents its layout.
pub(crate) mod kind {
    /// On its own, the key of the table's format version. Followed by a
    /// [`Feature`](super::Feature), the key of that feature's metadata.
    pub(crate) const METADATA: u8 = 1;

    // catalog
    pub(crate) const DEFINITION: u8 = 2;

    // instance
    pub(crate) const INSTANCE: u8 = 3;
    pub(crate) const AGE: u8 = 4;
    pub(crate) const DEADLINE: u8 = 5;
    pub(crate) const OCCUPANCY: u8 = 6;
    pub(crate) const INDEX: u8 = 7;
    pub(crate) const DEFERRED: u8 = 8;
    pub(crate) const WAITER: u8 = 9;
    pub(crate) const QUEUE_HEAD: u8 = 10;
    // job
    pub(crate) const JOB: u8 = 12;
    pub(crate) const CHANNEL: u8 = 13;
    pub(crate) const HELD_JOB: u8 = 14;

    // events
    pub(crate) const BLOCK: u8 = 16;
    pub(crate) const SEGMENT: u8 = 17;
    pub(crate) const SKIP_POINTER: u8 = 18;
    pub(crate) const REJECTION: u8 = 19;
    pub(crate) const BASE_CONTEXT: u8 = 20;
    pub(crate) const PURGED: u8 = 21;
    pub(crate) const PURGE: u8 = 22;

    // stream
    pub(crate) const STREAM: u8 = 24;
    pub(crate) const STREAM_RECORD: u8 = 25;
    pub(crate) const STREAM_DUE: u8 = 26;
    pub(crate) const DELETED_STREAM: u8 = 27;

    // statistics, access and time_zone
    pub(crate) const STATISTICS: u8 = 32;
    pub(crate) const SIGNATURE: u8 = 34;
    pub(crate) const TIME_ZONES: u8 = 40;
    /// Records of completed task leases. Not in the `TASKS` range, since they outlive their tasks.
    pub(crate) const RECEIPT: u8 = 44;

    /// The first of the 16 key kinds that are reserved for tasks.
    pub(crate) const TASKS: u8 = 48;

    // invocation
    pub(crate) const RUN: u8 = 64;
    pub(crate) const ITEM: u8 = 65;
    pub(crate) const CAPTURE: u8 = 66;
    pub(crate) const CAPTURE_USAGE: u8 = 67;
    pub(crate) const TOMBSTONE: u8 = 68;
    /// The first of the 16 key kinds that are reserved for blocked work.
    pub(crate) const BLOCKED: u8 = 80;
}

/// Identifies each module that saves metadata. The numbers are stored, so they must not change.
#[derive(Copy, Clone, Debug)]
pub(crate) enum Feature {
    Catalog = 1,
    Events = 2,
    Statistics = 3,
    Instances = 4,
    Quota = 5,
    Access = 6,
    Tasks = 7,
    Upgrade = 9,
    Jobs = 10,
    Blocked = 11,
    Suspensions = 12,
    Scheduler = 13,
    Backup = 14,
    Streams = 15,
    TestClock = 16,
}

impl Feature {
    pub(crate) fn key(self) -> Key {
        Key::new(kind::METADATA).bytes(&[self as u8])
    }
}

/// Terminates a string within a key. Unlike a zero byte, this byte never occurs in UTF-8.
const END_OF_TEXT: u8 = 0xfe;

/// A key of the table, or a key prefix.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Key(SmallVec<[u8; 48]>);

impl Key {
    #[inline]
    pub(crate) fn new(kind: u8) -> Key {
        let mut bytes = SmallVec::new();
        bytes.push(kind);
        Key(bytes)
    }

    #[inline]
    pub(crate) fn bytes(mut self, bytes: &[u8]) -> Key {
        // For a few bytes this beats `extend_from_slice`, which calls `memmove` twice.
        self.0.extend(bytes.iter().copied());
        self
    }

    #[inline]
    pub(crate) fn number(self, number: u64) -> Key {
        self.bytes(&number.to_be_bytes())
    }

    /// Appends a number as a length byte and its significant bytes, which preserves the sort order.
    /// Short keys matter: up to 20 bytes, a key needs no allocation and is much faster to compare.
    #[inline]
    pub(crate) fn short_number(mut self, number: u64) -> Key {
        let zeros = u8::try_from(number.leading_zeros() / 8).expect("it is at most 8");
        self.0.push(8 - zeros);
        for byte in &number.to_be_bytes()[zeros.into()..] {
            self.0.push(*byte);
        }
        self
    }

    /// Appends a string and a terminator, so that no encoded string is a prefix of another.
    #[inline]
    pub(crate) fn text(mut self, text: &str) -> Key {
        self.0.extend(text.bytes());
        self.0.push(END_OF_TEXT);
        self
    }

    /// The exclusive upper bound of all keys with this prefix.
    pub(crate) fn end(&self) -> Key {
        let last = self.0.iter().rposition(|byte| *byte < u8::MAX).expect("no kind is 255");
        Key(SmallVec::from_slice(&self.0[..last])).bytes(&[self.0[last] + 1])
    }
}

impl std::ops::Deref for Key {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.0
    }
}

impl From<Key> for Slice {
    #[inline]
    fn from(key: Key) -> Slice {
        Slice::new(&key)
    }
}

/// Returns the big-endian `u64` at the end of a table key.
pub(crate) fn last_number(key: &[u8]) -> u64 {
    u64::from_be_bytes(*key.last_chunk().unwrap_or_else(|| broken_invariant("short key")))
}

/// Returns the second to last of the big-endian `u64` values at the end of a table key.
pub(crate) fn second_last_number(key: &[u8]) -> u64 {
    last_number(&key[..key.len().saturating_sub(size_of::<u64>())])
}

/// Decodes a stored UTF-8 string: either a table value, or the last component of a key.
pub(crate) fn text_of(bytes: &[u8]) -> &str {
    let bytes = bytes.strip_suffix(&[END_OF_TEXT]).unwrap_or(bytes);
    str::from_utf8(bytes).unwrap_or_else(|_| broken_invariant("a stored text is not UTF-8"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_keys_under_a_short_number_come_before_those_of_a_greater_one() {
        let keys =
            [0, 1, 254, 255, 256, 65_535, 65_536, u64::MAX].map(|n| Key::new(1).short_number(n));
        assert!(keys.is_sorted_by(|a, b| *a.end() <= **b));
    }
}
