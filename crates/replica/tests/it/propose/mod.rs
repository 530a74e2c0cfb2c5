//! Proposals, from admission to response.

mod cluster;
mod failover;
mod overload;
mod retries;
mod traces;
