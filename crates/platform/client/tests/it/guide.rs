//! The examples of the README.

use std::time::Duration;

use quorate_client::{ClientError, ErrorKind, WaitOutcome};
use quorate_server::TestCluster;
use serde_json::json;

#[tokio::test]
async fn the_examples_of_the_readme_work() -> Result<(), Box<dyn std::error::Error>> {
    let cluster = TestCluster::start().await?;
    let client = cluster.client();

    client.create("lifecycle", ()).id("42").await?;
    let started = client.propose("lifecycle", "42", ("start", json!({ "host": "db-7" }))).await?;
    assert_eq!(started.state, "Running");

    let mut running = client.list("lifecycle").state("Running").stream();
    while let Some(instance) = running.try_next().await? {
        println!("{} has run since {}", instance.id, instance.since_ms);
    }

    let (instances, mut changes) = client.list("lifecycle").and_watch().await?;

    match client.propose("lifecycle", "42", "stop").revision(started.revision).await {
        Ok(stopped) => println!("now at revision {}", stopped.revision),
        Err(error) if error.kind() == ErrorKind::Conflict => println!("somebody else was faster"),
        Err(error) => return Err(error.into()),
    }

    let change = changes.next().await?;
    assert_eq!((instances.len(), change.id.as_deref()), (1, Some("42")));

    let lines = ["42", "43"].map(|id| client.create("lifecycle", ()).id(id));
    if let Err(ClientError::Batch { results, .. }) = client.propose_all(lines).await {
        assert!(results[0].is_err() && results[1].is_ok());
    }
    assert_eq!(client.count("lifecycle").await?.total, 2);

    let start = client.propose("lifecycle", "43", "start").key("start-43");
    let waited = start.and_wait().state("Running").max_wait(Duration::from_secs(60)).await?;
    assert!(matches!(waited.outcome, WaitOutcome::Reached(_)));

    let found = client.get_many("lifecycle", ["42", "99"]).await?;
    assert!(found[0].is_some() && found[1].is_none());
    Ok(())
}
