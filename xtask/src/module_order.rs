//! Checks that each child of a layered module uses only the children above it in the table in that
//! module's documentation.
//!
//! The check reads paths as text, and a method call has no path. So a feature of `machine` may also
//! not add methods to a type of another feature.

use std::fs;
use std::path::Path;

use anyhow::Result;

/// The layered modules, each as the sources of its crate and its path below the crate root.
const LAYERED: [(&str, &[&str]); 4] = [
    ("crates/platform/definition/src", &[]),
    ("crates/platform/definition/src", &["check"]),
    (MACHINE, &[]),
    ("crates/platform/server/src", &[]),
];
const MACHINE: &str = "crates/platform/machine/src";

/// Returns a message for each violation.
pub(crate) fn check(root: &Path) -> Result<Vec<String>> {
    let mut problems = Vec::new();
    for (sources, parent) in LAYERED {
        problems.extend(check_children(root, sources, parent)?);
    }
    Ok(problems)
}

fn check_children(root: &Path, sources: &str, parent: &[&str]) -> Result<Vec<String>> {
    let crate_dir = root.join(sources);
    let dir = crate_dir.join(parent.join("/"));
    let table_path = dir.join(if parent.is_empty() { "lib.rs" } else { "mod.rs" });
    let table_name = table_path.strip_prefix(root)?.display();
    let table = fs::read_to_string(&table_path)?;
    let layers = layers(&table);
    let mut problems = Vec::new();
    let mut paths = vec![dir];
    while let Some(path) = paths.pop() {
        if path.is_dir() {
            for entry in fs::read_dir(&path)? {
                paths.push(entry?.path());
            }
            continue;
        }
        let file = path.strip_prefix(&crate_dir)?.to_string_lossy().replace('\\', "/");
        if path != table_path && !module_of(&file).contains(&"tests") {
            let source = fs::read_to_string(&path)?;
            for problem in violations(&layers, parent, &file, &source) {
                problems.push(format!("{sources}/{file}: {problem} in {table_name}"));
            }
            for name in foreign_impls(&file, &source).filter(|_| sources == MACHINE) {
                problems
                    .push(format!("{sources}/{file}: write functions, not methods of `{name}`"));
            }
        }
    }
    Ok(problems)
}

/// Reads the names in the first column of the table, row by row.
fn layers(source: &str) -> Vec<Vec<&str>> {
    let cells = source.lines().filter_map(|line| line.strip_prefix("//! | ")?.split('|').next());
    cells.map(|cell| cell.split('`').skip(1).step_by(2).collect()).collect()
}

/// Checks one `file` below the module `parent`. Both are relative to the crate root.
fn violations(layers: &[Vec<&str>], parent: &[&str], file: &str, source: &str) -> Vec<String> {
    let layer_of = |name: &str| layers.iter().position(|layer| layer.contains(&name));
    let module = module_of(file);
    let child = module[parent.len()];
    let Some(own) = layer_of(child) else {
        return vec![format!("add the module `{child}` to the table")];
    };
    // Tests and documentation may refer to anything.
    let production = source.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
    let code = production.lines().filter(|line| !line.trim_start().starts_with("//"));
    let words =
        code.flat_map(|line| line.split(|c: char| !c.is_alphanumeric() && !"_:".contains(c)));
    let used =
        words.filter_map(|word| resolve(&module, word)?.strip_prefix(parent)?.first().copied());
    // A name that is not in the table is a re-export of the parent, which would hide its module.
    used.filter(|name| *name != child && layer_of(name).is_none_or(|layer| layer >= own))
        .map(|name| match name {
            "" => "replace the `{...}` or `*` with one import for each module".to_owned(),
            _ => format!("`{child}` may not use `{name}`, which is not above it"),
        })
        .collect()
}

/// Splits the path of a file below the crate root into the names of its modules.
fn module_of(file: &str) -> Vec<&str> {
    file.trim_end_matches(".rs").trim_end_matches("/mod").split('/').collect()
}

/// Returns the types of other top-level modules for which `file` has an inherent `impl` block.
fn foreign_impls<'a>(file: &'a str, source: &'a str) -> impl Iterator<Item = &'a str> {
    let module = module_of(file);
    let headers = source.lines().filter(|line| line.starts_with("impl") && !line.contains(" for "));
    let types =
        headers.filter_map(|line| line.strip_suffix(" {")?.rsplit(' ').next()?.split('<').next());
    types.filter(move |name| {
        let path = imports_from(source, name).and_then(|path| resolve(&module, path));
        path.is_some_and(|path| path[0] != module[0])
    })
}

/// Returns the start of the path with which `source` imports `name`.
fn imports_from<'a>(source: &'a str, name: &str) -> Option<&'a str> {
    let mut imports = source.split("\nuse ").skip(1).filter_map(|rest| rest.split(';').next());
    let import =
        imports.find(|it| it.split(|c: char| !c.is_alphanumeric()).any(|it| it == name))?;
    import.split('{').next()
}

/// Resolves a `path` that is written in `module` to its segments below the crate root. Returns
/// `None` unless the path starts with `crate::` or `super::`.
fn resolve<'a>(module: &[&'a str], path: &'a str) -> Option<Vec<&'a str>> {
    if let Some(rest) = path.strip_prefix("crate::") {
        return Some(rest.split("::").collect());
    }
    let rest = path.strip_prefix("super::")?;
    let (_, parent) = module.split_last()?;
    resolve(parent, rest).or_else(|| Some(parent.iter().copied().chain(rest.split("::")).collect()))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::{check_children, foreign_impls, layers, violations};

    #[test]
    fn a_module_may_use_only_those_above_it() {
        let layers =
            layers("//! | `low` | a |\n//! | [`left`], `right` | uses `low` |\n//! | `top` | b |");
        let count = |file, source| violations(&layers, &[], file, source).len();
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

    #[test]
    fn a_relative_path_does_not_hide_a_module() {
        let layers = [vec!["low"], vec!["top"]];
        let count = |file, source| violations(&layers, &[], file, source).len();
        assert_eq!(count("low/a.rs", "use super::top::A;"), 0);
        assert_eq!(count("low/a.rs", "use super::super::top::A;"), 1);
        assert_eq!(count("low/mod.rs", "use super::top::A;"), 1);
        assert_eq!(count("top.rs", "pub(super) use super::low::A;"), 0);
    }

    #[test]
    fn a_module_may_not_add_methods_to_a_type_of_another() {
        let count = |source| foreign_impls("top/a.rs", source).count();
        assert_eq!(count("\nuse crate::low::{A, B};\nimpl<'a> B<'a> {"), 1);
        assert_eq!(count("\nuse crate::low::B;\nimpl Clone for B {"), 0);
        assert_eq!(count("\nuse super::record::B;\nimpl B {"), 0);
    }

    #[test]
    fn a_nested_table_orders_only_the_children_of_its_module() {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path().join("src/outer");
        fs::create_dir_all(&dir).unwrap();
        fs::write(dir.join("mod.rs"), "//! | `low` | a |\n//! | `top` | b |").unwrap();
        fs::write(dir.join("low.rs"), "use crate::outer::top::A;\nuse crate::top::B;").unwrap();
        fs::write(dir.join("top.rs"), "use crate::outer::low::C;").unwrap();
        let problems = check_children(root.path(), "src", &["outer"]).unwrap();
        assert_eq!(problems.len(), 1, "{problems:?}");
        assert!(problems[0].starts_with("src/outer/low.rs: `low` may not use `top`"));
    }
}
