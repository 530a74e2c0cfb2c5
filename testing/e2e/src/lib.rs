//! The harness for all tests and benchmarks that run `quorate` as real processes.
//!
//! [`Cluster`] runs several nodes, [`Server`] a single one with any command line, and [`dev`] runs
//! `quorate dev`. [`fault`] breaks them, and [`process`] runs other programs. Errors describe what
//! failed, so tests can unwrap them.

#![allow(missing_debug_implementations, reason = "this crate is not published")]

mod binary;
mod cluster;
pub mod dev;
pub mod fault;
pub mod http;
mod ports;
pub mod postgres;
pub mod process;
pub mod s3;
mod server;

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

pub use crate::binary::{NODE_ENV, cli, command, data, quorate};
pub use crate::cluster::{Cluster, ClusterOptions, Network};
pub use crate::ports::{free_address, free_addresses, process_host};
pub use crate::server::{Server, recovered_token};

/// The limit on every wait. It only ends tests that hang, so it is generous enough for slow hosts.
pub const TIMEOUT: Duration = Duration::from_secs(180);

/// Polls `condition` for at most [`TIMEOUT`]. `what` completes "timed out waiting until ...".
pub fn wait_until(what: &str, mut condition: impl FnMut() -> bool) -> Result<()> {
    wait_for(what, || Ok(condition().then_some(())))
}

/// Like [`wait_until`], but polls until `check` returns a value or fails.
pub fn wait_for<T>(what: &str, mut check: impl FnMut() -> Result<Option<T>>) -> Result<T> {
    let start = Instant::now();
    loop {
        if let Some(value) = check()? {
            return Ok(value);
        }
        ensure!(start.elapsed() < TIMEOUT, "timed out waiting until {what}");
        std::thread::sleep(Duration::from_millis(20));
    }
}
