//! The checks of every request before its route: there is memory for it, and its host is a name of this server. Routes that change something also need a
//! header that a web page of another origin cannot send.
//!
//! The checks protect against attacks through a browser on the operator's machine. Any web page may send *simple* requests to `localhost`. With DNS
//! rebinding (a host name of the attacker first resolves to the attacker's server and then to 127.0.0.1) it could even read the answers.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv6Addr};
use std::pin::pin;
use std::sync::Arc;
use std::time::Instant;

use axum::body::Body;
use axum::extract::Request;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::body::Body as _;
use quorate_api::access::Role;
use quorate_api::header::QUORATE_LEADS;
use quorate_api::problem::ProblemCode;
use tracing::{Instrument, Span};

use crate::app::App;
use crate::call::{Call, media_type, overloaded};
use crate::config::ServerConfig;
use crate::connection::{Access, Connection, Exchange};
use crate::problem::Failure;
use crate::routes::{Handler, Route};
use crate::stream::Streamed;
use crate::{access, routes, telemetry};

/// Answers a request: within its trace, with its metrics, and after all checks.
pub(crate) async fn answer(app: &App, connection: &Arc<Connection>, mut request: Request) -> Response {
    let begin = Instant::now();
    let (method, path) = (request.method().clone(), request.uri().path());
    let route = routes::find(&method, path);
    let pattern = route.map_or_else(|| routes::pattern(path), |route| route.path);
    let traced = app.tracer.begin(&mut request);
    let lines = traced.as_ref().map_or_else(Span::none, |traced| traced.lines());
    let mut exchange = connection.begin();
    let response = {
        let admitted = pin!(admit(app, connection, &mut exchange, route, request));
        telemetry::guarded(admitted).instrument(lines.clone()).await
    };
    let reads = method == Method::GET || method == Method::HEAD;
    let mut response = hold_answer(app, exchange, reads, response).await;
    let status = response.status().as_u16();
    lines.in_scope(|| app.telemetry.count_request(&method, pattern, status, begin.elapsed()));
    if let Some(traced) = traced {
        app.tracer.end(traced, &method, pattern, status);
    }
    if method == Method::HEAD
        && let Some(bytes) = std::mem::take(response.body_mut()).size_hint().exact()
    {
        response.headers_mut().insert(header::CONTENT_LENGTH, bytes.into());
    }
    response
}

/// Checks the memory, the host and the role of a request, and runs its handler.
async fn admit(
    app: &App,
    connection: &Arc<Connection>,
    exchange: &mut Exchange,
    route: Option<&'static Route>,
    request: Request,
) -> Result<Response, Failure> {
    if !exchange.grow(REQUEST_BYTES + head_bytes(&request)) {
        return Err(overloaded());
    }
    app.hosts.check(&request)?;
    let (mut head, body) = request.into_parts();
    // An unknown route needs the lowest role.
    let (pattern, needs) = route.map_or(("", Some(Role::Reader)), |route| (route.path, route.needs));
    if let (Access::ByCertificate(_), Some(role)) = (&connection.access, needs) {
        // The box keeps the future of the other requests small.
        Box::pin(access::authorize(app, &connection.access, &mut head, pattern, role)).await?;
    }
    let route = route.ok_or_else(|| routes::missing(&head.method, &head.uri))?;
    let changes = route.method != "GET";
    if changes {
        deliberate(&head.headers)?;
    }
    let mut call = Call::new(connection, pattern, head)?;
    let answering = match route.handler {
        Handler::Whole(handler) => {
            call.read_body(app, body).await?;
            handler(app.clone(), call)
        }
        Handler::Streaming(handler) => handler(app.clone(), call, body),
    };
    let mut response = answering.await.into_response();
    if changes {
        let leads = app.node.inspect(|status| status.leader == status.node);
        let leads = HeaderValue::from_static(if leads { "true" } else { "false" });
        response.headers_mut().insert(const { HeaderName::from_static(QUORATE_LEADS) }, leads);
    }
    Ok(response)
}

/// Counts the memory of the answer until the connection has written it.
async fn hold_answer(app: &App, mut exchange: Exchange, reads: bool, response: Response) -> Response {
    if response.extensions().get::<Streamed>().is_some() {
        return response;
    }
    let (mut parts, body) = response.into_parts();
    let mut bytes = whole(body).await;
    // The answer to a write is sent even without space: it is small, and "overloaded" would be wrong, because the write was applied.
    if !exchange.grow(bytes.len()) && reads && bytes.len() > REQUEST_BYTES {
        let (refused, body) = overloaded().into_response().into_parts();
        parts = refused;
        bytes = whole(body).await;
    }
    Response::from_parts(parts, Body::from(exchange.answer(bytes, app.timeouts.answer)))
}

/// The body of an answer that is not streamed. It is complete, so this neither waits nor copies.
async fn whole(body: Body) -> Bytes {
    body.collect().await.unwrap_or_default().to_bytes()
}

/// Checks a request that changes something. A web page of another origin can only send forms and plain text without asking the server first.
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
        "send the header `Content-Type: application/json` (for a definition in TOML `application/toml`)",
    ))
}

/// The host names of this server.
#[derive(Debug)]
pub(crate) struct Hosts(BTreeSet<String>);

impl Hosts {
    /// All names in the settings: the listen addresses, the advertised addresses, the members, and `listen.hosts`.
    pub(crate) fn of(config: &ServerConfig) -> Hosts {
        let members = config.cluster.members.iter();
        let members = members.flat_map(|member| [Some(&member.peer), member.api.as_ref()]).flatten();
        let advertised = [&config.advertise.api, &config.advertise.peer].into_iter().flatten();
        let all = members.chain(advertised).chain([&config.listen.api]).chain(&config.listen.hosts);
        Hosts(all.map(|address| host(address)).chain(["localhost".to_owned()]).collect())
    }

    /// Refuses unknown host names. IP addresses are safe, because DNS rebinding needs a name. A request without a host does not come from a browser.
    fn check(&self, request: &Request) -> Result<(), Failure> {
        let named = request.headers().get_all(header::HOST).iter();
        let named = named.map(|value| String::from_utf8_lossy(value.as_bytes()));
        let target = request.uri().authority().map(|authority| authority.as_str().into());
        for authority in named.chain(target) {
            let name = host(&authority);
            let is_address = name.parse::<IpAddr>().is_ok()
                || name.strip_prefix('[').and_then(|name| name.strip_suffix(']')).is_some_and(is_ipv6);
            if !is_address && !self.0.contains(&name) {
                return Err(Failure::new(
                    ProblemCode::UnknownHost,
                    format!("the request is for the host {name:?}, and this server does not have that name"),
                    "use an IP address or localhost, or add the name to listen.hosts in the settings of the node (QUORATE_LISTEN__HOSTS)",
                ));
            }
        }
        Ok(())
    }
}

fn is_ipv6(text: &str) -> bool {
    text.parse::<Ipv6Addr>().is_ok()
}

/// The host of `host:port` or `host`, in lower case and without the dot at the end of a full name.
fn host(authority: &str) -> String {
    let host = match authority.rsplit_once(':') {
        Some((host, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => host,
        Some(_) | None => authority,
    };
    host.trim_end_matches('.').to_ascii_lowercase()
}

/// The memory of a request's head: the target, and the headers with the overhead of the library.
fn head_bytes(request: &Request) -> usize {
    let headers = request.headers().iter().map(|(name, value)| name.as_str().len() + value.len() + 64);
    request.uri().path().len() + request.uri().query().map_or(0, str::len) + headers.sum::<usize>()
}

/// The approximate memory of a handler, in bytes.
const REQUEST_BYTES: usize = 2_048;

#[cfg(test)]
mod tests {
    use axum::body::Body;
    use axum::extract::Request;

    use super::Hosts;
    use crate::config::ServerConfig;

    /// Q16: any `Host` was accepted, so a web page could read and change a cluster by DNS rebinding.
    #[test]
    fn only_addresses_and_names_from_the_settings_are_hosts_of_this_server() {
        let mut config = ServerConfig::default();
        config.listen.hosts = vec!["api.example.com".to_owned()];
        config.advertise.api = Some("Node-1.internal:7480".to_owned());
        let hosts = Hosts::of(&config);
        let check = |host: &str| {
            let request = Request::get("/").header("host", host).body(Body::empty());
            hosts.check(&request.expect("it is a request")).is_ok()
        };
        for host in [
            "127.0.0.1:7480",
            "10.1.2.3",
            "[::1]:7480",
            "[::1]",
            "localhost:1",
            "LOCALHOST.",
            "api.example.com",
            "node-1.internal:80",
        ] {
            assert!(check(host), "{host}");
        }
        for host in [
            "evil.example",
            "localhost.evil.example",
            "127.0.0.1.evil.example",
            "api.example.com.evil:7480",
            "",
            "0x7f.1",
            "a@localhost",
        ] {
            assert!(!check(host), "{host}");
        }
        let other_target =
            Request::get("http://evil.example/").header("host", "localhost").body(Body::empty());
        assert!(hosts.check(&other_target.expect("it is a request")).is_err());
    }
}
