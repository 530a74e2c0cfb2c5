//! Compares the working tree with the last release; see docs/compatibility.md.

mod openapi;
mod release;
mod rust_api;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use cargo_metadata::semver::{Version, VersionReq};

use self::release::Release;
use crate::{cargo, run};

const OPENAPI: &str = "crates/server/openapi.json";
const PROTO: &str = "crates/server/proto/quorate.proto";
/// Golden files. Once they are released, they can only gain lines.
const FROZEN: [&str; 5] = [
    "compat/*/*",
    "crates/*/golden/*-v[0-9]*.txt",
    "crates/machine/tests/it/snapshots/it__codec__commands.snap",
    "crates/machine/tests/it/snapshots/it__codec__replies.snap",
    "crates/wal/tests/it/formats/*",
];

#[derive(Copy, Clone, clap::Subcommand)]
pub(crate) enum Task {
    /// Look for breaking changes to the golden files and the gRPC, HTTP and Rust APIs; needs buf
    Check,
    /// Build the last release as target/compat/quorate, for the test of a rolling upgrade
    Build,
    /// Write the golden files of this version; the commit that adds them is the release
    Freeze,
}

impl Task {
    pub(crate) fn run(self, root: &Path) -> Result<()> {
        match self {
            Task::Check => check(root, &Release::last(root)?),
            Task::Build => Release::last(root)?.build(),
            Task::Freeze => freeze(root),
        }
    }
}

fn check(root: &Path, release: &Release) -> Result<()> {
    let mut problems = release.rewritten(&FROZEN)?;
    problems.extend(proto_changes(&release.file(PROTO)?, &root.join(PROTO))?);
    let old = serde_json::from_str(&release.file(OPENAPI)?)?;
    let new = serde_json::from_slice(&fs::read(root.join(OPENAPI))?)?;
    problems.extend(openapi::breaking_changes(&old, &new));

    // Unlike the rest, the Rust API may break, in a version that Cargo does not update to.
    let compatible = VersionReq::parse(&release.version.to_string())?;
    let Version { major, minor, patch, .. } = version()?;
    if compatible.matches(&Version::new(major, minor, patch)) {
        let old = release.file(&format!("compat/{}/rust-api.txt", release.version))?;
        let new = rust_api::of_workspace(root)?;
        let lost = old.lines().filter(|line| !new.contains(*line));
        problems.extend(lost.map(|line| format!("Rust API: no longer true: {line}")));
    }

    problems.iter().for_each(|problem| eprintln!("{problem}"));
    let (count, version) = (problems.len(), &release.version);
    ensure!(count == 0, "{count} breaking changes since {version}; see docs/compatibility.md");
    println!("no breaking changes since {version} ({})", release.commit);
    Ok(())
}

fn freeze(root: &Path) -> Result<()> {
    let version = version()?;
    let api: String = rust_api::of_workspace(root)?.into_iter().map(|line| line + "\n").collect();
    let directory = root.join("compat").join(version.to_string());
    if directory.exists() {
        fs::remove_dir_all(&directory)?;
    }
    let mut test = cargo(root);
    test.args(["test", "--locked", "--workspace", "--test", "it", "--", "--exact"]);
    run(test.arg("compat::golden::this_build_can_be_frozen").env("QUORATE_FREEZE", &directory))?;
    fs::write(directory.join("rust-api.txt"), api).context("the test has written no files")?;
    release::mark(root, &version)?;
    println!("commit compat/ to make this the release {version}");
    Ok(())
}

/// Runs `buf breaking` with its strictest rules.
fn proto_changes(old: &str, new: &Path) -> Result<Vec<String>> {
    let released = tempfile::tempdir()?;
    fs::write(released.path().join(new.file_name().context("no file name")?), old)?;
    let mut buf = Command::new("buf");
    buf.args(["breaking", ".", "--against"]).arg(released.path());
    buf.current_dir(new.parent().context("no directory")?);
    let output = buf.output().context("cannot run buf; .ci/install-tools installs it")?;
    let problems: Vec<String> =
        String::from_utf8_lossy(&output.stdout).lines().map(str::to_owned).collect();
    ensure!(output.status.success() || !problems.is_empty(), "{buf:?} failed: {output:?}");
    Ok(problems)
}

/// The version of the workspace.
fn version() -> Result<Version> {
    Ok(env!("CARGO_PKG_VERSION").parse()?)
}

fn target_directory(root: &Path) -> Result<PathBuf> {
    let metadata = cargo_metadata::MetadataCommand::new().current_dir(root).no_deps().exec()?;
    Ok(metadata.target_directory.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    const OLD: &str = include_str!("../../../crates/server/proto/quorate.proto");

    #[test]
    #[ignore = "needs buf"]
    fn the_proto_file_may_grow_but_not_change() {
        let changes = |from: &str, to: &str| {
            assert!(OLD.contains(from));
            let directory = tempfile::tempdir().unwrap();
            let new = directory.path().join("quorate.proto");
            fs::write(&new, OLD.replacen(from, to, 1)).unwrap();
            proto_changes(OLD, &new).unwrap()
        };
        let field = "string machine = 1;";
        assert_eq!(changes(field, "string machine = 1; optional bool new = 99;"), [""; 0]);
        assert!(!changes(field, "string machine = 99;").is_empty());
        assert!(!changes("rpc Take(", "rpc Claim(").is_empty());
    }
}
