//! The middleware stack that every HTTP request and gRPC call passes through, outermost first:
//!
//! 1. `observe`: the tracing span and the metrics; encodes errors for gRPC clients
//! 2. `budget`: charges the request head and the response to the memory budget
//! 3. panics become internal errors
//! 4. `browser`: the Host and CSRF checks
//! 5. `context`: authentication, the deadline, and the other options of a request
//! 6. `body`: reads the request body within its limits
//!
//! `route` describes each route to these layers.

mod body;
mod browser;
mod budget;
mod context;
mod observe;
mod route;

use axum::Router;
use axum::middleware::{from_fn, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use quorate_api::problem::WasApplied;
use tower::ServiceBuilder;
use tower_http::catch_panic::CatchPanicLayer;

pub(crate) use self::browser::{AllowedHosts, media_type};
pub(crate) use self::budget::{Interruptible, head_bytes};
pub(crate) use self::context::single_header;
use crate::error::ApiError;
use crate::service::Service;
use crate::{grpc, http};

/// Builds the router for both interfaces. Each request must carry its `Arc<Connection>` as an
/// extension.
pub(crate) async fn router(service: &Service, hosts: AllowedHosts) -> Router {
    let stack = ServiceBuilder::new()
        .layer(from_fn_with_state(service.clone(), observe::observe))
        .layer(from_fn_with_state(service.timeouts.response, budget::charge))
        .layer(CatchPanicLayer::custom(panic_response))
        .layer(from_fn_with_state(hosts, browser::check))
        .layer(from_fn_with_state(service.clone(), context::attach))
        .layer(from_fn(body::read));
    http::router(service.clone()).merge(grpc::router(service.clone()).await).layer(stack)
}

/// Continuing after a panic is safe because handlers never modify the replicated state directly. A
/// panic in the node itself stops the node.
fn panic_response(_payload: Box<dyn std::any::Any + Send>) -> Response {
    ApiError::internal("a handler panicked").with_applied(WasApplied::Unknown).into_response()
}

#[cfg(test)]
mod tests {
    use axum::body::{Body, to_bytes};
    use axum::http::Request;
    use tower::ServiceExt;

    use super::{CatchPanicLayer, Router, panic_response};

    #[tokio::test]
    async fn a_panic_becomes_an_internal_error_that_reveals_nothing() {
        async fn handler() {
            panic!("a secret")
        }
        let router = Router::new().fallback(handler).layer(CatchPanicLayer::custom(panic_response));
        let response = router.oneshot(Request::new(Body::empty())).await.unwrap();
        assert_eq!(response.status(), 500);
        let body = to_bytes(response.into_body(), usize::MAX).await.unwrap();
        let text = String::from_utf8_lossy(&body);
        assert!(
            text.contains(r#""code":"internal""#) && text.contains(r#""applied":"unknown""#),
            "{text}"
        );
        assert!(!text.contains("secret"), "{text}");
    }
}
