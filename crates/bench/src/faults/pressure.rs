//! A cluster under pressure: a slow follower, and callers with ten times the load that the nodes accept.

use std::path::Path;

use anyhow::{Context, Result};
use rustix::process::{Pid, Signal, kill_process};
use serde::{Deserialize, Serialize};

use crate::Load;
use crate::harness::embedded;
use crate::report::Measured;

/// The number of measurements for each side of a comparison. The sides alternate, so that other work on the machine affects them equally.
const ROUNDS: usize = 5;

/// The results of the overload benchmark, in which callers send more proposals than the cluster accepts.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Overloaded {
    /// The number of proposals that succeeded.
    pub(crate) answered: u64,
    /// Proposals refused as `Overloaded`.
    pub(crate) refused: u64,
    /// The median latency of the refused proposals, in microseconds.
    pub(crate) refused_p50_us: u32,
    /// The 99th percentile of the latency of the refused proposals, in microseconds.
    pub(crate) refused_p99_us: u32,
    /// The highest latency of a refused proposal, in microseconds.
    pub(crate) max_refused_us: u32,
}

impl Overloaded {
    /// Computes the percentiles from `refusals_us`, the latency of each refused proposal in microseconds.
    pub(crate) fn new(answered: u64, mut refusals_us: Vec<u32>) -> Overloaded {
        refusals_us.sort_unstable();
        let at = |hundredth: usize| {
            refusals_us.get((refusals_us.len() * hundredth / 100).min(refusals_us.len().saturating_sub(1)))
        };
        Overloaded {
            answered,
            refused: refusals_us.len() as u64,
            refused_p50_us: at(50).copied().unwrap_or(0),
            refused_p99_us: at(99).copied().unwrap_or(0),
            max_refused_us: at(100).copied().unwrap_or(0),
        }
    }
}

/// Compares the throughput of a healthy cluster with three cases: one follower runs at half speed, is stopped, or has a slow link.
pub(crate) fn slow_follower(load: &Load, dir: &Path) -> Result<()> {
    let (mut cluster, link) = embedded::Cluster::start_with_slow_link(dir)?;
    anyhow::ensure!(cluster.leader != SLOW, "the node behind the slow link does not lead");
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
        "{} proposals of {} bytes in flight, medians of {ROUNDS} turns of {} s, each against the healthy turn of its round",
        load.window, load.bytes, load.seconds
    );
    let names =
        ["all healthy", "one follower at half speed", "one follower stopped", "one follower behind 1 MiB/s"];
    for (name, of_case) in names.iter().zip(&rates) {
        // Each rate is divided by the rate of the healthy cluster in the same round, because the load of the machine changes over time.
        let mut ratios: Vec<f64> =
            of_case.iter().zip(&rates[0]).map(|(rate, full)| ratio(*rate, *full)).collect();
        ratios.sort_unstable_by(f64::total_cmp);
        let mut of_case = of_case.clone();
        of_case.sort_unstable();
        println!("{name:<28} {:>9}/s   {:.2}", of_case[ROUNDS / 2], ratios[ROUNDS / 2]);
    }
    println!(
        "memory of the leader at most {} MiB after the first healthy turn, {} MiB in the end",
        healthy_kib / 1024,
        cluster.max_resident_kib()?[cluster.leader] / 1024
    );
    cluster.stop()
}

/// The position of the slow follower in the list of nodes.
const SLOW: usize = 2;
/// The bandwidth of the link to the slow follower, in bytes per second. It is far too low for the follower to keep up.
const SLOW_LINK_BYTES_PER_S: u64 = 1 << 20;

/// Overloads the leader with proposals. Prints how many were refused, how quickly they were refused, and the peak memory use of each node.
pub(crate) fn overload(load: &Load, dir: &Path) -> Result<()> {
    let mut cluster = embedded::Cluster::start(dir)?;
    let before = cluster.max_resident_kib()?;
    let answer = cluster.ask_leader(&format!("overload {} {} {}", load.window, load.bytes, load.seconds))?;
    let met: Overloaded = serde_json::from_str(&answer).context(answer)?;
    let most = cluster.max_resident_kib()?;
    println!("{} callers with {} bytes each, for {} s", load.window, load.bytes, load.seconds);
    println!("answered {:>9}   refused {:>9}", met.answered, met.refused);
    println!(
        "a refusal takes {} us (median), {} us (99 of 100), {} us (longest)",
        met.refused_p50_us, met.refused_p99_us, met.max_refused_us
    );
    for (node, (before, most)) in before.iter().zip(&most).enumerate() {
        let role = if node == cluster.leader { "leader, with the callers" } else { "follower" };
        println!(
            "memory of node {} at most {:>4} MiB, {:>4} MiB before   {role}",
            node + 1,
            most / 1024,
            before / 1024
        );
    }
    cluster.stop()
}

fn rate(cluster: &mut embedded::Cluster, run: &str) -> Result<u64> {
    let answer = cluster.ask_leader(run)?;
    let measured: Measured = serde_json::from_str(&answer).context(answer)?;
    Ok(measured.proposals_per_s)
}

/// Runs `body` while the process `pid` alternates between 20 ms paused and 20 ms running.
fn with_half_speed<T>(pid: u32, body: impl FnOnce() -> Result<T>) -> Result<T> {
    let (done, is_done) = std::sync::mpsc::channel::<()>();
    let brake = std::thread::spawn(move || {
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
    // Stop the thread that pauses the follower. `send` fails only if that thread has failed already; `join` then returns its error.
    let _ = done.send(());
    brake.join().map_err(|_| anyhow::anyhow!("the brake of the follower panicked"))??;
    result
}

pub(crate) fn signal(pid: u32, signal: Signal) -> Result<()> {
    let pid = i32::try_from(pid).ok().and_then(Pid::from_raw).context("a process id")?;
    kill_process(pid, signal).context("signalling a node")
}

#[allow(clippy::cast_precision_loss)] // The ratio is only printed.
fn ratio(part: u64, whole: u64) -> f64 {
    part as f64 / whole.max(1) as f64
}
