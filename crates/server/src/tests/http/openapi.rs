//! The OpenAPI document describes the real requests and responses.

use std::collections::BTreeSet;
use std::time::{SystemTime, UNIX_EPOCH};

use serde_json::{Value, json};

use crate::tests::support::{Cluster, MAIL, TestRequest, TestResponse, get, post, put_toml, send};

const JOB: &str = r#"
format = 1
machine = "job"
version = 1
initial = "A"
context.n = { type = "int", default = 0 }
states.A.on = { go = "B", noise = "ignore" }
states.B.type = "final"
states.C = {}
"#;

struct Document(Value);

impl Document {
    async fn of(cluster: &Cluster) -> Document {
        Document(cluster.get("/openapi.json").await.1)
    }

    fn operations(&self) -> impl Iterator<Item = (&str, &str, &Value)> {
        self.0["paths"].as_object().unwrap().iter().flat_map(|(path, item)| {
            item.as_object()
                .unwrap()
                .iter()
                .map(move |(method, operation)| (method.as_str(), path.as_str(), operation))
        })
    }

    fn operation(&self, id: &str) -> &Value {
        self.operations().find(|(.., operation)| operation["operationId"] == id).expect(id).2
    }

    /// Validates the subset of JSON Schema that the document uses. Unlike a general validator, it
    /// also refuses fields that a schema does not list.
    fn validate(&self, schema: &Value, value: &Value, path: &str) -> Result<(), String> {
        assert!(
            schema.is_object() && schema.get("allOf").is_none(),
            "{path}: unsupported schema {schema}"
        );
        if let Some(reference) = schema["$ref"].as_str() {
            return self.validate(self.0.pointer(&reference[1..]).expect(reference), value, path);
        }
        if let Some(variants) = schema["oneOf"].as_array() {
            let errors: Vec<_> = variants
                .iter()
                .filter_map(|variant| self.validate(variant, value, path).err())
                .collect();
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
            self.validate(&schema["items"], item, &format!("{path}[]"))?;
        }
        let Some(fields) = value.as_object() else { return Ok(()) };
        for name in schema["required"].as_array().into_iter().flatten() {
            fields.get(name.as_str().unwrap()).ok_or(format!("{path} lacks {name}"))?;
        }
        fields.iter().try_for_each(|(name, field)| {
            let schema = schema["properties"]
                .get(name)
                .or(schema.get("additionalProperties").filter(|other| other.is_object()));
            self.validate(
                schema.ok_or(format!("{path}.{name} is not documented"))?,
                field,
                &format!("{path}.{name}"),
            )
        })
    }

    /// Checks a response against the schema for its status and its media type.
    fn check_response(&self, id: &str, response: &TestResponse) {
        let responses = &self.operation(id)["responses"];
        let status = response.status.to_string();
        let documented = responses.get(&status).unwrap_or(&responses["default"]);
        let media_type =
            response.headers["content-type"].to_str().unwrap().split(';').next().unwrap();
        let schema = &documented["content"][media_type]["schema"];
        assert!(schema.is_object(), "{id} does not document {status} as {media_type}");
        let values = match media_type {
            "application/octet-stream" => {
                return assert_eq!([&schema["type"], &schema["format"]], ["string", "binary"]);
            }
            _ if media_type.ends_with("json") => {
                serde_json::Deserializer::from_slice(&response.body)
                    .into_iter()
                    .map(Result::unwrap)
                    .collect()
            }
            _ => vec![Value::from(String::from_utf8(response.body.to_vec()).unwrap())],
        };
        for value in values {
            assert_eq!(self.validate(schema, &value, id), Ok(()), "{status} {value}");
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
            assert!(
                headers.contains(&name.to_string()),
                "{id} does not document the header {name}"
            );
        }
    }

    /// Checks the JSON body of a request that the server has accepted.
    fn check_request(&self, id: &str, request: &TestRequest) {
        if let Ok(body) = serde_json::from_slice::<Value>(&request.body) {
            let schema =
                &self.operation(id)["requestBody"]["content"]["application/json"]["schema"];
            assert_eq!(self.validate(schema, &body, id), Ok(()), "{body}");
        }
    }
}

#[tokio::test]
async fn each_response_matches_the_schema_of_its_status() {
    let cluster = Cluster::one().await;
    let document = Document::of(&cluster).await;
    let job = |path: &str| format!("/v1/machines/job{path}");
    let delete = |path: &str| get(path).method("DELETE");
    let put = |path: &str, body: &str| post(path, body).method("PUT");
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
    let webhook = r#"{"url":"http://127.0.0.1:9/","paused":true,"filter":{"machine":"job"}}"#;
    let now_ms = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs() * 1_000;
    let calls = [
        ("define_machine", 201, put_toml(&job(""), JOB)),
        ("define_machine", 200, put_toml(&job(""), JOB)),
        ("define_machine", 409, put_toml(&job(""), &JOB.replace("noise", "other"))),
        ("define_machine", 422, put_toml(&job(""), "format = 1")),
        ("create_instance", 201, post(&job("/instances"), r#"{"id":"1","context":{"n":3}}"#)),
        ("create_instance", 201, post(&job("/instances"), r#"{"id":"2"}"#)),
        ("create_instance", 409, post(&job("/instances"), r#"{"id":"2"}"#)),
        ("create_instance", 404, post("/v1/machines/none/instances", "{}")),
        ("create_instance", 400, post(&job("/instances"), "{")),
        ("create_instance", 415, get(&job("/instances")).method("POST").body("{}")),
        (
            "propose",
            200,
            post(
                &job("/instances/1/proposals?explain=true"),
                r#"{"event":"go","data":{"amount":5}}"#,
            ),
        ),
        ("propose", 409, post(&job("/instances/1/proposals"), r#"{"event":"go"}"#)),
        (
            "propose",
            200,
            post(&job("/instances/2/proposals"), r#"{"event":"noise","expect":{"revision":1}}"#),
        ),
        ("propose", 409, post(&job("/instances/2/proposals"), r#"{"event":"og"}"#)),
        ("propose", 404, post(&job("/instances/9/proposals"), r#"{"event":"go"}"#)),
        ("propose", 413, post(&job("/instances/2/proposals"), &large.to_string())),
        ("get_instance", 200, get(&job("/instances/1?consistency=stale"))),
        ("get_instance", 404, get(&job("/instances/9"))),
        ("list_instances", 200, get(&job("/instances?limit=1"))),
        ("get_history", 200, get(&job("/instances/1/history"))),
        ("get_history", 200, get(&job("/instances/2/history"))),
        ("list_children", 200, get(&job("/instances/2/children"))),
        ("abandon", 409, post(&job("/instances/2/abandon"), "")),
        ("list_histories", 200, get(&job("/histories"))),
        ("count_instances", 200, get(&job("/count"))),
        ("draw_machine", 200, get(&job("/diagram"))),
        ("draw_machine", 200, get(&job("/diagram?format=svg"))),
        (
            "transact",
            200,
            post(
                "/v1/transactions",
                r#"{"steps":[{"machine":"job","id":"3"},{"machine":"job","id":"3","event":"go"}]}"#,
            ),
        ),
        ("transact", 409, post("/v1/transactions", r#"{"steps":[{"machine":"job","id":"3"}]}"#)),
        ("propose", 200, post(&job("/instances/2/proposals"), r#"{"event":"go"}"#)),
        ("renew_leases", 200, post(&mail("/tasks/renew"), &renew.to_string())),
        ("get_task", 200, get(&mail(&format!("/tasks/{}", task["id"].as_str().unwrap())))),
        (
            "report_tasks",
            200,
            post(&mail("/tasks/report"), &json!({"reports": [fail]}).to_string()),
        ),
        ("list_tasks", 200, get(&mail("/tasks?status=failed"))),
        ("get_cluster", 200, get("/v1/cluster")),
        (
            "resolve_tasks",
            200,
            post(&mail("/tasks/resolve"), r#"{"action":"retry","task":"send"}"#),
        ),
        ("poll_tasks", 200, post(&mail("/tasks/poll"), poll)),
        ("poll_tasks", 404, post(&job("/tasks/poll"), poll)),
        ("propose", 200, post(&mail("/instances/1/proposals"), r#"{"event":"cancel"}"#)),
        ("wait_for_cancellations", 200, post(&mail("/tasks/cancellations"), r#"{"worker":"w"}"#)),
        ("get_history", 200, get(&mail("/instances/1/history"))),
        ("update_task_queue", 200, post(&mail("/task-queues/send"), limits).method("PATCH")),
        ("list_task_queues", 200, get("/v1/task-queues")),
        ("list_workers", 200, get("/v1/workers")),
        (
            "propose_batch",
            200,
            batch.body(
                "{\"machine\":\"job\",\"id\":\"4\"}\n{\"machine\":\"job\",\"id\":\"4\"}\nx\n",
            ),
        ),
        ("propose", 200, post(&job("/instances/5/proposals"), r#"{"event":"go","create":true}"#)),
        ("wait", 200, get(&job("/instances/5/wait"))),
        ("wait", 200, get(&job("/instances/5/wait?state=A,C"))),
        ("wait", 200, get(&job("/instances/4/wait?wait=1ms"))),
        ("bulk", 200, post(&job("/bulk"), r#"{"all":true,"event":"go","dry_run":true,"limit":2}"#)),
        ("bulk", 409, post(&job("/bulk"), r#"{"state":"A","event":"og"}"#)),
        ("delete_instance", 200, delete(&job("/instances/1"))),
        ("delete_instance", 409, delete(&job("/instances/4"))),
        ("delete_machine", 409, delete(&job(""))),
        ("define_machine", 201, put_toml("/v1/machines/unused", &JOB.replace("job", "unused"))),
        ("delete_machine", 200, delete("/v1/machines/unused")),
        ("define_machine", 201, put_toml(&job(""), &JOB.replace("version = 1", "version = 2"))),
        ("get_machine", 200, get(&job("?version=1"))),
        ("list_machines", 200, get("/v1/machines")),
        ("get_statistics", 200, get(&job("/statistics"))),
        ("plan_migration", 200, get(&job("/migration"))),
        ("migrate", 200, get(&job("/migration")).method("POST")),
        ("open_session", 200, post("/v1/sessions", r#"{"id":"00112233445566778899aabbccddeeff"}"#)),
        ("set_storage", 200, put("/v1/storage", r#"{"feed_max_age_ms":3600000}"#)),
        ("verify_storage", 200, post("/v1/storage/verify", "")),
        ("resume_machine", 200, post("/v1/machines/quorate.housekeeping/resume", "")),
        ("compact_storage", 200, post("/v1/storage/compact", "")),
        ("get_storage", 200, get("/v1/storage")),
        ("update_time_zones", 200, post("/v1/time-zones/update", "")),
        ("get_time_zones", 200, get("/v1/time-zones")),
        ("set_webhook", 200, put("/v1/webhooks/h", webhook)),
        ("list_webhooks", 200, get("/v1/webhooks")),
        ("rotate_webhook_secret", 200, post("/v1/webhooks/h/rotate", r#"{"overlap_ms":1}"#)),
        ("list_parked", 200, get("/v1/webhooks/h/parked")),
        ("redeliver_parked", 200, post("/v1/webhooks/h/parked/redeliver", r#"{"all":true}"#)),
        ("discard_parked", 200, post("/v1/webhooks/h/parked/discard", r#"{"all":true}"#)),
        ("delete_webhook", 200, delete("/v1/webhooks/h")),
        ("watch", 400, get("/v1/watch?from=x")),
        ("get_cluster", 200, get("/v1/cluster")),
        ("list_events", 200, get("/v1/events")),
        ("simulate", 200, post(&job("/simulate"), r#"{"steps":[{"event":"og"},{"event":"go"}]}"#)),
        ("list_elections", 200, get("/v1/cluster/elections")),
        ("get_recent_metrics", 200, get("/v1/cluster/metrics?after_ms=1")),
        ("init_cluster", 409, post("/v1/cluster/init", "")),
        ("transfer_leadership", 200, post("/v1/cluster/transfer", r#"{"to":1}"#)),
        (
            "confirm_time",
            200,
            post("/v1/cluster/confirm-time", &json!({"time_ms": now_ms}).to_string()),
        ),
        (
            "confirm_time",
            409,
            post("/v1/cluster/confirm-time", r#"{"time_ms":18446744073709551615}"#),
        ),
        ("add_member", 200, post("/v1/cluster/members", r#"{"peer":"127.0.0.1:9","voter":false}"#)),
        ("list_findings", 200, get("/v1/cluster/findings")),
        ("promote_member", 409, get("/v1/cluster/members/7/promote").method("POST")),
        ("remove_member", 200, delete("/v1/cluster/members/2")),
        ("get_access", 200, get("/v1/access")),
        ("get_sign_in", 200, get("/v1/sign-in")),
        ("list_principals", 200, get("/v1/principals")),
        ("add_principal", 409, put("/v1/principals/ann", r#"{"roles":["operator"]}"#)),
        ("revoke_principal", 409, delete("/v1/principals/ann")),
        ("add_key", 400, put("/v1/principals/ann/key", r#"{"public_key":""}"#)),
        ("revoke_key", 409, delete("/v1/principals/ann/key")),
        ("backup", 200, get("/v1/backup")),
        ("get_config", 200, get("/v1/config")),
        ("set_log_level", 400, put("/v1/log-level", r#"{"level":"a=b=c"}"#)),
        ("get_metrics", 200, get("/metrics")),
        ("livez", 200, get("/livez?verbose&exclude=loop")),
        ("readyz", 200, get("/readyz?verbose&exclude=loop,applied")),
        ("list_routes", 200, get("/")),
        ("get_openapi", 200, get("/openapi.json")),
    ];
    let mut untested: BTreeSet<_> = document
        .operations()
        .filter(|(_, path, _)| !path.starts_with("/ui"))
        .map(|(.., operation)| operation["operationId"].as_str().unwrap())
        .collect();
    for (id, status, request) in calls {
        let response = send(cluster.address(), request.clone()).await;
        assert_eq!(response.status, status, "{id}: {response:?}");
        document.check_response(id, &response);
        if status < 300 {
            document.check_request(id, &request);
        }
        untested.remove(id);
    }
    assert!(untested.is_empty(), "add calls for {untested:?}");
    cluster.stop().await;
}

/// Regression test: openapi-typescript 7.13 turns `{"type": "object"}` into
/// `Record<string, never>`, and openapi-python-client 0.29 reads only one media type of each
/// status.
#[tokio::test]
async fn the_document_suits_code_generators() {
    let document = Document::of(&Cluster::one().await).await;
    let schemas = &document.0["components"]["schemas"];
    for (schema, field) in
        [("Propose", "data"), ("CreateInstance", "context"), ("Instance", "context")]
    {
        assert_eq!(
            schemas[schema]["properties"][field]["additionalProperties"],
            json!({}),
            "{schema}.{field}"
        );
    }
    let conflict = &document.operation("propose")["responses"]["409"]["content"];
    assert_eq!(conflict["application/json"], conflict["application/problem+json"]);
    assert!(!document.0.to_string().contains("allOf"));

    let text = document.0.to_string();
    for reference in
        text.split(r##""$ref":"#"##).skip(1).map(|rest| rest.split('"').next().unwrap())
    {
        assert!(document.0.pointer(reference).is_some(), "{reference} is not defined");
    }
    for (method, path, operation) in document.operations() {
        assert_eq!(
            operation.get("requestBody").is_some(),
            matches!(method, "post" | "put" | "patch")
                && !path.ends_with("init")
                && !path.ends_with("time-zones/update")
                && !path.starts_with("/v1/storage/")
                && !path.ends_with("promote")
                && !path.ends_with("abandon")
                && !path.ends_with("resume")
                && !path.ends_with("migration"),
            "{method} {path}"
        );
        let parameters = operation["parameters"].as_array().into_iter().flatten();
        let in_path = parameters.filter(|parameter| parameter["in"] == "path").count();
        assert_eq!(in_path, path.matches('{').count(), "{method} {path}");
    }
}

#[tokio::test]
async fn the_document_changes_only_on_purpose() {
    let document = Document::of(&Cluster::one().await).await.0;
    let text = serde_json::to_string_pretty(&document).unwrap() + "\n";
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/openapi.json");
    if std::env::var_os("QUORATE_PAGE_UPDATE").is_some() {
        std::fs::write(path, &text).unwrap();
    }
    assert!(
        std::fs::read_to_string(path).unwrap() == text,
        "crates/server/openapi.json is out of date: run this test with QUORATE_PAGE_UPDATE=1"
    );
}
