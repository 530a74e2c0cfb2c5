//! The caller's side of sharing. The caller's own future keeps its deadline and its backoff, so
//! neither affects other calls.

use std::sync::{Arc, Mutex};

use tokio::time::{sleep_until, timeout_at};
use tokio_util::sync::CancellationToken;

use super::ITEM_OVERHEAD_BYTES;
use super::format::{Format, Item};
use crate::client::{CallGuard, final_response};
use crate::http::{Operation, RawResponse, lock};
use crate::retry::attempts::{Attempts, SharedFailure};
use crate::{AttemptError, Client, ClientError, MAX_BATCH_BYTES};

#[derive(Debug)]
pub(super) struct Call {
    /// Its position in the queue, which it also has in a retry.
    pub(super) number: u64,
    /// The request that it makes by itself.
    pub(super) operation: Operation,
    /// The same as a part of a shared request.
    pub(super) item: Item,
    pub(super) attempts: Mutex<Attempts>,
    /// Cancelled once the caller has stopped waiting.
    pub(super) gone: CancellationToken,
}

/// How a call leaves a request.
#[derive(Debug)]
pub(super) enum Verdict {
    /// The endpoint with this index has given a final response. The attempt stays open until the
    /// caller has it, so that a deadline in between cannot report that nothing was applied.
    Answered(usize, RawResponse),
    Failed(ClientError),
    /// The response has ended before the call had its turn.
    Requeue,
    BackOff(Arc<SharedFailure>),
    /// The call has to continue in requests of its own.
    Alone,
}

impl Call {
    /// Its size in a shared request.
    pub(super) fn bytes(&self) -> usize {
        self.item.bytes() + ITEM_OVERHEAD_BYTES
    }

    pub(super) fn on_failure(&self, position: usize, failure: AttemptError) {
        let mut attempts = lock(&self.attempts);
        attempts.end(&self.operation, position, failure.applied());
        attempts.record_failure(position, failure);
    }
}

impl Client {
    /// Like `send`, but the call may travel as `item`, together with others. It must be idempotent,
    /// and [have its trace](Operation::with_trace), because another task sends it.
    pub(crate) async fn send_shared(
        &self,
        format: Format,
        operation: Operation,
        item: Item,
    ) -> Result<RawResponse, ClientError> {
        let call = Arc::new(Call {
            number: self.sharing().queue(format).next_number(),
            operation,
            item,
            attempts: Mutex::new(self.begin_call()),
            gone: CancellationToken::new(),
        });
        if call.bytes() <= MAX_BATCH_BYTES
            && let Some(response) = self.send_queued(format, &call).await?
        {
            return Ok(response);
        }
        let mut attempts = lock(&call.attempts).clone();
        attempts.abandon_open(&call.operation);
        Box::pin(self.send_with_retry(&call.operation, &mut attempts)).await
    }

    /// Returns `None` if the call has to continue alone.
    async fn send_queued(
        &self,
        format: Format,
        call: &Arc<Call>,
    ) -> Result<Option<RawResponse>, ClientError> {
        let _active = CallGuard::new(self);
        let _gone = call.gone.drop_guard_ref();
        let queue = self.sharing().queue(format);
        let deadline = lock(&call.attempts).deadline;
        let mut permit = queue.capacity.admit(call.bytes())?;
        while lock(&call.attempts).has_time() {
            let verdict = queue.submit(self, call, permit);
            let verdict = match deadline {
                Some(deadline) => timeout_at(deadline, verdict).await.ok(),
                None => Some(verdict.await),
            };
            match verdict {
                Some(Verdict::Answered(position, response)) => {
                    let mut attempts = lock(&call.attempts);
                    attempts.on_response(&call.operation, position);
                    return final_response(&call.operation, response, &attempts).map(Some);
                }
                Some(Verdict::Failed(error)) => return Err(error),
                Some(Verdict::Alone) => return Ok(None),
                Some(Verdict::Requeue) => {
                    lock(&call.attempts).abandon_open(&call.operation);
                    permit = queue.capacity.readmit(call.bytes());
                }
                Some(Verdict::BackOff(failure)) => {
                    let due = lock(&call.attempts).on_shared_failure(&failure, self.retry_policy());
                    let Some(due) = due.filter(|_| !self.has_stopped()) else { break };
                    permit = queue.capacity.readmit(call.bytes());
                    sleep_until(due).await;
                }
                None => break,
            }
        }
        // The call is in no request or has no time left, so no attempt can start after this.
        let mut attempts = lock(&call.attempts);
        for (position, timeout) in attempts.timeouts(self.endpoints()) {
            attempts.record_failure(position, timeout);
        }
        attempts.abandon_open(&call.operation);
        Err(attempts.give_up())
    }
}
