//! The description of an API call, from which each attempt builds its HTTP request.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::time::Duration;

use bytes::Bytes;
use hyper::Method;
use hyper::header::{HeaderName, HeaderValue};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use quorate_api::header::{IDEMPOTENCY_KEY, TraceContext, check_key};
use quorate_api::problem::WasApplied;
use serde::Serialize;

use super::trace;
use crate::error::ClientError;
use crate::operations::draft::random_key;

/// The slowest upload rate that the client plans for, in bytes per second.
const MIN_UPLOAD_RATE: u64 = 256 << 10;
/// Everything but the unreserved characters of RFC 3986, section 2.3.
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

#[derive(Clone, Debug)]
pub(crate) struct Operation {
    pub(crate) method: Method,
    /// The path, percent-encoded.
    pub(crate) path: String,
    /// The query parameters, with percent-encoded values.
    pub(crate) query: BTreeMap<&'static str, String>,
    pub(crate) content_type: &'static str,
    pub(crate) headers: Vec<(HeaderName, HeaderValue)>,
    pub(crate) body: Bytes,
    /// The age of the idempotency key at the start of the call, if there is a key. It is zero unless
    /// an earlier call may have been applied.
    pub(crate) age: Option<Duration>,
    /// Whether sending the request twice has the same effect as sending it once.
    pub(crate) idempotent: bool,
    /// Whether the request changes nothing, so that its outcome is never unknown.
    pub(crate) is_read: bool,
    /// Whether to send the remaining time as `?timeout=`.
    pub(crate) sends_timeout: bool,
    /// Whether the response has many results, so that the caller deals with a truncated body.
    pub(crate) is_batch: bool,
    /// Whether an attempt belongs to the trace of the task that makes it.
    pub(crate) inherits_trace: bool,
    /// How long the node may hold the request on purpose (long polling).
    pub(crate) wait: Duration,
}

impl Operation {
    /// An operation without a body. Each of `segments` is percent-encoded, so ids may contain `/`.
    pub(crate) fn new(method: Method, segments: &[&str]) -> Operation {
        let mut path = String::with_capacity(128);
        for segment in segments {
            path.push('/');
            path.extend(utf8_percent_encode(segment, RESERVED));
        }
        Operation {
            idempotent: method == Method::GET,
            is_read: method == Method::GET,
            method,
            path,
            query: BTreeMap::new(),
            content_type: "application/json",
            headers: Vec::new(),
            body: Bytes::new(),
            age: None,
            sends_timeout: true,
            is_batch: false,
            inherits_trace: true,
            wait: Duration::ZERO,
        }
    }

    pub(crate) fn get(segments: &[&str]) -> Operation {
        Operation::new(Method::GET, segments)
    }

    pub(crate) fn post(segments: &[&str]) -> Operation {
        Operation::new(Method::POST, segments)
    }

    /// Every PUT in the API is idempotent.
    pub(crate) fn put(segments: &[&str]) -> Operation {
        Operation::new(Method::PUT, segments).idempotent()
    }

    pub(crate) fn patch(segments: &[&str]) -> Operation {
        Operation::new(Method::PATCH, segments)
    }

    pub(crate) fn delete(segments: &[&str]) -> Operation {
        Operation::new(Method::DELETE, segments)
    }

    /// Sets a query parameter, or removes it if `value` is `None`.
    pub(crate) fn query(mut self, name: &'static str, value: Option<impl Display>) -> Operation {
        match value.map(|value| utf8_percent_encode(&value.to_string(), RESERVED).to_string()) {
            Some(value) => self.query.insert(name, value),
            None => self.query.remove(name),
        };
        self
    }

    pub(crate) fn header(
        mut self,
        name: &'static str,
        value: &str,
    ) -> Result<Operation, ClientError> {
        let value = HeaderValue::from_str(value).map_err(|_| {
            ClientError::InvalidArgument(format!(
                "invalid {name} header {value:?}: must be printable ASCII"
            ))
        })?;
        self.headers.push((HeaderName::from_static(name), value));
        Ok(self)
    }

    /// The value of a header that was added.
    pub(crate) fn header_value(&self, name: &str) -> Option<&str> {
        let (_, value) = self.headers.iter().find(|(added, _)| added == name)?;
        str::from_utf8(value.as_bytes()).ok()
    }

    /// Makes the request part of this trace or of none, whichever task sends it.
    pub(crate) fn with_trace(mut self, trace: Option<&TraceContext>) -> Operation {
        self.headers.extend(trace.into_iter().flat_map(trace::headers));
        Operation { inherits_trace: false, ..self }
    }

    /// Adds an idempotency key that was first sent `age` ago, so that a retry is not applied again
    /// and receives the same response.
    pub(crate) fn key(self, key: &str, age: Duration) -> Result<Operation, ClientError> {
        check_key(key).map_err(|reason| {
            ClientError::InvalidArgument(format!("invalid key {key:?}: {reason}"))
        })?;
        Operation { age: Some(age), ..self.idempotent() }.header(IDEMPOTENCY_KEY, key)
    }

    /// Adds a new idempotency key, whatever the client's `generate_keys`.
    pub(crate) fn random_key(self) -> Result<Operation, ClientError> {
        self.key(&random_key(), Duration::ZERO)
    }

    pub(crate) fn body(self, content_type: &'static str, body: impl Into<Bytes>) -> Operation {
        Operation { content_type, body: body.into(), ..self }
    }

    pub(crate) fn json(self, body: &impl Serialize) -> Result<Operation, ClientError> {
        let body = serde_json::to_vec(body)
            .map_err(|error| ClientError::InvalidArgument(error.to_string()))?;
        Ok(self.body("application/json", body))
    }

    /// Allows retries after an unknown outcome, and hedging.
    pub(crate) fn idempotent(self) -> Operation {
        Operation { idempotent: true, ..self }
    }

    pub(crate) fn idempotent_if(self, idempotent: bool) -> Operation {
        Operation { idempotent, ..self }
    }

    /// For a read that uses POST because it needs a body.
    pub(crate) fn read_only(self) -> Operation {
        Operation { is_read: true, ..self.idempotent() }
    }

    /// Asks the node to hold the request for up to `wait`, until it has something to return.
    pub(crate) fn long_poll(self, wait: Duration) -> Operation {
        let text = (!wait.is_zero()).then(|| format!("{}ms", wait.as_millis().max(1)));
        Operation { wait, ..self.query("wait", text) }
    }

    /// For routes that have no `timeout` parameter, or give it another meaning.
    pub(crate) fn without_timeout(self) -> Operation {
        Operation { sends_timeout: false, ..self }
    }

    /// How much longer than usual a healthy node may stay silent: it reads the whole body first.
    pub(crate) fn expected_delay(&self, body_bytes: usize) -> Duration {
        self.wait + Duration::from_millis(body_bytes as u64 * 1_000 / MIN_UPLOAD_RATE)
    }

    /// What to report if the response is missing or invalid.
    pub(crate) fn applied_if_in_doubt(&self) -> WasApplied {
        if self.is_read { WasApplied::No } else { WasApplied::Unknown }
    }
}
