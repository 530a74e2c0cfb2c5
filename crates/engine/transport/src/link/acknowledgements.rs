//! Detects a connection that is open, but no longer delivers.
//!
//! The receiving side sends the number of bytes that it has read, as 8 bytes in little-endian order,
//! at a fixed interval. The sending side gives the connection up if those reports stop, or stand
//! still while bytes are on their way. A slow link that makes progress is fine.

use std::convert::Infallible;
use std::io::ErrorKind;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::{Instant, sleep, timeout_at};

use crate::error::LinkError;

/// The state of the current connection of a link.
#[derive(Debug, Default)]
pub(crate) struct Acknowledgements {
    /// The bytes that have been passed to the socket, or are being written.
    pub(crate) sent: AtomicU64,
    /// When the last report showed progress. `None` while there is no connection.
    confirmed: Mutex<Option<Instant>>,
}

impl Acknowledgements {
    /// The time since the last report that showed progress. Zero while there is no connection.
    pub(crate) fn age(&self) -> Duration {
        let confirmed = *self.confirmed.lock().unwrap_or_else(PoisonError::into_inner);
        confirmed.map(|at| at.elapsed()).unwrap_or_default()
    }

    pub(crate) fn reset(&self) {
        self.sent.store(0, Ordering::Relaxed);
        *self.confirmed.lock().unwrap_or_else(PoisonError::into_inner) = None;
    }

    /// Reads the peer's reports until the connection ends, or has made no progress for `timeout_ms`.
    pub(crate) async fn watch(
        &self,
        mut read: impl AsyncRead + Unpin,
        timeout_ms: u64,
    ) -> LinkError {
        const OPERATION: &str = "waiting for an acknowledgement";
        let mut acknowledged = 0;
        loop {
            let now = Instant::now();
            *self.confirmed.lock().unwrap_or_else(PoisonError::into_inner) = Some(now);
            let deadline = now + Duration::from_millis(timeout_ms);
            acknowledged = loop {
                match timeout_at(deadline, read.read_u64_le()).await {
                    Ok(Ok(bytes))
                        if bytes > acknowledged || bytes == self.sent.load(Ordering::Relaxed) =>
                    {
                        break bytes;
                    }
                    Ok(Ok(_)) => {}
                    Ok(Err(error)) if error.kind() == ErrorKind::UnexpectedEof => {
                        return LinkError::Closed { operation: "idle" };
                    }
                    Ok(Err(source)) => return LinkError::Io { operation: "reading", source },
                    Err(_) => {
                        return LinkError::Timeout { operation: OPERATION, after_ms: timeout_ms };
                    }
                }
            };
        }
    }
}

/// Reports the value of `received` to the sending side at intervals. After a failed write it only
/// waits, so that the frames which have arrived are still read.
pub(crate) async fn report(
    mut write: impl AsyncWrite + Unpin,
    received: &AtomicU64,
    interval_ms: u64,
) -> Infallible {
    loop {
        sleep(Duration::from_millis(interval_ms)).await;
        let bytes = received.load(Ordering::Relaxed);
        if write.write_u64_le(bytes).await.is_err() || write.flush().await.is_err() {
            return std::future::pending().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns when a link that has sent 100 bytes gives up, if its peer reads `rate` bytes a second.
    async fn time_until_lost(rate: u64) -> Option<Duration> {
        let (near, far) = tokio::io::duplex(64);
        let (link, received) = (Acknowledgements::default(), AtomicU64::new(0));
        link.sent.store(100, Ordering::Relaxed);
        let started = Instant::now();
        let read = async {
            for second in 0..300 {
                received.store((second * rate).min(100), Ordering::Relaxed);
                sleep(Duration::from_secs(1)).await;
            }
        };
        tokio::select! {
            _ = link.watch(near, 5_000) => Some(started.elapsed()),
            never = report(far, &received, 1_000) => match never {},
            () = read => None,
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_connection_that_delivers_nothing_is_given_up() {
        assert_eq!(time_until_lost(0).await, Some(Duration::from_secs(5)));
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_or_idle_connection_stays() {
        assert_eq!(time_until_lost(1).await, None);
    }
}
