//! Measures how much one slow follower lowers throughput.

use std::path::Path;

use anyhow::{Context, Result};
use rustix::process::Signal;

use crate::Load;
use crate::harness::embedded;
use crate::harness::process::signal;
use crate::report::{Measurement, ratio};

/// The cases alternate, so that other load on the host affects them equally.
const ROUNDS: usize = 5;

/// Compares the throughput of a healthy cluster with three cases: one follower runs at half speed,
/// is stopped, or has a slow link.
pub(crate) fn measure(load: &Load, dir: &Path) -> Result<()> {
    let (mut cluster, link) = embedded::EmbeddedCluster::start_with_slow_link(dir)?;
    anyhow::ensure!(cluster.leader != SLOW, "the node behind the slow link became the leader");
    let run = format!("run {} {} {}", load.window, load.bytes, load.seconds);
    let pid = cluster.nodes[SLOW].pid();
    let mut rates: [Vec<u64>; 4] = Default::default();
    let mut healthy_kib = 0;
    for round in 0..ROUNDS {
        rates[0].push(rate(&mut cluster, &run)?);
        if round == 0 {
            healthy_kib = cluster.max_resident_kib()?[cluster.leader];
        }
        rates[1].push(with_half_speed(pid, || rate(&mut cluster, &run))?);
        cluster.wait_for_followers()?;
        signal(pid, Signal::STOP)?;
        let stopped = rate(&mut cluster, &run);
        signal(pid, Signal::CONT)?;
        rates[2].push(stopped?);
        cluster.wait_for_followers()?;
        link.limit(SLOW_LINK_BYTES_PER_S);
        let slow = rate(&mut cluster, &run);
        link.limit(0);
        rates[3].push(slow?);
        cluster.wait_for_followers()?;
    }
    println!(
        "{} proposals of {} bytes in flight, median of {ROUNDS} runs of {} s, each relative to the healthy run of its round",
        load.window, load.bytes, load.seconds
    );
    let names = [
        "all healthy",
        "one follower at half speed",
        "one follower stopped",
        "one follower behind 1 MiB/s",
    ];
    for (name, samples) in names.iter().zip(&rates) {
        // The load on the host varies, so compare each rate with the healthy one of the same round.
        let mut ratios: Vec<f64> =
            samples.iter().zip(&rates[0]).map(|(rate, full)| ratio(*rate, *full)).collect();
        ratios.sort_unstable_by(f64::total_cmp);
        let mut samples = samples.clone();
        samples.sort_unstable();
        println!("{name:<28} {:>9}/s   {:.2}", samples[ROUNDS / 2], ratios[ROUNDS / 2]);
    }
    println!(
        "peak memory of the leader: {} MiB after the first healthy run, {} MiB at the end",
        healthy_kib / 1024,
        cluster.max_resident_kib()?[cluster.leader] / 1024
    );
    cluster.stop()
}

/// The position of the slow follower in the list of nodes.
const SLOW: usize = 2;
/// Far too little for the follower to keep up.
const SLOW_LINK_BYTES_PER_S: u64 = 1 << 20;

fn rate(cluster: &mut embedded::EmbeddedCluster, run: &str) -> Result<u64> {
    let response = cluster.leader_request(run)?;
    let measurement: Measurement = serde_json::from_str(&response).context(response)?;
    Ok(measurement.proposals_per_s)
}

/// Runs `body` while the process `pid` alternates between 20 ms paused and 20 ms running.
fn with_half_speed<T>(pid: u32, body: impl FnOnce() -> Result<T>) -> Result<T> {
    let (done, is_done) = std::sync::mpsc::channel::<()>();
    let throttle = std::thread::spawn(move || {
        let half = std::time::Duration::from_millis(20);
        loop {
            signal(pid, Signal::STOP)?;
            let first = is_done.recv_timeout(half);
            signal(pid, Signal::CONT)?;
            if first.is_ok() || is_done.recv_timeout(half).is_ok() {
                return Ok::<_, anyhow::Error>(());
            }
        }
    });
    let result = body();
    // This only fails if the thread has already failed, and then `join` returns its error.
    let _ = done.send(());
    throttle.join().map_err(|_| anyhow::anyhow!("the throttling thread panicked"))??;
    result
}
