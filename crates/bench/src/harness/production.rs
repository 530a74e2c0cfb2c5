//! Helpers for `--production`, which measures with TLS on all connections and with tracing.

use std::io::{Read, Write};
use std::net::TcpListener;
use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use quorate_tls::Holder;
use quorate_tls::issue::{CertificateAuthority, valid_for};

/// If tracing is on, one in every `TRACED_ONE_IN` proposals is traced.
pub(crate) const TRACED_ONE_IN: usize = 100;
/// The trace context of a traced proposal.
pub(crate) const TRACEPARENT: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";

/// Makes certificates for the nodes 1 to 3 and for a client: the directories `node-1` and so on, and `client`.
pub(crate) fn certificates(dir: &Path) -> Result<()> {
    let authority = CertificateAuthority::create(dir, "bench")?;
    let nodes = (1..=3).map(|id| (Holder::Node(id), format!("node-{id}")));
    for (holder, directory) in nodes.chain([(Holder::Client("bench".to_owned()), "client".to_owned())]) {
        authority.issue(&holder, &[], valid_for(Duration::from_secs(86_400)), &dir.join(directory))?;
    }
    Ok(())
}

/// Starts a collector of traces that accepts everything and keeps nothing. Returns its URL.
pub(crate) fn collector() -> Result<String> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let url = format!("http://{}", listener.local_addr()?);
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let Ok(mut stream) = stream else { continue };
            // The trace collector does not parse HTTP: it sends "200 OK" after every read from the socket. So each request gets
            // at least one response.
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
