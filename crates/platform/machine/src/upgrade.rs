//! Numbered migrations of the table, for a release that changes keys or records in a way that
//! [adding a field](crate::storage::record) cannot express. They have nothing to do with the
//! migration of instances between versions of a machine.
//!
//! A migration must not run when a new binary starts: the nodes of a cluster would then store
//! different things at the same log index, and an old node could not read the snapshot of a new
//! one. So it runs in wake entries, in bounded steps, once the cluster has reached its feature
//! level. Commands are applied between those steps, so the release must read both forms of an
//! entry.

use std::io;

use quorate_definition::meter::{JSON_BYTES_PER_UNIT, Meter};
use quorate_replica::state_machine::Context;
use quorate_store::Slice;
use serde::{Deserialize, Serialize};

use crate::cost::WRITE_COST;
use crate::storage::Storage;
use crate::storage::key::{Feature, Key};

/// The migrations of all releases. The number of each is its position, counted from 1, so only ever
/// append to this list. It is empty because no release is published yet.
pub(crate) const MIGRATIONS: &[StoreMigration] = &[];

/// Rewrites all entries with one kind of key.
#[derive(Copy, Clone, Debug)]
pub(crate) struct StoreMigration {
    /// The feature level from which the cluster writes the new form.
    pub(crate) level: u16,
    /// The first byte of the keys.
    pub(crate) kind: u8,
    /// Converts one entry, given its key and its value. It also sees entries that have the new form
    /// already, and must leave them alone.
    pub(crate) convert: fn(&mut Storage, &Slice, &Slice),
}

/// How far the table has been migrated.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Upgrade {
    /// The number of the last migration that is complete.
    complete: usize,
    /// The key at which the next migration resumes, if it has begun.
    resume_from: Option<Vec<u8>>,
    /// The feature level of the last entry.
    level: u16,
}

impl Upgrade {
    /// Fails if a migration that is not in `known` has begun.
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

    /// Converts one batch of entries, within the budget of a wake entry.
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
