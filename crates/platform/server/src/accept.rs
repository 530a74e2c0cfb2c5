//! The accept loop and the lifetime of a connection. HTTP/1.1 and HTTP/2 share one port.
//!
//! `axum::serve` is not enough here: connections need TLS with client certificates, a limit on
//! their number, and deadlines for clients that stop reading.

use std::io;
use std::net::Ipv4Addr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use prometheus_client::metrics::gauge::Gauge;
use quorate_api::problem::{self, Problem, ProblemCode};
use quorate_tls::{Holder, Stream, Tls};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, DuplexStream};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, mpsc};
use tokio::time::{MissedTickBehavior, interval, timeout};
use tokio_util::task::TaskTracker;

use crate::middleware::{App, head_bytes};
use crate::net::connection::{Access, Activity, Connection};
use crate::net::connection_limit::{ConnectionLimit, Occupant};
use crate::net::quota::{ClientId, Quota};
use crate::service::Service;

const MAX_HEAD_BYTES: u32 = 64 << 10;
/// The memory for the concurrent requests of all connections that have not authenticated.
const MAX_UNAUTHENTICATED_BYTES: usize = 32 << 20;
/// The estimated memory of an HTTP/2 stream and its task, without the request head.
const STREAM_BYTES: usize = 24 << 10;
/// The request bytes that an HTTP/2 connection buffers before they are charged to the budget.
const CONNECTION_WINDOW_BYTES: u32 = 256 << 10;
/// Smaller than the connection's window, so that one blocked batch does not block other streams.
const STREAM_WINDOW_BYTES: u32 = 128 << 10;
/// An HTTP/2 stream accepts no more response data while this much is unsent.
const SEND_BUFFER_BYTES: usize = 64 << 10;
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(20);
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(10);
/// During shutdown, how long a client may take to read the end of a stream or to close its
/// connection.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(1);
/// Beyond this many refusals in progress, connections are closed without a response.
const MAX_REFUSALS: usize = 64;
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(1);
/// If the process is out of file descriptors, an immediate retry would fail again.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);
const MIN_CHECK_INTERVAL: Duration = Duration::from_millis(10);
/// The first byte of a TLS handshake record.
const TLS_HANDSHAKE: u8 = 0x16;

/// What all connections of a listener share.
pub(crate) struct Acceptor {
    service: Service,
    app: Arc<App>,
    tls: Option<Tls>,
    protocol: auto::Builder<TokioExecutor>,
    unauthenticated: Arc<Quota>,
}

impl Acceptor {
    pub(crate) fn new(service: Service, app: App, tls: Option<Tls>) -> Self {
        let mut protocol = auto::Builder::new(TokioExecutor::new());
        protocol
            .http1()
            .header_read_timeout(None)
            .max_buf_size(MAX_HEAD_BYTES as usize)
            .http2()
            .timer(TokioTimer::new())
            .max_concurrent_streams(service.limits.max_streams)
            .initial_stream_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .max_send_buf_size(SEND_BUFFER_BYTES)
            .max_header_list_size(MAX_HEAD_BYTES)
            .keep_alive_interval(KEEP_ALIVE_INTERVAL)
            .keep_alive_timeout(KEEP_ALIVE_TIMEOUT);
        // Anonymous clients count as one client, which gets half of a quota.
        Acceptor {
            service,
            app: Arc::new(app),
            tls,
            protocol,
            unauthenticated: Quota::new(2 * MAX_UNAUTHENTICATED_BYTES),
        }
    }

    /// Serves the clients in this process until the server shuts down. Each of their connections
    /// carries one request and no socket, so `limits.max_requests` is their only limit.
    pub(crate) async fn run_in_process(
        self,
        mut pipes: mpsc::Receiver<DuplexStream>,
        tasks: TaskTracker,
    ) {
        let this = Arc::new(self);
        let access = if this.tls.is_some() { Access::InProcess } else { Access::Open };
        let source = ClientId::from_address(Ipv4Addr::UNSPECIFIED.into());
        while let Some(Some(pipe)) =
            this.service.supervisor.stopping.run_until_cancelled(pipes.recv()).await
        {
            let mut connection =
                Connection::new(Arc::clone(&this.service.shares.memory), access.clone());
            connection.source = source.clone();
            let occupant = Occupant::new(source.clone());
            let this = Arc::clone(&this);
            tasks.spawn(async move { this.serve(pipe, Arc::new(connection), &occupant).await });
        }
    }

    /// Accepts connections until the server shuts down. `tasks` tracks the task of each connection.
    pub(crate) async fn run(
        self,
        listener: TcpListener,
        max_connections: usize,
        tasks: TaskTracker,
    ) {
        let this = Arc::new(self);
        let limit = ConnectionLimit::new(max_connections);
        let refusals = Arc::new(Semaphore::new(MAX_REFUSALS));
        for number in 0.. {
            let (stream, address) =
                match this.service.supervisor.stopping.run_until_cancelled(listener.accept()).await
                {
                    Some(Ok(accepted)) => accepted,
                    Some(Err(error)) => {
                        tracing::warn!(%error, "cannot accept a connection");
                        tokio::time::sleep(ACCEPT_BACKOFF).await;
                        continue;
                    }
                    None => return,
                };
            if let Some(permit) = limit.admit(number, address.ip()).await {
                let this = Arc::clone(&this);
                tasks.spawn(async move {
                    let occupant = &permit.occupant;
                    tokio::select! {
                        biased;
                        () = when_woken(occupant.evicted.cancelled()) => {
                            this.service.telemetry.connections_evicted.inc();
                        }
                        () = this.handle(stream, occupant) => {}
                    }
                    drop(permit);
                });
                continue;
            }
            this.service.telemetry.connections_refused.inc();
            // The refusal is not encrypted, so a TLS client could not read it.
            if this.tls.is_none()
                && let Ok(permit) = Arc::clone(&refusals).try_acquire_owned()
            {
                tasks.spawn(async move {
                    let hint = "retry later, or use fewer connections";
                    let problem =
                        Problem::new(ProblemCode::Overloaded, "too many connections", hint);
                    let _ = timeout(
                        REFUSAL_TIMEOUT,
                        refuse(stream, "503 Service Unavailable\r\nretry-after: 1", &problem),
                    )
                    .await;
                    drop(permit);
                });
            }
        }
    }

    async fn handle(&self, stream: TcpStream, occupant: &Occupant) {
        let Some((stream, access)) = self.handshake(stream).await else { return };
        let mut connection =
            Connection::new(Arc::clone(&self.service.shares.memory), access.clone());
        connection.source = occupant.source.clone();
        let connection = Arc::new(connection);
        if let Access::Authenticated(Some(certificate)) = &access {
            connection.identify(ClientId::Principal(match &certificate.holder {
                Holder::Node(id) => format!("node {id}").into(),
                Holder::Client(name) => name.as_str().into(),
            }));
        }
        let _ = occupant.connection.set(Arc::clone(&connection));
        let _counted = GaugeGuard::new(&self.service.telemetry.connections);
        tokio::select! {
            () = self.serve(stream, connection, occupant) => {}
            () = when_woken(self.certificate_invalid(&access)) => {}
        }
    }

    /// Performs the TLS handshake if the server has certificates. `None` if it fails or times out.
    async fn handshake(&self, stream: TcpStream) -> Option<(Stream, Access)> {
        let _ = stream.set_nodelay(true);
        let Some(tls) = &self.tls else { return Some((Stream::Plain(stream), Access::Open)) };
        let handshake = async {
            let mut first = [0];
            if stream.peek(&mut first).await? > 0 && first != [TLS_HANDSHAKE] {
                let hint = "use https://, and give the client the CA certificate; \
                            the CLI takes it from --certs or QUORATE_CERTS";
                let problem =
                    Problem::new(ProblemCode::InvalidArgument, "this node requires TLS", hint);
                refuse(stream, "400 Bad Request", &problem).await?;
                return Err(io::ErrorKind::InvalidData.into());
            }
            tls.accept_client(stream).await
        };
        let result = self
            .service
            .supervisor
            .stopping
            .run_until_cancelled(timeout(self.service.timeouts.header, handshake))
            .await?
            .ok()?;
        let (stream, certificate) = result
            .inspect_err(|error| tracing::debug!(%error, "TLS handshake with a client failed"))
            .ok()?;
        Some((stream, Access::Authenticated(certificate)))
    }

    /// Completes when the client's certificate is no longer valid; never if it has none.
    async fn certificate_invalid(&self, access: &Access) {
        let (Some(tls), Access::Authenticated(Some(certificate))) = (&self.tls, access) else {
            return std::future::pending().await;
        };
        let reason = tls.until_invalid(certificate).await;
        tracing::info!(holder = %certificate.holder, %reason, "closed a client connection");
    }

    async fn serve(
        &self,
        stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
        connection: Arc<Connection>,
        occupant: &Occupant,
    ) {
        let service = service_fn(|request: hyper::Request<Incoming>| {
            // Without credentials, a complete request is all that tells a client from a silent
            // socket.
            if matches!(connection.access, Access::Open) {
                connection.identify(occupant.source.clone());
            }
            let request = request.map(Body::new);
            let arrival = connection
                .on_arrival(&self.unauthenticated, || STREAM_BYTES + head_bytes(&request));
            let admitted =
                arrival.map(|guard| (guard, request)).inspect_err(|_| occupant.evicted.cancel());
            let app = Arc::clone(&self.app);
            let connection = Arc::clone(&connection);
            async move {
                // The error resets the stream; the connection is about to be closed.
                let (_guard, request) =
                    admitted.map_err(|_| io::Error::from(io::ErrorKind::ConnectionAborted))?;
                Ok::<_, io::Error>(app.handle(connection, request).await)
            }
        });
        let mut driver = pin!(self.protocol.serve_connection(TokioIo::new(stream), service));
        let mut stopping = pin!(when_woken(self.service.supervisor.stopping.cancelled()));
        // One timer per connection is cheaper than one per request. Incomplete request heads and
        // HTTP/2 pings do not count as activity.
        let timeouts = &self.service.timeouts;
        let mut checks = interval(timeouts.header.min(timeouts.response) / 4 + MIN_CHECK_INTERVAL);
        checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut is_stopping = false;
        let mut was_idle = false;
        loop {
            tokio::select! {
                result = driver.as_mut() => {
                    if let Err(error) = result {
                        tracing::debug!(%error, "a client connection failed");
                    }
                    break;
                }
                () = &mut stopping, if !is_stopping => {
                    is_stopping = true;
                    checks = interval(SHUTDOWN_GRACE / 4);
                    checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
                    checks.reset_after(SHUTDOWN_GRACE);
                    driver.as_mut().graceful_shutdown();
                }
                _ = checks.tick() => match connection.activity(timeouts.header) {
                    _ if is_stopping && connection.is_stalled(SHUTDOWN_GRACE) => break,
                    Activity::Active => was_idle = false,
                    Activity::Idle if was_idle => break,
                    Activity::Idle => {
                        was_idle = true;
                        driver.as_mut().graceful_shutdown();
                    }
                    Activity::Stalled => {
                        tracing::debug!("a client did not read its response in time");
                        break;
                    }
                },
            }
        }
    }
}

/// Awaits `event`, but polls it only when it has been woken itself.
///
/// `select!` polls all its branches whenever one of them is woken, which on a connection happens
/// several times for each request. Polling a cancellation token acquires locks.
async fn when_woken(event: impl Future<Output = ()>) {
    FuturesUnordered::from_iter([event]).next().await;
}

/// Counts a connection in a gauge, however its task ends.
struct GaugeGuard<'a>(&'a Gauge);

impl<'a> GaugeGuard<'a> {
    fn new(gauge: &'a Gauge) -> Self {
        gauge.inc();
        GaugeGuard(gauge)
    }
}

impl Drop for GaugeGuard<'_> {
    fn drop(&mut self) {
        self.0.dec();
    }
}

/// Sends an error in plain HTTP/1.1 and closes the connection. `head` starts with the status. The
/// request is drained, because unread bytes would cause a TCP reset that loses the response.
async fn refuse(mut stream: TcpStream, head: &str, problem: &Problem) -> io::Result<()> {
    let media_type = problem::MEDIA_TYPE;
    let body = serde_json::to_string(problem)?;
    let len = body.len();
    let response = format!(
        "HTTP/1.1 {head}\r\ncontent-type: {media_type}\r\ncontent-length: {len}\r\nconnection: close\r\n\r\n{body}"
    );
    let mut discarded = [0; 4096];
    let _ = stream.read(&mut discarded).await?;
    stream.write_all(response.as_bytes()).await?;
    stream.shutdown().await?;
    while stream.read(&mut discarded).await? > 0 {}
    Ok(())
}
