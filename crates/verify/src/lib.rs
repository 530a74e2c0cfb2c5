//! Tools that verify Quorate itself, built on [`quorate_sim`]. This crate is not published.
//!
//! - [`run_config`], [`knobs`], [`shrink`] and [`corpus`] reproduce, minimize and keep failing simulator runs.
//! - [`explore`] is a model checker for small clusters.
//! - [`golden`] runs protocol scenarios written as text.
//! - [`damage`], [`partitions`] and [`failover`] measure recovery from specific faults.
//!
//! The `quorate-verify` binary is their command line; see `docs/testing.md`.

pub mod corpus;
pub mod damage;
pub mod explore;
pub mod failover;
pub mod golden;
pub mod knobs;
pub mod partitions;
pub mod run_config;
pub mod shrink;
