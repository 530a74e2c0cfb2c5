//! `THIRD-PARTY-LICENSES`: the notices that the libraries' licenses require next to a binary.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use anyhow::{Context, Result};
use cargo_metadata::{DependencyKind, Metadata, PackageId};

use super::files;

/// Lists the libraries that `binaries` depend on, followed by each distinct license file in them.
///
/// Cargo resolves the features of the whole workspace here, so the list can be longer than needed.
pub(super) fn notices(metadata: &Metadata, binaries: &[&PackageId]) -> Result<String> {
    let graph = metadata.resolve.as_ref().context("cargo did not resolve the dependencies")?;
    let mut linked = BTreeSet::new();
    let mut pending = binaries.to_vec();
    while let Some(id) = pending.pop() {
        if metadata[id].targets.iter().any(|target| target.is_proc_macro()) || !linked.insert(id) {
            continue;
        }
        let normal = graph[id].deps.iter().filter(|dependency| {
            dependency.dep_kinds.iter().any(|info| info.kind == DependencyKind::Normal)
        });
        pending.extend(normal.map(|dependency| &dependency.pkg));
    }

    let mut notices = "The programs of Quorate include code from these crates.\n\n".to_owned();
    let mut users: BTreeMap<String, BTreeSet<&str>> = BTreeMap::new();
    for package in linked.into_iter().map(|id| &metadata[id]).filter(|p| p.source.is_some()) {
        let license = package.license.as_deref().unwrap_or("see below");
        notices += &format!("{} {}: {license}\n", package.name, package.version);
        // Subdirectories hold the licenses of bundled C code.
        let directory = package.manifest_path.parent().context("a manifest has no directory")?;
        for entry in ignore::WalkBuilder::new(directory).standard_filters(false).build() {
            let path = entry?.into_path();
            if is_notice(&path) && path.is_file() {
                let text = files::read(&path)?.trim().to_owned();
                users.entry(text).or_default().insert(&package.name);
            }
        }
    }
    for (text, names) in users {
        let names = Vec::from_iter(names).join(", ");
        notices += &format!("\n{}\nIn {names}:\n\n{text}\n", "=".repeat(80));
    }
    Ok(notices)
}

fn is_notice(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy().to_lowercase();
    ["license", "licence", "copying", "copyright", "notice"].iter().any(|s| name.starts_with(s))
        && !name.ends_with(".rs")
}
