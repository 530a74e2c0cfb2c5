//! A worker for the queue of `quorate init queue jobs`. It shouts the payload of each job.
//!
//! With `quorate dev` running, start it with `cargo run -p worker`, and then:
//!
//! ```text
//! quorate create jobs/1 --context '{"tenant":"acme","payload":"hello"}'
//! quorate wait jobs/1
//! ```
//!
//! `quorate codegen jobs.toml --file src/jobs.rs` has written the module `jobs`.

mod jobs;

use anyhow::{Result, ensure};
use quorate_client::{Client, Job, Worker};

use crate::jobs::{Context, EventName, FinishData, Jobs, State};

async fn shout(job: Job<Context>) -> Result<FinishData> {
    ensure!(!job.context.payload.is_empty(), "there is nothing to shout");
    Ok(FinishData { result: Some(job.context.payload.to_uppercase()) })
}

async fn worker(client: &Client) -> Result<Worker> {
    client.apply(Jobs, include_str!("../jobs.toml")).await?;
    Ok(client
        .worker(Jobs, State::Queued, EventName::Start, EventName::Finish)
        .error(EventName::Fail)
        .concurrency(20)
        .on_error(|error| eprintln!("{error}"))
        .handler(shout))
}

#[tokio::main]
async fn main() -> Result<()> {
    let worker = worker(&Client::from_env()?).await?;
    Ok(worker.run_until(tokio::signal::ctrl_c()).await?)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use quorate_client::{TestCluster, WaitOutcome};

    use super::*;
    use crate::jobs::{DelayData, Event, Input};

    #[tokio::test]
    async fn jobs_end_with_a_result_or_an_error() -> Result<()> {
        // With an installed server, `TestCluster::start()` is enough.
        let cluster = TestCluster::builder().binary(quorate_e2e::quorate()?).start().await?;
        let client = cluster.client();
        let worker = worker(client).await?;

        let hello = Input { payload: Some("hello".into()), ..Input::new("acme") };
        let delay = Event::Delay(DelayData { ms: 1 });
        let delayed = client.propose(Jobs, "hello", delay).or_create(hello).await?;
        assert_eq!(delayed.state, State::Delayed);
        let empty =
            client.create(Jobs, Input { max_attempts: Some(1), ..Input::new("acme") }).await?;

        let end = async |id| {
            let wait = client.wait(Jobs, id).state(State::Done).state(State::Dead);
            let waited = wait.max_wait(Duration::from_secs(180)).await?;
            let WaitOutcome::Reached(job) = waited else { anyhow::bail!("{waited:?}") };
            Ok(job.context)
        };
        let ends = async {
            let ends = (end("hello").await, end(&empty.id).await);
            worker.stop();
            ends
        };
        let (ran, (hello, empty)) = tokio::join!(worker.run(), ends);
        ran?;
        assert_eq!(hello?.result.as_deref(), Some("HELLO"));
        assert_eq!(empty?.error.as_deref(), Some("there is nothing to shout"));
        Ok(())
    }
}
