//! The headers of the HTTP interface: their names, their limits, and the format of
//! `Quorate-Request`.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// Request header with a client-chosen key, which prevents a retried write from being applied
/// twice. At most [`MAX_KEY_BYTES`] bytes.
pub const IDEMPOTENCY_KEY: &str = "idempotency-key";

/// Request header for retries with an [`IDEMPOTENCY_KEY`]: the milliseconds since the first
/// attempt. The cluster refuses a retry that is so old that its key may have been evicted. Without
/// this header, a retry is safe only within 30 s.
pub const QUORATE_AGE_MS: &str = "quorate-age-ms";

/// Request header with a session id and a sequence number, which prevent a retried write from being
/// applied twice; see [`SessionRequest`].
pub const QUORATE_REQUEST: &str = "quorate-request";

/// Request header with the id of the cluster for which the request is meant, as 32 hex digits. A
/// node of any other cluster refuses it with `not_ready`.
pub const QUORATE_CLUSTER: &str = "quorate-cluster";

/// On a request: the name of the cluster for which it is meant. A node with any other name, or with
/// none, refuses it with `wrong_cluster`. On the response to a write: the node's `cluster.name`.
pub const QUORATE_CLUSTER_NAME: &str = "quorate-cluster-name";

/// The name of the caller, for the history; at most [`MAX_ACTOR_BYTES`] bytes.
pub const QUORATE_ACTOR: &str = "quorate-actor";

/// The Ed25519 signature of the body in hex; see [`SignedText`](crate::signed::SignedText).
pub const QUORATE_SIGNATURE: &str = "quorate-signature";

/// On the response to a stale read: the last applied entry, as `term:index`.
pub const QUORATE_APPLIED: &str = "quorate-applied";

/// On the response to a stale read: the timestamp of the last applied entry, in milliseconds since
/// the Unix epoch.
pub const QUORATE_APPLIED_MS: &str = "quorate-applied-ms";

/// Response header of a stale read: the milliseconds since the node last heard from the leader. The
/// leader itself reports the time since it last heard from a quorum. Absent if the node knows no
/// leader.
pub const QUORATE_CONTACT_MS: &str = "quorate-contact-ms";

/// On the response to a write or a linearizable read: `true` if the responding node is the leader, so
/// that the client can send its next request there.
pub const QUORATE_IS_LEADER: &str = "quorate-is-leader";

/// On the same responses: the node's election timeout, in milliseconds. The cluster replaces a
/// leader that is silent for that long, and a client should then try another node too.
pub const QUORATE_ELECTION_MS: &str = "quorate-election-ms";

/// The W3C header that links a request to a distributed trace.
pub const TRACEPARENT: &str = "traceparent";

/// The W3C header with key-value pairs for distributed tracing. They are added to the spans of a
/// sampled request.
pub const BAGGAGE: &str = "baggage";

/// The trace of one call in a request that carries several. The fields have the values of the headers
/// with the same names (W3C Trace Context and W3C Baggage). As with headers, invalid values and unknown
/// names are ignored.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct TraceContext {
    /// The id of the trace, the caller's span, and whether the trace is sampled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub traceparent: Option<String>,
    /// The data of tracing vendors.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tracestate: Option<String>,
    /// Key-value pairs that are added to the spans of a sampled call.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub baggage: Option<String>,
}

/// The longest `Idempotency-Key`, in bytes.
pub const MAX_KEY_BYTES: usize = 64;

/// Checks an `Idempotency-Key`.
///
/// # Errors
/// If `key` is empty or too long, or contains anything but visible ASCII characters.
pub fn check_key(key: &str) -> Result<(), IdempotencyKeyError> {
    if key.is_empty() || key.len() > MAX_KEY_BYTES {
        return Err(IdempotencyKeyError::Length(key.len()));
    }
    match key.chars().find(|c| !c.is_ascii_graphic()) {
        Some(other) => Err(IdempotencyKeyError::Character(other)),
        None => Ok(()),
    }
}

/// An invalid `Idempotency-Key`.
#[derive(Copy, Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum IdempotencyKeyError {
    /// The key has this many bytes: none, or more than [`MAX_KEY_BYTES`].
    #[error("must have 1 to {MAX_KEY_BYTES} bytes, but has {0}")]
    Length(usize),
    /// The key contains this character, which is not allowed.
    #[error("may contain only ASCII letters, digits and punctuation, but contains {0:?}")]
    Character(char),
}

/// The longest `Quorate-Actor`, in bytes.
pub const MAX_ACTOR_BYTES: usize = 256;

/// The value of `Quorate-Request`: `<32 hex digits of the session>:<sequence>[:<acknowledged>]`.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub struct SessionRequest {
    /// The session id.
    pub session: u128,
    /// The sequence number of the request within its session, from 1.
    pub sequence: u64,
    /// The client has received all replies up to this sequence number, so the cluster may discard
    /// them. 0: no reply is acknowledged.
    pub acknowledged: u64,
}

/// An invalid `Quorate-Request` or session id.
#[derive(Copy, Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0}")]
pub struct HeaderError(&'static str);

impl fmt::Display for SessionRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}:{}", self.session, self.sequence)?;
        if self.acknowledged > 0 {
            write!(f, ":{}", self.acknowledged)?;
        }
        Ok(())
    }
}

impl FromStr for SessionRequest {
    type Err = HeaderError;

    fn from_str(text: &str) -> Result<SessionRequest, HeaderError> {
        let mut parts = text.splitn(3, ':');
        let session = parse_session(parts.next().unwrap_or_default())?;
        let sequence = parts
            .next()
            .and_then(parse_number)
            .filter(|sequence| *sequence > 0)
            .ok_or(HeaderError("the sequence number must be a positive integer"))?;
        let acknowledged = match parts.next() {
            None => 0,
            Some(part) => parse_number(part)
                .ok_or(HeaderError("the acknowledged sequence number must be an integer"))?,
        };
        if acknowledged >= sequence {
            return Err(HeaderError(
                "the acknowledged sequence number must be lower than the request's",
            ));
        }
        Ok(SessionRequest { session, sequence, acknowledged })
    }
}

/// The text form of a session id: 32 lower-case hex digits.
pub fn format_session(session: u128) -> String {
    format!("{session:032x}")
}

/// Parses a session id.
///
/// # Errors
/// If `text` is not 32 hex digits.
pub fn parse_session(text: &str) -> Result<u128, HeaderError> {
    const WANTED: HeaderError = HeaderError("a session id must be 32 hex digits");
    if text.len() != 32 || !text.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return Err(WANTED);
    }
    u128::from_str_radix(text, 16).map_err(|_| WANTED)
}

/// Parses a number that consists only of digits. `str::parse` alone would also accept `+1`.
fn parse_number(text: &str) -> Option<u64> {
    if text.bytes().all(|byte| byte.is_ascii_digit()) { text.parse().ok() } else { None }
}
