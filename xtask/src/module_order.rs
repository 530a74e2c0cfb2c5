//! Checks that each module of `quorate-machine` uses only those above it in the table in its `lib.rs`.

use std::fs;
use std::path::Path;

use anyhow::Result;

const SOURCES: &str = "crates/machine/src";

/// Returns a message for each violation.
pub(crate) fn check(root: &Path) -> Result<Vec<String>> {
    let sources = root.join(SOURCES);
    let lib = fs::read_to_string(sources.join("lib.rs"))?;
    let layers = layers(&lib);
    let mut problems = Vec::new();
    let mut paths = vec![sources.clone()];
    while let Some(path) = paths.pop() {
        if path.is_dir() {
            for entry in fs::read_dir(&path)? {
                paths.push(entry?.path());
            }
            continue;
        }
        let file = path.strip_prefix(&sources)?.to_string_lossy().replace('\\', "/");
        if file != "lib.rs" && !file.ends_with("/tests.rs") {
            let found = violations(&layers, &file, &fs::read_to_string(&path)?);
            problems.extend(found.iter().map(|problem| format!("{SOURCES}/{file}: {problem}")));
        }
    }
    Ok(problems)
}

/// Reads the names in the first column of the table, row by row.
fn layers(lib: &str) -> Vec<Vec<&str>> {
    let cells = lib.lines().filter_map(|line| line.strip_prefix("//! | ")?.split('|').next());
    cells.map(|cell| cell.split('`').skip(1).step_by(2).collect()).collect()
}

fn violations(layers: &[Vec<&str>], file: &str, source: &str) -> Vec<String> {
    let layer_of = |name: &str| layers.iter().position(|layer| layer.contains(&name));
    let module = file.split(['/', '.']).next().unwrap_or_default();
    let Some(own) = layer_of(module) else {
        return vec![format!("add the module `{module}` to the table in lib.rs")];
    };
    // Tests and documentation may refer to anything.
    let production = source.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
    let code = production.lines().filter(|line| !line.trim_start().starts_with("//"));
    let paths = code.flat_map(|line| line.split("crate::").skip(1));
    let used =
        paths.filter_map(|path| path.split(|c: char| !c.is_alphanumeric() && c != '_').next());
    // A name that is not in the table is a re-export of lib.rs, which would hide its module.
    used.filter(|name| *name != module && layer_of(name).is_none_or(|layer| layer >= own))
        .map(|name| {
            format!("`{module}` may use only modules above it in lib.rs, not `crate::{name}`")
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::{layers, violations};

    #[test]
    fn a_module_may_use_only_those_above_it() {
        let layers =
            layers("//! | `low` | a |\n//! | [`left`], `right` | uses `low` |\n//! | `top` | b |");
        let count = |file, source| violations(&layers, file, source).len();
        assert_eq!(
            count("left/a.rs", "use crate::low::A;\nuse crate::left::B;\n/// crate::top"),
            0
        );
        for source in
            ["use crate::top::A;", "use crate::right::A;", "crate::A", "use crate::{top};"]
        {
            assert_eq!(count("left/a.rs", source), 1, "{source}");
        }
        assert_eq!(count("new.rs", ""), 1);
    }
}
