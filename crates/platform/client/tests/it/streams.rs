//! Appending to streams, from callers and from handlers, and following them.

use futures_util::FutureExt;
use futures_util::future::try_join_all;
use quorate_api::storage::StorageChange;
use quorate_client::{Client, Task, Worker, Write};
use quorate_server::TestCluster;
use serde_json::{Value, json};
use tokio::sync::watch;
use tokio::time::timeout;

use crate::fake::FakeServer;
use crate::support::{DEADLINE, client, problem, reply};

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
    let cluster = TestCluster::start().await.expect("the server starts");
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
        "length": 4, "end": { "state": "Closed" },
    });
    let mut script = vec![reply(503, &problem("no_leader", "no")); 4];
    script.push(reply(200, &page.to_string()));
    let fake = FakeServer::start(script).await;
    let request = client(&[&fake]).read_stream("chat", "1", "tokens");
    assert_eq!(request.after(cursor.parse().unwrap()).follow().next().await.unwrap(), None);
    assert!(fake.seen().iter().all(|request| request.contains(cursor)));
}

/// Runs `worker` until the stream ends, and returns its items and the ends of its attempts.
async fn follow(client: &Client, worker: Worker) -> Value {
    let read = async {
        let mut reader = client.read_stream("chat", "1", "tokens").follow();
        let mut seen = Vec::new();
        while let Some(record) = reader.next().await.expect("the stream exists") {
            seen.push(record.item.unwrap_or(json!(record.ended)));
        }
        seen
    };
    tokio::select! {
        seen = timeout(DEADLINE, read) => json!(seen.expect("the stream ends")),
        result = worker.run() => panic!("the worker has stopped: {result:?}"),
    }
}

#[tokio::test]
async fn concurrent_appends_of_a_handler_keep_their_order() {
    let cluster = start().await;
    let worker = cluster.client().worker("chat").task("reply", |task: Task| async move {
        try_join_all((0..3).map(|token| task.append("tokens", [token]))).await?;
        Ok(Value::Null)
    });
    assert_eq!(follow(cluster.client(), worker).await, json!([0, 1, 2, "completed"]));
}

#[tokio::test]
async fn a_failed_append_marks_the_records_and_the_task_completes() {
    let cluster = start().await;
    let worker = cluster.client().worker("chat").task("reply", |task: Task| async move {
        task.append("tokens", [1]).await?;
        assert!(task.append("tokens", ["not a number"]).await.is_err());
        task.append("tokens", [2]).await?;
        Ok(Value::Null)
    });
    assert_eq!(follow(cluster.client(), worker).await, json!([1, 2, "incomplete"]));
}

#[tokio::test]
async fn a_transaction_of_another_client_reports_an_append_that_was_dropped() {
    let cluster = start().await;
    let other = Client::new(cluster.config()).unwrap();
    let worker = cluster.client().worker("chat").task("reply", move |task: Task| {
        let other = other.clone();
        async move {
            task.append("tokens", [1]).await?;
            drop(task.append("tokens", ["not a number"]).now_or_never());
            other.transact([Write::complete_task("chat", task.lease, ())]).await?;
            Ok(Value::Null)
        }
    });
    assert_eq!(follow(cluster.client(), worker).await, json!([1, "incomplete"]));
}

#[tokio::test]
async fn an_append_beyond_the_allowance_fails_instead_of_waiting_for_the_quota() {
    let cluster = start().await;
    let client = cluster.client();
    let quota = StorageChange { quota_bytes: Some(1), ..Default::default() };
    client.set_storage(&quota).await.unwrap();
    let worker = client.worker("chat").task("reply", |task: Task| async move {
        while task.append("tokens", [1; 1_000]).await.is_ok() {}
        Ok(Value::Null)
    });
    let seen = follow(client, worker).await;
    assert_eq!(seen.as_array().unwrap().last().unwrap(), "incomplete");
}

#[tokio::test]
async fn an_append_of_a_cancelled_handler_is_dropped_and_its_success_counts() {
    let cluster = start().await;
    let client = cluster.client();
    let other = client.clone();
    let worker = client.worker("chat").task("reply", move |task: Task| {
        let stop = other.propose("chat", "1", "stop");
        async move {
            stop.await?;
            assert_eq!((task.append("tokens", [1]).await?, task.is_cancelled()), (None, true));
            Ok(Value::Null)
        }
    });
    let (outcome, retracted) = watch::channel(Value::Null);
    let worker = worker.task("retract", move |task: Task| {
        outcome.send_replace(task.input["outcome"].clone());
        async { Ok(Value::Null) }
    });
    assert_eq!(follow(client, worker).await, json!([]));
    assert_eq!(*retracted.borrow(), "completed");
}
