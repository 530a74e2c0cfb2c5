//! `cargo xtask`: the repository checks that no standard tool provides, and developer commands.

mod crate_graph;
mod dist;
mod generate;
mod module_order;
mod package;
mod references;
mod site;
mod stored_types;

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use clap::Parser;

/// Repository checks and developer commands.
#[derive(Parser)]
#[command(bin_name = "cargo xtask")]
enum Task {
    /// Check the dependencies between crates, the generated code, the stored types, and the code that
    /// the documentation refers to
    Tidy,
    /// Lock the types that a release stores
    LockTypes {
        /// The source tree of the release
        release: PathBuf,
    },
    /// Rewrite the generated code, the OpenAPI document and the tables of the reference
    Generate {
        /// Run only these steps
        steps: Vec<generate::Step>,
    },
    /// Build the web console, which the next build of the server embeds; needs Node.js
    Console,
    /// Build the documentation site in target/site and check all links; needs mdbook and lychee
    Docs,
    /// The preprocessor of book.toml
    #[command(hide = true)]
    PreprocessDocs {
        /// `supports RENDERER`, when mdBook only asks
        question: Vec<String>,
    },
    /// Run the golden scripts of the Raft protocol
    Golden {
        /// Run only the scripts whose path contains this text
        filter: Option<String>,
        /// Rewrite the expected output and show the diff
        #[arg(long)]
        update: bool,
    },
    /// Build the archive, the Debian package, the wheels and the npm packages of a release
    Dist(dist::DistArgs),
    /// Package the published crates, and compile each from its package
    Package {
        /// Check the manifests and the embedded files, but compile nothing
        #[arg(long)]
        quick: bool,
    },
}

fn main() -> Result<()> {
    let root =
        Path::new(env!("CARGO_MANIFEST_DIR")).parent().context("xtask has no parent directory")?;
    match Task::parse() {
        Task::Tidy => tidy(root),
        Task::LockTypes { release } => stored_types::lock(root, &release),
        Task::Generate { steps } => generate::update(root, &steps),
        Task::Console => xtask_demo::build_console(root),
        Task::Dist(args) => dist::build(root, args),
        Task::Package { quick } => package::check(root, quick),
        Task::Docs => site::build(root),
        Task::PreprocessDocs { question } if question.is_empty() => site::preprocess(root),
        Task::PreprocessDocs { .. } => Ok(()),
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
    problems.extend(module_order::check(root)?);
    problems.extend(generate::check(root)?);
    problems.extend(stored_types::check(root)?);
    problems.extend(references::check(root)?);
    for problem in &problems {
        eprintln!("{problem}");
    }
    ensure!(problems.is_empty(), "{} problems", problems.len());
    Ok(())
}

fn cargo(directory: &Path) -> Command {
    let mut cargo = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    // `cargo run` has set these. The build script of `ring` watches them, and would run again.
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("CARGO_PKG_") || text.starts_with("CARGO_MANIFEST_") {
            cargo.env_remove(name);
        }
    }
    cargo.current_dir(directory);
    cargo
}

fn run(command: &mut Command) -> Result<()> {
    let status = command.status().with_context(|| format!("cannot run {command:?}"))?;
    ensure!(status.success(), "{command:?} failed: {status}");
    Ok(())
}

/// Runs a command and returns its standard output.
fn output(command: &mut Command) -> Result<String> {
    let output = command
        .stderr(Stdio::inherit())
        .output()
        .with_context(|| format!("cannot run {command:?}"))?;
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    ensure!(output.status.success(), "{command:?} failed: {}\n{text}", output.status);
    Ok(text)
}
