//! Accepted work that is blocked: incidents, which need an operator, and waiting work, which
//! resumes automatically (`docs/reference/incidents.md`).

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::task::TaskError;

/// The maximum number of `ids` in a [`RepairIncidents`].
pub const MAX_REPAIR_IDS: usize = 1_000;
/// The maximum number of `causes` in a [`MachineIncidents`].
pub const MAX_SUMMARY_CAUSES: usize = 20;
/// How long work must have waited before it is reported as a problem, in milliseconds.
pub const MIN_LONG_WAIT_MS: u64 = 60_000;

/// A kind of work that a write can cause.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
#[serde(rename_all = "snake_case")]
pub enum WorkKind {
    /// A task, or the `forEach` that starts tasks.
    Task,
    /// A child, or the `forEach` that starts children.
    Child,
    /// The transition of a timer.
    Timer,
    /// The event of a `send`.
    Message,
    /// An event that an instance has deferred.
    DeferredEvent,
    /// The transition for `onDone` or `onError`, or the `always` of a queued instance.
    Transition,
}

impl WorkKind {
    /// Every kind.
    pub const ALL: [WorkKind; 6] = [
        WorkKind::Task,
        WorkKind::Child,
        WorkKind::Timer,
        WorkKind::Message,
        WorkKind::DeferredEvent,
        WorkKind::Transition,
    ];

    /// The name, as it appears in JSON.
    pub const fn as_str(self) -> &'static str {
        match self {
            WorkKind::Task => "task",
            WorkKind::Child => "child",
            WorkKind::Timer => "timer",
            WorkKind::Message => "message",
            WorkKind::DeferredEvent => "deferred_event",
            WorkKind::Transition => "transition",
        }
    }
}

/// Work that has failed in a way that its definition does not handle.
///
/// An instance also shows the incidents of its descendants. If the caller may not read the machine
/// of one, `instance` and `name` are empty, `state` and `target` are absent, and the code of `error`
/// is `redacted`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct Incident {
    /// Identifies the incident. It stays the same if a retry fails again.
    pub id: u64,
    /// The machine of the instance that has caused the work. For a message, that is its sender.
    pub machine: String,
    /// The id of that instance. It may have been deleted since.
    pub instance: String,
    /// The kind of the work.
    pub kind: WorkKind,
    /// The state that the work belongs to, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub state: Option<String>,
    /// The name of the invocation, the timer or the event.
    pub name: String,
    /// The id of the task, or `MACHINE/ID` of the child or of the receiver of the message.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub target: Option<String>,
    /// In the list of incidents: the input of the task or the child, or the payload of the event.
    /// Absent if there is none, or if it cannot be computed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub input: Option<Value>,
    /// The latest failure.
    pub error: TaskError,
    /// When the work first failed, in milliseconds since the Unix epoch.
    pub created_ms: u64,
    /// When it last failed, in milliseconds since the Unix epoch.
    pub failed_ms: u64,
    /// How often it has failed. A set of attempts of a task counts once.
    pub failures: u32,
}

/// The incidents of one machine that have the same cause.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct IncidentCause {
    /// The kind of the work.
    pub kind: WorkKind,
    /// The state that the work belongs to, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub state: Option<String>,
    /// The name of the invocation, the timer or the event.
    pub name: String,
    /// The code of the error.
    pub code: String,
    /// The number of incidents.
    pub count: u64,
}

/// A page of the incidents of a machine.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct IncidentList {
    /// The number of all incidents of the machine, whatever the filter.
    pub total: u64,
    /// Their causes, the most frequent first. There are at most 1,000, and only on the first page.
    pub causes: Vec<IncidentCause>,
    /// The incidents that match the filter, oldest first. A page can be empty and still have a cursor.
    pub incidents: Vec<Incident>,
    /// The value of `?cursor=` for the next page; absent on the last page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
}

/// Selects the incidents that match all of its fields.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct IncidentFilter {
    /// The id of the instance.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub instance: Option<String>,
    /// The kind of the work.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kind: Option<WorkKind>,
    /// The state that the work belongs to, or an ancestor of that state.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub state: Option<String>,
    /// The name of the invocation, the timer or the event.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// The code of the error.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub code: Option<String>,
}

/// What an operator does with incidents.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
#[serde(rename_all = "snake_case")]
pub enum RepairAction {
    /// Retries the work.
    Retry,
    /// Completes a task or a child with a given output.
    Resolve,
    /// Discards the work. This is refused if an instance would then wait forever.
    Discard,
}

impl RepairAction {
    /// The name, as it appears in JSON.
    pub const fn as_str(self) -> &'static str {
        match self {
            RepairAction::Retry => "retry",
            RepairAction::Resolve => "resolve",
            RepairAction::Discard => "discard",
        }
    }
}

/// Starts a bulk job that repairs incidents. It needs either `ids` or `filter`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct RepairIncidents {
    /// What to do with each incident.
    pub action: RepairAction,
    /// The ids of at most 1,000 incidents.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ids: Vec<u64>,
    /// Selects the matching incidents that exist when the job starts. `{}` selects all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub filter: Option<IncidentFilter>,
    /// For `resolve`, the output in the type of the instance's version. By default, `{}`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub output: Option<Value>,
    /// For `retry` with one id: runs the task or creates the child again, with this input. Nothing else
    /// changes an input.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub input: Option<serde_json::Map<String, Value>>,
    /// For `retry`, whether to repeat work that has been done: to run a handler again whose output
    /// is invalid, or to replace a deleted child.
    #[serde(default)]
    pub rerun: bool,
    /// Only reports what would happen. This is a read, and starts no job.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub dry_run: bool,
    /// With `dry_run`, the `cursor` of the previous response.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
}

impl RepairIncidents {
    /// Returns a request that selects nothing yet.
    pub fn new(action: RepairAction) -> RepairIncidents {
        RepairIncidents {
            action,
            ids: Vec::new(),
            filter: None,
            output: None,
            input: None,
            rerun: false,
            dry_run: false,
            cursor: None,
        }
    }
}

/// What has happened to an incident.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
#[serde(rename_all = "snake_case")]
pub enum IncidentAction {
    /// The work has failed.
    Raised,
    /// An operator has retried the work.
    Retried,
    /// An operator has supplied its output.
    Resolved,
    /// An operator has discarded it.
    Discarded,
}

impl IncidentAction {
    /// The name, as it appears in JSON.
    pub const fn as_str(self) -> &'static str {
        match self {
            IncidentAction::Raised => "raised",
            IncidentAction::Retried => "retried",
            IncidentAction::Resolved => "resolved",
            IncidentAction::Discarded => "discarded",
        }
    }
}

/// The transient condition that blocks waiting work.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
#[serde(rename_all = "snake_case")]
pub enum WaitReason {
    /// The storage quota is exceeded, or the disks are almost full.
    Quota,
    /// The instance is in the queue of a state that is at its `limit`. Only the instance itself shows
    /// this, and not the list of its machine.
    Limit,
    /// A machine is suspended.
    Suspended,
    /// The receiver must first process its overdue timers or deferred events.
    Busy,
    /// The items of an invocation have yet to start or to end.
    Invocation,
}

impl WaitReason {
    /// The name, as it appears in JSON.
    pub const fn as_str(self) -> &'static str {
        match self {
            WaitReason::Quota => "quota",
            WaitReason::Limit => "limit",
            WaitReason::Suspended => "suspended",
            WaitReason::Busy => "busy",
            WaitReason::Invocation => "invocation",
        }
    }
}

/// Work that is blocked by a transient condition, and resumes automatically.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct WaitingWork {
    /// The machine of the instance that has caused the work. For a message, that is its sender.
    pub machine: String,
    /// The id of that instance. It may have been deleted since.
    pub instance: String,
    /// The kind of the work.
    pub kind: WorkKind,
    /// The state that the work belongs to, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub state: Option<String>,
    /// The name of the invocation, the timer or the event.
    pub name: String,
    /// The id of the task, or `MACHINE/ID` of the child or of the receiver of the message.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub target: Option<String>,
    /// What it waits for.
    pub reason: WaitReason,
    /// A human-readable reason, with details.
    pub message: String,
    /// When it began to wait, in milliseconds since the Unix epoch.
    pub since_ms: u64,
    /// The number of later messages between the same two instances that are queued behind it.
    pub held: u64,
}

/// A page of the waiting work of a machine.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct WaitingList {
    /// The total number of waiting work items of the machine.
    pub total: u64,
    /// The work, oldest first.
    pub waiting: Vec<WaitingWork>,
    /// The value of `?cursor=` for the next page; absent on the last page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
}

/// How much of a machine's work is blocked.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct BlockedCounts {
    /// The name of the machine.
    pub machine: String,
    /// The number of its incidents.
    pub incidents: u64,
    /// The number of its waiting work items.
    pub waiting: u64,
}

/// The response to `GET /v1/incidents`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct IncidentSummary {
    /// The machines that have incidents or waiting work and that the caller may read, sorted by name.
    pub machines: Vec<MachineIncidents>,
}

/// The incidents of one machine, grouped by cause.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct MachineIncidents {
    /// The name of the machine. It may have been deleted while its messages still wait.
    pub machine: String,
    /// The number of its incidents.
    pub incidents: u64,
    /// The number of its waiting work items.
    pub waiting: u64,
    /// The 20 most frequent causes of its incidents, the most frequent first.
    pub causes: Vec<IncidentCause>,
}

/// A machine that has incidents, or work that has waited for a minute.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct WorkProblems {
    /// The name of the machine.
    pub machine: String,
    /// The number of its incidents.
    pub incidents: u64,
    /// A few of their causes, the most frequent first.
    pub causes: Vec<CauseExample>,
    /// The number of its waiting work items, however long they have waited.
    pub waiting: u64,
    /// The oldest of them; absent unless it has waited for a minute.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub long_wait: Option<LongWait>,
}

/// A cause of incidents, and an instance that has one of them.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct CauseExample {
    /// The cause.
    pub cause: IncidentCause,
    /// The id of the instance; absent if a short search has found none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub instance: Option<String>,
}

/// Work that has waited for a long time.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct LongWait {
    /// The id of the instance that has caused the work.
    pub instance: String,
    /// The kind of the work.
    pub kind: WorkKind,
    /// The name of the invocation, the timer or the event.
    pub name: String,
    /// What it waits for.
    pub reason: WaitReason,
    /// How long it has waited, in milliseconds.
    pub waited_ms: u64,
}

impl WaitingWork {
    /// Returns `None` unless the work has waited for [`MIN_LONG_WAIT_MS`] at the Unix time `now_ms`.
    pub fn into_long_wait(self, now_ms: u64) -> Option<LongWait> {
        let WaitingWork { instance, kind, name, reason, since_ms, .. } = self;
        let waited_ms = now_ms.saturating_sub(since_ms);
        (waited_ms >= MIN_LONG_WAIT_MS).then_some(LongWait {
            instance,
            kind,
            name,
            reason,
            waited_ms,
        })
    }
}
