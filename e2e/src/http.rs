//! A minimal blocking HTTP client. Sending and receiving are separate steps, for paused servers.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

/// Whether a GET of `path` returns 200.
pub fn http_ok(address: &str, path: &str) -> bool {
    http_get(address, path).is_ok_and(|answer| answer.starts_with("HTTP/1.1 200"))
}

/// The answer to a GET of `path`, with head and body.
///
/// # Errors
/// If no answer comes within some seconds.
pub fn http_get(address: &str, path: &str) -> std::io::Result<String> {
    http_answer(http_ask(address, path)?)
}

/// Sends a GET of `path`. When this returns, the operating system of the node has received the request, even if the process is paused.
///
/// # Errors
/// If the connection is refused.
pub fn http_ask(address: &str, path: &str) -> std::io::Result<TcpStream> {
    let address: SocketAddr = address.parse().map_err(std::io::Error::other)?;
    let mut stream = TcpStream::connect_timeout(&address, CONNECT_TIMEOUT)?;
    stream.set_read_timeout(Some(ANSWER_TIMEOUT))?;
    write!(stream, "GET {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n")?;
    Ok(stream)
}

/// The answer to a request of [`http_ask`].
///
/// # Errors
/// If it does not come within some seconds.
pub fn http_answer(mut question: TcpStream) -> std::io::Result<String> {
    let mut answer = Vec::new();
    question.read_to_end(&mut answer)?;
    Ok(String::from_utf8_lossy(&answer).into_owned())
}

/// The time limit for a new connection: a running node accepts it at once.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a test waits for the next byte of an HTTP response. It is longer than the node's own timeout for a linearizable read.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);
