//! Replicated state machines for Rust, built on Raft.
//!
//! Implement [`StateMachine`], start a [`Node`] on each host, and propose commands. A command is
//! applied once it is durable on a quorum: exactly once, and in the same order on every node.
//!
//! # Example
//!
//! ```
//! use std::io;
//!
//! use quorate::{Context, Node, Snapshot, StateMachine};
//!
//! struct Counter(u64);
//!
//! impl StateMachine for Counter {
//!     type Command = u64;
//!     type Reply = u64;
//!
//!     fn apply(&mut self, _: &Context, amount: u64) -> u64 {
//!         self.0 = self.0.wrapping_add(amount);
//!         self.0
//!     }
//!
//!     fn snapshot(&self, _level: u16) -> Snapshot {
//!         let value = self.0;
//!         Box::new(move |out| write!(out, "{value}"))
//!     }
//!
//!     fn restore(&mut self, source: &mut dyn io::Read) -> io::Result<()> {
//!         self.0 = io::read_to_string(source)?.parse().map_err(io::Error::other)?;
//!         Ok(())
//!     }
//! }
//!
//! # #[tokio::main]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let data_dir = tempfile::tempdir()?;
//! // Without a list of peers, the node forms a cluster of one.
//! let node = Node::builder(data_dir.path()).start(Counter(0)).await?;
//! assert_eq!(node.propose(5).await?, 5);
//! assert_eq!(node.read(|counter| counter.0).await?, 5);
//! node.stop().await?;
//! # Ok(())
//! # }
//! ```
//!
//! # Where to go next
//!
//! - [`NodeBuilder`] forms or joins a cluster of several nodes, and [`Config`] tunes it.
//! - [`Node`] proposes, reads, changes the membership and takes backups.
//! - [`Database`] keeps the state in a database of your own, such as SQLite. The crate
//!   `quorate-store` has a key-value table that is ready to use.
//! - [`Proposal`] makes retries safe across client and node restarts.
//! - [`status`] has the details of a node's status and metrics, and [`error`] those of its errors.
//! - [`recovery`] rebuilds a cluster from a backup or after the loss of a quorum.
//! - `testing::TestCluster` runs a cluster inside a test, with partitions and restarts.
//! - `docs/library/guide.md` in the repository covers timers, side effects and rolling upgrades.
//!
//! # Feature flags
//!
//! - `tls` (default): the `tls` module, for mutual TLS between nodes.
//! - `ring`: a cryptography provider for TLS, if your application does not use rustls already.
//! - `certificates`: `tls::CertificateAuthority`, which issues certificates.
//! - `prometheus` (default): `Node::metrics_text` and `Node::register_metrics`.
//! - `serde` (default): the `Json` [`Codec`], `SerdeStateMachine`, and serde's traits for
//!   [`NodeStatus`], [`Member`], [`status::MemberStatus`] and the ids.
//! - `test-util`: the `testing` module.

mod builder;
mod config;
pub mod error;
#[cfg(feature = "serde")]
mod json;
mod net;
mod node;
pub mod on_disk;
pub mod recovery;
mod runtime;
pub mod status;
mod telemetry;
#[cfg(feature = "test-util")]
pub mod testing;
#[cfg(feature = "tls")]
pub mod tls;

pub use bytes::Bytes;
pub use quorate_raft::status::Role;
pub use quorate_raft::types::{ClusterId, EntryId, Index, NodeId, Term};
pub use quorate_replica::admin::ClusterError;
pub use quorate_replica::error::{ProposeError, ReadError, WasApplied};
pub use quorate_replica::request::{PrincipalId, RequestId, TraceParent};
#[cfg(feature = "serde")]
pub use quorate_replica::serde_state::SerdeStateMachine;
pub use quorate_replica::state_machine::{
    BoxError, Codec, Context, Database, DecodeError, Digest, OnDisk, Snapshot, StateMachine,
    storage_failed,
};

pub use crate::builder::{NodeBuilder, Peer};
pub use crate::config::{Config, ReadMode};
#[doc(inline)]
pub use crate::error::{NodeError, StartError};
#[cfg(feature = "serde")]
pub use crate::json::Json;
pub use crate::node::{Backup, NewMember, Node, Pending, Proposal, Proposed, Stale};
#[doc(inline)]
pub use crate::status::{Member, NodeStatus};

/// Several commands in one log entry. See [`Node::submit_group`].
pub mod group {
    pub use quorate_replica::wire::group::MAX_GROUP_LEN;

    pub use crate::node::{GroupCommand, PendingGroup};
}

/// The steps of a proposal, from its arrival to its reply. See [`Proposal::explained`].
pub mod trace {
    pub use quorate_replica::trace::{Step, StepKind};

    pub use crate::telemetry::traces::{ProposalTrace, TraceReceiver};
}

/// Items that only Quorate's server and CLI use. Like the hidden methods of [`Node`], they may
/// change in any release.
#[doc(hidden)]
pub mod internal {
    pub use quorate_raft::entry::{Entry, Membership};
    pub use quorate_raft::snapshot::{LevelTooNew, SnapshotMeta};
    pub use quorate_raft::types::{FIRST_FORMAT, is_readable};
    pub use quorate_raft::upgrade::Wait;
    pub use quorate_transport::bind_listener;
    pub use quorate_wal::{Export, read_verified};

    pub use crate::error::MetadataTooLarge;
    pub use crate::net::identity::NodeIdentity;
    pub use crate::status::MAX_METADATA_BYTES;
}
