//! The throw-away cluster for users' tests.

use quorate_client::{Client, ErrorKind, RetryPolicy, TestCluster};

use crate::support::cluster;

#[tokio::test]
async fn a_test_cluster_ends_when_it_is_dropped() {
    let cluster = cluster().nodes(3).start().await.unwrap();
    assert_eq!(cluster.client().endpoints().len(), 3);
    cluster.client().create("lifecycle", ()).id("1").await.unwrap();
    let client = Client::new(cluster.config().with_retry(RetryPolicy::never())).unwrap();
    drop(cluster);
    // The server of another test may have got the port.
    let kind = client.get("lifecycle", "1").await.unwrap_err().kind();
    assert!(matches!(kind, ErrorKind::Unavailable | ErrorKind::NotFound), "{kind:?}");
}

#[tokio::test]
async fn a_test_cluster_says_why_it_did_not_start() {
    let error = TestCluster::builder().binary("no-such-server").start().await.unwrap_err();
    assert!(error.to_string().contains("QUORATE_BIN"), "{error}");
    let error = cluster().nodes(0).start().await.unwrap_err();
    assert!(error.to_string().contains("--nodes"), "{error}");
}
