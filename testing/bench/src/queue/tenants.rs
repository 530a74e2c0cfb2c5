//! The `tenants` benchmark: how much one tenant's queue for a limit slows down the jobs of another.
//! The busy tenant creates a job for each one that it finishes, with and without its backlog.

use std::path::Path;
use std::time::Instant;

use anyhow::{Result, ensure};
use clap::Args;

use super::{Queue, Workload, compare, fill};
use crate::harness::cluster::{Cluster, ClusterArgs};
use crate::harness::runtime;

#[derive(Args)]
pub(crate) struct TenantsArgs {
    /// Number of the busy tenant's instances that wait for its limit
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u64).range(1..))]
    backlog: u64,
    /// Number of batches of ten jobs that the other tenant runs, one after the other
    #[arg(long, default_value_t = 200, value_parser = clap::value_parser!(u64).range(1..))]
    batches: u64,
    /// Number of pairs of runs
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..))]
    rounds: u64,
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
}

const DEFINITION: &str = r#"
format = 1
machine = "job"
version = 1
initial = "Queued"
context.tenant = { type = "string" }
tasks.work = { key = "ctx.tenant", lease = "5m" }

[states]
Queued.always = "Running"
Running = { limit = { max = 5, per = "ctx.tenant" }, invoke = { task = "work", onDone = "Done" } }
Done.type = "final"
"#;

/// The `max` of the limit. A batch is larger, so that both tenants use their queues.
const SLOTS: u64 = 5;
const BATCH: u64 = 10;

const BUSY: Workload = Workload {
    machine: "job",
    definition: DEFINITION,
    tasks: &["work"],
    key: Some("busy"),
    context: || r#"{"tenant":"busy"}"#.to_owned(),
};

const OTHER: Workload =
    Workload { key: Some("other"), context: || r#"{"tenant":"other"}"#.to_owned(), ..BUSY };

pub(crate) fn measure(args: &TenantsArgs, dir: &Path) -> Result<()> {
    let title = format!("µs for {BATCH} jobs, with and without a backlog of {}", args.backlog);
    let run = |backlog, dir: &Path| runtime()?.block_on(run(args, backlog, dir));
    compare(&title, args.rounds, dir, [&|dir| run(args.backlog, dir), &|dir| run(0, dir)])
}

/// Returns the mean time from the creation of a batch of the other tenant to its end, in
/// microseconds.
async fn run(args: &TenantsArgs, backlog: u64, dir: &Path) -> Result<f64> {
    let cluster = Cluster::start(&args.cluster, dir)?;
    cluster.define(BUSY.machine, BUSY.definition).await?;
    let leader = cluster.leader().await?;
    fill(&leader.address, BUSY, SLOTS + backlog).await?;
    let queued = leader.count(BUSY.machine, "Queued").await?;
    ensure!(queued == backlog, "{queued} instances wait instead of {backlog}");

    let mut busy = Queue::open(&leader.address, BUSY).await?;
    let mut other = Queue::open(&leader.address, OTHER).await?;
    let keep_busy = async {
        for batch in 0.. {
            let first = (1 << 40) + batch * BATCH;
            busy.run(first..first + BATCH).await?;
        }
        anyhow::Ok(())
    };
    let run_other = async {
        for batch in 0..args.batches {
            let first = (2 << 40) + batch * BATCH;
            other.run(first..first + BATCH).await?;
        }
        anyhow::Ok(())
    };
    let started = Instant::now();
    tokio::select! {
        result = keep_busy => result?,
        result = run_other => result?,
    }
    Ok(started.elapsed().as_secs_f64() * 1e6 / args.batches as f64)
}
