//! The bodies of `POST /v1/reads`, which reads many instances with one confirmation of the leader.

use serde::{Deserialize, Serialize};

use crate::header::TraceContext;
use crate::instance::Instance;
use crate::problem::Problem;

/// The maximum number of instances that one request can name.
pub const MAX_READS: usize = 1_000;

/// The body of `POST /v1/reads`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct Reads {
    /// At most 1,000 instances, of any machines. An invalid item fails by itself.
    pub reads: Vec<InstanceRead>,
}

/// An instance to read.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct InstanceRead {
    /// The machine name.
    pub machine: String,
    /// The instance id.
    pub id: String,
    /// The trace of this call, if it is not that of the request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trace: Option<Box<TraceContext>>,
}

/// The response to `POST /v1/reads`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct ReadResults {
    /// One result for each read, in order. All show the cluster at the same moment.
    pub results: Vec<ReadResult>,
}

/// The result of one read. Exactly one field is set.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct ReadResult {
    /// The instance.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<Instance>))]
    pub instance: Option<Instance>,
    /// The error that a single read would have returned, such as `instance_not_found`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<Problem>,
    /// The earlier reads have exhausted the request's budget, so retry this one. The first read of
    /// a request is always processed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unprocessed: bool,
}
