//! Plain English: how often comments and documents use a vague pronoun instead of a noun. The limit is a density and not zero, because some
//! sentences need such a word.

use std::collections::BTreeMap;

use crate::tidy::{Finding, Tree};

/// How many vague pronouns a folder may have for each 1,000 words.
const PER_THOUSAND_MAX: usize = 2;
/// A folder with fewer words than this is treated as if it had this many. So even a very small folder may contain a few vague pronouns.
const WORDS_MIN: usize = 1_000;

/// The words that count as vague pronouns in comments and documents.
const PRONOUNS: &[&str] =
    &["who", "whoever", "whom", "nobody", "somebody", "everybody", "anybody", "whatever"];
/// Pairs of words that count as vague pronouns, because they replace a noun.
const PAIRS: &[&str] = &["what is", "what was", "what are", "what were", "one that", "ones that"];

/// The word count and the vague pronouns in the comments and documents of one folder.
#[derive(Default)]
struct Folder<'a> {
    words: usize,
    /// File, line and words of each vague pronoun.
    places: Vec<(&'a str, usize, String)>,
}

pub(crate) fn check(tree: &Tree, findings: &mut Vec<Finding>) {
    let mut folders: BTreeMap<&str, Folder<'_>> = BTreeMap::new();
    for file in &tree.files {
        let prose: fn(&str) -> &str = match &file.rust {
            Some(_) => comment,
            None if file.path.ends_with(".md") => |line| line,
            None => continue,
        };
        let folder = folders.entry(folder(&file.path)).or_default();
        for (number, line) in file.text.lines().enumerate() {
            let words: Vec<String> = words(prose(line)).map(str::to_lowercase).collect();
            folder.words += words.len();
            let pairs =
                words.windows(2).map(|pair| pair.join(" ")).filter(|pair| PAIRS.contains(&pair.as_str()));
            let vague = words.iter().filter(|word| PRONOUNS.contains(&word.as_str())).cloned().chain(pairs);
            folder.places.extend(vague.map(|words| (file.path.as_str(), number + 1, words)));
        }
    }
    for (name, Folder { words, places }) in folders {
        if places.len() * 1_000 <= PER_THOUSAND_MAX * words.max(WORDS_MIN) {
            continue;
        }
        for (path, line, vague) in &places {
            let message = format!(
                "\"{vague}\" hides a name: write the noun (the leader, the caller, the entry). {name} has {} such places in {words} words, the \
                 limit is {PER_THOUSAND_MAX} for each 1,000",
                places.len()
            );
            findings.push(Finding::new(path, *line, "wording", message));
        }
    }
}

/// Returns the folder under which the wording check counts the file `path`: the file's crate, its top-level folder, or `.` for a file in the root.
fn folder(path: &str) -> &str {
    let depth = if path.starts_with("crates/") { 2 } else { 1 };
    path.match_indices('/').nth(depth - 1).map_or(".", |(end, _)| &path[..end])
}

/// The text of a line comment in Rust.
fn comment(line: &str) -> &str {
    let begins = |at: usize| at == 0 || line[..at].ends_with(char::is_whitespace);
    line.match_indices("//").find(|(at, _)| begins(*at)).map_or("", |(at, _)| &line[at..])
}

/// Splits `prose` into words. An identifier such as `who_leads` stays one word, so its parts do not count as pronouns.
fn words(prose: &str) -> impl Iterator<Item = &str> {
    let words = prose.split(|letter: char| !letter.is_alphanumeric() && letter != '_');
    words.filter(|word| word.contains(char::is_alphabetic))
}
