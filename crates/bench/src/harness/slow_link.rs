//! A TCP proxy with an adjustable bandwidth limit.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::Result;

pub(crate) struct SlowLink {
    address: String,
    /// The bandwidth limit in bytes per second; 0 means unlimited.
    bytes_per_s: Arc<AtomicU64>,
}

impl SlowLink {
    /// Forwards connections from a free port to `target` until the process exits. Unlimited until
    /// `limit` is outbound.
    pub(crate) fn start(target: String) -> Result<SlowLink> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let address = listener.local_addr()?.to_string();
        let bytes_per_s = Arc::new(AtomicU64::new(0));
        let limit = Arc::clone(&bytes_per_s);
        std::thread::spawn(move || {
            for inbound in listener.incoming().flatten() {
                // If the target is not listening yet, the peer will reconnect.
                if let Ok(outbound) = TcpStream::connect(&target) {
                    splice(&inbound, &outbound, &limit);
                }
            }
        });
        Ok(SlowLink { address, bytes_per_s })
    }

    /// The address to connect to.
    pub(crate) fn address(&self) -> &str {
        &self.address
    }

    /// Limits the traffic towards the target, in bytes per second; 0 means unlimited.
    pub(crate) fn limit(&self, bytes_per_s: u64) {
        self.bytes_per_s.store(bytes_per_s, Ordering::Relaxed);
    }
}

fn splice(inbound: &TcpStream, outbound: &TcpStream, limit: &Arc<AtomicU64>) {
    let directions = [(inbound, outbound, Arc::clone(limit)), (outbound, inbound, Arc::default())];
    for (from, to, limit) in directions {
        if let (Ok(from), Ok(to)) = (from.try_clone(), to.try_clone()) {
            let _ = to.set_nodelay(true);
            std::thread::spawn(move || forward(from, to, &limit));
        }
    }
}

/// Forwards bytes until one side ends, then closes both.
fn forward(mut from: TcpStream, mut to: TcpStream, limit: &AtomicU64) {
    let mut chunk = vec![0; BUFFER_BYTES];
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

const BUFFER_BYTES: usize = 64 << 10;
