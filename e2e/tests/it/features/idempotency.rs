//! Tests idempotency keys against real server processes, with clocks that jump and clients that
//! flood the cluster.

use std::time::{Duration, Instant};

use quorate_api::batch::{LineResult, Mutation};
use quorate_api::instance::CreateInstance;
use quorate_api::outcome::Outcome;
use quorate_api::problem::{ProblemCode, WasApplied};
use quorate_api::proposal::Propose;
use quorate_client::{Client, ClientError, DefinitionFormat, RequestId, WriteOptions};
use quorate_e2e::fault::clock::Clocks;
use quorate_e2e::{Cluster, ClusterOptions};

use crate::workload::load::connect_with_retries;

fn keyed(key: String, age: Duration) -> WriteOptions {
    WriteOptions::default().with_request_id(RequestId::Key(key)).with_age(age)
}

async fn create(client: &Client, machine: &str, id: &str) {
    let create = CreateInstance { id: Some(id.to_owned()), ..CreateInstance::default() };
    let options = keyed(format!("create-{id}"), Duration::ZERO);
    let created = client.raw().create(machine, &create, &options).await.unwrap();
    assert!(matches!(created, Outcome::Created(_)), "{created:?}");
}

/// Proposes `event`, which must be committed, and returns the index of its log entry.
async fn propose(client: &Client, id: &str, event: &str, options: &WriteOptions) -> u64 {
    let propose = Propose { event: Some(event.to_owned()), ..Propose::default() };
    match client.raw().propose("lifecycle", id, &propose, options).await.unwrap().outcome {
        Outcome::Committed(committed) => committed.index,
        other @ (Outcome::Created(_) | Outcome::Ignored(_) | Outcome::Rejected(_)) => {
            panic!("{event}: {other:?}")
        }
    }
}

/// The clocks of all nodes jump by more than a day, and the client repeats its request. Known bug
/// Q06.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs libfaketime"]
async fn a_retry_is_deduplicated_after_all_clocks_jump() {
    let clocks = Clocks::find().unwrap();
    let settings = "[limits]\nsegment_bytes = \"4MiB\"\nmax_clock_leap = \"2days\"\n";
    let options = ClusterOptions { clocks: Some(clocks), settings, ..ClusterOptions::default() };
    let cluster = Cluster::start_with(options).unwrap();
    let client = connect_with_retries(&cluster.endpoints());
    create(&client, "lifecycle", "job").await;
    let start = keyed("start-the-job".to_owned(), Duration::ZERO);
    let first = propose(&client, "job", "start", &start).await;
    for node in 0..3 {
        cluster.clocks().unwrap().set(node, 30).unwrap();
    }
    // The clocks of all nodes are now 30 hours ahead. Write to a new instance, `witness`, until the
    // log timestamps have advanced by at least a day.
    create(&client, "lifecycle", "witness").await;
    let time_ms = async |id| client.raw().instance("lifecycle", id).await.unwrap().changed_ms;
    let before_ms = time_ms("job").await;
    let mut events = ["start", "stop", "reset"].into_iter().cycle().enumerate();
    while time_ms("witness").await < before_ms + 24 * 60 * 60 * 1_000 {
        let (round, event) = events.next().unwrap();
        propose(&client, "witness", event, &keyed(format!("witness-{round}"), Duration::ZERO))
            .await;
    }
    assert_eq!(
        propose(&client, "job", "start", &start).await,
        first,
        "the retry gets the original response"
    );
}

/// A client sends thousands of requests that are rejected. Each rejection is large, because it
/// lists 1,000 allowed events. Other requests with idempotency keys must still succeed. Known bug
/// Q04.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs up to a minute for 150 MB of rejections"]
async fn rejections_of_one_client_do_not_block_the_keys_of_others() {
    let cluster = Cluster::start(1).unwrap();
    let client = connect_with_retries(&cluster.endpoints());
    let long = "x".repeat(58);
    let events: String =
        (0..1_000).map(|number| format!("on.{long}{number:06} = \"B\"\n")).collect();
    let definition = format!(
        "format = 1\nmachine = \"wide\"\nversion = 1\ninitial = \"A\"\n[states.A]\n{events}[states.B]\non.back = \"A\"\n"
    );
    client.raw().apply("wide", DefinitionFormat::Toml, definition).await.unwrap();
    create(&client, "wide", "one").await;
    let senders = (0..32).map(|sender| {
        let client = connect_with_retries(&cluster.endpoints());
        tokio::spawn(async move {
            let back = Propose { event: Some("back".to_owned()), ..Propose::default() };
            for number in 0..75 {
                let options = keyed(format!("flood-{sender}-{number}"), Duration::ZERO);
                let response = client.raw().propose("wide", "one", &back, &options).await;
                let outcome = response.unwrap().outcome;
                let Outcome::Rejected(rejection) = outcome else { panic!("{outcome:?}") };
                assert_eq!(rejection.allowed.map(|allowed| allowed.len()), Some(1_000));
            }
        })
    });
    for sender in senders.collect::<Vec<_>>() {
        sender.await.unwrap();
    }
    create(&client, "lifecycle", "other").await;
}

/// A client retries a request whose response was evicted from the table of idempotency keys. The
/// request must not be applied again. The error must report an unknown outcome, because `no` would
/// make the client resend the request with a new key. The test is slow: filling the table takes
/// 524,288 writes. Known bugs Q02, Q03.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs minutes for half a million writes"]
async fn a_request_whose_key_was_evicted_is_not_applied_again() {
    let cluster = Cluster::start(1).unwrap();
    let client = connect_with_retries(&cluster.endpoints());
    create(&client, "lifecycle", "job").await;
    let (started, start) = (Instant::now(), "start-the-job".to_owned());
    propose(&client, "job", "start", &keyed(start.clone(), Duration::ZERO)).await;
    // Each batch makes one change to each of `BATCH_LEN` instances. The first batch creates them.
    let events =
        std::iter::once(None).chain(["start", "stop", "reset"].map(Some).into_iter().cycle());
    for (batch, event) in events.take(MAX_KEYS_LEN / BATCH_LEN).enumerate() {
        let line = |id| Mutation {
            machine: "lifecycle".to_owned(),
            id: format!("other-{id}"),
            event: event.map(str::to_owned),
            key: Some(format!("{batch}-{id}")),
            ..Mutation::default()
        };
        let lines: Vec<_> = (0..BATCH_LEN).map(line).collect();
        for response in client.raw().propose_all(&lines).await.unwrap() {
            let applied = matches!(
                response,
                LineResult::Outcome(Outcome::Created(_) | Outcome::Committed(_))
            );
            assert!(applied, "{response:?}");
        }
    }
    let propose = Propose { event: Some("start".to_owned()), ..Propose::default() };
    let again =
        client.raw().propose("lifecycle", "job", &propose, &keyed(start, started.elapsed())).await;
    let ClientError::Refused { problem, .. } = again.unwrap_err() else {
        panic!("expected request_id_expired")
    };
    assert_eq!(
        (problem.code, problem.applied),
        (ProblemCode::RequestIdExpired, WasApplied::Unknown)
    );
    assert_eq!(
        client.raw().instance("lifecycle", "job").await.unwrap().revision,
        2,
        "it started once"
    );
}

/// The number of keys that the cluster keeps (docs/limits.md).
const MAX_KEYS_LEN: usize = 524_288;
const BATCH_LEN: usize = 512;
