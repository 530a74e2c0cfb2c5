//! Support for `--production`: certificates and a trace collector.

use std::io::{Read, Write};
use std::net::TcpListener;
use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use quorate_tls::Holder;
use quorate_tls::issue::{CertificateAuthority, valid_for};

pub(crate) const TRACED_ONE_IN: usize = 100;
pub(crate) const TRACEPARENT: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";

/// Issues certificates into the directories `node-1` to `node-3`, `client` and `neighbour`.
pub(crate) fn certificates(dir: &Path) -> Result<()> {
    let ca = CertificateAuthority::create(dir, "bench")?;
    let hosts = [quorate_e2e::process_host().to_string()];
    let nodes = (1..=3).map(|id| (Holder::Node(id), format!("node-{id}")));
    let clients =
        ["client", "neighbour"].map(|name| (Holder::Client(name.to_owned()), name.to_owned()));
    for (holder, directory) in nodes.chain(clients) {
        ca.issue(&holder, &hosts, valid_for(Duration::from_secs(86_400)), &dir.join(directory))?;
    }
    Ok(())
}

/// Starts a trace collector that discards everything, and returns its URL.
pub(crate) fn collector() -> Result<String> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let url = format!("http://{}", listener.local_addr()?);
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let Ok(mut stream) = stream else { continue };
            // Responding after every read gives each request at least one response, without parsing
            // HTTP.
            std::thread::spawn(move || {
                let mut bytes = vec![0; 64 * 1024];
                while stream.read(&mut bytes).is_ok_and(|count| count > 0) {
                    if stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n").is_err() {
                        return;
                    }
                }
            });
        }
    });
    Ok(url)
}
