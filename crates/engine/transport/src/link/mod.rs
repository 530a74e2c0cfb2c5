//! Outbound connections. A [`Link`] keeps one connection to one peer open, on a task of its own.
//!
//! While disconnected, a link drops frames instead of queueing them: they would be stale after the
//! reconnect, and Raft retransmits what matters.
//!
//! - `acknowledgements`: detects a connection that no longer delivers.
//! - `backoff`: the delay between connection attempts.
//! - `crash_detector`: infers from refused connections that the peer's process has died.
//! - `writer`: the sending half of a connection.

pub(crate) mod acknowledgements;
mod backoff;
mod crash_detector;
mod writer;

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use quorate_raft::bootstrap::ProbeReply;
use quorate_raft::types::{ClusterId, NodeId, StartId};
use quorate_tls::{PeerCertificate, Stream};
use tokio::net::TcpStream;
use tokio::sync::{Mutex as AsyncMutex, Notify, mpsc};
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::error::{HandshakeError, HandshakeRejection, LinkError, RejectionCode, SendError};
use crate::frame::{Frame, MIN_WIRE_VERSION};
use crate::handshake::endpoint::{
    Direction, Endpoint, certificate_invalidated, check_certificate, check_peer,
};
use crate::handshake::message::{
    ConnectionClass, HandshakeAck, HandshakeResponse, Hello, read_response, write_message,
};
use crate::link::acknowledgements::Acknowledgements;
use crate::link::backoff::ReconnectBackoff;
use crate::link::crash_detector::CrashDetector;
use crate::link::writer::Writer;
use crate::socket;
use crate::task::{self, Task};

/// A change in the state of a [`Link`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LinkEvent {
    /// The link is connected. Frames can be sent.
    Up {
        /// The peer to which the link is connected.
        peer: NodeId,
        /// The incarnation of the peer, accepted by `check_peer`.
        incarnation: u128,
        /// The start number that this node sent in the handshake and that the peer accepted.
        start: u64,
    },
    /// The peer has seen a newer start of this node, whose data directory may have been rolled
    /// back.
    StaleStart {
        /// The peer that rejected the handshake.
        peer: NodeId,
        /// The most recent `StartId` that the peer claims to have seen from this node.
        known: StartId,
    },
    /// The link has lost its connection. Frames that were queued or on their way may be lost.
    Down {
        /// The peer to which the connection was lost.
        peer: NodeId,
        /// Why the connection was lost, as text.
        reason: String,
    },
    /// The link has lost its connection, and the peer's address refuses new ones, or accepts and
    /// closes them as a proxy does. The peer's process has probably died. Repeated for the first
    /// few attempts, because frames that the peer sent before its death may arrive after this
    /// event.
    Unreachable {
        /// The peer that refuses connections.
        peer: NodeId,
    },
}

/// The state of a link, for metrics and status.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LinkStatus {
    /// The peer to which the link connects.
    pub peer: NodeId,
    /// The address of the peer.
    pub address: String,
    /// Whether frames can be sent now.
    pub connected: bool,
    /// Why the last connection failed or ended, as text; `None` if the link is connected or has not
    /// failed yet.
    pub last_error: Option<String>,
    /// Whether the peer rejected the last handshake because this node is not a member.
    pub unknown_to_peer: bool,
    /// The last connection reached the peer, but one side rejected the other's identity or
    /// certificate.
    pub rejected: bool,
    /// Frames passed to the socket since the start.
    pub frames_sent: u64,
    /// Bytes passed to the socket since the start, frame headers included.
    pub bytes_sent: u64,
    /// Frames that were not queued, or were discarded from the queue.
    pub frames_dropped: u64,
    /// Connections that failed or were lost, since the start.
    pub failures: u64,
    /// Frames in the queue.
    pub queue_len: usize,
    /// The bytes of the frames that are queued or being written.
    pub queue_bytes: usize,
    /// The time since the peer last reported progress. Zero while the link is down.
    pub unacknowledged: Duration,
}

/// A link to one peer.
#[derive(Debug)]
pub struct Link {
    shared: Arc<LinkState>,
    queue: mpsc::Sender<Frame>,
}

impl Link {
    /// Starts the task of the link on `tasks`. It connects to `address` (`host:port`, resolved at
    /// each attempt), and connects again after each loss, until `stop` is cancelled or the handle
    /// is dropped. `wrap` turns each event into a message for `inbox`. The task waits while the
    /// inbox is full.
    #[expect(clippy::too_many_arguments, reason = "called from one place")]
    pub fn start<M: Send + 'static>(
        endpoint: Arc<Endpoint>,
        peer: NodeId,
        class: ConnectionClass,
        address: String,
        inbox: mpsc::Sender<M>,
        wrap: impl Fn(LinkEvent) -> M + Send + Sync + 'static,
        tasks: &TaskTracker,
        stop: CancellationToken,
    ) -> Link {
        let config = &endpoint.config;
        let (queue, waiting) = mpsc::channel(config.max_peer_queue_len);
        let shared = Arc::new(LinkState {
            peer,
            class,
            address,
            max_body_bytes: config.max_frame_body_bytes,
            max_queue_bytes: config.max_peer_queue_bytes,
            connected: AtomicBool::new(false),
            queue_bytes: AtomicUsize::new(0),
            frames_sent: AtomicU64::new(0),
            bytes_sent: AtomicU64::new(0),
            frames_dropped: AtomicU64::new(0),
            failures: AtomicU64::new(0),
            last_error: Mutex::new(None),
            unknown_to_peer: AtomicBool::new(false),
            reconnect: Notify::new(),
            rejected: AtomicBool::new(false),
            acknowledgements: Acknowledgements::default(),
            writer: Mutex::default(),
            has_unwritten: Notify::new(),
        });
        // Seed the backoff with this node's random incarnation, so that nodes that lost the same
        // peer do not reconnect at the same moments.
        let seed = endpoint.identity.incarnation ^ u128::from(peer.get());
        let backoff = ReconnectBackoff::new(config.initial_backoff_ms, config.max_backoff_ms, seed);
        let node = endpoint.identity.node;
        let worker = Worker {
            endpoint,
            shared: shared.clone(),
            waiting,
            stop,
            backoff,
            writing: Vec::new(),
        };
        task::spawn(tasks, Task::Link { node, peer }, worker.run(inbox, wrap));
        Link { shared, queue }
    }

    /// Sends or queues a frame, without blocking. After an error the frame is dropped. If the link
    /// loses its connection before the frame is written, it is dropped too, and [`LinkEvent::Down`]
    /// reports the loss.
    ///
    /// # Errors
    /// The link is down, its queue is full, or the frame is too large.
    pub fn try_send(&self, frame: Frame) -> Result<(), SendError> {
        let result = self.enqueue(frame);
        if result.is_err() {
            self.shared.frames_dropped.fetch_add(1, Ordering::Relaxed);
        }
        result
    }

    /// Ends the current or the next delay between two connection attempts. Call it when the peer is
    /// known to be running again.
    pub fn reconnect_now(&self) {
        self.shared.reconnect.notify_one();
    }

    /// The state of the link.
    pub fn status(&self) -> LinkStatus {
        let shared = &self.shared;
        LinkStatus {
            peer: shared.peer,
            address: shared.address.clone(),
            connected: shared.connected.load(Ordering::Relaxed),
            last_error: shared.last_error.lock().unwrap_or_else(PoisonError::into_inner).clone(),
            unknown_to_peer: shared.unknown_to_peer.load(Ordering::Relaxed),
            rejected: shared.rejected.load(Ordering::Relaxed),
            frames_sent: shared.frames_sent.load(Ordering::Relaxed),
            bytes_sent: shared.bytes_sent.load(Ordering::Relaxed),
            frames_dropped: shared.frames_dropped.load(Ordering::Relaxed),
            failures: shared.failures.load(Ordering::Relaxed),
            queue_len: self.queue.max_capacity() - self.queue.capacity(),
            queue_bytes: shared.queue_bytes.load(Ordering::Relaxed),
            unacknowledged: shared.acknowledgements.age(),
        }
    }

    fn enqueue(&self, frame: Frame) -> Result<(), SendError> {
        let shared = &self.shared;
        if frame.body.len() > shared.max_body_bytes {
            return Err(SendError::TooLarge);
        }
        if !shared.connected.load(Ordering::Acquire) {
            return Err(SendError::Down);
        }
        if shared.write_directly(&frame) {
            return Ok(());
        }
        let bytes = frame.wire_len_bytes();
        let before = shared.queue_bytes.fetch_add(bytes, Ordering::Relaxed);
        if before + bytes > shared.max_queue_bytes {
            shared.queue_bytes.fetch_sub(bytes, Ordering::Relaxed);
            return Err(SendError::Full);
        }
        self.queue.try_send(frame).map_err(|error| {
            shared.queue_bytes.fetch_sub(bytes, Ordering::Relaxed);
            match error {
                mpsc::error::TrySendError::Full(_) => SendError::Full,
                mpsc::error::TrySendError::Closed(_) => SendError::Down,
            }
        })
    }
}

/// The state that the handle and the task of a link share.
#[derive(Debug)]
struct LinkState {
    peer: NodeId,
    class: ConnectionClass,
    address: String,
    max_body_bytes: usize,
    max_queue_bytes: usize,
    connected: AtomicBool,
    /// The bytes of the frames that are queued or being written.
    queue_bytes: AtomicUsize,
    frames_sent: AtomicU64,
    bytes_sent: AtomicU64,
    frames_dropped: AtomicU64,
    failures: AtomicU64,
    last_error: Mutex<Option<String>>,
    unknown_to_peer: AtomicBool,
    /// Ends the delay before the next connection attempt.
    reconnect: Notify,
    rejected: AtomicBool,
    acknowledgements: Acknowledgements,
    /// The current connection, which the task owns.
    writer: Mutex<Weak<AsyncMutex<Writer>>>,
    /// Tells the task to complete a direct write.
    has_unwritten: Notify,
}

impl LinkState {
    /// Writes a small frame on the caller's thread if no other is waiting, which saves waking the
    /// task. Returns whether it has taken the frame.
    fn write_directly(&self, frame: &Frame) -> bool {
        let bytes = frame.wire_len_bytes();
        if bytes > MAX_DIRECT_WRITE_BYTES || self.queue_bytes.load(Ordering::Relaxed) > 0 {
            return false;
        }
        let current = self.writer.lock().unwrap_or_else(PoisonError::into_inner);
        let writer = current.upgrade();
        let writer = writer.as_ref().and_then(|writer| writer.try_lock().ok());
        let Some(mut writer) = writer.filter(|writer| writer.is_idle()) else { return false };
        self.acknowledgements.sent.fetch_add(bytes as u64, Ordering::Relaxed);
        self.count_sent(1, bytes);
        if !writer.try_write(frame) {
            self.has_unwritten.notify_one();
        }
        true
    }

    fn count_sent(&self, frames: usize, bytes: usize) {
        self.bytes_sent.fetch_add(bytes as u64, Ordering::Relaxed);
        self.frames_sent.fetch_add(frames as u64, Ordering::Relaxed);
    }
}

/// The background task of one outgoing connection. It connects to the peer, sends the queued
/// frames, and reconnects when the connection is lost.
struct Worker {
    endpoint: Arc<Endpoint>,
    shared: Arc<LinkState>,
    waiting: mpsc::Receiver<Frame>,
    stop: CancellationToken,
    backoff: ReconnectBackoff,
    /// The frames that have left the queue, and are being written.
    writing: Vec<Frame>,
}

impl Worker {
    async fn run<M>(mut self, inbox: mpsc::Sender<M>, wrap: impl Fn(LinkEvent) -> M) {
        let stop = self.stop.clone();
        let mut crash_detector = CrashDetector::default();
        let work = async {
            while !self.waiting.is_closed() {
                match self.connect().await {
                    Ok((stream, certificate, up)) => {
                        let since = Instant::now();
                        self.serve(stream, certificate, up, &inbox, &wrap).await;
                        self.backoff.on_connection_lost(since.elapsed());
                        crash_detector.on_connection_lost();
                    }
                    Err(error) => {
                        self.record_failure(&error);
                        if crash_detector.on_failed_attempt(&error) {
                            let _ = inbox
                                .send(wrap(LinkEvent::Unreachable { peer: self.shared.peer }))
                                .await;
                        }
                        if let LinkError::Bootstrapping(_)
                        | LinkError::Rejected(HandshakeRejection {
                            code: RejectionCode::NoCluster,
                            ..
                        }) = error
                        {
                            // The peer is up, and the bootstrap takes several round trips.
                            tokio::time::sleep(BOOTSTRAP_PROBE_INTERVAL).await;
                            continue;
                        }
                        // Ignore the rejection unless `known` really is newer than the current
                        // start. A suspended peer may respond to an old handshake late, and a
                        // hostile one may echo the start it was just sent.
                        if let LinkError::Rejected(HandshakeRejection {
                            known_start: Some(known),
                            ..
                        }) = error
                            && !(self.endpoint.start)().follows(known)
                        {
                            let peer = self.shared.peer;
                            let _ = inbox.send(wrap(LinkEvent::StaleStart { peer, known })).await;
                        }
                    }
                }
                self.wait_before_reconnect().await;
            }
        };
        tokio::select! {
            () = stop.cancelled() => {}
            () = work => {}
        }
        self.shared.connected.store(false, Ordering::Release);
        self.discard_queue();
    }

    /// Waits before the next connection attempt.
    async fn wait_before_reconnect(&mut self) {
        let wait = self.backoff.next_wait();
        // Always keep part of the delay, or two nodes that drop each other's connections would wake
        // each other forever.
        let kept = wait.min(MIN_RECONNECT_DELAY);
        if !kept.is_zero() {
            tokio::time::sleep(kept).await;
        }
        if wait > kept {
            let _ = timeout(wait.saturating_sub(kept), self.shared.reconnect.notified()).await;
        }
    }

    /// Serves a new connection until it is lost.
    async fn serve<M>(
        &mut self,
        stream: Stream,
        certificate: Option<PeerCertificate>,
        up: LinkEvent,
        inbox: &mpsc::Sender<M>,
        wrap: &impl Fn(LinkEvent) -> M,
    ) {
        let peer = self.shared.peer;
        *self.shared.last_error.lock().unwrap_or_else(PoisonError::into_inner) = None;
        self.shared.unknown_to_peer.store(false, Ordering::Relaxed);
        self.shared.rejected.store(false, Ordering::Relaxed);
        // `connected` is set before the event is sent, so that the receiver of the event can send
        // immediately.
        self.shared.connected.store(true, Ordering::Release);
        tracing::info!("connected");
        // If the inbox is closed, the node is stopping, and `stop` ends this task.
        let _ = inbox.send(wrap(up)).await;
        let ends = certificate_invalidated(self.endpoint.tls.clone(), certificate);
        let (read, write) = tokio::io::split(stream);
        let writer = Arc::new(AsyncMutex::new(Writer::new(write)));
        *self.shared.writer.lock().unwrap_or_else(PoisonError::into_inner) =
            Arc::downgrade(&writer);
        let (shared, timeout_ms) =
            (Arc::clone(&self.shared), self.endpoint.config.unacknowledged_timeout_ms);
        let error = tokio::select! {
            error = self.send_loop(&writer) => error,
            error = shared.acknowledgements.watch(read, timeout_ms) => error,
            error = ends => error,
        };
        // This waits for a direct write, whose bytes must not count for the next connection.
        drop(std::mem::take(&mut *shared.writer.lock().unwrap_or_else(PoisonError::into_inner)));
        drop(writer);
        shared.acknowledgements.reset();
        self.shared.connected.store(false, Ordering::Release);
        self.discard_queue();
        if !matches!(error, LinkError::Stopping) {
            self.record_failure(&error);
        }
        let _ = inbox.send(wrap(LinkEvent::Down { peer, reason: error.to_string() })).await;
    }

    /// One attempt: resolve, connect, handshake.
    async fn connect(&self) -> Result<(Stream, Option<PeerCertificate>, LinkEvent), LinkError> {
        let config = &self.endpoint.config;
        if self.shared.class == ConnectionClass::Bulk && self.endpoint.bootstrap.cluster().is_none()
        {
            return Err(LinkError::Bootstrapping(NO_CLUSTER));
        }
        let stream = socket::connect(&self.shared.address, config).await?;
        let start = (self.endpoint.start)();
        let handshake = async {
            let (mut stream, certificate) = self.encrypt(stream).await?;
            let ack = self.handshake(&mut stream, start).await?;
            let incarnation = ack.storage.incarnation;
            let up = LinkEvent::Up { peer: self.shared.peer, incarnation, start: start.number };
            Ok((stream, certificate, up))
        };
        timeout(config.handshake_timeout(), handshake).await.map_err(|_| LinkError::Timeout {
            operation: "waiting for the handshake",
            after_ms: config.handshake_timeout_ms,
        })?
    }

    /// Starts TLS if it is configured, and checks that the certificate is the expected node's.
    async fn encrypt(
        &self,
        stream: TcpStream,
    ) -> Result<(Stream, Option<PeerCertificate>), LinkError> {
        let Some(tls) = &self.endpoint.tls else { return Ok((Stream::Plain(stream), None)) };
        let connected = tls.connect_node(stream).await;
        let (stream, certificate) = connected
            .map_err(|source| LinkError::Io { operation: "encrypting the connection", source })?;
        check_certificate(Some(&certificate), self.shared.peer).map_err(LinkError::Rejected)?;
        Ok((stream, Some(certificate)))
    }

    async fn handshake(
        &self,
        stream: &mut Stream,
        start: StartId,
    ) -> Result<HandshakeAck, LinkError> {
        let peer = self.shared.peer;
        // In this order, a node that learns its cluster in between sends neither a cluster nor a
        // probe, and simply tries again.
        let from = self.endpoint.identity_for(peer);
        let probe = self.endpoint.bootstrap.with(|state| state.probe());
        if from.cluster == ClusterId::NIL && probe.is_none() {
            return Err(LinkError::Bootstrapping(NO_CLUSTER));
        }
        let hello = Hello {
            min_version: MIN_WIRE_VERSION,
            max_version: self.endpoint.config.max_wire_version,
            from,
            start,
            to: peer,
            class: self.shared.class,
            rolled_back: (self.endpoint.is_rolled_back)(),
            probe,
            baseline: self.endpoint.baseline(),
        };
        write_message(stream, &hello.encode()).await?;
        let response = read_response(stream, HandshakeResponse::decode).await?;
        let ack = match (response, probe) {
            (HandshakeResponse::Accepted(ack), None) => ack,
            (HandshakeResponse::Rejected(rejection), _) => {
                return Err(LinkError::Rejected(rejection));
            }
            (HandshakeResponse::Probed(reply), Some(probe)) => {
                let what = match reply {
                    ProbeReply::Mismatch => {
                        "the peer has a different cluster token or initial members: they must match on all nodes"
                    }
                    ProbeReply::Empty { .. } | ProbeReply::Member(_) | ProbeReply::Busy => {
                        NO_CLUSTER
                    }
                };
                self.endpoint.bootstrap.with(|state| state.on_reply(peer, &probe, reply));
                return Err(LinkError::Bootstrapping(what));
            }
            (HandshakeResponse::Accepted(_), Some(_)) | (HandshakeResponse::Probed(_), None) => {
                return Err(HandshakeError::Malformed {
                    what: "the response does not match the request",
                }
                .into());
            }
        };
        if !(hello.min_version..=hello.max_version).contains(&ack.version) {
            return Err(HandshakeError::Malformed {
                what: "the response selects a version that was not offered",
            }
            .into());
        }
        if ack.node != peer {
            let text =
                format!("expected {peer}, but reached {}: correct the address of {peer}", ack.node);
            return Err(LinkError::Rejected(HandshakeRejection {
                code: RejectionCode::WrongNode,
                text,
                known_start: None,
            }));
        }
        let rejected = |(rejection, detail)| LinkError::RejectedLocally { rejection, detail };
        self.endpoint.check_baseline(peer, &ack.baseline).map_err(rejected)?;
        check_peer(&self.endpoint, peer, ack.storage, Direction::Outbound)
            .await
            .map_err(rejected)?;
        Ok(ack)
    }

    /// Writes queued frames until the connection fails. Cancel-safe: the frames that were being written
    /// stay in `self.writing`.
    async fn send_loop(&mut self, writer: &AsyncMutex<Writer>) -> LinkError {
        let batch_bytes = self.endpoint.config.max_write_batch_bytes;
        loop {
            tokio::select! {
                count = self.waiting.recv_many(&mut self.writing, MAX_FRAMES_PER_WAKE_UP) => {
                    if count == 0 {
                        // The `Link` was dropped, so no more frames will be queued.
                        return LinkError::Stopping;
                    }
                }
                () = self.shared.has_unwritten.notified() => {}
            }
            let bytes: usize = self.writing.iter().map(Frame::wire_len_bytes).sum();
            self.shared.acknowledgements.sent.fetch_add(bytes as u64, Ordering::Relaxed);
            if let Err(source) = writer.lock().await.write(&self.writing, batch_bytes).await {
                return LinkError::Io { operation: "writing", source };
            }
            self.shared.queue_bytes.fetch_sub(bytes, Ordering::Relaxed);
            self.shared.count_sent(self.writing.len(), bytes);
            self.writing.clear();
        }
    }

    /// Drops the queued frames, because they belong to a lost connection.
    fn discard_queue(&mut self) {
        let queued = std::iter::from_fn(|| self.waiting.try_recv().ok());
        for frame in self.writing.drain(..).chain(queued) {
            self.shared.queue_bytes.fetch_sub(frame.wire_len_bytes(), Ordering::Relaxed);
            self.shared.frames_dropped.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Counts a failure and logs it once for each new reason, so that a peer that is down for a day
    /// causes one line.
    fn record_failure(&self, error: &LinkError) {
        self.shared.failures.fetch_add(1, Ordering::Relaxed);
        let unknown = matches!(error, LinkError::Rejected(rejection) if rejection.code == RejectionCode::UnknownNode);
        self.shared.unknown_to_peer.store(unknown, Ordering::Relaxed);
        self.shared.rejected.store(error.is_rejection(), Ordering::Relaxed);
        let reason = error.to_string();
        let mut last = self.shared.last_error.lock().unwrap_or_else(PoisonError::into_inner);
        let is_early = matches!(
            error,
            LinkError::Bootstrapping(NO_CLUSTER)
                | LinkError::Rejected(HandshakeRejection { code: RejectionCode::NoCluster, .. })
        );
        // The bulk link logs most failures only at debug level: the message link to the same peer fails
        // too, and logs the warning.
        if last.as_deref() == Some(reason.as_str())
            || self.shared.class == ConnectionClass::Bulk
                && !matches!(error, LinkError::Timeout { .. })
            || is_early
        {
            tracing::debug!(address = %self.shared.address, %reason, "not connected");
        } else {
            tracing::warn!(address = %self.shared.address, %reason, "not connected, trying again");
        }
        *last = Some(reason);
    }
}

/// The checksum and the encryption of a larger frame are left to the task, so that they do not delay
/// the sender.
const MAX_DIRECT_WRITE_BYTES: usize = 64 << 10;

/// The part of a delay between connection attempts that [`Link::reconnect_now`] does not cut.
const MIN_RECONNECT_DELAY: Duration = Duration::from_millis(10);

/// The state of a link whose peer is up while the bootstrap is not complete.
const NO_CLUSTER: &str = "the peer is up; waiting for the cluster to bootstrap";

/// The delay between two bootstrap probes.
const BOOTSTRAP_PROBE_INTERVAL: Duration = Duration::from_millis(50);

/// How many frames the task takes from the queue in one batch. Their bytes are bounded by the limit
/// of the queue.
const MAX_FRAMES_PER_WAKE_UP: usize = 1_024;
