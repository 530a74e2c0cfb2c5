//! The `scaling` benchmark: how the throughput of one group depends on its cores and nodes.
//!
//! Few hosts can give each of seven nodes 16 cores. So this measures what does not depend on that:
//! the CPU time that each thread of a node spends on one transition. From these *service demands*
//! follows an upper bound on the throughput of a cluster whose nodes have hosts of their own. No
//! node can use more than all its cores, and no thread more than one (bottleneck analysis; Denning
//! and Buzen, "The Operational Analysis of Queueing Network Models", 1978).

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Instant;

use anyhow::{Context, Result};
use clap::{Args, ValueEnum};

use crate::Load;
use crate::harness::batches::{self, BatchArgs, Loader};
use crate::harness::cluster::{Cluster, ClusterArgs};
use crate::harness::process::{Thread, cpu_us, threads};
use crate::harness::{runtime, server};
use crate::report::ratio;
use crate::throughput::live::CYCLE;

/// The numbers of cores per node for which the throughput is estimated.
const CORES: [u32; 4] = [1, 2, 4, 8];
/// The number of live instances in the workload `batches`.
const INSTANCES: u64 = 100_000;

#[derive(Args)]
pub(crate) struct ScalingArgs {
    /// What the clients send
    #[arg(long, value_enum)]
    workload: Workload,
    /// Number of requests in flight, for `requests`
    #[arg(long, default_value_t = 256)]
    window: u64,
    /// Duration of the measurement, in seconds
    #[arg(long, default_value_t = 10.0)]
    seconds: f64,
    #[command(flatten)]
    batches: BatchArgs,
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
}

#[derive(Clone, Copy, ValueEnum)]
enum Workload {
    /// One transition per request
    Requests,
    /// Batches of transitions
    Batches,
}

/// The CPU time that the threads of one node spend on a transition, in microseconds.
#[derive(Default)]
struct Demand {
    /// Threads that exist once, such as the applier, by name.
    serial: BTreeMap<String, f64>,
    /// The threads of tokio, which serve the clients and grow in number with the cores.
    parallel: f64,
}

impl Demand {
    fn new(before: &[Thread], after: &[Thread], transitions: u64) -> Demand {
        let mut demand = Demand::default();
        for thread in after {
            let earlier = before.iter().find(|earlier| earlier.id == thread.id);
            let spent_us = thread.cpu_us - earlier.map_or(0, |earlier| earlier.cpu_us);
            let us = ratio(spent_us, transitions);
            if thread.name.starts_with("tokio") {
                demand.parallel += us;
            } else {
                *demand.serial.entry(thread.name.clone()).or_default() += us;
            }
        }
        demand
    }

    fn total(&self) -> f64 {
        self.parallel + self.serial.values().sum::<f64>()
    }

    /// The most transitions per second that the node can take with this many cores.
    fn max_throughput(&self, cores: u32) -> f64 {
        let bottleneck_us =
            self.serial.values().copied().fold(self.total() / f64::from(cores), f64::max);
        1e6 / bottleneck_us
    }

    /// Lists the threads that have at least a fiftieth of the work.
    fn describe(&self) -> String {
        let serial = self.serial.iter().filter(|(_, us)| **us * 50.0 >= self.total());
        let serial: String = serial.map(|(name, us)| format!(", {name} {us:.1}")).collect();
        format!("{:.1} µs (clients {:.1}{serial})", self.total(), self.parallel)
    }
}

pub(crate) fn measure(args: &ScalingArgs, dir: &Path) -> Result<()> {
    runtime()?.block_on(async {
        let cluster = Cluster::start(&args.cluster, dir)?;
        let leader = cluster.leader().await?.address.clone();
        let loader = Loader::new(&leader, "lifecycle", args.batches);
        let instances = match args.workload {
            Workload::Requests => args.window,
            Workload::Batches => INSTANCES,
        };
        loader.run(0..instances, &[None]).await?;

        let sample = || -> Result<Vec<_>> {
            cluster.servers.iter().map(|server| threads(server.pid)).collect()
        };
        let before = sample()?;
        let generator_before = cpu_us(std::process::id())?;
        let started = Instant::now();
        let transitions = run(args, &leader, &loader).await?;
        let seconds = started.elapsed().as_secs_f64();
        let generator = ratio(cpu_us(std::process::id())? - generator_before, transitions);
        let demands: Vec<Demand> = (before.iter().zip(&sample()?))
            .map(|(before, after)| Demand::new(before, after, transitions))
            .collect();

        for (server, demand) in cluster.servers.iter().zip(&demands) {
            let role = if server.address == leader { "leader" } else { "follower" };
            println!("{role}: {}", demand.describe());
        }
        // Here all processes share the cores, which shows how close the bound is.
        let cores = u32::try_from(std::thread::available_parallelism()?.get())?;
        let all = generator + demands.iter().map(Demand::total).sum::<f64>();
        let bound = demands.iter().map(|demand| demand.max_throughput(cores));
        println!(
            "this host, {cores} cores for {} nodes and the clients: {:.0}/s measured, at most {:.0}/s",
            demands.len(),
            transitions as f64 / seconds,
            bound.fold(f64::from(cores) * 1e6 / all, f64::min)
        );
        for cores in CORES {
            let bounds = demands.iter().map(|demand| demand.max_throughput(cores));
            let bound = bounds.reduce(f64::min).context("the cluster has no nodes")?;
            println!("{cores} cores for each node: at most {bound:.0}/s");
        }
        Ok(())
    })
}

/// Runs the workload against the server at `address`, and returns the number of transitions.
async fn run(args: &ScalingArgs, address: &str, loader: &Loader) -> Result<u64> {
    match args.workload {
        Workload::Requests => {
            let ids: Vec<String> = (0..args.window).map(batches::id).collect();
            let load = Load { bytes: 256, seconds: args.seconds, ..Load::default() };
            Ok(server::bare_loop(address, &ids, &load).await?.len() as u64)
        }
        Workload::Batches => {
            let started = Instant::now();
            let mut transitions = 0;
            for step in CYCLE.iter().cycle() {
                transitions += loader.run(0..INSTANCES, step).await?.lines;
                if started.elapsed().as_secs_f64() >= args.seconds {
                    break;
                }
            }
            Ok(transitions)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Demand, Thread};

    #[test]
    fn cores_help_until_one_thread_is_the_bottleneck() {
        let thread =
            |id, name: &str, cpu_us| Thread { id, name: name.to_owned(), cpu_us, wake_ups: 0 };
        let before = [thread(1, "applier", 500)];
        let after =
            [thread(1, "applier", 1500), thread(2, "tokio", 1500), thread(3, "tokio", 1500)];
        let demand = Demand::new(&before, &after, 100);
        let bounds = [1, 2, 4, 8].map(|cores| demand.max_throughput(cores).to_string());
        assert_eq!(bounds, ["25000", "50000", "100000", "100000"]);
    }
}
