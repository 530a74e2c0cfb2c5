//! Requests that carry the writes, the reads or the waits of many callers.

use serde_json::{Value, json};

use crate::tests::support::{Cluster, batch, delete, post, send};

const NOTE: &str = r#"
format = 1
machine = "note"
version = 1
initial = "Draft"
context.text = { type = "string", default = "" }
states.Draft.on.submit = "Review"
states.Review.on = { reject = "Draft", accept = "Done" }
states.Done.type = "final"
"#;

fn note(id: &str, mut fields: Value) -> Value {
    fields["machine"] = "note".into();
    fields["id"] = id.into();
    fields
}

impl Cluster {
    async fn with_notes(lines: &[Value]) -> (Cluster, Vec<Value>) {
        let cluster = Cluster::one().await;
        cluster.define("note", NOTE).await;
        let outcomes = cluster.run_batch(0, batch(lines)).await;
        (cluster, outcomes)
    }

    /// Returns the line of each wait, or null, and the last position.
    async fn wait_for_all(&self, duration: &str, waits: &[Value]) -> (Vec<Value>, Value) {
        let body = json!({ "waits": waits }).to_string();
        let response =
            send(self.address(), post(&format!("/v1/waits?wait={duration}"), &body)).await;
        let text = std::str::from_utf8(&response.body).unwrap();
        let mut lines: Vec<Value> = text.lines().map(|line| line.parse().unwrap()).collect();
        let last = lines.pop().unwrap();
        assert_eq!(last["complete"], true, "{last}");
        let mut ends = vec![Value::Null; waits.len()];
        for line in lines {
            if let Some(index) = line["index"].as_u64() {
                let before = std::mem::replace(&mut ends[usize::try_from(index).unwrap()], line);
                assert_eq!(before, Value::Null);
            }
        }
        (ends, last["position"].clone())
    }
}

#[tokio::test]
async fn a_creation_is_the_same_write_alone_and_in_a_batch() {
    let line = json!({ "machine": "note", "generate_id": true, "context": {}, "key": "k" });
    let (cluster, mut outcomes) =
        Cluster::with_notes(&[line, note("", json!({ "key": "l" }))]).await;
    assert_eq!(outcomes[1]["code"], "invalid_argument");
    outcomes[0].as_object_mut().unwrap().remove("line");
    let alone = post("/v1/machines/note/instances", r#"{"context":{}}"#);
    assert_eq!(cluster.check(alone.header("Idempotency-Key", "k")).await.1, outcomes[0]);
}

#[tokio::test]
async fn each_line_has_its_own_actor_and_age() {
    let (cluster, outcomes) = Cluster::with_notes(&[
        note("a", json!({ "actor": "ann" })),
        note("a", json!({ "event": "submit", "actor": "bob" })),
        note("b", json!({ "actor": "line\nbreak" })),
        note("c", json!({ "trace": { "traceparent": "\n" } })),
        note("d", json!({})),
        note("e", json!({ "age_ms": u64::MAX })),
    ])
    .await;
    let (_, history) = cluster.get("/v1/machines/note/instances/a/history").await;
    assert_eq!([0, 1].map(|at| &history["records"][at]["actor"]), ["ann", "bob"]);
    assert_eq!(outcomes[2]["code"], "invalid_argument");
    let entry = |line: usize| outcomes[line]["index"].as_u64().unwrap();
    assert_eq!(entry(3), entry(4));
    assert_ne!(entry(4), entry(5));
}

#[tokio::test]
async fn a_bad_read_or_wait_fails_by_itself() {
    let (cluster, _) = Cluster::with_notes(&[note("a", json!({}))]).await;
    let items =
        [json!(7), note("a", json!({ "typo": 1 })), note("b", json!({})), note("a", json!({}))];
    let codes = ["invalid_argument", "invalid_argument", "instance_not_found"];
    let (_, read) = cluster.post("/v1/reads", &json!({ "reads": items }).to_string()).await;
    assert_eq!([0, 1, 2].map(|at| &read["results"][at]["error"]["code"]), codes);
    assert_eq!(
        read["results"][3]["instance"],
        cluster.get("/v1/machines/note/instances/a").await.1
    );
    let (ends, position) = cluster.wait_for_all("1ms", &items).await;
    assert_eq!([0, 1, 2].map(|at| &ends[at]["error"]["code"]), codes);
    assert!(ends[3].is_null() && position.is_string());

    for list in ["reads", "waits"] {
        let body = json!({ list: vec![&items[3]; 1_001] }).to_string();
        cluster.fails(post(&format!("/v1/{list}"), &body), 413, "too_large").await;
    }
}

#[tokio::test]
async fn a_read_or_wait_needs_the_role_for_its_own_machine() {
    let cluster = Cluster::one().await;
    cluster.add_principal("ann", "reader:note").await;
    let items = json!([{ "machine": "lifecycle", "id": "a" }, note("a", json!({}))]);
    for list in ["reads", "waits"] {
        let body = json!({ list: items }).to_string();
        let token = [("authorization", "Bearer ann")];
        let (status, text) = cluster.send("POST", &format!("/v1/{list}"), &token, &body).await;
        assert_eq!(status, 200, "{text}");
        assert!(text.contains("forbidden") && text.contains("machine_not_found"), "{text}");
    }
}

#[tokio::test]
async fn reads_of_unknown_machines_come_in_parts() {
    let body = json!({ "reads": vec![note("a", json!({})); 9] });
    let (_, read) = Cluster::one().await.post("/v1/reads", &body.to_string()).await;
    assert_eq!(read["results"][7]["error"]["code"], "machine_not_found");
    assert_eq!(read["results"][8], json!({ "unprocessed": true }));
}

#[tokio::test]
async fn large_results_come_in_parts() {
    let large = note("a", json!({ "context": { "text": "x".repeat(60_000) } }));
    let (cluster, outcomes) = Cluster::with_notes(&[large]).await;
    let body = json!({ "reads": vec![note("a", json!({})); 40] });
    let (_, read) = cluster.post("/v1/reads", &body.to_string()).await;
    assert_eq!(read["results"][0]["instance"]["id"], "a");
    assert_eq!(read["results"][39], json!({ "unprocessed": true }));

    let waits = vec![note("a", json!({ "states": ["Review"], "from": outcomes[0]["etag"] })); 40];
    let pass_through = async {
        cluster.metrics_with("quorate_http_waiting_requests 1").await;
        let lines = ["submit", "reject"].map(|event| note("a", json!({ "event": event })));
        cluster.run_batch(0, batch(&lines)).await
    };
    let ((ends, _), _) = tokio::join!(cluster.wait_for_all("2m", &waits), pass_through);
    assert!(ends.iter().all(|end| end["result"]["revision"] == 2));
}

/// All writes are in one log entry. The second round finds them in the feed, not in the history.
#[tokio::test]
async fn a_wait_from_an_etag_begins_with_that_write() {
    let events = [None, Some("submit"), Some("reject"), Some("submit"), Some("accept")];
    let lines = events.map(|event| note("a", json!({ "event": event })));
    let (cluster, outcomes) = Cluster::with_notes(&lines).await;
    let wait = |write: &Value| note("a", json!({ "states": ["Draft"], "from": write["etag"] }));
    let waits: Vec<_> = outcomes.iter().map(wait).collect();
    for _ in 0..2 {
        let (ends, _) = cluster.wait_for_all("2m", &waits).await;
        let revisions: Vec<_> = ends.iter().map(|end| &end["result"]["revision"]).collect();
        assert_eq!(revisions, [1, 3, 3, 5, 5]);
        cluster.check(delete("/v1/machines/note/instances/a?force&reason=x")).await;
        cluster.create("note", "a").await;
    }
}

/// The changes come faster than the queue of the request can accept them.
#[tokio::test]
#[ignore = "needs a long run"]
async fn a_thousand_waits_miss_no_state() {
    let all = |fields: Value| (0..1_000).map(move |id| note(&id.to_string(), fields.clone()));
    let (cluster, _) = Cluster::with_notes(&Vec::from_iter(all(json!({})))).await;
    let (_, from) = cluster.wait_for_all("1ms", &Vec::from_iter(all(json!({})))).await;
    let waits = Vec::from_iter(all(json!({ "states": ["Review"], "from": from })));
    let pass_through = async {
        cluster.metrics_with("quorate_http_waiting_requests 1").await;
        let lines = all(json!({ "event": "submit" })).chain(all(json!({ "event": "reject" })));
        cluster.run_batch(0, batch(&Vec::from_iter(lines))).await
    };
    let ((ends, _), _) = tokio::join!(cluster.wait_for_all("2m", &waits), pass_through);
    assert!(ends.iter().all(|end| end["result"]["revision"] == 2));
}

#[tokio::test]
async fn a_state_that_was_reached_counts_after_it_was_renamed() {
    let (cluster, outcomes) = Cluster::with_notes(&[note("a", json!({}))]).await;
    let renamed = NOTE.replace("version = 1", "version = 2").replace("Draft", "New");
    cluster
        .define("note", &format!("{renamed}migrate = {{ from = 1, states.Draft = 'New' }}"))
        .await;
    assert_eq!(cluster.post("/v1/machines/note/migration", "{}").await.1["changed"], 1);
    let wait = note("a", json!({ "states": ["Draft"], "from": outcomes[0]["etag"] }));
    assert_eq!(cluster.wait_for_all("2m", &[wait]).await.0[0]["result"]["state"], "Draft");
}
