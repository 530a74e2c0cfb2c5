//! The events that the event loop receives in its inbox.

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::time::Duration;

use quorate_persist::{Failure, Transient};
use quorate_raft::types::{EntryId, Index, NodeId};
use quorate_replica::admin::{AdminRequest, AdminResult};
use quorate_replica::apply::Applier;
use quorate_replica::effect::ProposalResponse;
use quorate_replica::error::ReadError;
use quorate_replica::input::Input;
use quorate_replica::request::CommandEnvelope;
use quorate_replica::state_machine::{StateMachine, StorageFailure};
use quorate_replica::wire::PeerMessage;
use quorate_transport::InboxPermit;
use quorate_wal::{ReadPlan, RealDisk, SnapshotFile};
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{OwnedSemaphorePermit, mpsc, oneshot};

use super::shared_loop::Dispatcher;
use super::waiters::Waiter;
use crate::error::NodeError;
use crate::error::StatusError;
use crate::runtime::workers::database::Recipient;
use crate::status::NodeStatus;

pub(crate) enum Event {
    Propose(ProposeRequest),
    /// A linearizable read.
    Read(ReadRequest),
    /// A read of the local state. The channel receives the time since the last contact with a
    /// leader.
    ReadStale(ReadRequest, oneshot::Sender<Option<Duration>>),
    /// A wait for a condition on the state. It counts as a read until the applier has received it.
    WaitFor(Box<dyn Waiter>, OwnedSemaphorePermit),
    /// A leadership transfer or membership change.
    Admin {
        request: AdminRequest,
        reply: oneshot::Sender<AdminResult>,
    },
    /// A request for the status of all members.
    ClusterStatus(StatusSender),
    /// A listed peer suggests an address for a member.
    AddressHint(NodeId, String),
    /// Messages from a peer, in order. Dropping `permit` returns their bytes to the transport's
    /// budget.
    Received {
        from: NodeId,
        messages: Vec<PeerMessage>,
        permit: InboxPermit,
    },
    /// The link to `peer` has connected, so earlier messages may have been lost. `start` is this
    /// node's start number, which the peer accepted in the handshake.
    Connected {
        peer: NodeId,
        start: u64,
    },
    /// An input that goes straight to the replica, such as the result of a worker's job.
    Input(Input),
    /// The application wants to read the log.
    ReadLog(LogRequest),
    /// The application wants a snapshot of its database.
    ExportWanted(Recipient),
    /// A snapshot of the database is ready for the peers.
    Exported(Box<SnapshotFile<RealDisk>>),
    /// A thread other than the applier has found damage in the storage, or has repaired it.
    DamageChanged,
    /// The storage is damaged, and its repair needs a maintenance entry.
    RepairWanted,
    /// A link event that needs no action.
    Ignored,
}

/// Delivers events to the event loop: in a turn on the sender's thread if the loop is idle, and
/// otherwise through its queue.
#[derive(Clone)]
pub(crate) struct Inbox {
    pub(crate) queue: mpsc::Sender<Event>,
    pub(crate) dispatcher: Dispatcher,
}

impl Inbox {
    /// Delivers an event of a worker, and blocks while the queue is full. The event is dropped if the
    /// loop has exited.
    pub(crate) fn blocking_send(&self, event: Event) {
        if let Some(event) = self.dispatcher.dispatch(event) {
            let _ = self.queue.blocking_send(event);
        }
    }

    /// Delivers the result of a worker's job, like [`blocking_send`](Self::blocking_send).
    pub(crate) fn report(&self, input: Input) {
        self.blocking_send(Event::Input(input));
    }

    /// Reports the result of a step, and logs a transient failure. Any other stops the node.
    pub(crate) fn complete(&self, result: Result<Input, Failure>) -> Result<(), NodeError> {
        let Transient { what, cause: error, inputs } = match result.map(|input| self.report(input))
        {
            Ok(()) => return Ok(()),
            Err(failure) => NodeError::unless_transient(failure)?,
        };
        match inputs[..] {
            // These repeat while the disk is full, which the event loop logs once.
            [Input::CheckpointFull | Input::RestoreFull] => tracing::debug!(%error, "{what}"),
            [Input::ChunkRead { .. }] => tracing::error!(%error, "{what}"),
            _ => tracing::warn!(%error, "{what}"),
        }
        inputs.into_iter().for_each(|input| self.report(input));
        Ok(())
    }

    /// Delivers an event without waiting.
    pub(crate) fn try_send(&self, event: Event) -> Result<(), TrySendError<()>> {
        if let Some(event) = self.dispatcher.dispatch(event) {
            self.queue.try_reserve()?.send(event);
        }
        Ok(())
    }
}

/// Delivers each member's status to a caller of `Node::cluster_status`.
pub(crate) type StatusSender = mpsc::Sender<(NodeId, Result<NodeStatus, StatusError>)>;

pub(crate) struct ProposeRequest {
    pub(crate) command: CommandEnvelope,
    pub(crate) explain: bool,
    /// `None` selects the configured timeout.
    pub(crate) timeout_ticks: Option<u64>,
    /// Dropping the sender tells the caller that the node has stopped.
    pub(crate) reply: oneshot::Sender<ProposalResponse>,
}

/// A call to `Node::read_log`.
pub(crate) struct LogRequest {
    pub(crate) from: Index,
    pub(crate) max_bytes: usize,
    pub(crate) reply: oneshot::Sender<LogPlan>,
}

/// Where the entries of a [`LogRequest`] are. The caller reads them itself.
pub(crate) enum LogPlan {
    NotYet,
    Gone,
    Read(ReadPlan),
}

/// A read closure and the channel for its result, with the type of the state machine erased.
pub(crate) struct ReadRequest {
    job: Box<ReadFn>,
    /// Whether the closure is so quick that it may run within a turn of the event loop.
    pub(crate) is_inline: bool,
}

type ReadFn = dyn FnOnce(Result<(&mut dyn Any, AppliedPosition), ReadError>) + Send;

/// The inner error is a panic of the caller's closure.
pub(crate) type ReadOutcome<T> = Result<std::thread::Result<T>, ReadError>;

pub(crate) type ReadReceiver<T> = oneshot::Receiver<ReadOutcome<T>>;

/// The point in the log, and in time, at which a read runs.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub(crate) struct AppliedPosition {
    pub(crate) applied: EntryId,
    /// Milliseconds since the Unix epoch. For a stale read, the timestamp of `applied`. For a
    /// linearizable read, the timestamp that the next entry would get, if that is later.
    pub(crate) timestamp_ms: u64,
}

impl ReadRequest {
    /// Wraps `f`. The request holds `permit` until it has run, failed or been dropped.
    pub(crate) fn new<S: StateMachine, T: Send + 'static>(
        f: impl FnOnce(&mut Applier<S>, AppliedPosition) -> T + Send + 'static,
        permit: OwnedSemaphorePermit,
    ) -> (ReadRequest, ReadReceiver<T>) {
        let (sender, receiver) = oneshot::channel();
        let job = move |state: Result<(&mut dyn Any, AppliedPosition), ReadError>| {
            let _permit = permit;
            let result = state.and_then(|(applier, position)| {
                let applier: &mut Applier<S> =
                    applier.downcast_mut().expect("a node has one type of state machine");
                let result = catch_unwind(AssertUnwindSafe(|| f(applier, position)));
                read_outcome(result, applier)
            });
            let _ = sender.send(result);
        };
        (ReadRequest { job: Box::new(job), is_inline: false }, receiver)
    }

    pub(crate) fn run(self, applier: &mut dyn Any, position: AppliedPosition) {
        (self.job)(Ok((applier, position)));
    }

    pub(crate) fn fail(self, error: ReadError) {
        (self.job)(Err(error));
    }
}

/// Tells a failure of the storage from a panic of the caller's closure. Neither stops the applier.
pub(crate) fn read_outcome<S: StateMachine, T>(
    result: std::thread::Result<T>,
    applier: &Applier<S>,
) -> ReadOutcome<T> {
    match result.map_err(|panic| panic.downcast::<StorageFailure>()) {
        Ok(value) => Ok(Ok(value)),
        Err(Ok(failure)) => {
            tracing::warn!(error = %failure.0, "a read has failed");
            applier.on_read_failed(&failure.0);
            Err(ReadError::Storage)
        }
        Err(Err(panic)) => Ok(Err(panic)),
    }
}

/// Waits for the result of a read, and resumes a panic of its closure.
pub(crate) async fn read_result<T>(receiver: ReadReceiver<T>) -> Result<T, ReadError> {
    match receiver.await.map_err(|_| ReadError::Stopped)?? {
        Ok(value) => Ok(value),
        Err(panic) => resume_unwind(panic),
    }
}
