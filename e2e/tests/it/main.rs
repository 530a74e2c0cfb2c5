//! End-to-end tests with real processes, signals, files and sockets.

#![allow(clippy::unwrap_used)]

mod clients;
mod disks;
mod faults;
mod features;
mod harness;
mod interop;
mod operations;
mod workload;
