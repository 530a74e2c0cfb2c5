//! The OpenAPI document describes the real requests and responses.

use std::collections::BTreeSet;
use std::time::{SystemTime, UNIX_EPOCH};

use serde_json::{Value, json};

use crate::tests::support::DOCUMENT;
use crate::tests::support::{
    Cluster, MAIL, Operation, TestRequest, TestResponse, delete, get, operations, post, put,
    put_toml, send,
};

const JOB: &str = r#"
format = 1
machine = "job"
version = 1
initial = "A"
context.n = { type = "int", default = 0 }
streams.log.items.type = "int"
states.A.on = { go = "B", noise = "ignore" }
states.B.type = "final"
states.C = {}
"#;

/// The operation to which a request is routed.
fn operation_of(request: &TestRequest) -> Operation {
    let mut router = matchit::Router::new();
    for operation in operations().filter(|operation| operation.method == request.method) {
        router.insert(operation.path, operation).unwrap();
    }
    *router.at(request.path.split('?').next().unwrap()).unwrap().value
}

/// Validates the subset of JSON Schema that the document uses. Unlike a general validator, it
/// also refuses fields that a schema does not list.
fn validate(schema: &Value, value: &Value, path: &str) -> Result<(), String> {
    assert!(
        schema.is_object() && schema.get("allOf").is_none(),
        "{path}: unsupported schema {schema}"
    );
    if let Some(reference) = schema["$ref"].as_str() {
        return validate(DOCUMENT.pointer(&reference[1..]).expect(reference), value, path);
    }
    if let Some(variants) = schema["oneOf"].as_array() {
        let errors: Vec<_> =
            variants.iter().filter_map(|variant| validate(variant, value, path).err()).collect();
        let matches = variants.len() - errors.len();
        return if matches == 1 {
            Ok(())
        } else {
            Err(format!("{path}: {matches} variants match: {errors:?}"))
        };
    }
    let kind = match value {
        Value::Null => "null",
        Value::Bool(_) => "boolean",
        Value::Number(number) if number.is_f64() => "number",
        Value::Number(_) => "integer",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    };
    let allows = |keyword: &str, value: &Value| match schema.get(keyword) {
        Some(Value::Array(allowed)) => allowed.contains(value),
        allowed => allowed.is_none_or(|allowed| allowed == value),
    };
    if !allows("type", &kind.into()) || !allows("enum", value) {
        return Err(format!("{path}: {value} does not match {schema}"));
    }
    if schema.get("type").is_none() {
        return Ok(());
    }
    for item in value.as_array().into_iter().flatten() {
        validate(&schema["items"], item, &format!("{path}[]"))?;
    }
    let Some(fields) = value.as_object() else { return Ok(()) };
    for name in schema["required"].as_array().into_iter().flatten() {
        fields.get(name.as_str().unwrap()).ok_or(format!("{path} lacks {name}"))?;
    }
    fields.iter().try_for_each(|(name, field)| {
        let schema = schema["properties"]
            .get(name)
            .or(schema.get("additionalProperties").filter(|other| other.is_object()));
        validate(
            schema.ok_or(format!("{path}.{name} is not documented"))?,
            field,
            &format!("{path}.{name}"),
        )
    })
}

/// Checks a response against the schema for its status and its media type.
fn check_response(Operation { id, spec, .. }: Operation, response: &TestResponse) {
    let responses = &spec["responses"];
    let status = response.status.to_string();
    let documented = responses.get(&status).unwrap_or(&responses["default"]);
    let media_type = response.headers["content-type"].to_str().unwrap().split(';').next().unwrap();
    let schema = &documented["content"][media_type]["schema"];
    assert!(schema.is_object(), "{id} does not document {status} as {media_type}");
    let values = match media_type {
        "application/octet-stream" => {
            return assert_eq!([&schema["type"], &schema["format"]], ["string", "binary"]);
        }
        _ if media_type.ends_with("json") => serde_json::Deserializer::from_slice(&response.body)
            .into_iter()
            .map(Result::unwrap)
            .collect(),
        _ => vec![Value::from(String::from_utf8(response.body.to_vec()).unwrap())],
    };
    for value in values {
        assert_eq!(validate(schema, &value, id), Ok(()), "{status} {value}");
    }
    let headers: Vec<_> = documented["headers"]
        .as_object()
        .into_iter()
        .flatten()
        .map(|(name, _)| name.to_lowercase())
        .collect();
    for name in response
        .headers
        .keys()
        .filter(|name| response.status < 300 && name.as_str().starts_with("quorate-"))
    {
        assert!(headers.contains(&name.to_string()), "{id} does not document the header {name}");
    }
}

/// Sends a request, and checks its response. If the server accepts the body, the schema must too.
async fn check_call(cluster: &Cluster, request: &TestRequest) -> TestResponse {
    let operation = operation_of(request);
    let response = send(cluster.address(), request.clone()).await;
    check_response(operation, &response);
    if response.status < 300
        && let Ok(body) = serde_json::from_slice::<Value>(&request.body)
    {
        assert_eq!(validate(operation.body_schema(), &body, operation.id), Ok(()), "{body}");
    }
    response
}

#[tokio::test]
async fn each_response_matches_the_schema_of_its_status() {
    let cluster = Cluster::one().await;
    let job = |path: &str| format!("/v1/machines/job{path}");
    let large = json!({ "event": "go", "data": { "x": "x".repeat(70_000) } });
    let mail = |path: &str| format!("/v1/machines/mail{path}");
    cluster.check(put_toml(&mail(""), MAIL)).await;
    cluster.post(&mail("/instances"), r#"{"id":"1"}"#).await;
    let poll = r#"{"worker":"w","tasks":["send"]}"#;
    let task = cluster.post(&mail("/tasks/poll"), poll).await.1["tasks"][0].take();
    let renew = json!({ "leases": [{ "lease": task["lease"], "progress": 5 }] });
    let error = json!({ "code": "bounced", "message": "no such user" });
    let fail =
        json!({ "lease": task["lease"], "action": "fail", "error": error, "permanent": true });
    let limits = r#"{"overrides":{"rate":{"max":9,"per_ms":1}}}"#;
    let batch = get("/v1/proposals").method("POST").header("content-type", "application/x-ndjson");
    let now_ms = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs() * 1_000;
    let several = ["4", "5", "9"].map(|id| json!({ "machine": "job", "id": id }));
    let calls = [
        (201, put_toml(&job(""), JOB)),
        (200, put_toml(&job(""), JOB)),
        (409, put_toml(&job(""), &JOB.replace("noise", "other"))),
        (422, put_toml(&job(""), "format = 1")),
        (201, post(&job("/instances"), r#"{"id":"1","context":{"n":3}}"#)),
        (201, post(&job("/instances"), r#"{"id":"2"}"#)),
        (409, post(&job("/instances"), r#"{"id":"2"}"#)),
        (200, post(&job("/instances/1/streams/log"), r#"{"items":[1]}"#)),
        (404, post(&job("/instances/1/streams/lag"), r#"{"items":[1]}"#)),
        (404, post("/v1/machines/none/instances", "{}")),
        (400, post(&job("/instances"), "{")),
        (415, get(&job("/instances")).method("POST").body("{}")),
        (
            200,
            post(
                &job("/instances/1/proposals?explain=true"),
                r#"{"event":"go","data":{"amount":5}}"#,
            ),
        ),
        (409, post(&job("/instances/1/proposals"), r#"{"event":"go"}"#)),
        (200, post(&job("/instances/2/proposals"), r#"{"event":"noise","expect":{"revision":1}}"#)),
        (409, post(&job("/instances/2/proposals"), r#"{"event":"og"}"#)),
        (404, post(&job("/instances/9/proposals"), r#"{"event":"go"}"#)),
        (413, post(&job("/instances/2/proposals"), &large.to_string())),
        (200, get(&job("/instances/1?consistency=stale"))),
        (404, get(&job("/instances/9"))),
        (200, get(&job("/instances/1/streams/log"))),
        (404, get(&job("/instances/1/streams/lag/events"))),
        (200, get(&job("/instances?limit=1"))),
        (200, get(&job("/instances/1/history"))),
        (200, get(&job("/instances/2/history"))),
        (200, get(&job("/instances/2/children"))),
        (409, post(&job("/instances/2/abandon"), "")),
        (
            200,
            post(
                "/v1/transactions",
                r#"{"steps":[{"machine":"job","id":"3"},{"machine":"job","id":"3","event":"go"}]}"#,
            ),
        ),
        (409, post("/v1/transactions", r#"{"steps":[{"machine":"job","id":"3"}]}"#)),
        (200, post(&job("/instances/2/proposals"), r#"{"event":"go"}"#)),
        (200, post(&mail("/tasks/renew"), &renew.to_string())),
        (200, get(&mail(&format!("/tasks/{}", task["id"].as_str().unwrap())))),
        (200, post(&mail("/tasks/report"), &json!({"reports": [fail]}).to_string())),
        (200, get(&mail("/tasks?status=failed"))),
        (200, get("/v1/cluster")),
        (200, get("/v1/incidents")),
        (200, get(&mail("/incidents"))),
        (200, get(&mail("/instances/1/wait"))),
        (200, post(&mail("/incidents/repair"), r#"{"action":"retry","filter":{}}"#)),
        (200, post(&mail("/tasks/poll"), poll)),
        (404, post(&job("/tasks/poll"), poll)),
        (200, post(&mail("/tasks/retry"), &json!({ "ids": [task["id"]] }).to_string())),
        (200, post(&mail("/tasks/retry-all"), "{}")),
        (200, get("/v1/bulk-jobs/1")),
        (200, post("/v1/bulk-jobs/1/cancel", "")),
        (200, post(&mail("/instances/1/proposals"), r#"{"event":"cancel"}"#)),
        (200, post(&mail("/tasks/cancellations"), r#"{"worker":"w"}"#)),
        (200, get(&mail("/instances/1/history"))),
        (200, post(&mail("/task-queues/send"), limits).method("PATCH")),
        (
            200,
            batch.body(
                "{\"machine\":\"job\",\"id\":\"4\"}\n{\"machine\":\"job\",\"id\":\"4\"}\nx\n",
            ),
        ),
        (200, post(&job("/instances/5/proposals"), r#"{"event":"go","create":true}"#)),
        (200, post("/v1/reads", &json!({ "reads": several }).to_string())),
        (200, post("/v1/waits?wait=20ms", &json!({ "waits": several }).to_string())),
        (200, get(&job("/instances/5/wait"))),
        (200, get(&job("/instances/5/wait?state=A,C"))),
        (200, get(&job("/instances/4/wait?wait=1ms"))),
        (200, post(&job("/bulk"), r#"{"all":true,"event":"go","dry_run":true}"#)),
        (409, post(&job("/bulk"), r#"{"state":"A","event":"og"}"#)),
        (200, delete(&job("/instances/1"))),
        (409, delete(&job("/instances/4"))),
        (409, delete(&job(""))),
        (201, put_toml("/v1/machines/unused", &JOB.replace("job", "unused"))),
        (200, delete("/v1/machines/unused")),
        (201, put_toml(&job(""), &JOB.replace("version = 1", "version = 2"))),
        (200, post("/v1/deployments", &serde_json::json!({ "definitions": [JOB] }).to_string())),
        (200, get(&job("?version=1"))),
        (200, post(&job("/migration"), "{}")),
        (200, post("/v1/sessions", r#"{"id":"00112233445566778899aabbccddeeff"}"#)),
        (200, put("/v1/storage", r#"{"feed_max_age_ms":3600000}"#)),
        (400, get("/v1/watch?from=x")),
        (200, get("/v1/cluster")),
        (200, post(&job("/simulate"), r#"{"steps":[{"event":"og"},{"event":"go"}]}"#)),
        (200, get("/v1/cluster/metrics?after_ms=1")),
        (409, post("/v1/cluster/init", "")),
        (200, post("/v1/cluster/transfer", r#"{"to":1}"#)),
        (409, get("/v1/test-clock")),
        (409, post("/v1/test-clock/advance", r#"{"to_ms":4102444800000}"#)),
        (200, get("/v1/cluster/pause")),
        (200, post("/v1/cluster/quiesce", "")),
        (200, post("/v1/cluster/resume", "")),
        (200, post("/v1/cluster/confirm-time", &json!({"time_ms": now_ms}).to_string())),
        (409, post("/v1/cluster/confirm-time", r#"{"time_ms":18446744073709551615}"#)),
        (200, post("/v1/cluster/members", r#"{"peer":"127.0.0.1:9","voter":false}"#)),
        (200, get("/v1/cluster/findings")),
        (409, get("/v1/cluster/members/7/promote").method("POST")),
        (200, post("/v1/cluster/members/2/demote", "")),
        (200, delete("/v1/cluster/members/2")),
        (409, put("/v1/principals/ann", r#"{"roles":["operator"]}"#)),
        (409, delete("/v1/principals/ann")),
        (400, put("/v1/principals/ann/key", r#"{"public_key":""}"#)),
        (409, delete("/v1/principals/ann/key")),
        (409, post("/v1/sign-in/code", r#"{"code":"","code_verifier":"","redirect_uri":""}"#)),
        (409, post("/v1/sign-in/refresh", r#"{"refresh_token":""}"#)),
        (400, put("/v1/log-level", r#"{"level":"a=b=c"}"#)),
        (200, get("/livez?verbose&exclude=loop")),
        (200, get("/readyz?verbose&exclude=loop,applied")),
    ];
    for (status, request) in &calls {
        let response = check_call(&cluster, request).await;
        assert_eq!(response.status, *status, "{}: {response:?}", request.path);
    }
    // All other operations need no more than a minimal request.
    let called: BTreeSet<_> = calls.iter().map(|(_, request)| operation_of(request).id).collect();
    for operation in
        operations().filter(|it| !called.contains(it.id) && !it.path.starts_with("/ui"))
    {
        let request = post(&operation.path_for("job"), &operation.minimal_body());
        let response = check_call(&cluster, &request.method(operation.method)).await;
        assert!(response.status < 300, "add {} to `calls`: {response:?}", operation.id);
    }
    cluster.stop().await;
}

/// Regression test: openapi-typescript 7.13 turns `{"type": "object"}` into
/// `Record<string, never>`, and openapi-python-client 0.29 reads only one media type of each
/// status.
#[test]
fn the_document_suits_code_generators() {
    let schemas = &DOCUMENT["components"]["schemas"];
    for (schema, field) in
        [("Propose", "data"), ("CreateInstance", "context"), ("Instance", "context")]
    {
        assert_eq!(
            schemas[schema]["properties"][field]["additionalProperties"],
            json!({}),
            "{schema}.{field}"
        );
    }
    let propose = operations().find(|operation| operation.id == "propose").unwrap();
    let conflict = &propose.spec["responses"]["409"]["content"];
    assert_eq!(conflict["application/json"], conflict["application/problem+json"]);
    assert!(!DOCUMENT.to_string().contains("allOf"));

    let text = DOCUMENT.to_string();
    for reference in
        text.split(r##""$ref":"#"##).skip(1).map(|rest| rest.split('"').next().unwrap())
    {
        assert!(DOCUMENT.pointer(reference).is_some(), "{reference} is not defined");
    }
    for Operation { method, path, spec, .. } in operations() {
        let may_have_body = matches!(method, "POST" | "PUT" | "PATCH");
        assert!(may_have_body || spec["requestBody"].is_null(), "{method} {path}");
        let parameters = spec["parameters"].as_array().into_iter().flatten();
        let in_path = parameters.filter(|parameter| parameter["in"] == "path").count();
        assert_eq!(in_path, path.matches('{').count(), "{method} {path}");
    }
}

/// Regression test: the Go client of OpenAPI Generator 7.26 could not decode a history.
#[test]
fn every_tagged_union_has_a_discriminator() {
    let mut untagged = Vec::new();
    for (name, schema) in DOCUMENT["components"]["schemas"].as_object().unwrap() {
        let Some(variants) = schema["oneOf"].as_array() else { continue };
        let Some(property) = schema["discriminator"]["propertyName"].as_str() else {
            untagged.push(name.as_str());
            continue;
        };
        let mapping = schema["discriminator"]["mapping"].as_object().unwrap();
        assert_eq!(mapping.len(), variants.len(), "{name}");
        for (tag, path) in mapping {
            assert!(variants.contains(&json!({ "$ref": path })), "{path}");
            let variant = DOCUMENT.pointer(&path.as_str().unwrap()[1..]).unwrap();
            assert_eq!(variant["properties"][property]["enum"], json!([tag]), "{path}");
            assert!(variant["required"].as_array().unwrap().contains(&json!(property)), "{path}");
        }
    }
    // A discriminator must be present in every variant, and the error of a line has no `outcome`.
    assert_eq!(untagged, ["BatchResponseLine", "LineResponse", "LineResult"]);
}
