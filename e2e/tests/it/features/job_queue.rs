//! A job queue under faults. Leaders are killed, and workers stall until their leases end. A job
//! may start twice, but it finishes exactly once.

use std::collections::HashMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use quorate_api::batch::Mutation;
use quorate_api::feed::Start;
use quorate_api::history::HistoryKind;
use quorate_api::outcome::{Outcome, RejectionCode};
use quorate_api::proposal::Expect;
use quorate_api::token::Lease;
use quorate_client::{Accepted, Client, ClientError};
use quorate_e2e::{Cluster, TIMEOUT};
use tokio::task::JoinSet;

use crate::workload::load::connect_with_retries;
use crate::workload::random::{Random, env_number};

const DEFINITION: &str = r#"
format = 1
machine = "job"
version = 1
initial = "Queued"
context.tenant = { type = "int" }
context.priority = { type = "int" }
[states.Queued]
order = ["-ctx.priority"]
on.start = "Running"
[states.Running]
limit = { max = 200, per = "ctx.tenant" }
timeout = "3s"
onTimeout = "Queued"
on.finish = "Done"
[states.Done]
type = "final"
"#;
const LEASE_MS: u64 = 3_000;
const WORKERS: u64 = 8;
const BATCH: u32 = 20;
const KILLS: usize = 3;

/// What the workers have seen.
#[derive(Default)]
struct Progress {
    /// The lease with which each job was finished.
    finished: Mutex<HashMap<String, Lease>>,
    /// The leases of workers that stall until another worker has the job.
    stalled: Mutex<HashMap<String, Lease>>,
    fenced: AtomicUsize,
}

impl Progress {
    fn finished(&self) -> usize {
        self.finished.lock().unwrap().len()
    }
}

/// Sends lines, each with its own key, until all have an outcome.
async fn send(client: &Client, lines: &[Mutation]) -> Vec<Outcome> {
    let start = Instant::now();
    loop {
        let results = match client.propose_all(lines.to_vec()).await {
            Ok(accepted) => return accepted.into_iter().map(Outcome::from).collect(),
            Err(ClientError::Batch { results, .. }) => Ok(results),
            Err(error) => Err(error),
        };
        let outcome = |result: &Result<Accepted, ClientError>| match result {
            Ok(accepted) => Some(Outcome::from(accepted.clone())),
            Err(error) => error.rejection().cloned().map(Outcome::Rejected),
        };
        if let Some(outcomes) =
            results.as_ref().ok().and_then(|it| it.iter().map(outcome).collect())
        {
            return outcomes;
        }
        assert!(start.elapsed() < TIMEOUT, "{results:?}");
    }
}

fn line(id: String, key: String) -> Mutation {
    Mutation { machine: "job".to_owned(), id, key: Some(key), ..Mutation::default() }
}

/// Finishes jobs, and returns how many of the leases were lost.
async fn finish(client: &Client, progress: &Progress, jobs: Vec<(String, Lease)>) -> usize {
    let finish = |(id, lease): &(String, Lease)| Mutation {
        event: Some("finish".to_owned()),
        expect: Some(Expect { lease: Some(*lease), ..Expect::default() }),
        ..line(id.clone(), format!("finish-{lease}"))
    };
    let outcomes = send(client, &jobs.iter().map(finish).collect::<Vec<_>>()).await;
    let mut lost = 0;
    for ((id, lease), outcome) in jobs.into_iter().zip(outcomes) {
        if let Outcome::Rejected(rejection) = &outcome {
            assert_eq!(rejection.code, RejectionCode::LeaseLost, "{rejection:?}");
            lost += 1;
        } else {
            let earlier = progress.finished.lock().unwrap().insert(id.clone(), lease);
            assert_eq!(earlier, None, "job {id} was finished again with {lease}");
        }
    }
    lost
}

async fn work(client: Client, progress: Arc<Progress>, number: u64, jobs: usize) {
    let (mut random, mut late) = (Random::new(number), JoinSet::new());
    let mut is_first = true;
    while progress.finished() < jobs {
        let take = client.take("job", "Queued", "start").max(BATCH).wait(Duration::from_secs(1));
        // After an error, any jobs that the call has taken return with their timeout.
        let taken = match take.await {
            Ok(jobs) if !jobs.is_empty() => jobs,
            Err(error) if error.rejection().is_some() => panic!("{error:?}"),
            Ok(_) | Err(_) => continue,
        };
        let held: Vec<_> = taken.into_iter().map(|job| (job.id, job.lease)).collect();

        // A stalled worker wakes up at the worst time: while its job runs again.
        let stale: Vec<_> = {
            let mut stalled = progress.stalled.lock().unwrap();
            held.iter().filter_map(|(id, _)| stalled.remove_entry(id)).collect()
        };
        // This worker may itself have been so slow that the other lease is the newer one.
        let lost = finish(&client, &progress, stale).await;
        progress.fenced.fetch_add(lost, Ordering::Relaxed);

        if std::mem::take(&mut is_first) || random.below(50) == 0 {
            progress.stalled.lock().unwrap().extend(held);
        } else if random.below(50) == 0 {
            // This one races with the end of its leases.
            let (client, progress) = (client.clone(), Arc::clone(&progress));
            let delay = Duration::from_millis(LEASE_MS - 50 + random.below(100) as u64);
            late.spawn(async move {
                tokio::time::sleep(delay).await;
                finish(&client, &progress, held).await;
            });
        } else {
            finish(&client, &progress, held).await;
        }
    }
    late.join_all().await;
}

async fn produce(client: Client, jobs: usize) {
    let create = |number: usize| {
        let context = serde_json::json!({ "tenant": number % 7, "priority": number % 3 });
        let context = context.as_object().cloned();
        Mutation { context, ..line(number.to_string(), format!("create-{number}")) }
    };
    for first in (0..jobs).step_by(200) {
        let lines: Vec<_> = (first..jobs.min(first + 200)).map(create).collect();
        for outcome in send(&client, &lines).await {
            assert!(matches!(outcome, Outcome::Created(_)), "{outcome:?}");
        }
    }
}

/// Set `E2E_JOBS` for a longer run.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a long run under load"]
async fn every_job_finishes_once_despite_stalled_workers_and_killed_leaders() {
    let jobs = usize::try_from(env_number("E2E_JOBS").unwrap_or(1_000)).unwrap();
    let mut cluster = Cluster::start(3).unwrap();
    let client = connect_with_retries(&cluster.endpoints());
    client.apply("job", DEFINITION).await.unwrap();
    let (progress, mut tasks) = (Arc::new(Progress::default()), JoinSet::new());
    tasks.spawn(produce(client.clone(), jobs));
    for number in 1..=WORKERS {
        let client = connect_with_retries(&cluster.endpoints());
        tasks.spawn(work(client, Arc::clone(&progress), number, jobs));
    }
    let planned = KILLS.max(jobs / 10_000);
    let (mut kills, mut seen, mut seen_at) = (0, 0, Instant::now());
    while seen < jobs {
        tokio::time::sleep(Duration::from_millis(10)).await;
        tasks.try_join_next().transpose().unwrap();
        if progress.finished() > seen {
            (seen, seen_at) = (progress.finished(), Instant::now());
        }
        assert!(seen_at.elapsed() < TIMEOUT, "only {seen} jobs are finished");
        if kills < planned && seen * (planned + 1) > jobs * (kills + 1) {
            let leader = cluster.leader().unwrap();
            cluster.kill(leader).and_then(|()| cluster.start_node(leader)).unwrap();
            kills += 1;
        }
    }
    tasks.join_all().await;

    // The feed must tell the same story as the workers.
    let mut watch = client.watch("job").from(Start::Oldest).await.unwrap();
    let (mut unseen, mut timeouts) = (progress.finished.lock().unwrap().clone(), 0);
    while !unseen.is_empty() {
        let event = tokio::time::timeout(TIMEOUT, watch.next()).await.unwrap().unwrap();
        if matches!(&event.record.kind, HistoryKind::Committed { to, .. } if to == "Done") {
            assert!(unseen.remove(event.id.as_ref().unwrap()).is_some(), "{event:?}");
        }
        timeouts += usize::from(matches!(event.record.kind, HistoryKind::TimedOut { .. }));
    }
    assert_eq!(client.count("job").await.unwrap().states["Done"], jobs as u64);
    let fenced = progress.fenced.load(Ordering::Relaxed);
    println!(
        "{jobs} jobs, {kills} kills, {timeouts} expired leases, {fenced} stale leases refused"
    );
    assert!(kills > 0 && fenced > 0);
}
