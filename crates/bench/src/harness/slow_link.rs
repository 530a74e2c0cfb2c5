//! A link that can be slowed down: it forwards the connections of one address to another, with a limit in bytes a
//! second.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::Result;

/// A TCP proxy in front of a node, with an adjustable bandwidth limit.
pub(crate) struct SlowLink {
    address: String,
    /// The bandwidth limit in bytes per second; 0 means unlimited.
    bytes_per_s: Arc<AtomicU64>,
}

impl SlowLink {
    /// Starts a proxy that listens on a free port and forwards connections to the address `to`. The bandwidth is unlimited until `limit` is called.
    /// The proxy runs until the process exits.
    pub(crate) fn to(to: String) -> Result<SlowLink> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let address = listener.local_addr()?.to_string();
        let bytes_per_s = Arc::new(AtomicU64::new(0));
        let limit = Arc::clone(&bytes_per_s);
        std::thread::spawn(move || {
            for caller in listener.incoming().flatten() {
                // If the target node does not listen yet, drop the incoming connection. The peer will reconnect.
                if let Ok(called) = TcpStream::connect(&to) {
                    join(&caller, &called, &limit);
                }
            }
        });
        Ok(SlowLink { address, bytes_per_s })
    }

    /// The address to connect to.
    pub(crate) fn address(&self) -> &str {
        &self.address
    }

    /// Sets the bandwidth limit in bytes per second; 0 means unlimited. The limit applies only to data sent to the node behind the proxy.
    pub(crate) fn limit(&self, bytes_per_s: u64) {
        self.bytes_per_s.store(bytes_per_s, Ordering::Relaxed);
    }
}

fn join(caller: &TcpStream, called: &TcpStream, limit: &Arc<AtomicU64>) {
    let ways = [(caller, called, Arc::clone(limit)), (called, caller, Arc::default())];
    for (from, to, limit) in ways {
        if let (Ok(from), Ok(to)) = (from.try_clone(), to.try_clone()) {
            let _ = to.set_nodelay(true);
            std::thread::spawn(move || carry(from, to, &limit));
        }
    }
}

/// Forwards bytes until one side ends, then closes both.
fn carry(mut from: TcpStream, mut to: TcpStream, limit: &AtomicU64) {
    let mut chunk = vec![0; CHUNK_BYTES];
    while let Ok(count) = from.read(&mut chunk) {
        if count == 0 || to.write_all(&chunk[..count]).is_err() {
            break;
        }
        let bytes_per_s = limit.load(Ordering::Relaxed);
        if let Some(us) = (count as u64 * 1_000_000).checked_div(bytes_per_s) {
            std::thread::sleep(Duration::from_micros(us));
        }
    }
    let _ = from.shutdown(Shutdown::Both);
    let _ = to.shutdown(Shutdown::Both);
}

/// The size of the buffer for forwarding data between two sockets, in bytes.
const CHUNK_BYTES: usize = 64 << 10;
