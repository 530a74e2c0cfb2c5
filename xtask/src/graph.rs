//! The size of the workspace: crates with their dependencies and files, to see the effect of a change.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::Result;

use crate::tidy::Tree;

/// Prints each crate with its dependencies and the size of its files, in lines of code without comments and tests. Always returns true.
///
/// # Errors
/// The tree cannot be read.
pub fn print(root: &Path) -> Result<bool> {
    let tree = Tree::read(root)?;
    let mut crates: BTreeMap<&str, Vec<(&str, usize)>> = BTreeMap::new();
    for (file, rust) in tree.rust().filter(|(file, _)| !file.is_test()) {
        let name = file.path.rsplit_once("/src/").map_or(file.path.as_str(), |(_, name)| name);
        crates.entry(file.crate_name()).or_default().push((name, rust.code_lines(false)));
    }
    for (package, files) in &mut crates {
        files.sort_by_key(|(name, lines)| (std::cmp::Reverse(*lines), *name));
        let total: usize = files.iter().map(|(_, lines)| lines).sum();
        let known = edges(&tree, package).join(", ");
        println!("{package} {total} -> {}", if known.is_empty() { "-" } else { &known });
        let files: Vec<String> = files.iter().map(|(name, lines)| format!("{name} {lines}")).collect();
        println!("    {}", files.join(", "));
    }
    Ok(true)
}

/// The workspace crates that `package` depends on, according to its manifest.
fn edges(tree: &Tree, package: &str) -> Vec<String> {
    let manifest = [format!("crates/{package}/Cargo.toml"), format!("{package}/Cargo.toml")];
    let manifest = manifest.iter().find_map(|path| tree.get(path));
    let code = manifest.and_then(|manifest| manifest.text.split("[dependencies]").nth(1)).unwrap_or("");
    let code = code.split("\n[").next().unwrap_or("");
    let names = code.lines().filter_map(|line| line.split(['.', ' ', '=']).next());
    names.filter(|name| *name == "quorate" || name.starts_with("quorate-")).map(str::to_owned).collect()
}
