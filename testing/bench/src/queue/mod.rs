//! Benchmarks of tasks, and the producer and worker that they share.

pub(crate) mod sagas;
pub(crate) mod tenants;
pub(crate) mod throughput;

use std::io::Write;
use std::ops::Range;
use std::path::Path;

use anyhow::{Result, ensure};
use hyper::Method;
use quorate_api::task::{Lease, Poll, Report, ReportResult, ReportStatus, ReportTasks, Reported};
use serde::Deserialize;
use tokio::task::JoinSet;

use crate::harness::batches::{self, id};
use crate::harness::http::{Connection, JSON};
use crate::report::{Spread, alternate};

/// The batches with which a backlog is created.
const FILL_BATCH: u64 = 1_000;
const FILL_CALLERS: u64 = 4;

/// A machine whose instances run each of its tasks once, and then are `Done`.
#[derive(Clone, Copy)]
struct Workload {
    machine: &'static str,
    definition: &'static str,
    tasks: &'static [&'static str],
    /// The key of the tasks to lease.
    key: Option<&'static str>,
    /// Returns the context of a new instance, as JSON.
    context: fn() -> String,
}

/// The parts of a poll's response that the load generator needs.
#[derive(Deserialize)]
struct Polled {
    tasks: Vec<LeasedTask>,
    results: Vec<ReportResult>,
}

#[derive(Deserialize)]
struct LeasedTask {
    lease: Lease,
}

/// A connection that produces jobs, and works on their tasks.
struct Queue {
    connection: Connection,
    workload: Workload,
    /// The tasks that it has yet to complete.
    held: Vec<Lease>,
}

impl Queue {
    async fn open(address: &str, workload: Workload) -> Result<Queue> {
        Ok(Queue { connection: Connection::open(address).await?, workload, held: Vec::new() })
    }

    /// Creates the jobs with these numbers, and completes as many tasks as they have. It takes those
    /// from the head of the queue, so a backlog keeps its length.
    async fn run(&mut self, numbers: Range<u64>) -> Result<()> {
        let jobs = numbers.end - numbers.start;
        self.enqueue(numbers).await?;
        let mut tasks = jobs * self.workload.tasks.len() as u64;
        while tasks > 0 {
            tasks -= self.complete_and_poll(tasks.min(jobs)).await?;
        }
        // A real worker would complete these with its next poll. They get a call of their own, so
        // that Quorate commits as often as PostgreSQL.
        self.complete().await
    }

    /// Creates the jobs with these numbers.
    async fn enqueue(&mut self, numbers: Range<u64>) -> Result<()> {
        let job = |number| (id(number), format!(r#""context":{}"#, (self.workload.context)()));
        match &numbers.map(job).collect::<Vec<_>>()[..] {
            [(id, context)] => {
                self.post("instances", format!(r#"{{"id":"{id}",{context}}}"#)).await.map(drop)
            }
            jobs => self.send_batch(jobs).await,
        }
    }

    /// Completes the tasks that it holds and leases up to `max` more, in one request. Returns how
    /// many it has leased.
    async fn complete_and_poll(&mut self, max: u64) -> Result<u64> {
        let poll = Poll {
            worker: "bench".to_owned(),
            tasks: self.workload.tasks.iter().map(|&task| task.to_owned()).collect(),
            max: Some(max.try_into()?),
            key: self.workload.key.map(str::to_owned),
            reports: self.reports(),
        };
        let response = self.post("tasks/poll?wait=1s", serde_json::to_string(&poll)?).await?;
        let Polled { tasks, results } = serde_json::from_slice(&response)?;
        self.on_results(&results)?;
        self.held.extend(tasks.iter().map(|task| task.lease));
        Ok(tasks.len() as u64)
    }

    /// Completes the tasks that it holds.
    async fn complete(&mut self) -> Result<()> {
        while !self.held.is_empty() {
            let body = serde_json::to_string(&ReportTasks { reports: self.reports() })?;
            let reported: Reported =
                serde_json::from_slice(&self.post("tasks/report", body).await?)?;
            self.on_results(&reported.results)?;
        }
        Ok(())
    }

    fn reports(&self) -> Vec<Report> {
        self.held
            .iter()
            .map(|&lease| Report::Complete { lease, output: None, append_failed: false })
            .collect()
    }

    /// Keeps the leases whose reports must be sent again.
    fn on_results(&mut self, results: &[ReportResult]) -> Result<()> {
        for (lease, result) in std::mem::take(&mut self.held).into_iter().zip(results) {
            if result.result == ReportStatus::Unprocessed {
                self.held.push(lease);
            } else {
                ensure!(result.result == ReportStatus::Completed, "{lease}: {result:?}");
            }
        }
        Ok(())
    }

    async fn post(&mut self, path: &str, body: String) -> Result<hyper::body::Bytes> {
        let path = format!("/v1/machines/{}/{path}", self.workload.machine);
        self.connection.send(Method::POST, &path, JSON, body.into()).await
    }

    /// Sends one line for each pair of an id and further members.
    async fn send_batch(&mut self, lines: &[(String, String)]) -> Result<()> {
        let machine = self.workload.machine;
        let mut body = Vec::new();
        for (id, members) in lines {
            writeln!(body, r#"{{"machine":"{machine}","id":"{id}",{members}}}"#)?;
        }
        let retries = batches::send(&mut self.connection, body.into(), lines.len()).await?;
        ensure!(retries == 0, "{retries} lines had to be sent again");
        Ok(())
    }
}

/// Creates the jobs with the numbers below `len`.
async fn fill(address: &str, workload: Workload, len: u64) -> Result<()> {
    let mut callers = JoinSet::new();
    for caller in 0..FILL_CALLERS {
        let mut queue = Queue::open(address, workload).await?;
        callers.spawn(async move {
            let mut first = caller * FILL_BATCH;
            while first < len {
                queue.enqueue(first..len.min(first + FILL_BATCH)).await?;
                first += FILL_CALLERS * FILL_BATCH;
            }
            anyhow::Ok(())
        });
    }
    callers.join_all().await.into_iter().collect()
}

/// Runs a measurement with its data in an empty directory, and returns its figure.
pub(crate) type Side<'a> = &'a dyn Fn(&Path) -> Result<f64>;

/// Runs two sides in turns, and prints their medians and the median ratio of the first to the second.
pub(crate) fn compare(title: &str, rounds: u64, dir: &Path, sides: [Side<'_>; 2]) -> Result<()> {
    let runs = alternate(rounds, 2, |side| sides[side](tempfile::tempdir_in(dir)?.path()))?;
    let pairs = Vec::from_iter(runs[0].iter().zip(&runs[1]));
    let [first, second] = [0, 1].map(|side| Spread::of(runs[side].clone()).median);
    let ratio = Spread::of(pairs.iter().map(|(ours, theirs)| *ours / *theirs)).median;
    println!("{title}: {first:.0} against {second:.0}; median ratio {ratio:.2}; runs {pairs:.0?}");
    Ok(())
}
