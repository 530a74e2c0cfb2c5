//! The table that holds the state, and how keys and records are encoded.
//!
//! Everything that grows with use is in one ordered key-value table. Each feature also keeps some
//! *metadata* in memory, which a checkpoint saves into the table.
//!
//! A failed read unwinds with [`storage_failed`]. That stops the node in `apply`, and becomes a
//! [`QueryError::Storage`](crate::QueryError::Storage) in a query. A record that contradicts the
//! rest of the state is a bug, and panics with [`broken_invariant`].

pub(crate) mod audit;
pub(crate) mod key;
pub(crate) mod record;
pub(crate) mod values;

use std::{fmt, io};

use quorate_replica::state_machine::storage_failed;
use quorate_store::{Slice, Table};
use serde::de::DeserializeOwned;

use self::key::Key;
use crate::limits::Limits;
use crate::topic::Topic;

/// A persistent ordered map for metadata. A clone takes constant time, and a change copies only the
/// path to one entry, so the cost of views and savepoints is independent of the number of machines.
pub(crate) type SharedMap<K, V> = rpds::RedBlackTreeMapSync<K, V>;

/// A persistent ordered set, with the same cheap clones as [`SharedMap`].
pub(crate) type SharedSet<T> = rpds::RedBlackTreeSetSync<T>;

/// The table, with the limits on what may be stored in it.
#[derive(Clone, Debug)]
pub(crate) struct Storage {
    pub(crate) table: Table,
    pub(crate) limits: Limits,
    /// What the current command or wake entry has changed so far. It is empty between them.
    pub(crate) changed: Vec<Topic>,
}

impl Storage {
    pub(crate) fn new(table: Table, limits: Limits) -> Storage {
        // Keep instance records in a hash table, because every command looks one up.
        Storage {
            table: table.with_hashed_prefix(key::kind::INSTANCE),
            limits,
            changed: Vec::new(),
        }
    }

    pub(crate) fn get(&self, key: &[u8]) -> Option<Slice> {
        self.table.get(key).unwrap_or_else(|error| storage_failed(error))
    }

    /// Iterates over the entries with `from <= key < to`.
    pub(crate) fn range(
        &self,
        from: &[u8],
        to: &[u8],
    ) -> impl Iterator<Item = (Slice, Slice)> + use<'_> {
        self.table.range(from, to).map(|entry| entry.unwrap_or_else(|error| storage_failed(error)))
    }

    /// Like [`range`](Self::range), in descending order.
    pub(crate) fn range_rev(
        &self,
        from: &[u8],
        to: &[u8],
    ) -> impl Iterator<Item = (Slice, Slice)> + use<'_> {
        let entries = self.table.range_rev(from, to);
        entries.map(|entry| entry.unwrap_or_else(|error| storage_failed(error)))
    }

    /// Iterates over the entries under `prefix`.
    pub(crate) fn scan(&self, prefix: &Key) -> impl Iterator<Item = (Slice, Slice)> + use<'_> {
        self.scan_from(prefix, prefix)
    }

    /// Iterates over the entries under `prefix`, from the key `from`.
    pub(crate) fn scan_from(
        &self,
        prefix: &Key,
        from: &[u8],
    ) -> impl Iterator<Item = (Slice, Slice)> + use<'_> {
        self.range(from.max(prefix), &prefix.end())
    }

    pub(crate) fn put(&mut self, key: impl Into<Slice>, value: Slice) {
        self.table.put(key.into(), value);
    }

    /// Like [`put`](Self::put), for a key that is known to be absent. See [`Table::insert`].
    pub(crate) fn insert(&mut self, key: impl Into<Slice>, value: Slice) {
        self.table.insert(key.into(), value);
    }

    pub(crate) fn delete(&mut self, key: impl Into<Slice>) {
        self.table.delete(key.into());
    }

    /// Reads the metadata saved under `key`, or returns the default value if there is none.
    pub(crate) fn load_metadata<T: DeserializeOwned + Default>(&self, key: &[u8]) -> io::Result<T> {
        let Some(bytes) = self.table.get(key)? else { return Ok(T::default()) };
        record::try_decode(&bytes).map_err(inconsistent)
    }
}

/// Panics because the table holds something that this crate should not have written.
///
/// The store verifies checksums, so such data comes from a bug and not from disk corruption. The
/// other nodes probably have the same data, and replacing the store would not help.
#[track_caller]
pub(crate) fn broken_invariant(what: &str) -> ! {
    panic!("the stored state breaks an invariant, which is a bug: {what}")
}

/// Like [`broken_invariant`], but returns an error, for use while loading metadata. The error kind
/// is not `InvalidData`, because the node would treat that as disk corruption.
pub(crate) fn inconsistent(what: impl fmt::Display) -> io::Error {
    io::Error::other(format!("the stored state breaks an invariant, which is a bug: {what}"))
}
