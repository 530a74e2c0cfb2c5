//! quorate-sim: a whole cluster in one thread, driven by one seed, in virtual time.
//!
//! Everything that ships below the async runtime runs here unchanged: [`quorate_core::raft::Raft`] inside
//! `quorate_replica::Replica`, the real write-ahead log over a disk that forgets unsynced data, the real applier with
//! its sessions, and the real codec for every message. Only the switchboard, the disk and the network are replaced.
//!
//! *Knows nothing of* wall clocks, threads, sockets, files (but those of its corpus), or the order of a hash map: the same seed gives
//! the same run, line for line, on every machine. Repeat a failing run with `quorate-sim replay --seed S`.
//!
//! Reading order: [`world`] (one run from beginning to end), [`event`] (everything that can happen in a run), [`scene`] (time and the queue of
//! events), `running` (one node, in place of the async switchboard), [`workload`] and [`faults`] (clients and faults), [`check`] (the rules).
//!
//! To test your own state machine, you need only [`Simulation`].

#![forbid(unsafe_code)]

pub mod check;
mod clock;
pub mod corpus;
mod counts;
pub mod damage_table;
pub mod diagram;
pub mod disk;
mod doubles;
pub mod ended;
pub mod event;
pub mod explore;
pub mod faults;
pub mod golden;
pub mod hits;
pub mod knobs;
pub mod ledger;
mod levels;
pub mod member;
pub mod network;
pub mod profile;
pub mod recipe;
pub mod recorder;
pub mod request;
pub mod rng;
pub mod rot;
pub mod scene;
pub mod shrink;
pub mod simulation;
mod snapshots;
pub mod trace;
pub mod words;
pub mod workload;
pub mod world;

mod guest;
mod healing;
mod host;
mod inode;
mod log_worker;
mod queue;
mod running;
mod scouts;
mod settings;
mod store;

pub use rng::Rng;
pub use simulation::{Failure, Simulation};
