//! Calls to a fake server: the retries, their request ids, and the errors.

use std::net::SocketAddr;
use std::time::Duration;

use quorate_api::batch::{BatchAnswer, Mutation};
use quorate_api::feed::EventFilter;
use quorate_api::outcome::Outcome;
use quorate_api::problem::{Problem, ProblemCode, WasApplied};
use quorate_api::proposal::Propose;
use quorate_client::{
    AttemptError, AttemptErrorKind, Client, ClientConfig, ClientError, Endpoint, RequestId, RetryPolicy,
    WriteOptions,
};

use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::fake::{FakeServer, Step, closed_port};

const COMMITTED: &str = r#"{"outcome":"committed","event":"start","from":"Init","to":"Running","revision":2,
    "version":1,"index":9,"term":1}"#;
const REJECTED: &str = r#"{"outcome":"rejected","code":"no_transition","detail":"no","state":"Init","allowed":["start"],
    "revision":1,"version":1,"index":9,"term":1}"#;

fn problem(code: &str, applied: &str) -> String {
    format!(r#"{{"code":"{code}","detail":"because","hint":"wait","applied":"{applied}"}}"#)
}

fn client(fakes: &[&FakeServer]) -> Client {
    client_of(&fakes.iter().map(|fake| fake.address).collect::<Vec<_>>())
}

fn client_of(addresses: &[SocketAddr]) -> Client {
    Client::new(config_of(addresses)).expect("endpoints are given")
}

/// The timeout when an answer is expected. It is long, because its only purpose is to end a test that hangs.
const DEADLINE: Duration = Duration::from_secs(180);
/// The timeout in tests where the server leaves a request unanswered. It is long enough for real answers, even on a busy machine.
const SHORT_TIMEOUT: Duration = Duration::from_secs(3);

fn config_of(addresses: &[SocketAddr]) -> ClientConfig {
    let endpoints =
        addresses.iter().map(|address| Endpoint::parse(&address.to_string()).expect("an address"));
    let retry = RetryPolicy { max_attempts: 3, base_delay: Duration::ZERO, max_delay: Duration::ZERO };
    let mut config = ClientConfig { retry, ..ClientConfig::new(endpoints.collect()) };
    config.request_timeout = DEADLINE;
    config.max_response_bytes = 1024;
    config.generate_keys = false;
    config
}

/// Proposes once to a fake server that follows the script `script`. Checks the result and the number of requests.
async fn check(script: Vec<Step>, with_key: bool, expected: &str, requests: usize) {
    let actual = format!("{script:?}, key: {with_key}");
    let silence = script.iter().any(|step| matches!(step, Step::Silence));
    let fake = FakeServer::start(script).await;
    let request_timeout = if silence { SHORT_TIMEOUT } else { DEADLINE };
    let client = Client::new(ClientConfig { request_timeout, ..config_of(&[fake.address]) });
    let client = client.expect("endpoints are given");
    let request_id = with_key.then(|| RequestId::Key("k1".to_owned()));
    let options = WriteOptions { request_id, ..WriteOptions::default() };
    let start = Propose { event: Some("start".to_owned()), ..Propose::default() };
    let result = client.propose("m", "a/ü", &start, &options).await;
    let word = match &result {
        Ok(response) => match response.outcome {
            Outcome::Created(_) => "created",
            Outcome::Committed(_) => "committed",
            Outcome::Ignored(_) => "ignored",
            Outcome::Rejected(_) => "rejected",
        },
        Err(ClientError::InvalidArgument(_)) => "invalid",
        Err(ClientError::NotAccepted { .. }) => "not accepted",
        Err(ClientError::Unknown { .. }) => "unknown",
        Err(ClientError::Refused { .. }) => "refused",
        Err(ClientError::InvalidResponse { .. }) => "malformed",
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

fn reply(status: u16, body: &str) -> Step {
    Step::Reply(status, body.to_owned())
}

#[tokio::test]
async fn an_outcome_is_an_answer_whether_yes_or_no() {
    check(vec![reply(200, COMMITTED)], true, "committed", 1).await;
    check(vec![reply(409, REJECTED)], true, "rejected", 1).await;
}

#[tokio::test]
async fn what_was_not_accepted_is_sent_again_even_without_a_request_id() {
    let busy = reply(503, &problem("no_leader", "no"));
    check(vec![busy.clone(), busy, reply(200, COMMITTED)], false, "committed", 3).await;
    let no_room = reply(503, &problem("disk_full", "no"));
    check(vec![no_room, reply(200, COMMITTED)], false, "committed", 2).await;
    let full = reply(429, &problem("overloaded", "no"));
    check(vec![full, reply(200, COMMITTED)], false, "committed", 2).await;
}

#[tokio::test]
async fn a_lost_answer_is_sent_again_only_with_the_same_request_id() {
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
async fn unknown_stays_unknown_when_later_attempts_are_refused() {
    let busy = reply(503, &problem("no_leader", "no"));
    check(vec![Step::HangUp, busy.clone(), busy], true, "unknown", 3).await;
    check(vec![Step::HangUp, reply(400, &problem("invalid_argument", "no"))], true, "unknown", 2).await;
}

#[tokio::test]
async fn a_final_no_is_not_repeated() {
    check(vec![reply(400, &problem("invalid_argument", "no"))], true, "refused", 1).await;
    check(vec![reply(504, &problem("request_id_expired", "yes"))], true, "refused", 1).await;
    check(vec![reply(501, &problem("not_supported", "no"))], true, "refused", 1).await;
}

/// An error response can say that the call was applied. The client must not retry after such an error, because a failed retry could wrongly report
/// "not accepted".
#[tokio::test]
async fn what_happened_is_told_as_applied_and_not_sent_again() {
    let applied = reply(500, &problem("internal", "yes"));
    check(vec![applied.clone(), applied.clone()], true, "refused", 1).await;
    let fake = FakeServer::start(vec![Step::HangUp, applied]).await;
    let options =
        WriteOptions { request_id: Some(RequestId::Key("k1".to_owned())), ..WriteOptions::default() };
    let start = Propose { event: Some("start".to_owned()), ..Propose::default() };
    let error = client(&[&fake]).propose("m", "a", &start, &options).await.expect_err("no answer comes");
    assert_eq!(error.applied(), WasApplied::Yes, "also after an attempt of unknown applied: {error:?}");
}

/// Each `AttemptErrorKind` and each `ClientError` must report the correct `WasApplied`: not accepted, unknown or applied.
#[test]
fn every_failure_says_what_the_call_may_have_done() {
    let problem = |applied| Box::new(Problem { applied, ..Problem::new(ProblemCode::Internal, "d", "h") });
    let all = [WasApplied::No, WasApplied::Unknown, WasApplied::Yes];
    let mut kinds = vec![
        (AttemptErrorKind::ConnectionRefused, WasApplied::No),
        (AttemptErrorKind::Unreachable(String::new()), WasApplied::No),
        (AttemptErrorKind::TimedOut(1), WasApplied::Unknown),
        (AttemptErrorKind::ConnectionLost(String::new()), WasApplied::Unknown),
        (AttemptErrorKind::ResponseTooLarge(1), WasApplied::Unknown),
        (AttemptErrorKind::Status(502), WasApplied::Unknown),
    ];
    kinds.extend(all.map(|applied| (AttemptErrorKind::Problem(500, problem(applied)), applied)));
    for (kind, expected) in kinds {
        // A new `AttemptErrorKind` variant breaks this match, as a reminder to add the variant to `kinds`.
        match &kind {
            AttemptErrorKind::ConnectionRefused
            | AttemptErrorKind::Unreachable(_)
            | AttemptErrorKind::TimedOut(_)
            | AttemptErrorKind::ConnectionLost(_)
            | AttemptErrorKind::ResponseTooLarge(_)
            | AttemptErrorKind::Status(_)
            | AttemptErrorKind::Problem(..) => {}
        }
        let failure = AttemptError { endpoint: "n:1".to_owned(), kind };
        assert_eq!(failure.applied(), expected, "{failure:?}");
        let of_call = [
            (ClientError::NotAccepted { attempts: 1, failures: vec![failure.clone()] }, WasApplied::No),
            (ClientError::Unknown { attempts: 1, failures: vec![failure] }, WasApplied::Unknown),
        ];
        for (error, expected) in of_call {
            assert_eq!(error.applied(), expected, "{error:?}");
        }
    }
    assert_eq!(ClientError::InvalidArgument(String::new()).applied(), WasApplied::No);
    for applied in all {
        let endpoint = "n:1".to_owned();
        let refused =
            ClientError::Refused { endpoint: endpoint.clone(), status: 500, problem: problem(applied) };
        let malformed = ClientError::InvalidResponse { endpoint, detail: String::new(), applied };
        assert_eq!((refused.applied(), malformed.applied()), (applied, applied));
    }
}

#[tokio::test]
async fn an_answer_of_a_stranger_leaves_a_write_unknown_and_a_read_not() {
    let stranger = || vec![reply(200, "<html>hello</html>")];
    let start = Propose { event: Some("start".to_owned()), ..Propose::default() };
    let fake = FakeServer::start(stranger()).await;
    let written = client(&[&fake]).propose("m", "a", &start, &WriteOptions::default()).await;
    assert_eq!(written.expect_err("it is none").applied(), WasApplied::Unknown);
    let fake = FakeServer::start(stranger()).await;
    assert_eq!(
        client(&[&fake]).machines(None, None).await.expect_err("it is none").applied(),
        WasApplied::No
    );
}

#[tokio::test]
async fn an_answer_of_a_stranger_is_named_and_a_huge_one_is_not_taken() {
    check(vec![reply(200, "<html>hello</html>")], false, "malformed", 1).await;
    check(vec![reply(200, &"x".repeat(5000))], false, "unknown", 1).await;
}

#[tokio::test]
async fn attempts_have_an_end() {
    let busy = reply(503, &problem("no_leader", "no"));
    check(vec![busy; 9], true, "not accepted", 3).await;
}

/// Regression test: without a quorum a command needed a minute to fail (Q13). Now the time limit of a call holds for all its
/// attempts, and the client tells the nodes how much time is left.
#[tokio::test]
async fn a_call_ends_when_its_own_time_is_over() {
    let busy = reply(503, &problem("no_leader", "no"));
    for (script, applied) in [(vec![Step::Silence; 9], WasApplied::Unknown), (vec![busy; 9], WasApplied::No)]
    {
        let fake = FakeServer::start(script).await;
        let mut config = config_of(&[fake.address]);
        config.call_timeout = Some(SHORT_TIMEOUT);
        config.request_timeout = Duration::from_secs(3_600);
        config.retry.max_attempts = u32::MAX;
        config.retry.base_delay = Duration::from_secs(3_600);
        config.retry.max_delay = Duration::from_secs(3_600);
        let client = Client::new(config).expect("endpoints are given");
        let options = WriteOptions { request_id: Some(RequestId::random()), ..WriteOptions::default() };
        let start = Propose { event: Some("start".to_owned()), ..Propose::default() };
        let actual = tokio::time::timeout(DEADLINE, client.propose("m", "a", &start, &options)).await;
        let error = actual.expect("the call has an end").expect_err("nobody serves it");
        assert_eq!(error.applied(), applied, "{error:?}");
        assert!(client.waiting().is_none(), "no call is under way");
        let request = fake.seen().remove(0);
        let timeout = request.split_once("?timeout=").and_then(|(_, rest)| rest.split_once("ms "));
        let timeout = timeout.and_then(|(timeout, _)| timeout.parse::<u64>().ok());
        assert!(timeout.is_some_and(|timeout| (1..=2_700).contains(&timeout)), "{request}");
    }
}

/// Regression test: a call with a timeout of 1 ms reported "did not answer within 0 ms".
#[tokio::test]
async fn the_message_of_a_timeout_never_says_zero() {
    let fake = FakeServer::start(vec![Step::Silence; 3]).await;
    let client = client(&[&fake]);
    for call_timeout in [Duration::from_micros(1), Duration::from_micros(900), Duration::from_millis(20)] {
        let error = client
            .with_timeout(call_timeout)
            .machines(None, None)
            .await
            .expect_err("it is silent")
            .to_string();
        assert!(error.contains("did not answer within") || error.contains("no time left"), "{error}");
        assert!(!error.contains(" 0 ms"), "{error}");
    }
}

/// Regression test: a node gave the reason why it could not serve a read, but the error showed only the timeout of the last retry.
#[tokio::test]
async fn a_timeout_at_the_end_does_not_hide_the_reason_that_the_node_gave() {
    let fake = FakeServer::start(vec![reply(503, &problem("timed_out", "no")), Step::Silence]).await;
    let error = client(&[&fake]).with_timeout(SHORT_TIMEOUT).machines(None, None).await;
    let error = error.expect_err("it has no quorum").to_string();
    assert!(!error.contains("did not answer"), "{error}");
}

/// Regression test: with three dead nodes, the error message named only one of them.
#[tokio::test]
async fn without_a_listener_the_failure_names_every_endpoint() {
    let ports = [closed_port(), closed_port(), closed_port()];
    let addresses = ports.each_ref().map(|(_, address)| *address);
    let client = client_of(&addresses);
    let [a, b, c] = addresses;
    // After the first call the circuit breakers are open, and the second call sends nothing.
    for _ in 0..2 {
        let error = client.machines(None, None).await.expect_err("there is no listener");
        assert_eq!(error.applied(), WasApplied::No);
        assert_eq!(error.to_string(), format!("no listener at {a}, {b}, {c} (connection refused)"));
        assert!(error.hint().is_some_and(|hint| hint.contains("quorate dev")), "{:?}", error.hint());
    }
}

#[tokio::test]
async fn a_dead_endpoint_is_passed_over_at_once() {
    let (_socket, dead) = closed_port();
    let alive = FakeServer::start(vec![reply(200, r#"{"machines":[]}"#)]).await;
    let list = client_of(&[dead, alive.address]).machines(None, None).await.expect("the other one answers");
    assert!(list.machines.is_empty());
}

/// A node that hangs delays a call only by `hedge_after`, and its circuit breaker opens.
#[tokio::test]
async fn a_silent_endpoint_is_not_waited_for_when_another_answers() {
    let hung = FakeServer::start(vec![Step::Silence; 3]).await;
    let lives = FakeServer::start(vec![reply(200, COMMITTED); 6]).await;
    let mut config = config_of(&[hung.address, lives.address]);
    config.request_timeout = Duration::from_secs(3_600);
    config.hedge_after = Duration::from_millis(20);
    config.breaker.base_open_time = Duration::from_secs(3_600);
    config.breaker.max_open_time = Duration::from_secs(3_600);
    let client = Client::new(config).expect("endpoints are given");
    let start = Propose { event: Some("start".to_owned()), ..Propose::default() };
    for n in 0..6 {
        let request_id = Some(RequestId::Key(format!("k{n}")));
        let options = WriteOptions { request_id, ..WriteOptions::default() };
        client.propose("m", "a", &start, &options).await.expect("one of two answers");
    }
    assert_eq!(lives.seen().len(), 6);
    let (asked, answered) = (hung.seen(), lives.seen());
    assert!((1..=3).contains(&asked.len()), "three silences in a row open its breaker: {asked:?}");
    assert!(asked[0].contains("idempotency-key: k0") && answered[0].contains("idempotency-key: k0"));
}

/// The first endpoint has not answered and may still apply the call. So the refusal of the second endpoint does not mean "not accepted". Known bug Q03.
#[tokio::test]
async fn a_refusal_is_no_answer_for_an_attempt_that_is_still_open() {
    let hung = FakeServer::start(vec![Step::Silence]).await;
    let refuses = FakeServer::start(vec![reply(413, &problem("too_large", "no"))]).await;
    let mut config = config_of(&[hung.address, refuses.address]);
    config.hedge_after = Duration::from_millis(20);
    let client = Client::new(config).expect("endpoints are given");
    let options =
        WriteOptions { request_id: Some(RequestId::Key("k1".to_owned())), ..WriteOptions::default() };
    let error = client.propose("m", "a", &Propose::default(), &options).await.expect_err("it is refused");
    assert!(matches!(error, ClientError::Unknown { .. }), "{error:?}");
    assert_eq!(error.applied(), WasApplied::Unknown);
    // The header `Quorate-Age-Ms` is the time since the first attempt, so it must be higher in the second attempt (Q02).
    let age_ms = |request: &str| {
        let value = request.split("quorate-age-ms: ").nth(1).and_then(|rest| rest.lines().next());
        value.expect("a request with a key tells its age").trim().parse::<u64>().expect("a number")
    };
    assert!(age_ms(&hung.seen()[0]) < age_ms(&refuses.seen()[0]));
}

/// A write without a request id could be applied twice. So if its endpoint hangs, the client must report "unknown" and not try another endpoint.
#[tokio::test]
async fn a_call_that_may_not_be_repeated_is_sent_to_one_endpoint_only() {
    let hung = FakeServer::start(vec![Step::Silence]).await;
    let lives = FakeServer::start(vec![reply(200, COMMITTED)]).await;
    let mut config = config_of(&[hung.address, lives.address]);
    config.hedge_after = Duration::from_millis(1);
    config.request_timeout = SHORT_TIMEOUT;
    let start = Propose { event: Some("start".to_owned()), ..Propose::default() };
    let client = Client::new(config).expect("endpoints are given");
    let error = client.propose("m", "a", &start, &WriteOptions::default()).await.expect_err("it is silent");
    assert!(matches!(error, ClientError::Unknown { attempts: 1, .. }), "{error:?}");
    assert!(lives.seen().is_empty());
}

/// Regression test: the first endpoint was a node that was cut off or suspended. `cluster status` said that there was no
/// leader, and the outcome of `cluster remove` was unknown, although the other nodes worked.
#[tokio::test]
async fn a_change_of_the_cluster_goes_to_a_node_that_reaches_the_leader() {
    let alone = r#"{"members":[],"failed":[{"id":1,"reason":"refused"},{"id":2,"reason":"refused"}]}"#;
    let whole = r#"{"leader":2,"members":[],"failed":[]}"#;
    for bad in [reply(200, alone), Step::Silence] {
        let cut_off = FakeServer::start(vec![bad.clone(), bad]).await;
        let works =
            FakeServer::start(vec![reply(200, whole), reply(200, whole), reply(200, r#"{"id":3}"#)]).await;
        let mut config = config_of(&[cut_off.address, works.address]);
        config.hedge_after = Duration::from_millis(20);
        let client = Client::new(config).expect("endpoints are given");
        assert_eq!(client.cluster().await.expect("one of two answers").leader, Some(2));
        assert_eq!(client.remove_member(3).await.expect("one of two answers").id, 3);
        let changes =
            |fake: &FakeServer| fake.seen().iter().filter(|seen| seen.starts_with("DELETE ")).count();
        assert_eq!((changes(&cut_off), changes(&works)), (0, 1));
    }
}

#[tokio::test]
async fn a_read_is_repeated_and_its_failure_is_never_unknown() {
    let fake = FakeServer::start(vec![Step::HangUp, reply(200, r#"{"machines":[]}"#)]).await;
    client(&[&fake]).machines(None, None).await.expect("the second attempt is answered");
    let fake = FakeServer::start(vec![Step::HangUp; 3]).await;
    let error = client(&[&fake]).machines(None, None).await.expect_err("every attempt fails");
    assert!(matches!(error, ClientError::NotAccepted { .. }), "{error:?}");
}

/// If a node replies that it is no longer a member of the cluster, the client tries the next endpoint. This holds for reads and writes. Known bug Q11.
#[tokio::test]
async fn a_removed_node_is_passed_over() {
    let gone = problem("removed", "no");
    let removed = FakeServer::start(vec![reply(503, &gone), reply(503, &gone)]).await;
    let member = FakeServer::start(vec![reply(200, COMMITTED), reply(200, r#"{"machines":[]}"#)]).await;
    let client = client(&[&removed, &member]);
    let start = Propose { event: Some("start".to_owned()), ..Propose::default() };
    client.propose("m", "a", &start, &WriteOptions::default()).await.expect("the member answers");
    client.machines(None, None).await.expect("the member answers");
    assert_eq!(member.seen().len(), 2);
}

#[tokio::test]
async fn a_node_that_is_not_ready_is_passed_over() {
    let waits = problem("not_ready", "no");
    let behind = FakeServer::start(vec![reply(503, &waits), reply(503, &waits)]).await;
    let ready = FakeServer::start(vec![reply(200, r#"{"ok":true}"#)]).await;
    assert!(client(&[&behind, &ready]).ready().await.expect("the other one is ready").ok);
    let error = client(&[&behind]).live().await.expect_err("it is the only one");
    assert_eq!(error.applied(), WasApplied::No);
}

#[tokio::test]
async fn a_key_that_cannot_be_sent_is_refused_before_anything_leaves() {
    for key in [String::new(), "k".repeat(65), "line\nbreak".to_owned(), "ключ".to_owned(), " k".to_owned()]
    {
        let fake = FakeServer::start(vec![reply(200, COMMITTED)]).await;
        let options = WriteOptions { request_id: Some(RequestId::Key(key)), ..WriteOptions::default() };
        let result = client(&[&fake]).propose("m", "a", &Propose::default(), &options).await;
        let Err(ClientError::InvalidArgument(message)) = result else { panic!("{result:?}") };
        assert!(message.starts_with("invalid key"), "{message}");
        assert!(fake.seen().is_empty());
    }
}

/// If the client retried a batch, a proposal in it without an idempotency key could be applied twice.
#[tokio::test]
async fn a_batch_is_sent_again_only_if_each_line_has_a_key() {
    let line = |key: Option<&str>| Mutation {
        machine: "m".to_owned(),
        id: "a".to_owned(),
        event: Some("start".to_owned()),
        key: key.map(str::to_owned),
        ..Mutation::default()
    };
    let committed = |line: u64| format!("{{\"line\":{line},{}\n", COMMITTED[1..].replace('\n', ""));
    for (key, requests) in [(Some("k2"), 2), (None, 1)] {
        let fake = FakeServer::start(vec![Step::HangUp, reply(200, &(committed(1) + &committed(2)))]).await;
        let actual = client(&[&fake]).propose_all(&[line(Some("k1")), line(key)]).await;
        assert_eq!((fake.seen().len(), actual.is_ok()), (requests, key.is_some()), "{actual:?}");
    }
    // After a cut, the line without a key is not sent again, and the next line of its instance must not overtake it.
    let fake = FakeServer::start(vec![reply(200, &committed(1)), reply(200, &committed(1))]).await;
    let other = Mutation { id: "b".to_owned(), ..line(Some("k4")) };
    let actual = client(&[&fake]).propose_all(&[line(Some("k1")), line(None), line(Some("k3")), other]).await;
    let fates = actual.expect("some lines have a response").into_iter().map(|response| match response {
        BatchAnswer::Outcome(_) => WasApplied::Yes,
        BatchAnswer::Problem(problem) => problem.applied,
    });
    assert_eq!(
        fates.collect::<Vec<_>>(),
        [WasApplied::Yes, WasApplied::Unknown, WasApplied::Unknown, WasApplied::Yes]
    );
    assert!(fake.seen()[1].contains("k4") && !fake.seen()[1].contains("k3"), "{:?}", fake.seen());
}

#[tokio::test]
async fn by_default_a_write_without_a_request_id_gets_a_key_for_its_retries() {
    let fake = FakeServer::start(vec![Step::HangUp, reply(200, COMMITTED), reply(200, COMMITTED)]).await;
    let endpoints = Endpoint::parse_list(&fake.address.to_string()).expect("an address");
    let client = Client::new(ClientConfig::new(endpoints)).expect("endpoints are given");
    for _ in 0..2 {
        client.propose("m", "a", &Propose::default(), &WriteOptions::default()).await.expect("a response");
    }
    let seen = fake.seen();
    let key = |at: usize| seen[at].lines().find(|line| line.starts_with("idempotency-key:")).expect("a key");
    assert!(key(0) == key(1) && key(1) != key(2), "{seen:?}");
}

/// An event of the feed as a server sends it.
fn event(index: u64, id: &str) -> String {
    format!(
        "id: 00000007-{index}.0\ndata: {{\"position\":\"00000007-{index}.0\",\"machine\":\"m\",\"id\":\"{id}\",\"outcome\":\"created\",\
         \"to\":\"Init\",\"revision\":1,\"version\":1,\"index\":{index},\"term\":1,\"time_ms\":1}}\n\n"
    )
}

#[tokio::test]
async fn a_feed_that_breaks_within_an_event_has_it_once() {
    let begin = "retry: 1000\nid: 00000007-4.0\n\n";
    let broken = format!("{begin}{}", event(5, "a"));
    // Cut the stream just before the empty line that would complete the event.
    let broken = broken.strip_suffix('\n').expect("it ends with an empty line");
    let whole = format!("{begin}{}{}", event(5, "a"), event(6, "b"));
    let fake = FakeServer::start(vec![reply(200, broken), reply(200, &whole)]).await;
    let mut watch = client(&[&fake]).watch(EventFilter::default(), None);
    for index in [5, 6] {
        assert_eq!(watch.next().await.expect("an event").position.place.index, index);
    }
    assert!(fake.seen()[1].contains("from=00000007-4.0"), "{:?}", fake.seen());
}

#[tokio::test]
async fn a_watch_continues_on_another_node_and_reports_when_none_serves_it() {
    let end = format!("event: end\ndata: {}\n\n", problem("no_leader", "no"));
    let first = FakeServer::start(vec![
        reply(200, &format!("{}{end}", event(5, "a"))),
        reply(200, &event(6, "first")),
    ])
    .await;
    let second = FakeServer::start(vec![reply(200, &event(6, "second"))]).await;
    let mut watch = client(&[&first, &second]).watch(EventFilter::default(), None);
    for id in ["a", "second"] {
        assert_eq!(watch.next().await.expect("an event").id.as_deref(), Some(id));
    }
    assert!(second.seen()[0].contains("from=00000007-5.0"), "{:?}", second.seen());

    let (_socket, deaf) = closed_port();
    let mut watch = client_of(&[deaf])
        .with_timeout(Duration::from_millis(100))
        .watch(EventFilter::default(), watch.position());
    let error =
        tokio::time::timeout(DEADLINE, watch.next()).await.expect("it gives up").expect_err("no node runs");
    assert!(matches!(error, ClientError::NotAccepted { .. }), "{error}");
    assert_eq!(watch.position(), "00000007-6.0".parse().ok());
}

#[tokio::test]
async fn a_letter_of_an_event_that_arrives_in_two_parts_stays_whole() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = listener.local_addr().expect("a bound socket has an address");
    tokio::spawn(async move {
        let (mut stream, _) = listener.accept().await.expect("the client connects");
        assert!(stream.read(&mut [0; 4096]).await.expect("a request") > 0);
        let text = format!("HTTP/1.1 200 OK\r\nconnection: close\r\n\r\n{}", event(5, "é"));
        let (one, other) = text.as_bytes().split_at(text.find('é').expect("it is there") + 1);
        stream.write_all(one).await.expect("the client reads");
        tokio::time::sleep(Duration::from_millis(200)).await;
        stream.write_all(other).await.expect("the client reads");
        tokio::time::sleep(DEADLINE).await;
    });
    let mut watch = client_of(&[address]).watch(EventFilter::default(), None);
    assert_eq!(watch.next().await.expect("an event").id.as_deref(), Some("é"));
}

/// Sends two proposals without an idempotency key. Returns the `WasApplied` of the second proposal if it fails, and all requests that the server saw.
async fn two_calls(script: Vec<Step>, change: fn(&mut ClientConfig)) -> (Option<WasApplied>, Vec<String>) {
    let fake = FakeServer::start(script).await;
    let mut config = config_of(&[fake.address]);
    change(&mut config);
    let client = Client::new(config).expect("endpoints are given");
    let (propose, options) = (Propose::default(), WriteOptions::default());
    client.propose("m", "a", &propose, &options).await.expect("the first answer");
    let second = client.propose("m", "b", &propose, &options).await;
    (second.err().map(|error| error.applied()), fake.seen())
}

#[tokio::test]
async fn a_connection_is_used_again_and_no_request_is_written_twice() {
    let (keep, close) = (|| Step::Keep(COMMITTED), || Step::Reply(200, COMMITTED.to_owned()));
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
        assert_eq!((applied, &*seen[1]), (None, ""), "the first connection ends without another request");
    }
}

#[tokio::test]
async fn a_pipeline_sends_waiting_lines_together_and_gives_each_its_own_answer() {
    let responses = concat!(
        r#"{"line":1,"outcome":"ignored","event":"e","state":"S","revision":2,"version":1,"index":9,"term":1}"#,
        "\n",
        r#"{"line":2,"code":"timed_out","detail":"late","hint":"retry","applied":"unknown"}"#,
        "\n",
    );
    let fake = FakeServer::start(vec![Step::Keep(responses)]).await;
    let pipeline = client(&[&fake]).pipeline();
    let (one, other) =
        tokio::join!(pipeline.submit(Mutation::default()), pipeline.submit(Mutation::default()));
    assert!(one.is_ok() && matches!(other, Err(ClientError::Unknown { .. })), "{one:?} {other:?}");
}

/// Regression test: the client skipped an event that it could not parse, and continued after it without an error.
#[tokio::test]
async fn a_watch_does_not_skip_an_event_that_it_cannot_parse() {
    let feed = "id: 1f0c22ab-12.0\n\ndata: {\"newer\":1}\n\nid: 1f0c22ab-14.0\n\n";
    let end = Step::Reply(410, problem("compacted", "no"));
    let fake = FakeServer::start(vec![Step::Reply(200, feed.into()), end]).await;
    let mut watch = client(&[&fake]).watch(EventFilter::default(), None);
    let error = watch.next().await.expect_err("there is no valid event");
    assert!(matches!(error, ClientError::InvalidResponse { .. }), "{error}");
    assert_eq!(watch.position(), "1f0c22ab-12.0".parse().ok());
}
