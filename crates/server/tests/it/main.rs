//! Tests of running servers with real sockets and files.

#![allow(clippy::unwrap_used)]

mod backups;
mod bad_input;
mod cluster;
mod config;
mod connections;
mod definitions;
mod docs;
mod fairness;
mod feed;
mod grpc;
mod h2;
mod idempotency;
mod instances;
mod interrupts;
mod metrics;
mod openapi;
mod probes;
mod proposals;
mod routes;
mod start;
mod support;
mod work;
