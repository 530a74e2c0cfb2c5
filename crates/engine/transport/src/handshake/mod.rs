//! The handshake that opens every connection.
//!
//! - `message`: the request, the responses and their encoding.
//! - `endpoint`: this node's identity, and its checks of the peer's.
//! - `inquiry`: the questions with which a node finds and joins its cluster.
//! - `bootstrap`: the state behind the probes that nodes exchange until they have a cluster.

pub(crate) mod bootstrap;
pub(crate) mod endpoint;
pub(crate) mod inquiry;
pub(crate) mod message;
