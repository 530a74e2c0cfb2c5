//! The corpus: runs that once failed, kept as regression tests that run before fresh seeds. The simulator writes a file (a page) for
//! each failing run. The engineer adds a description of the bug and its fix (the story).

use std::fs;
use std::path::{Path, PathBuf};

use crate::run_config::RunConfig;
use quorate_sim::runner::outcome::RunOutcome;

/// One file of the corpus: a run that once failed, and the description of its bug.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CorpusEntry {
    /// The path of the corpus file.
    pub path: PathBuf,
    /// The seed and the options that reproduce the run.
    pub config: RunConfig,
    /// A description of the bug that made this run fail, and of the fix. Empty until an engineer writes the description.
    pub story: String,
}

impl CorpusEntry {
    /// Parses the text of a corpus file.
    ///
    /// # Errors
    /// When the `run` line is missing, duplicated or invalid, or when the file has an unknown line.
    pub fn parse(path: &Path, text: &str) -> Result<CorpusEntry, String> {
        let wrong = |line: usize, what: &str| Err(format!("{}:{}: {what}", path.display(), line + 1));
        let (mut config, mut story) = (None, None::<String>);
        for (number, line) in text.lines().enumerate() {
            let line = line.trim();
            if line.is_empty() || line.starts_with('#') {
                continue;
            }
            if let Some(record) = &mut story {
                record.push_str(if record.is_empty() { "" } else { " " });
                record.push_str(line);
            } else if let Some(options) = line.strip_prefix("run ") {
                if config.is_some() {
                    return wrong(number, "a page has one run");
                }
                match RunConfig::parse(options) {
                    Ok(read) => config = Some(read),
                    Err(what) => return wrong(number, &what),
                }
            } else if line == "story:" {
                story = Some(String::new());
            } else if !["broke ", "commit ", "date "].iter().any(|word| line.starts_with(word)) {
                return wrong(
                    number,
                    "a page has the lines run, broke, commit, date, and below `story:` its story",
                );
            }
        }
        match config {
            Some(config) => Ok(CorpusEntry { path: path.to_owned(), config, story: story.unwrap_or_default() }),
            None => wrong(0, "a page needs a line `run --seed S`"),
        }
    }

    /// An error message if the description of the bug (the story) is missing or too short.
    pub fn lacks(&self) -> Option<String> {
        let words = self.story.split_whitespace().count();
        (words < MIN_STORY_WORDS).then(|| {
            format!(
                "{} has no story: a seed alone says nothing in a year, and means another run after the next change of the \
                 simulator. Tell it below the line `story:`, in whole sentences and without a hash in front ({MIN_STORY_WORDS} \
                 words at least): what happened, which part was wrong, what mended it, which test or golden script holds it now. \
                 Begin with `{}`. If the run failed only because of a change that you never committed, delete the file.",
                self.path.display(),
                self.config.command("replay")
            )
        })
    }
}

/// Returns the text of a new corpus file, which keeps a failed run as a regression test. The description of the bug is left empty.
pub fn new_entry(config: &RunConfig, outcome: &RunOutcome, commit: &str, date: &str) -> String {
    let kind = match outcome.exit_code() {
        10 => "panic",
        11 => "safety",
        _ => "liveness",
    };
    let rule = outcome.rule().lines().next().unwrap_or_default();
    let mut text = format!("run {config}\nbroke {kind}: {rule}\ncommit {commit}\ndate {date}\n");
    for line in outcome.describe().lines().take(MAX_WHAT_LINES) {
        text.push_str(&format!("# {line}\n"));
    }
    text.push_str(&format!(
        "\nstory:\n\
         # Look:    {}\n\
         # Smaller: {}\n\
         # Then tell here, without the hash: what happened, which part was wrong, what mended it, which test holds it now.\n",
        config.command("replay"),
        config.command("shrink")
    ));
    text
}

/// The name of a run's corpus file: the options of the run, joined by hyphens.
pub fn file_name(config: &RunConfig) -> String {
    let word: String = config
        .to_string()
        .trim_start_matches('-')
        .chars()
        .map(|letter| if letter.is_ascii_alphanumeric() || letter == '.' { letter } else { '-' })
        .collect();
    let mut name = String::new();
    for part in word.split('-').filter(|part| !part.is_empty()) {
        name.push_str(if name.is_empty() { "" } else { "-" });
        name.push_str(part);
    }
    name.truncate(MAX_FILE_NAME_LEN);
    name + ".txt"
}

/// Reads all corpus files of a directory, sorted by name. A missing directory counts as empty.
///
/// # Errors
/// When the directory or one of its files cannot be read, or a file is invalid.
pub fn read(directory: &Path) -> Result<Vec<CorpusEntry>, String> {
    if !directory.exists() {
        return Ok(Vec::new());
    }
    let failed = |error| format!("{}: {error}", directory.display());
    let mut paths: Vec<PathBuf> = Vec::new();
    for entry in fs::read_dir(directory).map_err(failed)? {
        paths.push(entry.map_err(failed)?.path());
    }
    paths.retain(|path| path.extension().is_some_and(|extension| extension == "txt"));
    paths.sort();
    let entry = |path: &PathBuf| {
        let text = fs::read_to_string(path).map_err(|error| format!("{}: {error}", path.display()))?;
        CorpusEntry::parse(path, &text)
    };
    paths.iter().map(entry).collect()
}

/// The default directory of the corpus (the saved runs that once failed): `corpus` in this crate's source directory.
pub fn default_directory() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("corpus")
}

/// The date `days` days after 1970-01-01, as `YYYY-MM-DD`.
pub fn date(days: u64) -> String {
    let is_leap = |year: u64| year.is_multiple_of(4) && !year.is_multiple_of(100) || year.is_multiple_of(400);
    let (mut year, mut rest) = (1970, days);
    while rest >= 365 + u64::from(is_leap(year)) {
        rest -= 365 + u64::from(is_leap(year));
        year += 1;
    }
    let lengths = [31, 28 + u64::from(is_leap(year)), 31, 30, 31, 30, 31, 31, 30, 31, 30, 31];
    let mut month = 1;
    for len in lengths {
        if rest < len {
            break;
        }
        rest -= len;
        month += 1;
    }
    format!("{year}-{month:02}-{:02}", rest + 1)
}

/// The minimum number of words in the description of a bug, its fix and its test.
const MIN_STORY_WORDS: usize = 12;
const MAX_WHAT_LINES: usize = 20;
const MAX_FILE_NAME_LEN: usize = 100;
