//! Supervises the threads and tasks of a node. It starts each part with a name. When one part ends, it stops the others in a fixed order and
//! publishes the cause. All waiting callers get an answer.

use std::any::Any;
use std::future::Future;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::task::Poll;

use quorate_raft::types::NodeId;
use quorate_replica::state_machine::StateMachine;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::error::{NodeError, StartError};
use crate::runtime::event_loop::Loop;
use crate::runtime::workers::log::{ApplierWorker, LogWorker, ReaderWorker, SpareWorker};
use crate::runtime::workers::snapshot::{ChunkWorker, SnapshotWorker};

/// The worker threads.
pub(crate) struct Workers<S: StateMachine> {
    pub(crate) log: LogWorker,
    pub(crate) reader: ReaderWorker,
    pub(crate) spare: SpareWorker,
    pub(crate) applier: ApplierWorker<S>,
    pub(crate) snapshots: SnapshotWorker,
    pub(crate) chunks: ChunkWorker,
}

/// The parts of a node before they are started.
pub(crate) struct NodeParts<S: StateMachine> {
    pub(crate) main_loop: Loop,
    pub(crate) workers: Workers<S>,
    pub(crate) shutdown: Shutdown,
}

/// What it takes to end a node, whether or not its worker threads were started.
#[derive(Clone)]
pub(crate) struct Shutdown {
    pub(crate) node: NodeId,
    /// The tasks of the links, the listener and all connections.
    pub(crate) tasks: TaskTracker,
    /// Stops the tasks of the links, the listener and all connections.
    pub(crate) links_stop: CancellationToken,
    /// Stops the main loop of the node.
    pub(crate) stop: CancellationToken,
    /// Publishes why the node stopped, once all parts have ended.
    pub(crate) ended: watch::Sender<Option<NodeError>>,
}

impl Shutdown {
    /// Closes the connections, and publishes why the node stopped.
    pub(crate) async fn finish(self, cause: NodeError) {
        self.links_stop.cancel();
        self.tasks.close();
        self.tasks.wait().await;
        let node = self.node.get();
        if cause == NodeError::Stopped {
            tracing::info!(node, "stopped");
        } else {
            tracing::error!(node, %cause, "stopped");
        }
        self.ended.send_replace(Some(cause));
    }
}

/// Receives the result of a thread.
type Ending = oneshot::Receiver<Result<(), NodeError>>;

/// A node whose parts are running.
pub(crate) struct Watched {
    main_loop: JoinHandle<Result<(), NodeError>>,
    threads: Vec<(&'static str, Ending)>,
    shutdown: Shutdown,
}

impl Watched {
    /// Starts the worker threads and the main loop of a node.
    pub(crate) fn start<S: StateMachine>(parts: NodeParts<S>) -> Result<Watched, StartError> {
        let NodeParts { mut main_loop, workers, shutdown } = parts;
        let node = shutdown.node;
        let Workers { log, reader, spare, applier, snapshots, chunks } = workers;
        let threads = vec![
            ("log", spawn(node, "log", move || log.run())?),
            ("log reader", spawn(node, "log reader", move || reader.run())?),
            ("spare", spawn(node, "spare", move || spare.run())?),
            ("applier", spawn(node, "applier", move || applier.run())?),
            ("snapshots", spawn(node, "snapshots", move || snapshots.run())?),
            ("chunks", spawn(node, "chunks", move || chunks.run())?),
        ];
        let main_loop = tokio::spawn(async move { main_loop.run().await });
        Ok(Watched { main_loop, threads, shutdown })
    }

    /// Waits until the main loop or a worker thread ends. Then stops the rest of the node, and publishes why the node stopped.
    pub(crate) async fn until_the_end(self) {
        let cause = run_until_first_end(self.main_loop, self.threads, &self.shutdown.stop).await;
        // The worker threads have ended, so no disk write is pending. Close the connections only now, so that the
        // acknowledgements of the last writes can still be sent.
        self.shutdown.finish(cause).await;
    }
}

/// Waits until the main loop or a worker thread ends, then shuts down the others and returns the cause. Cancelling `stop`
/// ends the loop. The loop then drops the job queues, so each worker thread completes its remaining jobs and ends.
async fn run_until_first_end(
    mut main_loop: JoinHandle<Result<(), NodeError>>,
    mut threads: Vec<(&'static str, Ending)>,
    stop: &CancellationToken,
) -> NodeError {
    let mut causes = Vec::new();
    let mut loop_ended = false;
    let (end, place) = tokio::select! {
        end = &mut main_loop => (end_of_loop(end), None),
        (end, place) = first_end(&mut threads) => (end, Some(place)),
    };
    causes.push(end);
    match place {
        Some(place) => drop(threads.remove(place)),
        None => loop_ended = true,
    }
    stop.cancel();
    if !loop_ended {
        causes.push(end_of_loop(main_loop.await));
    }
    for (part, ending) in threads {
        causes.push(end_of_thread(part, ending.await));
    }
    worst(causes)
}

/// Waits until any of `threads` ends. Returns that thread's result and its position in `threads`.
async fn first_end(threads: &mut [(&'static str, Ending)]) -> (Result<(), NodeError>, usize) {
    std::future::poll_fn(|context| {
        for (place, (part, ending)) in threads.iter_mut().enumerate() {
            if let Poll::Ready(end) = Pin::new(ending).poll(context) {
                return Poll::Ready((end_of_thread(part, end), place));
            }
        }
        Poll::Pending
    })
    .await
}

/// Selects the root cause among the errors of a node's threads. For example, a panic or a disk failure has priority over the exits that it caused.
fn worst(causes: Vec<Result<(), NodeError>>) -> NodeError {
    let rank = |cause: &NodeError| match cause {
        NodeError::Panicked { .. } => 0,
        NodeError::Diverged { .. }
        | NodeError::TooNew(_)
        | NodeError::Restore(_)
        | NodeError::Superseded { .. }
        | NodeError::Disk(_)
        | NodeError::Bootstrap(_)
        | NodeError::Behind { .. } => 1,
        NodeError::Ended { .. } => 2,
        NodeError::Stopped => 3,
    };
    causes.into_iter().filter_map(Result::err).min_by_key(rank).unwrap_or(NodeError::Stopped)
}

fn end_of_loop(end: Result<Result<(), NodeError>, tokio::task::JoinError>) -> Result<(), NodeError> {
    match end {
        Ok(end) => end,
        Err(error) if error.is_panic() => Err(panicked("loop", error.into_panic().as_ref())),
        Err(_) => Err(NodeError::Ended { part: "loop" }),
    }
}

fn end_of_thread(
    part: &'static str,
    end: Result<Result<(), NodeError>, oneshot::error::RecvError>,
) -> Result<(), NodeError> {
    end.unwrap_or(Err(NodeError::Ended { part }))
}

/// Starts a thread with a name that is short enough for `ps`. The thread reports its result, even after a panic.
fn spawn(
    node: NodeId,
    part: &'static str,
    run: impl FnOnce() -> Result<(), NodeError> + Send + 'static,
) -> Result<Ending, StartError> {
    let (sender, ending) = oneshot::channel();
    let body = move || {
        let end = catch_unwind(AssertUnwindSafe(run));
        // Ignore a send error: during a shutdown of the async runtime, no task waits for this thread's result.
        let _ = sender.send(end.unwrap_or_else(|panic| Err(panicked(part, panic.as_ref()))));
    };
    std::thread::Builder::new()
        .name(format!("{node} {part}"))
        .spawn(body)
        .map_err(|source| StartError::System { what: "a thread", source })?;
    Ok(ending)
}

fn panicked(part: &'static str, panic: &(dyn Any + Send)) -> NodeError {
    let message = panic
        .downcast_ref::<&str>()
        .map(ToString::to_string)
        .or_else(|| panic.downcast_ref::<String>().cloned())
        .unwrap_or_else(|| "no message".to_string());
    NodeError::Panicked { part, message }
}
