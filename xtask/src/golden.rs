//! Runs the golden scripts, and writes their new output on request.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, bail};

use crate::verify::cargo;

/// The environment variable that selects golden scripts: only scripts whose names contain its value are run.
const FILTER: &str = "QUORATE_GOLDEN_FILE";
/// If this environment variable is set, the golden test writes the new output instead of comparing it.
const UPDATE: &str = "QUORATE_GOLDEN_UPDATE";

/// Runs the golden scripts, all or one. With `--update` it writes their output and shows the difference. Returns whether all succeeded.
///
/// # Errors
/// The arguments are wrong or a program cannot be started.
pub fn run(root: &Path, arguments: &[&str]) -> Result<bool> {
    let (mut file, mut update) = (None, false);
    for argument in arguments {
        match *argument {
            "--update" => update = true,
            option if option.starts_with('-') => bail!("unknown option {option}"),
            name if file.is_none() => file = Some(name),
            name => bail!("one file at a time, not also {name}"),
        }
    }
    let mut environment = Vec::new();
    if let Some(file) = file {
        environment.push((FILTER, file));
    }
    if update {
        environment.push((UPDATE, "1"));
    }
    let well = cargo(
        root,
        &["test", "--package", "quorate-raft", "--test", "it", "golden", "--", "--nocapture"],
        &environment,
    )?;
    if update {
        Command::new("git")
            .current_dir(root)
            .args(["--no-pager", "diff", "--stat", "--patch", "--", "*golden*"])
            .status()
            .context("running git diff")?;
        println!("Commit only differences that you can explain.");
    }
    Ok(well)
}
