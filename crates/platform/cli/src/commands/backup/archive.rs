//! The commands for an archive, which can be a backup file. Only `init` needs a running cluster.

use std::path::Path;
use std::pin::pin;
use std::time::Duration;

use quorate::recovery::{Recovered, RestoreOptions};
use quorate_api::status_codes::Exit;
use quorate_server::{Archive, ArchiveError, ArchiveSummary, RestorableRange, RestorePoint};

use super::progress::ByteProgress;
use crate::context::Context;
use crate::error::CliError;
use crate::integrations::integrations;
use crate::output::stderr::{note, warn};
use crate::output::{Output, pluralize, timestamp};
use crate::time::utc_ms;

/// Parses `--to`: a number is a log index.
pub(super) fn parse_point(text: &str) -> Result<RestorePoint, String> {
    text.parse().map(RestorePoint::Index).or_else(|_| utc_ms(text).map(RestorePoint::Time))
}

pub(super) async fn init(context: &Context, url: &str) -> Result<Exit, CliError> {
    let status = context.client.cluster().await?;
    let cluster = status.cluster.and_then(|id| id.parse().ok());
    let cluster = cluster.ok_or_else(|| {
        CliError::new(Exit::Unavailable, "the node does not belong to a cluster yet")
    })?;
    let config = context.client.config().await?;
    let setting = config.settings.iter().find(|setting| setting.key == "backup.url");
    let expected = setting.map_or("", |setting| &setting.value);
    if expected.is_empty() || expected.trim_end_matches('/') != url.trim_end_matches('/') {
        let actual = if expected.is_empty() { "not set" } else { expected };
        let error = CliError::usage(format!(
            "the cluster would not use this location: its backup.url is {actual}"
        ));
        return Err(
            error.hint("a new location needs no `backup init`; set backup.url on every node")
        );
    }
    Archive::init(url, cluster, integrations()).await.map_err(failure)?;
    note(&format!(
        "{url} is ready for the cluster {cluster}; `quorate doctor` shows when the backup works"
    ));
    Ok(Exit::Ok)
}

pub(super) async fn list(output: &mut Output, url: &str) -> Result<Exit, CliError> {
    let summary =
        Archive::open(url, integrations()).map_err(failure)?.list().await.map_err(failure)?;
    show(output, &summary)
}

pub(super) async fn verify(output: &mut Output, url: &str) -> Result<Exit, CliError> {
    let archive = Archive::open(url, integrations()).map_err(failure)?;
    let summary = with_progress("checking", &archive, archive.verify()).await?;
    note("all objects are intact");
    show(output, &summary)
}

pub(super) async fn restore(
    url: &str,
    to: Option<RestorePoint>,
    branch: Option<String>,
    data_dir: &Path,
    options: RestoreOptions,
) -> Result<Recovered, CliError> {
    let mut archive = Archive::open(url, integrations()).map_err(failure)?;
    if let Some(branch) = branch {
        archive = archive.with_branch(branch);
    }
    let point = to.unwrap_or(RestorePoint::Latest);
    let restored =
        with_progress("restoring", &archive, archive.restore(point, data_dir, options)).await?;
    restored.warnings.iter().for_each(|warning| warn(warning));
    let time = timestamp(restored.time_ms);
    note(&format!("restored the log up to index {}, which was written at {time}", restored.index));
    if restored.purges > 0 {
        let purges = pluralize(restored.purges, "later purge", "later purges");
        note(&format!("the new cluster repeats {purges} when it starts"));
    }
    if archive.is_file() {
        note(
            "if the old cluster had a backup.url, set another on the new one. The old location and this file still hold the old data, which no purge in the new cluster reaches; delete them once you no longer need them",
        );
    } else {
        note(
            "set a new backup.url on every node of the new cluster; it refuses to write to this one",
        );
        note(&format!(
            "{url} still holds the old data, which only the old cluster expires or purges. Once that is permanently gone and the new one has a backup, delete the location with {}",
            deletion_advice(url)
        ));
    }
    Ok(restored.cluster)
}

fn deletion_advice(url: &str) -> String {
    let command = match url.split_once("://") {
        Some(("s3", _)) => "aws s3 rm --recursive",
        Some(("gs", _)) => "gcloud storage rm --recursive",
        Some(("az", _)) => "az storage remove --recursive",
        Some(_) | None => return "`rm -r`".to_owned(),
    };
    format!("`{command}`, and any old versions that the bucket keeps")
}

/// Shows how much of the archive `work` has read.
pub(super) async fn with_progress<T>(
    action: &'static str,
    archive: &Archive,
    work: impl Future<Output = Result<T, ArchiveError>>,
) -> Result<T, CliError> {
    let mut progress = ByteProgress::new(action, None);
    let mut work = pin!(work);
    loop {
        if let Ok(result) = tokio::time::timeout(Duration::from_millis(200), &mut work).await {
            return result.map_err(failure);
        }
        let (bytes, total) = archive.progress();
        progress.set(bytes, (total > 0).then_some(total));
    }
}

pub(super) fn show(output: &mut Output, summary: &ArchiveSummary) -> Result<Exit, CliError> {
    summary.warnings.iter().for_each(|warning| warn(warning));
    if let Some(index) = summary.fork_index {
        warn(&format!(
            "the archive is forked at index {index}; to restore a later moment, choose a history with --branch"
        ));
    } else if summary.ranges.len() > 1 {
        warn("the log has gaps; the moments between these ranges cannot be restored");
    }
    if !output.is_table() {
        output.value(summary)?;
        return Ok(Exit::Ok);
    }
    let row = |range: &RestorableRange| {
        let times = [range.first_ms, range.last_ms].map(timestamp);
        let indexes = [range.first_index, range.last_index].map(|index| index.to_string());
        [&times[..], &indexes, std::slice::from_ref(&range.branch)].concat()
    };
    let head = ["FROM", "TO", "FIRST INDEX", "LAST INDEX", "BRANCH"];
    output.table(&head, summary.ranges.iter().map(row).collect())?;
    note(&format!("cluster {}, {}", summary.cluster, pluralize(summary.bases, "base", "bases")));
    if let Some(base) = &summary.newest_base {
        let voters: Vec<_> = base.voters.iter().map(u64::to_string).collect();
        let mut facts = Vec::new();
        facts.extend(base.definitions.map(|count| pluralize(count, "definition", "definitions")));
        facts.extend(base.instances.map(|count| pluralize(count, "instance", "instances")));
        facts.push(format!("feature level {}", base.feature_level));
        facts.push(format!("voters {}", voters.join(",")));
        note(&format!("the newest base: {}", facts.join("; ")));
    }
    Ok(Exit::Ok)
}

#[expect(clippy::wildcard_enum_match_arm, reason = "the other messages say what to do")]
pub(super) fn failure(error: ArchiveError) -> CliError {
    let failure = CliError::new(Exit::Error, error.to_string());
    match error {
        ArchiveError::OtherFormat(_) => failure.hint("restore it with the version that wrote it"),
        ArchiveError::InvalidUrl(_) => CliError { exit: Exit::Usage, ..failure },
        ArchiveError::Empty => {
            failure.hint("check the URL. If the backup is new, `quorate doctor` shows whether it works")
        }
        ArchiveError::Store(_) => failure.hint(
            "check the URL, and the provider's environment variables, such as AWS_ACCESS_KEY_ID, AWS_ENDPOINT_URL and AWS_ALLOW_HTTP",
        ),
        ArchiveError::NotCovered { .. } => failure.hint(
            "a backup ends with the last change that it has, even if the cluster was idle afterwards. Omit --to for that state",
        ),
        ArchiveError::Broken { reaches_latest: true, .. } => {
            failure.hint("that is the newest state in the archive, so a restore needs no --to")
        }
        ArchiveError::Broken { cause, reachable: Some(range), .. } => {
            let mut hint = format!("to restore that moment, pass --to {}", range.last_index);
            if matches!(*cause, ArchiveError::Forked { .. }) {
                hint += ". To follow one history further, pass a --branch from `quorate backup list`";
            }
            failure.hint(hint)
        }
        _ => failure,
    }
}
