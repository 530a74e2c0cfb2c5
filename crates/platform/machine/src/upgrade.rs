//! Numbered migrations of the table, for a release that changes keys or records in a way that
//! [adding a field](crate::storage::record) cannot express. They have nothing to do with the
//! migration of instances between versions of a machine.
//!
//! A migration runs in wake entries, in bounded steps, so it delays no start, survives a kill at any
//! point, and gives all nodes the same table at each log index. Commands are applied between those
//! steps, so the release must read both forms of an entry.

use std::io;

use quorate_definition::meter::{JSON_BYTES_PER_UNIT, Meter};
use quorate_replica::state_machine::Context;
use quorate_store::Slice;
use serde::{Deserialize, Serialize};

use crate::cost::WRITE_COST;
use crate::storage::Storage;
use crate::storage::key::{Feature, Key};

/// The table migrations of all releases. A migration's number is its 1-based position, so only ever
/// append to this list.
pub(crate) const MIGRATIONS: &[StoreMigration] = &[];

/// A migration of the storage format, which rewrites all table entries with one kind of key.
#[derive(Copy, Clone, Debug)]
pub(crate) struct StoreMigration {
    /// The feature level at which the migration runs, and the cluster writes the new format.
    pub(crate) level: u16,
    /// The first byte of the keys to migrate.
    pub(crate) kind: u8,
    /// Converts one table entry, given its key and value. The function is also called for entries
    /// that are already in the new format, and must leave them unchanged.
    pub(crate) convert: fn(&mut Storage, &Slice, &Slice),
}

/// How far the table has been migrated.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Upgrade {
    /// The number of the last migration that is complete.
    complete: usize,
    /// The key at which the next migration resumes, if it has begun.
    resume_from: Option<Vec<u8>>,
    /// The cluster's feature level as of the last applied log entry.
    level: u16,
}

impl Upgrade {
    /// Loads the migration progress. Fails if a newer binary has begun a migration not in `known`.
    pub(crate) fn load(storage: &Storage, known: &[StoreMigration]) -> io::Result<Upgrade> {
        let upgrade: Upgrade = storage.load_metadata(&Feature::Upgrade.key())?;
        let begun = upgrade.complete.saturating_add(upgrade.resume_from.is_some().into());
        if begun > known.len() {
            let message = format!("migration {begun} of the store requires a newer binary");
            return Err(io::Error::new(io::ErrorKind::Unsupported, message));
        }
        Ok(upgrade)
    }

    pub(crate) fn begin(&mut self, entry: &Context) {
        self.level = entry.level;
    }

    /// The migration that the next wake entry works on, if any.
    pub(crate) fn pending<'a>(&self, known: &'a [StoreMigration]) -> Option<&'a StoreMigration> {
        known.get(self.complete).filter(|migration| migration.level <= self.level)
    }

    /// Runs the pending migration on one batch of table entries, within a wake entry's budget.
    pub(crate) fn step(&mut self, storage: &mut Storage, known: &[StoreMigration]) {
        let Some(migration) = self.pending(known) else { return };
        let from = self.resume_from.take().unwrap_or_default();
        let meter = Meter::default();
        let mut batch = Vec::new();
        for (key, value) in storage.scan_from(&Key::new(migration.kind), &from) {
            if batch.len() == storage.limits.max_instances_per_bulk_step || meter.is_exhausted() {
                self.resume_from = Some(key.to_vec());
                break;
            }
            meter.charge(WRITE_COST + value.len() / JSON_BYTES_PER_UNIT);
            batch.push((key, value));
        }
        for (key, value) in batch {
            (migration.convert)(storage, &key, &value);
        }
        if self.resume_from.is_none() {
            self.complete += 1;
        }
    }
}
