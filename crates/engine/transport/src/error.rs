//! Transport errors.

use std::{fmt, io};

use quorate_raft::types::StartId;
use quorate_tls::{TlsError, tls_failure};

/// Why a frame was dropped instead of queued. The caller reports the loss to Raft, which probes the
/// peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum SendError {
    /// The link is not connected. Frames are not kept for the next connection, because they would
    /// be outdated by then.
    #[error("the link is down")]
    Down,
    /// The queue is full: the peer or the network is slower than the sender.
    #[error("the send queue is full")]
    Full,
    /// The body exceeds `max_frame_body_bytes`: the peer would close the connection.
    #[error("the frame is larger than the limit")]
    TooLarge,
}

/// An invalid frame. The connection must be closed, since the start of the next frame is unknown.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// The header does not match its check value.
    #[error("corrupt frame header (checksum {found:#06x}, computed {computed:#06x})")]
    HeaderCorrupt {
        /// The checksum that is stored in the header of the received frame.
        found: u16,
        /// The check value of the header's bytes.
        computed: u16,
    },
    /// The frame's header sets a flag that the negotiated protocol version does not define.
    #[error("unknown frame flags {flags:#04x}")]
    UnknownFlags {
        /// The flags byte in the header of the frame.
        flags: u8,
    },
    /// The frame's body length exceeds the limit. No memory was allocated for the body.
    #[error("the frame body is {len_bytes} bytes, the limit is {max_bytes}")]
    TooLarge {
        /// The body length according to the frame's header, in bytes.
        len_bytes: u64,
        /// The largest permitted body, in bytes.
        max_bytes: u64,
    },
    /// Header and body do not match the checksum.
    #[error("corrupt frame (CRC-32C {found:#010x}, computed {computed:#010x})")]
    Corrupt {
        /// The checksum in the header.
        found: u32,
        /// The checksum of the bytes.
        computed: u32,
    },
    /// The connection ended in the middle of a frame.
    #[error("the connection ended {have_bytes} bytes into a frame")]
    Truncated {
        /// How many bytes of the frame have arrived.
        have_bytes: usize,
    },
}

/// Why a handshake message is not valid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum HandshakeError {
    /// The handshake message has not fully arrived yet.
    #[error("incomplete handshake")]
    Incomplete,
    /// The first bytes are those of an HTTP request or response.
    #[error(
        "the other side speaks HTTP: this is the peer port of a node, clients use the HTTP port"
    )]
    Http,
    /// The other side sent TLS data instead of a Quorate handshake.
    #[error(
        "the other side uses TLS, and this node does not: give all nodes of the cluster a TLS directory, or none"
    )]
    Tls,
    /// The received data does not start with the magic bytes of Quorate's peer protocol.
    #[error("the other side does not speak Quorate's peer protocol")]
    WrongMagic,
    /// The message is longer than the limit. No memory was allocated for it.
    #[error("the handshake message is {len_bytes} bytes, the limit is {max_bytes}")]
    TooLarge {
        /// The body length according to the header of the handshake message, in bytes.
        len_bytes: usize,
        /// The largest permitted body of a handshake message, in bytes.
        max_bytes: usize,
    },
    /// The checksum does not match.
    #[error("corrupt handshake message (CRC-32C mismatch)")]
    Corrupt,
    /// The checksum is correct, but the content is not valid.
    #[error("invalid handshake message: {what}")]
    Malformed {
        /// A description of the invalid content.
        what: &'static str,
    },
}

/// Why a handshake was rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RejectionCode {
    /// The two nodes have no version of the wire format in common.
    NoCommonVersion,
    /// The connecting node belongs to a different cluster.
    WrongCluster,
    /// The connecting node belongs to another Raft group (`GroupId`) of the cluster.
    WrongGroup,
    /// The connecting node expected a different node at this address, or both nodes have the same
    /// id.
    WrongNode,
    /// The accepting node does not know the connecting one as a member.
    UnknownNode,
    /// The connecting node's incarnation differs from the recorded one.
    OtherIncarnation,
    /// An internal error prevented the accepting node from checking whether the connecting node is
    /// a known member.
    CheckFailed,
    /// The accepting node has seen a newer start of the connecting one; see
    /// [`HandshakeRejection::known_start`].
    StaleStart,
    /// The certificate of a node was issued for a different node id.
    WrongCertificate,
    /// The accepting node has no cluster yet.
    NoCluster,
    /// The nodes have different baselines, or one of them waits for an upgrade.
    OtherBaseline,
    /// A code that this build does not know. The text gives the reason.
    Other(u8),
}

impl fmt::Display for RejectionCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            RejectionCode::NoCommonVersion => f.write_str("no common version"),
            RejectionCode::WrongCluster => f.write_str("wrong cluster"),
            RejectionCode::WrongGroup => f.write_str("wrong group"),
            RejectionCode::WrongNode => f.write_str("wrong node"),
            RejectionCode::UnknownNode => f.write_str("unknown node"),
            RejectionCode::OtherIncarnation => f.write_str("other incarnation"),
            RejectionCode::CheckFailed => f.write_str("internal error"),
            RejectionCode::StaleStart => f.write_str("stale start"),
            RejectionCode::WrongCertificate => f.write_str("wrong certificate"),
            RejectionCode::NoCluster => f.write_str("no cluster yet"),
            RejectionCode::OtherBaseline => f.write_str("upgrade in progress"),
            RejectionCode::Other(number) => write!(f, "reason {number}"),
        }
    }
}

/// The response that rejects a handshake.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HandshakeRejection {
    /// The reason.
    pub code: RejectionCode,
    /// The cause and the fix, for the operator.
    pub text: String,
    /// With `StaleStart`, the newest start that the rejecting node has seen.
    pub known_start: Option<StartId>,
}

/// Why a connection failed or ended. In every case the link backs off and reconnects.
#[derive(Debug, thiserror::Error)]
pub enum LinkError {
    /// An error of the operating system.
    #[error("{operation}: {}", describe(.source))]
    Io {
        /// The failed operation.
        operation: &'static str,
        /// The error of the operating system.
        source: io::Error,
    },
    /// A time limit was exceeded.
    #[error("timed out after {after_ms} ms while {operation}")]
    Timeout {
        /// The operation that took too long.
        operation: &'static str,
        /// The timeout that was exceeded, in milliseconds.
        after_ms: u64,
    },
    /// The certificate of the other side is no longer valid.
    #[error("the peer's certificate is no longer valid: {0}")]
    Certificate(TlsError),
    /// The other side closed the connection.
    #[error("the other side closed the connection while {operation}")]
    Closed {
        /// The operation that was interrupted.
        operation: &'static str,
    },
    /// The peer rejected the handshake.
    #[error("rejected ({}): {}", .0.code, .0.text)]
    Rejected(HandshakeRejection),
    /// This node rejected the handshake.
    #[error("rejected by this node ({}): {}; {detail}", .rejection.code, .rejection.text)]
    RejectedLocally {
        /// What the peer was sent.
        rejection: HandshakeRejection,
        /// Details for this node's log only.
        detail: String,
    },
    /// The handshake message of the other side is not valid.
    #[error(transparent)]
    Handshake(#[from] HandshakeError),
    /// The address belongs to an HTTP port.
    #[error("this address is an HTTP port: use the node's peer port, not its API port")]
    ApiPort,
    /// A frame is not valid.
    #[error(transparent)]
    Frame(#[from] FrameError),
    /// A frame is intact, but the listener's `decode` function failed on its body.
    #[error("invalid frame body: {0}")]
    Body(String),
    /// A newer connection of the same peer has taken over, or this node closed the connection.
    #[error("replaced by a newer connection from the same peer, or closed by this node")]
    Replaced,
    /// The handshake was aborted, because more than `max_handshakes` were running and it was the
    /// oldest.
    #[error("too many handshakes in progress: the oldest one was closed")]
    Evicted,
    /// The handshake only carried a bootstrap probe or an inquiry, or was put off until this node knows its
    /// cluster.
    #[error("{0}")]
    Bootstrapping(&'static str),
    /// The node is stopping.
    #[error("this node is stopping")]
    Stopping,
}

impl LinkError {
    /// Whether the other side was reached, but one side rejected the other's identity, certificate
    /// or protocol.
    pub(crate) fn is_rejection(&self) -> bool {
        if let LinkError::Io { source, .. } = self {
            // `Tls` reports rejected certificates as `PermissionDenied`; so does a local firewall,
            // with an OS error.
            let is_denied =
                source.kind() == io::ErrorKind::PermissionDenied && source.raw_os_error().is_none();
            return is_denied || tls_failure(source).is_some_and(|failure| failure.refused);
        }
        if let LinkError::Rejected(rejection) | LinkError::RejectedLocally { rejection, .. } = self
        {
            // A node that waits for its bootstrap has nothing against the caller.
            return rejection.code != RejectionCode::NoCluster;
        }
        matches!(self, LinkError::Certificate(_) | LinkError::Handshake(_) | LinkError::ApiPort)
    }
}

/// In TLS 1.3 a client learns only at its first read that its certificate was rejected.
fn describe(error: &io::Error) -> String {
    tls_failure(error).map_or_else(|| error.to_string(), |failure| failure.reason)
}
