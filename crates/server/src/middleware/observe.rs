//! The outermost layer: looks up the route, and records the span and the metrics of each request.

use std::time::Instant;

use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::Response;
use tonic::Status;
use tracing::Instrument;

use super::route::Route;
use crate::error::ApiError;
use crate::grpc;
use crate::service::Service;
use crate::telemetry::{ProposalContext, record_status, request_span};

pub(super) async fn observe(
    State(service): State<Service>,
    mut request: Request,
    next: Next,
) -> Response {
    let start = Instant::now();
    let (route, method) = (Route::find(&request), request.method().clone());
    let is_grpc = grpc::is_grpc(request.headers());
    let span = request_span(request.headers(), &method, route.path);
    request.extensions_mut().insert(route);
    if let Some(trace) = ProposalContext::of(&span) {
        request.extensions_mut().insert(trace);
    }

    let mut response = next.run(request).instrument(span.clone()).await;

    let mut status = response.status().as_u16();
    if is_grpc {
        // The inner layers encode their errors for HTTP.
        if let Some(error) = response.extensions_mut().remove::<ApiError>() {
            response = Status::from(error).into_http();
        }
        // gRPC always responds with 200, so record the HTTP status of the same error.
        let error =
            response.extensions().get::<Status>().and_then(|status| grpc::find_api_error(status));
        status = error.map_or(status, |error| error.0.status_codes().status);
    }
    span.in_scope(|| service.telemetry.count_request(&method, route.path, status, start.elapsed()));
    record_status(&span, status);
    response
}
