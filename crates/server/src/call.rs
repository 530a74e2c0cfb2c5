//! Reads one request within its limits: path, parameters, headers and body. The handlers get a [`Call`].

use std::collections::BTreeMap;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use axum_core::body::Body;
use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::body::Body as _;
use hyper::http::request::Parts;
use hyper::http::{HeaderMap, header};
use percent_encoding::percent_decode_str;
use quorate::{PrincipalId, RequestId};
use quorate_api::access::Role;
use quorate_api::header::{
    IDEMPOTENCY_KEY, MAX_ACTOR_BYTES, QUORATE_ACTOR, QUORATE_AGE_MS, QUORATE_REQUEST, SessionRequest,
    check_key,
};
use quorate_api::problem::ProblemCode;
use quorate_api::strict::check_json;
use serde::de::DeserializeOwned;

use crate::caller::Caller;
use crate::connection::{Connection, Held};
use crate::problem::Failure;
use crate::quota::ClientId;
use crate::telemetry::ProposalContext;

/// A parsed HTTP request, as the handlers receive it.
pub(crate) struct Call {
    /// The variable parts of the path with their names.
    path: Vec<(&'static str, String)>,
    query: BTreeMap<String, String>,
    headers: HeaderMap,
    trace: Option<ProposalContext>,
    /// The principal that sent the request. `None`: the server has no certificates, so it does not know its callers.
    pub(crate) caller: Option<Arc<Caller>>,
    /// The complete request body. Its size was checked against the limit.
    pub(crate) body: Bytes,
    /// The reservation for the body in the connection's memory budget. It is released when the call is dropped.
    held: Held,
    pub(crate) connection: Arc<Connection>,
}

/// The consistency of a read.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub(crate) enum Consistency {
    /// The read sees every write that was acknowledged before it, on any node.
    Linearizable,
    /// The read sees the local state of this node, which may be outdated. The answer reports the age of the state.
    Stale,
}

/// The headers of a write.
#[derive(Clone, Default)]
pub(crate) struct WriteHeaders {
    /// The request id, which makes the write exactly-once.
    pub(crate) request_id: Option<RequestId>,
    /// How long ago the client sent the request for the first time.
    pub(crate) age: Duration,
    /// The owner of the request id.
    pub(crate) principal: PrincipalId,
    /// The name of the caller.
    pub(crate) actor: Option<String>,
    /// The trace of the request.
    pub(crate) trace: Option<ProposalContext>,
    /// The client whose share of the pending proposals the write uses. `None` for the server's own writes.
    pub(crate) client: Option<ClientId>,
    /// The size of the request, as an estimate for the size of its command.
    pub(crate) bytes: usize,
}

impl Call {
    /// Reads the head of a request whose path matches `pattern`.
    pub(crate) fn new(
        connection: &Arc<Connection>,
        pattern: &'static str,
        mut head: Parts,
    ) -> Result<Call, Failure> {
        Ok(Call {
            path: read_path(pattern, head.uri.path())?,
            query: read_query(&head.uri)?,
            headers: head.headers,
            trace: head.extensions.remove(),
            caller: head.extensions.remove(),
            body: Bytes::new(),
            held: connection.hold(),
            connection: Arc::clone(connection),
        })
    }

    /// The client whose share of the server's resources this request uses.
    pub(crate) fn client(&self) -> ClientId {
        match &self.caller {
            Some(caller) => ClientId::Principal(caller.name.as_str().into()),
            None => self.connection.client(),
        }
    }

    /// Reads the whole body. Memory is taken only for bytes that have arrived, not for the announced length.
    pub(crate) async fn read_body(
        &mut self,
        mut body: Body,
        max_bytes: usize,
        timeout: Duration,
    ) -> Result<(), Failure> {
        if body.size_hint().upper().is_some_and(|bytes| bytes > max_bytes as u64) {
            return Err(too_large(max_bytes));
        }
        let reading = async {
            let mut bytes = Vec::new();
            while !body.is_end_stream()
                && let Some(frame) = body.frame().await
            {
                let frame = frame
                    .map_err(|_| Failure::invalid_argument("the body ended early", "send the whole body"))?;
                let data = frame.into_data().unwrap_or_default();
                if bytes.len() + data.len() > max_bytes {
                    return Err(too_large(max_bytes));
                }
                if !self.held.grow(data.len()) {
                    return Err(overloaded());
                }
                bytes.extend_from_slice(&data);
            }
            self.body = bytes.into();
            Ok(())
        };
        tokio::time::timeout(timeout, reading).await.unwrap_or_else(|_| {
            Err(Failure::new(
                ProblemCode::RequestTimeout,
                format!("the body did not arrive within {timeout:?}"),
                "send it faster, or raise timeouts.body",
            ))
        })
    }

    /// The decoded path parameter `name`, such as `machine` in `/v1/machines/{machine}`.
    pub(crate) fn path(&self, name: &str) -> String {
        self.path.iter().find(|part| part.0 == name).map(|part| part.1.clone()).unwrap_or_default()
    }

    /// Refuses unknown parameters. If a misspelt parameter were ignored, the caller would not notice.
    pub(crate) fn allow(&self, names: &[&str]) -> Result<(), Failure> {
        let Some(unknown) = self.query.keys().find(|name| !names.contains(&name.as_str())) else {
            return Ok(());
        };
        let hint = match quorate_machine::did_you_mean(unknown, names.iter().copied()) {
            Some(near) => format!("did you mean `{near}`?"),
            None if names.is_empty() => "this route has no parameters".to_owned(),
            None => format!("this route has: {}", names.join(", ")),
        };
        Err(Failure::invalid_argument(format!("unknown parameter `{unknown}`"), hint))
    }

    /// A query parameter as text.
    pub(crate) fn text(&self, name: &str) -> Option<&str> {
        self.query.get(name).map(String::as_str)
    }

    /// A boolean parameter: `?verbose`, `?verbose=true` or `?verbose=false`.
    pub(crate) fn flag(&self, name: &str) -> Result<bool, Failure> {
        match self.text(name) {
            None | Some("false") => Ok(false),
            Some("" | "true") => Ok(true),
            Some(other) => Err(Failure::invalid_argument(
                format!("invalid value {other:?} for the parameter {name}: it is true or false"),
                format!("write {name}=true"),
            )),
        }
    }

    /// A query parameter as a number.
    pub(crate) fn number<T: FromStr>(&self, name: &str) -> Result<Option<T>, Failure> {
        let Some(text) = self.text(name) else { return Ok(None) };
        let wrong = |_| {
            Failure::invalid_argument(
                format!("invalid value {text:?} for the parameter {name}"),
                format!("write a whole number from 0 on, as in {name}=10"),
            )
        };
        text.parse().map(Some).map_err(wrong)
    }

    /// The maximum number of rows on a page.
    pub(crate) fn limit(&self) -> Result<usize, Failure> {
        let Some(text) = self.text("limit") else { return Ok(LIMIT_DEFAULT) };
        text.parse().ok().filter(|limit| (1..=MAX_LIMIT).contains(limit)).ok_or_else(|| {
            Failure::invalid_argument(
                format!("invalid value {text:?} for the parameter limit"),
                format!(
                    "write a whole number from 1 to {MAX_LIMIT}; each answer says how to get the next page"
                ),
            )
        })
    }

    /// The decoded `?cursor=` parameter: where the previous page ended.
    pub(crate) fn cursor(&self) -> Result<Option<String>, Failure> {
        self.text("cursor").map(read_cursor).transpose()
    }

    /// Returns the `?timeout=` parameter, capped at `MAX_TIMEOUT`. The node's own timeouts may end the request earlier.
    pub(crate) fn timeout(&self) -> Result<Option<Duration>, Failure> {
        Ok(self.duration("timeout")?.map(|timeout| timeout.min(MAX_TIMEOUT)))
    }

    /// A query parameter as a duration.
    pub(crate) fn duration(&self, name: &str) -> Result<Option<Duration>, Failure> {
        let Some(text) = self.text(name) else { return Ok(None) };
        match humantime::parse_duration(text) {
            Ok(duration) if !duration.is_zero() => Ok(Some(duration)),
            _ => Err(Failure::invalid_argument(
                format!("invalid value {text:?} for the parameter {name}"),
                format!("write a number and its unit, as in {name}=2s or {name}=500ms"),
            )),
        }
    }

    /// The consistency of a read.
    pub(crate) fn consistency(&self) -> Result<Consistency, Failure> {
        match self.text("consistency") {
            // `lease` is an alias of `linearizable`. Whether leases are used depends on the setting `reads.mode`, not on the request.
            None | Some("linearizable" | "lease") => Ok(Consistency::Linearizable),
            Some("stale") => Ok(Consistency::Stale),
            Some(other) => Err(Failure::invalid_argument(
                format!("invalid value {other:?} for the parameter consistency"),
                "write linearizable, which is the default, or stale, which reads the local state of this node",
            )),
        }
    }

    /// The media type of the body without its parameters, in lower case.
    pub(crate) fn media_type(&self) -> Option<String> {
        media_type(&self.headers)
    }

    /// The body as JSON.
    pub(crate) fn json<T: DeserializeOwned>(&self) -> Result<T, Failure> {
        match self.media_type().as_deref() {
            Some("application/json") => read_json(&self.body),
            other => Err(Failure::new(
                ProblemCode::UnsupportedMediaType,
                format!(
                    "the body is {}, this route reads application/json",
                    other.unwrap_or("sent without Content-Type")
                ),
                "send the header `Content-Type: application/json`",
            )),
        }
    }

    /// The headers of a write.
    pub(crate) fn write_headers(&self) -> Result<WriteHeaders, Failure> {
        let request_id = match (self.header(IDEMPOTENCY_KEY)?, self.header(QUORATE_REQUEST)?) {
            (None, None) => None,
            (Some(key), None) => Some(key_request(key)?),
            (None, Some(text)) => Some(session_request(text)?),
            (Some(_), Some(_)) => {
                return Err(Failure::invalid_argument(
                    "both Idempotency-Key and Quorate-Request are set",
                    "send one of them: each alone makes the request exactly-once",
                ));
            }
        };
        let age_ms = self.header(QUORATE_AGE_MS)?.unwrap_or("0");
        let age_ms = age_ms.parse().map_err(|_| {
            Failure::invalid_argument(
                format!("Quorate-Age-Ms is {age_ms:?}, which is not a number of milliseconds"),
                "send how many milliseconds ago the request was sent for the first time",
            )
        })?;
        let actor = self.header(QUORATE_ACTOR)?;
        if let Some(actor) = actor.filter(|actor| actor.len() > MAX_ACTOR_BYTES) {
            return Err(Failure::invalid_argument(
                format!("Quorate-Actor has {} bytes, the limit is {MAX_ACTOR_BYTES}", actor.len()),
                "send a shorter name",
            ));
        }
        let actor = actor.filter(|actor| !actor.is_empty());
        let (request_id, actor) = match &self.caller {
            None => (request_id, actor.map(str::to_owned)),
            Some(caller) => (request_id.map(|id| caller.own_request(id)), Some(caller.actor(actor)?)),
        };
        Ok(WriteHeaders {
            request_id,
            age: Duration::from_millis(age_ms),
            principal: self.caller.as_deref().map(Caller::principal).unwrap_or_default(),
            actor,
            trace: self.trace.clone(),
            client: Some(self.client()),
            bytes: self.body.len(),
        })
    }

    /// Refuses a caller that lacks the `operator` role for `machine`. `what` describes the request in the error message.
    pub(crate) fn needs_operator(&self, machine: &str, what: &str) -> Result<(), Failure> {
        match self.caller.as_ref().filter(|caller| !caller.may(Role::Operator, Some(machine))) {
            None => Ok(()),
            Some(caller) => {
                let what =
                    format!("this {what}, which needs the role operator; {} does not have it", caller.name);
                Err(Failure::new(ProblemCode::Forbidden, what, "ask an operator"))
            }
        }
    }

    /// Refuses a forced change if the caller gives no reason for it.
    #[expect(clippy::unused_self, reason = "it stands beside the other checks of a call")]
    pub(crate) fn needs_reason(&self, reason: Option<&str>) -> Result<(), Failure> {
        match reason.is_some_and(|reason| !reason.trim().is_empty()) {
            true => Ok(()),
            false => Err(Failure::invalid_argument(
                "a change by force needs a reason",
                "give a reason, so that others can see later why the change was forced",
            )),
        }
    }

    /// Refuses a body, for routes that would ignore it.
    pub(crate) fn no_body(&self) -> Result<(), Failure> {
        match &*self.body {
            b"" | b"{}" | b"null" => Ok(()),
            _ => Err(Failure::invalid_argument(
                "this route takes no body",
                "`docs/http.md` shows its parameters",
            )),
        }
    }

    /// The value of a header. Fails if the header occurs more than once. `name` is in lower case.
    pub(crate) fn header(&self, name: &str) -> Result<Option<&str>, Failure> {
        let mut values =
            self.headers.iter().filter(|(found, _)| found.as_str() == name).map(|(_, value)| value);
        let Some(value) = values.next() else { return Ok(None) };
        if values.next().is_some() {
            return Err(Failure::invalid_argument(
                format!("the header {name} was sent twice"),
                "send it once",
            ));
        }
        let text = value.to_str().map_err(|_| {
            Failure::invalid_argument(
                format!("the header {name} contains characters that are not visible ASCII"),
                "use ASCII letters, digits and punctuation",
            )
        })?;
        Ok(Some(text))
    }
}

/// Parses a JSON object. Refuses duplicate keys and integers that `serde_json` would round.
pub(crate) fn read_json<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Failure> {
    // Refuse arrays explicitly, because `serde_json` would deserialize an array into a struct, field by field.
    if bytes.trim_ascii_start().starts_with(b"[") {
        return Err(Failure::invalid_argument("the body is an array", "send a JSON object"));
    }
    // One UTF-8 check of the whole text is faster than one for each string. If it fails, `from_slice` reports the position of the error.
    let text = std::str::from_utf8(bytes);
    let read = text.map_or_else(|_| serde_json::from_slice(bytes), serde_json::from_str);
    let read = read.map_err(|error| Failure::json(&error))?;
    check_json(text.unwrap_or_default()).map_err(|error| {
        Failure::invalid_argument(
            error.to_string(),
            "send each key once, and numbers beyond 64 bits as strings",
        )
    })?;
    Ok(read)
}

/// The variable parts of a path that matches this pattern, decoded and with their names.
pub(crate) fn read_path(pattern: &'static str, path: &str) -> Result<Vec<(&'static str, String)>, Failure> {
    let mut parts = Vec::new();
    for (name, part) in pattern.split('/').zip(path.split('/')) {
        let Some(name) = name.strip_prefix('{') else { continue };
        let part = percent_decode_str(part).decode_utf8().map_err(|_| {
            Failure::invalid_argument(
                "the path contains bytes that are not UTF-8",
                "percent-encode the UTF-8 bytes of the id",
            )
        })?;
        parts.push((name.trim_end_matches('}'), part.into_owned()));
    }
    Ok(parts)
}

/// The media type of a body without its parameters, in lower case.
pub(crate) fn media_type(headers: &HeaderMap) -> Option<String> {
    let value = headers.get(header::CONTENT_TYPE)?.to_str().ok()?;
    Some(value.split(';').next().unwrap_or_default().trim().to_ascii_lowercase())
}

/// The error that is returned if there is no memory for a request or an answer.
pub(crate) fn overloaded() -> Failure {
    Failure::new(
        ProblemCode::Overloaded,
        "the open requests and answers fill the memory that this server has for them",
        "try again later, with fewer or smaller requests at a time, and read the answers",
    )
}

fn read_query(uri: &hyper::http::Uri) -> Result<BTreeMap<String, String>, Failure> {
    let mut query = BTreeMap::new();
    for (name, value) in form_urlencoded::parse(uri.query().unwrap_or_default().as_bytes()).into_owned() {
        if query.insert(name.clone(), value).is_some() {
            return Err(Failure::invalid_argument(
                format!("the parameter `{name}` was sent twice"),
                "give it once",
            ));
        }
    }
    Ok(query)
}

pub(crate) fn key_request(key: &str) -> Result<RequestId, Failure> {
    check_key(key).map_err(|why| {
        Failure::invalid_argument(
            format!("invalid Idempotency-Key: {why}"),
            "send a random UUID, for example",
        )
    })?;
    Ok(RequestId::Key(Bytes::copy_from_slice(key.as_bytes())))
}

pub(crate) fn session_request(text: &str) -> Result<RequestId, Failure> {
    let SessionRequest { session, sequence, acknowledged } = text.parse().map_err(|error| {
        Failure::invalid_argument(
            format!("Quorate-Request cannot be read: {error}"),
            "write <32 hex digits of the session>:<sequence>[:<acknowledged>]",
        )
    })?;
    Ok(RequestId::Session { session, sequence, acknowledged })
}

fn too_large(max_body_bytes: usize) -> Failure {
    Failure::new(
        ProblemCode::TooLarge,
        format!("the body has more than {max_body_bytes} bytes"),
        "send less at a time, or raise limits.max_body_bytes",
    )
}

/// The cursor for the page after this name. It is in hex, so that callers do not construct cursors from names.
pub(crate) fn write_cursor(name: &str) -> String {
    name.bytes().map(|byte| format!("{byte:02x}")).collect()
}

fn read_cursor(cursor: &str) -> Result<String, Failure> {
    let wrong = || {
        Failure::invalid_argument(
            format!("invalid cursor {cursor:?}"),
            "send the `cursor` of the last page unchanged, or none for the first page",
        )
    };
    if cursor.is_empty()
        || !cursor.len().is_multiple_of(2)
        || !cursor.bytes().all(|byte| byte.is_ascii_hexdigit())
    {
        return Err(wrong());
    }
    let byte = |place: usize| u8::from_str_radix(&cursor[place..place + 2], 16).map_err(|_| wrong());
    let bytes = (0..cursor.len()).step_by(2).map(byte).collect::<Result<Vec<u8>, Failure>>()?;
    String::from_utf8(bytes).map_err(|_| wrong())
}

/// The upper limit for the query parameters `timeout` and `wait`.
pub(crate) const MAX_TIMEOUT: Duration = Duration::from_secs(3_600);
/// The default of `?limit=`.
const LIMIT_DEFAULT: usize = 100;
/// The maximum of `?limit=`.
const MAX_LIMIT: usize = 1_000;

#[cfg(test)]
mod tests {
    use super::{Arc, Call, Connection, Duration, MAX_TIMEOUT};
    use crate::connection::Access;
    use crate::quota::Quota;

    /// Regression test: the one-hour cap for timeouts was also applied to the filter `older_than`, so `30d` acted like `1h`.
    #[test]
    fn only_the_time_to_wait_is_limited() {
        let connection = Arc::new(Connection::new(Quota::new(0), Access::Open));
        let (head, ()) = hyper::Request::get("/?older_than=30d&timeout=30d").body(()).unwrap().into_parts();
        let call = Call::new(&connection, "/", head).ok().unwrap();
        assert_eq!(call.duration("older_than").ok(), Some(Some(Duration::from_secs(30 * 86_400))));
        assert_eq!(call.timeout().ok(), Some(Some(MAX_TIMEOUT)));
    }
}
