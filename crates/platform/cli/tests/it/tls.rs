//! Tests of TLS: the nodes have certificates, and clients connect with or without a certificate.

use std::io::{Read, Write};
use std::net::TcpStream;

use crate::support::dev::Dev;
use crate::support::run::{Run, path, quorate};
use crate::support::server::Server;

fn cert(dir: &str, arguments: &[&str]) -> Run {
    quorate(&[&["cert"], arguments, &["--dir", dir]].concat())
}

/// Threat: a client without a valid certificate reads or writes data.
#[test]
#[ignore = "needs server processes"]
fn tls_requires_a_valid_client_certificate() {
    let dir = tempfile::tempdir().expect("a directory");
    let [certs, other, data] = ["certs", "other", "data"].map(|name| path(dir.path(), name));
    for certs in [&certs, &other] {
        cert(certs, &["init", "--domain", "orders"])
            .check(0, &["err:ca.key", "err:quorate cert node"]);
        cert(certs, &["client", "alice"])
            .check(0, &["out:client-alice", "err:export QUORATE_CERTS="]);
    }
    cert(&certs, &["init"]).check(1, &["err:already contains a CA"]);
    cert(&certs, &["node", "1=node.example,10.1.2.3", "x"]).check(2, &["err:invalid node `x`"]);
    cert(&certs, &["node", "1=node.example,10.1.2.3"]).check(0, &["out:node-1"]);
    let own = format!("{certs}/node-1");
    quorate(&["server", "--id", "2", "--data-dir", &data, "--certs", &own])
        .check(2, &["err:is for node 1, but this is node 2"]);

    let waits_briefly = "timeouts.header=3s";
    let server = Server::start(&["--data-dir", &data, "--certs", &own, "--set", waits_briefly]);
    server.logged("every client certificate has full access");
    let with = |directory: &str| server.run(&["--certs", directory, "create", "lifecycle/a"]);
    with(&format!("{certs}/client-alice")).check(0, &["out:Init"]);
    with(&format!("{other}/client-alice")).check(6, &["err:is not signed by the CA"]);
    std::fs::remove_file(format!("{certs}/client-alice/tls.crt")).expect("it is there");
    with(&format!("{certs}/client-alice")).check(1, &["err:tls.crt"]);
    std::fs::remove_file(format!("{certs}/client-alice/tls.key")).expect("it is there");
    with(&format!("{certs}/client-alice"))
        .check(1, &["err:requires a client certificate", "err:quorate cert client"]);
    server.run(&["get", "lifecycle/a"]).check(2, &["err:this node requires TLS", "err:https://"]);

    // The node disconnects a client that never finishes its TLS handshake.
    let mut slow = TcpStream::connect(&server.api).expect("the node listens");
    slow.write_all(&[0x16, 3, 1]).expect("the node reads");
    assert_eq!(slow.read(&mut [0; 64]).unwrap_or(0), 0, "the node closes the connection");
}

#[test]
#[ignore = "needs server processes"]
fn a_node_joins_with_the_id_in_its_certificate() {
    let dir = tempfile::tempdir().expect("a directory");
    let dev = Dev::start_with(1, dir.path(), &["--tls"]);
    let certs = path(dir.path(), "certs");
    let client = format!("{certs}/client-dev");
    dev.run(&["--certs", &client, "create", "lifecycle/a"]).check(0, &["out:Init"]);
    cert(&certs, &["node", "7"]).check(0, &["out:node-7"]);
    let own = format!("{certs}/node-7");
    let data = path(dir.path(), "joined");
    let joined = Server::start(&["--join", &dev.peers, "--data-dir", &data, "--certs", &own]);
    joined.run(&["--certs", &client, "propose", "lifecycle/a", "start"]).check(0, &["out:Running"]);
    dev.run(&["--certs", &client, "cluster", "status"]).check(0, &["out:n7"]);
}
