//! `import` proposes the rows of a file in two passes. The first pass checks every row and computes the hash of the file; if a row is invalid, nothing is
//! proposed. The second pass proposes the rows. A second import of the same file continues the first one.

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
use quorate_api::meaning::Exit;
use quorate_client::RetryPolicy;

use crate::context::{Context, Vocabulary, monitored_client};
use crate::error::CliError;
use crate::import::progress::Progress;
use crate::import::rejected::{RejectedFile, refuse_overwrite};
use crate::import::report::{Counts, DryReport, Report};
use crate::import::runner::Runner;
use crate::import::scan::{Scan, scan};
use crate::import::session::{Session, Watchdog};
use crate::import::source::Source;
use crate::options::GlobalArgs;
use crate::output::stderr::{note, warn};
use crate::output::{number, pluralize};

#[derive(clap::Args, Debug)]
pub(crate) struct ImportArgs {
    /// A CSV or .jsonl file. A CSV file needs an `id` column. It also needs an `event` or `to` column. Other columns become the proposal's data
    file: PathBuf,
    /// The name of the state machine to import the rows into
    #[arg(long)]
    machine: String,
    /// Only check and count the rows
    #[arg(long)]
    dry_run: bool,
    /// The number of instances that get proposals at the same time
    #[arg(long, default_value_t = 1024, value_parser = clap::value_parser!(u64).range(1..=4096), value_name = "N")]
    inflight: u64,
    /// The file for rejected rows [default: FILE.rejected.csv]
    #[arg(long, value_name = "FILE")]
    rejected: Option<PathBuf>,
}

/// An import fails after this time without any answer, unless the user chose another time.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(60);
/// The retry policy of an import: unlimited attempts, because `--timeout` limits the time without an answer.
const RETRY_FOREVER: RetryPolicy = RetryPolicy::new()
    .with_max_attempts(u32::MAX)
    .with_backoff(Duration::from_millis(20), Duration::from_millis(500));

pub(crate) async fn run(
    context: &mut Context,
    global: &GlobalArgs,
    args: ImportArgs,
) -> Result<Exit, CliError> {
    let machine = &args.machine;
    quorate_machine::check_name(machine).map_err(|why| CliError::usage(format!("`{machine}`: {why}")))?;
    refuse_overwrite(&args.file, args.rejected.as_deref())?;
    let source = Source::open(&args.file)?;
    let mut progress = Progress::check(source.bytes);
    let found = scan(&source, machine, &mut progress)?;
    if found.rows == 0 {
        warn(&format!("{} has no rows", source.path.display()));
    }
    // From here on, the import retries failed calls. It gives up when the cluster has not answered for the duration set by `--timeout`.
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
            if failure.exit == Exit::NotFound {
                return Err(context.with_machine_hint(failure, machine).await);
            }
            return Err(failure);
        }
    };
    let unknown_rows = warn_unknown_names(&definition, &found);
    let file = source.path.to_string_lossy().into_owned();
    if args.dry_run {
        progress.finish();
        let Scan { rows, ids, ids_exact, events, targets, .. } = found;
        let machine = args.machine;
        let report = DryReport { file, machine, dry_run: true, rows, ids, ids_exact, events, targets };
        report.write(&mut context.output)?;
        return Ok(Exit::Ok);
    }
    if unknown_rows == found.rows && unknown_rows > 0 {
        let what = format!("{machine} has none of the events and states in this file: nothing was proposed");
        return Err(CliError::usage(what)
            .hint("check the name of the machine: `quorate machine list` lists all machines"));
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
    let mut runner = Runner::new(session, start_index, max_inflight, &mut report.counts, &mut rejected);
    let ran = runner.run(source, &mut progress).await;
    let answered = runner.answered();
    drop(runner);
    report.set_time(progress.finish());
    if ran.is_err() {
        rejected.keep_rest(source, answered)?;
    }
    report.rejected_file = rejected.finish()?.map(|path| path.to_string_lossy().into_owned());
    if let Err(failure) = ran {
        let rows = report.counts.rows();
        note(&format!("stopped after {} of {} rows", number(rows), number(report.rows)));
        return Err(
            failure.hint("run the same command again to continue: answered rows are not applied again")
        );
    }
    if !source.is_unchanged() {
        let what = format!("{} was changed while it was imported", source.path.display());
        return Err(CliError::new(Exit::Error, what).hint("import a copy of the file that does not change"));
    }
    Ok(())
}

/// Prints a warning for each event or state that appears in the imported file but not in the machine definition. Returns the number of rows that use
/// these unknown names. Those rows will be rejected.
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
