//! How results and errors are encoded as HTTP responses.

use axum::body::Body;
use axum::http::{HeaderName, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use hyper::body::Frame;
use quorate_api::problem;
use quorate_api::status_codes::StatusCodes;
use quorate_api::text::escape_json;
use serde::Serialize;

use super::extract::Json;
use crate::error::ApiError;
use crate::service::{Interrupt, Read};

/// Enough for an outcome or a small instance, so that a body is not copied while it grows.
const TYPICAL_BODY_BYTES: usize = 512;
/// The same for one line of a streamed response.
const TYPICAL_LINE_BYTES: usize = 192;

pub(crate) type BodyFrame = Result<Frame<Bytes>, axum::Error>;

/// A response extension for streams that may be cut short: when the interrupt fires or the budget
/// is exhausted, unsent data is dropped and the stream ends with the reason.
#[derive(Clone)]
pub(crate) struct Interruptible {
    pub(crate) interrupt: Interrupt,
    /// Encodes the reason as the last frame of the body.
    pub(crate) last_frame: fn(ApiError) -> BodyFrame,
}

impl<T: Serialize> IntoResponse for Json<T> {
    fn into_response(self) -> Response {
        encode(200, "application/json", &self.0)
    }
}

impl<T: Serialize> IntoResponse for Read<T> {
    fn into_response(self) -> Response {
        (self.headers, Json(self.value)).into_response()
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        let status = self.0.status_codes().status;
        let mut response = encode(status, problem::MEDIA_TYPE, &self.0);
        let headers = response.headers_mut();
        match status {
            401 => {
                drop(headers.insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer")))
            }
            429 | 503 => drop(headers.insert(header::RETRY_AFTER, HeaderValue::from_static("1"))),
            _ => {}
        }
        response
    }
}

/// A JSON response whose status depends on the outcome that it reports.
pub(super) fn outcome(status_codes: StatusCodes, body: &impl Serialize) -> Response {
    encode(status_codes.status, "application/json", body)
}

/// A streamed response, with headers that tell proxies to forward it without buffering.
pub(super) fn streamed(media_type: &'static str, body: Body) -> Response {
    let headers = [
        (header::CONTENT_TYPE, media_type),
        (header::CACHE_CONTROL, "no-cache, no-store, no-transform"),
        // nginx buffers responses unless it sees this header.
        (HeaderName::from_static("x-accel-buffering"), "no"),
    ];
    (headers.map(|(name, value)| (name, HeaderValue::from_static(value))), body).into_response()
}

/// Encodes one frame of a response that has a JSON object on each line.
pub(super) fn lines(lines: impl ExactSizeIterator<Item = impl Serialize>) -> Vec<u8> {
    let mut frame = Vec::with_capacity(lines.len() * TYPICAL_LINE_BYTES);
    for line in lines {
        // Our types always serialize, and writing to a vector cannot fail.
        let _ = serde_json::to_writer(&mut frame, &line);
        frame.push(b'\n');
    }
    frame
}

fn encode(status: u16, media_type: &'static str, body: &impl Serialize) -> Response {
    let mut json = Vec::with_capacity(TYPICAL_BODY_BYTES);
    let written = serde_json::to_writer(&mut json, body);
    let (Ok(status), Ok(()), Ok(json)) =
        (StatusCode::from_u16(status), written, String::from_utf8(json))
    else {
        tracing::error!(status, "cannot encode a response");
        return StatusCode::INTERNAL_SERVER_ERROR.into_response();
    };
    // The newline keeps the shell prompt off the output of `curl`.
    let mut response = Response::new(Body::from(escape_json(json) + "\n"));
    *response.status_mut() = status;
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(media_type));
    response
}
