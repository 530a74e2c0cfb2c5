//! Measures a cluster whose callers propose more than it can accept.

use std::path::Path;

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};

use crate::Load;
use crate::harness::embedded;
use crate::report::percentile;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct OverloadReport {
    applied: u64,
    /// The number of proposals that failed with `Overloaded`. The remaining fields are their
    /// latencies.
    rejected: usize,
    p50_us: u32,
    p99_us: u32,
    max_us: u32,
}

impl OverloadReport {
    pub(crate) fn new(applied: u64, mut rejections_us: Vec<u32>) -> OverloadReport {
        rejections_us.sort_unstable();
        let [p50_us, p99_us, max_us] =
            [500, 990, 1000].map(|permille| percentile(&rejections_us, permille));
        OverloadReport { applied, rejected: rejections_us.len(), p50_us, p99_us, max_us }
    }
}

/// Prints how many proposals were rejected, how quickly, and the peak memory of each node.
pub(crate) fn measure(load: &Load, dir: &Path) -> Result<()> {
    let mut cluster = embedded::EmbeddedCluster::start(dir)?;
    let before = cluster.max_resident_kib()?;
    let response = cluster
        .leader_request(&format!("overload {} {} {}", load.window, load.bytes, load.seconds))?;
    let OverloadReport { applied, rejected, p50_us, p99_us, max_us } =
        serde_json::from_str(&response).context(response)?;
    let after = cluster.max_resident_kib()?;
    println!("{} callers with {} bytes each, for {} s", load.window, load.bytes, load.seconds);
    println!("applied {applied:>9}   rejected {rejected:>9}");
    println!("rejection latency: p50 {p50_us} us, p99 {p99_us} us, max {max_us} us");
    for (index, (before, after)) in before.iter().zip(&after).enumerate() {
        let role =
            if index == cluster.leader { "leader, including the callers" } else { "follower" };
        println!(
            "peak memory of node {}: {:>4} MiB, up from {:>4} MiB   {role}",
            index + 1,
            after / 1024,
            before / 1024
        );
    }
    cluster.stop()
}
