//! Only operators may import.

use crate::tests::support::{Cluster, INSTANCES};

#[tokio::test]
async fn every_path_of_an_import_needs_an_operator_of_the_machine() {
    let cluster =
        Cluster::with_principals(&["definer", "operator:job", "operator:lifecycle"]).await;
    let line = |id| format!(r#"{{"machine":"lifecycle","id":"{id}","state":"Running"}}"#);
    let requests = [
        (INSTANCES, r#"{"state":"Running"}"#.to_owned()),
        ("/v1/transactions", format!(r#"{{"steps":[{}]}}"#, line("t"))),
        ("/v1/proposals", line("b")),
    ];
    let send = async |token, path: &str, body: &str| {
        let media =
            if path == "/v1/proposals" { "application/x-ndjson" } else { "application/json" };
        cluster
            .send("POST", path, &[("authorization", token), ("content-type", media)], body)
            .await
            .1
    };
    for (path, body) in &requests {
        let text = send("Bearer p0", path, body).await;
        assert!(text.contains("forbidden") && text.contains("operator"), "{path} {body}: {text}");
        assert!(send("Bearer p1", path, body).await.contains("forbidden"), "{path} {body}");
    }
    assert_eq!(cluster.node().read(|registry| registry.instances()).await.unwrap(), 0);
    for (path, body) in &requests {
        let text = send("Bearer p2", path, body).await;
        assert!(text.contains(r#""created""#), "{path} {body}: {text}");
    }
    let both = r#"{"machine":"lifecycle","id":"p","event":"stop","state":"Init"}"#;
    assert!(send("Bearer p2", "/v1/proposals", both).await.contains("only a creation"));
}
