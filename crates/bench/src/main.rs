//! Measures throughput and latency of Quorate: three node processes over loopback, with fsync. Each caller waits for its answer
//! before it proposes again. The results are compared with the floor: replication without consensus, measured in the same run.

mod capacity;
mod faults;
mod harness;
mod report;
mod throughput;

use std::path::PathBuf;

use anyhow::{Context, Result};
use clap::{Args, Parser, Subcommand};

use crate::capacity::{day, machine, replies};
use crate::faults::{failover, paused_leader, pressure, resets, slow_clients};
use crate::harness::{embedded, node, process, server};
use crate::throughput::{compare, floor, reads};

/// mimalloc is faster here than the allocator of the C library, because most allocations are freed by another thread.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The numbers of proposals in flight that `--sweep` measures.
const SWEEP: [usize; 5] = [1, 10, 100, 1000, 4000];
/// How often each measurement is repeated. The median is reported.
const ROUNDS: u32 = 3;
/// The maximum duration, in seconds, of one run of the baseline benchmark (replication without consensus) when it runs for comparison with another benchmark.
const MAX_FLOOR_SECONDS: f64 = 1.0;

#[derive(Parser)]
#[command(version, about = "Measure Quorate on this machine", after_help = EXAMPLES)]
struct Cli {
    #[command(subcommand)]
    what: What,
}

const EXAMPLES: &str = "Examples:
  quorate-bench embedded --window 1000 --bytes 256 --seconds 5
  quorate-bench embedded --sweep
  quorate-bench server --window 64 --json
  quorate-bench paused-leader --rounds 10
  quorate-bench server --window 1024 --batch 64
  quorate-bench slow-follower --window 64 --seconds 2
  quorate-bench server --window 64 --production
  quorate-bench reads --seconds 3
  quorate-bench failover --rounds 10
  quorate-bench resets --window 64 --seconds 300
  quorate-bench machine --instances 1000000
  quorate-bench day --window 1000 --bytes 100 --seconds 60
  quorate-bench overload --window 1000 --bytes 1000000 --seconds 10";

#[derive(Subcommand)]
enum What {
    /// Three processes that embed a node each. The process of the leader makes the proposals.
    Embedded(Load),
    /// Measures three `quorate server` processes over HTTP. The CPU time includes the load generator. The binary `quorate` must
    /// be in the same directory as `quorate-bench`.
    Server(Load),
    /// How much one slow follower (at half speed, stopped, or behind a slow link) lowers the throughput of three nodes.
    SlowFollower(Load),
    /// Measures the throughput loss caused by slow clients: 1,000 clients send a request byte by byte, and 200 never finish their TLS handshake.
    SlowClients(Load),
    /// How much 1,000 readers of the change feed lower the throughput.
    Watchers(Load),
    /// Pauses the leader with SIGSTOP, and measures when the Rust, Python and TypeScript clients resume. Needs `python3` and `node`.
    PausedLeader(paused_leader::PausedLeaderArgs),
    /// Overloads a cluster, and measures how many proposals it refuses, how quickly it refuses them, and the memory use of the nodes.
    Overload(Load),
    /// Sends a day's volume of proposals within seconds. Checks that memory use does not keep growing, and that a restarted node answers quickly.
    Day(Load),
    /// Compares proposals with each kind of read (confirmed by heartbeats, by a lease, through a follower, stale), for 1, 64 and 1,000 callers.
    Reads(Load),
    /// Measures how long commands wait while a snapshot copies a million replies that are stored in client sessions.
    Replies(Load),
    /// Measures declared state machines: the memory per instance, the duration of a transition and of a restart, and the effect of many timeouts.
    Machine(machine::MachineArgs),
    /// Quorate compared with etcd, which must be installed: rate, latency and CPU time of transitions.
    Compare(compare::CompareArgs),
    /// Kills the leader with SIGKILL and measures the write gap, alternating between Quorate and etcd, which must be installed.
    Failover(failover::FailoverArgs),
    /// Resets random connections between three servers under load, and counts the elections. Fails if there was one.
    Resets(resets::ResetsArgs),
    /// Measures only the baseline of this machine: replication over sockets with fsync, but without consensus.
    Floor(Load),
    #[command(hide = true)]
    Node(node::NodeArgs),
    #[command(hide = true)]
    FloorFollower { leader: String, path: PathBuf },
}

/// The flags that set the size and the duration of the load.
#[derive(Args, Clone)]
struct Load {
    /// Proposals in flight.
    #[arg(long, default_value_t = 1000)]
    window: usize,
    /// The size of each command, in bytes.
    #[arg(long, default_value_t = 256)]
    bytes: usize,
    /// How long to measure, in seconds. With `--sweep`, this is the time for each step of the sweep.
    #[arg(long, default_value_t = 5.0)]
    seconds: f64,
    /// Measure with 1, 10, 100, 1000 and 4000 proposals in flight.
    #[arg(long)]
    sweep: bool,
    /// Print each result row as a JSON object instead of a table.
    #[arg(long)]
    json: bool,
    /// Where the nodes keep their data while they run; a fresh directory below it is made and removed.
    #[arg(long, default_value = ".")]
    dir: PathBuf,
    /// For `embedded` and `server`: use TLS on all connections, and trace one of 100 proposals. Their metrics
    /// are read each second.
    #[arg(long)]
    production: bool,
    /// For `server`: the number of proposals in each request.
    #[arg(long, value_name = "N")]
    batch: Option<usize>,
    /// Skip the comparison with the baseline benchmark, `floor` (replication without consensus).
    #[arg(long)]
    no_floor: bool,
}

impl Load {
    fn windows(&self) -> Vec<usize> {
        if self.sweep { SWEEP.to_vec() } else { vec![self.window] }
    }
}

fn main() -> Result<()> {
    match Cli::parse().what {
        What::Embedded(load) => measure(&load, "embedded", embedded::measure),
        What::Server(load) => measure(&load, "server", server::measure),
        What::Floor(load) => {
            measure(&load, "floor", |load, window, dir| floor::run(window, load.bytes, load.seconds, dir))
        }
        What::SlowFollower(load) => in_fresh_dir(&load, pressure::slow_follower),
        What::SlowClients(load) => in_fresh_dir(&load, slow_clients::measure),
        What::Watchers(load) => in_fresh_dir(&load, slow_clients::measure_watchers),
        What::PausedLeader(args) => {
            let dir = process::fresh_dir(&args.dir)?;
            let result = paused_leader::measure(&args, &dir);
            std::fs::remove_dir_all(&dir)?;
            result
        }
        What::Day(load) => in_fresh_dir(&load, day::measure),
        What::Reads(load) => in_fresh_dir(&load, reads::measure),
        What::Replies(load) => in_fresh_dir(&load, replies::measure),
        What::Machine(args) => {
            let dir = process::fresh_dir(&args.dir)?;
            let result = machine::measure(&args, &dir);
            std::fs::remove_dir_all(&dir)?;
            result
        }
        What::Compare(args) => {
            let dir = process::fresh_dir(&args.dir)?;
            let result = compare::compare(&args, &dir);
            std::fs::remove_dir_all(&dir)?;
            result
        }
        What::Failover(args) => {
            let dir = process::fresh_dir(&args.dir)?;
            let result = failover::measure(&args, &dir);
            std::fs::remove_dir_all(&dir)?;
            result
        }
        What::Resets(args) => in_fresh_dir(&args.load, |_, dir| resets::measure(&args, dir)),
        What::Overload(load) => in_fresh_dir(&load, pressure::overload),
        What::Node(args) => node::run(args),
        What::FloorFollower { leader, path } => floor::follower(&leader, &path),
    }
}

/// Runs a measurement in a new directory, and removes the directory afterwards.
fn in_fresh_dir(load: &Load, run: impl FnOnce(&Load, &std::path::Path) -> Result<()>) -> Result<()> {
    let dir = process::fresh_dir(&load.dir)?;
    let result = run(load, &dir);
    std::fs::remove_dir_all(&dir)?;
    result
}

/// Runs the benchmark several times at each concurrency level (number of proposals in flight), and prints the medians.
///
/// The baseline benchmark (replication without consensus) runs right before each run, so that other load on the computer affects both benchmarks equally.
fn measure(
    load: &Load,
    name: &str,
    run: impl Fn(&Load, usize, &std::path::Path) -> Result<report::Measured>,
) -> Result<()> {
    anyhow::ensure!(load.window > 0 && load.seconds > 0.0, "--window and --seconds must be more than zero");
    if !load.json {
        println!(
            "{name}, three processes over loopback, fsync on, {} bytes, the median of {ROUNDS} runs in {} s for each row",
            load.bytes, load.seconds
        );
        report::print_head();
    }
    let load = &Load { seconds: load.seconds / f64::from(ROUNDS), ..load.clone() };
    for window in load.windows() {
        let (mut floors, mut rounds) = (Vec::new(), Vec::new());
        for _ in 0..ROUNDS {
            in_fresh_dir(load, |load, dir| {
                if !load.no_floor && name != "floor" {
                    floors.push(floor::run(window, load.bytes, load.seconds.min(MAX_FLOOR_SECONDS), dir)?);
                }
                rounds.push(run(load, window, dir)?);
                Ok(())
            })?;
        }
        let measured = report::median(rounds).context("there is at least one round")?;
        let measured = match report::median(floors) {
            Some(floor) => measured.with_floor(&floor),
            None => measured,
        };
        report::print(&measured, load.json)?;
    }
    Ok(())
}
