//! Generates a method of each client for every operation of the OpenAPI document that has an
//! `x-method` (ADR 23). `operation` decides what a method does, and the other modules spell it.

mod operation;
mod python;
mod rust;
mod typescript;

use std::fs;
use std::path::Path;

use anyhow::Result;

use self::operation::Operation;

const HEADER: &str = "Generated from the OpenAPI document by `cargo xtask generate`. Do not edit.";
const LINE_WIDTH: usize = 100;

/// Returns the path and the content of each generated file.
pub(super) fn files(root: &Path) -> Result<[(&'static str, String); 3]> {
    let document = document(root)?;
    let operations = operation::all(&document)?;
    Ok([
        ("crates/platform/client/src/operations/generated.rs", rust::module(root, &operations)?),
        ("clients/python/src/quorate/_asyncio/generated.py", python::module(&operations)),
        ("clients/typescript/src/operations/generated.ts", typescript::module(&operations)),
    ])
}

fn document(root: &Path) -> Result<serde_json::Value> {
    Ok(serde_json::from_slice(&fs::read(root.join("crates/platform/server/openapi.json"))?)?)
}

/// Returns the reference page that lists the generated methods.
pub(crate) fn page(root: &Path) -> Result<String> {
    let mut page = String::from(
        "# Administrative methods of the clients

Each of these methods makes one [HTTP operation](http-reference.md), and returns its response. The
page of each client has its other methods.

| Operation | Rust | Python | TypeScript |
|---|---|---|---|
",
    );
    for operation in &operation::all(&document(root)?)? {
        let Operation { summary, id, group, name, .. } = operation;
        page += &format!("| {summary} | `{}` | `{id}` | `{group}.{name}` |\n", rust::name(id));
    }
    Ok(page)
}

/// Wraps a paragraph. Its first line starts with `first`, and the others with `indent`.
fn wrap(text: &str, first: &str, indent: &str) -> String {
    let options = textwrap::Options::new(LINE_WIDTH)
        .initial_indent(first)
        .subsequent_indent(indent)
        .word_splitter(textwrap::WordSplitter::NoHyphenation);
    textwrap::fill(&text.replace('\n', " "), options)
}

/// Formats paragraphs as a comment whose lines start with `prefix`.
fn comment(paragraphs: &[String], prefix: &str) -> String {
    let wrapped: Vec<_> = paragraphs.iter().map(|text| wrap(text, prefix, prefix)).collect();
    wrapped.join(&format!("\n{}\n", prefix.trim_end()))
}

/// Writes items between `open` and `close`: on one line if they fit, or else one on each line,
/// indented by `step` more columns than `open`.
fn list(open: &str, items: &[String], close: &str, step: usize) -> String {
    let line = format!("{open}{}{close}", items.join(", "));
    if line.len() <= LINE_WIDTH {
        return line;
    }
    let indent = " ".repeat(open.len() - open.trim_start().len());
    let lines: String = items.iter().map(|item| format!("{indent}{:step$}{item},\n", "")).collect();
    format!("{}\n{lines}{indent}{}", open.trim_end(), close.trim_start())
}
