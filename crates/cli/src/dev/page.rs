//! The web console of a `dev` cluster: the console of the nodes, with buttons to kill, pause and start them. It must work
//! while a node is down, so this program serves it and forwards each API request to a running node.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::{Path, RawQuery, Request, State as Shared};
use axum::http::uri::PathAndQuery;
use axum::http::{HeaderMap, HeaderValue, StatusCode, Version, header};
use axum::middleware::{Next, from_fn};
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use hyper::client::conn::http1;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use hyper_util::service::TowerToHyperService;
use quorate_api::problem::{Fate, MEDIA_TYPE, Problem, ProblemCode};
use quorate_server::console_file;
use serde::Serialize;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;

use crate::dev::process::{DevNode, Order, State};

type Nodes = Arc<Vec<DevNode>>;

/// The state of a node's process, as it is sent to the web console.
#[derive(Serialize)]
struct Told {
    id: u64,
    api: String,
    #[serde(flatten)]
    state: State,
}

/// Serves the web console until the program ends. Connections beyond [`CONNECTIONS_LEN_MAX`] wait.
pub(crate) async fn serve(listener: TcpListener, nodes: Nodes) -> std::io::Result<()> {
    let routes = Router::new()
        .route("/", get(Redirect::to(PAGE)))
        .route("/ui/", get(page))
        .route("/ui/{file}", get(part))
        .route("/dev/nodes", get(list))
        .route("/dev/nodes/{id}/{order}", post(order))
        .fallback(pass_on)
        .layer(from_fn(check_host))
        .with_state(nodes);
    let mut protocol = auto::Builder::new(TokioExecutor::new());
    protocol.http1().timer(TokioTimer::new()).header_read_timeout(HEADER_TIMEOUT);
    let places = Arc::new(Semaphore::new(CONNECTIONS_LEN_MAX));
    while let Ok(place) = Arc::clone(&places).acquire_owned().await {
        let (stream, _) = listener.accept().await?;
        let (protocol, service) = (protocol.clone(), TowerToHyperService::new(routes.clone()));
        tokio::spawn(async move {
            // A browser may close its connection at any time.
            let _ = protocol.serve_connection(TokioIo::new(stream), service).await;
            drop(place);
        });
    }
    Ok(())
}

const CONNECTIONS_LEN_MAX: usize = 256;
const HEADER_TIMEOUT: Duration = Duration::from_secs(30);

/// The path of the web console. The query `?dev` tells its script that this server can kill nodes.
const PAGE: &str = "/ui/?dev";

/// Serves the start page of the web console from this program, so that it opens even if no node runs.
async fn page(RawQuery(query): RawQuery) -> Response {
    if query.is_none() { Redirect::to(PAGE).into_response() } else { console_file("index.html") }
}

async fn part(Path(file): Path<String>) -> Response {
    console_file(&file)
}

/// Refuses a request whose host is not `localhost` or `127.0.0.1`, to prevent DNS rebinding. The nodes check the host too: see `rules.rs`.
async fn check_host(mut request: Request, next: Next) -> Response {
    // HTTP/2 has the host in the address of the request, HTTP/1.1 in a header.
    let host = match request.uri().authority() {
        Some(authority) => HeaderValue::from_str(authority.as_str()).ok(),
        None => request.headers().get(header::HOST).cloned(),
    };
    let text = host.as_ref().and_then(|host| host.to_str().ok()).unwrap_or_default();
    let name = text.rsplit_once(':').map_or(text, |(name, _)| name);
    if let (Some(host), true) = (&host, matches!(name, "127.0.0.1" | "localhost")) {
        request.headers_mut().insert(header::HOST, host.clone());
        return next.run(request).await;
    }
    let hint = "use the address that `quorate dev` prints";
    problem(Problem::new(ProblemCode::UnknownHost, "the request is for another host", hint))
}

async fn list(Shared(nodes): Shared<Nodes>) -> Response {
    Json(
        nodes
            .iter()
            .map(|node| Told { id: node.id, api: node.api.clone(), state: node.state() })
            .collect::<Vec<_>>(),
    )
    .into_response()
}

async fn order(nodes: Shared<Nodes>, Path((id, order)): Path<(u64, Order)>, headers: HeaderMap) -> Response {
    // Require JSON: without a CORS preflight, a web page of another origin can only send forms and plain text.
    if headers.get(header::CONTENT_TYPE).is_none_or(|sent| sent != "application/json") {
        let what =
            "the request has no header `Content-Type: application/json`: it may come from another page";
        return problem(Problem::new(ProblemCode::UnsupportedMediaType, what, "add the header"));
    }
    let Some(node) = nodes.iter().find(|node| node.id == id) else {
        return problem(Problem::new(ProblemCode::UnknownRoute, format!("there is no node {id}"), LISTED));
    };
    match node.order(order).await {
        Ok(()) => list(nodes).await,
        Err(why) => problem(Problem::new(ProblemCode::Refused, why, LISTED)),
    }
}

const LISTED: &str = "GET /dev/nodes lists the nodes and their states";

/// Forwards an API request of the web console to the first running node that accepts a connection.
/// If that node is later killed or paused, the connection is closed, so that the browser can retry.
async fn pass_on(Shared(nodes): Shared<Nodes>, mut request: Request) -> Response {
    *request.version_mut() = Version::HTTP_11;
    let path = request.uri().path_and_query().map_or("/", PathAndQuery::as_str);
    *request.uri_mut() = path.parse().unwrap_or_default();
    for (place, node) in nodes.iter().enumerate() {
        // A paused node accepts connections too, but never answers.
        if !matches!(node.state(), State::Running { .. }) {
            continue;
        }
        let Ok(stream) = TcpStream::connect(&node.api).await else { continue };
        let Ok((mut sender, connection)) = http1::handshake(TokioIo::new(stream)).await else { continue };
        let nodes = Arc::clone(&nodes);
        tokio::spawn(async move {
            tokio::select! {
                _ = connection => {}
                () = nodes[place].rests() => {}
            }
        });
        return match sender.send_request(request).await {
            Ok(response) => response.map(Body::new),
            Err(_) => problem(Problem {
                fate: Fate::Unknown,
                ..Problem::new(
                    ProblemCode::TimedOut,
                    "the node has ended before its answer",
                    "ask again with the same key",
                )
            }),
        };
    }
    problem(Problem::new(ProblemCode::NoLeader, "no node runs", "start one of them"))
}

fn problem(problem: Problem) -> Response {
    let status = StatusCode::from_u16(problem.meaning().status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    (status, [(header::CONTENT_TYPE, MEDIA_TYPE)], Json(problem)).into_response()
}
