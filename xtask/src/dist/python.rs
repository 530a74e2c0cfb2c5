//! The Python packages: the wheel `quorate-server`, and the wheel and sdist of the client.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use serde_json::json;

use super::{Release, files, packages_in};
use crate::run;

/// Pinned, because `packaging/pypi/cargo` depends on how maturin runs cargo.
const MATURIN: &str = "maturin@1.17.1";

pub(super) fn build(release: &Release, stage: &Path) -> Result<Vec<PathBuf>> {
    Ok([server(release, &stage.join("server"))?, client(release, &stage.join("client"))?].concat())
}

/// maturin tags the wheel with the oldest glibc that has the binary's symbols.
fn server(release: &Release, project: &Path) -> Result<Vec<PathBuf>> {
    let templates = release.root.join("packaging/pypi");
    let values = [("MANIFEST", release.cli.manifest_path.as_str())];
    files::write(
        &project.join("pyproject.toml"),
        release.template("pypi/pyproject.toml", &values)?,
    )?;
    files::copy(&templates.join("README.md"), &project.join("README.md"))?;
    release.write_licenses(project)?;
    // maturin builds one crate. An installer puts these scripts next to its binary.
    files::copy(&release.connector, &project.join("data/scripts/quorate-postgres"))?;

    // maturin moves the file, so it gets a copy.
    let binary = project.join("target/debug/quorate");
    files::copy(&release.binary, &binary)?;
    let target = release.cli.targets.iter().find(|target| target.is_bin());
    let artifact = json!({
        "reason": "compiler-artifact",
        "package_id": release.cli.id,
        "manifest_path": release.cli.manifest_path,
        "target": target.context("the crate has no binary")?,
        "profile": { "opt_level": "3", "debug_assertions": false, "overflow_checks": false, "test": false },
        "features": [],
        "filenames": [binary],
        "executable": binary,
        "fresh": true,
    });
    run(Command::new("uv")
        .current_dir(project)
        .args(["tool", "run", "--quiet", MATURIN, "build", "--locked", "--out", "dist"])
        .env("CARGO_TARGET_DIR", project.join("target"))
        .env("CARGO", templates.join("cargo"))
        .env("DIST_CARGO", env!("CARGO"))
        .env("DIST_ARTIFACT", artifact.to_string()))?;
    packages_in(&project.join("dist"))
}

/// uv builds the wheel from the sdist, which shows that the sdist is complete.
fn client(release: &Release, project: &Path) -> Result<Vec<PathBuf>> {
    files::copy_sources(&release.root.join("clients/python"), project)?;
    run(Command::new("uv").current_dir(project).args(["build", "--quiet", "--out-dir", "dist"]))?;
    let packages = packages_in(&project.join("dist"))?;
    release.check_versions(&packages)?;
    Ok(packages)
}
