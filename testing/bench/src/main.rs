//! Benchmarks for Quorate.
//!
//! Most run three node processes over loopback, with fsync, under a closed-loop load: each caller
//! waits for its response before it proposes again. Throughput is compared with the *floor*, which
//! is replication without consensus, measured in the same run.

mod capacity;
mod clients;
mod failover;
mod harness;
mod isolation;
mod queue;
mod report;
mod throughput;

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use clap::{Args, Parser, Subcommand};

use crate::capacity::{deletion, orders, replies, scaling, timers, transcript};
use crate::harness::{embedded, node, server};
use crate::isolation::{neighbour, watchers};
use crate::throughput::{children, compare, connector, engine, floor, live, queries, reads};

/// Faster than the system allocator here, because most allocations are freed by another thread.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The numbers of proposals in flight that `--sweep` measures.
const SWEEP: [usize; 5] = [1, 10, 100, 1000, 4000];
/// How often each measurement is repeated. The median is reported.
const ROUNDS: u32 = 3;
/// The longest run of the floor when it accompanies another benchmark.
const MAX_FLOOR_SECONDS: f64 = 1.0;

#[derive(Parser)]
#[command(version, about = "Benchmark Quorate on this host", after_help = EXAMPLES)]
struct Cli {
    #[command(subcommand)]
    benchmark: Benchmark,
}

const EXAMPLES: &str = "Examples:
  quorate-bench embedded --window 1000 --bytes 256 --seconds 5
  quorate-bench embedded --sweep
  quorate-bench server --window 64 --json
  quorate-bench server --window 1024 --batch 64
  quorate-bench server --window 64 --production
  quorate-bench clients --rows node-64-propose,node-64-get
  quorate-bench reads --seconds 3
  quorate-bench failover --rounds 10
  quorate-bench orders --orders 2000000 --join --backup
  quorate-bench timers --nodes 1 --instances 20000000
  quorate-bench live --quorate path/to/older/quorate
  quorate-bench scaling --workload batches --nodes 5
  quorate-bench queue --batches 10";

#[derive(Subcommand)]
enum Benchmark {
    /// Throughput and latency of the library, with proposals made in the leader's process
    Embedded(Load),
    /// The library compared with openraft, or with another build
    Engine(engine::EngineArgs),
    /// Throughput and latency of three servers over HTTP
    ///
    /// CPU time includes the load generator.
    Server(Load),
    /// Each kind of read compared with proposals, for 1, 64 and 1,000 callers
    Reads(Load),
    /// The snapshot pause of a node that caches a million replies
    Replies(Load),
    /// Throughput, memory, disk usage, restart time and cold reads with millions of finished orders
    Orders(orders::OrdersArgs),
    /// Memory and restart time with millions of pending timeouts, and latency while many expire
    Timers(timers::TimersArgs),
    /// What a growing transcript costs in quota, for a reader, and in the time of an append
    Transcript(transcript::TranscriptArgs),
    /// Throughput of transitions in batches on many live instances
    Live(live::LiveArgs),
    /// Pages of indexed lists among few and many instances, compared with PostgreSQL (needs it)
    Queries(queries::QueriesArgs),
    /// The CPU time of each thread, and the throughput that it allows with more cores
    Scaling(scaling::ScalingArgs),
    /// The rate of the PostgreSQL mirror, and the latency of the outbox (needs PostgreSQL)
    Connector(connector::ConnectorArgs),
    /// A fan-out and fan-in of many children, compared with as many independent instances
    Children(children::ChildrenArgs),
    /// Throughput, latency and CPU time compared with etcd and PostgreSQL (needs both)
    Compare(compare::CompareArgs),
    /// The Python and TypeScript clients, compared with the drivers of PostgreSQL and with DBOS
    /// (needs `testing/bench/install-tools`)
    Clients(clients::ClientsArgs),
    /// Jobs per second through a queue, compared with PostgreSQL (needs it)
    Queue(queue::throughput::QueueArgs),
    /// Jobs, and sagas with and without `undo`, compared with another build
    Sagas(queue::sagas::SagasArgs),
    /// The time of one tenant's jobs, with and without another tenant's queue for a limit
    Tenants(queue::tenants::TenantsArgs),
    /// The latency of one principal and the memory of a node, while another principal attacks it
    Neighbour(neighbour::NeighbourArgs),
    /// The CPU time of a write, with and without many watchers of another machine
    Watchers(watchers::WatchersArgs),
    /// How far the store shrinks by itself after most instances are deleted
    Deletion(deletion::DeletionArgs),
    /// The write gap after the leader gets SIGKILL, compared with etcd (needs `etcd`)
    Failover(failover::FailoverArgs),
    /// The baseline of this host: replication with fsync, but without consensus
    Floor(Load),
    #[command(hide = true)]
    Node(node::NodeArgs),
    #[command(hide = true)]
    FloorFollower { leader: String, path: PathBuf },
}

/// The shape and duration of the load.
#[derive(Args, Clone, Default)]
struct Load {
    /// Number of proposals in flight
    #[arg(long, default_value_t = 1000)]
    window: usize,
    /// Size of each command, in bytes
    #[arg(long, default_value_t = 256)]
    bytes: usize,
    /// Duration of the measurement, or of each step of a sweep, in seconds
    #[arg(long, default_value_t = 5.0)]
    seconds: f64,
    /// Measure with 1, 10, 100, 1000 and 4000 proposals in flight
    #[arg(long)]
    sweep: bool,
    /// Print one JSON object per row instead of a table
    #[arg(long)]
    json: bool,
    /// Directory in which to create the nodes' temporary data
    #[arg(long, default_value = ".")]
    dir: PathBuf,
    /// Use TLS, trace one proposal in 100, and scrape metrics every second (`embedded` and `server`
    /// only)
    #[arg(long)]
    production: bool,
    /// Number of proposals per request (`server` only)
    #[arg(long, value_name = "N")]
    batch: Option<usize>,
    /// Send single requests on bare HTTP/1.1 connections instead of using the Rust client
    /// (`server` only)
    #[arg(long, conflicts_with_all = ["batch", "production"])]
    bare: bool,
    /// Read the instances linearizably instead of proposing to them
    #[arg(long, requires = "bare")]
    read: bool,
    /// The `quorate` binary to measure [default: the one next to `quorate-bench`]
    #[arg(long, value_name = "FILE")]
    quorate: Option<PathBuf>,
    /// Skip the comparison with the `floor` baseline
    #[arg(long)]
    no_floor: bool,
}

impl Load {
    fn windows(&self) -> Vec<usize> {
        if self.sweep { SWEEP.to_vec() } else { vec![self.window] }
    }
}

fn main() -> Result<()> {
    match Cli::parse().benchmark {
        Benchmark::Embedded(load) => measure(&load, "embedded", embedded::measure),
        Benchmark::Engine(args) => in_temp_dir(&args.dir, |dir| engine::measure(&args, dir)),
        Benchmark::Server(load) => measure(&load, "server", server::measure),
        Benchmark::Floor(load) => measure(&load, "floor", |load, window, dir| {
            floor::run(window, load.bytes, load.seconds, dir)
        }),
        Benchmark::Reads(load) => in_temp_dir(&load.dir, |dir| reads::measure(&load, dir)),
        Benchmark::Replies(load) => in_temp_dir(&load.dir, |dir| replies::measure(&load, dir)),
        Benchmark::Orders(args) => {
            in_temp_dir(&args.cluster.dir, |dir| orders::measure(&args, dir))
        }
        Benchmark::Timers(args) => {
            in_temp_dir(&args.cluster.dir, |dir| timers::measure(&args, dir))
        }
        Benchmark::Transcript(args) => {
            in_temp_dir(&args.cluster.dir, |dir| transcript::measure(&args, dir))
        }
        Benchmark::Live(args) => in_temp_dir(&args.cluster.dir, |dir| live::measure(&args, dir)),
        Benchmark::Queries(args) => {
            in_temp_dir(&args.cluster.dir, |dir| queries::measure(&args, dir))
        }
        Benchmark::Scaling(args) => {
            in_temp_dir(&args.cluster.dir, |dir| scaling::measure(&args, dir))
        }
        Benchmark::Connector(args) => {
            in_temp_dir(&args.cluster.dir, |dir| connector::measure(&args, dir))
        }
        Benchmark::Children(args) => {
            in_temp_dir(&args.cluster.dir, |dir| children::measure(&args, dir))
        }
        Benchmark::Compare(args) => in_temp_dir(&args.dir, |dir| compare::measure(&args, dir)),
        Benchmark::Clients(args) => in_temp_dir(&args.dir, |dir| clients::measure(&args, dir)),
        Benchmark::Queue(args) => {
            in_temp_dir(&args.cluster.dir, |dir| queue::throughput::measure(&args, dir))
        }
        Benchmark::Sagas(args) => {
            in_temp_dir(&args.queue.cluster.dir, |dir| queue::sagas::measure(&args, dir))
        }
        Benchmark::Tenants(args) => {
            in_temp_dir(&args.cluster.dir, |dir| queue::tenants::measure(&args, dir))
        }
        Benchmark::Neighbour(args) => {
            in_temp_dir(&args.cluster.dir, |dir| neighbour::measure(&args, dir))
        }
        Benchmark::Watchers(args) => {
            in_temp_dir(&args.cluster.dir, |dir| watchers::measure(&args, dir))
        }
        Benchmark::Deletion(args) => {
            in_temp_dir(&args.cluster.dir, |dir| deletion::measure(&args, dir))
        }
        Benchmark::Failover(args) => in_temp_dir(&args.dir, |dir| failover::measure(&args, dir)),
        Benchmark::Node(args) => node::run(args),
        Benchmark::FloorFollower { leader, path } => floor::follower(&leader, &path),
    }
}

/// Runs a benchmark in a new directory under `parent`, which is removed afterwards.
fn in_temp_dir(parent: &Path, run: impl FnOnce(&Path) -> Result<()>) -> Result<()> {
    let dir = tempfile::Builder::new()
        .prefix("quorate-bench-")
        .tempdir_in(parent)
        .with_context(|| format!("cannot create a directory in {}", parent.display()))?;
    run(dir.path())?;
    Ok(dir.close()?)
}

/// Runs a throughput benchmark several times for each number of proposals in flight, and prints the
/// medians.
///
/// The floor is measured right before each run, so that other load on the host affects both
/// equally.
fn measure(
    load: &Load,
    name: &str,
    run: impl Fn(&Load, usize, &Path) -> Result<report::Measurement>,
) -> Result<()> {
    anyhow::ensure!(
        load.window > 0 && load.seconds > 0.0,
        "--window and --seconds must be positive"
    );
    if !load.json {
        println!(
            "{name}, three processes over loopback, fsync on, {} bytes, median of {ROUNDS} runs, {} s per row",
            load.bytes, load.seconds
        );
        report::print_header();
    }
    let load = &Load { seconds: load.seconds / f64::from(ROUNDS), ..load.clone() };
    for window in load.windows() {
        let mut floors = Vec::new();
        let mut rounds = Vec::new();
        for _ in 0..ROUNDS {
            in_temp_dir(&load.dir, |dir| {
                if !load.no_floor && name != "floor" {
                    floors.push(floor::run(
                        window,
                        load.bytes,
                        load.seconds.min(MAX_FLOOR_SECONDS),
                        dir,
                    )?);
                }
                rounds.push(run(load, window, dir)?);
                Ok(())
            })?;
        }
        let measurement = report::median(rounds).context("there is at least one round")?;
        let measurement = match report::median(floors) {
            Some(floor) => measurement.with_floor(&floor),
            None => measurement,
        };
        report::print(&measurement, load.json)?;
    }
    Ok(())
}
