//! The `timers` benchmark: the cost of waiting instances that each have a timeout, and how long
//! proposals wait while many timeouts expire simultaneously.

use std::path::Path;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Result, ensure};
use clap::Args;
use hyper::Method;

use super::{fill, restart};
use crate::harness::batches::{BatchArgs, Loader};
use crate::harness::cluster::{Cluster, ClusterArgs};
use crate::harness::http::{Connection, JSON};
use crate::harness::{micros, runtime};
use crate::report::percentile;

#[derive(Args)]
pub(crate) struct TimersArgs {
    /// Number of instances that wait for 30 days
    #[arg(long, default_value_t = 2_000_000, value_parser = clap::value_parser!(u64).range(10..))]
    instances: u64,
    /// Number of further instances, whose timeouts expire at the same time
    #[arg(long, default_value_t = 100_000)]
    expiring: u64,
    #[command(flatten)]
    batches: BatchArgs,
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
}

/// The time allowed for creating the expiring instances, in all and for each of them.
const PREPARATION: (Duration, Duration) = (Duration::from_secs(3), Duration::from_micros(70));

pub(crate) fn measure(args: &TimersArgs, dir: &Path) -> Result<()> {
    runtime()?.block_on(async {
        println!("{} instances with a timeout; {} nodes", args.instances, args.cluster.nodes);
        let mut cluster = Cluster::start(&args.cluster, dir)?;
        cluster.define("job", &definition("job", "30d")).await?;
        let loader = Loader::new(&cluster.leader().await?.address, "job", args.batches);
        fill(&cluster, &loader, args.instances, &[None]).await?;
        restart(&mut cluster).await?;
        if args.expiring > 0 {
            expire(&cluster, args).await?;
        }
        for server in &cluster.servers {
            let waiting = server.count("job", "Waiting").await?;
            ensure!(waiting == args.instances, "only {waiting} instances are waiting");
        }
        println!("every node has all instances; peak memory: {}", cluster.peak_memory()?);
        Ok(())
    })
}

fn definition(machine: &str, timeout: &str) -> String {
    format!(
        r#"
        format = 1
        machine = "{machine}"
        version = 1
        initial = "Waiting"
        states.Waiting = {{ timeout = "{timeout}", onTimeout = "Expired" }}
        states.Expired.type = "final"
        "#
    )
}

/// Measures the latency of sequential creations before and while many timeouts expire.
async fn expire(cluster: &Cluster, args: &TimersArgs) -> Result<()> {
    let deadline = SystemTime::now() + PREPARATION.0 + PREPARATION.1 * args.expiring.try_into()?;
    let timeout = format!("{} - now", deadline.duration_since(UNIX_EPOCH)?.as_millis());
    cluster.define("offer", &definition("offer", &timeout)).await?;
    let leader = cluster.leader().await?;
    Loader::new(&leader.address, "offer", args.batches).run(0..args.expiring, &[None]).await?;

    let mut connection = Connection::open(&leader.address).await?;
    let mut latencies = [Vec::new(), Vec::new()];
    loop {
        let started = Instant::now();
        connection
            .send(Method::POST, "/v1/machines/lifecycle/instances", JSON, "{}".into())
            .await?;
        let latency = micros(started.elapsed());
        let count = connection.get("/v1/machines/offer/count").await?;
        latencies[usize::from(count["states"]["Expired"] != 0)].push(latency);
        if count["states"]["Expired"] == args.expiring {
            break;
        }
    }
    ensure!(!latencies[0].is_empty(), "the timeouts expired before the measurement began");
    println!("{} timeouts expired in {:.2} s", args.expiring, deadline.elapsed()?.as_secs_f64());
    for (latencies, when) in latencies.iter_mut().zip(["before", "meanwhile"]) {
        latencies.sort_unstable();
        let [p50, p99] = [500, 990].map(|at| f64::from(percentile(latencies, at)) / 1e3);
        let len = latencies.len();
        let mean = latencies.iter().copied().map(f64::from).sum::<f64>() / len as f64 / 1e3;
        println!("{len} proposals {when}: mean {mean:.2} ms, p50 {p50:.2} ms, p99 {p99:.2} ms");
    }
    Ok(())
}
