//! The `queue` benchmark. Each worker enqueues jobs, leases as many from the head of the queue, and
//! completes them, so the backlog keeps its length. Quorate and PostgreSQL take turns.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use clap::Args;
use quorate_e2e::ClusterOptions;
use tokio::task::JoinSet;

use super::{Queue, Workload, compare, fill};
use crate::harness::cluster::{self, Cluster, ClusterArgs};
use crate::harness::{postgres, runtime};

#[derive(Args)]
pub(crate) struct QueueArgs {
    /// Number of workers
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u64).range(1..100))]
    workers: u64,
    /// The numbers of jobs per call
    #[arg(long, value_delimiter = ',', default_value = "10,1", value_parser = clap::value_parser!(u64).range(1..=100))]
    pub(super) batches: Vec<u64>,
    /// Number of waiting jobs. Sagas have no backlog
    #[arg(long, default_value_t = 1_000)]
    backlog: u64,
    /// Duration of each run, in seconds
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..))]
    seconds: u64,
    /// How often each run is repeated. The medians are reported
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..))]
    pub(super) rounds: u64,
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
}

/// The size of a job's input.
const INPUT_BYTES: usize = 100;

pub(super) const JOBS: Workload = Workload {
    machine: "job",
    definition: DEFINITION,
    tasks: &["work"],
    key: None,
    context: || {
        let input = std::iter::repeat_with(fastrand::alphanumeric).take(INPUT_BYTES);
        format!(r#"{{"input":"{}"}}"#, String::from_iter(input))
    },
};

const DEFINITION: &str = r#"
format = 1
machine = "job"
version = 1
initial = "Queued"
context.input = { type = "string" }
tasks.work.lease = "5m"
[states.Queued]
invoke = { task = "work", onDone = "Done" }
[states.Done]
type = "final"
"#;

/// Unlike Quorate, this keeps no history. The second index is for returning expired leases.
const SCHEMA: &str = "
CREATE TABLE jobs (
    id bigserial PRIMARY KEY, state text NOT NULL DEFAULT 'queued', input text NOT NULL,
    worker int, deadline timestamptz);
CREATE INDEX ON jobs (id) WHERE state = 'queued';
CREATE INDEX ON jobs (deadline) WHERE state = 'running';
";

/// Three statements, each committed on its own, as Quorate's three calls are.
const WORKER: &str = r"
INSERT INTO jobs (input) SELECT :input FROM generate_series(1, BATCH);
WITH next AS MATERIALIZED (
    SELECT id FROM jobs WHERE state = 'queued' ORDER BY id LIMIT BATCH FOR UPDATE SKIP LOCKED),
taken AS (
    UPDATE jobs SET state = 'running', worker = :client_id, deadline = now() + '5 minutes'
    WHERE id = ANY (ARRAY(SELECT id FROM next)) RETURNING id, input)
SELECT coalesce(array_agg(id), '{}') AS ids, array_agg(input) AS inputs FROM taken \gset
UPDATE jobs SET state = 'done', deadline = NULL
    WHERE id = ANY (CAST(:ids AS bigint[])) AND worker = :client_id AND deadline IS NOT NULL;
";

pub(crate) fn measure(args: &QueueArgs, dir: &Path) -> Result<()> {
    println!("{}; {} workers; jobs per second", postgres::version()?, args.workers);
    let binary = args.cluster.binary()?;
    for &batch in &args.batches {
        let title = format!("{batch} per call, Quorate against PostgreSQL");
        let ours = |dir: &Path| run_quorate(args, &binary, JOBS, batch, dir);
        compare(&title, args.rounds, dir, [&ours, &|dir| run_postgres(args, batch, dir)])?;
    }
    Ok(())
}

/// Returns the finished instances per second.
pub(super) fn run_quorate(
    args: &QueueArgs,
    binary: &Path,
    workload: Workload,
    batch: u64,
    dir: &Path,
) -> Result<f64> {
    runtime()?.block_on(async {
        let options = cluster::options(Some(binary), dir)?;
        let cluster =
            Cluster::start_with(ClusterOptions { size: args.cluster.nodes.into(), ..options })?;
        cluster.define(workload.machine, workload.definition).await?;
        let leader = cluster.leader().await?;
        // With a backlog of sagas, the workers would leave some half done.
        if workload.tasks.len() == 1 {
            fill(&leader.address, workload, args.backlog).await?;
        }
        let mut workers = JoinSet::new();
        let started = Instant::now();
        let end = started + Duration::from_secs(args.seconds);
        for worker in 1..=args.workers {
            let mut queue = Queue::open(&leader.address, workload).await?;
            workers.spawn(async move {
                let mut next = worker << 40;
                let mut finished = 0;
                while Instant::now() < end {
                    queue.run(next..next + batch).await?;
                    next += batch;
                    finished += batch;
                }
                anyhow::Ok(finished)
            });
        }
        let finished: u64 = workers.join_all().await.into_iter().sum::<Result<_>>()?;
        let elapsed = started.elapsed();
        let done = leader.count(workload.machine, "Done").await?;
        ensure!(done == finished, "the workers finished {finished} jobs, but {done} are done");
        Ok(done as f64 / elapsed.as_secs_f64())
    })
}

/// Returns the finished jobs per second.
fn run_postgres(args: &QueueArgs, batch: u64, dir: &Path) -> Result<f64> {
    let cluster = postgres::Cluster::start(dir)?;
    let input = "x".repeat(INPUT_BYTES);
    let backlog = args.backlog;
    cluster.query(&format!(
        "{SCHEMA} INSERT INTO jobs (input) SELECT '{input}' FROM generate_series(1, {backlog});
        ANALYZE jobs;"
    ))?;
    // The table is small when the statements are planned, and grows too fast for autovacuum.
    cluster.query("ALTER DATABASE postgres SET enable_seqscan = off")?;
    cluster.query("ALTER DATABASE postgres SET enable_bitmapscan = off")?;
    let script = WORKER.replace("BATCH", &batch.to_string());
    let run = cluster.pgbench(&script, &[format!("input={input}")], args.workers, args.seconds)?;
    let done: f64 = cluster.query("SELECT count(*) FROM jobs WHERE state = 'done'")?.parse()?;
    Ok(done / run.elapsed.as_secs_f64())
}
