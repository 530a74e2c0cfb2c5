//! The `bugs` subcommand: builds a checker with each bug patch applied, and checks that the
//! expected check fails.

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
    /// Cargo's target directory for the patched builds [default: target/bugs]
    #[arg(long, value_name = "DIR")]
    target_dir: Option<PathBuf>,
}

pub(crate) fn run(args: &Args) -> anyhow::Result<ExitCode> {
    let mut patches = bugs::read_all()?;
    for name in &args.names {
        ensure!(patches.iter().any(|patch| patch.name == *name), "unknown bug patch {name}");
    }
    patches.retain(|patch| args.names.is_empty() || args.names.contains(&patch.name));
    // A build also undoes the previous patch, which costs nothing if that is in the same crate.
    patches.sort_by(|a, b| a.file.cmp(&b.file));

    let workspace = bugs::workspace_root();
    let target = std::path::absolute(
        args.target_dir.clone().unwrap_or_else(|| workspace.join("target/bugs")),
    )?;
    // A fixed path lets the compiler reuse its incremental state.
    let copy = target.join("workspace");
    copy_sources(&workspace, &copy, &target).context("cannot copy the workspace")?;

    let mut missed = 0;
    for patch in &patches {
        let elapsed_ms = super::stopwatch();
        let file = copy.join(&patch.file);
        let original =
            fs::read_to_string(&file).with_context(|| format!("cannot read {}", file.display()))?;
        fs::write(&file, patch.apply(&original)?)?;
        let binary = build(&copy, &target, patch.checker)
            .with_context(|| format!("cannot build with {}", patch.name))?;
        fs::write(&file, original)?;

        let seed = find_seed(&binary, patch, args.max_seed)?;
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
            let is_found = fails_with(&binary, &format!("explore {options}"), check, MAX_RUN_TIME)?;
            result += if is_found {
                ", and by the model checker"
            } else {
                ", and MISSED by the model checker"
            };
            is_caught &= is_found;
        }
        missed += usize::from(!is_caught);
        println!("{}: {result} [{} s]", patch.name, elapsed_ms() / 1000);
    }
    println!("{} of {} bugs caught", patches.len() - missed, patches.len());
    Ok(if missed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Makes `to` a copy of `from`. It leaves unchanged files alone, so that Cargo rebuilds only what has
/// changed since the last run.
fn copy_sources(from: &Path, to: &Path, target: &Path) -> std::io::Result<()> {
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
            copy_sources(&path, &to.join(name), target)?;
        } else if path.is_file() {
            let contents = fs::read(&path)?;
            let copy = to.join(name);
            if !fs::read(&copy).is_ok_and(|old| old == contents) {
                // Unlike `fs::copy` on some platforms, this updates the modification time, so Cargo
                // cannot reuse a patched build.
                fs::write(copy, contents)?;
            }
        }
    }
    Ok(())
}

/// Builds incrementally with light optimization, which keeps both the rebuilds and the search for a
/// seed short.
fn build(workspace: &Path, target: &Path, checker: Checker) -> anyhow::Result<PathBuf> {
    let program = match checker {
        Checker::Simulator => "--bin=quorate-verify",
        Checker::Swarm => "--bin=quorate-swarm",
        Checker::Store => "--test=it",
    };
    let packages: &[&str] = match checker {
        // Naming both packages gives their dependencies the same features in both builds.
        Checker::Simulator | Checker::Swarm => &[
            "--manifest-path=testing/Cargo.toml",
            "--package=quorate-verify",
            "--package=quorate-swarm",
        ],
        Checker::Store => &["--package=quorate-store"],
    };
    let output = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()))
        .args(["build", "--locked", "--message-format=json-render-diagnostics"])
        .args(packages)
        .args([program, "--target-dir"])
        .arg(target)
        .envs([("CARGO_INCREMENTAL", "1"), ("CARGO_PROFILE_DEV_DEBUG", "false")])
        .args(["--config", "profile.dev.opt-level=1"])
        .args(["--config", "profile.dev.package.'*'.opt-level=0"])
        // With small units, a patch of one line leaves most of the compiled code valid.
        .args(["--config", "profile.dev.codegen-units=256"])
        .args(["--config", "profile.dev.package.'*'.codegen-units=16"])
        .current_dir(workspace)
        .output()
        .context("cannot run cargo")?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let executable = |line: &str| {
        let message: serde_json::Value = serde_json::from_str(line).ok()?;
        message["executable"].as_str().map(PathBuf::from)
    };
    String::from_utf8_lossy(&output.stdout).lines().find_map(executable).context("no executable")
}

/// Tries the recorded seeds, and then others, because any change to the protocol or the workload
/// changes the run of every seed.
fn find_seed(binary: &Path, patch: &BugPatch, max_seed: u64) -> anyhow::Result<Option<u64>> {
    let catches = |seed, limit| {
        let arguments = match patch.checker {
            Checker::Simulator => format!("sweep --no-corpus --seeds 1 --from {seed}"),
            Checker::Swarm => format!("--no-model --keep-going --from {seed}"),
            Checker::Store => return crash_test_fails_with(binary, seed, &patch.check),
        };
        fails_with(binary, &arguments, &patch.check, limit)
    };
    for seed in &patch.seeds {
        if catches(*seed, MAX_RUN_TIME)? {
            return Ok(Some(*seed));
        }
    }
    let attempt = |index| Ok(catches(index + 1, MAX_SEED_TIME)?.then_some(index + 1));
    in_order(super::available_threads().get(), max_seed, |_| false, attempt, Result::transpose)
        .transpose()
}

/// Whether the store's crash test fails for `seed`, with a message that contains `check`.
fn crash_test_fails_with(binary: &Path, seed: u64, check: &str) -> anyhow::Result<bool> {
    let output = Command::new(binary)
        .arg("every_crash_point_recovers")
        .env("STORE_SEEDS", format!("{seed}..{}", seed + 1))
        .output()?;
    Ok(!output.status.success() && String::from_utf8_lossy(&output.stdout).contains(check))
}

/// Whether the command reports, within `limit`, a violation or a panic whose message contains `check`.
fn fails_with(
    binary: &Path,
    arguments: &str,
    check: &str,
    limit: Duration,
) -> anyhow::Result<bool> {
    let log = tempfile::NamedTempFile::new()?;
    let mut command = Command::new(binary);
    command.args(arguments.split_whitespace());
    let mut child =
        command.stdout(log.as_file().try_clone()?).stderr(log.as_file().try_clone()?).spawn()?;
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
        eprintln!("  another check failed first: {:.200}", failure.unwrap_or_default());
    }
    Ok(has_failed && output.contains(check))
}
