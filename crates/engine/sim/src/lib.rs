//! A deterministic simulator for Quorate: a whole cluster in one thread, in virtual time, driven by
//! one seed.
//!
//! The simulator runs the production Raft core, replica, write-ahead log, applier, checkpoints and
//! codecs unchanged. It replaces only the async runtime, the disk and the network, and uses no real
//! clocks, threads, sockets or files. A seed therefore gives the same run on every platform.
//!
//! To test your own state machine, you only need [`Simulation`]. The modules are the parts of the
//! simulator:
//!
//! - [`world`]: one run, with its event queue, network and trace
//! - [`disk`]: a disk that loses unsynced data in a crash and injects I/O faults
//! - [`node`]: the production code of one node, driven by events
//! - [`workload`]: clients, and the state machines that they write to
//! - [`faults`]: crashes, partitions, clock jumps, corruption and more
//! - [`check`]: the safety and liveness properties
//! - [`runner`]: the settings that a seed chooses, and the outcome of a run

pub mod check;
pub mod disk;
pub mod faults;
pub mod node;
pub mod rng;
pub mod runner;
pub mod workload;
pub mod world;

pub use quorate_store::MemoryStore;
pub use rng::Rng;
pub use runner::simulation::{Failure, Simulation};
pub use world::Report;
