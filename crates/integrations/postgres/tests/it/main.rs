//! Tests of the connector as a process, between a real cluster and a real PostgreSQL.

#![allow(clippy::unwrap_used)]

mod faults;
mod guide;
mod interop;
mod mirror;
mod outbox;
mod settings;
mod support;
