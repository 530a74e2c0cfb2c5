//! `cargo xtask package`: packages the crates that are meant for crates.io, and checks them.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};
use cargo_metadata::{DependencyKind, MetadataCommand, Package};
use xtask_demo::build_console;

use crate::run;

/// Runs `cargo package`, which compiles each crate from its package unless `quick` is set.
pub(crate) fn check(root: &Path, quick: bool) -> Result<()> {
    build_console(root)?;
    let metadata = MetadataCommand::new().current_dir(root).no_deps().exec()?;
    let published: Vec<_> =
        metadata.packages.iter().filter(|package| package.publish.is_none()).collect();
    // Cargo 1.95 takes a crate's siblings from a registry in the target directory, and caches their
    // sources and builds by version. In the same directory, it can verify against an earlier run's.
    fs::create_dir_all(&metadata.target_directory)?;
    let target = tempfile::tempdir_in(&metadata.target_directory)?;
    let mut cargo = Command::new(env!("CARGO"));
    cargo.current_dir(root).args(["package", "--locked", "--allow-dirty"]);
    cargo.arg("--target-dir").arg(target.path());
    cargo.args(published.iter().map(|package| format!("--package={}", package.name)));
    if quick {
        cargo.args(["--no-verify", "--quiet"]);
    }
    run(&mut cargo)?;

    let unpacked = tempfile::tempdir()?;
    let mut problems = Vec::new();
    for package in &published {
        let name = format!("{}-{}", package.name, package.version);
        let file = target.path().join(format!("package/{name}.crate"));
        run(Command::new("tar").current_dir(&unpacked).arg("-xzf").arg(file))?;
        let found = [manifest_problems(package), missing_files(&unpacked.path().join(&name))?];
        problems.extend(found.concat().iter().map(|problem| format!("{name}: {problem}")));
        let page = unpacked.path().join(&name).join("console/dist/index.html");
        if *package.name == "quorate-server" && !page.is_file() {
            problems.push(format!("{name}: the web console is not in the package"));
        }
    }
    ensure!(problems.is_empty(), "{}", problems.join("\n"));
    println!("packaged {} crates", published.len());
    Ok(())
}

fn manifest_problems(package: &Package) -> Vec<String> {
    let mut problems = Vec::new();
    for (key, is_valid) in [
        ("description", package.description.is_some()),
        // The limits are those of crates.io.
        ("keywords", (1..=5).contains(&package.keywords.len())),
        ("categories", (1..=5).contains(&package.categories.len())),
        ("metadata.docs.rs", package.metadata.pointer("/docs/rs").is_some()),
    ] {
        if !is_valid {
            problems.push(format!("package.{key} is missing or invalid"));
        }
    }
    let exact = format!("={}", package.version);
    for dependency in &package.dependencies {
        let is_ours = dependency.path.is_some() && dependency.kind != DependencyKind::Development;
        if is_ours && dependency.req.to_string() != exact {
            problems.push(format!("{} must have the version \"{exact}\"", dependency.name));
        }
        // All others build responses. In the workspace, they would get the feature from each other.
        let needs_feature = dependency.name == "quorate-api" && *package.name != "quorate-client";
        if is_ours && needs_feature && !dependency.features.iter().any(|it| it == "exhaustive") {
            problems.push("quorate-api must have the feature `exhaustive`".to_owned());
        }
    }
    problems
}

/// Names the files that an unpacked crate needs, but lacks. Embedding a file from elsewhere in the
/// repository is the usual way for a crate to compile in the workspace but not from its package.
fn missing_files(package: &Path) -> Result<Vec<String>> {
    let mut problems: Vec<_> = ["README.md", "LICENSE"]
        .iter()
        .filter(|name| !package.join(name).is_file())
        .map(|name| format!("{name} is not in the package"))
        .collect();
    for entry in ignore::WalkBuilder::new(package.join("src")).standard_filters(false).build() {
        let path = entry?.into_path();
        let source = path.strip_prefix(package)?;
        let is_test = source.with_extension("").iter().any(|part| part == "tests");
        if is_test || source.extension().is_none_or(|extension| extension != "rs") {
            continue;
        }
        for embedded in embedded_files(&fs::read_to_string(&path)?) {
            if !path.with_file_name(embedded).is_file() {
                let source = source.display();
                problems.push(format!("{source} embeds {embedded}, which is not in the package"));
            }
        }
    }
    Ok(problems)
}

/// Returns the literal arguments of `include_str!` and `include_bytes!` before the module `tests`.
fn embedded_files(source: &str) -> Vec<&str> {
    let code = source.split_once("\nmod tests {").map_or(source, |(code, _)| code);
    ["include_str!(", "include_bytes!("]
        .into_iter()
        .flat_map(|call| code.split(call).skip(1))
        .filter_map(|arguments| arguments.trim_start().strip_prefix('"')?.split('"').next())
        .collect()
}

#[cfg(test)]
mod tests {
    use std::fs;

    #[test]
    fn a_package_must_contain_what_it_embeds_outside_of_tests() {
        let root = tempfile::tempdir().unwrap();
        let package = root.path().join("package");
        fs::create_dir_all(package.join("src")).unwrap();
        fs::write(package.join("README.md"), "").unwrap();
        let source = "include_str!(\"../README.md\"); include_bytes!(\n\"../../docs/a.md\");\n\
                      #[cfg(test)]\nmod tests { include_str!(\"../../docs/b.md\"); }";
        fs::write(package.join("src/lib.rs"), source).unwrap();
        assert_eq!(
            super::missing_files(&package).unwrap(),
            [
                "LICENSE is not in the package",
                "src/lib.rs embeds ../../docs/a.md, which is not in the package"
            ]
        );
    }
}
