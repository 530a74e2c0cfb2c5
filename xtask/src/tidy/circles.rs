//! Checks that no import cycle within a crate has more than three files. Larger cycles make the code hard to read.

use std::collections::{BTreeMap, BTreeSet};

use crate::tidy::{Finding, RustText, Tree};

pub(crate) fn check(tree: &Tree, findings: &mut Vec<Finding>) {
    let mut imports = BTreeMap::new();
    for (file, rust) in tree.rust().filter(|(file, _)| file.path.starts_with("crates/")) {
        let Some((folder, _)) = file.path.split_once("/src/") else { continue };
        let files = imported(rust).into_iter().filter_map(|item| file_of(tree, folder, &item));
        imports.insert(file.path.as_str(), files.collect::<Vec<_>>());
    }
    let reached: BTreeMap<_, _> = imports.keys().map(|path| (*path, reached(&imports, path))).collect();
    for (path, below) in &reached {
        let circle: Vec<&str> = below.iter().copied().filter(|other| reached[other].contains(path)).collect();
        if circle.len() > CIRCLE_LEN_MAX && circle[0] == *path {
            let files = circle.join(", ");
            let message = format!(
                "these files import each other; move their shared data to a file below them: {files}"
            );
            findings.push(Finding::new(path, 0, "circle", message));
        }
    }
}

/// Lists a file's `use crate::` imports, with `/` in place of `::`. Indented imports, such as those of test modules, are ignored.
fn imported(rust: &RustText) -> Vec<String> {
    let mut items = Vec::new();
    for rest in rust.code.split("\nuse crate::").skip(1) {
        let import = rest.split(';').next().unwrap_or_default().replace("::", "/");
        let (module, names) = import.split_once('{').unwrap_or((&import, ""));
        items.extend(names.trim_end_matches('}').split(',').map(|name| format!("{module}{}", name.trim())));
    }
    items
}

/// Finds the source file for the import path `item` (separated by `/`). `folder` is the root folder of the crate.
fn file_of<'a>(tree: &'a Tree, folder: &str, item: &str) -> Option<&'a str> {
    let file = [".rs", "/mod.rs"].iter().find_map(|end| tree.get(&format!("{folder}/src/{item}{end}")));
    file.map(|file| file.path.as_str()).or_else(|| file_of(tree, folder, item.rsplit_once('/')?.0))
}

/// All files that a file imports, directly or through other files.
fn reached<'a>(imports: &BTreeMap<&str, Vec<&'a str>>, from: &'a str) -> BTreeSet<&'a str> {
    let (mut found, mut next) = (BTreeSet::new(), vec![from]);
    while let Some(path) = next.pop() {
        next.extend(imports[path].iter().copied().filter(|other| found.insert(*other)));
    }
    found
}

/// The maximum number of files in an import cycle.
const CIRCLE_LEN_MAX: usize = 3;
