//! What ties instances together: parents and children, messages, and deferred events
//! (`docs/guides/children.md`, `docs/guides/messages.md`).

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::outcome::Rejection;
use crate::status_codes::{Exit, StatusCodes, of};
use crate::task::TaskError;

/// The instance that has invoked this one.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct Parent {
    /// The machine of the parent.
    pub machine: String,
    /// The id of the parent. It may have been deleted since.
    pub id: String,
    /// The `number` of the parent's invocation.
    pub invocation: u64,
    /// The position of the child among the items of that invocation, from 0.
    pub index: u32,
    /// Whether the parent still waits for the child's outcome.
    pub waiting: bool,
}

/// One run of an `invoke`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct Invocation {
    /// Identifies the run. Later ones have greater numbers.
    pub number: u64,
    /// The name of the invocation.
    pub name: String,
    /// The state that has invoked it; empty at the top level.
    pub state: String,
    /// The machine of the children; absent if the items are tasks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub machine: Option<String>,
    /// The name of the tasks; absent if the items are children.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub task: Option<String>,
    /// Whether it was spawned, so that it belongs to the instance instead of a state.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub spawned: bool,
    /// Its lifecycle status.
    pub status: InvocationStatus,
    /// The number of items.
    pub total: u32,
    /// How many items have started and not ended.
    pub running: u32,
    /// How many have completed.
    pub completed: u32,
    /// How many have failed, or were cancelled.
    pub failed: u32,
    /// How many are incidents.
    pub incidents: u32,
    /// The failure that has stopped the invocation, if one has.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<TaskError>,
}

/// A run whose items are in the undo log (`docs/reference/compensation.md`).
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct LoggedRun {
    /// The `number` of the run.
    pub invocation: u64,
    /// The name of the invocation.
    pub name: String,
    /// The task that undoes each of its items.
    pub undo: String,
    /// How many of its items have ended, and are neither committed nor undone.
    pub entries: u32,
    /// How many of its items have not ended. Each is in the log once a worker has leased it, or its child
    /// has been created.
    pub open_items: u32,
}

/// The lifecycle status of an invocation.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
#[serde(rename_all = "snake_case")]
pub enum InvocationStatus {
    /// It starts its items, or waits for them.
    Running,
    /// Its items are the undo tasks of an earlier run.
    Undoing,
    /// An item has failed or the state was exited, and some cancelled items have yet to end.
    Stopping,
    /// The parent has received its outcome.
    Ended,
}

/// A child or a task that an invocation has started.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct InvocationItem {
    /// The `number` of the invocation.
    pub invocation: u64,
    /// The position of the item, from 0.
    pub index: u32,
    /// The machine of the child; absent for a task.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub machine: Option<String>,
    /// The name of the task; absent for a child.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub task: Option<String>,
    /// The id of the child or the task; absent if it could not be created.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// Its status.
    pub status: ItemStatus,
    /// The id of its incident, if it is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub incident: Option<u64>,
    /// The declared fields of its output, if it has completed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub output: Option<Map<String, Value>>,
    /// Why it has failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<TaskError>,
}

/// The status of an item of an invocation.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
#[serde(rename_all = "snake_case")]
pub enum ItemStatus {
    /// It has not ended.
    Running,
    /// It was cancelled, and has not ended yet.
    Cancelling,
    /// It has succeeded.
    Completed,
    /// It has ended with a failure.
    Failed,
    /// It has ended before its work began.
    NotStarted,
    /// It has ended, and its work may or may not have been done.
    Unknown,
    /// It is a child that has accepted its cancel event, and has ended.
    Cancelled,
    /// It has failed, and waits for an operator.
    Incident,
}

/// The response to `GET /v1/machines/{machine}/instances/{id}/children`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct ChildList {
    /// The items that have started, sorted by invocation and by index.
    pub items: Vec<InvocationItem>,
    /// The value of `?cursor=` for the next page; absent on the last page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
}

/// An event that an instance keeps until it reaches a state that handles it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct DeferredEvent {
    /// The name of the event.
    pub event: String,
    /// When it arrived, in milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// The caller that proposed it, if known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub actor: Option<String>,
}

/// The change to another instance that has led to a record.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct EventCause {
    /// How the two instances are related.
    pub kind: EventCauseKind,
    /// The machine of the other instance.
    pub machine: String,
    /// Its id.
    pub id: String,
    /// The revision with which it has sent the message, or invoked the child.
    pub revision: u64,
}

/// How one instance has caused a change to another.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
#[serde(rename_all = "snake_case")]
pub enum EventCauseKind {
    /// One of its transitions has a `send`.
    Message,
    /// It is the parent, and has created or cancelled its child.
    Parent,
}

/// The response to `POST /v1/machines/{machine}/instances/{id}/abandon`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(tag = "outcome", rename_all = "snake_case")]
pub enum Abandonment {
    /// The parent no longer waits for the child, which keeps running.
    Abandoned(Abandoned),
    /// The instance does not exist, or has no parent.
    Rejected(Rejection),
}

/// A child for which its parent no longer waits.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct Abandoned {
    /// The machine of the child.
    pub machine: String,
    /// The id of the child.
    pub id: String,
}

impl Abandonment {
    /// Returns the HTTP status and the exit code of the CLI.
    pub const fn status_codes(&self) -> StatusCodes {
        match self {
            Abandonment::Abandoned(_) => of(200, Exit::Ok),
            Abandonment::Rejected(rejection) => rejection.code.status_codes(),
        }
    }
}
