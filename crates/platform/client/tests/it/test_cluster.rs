//! The throw-away cluster for users' tests.

use std::time::{Duration, UNIX_EPOCH};

use quorate_client::{Task, TaskError};
use quorate_server::TestCluster;

#[tokio::test]
async fn a_test_cluster_ends_when_it_is_dropped() {
    let cluster = TestCluster::builder().nodes(3).start().await.unwrap();
    let client = cluster.client().clone();
    assert_eq!(client.cluster().await.unwrap().members.len(), 3);
    drop(cluster);
    let error = client.get("lifecycle", "1").await.unwrap_err();
    assert!(error.to_string().ends_with("has stopped"), "{error}");
}

#[tokio::test]
async fn a_test_cluster_says_why_it_did_not_start() {
    let error = TestCluster::builder().nodes(0).start().await.unwrap_err();
    assert!(error.to_string().contains("1 to 9 nodes"), "{error}");
    let error = TestCluster::builder().test_clock("soon").start().await.unwrap_err();
    assert!(error.to_string().contains("2020 to 2199"), "{error}");
}

#[tokio::test]
async fn timers_and_handlers_take_turns_while_the_clock_advances() {
    const DAY: Duration = Duration::from_secs(86_400);
    const DAILY: &str = r#"
        format = 1
        machine = "daily"
        version = 1
        initial = "Idle"
        states.Idle.after.1d = "Busy"
        states.Busy.invoke = { task = "work", onDone = "Idle" }
    "#;
    let builder = TestCluster::builder().nodes(3).test_clock("2020-01-01T00:00:00Z");
    let cluster = builder.start().await.unwrap();
    let client = cluster.client();
    let clock = client.test_clock();
    let start = UNIX_EPOCH + Duration::from_secs(1_577_836_800);
    client.apply("daily", DAILY).await.unwrap();
    client.create("daily", ()).id("1").await.unwrap();

    let stuck = clock.clone().timeout(Duration::ZERO).advance(9 * DAY).await.unwrap_err();
    assert!(stuck.to_string().ends_with("to take the task `work` of `daily`"), "{stuck}");
    clock.clone().wait_for_tasks(false).advance(DAY).await.unwrap();
    assert_eq!(clock.now().await.unwrap(), start + 2 * DAY);
    let backwards = clock.advance_to(start).await.unwrap_err();
    assert!(backwards.to_string().contains("back from 2020-01-03T"), "{backwards}");

    let work = |_: Task<_>| async { Ok::<_, TaskError>(serde_json::json!({})) };
    let worker = client.worker("daily").task("work", work);
    tokio::select! {
        result = worker.run() => panic!("{result:?}"),
        result = clock.advance(2 * DAY) => result.unwrap(),
    }
    let instance = client.get("daily", "1").await.unwrap();
    assert_eq!((instance.state.as_str(), instance.revision), ("Idle", 7));
}
