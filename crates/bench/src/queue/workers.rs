//! The `workers` benchmark: what idle workers cost, and how soon a handler hears of its
//! cancellation.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use clap::Args;
use quorate_client::{Client, ClientConfig, Endpoint, Task};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::{MACHINE, TASK};
use crate::harness::cluster::{Cluster, ClusterArgs};
use crate::harness::{micros, runtime};
use crate::report::{percentile, ratio};

#[derive(Args)]
pub(crate) struct WorkersArgs {
    /// Number of idle workers; 0 skips that measurement
    #[arg(long, default_value_t = 300)]
    idle_workers: u64,
    /// Number of timed cancellations
    #[arg(long, default_value_t = 200, value_parser = clap::value_parser!(u64).range(1..))]
    cancellations: u64,
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
}

const DEFINITION: &str = r#"
format = 1
machine = "job"
version = 1
initial = "Pending"
[states]
Pending = { invoke = { task = "work", onDone = "Done" }, on.cancel = "Cancelled" }
Done.type = "final"
Cancelled.type = "final"
"#;

const IDLE_TIME: Duration = Duration::from_secs(20);
/// Only ends a benchmark whose handler is never called or never cancelled.
const HANDLER_TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) fn measure(args: &WorkersArgs, dir: &Path) -> Result<()> {
    runtime()?.block_on(async {
        let mut cluster = Cluster::start(&args.cluster, dir).await?;
        cluster.define(MACHINE, DEFINITION).await?;
        // A follower learns of a cancellation later than the leader.
        let endpoint = Endpoint::parse(&cluster.follower().await?.address)?;
        let client = Client::new(ClientConfig::new(vec![endpoint]))?;
        time_cancellations(&client, args.cancellations).await?;
        time_idle_workers(&cluster, &client, args.idle_workers).await
    })
}

/// Measures from just before the proposal that exits the state until the handler wakes up.
async fn time_cancellations(client: &Client, count: u64) -> Result<()> {
    let (sender, mut signals) = mpsc::unbounded_channel();
    let worker = client.worker(MACHINE).task(TASK, move |task: Task| {
        let sender = sender.clone();
        async move {
            sender.send(Instant::now())?;
            task.cancelled().await;
            Ok(sender.send(Instant::now())?)
        }
    });
    let running = tokio::spawn({
        let worker = worker.clone();
        async move { worker.run().await }
    });
    let mut next_signal =
        async || timeout(HANDLER_TIMEOUT, signals.recv()).await?.context("the worker has ended");
    let mut delays = Vec::new();
    for _ in 0..count {
        let job = client.create(MACHINE, ()).await?;
        next_signal().await?;
        let proposed = Instant::now();
        client.propose(MACHINE, &job.id, "cancel").await?;
        delays.push(micros(next_signal().await? - proposed));
    }
    worker.stop();
    running.await??;
    delays.sort_unstable();
    println!(
        "{count} handlers heard of their cancellation after: p50 {} µs, p99 {} µs, at most {} µs",
        percentile(&delays, 500),
        percentile(&delays, 990),
        delays[delays.len() - 1]
    );
    Ok(())
}

async fn time_idle_workers(cluster: &Cluster, client: &Client, count: u64) -> Result<()> {
    if count == 0 {
        return Ok(());
    }
    let without = busy_share(cluster, IDLE_TIME).await?;
    let mut workers = JoinSet::new();
    for _ in 0..count {
        let worker = client.worker(MACHINE).task(TASK, async |_| Ok(()));
        workers.spawn(async move { worker.run().await });
    }
    // Connecting is not part of being idle.
    sleep(Duration::from_secs(2)).await;
    let with = busy_share(cluster, IDLE_TIME).await?;
    let polling = client.workers(Some(MACHINE)).await?.workers.len() as u64;
    ensure!(workers.try_join_next().is_none() && polling >= count, "not all workers are polling");
    println!(
        "all servers together use {:.1} % of a core with {count} idle workers, {:.1} % without",
        100.0 * with,
        100.0 * without
    );
    Ok(())
}

/// The share of one core that the servers use during the next `duration`.
async fn busy_share(cluster: &Cluster, duration: Duration) -> Result<f64> {
    let before = cluster.cpu_us()?;
    let started = Instant::now();
    sleep(duration).await;
    Ok(ratio(cluster.cpu_us()? - before, micros(started.elapsed()).into()))
}
