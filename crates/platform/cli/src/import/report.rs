//! The result of an import.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_api::outcome::Outcome;
use serde::Serialize;

use crate::error::CliError;
use crate::import::progress::rate;
use crate::output::{Output, number};

/// Rows by outcome.
#[derive(Clone, Default, Debug, Serialize)]
pub(crate) struct Counts {
    /// The number of instances that this import created.
    pub(crate) created: u64,
    /// The number of instances that existed before this import.
    pub(crate) existed: u64,
    /// Rows that made a transition, created their instance in its present state, or stored records.
    pub(crate) committed: u64,
    pub(crate) ignored: u64,
    pub(crate) deferred: u64,
    pub(crate) rejected: u64,
    /// The number of rejected rows for each rejection code.
    pub(crate) rejected_by_code: BTreeMap<String, u64>,
    /// Rows whose reply to an earlier import was replayed. They also count as committed, ignored or
    /// rejected.
    pub(crate) replayed: u64,
    /// Rows that an earlier import proposed, and whose replies have expired.
    pub(crate) reply_expired: u64,
}

/// The result of an import.
#[derive(Debug, Serialize)]
pub(crate) struct Report {
    pub(crate) file: String,
    pub(crate) machine: String,
    /// The session id of the requests.
    pub(crate) session: String,
    pub(crate) rows: u64,
    #[serde(flatten)]
    pub(crate) counts: Counts,
    /// The rows without an outcome, because the import has stopped at a transient rejection.
    pub(crate) remaining: u64,
    /// The file of the rejected rows, if there are any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) rejected_file: Option<String>,
    pub(crate) elapsed_ms: u64,
    pub(crate) rows_per_s: u64,
}

/// The result of a dry run.
#[derive(Debug, Serialize)]
pub(crate) struct DryRunReport {
    pub(crate) file: String,
    pub(crate) machine: String,
    pub(crate) dry_run: bool,
    pub(crate) rows: u64,
    pub(crate) ids: u64,
    /// False if the file has too many different ids to count; then `ids` is only a lower bound.
    pub(crate) ids_exact: bool,
    /// Rows by event.
    pub(crate) events: BTreeMap<String, u64>,
    /// Rows by target state or present state.
    pub(crate) targets: BTreeMap<String, u64>,
    #[serde(flatten)]
    pub(crate) counts: Counts,
}

impl Counts {
    /// Counts the outcome of a row, or `None` if its reply has expired. An outcome at or before
    /// `start_index` is from an earlier import. Returns the code and the detail of a rejection.
    pub(crate) fn add(
        &mut self,
        outcome: Option<Outcome>,
        start_index: u64,
    ) -> Option<(&'static str, String)> {
        let (count, index, reason) = match outcome {
            None => (&mut self.reply_expired, None, None),
            Some(Outcome::Created(created)) => (&mut self.committed, Some(created.index), None),
            Some(Outcome::Committed(committed)) => {
                (&mut self.committed, Some(committed.index), None)
            }
            Some(Outcome::Appended(appended)) => (&mut self.committed, Some(appended.index), None),
            Some(Outcome::Ignored(ignored)) => (&mut self.ignored, Some(ignored.index), None),
            Some(Outcome::Deferred(deferred)) => (&mut self.deferred, Some(deferred.index), None),
            Some(Outcome::Rejected(rejection)) => {
                let code = rejection.code.as_str();
                *self.rejected_by_code.entry(code.to_owned()).or_default() += 1;
                (&mut self.rejected, rejection.index, Some((code, rejection.detail)))
            }
        };
        *count += 1;
        self.replayed += u64::from(index.is_some_and(|index| index <= start_index));
        reason
    }

    fn outcome_rows(&self) -> impl Iterator<Item = Vec<String>> {
        let codes = self.rejected_by_code.iter();
        [
            row("committed", self.committed),
            row("ignored", self.ignored),
            row("deferred", self.deferred),
            row("rejected", self.rejected),
        ]
        .into_iter()
        .chain(codes.map(|(code, count)| row(&format!("- {code}"), *count)))
    }

    /// The number of completed rows.
    pub(crate) fn rows(&self) -> u64 {
        self.committed + self.ignored + self.deferred + self.rejected + self.reply_expired
    }
}

impl Report {
    pub(crate) fn set_time(&mut self, time: Duration) {
        self.elapsed_ms = u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        self.rows_per_s = rate(self.counts.rows(), time);
    }

    pub(crate) fn write(&self, output: &mut Output) -> Result<(), CliError> {
        if !output.is_table() {
            return output.value(self);
        }
        let counts = &self.counts;
        let mut rows = vec![
            row("rows", self.rows),
            row("instances created", counts.created),
            row("instances existing", counts.existed),
        ];
        rows.extend(counts.outcome_rows());
        if self.remaining > 0 {
            rows.push(row("remaining", self.remaining));
        }
        if counts.reply_expired > 0 {
            rows.push(row("sent earlier (reply expired)", counts.reply_expired));
        }
        if counts.replayed > 0 {
            rows.push(row("sent earlier (reply replayed)", counts.replayed));
        }
        let seconds = format!("{}.{:01} s", self.elapsed_ms / 1000, self.elapsed_ms % 1000 / 100);
        rows.push(vec!["elapsed".to_owned(), seconds]);
        rows.push(vec!["rate".to_owned(), format!("{} rows/s", number(self.rows_per_s))]);
        if let Some(file) = &self.rejected_file {
            rows.push(vec!["rejected rows file".to_owned(), file.clone()]);
        }
        output.table(&["MACHINE", &self.machine], rows)
    }
}

impl DryRunReport {
    pub(crate) fn write(&self, output: &mut Output) -> Result<(), CliError> {
        if !output.is_table() {
            return output.value(self);
        }
        let ids = if self.ids_exact {
            number(self.ids)
        } else {
            format!("more than {}", number(self.ids))
        };
        let mut rows = vec![row("rows", self.rows), vec!["ids".to_owned(), ids]];
        rows.extend(self.events.iter().map(|(name, count)| row(&format!("event {name}"), *count)));
        rows.extend(self.targets.iter().map(|(name, count)| row(&format!("to {name}"), *count)));
        rows.extend(self.counts.outcome_rows());
        output.table(&["DRY RUN", &self.machine], rows)
    }
}

fn row(name: &str, count: u64) -> Vec<String> {
    vec![name.to_owned(), number(count)]
}
