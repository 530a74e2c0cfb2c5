//! The `day` benchmark: a day's worth of proposals in seconds. Memory must level off, and a
//! restarted node must be back quickly.

use std::path::Path;
use std::time::Instant;

use anyhow::{Result, ensure};

use crate::Load;
use crate::harness::cluster::disk_bytes;
use crate::harness::embedded::EmbeddedCluster;
use crate::report::Measurement;

/// Memory and disk usage are sampled after each of this many intervals.
const INTERVALS: u32 = 10;
/// The sample that ends the warm-up. By then the entry cache is full and several snapshots have
/// been taken.
const WARM_UP_SAMPLE: usize = 3;
/// Not zero, because the allocator holds on to some freed memory.
const MAX_GROWTH_PERCENT: u64 = 20;
/// The time limit for the first read after a restart.
const MAX_RESTART_SECONDS: f64 = 2.0;

struct Sample {
    resident_kib: Vec<u64>,
    disk_kib: Vec<u64>,
}

/// Puts a cluster under load, then restarts a follower. Fails if memory use keeps growing or the
/// restart is too slow.
pub(crate) fn measure(load: &Load, dir: &Path) -> Result<()> {
    let mut cluster = EmbeddedCluster::start(dir)?;
    println!(
        "node {} is the leader; resident memory and disk usage of each node, in MiB",
        cluster.leader + 1
    );
    println!(
        "{:>12}  {:>6} {:>6} {:>6}  {:>6} {:>6} {:>6}",
        "proposals", "n1", "n2", "n3", "n1", "n2", "n3"
    );
    let mut proposals = 0;
    let mut samples = Vec::new();
    let started = Instant::now();
    let interval = load.seconds / f64::from(INTERVALS);
    for _ in 0..INTERVALS {
        let response =
            cluster.leader_request(&format!("run {} {} {interval}", load.window, load.bytes))?;
        proposals += serde_json::from_str::<Measurement>(&response)?.proposals;
        let sample = take_sample(&cluster, dir)?;
        print!("{proposals:>12} ");
        sample.resident_kib.iter().for_each(|kib| print!(" {:>6}", kib >> 10));
        print!(" ");
        sample.disk_kib.iter().for_each(|kib| print!(" {:>6}", kib >> 10));
        println!();
        samples.push(sample);
    }
    let seconds = started.elapsed().as_secs();
    println!(
        "{proposals} proposals in {seconds} s: the equivalent of {} per second for a day",
        proposals / 86_400
    );

    cluster.wait_for_followers()?;
    let index = cluster.followers().next().unwrap_or_default();
    cluster.nodes[index].request("counters")?;
    let started = Instant::now();
    cluster.restart(index)?;
    // A linearizable read proves that the node has caught up.
    cluster.nodes[index].request("read 1 0.001")?;
    let elapsed = started.elapsed().as_secs_f64();
    println!("node {} served a read {elapsed:.2} s after its restart began", index + 1);
    cluster.stop()?;

    for node in 0..3 {
        let of = |sample: &Sample| sample.resident_kib[node];
        let before = samples[..=WARM_UP_SAMPLE].iter().map(of).max().unwrap_or(0);
        let after = samples[WARM_UP_SAMPLE..].iter().map(of).max().unwrap_or(0);
        ensure!(
            after <= before + before * MAX_GROWTH_PERCENT / 100,
            "the memory of node {} keeps growing: {before} KiB, then {after} KiB",
            node + 1
        );
    }
    ensure!(elapsed < MAX_RESTART_SECONDS, "the restart took {elapsed:.2} s");
    Ok(())
}

fn take_sample(cluster: &EmbeddedCluster, dir: &Path) -> Result<Sample> {
    let resident_kib = cluster
        .nodes
        .iter()
        .map(crate::harness::process::Process::resident_kib)
        .collect::<Result<_>>()?;
    let disk_kib = (1..=3).map(|id| disk_bytes(&dir.join(format!("n{id}"))) >> 10).collect();
    Ok(Sample { resident_kib, disk_kib })
}
