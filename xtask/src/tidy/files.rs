//! Rules for whole files: size, first line, forbidden text, golden files.

use crate::tidy::{Finding, Tree};

/// The maximum size of a file in the repository, in bytes.
const MAX_FILE_BYTES: u64 = 256 * 1024;

/// Forbidden path fragments that are valid only on one developer's machine, each with its message.
const FOREIGN: &[(&str, &str)] = &[
    (concat!("/", "home/"), "a path of one machine: use a relative path or a placeholder"),
    (concat!("/", "root/"), "a path of one machine: use a relative path or a placeholder"),
    (concat!("/", "Users/"), "a path of one machine: use a relative path or a placeholder"),
    (concat!("/", "work/"), "a path of one machine: use a relative path or a placeholder"),
    (concat!("../", "shared"), "a directory outside of this repository: write the reason in own words"),
];

pub(crate) fn check(tree: &Tree, findings: &mut Vec<Finding>) {
    for (path, size) in &tree.sizes {
        if *size > MAX_FILE_BYTES {
            let message = format!("{size} bytes, the limit is {MAX_FILE_BYTES}: generate it, or split it");
            findings.push(Finding::new(path, 0, "file-size", message));
        }
    }
    check_shape(tree, findings);
    check_foreign(tree, findings);
    check_registries(tree, findings);
    check_golden(tree, findings);
}

/// Checks the first line of Rust files.
fn check_shape(tree: &Tree, findings: &mut Vec<Finding>) {
    for (file, _) in tree.rust() {
        if !file.text.starts_with("//!") {
            let message = "the first line must be //! and describe the content and purpose of this file";
            findings.push(Finding::new(&file.path, 1, "first-line", message));
        }
    }
}

fn check_foreign(tree: &Tree, findings: &mut Vec<Finding>) {
    for file in &tree.files {
        for (number, line) in file.text.lines().enumerate() {
            for (pattern, what) in FOREIGN {
                if line.contains(pattern) {
                    let message = format!("\"{pattern}\" is {what}");
                    findings.push(Finding::new(&file.path, number + 1, "foreign", message));
                }
            }
        }
    }
}

/// Checks that all packages come from crates.io, and that the repository has no machine-specific registry or proxy settings.
fn check_registries(tree: &Tree, findings: &mut Vec<Finding>) {
    const CRATES_IO: &str = "source = \"registry+https://github.com/rust-lang/crates.io-index\"";
    for file in &tree.files {
        for (number, line) in file.text.lines().enumerate() {
            let lock =
                file.path.ends_with("Cargo.lock") && line.starts_with("source = ") && line != CRATES_IO;
            let config = file.path.contains(".cargo/config")
                && ["[source", "[registr", "[http", "[net", "[env"]
                    .iter()
                    .any(|table| line.starts_with(table));
            if lock {
                let message = "a package from elsewhere than crates.io: depend on a published version";
                findings.push(Finding::new(&file.path, number + 1, "registry", message));
            }
            if config {
                let message = "this file may contain only the alias: put registry settings into the configuration of the machine";
                findings.push(Finding::new(&file.path, number + 1, "registry", message));
            }
        }
    }
}

/// Checks that files in a directory `golden` or `corpus` end with a line end, and that a test of the same crate reads the directory or names the file.
fn check_golden(tree: &Tree, findings: &mut Vec<Finding>) {
    for file in &tree.files {
        let mut parts: Vec<&str> = file.path.split('/').collect();
        let name = parts.pop().unwrap_or("");
        let Some(directory) = parts.iter().find(|part| **part == "golden" || **part == "corpus") else {
            continue;
        };
        if file.path.ends_with(".rs") {
            continue;
        }
        if !file.text.ends_with('\n') {
            findings.push(Finding::new(
                &file.path,
                0,
                "golden-end",
                "must end with a line end: run the update again",
            ));
        }
        let referenced = tree.rust().any(|(source, rust)| {
            let named = rust.with_strings.contains(name);
            let walked = rust.with_strings.contains(&format!("\"{directory}\""))
                || rust.with_strings.contains(&format!("/{directory}\""))
                || rust.with_strings.contains(&format!("\"{directory}/"))
                || rust.with_strings.contains(&format!("/{directory}/"));
            named || (walked && (source.crate_name() == file.crate_name() || source.crate_name() == "sim"))
        });
        if !referenced {
            let message = "no test names this file or reads its directory: add the test or remove the file";
            findings.push(Finding::new(&file.path, 0, "golden-unused", message));
        }
    }
}
