//! Runs the threads of a node. When one of them exits, the supervisor stops the others and
//! publishes the root cause.

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex};

use quorate_persist::StateDir;
use quorate_raft::types::NodeId;
use quorate_replica::apply::Divergence;
use quorate_replica::apply::SkippablePanic;
use quorate_replica::apply::UndecodableCommand;
use quorate_replica::state_machine::{StateMachine, StorageFailure};
use quorate_wal::LogError;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::event_loop::EventLoop;
use super::shared_loop::{Dispatcher, SharedLoop};
use super::state_dir::RealStateDir;
use super::workers::Workers;
use super::workers::applier::ApplierWorker;
use crate::error::{NodeError, StartError};

/// Everything that is needed to shut a node down, whether or not its workers were started.
#[derive(Clone)]
pub(super) struct Shutdown {
    pub(super) node: NodeId,
    /// The tasks of the listener and of all connections.
    pub(super) tasks: TaskTracker,
    /// Cancels `tasks`.
    pub(super) stop_network: CancellationToken,
    /// Stops the event loop.
    pub(super) stop: CancellationToken,
    pub(super) state_dir: RealStateDir,
    pub(super) exit: watch::Sender<Option<Result<(), NodeError>>>,
}

impl Shutdown {
    /// Closes all connections, and publishes why the node stopped.
    pub(super) async fn finish(self, cause: NodeError) {
        if let NodeError::Storage(error) = &cause
            && matches!(**error, LogError::StateDamaged { .. })
            && let Err(error) = self.state_dir.set_damaged(true)
        {
            tracing::error!(%error, "cannot mark the state as damaged, so the next start will use it again");
        }
        self.stop_network.cancel();
        self.tasks.close();
        self.tasks.wait().await;
        let node = self.node.get();
        let result = if let NodeError::Stopped = cause {
            tracing::info!(node, "stopped");
            Ok(())
        } else {
            tracing::error!(node, %cause, "stopped");
            Err(cause)
        };
        self.exit.send_replace(Some(result));
    }
}

/// A running node.
pub(super) struct Supervisor {
    /// The event loop, and one task for each worker that completes when its thread exits.
    components: JoinSet<Result<(), NodeError>>,
    shutdown: Shutdown,
}

impl Supervisor {
    pub(super) fn start<S: StateMachine>(
        mut event_loop: EventLoop,
        workers: Workers<S>,
        dispatcher: &Dispatcher,
        shutdown: Shutdown,
    ) -> Result<Supervisor, StartError> {
        let Workers {
            log,
            reader,
            preallocator,
            applier,
            applier_jobs,
            snapshots,
            chunks,
            space,
            checkpoints,
            compaction,
            repair,
            scrub,
            exports,
        } = workers;
        let applier = Arc::new(Mutex::new(applier));
        event_loop.applier = Some(Arc::<Mutex<ApplierWorker<S>>>::downgrade(&applier));
        let mut supervisor = Supervisor { components: JoinSet::new(), shutdown };
        supervisor.spawn("log", move || log.run())?;
        supervisor.spawn("log reader", move || reader.run())?;
        supervisor.spawn("prealloc", move || preallocator.run())?;
        supervisor.spawn("applier", move || ApplierWorker::run(&applier, applier_jobs))?;
        supervisor.spawn("snapshots", move || snapshots.run())?;
        supervisor.spawn("chunks", move || chunks.run())?;
        supervisor.spawn("disk space", move || space.run())?;
        if let Some(checkpoints) = checkpoints {
            supervisor.spawn("checkpoints", move || checkpoints.run())?;
        }
        if let Some(compaction) = compaction {
            supervisor.spawn("compaction", move || compaction.run())?;
        }
        if let Some(repair) = repair {
            supervisor.spawn("repair", move || repair.run())?;
        }
        if let Some(scrub) = scrub {
            supervisor.spawn("scrub", move || scrub.run())?;
        }
        if let Some(exports) = exports {
            supervisor.spawn("exports", move || exports.run())?;
        }
        let event_loop = Arc::new(SharedLoop::new(event_loop));
        dispatcher.attach(&event_loop);
        supervisor.components.spawn(async move { event_loop.run().await });
        Ok(supervisor)
    }

    /// Waits until any component exits, and then shuts down the rest of the node.
    pub(super) async fn run(mut self) {
        let mut errors = Vec::new();
        while let Some(joined) = self.components.join_next().await {
            // The event loop drops the job queues when it stops, so each worker finishes its
            // remaining jobs and exits.
            self.shutdown.stop.cancel();
            // The workers and the turns of the event loop catch their own panics.
            let result = joined.unwrap_or_else(|error| match error.try_into_panic() {
                Ok(panic) => Err(panicked("event loop", panic)),
                Err(_) => Err(NodeError::Exited { component: "event loop" }),
            });
            errors.extend(result.err());
        }
        // Connections close last, so that the acknowledgements of the final writes can still be
        // sent.
        self.shutdown.finish(root_cause(errors)).await;
    }

    /// Starts a worker thread. Keep `component` short: Linux truncates thread names to 15 bytes.
    fn spawn(
        &mut self,
        component: &'static str,
        run: impl FnOnce() -> Result<(), NodeError> + Send + 'static,
    ) -> Result<(), StartError> {
        let (sender, result) = oneshot::channel();
        let body = move || {
            let result = catch_unwind(AssertUnwindSafe(run));
            let _ = sender.send(result.unwrap_or_else(|panic| Err(panicked(component, panic))));
        };
        std::thread::Builder::new()
            .name(format!("{} {component}", self.shutdown.node))
            .spawn(body)
            .map_err(StartError::system("spawn a thread"))?;
        self.components
            .spawn(async move { result.await.unwrap_or(Err(NodeError::Exited { component })) });
        Ok(())
    }
}

/// Picks the error that caused the others: a panic or a disk failure, say, rather than the exits
/// that followed from it.
fn root_cause(errors: Vec<NodeError>) -> NodeError {
    let rank = |error: &NodeError| match error {
        NodeError::Panicked { .. } => 0,
        NodeError::Diverged { .. }
        | NodeError::BinaryTooOld(_)
        | NodeError::Undecodable(_)
        | NodeError::Restore(_)
        | NodeError::Superseded { .. }
        | NodeError::Storage(_)
        | NodeError::Bootstrap(_)
        | NodeError::QueueFull { .. } => 1,
        NodeError::Exited { .. } => 2,
        NodeError::Stopped | NodeError::Removed => 3,
    };
    errors.into_iter().min_by_key(rank).unwrap_or(NodeError::Stopped)
}

pub(super) fn panicked(component: &'static str, panic: Box<dyn Any + Send>) -> NodeError {
    let panic = match panic.downcast::<UndecodableCommand>() {
        Ok(command) => return NodeError::Undecodable(*command),
        Err(panic) => panic,
    };
    if let Some(Divergence { index, from, .. }) = panic.downcast_ref() {
        return NodeError::Diverged { index: *index, peers: from.clone() };
    }
    let panic = match panic.downcast::<StorageFailure>() {
        Ok(failure) => return NodeError::state(failure.0),
        Err(panic) => panic,
    };
    if let Some(SkippablePanic { message, skip }) = panic.downcast_ref() {
        let skip = Some(Box::new(skip.clone()));
        return NodeError::Panicked { component, message: message.clone(), skip };
    }
    let message = panic
        .downcast_ref::<&str>()
        .map(ToString::to_string)
        .or_else(|| panic.downcast_ref::<String>().cloned())
        .unwrap_or_else(|| "no message".to_owned());
    NodeError::Panicked { component, message, skip: None }
}
