//! Extractors that fail with an [`ApiError`], and the parameters that many operations share.

use std::error::Error as _;

use axum::extract::{FromRequest, FromRequestParts, Request};
use axum::http::HeaderMap;
use axum::http::request::Parts;
use bytes::Bytes;
use quorate_api::problem::ProblemCode;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::error::{ApiError, Result};
use crate::http::request::media_type;
use crate::service::{Page, RequestContext, bind_condition, parse_json};

impl<S: Sync> FromRequestParts<S> for RequestContext {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self> {
        parts.extensions.remove().ok_or_else(|| ApiError::internal("no request context"))
    }
}

pub(super) struct Path<T>(pub(super) T);

impl<S: Send + Sync, T: DeserializeOwned + Send> FromRequestParts<S> for Path<T> {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self> {
        let path =
            axum::extract::Path::from_request_parts(parts, state).await.map_err(|rejection| {
                ApiError::invalid_argument(
                    rejection.body_text(),
                    "percent-encode ids as UTF-8; node ids are numbers",
                )
            })?;
        Ok(Path(path.0))
    }
}

/// The middleware has already refused unknown parameters, so a handler may use several of these.
pub(super) struct Query<T>(pub(super) T);

impl<S: Sync, T: DeserializeOwned> FromRequestParts<S> for Query<T> {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self> {
        let query = axum::extract::Query::try_from_uri(&parts.uri).map_err(|rejection| {
            let cause =
                rejection.source().map_or_else(|| rejection.body_text(), ToString::to_string);
            let name = cause.split(':').next().unwrap_or_default();
            ApiError::invalid_argument(
                format!("invalid parameter {cause}"),
                format!("/openapi.json has the type of `{name}`"),
            )
        })?;
        Ok(Query(query.0))
    }
}

/// A JSON object, parsed with [`parse_json`]. `Option<Json<T>>` also accepts an empty body.
pub(super) struct Json<T>(pub(super) T);

impl<S: Sync, T: DeserializeOwned> FromRequest<S> for Json<T> {
    type Rejection = ApiError;

    async fn from_request(request: Request, state: &S) -> Result<Self> {
        require_media_type(request.headers(), "application/json")?;
        let RawBody(bytes) = RawBody::from_request(request, state).await?;
        parse_json("request body", &bytes).map(Json)
    }
}

impl<S: Sync, T: DeserializeOwned> axum::extract::OptionalFromRequest<S> for Json<T> {
    type Rejection = ApiError;

    async fn from_request(request: Request, state: &S) -> Result<Option<Self>> {
        if axum::body::HttpBody::is_end_stream(request.body()) {
            return Ok(None);
        }
        <Self as FromRequest<S>>::from_request(request, state).await.map(Some)
    }
}

/// The request body, which the middleware has already read within its limits.
pub(super) struct RawBody(pub(super) Bytes);

impl<S: Sync> FromRequest<S> for RawBody {
    type Rejection = ApiError;

    async fn from_request(request: Request, _: &S) -> Result<Self> {
        axum::body::to_bytes(request.into_body(), usize::MAX)
            .await
            .map(RawBody)
            .map_err(ApiError::internal)
    }
}

pub(super) fn require_media_type(headers: &HeaderMap, expected: &str) -> Result<()> {
    match media_type(headers) {
        Some(sent) if sent == expected => Ok(()),
        sent => Err(ApiError::new(
            ProblemCode::UnsupportedMediaType,
            format!(
                "this route takes {expected}, not {}",
                sent.as_deref().unwrap_or("a body without Content-Type")
            ),
            format!("send `Content-Type: {expected}`"),
        )),
    }
}

#[derive(Deserialize)]
#[cfg_attr(feature = "schemas", derive(utoipa::IntoParams), into_params(parameter_in = Query))]
pub(super) struct WhereParams {
    /// Only instances for which this expression is true, such as `ctx.customer == $customer`.
    #[serde(rename = "where")]
    condition: Option<String>,
    /// The values of the parameters in `where`, as a JSON object such as `{"customer":"c7"}`.
    // Not `params`: openapi-python-client 0.29.1 hides a query parameter of that name behind a local variable.
    where_params: Option<String>,
}

impl WhereParams {
    /// Returns the expression with the values of its parameters.
    pub(super) fn bind(self) -> Result<Option<String>> {
        let params = self
            .where_params
            .map(|text| parse_json("`where_params`", text.as_bytes()))
            .transpose()?;
        bind_condition(self.condition, params)
    }
}

#[derive(Deserialize)]
#[cfg_attr(feature = "schemas", derive(utoipa::IntoParams), into_params(parameter_in = Path))]
pub(super) struct MachinePath {
    /// The name of the machine.
    pub(super) machine: String,
}

#[derive(Deserialize)]
#[cfg_attr(feature = "schemas", derive(utoipa::IntoParams), into_params(parameter_in = Path))]
pub(super) struct InstancePath {
    /// The name of the machine.
    pub(super) machine: String,
    /// The id of the instance.
    pub(super) id: String,
}

#[derive(Deserialize)]
#[cfg_attr(feature = "schemas", derive(utoipa::IntoParams), into_params(parameter_in = Path))]
pub(super) struct NamePath {
    /// The name of the principal.
    pub(super) name: String,
}

#[derive(Deserialize)]
#[cfg_attr(feature = "schemas", derive(utoipa::IntoParams), into_params(parameter_in = Query))]
pub(super) struct PageParams {
    /// The maximum number of items on the page.
    #[cfg_attr(feature = "schemas", param(minimum = 1, maximum = 1000, default = 100))]
    limit: Option<i64>,
    /// The `cursor` of the previous page.
    cursor: Option<String>,
}

impl From<PageParams> for Page {
    fn from(PageParams { limit, cursor }: PageParams) -> Page {
        Page { limit, cursor }
    }
}

/// Parameters that the middleware reads into the [`RequestContext`]. These types only document
/// them.
#[expect(dead_code, reason = "the fields are never read")]
pub(super) mod common {

    #[cfg_attr(feature = "schemas", derive(utoipa::IntoParams), into_params(parameter_in = Query))]
    pub(in crate::http) struct Timeout {
        /// How long to wait, such as `2s` or `500ms`.
        timeout: Option<String>,
    }

    #[cfg_attr(feature = "schemas", derive(utoipa::IntoParams), into_params(parameter_in = Query))]
    pub(in crate::http) struct ReadParams {
        /// `linearizable` (the default), or `stale` to read this node's state without contacting
        /// the leader.
        consistency: Option<String>,
        /// How long to wait, such as `2s` or `500ms`.
        timeout: Option<String>,
    }

    #[cfg_attr(feature = "schemas", derive(utoipa::IntoParams), into_params(parameter_in = Header))]
    pub(in crate::http) struct WriteHeaders {
        /// Makes retries safe: 1 to 64 visible ASCII characters.
        #[cfg_attr(feature = "schemas", param(rename = "Idempotency-Key", nullable = false))]
        key: Option<String>,
        /// An alternative to Idempotency-Key: `<session>:<sequence>[:<acknowledged>]`.
        #[cfg_attr(feature = "schemas", param(rename = "Quorate-Request", nullable = false))]
        request: Option<String>,
        /// On a retry, the milliseconds since the first attempt.
        #[cfg_attr(feature = "schemas", param(rename = "Quorate-Age-Ms", nullable = false))]
        age_ms: Option<u64>,
        /// The user on whose behalf the request is made. It is recorded in the history.
        #[cfg_attr(feature = "schemas", param(rename = "Quorate-Actor", nullable = false))]
        actor: Option<String>,
    }
}
