//! The `backlog` benchmark: what a `take` pays for jobs that it must pass over, and what idle
//! workers cost.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use clap::Args;
use tokio::task::JoinSet;

use super::{Queue, fill};
use crate::harness::cluster::{Cluster, ClusterArgs};
use crate::harness::{micros, runtime};
use crate::report::{percentile, ratio};

#[derive(Args)]
pub(crate) struct BacklogArgs {
    /// Number of jobs in each backlog
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u64).range(2..))]
    jobs: u64,
    /// Number of timed takes from each queue
    #[arg(long, default_value_t = 2_000, value_parser = clap::value_parser!(u64).range(1..))]
    takes: u64,
    /// Number of idle workers, each with a filter of its own
    #[arg(long, default_value_t = 1_000)]
    waiters: u64,
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
}

const DEFINITION: &str = r#"
format = 1
version = 1
initial = "Queued"
[context]
tenant = { type = "string" }
priority = { type = "int", default = 0 }
input = { type = "string" }
[states.Queued]
order = ["-ctx.priority"]
on.start = "Running"
[states.Running]
limit = { max = 1, per = "ctx.tenant" }
on.finish = "Done"
[states.Done]
type = "final"
"#;

/// The machines, and how the job of each timed take differs from their backlog.
const QUEUES: [(&str, &str, &str); 3] = [
    ("empty", "no other job", r#""tenant":"small","#),
    ("blocked", "behind the jobs of a tenant at its limit", r#""tenant":"small","#),
    ("unhurried", "ahead of jobs of lower priority", r#""tenant":"large","priority":1,"#),
];
/// The takes from one queue before the next has its turn.
const TAKES_PER_TURN: u64 = 200;
const IDLE_TIME: Duration = Duration::from_secs(10);

pub(crate) fn measure(args: &BacklogArgs, dir: &Path) -> Result<()> {
    runtime()?.block_on(async {
        let mut cluster = Cluster::start(&args.cluster, dir).await?;
        for (machine, ..) in QUEUES {
            cluster.define(machine, &format!("machine = {machine:?}{DEFINITION}")).await?;
        }
        let address = cluster.leader().await?.address.clone();
        idle_waiters(&cluster, &address, args.waiters).await?;

        for machine in ["blocked", "unhurried"] {
            fill(&address, machine, args.jobs, r#""tenant":"large","#).await?;
        }
        let running = Queue::open(&address, "blocked").await?.take(1, None, "").await?;
        ensure!(running.len() == 1, "the large tenant is not at its limit");
        // Compactions of the backlogs would count as the cost of whichever queue came first.
        while busy_share(&cluster, Duration::from_secs(1)).await? > 0.1 {}
        time_takes(&cluster, &address, args).await
    })
}

async fn time_takes(cluster: &Cluster, address: &str, args: &BacklogArgs) -> Result<()> {
    let mut results = QUEUES.map(|_| (Vec::new(), 0));
    for first in (0..args.takes).step_by(usize::try_from(TAKES_PER_TURN)?) {
        for ((machine, _, fields), (latencies, cpu_us)) in QUEUES.into_iter().zip(&mut results) {
            let (mut queue, cpu_before) = (Queue::open(address, machine).await?, cluster.cpu_us()?);
            for number in first..args.takes.min(first + TAKES_PER_TURN) {
                queue.enqueue(std::iter::once(args.jobs + number), fields).await?;
                let started = Instant::now();
                let jobs = queue.take(1, None, "").await?;
                latencies.push(micros(started.elapsed()));
                let expected = super::id(args.jobs + number);
                ensure!(jobs.iter().map(|job| &job.id).eq([&expected]), "{machine}: wrong job");
                queue.finish(jobs).await?;
            }
            *cpu_us += cluster.cpu_us()? - cpu_before;
        }
    }
    println!("one worker; backlogs of {} jobs; CPU for enqueue, take and finish", args.jobs);
    let mut alone = None;
    for ((_, title, _), (mut latencies, cpu_us)) in QUEUES.into_iter().zip(results) {
        latencies.sort_unstable();
        let [p50, p99] = [500, 990].map(|at| u64::from(percentile(&latencies, at)));
        let (alone_p50, alone_cpu_us) = *alone.get_or_insert((p50, cpu_us));
        println!(
            "{title}: take p50 {p50} µs ({:.2} times), p99 {p99} µs; CPU {:.0} µs ({:.2} times)",
            ratio(p50, alone_p50),
            ratio(cpu_us, args.takes),
            ratio(cpu_us, alone_cpu_us)
        );
    }
    Ok(())
}

async fn idle_waiters(cluster: &Cluster, address: &str, len: u64) -> Result<()> {
    let without = busy_share(cluster, IDLE_TIME).await?;
    let mut waiters = JoinSet::new();
    for number in 0..len {
        let mut queue = Queue::open(address, "empty").await?;
        let condition = format!("ctx.input.startsWith('waiter {number} ')");
        waiters.spawn(async move { queue.take(1, Some(&condition), "?wait=60s").await });
    }
    tokio::time::sleep(Duration::from_secs(2)).await;
    let with = busy_share(cluster, IDLE_TIME).await?;
    if let Some(result) = waiters.try_join_next() {
        anyhow::bail!("a waiter returned early with {:?}", result?.map(|jobs| jobs.len()));
    }
    println!(
        "all servers together use {:.1} % of a core with {len} idle waiters, {:.1} % without",
        100.0 * with,
        100.0 * without
    );
    Ok(())
}

/// The share of one core that the servers use during the next `duration`.
async fn busy_share(cluster: &Cluster, duration: Duration) -> Result<f64> {
    let (before, started) = (cluster.cpu_us()?, Instant::now());
    tokio::time::sleep(duration).await;
    Ok(ratio(cluster.cpu_us()? - before, micros(started.elapsed()).into()))
}
