//! The table of HTTP routes. It maps requests to handlers. The route list of `GET /` and the errors for unknown routes are also built from it.

use std::pin::Pin;

use axum_core::body::Body;
use axum_core::response::Response;
use hyper::http::{HeaderValue, Method, Uri};
use quorate_api::access::Role;
use quorate_api::problem::ProblemCode;
use serde::Serialize;

use self::Handler::{Streaming, Whole};
use crate::app::App;
use crate::call::Call;
use crate::problem::{Failure, json};
use crate::{
    backup, batches, cluster, definitions, instances, migration, openapi, principals, probes, proposals,
    steering, take, transactions, ui, watch, webhooks,
};

/// One HTTP route: method, path pattern, description, required role and handler.
pub(crate) struct Route {
    pub(crate) method: &'static str,
    pub(crate) path: &'static str,
    pub(crate) does: &'static str,
    /// The role that a client needs if the server uses TLS. `None`: the route is public, like the health probes.
    pub(crate) needs: Option<Role>,
    pub(crate) handler: Handler,
}

/// The function that answers the requests of a route.
pub(crate) enum Handler {
    /// The handler runs when the whole request body has arrived.
    Whole(fn(App, Call) -> Answering),
    /// The handler reads the request body itself, as a stream.
    Streaming(fn(App, Call, Body) -> Answering),
}

type Answering = Pin<Box<dyn Future<Output = Result<Response, Failure>> + Send>>;

/// Every route. No request matches two of them.
static ROUTES: &[Route] = &[
    Route {
        method: "GET",
        path: "/",
        does: "this list",
        needs: Some(Role::Reader),
        handler: Whole(|app, call| Box::pin(index(app, call))),
    },
    Route {
        method: "PUT",
        path: "/v1/machines/{machine}",
        does: "apply a definition (TOML or JSON)",
        needs: Some(Role::Definer),
        handler: Whole(|app, call| Box::pin(definitions::apply(app, call))),
    },
    Route {
        method: "GET",
        path: "/v1/machines",
        does: "list the machines (?limit=&cursor=)",
        needs: Some(Role::Reader),
        handler: Whole(|app, call| Box::pin(definitions::list(app, call))),
    },
    Route {
        method: "GET",
        path: "/v1/machines/{machine}",
        does: "show a definition (?version=)",
        needs: Some(Role::Reader),
        handler: Whole(|app, call| Box::pin(definitions::get(app, call))),
    },
    Route {
        method: "POST",
        path: "/v1/machines/{machine}/instances",
        does: "create an instance",
        needs: Some(Role::Proposer),
        handler: Whole(|app, call| Box::pin(instances::create(app, call))),
    },
    Route {
        method: "GET",
        path: "/v1/machines/{machine}/instances",
        does: "list instances (?state=&older_than=1h&where=&limit=&cursor=)",
        needs: Some(Role::Reader),
        handler: Whole(|app, call| Box::pin(instances::list(app, call))),
    },
    Route {
        method: "GET",
        path: "/v1/machines/{machine}/count",
        does: "count instances by state",
        needs: Some(Role::Reader),
        handler: Whole(|app, call| Box::pin(instances::count(app, call))),
    },
    Route {
        method: "GET",
        path: "/v1/machines/{machine}/instances/{id}",
        does: "show an instance",
        needs: Some(Role::Reader),
        handler: Whole(|app, call| Box::pin(instances::get(app, call))),
    },
    Route {
        method: "POST",
        path: "/v1/machines/{machine}/instances/{id}/proposals",
        does: "propose an event or a target state (?explain=true)",
        needs: Some(Role::Proposer),
        handler: Whole(|app, call| Box::pin(proposals::submit(app, call))),
    },
    Route {
        method: "GET",
        path: "/v1/machines/{machine}/instances/{id}/history",
        does: "show the history of an instance (?from=&limit=)",
        needs: Some(Role::Reader),
        handler: Whole(|app, call| Box::pin(instances::history(app, call))),
    },
    Route {
        method: "POST",
        path: "/v1/sessions",
        does: "open a session",
        needs: Some(Role::Proposer),
        handler: Whole(|app, call| Box::pin(cluster::open_session(app, call))),
    },
    Route {
        method: "GET",
        path: "/v1/cluster",
        does: "show the state of every node",
        needs: Some(Role::Reader),
        handler: Whole(|app, call| Box::pin(cluster::status(app, call))),
    },
    Route {
        method: "GET",
        path: "/v1/config",
        does: "show the settings of this node, without secrets",
        needs: Some(Role::Operator),
        handler: Whole(|app, call| Box::pin(cluster::config(app, call))),
    },
    Route {
        method: "GET",
        path: "/livez",
        does: "whether the node runs",
        needs: None,
        handler: Whole(|app, call| Box::pin(probes::livez(app, call))),
    },
    Route {
        method: "GET",
        path: "/readyz",
        does: "whether the node serves",
        needs: None,
        handler: Whole(|app, call| Box::pin(probes::readyz(app, call))),
    },
    Route {
        method: "GET",
        path: "/metrics",
        does: "metrics for Prometheus",
        needs: Some(Role::Reader),
        handler: Whole(|app, call| Box::pin(probes::metrics(app, call))),
    },
    Route {
        method: "GET",
        path: "/v1/machines/{machine}/diagram",
        does: "draw a machine with the number of instances in each state (?format=svg)",
        needs: Some(Role::Reader),
        handler: Whole(|app, call| Box::pin(definitions::diagram(app, call))),
    },
    Route {
        method: "DELETE",
        path: "/v1/machines/{machine}",
        does: "delete a machine without instances",
        needs: Some(Role::Definer),
        handler: Whole(|app, call| Box::pin(definitions::remove(app, call))),
    },
    Route {
        method: "GET",
        path: "/v1/machines/{machine}/migration",
        does: "show where the instances of older versions would go",
        needs: Some(Role::Reader),
        handler: Whole(|app, call| Box::pin(migration::plan(app, call))),
    },
    Route {
        method: "POST",
        path: "/v1/machines/{machine}/migration",
        does: "move instances to the newest version, some in each call (?cursor=)",
        needs: Some(Role::Definer),
        handler: Whole(|app, call| Box::pin(migration::migrate(app, call))),
    },
    Route {
        method: "DELETE",
        path: "/v1/machines/{machine}/instances/{id}",
        does: "delete an instance in a final state (?force=true)",
        needs: Some(Role::Proposer),
        handler: Whole(|app, call| Box::pin(take::delete(app, call))),
    },
    Route {
        method: "POST",
        path: "/v1/machines/{machine}/take",
        does: "move the oldest instance of a state (?wait=30s)",
        needs: Some(Role::Proposer),
        handler: Whole(|app, call| Box::pin(take::submit(app, call))),
    },
    Route {
        method: "POST",
        path: "/v1/transactions",
        does: "several creations and proposals, all or none",
        needs: Some(Role::Proposer),
        handler: Whole(|app, call| Box::pin(transactions::submit(app, call))),
    },
    Route {
        method: "POST",
        path: "/v1/proposals",
        does: "many creations and proposals, one a line, each with its own answer",
        needs: Some(Role::Proposer),
        handler: Streaming(|app, call, body| Box::pin(batches::submit(app, call, body))),
    },
    Route {
        method: "GET",
        path: "/v1/watch",
        does: "follow all changes as server-sent events (?machine=&id=&state=&from=)",
        needs: Some(Role::Reader),
        handler: Whole(|app, call| Box::pin(watch::watch(app, call))),
    },
    Route {
        method: "POST",
        path: "/v1/cluster/members",
        does: "add a node",
        needs: Some(Role::Operator),
        handler: Whole(|app, call| Box::pin(steering::add(app, call))),
    },
    Route {
        method: "POST",
        path: "/v1/cluster/members/{node}/promote",
        does: "make a learner a voter",
        needs: Some(Role::Operator),
        handler: Whole(|app, call| Box::pin(steering::promote(app, call))),
    },
    Route {
        method: "DELETE",
        path: "/v1/cluster/members/{node}",
        does: "remove a node forever",
        needs: Some(Role::Operator),
        handler: Whole(|app, call| Box::pin(steering::remove(app, call))),
    },
    Route {
        method: "POST",
        path: "/v1/cluster/transfer",
        does: "make another node the leader",
        needs: Some(Role::Operator),
        handler: Whole(|app, call| Box::pin(steering::transfer(app, call))),
    },
    Route {
        method: "GET",
        path: "/v1/principals",
        does: "list the principals with their roles",
        needs: Some(Role::Operator),
        handler: Whole(|app, call| Box::pin(principals::list(app, call))),
    },
    Route {
        method: "PUT",
        path: "/v1/principals/{name}",
        does: "add a principal: a token or a client certificate with its roles",
        needs: Some(Role::Operator),
        handler: Whole(|app, call| Box::pin(principals::add(app, call))),
    },
    Route {
        method: "DELETE",
        path: "/v1/principals/{name}",
        does: "revoke the token or the roles of a principal",
        needs: Some(Role::Operator),
        handler: Whole(|app, call| Box::pin(principals::revoke(app, call))),
    },
    Route {
        method: "PUT",
        path: "/v1/principals/{name}/key",
        does: "give a principal a public key for signed proposals",
        needs: Some(Role::Operator),
        handler: Whole(|app, call| Box::pin(principals::add_key(app, call))),
    },
    Route {
        method: "DELETE",
        path: "/v1/principals/{name}/key",
        does: "revoke the public key of a principal",
        needs: Some(Role::Operator),
        handler: Whole(|app, call| Box::pin(principals::revoke_key(app, call))),
    },
    Route {
        method: "GET",
        path: "/v1/webhooks",
        does: "list the webhooks with their positions and errors",
        needs: Some(Role::Operator),
        handler: Whole(|app, call| Box::pin(webhooks::list(app, call))),
    },
    Route {
        method: "PUT",
        path: "/v1/webhooks/{name}",
        does: "add, change, pause, resume or move a webhook: an address that gets events",
        needs: Some(Role::Operator),
        handler: Whole(|app, call| Box::pin(webhooks::set(app, call))),
    },
    Route {
        method: "DELETE",
        path: "/v1/webhooks/{name}",
        does: "delete a webhook",
        needs: Some(Role::Operator),
        handler: Whole(|app, call| Box::pin(webhooks::remove(app, call))),
    },
    Route {
        method: "PUT",
        path: "/v1/log-level",
        does: "change the level of this node's log",
        needs: Some(Role::Operator),
        handler: Whole(|_, call| Box::pin(probes::set_log_level(call))),
    },
    Route {
        method: "GET",
        path: "/v1/backup",
        does: "take a backup of the cluster",
        needs: Some(Role::Operator),
        handler: Whole(|app, call| Box::pin(backup::backup(app, call))),
    },
    Route {
        method: "GET",
        path: "/ui",
        does: "the console, a page that shows the cluster and its machines",
        needs: None,
        handler: Whole(|app, call| Box::pin(ui::redirect(app, call))),
    },
    Route {
        method: "GET",
        path: "/ui/",
        does: "the same",
        needs: None,
        handler: Whole(|app, call| Box::pin(ui::page(app, call))),
    },
    Route {
        method: "GET",
        path: "/ui/{file}",
        does: "its scripts and its style",
        needs: None,
        handler: Whole(|app, call| Box::pin(ui::part(app, call))),
    },
    Route {
        method: "GET",
        path: "/v1/access",
        does: "show who you are and what you may do",
        needs: Some(Role::Reader),
        handler: Whole(|app, call| Box::pin(ui::access(app, call))),
    },
    Route {
        method: "GET",
        path: "/openapi.json",
        does: "the description of all routes (OpenAPI 3.1)",
        needs: Some(Role::Reader),
        handler: Whole(|_, call| Box::pin(openapi::get(call))),
    },
];

/// All routes.
pub(crate) fn all() -> &'static [Route] {
    ROUTES
}

/// The route of a request.
pub(crate) fn find(method: &Method, path: &str) -> Option<&'static Route> {
    let method = if method == Method::HEAD { "GET" } else { method.as_str() };
    ROUTES.iter().find(|route| route.method == method && matches(route.path, path))
}

/// The route pattern that matches a path, regardless of the method. It labels metrics and traces.
pub(crate) fn pattern(path: &str) -> &'static str {
    ROUTES.iter().find(|route| matches(route.path, path)).map_or("unmatched", |route| route.path)
}

/// `GET /`: returns the version, the node id and the list of routes.
async fn index(app: App, call: Call) -> Result<Response, Failure> {
    #[derive(Serialize)]
    struct Index {
        name: &'static str,
        version: &'static str,
        node: u64,
        routes: Vec<Listed>,
    }
    #[derive(Serialize)]
    struct Listed {
        method: &'static str,
        path: &'static str,
        does: &'static str,
    }
    call.allow(&[])?;
    let listed = |route: &Route| Listed { method: route.method, path: route.path, does: route.does };
    let routes = ROUTES.iter().map(listed).collect();
    let index =
        Index { name: "quorate", version: env!("CARGO_PKG_VERSION"), node: app.node.id().get(), routes };
    Ok(json(200, &index))
}

fn unknown(method: &Method, uri: &Uri) -> Failure {
    let near = quorate_machine::did_you_mean(uri.path(), ROUTES.iter().map(|route| route.path));
    let hint = match near {
        Some(near) => format!("did you mean {near}? `GET /` lists all routes"),
        None => "`GET /` lists all routes".to_owned(),
    };
    Failure::new(ProblemCode::UnknownRoute, format!("there is no route {method} {}", uri.path()), hint)
}

/// The error for a request that matches no route: an unknown path, or a method that is not allowed.
pub(crate) fn missing(method: &Method, uri: &Uri) -> Failure {
    let methods: Vec<&str> =
        ROUTES.iter().filter(|route| matches(route.path, uri.path())).map(|route| route.method).collect();
    if methods.is_empty() {
        return unknown(method, uri);
    }
    let methods = methods.join(", ");
    let failure = Failure::new(
        ProblemCode::MethodNotAllowed,
        format!("{} does not take {method}", uri.path()),
        format!("it takes {methods}"),
    );
    match HeaderValue::from_str(&methods) {
        Ok(methods) => failure.allowing(methods),
        Err(_) => failure,
    }
}

/// Whether a path matches the pattern of a route. A part in braces matches every text, but the last part must not be empty.
fn matches(pattern: &str, path: &str) -> bool {
    if pattern.ends_with('/') != path.ends_with('/') {
        return false;
    }
    let [mut pattern, mut path] = [pattern, path].map(|text| text.as_bytes().split(|byte| *byte == b'/'));
    loop {
        match (pattern.next(), path.next()) {
            (None, None) => return true,
            (Some(wanted), Some(part)) if wanted.starts_with(b"{") || wanted == part => {}
            (None | Some(_), None | Some(_)) => return false,
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use std::cell::Cell;
    use std::net::TcpListener;
    use std::sync::Arc;
    use std::time::{Duration, Instant};

    use axum_core::body::Body;
    use axum_core::extract::Request;
    use http_body_util::BodyExt;
    use quorate_api::access::{Grant, Role};
    use quorate_machine::{AccessChange, Command, Hash, Principal};
    use tempfile::TempDir;

    use super::ROUTES;
    use crate::admission::answer;
    use crate::app::App;
    use crate::caller::Caller;
    use crate::config::{MemberSettings, ServerConfig};
    use crate::connection::{Access, Connection};
    use crate::server::{Listeners, RunningServer, Server};

    /// The role that each route needs. The list repeats `ROUTES` on purpose, so that the author of a new route must confirm its role.
    const NEEDED: &str = "\
        GET /livez, GET /readyz, GET /ui, GET /ui/, GET /ui/{file}
        reader GET /, GET /v1/machines, GET /v1/machines/{machine}, GET /v1/machines/{machine}/instances,
        reader GET /v1/machines/{machine}/count, GET /v1/machines/{machine}/instances/{id},
        reader GET /v1/machines/{machine}/instances/{id}/history, GET /v1/machines/{machine}/diagram,
        reader GET /v1/machines/{machine}/migration, GET /v1/cluster, GET /metrics, GET /v1/watch, GET /openapi.json, GET /v1/access
        proposer POST /v1/machines/{machine}/take, POST /v1/machines/{machine}/instances, POST /v1/machines/{machine}/instances/{id}/proposals,
        proposer DELETE /v1/machines/{machine}/instances/{id}, POST /v1/sessions, POST /v1/transactions, POST /v1/proposals
        definer PUT /v1/machines/{machine}, DELETE /v1/machines/{machine}, POST /v1/machines/{machine}/migration
        operator GET /v1/config, GET /v1/backup, PUT /v1/log-level, POST /v1/cluster/transfer, POST /v1/cluster/members,
        operator POST /v1/cluster/members/{node}/promote, DELETE /v1/cluster/members/{node},
        operator GET /v1/principals, PUT /v1/principals/{name}, DELETE /v1/principals/{name},
        operator PUT /v1/principals/{name}/key, DELETE /v1/principals/{name}/key,
        operator GET /v1/webhooks, PUT /v1/webhooks/{name}, DELETE /v1/webhooks/{name}";

    /// All routes with their methods.
    pub(crate) fn names() -> Vec<String> {
        ROUTES.iter().map(|route| format!("{} {}", route.method, route.path)).collect()
    }

    /// Returns the role that a caller needs for `route`, according to the table [`NEEDED`]. Returns `None` if no role is needed.
    fn needed(route: &str) -> Option<Role> {
        let line = NEEDED.lines().map(str::trim).find(|line| {
            let routes = Role::ALL.iter().find_map(|role| line.strip_prefix(role.name())).unwrap_or(line);
            routes.split(',').any(|listed| listed.trim() == route)
        });
        let line = line.unwrap_or_else(|| panic!("{route} is not in the list of this test"));
        Role::ALL.into_iter().find(|role| line.starts_with(role.name()))
    }

    /// A server whose clients must identify themselves. The token of each principal is its name.
    pub(crate) struct Guarded {
        pub(crate) server: RunningServer,
        pub(crate) app: App,
        /// If set, all requests are made as this principal, and their tokens are ignored.
        caller: Option<Caller>,
        _directory: TempDir,
    }

    impl Guarded {
        /// Starts a test server with one principal for each element of `grants`. The principals are named `p0`, `p1` and so on.
        pub(crate) async fn start(grants: &[Grant]) -> Guarded {
            let directory = tempfile::tempdir().unwrap();
            let mut config = ServerConfig::default();
            config.node.data_dir = directory.path().to_owned();
            (config.listen.api, config.listen.peer) = ("127.0.0.1:0".to_owned(), "127.0.0.1:0".to_owned());
            config.limits.segment_bytes = 4 << 20;
            config.timeouts.election = Duration::from_millis(50);
            config.timeouts.heartbeat = Duration::from_millis(10);
            let server = Server::start(config.clone()).await.unwrap();
            server.node().wait(|status| status.feature_level >= Some(1)).await.unwrap();
            for (number, grant) in grants.iter().enumerate() {
                let name = format!("p{number}");
                let token = Some(Hash::of(&[name.as_bytes()]));
                let principal = Principal { token, grants: vec![grant.clone()], key: None };
                let add = Command::Access(AccessChange::Add { name, principal });
                server.node().propose(add).await.unwrap();
            }
            let app = App::new(server.node().clone(), &config);
            Guarded { server, app, caller: None, _directory: directory }
        }

        /// Sends a request with these headers, as from a client without a certificate.
        pub(crate) async fn ask(
            &self,
            method: &str,
            path: &str,
            headers: &[(&str, &str)],
            body: &str,
        ) -> (u16, String) {
            let mut request =
                Request::builder().method(method).uri(path).header("content-type", "application/json");
            for (name, value) in headers {
                request = request.header(*name, *value);
            }
            let mut access = Access::ByCertificate(None);
            if let Some(caller) = &self.caller {
                request = request.extension(Arc::new(caller.clone()));
                access = Access::Open;
            }
            let connection = Connection::new(Arc::clone(&self.app.budget), access);
            let request = request.body(Body::from(body.to_owned())).unwrap();
            let answer = answer(&self.app, &Arc::new(connection), request).await;
            let status = answer.status().as_u16();
            let body = answer.into_body().collect().await.unwrap().to_bytes();
            (status, String::from_utf8_lossy(&body).into_owned())
        }
    }

    /// Regression test. In a cluster without an operator, a request to change the key of an unknown principal got the wrong answer
    /// "after this change you would have no rights".
    #[tokio::test]
    async fn a_key_for_an_unknown_principal_is_refused_for_that_reason() {
        let mut guarded = Guarded::start(&[]).await;
        let grants = vec!["operator".parse().unwrap()];
        guarded.caller = Some(Caller { name: "ann".to_owned(), grants, token: None });
        let (_, body) = guarded.ask("DELETE", "/v1/principals/bob/key", &[], "").await;
        assert!(body.contains("there is no principal bob"), "{body}");
    }

    #[tokio::test]
    async fn each_route_serves_exactly_the_roles_that_it_needs() {
        let others = ["support", "reader:do", "definer:do"];
        let names = others.into_iter().chain(Role::ALL.map(Role::name));
        let grants: Vec<Grant> = names.map(|grant| grant.parse().unwrap()).collect();
        let guarded = Guarded::start(&grants).await;
        for (method, path) in [("GET", "/v1/unknown"), ("PUT", "/livez")] {
            assert_eq!(guarded.ask(method, path, &[], "").await.0, 401, "{method} {path}");
        }
        for route in ROUTES {
            let name = format!("{} {}", route.method, route.path);
            let needed = needed(&name);
            assert_eq!(route.needs, needed, "{name}");
            // Send an invalid `from` to `/v1/watch`, because a valid request would stream forever.
            let query = if route.path == "/v1/watch" { "?from=x" } else { "" };
            let path = |machine| route.path.replace("{machine}", machine).replace(['{', '}'], "") + query;
            for headers in [&[][..], &[("authorization", "Bearer p99")], &[("authorization", "Basic cDA6")]] {
                let (status, _) = guarded.ask(route.method, &path("door"), headers, "").await;
                assert_eq!(status == 401, needed.is_some(), "{name} with {headers:?}");
            }
            let machines: &[&str] =
                if route.path.contains("{machine}") { &["door", "job"] } else { &["door"] };
            for (number, grant) in grants.iter().enumerate() {
                for machine in machines {
                    let of = route.path.contains("{machine}").then_some(*machine);
                    let allowed = needed.is_none_or(|role| grant.allows(role, of));
                    let token = format!("Bearer p{number}");
                    let headers = [("authorization", token.as_str())];
                    let (status, body) = guarded.ask(route.method, &path(machine), &headers, "").await;
                    assert_ne!(status, 401, "{name} as {grant}");
                    assert_eq!(status != 403, allowed, "{name} of {machine} as {grant}: {body}");
                    assert!(allowed || body.contains(needed.unwrap().name()), "it names the role: {body}");
                }
            }
        }
        guarded.server.shutdown().await;
    }

    #[tokio::test]
    async fn the_answers_and_the_history_belong_to_the_principal() {
        let guarded = Guarded::start(&["proposer", "proposer"].map(|grant| grant.parse().unwrap())).await;
        let (one, other) = (("authorization", "Bearer p0"), ("authorization", "bearer p1"));
        let key = ("idempotency-key", "k");
        let create = "/v1/machines/lifecycle/instances";
        let (status, first) = guarded.ask("POST", create, &[one, key], r#"{"id":"a"}"#).await;
        assert_eq!(status, 201, "{first}");
        assert_eq!(guarded.ask("POST", create, &[one, key], r#"{"id":"a"}"#).await, (201, first));
        // Another principal may use the same idempotency key for a different request, without the rejection `idempotency_conflict`.
        let (status, body) = guarded.ask("POST", create, &[other, key], r#"{"id":"b"}"#).await;
        assert_eq!(status, 201, "{body}");

        let session = "6f1e8a60c2f94d0fb7a1d50ee4c1c9aa";
        let open = format!(r#"{{"id":"{session}"}}"#);
        assert_eq!(guarded.ask("POST", "/v1/sessions", &[one], &open).await, (200, format!("{open}\n")));
        let (start, request) = (format!("{create}/a/proposals"), format!("{session}:1"));
        let request = ("quorate-request", request.as_str());
        let (_, body) = guarded.ask("POST", &start, &[other, request], r#"{"event":"start"}"#).await;
        assert!(body.contains("session_unknown"), "{body}");
        let bob = ("quorate-actor", "bob");
        let (status, body) = guarded.ask("POST", &start, &[one, request, bob], r#"{"event":"start"}"#).await;
        assert_eq!(status, 200, "{body}");
        let (_, history) = guarded.ask("GET", &format!("{create}/a/history"), &[other], "").await;
        assert!(
            history.contains(r#""actor":"p0""#) && history.contains(r#""actor":"p0 for bob""#),
            "{history}"
        );
        guarded.server.shutdown().await;
    }

    #[tokio::test]
    async fn long_answers_wait_for_each_other_and_short_ones_do_not_wait_for_them() {
        let guarded = Guarded::start(&[Grant::operator()]).await;
        let token = [("authorization", "Bearer p0")];
        let ask = async |path| guarded.ask("GET", path, &token, "").await.0;
        let (turn, ended) =
            (guarded.app.large.lock(crate::quota::ClientId::Anonymous).await, Cell::new(false));
        let long = async |path| {
            ask(path).await;
            assert!(ended.get(), "{path} did not wait");
        };
        let short = async {
            for path in ["/livez", "/v1/machines/lifecycle", "/v1/cluster", "/metrics"].repeat(5) {
                assert_eq!(ask(path).await, 200, "{path}");
            }
            ended.set(true);
            drop(turn);
        };
        let instances = "/v1/machines/lifecycle/instances";
        let history = "/v1/machines/lifecycle/instances/a/history";
        tokio::join!(long("/v1/machines"), long(instances), long(history), short);
        guarded.server.shutdown().await;
    }

    /// A node that has no leader must soon stop accepting tokens. Otherwise a partitioned node would accept a revoked token forever.
    #[tokio::test]
    async fn a_node_without_a_leader_soon_accepts_no_token() {
        let directory = tempfile::tempdir().unwrap();
        let sockets = [1, 2, 3].map(|id| (id, TcpListener::bind("127.0.0.1:0").unwrap()));
        let mut config = ServerConfig::default();
        config.limits.segment_bytes = 4 << 20;
        config.listen.api = "127.0.0.1:0".to_owned();
        let member = |(id, peer): &(u64, TcpListener)| {
            let peer = peer.local_addr().unwrap().to_string();
            MemberSettings { id: *id, peer, api: None }
        };
        config.cluster.members = sockets.iter().map(member).collect();
        let mut servers = Vec::new();
        for (id, peer) in sockets {
            (config.node.id, config.node.data_dir) = (id, directory.path().join(id.to_string()));
            let listeners = Listeners { api: None, peer: Some(peer) };
            servers.push(Server::start_on(config.clone(), listeners).await.unwrap());
        }
        let server = servers.pop().unwrap();
        server.node().wait(|status| status.feature_level >= Some(1)).await.unwrap();
        let token = Some(Hash::of(&[b"p0"]));
        let principal = Principal { token, grants: vec![Grant::operator()], key: None };
        let add = AccessChange::Add { name: "p0".to_owned(), principal };
        server.node().propose(Command::Access(add)).await.unwrap();
        let app = App::new(server.node().clone(), &config);
        let guarded = Guarded { server, app, caller: None, _directory: directory };
        let ask =
            || guarded.ask("GET", "/v1/machines?consistency=stale", &[("authorization", "Bearer p0")], "");
        assert_eq!(ask().await.0, 200);
        let connection = Connection::new(Arc::clone(&guarded.app.budget), Access::ByCertificate(None));
        let watch =
            Request::get("/v1/watch").header("authorization", "Bearer p0").body(Body::empty()).unwrap();
        let feed = answer(&guarded.app, &Arc::new(connection), watch).await;
        assert_eq!(feed.status(), 200);
        // Stop the other nodes, and keep sending requests with the same bearer token. Without a leader, the remaining node cannot know whether the
        // token was revoked. So it must soon refuse the token, even though the token is in constant use.
        let stop = async {
            for server in servers {
                server.shutdown().await;
            }
        };
        let begin = Instant::now();
        let refused = async {
            while ask().await.0 != 503 {
                assert!(begin.elapsed() < Duration::from_secs(60), "the node still accepts the token");
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        };
        tokio::join!(stop, refused);
        // A node without a leader must also close an open stream that uses a token. The error must be `NoLeader`, so that the client retries and does
        // not treat its token as revoked.
        let caller = Caller { name: "p0".to_owned(), grants: vec![Grant::operator()], token };
        let ended = crate::access::recheck(&guarded.app, Some(&caller)).await.unwrap_err();
        assert_eq!(ended.code(), quorate_api::problem::ProblemCode::NoLeader);
        let feed = tokio::time::timeout(Duration::from_secs(60), feed.into_body().collect());
        feed.await.expect("the open feed ends").unwrap();
        guarded.server.shutdown_with_all().await;
    }
}
