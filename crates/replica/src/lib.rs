//! quorate-replica: one member of a cluster without its I/O.
//!
//! The crate has two synchronous state machines. [`Replica`](replica::Replica) wraps the Raft protocol of `quorate-raft` and
//! answers the callers that wait for it: it sends proposals and reads to the leader, and committed entries to the applier.
//! [`Applier`](applier::Applier) gives committed commands to the application's state machine, each exactly once. A replica takes
//! [`Input`](input::Input)s and returns [`Effect`](effect::Effect)s.
//!
//! This crate *knows nothing of* sockets, disks, threads, async, clocks (time is an input), HTTP, or the content of commands.
//!
//! Reading order:
//! - The interfaces: `input` and `effect`. A turn: `replica`.
//! - A proposal until its entry is committed: `proposing`, `callers`, `proposals`, `own_session`. From there to its answer:
//!   `apply_queue`, `applier`, `session`.
//! - Reads: `reading`, `reads`. Snapshots: `snapshots`, `snapshot_policy`, `snapshot_fetch`.
//! - Requests of operators: `cluster`, `steering`. Timers of the state machine: `timer`. Comparison of the states of all nodes: `divergence`.
//! - The steps of single proposals: `explain`, `traces`.
//! - Checks of messages from peers: `claims`. Encodings: `command_codec`, `wire`, `peer_codec`.

#![forbid(unsafe_code)]

pub mod applier;
mod apply_queue;
mod callers;
mod claims;
pub mod cluster;
pub mod command_codec;
pub mod config;
pub mod divergence;
pub mod effect;
pub mod error;
pub mod explain;
mod fair_share;
mod hash;
pub mod input;
mod level;
mod own_session;
pub mod peer_codec;
pub mod peer_message;
mod proposals;
mod proposing;
mod reading;
mod reads;
pub mod replica;
pub mod request;
pub mod session;
mod session_codec;
mod shared_map;
pub mod skipped;
mod snapshot_fetch;
mod snapshot_policy;
mod snapshots;
pub mod state_machine;
pub mod status;
mod steering;
mod timer;
mod traces;
mod wire;
