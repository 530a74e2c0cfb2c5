//! The routes for instances.

use serde_json::{Value, json};

use crate::tests::support::{Cluster, INSTANCES, get, post, send};

#[tokio::test]
async fn an_instance_is_created_once_in_its_initial_state() {
    let cluster = Cluster::one().await;
    let (status, created) = cluster.post(INSTANCES, r#"{"id":"a"}"#).await;
    assert_eq!(status, 201, "{created}");
    assert_eq!(created["outcome"], "created");
    assert_eq!((created["state"].as_str(), created["revision"].as_u64()), (Some("Init"), Some(1)));
    let again = cluster.fails(post(INSTANCES, r#"{"id":"a"}"#), 409, "already_exists").await;
    assert_eq!(again["outcome"], "rejected");
    cluster.fails(post("/v1/machines/nothing/instances", "{}"), 404, "machine_not_found").await;
    cluster.fails(post(INSTANCES, r#"{"context":{"a":1}}"#), 409, "payload_invalid").await;
}

#[tokio::test]
async fn omitted_ids_are_generated_and_unique() {
    let cluster = Cluster::one().await;
    let (_, first) = cluster.post(INSTANCES, "{}").await;
    let (status, second) = cluster.post(INSTANCES, "{}").await;
    assert_eq!(status, 201);
    assert_ne!(first["id"], second["id"]);
    assert_eq!(first["id"].as_str().unwrap().len(), 32);
}

/// An id may contain slashes and spaces. They are percent-encoded in the path.
#[tokio::test]
async fn ids_round_trip_through_the_path() {
    let cluster = Cluster::one().await;
    for (id, path) in
        [("a/b", "a%2Fb"), ("ä ö?", "%C3%A4%20%C3%B6%3F"), ("100%", "100%25"), ("+", "+")]
    {
        let (status, _) = cluster.post(INSTANCES, &json!({ "id": id }).to_string()).await;
        assert_eq!(status, 201, "{id}");
        let (status, shown) = cluster.get(&format!("{INSTANCES}/{path}")).await;
        assert_eq!((status, shown["id"].as_str()), (200, Some(id)));
        let (status, _) =
            cluster.post(&format!("{INSTANCES}/{path}/proposals"), r#"{"event":"start"}"#).await;
        assert_eq!(status, 200, "{id}");
    }
    cluster.fails(get(&format!("{INSTANCES}/%FF")), 400, "invalid_argument").await;
    for bad in ["", "..", "a\u{7}"] {
        cluster
            .fails(post(INSTANCES, &json!({ "id": bad }).to_string()), 400, "invalid_argument")
            .await;
    }
}

#[tokio::test]
async fn an_instance_shows_its_state_and_allowed_events() {
    let cluster = Cluster::one().await;
    cluster.post(INSTANCES, r#"{"id":"a"}"#).await;
    let (status, shown) = cluster.get(&format!("{INSTANCES}/a")).await;
    assert_eq!(status, 200);
    assert_eq!(shown["allowed"], json!(["start"]));
    assert_eq!(
        (shown["state"].as_str(), shown["final"].as_bool(), shown["version"].as_u64()),
        (Some("Init"), Some(false), Some(1))
    );
    assert_eq!(shown["created_ms"], shown["changed_ms"]);
    cluster.fails(get(&format!("{INSTANCES}/b")), 404, "instance_not_found").await;
    let problem =
        cluster.fails(get("/v1/machines/lifecycl/instances/b"), 404, "machine_not_found").await;
    assert!(problem["detail"].as_str().unwrap().contains("lifecycle"), "{problem}");
}

#[tokio::test]
async fn list_pages_have_no_gaps_or_overlaps() {
    let cluster = Cluster::one().await;
    for id in ["c", "a", "e/1", "b", "d"] {
        cluster.post(INSTANCES, &json!({ "id": id }).to_string()).await;
    }
    cluster.post(&format!("{INSTANCES}/c/proposals"), r#"{"to":"Running"}"#).await;
    let mut seen = Vec::new();
    let mut path = format!("{INSTANCES}?limit=2");
    loop {
        let (status, page) = cluster.get(&path).await;
        assert_eq!(status, 200, "{page}");
        let ids = page["instances"].as_array().unwrap().iter();
        seen.extend(ids.map(|row| row["id"].as_str().unwrap().to_owned()));
        match page["cursor"].as_str() {
            Some(cursor) => path = format!("{INSTANCES}?limit=2&cursor={cursor}"),
            None => break,
        }
    }
    assert_eq!(seen, ["a", "b", "c", "d", "e/1"]);
    let (_, running) = cluster.get(&format!("{INSTANCES}?state=Running")).await;
    assert_eq!(running["instances"][0]["id"], "c");
    assert_eq!(running["instances"].as_array().unwrap().len(), 1);
    for bad in [
        "limit=0",
        "limit=1001",
        "limit=x",
        "cursor=zz",
        "cursor=a",
        "cursor=",
        "cursor=ff",
        "state=Nowhere",
    ] {
        cluster.fails(get(&format!("{INSTANCES}?{bad}")), 400, "invalid_argument").await;
    }
    assert_eq!(cluster.get(&format!("{INSTANCES}?limit=1000")).await.0, 200);
}

#[tokio::test]
async fn a_count_lists_every_state_zeros_included() {
    let cluster = Cluster::one().await;
    cluster.post(INSTANCES, r#"{"id":"a"}"#).await;
    cluster.post(INSTANCES, r#"{"id":"b"}"#).await;
    let (_, last) = cluster.post(&format!("{INSTANCES}/b/proposals"), r#"{"event":"start"}"#).await;
    let (status, mut count) = cluster.get("/v1/machines/lifecycle/count").await;
    let position = count.as_object_mut().unwrap().remove("position").unwrap();
    assert!(position.as_str().unwrap().ends_with(&format!("-{}.0", last["index"])), "{position}");
    assert_eq!(status, 200);
    assert_eq!(
        count,
        json!({ "machine": "lifecycle", "version": 1, "total": 2, "states": { "Init": 1, "Running": 1, "Stopped": 0 } })
    );
    assert_eq!(cluster.get("/v1/machines/nothing/count").await.0, 404);
}

#[tokio::test]
async fn history_lists_transitions_and_rejections_with_their_actors() {
    let cluster = Cluster::one().await;
    cluster.post(INSTANCES, r#"{"id":"a"}"#).await;
    let proposals = format!("{INSTANCES}/a/proposals");
    let start = post(&proposals, r#"{"event":"start","data":{"why":"test","n":[1,null]}}"#)
        .header("quorate-actor", "ann")
        .header("idempotency-key", "k1")
        .header("traceparent", "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01");
    assert_eq!(cluster.check(start).await.0, 200);
    assert_eq!(cluster.post(&proposals, r#"{"event":"reset"}"#).await.0, 409);
    let (status, page) = cluster.get(&format!("{INSTANCES}/a/history")).await;
    assert_eq!(status, 200);
    let records = page["records"].as_array().unwrap();
    let outcomes: Vec<_> = records.iter().map(|record| &record["outcome"]).collect();
    assert_eq!(outcomes, ["created", "committed", "rejected"]);
    assert_eq!(
        (&records[1]["event"], &records[1]["from"], &records[1]["to"], &records[1]["actor"]),
        (&json!("start"), &json!("Init"), &json!("Running"), &json!("ann"))
    );
    assert_eq!(records[1]["request_id"], "k1");
    assert_eq!(records[1]["data"], json!({ "why": "test", "n": [1, null] }));
    assert_eq!(
        (&records[2]["code"], &records[2]["event"]),
        (&json!("no_transition"), &json!("reset"))
    );
    assert!(records[0].get("request_id").is_none(), "the node's own request ids are not shown");

    let (_, later) = cluster.get(&format!("{INSTANCES}/a/history?from=2&limit=1")).await;
    assert_eq!(later["records"][0]["outcome"], "committed");
    assert_eq!(cluster.get(&format!("{INSTANCES}/a/history?from=x")).await.0, 400);
    assert_eq!(cluster.get(&format!("{INSTANCES}/b/history")).await.0, 404);
}

#[tokio::test]
async fn evicted_history_is_reported_as_compacted() {
    let cluster = Cluster::one().await;
    let door =
        "format=1\nmachine='door'\nversion=1\ninitial='A'\nhistory=3\n[states.A]\non.x='A'\n";
    cluster.define("door", door).await;
    cluster.post("/v1/machines/door/instances", r#"{"id":"a"}"#).await;
    let instance = "/v1/machines/door/instances/a";
    for _ in 0..9 {
        assert_eq!(cluster.post(&format!("{instance}/proposals"), r#"{"event":"x"}"#).await.0, 200);
    }
    let problem = cluster.fails(get(&format!("{instance}/history?from=7")), 410, "compacted").await;
    assert!(problem["hint"].as_str().unwrap().contains("from="), "{problem}");
    let (status, page) = cluster.get(&format!("{instance}/history")).await;
    assert_eq!((status, &page["oldest_revision"]), (200, &json!(8)), "{page}");
}

#[tokio::test]
async fn unknown_parameters_are_errors() {
    let cluster = Cluster::one().await;
    let problem =
        cluster.fails(get(&format!("{INSTANCES}?sate=Init")), 400, "invalid_argument").await;
    assert!(problem["hint"].as_str().unwrap().contains("state"), "{problem}");
    for bad in ["?timeout=soon", "?timeout=0s", "?consistency=quick", "?timeout=1s&timeout=2s"] {
        cluster
            .fails(get(&format!("/v1/machines/lifecycle/count{bad}")), 400, "invalid_argument")
            .await;
    }
    let (status, _) = cluster.post(&format!("{INSTANCES}?consistency=stale"), "{}").await;
    assert_eq!(status, 400, "a write has no consistency to choose");
    assert_eq!(
        cluster.get("/v1/machines/lifecycle/count?timeout=2s&consistency=linearizable").await.0,
        200
    );
}

#[tokio::test]
async fn a_stale_read_reports_its_age() {
    let cluster = Cluster::one().await;
    cluster.post(INSTANCES, r#"{"id":"a"}"#).await;
    let reads = ["lifecycle", "lifecycle/count", "lifecycle/instances", "lifecycle/instances/a"];
    for path in reads.into_iter().chain(["lifecycle/instances/a/history", ""]) {
        let path = format!("/v1/machines/{path}").trim_end_matches('/').to_owned();
        let (status, fresh) = cluster.get(&path).await;
        assert_eq!(status, 200, "{path}");
        let response = send(cluster.address(), get(&format!("{path}?consistency=stale"))).await;
        assert_eq!(response.status, 200, "{path}");
        assert_eq!(serde_json::from_slice::<Value>(&response.body).unwrap(), fresh, "{path}");
        let header =
            |name: &str| response.headers.get(name).map(|value| value.to_str().unwrap().to_owned());
        let applied = header("quorate-applied").unwrap();
        let (term, index) = applied.split_once(':').unwrap();
        assert!(
            term.parse::<u64>().unwrap() >= 1 && index.parse::<u64>().unwrap() >= 2,
            "{term}:{index}"
        );
        assert!(header("quorate-applied-ms").unwrap().parse::<u64>().unwrap() > 1_700_000_000_000);
        assert!(
            header("quorate-contact-ms").unwrap().parse::<u64>().is_ok(),
            "the only voter is a quorum"
        );
        let response = send(cluster.address(), get(&path)).await;
        assert!(
            response.headers.get("quorate-applied").is_none(),
            "a linearizable read has no age"
        );
    }
}

#[tokio::test]
async fn lists_and_counts_take_a_condition() {
    let cluster = Cluster::one().await;
    let job = "format=1\nmachine='job'\nversion=1\ninitial='Queued'\nstates.Queued={}\n\
               context.customer.type='int'";
    cluster.define("job", job).await;
    for (id, customer) in [("a", 6), ("b", 7)] {
        let body = json!({ "id": id, "context": { "customer": customer } });
        cluster.post("/v1/machines/job/instances", &body.to_string()).await;
    }
    assert_eq!(cluster.get("/v1/machines/job/count?where=ctx.customer==7").await.1["total"], 1);

    let list = "/v1/machines/job/instances?where=ctx.customer==7&state=Queued&limit=1";
    let row = cluster.check(get(&format!("{list}&context=true"))).await.1["instances"][0].clone();
    assert_eq!((&row["id"], &row["context"]), (&json!("b"), &json!({ "customer": 7 })));
    assert_eq!(cluster.check(get(list)).await.1["instances"][0].get("context"), None);
    let (status, problem) = cluster.check(get("/v1/machines/job/count?where=ctx.custmer==7")).await;
    assert_eq!(status, 400, "{problem}");

    let cursor = |route: &str| format!("/v1/machines/job/{route}?limit=1");
    let (_, page) = cluster.get(&cursor("instances")).await;
    for (route, expected) in [("instances", 200), ("histories", 400), ("tasks", 400)] {
        let path = format!("{}&cursor={}", cursor(route), page["cursor"].as_str().unwrap());
        assert_eq!(cluster.get(&path).await.0, expected, "{path}");
    }

    for route in ["instances", "count", "histories"] {
        for (value, expected) in [("7", 200), ("%227%22", 400), ("null", 400), ("", 400)] {
            let path = format!(
                "/v1/machines/job/{route}?where=ctx.customer==$c&where_params=%7B%22c%22:{value}%7D"
            );
            let (status, body) = cluster.check(get(&path)).await;
            assert_eq!(status, expected, "{path}: {body}");
        }
    }
    let bulk = json!({ "where": "ctx.customer == $c", "params": { "c": 6 }, "delete": true, "force": "test" });
    assert_eq!(cluster.post("/v1/machines/job/bulk", &bulk.to_string()).await.1["changed"], 1);
}
