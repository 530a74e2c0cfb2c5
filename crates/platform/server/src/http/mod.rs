//! The HTTP interface. There is one module for each resource; the annotation on each handler
//! defines both its route and its OpenAPI operation.
//!
//! The middleware reads the OpenAPI document too: it refuses query parameters that an operation
//! does not list, and requires credentials unless the operation has `security(())`. "Add an
//! operation" in CONTRIBUTING.md explains the `extensions`, which tests and generators read.
//!
//! - `extract`: extractors and shared parameters
//! - `response`: how results and errors are encoded
//! - `openapi`: the generated document, and the routes that follow from it
//! - `annotations`: the parts of the document that all operations share

#![cfg_attr(not(feature = "schemas"), expect(unused_imports, reason = "only annotations use them"))]

mod admin;
#[cfg(feature = "schemas")]
mod annotations;
mod batch;
mod bulk;
mod console;
mod extract;
mod incidents;
mod instances;
mod machines;
pub(crate) mod openapi;
mod probes;
mod proposals;
pub(crate) mod request;
pub(crate) mod response;
mod shared;
mod streams;
mod tasks;
mod watch;

use axum::Router;
use axum::http::{Method, Uri};
use quorate_api::problem::{HintCode, ProblemCode};

#[cfg(feature = "schemas")]
pub use self::annotations::annotated_openapi;
pub use self::console::{CONSOLE_DIR_VARIABLE, console_file};
use self::openapi::{OPERATIONS, Resource};
use crate::error::ApiError;
use crate::service::Service;

/// The media type of batches.
pub(crate) const NDJSON: &str = "application/x-ndjson";

const RESOURCES: [Resource; 19] = [
    machines::RESOURCE,
    instances::RESOURCE,
    proposals::RESOURCE,
    batch::RESOURCE,
    shared::RESOURCE,
    streams::RESOURCE,
    tasks::RESOURCE,
    incidents::RESOURCE,
    bulk::RESOURCE,
    watch::RESOURCE,
    admin::cluster::RESOURCE,
    admin::node::RESOURCE,
    admin::principals::RESOURCE,
    admin::storage::RESOURCE,
    admin::test_clock::RESOURCE,
    admin::time_zones::RESOURCE,
    probes::RESOURCE,
    console::RESOURCE,
    openapi::RESOURCE,
];

pub(crate) fn router(service: Service) -> Router {
    let router = RESOURCES.iter().fold(Router::new(), |router, it| (it.add_routes)(router));
    router.fallback(not_found).method_not_allowed_fallback(method_not_allowed).with_state(service)
}

async fn not_found(method: Method, uri: Uri) -> ApiError {
    let detail = format!("there is no route {method} {}", uri.path());
    let paths = OPERATIONS.iter().map(|operation| operation.path);
    let suggestion = quorate_machine::did_you_mean(uri.path(), paths)
        .map(|path| format!("did you mean {path}? "));
    let hint = format!("{}`GET /` lists all routes", suggestion.unwrap_or_default());
    ApiError::new(ProblemCode::UnknownRoute, detail, hint).with_hint_code(HintCode::ListRoutes)
}

/// axum adds the `Allow` header.
async fn method_not_allowed(method: Method, uri: Uri) -> ApiError {
    let detail = format!("{} does not support {method}", uri.path());
    ApiError::new(
        ProblemCode::MethodNotAllowed,
        detail,
        "the Allow header lists the supported methods",
    )
}
