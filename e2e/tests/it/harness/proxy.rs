//! Tests of the fault-injecting proxies between the nodes: each `Rule` must have its effect.

use std::io::{ErrorKind, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::time::{Duration, Instant};

use quorate_e2e::TIMEOUT;
use quorate_e2e::fault::proxy::{Mesh, Rule};

/// Starts the proxies for two nodes, and connects node 0 to node 1 through them. Returns the
/// proxies and both ends of the connection.
fn connected() -> (Mesh, TcpStream, TcpStream) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    // Node 0 gets a dummy address, because no node connects to it.
    let mesh = Mesh::start(&["127.0.0.1:1".to_owned(), address]).unwrap();
    let client = TcpStream::connect(mesh.address(0, 1).unwrap()).unwrap();
    let (listener, _) = listener.accept().unwrap();
    client.set_read_timeout(Some(TIMEOUT)).unwrap();
    listener.set_read_timeout(Some(TIMEOUT)).unwrap();
    (mesh, client, listener)
}

fn read(stream: &mut TcpStream, len: usize) -> Vec<u8> {
    let mut bytes = vec![0; len];
    stream.read_exact(&mut bytes).unwrap();
    bytes
}

/// Whether the stream has no bytes to read at the moment.
fn is_silent(stream: &mut TcpStream) -> bool {
    stream.set_nonblocking(true).unwrap();
    let response = stream.read(&mut [0]);
    stream.set_nonblocking(false).unwrap();
    response.is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
}

#[test]
fn bytes_are_forwarded_in_both_directions() {
    let (_mesh, mut client, mut listener) = connected();
    client.write_all(b"there").unwrap();
    assert_eq!(read(&mut listener, 5), b"there");
    listener.write_all(b"back").unwrap();
    assert_eq!(read(&mut client, 4), b"back");
}

#[test]
fn dropping_is_one_way_and_closes_the_connection_on_heal() {
    let (mesh, mut client, mut listener) = connected();
    mesh.link(0, 1).set(Rule::Drop);
    client.write_all(b"lost").unwrap();
    listener.write_all(b"back").unwrap();
    assert_eq!(read(&mut client, 4), b"back");
    let start = Instant::now();
    while mesh.link(0, 1).dropped_bytes() < 4 {
        assert!(start.elapsed() < TIMEOUT, "the bytes were not dropped");
        std::thread::yield_now();
    }
    mesh.heal();
    assert_eq!(listener.read(&mut [0; 8]).unwrap(), 0, "nothing after the gap arrives");
}

#[test]
fn stalled_bytes_are_delivered_on_heal() {
    let (mesh, mut client, mut listener) = connected();
    mesh.link(0, 1).set(Rule::Stall);
    client.write_all(b"held").unwrap();
    listener.write_all(b"back").unwrap();
    assert_eq!(read(&mut client, 4), b"back");
    assert!(is_silent(&mut listener), "nothing passes a stalled link");
    mesh.heal();
    assert_eq!(read(&mut listener, 4), b"held");
}

#[test]
fn a_slow_link_delays_and_throttles() {
    let (mesh, mut client, mut listener) = connected();
    mesh.link(0, 1).set(Rule::delay(Duration::from_millis(50)));
    let start = Instant::now();
    client.write_all(b"late").unwrap();
    read(&mut listener, 4);
    assert!(start.elapsed() >= Duration::from_millis(50), "{:?}", start.elapsed());
    mesh.link(0, 1).set(Rule::rate(100 * 1024));
    let start = Instant::now();
    client.write_all(&[7; 10 * 1024]).unwrap();
    read(&mut listener, 10 * 1024);
    assert!(start.elapsed() >= Duration::from_millis(99), "{:?}", start.elapsed());
}

#[test]
fn a_reset_closes_both_ends() {
    let (mesh, mut client, mut listener) = connected();
    client.write_all(b"x").unwrap();
    read(&mut listener, 1);
    mesh.reset(0);
    assert_eq!(client.read(&mut [0; 8]).unwrap(), 0);
    assert_eq!(listener.read(&mut [0; 8]).unwrap(), 0);
}
