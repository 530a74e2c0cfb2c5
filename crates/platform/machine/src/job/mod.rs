//! Jobs: the work that one log entry leaves to a later one (ADR 99).
//!
//! A job is written together with the change that causes it, and removed in the entry that does it.
//! Both are steps of the state machine, so a job is done exactly once.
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
    /// Starts or cancels the items of a run, gives its parent the outcome, or removes it.
    AdvanceRun(RunKey),
    /// Gives a run the outcome of a child.
    ReportChild(Box<ChildReport>),
    /// Asks a child to stop.
    CancelChild(ItemKey),
    /// Repairs an item that has failed. An operator starts this job, which may then wait for a limit.
    RepairItem(ItemKey),
    /// Tries a step of an instance again. It is always blocked, and its hold identifies the step.
    RetryStep(Address),
    /// Removes the deferred events of a deleted instance.
    DropDeferred(Address),
    /// Runs the jobs that a waiting job has held up.
    Drain(Channel),
    /// Discards the incidents of a purged instance, or without an id those of a deleted machine, up to
    /// the number `last`.
    EraseIncidents { id: Option<Arc<str>>, last: u64 },
    /// Removes this run and the older ones of its stack from an undo log that has been emptied.
    DropUndoLog(RunKey),
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ChildReport {
    pub(crate) child: Address,
    /// The version of the child.
    pub(crate) version: u64,
    pub(crate) parent: Address,
    pub(crate) item: ItemKey,
    /// `None` if an operator has taken the child out of its final state.
    pub(crate) outcome: Option<Outcome>,
    /// Whether the child has ended while its cancelled items were still at work. The report waits for
    /// them, so that the undoing of the parent does not overtake them.
    pub(crate) awaits_items: bool,
}

/// A transition that an instance takes by itself.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Step {
    Timer(TimerId),
    /// The `onDone` of a `compensate` state.
    Compensation,
    /// The next deferred event.
    Deferred,
}

/// Identifies one run of an invocation.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(crate) struct RunKey {
    /// The event that created the parent.
    pub(crate) owner: EventId,
    /// No two runs have the same number, and later runs have greater numbers.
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
    /// What is known about its effect. An item that has done its work is `Completed` even if it has no
    /// valid output.
    pub(crate) kind: OutcomeKind,
    /// The output as a JSON object, or why there is none.
    pub(crate) result: Result<String, Failure>,
}

/// The way from one instance to another. The jobs of a channel are done in order.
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
    /// A cancellation has no channel: a child may need a later message before it can stop.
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
