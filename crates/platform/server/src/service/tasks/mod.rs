//! The operations on tasks (ADR 18). The rules of leases, retries and limits are all in the state
//! machine. The server adds what must stay out of the log: waiting, inputs, and who has polled.
//!
//! - `poll`: polls and reports
//! - `ready`: the wait for a task of any of several machines
//! - `leases`: renewals and cancellations
//! - `admin`: what readers and operators do with tasks and queues
//! - `waiters`: the requests that wait, and which of them to wake
//! - `observer`: what the thread that applies commands tells those requests
//! - `workers`: the workers that each node has heard from

mod admin;
mod leases;
mod observer;
mod poll;
mod ready;
mod waiters;
mod workers;

use std::sync::Arc;
use std::time::Duration;

use quick_cache::sync::Cache;
use quorate_api::outcome::{Rejection, RejectionCode};
use quorate_api::problem::ProblemCode;
use quorate_api::task::{LeasedTask, TaskResponse};
use quorate_machine::task::{Operation, TaskCommand, TaskReply};
use quorate_machine::{Command, Reply};
use serde_json::value::RawValue;

pub(crate) use self::observer::TaskObserver;
pub(crate) use self::poll::completion;
pub(super) use self::waiters::dispatch;
use super::request::context::{MAX_TIMEOUT, parse_duration};
use super::{RequestContext, Service};
use crate::error::{ApiError, Result};

const MAX_REMEMBERED_MACHINES: usize = 1_024;

/// The input of a task, which stays encoded on its way to the worker.
pub(crate) type EncodedInput = Box<RawValue>;
type EncodedTask = LeasedTask<EncodedInput>;

/// What one node knows about tasks outside the log.
pub(crate) struct Tasks {
    observer: Arc<TaskObserver>,
    waiters: waiters::Waiters,
    workers: workers::Workers,
    /// For each machine, the average size of the tasks in the last response that had any, in bytes.
    task_bytes: Cache<String, usize>,
}

impl Tasks {
    pub(super) fn new(observer: Arc<TaskObserver>) -> Tasks {
        Tasks {
            observer,
            waiters: waiters::Waiters::default(),
            workers: workers::Workers::default(),
            task_bytes: Cache::new(MAX_REMEMBERED_MACHINES),
        }
    }
}

/// Why a call has no result. Having both reasons in one type lets `?` propagate either.
enum Failure {
    Rejected(Box<Rejection>),
    Error(ApiError),
}

impl From<Rejection> for Failure {
    fn from(rejection: Rejection) -> Failure {
        Failure::Rejected(Box::new(rejection))
    }
}

impl From<ApiError> for Failure {
    /// An unknown name receives the same response, whether a read or the state machine has noticed
    /// it.
    fn from(error: ApiError) -> Failure {
        let code = if error.code() == ProblemCode::MachineNotFound {
            RejectionCode::MachineNotFound
        } else if error.code() == ProblemCode::TaskNotFound {
            RejectionCode::TaskNotFound
        } else {
            return Failure::Error(error);
        };
        Rejection::new(code, error.into_problem().detail).into()
    }
}

fn respond<T>(result: Result<T, Failure>) -> Result<TaskResponse<T>> {
    match result {
        Ok(value) => Ok(TaskResponse::Ok(value)),
        Err(Failure::Rejected(rejection)) => Ok(TaskResponse::Rejected(*rejection)),
        Err(Failure::Error(error)) => Err(error),
    }
}

pub(super) fn task_command(machine: &str, operation: Operation) -> Command {
    Command::Task(TaskCommand { machine: machine.to_owned(), operation })
}

impl Service {
    async fn execute_task(
        &self,
        context: &RequestContext,
        command: Command,
    ) -> Result<TaskReply, Failure> {
        let proposed = self.execute(context.write_options()?, command).await??;
        let Reply::Task(reply) = proposed.reply else {
            return Err(ApiError::unexpected_reply().into());
        };
        Ok(reply)
    }
}

fn parse_wait(text: Option<&str>) -> Result<Duration> {
    let wait = text.map(|text| parse_duration("wait", text)).transpose()?;
    Ok(wait.unwrap_or_default().min(MAX_TIMEOUT))
}
