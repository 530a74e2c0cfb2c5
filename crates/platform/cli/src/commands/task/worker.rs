//! `quorate task run`: makes any program or HTTP endpoint a worker.
//!
//! The client's worker polls, renews the leases and reports. Its handler, which is here, passes
//! each attempt to `program` or to `post`.

use std::ffi::OsString;
use std::fmt::Display;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use quorate_api::status_codes::Exit;
use quorate_api::task::error_code;
use quorate_api::text::escape;
use quorate_client::{Client, Task, TaskError, Worker, WorkerError};
use serde_json::{Map, Value};

use super::{TaskTarget, post, program};
use crate::context::TIMEOUT;
use crate::error::CliError;
use crate::options::{GlobalArgs, duration};
use crate::output::stderr::{note, warn};
use crate::signals::Signals;
use crate::webhook::{Webhook, WebhookArgs};

/// How long a released task waits unless its handler names a delay.
pub(super) const RELEASE_DELAY: Duration = Duration::from_secs(5);

const PROTOCOL: &str = "\
The program reads the task's input as JSON from stdin, and may print a JSON object as its output. \
A line `::append STREAM JSON` appends an item to a stream of the instance. \
Logs belong on stderr. The environment has QUORATE_TASK_ID, QUORATE_TASK_MACHINE, \
QUORATE_TASK_NAME, QUORATE_TASK_VERSION and QUORATE_TASK_ATTEMPT. Exit code 0 completes the task, 65 \
fails it permanently, 75 releases it without using an attempt, and any other fails the attempt.

With --url, each task is posted as JSON, and the response is its output. A 2xx status completes the \
task, 422 fails it permanently, 429 releases it, and any other fails the attempt. Retry-After sets \
the time until the next attempt.";

#[derive(clap::Args, Debug)]
#[command(after_help = PROTOCOL)]
pub(crate) struct RunArgs {
    /// The tasks, of one or several machines
    #[arg(value_name = "MACHINE/TASK", required = true)]
    targets: Vec<TaskTarget>,
    /// The program and its arguments
    #[arg(last = true, required_unless_present = "url", conflicts_with = "url")]
    command: Vec<OsString>,
    #[command(flatten)]
    webhook: WebhookArgs,
    /// How many tasks to run concurrently
    #[arg(long, value_name = "N", default_value_t = 1)]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=1000))]
    concurrency: u16,
    /// Only run tasks with this key
    #[arg(long)]
    key: Option<String>,
    /// The prefix of the worker's id [default: the host name]
    #[arg(long)]
    name: Option<String>,
    /// Stop after this many attempts
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    max_tasks: Option<u64>,
    /// How long running tasks may continue when the worker stops
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = duration)]
    stop_timeout: Duration,
    /// The time between SIGTERM and SIGKILL for a program that has to end
    #[arg(long, value_name = "DURATION", default_value = "3s", value_parser = duration)]
    kill_after: Duration,
}

/// How an attempt has ended.
pub(super) struct Attempt {
    /// The end of the line in the log, such as "succeeded".
    pub(super) summary: String,
    pub(super) result: Result<Map<String, Value>, TaskError>,
}

impl Attempt {
    pub(super) fn failed(reason: &str, error: TaskError) -> Attempt {
        Attempt { summary: format!("failed ({reason})"), result: Err(error) }
    }
}

/// What all attempts share.
struct Handler {
    args: RunArgs,
    /// Connect the program to the worker's cluster, whatever the current context is by then.
    variables: Vec<(&'static str, OsString)>,
    webhook: Option<Webhook>,
    is_stopping: AtomicBool,
    worker: Worker,
    finished_attempts: AtomicU64,
    /// Why the program could not be started. The worker has then been told to stop.
    start_error: OnceLock<std::io::Error>,
}

pub(super) async fn run(global: &GlobalArgs, args: RunArgs) -> Result<Exit, CliError> {
    let mut tasks = Vec::new();
    for target in &args.targets {
        tasks.push((target.machine.clone(), target.require_task()?.to_owned()));
    }
    let webhook = Webhook::open(&args.webhook)?;
    // Without this check, a mistyped name would go unnoticed until the first task arrives.
    if args.command.first().is_some_and(|program| which::which(program).is_err()) {
        return Err(cannot_start(&args, "not found, or not executable"));
    }

    let client = Client::new(global.client()?.with_call_timeout(global.timeout(TIMEOUT)?))?;
    let mut worker = client
        .worker(&args.targets[0].machine)
        .concurrency(args.concurrency.into())
        .stop_timeout(args.stop_timeout)
        .on_error(|error| log_error(&error));
    if let Some(name) = &args.name {
        worker = worker.name(name);
    }
    if let Some(key) = &args.key {
        worker = worker.key(key);
    }
    let handler = Arc::new(Handler {
        args,
        variables: global.child_variables()?,
        webhook,
        is_stopping: AtomicBool::new(false),
        worker: worker.clone(),
        finished_attempts: AtomicU64::new(0),
        start_error: OnceLock::new(),
    });
    for (machine, name) in tasks {
        let handler = Arc::clone(&handler);
        worker = worker.machine(machine).task(name, move |task| Arc::clone(&handler).handle(task));
    }

    let mut signals = Signals::new()?;
    let interrupted_twice = async {
        signals.stop_or_hang_up().await;
        handler.stop();
        note("stopping once the running tasks have ended; press Ctrl-C again to kill them");
        signals.stop().await;
    };
    tokio::select! {
        result = worker.run() => result?,
        // The runtime drops the handlers as it shuts down, which kills their processes.
        () = interrupted_twice => {
            let message = "interrupted; the running tasks will be retried when their leases end";
            return Err(CliError::new(Exit::Error, message));
        }
    }
    match handler.start_error.get() {
        Some(error) => Err(cannot_start(&handler.args, error)),
        None => Ok(Exit::Ok),
    }
}

fn log_error(error: &WorkerError) {
    // The handler has logged how the attempt ended. It is news only if that could not be applied,
    // or if the timeout was the cause.
    if let WorkerError::Failed { code, .. } = error
        && code != error_code::OUTPUT_INVALID
        && code != error_code::TIMEOUT
        && code != error_code::TRANSITION_FAILED
    {
        return;
    }
    warn(&escape(&error.to_string()));
}

fn cannot_start(args: &RunArgs, reason: impl Display) -> CliError {
    CliError::new(Exit::Error, format!("cannot start `{}`: {reason}", args.command[0].display()))
        .hint("check the path, the permissions and the `#!` line; for a shell command, use -- sh -c '...'")
}

impl Handler {
    async fn handle(self: Arc<Self>, task: Task) -> Result<Map<String, Value>, TaskError> {
        let Attempt { summary, result } = match &self.webhook {
            Some(webhook) => post::attempt(webhook, &task, &self.is_stopping).await,
            None => match program::start(&self.args.command, &self.variables, &task) {
                Ok(process) => program::finish(process, &task, self.args.kill_after).await,
                Err(error) => {
                    // The fault is this worker's, not the task's. If the worker continued, it would
                    // use up the attempts of the whole queue.
                    let _ = self.start_error.set(error);
                    self.stop();
                    return Err(TaskError::release(Duration::ZERO));
                }
            },
        };
        let attempts = self.finished_attempts.fetch_add(1, Ordering::Relaxed) + 1;
        if self.args.max_tasks == Some(attempts) {
            self.stop();
        }
        let Task { machine, instance, attempt, .. } = &task;
        note(&format!("{machine}/{instance}: attempt {attempt} {}", escape(&summary)));
        result
    }

    fn stop(&self) {
        self.is_stopping.store(true, Ordering::Relaxed);
        self.worker.stop();
    }
}
