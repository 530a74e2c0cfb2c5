//! Tests a job queue. Workers take the oldest job. If a worker dies, its job times out and returns
//! to the queue. Each job is finished exactly once, although it may start twice.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use quorate_api::history::HistoryKind;
use quorate_api::instance::CreateInstance;
use quorate_api::outcome::Outcome;
use quorate_api::proposal::{Expect, Propose};
use quorate_api::take::{Take, TakeOutcome, Taken};
use quorate_client::{Client, DefinitionFormat, RequestId, WriteOptions};
use quorate_e2e::{Cluster, TIMEOUT, data};

use crate::workload::load::connect_with_retries;

const JOBS: usize = 40;

fn with_random_key() -> WriteOptions {
    WriteOptions::default().with_request_id(RequestId::random())
}

async fn take(client: &Client, wait: Duration) -> Option<Taken> {
    let take = Take { state: "Queued".to_owned(), event: "start".to_owned(), ..Take::default() };
    match client.take("job", &take, wait, &with_random_key()).await.unwrap() {
        TakeOutcome::Taken { mut instances } => instances.pop(),
        TakeOutcome::None { .. } => None,
        TakeOutcome::Rejected(rejection) => panic!("{rejection:?}"),
    }
}

/// Proposes `finish` for a taken job. Returns false if the worker no longer held the job.
async fn finish(client: &Client, taken: &Taken) -> bool {
    let expect = Some(Expect { lease: Some(taken.lease), ..Expect::default() });
    let finish = Propose { event: Some("finish".to_owned()), expect, ..Propose::default() };
    let response = client.propose("job", &taken.id, &finish, &with_random_key()).await.unwrap();
    matches!(response.outcome, Outcome::Committed(_))
}

#[tokio::test(flavor = "multi_thread")]
async fn every_job_finishes_once_despite_worker_and_leader_crashes() {
    let mut cluster = Cluster::start(3).unwrap();
    let client = connect_with_retries(&cluster.endpoints());
    let definition = std::fs::read_to_string(data("job.toml")).unwrap();
    client.apply("job", DefinitionFormat::Toml, definition).await.unwrap();
    let (finished, has_died) = (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicBool::new(false)));
    let workers = (0..3).map(|_| {
        let client = connect_with_retries(&cluster.endpoints());
        let (finished, has_died) = (Arc::clone(&finished), Arc::clone(&has_died));
        tokio::spawn(async move {
            let start = Instant::now();
            while finished.load(Ordering::Relaxed) < JOBS {
                assert!(start.elapsed() < TIMEOUT, "only {finished:?} jobs are finished");
                let Some(taken) = take(&client, Duration::from_secs(1)).await else { continue };
                if finished.load(Ordering::Relaxed) >= 3 && !has_died.swap(true, Ordering::Relaxed)
                {
                    // One worker dies after it has taken a job. The job returns to the queue after
                    // two seconds.
                    return;
                }
                finished.fetch_add(usize::from(finish(&client, &taken).await), Ordering::Relaxed);
            }
        })
    });
    let workers: Vec<_> = workers.collect();
    for number in 0..JOBS {
        let context = serde_json::json!({ "url": format!("https://example.com/{number}") });
        let context = context.as_object().cloned();
        let create = CreateInstance { id: Some(format!("{number:03}")), context };
        let created = client.create("job", &create, &with_random_key()).await.unwrap();
        assert!(matches!(created, Outcome::Created(_)), "{created:?}");
        if number == JOBS / 2 {
            let leader = cluster.leader().unwrap();
            cluster.kill(leader).and_then(|()| cluster.start_node(leader)).unwrap();
        }
    }
    for worker in workers {
        worker.await.unwrap();
    }
    assert_eq!(finished.load(Ordering::Relaxed), JOBS);
    let mut leases_lost = 0;
    for number in 0..JOBS {
        let page =
            client.history("job", &format!("{number:03}"), &Default::default()).await.unwrap();
        let count = |wanted: fn(&HistoryKind) -> bool| {
            page.records.iter().filter(|record| wanted(&record.kind)).count()
        };
        let ends = count(|what| matches!(what, HistoryKind::Committed { to, .. } if to == "Done"));
        assert_eq!(ends, 1, "job {number}");
        leases_lost += count(|what| matches!(what, HistoryKind::TimedOut { .. }));
    }
    assert!(leases_lost >= 1, "the dead worker's job must be retried");
}
