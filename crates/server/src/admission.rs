//! The checks that run before every handler: there is enough memory for the request, and its `Host` is a name of this server. Routes that change
//! something also need a header that a web page of another origin cannot send.
//!
//! The checks protect against attacks through a browser on the operator's machine. Any web page may send *simple* requests to `localhost`. With DNS
//! rebinding (a host name of the attacker first resolves to the attacker's server and then to 127.0.0.1) it could even read the answers.

use std::pin::pin;
use std::sync::Arc;
use std::time::Instant;

use axum_core::body::Body;
use axum_core::extract::Request;
use axum_core::response::{IntoResponse, Response};
use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::body::Body as _;
use hyper::http::{HeaderMap, HeaderName, HeaderValue, Method, header};
use quorate_api::access::Role;
use quorate_api::header::QUORATE_IS_LEADER;
use quorate_api::problem::ProblemCode;
use tracing::Instrument;

use crate::app::App;
use crate::call::{Call, media_type, overloaded};
use crate::connection::{Access, Connection, Exchange};
use crate::problem::Failure;
use crate::routes::{Handler, Route};
use crate::stream::Streamed;
use crate::{access, routes, telemetry};

/// Answers a request: runs the admission checks and the handler, and records the trace and the metrics.
pub(crate) async fn answer(app: &App, connection: &Arc<Connection>, mut request: Request) -> Response {
    let begin = Instant::now();
    let (method, path) = (request.method().clone(), request.uri().path());
    let route = routes::find(&method, path);
    let pattern = route.map_or_else(|| routes::pattern(path), |route| route.path);
    let lines = telemetry::request_span(request.headers(), &method, pattern);
    if let Some(context) = telemetry::ProposalContext::of(&lines) {
        request.extensions_mut().insert(context);
    }
    let mut exchange = connection.begin();
    let response = {
        let admitted = pin!(admit(app, connection, &mut exchange, route, request));
        crate::task::guarded(admitted).instrument(lines.clone()).await
    };
    let reads = method == Method::GET || method == Method::HEAD;
    let mut response = hold_answer(app, exchange, reads, response).await;
    let status = response.status().as_u16();
    lines.in_scope(|| app.telemetry.count_request(&method, pattern, status, begin.elapsed()));
    telemetry::record_status(&lines, status);
    if method == Method::HEAD
        && let Some(bytes) = std::mem::take(response.body_mut()).size_hint().exact()
    {
        response.headers_mut().insert(header::CONTENT_LENGTH, bytes.into());
    }
    response
}

/// Reserves memory for a request, checks its host name and the client's permissions, and then runs the handler of the route.
async fn admit(
    app: &App,
    connection: &Arc<Connection>,
    exchange: &mut Exchange,
    route: Option<&'static Route>,
    request: Request,
) -> Result<Response, Failure> {
    check_head(app, exchange, &request)?;
    let (mut head, body) = request.into_parts();
    // A request for an unknown route needs the role reader, so an unauthenticated client is refused before it gets "not found".
    let (pattern, needs) = route.map_or(("", Some(Role::Reader)), |route| (route.path, route.needs));
    if let (Access::ByCertificate(_), Some(role)) = (&connection.access, needs) {
        // Boxing keeps this future small for requests that need no authorization.
        Box::pin(access::authorize(app, connection, &mut head, pattern, role)).await?;
    }
    let route = route.ok_or_else(|| routes::missing(&head.method, &head.uri))?;
    let changes = route.method != "GET";
    if changes {
        deliberate(&head.headers)?;
    }
    let mut call = Call::new(connection, pattern, head)?;
    let permit = app.requests.acquire(call.client(), 1);
    // Probes share their quota with all strangers, who must not make the node look dead. So each connection may always have one public request.
    if permit.is_none() && (needs.is_some() || connection.open_requests() > 1) {
        let hint = "try again later, with fewer requests at a time, or raise limits.max_requests";
        return Err(Failure::new(ProblemCode::Overloaded, "too many requests in progress", hint));
    }
    let answering = match route.handler {
        Handler::Whole(handler) => {
            let admitted = Instant::now();
            let max_bytes = needs.map_or(MAX_PUBLIC_BODY_BYTES, |_| app.limits.max_body_bytes);
            call.read_body(body, max_bytes, app.timeouts.body).await?;
            // A client could delay the body of its request on purpose, to act after its roles were revoked.
            if admitted.elapsed() > access::MAX_BODY_DELAY_UNCHECKED {
                Box::pin(access::recheck(app, call.caller.as_deref())).await?;
            }
            handler(app.clone(), call)
        }
        Handler::Streaming(handler) => handler(app.clone(), call, body),
    };
    let mut response = answering.await.into_response();
    if changes {
        let leads = app.node.inspect(|status| status.is_leader());
        let leads = HeaderValue::from_static(if leads { "true" } else { "false" });
        response.headers_mut().insert(const { HeaderName::from_static(QUORATE_IS_LEADER) }, leads);
    }
    Ok(response)
}

/// The first check of every HTTP request and gRPC call: reserves memory for its head, and checks its host name.
pub(crate) fn check_head(app: &App, exchange: &mut Exchange, request: &Request) -> Result<(), Failure> {
    if !exchange.grow(REQUEST_BYTES + head_bytes(request)) {
        return Err(overloaded());
    }
    app.hosts.check(request)
}

/// Charges the size of the response to the server's memory budget until the response has been written to the connection.
async fn hold_answer(app: &App, mut exchange: Exchange, reads: bool, response: Response) -> Response {
    if response.extensions().get::<Streamed>().is_some() {
        return response;
    }
    let (mut parts, body) = response.into_parts();
    let mut bytes = whole(body).await;
    // If the memory budget is exhausted, a large answer to a read is replaced by the error "overloaded". The answer to a write is never replaced,
    // because the write may already be applied.
    if !exchange.grow(bytes.len()) && reads && bytes.len() > REQUEST_BYTES {
        let (refused, body) = overloaded().into_response().into_parts();
        parts = refused;
        bytes = whole(body).await;
    }
    Response::from_parts(parts, Body::from(exchange.answer(bytes, app.timeouts.response)))
}

/// The body of an answer that is not streamed. It is complete, so this neither waits nor copies.
async fn whole(body: Body) -> Bytes {
    body.collect().await.unwrap_or_default().to_bytes()
}

/// Protects writes against cross-site requests: requires a `Content-Type` that a browser sends to other origins only after a CORS preflight.
fn deliberate(headers: &HeaderMap) -> Result<(), Failure> {
    let media_type = media_type(headers);
    if matches!(
        media_type.as_deref(),
        Some("application/json" | "application/toml" | "text/x-toml" | "application/x-ndjson")
    ) {
        return Ok(());
    }
    let sent = media_type.map_or("no Content-Type".to_owned(), |sent| format!("Content-Type {sent:?}"));
    Err(Failure::new(
        ProblemCode::UnsupportedMediaType,
        format!(
            "the request has {sent}: a request that changes something must say application/json, with or without a body"
        ),
        "send the header `Content-Type: application/json` (for a definition in TOML `application/toml`, for a batch `application/x-ndjson`)",
    ))
}

/// Estimates the bytes of memory for the path, query and headers of a request. Each header counts 64 extra bytes, for the overhead of the HTTP library.
pub(crate) fn head_bytes(request: &Request) -> usize {
    let headers = request.headers().iter().map(|(name, value)| name.as_str().len() + value.len() + 64);
    request.uri().path().len() + request.uri().query().map_or(0, str::len) + headers.sum::<usize>()
}

/// The estimated memory for handling one request, in bytes, without its head and body.
const REQUEST_BYTES: usize = 2_048;
/// The largest body or gRPC message of a request that needs no credentials.
pub(crate) const MAX_PUBLIC_BODY_BYTES: usize = 4 << 10;
