//! The regression corpus: runs that once failed, one file each.
//!
//! `sweep` saves a failing run with the fields `run`, `failure`, `commit` and `date`. The developer
//! who fixes the bug describes it below the line `analysis:`, because the seed alone stops meaning
//! anything as soon as the simulator changes.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use quorate_sim::runner::outcome::RunOutcome;

use crate::run_config::RunConfig;

const MIN_ANALYSIS_WORDS: usize = 12;
const MAX_DETAIL_LINES: usize = 20;
const MAX_FILE_NAME_LEN: usize = 100;

/// A run that once failed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CorpusEntry {
    /// The file that holds the entry.
    pub path: PathBuf,
    /// The seed and options that reproduce the run.
    pub config: RunConfig,
    /// The cause and the fix. Empty until a developer has written it.
    pub analysis: String,
}

impl CorpusEntry {
    /// Parses the text of a corpus file. Lines that start with `#` are comments.
    ///
    /// # Errors
    /// If the `run` line is missing, duplicated or invalid, or a field is unknown.
    pub fn parse(path: &Path, text: &str) -> anyhow::Result<CorpusEntry> {
        let mut lines = (1..)
            .zip(text.lines().map(str::trim))
            .filter(|(_, line)| !line.is_empty() && !line.starts_with('#'));
        let mut config = None;
        for (number, line) in lines.by_ref().take_while(|(_, line)| *line != "analysis:") {
            let at = format!("{}:{number}", path.display());
            match line.split_once(' ') {
                Some(("run", options)) => {
                    ensure!(config.is_none(), "{at}: duplicate `run` line");
                    config = Some(options.parse().context(at)?);
                }
                Some(("failure" | "commit" | "date", _)) => {}
                _ => bail!("{at}: expected `run`, `failure`, `commit`, `date` or `analysis:`"),
            }
        }
        let config =
            config.with_context(|| format!("{}: missing line `run --seed S`", path.display()))?;
        let analysis = lines.map(|(_, line)| line).collect::<Vec<_>>().join(" ");
        Ok(CorpusEntry { path: path.to_owned(), config, analysis })
    }

    /// Checks that the analysis has been written.
    ///
    /// # Errors
    /// If it is missing or too short. The message says what to write.
    pub fn require_analysis(&self) -> anyhow::Result<()> {
        ensure!(
            self.analysis.split_whitespace().count() >= MIN_ANALYSIS_WORDS,
            "{} has no analysis. Below `analysis:`, describe the cause, the fix and the test that covers it. Start with `{}`. If only an \
             uncommitted change made the run fail, delete the file.",
            self.path.display(),
            self.config.command("replay")
        );
        Ok(())
    }
}

/// Returns the text of the corpus file for a failed run, with an empty analysis.
pub fn new_entry(config: &RunConfig, outcome: &RunOutcome, commit: &str, date: &str) -> String {
    let kind = match outcome.exit_code() {
        10 => "panic",
        11 => "safety",
        _ => "liveness",
    };
    let rule = outcome.rule().lines().next().unwrap_or_default();
    let mut text = format!("run {config}\nfailure {kind}: {rule}\ncommit {commit}\ndate {date}\n");
    for line in outcome.describe().lines().take(MAX_DETAIL_LINES) {
        text.push_str(&format!("# {line}\n"));
    }
    text + "\nanalysis:\n# Describe the cause, the fix and the test that covers it.\n"
}

/// The name of a run's corpus file: its options, joined by hyphens.
pub fn file_name(config: &RunConfig) -> String {
    let options = config.to_string();
    let words = options
        .split(|c: char| !c.is_ascii_alphanumeric() && c != '.')
        .filter(|word| !word.is_empty());
    let mut name = words.collect::<Vec<_>>().join("-");
    name.truncate(MAX_FILE_NAME_LEN);
    name + ".txt"
}

/// Reads all entries in `directory`, sorted by file name. A missing directory is an empty corpus.
///
/// # Errors
/// If a file cannot be read or is invalid.
pub fn read(directory: &Path) -> anyhow::Result<Vec<CorpusEntry>> {
    if !directory.exists() {
        return Ok(Vec::new());
    }
    let read = |path: &PathBuf| {
        CorpusEntry::parse(
            path,
            &fs::read_to_string(path).with_context(|| path.display().to_string())?,
        )
    };
    crate::files_in(directory, "txt")?.iter().map(read).collect()
}

/// The corpus in the source tree, `testing/verify/corpus`.
pub fn default_directory() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("corpus")
}
