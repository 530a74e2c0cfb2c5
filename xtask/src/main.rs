//! `cargo xtask`: the repository checks that no standard tool provides, and developer commands.

mod crate_graph;
mod links;

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use clap::Parser;

/// Repository checks and developer commands.
#[derive(Parser)]
#[command(bin_name = "cargo xtask")]
enum Task {
    /// Check the dependencies between crates and the links in the documentation
    Tidy,
    /// Run the golden scripts of the Raft protocol
    Golden {
        /// Run only the scripts whose path contains this text
        filter: Option<String>,
        /// Rewrite the expected output and show the diff
        #[arg(long)]
        update: bool,
    },
}

fn main() -> Result<()> {
    let root =
        Path::new(env!("CARGO_MANIFEST_DIR")).parent().context("xtask has no parent directory")?;
    match Task::parse() {
        Task::Tidy => tidy(root),
        Task::Golden { filter, update } => {
            let mut test = Command::new(env!("CARGO"));
            test.args([
                "test",
                "-p",
                "quorate-raft",
                "--test",
                "it",
                "golden",
                "--",
                "--nocapture",
            ]);
            test.envs(filter.map(|filter| ("QUORATE_GOLDEN_FILE", filter)));
            test.envs(update.then_some(("QUORATE_GOLDEN_UPDATE", "1")));
            run(test.current_dir(root))?;
            if update {
                run(Command::new("git")
                    .args(["--no-pager", "diff", "--", "*golden*"])
                    .current_dir(root))?;
            }
            Ok(())
        }
    }
}

fn tidy(root: &Path) -> Result<()> {
    let mut problems = crate_graph::check(root)?;
    problems.extend(links::check(root)?);
    for problem in &problems {
        eprintln!("{problem}");
    }
    ensure!(problems.is_empty(), "{} problems", problems.len());
    Ok(())
}

fn run(command: &mut Command) -> Result<()> {
    let status = command.status().with_context(|| format!("cannot run {command:?}"))?;
    ensure!(status.success(), "{command:?} failed: {status}");
    Ok(())
}
