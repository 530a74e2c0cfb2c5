//! Jobs: the work that one log entry leaves to a later one (ADR 99).
//!
//! A job is written together with the change that causes it, and removed in the entry that runs it.
//! Both are steps of the state machine, so a job runs exactly once.
//!
//! This module only stores jobs. `scheduler` runs them, and `blocked` keeps those that cannot run.

mod message;
mod open_work;
mod queue;

use std::sync::Arc;

use quorate_definition::TimerId;
use quorate_definition::invocation::{InvocationId, OutcomeKind};
use serde::{Deserialize, Serialize};

pub(crate) use self::message::{Message, Sender};
pub(crate) use self::open_work::{Dependency, DependencyKind, OpenWork};
pub(crate) use self::queue::{JobWriter, Jobs};
use crate::error::{Failure, Reason};
use crate::events::{Address, EventId};

/// A piece of work. Variants are stored by number, so add new ones at the end.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Job {
    /// Proposes an event to its receiver.
    Deliver(Box<Message>),
    /// Tells the sender of an event why the receiver has rejected it.
    Return(Box<Message>, Reason),
    /// Starts or cancels the items of a run, delivers its outcome to the parent, or removes it.
    AdvanceRun(RunKey),
    /// Reports the outcome of a child to its run.
    ReportChild(Box<ChildReport>),
    /// Asks a child to stop.
    CancelChild(ItemKey),
    /// Repairs a failed item. An operator starts this job, which may then have to wait.
    RepairItem(ItemKey),
    /// Retries a step of an instance. It is never queued; its block handle identifies the step.
    RetryStep(Address),
    /// Removes the deferred events of a deleted instance.
    DropDeferred(Address),
    /// Runs the jobs that were queued behind a waiting job of this channel.
    Drain(Channel),
    /// Discards the incidents of a purged instance, or without an id those of a deleted machine, up
    /// to the number `last`.
    EraseIncidents { id: Option<Arc<str>>, last: u64 },
    /// Removes this run and the older ones of its stack from an undo log that has been emptied.
    DropUndoLog(RunKey),
    /// Gives the free slots of a limit to the instances at the head of its queue.
    ServeQueue(LimitKey),
}

/// Identifies a limit and its queue across the versions of a machine.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct LimitKey {
    /// The path of the state.
    pub(crate) state: Arc<str>,
    /// The value of the `per` field, encoded as in the keys of indexes.
    pub(crate) per_value: Option<Vec<u8>>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ChildReport {
    pub(crate) child: Address,
    /// The version of the child.
    pub(crate) version: u64,
    pub(crate) parent: Address,
    pub(crate) item: ItemKey,
    /// `None` if an operator has forced the child out of its final state.
    pub(crate) outcome: Option<Outcome>,
    /// Whether the child ended while its cancelled items were still running. The report then waits
    /// for them, so that the parent's compensation does not overtake them.
    pub(crate) awaits_items: bool,
}

/// A transition that an instance takes on its own, rather than for a proposal.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Step {
    Timer(TimerId),
    /// The `onDone` of a `compensate` state.
    Compensation,
    /// An `always` transition that has waited for a limit.
    Always,
    /// The transition for the deferred cancel event of its parent.
    Cancel,
}

/// Identifies one run of an invocation.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(crate) struct RunKey {
    /// The event that created the parent.
    pub(crate) owner: EventId,
    /// A unique number. Later runs have greater numbers.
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

/// How an item has ended.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Outcome {
    /// What is known about the item's side effects. An item that has done its work is `Completed`
    /// even if it has no valid output.
    pub(crate) kind: OutcomeKind,
    /// The output as a JSON object, or why there is none.
    pub(crate) result: Result<String, Failure>,
}

/// A FIFO channel from one instance to another. Its jobs run in order.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Channel {
    sender: EventId,
    /// The machine and the id of the receiver.
    machine: Arc<str>,
    id: Arc<str>,
}

impl Channel {
    /// The event that created the sender.
    pub(crate) fn sender(&self) -> EventId {
        self.sender
    }

    /// The machine and the id of the receiver.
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
    /// The channel that orders this job, if any. A cancellation has none, because a child may need
    /// a later message before it can stop.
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
