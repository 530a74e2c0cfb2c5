//! quorate-sim: a whole cluster in one thread, driven by one seed, in virtual time.
//!
//! The simulator runs production code unchanged: [`quorate_raft::raft::Raft`] inside `quorate_replica::Replica`, the write-ahead log, the applier
//! with its sessions, and the message codec. Only the async runtime, the disk and the network are simulated. The simulated disk can lose unsynced
//! data in a crash.
//!
//! A simulated run knows nothing of wall clocks, threads, sockets, real files, or the order of a hash map. So the same seed gives exactly the same
//! run on every machine. Repeat a failing run with `quorate-sim replay --seed S`.
//!
//! Reading order: [`world`] (one run from beginning to end), [`event`] (everything that can happen in a run), [`scene`] (time and the queue of
//! events), `running` (one node, in place of the async runtime), [`workload`] and [`faults`] (clients and faults), [`check`] (the rules).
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
