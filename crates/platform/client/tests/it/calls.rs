//! Retries, request ids and errors of single calls, against a scripted server.

use std::time::Duration;

use quorate_api::cluster::NodeId;
use quorate_api::problem::{Problem, ProblemCode, WasApplied};
use quorate_client::api::migration::Migrate;
use quorate_client::{
    AttemptError, AttemptErrorKind, Client, ClientConfig, ClientError, Endpoint, RetryPolicy, Write,
};

use crate::fake::{FakeServer, Step, closed_port};
use crate::support::{
    COMMITTED, DEADLINE, REJECTED, SHORT_TIMEOUT, client, client_of, config_of, problem, reply,
};

/// Sends one proposal to a server that follows `script`, and checks the result and the number of
/// requests.
async fn check(script: Vec<Step>, with_key: bool, expected: &str, requests: usize) {
    let actual = format!("{script:?}, key: {with_key}");
    let silence = script.iter().any(|step| matches!(step, Step::Silence));
    let fake = FakeServer::start(script).await;
    let request_timeout = if silence { SHORT_TIMEOUT } else { DEADLINE };
    let mut config = config_of(&[fake.address]);
    config.request_timeout = request_timeout;
    let client = Client::new(config);
    let client = client.expect("endpoints are given");
    let mut start = client.propose("m", "a/ü", "start");
    if with_key {
        start = start.key("k1");
    }
    let result = start.await;
    let word = match &result {
        Ok(_) => "committed",
        Err(ClientError::Rejected { .. }) => "rejected",
        Err(ClientError::InvalidArgument(_)) => "invalid",
        Err(ClientError::NotAccepted { .. }) => "not accepted",
        Err(ClientError::Unknown { .. }) => "unknown",
        Err(ClientError::Refused { .. }) => "refused",
        Err(ClientError::InvalidResponse { .. }) => "malformed",
        Err(other) => panic!("unexpected error: {other}"),
    };
    assert_eq!(word, expected, "{actual}: {result:?}");
    let seen = fake.seen();
    assert_eq!(seen.len(), requests, "{actual}: {seen:?}");
    for request in &seen {
        assert!(
            request.starts_with("POST /v1/machines/m/instances/a%2F%C3%BC/proposals HTTP/1.1"),
            "{request}"
        );
        assert_eq!(request.contains("idempotency-key: k1"), with_key, "{request}");
    }
}

#[tokio::test]
async fn a_rejection_is_not_retried() {
    check(vec![reply(200, COMMITTED)], true, "committed", 1).await;
    check(vec![reply(409, REJECTED)], true, "rejected", 1).await;
}

#[tokio::test]
async fn unaccepted_writes_are_retried_without_a_request_id() {
    let busy = reply(503, &problem("no_leader", "no"));
    check(vec![busy.clone(), busy, reply(200, COMMITTED)], false, "committed", 3).await;
    let disk_full = reply(503, &problem("disk_full", "no"));
    check(vec![disk_full, reply(200, COMMITTED)], false, "committed", 2).await;
    let full = reply(429, &problem("overloaded", "no"));
    check(vec![full, reply(200, COMMITTED)], false, "committed", 2).await;
}

#[tokio::test]
#[ignore = "needs a long run"]
async fn lost_responses_are_retried_only_with_a_request_id() {
    check(vec![Step::HangUp, reply(200, COMMITTED)], true, "committed", 2).await;
    check(vec![Step::HangUp, reply(200, COMMITTED)], false, "unknown", 1).await;
    tokio::join!(
        check(vec![Step::Silence, reply(200, COMMITTED)], true, "committed", 2),
        check(vec![Step::Silence, reply(200, COMMITTED)], false, "unknown", 1),
    );
    let late = reply(504, &problem("timed_out", "unknown"));
    check(vec![late.clone(), reply(200, COMMITTED)], true, "committed", 2).await;
    check(vec![late, reply(200, COMMITTED)], false, "unknown", 1).await;
    let proxy = reply(502, "bad gateway");
    check(vec![proxy, reply(200, COMMITTED)], false, "unknown", 1).await;
}

#[tokio::test]
async fn unknown_stays_unknown_after_a_refusal() {
    let busy = reply(503, &problem("no_leader", "no"));
    check(vec![Step::HangUp, busy.clone(), busy], true, "unknown", 3).await;
    check(vec![Step::HangUp, reply(400, &problem("invalid_argument", "no"))], true, "unknown", 2)
        .await;
}

#[tokio::test]
async fn final_errors_are_not_retried() {
    check(vec![reply(400, &problem("invalid_argument", "no"))], true, "refused", 1).await;
    check(vec![reply(504, &problem("request_id_expired", "yes"))], true, "refused", 1).await;
    check(vec![reply(501, &problem("not_supported", "no"))], true, "refused", 1).await;
}

/// An error response can say that the call was applied. The client must not retry after such an
/// error, because a failed retry could wrongly report "not accepted".
#[tokio::test]
async fn applied_errors_are_reported_and_not_retried() {
    let applied = reply(500, &problem("internal", "yes"));
    check(vec![applied.clone(), applied.clone()], true, "refused", 1).await;
    let fake = FakeServer::start(vec![Step::HangUp, applied]).await;
    let error = client(&[&fake])
        .propose("m", "a", "start")
        .key("k1")
        .await
        .expect_err("no response arrives");
    assert_eq!(
        error.applied(),
        WasApplied::Yes,
        "also after an attempt of unknown applied: {error:?}"
    );
}

#[test]
fn every_error_has_a_commit_status() {
    let problem =
        |applied| Box::new(Problem { applied, ..Problem::new(ProblemCode::Internal, "d", "h") });
    let all = [WasApplied::No, WasApplied::Unknown, WasApplied::Yes];
    let mut kinds = vec![
        (AttemptErrorKind::ConnectionRefused, WasApplied::No),
        (AttemptErrorKind::Unreachable(String::new()), WasApplied::No),
        (AttemptErrorKind::Tls(String::new()), WasApplied::No),
        (AttemptErrorKind::TimedOut(Duration::ZERO), WasApplied::Unknown),
        (AttemptErrorKind::ConnectionLost(String::new()), WasApplied::Unknown),
        (AttemptErrorKind::ResponseTooLarge(1), WasApplied::Unknown),
        (AttemptErrorKind::Status(502), WasApplied::Unknown),
    ];
    kinds.extend(all.map(|applied| (AttemptErrorKind::Problem(500, problem(applied)), applied)));
    for (kind, expected) in kinds {
        let failure = AttemptError { endpoint: "n:1".to_owned(), kind };
        assert_eq!(failure.applied(), expected, "{failure:?}");
        let of_call = [
            (
                ClientError::NotAccepted { attempts: 1, failures: vec![failure.clone()] },
                WasApplied::No,
            ),
            (ClientError::Unknown { attempts: 1, failures: vec![failure] }, WasApplied::Unknown),
        ];
        for (error, expected) in of_call {
            assert_eq!(error.applied(), expected, "{error:?}");
        }
    }
    assert_eq!(ClientError::InvalidArgument(String::new()).applied(), WasApplied::No);
    for applied in all {
        let endpoint = "n:1".to_owned();
        let refused = ClientError::Refused {
            endpoint: endpoint.clone(),
            status: 500,
            problem: problem(applied),
        };
        let malformed = ClientError::InvalidResponse { endpoint, detail: String::new(), applied };
        assert_eq!((refused.applied(), malformed.applied()), (applied, applied));
    }
}

#[tokio::test]
async fn an_invalid_response_makes_only_writes_unknown() {
    let html_page = || vec![reply(200, "<html>hello</html>")];
    let fake = FakeServer::start(html_page()).await;
    let written = client(&[&fake]).propose("m", "a", "start").await;
    assert_eq!(written.expect_err("it is none").applied(), WasApplied::Unknown);
    let fake = FakeServer::start(html_page()).await;
    assert_eq!(
        client(&[&fake]).machines().all().await.expect_err("it is none").applied(),
        WasApplied::No
    );
}

#[tokio::test]
async fn invalid_and_oversized_responses_are_errors() {
    check(vec![reply(200, "<html>hello</html>")], false, "malformed", 1).await;
    check(vec![reply(200, &"x".repeat(5000))], false, "unknown", 1).await;
}

#[tokio::test]
async fn retries_are_bounded() {
    let busy = reply(503, &problem("no_leader", "no"));
    check(vec![busy; 9], true, "not accepted", 3).await;
}

/// The client also tells the node how much time is left.
#[tokio::test]
#[ignore = "needs a long run"]
async fn the_call_timeout_covers_all_attempts() {
    let busy = reply(503, &problem("no_leader", "no"));
    for (script, applied) in
        [(vec![Step::Silence; 9], WasApplied::Unknown), (vec![busy; 9], WasApplied::No)]
    {
        let fake = FakeServer::start(script).await;
        let mut config = config_of(&[fake.address]);
        config.call_timeout = Some(SHORT_TIMEOUT);
        config.request_timeout = Duration::from_secs(3_600);
        config.retry.max_attempts = u32::MAX;
        config.retry.base_delay = Duration::from_secs(3_600);
        config.retry.max_delay = Duration::from_secs(3_600);
        let client = Client::new(config).expect("endpoints are given");
        let actual =
            tokio::time::timeout(DEADLINE, client.propose("m", "a", "start").key("k1")).await;
        let error = actual.expect("the call has an end").expect_err("nobody serves it");
        assert_eq!(error.applied(), applied, "{error:?}");
        assert!(client.waiting_time().is_none(), "no call is under way");
        let request = fake.seen().remove(0);
        let timeout = request.split_once("?timeout=").and_then(|(_, rest)| rest.split_once("ms "));
        let timeout = timeout.and_then(|(timeout, _)| timeout.parse::<u64>().ok());
        assert!(timeout.is_some_and(|timeout| (1..=2_700).contains(&timeout)), "{request}");
    }
}

/// Regression test: a call with a timeout of 1 ms reported "did not respond within 0 ms".
#[tokio::test]
async fn timeout_messages_never_say_zero() {
    let fake = FakeServer::start(vec![Step::Silence; 3]).await;
    let client = client(&[&fake]);
    for call_timeout in
        [Duration::from_micros(1), Duration::from_micros(900), Duration::from_millis(20)]
    {
        let error = client
            .with_timeout(call_timeout)
            .machines()
            .all()
            .await
            .expect_err("it is silent")
            .to_string();
        assert!(
            error.contains("did not respond within")
                || error.contains("before the request was sent"),
            "{error}"
        );
        assert!(!error.contains(" 0 ms"), "{error}");
    }
}

/// Regression test: a node gave the reason why it could not serve a read, but the error showed only
/// the timeout of the last retry.
#[tokio::test]
#[ignore = "needs a long run"]
async fn a_late_timeout_does_not_hide_the_error_response() {
    let fake =
        FakeServer::start(vec![reply(503, &problem("timed_out", "no")), Step::Silence]).await;
    let error = client(&[&fake]).with_timeout(SHORT_TIMEOUT).machines().all().await;
    let error = error.expect_err("it has no quorum").to_string();
    assert!(!error.contains("did not respond"), "{error}");
}

/// Regression test: with three dead nodes, the error message named only one of them.
#[tokio::test]
async fn connection_errors_name_every_endpoint() {
    let ports = [closed_port(), closed_port(), closed_port()];
    let addresses = ports.each_ref().map(|(_, address)| *address);
    let client = client_of(&addresses);
    let [a, b, c] = addresses;
    // After the first call the circuit breakers are open, and the second call sends nothing.
    for _ in 0..2 {
        let error = client.machines().all().await.expect_err("there is no listener");
        assert_eq!(error.applied(), WasApplied::No);
        assert_eq!(
            error.to_string(),
            format!("cannot connect to {a}, {b}, {c}: connection refused")
        );
    }
}

#[tokio::test]
async fn a_dead_endpoint_is_skipped() {
    let (_socket, dead) = closed_port();
    let alive = FakeServer::start(vec![reply(200, r#"{"machines":[]}"#)]).await;
    let list =
        client_of(&[dead, alive.address]).machines().all().await.expect("the other one responds");
    assert!(list.is_empty());
}

/// A node that hangs delays a call only by `hedge_after`, and its circuit breaker opens.
#[tokio::test]
async fn a_silent_endpoint_is_hedged() {
    let hung = FakeServer::start(vec![Step::Silence; 3]).await;
    let lives = FakeServer::start(vec![reply(200, COMMITTED); 6]).await;
    let mut config = config_of(&[hung.address, lives.address]);
    config.request_timeout = Duration::from_secs(3_600);
    config.hedge_after = Some(Duration::from_millis(20));
    config.breaker.base_open_time = Duration::from_secs(3_600);
    config.breaker.max_open_time = Duration::from_secs(3_600);
    let client = Client::new(config).expect("endpoints are given");
    for n in 0..6 {
        client.propose("m", "a", "start").key(format!("k{n}")).await.expect("one of two responds");
    }
    assert_eq!(lives.seen().len(), 6);
    let asked = hung.seen();
    let served = lives.seen();
    assert!((1..=3).contains(&asked.len()), "three silences in a row open its breaker: {asked:?}");
    assert!(asked[0].contains("idempotency-key: k0") && served[0].contains("idempotency-key: k0"));
}

/// The first endpoint may still apply the write, so the second one's refusal does not mean "not
/// applied".
#[tokio::test]
async fn a_refusal_is_unknown_while_another_attempt_is_in_flight() {
    let hung = FakeServer::start(vec![Step::Silence]).await;
    let refuses = FakeServer::start(vec![reply(413, &problem("too_large", "no"))]).await;
    let mut config = config_of(&[hung.address, refuses.address]);
    config.hedge_after = Some(Duration::from_millis(20));
    let client = Client::new(config).expect("endpoints are given");
    let error = client.propose("m", "a", "start").key("k1").await.expect_err("it is refused");
    assert!(matches!(error, ClientError::Unknown { .. }), "{error:?}");
    assert_eq!(error.applied(), WasApplied::Unknown);
    // The age counts from the first attempt.
    let age_ms = |request: &str| {
        let value = request.split("quorate-age-ms: ").nth(1).and_then(|rest| rest.lines().next());
        value.expect("a request with a key tells its age").trim().parse::<u64>().expect("a number")
    };
    assert!(age_ms(&hung.seen()[0]) < age_ms(&refuses.seen()[0]));
}

/// A write without a request id could be applied twice. So if its endpoint hangs, the client must
/// report "unknown" and not try another endpoint.
#[tokio::test]
#[ignore = "needs a long run"]
async fn non_idempotent_writes_are_not_hedged() {
    let hung = FakeServer::start(vec![Step::Silence]).await;
    let lives = FakeServer::start(vec![reply(200, COMMITTED)]).await;
    let mut config = config_of(&[hung.address, lives.address]);
    config.hedge_after = Some(Duration::from_millis(1));
    config.request_timeout = SHORT_TIMEOUT;
    let client = Client::new(config).expect("endpoints are given");
    let error = client.propose("m", "a", "start").await.expect_err("it is silent");
    assert!(matches!(error, ClientError::Unknown { attempts: 1, .. }), "{error:?}");
    assert!(lives.seen().is_empty());
}

/// Regression test: the first endpoint was a node that was cut off or suspended. `cluster status`
/// said that there was no leader, and the outcome of `cluster remove` was unknown, although the
/// other nodes worked.
#[tokio::test]
#[ignore = "needs a long run"]
async fn admin_calls_go_to_a_node_that_reaches_the_leader() {
    let alone =
        r#"{"members":[],"failed":[{"id":1,"reason":"refused"},{"id":2,"reason":"refused"}]}"#;
    let whole = r#"{"leader":2,"members":[],"failed":[]}"#;
    for bad in [reply(200, alone), Step::Silence] {
        let cut_off = FakeServer::start(vec![bad.clone(), bad]).await;
        let works = FakeServer::start(vec![
            reply(200, whole),
            reply(200, whole),
            reply(200, r#"{"id":3}"#),
        ])
        .await;
        let mut config = config_of(&[cut_off.address, works.address]);
        // On a busy host, a shorter delay would hedge against the working node, and use up its script.
        config.hedge_after = Some(Duration::from_secs(2));
        let client = Client::new(config).expect("endpoints are given");
        assert_eq!(
            client.cluster().await.expect("one of two responds").leader,
            Some(NodeId::new(2))
        );
        assert_eq!(
            client.remove_member(NodeId::new(3)).await.expect("one of two responds").id.get(),
            3
        );
        let changes = |fake: &FakeServer| {
            fake.seen().iter().filter(|seen| seen.starts_with("DELETE ")).count()
        };
        assert_eq!((changes(&cut_off), changes(&works)), (0, 1));
    }
}

#[tokio::test]
async fn reads_are_retried_and_never_unknown() {
    let fake = FakeServer::start(vec![Step::HangUp, reply(200, r#"{"machines":[]}"#)]).await;
    client(&[&fake]).machines().all().await.expect("the second attempt succeeds");
    let fake = FakeServer::start(vec![Step::HangUp; 3]).await;
    let error = client(&[&fake]).machines().all().await.expect_err("every attempt fails");
    assert!(matches!(error, ClientError::NotAccepted { .. }), "{error:?}");
}

#[tokio::test]
async fn a_removed_node_is_skipped() {
    let gone = problem("removed", "no");
    let removed = FakeServer::start(vec![reply(503, &gone), reply(503, &gone)]).await;
    let member =
        FakeServer::start(vec![reply(200, COMMITTED), reply(200, r#"{"machines":[]}"#)]).await;
    let client = client(&[&removed, &member]);
    client.propose("m", "a", "start").await.expect("the member responds");
    client.machines().all().await.expect("the member responds");
    assert_eq!(member.seen().len(), 2);
}

#[tokio::test]
async fn an_unready_node_is_skipped() {
    let waits = problem("not_ready", "no");
    let behind = FakeServer::start(vec![reply(503, &waits), reply(503, &waits)]).await;
    let ready = FakeServer::start(vec![reply(200, r#"{"ok":true}"#)]).await;
    assert!(client(&[&behind, &ready]).ready().await.expect("the other one is ready").ok);
    let error = client(&[&behind]).live().await.expect_err("it is the only one");
    assert_eq!(error.applied(), WasApplied::No);
}

#[tokio::test]
async fn an_invalid_key_is_refused_before_sending() {
    for key in [
        String::new(),
        "k".repeat(65),
        "line\nbreak".to_owned(),
        "ключ".to_owned(),
        " k".to_owned(),
    ] {
        let fake = FakeServer::start(vec![reply(200, COMMITTED)]).await;
        let result = client(&[&fake]).propose("m", "a", "start").key(key).await;
        let Err(ClientError::InvalidArgument(message)) = result else { panic!("{result:?}") };
        assert!(message.starts_with("invalid key"), "{message}");
        assert!(fake.seen().is_empty());
    }
}

#[tokio::test]
async fn writes_get_a_key_by_default() {
    let fake =
        FakeServer::start(vec![Step::HangUp, reply(200, COMMITTED), reply(200, COMMITTED)]).await;
    let endpoints = Endpoint::parse_list(&fake.address.to_string()).expect("an address");
    let client = Client::new(ClientConfig::new(endpoints)).expect("endpoints are given");
    for _ in 0..2 {
        client.propose("m", "a", "start").await.expect("a response");
    }
    let seen = fake.seen();
    let key = |at: usize| {
        seen[at].lines().find(|line| line.starts_with("idempotency-key:")).expect("a key")
    };
    assert!(key(0) == key(1) && key(1) != key(2), "{seen:?}");
}

/// Sends two proposals without an idempotency key. Returns the `WasApplied` of the second proposal
/// if it fails, and all requests that the server saw.
async fn two_calls(
    script: Vec<Step>,
    change: fn(&mut ClientConfig),
) -> (Option<WasApplied>, Vec<String>) {
    let fake = FakeServer::start(script).await;
    let mut config = config_of(&[fake.address]);
    change(&mut config);
    let client = Client::new(config).expect("endpoints are given");
    client.propose("m", "a", "start").await.expect("the first response");
    // The pool takes the connection back in a background task.
    tokio::time::sleep(Duration::from_millis(50)).await;
    let second = client.propose("m", "b", "start").await;
    (second.err().map(|error| error.applied()), fake.seen())
}

#[tokio::test]
async fn connections_are_reused_and_no_request_is_written_twice() {
    let keep = || Step::Keep(COMMITTED);
    let close = || Step::Reply(200, COMMITTED.to_owned());
    for first in [keep(), close()] {
        let (applied, seen) = two_calls(vec![first, close()], |_| ()).await;
        assert!(applied.is_none() && seen[1].contains("host: 127.0.0.1:"), "{seen:?}");
    }
    let (applied, seen) = two_calls(vec![keep(), Step::HangUp, close()], |_| ()).await;
    assert_eq!((applied, seen.len()), (Some(WasApplied::Unknown), 2));
    let limits: [fn(&mut ClientConfig); 2] =
        [|config| config.idle_timeout = Duration::ZERO, |config| config.max_idle_connections = 0];
    for limit in limits {
        let (applied, seen) = two_calls(vec![keep(), Step::HangUp, close()], limit).await;
        assert_eq!(
            (applied, &*seen[1]),
            (None, ""),
            "the first connection ends without another request"
        );
    }
}

fn job(fields: &str) -> Step {
    let rest = r#""outcome":"accepted","id":7,"machine":"m","kind":"migrate","action":"migrate",
        "started_ms":1,"scanned":2,"changed":2,"ignored":0,"deferred":0,"failed":0,
        "failures":[],"rows":[]"#;
    reply(200, &format!("{{{fields},{rest}}}"))
}

#[tokio::test]
async fn a_dry_run_follows_its_cursor() {
    let script = vec![job(r#""status":"running","cursor":"c""#), job(r#""status":"completed""#)];
    let fake = FakeServer::start(script).await;
    let request = Migrate { dry_run: true, ..Migrate::default() };
    client(&[&fake]).migrate("m", &request).await.expect("a result");
    assert!(fake.seen()[1].contains(r#""cursor":"c""#), "{:?}", fake.seen());
}

#[tokio::test]
async fn a_failed_wait_for_a_job_does_not_claim_that_nothing_was_applied() {
    let script = vec![job(r#""status":"running""#), reply(403, &problem("forbidden", "no"))];
    let fake = FakeServer::start(script).await;
    let error =
        client(&[&fake]).migrate("m", &Migrate::default()).await.expect_err("the read fails");
    assert_eq!(error.applied(), WasApplied::Unknown);
    assert_eq!(error.problem().map(|problem| problem.code), Some(ProblemCode::Forbidden));
}

#[tokio::test]
async fn a_transaction_that_completes_a_task_waits_for_its_instance() {
    let rejected = |code| {
        reply(409, &format!(r#"{{"outcome":"rejected","step":0,"code":"{code}","detail":""}}"#))
    };
    let busy = reply(429, &problem("instance_busy", "no"));
    let fake =
        FakeServer::start(vec![rejected("machine_suspended"), busy, rejected("lease_lost")]).await;
    let client = Client::new(config_of(&[fake.address]).with_retry(RetryPolicy::never())).unwrap();
    let lease = "l-5be0cd19137e2179-815.1".parse().unwrap();
    let error = client.transact([Write::complete_task("m", lease, ())]).key("k").await.unwrap_err();
    assert_eq!(error.rejection().unwrap().code.as_str(), "lease_lost");
}
