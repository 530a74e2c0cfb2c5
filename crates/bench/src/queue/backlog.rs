//! The `backlog` benchmark: whether a long queue drains as fast as a short one, what idle workers
//! cost, and how soon a handler hears of its cancellation.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use clap::Args;
use quorate_client::{Client, ClientConfig, Endpoint, Task};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::{MACHINE, Queue, TASK, fill};
use crate::harness::cluster::{Cluster, ClusterArgs};
use crate::harness::{micros, runtime};
use crate::report::{percentile, ratio};

#[derive(Args)]
pub(crate) struct BacklogArgs {
    /// Number of waiting tasks in the long queues
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u64).range(SHORT_BACKLOG..))]
    jobs: u64,
    /// Number of keys in the second long queue
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u64).range(1..))]
    keys: u64,
    /// The numbers of tasks per poll
    #[arg(long, value_delimiter = ',', default_value = "1,10,100,1000", value_parser = clap::value_parser!(u64).range(1..=SHORT_BACKLOG))]
    slots: Vec<u64>,
    /// How often a thousand tasks are drained from each queue, for each number of slots
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u64).range(1..))]
    rounds: u64,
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
context.tenant = { type = "int", default = 0 }
context.input = { type = "string", default = "" }
tasks.work.key = "ctx.tenant"
[states]
Pending = { invoke = { task = "work", onDone = "Done" }, on.cancel = "Cancelled" }
Done.type = "final"
Cancelled.type = "final"
"#;

/// The length of the short queue, and the number of tasks that a round drains from each queue.
const SHORT_BACKLOG: u64 = 1_000;
const IDLE_TIME: Duration = Duration::from_secs(20);
/// Only ends a benchmark whose handler is never called or never cancelled.
const HANDLER_TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) fn measure(args: &BacklogArgs, dir: &Path) -> Result<()> {
    runtime()?.block_on(async {
        let mut cluster = start_cluster(args, &dir.join("idle")).await?;
        // A follower learns of a cancellation later than the leader.
        let endpoint = Endpoint::parse(&cluster.follower().await?.address)?;
        let client = Client::new(ClientConfig::new(vec![endpoint]))?;
        time_cancellations(&client, args.cancellations).await?;
        time_idle_workers(&cluster, &client, args.idle_workers).await?;
        drop(cluster);
        time_drains(args, dir).await
    })
}

async fn start_cluster(args: &BacklogArgs, dir: &Path) -> Result<Cluster> {
    std::fs::create_dir(dir)?;
    let cluster = Cluster::start(&args.cluster, dir).await?;
    cluster.define(MACHINE, DEFINITION).await?;
    Ok(cluster)
}

/// A queue in a cluster of its own, so that a short one does not pay for the store of a long one.
struct Backlog {
    cluster: Cluster,
    len: u64,
    keys: u64,
    drained: u64,
}

impl Backlog {
    async fn start(args: &BacklogArgs, dir: &Path, len: u64, keys: u64) -> Result<Backlog> {
        let mut cluster = start_cluster(args, dir).await?;
        fill(&cluster.leader().await?.address, len, Some(keys)).await?;
        // The compactions that follow the filling would slow down the first rounds of all queues.
        while busy_share(&cluster, Duration::from_secs(1)).await? > 0.1 {}
        Ok(Backlog { cluster, len, keys, drained: 0 })
    }

    /// Drains a thousand tasks, and creates as many. Returns the time of the draining alone.
    async fn round(&mut self, slots: u64) -> Result<Duration> {
        let leader = self.cluster.leader().await?;
        let mut queue = Queue::open(&leader.address).await?;
        let started = Instant::now();
        let mut left = SHORT_BACKLOG;
        while left > 0 {
            left -= queue.complete_and_poll(slots.min(left)).await?;
        }
        queue.complete().await?;
        let elapsed = started.elapsed();

        let next = self.len + self.drained;
        queue.enqueue(next..next + SHORT_BACKLOG, Some(self.keys)).await?;
        self.drained += SHORT_BACKLOG;
        let done = leader.count(MACHINE, "Done").await?;
        ensure!(done == self.drained, "{} tasks were drained, but {done} are done", self.drained);
        Ok(elapsed)
    }
}

/// The queues take turns, so that other load on the host affects them equally.
async fn time_drains(args: &BacklogArgs, dir: &Path) -> Result<()> {
    let mut backlogs = [
        Backlog::start(args, &dir.join("short"), SHORT_BACKLOG, 1).await?,
        Backlog::start(args, &dir.join("long"), args.jobs, 1).await?,
        Backlog::start(args, &dir.join("keyed"), args.jobs, args.keys).await?,
    ];
    for &slots in &args.slots {
        let mut times = [Duration::ZERO; 3];
        for _ in 0..args.rounds {
            for (backlog, time) in backlogs.iter_mut().zip(&mut times) {
                *time += backlog.round(slots).await?;
            }
        }
        for (Backlog { len, keys, .. }, time) in backlogs.iter().zip(times) {
            let rate = (args.rounds * SHORT_BACKLOG) as f64 / time.as_secs_f64();
            let share = times[0].div_duration_f64(time);
            println!(
                "{slots} slot(s), {len} waiting in {keys} key(s): {rate:.0} tasks/s ({share:.2})"
            );
        }
    }
    Ok(())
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
    // The polls of a new worker are short at first.
    sleep(IDLE_TIME).await;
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
