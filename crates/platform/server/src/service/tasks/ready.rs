//! The request with which a worker of several machines waits until one of them has a task.
//!
//! It waits like a poll for one task of each machine, so that a task does not wake all workers.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{self, FuturesUnordered};
use futures_util::{FutureExt, StreamExt};
use quorate_api::access::Role;
use quorate_api::task::{MAX_WAIT_MACHINES, Poll, ReadyMachines, WaitForTasks};
use quorate_machine::task::LeaseRequest;
use quorate_machine::{QueryError, View};
use tokio::time::{sleep, timeout};

use super::poll::lease_request;
use super::waiters::Want;
use super::{parse_wait, task_command};
use crate::error::{ApiError, Result};
use crate::service::request::read::check_len;
use crate::service::request::write::validate;
use crate::service::{RequestContext, Service};

/// The estimated memory of a waiter, without its names.
const WAITER_BYTES: usize = 768;
/// The longest wait if a machine has none of the tasks, because no waiter notices their deployment.
const MAX_WAIT_FOR_UNKNOWN: Duration = Duration::from_secs(1);

/// For each machine, the poll that the worker would send.
type Requests = BTreeMap<String, LeaseRequest>;

impl Service {
    /// Returns the machines for which a poll could start a task. Waits for up to `wait` while there
    /// is none.
    pub(crate) async fn wait_for_tasks(
        &self,
        context: &RequestContext,
        request: WaitForTasks,
        wait: Option<&str>,
    ) -> Result<ReadyMachines> {
        let wait = parse_wait(wait)?;
        let requests = Arc::new(self.check_wait_for_tasks(context, request)?);
        let mut memory = context.connection.reserve();
        if !memory.grow(requests.len() * WAITER_BYTES + 2 * context.body_bytes) {
            return Err(ApiError::out_of_memory());
        }

        let examined = Arc::clone(&requests);
        let look = self.look_up(context, move |view| examine(view, &examined, wait));
        let (mut response, known) = look.await?.value;
        let wait = if known.len() < requests.len() { wait.min(MAX_WAIT_FOR_UNKNOWN) } else { wait };
        let known = known.iter().map(|machine| (machine, &requests[machine]));
        let enter = |(machine, request): (&String, &LeaseRequest)| {
            self.tasks.workers.enter(context, machine, &request.worker, &request.tasks)
        };
        let _presences = Vec::from_iter(known.clone().map(enter));
        if !response.ready.is_empty() || wait.is_zero() {
            return Ok(response);
        }

        let interrupt = self.register_interrupt(context)?;
        let waiters = FuturesUnordered::from_iter(known.map(|(machine, request)| {
            let mut place = self.tasks.join(machine, Want::Tasks(request.clone()));
            async move {
                // After an error the machine counts as ready, and its poll reports the cause.
                let pause = place.woken().await.unwrap_or_default();
                if !pause.is_zero() {
                    sleep(pause).await;
                }
                machine.clone()
            }
        }));
        // A request without a known machine waits too, or the worker would repeat it in a tight loop.
        let mut woken = waiters.chain(stream::pending());
        response.ready.extend(interrupt.guard(timeout(wait, woken.next())).await?.ok().flatten());
        response.ready.extend(std::iter::from_fn(|| woken.next().now_or_never()?));
        Ok(response)
    }

    fn check_wait_for_tasks(
        &self,
        context: &RequestContext,
        WaitForTasks { worker, machines, key }: WaitForTasks,
    ) -> Result<Requests> {
        self.authorize(context, Role::Worker)?;
        check_len("machines", machines.len(), MAX_WAIT_MACHINES)?;
        let check = |(machine, tasks): (String, Vec<String>)| {
            self.authorize_machine(context, Role::Worker, &machine)?;
            let poll = Poll { worker: worker.clone(), tasks, key: key.clone(), ..Poll::default() };
            let request = lease_request(&poll);
            let name_machine = |mut error: ApiError| {
                error.0.detail = format!("machines.{machine:.64}: {}", error.0.detail);
                error
            };
            let command = task_command(&machine, poll.into());
            if let Some(rejection) = validate(&command).map_err(name_machine)? {
                let error = ApiError::invalid_argument(rejection.detail, "use shorter names");
                return Err(name_machine(error));
            }
            Ok((machine, request))
        };
        machines.into_iter().map(check).collect()
    }
}

/// Returns the response for now, and the machines that have at least one of their tasks.
fn examine(
    view: &View,
    requests: &Requests,
    wait: Duration,
) -> Result<(ReadyMachines, Vec<String>), QueryError> {
    let mut response = ReadyMachines::default();
    let mut known = Vec::new();
    for (machine, request) in requests {
        if !view.has_machine(machine) {
            response.unknown_machines.push(machine.clone());
            continue;
        }
        let unknown = request.tasks.iter().filter(|task| !view.has_task_queue(machine, task));
        let unknown = Vec::from_iter(unknown.cloned());
        if unknown.len() < request.tasks.len() {
            known.push(machine.clone());
            // A worker for one key lets the keys before it go first, if it can wait.
            if view.startable_tasks(machine, request)? > 0
                && (wait.is_zero() || !view.turn(machine, request)?.is_some_and(|it| it.is_behind))
            {
                response.ready.push(machine.clone());
            }
        }
        if !unknown.is_empty() {
            response.unknown_tasks.insert(machine.clone(), unknown);
        }
    }
    Ok((response, known))
}
