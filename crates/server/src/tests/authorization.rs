//! Each operation requires its role, on every interface that offers it.

use std::cell::Cell;

use axum::body::Body;
use axum::extract::Request;
use quorate_api::access::{Grant, Role};
use quorate_machine::{AccessChange, Hash, Principal};

use super::TestServer;
use crate::net::quota::ClientId;
use crate::{grpc, http};

/// The role, route, gRPC method and a well-formed body of every operation. The table repeats the
/// service on purpose: the author of a new operation must confirm who may call it.
const OPERATIONS: &str = r#"
    -        GET    /livez                                          -
    -        GET    /readyz                                         -
    -        GET    /ui                                             -
    -        GET    /ui/                                            -
    -        GET    /ui/{file}                                      -
    -        GET    /ui/assets/{file}                               -
    -        GET    /v1/sign-in                                     -
    reader   GET    /                                               -
    reader   GET    /openapi.json                                   -
    reader   GET    /metrics                                        -
    reader   GET    /v1/access                                      -
    reader   GET    /v1/cluster                                     -
    reader   GET    /v1/cluster/elections                           -
    reader   GET    /v1/cluster/metrics                             -
    reader   GET    /v1/cluster/findings                            -
    reader   GET    /v1/time-zones                                  -
    reader   GET    /v1/storage                                     -
    reader   GET    /v1/events                                      ListEvents
    reader   GET    /v1/watch                                       Watch
    reader   GET    /v1/machines                                    -
    reader   GET    /v1/machines/{machine}                          -
    reader   GET    /v1/machines/{machine}/diagram                  -
    reader   POST   /v1/machines/{machine}/simulate                 -                  {}
    reader   GET    /v1/machines/{machine}/statistics               -
    reader   GET    /v1/machines/{machine}/migration                -
    reader   GET    /v1/machines/{machine}/count                    Count
    reader   GET    /v1/machines/{machine}/histories                ListHistories
    reader   GET    /v1/machines/{machine}/instances                List
    reader   GET    /v1/machines/{machine}/instances/{id}           Get
    reader   GET    /v1/machines/{machine}/instances/{id}/history   History
    reader   GET    /v1/machines/{machine}/instances/{id}/wait      Wait
    reader   GET    /v1/machines/{machine}/instances/{id}/children  ListChildren
    operator POST   /v1/machines/{machine}/instances/{id}/abandon   -
    proposer POST   /v1/machines/{machine}/bulk                     Bulk               {}
    proposer POST   /v1/machines/{machine}/instances                Create             {}
    proposer DELETE /v1/machines/{machine}/instances/{id}           Delete
    proposer POST   /v1/machines/{machine}/instances/{id}/proposals Propose            {}
    proposer POST   /v1/machines/{machine}/instances/{id}/proposals ProposeSigned      {}
    worker   POST   /v1/machines/{machine}/tasks/poll               PollTasks          {"worker":"w","tasks":[]}
    worker   POST   /v1/machines/{machine}/tasks/report             ReportTasks        {"reports":[]}
    worker   POST   /v1/machines/{machine}/tasks/renew              RenewLeases        {"leases":[]}
    worker   POST   /v1/machines/{machine}/tasks/cancellations      WaitForCancellations {"worker":"w"}
    reader   GET    /v1/machines/{machine}/tasks                    -
    reader   GET    /v1/machines/{machine}/tasks/{id}               -
    reader   GET    /v1/task-queues                                 -
    reader   GET    /v1/workers                                     -
    operator POST   /v1/machines/{machine}/tasks/resolve            -                  {"action":"retry"}
    operator PATCH  /v1/machines/{machine}/task-queues/{task}       -                  {}
    proposer POST   /v1/proposals                                   ProposeAll
    proposer POST   /v1/transactions                                Transact           {"steps":[]}
    worker   POST   /v1/sessions                                    OpenSession        {"id":""}
    definer  PUT    /v1/machines/{machine}                          -
    definer  DELETE /v1/machines/{machine}                          -
    definer  POST   /v1/machines/{machine}/migration                -
    operator POST   /v1/machines/{machine}/resume                   -
    operator GET    /v1/backup                                      -
    operator GET    /v1/config                                      -
    operator PUT    /v1/log-level                                   -                  {"level":"info"}
    operator POST   /v1/time-zones/update                           -
    operator PUT    /v1/storage                                     -                  {}
    operator POST   /v1/storage/verify                              -
    operator POST   /v1/storage/compact                             -
    operator POST   /v1/cluster/init                                -
    operator POST   /v1/cluster/transfer                            -
    operator POST   /v1/cluster/confirm-time                        -                  {"time_ms":0}
    operator POST   /v1/cluster/members                             -                  {"peer":""}
    operator POST   /v1/cluster/members/{node}/promote              -
    operator DELETE /v1/cluster/members/{node}                      -
    operator GET    /v1/principals                                  -
    operator PUT    /v1/principals/{name}                           -                  {"roles":[""]}
    operator DELETE /v1/principals/{name}                           -
    operator PUT    /v1/principals/{name}/key                       -                  {"public_key":""}
    operator DELETE /v1/principals/{name}/key                       -
    operator GET    /v1/webhooks                                    -
    operator PUT    /v1/webhooks/{name}                             -                  {"url":""}
    operator POST   /v1/webhooks/{name}/rotate                      -                  {}
    operator GET    /v1/webhooks/{name}/parked                      -
    operator POST   /v1/webhooks/{name}/parked/redeliver            -                  {}
    operator POST   /v1/webhooks/{name}/parked/discard              -                  {}
    operator DELETE /v1/webhooks/{name}                             -"#;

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

#[derive(Debug)]
struct Operation {
    role: Option<Role>,
    method: &'static str,
    path: &'static str,
    rpc: Option<String>,
    body: &'static str,
}

fn operations() -> impl Iterator<Item = Operation> {
    OPERATIONS.lines().skip(1).map(|line| {
        let fields: Vec<_> = line.split_whitespace().collect();
        Operation {
            role: Role::ALL.into_iter().find(|role| role.name() == fields[0]),
            method: fields[1],
            path: fields[2],
            rpc: (fields[3] != "-").then(|| format!("/quorate.v1.Quorate/{}", fields[3])),
            body: fields.get(4).copied().unwrap_or_default(),
        }
    })
}

impl Operation {
    /// Whether the request is refused, and why: `unauthenticated` or `forbidden`. Checks that both
    /// interfaces agree.
    async fn refusal(
        &self,
        server: &TestServer,
        authorization: Option<&str>,
        machine: Option<&str>,
    ) -> Option<&'static str> {
        let request = |method: &str, uri: &str, media_type: &str, body: Vec<u8>| {
            let request =
                Request::builder().method(method).uri(uri).header("content-type", media_type);
            let request = authorization
                .into_iter()
                .fold(request, |request, value| request.header("authorization", value));
            server.call(request.body(Body::from(body)).unwrap())
        };
        let path = self
            .path
            .replace("{machine}", machine.unwrap_or_default())
            .replace("{node}", "0")
            .replace(['{', '}'], "");
        let response = request(self.method, &path, "application/json", self.body.into()).await;
        let refusal = match response.status().as_u16() {
            401 => Some("unauthenticated"),
            403 => {
                let text = super::text_of(response).await;
                assert!(
                    text.contains(self.role.unwrap().name()),
                    "the error names the role: {text}"
                );
                Some("forbidden")
            }
            _ => None,
        };
        if let Some(rpc) = &self.rpc {
            // The machine is field 1 of every request that has one.
            let mut message = Vec::new();
            machine.inspect(|name| {
                prost::encoding::string::encode(1, &(*name).to_owned(), &mut message)
            });
            let body = [vec![0, 0, 0, 0, u8::try_from(message.len()).unwrap()], message].concat();
            let response = request("POST", rpc, "application/grpc", body).await;
            let code = response.headers().get("quorate-code").map(|code| code.to_str().unwrap());
            assert_eq!(
                code.filter(|code| ["unauthenticated", "forbidden"].contains(code)),
                refusal,
                "{self:?}"
            );
        }
        refusal
    }
}

#[test]
fn the_table_lists_every_route_and_every_grpc_method() {
    use std::collections::BTreeSet;

    let routes = http::openapi::operations().map(|(method, path, _)| format!("{method} {path}"));
    let listed = operations().map(|operation| format!("{} {}", operation.method, operation.path));
    assert_eq!(routes.collect::<BTreeSet<_>>(), listed.collect());
    let methods = grpc::methods()
        .iter()
        .map(|method| method.path.clone())
        .filter(|path| path.starts_with("/quorate."));
    assert_eq!(
        methods.collect::<BTreeSet<_>>(),
        operations().filter_map(|operation| operation.rpc).collect()
    );
}

#[tokio::test]
async fn each_operation_admits_exactly_the_roles_that_it_requires() {
    let server = TestServer::start(&GRANTS).await;
    for (method, path) in [("GET", "/v1/unknown"), ("PUT", "/livez")] {
        assert_eq!(server.send(method, path, &[], "").await.0, 401, "{method} {path}");
    }
    for operation in operations() {
        let machines: &[_] = if operation.path.contains("{machine}") {
            &[Some("door"), Some("job")]
        } else {
            &[None]
        };
        for authorization in [None, Some("Bearer p99"), Some("Basic cDA6")] {
            let refusal = operation.refusal(&server, authorization, machines[0]).await;
            assert_eq!(
                refusal,
                operation.role.map(|_| "unauthenticated"),
                "{operation:?} with {authorization:?}"
            );
        }
        for (number, grant) in GRANTS.iter().enumerate() {
            for &machine in machines {
                let is_allowed = operation
                    .role
                    .is_none_or(|role| grant.parse::<Grant>().unwrap().allows(role, machine));
                let refusal =
                    operation.refusal(&server, Some(&format!("Bearer p{number}")), machine).await;
                assert_eq!(
                    refusal,
                    (!is_allowed).then_some("forbidden"),
                    "{operation:?} on {machine:?} as {grant}"
                );
            }
        }
    }
}

#[tokio::test]
async fn each_step_and_each_forced_change_is_authorized_separately() {
    let server = TestServer::start(&["proposer:lifecycle"]).await;
    let token = ("authorization", "Bearer p0");
    let own = r#"{"machine":"lifecycle","id":"a"}"#;
    let other = r#"{"machine":"job","id":"a"}"#;
    let steps = format!(r#"{{"steps":[{own},{other}]}}"#);
    assert_eq!(server.send("POST", "/v1/transactions", &[token], &steps).await.0, 403);
    let headers = [token, ("content-type", "application/x-ndjson")];
    let (_, text) =
        server.send("POST", "/v1/proposals", &headers, &format!("{own}\n{other}\n")).await;
    assert!(
        text.contains(r#""line":1,"outcome":"created""#)
            && text.contains(r#""line":2,"code":"forbidden""#),
        "{text}"
    );

    for action in [r#""to":"Stopped""#, r#""delete":true"#] {
        let body = format!(r#"{{"all":true,{action},"force":"because"}}"#);
        assert_eq!(
            server.send("POST", "/v1/machines/lifecycle/bulk", &[token], &body).await.0,
            403
        );
    }
    let instance = "/v1/machines/lifecycle/instances/a";
    let force = r#"{"to":"Stopped","force":"because"}"#;
    assert_eq!(server.send("POST", &format!("{instance}/proposals"), &[token], force).await.0, 403);
    assert_eq!(
        server.send("DELETE", &format!("{instance}?force&reason=x"), &[token], "").await.0,
        403
    );
}

/// Regression test: a role for `acme` also read `acmecorp_orders`.
#[tokio::test]
async fn a_role_for_one_machine_reveals_no_machine_with_a_longer_name() {
    let server = TestServer::start(&["reader:acme", "reader:acme*", "operator"]).await;
    let operator = [("authorization", "Bearer p2")];
    for machine in ["acme", "acmecorp_orders"] {
        let path = format!("/v1/machines/{machine}");
        let definition = format!(
            r#"{{"format":1,"machine":"{machine}","version":1,"initial":"A","states":{{"A":{{}}}}}}"#
        );
        assert_eq!(server.send("PUT", &path, &operator, &definition).await.0, 201);
        assert_eq!(server.send("POST", &format!("{path}/instances"), &operator, "{}").await.0, 201);
    }
    for (token, may_read) in [("Bearer p0", false), ("Bearer p1", true)] {
        let headers = [("authorization", token)];
        let (status, _) =
            server.send("GET", "/v1/machines/acmecorp_orders/instances", &headers, "").await;
        assert_eq!(status, if may_read { 200 } else { 403 }, "{token}");
        for path in ["/v1/machines", "/v1/events"] {
            let (_, body) = server.send("GET", path, &headers, "").await;
            assert!(body.contains(r#""machine":"acme""#), "{path} with {token}: {body}");
            assert_eq!(body.contains("acmecorp"), may_read, "{path} with {token}: {body}");
        }
    }
}

#[tokio::test]
async fn a_watch_reveals_no_state_of_a_machine_that_the_caller_may_not_read() {
    let server = TestServer::start(&["reader:door"]).await;
    let watch = async |query: &str| {
        let path = format!("/v1/watch?{query}");
        server.send("GET", &path, &[("authorization", "Bearer p0")], "").await
    };
    assert_eq!(watch("machine=lifecycle&state=Runing").await.0, 403);
    let (status, body) = watch("state=Runing").await;
    assert!(status == 400 && !body.contains("Running"), "{body}");
}

#[tokio::test]
async fn recent_events_and_metrics_reveal_nothing_of_a_machine_that_the_caller_may_not_read() {
    let server = TestServer::start(&["reader:door", "operator"]).await;
    let (reader, operator) = ([("authorization", "Bearer p0")], [("authorization", "Bearer p1")]);
    let door = r#"{"format":1,"machine":"door","version":1,"initial":"A","states":{"A":{}}}"#;
    assert_eq!(server.send("PUT", "/v1/machines/door", &operator, door).await.0, 201);
    for machine in ["door", "lifecycle"] {
        let path = format!("/v1/machines/{machine}/instances");
        assert_eq!(server.send("POST", &path, &operator, "{}").await.0, 201);
    }
    let events =
        async |query: &str| server.send("GET", &format!("/v1/events?{query}"), &reader, "").await;
    let (_, body) = events("limit=1").await;
    assert!(body.contains(r#""machine":"door""#) && !body.contains("lifecycle"), "{body}");
    assert_eq!(events("machine=lifecycle").await.0, 403);
    let (status, body) = events("state=Runing").await;
    assert!(status == 400 && !body.contains("Running"), "{body}");

    let start = r#"{"event":"start"}"#;
    let path = "/v1/machines/lifecycle/instances";
    assert_eq!(server.send("POST", path, &operator, r#"{"id":"a"}"#).await.0, 201);
    assert_eq!(server.send("POST", &format!("{path}/a/proposals"), &operator, start).await.0, 200);
    // A scrape of a busy node may have the values of the previous one.
    let counter = r#"quorate_transitions_total{machine="lifecycle""#;
    let scraped =
        async { while !server.send("GET", "/metrics", &operator, "").await.1.contains(counter) {} };
    tokio::time::timeout(std::time::Duration::from_secs(60), scraped).await.unwrap();
    let (_, page) = server.send("GET", "/metrics", &reader, "").await;
    assert!(page.contains(r#"machine="door""#) && !page.contains("lifecycle"), "{page}");
}

/// Regression test: the lag of a webhook told any reader how many events its machine had.
#[tokio::test]
async fn a_webhook_is_reported_only_to_those_who_may_read_its_events() {
    let server = TestServer::start(&["reader:life*", "reader:door", "reader", "operator"]).await;
    let operator = [("authorization", "Bearer p3")];
    for (name, filter) in [("hook-one", r#"{"machine":"lifecycle"}"#), ("hook-all", "{}")] {
        let body = format!(r#"{{"url":"http://127.0.0.1:1/","filter":{filter}}}"#);
        let (status, body) =
            server.send("PUT", &format!("/v1/webhooks/{name}"), &operator, &body).await;
        assert!(status < 300, "{body}");
    }
    let instances = "/v1/machines/lifecycle/instances";
    assert_eq!(server.send("POST", instances, &operator, "{}").await.0, 201);
    for path in ["/metrics", "/v1/cluster", "/v1/cluster/findings"] {
        // A busy node may leave out its webhooks.
        for (token, expected) in
            [("p2", [true, true]), ("p0", [true, false]), ("p1", [false, false])]
        {
            let token = format!("Bearer {token}");
            let shown = async || {
                let (status, body) =
                    server.send("GET", path, &[("authorization", &token)], "").await;
                assert_eq!(status, 200, "{body}");
                ["hook-one", "hook-all"].map(|name| body.contains(name))
            };
            let agrees = async { while shown().await != expected {} };
            let result = tokio::time::timeout(std::time::Duration::from_secs(60), agrees).await;
            assert!(result.is_ok(), "{path} with {token}: {:?}", shown().await);
        }
    }
}

/// Regression test: in a cluster without an operator, this failed with "would lock you out".
#[tokio::test]
async fn revoking_the_key_of_an_unknown_principal_says_so() {
    let server = TestServer::start(&[]).await;
    let error =
        server.service.revoke_key(&server.context_of("ann"), "bob".to_owned()).await.unwrap_err();
    assert_eq!(error.to_string(), "there is no principal bob");
}

/// Regression test: both requests passed the check for the last operator, and the empty table then
/// made every certificate an operator.
#[tokio::test]
async fn concurrent_revocations_leave_an_operator() {
    for paths in
        [["/v1/principals/p1", "/v1/principals/p0"], ["/v1/principals/p0", "/v1/principals/p1"]]
    {
        let server = TestServer::start(&["operator", "operator"]).await;
        let (first, second) = tokio::join!(
            server.send("DELETE", paths[0], &[("authorization", "Bearer p0")], ""),
            server.send("DELETE", paths[1], &[("authorization", "Bearer p1")], ""),
        );
        assert_ne!(first.0 == 200, second.0 == 200, "{first:?} {second:?}");
        assert_eq!(
            server.service.node.read(|registry| registry.principals()).await.unwrap().len(),
            1
        );
    }
}

#[tokio::test]
async fn request_ids_and_actors_belong_to_the_principal() {
    let server = TestServer::start(&["proposer", "proposer"]).await;
    let (one, other) = (("authorization", "Bearer p0"), ("authorization", "bearer p1"));
    let key = ("idempotency-key", "k");
    let create = "/v1/machines/lifecycle/instances";
    let (status, first) = server.send("POST", create, &[one, key], r#"{"id":"a"}"#).await;
    assert_eq!(status, 201, "{first}");
    assert_eq!(server.send("POST", create, &[one, key], r#"{"id":"a"}"#).await, (201, first));
    let (status, body) = server.send("POST", create, &[other, key], r#"{"id":"b"}"#).await;
    assert_eq!(status, 201, "another principal may use the same key: {body}");

    let session = "6f1e8a60c2f94d0fb7a1d50ee4c1c9aa";
    let open = format!(r#"{{"id":"{session}"}}"#);
    assert_eq!(
        server.send("POST", "/v1/sessions", &[one], &open).await,
        (200, format!("{open}\n"))
    );
    let (propose, request) = (format!("{create}/a/proposals"), format!("{session}:1"));
    let request = ("quorate-request", request.as_str());
    let start = r#"{"event":"start"}"#;
    let (_, body) = server.send("POST", &propose, &[other, request], start).await;
    assert!(body.contains("session_unknown"), "{body}");
    let (status, body) =
        server.send("POST", &propose, &[one, request, ("quorate-actor", "bob")], start).await;
    assert_eq!(status, 200, "{body}");
    let (_, history) = server.send("GET", &format!("{create}/a/history"), &[other], "").await;
    assert!(
        history.contains(r#""actor":"p0""#) && history.contains(r#""actor":"p0 for bob""#),
        "{history}"
    );
}

#[tokio::test]
async fn only_scans_wait_for_scans_and_only_when_all_permits_are_taken() {
    let server = TestServer::start(&["operator"]).await;
    let token = [("authorization", "Bearer p0")];
    let get = async |path| server.send("GET", path, &token, "").await.0;
    let acquire = |name: &str| server.service.scans.acquire(ClientId::Principal(name.into()));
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
        assert_eq!(server.send("PUT", "/v1/machines/door", &token, "{}").await.0, 422);
        released.set(true);
        drop(permits);
    };
    tokio::join!(
        scan("/v1/machines"),
        scan(instances),
        scan("/v1/machines/lifecycle/histories"),
        scan("/v1/machines/lifecycle/count"),
        scan("/v1/machines/lifecycle/diagram"),
        scan("/v1/machines/lifecycle/statistics"),
        scan("/v1/machines/lifecycle/migration"),
        scan("/v1/machines/lifecycle/instances/a/history"),
        others
    );
}

#[tokio::test]
async fn a_transition_with_a_role_admits_only_callers_that_have_it_for_the_machine() {
    let server = TestServer::start(&["operator"]).await;
    let send = async |token: &str, method, path: &str, body: &str| {
        let token = format!("Bearer {token}");
        server.send(method, path, &[("authorization", &token)], body).await
    };
    let door = r#"{"format":1,"machine":"door","version":1,"initial":"Shut","states":{
        "Shut":{"on":{"open":{"target":"Open","roles":["porter"]}}},"Open":{"type":"final"}}}"#;
    send("p0", "PUT", "/v1/machines/door", door).await;
    send("p0", "POST", "/v1/machines/door/instances", r#"{"id":"a"}"#).await;
    for (name, grant, expected) in [("ann", "porter:gate", 403), ("bob", "porter:door", 200)] {
        let grants = ["proposer", grant].map(|grant| grant.parse().unwrap()).to_vec();
        let principal = Principal {
            token: Some(Hash::of(&[name.as_bytes()])),
            grants,
            key: None,
            expires_ms: None,
        };
        server.change_access(AccessChange::Add { name: name.to_owned(), principal }).await;
        let bulk = r#"{"all":true,"event":"open","dry_run":true}"#;
        let (_, body) = send(name, "POST", "/v1/machines/door/bulk", bulk).await;
        assert_eq!(body.contains(r#""code":"forbidden""#), expected == 403, "{grant}: {body}");
        let path = "/v1/machines/door/instances/a/proposals";
        let (status, body) = send(name, "POST", path, r#"{"event":"open"}"#).await;
        assert_eq!(status, expected, "{grant}: {body}");
    }
}
