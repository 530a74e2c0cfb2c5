//! The `bugs` subcommand: builds the checkers with all bug patches applied, switches one bug on at a
//! time, and checks that the expected check fails.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::time::Duration;

use anyhow::{Context, ensure};
use quorate_verify::bugs::{self, BugPatch, Checker};
use wait_timeout::ChildExt;

use super::parallel::in_order;

/// The search gives up on a seed after this long. A few seeds take a hundred times as long as the
/// others, and would dominate both the search and, once recorded, every later run.
const MAX_SEED_TIME: Duration = Duration::from_secs(10);
/// The limit for a recorded seed and for the model checker, which only ends a run that hangs.
const MAX_RUN_TIME: Duration = Duration::from_secs(1_800);

#[derive(clap::Args)]
pub(crate) struct Args {
    /// Names of patches in testing/verify/bugs [default: all]
    names: Vec<String>,
    /// If the recorded seeds no longer catch a bug, try the seeds from 1 to this one
    #[arg(long, default_value_t = 200)]
    max_seed: u64,
    /// Record such a seed in the patch
    #[arg(long)]
    update: bool,
    /// Cargo's target directory for the patched build [default: target/bugs]
    #[arg(long, value_name = "DIR")]
    target_dir: Option<PathBuf>,
}

pub(crate) fn run(args: &Args) -> anyhow::Result<ExitCode> {
    let mut patches = bugs::read_all()?;
    for name in &args.names {
        ensure!(patches.iter().any(|patch| patch.name == *name), "unknown bug patch {name}");
    }
    let workspace = bugs::workspace_root();
    let target = std::path::absolute(
        args.target_dir.clone().unwrap_or_else(|| workspace.join("target/bugs")),
    )?;
    // A fixed path and the same patches let Cargo reuse the build, whichever bugs are selected.
    let copy = target.join("workspace");
    let patched = bugs::apply_all(&patches)?;
    let patched = patched.into_iter().map(|(path, text)| (workspace.join(path), text)).collect();
    copy_sources(&workspace, &copy, &target, &patched).context("cannot copy the workspace")?;

    patches.retain(|patch| args.names.is_empty() || args.names.contains(&patch.name));
    let mut programs = BTreeMap::new();
    for checker in patches.iter().map(|patch| patch.checker).collect::<BTreeSet<_>>() {
        programs.insert(checker, build(&copy, &target, checker)?);
    }

    let mut caught = 0;
    let attempt = |index| {
        let patch = &patches[usize::try_from(index)?];
        Trial { patch, program: &programs[&patch.checker] }.run(args)
    };
    let count = |result: anyhow::Result<bool>| result.map(|it| caught += usize::from(it)).err();
    let threads = super::available_threads().get();
    if let Some(error) = in_order(threads, patches.len() as u64, |_| false, attempt, count) {
        return Err(error);
    }
    println!("{caught} of {} bugs caught", patches.len());
    Ok(if caught == patches.len() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Makes `to` a copy of `from`, in which the files that `patched` names have its texts. It leaves
/// unchanged files alone, so that Cargo rebuilds only what has changed since the last run.
fn copy_sources(
    from: &Path,
    to: &Path,
    target: &Path,
    patched: &BTreeMap<PathBuf, String>,
) -> std::io::Result<()> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(to)? {
        let entry = entry?;
        if !from.join(entry.file_name()).exists() {
            let remove =
                if entry.file_type()?.is_dir() { fs::remove_dir_all } else { fs::remove_file };
            remove(entry.path())?;
        }
    }
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let name = entry.file_name();
        let path = entry.path();
        if [".git", "target", "node_modules"].iter().any(|skipped| name == *skipped)
            || path == target
        {
            continue;
        }
        if entry.file_type()?.is_dir() {
            copy_sources(&path, &to.join(name), target, patched)?;
        } else if path.is_file() {
            let contents = match patched.get(&path) {
                Some(text) => text.clone().into_bytes(),
                None => fs::read(&path)?,
            };
            let copy = to.join(name);
            if !fs::read(&copy).is_ok_and(|old| old == contents) {
                // Unlike `fs::copy` on some platforms, this updates the modification time, so Cargo
                // cannot reuse the build of an older patch.
                fs::write(copy, contents)?;
            }
        }
    }
    Ok(())
}

/// Builds the program of `checker` in `workspace`, and returns its path.
fn build(workspace: &Path, target: &Path, checker: Checker) -> anyhow::Result<PathBuf> {
    // Naming both packages gives their dependencies the same features in both builds.
    let testing = "--package=quorate-verify --package=quorate-swarm";
    let selection = match checker {
        Checker::Simulator => format!("{testing} --bin=quorate-verify"),
        Checker::Swarm => format!("{testing} --bin=quorate-swarm"),
        Checker::Store => "--package=quorate-store --test=it".to_owned(),
    };
    let output = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()))
        .args(["build", "--locked", "--profile=sim", "--message-format=json-render-diagnostics"])
        .args(selection.split(' '))
        .arg("--target-dir")
        .arg(target)
        .current_dir(workspace)
        .output()
        .context("cannot run cargo")?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "cannot build with the patches:\n{errors}");
    let executable = |line: &str| {
        let message: serde_json::Value = serde_json::from_str(line).ok()?;
        message["executable"].as_str().map(PathBuf::from)
    };
    String::from_utf8_lossy(&output.stdout).lines().find_map(executable).context("no executable")
}

/// One bug, and the patched program that must catch it.
struct Trial<'a> {
    patch: &'a BugPatch,
    program: &'a Path,
}

impl Trial<'_> {
    /// Prints the result, and returns whether every checker that the patch names has caught the bug.
    fn run(&self, args: &Args) -> anyhow::Result<bool> {
        let patch = self.patch;
        let elapsed_ms = super::stopwatch();
        let seed = self.find_seed(args.max_seed)?;
        let mut result = match seed {
            Some(seed) if patch.seeds.contains(&seed) => format!("caught by seed {seed}"),
            Some(seed) if args.update => {
                patch.record_seed(seed)?;
                format!("caught by seed {seed} (recorded)")
            }
            Some(seed) => format!("caught by seed {seed} (record it with --update)"),
            None => format!("NOT CAUGHT by the check \"{}\"", patch.check),
        };
        let mut is_caught = seed.is_some();
        if let Some((options, check)) = &patch.explorer {
            let is_found = self.fails_with(&format!("explore {options}"), check, MAX_RUN_TIME)?;
            result += if is_found {
                ", and by the model checker"
            } else {
                ", and MISSED by the model checker"
            };
            is_caught &= is_found;
        }
        println!("{}: {result} [{} s]", patch.name, elapsed_ms() / 1000);
        Ok(is_caught)
    }

    /// Tries the recorded seeds, and then others, because any change to the protocol or the workload
    /// changes the run of every seed.
    fn find_seed(&self, max_seed: u64) -> anyhow::Result<Option<u64>> {
        let recorded = self.patch.seeds.iter().map(|seed| (*seed, MAX_RUN_TIME));
        for (seed, limit) in recorded.chain((1..=max_seed).map(|seed| (seed, MAX_SEED_TIME))) {
            if self.is_caught_by(seed, limit)? {
                return Ok(Some(seed));
            }
        }
        Ok(None)
    }

    fn is_caught_by(&self, seed: u64, limit: Duration) -> anyhow::Result<bool> {
        let arguments = match self.patch.checker {
            Checker::Simulator => format!("sweep --no-corpus --seeds 1 --from {seed}"),
            Checker::Swarm => format!("--keep-going --from {seed}"),
            Checker::Store => return self.fails_crash_test(seed),
        };
        self.fails_with(&arguments, &self.patch.check, limit)
    }

    /// The program, with the bug switched on.
    fn command(&self) -> Command {
        let mut command = Command::new(self.program);
        command.env(bugs::SWITCH, &self.patch.name);
        command
    }

    /// Whether the store's crash test fails for `seed`, with the message of the patch's check.
    fn fails_crash_test(&self, seed: u64) -> anyhow::Result<bool> {
        let output = self
            .command()
            .args(["every_crash_point_recovers", "--include-ignored"])
            .env("STORE_SEEDS", format!("{seed}..{}", seed + 1))
            .output()?;
        let text = String::from_utf8_lossy(&output.stdout);
        Ok(!output.status.success() && text.contains(&self.patch.check))
    }

    /// Whether the program reports, within `limit`, a violation or a panic whose message contains
    /// `check`.
    fn fails_with(&self, arguments: &str, check: &str, limit: Duration) -> anyhow::Result<bool> {
        let log = tempfile::NamedTempFile::new()?;
        let mut child = self
            .command()
            .args(arguments.split_whitespace())
            .stdout(log.as_file().try_clone()?)
            .stderr(log.as_file().try_clone()?)
            .spawn()?;
        let Some(status) = child.wait_timeout(limit)? else {
            child.kill()?;
            child.wait()?;
            return Ok(false);
        };
        let code = status.code();
        let output = fs::read_to_string(log.path())?;
        ensure!(code != Some(2), "{arguments}: {output}");
        // The simulator has an exit code for each kind of failure, and `quorate-swarm` exits with 1.
        let has_failed = matches!(code, Some(1 | 10..=12));
        if has_failed && !output.contains(check) {
            let failure = output.lines().find(|line| {
                ["safety: ", "liveness: ", "panic: ", " failed after "]
                    .iter()
                    .any(|kind| line.contains(kind))
            });
            let (name, failure) = (&self.patch.name, failure.unwrap_or_default());
            eprintln!("  {name}: another check failed first: {failure:.200}");
        }
        Ok(has_failed && output.contains(check))
    }
}
