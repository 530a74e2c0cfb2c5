//! Integration tests of the verification tools.

mod cli;
mod corpus;
mod damage;
mod explore;
mod failover;
mod run_config;
mod shrink;
