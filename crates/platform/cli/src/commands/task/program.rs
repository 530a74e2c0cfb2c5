//! Handles a task by running a program, whose exit status is the outcome of the attempt.

use std::ffi::OsString;
use std::os::unix::process::ExitStatusExt;
use std::time::Duration;

use quorate_client::{Task, TaskError};
use serde_json::{Map, Value};
use tokio::process::Command;

use super::process::{Finished, Process};
use super::stdout::{MAX_STDOUT_BYTES, Stdout};
use super::worker::{Attempt, RELEASE_DELAY};
use crate::output::stderr::note;

/// The exit code for an error that no retry can cure: `EX_DATAERR` of sysexits(3).
const EXIT_PERMANENT: i32 = 65;
/// The exit code that gives the task back for later: `EX_TEMPFAIL` of sysexits(3).
const EXIT_RELEASE: i32 = 75;
/// How much of an unreadable output its incident shows.
const QUOTED_BYTES: usize = 500;

/// Starts the program `arguments[0]` with `variables` and the task in its environment.
pub(super) fn start(
    arguments: &[OsString],
    variables: &[(&str, OsString)],
    task: &Task,
) -> std::io::Result<Process> {
    // An environment variable cannot hold NUL, and no task's key may stop the worker.
    let key = task.key.as_deref().unwrap_or_default().replace('\0', "\u{fffd}");
    let mut command = Command::new(&arguments[0]);
    command
        .args(&arguments[1..])
        .envs(variables.iter().cloned())
        .env("QUORATE_TASK_ID", task.id.to_string())
        .env("QUORATE_TASK_NAME", &task.name)
        .env("QUORATE_TASK_MACHINE", &task.machine)
        .env("QUORATE_TASK_VERSION", task.version.to_string())
        .env("QUORATE_TASK_INSTANCE", &task.instance)
        .env("QUORATE_TASK_KEY", key)
        .env("QUORATE_TASK_ATTEMPT", task.attempt.to_string())
        .env("QUORATE_TASK_MAX_ATTEMPTS", task.max_attempts.to_string())
        .env("QUORATE_TASK_LEASE", task.lease.to_string());
    Process::start(&mut command)
}

/// Gives the program its input, and waits for its end.
pub(super) async fn finish(process: Process, task: &Task, kill_after: Duration) -> Attempt {
    // The line feed lets a shell script use `read`.
    let input = format!("{}\n", Value::Object(task.input.clone()));
    let mut stdout = Stdout::new(task);
    let must_end = task.cancelled();
    let finished = match process.finish(input.as_bytes(), &mut stdout, must_end, kill_after).await {
        Ok(finished) => finished,
        Err(error) => return Attempt::failed(&error.to_string(), error.into()),
    };
    let stdout = stdout.finish(&finished).await;
    let printed = parse_output(&stdout);
    if printed.is_err() {
        note(String::from_utf8_lossy(&stdout).trim_end());
    }
    let summary = match finished.status.code() {
        Some(0) => "succeeded".to_owned(),
        Some(EXIT_RELEASE) => "was released".to_owned(),
        _ if task.is_cancelled() => format!("was stopped ({})", finished.status),
        _ => format!("failed ({})", finished.status),
    };
    let result = if finished.status.success() {
        // If the task declares no output, the cluster completes it despite this error.
        printed.map_err(TaskError::output_invalid)
    } else {
        Err(failure(&finished, &printed.unwrap_or_default()))
    };
    Attempt { summary, result }
}

/// Reads all of `stdout` as the output. Picking a line would be a guess, because a line of a log can
/// be a JSON object too. The error is a message.
fn parse_output(stdout: &[u8]) -> Result<Map<String, Value>, String> {
    if stdout.len() > MAX_STDOUT_BYTES {
        return Err(format!(
            "the output has more than {MAX_STDOUT_BYTES} bytes; store it elsewhere, and print a reference"
        ));
    }
    let stdout = stdout.trim_ascii();
    if stdout.is_empty() {
        return Ok(Map::new());
    }
    serde_json::from_slice(stdout).map_err(|_| {
        let end = String::from_utf8_lossy(&stdout[stdout.len().saturating_sub(QUOTED_BYTES)..]);
        format!("stdout must be one JSON object, so print logs to stderr; it ends with: {end}")
    })
}

/// The outcome of a program that has not succeeded. `printed` is the JSON object on its stdout, in
/// which it may choose the `code`, the `message` and the `delay_ms`.
fn failure(finished: &Finished, printed: &Map<String, Value>) -> TaskError {
    let status = finished.status;
    let delay = printed.get("delay_ms").and_then(Value::as_u64).map(Duration::from_millis);
    if status.code() == Some(EXIT_RELEASE) {
        return TaskError::release(delay.unwrap_or(RELEASE_DELAY));
    }
    let stderr = String::from_utf8_lossy(&finished.stderr);
    let stderr = stderr.trim();
    let text = |name| printed.get(name).and_then(Value::as_str).map(str::to_owned);
    let code = text("code").unwrap_or_else(|| match status.code() {
        Some(code) => format!("exit_{code}"),
        None => format!("signal_{}", status.signal().unwrap_or_default()),
    });
    let last_line = stderr.lines().next_back().map(str::to_owned);
    let message = text("message").or(last_line).unwrap_or_else(|| status.to_string());
    let error = match delay {
        _ if status.code() == Some(EXIT_PERMANENT) => TaskError::permanent(code, message),
        Some(delay) => TaskError::new(code, message).delay(delay),
        None => TaskError::new(code, message),
    };
    // Even an empty stderr replaces the default, which is the stack of this worker's own code.
    error.stack(stderr)
}
