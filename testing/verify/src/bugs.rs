//! Bug patches: classic protocol bugs, kept in `testing/verify/bugs` to show that the checks can
//! fail.
//!
//! A patch is a header followed by a unified diff of one file, normally without context lines. It
//! makes its mistake only if `BUG` is true:
//!
//! ```text
//! Bug: A leader commits an entry of an earlier term by counting its replicas.
//! Source: Raft paper, figure 8
//! Check: a leader commits only entries of its own term by counting
//! Seeds: 3 7
//! Explore: --figure-8 --entries 0 --crashes 0 --campaigns 1
//! Explore-Check: only entries of its own term
//!
//! --- a/crates/engine/raft/src/replication/leader.rs
//! +++ b/crates/engine/raft/src/replication/leader.rs
//! @@ -272,1 +272,1 @@
//! -        if held > self.commit && is_own {
//! +        if held > self.commit && (is_own || BUG) {
//! ```
//!
//! `Check` is part of the message with which the simulator must fail, and `Seeds` are known to
//! cause it. With `Checker: swarm`, `quorate-swarm` must fail instead, and with `Checker: store` the
//! crash test of `quorate-store`. That field and the two `Explore` fields are optional. Hunks are
//! located by their text, so a patch survives changes to the lines around it.
//!
//! All patches are applied together, so that one build serves them all. `BUG` becomes an expression
//! that is true if the environment variable [`SWITCH`] has the name of the patch.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};

/// The environment variable that names the bug which a patched program has.
pub const SWITCH: &str = "QUORATE_BUG";

/// One deliberate bug, and how it must be caught.
#[derive(Clone, Debug)]
pub struct BugPatch {
    /// The file name without `.patch`.
    pub name: String,
    /// Part of the message with which the checker must fail.
    pub check: String,
    /// Seeds that caught the bug when they were recorded.
    pub seeds: Vec<u64>,
    /// The program that runs the seeds.
    pub checker: Checker,
    /// Options of `explore`, and part of the message with which it must fail.
    pub explorer: Option<(String, String)>,
    /// The patched file, relative to the workspace root.
    pub file: PathBuf,
    hunks: Vec<Hunk>,
}

/// The program that must catch a bug.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Checker {
    /// `quorate-verify sweep`, which simulates a cluster.
    Simulator,
    /// `quorate-swarm`, which sends random commands to one state machine.
    Swarm,
    /// The test of `quorate-store` that crashes the real store at every point of a script.
    Store,
}

#[derive(Clone, Debug, Default)]
struct Hunk {
    old: Vec<String>,
    new: Vec<String>,
}

impl BugPatch {
    /// Parses the text of a patch file.
    ///
    /// # Errors
    /// If a header field is missing, or the diff is invalid, changes several files or lacks `BUG`.
    pub fn parse(name: &str, text: &str) -> anyhow::Result<BugPatch> {
        let (header, diff) = text.split_once("\n--- a/").context("missing diff")?;
        let field = |key: &str| {
            let value = header.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix(": "));
            value
                .filter(|value| !value.is_empty())
                .map(str::to_owned)
                .with_context(|| format!("missing field {key}"))
        };
        field("Bug").and(field("Source"))?;
        let seeds = field("Seeds")?.split_whitespace().map(str::parse).collect::<Result<_, _>>()?;
        let explorer = match field("Explore") {
            Ok(options) => Some((options, field("Explore-Check")?)),
            Err(_) => None,
        };

        ensure!(!diff.contains("\n--- a/"), "a patch must change a single file");
        let file = diff.lines().next().unwrap_or_default().into();
        let is_on = format!(
            "({{ static IS_ON: std::sync::LazyLock<bool> = std::sync::LazyLock::new(|| \
             std::env::var({SWITCH:?}).is_ok_and(|bug| bug == {name:?})); *IS_ON }})"
        );
        let mut hunks = Vec::new();
        for body in diff.split("\n@@").skip(1) {
            let mut hunk = Hunk::default();
            for line in body.lines().skip(1) {
                match line.split_at_checked(1).unwrap_or((" ", "")) {
                    ("-", text) => hunk.old.push(text.into()),
                    ("+", text) => hunk.new.push(text.replace("BUG", &is_on)),
                    (" ", text) => {
                        hunk.old.push(text.into());
                        hunk.new.push(text.into());
                    }
                    _ => bail!("invalid line in the diff: {line}"),
                }
            }
            ensure!(!hunk.old.is_empty(), "a hunk that only adds lines needs a line of context");
            hunks.push(hunk);
        }
        ensure!(!hunks.is_empty(), "the diff has no hunks");
        ensure!(diff.contains("BUG"), "the mistake must depend on `BUG`");
        let checker = match field("Checker").as_deref() {
            Ok("swarm") => Checker::Swarm,
            Ok("store") => Checker::Store,
            Ok(other) => bail!("unknown checker {other}"),
            Err(_) => Checker::Simulator,
        };
        Ok(BugPatch {
            name: name.to_owned(),
            check: field("Check")?,
            seeds,
            checker,
            explorer,
            file,
            hunks,
        })
    }

    /// Returns `source` with the bug added. Indentation is ignored when lines are compared.
    ///
    /// # Errors
    /// If the old lines of a hunk do not occur exactly once.
    pub fn apply(&self, source: &str) -> anyhow::Result<String> {
        let mut lines: Vec<&str> = source.lines().collect();
        for Hunk { old, new } in &self.hunks {
            let is_match =
                |window: &[&str]| window.iter().zip(old).all(|(a, b)| a.trim() == b.trim());
            let starts: Vec<usize> = (0..)
                .zip(lines.windows(old.len()))
                .filter(|(_, window)| is_match(window))
                .map(|(start, _)| start)
                .collect();
            let [start] = starts[..] else {
                bail!(
                    "{}: {} has {} matches for:\n{}",
                    self.name,
                    self.file.display(),
                    starts.len(),
                    old.join("\n")
                );
            };
            lines.splice(start..start + old.len(), new.iter().map(String::as_str));
        }
        Ok(lines.join("\n") + "\n")
    }

    /// Replaces the `Seeds` in the patch's file by `seed`.
    ///
    /// # Errors
    /// If the file cannot be read or written.
    pub fn record_seed(&self, seed: u64) -> anyhow::Result<()> {
        let path = directory().join(format!("{}.patch", self.name));
        let text = fs::read_to_string(&path)?;
        let old =
            text.lines().find(|line| line.starts_with("Seeds: ")).context("missing field Seeds")?;
        Ok(fs::write(&path, text.replacen(old, &format!("Seeds: {seed}"), 1))?)
    }
}

/// Returns the files that `patches` change, with all their bugs added. The paths are relative to
/// the workspace root.
///
/// # Errors
/// If a file cannot be read, or a patch does not apply after those before it.
pub fn apply_all(patches: &[BugPatch]) -> anyhow::Result<BTreeMap<PathBuf, String>> {
    let mut files = BTreeMap::new();
    for patch in patches {
        let source = match files.entry(patch.file.clone()) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => {
                entry.insert(fs::read_to_string(workspace_root().join(&patch.file)).with_context(
                    || format!("{}: cannot read {}", patch.name, patch.file.display()),
                )?)
            }
        };
        *source = patch.apply(source)?;
    }
    Ok(files)
}

/// The root of the source tree from which this crate was built.
pub fn workspace_root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .ancestors()
        .nth(2)
        .expect("the crate is in testing/")
        .to_owned()
}

fn directory() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("bugs")
}

/// Reads all patches in `testing/verify/bugs`, sorted by name.
///
/// # Errors
/// If a file cannot be read or is invalid.
pub fn read_all() -> anyhow::Result<Vec<BugPatch>> {
    let read = |path: &PathBuf| {
        let name = path.file_stem().unwrap_or_default().to_string_lossy();
        BugPatch::parse(&name, &fs::read_to_string(path)?)
            .with_context(|| path.display().to_string())
    };
    crate::files_in(&directory(), "patch")?.iter().map(read).collect()
}
