//! Bodies of `/v1/test-clock`: the clock of a cluster that was started with
//! `quorate dev --test-clock`.

use serde::{Deserialize, Serialize};

/// The body of `POST /v1/test-clock/advance`.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct AdvanceTestClock {
    /// The time to reach, in milliseconds since the Unix epoch.
    pub to_ms: u64,
    /// Whether the clock stops while a task is running or could start. The default is true.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wait_for_tasks: Option<bool>,
}

/// The response to `GET /v1/test-clock` and `POST /v1/test-clock/advance`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct TestClockStatus {
    /// The time that machines see, in milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// Describes work that is left to do at this time; absent if there is none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waiting_for: Option<String>,
}
