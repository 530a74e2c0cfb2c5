//! `take`: gives a worker the oldest instance in a state, and optionally waits for one.
//!
//! One call may propose several times, because another worker can win the race for an instance.
//! Each attempt has its own request id, derived from that of the call, so a retried call replays
//! the same attempts and finds the instance that it may already have taken.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use bytes::Bytes;
use quorate::RequestId;
use quorate_api::access::Role;
use quorate_api::problem::WasApplied;
use quorate_api::take::{Take, TakeOutcome, Taken};
use quorate_machine::{Command, Hash, QueryError, Registry, Reply, TakeCommand, TakenReply, View};
use serde_json::Value;
use tokio::time::Instant;

use super::context::{MAX_TIMEOUT, parse_duration};
use super::read::now_ms;
use super::{RequestContext, Service};
use crate::error::{ApiError, Result};
use crate::query;

const MIN_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// A guard that depends on the time can become true without a new log entry.
const MAX_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The largest `after`. It leaves room to count up: a repeated attempt would get its cached reply
/// forever.
const MAX_AFTER: u64 = 1 << 53;

pub(crate) struct TakeOptions {
    /// How long to wait for an instance, such as `30s`.
    pub(crate) wait: Option<String>,
    /// The number of attempts that earlier calls with the same request id have made.
    pub(crate) after: Option<u64>,
}

/// The queues of waiting requests, one for each machine and state. Only the request at the front
/// polls, so a new instance does not wake all of them.
#[derive(Debug, Default)]
pub(super) struct TakeQueues(Mutex<HashMap<(String, String), Weak<Queue>>>);

type Queue = tokio::sync::Mutex<()>;

impl TakeQueues {
    fn get(&self, command: &TakeCommand) -> Arc<Queue> {
        let mut queues = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        queues.retain(|_, queue| queue.strong_count() > 0);
        let entry = queues.entry((command.machine.clone(), command.state.clone())).or_default();
        let queue = entry.upgrade().unwrap_or_default();
        *entry = Arc::downgrade(&queue);
        queue
    }
}

impl Service {
    pub(crate) async fn take(
        &self,
        context: &RequestContext,
        machine: String,
        request: Take,
        TakeOptions { wait, after }: TakeOptions,
    ) -> Result<TakeOutcome> {
        self.authorize_machine(context, Role::Proposer, &machine)?;
        let wait = wait.map(|text| parse_duration("wait", &text)).transpose()?;
        if after.is_some_and(|after| after > MAX_AFTER) {
            let hint = "pass the `after` of the previous response";
            return Err(ApiError::invalid_argument(format!("after exceeds {MAX_AFTER}"), hint));
        }
        let deadline = Instant::now() + wait.unwrap_or_default().min(MAX_TIMEOUT);
        let Take { state, event, condition, data } = request;
        let (data, roles) =
            (data.map(|data| Value::Object(data).to_string()), context.roles_for(&machine));
        let command = TakeCommand { machine, state, event, condition, data, roles };
        let options = context.write_options()?;
        let actor = options.actor.as_deref();

        // A possible retry proposes at once instead of waiting: an earlier attempt may have taken
        // an instance, and the cluster then returns the cached reply.
        let may_be_retry = options.request_id.is_some()
            && (after.is_none() || context.write.age != Some(Duration::ZERO));
        // Replies up to this log index were cached for earlier calls. Reading it also makes this
        // node catch up, so that it sees all existing instances.
        let mut cached_through = match wait {
            _ if may_be_retry => None,
            Some(_) => Some(self.read_index().await?),
            None => Some(0),
        };
        let mut should_wait = wait.is_some() && !may_be_retry;
        let (mut attempt, mut interrupt) = (after.unwrap_or(0), None);
        loop {
            // Check once without the deadline, so that even a very short wait finds an instance.
            if should_wait && !self.has_match(context, &command, actor).await {
                let interrupt = match &interrupt {
                    Some(interrupt) => interrupt,
                    None => interrupt.insert(self.register_interrupt(context)?),
                };
                // Only the wait can be interrupted. A proposal runs to its end, so that the worker
                // learns about an instance that it has taken.
                let wait = tokio::time::timeout_at(
                    deadline,
                    self.wait_for_match(context, &command, actor),
                );
                if interrupt.guard(wait).await?.is_err() {
                    return Ok(TakeOutcome::None { after: attempt });
                }
            }
            let mut options = options.clone();
            options.request_id = options.request_id.map(|id| attempt_id(id, attempt));
            let result = self.execute(options, Command::Take(command.clone())).await?;
            let index = match result.map(|proposed| proposed.reply) {
                Ok(Reply::NoMatch { index, .. }) => index,
                Ok(Reply::Taken(taken)) => {
                    return self.complete_taken(context, taken).await.map(TakeOutcome::Taken);
                }
                Ok(_) => return Err(ApiError::unexpected_reply()),
                Err(rejection) => return Ok(TakeOutcome::Rejected(rejection)),
            };
            attempt += 1;
            // Replaying many earlier attempts can take a while, and must not outlive a revocation.
            if let Some(caller) = &context.caller
                && cached_through.is_some_and(|cached_through| index <= cached_through)
            {
                self.auth.recheck(caller).await?;
            }
            match cached_through {
                None => cached_through = Some(self.read_index().await?),
                Some(cached_through) if index <= cached_through => {}
                Some(_) if Instant::now() >= deadline => {
                    return Ok(TakeOutcome::None { after: attempt });
                }
                Some(_) => should_wait = true,
            }
        }
    }

    /// Returns an applied index that covers every write acknowledged before the call.
    async fn read_index(&self) -> Result<u64> {
        self.node.read(|_| ()).await?;
        Ok(self.node.read_stale(|_| ()).await?.applied.index.0)
    }

    /// Waits until the local state has a matching instance. This writes nothing.
    async fn wait_for_match(
        &self,
        context: &RequestContext,
        command: &TakeCommand,
        actor: Option<&str>,
    ) {
        let queue = self.take_queues.get(command);
        let _front = queue.lock().await;
        loop {
            let seen = self.node.inspect(|status| status.applied_index);
            if self.has_match(context, command, actor).await {
                return;
            }
            tokio::time::sleep(MIN_POLL_INTERVAL).await;
            let _ = tokio::time::timeout(
                MAX_POLL_INTERVAL,
                self.node.wait(|status| status.applied_index > seen),
            )
            .await;
        }
    }

    async fn has_match(
        &self,
        context: &RequestContext,
        command: &TakeCommand,
        actor: Option<&str>,
    ) -> bool {
        let (command, actor) = (command.clone(), actor.map(str::to_owned));
        let permit = self.polls.acquire(context.client.clone()).await;
        let Ok(read) = self.node.read_stale(Registry::view).await else { return false };
        let search = move || read.value.would_take(&command, actor.as_deref(), now_ms());
        query::run(&self.node, permit, search).await.unwrap_or(false)
    }

    /// Adds the instance's context, which must be read separately if it was too large for the
    /// reply.
    async fn complete_taken(
        &self,
        request: &RequestContext,
        TakenReply { machine, id, committed, context }: TakenReply,
    ) -> Result<Taken> {
        let context = match context {
            Some(text) => serde_json::from_str(&text).map_err(ApiError::internal),
            None => {
                let (machine, id) = (machine.clone(), id.clone());
                // The instance may have been deleted in the meantime.
                let read = move |view: View| match view.instance(&machine, &id) {
                    Err(error @ QueryError::Storage { .. }) => Err(error),
                    found => Ok(found.map(|instance| instance.context).unwrap_or_default()),
                };
                match self.node.read(Registry::view).await {
                    Ok(view) => {
                        let permit = self.lookups.acquire(request.client.clone()).await;
                        query::run(&self.node, permit, move || read(view)).await
                    }
                    Err(error) => Err(error.into()),
                }
            }
        };
        Ok(Taken {
            machine,
            id,
            committed,
            context: context.map_err(|error| error.with_applied(WasApplied::Yes))?,
        })
    }
}

/// Derives the request id of an attempt. Reusing the id would return the cached "no instance"
/// reply.
fn attempt_id(call_id: RequestId, attempt: u64) -> RequestId {
    if attempt == 0 {
        return call_id;
    }
    let attempt = attempt.to_le_bytes();
    let hash = match call_id {
        RequestId::Key(key) => Hash::of(&[&attempt, &key]),
        RequestId::Session { session, sequence, .. } => {
            Hash::of(&[&attempt, &session.to_le_bytes(), &sequence.to_le_bytes()])
        }
    };
    RequestId::Key(Bytes::copy_from_slice(&hash.0))
}

#[cfg(test)]
mod tests {
    use quorate::RequestId;

    /// A retry may reach a node that runs a newer version. With different ids, one call could take
    /// two instances.
    #[test]
    fn attempt_ids_are_stable() {
        let second = |call_id| match super::attempt_id(call_id, 1) {
            RequestId::Key(key) => hex::encode(key),
            RequestId::Session { .. } => panic!("a later attempt has a key"),
        };
        assert_eq!(
            second(RequestId::Key("k".into())),
            "95d6b7920c5acf9a9b3032984a47488c4bc3d33cb4e9ce353a7a6a50ffd7ab06"
        );
        let session = RequestId::Session { session: 7, sequence: 3, acknowledged: 2 };
        assert_eq!(
            second(session),
            "7b93acdbe7a5d2c53b708c8bebc32c06e15488d638cfcbb277c88decdba2a198"
        );
    }
}
