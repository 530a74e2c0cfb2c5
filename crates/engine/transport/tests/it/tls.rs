//! Encrypted links.

use std::sync::Arc;
use std::time::Duration;

use quorate_raft::level::Level;
use quorate_tls::issue::{CertificateAuthority, valid_for};
use quorate_tls::{Holder, Tls};
use quorate_transport::{Endpoint, Inquiry, InquiryReply, JoinRequest, Question};

use crate::support::{Node, config, failed_with, frame, identity};

/// Creates nodes 1, 2 and 3 with TLS. Node 3 deliberately gets a wrong certificate, issued for
/// node 2.
fn nodes() -> [Node; 3] {
    let dir = tempfile::tempdir().expect("a directory");
    let ca = CertificateAuthority::create(dir.path(), "orders").expect("a CA");
    [(1, 1), (2, 2), (3, 2)].map(|(id, certified)| {
        let directory = dir.path().join(id.to_string());
        let valid = valid_for(Duration::from_secs(3_600));
        ca.issue(&Holder::Node(certified), &[], valid, &directory).expect("a certificate");
        let mut node = Node::new(identity(id), config());
        let tls = Some(Tls::open(&directory).expect("a valid directory"));
        node.endpoint = Arc::new(Endpoint { tls, ..(*node.endpoint).clone() });
        node
    })
}

#[tokio::test]
async fn frames_arrive_over_an_encrypted_link() {
    let [mut one, mut two, _] = nodes();
    let listener = one.listen().await;
    let link = two.link(1, listener.local_addr().to_string());
    two.up().await;
    // The large frames exceed a TLS record and the buffer of the TLS library.
    for len in [0, 1, 100_000, 3_000_000] {
        link.try_send(frame(7, vec![9; len])).expect("the link is up");
        let (from, frames) = one.frames().await;
        assert_eq!((from, frames), (identity(2).node, vec![frame(7, vec![9; len])]));
    }
}

/// Threat: an attacker impersonates a node.
#[tokio::test]
async fn a_node_with_the_certificate_of_another_one_is_refused_in_both_directions() {
    let [one, _, three] = nodes();
    let first = one.listen().await;
    let third = three.listen().await;
    let calling = three.link(1, first.local_addr().to_string());
    assert!(failed_with(&calling, "the certificate is for node 2, not for node 3").await.rejected);
    let called = one.link(3, third.local_addr().to_string());
    failed_with(&called, "the certificate is for node 2, not for node 3").await;
}

#[tokio::test]
async fn a_node_joins_only_under_the_id_in_its_certificate() {
    let [one, _, three] = nodes();
    let address = one.listen().await.local_addr().to_string();
    for id in [None, Some(identity(3).node)] {
        let request = JoinRequest { id, address: "db3:7481".to_owned(), max_level: Level::FIRST };
        let inquiry = Inquiry { token: 0, question: Question::Join(request) };
        let reply = inquiry.send(&address, three.endpoint.tls.as_ref()).await;
        assert!(matches!(reply, InquiryReply::Refused(_)), "{reply:?}");
    }
}

#[tokio::test]
async fn a_node_without_certificates_learns_why_it_is_refused() {
    let [one, ..] = nodes();
    let plain = Node::new(identity(2), config());
    let encrypted = one.listen().await;
    let open = plain.listen().await;
    failed_with(&one.link(2, open.local_addr().to_string()), "encrypting the connection").await;
    failed_with(&plain.link(1, encrypted.local_addr().to_string()), "uses TLS").await;
}
