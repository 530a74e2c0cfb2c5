//! The OpenAPI description matches the real answers.

use serde_json::{Value, json};

use crate::support::{Cluster, get, json_of, post, put_toml, send};

/// Describes the first mismatch between a value and its schema. A field that the schema does not list is a mismatch too.
fn misfit(page: &Value, schema: &Value, value: &Value, place: &str) -> Option<String> {
    if let Some(reference) = schema["$ref"].as_str() {
        return misfit(page, page.pointer(&reference[1..]).expect(reference), value, place);
    }
    let fits = match schema["type"].as_str() {
        Some("string") => value.is_string(),
        Some("boolean") => value.is_boolean(),
        Some("integer") => value.is_i64() || value.is_u64(),
        Some("array") => value.is_array(),
        Some("object") => value.is_object(),
        other => panic!("{place} has the type {other:?}"),
    };
    if !fits {
        return Some(format!("{place}: {value} is no {}", schema["type"]));
    }
    if let Some(items) = value.as_array() {
        return items.iter().find_map(|item| misfit(page, &schema["items"], item, &format!("{place}[]")));
    }
    let fields = value.as_object()?;
    let Some(properties) = schema["properties"].as_object() else {
        let each = schema.get("additionalProperties")?;
        return fields.iter().find_map(|(name, value)| misfit(page, each, value, &format!("{place}.{name}")));
    };
    let missing =
        schema["required"].as_array()?.iter().find(|name| !fields.contains_key(name.as_str().unwrap()));
    missing.map(|name| format!("{place} has no {name}")).or_else(|| {
        fields.iter().find_map(|(name, value)| match properties.get(name) {
            Some(schema) => misfit(page, schema, value, &format!("{place}.{name}")),
            None => Some(format!("{place}.{name} has no description: {value}")),
        })
    })
}

#[tokio::test]
async fn the_answers_of_all_routes_fit_their_description() {
    let cluster = Cluster::one().await;
    let (status, page) = cluster.get("/openapi.json").await;
    assert_eq!((status, &page["openapi"]), (200, &json!("3.1.0")));
    let job = "format=1\nmachine=\"job\"\nversion=1\ninitial=\"A\"\ncontext.n={type=\"int\",default=0}\n[states.A]\non.go=\"B\"\non.noise=\"ignore\"\n[states.B]\ntype=\"final\"\n[states.C]\n";
    let next = job.replace("version=1", "version=2");
    let delete = |path: &str| post(path, "").method("DELETE");
    let put = |path: &str, body: &str| post(path, body).method("PUT");
    let (jobs, one) = ("/v1/machines/job/instances", "/v1/machines/job/instances/{id}");
    let asks = [
        ("/v1/machines/{machine}", put_toml("/v1/machines/job", job)),
        (jobs, post(jobs, r#"{"id":"1","context":{"n":3}}"#)),
        (jobs, post(jobs, r#"{"id":"2"}"#)),
        (jobs, post(jobs, r#"{"id":"2"}"#)),
        (
            "…/proposals",
            post(&format!("{jobs}/1/proposals?explain=true"), r#"{"event":"go","data":{"a":1}}"#),
        ),
        ("…/proposals", post(&format!("{jobs}/1/proposals"), r#"{"event":"go"}"#)),
        ("…/proposals", post(&format!("{jobs}/2/proposals"), r#"{"event":"noise"}"#)),
        (one, get(&format!("{jobs}/1"))),
        (jobs, get(jobs)),
        ("…/history", get(&format!("{jobs}/1/history"))),
        ("/v1/machines/{machine}/count", get("/v1/machines/job/count")),
        (
            "/v1/transactions",
            post(
                "/v1/transactions",
                r#"{"steps":[{"machine":"job","id":"3"},{"machine":"job","id":"3","event":"go"}]}"#,
            ),
        ),
        ("/v1/transactions", post("/v1/transactions", r#"{"steps":[{"machine":"job","id":"3"}]}"#)),
        ("/v1/machines/{machine}/take", post("/v1/machines/job/take", r#"{"state":"A","event":"go"}"#)),
        ("/v1/machines/{machine}/take", post("/v1/machines/job/take", r#"{"state":"A","event":"go"}"#)),
        (one, delete(&format!("{jobs}/1"))),
        ("/v1/machines/{machine}", put_toml("/v1/machines/job", &next)),
        ("/v1/machines/{machine}", get("/v1/machines/job")),
        ("/v1/machines", get("/v1/machines")),
        ("/v1/machines/{machine}/migration", get("/v1/machines/job/migration")),
        ("/v1/machines/{machine}/migration", post("/v1/machines/job/migration", "")),
        ("/v1/sessions", post("/v1/sessions", r#"{"id":"00112233445566778899aabbccddeeff"}"#)),
        ("/v1/cluster", get("/v1/cluster")),
        ("/v1/config", get("/v1/config")),
        ("/v1/access", get("/v1/access")),
        ("/v1/principals", get("/v1/principals")),
        (
            "/v1/webhooks/{name}",
            put(
                "/v1/webhooks/h",
                r#"{"url":"http://127.0.0.1:9/","paused":true,"filter":{"machine":"job"}}"#,
            ),
        ),
        ("/v1/webhooks", get("/v1/webhooks")),
        ("/v1/webhooks/{name}", delete("/v1/webhooks/h")),
    ];
    let (mut tried, mut misfits) = (std::collections::BTreeSet::new(), Vec::new());
    for (path, ask) in asks {
        let path = path.replace('…', "/v1/machines/{machine}/instances/{id}").replace("/job/", "/{machine}/");
        let told = send(cluster.address(), ask.clone()).await;
        let (status, value) = json_of(&ask, &told);
        let method = ask.method.to_lowercase();
        let answer =
            &page["paths"][&path][&method]["responses"]["2XX"]["content"]["application/json"]["schema"];
        assert!(answer.is_object() && value["applied"].is_null(), "{method} {path}: {status} {value}");
        misfits.extend(misfit(&page, answer, &value, &path));
        tried.insert((path, method));
    }
    assert!(misfits.is_empty(), "{misfits:#?}");
    assert!(tried.len() >= 21, "{} routes", tried.len());
    let (_, problem) = cluster.get("/v1/machines/nobody").await;
    assert_eq!(misfit(&page, &page["components"]["schemas"]["Problem"], &problem, "a problem"), None);
    cluster.stop().await;
}
