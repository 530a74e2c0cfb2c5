//! `cargo xtask dist`: builds the packages of a release for this host's platform.
//!
//! All packages of the server wrap the same two programs (ADR 27). The modules lay out the files
//! from the templates in `packaging/`, and leave the formats to each ecosystem's own tool.

mod archive;
mod debian;
mod files;
mod licenses;
mod npm;
mod python;

use std::env::consts::OS;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use cargo_metadata::{Message, MetadataCommand, Package};
use clap::{Args, ValueEnum};
use sha2::{Digest, Sha256};

use crate::{cargo, output, run};

/// The crate of the `quorate` binary.
const CLI: &str = "quorate-cli";
/// The crate and the binary of the PostgreSQL connector.
const CONNECTOR: &str = "quorate-postgres";

#[derive(Args)]
pub(crate) struct DistArgs {
    /// The packages to build [default: all that this platform has]
    kinds: Vec<Kind>,
    /// Package this binary and the `quorate-postgres` beside it, instead of building them; it must
    /// run on this host, and must have been built after `cargo xtask console`
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
    /// The Cargo profile of the binary
    #[arg(long, default_value = "dist", conflicts_with = "binary")]
    profile: String,
    /// Where to put the packages [default: target/dist]
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
}

#[derive(Clone, Copy, PartialEq, ValueEnum)]
enum Kind {
    /// The binary with its shell completions and man pages
    Archive,
    /// The Debian package; needs dpkg-dev
    Deb,
    /// The wheels of the server and the client, and the client's sdist; needs uv
    Python,
    /// The npm packages of the server and the client; needs npm
    Npm,
}

/// What the packages are made from.
struct Release {
    /// The root of the repository.
    root: PathBuf,
    /// The crate of the binary, whose version is that of the release.
    cli: Package,
    /// The target triple, such as `x86_64-unknown-linux-gnu`.
    target: String,
    /// The binary, without debug information.
    binary: PathBuf,
    /// The binary of the connector, without debug information.
    connector: PathBuf,
    /// The text of `THIRD-PARTY-LICENSES`.
    notices: String,
}

pub(crate) fn build(root: &Path, args: DistArgs) -> Result<()> {
    let target = output(Command::new("rustc").args(["--print", "host-tuple"]))?.trim().to_owned();
    let metadata = MetadataCommand::new()
        .current_dir(root)
        .other_options(["--locked", "--filter-platform", &target].map(str::to_owned))
        .exec()?;
    let package = |name: &str| {
        let found = metadata.packages.iter().find(|package| package.name == name);
        found.with_context(|| format!("the workspace has no crate {name}"))
    };
    let cli = package(CLI)?.clone();
    let out = args.out.unwrap_or_else(|| metadata.target_directory.join("dist").into());
    let mut kinds = args.kinds;
    if kinds.is_empty() {
        kinds.extend(Kind::value_variants());
        kinds.retain(|kind| *kind != Kind::Deb || Path::new("/etc/debian_version").exists());
    }

    xtask_demo::build_console(root)?;
    let work = tempfile::tempdir()?;
    let built = args.binary.map_or_else(|| compile(root, &args.profile), Ok)?;
    let strip = |name: &str, built: &Path| {
        let binary = work.path().join(name);
        // `-S` keeps the symbol table, so that backtraces name their functions.
        run(Command::new("strip").arg("-S").arg("-o").arg(&binary).arg(built))?;
        let version = output(Command::new(&binary).arg("--version"))?;
        ensure!(
            version.trim() == format!("{name} {}", cli.version),
            "{} is {}, but the workspace has version {}",
            built.display(),
            version.trim(),
            cli.version
        );
        Ok(binary)
    };
    let binary = strip("quorate", &built)?;
    let connector = strip(CONNECTOR, &built.with_file_name(CONNECTOR))?;
    let notices = format!(
        "{}\n{}\nIn the web console:\n\n{}",
        licenses::notices(&metadata, &[&cli.id, &package(CONNECTOR)?.id])?,
        "=".repeat(80),
        crate::references::read(
            &root.join(xtask_demo::EMBEDDED_CONSOLE).join("assets/licenses.txt")
        )?
    );
    let release = Release { root: root.to_owned(), cli, target, binary, connector, notices };

    for kind in kinds {
        let stage = tempfile::tempdir_in(&work)?;
        let packages = match kind {
            Kind::Archive => archive::build(&release, stage.path()),
            Kind::Deb => debian::build(&release, stage.path()),
            Kind::Python => python::build(&release, stage.path()),
            Kind::Npm => npm::build(&release, stage.path()),
        }?;
        for package in packages {
            let path = out.join(files::name(&package)?);
            files::copy(&package, &path)?;
            println!("{}", path.display());
        }
    }
    files::write(&out.join("SHA256SUMS"), checksums(&out)?)
}

/// Builds both programs, and returns the path of `quorate`.
fn compile(root: &Path, profile: &str) -> Result<PathBuf> {
    let messages = output(cargo(root).args([
        "build",
        "--locked",
        "--message-format=json-render-diagnostics",
        "--package",
        CLI,
        "--package",
        CONNECTOR,
        "--profile",
        profile,
    ]))?;
    for message in Message::parse_stream(messages.as_bytes()) {
        if let Message::CompilerArtifact(artifact) = message?
            && let Some(executable) = artifact.executable
            && executable.ends_with("quorate")
        {
            return Ok(executable.into());
        }
    }
    anyhow::bail!("cargo built no binary")
}

/// Returns the checksums of the packages in `directory`, in the format of `sha256sum`.
fn checksums(directory: &Path) -> Result<String> {
    let mut lines = String::new();
    for path in packages_in(directory)? {
        let digest = hex::encode(Sha256::digest(fs::read(&path)?));
        lines += &format!("{digest}  {}\n", files::name(&path)?);
    }
    Ok(lines)
}

/// Lists the packages in `directory`. Cargo also uses `target/dist`, for the profile `dist`.
fn packages_in(directory: &Path) -> Result<Vec<PathBuf>> {
    let mut paths = files::list(directory)?;
    paths.retain(|path| {
        path.extension()
            .is_some_and(|found| ["deb", "gz", "tgz", "whl"].iter().any(|e| found == *e))
    });
    Ok(paths)
}

impl Release {
    /// Returns a file of `packaging/`, with each `@NAME@` replaced by its value.
    fn template(&self, path: &str, values: &[(&str, &str)]) -> Result<String> {
        let text = files::read(&self.root.join("packaging").join(path))?;
        Ok(values
            .iter()
            .fold(text, |text, (name, value)| text.replace(&format!("@{name}@"), value)))
    }

    fn write_licenses(&self, directory: &Path) -> Result<()> {
        files::copy(&self.root.join("LICENSE"), &directory.join("LICENSE"))?;
        files::write(&directory.join("THIRD-PARTY-LICENSES"), &self.notices)
    }

    fn write_completions(&self, shell: &str, path: &Path) -> Result<()> {
        files::write(path, output(Command::new(&self.binary).args(["completions", shell]))?)
    }

    fn write_man_pages(&self, directory: &Path) -> Result<()> {
        fs::create_dir_all(directory)?;
        output(Command::new(&self.binary).arg("man").arg(directory)).map(drop)
    }

    /// Fails unless the name of each of a client's packages has the version of the release.
    fn check_versions(&self, packages: &[PathBuf]) -> Result<()> {
        // Python spells pre-releases differently, so compare only the numbers.
        let version = &self.cli.version;
        let prefix = format!("quorate-{}.{}.{}", version.major, version.minor, version.patch);
        for package in packages {
            let name = files::name(package)?;
            let rest = name.strip_prefix(&prefix);
            ensure!(
                rest.is_some_and(|rest| !rest.starts_with(|c: char| c.is_ascii_digit())),
                "{name} does not have the version of the workspace, {version}"
            );
        }
        Ok(())
    }
}

fn is_macos() -> bool {
    OS == "macos"
}

#[cfg(test)]
mod tests {
    use std::fs;

    #[test]
    fn checksums_cover_the_packages_but_not_the_files_of_cargo() {
        let directory = tempfile::tempdir().unwrap();
        for name in ["quorate", "quorate.d", "SHA256SUMS", "quorate-0.1.0.tgz"] {
            fs::write(directory.path().join(name), "abc").unwrap();
        }
        assert_eq!(
            super::checksums(directory.path()).unwrap(),
            "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad  quorate-0.1.0.tgz\n"
        );
    }
}
