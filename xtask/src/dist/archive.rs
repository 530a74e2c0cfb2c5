//! The release archive, `quorate-VERSION-TARGET.tar.gz`.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;

use super::{Release, files, is_macos};
use crate::run;

pub(super) fn build(release: &Release, stage: &Path) -> Result<Vec<PathBuf>> {
    let name = format!("quorate-{}-{}", release.cli.version, release.target);
    let top = stage.join(&name);
    files::copy(&release.binary, &top.join("quorate"))?;
    files::copy(&release.connector, &top.join("quorate-postgres"))?;
    release.write_licenses(&top)?;
    release.write_man_pages(&top.join("man"))?;
    for (shell, file) in [("bash", "quorate.bash"), ("fish", "quorate.fish"), ("zsh", "_quorate")] {
        release.write_completions(shell, &top.join("completions").join(file))?;
    }
    files::copy(&release.root.join("crates/platform/cli/README.md"), &top.join("README.md"))?;
    for file in [
        "CHANGELOG.md",
        "deploy/quorate.service",
        "deploy/quorate-watch@.service",
        "deploy/quorate-worker@.service",
        "deploy/quorate.toml",
    ] {
        files::copy(&release.root.join(file), &top.join(file))?;
    }
    files::normalize_modes(&top)?;

    // If root unpacks the archive, the files must not belong to a local user with the builder's
    // user id.
    let owner: &[&str] = if is_macos() {
        &["--uid=0", "--gid=0", "--no-mac-metadata", "--no-xattrs"]
    } else {
        &["--owner=0", "--group=0"]
    };
    let archive = stage.join(format!("{name}.tar.gz"));
    run(Command::new("tar").current_dir(stage).args(owner).arg("-czf").arg(&archive).arg(name))?;
    Ok(vec![archive])
}
