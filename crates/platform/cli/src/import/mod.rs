//! `quorate import` and `quorate propose --file`: send the rows of a file. Running either again on the
//! same file resumes it.
//!
//! The first pass (`scan`) validates every `row` of the `source` and hashes the file; if a row is
//! invalid, nothing is proposed. A `mapping` gives `csv` cells their meaning and their types. The
//! last pass (`runner`) sends batches in a `session`, within a sliding `window`, and writes the
//! `rejected` rows and the `report`. A `dry_run` applies the rows in memory instead.

mod csv;
mod dry_run;
mod earlier;
mod known_ids;
mod mapping;
mod progress;
mod rejected;
mod report;
mod row;
mod runner;
mod scan;
mod session;
mod source;
mod streams;
mod tasks;
mod window;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use quorate_api::header::format_session;
use quorate_api::outcome::{Rejection, RejectionCode};
use quorate_api::status_codes::Exit;
use quorate_client::RetryPolicy;
use quorate_machine::{Definition, did_you_mean};

use crate::context::{Context, monitored_client, parse_definition, pinned_client};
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
    /// A .csv or .jsonl file with the columns `id`, and `state` or `status`
    file: PathBuf,
    /// The machine to import into
    #[arg(long)]
    machine: String,
    /// What happens to the tasks that the import starts; required if the machine has any
    #[arg(long, value_name = "CHOICE")]
    tasks: Option<tasks::TaskChoice>,
    /// Allow imported instances to start the children of their states again; required if they could
    #[arg(long)]
    start_children: bool,
    /// Import instances even if a timer is overdue, and so fires immediately
    #[arg(long)]
    allow_overdue: bool,
    /// Import instances even if they are past a step with `undo`, which is then never undone
    #[arg(long)]
    skip_undo: bool,
    #[command(flatten)]
    rows: FileArgs,
}

/// What the rows of a file are.
#[derive(Copy, Clone, Debug)]
pub(crate) enum FileKind {
    Instances {
        tasks: Option<tasks::TaskChoice>,
        start_children: bool,
        allow_overdue: bool,
        skip_undo: bool,
    },
    Events {
        create: bool,
        allow_effects: bool,
    },
}

/// The flags of both commands.
#[derive(clap::Args, Debug)]
#[command(next_help_heading = "Files")]
pub(crate) struct FileArgs {
    /// Try the rows on an empty copy of the machine in memory, and change nothing
    #[arg(long, requires = "file")]
    dry_run: bool,
    /// Maximum number of instances with a proposal in flight
    #[arg(long, default_value_t = 1024, value_parser = clap::value_parser!(u64).range(1..=4096), value_name = "N")]
    inflight: u64,
    /// Where to write rejected rows [default: FILE.rejected.csv]
    #[arg(long, value_name = "FILE")]
    rejected: Option<PathBuf>,
    /// Raise this number to send a file from the start instead of resuming, e.g. after deleting its
    /// instances
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..), value_name = "N")]
    attempt: u32,
    #[command(flatten)]
    options: mapping::Options,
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
    let ImportArgs { file, machine, tasks, start_children, allow_overdue, skip_undo, rows } = args;
    let kind = FileKind::Instances { tasks, start_children, allow_overdue, skip_undo };
    send_file(context, global, &file, &machine, kind, rows).await
}

pub(crate) async fn send_file(
    context: &mut Context,
    global: &GlobalArgs,
    file: &Path,
    machine: &str,
    kind: FileKind,
    args: FileArgs,
) -> Result<Exit, CliError> {
    quorate_machine::check_name(machine)
        .map_err(|reason| CliError::usage(format!("`{machine}`: {reason}")))?;
    refuse_overwrite(file, args.rejected.as_deref())?;
    let mut source = Source::open(file, kind, args.options.clone())?;
    let mut progress = Progress::check(source.bytes);
    let mut found = scan(&source, machine, &mut progress)?;
    found.session = found.session.wrapping_add(u128::from(args.attempt - 1));
    if found.rows == 0 {
        warn(&format!("{} has no rows", source.path.display()));
    }
    let timeout = global.timeout(DEFAULT_TIMEOUT)?;
    let config = global.client()?.with_retry(RETRY_FOREVER);
    let session = Session {
        client: monitored_client(config.clone(), timeout)?,
        machine: machine.to_owned(),
        id: found.session,
        watchdog: Watchdog::new(timeout),
    };
    let definition = match session.definition(machine).await {
        Ok(definition) => parse_definition(&definition)?,
        Err(failure) => {
            progress.finish();
            return Err(failure);
        }
    };
    source.definition = Some(Arc::clone(&definition));
    check_types(&source, &definition, &mut progress)?;
    let unknown_rows = warn_unknown_names(&definition, &found);
    let file = source.path.to_string_lossy().into_owned();
    if args.dry_run {
        let counts = dry_run::run(&source, &definition, args.rejected, &mut progress)?;
        progress.finish();
        let Scan { rows, ids, ids_exact, events, targets, .. } = found;
        let machine = machine.to_owned();
        let report = DryRunReport {
            file,
            machine,
            dry_run: true,
            rows,
            ids,
            ids_exact,
            events,
            targets,
            counts,
        };
        report.write(&mut context.output)?;
        return Ok(Exit::Ok);
    }
    if unknown_rows + found.record_rows == found.rows && unknown_rows > 0 {
        let what = format!(
            "{machine} has none of the events or states in this file; nothing was proposed"
        );
        return Err(CliError::usage(what)
            .hint("check --machine, or translate the file's values with --map VALUE=NAME"));
    }
    context.client = pinned_client(config, timeout).await?;
    let client = context.client.clone();
    // The checks of a large file take time, which must not count as silence of the cluster.
    let session = Arc::new(Session { client, watchdog: Watchdog::new(timeout), ..session });
    match kind {
        FileKind::Instances { tasks, start_children, .. } => {
            if !start_children {
                tasks::refuse_children(&definition, &found)?;
            }
            tasks::prepare(&session, tasks).await?;
        }
        FileKind::Events { allow_effects: true, .. } => {}
        FileKind::Events { .. } => tasks::refuse_effects(&session).await?,
    }
    let mut report = Report {
        file,
        machine: machine.to_owned(),
        session: format_session(found.session),
        rows: found.rows,
        counts: Counts::default(),
        remaining: 0,
        rejected_file: None,
        elapsed_ms: 0,
        rows_per_s: 0,
    };
    let stopped_by = propose_all(&args, &source, session, progress, &mut report).await?;
    report.write(&mut context.output)?;
    let Some(Rejection { code, detail, .. }) = stopped_by else { return Ok(Exit::Ok) };
    let remaining = pluralize(report.remaining, "row", "rows");
    let what = format!("stopped with {remaining} remaining: {detail}");
    let remedy = if code == RejectionCode::QuotaExceeded {
        "raise the quota with `quorate storage set --quota SIZE`, or delete other instances"
    } else {
        "wait until it is resumed"
    };
    let hint =
        format!("{remedy}; then run the same command again to resume; no row is applied twice");
    Err(CliError::new(Exit::Rejected, what).hint(hint))
}

/// Converts every cell and item once, so that none fails after the first row has been proposed.
fn check_types(
    source: &Source,
    definition: &Definition,
    progress: &mut Progress,
) -> Result<(), CliError> {
    let mut rows = source.rows()?;
    for column in rows.unused_columns() {
        let fields = definition.context().iter().map(|field| field.name.as_str());
        warn(&format!(
            "column `{column}` is not imported: it is not a field of the context{}",
            suggest(column, fields)
        ));
    }
    while (!source.is_jsonl || !definition.streams().is_empty())
        && let Some(row) = rows.next_row()?
    {
        streams::check_items(definition, &row.fields)
            .map_err(|reason| source.invalid(row.line, &reason))?;
        progress.checked(row.number, rows.bytes_read());
    }
    Ok(())
}

fn suggest<'a>(name: &str, known: impl Iterator<Item = &'a str>) -> String {
    did_you_mean(name, known).map(|name| format!("; did you mean `{name}`?")).unwrap_or_default()
}

/// The last pass over the file: proposes all rows. It fills in `report` even if it fails. Returns
/// the transient rejection that has stopped the import, if any.
async fn propose_all(
    args: &FileArgs,
    source: &Source,
    session: Arc<Session>,
    mut progress: Progress,
    report: &mut Report,
) -> Result<Option<Rejection>, CliError> {
    let columns = source.rows()?.columns;
    session.open().await?;
    let start_index = session.committed().await;
    let mut rejected = RejectedFile::new(&source.path, args.rejected.clone(), &columns)?;
    progress.start(report.rows);
    let max_inflight = usize::try_from(args.inflight).unwrap_or(usize::MAX);
    let mut runner = Runner::new(
        Arc::clone(&session),
        start_index,
        max_inflight,
        &mut report.counts,
        &mut rejected,
    );
    let ran = runner.run(source, &mut progress).await;
    let completed = runner.completed();
    let earlier = std::mem::take(&mut runner.earlier);
    let stopped_by = runner.stopped_by.take();
    drop(runner);
    report.remaining = report.rows - report.counts.rows();
    report.set_time(progress.finish());
    if report.remaining > 0 {
        rejected.keep_rest(source, completed)?;
    }
    report.rejected_file = rejected.finish()?.map(|path| path.to_string_lossy().into_owned());
    if let Err(failure) = ran {
        let rows = report.counts.rows();
        note(&format!("stopped after {} of {} rows", number(rows), number(report.rows)));
        let resume = "run the same command again to resume; no row is applied twice";
        let hint =
            failure.hint.as_ref().map_or(resume.to_owned(), |it| format!("{it}; then {resume}"));
        return Err(failure.hint(hint));
    }
    if !source.is_unchanged() {
        let what = format!("{} was modified during the import", source.path.display());
        return Err(
            CliError::new(Exit::Error, what).hint("import a copy of the file that does not change")
        );
    }
    earlier.check(&session, args.attempt).await?;
    Ok(stopped_by)
}

/// Warns about events and states that the machine lacks, and returns the number of rows that use
/// them.
fn warn_unknown_names(definition: &Definition, found: &Scan) -> u64 {
    let states = || definition.states().map(|state| definition.state_name(state));
    // A wildcard cannot be proposed.
    let known = || definition.events().filter(|name| definition.knows_event(name));
    let events = (found.events.iter().filter(|(name, _)| !definition.knows_event(name)))
        .map(|(name, rows)| ("event", name, *rows, suggest(name, known())));
    let targets =
        (found.targets.iter().filter(|(name, _)| definition.parse_configuration(name).is_none()))
            .map(|(name, rows)| ("state", name, *rows, suggest(name, states())));
    let mut unknown_rows = 0;
    for (kind, name, rows, hint) in events.chain(targets) {
        let machine = definition.name();
        let count = pluralize(rows, "row", "rows");
        warn(&format!("{machine} has no {kind} `{name}`: {count} will be rejected{hint}"));
        unknown_rows += rows;
    }
    unknown_rows
}
