//! `/v1/test-clock`: the clock of `quorate dev --test-clock`. The test fixtures of the clients use it.

use axum::extract::State;
use quorate_api::test_clock::{AdvanceTestClock, TestClockStatus};

use crate::error::Result;
use crate::http::extract::Json;
use crate::http::extract::common::{ReadParams, Timeout};
use crate::http::openapi::resource;
use crate::service::{Read, RequestContext, Service};

resource![get_test_clock, advance_test_clock];

/// Get the time of the test clock
///
/// Fails with `refused` unless the cluster was started with `quorate dev --test-clock`.
#[cfg_attr(feature = "schemas", utoipa::path(
    get, path = "/v1/test-clock", tag = "cluster", params(ReadParams),
    responses((status = 200, description = "The time that machines see.", body = TestClockStatus)),
    extensions(("x-role" = json!("reader"))),
))]
async fn get_test_clock(
    State(service): State<Service>,
    context: RequestContext,
) -> Result<Read<TestClockStatus>> {
    service.get_test_clock(&context).await
}

/// Advance the test clock
///
/// The clock stops at each timer until the work that is due has been done. The response comes within
/// about half a second. Repeat the request until `time_ms` has reached `to_ms`, and `waiting_for` is
/// absent.
///
/// Fails with `refused` unless the cluster was started with `quorate dev --test-clock`, and with
/// `invalid_argument` if the clock is past `to_ms`.
#[cfg_attr(feature = "schemas", utoipa::path(
    post, path = "/v1/test-clock/advance", tag = "cluster", params(Timeout), request_body = AdvanceTestClock,
    responses((status = 200, description = "The time that the clock has reached.", body = TestClockStatus)),
    extensions(("x-role" = json!("operator")), ("x-idempotent" = json!(true))),
))]
async fn advance_test_clock(
    State(service): State<Service>,
    context: RequestContext,
    Json(request): Json<AdvanceTestClock>,
) -> Result<Json<TestClockStatus>> {
    service.advance_test_clock(&context, request).await.map(Json)
}
