//! Forming a cluster, changing it, and defending it.

mod bootstrap;
mod divergence;
mod hostile;
mod joining;
mod leadership;
mod members;
mod partitions;
mod versions;
