//! Inbound connections: accepts peers and delivers their frames to the caller's bounded inbox.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use quorate_raft::bootstrap::ClusterRecord;
use quorate_raft::types::{ClusterId, NodeId};
use quorate_tls::{Holder, PeerCertificate, Stream};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::error::{FrameError, HandshakeRejection, LinkError, RejectionCode};
use crate::frame::{Frame, FrameReader};
use crate::handshake::endpoint::{
    Direction, Endpoint, StorageIdentity, certificate_invalidated, check_certificate, check_peer,
};
use crate::handshake::inquiry::{Inquiry, InquiryReply, Opening, Question};
use crate::handshake::message::{
    ConnectionClass, HandshakeAck, HandshakeResponse, Hello, read_message, write_message,
};
use crate::link::acknowledgements::report;
use crate::socket;
use crate::task::{self, Task};

/// Frames of one peer, in the order in which they arrived on one connection.
#[derive(Debug)]
pub struct Inbound {
    /// The peer, as its handshake named it.
    pub from: NodeId,
    /// At least one and at most `max_inbound_batch_len` frames.
    pub frames: Vec<Frame>,
    /// The bytes that the frames reserve in the inbox's memory budget. Keep this value with the
    /// frames, and drop it when they are taken from the inbox.
    pub permit: InboxPermit,
}

/// A reservation of bytes against `max_inbound_bytes` and `max_inbound_bytes_total`. Dropping it
/// releases the bytes.
#[derive(Debug)]
pub struct InboxPermit(
    #[expect(dead_code, reason = "dropping it is its use")] [OwnedSemaphorePermit; 2],
);

/// The state of the incoming connections, for metrics and status.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InboundStatus {
    /// The peers that are connected to this node, in order.
    pub connected: Vec<NodeId>,
    /// Frames received since the start.
    pub frames_received: u64,
    /// Bytes received since the start, frame headers included.
    pub bytes_received: u64,
    /// Connections that ended before their handshake was complete.
    pub handshakes_failed: u64,
    /// Connections that were closed because a frame was damaged or its body did not decode.
    pub connections_corrupt: u64,
}

/// A bound socket that does not accept connections yet.
#[derive(Debug)]
pub struct Listener {
    socket: TcpListener,
    address: SocketAddr,
}

/// A running listener.
#[derive(Debug, Clone)]
pub struct ListenerHandle {
    shared: Arc<ListenerState>,
}

impl Listener {
    /// Binds `address` (`host:port`; port 0 takes a free one).
    ///
    /// # Errors
    /// The address cannot be resolved or bound.
    pub async fn bind(address: &str) -> io::Result<Listener> {
        let address = address.to_owned();
        Listener::from_std(
            tokio::task::spawn_blocking(move || socket::bind_listener(&address)).await??,
        )
    }

    /// Uses a socket that is already bound.
    ///
    /// # Errors
    /// The socket cannot be set to non-blocking mode.
    ///
    /// # Panics
    /// Outside of a tokio runtime.
    pub fn from_std(listener: std::net::TcpListener) -> io::Result<Listener> {
        listener.set_nonblocking(true)?;
        let socket = TcpListener::from_std(listener)?;
        let address = socket.local_addr()?;
        Ok(Listener { socket, address })
    }

    /// The address of the socket.
    pub fn local_addr(&self) -> SocketAddr {
        self.address
    }

    /// Accepts connections until `stop` is cancelled. Each connection has a task on `tasks`, in
    /// which `decode` handles a batch of frames, or turns it into one inbox message. If `decode`
    /// fails, the connection is closed and the error is logged. While the inbox is full, no
    /// connection is read, so that TCP slows the senders down.
    pub fn serve<M: Send + 'static, E: Display + 'static>(
        self,
        endpoint: Arc<Endpoint>,
        inbox: mpsc::Sender<M>,
        decode: impl Fn(Inbound) -> Result<Option<M>, E> + Send + Sync + 'static,
        tasks: &TaskTracker,
        stop: CancellationToken,
    ) -> ListenerHandle {
        let node = endpoint.identity.node;
        let budgets = InboundBudgets {
            all: Arc::new(Semaphore::new(endpoint.config.max_inbound_bytes_total)),
            non_members: Arc::new(Semaphore::new(endpoint.config.max_inbound_bytes)),
        };
        let shared = Arc::new(ListenerState {
            endpoint,
            address: self.address,
            stop,
            state: Mutex::default(),
            budgets,
            counts: InboundCounts::default(),
        });
        let context = Arc::new(AcceptContext { shared: shared.clone(), inbox, decode });
        task::spawn(tasks, Task::Accept { node }, accept(self.socket, context, tasks.clone()));
        ListenerHandle { shared }
    }
}

impl ListenerHandle {
    /// The address of the socket.
    pub fn local_addr(&self) -> SocketAddr {
        self.shared.address
    }

    /// Closes the connections that `peer` has opened, because it sent a message that no correct
    /// node sends, or because it is not a member any more. Returns whether there were any. The peer
    /// may connect again.
    pub fn close(&self, peer: NodeId) -> bool {
        let mut state = self.shared.state.lock().unwrap_or_else(PoisonError::into_inner);
        let classes = [ConnectionClass::Messages, ConnectionClass::Bulk];
        let closed = classes.map(|class| state.connections.remove(&(peer, class)));
        closed.into_iter().flatten().map(|connection| connection.end.cancel()).count() > 0
    }

    /// The state of the incoming connections.
    pub fn status(&self) -> InboundStatus {
        let counts = &self.shared.counts;
        let state = self.shared.state.lock().unwrap_or_else(PoisonError::into_inner);
        InboundStatus {
            connected: state
                .connections
                .keys()
                .filter(|(_, class)| *class == ConnectionClass::Messages)
                .map(|(peer, _)| *peer)
                .collect(),
            frames_received: counts.frames_received.load(Ordering::Relaxed),
            bytes_received: counts.bytes_received.load(Ordering::Relaxed),
            handshakes_failed: counts.handshakes_failed.load(Ordering::Relaxed),
            connections_corrupt: counts.connections_corrupt.load(Ordering::Relaxed),
        }
    }
}

/// The state that all connections and the handle share.
#[derive(Debug)]
struct ListenerState {
    endpoint: Arc<Endpoint>,
    address: SocketAddr,
    stop: CancellationToken,
    state: Mutex<ConnectionTable>,
    budgets: InboundBudgets,
    counts: InboundCounts,
}

/// Shared limits on the bytes of frames that were received but not yet processed. In addition to
/// these limits, each connection from a cluster member has its own limit.
#[derive(Debug)]
struct InboundBudgets {
    /// The byte budget that all connections share.
    all: Arc<Semaphore>,
    /// The byte budget that the connections of non-members share.
    non_members: Arc<Semaphore>,
}

/// An accepted connection.
#[derive(Debug)]
struct InboundConnection {
    number: u64,
    /// Cancelling this token closes the connection.
    end: CancellationToken,
    /// Cancelled once the task of the connection delivers no more frames.
    ended: CancellationToken,
    is_member: bool,
}

/// The open connections.
#[derive(Debug, Default)]
struct ConnectionTable {
    /// The accepted connections: at most one for each combination of peer and class (messages or
    /// bulk transfers).
    connections: BTreeMap<(NodeId, ConnectionClass), InboundConnection>,
    /// The running handshakes by number, each with a token that ends it. Invariant: at most
    /// `max_handshakes`.
    handshakes: BTreeMap<u64, CancellationToken>,
    /// A counter that numbers the incoming connections. It holds the last number that was assigned.
    newest: u64,
    /// The last failed handshake that was logged as a warning.
    last_failure: Option<LoggedFailure>,
}

/// The reason and the time of a warning about a failed handshake.
#[derive(Debug)]
struct LoggedFailure {
    reason: String,
    at: Instant,
}

impl ConnectionTable {
    /// Whether a failed handshake is logged as a warning: once for each new reason, and at most
    /// once a second. Without this limit any host that can reach the port could fill the disk with
    /// log lines.
    fn should_warn(&mut self, reason: &str, now: Instant) -> bool {
        let is_known =
            |last: &LoggedFailure| last.reason == reason || now - last.at < WARNING_INTERVAL;
        if self.last_failure.as_ref().is_some_and(is_known) {
            return false;
        }
        self.last_failure = Some(LoggedFailure { reason: reason.to_owned(), at: now });
        true
    }

    /// Closes the oldest connection that matches `counted`, if more than `max_len` connections
    /// match.
    fn close_oldest(&mut self, max_len: usize, counted: impl Fn(&InboundConnection) -> bool) {
        let all = || self.connections.iter().filter(|(_, connection)| counted(connection));
        if all().count() > max_len
            && let Some(place) =
                all().min_by_key(|(_, connection)| connection.number).map(|(place, _)| *place)
        {
            self.connections.remove(&place).expect("it was found just now").end.cancel();
        }
    }
}

#[derive(Debug, Default)]
struct InboundCounts {
    frames_received: AtomicU64,
    bytes_received: AtomicU64,
    handshakes_failed: AtomicU64,
    connections_corrupt: AtomicU64,
}

/// A connection after its handshake.
struct Established {
    stream: Stream,
    certificate: Option<PeerCertificate>,
    peer: NodeId,
    class: ConnectionClass,
}

struct AcceptContext<M, D> {
    shared: Arc<ListenerState>,
    inbox: mpsc::Sender<M>,
    decode: D,
}

/// Accepts connections and starts a task for each. If more than `max_handshakes` handshakes are
/// running, the oldest is aborted. A real peer finishes its handshake in milliseconds, so
/// connections that send nothing cannot lock it out.
async fn accept<M, E, D>(socket: TcpListener, context: Arc<AcceptContext<M, D>>, tasks: TaskTracker)
where
    M: Send + 'static,
    E: Display + 'static,
    D: Fn(Inbound) -> Result<Option<M>, E> + Send + Sync + 'static,
{
    let shared = context.shared.clone();
    // An aborted connection keeps its socket until its task runs. Without this bound, a burst of
    // connections could take the log's file descriptors.
    let config = &shared.endpoint.config;
    let sockets = Arc::new(Semaphore::new(config.max_handshakes + config.max_connections + 1));
    let work = async {
        while let Ok(permit) = Arc::clone(&sockets).acquire_owned().await {
            match socket.accept().await {
                Ok((stream, address)) => {
                    let (number, evicted) = shared.begin_handshake();
                    let connection = context.clone().connection(stream, number, evicted);
                    task::spawn(&tasks, Task::Inbound { address }, async move {
                        connection.await;
                        drop(permit);
                    });
                }
                Err(error) => {
                    // Most likely the process has no free file descriptor. The delay gives other
                    // connections time to close.
                    tracing::warn!(%error, "failed to accept a peer connection; retrying");
                    tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                }
            }
        }
    };
    tokio::select! {
        () = shared.stop.cancelled() => {}
        () = work => {}
    }
}

impl<M, E, D> AcceptContext<M, D>
where
    M: Send + 'static,
    E: Display + 'static,
    D: Fn(Inbound) -> Result<Option<M>, E> + Send + Sync + 'static,
{
    /// The task of one connection.
    async fn connection(
        self: Arc<Self>,
        stream: TcpStream,
        number: u64,
        evicted: CancellationToken,
    ) {
        let shared = &self.shared;
        let config = &shared.endpoint.config;
        let handshake = async {
            timeout(config.handshake_timeout(), shared.handshake(stream)).await.unwrap_or(Err(
                LinkError::Timeout {
                    operation: "waiting for the handshake",
                    after_ms: config.handshake_timeout_ms,
                },
            ))
        };
        let established = tokio::select! {
            () = shared.stop.cancelled() => return,
            () = evicted.cancelled() => Err(LinkError::Evicted),
            established = handshake => established,
        };
        shared.end_handshake(number);
        let Established { mut stream, certificate, peer, class } = match established {
            Ok(established) => established,
            Err(LinkError::Bootstrapping(_)) => return,
            Err(error) => return shared.record_failed_handshake(&error),
        };
        let is_member = (shared.endpoint.is_member)(peer);
        let end = CancellationToken::new();
        let ended = CancellationToken::new();
        let _ended = ended.clone().drop_guard();
        let connection = InboundConnection { number, end: end.clone(), ended, is_member };
        let Ok(older) = shared.register(peer, class, connection) else { return };
        let since = Instant::now();
        // Log only connections that last: a peer that rejects this node reconnects twice a second.
        let log_connected = async {
            tokio::time::sleep(MIN_LOGGED_LIFETIME).await;
            tracing::info!(%peer, "peer connected");
            std::future::pending().await
        };
        let receive = async {
            // Wait until the peer's previous connection has ended. The Raft core must not get
            // frames of an old connection after those of a new one.
            if let Some(older) = &older {
                older.cancelled().await;
            }
            let (read, write) = tokio::io::split(&mut stream);
            let received = AtomicU64::new(0);
            tokio::select! {
                error = self.receive(peer, is_member, read, &received) => error,
                never = report(write, &received, config.acknowledgement_interval_ms) => match never {},
            }
        };
        let error = tokio::select! {
            () = shared.stop.cancelled() => LinkError::Stopping,
            () = end.cancelled() => LinkError::Replaced,
            error = certificate_invalidated(shared.endpoint.tls.clone(), certificate) => error,
            error = receive => error,
            error = log_connected => error,
        };
        // Do not end this task before the peer's previous connection has ended. The peer's next
        // connection waits only for this task. If this task ended early, the next connection could
        // deliver frames while the previous connection still delivers older frames.
        drop(stream);
        if let Some(older) = older {
            older.cancelled().await;
        }
        shared.unregister(peer, class, number);
        // A peer that is killed while it writes leaves half a frame. That is a normal end, not
        // damage.
        let cut = matches!(error, LinkError::Frame(FrameError::Truncated { .. }));
        if !cut && matches!(error, LinkError::Frame(_) | LinkError::Body(_)) {
            shared.counts.connections_corrupt.fetch_add(1, Ordering::Relaxed);
            tracing::error!(%peer, reason = %error, "closing a connection: the peer sent an invalid message");
        } else if since.elapsed() < MIN_LOGGED_LIFETIME {
            tracing::debug!(%peer, reason = %error, "peer disconnected immediately");
        } else {
            tracing::info!(%peer, reason = %error, "peer disconnected");
        }
    }

    /// Reads frames and passes them on until the connection ends. Adds their bytes to `received`.
    async fn receive(
        &self,
        peer: NodeId,
        is_member: bool,
        mut stream: impl AsyncRead + Unpin,
        received: &AtomicU64,
    ) -> LinkError {
        let config = &self.shared.endpoint.config;
        let mut reader = FrameReader::new(config.max_frame_body_bytes, config.read_buffer_bytes);
        let non_members = &self.shared.budgets.non_members;
        let budget = if is_member {
            Arc::new(Semaphore::new(config.max_inbound_bytes))
        } else {
            Arc::clone(non_members)
        };
        loop {
            let count = match stream.read_buf(reader.space()).await {
                Ok(count) => count,
                // TLS reports `UnexpectedEof` if the peer closed the connection without a
                // `close_notify` alert.
                Err(error) if error.kind() == ErrorKind::UnexpectedEof => 0,
                Err(source) => return LinkError::Io { operation: "reading", source },
            };
            if count == 0 {
                return match reader.finish() {
                    Ok(()) => LinkError::Closed { operation: "reading" },
                    Err(error) => error.into(),
                };
            }
            received.fetch_add(count as u64, Ordering::Relaxed);
            self.shared.counts.bytes_received.fetch_add(count as u64, Ordering::Relaxed);
            if let Err(error) = self.deliver(peer, &mut reader, &budget).await {
                return error;
            }
        }
    }

    /// Delivers the complete frames in `reader` to the inbox, and waits while the inbox's byte
    /// budget is used up. If a frame is damaged, the frames before it are still delivered.
    async fn deliver(
        &self,
        peer: NodeId,
        reader: &mut FrameReader,
        budget: &Arc<Semaphore>,
    ) -> Result<(), LinkError> {
        let config = &self.shared.endpoint.config;
        loop {
            let mut frames = Vec::new();
            let end = take_frames(reader, &mut frames, config.max_inbound_batch_len);
            if !frames.is_empty() {
                self.shared
                    .counts
                    .frames_received
                    .fetch_add(frames.len() as u64, Ordering::Relaxed);
                // A batch of frames may be larger than the connection's whole byte budget. Cap the
                // reservation, or it would wait forever.
                let bytes = inbox_bytes(&frames).min(config.max_inbound_bytes);
                let bytes =
                    u32::try_from(bytes).expect("the bound on max_inbound_bytes fits 32 bits");
                let own = Arc::clone(budget).acquire_many_owned(bytes).await;
                let shared = Arc::clone(&self.shared.budgets.all).acquire_many_owned(bytes).await;
                let permit = InboxPermit(
                    [own, shared].map(|permit| permit.expect("budgets are never closed")),
                );
                let message = (self.decode)(Inbound { from: peer, frames, permit })
                    .map_err(|error| LinkError::Body(error.to_string()))?;
                if let Some(message) = message {
                    self.inbox.send(message).await.map_err(|_| LinkError::Stopping)?;
                }
            }
            if end? {
                return Ok(());
            }
        }
    }
}

/// The bytes that `frames` take from the inbox's memory budget: their length, plus an estimate for
/// each decoded message. Without the estimate a peer could exhaust memory and processor time with
/// many tiny messages.
fn inbox_bytes(frames: &[Frame]) -> usize {
    frames.iter().map(|frame| frame.wire_len_bytes() + MESSAGE_BYTES).sum()
}

/// Moves complete frames from `reader` to `frames`, up to `max_len`. Returns true if it stopped
/// because `reader` has no further complete frame.
fn take_frames(
    reader: &mut FrameReader,
    frames: &mut Vec<Frame>,
    max_len: usize,
) -> Result<bool, FrameError> {
    while frames.len() < max_len {
        match reader.next_frame()? {
            Some(frame) => frames.push(frame),
            None => return Ok(true),
        }
    }
    Ok(false)
}

impl ListenerState {
    /// The accepting side of the handshake.
    async fn handshake(&self, stream: TcpStream) -> Result<Established, LinkError> {
        socket::prepare(&stream, &self.endpoint.config)
            .map_err(|source| LinkError::Io { operation: "setting up the socket", source })?;
        let (mut stream, certificate) = match &self.endpoint.tls {
            None => (Stream::Plain(stream), None),
            Some(tls) => {
                let accepted = tls.accept_node(stream).await;
                let (stream, certificate) = accepted.map_err(|source| LinkError::Io {
                    operation: "encrypting the connection",
                    source,
                })?;
                (stream, Some(certificate))
            }
        };
        let hello = match read_message(&mut stream, Opening::decode).await? {
            Opening::Hello(hello) => hello,
            Opening::Inquiry(inquiry) => {
                let reply = self.answer(inquiry, certificate.as_ref()).await?;
                write_message(&mut stream, &reply.encode()).await?;
                return Err(LinkError::Bootstrapping("replied to an inquiry"));
            }
        };
        let result = match check_certificate(certificate.as_ref(), hello.from.node) {
            Ok(()) => self.check_hello(&hello).await,
            Err(rejection) => {
                Err((rejection, format!("the peer claims to be {}", hello.from.node)))
            }
        };
        let response = match &result {
            Ok(response) => response.clone(),
            Err((rejection, _)) => HandshakeResponse::Rejected(rejection.clone()),
        };
        write_message(&mut stream, &response.encode()).await?;
        match result {
            Ok(HandshakeResponse::Probed(_)) => Err(LinkError::Bootstrapping("replied to a probe")),
            Ok(_) => {
                Ok(Established { stream, certificate, peer: hello.from.node, class: hello.class })
            }
            Err((rejection, detail)) => {
                // Closing a socket with unread data sends a TCP reset, which can discard the
                // rejection, so shut down the write side first.
                stream
                    .shutdown()
                    .await
                    .map_err(|source| LinkError::Io { operation: "closing", source })?;
                Err(LinkError::RejectedLocally { rejection, detail })
            }
        }
    }

    /// Passes an inquiry to the node, and returns its reply. With TLS, only nodes may ask, and each
    /// can join only under the id in its certificate.
    async fn answer(
        &self,
        inquiry: Inquiry,
        certificate: Option<&PeerCertificate>,
    ) -> Result<InquiryReply, LinkError> {
        let is_allowed = match (certificate.map(|it| &it.holder), &inquiry.question) {
            (Some(Holder::Client(_)), _) => false,
            (Some(Holder::Node(id)), Question::Join(join)) => join.id.map(NodeId::get) == Some(*id),
            (Some(Holder::Node(_)) | None, _) => true,
        };
        if !is_allowed {
            let reason = "the certificate is not that of the joining node";
            return Ok(InquiryReply::Refused(reason.to_owned()));
        }
        let (sender, reply) = oneshot::channel();
        self.endpoint.inquiries.send((inquiry, sender)).await.map_err(|_| LinkError::Stopping)?;
        reply.await.map_err(|_| LinkError::Stopping)
    }

    /// Accepts or rejects a hello. The `String` in the error holds details for the local log.
    async fn check_hello(
        &self,
        hello: &Hello,
    ) -> Result<HandshakeResponse, (HandshakeRejection, String)> {
        let identity = self.endpoint.identity_for(hello.from.node);
        let version = hello.validate(&identity, self.endpoint.config.max_wire_version);
        let version = version.map_err(|rejection| {
            let detail = format!(
                "this cluster is {}, the peer's is {}",
                identity.cluster, hello.from.cluster
            );
            (rejection, detail)
        })?;
        let bootstrap = &self.endpoint.bootstrap;
        if let Some(probe) = &hello.probe {
            return Ok(HandshakeResponse::Probed(bootstrap.with(|state| state.on_probe(probe))));
        }
        if identity.cluster == ClusterId::NIL {
            let cluster = ClusterRecord::joined(hello.from.cluster);
            let cluster = ClusterRecord { baseline: hello.baseline, ..cluster };
            bootstrap.with(|state| state.on_inbound_connection(hello.from.node, cluster));
            let text = format!(
                "{} has an empty data directory and belongs to no cluster yet",
                identity.node
            );
            let rejection =
                HandshakeRejection { code: RejectionCode::NoCluster, text, known_start: None };
            return Err((rejection, format!("the peer's cluster is {}", hello.from.cluster)));
        }
        let storage = StorageIdentity {
            incarnation: hello.from.incarnation,
            start: hello.start,
            rolled_back: hello.rolled_back,
        };
        check_peer(&self.endpoint, hello.from.node, storage, Direction::Inbound).await?;
        // This comes second, because the baseline can change for as long as the first check fails.
        self.endpoint.check_baseline(hello.from.node, &hello.baseline)?;
        let start = (self.endpoint.start)();
        let rolled_back = (self.endpoint.is_rolled_back)();
        let storage = StorageIdentity { incarnation: identity.incarnation, start, rolled_back };
        let ack = HandshakeAck { version, node: identity.node, storage, baseline: hello.baseline };
        Ok(HandshakeResponse::Accepted(ack))
    }

    /// Registers a new handshake, and ends the oldest one if there are too many.
    fn begin_handshake(&self) -> (u64, CancellationToken) {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        state.newest += 1;
        let number = state.newest;
        let evicted = CancellationToken::new();
        state.handshakes.insert(number, evicted.clone());
        if state.handshakes.len() > self.endpoint.config.max_handshakes
            && let Some((_, oldest)) = state.handshakes.pop_first()
        {
            oldest.cancel();
        }
        (number, evicted)
    }

    fn end_handshake(&self, number: u64) {
        self.state.lock().unwrap_or_else(PoisonError::into_inner).handshakes.remove(&number);
    }

    /// Registers an accepted connection. A peer uses only one connection for each purpose (`ConnectionClass`),
    /// so the peer's previous connection for that purpose is closed. If there are too many
    /// connections, the oldest connection is closed too.
    ///
    /// Returns a token that is cancelled when the peer's previous connection has ended, or `None`
    /// if there is no previous connection.
    ///
    /// # Errors
    /// If a newer connection of the same peer and purpose has finished its handshake first.
    fn register(
        &self,
        peer: NodeId,
        class: ConnectionClass,
        connection: InboundConnection,
    ) -> Result<Option<CancellationToken>, LinkError> {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        if state
            .connections
            .get(&(peer, class))
            .is_some_and(|current| current.number > connection.number)
        {
            return Err(LinkError::Replaced);
        }
        let older = state.connections.insert((peer, class), connection);
        if let Some(older) = &older {
            older.end.cancel();
        }
        let config = &self.endpoint.config;
        state.close_oldest(config.max_non_member_connections, |connection| !connection.is_member);
        state.close_oldest(config.max_connections, |_| true);
        Ok(older.map(|older| older.ended))
    }

    fn unregister(&self, peer: NodeId, class: ConnectionClass, number: u64) {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        if state.connections.get(&(peer, class)).is_some_and(|current| current.number == number) {
            state.connections.remove(&(peer, class));
        }
    }

    /// Counts a failed handshake and logs it.
    fn record_failed_handshake(&self, error: &LinkError) {
        self.counts.handshakes_failed.fetch_add(1, Ordering::Relaxed);
        let reason = error.to_string();
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        // Expected when initial members learn their cluster id a moment before this node.
        let is_early = matches!(error, LinkError::RejectedLocally { rejection, .. } if rejection.code == RejectionCode::NoCluster);
        // Expected from a peer that is still storing its cluster id, and from TCP health checks.
        // With TLS, a close can also appear as an unexpected end of file or as a reset.
        let closed = [ErrorKind::UnexpectedEof, ErrorKind::ConnectionReset, ErrorKind::BrokenPipe];
        let hung_up = matches!(error, LinkError::Closed { .. })
            || matches!(error, LinkError::Io { source, .. } if closed.contains(&source.kind()));
        if !is_early && !hung_up && state.should_warn(&reason, Instant::now()) {
            tracing::warn!(%reason, "inbound peer handshake failed");
        } else {
            tracing::debug!(%reason, "inbound peer handshake failed");
        }
    }
}

/// The delay after an error of `accept`.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);
/// The estimated size of a decoded message. It counts toward the inbox's byte budget in addition to
/// the frame.
const MESSAGE_BYTES: usize = 128;
/// The minimum duration of a connection that is logged at info level. A shorter connection is
/// logged at debug level. An invalid message is always logged as an error.
const MIN_LOGGED_LIFETIME: Duration = Duration::from_secs(1);
/// The shortest time between two warnings about failed handshakes.
const WARNING_INTERVAL: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use bytes::Bytes;

    use super::{ConnectionTable, MESSAGE_BYTES, inbox_bytes};
    use crate::frame::Frame;

    /// Regression test: the inbox's memory budget counted only the bytes of each frame, not the
    /// memory of the decoded message. So a budget of 32 MiB admitted 1.6 million small messages,
    /// which used 160 MiB.
    #[test]
    fn small_messages_count_their_overhead_against_the_budget() {
        let frames = vec![Frame { kind: 1, body: Bytes::new() }; 1_000];
        assert!(inbox_bytes(&frames) > 1_000 * MESSAGE_BYTES);
    }

    /// Regression test: each handshake that failed for a new reason caused a warning, without a
    /// rate limit.
    #[test]
    fn failed_handshakes_do_not_fill_the_log() {
        let mut state = ConnectionTable::default();
        let begin = Instant::now();
        let mut warns = |reason: &str, after_ms| {
            state.should_warn(reason, begin + Duration::from_millis(after_ms))
        };
        assert!(warns("wrong cluster", 0));
        assert!(!warns("corrupt", 999), "the last warning is less than a second old");
        assert!(warns("corrupt", 1_000));
        assert!(!warns("corrupt", 60_000), "the reason is known");
    }
}
