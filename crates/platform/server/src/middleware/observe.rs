//! Records the span and the metrics of each request.

use std::time::Instant;

use axum::extract::Request;
use axum::http::{HeaderMap, HeaderName, Method, StatusCode};
use quorate_api::header::TRACEPARENT;
use tracing::Span;

use super::route::Route;
use crate::service::Service;
use crate::telemetry::{ProposalContext, record_status, request_span};

/// A request in progress.
pub(super) struct Observation {
    pub(super) span: Span,
    start: Instant,
    method: Method,
    path: &'static str,
}

impl Observation {
    pub(super) fn start(route: &Route, request: &Request) -> Observation {
        Observation {
            span: request_span(request.headers(), request.method(), route.path),
            start: Instant::now(),
            method: request.method().clone(),
            path: route.path,
        }
    }

    pub(super) fn trace_context(&self, headers: &HeaderMap) -> Option<ProposalContext> {
        let traceparent = headers.get(const { HeaderName::from_static(TRACEPARENT) });
        ProposalContext::of(&self.span, traceparent.and_then(|value| value.to_str().ok()))
    }

    /// Records the status of the response.
    pub(super) fn finish(&self, service: &Service, status: StatusCode) {
        let status = status.as_u16();
        let _entered = self.span.enter();
        service.telemetry.count_request(&self.method, self.path, status, self.start.elapsed());
        record_status(&self.span, status);
    }
}
