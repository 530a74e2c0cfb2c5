//! Loopback addresses that tests running in parallel cannot take from each other.

use std::net::{Ipv4Addr, TcpListener};
use std::sync::atomic::{AtomicU32, Ordering};

use anyhow::{Result, ensure};

/// Finds `count` free loopback addresses (`host:port`) for nodes. A port stays free even while its node is down, because the
/// host is an IP address that only this test process uses. Outgoing connections use 127.0.0.1 instead.
///
/// # Errors
/// If there are not enough free ports.
pub fn free_addresses(count: usize) -> Result<Vec<String>> {
    /// The number of ports that this process has tried to bind in its search for free ports.
    static TRIED: AtomicU32 = AtomicU32::new(0);
    let (host, mut free) = (own_host(), Vec::new());
    while free.len() < count {
        let tried = TRIED.fetch_add(1, Ordering::Relaxed);
        ensure!(tried < PORTS_LEN, "no port from {PORTS_FROM} on is free");
        // Each test process begins at a different port, in case all of them must share 127.0.0.1.
        let place = std::process::id().wrapping_mul(307).wrapping_add(tried) % PORTS_LEN;
        let address = format!("{host}:{}", PORTS_FROM + place);
        if TcpListener::bind(&address).is_ok() {
            free.push(address);
        }
    }
    Ok(free)
}

/// A loopback address in 127.0.0.0/8 that only this process uses, derived from its process id. Falls back to 127.0.0.1
/// if the system has no other loopback address.
fn own_host() -> Ipv4Addr {
    let [_, high, middle, low] = std::process::id().to_be_bytes();
    let own = Ipv4Addr::new(127, 64 | high & 63, middle, low);
    if TcpListener::bind((own, 0)).is_ok() { own } else { Ipv4Addr::LOCALHOST }
}

/// The lowest port for nodes. Node ports lie above the well-known ports and below the ephemeral ports (which begin at 32,768 on Linux).
const PORTS_FROM: u32 = 10_000;
/// The number of ports for nodes, from `PORTS_FROM` on.
const PORTS_LEN: u32 = 20_000;
