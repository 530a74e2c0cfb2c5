//! Checks the dependencies between the crates of the workspace. To allow a new dependency, change `EDGES` and ARCHITECTURE.md in a separate commit.

use crate::tidy::{Finding, Tree};

/// For each crate, the workspace crates on which it may depend. Dev-dependencies are not restricted.
const EDGES: &[(&str, &[&str])] = &[
    ("raft", &[]),
    ("wal", &["raft"]),
    ("tls", &[]),
    ("transport", &["raft", "tls"]),
    ("replica", &["raft"]),
    ("quorate", &["raft", "wal", "replica", "tls", "transport"]),
    ("machine", &["api", "replica"]),
    ("api", &[]),
    ("client", &["api", "tls"]),
    ("server", &["api", "client", "machine", "quorate", "tls"]),
    ("cli", &["api", "client", "wal", "machine", "quorate", "server", "tls"]),
    ("bench", &["api", "client", "machine", "quorate", "tls"]),
    ("sim", &["raft", "wal", "machine", "replica"]),
    ("e2e", &["api", "client"]),
    ("examples", &["quorate", "sim"]),
    ("xtask", &[]),
];

/// Crates with restricted dependencies, each with the only third-party packages that it may use.
const OUTSIDE: &[(&str, &[&str])] = &[("raft", &["bytes"]), ("replica", &["bytes", "thiserror"])];

pub(crate) fn check(tree: &Tree, findings: &mut Vec<Finding>) {
    for file in tree.files.iter().filter(|file| file.path.ends_with("/Cargo.toml")) {
        let importer = file.crate_name();
        let Some((_, allowed)) = EDGES.iter().find(|(name, _)| *name == importer) else {
            let message =
                "this crate is not in the table of edges: add it to EDGES in xtask/src/tidy/edges.rs";
            findings.push(Finding::new(&file.path, 0, "edge", message));
            continue;
        };
        let table: toml::Table = match file.text.parse() {
            Ok(table) => table,
            Err(error) => {
                findings.push(Finding::new(&file.path, 0, "edge", format!("not TOML: {error}")));
                continue;
            }
        };
        let outside = OUTSIDE.iter().find(|(name, _)| *name == importer).map(|(_, outside)| *outside);
        for package in packages(&table) {
            let line = 1 + file.text.lines().position(|line| line.starts_with(&package)).unwrap_or(0);
            match own_crate(&package) {
                Some(other) if !allowed.contains(&other) => {
                    let message = format!(
                        "{importer} may not import {other} (it may import: {}): move the code to a crate that may import both",
                        allowed.join(", ")
                    );
                    findings.push(Finding::new(&file.path, line, "edge", message));
                }
                None if outside.is_some_and(|outside| !outside.contains(&package.as_str())) => {
                    let message = format!(
                        "{importer} may not use {package}: write the few lines yourself, or move the code to another crate"
                    );
                    findings.push(Finding::new(&file.path, line, "edge", message));
                }
                Some(_) | None => {}
            }
        }
    }
}

/// The dependencies and build dependencies in a manifest, without the dev-dependencies.
fn packages(manifest: &toml::Table) -> Vec<String> {
    let mut names = Vec::new();
    let targets = manifest.get("target").and_then(toml::Value::as_table);
    let targets = targets.into_iter().flat_map(|targets| targets.values().filter_map(toml::Value::as_table));
    for table in std::iter::once(manifest).chain(targets) {
        for section in ["dependencies", "build-dependencies"] {
            let packages = table.get(section).and_then(toml::Value::as_table);
            names.extend(packages.into_iter().flat_map(|packages| packages.keys().cloned()));
        }
    }
    names
}

/// The short name of a package of this workspace.
pub(crate) fn own_crate(package: &str) -> Option<&str> {
    if package == "quorate" || package == "xtask" { Some(package) } else { package.strip_prefix("quorate-") }
}
