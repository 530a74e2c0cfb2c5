//! Listening and connecting sockets, and the socket options of each connection.

use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};

use socket2::{Domain, Socket, Type};
use tokio::net::{TcpStream, lookup_host};
use tokio::time::timeout;

use crate::config::TransportConfig;
use crate::error::LinkError;

/// The maximum number of IP addresses to try when connecting to a peer's host name.
const MAX_ADDRESSES: usize = 8;

/// Binds a listening socket to `address` (`host:port`; port 0 picks a free port). Blocks while it
/// resolves a host name.
///
/// `[::]:port` means all addresses of the host: it accepts IPv6 and IPv4 whatever the system's
/// default is, and falls back to `0.0.0.0:port` on a host without IPv6.
///
/// # Errors
/// The address cannot be resolved or bound.
pub fn bind_listener(address: &str) -> io::Result<TcpListener> {
    match address.parse() {
        Ok(any @ SocketAddr::V6(_)) if any.ip().is_unspecified() => {
            bind_dual_stack(Socket::new(Domain::IPV6, Type::STREAM, None), any)
        }
        Ok(_) | Err(_) => TcpListener::bind(address),
    }
}

fn bind_dual_stack(ipv6: io::Result<Socket>, any: SocketAddr) -> io::Result<TcpListener> {
    let ipv4_only = || TcpListener::bind((Ipv4Addr::UNSPECIFIED, any.port()));
    let Ok(socket) = ipv6 else { return ipv4_only() };
    socket.set_only_v6(false)?;
    socket.set_reuse_address(true)?;
    match socket.bind(&any.into()) {
        Err(error) if error.kind() == io::ErrorKind::AddrNotAvailable => return ipv4_only(),
        bound => bound?,
    }
    // The kernel caps the backlog.
    socket.listen(i32::MAX)?;
    Ok(socket.into())
}

/// Resolves `address` and tries the results one after the other: a name may have several addresses,
/// and some may be unreachable.
pub(crate) async fn connect(
    address: &str,
    config: &TransportConfig,
) -> Result<TcpStream, LinkError> {
    const OPERATION: &str = "connecting";
    let failed = |operation| move |source| LinkError::Io { operation, source };
    // No timeout: the system resolver has its own, and needs 5 s to fail over to the next name
    // server.
    let unresolved = failed("resolving the address");
    let addresses = lookup_host(address).await.map_err(unresolved)?;
    let mut last = unresolved(io::ErrorKind::NotFound.into());
    for address in addresses.take(MAX_ADDRESSES) {
        match timeout(config.connect_timeout(), TcpStream::connect(address)).await {
            Ok(Ok(stream)) => {
                prepare(&stream, config).map_err(failed("setting up the socket"))?;
                return Ok(stream);
            }
            Ok(Err(source)) => last = failed(OPERATION)(source),
            Err(_) => {
                last =
                    LinkError::Timeout { operation: OPERATION, after_ms: config.connect_timeout_ms }
            }
        }
    }
    Err(last)
}

/// Sets the socket options of a new connection.
///
/// - `TCP_NODELAY`: the link already batches its frames, so Nagle's algorithm would only add
///   latency.
/// - `TCP_USER_TIMEOUT` (Linux only): the receiving side notices that the peer's host has
///   disappeared. Keepalive would not, because TCP sends no probe while a report is unacknowledged.
#[cfg_attr(
    not(target_os = "linux"),
    expect(unused_variables, reason = "only Linux has the option")
)]
pub(crate) fn prepare(stream: &TcpStream, config: &TransportConfig) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    {
        // The margin lets the sending side give up first, with the clearer error.
        let timeout = std::time::Duration::from_millis(config.unacknowledged_timeout_ms) * 2;
        socket2::SockRef::from(stream).set_tcp_user_timeout(Some(timeout))?;
    }
    stream.set_nodelay(true)
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::net::{Ipv4Addr, SocketAddr, TcpStream};

    use socket2::{Domain, Socket, Type};

    use super::bind_dual_stack;

    #[test]
    fn the_ipv6_wildcard_accepts_ipv4_on_every_host() {
        // What a host with `net.ipv6.bindv6only = 1` returns, and what one without IPv6 does.
        let v6_only = Socket::new(Domain::IPV6, Type::STREAM, None);
        let v6_only = v6_only.and_then(|socket| socket.set_only_v6(true).map(|()| socket));
        for socket in [v6_only, Err(io::ErrorKind::Unsupported.into())] {
            let has_ipv6 = socket.is_ok();
            let listener = bind_dual_stack(socket, "[::]:0".parse().unwrap()).unwrap();
            let bound: SocketAddr = listener.local_addr().unwrap();
            assert_eq!(bound.is_ipv6(), has_ipv6);
            TcpStream::connect((Ipv4Addr::LOCALHOST, bound.port())).unwrap();
        }
    }
}
