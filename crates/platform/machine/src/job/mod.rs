//! Jobs: the work that one log entry leaves to a later one (ADR 19).
//!
//! A job is written together with the change that causes it, and removed in the entry that runs it.
//! Both are steps of the state machine, so a job runs exactly once.
//!
//! This module only stores jobs. `executor` runs them, and `blocked` keeps those that cannot run.

mod message;
mod open_work;
mod queue;

use std::sync::Arc;

use quorate_definition::TimerId;
use quorate_definition::invocation::{InvocationId, OutcomeKind};
use serde::{Deserialize, Serialize};

pub(crate) use self::message::{Message, Sender};
pub(crate) use self::open_work::{Dependency, DependencyKind, OpenWork};
pub(crate) use self::queue::{JobLane, JobWriter, Jobs};
use crate::error::{Failure, Reason};
use crate::events::{Address, EventId};

/// A queued piece of background work. Variants are stored by number, so add new ones at the end.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Job {
    /// Delivers a message to its receiver.
    Deliver(Box<Message>),
    /// Tells the sender of an event why the receiver has rejected it.
    Return(Box<Message>, Reason),
    /// Starts or cancels the items of a run, delivers its outcome to the parent, or removes it.
    AdvanceRun(RunKey),
    /// Reports the outcome of a child to the parent's run that has started it.
    ReportChild(Box<ChildReport>),
    CancelChild(ItemKey),
    /// Repairs a failed item. An operator starts this job, which may then have to wait.
    RepairItem(ItemKey),
    /// Retries a blocked `Step` of an instance, such as a timer. Exists only as blocked work.
    RetryStep(Address),
    /// Removes the deferred events of a deleted instance.
    DropDeferred(Address),
    /// Runs the jobs that were held back to keep them in order behind a job that was waiting.
    Drain(Channel),
    /// Discards the incidents numbered up to `last` of the purged instance `id`, or of the whole
    /// deleted machine if `id` is `None`.
    EraseIncidents {
        id: Option<Arc<str>>,
        last: u64,
    },
    /// Releases this run and the older runs of its invocation after their undo log was emptied.
    DropUndoLog(RunKey),
    /// Gives the free slots of a state with a limit to the instances that have waited longest.
    ServeQueue(LimitKey),
    /// Cancels the spawned runs of a deleted instance, starting with this one.
    CancelSpawned(RunKey),
}

/// Identifies a state's limit and its wait queue, across the versions of a machine.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct LimitKey {
    /// The path of the state that has the limit.
    pub(crate) state: Arc<str>,
    /// The value of the limit's `per` field, encoded as in index keys.
    pub(crate) per_value: Option<Vec<u8>>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ChildReport {
    pub(crate) child: Address,
    pub(crate) version: u64,
    pub(crate) parent: Address,
    pub(crate) item: ItemKey,
    /// The child's outcome, or `None` if an operator has forced the child out of its final state.
    pub(crate) outcome: Option<Outcome>,
    /// Whether work that the child cancelled was still running when the child ended. The report
    /// then waits for that work to end, so that the parent's compensation cannot overtake it.
    pub(crate) awaits_items: bool,
}

/// A transition that an instance takes on its own, rather than for a proposal.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Step {
    Timer(TimerId),
    /// The `onDone` transition of a `compensate` state.
    Compensation,
    /// An `always` transition that has waited for a slot in a state with a limit.
    Always,
    /// A child's transition for the cancel event that its parent has sent.
    Cancel,
}

/// Identifies one run of an invocation.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(crate) struct RunKey {
    /// The id of the event that created the run's parent instance, which identifies that instance.
    pub(crate) owner: EventId,
    /// The run's unique number. Later runs have greater numbers.
    pub(crate) number: u64,
}

/// An invocation in one version of a machine.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Declaration {
    pub(crate) version: u64,
    pub(crate) id: InvocationId,
}

/// Identifies a task or a child within its run.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(crate) struct ItemKey {
    pub(crate) run: RunKey,
    pub(crate) index: u32,
}

/// How a task or a child has ended.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Outcome {
    /// What is known about the item's side effects. An item that has done its work is `Completed`
    /// even if it has no valid output.
    pub(crate) kind: OutcomeKind,
    /// The output as a JSON object, or why there is none.
    pub(crate) result: Result<String, Failure>,
}

/// A sender and a receiver instance. The messages and child reports between them are FIFO.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Channel {
    sender: EventId,
    /// The receiver's machine. `id` is the receiver's instance id.
    machine: Arc<str>,
    id: Arc<str>,
}

impl Channel {
    /// Returns the id of the event that created the sending instance.
    pub(crate) fn sender(&self) -> EventId {
        self.sender
    }

    pub(crate) fn receiver(&self) -> (&str, &str) {
        (&self.machine, &self.id)
    }
}

impl Outcome {
    pub(crate) fn completed(output: String) -> Outcome {
        Outcome { kind: OutcomeKind::Completed, result: Ok(output) }
    }

    pub(crate) fn without_output(kind: OutcomeKind, failure: Failure) -> Outcome {
        Outcome { kind, result: Err(failure) }
    }
}

impl Job {
    /// Returns the sender-receiver channel within which this job must stay in order, if any.
    /// Cancellations are unordered, because a child may need a later message before it can stop.
    pub(crate) fn channel(&self) -> Option<Channel> {
        if let Job::ReportChild(report) = self {
            let ChildReport { child, parent, .. } = &**report;
            return Some(Channel {
                sender: child.created,
                machine: parent.machine.clone(),
                id: parent.id.clone(),
            });
        }
        let Job::Deliver(message) = self else { return None };
        Some(Channel {
            sender: message.origin()?.instance.created,
            machine: message.event.machine.clone(),
            id: message.event.id.as_str().into(),
        })
    }
}
