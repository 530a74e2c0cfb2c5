//! What a handler receives, and what it returns.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::error::Error;
use std::fmt::{self, Display};
use std::panic::Location;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use quorate_api::stream::Appended;
use quorate_api::task::{self, Lease, LeasedTask, MAX_PROGRESS_BYTES, Report, TaskId, error_code};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use super::leases::HeldLease;
use super::{MachineRun, json_bytes, truncate};
use crate::request::ResponseFuture;
use crate::{Client, ClientError};

/// The server keeps less of each text of an error. This limit only makes the report fit a request.
const MAX_TEXT_BYTES: usize = 32 << 10;

/// One attempt at a task, with the input type `I`.
#[derive(Clone, Debug)]
pub struct Task<I = Map<String, Value>> {
    /// The same in all attempts, and never that of another task. Use it as the idempotency key of
    /// the handler's side effects.
    pub id: TaskId,
    /// The name of the task.
    pub name: String,
    /// The name of its machine.
    pub machine: String,
    /// The id of the instance that invoked it.
    pub instance: String,
    /// The version of the machine to which the input belongs.
    pub version: u64,
    /// The value of the task's `key`, if the definition has one.
    pub key: Option<String>,
    /// The input, as it was evaluated when the task was created.
    pub input: I,
    /// The number of this attempt, from 1.
    pub attempt: u32,
    /// The number of the last attempt that the retry policy allows.
    pub max_attempts: u32,
    /// Identifies this attempt, as in [`Write::complete_task`](crate::Write::complete_task).
    pub lease: Lease,
    /// The last [progress](Self::progress) of an earlier attempt, from which this one can resume.
    pub last_progress: Option<Value>,
    /// The W3C trace context of the request that caused the task, if that was sampled. With the
    /// feature `opentelemetry`, the handler's spans already have it as their parent.
    pub traceparent: Option<String>,
    held: Arc<HeldLease>,
    client: Client,
}

impl<I> Task<I> {
    /// Returns the time at which this attempt times out. It is then [cancelled](Self::cancelled).
    pub fn deadline(&self) -> std::time::Instant {
        self.held.timeout_at.into_std()
    }

    /// Reports progress, for operators and for later attempts. It does not wait: the worker sends
    /// the newest value within about a second.
    ///
    /// # Errors
    ///
    /// [`ClientError::InvalidArgument`] unless the value is JSON of at most 4 KiB.
    pub fn progress(&self, progress: impl Serialize) -> Result<(), ClientError> {
        let invalid = |error| ClientError::InvalidArgument(format!("invalid progress: {error}"));
        let progress = serde_json::to_value(progress).map_err(invalid)?;
        if json_bytes(&progress) > MAX_PROGRESS_BYTES {
            let detail = format!("the progress exceeds {MAX_PROGRESS_BYTES} bytes of JSON");
            return Err(ClientError::InvalidArgument(detail));
        }
        self.held.set_progress(progress);
        Ok(())
    }

    /// Appends items to a stream of the task's instance. They are tagged with this attempt, and
    /// readers see its outcome. Appends are stored once, in the order in which they are awaited.
    /// During an outage, they are retried until the attempt is cancelled.
    ///
    /// Returns `None` if the items were dropped because the attempt is [cancelled](Self::cancelled).
    /// That is not an error, so the handler can still return its output.
    ///
    /// # Errors
    ///
    /// Those of [`Client::append`]. A handler that ignores the error can continue and succeed. Its
    /// records then end as `incomplete`, as they do if it drops an append in flight.
    #[must_use = "an append does nothing until it is awaited"]
    pub fn append(
        &self,
        stream: &str,
        items: impl IntoIterator<Item = impl Serialize>,
    ) -> ResponseFuture<Option<Appended>> {
        let request = self.client.append(&self.machine, &self.instance, stream, items);
        let held = Arc::clone(&self.held);
        Box::pin(held.append(request))
    }

    /// Makes the records of this attempt end as `incomplete` if it succeeds. Call it if the handler
    /// has lost items before it could append them.
    pub async fn mark_incomplete(&self) {
        *self.held.lock_appends().await = true;
    }

    /// Whether the attempt is [cancelled](Self::cancelled). Check this in blocking work.
    pub fn is_cancelled(&self) -> bool {
        self.held.cancellation.is_cancelled()
    }

    /// Waits until the handler should stop: the instance has left the invoking state, the attempt
    /// has timed out, the cluster says that the lease is lost, or the worker's stop timeout has
    /// passed. It also completes once the handler has ended, for any work that it has spawned.
    ///
    /// Cancellation is cooperative, and the worker reports whatever the handler returns. So the
    /// machine can learn that a charge has gone through after all, and refund it. Only a handler
    /// that outlasts its lease by the length of another lease is dropped.
    pub fn cancelled(&self) -> impl Future<Output = ()> + Send + use<I> {
        self.held.cancellation.clone().cancelled_owned()
    }
}

/// Why a handler has not completed its task.
///
/// Any error converts to it with `?`, and is then retried by the task's policy. To allow that,
/// `TaskError` itself does not implement [`Error`]. Operators see where it was created, or the whole
/// backtrace if `RUST_BACKTRACE` is set.
///
/// The code of a converted error is the name of its type, such as `ParseIntError`, so that incidents
/// with different causes can be told apart. A type that is just called `Error` keeps its module, as
/// in `io::Error`. A string or a boxed error has the code `error`. Type names can change with a
/// dependency, so use [`new`](Self::new) for the codes that a definition reads.
///
/// # Examples
///
/// ```
/// use std::time::Duration;
///
/// use quorate_client::TaskError;
///
/// fn check(status: &str) -> Result<(), TaskError> {
///     match status.parse::<u16>()? {
///         200 => Ok(()),
///         402 => Err(TaskError::permanent("declined", "the card was declined")),
///         429 => Err(TaskError::release(Duration::from_secs(5))),
///         _ => Err(TaskError::new("provider", status).delay(Duration::from_secs(60))),
///     }
/// }
///
/// assert_eq!(check("503").unwrap_err().to_string(), "provider: 503");
/// ```
#[derive(Clone, Debug)]
#[must_use = "return the error from the handler"]
pub struct TaskError {
    kind: Kind,
    delay: Option<Duration>,
}

#[derive(Clone, Debug)]
enum Kind {
    Failure { error: task::TaskError, permanent: bool },
    Release,
}

impl TaskError {
    /// Fails the attempt. The task is retried by its policy, and after the last attempt `onError`
    /// sees the code and the message.
    #[track_caller]
    pub fn new(code: impl Into<String>, message: impl Display) -> TaskError {
        TaskError::failure(handler_code(code.into()), message, false).stack(caller_stack())
    }

    /// Fails the attempt, and makes it the last one.
    #[track_caller]
    pub fn permanent(code: impl Into<String>, message: impl Display) -> TaskError {
        TaskError::failure(handler_code(code.into()), message, true).stack(caller_stack())
    }

    /// Returns the task to its queue without using up an attempt. It is ready again after `delay`.
    pub fn release(delay: Duration) -> TaskError {
        TaskError { kind: Kind::Release, delay: Some(delay) }
    }

    /// Sets the time until the next attempt, instead of the delay of the retry policy.
    pub fn delay(mut self, delay: Duration) -> TaskError {
        self.delay = Some(delay);
        self
    }

    /// Replaces the stack trace that operators see. A release has none.
    pub fn stack(mut self, stack: impl Into<String>) -> TaskError {
        if let Kind::Failure { error, .. } = &mut self.kind {
            error.stack = Some(truncate(stack.into(), MAX_TEXT_BYTES));
        }
        self
    }

    /// A failure that the worker has noticed itself, so that a stack would not show the handler.
    pub(super) fn unexpected(code: &str, message: impl Display) -> TaskError {
        TaskError::failure(code, message, false)
    }

    /// The handler has succeeded, but its output cannot reach the cluster. The task is not retried: it
    /// becomes an incident, or completes if it declares no output.
    pub fn output_invalid(reason: impl Display) -> TaskError {
        let message = format!("cannot send the output: {reason}");
        TaskError::failure(error_code::OUTPUT_INVALID, message, true)
    }

    /// The error of a handler that has ended after its timeout. It is then most likely a reaction to
    /// the signal, unless it is permanent.
    pub(super) fn after_timeout(self) -> TaskError {
        let timeout = TaskError::unexpected(error_code::TIMEOUT, "the attempt has timed out");
        match self.kind {
            Kind::Failure { permanent: true, .. } => self,
            Kind::Failure { error, .. } => timeout.stack(error.stack.unwrap_or_default()),
            Kind::Release => timeout,
        }
    }

    /// The error of a handler that a stopping worker has cancelled. Its work may have been done, and
    /// another worker can start it immediately. Even a permanent error may only be its reaction.
    pub(super) fn after_stop(self) -> TaskError {
        let error = match self.kind {
            Kind::Failure { error, .. } if error.code != error_code::OUTPUT_INVALID => error,
            Kind::Failure { .. } | Kind::Release => return self,
        };
        TaskError::unexpected(error_code::OUTCOME_UNKNOWN, "the worker was stopped")
            .stack(error.stack.unwrap_or_default())
            .delay(Duration::ZERO)
    }

    fn failure(code: impl Into<String>, message: impl Display, permanent: bool) -> TaskError {
        let error = task::TaskError {
            code: truncate(code.into(), MAX_TEXT_BYTES),
            message: truncate(message.to_string(), MAX_TEXT_BYTES),
            stack: None,
        };
        TaskError { kind: Kind::Failure { error, permanent }, delay: None }
    }

    pub(super) fn into_report(self, lease: Lease) -> Report {
        let delay_ms = self.delay.map(|delay| u64::try_from(delay.as_millis()).unwrap_or(u64::MAX));
        match self.kind {
            Kind::Failure { error, permanent } => {
                Report::Fail { lease, error, permanent, delay_ms, append_failed: false }
            }
            Kind::Release => Report::Release { lease, delay_ms },
        }
    }
}

/// The code `output_invalid` tells the cluster that the work is done, so a failure must not have it.
fn handler_code(code: String) -> String {
    if code == error_code::OUTPUT_INVALID { format!("handler_{code}") } else { code }
}

#[track_caller]
fn caller_stack() -> String {
    let backtrace = Backtrace::capture();
    if backtrace.status() == BacktraceStatus::Captured {
        format!("at {}\n{backtrace}", Location::caller())
    } else {
        format!("at {}", Location::caller())
    }
}

impl<E: Into<Box<dyn Error + Send + Sync>>> From<E> for TaskError {
    #[track_caller]
    fn from(error: E) -> TaskError {
        let error: Box<dyn Error> = error.into();
        let causes = std::iter::successors(Some(&*error), |&error| error.source());
        let messages: Vec<_> = causes.map(ToString::to_string).collect();
        TaskError::new(type_code::<E>(), messages.join(": "))
    }
}

/// Returns the code for errors of the type `E`.
fn type_code<E>() -> String {
    let name = std::any::type_name::<E>().trim_start_matches('&');
    let path = name.split_once('<').map_or(name, |(path, _parameters)| path);
    let mut segments = path.rsplit("::");
    match segments.next() {
        None | Some("str" | "String" | "Cow" | "Box" | "Arc") => error_code::DEFAULT.to_owned(),
        Some("Error") => match segments.find(|module| !["error", "errors"].contains(module)) {
            Some(module) => format!("{module}::Error"),
            None => "Error".to_owned(),
        },
        Some(name) => name.to_owned(),
    }
}

impl Display for TaskError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.kind {
            Kind::Failure { error, .. } => write!(f, "{}: {}", error.code, error.message),
            Kind::Release => f.write_str("the task is released"),
        }
    }
}

/// The user's handler without its types.
pub(super) type Handler = Arc<
    dyn Fn(&MachineRun, LeasedTask, Arc<HeldLease>) -> BoxFuture<'static, Result<Value, TaskError>>
        + Send
        + Sync,
>;

pub(super) fn erase<Input, Output, F, Fut, Returned>(handler: F) -> Handler
where
    Input: DeserializeOwned + 'static,
    Output: Serialize + 'static,
    F: Fn(Task<Input>) -> Fut + Send + Sync + 'static,
    Fut: Future<Output = Result<Returned, TaskError>> + Send + 'static,
    Returned: Into<Output>,
{
    Arc::new(move |run, leased, held| {
        let running = typed(run, leased, held).map(&handler);
        Box::pin(async move {
            let output: Output = running?.await?.into();
            serde_json::to_value(output).map_err(TaskError::output_invalid)
        })
    })
}

fn typed<I: DeserializeOwned>(
    run: &MachineRun,
    leased: LeasedTask,
    held: Arc<HeldLease>,
) -> Result<Task<I>, TaskError> {
    // This is retried: during a deployment, another worker may already have the right types.
    let input = serde_json::from_value(Value::Object(leased.input)).map_err(|error| {
        TaskError::unexpected(
            "type_mismatch",
            format!("the input does not match the handler's type: {error}"),
        )
    })?;
    Ok(Task {
        id: leased.id,
        name: leased.task,
        machine: run.machine.clone(),
        instance: leased.instance,
        version: leased.version,
        key: leased.key,
        input,
        attempt: leased.attempt,
        max_attempts: leased.max_attempts,
        lease: leased.lease,
        last_progress: leased.progress,
        traceparent: leased.traceparent,
        held,
        client: run.worker.client.clone(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_code_of_an_error_is_the_name_of_its_type() {
        assert_eq!(type_code::<std::num::ParseIntError>(), "ParseIntError");
        assert_eq!(type_code::<std::sync::mpsc::SendError<String>>(), "SendError");
        assert_eq!(type_code::<std::io::Error>(), "io::Error");
        assert_eq!(type_code::<serde_json::Error>(), "serde_json::Error");
        assert_eq!(type_code::<&str>(), "error");
        assert_eq!(type_code::<Box<dyn Error + Send + Sync>>(), "error");
    }
}
