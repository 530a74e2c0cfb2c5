//! The socket options of each connection, in either direction.

use std::io;
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpStream;

use crate::config::TransportConfig;

/// Sets the socket options of a new connection.
///
/// - `TCP_NODELAY`: the link already batches its frames, so Nagle's algorithm would only add latency.
/// - Keepalive: the receiving side never sends, so it needs probes to notice that the peer's machine has disappeared.
/// - `TCP_USER_TIMEOUT`: see [`TransportConfig::unacknowledged_timeout_ms`].
pub(crate) fn prepare(stream: &TcpStream, config: &TransportConfig) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let socket = SockRef::from(stream);
    let keepalive = TcpKeepalive::new()
        .with_time(whole_seconds(config.keepalive_idle_ms))
        .with_interval(whole_seconds(config.keepalive_interval_ms))
        .with_retries(config.keepalive_probes);
    socket.set_tcp_keepalive(&keepalive)?;
    #[cfg(target_os = "linux")]
    socket.set_tcp_user_timeout(Some(Duration::from_millis(config.unacknowledged_timeout_ms)))?;
    Ok(())
}

/// Rounds up to whole seconds, at least 1, because operating systems count keepalive times in seconds.
fn whole_seconds(time_ms: u64) -> Duration {
    Duration::from_secs(time_ms.div_ceil(1_000).max(1))
}
