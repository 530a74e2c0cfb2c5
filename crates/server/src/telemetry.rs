//! The metrics of the HTTP interface, and the `/metrics` page, which also shows the metrics of the node.

use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use axum_core::response::{IntoResponse, Response};
use hyper::http::{Method, header};
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::encoding::text;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::{Registry, Unit};
use quorate::Node;
use quorate_api::problem::WasApplied;

use crate::problem::Failure;
use crate::webhook_health::WebhookMetrics;

/// The metrics of the HTTP interface. Every label has few values: routes, methods, status codes, outcomes.
pub(crate) struct Telemetry {
    registry: Registry,
    requests: Family<RequestLabels, Counter>,
    durations: Family<RouteLabels, Histogram, fn() -> Histogram>,
    proposals: Family<OutcomeLabels, Counter>,
    pub(crate) webhooks: Arc<WebhookMetrics>,
    /// The number of instances of all machines.
    pub(crate) instances: Gauge,
    /// The memory of all instances and definitions, in bytes.
    pub(crate) state_bytes: Gauge,
    /// Open connections of clients.
    pub(crate) connections: Gauge,
    /// Connections that were refused because there were too many.
    pub(crate) connections_refused: Counter,
    /// Connections that were closed to make room for a new one.
    pub(crate) connections_evicted: Counter,
    /// Spans that did not reach the collector.
    #[cfg_attr(not(feature = "otlp"), expect(dead_code, reason = "only the export counts them"))]
    pub(crate) spans_dropped: Counter,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug, EncodeLabelSet)]
struct RequestLabels {
    method: &'static str,
    route: &'static str,
    status: u16,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug, EncodeLabelSet)]
struct RouteLabels {
    method: &'static str,
    route: &'static str,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug, EncodeLabelSet)]
struct OutcomeLabels {
    outcome: &'static str,
}

impl Telemetry {
    /// Registers the metrics, together with those of the node.
    pub(crate) fn new<S: quorate::StateMachine>(node: &Node<S>) -> Telemetry {
        let mut registry = Registry::default();
        node.register_metrics(&mut registry);
        let webhooks = Arc::<WebhookMetrics>::default();
        registry.register_collector(Box::new(Arc::clone(&webhooks)));
        let requests = Family::<RequestLabels, Counter>::default();
        let durations: Family<RouteLabels, Histogram, fn() -> Histogram> =
            Family::new_with_constructor(|| Histogram::new(DURATION_BUCKETS_S));
        let proposals = Family::<OutcomeLabels, Counter>::default();
        let (connections, connections_refused) = (Gauge::default(), Counter::default());
        registry.register(
            "quorate_http_requests",
            "answered requests, by method, route and status",
            requests.clone(),
        );
        registry.register_with_unit(
            "quorate_http_request_duration",
            "time from the head of a request to its answer, by method and route",
            Unit::Seconds,
            durations.clone(),
        );
        registry.register(
            "quorate_outcomes",
            "proposals and creations that this node received over HTTP, by outcome",
            proposals.clone(),
        );
        registry.register("quorate_http_connections", "open connections of clients", connections.clone());
        registry.register(
            "quorate_http_connections_refused",
            "connections of clients that were refused because there were too many",
            connections_refused.clone(),
        );
        let connections_evicted = Counter::default();
        registry.register(
            "quorate_http_connections_evicted",
            "connections of clients that were closed to make room for a new one",
            connections_evicted.clone(),
        );
        let (instances, state_bytes) = (Gauge::default(), Gauge::default());
        registry.register("quorate_instances", "instances of all machines", instances.clone());
        registry.register_with_unit(
            "quorate_state",
            "memory of all instances and definitions; above 16 GiB no more are accepted",
            Unit::Bytes,
            state_bytes.clone(),
        );
        let spans_dropped = Counter::default();
        registry.register(
            "quorate_spans_dropped",
            "spans of sampled requests that did not reach the collector",
            spans_dropped.clone(),
        );
        Telemetry {
            registry,
            requests,
            durations,
            proposals,
            webhooks,
            instances,
            state_bytes,
            connections,
            connections_refused,
            connections_evicted,
            spans_dropped,
        }
    }

    /// Counts an answered request. `route` is the pattern and not the path, because the number of paths is unlimited.
    pub(crate) fn count_request(
        &self,
        method: &Method,
        route: &'static str,
        status: u16,
        duration: Duration,
    ) {
        let method = method_word(method);
        tracing::debug!(method, route, status, duration_us = duration.as_micros(), "request");
        self.durations.get_or_create(&RouteLabels { method, route }).observe(duration.as_secs_f64());
        self.requests.get_or_create(&RequestLabels { method, route, status }).inc();
    }

    /// Counts the outcome of a proposal or a creation.
    pub(crate) fn count_outcome(&self, outcome: &'static str) {
        self.proposals.get_or_create(&OutcomeLabels { outcome }).inc();
    }

    /// The page for Prometheus, in the text form of OpenMetrics 1.0.
    pub(crate) fn page(&self) -> Result<Response, Failure> {
        let mut page = String::new();
        text::encode(&mut page, &self.registry).map_err(|error| {
            tracing::error!(%error, "the metrics could not be written");
            Failure::internal(WasApplied::No)
        })?;
        Ok(([(header::CONTENT_TYPE, OPENMETRICS)], page).into_response())
    }
}

/// Runs a handler. If it panics, the panic is logged and the client gets an error answer. This is safe, because handlers do not change the replicated
/// state directly. A panic in the node itself stops the node.
pub(crate) async fn guarded(handler: impl Future<Output = Result<Response, Failure>>) -> Response {
    let mut handler = pin!(handler);
    poll_fn(|context| {
        // `AssertUnwindSafe` is correct here: after a panic the future completes with an error, so the handler is never polled again.
        match catch_unwind(AssertUnwindSafe(|| handler.as_mut().poll(context))) {
            Ok(poll) => poll.map(IntoResponse::into_response),
            Err(_) => {
                tracing::error!("a handler panicked");
                Poll::Ready(Failure::internal(WasApplied::Unknown).into_response())
            }
        }
    })
    .await
}

/// The metric label for an HTTP method. Unknown methods share one label, so that clients cannot create unlimited labels.
fn method_word(method: &Method) -> &'static str {
    match method.as_str() {
        "GET" => "GET",
        "HEAD" => "HEAD",
        "POST" => "POST",
        "PUT" => "PUT",
        "DELETE" => "DELETE",
        _ => "other",
    }
}

/// The media type of the OpenMetrics text format (OpenMetrics 1.0, section "Content type").
const OPENMETRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";
/// Upper bounds of the duration buckets, in seconds: 100 µs to 10 s.
const DURATION_BUCKETS_S: [f64; 15] =
    [0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 10.0];

#[cfg(test)]
mod tests {
    use axum_core::response::IntoResponse;
    use http_body_util::BodyExt;

    use super::guarded;

    #[tokio::test]
    async fn a_handler_that_panics_is_answered_and_says_nothing_of_it() {
        let answer = guarded(async { panic!("a secret") }).await;
        assert_eq!(answer.status(), 500);
        let body = answer.into_body().collect().await.unwrap().to_bytes();
        let text = String::from_utf8_lossy(&body).into_owned();
        assert!(text.contains(r#""code":"internal""#) && text.contains(r#""applied":"unknown""#), "{text}");
        assert!(!text.contains("secret"), "{text}");
        let fine = guarded(async { Ok("fine".into_response()) }).await;
        assert_eq!(fine.status(), 200);
    }
}
