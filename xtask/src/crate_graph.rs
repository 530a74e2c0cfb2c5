//! Checks that the dependencies between the crates follow the layers in ARCHITECTURE.md.

use std::path::Path;

use anyhow::Result;
use cargo_metadata::{DependencyKind, MetadataCommand};

/// The workspace crates that each crate may depend on, without the `quorate-` prefix.
/// Dev-dependencies are unrestricted. Keep this in step with ARCHITECTURE.md.
const ALLOWED: &[(&str, &[&str])] = &[
    ("raft", &[]),
    ("wal", &["raft"]),
    ("tls", &[]),
    ("transport", &["raft", "tls"]),
    ("replica", &["raft"]),
    ("store", &["raft", "wal"]),
    ("persist", &["raft", "wal", "replica"]),
    ("quorate", &["raft", "wal", "replica", "persist", "tls", "transport"]),
    ("api", &[]),
    ("definition", &["api"]),
    ("machine", &["api", "definition", "raft", "replica", "store"]),
    ("client", &["api", "tls"]),
    ("server", &["api", "client", "machine", "quorate", "store", "tls"]),
    (
        "cli",
        &[
            "api",
            "client",
            "machine",
            "quorate",
            "server",
            "tls",
            "wal",
            "cloud-storage",
            "oidc",
            "otlp",
            "xstate",
        ],
    ),
    ("cloud-storage", &["tls"]),
    ("oidc", &["api", "machine", "server"]),
    ("otlp", &["api", "quorate", "server"]),
    ("xstate", &["definition"]),
    ("postgres", &["api", "client", "tls", "transport"]),
    ("sim", &["raft", "wal", "replica", "persist", "store"]),
    ("swarm", &["api", "definition", "machine", "raft", "replica", "sim"]),
    ("verify", &["raft", "sim", "store", "swarm", "wal"]),
    ("bench", &["api", "client", "e2e", "quorate", "tls"]),
    ("e2e", &["api", "client"]),
    (
        "fuzz",
        &["api", "definition", "machine", "raft", "replica", "sim", "transport", "wal", "xstate"],
    ),
    ("examples", &["client", "quorate", "sim", "store"]),
    ("xtask", &["xtask-demo"]),
    ("xtask-demo", &[]),
    ("xtask-reference", &["api", "cli", "server"]),
];

/// Returns one message for each dependency that [`ALLOWED`] does not list.
pub(crate) fn check(root: &Path) -> Result<Vec<String>> {
    let packages = MetadataCommand::new().current_dir(root).no_deps().exec()?.packages;
    let examples = root.join("examples");
    let mut problems = Vec::new();
    for package in &packages {
        let name =
            if package.manifest_path.starts_with(&examples) { "examples" } else { &package.name };
        let dependencies = package
            .dependencies
            .iter()
            .filter(|dependency| {
                dependency.path.is_some() && dependency.kind != DependencyKind::Development
            })
            .map(|dependency| dependency.name.as_str());
        let violations = violations(name, dependencies);
        problems.extend(
            violations.iter().map(|problem| format!("{}: {problem}", package.manifest_path)),
        );
    }
    Ok(problems)
}

fn violations<'a>(package: &str, dependencies: impl IntoIterator<Item = &'a str>) -> Vec<String> {
    let Some((_, allowed)) = ALLOWED.iter().find(|(name, _)| *name == short_name(package)) else {
        return vec![format!("add {package} to the table in {}", file!())];
    };
    dependencies
        .into_iter()
        .filter(|dependency| !allowed.contains(&short_name(dependency)))
        .map(|dependency| format!("{package} must not depend on {dependency}; see ARCHITECTURE.md"))
        .collect()
}

fn short_name(package: &str) -> &str {
    package.strip_prefix("quorate-").unwrap_or(package)
}

#[cfg(test)]
mod tests {
    use super::violations;

    #[test]
    fn a_crate_may_depend_only_on_lower_layers() {
        assert!(violations("quorate-wal", ["quorate-raft"]).is_empty());
        assert_eq!(
            violations("quorate-raft", ["quorate-wal"]),
            ["quorate-raft must not depend on quorate-wal; see ARCHITECTURE.md"]
        );
    }

    #[test]
    fn a_new_crate_must_be_given_a_layer() {
        assert_eq!(violations("quorate-new", []).len(), 1);
    }
}
