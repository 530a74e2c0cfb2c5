//! Incidents and waiting work in all operations. The state machine's own tests cover their rules.

use quorate_api::incident::{MIN_LONG_WAIT_MS, WaitReason};
use serde_json::{Value, json};

use crate::tests::support::{Cluster, MAIL, get, post};

async fn define(cluster: &Cluster, machine: &str, chart: &str) {
    let source = format!("format = 1\nmachine = '{machine}'\nversion = 1\ninitial = 'A'\n{chart}");
    cluster.define(machine, &source).await;
}

/// Defines a `campaign`, whose child is a `batch`, whose child is a `mail`.
async fn with_machines(cluster: Cluster) -> Cluster {
    cluster.define("mail", MAIL).await;
    for (parent, child) in [("batch", "mail"), ("campaign", "batch")] {
        let chart = format!(
            "states.A.invoke = {{ machine = '{child}', onDone = 'B' }}\n\
             states.A.on.cancel = 'B'\nstates.B.type = 'final'"
        );
        define(&cluster, parent, &chart).await;
    }
    cluster
}

/// Makes an incident of the next task of `mail`.
async fn fail_task(cluster: &Cluster, code: &str) {
    let poll = r#"{"worker":"w","tasks":["send"]}"#;
    let (_, polled) = cluster.post("/v1/machines/mail/tasks/poll?wait=2m", poll).await;
    let error = json!({ "code": code, "message": "secret" });
    let lease = &polled["tasks"][0]["lease"];
    let report = json!({ "lease": lease, "action": "fail", "error": error, "permanent": true });
    let body = json!({ "reports": [report] }).to_string();
    let (status, reported) = cluster.post("/v1/machines/mail/tasks/report", &body).await;
    assert_eq!(status, 200, "{reported}");
}

async fn repair(cluster: &Cluster, body: Value) -> Value {
    let (status, step) =
        cluster.post("/v1/machines/mail/incidents/repair", &body.to_string()).await;
    assert_eq!(status, 200, "{step}");
    step
}

fn column(rows: &Value, pointer: &str) -> Vec<Value> {
    rows.as_array().unwrap().iter().map(|row| row.pointer(pointer).unwrap().clone()).collect()
}

#[tokio::test]
async fn incidents_are_listed_reported_and_repaired_by_cause() {
    let cluster = with_machines(Cluster::one().await).await;
    for (id, code) in [("a", "bounced"), ("b", "denied"), ("c", "denied")] {
        cluster.create("mail", id).await;
        fail_task(&cluster, code).await;
    }
    let list =
        async |query: &str| cluster.get(&format!("/v1/machines/mail/incidents?{query}")).await.1;
    let first = list("limit=2").await;
    assert_eq!(column(&first["causes"], "/code"), ["denied", "bounced"]);
    let next_page = format!("cursor={}", first["cursor"].as_str().unwrap());
    for (query, expected) in [
        (next_page.as_str(), &["c"][..]),
        ("kind=task&state=Sending&name=send&code=denied", &["b", "c"]),
        ("instance=a", &["a"]),
        ("kind=timer", &[]),
        ("state=Sent", &[]),
        ("name=other", &[]),
    ] {
        assert_eq!(column(&list(query).await["incidents"], "/instance"), expected, "{query}");
    }
    let counts =
        json!({ "machine": "mail", "incidents": 3, "waiting": 0, "causes": first["causes"] });
    assert_eq!(cluster.get("/v1/incidents").await.1["machines"], json!([counts]));
    cluster.metrics_with(r#"quorate_incidents{machine="mail"} 3"#).await;
    let findings = cluster.text("/v1/cluster/findings?timeout=30s").await;
    for words in ["denied, for example in mail/b", "bounced, for example in mail/a"] {
        assert!(findings.contains(words), "{findings}");
    }

    for (dry_run, left) in [(true, 3), (false, 1)] {
        let body = json!({ "action": "retry", "filter": { "code": "denied" }, "dry_run": dry_run });
        assert_eq!(repair(&cluster, body).await["changed"], 2);
        assert_eq!(list("").await["total"], left);
    }
    let ids = [first["incidents"][0]["id"].as_u64().unwrap(), 999];
    let job = repair(&cluster, json!({ "action": "resolve", "ids": ids })).await;
    assert_eq!(column(&job["failures"], "/id"), ["999"]);
    assert_eq!(cluster.get("/v1/machines/mail/instances/a").await.1["state"], "Sent");
    assert_eq!(cluster.get("/v1/incidents").await.1["machines"], json!([]));
}

#[tokio::test]
async fn bad_requests_are_refused() {
    let cluster = Cluster::one().await;
    let repair = |body: Value| post("/v1/machines/lifecycle/incidents/repair", &body.to_string());
    for (request, status) in [
        (get("/v1/machines/lifecycle/incidents?kind=job"), 400),
        (get("/v1/machines/lifecycle/incidents?cursor=78"), 400),
        (get("/v1/machines/lifecycle/waiting?limit=0"), 400),
        (get("/v1/events?incidents&state=Running"), 400),
        (get("/v1/watch?incidents&state=Running"), 400),
        (repair(json!({ "action": "discard", "ids": [] })), 400),
        (repair(json!({ "action": "discard", "ids": vec![1; 1_001] })), 400),
        (repair(json!({ "action": "discard", "filter": { "cdoe": "x" } })), 400),
        (repair(json!({ "action": "retry", "ids": [1], "output": {} })), 400),
        (get("/v1/machines/none/incidents"), 404),
        (get("/v1/machines/none/waiting"), 404),
        (post("/v1/machines/none/incidents/repair", r#"{"action":"retry","ids":[1]}"#), 404),
    ] {
        assert_eq!(cluster.check(request.clone()).await.0, status, "{request:?}");
    }
}

#[tokio::test]
async fn a_wait_ends_with_an_incident_of_the_instance_or_a_grandchild_while_it_exists() {
    for machine in ["mail", "campaign"] {
        let cluster = with_machines(Cluster::one().await).await;
        cluster.create(machine, "1").await;
        let wait = async |query: &str| {
            cluster.get(&format!("/v1/machines/{machine}/instances/1/wait?{query}")).await.1
        };
        let fail_and_repair = async {
            let fail = async {
                cluster.metrics_with("quorate_http_waiting_requests 2").await;
                fail_task(&cluster, "denied").await;
            };
            let (ended, ()) = tokio::join!(wait("wait=2m"), fail);
            assert_eq!(ended["outcome"], "incident", "{machine}");
            assert_eq!(column(&ended["incidents"], "/error/code"), ["denied"]);
            assert_eq!(wait("wait=2m").await, ended);
            let present_state = format!("state={}", ended["state"].as_str().unwrap());
            assert_eq!(wait(&present_state).await["outcome"], "reached");

            repair(&cluster, json!({ "action": "retry", "filter": {} })).await;
            assert_eq!(wait("wait=1ms&from=oldest").await["outcome"], "timed_out");
            fail_task(&cluster, "denied").await;
            repair(&cluster, json!({ "action": "resolve", "filter": {} })).await;
        };
        let (patient, ()) = tokio::join!(wait("wait=2m&ignore_incidents=true"), fail_and_repair);
        assert_eq!(patient["outcome"], "reached", "{machine}");
    }
}

#[tokio::test]
async fn only_the_readers_of_its_machine_see_the_details_of_an_incident() {
    let cluster =
        with_machines(Cluster::with_principals(&["reader:campaign", "reader"]).await).await;
    cluster.create("campaign", "1").await;
    fail_task(&cluster, "denied").await;
    let read = async |token: &str, path: &str| {
        let (status, body) = cluster.send("GET", path, &[("authorization", token)], "").await;
        assert_eq!(status, 200, "{path}: {body}");
        body
    };
    for path in ["/v1/machines/campaign/instances/1", "/v1/machines/campaign/instances/1/wait"] {
        assert!(read("Bearer p1", path).await.contains("secret"), "{path}");
        let body: Value = serde_json::from_str(&read("Bearer p0", path).await).unwrap();
        let incident = &body["incidents"][0];
        let expected = json!({
            "id": incident["id"], "machine": "mail", "instance": "", "kind": "task", "name": "",
            "error": { "code": "redacted", "message": "the details need the role `reader:mail`" },
            "created_ms": incident["created_ms"], "failed_ms": incident["failed_ms"], "failures": 1,
        });
        assert_eq!(*incident, expected, "{path}");
    }
    cluster.metrics_with("quorate_incidents{").await;
    for path in ["/v1/incidents", "/v1/events?incidents", "/v1/cluster?timeout=30s", "/metrics"] {
        assert!(read("Bearer p1", path).await.contains(r#""mail""#), "{path}");
        assert!(!read("Bearer p0", path).await.contains(r#""mail""#), "{path}");
    }
}

#[tokio::test]
async fn waiting_work_is_listed_at_once_and_reported_after_a_minute() {
    let cluster = Cluster::one().await;
    define(&cluster, "seat", "states.A.on.take = 'A'").await;
    // The message waits for the second child, which starts only when the first has ended.
    let guest = "[states.A]
        invoke = { machine = 'seat', forEach = 2, id = 'index', maxConcurrency = 1, abandon = true }
        entry.send = { machine = 'seat', id = '1', event = 'take' }";
    define(&cluster, "guest", guest).await;
    cluster.create("guest", "1").await;
    let list = cluster.get_until("/v1/machines/guest/waiting", |_, list| list["total"] == 1).await;
    cluster.metrics_with(r#"quorate_waiting_work{machine="guest"} 1"#).await;

    let long_ms = list["waiting"][0]["since_ms"].as_u64().unwrap() + MIN_LONG_WAIT_MS;
    let context = cluster.context_of("ann");
    let problems =
        async |now_ms| cluster.service().local_work_problems(&context, now_ms).await.unwrap();
    assert_eq!(problems(long_ms - 1).await, []);
    let long_wait = problems(long_ms).await.remove(0).long_wait.unwrap();
    assert_eq!(long_wait.instance, "1");
    assert_eq!(long_wait.reason, WaitReason::Invocation);
}

#[tokio::test]
async fn a_simulation_shows_each_incident_once() {
    let cluster = with_machines(Cluster::one().await).await;
    let steps = r#"{"steps":[{"fail":"send","code":"denied","permanent":true}]}"#;
    let (_, result) = cluster.post("/v1/machines/mail/simulate", steps).await;
    assert_eq!(column(&result["instance"]["incidents"], "/error/code"), ["denied"]);
    assert_eq!(column(&result["records"], "/outcome"), ["created", "incident"]);
    assert_eq!(result["instance"]["revision"], 1);
}
