//! Starts a bulk job and shows its progress, for all commands that have one.

use std::time::{Duration, Instant};

use quorate_api::bulk::{BulkCounts, BulkFailure, BulkJob, BulkStatus};
use quorate_api::status_codes::Exit;
use quorate_api::text::escape;
use quorate_client::request::BulkOperation;

use crate::context::Context;
use crate::error::CliError;
use crate::output::number;
use crate::output::stderr::note;
use crate::signals::Signals;

const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

/// The flags of all commands that start a job.
#[derive(clap::Args, Debug)]
pub(crate) struct JobArgs {
    /// Only show what would happen
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Start the job, and do not wait for it
    #[arg(long, conflicts_with = "dry_run")]
    detach: bool,
    /// The user you are acting for, recorded in the histories
    #[arg(long, value_name = "NAME")]
    actor: Option<String>,
}

impl JobArgs {
    /// Returns the job once it has ended. With `--detach`, shows the job and returns `None`.
    pub(crate) async fn run(
        &self,
        context: &mut Context,
        mut operation: BulkOperation,
    ) -> Result<Option<BulkJob>, CliError> {
        if let Some(actor) = &self.actor {
            operation = operation.actor(actor);
        }
        // A signal must not look like a clean abort once the request may have left.
        let mut signals = Signals::new()?;
        let started = tokio::select! {
            started = operation.start() => started.map_err(CliError::from_write),
            () = signals.stop_or_hang_up() => {
                Err(CliError::new(if self.dry_run { Exit::Error } else { Exit::Unknown }, "interrupted"))
            }
        };
        let job = started.map_err(|failure| {
            if failure.exit != Exit::Unknown {
                return failure;
            }
            failure.hint("`quorate bulk list` shows whether the job has started")
        })?;
        if !self.detach {
            return wait(context, job).await.map(Some);
        }
        let shown = if context.output.is_table() {
            context
                .output
                .line(&format!("started job {0}; `quorate bulk wait {0}` waits for it", job.id))
        } else {
            context.output.value(&job)
        };
        shown.map(|()| None).map_err(CliError::after_applied)
    }
}

/// Reports the progress of a job until it has ended.
pub(crate) async fn wait(context: &Context, job: BulkJob) -> Result<BulkJob, CliError> {
    if job.status != BulkStatus::Running {
        return Ok(job);
    }
    let id = job.id;
    let mut signals = Signals::new()?;
    let mut next_note = Instant::now();
    let report = |job: &BulkJob| {
        if Instant::now() >= next_note {
            next_note = Instant::now() + PROGRESS_INTERVAL;
            let total = job.total.map(|it| format!(" of up to {}", number(it))).unwrap_or_default();
            let [scanned, changed] = [job.counts.scanned, job.counts.changed].map(number);
            note(&format!("job {id}: scanned {scanned}{total}, changed {changed}"));
        }
    };
    let cause = tokio::select! {
        result = context.client.wait_for_bulk_job(job, report) => match result {
            Ok(job) => return Ok(job),
            Err(error) => CliError::from(error).message,
        },
        () = signals.stop_or_hang_up() => "interrupted".to_owned(),
    };
    Err(CliError::new(Exit::Applied, format!("{cause}; job {id} continues in the cluster"))
        .hint(format!("use `quorate bulk wait {id}` or `quorate bulk cancel {id}`")))
}

/// Prints the counts of a job and its first failures.
pub(crate) fn show(context: &mut Context, job: &BulkJob) -> Result<(), CliError> {
    let shown = if context.output.is_table() {
        let BulkCounts { scanned, changed, ignored, deferred, failed } = job.counts;
        let row = [scanned, changed, ignored, deferred, failed].map(number).to_vec();
        context.output.table(&["SCANNED", "CHANGED", "IGNORED", "DEFERRED", "FAILED"], vec![row])
    } else {
        context.output.value(job)
    };
    for BulkFailure { id, error } in &job.failures {
        note(&escape(&format!("{id}: {}: {}", error.code, error.message)));
    }
    if job.id == 0 {
        note("this was a dry run; nothing was changed");
        return shown;
    }
    shown.map_err(CliError::after_applied)
}

/// Fails if a job has stopped early.
pub(crate) fn check_completed(job: &BulkJob) -> Result<(), CliError> {
    let what = match &job.error {
        Some(error) => format!("job {} has failed: {}", job.id, escape(&error.message)),
        None if job.status == BulkStatus::Cancelled => format!("job {} was cancelled", job.id),
        None => return Ok(()),
    };
    Err(CliError::new(Exit::Error, what).hint("its changes so far remain"))
}
