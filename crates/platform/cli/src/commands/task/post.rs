//! Handles a task by posting it to a URL, whose response is the outcome of the attempt.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quorate_api::task::error_code;
use quorate_client::{Task, TaskError};
use quorate_server::integration::root_cause;
use reqwest::{Response, StatusCode};
use serde_json::{Map, Value, json};
use tokio::time::{sleep, sleep_until};

use super::worker::{Attempt, RELEASE_DELAY};
use crate::time::now_ms;
use crate::webhook::{Message, Webhook, retry_after};

/// The largest body of a response. It is well above the size of a context, to allow for indentation.
const MAX_BODY_BYTES: usize = 1024 * 1024;
/// A release uses no attempt, so `Retry-After: 0` would post the task in a tight loop.
const MIN_RELEASE_DELAY: Duration = Duration::from_secs(1);
/// How much of a body an error shows.
const QUOTED_CHARS: usize = 500;
/// How long a slot stays unused after a failed connection. Otherwise the worker would lease and
/// release its whole queue in a tight loop.
const RECONNECT_DELAY: Duration = Duration::from_secs(1);

/// Posts a task, and waits for the response until the attempt times out.
///
/// A cancelled task keeps waiting unless the worker is stopping. Closing the connection would not stop
/// the handler, so the instance would move on while the work is still running.
pub(super) async fn attempt(webhook: &Webhook, task: &Task, is_stopping: &AtomicBool) -> Attempt {
    let give_up = async {
        task.cancelled().await;
        if !is_stopping.load(Ordering::Relaxed) {
            sleep_until(task.deadline().into()).await;
        }
    };
    let error = tokio::select! {
        biased;
        result = exchange(webhook, task) => match result {
            Ok(attempt) => return attempt,
            Err(error) => error,
        },
        () = give_up => {
            let attempt = no_response("the response has not arrived in time");
            if is_stopping.load(Ordering::Relaxed) {
                return Attempt { summary: "was stopped".to_owned(), ..attempt };
            }
            return attempt;
        }
    };
    let reason = root_cause(&error);
    if !error.is_connect() {
        return no_response(&reason);
    }
    // The handler has not started, so this does not count as an attempt.
    sleep(RECONNECT_DELAY).await;
    let summary = format!("was released (cannot connect: {reason})");
    Attempt { summary, result: Err(TaskError::release(RELEASE_DELAY)) }
}

fn no_response(reason: &str) -> Attempt {
    Attempt::failed(reason, TaskError::new(error_code::OUTCOME_UNKNOWN, reason).stack(""))
}

async fn exchange(webhook: &Webhook, task: &Task) -> reqwest::Result<Attempt> {
    let response = webhook.post(&message(task)).await?;
    let (status, delay) = (response.status(), retry_after(response.headers()));
    let body = read_body(response).await?;
    Ok(if status.is_success() {
        let result = parse_object(&body).map_err(TaskError::output_invalid);
        let summary = if result.is_ok() { "succeeded" } else { "returned an invalid output" };
        Attempt { summary: summary.to_owned(), result }
    } else if status == StatusCode::TOO_MANY_REQUESTS {
        let result = Err(TaskError::release(delay.unwrap_or(RELEASE_DELAY).max(MIN_RELEASE_DELAY)));
        Attempt { summary: format!("was released ({status})"), result }
    } else {
        Attempt::failed(&status.to_string(), failure(status, delay, &body))
    })
}

fn message(task: &Task) -> Message {
    Message {
        id: task.id.to_string(),
        kind: format!("task.{}", task.name),
        time_ms: now_ms(),
        data: json!({
            "id": task.id,
            "machine": task.machine,
            "task": task.name,
            "instance": task.instance,
            "version": task.version,
            "key": task.key,
            "input": task.input,
            "attempt": task.attempt,
            "max_attempts": task.max_attempts,
            "lease": task.lease,
        }),
    }
}

/// Reads a body, and stops as soon as it exceeds [`MAX_BODY_BYTES`].
async fn read_body(mut response: Response) -> reqwest::Result<Vec<u8>> {
    let mut body = Vec::new();
    while body.len() <= MAX_BODY_BYTES
        && let Some(chunk) = response.chunk().await?
    {
        body.extend_from_slice(&chunk);
    }
    Ok(body)
}

/// Reads a body as a JSON object. An empty body is an empty object. The error is a message.
fn parse_object(body: &[u8]) -> Result<Map<String, Value>, String> {
    if body.len() > MAX_BODY_BYTES {
        return Err(format!(
            "the response has more than {MAX_BODY_BYTES} bytes; store it elsewhere, and return a reference"
        ));
    }
    if body.trim_ascii().is_empty() {
        return Ok(Map::new());
    }
    serde_json::from_slice(body)
        .map_err(|_| format!("the response must be a JSON object; it starts with: {}", quote(body)))
}

/// Returns the error for a status. The body may choose its `code` and its `message`.
fn failure(status: StatusCode, delay: Option<Duration>, body: &[u8]) -> TaskError {
    let fields = parse_object(body).unwrap_or_default();
    let text = |name| fields.get(name).and_then(Value::as_str).map(str::to_owned);
    let code = text("code").unwrap_or_else(|| format!("http_{}", status.as_u16()));
    let message = text("message").unwrap_or_else(|| format!("the handler responded {status}"));
    let error = match delay {
        _ if status == StatusCode::UNPROCESSABLE_ENTITY => TaskError::permanent(code, message),
        Some(delay) => TaskError::new(code, message).delay(delay),
        None => TaskError::new(code, message),
    };
    error.stack(quote(body))
}

fn quote(body: &[u8]) -> String {
    String::from_utf8_lossy(body).trim().chars().take(QUOTED_CHARS).collect()
}
