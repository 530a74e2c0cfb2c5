//! Finds and runs the tools that `.ci/install-tools` installs.

use std::path::{Path, PathBuf};
use std::process::Command;

use quorate_e2e::Cluster;
use tempfile::TempDir;

pub(super) fn repository() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

/// The path of a file in `target/interop`.
pub(super) fn installed(path: &str) -> PathBuf {
    let path = repository().join("target/interop").join(path);
    assert!(path.exists(), "{} is missing; run .ci/install-tools", path.display());
    path
}

/// The path of a file in `testing/e2e/interop`.
pub(super) fn script(name: &str) -> PathBuf {
    repository().join("testing/e2e/interop").join(name)
}

/// The first code block in `language` on a page of the documentation.
pub(super) fn documented(page: &str, language: &str) -> String {
    all_documented(page, language).swap_remove(0)
}

/// All code blocks in `language` on a page of the documentation, which must have at least one.
pub(super) fn all_documented(page: &str, language: &str) -> Vec<String> {
    let text = std::fs::read_to_string(repository().join("docs").join(page)).unwrap();
    let fence = format!("```{language}\n");
    assert!(text.contains(&fence), "{page} has no {language} block");
    text.split(&fence).skip(1).map(|rest| rest.split_once("```").unwrap().0.to_owned()).collect()
}

pub(super) fn python() -> Command {
    let mut command = Command::new(installed("venv/bin/python"));
    command.arg("-B");
    command
}

/// Creates a directory with a copy of the script `name`, in which Node.js finds the packages.
pub(super) fn node_project(name: &str) -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    std::fs::copy(script(name), dir.path().join(name)).unwrap();
    std::fs::copy(script("package.json"), dir.path().join("package.json")).unwrap();
    std::os::unix::fs::symlink(installed("node_modules"), dir.path().join("node_modules")).unwrap();
    dir
}

pub(super) fn single_node() -> Cluster {
    let cluster = Cluster::start(1).unwrap();
    cluster.leader().unwrap();
    cluster
}

/// Runs a command that must succeed, and returns its stdout and stderr.
#[track_caller]
pub(super) fn run(command: &mut Command) -> String {
    let (status, output) = quorate_e2e::process::output(command).unwrap();
    assert!(status.success(), "{command:?}: {status}\n{output}");
    print!("{output}");
    output
}
