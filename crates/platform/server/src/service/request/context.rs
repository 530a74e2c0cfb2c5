//! The caller and the options of a request, the role checks, and the parsers that all operations
//! share.

use std::sync::Arc;
use std::time::Duration;

use axum::http::{Method, Uri};
use bytes::Bytes;
use quorate::RequestId;
use quorate_api::access::{Grant, Role, roles_for};
use quorate_api::header::{MAX_ACTOR_BYTES, SessionRequest, TraceContext, check_key};
use quorate_api::strict::check_json;
use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Deserializer};
use tracing::Span;

use crate::auth::{AuditEntry, Caller};
use crate::error::{ApiError, Result};
use crate::net::connection::Connection;
use crate::net::quota::ClientId;
use crate::service::{Consistency, Service};
use crate::telemetry::{ProposalContext, call_span};

/// Longer timeouts and waits are shortened to this.
pub(in crate::service) const MAX_TIMEOUT: Duration = Duration::from_secs(3_600);

/// Everything about a request that does not depend on the operation.
#[derive(Clone)]
pub(crate) struct RequestContext {
    pub(crate) connection: Arc<Connection>,
    /// `None` if the server has no certificates, or if the route is public.
    pub(crate) caller: Option<Arc<Caller>>,
    /// Whose share of the server's resources the request uses.
    pub(crate) client: ClientId,
    /// How long the caller is willing to wait. The node's own timeouts still apply.
    pub(crate) timeout: Option<Duration>,
    pub(crate) consistency: Consistency,
    pub(crate) write: WriteMetadata,
    pub(crate) trace: Option<ProposalContext>,
    /// The size of the request body, which estimates the size of its command.
    pub(crate) body_bytes: usize,
    /// For the audit log.
    method: Method,
    uri: Uri,
}

/// The headers of a write, as the client sent them.
#[derive(Clone, Default)]
pub(crate) struct WriteMetadata {
    pub(crate) request_id: Option<RequestId>,
    /// The time since the client's first attempt.
    pub(crate) age: Option<Duration>,
    pub(crate) actor: Option<String>,
}

impl RequestContext {
    pub(crate) fn new(
        connection: Arc<Connection>,
        caller: Option<Caller>,
        method: Method,
        uri: Uri,
    ) -> Self {
        let client = match &caller {
            Some(caller) => ClientId::Principal(Arc::clone(&caller.name)),
            None => connection.client(),
        };
        RequestContext {
            connection,
            caller: caller.map(Arc::new),
            client,
            timeout: None,
            consistency: Consistency::Linearizable,
            write: WriteMetadata::default(),
            trace: None,
            body_bytes: 0,
            method,
            uri,
        }
    }

    /// Returns the span of one of the calls that this request carries.
    pub(in crate::service) fn call_span(&self, trace: Option<Box<TraceContext>>) -> Span {
        call_span(trace, self.uri.path())
    }

    /// Applies the request's `timeout` parameter.
    pub(crate) fn set_timeout(&mut self, text: &str) -> Result<()> {
        self.timeout = Some(parse_duration("timeout", text)?.min(MAX_TIMEOUT));
        Ok(())
    }

    pub(in crate::service) fn has_role(&self, role: Role, machine: &str) -> bool {
        self.caller.as_ref().is_none_or(|caller| caller.has_role(role, Some(machine)))
    }

    /// Whether the metrics and the cluster status may tell the caller about `machine`.
    pub(in crate::service) fn may_monitor(&self, machine: &str) -> bool {
        self.has_unknown_roles() || self.has_role(Role::Reader, machine)
    }

    /// Whether the caller has a valid certificate, but the node cannot look up its roles.
    pub(in crate::service) fn has_unknown_roles(&self) -> bool {
        self.caller.as_ref().is_some_and(|caller| caller.lookup_error.is_some())
    }

    /// The caller's roles for `machine`, against which the definition's transitions are checked.
    pub(in crate::service) fn roles_for(&self, machine: &str) -> Option<Vec<String>> {
        self.caller.as_ref().map(|caller| roles_for(&caller.grants, machine))
    }
}

impl Service {
    /// Requires `role` for an operation that is not about one machine.
    pub(crate) fn authorize(&self, context: &RequestContext, role: Role) -> Result<()> {
        self.check_role(context, role, None, None)
    }

    /// Requires `role` for `machine`.
    pub(in crate::service) fn authorize_machine(
        &self,
        context: &RequestContext,
        role: Role,
        machine: &str,
    ) -> Result<()> {
        self.check_role(context, role, Some(machine), Some(machine))
    }

    /// Requires the operator role. `resource` names the target in the audit log.
    pub(in crate::service) fn authorize_operator(
        &self,
        context: &RequestContext,
        resource: &str,
    ) -> Result<()> {
        self.check_role(context, Role::Operator, None, Some(resource))
    }

    /// Requires the reader role, but admits any valid certificate while roles cannot be looked up,
    /// so that operators can diagnose a cluster without a leader.
    pub(in crate::service) fn authorize_diagnosis(&self, context: &RequestContext) -> Result<()> {
        if context.has_unknown_roles() { Ok(()) } else { self.authorize(context, Role::Reader) }
    }

    /// Requires an operator that this node knows without its cluster: a node certificate, or one in
    /// `access.operators`. An empty node may have lost its disk, and with it the roles that restrict
    /// all other certificates. One that waits for an upgrade has not read them.
    pub(in crate::service) fn authorize_without_state(
        &self,
        context: &RequestContext,
    ) -> Result<()> {
        if (self.node.cluster_id().is_none() || self.node.upgrade_wait().is_some())
            && let Some(caller) = &context.caller
            && self.auth.is_in_table(caller)
        {
            self.audit.record(&AuditEntry {
                principal: Some(&caller.name),
                method: context.method.as_str(),
                path: context.uri.path(),
                resource: None,
                allowed: false,
            });
            return Err(ApiError::forbidden(
                format!(
                    "a node without a running cluster cannot know whether {} is an operator",
                    caller.name
                ),
                "use the certificate of a node, or a client certificate that `access.operators` lists",
            ));
        }
        self.authorize(context, Role::Operator)
    }

    fn check_role(
        &self,
        context: &RequestContext,
        role: Role,
        machine: Option<&str>,
        resource: Option<&str>,
    ) -> Result<()> {
        let Some(caller) = &context.caller else { return Ok(()) };
        if let Some(error) = &caller.lookup_error {
            return Err(error.clone().into());
        }
        let allowed = caller.has_role(role, machine);
        if !allowed || role >= Role::Definer {
            let method = context.method.as_str();
            let path = context.uri.path();
            self.audit.record(&AuditEntry {
                principal: Some(&caller.name),
                method,
                path,
                resource,
                allowed,
            });
        }
        if allowed { Ok(()) } else { Err(missing_role(caller, role, machine)) }
    }
}

fn missing_role(caller: &Caller, role: Role, machine: Option<&str>) -> ApiError {
    let role = role.name();
    let name = caller.describe();
    let scope = machine.map(|machine| format!(" for machine {machine:?}")).unwrap_or_default();
    let roles: Vec<String> = caller.grants.iter().map(Grant::to_string).collect();
    let roles = if roles.is_empty() { "no role".to_owned() } else { roles.join(", ") };
    let grant = machine.map_or(role.to_owned(), |machine| format!("{role}:{machine}"));
    let hint = match caller.is_person() {
        true => format!("ask for a group to which `oidc.roles` gives {grant}, and sign in again"),
        false => {
            format!("ask an operator for this role: `quorate token create NAME --role {grant}`")
        }
    };
    let cause = caller.groups_warning.as_ref().map(|it| format!("; {it}")).unwrap_or_default();
    let detail =
        format!("this operation requires the role {role}{scope}, but {name} has {roles}{cause}");
    ApiError::forbidden(detail, hint)
}

/// Parses an idempotency key or a session request id. At most one of them may be set.
pub(crate) fn parse_request_id(
    key: Option<&str>,
    session_request: Option<&str>,
) -> Result<Option<RequestId>> {
    match (key, session_request) {
        (None, None) => Ok(None),
        (Some(key), None) => {
            check_key(key).map_err(|error| {
                ApiError::invalid_argument(
                    format!("invalid Idempotency-Key: {error}"),
                    "use a random UUID",
                )
            })?;
            Ok(Some(RequestId::Key(Bytes::copy_from_slice(key.as_bytes()))))
        }
        (None, Some(text)) => {
            let SessionRequest { session, sequence, acknowledged } =
                text.parse().map_err(|error| {
                    let hint = "use <session as 32 hex digits>:<sequence>[:<acknowledged>]";
                    ApiError::invalid_argument(format!("invalid Quorate-Request: {error}"), hint)
                })?;
            Ok(Some(RequestId::Session { session, sequence, acknowledged }))
        }
        (Some(_), Some(_)) => Err(ApiError::invalid_argument(
            "both an idempotency key and a session request id are set",
            "send only one of them; either makes retries safe",
        )),
    }
}

/// Checks the name of the user behind a write. An empty one counts as none.
pub(crate) fn parse_actor(actor: Option<&str>) -> Result<Option<&str>> {
    let Some(actor) = actor.filter(|actor| !actor.is_empty()) else { return Ok(None) };
    let len = actor.len();
    if len > MAX_ACTOR_BYTES {
        let detail = format!("Quorate-Actor is {len} bytes long; the limit is {MAX_ACTOR_BYTES}");
        return Err(ApiError::invalid_argument(detail, "use a shorter name"));
    }
    if !actor.bytes().all(|byte| byte.is_ascii_graphic() || byte == b' ') {
        let detail = "Quorate-Actor contains characters other than visible ASCII";
        return Err(ApiError::invalid_argument(
            detail,
            "use ASCII letters, digits and punctuation",
        ));
    }
    Ok(Some(actor))
}

/// Parses the positive duration in the parameter `name`.
pub(in crate::service) fn parse_duration(name: &str, text: &str) -> Result<Duration> {
    humantime::parse_duration(text).ok().filter(|duration| !duration.is_zero()).ok_or_else(|| {
        ApiError::invalid_argument(
            format!("invalid value {text:?} for the parameter {name}"),
            format!("use a number with a unit, such as {name}=2s or {name}=500ms"),
        )
    })
}

/// Deserializes a boolean parameter for which `?name` means `?name=true`.
pub(crate) fn flag<'de, D: Deserializer<'de>>(deserializer: D) -> Result<bool, D::Error> {
    match String::deserialize(deserializer)?.as_str() {
        "" | "true" => Ok(true),
        "false" => Ok(false),
        other => Err(D::Error::custom(format!("expected true or false, found {other:?}"))),
    }
}

/// Parses a JSON object, and refuses what a parser would silently change: duplicate keys and
/// integers beyond 64 bits. `subject` names the text in error messages.
pub(crate) fn parse_json<T: DeserializeOwned>(subject: &str, bytes: &[u8]) -> Result<T> {
    // serde would deserialize an array into a struct, field by field.
    if bytes.trim_ascii_start().starts_with(b"[") {
        let detail = format!("invalid {subject}: expected an object, found an array");
        return Err(ApiError::invalid_argument(detail, "send a JSON object"));
    }
    // One UTF-8 check is faster than one per string.
    let text = std::str::from_utf8(bytes)
        .map_err(|error| ApiError::invalid_utf8(subject, &bytes[..error.valid_up_to()]))?;
    let value =
        serde_json::from_str(text).map_err(|error| ApiError::invalid_json(subject, &error))?;
    check_json(text).map_err(|error| {
        ApiError::invalid_argument(
            error.to_string(),
            "send each key once, and integers beyond 64 bits as strings",
        )
    })?;
    Ok(value)
}

#[cfg(test)]
mod tests {
    use super::{
        Arc, Connection, Duration, MAX_TIMEOUT, Method, RequestContext, Uri, parse_duration,
    };
    use crate::net::connection::Access;
    use crate::net::quota::Quota;

    #[test]
    fn json_in_another_encoding_is_refused_with_the_position() {
        let latin_1 = b"{\n\"ros\xe9\": 1}";
        let error = super::parse_json::<serde_json::Value>("body", latin_1).unwrap_err();
        assert_eq!(error.0.location.map(|at| (at.line, at.column)), Some((2, 5)));
    }

    /// Regression test: the cap on timeouts also applied to `older_than`, so `30d` acted like `1h`.
    #[test]
    fn only_timeouts_are_capped() {
        assert_eq!(parse_duration("older_than", "30d").unwrap(), Duration::from_secs(30 * 86_400));
        let connection = Arc::new(Connection::new(Quota::new(0), Access::Open));
        let mut context = RequestContext::new(connection, None, Method::GET, Uri::default());
        for (text, expected) in [("30d", MAX_TIMEOUT), ("2s", Duration::from_secs(2))] {
            context.set_timeout(text).unwrap();
            assert_eq!(context.timeout, Some(expected));
        }
    }
}
