//! The commands for the archive of a continuous backup. They need no running cluster.

use std::path::Path;

use quorate::recovery::{Recovered, RestoreOptions};
use quorate_api::status_codes::Exit;
use quorate_server::{Archive, ArchiveError, ArchiveSummary, RestorableRange, RestorePoint};

use crate::error::CliError;
use crate::output::stderr::{note, warn};
use crate::output::{Output, pluralize, timestamp};
use crate::time::utc_ms;

/// Returns the argument if it names an archive rather than a backup file.
pub(super) fn url_of(source: &Path) -> Option<&str> {
    source.to_str().filter(|text| text.contains("://") || source.is_dir())
}

/// Parses `--to`: a number is a log index.
pub(super) fn parse_point(text: &str) -> Result<RestorePoint, String> {
    text.parse().map(RestorePoint::Index).or_else(|_| utc_ms(text).map(RestorePoint::Time))
}

pub(super) async fn list(output: &mut Output, url: &str) -> Result<Exit, CliError> {
    let summary = Archive::open(url).map_err(failure)?.list().await.map_err(failure)?;
    show(output, &summary)
}

pub(super) async fn verify(output: &mut Output, url: &str) -> Result<Exit, CliError> {
    let summary = Archive::open(url).map_err(failure)?.verify().await.map_err(failure)?;
    note("all objects are intact");
    show(output, &summary)
}

pub(super) async fn restore(
    url: &str,
    to: Option<RestorePoint>,
    data_dir: &Path,
    options: RestoreOptions,
) -> Result<Recovered, CliError> {
    let archive = Archive::open(url).map_err(failure)?;
    let point = to.unwrap_or(RestorePoint::Latest);
    let restored = archive.restore(point, data_dir, options).await.map_err(failure)?;
    let time = timestamp(restored.time_ms);
    note(&format!("restored the log up to index {}, which was written at {time}", restored.index));
    if restored.purges > 0 {
        let purges = pluralize(restored.purges, "later purge", "later purges");
        note(&format!("the new cluster repeats {purges} when it starts"));
    }
    note("set a new backup.url on every node of the new cluster; it refuses to write to this one");
    Ok(restored.cluster)
}

fn show(output: &mut Output, summary: &ArchiveSummary) -> Result<Exit, CliError> {
    if summary.ranges.len() > 1 {
        warn("the log has gaps; the moments between these ranges cannot be restored");
    }
    if !output.is_table() {
        output.value(summary)?;
        return Ok(Exit::Ok);
    }
    let row = |range: &RestorableRange| {
        let times = [range.first_ms, range.last_ms].map(timestamp);
        let indexes = [range.first_index, range.last_index].map(|index| index.to_string());
        [times, indexes].concat()
    };
    let head = ["FROM", "TO", "FIRST INDEX", "LAST INDEX"];
    output.table(&head, summary.ranges.iter().map(row).collect())?;
    note(&format!("cluster {}, {}", summary.cluster, pluralize(summary.bases, "base", "bases")));
    Ok(Exit::Ok)
}

#[expect(clippy::wildcard_enum_match_arm, reason = "the other messages say what to do")]
fn failure(error: ArchiveError) -> CliError {
    let failure = CliError::new(Exit::Error, error.to_string());
    match error {
        ArchiveError::Recovery(error) => super::not_restored(&error),
        ArchiveError::InvalidUrl(_) => CliError { exit: Exit::Usage, ..failure },
        ArchiveError::Empty => {
            failure.hint("check the URL. If the backup is new, `quorate doctor` shows whether it works")
        }
        ArchiveError::Store(_) => failure.hint(
            "check the URL, and the provider's environment variables, such as AWS_ACCESS_KEY_ID, AWS_ENDPOINT_URL and AWS_ALLOW_HTTP",
        ),
        ArchiveError::Damaged { .. } | ArchiveError::Incomplete(_) => {
            failure.hint("a restore needs only the last base before its moment, the log in between, and all later purges; so another --to may still work")
        }
        _ => failure,
    }
}
