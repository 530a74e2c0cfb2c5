//! `cargo xtask verify` runs the quick checks of CI, and `cargo xtask fix` applies automatic corrections.

use std::path::Path;
use std::process::Command;
use std::time::Instant;

use anyhow::{Context, Result};

use crate::{licences, tidy};

/// Turns on incremental compilation, so that a second run of clippy is quick. The profile `dev` turns it off.
const INCREMENTAL: &[(&str, &str)] = &[("CARGO_PROFILE_DEV_INCREMENTAL", "true")];

/// Runs all quick checks and changes nothing; stops at the first failure. Returns whether all succeeded.
///
/// # Errors
/// If a program cannot be started.
pub fn verify(root: &Path) -> Result<bool> {
    Ok(stage("format", || cargo(root, &["fmt", "--all", "--check"], &[]))?
        && stage("tidy", || tidy::report(root))?
        && stage("licences", || licences::report(root))?
        && stage("clippy", || {
            cargo(root, &["clippy", "--workspace", "--all-targets", "--", "-D", "warnings"], INCREMENTAL)
        })?
        && stage("docs", || {
            cargo(root, &["doc", "--no-deps", "--workspace"], &[("RUSTDOCFLAGS", "-D warnings")])
        })?)
}

/// Runs all tools that correct files. Returns whether all succeeded.
///
/// # Errors
/// If a program cannot be started.
pub fn fix(root: &Path) -> Result<bool> {
    let clippy = ["clippy", "--workspace", "--all-targets", "--fix", "--allow-dirty", "--allow-staged"];
    Ok(stage("clippy", || cargo(root, &clippy, INCREMENTAL))?
        && stage("format", || cargo(root, &["fmt", "--all"], &[]))?)
}

/// Runs one stage and prints its result and duration.
fn stage(name: &str, run: impl FnOnce() -> Result<bool>) -> Result<bool> {
    let started = Instant::now();
    let well = run()?;
    let verdict = if well { "ok" } else { "FAILED" };
    println!("{name}: {verdict} ({:.1} s)", started.elapsed().as_secs_f64());
    Ok(well)
}

/// Runs cargo. Returns whether it succeeded.
pub(crate) fn cargo(root: &Path, arguments: &[&str], environment: &[(&str, &str)]) -> Result<bool> {
    let status = Command::new(env!("CARGO"))
        .current_dir(root)
        .args(arguments)
        .envs(environment.iter().copied())
        .status()
        .with_context(|| format!("running cargo {}", arguments.join(" ")))?;
    Ok(status.success())
}
