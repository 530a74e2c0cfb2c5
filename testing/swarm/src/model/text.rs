//! Replies as text, in which the model states what it expects. The trace shows the same text.

use quorate_api::bulk::{BulkCounts, BulkStatus};
use quorate_api::migration::MigrationCounts;
use quorate_api::task::{Lease, LeaseStatus, ReportStatus};
use quorate_machine::task::TaskReply;
use quorate_machine::{BulkJob, DefineOutcome, MigratedGroup, Reply, TableOutcome};

pub(super) const ABANDONED: &str = "abandoned";
pub(super) const DEFERRED: &str = "deferred";
pub(super) const DEFINED: &str = "defined";
pub(super) const DELETED: &str = "deleted";
pub(super) const DONE: &str = "done";
pub(super) const IGNORED: &str = "ignored";
pub(super) const UPDATED: &str = "updated";

pub(crate) fn of_reply(reply: &Reply) -> String {
    match reply {
        Reply::Defined(it)
            if matches!(it.outcome, DefineOutcome::New | DefineOutcome::Unchanged) =>
        {
            DEFINED.to_owned()
        }
        Reply::Created(it) => created(&it.state, it.version),
        Reply::Committed(it) => proposed(it.created, &moved(&it.to, it.revision)),
        Reply::Ignored(it) => proposed(it.created, IGNORED),
        Reply::Rejected(rejected) => rejected.reason.code().as_str().to_owned(),
        Reply::Task(TaskReply::Polled { results, leases, .. }) => {
            polled(results.iter().map(|it| it.result), leases)
        }
        Reply::Task(TaskReply::Renewed(results)) => renewed(results.iter().map(|it| it.status)),
        Reply::Deferred(it) => proposed(it.created, DEFERRED),
        Reply::Appended(it) => appended(it.offset, it.length),
        Reply::Abandoned => ABANDONED.to_owned(),
        Reply::Task(TaskReply::Retried(step)) => format!("{step:?}"),
        Reply::Task(TaskReply::Done) => UPDATED.to_owned(),
        Reply::Table(it) if it.outcome == TableOutcome::Done => DONE.to_owned(),
        Reply::Deleted(_) => DELETED.to_owned(),
        Reply::Transacted(it) => {
            transacted(it.failed, &it.replies.iter().map(of_reply).collect::<Vec<_>>())
        }
        Reply::Job(it) => of_job(it),
        Reply::Defined(_) | Reply::Table(_) | Reply::Dropped { .. } => format!("{reply:?}"),
    }
}

pub(super) fn created(leaf: &str, version: u64) -> String {
    format!("created in {leaf} of version {version}")
}

pub(super) fn moved(leaf: &str, revision: u64) -> String {
    format!("moved to {leaf}, revision {revision}")
}

pub(super) fn appended(offset: u64, length: u64) -> String {
    format!("appended at {offset}, length {length}")
}

pub(super) fn proposed(is_created: bool, result: &str) -> String {
    if is_created { format!("created and {result}") } else { result.to_owned() }
}

pub(super) fn polled(results: impl IntoIterator<Item = ReportStatus>, leases: &[Lease]) -> String {
    let results: Vec<_> = results.into_iter().map(ReportStatus::as_str).collect();
    let leases: Vec<_> = leases.iter().map(Lease::to_string).collect();
    format!("reported [{}], leased [{}]", results.join(" "), leases.join(" "))
}

pub(super) fn renewed(results: impl Iterator<Item = LeaseStatus>) -> String {
    format!("renewed [{}]", results.map(LeaseStatus::as_str).collect::<Vec<_>>().join(" "))
}

/// `steps` are the results of all steps, or only that of the `failed` one.
pub(super) fn transacted(failed: Option<u64>, steps: &[String]) -> String {
    let steps = steps.join("; ");
    failed.map_or(format!("all done: {steps}"), |step| format!("step {step} failed: {steps}"))
}

/// A [`MigratedGroup`] without the reason for a refusal, of which an instance may have several.
#[derive(Clone, Debug)]
pub(super) struct MigrationGroup {
    pub(super) version: u64,
    pub(super) from: String,
    /// The new state, or the id of the first refused instance.
    pub(super) to: Result<String, String>,
    pub(super) instances: u64,
    pub(super) items: MigrationCounts,
}

impl From<&MigratedGroup> for MigrationGroup {
    fn from(group: &MigratedGroup) -> MigrationGroup {
        let MigratedGroup { version, state, outcome, instances, items, rules: _ } = group.clone();
        MigrationGroup { version, from: state, to: outcome.map_err(|(id, _)| id), instances, items }
    }
}

pub(super) fn of_job(it: &BulkJob) -> String {
    job(it.status, it.counts, &it.groups.iter().map(MigrationGroup::from).collect::<Vec<_>>())
}

/// Leaves out `scanned`, which depends on the indexes.
pub(super) fn job(status: BulkStatus, counts: BulkCounts, groups: &[MigrationGroup]) -> String {
    let BulkCounts { changed, ignored, deferred, failed, .. } = counts;
    format!(
        "{status:?}: {changed} changed, {ignored} ignored, {deferred} deferred, {failed} failed, {groups:?}"
    )
}
