//! Each operation requires its role.

use std::cell::Cell;

use axum::body::Body;
use axum::extract::Request;
use quorate_api::access::{Grant, Role};

use crate::net::quota::ClientId;
use crate::tests::support::{Cluster, Operation, operations, text_of};

const GRANTS: [&str; 8] = [
    "support",
    "reader:door",
    "definer:do*",
    "reader",
    "proposer",
    "definer",
    "operator",
    "worker:door",
];

impl Operation {
    /// The declared role. The service does not read it, so the two can disagree.
    fn role(&self) -> Option<Role> {
        Role::ALL.into_iter().find(|role| self.spec["x-role"] == role.name())
    }

    /// Whether the request is refused, and why: `unauthenticated` or `forbidden`.
    async fn refusal(
        &self,
        cluster: &Cluster,
        authorization: Option<&str>,
        machine: Option<&str>,
    ) -> Option<&'static str> {
        let mut path = self.path_for(machine.unwrap_or_default());
        if self.id == "quiesce_cluster" {
            // A registry in memory takes no checkpoint to wait for.
            path.push_str("?timeout=100ms");
        }
        let mut request = Request::builder()
            .method(self.method)
            .uri(path)
            .header("content-type", "application/json");
        if let Some(value) = authorization {
            request = request.header("authorization", value);
        }
        let response = cluster.call(request.body(Body::from(self.minimal_body())).unwrap()).await;
        match response.status().as_u16() {
            401 => Some("unauthenticated"),
            403 => {
                let text = text_of(response).await;
                assert!(
                    text.contains(self.role().unwrap().name()),
                    "the error names the role: {text}"
                );
                Some("forbidden")
            }
            _ => None,
        }
    }
}

/// Threat: a client does more than its roles allow.
#[tokio::test]
async fn each_operation_admits_exactly_the_roles_that_it_declares() {
    let cluster = Cluster::with_principals(&GRANTS).await;
    for (method, path) in [("GET", "/v1/unknown"), ("PUT", "/livez")] {
        assert_eq!(cluster.send(method, path, &[], "").await.0, 401, "{method} {path}");
    }
    for operation in operations() {
        let id = operation.id;
        let machines: &[_] = if operation.path.contains("{machine}") {
            &[Some("door"), Some("job")]
        } else {
            &[None]
        };
        for authorization in [None, Some("Bearer p99"), Some("Basic cDA6")] {
            let refusal = operation.refusal(&cluster, authorization, machines[0]).await;
            assert_eq!(
                refusal,
                operation.role().map(|_| "unauthenticated"),
                "{id} with {authorization:?}"
            );
        }
        for (number, grant) in GRANTS.iter().enumerate() {
            for &machine in machines {
                let is_allowed = operation
                    .role()
                    .is_none_or(|role| grant.parse::<Grant>().unwrap().allows(role, machine));
                let refusal =
                    operation.refusal(&cluster, Some(&format!("Bearer p{number}")), machine).await;
                assert_eq!(
                    refusal,
                    (!is_allowed).then_some("forbidden"),
                    "{id} on {machine:?} as {grant}"
                );
            }
        }
        if id == "quiesce_cluster" {
            cluster.node().quiesce(false).await.unwrap();
            cluster.node().wait(|status| status.upgrade.is_none()).await.unwrap();
        }
    }
}

#[tokio::test]
async fn each_step_and_each_forced_change_is_authorized_separately() {
    let cluster = Cluster::with_principals(&["proposer:lifecycle"]).await;
    let token = ("authorization", "Bearer p0");
    let own = r#"{"machine":"lifecycle","id":"a"}"#;
    let other = r#"{"machine":"job","id":"a"}"#;
    let steps = format!(r#"{{"steps":[{own},{other}]}}"#);
    assert_eq!(cluster.send("POST", "/v1/transactions", &[token], &steps).await.0, 403);
    let headers = [token, ("content-type", "application/x-ndjson")];
    let (_, text) =
        cluster.send("POST", "/v1/proposals", &headers, &format!("{own}\n{other}\n")).await;
    assert!(
        text.contains(r#""line":1,"outcome":"created""#)
            && text.contains(r#""line":2,"code":"forbidden""#),
        "{text}"
    );

    for action in [r#""to":"Stopped""#, r#""delete":true"#] {
        let body = format!(r#"{{"all":true,{action},"force":"because"}}"#);
        assert_eq!(
            cluster.send("POST", "/v1/machines/lifecycle/bulk", &[token], &body).await.0,
            403
        );
    }
    let instance = "/v1/machines/lifecycle/instances/a";
    let force = r#"{"to":"Stopped","force":"because"}"#;
    assert_eq!(
        cluster.send("POST", &format!("{instance}/proposals"), &[token], force).await.0,
        403
    );
    for query in ["force&reason=x", "skip_undo"] {
        let path = format!("{instance}?{query}");
        assert_eq!(cluster.send("DELETE", &path, &[token], "").await.0, 403, "{query}");
    }
    let discard = r#"{"all":true,"delete":true,"skip_undo":true}"#;
    assert_eq!(cluster.send("POST", "/v1/machines/lifecycle/bulk", &[token], discard).await.0, 403);
}

/// Regression test: a role for `acme` also read `acmecorp_orders`.
///
/// Threat: a client uses its role for one machine to read another.
#[tokio::test]
async fn a_role_for_one_machine_reveals_no_machine_with_a_longer_name() {
    let cluster = Cluster::with_principals(&["reader:acme", "reader:acme*", "operator"]).await;
    let operator = [("authorization", "Bearer p2")];
    for machine in ["acme", "acmecorp_orders"] {
        let path = format!("/v1/machines/{machine}");
        let definition = format!(
            r#"{{"format":1,"machine":"{machine}","version":1,"initial":"A","states":{{"A":{{}}}}}}"#
        );
        assert_eq!(cluster.send("PUT", &path, &operator, &definition).await.0, 201);
        assert_eq!(
            cluster.send("POST", &format!("{path}/instances"), &operator, "{}").await.0,
            201
        );
    }
    for (token, may_read) in [("Bearer p0", false), ("Bearer p1", true)] {
        let headers = [("authorization", token)];
        let (status, _) =
            cluster.send("GET", "/v1/machines/acmecorp_orders/instances", &headers, "").await;
        assert_eq!(status, if may_read { 200 } else { 403 }, "{token}");
        for path in ["/v1/machines", "/v1/events"] {
            let (_, body) = cluster.send("GET", path, &headers, "").await;
            assert!(body.contains(r#""machine":"acme""#), "{path} with {token}: {body}");
            assert_eq!(body.contains("acmecorp"), may_read, "{path} with {token}: {body}");
        }
    }
}

#[tokio::test]
async fn a_watch_reveals_no_state_of_a_machine_that_the_caller_may_not_read() {
    let cluster = Cluster::with_principals(&["reader:door"]).await;
    let watch = async |query: &str| {
        let path = format!("/v1/watch?{query}");
        cluster.send("GET", &path, &[("authorization", "Bearer p0")], "").await
    };
    assert_eq!(watch("machine=lifecycle&state=Runing").await.0, 403);
    let (status, body) = watch("state=Runing").await;
    assert!(status == 400 && !body.contains("Running"), "{body}");
}

#[tokio::test]
async fn recent_events_and_metrics_reveal_nothing_of_a_machine_that_the_caller_may_not_read() {
    let cluster = Cluster::with_principals(&["reader:door", "operator"]).await;
    let (reader, operator) = ([("authorization", "Bearer p0")], [("authorization", "Bearer p1")]);
    let door = r#"{"format":1,"machine":"door","version":1,"initial":"A","states":{"A":{}}}"#;
    assert_eq!(cluster.send("PUT", "/v1/machines/door", &operator, door).await.0, 201);
    for machine in ["door", "lifecycle"] {
        let path = format!("/v1/machines/{machine}/instances");
        assert_eq!(cluster.send("POST", &path, &operator, "{}").await.0, 201);
    }
    let events =
        async |query: &str| cluster.send("GET", &format!("/v1/events?{query}"), &reader, "").await;
    let (_, body) = events("limit=1").await;
    assert!(body.contains(r#""machine":"door""#) && !body.contains("lifecycle"), "{body}");
    assert_eq!(events("machine=lifecycle").await.0, 403);
    let (status, body) = events("state=Runing").await;
    assert!(status == 400 && !body.contains("Running"), "{body}");

    let start = r#"{"event":"start"}"#;
    let path = "/v1/machines/lifecycle/instances";
    assert_eq!(cluster.send("POST", path, &operator, r#"{"id":"a"}"#).await.0, 201);
    assert_eq!(cluster.send("POST", &format!("{path}/a/proposals"), &operator, start).await.0, 200);
    // A scrape of a busy node may have the values of the previous one.
    let counter = r#"quorate_transitions_total{machine="lifecycle""#;
    cluster.metrics_with(counter).await;
    let (_, page) = cluster.send("GET", "/metrics", &reader, "").await;
    assert!(page.contains(r#"machine="door""#) && !page.contains("lifecycle"), "{page}");
}

/// Regression test: in a cluster without an operator, this failed with "would lock you out".
#[tokio::test]
async fn revoking_the_key_of_an_unknown_principal_says_so() {
    let cluster = Cluster::one().await;
    let error = cluster
        .service()
        .revoke_key(&cluster.context_of("ann"), "bob".to_owned())
        .await
        .unwrap_err();
    assert_eq!(error.to_string(), "there is no principal bob");
}

/// Regression test: both requests passed the check for the last operator, and the empty table then
/// made every certificate an operator.
#[tokio::test]
async fn concurrent_revocations_leave_an_operator() {
    for paths in
        [["/v1/principals/p1", "/v1/principals/p0"], ["/v1/principals/p0", "/v1/principals/p1"]]
    {
        let cluster = Cluster::with_principals(&["operator", "operator"]).await;
        let (first, second) = tokio::join!(
            cluster.send("DELETE", paths[0], &[("authorization", "Bearer p0")], ""),
            cluster.send("DELETE", paths[1], &[("authorization", "Bearer p1")], ""),
        );
        assert_ne!(first.0 == 200, second.0 == 200, "{first:?} {second:?}");
        assert_eq!(cluster.node().read(|registry| registry.principals()).await.unwrap().len(), 1);
    }
}

#[tokio::test]
async fn request_ids_and_actors_belong_to_the_principal() {
    let cluster = Cluster::with_principals(&["proposer", "proposer"]).await;
    let (one, other) = (("authorization", "Bearer p0"), ("authorization", "bearer p1"));
    let key = ("idempotency-key", "k");
    let create = "/v1/machines/lifecycle/instances";
    let (status, first) = cluster.send("POST", create, &[one, key], r#"{"id":"a"}"#).await;
    assert_eq!(status, 201, "{first}");
    assert_eq!(cluster.send("POST", create, &[one, key], r#"{"id":"a"}"#).await, (201, first));
    let (status, body) = cluster.send("POST", create, &[other, key], r#"{"id":"b"}"#).await;
    assert_eq!(status, 201, "another principal may use the same key: {body}");

    let session = "6f1e8a60c2f94d0fb7a1d50ee4c1c9aa";
    let open = format!(r#"{{"id":"{session}"}}"#);
    assert_eq!(
        cluster.send("POST", "/v1/sessions", &[one], &open).await,
        (200, format!("{open}\n"))
    );
    let (propose, request) = (format!("{create}/a/proposals"), format!("{session}:1"));
    let request = ("quorate-request", request.as_str());
    let start = r#"{"event":"start"}"#;
    let (_, body) = cluster.send("POST", &propose, &[other, request], start).await;
    assert!(body.contains("session_unknown"), "{body}");
    let (status, body) =
        cluster.send("POST", &propose, &[one, request, ("quorate-actor", "bob")], start).await;
    assert_eq!(status, 200, "{body}");
    let (_, history) = cluster.send("GET", &format!("{create}/a/history"), &[other], "").await;
    assert!(
        history.contains(r#""actor":"p0""#) && history.contains(r#""actor":"p0 for bob""#),
        "{history}"
    );
}

/// Threat: a client blocks other clients' requests with expensive reads.
#[tokio::test]
async fn only_scans_wait_for_scans_and_only_when_all_permits_are_taken() {
    let cluster = Cluster::with_principals(&["operator"]).await;
    let token = [("authorization", "Bearer p0")];
    let get = async |path| cluster.send("GET", path, &token, "").await.0;
    let acquire =
        |name: &str| cluster.service().shares.scans.acquire(ClientId::Principal(name.into()));
    let instances = "/v1/machines/lifecycle/instances";

    let mut permits = vec![acquire("ann").await, acquire("ann").await, acquire("bob").await];
    assert_eq!(get(instances).await, 200, "one permit is left");
    permits.push(acquire("bob").await);
    let released = Cell::new(false);
    let scan = async |path| {
        get(path).await;
        assert!(released.get(), "{path} did not wait");
    };
    let others = async {
        for path in ["/v1/access", "/v1/machines/lifecycle", "/v1/cluster", "/metrics"].repeat(5) {
            assert_eq!(get(path).await, 200, "{path}");
        }
        assert_eq!(cluster.send("PUT", "/v1/machines/door", &token, "{}").await.0, 422);
        released.set(true);
        drop(permits);
    };
    tokio::join!(
        scan("/v1/machines"),
        scan(instances),
        scan("/v1/machines/lifecycle/histories"),
        scan("/v1/machines/lifecycle/count"),
        scan("/v1/machines/lifecycle/statistics"),
        scan("/v1/machines/lifecycle/instances/a/history"),
        others
    );
}

#[tokio::test]
async fn a_transition_with_a_role_admits_only_callers_that_have_it_for_the_machine() {
    let cluster = Cluster::with_principals(&["operator"]).await;
    let send = async |token: &str, method, path: &str, body: &str| {
        let token = format!("Bearer {token}");
        cluster.send(method, path, &[("authorization", &token)], body).await
    };
    let door = r#"{"format":1,"machine":"door","version":1,"initial":"Shut","states":{
        "Shut":{"on":{"open":{"target":"Open","roles":["porter"]}}},"Open":{"type":"final"}}}"#;
    send("p0", "PUT", "/v1/machines/door", door).await;
    send("p0", "POST", "/v1/machines/door/instances", r#"{"id":"a"}"#).await;
    for (name, grant, expected) in [("ann", "porter:gate", 403), ("bob", "porter:door", 200)] {
        cluster.add_principal(name, &format!("proposer,{grant}")).await;
        let bulk = r#"{"all":true,"event":"open","dry_run":true}"#;
        let (_, body) = send(name, "POST", "/v1/machines/door/bulk", bulk).await;
        assert_eq!(body.contains(r#""code":"forbidden""#), expected == 403, "{grant}: {body}");
        let path = "/v1/machines/door/instances/a/proposals";
        let (status, body) = send(name, "POST", path, r#"{"event":"open"}"#).await;
        assert_eq!(status, expected, "{grant}: {body}");
    }
}

#[tokio::test]
async fn a_bulk_job_is_visible_to_the_readers_of_its_machine_and_cancelled_with_the_role_of_its_kind()
 {
    let cluster =
        Cluster::with_principals(&["operator", "proposer:lifecycle", "proposer:door"]).await;
    let send = async |token: &str, method, path: &str, body: &str| {
        let token = format!("Bearer {token}");
        cluster.send(method, path, &[("authorization", &token)], body).await
    };
    assert_eq!(send("p0", "POST", "/v1/machines/lifecycle/migration", "{}").await.0, 200);
    for (token, read, cancel) in [("p1", 200, 403), ("p2", 404, 404), ("p0", 200, 200)] {
        assert_eq!(send(token, "GET", "/v1/bulk-jobs/1", "").await.0, read, "{token}");
        assert_eq!(
            send(token, "GET", "/v1/bulk-jobs", "").await.1.contains("migrate"),
            read == 200
        );
        assert_eq!(send(token, "POST", "/v1/bulk-jobs/1/cancel", "").await.0, cancel, "{token}");
    }
    let purge = r#"{"all":true,"delete":true,"purge":true}"#;
    assert_eq!(send("p0", "POST", "/v1/machines/lifecycle/bulk", purge).await.0, 200);
    assert_eq!(send("p1", "POST", "/v1/bulk-jobs/2/cancel", "").await.0, 403);
}
