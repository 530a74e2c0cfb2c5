//! The client has a hand-written method for every operation that has no generated one.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_client::{Client, SigningKey, Write};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::fake::FakeServer;
use crate::support::{client, problem, reply};

const DOCUMENT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../server/openapi.json");

fn body<T: DeserializeOwned>(json: Value) -> T {
    serde_json::from_value(json).expect("a valid request")
}

async fn call_hand_written_methods(client: &Client) {
    macro_rules! call {
        ($($call:expr),* $(,)?) => { $(assert!($call.await.is_err(), "{}", stringify!($call));)* };
    }
    let mut key = SigningKey::generate("ann").expect("a key");
    call!(
        client.live(),
        client.ready(),
        client.cluster(),
        client.test_clock().now(),
        client.test_clock().advance_to(std::time::UNIX_EPOCH),
        client.events(&body(json!({})), 1),
        client.simulate("m", None, &body(json!({}))),
        client.machines().all(),
        client.apply("m", ""),
        client.apply_all([""]).force().dry_run().rollback(),
        client.machine("m"),
        client.delete_machine("m").force(),
        client.migrate("m", &body(json!({}))),
        client.retry_all_tasks("m", &body(json!({}))),
        client.create("m", ()),
        client.propose("m", "1", "e"),
        client.propose_all([client.create("m", ())]),
        client.transact([] as [Write; 0]),
        client.poll_tasks("m", "w", ["t"]),
        client.report_tasks("m", Vec::new()),
        client.renew_leases("m", Vec::new()),
        client.wait_for_tasks(&Default::default(), Duration::ZERO),
        client.wait_for_cancellations("m", "w", &[], Duration::ZERO),
        client.list_tasks("m").all(),
        client.get_task("m", body(json!("t-00000000000000ab-9"))),
        client.list_incidents("m", &body(json!({}))).all(),
        client.list_waiting("m").all(),
        client.repair_incidents("m", &body(json!({ "action": "retry" }))),
        client.update_task_queue("m", "t", &body(json!({}))),
        client.bulk("m", &body(json!({}))),
        client.delete("m", "1"),
        client.open_session(1),
        client.get("m", "1"),
        client.get_many("m", ["1"]),
        client.count("m"),
        client.list("m").all(),
        client.list("m").histories().all(),
        client.history("m", "1").all(),
        client.children("m", "1").invocation(1).all(),
        client.abandon("m", "1"),
        client.wait("m", "1"),
        client.watch_all(),
        client.append("m", "1", "s", [1]),
        client.read_stream("m", "1", "s"),
        client.add_key(&mut key),
    );
}

#[tokio::test]
async fn every_operation_has_a_method() {
    let document: Value = serde_json::from_slice(&std::fs::read(DOCUMENT).unwrap()).unwrap();
    // A backup first asks for the status of the cluster.
    let status = json!({ "members": [], "failed": [] }).to_string();
    let mut script = vec![reply(200, &status)];
    script.resize(100, reply(403, &problem("forbidden", "no")));
    let fake = FakeServer::start(script).await;
    let client = client(&[&fake]);
    let refused = client.backup(Duration::MAX).await.expect_err("it is forbidden");
    assert!(refused.problem().is_some(), "{refused}");
    call_hand_written_methods(&client).await;

    let seen = fake.seen();
    let mut missing = BTreeSet::new();
    let paths = document["paths"].as_object().unwrap();
    // The console and the events of a stream are for browsers, and even a single wait uses `/v1/waits`.
    let is_needed = |path: &str| {
        !path.starts_with("/ui") && !path.ends_with("/wait") && !path.ends_with("{stream}/events")
    };
    for (path, item) in paths.iter().filter(|(path, _)| is_needed(path)) {
        for (method, operation) in item.as_object().unwrap() {
            let matches = |request: &String| {
                let mut words = request.split([' ', '?']);
                let verb = words.next().unwrap();
                let target = words.next().unwrap();
                let expected = path.split('/');
                let actual = target.split('/');
                verb.eq_ignore_ascii_case(method)
                    && expected.clone().count() == actual.clone().count()
                    && expected.zip(actual).all(|(a, b)| a == b || a.starts_with('{'))
            };
            let is_generated = operation.get("x-method").is_some();
            if !is_generated && !seen.iter().any(matches) {
                missing.insert(operation["operationId"].as_str().unwrap());
            }
        }
    }
    assert!(missing.is_empty(), "no method was called for {missing:?}");
}
