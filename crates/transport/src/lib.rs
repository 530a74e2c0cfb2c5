//! Quorate's connections between nodes: checksummed frames over long-lived TCP connections.
//!
//! **The guarantees are weak on purpose.** A frame may be lost or arrive late. After a reconnect, frames may arrive out of order. A frame that
//! arrives has exactly the bytes that were sent, and comes from the node that was identified in the handshake. Raft needs no more. With stronger
//! guarantees, callers would start to depend on them, and tests would cover fewer failures.
//!
//! **This crate knows nothing of** roles, terms, entries, members, or the meaning of a frame's kind. The caller supplies the addresses of the peers
//! and decides which nodes to accept.
//!
//! Each node opens two connections to each peer ([`Lane`]): one for messages, and one for large transfers that are not urgent. A node sends frames
//! only on the connections that it opened, and receives frames only on the connections that its peers opened. So there is no conflict when two nodes
//! connect to each other at the same time.
//!
//! Reading order: `frame` (the byte format), `handshake`, `peer` (outgoing connections), `listener` (incoming connections).

#![warn(missing_debug_implementations)]

mod config;
mod error;
mod frame;
mod handshake;
mod link;
mod listener;
mod socket;
mod task;

pub use config::{TransportConfig, TransportConfigError};
pub use error::{FrameError, HandshakeError, HandshakeRejection, LinkError, RejectionCode, SendError};
pub use frame::{FRAME_HEADER_BYTES, Frame, FrameReader, MAX_WIRE_VERSION, MIN_WIRE_VERSION};
pub use handshake::bootstrap::SharedBootstrap;
pub use handshake::endpoint::{Direction, Endpoint, Identity, PeerError, StorageIdentity};
pub use handshake::message::{HandshakeAck, HandshakeResponse, Hello, Lane};
pub use link::{Link, LinkEvent, LinkStatus};
pub use listener::{Inbound, InboundStatus, InboxPermit, Listener, ListenerHandle};
pub use socket::bind_listener;
