//! Replies as text, in which the model states what it expects. The trace shows the same text.

use quorate_api::migration::MigrationCounts;
use quorate_api::task::{Lease, LeaseStatus, ReportStatus};
use quorate_machine::task::TaskReply;
use quorate_machine::{DefineOutcome, MigratedGroup, Reply, TableOutcome};

pub(super) const ABANDONED: &str = "abandoned";
pub(super) const DEFERRED: &str = "deferred";
pub(super) const DEFINED: &str = "defined";
pub(super) const DELETED: &str = "deleted";
pub(super) const DONE: &str = "done";
pub(super) const IGNORED: &str = "ignored";
pub(super) const UPDATED: &str = "updated";

pub(in crate::declared) fn of_reply(reply: &Reply) -> String {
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
        Reply::Repaired(step) => repaired(step.repaired, step.failed.iter().map(|(id, _)| *id)),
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
        Reply::Migrated(it) => {
            let groups = it.groups.iter().map(MigrationGroup::from).collect();
            migrated(
                it.version,
                &MigrationTotals { moved: it.moved, failed: it.failed, groups },
                it.next.is_some(),
            )
        }
        Reply::Bulk(step) => {
            let counts = &step.counts;
            let counts = BulkCounts {
                committed: counts.committed,
                ignored: counts.ignored,
                deferred: counts.deferred,
                rejected: counts.rejected,
                skipped: counts.skipped,
            };
            bulk(&counts, step.cursor.is_some())
        }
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

pub(super) fn repaired(repaired: u64, failed: impl IntoIterator<Item = u64>) -> String {
    format!("{repaired} repaired, but not {:?}", Vec::from_iter(failed))
}

/// `steps` are the results of all steps, or only that of the `failed` one.
pub(super) fn transacted(failed: Option<u64>, steps: &[String]) -> String {
    let steps = steps.join("; ");
    failed.map_or(format!("all done: {steps}"), |step| format!("step {step} failed: {steps}"))
}

/// What a step of a migration has done.
#[derive(Default)]
pub(super) struct MigrationTotals {
    pub(super) moved: u64,
    pub(super) failed: u64,
    pub(super) groups: Vec<MigrationGroup>,
}

/// A [`MigratedGroup`] without the reason for a refusal, of which an instance may have several.
#[derive(Debug)]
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

pub(super) fn migrated(version: u64, counts: &MigrationTotals, has_more: bool) -> String {
    let MigrationTotals { moved, failed, groups } = counts;
    format!("{moved} migrated to version {version}, {failed} failed, more: {has_more}, {groups:?}")
}

/// What a step of a bulk operation has done with the instances that match.
#[derive(Default)]
pub(super) struct BulkCounts {
    pub(super) committed: u64,
    pub(super) ignored: u64,
    pub(super) deferred: u64,
    pub(super) rejected: u64,
    pub(super) skipped: u64,
}

pub(super) fn bulk(counts: &BulkCounts, has_more: bool) -> String {
    let BulkCounts { committed, ignored, deferred, rejected, skipped } = counts;
    format!(
        "{committed} committed, {ignored} ignored, {deferred} deferred, \
         {rejected} rejected, {skipped} skipped, more: {has_more}"
    )
}
