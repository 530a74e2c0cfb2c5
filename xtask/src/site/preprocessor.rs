//! An [mdBook preprocessor] that makes the relative links of the repository work on the site.
//!
//! The site has no repository URL to point to. So a file outside `docs/` becomes a page of the site
//! if `SUMMARY.md` lists it or a page links to it, and every link is rewritten to where its target
//! ends up.
//!
//! [mdBook preprocessor]: https://rust-lang.github.io/mdBook/for_developers/preprocessors.html

use std::collections::BTreeSet;
use std::ops::Range;
use std::path::{Component, Path, PathBuf};
use std::{fs, io};

use anyhow::{Context, Result, ensure};
use pulldown_cmark::{Event, LinkType, Options, Parser, Tag};
use serde_json::{Value, json};

use crate::references::{has_extension, read};

/// The page below which the decision records are listed.
const DECISIONS: &str = "docs/adr/README.md";

/// Reads a book from stdin, and writes the changed book to stdout.
pub(crate) fn preprocess(root: &Path) -> Result<()> {
    let (_context, mut book): (Value, Value) = serde_json::from_reader(io::stdin().lock())?;
    let items = book["items"].as_array_mut().context("the book is not from mdBook 0.5")?;
    Site::new(root).convert(items)?;
    Ok(serde_json::to_writer(io::stdout().lock(), &book)?)
}

/// All paths are relative to the root of the repository.
struct Site<'a> {
    root: &'a Path,
    /// The files that have a page.
    pages: BTreeSet<PathBuf>,
    /// The files that need one, because a page links to them.
    linked: BTreeSet<PathBuf>,
}

impl<'a> Site<'a> {
    fn new(root: &'a Path) -> Site<'a> {
        Site { root, pages: BTreeSet::new(), linked: BTreeSet::new() }
    }

    fn convert(mut self, items: &mut Vec<Value>) -> Result<()> {
        self.convert_chapters(items)?;
        for file in self.markdown_files("docs")? {
            let is_listed = self.pages.contains(&file) || file.ends_with("SUMMARY.md");
            ensure!(is_listed, "{} is missing from docs/SUMMARY.md", file.display());
        }

        let mut files = Vec::new();
        while let Some(file) = self.linked.difference(&self.pages).next().cloned() {
            let name = file.display().to_string();
            let mut text = read(&self.root.join(&file))?;
            if !has_extension(&file, "md") {
                let language = file.extension().unwrap_or_default().display();
                text = format!("# `{name}`\n\n``````{language}\n{}\n``````\n", text.trim_end());
            }
            let page = self.page(&file, &text)?;
            files.push((name, file, page));
        }
        files.sort();
        let mut index =
            "# Files\n\nThe files of the repository that these pages link to:\n\n".to_owned();
        let mut chapters = Vec::new();
        for (name, file, page) in files {
            index += &format!("- [`{name}`](../{})\n", location(&file).display());
            chapters.push(chapter(&name, &location(&file), &page, &[]));
        }
        items.push(chapter("Files", Path::new("files/index.md"), &index, &chapters));
        Ok(())
    }

    fn convert_chapters(&mut self, items: &mut [Value]) -> Result<()> {
        for item in items.iter_mut().filter_map(|item| item.get_mut("Chapter")) {
            self.convert_chapters(item["sub_items"].as_array_mut().context("invalid chapter")?)?;
            // A chapter without a file is only a heading in the table of contents.
            let Some(path) = item["path"].as_str() else { continue };
            let file = normalize(&Path::new("docs").join(path))?;
            let mut page = self.page(&file, item["content"].as_str().unwrap_or_default())?;
            if file == Path::new(DECISIONS) {
                let children = item["sub_items"].as_array_mut().context("invalid chapter")?;
                page += &self.add_decisions(children)?;
            }
            item["content"] = page.into();
            item["path"] = json!(location(&file));
            item["source_path"] = item["path"].clone();
        }
        Ok(())
    }

    /// Adds a chapter for each decision record, and returns a list of links to them.
    fn add_decisions(&mut self, chapters: &mut Vec<Value>) -> Result<String> {
        let mut list = "\n".to_owned();
        for file in self.markdown_files("docs/adr")? {
            if file != Path::new(DECISIONS) {
                let page = self.page(&file, &read(&self.root.join(&file))?)?;
                let title = page.lines().next().unwrap_or_default().trim_start_matches("# ");
                list += &format!("- [{title}](../{})\n", location(&file).display());
                chapters.push(chapter(title, &location(&file), &page, &[]));
            }
        }
        Ok(list)
    }

    /// Registers the page of `file`, and returns its `text` with the links of the site.
    fn page(&mut self, file: &Path, text: &str) -> Result<String> {
        // The id of a heading is also a global variable. If `exports` exists, the libraries of
        // mdBook 0.5.2 take the browser for Node.js, and the page loses its search and copy buttons.
        ensure!(
            !text.lines().any(|line| line.ends_with("# Exports")),
            "{}: rename the heading \"Exports\", which breaks the scripts of its page",
            file.display()
        );
        self.pages.insert(file.to_owned());
        let mut page = text.to_owned();
        for span in link_destinations(text).into_iter().rev() {
            let path = text[span.clone()].split('#').next().unwrap_or_default();
            if path.is_empty() || path.contains(':') {
                continue;
            }
            let mut target = normalize(&file.with_file_name(path))?;
            if self.root.join(&target).is_dir() {
                target.push("README.md");
            }
            let exists = self.root.join(&target).exists();
            ensure!(exists, "{}: {} does not exist", file.display(), target.display());
            let up = "../".repeat(location(file).components().count() - 1);
            let link = format!("{up}{}", location(&target).display());
            page.replace_range(span.start..span.start + path.len(), &link);
            // mdBook copies the pictures in `docs/` itself.
            if !target.starts_with("docs") {
                self.linked.insert(target);
            }
        }
        Ok(page)
    }

    fn markdown_files(&self, directory: &str) -> Result<BTreeSet<PathBuf>> {
        let mut files = BTreeSet::new();
        for entry in fs::read_dir(self.root.join(directory))? {
            files.insert(Path::new(directory).join(entry?.file_name()));
        }
        files.retain(|file| has_extension(file, "md"));
        Ok(files)
    }
}

/// mdBook folds and indents only chapters with a number, and the site does not show it.
fn chapter(name: &str, path: &Path, content: &str, children: &[Value]) -> Value {
    let number = if path.ends_with("files/index.md") { vec![0] } else { vec![0, 0] };
    json!({"Chapter": {
        "name": name, "content": content, "number": number, "sub_items": children,
        "path": path, "source_path": path, "parent_names": [],
    }})
}

/// The path of a file on the site, before mdBook replaces `.md` with `.html`.
fn location(file: &Path) -> PathBuf {
    let mut path = match file.strip_prefix("docs") {
        // mdBook writes the table of contents to `toc.html`.
        Ok(path) if path == Path::new("SUMMARY.md") => "toc.md".into(),
        Ok(path) => path.to_owned(),
        Err(_) if file == Path::new("README.md") => file.to_owned(),
        Err(_) if has_extension(file, "md") => Path::new("repository").join(file),
        // Web servers hide directories such as `.github`.
        Err(_) => format!("files/{}.md", file.to_string_lossy().trim_start_matches('.')).into(),
    };
    if path.ends_with("README.md") {
        path.set_file_name("index.md");
    }
    path
}

/// The positions of the destinations of all links and images, in ascending order.
fn link_destinations(text: &str) -> Vec<Range<usize>> {
    let parser = Parser::new_ext(text, Options::ENABLE_TABLES);
    let definitions = parser.reference_definitions().iter();
    let mut links: Vec<_> =
        definitions.map(|(_, link)| (link.span.clone(), link.dest.to_string())).collect();
    for (event, span) in parser.into_offset_iter() {
        if let Event::Start(
            Tag::Link { link_type: LinkType::Inline, dest_url, .. }
            | Tag::Image { link_type: LinkType::Inline, dest_url, .. },
        ) = event
        {
            links.push((span, dest_url.into_string()));
        }
    }
    let position = |(span, destination): (Range<usize>, String)| {
        let start = span.start + text[span].rfind(&destination)?;
        Some(start..start + destination.len())
    };
    let mut spans: Vec<_> = links.into_iter().filter_map(position).collect();
    spans.sort_by_key(|span| span.start);
    spans
}

/// Resolves the `..` in a path.
fn normalize(path: &Path) -> Result<PathBuf> {
    let mut normal = PathBuf::new();
    for component in path.components() {
        if component == Component::ParentDir {
            ensure!(normal.pop(), "{} is outside the repository", path.display());
        } else if component != Component::CurDir {
            normal.push(component);
        }
    }
    Ok(normal)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    /// Converts a small book whose page `docs/guide.md` is `guide`, and returns its pages by path.
    fn convert(guide: &str, listed: &[&str]) -> Result<BTreeMap<String, String>> {
        let root = tempfile::tempdir()?;
        for (path, text) in [
            ("README.md", "[guide](docs/guide.md#a) ![chart](docs/chart.svg)"),
            ("docs/guide.md", guide),
            ("docs/chart.svg", ""),
            ("docs/adr/README.md", "# Decisions\n"),
            ("docs/adr/0001-first.md", "# 1. First\n[guide](../guide.md)"),
            ("client/README.md", "[example](example.py)"),
            ("client/example.py", "print('[a](b)')\n"),
        ] {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap())?;
            fs::write(path, text)?;
        }
        let load = |path: &&str| {
            chapter("", Path::new(path), &read(&root.path().join("docs").join(path)).unwrap(), &[])
        };
        let mut items: Vec<_> = listed.iter().map(load).collect();
        Site::new(root.path()).convert(&mut items)?;
        let mut pages = BTreeMap::new();
        while let Some(item) = items.pop() {
            let field = |name: &str| item["Chapter"][name].as_str().unwrap().to_owned();
            pages.insert(field("path"), field("content"));
            items.extend_from_slice(item["Chapter"]["sub_items"].as_array().unwrap());
        }
        Ok(pages)
    }

    const ALL: &[&str] = &["../README.md", "guide.md", "adr/README.md"];

    #[test]
    fn linked_files_become_pages() {
        let guide = "[../client](../client) [b][home] [c](#a) [d](https://example.org/x)\n\n\
                     [home]: ../README.md#top";
        let pages = convert(guide, ALL).unwrap();
        assert_eq!(
            pages["guide.md"],
            "[../client](repository/client/index.md) [b][home] [c](#a) [d](https://example.org/x)\n\n\
             [home]: index.md#top"
        );
        assert_eq!(pages["index.md"], "[guide](guide.md#a) ![chart](chart.svg)");
        assert_eq!(
            pages["repository/client/index.md"],
            "[example](../../files/client/example.py.md)"
        );
        assert!(pages["files/client/example.py.md"].contains("py\nprint('[a](b)')\n```"));
        assert_eq!(pages["adr/index.md"], "# Decisions\n\n- [1. First](../adr/0001-first.md)\n");
        assert_eq!(pages["adr/0001-first.md"], "# 1. First\n[guide](../guide.md)");
    }

    #[test]
    fn missing_files_and_unlisted_pages_are_errors() {
        let error = |guide, listed| convert(guide, listed).unwrap_err().to_string();
        assert_eq!(error("[a](../gone.rs)", ALL), "docs/guide.md: gone.rs does not exist");
        assert_eq!(error("[a](../../a)", ALL), "docs/../../a is outside the repository");
        assert_eq!(error("", &ALL[..1]), "docs/guide.md is missing from docs/SUMMARY.md");
    }
}
