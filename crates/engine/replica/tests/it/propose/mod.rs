//! Proposals, from admission to response.

mod cluster;
mod failover;
mod first_level;
mod overload;
mod required_level;
mod retries;
mod traces;
