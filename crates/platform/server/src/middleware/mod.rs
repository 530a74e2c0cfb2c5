//! The middleware that every request passes through, outermost first:
//!
//! 1. `observe`: the tracing span and the metrics
//! 2. `budget`: charges the request head and the response to the memory budget
//! 3. `browser`: the Host and CSRF checks
//! 4. `context`: authentication, the deadline, and the other options of a request
//! 5. `body`: reads the request body within its limits
//!
//! `route` describes each route to these steps. They are plain function calls in front of the
//! router, because for every request each tower layer clones and boxes all layers inside it.

mod body;
mod browser;
mod budget;
mod context;
mod observe;
mod route;

use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::extract::Request;
use axum::http::Method;
use axum::response::{IntoResponse, Response};
use futures_util::FutureExt;
use quorate_api::problem::WasApplied;
use tower::Service as _;
use tracing::Instrument;

pub(crate) use self::browser::AllowedHosts;
pub(crate) use self::budget::head_bytes;
use self::observe::Observation;
use self::route::Route;
use crate::error::{ApiError, Result};
use crate::http;
use crate::net::connection::Connection;
use crate::service::{Consistency, Service};

/// The routes, behind the middleware.
pub(crate) struct App {
    service: Service,
    hosts: AllowedHosts,
    router: Router,
}

impl App {
    pub(crate) fn new(service: &Service, hosts: AllowedHosts) -> App {
        let router = http::router(service.clone());
        App { service: service.clone(), hosts, router }
    }

    /// Handles a request that has arrived on `connection`.
    pub(crate) async fn handle(&self, connection: Arc<Connection>, request: Request) -> Response {
        let App { service, hosts, router } = self;
        let route = Route::find(&request);
        let is_head = request.method() == Method::HEAD;
        let observation = Observation::start(route, &request);
        let mut exchange = connection.begin();

        let result = async {
            budget::charge_head(&mut exchange, &request)?;
            browser::check(hosts, route, &request)?;
            let (mut head, body) = request.into_parts();
            let (mut context, _permit) = context::build(service, route, connection, &head).await?;
            context.trace = observation.trace_context(&head.headers);
            let (body, _memory) = body::read(service, route, &mut context, body).await?;
            let needs_leader = !route.is_public && context.consistency == Consistency::Linearizable;
            head.extensions.insert(context);

            let mut response = call(router, Request::from_parts(head, body)).await;
            if needs_leader {
                context::report_leadership(service, &mut response);
            }
            if !route.is_read {
                context::report_cluster_name(service, &mut response);
            }
            Ok::<_, ApiError>(response)
        };
        let result: Result<Response> = result.instrument(observation.span.clone()).await;
        let timeout = service.timeouts.response;
        let response = budget::charge_response(route, result.into_response(), exchange, timeout);
        let response = response.await.into_response();
        observation.finish(service, response.status());
        // The router leaves out the bodies of its own responses, but not those of the middleware.
        if is_head { response.map(|_| Body::empty()) } else { response }
    }
}

/// Passes a request to its handler, and turns a panic into an error.
///
/// Continuing after a panic is safe because handlers never modify the replicated state directly. A
/// panic in the node itself stops the node.
fn call(router: &Router, request: Request) -> impl Future<Output = Response> + use<> {
    // A router is always ready.
    AssertUnwindSafe(router.clone().call(request)).catch_unwind().map(|result| match result {
        Ok(Ok(response)) => response,
        Err(_panic) => {
            let error = ApiError::internal("a handler panicked");
            error.with_applied(WasApplied::Unknown).into_response()
        }
    })
}

#[cfg(test)]
mod tests {
    use axum::body::{Body, to_bytes};
    use axum::http::Request;

    use super::{Router, call};

    #[tokio::test]
    async fn a_panic_becomes_an_internal_error_that_reveals_nothing() {
        async fn handler() {
            panic!("a secret")
        }
        let response = call(&Router::new().fallback(handler), Request::new(Body::empty())).await;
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
