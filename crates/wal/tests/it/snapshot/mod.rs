//! Snapshot files and backups.

pub(crate) mod backups;
pub(crate) mod files;
