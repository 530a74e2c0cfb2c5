//! Cluster administration: members, principals, logging and diagnosis.

pub mod access;
pub mod cluster;
pub mod diagnosis;
pub mod log;
pub mod monitoring;
pub mod storage;
pub mod test_clock;
pub mod time_zones;
