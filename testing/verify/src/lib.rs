//! Tools that verify Quorate itself, built on [`quorate_sim`]. This crate is not published.
//!
//! - [`run_config`], [`knobs`], [`shrink`] and [`corpus`] reproduce, minimize and keep failing
//!   simulator runs, whose declared machines come from [`quorate_swarm`].
//! - [`explore`] is a model checker for small clusters.
//! - [`damage`], [`partitions`] and [`failover`] measure recovery from specific faults.
//! - [`bugs`] holds deliberate bugs as patches, to show that the checks can fail.
//!
//! The `quorate-verify` binary is their command line; see `docs/internals/testing.md`.

#![allow(missing_debug_implementations, reason = "this crate is not published")]

use std::path::{Path, PathBuf};

use anyhow::Context;

pub mod bugs;
pub mod corpus;
pub mod damage;

pub mod explore;
pub mod failover;
pub mod knobs;
pub mod partitions;
pub mod run_config;
pub mod shrink;

/// The files in `directory` with the given extension, sorted by name.
fn files_in(directory: &Path, extension: &str) -> anyhow::Result<Vec<PathBuf>> {
    let entries = std::fs::read_dir(directory).with_context(|| directory.display().to_string())?;
    let mut paths = entries.map(|entry| Ok(entry?.path())).collect::<anyhow::Result<Vec<_>>>()?;
    paths.retain(|path| path.extension().is_some_and(|found| found == extension));
    paths.sort();
    Ok(paths)
}
