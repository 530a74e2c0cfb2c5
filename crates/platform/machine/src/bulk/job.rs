//! The record of a bulk job.

use std::sync::Arc;

use quorate_api::bulk::{self as api, BulkCounts, BulkFailure, BulkKind, BulkStatus};
use serde::{Deserialize, Serialize};

use crate::error::{Failure, Reason};
use crate::migration::MigratedGroup;

/// The maximum number of failures that a bulk job lists. Further failures are only counted.
const MAX_FAILURES: usize = 10;
/// The maximum number of result groups (instances with the same outcome) that a migration lists.
const MAX_GROUPS: usize = 256;

/// A bulk job and its progress. Times are in milliseconds since the Unix epoch.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct BulkJob {
    /// The id of the bulk job. Later jobs have greater ids, and a dry run has the id 0.
    pub id: u64,
    /// The machine's name.
    pub machine: Arc<str>,
    /// The kind of operation.
    pub kind: BulkKind,
    /// A description of the action, for display.
    pub action: String,
    /// The principal that started the job. Histories record the job's changes under this name.
    pub actor: Option<String>,
    /// Whether only operators may start or cancel the job: it uses `force`, `skip_undo` or purge.
    pub is_privileged: bool,
    /// Whether the job has ended, and how.
    pub status: BulkStatus,
    /// Why the job has failed.
    pub error: Option<Reason>,
    /// When the job started.
    pub started_ms: u64,
    /// When the job ended.
    pub ended_ms: Option<u64>,
    /// An upper bound on the number of instances or incidents to scan, if one is known.
    pub total: Option<u64>,
    /// The numbers of scanned, changed and failed items so far.
    #[serde(with = "BulkCountsDef")]
    pub counts: BulkCounts,
    /// The ids of the first instances or incidents that have failed, with the reasons.
    pub failures: Vec<(String, Failure)>,
    /// For a migration, the version to which the instances move.
    pub version: Option<u64>,
    /// For a migration, the instances grouped by result.
    pub groups: Vec<MigratedGroup>,
    /// The cursor from which the next step of the bulk job resumes.
    pub position: BulkPosition,
}

/// The cursor of a bulk job.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct BulkPosition {
    /// The first event, incident or task number that is too new for the bulk job to visit.
    pub(super) end: u64,
    /// The id of the last instance that the job has visited.
    pub(super) after: Option<String>,
    /// The sequence number of the next incident or task that the bulk job visits.
    pub(super) next: u64,
    /// The number of consecutive steps that have stopped to wait for an instance to catch up.
    pub(super) retries: u64,
}

/// The storage encoding of `BulkCounts`, kept separate so that API changes cannot affect it.
#[derive(Serialize, Deserialize)]
#[serde(remote = "BulkCounts")]
struct BulkCountsDef {
    scanned: u64,
    changed: u64,
    ignored: u64,
    deferred: u64,
    failed: u64,
}

impl BulkJob {
    /// Whether the job has not ended yet.
    pub fn is_running(&self) -> bool {
        self.status == BulkStatus::Running
    }

    /// The id of the first instance that a migration has refused, and the reason.
    pub fn refusal(&self) -> Option<&(String, Reason)> {
        self.groups.iter().find_map(|group| group.outcome.as_ref().err())
    }

    pub(super) fn end(&mut self, status: BulkStatus, now_ms: u64) {
        self.status = status;
        self.ended_ms = Some(now_ms);
        self.position = BulkPosition::default();
    }

    pub(super) fn add_failure(&mut self, id: String, failure: Failure) {
        self.counts.failed += 1;
        if self.failures.len() < MAX_FAILURES {
            self.failures.push((id, failure));
        }
    }

    pub(super) fn add_group(&mut self, new: MigratedGroup) {
        match &new.outcome {
            Ok(_) => self.counts.changed += 1,
            Err((id, reason)) => self.add_failure(id.clone(), reason.clone().into()),
        }
        let to = new.outcome.as_ref().ok();
        let is_alike = |it: &&mut MigratedGroup| {
            it.version == new.version && it.state == new.state && it.outcome.as_ref().ok() == to
        };
        if let Some(group) = self.groups.iter_mut().find(is_alike) {
            group.instances += new.instances;
            group.items += new.items;
        } else if self.groups.len() < MAX_GROUPS {
            self.groups.push(new);
        }
    }
}

impl From<BulkJob> for api::BulkJob {
    fn from(mut job: BulkJob) -> api::BulkJob {
        job.groups.sort_by_cached_key(|it| (it.version, it.state.clone(), it.outcome.clone().ok()));
        let describe = |(id, failure): (String, Failure)| BulkFailure { id, error: failure.into() };
        api::BulkJob {
            id: job.id,
            machine: job.machine.to_string(),
            kind: job.kind,
            action: job.action,
            actor: job.actor,
            status: job.status,
            error: job.error.map(|reason| Failure::from(reason).into()),
            started_ms: job.started_ms,
            ended_ms: job.ended_ms,
            total: job.total,
            counts: job.counts,
            failures: job.failures.into_iter().map(describe).collect(),
            version: job.version,
            rows: job.groups.into_iter().map(Into::into).collect(),
            cursor: None,
        }
    }
}
