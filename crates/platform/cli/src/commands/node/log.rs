//! `quorate log inspect`: shows a node's log without modifying it. The node should be stopped, or
//! the tail of its log may look torn.

use std::path::{Path, PathBuf};

use quorate::internal::LevelTooNew;
use quorate::status::Level;
use quorate_api::status_codes::Exit;
use quorate_wal::RealDisk;
use quorate_wal::inspect::{Detail, Finding, FindingState, Totals, inspect};
use serde::Serialize;

use crate::error::CliError;
use crate::output::stderr::{note, warn};
use crate::output::{Output, OutputFormat, number, pluralize};

#[derive(clap::Subcommand, Debug)]
pub(crate) enum LogCommand {
    /// Show the segments, snapshots and hard state of a stopped node, and check for corruption
    Inspect {
        /// The data directory
        dir: PathBuf,
        /// Also show every entry
        #[arg(long)]
        entries: bool,
    },
}

/// One item that `log inspect` found in the data directory, for the JSON output.
#[derive(Serialize)]
struct FindingJson<'a> {
    file: &'a str,
    offset: u64,
    state: &'static str,
    what: &'a str,
}

/// The JSON output of `log inspect`.
#[derive(Serialize)]
struct InspectionJson<'a> {
    findings: Vec<FindingJson<'a>>,
    totals: TotalsJson,
}

/// The summary in the JSON output of `log inspect`: the numbers of segments, entries and so on.
#[derive(Serialize)]
struct TotalsJson {
    segments: u64,
    snapshots: u64,
    batches: u64,
    entries: u64,
    hard_states: u64,
    lost_entries: u64,
    repairables: u64,
    damages: u64,
    newer: u64,
    level: u16,
}

pub(crate) fn run(output: &mut Output, command: LogCommand) -> Result<Exit, CliError> {
    let LogCommand::Inspect { dir, entries } = command;
    let directory = data_directory(&dir)?;
    let disk = RealDisk::read_only(&directory)
        .map_err(|error| CliError::new(Exit::Error, error.to_string()))?;
    let mut written = Ok(());
    let mut found = Vec::new();
    let mut torn = 0_u64;
    let detail = if entries { Detail::Records } else { Detail::Batches };
    let totals = inspect(&disk, detail, &mut |finding| {
        torn += u64::from(finding.state == FindingState::Torn);
        match output.format {
            OutputFormat::Table if written.is_ok() => written = output.line(&finding.to_string()),
            OutputFormat::Jsonl if written.is_ok() => {
                written = output.value(&FindingJson::from(finding))
            }
            OutputFormat::Json => found.push(finding.clone()),
            OutputFormat::Table | OutputFormat::Jsonl => {}
        }
    });
    written?;
    let totals = totals.map_err(|error| CliError::new(Exit::Error, error.to_string()))?;
    if output.format == OutputFormat::Json {
        let findings = found.iter().map(FindingJson::from).collect();
        output.value(&InspectionJson { findings, totals: TotalsJson::from(&totals) })?;
    }
    conclude(&totals, torn)
}

/// Writes a summary to stderr and determines the exit code.
fn conclude(totals: &Totals, torn: u64) -> Result<Exit, CliError> {
    note(&format!(
        "segments {}, batches {}, entries {}, hard states {}",
        number(totals.segments),
        number(totals.batches),
        number(totals.entries),
        number(totals.hard_states)
    ));
    if torn > 0 {
        warn(&format!(
            "torn writes: {torn} (from a crash, or the node is running); the next start discards them"
        ));
    }
    if totals.newer > 0 {
        let what = format!("{} files were written by a newer version of Quorate", totals.newer);
        return Err(CliError::new(Exit::Error, what).hint("inspect them with that version"));
    }
    if let Err(too_new) =
        LevelTooNew::check(totals.level, Level::supported_with(quorate_machine::MAX_FEATURE_LEVEL))
    {
        warn(&format!("this version of Quorate cannot start on this directory: {too_new}"));
    }
    if totals.damages > 0 {
        let what = format!(
            "found {}; the node will not start",
            pluralize(totals.damages, "corrupt region", "corrupt regions")
        );
        return Err(CliError::new(Exit::Error, what).hint(REPLACE_HINT));
    }
    if totals.repairables > 0 {
        let what = format!(
            "found {} with {}; the node will start and repair them from its peers",
            pluralize(totals.repairables, "corrupt region", "corrupt regions"),
            pluralize(totals.lost_entries, "lost entry", "lost entries")
        );
        return Err(CliError::new(Exit::Error, what).hint("check the disk's health"));
    }
    Ok(Exit::Ok)
}

impl<'a> From<&'a Finding> for FindingJson<'a> {
    fn from(finding: &'a Finding) -> FindingJson<'a> {
        let state = match finding.state {
            FindingState::Good => "good",
            FindingState::Torn => "torn",
            FindingState::Repairable => "repairable",
            FindingState::Damaged => "damaged",
            FindingState::Newer => "newer",
        };
        FindingJson { file: &finding.file, offset: finding.offset, state, what: &finding.what }
    }
}

impl From<&Totals> for TotalsJson {
    fn from(totals: &Totals) -> TotalsJson {
        let Totals { segments, snapshots, batches, entries, hard_states, lost_entries, .. } =
            *totals;
        let Totals { repairables, damages, newer, level, .. } = *totals;
        TotalsJson {
            segments,
            snapshots,
            batches,
            entries,
            hard_states,
            lost_entries,
            repairables,
            damages,
            newer,
            level: level.machine,
        }
    }
}

/// Finds the data directory, given itself or its segment directory.
fn data_directory(dir: &Path) -> Result<PathBuf, CliError> {
    // A damaged data directory may lack some files, so any one of the files `NODE`, `LOG` and
    // `PEERS` is enough to recognise a data directory.
    let is_data = |directory: &Path| {
        [IDENTITY, "LOG", "PEERS"].iter().any(|name| directory.join(name).is_file())
    };
    if is_data(dir) {
        return Ok(dir.to_owned());
    }
    if let Some(parent) = dir.parent().filter(|parent| is_data(parent)) {
        return Ok(parent.to_owned());
    }
    let inside = std::fs::read_dir(dir).map_err(|error| CliError::file(dir, "read", &error))?;
    let nodes = inside.flatten().map(|entry| entry.path()).filter(|path| is_data(path));
    let mut nodes = nodes.map(|path| path.display().to_string()).collect::<Vec<_>>();
    nodes.sort();
    let what =
        format!("{} is not a node's data directory: it has no {IDENTITY} file", dir.display());
    let failure = CliError::new(Exit::Error, what);
    Err(match nodes.first() {
        Some(node) => {
            failure.hint(format!("`quorate dev` keeps each node in a subdirectory, such as {node}"))
        }
        None => failure,
    })
}

/// The file with the identity of a node.
const IDENTITY: &str = "NODE";
/// The hint for a node that does not start.
const REPLACE_HINT: &str = "move this directory elsewhere and start the node with an empty one; it will catch up from the other members";
