//! One attempt at a task, from its lease to its report.

use std::sync::Arc;
use std::time::Duration;

use quorate_api::task::{LeasedTask, Report};
use serde_json::Value;
use tokio::task::JoinError;
use tokio::time::{Instant, sleep, timeout_at};
use tokio_util::task::AbortOnDropHandle;

use super::leases::HeldLease;
use super::{MachineRun, TaskError, WorkerError, json_bytes};
use crate::http::trace;

/// The largest report that is worth sending. A server may hang up on a much larger request before
/// it has read all of it, which would look like an outage.
const MAX_REPORT_BYTES: usize = 1_000_000;

/// An attempt that has ended, and has yet to be reported.
pub(super) struct Outcome {
    pub(super) held: Arc<HeldLease>,
    pub(super) report: Report,
    /// The size of `report` in a request.
    pub(super) bytes: usize,
}

impl Outcome {
    pub(super) fn new(held: Arc<HeldLease>, mut report: Report) -> Outcome {
        if let Report::Complete { append_failed, .. } | Report::Fail { append_failed, .. } =
            &mut report
        {
            // An append that still holds the lock will come too late.
            *append_failed = held.append_failed.try_lock().ok().is_none_or(|failed| *failed);
        }
        let bytes = json_bytes(&report);
        if bytes > MAX_REPORT_BYTES {
            let reason =
                format!("it has {bytes} bytes; store it elsewhere, and return a reference");
            let report = TaskError::output_invalid(reason).into_report(held.lease);
            return Outcome::new(held, report);
        }
        Outcome { held, report, bytes }
    }
}

/// Runs the handler of a task. Returns `None` if it has to be abandoned.
pub(super) async fn attempt(
    run: Arc<MachineRun>,
    task: LeasedTask,
    held: Arc<HeldLease>,
) -> Option<Outcome> {
    let lease = held.lease;
    // Dropping a handler does not stop its blocking work, so that needs the signal too.
    let _cancel_on_exit = held.cancellation.clone().drop_guard();
    // The handler has a Tokio task of its own, so that it is watched even if it blocks its thread.
    let handler = tokio::spawn(call_handler(Arc::clone(&run), task, Arc::clone(&held)));
    let abandon = async {
        let _ = timeout_at(held.timeout_at, held.cancellation.cancelled()).await;
        held.cancellation.cancel();
        held.ended().await;
        sleep(held.length).await;
    };
    let mut is_interrupted = false;
    let interrupt = async {
        run.interrupted.cancelled().await;
        is_interrupted = !held.cancellation.is_cancelled();
        held.cancellation.cancel();
        std::future::pending().await
    };
    let result = tokio::select! {
        biased;
        joined = AbortOnDropHandle::new(handler) => joined.unwrap_or_else(|it| Err(panicked(it))),
        never = interrupt => never,
        () = abandon => {
            run.leases.remove(lease);
            run.worker.warn(WorkerError::Abandoned { id: held.id, machine: run.machine.clone(), instance: held.instance.clone() });
            return None;
        }
    };
    let report = match result {
        Ok(output) => Report::Complete { lease, output: Some(output), append_failed: false },
        Err(mut error) => {
            if Instant::now() >= held.timeout_at {
                error = error.after_timeout();
            } else if is_interrupted {
                error = error.after_stop();
            }
            run.flush_progress(&held).await;
            error.into_report(lease)
        }
    };
    Some(Outcome::new(held, report))
}

async fn call_handler(
    run: Arc<MachineRun>,
    task: LeasedTask,
    held: Arc<HeldLease>,
) -> Result<Value, TaskError> {
    // If handlers compute without awaiting, this one may get its turn long after the poll. It then
    // waits for the renewal, which frees the thread to send that and its neighbours' outcomes.
    let may_start = tokio::select! {
        biased;
        () = run.stopping.cancelled() => false,
        () = held.cancellation.cancelled() => false,
        is_held = held.confirmed() => is_held && Instant::now() < held.timeout_at,
    };
    if !may_start {
        return Err(TaskError::release(Duration::ZERO));
    }
    match run.handlers.get(&task.task) {
        Some(handler) => {
            let traceparent = task.traceparent.clone();
            // The block delays the call, because a handler may open a span before it is polled.
            let call = async { handler(&run, task, Arc::clone(&held)).await };
            let result = trace::join(traceparent, call).await;
            // The outcome waits for the appends that the handler has spawned.
            drop(held.append_failed.lock().await);
            result
        }
        None => Err(TaskError::unexpected(
            "no_handler",
            format!("the worker has no handler for {}", task.task),
        )),
    }
}

fn panicked(error: JoinError) -> TaskError {
    let payload = error.try_into_panic().ok();
    let message = payload.as_ref().and_then(|payload| {
        let formatted = payload.downcast_ref::<String>().map(String::as_str);
        formatted.or(payload.downcast_ref::<&str>().copied())
    });
    TaskError::unexpected(
        "panic",
        format!("the handler panicked: {}", message.unwrap_or("no message")),
    )
}
