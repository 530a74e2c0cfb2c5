//! Bodies of `/v1/machines/{machine}/instances/{id}/history`: transitions and rejections of one
//! instance.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::incident::{IncidentAction, WorkKind};
use crate::outcome::RejectionCode;
use crate::relations::EventCause;
use crate::signed::Proof;
use crate::task::EndedTask;

/// The latest Unix time in milliseconds: the end of the year 9999, after which RFC 3339 has no times.
pub const MAX_TIME_MS: u64 = 253_402_300_799_999;

/// The response to `GET /v1/machines/{machine}/histories`: the histories of some instances.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct HistoryList {
    /// The first page of each history, sorted by id. If one has `next`, read its rest from the
    /// instance's own history. The list may be short or empty even though more pages follow.
    #[cfg_attr(feature = "openapi", schema(value_type = Vec<HistoryPage>))]
    pub histories: Vec<HistoryPage>,
    /// The value of `?cursor=` for the next page; absent on the last page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
}

/// One page of an instance's history, oldest record first.
// `D` is the type of a proposal's data. The HTTP interface uses a parsed JSON object. The state
// machine returns unparsed JSON text, because parsing there would delay the commands that wait to
// be applied.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(feature = "openapi", schema(bound = ""))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct HistoryPage<D = Map<String, Value>> {
    /// The machine name.
    pub machine: String,
    /// The instance id.
    pub id: String,
    /// The records of this page, sorted by revision. Within one revision, the transition comes
    /// first, then the rejections and incidents.
    #[cfg_attr(feature = "openapi", schema(value_type = Vec<HistoryRecord>))]
    pub records: Vec<HistoryRecord<D>>,
    /// The oldest revision that is still kept. A request with an older revision in `?from=` fails
    /// with `compacted`.
    pub oldest_revision: u64,
    /// How many old rejections were removed because the history reached a limit.
    pub rejections_dropped: u64,
    /// The value of `?from=` for the next page; absent on the last page. The records of one
    /// revision (a transition and the following rejections) are never split across pages, so a page
    /// may exceed the requested limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<u64>,
}

/// One record in the history of an instance, for example a transition or a rejected proposal.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(feature = "openapi", schema(bound = ""))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct HistoryRecord<D = Map<String, Value>> {
    /// What happened.
    #[serde(flatten)]
    pub kind: HistoryKind,
    /// The instance's revision after the recorded change or rejection.
    pub revision: u64,
    /// The definition version that was used.
    pub version: u64,
    /// The index of the Raft log entry that produced this history record.
    pub index: u64,
    /// The term of the entry at `index`.
    pub term: u64,
    /// The timestamp of the entry, in milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// For an import, the creation time that it has given the instance.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub created_ms: Option<u64>,
    /// The caller, if the request named one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub actor: Option<String>,
    /// The request id, if the request had one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub request_id: Option<String>,
    /// The data of the proposal.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<Map<String, Value>>))]
    pub data: Option<D>,
    /// The instance's context after the change. Absent for rejections and deletions, and if the
    /// machine declares no context.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub context: Option<Map<String, Value>>,
    /// The proof, if the proposal was signed. In that case, the actor, request id and data of this
    /// record come from the signed text.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub signed: Option<Proof>,
    /// The tasks that this change has ended or cancelled; absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tasks: Vec<EndedTask>,
    /// The messages that this change has sent; absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub sent: Vec<SentMessage>,
    /// The tasks and children that this change has spawned; absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub spawned: Vec<SpawnedWork>,
    /// In a rejection by a guard that has an `error`, that error's code; otherwise absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error_code: Option<String>,
    /// The change to another instance that has led to this record; absent if there is none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cause: Option<EventCause>,
    /// If the event was deferred, when it arrived, in milliseconds since the Unix epoch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deferred_ms: Option<u64>,
    /// If the event was deferred, the `sequence` in the outcome of its proposal.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deferred_sequence: Option<u64>,
}

/// A message that an instance has sent to another.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct SentMessage {
    /// The machine of the receiver.
    pub machine: String,
    /// The id of the receiver.
    pub id: String,
    /// The name of the event.
    pub event: String,
    /// The data of the event; absent if it has none, or if that exceeds 4 KiB.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data: Option<Map<String, Value>>,
    /// The size of the data in bytes, if it was too large to be recorded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub omitted_bytes: Option<u64>,
}

/// A task or a child that an instance has spawned.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct SpawnedWork {
    /// The number of its run.
    pub invocation: u64,
    /// The name of the spawn.
    pub name: String,
    /// The name of the task; absent for a child.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub task: Option<String>,
    /// The machine of the child; absent for a task.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub machine: Option<String>,
    /// The id of the task or the child; absent if it was not known yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
}

/// The kind of a record in the history of an instance.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(tag = "outcome", rename_all = "snake_case")]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub enum HistoryKind {
    /// The instance was created.
    Created {
        /// The initial state of the instance.
        to: String,
    },
    /// A proposal was accepted or a task ended, and the instance made a transition.
    Committed {
        /// The name of the event. If the proposal named a target state, the event that was chosen
        /// for it. For tasks, `(done NAME)`, `(error NAME)`, `(undone)` or `(compensated)`.
        /// `(always)` if the instance has received a slot for which it was queued.
        event: String,
        /// The state before the transition.
        from: String,
        /// The state after the transition.
        to: String,
    },
    /// A timer expired, and the instance made a transition.
    TimedOut {
        /// The key of the timer under `after`, or `timeout`.
        timer: String,
        /// The state before the transition.
        from: String,
        /// The state after the transition.
        to: String,
    },
    /// An operator forced the instance into a state. The `data` of the record contains the reason.
    Forced {
        /// The state before the transition.
        from: String,
        /// The state after the transition.
        to: String,
    },
    /// A migration from an older version of the machine.
    Migrated {
        /// The instance's state in the new version.
        to: String,
    },
    /// An instance was deleted. If the feed event has no instance id, a whole machine was deleted.
    /// This kind occurs only in the feed, because a history is deleted with its instance.
    Deleted {
        /// The instance's state before the deletion.
        #[serde(default, skip_serializing_if = "String::is_empty")]
        from: String,
        /// Whether the instance was purged. Its earlier events have then left the feed, and a
        /// consumer should erase its own copies too. `from` is empty if it had been deleted before.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        purged: bool,
    },
    /// A new version of the machine was defined. Occurs only in the feed, not in histories.
    Defined,
    /// Work of the instance has become an incident, or an operator has dealt with one. The instance
    /// itself is unchanged, and may have been deleted.
    Incident {
        /// What has happened.
        action: IncidentAction,
        /// The id of the incident.
        incident: u64,
        /// The kind of the work.
        work: WorkKind,
        /// The name of the invocation, the timer or the event.
        name: String,
        /// The code of the error.
        code: String,
    },
    /// A rejected proposal, or the outcome of a task that had been cancelled.
    Rejected {
        /// The proposed event. For a timer, `(timeout)` or `(after NAME)`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        event: Option<String>,
        /// The proposed target state.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        to: Option<String>,
        /// The instance's state when the proposal was rejected.
        state: String,
        /// The reason for the rejection.
        code: RejectionCode,
    },
    /// A kind of change that this client does not know.
    #[serde(other)]
    Other,
}

impl<D> HistoryPage<D> {
    /// Converts each record of the page with `convert`.
    ///
    /// # Errors
    /// The first error of a conversion.
    pub fn try_map_records<T, E>(
        self,
        convert: impl Fn(HistoryRecord<D>) -> Result<HistoryRecord<T>, E>,
    ) -> Result<HistoryPage<T>, E> {
        let HistoryPage { machine, id, records, oldest_revision, rejections_dropped, next } = self;
        let records = records.into_iter().map(convert).collect::<Result<_, _>>()?;
        Ok(HistoryPage { machine, id, records, oldest_revision, rejections_dropped, next })
    }
}

impl<D> HistoryRecord<D> {
    /// Converts `data` with `convert`.
    ///
    /// # Errors
    /// If `convert` fails.
    pub fn try_map_data<T, E>(
        self,
        convert: impl Fn(D) -> Result<T, E>,
    ) -> Result<HistoryRecord<T>, E> {
        let HistoryRecord {
            kind,
            revision,
            version,
            index,
            term,
            time_ms,
            created_ms,
            actor,
            request_id,
            data,
            context,
            signed,
            tasks,
            sent,
            spawned,
            error_code,
            cause,
            deferred_ms,
            deferred_sequence,
        } = self;
        let data = data.map(convert).transpose()?;
        Ok(HistoryRecord {
            kind,
            revision,
            version,
            index,
            term,
            time_ms,
            created_ms,
            actor,
            request_id,
            data,
            context,
            signed,
            tasks,
            sent,
            spawned,
            error_code,
            cause,
            deferred_ms,
            deferred_sequence,
        })
    }
}
