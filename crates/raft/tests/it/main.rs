//! Tests of the protocol through its interface: inputs and outputs.

mod bootstrap;
mod chance;
mod cluster;
mod codec;
mod damage;
mod donation;
mod fitness;
mod golden;
mod hostile;
mod late_messages;
mod lease;
mod limits;
mod log_time;
mod members;
mod older_copies;
mod properties;
mod quorum_exhaustive;
mod rejoin;
mod thesis;
mod thesis_later;
mod transfer;
