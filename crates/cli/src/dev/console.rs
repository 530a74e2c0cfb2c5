//! The web console of a `dev` cluster: the console of the nodes, with buttons to kill, pause and start them. It must work
//! while a node is down, so this program serves it and forwards each API request to a running node.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum_core::body::Body;
use axum_core::response::{IntoResponse, Response};
use hyper::body::Incoming;
use hyper::client::conn::http1;
use hyper::http::uri::PathAndQuery;
use hyper::service::service_fn;
use hyper::{HeaderMap, Method, StatusCode, Version, header};
use hyper_util::rt::{TokioIo, TokioTimer};
use quorate_api::problem::{MEDIA_TYPE, Problem, ProblemCode, WasApplied};
use quorate_server::console_file;
use serde::Serialize;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;

use crate::dev::process::{Action, DevNode, State};

type Nodes = Arc<Vec<DevNode>>;
type Request = hyper::Request<Incoming>;

/// The state of a node's process, as it is sent to the web console.
#[derive(Serialize)]
struct NodeProcess {
    id: u64,
    api: String,
    #[serde(flatten)]
    state: State,
}

/// Serves the web console until the program ends. Connections beyond [`MAX_CONNECTIONS_LEN`] wait.
pub(crate) async fn serve(listener: TcpListener, nodes: Nodes) -> std::io::Result<()> {
    // Browsers use HTTP/2 only with TLS, and this server has no TLS.
    let mut protocol = hyper::server::conn::http1::Builder::new();
    protocol.timer(TokioTimer::new()).header_read_timeout(HEADER_TIMEOUT);
    let places = Arc::new(Semaphore::new(MAX_CONNECTIONS_LEN));
    while let Ok(place) = Arc::clone(&places).acquire_owned().await {
        let (stream, _) = listener.accept().await?;
        let (protocol, nodes) = (protocol.clone(), Arc::clone(&nodes));
        tokio::spawn(async move {
            let service = service_fn(|request| async { Ok::<_, Infallible>(answer(&nodes, request).await) });
            // A browser may close its connection at any time.
            let _ = protocol.serve_connection(TokioIo::new(stream), service).await;
            drop(place);
        });
    }
    Ok(())
}

const MAX_CONNECTIONS_LEN: usize = 256;
const HEADER_TIMEOUT: Duration = Duration::from_secs(30);

/// The path of the web console. The query `?dev` tells its script that this server can kill nodes.
const PAGE: &str = "/ui/?dev";

/// Answers one request. This program serves the files of the web console itself, so that the console opens even if no node runs.
async fn answer(nodes: &Nodes, request: Request) -> Response {
    if !is_for_this_machine(&request) {
        let hint = "use the address that `quorate dev` prints";
        return problem(&Problem::new(ProblemCode::UnknownHost, "the request is for another host", hint));
    }
    let reads = matches!(*request.method(), Method::GET | Method::HEAD);
    let path: Vec<&str> = request.uri().path().split('/').skip(1).collect();
    match path[..] {
        ["ui", ""] if reads && request.uri().query().is_some() => console_file("index.html"),
        [""] | ["ui", ""] if reads => (StatusCode::SEE_OTHER, [(header::LOCATION, PAGE)]).into_response(),
        ["ui", file] if reads => console_file(file),
        ["dev", "nodes"] if reads => list(nodes),
        ["dev", "nodes", id, action] if request.method() == Method::POST => {
            order(nodes, id, action, request.headers()).await
        }
        ["dev", ..] => {
            let what = format!("there is no route {} {}", request.method(), request.uri().path());
            problem(&Problem::new(ProblemCode::UnknownRoute, what, ORDERS))
        }
        _ => proxy(nodes, request).await,
    }
}

/// Whether the host of a request is `localhost` or `127.0.0.1`. This check prevents DNS rebinding. The nodes check the host too: see `rules.rs`.
fn is_for_this_machine(request: &Request) -> bool {
    let is_local = |host: &str| {
        matches!(host.rsplit_once(':').map_or(host, |(name, _)| name), "127.0.0.1" | "localhost")
    };
    let header = request.headers().get(header::HOST).and_then(|host| host.to_str().ok());
    header.is_some_and(is_local) && request.uri().host().is_none_or(is_local)
}

/// `GET /dev/nodes`: the state of each node's process.
fn list(nodes: &Nodes) -> Response {
    let told: Vec<NodeProcess> = nodes
        .iter()
        .map(|node| NodeProcess { id: node.id, api: node.api.clone(), state: node.state() })
        .collect();
    json(StatusCode::OK, "application/json", &told)
}

/// `POST /dev/nodes/{id}/{action}`: kills, pauses, resumes or starts the process of a node.
async fn order(nodes: &Nodes, id: &str, action: &str, headers: &HeaderMap) -> Response {
    // Require JSON: without a CORS preflight, a web page of another origin can only send forms and plain text.
    if headers.get(header::CONTENT_TYPE).is_none_or(|sent| sent != "application/json") {
        let what =
            "the request has no header `Content-Type: application/json`: it may come from another page";
        return problem(&Problem::new(ProblemCode::UnsupportedMediaType, what, "add the header"));
    }
    let Some(node) = nodes.iter().find(|node| id.parse() == Ok(node.id)) else {
        return problem(&Problem::new(ProblemCode::UnknownRoute, format!("there is no node {id}"), LISTED));
    };
    let order = match action {
        "kill" => Action::Kill,
        "pause" => Action::Pause,
        "resume" => Action::Resume,
        "start" => Action::Start,
        _ => {
            return problem(&Problem::new(
                ProblemCode::UnknownRoute,
                format!("there is no action {action}"),
                ORDERS,
            ));
        }
    };
    match node.order(order).await {
        Ok(()) => list(nodes),
        Err(why) => problem(&Problem::new(ProblemCode::Refused, why, LISTED)),
    }
}

const LISTED: &str = "GET /dev/nodes lists the nodes and their states";
const ORDERS: &str = "send POST /dev/nodes/1/kill; the other actions are pause, resume and start";

/// Forwards an API request of the web console to the first running node that accepts a connection.
/// If that node is later killed or paused, the connection is closed, so that the browser can retry.
async fn proxy(nodes: &Nodes, mut request: Request) -> Response {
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
        let nodes = Arc::clone(nodes);
        tokio::spawn(async move {
            tokio::select! {
                _ = connection => {}
                () = nodes[place].stopped_running() => {}
            }
        });
        return match sender.send_request(request).await {
            Ok(response) => response.map(Body::new),
            Err(_) => problem(&Problem {
                applied: WasApplied::Unknown,
                ..Problem::new(
                    ProblemCode::TimedOut,
                    "the node has ended before its answer",
                    "ask again with the same key",
                )
            }),
        };
    }
    problem(&Problem::new(ProblemCode::NoLeader, "no node runs", "start one of them"))
}

fn problem(problem: &Problem) -> Response {
    let status = StatusCode::from_u16(problem.meaning().status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    json(status, MEDIA_TYPE, problem)
}

fn json(status: StatusCode, media_type: &'static str, body: &impl Serialize) -> Response {
    let text = serde_json::to_string(body).expect("node states and problems can be written as JSON");
    (status, [(header::CONTENT_TYPE, media_type)], text).into_response()
}
