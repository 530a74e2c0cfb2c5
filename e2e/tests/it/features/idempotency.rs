//! Tests idempotency keys against real server processes, with clocks that jump and clients that
//! flood the cluster.

use std::time::Instant;

use quorate_api::problem::{ProblemCode, WasApplied};
use quorate_client::{Accepted, Client, ClientError};
use quorate_e2e::fault::clock::Clocks;
use quorate_e2e::{Cluster, ClusterOptions};

use crate::workload::load::connect_with_retries;

async fn create(client: &Client, machine: &str, id: &str) {
    client.create(machine, ()).id(id).key(format!("create-{id}")).await.unwrap();
}

/// Proposes `event`, which must be committed, and returns the index of its log entry.
async fn propose(client: &Client, id: &str, event: &str, key: &str) -> u64 {
    let outcome = client.propose("lifecycle", id, event).key(key).await.unwrap().outcome;
    let Accepted::Committed(committed) = outcome else { panic!("{event}: {outcome:?}") };
    committed.index
}

/// Creates the instance `wide/one`. It rejects the event `back`, and allows `events` others, whose
/// names have 64 bytes.
async fn create_wide(client: &Client, events: usize) {
    let events: String = (0..events).map(|number| format!("on.{number:x>64} = \"B\"\n")).collect();
    let definition = format!(
        "format = 1\nmachine = \"wide\"\nversion = 1\ninitial = \"A\"\n[states.A]\n{events}[states.B]\non.back = \"A\"\n"
    );
    client.apply("wide", &definition).await.unwrap();
    create(client, "wide", "one").await;
}

/// The clocks of all nodes jump by more than a day, and the client repeats its request.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs libfaketime"]
async fn a_retry_is_deduplicated_after_all_clocks_jump() {
    let clocks = Clocks::find().unwrap();
    let settings = "[limits]\nsegment_bytes = \"4MiB\"\nmax_clock_leap = \"2days\"\n";
    let options = ClusterOptions { clocks: Some(clocks), settings, ..ClusterOptions::default() };
    let cluster = Cluster::start_with(options).unwrap();
    let client = connect_with_retries(&cluster.endpoints());
    create(&client, "lifecycle", "job").await;
    let start = "start-the-job";
    let first = propose(&client, "job", "start", start).await;
    for node in 0..3 {
        cluster.clocks().unwrap().set(node, 30).unwrap();
    }
    // The clocks of all nodes are now 30 hours ahead. Write to a new instance, `witness`, until the
    // log timestamps have advanced by at least a day.
    create(&client, "lifecycle", "witness").await;
    let time_ms = async |id| client.get("lifecycle", id).await.unwrap().changed_ms;
    let before_ms = time_ms("job").await;
    let mut events = ["start", "stop", "reset"].into_iter().cycle().enumerate();
    while time_ms("witness").await < before_ms + 24 * 60 * 60 * 1_000 {
        let (round, event) = events.next().unwrap();
        propose(&client, "witness", event, &format!("witness-{round}")).await;
    }
    assert_eq!(
        propose(&client, "job", "start", start).await,
        first,
        "the retry gets the original response"
    );
}

/// A client sends thousands of requests that are rejected. Each rejection is large, because it
/// lists 1,000 allowed events. Other requests with idempotency keys must still succeed.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs up to a minute for 150 MB of rejections"]
async fn rejections_of_one_client_do_not_block_the_keys_of_others() {
    let cluster = Cluster::start(1).unwrap();
    let client = connect_with_retries(&cluster.endpoints());
    create_wide(&client, 1_000).await;
    // There are few senders, because an overloaded node leaves out the allowed events.
    let senders = (0..4).map(|sender| {
        let client = connect_with_retries(&cluster.endpoints());
        tokio::spawn(async move {
            for number in 0..600 {
                let key = format!("flood-{sender}-{number}");
                let error = client.propose("wide", "one", "back").key(key).await.unwrap_err();
                let rejection = error.rejection().unwrap_or_else(|| panic!("{error}"));
                assert_eq!(rejection.allowed.as_ref().map(Vec::len), Some(1_000));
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
/// make the client resend the request with a new key.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs up to a minute for 128 MiB of replies"]
async fn a_request_whose_key_was_evicted_is_not_applied_again() {
    let cluster = Cluster::start(1).unwrap();
    let client = connect_with_retries(&cluster.endpoints());
    create(&client, "lifecycle", "job").await;
    let started = Instant::now();
    let start = "start-the-job";
    propose(&client, "job", "start", start).await;
    // Large replies fill the table with the fewest writes.
    create_wide(&client, MAX_ALLOWED_BYTES / 64).await;
    for batch in 0..MAX_KEYS_BYTES / MAX_ALLOWED_BYTES / BATCH_LEN {
        let line = |number| client.propose("wide", "one", "back").key(format!("{batch}-{number}"));
        let error = client.propose_all((0..BATCH_LEN).map(line)).await.unwrap_err();
        assert!(matches!(error, ClientError::Batch { .. }), "{error}");
    }
    let again = client.propose("lifecycle", "job", "start").key(start).age(started.elapsed()).await;
    let ClientError::Refused { problem, .. } = again.unwrap_err() else {
        panic!("expected request_id_expired")
    };
    assert_eq!(
        (problem.code, problem.applied),
        (ProblemCode::RequestIdExpired, WasApplied::Unknown)
    );
    assert_eq!(client.get("lifecycle", "job").await.unwrap().revision, 2, "it started once");
}

/// The size of the keys and replies that the cluster keeps (docs/reference/limits.md).
const MAX_KEYS_BYTES: usize = 128 << 20;
/// The most bytes of allowed events that the cluster keeps with a rejection.
const MAX_ALLOWED_BYTES: usize = 4 << 10;
const BATCH_LEN: usize = 128;
