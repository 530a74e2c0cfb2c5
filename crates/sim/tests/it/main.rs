//! The simulator's own tests: its random generator, its network, its determinism, and the seeds that once failed.

mod calm;
mod chance;
mod corpus;
mod damage;
mod disks;
mod explorer;
mod failover;
mod histories;
mod links;
mod own_machines;
mod recipes;
mod seeds;
mod shrinking;
mod verbs;
