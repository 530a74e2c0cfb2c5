//! Saves the metadata of all features into the table for checkpoints and snapshots, and loads it
//! again.
//!
//! ```text
//! snapshot = "QREG" format:u8 table definitions:u64 instances:u64 "QREG"
//! ```
//!
//! The totals at the end let tools describe a backup without reading it. `format` is
//! [`FORMAT_VERSION`].

use std::io;

use quorate_raft::types::{FORMAT_VERSION, is_readable};
use quorate_replica::state_machine::Snapshot;
use quorate_store::{Slice, Table};

use super::view::View;
use crate::storage::inconsistent;
use crate::storage::key::{Feature, Key, kind};
use crate::storage::record::to_slice;
use crate::upgrade::{StoreMigration, Upgrade};

const MAGIC: [u8; 4] = *b"QREG";
const TRAILER_BYTES: usize = 2 * size_of::<u64>() + MAGIC.len();

impl View {
    pub(super) fn save_metadata(&mut self) {
        self.db.save_metadata();
        let storage = &mut self.db.storage;
        storage.put(Key::new(kind::METADATA), Slice::new(&[FORMAT_VERSION]));
        storage.put(Feature::Scheduler.key(), to_slice(&self.scheduler));
        storage.put(Feature::Access.key(), to_slice(&self.access));
        storage.put(Feature::Upgrade.key(), to_slice(&self.upgrade));
        storage.put(Feature::Backup.key(), to_slice(&self.backup_location));
    }

    /// Loads the last saved metadata from the table. Missing metadata gets its default value.
    pub(super) fn load_metadata(&mut self, migrations: &[StoreMigration]) -> io::Result<()> {
        let storage = &self.db.storage;
        if let Some(bytes) = storage.table.get(&Key::new(kind::METADATA))? {
            check_format(*bytes.first().ok_or_else(|| inconsistent("the format is missing"))?)?;
        }
        self.upgrade = Upgrade::load(storage, migrations)?;
        self.scheduler = storage.load_metadata(&Feature::Scheduler.key())?;
        self.access = storage.load_metadata(&Feature::Access.key())?;
        self.backup_location = storage.load_metadata(&Feature::Backup.key())?;
        self.db.load_metadata()
    }

    pub(super) fn into_snapshot(mut self) -> Snapshot {
        Box::new(move |out| {
            self.save_metadata();
            out.write_all(&MAGIC)?;
            out.write_all(&[FORMAT_VERSION])?;
            self.db.storage.table.snapshot()(out)?;
            out.write_all(&self.totals())
        })
    }

    /// Encodes the definition and instance counts, for a snapshot trailer or a checkpoint summary.
    pub(super) fn totals(&self) -> Vec<u8> {
        let definitions = self.db.catalog.definition_count() as u64;
        [&definitions.to_le_bytes()[..], &self.db.instance_count().to_le_bytes(), &MAGIC].concat()
    }
}

/// Replaces the contents of the table with a snapshot. Reads nothing past the end of the snapshot.
pub(super) fn restore_table(table: &mut Table, source: &mut dyn io::Read) -> io::Result<()> {
    let mut header = [0; MAGIC.len() + 1];
    let mut trailer = [0; TRAILER_BYTES];
    source.read_exact(&mut header)?;
    let [magic @ .., format] = header;
    if magic != MAGIC {
        return Err(invalid("not a snapshot of declared machines"));
    }
    check_format(format)?;
    table.restore(source)?;
    source.read_exact(&mut trailer)?;
    snapshot_totals(&trailer).map(drop).ok_or_else(|| invalid("the snapshot has no valid end"))
}

/// Returns the numbers of definitions and instances in a snapshot, given at least its last 20
/// bytes.
///
/// Returns `None` if `last_bytes` is not the end of a registry snapshot.
pub fn snapshot_totals(last_bytes: &[u8]) -> Option<(u64, u64)> {
    let (rest, instances) = last_bytes.strip_suffix(&MAGIC)?.split_last_chunk()?;
    Some((u64::from_le_bytes(*rest.last_chunk()?), u64::from_le_bytes(*instances)))
}

fn check_format(format: u8) -> io::Result<()> {
    if is_readable(format) {
        return Ok(());
    }
    let advice = if format > FORMAT_VERSION { "a newer" } else { "an older" };
    let message = format!("format {format} of declared machines requires {advice} binary");
    Err(io::Error::new(io::ErrorKind::Unsupported, message))
}

fn invalid(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}
