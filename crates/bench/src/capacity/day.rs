//! Sends a day's volume of proposals within seconds. Memory use must not grow with the number of proposals, and a
//! restarted node must answer quickly.

use std::path::Path;
use std::time::Instant;

use anyhow::{Result, ensure};

use crate::Load;
use crate::harness::embedded::Cluster;
use crate::report::Measured;

/// The number of intervals into which the run is divided. Memory and disk use are sampled after each interval.
const PARTS: u32 = 10;
/// The index of the memory sample that ends the warm-up. By then the in-memory log is full and several snapshots were taken, so
/// memory use must stop growing.
const SETTLED: usize = 3;
/// The allowed growth of memory use, in percent. It is not zero, because the allocator keeps some freed memory.
const GROWTH_MAX_PERCENT: u64 = 20;
/// The time limit for the first answer after a restart, in seconds.
const MAX_RESTART_SECONDS: f64 = 2.0;

/// The memory and disk use of each node at one moment of the run.
struct Sample {
    resident_kib: Vec<u64>,
    disk_kib: Vec<u64>,
}

/// Puts a cluster under load, then restarts a follower. Fails if memory use keeps growing or the restart is too slow.
pub(crate) fn measure(load: &Load, dir: &Path) -> Result<()> {
    let mut cluster = Cluster::start(dir)?;
    println!("node {} leads; resident memory and data directory of each node, in MiB", cluster.leader + 1);
    println!("{:>12}  {:>6} {:>6} {:>6}  {:>6} {:>6} {:>6}", "proposals", "n1", "n2", "n3", "n1", "n2", "n3");
    let (mut proposals, mut samples) = (0, Vec::new());
    let (begin, part) = (Instant::now(), load.seconds / f64::from(PARTS));
    for _ in 0..PARTS {
        let answer = cluster.ask_leader(&format!("run {} {} {part}", load.window, load.bytes))?;
        proposals += serde_json::from_str::<Measured>(&answer)?.proposals;
        let sample = look(&cluster, dir)?;
        print!("{proposals:>12} ");
        sample.resident_kib.iter().for_each(|kib| print!(" {:>6}", kib >> 10));
        print!(" ");
        sample.disk_kib.iter().for_each(|kib| print!(" {:>6}", kib >> 10));
        println!();
        samples.push(sample);
    }
    let seconds = begin.elapsed().as_secs();
    println!(
        "{proposals} proposals in {seconds} s: as many as {} in a second make in a day",
        proposals / 86_400
    );

    cluster.wait_for_followers()?;
    let place = cluster.followers().next().unwrap_or_default();
    cluster.nodes[place].ask("counters")?;
    let begin = Instant::now();
    cluster.restart(place)?;
    // A linearizable read proves that the node has caught up.
    cluster.nodes[place].ask("read 1 0.001")?;
    let took = begin.elapsed().as_secs_f64();
    println!("node {} answered {took:.2} s after it was asked to stop and started again", place + 1);
    cluster.stop()?;

    for node in 0..3 {
        let of = |sample: &Sample| sample.resident_kib[node];
        let before = samples[..=SETTLED].iter().map(of).max().unwrap_or(0);
        let after = samples[SETTLED..].iter().map(of).max().unwrap_or(0);
        ensure!(
            after <= before + before * GROWTH_MAX_PERCENT / 100,
            "the memory of node {} grows: {before} KiB, then {after} KiB",
            node + 1
        );
    }
    ensure!(took < MAX_RESTART_SECONDS, "the restart took {took:.2} s");
    Ok(())
}

fn look(cluster: &Cluster, dir: &Path) -> Result<Sample> {
    let resident_kib =
        cluster.nodes.iter().map(crate::harness::process::Process::resident_kib).collect::<Result<_>>()?;
    let disk_kib = (1..=3).map(|id| disk_kib(&dir.join(format!("n{id}")))).collect();
    Ok(Sample { resident_kib, disk_kib })
}

/// The size of all files in a directory. The node is running, so a file may disappear meanwhile.
fn disk_kib(dir: &Path) -> u64 {
    use std::os::unix::fs::MetadataExt;
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    let of = |entry: std::fs::DirEntry| match entry.metadata() {
        Ok(about) if about.is_dir() => disk_kib(&entry.path()),
        Ok(about) => about.blocks() / 2,
        Err(_) => 0,
    };
    entries.map(of).sum()
}
