//! Checks that the Markdown files refer only to code that exists: the source files, functions and
//! tests that they name in code spans, and the excerpts that they quote. Links are checked by
//! `cargo xtask docs`. In the other direction, the programs must not refer users to these files.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use pulldown_cmark::{Event, Options, Parser};

/// Returns one `file:line: message` for each broken reference below `root`.
pub(crate) fn check(root: &Path) -> Result<Vec<String>> {
    let mut files = Vec::new();
    for entry in ignore::WalkBuilder::new(root).require_git(false).build() {
        files.push(entry?.path().strip_prefix(root)?.to_owned());
    }
    files.sort();

    let mut problems = Vec::new();
    for file in files.iter().filter(|file| has_extension(file, "md")) {
        let text = read(&root.join(file))?;
        for (event, span) in Parser::new_ext(&text, Options::ENABLE_TABLES).into_offset_iter() {
            let problem = if let Event::Code(code) = event {
                check_code_span(root, &files, &code)?
            } else if let Event::Html(html) = event
                && let Some(path) = html.trim().strip_prefix("<!-- excerpt: ")
            {
                check_excerpt(root, path.trim_end_matches(" -->"), &text[span.end..])?
            } else {
                None
            };
            if let Some(problem) = problem {
                let line = text[..span.start].matches('\n').count() + 1;
                problems.push(format!("{}:{line}: {problem}", file.display()));
            }
        }
    }
    for file in files.iter().filter(|file| is_shipped_source(file)) {
        for line in lines_that_name_a_page(&read(&root.join(file))?) {
            let problem = "users may have only the binary; say what to do, or name a `--help`";
            problems.push(format!("{}:{line}: {problem}", file.display()));
        }
    }
    Ok(problems)
}

fn is_shipped_source(file: &Path) -> bool {
    let is_in = |directory: &str| file.iter().any(|part| part == directory);
    file.starts_with("crates") && is_in("src") && !is_in("tests") && has_extension(file, "rs")
}

/// Returns the numbers of the lines that name a page in `docs`, outside of comments and tests.
fn lines_that_name_a_page(source: &str) -> impl Iterator<Item = usize> {
    let lines = source.lines().take_while(|line| !["#[test]", "mod tests {"].contains(line));
    lines.zip(1..).filter_map(|(line, number)| {
        let (before, after) = line.split_once("docs/")?;
        (!before.contains("//") && after.contains(".md")).then_some(number)
    })
}

/// Checks that the first code block in `text` is part of the file `path`, so that it is compiled
/// and tested with that file. The block may be indented differently, be from a doc comment, and
/// leave out lines where it has `// …` or `# …`.
fn check_excerpt(root: &Path, path: &str, text: &str) -> Result<Option<String>> {
    let normalize = |code: &str| -> String {
        let lines = code.lines().map(|line| {
            line.trim().trim_start_matches("///").trim_start_matches("//!").trim_start()
        });
        lines.filter(|line| !line.is_empty()).flat_map(|line| ["\n", line, "\n"]).collect()
    };
    let Some((_, block)) = text.split("```").nth(1).and_then(|block| block.split_once('\n')) else {
        return Ok(Some("no code block follows".to_owned()));
    };
    let source = normalize(&read(&root.join(path))?);
    let mut rest = source.as_str();
    for part in block.replace("# …", "// …").split("// …").map(normalize) {
        let Some((_, after)) = rest.split_once(&part) else {
            return Ok(Some(format!("the block differs from {path}")));
        };
        rest = after;
    }
    Ok(None)
}

/// Checks a code span such as `crates/engine/raft/golden/`, `raft/log/mod.rs` or `node.rs::propose`.
fn check_code_span(root: &Path, files: &[PathBuf], code: &str) -> Result<Option<String>> {
    let (path, function) = code.split_once("::").unwrap_or((code, ""));
    if is_test_name(code) {
        let found = defines(root, files.iter().filter(|file| has_extension(file, "rs")), code)?
            || files.iter().any(|file| file.file_stem().is_some_and(|stem| stem == code));
        return Ok((!found).then(|| format!("there is no test named {code}")));
    }
    let is_path = path.ends_with(".rs")
        || ["crates/", "docs/", "testing/"].iter().any(|top| path.starts_with(top));
    if !is_path || path.contains([' ', '*', '{', '<', '#']) {
        return Ok(None);
    }
    // A path may be abbreviated: it can omit leading directories and `src`.
    let without_src = |file: &Path| file.iter().filter(|part| *part != "src").collect::<PathBuf>();
    let mut candidates = files
        .iter()
        .filter(|file| file.ends_with(path) || without_src(file).ends_with(path))
        .peekable();
    if candidates.peek().is_none() {
        return Ok(Some(format!("{path} does not exist")));
    }
    if function.is_empty() {
        return Ok(None);
    }
    let function = function.trim_end_matches("()").rsplit("::").next().unwrap_or(function);
    Ok((!defines(root, candidates, function)?)
        .then(|| format!("{path} has no function {function}")))
}

/// Tests and golden scripts are named with whole sentences, which tells them from settings and
/// metrics.
fn is_test_name(code: &str) -> bool {
    code.split('_').count() >= 6
        && !code.starts_with("quorate_")
        && code.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_')
}

fn defines<'a>(
    root: &Path,
    files: impl Iterator<Item = &'a PathBuf>,
    function: &str,
) -> Result<bool> {
    for file in files {
        let source = read(&root.join(file))?;
        if ['(', '<'].iter().any(|next| source.contains(&format!("fn {function}{next}"))) {
            return Ok(true);
        }
    }
    Ok(false)
}

pub(crate) fn has_extension(path: &Path, extension: &str) -> bool {
    path.extension().is_some_and(|found| found == extension)
}

pub(crate) fn read(path: &Path) -> Result<String> {
    fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))
}

#[cfg(test)]
mod tests {
    use std::fs;

    /// Checks a small repository whose README is `readme`.
    fn check(readme: &str) -> Vec<String> {
        let root = tempfile::tempdir().unwrap();
        for (path, text) in [
            ("README.md", readme),
            ("main.rs", "/// let a = 1;\nfn main() {\n    one();\n\n    two();\n}\n"),
            (
                "crates/engine/raft/src/log.rs",
                "fn append_all() {} fn an_empty_log_has_no_entries() {}",
            ),
        ] {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        super::check(root.path()).unwrap()
    }

    #[test]
    fn only_comments_and_tests_may_name_a_page() {
        let source = "// docs/a.md\nhint(\"see docs/a.md\");\nmod tests {\nread(\"docs/a.md\");";
        assert!(super::lines_that_name_a_page(source).eq([2]));
    }

    #[test]
    fn valid_references_pass() {
        let readme = "`crates/engine/raft/` `raft/log.rs` `log.rs::append_all` `crates/*/src` `an_empty_log_has_no_entries`";
        assert_eq!(check(readme), [""; 0]);
    }

    #[test]
    fn an_excerpt_must_match_its_file() {
        let quote = |code| check(&format!("<!-- excerpt: main.rs -->\n```rust\n{code}\n```\n"));
        for code in ["let a = 1;", "one();\ntwo();", "fn main() {\n    // …\n}"] {
            assert_eq!(quote(code), [""; 0], "{code}");
        }
        for code in ["a = 1;", "fn main() {\n}", "two();\n// …\none();"] {
            assert_eq!(quote(code), ["README.md:1: the block differs from main.rs"], "{code}");
        }
    }

    #[test]
    fn broken_references_are_reported_with_their_line() {
        let readme = "`wal/log.rs`\n`log.rs::append`\n`a_full_log_has_no_space`";
        assert_eq!(
            check(readme),
            [
                "README.md:1: wal/log.rs does not exist",
                "README.md:2: log.rs has no function append",
                "README.md:3: there is no test named a_full_log_has_no_space",
            ]
        );
    }
}
