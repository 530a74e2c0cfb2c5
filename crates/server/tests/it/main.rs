//! Tests of running servers with real sockets and files.

#![allow(clippy::unwrap_used)]

mod config;
mod grpc;
mod http;
mod limits;
mod metrics;
mod start;
mod support;
