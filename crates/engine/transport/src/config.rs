//! Transport settings.

use std::time::Duration;

use crate::frame::{FRAME_HEADER_BYTES, MAX_WIRE_VERSION};

/// The limits of the connections between nodes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TransportConfig {
    /// The largest frame body, checked before allocating. Use the same value on all nodes: a
    /// receiver with a lower limit closes the connection.
    pub max_frame_body_bytes: usize,
    /// The maximum number of frames in the send queue for one peer. It must exceed the number of
    /// messages that the Raft core keeps in flight; otherwise the queue overflows even for a
    /// healthy peer. If the queue is full, [`crate::Link::try_send`] returns an error.
    pub max_peer_queue_len: usize,
    /// How many bytes of frames may wait for one peer, headers included. Must hold at least one
    /// frame of the largest size.
    pub max_peer_queue_bytes: usize,
    /// Small frames are copied into one buffer of up to this many bytes, so that they share a
    /// write. A body that does not fit is written together with the buffer, without a copy.
    pub max_write_batch_bytes: usize,
    /// The largest read from the socket in bytes.
    pub read_buffer_bytes: usize,
    /// How many frames one message to the inbox may hold.
    pub max_inbound_batch_len: usize,
    /// How many bytes of frames of one connection may wait in the inbox, headers included. Above
    /// that the connection is not read, so that TCP slows the sender down. Must hold at least one
    /// frame of the largest size.
    pub max_inbound_bytes: usize,
    /// The maximum total size of the received frames that wait in the inbox, over all connections,
    /// in bytes. It should be several times `max_inbound_bytes`, so that one peer cannot fill the
    /// inbox alone.
    pub max_inbound_bytes_total: usize,
    /// How many incoming connections may be in their handshake concurrently. Above the limit the
    /// oldest is closed.
    pub max_handshakes: usize,
    /// How many incoming connections this node keeps. Above the limit the oldest is closed. Allow
    /// at least two for each member.
    pub max_connections: usize,
    /// The maximum number of incoming connections from nodes that are not cluster members. Above
    /// this limit, the oldest of them is closed.
    pub max_non_member_connections: usize,
    /// The time limit for connecting to one IP address, in milliseconds. It does not include the
    /// DNS lookup.
    pub connect_timeout_ms: u64,
    /// The time limit for a handshake on both sides, in milliseconds.
    pub handshake_timeout_ms: u64,
    /// How often the receiving side of a connection reports how many bytes it has read, in
    /// milliseconds.
    pub acknowledgement_interval_ms: u64,
    /// A connection is replaced after this many milliseconds without a report that shows progress.
    /// TCP cannot detect that by itself if a proxy keeps the connection open, and forwards nothing.
    pub unacknowledged_timeout_ms: u64,
    /// The initial upper bound of the random reconnect delay. It doubles after each failure. A lost
    /// connection first gets a few quick attempts.
    pub initial_backoff_ms: u64,
    /// The largest delay between connection attempts.
    pub max_backoff_ms: u64,
    /// The newest wire version to offer, at most [`MAX_WIRE_VERSION`].
    pub max_wire_version: u16,
}

/// A setting in [`TransportConfig`] is out of range.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{setting} must {requirement}")]
pub struct TransportConfigError {
    setting: &'static str,
    requirement: &'static str,
}

impl Default for TransportConfig {
    fn default() -> TransportConfig {
        TransportConfig {
            max_frame_body_bytes: 16 * 1024 * 1024,
            max_peer_queue_len: 4096,
            max_peer_queue_bytes: 64 * 1024 * 1024,
            max_write_batch_bytes: 8 * 1024,
            read_buffer_bytes: 128 * 1024,
            max_inbound_batch_len: 256,
            max_inbound_bytes: 32 * 1024 * 1024,
            max_inbound_bytes_total: 256 * 1024 * 1024,
            max_handshakes: 64,
            max_connections: 128,
            max_non_member_connections: 8,
            connect_timeout_ms: 3_000,
            handshake_timeout_ms: 3_000,
            acknowledgement_interval_ms: 1_000,
            unacknowledged_timeout_ms: 5_000,
            initial_backoff_ms: 50,
            max_backoff_ms: 1_000,
            max_wire_version: MAX_WIRE_VERSION,
        }
    }
}

impl TransportConfig {
    /// Validates the settings.
    ///
    /// # Errors
    ///
    /// Names the first setting that is out of range.
    pub fn validate(&self) -> Result<(), TransportConfigError> {
        let require = |holds: bool, setting, requirement| {
            if holds { Ok(()) } else { Err(TransportConfigError { setting, requirement }) }
        };
        let positive = [
            ("max_frame_body_bytes", self.max_frame_body_bytes > 0),
            ("max_peer_queue_len", self.max_peer_queue_len > 0),
            ("max_write_batch_bytes", self.max_write_batch_bytes > 0),
            ("read_buffer_bytes", self.read_buffer_bytes > 0),
            ("max_inbound_batch_len", self.max_inbound_batch_len > 0),
            ("max_handshakes", self.max_handshakes > 0),
            ("max_connections", self.max_connections > 0),
            ("max_non_member_connections", self.max_non_member_connections > 0),
            ("connect_timeout_ms", self.connect_timeout_ms > 0),
            ("handshake_timeout_ms", self.handshake_timeout_ms > 0),
            ("acknowledgement_interval_ms", self.acknowledgement_interval_ms > 0),
            ("unacknowledged_timeout_ms", self.unacknowledged_timeout_ms > 0),
            ("initial_backoff_ms", self.initial_backoff_ms > 0),
        ];
        for (setting, holds) in positive {
            require(holds, setting, "be at least 1")?;
        }
        require(
            u32::try_from(self.max_frame_body_bytes).is_ok(),
            "max_frame_body_bytes",
            "fit in 32 bits",
        )?;
        let max_frame_bytes = self.max_frame_body_bytes + FRAME_HEADER_BYTES;
        require(
            self.max_peer_queue_bytes >= max_frame_bytes,
            "max_peer_queue_bytes",
            "hold at least one frame of max_frame_body_bytes and its header",
        )?;
        require(
            (max_frame_bytes..=INBOUND_BYTES_CAP).contains(&self.max_inbound_bytes),
            "max_inbound_bytes",
            "hold at least one frame of max_frame_body_bytes and its header, and be at most 1 GiB",
        )?;
        require(
            (self.max_inbound_bytes..=INBOUND_BYTES_CAP).contains(&self.max_inbound_bytes_total),
            "max_inbound_bytes_total",
            "be at least max_inbound_bytes and at most 1 GiB",
        )?;
        require(
            self.max_backoff_ms >= self.initial_backoff_ms,
            "max_backoff_ms",
            "be at least initial_backoff_ms",
        )?;
        require(
            self.max_wire_version <= MAX_WIRE_VERSION,
            "max_wire_version",
            "be a version that this binary supports",
        )
    }

    pub(crate) fn connect_timeout(&self) -> Duration {
        Duration::from_millis(self.connect_timeout_ms)
    }

    pub(crate) fn handshake_timeout(&self) -> Duration {
        Duration::from_millis(self.handshake_timeout_ms)
    }
}

/// The upper limit for `max_inbound_bytes` and `max_inbound_bytes_total`: their semaphores take
/// 32-bit counts.
const INBOUND_BYTES_CAP: usize = 1 << 30;
