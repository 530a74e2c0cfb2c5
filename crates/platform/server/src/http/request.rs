//! Helpers for the headers and the bodies of requests.

use std::borrow::Cow;
use std::time::Duration;

use axum::body::BodyDataStream;
use axum::http::{HeaderMap, header};
use futures_util::StreamExt;

use crate::error::{ApiError, Result};

/// How long the unread rest of a refused request is discarded.
const LINGER: Duration = Duration::from_secs(1);

/// The Content-Type in lower case and without parameters.
pub(crate) fn media_type(headers: &HeaderMap) -> Option<Cow<'_, str>> {
    let value = headers.get(header::CONTENT_TYPE)?.as_bytes();
    if value == b"application/json" {
        return Some("application/json".into());
    }
    let value = String::from_utf8_lossy(value);
    Some(value.split(';').next().unwrap_or_default().trim().to_ascii_lowercase().into())
}

/// Returns the value of a header that may occur at most once. `name` must be in lower case.
pub(crate) fn single_header<'a>(headers: &'a HeaderMap, name: &str) -> Result<Option<&'a str>> {
    // A request has few headers, and `get_all` would first have to parse and hash the name.
    let mut values = headers.iter().filter(|(key, _)| key.as_str() == name).map(|(_, value)| value);
    let Some(value) = values.next() else { return Ok(None) };
    if values.next().is_some() {
        return Err(ApiError::invalid_argument(format!("duplicate header {name}"), "send it once"));
    }
    value.to_str().map(Some).map_err(|_| {
        let detail = format!("the header {name} contains characters other than visible ASCII");
        ApiError::invalid_argument(detail, "use ASCII letters, digits and punctuation")
    })
}

/// Reads and drops the rest of a refused request in the background. Closing a socket with unread
/// data resets the connection, and the client could lose the response that says what was wrong
/// (RFC 9112, section 9.6).
pub(crate) fn discard_body(mut body: BodyDataStream) {
    if let Ok(runtime) = tokio::runtime::Handle::try_current() {
        let read = async move { while let Some(Ok(_)) = body.next().await {} };
        runtime.spawn(tokio::time::timeout(LINGER, read));
    }
}
