//! `quorate recover`: inspects the surviving nodes of a cluster that has lost its quorum, and with
//! `--into` creates a new cluster from the most up-to-date one.

use std::fs::OpenOptions;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use humantime::{FormattedDuration, format_duration};
use quorate::ClusterId;
use quorate::recovery::{DataLoss, NodeData, Recovered, Survey, Survivor};
use quorate_api::diagnosis::MIN_LOG_TIME_OFFSET_MS;
use quorate_api::status_codes::Exit;
use quorate_machine::{Command, MAX_FEATURE_LEVEL};
use quorate_server::verify_store;
use quorate_wal::{NodeRecord, RealDisk};
use serde::Serialize;

use crate::error::CliError;
use crate::output::Output;
use crate::output::stderr::{note, warn};

const STEPS: &str = "\
Nodes that are merely down need no recovery. If a quorum is permanently lost:
  1. Make sure that the lost nodes cannot come back, or clients could write to two clusters.
  2. Stop the surviving nodes, and copy or mount all their data directories on one host.
  3. Run `quorate recover DIR...`. It says which writes may be lost, and prints the next command.
  4. Add your [listen], [tls] and [access] settings to the new recovered.toml, and start the node.
     Without TLS, it checks no tokens or roles.
If no disk has survived, use `quorate backup restore`.";

#[derive(clap::Args, Debug)]
#[command(after_long_help = STEPS)]
pub(crate) struct RecoverArgs {
    /// The data directories of all surviving nodes, or copies of them; the nodes must be stopped
    #[arg(required = true, value_name = "DIR")]
    dirs: Vec<PathBuf>,
    /// Create the new cluster in this directory; without this flag, nothing is modified
    #[arg(long, value_name = "NEW-DIR", requires = "abandon")]
    into: Option<PathBuf>,
    /// The id of the lost cluster, to confirm that writes stored only on the missing nodes are lost
    #[arg(long, value_name = "CLUSTER", requires = "into")]
    abandon: Option<String>,
}

/// The JSON report that `quorate recover` prints if `--into` is not given. It describes the data
/// directories of the surviving nodes, and the writes that a recovery may lose.
#[derive(Serialize)]
struct SurveyJson {
    cluster: Option<String>,
    survivors: Vec<SurvivorJson>,
    best: Option<u64>,
    /// The writes that may be lost, as a text.
    loss: String,
    /// Whether it is certain that the recovery loses no write.
    nothing_lost: bool,
    /// Why no new cluster can be made from these data directories. `None` if the recovery is
    /// possible.
    refused: Option<String>,
}

/// A data directory in the JSON output.
#[derive(Serialize)]
struct SurvivorJson {
    directory: String,
    node: Option<u64>,
    cluster: Option<String>,
    term: Option<u64>,
    last: Option<EntryJson>,
    snapshot: Option<EntryJson>,
    voters: Vec<u64>,
    voters_outgoing: Vec<u64>,
    damage: Option<String>,
}

#[derive(Serialize)]
struct EntryJson {
    term: u64,
    index: u64,
}

/// The JSON output with `--into`: the new cluster.
#[derive(Serialize)]
struct RecoveredJson {
    cluster: String,
    token: String,
    node: u64,
    directory: String,
    settings: String,
}

pub(crate) fn run(output: &mut Output, args: &RecoverArgs) -> Result<Exit, CliError> {
    let survey = Survey::open_verified(&args.dirs, MAX_FEATURE_LEVEL, |state| {
        // A store that is missing shows in the table anyway.
        let verified = verify_store(state).map(drop);
        verified.inspect_err(|error| warn(&format!("{}: {error}", state.display())))
    });
    if args.dirs.iter().any(|dir| is_of_earlier_level(dir)) {
        warn(
            "this release may apply the entries of an earlier one with other results; to avoid that, recover and start the cluster with that release, and then upgrade by the guide",
        );
    }
    let Some(into) = &args.into else { return print_survey(output, &survey, &args.dirs) };
    let named = args.abandon.as_deref().unwrap_or_default();
    let abandon = named.parse::<ClusterId>().map_err(|_| {
        CliError::usage(format!("--abandon {named}: a cluster id has 32 hex digits"))
            .hint("run `quorate recover DIR...` to see the id and which writes may be lost")
    })?;
    let recovered = survey.recover_with(into, abandon, &[Command::PauseCluster]);
    let recovered = recovered.map_err(|error| {
        CliError::new(Exit::Error, error.to_string())
            .hint("run `quorate recover DIR...` to see the state of each directory")
    })?;
    if let Some(ahead) = time_ahead(&recovered) {
        warn(&format!(
            "log time is {ahead} ahead of this host's clock, so timers will be wrong. If the clock is right, start the new cluster, back it up, and restore the backup with --reset-time"
        ));
    }
    show_cluster(
        output,
        &recovered,
        "The old directories keep their data, but nodes now refuse to start on them.",
    )
}

fn is_of_earlier_level(dir: &Path) -> bool {
    let record = RealDisk::read_only(dir).and_then(|disk| NodeRecord::read(&disk));
    let cluster = record.ok().flatten().and_then(|record| record.cluster);
    cluster.is_some_and(|it| it.baseline.level.machine < MAX_FEATURE_LEVEL)
}

/// How far the old cluster's log time was ahead of this host's clock, if enough to report.
pub(crate) fn time_ahead(recovered: &Recovered) -> Option<FormattedDuration> {
    let ahead = Duration::from_secs(recovered.time_ahead.as_secs());
    (ahead >= Duration::from_millis(MIN_LOG_TIME_OFFSET_MS)).then(|| format_duration(ahead))
}

/// Writes the settings for the first node of a new cluster, and shows how to start it.
pub(crate) fn show_cluster(
    output: &mut Output,
    recovered: &Recovered,
    remark: &str,
) -> Result<Exit, CliError> {
    let settings = write_settings(recovered)?;
    if !output.is_table() {
        output.value(&RecoveredJson {
            cluster: recovered.cluster.to_string(),
            token: recovered.token.clone(),
            node: recovered.node.get(),
            directory: recovered.directory.display().to_string(),
            settings: settings.display().to_string(),
        })?;
        return Ok(Exit::Ok);
    }
    let Recovered { cluster, node, directory, .. } = recovered;
    output.line(&format!(
        "created cluster {cluster} in {}, with {node} as its only member",
        directory.display()
    ))?;
    note(&format!(
        "Start it, then add more members, each with an empty data directory:\n  \
         quorate server --config {}\n  quorate server --join HOST:PEER-PORT --data-dir EMPTY-DIR\n\
         If the cluster uses TLS, add --certs DIR to each command. Otherwise give each node the cluster.token from the settings file.\n\
         Keep a copy of the settings file elsewhere; the node needs it if it loses its disk.\n\
         The cluster starts paused, and can be read and exported. Once it is safe to repeat its open tasks, run `quorate cluster resume`.\n{remark}",
        settings.display()
    ));
    Ok(Exit::Ok)
}

/// Prints the state of each surviving node's data directory. If these directories can still be
/// recovered into a new cluster, also prints the `quorate recover` command for that.
fn print_survey(output: &mut Output, survey: &Survey, dirs: &[PathBuf]) -> Result<Exit, CliError> {
    let refused = survey.check().err().map(|refusal| refusal.to_string());
    let best = survey.best();
    let loss = survey.data_loss();
    if output.is_table() {
        let rows = survey.survivors().iter().map(|survivor| row(survivor, best)).collect();
        output.table(&["NODE", "TERM", "LAST", "SNAPSHOT", "VOTERS", "DATA", "DIRECTORY"], rows)?;
    } else {
        output.value(&SurveyJson {
            cluster: best.map(|best| best.cluster.to_string()),
            survivors: survey.survivors().iter().map(survivor_json).collect(),
            best: best.map(|best| best.node.get()),
            loss: loss.to_string(),
            nothing_lost: loss == DataLoss::None,
            refused: refused.clone(),
        })?;
    }
    if let Some(refused) = refused {
        return Err(CliError::new(Exit::Error, refused));
    }
    if let Some(mark) = survey.tombstone() {
        note(&format!(
            "these directories were already recovered: cluster {} was created from {}. If that command was interrupted, it is safe to run it again",
            mark.cluster, mark.founder
        ));
        return Ok(Exit::Ok);
    }
    let Some(best) = best else { return Ok(Exit::Ok) };
    let dirs: Vec<String> = dirs.iter().map(|dir| dir.display().to_string()).collect();
    note(&format!(
        "A cluster recovered from {} would lack {loss}.\nIt may also apply writes that were never acknowledged.\n\
         Nothing was changed. If no other node can ever come back, run:\n  \
         quorate recover {} --into NEW-DIR --abandon {}",
        best.node,
        dirs.join(" "),
        best.cluster
    ));
    Ok(Exit::Ok)
}

fn row(survivor: &Survivor, best: Option<&NodeData>) -> Vec<String> {
    let directory = survivor.directory.display().to_string();
    let Ok(found) = &survivor.data else {
        let unknown = || String::from("-");
        return vec![
            unknown(),
            unknown(),
            unknown(),
            unknown(),
            unknown(),
            "unusable".to_owned(),
            directory,
        ];
    };
    let data = match found.damage() {
        Some(_) => "damaged",
        None if found.tombstone.is_some() => "given up",
        None if best.is_some_and(|best| best.node == found.node) => "best",
        None => "intact",
    };
    vec![
        found.node.to_string(),
        found.term().0.to_string(),
        found.last().to_string(),
        found.snapshot().map_or("none".to_owned(), |last| last.to_string()),
        voters(found),
        data.to_owned(),
        directory,
    ]
}

/// The voters. During a change of the membership: the outgoing and the new voters.
fn voters(found: &NodeData) -> String {
    let list = |ids: &mut dyn Iterator<Item = u64>| {
        ids.map(|id| id.to_string()).collect::<Vec<_>>().join(",")
    };
    let membership = &found.membership;
    let now = list(&mut membership.voters.iter().map(|node| node.get()));
    if membership.voters_outgoing.is_empty() {
        return now;
    }
    format!("{} to {now}", list(&mut membership.voters_outgoing.iter().map(|node| node.get())))
}

fn survivor_json(survivor: &Survivor) -> SurvivorJson {
    let directory = survivor.directory.display().to_string();
    match &survivor.data {
        Ok(found) => {
            let last = found.last();
            SurvivorJson {
                directory,
                node: Some(found.node.get()),
                cluster: Some(found.cluster.to_string()),
                term: Some(found.term().0),
                last: Some(EntryJson { term: last.term.0, index: last.index.0 }),
                snapshot: found
                    .snapshot()
                    .map(|id| EntryJson { term: id.term.0, index: id.index.0 }),
                voters: found.membership.voters.iter().map(|node| node.get()).collect(),
                voters_outgoing: found
                    .membership
                    .voters_outgoing
                    .iter()
                    .map(|node| node.get())
                    .collect(),
                damage: found.damage().map(|damage| damage.to_string()),
            }
        }
        Err(error) => SurvivorJson {
            directory,
            node: None,
            cluster: None,
            term: None,
            last: None,
            snapshot: None,
            voters: Vec::new(),
            voters_outgoing: Vec::new(),
            damage: Some(error.to_string()),
        },
    }
}

/// Writes the settings for the first node of the new cluster into its data directory.
fn write_settings(recovered: &Recovered) -> Result<PathBuf, CliError> {
    let Recovered { token, node, directory, .. } = recovered;
    let path = directory.join(SETTINGS_FILE);
    let whole = directory.canonicalize().unwrap_or_else(|_| directory.clone());
    let text = format!(
        "# The first node of the recovered cluster. Add [listen] and the other settings of your nodes.\n\
         # Do not list members here: `quorate server --join` adds the other nodes.\n\
         [node]\nid = {}\ndata_dir = {}\n\n[cluster]\ntoken = \"{token}\"\n",
        node.get(),
        toml_text(&whole)
    );
    // Do not overwrite existing settings: the user may have edited them after an earlier run.
    if !path.exists() {
        // The token is a secret, so only the owner can read the file.
        let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&path);
        let written = file.and_then(|mut file| file.write_all(text.as_bytes()));
        written.map_err(|error| CliError::file(&path, "write", &error))?;
    }
    Ok(path)
}

/// A path as a TOML string.
fn toml_text(path: &Path) -> String {
    serde_json::Value::from(path.display().to_string()).to_string()
}

/// The settings of the new cluster's first node.
const SETTINGS_FILE: &str = "recovered.toml";
