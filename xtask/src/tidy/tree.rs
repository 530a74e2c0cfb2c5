//! The files that tidy checks: all files that git tracks or would add. Without git: all files except build output.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};

use crate::tidy::rust_text::RustText;

/// A file of the workspace that is valid UTF-8.
#[derive(Debug)]
pub struct TextFile {
    /// The path of the file, relative to the root of the workspace, with `/` as the separator.
    pub path: String,
    /// The content of the file.
    pub text: String,
    /// For a `.rs` file: its content, with the code separated from comments and strings.
    pub rust: Option<RustText>,
}

/// The files of a workspace.
#[derive(Debug)]
pub struct Tree {
    /// The text files, sorted by path.
    pub files: Vec<TextFile>,
    /// Path and size in bytes of every file, text or not.
    pub sizes: Vec<(String, u64)>,
}

impl Tree {
    /// Reads the tree below `root`.
    ///
    /// # Errors
    /// If a file cannot be read.
    pub fn read(root: &Path) -> Result<Tree> {
        let mut paths = match git_files(root) {
            Some(paths) => paths,
            None => walk(root, "")?,
        };
        paths.sort();
        let mut tree = Tree { files: Vec::new(), sizes: Vec::new() };
        for path in paths {
            let bytes = match fs::read(root.join(&path)) {
                Ok(bytes) => bytes,
                // Git still lists a deleted file until the deletion is staged.
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => continue,
                Err(error) => return Err(error).with_context(|| format!("reading {path}")),
            };
            tree.sizes.push((path.clone(), bytes.len() as u64));
            if let Ok(text) = String::from_utf8(bytes) {
                let rust = path.ends_with(".rs").then(|| RustText::new(&text));
                tree.files.push(TextFile { path, text, rust });
            }
        }
        Ok(tree)
    }

    /// Looks up a text file by its `path`, relative to the workspace root. Returns `None` if there is no such text file.
    pub fn get(&self, path: &str) -> Option<&TextFile> {
        self.files.iter().find(|file| file.path == path)
    }

    /// Iterates over all Rust source files in this directory tree, each with its `RustText`.
    pub fn rust(&self) -> impl Iterator<Item = (&TextFile, &RustText)> {
        self.files.iter().filter_map(|file| file.rust.as_ref().map(|rust| (file, rust)))
    }
}

impl TextFile {
    /// The short name of the crate: `core` for `crates/raft/src/raft.rs`, `xtask`, `e2e`, `examples`, or `""`.
    pub fn crate_name(&self) -> &str {
        let mut parts = self.path.split('/');
        match parts.next() {
            Some("crates") => parts.next().unwrap_or(""),
            Some(top @ ("xtask" | "e2e" | "examples")) => top,
            _ => "",
        }
    }

    /// Whether all of the file is test code.
    pub fn is_test(&self) -> bool {
        self.path.split('/').any(|part| part == "tests" || part == "benches")
            || self.path.ends_with("tests.rs")
    }
}

/// The files that git tracks or would add, if the root is a repository and git is installed.
fn git_files(root: &Path) -> Option<Vec<String>> {
    if !root.join(".git").exists() {
        return None;
    }
    let arguments = ["ls-files", "--cached", "--others", "--exclude-standard", "-z"];
    let output = Command::new("git").arg("-C").arg(root).args(arguments).output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.split_terminator('\0').map(str::to_owned).collect())
}

/// All files below a directory, except those of cargo and git.
fn walk(root: &Path, below: &str) -> Result<Vec<String>> {
    let directory = root.join(below);
    let mut paths = Vec::new();
    for entry in fs::read_dir(&directory).with_context(|| format!("listing {}", directory.display()))? {
        let entry = entry?;
        let Ok(name) = entry.file_name().into_string() else {
            continue;
        };
        if name == "target" || name == ".git" {
            continue;
        }
        let path = if below.is_empty() { name } else { format!("{below}/{name}") };
        if entry.file_type()?.is_dir() {
            paths.extend(walk(root, &path)?);
        } else {
            paths.push(path);
        }
    }
    Ok(paths)
}
