//! Integration tests of the simulator.

mod database;
mod disk;
mod leadership;
mod linearizability;
mod network;
mod on_disk;
mod rng;
mod upgrade;
mod user_machine;
