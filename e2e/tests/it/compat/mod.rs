//! This build against released ones; see docs/compatibility.md.
//!
//! - `exchange`: requests with their recorded responses
//! - `workload`: requests that use most features
//! - `golden`: the data directories and backups in `compat/`
//! - `access`: the principals in them
//! - `upgrade`: a rolling upgrade from the last release

mod access;
mod exchange;
mod golden;
mod upgrade;
mod workload;
