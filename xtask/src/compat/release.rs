//! The last release: the commit that last changed `compat/RELEASE`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::SystemTime;

use anyhow::{Context, Result, ensure};
use cargo_metadata::semver::Version;

use super::{cargo, target_directory};
use crate::run;

const MARKER: &str = "compat/RELEASE";

pub(super) struct Release {
    root: PathBuf,
    pub(super) commit: String,
    pub(super) version: Version,
}

/// Makes the next commit the release. The time lets a version be frozen again before it is published.
pub(super) fn mark(root: &Path, version: &Version) -> Result<()> {
    let now = humantime::format_rfc3339_seconds(SystemTime::now());
    Ok(fs::write(root.join(MARKER), format!("{version} {now}\n"))?)
}

impl Release {
    pub(super) fn last(root: &Path) -> Result<Release> {
        // The oldest commit of a shallow clone seems to add every file, so it would pass for the
        // release.
        ensure!(
            git(root, &["rev-parse", "--is-shallow-repository"])?.trim() == "false",
            "a shallow clone lacks the last release; run `git fetch --unshallow`"
        );
        let commit = git(root, &["rev-list", "--max-count=1", "HEAD", "--", MARKER])?;
        let commit = commit.trim().to_owned();
        ensure!(!commit.is_empty(), "no commit has {MARKER}");
        let marker = git(root, &["show", &format!("{commit}:{MARKER}")])?;
        let version = marker.split_whitespace().next().unwrap_or_default().parse();
        let version = version.with_context(|| format!("{MARKER} must start with a version"))?;
        Ok(Release { root: root.to_owned(), commit, version })
    }

    pub(super) fn file(&self, path: &str) -> Result<String> {
        git(&self.root, &["show", &format!("{}:{path}", self.commit)])
    }

    /// Reports the released files that have changed, other than by gaining lines.
    pub(super) fn rewritten(&self, patterns: &[&str]) -> Result<Vec<String>> {
        let diff = ["diff", "--numstat", "--no-renames", "--diff-filter=a", &self.commit, "--"];
        let changes = git(&self.root, &[&diff[..], patterns].concat())?;
        let problem = |line: &str| {
            let (removed, path) = line.split_once('\t')?.1.split_once('\t')?;
            (removed != "0").then(|| format!("{path}: a released golden file has changed"))
        };
        Ok(changes.lines().filter_map(problem).collect())
    }

    /// Builds `target/compat/quorate`, unless it is up to date.
    pub(super) fn build(&self) -> Result<()> {
        let directory = self.root.join("target/compat");
        let (binary, stamp) = (directory.join("quorate"), directory.join("commit"));
        if binary.exists() && fs::read_to_string(&stamp).is_ok_and(|commit| commit == self.commit) {
            return Ok(());
        }
        fs::create_dir_all(&directory)?;
        let source = tempfile::tempdir_in(&directory)?;
        let (source, archive) = (source.path(), source.path().join("source.tar"));
        let mut git = Command::new("git");
        run(git.args(["archive", &self.commit, "-o"]).arg(&archive).current_dir(&self.root))?;
        run(Command::new("tar").arg("-xf").arg(&archive).current_dir(source))?;

        // In the workspace's own target directory, the old crates would replace the new ones.
        let target = source.join("target");
        reuse_dependencies(&target_directory(&self.root)?.join("debug"), &target.join("debug"))?;
        // `--workspace --examples` selects the features that the tests have built.
        let mut build = cargo(source);
        build.args(["build", "--locked", "--workspace", "--bin", "quorate", "--examples"]);
        run(build.arg("--target-dir").arg(&target).env("CARGO_PROFILE_DEV_DEBUG", "false"))?;
        fs::rename(target.join("debug/quorate"), binary)?;
        Ok(fs::write(stamp, &self.commit)?)
    }
}

/// Starts a profile directory with the dependencies of another. Cargo rebuilds those that differ.
fn reuse_dependencies(from: &Path, to: &Path) -> Result<()> {
    for part in [".fingerprint", "build", "deps"] {
        let Ok(entries) = fs::read_dir(from.join(part)) else { continue };
        let to = to.join(part);
        fs::create_dir_all(&to)?;
        let mut to_copy = Vec::new();
        for entry in entries {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().into_owned();
            if name.contains("quorate") || part == "deps" && !name.starts_with("lib") {
                continue;
            }
            // The compiler replaces libraries, whereas Cargo overwrites the other files in place.
            if part != "deps" || fs::hard_link(entry.path(), to.join(name)).is_err() {
                to_copy.push(entry.path());
            }
        }
        for paths in to_copy.chunks(1_000) {
            run(Command::new("cp").arg("-Rp").args(paths).arg(&to))?;
        }
    }
    Ok(())
}

fn git(directory: &Path, args: &[&str]) -> Result<String> {
    let output = Command::new("git").args(args).current_dir(directory).output();
    let output = output.context("cannot run git")?;
    let error = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "`git {}` failed: {error}", args.join(" "));
    Ok(String::from_utf8(output.stdout)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[ignore = "needs git"]
    fn the_release_is_the_commit_that_last_changed_the_marker() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path();
        let commit = |golden: &[u8]| {
            fs::write(root.join("golden"), golden).unwrap();
            git(root, &["add", "."]).unwrap();
            git(root, &["-c", "user.name=a", "-c", "user.email=a@b", "commit", "-m", "a"]).unwrap();
        };
        git(root, &["init"]).unwrap();
        fs::create_dir(root.join("compat")).unwrap();
        mark(root, &Version::new(0, 3, 0)).unwrap();
        commit(b"a\n");
        commit(b"a\nb\n");
        let release = Release::last(root).unwrap();
        assert_eq!(release.version, Version::new(0, 3, 0));
        assert_eq!(release.file("golden").unwrap(), "a\n");
        assert_eq!(release.rewritten(&["gold*"]).unwrap(), [""; 0]);
        for changed in [&b"b\n"[..], b"a\n\0"] {
            commit(changed);
            assert_eq!(release.rewritten(&["gold*"]).unwrap().len(), 1);
        }

        git(root, &["clone", "--depth=1", &format!("file://{}", root.display()), "new"]).unwrap();
        let error = Release::last(&root.join("new")).err().unwrap();
        assert!(error.to_string().contains("git fetch --unshallow"), "{error}");
    }
}
