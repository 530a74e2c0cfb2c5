//! Checks that the Markdown files refer only to things that exist: link targets, headings, and the
//! source files, functions and tests that they name in code spans.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use pulldown_cmark::{Event, Options, Parser, Tag, TagEnd};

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
        // A decision record describes the code as it was, so only its links must stay valid.
        let describes_current_code = !file.starts_with("docs/adr");
        for (event, span) in Parser::new_ext(&text, Options::ENABLE_TABLES).into_offset_iter() {
            let problem =
                if let Event::Start(Tag::Link { dest_url, .. } | Tag::Image { dest_url, .. }) =
                    event
                {
                    check_link(&root.join(file), &dest_url)?
                } else if let (Event::Code(code), true) = (event, describes_current_code) {
                    check_code_span(root, &files, &code)?
                } else {
                    None
                };
            if let Some(problem) = problem {
                let line = text[..span.start].matches('\n').count() + 1;
                problems.push(format!("{}:{line}: {problem}", file.display()));
            }
        }
    }
    Ok(problems)
}

/// Checks a relative link. External links are skipped, so that the check needs no network.
fn check_link(document: &Path, link: &str) -> Result<Option<String>> {
    if link.contains(':') {
        return Ok(None);
    }
    let (path, anchor) = link.split_once('#').unwrap_or((link, ""));
    let target = if path.is_empty() { document.to_owned() } else { document.with_file_name(path) };
    if !target.exists() {
        return Ok(Some(format!("{path} does not exist")));
    }
    let missing = !anchor.is_empty()
        && has_extension(&target, "md")
        && !anchors(&read(&target)?).iter().any(|heading| heading == anchor);
    Ok(missing.then(|| format!("no heading matches {link}")))
}

/// Checks a code span such as `crates/raft/golden/`, `raft/log/mod.rs` or `node.rs::propose`.
fn check_code_span(root: &Path, files: &[PathBuf], code: &str) -> Result<Option<String>> {
    let (path, function) = code.split_once("::").unwrap_or((code, ""));
    if is_test_name(code) {
        let found = defines(root, files.iter().filter(|file| has_extension(file, "rs")), code)?
            || files.iter().any(|file| file.file_stem().is_some_and(|stem| stem == code));
        return Ok((!found).then(|| format!("there is no test named {code}")));
    }
    let is_path = path.ends_with(".rs")
        || ["crates/", "docs/", "e2e/"].iter().any(|top| path.starts_with(top));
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

/// Returns the anchors that GitHub generates for the headings of a document.
fn anchors(markdown: &str) -> Vec<String> {
    let mut anchors = Vec::new();
    let mut heading: Option<String> = None;
    for event in Parser::new(markdown) {
        if let Event::Start(Tag::Heading { .. }) = event {
            heading = Some(String::new());
        } else if let Event::End(TagEnd::Heading(_)) = event {
            anchors.extend(heading.take());
        } else if let (Event::Text(text) | Event::Code(text), Some(heading)) = (event, &mut heading)
        {
            let text = text.to_lowercase().replace(' ', "-");
            heading.extend(text.chars().filter(|c| c.is_alphanumeric() || matches!(c, '-' | '_')));
        }
    }
    anchors
}

fn has_extension(path: &Path, extension: &str) -> bool {
    path.extension().is_some_and(|found| found == extension)
}

fn read(path: &Path) -> Result<String> {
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
            ("docs/guide.md", "# The `apply` step: rules\n\n[back](../README.md)"),
            ("docs/adr/0001-old.md", "`crates/removed/src/lib.rs`"),
            ("crates/raft/src/log.rs", "fn append_all() {} fn an_empty_log_has_no_entries() {}"),
        ] {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        super::check(root.path()).unwrap()
    }

    #[test]
    fn valid_references_pass() {
        let readme = "# Title\n[a](#title) [b](docs/guide.md#the-apply-step-rules) [c](https://example.org/x)\n\
                      `crates/raft/` `raft/log.rs` `log.rs::append_all` `crates/*/src` `an_empty_log_has_no_entries`";
        assert_eq!(check(readme), [""; 0]);
    }

    #[test]
    fn broken_references_are_reported_with_their_line() {
        let readme = "[a](docs/gone.md)\n[b](docs/guide.md#gone)\n`wal/log.rs`\n`log.rs::append`\n![c](gone.png)\n`a_full_log_has_no_space`";
        assert_eq!(
            check(readme),
            [
                "README.md:1: docs/gone.md does not exist",
                "README.md:2: no heading matches docs/guide.md#gone",
                "README.md:3: wal/log.rs does not exist",
                "README.md:4: log.rs has no function append",
                "README.md:5: gone.png does not exist",
                "README.md:6: there is no test named a_full_log_has_no_space",
            ]
        );
    }
}
