//! The worker, which follows "The rules for workers" in `clients/README.md`.
//!
//! `dispatch` fills the slots and reports outcomes, with the requests of `exchange`. `leases` has two
//! more loops for each machine, which renew leases and wait for cancellations. `attempt` sees one
//! handler through, and `task` has the types that a handler sees.

pub(crate) mod appends;
mod attempt;
mod dispatch;
mod exchange;
mod leases;
mod task;

use std::collections::BTreeMap;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_api::task::{Lease, MAX_WORKER_BYTES, TaskId};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use self::dispatch::Dispatcher;
use self::leases::Leases;
use self::task::Handler;
pub use self::task::{Task, TaskError};
use crate::{Client, ClientError, Jitter, Machine, RetryPolicy, TaskType, random_id};

/// How long a stopping worker waits for its last poll, and after the stop timeout for its last
/// handlers and reports.
const LAST_CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs handlers for the tasks of one or [several](Self::machine) machines. [`Client::worker`]
/// creates one.
///
/// It leases only as many tasks as it has free slots, renews their leases, tells handlers when they
/// are [cancelled](Task::cancelled), and reports each outcome until the cluster has answered.
///
/// A handler can run more than once for a task, so use [`Task::id`] as an idempotency key. The
/// cluster applies only one outcome.
///
/// [`stop`](Self::stop) on any clone stops all of them.
///
/// # Examples
///
/// ```
#[doc = connect!()]
/// use quorate_client::{Task, TaskError};
/// use serde_json::json;
///
/// async fn send(task: Task) -> Result<(), TaskError> {
///     println!("sending mail to {}", task.input["to"]);
///     Ok(())
/// }
///
/// let definition = r#"
///     format = 1
///     machine = "mail"
///     version = 1
///     initial = "Sending"
///     context.to = { type = "string" }
///     states.Sending.invoke = { task = "send", onDone = "Sent" }
///     states.Sent.type = "final"
/// "#;
/// client.apply("mail", definition).await?;
/// client.create("mail", json!({ "to": "ann@example.com" })).id("7").await?;
///
/// let worker = client.worker("mail").concurrency(20).task("send", send);
/// // A service would run until `tokio::signal::ctrl_c()`.
/// worker.run_until(client.wait("mail", "7")).await?;
/// assert_eq!(client.get("mail", "7").await?.state, "Sent");
/// # Ok(()) }
/// ```
#[derive(Clone)]
#[must_use = "a worker does nothing until it is run"]
pub struct Worker {
    client: Client,
    /// The machine to which `task` adds handlers.
    machine: String,
    /// By the names of the machine and of the task.
    handlers: BTreeMap<String, BTreeMap<String, Handler>>,
    concurrency: usize,
    name: Option<String>,
    key: Option<String>,
    stop_timeout: Duration,
    on_error: Option<Arc<dyn Fn(WorkerError) + Send + Sync>>,
    stop: CancellationToken,
}

/// A non-fatal error of a worker; see [`Worker::on_error`].
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum WorkerError {
    /// A request has failed. The worker tries again if that may help.
    #[error("a request failed: {0}")]
    Request(ClientError),
    /// A machine does not exist. The worker serves it once it has been applied.
    #[error("machine {machine:?} does not exist; waiting for it")]
    #[non_exhaustive]
    UnknownMachine {
        /// The name of the machine.
        machine: String,
    },
    /// A machine does not have a task. The worker serves it once a new version has added it.
    #[error("machine {machine:?} has no task {task:?}; waiting for it")]
    #[non_exhaustive]
    UnknownTask {
        /// The name of the machine.
        machine: String,
        /// The name of the task.
        task: String,
    },
    /// A handler has returned an error, panicked or timed out, or its output could not be applied.
    #[error("task {id} of {machine}/{instance} failed: {code}: {message}")]
    #[non_exhaustive]
    Failed {
        /// The task.
        id: TaskId,
        /// The machine of the instance.
        machine: String,
        /// The instance that invoked it.
        instance: String,
        /// The code of the error.
        code: String,
        /// The text of the error.
        message: String,
    },
    /// The cluster has renewed a lease, but has not recorded the progress that came with it.
    #[error("the progress of task {id} was not recorded: {message}")]
    #[non_exhaustive]
    ProgressDropped {
        /// The task.
        id: TaskId,
        /// The reason.
        message: String,
    },
    /// An outcome was reported after the end of its lease, and was not applied.
    #[error("the lease {lease} for {machine}/{instance} had ended before its outcome was reported")]
    #[non_exhaustive]
    LeaseLost {
        /// The lease of the attempt.
        lease: Lease,
        /// The machine of the instance.
        machine: String,
        /// The instance that invoked the task.
        instance: String,
    },
    /// A handler was still running long after it had lost its lease, so the worker has dropped its
    /// future.
    #[error(
        "abandoned the handler of task {id} of {machine}/{instance}, which ignores its cancellation"
    )]
    #[non_exhaustive]
    Abandoned {
        /// The task.
        id: TaskId,
        /// The machine of the instance.
        machine: String,
        /// The instance that invoked it.
        instance: String,
    },
    /// The worker has stopped although handlers were running, or outcomes were unconfirmed. Those
    /// attempts fail when their leases end.
    #[error("stopped without reporting {tasks} task(s), whose leases will expire")]
    #[non_exhaustive]
    Unreported {
        /// The number of such tasks.
        tasks: usize,
    },
}

/// Workers.
impl Client {
    /// Creates a [`Worker`] for a machine. Give it a handler with [`Worker::task`], and run it.
    pub fn worker(&self, machine: impl Machine) -> Worker {
        Worker {
            client: self.urgent(),
            machine: machine.name().to_owned(),
            handlers: BTreeMap::new(),
            concurrency: 10,
            name: None,
            key: None,
            stop_timeout: Duration::from_secs(30),
            on_error: None,
            stop: CancellationToken::new(),
        }
    }
}

impl Worker {
    /// Sets the handler for a task, which is given by its name or by its generated type. Each
    /// attempt runs in a Tokio task of its own.
    ///
    /// The handler returns the task's output, or a [`TaskError`]. A panic, or an input that does
    /// not match `T`, fails the attempt like an error. An output that does not match the definition
    /// makes the task wait for an operator, because the work is done and must not be repeated. If
    /// the task declares no output, the value is ignored.
    pub fn task<T, F, Fut, O>(mut self, task: T, handler: F) -> Self
    where
        T: TaskType,
        F: Fn(Task<T::Input>) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<O, TaskError>> + Send + 'static,
        O: Into<T::Output>,
    {
        let handlers = self.handlers.entry(self.machine.clone()).or_default();
        handlers.insert(task.name().to_owned(), task::erase::<_, T::Output, _, _, _>(handler));
        self
    }

    /// Makes the following calls of [`task`](Self::task) set handlers for another machine.
    ///
    /// All machines share the worker's id, settings and slots. A free slot goes to the machine that
    /// uses the fewest, among those that have a task ready.
    pub fn machine(mut self, machine: impl Machine) -> Self {
        machine.name().clone_into(&mut self.machine);
        self
    }

    /// Sets the maximum number of concurrent handlers, across all machines; at least 1.
    /// Default: 10.
    pub fn concurrency(mut self, concurrency: usize) -> Self {
        self.concurrency = concurrency;
        self
    }

    /// Sets the first part of the id that operators see, `NAME:PID:RANDOM`. Default: the host name.
    pub fn name(mut self, name: impl Into<String>) -> Self {
        self.name = Some(name.into());
        self
    }

    /// Selects the tasks whose `key` in the definition has this value, such as one tenant's.
    pub fn key(mut self, key: impl Into<String>) -> Self {
        self.key = Some(key.into());
        self
    }

    /// Sets how long handlers may continue after [`stop`](Self::stop). Default: 30 s.
    pub fn stop_timeout(mut self, timeout: Duration) -> Self {
        self.stop_timeout = timeout;
        self
    }

    /// Sets a callback for non-fatal errors. It must not block. Default: a `tracing` warning.
    pub fn on_error(mut self, hook: impl Fn(WorkerError) + Send + Sync + 'static) -> Self {
        self.on_error = Some(Arc::new(hook));
        self
    }

    /// Runs until [`stop`](Self::stop) is called and the handlers have ended. Dropping the future
    /// drops all handlers immediately; their attempts fail when their leases end.
    ///
    /// # Errors
    ///
    /// [`ClientError::InvalidArgument`] if there is no handler or no slot. After an error that
    /// retrying will not fix, such as a missing role or the end of a server in this process, the
    /// worker stops as usual and then returns that error. It keeps running while the cluster is
    /// unavailable, and while a machine or a task does not exist.
    pub async fn run(&self) -> Result<(), ClientError> {
        if self.handlers.is_empty() || self.concurrency == 0 {
            let detail = "a worker needs at least one handler, and a concurrency of at least 1";
            return Err(ClientError::InvalidArgument(detail.to_owned()));
        }
        let worker = Arc::new(self.clone());
        let id = self.new_id();
        let stopping = self.stop.child_token();
        let interrupted = CancellationToken::new();
        let runs = Vec::from_iter(self.handlers.iter().map(|(machine, handlers)| {
            Arc::new(MachineRun {
                worker: Arc::clone(&worker),
                machine: machine.clone(),
                handlers: handlers.clone(),
                leases: Leases::default(),
                id: id.clone(),
                stopping: stopping.clone(),
                interrupted: interrupted.clone(),
            })
        }));
        let give_up = async {
            stopping.cancelled().await;
            sleep(self.stop_timeout).await;
            interrupted.cancel();
            sleep(LAST_CALL_TIMEOUT).await;
            let tasks = runs.iter().map(|run| run.leases.count()).sum();
            self.warn(WorkerError::Unreported { tasks });
        };
        let keep_leases = join_all(runs.iter().map(|run| run.keep_leases()));
        let mut dispatcher = Dispatcher::new(&runs, self.concurrency);
        tokio::select! {
            () = dispatcher.dispatch() => {}
            () = give_up => {}
            never = keep_leases => match never[0] {},
        }
        dispatcher.into_result()
    }

    /// Like [`run`](Self::run), and calls [`stop`](Self::stop) when `signal` completes.
    ///
    /// # Errors
    ///
    /// Those of [`run`](Self::run).
    pub async fn run_until(&self, signal: impl IntoFuture) -> Result<(), ClientError> {
        let stop = async {
            signal.await;
            self.stop();
            std::future::pending().await
        };
        tokio::select! {
            result = self.run() => result,
            never = stop => never,
        }
    }

    /// Starts a graceful shutdown: the worker permanently stops polling, and releases the tasks
    /// that it has not started.
    ///
    /// Handlers that are still running after the [stop timeout](Self::stop_timeout) are
    /// [cancelled](Task::cancelled). If one then returns an error, its attempt fails with
    /// `outcome_unknown`. Those that have not returned 5 s later are dropped.
    pub fn stop(&self) {
        self.stop.cancel();
    }

    /// Each run has an id of its own, so that it receives only its own cancellations.
    fn new_id(&self) -> String {
        let host = || gethostname::gethostname().to_string_lossy().into_owned();
        let name = self.name.clone().unwrap_or_else(host);
        let suffix = format!(":{}:{:08x}", std::process::id(), random_id() >> 96);
        truncate(name, MAX_WORKER_BYTES - suffix.len()) + &suffix
    }

    fn warn(&self, error: WorkerError) {
        match &self.on_error {
            // The panic is printed as usual, but must not end the worker or strand a task.
            Some(hook) => drop(catch_unwind(AssertUnwindSafe(|| hook(error)))),
            None => tracing::warn!("{error}"),
        }
    }
}

impl fmt::Debug for Worker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let tasks = self.handlers.iter().map(|(machine, handlers)| (machine, handlers.keys()));
        f.debug_struct("Worker")
            .field("tasks", &BTreeMap::from_iter(tasks))
            .field("concurrency", &self.concurrency)
            .finish_non_exhaustive()
    }
}

/// The part of one call of [`Worker::run`] that serves one machine.
struct MachineRun {
    worker: Arc<Worker>,
    machine: String,
    handlers: BTreeMap<String, Handler>,
    leases: Leases,
    /// The id of the worker. Like the two tokens, it is the same for all machines.
    id: String,
    /// Cancelled by [`Worker::stop`], or by an error that ends the run.
    stopping: CancellationToken,
    /// Cancelled when the stop timeout has passed.
    interrupted: CancellationToken,
}

async fn back_off(failures: &mut u32) {
    *failures = failures.saturating_add(1);
    sleep(Jitter::from_entropy().up_to(RetryPolicy::URGENT.delay_bound(*failures))).await;
}

/// The size of a value in a request.
fn json_bytes(value: &impl serde::Serialize) -> usize {
    serde_json::to_vec(value).map_or(0, |json| json.len())
}

fn truncate(mut text: String, max_bytes: usize) -> String {
    if text.len() > max_bytes {
        text.truncate((0..=max_bytes).rfind(|end| text.is_char_boundary(*end)).unwrap_or(0));
    }
    text
}
