//! `quorate import`: proposes the rows of a file. Running it again on the same file resumes it.
//!
//! The first pass (`scan`) validates every `row` of the `source` and hashes the file; if a row is
//! invalid, nothing is proposed. The second pass (`runner`) sends batches in a `session`, within a
//! sliding `window`, and writes the `rejected` rows and the `report`.

mod known_ids;
mod progress;
mod rejected;
mod report;
mod row;
mod runner;
mod scan;
mod session;
mod source;
mod window;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use quorate_api::definition::MachineDefinition;
use quorate_api::header::format_session;
use quorate_api::status_codes::Exit;
use quorate_client::RetryPolicy;

use crate::context::{Context, Vocabulary, monitored_client};
use crate::error::CliError;
use crate::import::progress::Progress;
use crate::import::rejected::{RejectedFile, refuse_overwrite};
use crate::import::report::{Counts, DryRunReport, Report};
use crate::import::runner::Runner;
use crate::import::scan::{Scan, scan};
use crate::import::session::{Session, Watchdog};
use crate::import::source::Source;
use crate::options::GlobalArgs;
use crate::output::stderr::{note, warn};
use crate::output::{number, pluralize};

#[derive(clap::Args, Debug)]
pub(crate) struct ImportArgs {
    /// A .csv or .jsonl file. CSV needs an `id` column and an `event` or `to` column; other columns
    /// become event data
    file: PathBuf,
    /// The machine to import into
    #[arg(long)]
    machine: String,
    /// Validate and count the rows without proposing them
    #[arg(long)]
    dry_run: bool,
    /// Maximum number of instances with a proposal in flight
    #[arg(long, default_value_t = 1024, value_parser = clap::value_parser!(u64).range(1..=4096), value_name = "N")]
    inflight: u64,
    /// Where to write rejected rows [default: FILE.rejected.csv]
    #[arg(long, value_name = "FILE")]
    rejected: Option<PathBuf>,
}

/// The default of `--timeout`: how long an import waits without any response.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(60);
/// Attempts are unlimited, because `--timeout` bounds the time without a response.
const RETRY_FOREVER: RetryPolicy = RetryPolicy::new()
    .with_max_attempts(u32::MAX)
    .with_backoff(Duration::from_millis(20), Duration::from_millis(500));

pub(crate) async fn run(
    context: &mut Context,
    global: &GlobalArgs,
    args: ImportArgs,
) -> Result<Exit, CliError> {
    let machine = &args.machine;
    quorate_machine::check_name(machine)
        .map_err(|reason| CliError::usage(format!("`{machine}`: {reason}")))?;
    refuse_overwrite(&args.file, args.rejected.as_deref())?;
    let source = Source::open(&args.file)?;
    let mut progress = Progress::check(source.bytes);
    let found = scan(&source, machine, &mut progress)?;
    if found.rows == 0 {
        warn(&format!("{} has no rows", source.path.display()));
    }
    let timeout = global.timeout(DEFAULT_TIMEOUT)?;
    let client = monitored_client(global, RETRY_FOREVER, timeout)?;
    let session = Arc::new(Session {
        client,
        machine: machine.clone(),
        id: found.session,
        watchdog: Watchdog::new(timeout),
    });
    let definition = match session.definition().await {
        Ok(definition) => definition,
        Err(failure) => {
            progress.finish();
            return Err(failure);
        }
    };
    let unknown_rows = warn_unknown_names(&definition, &found);
    let file = source.path.to_string_lossy().into_owned();
    if args.dry_run {
        progress.finish();
        let Scan { rows, ids, ids_exact, events, targets, .. } = found;
        let machine = args.machine;
        let report =
            DryRunReport { file, machine, dry_run: true, rows, ids, ids_exact, events, targets };
        report.write(&mut context.output)?;
        return Ok(Exit::Ok);
    }
    if unknown_rows == found.rows && unknown_rows > 0 {
        let what = format!(
            "{machine} has none of the events or states in this file; nothing was proposed"
        );
        return Err(CliError::usage(what)
            .hint("check --machine; `quorate machine list` shows all machines"));
    }
    let mut report = Report {
        file,
        machine: machine.clone(),
        session: format_session(found.session),
        rows: found.rows,
        counts: Counts::default(),
        rejected_file: None,
        elapsed_ms: 0,
        rows_per_s: 0,
    };
    propose_all(&args, &source, session, progress, &mut report).await?;
    report.write(&mut context.output)?;
    Ok(Exit::Ok)
}

/// The second pass over the file: proposes all rows. It fills in `report` even if it fails.
async fn propose_all(
    args: &ImportArgs,
    source: &Source,
    session: Arc<Session>,
    mut progress: Progress,
    report: &mut Report,
) -> Result<(), CliError> {
    let columns = source.rows()?.columns;
    session.open().await?;
    let start_index = session.committed().await;
    let mut rejected = RejectedFile::new(&source.path, args.rejected.clone(), &columns)?;
    progress.start(report.rows);
    let max_inflight = usize::try_from(args.inflight).unwrap_or(usize::MAX);
    let mut runner =
        Runner::new(session, start_index, max_inflight, &mut report.counts, &mut rejected);
    let ran = runner.run(source, &mut progress).await;
    let completed = runner.completed();
    drop(runner);
    report.set_time(progress.finish());
    if ran.is_err() {
        rejected.keep_rest(source, completed)?;
    }
    report.rejected_file = rejected.finish()?.map(|path| path.to_string_lossy().into_owned());
    if let Err(failure) = ran {
        let rows = report.counts.rows();
        note(&format!("stopped after {} of {} rows", number(rows), number(report.rows)));
        return Err(failure.hint("run the same command again to resume; no row is applied twice"));
    }
    if !source.is_unchanged() {
        let what = format!("{} was modified during the import", source.path.display());
        return Err(
            CliError::new(Exit::Error, what).hint("import a copy of the file that does not change")
        );
    }
    Ok(())
}

/// Warns about events and states that the machine lacks, and returns the number of rows that use
/// them.
fn warn_unknown_names(definition: &MachineDefinition, found: &Scan) -> u64 {
    let words = Vocabulary::of(definition);
    let mut unknown_rows = 0;
    let named = [("event", &words.events, &found.events), ("state", &words.states, &found.targets)];
    for (kind, known, names) in named {
        for (name, rows) in names.iter().filter(|(name, _)| !known.contains(name)) {
            let machine = &definition.machine;
            warn(&format!(
                "{machine} has no {kind} `{name}`: {} will be rejected",
                pluralize(*rows, "row", "rows")
            ));
            unknown_rows += rows;
        }
    }
    unknown_rows
}
