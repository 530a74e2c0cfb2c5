//! Proposals, transactions and sessions.

use axum::extract::{FromRequest, Request, State};
use axum::response::Response;
use quorate_api::cluster::{OpenSession, SessionOpened};
use quorate_api::header::QUORATE_SIGNATURE;
use quorate_api::outcome::ProposalResponse;
use quorate_api::proposal::Propose;
use quorate_api::transaction::{Transaction, TransactionOutcome};
use serde::Deserialize;

#[cfg(feature = "schemas")]
use super::annotations::Rejections;
use super::extract::common::{Timeout, WriteHeaders};
use super::extract::{InstancePath, Json, Path, Query, RawBody, require_media_type};
use super::openapi::resource;
use super::response;
use crate::error::Result;
use crate::http::request::single_header;
use crate::service::{RequestContext, Service, flag};

resource![propose, transact, open_session];

#[derive(Deserialize)]
#[cfg_attr(feature = "schemas", derive(utoipa::IntoParams), into_params(parameter_in = Query))]
struct ProposeParams {
    /// List the steps that the proposal took through the cluster.
    #[serde(default, deserialize_with = "flag")]
    explain: bool,
}

/// Propose an event or a target state
#[cfg_attr(feature = "schemas", utoipa::path(
    post, path = "/v1/machines/{machine}/instances/{id}/proposals", tag = "proposals",
    params(
        InstancePath, ProposeParams, Timeout, WriteHeaders,
        ("Quorate-Signature" = Option<String>, Header, nullable = false,
            description = "The Ed25519 signature of the body in hex. The body is then an object with `purpose` (always `quorate proposal 1`), `cluster` (its id), `by` (the caller), `machine`, `id`, `proposal` (the usual body), `key` (the idempotency key) and `until_ms` (the expiry, in milliseconds since the Unix epoch)."),
    ),
    request_body = Propose,
    responses((status = 200, description = "The outcome is `committed`, `ignored` or `deferred`.", body = ProposalResponse), Rejections),
    extensions(("x-role" = json!("proposer"))),
))]
async fn propose(
    State(service): State<Service>,
    context: RequestContext,
    Path(path): Path<InstancePath>,
    Query(query): Query<ProposeParams>,
    request: Request,
) -> Result<Response> {
    let InstancePath { machine, id } = path;
    let proposed = match single_header(request.headers(), QUORATE_SIGNATURE)?.map(str::to_owned) {
        None => {
            let Json(proposal) = Json::<Propose>::from_request(request, &()).await?;
            service.propose(&context, machine, id, proposal, query.explain).await?
        }
        Some(signature) => {
            require_media_type(request.headers(), "application/json")?;
            let RawBody(text) = RawBody::from_request(request, &()).await?;
            Box::pin(service.propose_signed(
                &context,
                machine,
                id,
                &text,
                &signature,
                query.explain,
            ))
            .await?
        }
    };
    Ok(response::outcome(proposed.outcome.status_codes(), &proposed))
}

/// Apply several creations and proposals atomically
#[cfg_attr(feature = "schemas", utoipa::path(
    post, path = "/v1/transactions", tag = "proposals", params(Timeout, WriteHeaders), request_body = Transaction,
    responses((status = 200, description = "All steps were applied.", body = TransactionOutcome), Rejections),
    extensions(("x-role" = json!("proposer"))),
))]
async fn transact(
    State(service): State<Service>,
    context: RequestContext,
    Json(request): Json<Transaction>,
) -> Result<Response> {
    let outcome = service.transact(&context, request).await?;
    Ok(response::outcome(outcome.status_codes(), &outcome))
}

/// Open a session
#[cfg_attr(feature = "schemas", utoipa::path(
    post, path = "/v1/sessions", tag = "proposals", params(Timeout), request_body = OpenSession,
    responses((status = 200, description = "The session is open.", body = SessionOpened)),
    extensions(("x-role" = json!("worker"))),
))]
async fn open_session(
    State(service): State<Service>,
    context: RequestContext,
    Json(request): Json<OpenSession>,
) -> Result<Json<SessionOpened>> {
    service.open_session(&context, request).await.map(Json)
}
