//! Integration tests of the verification tools.

mod bugs;
mod calm;
mod cli;
mod corpus;
mod damage;

mod explore;
mod failover;
mod full_stop;
mod run_config;
mod seeds;
mod shrink;
