//! The lines of `POST /v1/proposals`: many proposals and creations in one request, each with a
//! response of its own.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::header::TraceContext;
use crate::outcome::{Outcome, ResponseFields};
use crate::problem::{Problem, ProblemCode, WasApplied};
use crate::proposal::Expect;
use crate::stream::{StreamExtent, StreamRecord};
use crate::task::{CompleteTask, Lease};

/// A line of a batch, or a step of a transaction. With `event` or `to` it is a proposal, with
/// `stream` it appends, and with `complete` it completes a task; otherwise it creates an instance.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct Mutation {
    /// The machine name.
    pub machine: String,
    /// The instance id. Required, except with `complete` or `generate_id`.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub id: String,
    /// The name of the proposed event.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub event: Option<String>,
    /// The requested target state.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to: Option<String>,
    /// Only for creating an instance: initial values for the fields of the instance (its context).
    /// Omitted fields use their defaults.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub context: Option<Map<String, Value>>,
    /// For a proposal: the data of the event.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data: Option<Map<String, Value>>,
    /// For a proposal: the state or revision that the instance must have before the transition.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expect: Option<Expect>,
    /// For a proposal: creates the instance first, with `context`, if it does not exist.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub create: bool,
    /// For a creation, and operators only: imports the instance in this state.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub state: Option<String>,
    /// For a creation with `state`: the `streams` of the exported instance. This reserves their
    /// offsets, which later lines fill with `records`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub streams: BTreeMap<String, StreamExtent>,
    /// With `state`: when the instance was created, in milliseconds since the Unix epoch. Its top-level
    /// timers count from then. By default, `entered_ms`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub created_ms: Option<u64>,
    /// With `state`: when the instance entered that state. Its age and the timers of its states count
    /// from then. By default, now.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub entered_ms: Option<u64>,
    /// With `state`: imports the instance even if a timer is overdue, and so fires immediately.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub allow_overdue: bool,
    /// With `state`: imports the instance even if that state comes after a step with `undo`, whose
    /// effects are then not in the undo log.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub skip_undo: bool,
    /// The name of the stream to append to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stream: Option<String>,
    /// With `stream`: the items to append, all or none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub items: Option<Vec<Value>>,
    /// With `stream`: the lease of the attempt that appends.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lease: Option<Lease>,
    /// With `stream`, and operators only: exported records to import, instead of `items`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub records: Vec<StreamRecord>,
    /// Transactions only: completes a task. The step then has no other field but `machine`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub complete: Option<CompleteTask>,
    /// Batches only: the idempotency key of this line, as in the `Idempotency-Key` header.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// Batches only: the request id of this line, as in the `Quorate-Request` header.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub request: Option<String>,
    /// Batches only: for a creation without `id`, makes the server choose one, as for a single
    /// creation.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub generate_id: bool,
    /// Batches only: on a retry, the milliseconds since the first attempt of this line. It replaces
    /// the `Quorate-Age-Ms` header.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub age_ms: Option<u64>,
    /// Batches only: the user behind this line. It replaces the `Quorate-Actor` header.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub actor: Option<String>,
    /// Batches only: the trace of this line, if it is not that of the request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trace: Option<Box<TraceContext>>,
}

/// One line of a batch response: the fields of `result`, and the request line to which they belong.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(try_from = "ResponseFields")]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct LineResponse {
    /// The number of the request line, from 1. Blank lines are counted, but have no response.
    pub line: u64,
    /// The outcome or the error of that line.
    #[serde(flatten)]
    pub result: LineResult,
}

/// The last line of a batch response. A response without it was truncated, and the lines without a
/// response may have been applied.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct BatchEnd {
    /// Whether the server read the whole request and responded to every line.
    pub complete: bool,
    /// The number of [`LineResponse`]s before this line.
    pub responses: u64,
    /// Why the batch is not complete. The error and its commit status apply to all lines without a
    /// response.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<Problem>,
}

/// The response to one line of a batch request.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(untagged, try_from = "ResponseFields")]
pub enum LineResult {
    /// This line has an outcome: created, committed, ignored, deferred, appended or rejected.
    Outcome(Outcome),
    /// This line of the batch failed with an error. The other lines still have their own responses.
    Problem(Problem),
}

impl TryFrom<ResponseFields> for LineResponse {
    type Error = &'static str;

    fn try_from(fields: ResponseFields) -> Result<LineResponse, &'static str> {
        let line = fields.line.ok_or("the response has no line number")?;
        Ok(LineResponse { line, result: fields.try_into()? })
    }
}

impl TryFrom<ResponseFields> for LineResult {
    type Error = &'static str;

    fn try_from(fields: ResponseFields) -> Result<LineResult, &'static str> {
        if fields.outcome.is_none() {
            let code = serde_json::from_value(fields.code.into()).unwrap_or(ProblemCode::Other);
            let problem = Problem::new(
                code,
                fields.detail.unwrap_or_default(),
                fields.hint.unwrap_or_default(),
            );
            return Ok(LineResult::Problem(Problem {
                applied: fields.applied.unwrap_or(WasApplied::Unknown),
                ..problem
            }));
        }
        fields.outcome().map(LineResult::Outcome).ok_or(ResponseFields::INCOMPLETE)
    }
}
