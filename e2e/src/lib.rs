//! The harness for the end-to-end tests: runs `quorate` as real processes and injects faults.
//!
//! [`Cluster`] runs `quorate server`, [`dev`] runs `quorate dev`, and [`fault`] breaks them.

mod binary;
pub mod browser;
mod cluster;
pub mod dev;
pub mod fault;
mod http;
mod ports;

use std::time::Duration;

pub(crate) use crate::binary::BUILT;
pub use crate::binary::{cli, data, quorate};
pub use crate::cluster::{Cluster, Network, Options};
pub use crate::http::{http_answer, http_ask, http_get, http_ok};
pub use crate::ports::free_addresses;

/// The time limit of each wait in a test. It only ends tests that hang, and is long because some test machines are very slow.
pub const BOUND: Duration = Duration::from_secs(180);
