//! The npm packages: `quorate-server` with the binary, and the client.

use std::env::consts::ARCH;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Result, bail};

use super::{Release, files, is_macos, packages_in};
use crate::output;

pub(super) fn build(release: &Release, stage: &Path) -> Result<Vec<PathBuf>> {
    let mut packages = client(release, &stage.join("client"))?;
    packages.push(server(release, &stage.join("server"))?);
    Ok(packages)
}

fn server(release: &Release, project: &Path) -> Result<PathBuf> {
    let version = release.cli.version.to_string();
    let os = if is_macos() { "darwin" } else { "linux" };
    let cpu = match ARCH {
        "x86_64" => "x64",
        "aarch64" => "arm64",
        other => bail!("there is no npm package for {other}"),
    };
    files::copy_sources(&release.root.join("packaging/npm"), project)?;
    let values = [("VERSION", version.as_str()), ("OS", os), ("CPU", cpu)];
    files::write(&project.join("package.json"), release.template("npm/package.json", &values)?)?;
    files::copy(&release.binary, &project.join("bin/quorate"))?;
    files::copy(&release.connector, &project.join("bin/quorate-postgres"))?;
    release.write_licenses(project)?;
    npm(project, &["pack"])?;

    let package = project.join(format!("quorate-server-{version}-{os}-{cpu}.tgz"));
    std::fs::rename(project.join(format!("quorate-server-{version}.tgz")), &package)?;
    Ok(package)
}

/// The client's `prepack` script compiles it.
fn client(release: &Release, project: &Path) -> Result<Vec<PathBuf>> {
    files::copy_sources(&release.root.join("clients/typescript"), project)?;
    npm(project, &["ci", "--ignore-scripts", "--prefer-offline", "--no-audit", "--no-fund"])?;
    npm(project, &["pack"])?;
    let packages = packages_in(project)?;
    release.check_versions(&packages)?;
    Ok(packages)
}

fn npm(project: &Path, args: &[&str]) -> Result<()> {
    output(Command::new("npm").current_dir(project).args(args).arg("--loglevel=warn")).map(drop)
}
