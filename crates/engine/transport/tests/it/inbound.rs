//! Incoming connections: only intact frames of accepted peers reach the inbox.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use quorate_raft::types::{ClusterId, NodeId};
use quorate_transport::{
    HandshakeResponse, Hello, Identity, RejectionCode, SendError, TransportConfig,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Level, Metadata, Subscriber};

use crate::support::{
    CLUSTER, Node, bytes_of, call, closed, config, frame, hello, identity, soon, until,
};

/// The caller is refused with `code`, and the connection is closed after the response.
async fn check_refused(hello: Hello, code: RejectionCode) {
    let two = Node::new(identity(2), config());
    let listener = two.listen().await;
    let (mut stream, response) = call(listener.local_addr(), &hello).await;
    let HandshakeResponse::Rejected(rejection) = response else {
        panic!("{hello:?} was accepted");
    };
    assert_eq!(rejection.code, code, "{}", rejection.text);
    // Regression test: a refusal revealed the correct cluster id and incarnation to the caller.
    for secret in [
        CLUSTER.to_string(),
        format!("{:x}", identity(1).incarnation),
        identity(1).incarnation.to_string(),
    ] {
        assert!(!rejection.text.contains(&secret), "{}", rejection.text);
    }
    closed(&mut stream).await;
    until(|| (listener.status().handshakes_failed == 1).then_some(())).await;
    assert!(listener.status().connected.is_empty());
    two.stopped().await;
}

#[tokio::test]
async fn each_wrong_caller_is_refused() {
    check_refused(
        Hello { min_version: 1, max_version: 1, ..hello(identity(1), 2) },
        RejectionCode::NoCommonVersion,
    )
    .await;
    let foreign = Identity { cluster: ClusterId([8; 16]), ..identity(1) };
    check_refused(hello(foreign, 2), RejectionCode::WrongCluster).await;
    check_refused(hello(identity(1), 3), RejectionCode::WrongNode).await;
    check_refused(hello(identity(44), 2), RejectionCode::UnknownNode).await;
    let lost_disk = Identity { incarnation: 1, ..identity(1) };
    check_refused(hello(lost_disk, 2), RejectionCode::OtherIncarnation).await;
}

/// Counts the log lines of the levels info, warn and error.
struct Lines(Arc<AtomicUsize>);

impl Subscriber for Lines {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        *metadata.level() <= Level::INFO
    }

    fn event(&self, _: &Event<'_>) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}
    fn record_follows_from(&self, _: &Id, _: &Id) {}
    fn enter(&self, _: &Id) {}
    fn exit(&self, _: &Id) {}
}

/// A peer connects to a node many times, and closes each connection right after the handshake. The
/// node must not fill its diagnostic log. An earlier version logged 16 lines a second in this case.
#[tokio::test]
async fn a_peer_that_closes_each_connection_immediately_does_not_fill_the_log() {
    let lines = Arc::new(AtomicUsize::new(0));
    let _log = tracing::subscriber::set_default(Lines(Arc::clone(&lines)));
    let two = Node::new(identity(2), config());
    let listener = two.listen().await;
    for _ in 0..5 {
        let (stream, response) = call(listener.local_addr(), &hello(identity(1), 2)).await;
        assert!(matches!(response, HandshakeResponse::Accepted(_)), "{response:?}");
        drop(stream);
    }
    until(|| listener.status().connected.is_empty().then_some(())).await;
    two.stopped().await;
    assert_eq!(lines.load(Ordering::Relaxed), 0);
}

/// Bootstrapping peers and TCP health checks close their connections without sending a hello.
#[tokio::test]
async fn a_connection_that_closes_before_its_hello_logs_no_warning() {
    let lines = Arc::new(AtomicUsize::new(0));
    let _log = tracing::subscriber::set_default(Lines(Arc::clone(&lines)));
    let two = Node::new(identity(2), config());
    let listener = two.listen().await;
    drop(TcpStream::connect(listener.local_addr()).await.expect("the listener is up"));
    let reset = TcpStream::connect(listener.local_addr()).await.expect("the listener is up");
    reset.set_zero_linger().expect("the socket is open");
    drop(reset);
    until(|| (listener.status().handshakes_failed == 2).then_some(())).await;
    two.stopped().await;
    assert_eq!(lines.load(Ordering::Relaxed), 0);
}

/// The listener closes a connection that sends garbage, and still accepts a real peer afterwards.
#[tokio::test]
async fn garbage_on_the_peer_port_is_closed() {
    let mut two = Node::new(identity(2), config());
    let listener = two.listen().await;
    let mut half_a_hello = hello(identity(1), 2).encode();
    half_a_hello.truncate(30);
    let mut corrupt_hello = hello(identity(1), 2).encode();
    corrupt_hello[40] ^= 1;
    let garbage: [&[u8]; 6] = [
        b"GET /v1/status HTTP/1.1\r\nHost: x\r\n\r\n",
        b"\0\0\0\0\0\0\0\0",
        &[0xFF; 5_000],
        b"Q",
        &half_a_hello,
        &corrupt_hello,
    ];
    for bytes in garbage {
        let mut stream =
            TcpStream::connect(listener.local_addr()).await.expect("the listener is up");
        // The listener may close the connection before all bytes are written.
        let _ = stream.write_all(bytes).await;
        let _ = stream.shutdown().await;
        closed(&mut stream).await;
    }
    until(|| (listener.status().handshakes_failed == 6).then_some(())).await;

    let (mut stream, response) = call(listener.local_addr(), &hello(identity(1), 2)).await;
    assert!(matches!(response, HandshakeResponse::Accepted(_)), "{response:?}");
    stream.write_all(&bytes_of(&[frame(1, "x")])).await.expect("accepted");
    assert_eq!(two.frames().await, (NodeId::new(1), vec![frame(1, "x")]));
    two.stopped().await;
}

/// Two intact frames are followed by `bytes`: the frames are delivered, and the connection is
/// closed.
async fn check_closed_after(bytes: &[u8], corrupt: u64) {
    let mut two = Node::new(identity(2), config());
    let listener = two.listen().await;
    let (mut stream, _) = call(listener.local_addr(), &hello(identity(1), 2)).await;
    let intact = [frame(1, "x"), frame(2, "y")];
    let mut all = bytes_of(&intact);
    all.extend_from_slice(bytes);
    stream.write_all(&all).await.expect("accepted");
    stream.shutdown().await.expect("accepted");
    assert_eq!(two.frames().await.1, intact);
    closed(&mut stream).await;
    until(|| listener.status().connected.is_empty().then_some(())).await;
    assert_eq!(listener.status().connections_corrupt, corrupt);
    assert!(two.inbox.try_recv().is_err(), "nothing of the damaged part is delivered");
    two.stopped().await;
}

#[tokio::test]
async fn a_damaged_frame_closes_the_connection_after_those_before_it() {
    let mut flipped = bytes_of(&[frame(3, "damaged")]);
    flipped[15] ^= 0x10;
    check_closed_after(&flipped, 1).await;
    let mut header = bytes_of(&[frame(3, "damaged")]);
    header[1] ^= 0x10;
    check_closed_after(&header, 1).await;
    let cut = bytes_of(&[frame(3, "damaged")]);
    check_closed_after(&cut[..15], 0).await;
}

#[tokio::test]
async fn a_body_that_does_not_decode_closes_the_connection() {
    let two = Node::new(identity(2), config());
    let listener = two.listen().await;
    let (mut stream, _) = call(listener.local_addr(), &hello(identity(1), 2)).await;
    stream.write_all(&bytes_of(&[frame(99, "?")])).await.expect("accepted");
    closed(&mut stream).await;
    until(|| (listener.status().connections_corrupt == 1).then_some(())).await;
    two.stopped().await;
}

#[tokio::test]
async fn a_newer_connection_of_a_peer_replaces_the_older() {
    let mut two = Node::new(identity(2), config());
    let listener = two.listen().await;
    let (mut older, _) = call(listener.local_addr(), &hello(identity(1), 2)).await;
    let (mut other, _) = call(listener.local_addr(), &hello(identity(3), 2)).await;
    let (mut newer, _) = call(listener.local_addr(), &hello(identity(1), 2)).await;
    closed(&mut older).await;
    newer.write_all(&bytes_of(&[frame(1, "newer")])).await.expect("accepted");
    assert_eq!(two.frames().await, (NodeId::new(1), vec![frame(1, "newer")]));
    other.write_all(&bytes_of(&[frame(1, "other")])).await.expect("accepted");
    assert_eq!(two.frames().await, (NodeId::new(3), vec![frame(1, "other")]));
    assert_eq!(listener.status().connected, [NodeId::new(1), NodeId::new(3)]);
    two.stopped().await;
}

/// A restarted peer connects while the task of its older connection still decodes a message. That
/// message must not arrive after one of the new connection: the leader would count an old
/// acknowledgement for entries that the peer has lost.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_of_an_older_connection_arrives_after_the_newer_one() {
    let mut two = Node::new(identity(2), config());
    let listener = two.listen().await;
    let (mut older, _) = call(listener.local_addr(), &hello(identity(1), 2)).await;
    older.write_all(&bytes_of(&[frame(98, "older")])).await.expect("accepted");
    two.gate.wait();
    // The third connection replaces the second while the first is still decoding a frame. The third
    // must wait until both have ended.
    let _between = call(listener.local_addr(), &hello(identity(1), 2)).await;
    let (mut newer, _) = call(listener.local_addr(), &hello(identity(1), 2)).await;
    newer.write_all(&bytes_of(&[frame(1, "newer")])).await.expect("accepted");
    let early = tokio::time::timeout(Duration::from_millis(100), two.frames()).await;
    two.gate.wait();
    assert!(early.is_err(), "{early:?}");
    let mut last = two.frames().await;
    if last.1 == [frame(98, "older")] {
        last = two.frames().await;
    }
    assert_eq!(last.1, [frame(1, "newer")]);
    two.stopped().await;
}

/// A full inbox stops the reading, TCP stops the sender, and the sender's queue reports that it is
/// full. No frame is lost.
#[tokio::test]
async fn a_full_inbox_slows_the_sender_down() {
    let mut one = Node::new(identity(1), TransportConfig { max_peer_queue_len: 16, ..config() });
    let mut two = Node::new(identity(2), TransportConfig { max_inbound_batch_len: 2, ..config() });
    let link = one.link(2, two.listen().await.local_addr().to_string());
    one.up().await;
    let mut accepted = 0u32;
    while link.try_send(frame(1, accepted.to_le_bytes().repeat(16_000))) != Err(SendError::Full) {
        accepted += 1;
        tokio::task::yield_now().await;
    }
    let mut got = 0u32;
    while got < accepted {
        let (_, frames) = two.frames().await;
        assert!(frames.len() <= 2, "a batch has its limit");
        for frame in frames {
            assert_eq!(frame.body[..4], got.to_le_bytes(), "in order and without a gap");
            got += 1;
        }
    }
    one.stopped().await;
    two.stopped().await;
}

/// The number of waiting messages does not bound the memory, because a frame may have 16 MiB. So
/// their bytes are bounded for each connection.
#[tokio::test]
async fn inbox_bytes_are_bounded_per_connection() {
    const BODY_BYTES: usize = 64_000;
    let limits = || TransportConfig {
        max_frame_body_bytes: BODY_BYTES,
        max_inbound_bytes: frame(1, vec![0; BODY_BYTES]).wire_len_bytes(),
        max_inbound_batch_len: 1,
        max_peer_queue_len: 16,
        ..config()
    };
    assert_eq!(limits().validate(), Ok(()));
    let too_small = TransportConfig { max_inbound_bytes: BODY_BYTES, ..limits() };
    assert!(too_small.validate().is_err_and(|why| why.to_string().contains("max_inbound_bytes")));
    let (mut one, mut two) = (Node::new(identity(1), limits()), Node::new(identity(2), limits()));
    let link = one.link(2, two.listen().await.local_addr().to_string());
    one.up().await;
    let mut accepted = 0u32;
    while link.try_send(frame(1, accepted.to_le_bytes().repeat(BODY_BYTES / 4)))
        != Err(SendError::Full)
    {
        accepted += 1;
        tokio::task::yield_now().await;
    }
    for number in 0..accepted {
        let inbound = two.inbound().await;
        assert_eq!(inbound.frames[0].body[..4], number.to_le_bytes(), "in order and without a gap");
        assert_eq!(
            (inbound.frames.len(), two.waiting_len()),
            (1, 0),
            "while one is held no other comes"
        );
    }
    one.stopped().await;
    two.stopped().await;
}

/// The listener closes a connection that sends nothing, when the handshake timeout expires.
#[tokio::test(start_paused = true)]
async fn a_silent_caller_is_closed() {
    let two = Node::new(identity(2), config());
    let listener = two.listen().await;
    let mut silent = TcpStream::connect(listener.local_addr()).await.expect("the listener is up");
    let mut byte = [0u8];
    let started = tokio::time::Instant::now();
    assert_eq!(soon(silent.read(&mut byte)).await.expect("closed cleanly"), 0);
    assert!(started.elapsed().as_millis() >= 3_000, "not before its time");
    until(|| (listener.status().handshakes_failed == 1).then_some(())).await;
    two.stopped().await;
}

/// Regression test: 64 connections that sent nothing blocked the handshakes of all peers for three
/// seconds, repeatably.
#[tokio::test]
async fn silent_callers_do_not_keep_a_peer_out() {
    let two = Node::new(identity(2), TransportConfig { handshake_timeout_ms: 600_000, ..config() });
    let listener = two.listen().await;
    let mut silent = Vec::new();
    for _ in 0..200 {
        silent.push(TcpStream::connect(listener.local_addr()).await.expect("the listener is up"));
    }
    let (_stream, response) = call(listener.local_addr(), &hello(identity(1), 2)).await;
    assert!(matches!(response, HandshakeResponse::Accepted(_)), "{response:?}");
    // Of the 200 silent connections, at most the newest 64 (`max_handshakes`) stay open.
    until(|| (listener.status().handshakes_failed >= 136).then_some(())).await;
    two.stopped().await;
}

/// Non-members (in this test the ids from 6 on) cannot displace the connections of members, even if
/// they use many ids.
#[tokio::test]
async fn non_members_get_few_connections_and_displace_no_member() {
    let two = Node::new(identity(2), TransportConfig { max_non_member_connections: 2, ..config() });
    let listener = two.listen().await;
    let mut open = Vec::new();
    for number in [1, 6, 7, 8, 9] {
        open.push(call(listener.local_addr(), &hello(identity(number), 2)).await.0);
    }
    let connected =
        || listener.status().connected.iter().map(|node| node.get()).collect::<Vec<_>>();
    until(|| (connected() == [1, 8, 9]).then_some(())).await;
    closed(&mut open[1]).await;
    two.stopped().await;
}

/// Regression test: a joining node knows no members yet and treats each caller as a member. So
/// callers with many different ids could use unbounded memory.
///
/// Threat: an attacker on the peer port exhausts a node's memory.
#[tokio::test]
async fn all_connections_together_are_bounded() {
    let two = Node::new(identity(2), TransportConfig { max_connections: 2, ..config() });
    let listener = two.listen().await;
    let mut open = Vec::new();
    for number in [1, 3, 4, 5] {
        open.push(call(listener.local_addr(), &hello(identity(number), 2)).await.0);
    }
    let connected =
        || listener.status().connected.iter().map(|node| node.get()).collect::<Vec<_>>();
    until(|| (connected() == [4, 5]).then_some(())).await;
    closed(&mut open[0]).await;
    two.stopped().await;
}

#[tokio::test]
async fn the_node_can_close_a_peers_connections() {
    let two = Node::new(identity(2), config());
    let listener = two.listen().await;
    let (mut stream, _) = call(listener.local_addr(), &hello(identity(1), 2)).await;
    until(|| listener.close(NodeId::new(1)).then_some(())).await;
    closed(&mut stream).await;
    assert!(!listener.close(NodeId::new(1)), "there is none any more");
    two.stopped().await;
}

/// Regression test: an older connection whose handshake ended late replaced the newer connection,
/// which the peer was using.
#[tokio::test]
async fn a_late_handshake_does_not_replace_a_newer_connection() {
    let mut two = Node::new(identity(2), config());
    let listener = two.listen().await;
    let mut older = TcpStream::connect(listener.local_addr()).await.expect("the node listens");
    let (mut newer, _) = call(listener.local_addr(), &hello(identity(1), 2)).await;
    older.write_all(&hello(identity(1), 2).encode()).await.expect("the listener reads");
    tokio::select! {
        () = closed(&mut older) => {}
        () = closed(&mut newer) => panic!("the newer connection was closed"),
    }
    newer.write_all(&bytes_of(&[frame(1, "newer")])).await.expect("accepted");
    assert_eq!(two.frames().await, (NodeId::new(1), vec![frame(1, "newer")]));
    two.stopped().await;
}
