//! Calls that share requests. The conformance tests in `e2e` have the cases for all clients.
//!
//! The tests have one thread, so the calls of a `join!` are all queued before a request starts.

use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{join_all, try_join_all};
use quorate_api::problem::{ProblemCode, WasApplied};
use quorate_client::{Accepted, Client, ClientError, ErrorKind, WaitOutcome};
use quorate_server::TestCluster;
use serde_json::{Value, json};
use tokio::join;

use crate::fake::{FakeServer, Step};
use crate::support::{COMMITTED, SHORT_TIMEOUT, client, config_of, problem, reply};

/// Returns the revision.
async fn propose(client: &Client, key: &str) -> Result<u64, ClientError> {
    Ok(client.propose("m", key, "start").key(key).await?.revision)
}

fn committed(revision: u64) -> String {
    COMMITTED.replace(r#""revision":2"#, &format!(r#""revision":{revision}"#))
}

/// A batch response without an end line.
fn lines(results: &[String]) -> Step {
    let line = |(number, result): (u32, &String)| {
        format!("{{\"line\":{number},{}\n", result[1..].replace('\n', ""))
    };
    reply(200, &(1..).zip(results).map(line).collect::<String>())
}

/// The given field of each line of a request.
fn column(request: &str, field: &str) -> Value {
    let (_, body) = request.split_once("\r\n\r\n").expect("a complete request");
    let parse = |line| serde_json::from_str::<Value>(line).expect("a line of JSON");
    body.lines().map(|line| parse(line)[field].take()).collect()
}

async fn requests_have_arrived(fake: &FakeServer, count: usize) {
    while fake.seen().len() < count {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

#[tokio::test]
async fn only_unanswered_calls_are_sent_again_and_only_unknown_ones_have_an_age() {
    let first = [committed(1), problem("overloaded", "no"), problem("timed_out", "unknown")];
    let forbidden = reply(403, &problem("forbidden", "no"));
    let fake = FakeServer::start(vec![lines(&first), forbidden]).await;
    let client = client(&[&fake]);
    let results = join_all(["a", "b", "c"].map(|key| propose(&client, key))).await;
    let results = Vec::from_iter(results.into_iter().map(|it| it.map_err(|error| error.applied())));
    assert_eq!(results, [Ok(1), Err(WasApplied::No), Err(WasApplied::Unknown)]);

    let retry = &fake.seen()[1];
    assert_eq!(column(retry, "key"), json!(["b", "c"]));
    let ages = column(retry, "age_ms");
    assert!(ages[0].is_null() && ages[1].as_u64().unwrap().is_multiple_of(1_000), "{ages}");
}

#[tokio::test]
async fn cuts_use_up_no_attempts_while_answers_arrive() {
    let mut script = Vec::from_iter((1..5).map(|revision| lines(&[committed(revision)])));
    script.push(reply(200, &committed(5)));
    let fake = FakeServer::start(script).await;
    let client = client(&[&fake]);
    let calls = ["a", "b", "c", "d", "e"].map(|key| propose(&client, key));
    assert_eq!(try_join_all(calls).await.unwrap(), [1, 2, 3, 4, 5]);
}

#[tokio::test]
async fn a_line_has_the_actor_and_the_trace_of_its_call() {
    let fake = FakeServer::start(vec![lines(&[committed(1), committed(2)])]).await;
    let client = client(&[&fake]);
    let traced = client.propose("m", "a", "start").key("a").actor("ann").traceparent("t");
    tokio::try_join!(traced.into_future(), propose(&client, "b")).unwrap();
    let request = &fake.seen()[0];
    assert_eq!(column(request, "actor"), json!(["ann", null]));
    assert_eq!(column(request, "trace"), json!([{ "traceparent": "t" }, null]));
    assert!(!request.contains("traceparent: "), "{request}");
}

#[tokio::test]
async fn calls_go_alone_if_a_proxy_finds_their_request_too_large() {
    let too_large = reply(413, &problem("too_large", "no"));
    let fake =
        FakeServer::start(vec![reply(413, "<html>"), too_large, reply(200, COMMITTED)]).await;
    let client = client(&[&fake]);
    let results = join_all(["a", "b"].map(|key| propose(&client, key))).await;
    let errors = results.iter().filter_map(|result| result.as_ref().err());
    assert_eq!(Vec::from_iter(errors.map(ClientError::applied)), [WasApplied::No]);
}

#[tokio::test]
async fn a_queued_call_that_ends_is_never_sent_and_frees_its_place() {
    let fake = FakeServer::start(vec![Step::Silence, Step::Silence, reply(200, COMMITTED)]).await;
    let mut config = config_of(&[fake.address]);
    config.max_queued_calls = 1;
    let client = Client::new(config).unwrap();
    let mut open = Vec::new();
    for key in ["a", "b"] {
        open.push(tokio::spawn(client.propose("m", key, "start").key(key).into_future()));
        requests_have_arrived(&fake, open.len()).await;
    }

    let mut cancelled = Box::pin(propose(&client, "cancelled"));
    assert!(cancelled.as_mut().now_or_never().is_none());
    let excess = propose(&client, "excess").await.unwrap_err();
    assert_eq!(excess.problem().unwrap().code, ProblemCode::Overloaded);
    drop(cancelled);
    let hasty = client.with_timeout(Duration::from_millis(10));
    let expired = propose(&hasty, "expired").await.unwrap_err();
    assert_eq!((expired.applied(), expired.problem()), (WasApplied::No, None));

    open[0].abort();
    propose(&client, "last").await.unwrap();
    assert!(fake.seen()[2].contains("idempotency-key: last"));
}

#[tokio::test]
#[ignore = "needs a long run"]
async fn a_call_expires_without_ending_the_request_that_it_shares() {
    let silent = FakeServer::start(vec![Step::Silence]).await;
    let next = FakeServer::start(vec![reply(200, COMMITTED)]).await;
    let mut config = config_of(&[silent.address, next.address]);
    config.hedge_after = Some(SHORT_TIMEOUT);
    let client = Client::new(config).unwrap();
    let hasty = client.with_timeout(SHORT_TIMEOUT);
    let (expired, answered) = join!(propose(&hasty, "a"), propose(&client, "b"));
    assert_eq!((expired.unwrap_err().applied(), answered.unwrap()), (WasApplied::Unknown, 2));
    assert!(next.seen()[0].contains("idempotency-key: b"));
}

#[tokio::test]
async fn a_call_outlives_the_runtime_that_was_to_send_it() {
    let fake = FakeServer::start(vec![reply(200, COMMITTED); 2]).await;
    let client = client(&[&fake]);
    let other = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let entered = other.enter();
    assert!(propose(&client, "a").now_or_never().is_none());
    drop(entered);
    let (result, ()) = join!(propose(&client, "b"), async { other.shutdown_background() });
    result.unwrap();
    propose(&client, "c").await.unwrap();
}

#[tokio::test]
async fn a_wait_goes_on_from_its_last_position_after_each_cut() {
    let position = |index| format!("00000000000000ab-{index}.0");
    let respond = |line: Value| reply(200, &format!("{line}\n"));
    let cuts = (1..=5).map(|index| respond(json!({ "position": position(index) })));
    let end = respond(json!({ "index": 0, "result": { "outcome": "deleted", "state": "S" } }));
    let fake = FakeServer::start(cuts.chain([end]).collect()).await;
    let outcome = client(&[&fake]).wait("m", "1").await.unwrap();
    assert!(matches!(outcome, WaitOutcome::Deleted { .. }), "{outcome:?}");
    assert_eq!(column(&fake.seen()[5], "waits")[0][0]["from"], position(5));
}

#[tokio::test]
async fn a_call_has_the_same_result_alone_and_among_others() {
    let cluster = TestCluster::start().await.unwrap();
    let client = cluster.client();
    let create = |key| client.create("lifecycle", ()).key(key);
    let created = create("a").await.unwrap();
    let batch = client.propose_all([create("a")]).await.unwrap();
    assert_eq!(batch, [Accepted::Created(created.clone())]);

    for result in join_all(["f", "g"].map(|key| create(key).id("").into_future())).await {
        assert_eq!(result.unwrap_err().applied(), WasApplied::No, "no id is generated");
    }

    let long = "x".repeat(2_000);
    let calls = || {
        let creations = [
            create("a"),
            create("b").id(&created.id),
            create("c").id(" "),
            create("d").id(&long),
            create("e").actor(&long),
        ];
        let creations = creations.map(|it| async { format!("{:?}", it.await) }.boxed());
        let reads = [created.id.as_str(), "missing", ""]
            .map(|id| client.get("lifecycle", id).map(|it| format!("{it:?}")).boxed());
        creations.into_iter().chain(reads)
    };
    for (alone, shared) in calls().zip(join_all(calls()).await) {
        assert_eq!(alone.await, shared);
    }
}

#[tokio::test]
#[ignore = "needs a long run"]
async fn more_calls_than_fit_into_a_request_get_their_own_answers() {
    let cluster = TestCluster::start().await.unwrap();
    let client = cluster.client();
    let ids = Vec::from_iter((0..1_100).map(|id| id.to_string()));
    let creations = ids.iter().map(|id| client.create("lifecycle", ()).id(id).into_future());
    let created = try_join_all(creations).await.unwrap();
    assert!(created.iter().map(|it| &it.id).eq(&ids));

    let wanted = ids.iter().map(String::as_str).chain(["missing"]);
    let found = client.get_many("lifecycle", wanted).await.unwrap();
    let found_ids = found.iter().map(|it| it.as_ref().map(|instance| &instance.id));
    assert!(found_ids.eq(ids.iter().map(Some).chain([None])));
    assert_eq!(client.get_many("typo", ["1"]).await.unwrap_err().kind(), ErrorKind::NotFound);

    // Every other instance stops too, so that neighbors have different answers.
    let goals = ids.iter().zip(["Running", "Stopped"].into_iter().cycle());
    let waits = goals.clone().map(async |(id, state)| {
        let outcome = client.wait("lifecycle", id).state(state).await.unwrap();
        assert!(matches!(&outcome, WaitOutcome::Reached(it) if it.state == state), "{outcome:?}");
    });
    let writes = goals.map(async |(id, state)| {
        client.propose("lifecycle", id, "start").await.unwrap();
        if state == "Stopped" {
            client.propose("lifecycle", id, "stop").await.unwrap();
        }
    });
    join!(join_all(waits), join_all(writes));
}

#[tokio::test]
async fn a_repeated_write_and_wait_sees_a_state_that_was_passed() {
    let cluster = TestCluster::start().await.unwrap();
    let client = cluster.client();
    let create = || client.create("lifecycle", ()).key("k").and_wait().max_wait(Duration::ZERO);
    let first = create().state("Running").await.unwrap();
    assert!(matches!(first.outcome, WaitOutcome::TimedOut { .. }), "{first:?}");

    let propose = |event| client.propose("lifecycle", &first.write.id, event).and_wait();
    assert_eq!(propose("stop").await.unwrap_err().kind(), ErrorKind::Rejected);
    assert_eq!(propose("start").state("Running").await.unwrap().write.revision, 2);
    let error = propose("stop").state("Typo").await.unwrap_err();
    assert_eq!((error.kind(), error.applied()), (ErrorKind::InvalidArgument, WasApplied::Yes));
    assert!(
        matches!(error, ClientError::WaitFailed { write, .. } if write.state() == Some("Stopped"))
    );

    let again = create().state("Running").await.unwrap();
    assert_eq!(again.write, first.write);
    assert!(matches!(&again.outcome, WaitOutcome::Reached(it) if it.revision == 2), "{again:?}");
}
