//! Job queues: their throughput compared with PostgreSQL, and what waiting jobs and workers cost.

pub(crate) mod backlog;
pub(crate) mod throughput;

use std::io::Write;

use anyhow::{Result, bail, ensure};
use hyper::Method;
use serde::Deserialize;
use tokio::task::JoinSet;

use crate::harness::batches::{self, id};
use crate::harness::http::{Connection, JSON};

/// The size of a job's input.
const INPUT_BYTES: usize = 100;
/// The batches with which a backlog is created.
const FILL_BATCH: u64 = 1_000;
const FILL_CALLERS: u64 = 4;

/// A job that a worker holds.
#[derive(Deserialize)]
struct Job {
    id: String,
    lease: String,
}

#[derive(Deserialize)]
struct TakeResponse {
    outcome: String,
    #[serde(default)]
    instances: Vec<Job>,
}

/// A connection to one queue, whose jobs go from `Queued` through `Running` to `Done`.
struct Queue {
    connection: Connection,
    machine: &'static str,
}

impl Queue {
    async fn open(address: &str, machine: &'static str) -> Result<Queue> {
        Ok(Queue { connection: Connection::open(address).await?, machine })
    }

    /// Creates the jobs with these numbers. `fields` are members of the context, each followed by a
    /// comma.
    async fn enqueue(&mut self, numbers: impl Iterator<Item = u64>, fields: &str) -> Result<()> {
        let job = |number| {
            let input: String =
                std::iter::repeat_with(fastrand::alphanumeric).take(INPUT_BYTES).collect();
            (id(number), format!(r#""context":{{{fields}"input":"{input}"}}"#))
        };
        match &numbers.map(job).collect::<Vec<_>>()[..] {
            [(id, context)] => {
                self.post("instances", format!(r#"{{"id":"{id}",{context}}}"#)).await.map(drop)
            }
            jobs => self.send_batch(jobs).await,
        }
    }

    /// Takes up to `max` jobs that satisfy `condition`. `query` is appended to the path.
    async fn take(&mut self, max: u64, condition: Option<&str>, query: &str) -> Result<Vec<Job>> {
        let condition = condition.map_or(String::new(), |text| format!(r#","where":"{text}""#));
        let body = format!(r#"{{"state":"Queued","event":"start","max":{max}{condition}}}"#);
        let response = self.post(&format!("take{query}"), body).await?;
        let TakeResponse { outcome, instances } = serde_json::from_slice(&response)?;
        if outcome != "taken" && outcome != "none" {
            bail!("take: {}", String::from_utf8_lossy(&response));
        }
        Ok(instances)
    }

    async fn finish(&mut self, jobs: Vec<Job>) -> Result<()> {
        let line =
            |Job { id, lease }| (id, format!(r#""event":"finish","expect":{{"lease":"{lease}"}}"#));
        match &jobs.into_iter().map(line).collect::<Vec<_>>()[..] {
            [] => Ok(()),
            [(id, members)] => self
                .post(&format!("instances/{id}/proposals"), format!("{{{members}}}"))
                .await
                .map(drop),
            lines => self.send_batch(lines).await,
        }
    }

    async fn post(&mut self, path: &str, body: String) -> Result<hyper::body::Bytes> {
        let path = format!("/v1/machines/{}/{path}", self.machine);
        self.connection.send(Method::POST, &path, JSON, body.into()).await
    }

    /// Sends one line for each pair of an id and further members.
    async fn send_batch(&mut self, lines: &[(String, String)]) -> Result<()> {
        let mut body = Vec::new();
        for (id, members) in lines {
            writeln!(body, r#"{{"machine":"{}","id":"{id}",{members}}}"#, self.machine)?;
        }
        let retries = batches::send(&mut self.connection, body.into(), lines.len()).await?;
        ensure!(retries == 0, "{retries} lines had to be sent again");
        Ok(())
    }
}

/// Creates the jobs with the numbers below `len`. See [`Queue::enqueue`] for `fields`.
async fn fill(address: &str, machine: &'static str, len: u64, fields: &'static str) -> Result<()> {
    let mut callers = JoinSet::new();
    for caller in 0..FILL_CALLERS {
        let mut queue = Queue::open(address, machine).await?;
        callers.spawn(async move {
            let mut first = caller * FILL_BATCH;
            while first < len {
                queue.enqueue(first..len.min(first + FILL_BATCH), fields).await?;
                first += FILL_CALLERS * FILL_BATCH;
            }
            anyhow::Ok(())
        });
    }
    callers.join_all().await.into_iter().collect()
}
