//! Builds the [`RequestContext`]: authenticates the caller, counts the request against its quota,
//! and parses the deadline and the other options that all operations share.

use std::sync::Arc;
use std::time::Duration;

use axum::http::header::AUTHORIZATION;
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderName, HeaderValue};
use axum::response::Response;
use quorate::{ClusterId, NodeStatus};
use quorate_api::header::{
    IDEMPOTENCY_KEY, QUORATE_ACTOR, QUORATE_AGE_MS, QUORATE_CLUSTER, QUORATE_CLUSTER_NAME,
    QUORATE_ELECTION_MS, QUORATE_IS_LEADER, QUORATE_REQUEST,
};
use quorate_api::problem::ProblemCode;

use super::route::{Route, RouteKind};
use crate::auth::{AuditEntry, Caller};
use crate::error::{ApiError, Result};
use crate::http::request::single_header;
use crate::net::connection::{Access, Connection};
use crate::net::quota::{ClientId, Permit};
use crate::service::{RequestContext, Service, WriteMetadata, parse_actor, parse_request_id};

/// The request counts against its client's quota until the permit is dropped.
pub(super) async fn build(
    service: &Service,
    route: &Route,
    connection: Arc<Connection>,
    head: &Parts,
) -> Result<(RequestContext, Option<Permit>)> {
    check_cluster(service, &head.headers)?;
    check_cluster_name(service, &head.headers)?;
    if !route.needs_no_state {
        service.check_upgraded().await?;
    }
    let caller =
        if route.is_public { None } else { authenticate(service, &connection, head).await? };
    let mut context =
        RequestContext::new(connection, caller, head.method.clone(), head.uri.clone());

    let permit = service.shares.requests.acquire(context.client.clone(), 1);
    // Probes share their quota with all anonymous clients, which must not make the node look dead.
    // So each connection may always have one public read.
    let is_public_read = route.is_public && route.is_read;
    if permit.is_none() && !(is_public_read && context.connection.open_requests() == 1) {
        let hint = "retry later with fewer concurrent requests, or raise limits.max_requests";
        return Err(ApiError::new(ProblemCode::Overloaded, "too many requests in progress", hint));
    }

    if let RouteKind::Operation { parameters: Some(known), .. } = &route.kind {
        read_query(head.uri.query().unwrap_or_default(), known, &mut context)?;
    }
    if !route.is_read {
        context.write = write_metadata(&head.headers)?;
        if !route.is_public && !route.path.starts_with("/v1/cluster/") {
            service.check_not_quiesced()?;
        }
    }
    Ok((context, permit))
}

/// Tells the client whether this node is the leader, so that it can avoid forwarding next time, and
/// how long to wait for a silent node.
pub(super) fn report_leadership(service: &Service, response: &mut Response) {
    let is_leader = if service.node.inspect(NodeStatus::is_leader) { "true" } else { "false" };
    let election_ms = u64::try_from(service.timeouts.election.as_millis()).unwrap_or(u64::MAX);
    let headers = response.headers_mut();
    let name = const { HeaderName::from_static(QUORATE_IS_LEADER) };
    headers.insert(name, HeaderValue::from_static(is_leader));
    headers.insert(const { HeaderName::from_static(QUORATE_ELECTION_MS) }, election_ms.into());
}

/// Refuses a request that is meant for another cluster. This comes before authentication, whose
/// failure would keep the client from trying its other endpoints. So it does not reveal our id.
fn check_cluster(service: &Service, headers: &HeaderMap) -> Result<()> {
    let Some(text) = single_header(headers, QUORATE_CLUSTER)? else { return Ok(()) };
    let expected: ClusterId = text.parse().map_err(|_| {
        ApiError::invalid_argument("invalid Quorate-Cluster", "send the 32 hex digits of its id")
    })?;
    if service.node.cluster_id() == Some(expected) {
        return Ok(());
    }
    let detail = format!("this node is not a member of the cluster {expected}");
    let hint = "check the endpoints; a restored cluster has a new id";
    Err(ApiError::new(ProblemCode::NotReady, detail, hint))
}

/// Refuses a request that expects another name. This precedes authentication, because another
/// cluster's credentials would fail with an error that hides the cause.
fn check_cluster_name(service: &Service, headers: &HeaderMap) -> Result<()> {
    let Some(expected) = single_header(headers, QUORATE_CLUSTER_NAME)? else { return Ok(()) };
    let found = match &service.cluster_name {
        Some(name) if name == expected => return Ok(()),
        Some(name) => format!("belongs to {name:?}"),
        None => "has no cluster name".to_owned(),
    };
    let detail = format!("expected the cluster {expected:?}, but this node {found}");
    let hint = "check the client's endpoints, and the setting cluster.name of the node";
    Err(ApiError::new(ProblemCode::WrongCluster, detail, hint))
}

/// Tells the client which cluster has handled its write.
pub(super) fn report_cluster_name(service: &Service, response: &mut Response) {
    if let Some(Ok(name)) = service.cluster_name.as_deref().map(HeaderValue::from_str) {
        response
            .headers_mut()
            .insert(const { HeaderName::from_static(QUORATE_CLUSTER_NAME) }, name);
    }
}

/// Returns `None` if the server has no certificates, and therefore no authentication.
async fn authenticate(
    service: &Service,
    connection: &Connection,
    head: &Parts,
) -> Result<Option<Caller>> {
    let certificate = match &connection.access {
        Access::Open => return Ok(None),
        Access::InProcess if !head.headers.contains_key(AUTHORIZATION) => {
            let caller = Caller::in_process();
            connection.identify(ClientId::Principal(Arc::clone(&caller.name)));
            return Ok(Some(caller));
        }
        Access::InProcess => None,
        Access::Authenticated(certificate) => certificate.as_ref(),
    };
    let caller =
        service.auth.authenticate(certificate, &head.headers).await.inspect_err(|error| {
            if error.code() == ProblemCode::Unauthenticated {
                let method = head.method.as_str();
                let path = head.uri.path();
                service.audit.record(&AuditEntry {
                    principal: None,
                    method,
                    path,
                    resource: None,
                    allowed: false,
                });
            }
        })?;
    connection.identify(ClientId::Principal(Arc::clone(&caller.name)));
    Ok(Some(caller))
}

/// Reads `timeout` and `consistency`, and refuses parameters that the route does not document: the
/// caller would not notice if a misspelled one were ignored.
fn read_query(query: &str, known: &[&str], context: &mut RequestContext) -> Result<()> {
    let mut seen = Vec::new();
    for (name, value) in form_urlencoded::parse(query.as_bytes()) {
        if !known.contains(&name.as_ref()) {
            let hint = match quorate_machine::did_you_mean(&name, known.iter().copied()) {
                Some(suggestion) => format!("did you mean `{suggestion}`?"),
                None if known.is_empty() => "this route has no parameters".to_owned(),
                None => format!("the parameters are: {}", known.join(", ")),
            };
            return Err(ApiError::invalid_argument(format!("unknown parameter `{name}`"), hint));
        }
        if seen.contains(&name) {
            return Err(ApiError::invalid_argument(
                format!("duplicate parameter `{name}`"),
                "send it once",
            ));
        }
        match name.as_ref() {
            "timeout" => context.set_timeout(&value)?,
            "consistency" => context.consistency = value.parse()?,
            _ => {}
        }
        seen.push(name);
    }
    Ok(())
}

fn write_metadata(headers: &HeaderMap) -> Result<WriteMetadata> {
    let request_id = parse_request_id(
        single_header(headers, IDEMPOTENCY_KEY)?,
        single_header(headers, QUORATE_REQUEST)?,
    )?;
    let age = single_header(headers, QUORATE_AGE_MS)?.map(|text| {
        text.parse().map(Duration::from_millis).map_err(|_| {
            let hint = "send the number of milliseconds since the first attempt";
            ApiError::invalid_argument(format!("invalid Quorate-Age-Ms {text:?}"), hint)
        })
    });
    let actor = parse_actor(single_header(headers, QUORATE_ACTOR)?)?;
    Ok(WriteMetadata { request_id, age: age.transpose()?, actor: actor.map(str::to_owned) })
}
