//! quorate-sim: a whole cluster in one thread, driven by one seed, in virtual time.
//!
//! The simulator runs production code unchanged: [`quorate_raft::raft::Raft`] inside `quorate_replica::Replica`, the write-ahead log, the applier
//! with its sessions, and the message codec. Only the async runtime, the disk and the network are simulated. The simulated disk can lose unsynced
//! data in a crash.
//!
//! A simulated run knows nothing of wall clocks, threads, sockets, real files, or the order of a hash map. So the same seed gives exactly the same
//! run on every machine. Repeat a failing run with `quorate-sim replay --seed S`.
//!
//! To test your own state machine, you only need [`Simulation`].

pub mod check;
pub mod disk;
pub mod faults;
pub mod node;
pub mod rng;
pub mod runner;
pub mod workload;
pub mod world;

pub use rng::Rng;
pub use runner::simulation::{Failure, Simulation};
