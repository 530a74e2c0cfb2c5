//! Helpers: nodes with a listener and links that share one inbox, and a fake peer on a plain
//! socket.

use std::collections::BTreeMap;
use std::future::Future;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Barrier};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use quorate_raft::bootstrap::{Bootstrap, ClusterRecord};
use quorate_raft::types::{ClusterId, GroupId, NodeId, StartId};
use quorate_transport::{
    ConnectionClass, Endpoint, Frame, HandshakeAck, HandshakeResponse, Hello, Identity, Inbound,
    Link, LinkEvent, LinkStatus, Listener, ListenerHandle, MAX_WIRE_VERSION, MIN_WIRE_VERSION,
    PeerError, SharedBootstrap, StorageIdentity, TransportConfig,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// A message in the inbox of a node.
#[derive(Debug)]
pub(crate) enum Event {
    Link(LinkEvent),
    Inbound(Inbound),
}

/// The cluster of the tests.
pub(crate) const CLUSTER: ClusterId = ClusterId([7; 16]);

/// The identity of node `number`.
pub(crate) fn identity(number: u64) -> Identity {
    Identity {
        cluster: CLUSTER,
        group: GroupId(0),
        node: NodeId::new(number),
        incarnation: 1_000 + u128::from(number),
    }
}

/// A configuration with short reconnect pauses, so that the tests are quick.
pub(crate) fn config() -> TransportConfig {
    TransportConfig { initial_backoff_ms: 1, max_backoff_ms: 5, ..TransportConfig::default() }
}

/// The `StartId` that all test nodes send in their handshakes.
pub(crate) const START: StartId = StartId { number: 7, value: 77 };

/// One node of a test, without a replica.
pub(crate) struct Node {
    pub(crate) endpoint: Arc<Endpoint>,
    pub(crate) inbox: mpsc::Receiver<Event>,
    to_inbox: mpsc::Sender<Event>,
    pub(crate) stop: CancellationToken,
    /// Lets a test pause the decoder. For a frame of kind 98, the decoder waits at this barrier
    /// twice: first to signal that it has the frame, then until the test releases it.
    pub(crate) gate: Arc<Barrier>,
    tasks: TaskTracker,
}

impl Node {
    /// A node that accepts the nodes 1 to 9 with their correct incarnations.
    pub(crate) fn new(identity: Identity, config: TransportConfig) -> Node {
        config.validate().expect("the limits of a test fit together");
        let known: BTreeMap<NodeId, u128> =
            (1..=9).map(NodeId::new).map(|node| (node, 1_000 + u128::from(node.get()))).collect();
        let check_peer = move |node, storage: StorageIdentity, _| match known.get(&node) {
            None => Err(PeerError::UnknownNode),
            Some(known) if *known != storage.incarnation => {
                Err(PeerError::OtherIncarnation { known: *known })
            }
            Some(_) if !storage.start.follows(START) => Err(PeerError::StaleStart { known: START }),
            Some(_) => Ok(()),
        };
        let incarnation_for = Arc::new(move |_| identity.incarnation);
        let endpoint = Arc::new(Endpoint {
            incarnation_for,
            identity,
            bootstrap: Arc::new(SharedBootstrap::new(Bootstrap::member(ClusterRecord::joined(
                identity.cluster,
            )))),
            is_rolled_back: Arc::new(|| false),
            config,
            tls: None,
            start: Arc::new(|| START),
            check_peer: Arc::new(check_peer),
            is_member: Arc::new(|node| node.get() < 6),
            inquiries: mpsc::channel(1).0,
        });
        let (to_inbox, inbox) = mpsc::channel(4);
        let stop = CancellationToken::new();
        let tasks = TaskTracker::new();
        let gate = Arc::new(Barrier::new(2));
        Node { endpoint, inbox, to_inbox, stop, gate, tasks }
    }

    /// Starts a listener on a free local port. To simulate an invalid message, its decoder fails on
    /// frames of kind 99.
    pub(crate) async fn listen(&self) -> ListenerHandle {
        self.listen_on("127.0.0.1:0").await
    }

    /// Listens on a loopback address derived from the process id, so that no other test takes the
    /// port while the node restarts. Falls back to 127.0.0.1 if the system has no other loopback
    /// address.
    pub(crate) async fn listen_for_good(&self) -> ListenerHandle {
        let [_, high, middle, low] = std::process::id().to_be_bytes();
        let own = Ipv4Addr::new(127, 192 | high & 31, middle, low);
        let has = std::net::TcpListener::bind((own, 0)).is_ok();
        self.listen_on(&format!("{}:0", if has { own } else { Ipv4Addr::LOCALHOST })).await
    }

    pub(crate) async fn listen_on(&self, address: &str) -> ListenerHandle {
        let listener = Listener::bind(address).await.expect("the address is free");
        let gate = Arc::clone(&self.gate);
        let decode = move |inbound: Inbound| {
            if inbound.frames.iter().any(|frame| frame.kind == 98) {
                tokio::task::block_in_place(|| {
                    gate.wait();
                    gate.wait();
                });
            }
            if inbound.frames.iter().any(|frame| frame.kind == 99) {
                Err("kind 99".to_owned())
            } else {
                Ok(Some(Event::Inbound(inbound)))
            }
        };
        listener.serve(
            self.endpoint.clone(),
            self.to_inbox.clone(),
            decode,
            &self.tasks,
            self.stop.clone(),
        )
    }

    pub(crate) fn link(&self, peer: u64, address: impl Into<String>) -> Link {
        let endpoint = self.endpoint.clone();
        let peer = NodeId::new(peer);
        let address = address.into();
        Link::start(
            endpoint,
            peer,
            ConnectionClass::Messages,
            address,
            self.to_inbox.clone(),
            Event::Link,
            &self.tasks,
            self.stop.clone(),
        )
    }

    /// Waits for the next event in the inbox, skipping the repeated reports that a peer is
    /// unreachable.
    pub(crate) async fn event(&mut self) -> Event {
        loop {
            let event = self.any_event().await;
            if !matches!(event, Event::Link(LinkEvent::Unreachable { .. })) {
                return event;
            }
        }
    }

    /// Waits for the next event in the inbox.
    pub(crate) async fn any_event(&mut self) -> Event {
        soon(self.inbox.recv()).await.expect("the node holds a sender")
    }

    /// The next event, which must be that the link is up.
    pub(crate) async fn up(&mut self) {
        let event = self.event().await;
        assert!(
            matches!(event, Event::Link(LinkEvent::Up { .. })),
            "up is expected, not {event:?}"
        );
    }

    /// Waits for the event that the link is down, and returns the reason.
    pub(crate) async fn down(&mut self) -> String {
        let event = self.event().await;
        let Event::Link(LinkEvent::Down { reason, .. }) = event else {
            panic!("down is expected, not {event:?}")
        };
        reason
    }

    /// Waits for the next received frames. They count toward the inbox's byte budget until the
    /// result is dropped.
    pub(crate) async fn inbound(&mut self) -> Inbound {
        match self.event().await {
            Event::Inbound(inbound) => inbound,
            Event::Link(other) => panic!("frames are expected, not {other:?}"),
        }
    }

    /// Waits for the next received frames, and returns them with their sender.
    pub(crate) async fn frames(&mut self) -> (NodeId, Vec<Frame>) {
        let inbound = self.inbound().await;
        (inbound.from, inbound.frames)
    }

    /// The number of unread events in the node's inbox.
    pub(crate) fn waiting_len(&self) -> usize {
        self.inbox.len()
    }

    /// Stops the node: every task ends.
    pub(crate) async fn stopped(&self) {
        self.stop.cancel();
        self.tasks.close();
        soon(self.tasks.wait()).await;
    }
}

/// Awaits `future` with a generous timeout, so that a hanging test fails.
pub(crate) async fn soon<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(Duration::from_secs(180), future).await.expect("it happens soon")
}

/// Repeats `look` until it finds something.
pub(crate) async fn until<T>(mut look: impl FnMut() -> Option<T>) -> T {
    soon(async {
        loop {
            if let Some(found) = look() {
                return found;
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    })
    .await
}

/// Waits until the last error of the link contains `words`.
pub(crate) async fn failed_with(link: &Link, words: &str) -> LinkStatus {
    until(|| {
        Some(link.status())
            .filter(|status| status.last_error.as_ref().is_some_and(|error| error.contains(words)))
    })
    .await
}

pub(crate) fn frame(kind: u8, body: impl Into<Bytes>) -> Frame {
    Frame { kind, body: body.into() }
}

pub(crate) fn bytes_of(frames: &[Frame]) -> BytesMut {
    let mut bytes = BytesMut::new();
    frames.iter().for_each(|frame| frame.encode(&mut bytes));
    bytes
}

/// The handshake message with which `from` calls the node `to`.
pub(crate) fn hello(from: Identity, to: u64) -> Hello {
    Hello {
        baseline: Default::default(),
        min_version: MIN_WIRE_VERSION,
        max_version: MAX_WIRE_VERSION,
        from,
        start: START,
        rolled_back: false,
        probe: None,
        to: NodeId::new(to),
        class: ConnectionClass::Messages,
    }
}

/// Connects to a listener over a plain socket, sends `hello`, and returns the socket and the
/// response.
pub(crate) async fn call(address: SocketAddr, hello: &Hello) -> (TcpStream, HandshakeResponse) {
    let mut stream = TcpStream::connect(address).await.expect("the listener is up");
    stream.write_all(&hello.encode()).await.expect("the listener reads");
    let mut bytes = Vec::new();
    let response = soon(async {
        loop {
            assert_ne!(
                stream.read_buf(&mut bytes).await.expect("the listener responds"),
                0,
                "closed without a response"
            );
            if let Ok(response) = HandshakeResponse::decode(&bytes) {
                return response;
            }
        }
    })
    .await;
    (stream, response)
}

/// Accepts one connection on a plain socket and responds to its handshake with the given identity.
pub(crate) async fn response(listener: &TcpListener, who: Identity) -> TcpStream {
    let (mut stream, _) = soon(listener.accept()).await.expect("a caller comes");
    let mut bytes = Vec::new();
    while Hello::decode(&bytes).is_err() {
        assert_ne!(
            soon(stream.read_buf(&mut bytes)).await.expect("the caller speaks"),
            0,
            "closed without a hello"
        );
    }
    let storage =
        StorageIdentity { incarnation: who.incarnation, start: START, rolled_back: false };
    let ack = HandshakeAck {
        baseline: Default::default(),
        version: MAX_WIRE_VERSION,
        node: who.node,
        storage,
    };
    stream.write_all(&HandshakeResponse::Accepted(ack).encode()).await.expect("the caller reads");
    stream
}

/// Waits until the other side has closed the connection.
pub(crate) async fn closed(stream: &mut TcpStream) {
    let mut rest = Vec::new();
    let _ = soon(stream.read_to_end(&mut rest)).await;
}
