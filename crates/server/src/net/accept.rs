//! The accept loop, the limits of a connection, and the closing of connections when the server stops. HTTP/1.1 and HTTP/2 share one port.

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use axum_core::body::Body;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use quorate_tls::{Holder, Stream, Tls};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::time::MissedTickBehavior;
use tokio_util::task::TaskTracker;

use crate::app::App;
use crate::connection::{Access, Condition, Connection};
use crate::connection_limit::{ConnectionLimit, Occupant};
use crate::quota::{ClientId, Quota};
use crate::task::boxed;
use crate::{admission, grpc};

/// Accepts connections until `app.stopping` is cancelled. `connections` tracks the task of each connection.
pub(crate) async fn accept(
    listener: TcpListener,
    tls: Option<Tls>,
    app: App,
    max_connections: usize,
    connections: TaskTracker,
) {
    let limit = ConnectionLimit::new(max_connections);
    let refusals = Arc::new(Semaphore::new(MAX_REFUSALS_LEN));
    let settings = Arc::new(Shared {
        protocol: protocol(&app),
        unauthenticated: Quota::new(2 * MAX_UNAUTHENTICATED_BYTES),
    });
    for number in 0.. {
        let (stream, address) = tokio::select! {
            () = app.stopping.cancelled() => return,
            accepted = listener.accept() => match accepted {
                Ok(accepted) => accepted,
                Err(error) => {
                    tracing::warn!(%error, "a connection could not be accepted");
                    // Pause before the next `accept`: if the process is out of file descriptors, an immediate retry would fail again.
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                    continue;
                }
            },
        };
        match limit.admit(number, address.ip()).await {
            Some(slot) => {
                let (tls, app, settings) = (tls.clone(), app.clone(), Arc::clone(&settings));
                connections.spawn(boxed(async move {
                    tokio::select! {
                        () = run(stream, tls, &app, &settings, &slot.occupant) => {}
                        () = slot.occupant.evicted.cancelled() => {
                            app.telemetry.connections_evicted.inc();
                        }
                    }
                    drop(slot);
                }));
            }
            None => {
                app.telemetry.connections_refused.inc();
                // Tell the client that the server has too many connections. This HTTP 503 response is unencrypted, so skip it if clients use TLS.
                if tls.is_none()
                    && let Ok(place) = Arc::clone(&refusals).try_acquire_owned()
                {
                    connections.spawn(boxed(async move {
                        let _ = tokio::time::timeout(REFUSAL_TIMEOUT, refuse(stream, TOO_MANY)).await;
                        drop(place);
                    }));
                }
            }
        }
    }
}

/// What all connections of a listener share.
struct Shared {
    protocol: auto::Builder<TokioExecutor>,
    /// The memory for concurrent requests on connections that have not authenticated. As one client, they get half of its capacity.
    unauthenticated: Arc<Quota>,
}

fn protocol(app: &App) -> auto::Builder<TokioExecutor> {
    let mut builder = auto::Builder::new(TokioExecutor::new());
    builder
        .http1()
        .header_read_timeout(None)
        .max_buf_size(MAX_HEAD_BYTES as usize)
        .http2()
        .timer(TokioTimer::new())
        .max_concurrent_streams(app.limits.max_streams)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_send_buf_size(SEND_BUFFER_BYTES)
        .max_header_list_size(MAX_HEAD_BYTES)
        .keep_alive_interval(KEEP_ALIVE_INTERVAL)
        .keep_alive_timeout(KEEP_ALIVE_TIMEOUT);
    builder
}

/// The life of one accepted connection.
async fn run(stream: TcpStream, tls: Option<Tls>, app: &App, shared: &Shared, occupant: &Occupant) {
    let Some((stream, access)) = encrypt(stream, tls.as_ref(), app).await else { return };
    let state = Arc::new(Connection::new(Arc::clone(&app.budget), access.clone()));
    if let Access::ByCertificate(Some(shown)) = &access {
        state.identify(ClientId::Principal(match &shown.holder {
            Holder::Node(id) => format!("node {id}").into(),
            Holder::Client(name) => name.as_str().into(),
        }));
    }
    let _ = occupant.connection.set(Arc::clone(&state));
    let _counted = Counted::new(app);
    tokio::select! {
        () = serve(stream, state, occupant, app, shared) => {}
        () = until_refused(tls, access) => {}
    }
}

/// Counts a connection in the metrics, however its task ends.
struct Counted<'a>(&'a App);

impl Counted<'_> {
    fn new(app: &App) -> Counted<'_> {
        app.telemetry.connections.inc();
        Counted(app)
    }
}

impl Drop for Counted<'_> {
    fn drop(&mut self) {
        self.0.telemetry.connections.dec();
    }
}

/// Performs the TLS handshake if the server has certificates. `None` if the client does not complete the handshake in time, or has an invalid
/// certificate.
async fn encrypt(stream: TcpStream, tls: Option<&Tls>, app: &App) -> Option<(Stream, Access)> {
    let _ = stream.set_nodelay(true);
    let Some(tls) = tls else { return Some((Stream::Plain(stream), Access::Open)) };
    let greeting = async {
        // The first byte of TLS is 0x16. A request without TLS gets an answer that the user can read.
        let mut first = [0];
        if stream.peek(&mut first).await? > 0 && first != [0x16] {
            refuse(stream, NEEDS_TLS).await?;
            return Err(io::ErrorKind::InvalidData.into());
        }
        tls.accept_client(stream).await
    };
    tokio::select! {
        () = app.stopping.cancelled() => None,
        greeted = tokio::time::timeout(app.timeouts.header, greeting) => match greeted {
            Ok(Ok((stream, shown))) => Some((stream, Access::ByCertificate(shown))),
            Ok(Err(error)) => {
                tracing::debug!(%error, "the TLS handshake with a client failed");
                None
            }
            Err(_) => None,
        },
    }
}

/// Waits until the certificate of a client is no longer valid. Never ends for a client without one.
async fn until_refused(tls: Option<Tls>, access: Access) {
    match (tls, access) {
        (Some(tls), Access::ByCertificate(Some(shown))) => {
            let reason = tls.until_invalid(&shown).await;
            tracing::info!(holder = %shown.holder, %reason, "closed the connection of a client");
        }
        (_, Access::Open | Access::ByCertificate(_)) => std::future::pending().await,
    }
}

/// Serves one connection until it is closed.
async fn serve(stream: Stream, state: Arc<Connection>, occupant: &Occupant, app: &App, shared: &Shared) {
    let service = {
        let state = Arc::clone(&state);
        let app = app.clone();
        service_fn(move |request: hyper::Request<Incoming>| {
            // Without TLS there are no credentials, so a complete request is all that tells a client from a silent socket.
            if matches!(state.access, Access::Open) {
                state.identify(occupant.source.clone());
            }
            let (app, state, request) = (app.clone(), Arc::clone(&state), request.map(Body::new));
            let arrival =
                state.on_arrival(&shared.unauthenticated, || STREAM_BYTES + admission::head_bytes(&request));
            let admitted =
                arrival.map(|counted| (counted, request)).inspect_err(|_| occupant.evicted.cancel());
            async move {
                // Without an answer the stream is reset, and the connection is about to be closed.
                let Ok((_counted, request)) = admitted else {
                    return Err(io::Error::from(io::ErrorKind::ConnectionAborted));
                };
                Ok(match grpc::is_grpc(request.headers()) {
                    true => Box::pin(grpc::answer(app, state, request)).await,
                    false => admission::answer(&app, &state, request).await,
                })
            }
        })
    };
    let mut connection = pin!(shared.protocol.serve_connection(TokioIo::new(stream), service));
    // Use a child cancellation token: polling the parent token at each wake-up would take a lock that all connections share.
    let mut stopped = pin!(app.stopping.child_token().cancelled_owned());
    // Check periodically whether to close the connection: it is idle, or the client does not read its answer.
    // Incomplete request heads and HTTP/2 pings do not count as activity. One timer per connection is cheaper than one per request.
    let mut looks =
        tokio::time::interval(app.timeouts.header.min(app.timeouts.response) / 4 + MIN_LOOK_PAUSE);
    looks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let (mut told, mut was_idle) = (false, false);
    loop {
        tokio::select! {
            ended = connection.as_mut() => {
                if let Err(error) = ended {
                    tracing::debug!(%error, "a connection ended early");
                }
                break;
            }
            () = &mut stopped, if !told => {
                told = true;
                looks = tokio::time::interval(SHUTDOWN_GRACE / 4);
                looks.set_missed_tick_behavior(MissedTickBehavior::Delay);
                looks.reset_after(SHUTDOWN_GRACE);
                connection.as_mut().graceful_shutdown();
            }
            _ = looks.tick() => match state.condition(app.timeouts.header) {
                _ if told && state.is_stalled(SHUTDOWN_GRACE) => break,
                Condition::Used => was_idle = false,
                Condition::Idle if was_idle => break,
                Condition::Idle => {
                    was_idle = true;
                    connection.as_mut().graceful_shutdown();
                }
                Condition::Unread => {
                    tracing::debug!("a client did not read its answer in time");
                    break;
                }
            },
        }
    }
}

/// Sends `answer` in plain text and closes the connection. Also drains the request: unread bytes would cause a TCP reset, which loses the answer.
async fn refuse(mut stream: TcpStream, answer: &str) -> io::Result<()> {
    let mut unread = [0; 4096];
    let _ = stream.read(&mut unread).await?;
    stream.write_all(answer.as_bytes()).await?;
    stream.shutdown().await?;
    while stream.read(&mut unread).await? > 0 {}
    Ok(())
}

/// The 503 response for a connection above the connection limit. It is raw HTTP text, because it is written without the HTTP library.
const TOO_MANY: &str = concat!(
    "HTTP/1.1 503 Service Unavailable\r\n",
    "content-type: application/problem+json\r\n",
    "content-length: 155\r\n",
    "retry-after: 1\r\n",
    "connection: close\r\n\r\n",
    r#"{"code":"overloaded","detail":"the server has as many connections as it may have","#,
    r#""hint":"try again later, or use fewer connections","applied":"no"}"#,
);
/// The answer to a request without TLS.
const NEEDS_TLS: &str = concat!(
    "HTTP/1.1 400 Bad Request\r\n",
    "content-type: application/problem+json\r\n",
    "connection: close\r\n\r\n",
    r#"{"code":"invalid_argument","detail":"this node speaks TLS","#,
    r#""hint":"write https:// instead of http://, and give the certificate of the authority","applied":"no"}"#,
);
/// The largest head of a request, in bytes.
const MAX_HEAD_BYTES: u32 = 64 << 10;
/// The memory for the concurrent requests of all connections that have not authenticated, in bytes.
const MAX_UNAUTHENTICATED_BYTES: usize = 32 << 20;
/// The estimated memory of an HTTP/2 stream and its task, without the head, in bytes.
const STREAM_BYTES: usize = 24 << 10;
/// The HTTP/2 receive window of a connection: the request bytes that it can buffer before a handler reads them and charges them to the budget.
const CONNECTION_WINDOW_BYTES: u32 = 256 << 10;
/// The HTTP/2 receive window of a stream. It is smaller than that of the connection, so that one blocked batch does not block the other streams.
const STREAM_WINDOW_BYTES: u32 = 128 << 10;
/// An HTTP/2 stream takes no further response data while this much is unsent.
const SEND_BUFFER_BYTES: usize = 64 << 10;
/// How long a client may take during a shutdown to read the end of a stream, or to close an unused connection.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(1);
/// When the server refuses a connection, it sends an error response. This is the maximum number of such responses in progress. Above this limit, the
/// server closes the connection without a response.
const MAX_REFUSALS_LEN: usize = 64;
/// The timeout for sending the answer to a refused connection.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(1);
/// The pause after a failed accept.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// The server checks periodically whether a connection is idle or its client has stopped reading. This is the minimum interval between two checks.
const MIN_LOOK_PAUSE: Duration = Duration::from_millis(10);
/// The interval between two pings on a quiet HTTP/2 connection.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(20);
/// The time limit for the answer to a ping.
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(10);
