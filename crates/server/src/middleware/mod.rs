//! The middleware that every HTTP request and gRPC call passes through, outermost first:
//!
//! 1. `observe`: the tracing span and the metrics; encodes errors for gRPC clients
//! 2. `budget`: charges the request head and the response to the memory budget
//! 3. `browser`: the Host and CSRF checks
//! 4. `context`: authentication, the deadline, and the other options of a request
//! 5. `body`: reads the request body within its limits
//!
//! `route` describes each route to these steps. They share one tower layer, because for every
//! request each `from_fn` layer clones and boxes all layers inside it.

mod body;
mod browser;
mod budget;
mod context;
mod observe;
mod route;

use std::sync::Arc;

use axum::Router;
use axum::extract::{Request, State};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use quorate_api::problem::WasApplied;
use tower_http::catch_panic::CatchPanicLayer;
use tracing::Instrument;

pub(crate) use self::browser::{AllowedHosts, media_type};
pub(crate) use self::budget::{Interruptible, head_bytes};
pub(crate) use self::context::single_header;
use self::observe::Observation;
use self::route::Route;
use crate::error::{ApiError, Result};
use crate::net::connection::Connection;
use crate::service::Service;
use crate::{grpc, http};

struct Middleware {
    service: Service,
    hosts: AllowedHosts,
}

/// Builds the router for both interfaces. Each request must carry its `Arc<Connection>` as an
/// extension.
pub(crate) async fn router(service: &Service, hosts: AllowedHosts) -> Router {
    let middleware = Arc::new(Middleware { service: service.clone(), hosts });
    let layers = (from_fn_with_state(middleware, handle), CatchPanicLayer::custom(panic_response));
    http::router(service.clone()).merge(grpc::router(service.clone()).await).layer(layers)
}

async fn handle(
    State(middleware): State<Arc<Middleware>>,
    mut request: Request,
    next: Next,
) -> Result<Response> {
    let Middleware { service, hosts } = &*middleware;
    let connection: Arc<Connection> =
        request.extensions_mut().remove().ok_or_else(|| ApiError::internal("no connection"))?;
    let route = Route::find(&request);
    let observation = Observation::start(route, &request);
    let mut exchange = connection.begin();

    let result = async {
        budget::charge_head(&mut exchange, &request)?;
        browser::check(hosts, route, &request)?;
        let (mut head, body) = request.into_parts();
        let (mut context, _permit) = context::build(service, route, connection, &head).await?;
        context.trace = observation.trace_context();
        let (body, memory) = body::read(service, route, &mut context, body).await?;
        head.extensions.insert(context);

        let mut response = next.run(Request::from_parts(head, body)).await;
        context::report_leadership(service, route, &mut response);
        Ok::<_, ApiError>(memory.release_after(response))
    };
    let response = result.instrument(observation.span.clone()).await.into_response();
    let response =
        budget::charge_response(route, response, exchange, service.timeouts.response).await?;
    Ok(observation.finish(service, response))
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
