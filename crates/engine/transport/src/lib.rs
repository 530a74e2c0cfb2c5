//! Connections between Quorate nodes: checksummed frames over long-lived TCP, optionally with TLS.
//!
//! The guarantees are deliberately weak. Frames may be lost or delayed, and may be reordered across
//! a reconnect. A frame that arrives is intact and comes from the node identified in the handshake.
//! Raft needs no more.
//!
//! Each node opens two connections to each peer, one per [`ConnectionClass`]. It sends only on connections it
//! opened and receives only on connections it accepted, so simultaneous connects never conflict.
//!
//! The crate treats frame bodies as opaque. The caller supplies peer addresses and decides which
//! nodes to accept. `docs/internals/wire-format.md` specifies the bytes.
//!
//! Start with `frame`, then `handshake`, `link` (outbound) and `listener` (inbound).

mod config;
mod error;
mod frame;
mod handshake;
mod link;
mod listener;
mod socket;
mod task;

pub use config::{TransportConfig, TransportConfigError};
pub use error::{
    FrameError, HandshakeError, HandshakeRejection, LinkError, RejectionCode, SendError,
};
pub use frame::{FRAME_HEADER_BYTES, Frame, FrameReader, MAX_WIRE_VERSION, MIN_WIRE_VERSION};
pub use handshake::bootstrap::SharedBootstrap;
pub use handshake::endpoint::{Direction, Endpoint, Identity, PeerError, StorageIdentity};
pub use handshake::inquiry::{Inquiry, InquiryReply, InquirySender, JoinRequest, Question};
pub use handshake::message::{ConnectionClass, HandshakeAck, HandshakeResponse, Hello};
pub use link::{Link, LinkEvent, LinkStatus};
pub use listener::{Inbound, InboundStatus, InboxPermit, Listener, ListenerHandle};
pub use socket::bind_listener;
