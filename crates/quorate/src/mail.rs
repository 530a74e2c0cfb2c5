//! The inbox of the loop: everything that the loop receives, with the channels for the answers.

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::time::Duration;

use quorate_core::types::{EntryId, NodeId};
use quorate_replica::cluster::{ClusterOutcome, ClusterRequest};
use quorate_replica::effect::Answered;
use quorate_replica::error::ReadError;
use quorate_replica::input::Input;
use quorate_replica::peer_message::PeerMessage;
use quorate_replica::request::CommandEnvelope;
use quorate_transport::Room;
use tokio::sync::{OwnedSemaphorePermit, mpsc, oneshot};

use crate::error::StatusError;
use crate::status::NodeStatus;

/// An item in the inbox.
pub(crate) enum Mail {
    /// A proposal of a caller.
    Propose(ProposalMail),
    /// A linearizable read of a caller.
    Read(ReadMail),
    /// A read of the local, possibly stale state. The loop sends the time since the last contact with a leader on the channel.
    ReadStale(ReadMail, oneshot::Sender<Option<Duration>>),
    /// Messages of a peer, in order. Dropping `room` returns their bytes to the transport's budget for inbound messages.
    Received { from: NodeId, messages: Vec<PeerMessage>, room: Room },
    /// A result of another thread: a write, a batch or a read is complete, or messages to a peer were lost.
    Done(Input),
    /// A request of an operator to the cluster.
    Cluster(ClusterMail),
    /// A link event that the loop ignores, such as a reconnect of the snapshot link: the replica requests missing pieces again anyway.
    Nothing,
    /// The link to this peer is connected, and the peer has accepted the start with this number. Earlier messages may
    /// be lost.
    Linked(NodeId, u64),
    /// A caller asks for the status of all members.
    AskStatus(StatusAnswers),
}

impl Mail {
    /// How many bytes of the inbox budget the item has taken.
    pub(crate) fn command_bytes(&self) -> usize {
        match self {
            Mail::Propose(proposal) => proposal.command.body.len(),
            Mail::Read(_)
            | Mail::ReadStale(..)
            | Mail::Received { .. }
            | Mail::Done(_)
            | Mail::Cluster(_)
            | Mail::Nothing
            | Mail::Linked(..)
            | Mail::AskStatus(_) => 0,
        }
    }
}

/// Sends a report to the inbox and waits for space; the loop always empties the inbox. After the end of the loop the
/// report is dropped.
pub(crate) fn report(inbox: &mpsc::Sender<Mail>, mail: Mail) {
    let _ = inbox.blocking_send(mail);
}

/// The channel for the answers of the other members. It is closed when the caller stops waiting.
pub(crate) type StatusAnswers = mpsc::Sender<(u64, Result<NodeStatus, StatusError>)>;

/// A proposal and the channel for its answer. If the channel is dropped, the caller learns that the node has stopped.
pub(crate) struct ProposalMail {
    pub(crate) command: CommandEnvelope,
    pub(crate) explain: bool,
    /// How long the caller waits, in ticks; `None` for the limit of the node.
    pub(crate) patience_ticks: Option<u64>,
    pub(crate) reply: oneshot::Sender<Answered>,
}

/// A request of an operator and the channel for its answer.
pub(crate) struct ClusterMail {
    pub(crate) request: ClusterRequest,
    pub(crate) reply: oneshot::Sender<ClusterOutcome>,
}

/// A read and the channel for its result. It hides the type of the state machine from the loop.
pub(crate) struct ReadMail(Box<ReadOnce>);

/// The function that reads the state, or receives the reason why the state cannot be read.
type ReadOnce = dyn FnOnce(Result<(&dyn Any, AppliedPosition), ReadError>) + Send;

/// The position in the log of the state that a read sees, and the time of the read.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub(crate) struct AppliedPosition {
    /// The last applied entry.
    pub(crate) applied: EntryId,
    /// The timestamp of the last applied entry, in milliseconds since 1970. For a linearizable read: the timestamp that the next entry would get, if
    /// that is later.
    pub(crate) timestamp_ms: u64,
}

/// The receiver of a read's result.
pub(crate) type ReadAnswer<T> = oneshot::Receiver<Result<std::thread::Result<T>, ReadError>>;

impl ReadMail {
    /// A read of a state machine of type `S`, and the receiver of its result. The permit is released when the read
    /// has run, was refused, or is dropped.
    pub(crate) fn new<S: 'static, T: Send + 'static>(
        read: impl FnOnce(&S, AppliedPosition) -> T + Send + 'static,
        permit: OwnedSemaphorePermit,
    ) -> (ReadMail, ReadAnswer<T>) {
        let (reply, answer) = oneshot::channel();
        let job = move |state: Result<(&dyn Any, AppliedPosition), ReadError>| {
            let _permit = permit;
            let result = state.map(|(state, place)| {
                let state = state.downcast_ref::<S>().expect("a node has one type of state machine");
                // The closure belongs to the caller: its panic is passed to the caller and does not stop the applier.
                catch_unwind(AssertUnwindSafe(|| read(state, place)))
            });
            // The caller may have stopped waiting.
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
