//! Appending to streams, from callers and from handlers, and following them.

use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::try_join_all;
use quorate_api::storage::StorageChange;
use quorate_client::{Client, Task, TaskError, TestCluster, Write};
use serde_json::{Value, json};
use tokio::sync::watch;
use tokio::time::timeout;

use crate::fake::FakeServer;
use crate::support::{DEADLINE, client, cluster, problem, reply};

const CHAT: &str = r#"
format = 1
machine = "chat"
version = 1
initial = "Open"
streams.tokens.items.type = "int"
tasks.reply = { retry = { attempts = 3, delay = "1ms" }, lease = "10m" }
states.Open.invoke = { task = "reply", undo = "retract", onDone = "Closed" }
states.Open.on = { close = "Closed", stop = "Stopping" }
states.Stopping = { compensate = true, onDone = "Undone" }
states.Undone.type = "final"
states.Closed = { type = "final", commit = true }
"#;

async fn start() -> TestCluster {
    let cluster = cluster().start().await.expect("the server starts");
    cluster.client().apply("chat", CHAT).await.expect("the definition is valid");
    cluster.client().create("chat", ()).id("1").await.expect("the id is new");
    cluster
}

#[tokio::test]
async fn a_reader_resumes_within_a_page_and_learns_why_the_stream_ends() {
    let cluster = start().await;
    let client = cluster.client();
    let append = |item: u64| client.append("chat", "1", "tokens", [item]);
    let appended = try_join_all((0..20).map(|item| append(item).into_future())).await.unwrap();
    let close = client.propose("chat", "1", "close");
    client.transact([Write::from(append(20)), Write::from(close)]).await.unwrap();

    let request = client.read_stream("chat", "1", "tokens").from(0).limit(8);
    let mut reader = request.clone().follow();
    let mut items = Vec::new();
    while let Some(record) = reader.next().await.unwrap() {
        items.extend(record.item);
        assert_eq!(reader.end().is_some(), record.offset == 20);
        if record.offset == 2 {
            reader = request.clone().after(reader.cursor().unwrap()).follow();
        }
    }
    assert_eq!((items.len(), &*reader.end().unwrap().state), (21, "Closed"));
    for (item, appended) in appended.iter().enumerate() {
        assert_eq!(items[usize::try_from(appended.offset).unwrap()], item);
    }
}

#[tokio::test]
async fn a_reader_outlasts_more_failures_than_a_single_call() {
    let cursor = "s-00000000000000ab-9-00000000000000cd-4";
    let page = json!({
        "records": [], "cursor": cursor, "more": false, "first_offset": 0, "next_offset": 4,
        "length": 4, "end": { "reason": "final", "state": "Closed" },
    });
    let mut script = vec![reply(503, &problem("no_leader", "no")); 4];
    script.push(reply(200, &page.to_string()));
    let fake = FakeServer::start(script).await;
    let request = client(&[&fake]).read_stream("chat", "1", "tokens");
    assert_eq!(request.after(cursor.parse().unwrap()).follow().next().await.unwrap(), None);
    assert!(fake.seen().iter().all(|request| request.contains(cursor)));
}

/// Ignores a refused append in its first attempt, and drops one in its second. Then it tries each
/// way to complete.
async fn careless_handler(client: Client, task: Task) -> Result<Value, TaskError> {
    try_join_all((0..3).map(|token| task.append("tokens", [token]))).await?;
    match task.attempt {
        1 => drop(task.append("tokens", ["not a number"]).await),
        2 => drop(task.append("tokens", ["not a number"]).now_or_never()),
        _ => {}
    }
    drop(task.append("tokens", [3]).await);
    drop(client.transact([Write::complete_task("chat", task.lease, ())]).await);
    if task.attempt == 1 { Err(TaskError::output_invalid("no reason")) } else { Ok(Value::Null) }
}

#[tokio::test]
async fn an_attempt_completes_only_with_all_its_items_in_order() {
    let cluster = start().await;
    let client = cluster.client();
    let other = Client::new(cluster.config()).unwrap();
    let worker =
        client.worker("chat").task("reply", move |task| careless_handler(other.clone(), task));
    let read = async {
        let mut reader = client.read_stream("chat", "1", "tokens").follow();
        let mut seen = Vec::new();
        while let Some(record) = reader.next().await.unwrap() {
            seen.push(record.item.unwrap_or(json!(record.ended)));
        }
        seen
    };
    let seen = tokio::select! {
        seen = timeout(DEADLINE, read) => seen.unwrap(),
        result = worker.run() => panic!("the worker has stopped: {result:?}"),
    };
    let expected = json!([0, 1, 2, "failed", 0, 1, 2, "failed", 0, 1, 2, 3, "completed"]);
    assert_eq!(json!(seen), expected);
}

#[tokio::test]
async fn an_append_waits_above_the_quota_and_a_cancelled_task_may_drop_it() {
    let cluster = start().await;
    let client = cluster.client();
    client
        .set_storage(&StorageChange { quota_bytes: Some(1), ..Default::default() })
        .await
        .unwrap();
    let other = client.clone();
    let worker = client.worker("chat").task("reply", move |task: Task| {
        let stop = other.propose("chat", "1", "stop");
        async move {
            let append = timeout(Duration::from_millis(300), task.append("tokens", [1])).await;
            stop.await?;
            assert!(append.is_err(), "{append:?}");
            Ok(Value::Null)
        }
    });
    let (outcome, retracted) = watch::channel(Value::Null);
    let worker = worker.task("retract", move |task: Task| {
        outcome.send_replace(task.input["outcome"].clone());
        async { Ok(Value::Null) }
    });
    let page = tokio::select! {
        page = client.read_stream("chat", "1", "tokens").wait(DEADLINE) => page.unwrap(),
        result = worker.run() => panic!("the worker has stopped: {result:?}"),
    };
    assert_eq!(page.end.unwrap().state, "Undone");
    assert_eq!(*retracted.borrow(), "completed");
}

/// Regression test: the worker took the timeout for a cancellation, and a late completion counts.
#[tokio::test]
async fn an_attempt_whose_append_came_after_its_timeout_does_not_complete() {
    let cluster = cluster().start().await.unwrap();
    let client = cluster.client();
    let definition = r#"
        format = 1
        machine = "chat"
        version = 1
        initial = "Open"
        streams.tokens.items.type = "int"
        tasks.reply = { retry.attempts = 1, timeout = "1s" }
        states.Open.invoke = { task = "reply", onDone = "Closed", onError = "Failed" }
        states.Closed.type = "final"
        states.Failed.type = "final"
    "#;
    client.apply("chat", definition).await.unwrap();
    client.create("chat", ()).id("1").await.unwrap();
    let worker = client.worker("chat").task("reply", |task: Task| async move {
        task.cancelled().await;
        while task.append("tokens", [1]).await.is_ok() {}
        Ok(Value::Null)
    });
    let mut reader = client.read_stream("chat", "1", "tokens").follow();
    let read = async { while reader.next().await.unwrap().is_some() {} };
    tokio::select! {
        result = timeout(DEADLINE, read) => result.unwrap(),
        result = worker.run() => panic!("the worker has stopped: {result:?}"),
    }
    assert_eq!(reader.end().unwrap().state, "Failed");
}
