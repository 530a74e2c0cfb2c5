//! The messages that a node's main loop receives in its inbox, and the channels for the answers.

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::time::Duration;

use quorate_raft::types::{EntryId, NodeId};
use quorate_replica::admin::{AdminRequest, AdminResult};
use quorate_replica::effect::ProposalResponse;
use quorate_replica::error::ReadError;
use quorate_replica::input::Input;
use quorate_replica::request::CommandEnvelope;
use quorate_replica::wire::PeerMessage;
use quorate_transport::InboxPermit;
use tokio::sync::{OwnedSemaphorePermit, mpsc, oneshot};

use crate::error::StatusError;
use crate::status::NodeStatus;

/// An item in the inbox.
pub(crate) enum Mail {
    /// A proposal of a caller.
    Propose(ProposalMail),
    /// A linearizable read of a caller.
    Read(ReadMail),
    /// A read of the local, possibly stale state. Through the channel, the main loop reports how long ago this node last heard from a leader.
    ReadStale(ReadMail, oneshot::Sender<Option<Duration>>),
    /// Messages of a peer, in order. Dropping `room` returns their bytes to the transport's budget for inbound messages.
    Received { from: NodeId, messages: Vec<PeerMessage>, room: InboxPermit },
    /// A report from another thread, for example: a log write is durable, entries were applied or fetched, or messages to a peer were lost.
    Done(Input),
    /// A request of an operator to the cluster.
    Cluster(ClusterMail),
    /// A link event that the loop ignores, such as a reconnect of the snapshot link: the replica requests missing chunks again anyway.
    Nothing,
    /// The link to the given peer has connected; messages sent earlier may be lost. The `u64` is this node's start number
    /// (its count of starts), which the peer accepted in the handshake.
    Linked(NodeId, u64),
    /// A caller asks for the status of all members.
    AskStatus(StatusAnswers),
    /// The application suggests an address for a member.
    AddressHint(NodeId, String),
}

impl Mail {
    /// Returns the bytes that this item counts against the inbox's size limit: the command size for a proposal, otherwise 0.
    pub(crate) fn command_bytes(&self) -> usize {
        match self {
            Mail::Propose(proposal) => proposal.command.body.len(),
            Mail::Read(_)
            | Mail::ReadStale(..)
            | Mail::Received { .. }
            | Mail::Done(_)
            | Mail::Cluster(_)
            | Mail::AddressHint(..)
            | Mail::Nothing
            | Mail::Linked(..)
            | Mail::AskStatus(_) => 0,
        }
    }
}

/// Sends a worker thread's result to the node's main loop. Blocks while the inbox is full; the main loop always makes space eventually. If the main
/// loop has ended, the result is dropped.
pub(crate) fn report(inbox: &mpsc::Sender<Mail>, mail: Mail) {
    let _ = inbox.blocking_send(mail);
}

/// The channel that delivers each member's status to a caller of `cluster_status`. It is closed when the caller stops waiting.
pub(crate) type StatusAnswers = mpsc::Sender<(u64, Result<NodeStatus, StatusError>)>;

/// A proposal and the channel for its answer. If the channel is dropped, the caller learns that the node has stopped.
pub(crate) struct ProposalMail {
    pub(crate) command: CommandEnvelope,
    pub(crate) explain: bool,
    /// How long the caller waits, in ticks; `None` for the limit of the node.
    pub(crate) timeout_ticks: Option<u64>,
    pub(crate) reply: oneshot::Sender<ProposalResponse>,
}

/// A request of an operator and the channel for its answer.
pub(crate) struct ClusterMail {
    pub(crate) request: AdminRequest,
    pub(crate) reply: oneshot::Sender<AdminResult>,
}

/// A read and the channel for its result. It hides the type of the state machine from the loop.
pub(crate) struct ReadMail(Box<ReadOnce>);

/// The callback of a read. It is called with the state, or with an error if the state cannot be read.
type ReadOnce = dyn FnOnce(Result<(&dyn Any, AppliedPosition), ReadError>) + Send;

/// The position in the log of the state that a read sees, and the time of the read.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub(crate) struct AppliedPosition {
    /// The last applied entry.
    pub(crate) applied: EntryId,
    /// The time of the read, in milliseconds since 1970. A stale read uses the timestamp of the last applied entry. A linearizable read uses the
    /// maximum of that timestamp and the timestamp that the next entry would get.
    pub(crate) timestamp_ms: u64,
}

/// The receiver of a read's result.
pub(crate) type ReadAnswer<T> = oneshot::Receiver<Result<std::thread::Result<T>, ReadError>>;

impl ReadMail {
    /// Wraps the closure `read` as an inbox item, and also returns the receiver for its result. `permit` counts the read
    /// against the limit of concurrent reads until the read has run, is refused, or is dropped.
    pub(crate) fn new<S: 'static, T: Send + 'static>(
        read: impl FnOnce(&S, AppliedPosition) -> T + Send + 'static,
        permit: OwnedSemaphorePermit,
    ) -> (ReadMail, ReadAnswer<T>) {
        let (reply, answer) = oneshot::channel();
        let job = move |state: Result<(&dyn Any, AppliedPosition), ReadError>| {
            let _permit = permit;
            let result = state.map(|(state, place)| {
                let state = state.downcast_ref::<S>().expect("a node has one type of state machine");
                // Catch a panic in the application's read closure and pass it to the caller, so that it does not stop the applier thread.
                catch_unwind(AssertUnwindSafe(|| read(state, place)))
            });
            // Ignore a send error: it only means that the caller has stopped waiting.
            let _ = reply.send(result);
        };
        (ReadMail(Box::new(job)), answer)
    }

    /// Runs the read on the state and answers the caller.
    pub(crate) fn run(self, state: &dyn Any, place: AppliedPosition) {
        (self.0)(Ok((state, place)));
    }

    /// Refuses the read with this error.
    pub(crate) fn refuse(self, error: ReadError) {
        (self.0)(Err(error));
    }
}

/// Waits for the result of a read. A panic inside the closure continues in the caller.
pub(crate) async fn read_answer<T>(answer: ReadAnswer<T>) -> Result<T, ReadError> {
    match answer.await.map_err(|_| ReadError::Stopped)?? {
        Ok(value) => Ok(value),
        Err(panic) => resume_unwind(panic),
    }
}
