//! All definitions that the repository offers as examples.

use std::path::{Path, PathBuf};

use quorate_definition::Format;
use quorate_xstate as xstate;

pub(crate) fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..")
}

/// The files under `dir` with this extension, and their contents.
pub(crate) fn files(dir: &Path, extension: &str) -> Vec<(String, String)> {
    let mut all = Vec::new();
    for path in std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()) {
        let is_generated = ["target", ".venv", "node_modules"].iter().any(|it| path.ends_with(it));
        if path.is_dir() && !is_generated {
            all.extend(files(&path, extension));
        } else if path.extension().is_some_and(|found| found == extension) {
            let name = path.file_name().unwrap().to_string_lossy().into_owned();
            all.push((name, std::fs::read_to_string(path).unwrap()));
        }
    }
    all.sort();
    all
}

/// The XState configs of the converter's tests, by file name.
pub(crate) fn configs() -> Vec<(String, String)> {
    let all = files(&root().join("crates/integrations/xstate/tests/charts"), "json");
    assert_eq!(all.len(), 12);
    all
}

/// In TOML: the examples, the templates of `quorate init`, the definitions in the documentation,
/// and the converted [`configs`].
pub(crate) fn definitions() -> Vec<(String, String)> {
    let dirs =
        ["examples", "crates/platform/cli/src/commands/machine/templates", "testing/e2e/data"];
    let mut all: Vec<_> = dirs.iter().flat_map(|dir| files(&root().join(dir), "toml")).collect();
    let is_manifest = |name: &str| ["Cargo.toml", "pyproject.toml", "ruff.toml"].contains(&name);
    all.retain(|(name, _)| !is_manifest(name) && !name.ends_with(".test.toml"));
    assert!(all.len() >= 4, "{all:?}");
    for (name, page) in files(&root().join("docs"), "md") {
        let blocks = page.split("```toml\n").skip(1).filter_map(|rest| rest.split("```").next());
        // Some blocks are fragments or settings, and one shows an error.
        let valid = |block: &&str| quorate_definition::parse(block, Format::Toml).errors.is_empty();
        all.extend(blocks.filter(valid).map(|block| (name.clone(), block.to_owned())));
    }
    for (name, config) in configs() {
        all.push((name, xstate::import(&config, "m", None, Format::Toml).text.unwrap()));
    }
    all
}
