//! Infers from failed connection attempts that a peer's process has probably died (ADR 3).

use std::io::ErrorKind;

use crate::error::LinkError;

/// Watches the connection attempts that follow a lost connection.
#[derive(Debug, Default)]
pub(crate) struct CrashDetector {
    /// How many more attempts are watched. 0 for a link that was never connected.
    attempts_left: u32,
    last_was_refused: bool,
}

impl CrashDetector {
    pub(crate) fn on_connection_lost(&mut self) {
        *self = CrashDetector { attempts_left: ATTEMPTS_WATCHED, last_was_refused: false };
    }

    /// Returns whether to report the peer as unreachable. That takes two refusals in a row, because
    /// a single one may be a reset that hit the handshake with a healthy peer.
    pub(crate) fn on_failed_attempt(&mut self, error: &LinkError) -> bool {
        let is_refused = self.attempts_left > 0 && is_refusal(error);
        self.attempts_left = self.attempts_left.saturating_sub(1);
        std::mem::replace(&mut self.last_was_refused, is_refused) && is_refused
    }
}

/// Whether the attempt was refused, or closed without a response to the handshake. A dying process
/// resets the connections in its accept queue, and a proxy accepts before it finds its backend
/// gone. Timeouts say nothing about the process, and a rejected handshake shows that it is alive.
fn is_refusal(error: &LinkError) -> bool {
    if let LinkError::Io { source, .. } = error {
        return matches!(
            source.kind(),
            ErrorKind::ConnectionRefused
                | ErrorKind::ConnectionReset
                | ErrorKind::ConnectionAborted
                | ErrorKind::BrokenPipe
                | ErrorKind::UnexpectedEof
        );
    }
    matches!(error, LinkError::Closed { .. })
}

/// Limits the reports to a few seconds. A peer that can still send to this node but permanently
/// refuses its connections would otherwise be suspected again and again.
const ATTEMPTS_WATCHED: u32 = 16;
