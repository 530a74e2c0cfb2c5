//! A cluster under load survives crashes and faults of the network, disks and clocks.

mod clock;
mod disk;
mod failover;
mod mixed;
mod packet_loss;
mod rollback;
mod storage;
