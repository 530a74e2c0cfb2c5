//! The Debian package, `quorate_VERSION_ARCHITECTURE.deb`.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

use super::{Release, files};
use crate::{output, run};

/// The format requires an address, and the project has none yet.
const MAINTAINER: &str = "Quorate maintainers <maintainers@quorate.invalid>";

pub(super) fn build(release: &Release, stage: &Path) -> Result<Vec<PathBuf>> {
    // For dpkg, `~` sorts before the end of a version, as `-` does in Semantic Versioning.
    let version = release.cli.version.to_string().replace('-', "~");
    let architecture = output(Command::new("dpkg").arg("--print-architecture"))?.trim().to_owned();
    let tree = stage.join("tree");
    install(release, &version, &tree)?;
    for name in ["conffiles", "postinst", "prerm", "postrm"] {
        let source = release.root.join("packaging/debian").join(name);
        files::copy(&source, &tree.join("DEBIAN").join(name))?;
    }

    let sums = output(
        Command::new("find").current_dir(&tree).args("usr -type f -exec md5sum {} +".split(' ')),
    )?;
    let usage = output(Command::new("du").args(["-sk", "--apparent-size"]).arg(&tree))?;
    let control = release.template(
        "debian/control",
        &[
            ("VERSION", &version),
            ("ARCHITECTURE", &architecture),
            ("MAINTAINER", MAINTAINER),
            ("INSTALLED_SIZE", usage.split('\t').next().unwrap_or_default()),
            ("LIBRARIES", &libraries(&tree.join("usr/bin/quorate"), stage)?),
        ],
    )?;
    files::write(&tree.join("DEBIAN/control"), control)?;
    files::write(&tree.join("DEBIAN/md5sums"), sums)?;
    files::normalize_modes(&tree)?;

    let package = stage.join(format!("quorate_{version}_{architecture}.deb"));
    // Ubuntu's default is zstd, which Debian cannot unpack before version 12.
    output(
        Command::new("dpkg-deb")
            .args(["--root-owner-group", "-Zgzip", "-z6", "--build"])
            .args([&tree, &package]),
    )?;
    Ok(vec![package])
}

/// Lays out the files of the package below `tree`.
fn install(release: &Release, version: &str, tree: &Path) -> Result<()> {
    files::copy(&release.binary, &tree.join("usr/bin/quorate"))?;
    files::copy(&release.connector, &tree.join("usr/bin/quorate-postgres"))?;
    for (from, to) in [
        ("deploy/quorate.toml", "etc/quorate/quorate.toml"),
        ("deploy/quorate.service", "usr/lib/systemd/system/quorate.service"),
        ("deploy/quorate-watch@.service", "usr/lib/systemd/system/quorate-watch@.service"),
        ("deploy/quorate-worker@.service", "usr/lib/systemd/system/quorate-worker@.service"),
        ("packaging/debian/copyright", "usr/share/doc/quorate/copyright"),
        ("packaging/debian/lintian-overrides", "usr/share/lintian/overrides/quorate"),
        ("CHANGELOG.md", "usr/share/doc/quorate/NEWS"),
    ] {
        files::copy(&release.root.join(from), &tree.join(to))?;
    }
    for (shell, path) in [
        ("bash", "usr/share/bash-completion/completions/quorate"),
        ("fish", "usr/share/fish/vendor_completions.d/quorate.fish"),
        ("zsh", "usr/share/zsh/vendor-completions/_quorate"),
    ] {
        release.write_completions(shell, &tree.join(path))?;
    }

    let (man, doc) = (tree.join("usr/share/man/man1"), tree.join("usr/share/doc/quorate"));
    release.write_man_pages(&man)?;
    let date = output(Command::new("date").args(["--utc", "--rfc-email"]))?;
    let values = [("VERSION", version), ("MAINTAINER", MAINTAINER), ("DATE", date.trim())];
    files::write(&doc.join("changelog"), release.template("debian/changelog", &values)?)?;
    files::write(&doc.join("THIRD-PARTY-LICENSES"), &release.notices)?;
    run(Command::new("gzip")
        .current_dir(doc)
        .args(["-9n", "changelog", "NEWS", "THIRD-PARTY-LICENSES"])
        .args(files::list(&man)?))
}

/// Returns the packages that the binary links to, with the lowest versions that have its symbols.
fn libraries(binary: &Path, stage: &Path) -> Result<String> {
    // dpkg-shlibdeps runs only in a source package.
    files::write(&stage.join("debian/control"), "Source: quorate\n")?;
    let variables =
        output(Command::new("dpkg-shlibdeps").current_dir(stage).arg("-O").arg(binary))?;
    let depends = variables.lines().find_map(|line| line.strip_prefix("shlibs:Depends="));
    Ok(depends.context("dpkg-shlibdeps found no libraries")?.to_owned())
}
