//! Quorate: replicated state machines for Rust.
//!
//! Implement [`StateMachine`] (three methods, nothing about consensus), start a [`Node`] on each machine, and propose
//! commands: each command is durable on a quorum and applied exactly once, in the same order, on every node.
//!
//! ```no_run
//! # use quorate::*;
//! # struct Counter(u64);
//! # impl StateMachine for Counter {
//! #     type Command = u64;
//! #     type Reply = u64;
//! #     fn apply(&mut self, _: &Context, add: u64) -> u64 { self.0 += add; self.0 }
//! #     fn snapshot(&self, _level: u16) -> Snapshot { let n = self.0; Box::new(move |out| out.write_all(&n.to_le_bytes())) }
//! #     fn restore(&mut self, source: &mut dyn std::io::Read) -> std::io::Result<()> {
//! #         let mut bytes = [0; 8];
//! #         source.read_exact(&mut bytes)?;
//! #         self.0 = u64::from_le_bytes(bytes);
//! #         Ok(())
//! #     }
//! # }
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! let peers = [(1, "10.0.0.1:7481"), (2, "10.0.0.2:7481"), (3, "10.0.0.3:7481")];
//! let node = Node::builder("./data").id(1).cluster("counters").peers(peers).start(Counter(0)).await?;
//! let total = node.propose(5).await?; // durable on a quorum, applied exactly once
//! let seen = node.read(|counter| counter.0).await?; // linearizable, on any node
//! # Ok(())
//! # }
//! ```
//!
//! `examples/counter` is the complete program for three nodes. `docs/library.md` explains timers, side effects, logs and upgrades.
//!
//! This crate owns the threads, the sockets and the clock. It connects three state machines that have none of these:
//! the replica, the log and the applier. *It knows nothing of* the rules of the protocol, the bytes on disk, and
//! HTTP.
//!
//! Reading order of the source: [`Node`] (`node.rs`), `mail.rs`, `runtime.rs`, `workers.rs`, `start.rs`.

mod config;
mod error;
#[cfg(feature = "json")]
mod json;
mod net;
mod node;
pub mod recovery;
mod runtime;
mod status;
mod telemetry;

pub use bytes::Bytes;
pub use config::{Config, Reads};
pub use error::{NodeError, StartError, StatusError};
#[cfg(feature = "json")]
pub use json::Json;
pub use node::backup::{Backup, BackupError};
pub use node::{Node, NodeBuilder, Pending, Proposal, Proposed, Stale};
pub use quorate_raft::level::Level;
pub use quorate_raft::membership::AdminRefusal;
pub use quorate_raft::snapshot::LevelTooNew;
pub use quorate_raft::status::Role;
pub use quorate_raft::types::{ClusterId, EntryId, Index, NodeId, Term};
pub use quorate_replica::admin::ClusterError;
pub use quorate_replica::error::{ProposeError, ReadError, WasApplied};
pub use quorate_replica::request::{PrincipalId, RequestId};
pub use quorate_replica::state_machine::{BoxError, Codec, Context, DecodeError, Snapshot, StateMachine};
pub use quorate_replica::status::Histogram;
pub use quorate_replica::trace::{Step, StepKind};
pub use quorate_transport::bind_listener;
pub use quorate_wal::error::LogError;
pub use runtime::start::{founded_alone, identity_in};
pub use status::{MemberStatus, NodeStatus, PeerStatus};
pub use telemetry::metrics::{Metrics, SharedHistogram};
pub use telemetry::traces::ProposalTrace;
