//! Outgoing connections: connecting, refusals, losses, reconnects, and slow peers.

use std::time::Duration;

use quorate_raft::types::ClusterId;
use quorate_transport::{Identity, LinkEvent, SendError, TransportConfig};
use tokio::net::TcpListener;

use crate::support::{Event, Node, config, failed_with, frame, identity, response, until};

#[tokio::test]
async fn each_address_of_a_host_name_is_tried() {
    let mut one = Node::new(identity(1), config());
    let mut two = Node::new(identity(2), config());
    // On many machines `localhost` resolves to ::1 first, on which no node listens.
    let port = two.listen().await.local_addr().port();
    let link = one.link(2, format!("localhost:{port}"));
    one.up().await;
    assert_eq!(link.try_send(frame(1, "x")), Ok(()));
    assert_eq!(two.frames().await.1, [frame(1, "x")]);
    let unresolvable = one.link(3, "an address without a port");
    assert!(!failed_with(&unresolvable, "resolving the address").await.rejected);
    one.stopped().await;
    two.stopped().await;
}

/// Regression test: the connect timeout also limited the DNS lookup, so nodes never connected while
/// the first name server was down.
#[test]
fn a_lookup_may_take_longer_than_the_connect_timeout() {
    // Tokio resolves names on its blocking pool. Keep its only thread busy to delay every lookup.
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().max_blocking_threads(1).build();
    runtime.expect("a runtime").block_on(async {
        let config =
            TransportConfig { connect_timeout_ms: 50, handshake_timeout_ms: 60_000, ..config() };
        let mut one = Node::new(identity(1), config.clone());
        let two = Node::new(identity(2), config);
        let port = two.listen().await.local_addr().port();
        let delay =
            || tokio::task::spawn_blocking(|| std::thread::sleep(Duration::from_millis(200)));
        let mut queued = [delay(), delay()];
        tokio::spawn(async move {
            for slot in (0..2).cycle() {
                (&mut queued[slot]).await.expect("it only sleeps");
                queued[slot] = delay();
            }
        });
        let _link = one.link(2, format!("localhost:{port}"));
        one.up().await;
    });
}

#[tokio::test]
async fn the_task_completes_a_frame_of_which_the_socket_took_only_a_part() {
    let mut one = Node::new(identity(1), config());
    let mut two = Node::new(identity(2), config());
    let link = one.link(2, two.listen().await.local_addr().to_string());
    one.up().await;
    // No task runs meanwhile, so the first frames are written directly, until the socket is full.
    let mut sent = Vec::new();
    while link.status().queue_len == 0 {
        sent.push(frame(3, format!("{:9}", sent.len()).repeat(1_001)));
        assert_eq!(link.try_send(sent[sent.len() - 1].clone()), Ok(()));
    }
    assert!(sent.len() > 1);
    let mut got = Vec::new();
    while got.len() < sent.len() {
        got.extend(two.frames().await.1);
    }
    assert!(got == sent);
}

#[tokio::test]
async fn frames_arrive_in_order_and_unaltered() {
    let mut one = Node::new(identity(1), config());
    let mut two = Node::new(identity(2), config());
    let link = one.link(2, two.listen().await.local_addr().to_string());
    one.up().await;
    // Small frames are joined into one write, large frames need several reads. When the inbox of
    // node 2 is full, node 1 must wait.
    let bodies: Vec<Vec<u8>> = (0..600u32)
        .map(|number| vec![number.to_le_bytes()[0]; (number * 97 % 9_000) as usize])
        .collect();
    let sender = async {
        for body in &bodies {
            while link.try_send(frame(3, body.clone())) == Err(SendError::Full) {
                tokio::task::yield_now().await;
            }
        }
    };
    let receiver = async {
        let mut got = Vec::new();
        while got.len() < bodies.len() {
            let (from, frames) = two.frames().await;
            assert_eq!(from, identity(1).node);
            assert!(frames.iter().all(|frame| frame.kind == 3));
            got.extend(frames.into_iter().map(|frame| frame.body));
        }
        got
    };
    let ((), got) = tokio::join!(sender, receiver);
    assert!(
        got.iter().zip(&bodies).all(|(got, sent)| got == sent),
        "what arrives is what was sent, in order"
    );
    let status = until(|| Some(link.status()).filter(|status| status.frames_sent == 600)).await;
    assert!(status.connected && status.queue_len == 0 && status.queue_bytes == 0, "{status:?}");
    assert_eq!(status.bytes_sent, bodies.iter().map(|body| body.len() as u64 + 12).sum::<u64>());
    one.stopped().await;
    two.stopped().await;
}

/// Asserts that a link from `caller` to `called` is refused with an error that contains `words`.
async fn check_refused(caller: Identity, called: Identity, words: &str) {
    let one = Node::new(caller, config());
    let two = Node::new(called, config());
    let link = one.link(2, two.listen().await.local_addr().to_string());
    let status = failed_with(&link, words).await;
    assert!(!status.connected && status.failures > 0, "{status:?}");
    assert_eq!(link.try_send(frame(1, "x")), Err(SendError::Down));
    one.stopped().await;
    two.stopped().await;
}

#[tokio::test]
async fn a_rejection_names_the_cause_and_the_fix() {
    let foreign = Identity { cluster: ClusterId([8; 16]), ..identity(1) };
    check_refused(foreign, identity(2), "rejected (wrong cluster)").await;
    check_refused(identity(1), identity(3), "rejected (wrong node)").await;
    check_refused(identity(12), identity(2), "n2 does not know n12 as a member").await;
    let lost_disk = Identity { incarnation: 5, ..identity(1) };
    check_refused(lost_disk, identity(2), "only one process runs as n1").await;
    let other_disk = Identity { incarnation: 5, ..identity(2) };
    check_refused(identity(1), other_disk, "n1 knows n2 with another data directory").await;
}

#[tokio::test]
async fn a_peer_with_the_wrong_node_id_is_rejected() {
    let one = Node::new(identity(1), config());
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let link = one.link(2, listener.local_addr().expect("bound").to_string());
    let _stream = response(&listener, identity(3)).await;
    failed_with(&link, "expected n2, but reached n3").await;
    one.stopped().await;
}

#[tokio::test]
async fn a_link_reconnects_when_its_peer_returns() {
    let mut one = Node::new(identity(1), config());
    let two = Node::new(identity(2), config());
    let address = two.listen_for_good().await.local_addr();
    let link = one.link(2, address.to_string());
    one.up().await;
    two.stopped().await;
    let reason = one.down().await;
    assert!(reason.contains("closed the connection") || reason.contains("reading"), "{reason}");
    assert_eq!(
        link.try_send(frame(1, "lost")),
        Err(SendError::Down),
        "what is sent to a peer that is away is refused"
    );
    failed_with(&link, "connecting").await;

    let mut two = Node::new(identity(2), config());
    two.listen_on(&address.to_string()).await;
    one.up().await;
    assert_eq!(link.try_send(frame(1, "kept")), Ok(()));
    assert_eq!(two.frames().await.1, [frame(1, "kept")]);
    assert_eq!(link.status().last_error, None, "a new connection forgets the failures before it");
    one.stopped().await;
    two.stopped().await;
}

/// Checks a link to a peer that does not read: the send queue fills up to its limit, and `try_send`
/// returns `Full`. When the connection is lost, the queue is emptied.
async fn check_overflow(config: TransportConfig, body_len: usize) {
    let max_len = config.max_peer_queue_len;
    let max_bytes = config.max_peer_queue_bytes;
    let mut one = Node::new(identity(1), config);
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let link = one.link(2, listener.local_addr().expect("bound").to_string());
    let deaf = response(&listener, identity(2)).await;
    one.up().await;
    let mut accepted = 0u64;
    // Yield after each frame, so that the link's task fills the socket buffers (some megabytes)
    // before the send queue fills up.
    while link.try_send(frame(1, vec![0; body_len])) != Err(SendError::Full) {
        accepted += 1;
        let status = link.status();
        assert!(status.queue_len <= max_len && status.queue_bytes <= max_bytes, "{status:?}");
        tokio::task::yield_now().await;
    }
    assert_eq!(link.status().frames_dropped, 1);
    drop(deaf);
    one.down().await;
    let status = link.status();
    assert_eq!(
        (status.queue_len, status.queue_bytes),
        (0, 0),
        "what waited for the lost connection is dropped"
    );
    assert_eq!(
        status.frames_sent + status.frames_dropped,
        accepted + 1,
        "each frame is accounted for"
    );
    one.stopped().await;
}

#[tokio::test]
async fn the_send_queue_is_bounded_by_count_and_bytes() {
    check_overflow(TransportConfig { max_peer_queue_len: 20, ..config() }, 100_000).await;
    let max_frame_body_bytes = 100_000;
    let by_bytes =
        TransportConfig { max_frame_body_bytes, max_peer_queue_bytes: 250_000, ..config() };
    check_overflow(by_bytes, 100_000).await;
}

#[tokio::test]
async fn a_frame_above_the_limit_is_refused_before_it_is_sent() {
    let mut one = Node::new(identity(1), TransportConfig { max_frame_body_bytes: 100, ..config() });
    let two = Node::new(identity(2), config());
    let link = one.link(2, two.listen().await.local_addr().to_string());
    one.up().await;
    assert_eq!(link.try_send(frame(1, vec![0; 101])), Err(SendError::TooLarge));
    assert_eq!(link.try_send(frame(1, vec![0; 100])), Ok(()));
    one.stopped().await;
    two.stopped().await;
}

#[tokio::test]
async fn a_stalled_write_closes_the_connection() {
    let mut one =
        Node::new(identity(1), TransportConfig { unacknowledged_timeout_ms: 200, ..config() });
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let link = one.link(2, listener.local_addr().expect("bound").to_string());
    let _deaf = response(&listener, identity(2)).await;
    one.up().await;
    let reason = loop {
        let _ = link.try_send(frame(1, vec![0; 100_000]));
        tokio::task::yield_now().await;
        match one.inbox.try_recv() {
            Ok(Event::Link(LinkEvent::Down { reason, .. })) => break reason,
            Ok(other) => panic!("down is expected, not {other:?}"),
            Err(_) => {}
        }
    };
    assert_eq!(reason, "timed out after 200 ms while waiting for an acknowledgement");
    one.stopped().await;
}

#[tokio::test]
async fn a_link_ends_with_its_handle_and_with_its_node() {
    let mut one = Node::new(identity(1), config());
    let two = Node::new(identity(2), config());
    let listener = two.listen().await;
    let link = one.link(2, listener.local_addr().to_string());
    one.up().await;
    until(|| (listener.status().connected == [identity(1).node]).then_some(())).await;
    drop(link);
    until(|| listener.status().connected.is_empty().then_some(())).await;
    one.down().await;

    let _link = one.link(2, listener.local_addr().to_string());
    one.up().await;
    one.stopped().await;
    until(|| listener.status().connected.is_empty().then_some(())).await;
    two.stopped().await;
}

/// A peer that hangs must not delay messages to other peers. For this reason, the link to each peer
/// has its own task and queue.
///
/// Known bug (openraft #1810): one hanging peer blocks a membership change.
#[tokio::test]
async fn a_peer_that_hangs_blocks_no_other() {
    // The hanging connection must outlast the test, even on a slow host.
    let long_timeouts = TransportConfig { unacknowledged_timeout_ms: 600_000, ..config() };
    let mut one = Node::new(identity(1), long_timeouts);
    let deaf = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let to_deaf = one.link(2, deaf.local_addr().expect("bound").to_string());
    let _stream = response(&deaf, identity(2)).await;
    one.up().await;
    while to_deaf.try_send(frame(1, vec![0; 1_000_000])) != Err(SendError::Full) {
        tokio::task::yield_now().await;
    }
    let mut three = Node::new(identity(3), config());
    let to_three = one.link(3, three.listen().await.local_addr().to_string());
    one.up().await;
    assert_eq!(to_three.try_send(frame(1, "x")), Ok(()));
    assert_eq!(three.frames().await.1, [frame(1, "x")]);
    one.stopped().await;
    three.stopped().await;
}

/// When the inbox is full, a link to a peer must wait to report an event, such as a lost
/// connection. No event may be lost. The wait cannot deadlock, because the reader of the inbox
/// never waits for a link.
///
/// Known bug (d-engine #413): control messages wait behind requests in one bounded queue, forever.
#[tokio::test]
async fn an_event_waits_for_a_full_inbox() {
    let mut one = Node::new(identity(1), config());
    let mut links = Vec::new();
    for number in 2..8 {
        let peer = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let link = one.link(number, peer.local_addr().expect("bound").to_string());
        drop(response(&peer, identity(number)).await);
        links.push(link);
    }
    // The inbox holds only four events, so the six links must wait to deliver their remaining
    // events.
    until(|| {
        links.iter().all(|link| link.status().connected || link.status().failures > 0).then_some(())
    })
    .await;
    assert!(one.inbox.len() == 4, "the inbox is full");
    let mut ups = 0;
    let mut downs = 0;
    while ups < 6 || downs < 6 {
        match one.event().await {
            Event::Link(LinkEvent::Up { .. }) => ups += 1,
            Event::Link(LinkEvent::Down { .. }) => downs += 1,
            Event::Link(LinkEvent::Unreachable { .. }) => {}
            Event::Link(other @ LinkEvent::StaleStart { .. }) => {
                panic!("all starts are known, but {other:?} came")
            }
            Event::Inbound(other) => panic!("nobody sends, but {other:?} came"),
        }
    }
    one.stopped().await;
}

#[tokio::test]
async fn dialling_an_http_port_gives_a_clear_error() {
    let one = Node::new(identity(1), config());
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let link = one.link(2, listener.local_addr().expect("bound").to_string());
    let (mut stream, _) = listener.accept().await.expect("the link comes");
    let http_response =
        b"HTTP/1.1 400 Bad Request\r\nconnection: close\r\ncontent-length: 0\r\n\r\n";
    tokio::io::AsyncWriteExt::write_all(&mut stream, http_response).await.expect("the link reads");
    failed_with(&link, "use the node's peer port, not its API port").await;
    one.stopped().await;
}
