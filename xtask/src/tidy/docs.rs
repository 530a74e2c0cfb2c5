//! Checks that documents match the code: the files and functions that they name exist, format documents have the hash of the
//! code that they describe, decision records have a number and a status.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result};
use sha2::{Digest, Sha256};

use crate::tidy::{Finding, TextFile, Tree};

/// The documents in which tidy checks that each mentioned source file and function exists.
const MAPS: &[&str] =
    &["ARCHITECTURE.md", "AGENTS.md", "docs/life-of-a-proposal.md", "SECURITY.md", "docs/security-audit.md"];
/// The document that lists the functions that a proposal passes through.
const WAY: &str = "docs/life-of-a-proposal.md";
/// The documents that describe a byte format.
const FORMATS: &[&str] = &["docs/log-format.md", "docs/wire-format.md"];

const TIE: &str = "<!-- describes: ";

pub(crate) fn check(tree: &Tree, findings: &mut Vec<Finding>) {
    for file in tree.files.iter().filter(|file| MAPS.contains(&file.path.as_str())) {
        check_names(tree, file, findings);
        if file.path == WAY {
            check_way(tree, file, findings);
        }
    }
    for file in tree.files.iter().filter(|file| file.path.ends_with(".md")) {
        check_ties(tree, file, findings);
    }
    check_records(tree, findings);
}

/// Checks that each `path.rs` and `path.rs::function` in backticks exists.
fn check_names(tree: &Tree, file: &TextFile, findings: &mut Vec<Finding>) {
    for (number, line) in file.text.lines().enumerate() {
        // After a split at backticks, every second chunk is inline code.
        for name in line.split('`').skip(1).step_by(2) {
            let (path, function) = name.split_once("::").unwrap_or((name, ""));
            if !path.ends_with(".rs") || path.contains([' ', '*', '{']) {
                continue;
            }
            let mut candidates = tree.rust().filter(|(source, _)| names_file(path, &source.path)).peekable();
            let function = function.trim_end_matches("()");
            let message = if candidates.peek().is_none() {
                format!("`{path}` does not exist: correct the name")
            } else if !function.is_empty() && !candidates.any(|(_, rust)| rust.has_function(function)) {
                format!("`{path}` has no function `{function}`: correct the name")
            } else {
                continue;
            };
            findings.push(Finding::new(&file.path, number + 1, "map", message));
        }
    }
}

/// Checks a document that lists a call chain, in lines of the form "- `caller.rs::f` calls `callee.rs::g`, ...". The function `f`
/// must call `g` directly, so the document cannot omit a step.
fn check_way(tree: &Tree, file: &TextFile, findings: &mut Vec<Finding>) {
    for (number, line) in file.text.lines().enumerate().filter(|(_, line)| line.starts_with("- `")) {
        let mut names = line.split('`').skip(1).step_by(2);
        let Some((caller, function)) = names.next().and_then(|name| Some((name, name.split_once("::")?)))
        else {
            continue;
        };
        for callee in names {
            let short = callee.rsplit("::").next().unwrap_or(callee);
            let mut candidates = tree.rust().filter(|(source, _)| names_file(function.0, &source.path));
            if !candidates.any(|(_, rust)| rust.calls(function.1, short)) {
                let message =
                    format!("`{caller}` does not call `{short}`: follow the code and correct the list");
                findings.push(Finding::new(&file.path, number + 1, "map", message));
            }
        }
    }
}

/// Whether the file name `name` in a document refers to `path`. It must match the end of `path`, but may omit the directories `crates` and `src`.
fn names_file(name: &str, path: &str) -> bool {
    let short: Vec<&str> = path.split('/').filter(|part| *part != "crates" && *part != "src").collect();
    [path, &short.join("/")].iter().any(|path| *path == name || path.ends_with(&format!("/{name}")))
}

fn check_ties(tree: &Tree, file: &TextFile, findings: &mut Vec<Finding>) {
    let mut tied = false;
    for (number, line) in file.text.lines().enumerate() {
        let Some(tie) = line.strip_prefix(TIE) else {
            continue;
        };
        tied = true;
        let path = tie.split(' ').next().unwrap_or("");
        let message = match tie_line(tree, path) {
            None => format!("{path} does not exist: name the file that holds the format now"),
            Some(now) if now != line => format!(
                "{path} has changed since this document was last compared with it: read both, correct the document, then run \
                 `cargo xtask hash --update`"
            ),
            Some(_) => continue,
        };
        findings.push(Finding::new(&file.path, number + 1, "format", message));
    }
    if !tied && FORMATS.contains(&file.path.as_str()) {
        let message = format!(
            "say which file it describes: a line `{TIE}crates/ROOM/src/FILE.rs sha256:0 -->`, then run \
                               `cargo xtask hash --update`"
        );
        findings.push(Finding::new(&file.path, 0, "format", message));
    }
}

/// Builds the `<!-- describes: ... -->` line that a document must contain to show that it is up to date with the source file `path`. The line holds a
/// hash of that file, without comments, formatting and tests.
fn tie_line(tree: &Tree, path: &str) -> Option<String> {
    let essence = tree.get(path)?.rust.as_ref()?.essence();
    let digest = Sha256::digest(essence.as_bytes());
    let hex: String = digest.iter().take(16).map(|byte| format!("{byte:02x}")).collect();
    Some(format!("{TIE}{path} sha256:{hex} -->"))
}

/// Prints the current hash of each source file that a document describes. Documents store these hashes, so that outdated documents can be detected.
/// If `update` is true, also updates the stored hashes. Never returns `Ok(false)`.
///
/// # Errors
/// If a file cannot be read or written.
pub fn print_hashes(root: &Path, update: bool) -> Result<bool> {
    let tree = Tree::read(root)?;
    for file in tree.files.iter().filter(|file| file.path.ends_with(".md")) {
        let mut text = String::with_capacity(file.text.len());
        for line in file.text.lines() {
            let path = line.strip_prefix(TIE).and_then(|tie| tie.split(' ').next());
            let now = path.and_then(|path| tie_line(&tree, path));
            if let Some(now) = &now {
                println!("{}: {now}{}", file.path, if now == line { "" } else { "  (changed)" });
            }
            text.push_str(now.as_deref().unwrap_or(line));
            text.push('\n');
        }
        if update && text != file.text {
            fs::write(root.join(&file.path), text).with_context(|| format!("writing {}", file.path))?;
        }
    }
    Ok(true)
}

/// Checks that decision records have unique numbers and a status.
fn check_records(tree: &Tree, findings: &mut Vec<Finding>) {
    let mut numbers: Vec<&str> = Vec::new();
    for file in &tree.files {
        let Some(name) = file.path.strip_prefix("docs/adr/") else {
            continue;
        };
        let number = name.split('-').next().unwrap_or("");
        if number.len() != 4 || !number.bytes().all(|byte| byte.is_ascii_digit()) || !name.ends_with(".md") {
            findings.push(Finding::new(&file.path, 0, "record", "name it NNNN-title.md"));
            continue;
        }
        if numbers.contains(&number) {
            findings.push(Finding::new(
                &file.path,
                0,
                "record",
                format!("number {number} is taken: take the next free one"),
            ));
        }
        numbers.push(number);
        let status = file
            .text
            .lines()
            .find_map(|line| line.trim_start_matches(['*', '-', ' ']).strip_prefix("Status"));
        let status = status.map(|status| status.trim_start_matches([':', '*', ' ']));
        let known = status.is_some_and(|status| {
            status.starts_with("Proposed")
                || status.starts_with("Accepted")
                || status.starts_with("Superseded by ")
        });
        if !known {
            let message = "needs a line `Status: Proposed`, `Accepted` or `Superseded by NNNN`";
            findings.push(Finding::new(&file.path, 0, "record", message));
        }
    }
}
