//! A worker for the queue of `quorate init queue jobs`. It shouts the payload of each job.
//!
//! With `quorate dev` running, start it with `cargo run -p worker`, and then:
//!
//! ```text
//! quorate create jobs/1 --context '{"payload":"hello"}'
//! quorate wait jobs/1
//! ```
//!
//! `quorate codegen jobs.toml --file src/jobs.rs` has written the module `jobs`.

mod jobs;

use anyhow::Result;
use quorate_client::{Client, Task, TaskError, Worker};

use crate::jobs::{Jobs, ProcessInput, ProcessTask};

async fn shout(task: Task<ProcessInput>) -> Result<(), TaskError> {
    if task.input.payload.is_empty() {
        return Err(TaskError::permanent("empty", "there is nothing to shout"));
    }
    println!("{}", task.input.payload.to_uppercase());
    Ok(())
}

async fn worker(client: &Client) -> Result<Worker> {
    client.apply(Jobs, include_str!("../jobs.toml")).await?;
    let worker = client.worker(Jobs).concurrency(20).on_error(|error| eprintln!("{error}"));
    Ok(worker.task(ProcessTask, shout))
}

#[tokio::main]
async fn main() -> Result<()> {
    let worker = worker(&Client::from_env()?).await?;
    Ok(worker.run_until(tokio::signal::ctrl_c()).await?)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use quorate_client::api::task::TaskStatus;
    use quorate_server::TestCluster;

    use super::*;
    use crate::jobs::{Event, Input, State};

    #[tokio::test]
    async fn a_job_is_done_or_waits_for_an_operator() -> Result<()> {
        let cluster = TestCluster::start().await?;
        let client = cluster.client();
        let worker = worker(client).await?.concurrency(1);

        let empty = client.create(Jobs, Input { payload: String::new() }).await?;
        let hello = client.create(Jobs, Input { payload: "hello".into() }).await?;
        worker.run_until(client.wait(Jobs, &hello.id).max_wait(Duration::from_secs(180))).await?;
        assert_eq!(client.get(Jobs, &hello.id).await?.state, State::Done);
        assert_eq!(client.get(Jobs, &empty.id).await?.tasks[0].status, TaskStatus::Failed);

        let cancelled = client.propose(Jobs, &empty.id, Event::Cancel).await?;
        assert_eq!(cancelled.state, State::Cancelled);
        Ok(())
    }
}
