//! Decides which principal may use which route. If the server has no certificates, every client may do everything. Otherwise each request needs a
//! *principal* (the holder of a client certificate or of a bearer token) with the role that the route requires.
//!
//! The table of principals is part of the replicated state. A node uses its local copy for at most [`MAX_TABLE_AGE`]; then it must confirm with the
//! leader that the copy is current. So a partitioned node accepts a revoked token for at most that time.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use hyper::http::request::Parts;
use hyper::http::{HeaderMap, header};
use quorate::ReadError;
use quorate_api::access::{Grant, Role};
use quorate_api::problem::ProblemCode;
use quorate_machine::{Hash, Principals, Registry};
use quorate_tls::{Holder, PeerCertificate};

use crate::app::{App, within};
use crate::call::read_path;
use crate::caller::Caller;
use crate::connection::{Access, Connection};
use crate::problem::Failure;
use crate::quota::ClientId;

/// The result of [`authenticate`]. If a request carries a fresh one as an extension, [`authorize`] does not look the caller up again.
#[derive(Clone, Debug)]
pub(crate) struct Identity {
    caller: Caller,
    /// Why the roles of a certificate could not be read.
    unknown: Option<ReadError>,
    at: Instant,
}

/// Finds the principal of a request, without checking a role. `None` if the server has no certificates.
pub(crate) async fn authenticate(
    app: &App,
    connection: &Connection,
    parts: &Parts,
) -> Result<Option<Identity>, Failure> {
    let Access::ByCertificate(shown) = &connection.access else { return Ok(None) };
    let (caller, unknown) = identify(app, shown.as_ref(), &parts.headers).await.inspect_err(|failure| {
        if failure.code() == ProblemCode::Unauthenticated {
            app.access.audit.note(None, parts.method.as_str(), parts.uri.path(), false);
        }
    })?;
    connection.identify(ClientId::Principal(caller.name.as_str().into()));
    Ok(Some(Identity { caller, unknown, at: Instant::now() }))
}

/// Finds the principal of a request and checks its role. Adds the [`Caller`] to the request.
/// `pattern` is the path pattern of the request's route.
pub(crate) async fn authorize(
    app: &App,
    connection: &Connection,
    parts: &mut Parts,
    pattern: &'static str,
    role: Role,
) -> Result<(), Failure> {
    let identity = match parts.extensions.remove::<Identity>() {
        Some(identity) if identity.at.elapsed() <= MAX_BODY_DELAY_UNCHECKED => Some(identity),
        Some(_) | None => authenticate(app, connection, parts).await?,
    };
    let Some(Identity { caller, unknown, .. }) = identity else { return Ok(()) };
    let machine = match read_path(pattern, parts.uri.path()) {
        Ok(path) => path.into_iter().find(|(name, _)| *name == "machine").map(|(_, machine)| machine),
        // The URL path cannot be decoded, so a later step will refuse the request. The permission check below still runs, with an empty machine name.
        Err(_) => Some(String::new()),
    };
    let decided = match unknown {
        None if caller.may(role, machine.as_deref()) => Ok(()),
        None => Err(forbidden(&caller, role, machine.as_deref())),
        Some(_) if role == Role::Reader && DIAGNOSIS.contains(&pattern) => Ok(()),
        Some(error) => return Err(Failure::read(&error)),
    };
    if decided.is_err() || role >= Role::Definer {
        let (method, path) = (parts.method.as_str(), parts.uri.path());
        app.access.audit.note(Some(&caller.name), method, path, decided.is_ok());
    }
    decided?;
    parts.extensions.insert(Arc::new(caller));
    Ok(())
}

/// Authenticates the caller. If the caller has a certificate but its roles cannot be read, the result holds the read error and a `Caller` with no roles.
async fn identify(
    app: &App,
    shown: Option<&PeerCertificate>,
    headers: &HeaderMap,
) -> Result<(Caller, Option<ReadError>), Failure> {
    if let Some(token) = bearer_token(headers)? {
        let table = table(app).await.map_err(|error| Failure::read(&error))?;
        let token = Hash::of(&[token]);
        let found = table.by_token(token);
        let (name, principal) = found
            .ok_or_else(|| unauthenticated("the token is not valid: it was revoked, or is incomplete"))?;
        let (name, grants) = (name.to_owned(), principal.grants.clone());
        return Ok((Caller { name, grants, token: Some(token) }, None));
    }
    let holder = &shown.ok_or_else(|| unauthenticated(NO_CREDENTIALS))?.holder;
    let operator = |name| Ok((Caller { name, grants: vec![Grant::operator()], token: None }, None));
    let name = match holder {
        // A node's certificate has the role operator. A lower role would protect nothing: a node can change the state through Raft anyway.
        Holder::Node(id) => return operator(format!("node {id}")),
        Holder::Client(name) => name.clone(),
    };
    if app.access.operators.contains(&name) {
        return operator(name);
    }
    let table = match table(app).await {
        Ok(table) => table,
        Err(error) => return Ok((Caller { name, grants: Vec::new(), token: None }, Some(error))),
    };
    Ok((Caller { grants: certificate_grants(app, &table, &name), name, token: None }, None))
}

/// The roles that the table of principals gives to the client certificate with this name.
fn certificate_grants(app: &App, table: &Principals, name: &str) -> Vec<Grant> {
    if everyone_operates(app, table) {
        return vec![Grant::operator()];
    }
    let principal = table.get(name).filter(|principal| principal.token.is_none());
    principal.map(|found| found.grants.clone()).unwrap_or_default()
}

/// Whether every client certificate has the role operator. That is the case while `access.operators` and the table of principals are empty.
fn everyone_operates(app: &App, table: &Principals) -> bool {
    app.access.operators.is_empty() && table.is_empty()
}

/// The token in the header `Authorization`.
fn bearer_token(headers: &HeaderMap) -> Result<Option<&[u8]>, Failure> {
    let mut values = headers.get_all(header::AUTHORIZATION).iter();
    let Some(value) = values.next() else { return Ok(None) };
    let token = value.as_bytes().split_at_checked(SCHEME.len());
    let token = token.filter(|(scheme, _)| scheme.eq_ignore_ascii_case(SCHEME.as_bytes()));
    match (token, values.next()) {
        (Some((_, token)), None) if !token.trim_ascii().is_empty() => Ok(Some(token.trim_ascii())),
        _ => Err(unauthenticated("the header Authorization is not of the form `Bearer TOKEN`")),
    }
}

/// The table of principals, at most [`MAX_TABLE_AGE`] old.
pub(crate) async fn table(app: &App) -> Result<Principals, ReadError> {
    let rules = &app.access;
    let now_ms = u64::try_from(rules.started.elapsed().as_millis()).unwrap_or(u64::MAX).max(1);
    let confirmed_ms = rules.confirmed_ms.load(Ordering::Relaxed);
    let age = Duration::from_millis(now_ms.saturating_sub(confirmed_ms));
    if confirmed_ms > 0 && age < MAX_TABLE_AGE {
        let _permit = rules.lookups.acquire().await;
        return app.node.read_stale(Registry::principals).await.map(|found| found.value);
    }
    let read = async {
        let _permit = rules.lookups.acquire().await;
        app.node.read(Registry::principals).await
    };
    let current = within(Some(PATIENCE), read).await;
    let table = current.unwrap_or(Err(ReadError::TimedOut))?;
    // Record the start time of the read, not its end: the table of principals is known to be current only as of the start.
    rules.confirmed_ms.fetch_max(now_ms, Ordering::Relaxed);
    Ok(table)
}

/// Checks that the caller of a slow request still has the roles that it had when the request began.
pub(crate) async fn recheck(app: &App, caller: Option<&Caller>) -> Result<(), Failure> {
    let Some(caller) = caller else { return Ok(()) };
    let table = match caller.token {
        Some(_) => table(app).await,
        // Read the roles of a certificate from the local state, so that an election does not fail the request.
        None => app.node.read_stale(Registry::principals).await.map(|found| found.value),
    };
    check_unchanged(app, &table.map_err(|error| Failure::read(&error))?, caller)
}

/// Checks that `table` gives `caller` the roles that it had when it authenticated.
pub(crate) fn check_unchanged(app: &App, table: &Principals, caller: &Caller) -> Result<(), Failure> {
    let is_unchanged = match caller.token {
        Some(token) => table.by_token(token).is_some_and(|(_, found)| found.grants == caller.grants),
        None if caller.is_node() || app.access.operators.contains(&caller.name) => true,
        None => certificate_grants(app, table, &caller.name) == caller.grants,
    };
    let changed = || {
        let what = format!("{} was revoked, or has other roles now", caller.name);
        Failure::new(ProblemCode::Unauthenticated, what, "connect again")
    };
    is_unchanged.then_some(()).ok_or_else(changed)
}

/// Waits until the change of the principals at log index `index` is in effect on all nodes.
pub(crate) async fn in_force(app: &App, index: u64) {
    let everywhere = async {
        loop {
            let members = app.node.cluster_status(MAX_TABLE_AGE).await;
            let has_it = |status: &quorate::NodeStatus| status.applied_index >= index;
            if members.iter().all(|member| member.status.as_ref().is_ok_and(has_it)) {
                return;
            }
            tokio::time::sleep(LOOK_AGAIN).await;
        }
    };
    // Do not wait longer for unreachable nodes: after `MAX_TABLE_AGE` they stop using their outdated table of principals.
    let _ = tokio::time::timeout(MAX_TABLE_AGE + CLOCK_TOLERANCE, everywhere).await;
}

/// Logs one warning after the start if every client certificate has the role operator.
pub(crate) async fn tell_if_open(app: App) {
    if app.access.operators.is_empty()
        && app.node.ready().await.is_ok()
        && let Ok(table) = app.node.read(Registry::principals).await
        && everyone_operates(&app, &table)
    {
        tracing::warn!(
            "every client certificate can do everything: name operators in access.operators, and give roles with `quorate token create`"
        );
    }
}

fn forbidden(caller: &Caller, role: Role, machine: Option<&str>) -> Failure {
    let (role, name) = (role.name(), &caller.name);
    let for_machine = machine.map(|machine| format!(" for machine {machine:?}")).unwrap_or_default();
    let roles: Vec<String> = caller.grants.iter().map(Grant::to_string).collect();
    let roles = if roles.is_empty() { "no role".to_owned() } else { roles.join(", ") };
    let grant = machine.map_or(role.to_owned(), |machine| format!("{role}:{machine}"));
    Failure::new(
        ProblemCode::Forbidden,
        format!("this needs the role {role}{for_machine}, and {name} has {roles}"),
        format!(
            "ask an operator for a token or a certificate with this role: `quorate token create NAME --role {grant}`"
        ),
    )
}

fn unauthenticated(detail: &str) -> Failure {
    Failure::new(
        ProblemCode::Unauthenticated,
        detail,
        "`quorate cert client NAME` makes a certificate; give its directory with --certs, or its files to `curl --cert … --key …`. \
         `quorate token create NAME --role ROLE` makes a token; set QUORATE_TOKEN, or send `Authorization: Bearer TOKEN`",
    )
}

const NO_CREDENTIALS: &str = "this node answers clients that show a certificate or a token";
/// Any client with a certificate may read these routes while the node cannot look up the client's roles, for example when there is no leader.
/// Operators need these routes to diagnose such an outage.
const DIAGNOSIS: [&str; 3] = ["/v1/cluster", "/metrics", "/v1/access"];
const SCHEME: &str = "Bearer ";
/// How long a node uses its table of principals before it confirms with the leader that the table is current.
const MAX_TABLE_AGE: Duration = Duration::from_secs(1);
/// If the body of a request takes longer than this to arrive, the server checks the caller's roles a second time.
pub(crate) const MAX_BODY_DELAY_UNCHECKED: Duration = Duration::from_millis(100);
/// A margin on top of `MAX_TABLE_AGE`, for nodes whose clocks run slower.
const CLOCK_TOLERANCE: Duration = Duration::from_millis(100);
/// The timeout for a linearizable read of the table of principals.
const PATIENCE: Duration = Duration::from_secs(1);
/// The interval for polling whether all nodes have applied a change of the principals.
const LOOK_AGAIN: Duration = Duration::from_millis(10);

#[cfg(test)]
mod tests {
    use std::io;
    use std::sync::Arc;

    use axum_core::body::Body;
    use axum_core::extract::Request;
    use http_body_util::BodyExt;
    use quorate_api::access::Grant;
    use quorate_machine::{AccessChange, Command, Hash, Principal};
    use tokio::sync::mpsc;
    use tokio_stream::wrappers::ReceiverStream;

    use super::{MAX_TABLE_AGE, bearer_token, recheck};
    use crate::admission::answer;
    use crate::caller::Caller;
    use crate::connection::{Access, Connection};
    use crate::routes::tests::Guarded;

    /// Sends a request with the token of the operator `p0`, and returns the answer. Revokes `p0` after the server has accepted the headers.
    /// The body arrives two seconds after the revocation.
    async fn ask_while_revoked(method: &str, path: &str, kind: &str, parts: &[&'static str]) -> String {
        let guarded = Guarded::start(&[Grant::operator(), Grant::operator()]).await;
        let (sender, body) = mpsc::channel::<io::Result<&str>>(1);
        let request = Request::builder().method(method).uri(path).header("authorization", "Bearer p0");
        let request = request.header("content-type", kind).body(Body::from_stream(ReceiverStream::new(body)));
        let connection =
            Arc::new(Connection::new(Arc::clone(&guarded.app.budget), Access::ByCertificate(None)));
        let client = async {
            // The channel holds one part. So the second `send` returns only after the server has begun to read the body.
            sender.send(Ok("")).await.unwrap();
            sender.send(Ok("")).await.unwrap();
            guarded
                .app
                .node
                .propose(Command::Access(AccessChange::Revoke { name: "p0".to_owned() }))
                .await
                .unwrap();
            tokio::time::sleep(2 * MAX_TABLE_AGE).await;
            for part in parts {
                let _ = sender.send(Ok(part)).await;
            }
            drop(sender);
        };
        let server = async {
            let answered = answer(&guarded.app, &connection, request.unwrap()).await;
            answered.into_body().collect().await.unwrap().to_bytes()
        };
        String::from_utf8_lossy(&tokio::join!(server, client).0).into_owned()
    }

    /// Regression test. An operator sent the headers of a request for a new token, was revoked, and then sent the body. The server wrongly accepted
    /// the request, so the operator regained access.
    #[tokio::test]
    async fn a_body_that_arrives_after_the_revocation_is_refused() {
        let body = [r#"{"roles":["operator"]}"#];
        let told = ask_while_revoked("PUT", "/v1/principals/back", "application/json", &body).await;
        assert!(told.contains("p0 was revoked"), "{told}");
    }

    #[tokio::test]
    async fn a_batch_ends_with_its_first_line_after_the_revocation() {
        let lines = [concat!(r#"{"machine":"lifecycle","id":"a","event":"start"}"#, "\n"); 2];
        let told = ask_while_revoked("POST", "/v1/proposals", "application/x-ndjson", &lines).await;
        assert!(told.contains("p0 was revoked") && told.lines().count() == 1, "{told}");
        assert!(told.starts_with(r#"{"complete":false,"responses":0,"#), "{told}");
    }

    /// Regression test: a client with a certificate kept its roles in an open stream after an operator had revoked them.
    #[tokio::test]
    async fn an_open_stream_ends_when_its_caller_loses_its_roles() {
        let guarded = Guarded::start(&[Grant::operator()]).await;
        let app = &guarded.app;
        let change = async |change| app.node.propose(Command::Access(change)).await.unwrap();
        let grants = |role: &str| vec![role.parse::<Grant>().unwrap()];
        for (name, token) in [("by-token", Some(Hash([7; 32]))), ("by-certificate", None)] {
            let add = |role| {
                let principal = Principal { token, grants: grants(role), key: None };
                AccessChange::Add { name: name.to_owned(), principal }
            };
            let caller = Caller { name: name.to_owned(), grants: grants("proposer"), token };
            change(add("proposer")).await;
            assert!(recheck(app, Some(&caller)).await.is_ok(), "{name} has its role");
            change(AccessChange::Revoke { name: name.to_owned() }).await;
            assert!(recheck(app, Some(&caller)).await.is_err(), "{name} is revoked");
            change(add("reader")).await;
            assert!(recheck(app, Some(&caller)).await.is_err(), "{name} has a lower role");
        }
        let namesake = Caller { name: "p0".to_owned(), grants: vec![Grant::operator()], token: None };
        assert!(
            recheck(app, Some(&namesake)).await.is_err(),
            "a certificate does not get the roles of a token"
        );
        let node = Caller { name: "node 2".to_owned(), grants: vec![Grant::operator()], token: None };
        assert!(recheck(app, Some(&node)).await.is_ok(), "a node needs no entry in the table");
    }

    /// A script with an unset variable can register the hash of the empty token. That mistake must not open the cluster to every client.
    #[test]
    fn an_empty_token_is_refused() {
        for (header, is_accepted) in [("Bearer x", true), ("Bearer ", false), ("Bearer   ", false)] {
            let request = Request::builder().header("authorization", header).body(()).expect("a request");
            assert_eq!(bearer_token(request.headers()).is_ok(), is_accepted, "`{header}`");
        }
    }
}
