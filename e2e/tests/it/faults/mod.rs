//! A cluster under load survives crashes and faults of the network, disks and clocks.

mod clock;
mod disk;
mod failover;
mod hostile_peer;
mod kill;
mod mixed;
mod packet_loss;
mod rollback;
pub(crate) mod single_node;
mod slow_link;
mod storage;
