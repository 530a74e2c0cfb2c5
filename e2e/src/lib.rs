//! The harness for the end-to-end tests. It runs `quorate` as real processes and injects faults.
//!
//! [`Cluster`] runs `quorate server`, [`dev`] runs `quorate dev`, and [`fault`] breaks them.
//! [`process`] runs third-party tools. Errors describe what failed, so tests can unwrap them.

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

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

pub use crate::binary::{cli, data, quorate};
pub use crate::cluster::{Cluster, ClusterOptions, Network};
pub use crate::ports::free_address;

/// The limit on every wait. It only ends tests that hang, so it is generous enough for slow hosts.
pub const TIMEOUT: Duration = Duration::from_secs(180);

/// Polls `condition` for at most [`TIMEOUT`]. `what` completes "timed out waiting until ...".
pub fn wait_until(what: &str, mut condition: impl FnMut() -> bool) -> Result<()> {
    let start = Instant::now();
    while !condition() {
        ensure!(start.elapsed() < TIMEOUT, "timed out waiting until {what}");
        std::thread::sleep(Duration::from_millis(20));
    }
    Ok(())
}
