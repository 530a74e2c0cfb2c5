//! How a cluster behaves when nodes, links or clients fail or slow down.

pub(crate) mod failover;
pub(crate) mod overload;
pub(crate) mod paused_leader;
pub(crate) mod resets;
pub(crate) mod slow_clients;
pub(crate) mod slow_follower;
